//! Stages in which several versions of the program take part: who has contributed, and who retries a failed task.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::scheduler::messages::StageSpec;
use crate::scheduler::stage::Stage;
use crate::scheduler::{Notice, Scheduler, Step, TaskSet};
use crate::util::extension::extension;

/// The maximum size of a [`ProgramSet`].
const PROGRAMS_KEPT: usize = 16;

/// Program numbers. A full set keeps the lowest one and the highest ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSet(BTreeSet<u64>);

impl ProgramSet {
    /// Returns whether the set has changed.
    pub fn insert(&mut self, program: u64) -> bool {
        let is_new = self.0.insert(program);
        let dropped = self.0.iter().nth(1).copied().filter(|_| self.0.len() > PROGRAMS_KEPT);
        if let Some(dropped) = dropped {
            self.0.remove(&dropped);
        }
        is_new && dropped != Some(program)
    }

    pub fn to_vec(&self) -> Vec<u64> {
        self.0.iter().copied().collect()
    }
}

/// Failures that a newer program or a later run has retried, although older processes may have received them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetriedFailures {
    pub(super) tasks: TaskSet,
    pub(super) program: u64,
    /// The Raft log index at the retry.
    pub(super) index: u64,
    #[serde(default, skip_serializing_if = "RetryExtension::is_empty")]
    pub(super) extension: RetryExtension,
}

extension! {
    /// The fields that release ca39c9c does not know.
    pub(super) struct RetryExtension {
        /// The processes that were admitted up to this Raft log index belong to a run whose failures were retried.
        pub(super) ended_run: u64,
    }
}

impl Stage {
    /// The highest program number among the processes that can run this stage's tasks.
    pub(super) fn newest_able(&self, step: &Step<'_>) -> u64 {
        self.able(step).map(|(_, offer)| offer.program).max().unwrap_or_default()
    }

    /// Queues tasks that have failed on an older program, for this one and later ones.
    pub(super) fn reserve(&mut self, tasks: &TaskSet, program: u64, step: &mut Step<'_>) {
        for task in tasks.iter() {
            let history = self.history.entry(task).or_default();
            (history.oldest_program, history.not_before) = (program, step.now);
        }
        self.fresh.remove_all(tasks);
        self.again.add_all(tasks);
        step.notices.push(Notice::Retried { stage: self.name.clone(), tasks: tasks.clone(), program });
    }
}

impl Scheduler {
    /// Retries a stage's failed tasks if this process has a newer program than one on which they have failed.
    pub(super) fn retry_on_newer_program(&mut self, spec: &StageSpec, step: &mut Step<'_>) {
        // Each process causes one retry at most, because it may be unable to run the tasks itself.
        let has_tried = |retried: &RetriedFailures| {
            spec.program <= retried.program && spec.worker.incarnation.0 <= retried.index
        };
        let is_new = !self.retried.get(&spec.key).is_some_and(has_tried);
        let is_due = |stage: &&mut Stage| {
            is_new && stage.has_retryable_failures() && spec.program > stage.tried_program
        };
        let Some(stage) = self.stages.get_mut(&spec.key).filter(is_due) else { return };
        let failed = stage.failed.clone();
        stage.retry_failures(spec.program);
        stage.reserve(&failed, spec.program, step);
        let retried = self.retried.entry(spec.key.clone()).or_default();
        retried.tasks.add_all(&failed);
        (retried.program, retried.index) = (spec.program, step.cluster.index.max(spec.worker.incarnation.0));
    }

    /// Whether the process continues from a failure that is no longer its task's outcome. Its later stages would then
    /// be computed from other data than those of the newer processes.
    pub(super) fn has_outdated_failure(&self, spec: &StageSpec) -> bool {
        spec.handled.iter().filter_map(|key| self.retried.get_key_value(key)).any(|(key, retried)| {
            spec.program < retried.program
                && spec.worker.incarnation.0 <= retried.index
                && !self.has_failed_again(key, retried)
        })
    }

    fn has_failed_again(&self, key: &str, retried: &RetriedFailures) -> bool {
        self.stages.get(key).is_some_and(|stage| retried.tasks.without(&stage.failed).is_empty())
    }

    /// The program has continued after the failures of the stage with this key.
    pub(super) fn mark_handled(&mut self, key: &str) {
        if self.retried.get(key).is_some_and(|retried| self.has_failed_again(key, retried))
            && let Some(RetriedFailures { extension, .. }) = self.retried.remove(key)
            && !extension.is_empty()
        {
            self.retried.insert(key.to_owned(), RetriedFailures { extension, ..RetriedFailures::default() });
        }
        if let Some(stage) = self.stages.get_mut(key) {
            stage.mark_handled(&mut self.garbage);
        }
    }
}
