//! The rule that a cluster is bootstrapped only by a quorum of empty processes.
//!
//! `founding` selects a candidate among the processes that know each other. Their contacts can change while they do
//! so, and need not include every machine. The candidate therefore also collects a *pledge* to its
//! [charter](super::charter) from each empty process.
//!
//! # Safety
//!
//! 1. The candidate signs its charter only after a quorum has pledged. Other founders sign only after it has.
//! 2. A process pledges to one charter at a time. It withdraws only on proof that this charter commits nothing: the
//!    candidate has abandoned it, or half of its seats are void. A timeout only decides when seats are revoked.
//! 3. Two clusters thus need two disjoint quorums. A quorum is more than half of `peers`, so `peers` processes never
//!    bootstrap two clusters, however they are partitioned. Pledges are not stored: a process that is restarted on an
//!    empty disk counts as another process.
//! 4. Replacements are further processes, so 3 does not stop them. Fewer than `peers` are therefore a quorum only if
//!    none of them has ever met a cluster, and no contact is silent. One machine can be a whole cluster: it may be
//!    stable, or the others may have left. If it is cut off, it looks exactly like a machine that never arrived.
//! 5. A silent contact is excused by a savepoint location in which no cluster has registered, or if more than half of
//!    `peers` have seen it empty. Those witnesses are still empty, so the rest of `peers` have been too few to
//!    bootstrap since. One witness is not enough: it may have been cut off while all others started.
//!
//! A cluster that is cut off and is not among the contacts can be detected only through a savepoint location.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::clock::{Mono, millis};
use crate::id::{ClusterId, NodeId};
use crate::limits::MAX_MEMBERS;
use crate::protocol::charter::{Charter, SeatOutcome};
use crate::util::collections::VecMap;

/// For how many lease durations an empty process listens for an existing cluster before it counts towards a new one.
/// That is enough for the cluster to elect a leader, and for the leader to call its absent contacts.
const LISTEN_LEASES: u32 = 4;
/// For how many lease durations it listens if a contact is silent.
const SILENT_CONTACT_LEASES: u32 = 20;
/// How many lease durations the founders have to sign a charter.
const SIGNING_LEASES: u32 = 8;
/// How long the machines of a job wait for the rest.
const SHORT_START_AFTER: Duration = Duration::from_secs(60);

/// One attempt of one process to bootstrap a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The candidate's nonce.
    pub candidate: u128,
    pub attempt: u64,
    pub addr: SocketAddr,
}

/// What a process tells a candidate about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PledgeStatus {
    /// Identifies the process, which may be reachable at several addresses.
    pub nonce: u128,
    /// Whether it has the data of a cluster, or has recently heard from a member of one.
    pub knows_cluster: bool,
    /// Whether it has run for long enough that the members of an existing cluster would have called it.
    pub has_listened: bool,
    pub pledge: Option<Ballot>,
    /// The empty processes that have recently asked it for admission.
    pub callers: Vec<SocketAddr>,
}

/// A request from a candidate, or from a process that has pledged to one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum FounderRequest {
    Status,
    Pledge(Ballot, Charter),
    /// Makes the seat with this ticket void, unless the receiver has signed.
    Revoke(u128),
}

impl FounderRequest {
    pub fn ballot(&self) -> Option<Ballot> {
        if let Self::Pledge(ballot, _) = self { Some(*ballot) } else { None }
    }
}

/// The answer to every [`FounderRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FounderStatus {
    pub pledger: PledgeStatus,
    pub addr: SocketAddr,
    /// `None` if the cluster chooses its node id.
    pub node: Option<NodeId>,
    /// It signs only for a seat with this number. `None` if it cannot have a seat.
    pub ticket: Option<u128>,
    /// The cluster that its disk belongs to.
    pub cluster: Option<ClusterId>,
    pub waited_ms: u64,
    /// Whether it has ever heard from a cluster that had started.
    pub has_met_cluster: bool,
    /// The contacts that have answered it with an empty disk, but not recently.
    pub seen_empty: Vec<SocketAddr>,
}

impl FounderStatus {
    /// Whether this very process has had `ticket`. Its tickets count up from its random nonce.
    pub(crate) fn has_issued(&self, ticket: u128) -> bool {
        let serial = |ticket: u128| ticket.wrapping_sub(self.pledger.nonce);
        self.ticket.is_some_and(|current| serial(ticket) <= serial(current))
    }

