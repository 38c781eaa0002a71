//! The scheduler's state as users see it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::clock::millis;
use crate::report::{AttemptOutcome, AttemptReport, JobReport, RunningTask, StageReport, TaskReport};
use crate::scheduler::journal::{JournaledAttempt, JournaledTask};
use crate::scheduler::messages::TaskFraction;
use crate::scheduler::stage::Stage;
use crate::scheduler::{Scheduler, Step};

/// The number of stages in a report on which no process works.
const INACTIVE_SHOWN: usize = 16;
/// The number of running tasks that a report lists although they have no record, and their minimum age.
const RUNNING_SHOWN: usize = 64;
const SHOWN_AFTER_MS: u64 = 1000;

impl Scheduler {
    /// Reports omit the stages of earlier runs, and the records of loops.
    pub(super) fn is_shown(&self, key: &str, stage: &Stage) -> bool {
        !self.is_closed(key) && (stage.total > 0 || stage.header.record.is_none())
    }

    /// Keeps the numbers of a stage that has been removed.
    pub(super) fn count_earlier(&mut self, stage: &Stage) {
        self.earlier_stages += 1;
        self.earlier_tasks += u64::from(stage.done());
        self.extension.earlier_failures += u64::from(stage.failures);
    }

    pub fn report(&self, step: &Step<'_>) -> JobReport {
        let shown = self.stages.iter().filter(|(key, stage)| self.is_shown(key, stage));
        let mut stages: Vec<&Stage> = shown.map(|(_, stage)| stage).collect();
        stages.sort_by_key(|stage| {
            (stage.is_active(), stage.decided.unwrap_or(u64::MAX), stage.header.opened_at)
        });
        let inactive = stages.iter().filter(|stage| !stage.is_active()).count();
        let omitted = Vec::from_iter(stages.drain(..inactive.saturating_sub(INACTIVE_SHOWN)));
        let (mut paused_ms, mut unsaved_ms) = (BTreeMap::new(), BTreeMap::new());
        for stage in &stages {
            for (process, offer) in &stage.offers {
                if stage.holders.contains_key(process) {
                    let unsaved: &mut u64 = unsaved_ms.entry(offer.node.clone()).or_default();
                    *unsaved = unsaved.saturating_add(offer.unsaved_ms);
                }
                let is_paused = stage.finished.is_none() && self.is_paused(stage, *process, step);
                if let Some(health) = self.health.get(process).filter(|_| is_paused) {
                    paused_ms.insert(offer.node.clone(), millis(health.paused_until.since(step.now)));
                }
            }
        }
        let report =
            |stage: &Stage| stage.report(self.obstacle(stage, step).map(|obstacle| obstacle.why), step);
        let sum = |count: fn(&Stage) -> u32| omitted.iter().map(|it| u64::from(count(it))).sum::<u64>();
        JobReport {
            stages: stages.into_iter().map(report).collect(),
            earlier_stages: self.earlier_stages + omitted.len() as u64,
            earlier_tasks: self.earlier_tasks + sum(Stage::done),
            earlier_failures: self.extension.earlier_failures + sum(|stage| stage.failures),
            paused_ms,
            unsaved_ms,
            programs: self.programs.to_vec(),
            reused_tasks: if self.extension.restored.is_empty() { self.extension.reused_tasks } else { 0 },
            inherited_tasks: self.extension.inherited_tasks,
            repeated_tasks: self.extension.repeated_tasks,
            tasks: self.task_reports(step),
            omitted_tasks: self.extension.journal.omitted,
        }
    }

    fn task_reports(&self, step: &Step<'_>) -> Vec<TaskReport> {
        let mut reports = BTreeMap::new();
        for entry in &self.extension.journal.entries {
            reports.insert((&entry.key, u64::from(entry.task)), entry.report(self.stages.get(&entry.key)));
        }
        let mut running = vec![];
        for (key, stage) in &self.stages {
            running
                .extend(stage.running(step).into_iter().map(|(task, fraction)| (task, fraction, key, stage)));
        }
        running.sort_by_key(|(task, ..)| Reverse(task.age_ms));
        for (rank, (task, fraction, key, stage)) in running.into_iter().enumerate() {
            let RunningTask { index, node, age_ms } = task;
            if (rank < RUNNING_SHOWN && age_ms >= SHOWN_AFTER_MS) || reports.contains_key(&(key, index)) {
                let new = || TaskReport { stage: stage.name.clone(), index, ..TaskReport::default() };
                reports.entry((key, index)).or_insert_with(new).attempts.push(AttemptReport {
                    node,
                    duration_ms: age_ms,
                    outcome: AttemptOutcome::Running,
                    error: None,
                    fraction_done: fraction.map(TaskFraction::value),
                });
            }
        }
        reports.into_values().collect()
    }
}

