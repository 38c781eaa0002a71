//! Which disks a checkpoint must be on, in addition to how many.
//!
//! - If there are stable members, one of them stores every checkpoint.
//! - A checkpoint with [`MAJORITY`] is stored by at least half of each set of voters, so every majority has a copy.
//!   That includes the voters that the leader has planned.
//!
//! Like the number of copies, each rule is satisfied by all available disks if there are too few of them.

use std::collections::BTreeSet;

use crate::id::{ActorId, NodeId, RaftId};
use crate::protocol::apply::Changes;
use crate::protocol::level::Level;
use crate::protocol::placement::{Candidate, HolderRanking};
use crate::protocol::state::{Member, Standing, State};

/// The value of a checkpoint's `copies` that means "half of the voters". It is part of the stored format. 255 is not
/// used for this because programs write it to mean "all peers".
pub const MAJORITY: u8 = 254;
/// The number of other peers that store a checkpoint with [`MAJORITY`] even if half of the voters are fewer.
const MAJORITY_FLOOR: u8 = 2;

/// The value of `copies` for at least this many other peers.
pub fn encode_count(count: u8) -> u8 {
    if count == MAJORITY { u8::MAX } else { count }
}

/// The number of other peers that a value of `copies` asks for, whichever they are.
pub fn count(copies: u8) -> usize {
    usize::from(if copies == MAJORITY { MAJORITY_FLOOR } else { copies })
}

/// Some available disks, and how many of them must have a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DiskQuota {
    disks: BTreeSet<RaftId>,
    wanted: usize,
}

impl DiskQuota {
    fn shortfall(&self, holders: impl Iterator<Item = RaftId>) -> usize {
        let held = holders.filter(|disk| self.disks.contains(disk)).count();
        self.wanted.min(self.disks.len()).saturating_sub(held)
    }
}

/// The rules for one state of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyRules {
    voters: Vec<DiskQuota>,
    stable: Option<DiskQuota>,
}

impl CopyRules {
    /// The rules for copies on the members that are up.
    pub fn of(state: &State, voters: &[BTreeSet<RaftId>]) -> Self {
        Self::among(state, voters, |_, member| member.standing == Standing::Up)
    }

    /// The rules for copies on the members that are available.
    pub fn among(
        state: &State,
        voters: &[BTreeSet<RaftId>],
        is_available: impl Fn(&NodeId, &Member) -> bool,
    ) -> Self {
        let disks = |which: &dyn Fn(&Member) -> bool| -> BTreeSet<RaftId> {
            let members = state.members.iter().filter(|(node, m)| which(m) && is_available(node, m));
            members.map(|(_, m)| m.raft_id).collect()
        };
        let half = |set: &BTreeSet<RaftId>| DiskQuota {
            disks: disks(&|m| set.contains(&m.raft_id)),
            wanted: set.len().div_ceil(2),
        };
        let stable = disks(&Member::is_stable);
        let planned = Some(&state.extension.planned_voters)
            .filter(|planned| !planned.is_empty() && !voters.is_empty() && !voters.contains(planned));
        Self {
            voters: voters.iter().chain(planned).map(half).collect(),
            stable: (!stable.is_empty()).then_some(DiskQuota { disks: stable, wanted: 1 }),
        }
    }

    /// Makes a disk unavailable.
    pub fn exclude(&mut self, disk: RaftId) {
        for quota in self.voters.iter_mut().chain(&mut self.stable) {
            quota.disks.remove(&disk);
        }
    }

    fn quotas(&self, copies: u8) -> impl Iterator<Item = &DiskQuota> {
        let voters = if copies == MAJORITY { self.voters.as_slice() } else { &[] };
        voters.iter().chain(&self.stable)
    }

    /// Whether it matters which disks store a checkpoint with this value of `copies`.
    pub fn apply_to(&self, copies: u8) -> bool {
        self.quotas(copies).next().is_some()
    }

    /// A lower bound of the number of copies that are missing; zero only if all rules are satisfied.
    pub fn shortfall(&self, copies: u8, holders: impl Iterator<Item = RaftId> + Clone) -> usize {
        self.quotas(copies).map(|quota| quota.shortfall(holders.clone())).max().unwrap_or(0)
    }

