//! Runs a generated program in one process.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, try_join, try_join_all};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, Context, Copies, FailoverPolicy, Handler, Kind, Message, Policy};
use standin::job::{self, Job, JobError, Map, Stored, Task, TaskError};
use standin::testing::{PATIENCE, Prng, Process};
use standin::{Builder, Peer, Placement};
use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use super::evaluate::{CHAIN_LINKS, Flow, HANDLES, Place, ProgramEvent, SEARCHES, combine, mix, task_result};
use super::generate::{LAST_NAME, SHARED_NAME, SpawnTime, StageShape, Statement, TaskBehavior};
use super::record::{ProgramRecord, SUPERSEDED};
use crate::work::lock;

/// The time between two saves of a task.
const STEP: Duration = Duration::from_millis(300);
/// More than twice the duration of the longest task.
const TASK_TIMEOUT: Duration = Duration::from_secs(8);
/// A value of this size does not fit into the scheduler's state, and is stored separately.
const LARGE_BYTES: usize = 20_000;
/// The same for progress, in words of 8 bytes.
const PROGRESS_WORDS: u64 = 512;

/// The actor that tasks write to.
#[derive(Default, Serialize, Deserialize)]
struct NumberSet(BTreeSet<u64>);

impl Actor for NumberSet {
    const KIND: &'static str = "numbers";

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::StandIn { after: Duration::ZERO }, ..Policy::default() }
    }
}

/// Adds a number, if there is one. The reply has all numbers.
#[derive(Serialize, Deserialize)]
struct InsertNumber(Option<u64>);

impl Message for InsertNumber {
    const NAME: &'static str = "insert";
    type Reply = BTreeSet<u64>;
}

impl Handler<InsertNumber> for NumberSet {
    async fn handle(&mut self, InsertNumber(number): InsertNumber, _: &mut Context<Self>) -> BTreeSet<u64> {
        self.0.extend(number);
        self.0.clone()
    }
}

pub fn register(peer: Builder) -> Builder {
    job::kinds(peer).kind(Kind::of::<NumberSet>().copies(Copies::Majority).handles::<InsertNumber>())
}

#[derive(Serialize, Deserialize)]
struct TaskProduct {
    input: u64,
    result: u64,
    padding: ByteBuf,
}

impl TaskProduct {
    fn new(place: Place, before: u64, input: u64, is_large: bool) -> Self {
        let padding = ByteBuf::from(vec![7; if is_large { LARGE_BYTES } else { 0 }]);
        Self { input, result: task_result(place, before, input), padding }
    }
}

#[derive(Serialize, Deserialize)]
struct ChainLink {
    result: u64,
    previous: Option<Stored<ChainLink>>,
}

/// Bytes that depend on the attempt, and of which each step changes a few.
fn progress_padding(shape: &StageShape, attempt: u64, step: u64) -> ByteBuf {
    let words = if shape.has_large_results { PROGRESS_WORDS } else { 0 };
    let word = |at: u64| mix(if at / 16 == step { step } else { attempt }, at).to_le_bytes();
    ByteBuf::from(Vec::from_iter((0..words).flat_map(word)))
}

#[derive(Clone)]
pub struct Execution {
    job: Job,
    record: Arc<Mutex<ProgramRecord>>,
    /// This process's number in the record.
    process: usize,
    /// Whether loops still start stages in spawned tasks, or the program has been corrected.
    breaks_rules: bool,
    /// The round of the enclosing loops.
    round: Place,
    /// Guards [`SHARED_NAME`] in that round.
    shared_name: Arc<tokio::sync::Mutex<()>>,
    /// What the program had when it returned a failure towards the nearest [`Statement::Catch`].
    thrown: Arc<Mutex<Option<Flow>>>,
}

