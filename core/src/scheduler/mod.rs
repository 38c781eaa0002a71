//! Decides which process runs which task. Pure: no I/O, clock or randomness. docs/internals/tasks.md has the design.
//!
//! The scheduler holds metadata only. A task is a number, and every process has the inputs. Each input is one method
//! call with a [`Step`], which carries the time and the cluster's members in, and the effects out.

mod assign;
mod chores;
mod cluster;
mod concurrent;
mod deaths;
mod declared;
#[cfg(feature = "golden")]
pub mod golden;
mod history;
mod journal;
mod log;
mod machines;
pub mod messages;
mod obstacles;
mod parking;
mod programs;
mod progress;
mod reclaim;
mod rounds;
mod runs;
mod stage;
mod task_set;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use self::assign::NEARBY_WINDOW;
pub use self::chores::{ChoreReceipt, TaskChore};
pub use self::cluster::{MemberViews, Presence, ProcessView};
pub use self::concurrent::{
    ConcurrentStarts, MAX_CONCURRENT_NAMES, MAX_LOOP_DEPTH, NameUses, StartContext, StreamItem, note_use,
};
pub use self::declared::log_of_parked;
use self::declared::{InterruptedAttempts, run_of};
use self::journal::{AttemptNotes, COMPACTION_STAGES, TaskJournal, note_of};
use self::machines::{MachineHealth, MachineThrottle};
use self::messages::{
    AwaitTasks, FailedAttempt, ReadStage, StageNews, StageSpec, SyncTasks, TaskOrders, ValueRef,
};
pub use self::parking::{decision_of_parked, parked_generation};
pub use self::programs::ProgramSet;
use self::programs::RetriedFailures;
pub use self::rounds::{
    FINAL_ROUND, IMPLIED_ROUND, LoopRounds, OUTCOME_STAGE, outermost_loop, title_of_round,
};
use self::runs::RestoredWork;
use self::stage::{Offer, Stage};
pub use self::task_set::TaskSet;
use crate::canary::{Mistake, made};
use crate::clock::{Mono, millis};
use crate::id::{Incarnation, NodeId};
use crate::report::AttemptOutcome;
use crate::util::extension::extension;

/// The interval between calls of [`Scheduler::tick`] while the scheduler [is active](Scheduler::is_active).
pub const TICK: Duration = Duration::from_millis(100);
/// After a longer gap between ticks, the scheduler itself was paused and could not hear from anybody.
const LONGEST_TICK: Duration = Duration::from_secs(2);

/// The [order](Scheduler::finish_order) of a stage that has no outcome yet.
pub const UNDECIDED: u64 = u64::MAX;

/// A process of the cluster, in one of its lives.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Worker {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// The environment and the effects of one input.
pub struct Step<'a> {
    pub now: Mono,
    /// The age of the oldest change that is not durable. The replies to later reports may still be held.
    pub unsaved_for: Duration,
    pub cluster: &'a MemberViews,
    /// Whether the value store has the archive of the stage with this key.
    pub is_archived: &'a dyn Fn(&str) -> bool,
    /// Replies must wait until the state is durable.
    pub needs_checkpoint: bool,
    pub notices: Vec<Notice>,
}

impl<'a> Step<'a> {
    pub fn new(now: Mono, cluster: &'a MemberViews, is_archived: &'a dyn Fn(&str) -> bool) -> Self {
        Self {
            now,
            unsaved_for: Duration::ZERO,
            cluster,
            is_archived,
            needs_checkpoint: false,
            notices: vec![],
        }
    }
}

