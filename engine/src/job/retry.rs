//! The retry loop for idempotent calls. A job waits for as long as its cluster is unavailable.

use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::Standing;
use crate::error::{CallError, Reason};
use crate::job::values;
use crate::limits::JOB_POLL;
use crate::peer::Peer;
use crate::peer::job_host::{LONG_HANDLER_ADVICE, WaitCause};
use crate::report::BlockerKind;

/// Failures must span this time to count as a wait. Isolated ones between two long polls of the scheduler do not.
const PERSISTENT_AFTER: Duration = Duration::from_secs(15);

/// Names the program's own calls. Unlike the library's, their handlers may take any time.
pub(super) const PROGRAM_CALL: &str = "a call in `Job::retry`";

/// Whether the same call may succeed later.
pub(super) fn may_retry(peer: &Peer, error: &CallError) -> bool {
    crate::error::is_transient(&error.reason) && peer.job_host().is_usable()
}

/// Ends a call when its peer fails. It would otherwise wait for its deadline, and report only that.
async fn unless_failed<T>(
    peer: &Peer,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    tokio::select! {
        biased;
        outcome = call => outcome,
        Some(reason) = peer.job_host().until_failed() => Err(CallError::unknown(reason)),
    }
}

/// Repeats a call until it succeeds, or fails for a reason that is not transient. Failures that persist are a blocker.
/// `what` names the call in that blocker.
pub(super) async fn retrying<T, F>(
    peer: &Peer,
    what: &str,
    mut call: impl FnMut() -> F,
) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    let (mut delay, mut failing) = (JOB_POLL.0, None);
    loop {
        let error = match unless_failed(peer, call()).await {
            Err(error) if may_retry(peer, &error) => error,
            outcome => return outcome,
        };
        crate::debug!(%error, what, "a job's call will be retried");
        let (since, wait) = failing.get_or_insert_with(|| (Instant::now(), peer.job_host().track_wait()));
        if !peer.job_host().holds_lease() {
            // The peer reports why it has no lease, which is the cause.
            failing = None;
        } else if since.elapsed() >= PERSISTENT_AFTER {
            wait.set(WaitCause::new(
                BlockerKind::Call,
                format!("{what}, which keeps failing: {}", error.reason),
                advice(peer, what, &error.reason),
            ));
        }
        sleep(delay).await;
        delay = (delay * 2).min(JOB_POLL.1);
    }
}

fn advice(peer: &Peer, what: &str, reason: &Reason) -> &'static str {
    let members = peer.job_host().members(None).members;
    let count = |standing| members.iter().filter(|member| member.standing == standing).count();
    if count(Standing::Up) == 1 && count(Standing::Down) > 0 {
        return "No other member is up, and a checkpoint needs a second disk. Start another machine, or remove the \
                dead members with `standin forget`.";
    }
    if what == PROGRAM_CALL && matches!(reason, Reason::Deadline | Reason::Full) {
        return LONG_HANDLER_ADVICE;
    }
    if [values::READ, values::WRITE].contains(&what) && peer.job_host().keeps_values_on_disk() {
        return "Resolve other blockers first. Otherwise restart the machines that are down, or remove them with \
                `standin forget`, and check the disks and links of the others.";
    }
    "Resolve other blockers first. Otherwise check the log of the actor's host, which `standin actors` names, and \
     restart it if it hangs."
}
