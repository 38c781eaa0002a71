//! What a host needs from its peer to send and take reliable messages.

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use crate::id::ActorId;
use crate::limits::{MAX_OUTBOX_BYTES, MAX_OUTBOX_MESSAGES};
use crate::protocol::actor_watch::ObservedActor;
use crate::protocol::event::Event;
use crate::protocol::reliable::{MessageSource, Receipt, ReliableBatch, SenderStanding};

/// The reason why a reliable message was rejected. The message was not queued and will have no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The outbox has reached [`MAX_OUTBOX_MESSAGES`](crate::limits::MAX_OUTBOX_MESSAGES) or
    /// [`MAX_OUTBOX_BYTES`](crate::limits::MAX_OUTBOX_BYTES), because receivers are slow or unavailable. Drop the
    /// message, or store it in the actor's state and send it later.
    #[error(
        "the outbox is full ({MAX_OUTBOX_MESSAGES} messages or {MAX_OUTBOX_BYTES} bytes): receivers are slow \
         or unavailable"
    )]
    Full,
    /// The message could not be encoded, or is too large.
    #[error("encoding: {0}")]
    Codec(String),
    /// The sender's kind takes no checkpoints ([`CheckpointPolicy::Never`](crate::actor::CheckpointPolicy::Never)), so
    /// it could lose its record of what it sent.
    #[error("a kind without checkpoints cannot send reliable messages")]
    NoCheckpoints,
}

/// Describes reliable messages that could not be delivered because their receiver was stopped or never existed.
///
/// A stopped receiver may have handled the messages before it stopped, but its state no longer exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undelivered {
    /// The intended receiver.
    pub to: ActorId,
    /// The number of undelivered messages.
    pub messages: u64,
}

/// The result of looking up a receiver's life: the log index of its creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(doc), doc(hidden))]
pub enum Resolved {
    /// The actor exists, and was created at this log index.
    Life(u64),
    /// The leader has confirmed that the actor does not exist.
    NoSuchActor,
    /// The lookup failed, and should be retried later.
    Later,
}

/// The interface through which actors' reliable messages use the peer. No method may block.
#[doc(hidden)]
pub trait ReliableLink: Send + Sync + 'static {
    /// Returns the log index of an actor's creation, as far as this peer knows.
    fn life_of(&self, actor: &ActorId) -> Option<u64>;

    /// Returns whether a sender's messages may be accepted.
    fn standing(&self, sender: &MessageSource) -> SenderStanding;

    /// Looks up the log index of an actor's creation through the leader.
    fn resolve(&self, actor: ActorId) -> BoxFuture<'static, Resolved>;

    /// Like `resolve`, but for a receiver of messages, which may be created on demand.
    fn resolve_receiver(&self, actor: ActorId) -> BoxFuture<'static, Resolved> {
        self.resolve(actor)
    }

    /// Returns the actor's state in the actor directory.
    fn look(&self, actor: &ActorId) -> Option<ObservedActor>;

    /// Like `look`, but also accounts for the activations that a watcher has missed since its last observation.
    fn look_since(&self, actor: &ActorId, _before: Option<&ObservedActor>) -> Option<ObservedActor> {
        self.look(actor)
    }

    /// Notifies `subscriber` whenever the actor's entry may have changed, until the subscriber is dropped.
    fn watch(&self, actor: &ActorId, subscriber: mpsc::Sender<()>);

    /// Delivers messages to their receiver, and returns the outcome within a bounded time.
    fn deliver(&self, batch: ReliableBatch) -> BoxFuture<'static, Receipt>;

    /// Like [`ReliableLink::deliver`], but does not wait for an unavailable receiver.
    fn deliver_at_once(&self, batch: ReliableBatch) -> BoxFuture<'static, Receipt> {
        self.deliver(batch)
    }

    /// Emits an event about an actor's messages or checkpoints to this peer's subscribers.
    fn emit(&self, event: Event);

    /// Reports why a message or timer was put off. This becomes a blocker if retries keep reporting it.
    fn report_wait(&self, _awaited: String, _advice: &str) {}

    /// Whether a newer program than this peer's may have written messages or timers, as far as this peer knows.
    fn is_outdated(&self) -> bool {
        false
    }

    /// Whether all peers can restore an outbox that numbers its messages separately for each receiver.
    fn allows_receiver_counters(&self) -> bool {
        false
    }

    /// Whether this peer has a savepoint location.
    fn has_savepoints(&self) -> bool {
        false
    }

    /// Waits, for a short time at most, until this peer has applied everything that was committed before the call.
    /// Returns whether it has.
    fn catch_up(&self) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }
}
