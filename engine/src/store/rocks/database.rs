//! The open database. RocksDB takes no more writes once it had no room or no free file for one, although nothing is
//! wrong with what it holds: it is closed then, and opened again when the shortage is over.

use rocksdb::{Cache, ColumnFamily, DB, DBRawIterator, ErrorKind, ReadOptions};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread;
use std::time::Duration;

use crate::clock::{BootClock, Clock, Mono};
use crate::limits::{SHORTAGE_PATIENCE, SHORTAGE_RETRY, STORE_BLOCK_CACHE_BYTES};
use crate::store::error::corrupt;
use crate::store::rocks::batch::StoreBatch;
use crate::store::rocks::chunk_packs::forget;
use crate::store::rocks::options::{self, Column};

/// Releases up to 0.1.2 compress their tables if RocksDB was built with a compression library.
const COMPRESSED_TABLES: &str = "The data is intact, but it was written by a program whose RocksDB has that \
    compression library. Build this program with the same feature of the crate rocksdb, such as `lz4`. If the rest \
    of the cluster is healthy, you can instead restart this peer with an empty directory";

pub(super) struct Database {
    path: PathBuf,
    /// None if it could not be opened again.
    open: RwLock<Option<Arc<DB>>>,
    openings: AtomicU64,
    cache: Cache,
}

impl Database {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Self::open_with(path, open)
    }

    /// Opens an existing database without changing any of its files. Every write fails.
    pub(super) fn open_read_only(path: &Path) -> io::Result<Self> {
        Self::open_with(path, |path, cache| {
            DB::open_cf_descriptors_read_only(&options::database(), path, options::columns(cache), false)
                .map_err(io_error)
        })
    }

    fn open_with(path: &Path, open: fn(&Path, &Cache) -> io::Result<DB>) -> io::Result<Self> {
        let cache = Cache::new_lru_cache(STORE_BLOCK_CACHE_BYTES);
        let open = RwLock::new(Some(Arc::new(open(path, &cache)?)));
        Ok(Self { path: path.to_owned(), open, openings: AtomicU64::new(1), cache })
    }

    /// Evicts the tables from RocksDB's block cache and from the operating system's page cache.
    pub(super) fn drop_caches(&self) {
        let mut cache = self.cache.clone();
        cache.set_capacity(0);
        cache.set_capacity(STORE_BLOCK_CACHE_BYTES);
        let paths = fs::read_dir(&self.path).into_iter().flatten().flatten().map(|entry| entry.path());
        let tables = paths.filter(|path| path.extension().is_some_and(|it| it == "sst" || it == "blob"));
        tables.filter_map(|path| File::open(path).ok()).for_each(|file| forget(&file, 0, None));
    }

    /// It stays open until what is returned is dropped. Whoever has that must not ask for it once more.
    pub(super) fn get(&self) -> io::Result<Arc<DB>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.clone().ok_or_else(|| io::Error::other("the database is closed"))
    }

    /// How often it was opened. Options that were changed meanwhile count until it is opened again.
    pub(super) fn openings(&self) -> u64 {
        self.openings.load(Ordering::Relaxed)
    }

    /// Makes a write, unsynced, and returns its number. Nobody may make another meanwhile.
    pub(super) fn write(&self, batch: &StoreBatch) -> io::Result<u64> {
        let (before, opening, written) = {
            let db = self.get()?;
            (db.latest_sequence_number(), self.openings(), write(&db, batch))
        };
        match written {
            Err(e) if is_shortage(&e) => self.renew(opening, before, Some(batch), e),
            written => written,
        }
    }

    /// Makes all writes up to this one durable.
    pub(super) fn sync(&self, last: u64) -> io::Result<()> {
        let (opening, synced) = {
            let db = self.get()?;
            (self.openings(), db.flush_wal(true).map_err(io_error))
        };
        match synced {
            Err(e) if is_shortage(&e) => self.renew(opening, last, None, e).map(drop),
            synced => synced,
        }
    }

    /// Closes what has been open since an opening, and opens it again once the shortage is over: then all that is there
    /// is durable. That is to be all writes up to a given one. Makes another one, if that is not there by then.
    fn renew(
        &self,
        opening: u64,
        last: u64,
        batch: Option<&StoreBatch>,
        first: io::Error,
    ) -> io::Result<u64> {
        // Nobody reads meanwhile: what is open may lack what was being written to a table.
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let (begun, mut failed) = (BootClock.now(), opening);
        if self.openings() == opening {
            crate::warn!(
                error = %first,
                advice = "the store retries for 10 seconds; free some disk space, or raise the limit on open \
                 files with `ulimit -n`",
                "the store is waiting for disk space or a file descriptor"
            );
        }
        while BootClock.now().since(begun) < SHORTAGE_PATIENCE {
            if self.openings() == failed {
                close(&mut open);
                *open = Some(Arc::new(open_again(&self.path, &self.cache, begun)?));
                self.openings.fetch_add(1, Ordering::Relaxed);
            }
            // Else somebody else has done that.
            let Some(db) = &*open else { break };
            let found = db.latest_sequence_number();
            if found < last {
                return Err(corrupt(format!(
                    "write {last} was completed, but the last one found is {found}"
                )));
            }
            let written = match batch {
                Some(batch) if found == last => write(db, batch),
                _ => Ok(found),
            };
            match written {
                Err(e) if is_shortage(&e) => failed = self.openings(),
                Err(e) => return Err(e),
                Ok(number) => {
                    crate::info!("the store has resumed writing");
                    return Ok(number);
                }
            }
        }
        Err(no_more(first))
    }
}

