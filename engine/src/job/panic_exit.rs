//! Ends the process of a job after a panic in the library, so that its supervisor restarts it.
//!
//! The process does not wait for `main`, which may be busy or waiting for the task that panicked. It does not leave
//! gracefully either, so the cluster sees an ordinary crash and no vote to fail the job.

use std::sync::{Arc, Mutex};
use tokio::runtime::Handle;

use crate::error::unavailable;
use crate::job::exit::exit;
use crate::job::{Job, JobError};
use crate::task::PanicMonitor;
use crate::util::lock::lock;

impl Job {
    /// Calls [`Job::exit_if_panicked`] on `thread` when the peer fails or stops.
    pub(super) fn exit_on_panic(&self, thread: &Handle) {
        let (state, ended) = (Arc::downgrade(&self.inner), self.host().membership_ended());
        thread.spawn(async move {
            ended.await;
            if let Some(state) = state.upgrade() {
                Job::unowned(state).exit_if_panicked();
            }
        });
    }

    /// A process that knows the job's result continues, because `main` has yet to use it.
    pub(super) fn exit_if_panicked(&self) {
        if let Some(why) = self.host().fatal_panic().filter(|_| !self.is_finished()) {
            exit_after_panic(&why, self.ended_by());
        }
    }
}

/// Runs code that belongs to no peer. A panic in it, or in a task that it spawns, ends the process.
pub(super) fn run_essential<T>(body: impl FnOnce() -> T) -> T {
    let mut panics = PanicMonitor::new();
    panics.on_panic(|why| exit_after_panic(why, None));
    panics.run(body)
}

/// A process that was already stopping keeps the status of that cause, so a drained one is not restarted.
fn exit_after_panic(why: &str, earlier_cause: Option<JobError>) -> ! {
    static EXITING: Mutex<()> = Mutex::new(());
    let _only_thread = lock(&EXITING);
    crate::log::print(format_args!("Error: {why}"));
    exit(&earlier_cause.unwrap_or_else(|| unavailable(why).into()))
}
