//! What this process knows about delays: its own, those of slow members, and the timeouts that follow from them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use crate::clock::Mono;
use crate::id::NodeId;
use crate::limits::HUNG_DISK;
use crate::peer::own_process::OwnProcess;
use crate::protocol::delays::{DelayMeter, Delays, MAX_SLOW_MEMBERS, SlowMember, unusable_round_trip};
use crate::protocol::lease::{MAX_LEASE_DOUBLINGS, doubled};
use crate::protocol::silences::Silences;
use crate::util::lock::lock;

/// How many slow members a blocker names.
const NAMED: usize = 3;

pub(crate) struct Slowness {
    pub(crate) meter: Mutex<DelayMeter>,
    pub(crate) silences: Mutex<Silences>,
    /// As the leader last reported them, the slowest first.
    slow: Mutex<Vec<SlowMember>>,
    /// A copy from the replicated state, which can be read while that is locked.
    lease_doublings: AtomicU8,
}

impl Slowness {
    pub(super) fn new(heartbeat: Duration) -> Self {
        let (silences, slow, lease_doublings) = <_>::default();
        Self { meter: Mutex::new(DelayMeter::new(heartbeat)), silences, slow, lease_doublings }
    }

    pub(crate) fn own(&self) -> Delays {
        lock(&self.meter).delays()
    }

    pub(crate) fn slow_members(&self) -> Vec<SlowMember> {
        lock(&self.slow).clone()
    }

    pub(crate) fn set_slow_members(&self, mut slow: Vec<SlowMember>) {
        slow.truncate(MAX_SLOW_MEMBERS);
        *lock(&self.slow) = slow;
    }

    pub(crate) fn is_outlier(&self, node: &NodeId) -> bool {
        lock(&self.slow).iter().any(|member| member.is_outlier && member.node == *node)
    }

    /// The longest sync of any member, up to the time after which a disk counts as hung.
    pub(crate) fn longest_sync(&self) -> Duration {
        let others = lock(&self.slow).iter().map(|member| member.delays.sync_ms).max();
        Duration::from_millis(self.own().sync_ms.max(others.unwrap_or(0))).min(HUNG_DISK)
    }

    pub(crate) fn set_lease_doublings(&self, doublings: u8) {
        self.lease_doublings.store(doublings, Ordering::Relaxed);
    }

    pub(crate) fn stretched(&self, time: Duration) -> Duration {
        doubled(time, self.lease_doublings.load(Ordering::Relaxed))
    }
}

impl OwnProcess {
    /// The current length of the cluster's lease. It is for timeouts; a grant states its own length.
    pub(crate) fn lease(&self) -> Duration {
        self.slowness.stretched(self.timing.lease)
    }

    /// How long a member may take to answer a request that needs no disk.
    pub(crate) fn answer_timeout(&self) -> Duration {
        let round_trip = Duration::from_millis(self.slowness.own().leader_ms);
        self.slowness.stretched(self.timing.heartbeat * 3).max(round_trip * 2)
    }

    /// The longest round trip that is measured. The lease grows only after such a measurement.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        (doubled(self.timing.lease, MAX_LEASE_DOUBLINGS) / 2).max(self.lease() * 2)
    }

    /// How long a working leader may take to commit an entry.
    pub(crate) fn commit_timeout(&self) -> Duration {
        self.lease() / 2 + self.slowness.longest_sync() * 2
    }

    /// Whether a member's round trips to the leader are too long for a lease.
    pub(crate) fn is_distant(&self, delays: &Delays) -> bool {
        Duration::from_millis(delays.leader_ms) >= unusable_round_trip(self.lease())
    }

    /// Like [`Self::is_distant`], as the leader last reported it.
    pub(crate) fn is_member_distant(&self, node: &NodeId) -> bool {
        lock(&self.slowness.slow).iter().any(|member| member.node == *node && self.is_distant(&member.delays))
    }

    pub(crate) fn is_disk_slow(&self) -> bool {
        self.slowness.own().is_disk_slow(self.timing.heartbeat)
    }

    /// A clock that stops while this process is paused.
    pub(crate) fn running_time(&self) -> Mono {
        let now = self.now();
        now - lock(&self.slowness.meter).stalled(now)
    }

    /// For how long a member that is down may only be paused.
    pub(crate) fn grace_period(&self) -> Duration {
        lock(&self.slowness.silences).grace_period(self.now())
    }

    /// Sentences about the slowest members, each after a space.
    pub(crate) fn describe_slow_members(&self) -> String {
        let sentence =
            |it: &SlowMember| format!(" {} is slow: {}.", it.node, it.delays.describe(self.timing.heartbeat));
        lock(&self.slowness.slow).iter().take(NAMED).map(sentence).collect()
    }
}
