//! What a leader knows and decides: whether a quorum follows it, who holds a lease, whose has ended.
//!
//! The rules are `protocol/lease`'s. This is their state in a running peer, with the clock and the group that they go
//! by; `peer/leader/term` feeds it, and carries out what it decides.

use futures_util::future::{BoxFuture, FutureExt};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

use crate::clock::{Clock, Mono, millis};
use crate::id::{Incarnation, NodeId, RaftId};
use crate::protocol::command::{Command, Response};
use crate::protocol::delays::{DelayRoster, Delays};
use crate::protocol::lease::{
    AdmissionDecision, Effect, Flight, GrantRefusal, Granter, LeaseInput, MemberView, doubled,
};
use crate::protocol::quorum_probe::is_quorum;
use crate::protocol::state::State;
use crate::raft::{Applied, Consensus, ProposeError, View};
use crate::util::collections::{CollectMap, VecMap};
use crate::util::lock::lock;
use crate::wire::{Heartbeat, HeartbeatAnswer, Probe};

/// What a leader needs of its Raft group. Unit tests have one of their own.
pub(crate) trait Group: Send + Sync {
    fn view(&self) -> View;
    fn applied(&self) -> &Applied;
    /// Whether this voter's vote, as of now or later, still is the given leader's in this term.
    fn follows(&self, term: u64, leader: RaftId) -> bool;
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<(u64, Response), ProposeError>>;
}

impl Group for Consensus {
    fn view(&self) -> View {
        self.view()
    }

    fn applied(&self) -> &Applied {
        self.applied()
    }

    fn follows(&self, term: u64, leader: RaftId) -> bool {
        self.follows(term, leader)
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<(u64, Response), ProposeError>> {
        self.propose(command).boxed()
    }
}

/// See the module.
pub(crate) struct Leadership {
    clock: Arc<dyn Clock>,
    heartbeat: Duration,
    /// Exists while this peer's Raft leads or may come to lead.
    granter: Mutex<Option<Granter>>,
    /// The probe that voters are to answer next, and when it was sent.
    probe: Mutex<Option<(Probe, Mono)>>,
    /// A probe was answered.
    confirmed: Notify,
    /// When each disk last answered a probe.
    answered: Mutex<VecMap<RaftId, Mono>>,
    /// Members whose `MarkUp` is under way.
    marking_up: Mutex<BTreeSet<NodeId>>,
    /// Whether a change of the voters is under way. Another term has another one.
    changes_voters: Mutex<Arc<AtomicBool>>,
    pub(super) roster: Mutex<DelayRoster>,
    lease_doublings: AtomicU8,
}

/// Another length of the lease, which the log is to record.
pub(super) struct LeaseChange {
    doublings: u8,
    term: u64,
}

/// A lease has ended, and the log is to say so.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lapse {
    node: NodeId,
    incarnation: Incarnation,
    term: u64,
    silent_ms: u64,
}

/// What the lease rules say of a process that asks for a node id.
pub(crate) struct LeaseVerdict {
    pub(crate) admission: AdmissionDecision,
    /// Whether this leader has heard the process that has it.
    pub(crate) was_heard: bool,
    /// For how long it has been silent.
    pub(crate) silent: Duration,
}

/// A change of the voters that is under way, until this is dropped.
pub(crate) struct VoterChange(Arc<AtomicBool>);

impl Drop for VoterChange {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Leadership {
    pub(crate) fn new(clock: Arc<dyn Clock>, heartbeat: Duration) -> Self {
        Self {
            clock,
            heartbeat,
            granter: Mutex::default(),
            probe: Mutex::default(),
            confirmed: Notify::new(),
            answered: Mutex::new(VecMap::new()),
            marking_up: Mutex::default(),
            changes_voters: Mutex::default(),
            roster: Mutex::default(),
            lease_doublings: AtomicU8::new(0),
        }
    }

    /// A working member has been heard within this time.
    fn recently(&self) -> Duration {
        doubled(self.heartbeat * 3, self.lease_doublings.load(Ordering::Relaxed))
    }

    /// Forgets all: this peer has another log, or none.
    pub(crate) fn reset(&self) {
        *lock(&self.granter) = None;
    }

    /// Whether this peer has led since it got its log.
    pub(crate) fn has_led(&self) -> bool {
        lock(&self.granter).is_some()
    }

