//! How slow each member is, and what follows from that.
//!
//! Every peer measures itself (`meter`), and sends the figures with its heartbeats. The leader compares them
//! (`roster`), and returns the slow members with its answers. Roles leave a member that is much slower than most, and
//! the lease grows if most are slow.

mod meter;
mod roster;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

pub use meter::DelayMeter;
pub use roster::{DelayAssessment, DelayRoster, MAX_SLOW_MEMBERS, unusable_round_trip};

use crate::clock::millis;
use crate::id::NodeId;
use crate::util::extension::extension;

extension! {
    /// What a peer has recently measured. A delay that occurs only once does not count.
    #[derive(Copy)]
    pub struct Delays {
        /// How long its disk takes to sync.
        pub sync_ms: u64,
        /// How long its process goes without a CPU.
        pub stall_ms: u64,
        /// The round trip to the nearest member that it has asked.
        pub link_ms: u64,
        /// The round trip to the current leader. Unlike the others, this figure falls as soon as the delay does.
        pub leader_ms: u64,
        pub unleased_percent: u8,
        /// Whether it has been a member for so short a time that low figures mean nothing.
        pub is_new: bool,
    }
}

/// The values from which each delay is slow, in halves of the heartbeat interval.
const SLOW_SYNC: u64 = 4;
const SLOW_STALL: u64 = 6;
const SLOW_LINK: u64 = 3;
/// The [severity](Delays::severity) from which a member is slow.
const SLOW: u64 = 100;
/// A member is clearly healthier than one whose severity is this many times its own.
const OUTLIER_RATIO: u64 = 4;

fn percent_of(delay_ms: u64, halves: u64, heartbeat: Duration) -> u64 {
    delay_ms.saturating_mul(2 * SLOW) / millis(heartbeat).max(1).saturating_mul(halves)
}

impl Delays {
    fn shares(&self, heartbeat: Duration) -> [u64; 3] {
        [(self.sync_ms, SLOW_SYNC), (self.stall_ms, SLOW_STALL), (self.link_ms, SLOW_LINK)]
            .map(|(delay, halves)| percent_of(delay, halves, heartbeat))
    }

    /// The worst delay, as a percentage of the value from which it is slow.
    pub fn severity(&self, heartbeat: Duration) -> u64 {
        self.shares(heartbeat).into_iter().max().unwrap_or(0)
    }

    pub fn longest(&self) -> Duration {
        Duration::from_millis(self.sync_ms.max(self.stall_ms).max(self.link_ms))
    }

    pub fn is_disk_slow(&self, heartbeat: Duration) -> bool {
        percent_of(self.sync_ms, SLOW_SYNC, heartbeat) >= SLOW
    }

    /// Whether another member could wrongly become an outlier if these figures were not sent.
    pub fn are_relevant(&self, heartbeat: Duration) -> bool {
        let link = percent_of(self.leader_ms, SLOW_LINK, heartbeat);
        self.is_new || self.severity(heartbeat).max(link) >= SLOW / OUTLIER_RATIO
    }

    /// Says what is slow, such as "its disk takes 2.0 s to sync".
    pub fn describe(&self, heartbeat: Duration) -> String {
        let phrases = [
            format!("its disk takes {} to sync", DelayText(self.sync_ms)),
            format!("its process is paused for up to {} at a time", DelayText(self.stall_ms)),
            format!("its network round trips take {}", DelayText(self.link_ms)),
        ];
        let slow = phrases.into_iter().zip(self.shares(heartbeat)).filter(|(_, share)| *share >= SLOW);
        Vec::from_iter(slow.map(|(phrase, _)| phrase)).join(", and ")
    }
}

struct DelayText(u64);

impl fmt::Display for DelayText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} s", self.0 as f64 / 1000.0)
    }
}

/// A member with a slow disk, process or link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowMember {
    pub node: NodeId,
    pub delays: Delays,
    /// Whether at least half of the others are clearly healthier.
    pub is_outlier: bool,
}

/// The healthiest of `candidates`, if `node` is an outlier and that one is clearly healthier. Earlier ones win ties.
pub fn healthier<'a>(
    slow: &[SlowMember],
    node: &NodeId,
    candidates: impl Iterator<Item = &'a NodeId>,
    heartbeat: Duration,
) -> Option<&'a NodeId> {
    let find = |node: &NodeId| slow.iter().find(|member| member.node == *node);
    let own = find(node).filter(|member| member.is_outlier)?.delays.severity(heartbeat);
    let severity = |node: &NodeId| find(node).map_or(0, |member| member.delays.severity(heartbeat));
    candidates.min_by_key(|node| severity(node)).filter(|best| severity(best) <= own / OUTLIER_RATIO)
}
