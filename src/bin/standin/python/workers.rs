//! The interpreters that run tasks. Each runs one at a time, and is reused unless that task has failed.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use serde_bytes::ByteBuf;
use standin::job::{ChildGroup, Task, TaskError};

use super::{frames, stamped};
use crate::file_stamps::{FileRole, FileStamper, TaskFiles};
use crate::machine::GPU;
use crate::run::{SUPERVISED_VARIABLE, quoted};
use crate::screen::plain;

const POLL: Duration = Duration::from_millis(50);
/// A supervisor may signal a worker before this process. The attempt waits this many polls for that signal.
const SETTLING_POLLS: usize = 10;
/// There is one worker per core, so their libraries must not start one thread per core too.
const THREAD_VARIABLES: [&str; 4] =
    ["OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "VECLIB_MAXIMUM_THREADS"];
const HASH_SEED: &str = "PYTHONHASHSEED";

pub struct WorkerPool {
    command: Vec<OsString>,
    idle: Mutex<Vec<PythonWorker>>,
}

struct PythonWorker {
    group: ChildGroup,
    socket: UnixStream,
    gpus: Vec<u16>,
    /// The stage whose function it has loaded.
    stage: Weak<PythonStage>,
}

pub struct PythonStage {
    pool: Arc<WorkerPool>,
    name: String,
    /// The function and the inputs.
    file: File,
    stamper: FileStamper,
    /// The files that the function's variables and its code name.
    mentioned: BTreeMap<PathBuf, FileRole>,
    has_ended: AtomicBool,
}

/// Dropping it frees the memory and the GPUs that idle workers hold for the stage.
pub struct StageInUse(Arc<PythonStage>);

impl WorkerPool {
    pub fn new(command: Vec<OsString>) -> Arc<Self> {
        Arc::new(Self { command, idle: Mutex::default() })
    }

    pub fn open_stage(
        self: &Arc<Self>,
        name: String,
        file: File,
        directory: PathBuf,
        mentioned: BTreeMap<PathBuf, FileRole>,
    ) -> StageInUse {
        let (pool, stamper) = (self.clone(), FileStamper::in_directory(directory));
        StageInUse(Arc::new(PythonStage {
            pool,
            name,
            file,
            stamper,
            mentioned,
            has_ended: AtomicBool::new(false),
        }))
    }

    fn idle(&self) -> MutexGuard<'_, Vec<PythonWorker>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spawn(&self, task: &Task<String>) -> Result<PythonWorker, TaskError> {
        let (program, arguments) = self.command.split_first().ok_or("there is no command for workers")?;
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(POLL))?;
        socket.set_write_timeout(Some(POLL))?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(OwnedFd::from(theirs));
        let unset = THREAD_VARIABLES.into_iter().filter(|name| std::env::var_os(name).is_none());
        command.envs(unset.map(|name| (name, "1")));
        // Tasks may partition by `hash`, and progress may depend on the order of a set.
        if std::env::var_os(HASH_SEED).is_none_or(|seed| seed.is_empty()) {
            command.env(HASH_SEED, "0");
        }
        command.envs(task.visible_gpus()?.map(|gpus| ("CUDA_VISIBLE_DEVICES", gpus)));
        let group =
            ChildGroup::spawn(&mut command).map_err(|e| format!("cannot run {}: {e}", program.display()))?;
        Ok(PythonWorker { group, socket, gpus: task.slots(GPU).to_vec(), stage: Weak::new() })
    }
}

impl StageInUse {
    pub fn runner(&self) -> Arc<PythonStage> {
        self.0.clone()
    }
}

impl Drop for StageInUse {
    fn drop(&mut self) {
        let mut idle = self.0.pool.idle();
        self.0.has_ended.store(true, Ordering::Relaxed);
        let mut spare = std::thread::available_parallelism().map_or(1, usize::from);
        let is_useless = |worker: &mut PythonWorker| {
            let is_useless = worker.serves(&self.0) && !(spare > 0 && worker.release());
            spare -= usize::from(worker.serves(&self.0) && !is_useless);
            is_useless
        };
        let useless = Vec::from_iter(idle.extract_if(.., is_useless));
        drop(idle);
        drop(useless);
    }
}

impl PythonWorker {
    fn serves(&self, stage: &Arc<PythonStage>) -> bool {
        self.stage.as_ptr() == Arc::as_ptr(stage)
    }

    /// Returns whether the worker can serve another stage. Only the end of a process frees its memory on a GPU.
    fn release(&mut self) -> bool {
        self.gpus.is_empty() && self.socket.write_all(&frames::header(frames::RELEASE, 0, &[])).is_ok()
    }
}

