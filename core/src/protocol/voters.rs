//! Who should vote: the next step from the Raft configuration that is to the one that should be.
//!
//! A pure function of the member table, so every leader drives to the same end, and goes on where a
//! dead one stopped. One step at a time: the shell does it, guarded by the last membership log id,
//! and asks again.
//!
//! The rules, by rank:
//! 1. A joint configuration is finished first.
//! 2. No change is chosen that would not leave a majority of *living* voters, or begun before they work. (Whether the
//!    old voters have one is Raft's to find out: without, nothing commits, whatever is chosen here.)
//! 3. A disk that is gone for good leaves in the same change in which its node's new disk enters.
//!    While that one catches up, the old one stays: it costs little as long as one more voter may die.
//!    If none may, and without the gone ones one may, those leave ahead.
//!    Who has been down for long has no vote either where the living would stand the loss of more without
//!    it; nor has who is down, where a newcomer would else be needed for every majority. Both get one back when they
//!    return.
//! 4. When all members have left, the voters keep their votes, so that any majority of their disks can restart the
//!    cluster. Two voters would both be needed for that, so only the leader's vote stays then.
//! 5. Every peer votes, up to `max_voters`. Past that learners stand by: one takes the place of a
//!    voter that stays down. They are spread over zones.
//! 6. If a stable member can vote, rules 3 and 5 give way: only stable members vote, so that all others may be lost
//!    together. If their number is even, one other member votes too, which tolerates one more failure and leaves the
//!    stable members a majority.

use std::collections::BTreeSet;

use crate::canary::{Mistake, made};
use crate::id::{NodeId, RaftId};
use crate::protocol::quorum_probe::Voters;
use crate::util::collections::{CollectMap, VecMap};

/// The smallest number of voters that tolerates the loss of one.
pub const FAULT_TOLERANT_VOTERS: usize = 3;

/// How a member is, as far as votes are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterHealth {
    /// It is `Up`, and works.
    Up,
    /// It is `Up`, and has not shown that it works since the members last changed: it may have died just now, or its
    /// disk may be spoiled, and the process end in a moment.
    Coming,
    /// It is `Down` or has left, and may be back soon.
    Down,
    /// It has been absent for so long that a learner should vote in its place.
    Replaceable,
    /// It has been absent for so long that the voters may shrink. [`absences`](super::absences) has the times.
    DownLong,
}

const ABSENT: [VoterHealth; 3] = [VoterHealth::Down, VoterHealth::Replaceable, VoterHealth::DownLong];

impl VoterHealth {
    fn is_replaceable(self) -> bool {
        matches!(self, Self::Replaceable | Self::DownLong)
    }
}

/// One member that has not left, or that has left with its vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VotingMember {
    /// Its current disk.
    pub raft_id: RaftId,
    /// Its `zone` label; empty if it has none.
    pub zone: String,
    /// How it is.
    pub health: VoterHealth,
}

/// The Raft configuration in effect: the newest in the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Config {
    /// One set, or two while it is joint.
    pub voters: Voters,
    /// Who receives the log and does not vote.
    pub learners: BTreeSet<RaftId>,
    /// Whose disk each id is, retired ones included. One that is missing here belongs to nobody.
    pub owners: VecMap<RaftId, NodeId>,
}

/// The next thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VoterStep {
    /// Leave the joint configuration.
    FinishJoint,
    /// Let this disk receive the log.
    AddLearner(RaftId),
    /// One joint-consensus change: `add` vote, `remove` vote no more. It does not matter whether the
    /// latter stay as learners.
    Swap {
        /// Caught-up learners.
        add: BTreeSet<RaftId>,
        /// Voters.
        remove: BTreeSet<RaftId>,
    },
    /// Let this voter lead: who leads is to vote no more, and must not vote itself out (openraft panics when such a
    /// leader changes anything else).
    HandOver(RaftId),
    /// This learner is nobody's disk any more.
    RemoveLearner(RaftId),
    /// All is as it should be, or must wait.
    Nothing,
}

