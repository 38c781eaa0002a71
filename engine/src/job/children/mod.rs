//! Child processes that end with their owner, together with their descendants.
//!
//! Each child leads a process group. A descendant can leave that group, as `timeout` and `setsid` do, so it is also
//! found by inherited *marks*. `registry` knows the living groups, `marks` finds their processes, and
//! `watchdog` kills them all when this process dies.

mod marks;
mod registry;
mod watchdog;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid,
};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus};
use std::time::Duration;
use tokio::time::Instant;

pub(super) use registry::end_all;

/// Searching for marks takes milliseconds, so one later search covers all groups that lived for less than this.
const SHORT_LIFE: Duration = Duration::from_secs(1);

/// A child process with all its descendants. They are killed when this value is dropped, and when this process exits,
/// is killed, or restarts after a recovery.
///
/// To run a command to its end in a task, use [`Task::command`](super::Task::command). Use this type for a process
/// that serves several tasks, together with [`Task::supervise`](super::Task::supervise).
///
/// This includes daemons, but not processes that another service starts, such as a container, or those of another user.
/// On systems other than Linux, it includes only the child's process group.
///
/// ```
/// # use standin_engine as standin;
/// use standin::job::ChildGroup;
/// use std::process::Command;
///
/// let mut server = ChildGroup::spawn(Command::new("sleep").arg("3600"))?;
/// assert!(server.try_wait()?.is_none());
/// drop(server);
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct ChildGroup {
    /// Until it is reaped, no other process can get its id, which is also that of its group.
    child: Child,
    /// Set when it has been reaped.
    status: Option<ExitStatus>,
    /// Whether its process group is known to have no member.
    is_empty: bool,
    /// The value of its marks.
    number: u64,
    started: Instant,
    is_terminated: bool,
}

impl ChildGroup {
    /// Starts a command in a new process group.
    ///
    /// The child inherits no variable whose name starts with `STANDIN_`, so it does not get the token. If the machine
    /// runs out of memory, Linux kills it before this process.
    ///
    /// # Errors
    /// Fails if the command cannot be started, or if `/bin/sh` cannot, which watches for the death of this process.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let is_setting = |name: &OsString| name.as_encoded_bytes().starts_with(b"STANDIN_");
        for name in std::env::vars_os().map(|(name, _)| name).filter(is_setting) {
            if command.get_envs().all(|(explicit, _)| explicit != name) {
                command.env_remove(name);
            }
        }
        let start = |number: u64| command.env(marks::variable(), number.to_string()).process_group(0).spawn();
        let (number, child) = registry::register(start)?;
        Ok(Self {
            child,
            status: None,
            is_empty: false,
            number,
            started: Instant::now(),
            is_terminated: false,
        })
    }

    /// Returns the process id of the child.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Takes the child's standard input, if it is [piped](std::process::Stdio::piped).
    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Takes the child's standard output, if it is [piped](std::process::Stdio::piped).
    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Takes the child's standard error, if it is [piped](std::process::Stdio::piped).
    pub fn take_stderr(&mut self) -> Option<ChildStderr> {
        self.child.stderr.take()
    }

    /// Returns the child's status if it has exited. Its descendants may still be running.
    ///
    /// # Errors
    /// Fails if the child has been stopped for using the terminal, for example to ask for a password. It would never
    /// continue, because its process group is in the background.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.status.is_some() {
            return Ok(self.status);
        }
        let changes = WaitIdOptions::EXITED | WaitIdOptions::STOPPED;
        let options = changes | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let Some(status) = waitid(WaitId::Pid(self.pid()), options)? else { return Ok(None) };
        if [Signal::TTIN, Signal::TTOU].iter().any(|signal| status.stopping_signal() == Some(signal.as_raw()))
        {
            return Err(io::Error::other("the command tried to use the terminal; turn off its prompts"));
        }
        let raw = status.exit_status().map(|code| code << 8).or(status.terminating_signal());
        Ok(raw.map(ExitStatus::from_raw))
    }

    pub(super) fn is_terminated(&self) -> bool {
        self.is_terminated
    }

    /// The processes that remain in the group after [`Self::try_wait`] has returned a status. After SIGTERM, this
    /// includes those that have left it.
    pub(super) fn background(&mut self) -> io::Result<Vec<u32>> {
        self.status = Some(self.child.wait()?);
        self.is_empty = self.is_empty || test_kill_process_group(self.pid()) == Err(Errno::SRCH);
        let members = (!self.is_empty).then(|| marks::members_of(self.pid())).into_iter().flatten();
        let others = self.is_terminated.then(|| marks::with_number(self.number)).into_iter().flatten();
        Ok(members.chain(others).map(|pid| pid.as_raw_pid().unsigned_abs()).collect())
    }

    fn signal_group(&self, signal: Signal) {
        if !self.is_empty {
            // It may have become empty.
            let _ = kill_process_group(self.pid(), signal);
        }
    }

    /// Sends SIGTERM to the child and its descendants. Further calls do nothing.
    pub fn terminate(&mut self) {
        if !std::mem::replace(&mut self.is_terminated, true) {
            marks::terminate_outside(self.pid(), self.number);
            self.signal_group(Signal::TERM);
        }
    }
}

impl Drop for ChildGroup {
    fn drop(&mut self) {
        self.signal_group(Signal::KILL);
        // The child may have moved to another group.
        drop(self.child.kill());
        registry::unregister(self.number, self.is_terminated || self.started.elapsed() >= SHORT_LIFE);
        drop(self.child.wait());
    }
}
