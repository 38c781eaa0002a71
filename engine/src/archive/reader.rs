//! Reads the state and the checkpoints of one savepoint.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use tokio::sync::OnceCell;

use crate::archive::packs::{IndexEntry, PACK_BYTES, aligned, pack_file};
use crate::archive::{Archive, PackCursor, SavepointHead, SavepointName, SavepointPart, damaged};
use crate::lock::lock;
use crate::protocol::state::State;
use crate::task::run_blocking;

/// The largest encoded state or index. The directory's own limit keeps both far below it.
const MAX_TRAILER_BYTES: u64 = 4 << 30;
const INDEXES_IN_FLIGHT: usize = 8;
/// Small records are read in cached blocks, because a request for each would take most of the time of a restore.
const BLOCK_BYTES: u64 = 256 << 10;
const CACHED_BLOCKS: usize = 256;

/// A part's number and an offset in it.
type BlockAddress = (u64, u64);

/// A savepoint whose head and indexes are loaded.
pub(crate) struct SavepointReader {
    archive: Archive,
    folder: String,
    parts: Vec<SavepointPart>,
    /// Each entry with the position of its part, sorted by digest.
    index: Vec<(IndexEntry, usize)>,
    /// The most recently used block is last.
    blocks: Mutex<VecDeque<(BlockAddress, Arc<OnceCell<Bytes>>)>>,
}

impl SavepointReader {
    /// Checkpoints up to this size should be adjacent in a part.
    pub(crate) const SMALL_BYTES: u64 = 16 << 10;

    /// Loads the indexes of some parts in a folder.
    pub(crate) async fn open(archive: &Archive, folder: String, parts: &[SavepointPart]) -> io::Result<Self> {
        let mut index = vec![];
        let loads = Vec::from_iter(parts.iter().map(|part| archive.trailer(&folder, part)));
        let mut trailers = stream::iter(loads).buffered(INDEXES_IN_FLIGHT).enumerate();
        while let Some((at, trailer)) = trailers.next().await {
            let trailer = trailer?;
            let (written, rest) = trailer.as_chunks();
            let entries = written.iter().map(IndexEntry::read);
            let fits =
                |e: IndexEntry| e.offset.checked_add(e.length).is_some_and(|end| end <= parts[at].length);
            if !rest.is_empty() || !entries.clone().all(fits) {
                return Err(damaged(format!(
                    "the index of part {} in {folder} is malformed",
                    parts[at].number
                )));
            }
            index.extend(entries.map(|entry| (entry, at)));
        }
        drop(trailers);
        let sort = move || {
            index.sort_unstable_by_key(|(entry, _)| entry.digest);
            index
        };
        let index = run_blocking(sort).await?;
        Ok(Self { archive: archive.clone(), folder, parts: parts.to_vec(), index, blocks: Mutex::default() })
    }

    fn find(&self, digest: &[u8; 32]) -> Option<&(IndexEntry, usize)> {
        self.index.get(self.index.binary_search_by(|(entry, _)| entry.digest.cmp(digest)).ok()?)
    }

    pub(crate) fn has(&self, digest: &[u8; 32]) -> bool {
        self.find(digest).is_some()
    }

    /// The digests of all checkpoints, in the order in which they are stored.
    pub(crate) fn digests(&self) -> Vec<[u8; 32]> {
        let mut all = Vec::from_iter(&self.index);
        all.sort_unstable_by_key(|(entry, part)| (*part, entry.offset));
        all.into_iter().map(|(entry, _)| entry.digest).collect()
    }

    /// Starts to read the record of a checkpoint.
    pub(crate) async fn record(&self, digest: &[u8; 32]) -> io::Result<PackCursor> {
        let (entry, at) =
            self.find(digest).ok_or_else(|| damaged("a checkpoint is missing from the index"))?;
        let (part, range) = (&self.parts[*at], entry.offset..entry.offset + entry.length);
        if entry.length > 2 * Self::SMALL_BYTES {
            return Ok(PackCursor::new(&self.archive, &self.folder, part.number, range));
        }
        let mut pieces = vec![];
        for piece in aligned(range, BLOCK_BYTES) {
            let start = piece.start - piece.start % BLOCK_BYTES;
            let block = self.block(part, start).await?;
            pieces.push(block.slice((piece.start - start) as usize..(piece.end - start) as usize));
        }
        Ok(PackCursor::over(pieces))
    }

    async fn block(&self, part: &SavepointPart, start: u64) -> io::Result<Bytes> {
        let cell = {
            let (mut blocks, address) = (lock(&self.blocks), (part.number, start));
            let known =
                blocks.iter().rposition(|(other, _)| *other == address).and_then(|at| blocks.remove(at));
            let cell = known.map_or_else(Arc::default, |(_, cell)| cell);
            if blocks.len() == CACHED_BLOCKS {
                blocks.pop_front();
            }
            blocks.push_back((address, cell.clone()));
            cell
        };
        let path = format!("{}/{}", self.folder, pack_file(part.number, start / PACK_BYTES));
        let (from, length) = (start % PACK_BYTES, BLOCK_BYTES.min(part.length - start));
        cell.get_or_try_init(|| self.archive.get_exactly(&path, from..from + length)).await.cloned()
    }

    /// Makes the next reads ask the store again.
    pub(crate) fn clear_cache(&self) {
        lock(&self.blocks).clear();
    }
}

impl Archive {
    /// Reads the head of a savepoint. Returns `None` if it has none.
    pub(crate) async fn head(&self, name: SavepointName) -> io::Result<Option<SavepointHead>> {
        match self.read::<SavepointHead>(&name.path(SavepointHead::FILE)).await? {
            Some(head) if head.name() != name => {
                Err(damaged(format!("{name} contains the metadata of savepoint {}", head.name())))
            }
            head => Ok(head),
        }
    }

    /// Reads and verifies the trailer of a part.
    async fn trailer(&self, folder: &str, part: &SavepointPart) -> io::Result<Bytes> {
        let corrupt = || damaged(format!("part {} in {folder} is corrupt", part.number));
        let length =
            part.length.checked_sub(part.trailer.offset).filter(|length| *length <= MAX_TRAILER_BYTES);
        let length = length.and_then(|length| usize::try_from(length).ok()).ok_or_else(corrupt)?;
        let range = part.trailer.offset..part.length;
        let (bytes, digest) =
            (PackCursor::new(self, folder, part.number, range).take(length).await?, part.trailer.digest);
        run_blocking(move || (blake3::hash(&bytes) == digest).then_some(bytes)).await?.ok_or_else(corrupt)
    }

    /// Reads the replicated state from its part.
    pub(crate) async fn state(&self, folder: &str, part: &SavepointPart) -> io::Result<State> {
        let bytes = self.trailer(folder, part).await?;
        // The digest is right, so a later release has written it.
        let unreadable = |e| {
            io::Error::new(io::ErrorKind::Unsupported, format!("the state in {folder} cannot be read: {e}"))
        };
        run_blocking(move || crate::msgpack::from_slice(&bytes)).await?.map_err(unreadable)
    }
}