    /// The status of a process whose release knows no charters.
    pub fn without_seat(pledger: PledgeStatus, addr: SocketAddr) -> Self {
        Self {
            pledger,
            addr,
            node: None,
            ticket: None,
            cluster: None,
            waited_ms: 0,
            has_met_cluster: false,
            seen_empty: vec![],
        }
    }
}

#[derive(Debug, Clone)]
struct GivenPledge {
    ballot: Ballot,
    /// `None` if the candidate's release knows no charters.
    charter: Option<Charter>,
    since: Mono,
    /// Whether this process had met a cluster before.
    follows_cluster: bool,
}

/// The state of one process.
#[derive(Debug, Clone)]
pub struct Pledger {
    nonce: u128,
    started: Mono,
    lease: Duration,
    heard_of_cluster: Option<Mono>,
    has_met_cluster: bool,
    pledge: Option<GivenPledge>,
    /// It differs from the nonce, so that a process that has given its seat up is never admitted on that Raft id.
    ticket: u128,
    has_signed: bool,
    /// When each contact last answered with an empty disk.
    empty_contacts: VecMap<SocketAddr, Mono>,
    attempts: u64,
    callers: VecMap<SocketAddr, Mono>,
}

impl Pledger {
    pub fn new(nonce: u128, now: Mono, lease: Duration) -> Self {
        Self {
            nonce,
            started: now,
            lease,
            heard_of_cluster: None,
            has_met_cluster: false,
            pledge: None,
            ticket: nonce.wrapping_add(1),
            has_signed: false,
            empty_contacts: VecMap::new(),
            attempts: 0,
            callers: VecMap::new(),
        }
    }

    pub fn note_cluster(&mut self, has_started: bool, now: Mono) {
        self.heard_of_cluster = Some(now);
        self.has_met_cluster |= has_started;
    }

    pub fn has_met_cluster(&self) -> bool {
        self.has_met_cluster
    }

    pub fn waited(&self, now: Mono) -> Duration {
        now.since(self.started)
    }

    pub fn note_caller(&mut self, addr: SocketAddr, now: Mono) {
        self.forget_old_callers(now);
        if self.callers.len() < MAX_MEMBERS || self.callers.contains_key(&addr) {
            self.callers.insert(addr, now);
        }
    }

    pub fn note_empty_contact(&mut self, addr: SocketAddr, now: Mono) {
        if self.empty_contacts.len() < MAX_MEMBERS || self.empty_contacts.contains_key(&addr) {
            self.empty_contacts.insert(addr, now);
        }
    }

    fn seen_empty(&self, now: Mono) -> Vec<SocketAddr> {
        let listen_for = self.lease * LISTEN_LEASES;
        let absent = self.empty_contacts.iter().filter(|(_, answered)| now.since(**answered) > listen_for);
        absent.map(|(addr, _)| *addr).collect()
    }

    fn forget_old_callers(&mut self, now: Mono) {
        let listen_for = self.lease * LISTEN_LEASES;
        self.callers.retain(|_, called| now.since(*called) <= listen_for);
    }

    /// Pledges to `ballot`, if one is given and this process is free to do so, and describes this process.
    pub fn answer(&mut self, ballot: Option<Ballot>, has_data: bool, now: Mono) -> PledgeStatus {
        self.forget_old_callers(now);
        let listen_for = self.lease * LISTEN_LEASES;
        let is_recent = |heard: Mono| now.since(heard) < listen_for;
        let knows_cluster = has_data || self.has_signed || self.heard_of_cluster.is_some_and(is_recent);
        let supersedes = |new: &Ballot| {
            self.pledge().is_none_or(|old| old.candidate == new.candidate && old.attempt < new.attempt)
        };
        // A candidate can reach itself through a contact address. A late request must not revive its own attempt.
        if let Some(ballot) =
            ballot.filter(|new| !knows_cluster && new.candidate != self.nonce && supersedes(new))
        {
            self.give_pledge(ballot, None, now);
        }
        PledgeStatus {
            nonce: self.nonce,
            knows_cluster,
            has_listened: !is_recent(self.started),
            pledge: self.pledge(),
            callers: self.callers.keys().copied().collect(),
        }
    }

