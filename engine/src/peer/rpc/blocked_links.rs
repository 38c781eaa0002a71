//! Links that are blocked although the peers at both ends are up, for example by a firewall rule.
//!
//! Each peer watches the members that it fails to dial, and finds a third peer that relays its traffic to them. If the
//! failure lasts, it logs a warning and tells the leader in its heartbeats. The leader's answers carry all such links,
//! so every peer's report has them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::actor::Gate;
use crate::clock::Mono;
use crate::id::{Incarnation, NodeId, RaftId};
use crate::peer::own_process::waits::WaitCause;
use crate::peer::rpc::client::RpcClient;
use crate::peer::rpc::forward::Detour;
use crate::protocol::reliable::{Receipt, ReliableBatch};
use crate::protocol::state::Standing;
use crate::report::BlockerKind;
use crate::task::join_all;
use crate::transport::{Dest, Lane, Reply, RequestError};
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::util::transfer_time::transfer_time;
use crate::wire::{Probe, Rare, Request, encode};

/// A link is reported after failing for this many leases. A dead member is marked down well before that.
const REPORTED_AFTER_LEASES: u32 = 5;
/// Links in one heartbeat or its answer. The logs name any further ones.
const MAX_REPORTED_LINKS: usize = 64;
/// A link counts as needed for this many checks after a call has tried to use it. Calls retry more often than that.
const NEEDED_FOR_CHECKS: u32 = 5;

#[derive(Default)]
pub(crate) struct BlockedLinks {
    /// Whether `own` has an entry, so that calls take no lock while all links work.
    is_any_failing: AtomicBool,
    /// Members that are up and that this peer fails to dial.
    own: Mutex<VecMap<NodeId, FailingLink>>,
    /// The reported links of all peers, as sorted pairs of dialer and target.
    cluster: Mutex<Vec<(NodeId, NodeId)>>,
}

struct FailingLink {
    incarnation: Option<Incarnation>,
    since: Mono,
    is_reported: bool,
    detour: Option<Detour>,
    /// For how many more checks the link counts as needed.
    needed_for: u32,
}

impl BlockedLinks {
    fn with_failing<T>(&self, to: &Dest, action: impl FnOnce(&mut FailingLink) -> T) -> Option<T> {
        if !self.is_any_failing.load(Ordering::Relaxed) {
            return None;
        }
        let mut own = lock(&self.own);
        let link = own.get_mut(to.node_id.as_ref()?)?;
        (to.incarnation.is_none() || to.incarnation == link.incarnation).then(|| action(link))
    }

    /// The route to use instead of a blocked link.
    pub(super) fn detour(&self, to: &Dest) -> Option<Detour> {
        self.with_failing(to, |link| link.detour.clone())?
    }

    /// [`BlockedLinks::detour`] for a request that no other peer can answer.
    pub(crate) fn detour_for_call(&self, to: &Dest) -> Option<Detour> {
        self.with_failing(to, |link| {
            link.needed_for = NEEDED_FOR_CHECKS;
            link.detour.clone()
        })?
    }

    /// The members that this peer reports as unreachable.
    pub(crate) fn own(&self) -> Vec<NodeId> {
        let own = lock(&self.own);
        let reported = own.iter().filter(|(_, link)| link.is_reported);
        reported.map(|(node, _)| node.clone()).take(MAX_REPORTED_LINKS).collect()
    }

    /// The members that `node` has reported as unreachable.
    pub(crate) fn of(&self, node: &NodeId) -> Vec<NodeId> {
        lock(&self.cluster).iter().filter(|(from, _)| from == node).map(|(_, to)| to.clone()).collect()
    }

    /// Takes over the leader's list.
    pub(crate) fn set_cluster(&self, mut links: Vec<(NodeId, NodeId)>) {
        links.truncate(MAX_REPORTED_LINKS);
        *lock(&self.cluster) = links;
    }
}

impl RpcClient {
    /// On the leader: records the members that `node` cannot reach, and returns the blocked links of all peers.
    pub(crate) fn note_blocked_links(
        &self,
        node: &NodeId,
        unreachable: Vec<NodeId>,
    ) -> Vec<(NodeId, NodeId)> {
        let mut links = lock(&self.blocked_links.cluster);
        if links.is_empty() && unreachable.is_empty() {
            return vec![];
        }
        links.retain(|(from, _)| from != node);
        let room = MAX_REPORTED_LINKS.saturating_sub(links.len());
        let at = links.partition_point(|(from, _)| from < node);
        links.splice(at..at, unreachable.into_iter().take(room).map(|to| (node.clone(), to)));
        self.own.state(|s| {
            let is_up = |node: &NodeId| s.members.get(node).is_some_and(|m| m.standing == Standing::Up);
            links.retain(|(from, to)| is_up(from) && is_up(to));
        });
        links.clone()
    }

    /// Checks the links that fail, once per lease, for as long as this peer is a member.
    pub(crate) async fn watch_links(self: Arc<Self>, gate: Arc<Gate>) {
        let (timing, wait) = (&self.own.timing, self.own.waits.track());
        let mut round = 0_usize;
        while self.own.pause(timing.lease).await && !self.own.phase.borrow().is_over() {
            // Without a lease this peer does not know which members are up.
            let suspects = if gate.is_open() { self.suspects() } else { vec![] };
            // The request has no effect. It dials again, and finds out whether a third peer can relay.
            let probe = || Request::Probe(Probe { term: 0, n: 0, leader: RaftId(0) });
            join_all(
                suspects
                    .iter()
                    .map(|dest| self.ask_around(dest, probe(), self.own.answer_timeout() + timing.heartbeat)),
            )
            .await;
            self.note_failing(&suspects);
            round = round.wrapping_add(1);
            join_all(suspects.iter().map(|dest| self.update_detour(dest, round))).await;
            wait.set(suspects.iter().find_map(|dest| self.link_wait(dest)));
        }
    }

