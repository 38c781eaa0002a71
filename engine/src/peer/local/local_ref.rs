//! A reference to a local actor, and the calls that can be made to it.

use std::fmt;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::error::{CallError, Reason};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::Peer;
use crate::peer::local::envelope::{BoxLocalEnvelope, LocalLetter, LocalResult};
use crate::peer::local::{LocalActor, LocalHandler};
use crate::util::channel::{NoPlace, Sender};

/// A reference to a [local actor](LocalActor). When the last reference is dropped, the actor handles its queued
/// messages and then stops.
///
/// The reference is valid only in this process. It cannot be serialized or sent to another process.
pub struct LocalRef<A> {
    pub(super) items: Sender<BoxLocalEnvelope<A>, Peer>,
}

impl<A: LocalActor> LocalRef<A> {
    /// Sends a message and waits up to [`DEFAULT_CALL_DEADLINE`] (30 s) for the reply.
    ///
    /// # Errors
    /// Returns a [`CallError`], which indicates whether the handler ran. The reason is [`Reason::Stopped`] if the actor
    /// has stopped.
    pub async fn ask<M: Send + 'static>(&self, message: M) -> Result<A::Reply, CallError>
    where
        A: LocalHandler<M>,
    {
        self.ask_within(message, DEFAULT_CALL_DEADLINE).await
    }

    /// Like [`LocalRef::ask`], but waits up to `deadline`.
    ///
    /// A deadline of [`FAR_DEADLINE`](crate::limits::FAR_DEADLINE) (10 s) or more uses a coarse timer, and may expire
    /// late by up to twice [`PATIENCE_TICK`](crate::limits::PATIENCE_TICK) (200 ms in total).
    ///
    /// # Errors
    /// Returns a [`CallError`], which indicates whether the handler ran.
    pub async fn ask_within<M: Send + 'static>(
        &self,
        message: M,
        deadline: Duration,
    ) -> Result<A::Reply, CallError>
    where
        A: LocalHandler<M>,
    {
        let (way, answer) = oneshot::channel::<LocalResult<A::Reply>>();
        let mut left = deadline;
        if let Some(letter) = self.put_at_once(LocalLetter::new(message, Some(way)))? {
            left = Box::pin(self.put(letter, deadline)).await?;
        }
        match self.items.beside().shared.calls.within(left, answer).await {
            Some(Ok(Ok(reply))) => Ok(reply),
            Some(Ok(Err(error))) => Err(self.explained(error)),
            Some(Err(_)) => Err(CallError::unknown(Reason::HostGone)),
            None => Err(CallError::unknown(Reason::Deadline)),
        }
    }

    /// Puts a message into the actor's mailbox, waiting up to [`DEFAULT_CALL_DEADLINE`] (30 s) if the mailbox is full.
    /// Success does not mean that the message has been or will be handled.
    ///
    /// # Errors
    /// Fails with [`Reason::Full`] if the mailbox stays full, or with [`Reason::Stopped`] if the actor has stopped. In
    /// both cases the message is not executed.
    pub async fn tell<M: Send + 'static>(&self, message: M) -> Result<(), CallError>
    where
        A: LocalHandler<M>,
    {
        match self.put_at_once(LocalLetter::new(message, None))? {
            None => Ok(()),
            Some(letter) => Box::pin(self.put(letter, DEFAULT_CALL_DEADLINE)).await.map(drop),
        }
    }

    /// Puts a message into the actor's mailbox, or fails immediately if the mailbox is full.
    ///
    /// # Errors
    /// Fails with [`Reason::Full`] if the mailbox is full, or with [`Reason::Stopped`] if the actor has stopped. In
    /// both cases the message is not executed.
    pub fn try_tell<M: Send + 'static>(&self, message: M) -> Result<(), CallError>
    where
        A: LocalHandler<M>,
    {
        match self.put_at_once(LocalLetter::new(message, None))? {
            None => Ok(()),
            Some(_) => Err(CallError::not_executed(Reason::Full)),
        }
    }

    /// Into the mailbox, or back if that is full.
    fn put_at_once<M: Send + 'static>(
        &self,
        letter: LocalLetter<M, A::Reply>,
    ) -> Result<Option<LocalLetter<M, A::Reply>>, CallError>
    where
        A: LocalHandler<M>,
    {
        match self.items.try_place() {
            Ok(place) => {
                place.send(Box::new(letter));
                Ok(None)
            }
            Err(NoPlace::Full) => Ok(Some(letter)),
            Err(NoPlace::Closed) => Err(self.has_ended()),
        }
    }

    /// Into the mailbox, once there is room; how much time is left.
    async fn put<M: Send + 'static>(
        &self,
        letter: LocalLetter<M, A::Reply>,
        deadline: Duration,
    ) -> Result<Duration, CallError>
    where
        A: LocalHandler<M>,
    {
        let end = Instant::now() + deadline;
        match self.items.beside().shared.calls.within(deadline, pin!(self.items.place())).await {
            Some(Some(place)) => {
                place.send(Box::new(letter));
                Ok(end.saturating_duration_since(Instant::now()))
            }
            Some(None) => Err(self.has_ended()),
            None => Err(CallError::not_executed(Reason::Full)),
        }
    }

    fn has_ended(&self) -> CallError {
        self.explained(CallError::not_executed(Reason::Stopped))
    }

    /// An actor that ended with its peer did so for the peer's reason.
    fn explained(&self, error: CallError) -> CallError {
        match (&error.reason, self.items.beside().shared.why_locals_end()) {
            (Reason::Stopped | Reason::HostGone, Some(reason)) => CallError { reason, ..error },
            _ => error,
        }
    }
}

// By hand, because a derive would ask the same of `A`.
impl<A> Clone for LocalRef<A> {
    fn clone(&self) -> Self {
        Self { items: self.items.clone() }
    }
}

impl<A> fmt::Debug for LocalRef<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LocalRef({} on {})", std::any::type_name::<A>(), self.items.beside().shared.own.node)
    }
}
