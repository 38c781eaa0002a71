//! Writes a part as packs of a fixed size, and reads ranges of it.
//!
//! A part with checkpoints has one record for each, followed by their index. `checkpoint/records` defines the records.
//! A chunk in a record is an LZ4 block if it is shorter than its manifest says. An index entry is the checkpoint's
//! digest, and the record's 64-bit offset and 64-bit length. Actors with equal checkpoints may share an entry.

use bytes::{Buf, BufMut, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use tokio::task::JoinHandle;

use crate::archive::{Archive, Extent, SavepointPart, damaged};
use crate::canary::{Mistake, made};
use crate::task::{run_blocking, spawn};

/// The size of every pack but the last one of a part. It is part of the format.
pub(super) const PACK_BYTES: u64 = 16 << 20;
const UPLOADS_IN_FLIGHT: usize = 2;
/// A range is downloaded in aligned pieces, several at a time. The size divides that of a pack.
const PIECE_BYTES: u64 = 4 << 20;
const PIECES_IN_FLIGHT: usize = 4;

pub(super) fn pack_file(part: u64, pack: u64) -> String {
    format!("{part}.{pack}")
}

impl SavepointPart {
    /// The file name and size of each pack.
    pub(crate) fn packs(&self) -> impl Iterator<Item = (String, u64)> + use<> {
        let (number, length) = (self.number, self.length);
        let pack = move |pack| (pack_file(number, pack), (length - pack * PACK_BYTES).min(PACK_BYTES));
        (0..length.div_ceil(PACK_BYTES)).map(pack)
    }

    /// Checks that all packs exist and have the right size. `stored` finds a pack's size by its file name and path.
    pub(super) fn check_packs(
        &self,
        folder: &str,
        stored: impl Fn(&str, &str) -> Option<u64>,
    ) -> io::Result<()> {
        for (file, size) in self.packs() {
            let path = format!("{folder}/{file}");
            match stored(&file, &path) {
                Some(stored) if stored == size => {}
                Some(_) => return Err(damaged(format!("{path} has the wrong size"))),
                None => return Err(damaged(format!("{path} is missing"))),
            }
        }
        Ok(())
    }
}

/// Where a part has the record of a checkpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct IndexEntry {
    pub(super) digest: [u8; 32],
    pub(super) offset: u64,
    pub(super) length: u64,
}

impl IndexEntry {
    pub(super) const BYTES: usize = 48;

    pub(super) fn read(written: &[u8; Self::BYTES]) -> Self {
        let (mut rest, mut digest) = (&written[..], [0; 32]);
        rest.copy_to_slice(&mut digest);
        Self { digest, offset: rest.get_u64(), length: rest.get_u64() }
    }
}

/// Uploads one part. Dropping it cancels the uploads in flight.
pub(crate) struct PartWriter {
    archive: Archive,
    folder: String,
    number: u64,
    /// The beginning of the next pack.
    pending: Vec<u8>,
    packs: u64,
    uploads: VecDeque<JoinHandle<io::Result<()>>>,
    index: Vec<u8>,
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        self.uploads.iter().for_each(JoinHandle::abort);
    }
}

impl PartWriter {
    pub(crate) fn new(archive: Archive, folder: String, number: u64) -> Self {
        Self { archive, folder, number, pending: vec![], packs: 0, uploads: VecDeque::new(), index: vec![] }
    }

    /// The number of bytes so far.
    pub(crate) fn position(&self) -> u64 {
        self.packs * PACK_BYTES + self.pending.len() as u64
    }

