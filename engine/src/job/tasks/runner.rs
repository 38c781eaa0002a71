//! Exchanges one stage's tasks with the scheduler: asks for them, renews the lease on them, and reports their outcomes.

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use crate::clock::{Mono, millis};
use crate::job::scheduler::TICK;
use crate::job::scheduler::messages::{
    Assignment, AwaitTasks, Payload, SyncTasks, TaskDemand, TaskOrders, TaskUpdates,
};
use crate::job::scheduler_actor::ask;
use crate::job::tasks::attempt::Cancellation;
use crate::job::tasks::lanes::{AttemptEnd, EndedAttempt, QueuedTask, TaskLanes};
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::publish::{self, AttemptUpdate, AttemptUpdates};
use crate::job::{JobError, values};
use crate::lock::lock;

/// The interval between reports of a process that has tasks, and of one that has none.
const REPORT_INTERVAL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// How often running tasks are examined for new progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Short tasks are queued for this much time ahead, or for four round trips to the scheduler if that is longer.
const QUEUE_TIME: Duration = Duration::from_millis(100);
/// The maximum number of queued tasks, and the factor by which the queue may exceed the last batch.
const QUEUE_LENGTH: (u32, u32) = (1024, 8);
/// The length of the queue from the start, if the same code had short tasks in its last stage.
const INITIAL_QUEUE: u32 = 16;
/// The number of batches of results that are stored concurrently.
const PUBLICATIONS_IN_FLIGHT: usize = 3;
/// A process takes no more tasks of a stage while this many of its threads ignore their timeouts.
const MAX_ABANDONED: usize = 256;
/// How long a process tries to flush progress and return its tasks when it leaves a stage, in addition to a long
/// grace period.
const CLOSE_DEADLINE: Duration = Duration::from_secs(15);

enum RunnerEvent {
    Synced {
        orders: Option<TaskOrders>,
        took: Duration,
    },
    /// The scheduler has tasks for this process.
    Called,
    Saved(AttemptUpdates),
    /// An attempt no longer waits for the effects of its calls.
    Confirmed(EndedAttempt),
    /// The updates, and the number of bytes that they no longer hold back.
    Published(AttemptUpdates, usize),
}

#[derive(Clone, Copy)]
struct HeldTask {
    fence: u32,
    grant: u64,
}

struct StageRunner {
    stage: Arc<ActiveStage>,
    lanes: Arc<TaskLanes>,
    /// The tasks that the scheduler attributes to this process, until it has acknowledged their outcomes.
    held: BTreeMap<u32, HeldTask>,
    /// Attempts that have ended and are not yet being published.
    ended: Vec<EndedAttempt>,
    publications: usize,
    unsent: TaskUpdates,
    /// The updates of the report that is in flight.
    sent: Option<TaskUpdates>,
    sequence: u64,
    reported: Option<(TaskDemand, Mono)>,
    round_trip: Duration,
    /// The attempts that have ended since the last report, and their total duration.
    recent: (u32, Duration),
    ahead: u32,
    is_awaiting: bool,
    is_closing: bool,
    /// Whether there is nothing more to tell the scheduler.
    is_over: bool,
    /// Set while the scheduler says that the stage is finished.
    recheck_at: Option<Mono>,
    events: FuturesUnordered<BoxFuture<'static, Result<RunnerEvent, JobError>>>,
}

/// Runs tasks until `dropped` completes or the peer leaves. `changed` signals new inputs.
pub(super) async fn run(
    stage: Arc<ActiveStage>,
    changed: Arc<Notify>,
    dropped: oneshot::Receiver<()>,
) -> Result<(), JobError> {
    // A departure waits for as long as this receiver exists.
    let mut is_leaving = stage.peer.shared.is_leaving.subscribe();
    let mut runner = StageRunner {
        lanes: TaskLanes::new(stage.clone(), changed),
        stage: stage.clone(),
        held: BTreeMap::new(),
        ended: vec![],
        publications: 0,
        unsent: TaskUpdates::default(),
        sent: None,
        sequence: 0,
        reported: None,
        round_trip: Duration::ZERO,
        recent: (0, Duration::ZERO),
        ahead: if stage.memory.had_short_tasks(stage.plan.family()) { INITIAL_QUEUE } else { 0 },
        is_awaiting: false,
        is_closing: false,
        is_over: false,
        recheck_at: None,
        events: FuturesUnordered::new(),
    };
    let work = async {
        // Tasks must not see an actor without the effects of the calls that their loop's step has made before.
        if let Some(calls) = &stage.plan.step_calls
            && calls.confirm().await.is_err()
        {
            // The step is about to be dropped and repeated.
            std::future::pending::<()>().await;
        }
        runner.work().await
    };
    let outcome = tokio::select! {
        biased;
        _ = dropped => Ok(()),
        () = is_leaving.wait_for(|is_leaving| *is_leaving).map(drop) => Ok(()),
        () = stage.peer.shared.own.stopped() => Ok(()),
        outcome = work => outcome,
    };
    runner.is_closing = true;
    // After an error, the only thing left to do is to cancel the running attempts.
    runner.is_over |= outcome.is_err() || stage.peer.shared.own.is_stopped();
    let expired = async {
        sleep(CLOSE_DEADLINE).await;
        // Read only now, because a signal reaches the runner before the departure has started.
        sleep(stage.grace().extension()).await;
    };
    tokio::select! {
        biased;
        _ = runner.work() => {}
        () = expired => {}
    }
    outcome
}

