//! The runner's decisions, without I/O: which tasks this process holds, how many more it wants, when it publishes
//! their outcomes, and when it reports to the scheduler.

pub mod events;
mod prefetch;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::events::{
    AttemptId, AttemptUpdate, LaneLoad, PendingOutcome, ProcessLoad, RunnerEffect, RunnerInput, RunnerReport,
};
use self::prefetch::TaskPrefetch;
use crate::clock::{Mono, millis};
use crate::scheduler::messages::{Assignment, AttemptNote, Payload, TaskDemand, TaskOrders, TaskUpdates};

/// The interval between reports of a process that has tasks. A report renews its lease on them.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between reports of a process that has none.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// How often running tasks are examined for new progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// While many tasks are queued, results are reported at most this often, because each report costs a checkpoint.
const RESULT_INTERVAL: Duration = Duration::from_millis(25);
/// The queue has many tasks if it has this number, and half of the desired length.
const MANY_TASKS: usize = 16;
/// The number of batches of results that are stored concurrently.
const PUBLICATIONS_IN_FLIGHT: usize = 3;
/// A process takes no more tasks of a stage while this many of its threads ignore their timeouts.
const MAX_ABANDONED: usize = 256;
/// The number of errors in one report that are sent in full. The scheduler could not keep more.
const WHOLE_ERRORS: usize = 16;
/// Results accumulate while the scheduler is away, and must still fit into a message.
const REPORT_BYTES: usize = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunnerPhase {
    Working,
    /// It takes no more tasks, and returns those that it holds.
    Closing,
    /// It has nothing more to tell the scheduler.
    Closed,
}

struct HeldTask {
    fence: u32,
    grant: u64,
    /// The attempt's age in the last acknowledged report that had progress of it.
    saved_at_ms: Option<u64>,
}

struct ReportInFlight {
    /// The ages of the attempts whose progress it has.
    saving: Vec<(u32, u64)>,
    updates: TaskUpdates,
    sent_at: Mono,
    asks_for_tasks: bool,
}

#[derive(Clone, Copy)]
struct ReportedDemand {
    /// Without the lanes that the reply has filled.
    demand: TaskDemand,
    at: Mono,
}

/// The state of the conversation with the scheduler.
#[derive(Default)]
struct ReportState {
    unsent: TaskUpdates,
    in_flight: Option<ReportInFlight>,
    sequence: u64,
    /// Without it, a report is due.
    last: Option<ReportedDemand>,
    is_awaiting_tasks: bool,
    /// Set while the scheduler says that the stage is finished, which a failure can still roll back.
    recheck_at: Option<Mono>,
}

pub struct StageRunner<A> {
    phase: RunnerPhase,
    concurrency: usize,
    /// The tasks that the scheduler attributes to this process, until it has acknowledged their outcomes.
    held: BTreeMap<u32, HeldTask>,
    /// The attempts whose progress is being stored. Their outcomes must not overtake it.
    saving: BTreeSet<AttemptId>,
    unpublished: Vec<PendingOutcome<A>>,
    /// The last time at which this process was known not to be leaving.
    stayed_until: Mono,
    publications_in_flight: usize,
    reports: ReportState,
    prefetch: TaskPrefetch,
    /// When tasks were returned for lack of a lane, unless the scheduler has been asked for tasks since.
    returned_at: Option<Mono>,
}

type RunnerEffects<A> = Vec<RunnerEffect<A>>;

impl<A> StageRunner<A> {
    pub fn new(concurrency: usize, had_short_tasks: bool) -> Self {
        Self {
            phase: RunnerPhase::Working,
            concurrency,
            held: BTreeMap::new(),
            saving: BTreeSet::new(),
            unpublished: vec![],
            stayed_until: Mono::default(),
            publications_in_flight: 0,
            reports: ReportState::default(),
            prefetch: TaskPrefetch::new(had_short_tasks),
            returned_at: None,
        }
    }

    pub fn step(&mut self, now: Mono, input: RunnerInput<A>) -> RunnerEffects<A> {
        let mut effects = vec![];
        match input {
            RunnerInput::CheckQueue(lanes) => effects.extend(self.trim_queue(now, lanes)),
            RunnerInput::CheckOutcomes { is_leaving } => self.publish(now, is_leaving, &mut effects),
            RunnerInput::CheckReport(load) => self.check_report(now, &load, &mut effects),
            RunnerInput::Dequeued(tasks) => {
                self.returned_at = (!tasks.is_empty()).then_some(now).or(self.returned_at);
                self.reports.unsent.released.extend(tasks);
            }
            RunnerInput::Ended { took, is_success } => self.prefetch.note_attempt(took, is_success),
            RunnerInput::Confirmed(outcome) => self.queue_outcome(outcome),
            RunnerInput::SaveStarted(id) => _ = self.saving.insert(id),
            RunnerInput::SaveEnded(id) => _ = self.saving.remove(&id),
            RunnerInput::Updated(id, update) => self.queue_update(id, update, &mut effects),
            RunnerInput::Published => self.publications_in_flight -= 1,
            RunnerInput::Replied(Some(orders)) => self.obey(now, orders, &mut effects),
            RunnerInput::Replied(None) => {
                self.returned_at = None;
                self.reports.requeue();
            }
            RunnerInput::TasksAvailable => {
                self.reports.is_awaiting_tasks = false;
                self.reports.last = None;
            }
            RunnerInput::Close => {
                self.phase = RunnerPhase::Closing;
                // Without another report, the scheduler would keep showing the stage as blocked.
                self.reports.last.take_if(|last| !last.demand.is_able);
            }
            RunnerInput::Abort => self.phase = RunnerPhase::Closed,
        }
        effects
    }

