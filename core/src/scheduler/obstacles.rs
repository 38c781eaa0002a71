//! Why a stage does not advance. Reports, blockers and the log all take their reasons from here.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::Incarnation;
use crate::limits::MAX_TASK_LOSSES;
use crate::report::BlockerKind;
use crate::scheduler::history::{HistoryExtension, SERIES_GAP, well_past_ms};
use crate::scheduler::messages::TaskFraction;
use crate::scheduler::stage::{Offer, Stage};
use crate::scheduler::{Notice, Scheduler, Step};

/// An obstacle is logged once it has lasted this long.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// A stage is stalled after this multiple of its longest step so far, but no sooner than the minimum.
const STALL_FACTOR: u64 = 10;
const MIN_STALL_MS: u64 = 600_000;
/// The limit for a stage that has no step to compare with.
const FIRST_STALL_MS: u64 = 6 * 3_600_000;
/// A stage is reported once its attempts have only failed for this long.
const FAILING_MS: u64 = 45_000;
/// The number of machines that one reason names.
const MACHINES_NAMED: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StageObstacle {
    pub kind: BlockerKind,
    pub stage: String,
    pub why: String,
    pub advice: &'static str,
}

pub(super) fn stall_limit_ms(usual_ms: u64) -> u64 {
    usual_ms.saturating_mul(STALL_FACTOR).max(MIN_STALL_MS)
}

fn machines<'a>(offers: impl Iterator<Item = &'a Offer>) -> Option<String> {
    let names = Vec::from_iter(offers.take(MACHINES_NAMED).map(|offer| offer.node.as_str()));
    (!names.is_empty()).then(|| names.join(", "))
}

impl Scheduler {
    /// The reason for each stage that does not advance, with the stage's key.
    pub fn obstacles(&self, step: &Step<'_>) -> Vec<(String, StageObstacle)> {
        let reason = |stage| {
            self.obstacle(stage, step)
                .or_else(|| stage.failing_attempts(step))
                .or_else(|| stage.crash_loop(step))
                .or_else(|| stage.slow_task())
        };
        self.stages.iter().filter_map(|(key, stage)| Some((key.clone(), reason(stage)?))).collect()
    }

    /// Why tasks cannot run, unless they only wait for other tasks or for their backoff.
    pub(super) fn obstacle(&self, stage: &Stage, step: &Step<'_>) -> Option<StageObstacle> {
        if let Some(why) = self.retry_obstacle(stage, step) {
            return stage.blocked(why, "Wait, or restart the remaining machines.");
        }
        // A stage that all processes have dropped or are leaving blocks nothing.
        stage.participants(step).next()?;
        let has_waiting = !stage.fresh.is_empty() || !stage.again.is_empty();
        if has_waiting && self.usable(stage, step).next().is_none() {
            return stage.missing_process(step);
        }
        stage.endless_losses().or_else(|| self.held_suspect(stage, step))
    }

    fn held_suspect(&self, stage: &Stage, step: &Step<'_>) -> Option<StageObstacle> {
        let usable = self.usable(stage, step).map(|(process, _)| process);
        let places = Vec::from_iter(usable.filter(|place| !self.is_paused(stage, *place, step)));
        let has_spare = |task| places.iter().any(|place| self.is_spare_for(stage, task, *place, step));
        stage.again.iter().find_map(|task| {
            let history = stage.history.get(&task)?;
            let suspicion = history.suspicion.as_ref()?;
            let machines = suspicion.machines();
            let why = |rest: &str| format!("task {task} was running when {machines} died or fell silent, and {rest}");
            if self.is_culprit(stage, task, step) {
                let why = why("it is about to fail unless another cause appears");
                stage.blocked(why, "Check whether the task aborts or runs out of memory.")
            } else if history.needs_spare(step.now) && !has_spare(task) {
                stage.blocked(
                    why("the cluster cannot lose another machine that can run it"),
                    "After a single loss, it starts within 20 s. Otherwise restart or replace the dead machines, and \
                     check whether the task aborts or runs out of memory.",
                )
            } else {
                None
            }
        })
    }

