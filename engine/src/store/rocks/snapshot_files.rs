//! Large snapshots lie in files of their own. What is written to the database goes through its log, in which all writes
//! stand behind each other, and from there into tables, and is copied again when those are merged.
//!
//! A record in the database names the file, so that a snapshot is replaced in one step with all that belongs to it.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::SNAPSHOT_WRITE_BYTES;
use crate::store::error::{corrupt, not_begun};
use crate::store::rocks::codec::{join, split};
use crate::store::rocks::disk::sync_directory;
use crate::store::rocks::file_number;

/// What the database knows of a snapshot in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SnapshotRecord {
    /// What the snapshot covers.
    pub(super) meta: Vec<u8>,
    pub(super) file: u64,
    pub(super) length: u64,
    pub(super) digest: [u8; blake3::OUT_LEN],
}

impl SnapshotRecord {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (file, length) = (self.file.to_be_bytes(), self.length.to_be_bytes());
        join(&self.meta, &[file.as_slice(), &length, &self.digest].concat())
    }

    pub(super) fn decode(stored: &[u8]) -> Option<Self> {
        let (meta, rest) = split(stored)?;
        let (file, rest) = rest.split_first_chunk()?;
        let (length, digest) = rest.split_first_chunk()?;
        let digest = digest.try_into().ok()?;
        Some(Self { meta, file: u64::from_be_bytes(*file), length: u64::from_be_bytes(*length), digest })
    }
}

/// The folder of all of them: one, and for a moment the next one.
pub(super) struct SnapshotFiles {
    path: PathBuf,
    next: AtomicU64,
}

impl SnapshotFiles {
    /// Removes all but the one that the database names: what a peer left that ended while it wrote.
    pub(super) fn open(path: PathBuf, named: Option<u64>) -> io::Result<Self> {
        fs::create_dir_all(&path)?;
        sync_directory(&path)?;
        let mut next = 0;
        for entry in fs::read_dir(&path)? {
            let entry = entry?;
            let Some(number) = file_number(&entry.file_name()) else {
                continue;
            };
            next = next.max(number.saturating_add(1));
            if Some(number) != named {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(Self { path, next: AtomicU64::new(next.max(named.map_or(0, |number| number.saturating_add(1)))) })
    }

    /// Opens the directory without creating it or removing anything from it.
    pub(super) fn open_read_only(path: PathBuf) -> Self {
        Self { path, next: AtomicU64::new(0) }
    }

    fn file(&self, number: u64) -> PathBuf {
        self.path.join(number.to_string())
    }

    /// Writes one. It is durable when this returns; nobody knows of it then. An error of the kind `ResourceBusy` if
    /// there is no file or no room for it.
    pub(super) fn write(&self, meta: &[u8], bytes: &[u8]) -> io::Result<SnapshotRecord> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.file(number);
        let file = File::create_new(&path).map_err(|e| not_begun(&e))?;
        let written = write_in_pieces(file, bytes).and_then(|()| File::open(&self.path)?.sync_all());
        if let Err(e) = written {
            // The file goes again, and nobody knows of it.
            self.remove(number);
            let is_full = matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
            return Err(if is_full { not_begun(&e) } else { e });
        }
        let (length, digest) = (bytes.len() as u64, *blake3::hash(bytes).as_bytes());
        Ok(SnapshotRecord { meta: meta.to_vec(), file: number, length, digest })
    }

    /// `NotFound` if the file is gone: a newer snapshot may have taken its place.
    pub(super) fn read(&self, record: &SnapshotRecord) -> io::Result<Vec<u8>> {
        let file = File::open(self.file(record.file))?;
        if file.metadata()?.len() != record.length {
            return Err(corrupt("the snapshot file does not have its recorded length"));
        }
        let mut bytes = vec![];
        file.take(record.length).read_to_end(&mut bytes)?;
        if blake3::hash(&bytes) != record.digest {
            return Err(corrupt("the snapshot file does not match its checksum"));
        }
        Ok(bytes)
    }

    /// Removes one that nothing names any more.
    pub(super) fn remove(&self, number: u64) {
        // What is left is removed when the store is opened again.
        if let Err(e) = fs::remove_file(self.file(number)) {
            crate::warn!(
                error = %e,
                advice = "check the disk, and restart the peer",
                "cannot reclaim the disk space of an old snapshot"
            );
        }
    }
}

/// Each piece is synced before the next one: who syncs anything else on that disk meanwhile waits for one at most.
fn write_in_pieces(mut file: File, bytes: &[u8]) -> io::Result<()> {
    for piece in bytes.chunks(SNAPSHOT_WRITE_BYTES) {
        file.write_all(piece)?;
        file.sync_data()?;
    }
    file.sync_all()
}
