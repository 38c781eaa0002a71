//! What processes and the scheduler tell each other. Every message may be handled more than once.
//!
//! A process's runner has one report in flight at a time. The report lists all tasks that it holds, their new progress
//! and outcomes, and how many more it wants. A task that the report omits returns to the queue, and a reported task
//! stays unless it has been reassigned.
//!
//! Once a task has saved progress, failed or lost its process, each assignment has a higher fencing token. Progress and
//! errors with an older token are ignored.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::id::Incarnation;
use crate::reuse::Computation;
use crate::scheduler::Worker;
use crate::scheduler::{ConcurrentStarts, ProgramSet, TaskSet};
use crate::util::extension::extension;

/// The maximum length of an error in a task's record.
pub const RECORDED_ERROR_BYTES: usize = 8 << 10;
/// An attempt that takes this long gets a record, even if it is the task's first and does not fail.
pub const RECORDED_AFTER_MS: u64 = 10_000;

/// A range of bytes in the value store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ValueRef {
    pub key: String,
    pub offset: u64,
    pub len: u64,
}

/// An encoded value. Only small ones pass through the scheduler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    Inline(ByteBuf),
    Stored(ValueRef),
    /// Saved progress that its attempt replaces in place. The value store may have a later version than this one.
    Versioned {
        key: String,
        version: u64,
    },
}

impl Payload {
    /// The approximate size in a message or checkpoint, in bytes.
    pub fn weight(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len() + 10,
            Self::Stored(ValueRef { key, .. }) | Self::Versioned { key, .. } => key.len() + 40,
        }
    }

    /// What must be deleted when this is no longer needed.
    pub(crate) fn into_garbage(self) -> Option<ValueRef> {
        match self {
            Self::Inline(_) => None,
            Self::Stored(value) => Some(value),
            // It has a single part, of any length.
            Self::Versioned { key, .. } => Some(ValueRef { key, offset: 0, len: 1 }),
        }
    }

    /// How this version compares to another version of the same value.
    pub(crate) fn compare_versions(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Versioned { key, version }, Self::Versioned { key: other_key, version: other }) => {
                (key == other_key).then(|| version.cmp(other))
            }
            _ => None,
        }
    }
}

/// The final outcome of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskResult {
    Done(Payload),
    /// The result, and the inputs of the tasks that this one adds.
    Expanded(Payload, Payload),
    Failed(String),
    /// From log level 7 on, replaces the first two if the attempt has stored values. Those of others are orphans.
    WithValues(Payload, Option<Payload>, AttemptOrigin),
}

/// Distinguishes the attempts of one task, as the keys of their values do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptOrigin {
    pub process: Incarnation,
    pub grant: u64,
}

/// An entry in a stage's result log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord(pub u32, pub TaskResult);

