//! Stages of a job that had already finished when this process started. They return stored results, and run no task.

use std::time::Duration;
use tokio::time::timeout;

use crate::job::JobError;
use crate::job::stored_outcome::StoredOutcome;
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::reader::standing;
use crate::peer::job_host::WaitCause;
use crate::report::BlockerKind;
use crate::util::watch;

/// After a restart of the cluster, dead processes count as up for fewer leases than this.
const CERTAIN_AFTER_LEASES: u32 = 3;

pub(super) fn finished_error(stage: &ActiveStage) -> JobError {
    JobError::Finished { stage: stage.plan.name.title.clone() }
}

/// Waits until the reader has all stored results and needs more. Returns an error then, unless this process is a
/// replacement in the run that is just ending. That run waits for it, and may need its tasks.
///
/// A stage that the finished run had abandoned stays pending, so that the program can abandon it again.
pub(super) async fn permit_tasks(
    stage: &ActiveStage,
    outcome: StoredOutcome,
    mut is_waiting: watch::WatchReceiver<bool>,
    mut opened_at: watch::WatchReceiver<Option<u64>>,
) -> Result<(), JobError> {
    let host = stage.peer.job_host();
    let interval = host.lease() * CERTAIN_AFTER_LEASES;
    loop {
        if stays_idle(&mut is_waiting, interval).await {
            // During an outage, the reader waits for results that exist. An answer shows that there is none.
            standing(&stage.peer, &stage.plan.name.key).await?;
            if stays_idle(&mut is_waiting, interval).await {
                break;
            }
        }
    }
    let is_newer = outcome.program.is_some_and(|program| program < host.program());
    if is_newer {
        return Err(finished_error(stage));
    }
    if host.has_survivor_of(outcome.index) == Some(true) {
        return Ok(());
    }
    let opened_at = opened_at.wait_for(Option::is_some).await.ok().and_then(|index| *index);
    if opened_at.is_none_or(|index| index > outcome.index) {
        return Err(finished_error(stage));
    }
    let title = &stage.plan.name.title;
    crate::warn!(
        node = %stage.peer.node_id(), stage = title,
        advice = "no action is needed if the program is unchanged; to compute the remaining results, start a \
         new job",
        "the job has finished without the rest of this stage; waiting for the program to abandon it again"
    );
    let wait = host.track_wait();
    wait.set(WaitCause::new(
        BlockerKind::Program,
        format!("the program to drop stage {title:?}, as it did in the run that finished the job"),
        "A finished job runs no tasks. If the program drops the stage after a timeout, wait for that. To compute \
         the remaining results, start a new job with empty data directories and a new savepoint location.",
    ));
    std::future::pending().await
}

async fn stays_idle(is_waiting: &mut watch::WatchReceiver<bool>, interval: Duration) -> bool {
    timeout(interval, is_waiting.changed()).await.is_err() && *is_waiting.borrow()
}
