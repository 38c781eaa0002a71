//! The results of a stage, as the program receives them.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::marker::PhantomData;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::canary::{Mistake, made};
use crate::job::scheduler::messages::split_failure;
use crate::job::scheduler::{StreamItem, TaskSet};
use crate::job::tasks::inputs::AnyInputs;
use crate::job::tasks::plan::{ActiveStage, StagePlan};
use crate::job::tasks::reader::{self, ReadOutcome, ReaderEvent};
use crate::job::tasks::scope::{InProgress, StageScope};
use crate::job::tasks::turns::Turn;
use crate::job::{Job, JobError, codec};
use crate::peer::WaitError;
use crate::util::lock::lock;

/// Python users read it in the log too, so it has no Rust syntax.
const FINAL_FAILURE: &str = "a restart does not retry this task, because the program started another stage after the \
    failure, and that stage may depend on it; to retry it and keep all finished work, set its stage's \
    `retry_failed` to 1, or raise that number; a stream of results, `once` and `share` lack that option, so handle \
    their error by repeating the work under a new name; if a later stage has used the failure, also call `job.revise` \
    before that stage";
/// A stream whose tasks add tasks fetches results until this many bytes wait for the program.
const READ_AHEAD_BYTES: usize = 16 << 20;

/// The number of failures whose details a process remembers.
const DETAILS_KEPT: usize = 64;

/// A [`JobError::Task`] that the program has received, with its detail.
pub(super) struct FailureDetail {
    index: usize,
    why: String,
    detail: String,
}

impl Job {
    /// Returns the [detail](super::TaskError::with_detail) of the task's failure that `error` reports, if it has one.
    /// A process remembers those of the last 64 failures that its program has received.
    pub fn failure_detail(&self, error: &JobError) -> Option<String> {
        let JobError::Task { index, why } = error else { return None };
        let details = lock(&self.inner.stages.details);
        let found = details.iter().find(|it| it.index == *index && it.why == *why)?;
        (!found.detail.is_empty()).then(|| found.detail.clone())
    }
}

/// The results of a [`Map`](super::Map), in the order in which tasks finish. That order is the same in every process.
///
/// This process runs tasks in the background until the stage is finished or this value is dropped. Dropping it cancels
/// those tasks and returns them to the other processes.
///
/// A task that was [added](super::Task::spawn) can start only after this process has fetched the result of the task
/// that added it. Fetching pauses while about 16 MiB of results wait for the program.
pub struct Results<R> {
    /// The error is present until it has been returned.
    stream: Result<OutcomeStream, Option<JobError>>,
    scope: Arc<StageScope>,
    /// The last item, if it was an error.
    last_error: Option<Arc<JobError>>,
    result: PhantomData<fn() -> R>,
}

impl<R: DeserializeOwned> Results<R> {
    pub(super) fn new(job: &Job, stream: Result<OutcomeStream, JobError>) -> Self {
        let scope = stream.as_ref().map_or(&job.inner.scope, |stream| &stream.name.0.scope).clone();
        Self { stream: stream.map_err(Some), scope, last_error: None, result: PhantomData }
    }

    /// Returns the next result with the index of its input, counted from 0, or `None` after the last one. This method
    /// is cancel safe.
    ///
    /// # Errors
    /// [`JobError::Task`] reports the failure of one task, and more results may follow. Any other error means that
    /// this process lacks results, so propagate it. If the program calls this method again instead, its later stages
    /// fail with the same error, as do the enclosing loop and [`Job::finish`]. That check does not cover a spawned
    /// tokio task that reads the stream after the end of its round or scope. With the same exception, [`Job::finish`]
    /// warns if the program has stopped reading at any error, as `while let Some(Ok(..))` does. An error in a step or
    /// scope counts only if that succeeds.
    pub async fn next(&mut self) -> Option<Result<(usize, R), JobError>> {
        if let Some(error) = self.last_error.take() {
            self.scope.note_read_after(&error);
        }
        let item = self.read().await?;
        self.last_error = item.as_ref().err().map(|error| self.scope.note_stream_error(error));
        Some(item)
    }

