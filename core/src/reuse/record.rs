//! What a stage with declared parameters stores about itself. All of this is a stored format.
//!
//! The key of such a stage is `FAMILY.RUN.COUNT.RETRY`, where the family identifies its scope, name and revision. Its
//! record has the digests of its parameters and code, a reference to those of its inputs, and ranges of inherited
//! results. Only a small record is part of the scheduler's state.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::Computation;
use crate::scheduler::messages::Payload;
use crate::scheduler::{TaskSet, Worker};
use crate::util::is_default;

/// The parts of the key of a stage with declared parameters. No other key has a dot in its last component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StagePlace<'a> {
    /// Identifies the scope, the name and the revision. Only stages of one family share results.
    pub family: &'a str,
    pub run: u64,
    /// How often the run has used the name.
    pub count: u64,
    /// The number of the stage among those that retry the failed tasks of another, or 0.
    pub retry: u32,
}

impl<'a> StagePlace<'a> {
    pub fn parse(key: &'a str) -> Option<Self> {
        let mut fields = key.rsplitn(4, '.');
        let retry = fields.next()?.parse().ok()?;
        let (count, run) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(Self { family: fields.next()?, run, count, retry })
    }

    pub fn key(self) -> String {
        format!("{}.{}.{}.{}", self.family, self.run, self.count, self.retry)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageRecord {
    pub computation: Computation,
    /// The process that has opened the stage, and its program number.
    pub opener: Worker,
    pub program: u64,
    /// The number of the program's inputs, their digest, and the concatenated digests of each.
    pub count: u32,
    pub list: ByteBuf,
    pub inputs: Payload,
    /// The tasks that have succeeded in the stages that this one retries.
    pub skipped: TaskSet,
    pub inheritance: Inheritance,
    /// Whether it requires the same code, and its run is no resume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rejects_other_code: bool,
    /// Rises whenever an interactive program's code may have been edited. It is 0 in other programs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cell: u64,
}

/// Consecutive tasks whose results are those of consecutive tasks of an earlier stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedRange(
    /* first task */ pub u32,
    /* length */ pub u32,
    /* position in `origins` */ pub u32,
    /* first task there */ pub u32,
);

/// The stored work that has moved to a stage. No other stage can take it from the earlier ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    /// The keys of the stages that have computed it.
    pub origins: Vec<String>,
    /// In the order of the tasks.
    pub results: Vec<InheritedRange>,
    /// The tasks of each origin whose work this stage continues or replaces.
    pub superseded: Vec<(u32, TaskSet)>,
    /// The encoded inputs that the inherited tasks have added. They follow the program's inputs.
    pub added: Vec<ByteBuf>,
}

impl Inheritance {
    pub fn tasks(&self) -> TaskSet {
        let mut tasks = TaskSet::default();
        for InheritedRange(first, length, ..) in &self.results {
            tasks.add_range(*first..first.saturating_add(*length));
        }
        tasks
    }

    /// The origin of a task's result, and the task there.
    pub(super) fn source_of(&self, task: u32) -> Option<(usize, u32)> {
        let at = self.results.partition_point(|range| range.0 <= task).checked_sub(1)?;
        let InheritedRange(first, length, origin, source) = self.results[at];
        (task - first < length).then(|| (origin as usize, source.saturating_add(task - first)))
    }

    /// The tasks must be added in ascending order.
    pub(super) fn add_result(&mut self, task: u32, origin: u32, source: u32) {
        match self.results.last_mut() {
            Some(last) if (last.0 + last.1, last.2, last.3 + last.1) == (task, origin, source) => last.1 += 1,
            _ => self.results.push(InheritedRange(task, 1, origin, source)),
        }
    }
}
