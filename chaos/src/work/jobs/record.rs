//! What the processes of a job did and saw. The record is outside the cluster, so it survives them.

use standin::report::JobReport;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The number of attempts that may fail before their task does.
pub const ATTEMPTS: u32 = 3;
/// The timeout of the tasks in the loop, in milliseconds.
pub const TIMEOUT_MS: u64 = 2000;
/// The name of the client that cancels the job.
pub const OPERATOR: &str = "ann";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StageId {
    Long,
    /// The tasks of a round of the loop. They have a timeout.
    Round(u64),
}

impl StageId {
    /// The stage's name in a report.
    pub fn title(self) -> String {
        match self {
            Self::Long => "long".into(),
            Self::Round(round) => format!("rounds[{round}] short"),
        }
    }
}

pub type TaskId = (StageId, usize);

/// The number of the attempt that produced a task's result, or why the task failed.
pub type TaskOutcome = Result<usize, String>;

/// How an attempt's function ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conduct {
    Succeeded,
    Erred,
    Panicked,
    Hung,
    FailedPermanently,
    MetBrokenMachine,
    /// It killed its process while faults were still being injected.
    Aborted,
    /// It killed its process in an otherwise healthy cluster.
    AbortedInCalm,
}

#[derive(Debug, Clone)]
pub struct AttemptRecord {
    pub task: TaskId,
    /// The attempt whose progress it restored, and the number of steps in that progress.
    pub restored: Option<(usize, u64)>,
    /// The number of steps in the last progress that it saved.
    pub saved: Option<u64>,
    /// Nothing, if it was interrupted.
    pub conduct: Option<Conduct>,
    /// How long it ran until it ended or was interrupted, in milliseconds.
    pub took_ms: u64,
}

#[derive(Debug, Clone, Default)]
pub struct ProcessRecord {
    pub node: String,
    /// The number of restarts of the job before its first outcome.
    pub run: u32,
    pub outcomes: Vec<(TaskId, TaskOutcome)>,
    /// The stages of which it has received all outcomes, and their numbers of tasks.
    pub completed: Vec<(StageId, usize)>,
    /// The state with which it began each round.
    pub states: Vec<(u64, usize)>,
    /// The rounds whose step ran again while an injected loss could have rolled back the process's calls to actors.
    pub repeated: Vec<u64>,
    pub result: Option<usize>,
    /// The program's error, unless that only says that the process is shutting down.
    pub error: Option<String>,
}

/// The operator has read the job's report, cancelled the job, and resumed it.
#[derive(Debug, Clone, Default)]
pub struct InjectedCancellation {
    /// The report is newer than this time.
    pub inspected_ms: u64,
    pub report: JobReport,
    /// The numbers of processes and attempts that had started before the job was resumed.
    pub processes: usize,
    pub attempts: usize,
}

/// Attempts and processes are numbered in the order in which they started.
#[derive(Debug, Clone, Default)]
pub struct JobRecord {
    pub attempts: Vec<AttemptRecord>,
    pub processes: Vec<ProcessRecord>,
    /// The processes that were running when the job was due to end.
    pub survivors: Vec<usize>,
    /// How often all processes have ended, together or one by one. Each such restart retries failed tasks.
    pub run: u32,
    /// The periods in which the simulation has ended a process or made it unreachable, in milliseconds.
    pub losses: Vec<RangeInclusive<u64>>,
    /// When any process first started each stage, and first received each failure.
    pub started_ms: BTreeMap<StageId, u64>,
    pub failed_ms: BTreeMap<(TaskId, String), u64>,
    pub cancellation: Option<InjectedCancellation>,
}

impl JobRecord {
    /// Whether a task's own attempts explain its failure.
    pub fn has_exhausted_attempts(&self, task: TaskId) -> bool {
        let counts = |attempt: &AttemptRecord| match attempt.conduct {
            Some(Conduct::FailedPermanently) => ATTEMPTS,
            Some(Conduct::Erred | Conduct::Panicked | Conduct::MetBrokenMachine) => 1,
            _ => u32::from(task.0 != StageId::Long && attempt.took_ms >= TIMEOUT_MS),
        };
        self.attempts.iter().filter(|attempt| attempt.task == task).map(counts).sum::<u32>() >= ATTEMPTS
    }

    /// The first final outcome that any process has received for each task.
    pub fn outcomes(&self) -> BTreeMap<TaskId, &TaskOutcome> {
        let all = self.processes.iter().flat_map(|process| {
            process.outcomes.iter().filter(|(task, outcome)| self.is_final(process, *task, outcome))
        });
        all.rev().map(|(task, outcome)| (*task, outcome)).collect()
    }

    /// A restart of the job retries a failed task, unless a later round has begun after the failure.
    pub fn is_final(&self, process: &ProcessRecord, (stage, _): TaskId, outcome: &TaskOutcome) -> bool {
        let has_continued = match stage {
            StageId::Round(failed) => process.states.iter().any(|(round, _)| *round > failed),
            StageId::Long => false,
        };
        outcome.is_ok() || process.run == self.run || has_continued
    }

    /// How often each thing happened that the workload is meant to exercise.
    pub fn coverage(&self) -> BTreeMap<String, u64> {
        let conducts = self.attempts.iter().map(|attempt| match attempt.conduct {
            None => "attempts interrupted",
            Some(Conduct::Succeeded) => "attempts that succeeded",
            Some(Conduct::Erred | Conduct::FailedPermanently) => "attempts with an error",
            Some(Conduct::Panicked) => "attempts that panicked",
            Some(Conduct::Hung) => "attempts that hung",
            Some(Conduct::MetBrokenMachine) => "attempts on a broken machine",
            Some(Conduct::Aborted | Conduct::AbortedInCalm) => "attempts that killed their process",
        });
        let resumed =
            self.attempts.iter().filter_map(|attempt| attempt.restored.and(Some("attempts resumed")));
        let done = self.outcomes().into_values().filter(|outcome| outcome.is_ok()).map(|_| "tasks done");
        let failed = self.failed_ms.keys().map(|(task, _)| match self.has_exhausted_attempts(*task) {
            true => "tasks failed for errors",
            false => "tasks failed for deaths",
        });
        let cancelled = self.cancellation.iter().map(|_| "jobs cancelled");
        let inspected = self.cancellation.iter().flat_map(|it| &it.report.tasks).map(|_| "task records read");
        let mut counts = BTreeMap::new();
        for what in conducts.chain(resumed).chain(done).chain(failed).chain(cancelled).chain(inspected) {
            *counts.entry(what.to_owned()).or_default() += 1;
        }
        counts
    }
}
