//! How a new process learns that the job has already finished.

use serde::{Deserialize, Serialize};
use std::time::Duration;

use crate::actor::{Context, Handler, Message};
use crate::error::Reason;
use crate::job::ending::JobEnding;
use crate::job::{Job, JobError};
use crate::peer::Peer;

/// How long a member of a finished job must have been gone before its actors move. It may be restarting.
const ADOPTION_DELAY: Duration = Duration::from_secs(10);

/// When and by which program a job was finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredOutcome {
    /// The Raft log index at that time.
    pub(super) index: u64,
    /// Unknown if an actor has finished the job.
    pub(super) program: Option<u64>,
}

/// Asks whether the job has finished. The reply is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FindOutcome;

impl Message for FindOutcome {
    const NAME: &'static str = "find-outcome";
    type Reply = Option<StoredOutcome>;
}

impl Handler<FindOutcome> for JobEnding {
    async fn handle(&mut self, FindOutcome: FindOutcome, ctx: &mut Context<Self>) -> Option<StoredOutcome> {
        self.result.as_ref()?;
        ctx.request_checkpoint();
        Some(StoredOutcome {
            index: self.runs.finished_at,
            program: self.runs.finished_by.map(|by| by.program),
        })
    }
}

impl JobEnding {
    /// Called before a message that may propose a result is handled.
    pub(super) fn note_finish_index(&mut self, peer: &Peer, is_proposal: bool) {
        if is_proposal && self.result.is_none() {
            self.runs.finished_at = peer.status().applied;
        }
    }
}

impl Job {
    /// If the job has finished, makes this process's stages return only stored results.
    pub(super) async fn find_stored_outcome(&self) -> Result<(), JobError> {
        let outcome = match self.ask_ending(&self.ending()?, FindOutcome).await {
            // The actor runs on an earlier release.
            Err(JobError::Call(error)) if matches!(error.reason, Reason::NotHandled(_)) => None,
            Ok(Some(_)) if self.reopen().await? => self.ask_ending(&self.ending()?, FindOutcome).await?,
            outcome => outcome?,
        };
        if let Some(outcome) = outcome {
            self.host().note_finished_at(outcome.index);
        }
        let Some(outcome) = outcome.filter(|outcome| self.inner.stages.outcome.set(*outcome).is_ok()) else {
            return Ok(());
        };
        // A process that was a member before the end has only been slower than the others.
        if self.host().incarnation().is_none_or(|own| own.0 > outcome.index) {
            crate::alert!(
                node = %self.peer().node_id(),
                advice = "to compute a new result, use a new token or empty data directories, and a new \
                 savepoint location",
                "this job has already finished; the program receives its stored results"
            );
        }
        self.host().spawn_control(Self::unowned(self.inner.clone()).adopt_actors());
        Ok(())
    }

    /// Members that have left a finished job do not return, but this program may need their actors to reach its end.
    async fn adopt_actors(self) {
        while !self.is_finished() {
            if !self.is_at_end() {
                self.host().adopt_actors_of_departed(ADOPTION_DELAY).await;
            }
            tokio::time::sleep(ADOPTION_DELAY / 4).await;
        }
    }
}
