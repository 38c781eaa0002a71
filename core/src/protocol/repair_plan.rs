//! Finds the checkpoints that lack copies, ranks them by risk, and chooses the disks for their new copies.
//!
//! The checkpoints with the fewest remaining copies come first, then those that a savepoint has, and last those whose
//! holders do not answer. A value's new copy goes to the emptiest disk, unless the value has at most one copy left.

use std::collections::{BTreeMap, BTreeSet};

use crate::canary::{Mistake, made};
use crate::id::{ActorId, Incarnation, NodeId, RaftId};
use crate::protocol::actor_table::{ActorTable, PackedEntry};
use crate::protocol::copies::Living;
use crate::protocol::copy_rules;
use crate::protocol::placement::{Candidate, DiskLoads, HolderRanking};
use crate::protocol::repair_queue::{Exposure, Repair, RepairRank};
use crate::protocol::savepoint::{SETTINGS_LABEL, STORE};
use crate::protocol::state::{Member, Standing, State};

/// The most checkpoints in one plan. A later plan has the others.
pub const MAX_PLANNED: usize = 1 << 16;

/// What the leader knows apart from the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairHints {
    pub full: Vec<NodeId>,
    /// Members that are down, and may return soon.
    pub awaited: Vec<NodeId>,
    /// The disks of members that have left, and no longer answer.
    pub silent: BTreeSet<RaftId>,
    /// After all members have left: the disks whose peers still run, and on which the copies belong.
    pub final_disks: Option<BTreeSet<RaftId>>,
}

/// Everything that a plan depends on, apart from the directory. A plan is outdated when this changes.
#[derive(PartialEq, Eq)]
pub struct RepairView {
    living: Living,
    with_awaited: Option<Living>,
    candidates: Vec<Candidate>,
    /// The candidates that have space, and are not about to leave.
    preferred: Vec<Candidate>,
    staying: BTreeSet<RaftId>,
    /// The disks of the members that have left, and whether they may still answer.
    left: BTreeMap<RaftId, bool>,
    hosts: BTreeMap<Incarnation, Candidate>,
    /// The disks that can read the savepoint. After a rescue without a shared directory, that is a single one.
    downloaders: Vec<RaftId>,
    is_final: bool,
}

/// The position of a checkpoint in the order of repairs.
pub type RepairCursor = (RepairRank, ActorId);

#[derive(Debug, Default)]
pub struct RepairPlan {
    pub repairs: Vec<(ActorId, Repair)>,
    /// Where the next plan starts, if this one is full.
    pub next: Option<RepairCursor>,
    /// Whether some copies are missing only because their members are awaited.
    pub is_deferred: bool,
    /// The members that have left with the only copy of something.
    pub sole_holders: BTreeSet<RaftId>,
}

impl RepairView {
    pub fn new(state: &State, voters: &[BTreeSet<RaftId>], hints: &RepairHints) -> Self {
        let is_available = |member: &Member| match &hints.final_disks {
            Some(disks) => disks.contains(&member.raft_id),
            None => member.standing == Standing::Up,
        };
        let available = || state.members.iter().filter(|(_, member)| is_available(member));
        let is_final = hints.final_disks.is_some();
        let staying = || {
            available()
                .filter(|(_, member)| is_final || !state.extension.draining.contains(&member.incarnation))
        };
        let left = state.members.values().filter(|member| member.standing == Standing::Left);
        let downloaders = available().filter(|(_, member)| member.labels.contains_key(SETTINGS_LABEL));
        Self {
            living: Living::among(state, voters, |_, member| is_available(member)),
            with_awaited: (!hints.awaited.is_empty() && !is_final)
                .then(|| Living::including(state, voters, &hints.awaited)),
            candidates: available().map(Candidate::of).collect(),
            preferred: staying().filter(|(node, _)| !hints.full.contains(node)).map(Candidate::of).collect(),
            staying: staying().map(|(_, member)| member.raft_id).collect(),
            left: left.map(|member| (member.raft_id, !hints.silent.contains(&member.raft_id))).collect(),
            hosts: state.members.iter().map(|member| (member.1.incarnation, Candidate::of(member))).collect(),
            downloaders: downloaders.map(|(_, member)| member.raft_id).collect(),
            is_final,
        }
    }

    /// Plans the repairs after a cursor. A savepoint waits for the download of the checkpoints that are `urgent`.
    pub fn plan(
        &self,
        actors: &ActorTable,
        urgent: &BTreeSet<ActorId>,
        after: Option<&RepairCursor>,
    ) -> RepairPlan {
        let (mut plan, mut loads, mut short) = (RepairPlan::default(), DiskLoads::default(), BTreeSet::new());
        let mut is_full = false;
        for line in actors.iter() {
            loads.add_value(&line);
            if !self.is_short(&line) {
                continue;
            }
            if self.is_deferred(&line) {
                plan.is_deferred = true;
                continue;
            }
            let holders = line.copies().1;
            if !self.living.have_one(holders.clone()) {
                plan.sole_holders.extend(holders.filter(|disk| self.left.contains_key(disk)));
            }
            let actor = line.id();
            let cursor = (self.rank(&line, urgent.contains(&actor)), actor);
            if after.is_none_or(|after| *after < cursor) {
                short.insert(cursor);
                is_full |= short.len() > MAX_PLANNED && short.pop_last().is_some();
            }
        }
        plan.next = short.last().filter(|_| is_full).cloned();
        for (rank, actor) in short {
            let Some(line) = actors.line(&actor) else { continue };
            let (targets, length) =
                (self.targets(&line, &loads), line.checkpoint().map_or(0, |(_, it)| it.length));
            if line.is_value() {
                targets.iter().for_each(|disk| loads.add(*disk, length));
            }
            if !targets.is_empty() {
                plan.repairs
                    .push((actor, Repair { rank, length, targets, is_download: self.is_download(&line) }));
            }
        }
        plan
    }

