//! Keeps this peer's lease: a heartbeat per interval, and some at once to a new leader; around a cut link if need be.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::timeout;

use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::id::{Incarnation, NodeId};
use crate::peer::hosting::start_summary::ToldStarts;
use crate::peer::own_process::disk_health::DiskWatch;
use crate::peer::own_process::problems::unreached;
use crate::peer::own_process::shared_blockers::carries_blockers;
use crate::peer::rpc::client::in_turn;
use crate::peer::shared::Shared;
use crate::protocol::delays::Delays;
use crate::protocol::lease::{GrantRefusal, PeerInput};
use crate::protocol::level::Level;
use crate::protocol::state::{Standing, State};
use crate::raft::Consensus;
use crate::transport::Lane;
use crate::util::lock::lock;
use crate::wire::{Answer, Heartbeat, HeartbeatAnswer, HeartbeatExtension, Probe, Request};

/// Heartbeats to a new leader that do not wait for their turn, after the first.
const EARLY_HEARTBEATS: u32 = 4;
/// A new process that has not applied its own admission after this many lease lengths is reported as unreached.
const UNREACHED_LEASES: u32 = 5;

impl Shared {
    /// Sends heartbeats for as long as this peer runs.
    pub(crate) async fn keep_lease(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(self.own.timing.heartbeat);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let mut early = 0;
        let (mut disk, mut told) = (DiskWatch::default(), ToldStarts::default());
        for seq in 1.. {
            let is_tick = tokio::select! {
                biased;
                _ = ticks.tick() => true,
                // A new leader cannot grant at once, and what the old one granted runs out meanwhile.
                () = self.leader.succession.notified() => {
                    let leads = self.own.consensus().is_some_and(|consensus| consensus.leads());
                    lock(&self.own.slowness.meter).change_leader(leads);
                    early = EARLY_HEARTBEATS;
                    false
                }
                () = tokio::time::sleep(self.own.timing.heartbeat / 8), if early > 0 => {
                    early -= 1;
                    false
                }
            };
            if self.own.is_stopped() || self.own.phase.borrow().is_over() {
                return;
            }
            if let Some([recovered, moved]) = self.hosting.start_summary.news(&mut told, self.own.now()) {
                crate::info!(node = %self.own.node, recovered, moved, "started more actors on this peer");
            }
            self.gate.note();
            let can_save = self.can_save(&mut disk);
            if is_tick {
                self.measure(&disk);
            }
            // What an actor does here could not be saved: better another peer runs it, and another disk has the copies.
            if !can_save || self.is_cut_off_from_store() {
                continue;
            }
            // One that hangs must not hold up the next one.
            let shared = self.clone();
            self.own.spawn(async move { shared.beat(seq).await });
        }
    }

    async fn beat(self: Arc<Self>, seq: u64) {
        let (Some(consensus), Some(admission)) = (self.own.consensus(), self.own.admission()) else { return };
        let (applied, level) = consensus.applied().read_at(|s, index, _| {
            self.own.slowness.set_lease_doublings(s.extension.lease_doublings);
            (index, s.extension.level)
        });
        let is_sent = |it: &Delays| level >= Level::DEPARTURES && it.are_relevant(self.own.timing.heartbeat);
        let delays = Some(self.own.slowness.own()).filter(is_sent).unwrap_or_default();
        let disk_is_full = level >= Level::DEPARTURES && self.disks.is_full.load(Ordering::Relaxed);
        let unreachable = if level >= Level::DEPARTURES { self.rpc.blocked_links.own() } else { vec![] };
        let problem = self.own.problems.own().filter(|_| level >= Level::DEPARTURES);
        // A wait for the lease is over by the time the leader accepts this heartbeat.
        let shares_blockers = level >= Level::DEPARTURES && carries_blockers(seq) && self.gate.is_open();
        let blockers = if shares_blockers { self.own_blockers() } else { vec![] };
        let heartbeat = Heartbeat {
            node: self.own.node.clone(),
            incarnation: admission.incarnation,
            raft_id: admission.raft_id,
            seq,
            applied,
            ack: self.standing_probe(&consensus),
            load: self.hosting.host.places().try_into().unwrap_or(u32::MAX),
            extension: HeartbeatExtension { disk_is_full, unreachable, problem, blockers, delays },
        };
        // The lease counts from here: before the first byte leaves.
        lock(&self.lease).step(PeerInput::Sent { seq, now: self.own.now() });
        let answer = self.deliver_heartbeat(&consensus, heartbeat).await;
        if let Some(answer) = answer {
            self.on_heartbeat_answer(seq, answer);
        }
    }

    /// The newest probe, if this voter's vote still is that leader's.
    fn standing_probe(&self, consensus: &Consensus) -> Option<(u64, u64)> {
        let probe = (*lock(&self.probe))?;
        consensus.follows(probe.term, probe.leader).then_some((probe.term, probe.n))
    }

