//! Where a call goes.

use std::sync::{Arc, Weak};
use tokio::time::Instant;

use crate::actor::KnownActor;
use crate::error::{CallError, Reason};
use crate::id::{ActorId, Epoch, Incarnation};
use crate::peer::calls::Calls;
use crate::peer::calls::flow_control::Flow;
use crate::peer::rpc::propose::undecided_read;
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::level::Level;
use crate::protocol::state::{Standing, State};
use crate::transport::{Dest, Way};

/// Where an actor can be called now.
pub(crate) enum Route {
    Here(Epoch),
    There(Arc<RemoteRoute>),
    /// Its home is away, or it is being restored: worth waiting for.
    Away,
    Unknown,
    Lost,
    Failed,
}

/// A way to an actor on another peer, with all that messages to it need.
pub(crate) struct RemoteRoute {
    /// The number of who ran what where then: while that is the same, so is this.
    places: u64,
    pub(crate) process: Incarnation,
    pub(crate) epoch: Epoch,
    pub(crate) way: Way,
    pub(crate) flow: Weak<Flow>,
    /// Whether the host's release reads the stamps of calls.
    pub(crate) reads_stamps: bool,
}

/// What the directory has of an actor.
pub(crate) struct LocatedActor {
    /// Which of its lives it is in.
    pub(crate) life: u64,
    epoch: Epoch,
    /// Why it cannot be called, if so.
    obstacle: Option<Route>,
    /// Which other process runs it, if that may hold a lease.
    pub(crate) host: Option<(Dest, Incarnation)>,
    /// Whether it was stopped, and only its name has yet to be freed.
    pub(crate) is_stopping: bool,
}

impl LocatedActor {
    fn new(state: &State, line: &PackedEntry<'_>, me: Option<Incarnation>) -> Self {
        let obstacle = if line.is_unborn() {
            // It may never come into being.
            Some(Route::Unknown)
        } else if line.lost() {
            Some(if state.awaits_recovery(line) { Route::Away } else { Route::Lost })
        } else {
            line.failed().then_some(Route::Failed)
        };
        let host = host_elsewhere(state, line, me).zip(line.host);
        Self { life: line.life, epoch: line.epoch, obstacle, host, is_stopping: line.stopping() }
    }
}

/// Where another process than `me` runs an actor, if that may hold a lease.
fn host_elsewhere(state: &State, line: &PackedEntry<'_>, me: Option<Incarnation>) -> Option<Dest> {
    let (node, m) = state.member_of(line.host?)?;
    let fits = m.standing == Standing::Up && Some(m.incarnation) != me;
    fits.then(|| Dest { node_id: Some(node.clone()), addr: m.addr, incarnation: Some(m.incarnation) })
}

impl Calls {
    fn route(&self, to: &KnownActor) -> Route {
        if let Some(epoch) = self.host.running(to.id()) {
            return Route::Here(epoch);
        }
        match self.find_far(to.id()) {
            Ok(far) => {
                let far = Arc::new(far);
                to.keep_far(Arc::clone(&far));
                Route::There(far)
            }
            Err(route) => {
                if matches!(route, Route::Away) {
                    self.hosting.restores.prioritize(to.id());
                }
                route
            }
        }
    }

    /// What the directory has of an actor, if anything, and up to which entry that was looked at.
    pub(super) fn locate(&self, actor: &ActorId) -> Option<(Option<LocatedActor>, u64)> {
        let me = self.own.incarnation();
        let found = |s: &State| s.actors.line(actor).map(|line| LocatedActor::new(s, &line, me));
        let (found, index) = self.own.applied()?.read_at(|s, index, _| (found(s), index));
        if matches!(found, Some(LocatedActor { obstacle: Some(Route::Lost | Route::Failed), .. })) {
            self.dead_actors.note_need(actor, |other| {
                self.own.state(|s| s.actors.line(other).is_some_and(|line| line.lost() || line.failed()))
                    == Some(true)
            });
        }
        Some((found, index))
    }

    fn find_far(&self, actor: &ActorId) -> Result<RemoteRoute, Route> {
        let places = self.own.places().ok_or(Route::Away)?;
        let (found, index) = self.locate(actor).ok_or(Route::Away)?;
        let LocatedActor { epoch, obstacle, host, .. } = found.ok_or(Route::Unknown)?;
        if matches!(obstacle, Some(Route::Lost | Route::Failed)) {
            self.dead_actors.note_call(actor, index);
        }
        let (dest, process) = obstacle.map_or(Ok(host), Err)?.ok_or(Route::Away)?;
        let way = self.rpc.transport().ok_or(Route::Away)?.way(dest);
        let flow = Arc::downgrade(&self.flow_control.to(process));
        let level = self.own.state(|s| s.member_of(process).map(|(_, m)| m.software().level)).flatten();
        let reads_stamps = level >= Some(Level::MAJORITIES.number());
        Ok(RemoteRoute { places, process, epoch, way, flow, reads_stamps })
    }

    /// Where the reference found its actor last, if that is elsewhere and can be no other place by now. For messages
    /// one after the other, which need not look into the directory each.
    #[inline]
    pub(crate) fn known_far(&self, to: &KnownActor) -> Option<Arc<RemoteRoute>> {
        to.far(|far: &Arc<RemoteRoute>| self.is_so(far).then(|| Arc::clone(far)))
    }

    fn is_so(&self, far: &RemoteRoute) -> bool {
        // It may have been admitted as that process since.
        self.own.places() == Some(far.places) && self.own.incarnation() != Some(far.process)
    }

    /// Where to try next; an error if there is no use in trying. Only a call with a `message` creates its actor.
    pub(crate) async fn next_route(
        &self,
        to: &KnownActor,
        message: Option<&str>,
        end: Instant,
    ) -> Result<Route, CallError> {
        self.own.check_usable()?;
        match self.route(to) {
            Route::Lost => Err(CallError::not_executed(Reason::Lost)),
            Route::Failed => Err(CallError::not_executed(Reason::Failed)),
            Route::Unknown => {
                // This peer may be behind; only the leader can say that there is no such actor.
                self.reads.catch_up(end).await.map_err(undecided_read)?;
                let route = self.route(to);
                if !matches!(route, Route::Unknown) {
                    return Ok(route);
                }
                let message = message.ok_or(CallError::not_executed(Reason::NoSuchActor))?;
                self.on_call.create(to.id(), Some(message), end).await?;
                // This peer may be the last to hear of it.
                Ok(match self.route(to) {
                    Route::Unknown => Route::Away,
                    route => route,
                })
            }
            route => Ok(route),
        }
    }
}
