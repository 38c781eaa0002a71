//! SIGINT and SIGTERM.
//!
//! tokio never restores a signal's default action, so the listener must outlive the program's runtime. It has a thread
//! that runs until the process exits.

use std::io;
use std::sync::{Arc, Mutex, OnceLock, Weak, mpsc};
use std::time::Duration;
use tokio::runtime::{self, Handle};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, timeout};

use crate::job::exit::exit;
use crate::job::panic_exit::run_essential;
use crate::job::{Job, JobError, JobState};
use crate::util::lock::lock;

/// How long a program may continue after a signal if its peer had already stopped without a result. Supervisors send
/// SIGTERM as soon as a drain has completed, while `main` is still cleaning up.
pub(super) const CLEANUP_GRACE: Duration = Duration::from_secs(5);

/// A repeated SIGTERM within this time is the same request: `timeout` and Slurm signal both a process and its group.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

/// The jobs that this process has started.
static JOBS: Mutex<Vec<Weak<JobState>>> = Mutex::new(Vec::new());

/// Starts the listener if it is not running yet, and returns the runtime of its thread.
pub(super) fn listen() -> Result<&'static Handle, JobError> {
    static RUNTIME: OnceLock<io::Result<Handle>> = OnceLock::new();
    let started = RUNTIME.get_or_init(start_thread).as_ref();
    started.map_err(|e| JobError::Settings(format!("cannot listen for signals: {e}")))
}

/// Makes this job's peer leave gracefully on the first signal.
pub(super) fn leave_on_signal(job: &Job) {
    let mut jobs = lock(&JOBS);
    jobs.retain(|job| job.strong_count() > 0);
    jobs.push(Arc::downgrade(&job.inner));
}

fn start_thread() -> io::Result<Handle> {
    let (report, started) = mpsc::sync_channel(1);
    let run = move || {
        let prepared = runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
            let signals = runtime.block_on(async { StopSignals::new() })?;
            Ok((runtime, signals))
        });
        match prepared {
            Ok((runtime, signals)) => {
                drop(report.send(Ok(runtime.handle().clone())));
                run_essential(|| runtime.block_on(signals.handle()));
            }
            Err(e) => drop(report.send(Err(e))),
        }
    };
    std::thread::Builder::new().name("standin-job".into()).spawn(run)?;
    started.recv().map_err(io::Error::other)?
}

struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    fn new() -> io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }

    /// The next signal that is not a duplicate of `first`.
    async fn second(&mut self, first: &str, received: Instant) -> &'static str {
        loop {
            let next = self.next().await;
            if [first, next] != ["SIGTERM"; 2] || received.elapsed() >= DUPLICATE_WINDOW {
                return next;
            }
        }
    }

    async fn handle(mut self) {
        let (first, received) = (self.next().await, Instant::now());
        let jobs: Vec<Job> = lock(&JOBS).iter().filter_map(Weak::upgrade).map(Job::unowned).collect();
        let (running, stopped): (Vec<Job>, Vec<Job>) =
            jobs.into_iter().partition(|job| job.host().is_usable());
        for job in &running {
            let node = job.peer().node_id();
            crate::info!(%node, "{first}: leaving the cluster; a second signal stops this process immediately");
            job.interrupt(first);
        }
        let last = if !running.is_empty() {
            self.second(first, received).await
        } else if stopped.iter().all(Job::is_finished) {
            first
        } else {
            timeout(CLEANUP_GRACE, self.second(first, received)).await.unwrap_or(first)
        };
        exit(&JobError::Signal(last));
    }
}