    /// Whether running attempts should stop.
    pub fn is_closing(&self) -> bool {
        self.phase != RunnerPhase::Working
    }

    pub fn is_closed(&self) -> bool {
        self.phase == RunnerPhase::Closed
    }

    /// Whether this stage keeps its turn for a lane, although it has returned the tasks that waited for one.
    pub fn awaits_lane(&self) -> bool {
        self.returned_at.is_some() && !self.is_closing()
    }

    /// Whether [`RunnerInput::CheckReport`] can have an effect. At most one report is in flight.
    pub fn can_report(&self) -> bool {
        self.reports.in_flight.is_none() && !self.is_closed()
    }

    /// When to repeat the checks that began at `checked_at`, if nothing happens before.
    pub fn next_check(&self, checked_at: Mono, now: Mono) -> Mono {
        let is_idle = self.held.is_empty() && self.reports.recheck_at.is_none() && !self.awaits_lane();
        let latest = now + if is_idle { IDLE_INTERVAL } else { PROGRESS_INTERVAL };
        let settling = self.unpublished.iter().map(|outcome| outcome.settles_at);
        let results_due = self.reports.last.filter(|_| self.can_report() && !self.reports.unsent.is_empty());
        settling
            .chain(results_due.map(|last| last.at + RESULT_INTERVAL))
            .filter(|at| *at > checked_at)
            .fold(latest, Mono::min)
    }

    fn holds(&self, id: AttemptId) -> bool {
        self.held.get(&id.task).is_some_and(|held| held.grant == id.grant)
    }

    fn free_lanes(&self, lanes: LaneLoad) -> usize {
        self.concurrency.saturating_sub(lanes.busy).min(lanes.available)
    }

    /// Gives back queued tasks that wait behind long ones, so that idle processes can take them.
    fn trim_queue(&mut self, now: Mono, lanes: LaneLoad) -> Option<RunnerEffect<A>> {
        let is_stale =
            lanes.queued_since.is_some_and(|since| now.since(since) >= self.prefetch.queue_time() * 2);
        (is_stale || self.is_closing()).then(|| {
            self.prefetch.reset();
            // Lanes that have just closed get a task first: this process may only have been paused.
            let keep = if self.is_closing() || lanes.is_backlogged { 0 } else { self.free_lanes(lanes) };
            RunnerEffect::TrimQueue { keep }
        })
    }

    /// An outcome can make the program end, so it must not overtake one that would then be void.
    fn queue_outcome(&mut self, mut outcome: PendingOutcome<A>) {
        if let Some(earlier) = self.unpublished.last() {
            outcome.settles_at = outcome.settles_at.max(earlier.settles_at);
        }
        self.unpublished.push(outcome);
    }

    /// The signal that makes a process leave may also have killed its tasks' subprocesses, so it voids the outcomes
    /// that had not settled before.
    fn publish(&mut self, now: Mono, is_leaving: bool, effects: &mut RunnerEffects<A>) {
        if !is_leaving {
            self.stayed_until = now;
        }
        // Outcomes are reported together anyway, and larger batches need fewer values.
        if self.publications_in_flight >= PUBLICATIONS_IN_FLIGHT {
            return;
        }
        let ready = self.unpublished.extract_if(.., |outcome| {
            (is_leaving || now >= outcome.settles_at) && !self.saving.contains(&outcome.id)
        });
        let (void, settled): (Vec<_>, Vec<_>) =
            ready.partition(|outcome| is_leaving && outcome.settles_at >= self.stayed_until);
        for (outcomes, are_void) in [(settled, false), (void, true)] {
            if !outcomes.is_empty() {
                self.publications_in_flight += 1;
                let attempts = outcomes.into_iter().map(|outcome| outcome.attempt).collect();
                effects.push(RunnerEffect::Publish { attempts, are_void });
            }
        }
    }

