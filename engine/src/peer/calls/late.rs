//! Calls whose reply may come after the handler has returned. Each has a number, by which the actor knows it again: so
//! it can be made again when the actor's host goes away, and takes effect once. See `actor/later`.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use standin_core::ActorIdExt;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::actor::{
    ActorRef, Handler, KnownActor, LateCall, Message, Mode, WireReply, decode_reply, encode_message,
};
use crate::clock::moment;
use crate::error::{CallError, Outcome, Reason};
use crate::id::{ActorId, Epoch, Incarnation};
use crate::peer::calls::Calls;
use crate::peer::calls::attempts::Attempt;
use crate::peer::calls::call::refused;
use crate::peer::calls::read::is_host_gone;
use crate::peer::calls::remote_call::retried;
use crate::peer::calls::scope::TrackedCall;
use crate::peer::own_process::fresh_nonce;
use crate::protocol::call_order::Stamp;
use crate::transport::Reply;
use crate::wire::{LateMessage, Rare, answer};

/// A message, encoded, that an actor knows again by its number.
struct LateAttempt<'a> {
    calls: &'a Calls,
    to: &'a ActorId,
    message: &'static str,
    payload: Vec<u8>,
    mode: Mode,
    id: (u64, u64),
    /// Whether it may have reached the actor before.
    again: bool,
    /// What came of it here.
    outcome: Result<Bytes, CallError>,
    /// The activation that the last attempt went to.
    epoch: Epoch,
}

impl LateAttempt<'_> {
    fn call(&mut self, end: Instant) -> LateCall {
        // The index is read after routing, so it is not below the life of the actor that the call is meant for. No
        // actor has seen the number yet, so it can still change.
        if !self.again {
            self.id.0 = self.calls.own.applied().map_or(0, |applied| applied.read_at(|_, index, _| index));
        }
        LateCall { id: self.id, again: self.again, left: end.saturating_duration_since(Instant::now()) }
    }

    async fn ask_here(&mut self, end: Instant) -> Result<Bytes, CallError> {
        let (sink, reply) = oneshot::channel();
        let sink: WireReply = Box::new(move |replied| drop(sink.send(replied)));
        let how = (self.mode, self.call(end));
        let host = &self.calls.host;
        if let Err((why, _)) = host.deliver_late(self.to.name(), self.message, &self.payload, how, sink) {
            return Err(refused(why, self.to, self.message));
        }
        match self.calls.own.by(end, reply).await {
            Some(Ok(replied)) => replied.map(Bytes::from),
            Some(Err(_)) => Err(CallError::unknown(Reason::HostGone)),
            None => Err(self.calls.late(self.to)),
        }
    }
}

impl Attempt for LateAttempt<'_> {
    fn name(&self) -> &str {
        self.message
    }

    fn is_deferred(&self) -> bool {
        true
    }

    /// A new actor would reject a retry, which is meant for its stopped predecessor.
    fn may_create(&self) -> bool {
        !self.again
    }

    fn note_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
    }

    fn here(&mut self, end: Instant) -> BoxFuture<'_, Result<(), CallError>> {
        async move {
            match self.ask_here(end).await {
                Err(why) if retried(&why) => return Err(why),
                outcome => self.outcome = outcome,
            }
            Ok(())
        }
        .boxed()
    }

    fn frame(&mut self, _: Incarnation, end: Instant) -> Result<Vec<u8>, CallError> {
        let call = self.call(end);
        let message = LateMessage::new(self.to, self.message, self.mode, call, &self.payload);
        Ok(Rare::Late(message).frame())
    }
}

impl Calls {
    /// Asks until there is an answer, or the deadline has passed.
    pub(crate) fn ask_late<'a, A: Handler<M>, M: Message>(
        &'a self,
        to: &'a ActorRef<A>,
        message: M,
        mode: Mode,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<M::Reply, CallError>> {
        let payload = encode_message(&message);
        drop(message);
        let tracked = if mode == Mode::Ask { self.scopes.track::<A>(to.id(), mode) } else { None };
        let mode = tracked.as_ref().map_or(mode, TrackedCall::mode);
        let asked = self.ask_late_encoded(to.known(), (M::NAME, payload), mode, deadline, tracked);
        async move { decode_reply::<M>(&asked.await?) }.boxed()
    }

    async fn ask_late_encoded(
        &self,
        to: &KnownActor,
        (message, payload): (&'static str, Result<Vec<u8>, CallError>),
        mode: Mode,
        deadline: Duration,
        tracked: Option<TrackedCall>,
    ) -> Result<Bytes, CallError> {
        let (end, nonce) = (moment(deadline), fresh_nonce()?);
        let mut asked = LateAttempt {
            calls: self,
            to: to.id(),
            message,
            payload: payload?,
            mode,
            id: (0, nonce as u64),
            again: false,
            outcome: Err(CallError::not_executed(Reason::Deadline)),
            epoch: Epoch(0),
        };
        loop {
            let is_known = asked.again;
            let answer = self.own.in_own_time(self.until_taken(to, &mut asked, end, is_known)).await;
            let answer = answer.and_then(|reply| reply.map_or_else(|| asked.outcome.clone(), Ok));
            let why = match answer {
                Err(why) if is_host_gone(&why) => why,
                Err(why) if asked.again => return Err(CallError::unknown(why.reason)),
                answer => {
                    tracked.inspect(|call| call.finish(self, to.id(), asked.epoch, answer.as_ref().err()));
                    return answer;
                }
            };
            // An earlier attempt may have run, whatever became of the last one.
            let may_have_run = asked.again || why.outcome != Outcome::NotExecuted;
            asked.again = true;
            let waited = self.own.in_own_time(self.wait_or_give_up(why, Duration::ZERO, end)).await;
            waited.map_err(|why| if may_have_run { CallError::unknown(why.reason) } else { why })?;
        }
    }

    /// One from another peer.
    pub(crate) fn on_late_call(&self, late: &LateMessage, stamp: Option<Stamp>, mut reply: Reply) {
        let admitted = match self.admit(stamp, late.to.name()) {
            Ok(admitted) => admitted,
            Err(why) => return reply.send(answer(Err(why))),
        };
        if !reply.defer(late.call().left, Box::new(())) {
            return reply.send(answer(Err(CallError::not_executed(Reason::Full))));
        }
        let sink: WireReply = Box::new(move |replied| reply.send(answer(replied)));
        let how = (late.mode, late.call());
        let taken = self.host.deliver_late(late.to.name(), &late.message, &late.payload, how, sink);
        drop(admitted);
        if let Err((why, sink)) = taken {
            self.hosting.restores.prioritize(&late.to);
            sink(Err(refused(why, &late.to, &late.message)));
        }
    }
}