    async fn read(&mut self) -> Option<Result<(usize, R), JobError>> {
        let stream = match &mut self.stream {
            Ok(stream) => stream,
            Err(error) => return error.take().map(Err),
        };
        let last = match stream.next_item().await {
            Ok(Some((task, Ok(bytes)))) => {
                let value = codec::decode(&bytes).map_err(|error| unreadable(&stream.name, task, error));
                return Some(value.map(|value| (task as usize, value)));
            }
            Ok(Some((task, Err(why)))) => return Some(Err(stream.failure(task, &why))),
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        };
        self.stream = Err(None);
        last
    }
}

/// Adds a remedy to the error of a stored value that `what` describes.
pub(super) fn with_remedy(what: &str, error: JobError) -> JobError {
    let JobError::Codec(why) = error else { return error };
    JobError::Codec(format!(
        "{what} cannot be read: {why}; if its type has changed, call `Job::revise` before the stage or loop, or \
         empty the data directories (with savepoints, also use a new location)"
    ))
}

fn unreadable(stage: &InProgress, task: u32, error: JobError) -> JobError {
    with_remedy(&format!("the result of task {task} of stage {:?}", stage.0.title), error)
}

/// The events that the reader has sent and the program has not taken.
struct EventBuffer {
    channel: mpsc::Receiver<ReaderEvent>,
    /// The events that precede those in the channel, and their size.
    ahead: VecDeque<ReaderEvent>,
    bytes: usize,
}

impl EventBuffer {
    fn size_of(event: &ReaderEvent) -> usize {
        let ReaderEvent::Outcomes(outcomes) = event else { return 0 };
        let payloads =
            outcomes.iter().map(|(_, outcome)| outcome.as_ref().map_or_else(String::len, Vec::len));
        size_of_val(outcomes.as_slice()) + payloads.sum::<usize>()
    }

