//! Runs a child process in a task, and stops it with the task.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::Duration;
use tokio::time::Instant;

use crate::job::ChildGroup;
use crate::job::tasks::attempt::Cancellation;
use crate::job::tasks::context::{ContextError, Task, TaskError};

/// How often a silent command is checked, and the first pause after it has closed its output.
const POLL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_micros(20));
/// How long background processes may continue after the command has exited, and how long while they write output.
const LINGER: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(10));
/// The result of a long command is held back for its time divided by this number, up to a limit. A supervisor that
/// signals all processes may reach the command before this process, and the command may then exit with status 0.
const SETTLING: (u32, Duration) = (50, Duration::from_millis(500));
/// The grace period of a command whose result and progress are no longer needed.
const UNNEEDED_GRACE: Duration = Duration::from_secs(1);
const MAX_STDOUT_BYTES: usize = 1 << 30;
/// How much of the end of the standard error is returned, and how much of it is part of an error.
const STDERR_BYTES: usize = 64 << 10;
const QUOTED_BYTES: usize = 600;
const READ_BYTES: usize = 64 << 10;
const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";

/// What [`Task::stream_command`] reports while its command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommandEvent<'a> {
    /// The next bytes of the standard output.
    Stdout(&'a [u8]),
    /// The next bytes of the standard error.
    Stderr(&'a [u8]),
    /// Reported about 20 times a second, also during the grace period, and once after the command has ended.
    Tick,
    /// The command has exited with status 0, and has left the processes with these ids, which are killed next. Return
    /// an error if its result needs them. The id 0 stands for processes that the system does not list.
    Background(&'a [u32]),
}

type EventHandler<'a> = &'a mut dyn FnMut(CommandEvent<'_>) -> Result<(), TaskError>;

impl<T> Task<T> {
    /// Runs a command to its end, and returns its standard output and the last 64 KiB of its standard error. This
    /// blocks the thread, so use it in [`Job::run`](crate::job::Job::run).
    ///
    /// The command runs in a [`ChildGroup`], without standard input. It and its descendants end with this call, or with
    /// this process. When the task should stop, they get SIGTERM, and SIGKILL after the stage's
    /// [grace period](crate::job::Map::grace_period). If the stage needs the resource `gpu`, the command sees only
    /// [this task's GPUs](Task::visible_gpus).
    ///
    /// Background processes are killed with a warning two seconds after the command's exit, or after ten if they keep
    /// printing. The attempt fails if one still has the standard output open then. Without Linux's `/proc`, only the
    /// command's process group is stopped.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{Job, JobError};
    /// use std::process::Command;
    ///
    /// async fn compress(job: &Job, files: Vec<String>) -> Result<Vec<Vec<u8>>, JobError> {
    ///     job.run("gzip", files, |file, task| Ok(task.command(Command::new("gzip").args(["-c", file]))?.stdout)).await
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails if the command cannot be started or does not exit with status 0, if its output exceeds 1 GiB, or if the
    /// task should stop. The error quotes the end of the standard error.
    pub fn command(&self, command: &mut Command) -> Result<Output, TaskError> {
        let (mut stdout, mut stderr) = (vec![], vec![]);
        let status = self.stream_command(command, |event| {
            match event {
                CommandEvent::Stdout(bytes) if stdout.len() + bytes.len() > MAX_STDOUT_BYTES => {
                    let why =
                        "the command's output exceeds 1 GiB; write it to a file, or use `stream_command`";
                    return Err(TaskError::permanent(why));
                }
                CommandEvent::Stdout(bytes) => stdout.extend_from_slice(bytes),
                CommandEvent::Stderr(bytes) => append_to_tail(&mut stderr, bytes, STDERR_BYTES),
                CommandEvent::Tick | CommandEvent::Background(_) => {}
            }
            Ok(())
        })?;
        Ok(Output { status, stdout, stderr })
    }

    /// Like [`Task::command`], but passes the output to `on_event` as it arrives. That function can also
    /// [save](Task::force_save) the command's progress. If it returns an error, the command is killed, so ignore the
    /// error of a save to let the command use its grace period.
    ///
    /// # Errors
    /// Fails if the command cannot be started or does not exit with status 0, if `on_event` fails, or if the task
    /// should stop.
    pub fn stream_command(
        &self,
        command: &mut Command,
        on_event: impl FnMut(CommandEvent<'_>) -> Result<(), TaskError>,
    ) -> Result<ExitStatus, TaskError> {
        self.stream_command_accepting(command, &[], on_event)
    }

    /// Like [`Task::stream_command`], but these exit statuses count as success too, such as the 1 of `grep`.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Task::stream_command`].
    pub fn stream_command_accepting(
        &self,
        command: &mut Command,
        statuses: &[u8],
        mut on_event: impl FnMut(CommandEvent<'_>) -> Result<(), TaskError>,
    ) -> Result<ExitStatus, TaskError> {
        self.check()?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.envs(self.visible_gpus()?.map(|gpus| (VISIBLE_GPUS, gpus)));
        let started = Instant::now();
        let status = run(command, statuses, &|group| self.supervise(group), &mut on_event)?;
        if started.elapsed() >= SETTLING.1 {
            let pause = (started.elapsed() / SETTLING.0).min(SETTLING.1);
            self.execution().discount(pause);
            std::thread::park_timeout(pause);
        }
        Ok(self.check().map(|()| status)?)
    }

    /// Stops a child together with this task. Call it several times a second while the task waits for the child. It
    /// sends SIGTERM once the task should stop, after which any result of the task is discarded.
    ///
    /// # Errors
    /// Fails when the grace period is over. Drop the group then, which kills it.
    pub fn supervise(&self, group: &mut ChildGroup) -> Result<(), ContextError> {
        let attempt = self.execution();
        let (Err(error), Some((why, since))) = (self.check(), attempt.cancelled.get()) else { return Ok(()) };
        group.terminate();
        let is_over = match why {
            Cancellation::Revoked | Cancellation::CallsLost => attempt.now().since(*since) >= UNNEEDED_GRACE,
            Cancellation::TimedOut | Cancellation::Closing => !attempt.peer.job_host().is_usable(),
        };
        if is_over || attempt.abandoned_lease.get().is_some() { Err(error) } else { Ok(()) }
    }

    /// Returns the value of `CUDA_VISIBLE_DEVICES` that restricts a child to this task's units of the resource `gpu`,
    /// or `None` if the stage needs none. If this process has that variable itself, as under Slurm, the units are
    /// positions in its list.
    ///
    /// # Errors
    /// Fails if this process has declared more GPUs than its variable lists.
    pub fn visible_gpus(&self) -> Result<Option<OsString>, TaskError> {
        let slots = self.slots("gpu");
        let own = (!slots.is_empty()).then(|| std::env::var(VISIBLE_GPUS).ok());
        own.map(|own| select_gpus(slots, own.as_deref()).map(OsString::from)).transpose()
    }
}

fn select_gpus(slots: &[u16], visible: Option<&str>) -> Result<String, TaskError> {
    let select = |slot: &u16| match visible {
        None => Ok(slot.to_string()),
        Some(list) => {
            let device = list.split(',').map(str::trim).filter(|id| !id.is_empty()).nth(usize::from(*slot));
            device.map(str::to_owned).ok_or_else(|| {
                format!("{VISIBLE_GPUS}={list} has fewer GPUs than the setting `resources` declares; correct either")
            })
        }
    };
    Ok(slots.iter().map(select).collect::<Result<Vec<_>, _>>()?.join(","))
}

fn append_to_tail(tail: &mut Vec<u8>, bytes: &[u8], limit: usize) {
    tail.extend_from_slice(&bytes[bytes.len().saturating_sub(limit)..]);
    tail.drain(..tail.len().saturating_sub(limit));
}

/// The standard output and the standard error of a command. Each is `None` after its end.
struct CommandPipes {
    pipes: [Option<OwnedFd>; 2],
    buffer: Vec<u8>,
    stderr_tail: Vec<u8>,
    /// When the standard output last had bytes.
    printed: Option<Instant>,
}

impl CommandPipes {
    /// Waits for output, and reads once from each pipe that has some.
    fn read(&mut self, timeout: Duration, on_event: EventHandler<'_>) -> Result<(), TaskError> {
        let open = self.pipes.iter().flatten();
        let mut waits = Vec::from_iter(open.map(|pipe| PollFd::new(pipe, PollFlags::IN)));
        match poll(&mut waits, Some(&Timespec::try_from(timeout)?)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let mut events = waits.iter().map(|wait| !wait.revents().is_empty());
        let are_ready = self.pipes.each_ref().map(|pipe| pipe.is_some() && events.next() == Some(true));
        for (at, pipe) in self.pipes.iter_mut().enumerate().filter(|(at, _)| are_ready[*at]) {
            let Some(open) = pipe else { continue };
            self.buffer.clear();
            rustix::io::retry_on_intr(|| {
                rustix::io::read(&*open, rustix::buffer::spare_capacity(&mut self.buffer))
            })?;
            if self.buffer.is_empty() {
                *pipe = None;
            } else if at == 0 {
                on_event(CommandEvent::Stdout(&self.buffer))?;
                self.printed = Some(Instant::now());
            } else {
                append_to_tail(&mut self.stderr_tail, &self.buffer, QUOTED_BYTES);
                on_event(CommandEvent::Stderr(&self.buffer))?;
            }
        }
        Ok(())
    }
}

/// Decides about the processes that a command has left, and that are about to be killed.
fn give_up_on(background: &[u32], pipes: &CommandPipes, on_event: EventHandler<'_>) -> Result<(), TaskError> {
    // A process such as `sort` is silent until it prints the whole result.
    if pipes.pipes[0].is_some() {
        let why = "the command has exited while a background process still had its output open; make it wait, or \
                   redirect the output of that process. In place of `> >(filter)`, write `| filter`";
        return Err(why.into());
    }
    on_event(CommandEvent::Background(background))?;
    if !background.is_empty() {
        crate::warn!(
            "a command has left a background process, which is killed; make it wait for that process"
        );
    }
    Ok(())
}

fn is_success(status: ExitStatus, accepted: &[u8]) -> bool {
    status.success() || accepted.iter().any(|code| status.code() == Some((*code).into()))
}

/// Returns the status once the command has exited, its output has been read, and its background processes have ended.
fn follow(
    group: &mut ChildGroup,
    pipes: &mut CommandPipes,
    accepted: &[u8],
    supervise: &dyn Fn(&mut ChildGroup) -> Result<(), ContextError>,
    on_event: EventHandler<'_>,
) -> Result<ExitStatus, TaskError> {
    let (mut ticked, mut pause, mut exit) = (Instant::now(), POLL.1, None);
    loop {
        let was_open = pipes.pipes.iter().any(Option::is_some);
        if was_open {
            pipes.read(POLL.0, on_event)?;
        }
        if exit.is_none() {
            exit = group.try_wait()?.map(|status| (status, Instant::now()));
        }
        if let Some((status, at)) = exit.filter(|_| !group.is_terminated()) {
            let is_quiet = pipes.printed.is_none_or(|printed| printed.elapsed() >= LINGER.0);
            let is_late = at.elapsed() >= if is_quiet { LINGER.0 } else { LINGER.1 };
            if is_late || pipes.pipes.iter().all(Option::is_none) {
                let background =
                    if is_success(status, accepted) { group.background() } else { return Ok(status) };
                if is_late {
                    return give_up_on(&background, pipes, on_event).map(|()| status);
                } else if background.is_empty() {
                    return Ok(status);
                }
            }
        }
        // A process closes its output shortly before its exit is visible.
        if !was_open {
            std::thread::park_timeout(pause);
            pause = (pause * 2).min(POLL.0);
        }
        if ticked.elapsed() >= POLL.0 {
            ticked = Instant::now();
            on_event(CommandEvent::Tick)?;
            supervise(group)?;
            // A shell dies of SIGTERM immediately, while its child may need the grace period to save.
            if let Some((status, _)) = exit.filter(|_| group.is_terminated() && group.background().is_empty())
            {
                return Ok(status);
            }
        }
    }
}

fn run(
    command: &mut Command,
    accepted: &[u8],
    supervise: &dyn Fn(&mut ChildGroup) -> Result<(), ContextError>,
    on_event: EventHandler<'_>,
) -> Result<ExitStatus, TaskError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let mut group = ChildGroup::spawn(command).map_err(|e| {
        // A limit on the number of processes has this kind.
        let error = if e.kind() == io::ErrorKind::WouldBlock { TaskError::shortage(e) } else { e.into() };
        error.context(format_args!("cannot run {program}"))
    })?;
    let pipes = [group.take_stdout().map(OwnedFd::from), group.take_stderr().map(OwnedFd::from)];
    let mut pipes =
        CommandPipes { pipes, buffer: Vec::with_capacity(READ_BYTES), stderr_tail: vec![], printed: None };
    let status = follow(&mut group, &mut pipes, accepted, supervise, on_event);
    drop(group);
    let (status, ()) = (status?, on_event(CommandEvent::Tick)?);
    let end = match (status.code(), status.signal()) {
        _ if is_success(status, accepted) => return Ok(status),
        (Some(141), _) => "exited with status 141, as a pipeline does whose reader stops early".to_owned(),
        (Some(code), _) => format!("exited with status {code}"),
        (None, Some(9)) => "was killed by signal 9, as happens when memory runs out".to_owned(),
        (None, signal) => format!("was killed by signal {}", signal.unwrap_or_default()),
    };
    let why = match String::from_utf8_lossy(&pipes.stderr_tail).trim() {
        "" => format!("{program} {end}"),
        tail => format!("{program} {end}: {tail}"),
    };
    // A shell reports the death of its child with this status.
    let was_killed = status.signal() == Some(9) || status.code() == Some(128 + 9);
    Err(if was_killed { TaskError::shortage(why) } else { why.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_positions_in_the_inherited_list_of_gpus() {
        assert_eq!(select_gpus(&[0, 2], None).unwrap(), "0,2");
        assert_eq!(select_gpus(&[1, 2], Some("4, 7,GPU-8f")).unwrap(), "7,GPU-8f");
        for list in ["4", ""] {
            assert!(select_gpus(&[1], Some(list)).unwrap_err().to_string().contains("has fewer GPUs"));
        }
    }
}
