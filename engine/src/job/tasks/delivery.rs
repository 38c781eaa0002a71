//! Verifies that a stage delivers one outcome of each task, all from one result log.

use crate::job::scheduler::TaskSet;
use crate::job::scheduler::messages::LogSlice;

/// Why the program must not receive an outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum DeliveryFault {
    #[error(
        "task {0} has succeeded after this process received its failure, because the job was started again while \
         this process was unreachable; restart this process"
    )]
    Retried(u32),
    #[error("its result log has a second outcome of task {0}, or that task does not exist; {REMEDY}")]
    Unexpected(u32),
    #[error("its result log ends after {delivered} of {total} tasks; {REMEDY}")]
    Incomplete { delivered: u32, total: u32 },
    #[error(
        "its result log was replaced while this process read it, because the task scheduler was stopped; {REMEDY}"
    )]
    OtherLog,
}

const REMEDY: &str = "start the job again, and if this error returns, call `Job::revise` before the stage";

#[derive(Default)]
pub(super) struct DeliveredOutcomes {
    all: TaskSet,
    failed: TaskSet,
    /// The [`opened_at`](crate::job::scheduler::messages::StageHeader::opened_at) of the log.
    log: u64,
}

impl DeliveredOutcomes {
    /// Starts with tasks whose results the program already has.
    pub(super) fn after(succeeded: TaskSet) -> Self {
        Self { all: succeeded, ..Self::default() }
    }

    /// Checks that a slice continues the log of which `cursor` entries were read. An empty log may be rolled back.
    pub(super) fn check_slice(&mut self, slice: &LogSlice, cursor: u64) -> Result<(), DeliveryFault> {
        let lengths = slice.segments.iter().map(|segment| segment.0).chain([slice.records.len() as u64]);
        let end = lengths.fold(slice.from, u64::saturating_add);
        let is_same = std::mem::replace(&mut self.log, slice.header.opened_at) == self.log || cursor == 0;
        if is_same && (slice.from..=end).contains(&cursor) { Ok(()) } else { Err(DeliveryFault::OtherLog) }
    }

    /// Returns whether to deliver an outcome. A task's second failure is dropped. So is its success if that
    /// `is_upgrade`: the scheduler then refuses this process's next stage, and the newer program ends the job.
    pub(super) fn admit(
        &mut self,
        task: u32,
        is_ok: bool,
        total: u32,
        is_upgrade: bool,
    ) -> Result<bool, DeliveryFault> {
        if self.failed.contains(task) {
            return if is_ok && !is_upgrade { Err(DeliveryFault::Retried(task)) } else { Ok(false) };
        }
        if task >= total || self.all.contains(task) {
            return Err(DeliveryFault::Unexpected(task));
        }
        self.all.add(task);
        if !is_ok {
            self.failed.add(task);
        }
        Ok(true)
    }

    pub(super) fn check_end(&self, total: u32) -> Result<(), DeliveryFault> {
        let delivered = self.all.count();
        if delivered == total { Ok(()) } else { Err(DeliveryFault::Incomplete { delivered, total }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Incarnation;
    use crate::job::scheduler::messages::{LogSegment, StageHeader};

    fn slice(opened_at: u64, from: u64, entries: u64) -> LogSlice {
        let (digest, concurrent) = Default::default();
        let header = StageHeader {
            digest,
            opened_at,
            site: 0,
            overlaps: false,
            site_of: Incarnation(1),
            concurrent,
            final_since: None,
            watched: None,
            record: None,
            remainder: None,
        };
        let (segments, programs) = (vec![LogSegment(entries, 100)], Default::default());
        LogSlice { header, from, segments, records: vec![], retried_before: 0, finished: None, programs }
    }

    #[test]
    fn a_cursor_belongs_to_one_log() {
        let mut delivered = DeliveredOutcomes::default();
        assert_eq!(delivered.check_slice(&slice(7, 0, 0), 0), Ok(()));
        assert_eq!(delivered.check_slice(&slice(9, 0, 4), 0), Ok(()), "an empty log was rolled back");
        assert_eq!(delivered.check_slice(&slice(9, 2, 4), 4), Ok(()));
        assert_eq!(delivered.check_slice(&slice(9, 0, 3), 4), Err(DeliveryFault::OtherLog));
        assert_eq!(delivered.check_slice(&slice(9, 5, 3), 4), Err(DeliveryFault::OtherLog));
        assert_eq!(delivered.check_slice(&slice(12, 0, 8), 4), Err(DeliveryFault::OtherLog));
    }

    #[test]
    fn each_task_has_exactly_one_outcome() {
        let mut delivered = DeliveredOutcomes::default();
        assert_eq!(delivered.admit(0, true, 2, false), Ok(true));
        assert_eq!(delivered.admit(0, true, 2, false), Err(DeliveryFault::Unexpected(0)));
        assert_eq!(delivered.admit(2, true, 2, false), Err(DeliveryFault::Unexpected(2)));
        assert_eq!(delivered.check_end(2), Err(DeliveryFault::Incomplete { delivered: 1, total: 2 }));
        assert_eq!(delivered.admit(1, false, 2, false), Ok(true));
        assert_eq!(delivered.admit(1, false, 2, false), Ok(false));
        assert_eq!(delivered.admit(1, true, 2, true), Ok(false));
        assert_eq!(delivered.admit(1, true, 2, false), Err(DeliveryFault::Retried(1)));
        assert_eq!(delivered.check_end(2), Ok(()));
    }
}