    /// Chooses the disks that `holders` lack to satisfy the rules, and then others until there are `at_least` new ones.
    pub fn choose(
        &self,
        copies: u8,
        holders: impl Iterator<Item = RaftId> + Clone,
        at_least: usize,
        mut ranking: HolderRanking<'_>,
    ) -> Vec<RaftId> {
        // Taking the present holders out of the ranking also counts their zones.
        for holder in holders.clone() {
            ranking.take(|candidate| candidate.raft_id == holder);
        }
        let mut chosen: Vec<RaftId> = vec![];
        for quota in self.quotas(copies) {
            let missing = quota.shortfall(holders.clone().chain(chosen.iter().copied()));
            let is_in_quota = |candidate: &Candidate| quota.disks.contains(&candidate.raft_id);
            chosen.extend((0..missing).map_while(|_| ranking.take(is_in_quota)).map(|it| it.raft_id));
        }
        chosen.extend((chosen.len()..at_least).map_while(|_| ranking.take(|_| true)).map(|it| it.raft_id));
        chosen
    }
}

impl State {
    /// Whether the log depends on this disk alone, so that majority copies need no other.
    pub fn is_sole_voter(&self, disk: RaftId, voters: &[BTreeSet<RaftId>]) -> bool {
        let is_sole = |set: &BTreeSet<RaftId>| set.iter().eq([&disk]);
        self.extension.level >= Level::MAJORITIES && !voters.is_empty() && voters.iter().all(is_sole)
    }

    /// Whether too many voters are down for majority copies. The log still commits then if restarted voters take part
    /// in consensus before they are admitted, so the wait for them is short.
    pub fn awaits_voters(&self, voters: &[BTreeSet<RaftId>]) -> bool {
        let is_short = |set: &BTreeSet<RaftId>| {
            let present = |m: &&Member| m.standing != Standing::Down && set.contains(&m.raft_id);
            self.members.values().filter(present).count() < set.len().div_ceil(2)
        };
        self.extension.level >= Level::MAJORITIES && voters.iter().any(is_short)
    }

    /// Below [`Level::GUARANTEES`], [`MAJORITY`] is an ordinary number. Such checkpoints must not get fewer copies.
    pub(super) fn convert_copy_counts(&mut self, changes: &mut Changes) {
        if self.extension.level != Level::GUARANTEES {
            return;
        }
        let lines = self.actors.iter().filter(|line| line.copies().0 == MAJORITY);
        let ids: Vec<ActorId> = lines.map(|line| line.id()).collect();
        for id in ids {
            self.actors.update(&id, |actor| {
                if let Some((_, checkpoint)) = &mut actor.checkpoint {
                    checkpoint.copies = encode_count(checkpoint.copies);
                }
            });
            changes.actors.insert(id);
            changes.thinned = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, Incarnation};
    use crate::protocol::apply::At;
    use crate::protocol::command::{Checkpoint, Command};
    use crate::protocol::state::ActorRecord;

    #[test]
    fn a_count_of_254_from_an_earlier_release_does_not_become_a_majority() {
        let mut state = State::default();
        state.extension.level = Level::SPENT_NONCES;
        let id = |copies: u8| ActorId::new("k", copies.to_string()).unwrap();
        for copies in [2, 254] {
            let holders = [RaftId(1)].into();
            let checkpoint = Checkpoint { seq: 1, digest: [0; 32], length: 1, copies, holders };
            let born = ActorRecord::new(NodeId::new("a").unwrap(), Incarnation(1), 1, 0, None);
            state
                .actors
                .insert(&id(copies), &ActorRecord { checkpoint: Some((Epoch(1), checkpoint)), ..born });
        }
        let raise = Command::Raise { to: Level::GUARANTEES };
        state.apply(At { index: 2, term: 1 }, &raise, &mut Changes::default());
        let stored = |copies| state.actors.get(&id(copies)).unwrap().checkpoint.unwrap().1.copies;
        assert_eq!([2, 254].map(stored), [2, 255]);
    }
}
