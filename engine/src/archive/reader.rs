//! Reads the state and the checkpoints of one savepoint.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use tokio::sync::OnceCell;

use crate::archive::holds::HEAD_FILES;
use crate::archive::packs::{IndexEntry, PACK_BYTES, aligned, pack_file};
use crate::archive::shared::{PartAddress, SharedPart};
use crate::archive::{
    Archive, PackCursor, SavepointHead, SavepointName, SavepointPart, damaged, is_damage, retrying_briefly,
    with_path, with_suffix,
};
use crate::protocol::state::State;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// The largest encoded state or index. The directory's own limit keeps both far below it.
const MAX_TRAILER_BYTES: u64 = 4 << 30;
pub(super) const INDEXES_IN_FLIGHT: usize = 64;
/// Small records are read in cached blocks, because a request for each would take most of the time of a restore.
const BLOCK_BYTES: u64 = 256 << 10;
const CACHED_BLOCKS: usize = 256;
/// The number of other parts that are tried in order to tell a bad part from an outage.
const SAMPLED_PARTS: usize = 3;

/// A part's position in the reader, and an offset in it.
type BlockAddress = (usize, u64);

struct LocatedPart {
    folder: String,
    part: SavepointPart,
    /// Set if the part is shared.
    address: Option<PartAddress>,
    /// The position of the part that this one is a delta of.
    base: Option<usize>,
}

impl LocatedPart {
    /// After a failed read: whether this is a shared part, and the store serves other files of shared parts.
    async fn is_isolated_failure(&self, archive: &Archive, all: &[Self]) -> bool {
        use io::ErrorKind::{PermissionDenied, WouldBlock};
        let Some(own) = self.address else { return false };
        // A whole folder may be unreadable.
        let others = Vec::from_iter(
            all.iter().filter_map(|part| part.address).filter(|other| other.savepoint != own.savepoint),
        );
        let sample = others.iter().step_by(others.len().div_ceil(SAMPLED_PARTS).max(1));
        // Unlike an absent file, descriptions have the permissions and the rate limit of the packs.
        for address in std::iter::once(&own).chain(sample) {
            match archive.read::<SharedPart>(&address.description_path()).await {
                Err(e) if e.kind() == PermissionDenied && !others.is_empty() => {}
                Err(e) if matches!(e.kind(), PermissionDenied | WouldBlock) => return false,
                Err(e) if !is_damage(&e) => {}
                _ => return true,
            }
        }
        others.is_empty() && archive.read::<()>("packs/absent").await.is_ok()
    }
}

/// The start of a record.
pub(crate) struct RecordCursor {
    pub(crate) bytes: PackCursor,
    /// Set if the record is a delta. [`SavepointReader::base_record`] opens the one that it refers to.
    pub(crate) base: Option<usize>,
}

/// A savepoint whose head and indexes are loaded.
pub(crate) struct SavepointReader {
    archive: Archive,
    parts: Vec<LocatedPart>,
    /// Each entry with the position of its part, sorted by digest.
    index: Vec<(IndexEntry, usize)>,
    /// The most recently used block is last.
    blocks: Mutex<VecDeque<(BlockAddress, Arc<OnceCell<Bytes>>)>>,
    /// The parts that this reader has tried to withdraw, and whether that has succeeded.
    withdrawn: Mutex<BTreeMap<PartAddress, bool>>,
}

fn own_parts(folder: &str, parts: &[SavepointPart]) -> impl Iterator<Item = LocatedPart> {
    parts.iter().map(|part| LocatedPart {
        folder: folder.to_owned(),
        part: part.clone(),
        address: None,
        base: None,
    })
}

impl SavepointReader {
    /// Checkpoints up to this size should be adjacent in a part.
    pub(crate) const SMALL_BYTES: u64 = 16 << 10;

    /// Loads the indexes of some parts in a folder.
    pub(crate) async fn open(archive: &Archive, folder: String, parts: &[SavepointPart]) -> io::Result<Self> {
        let (reader, damage) = Self::load(archive, own_parts(&folder, parts).collect(), false).await?;
        damage.map_or(Ok(reader), Err)
    }

    /// Loads the indexes of all parts of a savepoint.
    pub(crate) async fn open_savepoint(archive: &Archive, head: &SavepointHead) -> io::Result<Self> {
        let (reader, damage) = Self::load(archive, Self::locate(archive, head).await?, false).await?;
        damage.map_or(Ok(reader), Err)
    }

    /// Loads the indexes that are intact, and returns the error of the first that is not.
    pub(crate) async fn open_readable_parts(
        archive: &Archive,
        head: &SavepointHead,
    ) -> io::Result<(Self, Option<io::Error>)> {
        Self::load(archive, Self::locate(archive, head).await?, true).await
    }

