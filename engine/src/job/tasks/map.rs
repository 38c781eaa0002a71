//! Starting a stage of tasks, and its options.

mod options;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use std::marker::PhantomData;
use std::panic::Location;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::job::scheduler::TaskSet;
use crate::job::tasks::attempt::TaskAttempt;
use crate::job::tasks::context::{Task, TaskError};
use crate::job::tasks::inputs::{DecodeInput, StageInputs, collect_inputs};
use crate::job::tasks::plan::{ActiveStage, BlockingBody, StagePlan, TaskBody, TaskOutput};
use crate::job::tasks::results::{OutcomeStream, Results, with_remedy};
use crate::job::tasks::reuse::{self, Parameters, ReusePreview};
use crate::job::tasks::scope::InProgress;
use crate::job::{Job, JobError, codec};
use crate::util::lock::lock;
use crate::util::text::abridge;

const ONCE_NOTE: &str = "a value from `once` stays as it was";
/// The number of parameters, references and parts of the code that a stage watches. Each of its requests has them.
const WATCHED: usize = 32;
/// How much of a stage's title fits into the name of its retry, in bytes.
const RETRY_TITLE_BYTES: usize = 100;

/// A stage: tasks that all processes of a job run together. See [`Job::run`].
///
/// Await the stage to get all results in input order, or receive them [one by one](Map::results). Awaiting returns
/// [`JobError::Task`] if a task fails. Results of other tasks are kept, so a new run repeats only the rest.
///
/// # Concurrent branches
///
/// Give each branch its own stage names if you can. Branches that share a name, or that call `map`, must start those
/// stages in the same order in every process, including a replacement that receives all results immediately. The
/// library keeps that order in two ways:
///
/// - Concurrent stages return in the order in which they finished. This suffices for the branches of a `join!` or a
///   `FuturesUnordered` that await nothing but whole stages and loops. The items of `.results()` are not ordered in
///   this way, so a branch that starts stages between two items must use its own names.
/// - A stage does not return before the stages that were started while it ran have been started in this process too.
///   This covers a branch that sleeps or does I/O beside a stage. The wait ends after 5 seconds, or after 30 seconds
///   with a warning if such a name is used again. All these waits together take about a minute at most.
///
/// Where that does not restore the order, a stage waits until the time at which it first started, with a warning, and
/// normally for five minutes at most. It fails if another branch uses its name meanwhile, or if its inputs differ.
///
/// Avoid a long pause that the end of another stage can cut short, because a replay cannot tell it from a second
/// branch. The stage after that pause fails if its name is used several times. Otherwise a replay may repeat up to five
/// minutes of the pause, and all of it if all processes were restarted or replaced before a later stage had ended.
///
/// The library sees calls, not branches, and cannot compare captured data. Two stages with the same name and the same
/// inputs can therefore still receive each other's results, for example in these cases:
///
/// - Their branches race in separate tokio tasks, or pause at the same time while no stage runs.
/// - One branch pauses for more than five minutes or is dropped, and the other one also pauses before it uses the name.
/// - Such a branch used the name directly after another stage.
/// - One branch is dropped, and all processes restart before any has started the second of the two stages.
///
/// Distinct names prevent this, and so does passing what differs as an input, which turns a swap into an error.
#[must_use = "no task runs until you await this stage or read its `results`"]
pub struct Map<R> {
    job: Job,
    plan: Result<(InProgress, StagePlan), JobError>,
    result: PhantomData<fn() -> R>,
}

fn output<R: Serialize + DeserializeOwned>(result: Result<R, TaskError>) -> TaskOutput {
    codec::encode_verified(result?).map_err(TaskError::permanent)
}

fn no_input() -> TaskError {
    "this process does not have the task's input".into()
}

