//! Errors of calls. Each says whether the effect happened, did not, or is unknown.

use serde::{Deserialize, Serialize};
use std::fmt;

use crate::id::InvalidName;
use crate::limits::{DEFAULT_MAILBOX, MAX_CLIENT_SESSIONS};
use crate::util::text::escape;

/// Whether the handler ran for a call that returned no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The handler did not run and never will. It is safe to retry.
    NotExecuted,
    /// The handler ran, but the caller did not get its reply.
    Executed,
    /// The handler may have run, at most once. Retry only if the message is idempotent.
    Unknown,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outcome::NotExecuted => "not executed",
            Outcome::Executed => "executed",
            Outcome::Unknown => "outcome unknown",
        })
    }
}

/// The reason why a call returned no reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The caller's deadline passed.
    #[error("the deadline passed")]
    Deadline,
    /// The actor does not exist. This was confirmed by reading the actor directory through the leader.
    #[error("there is no such actor; create it first")]
    NoSuchActor,
    /// The session does not exist or was closed. Restoring the cluster from a savepoint closes all sessions.
    #[error("there is no such session, or it was closed")]
    NoSuchSession,
    /// `create` failed because another call had already created an actor with this name.
    #[error("an actor with that name already exists")]
    AlreadyExists,
    /// Every copy of the actor's last checkpoint is permanently lost.
    #[error(
        "the actor is lost: no copy of its checkpoint is left; restore a savepoint, or recreate the actor if it \
         is one of your own"
    )]
    Lost,
    /// The actor's handlers panicked more often than its policy allows, so it is no longer restarted.
    #[error("the actor has failed: it panicked too often; fix its handler, then revive it")]
    Failed,
    /// The actor is not running on the peer that received the call. It may be moving to another peer.
    #[error("the actor is not running on that peer")]
    NotHere,
    /// The actor was stopped.
    #[error("the actor was stopped")]
    Stopped,
    /// The actor's mailbox, or the send queue to its peer, is full.
    #[error("the queue is full (most have room for {DEFAULT_MAILBOX} messages); slow down and try again")]
    Full,
    /// The handler panicked. Unless the message was read-only, the actor restarts from its last checkpoint.
    #[error("the handler panicked: {}", escape(.0))]
    Panicked(String),
    /// The connection broke, or the actor's host left or was replaced, while the call was in flight. A client also gets
    /// this error from a peer that holds no lease.
    #[error(
        "the actor's host became unavailable, or the contacted peer holds no lease (check that the cluster \
         has a majority)"
    )]
    HostGone,
    /// This peer was retired: another process took over its node id.
    #[error("this peer was retired by a newer process with the same node id")]
    Retired,
    /// This peer is shutting down.
    #[error("this peer is shutting down")]
    Shutdown,
    /// The target peer has not registered the kind, or the kind does not handle the message.
    #[error("no handler is registered for {}; register the kind and its messages with the builder", escape(.0))]
    NotHandled(String),
    /// A message or reply could not be encoded or decoded, or is too large.
    #[error("encoding: {}", escape(.0))]
    Codec(String),
    /// A name is invalid.
    #[error("{}", escape(.0))]
    InvalidName(String),
    /// No quorum, leader or suitable peer was available before the deadline.
    #[error("{}", escape(.0))]
    Unavailable(String),
    /// The cluster already has `MAX_CLIENT_SESSIONS` open sessions.
    #[error("the cluster has reached its limit of {MAX_CLIENT_SESSIONS} open sessions; close some")]
    TooManySessions,
    /// Another client has resumed the session. Further messages that this client sends in it have no effect.
    #[error("this session was taken over: another client has resumed it")]
    SessionTaken,
    /// The message may already have been handled, and its reply is no longer stored.
    #[error("the message may already have been handled, and its reply is no longer available")]
    ReplyGone,
    /// The receiver has already accepted a different message with this sequence number in the same session. This
    /// happens if the previous client was still sending while its successor resumed the session.
    #[error(
        "message {0} of this session differs from the one sent earlier; resend the same messages, or open a \
         new session"
    )]
    OtherMessage(u64),
    /// The actor handled the message, but dropped the reply handle (`ReplyTo`) without replying.
    #[error("the actor handled the message, but will not reply")]
    NotAnswered,
    /// The client's certificate does not permit the operation, or the kind is private to members of the cluster.
    #[error("not allowed: {}", escape(.0))]
    NotAllowed(String),
    /// The peer has reached a limit on the requests that clients may have in flight. The text names the limit.
    #[error("this peer is overloaded: {}; wait for pending replies, or try again later", escape(.0))]
    Busy(String),
}

/// The error of a call that returned no reply. It states whether the handler ran and why the call failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{outcome}: {reason}")]
pub struct CallError {
    /// Whether the handler ran.
    pub outcome: Outcome,
    /// What went wrong.
    pub reason: Reason,
}

/// Allows `?` to propagate both invalid names and failed calls in the same function.
impl From<InvalidName> for CallError {
    fn from(why: InvalidName) -> Self {
        Self::not_executed(Reason::InvalidName(why.to_string()))
    }
}

impl CallError {
    /// Creates an error for a call whose handler did not run.
    pub fn not_executed(reason: Reason) -> Self {
        Self { outcome: Outcome::NotExecuted, reason }
    }

    /// Creates an error for a call whose handler ran.
    pub fn executed(reason: Reason) -> Self {
        Self { outcome: Outcome::Executed, reason }
    }

    /// Creates an error for a call whose handler may have run.
    pub fn unknown(reason: Reason) -> Self {
        Self { outcome: Outcome::Unknown, reason }
    }

    /// Returns `true` if the handler did not run, so that a retry cannot execute the message twice.
    pub fn is_retry_safe(&self) -> bool {
        self.outcome == Outcome::NotExecuted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_panic_is_displayed_on_one_line() {
        let error = CallError::unknown(Reason::Panicked("a\nb\u{202e}".into()));
        assert_eq!(error.to_string(), r"outcome unknown: the handler panicked: a\nb\u{202e}");
    }
}