/// Something to log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    Interrupted { stage: String, tasks: TaskSet, node: NodeId },
    Suspect { stage: String, task: u32, machines: String },
    Crowded { stage: String, tasks: TaskSet },
    Failed { stage: String, task: u32, why: String },
    Paused { node: NodeId, pause: Duration },
    Blocked { stage: String, why: String },
    Reused { tasks: u64 },
    Retried { stage: String, tasks: TaskSet, program: u64 },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduler {
    stages: BTreeMap<String, Stage>,
    rounds: LoopRounds,
    /// The number of times that the outcome of a stage was decided.
    finishes: u64,
    /// Stages that were archived or discarded, and their tasks.
    earlier_stages: u64,
    earlier_tasks: u64,
    /// The number of times that a process was lost during a stage, since they were last forgotten.
    #[serde(rename = "unexplained_deaths")]
    deaths: u64,
    presumed_dead: BTreeSet<Incarnation>,
    garbage: Vec<ValueRef>,
    needs_sweep: bool,
    /// The programs that have contributed to any stage.
    programs: ProgramSet,
    /// By the key of the stage, which may be archived.
    retried: BTreeMap<String, RetriedFailures>,
    #[serde(default, skip_serializing_if = "SchedulerExtension::is_empty")]
    extension: SchedulerExtension,
    #[serde(skip)]
    sweep_at: Mono,
    #[serde(skip)]
    delete_at: Mono,
    /// The rounds at the last sweep of each loop.
    #[serde(skip)]
    swept: LoopRounds,
    /// Whether the log has reached level 7, so that all members understand its chores and parked stages.
    #[serde(skip)]
    pub keeps_values_on_disk: bool,
    /// The stages that have returned from parking, and when each last had a waiting reader but no workers.
    #[serde(skip)]
    only_read: BTreeMap<String, Mono>,
    #[serde(skip)]
    health: BTreeMap<Incarnation, MachineHealth>,
    /// When the scheduler was last restored or paused. Timeouts count from then at the earliest.
    #[serde(skip)]
    resumed_at: Mono,
    #[serde(skip)]
    ticked_at: Mono,
    #[serde(skip)]
    has_logged_retry_wait: bool,
    /// The process that decides what each new stage inherits, and since when.
    #[serde(skip)]
    deciders: BTreeMap<String, (Incarnation, Mono)>,
}

extension! {
    /// The fields that release ca39c9c does not know.
    struct SchedulerExtension {
        throttles: Vec<MachineThrottle>,
        /// The log index at which the last death was noticed.
        last_death_index: u64,
        /// The working time until the deaths are forgotten.
        death_memory_ms: u64,
        journal: TaskJournal,
        /// Set from a restore until it is known whether all processes were restarted.
        restored: RestoredWork,
        /// The number of tasks that were done when that last happened.
        reused_tasks: u64,
        /// The numbers of results that this run's stages have inherited, and that needed several attempts.
        inherited_tasks: u64,
        repeated_tasks: u64,
        /// The number of failed tasks in the stages that `earlier_stages` counts.
        earlier_failures: u64,
        /// The stages that may have values of interrupted attempts, and the time until those can be deleted.
        orphans_due_ms: BTreeMap<String, u64>,
        /// The newest run with declared parameters, and the attempts that the end of the previous one has interrupted.
        run: u64,
        interrupted: BTreeMap<String, InterruptedAttempts>,
    }
}

fn family_of(key: &str) -> String {
    let name = key.rsplit('/').next().unwrap_or(key);
    name.split('.').next().unwrap_or(name).to_owned()
}

impl Stage {
    /// Completes a stage that was decoded.
    fn restore(&mut self, key: &str, now: Mono) {
        for history in self.history.values_mut() {
            let waited_ms = history.suspicion.as_ref().map_or(0, |s| s.extension.presumed_ms);
            history.died_at = now - Duration::from_millis(waited_ms);
            // Release ca39c9c records no evidence, so the task needs a spare machine, but has no strikes.
            if let Some(suspicion) = history.suspicion.as_mut().filter(|s| s.extension.is_empty()) {
                suspicion.extension.losses = suspicion.deaths.len() as u32;
            }
        }
        self.family = family_of(key);
    }
}

impl Scheduler {
    /// The state was read from a checkpoint.
    pub fn restore(&mut self, now: Mono) {
        (self.resumed_at, self.ticked_at) = (now, now);
        self.note_restored_work();
        self.stages.iter_mut().for_each(|(key, stage)| stage.restore(key, now));
    }