impl Job {
    /// Runs a stage: calls `task` once for each input, on whichever machine is free. Each input gets exactly one
    /// result, and every process receives all results.
    ///
    /// Every process must call this with the same name and the same inputs. Reusing a name starts a new stage each
    /// time; stages in concurrent branches need different names. A replacement process runs the program from its start,
    /// and receives the existing results without running their tasks.
    ///
    /// Each task runs on its own thread, so it may compute or block for hours. If it [saves](Task::save) its progress,
    /// it continues from there after its machine dies. If it returns an error or panics, it is retried on another
    /// machine. A task can run more than once, so its side effects must be idempotent.
    ///
    /// If a task calls actors, its result and its saved progress are committed only after the effects of those calls
    /// are durable. If a failure may have rolled them back, the task runs again.
    ///
    /// Threads are not reused between long tasks, so keep an expensive value in a `OnceLock`, not in a thread-local.
    ///
    /// A result or a loop's state that cannot be deserialized again is rejected. For saved progress and stored values
    /// above 64 KiB, a type's own checks may fail only on reading. An `untagged` enum is read as the first variant that
    /// fits.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{self, Job};
    /// # use standin::testing::Cluster;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, job::kinds).await?;
    /// # let job = Job::on(cluster.peer(0).clone()).await?;
    /// let sums = job.run("sum", [10_u64, 100], |limit, task| {
    ///     let (mut next, mut sum) = task.restore()?.unwrap_or((1_u64, 0_u64));
    ///     while next <= *limit {
    ///         (next, sum) = (next + 1, sum + next);
    ///         task.save(&(next, sum))?;
    ///     }
    ///     Ok(sum)
    /// });
    /// assert_eq!(sums.await?, [55, 5050]);
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn run<T, R>(
        &self,
        name: &str,
        inputs: impl IntoIterator<Item = T>,
        task: impl Fn(&T, &Task<T>) -> Result<R, TaskError> + Send + Sync + 'static,
    ) -> Map<R>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
        R: Serialize + DeserializeOwned,
    {
        self.stage(self.named(name), inputs, Some(codec::decode), |inputs| {
            blocking(inputs, move |input, attempt| output(task(input, &Task::new(attempt))))
        })
    }

    /// Like [`Job::run`], for tasks that mostly wait, such as network requests. They run on the program's tokio
    /// runtime and must not block it. A cancelled task's future is dropped, immediately unless it has a
    /// [grace period](Map::grace_period). Raise [`Map::concurrency`] to run more of them than there are CPU cores.
    pub fn run_async<T, R, F>(
        &self,
        name: &str,
        inputs: impl IntoIterator<Item = T>,
        task: impl Fn(T, Task<T>) -> F + Send + Sync + 'static,
    ) -> Map<R>
    where
        T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
        R: Serialize + DeserializeOwned,
        F: Future<Output = Result<R, TaskError>> + Send + 'static,
    {
        self.stage(self.named(name), inputs, Some(codec::decode), |inputs| {
            TaskBody::Async(Box::new(move |attempt| match inputs.with(attempt.task(), T::clone) {
                Some(input) => {
                    let result = task(input, Task::new(attempt));
                    async move { output(result.await) }.boxed()
                }
                None => ready(Err(no_input())).boxed(),
            }))
        })
    }

    /// A short form of [`Job::run`] for a function that needs no context and fails only by panicking. An `Err` that it
    /// returns is an ordinary result.
    ///
    /// The stage has no name, and is identified by the order of these calls, which must be the same in every process.
    /// Prefer [`Job::run`] in code that runs concurrently. If several tasks fail, awaiting returns the error of the one
    /// with the lowest index, as soon as all tasks before it have finished.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{self, Job};
    /// # use standin::testing::Cluster;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, job::kinds).await?;
    /// # let job = Job::on(cluster.peer(0).clone()).await?;
    /// let grid = (1..=10).flat_map(|x| (1..=10).map(move |y| (x, y)));
    /// let areas = job.map(grid, |(x, y)| x * y).await?;
    /// assert_eq!(areas.iter().max(), Some(&100));
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    #[track_caller]
    pub fn map<T, R>(
        &self,
        inputs: impl IntoIterator<Item = T>,
        run: impl Fn(&T) -> R + Send + Sync + 'static,
    ) -> Map<R>
    where
        T: Serialize + Send + Sync + 'static,
        R: Serialize + DeserializeOwned,
    {
        let [a, b, c, d, ..] = *blake3::hash(Location::caller().to_string().as_bytes()).as_bytes();
        let site = u32::from_le_bytes([a, b, c, d]).into();
        let name = self.inner.scope.current().and_then(|scope| scope.unnamed(site));
        let name = name.inspect(|name| self.drop_revised(&name.0));
        self.stage(name, inputs, None, |inputs| blocking(inputs, move |input, _| output(Ok(run(input)))))
            .with(|plan| plan.site = Arc::new(AtomicU64::new(site)))
    }

