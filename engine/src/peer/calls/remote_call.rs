//! Carries a call to another peer, and brings back what came of it.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use standin_core::ActorIdExt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::actor::call_stamps::append_stamp;
use crate::actor::{Message, Mode, append_message};
use crate::canary::{Mistake, made};
use crate::error::{CallError, Reason};
use crate::id::{ActorId, Epoch, Incarnation};
use crate::limits::{FAR_DEADLINE, PATIENCE_TICK};
use crate::peer::calls::Calls;
use crate::peer::calls::flow_control::{Credit, Flow};
use crate::peer::calls::route::RemoteRoute;

use crate::protocol::actor_table::PackedEntry;
use crate::protocol::call_order::{Stamp, outdated};
use crate::protocol::state::State;
use crate::task::at_once;
use crate::transport::{Lane, RequestError, RequestGuard};
use crate::wire::{begin_call, read_answer};

/// A call to another peer.
pub(crate) struct OutgoingCall {
    pub(crate) frame: Vec<u8>,
    /// Whether the reply may come after the handler has returned.
    pub(crate) is_deferred: bool,
    /// The stamp of a client whose call this peer forwards.
    pub(crate) client_stamp: Option<Stamp>,
}

impl From<Vec<u8>> for OutgoingCall {
    fn from(frame: Vec<u8>) -> Self {
        Self { frame, is_deferred: false, client_stamp: None }
    }
}

/// What one attempt at another peer came to.
enum Sent {
    /// The frame that answers.
    Reply(Bytes),
    /// Not executed; look again where the actor is, after a while. It took so long to hear of it.
    Again(CallError, Duration),
    Failed(CallError),
}

