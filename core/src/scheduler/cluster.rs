//! What the scheduler knows about the cluster's members.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::{Incarnation, NodeId, RaftId};
use crate::scheduler::Worker;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Up,
    /// It is shutting down gracefully.
    Leaving,
    Left,
    /// It has lost its lease. It may be dead, or only paused.
    Down,
    /// Its node has a newer process, or was forgotten.
    Gone,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessView {
    pub node: NodeId,
    pub disk: RaftId,
    pub presence: Presence,
    pub votes: bool,
    pub program: u64,
    /// Whether it takes part in jobs. Other members only vote, store copies and run actors.
    pub is_worker: bool,
    /// Whether the cluster keeps its majority and all its data if this machine is lost now.
    pub is_expendable: bool,
    /// Whether it is known to be alive, but its round trips are too long for a lease.
    pub is_distant: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberViews {
    /// The Raft log index of this view.
    pub index: u64,
    /// The process that runs the scheduler.
    pub host: Incarnation,
    pub lease: Duration,
    /// For how long a process that is down may only be paused.
    pub grace_period: Duration,
    /// The newest process of each member.
    pub processes: BTreeMap<Incarnation, ProcessView>,
    /// The log index at which the cluster was last restored from a savepoint, or 0.
    pub restored_at: u64,
}

impl MemberViews {
    pub fn presence(&self, process: Incarnation) -> Presence {
        match self.processes.get(&process) {
            Some(known) => known.presence,
            // It was admitted after this view was taken.
            None if process.0 > self.index => Presence::Up,
            None => Presence::Gone,
        }
    }

    /// The processes that take part in the job. Only they belong to a run.
    pub(super) fn workers(&self) -> impl Iterator<Item = &Incarnation> {
        self.processes.iter().filter(|(_, known)| known.is_worker).map(|(process, _)| process)
    }

    pub(super) fn is_up(&self, process: Incarnation) -> bool {
        self.presence(process) == Presence::Up
    }

    pub(super) fn is_lost(&self, process: Incarnation) -> bool {
        matches!(self.presence(process), Presence::Down | Presence::Gone)
    }

    /// Whether a process is lost, and may have died.
    pub(super) fn may_be_dead(&self, process: Incarnation) -> bool {
        self.is_lost(process) && self.processes.get(&process).is_none_or(|known| !known.is_distant)
    }

    /// Whether a process's node still has the same data directory. A directory's id is its first incarnation.
    pub(super) fn has_disk_of(&self, worker: &Worker) -> bool {
        self.processes.values().any(|known| known.node == worker.node && known.disk.0 <= worker.incarnation.0)
    }

    /// Whether a process has a successor on its data directory, which shows that its machine has survived.
    pub(super) fn has_restarted(&self, worker: &Worker) -> bool {
        self.presence(worker.incarnation) == Presence::Gone && self.has_disk_of(worker)
    }

    /// Whether a process is up, and has this program number.
    pub(super) fn runs(&self, process: Incarnation, program: u64) -> bool {
        self.is_up(process) && self.processes.get(&process).is_none_or(|known| known.program == program)
    }

    pub(super) fn votes(&self, process: Incarnation) -> bool {
        self.processes.get(&process).is_some_and(|known| known.votes)
    }

    fn members(&self) -> usize {
        self.processes.values().filter(|known| known.presence != Presence::Left).count()
    }

    /// Whether one more death would leave no majority of the members, even if the dead ones no longer vote.
    pub(super) fn is_depleted(&self) -> bool {
        self.members() >= 3 && self.spares() == 0
    }

    /// The number of further deaths that would leave a majority of the members.
    pub(super) fn spares(&self) -> usize {
        let down = self.processes.values().filter(|known| known.presence == Presence::Down).count();
        (self.members().saturating_sub(1) / 2).saturating_sub(down)
    }

    /// Whether to risk this process on a suspect task. A cluster of one or two members never has a machine to spare, so
    /// waiting for one would be pointless.
    pub(super) fn can_risk(&self, process: Incarnation) -> bool {
        self.members() < 3 || self.processes.get(&process).is_some_and(|known| known.is_expendable)
    }
}