    /// `cluster` is the one that this process's disk belongs to.
    pub fn handle(
        &mut self,
        request: FounderRequest,
        addr: SocketAddr,
        cluster: Option<ClusterId>,
        now: Mono,
    ) -> FounderStatus {
        let status = self.answer(request.ballot(), cluster.is_some(), now);
        match (request, &mut self.pledge) {
            (FounderRequest::Pledge(ballot, charter), Some(given)) if given.ballot == ballot => {
                given.charter = Some(charter);
            }
            (FounderRequest::Revoke(ticket), _) if ticket == self.ticket && !self.has_signed => {
                self.give_up_seat()
            }
            _ => {}
        }
        FounderStatus {
            ticket: Some(self.ticket),
            cluster,
            waited_ms: millis(self.waited(now)),
            has_met_cluster: self.has_met_cluster,
            seen_empty: self.seen_empty(now),
            ..FounderStatus::without_seat(status, addr)
        }
    }

    fn give_pledge(&mut self, ballot: Ballot, charter: Option<Charter>, since: Mono) {
        self.pledge = Some(GivenPledge { ballot, charter, since, follows_cluster: self.has_met_cluster });
    }

    /// Starts an attempt of this process, unless it has pledged to another one.
    pub fn begin_attempt(&mut self, addr: SocketAddr, charter: &Charter, now: Mono) -> Option<Ballot> {
        if self.pledge.is_some() {
            return None;
        }
        self.attempts += 1;
        self.give_pledge(
            Ballot { candidate: self.nonce, attempt: self.attempts, addr },
            Some(charter.clone()),
            now,
        );
        self.pledge()
    }

    /// Ends this process's attempt, which has not been ratified.
    pub fn abandon_attempt(&mut self) {
        self.pledge.take_if(|given| given.ballot.candidate == self.nonce);
    }

    pub fn pledge(&self) -> Option<Ballot> {
        self.pledge.as_ref().map(|given| given.ballot)
    }

    pub fn charter(&self) -> Option<&Charter> {
        self.pledge.as_ref()?.charter.as_ref()
    }

    pub fn has_open_seat(&self) -> bool {
        !self.has_signed && self.charter().is_some_and(|charter| charter.seat_of(self.ticket).is_some())
    }

    /// Whether the founders have had their time to sign. After a restart, that time starts again.
    pub fn is_overdue(&self, now: Mono) -> bool {
        now.since(self.pledge.as_ref().map_or(self.started, |given| given.since))
            >= self.lease * SIGNING_LEASES
    }

    /// Takes this process's seat in a cluster whose charter is ratified. Returns the charter and the ticket.
    pub fn sign(&mut self, cluster: ClusterId) -> Option<(Charter, u128)> {
        let charter =
            self.charter().filter(|it| it.cluster_id() == Some(cluster) && self.has_open_seat())?.clone();
        self.has_signed = true;
        Some((charter, self.ticket))
    }

    /// Makes this process's seat void. Its pledge stands, because the other founders may succeed.
    pub fn give_up_seat(&mut self) {
        self.ticket = self.ticket.wrapping_add(1);
        self.has_signed = false;
    }

    /// Whether this process helped to bootstrap `cluster` after it had met another one.
    pub fn is_starting_over(&self, cluster: ClusterId) -> bool {
        self.pledge.as_ref().is_some_and(|given| given.follows_cluster)
            && self.charter().and_then(Charter::cluster_id) == Some(cluster)
    }

    /// Withdraws the pledge to `ballot` if `status` shows that its candidate has abandoned it.
    pub fn review(&mut self, ballot: Ballot, status: &PledgeStatus) {
        // Without a charter, the candidate's disk is the whole cluster, so any empty process at its address is proof.
        let is_proof =
            if self.charter().is_some() { status.nonce == ballot.candidate } else { !status.knows_cluster };
        self.pledge.take_if(|given| given.ballot == ballot && is_proof && status.pledge != Some(ballot));
    }

