//! Users' values as bytes. A user's serde code may fail or panic; here both become errors.

pub mod msgpack;

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::panic::{AssertUnwindSafe, catch_unwind};

use self::msgpack::{Form, Notes};
use crate::limits::MAX_CHECKPOINT_BYTES;
use crate::util::text::panic_text;

/// An error in encoding or decoding a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CodecError(String);

impl CodecError {
    /// Creates an error from the codec's own error or message.
    pub fn new(cause: impl std::fmt::Display) -> Self {
        Self(cause.to_string())
    }
}

/// Encodes a task's result or another value of a job, so that [`decode_value`] returns the same value.
pub fn encode_value<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, CodecError> {
    append::<_, MAX_CHECKPOINT_BYTES>(Vec::new(), value, "value", Some(reads::<T>))
}

/// Encodes a value whose type cannot be read back here. The long form is readable wherever the short one is.
pub fn encode_unchecked_value<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let write = |notes: &mut Notes| guarded(|| msgpack::append(Vec::new(), value, notes));
    let mut notes = Notes::default();
    let short = write(&mut notes)?;
    let bytes =
        if notes.is_doubtful { write(&mut Notes { form: Form::Long, ..Notes::default() })? } else { short };
    within(bytes, MAX_CHECKPOINT_BYTES, "value")
}

pub fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    guarded(|| msgpack::from_slice(bytes))
}

/// See [`reads`].
type ReadCheck = fn(&[u8]) -> Result<(), CodecError>;

/// Reads a value for the sake of reading it.
pub fn reads<T: DeserializeOwned>(bytes: &[u8]) -> Result<(), CodecError> {
    guarded(|| msgpack::from_slice::<T>(bytes).map(drop))
}

/// Writes a value so that the other end can read it: what is of a doubtful kind is read here first.
#[inline]
pub fn append<T: Serialize, const LIMIT: usize>(
    bytes: Vec<u8>,
    value: &T,
    what: &str,
    reads: Option<ReadCheck>,
) -> Result<Vec<u8>, CodecError> {
    let (before, mut notes) = (bytes.len(), Notes::default());
    let write = |bytes, notes: &mut Notes| {
        let bytes = guarded(|| msgpack::append(bytes, value, notes))?;
        limited(bytes.len() - before, LIMIT, what)?;
        Ok(bytes)
    };
    let mut bytes = write(bytes, &mut notes)?;
    let Some(reads) = reads.filter(|_| notes.is_doubtful) else { return Ok(bytes) };
    if notes.is_too_deep {
        return Err(CodecError(format!("the {what} is nested too deeply to be read")));
    }
    if reads(&bytes[before..]).is_ok() {
        return Ok(bytes);
    }
    bytes.truncate(before);
    let bytes = write(bytes, &mut Notes { form: Form::Long, ..Notes::default() })?;
    let unread = |cause| CodecError(format!("the {what} cannot be read back: {cause}"));
    reads(&bytes[before..]).map_err(unread).map(|()| bytes)
}

pub fn within(bytes: Vec<u8>, limit: usize, what: &str) -> Result<Vec<u8>, CodecError> {
    limited(bytes.len(), limit, what).map(|()| bytes)
}

#[inline]
fn limited(length: usize, limit: usize, what: &str) -> Result<(), CodecError> {
    if length <= limit { Ok(()) } else { Err(too_long(length, limit, what)) }
}

#[cold]
fn too_long(length: usize, limit: usize, what: &str) -> CodecError {
    let instead = match what {
        "message" => "send it in parts",
        "reply" => "reply in parts",
        "value" => "split it into several values",
        _ => "spread the state over several actors",
    };
    CodecError(format!("a {what} of {length} bytes is too large; the limit is {limit}: {instead}"))
}

/// Nothing that `code` may leave half done is looked at after a panic: it builds a new value, or
/// only reads.
#[inline]
pub fn guarded<T>(code: impl FnOnce() -> Result<T, CodecError>) -> Result<T, CodecError> {
    catch_unwind(AssertUnwindSafe(code))
        .unwrap_or_else(|panic| Err(CodecError(format!("panicked: {}", panic_text(&*panic)))))
}
