//! The blocker of a job in which every process waits for the result, and nothing works on it.

use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

use crate::job::Job;
use crate::job::verdict::AreAllWaiting;
use crate::peer::job_host::WaitCause;
use crate::report::BlockerKind;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_AFTER: Duration = Duration::from_secs(60);
/// Replaces [`IDLE_AFTER`] if the program has actors, which may wait for a timer, a client or a long handler.
const ACTORS_IDLE_AFTER: Duration = Duration::from_secs(600);

/// Stays the same for as long as the job does not advance.
#[derive(Clone, Copy, PartialEq, Eq)]
struct IdleSample {
    tasks_done: u64,
    /// 0 if the program has no actors.
    newest_checkpoint: u64,
}

impl IdleSample {
    fn cause_after(self, idle: Duration) -> Option<WaitCause> {
        if self.newest_checkpoint == 0 {
            // The program may work concurrently with `job.result`, so this must not make the process give up.
            return (idle >= IDLE_AFTER).then(|| {
                WaitCause::new(
                    BlockerKind::SlowTask,
                    "a call of `job.finish`: all processes wait in `job.result`, and no task or actor runs",
                    "Unless the program is still working, make it call `job.finish`, or start the process that does.",
                )
            });
        }
        (idle >= ACTORS_IDLE_AFTER).then(|| {
            WaitCause::new(
                BlockerKind::SlowTask,
                "an actor to finish the job: all processes wait in `job.result`, and no actor changes its state",
                "Unless the actors wait for input, check that one calls `job::finish`, and that no handler hangs.",
            )
        })
    }
}

impl Job {
    /// Reports a blocker while the job is idle. Dropping the future removes it.
    pub(super) async fn report_idleness(&self) -> Infallible {
        let wait = self.host().track_wait();
        let (mut previous, mut since) = (None, self.host().now());
        loop {
            sleep(CHECK_INTERVAL).await;
            let sample = self.sample_if_idle().await;
            let now = self.host().now();
            if std::mem::replace(&mut previous, sample) != sample {
                since = now;
            }
            match sample.and_then(|sample| sample.cause_after(now.since(since))) {
                Some(cause) => wait.set_since(cause, since),
                None => wait.set(None),
            }
        }
    }

    /// Returns `None` if a process or a task may be working, or if another blocker explains the wait.
    async fn sample_if_idle(&self) -> Option<IdleSample> {
        let name = self.ending().ok()?;
        // A host that runs an earlier release refuses this message.
        if self.peer().ask_within(&name, AreAllWaiting, CHECK_INTERVAL).await != Ok(true) {
            return None;
        }
        let progress = self.host().known_progress().await;
        let job = progress.job.filter(|_| !progress.is_stale)?;
        let blockers = self.peer().report().blockers;
        let is_idle = job.stages.iter().all(|stage| stage.is_finished || stage.running == 0)
            && blockers.iter().all(|it| matches!(it.kind, BlockerKind::Program | BlockerKind::SlowTask));
        is_idle.then(|| IdleSample {
            tasks_done: job
                .stages
                .iter()
                .map(|stage| stage.done)
                .fold(job.earlier_tasks, u64::saturating_add),
            newest_checkpoint: self.host().newest_checkpoint(),
        })
    }
}
