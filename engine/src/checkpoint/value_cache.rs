//! The ranges of values that this process has read recently, and the peers that have recently read them from it.

use bytes::Bytes;
use hashbrown::HashMap;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::id::RaftId;
use crate::util::lock::lock;

const CACHE_BYTES: u64 = 64 << 20;
/// What an entry counts as at least, because it may keep a whole chunk in memory.
const MIN_ENTRY_BYTES: u64 = 8 << 10;
/// An entry is dropped this long after its last use.
const CACHE_LIFETIME: Duration = Duration::from_secs(30);
/// Readers are forgotten after this long without a request, because their caches may have dropped the range.
const READER_LIFETIME: Duration = Duration::from_secs(5);
const TRACKED_RANGES: usize = 256;
/// The number of later readers that each source serves.
const FAN_OUT: usize = 2;
const MAX_SOURCES: usize = 1024;

/// Consecutive bytes, in the pieces in which they were read.
pub(super) type Pieces = Arc<[Bytes]>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct RangeId {
    /// The digest of the value's checkpoint.
    pub(super) digest: [u8; 32],
    pub(super) range: Range<u64>,
}

struct CachedRange {
    bytes: u64,
    used_at: Instant,
    /// Its key in [`CachedRanges::by_use`].
    use_number: u64,
    /// Empty while the first read is in flight, and after it has failed.
    pieces: Arc<OnceCell<Pieces>>,
}

#[derive(Default)]
struct CachedRanges {
    entries: HashMap<RangeId, CachedRange>,
    /// The most recently used entry is last.
    by_use: BTreeMap<u64, RangeId>,
    bytes: u64,
}

impl CachedRanges {
    fn touch(&mut self, id: &RangeId) -> Option<Arc<OnceCell<Pieces>>> {
        let entry = self.entries.get_mut(id)?;
        let newest = self.by_use.last_key_value().map_or(0, |(number, _)| *number);
        self.by_use.remove(&entry.use_number);
        entry.use_number = newest + 1;
        entry.used_at = Instant::now();
        self.by_use.insert(entry.use_number, id.clone());
        Some(entry.pieces.clone())
    }

    fn evict_while(&mut self, is_due: impl Fn(u64, &CachedRange) -> bool) {
        while let Some(oldest) = self.by_use.first_entry()
            && self.entries.get(oldest.get()).is_none_or(|entry| is_due(self.bytes, entry))
        {
            self.bytes -= self.entries.remove(&oldest.remove()).map_or(0, |entry| entry.bytes);
        }
    }
}

#[derive(Default)]
pub(super) struct ValueCache(Mutex<CachedRanges>);

impl ValueCache {
    /// Finds or adds the entry for a range of this many bytes.
    pub(super) fn entry(&self, id: &RangeId, bytes: u64) -> Arc<OnceCell<Pieces>> {
        let (mut all, bytes) = (lock(&self.0), bytes.max(MIN_ENTRY_BYTES));
        if !all.entries.contains_key(id) {
            let entry = CachedRange { bytes, used_at: Instant::now(), use_number: 0, pieces: Arc::default() };
            all.entries.insert(id.clone(), entry);
            all.bytes += bytes;
        }
        let pieces = all.touch(id).unwrap_or_default();
        all.evict_while(|total, _| total > CACHE_BYTES);
        pieces
    }

    pub(super) fn find(&self, id: &RangeId) -> Option<Arc<OnceCell<Pieces>>> {
        lock(&self.0).touch(id)
    }

    pub(super) fn expire(&self) {
        lock(&self.0).evict_while(|_, entry| entry.used_at.elapsed() >= CACHE_LIFETIME);
    }
}

struct RangeSources {
    id: RangeId,
    asked_at: Instant,
    /// Each disk occurs once for every reader that it is yet to serve.
    disks: VecDeque<RaftId>,
}

/// Arranges the readers of a range in a tree, so that a holder does not send a shared value to every machine.
#[derive(Default)]
pub(super) struct RecentReaders(VecDeque<RangeSources>);

impl RecentReaders {
    /// Returns the disk that serves a new reader: `holder`, or an earlier reader.
    pub(super) fn assign(&mut self, id: &RangeId, holder: RaftId, reader: RaftId, now: Instant) -> RaftId {
        self.0.retain(|sources| now.duration_since(sources.asked_at) < READER_LIFETIME);
        let known = self.0.iter().rposition(|sources| sources.id == *id).and_then(|at| self.0.remove(at));
        let mut disks = known.map_or_else(|| [holder; FAN_OUT].into(), |sources| sources.disks);
        // A reader that asks again has lost its copy.
        disks.retain(|disk| *disk != reader);
        let source = disks.pop_front().unwrap_or(holder);
        disks.extend([reader; FAN_OUT]);
        disks.truncate(MAX_SOURCES);
        if self.0.len() == TRACKED_RANGES {
            self.0.pop_front();
        }
        self.0.push_back(RangeSources { id: id.clone(), asked_at: now, disks });
        source
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> RangeId {
        RangeId { digest: [number; 32], range: 0..4 << 20 }
    }

    #[tokio::test(start_paused = true)]
    async fn the_cache_drops_the_least_recently_used_ranges_and_then_the_idle_ones() {
        let cache = ValueCache::default();
        for number in 0..100 {
            cache.entry(&id(number), 4 << 20);
            cache.entry(&id(0), 4 << 20);
        }
        let cached = || Vec::from_iter((0..100).filter(|number| cache.find(&id(*number)).is_some()));
        assert_eq!(cached(), Vec::from_iter([0].into_iter().chain(85..100)));
        tokio::time::sleep(CACHE_LIFETIME).await;
        cache.expire();
        assert_eq!(cached(), [0; 0]);
    }

    #[tokio::test]
    async fn every_source_serves_two_later_readers() {
        let (mut readers, now) = (RecentReaders::default(), Instant::now());
        let mut assign = |reader, now| readers.assign(&id(1), RaftId(0), RaftId(reader), now).0;
        assert_eq!([1, 2, 3, 4, 5, 6, 7].map(|reader| assign(reader, now)), [0, 0, 1, 1, 2, 2, 3]);
        assert_eq!(assign(3, now), 4, "a reader is never sent to itself");
        assert_eq!(assign(8, now + READER_LIFETIME), 0);
    }
}
