//! The record of one task.

use serde::{Deserialize, Serialize};
use std::fmt;

use crate::id::NodeId;
use crate::report::job::write_seconds;
use crate::util::text::escape;

/// The attempts of one task. See [`JobReport::tasks`](super::JobReport::tasks).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TaskReport {
    /// The name of the task's stage.
    pub stage: String,
    /// The index of the task's input, counted from 0.
    pub index: u64,
    /// Whether the task has failed, and is not retried in this run.
    pub is_failed: bool,
    /// The number of known attempts before those that are listed.
    pub earlier_attempts: u64,
    /// The last eight attempts that have ended, oldest first, followed by the one that is running.
    pub attempts: Vec<AttemptReport>,
}

/// One execution of a task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptReport {
    /// The machine on which the attempt ran.
    pub node: NodeId,
    /// The duration in milliseconds. For a lost attempt, it ends at the last report of its process.
    pub duration_ms: u64,
    /// How the attempt ended.
    pub outcome: AttemptOutcome,
    /// The error, which may have several lines. It comes from the user's program, so escape it for display. A task's
    /// last error has up to 8 KiB, and earlier ones 256 bytes. The middle of a longer text is omitted.
    pub error: Option<String>,
    /// The fraction from 0 to 1 that a running attempt has last passed to `Task::report_progress`.
    pub fraction_done: Option<f64>,
}

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AttemptOutcome {
    /// It has not ended.
    Running,
    /// It returned the task's result.
    Done,
    /// It returned an error, panicked or timed out.
    Failed,
    /// Its process died or became unreachable.
    Lost,
    /// It was cancelled, for example by a graceful shutdown.
    Stopped,
    /// An outcome that only a later release knows.
    #[serde(other)]
    Other,
}

/// Formats the record on several lines, with control characters escaped and without a final newline.
impl fmt::Display for TaskReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.attempts.last().map(|last| last.outcome) {
            _ if self.is_failed => "failed",
            Some(AttemptOutcome::Done) => "done",
            Some(AttemptOutcome::Running) => "running",
            _ => "unfinished",
        };
        write!(f, "task {} of stage {}: {state}", self.index, escape(&self.stage))?;
        for (number, attempt) in (1..).zip(&self.attempts) {
            let outcome = match attempt.outcome {
                AttemptOutcome::Running => "running for",
                AttemptOutcome::Done => "done after",
                AttemptOutcome::Failed => "failed after",
                AttemptOutcome::Lost => "lost its process after",
                AttemptOutcome::Stopped => "stopped after",
                AttemptOutcome::Other => "ended after",
            };
            let number = self.earlier_attempts.saturating_add(number);
            write!(f, "\n  attempt {number} on {}: {outcome} ", attempt.node)?;
            match attempt.duration_ms {
                ms @ ..1000 => write!(f, "{ms}ms")?,
                ms => write_seconds(f, ms / 1000)?,
            }
            if let Some(fraction) = attempt.fraction_done {
                write!(f, ", {}% done", (fraction * 100.0) as u8)?;
            }
            for line in attempt.error.iter().flat_map(|error| error.lines()) {
                write!(f, "\n    {}", escape(line))?;
            }
        }
        Ok(())
    }
}