    pub fn is_active(&self) -> bool {
        self.needs_sweep
            || !self.garbage.is_empty()
            || self.extension.orphans_due_ms.values().any(|ms| *ms > 0)
            || !self.extension.restored.is_empty()
            || self.stages.values().any(Stage::is_active)
    }

    /// Whether decisions depend on [`ProcessView::is_expendable`], which is expensive to compute.
    pub fn has_suspects(&self) -> bool {
        self.stages
            .values()
            .flat_map(|stage| stage.history.values())
            .any(|history| history.suspicion.is_some())
    }

    pub fn current_round(&self, id: &str, is_archived: &dyn Fn(&str) -> bool) -> u64 {
        self.rounds.current_or_implied(id, is_archived)
    }

    pub fn decisions(&self) -> u64 {
        self.finishes
    }

    /// How many stages had an outcome before this one, or [`UNDECIDED`], if it exists and is not archived.
    pub fn finish_order(&self, key: &str) -> Option<u64> {
        Some(self.stages.get(key)?.decided.unwrap_or(UNDECIDED))
    }

    /// Finds or creates the stage. An error is the reply for a reader, or nothing if the request must wait.
    fn open(&mut self, spec: &StageSpec, step: &mut Step<'_>) -> Result<&mut Stage, Option<Box<StageNews>>> {
        if self.has_outdated_failure(spec)
            || self.is_from_ended_run(spec.worker.incarnation, &spec.handled)
            || self.is_closed(&spec.key)
        {
            return Err(Some(Box::new(StageNews::Outdated)));
        }
        for key in &spec.handled {
            self.mark_handled(key);
        }
        if !self.stages.contains_key(&spec.key) {
            // Only `open_declared` knows what such a stage inherits.
            let unopened = || run_of(&spec.key).map(|_| StageNews::Outdated);
            if let Some(news) = self.find_elsewhere(&spec.key, step).or_else(unopened) {
                return Err(Some(Box::new(news)));
            }
            self.enter_round(&spec.key, step);
        }
        let (process, is_new_run) = (spec.worker.incarnation.0, self.starts_new_run(spec, step).ok_or(None)?);
        let new = || Stage { family: family_of(&spec.key), ..Stage::new(spec, step.cluster.index) };
        let stage = self.stages.entry(spec.key.clone()).or_insert_with(new);
        let is_site_current = step.cluster.runs(stage.header.site_of, spec.program);
        if stage.header.conflicts(spec, is_site_current) {
            return Err(Some(Box::new(StageNews::Conflict(stage.header.clone()))));
        }
        if !is_site_current {
            (stage.header.site, stage.header.site_of) = (spec.site, spec.worker.incarnation);
        }
        stage.header.overlaps |= spec.overlaps;
        if is_new_run {
            self.start_new_run(spec);
        }
        self.note_concurrent_starts(spec);
        let stage = self.stages.get_mut(&spec.key).ok_or(None)?;
        // No process may receive a failure before it durably belongs to that failure's run.
        stage.has_changed |= stage.has_retryable_failures() && process > stage.failures_seen_at;
        stage.failures_seen_at = stage.failures_seen_at.max(process);
        (stage.retry, stage.fails_in_order) = (spec.retry, spec.fails_in_order);
        stage.ends_at_failure = spec.extension.ends_at_failure;
        stage.max_crashes = spec.extension.max_crashes;
        stage.has_timeout = spec.extension.has_timeout;
        stage.needs.clone_from(&spec.needs);
        self.retry_on_newer_program(spec, step);
        self.stages.get_mut(&spec.key).ok_or(None)
    }

    /// What has become of a stage that is not in the state, unless it is new.
    fn find_elsewhere(&self, key: &str, step: &Step<'_>) -> Option<StageNews> {
        let discarded = self.rounds.enclosing(key, step.is_archived).discarded(key).map(StageNews::Discarded);
        discarded
            .or_else(|| (step.is_archived)(key).then_some(StageNews::Archived))
            .or_else(|| parked_generation(key, step.is_archived).map(StageNews::Parked))
    }

