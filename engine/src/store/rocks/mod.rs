//! The store on a real disk. The only folder that names `rocksdb`.
//!
//! # What is promised
//!
//! - What was acknowledged survives the end of the process at any point, and a power cut if the
//!   disk honours `fsync`. What was not may be there or not, but only as a whole prefix of the
//!   writes: a later one never without all earlier ones.
//! - What was acknowledged and is not readable any more (a flipped bit, a cut or a missing file) is
//!   an error: at [`RocksStore::open`] for the write-ahead log, the Raft log and the shape of the
//!   tables; at the read for a snapshot, a slot or a copy. It is never passed over.
//! - One case is out of reach: a power cut, and the same moment's writes damaged though the disk
//!   said that they were synced. The mark that tells them from unsynced ones (`sync_mark.rs`) is itself
//!   synced only when writers pause for 50 ms, and every 32 groups of writes. The end of the process alone
//!   opens no such gap.
//! - A directory put back as a whole, from an older copy of it, is not noticed here: admission
//!   notices it (the disk's incarnation is not the newest).

mod batch;
mod chunk_packs;
mod chunks;
mod codec;
mod copies;
mod database;
mod directory_lock;
mod disk;
mod flusher;
mod format;
mod free_space;
#[cfg(test)]
pub(crate) mod golden;
mod options;
mod read_only;
mod released;
mod snapshot_files;
mod snapshots;
mod stall_detector;
mod sync_mark;
#[cfg(test)]
mod tests;

pub(crate) use read_only::StoreDefects;

use bytes::Bytes;
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

use self::batch::StoreBatch;
use self::chunk_packs::{ChunkPacks, Needed};
use self::copies::Index;
use self::database::{io_error, iterate, patiently};
use self::disk::{Disk, LOG_START};
use self::flusher::Flusher;
use self::free_space::FreeSpace;
use self::options::Column;
use self::released::ReleasedBytes;
use self::snapshot_files::SnapshotFiles;
use self::snapshots::{IN_FILE, WHOLE};
use crate::id::ActorId;
use crate::limits::OPEN_FILES;
use crate::store::error::{StoreError, corrupt};
use crate::store::log_bounds::LogBounds;
use crate::store::{ChunkDigest, Condition, CopyKey, Durable, Slot, Store};
use crate::util::lock::lock;

/// The key of the scrub position in the meta column. Earlier releases ignore it.
const SCRUB_POSITION: &[u8] = b"scrub-position";

/// A [`Store`] that is backed by RocksDB in a dedicated directory.
///
/// Writes go to RocksDB's write-ahead log immediately, and one thread syncs the log for all pending writes. A write
/// blocks its caller only while RocksDB stalls because its buffers are full, or for up to 10 s while disk space or file
/// descriptors are exhausted. Large batches of chunks bypass the write-ahead log: they are written to separate files,
/// and the caller blocks until they are on disk.
///
/// Dropping the store syncs all queued writes, and blocks until the sync completes.
pub struct RocksStore {
    // It stops, and lets go of its share of the disk, before the fields below do.
    flusher: Flusher,
    disk: Arc<Disk>,
    /// Held while a write is made and queued: both orders are the same.
    order: Mutex<()>,
    /// Never more than what the database holds: it grows after a write and shrinks before one.
    bounds: Mutex<LogBounds>,
    /// Where short copies are.
    index: Mutex<Index>,
    /// Held while copies are written again elsewhere, and while all are looked through. Taken before the two above.
    moves: Mutex<()>,
    /// Where many chunks at once go.
    packs: Arc<ChunkPacks>,
    /// What is needed there. Held while names of chunks are written; taken before `order`.
    needed: Mutex<Needed>,
    /// Held while chunks are written again elsewhere. Taken before `needed`.
    merges: Mutex<()>,
    snapshots: Arc<SnapshotFiles>,
    /// The file of the newest snapshot, if it has one. Taken after `order`.
    snapshot_file: Mutex<Option<u64>>,
    room: FreeSpace,
    released: ReleasedBytes,
}

