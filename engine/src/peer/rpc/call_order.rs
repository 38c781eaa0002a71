//! Keeps a call from overtaking an earlier one that has returned with an unknown outcome and may still be in transit.
//!
//! Calls on one path arrive in order. A marker therefore follows each unanswered call, and calls to the same actor on
//! other paths wait until the target has answered that marker.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::actor::Mode;
use crate::clock::moment;
use crate::id::{ActorId, ActorName, Incarnation};
use crate::limits::{HEAVY_MESSAGE_BYTES, MAX_DEADLINE};
use crate::peer::rpc::client::RpcClient;
use crate::peer::rpc::forward::Detour;
use crate::transport::{Dest, Lane, Way};
use crate::util::lock::lock;
use crate::wire::begin_call;

/// The connections and the lane that carry a call.
#[derive(Clone, PartialEq)]
pub(crate) struct CallPath {
    target: Option<Incarnation>,
    pub(crate) detour: Option<Detour>,
    pub(crate) lane: Lane,
}

impl CallPath {
    /// A call to an actor that cannot exist. Every release answers it immediately.
    fn marker(&self) -> Vec<u8> {
        let mut marker = begin_call(ActorName { kind: "", key: "" }, "", Mode::Ask).unwrap_or_default();
        if self.detour.is_some() && self.lane == Lane::Heavy {
            // A relay chooses the lane by the size.
            marker.resize(HEAVY_MESSAGE_BYTES, 0);
        }
        marker
    }
}

/// The paths of the unanswered calls that may still be in transit, with one entry per call.
#[derive(Default)]
pub(super) struct UnsettledCalls {
    /// Whether there are any, so that calls normally take no lock.
    is_any: AtomicBool,
    paths: Mutex<BTreeMap<ActorId, Vec<CallPath>>>,
}

impl UnsettledCalls {
    fn insert(&self, actor: ActorId, path: CallPath) {
        let mut all = lock(&self.paths);
        all.entry(actor).or_default().push(path);
        self.is_any.store(true, Ordering::Relaxed);
    }

    fn remove(&self, actor: &ActorId, path: &CallPath) {
        let mut all = lock(&self.paths);
        let Some(paths) = all.get_mut(actor) else { return };
        if let Some(at) = paths.iter().position(|other| other == path) {
            paths.swap_remove(at);
        }
        if paths.is_empty() {
            all.remove(actor);
        }
        self.is_any.store(!all.is_empty(), Ordering::Relaxed);
    }

    fn could_overtake(&self, actor: &ActorId, path: &CallPath) -> bool {
        let differs = |earlier: &CallPath| earlier.target == path.target && earlier != path;
        self.is_any.load(Ordering::Relaxed)
            && lock(&self.paths).get(actor).is_some_and(|paths| paths.iter().any(differs))
    }
}

impl RpcClient {
    /// The path for a call of this size. Returns `None` while the call could overtake an earlier one.
    pub(crate) fn route_call(&self, to: &Dest, actor: &ActorId, bytes: usize) -> Option<CallPath> {
        let detour = self.blocked_links.detour_for_call(to);
        let path = CallPath { target: to.incarnation, detour, lane: Lane::of_message(bytes) };
        (!self.unsettled.could_overtake(actor, &path)).then_some(path)
    }

    /// Records that a call has an unknown outcome, and sends its marker.
    pub(crate) fn note_unanswered(self: &Arc<Self>, way: &Way, actor: &ActorId, path: CallPath) {
        // This lane has priority over the heavy one, and no detour is used before its connection has closed.
        if path.detour.is_none() && path.lane == Lane::Call {
            return;
        }
        let Some(transport) = self.transport() else { return };
        // A keep-alive can restart the idle timer once.
        let retransmitted_for = transport.idle_timeout() * 3 / 2;
        let marker = (path.lane, path.marker(), None);
        let Ok(answer) = self.queue_on(way, path.detour.as_ref(), marker, moment(MAX_DEADLINE)) else {
            return;
        };
        self.unsettled.insert(actor.clone(), path.clone());
        let (rpc, actor) = (Arc::clone(self), actor.clone());
        self.own.spawn(async move {
            let has_arrived = answer.in_time().await.is_ok();
            if !has_arrived && path.detour.is_some() {
                // The relay may have received the call, and sends it until its own connection times out.
                tokio::time::sleep(retransmitted_for).await;
            }
            rpc.unsettled.remove(&actor, &path);
        });
    }
}