    /// Discards the stages of rounds that the stage with this key supersedes.
    fn enter_round(&mut self, key: &str, step: &Step<'_>) {
        if self.rounds.enter(key, step.is_archived) {
            self.discard_old_rounds();
        }
    }

    fn discard_old_rounds(&mut self) {
        self.needs_sweep = true;
        self.retried.retain(|key, _| self.rounds.discarded(key).is_none());
        let discarded = self.stages.extract_if(.., |key, _| self.rounds.discarded(key).is_some());
        Vec::from_iter(discarded).iter().for_each(|(_, stage)| self.count_earlier(stage));
    }

    fn finish_if_complete(&mut self, key: &str) {
        let Some(stage) = self.stages.get_mut(key).filter(|stage| stage.finished.is_none()) else { return };
        let decides = stage.decided.is_none() && (stage.is_complete() || stage.has_deciding_failure());
        if decides {
            (stage.decided, stage.has_changed) = (Some(self.finishes), true);
            self.finishes += 1;
        }
        if stage.is_complete() {
            (stage.finished, stage.has_changed) = (stage.decided, true);
            stage.offers.clear();
            if stage.failures == 0 && self.rounds.finish(key) {
                self.discard_old_rounds();
            }
        }
        if decides && self.finishes.is_multiple_of(COMPACTION_STAGES) {
            let is_past = |other: &str| other != key && self.stages.get(other).is_none_or(Stage::is_final);
            self.extension.journal.compact(is_past);
        }
    }

    /// Handles a process's report. Returns nothing if the process must send it again.
    pub fn sync(&mut self, sync: SyncTasks, step: &mut Step<'_>) -> Option<TaskOrders> {
        let (key, worker, program) = (sync.spec.key.clone(), sync.spec.worker.clone(), sync.spec.program);
        if step.cluster.is_lost(worker.incarnation) {
            return None;
        }
        self.acquit(worker.incarnation);
        self.announce_reuse(step);
        let mut revoked = sync.held.clone();
        let known = self.stages.get(&key).map(|stage| stage.held_by(worker.incarnation)).unwrap_or_default();
        if !revoked.without(&known).is_empty() {
            self.expect_orphans(&key);
        }
        let stage = match self.open(&sync.spec, step) {
            Ok(stage) => stage,
            // The process's reader resolves a conflict, or ends the stage there.
            Err(refusal) if matches!(refusal.as_deref(), None | Some(StageNews::Conflict(_))) => return None,
            // The reader brings it back, unless the process has left the stage.
            Err(Some(news)) if matches!(*news, StageNews::Parked(_)) && !sync.spec.extension.is_closing => {
                return None;
            }
            Err(_) => return Some(TaskOrders { revoked, is_over: true, ..TaskOrders::default() }),
        };
        if stage.offers.get(&worker.incarnation).is_some_and(|offer| offer.sequence >= sync.sequence) {
            return None;
        }
        let running = BTreeMap::from_iter(sync.running.iter().copied());
        self.apply(sync, step);
        self.finish_if_complete(&key);
        let selection = self.select(self.stages.get(&key)?, worker.incarnation, u32::MAX, step);
        let stage = self.stages.get_mut(&key)?;
        revoked.remove_all(&stage.held_by(worker.incarnation));
        let resumed: Vec<_> =
            selection.again.iter().map(|task| stage.resume(*task, &worker, self.deaths)).collect();
        stage.grant(&worker, &selection.fresh);
        let assigned: TaskSet = selection.again.into_iter().chain(selection.fresh.iter()).collect();
        if let Some(holder) = stage.holders.get_mut(&worker.incarnation) {
            (holder.running, holder.seen_at) = (running, step.cluster.index.max(worker.incarnation.0));
            holder.program = program;
            holder.running.retain(|task, _| !revoked.contains(*task));
            if let Some(offer) = stage.offers.get_mut(&worker.incarnation) {
                holder.running.extend(assigned.iter().take(offer.demand.idle as usize).map(|task| (task, 0)));
                offer.demand.idle = offer.demand.idle.saturating_sub(assigned.count());
            }
        }
        let is_over = stage.finished.is_some();
        if is_over {
            stage.offers.clear();
        }
        // A task that kills the scheduler's own process must not erase the record of its assignment. Other new
        // assignments need no checkpoint: after a rollback, their holder reports them again.
        let is_at_risk = !selection.fresh.is_empty() && worker.incarnation == step.cluster.host;
        step.needs_checkpoint |= is_at_risk || !resumed.is_empty();
        Some(TaskOrders { revoked, resumed, fresh: selection.fresh, is_over })
    }