/// What [`desired`] looks at.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    /// All members that may vote.
    pub members: &'a VecMap<NodeId, VotingMember>,
    /// The configuration in effect.
    pub config: &'a Config,
    /// Learners that may gain a vote, and have what the leader had a moment ago.
    pub caught_up: &'a BTreeSet<RaftId>,
    /// This leader's own disk. It is not voted out only to spread zones.
    pub leader: RaftId,
    /// At most so many vote; 0 counts as 1.
    pub max_voters: usize,
    /// Whether a majority of the voters follows now, those that have left and wait for their dismissal included.
    pub is_followed: bool,
}

/// The next step of the reconciler, in a cluster without stable members.
#[cfg_attr(not(feature = "canary"), allow(dead_code, reason = "only tests and the model call it"))]
pub fn desired(situation: Situation<'_>) -> VoterStep {
    desired_with_stable(situation, &BTreeSet::new())
}

/// The next step of the reconciler. `stable` are the disks of the stable members.
pub fn desired_with_stable(situation: Situation<'_>, stable: &BTreeSet<RaftId>) -> VoterStep {
    let [voters] = situation.config.voters.as_slice() else {
        let nothing = situation.config.voters.is_empty() || made(Mistake::JointNeverFinished);
        return if nothing { VoterStep::Nothing } else { VoterStep::FinishJoint };
    };
    let plan = VoterPlan::new(situation, voters);
    if situation.members.is_empty() && situation.is_followed && voters.contains(&situation.leader) {
        let remove: BTreeSet<RaftId> = voters.iter().copied().filter(|id| *id != situation.leader).collect();
        return if remove.is_empty() || voters.len() >= FAULT_TOLERANT_VOTERS {
            VoterStep::Nothing
        } else {
            VoterStep::Swap { add: BTreeSet::new(), remove }
        };
    }
    if !voters.contains(&situation.leader) && !made(Mistake::LeaderVotesItselfOut) {
        // It was elected by those who do not know yet that it votes no more. openraft ends with a panic if such a
        // leader changes the configuration.
        let heir = voters.iter().find(|id| plan.is_living(**id));
        return heir.map_or(VoterStep::Nothing, |id| VoterStep::HandOver(*id));
    }
    if let Some(id) = plan.missing_learner() {
        return VoterStep::AddLearner(id);
    }
    let after = plan.settle_stable(stable).unwrap_or_else(|| plan.clone().settle());
    let add: BTreeSet<RaftId> = after.difference(voters).copied().collect();
    let remove: BTreeSet<RaftId> = voters.difference(&after).copied().collect();
    if !(add.is_empty() && remove.is_empty()) && plan.spare(&after).is_some() {
        if !plan.has_working_majority(&after) {
            return VoterStep::Nothing;
        }
        if !remove.contains(&situation.leader) || made(Mistake::LeaderVotesItselfOut) {
            return VoterStep::Swap { add, remove };
        }
        let heir = voters.intersection(&after).find(|id| plan.is_living(**id));
        return match heir {
            Some(id) => VoterStep::HandOver(*id),
            None if add.is_empty() => VoterStep::Nothing,
            // First somebody has to vote who can lead.
            None => VoterStep::Swap { add, remove: BTreeSet::new() },
        };
    }
    plan.stray_learner().map_or(VoterStep::Nothing, VoterStep::RemoveLearner)
}

/// The voters after a step, if the step should wait until every majority of them has the majority copies.
///
/// A change that reacts to a loss or a departure does not wait. Those copies are missing with or without the change,
/// and the cluster would only tolerate fewer failures in the meantime.
pub fn awaiting_copies(situation: Situation<'_>, step: &VoterStep) -> Option<BTreeSet<RaftId>> {
    let ([voters], VoterStep::Swap { add, remove }) = (situation.config.voters.as_slice(), step) else {
        return None;
    };
    let plan = VoterPlan::new(situation, voters);
    let are_living = |disks: &BTreeSet<RaftId>| disks.iter().all(|id| plan.is_living(*id));
    let has_time = are_living(remove) && (are_living(voters) || plan.spare(voters) > Some(0));
    has_time.then(|| voters.difference(remove).chain(add).copied().collect())
}

