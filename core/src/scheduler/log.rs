//! A stage's results, in the order in which they arrived. Only the newest entries stay in the scheduler's state.

use serde::{Deserialize, Serialize};

use crate::scheduler::ProgramSet;
use crate::scheduler::messages::{LogSegment, LogSlice, StageHeader, TaskRecord, TaskResult};

/// The maximum size of the entries in one reply or segment, in bytes.
const SLICE_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ResultLog {
    pub(super) segments: Vec<LogSegment>,
    /// The number of entries in `segments`.
    pub(super) spilled: u64,
    pub(super) tail: Vec<TaskRecord>,
    pub(super) tail_bytes: usize,
    /// The position after the last failure, and after the last entry that adds tasks.
    pub(super) failures_end: u64,
    pub(super) expansions_end: u64,
    pub(super) retried_before: u64,
    /// The programs that have computed results or saved progress.
    pub(super) programs: ProgramSet,
}

impl ResultLog {
    pub(super) fn end(&self) -> u64 {
        self.spilled + self.tail.len() as u64
    }

    pub(super) fn push(&mut self, record: TaskRecord) {
        match record.1 {
            TaskResult::Done(_) | TaskResult::WithValues(_, None, _) => {}
            TaskResult::Expanded(..) | TaskResult::WithValues(_, Some(_), _) => {
                self.expansions_end = self.end() + 1
            }
            TaskResult::Failed(_) => self.failures_end = self.end() + 1,
        }
        self.tail_bytes += record.weight();
        self.tail.push(record);
    }

    /// Whether a reader at `cursor` should get a reply now.
    pub(super) fn has_news(&self, cursor: u64, is_eager: bool) -> bool {
        let urgent = self.spilled.max(self.failures_end).max(self.expansions_end);
        cursor < if is_eager { self.end() } else { urgent }
    }

    pub(super) fn tail_from(&self, from: u64) -> impl Iterator<Item = &TaskRecord> {
        self.tail.iter().skip(usize::try_from(from.saturating_sub(self.spilled)).unwrap_or(usize::MAX))
    }

    /// As many entries of the tail as fit into one message, starting at position `from`.
    pub(super) fn records(&self, from: u64) -> Vec<TaskRecord> {
        let mut bytes = 0;
        let fits = |record: &&TaskRecord| {
            let had_room = bytes < SLICE_BYTES;
            bytes += record.weight();
            had_room
        };
        self.tail_from(from).take_while(fits).cloned().collect()
    }

    pub(super) fn slice(&self, cursor: u64, header: &StageHeader, finished: Option<u64>) -> LogSlice {
        let tail_from = cursor.clamp(self.spilled, self.end());
        let (mut from, mut segments) = (tail_from, vec![]);
        for segment in self.segments.iter().rev() {
            if from <= cursor {
                break;
            }
            from -= segment.0;
            segments.push(*segment);
        }
        segments.reverse();
        let records = self.records(tail_from);
        let finished = finished.filter(|_| tail_from + records.len() as u64 == self.end());
        let (header, retried_before) = (header.clone(), self.retried_before);
        LogSlice {
            header,
            from,
            segments,
            records,
            retried_before,
            finished,
            programs: self.programs.clone(),
        }
    }

    /// Drops the entries from position `from` on that are now stored as `segment`.
    pub(super) fn spill(&mut self, from: u64, segment: LogSegment) {
        let count = usize::try_from(segment.0).unwrap_or(usize::MAX);
        if from == self.spilled && count <= self.tail.len() {
            self.tail_bytes -= self.tail.drain(..count).map(|record| record.weight()).sum::<usize>();
            self.spilled += segment.0;
            self.segments.push(segment);
        }
    }
}
