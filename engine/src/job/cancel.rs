//! An operator cancels a job. That fails its current run, so the job keeps its results and resumes like a failed one.

use serde::{Deserialize, Serialize};

use crate::Standing;
use crate::actor::{ActorRef, Context, Handler, Message};
use crate::error::{CallError, Reason, unavailable};
use crate::id::NodeId;
use crate::job::ending::{JobEnding, KEY, is_missing, workers};
use crate::peer::Peer;

/// The text of the failure, before the operator's name. Earlier releases treat it like any other failure.
const CANCELLED_BY: &str = "it was cancelled by ";

/// Whether a failure is a cancellation. The text of `Job::fail` ends with a parenthesis, which no name contains.
#[cfg(feature = "job")]
pub(super) fn is_cancellation(failure: &str) -> bool {
    failure.strip_prefix(CANCELLED_BY).is_some_and(|name| NodeId::new(name).is_ok())
}

/// Fails the current run, whichever programs take part. The reply is durable, and says why nothing was cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CancelRun {
    pub(super) by: NodeId,
}

impl Message for CancelRun {
    const NAME: &'static str = "cancel";
    type Reply = Option<String>;
}

impl Handler<CancelRun> for JobEnding {
    async fn handle(&mut self, CancelRun { by }: CancelRun, ctx: &mut Context<Self>) -> Option<String> {
        ctx.request_checkpoint();
        if self.result.is_some() {
            return Some("the job has already finished, and keeps its result".into());
        }
        let up = workers(ctx.peer(), |member| member.standing == Standing::Up);
        if up.is_empty() {
            return Some("no process of the job is up".into());
        }
        self.runs.cancel(format!("{CANCELLED_BY}{by}"), &up);
        None
    }
}

/// The caller has checked the role of `by`.
pub(super) async fn cancel(peer: &Peer, by: NodeId) -> Result<(), CallError> {
    let name = ActorRef::<JobEnding>::new(KEY).map_err(|e| unavailable(e.to_string()))?;
    match peer.ask(&name, CancelRun { by }).await {
        Ok(None) => Ok(()),
        Ok(Some(why)) => Err(unavailable(why)),
        Err(error) if is_missing(&error) => Err(unavailable("no job has begun in this cluster")),
        Err(error) if matches!(error.reason, Reason::NotHandled(_)) => {
            Err(unavailable("a process of the job runs a release that cannot cancel jobs"))
        }
        Err(error) => Err(error),
    }
}
