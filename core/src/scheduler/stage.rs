//! The tasks of one stage: which wait, which process has which, and what happened to earlier attempts.

use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::id::{Incarnation, NodeId};
use crate::report::TaskFailure;
use crate::scheduler::Worker;
use crate::scheduler::history::{HistoryExtension, TaskHistory};
use crate::scheduler::journal::TaskJournal;
use crate::scheduler::log::ResultLog;
use crate::scheduler::messages::{
    Assignment, DETAIL_MARK, FailedAttempt, Payload, RetryPolicy, StageHeader, StageSpec, SyncTasks,
    TaskDemand, TaskFraction, TaskRecord, TaskResult, ValueRef, split_failure,
};
use crate::scheduler::{ConcurrentStarts, Notice, Step, TaskSet};
use crate::util::extension::extension;

/// The longest delay before a retry, unless the first delay is longer.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The number of errors that a stage keeps for display.
const ERRORS_SHOWN: usize = 5;

/// Each unfinished task is in exactly one of `fresh`, `again` and the holders' sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    pub(super) name: String,
    pub(super) header: StageHeader,
    pub(super) retry: RetryPolicy,
    pub(super) fails_in_order: bool,
    pub(super) needs: String,
    pub(super) total: u32,
    pub(super) inherited: u32,
    /// Waiting tasks without and with a history.
    pub(super) fresh: TaskSet,
    pub(super) again: TaskSet,
    pub(super) holders: BTreeMap<Incarnation, TaskHolder>,
    pub(super) history: BTreeMap<u32, TaskHistory>,
    /// Failed tasks that the next run retries, and the number of all failed tasks.
    pub(super) failed: TaskSet,
    pub(super) failures: u32,
    /// The processes that were admitted up to this Raft log index belong to the run in which those tasks failed.
    pub(super) failures_seen_at: u64,
    /// Whether the program has continued after a failure. Later stages may depend on it, so no run retries it.
    pub(super) is_handled: bool,
    pub(super) log: ResultLog,
    /// `total` includes the tasks that the log adds before this position.
    pub(super) numbered: u64,
    /// The number of stages whose outcomes were decided before this one's.
    pub(super) decided: Option<u64>,
    /// The same number, once every task has ended.
    pub(super) finished: Option<u64>,
    /// The time during which tasks were assigned.
    pub(super) active_ms: u64,
    pub(super) errors: VecDeque<TaskFailure>,
    /// The newest program on which tasks have failed or were retried in this run.
    pub(super) tried_program: u64,
    #[serde(default, skip_serializing_if = "StageTimes::is_empty")]
    pub(super) extension: StageTimes,
    /// The last part of the key, which is the same in all rounds of a loop.
    #[serde(skip)]
    pub(super) family: String,
    /// Every request repeats these three.
    #[serde(skip)]
    pub(super) max_crashes: Option<u32>,
    #[serde(skip)]
    pub(super) has_timeout: bool,
    #[serde(skip)]
    pub(super) ends_at_failure: bool,
    #[serde(skip)]
    pub(super) offers: BTreeMap<Incarnation, Offer>,
    /// Whether the log may have entries that are not yet durable.
    #[serde(skip)]
    pub(super) has_changed: bool,
    /// When to log that no task can start.
    #[serde(skip)]
    pub(super) warn_at: Option<Mono>,
    /// The part of `quiet_ms` that had passed when a task last reported a higher fraction done.
    #[serde(skip)]
    pub(super) quiet_before_fraction_ms: u64,
}

extension! {
    /// The fields that release ca39c9c does not know. Times are durations, so that they can move with the scheduler.
    pub(super) struct StageTimes {
        /// For how long tasks have been assigned without a result or new progress.
        pub(super) quiet_ms: u64,
        /// The longest time that a result or new progress has taken.
        pub(super) longest_step_ms: Option<u64>,
        /// For how long the failed tasks have waited for unreachable processes of their run.
        pub(super) retry_wait_ms: u64,
        pub(super) failing: Option<FailureSeries>,
        /// The generation under which the stage would be parked.
        pub(super) generation: u32,
    }
}

/// The attempts that have failed since a stage's last result or new progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailureSeries {
    pub(super) attempts: u32,
    /// The time since the first failure.
    pub(super) elapsed_ms: u64,
    /// The longest time that one of the attempts ran.
    pub(super) longest_ms: u64,
}

/// A process that has tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskHolder {
    pub(super) node: NodeId,
    pub(super) tasks: TaskSet,
    /// Those that were executing at its last report, and for how many milliseconds.
    pub(super) running: BTreeMap<u32, u64>,
    /// The Raft log index at that report.
    pub(super) seen_at: u64,
    pub(super) is_leaving: bool,
    pub(super) program: u64,
}

