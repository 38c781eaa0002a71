//! The life cycle of the interpreters that run tasks. Each runs one at a time, serves the stages that have its setup,
//! and ends as a script does.

use std::ffi::OsString;
use std::io::{self, Write};
use std::net::Shutdown;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use serde::Deserialize;
use standin::job::{ChildGroup, Task, TaskError};
use tokio::time::Instant;

use super::frames;
use super::handles::InputKey;
use crate::machine::GPU;

pub const POLL: Duration = Duration::from_millis(50);
/// The time for a worker's exit handlers, and the time after which the user is told of that wait.
const EXIT_TIME: Duration = Duration::from_secs(10);
const SILENT_EXIT_TIME: Duration = Duration::from_secs(2);
/// An exception may have left a library in a bad state, so a worker is replaced after this many in a row.
const MAX_FAILURES: u32 = 2;
/// The workers have the cores between them, so their libraries must not start one thread per core too.
const THREAD_VARIABLES: [&str; 4] =
    ["OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "VECLIB_MAXIMUM_THREADS"];
const HASH_SEED: &str = "PYTHONHASHSEED";

#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkerSetup {
    /// Identifies the initializer and its arguments. It is empty without one.
    Shared(String),
    /// The initializer sets variables that end with the stage.
    ForStage,
}

pub struct PythonWorker {
    pub group: ChildGroup,
    pub socket: UnixStream,
    setup: WorkerSetup,
    cores: u16,
    gpus: Vec<u16>,
    /// The number of the stage that it has loaded.
    stage: Option<u64>,
    failures: u32,
}

impl PythonWorker {
    /// Returns whether the worker can serve another stage. Only the end of a process frees its memory on a GPU.
    fn release(&mut self) -> bool {
        self.stage = None;
        self.gpus.is_empty()
            && self.setup != WorkerSetup::ForStage
            && self.socket.write_all(&frames::header(frames::RELEASE, 0, &[])).is_ok()
    }
}

