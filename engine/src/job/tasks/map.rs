//! Starting a stage of tasks, and its options.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use std::marker::PhantomData;
use std::panic::Location;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use crate::clock::millis;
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
        self.inner.scope.current()?.named(name)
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

    /// Sets how many of this stage's tasks this process runs concurrently. With 0, it runs none. The default is the
    /// number of CPU cores, or as many as fit if the stage [needs](Map::needs) resources.
    ///
    /// Concurrent stages of [`Job::run`] and [`Job::map`] together run one task per core. Async stages, [`Job::once`],
    /// [`Job::share`], and stages that set this option or need resources have only their own limits. Set it for tasks
    /// that wait for tasks of another stage, to avoid the wait for a core.
    ///
    /// A free core or unit goes to the stage with the fewest running tasks. If that stage needs several units, they are
    /// reserved for it as they become free. Running tasks may be waiting for a task that has not started, so both rules
    /// have exceptions:
    ///
    /// - If no waiting task has got a core for 3 seconds, and the process uses less than 25% of its cores, not counting
    ///   subprocesses, the running tasks no longer count against the cores.
    /// - If the process is busier than that, one extra task starts instead. Each further one waits eight times as long,
    ///   up to an hour.
    /// - If reserved units have been idle for 2 minutes, other stages use them until the tasks in the way have ended.
    ///   The next reservation lasts eight times as long.
    pub fn concurrency(self, tasks: usize) -> Self {
        self.with(|plan| plan.concurrency = Some(tasks))
    }

    /// Another name for [`Map::concurrency`].
    pub fn at_once(self, tasks: usize) -> Self {
        self.concurrency(tasks)
    }

    /// Sets how many attempts of a task may end in an error, a panic or a timeout before the task fails. The default is
    /// 3. Attempts that a machine's death or shutdown interrupts do not count. Use the same value in all processes.
    ///
    /// The count starts again when the task has saved new progress, up to ten times this number in total.
    ///
    /// A retry prefers another machine. It waits 5 seconds for a busy one, or until one is free if the task could fail.
    /// A machine on which three tasks in a row fail is paused for 5 seconds, doubling up to 10 minutes, if another
    /// works.
    ///
    /// A restart of the job retries failed tasks when every machine has a new process, or after 30 seconds. An old
    /// process that returns later gets an error and must be restarted, unless it can skip the loop's round that had the
    /// failure.
    pub fn attempts(self, attempts: u32) -> Self {
        self.with(|plan| plan.retry.attempts = attempts.max(1))
    }

    /// Sets how many processes in a row may crash while they run a task before the task fails. The default is 3, and
    /// the minimum is 2. Use the same value in all processes.
    ///
    /// After the first, a crash counts only if the task ran alone. The limit is 4 higher if the job has lost other
    /// processes too, or if the attempts ran for very different times. It is 1 lower if the cluster cannot lose another
    /// machine. Saved progress resets the count.
    ///
    /// - A crash is a death within 10 seconds of the task's start, or one after which the process restarts on its disk.
    ///   Separating the task from its neighbours takes up to three crashes. The task fails 30 seconds after its last
    ///   one. A resume within that time runs it once more, for at most 4 further crashes.
    /// - The limit is also 4 higher if all crashes were on one machine, and an earlier attempt has failed on another.
    /// - After two deaths, a task runs only on a machine that the cluster can lose. After one, it waits up to 20
    ///   seconds for such a machine. If it alone has cost the job four machines and a bare majority is left, it waits
    ///   for a new or restarted one.
    /// - Tasks that crash only together run with less concurrency. In case they wait for each other, they run together
    ///   again when none has ended for ten times as long as they ran before, and for at least ten minutes.
    /// - A task that does not fail is reported as a blocker after ten crashes in a row that are less than a minute
    ///   apart, or between which it has saved only in the first half of an attempt. So is one that has lost ten
    ///   processes, once its stage has made no progress for ten minutes.
    pub fn crashes(self, crashes: u32) -> Self {
        self.with(|plan| plan.max_crashes = Some(crashes))
    }

    /// Sets the delay before a task's first retry. The default is 2 seconds. It doubles with each retry, up to a
    /// minute. Use the same value in all processes.
    pub fn backoff(self, first: Duration) -> Self {
        self.with(|plan| plan.retry.backoff_ms = millis(first))
    }

    /// Limits the duration of each attempt. There is no limit by default. The time for fetching the task's saved
    /// progress and stored inputs does not count. The first three pauses of the whole process count as one second each.
    ///
    /// After the timeout, [`Task::save`] and [`Task::check`] return an error. A function that has not returned by
    /// the end of its [grace period](Map::grace_period) is abandoned: its thread keeps running, but its result is
    /// discarded and another task takes its place. It keeps its resources until it returns.
    ///
    /// If its thread keeps resources, the task is retried after all others have started. From its second failed attempt
    /// on, it fails if no resources are left for a retry after 30 seconds.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.with(|plan| plan.timeout = Some(timeout))
    }

    /// Sets how long a task may continue after a timeout or the start of a shutdown, so that it can reach its next
    /// [`Task::save`] and return. A task that takes longer is abandoned, but a save that has started may complete.
    ///
    /// The default is one second. During a graceful shutdown, a task that has saved or restored progress gets a third
    /// of the shutdown's deadline instead, which is 5 seconds with the default `leave-within`. A shutdown limits any
    /// grace period to 45% of its deadline.
    ///
    /// An async task gets a grace period only if this option is set, or if its last save was skipped.
    ///
    /// In a shutdown, the last progress must be replicated within the first half of the deadline. Otherwise the log
    /// warns, and the task resumes from earlier progress.
    pub fn grace_period(self, period: Duration) -> Self {
        self.with(|plan| plan.grace = Some(period))
    }

    /// Reserves `count` units of a resource for each task, so tasks run only on machines that declare it: with the
    /// setting `resources`, or with [`Builder::task_resource`](crate::Builder::task_resource). [`Task::slots`] tells a
    /// task which units it has. While no machine has the resource, the stage waits, and the log and the status report
    /// the reason.
    ///
    /// A task gets the free units with the fewest failed attempts since their last success, not counting attempts that
    /// saved progress. While the machine has enough better units, a task's last retry waits for those, and a unit with
    /// three failures in a row is paused for 5 seconds, doubling up to 10 minutes. An async task's units are free once
    /// its future is dropped, so stop what it has spawned then.
    pub fn needs(self, resource: &str, count: u16) -> Self {
        self.with(|plan| plan.needs.extend((count > 0).then(|| (resource.to_owned(), count))))
    }

    /// Reserves this many cores for each task, or all cores of a smaller machine. [`Task::cores`] returns the number.
    pub fn cores(self, cores: u16) -> Self {
        self.with(|plan| plan.cores = cores)
    }

    /// Reserves this many bytes of [memory](Job::task_memory) for each task, rounded up to 64 MiB. Nothing enforces the
    /// amount. While no machine has that much, the stage waits, and the log and the status report the reason.
    pub fn memory(self, bytes: u64) -> Self {
        self.with(|plan| plan.memory_bytes = bytes)
    }

    /// Runs tasks only on machines that have this [label](crate::Builder::label).
    pub fn on_label(self, name: &str, value: &str) -> Self {
        self.with(|plan| drop(plan.labels.insert(name.to_owned(), value.to_owned())))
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
