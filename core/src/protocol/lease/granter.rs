//! The leader's view of all leases: whom to grant, who certainly holds none any more.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::id::{Incarnation, NodeId, RaftId};
use crate::limits::{ADMISSION_RETRY, MAX_APPLY_LAG, MAX_LEASE, MAX_MEMBERS};
use crate::protocol::constants::granter_wait;
use crate::protocol::lease::in_flight::Flights;
use crate::protocol::lease::length::{LengthChange, doubled};
use crate::protocol::lease::messages::{
    AdmissionDecision, Effect, GrantRefusal, LastHeartbeat, LeaseInput, MemberView, Standing,
};
use crate::protocol::lease::{Flight, Grant};
use crate::protocol::quorum_probe::{Probes, Voters, is_lone};
use crate::util::collections::VecMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct MemberContact {
    /// When it came up before this leader's eyes.
    up_since: Option<Mono>,
    heard: Option<LastHeartbeat>,
    /// No grant of this leader is valid from here on.
    granted_until: Option<Mono>,
    /// How much of the log this leader had applied at the first of the grants that have had no gap since.
    granted_from: u64,
}

/// How much of the log every holder of a lease must have applied: what the leader had a while ago.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ApplyDeadline {
    due: u64,
    /// What is due next, and since when the leader has had it.
    next: (u64, Mono),
}

impl ApplyDeadline {
    fn due(&mut self, applied: u64, now: Mono, patience: Duration) -> u64 {
        let (next, since) = self.next;
        if now.since(since) >= patience {
            *self = Self { due: next, next: (applied, now) };
        }
        self.due
    }
}

/// What is known in one term and dies with it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct LeaderTerm {
    term: u64,
    since: Mono,
    /// Every lease that another leader, or this one in an earlier term, granted is over from here on.
    settled: Mono,
    /// Since when this leader could grant without a pause.
    granting_since: Mono,
    seen: VecMap<NodeId, MemberContact>,
    flights: Flights,
    apply_deadline: ApplyDeadline,
    length: LengthChange,
}

/// The leader's side of all leases. It exists on every peer and idles where there is no leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Granter {
    own: RaftId,
    /// The lease before any doubling, and how often the log has doubled it.
    original: Duration,
    doublings: u8,
    started: Option<Mono>,
    voters: Voters,
    members: VecMap<NodeId, MemberView>,
    members_at: u64,
    /// The newest term of which an entry was applied, and the first index of it.
    newest_term: Option<(u64, u64)>,
    probes: Probes,
    leading: Option<LeaderTerm>,
    /// The newest term in which it stopped leading. It never resumes: what was in flight in it is forgotten.
    over: Option<u64>,
    /// Nobody is admitted here any more.
    is_closed: bool,
}

impl Granter {
    /// `lease` is the same on all peers of a cluster; at most [`MAX_LEASE`], or it is cut to that.
    pub fn new(own: RaftId, lease: Duration) -> Self {
        Self {
            own,
            original: lease.min(MAX_LEASE),
            doublings: 0,
            started: None,
            voters: Voters::new(),
            members: VecMap::new(),
            members_at: 0,
            newest_term: None,
            probes: Probes::default(),
            leading: None,
            over: None,
            is_closed: false,
        }
    }

    /// Whether it was created with this lease duration.
    pub fn has_lease(&self, lease: Duration) -> bool {
        self.original == lease.min(MAX_LEASE)
    }

    /// The length of the leases that it grants now.
    fn lease(&self) -> Duration {
        let doublings = self.leading.as_ref().map_or(self.doublings, |it| it.length.granted(self.doublings));
        doubled(self.original, doublings)
    }

    /// How long after an election the leases of earlier leaders can last.
    fn wait_after_election(&self) -> Duration {
        let recorded = doubled(self.original, self.doublings);
        if made(Mistake::NoWaitAfterElection) { Duration::ZERO } else { granter_wait(recorded) }
    }

    fn length_applied(&mut self, doublings: u8) {
        self.doublings = doublings;
        let wait = self.wait_after_election();
        if let Some(leading) = &mut self.leading {
            leading.length.note_recorded(doublings);
            leading.settled = leading.settled.max(leading.since + wait);
        }
    }

    fn length_wanted(&mut self, wanted: u8, now: Mono) -> Option<Effect> {
        let (term, expiry) = (self.ready()?.term, now + granter_wait(self.lease()));
        let leading = self.leading.as_mut()?;
        let doublings = leading.length.want(wanted, self.doublings, [now, expiry, leading.settled])?;
        Some(Effect::RecordLength { doublings, term })
    }

