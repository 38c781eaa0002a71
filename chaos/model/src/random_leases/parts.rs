//! The clocks, entries, voters, processes and events of the model.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use standin::clock::Mono;
use standin::id::{Incarnation, NodeId, RaftId};
use standin::protocol::lease::*;
use standin::testing::Prng;

pub(super) const LEASE: Duration = Duration::from_secs(1);

/// A clock that is off by so many millionths.
#[derive(Clone, Copy)]
pub(super) struct Skewed(i64);

impl Skewed {
    pub(super) fn draw(rng: &mut Prng) -> Self {
        Self(*rng.pick(&[-9_999, 0, 9_999]))
    }

    pub(super) fn read(self, real: u64) -> Mono {
        // Half a minute of nanoseconds leaves room for this.
        let off = real as i64 * self.0 / 1_000_000;
        Mono((real as i64 + off) as u64 + 7_000_000_000)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ModelCommand {
    /// The first entry of a term.
    Blank,
    MarkDown(Incarnation),
    MarkUp(Incarnation),
    Leave(Incarnation),
    /// The process that is admitted.
    Admit(usize),
    ScaleLease(u8),
}

#[derive(Clone, Debug)]
pub(super) struct ModelEntry {
    pub(super) term: u64,
    pub(super) node: NodeId,
    pub(super) command: ModelCommand,
}

/// A committed member, and the index since which it has been as it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct ModelMember {
    pub(super) view: MemberView,
    pub(super) since: u64,
}

pub(super) type Table = BTreeMap<NodeId, ModelMember>;

/// What one peer has in its log beyond the committed part.
pub(super) struct Leading {
    pub(super) term: u64,
    pub(super) base: usize,
    pub(super) pending: Vec<ModelEntry>,
}

pub(super) struct Voter {
    pub(super) clock: Skewed,
    pub(super) vote: (u64, usize),
    pub(super) votes: BTreeSet<usize>,
    pub(super) granter: Granter,
    pub(super) leading: Option<Leading>,
    pub(super) applied: usize,
    /// The doublings of the lease that it wants as a leader.
    pub(super) wanted: u8,
}

pub(super) struct ModelProcess {
    pub(super) node: NodeId,
    pub(super) clock: Skewed,
    pub(super) incarnation: Option<Incarnation>,
    pub(super) lease: PeerLease,
    /// Until when its actors may act.
    pub(super) until: Option<Mono>,
    pub(super) seq: u64,
    pub(super) applied: usize,
    pub(super) cut_until: u64,
    pub(super) alive: bool,
}

#[derive(Clone)]
pub(super) enum ModelEvent {
    Beat(usize),
    Heartbeat { to: usize, from: usize, seq: u64 },
    Granted { to: usize, seq: u64, grant: Grant },
    PeerApplies(usize),
    ProbeStart(usize),
    Probe { to: usize, from: usize, term: u64, n: u64 },
    Ack { to: usize, from: usize, term: u64, n: u64 },
    Tick(usize),
    Commit(usize),
    Applies(usize),
    Campaign,
    Ask { to: usize, from: usize, term: u64 },
    Vote { to: usize, from: usize, term: u64 },
    Won { who: usize, term: u64 },
    Lost { who: usize, term: u64 },
    Trouble,
    Joins(usize),
}

impl Voter {
    pub(super) fn new(who: usize, clock: Skewed) -> Self {
        let granter = Granter::new(RaftId(who as u64), LEASE);
        Self { clock, vote: (0, who), votes: BTreeSet::new(), granter, leading: None, applied: 0, wanted: 0 }
    }
}

impl ModelProcess {
    pub(super) fn step(&mut self, input: PeerInput) {
        let is_retired = matches!(input, PeerInput::Retired);
        let until = self.lease.step(input);
        self.until = if is_retired { None } else { self.until.max(until) };
    }

    pub(super) fn holds(&self, real: u64) -> bool {
        self.until.is_some_and(|end| self.clock.read(real) < end)
    }
}
