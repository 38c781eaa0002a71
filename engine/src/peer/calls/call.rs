//! Calls: from a message and a name to a typed reply, or an error that tells the outcome.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

use crate::actor::{ActorRef, Handler, Host, Message, Mode, Pending, Refused, decode_reply};
use crate::clock::moment;
use crate::error::{CallError, Outcome, Reason};
use crate::id::{ActorId, Epoch, Incarnation};
use crate::limits::FAR_DEADLINE;
use crate::peer::calls::Calls;
use crate::peer::calls::attempts::Attempt;
use crate::peer::calls::remote_call::{encode_call, retried};
use crate::peer::calls::scope::TrackedCall;

impl Calls {
    /// Sends a message in the way that it [asks for](Message), and waits for its reply.
    pub(crate) async fn ask_actor<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        mode: Mode,
        deadline: Duration,
    ) -> Result<M::Reply, CallError> {
        if M::READS {
            self.read::<A, M>(to, message, mode, deadline).await
        } else if M::REPLIES_LATER {
            self.ask_late::<A, M>(to, message, mode, deadline).await
        } else {
            self.call::<A, M>(to, message, mode, deadline).await
        }
    }

    /// One call, wherever the actor is, however often that changes, within the deadline.
    pub(super) async fn call<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        mode: Mode,
        deadline: Duration,
    ) -> Result<M::Reply, CallError> {
        if !M::READS
            && mode == Mode::Ask
            && let Some(call) = self.scopes.track::<A>(to.id(), mode)
        {
            let asked = TypedAttempt::ask(self, to, message, call.mode()).tracked_as(call);
            return self.own.in_own_time(Box::pin(asked.go_on(moment(deadline), false))).await;
        }
        if let Some(far) = self.known_far(to.known()) {
            let end = moment(deadline);
            self.own.check_usable()?;
            let call = encode_call::<M>(to.id(), &message, mode)?;
            if let Some(payload) = self.call_there(&far, to.id(), call.into(), Duration::ZERO, end).await? {
                return decode_reply::<M>(&payload);
            }
            let asked = TypedAttempt::ask(self, to, message, mode);
            return self.own.in_own_time(Box::pin(asked.go_on(end, true))).await;
        }
        // Most often the actor is here and has room: no look at the directory and the clock is needed then. What else
        // there may be to do is put on the heap, so that this stays small.
        let (message, end, is_known) = match self.ask_at_once(to, message, mode) {
            Err(back) => (back, moment(deadline), false),
            Ok(pending) if deadline < FAR_DEADLINE => {
                let end = moment(deadline);
                match settled(self.own.by(end, pending).await, || self.late(to.id())) {
                    Ok(answer) => return answer,
                    Err((back, _)) => (back, end, true),
                }
            }
            Ok(pending) => {
                let mut limited = self.timer.limit(pending, deadline);
                match settled((&mut limited).await, || self.late(to.id())) {
                    Ok(answer) => return answer,
                    Err((back, _)) => (back, moment(limited.left()), true),
                }
            }
        };
        let asked = TypedAttempt::ask(self, to, message, mode);
        self.own.in_own_time(Box::pin(asked.go_on(end, is_known))).await
    }

    fn ask_at_once<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        mode: Mode,
    ) -> Result<Pending<M>, M> {
        match self.host_in_charge() {
            Some(host) => host.ask_local(to, message, mode == Mode::AskDurable).map_err(|(back, _)| back),
            None => Err(message),
        }
    }

    /// What runs here, unless this process's life as a member is over.
    #[inline]
    fn host_in_charge(&self) -> Option<&Host> {
        (!self.own.is_over.load(Ordering::Acquire)).then_some(&*self.host)
    }

    pub(crate) async fn tell<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> Result<(), CallError> {
        // As tokio's own channels do, so that who tells on and on lets others have the thread.
        tokio::task::coop::consume_budget().await;
        if let Some(call) = self.scopes.track::<A>(to.id(), Mode::Tell) {
            return self
                .own
                .in_own_time(Box::pin(self.tell_tracked(to, message, call, moment(deadline))))
                .await;
        }
        if let Some(far) = self.known_far(to.known()) {
            let end = moment(deadline);
            self.own.check_usable()?;
            let call = encode_call::<M>(to.id(), &message, Mode::Tell)?;
            if self.call_there(&far, to.id(), call.into(), Duration::ZERO, end).await?.is_some() {
                return Ok(());
            }
            let told = TypedAttempt::tell(self, to, message);
            return self.own.in_own_time(Box::pin(told.go_on(end, true))).await;
        }
        let message = match self.host_in_charge() {
            Some(host) => match host.tell_local(to, message) {
                Ok(()) => return Ok(()),
                Err((back, _)) => back,
            },
            None => message,
        };
        let told = TypedAttempt::tell(self, to, message);
        self.own.in_own_time(Box::pin(told.go_on(moment(deadline), false))).await
    }

    async fn tell_tracked<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        call: TrackedCall,
        end: Instant,
    ) -> Result<(), CallError> {
        if call.mode() == Mode::Tell || M::READS || M::REPLIES_LATER {
            let told = TypedAttempt::tell(self, to, message).tracked_as(call.without_escalation());
            return told.go_on(end, false).await;
        }
        match TypedAttempt::ask(self, to, message, call.mode()).tracked_as(call).go_on(end, false).await {
            // A `tell` reports only whether its message was delivered.
            Err(error)
                if error.outcome != Outcome::Executed && !matches!(error.reason, Reason::Panicked(_)) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Puts a message into the mailbox of an actor of this peer, without waiting.
    pub(crate) fn try_tell<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<(), Refused> {
        let tell = || self.host.tell_local(to, message).map_err(|(_, why)| why);
        let Some(call) = self.scopes.track::<A>(to.id(), Mode::Tell) else { return tell() };
        let epoch = self.host.running(to.id()).ok_or(Refused::NotHere)?;
        tell().map(|()| call.without_escalation().finish(self, to.id(), epoch, None))
    }

    /// A call in memory: typed, never serialized.
    async fn ask_here<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        mode: Mode,
        end: Instant,
    ) -> Settled<M, M::Reply> {
        let asked = self.host.ask_local_waiting(to, message, mode == Mode::AskDurable);
        let Some(asked) = self.own.by(end, pin!(asked)).await else {
            return Ok(Err(CallError::not_executed(Reason::Full)));
        };
        let not_taken = |(message, why)| (message, refused(why, to.id(), M::NAME));
        settled(self.own.by(end, asked.map_err(not_taken)?).await, || self.late(to.id()))
    }

    async fn tell_here<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        end: Instant,
    ) -> Settled<M, ()> {
        let left = end.saturating_duration_since(Instant::now());
        match self.within(left, pin!(self.host.tell_local_waiting(to, message))).await {
            Some(Ok(())) => Ok(Ok(())),
            Some(Err((back, why))) => Err((back, refused(why, to.id(), M::NAME))),
            None => Ok(Err(CallError::not_executed(Reason::Full))),
        }
    }

    /// Nothing came.
    pub(super) fn late(&self, from: &ActorId) -> CallError {
        self.note_vain_wait(from);
        CallError::unknown(self.own.over().unwrap_or(Reason::Deadline))
    }

    /// Actors that wait for each other are hard to find: so it is told if it was one that waited.
    pub(super) fn note_vain_wait(&self, to: &ActorId) {
        if self.host.is_asked_by(to) {
            crate::warn!(
                actor = %to,
                advice = "an actor handles one message at a time; call the method directly, or send the \
                 message without waiting for a reply",
                "an actor asked itself and was deadlocked until the deadline"
            );
        } else if tracing::enabled!(tracing::Level::DEBUG)
            && let Some(by) = self.host.asked_by()
        {
            crate::debug!(%by, %to, "an actor asked another actor and waited until the deadline");
        }
    }

    /// What comes within the deadline.
    pub(crate) async fn within<F: Future + Unpin>(&self, deadline: Duration, what: F) -> Option<F::Output> {
        match deadline < FAR_DEADLINE {
            true => self.own.by(Instant::now() + deadline, what).await,
            false => self.timer.limit(what, deadline).await,
        }
    }
}

