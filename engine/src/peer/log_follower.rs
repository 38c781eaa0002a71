//! Reacts to what the log has decided.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::id::{ActorId, Incarnation, NodeId};
use crate::limits::LINES_PER_TURN;
use crate::peer::shared::Shared;
use crate::protocol::event::Event;
use crate::protocol::lease::PeerInput;
use crate::protocol::state::{Standing, State};
use crate::raft::{Consensus, View};
use crate::util::collections::CollectMap;
use crate::util::lock::lock;

impl Shared {
    /// Runs beside consensus for as long as that does.
    pub(super) async fn follow(self: Arc<Self>, consensus: Consensus) {
        let mut applied = consensus.applied().watch();
        let mut views = consensus.watch_view();
        let mut leader = None;
        let mut seen = BTreeMap::new();
        let mut another_view = true;
        loop {
            // Read first: what is noted then covers every entry up to it, and maybe more.
            let index = *applied.borrow_and_update();
            self.downtime.note_applied(index, self.own.now());
            let changes = consensus.applied().take_changes();
            if changes.members || another_view {
                self.note_leader(&consensus.view(), &mut leader);
            }
            if changes.members {
                self.note_members(&mut seen);
                self.note_gone();
            }
            if let Some(me) = self.own.incarnation() {
                self.calls.dead_actors.note_events(&changes.events, index, me);
            }
            for (at, event) in changes.events {
                // What happened before this process came is no news to its user.
                if self.own.incarnation().is_some_and(|mine| at >= mine.0) {
                    self.own.emit(event);
                }
            }
            let one_is_displaced = self.reconcile_in_turns(&changes.actors).await;
            // After that: a lease must not extend what one of these entries has ended here.
            self.step_lease(PeerInput::Applied { index });
            if changes.members || one_is_displaced {
                self.hosting.displaced.notify_one();
            }
            if changes.members || !changes.actors.is_empty() {
                self.hosting.actor_watchers.notify(&changes.actors, changes.members);
                self.checkpoints.note_changed(changes.actors).await;
            }
            if changes.members || !changes.sessions.is_empty() {
                self.session_watchers.notify(&changes.sessions, changes.members);
            }
            another_view = tokio::select! {
                biased;
                alive = views.changed() => { if !alive { return } true }
                changed = applied.changed() => { if changed.is_err() { return } false }
            };
        }
    }

    /// Reports another leader, once its name is known here.
    fn note_leader(&self, view: &View, before: &mut Option<NodeId>) {
        let leader = view.leader.and_then(|disk| self.own.node_of(disk));
        if *before == leader || (leader.is_none() && view.leader.is_some()) {
            return;
        }
        before.clone_from(&leader);
        // That there is none is known soon, or told by who looks whether there can be one.
        if let Some(leader) = &leader {
            crate::info!(node = %self.own.node, %leader, term = view.term, "leader changed");
        }
        self.own.emit(Event::LeaderChanged { leader, term: view.term });
    }

    /// Has what runs here follow the directory. A snapshot changes all actors at once, and heartbeats get their turn in
    /// between. Whether one of these actors could run here, its home, and does not.
    async fn reconcile_in_turns(&self, actors: &BTreeSet<ActorId>) -> bool {
        let (mut rest, mut one_is_displaced) = (actors.iter(), false);
        loop {
            let some: Vec<&ActorId> = rest.by_ref().take(LINES_PER_TURN).collect();
            self.hosting.reconcile(some.iter().copied());
            one_is_displaced = one_is_displaced || self.is_one_displaced(&some);
            if some.len() < LINES_PER_TURN {
                return one_is_displaced;
            }
            tokio::task::yield_now().await;
        }
    }

    fn is_one_displaced(&self, actors: &[&ActorId]) -> bool {
        let away = |s: &State, id: &ActorId| {
            s.actors
                .line(id)
                .is_some_and(|a| a.home == self.own.node.as_str() && s.displaced_host(&a).is_some())
        };
        self.own.state(|s| actors.iter().any(|id| away(s, id))) == Some(true)
    }

    /// Remembers since when who is gone.
    fn note_gone(&self) {
        let look = |s: &State| {
            let (up, away): (Vec<_>, Vec<_>) =
                s.members.iter().partition(|(_, member)| member.standing == Standing::Up);
            let up: BTreeSet<Incarnation> = up.into_iter().map(|(_, member)| member.incarnation).collect();
            let away =
                away.into_iter().map(|(node, member)| (node.clone(), member.incarnation)).collect_map();
            (up, away, s.gone_with_sessions())
        };
        let Some((up, away, others)) = self.own.state(look) else { return };
        // Before it has applied its own admission, what it applies is older than what it was told then.
        if self.own.incarnation().is_some_and(|mine| up.contains(&mine)) {
            self.downtime.note_running(up);
        }
        self.downtime.note_gone(away, others, self.own.now());
        let now = self.own.now();
        let down_for = |node: &NodeId| self.downtime.away_for(node, now).unwrap_or_default();
        let observed_at = self.gate.is_open().then_some(now);
        self.own.state(|s| lock(&self.own.slowness.silences).note_members(s, down_for, observed_at));
    }

    /// Invariant 2: once a newer process of a node is admitted, the older one's connections end.
    fn note_members(&self, seen: &mut BTreeMap<NodeId, Incarnation>) {
        let members: Vec<(NodeId, Incarnation)> = self
            .own
            .state(|s| s.members.iter().map(|(n, m)| (n.clone(), m.incarnation)).collect())
            .unwrap_or_default();
        for (node, incarnation) in members {
            if seen.insert(node.clone(), incarnation) == Some(incarnation) {
                continue;
            }
            self.forget_learned(&node);
            self.resume_replication(&node, incarnation);
            if node == self.own.node && self.own.incarnation().is_some_and(|mine| mine < incarnation) {
                self.retire(incarnation);
            } else if let Some(transport) = self.rpc.transport() {
                // Of its own node too: this may be the newer one.
                transport.close_older(&node, incarnation);
            }
        }
    }

    /// A voter that has restarted gets its actors back soon, so it must not lag behind the log.
    fn resume_replication(&self, node: &NodeId, admitted: Incarnation) {
        let disk = self.own.state(|s| s.members.get(node).map(|m| m.raft_id)).flatten();
        if let Some((disk, consensus)) = disk.zip(self.own.consensus().filter(|c| c.leader() == Some(c.id())))
        {
            let lease = self.own.timing.lease;
            self.own.spawn(async move { consensus.resume_replication(disk, admitted.0, lease).await });
        }
    }

    /// Forgets where a process said hello from, once the member table knows it, or a newer one.
    fn forget_learned(&self, node: &NodeId) {
        let member = self.own.state(|s| s.members.get(node).map(|m| (m.raft_id, m.addr))).flatten();
        if let Some((disk, addr)) = member {
            self.rpc.address_hints.forget(node, disk, addr);
        }
    }
}