    fn demand(&mut self, now: Mono, load: &ProcessLoad, effects: &mut RunnerEffects<A>) -> TaskDemand {
        let ProcessLoad { lanes, abandoned, known, .. } = *load;
        // Only an assignment shows that tasks wait, and that the stage should compete with others for a lane.
        let probes = lanes.is_contended && self.returned_at.is_none_or(|at| now.since(at) >= IDLE_INTERVAL);
        let free = self.free_lanes(lanes).max(probes.into());
        let has_no_lane = lanes.busy + free == 0;
        let is_stuck = abandoned >= MAX_ABANDONED || lanes.is_exhausted;
        let is_able = self.concurrency > 0 && !self.is_closing() && !is_stuck;
        if !is_able || lanes.is_backlogged {
            self.returned_at = None;
            return TaskDemand { is_able, known, idle: 0, ahead: 0 };
        }
        effects.extend(self.prefetch.adapt(self.concurrency).map(RunnerEffect::NoteShortTasks));
        let idle = u32::try_from(free.saturating_sub(lanes.queued)).unwrap_or(u32::MAX);
        // The estimate is out of date if a running task already takes longer than the whole queue should.
        let is_slow =
            load.running.iter().any(|attempt| now.since(attempt.started) >= self.prefetch.queue_time());
        let wanted = if is_slow || has_no_lane { 0 } else { self.prefetch.length };
        TaskDemand { is_able, known, idle, ahead: wanted.saturating_sub(lanes.queued as u32) }
    }

    fn check_report(&mut self, now: Mono, load: &ProcessLoad, effects: &mut RunnerEffects<A>) {
        if !self.can_report() {
            return;
        }
        let demand = self.demand(now, load, effects);
        let (is_due, is_finished) =
            (self.is_report_due(now, demand, load.lanes.queued), self.reports.recheck_at.is_some());
        if self.is_closing() && (is_finished || (!is_due && self.held.is_empty())) {
            self.phase = RunnerPhase::Closed;
        } else if is_due {
            effects.push(RunnerEffect::Report(self.start_report(now, load, demand)));
        } else if demand.idle > 0 && !is_finished && !self.reports.is_awaiting_tasks {
            self.reports.is_awaiting_tasks = true;
            effects.push(RunnerEffect::AwaitTasks);
        }
    }

    fn is_report_due(&self, now: Mono, demand: TaskDemand, queued: usize) -> bool {
        if let Some(at) = self.reports.recheck_at {
            return now >= at;
        }
        let Some(ReportedDemand { demand: before, at }) = self.reports.last else { return true };
        let interval = if self.held.is_empty() { IDLE_INTERVAL } else { BUSY_INTERVAL };
        let can_do_more = demand.idle > before.idle || (demand.idle > 0 && demand.known > before.known);
        let TaskUpdates { saves, errors, released, .. } = &self.reports.unsent;
        let has_only_results = saves.is_empty() && errors.is_empty() && released.is_empty();
        let is_gathering = queued >= MANY_TASKS.max(demand.ahead as usize) && now.since(at) < RESULT_INTERVAL;
        !(self.reports.unsent.is_empty() || (has_only_results && is_gathering))
            || now.since(at) >= interval
            || can_do_more
            || demand.is_able != before.is_able
    }

    fn start_report(&mut self, now: Mono, load: &ProcessLoad, demand: TaskDemand) -> RunnerReport {
        let updates = self.reports.take_updates();
        // Based on the clock, so that it also exceeds those of an earlier runner of this stage in this process.
        self.reports.sequence = now.0.max(self.reports.sequence + 1);
        let running = Vec::from_iter(load.running.iter().filter(|attempt| self.holds(attempt.id)));
        let ages = Vec::from_iter(
            running.iter().map(|attempt| (attempt.id.task, millis(now.since(attempt.started)))),
        );
        let unsaved: Duration = running.iter().map(|attempt| now.since(attempt.unsaved_since)).sum();
        let saved = BTreeSet::from_iter(updates.saves.iter().map(|(task, _)| *task));
        let saving = ages.iter().copied().filter(|(task, _)| saved.contains(task)).collect();
        self.reports.in_flight = Some(ReportInFlight {
            saving,
            updates: updates.clone(),
            sent_at: now,
            asks_for_tasks: demand.idle > 0,
        });
        self.reports.last = Some(ReportedDemand { demand, at: now });
        self.prefetch.start_batch();
        let fences = self.held.iter().filter(|(_, held)| held.fence > 0);
        RunnerReport {
            sequence: self.reports.sequence,
            held: self.held.keys().copied().collect(),
            fences: fences.map(|(task, held)| (*task, held.fence)).collect(),
            running: ages,
            saved_at: self.held.iter().filter_map(|(task, held)| Some((*task, held.saved_at_ms?))).collect(),
            unsaved_ms: millis(unsaved + load.unstored),
            updates,
            demand,
        }
    }

