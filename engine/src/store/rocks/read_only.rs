//! Opens a data directory for reading, so that it can be exported and still be used by the release that wrote it.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use crate::store::error::StoreError;
use crate::store::log_bounds::LogBounds;
use crate::store::rocks::chunk_packs::ChunkPacks;
use crate::store::rocks::disk::Disk;
use crate::store::rocks::flusher::Flusher;
use crate::store::rocks::free_space::FreeSpace;
use crate::store::rocks::snapshot_files::SnapshotFiles;
use crate::store::rocks::{RocksStore, format};

/// What is wrong with a store that was opened for reading.
#[derive(Default)]
pub(crate) struct StoreDefects {
    /// Why the Raft log is corrupt. The store then appears to have none.
    pub(crate) log_error: Option<io::Error>,
    pub(crate) has_lost_writes: bool,
}

impl RocksStore {
    /// Opens and locks an existing store without changing it. The caller must not write to it.
    pub(crate) fn open_read_only(dir: &Path) -> Result<(Self, StoreDefects), StoreError> {
        let io = |source| StoreError::Io { dir: dir.into(), source };
        format::check(dir).map_err(io)?;
        let disk = Arc::new(Disk::open_read_only(dir)?);
        let (bounds, log_error) = match disk.check_log() {
            Ok(bounds) => (bounds, None),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => (LogBounds::default(), Some(e)),
            Err(e) => return Err(io(e)),
        };
        let has_lost_writes = disk.may_have_lost_writes(dir).map_err(io)?;
        let theirs = disk.clone();
        let store = Self {
            index: Mutex::new(disk.index_copies().map_err(io)?),
            flusher: Flusher::start("standin-flush", move |step| theirs.perform(step)).map_err(io)?,
            disk,
            order: Mutex::default(),
            bounds: Mutex::new(bounds),
            moves: Mutex::default(),
            packs: Arc::new(ChunkPacks::open_read_only(dir).map_err(io)?),
            needed: Mutex::default(),
            merges: Mutex::default(),
            snapshots: Arc::new(SnapshotFiles::open_read_only(dir.join("snapshots"))),
            snapshot_file: Mutex::default(),
            released: Default::default(),
            room: FreeSpace::of(dir).map_err(io)?,
        };
        Ok((store, StoreDefects { log_error, has_lost_writes }))
    }
}