impl TaskHolder {
    pub(super) fn age(&self, task: u32) -> Duration {
        Duration::from_millis(self.running.get(&task).copied().unwrap_or_default())
    }
}

/// The last report of a process that takes part in the stage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) node: NodeId,
    pub(super) sequence: u64,
    pub(super) heard_at: Mono,
    /// Until then, the reply may have waited for a checkpoint, and the process could not report again.
    pub(super) answered_at: Mono,
    pub(super) demand: TaskDemand,
    pub(super) is_closing: bool,
    pub(super) is_stuck: bool,
    pub(super) hung: TaskSet,
    pub(super) nearby: TaskSet,
    pub(super) fractions: BTreeMap<u32, TaskFraction>,
    pub(super) unsaved_ms: u64,
    pub(super) program: u64,
}

impl Stage {
    pub(super) fn new(spec: &StageSpec, opened_at: u64) -> Self {
        let mut fresh = TaskSet::default();
        fresh.add_range(0..spec.count);
        fresh.remove_all(&spec.inherited);
        let (digest, site_of) = (spec.digest.clone(), spec.worker.incarnation);
        Self {
            name: spec.name.clone(),
            header: StageHeader {
                digest,
                opened_at,
                site: spec.site,
                overlaps: spec.overlaps,
                site_of,
                final_since: None,
                watched: spec.extension.watched.clone(),
                record: None,
                remainder: None,
                concurrent: ConcurrentStarts {
                    context: spec.extension.own_start.context.clone(),
                    ..ConcurrentStarts::default()
                },
            },
            retry: spec.retry,
            fails_in_order: spec.fails_in_order,
            needs: spec.needs.clone(),
            total: spec.count,
            inherited: spec.count - fresh.count(),
            fresh,
            again: TaskSet::default(),
            holders: BTreeMap::new(),
            history: BTreeMap::new(),
            failed: TaskSet::default(),
            failures: 0,
            failures_seen_at: 0,
            is_handled: false,
            log: ResultLog::default(),
            numbered: 0,
            decided: None,
            finished: None,
            active_ms: 0,
            errors: VecDeque::new(),
            tried_program: 0,
            extension: StageTimes::default(),
            family: String::new(),
            max_crashes: None,
            has_timeout: false,
            ends_at_failure: false,
            offers: BTreeMap::new(),
            has_changed: true,
            warn_at: None,
            quiet_before_fraction_ms: 0,
        }
    }

    /// Whether any process takes part in the stage.
    pub(super) fn is_active(&self) -> bool {
        !self.offers.is_empty() || !self.holders.is_empty()
    }

    pub(super) fn has_retryable_failures(&self) -> bool {
        !self.failed.is_empty() && !self.is_handled
    }

    /// The job was started again or upgraded: failed tasks get new attempts, and keep their saved progress.
    pub(super) fn retry_failures(&mut self, program: u64) {
        self.tried_program = program;
        self.extension.failing = None;
        for history in self.history.values_mut() {
            (history.errors, history.failed_on, history.not_before) = (0, vec![], Mono(0));
            let reclaimed_fence = history.extension.reclaimed_fence;
            history.extension = HistoryExtension { reclaimed_fence, ..HistoryExtension::default() };
        }
        let failed = std::mem::take(&mut self.failed);
        (self.failures, self.log.retried_before) = (0, self.log.end());
        (self.decided, self.finished, self.has_changed) = (None, None, true);
        self.requeue(&failed);
    }

    /// Whether a failure is the stage's outcome: the first one, or the one that is known to have the lowest index.
    pub(super) fn has_deciding_failure(&self) -> bool {
        let Some(first) = self.failed.iter().next() else { return false };
        if !self.fails_in_order {
            return self.ends_at_failure;
        }
        let mut open = [&self.fresh, &self.again].into_iter().chain(self.holders.values().map(|h| &h.tasks));
        open.all(|tasks| tasks.lowest(1, first).is_empty())
    }

    pub(super) fn is_complete(&self) -> bool {
        let is_idle = self.fresh.is_empty() && self.again.is_empty() && self.holders.is_empty();
        is_idle && self.numbered >= self.log.expansions_end
    }

    /// A reader has numbered the tasks that the log adds before `cursor`.
    pub(super) fn extend(&mut self, cursor: u64, known: u32) {
        if cursor <= self.log.end() {
            self.fresh.add_range(self.total..known);
            (self.total, self.numbered) = (self.total.max(known), self.numbered.max(cursor));
        }
    }

    /// Makes tasks wait that no process has.
    pub(super) fn requeue(&mut self, tasks: &TaskSet) {
        let known: TaskSet = tasks.iter().filter(|task| self.history.contains_key(task)).collect();
        self.fresh.add_all(&tasks.without(&known));
        self.again.add_all(&known);
    }

