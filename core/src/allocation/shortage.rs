//! How many of a stage's tasks run together after the machine has been short of memory, processes or descriptors.
//!
//! A shortage is charged to a task only if the task has run alone. Otherwise fewer tasks run, and it runs again.

use std::collections::BTreeSet;

use crate::canary::{Mistake, made};

/// The number of tasks that are remembered in each set.
const TASKS_KEPT: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShortageCause {
    Neighbours,
    Task,
}

#[derive(Debug)]
pub struct LaneLimit {
    configured: usize,
    current: usize,
    /// The successes since the limit has last changed.
    successes: usize,
    /// Each raise that ends in a shortage doubles the number of successes before the next one.
    failed_raises: u32,
    is_raised: bool,
    suspects: BTreeSet<u32>,
    culprits: BTreeSet<u32>,
}

/// Returns whether the task is new.
fn remember(tasks: &mut BTreeSet<u32>, task: u32) -> bool {
    if tasks.len() >= TASKS_KEPT {
        tasks.pop_first();
    }
    tasks.insert(task)
}

impl LaneLimit {
    pub fn new(configured: usize) -> Self {
        let (suspects, culprits) = Default::default();
        Self {
            configured,
            current: configured,
            successes: 0,
            failed_raises: 0,
            is_raised: false,
            suspects,
            culprits,
        }
    }

    pub fn lanes(&self) -> usize {
        self.current
    }

    /// `neighbours` is the number of tasks that still run, or `None` if the attempt has never had any.
    pub fn note_shortage(&mut self, task: u32, neighbours: Option<usize>) -> ShortageCause {
        if self.culprits.contains(&task) || made(Mistake::ShortageChargedToTask) {
            return ShortageCause::Task;
        }
        let Some(neighbours) = neighbours else {
            remember(&mut self.culprits, task);
            if self.suspects.remove(&task) {
                self.current = self.configured;
            }
            return ShortageCause::Task;
        };
        // A task that fits nowhere should soon be alone.
        let divisor = if remember(&mut self.suspects, task) { 1 } else { 2 };
        self.current = (self.current / divisor).min(neighbours).max(1);
        self.failed_raises += u32::from(std::mem::take(&mut self.is_raised));
        self.successes = 0;
        ShortageCause::Neighbours
    }

    pub fn note_success(&mut self) {
        if self.current < self.configured {
            self.successes += 1;
            if self.successes >= self.current.saturating_mul(2_usize.saturating_pow(self.failed_raises + 1)) {
                self.current += 1;
                self.successes = 0;
                self.is_raised = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_finds_what_fits_and_rarely_exceeds_it() {
        let (mut limit, mut shortages) = (LaneLimit::new(64), 0);
        for task in 0..100_000 {
            if limit.lanes() > 5 {
                assert_eq!(limit.note_shortage(task, Some(limit.lanes() - 1)), ShortageCause::Neighbours);
                shortages += 1;
            } else {
                limit.note_success();
            }
            assert!(limit.lanes() >= 5);
        }
        assert!(shortages < 59 + 20, "{shortages}");
    }

    #[test]
    fn a_task_that_fits_nowhere_fails_and_does_not_slow_the_others() {
        let (mut limit, mut excuses) = (LaneLimit::new(64), 0);
        while limit.note_shortage(7, Some(limit.lanes() - 1).filter(|n| *n > 0)) == ShortageCause::Neighbours
        {
            excuses += 1;
        }
        assert_eq!((excuses, limit.lanes()), (6, 64));
        assert_eq!((limit.note_shortage(7, Some(63)), limit.lanes()), (ShortageCause::Task, 64));
    }
}
