//! When an actor's state is written down, and how often it is copied.

use std::time::Duration;

use crate::limits::{DEFAULT_CHECKPOINT_INTERVAL, DEFAULT_COPIES};

/// Controls when checkpoints are taken.
///
/// The state is serialized between two messages. Each actor has at most one checkpoint in flight, so under load the
/// checkpoint rate is limited by how quickly checkpoints become durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(alias = "When")]
pub enum CheckpointPolicy {
    /// Takes a checkpoint after this many messages, and on request. A value of 0 is treated as 1.
    ///
    /// A panic rolls back fewer than this many earlier messages, so `EveryMessages(1)` rolls back only the message that
    /// panicked. To ensure that, the state is encoded on schedule even while the previous checkpoint is in flight. The
    /// guarantee holds for checkpoints of up to 64 KiB, unless saving them fails or takes more than two seconds.
    EveryMessages(u64),
    /// Takes a checkpoint this long after the first message that the last checkpoint does not include, and on request.
    /// Checkpoints are taken between handlers, and immediately after a handler that ran for at least this long.
    ///
    /// If the interval is 500 ms or more and nothing is waiting for the checkpoint, it may be delayed by up to
    /// [`GATHER_ROUTINE_SAVES`](crate::limits::GATHER_ROUTINE_SAVES) so that it can be batched with others.
    Every(Duration),
    /// Takes a checkpoint only when one is needed: when a handler calls
    /// [`Context::request_checkpoint`](super::Context::request_checkpoint), when a caller or a reliable message
    /// requires durability, and when the peer leaves the cluster.
    OnRequest,
    /// Takes no checkpoints after creation. The actor is always restored to its initial state, and requests for
    /// durability fail.
    Never,
}

/// Controls when an actor's [reliable messages](super::Context::send) are released to their receivers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outbox {
    /// A message is sent once a checkpoint that contains it is durable. This is the default.
    ///
    /// A reply is also held until all reliable messages that the actor received or sent before it are durable. This
    /// mode is safe for any handler: a message that was sent is never rolled back, so receivers never observe an effect
    /// that a failure later undoes. MillWheel calls this *strong productions*.
    Held,
    /// Messages and replies are sent immediately. The actor's handlers must be deterministic.
    ///
    /// After a failure, the actor again handles the messages that its last checkpoint did not include. The messages
    /// that it then sends reuse the sequence numbers of those sent before the failure, so they must be identical.
    /// Otherwise, the receiver keeps the original messages, and the sender's state is inconsistent with them. What a
    /// handler sends must therefore not depend on the order in which messages from different senders arrive, on plain
    /// calls, on randomness or on a clock.
    ///
    /// Each receiver's messages must also have the same order. An actor that forwards the messages of several senders
    /// to one receiver as they arrive must not be eager: a failure would lose some messages and duplicate others. The
    /// order between different receivers may change, unless the actor has had more than 16,384 receivers, was created
    /// with another policy, or was created before the upgrade to 0.1.2 was finalized.
    ///
    /// The order in which timers fire among messages must not matter either. An actor that forwards the running total
    /// of one sender can be eager, and so can one that waits for all inputs of a round and then sends in a fixed order.
    ///
    /// In a cluster with savepoints, messages that follow a session's message wait for a checkpoint, because a recovery
    /// ends the session.
    ///
    /// While it catches up, the actor can also receive responses to messages that it has not yet sent again. MillWheel
    /// calls this mode *weak productions*.
    ///
    /// The actor's checkpoints hold a counter for each receiver that it has ever had.
    Eager,
}

/// Controls what happens to an actor while its home node is down or has left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(alias = "Down")]
pub enum FailoverPolicy {
    /// The actor waits until its home node returns or is replaced, and so do messages to it. This is the default.
    Wait,
    /// After the home node has been unavailable for the given time, another peer restores the actor from its newest
    /// checkpoint. Of the peers that have registered the kind, the one that runs the fewest actors is chosen. When the
    /// home node returns, the actor moves back with its current state.
    ///
    /// The choice of the peer ignores zones. If that peer fails too, the actor returns home if it can, and otherwise
    /// fails over again.
    ///
    /// A home reclaims up to 256 actors at a time. The temporary host handles queued messages for up to a second,
    /// writes a final checkpoint, and hands the actor over.
    ///
    /// The events `TakenOver` and `HandedOver` report these changes. The new host also emits `ActorRecovered` after a
    /// failure, or `ActorMoved` after a handover.
    StandIn {
        /// The delay before failover, measured from when the home node was marked down or left. It has millisecond
        /// resolution and is capped at about 49 days. The delay restarts when a new Raft leader is elected.
        after: Duration,
    },
}

impl FailoverPolicy {
    pub(crate) fn stand_in_ms(self) -> Option<u32> {
        match self {
            FailoverPolicy::Wait => None,
            FailoverPolicy::StandIn { after } => Some(u32::try_from(after.as_millis()).unwrap_or(u32::MAX)),
        }
    }
}

/// A kind's settings for checkpoints, replication, reliable messages, failover and restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// When checkpoints are taken. The default is one second after a change.
    pub checkpoint: CheckpointPolicy,
    /// The number of other peers that store a copy of each checkpoint. A small cluster stores fewer copies.
    ///
    /// The default of 2 selects [`Builder::default_copies`](crate::Builder::default_copies), which is
    /// [majority copies](super::Copies::Majority) unless it is set. [`KindOf::copies`](super::KindOf::copies) overrides
    /// both settings, and can ask for exactly two copies.
    pub copies: u8,
    /// When reliable messages are sent. By default they wait for a durable checkpoint.
    pub outbox: Outbox,
    /// What happens to an actor while its home node is unavailable. By default it waits. The
    /// [creation options](crate::CreateOptions) can override this for an individual actor. If this field is
    /// [`FailoverPolicy::Wait`], [`Builder::default_failover`](crate::Builder::default_failover) applies. In a job
    /// with automatic node ids, that default is to fail over after 10 s. To make a kind wait regardless, use
    /// [`KindOf::failover`](super::KindOf::failover).
    pub down: FailoverPolicy,
    /// The maximum number of times that the actor is restarted after consecutive panics. The default, `None`, restarts
    /// it indefinitely.
    ///
    /// After one more panic, calls fail with [`Reason::Failed`](crate::Reason::Failed) and reliable messages to the
    /// actor wait, until it is [revived](crate::Peer::revive) or stopped. The count is reset when a new change becomes
    /// durable, after 60 s without a panic, and when the actor moves to another host. The delay between restarts
    /// doubles each time, from 10 ms up to 5 s.
    pub max_restarts: Option<u32>,
}

impl Default for Policy {
    /// Returns the default policy. A checkpoint is taken one second after a change and is stored on half of the voters.
    /// Reliable messages trigger a checkpoint immediately and wait for it. The actor waits while its home node is
    /// unavailable.
    fn default() -> Self {
        Self {
            checkpoint: CheckpointPolicy::Every(DEFAULT_CHECKPOINT_INTERVAL),
            copies: DEFAULT_COPIES,
            outbox: Outbox::Held,
            down: FailoverPolicy::Wait,
            max_restarts: None,
        }
    }
}