    /// Computes a value on one machine and returns it in every process: a random seed, a timestamp or a directory
    /// listing, for example. This is a stage with one task.
    ///
    /// # Errors
    /// Returns [`JobError::Task`] if `compute` fails on every attempt, or another error if this process has left the
    /// job.
    pub async fn once<T>(
        &self,
        name: &str,
        compute: impl Fn() -> Result<T, TaskError> + Send + Sync + 'static,
    ) -> Result<T, JobError>
    where
        T: Serialize + DeserializeOwned,
    {
        let stage = self.single(self.named(name), Box::new(move |_| output(compute()))).with(|plan| {
            plan.parameters.iter_mut().for_each(|it| _ = it.note.get_or_insert_with(|| ONCE_NOTE.into()));
        });
        codec::decode(&stage.into_only_result().await?)
            .map_err(|e| with_remedy(&format!("the value {name:?}"), e))
    }

    /// Like [`Job::once`], for a large input that later tasks capture. Each machine fetches the value once. The encoded
    /// value can be up to 2 GiB.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Job::once`].
    pub async fn share<T>(
        &self,
        name: &str,
        load: impl Fn() -> Result<T, TaskError> + Send + Sync + 'static,
    ) -> Result<Arc<T>, JobError>
    where
        T: Serialize + DeserializeOwned,
    {
        self.once(name, load).await.map(Arc::new)
    }

    pub(super) fn named(&self, name: &str) -> Result<InProgress, JobError> {
        self.inner.scope.current()?.named(name).inspect(|name| self.drop_revised(&name.0))
    }

    /// A stage with one task, which does not wait for a core.
    pub(super) fn single(&self, name: Result<InProgress, JobError>, compute: Box<BlockingBody>) -> Map<()> {
        self.stage(name, [()], None, |_| TaskBody::Blocking(compute)).concurrency(1)
    }

    fn stage<T: Serialize + Send + Sync + 'static, R>(
        &self,
        name: Result<InProgress, JobError>,
        inputs: impl IntoIterator<Item = T>,
        decode: Option<DecodeInput<T>>,
        body: impl FnOnce(Arc<StageInputs<T>>) -> TaskBody,
    ) -> Map<R> {
        let inputs = collect_inputs(inputs.into_iter());
        let plan = name.and_then(|name| {
            let (inputs, digest) = StageInputs::new(inputs?, decode);
            let inputs = Arc::new(inputs);
            let plan = StagePlan::new(self, &name, inputs.clone(), digest?, body(inputs));
            Ok((name, plan))
        });
        Map { job: self.clone(), plan, result: PhantomData }
    }

    /// A stage that runs only the `failed` tasks of `first`, under the same numbers.
    fn retry_stage(
        &self,
        first: &StagePlan,
        round: u32,
        failed: &TaskSet,
    ) -> Result<(InProgress, StagePlan), JobError> {
        let title = title_in_retry(&first.name.title);
        let name = first.name.scope.clone().named_retry(&format!("retry {round} of {title}"))?;
        let count = first.inputs.count();
        let mut succeeded = TaskSet::default();
        succeeded.add_range(0..count);
        succeeded.remove_all(failed);
        let mut digest = blake3::Hasher::new();
        digest.update(first.name.key.as_bytes());
        for number in failed.iter().chain([count]) {
            digest.update(&number.to_le_bytes());
        }
        let handled = lock(&self.inner.stages.failed).iter().cloned().collect();
        let plan = StagePlan {
            name: name.0.clone(),
            digest: ByteBuf::from(*digest.finalize().as_bytes()),
            count,
            site: Arc::default(),
            handled,
            succeeded,
            retries: Some((first.name.clone(), round)),
            ..first.clone()
        };
        Ok((name, plan))
    }
}