    async fn locate(archive: &Archive, head: &SavepointHead) -> io::Result<Vec<LocatedPart>> {
        let (mut parts, mut positions) =
            (Vec::from_iter(own_parts(&head.name().folder(), &head.parts)), BTreeMap::new());
        // The list has each base before its deltas, so references cannot form a cycle.
        for shared in archive.shared_parts(head).await? {
            let unlisted = || damaged(format!("the list of the packs of {} is incomplete", head.name()));
            let base =
                shared.base.map(|base| positions.get(&base).copied().ok_or_else(unlisted)).transpose()?;
            positions.insert(shared.address(), parts.len());
            parts.push(LocatedPart {
                folder: shared.savepoint.shared_folder(),
                address: Some(shared.address()),
                part: shared.part,
                base,
            });
        }
        Ok(parts)
    }

    async fn load(
        archive: &Archive,
        parts: Vec<LocatedPart>,
        skips_unreadable: bool,
    ) -> io::Result<(Self, Option<io::Error>)> {
        let (mut index, mut damage, mut withdrawn) = (vec![], None, BTreeMap::new());
        let loads = Vec::from_iter(parts.iter().map(|located| archive.index(&located.folder, &located.part)));
        let mut trailers = stream::iter(loads).buffered(INDEXES_IN_FLIGHT).enumerate();
        while let Some((at, entries)) = trailers.next().await {
            match entries {
                Ok(entries) => index.extend(entries.into_iter().map(|entry| (entry, at))),
                Err(e)
                    if is_damage(&e)
                        || (skips_unreadable && parts[at].is_isolated_failure(archive, &parts).await) =>
                {
                    if let Some(address) = parts[at].address {
                        withdrawn.insert(address, archive.withdraw(address).await.is_ok());
                    }
                    damage.get_or_insert(e);
                }
                Err(e) => return Err(e),
            }
        }
        drop(trailers);
        let sort = move || {
            index.sort_unstable_by_key(|(entry, _)| entry.digest);
            index
        };
        let index = run_blocking(sort).await?;
        let reader = Self {
            archive: archive.clone(),
            parts,
            index,
            blocks: Mutex::default(),
            withdrawn: Mutex::new(withdrawn),
        };
        Ok((reader, damage))
    }

    fn find(&self, digest: &[u8; 32]) -> Option<&(IndexEntry, usize)> {
        self.index.get(self.index.binary_search_by(|(entry, _)| entry.digest.cmp(digest)).ok()?)
    }

    pub(crate) fn has(&self, digest: &[u8; 32]) -> bool {
        self.find(digest).is_some()
    }

    /// The digests of all checkpoints, in the order in which they are stored. Shared parts also have checkpoints of
    /// other savepoints, so `is_needed` selects among theirs.
    pub(crate) fn digests(&self, is_needed: impl Fn(&[u8; 32]) -> bool) -> Vec<[u8; 32]> {
        let mut all = Vec::from_iter(&self.index);
        all.retain(|(entry, part)| self.parts[*part].address.is_none() || is_needed(&entry.digest));
        all.sort_unstable_by_key(|(entry, part)| (*part, entry.offset));
        all.into_iter().map(|(entry, _)| entry.digest).collect()
    }

    /// Starts to read the record of a checkpoint.
    pub(crate) async fn record(&self, digest: &[u8; 32]) -> io::Result<RecordCursor> {
        let (entry, at) =
            self.find(digest).ok_or_else(|| damaged("a checkpoint is missing from the index"))?;
        let bytes = self.cursor(*at, entry.offset..entry.offset + entry.length).await?;
        Ok(RecordCursor { bytes, base: self.parts[*at].base })
    }

    /// Starts to read the only record of the part at this position.
    pub(crate) async fn base_record(&self, at: usize) -> io::Result<RecordCursor> {
        let LocatedPart { part, base, .. } = &self.parts[at];
        Ok(RecordCursor { bytes: self.cursor(at, 0..part.trailer.offset).await?, base: *base })
    }

    async fn cursor(&self, at: usize, range: Range<u64>) -> io::Result<PackCursor> {
        let LocatedPart { folder, part, .. } = &self.parts[at];
        if range.end - range.start > 2 * Self::SMALL_BYTES || self.is_first_read(at, range.start) {
            return Ok(PackCursor::new(&self.archive, folder, part.number, range));
        }
        let mut pieces = vec![];
        for piece in aligned(range, BLOCK_BYTES) {
            let start = piece.start - piece.start % BLOCK_BYTES;
            let block = self.block(at, start).await?;
            pieces.push(block.slice((piece.start - start) as usize..(piece.end - start) as usize));
        }
        Ok(PackCursor::over(pieces))
    }

    /// A block is downloaded only for its second recent read, so that scattered reads do not fetch a block each.
    fn is_first_read(&self, at: usize, offset: u64) -> bool {
        !self.use_block((at, offset - offset % BLOCK_BYTES)).1
    }