impl PythonStage {
    /// Says which file has changed since this result or progress was stored.
    pub fn check_files(&self, index: usize, stored: &[u8]) -> Result<(), String> {
        let mut stamps = stamped::split(stored).1;
        // The user may have chosen to ignore a variable since.
        stamps.retain(|stamp| stamp.shared_name().is_none_or(|name| self.mentioned.contains_key(name)));
        let option =
            if std::env::var_os(SUPERVISED_VARIABLE).is_some() { "--redo " } else { "STANDIN_REDO=" };
        // A file that all tasks have casts doubt on the whole stage.
        let is_shared = stamps.iter().any(|stamp| stamp.shared_name().is_some());
        let tasks = || if is_shared { self.name.clone() } else { format!("{}={index}", self.name) };
        self.stamper.check(&stamps, &|| format!("{option}{}", quoted(tasks().as_ref())))
    }

    /// Runs one attempt, and returns the pickle of its result.
    pub fn run(self: &Arc<Self>, task: &Task<String>) -> Result<ByteBuf, TaskError> {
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
        let mut worker = self.take_worker(task)?;
        if !worker.serves(self) {
            frames::send_with_file(&worker.socket, frames::STAGE, self.file.as_fd())?;
            worker.stage = Arc::downgrade(self);
        }
        let result = converse(SupervisedWorker { worker: &mut worker, task }, progress, files);
        // A worker that has been told to stop has got SIGTERM.
        task.check()?;
        let result = result?;
        let mut idle = self.pool.idle();
        if !self.has_ended.load(Ordering::Relaxed) {
            idle.push(worker);
        }
        Ok(result)
    }

    /// Prefers a worker that has loaded this stage. Ends the idle ones that would be in the way on the task's GPUs.
    fn take_worker(self: &Arc<Self>, task: &Task<String>) -> Result<PythonWorker, TaskError> {
        let gpus = task.slots(GPU);
        let mut idle = self.pool.idle();
        let fits = |worker: &PythonWorker| worker.gpus == gpus && (gpus.is_empty() || worker.serves(self));
        let is_useless = |worker: &mut PythonWorker| {
            let is_in_the_way = !fits(worker) && worker.gpus.iter().any(|unit| gpus.contains(unit));
            is_in_the_way || !matches!(worker.group.try_wait(), Ok(None))
        };
        let useless = Vec::from_iter(idle.extract_if(.., is_useless));
        let best = (0..idle.len()).filter(|at| fits(&idle[*at])).max_by_key(|at| idle[*at].serves(self));
        let found = best.map(|at| idle.remove(at));
        drop(idle);
        drop(useless);
        found.map_or_else(|| self.pool.spawn(task), Ok)
    }
}

fn converse(
    mut link: SupervisedWorker<'_>,
    progress: ByteBuf,
    mut files: TaskFiles<'_>,
) -> Result<ByteBuf, TaskError> {
    let (task, (pickle, _)) = (link.task, stamped::split(&progress));
    link.write_all(&frames::header(frames::TASK, task.index() as u64, pickle))?;
    link.write_all(pickle)?;
    drop(progress);
    let mut link = BufReader::new(link);
    loop {
        let frame = frames::read(&mut link)?;
        let text = || String::from_utf8_lossy(&frame.body).into_owned();
        match frame.kind {
            frames::RESULT => return Ok(stamped::join(frame.body, &files.stamps(true))),
            frames::FILES => {
                let names =
                    frame.body.split(|byte| *byte == 0).map(|name| Path::new(OsStr::from_bytes(name)));
                names.for_each(|name| files.add(name, FileRole::Input));
            }
            frames::FRACTION => task.report_progress(f64::from_bits(frame.number)),
            frames::PROGRESS => {
                // The worker limits the rate. If the task should stop, it keeps its grace period.
                if let Err(error) = task.force_save(&stamped::join(frame.body, &files.stamps(false)))
                    && task.check().is_ok()
                {
                    return Err(error.into());
                }
            }
            frames::FAILURE => return Err(text().into()),
            frames::PERMANENT => return Err(TaskError::permanent(text())),
            frames::CANCELLED => {
                wait_for_cancellation(task);
                return Err("a signal has stopped the task's Python process".into());
            }
            _ => return Err("the task has written to the socket of its Python process".into()),
        }
    }
}

fn wait_for_cancellation(task: &Task<String>) {
    for _ in (0..SETTLING_POLLS).take_while(|_| task.check().is_ok()) {
        std::thread::park_timeout(POLL);
    }
}

/// The socket of a worker. Its operations fail once the worker has died, or the task's grace period is over.
struct SupervisedWorker<'a> {
    worker: &'a mut PythonWorker,
    task: &'a Task<String>,
}

impl SupervisedWorker<'_> {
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
                return Err(io::Error::other(self.describe(status)));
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
