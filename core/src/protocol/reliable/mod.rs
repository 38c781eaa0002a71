//! Reliable messages: what a receiver remembers of its senders, and what a sender keeps of what it sent.
//!
//! Each sender numbers its messages, and says with each which one it had sent to the same target before. The
//! receiver takes a message once, and none before the one it follows; its [`Inbox`], the newest number of each
//! sender, is part of its checkpoint. The sender keeps a message in its [`ReliableOutbox`], part of its own checkpoint,
//! until a *durable* checkpoint of the receiver covers it, and sends it again until then. So the effect on the
//! receiver's state is there exactly once, whichever of the two goes back to a checkpoint, however often.
//!
//! This is MillWheel's scheme (Akidau et al., VLDB 2013), with the peers' checkpoints in place of its store.
//!
//! Senders and receivers are identified by their name and the log index of their creation, so a recreated actor has no
//! history. An unknown sender is either new or stopped, and the receiver asks the actor directory which. This is safe
//! because the receiver forgets a sender only after its own peer has applied the stop.

mod inbox;
mod outbox;
mod structure;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::clock::millis;
use crate::error::CallError;
use crate::id::ActorId;
use crate::limits::DELIVERY_DEADLINE;
use crate::util::blob::Blob;
use crate::util::extension::extension;

pub use inbox::{Inbox, InboxVerdict};
pub use outbox::{OutboxBatch, OutboxTask, OutgoingMessage, ReliableOutbox};

/// The sender of a reliable message. An actor that is stopped and then created again with the same name is a different
/// sender.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[doc(alias = "Sender")]
pub enum MessageSource {
    /// An actor.
    Actor {
        /// The actor's name.
        id: ActorId,
        /// The log index of the actor's creation, which distinguishes it from other actors that had the same name.
        life: u64,
    },
    /// A session, which code outside an actor uses. It is identified by the log index of its registration.
    Client(u64),
}

impl fmt::Display for MessageSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MessageSource::Actor { id, .. } => id.fmt(f),
            MessageSource::Client(session) => write!(f, "session {session}"),
        }
    }
}

/// Whether a sender's messages may still be taken, as one peer's applied state tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SenderStanding {
    /// It lives. Of a client's session: in which generation.
    Current(u64),
    /// This peer has not applied its beginning yet.
    NotYet,
    /// It has ended: what still comes of it is late.
    Over,
}

/// One reliable message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReliableMessage {
    /// Its number: higher than that of every earlier message from the sender to this target.
    pub seq: u64,
    /// The number of the message that must be taken before this one; 0 if there is none.
    pub after: u64,
    /// The message's name.
    pub message: String,
    /// The message, encoded.
    pub payload: Blob,
    /// Whether the sender wants the reply.
    pub is_ask: bool,
}

impl ReliableMessage {
    /// What tells it from others: the same for the same message, also where a map in it is written in another order the
    /// next time.
    pub fn print(&self) -> u64 {
        let sum = |bytes: &[u8]| bytes.iter().fold(0_u64, |sum, b| sum.wrapping_add(MIXED[usize::from(*b)]));
        sum(self.message.as_bytes()).rotate_left(32).wrapping_add(sum(&self.payload))
    }
}

/// A number without pattern for each byte (`SplitMix64`). It is in checkpoints.
const MIXED: [u64; 256] = {
    let (mut mixed, mut n) = ([0; 256], 0);
    while n < mixed.len() {
        mixed[n] = structure::mix((n as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        n += 1;
    }
    mixed
};

/// Messages of one sender on their way to one life of one actor, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReliableBatch {
    /// Who sends them.
    pub from: MessageSource,
    /// To whom.
    pub to: ActorId,
    /// In which of its lives.
    pub life: u64,
    /// The sender has the replies up to this number: they need not be remembered any more.
    pub answered: u64,
    /// The messages. None: the sender only says which replies it has.
    pub items: Vec<ReliableMessage>,
    #[serde(default, skip_serializing_if = "BatchExtension::is_empty")]
    pub extension: BatchExtension,
}

extension! {
    /// What has come to them since c205d37.
    pub struct BatchExtension {
        /// Which of a session's clients sends them. Those of an older one than the directory has count no more.
        pub generation: u64,
        /// Whether a barrier to the same receiver follows the first message, so that the sender is blocked until these
        /// messages are accepted.
        pub precedes_barrier: bool,
        /// The duration of the longest earlier attempt that has timed out, or 0.
        pub timed_out_ms: u64,
    }
}

/// The transport supports no longer timeout.
const MAX_DELIVERY_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

impl ReliableBatch {
    /// How long this attempt waits for its receipt. A retry starts at the end of the receiver's mailbox, so with a
    /// fixed timeout, a receiver that is always further behind could never acknowledge anything.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.extension.timed_out_ms.saturating_mul(2))
            .clamp(DELIVERY_DEADLINE, MAX_DELIVERY_TIMEOUT)
    }
}

/// Updates a value of [`BatchExtension::timed_out_ms`] after an attempt that has ended without a receipt.
pub fn note_failed_delivery(timed_out_ms: &mut u64, took: Duration) {
    // A timeout may fire slightly early.
    if took >= DELIVERY_DEADLINE / 2 {
        *timed_out_ms = millis(took).max(*timed_out_ms);
    }
}

/// The reply to a message, encoded; or why there is none, though the message was taken.
pub type Replied = Result<Blob, CallError>;

/// What became of [`ReliableBatch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// A durable checkpoint of the receiver covers all of them. The replies, by number, to those that wanted one.
    Durable(BTreeMap<u64, Replied>),
    /// Not known to be durable: they are to be sent again.
    Later,
    /// The receiver's life is over.
    Over,
    /// A durable checkpoint covers them up to one, and here are the replies to those. The others are to be sent again:
    /// not all replies fit into one receipt.
    Partly {
        /// The number of that one.
        up_to: u64,
        /// As above.
        replies: BTreeMap<u64, Replied>,
    },
}
