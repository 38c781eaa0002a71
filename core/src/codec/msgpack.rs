//! States, messages and replies as bytes: MessagePack with field names, as rmp-serde writes it, and what that leaves
//! out.
//!
//! What rmp-serde would write, and then read as something else or not at all, begins with a byte that begins nothing
//! in MessagePack, and with the [form](Form) of what follows:
//!
//! - A `Some` around nothing (`Some(None)`, `Some(())`) would be nil, as `None` is. It is a mark of its own.
//! - What has a short form for machines and a long one for people, as addresses have, is written in the short one. But
//!   serde keeps what lies behind `tag`, `untagged` and `flatten` for a moment, and then reads the long form, whatever
//!   the format says. Where that comes to light, all is written in the long one.
//! - A struct without fields is an empty list, which cannot be read as one behind `untagged`. In the long form it is
//!   nil.
//!
//! All else is written as ever, and read by rmp-serde, which users may do, too.

mod reader;
mod shapes;
#[cfg(test)]
mod tests;
mod writer;

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::Cell;

use self::reader::ValueReader;
pub use self::shapes::Shapes;
use self::writer::{ValueWriter, WriterPage};
use crate::codec::CodecError;

/// Begins what rmp-serde does not read, and stands for a `Some` around nothing. MessagePack never uses it.
pub const MARK: u8 = 0xc1;
/// How values are written that have a form for people and one for machines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Form {
    /// For machines.
    #[default]
    Short,
    /// For people.
    Long,
    /// A message that was converted from JSON without type information, or the reply to one. Like the long form, but
    /// the reader makes up for what JSON cannot express, and rejects unknown fields.
    Json,
}

impl Form {
    fn number(self) -> u8 {
        match self {
            Form::Short => 1,
            Form::Long => 2,
            Form::Json => 3,
        }
    }

    fn of(number: u8) -> Option<Self> {
        [Form::Short, Form::Long, Form::Json].into_iter().find(|form| form.number() == number)
    }
}

/// What a writer is to do and to note.
#[derive(Debug, Default)]
pub struct Notes {
    pub form: Form,
    /// How long it may become, in bytes: room that is there at once need not grow.
    pub room: usize,
    /// An empty buffer to write into. [`to_vec`] takes it.
    pub buffer: Option<Vec<u8>>,
    /// The longest that may be written, in bytes; none for what is looked at afterwards.
    pub limit: Option<usize>,
    /// What kinds of things were written where, if anybody wants to know.
    pub shapes: Option<Box<Shapes>>,
    /// Whether something was written that may not read back.
    pub is_doubtful: bool,
    /// Whether it lies too deep to be read.
    pub is_too_deep: bool,
}

thread_local! {
    /// For a writer that is called by a user's code.
    static NOTES: Cell<Option<Notes>> = const { Cell::new(None) };
    /// Whether what is read just now is known to lie too deep. To find that out would take much of the stack.
    static IS_TOO_DEEP: Cell<bool> = const { Cell::new(false) };
}

/// Lets [`to_vec`] go by these notes wherever `work` calls it.
pub fn noting<T>(notes: Notes, work: impl FnOnce() -> T) -> (T, Notes) {
    let before = NOTES.replace(Some(notes));
    let done = work();
    (done, NOTES.replace(before).unwrap_or_default())
}

/// Reads what was written with these notes.
pub fn reading<T>(notes: &Notes, work: impl FnOnce() -> T) -> T {
    let before = IS_TOO_DEEP.replace(notes.is_too_deep);
    let done = work();
    IS_TOO_DEEP.set(before);
    done
}

/// Writes a value.
pub fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
    let Some(mut notes) = NOTES.take() else { return append(Vec::new(), value, &mut Notes::default()) };
    let mut buffer = notes.buffer.take().unwrap_or_default();
    buffer.reserve_exact(notes.room);
    let written = append(buffer, value, &mut notes);
    NOTES.set(Some(notes));
    written
}

/// Writes a value in [`Form::Json`].
pub fn to_json_form<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
    append(Vec::new(), value, &mut Notes { form: Form::Json, ..Notes::default() })
}

/// Whether `bytes` are in [`Form::Json`].
#[inline]
pub fn is_json_form(bytes: &[u8]) -> bool {
    matches!(bytes, [MARK, form, ..] if *form == Form::Json.number())
}

/// Writes a value behind what is there already.
#[inline]
pub fn append<T: Serialize + ?Sized>(
    before: Vec<u8>,
    value: &T,
    notes: &mut Notes,
) -> Result<Vec<u8>, CodecError> {
    let mut page = WriterPage::new(before, notes);
    value.serialize(ValueWriter::new(&mut page))?;
    Ok(page.finish())
}

/// Reads what [`to_vec`] wrote.
#[inline]
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    if IS_TOO_DEEP.get() {
        return Err(CodecError::new("it is nested too deeply"));
    }
    match bytes {
        [MARK, form, rest @ ..] => {
            let form = Form::of(*form).ok_or_else(|| {
                CodecError::new(format!(
                    "a later release wrote this (this program has standin {})",
                    crate::RELEASE
                ))
            })?;
            T::deserialize(&mut ValueReader::new(rest, form)).map_err(CodecError::new)
        }
        _ => rmp_serde::from_slice(bytes).map_err(CodecError::new),
    }
}
