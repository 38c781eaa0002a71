//! Whether the copies of a checkpoint are as many as they should be.

use std::collections::BTreeSet;

use crate::id::{Incarnation, NodeId, RaftId};
use crate::protocol::copy_rules::{self, CopyRules};
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{Member, Standing, State};
use crate::util::collections::{CollectMap, VecMap};

/// The disks that copies can be on.
#[derive(PartialEq, Eq)]
pub struct Living {
    disks: BTreeSet<RaftId>,
    by_process: VecMap<Incarnation, RaftId>,
    rules: CopyRules,
}

impl Living {
    /// Those of the members that are up, without regard to who votes.
    pub fn of(state: &State) -> Self {
        Self::with_voters(state, &[])
    }

    /// Those of the members that are up.
    pub fn with_voters(state: &State, voters: &[BTreeSet<RaftId>]) -> Self {
        Self::including(state, voters, &[])
    }

    /// Those of the members that are up, and of the `awaited` ones.
    pub fn including(state: &State, voters: &[BTreeSet<RaftId>], awaited: &[NodeId]) -> Self {
        Self::among(state, voters, |node, m| m.standing == Standing::Up || awaited.contains(node))
    }

    /// Those of the members that count.
    pub fn among(
        state: &State,
        voters: &[BTreeSet<RaftId>],
        counts: impl Fn(&NodeId, &Member) -> bool,
    ) -> Self {
        let members = || state.members.iter().filter(|(node, m)| counts(node, m));
        Self {
            disks: members().map(|(_, m)| m.raft_id).collect(),
            by_process: members().map(|(_, m)| (m.incarnation, m.raft_id)).collect_map(),
            rules: CopyRules::among(state, voters, &counts),
        }
    }

    /// How many of the holders are among these disks.
    pub fn count(&self, holders: impl Iterator<Item = RaftId>) -> usize {
        holders.filter(|disk| self.disks.contains(disk)).count()
    }

    /// Which of these disks a checkpoint must be on.
    pub fn rules(&self) -> &CopyRules {
        &self.rules
    }

    /// Whether nothing is missing, or can be made again: so it is of all lines but a few.
    pub fn are_enough(&self, line: &PackedEntry<'_>) -> bool {
        let (wanted, holders) = line.copies();
        match holders.clone().count() {
            0 => true,
            _ if line.is_value() => self.have_enough_for_value(wanted, holders),
            _ => self.have_enough(line.host, wanted, holders),
        }
    }

    /// A value has no host, so another disk has the copy that a host would keep.
    pub(super) fn have_enough_for_value(
        &self,
        wanted: u8,
        holders: impl Iterator<Item = RaftId> + Clone,
    ) -> bool {
        let held = holders.clone().filter(|disk| self.disks.contains(disk)).count();
        held >= (copy_rules::count(wanted) + 1).min(self.disks.len())
            && self.rules.shortfall(wanted, holders) == 0
    }

    /// Whether there is one at all.
    pub fn have_one(&self, mut holders: impl Iterator<Item = RaftId>) -> bool {
        holders.any(|disk| self.disks.contains(&disk))
    }

    /// Whether the host's own disk is among the holders, and so many others, or all there are, and whether they
    /// include the required voters and a stable member.
    pub fn have_enough(
        &self,
        host: Option<Incarnation>,
        wanted: u8,
        holders: impl Iterator<Item = RaftId> + Clone,
    ) -> bool {
        let own = host.and_then(|host| self.by_process.get(&host));
        let most = self.disks.len() - usize::from(own.is_some());
        let others = holders.clone().filter(|disk| self.disks.contains(disk) && Some(disk) != own).count();
        let own_is_there = own.is_none_or(|own| holders.clone().any(|disk| disk == *own));
        others >= copy_rules::count(wanted).min(most)
            && own_is_there
            && self.rules.shortfall(wanted, holders) == 0
    }
}
