//! Runs the attempts of a stage on the workers of the `pool`.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};

use serde_bytes::ByteBuf;
use standin::job::{Task, TaskError};
use tokio::runtime;
use tokio::task::JoinSet;

use super::frames::PythonFrame;
use super::handles::{self, FETCHES_IN_FLIGHT, InputKey, PythonHandle, PythonValue};
use super::pool::{POLL, PoolLease, PythonWorker, WorkerPool, WorkerSetup};
use super::{advice, frames, stamped};
use crate::file_stamps::{FileRole, FileStamper, TaskFiles};
use crate::screen::plain;

/// A supervisor may signal a worker before this process. The attempt waits this many polls for that signal.
const SETTLING_POLLS: usize = 10;

pub struct PythonStage {
    lease: PoolLease,
    name: String,
    /// The function and the inputs.
    file: File,
    stamper: FileStamper,
    /// The files that the function's variables and its code name.
    mentioned: BTreeMap<PathBuf, FileRole>,
    runtime: runtime::Handle,
}

/// Dropping it frees the memory and the GPUs that idle workers hold for the stage.
pub struct StageInUse(Arc<PythonStage>);

impl StageInUse {
    pub fn open(
        pool: &Arc<WorkerPool>,
        name: String,
        setup: WorkerSetup,
        file: File,
        directory: PathBuf,
        mentioned: BTreeMap<PathBuf, FileRole>,
    ) -> Self {
        let (lease, stamper) = (pool.lease(setup), FileStamper::in_directory(directory));
        Self(Arc::new(PythonStage {
            lease,
            name,
            file,
            stamper,
            mentioned,
            runtime: runtime::Handle::current(),
        }))
    }

    pub fn runner(&self) -> Arc<PythonStage> {
        self.0.clone()
    }
}

impl Drop for StageInUse {
    fn drop(&mut self) {
        self.0.lease.end();
    }
}

impl PythonStage {
    /// Says which file has changed since this result or progress was stored.
    pub fn check_files(&self, index: usize, stored: &[u8]) -> Result<(), String> {
        let mut stamps = stamped::split(stored).1;
        // The user may have chosen to ignore a variable since.
        let is_compared =
            |name: &Path| self.mentioned.get(name).is_some_and(|role| *role != FileRole::Ignored);
        stamps.retain(|stamp| stamp.shared_name().is_none_or(is_compared));
        // A file that all tasks have casts doubt on the whole stage.
        let is_shared = stamps.iter().any(|stamp| stamp.shared_name().is_some());
        let tasks = || if is_shared { self.name.clone() } else { format!("{}={index}", self.name) };
        self.stamper.check(&stamps, &|| advice::redo_option(&tasks()))
    }

    /// Runs one attempt, and returns the pickle of its result.
    pub fn run(&self, task: &Task<InputKey>) -> Result<ByteBuf, TaskError> {
        let mut progress = task.restore::<ByteBuf>()?.unwrap_or_default();
        if let Err(why) = self.check_files(task.index(), &progress) {
            drop(writeln!(
                io::stderr(),
                "standin: task {} starts without its progress, because {}",
                task.index(),
                plain(&why)
            ));
            progress.clear();
        }
        let mut files = self.stamper.for_attempt();
        self.mentioned.iter().for_each(|(name, role)| files.add(name, *role));
        let mut worker = self.lease.take(task, self.file.as_fd())?;
        let link = SupervisedWorker { worker: &mut worker, task, runtime: &self.runtime };
        let answer = converse(link, progress, files);
        // A worker that has been told to stop has got SIGTERM.
        task.check()?;
        let WorkerAnswer { outcome, is_retiring } = answer?;
        self.lease.give_back(worker, outcome.is_ok(), is_retiring);
        outcome
    }
}

/// The end of an attempt whose worker is intact.
struct WorkerAnswer {
    outcome: Result<ByteBuf, TaskError>,
    is_retiring: bool,
}

fn file_names(body: &[u8]) -> impl Iterator<Item = &Path> {
    body.split(|byte| *byte == 0).map(|name| Path::new(OsStr::from_bytes(name)))
}