    /// Takes one input. `now` is this peer's clock, read after the input arrived.
    pub fn step(&mut self, input: LeaseInput, now: Mono) -> Vec<Effect> {
        // Nobody is heard before the term's first entry is applied, which takes seconds on slow disks.
        let was_ready = self.ready().is_some();
        if let Some(leading) = self.leading.as_mut().filter(|_| !was_ready) {
            leading.granting_since = now;
        }
        match input {
            LeaseInput::RaftStarted => self.raft_started(now),
            LeaseInput::BecameLeader { term } => self.became_leader(term, now),
            LeaseInput::LostLeadership => self.lost_leadership(),
            LeaseInput::AppliedTerm { term, index } => self.applied_term(term, index),
            LeaseInput::Voters(voters) => self.voters = voters,
            LeaseInput::ProbeStart => return self.probe(now).into_iter().collect(),
            LeaseInput::ProbeAck { from, term, n } => self.probe_ack(from, term, n, now),
            LeaseInput::Heartbeat { node, incarnation, seq, applied } => {
                return vec![match self.heartbeat(&node, incarnation, applied, now) {
                    Ok(grant) => Effect::Grant { node, incarnation, seq, grant },
                    Err(reason) => Effect::Refuse { node, incarnation, seq, reason },
                }];
            }
            LeaseInput::Begin { node, what, term } => self.begin(&node, what, term),
            LeaseInput::End { node, what, term, at } => self.end(&node, what, term, at),
            LeaseInput::MembersApplied { index, members } => self.members_applied(index, members, now),
            LeaseInput::LengthApplied(doublings) => self.length_applied(doublings),
            LeaseInput::LengthWanted(wanted) => return self.length_wanted(wanted, now).into_iter().collect(),
            LeaseInput::LengthRefused { term } => {
                self.leading.iter_mut().filter(|it| it.term == term).for_each(|it| it.length.withdraw());
            }
            LeaseInput::Tick => return self.tick(now),
        }
        Vec::new()
    }

    fn raft_started(&mut self, now: Mono) {
        self.leading = None;
        self.started = Some(now);
        self.members.clear();
        self.members_at = 0;
        self.newest_term = None;
    }

    fn lost_leadership(&mut self) {
        if let Some(leading) = self.leading.take() {
            self.over = self.over.max(Some(leading.term));
        }
    }

    fn became_leader(&mut self, term: u64, now: Mono) {
        if self.over >= Some(term) || self.leading.as_ref().is_some_and(|leading| leading.term >= term) {
            return;
        }
        self.probes.start_term(term);
        let wait = self.wait_after_election();
        self.leading = Some(LeaderTerm {
            term,
            since: now,
            settled: self.started.map_or(now, |started| started.max(now)) + wait,
            granting_since: now,
            seen: VecMap::new(),
            flights: Flights::default(),
            apply_deadline: ApplyDeadline { due: 0, next: (0, now) },
            length: LengthChange::default(),
        });
    }

    /// It may be told before the election is: the two come over different ways.
    fn applied_term(&mut self, term: u64, index: u64) {
        if self.newest_term.is_none_or(|(newest, _)| newest < term) {
            self.newest_term = Some((term, index));
        }
    }

    /// The term, once the member table shows everything that earlier leaders decided.
    fn ready(&self) -> Option<&LeaderTerm> {
        let (term, index) = self.newest_term?;
        let shows = index <= self.members_at;
        self.leading.as_ref().filter(|leading| shows && leading.term == term)
    }

    fn probe(&mut self, now: Mono) -> Option<Effect> {
        let leading = self.leading.as_ref()?;
        let to: BTreeSet<RaftId> = self.voters.iter().flatten().copied().collect();
        let n = self.probes.start_round(now);
        Some(Effect::Probe { term: leading.term, n, to })
    }

    fn probe_ack(&mut self, from: RaftId, term: u64, n: u64, now: Mono) {
        let lease = self.lease();
        let Some(leading) = &mut self.leading else { return };
        let base = self.probes.confirmed().unwrap_or(leading.since);
        if self.probes.ack(from, term, n, &self.voters) && now.since(base) >= lease {
            leading.granting_since = now;
        }
    }