    pub(crate) async fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let room = PACK_BYTES as usize - self.pending.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.pending.extend_from_slice(now);
            bytes = later;
            if now.len() == room {
                self.until_in_flight(UPLOADS_IN_FLIGHT - 1).await?;
                self.upload_pending();
                self.pending.reserve_exact(PACK_BYTES as usize);
            }
        }
        Ok(())
    }

    /// Adds the bytes from `offset` to the current position to the index, as the record of this checkpoint.
    pub(crate) fn end_record(&mut self, digest: &[u8; 32], offset: u64) {
        let length = self.position() - offset;
        self.index.put_slice(digest);
        self.index.put_u64(offset);
        self.index.put_u64(length);
    }

    /// Appends the index, and waits until all packs are stored.
    pub(crate) async fn finish(mut self) -> io::Result<SavepointPart> {
        let index = std::mem::take(&mut self.index);
        self.finish_with(index).await
    }

    /// Appends the trailer, and waits until all packs are stored.
    pub(crate) async fn finish_with(mut self, trailer: Vec<u8>) -> io::Result<SavepointPart> {
        let (digest, trailer) = run_blocking(move || (*blake3::hash(&trailer).as_bytes(), trailer)).await?;
        let offset = self.position();
        self.append(&trailer).await?;
        let part = SavepointPart {
            number: self.number,
            length: self.position(),
            trailer: Extent { offset, digest },
        };
        // The leader reads the index of each part with checkpoints, which would expose the mistake there.
        if made(Mistake::HeadBeforePacks) && offset == 0 {
            drop(spawn(async move {
                tokio::time::sleep(std::time::Duration::from_secs(5)).await;
                self.upload_pending();
                self.until_in_flight(0).await
            }));
            return Ok(part);
        }
        if !self.pending.is_empty() {
            self.upload_pending();
        }
        self.until_in_flight(0).await?;
        Ok(part)
    }

    fn upload_pending(&mut self) {
        let (archive, bytes) = (self.archive.clone(), Bytes::from(std::mem::take(&mut self.pending)));
        let path = format!("{}/{}", self.folder, pack_file(self.number, self.packs));
        self.uploads.push_back(spawn(async move { archive.put(&path, bytes).await }));
        self.packs += 1;
    }

    async fn until_in_flight(&mut self, most: usize) -> io::Result<()> {
        while self.uploads.len() > most
            && let Some(oldest) = self.uploads.front_mut()
        {
            let stored = oldest.await;
            self.uploads.pop_front();
            stored.map_err(io::Error::other)??;
        }
        Ok(())
    }
}

/// Reads a range of a part from front to back, and downloads ahead.
pub(crate) struct PackCursor {
    current: Bytes,
    rest: BoxStream<'static, io::Result<Bytes>>,
}

impl PackCursor {
    pub(crate) fn new(archive: &Archive, folder: &str, part: u64, range: Range<u64>) -> Self {
        let (archive, folder) = (archive.clone(), folder.to_owned());
        let read = move |piece: Range<u64>| {
            let (pack, from) = (piece.start / PACK_BYTES, piece.start % PACK_BYTES);
            let (archive, path) = (archive.clone(), format!("{folder}/{}", pack_file(part, pack)));
            async move { archive.get_exactly(&path, from..from + (piece.end - piece.start)).await }
        };
        let rest = stream::iter(aligned(range, PIECE_BYTES)).map(read).buffered(PIECES_IN_FLIGHT).boxed();
        Self { current: Bytes::new(), rest }
    }

    /// Reads a short range without downloading ahead.
    pub(crate) async fn read(
        archive: &Archive,
        folder: &str,
        part: u64,
        range: Range<u64>,
    ) -> io::Result<Bytes> {
        let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
        Self::new(archive, folder, part, range).take(length).await
    }

    /// A cursor on bytes that have been downloaded already.
    pub(super) fn over(pieces: Vec<Bytes>) -> Self {
        Self { current: Bytes::new(), rest: stream::iter(pieces).map(Ok).boxed() }
    }

    /// The next `length` bytes. Memory grows only with the bytes that arrive.
    pub(crate) async fn take(&mut self, length: usize) -> io::Result<Bytes> {
        let mut joined = vec![];
        while joined.len() + self.current.len() < length {
            joined.extend_from_slice(&self.current);
            self.current = self.rest.next().await.ok_or_else(|| damaged("a record is truncated"))??;
        }
        let last = self.current.split_to(length - joined.len());
        if joined.is_empty() {
            return Ok(last);
        }
        joined.extend_from_slice(&last);
        Ok(joined.into())
    }
}

/// Cuts a range at the multiples of `size`.
pub(super) fn aligned(mut range: Range<u64>, size: u64) -> impl Iterator<Item = Range<u64>> {
    std::iter::from_fn(move || {
        let end = (range.start - range.start % size).saturating_add(size).min(range.end);
        (range.start < end).then(|| std::mem::replace(&mut range.start, end)..end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_cut_at_multiples() {
        assert_eq!(Vec::from_iter(aligned(3..21, 10)), [3..10, 10..20, 20..21]);
        assert_eq!(aligned(10..10, 10).count(), 0);
        assert_eq!(aligned(u64::MAX - 1..u64::MAX, 10).count(), 1);
    }
}