    /// Removes tasks from the waiting sets and from their holders.
    pub(super) fn withdraw(&mut self, tasks: &TaskSet) {
        self.fresh.remove_all(tasks);
        self.again.remove_all(tasks);
        self.holders.retain(|_, holder| {
            holder.tasks.remove_all(tasks);
            !holder.tasks.is_empty()
        });
    }

    pub(super) fn held_by(&self, process: Incarnation) -> TaskSet {
        self.holders.get(&process).map(|holder| holder.tasks.clone()).unwrap_or_default()
    }

    pub(super) fn grant(&mut self, worker: &Worker, tasks: &TaskSet) {
        if tasks.is_empty() {
            return;
        }
        self.fresh.remove_all(tasks);
        self.again.remove_all(tasks);
        let new = || TaskHolder {
            node: worker.node.clone(),
            tasks: TaskSet::default(),
            running: BTreeMap::new(),
            seen_at: 0,
            is_leaving: false,
            program: 0,
        };
        self.holders.entry(worker.incarnation).or_insert_with(new).tasks.add_all(tasks);
    }

    /// Starts a new attempt of a task with a history. `deaths` is the job's number of deaths so far.
    pub(super) fn resume(&mut self, task: u32, worker: &Worker, deaths: u64) -> Assignment {
        self.grant(worker, &TaskSet::from_iter([task]));
        let history = self.history.entry(task).or_default();
        history.interrupt();
        history.fence = history.fence.wrapping_add(1);
        (history.last, history.has_advanced) = (Some(worker.incarnation), false);
        if let Some(suspicion) = &mut history.suspicion {
            suspicion.extension.deaths_at_start = deaths;
        }
        Assignment { task, fence: history.fence, errors: history.errors, progress: history.progress.clone() }
    }

    /// Brings the scheduler's record of a process's tasks in line with its report. Returns the tasks that it keeps.
    pub(super) fn reconcile(&mut self, sync: &SyncTasks, journal: &mut TaskJournal) -> TaskSet {
        let (worker, fences) = (&sync.spec.worker, BTreeMap::from_iter(sync.fences.iter().copied()));
        let is_stale = |task: &u32| {
            let fence = fences.get(task).copied().unwrap_or_default();
            self.history
                .get(task)
                .is_some_and(|h| h.current_fence() != fence || h.last != Some(worker.incarnation))
        };
        let claimed = sync.held.without(&sync.held.iter().filter(is_stale).collect());
        // Assignments whose reply was lost.
        if !made(Mistake::LostAssignmentKept) {
            self.release(&self.held_by(worker.incarnation).without(&claimed));
        }
        // Assignments that were rolled back, or withdrawn while the process seemed dead, and that no other took over.
        self.grant(worker, &claimed.common(&self.fresh));
        self.grant(worker, &claimed.common(&self.again));
        let lost = sync.held.without(&self.held_by(worker.incarnation));
        if !lost.is_empty() {
            self.reclaim(sync, &lost, journal);
        }
        self.held_by(worker.incarnation)
    }

    /// Whether an earlier attempt may have preceded the current one.
    pub(super) fn is_repeated(&self, task: u32) -> bool {
        self.history.get(&task).is_some_and(|history| history.current_fence() > 0)
    }

    /// Takes back assigned tasks. This counts against nobody.
    pub(super) fn release(&mut self, tasks: &TaskSet) {
        for task in tasks.iter() {
            self.history.entry(task).and_modify(|history| history.last = None);
        }
        self.withdraw(tasks);
        self.requeue(tasks);
    }

    /// Records progress. Returns a stored value that is no longer needed.
    pub(super) fn save(&mut self, task: u32, progress: Payload, by: Option<Incarnation>) -> Option<ValueRef> {
        let recorded = self.history.get(&task).and_then(|history| history.progress.as_ref());
        let order = recorded.and_then(|recorded| progress.compare_versions(recorded));
        if recorded == Some(&progress) || order.is_some_and(|order| order.is_le() || by.is_none()) {
            return None;
        }
        let Some(process) = by else { return progress.into_garbage() };
        self.note_progress(self.first_step_ms(&TaskSet::from_iter([task])));
        let age = self.holders.get(&process).map(|holder| holder.age(task)).unwrap_or_default();
        let history = self.history.entry(task).or_default();
        history.count_save(process, age);
        stored(history.progress.replace(progress)).filter(|_| order.is_none())
    }

    /// Whether this is a later version of a task's recorded progress. A later attempt finds it without being told.
    pub(super) fn is_later_version(&self, task: u32, progress: &Payload) -> bool {
        let recorded = self.history.get(&task).and_then(|history| history.progress.as_ref());
        recorded.and_then(|recorded| progress.compare_versions(recorded)).is_some_and(Ordering::is_gt)
    }

