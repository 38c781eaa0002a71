//! Executes the tasks that this process was assigned. Each lane runs one task at a time from a shared queue.

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::actor::{begin_caught, poll_caught};
use crate::clock::Mono;
use crate::job::scheduler::TaskSet;
use crate::job::scheduler::messages::{Assignment, TaskFraction, ValueRef};
use crate::job::tasks::added_inputs::AddedInputs;
use crate::job::tasks::allocation::{LaneDemand, LaneLimit, LaneSupply, ShortageCause};
use crate::job::tasks::attempt::{Cancellation, TaskAttempt};
use crate::job::tasks::context::{ContextError, TaskError};
use crate::job::tasks::plan::{ActiveStage, TaskBody, TaskOutput};
use crate::job::tasks::priority;
use crate::job::tasks::resources::{ResourceLease, ResourceShare};
use crate::job::tasks::runner::{LaneLoad, ProcessLoad, RunningAttempt};
use crate::job::tasks::scope::IN_TASK;
use crate::job::{codec, values};
use crate::task::{is_simulated, run_detached, whole_panic_text};
use crate::util::lock::lock;

/// The outcome of a task that ran for at least the first duration is held back for at most the second.
const SETTLING: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(50));
/// No task starts while this many bytes of results are not yet durable.
const MAX_PENDING_BYTES: usize = 64 << 20;
/// The number of handles of one input that are fetched concurrently.
const FETCHES_IN_FLIGHT: usize = 8;

struct QueuedTask {
    assignment: Assignment,
    grant: u64,
    since: Mono,
}

pub(super) enum AttemptEnd {
    Done(Vec<u8>),
    Failed(TaskError),
    /// It was cancelled, which counts against nobody.
    Stopped,
}

pub(super) struct EndedAttempt {
    pub(super) attempt: Arc<TaskAttempt>,
    pub(super) end: AttemptEnd,
    /// Its share of [`LaneTable::pending_bytes`].
    pub(super) bytes: usize,
    /// Its share of [`LaneTable::pending_time`].
    pub(super) unsaved: Duration,
    pub(super) took: Duration,
}

impl EndedAttempt {
    /// When the outcome may be reported. A signal to the process group kills a task's subprocesses, and the task may
    /// notice that before this process notices the signal. Such an outcome must not count.
    pub(super) fn settles_at(&self) -> Mono {
        let delay = if self.took < SETTLING.0 { Duration::ZERO } else { (self.took / 20).min(SETTLING.1) };
        self.attempt.started + self.took + delay
    }
}

struct TaskLane {
    current: Option<Arc<TaskAttempt>>,
    resources: ResourceLease,
    task: Option<AbortHandle>,
    /// The number of the next lane, if this was the only one when its attempt started.
    alone_before: Option<u64>,
}

#[derive(Default)]
pub(super) struct LaneTable {
    queue: VecDeque<QueuedTask>,
    lanes: BTreeMap<u64, TaskLane>,
    next_lane: u64,
    pub(super) ended: Vec<EndedAttempt>,
    pub(super) pending_bytes: usize,
    /// The task time that would be repeated without the results that are not yet durable.
    pub(super) pending_time: Duration,
    /// Whether a last attempt is among the tasks that are queued, or that were returned for lack of a lane.
    has_last_attempt: bool,
    deadlines_checked_at: Mono,
}

impl LaneTable {
    pub(super) fn running(&self) -> impl Iterator<Item = &Arc<TaskAttempt>> {
        self.lanes.values().filter_map(|lane| lane.current.as_ref())
    }

    fn is_backlogged(&self) -> bool {
        self.pending_bytes >= MAX_PENDING_BYTES
    }
}

pub(super) struct TaskLanes {
    pub(super) stage: Arc<ActiveStage>,
    pub(super) concurrency: usize,
    pub(super) share: ResourceShare,
    key_prefix: Arc<str>,
    /// When this process begins to ask for tasks.
    opens_at: Mono,
    table: Mutex<LaneTable>,
    limit: Mutex<LaneLimit>,
    /// Wakes the runner.
    pub(super) changed: Arc<Notify>,
}

impl TaskLanes {
    pub(super) fn new(stage: Arc<ActiveStage>, changed: Arc<Notify>) -> Arc<Self> {
        let key_prefix = format!("{}/{}", stage.plan.name.key, stage.worker.incarnation.0).into();
        let concurrency = stage.concurrency();
        let share = stage.resources.join(stage.units(), concurrency, changed.clone());
        let opens_at = stage.peer.job_host().now() + stage.peer.job_host().start_delay();
        let (table, limit) = (Mutex::default(), LaneLimit::new(concurrency).into());
        Arc::new(Self { concurrency, share, stage, key_prefix, opens_at, table, limit, changed })
    }

