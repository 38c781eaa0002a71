//! The export of one disk.
//!
//! ```text
//! exports/NAME/0.N     the log: each entry with its length and digest in front, and the snapshot as the trailer
//! exports/NAME/1.N     every valid copy, including superseded ones, in the format of a savepoint
//! exports/NAME/head    written last
//! ```

use bytes::Buf;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::archive::{Archive, PackCursor, PartWriter, SavepointName, SavepointPart, damaged};
use crate::checkpoint::{newest_copy, valid_copies, write_copies};
use crate::disk_identity::DiskRecord;
use crate::id::NodeId;
use crate::protocol::apply::Changes;
use crate::protocol::state::State;
use crate::raft::StoredLog;
use crate::savepoint::{Location, SavepointError};
use crate::store::{CopyKey, RocksStore, Store, StoreDefects, StoreError};
use crate::task::run_blocking;

pub(super) const EXPORTS: &str = "exports";
pub(super) const HEAD: &str = "head";
const LOG_PART: u64 = 0;
const COPIES_PART: u64 = 1;
/// A longer reason for an unreadable log is truncated.
const MAX_REASON_CHARS: usize = 500;

/// The description of one exported disk.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskExport {
    /// The export's directory, relative to the location.
    pub path: String,
    /// The node to which the disk belongs.
    pub node: NodeId,
    /// The index of the disk's last log entry, or the reason why its log is unreadable. The disk's checkpoint copies
    /// are used in both cases.
    pub last_log_index: Result<u64, String>,
    /// The number of distinct checkpoints that were exported.
    pub copies: u64,
    /// The number of copies that are left out because they are corrupt or unreadable.
    pub corrupt_copies: u64,
    /// Whether the disk has lost acknowledged writes through corruption, so that its log may be incomplete.
    pub has_lost_writes: bool,
}

/// The record that completes an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportHead {
    pub(super) disk: DiskRecord,
    pub(super) log: Result<ExportedLog, String>,
    pub(super) copies: SavepointPart,
    pub(super) copy_count: u64,
    pub(super) corrupt_copies: u64,
    pub(super) has_lost_writes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportedLog {
    pub(super) part: SavepointPart,
    /// The index of the first entry after the snapshot, and the index after the last entry.
    pub(super) first: u64,
    pub(super) end: u64,
    pub(super) last_term: u64,
}

impl ExportHead {
    pub(super) fn describe(&self, path: String) -> DiskExport {
        DiskExport {
            path,
            node: self.disk.node.clone(),
            last_log_index: self.log.clone().map(|log| log.end.saturating_sub(1)),
            copies: self.copy_count,
            corrupt_copies: self.corrupt_copies,
            has_lost_writes: self.has_lost_writes,
        }
    }
}

impl Location {
    /// Exports the log and the valid checkpoint copies of a stopped peer for [`Location::plan_rescue`].
    ///
    /// The data directory is only read, so the release that wrote it can still start on it. Several machines can export
    /// to the same location, or you can copy their exports into one location afterwards. Repeating an export replaces
    /// the earlier one.
    ///
    /// # Errors
    /// Returns [`SavepointError::Refused`] if the directory is in use, cannot be opened or has never belonged to a
    /// cluster, or if this location has been used by a cluster or a finished rescue.
    pub async fn export_directory(&self, data_dir: &Path) -> Result<DiskExport, SavepointError> {
        let dir = data_dir.to_owned();
        let opened =
            run_blocking(move || RocksStore::open_read_only(&dir)).await.map_err(|e| self.error(&e))?;
        let (store, defects) = opened.map_err(|e| match e {
            StoreError::InUse { .. } => SavepointError::Refused(format!("{e}: stop that peer first")),
            _ => SavepointError::Refused(e.to_string()),
        })?;
        self.export(Arc::new(store), defects).await
    }

    /// Like [`Location::export_directory`], for a peer that was given a [`Store`]. No peer may be using the store.
    ///
    /// # Errors
    /// Fails as [`Location::export_directory`] does.
    pub async fn export_store(&self, store: Arc<dyn Store>) -> Result<DiskExport, SavepointError> {
        self.export(store, StoreDefects::default()).await
    }