    async fn update_detour(&self, dest: &Dest, round: usize) {
        let (Some(node), Some(target)) = (&dest.node_id, dest.incarnation) else { return };
        let links = &self.blocked_links;
        // A member that has just died is not worth probing.
        let is_alive = self.relays.has(node);
        if links.with_failing(dest, |link| is_alive || link.is_reported || link.detour.is_some())
            == Some(true)
        {
            let detour = self.find_detour(target, links.detour(dest), round).await;
            links.with_failing(dest, |link| link.detour = detour);
        }
    }

    /// The cause of the wait, if calls need a link that no peer can relay.
    fn link_wait(&self, dest: &Dest) -> Option<WaitCause> {
        let blocks =
            self.blocked_links.with_failing(dest, |link| link.needed_for > 0 && link.detour.is_none())?;
        let (from, to) = (&self.own.node, dest.node_id.as_ref().filter(|_| blocks)?);
        Some(WaitCause::new(
            BlockerKind::Link,
            format!("a connection from {from} to {to} at {}, which no other peer can relay", dest.addr),
            format!("Allow UDP between the two machines, and check the `advertise` setting of {to}."),
        ))
    }

    fn dial_error(&self, dest: &Dest) -> Option<RequestError> {
        self.transport()?.dial_error(dest)
    }

    /// The other members that are up, and whose last dial failed or that are reached through a relay.
    fn suspects(&self) -> Vec<Dest> {
        let up: Option<Vec<NodeId>> = self.own.state(|s| s.living().map(|(node, _)| node.clone()).collect());
        let suspect = |node: NodeId| {
            self.dest_of(&node).filter(|dest| self.relays.has(&node) || self.dial_error(dest).is_some())
        };
        up.into_iter().flatten().filter(|node| *node != self.own.node).filter_map(suspect).collect()
    }

    fn note_failing(&self, suspects: &[Dest]) {
        let (now, mut failing) = (self.own.now(), VecMap::new());
        let errors = Vec::from_iter(suspects.iter().map(|dest| self.dial_error(dest)));
        let mut own = lock(&self.blocked_links.own);
        for (dest, error) in suspects.iter().zip(errors) {
            let Some(to) = &dest.node_id else { continue };
            let known = own.remove(to).filter(|link| link.incarnation == dest.incarnation);
            let Some(why) = error else {
                if known.is_some_and(|link| link.is_reported) {
                    crate::info!(node = %self.own.node, %to, "a blocked link is working again");
                }
                continue;
            };
            let mut link = known.unwrap_or(FailingLink {
                incarnation: dest.incarnation,
                since: now,
                is_reported: false,
                detour: None,
                needed_for: 0,
            });
            link.needed_for = link.needed_for.saturating_sub(1);
            let failing_for = now.since(link.since);
            if !link.is_reported && failing_for >= self.own.timing.lease * REPORTED_AFTER_LEASES {
                link.is_reported = true;
                let (node, seconds, relayed) = (&self.own.node, failing_for.as_secs(), self.relays.has(to));
                crate::warn!(
                    %node, %to, seconds, relayed, %why,
                    advice = "calls between the two fail unless a third peer relays them; check the \
                     firewall, the routes, and that peer's `advertise` address",
                    "cannot connect to a peer that is up"
                );
            }
            failing.insert(to.clone(), link);
        }
        self.blocked_links.is_any_failing.store(!failing.is_empty(), Ordering::Relaxed);
        *own = failing;
    }

    /// Where to send reliable messages for the peer at `dest`, and in which frame: through a third peer if the link is
    /// blocked. Their receiver detects duplicates and gaps, so any route is safe.
    pub(crate) fn route_parcels(&self, dest: &Dest, batch: ReliableBatch) -> (Option<Dest>, Rare) {
        let blocked = dest.node_id.as_ref().filter(|to| lock(&self.blocked_links.own).contains_key(*to));
        let relay = |to: &NodeId| {
            // A peer of an earlier release offers no detour, but relays these.
            let links = &self.blocked_links;
            let detour = if self.relays.has(to) { links.detour(dest) } else { links.detour_for_call(dest) };
            detour.map(|detour| detour.relay).or_else(|| self.pick_relay(to))
        };
        match blocked.and_then(|to| Some((to, relay(to)?))) {
            Some((to, relay)) => (Some(relay), Rare::RelayedParcels { to: to.clone(), batch }),
            None => (None, Rare::Parcels(batch)),
        }
    }

    /// Forwards reliable messages to `to`, and their receipt back. It never uses a further relay.
    pub(crate) fn relay_parcels(&self, to: &NodeId, batch: ReliableBatch, lane: Lane, reply: Reply) {
        let (Some(transport), Some(dest)) = (self.transport(), self.dest_of(to)) else {
            return reply.send(encode(&Receipt::Later));
        };
        let timeout = batch.timeout();
        let frame = Rare::Parcels(batch).frame();
        let deadline = timeout + transfer_time(frame.len() as u64);
        // Queued before the task starts, so that batches keep their order.
        let receipt = transport.request(&dest, lane, frame, deadline);
        self.own.spawn(async move {
            reply.send(receipt.await.map_or_else(|_| encode(&Receipt::Later), Vec::from));
        });
    }
}
