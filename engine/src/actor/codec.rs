//! State, messages and replies as bytes. A user's serde code may fail or panic on any of them;
//! here both become errors.

use serde::Serialize;
use serde::de::DeserializeOwned;
use standin_core::codec::{append, guarded, reads, within};

use crate::actor::api::{Actor, Message, Snapshot};
use crate::actor::msgpack::{self, Notes};
use crate::error::{CallError, Reason};
use crate::limits::{MAX_CHECKPOINT_BYTES, MAX_MESSAGE_BYTES};

pub use standin_core::codec::CodecError;
pub(crate) use standin_core::codec::{decode_value, encode_unchecked_value, encode_value};

/// The reason why state from an older version could not be migrated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MigrateError {
    /// The kind does not support migration from this version.
    #[error("{kind} is at version {current} and cannot read version {found}")]
    Unsupported {
        /// The kind's name.
        kind: &'static str,
        /// The version of the stored state.
        found: u32,
        /// The version of the running program.
        current: u32,
    },
    /// The kind supports this version, but the stored state could not be decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// The reason why a stored state could not be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(not(doc), doc(hidden))]
pub enum StateError {
    /// The state cannot be decoded.
    #[error("the state cannot be decoded: {0}")]
    Codec(#[from] CodecError),
    /// The state has an older version, and its migration failed.
    #[error("the state cannot be migrated: {0}")]
    Migrate(#[from] MigrateError),
    /// The state was written by a newer program.
    #[error("the state has version {found}, which is newer than this program's version {current}")]
    Newer {
        /// The version of the stored state.
        found: u32,
        /// The version of the running program.
        current: u32,
    },
}

/// Encodes an actor's state.
///
/// # Errors
/// Returns [`CodecError`] if the codec fails or panics, or if the result exceeds [`MAX_CHECKPOINT_BYTES`].
#[doc(hidden)]
pub fn encode_state<A: Actor>(actor: &A) -> Result<Vec<u8>, CodecError> {
    guarded(|| actor.encode()).and_then(|bytes| within(bytes, MAX_CHECKPOINT_BYTES, "checkpoint"))
}

/// A state of this moment, if its kind has a cheap way to keep one.
pub(super) fn snapshot_of<A: Actor>(actor: &A) -> Result<Option<Snapshot>, CodecError> {
    guarded(|| Ok(actor.snapshot()))
}

/// Lets a user's code write a state, by these notes.
pub(super) fn write_state(
    encode: impl FnOnce() -> Result<Vec<u8>, CodecError>,
    notes: Notes,
) -> Result<(Vec<u8>, Notes), CodecError> {
    let limit = notes.limit.unwrap_or(MAX_CHECKPOINT_BYTES);
    let (written, notes) = msgpack::noting(notes, || guarded(encode));
    Ok((within(written?, limit, "checkpoint")?, notes))
}

/// Whether what was written of a state can be read again.
pub(super) fn read_back<A: Actor>(bytes: &[u8], notes: &Notes) -> Result<(), CodecError> {
    let read = msgpack::reading(notes, || decode_state::<A>(A::VERSION, bytes));
    // Its `Drop` may panic, too.
    let read = read.and_then(|actor| {
        Ok(guarded(|| {
            drop(actor);
            Ok(())
        })?)
    });
    read.map_err(|cause| {
        let what = std::any::type_name::<A>();
        CodecError::new(format!(
            "{what} cannot be read back: {cause}. Serialize that part differently (`#[serde(with = ...)]`): \
             serde cannot read 128-bit integers inside `tag`, `untagged` or `flatten`, and nesting is \
             limited to 1,023 levels"
        ))
    })
}

/// Reads an actor's state of any version up to [`Actor::READS_UP_TO`].
///
/// # Errors
/// [`StateError`] says which of its ways failed.
pub fn decode_state<A: Actor>(version: u32, bytes: &[u8]) -> Result<A, StateError> {
    if version > A::VERSION.max(A::READS_UP_TO) {
        return Err(StateError::Newer { found: version, current: A::VERSION });
    }
    if version == A::VERSION {
        return Ok(guarded(|| A::decode(bytes))?);
    }
    Ok(guarded(|| Ok(A::migrate(version, bytes)))??)
}

/// Encodes a message for another peer.
///
/// # Errors
/// Fails with [`Reason::Codec`]. The message was not executed.
#[doc(hidden)]
pub fn encode_message<M: Message>(message: &M) -> Result<Vec<u8>, CallError> {
    append_message(room(), message)
}

/// Encodes a message for another peer, and appends it to `frame`.
///
/// # Errors
/// Fails for the same reasons as [`encode_message`].
#[doc(hidden)]
pub fn append_message<M: Message>(frame: Vec<u8>, message: &M) -> Result<Vec<u8>, CallError> {
    append::<_, MAX_MESSAGE_BYTES>(frame, message, "message", Some(reads::<M>))
        .map_err(|e| CallError::not_executed(Reason::Codec(e.to_string())))
}

/// Why a message could not be encoded, for an error that says by itself that it is about that.
pub(super) fn why_not_encoded(error: CallError) -> String {
    match error.reason {
        Reason::Codec(why) => why,
        other => other.to_string(),
    }
}

/// Decodes a message from another peer.
///
/// # Errors
/// Fails with [`Reason::Codec`]. The message was not executed.
#[doc(hidden)]
pub fn decode_message<M: Message>(payload: &[u8]) -> Result<M, CallError> {
    guarded(|| msgpack::from_slice(payload))
        .map_err(|e| CallError::not_executed(Reason::Codec(format!("message {}: {e}", M::NAME))))
}

/// Encodes a reply for another peer.
///
/// # Errors
/// Fails with [`Reason::Codec`]. The message was executed.
#[doc(hidden)]
pub fn encode_reply<R: Serialize>(reply: &R) -> Result<Vec<u8>, CallError> {
    append::<_, MAX_MESSAGE_BYTES>(room(), reply, "reply", None)
        .map_err(|e| CallError::executed(Reason::Codec(e.to_string())))
}

/// The same of one whose type can be read here, too.
pub(super) fn encode_own_reply<R: Serialize + DeserializeOwned>(reply: &R) -> Result<Vec<u8>, CallError> {
    append::<_, MAX_MESSAGE_BYTES>(room(), reply, "reply", Some(reads::<R>))
        .map_err(|e| CallError::executed(Reason::Codec(e.to_string())))
}

/// Decodes a reply from another peer.
///
/// # Errors
/// Fails with [`Reason::Codec`]. The message was executed.
#[doc(hidden)]
pub fn decode_reply<M: Message>(payload: &[u8]) -> Result<M::Reply, CallError> {
    guarded(|| msgpack::from_slice(payload))
        .map_err(|e| CallError::executed(Reason::Codec(format!("reply to {}: {e}", M::NAME))))
}

/// Rewrites an encoded reply for a caller that sent JSON and does not know the reply's type. A reply that cannot be
/// rewritten stays as it is, because the caller can read that form too.
pub(super) fn reply_for_json<R: Serialize + DeserializeOwned>(reply: Vec<u8>) -> Vec<u8> {
    let rewritten = guarded(|| msgpack::to_json_form(&msgpack::from_slice::<R>(&reply)?));
    rewritten.ok().filter(|bytes| bytes.len() <= MAX_MESSAGE_BYTES).unwrap_or(reply)
}

/// For most messages and replies.
#[inline]
fn room() -> Vec<u8> {
    Vec::with_capacity(64)
}