    /// Brings it up to date with what the group says. Cheap when nothing has changed. `lease` counts until the log has
    /// one; `is_current` says whether this is still the group that the peer goes by.
    pub(crate) fn update(
        &self,
        group: &dyn Group,
        lease: Duration,
        is_current: impl FnOnce() -> bool,
    ) -> View {
        // Before the look: several tasks come here, and an older view told after a newer one would
        // bring back voters, or a whole term, that are over.
        let mut slot = lock(&self.granter);
        let view = group.view();
        if !is_current() {
            return view;
        }
        let now = self.clock.now();
        let (settled, doublings, members, index, term) = group.applied().read_at(|s, index, term| {
            let lease = s.cluster.as_ref().map(|(_, settings)| Duration::from_millis(settings.lease_ms));
            (lease, s.extension.lease_doublings, view.leads().then(|| members_of(s)), index, term)
        });
        self.lease_doublings.store(doublings, Ordering::Relaxed);
        if !view.leads() {
            *lock(&self.probe) = None;
            *lock(&self.roster) = DelayRoster::default();
            if let Some(granter) = slot.as_mut() {
                granter.step(LeaseInput::LostLeadership, now);
            }
            return view;
        }
        // Elected before it had applied the cluster's settings, it assumed its own. It has granted nothing yet.
        slot.take_if(|granter| settled.is_some_and(|lease| !granter.has_lease(lease)));
        let granter = slot.get_or_insert_with(|| {
            let mut granter = Granter::new(view.me, settled.unwrap_or(lease));
            granter.step(LeaseInput::RaftStarted, now);
            granter
        });
        granter.step(LeaseInput::Voters(view.configuration.voters.clone()), now);
        granter.step(LeaseInput::LengthApplied(doublings), now);
        granter.step(LeaseInput::BecameLeader { term: view.term }, now);
        if let Some(members) = members {
            granter.step(LeaseInput::MembersApplied { index, members }, now);
        }
        // A later term ends the grants, because its entries may have changed the length of the lease.
        if term >= view.term {
            granter.step(LeaseInput::AppliedTerm { term, index }, now);
        }
        view
    }

    /// Looks whose leases have ended. Each is to be [told to the log](Leadership::mark_down).
    pub(crate) fn lapses(&self) -> Vec<Lapse> {
        let effects = match lock(&self.granter).as_mut() {
            Some(granter) => granter.step(LeaseInput::Tick, self.clock.now()),
            None => return vec![],
        };
        let lapse = |effect| match effect {
            Effect::Lapsed { node, incarnation, term, silent } => {
                Some(Lapse { node, incarnation, term, silent_ms: millis(silent) })
            }
            _ => None,
        };
        effects.into_iter().filter_map(lapse).collect()
    }

    /// Tells the log that a lease has ended. That peer gets no grant meanwhile.
    pub(crate) async fn mark_down(&self, group: &dyn Group, lapse: Lapse) {
        let Lapse { node, incarnation, term, silent_ms } = lapse;
        let outcome =
            group.propose(Command::MarkDown { node: node.clone(), incarnation, term, silent_ms }).await;
        // A leader that has been deposed hears nobody, and its proposals fail.
        if outcome.is_ok() {
            crate::warn!(%node, incarnation = incarnation.0, silent_ms, "a peer's lease has expired: marking it down");
        }
        self.end_flight(node, Flight::MarkDown, term, &outcome);
    }

    /// The lease should be doubled this often. Returns what to [tell the log](Leadership::change_lease) now.
    pub(super) fn want_lease(&self, doublings: u8) -> Option<LeaseChange> {
        match lock(&self.granter)
            .as_mut()?
            .step(LeaseInput::LengthWanted(doublings), self.clock.now())
            .pop()?
        {
            Effect::RecordLength { doublings, term } => Some(LeaseChange { doublings, term }),
            _ => None,
        }
    }

    pub(super) async fn change_lease(&self, group: &dyn Group, LeaseChange { doublings, term }: LeaseChange) {
        match group.propose(Command::ScaleLease { doublings, term }).await {
            Ok((_, Response::Done)) => {
                crate::info!(factor = 1 << doublings, "the lease has been adapted to the members' delays");
            }
            Err(ProposeError::Unknown | ProposeError::Stopped(_)) => {}
            Ok(_) | Err(_) => {
                let refused = LeaseInput::LengthRefused { term };
                drop(lock(&self.granter).as_mut().map(|granter| granter.step(refused, self.clock.now())));
            }
        }
    }

    /// Whether a member is alive, but gets no grants because they would arrive too late.
    pub(crate) fn refuses(&self, node: &NodeId) -> bool {
        lock(&self.roster).refuses(node)
    }

    /// A proposal about a node has come to an end. If its outcome is unknown, that node gets no grant for as long as
    /// this term lasts.
    pub(crate) fn end_flight(
        &self,
        node: NodeId,
        what: Flight,
        term: u64,
        outcome: &Result<(u64, Response), ProposeError>,
    ) {
        let at = match outcome {
            Ok((index, _)) => Some(*index),
            Err(ProposeError::NotLeader | ProposeError::TooLong | ProposeError::AboveLevel) => None,
            Err(ProposeError::Unknown | ProposeError::Stopped(_)) => return,
        };
        if let Some(granter) = lock(&self.granter).as_mut() {
            granter.step(LeaseInput::End { node, what, term, at }, self.clock.now());
        }
    }