fn close(open: &mut Option<Arc<DB>>) {
    while let Some(read) = open.take() {
        // Closed, unless somebody still reads.
        if let Err(still) = Arc::try_unwrap(read) {
            *open = Some(still);
            thread::park_timeout(Duration::from_millis(1));
        }
    }
}

/// Opens a database as soon as there is room, and a free file.
fn open_again(path: &Path, cache: &Cache, begun: Mono) -> io::Result<DB> {
    loop {
        thread::park_timeout(SHORTAGE_RETRY);
        match open(path, cache) {
            Err(e) if is_shortage(&e) => {
                if BootClock.now().since(begun) >= SHORTAGE_PATIENCE {
                    return Err(no_more(e));
                }
            }
            opened => return opened,
        }
    }
}

/// The error of a store that does not go on, which is what `ResourceBusy` would say.
pub(super) fn no_more(e: io::Error) -> io::Error {
    match e.kind() {
        io::ErrorKind::ResourceBusy => io::Error::other(e),
        _ => e,
    }
}

/// Reads, once more after a moment in which there was no free file.
pub(super) fn patiently<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let begun = BootClock.now();
    loop {
        match read() {
            Err(e) if is_shortage(&e) && BootClock.now().since(begun) < SHORTAGE_PATIENCE => {
                thread::park_timeout(SHORTAGE_RETRY);
            }
            outcome => return outcome,
        }
    }
}

fn open(path: &Path, cache: &Cache) -> io::Result<DB> {
    DB::open_cf_descriptors(&options::database(), path, options::columns(cache)).map_err(io_error)
}

fn write(db: &DB, batch: &StoreBatch) -> io::Result<u64> {
    db.write(batch.for_database(db)?).map_err(io_error)?;
    Ok(db.latest_sequence_number())
}

pub(super) fn family(db: &DB, column: Column) -> io::Result<&ColumnFamily> {
    let missing = || io::Error::other(format!("the database has no column {}", column.name()));
    db.cf_handle(column.name()).ok_or_else(missing)
}

/// Keys from one up to another, which is not among them, as they are now.
pub(super) fn iterate<'a>(
    db: &'a DB,
    column: Column,
    from: &[u8],
    to: Vec<u8>,
) -> io::Result<DBRawIterator<'a>> {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(to);
    let mut iterator = db.raw_iterator_cf_opt(family(db, column)?, options);
    iterator.seek(from);
    Ok(iterator)
}

/// What passes by itself, or when somebody makes room.
fn is_shortage(e: &io::Error) -> bool {
    use io::ErrorKind::{OutOfMemory, QuotaExceeded, ResourceBusy, StorageFull};
    matches!(e.kind(), OutOfMemory | QuotaExceeded | ResourceBusy | StorageFull)
}

/// RocksDB's errors carry their cause as text only.
pub(super) fn io_error(e: rocksdb::Error) -> io::Error {
    let text = e.to_string();
    if text.contains("not supported in this build") {
        return io::Error::new(io::ErrorKind::Unsupported, format!("{text}. {COMPRESSED_TABLES}"));
    }
    let says = |cause: Errno| text.contains(&system_message(cause));
    let kind = match e.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        _ if says(Errno::NOSPC) => io::ErrorKind::StorageFull,
        _ if says(Errno::DQUOT) => io::ErrorKind::QuotaExceeded,
        _ if says(Errno::MFILE) || says(Errno::NFILE) => io::ErrorKind::ResourceBusy,
        // Of a write that had no room, while that one is about to see to it.
        _ if text.contains("Writer has previous error") => io::ErrorKind::ResourceBusy,
        _ if says(Errno::NOMEM) => io::ErrorKind::OutOfMemory,
        _ if says(Errno::FBIG) => io::ErrorKind::FileTooLarge,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, text)
}

/// The C library's text for an error, which RocksDB quotes. It differs between glibc, musl and macOS.
fn system_message(errno: Errno) -> String {
    let text = io::Error::from(errno).to_string();
    text.split(" (os error ").next().unwrap_or(&text).to_owned()
}

#[cfg(test)]
mod tests {
    use crate::store::{RocksStore, Store};
    use std::fs;
    use std::process::Command;

    #[test]
    fn compressed_tables_are_read_or_else_refused_with_a_remedy_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let unpack = ["-xzf", "../raft-tests/data/f4bc557/lz4-tables.tar.gz", "-C"];
        assert!(Command::new("tar").args(unpack).arg(dir.path()).status().unwrap().success());
        let paths = fs::read_dir(dir.path().join("db")).unwrap().map(|entry| entry.unwrap().path());
        let files = Vec::from_iter(paths.map(|path| (fs::read(&path).unwrap(), path)));
        match RocksStore::open(dir.path()) {
            // This build of RocksDB has LZ4.
            Ok(store) => {
                let entries = store.log_read(0..20, usize::MAX).unwrap();
                assert_eq!(entries, Vec::from_iter((0..20).map(|index| (index, vec![7; 1000]))));
            }
            Err(e) => {
                let why = e.to_string();
                assert!(why.contains("LZ4 not supported") && why.contains("The data is intact"), "{why}");
                for (content, path) in files {
                    assert!(fs::read(&path).unwrap() == content, "{} has changed", path.display());
                }
            }
        }
    }
}