    pub(super) fn table(&self) -> MutexGuard<'_, LaneTable> {
        lock(&self.table)
    }

    fn now(&self) -> Mono {
        self.stage.peer.job_host().now()
    }

    pub(super) fn load(&self) -> LaneLoad {
        self.load_of(&self.table())
    }

    fn load_of(&self, table: &LaneTable) -> LaneLoad {
        let LaneSupply { available, is_contended, is_exhausted } = self.share.supply();
        LaneLoad {
            busy: table.lanes.len(),
            available,
            is_contended,
            is_exhausted,
            queued: table.queue.len(),
            queued_since: table.queue.front().map(|first| first.since),
            is_backlogged: table.is_backlogged(),
        }
    }

    pub(super) fn process_load(&self) -> ProcessLoad {
        let (table, stalled) = (self.table(), self.stage.peer.job_host().stalled());
        let running = table.running().map(|attempt| RunningAttempt {
            id: attempt.id(),
            started: attempt.started + stalled.saturating_sub(attempt.stalled_before),
            unsaved_since: lock(&attempt.data).sent.unwrap_or(attempt.started),
        });
        let lanes = self.load_of(&table);
        ProcessLoad {
            lanes: if self.now() < self.opens_at {
                LaneLoad { available: 0, is_contended: false, ..lanes }
            } else {
                lanes
            },
            running: running.collect(),
            unstored: table.pending_time,
            abandoned: self.share.abandoned().len(),
            known: self.stage.plan.inputs.count(),
        }
    }

    pub(super) fn fractions(&self) -> BTreeMap<u32, TaskFraction> {
        let table = self.table();
        let current = table.running().filter(|attempt| attempt.cancellation().is_none());
        current
            .filter_map(|attempt| Some((attempt.task(), lock(&attempt.data).fraction?.estimate())))
            .collect()
    }

    pub(super) fn reassign(&self, revoked: &TaskSet, assigned: Vec<Assignment>, grant: u64) {
        let (now, mut table) = (self.now(), self.table());
        table.queue.retain(|queued| !revoked.contains(queued.assignment.task));
        let cancelled = table.running().filter(|attempt| revoked.contains(attempt.task()));
        cancelled.for_each(|attempt| attempt.cancel(Cancellation::Revoked, now));
        table.queue.extend(assigned.into_iter().map(|assignment| QueuedTask {
            assignment,
            grant,
            since: now,
        }));
    }

    /// Returns the tasks that it has removed.
    pub(super) fn trim_queue(&self, keep: usize) -> Vec<u32> {
        let queue = &mut self.table().queue;
        queue.drain(keep.min(queue.len())..).map(|queued| queued.assignment.task).collect()
    }

    pub(super) fn cancel_all(&self) {
        let (now, mut table) = (self.now(), self.table());
        table.queue.clear();
        self.share.leave();
        table.running().for_each(|attempt| attempt.cancel(Cancellation::Closing, now));
    }

    /// Opens lanes for queued tasks, as far as the concurrency limit and the resources allow.
    /// If the stage `awaits_lane`, the scheduler has further tasks for it.
    pub(super) fn fill(self: &Arc<Self>, awaits_lane: bool) {
        let mut table = self.table();
        if !table.queue.is_empty() || !awaits_lane {
            let errors_before_last = self.stage.plan.retry.attempts.saturating_sub(1).max(1);
            table.has_last_attempt =
                table.queue.iter().any(|queued| queued.assignment.errors >= errors_before_last);
        }
        let waiting = if awaits_lane { usize::MAX } else { table.queue.len() };
        let tasks = if table.is_backlogged() { 0 } else { waiting };
        let demand = LaneDemand { tasks, has_last_attempt: table.has_last_attempt };
        for resources in self.share.request(demand, table.queue.len()) {
            let id = table.next_lane;
            table.next_lane += 1;
            table.lanes.insert(id, TaskLane { current: None, resources, task: None, alone_before: None });
            let Some(first) = self.start_next(&mut table, id) else { return };
            let task = self.stage.peer.job_host().spawn(IN_TASK.scope((), self.clone().run_lane(id, first)));
            table.lanes.entry(id).and_modify(|lane| lane.task = Some(task.abort_handle()));
        }
    }

    /// Starts the next queued task on a lane, or closes the lane.
    fn start_next(&self, table: &mut LaneTable, id: u64) -> Option<Arc<TaskAttempt>> {
        let is_backlogged = table.is_backlogged();
        let alone_before = (table.lanes.len() == 1).then_some(table.next_lane);
        let lane = table.lanes.get_mut(&id)?;
        lane.alone_before = alone_before;
        let is_new = lane.task.is_none();
        let next = if is_backlogged || !(is_new || lane.resources.may_continue()) {
            None
        } else {
            table.queue.pop_front()
        };
        let Some(QueuedTask { assignment, grant, .. }) = next else {
            table.lanes.remove(&id);
            self.changed.notify_one();
            return None;
        };
        lane.current = Some(Arc::new(TaskAttempt {
            peer: self.stage.peer.clone(),
            assignment,
            grant,
            key_prefix: self.key_prefix.clone(),
            started: self.now(),
            stalled_before: self.stage.peer.job_host().stalled(),
            cores: self.stage.cores(),
            blocking_inputs: self.can_block().then(|| self.stage.plan.inputs.clone()),
            save_interval: self.stage.plan.save_interval,
            slots: lane.resources.slots.clone(),
            abandoned_lease: Default::default(),
            cancelled: Default::default(),
            on_cancel: Notify::new(),
            has_seen_cancellation: false.into(),
            calls: self.stage.peer.job_host().open_call_scope(),
            on_calls_overdue: Notify::new(),
            data: Mutex::default(),
        }));
        lane.current.clone()
    }

    /// Records how a lane's attempt ended. There is no output if the function did not return.
    fn end(&self, table: &mut LaneTable, id: u64, output: Option<TaskOutput>) {
        let (others, next_lane) = (table.lanes.len().saturating_sub(1), table.next_lane);
        let Some(lane) = table.lanes.get_mut(&id) else { return };
        let Some(attempt) = lane.current.take() else { return };
        let neighbours = (lane.alone_before != Some(next_lane)).then_some(others);
        let is_complete = !attempt.has_seen_cancellation.load(Ordering::Acquire);
        let unread = std::mem::take(&mut lock(&attempt.data).inputs).failure;
        let output = output.map(|output| unread.map_or(output, |error| Err(error.into())));
        let end = match (attempt.cancellation(), output) {
            (Some(Cancellation::TimedOut), _) => {
                let limit = self.stage.plan.timeout.unwrap_or_default();
                AttemptEnd::Failed(format!("it timed out after {limit:?}").into())
            }
            (_, Some(Ok(result))) if is_complete => AttemptEnd::Done(result),
            (None, Some(Err(error))) => AttemptEnd::Failed(error),
            _ => AttemptEnd::Stopped,
        };
        let end = self.adapt_limit(end, attempt.task(), neighbours);
        let data = lock(&attempt.data);
        let has_advanced = data.sent.is_some() || data.has_unsent_progress();
        match &end {
            AttemptEnd::Done(_) => lane.resources.note_success(),
            AttemptEnd::Failed(error) if !error.is_permanent && !has_advanced => {
                lane.resources.note_failure()
            }
            AttemptEnd::Failed(_) | AttemptEnd::Stopped => {}
        }
        let now = self.now();
        let (bytes, unsaved) = match &end {
            AttemptEnd::Done(result) => (
                result.len() + data.stored.len() + data.spawned.bytes(),
                now.since(data.sent.unwrap_or(attempt.started)),
            ),
            _ => (0, Duration::ZERO),
        };
        drop(data);
        if table.ended.is_empty() {
            self.changed.notify_one();
        }
        table.pending_bytes += bytes;
        table.pending_time += unsaved;
        table.ended.push(EndedAttempt { took: now.since(attempt.started), attempt, end, bytes, unsaved });
    }

    /// Turns a shortage that the task's neighbours may have caused into a stop, which costs no attempt.
    fn adapt_limit(&self, mut end: AttemptEnd, task: u32, neighbours: Option<usize>) -> AttemptEnd {
        let mut limit = lock(&self.limit);
        let before = limit.lanes();
        match &end {
            AttemptEnd::Done(_) => limit.note_success(),
            AttemptEnd::Failed(error)
                if error.is_shortage
                    && limit.note_shortage(task, neighbours) == ShortageCause::Neighbours =>
            {
                let (stage, input) = (&self.stage.plan.name.title, self.stage.plan.inputs.describe(task));
                crate::warn!(stage, task, %input, concurrency = limit.lanes(), why = codec::one_line(&error.message),
                    "a task runs again with fewer others, because the machine may be short of a resource");
                end = AttemptEnd::Stopped;
            }
            AttemptEnd::Failed(_) | AttemptEnd::Stopped => {}
        }
        if limit.lanes() != before {
            self.share.set_concurrency(limit.lanes());
        }
        end
    }

    fn end_and_continue(&self, id: u64, output: Option<TaskOutput>) -> Option<Arc<TaskAttempt>> {
        let mut table = self.table();
        self.end(&mut table, id, output);
        self.start_next(&mut table, id)
    }

    async fn run_lane(self: Arc<Self>, id: u64, first: Arc<TaskAttempt>) {
        let mut next = Some(first);
        while let Some(attempt) = next {
            let prepared = tokio::select! {
                biased;
                () = attempt.on_cancel.notified() => None,
                prepared = self.prepare(&attempt) => Some(prepared),
            };
            next = match (prepared, &*self.stage.plan.body) {
                (None, _) => self.end_and_continue(id, None),
                (Some(Err(error)), _) => self.end_and_continue(id, Some(Err(error))),
                (Some(Ok(())), TaskBody::Async(body)) => {
                    let output = match attempt.calls.run_blocking(|| begin_caught(|| body(&attempt))) {
                        Ok(future) => {
                            let mut future = pin!(Some(AssertUnwindSafe(future).catch_unwind()));
                            let function = attempt.calls.run(poll_fn(|cx| poll_caught(future.as_mut(), cx)));
                            let output = tokio::select! {
                                biased;
                                output = function => Some(output.map(with_whole_panic)),
                                () = self.until_dropped(&attempt) => None,
                            };
                            // The destructors of a cancelled future are the user's code too.
                            drop(begin_caught(|| future.set(None)));
                            output
                        }
                        Err(panic) => Some(Err(panic)),
                    };
                    // A future that is always ready must not starve the runner.
                    tokio::task::coop::consume_budget().await;
                    self.end_and_continue(id, output.map(unwound))
                }
                (Some(Ok(())), TaskBody::Blocking(_)) => {
                    let lanes = self.clone();
                    match run_detached(Box::new(move || {
                        priority::lower_for_thread(&attempt.peer);
                        IN_TASK.sync_scope((), || lanes.run_blocking(id, attempt))
                    }))
                    .await
                    {
                        Ok(()) => self.table().lanes.get(&id).and_then(|lane| lane.current.clone()),
                        Err(error) => self.end_and_continue(
                            id,
                            Some(Err(format!("cannot start a thread: {error}").into())),
                        ),
                    }
                }
            };
        }
    }

    /// Completes when an async attempt is cancelled, unless it gets a grace period. [`TaskLanes::enforce_deadlines`]
    /// ends that.
    async fn until_dropped(&self, attempt: &TaskAttempt) {
        attempt.on_cancel.notified().await;
        let may_save = matches!(attempt.cancellation(), Some(Cancellation::TimedOut | Cancellation::Closing));
        if may_save && (self.stage.plan.grace.is_some() || attempt.has_unencoded_progress()) {
            std::future::pending::<()>().await;
        }
    }

    /// Runs tasks on this thread until the queue is empty or the next one needs data from the cluster.
    fn run_blocking(&self, id: u64, mut attempt: Arc<TaskAttempt>) {
        let TaskBody::Blocking(body) = &*self.stage.plan.body else { return };
        loop {
            let output = with_whole_panic(
                attempt.calls.run_blocking(|| catch_unwind(AssertUnwindSafe(|| body(&attempt)))),
            );
            let is_ready =
                |next: &Arc<TaskAttempt>| next.assignment.progress.is_none() && !self.fetches_first();
            let Some(next) = self.end_and_continue(id, Some(output)).filter(is_ready) else { return };
            attempt = next;
        }
    }

    /// Whether a task can wait for a value in `Task::read`. A simulation has a single thread.
    fn can_block(&self) -> bool {
        matches!(*self.stage.plan.body, TaskBody::Blocking(_)) && !is_simulated()
    }

    /// Whether the values of a task's handles are fetched before it starts.
    fn fetches_first(&self) -> bool {
        let plan = &self.stage.plan;
        let is_on_demand = plan.fetches_on_demand && matches!(*plan.body, TaskBody::Async(_));
        plan.inputs.has_handles() && !is_on_demand && !self.can_block()
    }

    /// Fetches the task's saved progress, and the values that it cannot fetch itself.
    async fn prepare(&self, attempt: &TaskAttempt) -> Result<(), TaskError> {
        let ActiveStage { peer, plan, .. } = &*self.stage;
        let pause =
            (attempt.assignment.progress.is_some() || self.fetches_first()).then(|| attempt.pause_timeout());
        if let Some(progress) = attempt.assignment.progress.clone() {
            match values::resolve(peer, progress).await {
                Ok(stored) => {
                    let (spawned, progress) = AddedInputs::detach_from(stored.into())?;
                    let mut data = lock(&attempt.data);
                    data.spawned = spawned;
                    data.progress = Some(progress);
                }
                Err(error) if values::is_gone(&error) => {
                    let (stage, task) = (&plan.name.title, attempt.task());
                    crate::warn!(
                        stage,
                        task,
                        advice = "all machines with a copy were lost together; no action is needed",
                        "a task's saved progress is lost; it starts from the beginning"
                    );
                }
                Err(error) => return Err(error.into()),
            }
        }
        let fetch = |handle: ValueRef| {
            async move { values::get(peer, &handle).await.map(|bytes| (handle, Arc::new(bytes))) }.boxed()
        };
        let mut handles = if self.fetches_first() { plan.inputs.handles(attempt.task()) } else { vec![] };
        handles.retain(|handle| !handle.key.contains(values::STREAMED));
        let fetches = Vec::from_iter(BTreeSet::from_iter(handles).into_iter().map(fetch));
        let fetched = stream::iter(fetches).buffer_unordered(FETCHES_IN_FLIGHT).try_collect().await;
        lock(&attempt.data).inputs.fetched = fetched.map_err(ContextError::of_value)?;
        if pause.is_some() && plan.timeout.is_some() {
            drop(pause);
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Cancels attempts that have run too long, and abandons those that ignore it. Returns when to call this again.
    pub(super) fn enforce_deadlines(&self, is_closing: bool) -> Option<Mono> {
        let (now, mut table, mut next) = (self.now(), self.table(), None);
        let checked_at = std::mem::replace(&mut table.deadlines_checked_at, now);
        table.running().for_each(|attempt| attempt.discount_pause(checked_at, now));
        let running = table.lanes.iter().filter_map(|(id, lane)| Some((*id, lane.current.clone()?)));
        for (id, attempt) in Vec::from_iter(running) {
            let expiry = self.stage.plan.timeout.and_then(|timeout| attempt.expiry(timeout));
            if expiry.is_some_and(|expiry| now >= expiry) {
                attempt.cancel(Cancellation::TimedOut, now);
            } else if is_closing {
                attempt.cancel(Cancellation::Closing, now);
            } else if attempt.calls.loss().is_some() {
                attempt.cancel(Cancellation::CallsLost, now);
            }
            let grace = || self.stage.grace().period(attempt.save_activity());
            let deadline = match attempt.cancelled.get() {
                // Its result may still be the first, and its thread uses a CPU anyway.
                Some((Cancellation::Revoked, _)) if !is_closing => expiry.map(|at| at + grace()),
                Some((_, since)) => Some(*since + grace()),
                None => expiry,
            };
            match deadline {
                Some(deadline) if now >= deadline => {
                    if attempt.has_unencoded_progress() {
                        let (stage, task, grace) = (&self.stage.plan.name.title, attempt.task(), grace());
                        crate::warn!(
                            stage,
                            task,
                            ?grace,
                            advice = "call `save` more often, use `force_save`, or raise `leave-within` and \
                             the stage's `grace_period`",
                            "a task was abandoned before it saved its latest progress"
                        );
                    }
                    self.end(&mut table, id, None);
                    if let Some(TaskLane { task, resources, .. }) = table.lanes.remove(&id) {
                        task.iter().for_each(AbortHandle::abort);
                        resources.abandon(attempt.task());
                        drop(attempt.abandoned_lease.set(resources));
                    }
                }
                _ => next = next.into_iter().chain(deadline).min(),
            }
        }
        next
    }
}

fn unwound(output: Result<TaskOutput, String>) -> TaskOutput {
    output.unwrap_or_else(|panic| Err(format!("it panicked: {panic}").into()))
}

/// Unlike [`poll_caught`], this keeps the end of a long message, such as that of a subprocess's traceback.
fn with_whole_panic(output: Result<TaskOutput, Box<dyn Any + Send>>) -> TaskOutput {
    unwound(output.map_err(|panic| whole_panic_text(&*panic).to_owned()))
}
