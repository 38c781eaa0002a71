//! Sets of task numbers, stored as ranges so that a million waiting tasks take a few bytes.

use rangemap::RangeSet;
use serde::{Deserialize, Serialize};
use std::ops::Range;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskSet(RangeSet<u32>);

impl TaskSet {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn count(&self) -> u32 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    pub fn contains(&self, task: u32) -> bool {
        self.0.contains(&task)
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().flat_map(Range::clone)
    }

    pub fn ranges(&self) -> impl Iterator<Item = Range<u32>> + '_ {
        self.0.iter().cloned()
    }

    pub fn add_range(&mut self, tasks: Range<u32>) {
        if !tasks.is_empty() {
            self.0.insert(tasks);
        }
    }

    pub fn add(&mut self, task: u32) {
        self.add_range(task..task.saturating_add(1));
    }

    pub fn add_all(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }

    /// Returns whether the task was in the set.
    pub fn remove(&mut self, task: u32) -> bool {
        let was_there = self.contains(task);
        if was_there {
            self.0.remove(task..task + 1);
        }
        was_there
    }

    pub fn remove_all(&mut self, other: &Self) {
        other.0.iter().for_each(|range| self.0.remove(range.clone()));
    }

    pub fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.remove_all(other);
        rest
    }

    pub(crate) fn common(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    /// The lowest `count` tasks among those below `end`.
    pub fn lowest(&self, mut count: u32, end: u32) -> Self {
        let mut lowest = Self::default();
        for range in self.0.iter() {
            let part = range.start..range.end.min(end).min(range.start.saturating_add(count));
            if part.is_empty() {
                break;
            }
            count -= part.end - part.start;
            lowest.add_range(part);
        }
        lowest
    }
}

impl FromIterator<u32> for TaskSet {
    fn from_iter<I: IntoIterator<Item = u32>>(tasks: I) -> Self {
        let (mut set, mut run) = (Self::default(), 0..0);
        for task in tasks {
            if task != run.end {
                set.add_range(std::mem::replace(&mut run, task..task));
            }
            run.end = task.saturating_add(1);
        }
        set.add_range(run);
        set
    }
}