impl TaskRecord {
    /// The approximate size in a message or checkpoint, in bytes.
    pub fn weight(&self) -> usize {
        12 + match &self.1 {
            TaskResult::Done(result) => result.weight(),
            TaskResult::Expanded(result, inputs) => result.weight() + inputs.weight(),
            TaskResult::Failed(why) => why.len(),
            TaskResult::WithValues(result, inputs, _) => {
                result.weight() + inputs.as_ref().map_or(0, Payload::weight) + 32
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryPolicy {
    pub attempts: u32,
    /// The delay before the first retry. It doubles with each further one.
    pub backoff_ms: u64,
}

/// A stage as one process defines it. Every request carries this, so any request can open the stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageSpec {
    /// Unique in the job: see `rounds_in` in `rounds.rs`.
    pub key: String,
    /// For display.
    pub name: String,
    pub worker: Worker,
    /// The digest of the initial inputs, and their number.
    pub digest: ByteBuf,
    pub count: u32,
    /// A hash of the place in the program that started an unnamed stage.
    pub site: u64,
    /// Whether this process has run unnamed stages concurrently, so that their numbers depend on timing.
    pub overlaps: bool,
    pub retry: RetryPolicy,
    /// Whether the lowest failed task decides the stage's outcome, as soon as the tasks before it have ended.
    pub fails_in_order: bool,
    /// The keys of the stages whose failures the program received before it started this one.
    pub handled: Vec<String>,
    /// Tasks whose results are in the format of release 2a3b924, or in a stage that this one retries.
    pub inherited: TaskSet,
    /// What a machine needs to run these tasks, for display.
    pub needs: String,
    /// The process's program number.
    pub program: u64,
    #[serde(default, skip_serializing_if = "SpecExtension::is_empty")]
    pub extension: SpecExtension,
}

extension! {
    /// The fields that release ca39c9c does not know.
    pub struct SpecExtension {
        /// Whether the first failure in the log decides the stage's outcome.
        pub ends_at_failure: bool,
        /// This stage's use of its name, and the keys of the stages that were in progress at that time.
        pub own_start: ConcurrentStarts,
        pub alongside: Vec<String>,
        /// For a stage in a round, or its outcome: what the program has started outside the loop since the loop began.
        pub during_loop: ConcurrentStarts,
        /// Whether the process has yet to confirm that this stage does not belong to another branch.
        pub needs_check: bool,
        /// Whether a stage has returned in this process that should have waited for this one's start.
        pub is_overtaken: bool,
        /// The number of crashes that fails a task, unless it is the default.
        pub max_crashes: Option<u32>,
        pub has_timeout: bool,
        /// In a report: whether the process is leaving the stage.
        pub is_closing: bool,
        /// In a report: whether abandoned attempts keep the process from running the stage's tasks.
        pub is_stuck: bool,
        /// In a report: the stage's tasks whose attempts have timed out there, and still hold resources.
        pub hung: TaskSet,
        /// In a report: how far the running tasks say they are.
        pub fractions: BTreeMap<u32, TaskFraction>,
        /// Like `own_start` and `alongside`, for the stages that were in progress in the rounds of concurrent loops.
        pub outer_start: ConcurrentStarts,
        pub in_rounds: Vec<String>,
        /// The values that the stage only watches: see [`StageHeader::watched`].
        pub watched: Option<Computation>,
        /// In a report: some of the next tasks whose input values are mostly on the process's disk.
        pub nearby: TaskSet,
    }
}

/// How much of its work a running task has done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskFraction {
    pub millionths: u32,
    pub remaining_ms: Option<u64>,
}

impl TaskFraction {
    pub fn value(self) -> f64 {
        (f64::from(self.millionths) / 1e6).min(1.0)
    }
}

/// What all processes must agree on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageHeader {
    pub digest: ByteBuf,
    /// The Raft log index at which the stage was opened.
    pub opened_at: u64,
    pub site: u64,
    pub overlaps: bool,
    /// The process that `site` refers to. Other builds of the program have other sites.
    pub site_of: Incarnation,
    #[serde(default, skip_serializing_if = "ConcurrentStarts::is_empty")]
    pub concurrent: ConcurrentStarts,
    /// Set once the failures are final. A process that was admitted after this log index only replays them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_since: Option<u64>,
    /// The values with which a stage without declared parameters was opened. A difference causes only a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watched: Option<Computation>,
    /// The encoded [`StageRecord`](crate::reuse::StageRecord) of a stage with declared parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<Payload>,
    /// Set in the whole log of such a stage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remainder: Option<StageRemainder>,
}

/// What a stage has left for a later run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageRemainder {
    pub total: u32,
    pub has_added_tasks: bool,
    /// The tasks without a result, and those of them that have failed.
    pub undone: TaskSet,
    pub failed: TaskSet,
    pub progress: Vec<(u32, Payload)>,
    /// The tasks without a result that may have started, up to a limit.
    #[serde(default, skip_serializing_if = "TaskSet::is_empty")]
    pub started: TaskSet,
}

/// Asks for the record of a stage with declared parameters. With an `opening`, it opens the stage if there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenStage {
    pub spec: StageSpec,
    pub opening: Option<StageOpening>,
}

/// What a stage inherits, besides the tasks in [`StageSpec::inherited`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageOpening {
    pub record: Payload,
    pub progress: Vec<(u32, Payload)>,
    /// The key of the stage that had the same tasks in the previous run.
    pub continues: Option<String>,
    /// The tasks whose inputs may have started in an earlier run, and have no result there.
    #[serde(default, skip_serializing_if = "TaskSet::is_empty")]
    pub started: TaskSet,
}

/// The reply to [`OpenStage`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StageLookup {
    Open(Payload),
    /// The caller should decide what the stage inherits, and open it.
    Decide,
    /// Another process is doing that.
    Wait,
    Elsewhere(Box<StageNews>),
}

impl StageHeader {
    /// Whether `spec` may describe another stage than this one.
    pub fn conflicts(&self, spec: &StageSpec, is_site_current: bool) -> bool {
        let is_other_site = is_site_current && (self.overlaps || spec.overlaps) && self.site != spec.site;
        self.digest != spec.digest || is_other_site || self.may_be_other_branch(spec)
    }

    pub fn may_be_other_branch(&self, spec: &StageSpec) -> bool {
        let SpecExtension { needs_check, is_overtaken, own_start, .. } = &spec.extension;
        *needs_check && (*is_overtaken || own_start.context.stream() != self.concurrent.context.stream())
    }
}

/// A failed attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedAttempt {
    pub task: u32,
    pub why: String,
    pub is_permanent: bool,
    /// Text for the program, which only the task's outcome has. It is empty below log level 8.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// Precedes the detail in [`TaskResult::Failed`]. A message has no control characters.
pub(super) const DETAIL_MARK: char = '\0';

/// The message and the detail of a failed task.
pub fn split_failure(failure: &str) -> (&str, &str) {
    failure.split_once(DETAIL_MARK).unwrap_or((failure, ""))
}

/// What a task's record says about an attempt, in addition to its outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptNote {
    pub task: u32,
    pub took_ms: u64,
    pub earlier_errors: u32,
    /// Empty if [`FailedAttempt::why`] must suffice.
    pub error: String,
}

