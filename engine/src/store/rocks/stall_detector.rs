//! Whether the disk gets on with what it is given.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::store::Condition;

#[derive(Default)]
pub(super) struct StallDetector {
    at_work: AtomicUsize,
    done: AtomicU64,
    /// Written, or about to be, and not synced.
    bytes: AtomicU64,
}

/// A write or a sync that may take as long as the disk likes: until this is dropped.
pub(super) struct TimedWork<'a> {
    detector: &'a StallDetector,
    is_sync: bool,
}

impl StallDetector {
    /// Work that ends when the disk itself has answered.
    pub(super) fn begin_sync(&self) -> TimedWork<'_> {
        self.begin(true)
    }

    /// A write that is synced later. Its end is no sign of life: the page cache takes it while the disk hangs.
    pub(super) fn begin_write(&self) -> TimedWork<'_> {
        self.begin(false)
    }

    fn begin(&self, is_sync: bool) -> TimedWork<'_> {
        self.at_work.fetch_add(1, Ordering::Relaxed);
        TimedWork { detector: self, is_sync }
    }

    pub(super) fn owes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn owed(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// So much of what it owed is synced.
    pub(super) fn paid(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(super) fn condition(&self) -> Condition {
        Condition {
            is_awaited: self.at_work.load(Ordering::Relaxed) > 0,
            done: self.done.load(Ordering::Relaxed),
            bytes: self.owed(),
            ..Condition::default()
        }
    }
}

impl Drop for TimedWork<'_> {
    fn drop(&mut self) {
        self.detector.done.fetch_add(self.is_sync.into(), Ordering::Relaxed);
        self.detector.at_work.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_that_end_beside_a_hung_sync_are_no_progress() {
        let detector = StallDetector::default();
        let sync = detector.begin_sync();
        let hung = detector.condition();
        drop(detector.begin_write());
        assert!(hung.is_awaited && detector.condition() == hung);
        drop(sync);
        assert!(!detector.condition().is_awaited && detector.condition().done > hung.done);
    }
}
