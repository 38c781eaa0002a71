//! What happens when the program of a job ends without a result.
//!
//! The library sees two events when `main` returns: the program drops its last [`Job`], and then its runtime. Both
//! block the dropping thread while the thread of `signals` does the work.
//!
//! Only the second event proves that the program has ended, because a program may drop the job and keep its peer. But
//! the actors have stopped by then, without a final checkpoint. So the first event is used if it follows a failure.

use std::convert::Infallible;
use std::sync::{Arc, mpsc};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::sleep;

use crate::job::cancel::is_cancellation;
use crate::job::failure::VOTE_LEASES;
use crate::job::record::RecordedOutcome;
use crate::job::signals::CLEANUP_GRACE;
use crate::job::{Job, JobError, progress_bar};
use crate::peer::job_host::Departure;
use crate::task::Spawner;
use crate::util::lock::lock;

/// Replaces [`VOTE_LEASES`] once the runtime has ended: other processes may be waiting for this peer's actors.
const LATE_VOTE_LEASES: u32 = 3;

/// Shared by the program's clones of a [`Job`].
pub(super) struct JobOwner {
    job: Job,
    thread: &'static Handle,
    /// Whether the actors continue while the thread of `main` is blocked.
    is_multi_threaded: bool,
}

impl Drop for JobOwner {
    fn drop(&mut self) {
        let end = &self.job.inner.end;
        let follows_failure = lock(&end.failure).is_some() || end.cause.get().is_some();
        // A blocked task would stall the other tasks of its thread.
        if follows_failure && self.is_multi_threaded && tokio::task::try_id().is_none() {
            let job = self.job.clone();
            block_on(self.thread, async move { job.quit(VOTE_LEASES).await });
        }
    }
}

/// Dropped with the program's runtime.
struct RuntimeGuard {
    job: Job,
    thread: &'static Handle,
    sets_exit_status: bool,
}

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        progress_bar::clear();
        self.job.exit_if_panicked();
        let job = self.job.clone();
        job.host().note_runtime_ended();
        block_on(self.thread, async move {
            job.quit(LATE_VOTE_LEASES).await;
            job.leave(Departure::Leave).await;
        });
        let cause = self.job.ended_by().or_else(|| self.job.inner.end.refusal.get().cloned());
        if let (Some(record), None) = (&self.job.inner.record, &cause) {
            record.set_outcome(RecordedOutcome::Returned);
        }
        let sets_exit_status = self.sets_exit_status || matches!(cause, Some(JobError::GaveUp(_)));
        if let Some(cause) = cause.filter(|_| sets_exit_status && !self.job.is_finished()) {
            drop(ExitOnDrop(cause));
        }
        crate::log::flush();
    }
}

struct ExitOnDrop(JobError);

impl Drop for ExitOnDrop {
    fn drop(&mut self) {
        crate::log::flush();
        crate::log::print(format_args!("Error: {}", self.0));
        exit(&self.0);
    }
}

/// Sets the exit status of a process whose peer has not started. The program can still clean up.
pub(super) fn exit_with_runtime(cause: JobError) {
    drop_with_runtime(ExitOnDrop(cause));
}

fn drop_with_runtime(guard: impl Send + 'static) {
    crate::task::spawn(async move {
        let _guard = guard;
        std::future::pending::<()>().await;
    });
}

impl Job {
    /// Makes the peer leave when the caller's runtime ends, and returns the job for the program to hold.
    pub(super) fn owned_by_program(&self, thread: &'static Handle, sets_exit_status: bool) -> Self {
        self.host().outlive_runtime();
        drop_with_runtime(RuntimeGuard { job: self.clone(), thread, sets_exit_status });
        Spawner::on(thread.clone()).spawn(self.clone().exit_if_cancelled());
        let is_multi_threaded = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
        let owner = JobOwner { job: self.clone(), thread, is_multi_threaded };
        Self { inner: self.inner.clone(), parameters: None, state_check: None, _owner: Some(Arc::new(owner)) }
    }

    /// A cancellation also ends a program that is busy outside the job's calls, and so does not receive the error.
    async fn exit_if_cancelled(self) {
        self.host().stopped().await;
        let is_cancelled = |cause: &JobError| matches!(cause, JobError::Failed(why) if is_cancellation(why));
        let Some(cause) = self.ended_by().filter(is_cancelled) else { return };
        sleep(CLEANUP_GRACE).await;
        drop(ExitOnDrop(cause));
    }
}

fn block_on(thread: &Handle, work: impl Future<Output = ()> + Send + 'static) {
    let (running, done) = mpsc::sync_channel::<Infallible>(0);
    thread.spawn(async move {
        work.await;
        drop(running);
    });
    // Nothing is ever sent.
    let _ = done.recv();
}

/// Exits with the status for this cause. Raising the signal again would have no effect on PID 1.
#[expect(
    clippy::disallowed_methods,
    reason = "a job takes over its process's signals, and must provide their exit"
)]
pub(super) fn exit(cause: &JobError) -> ! {
    crate::log::flush();
    std::process::exit(cause.exit_status().into())
}
