//! When a job counts as started again, so that its failed tasks are retried.
//!
//! Failed tasks are retried when a process opens their stage after all processes of their run have ended, or with a
//! newer program.

use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::millis;
use crate::id::Incarnation;
use crate::scheduler::cluster::Presence;
use crate::scheduler::messages::{ConfirmFailures, StageSpec};
use crate::scheduler::stage::Stage;
use crate::scheduler::{Notice, Scheduler, Step};
use crate::util::extension::extension;

/// How long a retry waits for a process that may have received the failure, and is unreachable but not replaced.
const UNREACHABLE_WAIT: Duration = Duration::from_secs(30);

extension! {
    /// The work that the scheduler's state held when it was restored.
    pub(super) struct RestoredWork {
        pub(super) tasks: u64,
        /// The processes that took part in it were admitted up to this Raft log index.
        pub(super) run_end: u64,
    }
}

impl Scheduler {
    pub(super) fn note_restored_work(&mut self) {
        let tasks =
            self.earlier_tasks + self.stages.values().map(|stage| u64::from(stage.done())).sum::<u64>();
        if let Some(run_end) = self.stages.values().map(|stage| stage.failures_seen_at).max()
            && tasks > 0
            && self.extension.run == 0
            && self.extension.restored.is_empty()
        {
            self.extension.restored = RestoredWork { tasks, run_end };
        }
    }

    /// Reports the restored work, unless the scheduler has only moved within one run.
    pub(super) fn announce_reuse(&mut self, step: &mut Step<'_>) {
        let RestoredWork { tasks, run_end } = self.extension.restored;
        if tasks > 0
            && let Some(has_survivor) = self.has_survivor(run_end, step)
        {
            self.extension.restored = RestoredWork::default();
            if !has_survivor {
                self.extension.reused_tasks = tasks;
                step.notices.push(Notice::Reused { tasks });
            }
        }
    }

    /// Whether this process opens a stage with failures whose run has ended. Returns nothing while that is unclear.
    pub(super) fn starts_new_run(&mut self, spec: &StageSpec, step: &mut Step<'_>) -> Option<bool> {
        let is_unseen = |stage: &&Stage| {
            stage.has_retryable_failures() && spec.worker.incarnation.0 > stage.failures_seen_at
        };
        let Some(stage) = self.stages.get(&spec.key).filter(is_unseen) else { return Some(false) };
        let Some(why) = self.retry_obstacle(stage, step) else {
            return self.has_survivor(stage.failures_seen_at, step).map(|has_survivor| !has_survivor);
        };
        if !std::mem::replace(&mut self.has_logged_retry_wait, true) {
            step.notices.push(Notice::Blocked { stage: stage.name.clone(), why });
        }
        None
    }

    /// Why a stage's failed tasks are not retried yet, although no process of their run is up.
    pub(super) fn retry_obstacle(&self, stage: &Stage, step: &Step<'_>) -> Option<String> {
        let (cluster, run_end) = (step.cluster, stage.failures_seen_at);
        // A process from before a recovery cannot return.
        let may_return = |process: &Incarnation| {
            process.0 <= run_end
                && process.0 > cluster.restored_at
                && cluster.presence(*process) == Presence::Down
        };
        let waits = stage.extension.retry_wait_ms < millis(UNREACHABLE_WAIT)
            && stage.has_retryable_failures()
            && cluster.workers().any(may_return)
            && self.has_survivor(run_end, step) == Some(false);
        (waits && !made(Mistake::OutdatedFailureAccepted)).then(|| {
            format!(
                "failed tasks are retried when all machines have restarted, or after {} s: a process that is down \
                 may only be unreachable, and may have handled the failures",
                UNREACHABLE_WAIT.as_secs()
            )
        })
    }

    /// Retries a stage's failed tasks. The processes of the run that has ended may no longer rely on those failures.
    pub(super) fn start_new_run(&mut self, spec: &StageSpec) {
        let Some(stage) = self.stages.get_mut(&spec.key) else { return };
        self.retried.entry(spec.key.clone()).or_default().extension.ended_run = stage.failures_seen_at;
        stage.extension.retry_wait_ms = 0;
        stage.retry_failures(spec.program);
    }

    /// Whether a later run has retried one of the stages whose failures this process has received.
    pub fn is_from_ended_run(&self, process: Incarnation, handled: &[String]) -> bool {
        let mut retried = handled.iter().filter_map(|key| self.retried.get(key));
        retried.any(|retried| process.0 <= retried.extension.ended_run)
            && !made(Mistake::OutdatedFailureAccepted)
    }

    /// Returns whether a process may finish the job after the failures that it has received.
    pub fn confirm_failures(&mut self, confirm: &ConfirmFailures, step: &mut Step<'_>) -> bool {
        let is_valid = !self.is_from_ended_run(confirm.process, &confirm.handled);
        // A newer program may still retry them, and then decides the job's outcome.
        let is_newest =
            step.cluster.processes.values().all(|other| !other.is_worker || other.program <= confirm.program);
        if is_valid && is_newest {
            confirm.handled.iter().for_each(|key| self.mark_handled(key));
        }
        step.needs_checkpoint = true;
        is_valid
    }

    /// Processes that overlap with one that has seen a failure belong to the same run, which does not retry it.
    pub(super) fn extend_runs(&mut self, passed: Duration, step: &Step<'_>) {
        let failed = self.stages.iter().filter(|(_, stage)| stage.has_retryable_failures());
        let runs = failed
            .filter_map(|(key, stage)| Some((key.clone(), self.has_survivor(stage.failures_seen_at, step)?)));
        for (key, continues) in Vec::from_iter(runs) {
            let Some(stage) = self.stages.get_mut(&key) else { continue };
            if continues {
                stage.failures_seen_at = stage.failures_seen_at.max(step.cluster.index);
                stage.extension.retry_wait_ms = 0;
            } else {
                stage.extension.retry_wait_ms += millis(passed);
            }
        }
    }
}
