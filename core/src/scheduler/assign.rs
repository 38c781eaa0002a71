//! Which waiting tasks a process may take.
//!
//! A task that needs fewer neighbours waits for the emptiest process, which meanwhile gets no new tasks of that stage.
//! After two crashes, it gets none of other stages either, unless its running tasks take so long that they may be
//! waiting.
//!
//! Among the next 128 tasks, a process first gets those whose input values are mostly on its own disk.

use std::time::Duration;

use crate::clock::millis;
use crate::id::Incarnation;
use crate::scheduler::history::{Suspicion, TaskHistory};
use crate::scheduler::obstacles::stall_limit_ms;
use crate::scheduler::stage::{Offer, Stage, TaskHolder};
use crate::scheduler::{Scheduler, Step, TaskSet};

/// No new tasks start while this many wait for a retry. This bounds the state when every task fails.
const MAX_RETRIES_WAITING: u32 = 4096;
/// The maximum number of tasks in one reply.
const MAX_ASSIGNED: u32 = 4096;
/// A task that is near its data may start before at most this many earlier ones.
pub const NEARBY_WINDOW: u32 = 128;
/// After its backoff, a retry waits this long for a better machine that is busy, unless it could fail its task.
const BUSY_WAIT: Duration = Duration::from_secs(5);

/// The tasks to assign.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) again: Vec<u32>,
    pub(super) fresh: TaskSet,
    /// The tasks for which the process must first finish others.
    awaiting_room: Vec<u32>,
}

type ProcessOffer<'a> = (Incarnation, &'a Offer);

impl Stage {
    /// The processes that can run this stage's tasks.
    pub(super) fn able<'a>(&'a self, step: &'a Step<'_>) -> impl Iterator<Item = ProcessOffer<'a>> {
        let offers = self.offers.iter().map(|(process, offer)| (*process, offer));
        offers.filter(|(process, offer)| offer.demand.is_able && step.cluster.is_up(*process))
    }

    /// Up to `count` tasks that have never run. Among the next ones, a process gets those that are near their data.
    fn fresh_for(&self, offer: &Offer, count: u32) -> TaskSet {
        let known = offer.demand.known;
        if offer.nearby.is_empty() {
            return self.fresh.lowest(count, known);
        }
        let window_end = self.fresh.iter().next().unwrap_or(0).saturating_add(NEARBY_WINDOW);
        let mut tasks = self.fresh.common(&offer.nearby).lowest(count, known.min(window_end));
        tasks.add_all(&self.fresh.without(&tasks).lowest(count - tasks.count(), known));
        tasks
    }

    /// Whether processes can run this stage's tasks, but the cluster should lose none of them.
    pub(super) fn lacks_spare(&self, step: &Step<'_>) -> bool {
        let has_spare = self.able(step).any(|(process, _)| step.cluster.can_risk(process));
        self.able(step).next().is_some() && (!has_spare || step.cluster.is_depleted())
    }

    /// The assigned tasks that have yet to outlive their earlier crashes, each with its process.
    fn assigned_suspects(&self) -> impl Iterator<Item = (Incarnation, &Suspicion)> {
        self.history.iter().filter_map(|(task, history)| {
            let (suspicion, process) = (history.crashed()?, history.last?);
            let holder = self.holders.get(&process).filter(|holder| holder.tasks.contains(*task))?;
            (!suspicion.is_outlived(holder.age(*task))).then_some((process, suspicion))
        })
    }
}

impl Scheduler {
    /// The number of a process's tasks, in all stages.
    pub(super) fn load(&self, process: Incarnation) -> u32 {
        self.stages.values().filter_map(|stage| stage.holders.get(&process)).map(|h| h.tasks.count()).sum()
    }

