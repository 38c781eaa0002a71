//! Chunks that come many at once lie in files of their own, packs: each is written once, from end to end, and has the
//! chunks in the order in which they came, which is the order in which they are read again.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, IoSlice, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::id::{ActorId, is_value};
use crate::limits::{CHUNK_GARBAGE_EIGHTHS, CHUNK_WRITE_BYTES, PACK_GAP_BYTES};
use crate::store::error::not_begun;
use crate::store::rocks::file_number;

/// Whether the system may keep a pack in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PageCache {
    /// A job's values are written in order to be read.
    Keep,
    /// An actor's state is read only after a failure. To find that much memory takes longer than to write it.
    Drop,
}

impl PageCache {
    pub(super) fn of(actor: &ActorId) -> Self {
        if is_value(actor) { Self::Keep } else { Self::Drop }
    }
}

/// Where a chunk lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChunkLocation {
    pub(super) pack: u64,
    offset: u32,
    length: u32,
}

impl ChunkLocation {
    /// The places of chunks of these lengths in a pack.
    pub(super) fn all(pack: u64, lengths: impl Iterator<Item = usize>) -> impl Iterator<Item = Self> {
        lengths.scan(0_u32, move |end, length| {
            let (offset, length) = (*end, u32::try_from(length).ok()?);
            *end = offset.checked_add(length)?;
            Some(Self { pack, offset, length })
        })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let (offset, length) = (self.offset.to_be_bytes(), self.length.to_be_bytes());
        [self.pack.to_be_bytes().as_slice(), &offset, &length].concat()
    }

    /// None of a chunk whose bytes lie in the database.
    pub(super) fn decode(stored: &[u8]) -> Option<Self> {
        let (pack, rest) = stored.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let length = u32::from_be_bytes(rest.try_into().ok()?);
        Some(Self { pack: u64::from_be_bytes(*pack), offset: u32::from_be_bytes(*offset), length })
    }

    fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    /// Whether it is read together with the one before it.
    fn follows(self, before: Self) -> bool {
        let gap = u64::from(self.offset).checked_sub(before.end());
        self.pack == before.pack && gap.is_some_and(|gap| gap <= PACK_GAP_BYTES)
    }
}

/// The folder of all packs.
pub(super) struct ChunkPacks {
    path: PathBuf,
    folder: File,
    next: AtomicU64,
}

impl ChunkPacks {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
        Ok(Self { folder: File::open(&path)?, path, next: AtomicU64::new(0) })
    }

    /// Opens the packs of a store without creating their directory.
    pub(super) fn open_read_only(store: &Path) -> io::Result<Self> {
        Ok(Self { folder: File::open(store)?, path: store.join("packs"), next: AtomicU64::new(0) })
    }

    /// All packs, and how long they are.
    pub(super) fn list(&self) -> io::Result<BTreeMap<u64, u64>> {
        let mut found = BTreeMap::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if let Some(number) = file_number(&entry.file_name()) {
                found.insert(number, entry.metadata()?.len());
            }
        }
        Ok(found)
    }

    /// The number of one is never given to another.
    pub(super) fn is_used(&self, number: u64) {
        self.next.fetch_max(number.saturating_add(1), Ordering::Relaxed);
    }

    fn file(&self, number: u64) -> PathBuf {
        self.path.join(number.to_string())
    }

    /// Writes a pack. It is durable when this returns. `ResourceBusy`, and nothing has changed, if there is no file for
    /// it, most often because this process has too many open, or no room.
    pub(super) fn write<'a>(
        &self,
        chunks: impl Iterator<Item = &'a Bytes>,
        cache: PageCache,
    ) -> io::Result<u64> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let file = File::create_new(self.file(number)).map_err(|e| not_begun(&e))?;
        let written = write_file(file, chunks, cache).and_then(|()| self.folder.sync_all());
        if written.is_err() {
            self.remove(&[number]);
        }
        written.map(|()| number)
    }

    /// Removes packs. Who still reads one of them is not disturbed.
    pub(super) fn remove(&self, numbers: &[u64]) {
        for number in numbers {
            // What is left is removed when the store is opened again.
            if let Err(e) = fs::remove_file(self.file(*number)) {
                crate::warn!(
                    error = %e,
                    advice = "check the disk, and restart the peer",
                    "cannot reclaim the disk space of removed chunks"
                );
            }
        }
    }

    /// Reads chunks; those that lie together at once. None of a pack that is gone, and too little of one that was cut.
    pub(super) fn read(&self, places: &[ChunkLocation], cache: PageCache) -> io::Result<Vec<Option<Bytes>>> {
        let mut found = Vec::with_capacity(places.len());
        for run in places.chunk_by(|a, b| b.follows(*a)) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            let begin = u64::from(first.offset);
            let bytes = match self.read_range(first.pack, begin, last.end(), cache) {
                Ok(bytes) => Some(bytes),
                Err(e) if e.kind() == io::ErrorKind::NotFound => None,
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Some(Bytes::new()),
                Err(e) => return Err(e),
            };
            let part = |all: &Bytes, place: &ChunkLocation| {
                let range = (u64::from(place.offset) - begin) as usize..(place.end() - begin) as usize;
                if range.end <= all.len() { all.slice(range) } else { Bytes::new() }
            };
            found.extend(run.iter().map(|place| bytes.as_ref().map(|all| part(all, place))));
        }
        Ok(found)
    }

    fn read_range(&self, pack: u64, from: u64, to: u64, cache: PageCache) -> io::Result<Bytes> {
        let file = File::open(self.file(pack))?;
        let mut bytes = vec![0; (to - from) as usize];
        file.read_exact_at(&mut bytes, from)?;
        if cache == PageCache::Drop {
            // Not more: others may be about to read what the system has read ahead.
            forget(&file, from, NonZeroU64::new(to - from));
        }
        Ok(bytes.into())
    }

    /// Evicts all packs from the system's page cache.
    pub(super) fn drop_caches(&self) {
        let paths = fs::read_dir(&self.path).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter_map(|path| File::open(path).ok()).for_each(|file| forget(&file, 0, None));
    }
}