    pub(super) fn warn_if_blocked(&mut self, key: &str, step: &mut Step<'_>) {
        let obstacle = self.stages.get(key).and_then(|stage| self.obstacle(stage, step));
        let Some(stage) = self.stages.get_mut(key) else { return };
        let Some(StageObstacle { why, .. }) = obstacle else {
            stage.warn_at = None;
            return;
        };
        if step.now >= *stage.warn_at.get_or_insert(step.now + WARN_AFTER) {
            stage.warn_at = Some(step.now + Duration::MAX);
            step.notices.push(Notice::Blocked { stage: stage.name.clone(), why });
        }
    }
}

impl Stage {
    fn blocked(&self, why: String, advice: &'static str) -> Option<StageObstacle> {
        Some(StageObstacle { kind: BlockerKind::Capacity, stage: self.name.clone(), why, advice })
    }

    /// The processes that await this stage.
    fn participants<'a>(&'a self, step: &'a Step<'_>) -> impl Iterator<Item = &'a Offer> {
        let offers = self.offers.iter().filter(|(process, _)| step.cluster.is_up(**process));
        offers.map(|(_, offer)| offer).filter(|offer| !offer.is_closing)
    }

    fn missing_process(&self, step: &Step<'_>) -> Option<StageObstacle> {
        // A process that is able but not usable has no task and still no free lane.
        if let Some(stuck) = machines(self.participants(step).filter(|o| o.is_stuck || o.demand.is_able)) {
            return self.blocked(
                format!("attempts that were cancelled but have not returned hold the resources of {stuck}"),
                "Restart those processes, and make the tasks return when `save` or `check` fails.",
            );
        }
        let why = match self.needs.as_str() {
            "" => "every process that has reached this stage runs it with a concurrency of 0".into(),
            needs => format!("no process that has reached this stage has {needs}"),
        };
        self.blocked(
            why,
            "Start a machine that can run these tasks, or check why it has not reached the stage.",
        )
    }

    /// Nothing distinguishes a task that destroys machines from one that is too long for their lifetime.
    fn endless_losses(&self) -> Option<StageObstacle> {
        if self.extension.quiet_ms < MIN_STALL_MS {
            return None;
        }
        self.history.iter().find_map(|(task, history)| {
            let suspicion = history.suspicion.as_ref().filter(|s| s.extension.losses >= MAX_TASK_LOSSES)?;
            if self.holders.values().any(|holder| suspicion.is_outlived(holder.age(*task))) {
                return None;
            }
            self.blocked(
                format!("task {task} has lost {} processes without saving progress", suspicion.extension.losses),
                "Make the task call `save`, or use machines that last longer. If it runs out of memory, lower \
                 the stage's concurrency.",
            )
        })
    }

    /// The number of attempts bounds this wait, but many attempts with their timeouts and backoffs take hours.
    fn failing_attempts(&self, step: &Step<'_>) -> Option<StageObstacle> {
        let series = self.extension.failing.filter(|it| it.attempts > 1 && it.elapsed_ms >= FAILING_MS)?;
        self.participants(step).next()?;
        let (task, _) = self.history.iter().find(|(_, history)| history.errors > 0)?;
        let mut ages = self.holders.values().flat_map(|holder| holder.running.values());
        ages.all(|age| *age < well_past_ms(series.longest_ms)).then(|| StageObstacle {
            kind: BlockerKind::SlowTask,
            stage: self.name.clone(),
            why: format!("all recent attempts have failed or timed out, and task {task} is being retried"),
            advice: "Remove the cause of the errors, which `standin tasks` shows, or raise the stage's `timeout`.",
        })
    }

    /// Saved progress excuses a crash, but it may differ only in something like a timestamp.
    fn crash_loop(&self, step: &Step<'_>) -> Option<StageObstacle> {
        let why = self.history.iter().find_map(|(task, history)| {
            let is_younger = |limit| self.holders.values().all(|holder| holder.age(*task) < limit);
            let quick = history.deaths_in_series(step.now);
            let HistoryExtension { futile_deaths, futile_age_ms, .. } = history.extension;
            // The time of the last death is lost when the scheduler moves, so the attempt's age ends a series too.
            if quick >= MAX_TASK_LOSSES && is_younger(SERIES_GAP) {
                return Some(format!("task {task} has lost {quick} processes in quick succession"));
            }
            let well_past = Duration::from_millis(well_past_ms(futile_age_ms));
            (futile_deaths >= MAX_TASK_LOSSES && is_younger(well_past)).then(|| {
                format!(
                    "task {task} has lost {futile_deaths} processes, and saves only when an attempt starts"
                )
            })
        })?;
        Some(StageObstacle {
            kind: BlockerKind::SlowTask,
            stage: self.name.clone(),
            why,
            advice: "Check whether the task aborts or runs out of memory, and whether its saved progress advances.",
        })
    }

    fn slow_task(&self) -> Option<StageObstacle> {
        let usual = self.extension.longest_step_ms;
        let limit = usual.map_or(FIRST_STALL_MS, stall_limit_ms);
        let quiet_ms = self.extension.quiet_ms.saturating_sub(self.quiet_before_fraction_ms);
        if self.has_timeout || quiet_ms < limit {
            return None;
        }
        let tasks =
            self.holders.values().flat_map(|holder| holder.tasks.iter().map(move |task| (task, holder)));
        let (task, holder) = tasks.max_by_key(|(task, holder)| holder.age(*task))?;
        let quiet = holder.age(task).min(Duration::from_millis(quiet_ms));
        (quiet >= Duration::from_millis(limit)).then(|| StageObstacle {
            kind: BlockerKind::SlowTask,
            stage: self.name.clone(),
            why: format!(
                "task {task} on {} has shown no progress for over {} minutes",
                holder.node,
                limit / 60_000
            ),
            advice: "If the task hangs, restart that process. If it is only long, make it call `save` or \
                     `report_progress`, or set the stage's `timeout`.",
        })
    }

    pub(super) fn note_failure(&mut self, task: u32) {
        let age_ms = self.holders.values().find_map(|holder| holder.running.get(&task).copied());
        let series = self.extension.failing.get_or_insert_default();
        series.attempts = series.attempts.saturating_add(1);
        series.longest_ms = series.longest_ms.max(age_ms.unwrap_or(0));
    }

    /// A rising fraction shows that a task does not hang. Unlike saved progress, it does not outlast the attempt.
    pub(super) fn note_fractions(&mut self, process: Incarnation, fractions: &BTreeMap<u32, TaskFraction>) {
        let earlier = |task| self.offers.get(&process)?.fractions.get(task).map(|it| it.millionths);
        if fractions.iter().any(|(task, fraction)| fraction.millionths > earlier(task).unwrap_or(0)) {
            self.quiet_before_fraction_ms = self.extension.quiet_ms;
        }
    }

    /// A task has saved progress or finished, after running for `step_ms` without either.
    pub(super) fn note_progress(&mut self, step_ms: u64) {
        self.extension.failing = None;
        self.quiet_before_fraction_ms = 0;
        // An earlier attempt that hung says nothing about the length of a step. Ages lag by one report.
        let oldest_ms = self.holders.values().flat_map(|holder| holder.running.values()).max();
        let quiet_ms = std::mem::take(&mut self.extension.quiet_ms);
        let step_ms = step_ms.max(quiet_ms.min(oldest_ms.map_or(quiet_ms, |ms| well_past_ms(*ms))));
        self.extension.longest_step_ms = self.extension.longest_step_ms.max(Some(step_ms));
    }
}
