//! Opening a directory, and telling whether everything that was promised is still there.

use bytes::Bytes;
use rocksdb::DB;
use std::ffi::CStr;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use crate::limits::CHUNK_GARBAGE_EIGHTHS;
use crate::store::error::{StoreError, corrupt};
use crate::store::log_bounds::LogBounds;
use crate::store::rocks::batch::StoreBatch;
use crate::store::rocks::codec::{SUM_BYTES, unseal};
use crate::store::rocks::database::{Database, family, io_error};
use crate::store::rocks::directory_lock::DirectoryLock;
use crate::store::rocks::flusher::FlushStep;
use crate::store::rocks::options::{self, Column};
use crate::store::rocks::sync_mark::Mark;
use crate::util::lock::lock;

/// Where the log starts, in the meta column: a missing first entry would otherwise look purged.
pub(super) const LOG_START: &[u8] = b"log-start";

/// What each write ends with, in the meta column.
const LAST: &[u8] = b"last";

/// What is stored of chunks, apart from their names; and as much of it as is known to be garbage.
pub(super) const BLOB_BYTES: &CStr = c"rocksdb.live-blob-file-size";
/// See [`BLOB_BYTES`].
const BLOB_GARBAGE_BYTES: &CStr = c"rocksdb.live-blob-file-garbage-size";

/// An open directory. The database closes before the lock is let go.
pub(super) struct Disk {
    database: Database,
    /// None if the directory is open for reading only.
    mark: Option<Mutex<Mark>>,
    /// Since which opening of the database merges [write chunks anew](Self::sweep_chunks), if they do.
    sweeps: Mutex<Option<u64>>,
    _lock: DirectoryLock,
}