    /// Returns the cache's cell for a block, and whether the cache had it.
    fn use_block(&self, address: BlockAddress) -> (Arc<OnceCell<Bytes>>, bool) {
        let mut blocks = lock(&self.blocks);
        let known = blocks.iter().rposition(|(other, _)| *other == address).and_then(|at| blocks.remove(at));
        let is_known = known.is_some();
        let cell = known.map_or_else(Arc::default, |(_, cell)| cell);
        if blocks.len() == CACHED_BLOCKS {
            blocks.pop_front();
        }
        blocks.push_back((address, cell.clone()));
        (cell, is_known)
    }

    async fn block(&self, at: usize, start: u64) -> io::Result<Bytes> {
        let (LocatedPart { folder, part, .. }, (cell, _)) = (&self.parts[at], self.use_block((at, start)));
        let path = format!("{folder}/{}", pack_file(part.number, start / PACK_BYTES));
        let (from, length) = (start % PACK_BYTES, BLOCK_BYTES.min(part.length - start));
        cell.get_or_try_init(|| self.archive.get_exactly(&path, from..from + length)).await.cloned()
    }

    fn part_of(&self, digest: &[u8; 32]) -> Option<&LocatedPart> {
        self.find(digest).map(|(_, at)| &self.parts[*at])
    }

    /// After a failed read of a checkpoint: whether it is in a shared part, and the store serves other files.
    pub(crate) async fn is_isolated_failure(&self, digest: &[u8; 32]) -> bool {
        let Some(part) = self.part_of(digest) else { return false };
        part.is_isolated_failure(&self.archive, &self.parts).await
    }

    /// Whether this reader has reported the part that has a checkpoint.
    pub(crate) fn has_reported(&self, digest: &[u8; 32]) -> bool {
        let address = self.part_of(digest).and_then(|part| part.address);
        address.is_some_and(|address| lock(&self.withdrawn).contains_key(&address))
    }

    /// Whether the store has refused a report, so that later savepoints will still share a bad part.
    pub(crate) fn has_refused_reports(&self) -> bool {
        lock(&self.withdrawn).values().any(|is_withdrawn| !is_withdrawn)
    }

    /// Keeps later savepoints from sharing a checkpoint that has turned out to be damaged or unreadable. Returns the
    /// error with the paths of its parts.
    pub(crate) async fn report_damage(&self, digest: &[u8; 32], error: &io::Error) -> io::Error {
        let chain = std::iter::successors(self.part_of(digest), |newer| self.parts.get(newer.base?));
        let mut paths = String::new();
        for (located, position) in Vec::from_iter(chain).into_iter().zip(0..) {
            if let Some(address) = located.address.filter(|it| !lock(&self.withdrawn).contains_key(it)) {
                let is_withdrawn = self.archive.withdraw(address).await.is_ok();
                lock(&self.withdrawn).insert(address, is_withdrawn);
            }
            let joint = if position == 0 { "in" } else { "or" };
            paths += &format!(" {joint} {}/{}.*", located.folder, located.part.number);
        }
        with_suffix(error, paths)
    }

    /// Makes the next reads ask the store again.
    pub(crate) fn clear_cache(&self) {
        lock(&self.blocks).clear();
    }
}

impl Archive {
    /// Reads the head of a savepoint. Returns `None` if it has none.
    pub(crate) async fn head(&self, name: SavepointName) -> io::Result<Option<SavepointHead>> {
        self.head_among(name, &HEAD_FILES).await
    }

    /// Reads the first of these copies of a head that exists.
    pub(super) async fn head_among(
        &self,
        name: SavepointName,
        files: &[&str],
    ) -> io::Result<Option<SavepointHead>> {
        for file in files {
            if let Some(head) = self.head_in(name, file).await? {
                return Ok(Some(head));
            }
        }
        Ok(None)
    }

    async fn head_in(&self, name: SavepointName, file: &str) -> io::Result<Option<SavepointHead>> {
        let path = name.path(file);
        match retrying_briefly(|| self.read::<SavepointHead>(&path)).await.map_err(|e| with_path(&path, e))? {
            Some(head) if head.name() != name => {
                Err(damaged(format!("{name} contains the metadata of savepoint {}", head.name())))
            }
            head => Ok(head),
        }
    }

    /// Reads and checks the index of a part.
    pub(super) async fn index(&self, folder: &str, part: &SavepointPart) -> io::Result<Vec<IndexEntry>> {
        let trailer = self.trailer(folder, part).await?;
        let (written, rest) = trailer.as_chunks();
        let entries = Vec::from_iter(written.iter().map(IndexEntry::read));
        let fits = |e: &IndexEntry| e.offset.checked_add(e.length).is_some_and(|end| end <= part.length);
        if !rest.is_empty() || !entries.iter().all(fits) {
            return Err(damaged(format!("the index of part {} in {folder} is malformed", part.number)));
        }
        Ok(entries)
    }

    /// Reads and verifies the trailer of a part.
    pub(super) async fn trailer(&self, folder: &str, part: &SavepointPart) -> io::Result<Bytes> {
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