impl JournaledTask {
    fn report(&self, stage: Option<&Stage>) -> TaskReport {
        let report = |attempt: &JournaledAttempt| AttemptReport {
            node: attempt.node.clone(),
            duration_ms: attempt.took_ms,
            outcome: attempt.outcome,
            error: (!attempt.error.is_empty()).then(|| attempt.error.clone()),
            fraction_done: None,
        };
        TaskReport {
            stage: self.name.clone(),
            index: self.task.into(),
            // A later run may have queued the task again.
            is_failed: stage.map_or(self.is_failed, |stage| stage.failed.contains(self.task)),
            earlier_attempts: self.earlier.into(),
            attempts: self.attempts.iter().map(report).collect(),
        }
    }
}

impl Stage {
    fn unfinished(&self) -> u32 {
        let assigned: u32 = self.holders.values().map(|holder| holder.tasks.count()).sum();
        self.fresh.count() + self.again.count() + assigned
    }

    pub(super) fn done(&self) -> u32 {
        self.total.saturating_sub(self.unfinished()).saturating_sub(self.failures)
    }

    fn running(&self, step: &Step<'_>) -> Vec<(RunningTask, Option<TaskFraction>)> {
        let mut running = vec![];
        for (process, holder) in &self.holders {
            let offer = self.offers.get(process);
            let delay = offer.map_or(0, |offer| millis(step.now.since(offer.heard_at)));
            for (task, age) in holder.running.iter().filter(|(task, _)| holder.tasks.contains(**task)) {
                let fraction = offer.and_then(|offer| offer.fractions.get(task).copied());
                let age_ms = age.saturating_add(delay);
                running.push((
                    RunningTask { index: (*task).into(), node: holder.node.clone(), age_ms },
                    fraction,
                ));
            }
        }
        running
    }

    /// The stage ends with its slowest task. The average rate covers the tasks that have no estimate.
    fn remaining_ms(&self, fractions: &[TaskFraction], partly_done: f64) -> Option<u64> {
        let estimates = fractions.iter().filter_map(|fraction| fraction.remaining_ms);
        let slowest = estimates.clone().max();
        if slowest.is_some() && estimates.count() == self.unfinished() as usize {
            return slowest;
        }
        let work_done = f64::from(self.done().saturating_sub(self.inherited)) + partly_done;
        let work_left = f64::from(self.unfinished()) - partly_done;
        let has_rate = work_done > 0.0 && self.active_ms > 0;
        has_rate.then(|| (self.active_ms as f64 / work_done * work_left) as u64).max(slowest)
    }

    fn report(&self, blocked: Option<String>, step: &Step<'_>) -> StageReport {
        let (open, done, running) = (self.unfinished(), self.done(), self.running(step));
        let fractions = Vec::from_iter(running.iter().filter_map(|(_, fraction)| *fraction));
        let partly_done = fractions.iter().map(|fraction| fraction.value()).sum();
        let ended = done.saturating_sub(self.inherited);
        let ms_per_task = (ended > 0 && self.active_ms > 0).then(|| self.active_ms as f64 / f64::from(ended));
        StageReport {
            name: self.name.clone(),
            total: self.total.into(),
            done: done.into(),
            running: running.len() as u64,
            waiting: u64::from(open) - running.len() as u64,
            failed: self.failures.into(),
            is_finished: self.finished.is_some(),
            elapsed_ms: self.active_ms,
            tasks_per_second: ms_per_task.map(|ms| 1000.0 / ms),
            remaining_ms: self.remaining_ms(&fractions, partly_done),
            oldest: running.into_iter().map(|(task, _)| task).max_by_key(|task| task.age_ms),
            errors: self.errors.iter().cloned().collect(),
            blocked,
            programs: self.log.programs.to_vec(),
            partly_done,
        }
    }
}