    fn begin(&mut self, node: &NodeId, what: Flight, term: u64) {
        if !self.members.contains_key(node) {
            return;
        }
        if let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) {
            leading.flights.begin(node, what);
        }
    }

    fn end(&mut self, node: &NodeId, what: Flight, term: u64, at: Option<u64>) {
        // The end of an older term's proposal must not be taken for that of one of this term.
        if let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) {
            leading.flights.end(node, what, at);
            leading.flights.settle(self.members_at);
        }
    }

    fn members_applied(&mut self, index: u64, members: VecMap<NodeId, MemberView>, now: Mono) {
        if index < self.members_at {
            return;
        }
        if let Some(leading) = &mut self.leading {
            for (node, member) in &members {
                let before = self.members.get(node);
                if before == Some(member) {
                    continue;
                }
                let seen = leading.seen.entry(node.clone()).or_default();
                if before.is_some_and(|before| before.incarnation != member.incarnation) {
                    *seen = MemberContact::default();
                }
                seen.up_since = Some(now);
            }
            leading.seen.retain(|node, _| members.contains_key(node));
            leading.flights.settle(index);
        }
        self.members_at = index;
        self.members = members;
    }

    fn heartbeat(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
        applied: u64,
        now: Mono,
    ) -> Result<Grant, GrantRefusal> {
        let (is_ready, lease, age) = (self.ready().is_some(), self.lease(), self.quorum_age(now));
        let leading = self.leading.as_mut().ok_or(GrantRefusal::NotLeader)?;
        if !is_ready {
            return Err(GrantRefusal::NotReady);
        }
        let member = self.members.get(node).ok_or(GrantRefusal::Unknown)?;
        if incarnation < member.incarnation {
            return Err(GrantRefusal::Retired { by: member.incarnation });
        }
        if incarnation > member.incarnation {
            return Err(GrantRefusal::Unknown);
        }
        let seen = leading.seen.entry(node.clone()).or_default();
        let applied = seen.heard.map_or(applied, |heard| heard.applied.max(applied));
        seen.heard = Some(LastHeartbeat { at: now, applied });
        match member.status {
            Standing::Up => {}
            Standing::Down => return Err(GrantRefusal::Down),
            Standing::Left => return Err(GrantRefusal::Left),
        }
        if leading.flights.any(node) && !made(Mistake::GrantedDuringMarkDown) {
            return Err(GrantRefusal::InFlight);
        }
        let stale = made(Mistake::StaleLeaderGrants).then_some(Duration::ZERO);
        let quorum_age = stale.or(age).ok_or(GrantRefusal::NoQuorum)?;
        // No later than one lease after the probe: the holder subtracts the quorum age.
        let end = now - quorum_age + granter_wait(lease);
        // Only in a gap between its leases can it have been down, and its actors given to others.
        if seen.granted_until.is_none_or(|until| now >= until) {
            seen.granted_from = self.members_at;
        }
        seen.granted_until = seen.granted_until.max(Some(end));
        let due = leading.apply_deadline.due(self.members_at, now, lease * MAX_APPLY_LAG);
        Ok(Grant { term: leading.term, quorum_age, lease, applied: seen.granted_from.max(due) })
    }

    fn tick(&mut self, now: Mono) -> Vec<Effect> {
        let (age, lease) = (self.ready().and(self.quorum_age(now)), self.lease());
        let Some((leading, age)) = self.leading.as_mut().zip(age) else { return Vec::new() };
        let mut effects = Vec::new();
        for (node, member) in &self.members {
            let due = member.status == Standing::Up && now >= leading.certain_end(node, lease, age);
            if !due || leading.flights.any(node) {
                continue;
            }
            leading.flights.begin(node, Flight::MarkDown);
            let silent = leading.silent(node, now);
            let (node, incarnation, term) = (node.clone(), member.incarnation, leading.term);
            effects.push(Effect::Lapsed { node, incarnation, term, silent });
        }
        effects
    }

    /// The age of the proof that a quorum follows, unless it is too old for a grant.
    fn quorum_age(&self, now: Mono) -> Option<Duration> {
        self.probes.age(self.own, &self.voters, now).filter(|age| *age < self.lease())
    }

    /// Whether a process may be admitted under `node` now. [`Granter::admit`] decides it.
    pub fn admission(&self, node: &NodeId, now: Mono) -> AdmissionDecision {
        let later = AdmissionDecision::NotReady { retry_after: ADMISSION_RETRY };
        let Some(leading) = self.ready().filter(|_| !self.is_closed) else { return later };
        let Some(age) = self.quorum_age(now).filter(|_| leading.flights.len() < MAX_MEMBERS) else {
            return later;
        };
        let last_heard = leading.heard(node).map(|heard| now.since(heard.at));
        if leading.flights.has(node, Flight::Admit) {
            return AdmissionDecision::Wait { retry_after: ADMISSION_RETRY, last_heard };
        }
        let end = match self.members.get(node) {
            Some(_) if made(Mistake::NoWaitAfterElection) && last_heard.is_none() => now,
            Some(member) if member.status == Standing::Up => leading.certain_end(node, self.lease(), age),
            _ => return AdmissionDecision::Free { term: leading.term },
        };
        let retry_after = end.since(now);
        if now >= end {
            AdmissionDecision::Free { term: leading.term }
        } else if now < leading.settled && last_heard.is_none() {
            AdmissionDecision::NotReady { retry_after }
        } else {
            AdmissionDecision::Wait { retry_after, last_heard }
        }
    }

    /// Decides whether a process may be admitted under `node` now. If the answer is `Free`, an
    /// `Admit` is in flight from here on: propose it with that term, and report its [`LeaseInput::End`].
    pub fn admit(&mut self, node: &NodeId, now: Mono) -> AdmissionDecision {
        let admission = self.admission(node, now);
        if let (AdmissionDecision::Free { .. }, Some(leading)) = (admission, &mut self.leading) {
            leading.flights.begin(node, Flight::Admit);
        }
        admission
    }

    /// Ends a cluster that all have left: true if no member is up and nobody is about to be admitted. From then on this
    /// leader admits nobody, so that the last voters may end without leaving a newcomer behind.
    pub fn close(&mut self, now: Mono) -> bool {
        let is_over = || {
            let nobody_comes = self.ready()?.flights.of(Flight::Admit).next().is_none();
            Some(
                nobody_comes
                    && self.members.values().all(|m| m.status != Standing::Up)
                    && self.quorum_age(now).is_some(),
            )
        };
        self.is_closed = self.is_closed || is_over() == Some(true);
        self.is_closed
    }

    /// Goes by what consensus says of its quorum from here on, a mistake.
    #[cfg(feature = "canary")]
    pub fn trust(&mut self, ago: Option<Duration>, now: Mono) {
        self.probes.trust(ago.map(|ago| now - ago));
    }

    /// Whether a quorum certainly followed this leader at `asked` or later, on this peer's clock. It is
    /// what a linearizable read waits for, after [`LeaseInput::AppliedTerm`], and what a restarting voter asks.
    pub fn confirmed_since(&self, asked: Mono) -> bool {
        let lone = is_lone(self.own, &self.voters);
        self.leading.is_some() && (lone || self.probes.confirmed().is_some_and(|sent| sent >= asked))
    }

    /// What this leader last heard from the current incarnation of `node` in this term.
    pub fn heard(&self, node: &NodeId) -> Option<LastHeartbeat> {
        self.leading.as_ref().and_then(|leading| leading.heard(node))
    }

    /// Members whose processes have applied the entry that admitted them, as this leader has heard: they work.
    pub fn at_work(&self) -> BTreeSet<NodeId> {
        let works = |(node, member): (&NodeId, &MemberView)| {
            self.heard(node).is_some_and(|heard| heard.applied >= member.incarnation.0)
        };
        self.members.iter().filter(|member| works(*member)).map(|(node, _)| node.clone()).collect()
    }

    /// Whether anything that ends a right to a lease is in flight.
    #[cfg(feature = "testing")]
    pub fn decides(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.flights.len() > 0)
    }

    /// For how long at least the current incarnation of `node` has been silent: of what was before its own term this
    /// leader knows nothing.
    pub fn silent(&self, node: &NodeId, now: Mono) -> Duration {
        self.leading.as_ref().map_or(Duration::ZERO, |leading| leading.silent(node, now))
    }
}