impl RocksStore {
    /// Opens the store in `dir`, or creates a new one there, including any missing parent directories.
    ///
    /// Opening reads the write-ahead log (at most 32 MiB) twice. It reads the Raft log, the small checkpoint copies and
    /// the chunk digests once.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the directory is in use, is corrupt or has lost acknowledged writes, or if the
    /// operating system returns an error. A corrupt directory is not repaired.
    ///
    /// Returns [`StoreError::Io`] if the directory is not a store yet but contains a file named `mark`, or files in
    /// `db`, `packs` or `snapshots`. The store reserves these names.
    pub fn open(dir: &Path) -> Result<RocksStore, StoreError> {
        warn_of_few_files();
        // Files are opened by name later, when the program may have changed its working directory.
        let dir = &std::path::absolute(dir).map_err(|source| StoreError::Io { dir: dir.into(), source })?;
        format::check(dir).map_err(|source| StoreError::Io { dir: dir.into(), source })?;
        let disk = Arc::new(Disk::open(dir)?);
        let found = |source: io::Error| match source.kind() {
            io::ErrorKind::InvalidData => StoreError::Corrupt { dir: dir.into(), what: source.to_string() },
            _ => StoreError::Io { dir: dir.into(), source },
        };
        let bounds = disk.check_log().map_err(found)?;
        let index = Mutex::new(disk.index_copies().map_err(found)?);
        let theirs = disk.clone();
        let flusher = Flusher::start("standin-flush", move |step| theirs.perform(step)).map_err(found)?;
        let packs = ChunkPacks::open(dir.join("packs")).map_err(found)?;
        let snapshot_file = disk.snapshot_record().map_err(found)?.map(|record| record.file);
        let snapshots = SnapshotFiles::open(dir.join("snapshots"), snapshot_file).map_err(found)?;
        let (snapshots, snapshot_file) = (Arc::new(snapshots), Mutex::new(snapshot_file));
        let room = FreeSpace::of(dir).map_err(found)?;
        let needed = Mutex::new(disk.index_packs(&packs).map_err(found)?);
        let (order, moves, merges) = Default::default();
        let (bounds, packs) = (Mutex::new(bounds), Arc::new(packs));
        Ok(Self {
            released: ReleasedBytes::at_open(&disk),
            flusher,
            disk,
            order,
            bounds,
            index,
            moves,
            packs,
            needed,
            merges,
            snapshots,
            snapshot_file,
            room,
        })
    }

    /// Makes a write under the order lock. The first that fails is the last that was tried.
    fn write(&self, batch: StoreBatch) -> io::Result<u64> {
        self.flusher.admit()?;
        self.flusher.pulse().owes(batch.bytes());
        let _work = self.flusher.pulse().begin_write();
        self.disk.write(batch).inspect_err(|e| self.stop(e))
    }

    fn stop(&self, e: &io::Error) {
        crate::error!(
            error = %e,
            advice = "the peer stops; free some disk space and restart it, or replace the machine",
            "the store could not write and rejects further writes"
        );
        self.flusher.fail(e);
    }

    /// Writes what `fill` puts into a batch, and queues `done`.
    fn submit(&self, done: Durable, fill: impl FnOnce(&mut StoreBatch) -> io::Result<()>) {
        let filled = StoreBatch::of(fill);
        let order = lock(&self.order);
        let written = filled.and_then(|batch| self.write(batch));
        self.flusher.queue(order, written, done);
    }

    /// Writes what `fill` puts into a batch; the next sync covers it.
    fn submit_unsynced(&self, fill: impl FnOnce(&mut StoreBatch) -> io::Result<()>) -> io::Result<()> {
        let filled = StoreBatch::of(fill)?;
        let _order = lock(&self.order);
        self.write(filled).map(drop)
    }

    fn read_log(&self, range: &Range<u64>, max_bytes: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let db = self.disk.db()?;
        let (held, mut stored) = {
            // The iterator sees the database as it is now: under the lock, at least these bounds.
            let bounds = lock(&self.bounds);
            let held = bounds.clamp(range);
            if held.is_empty() {
                return Ok(Vec::new());
            }
            let to = held.end.to_be_bytes().to_vec();
            let stored = iterate(&db, Column::Log, &held.start.to_be_bytes(), to)?;
            (held, stored)
        };
        let (mut entries, mut bytes) = (Vec::new(), 0_usize);
        for index in held {
            stored.status().map_err(io_error)?;
            let key = index.to_be_bytes();
            let Some(value) = stored.item().filter(|(k, _)| *k == key).map(|(_, value)| value) else {
                return Err(corrupt(format!("log entry {index} is missing")));
            };
            let value = codec::unseal(Column::Log.tag(), &key, value, || format!("log entry {index}"))?;
            bytes = bytes.saturating_add(value.len());
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push((index, value.to_vec()));
            stored.next();
        }
        Ok(entries)
    }

