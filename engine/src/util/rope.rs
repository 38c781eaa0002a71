//! An encoded value whose long parts lie where the value has them.

use bytes::Bytes;
use rmp_serde::encode::Error;
use serde::Serialize;
use std::io;

use crate::util::blob::Blob;

/// Bytes in segments, which follow one another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rope(Vec<Segment>);

/// Some of the bytes of a [`Rope`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Segment {
    /// What was written for it.
    Written(Bytes),
    /// What was there before.
    Shared(Blob),
}

impl Rope {
    /// Encodes a value. Long ones among `blobs`, which are all in it and come in the order in which it is written, are
    /// not copied.
    pub(crate) fn encode<'a>(
        value: &impl Serialize,
        blobs: impl Iterator<Item = &'a Blob>,
    ) -> Result<Self, Error> {
        let mut long = blobs.filter(|blob| Blob::is_long(blob));
        let next = long.next();
        let mut writer = Writer { rope: Self::default(), written: vec![], next, long: &mut long };
        rmp_serde::encode::write(&mut writer, value)?;
        writer.end_segment();
        Ok(writer.rope)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|segment| segment.bytes().len()).sum()
    }

    pub(crate) fn segments(&self) -> &[Segment] {
        &self.0
    }

    /// The whole in one piece: a copy, if it has several.
    pub(crate) fn joined(&self) -> Bytes {
        match self.0.as_slice() {
            [] => Bytes::new(),
            [Segment::Written(bytes)] => bytes.clone(),
            several => several.iter().map(Segment::bytes).collect::<Vec<_>>().concat().into(),
        }
    }
}

impl Segment {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Written(bytes) => bytes,
            Self::Shared(blob) => blob,
        }
    }
}

impl From<Bytes> for Rope {
    fn from(bytes: Bytes) -> Self {
        Self(if bytes.is_empty() { vec![] } else { vec![Segment::Written(bytes)] })
    }
}

struct Writer<'a, 'b> {
    rope: Rope,
    written: Vec<u8>,
    /// The next of the long ones.
    next: Option<&'a Blob>,
    long: &'b mut dyn Iterator<Item = &'a Blob>,
}

impl Writer<'_, '_> {
    fn end_segment(&mut self) {
        if !self.written.is_empty() {
            self.rope.0.push(Segment::Written(std::mem::take(&mut self.written).into()));
        }
    }
}

impl io::Write for Writer<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // An encoder hands on a blob's own bytes, which nobody else can have where they are.
        match self.next.filter(|next| std::ptr::eq::<[u8]>(&***next, bytes)) {
            Some(blob) => {
                self.end_segment();
                self.rope.0.push(Segment::Shared(blob.clone()));
                self.next = self.long.next();
            }
            None => self.written.extend_from_slice(bytes),
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::BLOB_PIECE_BYTES;

    #[test]
    fn it_is_what_is_encoded_otherwise_and_shares_what_is_long() {
        let blob = |length: usize| Blob::from(vec![length as u8; length]);
        let value = [blob(3), blob(BLOB_PIECE_BYTES), blob(0), blob(3 * BLOB_PIECE_BYTES + 1), blob(9)];
        let rope = Rope::encode(&value, value.iter()).unwrap();
        let plain = rmp_serde::to_vec(&value).unwrap();
        assert_eq!((rope.len(), rope.joined()), (plain.len(), plain.into()));
        let is_shared = |segment: &&Segment| matches!(segment, Segment::Shared(_));
        assert_eq!((rope.segments().len(), rope.segments().iter().filter(is_shared).count()), (5, 2));
        let none = Rope::encode(&value, std::iter::empty()).unwrap();
        assert_eq!((none.segments().len(), none.joined()), (1, rope.joined()));
    }
}
