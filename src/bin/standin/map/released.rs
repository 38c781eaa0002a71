//! Frees the stored files of a job on one machine once they are durable in `--output`, so that they are not kept twice.
//!
//! A receipt takes their place. A later run reuses such a result only while its files are still in `--output`. Small
//! jobs release nothing, so they can always deliver everything again. Neither does a task that has rewritten or deleted
//! one of its files, because a repetition would not give the same result.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use standin::job::StoredBytes;

use super::WORK_DIR;
use super::output_dir::short_hash;
use super::result::CommandOutput;
use crate::file_stamps::FileStamp;
use crate::run::sync_file_system;

/// Each release syncs the file system, so it waits for this many bytes.
const BATCH_BYTES: u64 = 64 << 20;

type ShortHash = [u8; 16];

/// The hash of a handle, and that of the state of its delivered files. Later releases must read it.
type DeliveryReceipt = [ShortHash; 2];

#[derive(Default)]
struct ReceiptTable {
    written: HashMap<ShortHash, ShortHash>,
    unwritten: Vec<DeliveryReceipt>,
    unreleased: Vec<StoredBytes>,
    /// The files of the released results that this run reuses, with their tasks.
    reused: Vec<(u32, PathBuf)>,
}

pub struct ReleasedFiles {
    path: PathBuf,
    output: PathBuf,
    table: Mutex<ReceiptTable>,
}

fn handle_of(result: &CommandOutput) -> Option<&StoredBytes> {
    result.stored.as_ref()?.files.as_ref()
}

fn key_of(handle: &StoredBytes) -> ShortHash {
    short_hash(&rmp_serde::to_vec(handle).unwrap_or_default())
}

impl ReleasedFiles {
    pub fn open(data_dir: &Path, output: &Path) -> Result<Self, String> {
        let (path, mut bytes) = (data_dir.join(WORK_DIR).join("released"), vec![]);
        match File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                return Err(format!("cannot read {}: {e}", path.display()));
            }
            _ => {}
        }
        let (receipts, _) = bytes.as_chunks::<16>().0.as_chunks::<2>();
        let written = receipts.iter().map(|[key, state]| (*key, *state)).collect();
        Ok(Self { path, output: output.into(), table: ReceiptTable { written, ..Default::default() }.into() })
    }

    fn table(&self) -> MutexGuard<'_, ReceiptTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The times are those that the file system reports, because it may have rounded them. A task chooses the size and
    /// the modification time, so only a file's creation shows that another result has not replaced it.
    fn state_of(&self, result: &CommandOutput) -> Option<ShortHash> {
        let mut state = vec![];
        for file in &result.files {
            let found = self.output.join(file.name()).metadata().ok()?;
            let created = found.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let creation = created.map_or(found.ino(), |time| time.as_nanos() as u64);
            let numbers =
                [found.len().cast_signed(), found.mtime(), found.mtime_nsec(), creation.cast_signed()];
            state.extend(numbers.into_iter().flat_map(i64::to_le_bytes));
        }
        Some(short_hash(&state))
    }

    /// Returns `None` unless the result has a receipt.
    pub fn is_in_output(&self, result: &CommandOutput) -> Option<bool> {
        let state = *self.table().written.get(&key_of(handle_of(result)?))?;
        Some(self.state_of(result) == Some(state))
    }

    /// Says why the task must run again.
    pub fn check_reuse(&self, index: u32, result: &CommandOutput) -> Result<(), String> {
        match self.is_in_output(result) {
            Some(false) => return Err("delivered files are missing from --output, or have changed".into()),
            Some(true) => self.table().reused.extend(result.files.iter().map(|it| (index, it.name().into()))),
            None => {}
        }
        Ok(())
    }

    /// No other task may replace these files, even if its result arrives first.
    pub fn take_reused(&self) -> Vec<(u32, PathBuf)> {
        std::mem::take(&mut self.table().reused)
    }

    /// For a result whose files have all arrived under their own names.
    pub fn note_delivered(&self, result: &CommandOutput) {
        if result.sources.iter().flat_map(|sources| &sources.files).any(FileStamp::is_altered_by_task) {
            return;
        }
        let Some((handle, state)) = handle_of(result).and_then(|it| Some((it, self.state_of(result)?)))
        else {
            return;
        };
        let (mut table, key) = (self.table(), key_of(handle));
        if table.written.get(&key) != Some(&state) {
            table.unwritten.push([key, state]);
        }
        table.unreleased.push(handle.clone());
    }

    /// Returns the values to release, once their files and their receipts are durable.
    pub fn take_batch(&self) -> Result<Vec<StoredBytes>, String> {
        let mut table = self.table();
        if table.unreleased.iter().map(StoredBytes::bytes).sum::<u64>() < BATCH_BYTES {
            return Ok(vec![]);
        }
        if !table.unwritten.is_empty() {
            sync_file_system(&self.output)
                .map_err(|e| format!("cannot write to {}: {e}", self.output.display()))?;
            self.append(&table.unwritten)
                .map_err(|e| format!("cannot write {}: {e}", self.path.display()))?;
            table.unwritten.clear();
        }
        Ok(std::mem::take(&mut table.unreleased))
    }

    fn append(&self, receipts: &[DeliveryReceipt]) -> io::Result<()> {
        let mut file = File::options().append(true).create(true).open(&self.path)?;
        let length = file.metadata()?.len();
        // An interrupted write may have left a part of a receipt.
        file.set_len(length - length % size_of::<DeliveryReceipt>() as u64)?;
        file.write_all(receipts.as_flattened().as_flattened())?;
        file.sync_all()?;
        // Some file systems cannot sync a directory.
        drop(self.path.parent().map(|dir| File::open(dir).and_then(|dir| dir.sync_all())));
        Ok(())
    }
}
