//! The first state of a cluster that several processes bootstrap together.
//!
//! A cluster that starts with one voter is lost with that machine. A *charter* therefore reserves a *seat*, which is a
//! node id and a vote, for each of several founders. A founder *signs* by storing the charter as its first snapshot.
//! The founders then elect a leader and are admitted, exactly as after a power failure.
//!
//! A seat is *void* once its founder can never store a log entry of this cluster. If the other seats are not a
//! majority, nothing has been committed and nothing ever will be, so another cluster may be bootstrapped.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::id::{ClusterId, Incarnation, NodeId, RaftId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{ClusterSettings, Command};
use crate::protocol::naming::first_free_name;
use crate::protocol::pledge::FounderStatus;
use crate::protocol::state::{Member, Standing, State};
use crate::protocol::upgrade::Software;

/// The log index of a charter. The seats have the Raft ids from 1 to this, so it is also their maximum number.
pub const CHARTER_INDEX: u64 = 5;

/// Marks a seat in the member table, until an admission replaces its labels.
const SEAT_LABEL: &str = "standin.seat";

/// A state whose members are the seats. The nonce of each is its founder's ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter(pub Box<State>);

/// What the process at a seat's address has done with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeatOutcome {
    /// It may still sign, or has not answered.
    Open,
    Signed,
    /// Its founder has given it up without having stored an entry, or another cluster has its address.
    Void,
    /// It is void because another process, with an empty disk, has its address. The lost disk may have had entries.
    Replaced,
}

impl Member {
    /// Whether this is a seat on which no process has been admitted yet.
    pub fn is_unclaimed_seat(&self) -> bool {
        self.incarnation.0 <= CHARTER_INDEX && self.labels.contains_key(SEAT_LABEL)
    }
}

impl Charter {
    /// Gives seats to the first of `founders`. `labels` declares the candidate's software and savepoint settings.
    pub fn draft(
        cluster_id: ClusterId,
        settings: ClusterSettings,
        mut labels: BTreeMap<String, String>,
        founders: &[FounderStatus],
    ) -> Self {
        let mut ids = (1..=CHARTER_INDEX).take(settings.max_voters);
        let mut state = State { cluster: Some((cluster_id, settings)), ..State::default() };
        let level = Software::declared_in(&labels).level;
        while let Some(to) = state.extension.level.next().filter(|to| to.number() <= level) {
            state.apply(
                At { index: CHARTER_INDEX, term: 0 },
                &Command::Raise { to },
                &mut Changes::default(),
            );
        }
        labels.insert(SEAT_LABEL.to_owned(), String::new());
        for founder in founders {
            let taken = founders.iter().filter_map(|other| other.node.as_ref()).chain(state.members.keys());
            let node = founder.node.clone().or_else(|| first_free_name(taken));
            let Some((node, ticket)) = node.zip(founder.ticket) else { continue };
            let is_duplicate = |(name, seat): (&NodeId, &Member)| {
                seat.nonce == ticket || name.as_str().eq_ignore_ascii_case(node.as_str())
            };
            if state.members.iter().any(is_duplicate) {
                continue;
            }
            let Some(id) = ids.next() else { break };
            let seat = Member {
                incarnation: Incarnation(id),
                raft_id: RaftId(id),
                addr: founder.addr,
                standing: Standing::Down,
                kinds: BTreeSet::new(),
                labels: labels.clone(),
                nonce: ticket,
                silent_ms: 0,
            };
            state.members.insert(node, seat);
        }
        Self(Box::new(state))
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.0.cluster.as_ref().map(|(id, _)| *id)
    }

    pub fn voters(&self) -> BTreeSet<RaftId> {
        self.0.members.values().map(|seat| seat.raft_id).collect()
    }

    /// The address and the ticket of each seat.
    pub fn seats(&self) -> Vec<(SocketAddr, u128)> {
        self.0.members.values().map(|seat| (seat.addr, seat.nonce)).collect()
    }

    pub fn seat_of(&self, ticket: u128) -> Option<(&NodeId, &Member)> {
        self.0.members.iter().find(|(_, seat)| seat.nonce == ticket)
    }

    /// Judges the answer from the address of the seat with this ticket.
    pub fn outcome(&self, ticket: u128, status: &FounderStatus) -> SeatOutcome {
        if status.cluster == self.cluster_id() {
            SeatOutcome::Signed
        } else if status.ticket.is_some_and(|current| current != ticket) {
            if status.has_issued(ticket) { SeatOutcome::Void } else { SeatOutcome::Replaced }
        } else {
            SeatOutcome::Open
        }
    }

    /// Whether the cluster can never commit an entry.
    pub fn has_failed(&self, outcomes: &[SeatOutcome]) -> bool {
        (count(outcomes, SeatOutcome::Void) + count(outcomes, SeatOutcome::Replaced)) * 2
            >= self.0.members.len()
    }

    /// Whether a founder that has signed, and whose log is empty, gives its seat up. It does so if the charter then
    /// fails, unless enough have signed to elect a leader. `others` is about the other seats.
    ///
    /// A replaced founder and a silent one may have committed entries, and the silent one then needs this vote.
    /// Replaced seats therefore count only if the charter has failed regardless of this seat.
    pub fn calls_for_withdrawal(&self, others: &[SeatOutcome]) -> bool {
        let can_elect = (count(others, SeatOutcome::Signed) + 1) * 2 > self.0.members.len();
        let has_committed_nothing = (count(others, SeatOutcome::Void) + 1) * 2 >= self.0.members.len();
        !can_elect && (has_committed_nothing || self.has_failed(others))
    }
}

fn count(outcomes: &[SeatOutcome], wanted: SeatOutcome) -> usize {
    outcomes.iter().filter(|outcome| **outcome == wanted).count()
}
