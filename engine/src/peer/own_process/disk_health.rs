//! Which disks save what they are given, and whether one that takes long hangs.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::NodeId;
use crate::limits::{HUNG_DISK, SLOWEST_COPY_BYTES_PER_SECOND};
use crate::store::Condition;

/// How the disks are, as far as this process knows.
#[derive(Default)]
pub(crate) struct DiskHealth {
    /// Nothing can be saved here now.
    pub(crate) hangs: AtomicBool,
    /// Whether the disk here takes no more copies.
    pub(crate) is_full: AtomicBool,
    /// Members of which that is known, this peer included.
    pub(crate) full: Mutex<BTreeSet<NodeId>>,
}

/// What was seen of a disk so far.
#[derive(Default)]
pub(crate) struct DiskWatch {
    last: Condition,
    looked_at: Option<Mono>,
    /// For how long it has let others wait and done nothing.
    pub(crate) silent: Duration,
    /// After it hung: for how long it has to answer before it counts as well, or dying disks would come and go.
    probation: Duration,
    sync_time: Option<Duration>,
}

impl DiskWatch {
    /// Takes a look; whether the disk hangs. `between` is how far apart looks are: a process that was frozen for longer
    /// knows nothing of its disk meanwhile.
    pub(crate) fn hangs(&mut self, now: Mono, between: Duration, condition: Condition) -> bool {
        let passed = self.looked_at.replace(now).map_or(Duration::ZERO, |before| now.since(before));
        let passed = passed.min(between * 2);
        let is_silent = condition.is_awaited && condition.done == self.last.done;
        self.silent = if is_silent { self.silent + passed } else { Duration::ZERO };
        self.probation = self.probation.saturating_sub(passed);
        let much = Duration::from_secs(condition.bytes / SLOWEST_COPY_BYTES_PER_SECOND);
        let patience = if self.probation.is_zero() { HUNG_DISK } else { HUNG_DISK / 5 };
        if self.silent >= patience + much {
            self.probation = HUNG_DISK;
        }
        let is_used = condition.is_awaited || condition.done != self.last.done;
        // The wait may have begun just before the first look at it.
        self.sync_time = is_used.then(|| self.silent.saturating_sub(between + much));
        self.last = condition;
        !self.probation.is_zero()
    }

    /// For how long the current sync has lasted at least, beyond what its size explains. None if the disk is idle.
    pub(crate) fn sync_time(&self) -> Option<Duration> {
        self.sync_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BETWEEN: Duration = Duration::from_millis(100);

    /// Looks every 100 ms for so long; after how long the disk counted as hung.
    fn watched(for_ms: u64, condition: impl Fn(u64) -> (bool, u64, u64)) -> Option<u64> {
        let mut watch = DiskWatch::default();
        (0..for_ms).step_by(100).find(|ms| {
            let (is_awaited, done, bytes) = condition(*ms);
            let seen = Condition { is_awaited, done, bytes, ..Condition::default() };
            watch.hangs(Mono(ms * 1_000_000), BETWEEN, seen)
        })
    }

    #[test]
    fn only_a_disk_that_lets_others_wait_and_does_nothing_hangs() {
        let hung = u64::try_from(HUNG_DISK.as_millis()).unwrap();
        assert_eq!(watched(60_000, |_| (true, 7, 0)), Some(hung));
        assert_eq!(watched(60_000, |_| (false, 7, 0)), None, "nobody wants anything of it");
        assert_eq!(watched(60_000, |ms| (true, ms / (hung - 200), 0)), None, "it is slow");
        let much = 10 * SLOWEST_COPY_BYTES_PER_SECOND;
        assert_eq!(watched(60_000, |_| (true, 7, much)), Some(hung + 10_000), "it has much to write");
    }

    #[test]
    fn one_that_hung_has_to_answer_for_a_while_first() {
        let mut watch = DiskWatch::default();
        // Each write takes longer than a disk may; later they take no time.
        let mut hangs = (0..60_000).step_by(100).map(|ms| {
            let done = if ms < 30_000 { ms / 7_000 } else { ms };
            watch.hangs(
                Mono(ms * 1_000_000),
                BETWEEN,
                Condition { is_awaited: true, done, ..Condition::default() },
            )
        });
        assert_eq!(hangs.position(|hangs| hangs), Some(50));
        assert_eq!(hangs.position(|hangs| !hangs), Some(298));
        assert!(!hangs.any(|hangs| hangs));
    }

    #[test]
    fn who_was_frozen_does_not_blame_the_disk() {
        let mut watch = DiskWatch::default();
        let seen = Condition { is_awaited: true, ..Condition::default() };
        assert!(!watch.hangs(Mono(0), BETWEEN, seen.clone()));
        assert!(!watch.hangs(Mono(0) + HUNG_DISK * 9, BETWEEN, seen));
    }
}
