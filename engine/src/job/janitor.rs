//! Does the scheduler's [chores](TaskChore), beside the actor so that it keeps answering.

use tokio::time::sleep;

use crate::job::scheduler::messages::{LogSegment, archive_key};
use crate::job::scheduler::{ChoreReceipt, TaskChore};
use crate::job::scheduler_actor::{NextChores, ask};
use crate::job::values::{self, ValuePart};
use crate::job::{JobError, codec};
use crate::limits::JOB_POLL;
use crate::peer::Peer;
use crate::task::join_all;

/// Runs until no chore is left or the peer has stopped.
pub(super) async fn run(peer: Peer) {
    let mut receipts = vec![];
    while let Ok(chores) = ask(&peer, &NextChores(std::mem::take(&mut receipts))).await {
        if chores.is_empty() {
            return;
        }
        for outcome in join_all(chores.into_iter().map(|chore| perform(&peer, chore))).await {
            match outcome {
                Ok(receipt) => receipts.push(receipt),
                Err(error) => {
                    crate::debug!(%error, "a maintenance step of the task scheduler will be retried");
                    sleep(JOB_POLL.1).await;
                }
            }
        }
    }
}

async fn perform(peer: &Peer, chore: TaskChore) -> Result<ChoreReceipt, JobError> {
    Ok(match chore {
        TaskChore::Spill { stage, from, records } => {
            let bytes = codec::encode(&records)?;
            let segment = LogSegment(records.len() as u64, bytes.len() as u64);
            values::put(peer, segment.location(&stage, from).key, &bytes).await?;
            ChoreReceipt::Spilled { stage, from, segment }
        }
        TaskChore::Archive { stage, log } => {
            // A single part, because readers do not know its length.
            values::put_part(peer, &archive_key(&stage), 0, &codec::encode(&log)?).await?;
            ChoreReceipt::Archived { stage }
        }
        TaskChore::Delete(garbage) => {
            values::delete(peer, &garbage).await?;
            ChoreReceipt::Deleted(garbage)
        }
        TaskChore::Sweep(rounds) => {
            let mut parts = peer.actors_of::<ValuePart>().await;
            parts.retain(|part| rounds.discarded(part.key()).is_some());
            values::delete_parts(peer, parts).await?;
            ChoreReceipt::Swept(rounds)
        }
    })
}