impl Disk {
    /// Opens or creates a store. Looks before it writes: a damaged one is left as it is.
    pub(super) fn open(dir: &Path) -> Result<Self, StoreError> {
        let found = |source: io::Error| match source.kind() {
            io::ErrorKind::InvalidData => StoreError::Corrupt { dir: dir.into(), what: source.to_string() },
            _ => StoreError::Io { dir: dir.into(), source },
        };
        fs::create_dir_all(dir).map_err(found)?;
        check_no_foreign_files(dir).map_err(found)?;
        let lock = DirectoryLock::take(dir)?;
        let (mark_path, db_path) = (dir.join("mark"), dir.join("db"));
        // CURRENT is what RocksDB writes last when it creates a database.
        let exists = fs::exists(db_path.join("CURRENT")).map_err(found)?;
        let mut mark = match Mark::open(&mark_path) {
            Ok(mark) => mark,
            Err(_) if !exists => create_mark(dir, &mark_path).map_err(found)?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(found(corrupt("the marker of the last acknowledged write is missing")));
            }
            Err(e) => return Err(found(e)),
        };
        let last = if exists { readable_writes(&db_path).map_err(found)? } else { 0 };
        if last < mark.value() {
            let (acknowledged, found) = (mark.value(), last);
            return Err(StoreError::LostWrites { dir: dir.into(), acknowledged, found });
        }
        let database = Database::open(&db_path).map_err(found)?;
        sync_directory(dir).map_err(found)?;
        // What is readable now will be acted on, acknowledged or not, and RocksDB has synced it.
        let last = database.get().map_err(found)?.latest_sequence_number();
        mark.raise(last).and_then(|()| mark.settle()).map_err(found)?;
        Ok(Self { database, mark: Some(Mutex::new(mark)), sweeps: Mutex::new(None), _lock: lock })
    }

    /// Opens an existing store without changing it. The mark is not checked: a disk that has lost acknowledged writes
    /// must not vote, but its remaining data is valid.
    pub(super) fn open_read_only(dir: &Path) -> Result<Self, StoreError> {
        let io = |source| StoreError::Io { dir: dir.into(), source };
        if !fs::exists(dir.join("db/CURRENT")).map_err(io)? {
            return Err(io(io::Error::new(io::ErrorKind::NotFound, "it is not a data directory")));
        }
        let lock = DirectoryLock::take(dir)?;
        let database = Database::open_read_only(&dir.join("db")).map_err(io)?;
        Ok(Self { database, mark: None, sweeps: Mutex::new(None), _lock: lock })
    }

    /// Whether a store that was opened read-only lacks writes that it has acknowledged, or cannot tell.
    pub(super) fn may_have_lost_writes(&self, dir: &Path) -> io::Result<bool> {
        let found = self.db()?.latest_sequence_number();
        Ok(!Mark::read_value(&dir.join("mark")).is_ok_and(|acknowledged| acknowledged <= found))
    }

    pub(super) fn drop_caches(&self) {
        self.database.drop_caches();
    }

    /// It stays open until what is returned is dropped. Whoever has that must not call another method of this one.
    pub(super) fn db(&self) -> io::Result<Arc<DB>> {
        self.database.get()
    }

    /// A value, checked.
    pub(super) fn get(
        &self,
        column: Column,
        key: &[u8],
        what: impl FnOnce() -> String,
    ) -> io::Result<Option<Vec<u8>>> {
        self.read(column, key, what, <[u8]>::to_vec)
    }

    /// Looks at a value, checked, where it lies.
    pub(super) fn read<T>(
        &self,
        column: Column,
        key: &[u8],
        what: impl FnOnce() -> String,
        look: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<Option<T>> {
        let db = self.db()?;
        let stored = db.get_pinned_cf(family(&db, column)?, key).map_err(io_error)?;
        stored.map(|stored| unseal(column.tag(), key, &stored, what).map(look)).transpose()
    }

    /// The same of a value that may be spoiled.
    pub(super) fn read_unchecked<T>(
        &self,
        column: Column,
        key: &[u8],
        look: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<Option<T>> {
        let db = self.db()?;
        let stored = db.get_pinned_cf(family(&db, column)?, key).map_err(io_error)?;
        Ok(stored.map(|stored| look(stored.get(SUM_BYTES..).unwrap_or_default())))
    }

    /// Writes a batch, unsynced, and returns its number. Nobody may make another write meanwhile.
    pub(super) fn write(&self, mut batch: StoreBatch) -> io::Result<u64> {
        // What is written and soon removed leaves nothing in a table, its numbers neither. If the last write went like
        // that, the next life would miss one that the mark has counted. This entry stays.
        batch.put_unsealed(Column::Meta, LAST.to_vec(), Bytes::new());
        self.database.write(&batch)
    }

    /// Looks whether merges should write those chunks anew that lie among many which nothing needs any more. It is most
    /// of the work where nothing does not, so they do it only while there is much to gain.
    pub(super) fn sweep_chunks(&self) {
        // Nothing is lost where that does not work but room.
        if let Err(e) = self.try_sweep_chunks() {
            crate::warn!(
                error = %e,
                advice = "check the disk, and restart the peer",
                "cannot reclaim the disk space of removed chunks"
            );
        }
    }

    fn try_sweep_chunks(&self) -> io::Result<()> {
        let db = self.db()?;
        let column = family(&db, Column::Chunks)?;
        let bytes = |name: &CStr| {
            db.property_int_value_cf(column, name).map(Option::unwrap_or_default).map_err(io_error)
        };
        let (all, garbage) = (bytes(BLOB_BYTES)?, bytes(BLOB_GARBAGE_BYTES)?);
        let mut sweeps = lock(&self.sweeps);
        let (from, to) = CHUNK_GARBAGE_EIGHTHS;
        let opening = self.database.openings();
        let is_on = *sweeps == Some(opening);
        let wanted = garbage * 8 > all * if is_on { to } else { from };
        if wanted != is_on {
            crate::debug!(all, garbage, wanted, "the amount of unused chunks has crossed the threshold");
            db.set_options_cf(column, &[options::sweeping(wanted)]).map_err(io_error)?;
            *sweeps = wanted.then_some(opening);
        }
        Ok(())
    }

    /// Makes writes durable and promises them, or makes the promise durable.
    pub(super) fn perform(&self, step: FlushStep) -> io::Result<()> {
        let mark = self.mark.as_ref().ok_or(io::ErrorKind::ReadOnlyFilesystem)?;
        match step {
            FlushStep::Sync(last) => {
                self.database.sync(last)?;
                lock(mark).raise(last)
            }
            FlushStep::Settle => lock(mark).settle(),
        }
    }

    /// Reads the whole log once: every entry whole, none missing, the first where it should be.
    pub(super) fn check_log(&self) -> io::Result<LogBounds> {
        let start = match self.get(Column::Meta, LOG_START, || "the start of the log".into())? {
            Some(bytes) => {
                let bytes = bytes.try_into().map_err(|_| corrupt("the start of the log is malformed"))?;
                u64::from_be_bytes(bytes)
            }
            None => 0,
        };
        let mut bounds = LogBounds { start, end: start };
        let db = self.db()?;
        let mut entries = db.raw_iterator_cf(family(&db, Column::Log)?);
        entries.seek_to_first();
        while let Some((key, stored)) = entries.item() {
            if key != bounds.end.to_be_bytes() {
                return Err(corrupt(format!("log entry {} is missing", bounds.end)));
            }
            unseal(Column::Log.tag(), key, stored, || format!("log entry {}", bounds.end))?;
            bounds.end = bounds.end.checked_add(1).ok_or_else(|| corrupt("the log has no end"))?;
            entries.next();
        }
        entries.status().map_err(io_error)?;
        Ok(bounds)
    }
}

/// Rejects a directory that is not a store yet and has files where a store would delete or overwrite them. A store
/// writes its mark before anything else, so files that are there without a mark are not its own.
fn check_no_foreign_files(dir: &Path) -> io::Result<()> {
    let mark = dir.join("mark");
    let mut foreign = (!Mark::is_absent_or_unfinished(&mark)?).then(|| mark.clone());
    for name in ["db", "packs", "snapshots"] {
        match fs::read_dir(dir.join(name)) {
            Ok(mut entries) => {
                // The directory may be the root of a file system of its own.
                let found =
                    entries.find(|entry| !entry.as_ref().is_ok_and(|it| it.file_name() == "lost+found"));
                foreign = found.transpose()?.map(|entry| entry.path()).or(foreign);
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }
    let Some(path) = foreign else { return Ok(()) };
    // Checked last, because another process may be creating a store here. A database without a valid mark is reported
    // as damaged by the caller.
    if Mark::open(&mark).is_ok() || fs::exists(dir.join("db/CURRENT"))? {
        return Ok(());
    }
    let why = format!(
        "it is not a data directory, and a peer would overwrite or delete {}; choose an empty directory",
        path.display()
    );
    Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, why))
}

fn create_mark(dir: &Path, path: &Path) -> io::Result<Mark> {
    let mark = Mark::create(path)?;
    sync_directory(dir)?;
    Ok(mark)
}

/// Makes the names in a directory durable, and its own name in its parent.
pub(super) fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()?;
    match dir.canonicalize()?.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// The number of the last write that RocksDB can replay, found without changing a byte: opening
/// for writing would drop what lies behind an unreadable record for good.
fn readable_writes(path: &Path) -> io::Result<u64> {
    let options = options::database();
    let names = DB::list_cf(&options, path).map_err(io_error)?;
    let db = DB::open_cf_for_read_only(&options, path, names, false).map_err(io_error)?;
    Ok(db.latest_sequence_number())
}