    /// Removes log entries in one step with what `also` adds.
    fn cut_log(
        &self,
        cut: impl FnOnce(LogBounds) -> (LogBounds, Range<u64>),
        also: impl FnOnce(&mut StoreBatch, LogBounds) -> io::Result<()>,
    ) -> io::Result<()> {
        let _order = lock(&self.order);
        let (kept, removed) = cut(*lock(&self.bounds));
        let batch = StoreBatch::of(|batch| {
            if !removed.is_empty() {
                let (from, to) = (removed.start.to_be_bytes(), removed.end.to_be_bytes());
                batch.delete_range(Column::Log, &from, &to);
            }
            also(batch, kept)
        })?;
        self.flusher.admit()?;
        *lock(&self.bounds) = kept;
        self.write(batch).map(drop)
    }
}

/// The limit is the program's, whose children inherit it: it is not raised here.
fn warn_of_few_files() {
    let allowed = getrlimit(Resource::Nofile).current;
    if let Some(allowed) = allowed.filter(|allowed| *allowed < OPEN_FILES) {
        crate::warn!(
            allowed,
            wanted = OPEN_FILES,
            advice = "raise it with `ulimit -n` before you start the program",
            "the limit on open files is too low: the store may fail"
        );
    }
}

/// The number of a pack or a snapshot. Returns `None` for a name that the store never writes, such as `007`.
fn file_number(name: &OsStr) -> Option<u64> {
    let name = name.to_str()?;
    name.parse::<u64>().ok().filter(|number| number.to_string() == name)
}

fn slot_key(slot: Slot) -> &'static [u8] {
    match slot {
        Slot::Identity => b"identity",
        Slot::Vote => b"vote",
        Slot::Committed => b"committed",
        Slot::Purged => b"purged",
    }
}

impl Store for RocksStore {
    fn get(&self, slot: Slot) -> io::Result<Option<Vec<u8>>> {
        patiently(|| self.disk.get(Column::Meta, slot_key(slot), || format!("{slot:?}")))
    }

    fn put(&self, slot: Slot, value: Vec<u8>, done: Durable) {
        self.submit(done, |batch| batch.put(Column::Meta, slot_key(slot), &value));
    }

    fn put_unsynced(&self, slot: Slot, value: Vec<u8>) -> io::Result<()> {
        self.submit_unsynced(|batch| batch.put(Column::Meta, slot_key(slot), &value))
    }

    fn log_bounds(&self) -> io::Result<Option<(u64, u64)>> {
        Ok(lock(&self.bounds).first_and_last())
    }