/// Shortens a long title. A hash keeps titles apart that differ only in the omitted part.
fn title_in_retry(title: &str) -> String {
    if title.len() <= RETRY_TITLE_BYTES {
        return title.to_owned();
    }
    let hash = format!(" {:.16}", blake3::hash(title.as_bytes()).to_hex().as_str());
    abridge(title, RETRY_TITLE_BYTES - hash.len()) + &hash
}

fn blocking<T: Serialize + Send + Sync + 'static>(
    inputs: Arc<StageInputs<T>>,
    run: impl Fn(&T, &Arc<TaskAttempt>) -> TaskOutput + Send + Sync + 'static,
) -> TaskBody {
    TaskBody::Blocking(Box::new(move |attempt| {
        inputs.with(attempt.task(), |input| run(input, attempt)).unwrap_or_else(|| Err(no_input()))
    }))
}

impl<R> Map<R> {
    fn with(mut self, change: impl FnOnce(&mut StagePlan)) -> Self {
        if let Ok((_, plan)) = &mut self.plan {
            change(plan);
        }
        self
    }

    fn into_stream(self, is_streamed: bool) -> Result<OutcomeStream, JobError> {
        self.plan.map(|(name, plan)| OutcomeStream::new(self.job, name, plan, is_streamed))
    }

    /// The encoded result of a stage with one task.
    pub(super) async fn into_only_result(self) -> Result<Vec<u8>, JobError> {
        let mut result = vec![];
        let mut take = |_, bytes| {
            result = bytes;
            Ok(())
        };
        self.into_stream(false)?.collect(&mut take).await?;
        Ok(result)
    }
}

impl<R: DeserializeOwned> Map<R> {
    /// Declares a value on which the results depend. The stage then reuses stored results by their content, as
    /// [`Parameters`] describes. It must have a name.
    pub fn parameter<V: Serialize + ?Sized>(self, name: &str, value: &V) -> Self {
        self.with(|plan| plan.parameters = Some(plan.parameters.take().unwrap_or_default().with(name, value)))
    }

    /// Declares all parameters of the stage. Pass [`Parameters::new`] if the results depend only on the inputs.
    pub fn parameters(self, parameters: Parameters) -> Self {
        self.with(|plan| plan.parameters = Some(parameters))
    }

    /// For a stage that does not declare its parameters: warns if one of these has had another value in the process or
    /// run that has started the stage. The stored results are used anyway. Only the first 32 names are compared.
    pub fn watch(self, mut values: Parameters) -> Self {
        let computation = &mut values.declaration.computation;
        for digests in [&mut computation.parameters, &mut computation.references, &mut computation.code] {
            *digests = std::mem::take(digests).into_iter().take(WATCHED).collect();
        }
        self.with(|plan| plan.watched = Some(values))
    }

