//! How a cluster stops when all of its members have left.
//!
//! The last peers keep their votes and stay until the leader closes the cluster. Before that, a new member can still be
//! admitted, and takes over their votes and copies. The leader first completes the copies on the disks of the waiting
//! peers, then stops admitting members, and only then lets the peers stop. A majority of their disks can restart the
//! cluster.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

use crate::checkpoint::Walk;
use crate::clock::{Mono, moment};
use crate::id::{ActorId, RaftId};
use crate::peer::membership::dismissal::{DEPARTING, LONGEST_PAUSE};
use crate::peer::membership::leave::Departure;
use crate::peer::shared::Shared;
use crate::raft::Consensus;
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::util::watch;

/// After this many repair walks without progress, the cluster closes with the copies that it has.
const MAX_STUCK_WALKS: u32 = 3;

/// The progress of departures, as far as this process knows it.
#[derive(Default)]
pub(crate) struct Leavers {
    /// The disks of peers that have left, and when this process last told each of them to wait.
    waiting: Mutex<VecMap<RaftId, Mono>>,
    /// Whether this process, as the leader, has closed the cluster.
    is_closed: AtomicBool,
    /// Whether this process has left and is no longer needed.
    is_released: AtomicBool,
    /// Set when this process has written its last checkpoints, to a description of what it could not save.
    unsaved: watch::WatchSender<Option<Option<String>>>,
    /// Why this process leaves, once it has begun to.
    own_departure: OnceLock<Departure>,
    /// How long this process's departure waits for its tasks.
    time_for_tasks: OnceLock<Duration>,
    /// Whether a job makes this peer leave when the runtime of its actors ends.
    leaves_after_runtime: AtomicBool,
    has_runtime_ended: watch::WatchSender<bool>,
}

impl Leavers {
    /// Records the actors whose last checkpoints failed, each with the cause.
    pub(super) fn note_unsaved(&self, unsaved: &[(ActorId, String)]) {
        let text = unsaved.first().map(|(actor, why)| match unsaved.len() - 1 {
            0 => format!("the latest changes of {actor} are lost: {why}"),
            others => format!("the latest changes of {actor} and {others} more are lost: {why}"),
        });
        self.unsaved.send_replace(Some(text));
    }

    /// Waits until this process has written its last checkpoints, and describes what it could not save.
    pub(crate) async fn unsaved_changes(&self, within: Duration) -> Option<String> {
        let mut unsaved = self.unsaved.subscribe();
        let noted = timeout_at(moment(within), unsaved.wait_for(Option::is_some)).await.ok()?.ok()?;
        noted.clone().flatten()
    }

    pub(super) fn note_own_departure(&self, departure: Departure) {
        self.own_departure.get_or_init(|| departure);
    }

    /// Whether this process has begun to leave.
    pub(crate) fn has_begun(&self) -> bool {
        self.own_departure.get().is_some()
    }

    pub(super) fn note_time_for_tasks(&self, time: Duration) {
        self.time_for_tasks.get_or_init(|| time);
    }

    /// How long this process's departure waits for its tasks, once it has started.
    pub(crate) fn time_for_tasks(&self) -> Option<Duration> {
        self.time_for_tasks.get().copied()
    }

    /// Whether this process's departure began as a drain.
    pub(crate) fn is_drained(&self) -> bool {
        matches!(self.own_departure.get(), Some(Departure::Drain | Departure::OperatorDrain))
    }

    /// Keeps the peer running when the runtime of its actors ends. The caller must then make it leave.
    #[cfg(feature = "job")]
    pub(crate) fn leave_after_runtime(&self) {
        self.leaves_after_runtime.store(true, Ordering::SeqCst);
    }

    pub(crate) fn leaves_after_runtime(&self) -> bool {
        self.leaves_after_runtime.load(Ordering::SeqCst)
    }

    #[cfg(feature = "job")]
    pub(crate) fn note_runtime_ended(&self) {
        self.has_runtime_ended.send_replace(true);
    }

