//! The leader's comparison of the members' delays.

use std::cmp::Reverse;
use std::time::Duration;

use super::{Delays, OUTLIER_RATIO, SLOW, SlowMember};
use crate::clock::{Mono, millis};
use crate::id::NodeId;
use crate::limits::MAX_MEMBERS;
use crate::protocol::lease::{MAX_LEASE_DOUBLINGS, doubled};
use crate::protocol::silences::MAX_GRACE;
use crate::util::collections::VecMap;

/// The slow members travel in every answer to a heartbeat, so only the slowest are listed.
pub const MAX_SLOW_MEMBERS: usize = 16;
/// The lease shrinks only after a shorter one would have sufficed for this long.
const SHRINK_AFTER: Duration = Duration::from_secs(30);
/// If all members become slow, their figures rise within this many heartbeats. The first must not count as an outlier.
const OUTLIER_AFTER: u32 = 25;
/// The multiples of a round trip and of a pause that a lease should last. The timeouts of single requests are
/// fractions of the lease.
const LEASE_ROUND_TRIPS: u64 = 6;
const LEASE_STALLS: u64 = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayAssessment {
    /// The slowest first.
    pub slow: Vec<SlowMember>,
    /// How often the cluster's lease should be doubled.
    pub lease_doublings: u8,
}

/// What the members have told a leader in its term.
#[derive(Debug, Clone, Default)]
pub struct DelayRoster {
    heard: VecMap<NodeId, (Delays, Mono)>,
    /// The round trip from which a member cannot use its grants, unless that applies to most members.
    unusable_ms: Option<u64>,
    /// The doublings that are wanted, and when they were last needed.
    wanted: Option<(u8, Mono)>,
    /// Since when members have been much slower than most.
    outliers: VecMap<NodeId, Mono>,
}

/// The value that more than half of them reach.
fn of_majority(values: impl Iterator<Item = u64>) -> u64 {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// The round trip from which a grant is likely to expire before the next one arrives.
pub fn unusable_round_trip(lease: Duration) -> Duration {
    lease * 3 / 4
}

impl DelayRoster {
    /// Records a heartbeat. Returns false if a grant would expire before it is renewed, so that it is better for the
    /// member to be down.
    pub fn hear(&mut self, node: &NodeId, delays: Delays, now: Mono) -> bool {
        if let Some(known) = self.heard.get_mut(node) {
            *known = (delays, now);
        } else if self.heard.len() < MAX_MEMBERS {
            self.heard.insert(node.clone(), (delays, now));
        }
        !self.is_unusable(&delays)
    }

    fn is_unusable(&self, delays: &Delays) -> bool {
        self.unusable_ms.is_some_and(|limit| delays.leader_ms >= limit)
    }

    /// Whether a member is alive, but gets no grants.
    pub fn refuses(&self, node: &NodeId) -> bool {
        self.heard.get(node).is_some_and(|(delays, _)| self.is_unusable(delays))
    }

    /// `lease` is the cluster's lease before its `doublings`. A member that the log `has_marked` as an outlier needs no
    /// time to become one again.
    pub fn assess(
        &mut self,
        leader: &NodeId,
        (heartbeat, lease): (Duration, Duration),
        doublings: u8,
        has_marked: impl Fn(&NodeId) -> bool,
        now: Mono,
    ) -> DelayAssessment {
        let current = doubled(lease, doublings);
        // A member that keeps pausing stays listed during its pauses.
        self.heard
            .retain(|_, (delays, at)| now.since(*at) < (current + delays.longest().min(MAX_GRACE / 2)) * 2);
        let followers = || self.heard.iter().filter(|(node, _)| *node != leader).map(|(_, (it, _))| it);
        let round_trip = of_majority(followers().map(|delays| delays.leader_ms));
        let leader_link = followers().map(|delays| delays.leader_ms).min().unwrap_or(0);
        self.unusable_ms = Some(millis(unusable_round_trip(current))).filter(|limit| round_trip < *limit);

        let stall = of_majority(self.heard.values().map(|(delays, _)| delays.stall_ms));
        let needed_ms =
            round_trip.saturating_mul(LEASE_ROUND_TRIPS).saturating_add(stall.saturating_mul(LEASE_STALLS));
        let suffices = |doublings: &u8| millis(doubled(lease, *doublings)) >= needed_ms;
        let needed = (0..MAX_LEASE_DOUBLINGS).find(suffices).unwrap_or(MAX_LEASE_DOUBLINGS);
        let (wanted, needed_at) = self.wanted.get_or_insert((doublings, now));
        if needed >= *wanted || now.since(*needed_at) >= SHRINK_AFTER {
            (*wanted, *needed_at) = (needed, now);
        }
        let lease_doublings = *wanted;
        let (mut slow, earlier) =
            (self.slow_members(leader, leader_link, heartbeat), std::mem::take(&mut self.outliers));
        for member in slow.iter_mut().filter(|member| member.is_outlier) {
            let since = earlier.get(&member.node).copied().unwrap_or(now);
            self.outliers.insert(member.node.clone(), since);
            member.is_outlier = has_marked(&member.node) || now.since(since) >= heartbeat * OUTLIER_AFTER;
        }
        DelayAssessment { slow, lease_doublings }
    }

    fn slow_members(&self, leader: &NodeId, leader_link_ms: u64, heartbeat: Duration) -> Vec<SlowMember> {
        let all = || {
            self.heard.iter().map(|(node, (delays, _))| {
                let link_ms = if node == leader { leader_link_ms } else { delays.link_ms };
                (node, Delays { link_ms, ..*delays })
            })
        };
        let measured = all().filter(|(_, delays)| !delays.is_new);
        let mut severities = Vec::from_iter(measured.map(|(_, delays)| delays.severity(heartbeat)));
        severities.sort_unstable();
        // At least half of the others are as healthy as this, for any member that is slower.
        let usual = severities.get(severities.len().saturating_sub(2) / 2).copied().unwrap_or(u64::MAX);
        let mut slow = Vec::from_iter(all().filter(|(_, delays)| delays.severity(heartbeat) >= SLOW));
        slow.sort_by_key(|(_, delays)| Reverse(delays.severity(heartbeat)));
        let member = |(node, delays): (&NodeId, Delays)| SlowMember {
            node: node.clone(),
            delays,
            is_outlier: delays.severity(heartbeat) / OUTLIER_RATIO >= usual,
        };
        slow.into_iter().take(MAX_SLOW_MEMBERS).map(member).collect()
    }
}
