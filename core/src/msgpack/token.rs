//! MessagePack, piece by piece. No length is trusted: what it promises has to be there.

use crate::msgpack::DecodeError;

/// The next piece of what is read.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MsgpackToken<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    /// Below zero.
    Signed(i64),
    F32(f32),
    F64(f64),
    Text(&'de str),
    Blob(&'de [u8]),
    /// The beginning of so many values. There are at least as many bytes.
    List(usize),
    /// The beginning of so many pairs. There are at least as many bytes.
    Map(usize),
}

/// What is still to be read.
#[derive(Debug, Clone, Copy)]
pub struct Input<'de>(pub &'de [u8]);

impl<'de> Input<'de> {
    fn bytes(&mut self, length: usize) -> Result<&'de [u8], DecodeError> {
        let (bytes, rest) = self.0.split_at_checked(length).ok_or_else(DecodeError::cut_short)?;
        self.0 = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(DecodeError::cut_short)?;
        self.0 = rest;
        Ok(*bytes)
    }

    /// A number of one, two, four or eight bytes.
    fn unsigned(&mut self, size: u8) -> Result<u64, DecodeError> {
        Ok(match size {
            0 => u8::from_be_bytes(self.array()?).into(),
            1 => u16::from_be_bytes(self.array()?).into(),
            2 => u32::from_be_bytes(self.array()?).into(),
            _ => u64::from_be_bytes(self.array()?),
        })
    }

    fn signed(&mut self, size: u8) -> Result<i64, DecodeError> {
        Ok(match size {
            0 => i8::from_be_bytes(self.array()?).into(),
            1 => i16::from_be_bytes(self.array()?).into(),
            2 => i32::from_be_bytes(self.array()?).into(),
            _ => i64::from_be_bytes(self.array()?),
        })
    }

    fn length(&mut self, size: u8) -> Result<usize, DecodeError> {
        usize::try_from(self.unsigned(size)?).map_err(|_| DecodeError::cut_short())
    }

    /// How many values begin here. Each takes a byte at least.
    fn many(&self, count: usize) -> Result<usize, DecodeError> {
        if count <= self.0.len() { Ok(count) } else { Err(DecodeError::cut_short()) }
    }

    fn text(&mut self, length: usize) -> Result<MsgpackToken<'de>, DecodeError> {
        str::from_utf8(self.bytes(length)?).map(MsgpackToken::Text).map_err(|e| DecodeError::new(&e))
    }

    pub fn token(&mut self) -> Result<MsgpackToken<'de>, DecodeError> {
        let [first] = self.array()?;
        let few = usize::from(first);
        Ok(match first {
            ..0x80 => MsgpackToken::Unsigned(first.into()),
            0x80..0x90 => MsgpackToken::Map(self.many(few & 0xf)?),
            0x90..0xa0 => MsgpackToken::List(self.many(few & 0xf)?),
            0xa0..0xc0 => return self.text(few & 0x1f),
            0xc0 => MsgpackToken::Nil,
            0xc2 | 0xc3 => MsgpackToken::Bool(first == 0xc3),
            0xc4..=0xc6 => {
                let length = self.length(first - 0xc4)?;
                MsgpackToken::Blob(self.bytes(length)?)
            }
            0xca => MsgpackToken::F32(f32::from_be_bytes(self.array()?)),
            0xcb => MsgpackToken::F64(f64::from_be_bytes(self.array()?)),
            0xcc..=0xcf => MsgpackToken::Unsigned(self.unsigned(first - 0xcc)?),
            0xd0..=0xd3 => {
                let number = self.signed(first - 0xd0)?;
                u64::try_from(number).map_or(MsgpackToken::Signed(number), MsgpackToken::Unsigned)
            }
            0xd9..=0xdb => {
                let length = self.length(first - 0xd9)?;
                return self.text(length);
            }
            0xdc | 0xdd => {
                let count = self.length(first - 0xdb)?;
                MsgpackToken::List(self.many(count)?)
            }
            0xde | 0xdf => {
                let count = self.length(first - 0xdd)?;
                MsgpackToken::Map(self.many(count)?)
            }
            0xe0.. => MsgpackToken::Signed(i8::from_be_bytes([first]).into()),
            _ => return Err(DecodeError::new(&format_args!("unexpected marker byte {first:#x}"))),
        })
    }

    /// Reads an extension's type and data, if an extension is next. Only users' types contain extensions.
    pub fn extension(&mut self) -> Result<Option<(i8, &'de [u8])>, DecodeError> {
        let [first @ (0xc7..=0xc9 | 0xd4..=0xd8), rest @ ..] = self.0 else { return Ok(None) };
        self.0 = rest;
        let length = match *first {
            ..=0xc9 => self.length(first - 0xc7)?,
            _ => 1 << (first - 0xd4),
        };
        Ok(Some((i8::from_be_bytes(self.array()?), self.bytes(length)?)))
    }

    pub(crate) fn begins_map(&self) -> bool {
        matches!(self.0, [0x80..0x90 | 0xde | 0xdf, ..])
    }
}
