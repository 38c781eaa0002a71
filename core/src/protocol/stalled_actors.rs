//! Finds the actors that cannot run until an absent machine returns or somebody acts.

use std::collections::BTreeSet;

use crate::id::{ActorId, Incarnation, NodeId, RaftId};
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{Member, State};
use crate::util::collections::{CollectMap, VecMap};

/// Why an actor does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActorStall<'a> {
    /// It has no copy, and no automatic recovery is going to bring it back.
    Lost,
    Failed,
    /// Only these absent members have copies.
    CopiesAway(Vec<&'a NodeId>),
    /// This member could not read its state, and no other one runs it.
    Unreadable(&'a NodeId),
    /// It waits for this absent member, and will not fail over.
    AwaitsMachine(&'a NodeId),
    /// It would fail over, but no member can host its kind.
    NoHost,
}

/// Classifies the actors of one state.
pub struct StallCheck<'a> {
    state: &'a State,
    /// The absent members, by process, disk and name.
    processes: VecMap<Incarnation, &'a NodeId>,
    disks: VecMap<RaftId, &'a NodeId>,
    names: VecMap<&'a str, &'a NodeId>,
}

impl<'a> StallCheck<'a> {
    pub fn new(state: &'a State, is_absent: impl Fn(&NodeId, &Member) -> bool) -> Self {
        let absent = || state.members.iter().filter(|(node, m)| is_absent(node, m));
        Self {
            state,
            processes: absent().map(|(node, m)| (m.incarnation, node)).collect_map(),
            disks: absent().map(|(node, m)| (m.raft_id, node)).collect_map(),
            names: absent().map(|(node, _)| (node.as_str(), node)).collect_map(),
        }
    }

    pub fn of(&self, line: &PackedEntry<'_>) -> Option<ActorStall<'a>> {
        let state = self.state;
        if line.is_unborn() || line.stopping() {
            return None;
        }
        if line.lost() {
            return (!state.awaits_recovery(line)).then_some(ActorStall::Lost);
        }
        if line.failed() {
            return Some(ActorStall::Failed);
        }
        let (_, holders) = line.copies();
        if holders.clone().all(|disk| self.disks.contains_key(&disk)) {
            return Some(ActorStall::CopiesAway(
                holders.filter_map(|disk| self.disks.get(&disk).copied()).collect(),
            ));
        }
        let awaited = match line.host {
            Some(host) => self.processes.get(&host).copied(),
            None => self.names.get(line.home).copied(),
        };
        if let Some(node) = awaited.filter(|node| state.stands_in_after(line, node).is_none()) {
            return Some(ActorStall::AwaitsMachine(node));
        }
        let has_no_host =
            awaited.is_some() && !state.members.values().any(|m| state.may_host(m, line.name.kind));
        state
            .unable_to_restore(line)
            .map(ActorStall::Unreadable)
            .or(has_no_host.then_some(ActorStall::NoHost))
    }

    /// Visits the stalled ones among the `lines` actors that follow `after`. Returns where to continue, if anywhere.
    pub fn scan(
        &self,
        after: Option<&ActorId>,
        lines: usize,
        mut visit: impl FnMut(&PackedEntry<'_>, ActorStall<'a>),
    ) -> Option<ActorId> {
        let (mut count, mut last) = (0, None);
        for line in self.state.actors.after(after).take(lines) {
            count += 1;
            last = Some(line);
            if let Some(stall) = self.of(&line) {
                visit(&line, stall);
            }
        }
        last.filter(|_| count == lines).map(|line| line.id())
    }
}

/// One walk through the directory, in parts.
#[derive(Debug, Default)]
pub struct StalledActors {
    /// The last actor that was examined.
    after: Option<ActorId>,
    /// For each absent node, the number of actors that wait for it and will not fail over.
    pub waiting: VecMap<NodeId, u64>,
    /// The number of actors that have copies only on absent nodes.
    pub without_copy: u64,
    /// The nodes that have those copies.
    pub holders: BTreeSet<NodeId>,
}

impl StalledActors {
    /// Examines up to `lines` more actors, and returns whether others may follow. `absent` are the members that have
    /// been away for long enough to be reported.
    pub fn look(&mut self, state: &State, absent: &BTreeSet<NodeId>, lines: usize) -> bool {
        let check = StallCheck::new(state, |node, _| absent.contains(node));
        self.after = check.scan(self.after.as_ref(), lines, |_, stall| match stall {
            ActorStall::CopiesAway(holders) => {
                self.without_copy += 1;
                self.holders.extend(holders.into_iter().cloned());
            }
            ActorStall::AwaitsMachine(node) => *self.waiting.entry(node.clone()).or_default() += 1,
            _ => {}
        });
        self.after.is_some()
    }
}