    /// A result counts even if its task was revoked, because it may still be the first.
    fn queue_update(&mut self, id: AttemptId, update: AttemptUpdate, effects: &mut RunnerEffects<A>) {
        let is_held = self.holds(id);
        match update {
            AttemptUpdate::Done(record) => self.reports.unsent.results.push(record),
            AttemptUpdate::Saved(progress) if is_held => self.reports.queue_save(id.task, progress),
            AttemptUpdate::Saved(progress) => effects.extend(discard(progress)),
            AttemptUpdate::Failed(error) if is_held => self.reports.unsent.errors.push(error),
            AttemptUpdate::Stopped if is_held => self.reports.unsent.released.push(id.task),
            AttemptUpdate::Noted(note) if is_held => self.reports.queue_note(note),
            AttemptUpdate::Noted(_) | AttemptUpdate::Failed(_) | AttemptUpdate::Stopped => {}
        }
    }

    fn obey(&mut self, now: Mono, orders: TaskOrders, effects: &mut RunnerEffects<A>) {
        let TaskOrders { revoked, resumed: mut assigned, fresh, is_over } = orders;
        let ReportState { unsent, in_flight, sequence: grant, last, recheck_at, .. } = &mut self.reports;
        if let Some(report) = in_flight.take() {
            for (task, age_ms) in &report.saving {
                self.held.get_mut(task).into_iter().for_each(|held| held.saved_at_ms = Some(*age_ms));
            }
            self.prefetch.note_round_trip(now.since(report.sent_at));
            self.returned_at.take_if(|_| is_over || (report.asks_for_tasks && unsent.released.is_empty()));
        }
        *recheck_at = is_over.then_some(now + BUSY_INTERVAL);
        effects.extend((!is_over).then_some(RunnerEffect::NoteOpenStage));

        self.held.retain(|task, _| !revoked.contains(*task));
        unsent.errors.retain(|error| !revoked.contains(error.task));
        unsent.notes.retain(|note| !revoked.contains(note.task));
        unsent.released.retain(|task| !revoked.contains(*task));
        let obsolete = unsent.saves.extract_if(.., |(task, _)| revoked.contains(*task));
        effects.extend(obsolete.filter_map(|(_, progress)| discard(progress)));

        assigned.extend(fresh.iter().map(|task| Assignment { task, ..Assignment::default() }));
        self.held.extend(
            assigned
                .iter()
                .map(|new| (new.task, HeldTask { fence: new.fence, grant: *grant, saved_at_ms: None })),
        );
        if let Some(ReportedDemand { demand, .. }) = last {
            demand.idle = demand.idle.saturating_sub(assigned.len() as u32);
        }
        effects.push(RunnerEffect::Reassign { revoked, assigned, grant: *grant });
    }
}

impl ReportState {
    /// Leaves the results that exceed [`REPORT_BYTES`] for the next report.
    fn take_updates(&mut self) -> TaskUpdates {
        let (mut updates, mut bytes) = (std::mem::take(&mut self.unsent), 0);
        let last = updates.results.iter().position(|record| {
            bytes += record.weight();
            bytes >= REPORT_BYTES
        });
        if let Some(last) = last {
            self.unsent.results = updates.results.split_off(last + 1);
        }
        updates
    }

    /// Keeps only a task's newest progress, so that an outage does not grow the report. Older progress that is a
    /// separate value stays, so that the scheduler deletes it.
    fn queue_save(&mut self, task: u32, progress: Payload) {
        let is_replaced = |older: &Payload| {
            matches!(older, Payload::Inline(_)) || older.compare_versions(&progress).is_some()
        };
        self.unsent.saves.retain(|(other, older)| *other != task || !is_replaced(older));
        self.unsent.saves.push((task, progress));
    }

    fn queue_note(&mut self, mut note: AttemptNote) {
        if self.unsent.errors.len() >= WHOLE_ERRORS {
            note.error = String::new();
        }
        self.unsent.notes.push(note);
    }

    /// Puts the updates of a refused report back in front of the newer ones.
    fn requeue(&mut self) {
        let refused = self.in_flight.take().map(|report| report.updates).unwrap_or_default();
        let newer = std::mem::replace(&mut self.unsent, refused);
        newer.saves.into_iter().for_each(|(task, progress)| self.queue_save(task, progress));
        self.unsent.results.extend(newer.results);
        newer.notes.into_iter().for_each(|note| self.queue_note(note));
        self.unsent.errors.extend(newer.errors);
        self.unsent.released.extend(newer.released);
        self.last = None;
    }
}

fn discard<A>(progress: Payload) -> Option<RunnerEffect<A>> {
    match progress {
        Payload::Stored(value) => Some(RunnerEffect::Delete(value)),
        // The scheduler may have recorded an earlier version, which the task's next attempt needs.
        Payload::Inline(_) | Payload::Versioned { .. } => None,
    }
}