    /// Whether a process may have a node id. If so, a proposal about it has begun. None if this peer never led.
    pub(crate) fn admit(&self, node: &NodeId) -> Option<LeaseVerdict> {
        let (mut granter, now) = (lock(&self.granter), self.clock.now());
        let granter = granter.as_mut()?;
        let admission = granter.admit(node, now);
        Some(LeaseVerdict {
            admission,
            was_heard: granter.heard(node).is_some(),
            silent: granter.silent(node, now),
        })
    }

    /// Ends an admission that [`Leadership::admit`] has allowed, but that is not proposed.
    pub(crate) fn cancel_admission(&self, node: NodeId, term: u64) {
        if let Some(granter) = lock(&self.granter).as_mut() {
            granter.step(LeaseInput::End { node, what: Flight::Admit, term, at: None }, self.clock.now());
        }
    }

    /// What [`Leadership::admit`] would decide, without beginning a proposal.
    pub(crate) fn admission(&self, node: &NodeId) -> Option<AdmissionDecision> {
        lock(&self.granter).as_ref().map(|granter| granter.admission(node, self.clock.now()))
    }

    /// Ends a cluster that all have left: from then on nobody is admitted here. False while somebody is up, or comes.
    pub(crate) fn close(&self) -> bool {
        lock(&self.granter).as_mut().is_some_and(|granter| granter.close(self.clock.now()))
    }

    /// Whether a node's process was heard within the last few heartbeats.
    pub(crate) fn hears(&self, node: &NodeId) -> bool {
        let heard = lock(&self.granter).as_ref().and_then(|granter| granter.heard(node));
        heard.is_some_and(|heard| self.clock.now().since(heard.at) < self.recently())
    }

    /// Whether a heartbeat of a node's process has arrived at this moment or later.
    pub(crate) fn has_heard_since(&self, node: &NodeId, moment: Mono) -> bool {
        let heard = lock(&self.granter).as_ref().and_then(|granter| granter.heard(node));
        heard.is_some_and(|heard| heard.at >= moment)
    }

    /// See [`Granter::at_work`].
    pub(crate) fn at_work(&self) -> BTreeSet<NodeId> {
        lock(&self.granter).as_ref().map(Granter::at_work).unwrap_or_default()
    }

    /// Whether anything is proposed about a node whose outcome is not known.
    #[cfg(feature = "testing")]
    pub(crate) fn decides(&self) -> bool {
        lock(&self.granter).as_ref().is_some_and(Granter::decides)
    }

    /// Answers a heartbeat: with a lease, maybe, and with a probe for a voter.
    pub(crate) fn answer(
        &self,
        heartbeat: Heartbeat,
        follows: impl Fn(u64, RaftId) -> bool,
    ) -> HeartbeatAnswer {
        let Heartbeat { node, incarnation, raft_id, seq, applied, ack, extension, .. } = heartbeat;
        let now = self.clock.now();
        let mut granter = lock(&self.granter);
        let Some(granter) = granter.as_mut() else {
            let lease = Err(GrantRefusal::NotLeader);
            return HeartbeatAnswer { lease, probe: None, extension: Default::default() };
        };
        if let Some((term, n)) = ack {
            lock(&self.answered).insert(raft_id, now);
            granter.step(LeaseInput::ProbeAck { from: raft_id, term, n }, now);
        }
        // A peer without the log cannot know whether it may send its figures.
        let delays =
            Delays { is_new: extension.delays.is_new || applied < incarnation.0, ..extension.delays };
        let effects = match lock(&self.roster).hear(&node, delays, now) {
            true => granter.step(LeaseInput::Heartbeat { node, incarnation, seq, applied }, now),
            false => vec![],
        };
        let lease = effects.into_iter().find_map(|effect| match effect {
            Effect::Grant { grant, .. } => Some(Ok(grant)),
            Effect::Refuse { reason, .. } => Some(Err(reason)),
            _ => None,
        });
        let probe = self.fresh_probe(granter, follows);
        let lease = lease.unwrap_or(Err(GrantRefusal::NotReady));
        HeartbeatAnswer { lease, probe, extension: Default::default() }
    }

    /// Goes by what consensus says of its quorum from here on, a mistake.
    #[cfg(feature = "canary")]
    pub(crate) fn trust(&self, acked: Option<Duration>) {
        if let Some(granter) = lock(&self.granter).as_mut() {
            granter.trust(acked, self.clock.now());
        }
    }

    /// Whether a quorum surely followed this leader at a moment or later.
    pub(crate) fn is_followed(&self, since: Mono) -> bool {
        lock(&self.granter).as_ref().is_some_and(|granter| granter.confirmed_since(since))
    }

