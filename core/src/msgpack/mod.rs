//! Reads the engine's own types with rmp-serde, and has the tokenizer for users' values (`actor::msgpack`) and task
//! inputs (`job::codec`).

mod access;
#[cfg(test)]
mod tests;
mod token;

use rmp_serde::Deserializer;
use serde::Deserialize;
use std::fmt::Display;

pub(crate) use self::access::{Elements, Variant};
pub use self::token::{Input, MsgpackToken};

/// How deep lists and maps may lie within each other.
pub const MAX_DEPTH: usize = 1024;
/// The same limit for the engine's own types. rmp-serde recurses even to skip an unknown field, and untrusted input
/// must not overflow the stack of an unoptimized build.
const MAX_ENGINE_DEPTH: usize = 64;

/// Why bytes are not what they should be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(Box<str>);

impl DecodeError {
    #[cold]
    fn new(what: &dyn Display) -> Self {
        Self(what.to_string().into())
    }

    #[cold]
    fn cut_short() -> Self {
        Self::new(&"unexpected end of input")
    }
}

impl serde::de::Error for DecodeError {
    fn custom<T: Display>(what: T) -> Self {
        Self::new(&what)
    }
}

/// Reads one value. What follows it is left alone.
pub fn from_slice<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    let mut reader = Deserializer::from_read_ref(bytes);
    reader.set_max_depth(MAX_ENGINE_DEPTH);
    T::deserialize(&mut reader).map_err(|e| DecodeError::new(&e))
}

/// Reads one value in whose types dates, addresses and the like are written as people write them.
pub fn from_readable_slice<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, DecodeError> {
    let mut reader = Deserializer::from_read_ref(bytes).with_human_readable();
    reader.set_max_depth(MAX_ENGINE_DEPTH);
    T::deserialize(&mut reader).map_err(|e| DecodeError::new(&e))
}