fn write_file<'a>(
    mut file: File,
    chunks: impl Iterator<Item = &'a Bytes>,
    cache: PageCache,
) -> io::Result<()> {
    let mut parts: Vec<_> = chunks.map(|bytes| IoSlice::new(bytes)).collect();
    let mut rest = parts.as_mut_slice();
    while !rest.is_empty() {
        match file.write_vectored(rest) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => IoSlice::advance_slices(&mut rest, written),
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            // The file goes again, and nobody knows of it.
            Err(e) if matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                return Err(not_begun(&e));
            }
            Err(e) => return Err(e),
        }
    }
    file.sync_data()?;
    if cache == PageCache::Drop {
        forget(&file, 0, None);
    }
    Ok(())
}

/// Has the system drop what it keeps of a file in memory, from there on.
#[cfg(not(target_vendor = "apple"))]
pub(super) fn forget(file: &File, from: u64, length: Option<NonZeroU64>) {
    // Advice: where it is not taken, there is less memory for others.
    let _ = rustix::fs::fadvise(file, from, length, rustix::fs::Advice::DontNeed);
}

/// macOS has no `posix_fadvise`, so packs stay in its page cache.
#[cfg(target_vendor = "apple")]
pub(super) fn forget(_: &File, _: u64, _: Option<NonZeroU64>) {}

/// What a write of names changes.
#[derive(Default)]
pub(super) struct PackChange {
    /// A new pack, and how long it is.
    pub(super) pack: Option<(u64, u64)>,
    /// Where chunks lie now.
    pub(super) now: Vec<ChunkLocation>,
    /// Where chunks lay before.
    pub(super) before: BTreeSet<ChunkLocation>,
    /// Packs that nothing needs any more.
    pub(super) left: BTreeSet<u64>,
}

/// What is needed of each pack.
#[derive(Default)]
pub(super) struct Needed {
    packs: BTreeMap<u64, Pack>,
    /// Packs of which something was let go.
    changed: BTreeSet<u64>,
    bytes: u64,
    needed: u64,
}

/// A pack has chunks of one actor.
struct Pack {
    actor: ActorId,
    bytes: u64,
    needed: u64,
}

impl Needed {
    /// Takes in a pack, of which nothing is needed yet.
    pub(super) fn add(&mut self, number: u64, actor: &ActorId, bytes: u64) {
        let pack = Pack { actor: actor.clone(), bytes, needed: 0 };
        if self.packs.insert(number, pack).is_none() {
            self.bytes += bytes;
        }
        self.changed.insert(number);
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.packs.contains_key(&number)
    }

    pub(super) fn need(&mut self, place: ChunkLocation) {
        if let Some(pack) = self.packs.get_mut(&place.pack) {
            pack.needed += u64::from(place.length);
            self.needed += u64::from(place.length);
        }
    }

    /// Takes in what a write has changed. The packs that nothing needs now, which are forgotten.
    pub(super) fn apply(&mut self, actor: &ActorId, change: PackChange) -> Vec<u64> {
        let PackChange { pack, now, before, left } = change;
        pack.into_iter().for_each(|(number, bytes)| self.add(number, actor, bytes));
        now.into_iter().for_each(|place| self.need(place));
        before.into_iter().for_each(|place| self.let_go(place));
        left.into_iter().for_each(|number| self.let_all_go(number));
        self.take_empty()
    }

    fn let_go(&mut self, place: ChunkLocation) {
        if let Some(pack) = self.packs.get_mut(&place.pack) {
            let bytes = pack.needed.min(place.length.into());
            pack.needed -= bytes;
            self.needed -= bytes;
            self.changed.insert(place.pack);
        }
    }

    fn let_all_go(&mut self, number: u64) {
        if let Some(pack) = self.packs.get_mut(&number) {
            self.needed -= std::mem::take(&mut pack.needed);
            self.changed.insert(number);
        }
    }

    fn take_empty(&mut self) -> Vec<u64> {
        let changed = std::mem::take(&mut self.changed);
        let is_empty = |number: &u64| self.packs.get(number).is_some_and(|pack| pack.needed == 0);
        let empty: Vec<_> = changed.into_iter().filter(is_empty).collect();
        for number in &empty {
            self.bytes -= self.packs.remove(number).map_or(0, |pack| pack.bytes);
        }
        empty
    }

    /// Packs of one actor of which the least is needed, if too much lies in all of them that nothing needs.
    pub(super) fn sparse(&self) -> Option<(ActorId, BTreeSet<u64>)> {
        let (most, _) = CHUNK_GARBAGE_EIGHTHS;
        if (self.bytes - self.needed) * 8 <= self.bytes * most {
            return None;
        }
        let share = |pack: &Pack| pack.needed * 1024 / pack.bytes.max(1);
        let actor = &self.packs.values().min_by_key(|pack| share(pack))?.actor;
        let mut packs: Vec<_> = self.packs.iter().filter(|(_, pack)| pack.actor == *actor).collect();
        packs.sort_by_key(|(_, pack)| share(pack));
        let mut bytes = 0;
        let some = packs.into_iter().take_while(|(_, pack)| {
            let is_first = bytes == 0;
            bytes += pack.needed;
            is_first || (bytes <= CHUNK_WRITE_BYTES as u64 && pack.needed < pack.bytes)
        });
        Some((actor.clone(), some.map(|(number, _)| *number).collect()))
    }
}