    /// Makes room in the channel, so that the reader continues while the program is busy.
    fn read_ahead(&mut self) {
        if self.bytes < READ_AHEAD_BYTES
            && let Ok(event) = self.channel.try_recv()
        {
            self.bytes += Self::size_of(&event);
            self.ahead.push_back(event);
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<ReaderEvent>> {
        let Some(event) = self.ahead.pop_front() else { return self.channel.poll_recv(cx) };
        self.bytes -= Self::size_of(&event);
        self.read_ahead();
        Poll::Ready(Some(event))
    }
}

/// A stage's encoded results.
pub(super) struct OutcomeStream {
    job: Job,
    name: InProgress,
    inputs: Arc<dyn AnyInputs>,
    /// The stage until it is started by the first poll, and whether the program takes results one by one.
    pending: Option<(StagePlan, bool)>,
    reader: Option<(Arc<Mutex<EventBuffer>>, JoinHandle<()>)>,
    ready: VecDeque<ReadOutcome>,
    finished: Option<u64>,
    has_final_failures: bool,
    has_retry: bool,
    is_declared: bool,
    turn: Arc<Turn>,
    /// When the stage began to wait for its turn.
    ended_at: Option<Instant>,
}

impl OutcomeStream {
    pub(super) fn new(job: Job, name: InProgress, plan: StagePlan, is_streamed: bool) -> Self {
        let (inputs, pending) = (plan.inputs.clone(), Some((plan, is_streamed)));
        let (turns, key) = (&job.inner.stages.turns, &name.0.key);
        // An overtaken stage has already lost its place in the order, and may wait for a long time.
        let is_overtaken = name.0.claim.start.overtaken.is_some();
        let turn = Arc::new(if is_overtaken { turns.enter_last(key) } else { turns.enter(key) });
        Self {
            job,
            name,
            inputs,
            pending,
            reader: None,
            ready: VecDeque::new(),
            finished: None,
            has_final_failures: false,
            has_retry: false,
            is_declared: false,
            turn,
            ended_at: None,
        }
    }

    /// Another stage retries this one's failures, so the program does not receive them.
    pub(super) fn with_retry(mut self) -> Self {
        self.has_retry = true;
        self
    }

    async fn start(&mut self) -> Result<(), JobError> {
        let Some((plan, _)) = &mut self.pending else { return Ok(()) };
        let declared = plan.declare(&self.job, &mut self.name, false).boxed().await;
        let Some((plan, is_streamed)) = self.pending.take() else { return Ok(()) };
        let (job, declared) = (&self.job, declared?);
        if let Some(declared) = &declared {
            self.turn.rekey(&declared.key);
            self.is_declared = true;
        }
        self.name.0.scope.check_no_error_skipped()?;
        let claim = &self.name.0.claim;
        if let Err(error) = claim.scope.admit_stage(&claim.name, claim.start.site, &plan.digest) {
            // This process must neither define a stage for the others nor run its tasks. An empty one needs neither.
            return if plan.count == 0 { Ok(()) } else { Err(error) };
        }
        let stage = ActiveStage::new(job, plan, declared, is_streamed)?;
        stage.memory.started.fetch_add(1, Ordering::Relaxed);
        self.name.0.mark_running();
        let (out, channel) = mpsc::channel(1);
        let events = Arc::new(Mutex::new(EventBuffer { channel, ahead: VecDeque::new(), bytes: 0 }));
        let (buffer, inputs, initial_count) = (events.clone(), self.inputs.clone(), stage.plan.count);
        let mut reading = Box::pin(reader::run(stage, out));
        let reader = poll_fn(move |cx| {
            let polled = reading.as_mut().poll(cx);
            // Only added tasks depend on the reader, which numbers them.
            if is_streamed && inputs.count() > initial_count {
                lock(&buffer).read_ahead();
            }
            polled
        });
        self.reader = Some((events, job.host().spawn(reader)));
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<ReadOutcome>, JobError> {
        if self.pending.is_some() {
            self.start().await?;
        }
        while self.ready.is_empty() && self.finished.is_none() {
            let Some((events, _)) = &self.reader else { break };
            match poll_fn(|cx| lock(events).poll_next(cx)).await {
                Some(ReaderEvent::Outcomes(outcomes)) => {
                    self.name.0.claim.scope.check_uncontested(&self.name.0.claim.name)?;
                    self.ready = outcomes.into();
                }
                Some(ReaderEvent::FinalFailures) => self.has_final_failures = true,
                Some(ReaderEvent::Finished(order)) => self.finished = Some(order),
                Some(ReaderEvent::Lost(error)) => self.job.note_failure(&error),
                Some(ReaderEvent::Failed(error)) => return Err(self.job.explain(error)),
                None => return Err(WaitError::NotMember.into()),
            }
        }
        Ok(self.ready.pop_front())
    }

    /// Tells the scope which item the program works on, because that identifies the branch that starts a stage next.
    async fn next_item(&mut self) -> Result<Option<ReadOutcome>, JobError> {
        let (name, since) = (self.name.0.clone(), Instant::now());
        name.scope.with_starts(|starts| starts.pass_item(&name.position));
        let outcome = match self.ready.pop_front() {
            None => self.next_in_turn().await?,
            ready => ready,
        };
        if let Some((task, _)) = &outcome {
            let item = StreamItem { stage: name.position.clone(), task: *task };
            name.scope.with_starts(|starts| starts.deliver_item(item, since, Instant::now()));
        }
        Ok(outcome)
    }

    /// Like [`Self::next`], but the end of the stage waits for its turn.
    fn next_in_turn(&mut self) -> BoxFuture<'_, Result<Option<ReadOutcome>, JobError>> {
        async move {
            let turn = self.turn.clone();
            let in_turn = async {
                match self.next().await? {
                    None => self.wait_for_turn().await.map(|()| None),
                    outcome => Ok(outcome),
                }
            };
            turn.awaiting(in_turn).await
        }
        .boxed()
    }

    /// Holds back the stage's end, so that concurrent branches of the program continue alike in all processes.
    async fn wait_for_turn(&mut self) -> Result<(), JobError> {
        if made(Mistake::ConcurrentStagesUnordered) {
            return Ok(());
        }
        let since = *self.ended_at.get_or_insert_with(Instant::now);
        let (job, name, turn, position) = (&self.job, &self.name.0, &self.turn, self.finished);
        let waited = async {
            if name.is_outcome() {
                return turn.wait(job.peer(), position).await;
            }
            name.await_branches(job.peer(), since).await?;
            turn.wait(job.peer(), position).await?;
            name.note_return();
            Ok(())
        };
        waited.await.map_err(|error| job.explain(error))
    }

    fn failure(&self, task: u32, why: &str) -> JobError {
        let (why, detail) = split_failure(why);
        let why = format!("stage {:?}, input {}: {why}", self.name.0.title, self.inputs.describe(task));
        let (index, memory) = (task as usize, &self.job.inner.stages);
        let mut details = lock(&memory.details);
        details.truncate(DETAILS_KEPT - 1);
        details.push_front(FailureDetail { index, why: why.clone(), detail: detail.into() });
        drop(details);
        lock(&memory.failed).insert(self.name.0.key.clone());
        if self.has_retry {
            return JobError::Task { index, why };
        }
        memory.has_failed_tasks.fetch_or(self.is_declared && self.name.0.scope.is_root(), Ordering::Relaxed);
        let mut noted = why.clone();
        // The program's own error must stay the same in every run, because later stages may have it as an input.
        if self.has_final_failures {
            noted = format!("{why} ({FINAL_FAILURE})");
            if !memory.has_announced_final_failure.swap(true, Ordering::Relaxed) {
                crate::alert!(
                    node = %self.job.peer().node_id(), stage = self.name.0.title, task, why = FINAL_FAILURE,
                    advice = "no action is needed if the program handles the failure",
                    "a task's failure is final, because the program had already continued after it"
                );
            }
        }
        self.job.note_failure(&JobError::Task { index, why: noted });
        JobError::Task { index, why }
    }

    /// Passes every result to `take`, or returns a failure. All processes return the same failure: the first in the
    /// log for a named stage, and the one with the lowest index for an unnamed one.
    pub(super) fn collect(
        mut self,
        take: &mut (dyn FnMut(usize, Vec<u8>) -> Result<(), JobError> + Send),
    ) -> BoxFuture<'_, Result<(), JobError>> {
        async move {
            let (turn, mut open) = (self.turn.clone(), TaskSet::default());
            open.add_range(0..self.name.0.map.map_or(0, |_| self.inputs.count()));
            let in_turn = async {
                let failure = self.take_until_failure(open, take).await?;
                self.wait_for_turn().await.map(|()| failure)
            };
            let failure = turn.awaiting(in_turn).await?;
            failure.map_or(Ok(()), |(task, why)| Err(self.failure(task, &why)))
        }
        .boxed()
    }

    /// Stops at the lowest failure, once none of the tasks in `open` before it is unfinished.
    async fn take_until_failure(
        &mut self,
        mut open: TaskSet,
        take: &mut (dyn FnMut(usize, Vec<u8>) -> Result<(), JobError> + Send),
    ) -> Result<Option<(u32, String)>, JobError> {
        let mut failures = BTreeMap::new();
        while let Some((task, outcome)) = self.next().await? {
            open.remove(task);
            match outcome {
                Ok(bytes) => {
                    take(task as usize, bytes).map_err(|error| unreadable(&self.name, task, error))?;
                }
                Err(why) => drop(failures.insert(task, why)),
            }
            if failures.first_key_value().is_some_and(|(first, _)| open.lowest(1, *first).is_empty()) {
                break;
            }
        }
        Ok(failures.pop_first())
    }
}

impl Drop for OutcomeStream {
    fn drop(&mut self) {
        if let Some((_, reader)) = &self.reader {
            reader.abort();
            // The program's next output should not start behind the bar.
            #[cfg(feature = "job")]
            crate::job::progress_bar::clear();
        }
    }
}