fn converse(
    mut link: SupervisedWorker<'_>,
    progress: ByteBuf,
    mut files: TaskFiles<'_>,
) -> Result<WorkerAnswer, TaskError> {
    let (task, (pickle, stamps)) = (link.task, stamped::split(&progress));
    // This attempt may not open the files again on which its progress depends.
    for stamp in stamps.iter().filter(|stamp| stamp.shared_name().is_none()) {
        files.add_opened(stamp.path());
    }
    link.send(frames::TASK, task.index() as u64, pickle)?;
    drop(progress);
    let (mut link, mut is_retiring) = (BufReader::new(link), false);
    let outcome = loop {
        let frame = frames::read(&mut link)?;
        let error = |make: fn(String) -> TaskError| {
            let text = String::from_utf8_lossy(&frame.body);
            let (message, detail) = text.split_once('\0').unwrap_or((&text, ""));
            Err(make(message.into()).with_detail(detail.into()))
        };
        match frame.kind {
            frames::RETIRING => is_retiring = true,
            frames::RESULT => break Ok(stamped::join(frame.body, &files.stamps(true))),
            frames::FILES => file_names(&frame.body).for_each(|name| files.add(name, FileRole::Input)),
            frames::OPENED => file_names(&frame.body).for_each(|name| files.add_opened(name)),
            frames::FRACTION => task.report_progress(f64::from_bits(frame.number)),
            frames::PROGRESS => {
                // The worker limits the rate. If the task should stop, it keeps its grace period.
                if let Err(error) = task.force_save(&stamped::join(frame.body, &files.stamps(false)))
                    && task.check().is_ok()
                {
                    return Err(error.into());
                }
            }
            // An error ends the attempt, so that the task cannot ignore it and return a result that lacks data.
            frames::STORE => link.get_mut().store(frame)?,
            frames::FETCH => link.get_mut().fetch(handles::parse(&frame.body)?)?,
            frames::FAILURE => break error(TaskError::from),
            frames::PERMANENT => break error(TaskError::permanent),
            frames::SHORTAGE => break error(TaskError::shortage),
            frames::CANCELLED => {
                wait_for_cancellation(task);
                return Err("a signal has stopped the task's Python process".into());
            }
            _ => return Err("the task has written to the socket of its Python process".into()),
        }
    };
    Ok(WorkerAnswer { outcome, is_retiring })
}

fn wait_for_cancellation(task: &Task<InputKey>) {
    for _ in (0..SETTLING_POLLS).take_while(|_| task.check().is_ok()) {
        std::thread::park_timeout(POLL);
    }
}

/// The socket of a worker. Its operations fail once the worker has died, or the task's grace period is over.
struct SupervisedWorker<'a> {
    worker: &'a mut PythonWorker,
    task: &'a Task<InputKey>,
    runtime: &'a runtime::Handle,
}

impl SupervisedWorker<'_> {
    fn send(&mut self, kind: u8, number: u64, body: &[u8]) -> io::Result<()> {
        self.write_all(&frames::header(kind, number, body))?;
        self.write_all(body)
    }

    fn store(&mut self, PythonFrame { number, mut body, .. }: PythonFrame) -> Result<(), TaskError> {
        let handles = handles::parse(&body.split_off(body.len().min(number as usize)))?;
        let handle = self.task.store(&PythonValue { pickle: body.into(), handles })?;
        Ok(self.send(frames::STORE, handle.bytes(), &handles::location_of(&handle)?)?)
    }

    /// Sends the values in order. That continues during a grace period, so that the task can reach its next save.
    fn fetch(&mut self, handles: Vec<PythonHandle>) -> Result<(), TaskError> {
        // Dropping the set cancels its fetches.
        let (mut fetches, task, runtime) = (JoinSet::new(), self.task, self.runtime);
        let mut waiting = handles.into_iter().map(|handle| {
            let ((sender, arrival), task) = (mpsc::channel(), task.clone());
            fetches.spawn_on(async move { drop(sender.send(task.fetch(&handle).await)) }, runtime);
            arrival
        });
        let mut in_flight = VecDeque::from_iter(waiting.by_ref().take(FETCHES_IN_FLIGHT));
        while let Some(arrival) = in_flight.pop_front() {
            let value = loop {
                match arrival.recv_timeout(POLL) {
                    Ok(value) => break value?,
                    Err(RecvTimeoutError::Timeout) => task.supervise(&mut self.worker.group)?,
                    Err(RecvTimeoutError::Disconnected) => return Err("this process is stopping".into()),
                }
            };
            in_flight.extend(waiting.next());
            self.send(frames::RESULT, 0, &value.pickle)?;
        }
        Ok(())
    }

    fn transfer(
        &mut self,
        mut operation: impl FnMut(&mut UnixStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut exit = None;
        loop {
            self.task.supervise(&mut self.worker.group).map_err(io::Error::other)?;
            let is_closed = match operation(&mut self.worker.socket) {
                Ok(length @ 1..) => return Ok(length),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => false,
                Ok(0) | Err(_) => true,
            };
            // Only now has everything been read that it sent before its exit. Its forks may keep the socket open.
            if let Some(status) = exit {
                let kind = if ExitStatus::signal(&status) == Some(9) {
                    ErrorKind::OutOfMemory
                } else {
                    ErrorKind::Other
                };
                return Err(io::Error::new(kind, self.describe(status)));
            }
            exit = self.worker.group.try_wait()?;
            if is_closed && exit.is_none() {
                std::thread::park_timeout(POLL / 10);
            }
        }
    }

    fn describe(&self, status: ExitStatus) -> String {
        let end = match (status.code(), status.signal()) {
            (Some(code), _) => format!("exited with status {code}"),
            (None, Some(9)) => "was killed by signal 9, as happens when memory runs out".to_owned(),
            (None, Some(11)) => "had a segmentation fault; its traceback is in the machine's log".to_owned(),
            (None, signal) => {
                wait_for_cancellation(self.task);
                format!("was killed by signal {}", signal.unwrap_or_default())
            }
        };
        format!("the task's Python process {end}")
    }
}

impl Read for SupervisedWorker<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.transfer(|socket| socket.read(buffer))
    }
}

impl Write for SupervisedWorker<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.transfer(|socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