    fn apply(&mut self, sync: SyncTasks, step: &mut Step<'_>) {
        let Some(stage) = self.stages.get_mut(&sync.spec.key) else { return };
        let mut held = stage.reconcile(&sync, &mut self.extension.journal);
        let SyncTasks {
            spec: StageSpec { worker, key, program, extension, .. },
            sequence,
            unsaved_ms,
            updates,
            demand,
            ..
        } = sync;
        let (process, node) = (worker.incarnation, worker.node);
        stage.note_fractions(process, &extension.fractions);
        stage.offers.insert(
            process,
            Offer {
                node: node.clone(),
                sequence,
                heard_at: step.now,
                answered_at: step.now,
                demand,
                is_closing: extension.is_closing,
                is_stuck: extension.is_stuck,
                hung: extension.hung,
                nearby: extension.nearby,
                fractions: extension.fractions,
                unsaved_ms,
                program,
            },
        );
        // The reply acknowledges these, even if an earlier copy of this message has already applied them.
        let are_saves_durable =
            updates.saves.iter().all(|(task, progress)| stage.is_later_version(*task, progress));
        step.needs_checkpoint |=
            !(are_saves_durable && updates.results.is_empty() && updates.errors.is_empty());
        // Only a task's last save counts. Applying an earlier one again would make the last one garbage.
        let (mut saved, mut has_saved, logged) = (BTreeSet::new(), false, stage.log.end());
        for (task, progress) in updates.saves.into_iter().rev() {
            let is_current = saved.insert(task) && held.contains(task);
            has_saved |= is_current;
            self.garbage.extend(stage.save(task, progress, is_current.then_some(process)));
        }
        let journal = &mut self.extension.journal;
        let notes: AttemptNotes = updates.notes.into_iter().map(|note| (note.task, note)).collect();
        let has_succeeded = !updates.results.is_empty();
        if has_succeeded {
            self.health.remove(&process);
            let repeated = updates.results.iter().filter(|record| stage.is_repeated(record.0));
            self.extension.repeated_tasks += repeated.count() as u64;
            stage.complete(updates.results, &mut self.garbage);
            journal.record_results(&key, stage, logged, &node, &notes);
            held = stage.held_by(process);
        }
        if has_saved || stage.log.end() > logged {
            stage.log.programs.insert(program);
            self.programs.insert(program);
        }
        let mut pause = None;
        let is_current = |error: &FailedAttempt| held.remove(error.task) || made(Mistake::StaleErrorCounted);
        for error in updates.errors.into_iter().filter(is_current) {
            if !error.is_permanent && !has_succeeded {
                let health = self.health.entry(process).or_default();
                pause = pause.or(health.count_failure(error.task, step.now));
            }
            let note = note_of(&notes, error.task, &error.why);
            if let Some(history) = stage.history.get_mut(&error.task) {
                history.count_survival(Duration::from_millis(note.took_ms));
            }
            stage.count_error(error, &node, program, step);
            journal.record(&key, stage, &node, AttemptOutcome::Failed, &note);
        }
        let released = held.common(&updates.released.into_iter().collect());
        let stopped = Vec::from_iter(notes.values().filter(|note| released.contains(note.task)));
        // The history tells the next attempt that it is not the first.
        stopped.iter().for_each(|note| _ = stage.history.entry(note.task).or_default());
        stage.release(&released);
        for note in stopped {
            journal.record(&key, stage, &node, AttemptOutcome::Stopped, note);
        }
        for task in released.iter().filter(|_| made(Mistake::ReleaseCountsAsError)) {
            stage.count_error(
                FailedAttempt { task, why: "released".into(), is_permanent: false, detail: String::new() },
                &node,
                program,
                step,
            );
        }
        if let Some(pause) = pause
            && self.stages.get(&key).is_some_and(|stage| self.is_paused(stage, process, step))
        {
            step.notices.push(Notice::Paused { node, pause });
        }
    }

