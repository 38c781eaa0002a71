//! Returns the space of a job's values that were too small for a pack, or that an earlier release has stored.
//!
//! RocksDB frees deleted data only when further writes cause a compaction, and a job that waits for space writes
//! nothing.
//!
//! A column is therefore compacted when deleted values have released a quarter of it.

use rocksdb::properties::LIVE_SST_FILES_SIZE;
use rocksdb::{BottommostLevelCompaction, CompactOptions};
use std::ffi::CStr;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::store::rocks::RocksStore;
use crate::store::rocks::database::{family, io_error};
use crate::store::rocks::disk::{BLOB_BYTES, Disk};
use crate::store::rocks::options::Column;

/// A column is compacted when it has this many released bytes, and they are this share of what that rewrites.
const MIN_RELEASED_BYTES: u64 = 4 << 20;
const RELEASED_SHARE: u64 = 4;

/// The bytes of values that have been deleted from each column since its last compaction.
#[derive(Default)]
pub(super) struct ReleasedBytes {
    copies: AtomicU64,
    chunks: AtomicU64,
}

impl ReleasedBytes {
    /// What an earlier process has released is unknown. Chunks are cheap to compact, because their bytes stay in place.
    pub(super) fn at_open(disk: &Disk) -> Self {
        let chunks = disk.property(Column::Chunks, BLOB_BYTES).unwrap_or_default();
        Self { copies: 0.into(), chunks: chunks.into() }
    }

    pub(super) fn add(&self, column: Column, bytes: u64) {
        self.of(column).fetch_add(bytes, Ordering::Relaxed);
    }

    fn of(&self, column: Column) -> &AtomicU64 {
        if column == Column::Chunks { &self.chunks } else { &self.copies }
    }
}

impl Disk {
    fn property(&self, column: Column, name: &CStr) -> io::Result<u64> {
        let db = self.db()?;
        db.property_int_value_cf(family(&db, column)?, name).map(Option::unwrap_or_default).map_err(io_error)
    }

    /// The length of an entry, or 0 if it cannot be read.
    pub(super) fn stored_length(&self, column: Column, key: &[u8]) -> u64 {
        let Ok(db) = self.db() else { return 0 };
        let stored = family(&db, column).ok().and_then(|family| db.get_pinned_cf(family, key).ok()?);
        stored.map_or(0, |stored| stored.len() as u64)
    }

    fn compact(&self, column: Column) -> io::Result<()> {
        let (db, mut options) = (self.db()?, CompactOptions::default());
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        db.compact_range_cf_opt(family(&db, column)?, None::<&[u8]>, None::<&[u8]>, &options);
        Ok(())
    }
}

impl RocksStore {
    pub(super) fn compact_released(&self) -> io::Result<()> {
        for column in [Column::Copies, Column::Chunks] {
            let (counter, rewritten) =
                (self.released.of(column), self.disk.property(column, LIVE_SST_FILES_SIZE)?);
            if counter.load(Ordering::Relaxed) >= MIN_RELEASED_BYTES.max(rewritten / RELEASED_SHARE) {
                counter.store(0, Ordering::Relaxed);
                self.disk.compact(column)?;
            }
        }
        Ok(())
    }
}