/// What came of a message, or the message itself if trying again makes sense.
type Settled<M, T> = Result<Result<T, CallError>, (M, CallError)>;

/// No answer is too late a one.
fn settled<M: Message>(
    answer: Option<<Pending<M> as Future>::Output>,
    late: impl FnOnce() -> CallError,
) -> Settled<M, M::Reply> {
    match answer {
        // It waited in the mailbox of an activation that has ended.
        Some(Ok(reply)) => Ok(Ok(reply)),
        Some(Err(no_reply)) => match *no_reply {
            (why, Some(back)) if retried(&why) => Err((back, why)),
            (why, _) => Ok(Err(why)),
        },
        None => Ok(Err(late())),
    }
}

/// Gives a message to an actor of this peer.
type GiveHere<'a, A, M, T> = fn(&'a Calls, &'a ActorRef<A>, M, Mode, Instant) -> BoxFuture<'a, Settled<M, T>>;

/// A message that did not end where it began. An actor of this peer gets it as it is.
struct TypedAttempt<'a, A, M, T> {
    calls: &'a Calls,
    to: &'a ActorRef<A>,
    /// None once it is executed.
    message: Option<M>,
    mode: Mode,
    give: GiveHere<'a, A, M, T>,
    read: fn(&[u8]) -> Result<T, CallError>,
    /// What came of it here.
    outcome: Result<T, CallError>,
    tracked: Option<TrackedCall>,
    /// The activation that the last attempt went to.
    epoch: Epoch,
}