/// The step by which a leader that has left passes its role to a voter that works.
pub fn successor(situation: Situation<'_>) -> VoterStep {
    let votes = |id: &RaftId| situation.config.voters.iter().all(|voters| voters.contains(id));
    let working = situation.members.values().filter(|member| member.health == VoterHealth::Up);
    working.map(|member| member.raft_id).find(votes).map_or(VoterStep::Nothing, VoterStep::HandOver)
}

/// The absent voters that keep their votes in this step, and whose processes the others do not need.
pub fn dispensable(situation: Situation<'_>, step: &VoterStep) -> BTreeSet<RaftId> {
    let [voters] = situation.config.voters.as_slice() else { return BTreeSet::new() };
    let plan = VoterPlan::new(situation, voters);
    let is_absent = |id: &RaftId| plan.disks.contains_key(id) && !plan.is_living(*id);
    let stays = |id: &RaftId| !matches!(step, VoterStep::Swap { remove, .. } if remove.contains(id));
    let others_work = plan.has_working_majority(voters);
    let is_dispensable = |id: &RaftId| others_work && is_absent(id) && stays(id) && *id != situation.leader;
    voters.iter().copied().filter(is_dispensable).collect()
}

/// The voters to be, while they are worked out.
#[derive(Debug, Clone)]
struct VoterPlan<'a> {
    situation: Situation<'a>,
    disks: VecMap<RaftId, &'a VotingMember>,
    voters: BTreeSet<RaftId>,
}

impl<'a> VoterPlan<'a> {
    fn new(situation: Situation<'a>, voters: &BTreeSet<RaftId>) -> Self {
        let disks = situation.members.values().map(|member| (member.raft_id, member)).collect_map();
        Self { situation, disks, voters: voters.clone() }
    }

    fn is_living(&self, id: RaftId) -> bool {
        self.disks.get(&id).is_some_and(|member| !ABSENT.contains(&member.health))
    }

    /// Whether a majority of `voters` does not only live: a change that is begun cannot be taken back.
    fn has_working_majority(&self, voters: &BTreeSet<RaftId>) -> bool {
        let works = |id: &&RaftId| self.disks.get(id).is_some_and(|member| member.health == VoterHealth::Up);
        voters.iter().filter(works).count() > voters.len() / 2
    }

    /// How many more of `voters` may die; `None` if no majority of them lives now.
    fn spare(&self, voters: &BTreeSet<RaftId>) -> Option<usize> {
        let living = voters.iter().filter(|id| self.is_living(**id)).count();
        living.checked_sub(voters.len() / 2 + 1)
    }

    fn max_voters(&self) -> usize {
        self.situation.max_voters.max(1)
    }

    fn missing_learner(&self) -> Option<RaftId> {
        let config = self.situation.config;
        let known = |id: &RaftId| config.learners.contains(id) || self.voters.contains(id);
        self.disks.keys().find(|id| self.is_living(**id) && !known(id)).copied()
    }

    fn stray_learner(&self) -> Option<RaftId> {
        let learners = self.situation.config.learners.iter();
        learners.copied().find(|id| !self.disks.contains_key(id) && !self.voters.contains(id))
    }

    /// A learner that could vote at once.
    fn is_ready(&self, id: RaftId) -> bool {
        let Situation { config, caught_up, .. } = self.situation;
        let standing_by = config.learners.contains(&id) && !self.voters.contains(&id);
        standing_by && caught_up.contains(&id) && self.is_living(id)
    }

