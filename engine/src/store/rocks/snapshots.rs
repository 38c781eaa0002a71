//! Where the Raft snapshot lies: a short one in the database, a long one in a file.

use std::io;

use crate::limits::LARGE_SNAPSHOT_BYTES;
use crate::store::Durable;
use crate::store::error::corrupt;
use crate::store::rocks::batch::StoreBatch;
use crate::store::rocks::database::{no_more, patiently};
use crate::store::rocks::disk::Disk;
use crate::store::rocks::options::Column;
use crate::store::rocks::snapshot_files::SnapshotRecord;
use crate::store::rocks::{RocksStore, codec};
use crate::util::lock::lock;

/// What the database has of it: what it covers and its bytes, or what it covers and its file, never both.
pub(super) const WHOLE: &[u8] = b"newest";
/// See [`WHOLE`].
pub(super) const IN_FILE: &[u8] = b"newest-in-file";

impl Disk {
    pub(super) fn snapshot_record(&self) -> io::Result<Option<SnapshotRecord>> {
        let stored = patiently(|| self.get(Column::Snapshot, IN_FILE, || "the snapshot's record".into()))?;
        let read = |stored: Vec<u8>| {
            SnapshotRecord::decode(&stored).ok_or_else(|| corrupt("the snapshot's record is malformed"))
        };
        stored.map(read).transpose()
    }
}

impl RocksStore {
    pub(super) fn read_snapshot(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        loop {
            let (record, whole) = {
                let _neither_changes = lock(&self.order);
                match self.disk.snapshot_record()? {
                    None => (
                        None,
                        patiently(|| self.disk.get(Column::Snapshot, WHOLE, || "the snapshot".into()))?,
                    ),
                    record => (record, None),
                }
            };
            let Some(record) = record else {
                let apart =
                    |whole: Vec<u8>| codec::split(&whole).ok_or_else(|| corrupt("the snapshot is malformed"));
                return whole.map(apart).transpose();
            };
            match patiently(|| self.snapshots.read(&record)) {
                // A newer one has taken its place.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    if self.disk.snapshot_record()?.as_ref() == Some(&record) {
                        return Err(corrupt("the snapshot file is missing"));
                    }
                }
                read => return read.map(|bytes| Some((record.meta, bytes))),
            }
        }
    }

    pub(super) fn write_snapshot(&self, meta: &[u8], bytes: &[u8], done: Durable) {
        let (file, filled) = if bytes.len() < LARGE_SNAPSHOT_BYTES {
            let whole = codec::join(meta, bytes);
            (None, record_batch([WHOLE, IN_FILE], &whole))
        } else {
            match self.write_snapshot_file(meta, bytes) {
                Ok(record) => (Some(record.file), record_batch([IN_FILE, WHOLE], &record.encode())),
                Err(e) => return done(Err(e)),
            }
        };
        let order = lock(&self.order);
        let written = filled.and_then(|batch| self.write(batch));
        let done = self.name_snapshot_file(file, &written, done);
        self.flusher.queue(order, written, done);
    }

    fn write_snapshot_file(&self, meta: &[u8], bytes: &[u8]) -> io::Result<SnapshotRecord> {
        self.flusher.admit()?;
        let pulse = self.flusher.pulse();
        pulse.owes(bytes.len());
        let work = pulse.begin_sync();
        let written = patiently(|| self.snapshots.write(meta, bytes));
        drop(work);
        pulse.paid(bytes.len() as u64);
        written.map_err(no_more).inspect_err(|e| self.stop(e))
    }

    /// Another file, or none, is that of the snapshot now. The one before goes once that is durable: until then a power
    /// cut may bring it back. To be called under the order lock.
    pub(super) fn name_snapshot_file(
        &self,
        file: Option<u64>,
        written: &io::Result<u64>,
        done: Durable,
    ) -> Durable {
        if written.is_err() {
            return done;
        }
        let Some(before) = std::mem::replace(&mut *lock(&self.snapshot_file), file) else { return done };
        let files = self.snapshots.clone();
        Box::new(move |outcome| {
            if outcome.is_ok() {
                files.remove(before);
            }
            done(outcome);
        })
    }
}

/// What writes one record of a snapshot and removes the other.
fn record_batch([kept, gone]: [&[u8]; 2], value: &[u8]) -> io::Result<StoreBatch> {
    StoreBatch::of(|batch| {
        batch.delete(Column::Snapshot, gone.to_vec());
        batch.put(Column::Snapshot, kept, value)
    })
}
