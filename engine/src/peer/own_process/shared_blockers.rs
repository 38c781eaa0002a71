//! The blockers of other members. They take the same path as `problems`, but only in some heartbeats, because their
//! texts are long.

use std::time::Duration;

use crate::clock::Mono;
use crate::id::NodeId;
use crate::peer::own_process::waits::bounded;
use crate::report::Blocker;
use crate::util::collections::VecMap;

/// Every heartbeat whose number is a multiple of this carries blockers, and so does its answer. Both sides rely on
/// that to tell "no blockers" from "not sent", so this is part of the wire format.
const EXCHANGE_EVERY: u64 = 5;
/// Blockers that have not been repeated for this many heartbeat intervals are dropped.
const KEPT_HEARTBEATS: u32 = 30;

pub(crate) fn carries_blockers(seq: u64) -> bool {
    seq.is_multiple_of(EXCHANGE_EVERY)
}

/// Keeps the first blocker of each kind, and counts the processes that wait for the same thing.
pub(crate) fn merged(mut all: Vec<Blocker>) -> Vec<Blocker> {
    all.sort_by_key(|blocker| blocker.kind);
    all.dedup_by(|next, kept| {
        if next.kind == kept.kind && next.awaited == kept.awaited {
            kept.other_nodes = kept.other_nodes.saturating_add(next.other_nodes).saturating_add(1);
            kept.waited_ms = kept.waited_ms.max(next.waited_ms);
        }
        next.kind == kept.kind
    });
    all
}

#[derive(Default)]
struct ReceivedBlockers {
    blockers: Vec<Blocker>,
    expires: Mono,
}

pub(crate) struct SharedBlockers {
    lifetime: Duration,
    /// On the leader, what each member has sent.
    by_member: VecMap<NodeId, ReceivedBlockers>,
    from_leader: ReceivedBlockers,
}

impl SharedBlockers {
    pub(crate) fn new(heartbeat: Duration) -> Self {
        let lifetime = heartbeat.saturating_mul(KEPT_HEARTBEATS);
        Self { lifetime, by_member: VecMap::new(), from_leader: ReceivedBlockers::default() }
    }

    fn received(&self, blockers: Vec<Blocker>, now: Mono) -> ReceivedBlockers {
        let bound =
            |it: Blocker| Blocker { awaited: bounded(&it.awaited), advice: bounded(&it.advice), ..it };
        ReceivedBlockers {
            blockers: merged(blockers).into_iter().map(bound).collect(),
            expires: now + self.lifetime,
        }
    }

    /// On the leader, forgets the blockers of members that have left or are down.
    pub(crate) fn retain_members(&mut self, is_up: impl Fn(&NodeId) -> bool) {
        self.by_member.retain(|node, _| is_up(node));
    }

    /// On the leader, records the blockers of one member, and returns those of all others.
    pub(crate) fn exchange(&mut self, node: &NodeId, blockers: Vec<Blocker>, now: Mono) -> Vec<Blocker> {
        self.by_member.retain(|other, received| other != node && now < received.expires);
        let others = merged(self.by_member.values().flat_map(|received| received.blockers.clone()).collect());
        if !blockers.is_empty() {
            self.by_member.insert(node.clone(), self.received(blockers, now));
        }
        others
    }

    pub(crate) fn set_from_leader(&mut self, blockers: Vec<Blocker>, now: Mono) {
        self.from_leader = self.received(blockers, now);
    }

    pub(crate) fn of_others(&self, now: Mono) -> &[Blocker] {
        if now < self.from_leader.expires { &self.from_leader.blockers } else { &[] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::{blocker, node};
    use crate::report::BlockerKind;

    #[test]
    fn equal_blockers_read_as_one_and_those_of_a_silent_member_expire() {
        let mut shared = SharedBlockers::new(Duration::from_millis(100));
        let own = vec![blocker(BlockerKind::Disk)];
        for n in 0..11 {
            shared.exchange(&node(&format!("w{n}")), own.clone(), Mono(0));
        }
        let others = shared.exchange(&node("w3"), own.clone(), Mono(0));
        shared.set_from_leader(others, Mono(0));
        let all = merged([&own, shared.of_others(Mono(0))].concat());
        assert_eq!(all, [Blocker { other_nodes: 10, ..blocker(BlockerKind::Disk) }]);
        let later = Mono(0) + Duration::from_secs(3);
        assert!(shared.of_others(later).is_empty() && shared.exchange(&node("w3"), own, later).is_empty());
    }

    #[test]
    fn a_kind_of_a_later_release_is_readable() {
        let bytes = rmp_serde::to_vec("weather").unwrap();
        assert_eq!(crate::msgpack::from_slice::<BlockerKind>(&bytes).unwrap(), BlockerKind::Other);
    }
}
