//! Does the scheduler's [chores](TaskChore), beside the actor so that it keeps answering.

use tokio::time::sleep;

use crate::job::references::KnownLists;
use crate::job::scheduler::messages::{LogSegment, ParkedStage, archive_key, parked_name};
use crate::job::scheduler::{ChoreReceipt, TaskChore};
use crate::job::scheduler_actor::{NextChores, ask};
use crate::job::{JobError, codec, orphans, references, values};
use crate::limits::JOB_POLL;
use crate::peer::Peer;
use crate::task::join_all;

/// Runs until no chore is left or the peer has stopped.
pub(super) async fn run(peer: Peer, lists: KnownLists) {
    let mut receipts = vec![];
    while let Ok(chores) = ask(&peer, &NextChores(std::mem::take(&mut receipts))).await {
        if chores.is_empty() {
            return;
        }
        for outcome in join_all(chores.into_iter().map(|chore| perform(&peer, chore, &lists))).await {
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

async fn perform(peer: &Peer, chore: TaskChore, lists: &KnownLists) -> Result<ChoreReceipt, JobError> {
    Ok(match chore {
        TaskChore::Spill { stage, from, records } => {
            let bytes = codec::encode(&records)?;
            let segment = LogSegment(records.len() as u64, bytes.len() as u64);
            values::put_record(peer, segment.location(&stage, from).key, bytes.into()).await?;
            ChoreReceipt::Spilled { stage, from, segment }
        }
        TaskChore::Archive { stage, log } => {
            // A single part, because readers do not know its length.
            values::put_single_record(peer, &archive_key(&stage), codec::encode(&log)?.into()).await?;
            ChoreReceipt::Archived { stage }
        }
        TaskChore::Delete(garbage) => {
            values::delete(peer, &garbage).await?;
            ChoreReceipt::Deleted(garbage)
        }
        TaskChore::Sweep(rounds) => {
            references::sweep(peer, &rounds, lists).await?;
            ChoreReceipt::Swept(rounds)
        }
        TaskChore::DeleteOrphans { stage, log } => {
            orphans::delete(peer, &stage, log).await?;
            ChoreReceipt::OrphansDeleted { stage }
        }
        TaskChore::Park(parked) => {
            let key = archive_key(&parked_name(&parked.key, parked.generation));
            values::put_single_record(peer, &key, parked.state.into_vec().into()).await?;
            // An earlier chore may have stored an older state.
            let state = values::get_single(peer, &key).await?.into();
            ChoreReceipt::Parked(ParkedStage { state, ..parked })
        }
    })
}