    /// The processes that can take a task now, or when one of their tasks ends.
    pub(super) fn usable<'a>(
        &'a self,
        stage: &'a Stage,
        step: &'a Step<'_>,
    ) -> impl Iterator<Item = ProcessOffer<'a>> {
        stage.able(step).filter(|(process, offer)| offer.demand.idle > 0 || self.load(*process) > 0)
    }

    /// Chooses at most `limit` waiting tasks for a process.
    pub(super) fn select(
        &self,
        stage: &Stage,
        process: Incarnation,
        limit: u32,
        step: &Step<'_>,
    ) -> Selection {
        let mut selection = self.select_within(stage, process, limit, step);
        let mut others = self.stages.values().filter(|other| !std::ptr::eq(*other, stage));
        if !selection.fresh.is_empty() && others.any(|other| self.is_reserved_by(other, process, step)) {
            selection.fresh = TaskSet::default();
        }
        selection
    }

    /// Whether other stages must leave a process to a task of this stage that has crashed repeatedly.
    fn is_reserved_by(&self, stage: &Stage, process: Incarnation, step: &Step<'_>) -> bool {
        let suspect =
            |task| stage.history.get(&task).filter(|h| h.crashed().is_some_and(|s| s.extension.crashes >= 2));
        if stage.again.iter().all(|task| suspect(task).is_none()) {
            return false;
        }
        let Selection { again, awaiting_room, .. } = self.select_within(stage, process, u32::MAX, step);
        let mut waiting = awaiting_room.into_iter().filter_map(suspect);
        again.into_iter().any(|task| suspect(task).is_some())
            || waiting.any(|history| !self.waits_in_vain(stage, history, process, step))
    }

    /// Chooses tasks without regard to those that wait in other stages.
    fn select_within(&self, stage: &Stage, process: Incarnation, limit: u32, step: &Step<'_>) -> Selection {
        let may_start_fresh = !stage.fresh.is_empty() && stage.again.count() < MAX_RETRIES_WAITING;
        if !may_start_fresh && stage.again.is_empty() {
            return Selection::default();
        }
        // Another crash of the scheduler's process would restart the wait for the verdict.
        if process == step.cluster.host && stage.again.iter().any(|task| self.is_culprit(stage, task, step)) {
            return Selection::default();
        }
        let rivals =
            Vec::from_iter(self.usable(stage, step).filter(|(p, _)| !self.is_paused(stage, *p, step)));
        let Some((_, offer)) = rivals.iter().find(|(rival, _)| *rival == process) else {
            return Selection::default();
        };
        let (mut load, mut has_prime_suspect) = (self.load(process), false);
        let mut max_load = load.saturating_add(self.wanted(stage, (process, offer), step).min(limit));
        for (holder, suspicion) in self.stages.values().flat_map(Stage::assigned_suspects) {
            has_prime_suspect |= suspicion.is_prime_suspect();
            if holder == process {
                max_load = max_load.min(suspicion.extension.max_load);
            }
        }
        let mut again = vec![];
        let mut awaiting_room = vec![];
        for (task, history) in stage.again.iter().filter_map(|task| Some((task, stage.history.get(&task)?))) {
            if load >= max_load {
                break;
            }
            let is_prime_suspect = history.crashed().is_some_and(Suspicion::is_prime_suspect);
            // Another hung attempt would take resources from the tasks that have not run yet.
            let goes_last = may_start_fresh && stage.hangs_in(task).is_some();
            if step.now < history.not_before || goes_last || (is_prime_suspect && has_prime_suspect) {
                continue;
            }
            let places = self.places(stage, task, history, &rivals, step);
            if !places.contains(&process) || self.is_culprit(stage, task, step) {
                continue;
            }
            let is_emptiest = || places.iter().min_by_key(|place| self.load(**place)) == Some(&process);
            // A task that has crashed alone would only take its new neighbours with it.
            let may_share = history.crashed().is_some_and(|suspicion| suspicion.extension.strikes < 2);
            let is_overdue =
                || may_share && again.is_empty() && self.waits_in_vain(stage, history, process, step);
            if history.tolerates(load, step.now) || (is_overdue() && is_emptiest()) {
                again.push(task);
                load += 1;
                has_prime_suspect |= is_prime_suspect;
                max_load = history.crashed().map_or(max_load, |s| max_load.min(s.extension.max_load));
            } else if is_emptiest() {
                awaiting_room.push(task);
                max_load = 0;
            }
        }
        let room = if may_start_fresh { max_load.saturating_sub(load) } else { 0 };
        Selection { again, fresh: stage.fresh_for(offer, room), awaiting_room }
    }

    /// Whether a process makes no room for a task, perhaps because its tasks wait for one that has not started.
    fn waits_in_vain(
        &self,
        stage: &Stage,
        history: &TaskHistory,
        process: Incarnation,
        step: &Step<'_>,
    ) -> bool {
        let is_outlasted = |holder: &TaskHolder, of: &Stage, task| {
            let died_after = of.history.get(&task).and_then(TaskHistory::crashed).map(|s| s.longest_ms);
            let usual_ms = died_after.max(stage.extension.longest_step_ms).unwrap_or(0);
            millis(holder.age(task).min(step.now.since(history.died_at))) >= stall_limit_ms(usual_ms)
        };
        let mut holders = self.stages.values().filter_map(|of| Some((of.holders.get(&process)?, of)));
        holders.all(|(holder, of)| holder.tasks.iter().all(|task| is_outlasted(holder, of, task)))
    }

    fn wanted(&self, stage: &Stage, (process, offer): ProcessOffer<'_>, step: &Step<'_>) -> u32 {
        // Queues shrink towards the end of a stage, so that no process is left with all remaining tasks.
        let share = (stage.fresh.count() + stage.again.count()) / (stage.able(step).count() as u32).max(1);
        // Without a queue, tiny tasks would be slower by orders of magnitude.
        let throttle = self.throttled_to(&offer.node, stage).filter(|_| offer.demand.ahead == 0);
        let most = throttle.map_or(u32::MAX, |limit| limit.saturating_sub(stage.held_by(process).count()));
        offer.demand.idle.saturating_add(offer.demand.ahead.min(share)).min(most).min(MAX_ASSIGNED)
    }

    /// The best processes for a task's next attempt.
    fn places(
        &self,
        stage: &Stage,
        task: u32,
        history: &TaskHistory,
        rivals: &[ProcessOffer<'_>],
        step: &Step<'_>,
    ) -> Vec<Incarnation> {
        let is_early = step.now < history.not_before + BUSY_WAIT;
        let is_at_stake = (history.errors > 0 && history.attempts_left(stage.retry.attempts) <= 1)
            || history.crashed().is_some_and(Suspicion::is_prime_suspect);
        let needs_spare = history.needs_spare(step.now);
        let allowed = rivals.iter().filter(|(process, offer)| {
            // A newer process that has just opened the stage needs a moment to ask for tasks.
            let awaits_newer = is_early && offer.program < history.oldest_program;
            task < offer.demand.known
                && !awaits_newer
                && (!needs_spare || self.is_spare_for(stage, task, *process, step))
        });
        // Lower is better.
        let rank = |(process, offer): &ProcessOffer<'_>| {
            let failures = (!history.failed_on.is_empty()).then(|| {
                let is_too_busy = offer.demand.idle == 0 && !is_early && !is_at_stake;
                let failed_there = history.failed_on.iter().position(|node| *node == offer.node);
                (self.is_broken(*process), is_too_busy, failed_there, self.health.contains_key(process))
            });
            let is_free_non_voter = || !step.cluster.votes(*process) && self.load(*process) == 0;
            (offer.program < history.oldest_program, failures, needs_spare && !is_free_non_voter())
        };
        let best = allowed.clone().map(rank).min();
        allowed.filter(|rival| Some(rank(rival)) == best).map(|(process, _)| *process).collect()
    }
}