    async fn deliver_heartbeat(
        self: &Arc<Self>,
        consensus: &Consensus,
        heartbeat: Heartbeat,
    ) -> Option<HeartbeatAnswer> {
        let seq = heartbeat.seq;
        if consensus.leads() && !consensus.knows_other_leader() {
            let answer = self.on_heartbeat(heartbeat.clone());
            self.leader.mark_up(heartbeat.node.clone(), heartbeat.incarnation);
            // It hears of a successor from those whom it sends the log. They may be gone, or it may send none any more
            // because it has handed over.
            if matches!(answer.lease, Err(GrantRefusal::NoQuorum)) && !self.gate.is_open() {
                let (shared, request) = (self.clone(), Request::Heartbeat(heartbeat));
                self.own.spawn(async move { shared.look_for_leader(seq, &request).await });
            }
            return Some(answer);
        }
        let request = Request::Heartbeat(heartbeat);
        let Some(leader) = consensus.newest_leader() else {
            // Nobody leads; or this process was replaced before it ever heard of a leader. Whoever knows that
            // refuses to talk to it, and says so.
            self.look_for_leader(seq, &request).await;
            return None;
        };
        let sent = self.own.running_time();
        // A grant counts from the sending, so a late one is safe. Even an expired one measures the round trip.
        let mut asked = pin!(self.rpc.ask_disk(leader, request.clone(), self.own.longest_round_trip()));
        let early = timeout(self.own.answer_timeout(), &mut asked).await.ok();
        let is_leader = |answer: &HeartbeatAnswer| !matches!(answer.lease, Err(GrantRefusal::NotLeader));
        // The next leader makes itself known with the log, and sends none to who is down and outside the configuration.
        // This peer cannot tell whether it is: it may have been voted out while it was cut off.
        if !matches!(&early, Some(Ok(Answer::Heartbeat(answer))) if is_leader(answer)) && !self.gate.is_open()
        {
            let shared = self.clone();
            self.own.spawn(async move { shared.look_for_leader(seq, &request).await });
        }
        let answer = match early {
            Some(answer) => answer,
            None => asked.await,
        };
        let answer =
            answer.inspect_err(|e| crate::debug!(node = %self.own.node, %e, "no answer to a heartbeat"));
        let Ok(Answer::Heartbeat(mut answer)) = answer else { return None };
        if is_leader(&answer) && consensus.newest_leader() == Some(leader) {
            let took = self.own.running_time().since(sent);
            lock(&self.own.slowness.meter).note_round_trip(took, true);
            self.own.slowness.set_slow_members(std::mem::take(&mut answer.extension.slow));
        }
        Some(answer)
    }

    /// Sends a heartbeat to another peer each time. If need be, that one passes it on to the leader, which marks this
    /// peer up and sends it the log.
    async fn look_for_leader(&self, seq: u64, heartbeat: &Request) {
        if let Some(dest) = in_turn(&self.whom_to_ask(), seq) {
            drop(self.rpc.ask(dest, heartbeat, Lane::Control, self.own.answer_timeout()).await);
        }
    }

    fn on_heartbeat_answer(&self, seq: u64, answer: HeartbeatAnswer) {
        if let Some(why) = answer.extension.unsupported_level.and_then(|level| self.software.is_below(level))
        {
            return self.fail(why);
        }
        self.note_leader_reaches_store(answer.extension.reaches_store);
        if answer.lease.is_ok() {
            *lock(&self.disks.full) = answer.extension.full_disks;
            self.rpc.blocked_links.set_cluster(answer.extension.blocked_links);
            self.own.problems.set_members(answer.extension.problems);
            if carries_blockers(seq) {
                lock(&self.own.shared_blockers).set_from_leader(answer.extension.blockers, self.own.now());
            }
        }
        if let Some(probe) = answer.probe {
            let mut newest = lock(&self.probe);
            if newest.is_none_or(|p| (p.term, p.n) < (probe.term, probe.n)) {
                *newest = Some(probe);
            }
        }
        let is_unknown = matches!(answer.lease, Err(GrantRefusal::Unknown));
        let since = self.note_unknown(is_unknown);
        match answer.lease {
            // A leader that is new may not have applied its admission yet.
            Err(GrantRefusal::Unknown)
                if since.is_some_and(|since| self.own.now().since(since) > self.own.lease() * 5) =>
            {
                self.fail("the cluster has forgotten this node; restart it to join as a new member");
            }
            Ok(grant) => {
                if made(Mistake::LeaseFromReceipt) {
                    self.gate.extend(self.own.now() + grant.lease);
                }
                self.step_lease(PeerInput::Granted { seq, grant });
            }
            Err(GrantRefusal::Retired { by }) => self.retire(by),
            Err(why) => {
                if matches!(why, GrantRefusal::Down | GrantRefusal::InFlight) {
                    // This lease has certainly ended, whatever the clock here says: it stood still while a virtual
                    // machine was paused.
                    self.gate.close();
                }
                crate::debug!(node = %self.own.node, ?why, "the lease was not granted");
            }
        }
    }

