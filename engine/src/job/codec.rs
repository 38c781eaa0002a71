//! Results, inputs and saved progress as bytes. This is the codec of actors' states and messages.

use serde::Serialize;
use serde::de::DeserializeOwned;
use standin_core::reuse::{Digest, digest};
use std::fmt::Write;

use crate::actor::{CodecError, MARK, decode_value, encode_unchecked_value, encode_value};
use crate::job::JobError;
use crate::limits::MAX_PANIC_TEXT_BYTES;
use crate::msgpack::{DecodeError, Input, MAX_DEPTH, MsgpackToken};
use crate::util::text::{abridge, escape};

/// The length at which the description of an input is cut off, in bytes.
const DESCRIPTION_BYTES: usize = 200;

fn codec_error(error: CodecError) -> JobError {
    JobError::Codec(error.to_string())
}

/// Encodes a value, or refuses one that the format does not preserve. The type itself may still reject the bytes.
pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, JobError> {
    encode_value(value).map_err(codec_error)
}

/// Like [`encode`], but always reads the value back. It may be large, so it is dropped before its copy is decoded.
pub(super) fn encode_verified<T: Serialize + DeserializeOwned>(value: T) -> Result<Vec<u8>, JobError> {
    let bytes = encode(&value)?;
    drop(value);
    read_back::<T>(bytes)
}

/// Refuses bytes that their type rejects. Once committed, they would fail every later run of the job.
pub(super) fn read_back<T: DeserializeOwned>(bytes: Vec<u8>) -> Result<Vec<u8>, JobError> {
    match decode_value::<T>(&bytes) {
        Ok(_) => Ok(bytes),
        Err(cause) => Err(JobError::Codec(format!("the value cannot be read back: {cause}"))),
    }
}

pub(super) fn encode_unchecked<T: Serialize>(value: &T) -> Result<Vec<u8>, JobError> {
    encode_unchecked_value(value).map_err(codec_error)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, JobError> {
    decode_value(bytes).map_err(codec_error)
}

/// An encoded value without the header that names its form.
fn body(encoded: &[u8]) -> Input<'_> {
    Input(if let [MARK, _, rest @ ..] = encoded { rest } else { encoded })
}

/// Skips the encoding of `Some(None)`, `Some(())` and the like, or an extension. Returns whether one was next.
fn skip_opaque(input: &mut Input<'_>) -> Result<bool, DecodeError> {
    if let [MARK, _, rest @ ..] = input.0 {
        input.0 = rest;
        return Ok(true);
    }
    Ok(input.extension()?.is_some())
}

/// Appends bytes that are equal for equal values: the entries of maps are sorted, and floats are normalized.
pub(super) fn append_canonical(encoded: &[u8], out: &mut Vec<u8>) -> Result<(), JobError> {
    canonical(&mut body(encoded), out, 0).map_err(|error| JobError::Codec(error.to_string()))
}

/// A digest that is equal for equal values.
pub(super) fn digest_of_value(encoded: &[u8]) -> Result<Digest, JobError> {
    let mut canonical = vec![];
    append_canonical(encoded, &mut canonical).map(|()| digest(&canonical))
}

fn canonical(input: &mut Input<'_>, out: &mut Vec<u8>, depth: usize) -> Result<(), DecodeError> {
    if depth >= MAX_DEPTH {
        return Err(serde::de::Error::custom("an input is nested too deeply"));
    }
    let before = input.0;
    let token = if skip_opaque(input)? { MsgpackToken::Nil } else { input.token()? };
    let float = |out: &mut Vec<u8>, number: f64| {
        out.push(0xcb);
        // Adding zero turns -0.0 into 0.0.
        out.extend(if number.is_nan() { f64::NAN } else { number + 0.0 }.to_be_bytes());
    };
    match token {
        MsgpackToken::F32(number) => float(out, number.into()),
        MsgpackToken::F64(number) => float(out, number),
        _ => out.extend_from_slice(before.split_at(before.len() - input.0.len()).0),
    }
    match token {
        MsgpackToken::List(count) => (0..count).try_for_each(|_| canonical(input, out, depth + 1)),
        MsgpackToken::Map(count) => {
            let mut entries = vec![];
            for _ in 0..count {
                let mut entry = vec![];
                (0..2).try_for_each(|_| canonical(input, &mut entry, depth + 1))?;
                entries.push(entry);
            }
            entries.sort_unstable();
            entries.iter().for_each(|entry| out.extend_from_slice(entry));
            Ok(())
        }
        _ => Ok(()),
    }
}

/// The beginning of an encoded value as JSON-like text, for error messages.
pub(super) fn describe(encoded: &[u8]) -> String {
    let mut text = String::new();
    if write_value(&mut body(encoded), &mut text).is_none() || text.len() > DESCRIPTION_BYTES {
        text.truncate(text.floor_char_boundary(DESCRIPTION_BYTES));
        text.push_str("...");
    }
    text
}

/// Returns nothing if it stops early. Each level adds a character, so the length limit also limits the depth.
fn write_value(input: &mut Input<'_>, text: &mut String) -> Option<()> {
    if text.len() >= DESCRIPTION_BYTES {
        return None;
    }
    if skip_opaque(input).ok()? {
        return write!(text, "_").ok();
    }
    let (count, is_map) = match input.token().ok()? {
        MsgpackToken::List(count) => (count, false),
        MsgpackToken::Map(count) => (count, true),
        MsgpackToken::Nil => return write!(text, "null").ok(),
        MsgpackToken::Bool(value) => return write!(text, "{value}").ok(),
        MsgpackToken::Unsigned(value) => return write!(text, "{value}").ok(),
        MsgpackToken::Signed(value) => return write!(text, "{value}").ok(),
        MsgpackToken::F32(value) => return write!(text, "{value:?}").ok(),
        MsgpackToken::F64(value) => return write!(text, "{value:?}").ok(),
        MsgpackToken::Blob(bytes) => return write!(text, "<{} bytes>", bytes.len()).ok(),
        MsgpackToken::Text(value) => {
            return write!(text, "{:?}", value.get(..value.floor_char_boundary(DESCRIPTION_BYTES))?).ok();
        }
    };
    text.push(if is_map { '{' } else { '[' });
    for at in 0..count {
        text.push_str(if at > 0 { ", " } else { "" });
        write_value(input, text)?;
        if is_map {
            text.push_str(": ");
            write_value(input, text)?;
        }
    }
    text.push(if is_map { '}' } else { ']' });
    Some(())
}

/// A user's error message as one line of bounded length, without terminal control characters.
pub(super) fn one_line(message: &str) -> String {
    abridge(&escape(&abridge(message, 2 * MAX_PANIC_TEXT_BYTES)), MAX_PANIC_TEXT_BYTES)
}