    /// Whether a disk should still get a copy. An actor may have a newer checkpoint than the one that was planned.
    pub fn needs_copy(&self, line: &PackedEntry<'_>, disk: RaftId) -> bool {
        let (_, mut holders) = line.copies();
        holders.all(|holder| holder != disk)
            && self.is_short(line)
            && (line.is_value() || self.targets(line, &DiskLoads::default()).contains(&disk))
    }

    fn is_short(&self, line: &PackedEntry<'_>) -> bool {
        let (wanted, mut holders) = line.copies();
        if self.is_final {
            return self.living.have_one(holders.clone())
                && !self.living.have_enough_for_value(wanted, holders);
        }
        // Even with `copies: 0`, a state must not stay only on the disk of a member that has left, or in a savepoint.
        let is_stranded = wanted == 0
            && !self.living.have_one(holders.clone())
            && holders.any(|disk| disk == STORE || self.left.contains_key(&disk));
        is_stranded || !self.living.are_enough(line)
    }

    fn is_deferred(&self, line: &PackedEntry<'_>) -> bool {
        self.with_awaited.as_ref().is_some_and(|all| all.are_enough(line))
            && self.living.count(line.copies().1) > 1
    }

    fn is_download(&self, line: &PackedEntry<'_>) -> bool {
        !self.living.have_one(line.copies().1) && line.is_in_store()
    }

    fn rank(&self, line: &PackedEntry<'_>, is_urgent: bool) -> RepairRank {
        if made(Mistake::RepairsUnranked) {
            return RepairRank { exposure: Exposure::AtRisk, copies: 1 };
        }
        let holders = || line.copies().1;
        let has_source =
            self.living.have_one(holders()) || holders().any(|disk| self.left.get(&disk) == Some(&true));
        let exposure = match line.is_in_store() {
            true if is_urgent && !has_source => Exposure::AtRisk,
            true => Exposure::Saved,
            false if has_source => Exposure::AtRisk,
            false => Exposure::Unreachable,
        };
        RepairRank { exposure, copies: holders().filter(|disk| self.staying.contains(disk)).count() }
    }

    fn targets(&self, line: &PackedEntry<'_>, loads: &DiskLoads) -> Vec<RaftId> {
        // The other disks are asked last. Asking full ones at all keeps the repair pending until they have space.
        let mut disks = self.missing(line, &self.preferred, loads);
        if disks.is_empty() {
            disks = self.missing(line, &self.candidates, loads);
        }
        if line.copies().1.eq([STORE]) && !disks.is_empty() {
            disks.retain(|disk| self.can_download(*disk));
            if disks.is_empty() {
                let with_space = self.downloaders.iter().find(|disk| self.can_download(**disk));
                disks.extend(with_space.or(self.downloaders.first()));
            }
        }
        disks
    }

    fn can_download(&self, disk: RaftId) -> bool {
        self.downloaders.contains(&disk) && self.preferred.iter().any(|candidate| candidate.raft_id == disk)
    }

    /// The disks that should get copies. Except for the host's own disk, they are taken from `spare`.
    fn missing(&self, line: &PackedEntry<'_>, spare: &[Candidate], loads: &DiskLoads) -> Vec<RaftId> {
        let (copies, holders) = line.copies();
        let host = line.host.and_then(|host| self.hosts.get(&host)).filter(|_| !self.is_final);
        let is_other = |candidate: &&Candidate| host != Some(*candidate);
        let is_holder = |candidate: &Candidate| holders.clone().any(|disk| disk == candidate.raft_id);
        let has = self.candidates.iter().filter(is_other).filter(|candidate| is_holder(candidate)).count();
        // A host that got its actor with an empty disk keeps a copy too, as if it had saved the state itself.
        let own = host.filter(|host| {
            !is_holder(host) && self.candidates.contains(host) && !made(Mistake::HostKeepsNoCopy)
        });
        // Without a living host, another disk keeps the one copy that every actor has.
        let wanted = copy_rules::count(copies) + usize::from(line.is_value() || self.is_final);
        let wanted = wanted.max(usize::from(own.is_none()));
        let spare = Vec::from_iter(spare.iter().filter(is_other).cloned());
        // Values share one home, so their keys spread their new copies over the machines.
        let seed =
            host.map_or(if line.is_value() { line.name.key } else { line.home }, |host| host.node.as_str());
        let mut ranking = HolderRanking::new(seed, &spare, host.map_or("", |host| &host.zone));
        // An empty replacement then gets all copies, which takes too long for a value that has hardly any.
        if line.is_value() && has > 1 {
            ranking = ranking.emptiest_first(loads);
        }
        // The host's disk satisfies a rule only once it has its copy, because it may be full.
        let others = self.living.rules().choose(copies, holders.clone(), wanted.saturating_sub(has), ranking);
        own.map(|host| host.raft_id).into_iter().chain(others).collect()
    }
}

#[cfg(test)]
pub(super) mod tests;