    /// For a stage with declared parameters: reuses a result of an earlier run only if `check` accepts it for the input
    /// with this index. Its error says why the task runs again, as in "a.txt has changed". One process calls it.
    pub fn reuse_if(self, check: impl Fn(usize, &R) -> Result<(), String> + Send + Sync + 'static) -> Self
    where
        R: 'static,
    {
        let accepts = move |task: u32, bytes: &[u8]| match codec::decode(bytes) {
            Ok(result) => check(task as usize, &result),
            Err(_) => Err(format!("the result of task {task} has another type")),
        };
        self.with(|plan| plan.accepts = Some(Arc::new(accepts)))
    }

    /// Says which tasks of a stage with declared parameters would run, without running any or taking any result.
    ///
    /// # Errors
    /// Returns [`JobError::Stage`] if the stage declares no parameters, or another error if this process has left the
    /// job.
    pub async fn preview(self) -> Result<ReusePreview, JobError> {
        let Self { job, plan, .. } = self;
        let (mut name, mut plan) = plan?;
        let declared = plan.declare(&job, &mut name, false).await?;
        let stage = ActiveStage::new(&job, plan, declared, false)?;
        let undeclared = || JobError::Stage("only a stage with declared parameters has a preview".into());
        let declared = stage.declared.as_ref().ok_or_else(undeclared)?;
        reuse::preview(&stage, declared).boxed().await.map_err(|error| job.explain(error))
    }

    /// Yields the results one by one as tasks finish, so that this process need not hold them all in memory.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{self, Job};
    /// # use standin::testing::Cluster;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, job::kinds).await?;
    /// # let job = Job::on(cluster.peer(0).clone()).await?;
    /// let mut results = job.map(0..500u64, |n| n % 7).results();
    /// let mut sum = 0;
    /// while let Some(result) = results.next().await {
    ///     let (_index, remainder) = result?;
    ///     sum += remainder;
    /// }
    /// assert_eq!(sum, 1494);
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    pub fn results(self) -> Results<R> {
        Results::new(&self.job.clone(), self.into_stream(true))
    }

    /// Runs the whole stage, and then its failed tasks in up to `rounds` further stages. Returns all results in input
    /// order. The repeated tasks start without their saved progress.
    ///
    /// A restart does not retry a failure after which the program has started another stage, even in a concurrent
    /// branch. To retry it, add this call to the fixed program with 1, or raise the number. Keep the call in later
    /// versions. Other stages keep their results, so [revise](Job::revise) those that have used the failure.
    ///
    /// # Errors
    /// Returns [`JobError::Task`] if a task also fails in the last round, or another error if this process has left
    /// the job.
    pub async fn retry_failed(self, rounds: u32) -> Result<Vec<R>, JobError>
    where
        R: Send,
    {
        let Self { job, plan, .. } = self;
        let (mut name, mut plan) = plan?;
        let first = plan.clone();
        let mut all = vec![];
        for round in 1..=rounds {
            let mut results =
                Results::<R>::new(&job, Ok(OutcomeStream::new(job.clone(), name, plan, true).with_retry()));
            let mut failed = TaskSet::default();
            while let Some(result) = results.next().await {
                match result {
                    Err(JobError::Task { index, .. }) => failed.add(index as u32),
                    other => all.push(other?),
                }
            }
            if failed.is_empty() {
                return Ok(in_input_order(all));
            }
            (name, plan) = job.retry_stage(&first, round, &failed)?;
        }
        collect_rest(OutcomeStream::new(job, name, plan, false), all).await
    }
}

impl<R: DeserializeOwned + Send + 'static> IntoFuture for Map<R> {
    type Output = Result<Vec<R>, JobError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let stream = self.into_stream(false);
        async move { collect_rest(stream?, vec![]).await }.boxed()
    }
}

/// Adds a stage's results to `all`, or returns its failure.
async fn collect_rest<R: DeserializeOwned + Send>(
    stream: OutcomeStream,
    mut all: Vec<(usize, R)>,
) -> Result<Vec<R>, JobError> {
    let mut take =
        |task: usize, bytes: Vec<u8>| codec::decode(&bytes).map(|value: R| all.push((task, value)));
    stream.collect(&mut take).await?;
    Ok(in_input_order(all))
}

fn in_input_order<R>(mut all: Vec<(usize, R)>) -> Vec<R> {
    all.sort_unstable_by_key(|(task, _)| *task);
    all.into_iter().map(|(_, value)| value).collect()
}