    /// Whether one did within the last few heartbeats.
    pub(crate) fn is_followed_now(&self) -> bool {
        self.is_followed(self.clock.now() - self.recently())
    }

    /// Whether `disk` votes, and the other voters that answered within the last few heartbeats are not a quorum.
    pub(crate) fn needs_vote_of(&self, disk: RaftId, view: &View) -> bool {
        let now = self.clock.now();
        let mut others = BTreeSet::from([view.me]);
        for (voter, at) in lock(&self.answered).iter() {
            if now.since(*at) < self.recently() {
                others.insert(*voter);
            }
        }
        others.remove(&disk);
        view.configuration.votes(disk) && !is_quorum(&view.configuration.voters, &others)
    }

    /// Waits until a quorum is known to have followed this leader at a moment or later.
    pub(crate) async fn followed_since(&self, asked: Mono) {
        loop {
            let answered = self.confirmed.notified();
            if self.is_followed(asked) {
                return;
            }
            answered.await;
        }
    }

    /// Begins a round of probes. Voters answer with their next heartbeats, or when they are asked at once: who those
    /// are.
    pub(crate) fn start_probe(&self, group: &dyn Group) -> Option<(Probe, BTreeSet<RaftId>)> {
        let View { me, configuration, .. } = group.view();
        lock(&self.answered).retain(|disk, _| configuration.votes(*disk));
        let follows = |term, leader| group.follows(term, leader);
        let round = lock(&self.granter).as_mut().and_then(|it| self.open_round(it, follows, me));
        let (probe, mut to) = round?;
        self.confirmed.notify_waiters();
        to.remove(&me);
        Some((probe, to))
    }

    /// A voter has answered a probe: its vote was this leader's then.
    pub(crate) fn credit_probe(&self, from: RaftId, probe: Probe) {
        lock(&self.answered).insert(from, self.clock.now());
        if let Some(granter) = lock(&self.granter).as_mut() {
            granter.step(LeaseInput::ProbeAck { from, term: probe.term, n: probe.n }, self.clock.now());
        }
        self.confirmed.notify_waiters();
    }

    /// Opens a probe round that counts from now on, and whom to ask.
    fn open_round(
        &self,
        granter: &mut Granter,
        follows: impl Fn(u64, RaftId) -> bool,
        me: RaftId,
    ) -> Option<(Probe, BTreeSet<RaftId>)> {
        let now = self.clock.now();
        let Some(Effect::Probe { term, n, to }) = granter.step(LeaseInput::ProbeStart, now).pop() else {
            return None;
        };
        let probe = Probe { term, n, leader: me };
        *lock(&self.probe) = Some((probe, now));
        if follows(term, me) {
            granter.step(LeaseInput::ProbeAck { from: me, term, n }, self.clock.now());
        }
        Some((probe, to))
    }

    /// What a voter is to answer with its next heartbeat. That answer is a proof as old as the probe, so an old probe
    /// will not do.
    fn fresh_probe(&self, granter: &mut Granter, follows: impl Fn(u64, RaftId) -> bool) -> Option<Probe> {
        let (probe, sent) = (*lock(&self.probe))?;
        if self.clock.now().since(sent) < self.heartbeat / 8 {
            return Some(probe);
        }
        let round = self.open_round(granter, follows, probe.leader);
        Some(round.map_or(probe, |(fresh, _)| fresh))
    }

    /// Whether a member is to be marked up by the caller, who then says when [that is over](Leadership::marked_up).
    pub(crate) fn begin_mark_up(&self, node: &NodeId) -> bool {
        lock(&self.marking_up).insert(node.clone())
    }

    pub(crate) fn marked_up(&self, node: &NodeId) {
        lock(&self.marking_up).remove(node);
    }

    /// Another term has begun: no change of the voters is under way in it.
    pub(crate) fn begin_term(&self) {
        *lock(&self.changes_voters) = Arc::default();
    }

    /// Begins a change of the voters, unless one is under way.
    pub(crate) fn begin_voter_change(&self) -> Option<VoterChange> {
        let changing = lock(&self.changes_voters).clone();
        (!changing.swap(true, Ordering::SeqCst)).then(|| VoterChange(changing))
    }

    pub(crate) fn is_changing_voters(&self) -> bool {
        lock(&self.changes_voters).load(Ordering::SeqCst)
    }
}

fn members_of(state: &State) -> VecMap<NodeId, MemberView> {
    let view = |(node, m): (&NodeId, &crate::protocol::state::Member)| {
        (node.clone(), MemberView { incarnation: m.incarnation, status: m.standing })
    };
    state.members.iter().map(view).collect_map()
}

#[cfg(test)]
#[path = "leadership_tests.rs"]
mod tests;