impl Calls {
    /// One attempt at another peer: the payload of its reply. None if it makes sense to try again now, after a wait.
    /// `waited` is the time that earlier attempts have taken.
    pub(crate) fn call_there<'a>(
        &'a self,
        far: &'a RemoteRoute,
        actor: &'a ActorId,
        call: OutgoingCall,
        waited: Duration,
        end: Instant,
    ) -> BoxFuture<'a, Result<Option<Bytes>, CallError>> {
        async move {
            match self.call_once(far, actor, call, end).await {
                Sent::Reply(payload) => Ok(Some(payload)),
                Sent::Failed(e) => Err(e),
                Sent::Again(e, took) => {
                    self.own.in_own_time(self.hold(e, took, waited, end)).await.map(|()| None)
                }
            }
        }
        .boxed()
    }

    async fn call_once(&self, far: &RemoteRoute, actor: &ActorId, call: OutgoingCall, end: Instant) -> Sent {
        let (host, epoch) = (far.process, far.epoch);
        let flow = far.flow.upgrade().unwrap_or_else(|| self.flow_control.to(host));
        let Some(credit) = self.credit(&flow, actor, end).await else {
            return Sent::Again(CallError::not_executed(Reason::Full), Duration::ZERO);
        };
        let left = end.saturating_duration_since(Instant::now());
        let again =
            |why| Sent::Again(why, left.saturating_sub(end.saturating_duration_since(Instant::now())));
        let OutgoingCall { mut frame, is_deferred, client_stamp } = call;
        // On a host that reads no stamps, only a single lane keeps calls in order.
        let lane = if far.reads_stamps { Lane::of_message(frame.len()) } else { Lane::Call };
        let process = self.own.incarnation().map_or(0, |own| own.0);
        let unsettled =
            self.stamps.next(process, self.own.applied_index(), actor.name(), lane == Lane::Heavy);
        if far.reads_stamps {
            append_stamp(&mut frame, &client_stamp.unwrap_or(unsettled.stamp));
        }
        let detour = self.rpc.blocked_links.detour_for_call(far.way.dest());
        let is_alone = credit.is_alone();
        // A deferred call keeps its credit only until it is sent, because its reply may depend on later calls.
        let (guard, _credit) = match is_deferred {
            true => (Some(Box::new(credit) as RequestGuard), None),
            false => (None, Some(credit)),
        };
        let queue = || self.rpc.queue_on(&far.way, detour.as_ref(), (lane, frame, guard), end);
        // Nothing else could go along: so it leaves from here, and no other thread is woken for it.
        let queued = if is_alone { at_once(queue) } else { queue() };
        let reply = match queued {
            Ok(mut waiting) => match self.soon(&mut waiting, left).await {
                Some(reply) => reply,
                None => {
                    let answered = waiting.in_time_unless(self.until_silenced(actor, host, epoch));
                    let ended = || Err(RequestError::Unknown("this peer has stopped".into()));
                    self.own.timed(pin!(answered)).await.unwrap_or_else(ended)
                }
            },
            Err(e) => Err(e),
        };
        self.rpc.handle_refusal(&reply);
        if reply.as_ref().err().is_none_or(RequestError::is_not_handled) {
            unsettled.settle();
        }
        match reply {
            Ok(frame) => match read_answer(frame) {
                Ok(Ok(payload)) => Sent::Reply(payload),
                Ok(Err(e)) => match crate::error::for_remote_caller(e) {
                    e if retried(&e) => again(e),
                    e if client_stamp.is_none() && e == outdated() => {
                        again(CallError::not_executed(Reason::NotHere))
                    }
                    e => Sent::Failed(e),
                },
                Err(e) => Sent::Failed(CallError::unknown(Reason::Codec(e.to_string()))),
            },
            Err(e @ RequestError::TooLarge) => {
                Sent::Failed(CallError::not_executed(Reason::Codec(e.to_string())))
            }
            Err(RequestError::Deadline { sent: true }) => {
                self.note_vain_wait(actor);
                Sent::Failed(CallError::unknown(Reason::Deadline))
            }
            Err(RequestError::Unknown(_)) if made(Mistake::RetriedAfterUnknown) => {
                again(CallError::not_executed(Reason::HostGone))
            }
            Err(RequestError::Unknown(_)) => Sent::Failed(CallError::unknown(Reason::HostGone)),
            Err(_) => again(CallError::not_executed(Reason::HostGone)),
        }
    }

    /// What comes before it is worth setting a timer and listening to the directory.
    async fn soon<F: Future + Unpin>(&self, what: F, deadline: Duration) -> Option<F::Output> {
        if deadline < FAR_DEADLINE {
            return None;
        }
        self.timer.limit(what, PATIENCE_TICK).await
    }

    /// The right to have one more request to an actor under way. If its process goes away meanwhile, all that is under
    /// way there ends, and so does the wait.
    pub(crate) async fn credit(&self, flow: &Arc<Flow>, actor: &ActorId, end: Instant) -> Option<Credit> {
        match flow.take(actor) {
            Ok(credit) => Some(credit),
            Err(wait) => {
                let _held = self.held.try_acquire().ok()?;
                self.own.by(end, pin!(wait)).await?.ok()
            }
        }
    }

    /// Completes when a process can answer no more for an activation that it ran: it is gone, and the actor is not its
    /// any more. One that is up always answers, whatever has become of the actor meanwhile: it knows what ran. So does
    /// one that leaves, or is stopped in good order, just before others hear of that: its answers have a moment.
    async fn until_silenced(&self, actor: &ActorId, host: Incarnation, epoch: Epoch) {
        let is_its = |a: &PackedEntry<'_>| a.host == Some(host) && a.epoch == epoch;
        self.until(|s| !s.is_up(host) && !s.actors.line(actor).is_some_and(|a| is_its(&a))).await;
        tokio::time::sleep(self.own.timing.heartbeat).await;
    }

    /// Completes when an actor's line in the directory is as it should be, or gone: who runs it, that is. What
    /// checkpoints change there is not looked at.
    pub(crate) async fn until_line(&self, actor: &ActorId, is_so: impl Fn(&State, &PackedEntry<'_>) -> bool) {
        self.until(|s| s.actors.line(actor).is_none_or(|a| is_so(s, &a))).await;
    }

    /// The same for anything that says who runs what where.
    async fn until(&self, is_so: impl Fn(&State) -> bool) {
        let Some(consensus) = self.own.consensus() else { return std::future::pending().await };
        let mut applied = consensus.applied().watch_places();
        while !consensus.applied().read(&is_so) {
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}

pub(crate) fn encode_call<M: Message>(
    actor: &ActorId,
    message: &M,
    mode: Mode,
) -> Result<Vec<u8>, CallError> {
    let too_long = || CallError::not_executed(Reason::Codec("the message name is too long".into()));
    append_message(begin_call(actor.name(), M::NAME, mode).ok_or_else(too_long)?, message)
}

/// Not executed, and trying again makes sense: the actor moved, restarts, or its mailbox is full.
pub(crate) fn retried(e: &CallError) -> bool {
    e.is_retry_safe() && matches!(e.reason, Reason::NotHere | Reason::HostGone | Reason::Full)
}
