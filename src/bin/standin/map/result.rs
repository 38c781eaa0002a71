//! The result of a task. Jobs store these types, so later releases must read them.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::identity::TaskSources;

/// The end of the standard error that a result includes.
const STDERR_BYTES: usize = 8 << 10;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOutput {
    pub stdout: ByteBuf,
    pub files: Vec<TaskFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<TaskSources>,
    /// It is set together with `sources`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<AttemptRecord>,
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
    pub content: ByteBuf,
}