impl Drop for StageRunner {
    /// The runtime may end while threads still run tasks.
    fn drop(&mut self) {
        let (now, mut table) = (self.now(), self.lanes.table());
        table.queue.clear();
        table.running().for_each(|attempt| attempt.cancel(Cancellation::Closing, now));
    }
}

impl StageRunner {
    fn now(&self) -> Mono {
        self.stage.peer.shared.own.now()
    }

    /// Returns when this process is closing and has returned all its tasks.
    async fn work(&mut self) -> Result<(), JobError> {
        let (changed, mut resources) = (self.lanes.changed.clone(), self.stage.resources.changes());
        loop {
            let (started, deadline) = (self.now(), self.lanes.enforce_deadlines(self.is_closing));
            self.trim_queue();
            self.lanes.fill();
            if self.is_over {
                self.events.clear();
                if self.lanes.table().busy() == 0 {
                    return Ok(());
                }
            } else {
                self.publish();
                // Completes whatever needs no network, so that it joins the next report.
                while let Some(event) = self.events.next().now_or_never().flatten() {
                    self.handle(event?);
                    self.lanes.changed.notify_one();
                }
                if self.report() {
                    self.is_over = true;
                    continue;
                }
            }
            let is_idle = self.held.is_empty() && self.recheck_at.is_none();
            let interval = if is_idle { REPORT_INTERVAL.1 } else { PROGRESS_INTERVAL };
            let now = self.now();
            let settling = self.ended.iter().map(EndedAttempt::settles_at).filter(|at| *at > started);
            let pause = settling.chain(deadline).min().map_or(interval, |at| at.since(now).min(interval));
            tokio::select! {
                biased;
                Some(event) = self.events.next() => self.handle(event?),
                () = changed.notified() => {}
                _ = resources.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    fn queue_time(&self) -> Duration {
        QUEUE_TIME.max(self.round_trip * 4)
    }

    /// Gives back queued tasks that wait behind long ones, so that idle processes can take them.
    fn trim_queue(&mut self) {
        let (now, limit, mut table) = (self.now(), self.queue_time() * 2, self.lanes.table());
        let is_stale = table.queue.front().is_some_and(|first| now.since(first.since) >= limit);
        if is_stale || self.is_closing {
            // Lanes that have just closed get a task first: this process may only have been paused.
            let kept =
                if self.is_closing || table.is_backlogged() { 0 } else { self.free_lanes(table.busy()) };
            let kept = kept.min(table.queue.len());
            self.unsent.released.extend(table.queue.drain(kept..).map(|queued| queued.assignment.task));
            (self.ahead, self.recent) = (0, (0, Duration::ZERO));
        }
    }

    fn free_lanes(&self, busy: usize) -> usize {
        self.lanes
            .concurrency
            .saturating_sub(busy)
            .min(self.stage.resources.available(&self.stage.plan.needs))
    }

    /// Starts to store new progress and the outcomes of attempts.
    fn publish(&mut self) {
        let (now, mut table) = (self.now(), self.lanes.table());
        for attempt in table.running() {
            if let Some(progress) = publish::take_progress(attempt, now) {
                let saved = publish::progress(attempt.clone(), progress);
                self.events.push(saved.map(|updates| updates.map(RunnerEvent::Saved)).boxed());
            }
        }
        for ended in table.ended.drain(..) {
            // A failure counts as a long task: a broken machine must not fail a whole queue.
            let took = if matches!(ended.end, AttemptEnd::Done(_)) { ended.took } else { Duration::MAX };
            self.recent = (self.recent.0 + 1, self.recent.1.saturating_add(took));
            if publish::depends_on_calls(&ended) {
                let confirmed = publish::confirm_calls(self.stage.clone(), ended);
                self.events.push(confirmed.map(|ended| Ok(RunnerEvent::Confirmed(ended))).boxed());
            } else {
                self.ended.push(ended);
            }
        }
        drop(table);
        // Outcomes are reported together anyway, and larger batches need fewer values.
        if self.publications >= PUBLICATIONS_IN_FLIGHT || self.ended.is_empty() {
            return;
        }
        let is_leaving = *self.stage.peer.shared.is_leaving.borrow();
        let is_ready = |ended: &mut EndedAttempt| {
            if is_leaving {
                ended.end = AttemptEnd::Stopped;
            }
            (is_leaving || now >= ended.settles_at()) && !publish::is_sending_progress(&ended.attempt)
        };
        let ready = Vec::from_iter(self.ended.extract_if(.., is_ready));
        if !ready.is_empty() {
            let bytes = ready.iter().map(|ended| ended.bytes).sum();
            let published = publish::ended(self.stage.clone(), ready);
            self.events.push(published.map(move |all| Ok(RunnerEvent::Published(all?, bytes))).boxed());
            self.publications += 1;
        }
    }

    fn demand(&mut self) -> TaskDemand {
        let mut table = self.lanes.table();
        let abandoned = table.abandoned();
        let is_stuck =
            abandoned >= MAX_ABANDONED || (abandoned > 0 && table.busy() + self.free_lanes(0) == 0);
        let is_able = self.lanes.concurrency > 0 && !self.is_closing && !is_stuck;
        let known = self.stage.plan.inputs.count();
        if !is_able || table.is_backlogged() {
            return TaskDemand { is_able, known, idle: 0, ahead: 0 };
        }
        if self.recent.0 > 0 {
            let work = self.queue_time().as_secs_f64() * self.lanes.concurrency as f64;
            let fitting = work * f64::from(self.recent.0) / self.recent.1.as_secs_f64().max(1e-9);
            let most = self.recent.0.saturating_mul(QUEUE_LENGTH.1).max(self.ahead).min(QUEUE_LENGTH.0);
            self.ahead = (fitting as u32).min(most);
            self.stage.memory.note_short_tasks(self.stage.plan.family(), fitting >= INITIAL_QUEUE.into());
        }
        let (free, queued) = (self.free_lanes(table.busy()), table.queue.len());
        let idle = u32::try_from(free.saturating_sub(queued)).unwrap_or(u32::MAX);
        // The estimate is out of date if a running task already takes longer than the whole queue should.
        let now = self.now();
        let is_slow = table.running().any(|attempt| now.since(attempt.started) >= self.queue_time());
        let ahead =
            if is_slow || free + table.busy() == 0 { 0 } else { self.ahead.saturating_sub(queued as u32) };
        TaskDemand { is_able, known, idle, ahead }
    }

    /// Sends a report if one is due. Returns whether this process is closing and has nothing left to report.
    fn report(&mut self) -> bool {
        if self.sent.is_some() {
            return false;
        }
        let (now, demand) = (self.now(), self.demand());
        match self.recheck_at {
            Some(_) if self.is_closing => return true,
            Some(at) if now < at => return false,
            Some(_) => self.reported = None,
            None => {}
        }
        let has_tasks = !self.held.is_empty();
        let is_due = !self.unsent.is_empty()
            || self.reported.is_none_or(|(before, at)| {
                let interval = if has_tasks { REPORT_INTERVAL.0 } else { REPORT_INTERVAL.1 };
                let can_do_more =
                    demand.idle > before.idle || (demand.idle > 0 && demand.known > before.known);
                now.since(at) >= interval || can_do_more || demand.is_able != before.is_able
            });
        if is_due {
            self.sync(demand, now);
        } else if self.is_closing {
            return !has_tasks;
        } else if demand.idle > 0 && !self.is_awaiting {
            let (stage, key) = (self.stage.clone(), self.stage.plan.name.key.clone());
            let wait = AwaitTasks { key, process: stage.worker.incarnation };
            self.events.push(
                async move { Ok(ask(&stage.peer, &wait).await.map(|()| RunnerEvent::Called)?) }.boxed(),
            );
            self.is_awaiting = true;
        }
        false
    }

    fn sync(&mut self, demand: TaskDemand, now: Mono) {
        let (mut running, mut unsaved) = (vec![], Duration::ZERO);
        for attempt in self.lanes.table().running().filter(|a| self.holds(a.task(), a.grant)) {
            running.push((attempt.task(), millis(now.since(attempt.started))));
            unsaved += now.since(lock(&attempt.data).sent.unwrap_or(attempt.started));
        }
        // Based on the clock, so that it also exceeds those of an earlier runner of this stage in this process.
        self.sequence = now.0.max(self.sequence + 1);
        let updates = std::mem::take(&mut self.unsent);
        let fences = self.held.iter().filter(|(_, held)| held.fence > 0);
        let sync = SyncTasks {
            spec: self.stage.spec(),
            sequence: self.sequence,
            held: self.held.keys().copied().collect(),
            fences: fences.map(|(task, held)| (*task, held.fence)).collect(),
            running,
            unsaved_ms: millis(unsaved),
            updates: updates.clone(),
            demand,
        };
        (self.sent, self.reported, self.recent) = (Some(updates), Some((demand, now)), (0, Duration::ZERO));
        let peer = self.stage.peer.clone();
        let call = async move {
            let orders = ask(&peer, &sync).await?;
            if orders.is_none() {
                sleep(TICK).await;
            }
            Ok(RunnerEvent::Synced { orders, took: peer.shared.own.now().since(now) })
        };
        self.events.push(call.boxed());
    }

    fn holds(&self, task: u32, grant: u64) -> bool {
        self.held.get(&task).is_some_and(|held| held.grant == grant)
    }

    fn handle(&mut self, event: RunnerEvent) {
        match event {
            RunnerEvent::Called => (self.is_awaiting, self.reported) = (false, None),
            RunnerEvent::Confirmed(ended) => self.ended.push(ended),
            RunnerEvent::Saved(updates) => self.queue_updates(updates),
            RunnerEvent::Published(updates, bytes) => {
                self.lanes.table().pending_bytes -= bytes;
                self.publications -= 1;
                self.queue_updates(updates);
            }
            RunnerEvent::Synced { orders: Some(orders), took } => {
                // An outage says nothing about the usual round trip.
                (self.sent, self.round_trip) = (None, took.min(PROGRESS_INTERVAL));
                self.obey(orders);
            }
            RunnerEvent::Synced { orders: None, .. } => {
                let newer = std::mem::replace(&mut self.unsent, self.sent.take().unwrap_or_default());
                newer.saves.into_iter().for_each(|(task, progress)| self.queue_save(task, progress));
                self.unsent.results.extend(newer.results);
                self.unsent.errors.extend(newer.errors);
                self.unsent.released.extend(newer.released);
                self.reported = None;
            }
        }
    }

    fn queue_updates(&mut self, updates: AttemptUpdates) {
        for (attempt, update) in updates {
            let is_held = self.holds(attempt.task(), attempt.grant);
            match update {
                AttemptUpdate::Done(record) => self.unsent.results.push(record),
                AttemptUpdate::Saved(progress) if is_held => self.queue_save(attempt.task(), progress),
                AttemptUpdate::Saved(progress) => self.discard(progress),
                AttemptUpdate::Failed(error) if is_held => self.unsent.errors.push(error),
                AttemptUpdate::Stopped if is_held => self.unsent.released.push(attempt.task()),
                AttemptUpdate::Failed(_) | AttemptUpdate::Stopped => {}
            }
        }
    }

    /// Keeps only a task's newest inline progress, so that an outage does not grow the report. The scheduler deletes
    /// stored progress that is superseded.
    fn queue_save(&mut self, task: u32, progress: Payload) {
        self.unsent.saves.retain(|(other, older)| *other != task || matches!(older, Payload::Stored(_)));
        self.unsent.saves.push((task, progress));
    }

    /// Deletes progress of which the scheduler will never hear.
    fn discard(&self, progress: Payload) {
        if let Payload::Stored(value) = progress {
            let peer = self.stage.peer.clone();
            self.stage.peer.shared.actors.spawn(async move { drop(values::delete(&peer, &[value]).await) });
        }
    }

    fn obey(&mut self, TaskOrders { revoked, resumed, fresh, is_over }: TaskOrders) {
        let (now, grant) = (self.now(), self.sequence);
        self.stage.memory.has_joined_open_stage.fetch_or(!is_over, std::sync::atomic::Ordering::Relaxed);
        self.recheck_at = is_over.then_some(now + REPORT_INTERVAL.0);
        self.held.retain(|task, _| !revoked.contains(*task));
        self.unsent.errors.retain(|error| !revoked.contains(error.task));
        self.unsent.released.retain(|task| !revoked.contains(*task));
        for (_, progress) in
            Vec::from_iter(self.unsent.saves.extract_if(.., |(task, _)| revoked.contains(*task)))
        {
            self.discard(progress);
        }
        let mut table = self.lanes.table();
        table.queue.retain(|queued| !revoked.contains(queued.assignment.task));
        let cancelled = table.running().filter(|attempt| revoked.contains(attempt.task()));
        cancelled.for_each(|attempt| attempt.cancel(Cancellation::Revoked, now));
        let before = table.queue.len();
        let fresh = fresh.iter().map(|task| Assignment { task, ..Assignment::default() });
        for assignment in resumed.into_iter().chain(fresh) {
            self.held.insert(assignment.task, HeldTask { fence: assignment.fence, grant });
            table.queue.push_back(QueuedTask { assignment, grant, since: now });
        }
        if let Some((demand, _)) = &mut self.reported {
            demand.idle = demand.idle.saturating_sub((table.queue.len() - before) as u32);
        }
    }
}
