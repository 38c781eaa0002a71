//! What attempts without a result have left. Their machine keeps it until the run's log collects it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::WORK_DIR;
use super::result::CommandOutput;

/// The limit for the standard output and the files of one attempt.
pub const ATTEMPT_BYTES: u64 = 16 << 20;
/// A machine keeps no output or files beyond the first total, and nothing beyond the second.
const TOTAL_BYTES: (u64, u64) = (256 << 20, 320 << 20);
/// Even a small file takes this much space.
const BLOCK_BYTES: u64 = 4096;

pub fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join(WORK_DIR).join("failed")
}

fn entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

/// Each attempt with the index of its task. Those of earlier runs with the same list are among them.
pub fn read_all(data_dir: &Path) -> impl Iterator<Item = (u32, CommandOutput)> + use<> {
    let mut paths = Vec::from_iter(entries(&directory(data_dir)).map(|entry| entry.path()));
    paths.sort();
    paths.into_iter().filter_map(|path| rmp_serde::from_slice(&fs::read(path).ok()?).ok())
}

pub struct FailedAttempts {
    dir: PathBuf,
    bytes: AtomicU64,
}

impl FailedAttempts {
    pub fn open(data_dir: &Path) -> Self {
        let dir = directory(data_dir);
        let bytes =
            entries(&dir).filter_map(|entry| entry.metadata().ok()).map(|file| file.len() + BLOCK_BYTES);
        Self { bytes: bytes.sum::<u64>().into(), dir }
    }

    pub fn has_room_for_output(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) < TOTAL_BYTES.0
    }

    /// Replaces the same attempt of an earlier run. A full disk costs only the evidence.
    pub fn keep(&self, index: u32, attempt: u32, output: &CommandOutput) {
        let path = self.dir.join(format!("{index:09}.{attempt:03}"));
        let replaced = path.metadata().map_or(0, |file| file.len() + BLOCK_BYTES);
        let Ok(bytes) = rmp_serde::to_vec(&(index, output)) else { return };
        if self.bytes.load(Ordering::Relaxed) < TOTAL_BYTES.1 {
            self.bytes
                .fetch_add((bytes.len() as u64 + BLOCK_BYTES).saturating_sub(replaced), Ordering::Relaxed);
            drop(fs::create_dir_all(&self.dir).and_then(|()| fs::write(path, bytes)));
        }
    }
}