    /// Whether a process that waits for tasks should report again. Retries are considered only if `is_thorough`.
    pub fn has_work(&self, wait: &AwaitTasks, is_thorough: bool, step: &Step<'_>) -> bool {
        let Some(stage) = self.stages.get(&wait.key).filter(|s| s.offers.contains_key(&wait.process)) else {
            return true;
        };
        (is_thorough || !stage.fresh.is_empty()) && {
            let selection = self.select(stage, wait.process, 1, step);
            !selection.again.is_empty() || !selection.fresh.is_empty()
        }
    }

    /// Answers a reader. Returns nothing if the reader should wait, unless it `is_impatient`.
    pub fn read(&mut self, read: &ReadStage, is_impatient: bool, step: &mut Step<'_>) -> Option<StageNews> {
        // The process stops listing these stages once it has a reply.
        step.needs_checkpoint |= !read.spec.handled.is_empty();
        match self.open(&read.spec, step) {
            Ok(stage) => stage.extend(read.cursor, read.known),
            Err(refusal) => return refusal.map(|news| *news),
        }
        self.finish_if_complete(&read.spec.key);
        let stage = self.stages.get(&read.spec.key)?;
        (is_impatient || self.has_news(read)).then(|| {
            let slice = stage.log.slice(read.cursor, &stage.header, stage.finished);
            // No process may see a result that a failure can still replace with another.
            step.needs_checkpoint |=
                stage.has_changed && (!slice.records.is_empty() || slice.finished.is_some());
            StageNews::Log(slice)
        })
    }

    /// Whether [`Scheduler::read`] has an answer for a waiting reader.
    pub fn has_news(&self, read: &ReadStage) -> bool {
        let has_news =
            |stage: &Stage| stage.finished.is_some() || stage.log.has_news(read.cursor, read.is_eager);
        self.stages.get(&read.spec.key).is_none_or(has_news)
    }

    /// Time has passed, and members may have changed.
    pub fn tick(&mut self, step: &mut Step<'_>) {
        let mut passed = step.now.since(std::mem::replace(&mut self.ticked_at, step.now));
        if passed > LONGEST_TICK {
            (self.resumed_at, passed) = (step.now, TICK);
        }
        self.health.retain(|process, _| step.cluster.presence(*process) != Presence::Gone);
        self.relax_throttles(passed, step);
        self.extension.orphans_due_ms.values_mut().for_each(|ms| *ms = ms.saturating_sub(millis(passed)));
        self.announce_reuse(step);
        self.extend_runs(passed, step);
        self.forget_deaths(passed, step);
        let loads = self.note_deaths(step);
        let unfinished = self.stages.iter().filter(|(_, stage)| stage.finished.is_none());
        for key in Vec::from_iter(unfinished.map(|(key, _)| key.clone())) {
            let Some(mut stage) = self.stages.remove(&key) else { continue };
            if !stage.holders.is_empty() {
                stage.active_ms += millis(passed);
                stage.extension.quiet_ms += millis(passed);
            }
            if let Some(series) = &mut stage.extension.failing {
                series.elapsed_ms = series.elapsed_ms.saturating_add(millis(passed));
            }
            self.recall(&key, &mut stage, &loads, step);
            self.stages.insert(key.clone(), stage);
            self.finish_if_complete(&key);
            self.warn_if_blocked(&key, step);
        }
    }
}
