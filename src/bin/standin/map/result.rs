//! The result of a task. Jobs store these types, so later releases must read them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::job::{Job, JobError, StoredBytes};

use super::identity::TaskSources;

/// The end of the standard error that a result includes.
const STDERR_BYTES: usize = 8 << 10;
/// Stored output is read in pieces of this size, which is that of the parts in which the library stores it.
const PIECE_BYTES: u64 = 4 << 20;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOutput {
    pub stdout: ByteBuf,
    pub files: Vec<TaskFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<TaskSources>,
    /// It is set together with `sources`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<AttemptRecord>,
    /// It is set only together with `attempt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<StoredOutput>,
}

/// The output that is too large to be part of a result. It is delivered as one sequence of bytes, in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredOutput {
    pub stdout: Option<StoredBytes>,
    /// The contents of all files, in the order of their list.
    pub files: Option<StoredBytes>,
}

impl StoredOutput {
    pub fn stdout_bytes(&self) -> u64 {
        self.stdout.as_ref().map_or(0, StoredBytes::bytes)
    }

    pub fn bytes(&self) -> u64 {
        self.stdout_bytes().saturating_add(self.files.as_ref().map_or(0, StoredBytes::bytes))
    }

    /// Returns the next bytes from this offset. [`JobError::Stage`] means that they no longer exist.
    pub async fn read_piece(&self, job: &Job, offset: u64) -> Result<Vec<u8>, JobError> {
        let (handle, start) = match offset.checked_sub(self.stdout_bytes()) {
            None => (&self.stdout, offset),
            Some(start) => (&self.files, start),
        };
        let Some(handle) = handle else { return Ok(vec![]) };
        let piece = job.read_range_if_kept(handle, start..start.saturating_add(PIECE_BYTES)).await?;
        piece.ok_or_else(|| JobError::Stage("a task's output no longer exists in the job".into()))
    }
}

/// What the log of a run says about an attempt.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRecord {
    pub host: String,
    /// Since 1970.
    pub started_ms: u64,
    pub took_ms: u64,
    /// The exit status of a successful attempt, or why it has failed.
    pub status: String,
    pub is_repeated: bool,
    /// The end of the standard error.
    pub stderr: ByteBuf,
}

impl AttemptRecord {
    pub fn add_errors(&mut self, bytes: &[u8]) {
        const GAP: &[u8] = b"[...]";
        self.stderr.extend_from_slice(bytes);
        if let excess @ 1.. = self.stderr.len().saturating_sub(STDERR_BYTES) {
            self.stderr.splice(..excess + GAP.len(), GAP.iter().copied());
        }
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFile {
    /// Relative to `--output`.
    pub path: ByteBuf,
    /// The permissions.
    pub mode: u32,
    /// It is empty if the content is stored.
    pub content: ByteBuf,
    /// The job of an earlier release has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<FileDetails>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDetails {
    /// The file's share of [`StoredOutput::files`].
    pub stored_bytes: u64,
    /// The seconds since 1970, and the nanoseconds that follow them.
    pub modified: (i64, u32),
}

impl TaskFile {
    pub fn name(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }

    pub fn modified(&self) -> Option<SystemTime> {
        let (seconds, nanoseconds) = self.details?.modified;
        let distance = Duration::from_secs(seconds.unsigned_abs());
        let whole =
            if seconds < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) };
        whole?.checked_add(Duration::from_nanos(nanoseconds.into()))
    }
}