    pub(super) async fn runtime_ended(&self) {
        drop(self.has_runtime_ended.subscribe().wait_for(|has_ended| *has_ended).await);
    }

    /// Records the answer to a peer that has left and asked whether it may stop.
    pub(super) fn note_answer(&self, disk: RaftId, may_stop: bool, now: Mono) {
        let mut waiting = lock(&self.waiting);
        waiting.retain(|other, asked| *other != disk && now.since(*asked) < DEPARTING);
        if !may_stop {
            waiting.insert(disk, now);
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(super) fn note_own_release(&self) {
        self.is_released.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_own_release_noted(&self) -> bool {
        self.is_released.load(Ordering::SeqCst)
    }
}

impl Shared {
    /// The disks of the other peers that have left and still ask this one whether they may stop.
    pub(super) fn waiting_leavers(&self) -> BTreeSet<RaftId> {
        let (now, silence) = (self.own.now(), self.own.timing.heartbeat * LONGEST_PAUSE * 3);
        let waiting = lock(&self.leavers.waiting);
        waiting.iter().filter(|(_, asked)| now.since(**asked) < silence).map(|(disk, _)| *disk).collect()
    }

    /// Tries to close the cluster, which this peer has led without a remaining member since `since`. Returns true once
    /// it is closed and the waiting peers have been told.
    pub(super) async fn close_cluster(&self, consensus: &Consensus, since: Instant) -> bool {
        let heartbeat = self.own.timing.heartbeat;
        // Every peer that still runs asks within this time.
        let round = heartbeat * LONGEST_PAUSE * 2;
        if since.elapsed() < round && self.somebody_left_just_now() {
            return false;
        }
        let leadership = &self.leader.leadership;
        let is_changing = leadership.is_changing_voters();
        let configuration = consensus.view().configuration;
        let ([voters], false) = (configuration.voters.as_slice(), is_changing) else { return false };
        if !self.complete_copies(consensus.id()).await || !leadership.close() {
            return false;
        }
        let others_wait = !self.waiting_leavers().is_empty();
        self.leavers.is_closed.store(true, Ordering::SeqCst);
        let names: Vec<String> =
            voters.iter().filter_map(|disk| Some(self.own.node_of(*disk)?.to_string())).collect();
        crate::info!(
            node = %self.own.node, needed = voters.len() / 2 + 1, voters = names.join(", "),
            "all members have left; restarting the cluster needs the disks of a majority of the voters"
        );
        if others_wait {
            let end = Instant::now() + round;
            while !self.waiting_leavers().is_empty() && Instant::now() < end {
                sleep(heartbeat / 2).await;
            }
            // Gives the last answer time to be sent.
            sleep(heartbeat).await;
        }
        true
    }

    /// Copies states to the waiting peers until each has as many copies as its policy asks for: a checkpoint that was
    /// written after the others had left may have too few. Returns false if the situation changed meanwhile.
    async fn complete_copies(&self, own_disk: RaftId) -> bool {
        let waiting = self.waiting_leavers();
        if waiting.is_empty() {
            return true;
        }
        let mut disks = waiting.clone();
        disks.insert(own_disk);
        let repairs = async {
            let mut stuck = 0;
            while stuck < MAX_STUCK_WALKS {
                match self.checkpoints.repair_final_copies(&disks).await {
                    Walk::Whole(_) => return,
                    Walk::Repaired => stuck = 0,
                    Walk::Stuck => stuck += 1,
                }
                sleep(self.own.timing.heartbeat * stuck).await;
            }
            crate::warn!(
                node = %self.own.node,
                advice = "keep every data directory until the cluster has restarted",
                "the cluster stops with fewer copies of some states than configured"
            );
        };
        let changes = async {
            let is_followed = || self.leader.leadership.is_followed(self.own.now() - self.own.lease());
            while self.is_last() && is_followed() && waiting.is_subset(&self.waiting_leavers()) {
                sleep(self.own.timing.heartbeat).await;
            }
        };
        tokio::select! {
            biased;
            () = changes => false,
            () = repairs => true,
        }
    }
}