    /// Since when leaders have not known this process.
    fn note_unknown(&self, is_unknown: bool) -> Option<Mono> {
        let mut since = lock(&self.unknown_since);
        *since = is_unknown.then(|| since.unwrap_or_else(|| self.own.now()));
        *since
    }

    /// Advances this peer's own view of its lease, and lets its actors run that long.
    pub(crate) fn step_lease(&self, input: PeerInput) {
        let fence_end = self.fence_end();
        if let Some(until) = lock(&self.lease).step(input) {
            self.gate.extend(fence_end.map_or(until, |end| end.min(until)));
        }
    }

    /// The leader's answer to a heartbeat.
    pub(crate) fn on_heartbeat(self: &Shared, mut heartbeat: Heartbeat) -> HeartbeatAnswer {
        #[cfg(feature = "canary")]
        if made(Mistake::AgeOfConsensusTrusted) {
            let acked = self.own.consensus().and_then(|consensus| consensus.last_quorum_acked());
            self.leader.leadership.trust(acked);
        }
        let follows =
            |term, leader| self.own.consensus().is_some_and(|consensus| consensus.follows(term, leader));
        let (node, is_full) = (heartbeat.node.clone(), heartbeat.extension.disk_is_full);
        let unreachable = std::mem::take(&mut heartbeat.extension.unreachable);
        let blockers =
            carries_blockers(heartbeat.seq).then(|| std::mem::take(&mut heartbeat.extension.blockers));
        let problem = self.problem_in(&heartbeat);
        let unsupported_level = self.own.state(|s| s.level_above(&node, heartbeat.incarnation)).flatten();
        let mut answer = self.leader.leadership.answer(heartbeat, follows);
        answer.extension.unsupported_level = unsupported_level;
        answer.extension.reaches_store = self.reaches_store();
        if self.own.state(|s| s.extension.level >= Level::DEPARTURES) == Some(true) {
            answer.extension.slow = self.own.slowness.slow_members();
        }
        if answer.lease.is_ok() {
            answer.extension.blocked_links = self.rpc.note_blocked_links(&node, unreachable);
            let is_up =
                |s: &State, node: &NodeId| s.members.get(node).is_some_and(|m| m.standing == Standing::Up);
            answer.extension.problems = self
                .own
                .problems
                .exchange(&node, problem, |node| self.own.state(|s| is_up(s, node)) == Some(true));
            if let Some(blockers) = blockers {
                self.own.state(|s| lock(&self.own.shared_blockers).retain_members(|node| is_up(s, node)));
                answer.extension.blockers =
                    lock(&self.own.shared_blockers).exchange(&node, blockers, self.own.now());
            }
            answer.extension.full_disks = self.note_disk(node, is_full);
        }
        answer
    }

    /// The problem of a heartbeat's sender. A peer that receives no log cannot know whether the cluster's level lets it
    /// report one, so the leader infers that case.
    fn problem_in(&self, heartbeat: &Heartbeat) -> Option<String> {
        let admitted_at = heartbeat.incarnation.0;
        if heartbeat.applied >= admitted_at {
            return heartbeat.extension.problem.clone();
        }
        let age = self.downtime.age(admitted_at, self.own.now());
        if age.is_some_and(|age| age < self.own.lease() * UNREACHED_LEASES) {
            return None;
        }
        let addr = |s: &State| {
            let member = s.members.get(&heartbeat.node).filter(|_| s.extension.level >= Level::DEPARTURES);
            member.map(|m| m.addr)
        };
        self.own.state(addr).flatten().map(unreached)
    }

    /// All members whose disks are full, with what one of them has just said to its leader.
    fn note_disk(&self, node: NodeId, is_full: bool) -> BTreeSet<NodeId> {
        let mut full = lock(&self.disks.full);
        if is_full {
            full.insert(node);
        } else {
            full.remove(&node);
        }
        if !full.is_empty() {
            // Who is gone says nothing any more.
            self.own.state(|s| {
                full.retain(|node| s.members.get(node).is_some_and(|m| m.standing == Standing::Up))
            });
        }
        full.clone()
    }

    /// A voter's answer to an urgent probe.
    pub(crate) fn on_probe(&self, probe: Probe) -> bool {
        self.own.consensus().is_some_and(|consensus| consensus.follows(probe.term, probe.leader))
    }

    /// Whether a message about a node comes from its newest process, as far as is known here.
    pub(crate) fn newer_than(&self, node: &NodeId, incarnation: Incarnation) -> Option<Incarnation> {
        self.own
            .state(|s| s.members.get(node).map(|m| m.incarnation))
            .flatten()
            .filter(|newest| *newest > incarnation)
    }
}