    /// The longest time for which one of these tasks has run without ever saving progress.
    fn first_step_ms(&self, tasks: &TaskSet) -> u64 {
        let is_unsaved = |task| self.history.get(task).is_none_or(|history| history.progress.is_none());
        let running = self.holders.values().flat_map(|holder| &holder.running);
        running
            .filter(|(task, _)| tasks.contains(**task) && is_unsaved(*task))
            .map(|(_, ms)| *ms)
            .max()
            .unwrap_or(0)
    }

    /// Appends the results of unfinished tasks, whichever process computed them: the first result counts.
    pub(super) fn complete(&mut self, results: Vec<TaskRecord>, garbage: &mut Vec<ValueRef>) {
        let mut numbers: Vec<u32> = results.iter().map(|record| record.0).collect();
        numbers.sort_unstable();
        let tasks = TaskSet::from_iter(numbers);
        self.note_progress(self.first_step_ms(&tasks));
        let mut duplicates = tasks.without(&self.fresh).without(&self.again);
        self.holders.values().for_each(|holder| duplicates.remove_all(&holder.tasks));
        self.withdraw(&tasks);
        let mut seen = std::collections::BTreeSet::new();
        for record in results {
            if (!duplicates.contains(record.0) || made(Mistake::SecondResultLogged)) && seen.insert(record.0)
            {
                garbage.extend(stored(self.history.remove(&record.0).and_then(|history| history.progress)));
                self.log.push(record);
                self.has_changed = true;
            }
        }
    }

    /// Counts a failed attempt, and schedules the next one if there is one.
    pub(super) fn count_error(
        &mut self,
        error: FailedAttempt,
        node: &NodeId,
        program: u64,
        step: &mut Step<'_>,
    ) {
        let FailedAttempt { task, why, is_permanent, detail } = error;
        self.note_failure(task);
        let history = self.history.entry(task).or_default();
        let (in_a_row, first) = (history.count_error(node), Duration::from_millis(self.retry.backoff_ms));
        let backoff = first
            .saturating_mul(2_u32.saturating_pow(in_a_row.saturating_sub(1)))
            .min(MAX_BACKOFF.max(first));
        let (errors, attempts_left) = (history.errors, history.attempts_left(self.retry.attempts));
        history.not_before = step.now + backoff;
        self.show_error(task, node, &why);
        let why = if detail.is_empty() { why } else { format!("{why}{DETAIL_MARK}{detail}") };
        if is_permanent {
            self.fail(task, format!("permanent error on {node}: {why}"), program, step);
        } else if attempts_left == 0 {
            self.fail(task, format!("attempt {errors} of {errors} on {node}: {why}"), program, step);
        } else {
            self.release(&TaskSet::from_iter([task]));
        }
    }

    pub(super) fn show_error(&mut self, task: u32, node: &NodeId, why: &str) {
        self.errors.push_back(TaskFailure { index: task.into(), node: node.clone(), error: why.to_owned() });
        self.errors.drain(..self.errors.len().saturating_sub(ERRORS_SHOWN));
    }

    /// Makes a failure on `program` the task's outcome in this run, unless a newer program can run the task.
    pub(super) fn fail(&mut self, task: u32, why: String, program: u64, step: &mut Step<'_>) {
        let (tasks, has_newer) = (TaskSet::from_iter([task]), self.newest_able(step) > program);
        self.withdraw(&tasks);
        let TaskHistory { fence, progress, .. } = self.history.remove(&task).unwrap_or_default();
        if has_newer || progress.is_some() {
            self.history.insert(task, TaskHistory { fence, progress, ..TaskHistory::default() });
        }
        if has_newer {
            return self.reserve(&tasks, self.newest_able(step), step);
        }
        self.tried_program = if self.failed.is_empty() { program } else { self.tried_program.min(program) };
        self.failed.add(task);
        self.failures_seen_at = self.failures_seen_at.max(step.cluster.index);
        (self.failures, self.has_changed) = (self.failures + 1, true);
        step.notices.push(Notice::Failed {
            stage: self.name.clone(),
            task,
            why: split_failure(&why).0.into(),
        });
        self.log.push(TaskRecord(task, TaskResult::Failed(why)));
    }

    /// The program has continued after this stage's failures.
    pub(super) fn mark_handled(&mut self, garbage: &mut Vec<ValueRef>) {
        self.is_handled = true;
        self.header.final_since.get_or_insert(self.failures_seen_at);
        self.errors.drain(..self.errors.len().saturating_sub(1));
        // A later run retries the tasks of a stage with declared parameters, and needs their progress.
        let is_final = |task: &u32| self.failed.contains(*task) && self.header.record.is_none();
        let failed = self.history.extract_if(.., |task, _| is_final(task));
        garbage.extend(failed.filter_map(|(_, history)| stored(history.progress)));
    }
}

fn stored(payload: Option<Payload>) -> Option<ValueRef> {
    payload?.into_garbage()
}