/// What has happened to a process's tasks since its last acknowledged report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskUpdates {
    pub saves: Vec<(u32, Payload)>,
    pub results: Vec<TaskRecord>,
    pub errors: Vec<FailedAttempt>,
    /// Tasks that the process gives back.
    pub released: Vec<u32>,
    /// Details of some of those outcomes. Release ca39c9c ignores them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<AttemptNote>,
}

impl TaskUpdates {
    pub fn is_empty(&self) -> bool {
        self.saves.is_empty() && self.results.is_empty() && self.errors.is_empty() && self.released.is_empty()
    }
}

/// What a process can do for a stage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskDemand {
    /// Whether it runs tasks of this stage at all.
    pub is_able: bool,
    /// It has the inputs of the tasks below this number.
    pub known: u32,
    /// Tasks that it can start immediately.
    pub idle: u32,
    /// Further tasks that it would queue, because tasks have been short.
    pub ahead: u32,
}

/// Reports on a process's tasks, renews its lease on them, and asks for more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncTasks {
    pub spec: StageSpec,
    /// Increases with each message of the process, so that a delayed one is ignored.
    pub sequence: u64,
    /// All tasks that it has, including those in `updates`. It never received any others.
    pub held: TaskSet,
    /// The [`Assignment::fence`] of those tasks, unless it is 0.
    pub fences: Vec<(u32, u32)>,
    /// The tasks that are executing, and for how many milliseconds.
    pub running: Vec<(u32, u64)>,
    /// The task time that its death would cost.
    pub unsaved_ms: u64,
    pub updates: TaskUpdates,
    pub demand: TaskDemand,
    /// The ages in `running` at which tasks last had progress acknowledged. Releases up to 0.1.2 ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub saved_at: Vec<(u32, u64)>,
}

/// A task that has run before.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub task: u32,
    /// Distinguishes this assignment from earlier ones, whose saves and errors are ignored.
    pub fence: u32,
    /// The number of failed attempts so far.
    pub errors: u32,
    pub progress: Option<Payload>,
}

/// The reply to [`SyncTasks`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOrders {
    /// Tasks that the process no longer has: they are finished, returned or reassigned. Apply this first.
    pub revoked: TaskSet,
    pub resumed: Vec<Assignment>,
    pub fresh: TaskSet,
    /// The stage has no more tasks. A failure may still roll that back, so only a reader ends the stage.
    pub is_over: bool,
}

/// Waits until [`SyncTasks`] would give the process something to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitTasks {
    pub key: String,
    pub process: Incarnation,
}

/// A process is about to finish the job, and has received failures of the stages with these keys since its last stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmFailures {
    pub process: Incarnation,
    pub program: u64,
    pub handled: Vec<String>,
}

/// Waits for entries of a stage's result log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadStage {
    pub spec: StageSpec,
    /// The number of entries that the reader has.
    pub cursor: u64,
    /// The number of tasks, including those that these entries added. All readers compute the same number.
    pub known: u32,
    /// Whether to reply for every new entry. Otherwise ordinary results accumulate.
    pub is_eager: bool,
}

/// Consecutive entries of a result log that were moved to the value store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSegment(/* entries */ pub u64, /* bytes */ pub u64);

impl LogSegment {
    /// Where the segment that starts at entry `from` is stored.
    pub fn location(self, stage: &str, from: u64) -> ValueRef {
        ValueRef { key: format!("{stage}/log-{from}-{}", self.0), offset: 0, len: self.1 }
    }
}

/// A part of a stage's result log: `segments`, followed by `records`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSlice {
    pub header: StageHeader,
    /// The position of the first entry. It may be before the reader's cursor.
    pub from: u64,
    pub segments: Vec<LogSegment>,
    pub records: Vec<TaskRecord>,
    /// Failures before this position were retried by a later run.
    pub retried_before: u64,
    /// If the log ends here: how many stages of the job had finished before this one.
    pub finished: Option<u64>,
    /// The programs that have computed results or saved progress.
    pub programs: ProgramSet,
}

/// The reply to [`ReadStage`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StageNews {
    Log(LogSlice),
    /// The whole log is in the value store, under [`archive_key`].
    Archived,
    /// The stage belongs to a discarded round of the loop at this depth, counted from 1.
    Discarded(u32),
    /// Another process has defined the stage differently.
    Conflict(StageHeader),
    /// The process has handled a failure that a newer program or a later run has retried since.
    Outdated,
    /// The stage is in the value store, under its [`parked_name`] with this generation. [`ResumeStage`] brings it back.
    Parked(u32),
}

pub fn archive_key(stage: &str) -> String {
    format!("{stage}/log")
}

/// The name under which a parked stage is stored, as if it were the archive of another stage.
pub fn parked_name(stage: &str, generation: u32) -> String {
    format!("{stage}/parked-{generation}")
}

/// An unfinished stage on its way to the value store, or back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedStage {
    pub key: String,
    /// The number of earlier states of the stage in the value store.
    pub generation: u32,
    pub state: ByteBuf,
}

/// Returns a parked stage to the scheduler. The reply says whether its state could be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeStage(pub ParkedStage);
