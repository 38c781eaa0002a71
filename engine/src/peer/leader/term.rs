//! What a leader does: proves that a quorum follows it, grants leases, notices lapses, keeps the
//! Raft configuration and the number of copies as they should be.

use std::sync::Arc;

use crate::id::{Incarnation, NodeId, RaftId};
use crate::peer::leader::tasks::LeaderTasks;
use crate::peer::leader::{Leader, NotLeading};
use crate::protocol::command::Command;
use crate::protocol::quorum_probe::is_quorum;
use crate::protocol::state::Standing;
use crate::raft::{Consensus, View};
use crate::wire::{Answer, Probe, Request};

impl Leader {
    /// Runs beside consensus for as long as that does. An error is why it has stopped by itself.
    pub(crate) async fn run(self: Arc<Self>, consensus: Consensus) -> Result<(), String> {
        let mut ticks = tokio::time::interval(self.own.timing.heartbeat);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let mut views = consensus.watch_view();
        let mut applied = consensus.applied().watch();
        let mut tasks = LeaderTasks::default();
        let (mut leads, mut leader, mut is_first) = (false, None, true);
        loop {
            let tick = tokio::select! {
                biased;
                // A lone voter may have been elected before this task has started, and its view then never changes.
                () = std::future::ready(()), if std::mem::take(&mut is_first) => false,
                _ = ticks.tick(), if leads => true,
                alive = views.changed() => { if !alive { return Ok(()) } false }
                alive = applied.changed() => {
                    if alive.is_err() { return Ok(()) }
                    // Who never led has nobody to tell; that changes with the view.
                    if !self.leadership.has_led() { continue }
                    false
                }
            };
            let view = self.update_leadership(&consensus);
            if !self.own.goes_by(&consensus) {
                // Its log was discarded: another one takes its place.
                return Ok(());
            }
            if let Some(why) = &view.stopped {
                return Err(format!("consensus has stopped: {why}"));
            }
            leads = view.leads();
            let before = std::mem::replace(&mut leader, view.leader.map(|leader| (view.term, leader)));
            if leader.is_some() && leader != before {
                self.succession.notify_one();
            }
            if tick && leads && !consensus.knows_other_leader() {
                // Voters answer with their next heartbeats. If the proof of leadership is getting old (or there is none
                // yet), they are asked at once.
                self.start_probe(&consensus, !self.leadership.is_followed_now());
                self.mark_down_lapsed(&consensus);
                tasks.due(&self, &consensus, &view);
            }
        }
    }

    fn update_leadership(&self, consensus: &Consensus) -> View {
        self.leadership.update(consensus, self.own.timing.lease, || self.own.goes_by(consensus))
    }

    fn mark_down_lapsed(self: &Arc<Self>, consensus: &Consensus) {
        for lapse in self.leadership.lapses() {
            let (leader, consensus) = (self.clone(), consensus.clone());
            self.own.spawn(async move { leader.leadership.mark_down(&consensus, lapse).await });
        }
    }

    /// A member that was marked down is heard of again, and nobody took its place.
    pub(crate) fn mark_up(self: &Arc<Self>, node: NodeId, incarnation: Incarnation) {
        let Some(consensus) = self.own.consensus().filter(|_| self.is_down(&node, incarnation)) else {
            return;
        };
        let view = consensus.view();
        if !view.leads() || self.leadership.refuses(&node) || !self.leadership.begin_mark_up(&node) {
            return;
        }
        let leader = self.clone();
        self.own.spawn(async move {
            let command = Command::MarkUp { node: node.clone(), incarnation, term: view.term };
            drop(consensus.propose(command).await);
            leader.leadership.marked_up(&node);
        });
    }

    fn start_probe(self: &Arc<Self>, consensus: &Consensus, urgent: bool) {
        let Some((probe, to)) = self.leadership.start_probe(consensus) else { return };
        for voter in to.into_iter().filter(|_| urgent) {
            let leader = self.clone();
            self.own.spawn(async move { leader.probe_voter(voter, probe).await });
        }
    }

    async fn probe_voter(self: Arc<Self>, voter: RaftId, probe: Probe) {
        let answer = self.rpc.ask_disk(voter, Request::Probe(probe), self.own.lease() * 2).await;
        if matches!(answer, Ok(Answer::Probe(true))) {
            self.leadership.credit_probe(voter, probe);
        }
    }

    /// Whether a quorum has recently sent heartbeats.
    pub(crate) fn hears_quorum(&self, view: &View) -> bool {
        let voters = view.configuration.voters.iter().flatten().copied();
        let heard =
            voters.filter(|disk| self.own.node_of(*disk).is_some_and(|node| self.leadership.hears(&node)));
        is_quorum(&view.configuration.voters, &heard.collect())
    }

    /// Asks all voters whether they follow this leader.
    pub(crate) fn ask_for_proof(self: &Arc<Self>, consensus: &Consensus) -> Result<(), NotLeading> {
        if !self.update_leadership(consensus).leads() {
            return Err(NotLeading);
        }
        self.start_probe(consensus, true);
        Ok(())
    }

    /// Whether a member was marked down and nobody replaced it: it may be marked up again.
    fn is_down(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.own
            .state(|s| {
                s.members
                    .get(node)
                    .is_some_and(|m| m.incarnation == incarnation && m.standing == Standing::Down)
            })
            .unwrap_or(false)
    }
}