impl<'a, A: Handler<M>, M: Message> TypedAttempt<'a, A, M, M::Reply> {
    fn ask(calls: &'a Calls, to: &'a ActorRef<A>, message: M, mode: Mode) -> Self {
        let outcome = Err(CallError::not_executed(Reason::Deadline));
        let give = |calls: &'a Calls, to, message, mode, end| calls.ask_here(to, message, mode, end).boxed();
        Self {
            calls,
            to,
            message: Some(message),
            mode,
            give,
            read: decode_reply::<M>,
            outcome,
            tracked: None,
            epoch: Epoch(0),
        }
    }
}

impl<'a, A: Handler<M>, M: Message> TypedAttempt<'a, A, M, ()> {
    fn tell(calls: &'a Calls, to: &'a ActorRef<A>, message: M) -> Self {
        let outcome = Err(CallError::not_executed(Reason::Deadline));
        let give = |calls: &'a Calls, to, message, _, end| calls.tell_here(to, message, end).boxed();
        Self {
            calls,
            to,
            message: Some(message),
            mode: Mode::Tell,
            give,
            read: |_| Ok(()),
            outcome,
            tracked: None,
            epoch: Epoch(0),
        }
    }
}

impl<A: Handler<M>, M: Message, T: Send> TypedAttempt<'_, A, M, T> {
    fn tracked_as(self, call: TrackedCall) -> Self {
        Self { tracked: Some(call), ..self }
    }

    /// `is_known` says whether the actor was found before.
    async fn go_on(mut self, end: Instant, is_known: bool) -> Result<T, CallError> {
        let outcome = match self.calls.until_taken(self.to.known(), &mut self, end, is_known).await {
            Ok(Some(reply)) => (self.read)(&reply),
            Ok(None) => self.outcome,
            Err(error) => Err(error),
        };
        if let Some(call) = &self.tracked {
            call.finish(self.calls, self.to.id(), self.epoch, outcome.as_ref().err());
        }
        outcome
    }
}

impl<A: Handler<M>, M: Message, T: Send> Attempt for TypedAttempt<'_, A, M, T> {
    fn name(&self) -> &str {
        M::NAME
    }

    fn note_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
    }

    fn here(&mut self, end: Instant) -> BoxFuture<'_, Result<(), CallError>> {
        async move {
            let Some(message) = self.message.take() else { return Ok(()) };
            match (self.give)(self.calls, self.to, message, self.mode, end).await {
                Ok(outcome) => self.outcome = outcome,
                Err((back, why)) => {
                    self.message = Some(back);
                    return Err(why);
                }
            }
            Ok(())
        }
        .boxed()
    }

    fn frame(&mut self, _: Incarnation, _: Instant) -> Result<Vec<u8>, CallError> {
        let executed = || CallError::unknown(Reason::HostGone);
        encode_call::<M>(self.to.id(), self.message.as_ref().ok_or_else(executed)?, self.mode)
    }
}

pub(crate) fn refused(why: Refused, actor: &ActorId, message: &str) -> CallError {
    CallError::not_executed(match why {
        Refused::NotHere => Reason::NotHere,
        Refused::Full => Reason::Full,
        Refused::OtherType => Reason::NotHandled(format!("{message} of {}", actor.kind())),
    })
}
