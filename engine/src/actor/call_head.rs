//! What every call says first, from a peer or a client: how it is made, and which message it brings to whom.

use crate::actor::Mode;
use crate::id::ActorName;

/// A byte for the [`Mode`], the lengths of kind and message (a byte each), and that of the key (two bytes).
pub(crate) const HEAD_BYTES: usize = 5;

const ASK: u8 = 0;
const ASK_DURABLE: u8 = 1;
const TELL: u8 = 2;

/// Which message is for whom. What is read of a frame stays there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CallHead<'a> {
    pub(crate) to: ActorName<'a>,
    pub(crate) message: &'a str,
    pub(crate) mode: Mode,
}

impl<'a> CallHead<'a> {
    /// What a frame begins with. None if a name is longer than any is.
    #[inline]
    pub(crate) fn begin(&self) -> Option<[u8; HEAD_BYTES]> {
        let mode = match self.mode {
            Mode::Ask => ASK,
            Mode::AskDurable => ASK_DURABLE,
            Mode::Tell => TELL,
        };
        let [kind, message] = [self.to.kind, self.message].map(|text| u8::try_from(text.len()).ok());
        let [key_high, key_low] = u16::try_from(self.to.key.len()).ok()?.to_be_bytes();
        Some([mode, kind?, message?, key_high, key_low])
    }

    /// Appends the texts of which [`CallHead::begin`] has the lengths. The payload follows them.
    #[inline]
    pub(crate) fn append_names(&self, frame: &mut Vec<u8>) {
        [self.to.kind, self.to.key, self.message]
            .iter()
            .for_each(|text| frame.extend_from_slice(text.as_bytes()));
    }

    /// Reads both parts, which may be anything; the rest is the payload.
    #[inline]
    pub(crate) fn read(begin: [u8; HEAD_BYTES], names: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let [mode, kind, message, key_high, key_low] = begin;
        let mode = match mode {
            ASK => Mode::Ask,
            ASK_DURABLE => Mode::AskDurable,
            TELL => Mode::Tell,
            _ => return None,
        };
        let (kind, rest) = text(names, kind.into())?;
        let (key, rest) = text(rest, u16::from_be_bytes([key_high, key_low]).into())?;
        let (message, payload) = text(rest, message.into())?;
        Some((Self { to: ActorName { kind, key }, message, mode }, payload))
    }
}

#[inline]
fn text(bytes: &[u8], length: usize) -> Option<(&str, &[u8])> {
    let (text, rest) = bytes.split_at_checked(length)?;
    Some((str::from_utf8(text).ok()?, rest))
}