    /// The disk that its node has now in place of a voter's that is gone.
    fn successor(&self, gone: RaftId) -> Option<&'a VotingMember> {
        let owner = self.situation.config.owners.get(&gone)?;
        self.situation.members.get(owner)
    }

    fn gone(&self) -> Vec<RaftId> {
        self.voters.iter().copied().filter(|id| !self.disks.contains_key(id)).collect()
    }

    fn settle(mut self) -> BTreeSet<RaftId> {
        self.replace_gone();
        self.shrink();
        self.fill();
        self.replace_long_down();
        self.spread();
        self.spare_gone();
        if !made(Mistake::DeadVoterKept) {
            self.spare_absent();
        }
        self.voters
    }

    fn fill(&mut self) {
        while self.voters.len() < self.max_voters() {
            let Some(id) = self.best_ready(None) else { break };
            self.voters.insert(id);
        }
    }

    /// The voters by rule 6; none if no stable member can vote.
    fn settle_stable(&self, stable: &BTreeSet<RaftId>) -> Option<BTreeSet<RaftId>> {
        // A stable member that is down for a short time causes no change, but a change does not rely on it.
        let unchanged = self.stable_voters(stable, &[VoterHealth::DownLong])?;
        if unchanged == self.voters {
            return Some(unchanged);
        }
        self.stable_voters(stable, &ABSENT)
    }

    /// The stable members that should vote, except those with an `excluded` health, and a tie-breaker if one is needed.
    fn stable_voters(&self, stable: &BTreeSet<RaftId>, excluded: &[VoterHealth]) -> Option<BTreeSet<RaftId>> {
        let eligible = || self.disks.iter().filter(|(_, member)| !excluded.contains(&member.health));
        let disks: VecMap<RaftId, &VotingMember> =
            eligible().filter(|(id, _)| stable.contains(id)).map(|(id, member)| (*id, *member)).collect_map();
        let voters = self.voters.iter().copied().filter(|id| disks.contains_key(id)).collect();
        let mut plan = Self { situation: self.situation, disks, voters };
        plan.shrink();
        plan.fill();
        plan.spread();
        if plan.voters.is_empty() {
            return None;
        }
        if plan.voters.len().is_multiple_of(2) && plan.voters.len() < self.max_voters() {
            let can_vote = |id: RaftId| self.voters.contains(&id) || self.is_ready(id);
            let others = eligible().filter(|(id, _)| !stable.contains(id) && can_vote(**id));
            let best = others.min_by_key(|(id, member)| {
                let is_new = !self.voters.contains(id);
                (
                    !self.is_living(**id),
                    is_new,
                    **id != self.situation.leader,
                    plan.votes_in(&member.zone),
                    **id,
                )
            });
            plan.voters.extend(best.map(|(id, _)| *id));
        }
        Some(plan.voters)
    }

    fn replace_gone(&mut self) {
        for old in self.gone() {
            match self.successor(old) {
                Some(new) if self.is_ready(new.raft_id) => {
                    self.voters.insert(new.raft_id);
                }
                Some(new) if self.is_awaited(new) => continue,
                _ => {}
            }
            self.voters.remove(&old);
        }
    }

    fn is_awaited(&self, new: &VotingMember) -> bool {
        !new.health.is_replaceable() && !self.voters.contains(&new.raft_id)
    }

    /// Too many: the gone go first, then the down, then those of the fullest zone.
    fn shrink(&mut self) {
        while self.voters.len() > self.max_voters() {
            let zones = self.zones();
            let keep = |id: &RaftId| {
                let member = self.disks.get(id);
                let crowd = member.and_then(|member| zones.get(member.zone.as_str())).copied().unwrap_or(0);
                let is_leader = *id == self.situation.leader;
                (member.is_some(), self.is_living(*id), is_leader, std::cmp::Reverse((crowd, *id)))
            };
            let Some(least) = self.voters.iter().copied().min_by_key(keep) else { return };
            self.voters.remove(&least);
        }
    }

    /// How many votes each zone has that has a member at all.
    fn zones(&self) -> VecMap<&'a str, usize> {
        let mut zones: VecMap<&'a str, usize> = VecMap::new();
        for (id, member) in &self.disks {
            *zones.entry(member.zone.as_str()).or_default() += usize::from(self.voters.contains(id));
        }
        zones
    }

    fn votes_in(&self, zone: &str) -> usize {
        self.zones().get(zone).copied().unwrap_or(0)
    }

    /// The ready learner whose zone has the fewest votes, not counting one of `instead_of`.
    fn best_ready(&self, instead_of: Option<&VotingMember>) -> Option<RaftId> {
        let zones = self.zones();
        let crowd = |member: &VotingMember| {
            let votes = zones.get(member.zone.as_str()).copied().unwrap_or(0);
            votes - usize::from(votes > 0 && instead_of.is_some_and(|other| other.zone == member.zone))
        };
        let ready = self.disks.iter().filter(|(id, _)| self.is_ready(**id));
        ready.min_by_key(|(id, member)| (crowd(member), **id)).map(|(id, _)| *id)
    }

    fn replace_long_down(&mut self) {
        let down: Vec<(RaftId, &VotingMember)> = self
            .disks
            .iter()
            .map(|(id, member)| (*id, *member))
            .filter(|(id, member)| member.health.is_replaceable() && self.voters.contains(id))
            .collect();
        for (id, member) in down {
            let Some(better) = self.best_ready(Some(member)) else { return };
            self.voters.remove(&id);
            self.voters.insert(better);
        }
    }

    /// Moves one vote from the fullest zone to the emptiest, if that evens them out.
    fn spread(&mut self) {
        let Some(new) = self.best_ready(None) else { return };
        let Some(zone) = self.disks.get(&new).map(|member| member.zone.as_str()) else { return };
        let movable = |id: &RaftId| self.is_living(*id) && *id != self.situation.leader;
        let crowd = |id: &RaftId| self.disks.get(id).map_or(0, |member| self.votes_in(&member.zone));
        let Some(old) = self.voters.iter().copied().filter(movable).max_by_key(|id| (crowd(id), *id)) else {
            return;
        };
        if crowd(&old) >= self.votes_in(zone) + 2 {
            self.voters.remove(&old);
            self.voters.insert(new);
        }
    }

    /// If not one more voter may die, and without the gone ones one may, they do not stay.
    fn spare_gone(&mut self) {
        let without: BTreeSet<RaftId> =
            self.voters.iter().copied().filter(|id| self.disks.contains_key(id)).collect();
        if self.spare(&self.voters) == Some(0) && self.spare(&without) > Some(0) {
            self.voters = without;
        }
    }

    /// Those who are down do not stay where their votes stand in the way of the living: after a while, and at once
    /// where a dismissal would leave no majority with them, or a newcomer would be one more who must not die.
    fn spare_absent(&mut self) {
        let is = |id: &RaftId, healths: &[VoterHealth]| {
            self.disks.get(id).is_some_and(|member| healths.contains(&member.health))
        };
        let without = |healths: &[VoterHealth]| -> BTreeSet<RaftId> {
            self.voters.iter().copied().filter(|id| !is(id, healths)).collect()
        };
        let without_long_down = without(&[VoterHealth::DownLong]);
        let without_down = without(&ABSENT);
        if self.spare(&without_long_down) > self.spare(&self.voters) {
            self.voters = without_long_down;
        } else if self.spare(&self.voters).is_none() && self.situation.is_followed && self.dismisses() {
            // If it were not followed, that would come to pass when they are back.
            self.voters = without_down;
        } else if self.needs_more_than_before() && self.spare(&without_down) > Some(0) {
            self.voters = without_down;
        }
    }

    /// Whether somebody waits to lose its vote. If not, voters that are down and follow can be waited for: after a
    /// power cut they vote before they are let in.
    fn dismisses(&self) -> bool {
        self.situation.config.voters.first().is_some_and(|before| !before.is_subset(&self.voters))
    }

    /// Whether a majority would take all who live, and more of them than it does now.
    fn needs_more_than_before(&self) -> bool {
        let before = self.situation.config.voters.first().map_or(0, BTreeSet::len);
        self.spare(&self.voters) == Some(0) && self.voters.len() / 2 > before / 2
    }
}

#[cfg(test)]
#[path = "voters_tests.rs"]
mod tests;