impl LeaderTerm {
    fn heard(&self, node: &NodeId) -> Option<LastHeartbeat> {
        self.seen.get(node).and_then(|seen| seen.heard)
    }

    fn silent(&self, node: &NodeId, now: Mono) -> Duration {
        let seen = self.seen.get(node);
        // One that has said nothing yet may have come long after this leader.
        let since = seen.and_then(|seen| seen.heard.map(|heard| heard.at).or(seen.up_since));
        now.since(since.unwrap_or(self.since))
    }

    /// From here on the current incarnation of `node` certainly holds no lease, and has had its
    /// chance to ask for one. The first two lines of the maximum are safety; the rest keeps a leader
    /// that was itself away, or a peer that only just came, from being taken for a death.
    fn certain_end(&self, node: &NodeId, lease: Duration, quorum_age: Duration) -> Mono {
        let seen = self.seen.get(node);
        let granted = seen.and_then(|seen| seen.granted_until).unwrap_or_default();
        let safe = self.settled.max(granted);
        let came = seen.and_then(|seen| seen.up_since).map_or(self.since, |up| up + granter_wait(lease));
        // Silence counts only up to the last proof of a quorum. After that, the leader's own link may be at fault.
        let heard = self.heard(node).map_or(self.since, |heard| heard.at + lease / 2 + quorum_age);
        safe.max(self.granting_since + lease).max(came).max(heard)
    }
}