/// Lets workers run their exit handlers and flush their files, and then kills what is left of them.
fn end_normally(mut workers: Vec<PythonWorker>) {
    let (started, notice) = (Instant::now(), Once::new());
    workers.iter().for_each(|worker| drop(worker.socket.shutdown(Shutdown::Write)));
    while !workers.is_empty() && started.elapsed() < EXIT_TIME {
        if started.elapsed() >= SILENT_EXIT_TIME {
            let text = "a Python worker is slow to exit, perhaps because of a thread or the load; it will be killed \
                        if it takes over";
            notice.call_once(|| drop(writeln!(io::stderr(), "standin: {text} {EXIT_TIME:?}")));
        }
        std::thread::park_timeout(POLL / 25);
        workers.retain_mut(|worker| matches!(worker.group.try_wait(), Ok(None)));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
pub struct WorkerPool {
    command: Vec<OsString>,
    /// The one that has been idle longest is first.
    idle: Mutex<Vec<PythonWorker>>,
    endings: Mutex<Vec<JoinHandle<()>>>,
    stages: AtomicU64,
}

impl WorkerPool {
    pub fn new(command: Vec<OsString>) -> Arc<Self> {
        Arc::new(Self { command, ..Self::default() })
    }

    pub fn lease(self: &Arc<Self>, setup: WorkerSetup) -> PoolLease {
        let stage = self.stages.fetch_add(1, Ordering::Relaxed);
        PoolLease { pool: self.clone(), stage, setup, has_ended: AtomicBool::new(false) }
    }

    /// Ends all idle workers, and waits for that.
    pub fn close(&self) {
        self.retire(std::mem::take(&mut *lock(&self.idle)));
        self.await_endings();
    }

    fn retire(&self, workers: Vec<PythonWorker>) {
        if !workers.is_empty() {
            let mut endings = lock(&self.endings);
            endings.retain(|ending| !ending.is_finished());
            endings.extend(std::thread::Builder::new().spawn(|| end_normally(workers)).ok());
        }
    }

    fn await_endings(&self) {
        lock(&self.endings).drain(..).for_each(|ending| drop(ending.join()));
    }

    fn spawn(&self, task: &Task<InputKey>, setup: WorkerSetup) -> Result<PythonWorker, TaskError> {
        let (program, arguments) = self.command.split_first().ok_or("there is no command for workers")?;
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(POLL))?;
        socket.set_write_timeout(Some(POLL))?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(OwnedFd::from(theirs));
        let unset = THREAD_VARIABLES.into_iter().filter(|name| std::env::var_os(name).is_none());
        command.envs(unset.map(|name| (name, task.cores().to_string())));
        // Tasks may partition by `hash`, and progress may depend on the order of a set.
        if std::env::var_os(HASH_SEED).is_none_or(|seed| seed.is_empty()) {
            command.env(HASH_SEED, "0");
        }
        command.envs(task.visible_gpus()?.map(|gpus| ("CUDA_VISIBLE_DEVICES", gpus)));
        let unstartable = |e| TaskError::from(e).context(format_args!("cannot run {}", program.display()));
        let group = ChildGroup::spawn(&mut command).map_err(unstartable)?;
        let (cores, gpus) = (task.cores(), task.slots(GPU).to_vec());
        Ok(PythonWorker { group, socket, setup, cores, gpus, stage: None, failures: 0 })
    }
}

/// One stage's use of the pool.
pub struct PoolLease {
    pool: Arc<WorkerPool>,
    stage: u64,
    setup: WorkerSetup,
    has_ended: AtomicBool,
}

impl PoolLease {
    fn is_served_by(&self, worker: &PythonWorker) -> bool {
        worker.stage == Some(self.stage)
    }

    /// Prefers a worker that has loaded this stage's `file`. Ends the idle ones that are in the way on the task's GPUs.
    pub fn take(&self, task: &Task<InputKey>, file: BorrowedFd<'_>) -> Result<PythonWorker, TaskError> {
        let gpus = task.slots(GPU);
        let is_shared = gpus.is_empty() && self.setup != WorkerSetup::ForStage;
        let fits = |worker: &PythonWorker| {
            let is_alike = worker.gpus == gpus && worker.cores == task.cores() && worker.setup == self.setup;
            is_alike && (is_shared || self.is_served_by(worker))
        };
        let is_useless = |worker: &mut PythonWorker| {
            let is_in_the_way = !fits(worker) && worker.gpus.iter().any(|unit| gpus.contains(unit));
            is_in_the_way || !matches!(worker.group.try_wait(), Ok(None))
        };
        let mut idle = lock(&self.pool.idle);
        let useless = Vec::from_iter(idle.extract_if(.., is_useless));
        let best =
            (0..idle.len()).filter(|at| fits(&idle[*at])).max_by_key(|at| self.is_served_by(&idle[*at]));
        let found = best.map(|at| idle.remove(at));
        drop(idle);
        self.pool.retire(useless);
        if !gpus.is_empty() {
            self.pool.await_endings();
        }
        let mut worker = found.map_or_else(|| self.pool.spawn(task, self.setup.clone()), Ok)?;
        if worker.stage.replace(self.stage) != Some(self.stage) {
            frames::send_with_file(&worker.socket, frames::STAGE, file)?;
        }
        Ok(worker)
    }

    pub fn give_back(&self, mut worker: PythonWorker, has_succeeded: bool, is_retiring: bool) {
        worker.failures = if has_succeeded { 0 } else { worker.failures + 1 };
        let mut idle = lock(&self.pool.idle);
        if is_retiring || worker.failures >= MAX_FAILURES || self.has_ended.load(Ordering::Relaxed) {
            drop(idle);
            // The next task of this lane needs the memory, and must not run beside this one's subprocesses.
            end_normally(vec![worker]);
        } else {
            idle.push(worker);
        }
    }

    /// Frees the memory and the GPUs that idle workers hold for the stage. Those of two setups stay: one per core,
    /// or all that have run an initializer.
    pub fn end(&self) {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut idle = lock(&self.pool.idle);
        self.has_ended.store(true, Ordering::Relaxed);
        let mut useless = Vec::from_iter(idle.extract_if(.., |it| self.is_served_by(it) && !it.release()));
        let is_set_up =
            |it: &&PythonWorker| it.setup == self.setup && it.setup != WorkerSetup::Shared(String::new());
        let kept = idle.iter().filter(is_set_up).count().max(cores);
        for (limit, setup) in [(kept, Some(&self.setup)), (kept + cores, None)] {
            let is_spare =
                |it: &PythonWorker| it.stage.is_none() && setup.is_none_or(|setup| it.setup == *setup);
            let excess = idle.iter().filter(|it| is_spare(it)).count().saturating_sub(limit);
            useless.extend(idle.extract_if(.., |it| is_spare(it)).take(excess));
        }
        drop(idle);
        // The script may use the GPUs next, or read the files of the stage's workers.
        let belongs_to_stage =
            |it: &mut PythonWorker| !it.gpus.is_empty() || it.setup == WorkerSetup::ForStage;
        end_normally(useless.extract_if(.., belongs_to_stage).collect());
        self.pool.retire(useless);
    }
}
