//! Copies on members that have left but still run.
//!
//! When most voters have left, their disks can restart the cluster without any member that is still up. A checkpoint
//! that only those members store would replace one that the restarted cluster could have restored.
//!
//! While a member is down, the last host to leave also needs one of those disks in order to commit at all.
//!
//! The leader keeps a peer that has left running for half a lease, or for up to 10 seconds once that host has announced
//! its departure. Very large changes are skipped, and the commit waits only for `Timing::store`. The leader completes
//! the missing copies before it closes the cluster.

use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use tokio::time::{Instant, timeout_at};

use crate::checkpoint::Checkpoints;
use crate::checkpoint::replicate::CopyBatch;
use crate::checkpoint::save::SaveOrder;
use crate::id::RaftId;
use crate::limits::SAVE_BATCH_BYTES;
use crate::protocol::command::{Admission, Checkpoint, Commit};
use crate::protocol::copy_rules::{self, MAJORITY};
use crate::protocol::state::{Standing, State};

/// The voters that have left, if the voters that are not up form a majority.
fn departed_voters(state: &State, voters: &[BTreeSet<RaftId>]) -> BTreeSet<RaftId> {
    let mut departed = BTreeSet::new();
    for set in voters {
        let members = || state.members.values().filter(|m| set.contains(&m.raft_id));
        if members().filter(|m| m.standing == Standing::Up).count() < set.len().div_ceil(2) {
            departed.extend(members().filter(|m| m.standing == Standing::Left).map(|m| m.raft_id));
        }
    }
    departed
}

/// How many copies a checkpoint lacks until every majority has one, or until it has as many as its policy asks for.
fn missing_copies(checkpoint: &Checkpoint, voters: &[BTreeSet<RaftId>]) -> usize {
    let missing_in = |set: &BTreeSet<RaftId>| {
        let held = checkpoint.holders.iter().filter(|disk| set.contains(disk)).count();
        set.len().div_ceil(2).saturating_sub(held)
    };
    let missing = voters.iter().map(missing_in).max().unwrap_or(0);
    match checkpoint.copies {
        MAJORITY => missing,
        copies => missing.min((copy_rules::count(copies) + 1).saturating_sub(checkpoint.holders.len())),
    }
}

impl Checkpoints {
    /// If the host is a sole survivor that is leaving, stores the batch on any member that has left, and adds that to
    /// the holders in its `commits`. The outcome equals that of a checkpoint just before that member's departure.
    pub(super) async fn replicate_as_last_host(
        &self,
        host: &Admission,
        batch: &[SaveOrder],
        commits: &mut [Commit],
    ) {
        let departed = self.state(|s| {
            let is_last = s.extension.draining.contains(&host.incarnation)
                && s.sole_survivor() == Some(host.incarnation);
            let left = s.members.values().filter(|m| m.standing == Standing::Left);
            is_last.then(|| Vec::from_iter(left.map(|m| m.raft_id)))
        });
        let Some(departed) = departed.flatten() else { return };
        let lacks_copy =
            |it: &Checkpoint| it.copies > 0 && it.holders.iter().all(|disk| disk == host.raft_id);
        let short = batch.iter().zip(commits).filter(|(_, commit)| lacks_copy(&commit.checkpoint));
        let (copies, short): (Vec<_>, Vec<_>) =
            short.map(|(order, commit)| ((&order.key, &order.encoded), commit)).unzip();
        if short.is_empty() || departed.is_empty() {
            return;
        }
        // The state does not say which of them have stopped.
        let copies = &CopyBatch::new(copies);
        let send = |disk| async move { self.send_to(disk, copies).await.map(|()| disk) }.boxed();
        let Ok((disk, _)) = select_ok(departed.into_iter().map(send)).await else { return };
        for commit in short {
            commit.checkpoint.holders.insert(disk);
        }
    }

    /// Copies a batch to departed voters where necessary, and adds them to the holders in its `commits`.
    ///
    /// A failure does not prevent the commit, because this may be the host's last chance to save.
    pub(super) async fn replicate_to_departed(
        &self,
        host: &Admission,
        batch: &[SaveOrder],
        commits: &mut [Commit],
    ) {
        let Some(applied) = self.cluster.applied() else { return };
        let (mut departed, voters, is_alone) = applied.read_with_voters(|state, voters| {
            (departed_voters(state, voters), voters.clone(), state.is_alone(host.incarnation))
        });
        departed.remove(&host.raft_id);
        if departed.is_empty() {
            return;
        }
        let (mut copies, mut short) = (Vec::new(), Vec::new());
        for (order, commit) in batch.iter().zip(commits) {
            // The log only counts copies, and these must not take the place of those on members that stay.
            let others = commit.checkpoint.holders.iter().filter(|disk| *disk != host.raft_id).count();
            let is_acceptable = others >= usize::from(commit.required) && (others > 0 || is_alone);
            let can_arrive_in_time = order.encoded.new_chunk_bytes() < SAVE_BATCH_BYTES / 4;
            if is_acceptable && can_arrive_in_time && missing_copies(&commit.checkpoint, &voters) > 0 {
                copies.push((&order.key, &order.encoded));
                short.push(&mut commit.checkpoint);
            }
        }
        let copies = &CopyBatch::new(copies);
        let end = Instant::now() + self.store_timeout();
        let mut transfers = FuturesUnordered::new();
        loop {
            let missing = short.iter().map(|it| missing_copies(it, &voters)).max().unwrap_or(0);
            if missing == 0 {
                return;
            }
            // One more than necessary, because a departed voter may have stopped.
            while transfers.len() <= missing
                && let Some(disk) = departed.pop_first()
            {
                transfers.push(async move { (disk, self.send_to(disk, copies).await) }.boxed());
            }
            let Ok(Some((disk, stored))) = timeout_at(end, transfers.next()).await else { return };
            if stored.is_ok() {
                for checkpoint in &mut short {
                    checkpoint.holders.insert(disk);
                }
            }
        }
    }
}