    fn log_read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        patiently(|| self.read_log(&range, max_bytes))
    }

    fn log_append(&self, entries: Vec<(u64, Vec<u8>)>, done: Durable) {
        let filled = StoreBatch::of(|batch| {
            let put = |(index, value): &(u64, Vec<u8>)| batch.put(Column::Log, &index.to_be_bytes(), value);
            entries.iter().try_for_each(put)
        });
        let order = lock(&self.order);
        let written = filled.and_then(|mut batch| {
            let before = *lock(&self.bounds);
            let after = before.after_append(&entries)?;
            if after.start != before.start {
                batch.put(Column::Meta, LOG_START, &after.start.to_be_bytes())?;
            }
            let number = self.write(batch)?;
            *lock(&self.bounds) = after;
            Ok(number)
        });
        self.flusher.queue(order, written, done);
    }

    fn log_truncate(&self, first: u64) -> io::Result<()> {
        let cut = |log: LogBounds| {
            let kept = log.after_truncate(first);
            (kept, kept.end..log.end)
        };
        self.cut_log(cut, |_, _| Ok(()))
    }

    fn log_purge(&self, last: u64, slot: Slot, value: Vec<u8>) -> io::Result<()> {
        let cut = |log: LogBounds| {
            let kept = log.after_purge(last);
            (kept, log.start..kept.start.min(log.end))
        };
        self.cut_log(cut, |batch, kept| {
            batch.put(Column::Meta, LOG_START, &kept.start.to_be_bytes())?;
            batch.put(Column::Meta, slot_key(slot), &value)
        })
    }

    fn reset_raft(&self, identity: Vec<u8>, done: Durable) {
        let empty = LogBounds::default();
        let filled = StoreBatch::of(|batch| {
            let (from, to) = (0_u64.to_be_bytes(), u64::MAX.to_be_bytes());
            batch.delete_range(Column::Log, &from, &to);
            batch.put(Column::Meta, LOG_START, &empty.start.to_be_bytes())?;
            for slot in [Slot::Vote, Slot::Committed, Slot::Purged] {
                batch.delete(Column::Meta, slot_key(slot).to_vec());
            }
            [WHOLE, IN_FILE].iter().for_each(|key| batch.delete(Column::Snapshot, key.to_vec()));
            batch.put(Column::Meta, slot_key(Slot::Identity), &identity)
        });
        let order = lock(&self.order);
        let written = filled.and_then(|batch| {
            *lock(&self.bounds) = empty;
            self.write(batch)
        });
        let done = self.name_snapshot_file(None, &written, done);
        self.flusher.queue(order, written, done);
    }

    fn snapshot(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.read_snapshot()
    }

    fn put_snapshot(&self, meta: Vec<u8>, bytes: Vec<u8>, done: Durable) {
        self.write_snapshot(&meta, &bytes, done);
    }

    fn copies_put(&self, copies: Vec<(CopyKey, Bytes)>, done: Durable) {
        match self.room.admit(
            copies.iter().map(|(_, bytes)| bytes.len()).sum(),
            copies.iter().map(|(key, _)| &key.actor),
        ) {
            Ok(()) => self.put_copies(copies, done),
            Err(full) => done(Err(full)),
        }
    }

    fn copy_get(&self, key: &CopyKey) -> io::Result<Option<Vec<u8>>> {
        self.get_copy(key)
    }

    fn copies_of(&self, actors: Option<&[&ActorId]>) -> io::Result<Vec<CopyKey>> {
        self.list_copies(actors)
    }

    fn copies_delete(&self, keys: &[CopyKey]) -> io::Result<()> {
        self.delete_copies(keys)
    }

    fn chunks_put(&self, actor: &ActorId, chunks: Vec<(ChunkDigest, Bytes)>, done: Durable) {
        match self.room.admit(chunks.iter().map(|(_, bytes)| bytes.len()).sum(), std::iter::once(actor)) {
            Ok(()) => self.put_chunks(actor, &chunks, done),
            Err(full) => done(Err(full)),
        }
    }

    fn chunks_get(&self, actor: &ActorId, chunks: &[ChunkDigest]) -> io::Result<Vec<Option<Bytes>>> {
        self.get_chunks(actor, chunks)
    }

    fn chunks_of(&self, actor: &ActorId) -> io::Result<BTreeSet<ChunkDigest>> {
        self.list_chunks(actor)
    }

    fn chunked_actors(&self) -> io::Result<Vec<ActorId>> {
        self.list_chunked_actors()
    }

    fn chunks_delete(&self, actor: &ActorId, chunks: &[ChunkDigest]) -> io::Result<()> {
        self.delete_chunks(actor, chunks)
    }

    fn reclaim_space(&self) -> io::Result<()> {
        self.compact_released()
    }

    fn condition(&self) -> Condition {
        let available = self.room.available();
        Condition { is_full: available == Some(0), available, ..self.flusher.condition() }
    }

    fn drop_caches(&self) {
        self.disk.drop_caches();
        self.packs.drop_caches();
    }

    fn scrub_position(&self) -> Option<ActorId> {
        let stored = self.disk.get(Column::Meta, SCRUB_POSITION, || "the scrub position".into()).ok()??;
        let (kind, key) = codec::split(&stored)?;
        ActorId::new(str::from_utf8(&kind).ok()?, str::from_utf8(&key).ok()?).ok()
    }

    fn set_scrub_position(&self, position: Option<&ActorId>) {
        let name = position.map(|actor| codec::join(actor.kind().as_bytes(), actor.key().as_bytes()));
        // A failed write is reported by the store, and only makes the next process repeat some reads.
        drop(
            self.submit_unsynced(|batch| batch.put(Column::Meta, SCRUB_POSITION, &name.unwrap_or_default())),
        );
    }
}