    async fn export(
        &self,
        store: Arc<dyn Store>,
        StoreDefects { log_error, has_lost_writes }: StoreDefects,
    ) -> Result<DiskExport, SavepointError> {
        let refuse =
            |why: String| SavepointError::Refused(format!("the data directory cannot be exported: {why}"));
        let disk = DiskRecord::read(&*store).map_err(|e| refuse(e.to_string()))?;
        let disk = disk.ok_or_else(|| refuse("it has never belonged to a cluster".into()))?;
        self.check_unused().await?;
        let source = store.clone();
        let read = move || {
            let log = log_error.map_or_else(|| StoredLog::read(&*source), Err);
            let keys = source.copies_of(None).or_else(|e| match &log {
                // A corrupt table prevents the listing, but not the reading of other copies.
                Ok((_, state)) => Ok(held_copies(state, &source)),
                Err(_) => Err(e),
            })?;
            io::Result::Ok((log.map(|(log, _)| log), valid_copies(&*source, keys)))
        };
        let read = run_blocking(read).await.and_then(|read| read);
        let (log, (keys, corrupt_copies)) = read.map_err(|e| refuse(e.to_string()))?;
        // Other clusters, other disks and older copies of this disk must not replace this export.
        let position = SavepointName::new(log.as_ref().map_or(0, |log| log.entries.end), disk.cluster_id);
        let folder = format!("{EXPORTS}/{}-{}-{position}", disk.node, disk.incarnation.0);
        let write = async {
            let path = format!("{folder}/{HEAD}");
            self.archive.delete(&path).await?;
            let writer = |part| PartWriter::new(self.archive.clone(), folder.clone(), part);
            let log = match log {
                Ok(log) => Ok(write_log(&store, log, writer(LOG_PART)).await?),
                Err(e) => Err(e.to_string().chars().take(MAX_REASON_CHARS).collect()),
            };
            let mut copies = writer(COPIES_PART);
            let skipped = write_copies(&store, &keys, None, &mut copies).await?.len() as u64;
            let (copy_count, corrupt_copies) = (keys.len() as u64 - skipped, corrupt_copies + skipped);
            let head = ExportHead {
                disk,
                log,
                copies: copies.finish().await?,
                copy_count,
                corrupt_copies,
                has_lost_writes,
            };
            self.archive.write(&path, &head).await.map(|()| head)
        };
        let head = write.await.map_err(|e| self.error(&e))?;
        Ok(head.describe(folder))
    }
}

/// The newest checkpoints of which the store has, or fails to read, a copy.
fn held_copies(state: &State, store: &Arc<dyn Store>) -> Vec<CopyKey> {
    let keys = state.actors.iter().filter_map(|line| newest_copy(&line)).map(|(key, _)| key);
    keys.filter(|key| !matches!(store.copy_get(key), Ok(None))).collect()
}

async fn write_log(
    store: &Arc<dyn Store>,
    log: StoredLog,
    mut writer: PartWriter,
) -> io::Result<ExportedLog> {
    let StoredLog { snapshot, entries, last_term } = log;
    let mut rest = entries.clone();
    while !rest.is_empty() {
        let (store, range) = (store.clone(), rest.clone());
        for entry in run_blocking(move || StoredLog::read_entries(&*store, range)).await?? {
            writer.append(&u32::try_from(entry.len()).map_err(io::Error::other)?.to_be_bytes()).await?;
            writer.append(blake3::hash(&entry).as_bytes()).await?;
            writer.append(&entry).await?;
            rest.start += 1;
        }
    }
    Ok(ExportedLog {
        part: writer.finish_with(snapshot).await?,
        first: entries.start,
        end: entries.end,
        last_term,
    })
}

/// Applies an exported log entry by entry.
pub(super) struct LogReplay {
    pub(super) state: State,
    /// The index of the next entry.
    pub(super) next: u64,
    cursor: PackCursor,
}

impl LogReplay {
    /// An entry fits into a frame, which is much smaller.
    const MAX_ENTRY_BYTES: usize = 64 << 20;

    pub(super) async fn start(archive: &Archive, folder: &str, log: &ExportedLog) -> io::Result<Self> {
        let cursor = PackCursor::new(archive, folder, log.part.number, 0..log.part.trailer.offset);
        Ok(Self { state: archive.state(folder, &log.part).await?, next: log.first, cursor })
    }

    pub(super) async fn step(&mut self) -> io::Result<Changes> {
        let index = self.next;
        let corrupt = || damaged(format!("log entry {index} is corrupt"));
        let mut digest = self.cursor.take(size_of::<u32>() + blake3::OUT_LEN).await?;
        let length = Some(digest.get_u32() as usize).filter(|length| *length <= Self::MAX_ENTRY_BYTES);
        let entry = self.cursor.take(length.ok_or_else(corrupt)?).await?;
        if blake3::hash(&entry) != digest[..] {
            return Err(corrupt());
        }
        self.next = index.saturating_add(1);
        StoredLog::apply(&mut self.state, index, &entry)
    }

    /// Returns the state after all entries before `end`.
    pub(super) async fn until(mut self, end: u64) -> io::Result<State> {
        while self.next < end {
            self.step().await?;
        }
        Ok(self.state)
    }
}