    /// Withdraws the pledge to `ballot` if its charter has failed.
    pub fn review_seats(&mut self, ballot: Ballot, outcomes: &[SeatOutcome]) {
        let has_failed = self.charter().is_some_and(|charter| charter.has_failed(outcomes));
        self.pledge.take_if(|given| given.ballot == ballot && has_failed);
    }
}

/// Why a candidate may not bootstrap a cluster yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Objection {
    ClusterExists,
    /// A process has pledged to the candidate at this address.
    OtherCandidate(SocketAddr),
    /// Only this many empty processes have answered.
    TooFew(usize),
    /// The contacts that do not answer may be a cluster.
    SilentContacts,
    /// Enough have answered, but some have only just started.
    Listening,
}

/// Which empty processes may bootstrap a cluster.
#[derive(Debug, Clone, Copy)]
pub struct BootstrapQuorum {
    pub peers: usize,
    pub lease: Duration,
    pub may_start_short: bool,
    /// Whether there is evidence that no silent contact is a cluster.
    pub excuses_silence: bool,
}

impl BootstrapQuorum {
    pub fn fewest(self) -> usize {
        if self.may_start_short { self.peers / 2 + 1 } else { self.peers }
    }

    pub fn short_start_after(self) -> Duration {
        SHORT_START_AFTER.max(self.lease * SILENT_CONTACT_LEASES)
    }

    /// Whether enough of these processes have seen a silent contact empty to excuse it.
    pub fn has_witnesses(self, statuses: &[FounderStatus], contact: SocketAddr) -> bool {
        let witnesses = statuses.iter().filter(|status| status.seen_empty.contains(&contact));
        witnesses.map(|status| status.pledger.nonce).collect::<BTreeSet<_>>().len() > self.peers / 2
    }

    /// Judges the statuses of all processes that answered, including the candidate, and the number of contacts that
    /// did not. Without a ballot, it tells whether an attempt can succeed.
    pub fn tally(
        self,
        statuses: &[FounderStatus],
        silent: usize,
        ballot: Option<Ballot>,
    ) -> Result<(), Objection> {
        if statuses.iter().any(|status| status.pledger.knows_cluster) {
            return Err(Objection::ClusterExists);
        }
        let mut pledges = statuses.iter().filter_map(|status| status.pledger.pledge);
        if let Some(other) = pledges.find(|pledge| Some(*pledge) != ballot) {
            return Err(Objection::OtherCandidate(other.addr));
        }
        let count = |counts: &dyn Fn(&FounderStatus) -> bool| {
            let pledged = statuses.iter().filter(|status| status.pledger.pledge == ballot && counts(status));
            pledged.map(|status| status.pledger.nonce).collect::<BTreeSet<_>>().len()
        };
        let met = count(&|_| true);
        // Missing machines are disregarded only without any sign that they hold a job's work.
        let may_disregard = silent < met && !statuses.iter().any(|status| status.has_met_cluster);
        let have_waited =
            |time| may_disregard && count(&|status| status.waited_ms >= millis(time)) > self.peers / 2;
        if met < self.peers {
            let starts_short = self.may_start_short
                && (silent == 0 || self.excuses_silence)
                && have_waited(self.short_start_after());
            return if starts_short { Ok(()) } else { Err(Objection::TooFew(met)) };
        }
        if silent > 0 && !have_waited(self.lease * SILENT_CONTACT_LEASES) {
            return Err(Objection::SilentContacts);
        }
        if count(&|status| status.pledger.has_listened) < self.peers {
            Err(Objection::Listening)
        } else {
            Ok(())
        }
    }

    /// Decides whether the candidate signs. Every founder must have pledged, so that any one of them may still die.
    pub fn ratify(
        self,
        statuses: &[FounderStatus],
        silent: usize,
        ballot: Ballot,
        charter: &Charter,
    ) -> Result<(), Objection> {
        self.tally(statuses, silent, Some(ballot))?;
        let has_pledged = |ticket| {
            statuses
                .iter()
                .any(|status| status.ticket == Some(ticket) && status.pledger.pledge == Some(ballot))
        };
        charter
            .seats()
            .into_iter()
            .all(|(_, ticket)| has_pledged(ticket))
            .then_some(())
            .ok_or(Objection::Listening)
    }
}

#[cfg(test)]
#[path = "pledge_tests.rs"]
mod tests;