/// What `main` does.
pub async fn main(
    peer: Peer,
    program: Arc<[Statement]>,
    record: Arc<Mutex<ProgramRecord>>,
    process: usize,
    breaks_rules: bool,
) -> Result<Flow, JobError> {
    let job = Job::on(peer).await?;
    let (shared_name, thrown) = Default::default();
    let main = Execution { job, record, process, breaks_rules, round: 0, shared_name, thrown };
    let flow = main.block(&program, Flow::default()).await?;
    while main.record().awaits_clearance {
        sleep(STEP).await;
    }
    let (job, peer) = (&main.job, main.job.peer());
    let numbers = job.retry(|| peer.create_if_absent("all", NumberSet::default(), Placement::Spread)).await?;
    let writes = job.retry(|| peer.ask_durable(&numbers, InsertNumber(None), PATIENCE)).await?;
    main.record().processes[process].writes = Some(writes);
    main.record().finished_at.get_or_insert_with(Instant::now);
    main.note_event(ProgramEvent::JobEnds);
    main.finish(flow).await
}

impl Execution {
    fn record(&self) -> MutexGuard<'_, ProgramRecord> {
        lock(&self.record)
    }

    fn note_event(&self, event: ProgramEvent) {
        let mut record = self.record();
        let machine = record.processes[self.process].machine;
        record.note_event(event, machine);
    }

    fn covers(&self, situation: &'static str) {
        self.record().covered.insert(situation);
    }

    /// Finishes the job, possibly after or during a wait for its result. Both calls must return the same result.
    async fn finish(&self, flow: Flow) -> Result<Flow, JobError> {
        let Some(seed) = self.record().ending_seed else { return self.job.finish(flow).await };
        let (job, mut random) = (&self.job, Prng::new(mix(seed, self.process as u64)));
        let wait = Duration::from_millis(1 << random.below(12));
        let (awaited, finished) = if random.chance(50) {
            let awaited = timeout(wait, job.result::<Flow>()).await.ok().transpose()?;
            self.covers(if awaited.is_some() {
                "results received twice"
            } else {
                "dropped waits for the result"
            });
            (awaited, job.finish(flow).await?)
        } else {
            self.covers("concurrent waits for the result");
            let finishes = async {
                sleep(wait).await;
                job.finish(flow).await
            };
            let (awaited, finished) = try_join(job.result::<Flow>(), finishes).await?;
            (Some(awaited), finished)
        };
        match awaited.filter(|awaited| *awaited != finished) {
            Some(other) => Err(JobError::Failed(format!("the result was both {other:?} and {finished:?}"))),
            None => Ok(finished),
        }
    }

    fn block<'a>(&'a self, block: &'a [Statement], mut flow: Flow) -> BoxFuture<'a, Result<Flow, JobError>> {
        async move {
            for statement in block {
                flow = match statement {
                    Statement::Stage(shape) => self.stage(shape, false, flow).await?,
                    Statement::Throw(shape) => self.stage(shape, true, flow).await?,
                    Statement::Catch(body) => self.catch(body, flow).await?,
                    Statement::Scope { id, body } => self.scope(*id, body, flow).await?,
                    Statement::Once { id, is_large } => self.once(*id, *is_large, flow).await?,
                    Statement::Handles { id } => self.handles(*id, flow).await?,
                    Statement::Chain { id, is_scoped } => self.chain(*id, *is_scoped, flow).await?,
                    Statement::Searches { id } => self.searches(*id, flow).await?,
                    Statement::Pause { millis } => sleep(Duration::from_millis(*millis)).map(|()| flow).await,
                    Statement::Join { branches, is_spawned } => {
                        self.join(branches, *is_spawned, flow).await?
                    }
                    Statement::Loop { id, rounds, body, spawns_body } => {
                        self.repeat(*id, *rounds, body, *spawns_body && self.breaks_rules, flow).await?
                    }
                };
            }
            Ok(flow)
        }
        .boxed()
    }

    /// Runs a block, in a new tokio task if it `is_spawned`.
    async fn branch(&self, block: &[Statement], is_spawned: bool, flow: Flow) -> Result<Flow, JobError> {
        let Some(process) = Process::current().filter(|_| is_spawned) else {
            return self.block(block, flow).await;
        };
        let (execution, block) = (self.clone(), block.to_vec());
        let ended = process.spawn(async move { execution.block(&block, flow).await }).await;
        ended.unwrap_or_else(|error| Err(JobError::Stage(error.to_string())))
    }

    async fn join(
        &self,
        branches: &[Vec<Statement>],
        is_spawned: bool,
        flow: Flow,
    ) -> Result<Flow, JobError> {
        self.covers(if is_spawned { "spawned branches" } else { "joined branches" });
        let branches = Vec::from_iter(branches.iter().map(|it| self.branch(it, is_spawned, flow.clone())));
        let flows = try_join_all(branches).await?;
        let value = combine(flow.value, flows.iter().map(|flow| flow.value));
        Ok(Flow { value, failed: flows.into_iter().flat_map(|flow| flow.failed).collect() })
    }

    async fn repeat(
        &self,
        id: u64,
        rounds: u64,
        body: &[Statement],
        spawns_body: bool,
        flow: Flow,
    ) -> Result<Flow, JobError> {
        let mut next = 0;
        let step = |number, flow| {
            if std::mem::replace(&mut next, number + 1) != number {
                self.covers("rounds skipped");
                self.record().processes[self.process].skipped_spawned_stages |= spawns_body;
            }
            let round = mix(mix(self.round, id), number);
            let execution = Self { round, shared_name: Arc::default(), ..self.clone() };
            async move {
                let flow = execution.branch(body, spawns_body, flow).await?;
                execution.note_event(ProgramEvent::RoundEnds(round));
                Ok(if number + 1 < rounds { Continue(flow) } else { Break(flow) })
            }
        };
        self.job.iterate(&format!("loop {id}"), flow, step).await
    }

    async fn scope(&self, id: u64, body: &[Statement], flow: Flow) -> Result<Flow, JobError> {
        self.covers(if self.round == 0 { "scopes" } else { "scopes in scopes or loops" });
        let round = mix(self.round, id);
        let inner = Self { round, shared_name: Arc::default(), ..self.clone() };
        let run =
            || inner.block(body, flow.clone()).inspect(|_| self.note_event(ProgramEvent::RoundEnds(round)));
        let outcome = self.job.scope(&format!("scope {id}"), run).await;
        self.record().inner_stages.insert((round, 0));
        outcome
    }

    async fn catch(&self, body: &[Statement], flow: Flow) -> Result<Flow, JobError> {
        let inner = Self { thrown: Arc::default(), ..self.clone() };
        let outcome = inner.block(body, flow).await;
        match (outcome, lock(&inner.thrown).take()) {
            (Err(JobError::Task { .. }), Some(flow)) => {
                self.covers("failures that left a scope");
                Ok(flow)
            }
            (outcome, _) => outcome,
        }
    }

    fn start_stage(&self, id: u64) -> Place {
        let place = mix(self.round, id);
        tracing::debug!(process = self.process, id, place = format!("{place:x}"), "a stage starts");
        self.record().started.entry(place).or_insert_with(Instant::now);
        self.note_event(ProgramEvent::StageStarts(place));
        place
    }

    fn end_stage(&self, place: Place, mut flow: Flow, results: impl IntoIterator<Item = u64>) -> Flow {
        tracing::debug!(process = self.process, place = format!("{place:x}"), "a stage ends");
        flow.value = combine(flow.value, results);
        self.record().processes[self.process].stages.push((place, flow.clone()));
        if self.round != 0 {
            self.record().processes[self.process].ended_in_loops.entry(place).or_insert_with(Instant::now);
        }
        flow
    }

    /// Records a task's failure that the program has not caused. The program ends with it.
    fn unexpected(&self, place: Place, error: JobError) -> JobError {
        if let JobError::Task { why, .. } = &error {
            self.record().other_failure.get_or_insert_with(|| (place, why.clone()));
        }
        error
    }

    /// Records the deliberate failure of task 0 and returns it. Fails with any other error.
    fn handle(&self, place: Place, error: JobError, flow: &mut Flow) -> Result<JobError, JobError> {
        let is_deliberate = self.record().deliberate_failures.contains(&place);
        if !matches!(error, JobError::Task { index: 0, .. }) || !is_deliberate {
            return Err(self.unexpected(place, error));
        }
        flow.failed.insert(place);
        self.record().processes[self.process].saw_failure_at.get_or_insert_with(Instant::now);
        self.covers("failures handled");
        self.note_event(ProgramEvent::FailureArrives(place));
        Ok(error)
    }

    async fn once(&self, id: u64, is_large: bool, flow: Flow) -> Result<Flow, JobError> {
        let (place, before, name) = (self.start_stage(id), flow.value, format!("once {id}"));
        let compute = move || Ok(TaskProduct::new(place, before, 0, is_large));
        let result = match is_large {
            true => self.job.share(&name, compute).await.map(|product| product.result),
            false => self.job.once(&name, compute).await.map(|product| product.result),
        };
        Ok(self.end_stage(place, flow, [result.map_err(|error| self.unexpected(place, error))?]))
    }

    async fn handles(&self, id: u64, flow: Flow) -> Result<Flow, JobError> {
        let (place, before, name) = (self.start_stage(id), flow.value, format!("handles {id}"));
        let unexpected = |error| self.unexpected(place, error);
        let store = move |input: &u64, task: &Task<u64>| {
            Ok(task.store(&TaskProduct::new(place, before, *input, true))?)
        };
        let handles: Vec<Stored<TaskProduct>> =
            self.job.run(&name, 0..HANDLES, store).await.map_err(unexpected)?;
        let results = self.job.run(&name, handles, |handle, task| Ok(task.read(handle)?.result));
        let results = results.await.map_err(unexpected)?;
        self.covers("handles read");
        Ok(self.end_stage(place, flow, results))
    }

    async fn chain(&self, id: u64, is_scoped: bool, flow: Flow) -> Result<Flow, JobError> {
        let (place, before, name) = (self.start_stage(id), flow.value, format!("chain {id}"));
        let (job, unexpected) = (&self.job, |error| self.unexpected(place, error));
        let step = |round, previous: Option<Stored<ChainLink>>| async move {
            let store = move |previous, task: Task<_>| async move {
                sleep(STEP).await;
                Ok(task.store(&ChainLink { result: task_result(place, before, round), previous })?)
            };
            let newest = job.run_async("link", [previous], store).await.map_err(unexpected)?.pop();
            self.record().inner_stages.insert((place, round));
            Ok(if round + 1 < CHAIN_LINKS { Continue(newest) } else { Break(newest) })
        };
        // The outcomes of the loop and of the scope are stages too.
        let note_end = |number: u64| {
            tracing::debug!(process = self.process, id, number, "a loop or its scope ends");
            self.record().inner_stages.insert((place, 2 * CHAIN_LINKS + number));
        };
        let build = || job.iterate(&name, None, step).inspect(|_| note_end(1));
        let mut next = if is_scoped { job.scope(&name, build).await? } else { build().await? };
        note_end(2);
        let mut results = vec![];
        while let Some(handle) = next.take() {
            let read = job.run(&name, [handle], |handle, task| Ok(task.read(handle)?));
            for ChainLink { result, previous } in
                read.await.map_err(|error| self.unreachable(place, error))?
            {
                results.insert(0, result);
                next = previous;
                self.record().inner_stages.insert((place, CHAIN_LINKS + results.len() as u64));
            }
        }
        self.covers(if is_scoped { "chains in scopes" } else { "chains of handles" });
        Ok(self.end_stage(place, flow, results))
    }

    /// Records a failure to read a value whose handle the program has. In a loop, its round may have been discarded.
    fn unreachable(&self, place: Place, error: JobError) -> JobError {
        if self.round == 0 && error.to_string().contains("no longer exists") {
            self.record().deleted_value.get_or_insert(place);
        }
        self.unexpected(place, error)
    }

    async fn searches(&self, id: u64, flow: Flow) -> Result<Flow, JobError> {
        let (place, before, mut results) = (self.start_stage(id), flow.value, vec![]);
        for number in 0..SEARCHES {
            let search = self.job.run_async(&format!("search {id}"), 0..12_u64, move |input, _| async move {
                sleep(Duration::from_millis(10 + 40 * input)).await;
                Ok(task_result(place, before, number))
            });
            let first = search.concurrency(1).results().next().await;
            results.extend(
                first.transpose().map_err(|error| self.unexpected(place, error))?.map(|(_, result)| result),
            );
            self.record().inner_stages.insert((place, number));
        }
        self.covers("stages left early");
        Ok(self.end_stage(place, flow, results))
    }

    async fn stage(&self, shape: &StageShape, throws: bool, mut flow: Flow) -> Result<Flow, JobError> {
        let _turn = match shape.name.as_deref() {
            Some(SHARED_NAME) => Some(self.shared_name.lock().await),
            _ => None,
        };
        let place = self.start_stage(shape.id);
        let (stage, mut products) = (self.define(shape, place, flow.value), vec![]);
        let mut failure = None;
        if shape.is_streamed {
            let mut results = stage.results();
            while let Some(result) = results.next().await {
                match result {
                    Ok((index, product)) => products.push((index, product)),
                    Err(error) => failure = Some(self.handle(place, error, &mut flow)?),
                }
            }
        } else {
            match stage.await {
                Ok(all) => products.extend(all.into_iter().enumerate()),
                Err(error) => failure = Some(self.handle(place, error, &mut flow)?),
            }
        }
        // Only the added tasks have no fixed index.
        products.sort_by_key(|(index, product)| ((*index).min(shape.tasks as usize), product.input));
        let flow = self.end_stage(place, flow, products.into_iter().map(|(_, product)| product.result));
        let Some(failure) = failure.filter(|_| throws) else { return Ok(flow) };
        *lock(&self.thrown) = Some(flow);
        Err(failure)
    }

    /// Without timeouts, a task has no spare attempt, so that an interruption which counts as an error fails it.
    fn define(&self, shape: &StageShape, place: Place, before: u64) -> Map<TaskProduct> {
        let (execution, is_large) = (self.clone(), shape.has_large_results);
        let product = move |input| TaskProduct::new(place, before, input, is_large);
        let stage = match &shape.name {
            None => self.job.map(0..shape.tasks, move |input| {
                execution.record().attempts += 1;
                execution.note_event(ProgramEvent::TaskEnds(place, *input));
                product(*input)
            }),
            Some(name) => {
                let shape = shape.clone();
                self.job.run_async(name, 0..shape.tasks, move |input, task| {
                    execution
                        .clone()
                        .attempt(shape.clone(), place, input, task)
                        .map(move |ended| ended.map(|()| product(input)))
                })
            }
        };
        match self.record().has_timeouts && shape.name.is_some() {
            true => stage.concurrency(2).timeout(TASK_TIMEOUT).attempts(1000),
            false => stage.concurrency(2).attempts(1 + u32::from(shape.restores_only_in_retries)),
        }
    }

    fn hangs(&self) -> bool {
        let record = self.record();
        record.hanging.contains(&record.processes[self.process].machine)
    }

    async fn attempt(
        self,
        shape: StageShape,
        place: Place,
        input: u64,
        task: Task<u64>,
    ) -> Result<(), TaskError> {
        let machine = self.record().processes[self.process].machine;
        self.record().task_losses.note_start(place, input, machine, Instant::now());
        self.work(&shape, place, input, &task).await?;
        while input == 0 && shape.outlasts.is_some_and(|id| !self.record().has_ended(mix(0, id))) {
            self.covers("pauses beside a stage");
            task.report_progress(0.5);
            sleep(STEP).await;
        }
        while self.hangs() {
            self.covers("attempts that hung");
            self.record().stages_with_hangs.insert(place);
            sleep(STEP).await;
        }
        match shape.behavior {
            TaskBehavior::Spawns if shape.spawn_time(input) == Some(SpawnTime::AtTheEnd) => {
                self.covers("tasks added");
                task.spawn(input + 2)?;
            }
            TaskBehavior::CallsActor => {
                self.covers("actors called");
                self.note_event(ProgramEvent::ActorIsCalled(place, input));
                let (job, peer) = (&self.job, self.job.peer());
                let create = || peer.create_if_absent("all", NumberSet::default(), Placement::Spread);
                let written = async {
                    let numbers = job.retry(create).await?;
                    job.retry(|| peer.ask(&numbers, InsertNumber(Some(mix(place, input))))).await
                };
                written.await?;
            }
            TaskBehavior::AlwaysFails | TaskBehavior::FailsOnce if input == 0 => {
                let is_first = self.record().deliberate_failures.insert(place);
                if is_first || shape.behavior == TaskBehavior::AlwaysFails {
                    return Err(TaskError::permanent("a deliberate failure"));
                }
            }
            _ => {}
        }
        self.record().stages_with_results.insert(place);
        self.note_event(ProgramEvent::TaskEnds(place, input));
        Ok(())
    }

    /// An attempt fails as soon as a later one has taken over its progress. The scheduler must ignore that failure.
    async fn work(
        &self,
        shape: &StageShape,
        place: Place,
        input: u64,
        task: &Task<u64>,
    ) -> Result<(), TaskError> {
        let spawn_at =
            |time| if shape.spawn_time(input) == Some(time) { task.spawn(input + 2) } else { Ok(()) };
        spawn_at(SpawnTime::BeforeRestore)?;
        let restores = !shape.restores_only_in_retries || task.attempt() > 1;
        let restored = if restores { task.restore::<(u64, u64, ByteBuf)>()? } else { None };
        if let Some((attempt, step, padding)) = &restored {
            if *padding != progress_padding(shape, *attempt, *step) {
                self.record().wrong_progress.get_or_insert(place);
            }
            self.record().covered.extend(shape.has_large_results.then_some("large progress restored"));
            self.record()
                .covered
                .extend(shape.restores_only_in_retries.then_some("progress restored only in a retry"));
        } else {
            spawn_at(SpawnTime::AfterRestore)?;
        }
        let restored = restored.map(|(attempt, step, _)| (attempt, step));
        let attempt = {
            let mut record = self.record();
            record.superseded.extend(restored.map(|(earlier, _)| earlier));
            record.attempts += 1;
            record.attempts
        };
        // Even the tasks without steps end at different times.
        sleep(Duration::from_millis(input % 16)).await;
        let steps = shape.steps_of(input);
        let is_last_stage = shape.name.as_deref() == Some(LAST_NAME);
        let mut step = restored.map_or(0, |(_, step)| step);
        while step < steps || (shape.is_long(input) && self.record().is_prolonged(is_last_stage)) {
            sleep(STEP).await;
            if self.record().superseded.contains(&attempt) {
                self.covers("superseded attempts failed");
                return Err(TaskError::permanent(SUPERSEDED));
            }
            if step < steps {
                step += 1;
                if step == steps.div_ceil(2) {
                    spawn_at(SpawnTime::BetweenSaves)?;
                }
                task.save(&(attempt, step, progress_padding(shape, attempt, step)))?;
            }
            if 2 * step > steps {
                if !restores {
                    task.force_save(&(attempt, step, progress_padding(shape, attempt, step)))?;
                    return Err("a deliberate error".into());
                }
                self.note_event(ProgramEvent::TaskIsHalfDone(place, input));
            }
        }
        Ok(())
    }
}
