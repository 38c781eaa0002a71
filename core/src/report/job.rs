//! The progress of a job's tasks.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

use crate::id::NodeId;
use crate::report::TaskReport;
use crate::util::is_default;

/// The progress of a job's tasks across all processes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JobReport {
    /// The most recent stages that have finished, followed by all that are in progress.
    pub stages: Vec<StageReport>,
    /// The number of stages that are no longer listed.
    pub earlier_stages: u64,
    /// The number of tasks that are done in those stages.
    pub earlier_tasks: u64,
    /// Machines that get no tasks because tasks fail there, each with the remaining time in milliseconds.
    pub paused_ms: BTreeMap<NodeId, u64>,
    /// For each machine, the task time in milliseconds that would have to be repeated if it died now.
    pub unsaved_ms: BTreeMap<NodeId, u64>,
    /// The program numbers (`Builder::program`) that have contributed to any stage, in ascending order. If there
    /// are more than 16, only the lowest and the 15 highest are listed.
    pub programs: Vec<u64>,
    /// The value of [`JobReport::done_tasks`] when all processes were last restarted, or 0 in the job's first run.
    /// The job reuses fewer if the program goes on to revise their stages.
    /// It is also 0 for a few seconds after the scheduler has moved, until a restart can be told from a failover.
    #[serde(skip_serializing_if = "is_default")]
    pub reused_tasks: u64,
    /// The number of results that stages with declared parameters have taken from earlier runs.
    #[serde(skip_serializing_if = "is_default")]
    pub inherited_tasks: u64,
    /// The number of tasks that are done, and that may have started more than once.
    #[serde(skip_serializing_if = "is_default")]
    pub repeated_tasks: u64,
    /// The number of tasks that have failed in the stages that are no longer listed.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier_failures: u64,
    /// The records of recent tasks that have failed an attempt, lost a process, or took at least 10 seconds. They
    /// take at most 56 KiB. The list also has the 64 oldest tasks that have been running for at least a second.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskReport>,
    /// The number of records that were dropped to keep that limit.
    #[serde(skip_serializing_if = "is_default")]
    pub omitted_tasks: u64,
}

impl JobReport {
    /// Returns the number of tasks that are done in the listed stages, plus [`JobReport::earlier_tasks`].
    pub fn done_tasks(&self) -> u64 {
        self.stages.iter().map(|stage| stage.done).fold(self.earlier_tasks, u64::saturating_add)
    }

    /// Returns the number of tasks that have failed in the listed stages, plus [`JobReport::earlier_failures`].
    pub fn failed_tasks(&self) -> u64 {
        self.stages.iter().map(|stage| stage.failed).fold(self.earlier_failures, u64::saturating_add)
    }
}

/// The progress of one stage: a call of `Job::run` or `Job::map`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StageReport {
    /// The stage's name. Unnamed stages are called `map 1`, `map 2` and so on.
    pub name: String,
    /// The number of tasks. It grows if tasks add tasks.
    pub total: u64,
    /// The number of tasks that have a result.
    pub done: u64,
    /// The number of tasks that are running.
    pub running: u64,
    /// The number of tasks that are waiting for a machine or for a retry.
    pub waiting: u64,
    /// The number of tasks that have failed and are not retried in this run.
    pub failed: u64,
    /// Whether every task is done or has failed.
    pub is_finished: bool,
    /// The time during which tasks were running, in milliseconds.
    pub elapsed_ms: u64,
    /// The average number of tasks completed per second so far. `None` until a task is done, and during the stage's
    /// first 100 ms.
    pub tasks_per_second: Option<f64>,
    /// The estimated time until the stage finishes, in milliseconds, from that rate and from what tasks report.
    pub remaining_ms: Option<u64>,
    /// The running task whose current attempt has run the longest.
    pub oldest: Option<RunningTask>,
    /// The last five failed attempts, oldest first.
    pub errors: Vec<TaskFailure>,
    /// The reason why waiting tasks cannot start. `None` if they are only waiting for a busy machine.
    pub blocked: Option<String>,
    /// The numbers of the programs that have computed results or saved progress, listed as in [`JobReport::programs`].
    pub programs: Vec<u64>,
    /// The sum of the fractions that running tasks have passed to `Task::report_progress`.
    #[serde(skip_serializing_if = "is_default")]
    pub partly_done: f64,
}

impl StageReport {
    /// Returns the fraction of the stage's tasks that have ended, from 0 to 1, including [`StageReport::partly_done`].
    pub fn fraction_done(&self) -> f64 {
        let ended = self.done.saturating_add(self.failed) as f64 + self.partly_done;
        if self.total == 0 { 1.0 } else { (ended / self.total as f64).clamp(0.0, 1.0) }
    }
}

/// Formats the stage's progress without its name: `30/100 done, 2 failed, 8 running, 1.5/s, 45s left`.
impl fmt::Display for StageReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} done", self.done, self.total)?;
        if self.partly_done > 0.0 {
            write!(f, " ({}%)", (self.fraction_done() * 100.0) as u8)?;
        }
        for (count, state) in [(self.failed, "failed"), (self.running, "running")] {
            if count > 0 {
                write!(f, ", {count} {state}")?;
            }
        }
        if let [first, .., last] = self.programs[..] {
            write!(f, ", by programs {first} to {last}")?;
        }
        if let Some(why) = &self.blocked {
            return write!(f, ", blocked: {why}");
        }
        match self.tasks_per_second {
            Some(rate) if rate >= 1.0 => write!(f, ", {rate:.1}/s")?,
            Some(rate) if rate * 60.0 >= 1.0 => write!(f, ", {:.1}/min", rate * 60.0)?,
            Some(rate) => write!(f, ", {:.1}/h", rate * 3600.0)?,
            None => {}
        }
        let Some(ms) = self.remaining_ms.filter(|_| !self.is_finished) else { return Ok(()) };
        f.write_str(", ")?;
        write_seconds(f, ms.div_ceil(1000))?;
        f.write_str(" left")
    }
}

pub fn write_seconds(f: &mut fmt::Formatter<'_>, seconds: u64) -> fmt::Result {
    match seconds {
        ..60 => write!(f, "{seconds}s"),
        60..3600 => write!(f, "{}m {}s", seconds / 60, seconds % 60),
        _ => write!(f, "{}h {}m", seconds / 3600, seconds / 60 % 60),
    }
}

/// A task that is executing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RunningTask {
    /// The index of the task's input, counted from 0.
    pub index: u64,
    /// The machine that runs the task.
    pub node: NodeId,
    /// The duration of the current attempt so far, in milliseconds.
    pub age_ms: u64,
}

/// A failed attempt of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskFailure {
    /// The index of the task's input, counted from 0.
    pub index: u64,
    /// The machine on which the attempt ran.
    pub node: NodeId,
    /// The error message. It comes from the user's program.
    pub error: String,
}
