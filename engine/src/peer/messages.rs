//! Messages to actors, as users send them.

use std::time::Duration;

use crate::actor::{ActorRef, Handler, Message, Mode};
use crate::error::CallError;
#[cfg(doc)]
use crate::error::Reason;
use crate::limits::DEFAULT_CALL_DEADLINE;
#[cfg(doc)]
use crate::limits::FAR_DEADLINE;
use crate::peer::Peer;
use crate::peer::calls::call::refused;

impl Peer {
    /// Sends a message and waits up to [`DEFAULT_CALL_DEADLINE`] (30 s) for the reply.
    ///
    /// If the actor is unavailable, for example because its home is down, the message waits on this peer.
    ///
    /// A failure of the actor's host can roll the message's effect back. If a job's task makes the call, the task's
    /// result is committed only after that effect is durable, and otherwise the task runs again.
    ///
    /// # Errors
    /// Returns a [`CallError`], which indicates whether the handler ran.
    pub fn ask<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> impl Future<Output = Result<M::Reply, CallError>> + Send {
        self.shared.calls.ask_actor::<A, M>(to, message, Mode::Ask, DEFAULT_CALL_DEADLINE)
    }

    /// Like [`Peer::ask`], but waits up to `deadline`.
    ///
    /// A deadline of [`FAR_DEADLINE`] (10 s) or more uses a coarse timer, and may expire late by up to twice
    /// [`PATIENCE_TICK`](crate::limits::PATIENCE_TICK) (200 ms in total).
    ///
    /// # Errors
    /// Returns a [`CallError`], which indicates whether the handler ran.
    pub fn ask_within<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> impl Future<Output = Result<M::Reply, CallError>> + Send {
        self.shared.calls.ask_actor::<A, M>(to, message, Mode::Ask, deadline)
    }

    /// Like [`Peer::ask_within`], but returns the reply only after a checkpoint that contains the message's effect is
    /// durable. Recovery never rolls back the state that the reply reflects.
    ///
    /// # Errors
    /// Returns a [`CallError`], which indicates whether the handler ran.
    pub fn ask_durable<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> impl Future<Output = Result<M::Reply, CallError>> + Send {
        self.shared.calls.ask_actor::<A, M>(to, message, Mode::AskDurable, deadline)
    }

    /// Puts a message into the actor's mailbox, without waiting for the actor to handle it.
    ///
    /// If the mailbox is full or the actor is unavailable, this method waits up to [`DEFAULT_CALL_DEADLINE`] (30 s).
    /// Use [`Peer::tell_within`] to set a different limit, or [`Peer::try_tell`] to avoid waiting.
    ///
    /// # Errors
    /// Returns a [`CallError`], which indicates whether the message may have reached the mailbox.
    pub async fn tell<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<(), CallError> {
        self.shared.calls.tell::<A, M>(to, message, DEFAULT_CALL_DEADLINE).await
    }

    /// Like [`Peer::tell`], but waits for at most `deadline`.
    ///
    /// # Errors
    /// Returns a [`CallError`], which indicates whether the message may have reached the mailbox.
    pub async fn tell_within<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> Result<(), CallError> {
        self.shared.calls.tell::<A, M>(to, message, deadline).await
    }

    /// Puts a message into the mailbox of an actor that runs on this peer, or fails immediately.
    ///
    /// # Errors
    /// Fails with [`Reason::Full`] if the mailbox is full, or with [`Reason::NotHere`] if the actor does not run on
    /// this peer. In both cases the message is not executed.
    pub fn try_tell<A: Handler<M>, M: Message>(&self, to: &ActorRef<A>, message: M) -> Result<(), CallError> {
        self.shared.calls.try_tell(to, message).map_err(|why| refused(why, to.id(), M::NAME))
    }
}
