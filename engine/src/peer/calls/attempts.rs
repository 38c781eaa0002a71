//! The long way of a message: one attempt after the other, wherever its actor is by then.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::time::Instant;

use crate::actor::KnownActor;
use crate::error::{CallError, Reason, unavailable};
use crate::id::{ActorId, Epoch, Incarnation};
use crate::limits::MAX_HELD_CALLS;
use crate::peer::calls::Calls;
use crate::peer::calls::remote_call::OutgoingCall;
use crate::peer::calls::route::Route;
use crate::protocol::call_order::Stamp;
use crate::protocol::state::State;

/// Each held call adds this much to the interval between attempts at an actor that is being restored.
const RETRY_SPACING: Duration = Duration::from_micros(100);

/// A message of any kind that is on its way.
pub(crate) trait Attempt: Send {
    /// Gives it to the actor, which runs here, and waits for what comes of it. An error is why it was not executed, and
    /// may be tried again.
    fn here(&mut self, end: Instant) -> BoxFuture<'_, Result<(), CallError>>;

    /// What brings it to a process that is another peer.
    fn frame(&mut self, to: Incarnation, end: Instant) -> Result<Vec<u8>, CallError>;

    /// The message's name.
    fn name(&self) -> &str;

    /// Whether the reply may come after the handler has returned.
    fn is_deferred(&self) -> bool {
        false
    }

    /// The stamp of the client that has sent the message.
    fn client_stamp(&self) -> Option<Stamp> {
        None
    }

    /// Whether the message may create its actor on call.
    fn may_create(&self) -> bool {
        true
    }

    /// The next attempt goes to the activation with this epoch, or to a later one on the same peer.
    fn note_epoch(&mut self, _: Epoch) {}
}

impl Calls {
    /// Tries until something has come of a message: the reply of another peer, or none if the attempt here knows it.
    /// `is_known` says whether there was such an actor a moment ago.
    pub(crate) fn until_taken<'a>(
        &'a self,
        to: &'a KnownActor,
        message: &'a mut dyn Attempt,
        end: Instant,
        mut is_known: bool,
    ) -> BoxFuture<'a, Result<Option<Bytes>, CallError>> {
        async move {
            // The activation that was last tried, and since when.
            let (mut tried, mut start) = (None, Instant::now());
            loop {
                let name = message.may_create().then(|| message.name());
                let route = self.next_route(to, name, end).await.map_err(|e| ended(e, is_known))?;
                is_known = true;
                if let Route::There(far) = &route
                    && tried.replace(far.epoch) != Some(far.epoch)
                {
                    start = Instant::now();
                }
                let why = match route {
                    Route::Here(epoch) => {
                        message.note_epoch(epoch);
                        match message.here(end).await {
                            Ok(()) => return Ok(None),
                            Err(why) => why,
                        }
                    }
                    Route::There(far) => {
                        message.note_epoch(far.epoch);
                        let frame = message.frame(far.process, end)?;
                        let (is_deferred, client_stamp) = (message.is_deferred(), message.client_stamp());
                        let call = OutgoingCall { frame, is_deferred, client_stamp };
                        match self.call_there(&far, to.id(), call, start.elapsed(), end).await? {
                            Some(reply) => return Ok(Some(reply)),
                            None => continue,
                        }
                    }
                    _ => CallError::not_executed(Reason::Deadline),
                };
                let waited = self.hold(why, Duration::ZERO, start.elapsed(), end).await;
                waited.map_err(|why| self.with_restore_error(to.id(), why))?;
            }
        }
        .boxed()
    }

    /// Names the cause of a timeout if the actor runs nowhere because a peer could not restore it. The call still
    /// waits until its deadline: during an upgrade, a peer that can restore the actor may join at any time.
    fn with_restore_error(&self, actor: &ActorId, why: CallError) -> CallError {
        let unable = |s: &State| s.unable_to_restore(&s.actors.line(actor)?).cloned();
        let is_timeout = why.reason == Reason::Deadline;
        let Some(node) = self.own.state(unable).flatten().filter(|_| is_timeout) else { return why };
        let problem = self.own.problems.of_members().remove(&node);
        let detail = problem.map_or_else(|| format!("see the log of {node}"), |it| format!("{node} {it}"));
        unavailable(format!(
            "{actor} is waiting for a program that has registered its kind and can read its stored state; \
             {detail}"
        ))
    }

    /// Holds a call that was not executed until something changes, or ends it. The last attempt took so long.
    pub(crate) fn wait_or_give_up(
        &self,
        why: CallError,
        took: Duration,
        end: Instant,
    ) -> BoxFuture<'_, Result<(), CallError>> {
        self.hold(why, took, Duration::MAX, end)
    }

    /// [`Calls::wait_or_give_up`] for a call whose earlier attempts have taken `waited`.
    pub(super) fn hold(
        &self,
        why: CallError,
        took: Duration,
        waited: Duration,
        end: Instant,
    ) -> BoxFuture<'_, Result<(), CallError>> {
        async move {
            if matches!(why.reason, Reason::NotHandled(_)) {
                return Err(why);
            }
            let Ok(_held) = self.held.try_acquire() else {
                return Err(CallError::not_executed(Reason::Full));
            };
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(why);
            }
            let heartbeat = self.own.timing.heartbeat;
            let pace = match why.reason {
                Reason::Full => heartbeat / 20,
                // No log entry announces that a new host has restored the actor, and the entry that moved the actor
                // may have been applied during the attempt. The interval grows, so that slow restores are not flooded.
                Reason::NotHere | Reason::HostGone => {
                    let held = MAX_HELD_CALLS.saturating_sub(self.held.available_permits());
                    (waited / 3).max(heartbeat / 20).max(RETRY_SPACING.mul_f64(held as f64))
                }
                _ => left,
            };
            self.own.wait_for_change(pace.min(left)).await;
            // What is sent just before the deadline is not answered by then: it would only make unknown what is known.
            let needed = (took * 2).min(heartbeat);
            if end.saturating_duration_since(Instant::now()) <= needed { Err(why) } else { Ok(()) }
        }
        .boxed()
    }
}

/// An actor that there was when a call to it began has been stopped.
fn ended(why: CallError, is_known: bool) -> CallError {
    match why.reason {
        Reason::NoSuchActor if is_known => CallError::not_executed(Reason::Stopped),
        _ => why,
    }
}
