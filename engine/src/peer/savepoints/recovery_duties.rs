//! What the leader does before a recovery, and after one.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::archive::{Generation, GenerationKind, is_damage};
use crate::clock::{Mono, moment};
use crate::id::{NodeId, RaftId};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::own_process::waits::TrackedWait;
use crate::peer::savepoints::attempt::own_records;
use crate::peer::savepoints::blocker::store_wait;
use crate::peer::savepoints::write_outage::{StoreReading, WriteOutage};
use crate::peer::savepoints::{LOCATION_PROBLEM, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::command::Command;
use crate::protocol::fence::fence_lease;
use crate::protocol::savepoint::TakenSavepoint;
use crate::protocol::state::{Standing, State};
use crate::raft::Consensus;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// Members of earlier generations are forgotten when no machine has arrived for this many lease durations.
const SETTLED_LEASES: u32 = 3;

/// A founder that has been alone for this many lease durations continues alone.
const ALONE_LEASES: u32 = 10;

/// What the leader of one term remembers.
#[derive(Default)]
struct RecoveryWatch {
    term: u64,
    /// The entry at which no actor was found to be lost, or else since when one has been.
    complete_at: Option<u64>,
    lost_since: Option<Mono>,
    fenced_since: Option<Mono>,
    /// Set while the store keeps this generation from being closed.
    store_wait: Option<TrackedWait>,
    /// The number of members that are up, and since when.
    living: (usize, Mono),
}

impl Shared {
    pub(super) async fn lead_recovery(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let (mut watch, mut outage) = (RecoveryWatch::default(), WriteOutage::default());
        while self.own.pause(self.own.timing.lease).await {
            let Some((consensus, term)) = self.leading() else {
                watch.store_wait = None;
                continue;
            };
            let sign_fails = lock(&savepoints.contact).sign_problem.is_some();
            let reading = consensus.applied().read(|s| read_store(s, sign_fails));
            if watch.term != term {
                watch = RecoveryWatch { term, ..RecoveryWatch::default() };
                outage.begin_term(reading);
            }
            self.forget_leftovers(&savepoints, &consensus, &mut watch).await;
            let now = self.own.now();
            if outage.is_hand_over_due(now, reading) {
                hand_over(&consensus).await;
            }
            let Some(recover_after) = savepoints.recover_after else { continue };
            watch.fenced_since = self.fence_problem().map(|_| watch.fenced_since.unwrap_or(now));
            if watch
                .fenced_since
                .take_if(|since| now.since(*since) >= fence_lease(recover_after) / 2)
                .is_some()
            {
                // Another voter may reach the store.
                hand_over(&consensus).await;
            }
            let thinned = Some(consensus.applied().thinned());
            if watch.complete_at != thinned {
                let is_due = self.is_recovery_due().await;
                watch.complete_at = thinned.filter(|_| !is_due);
                watch.lost_since = is_due.then(|| watch.lost_since.unwrap_or(now));
                watch.store_wait.take_if(|_| !is_due);
            }
            if watch.lost_since.take_if(|since| now.since(*since) >= recover_after).is_some()
                && let Err(e) = self.close_generation(&savepoints, &consensus, term).await
            {
                let why = savepoints.describe(&e);
                // After damage, no recovery is awaited any more.
                let cause = (!is_damage(&e))
                    .then(|| store_wait(&why, "Lost actors are restored once this is fixed."));
                watch.store_wait.get_or_insert_with(|| self.own.waits.track()).set(cause);
                crate::error!(
                    node = %self.own.node, why,
                    advice = "fix the store; if all savepoints are damaged, calls to the lost actors fail, \
                     so stop those actors",
                    "actors are lost, and the cluster cannot be restored from a savepoint"
                );
            }
        }
    }

    pub(in crate::peer) fn note_finished_at(&self, index: u64) {
        if let Some(savepoints) = &self.savepoints
            && self.own.state(|s| index < s.extension.savepoints.restored_at) == Some(true)
        {
            savepoints.is_finished.store(true, Ordering::Relaxed);
        }
    }

    /// Whether an actor is lost that an automatic recovery would bring back.
    pub(super) async fn is_recovery_due(&self) -> bool {
        let Some(state) = self.own.state(State::clone) else { return false };
        run_blocking(move || state.actors.iter().any(|line| state.awaits_recovery(&line)))
            .await
            .unwrap_or(false)
    }

    /// Ends this generation, because one actor cannot be rolled back alone.
    async fn close_generation(
        &self,
        savepoints: &PeerSavepoints,
        consensus: &Consensus,
        term: u64,
    ) -> io::Result<()> {
        let Some(cluster) = self.own_cluster() else { return Ok(()) };
        let records = own_records(savepoints, cluster).await?;
        let state = consensus.applied().read(State::clone);
        let lost = run_blocking(move || lost_checkpoints(&state)).await?;
        let best = savepoints.archive.rollback_target(&records, &lost).await;
        if best.as_ref().is_err_and(is_damage)
            && let Some(newest) = consensus.applied().read(|s| s.extension.savepoints.newest.clone())
        {
            // Callers stop waiting for a recovery, and learn of the loss.
            let outcome = Ok(TakenSavepoint { is_complete: false, ..newest });
            if let Ok((index, _)) = consensus.propose(Command::EndSavepoint { term, outcome }).await {
                // No savepoint protects the remaining state.
                self.on_savepoint_request(index, false);
            }
        }
        let head = best?;
        // Reading the store can take minutes. The lost actors may have been stopped, or a copy may have returned.
        if self.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await.is_err() {
            return Ok(());
        }
        let state = consensus.applied().read(State::clone);
        let still_lost = run_blocking(move || HashSet::<_>::from_iter(lost_checkpoints(&state))).await?;
        if lost.is_empty() || !lost.iter().all(|digest| still_lost.contains(digest)) {
            return Ok(());
        }
        let record = Generation {
            base: records.next_base(head.index),
            kind: GenerationKind::Closed { savepoint: None },
        };
        crate::warn!(
            node = %self.own.node, savepoint = %head.name(),
            advice = "no action is needed; more copies make this less likely",
            "all copies of some actors are lost; rolling the cluster back to a savepoint"
        );
        savepoints.generations.append(&records, &record).await.map(drop)
    }

    /// Gives the actors of members that have not returned to the others, once the expected number of machines is up.
    /// A finished job expects no more machines.
    async fn forget_leftovers(
        &self,
        savepoints: &PeerSavepoints,
        consensus: &Consensus,
        watch: &mut RecoveryWatch,
    ) {
        let (nodes, living) = consensus.applied().read(|s| (s.leftovers(), s.living().count()));
        let now = self.own.now();
        if watch.living.0 != living {
            watch.living = (living, now);
        }
        let is_complete = savepoints.is_finished.load(Ordering::Relaxed)
            || self.joining.options.peers.is_some_and(|peers| living >= peers);
        if is_complete
            && !nodes.is_empty()
            && now.since(watch.living.1) >= self.own.timing.lease * SETTLED_LEASES
        {
            watch.living.1 = now;
            let forget = consensus.propose(Command::Forget { nodes, by_hand: true });
            drop(tokio::time::timeout(self.own.timing.lease, forget).await);
        } else if living == 1 && now.since(watch.living.1) >= self.own.timing.lease * ALONE_LEASES {
            // A checkpoint needs a second disk unless all other members have left. They keep their names and actors.
            let is_down = |(node, _): &(NodeId, _)| {
                consensus
                    .applied()
                    .read(|s| s.members.get(node).is_some_and(|m| m.standing == Standing::Down))
            };
            for (node, incarnation) in nodes.into_iter().filter(is_down) {
                let leave = consensus.propose(Command::Leave { node, incarnation });
                drop(tokio::time::timeout(self.own.timing.lease, leave).await);
            }
        }
    }
}

/// The digests of the checkpoints that await a recovery.
fn lost_checkpoints(state: &State) -> Vec<[u8; 32]> {
    let lost = state.actors.iter().filter(|line| state.awaits_recovery(line));
    lost.filter_map(|line| line.checkpoint()).map(|(_, checkpoint)| checkpoint.digest).collect()
}

fn read_store(state: &State, sign_fails: bool) -> StoreReading {
    let savepoints = &state.extension.savepoints;
    let failure = savepoints.failure.as_ref().filter(|(_, why)| why.contains(LOCATION_PROBLEM));
    StoreReading {
        newest: savepoints.newest.as_ref().map(|newest| newest.index),
        failure: failure.map(|(index, _)| *index),
        sign_fails,
    }
}

/// Chooses the next voter in a ring, so that successive hand-overs reach every voter.
async fn hand_over(consensus: &Consensus) {
    let view = consensus.view();
    let living: Vec<RaftId> = consensus.applied().read(|s| s.living().map(|(_, m)| m.raft_id).collect());
    let others = living.into_iter().filter(|disk| *disk != view.me && view.configuration.votes(*disk));
    if let Some(to) = others.min_by_key(|disk| (*disk < view.me, *disk)) {
        consensus.hand_over(to).await;
    }
}
