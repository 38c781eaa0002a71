//! One process's definition of a stage.

use futures_util::future::BoxFuture;
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::OnceCell;

use crate::clock::millis;
use crate::job::scheduler::messages::{Payload, RetryPolicy, SpecExtension, StageSpec};
use crate::job::scheduler::{ProgramSet, TaskSet};
use crate::job::stored_outcome::StoredOutcome;
use crate::job::tasks::allocation::UnitCounts;
use crate::job::tasks::attempt::TaskAttempt;
use crate::job::tasks::context::TaskError;
use crate::job::tasks::grace::GraceRules;
use crate::job::tasks::inputs::AnyInputs;
use crate::job::tasks::resources::{ResourceNeeds, ResourcePool, unit_counts};
use crate::job::tasks::results::FailureDetail;
use crate::job::tasks::reuse::{CurrentRun, DeclaredStage, Parameters};
use crate::job::tasks::scope::{InProgress, StageName};
use crate::job::tasks::turns::TurnTable;
use crate::job::{Job, JobError, Worker};
use crate::limits::TASK_ATTEMPTS;
use crate::peer::job_host::CallScope;
use crate::peer::{Peer, WaitError};
use crate::task::drop_caught;
use crate::util::lock::lock;

/// A task's encoded result.
pub(super) type TaskOutput = Result<Vec<u8>, TaskError>;

pub(super) type BlockingBody = dyn Fn(&Arc<TaskAttempt>) -> TaskOutput + Send + Sync;
type AsyncBody = dyn Fn(&Arc<TaskAttempt>) -> BoxFuture<'static, TaskOutput> + Send + Sync;

/// Returns why a task's encoded result from an earlier run must not be reused.
pub(in crate::job) type ResultCheck = dyn Fn(u32, &[u8]) -> Result<(), String> + Send + Sync;

/// The delay before a task's first retry, unless the stage sets another.
const DEFAULT_BACKOFF: Duration = Duration::from_secs(2);

/// The user's function.
pub(super) enum TaskBody {
    Blocking(Box<BlockingBody>),
    Async(Box<AsyncBody>),
}

impl Drop for TaskBody {
    /// A library task may be the last owner of what the function has captured.
    fn drop(&mut self) {
        match self {
            Self::Blocking(body) => drop_caught(std::mem::replace(body, Box::new(|_| Ok(Vec::new())))),
            Self::Async(body) => {
                drop_caught(std::mem::replace(body, Box::new(|_| Box::pin(std::future::pending()))))
            }
        }
    }
}

#[derive(Clone)]
pub(super) struct StagePlan {
    pub(super) name: Arc<StageName>,
    pub(super) inputs: Arc<dyn AnyInputs>,
    pub(super) digest: ByteBuf,
    pub(super) count: u32,
    /// A hash of the place in the program that started an unnamed stage.
    pub(super) site: Arc<AtomicU64>,
    /// [`StageMemory::failed`] when the program started this stage.
    pub(super) handled: Vec<String>,
    /// The calls of the loop's step that has started this stage.
    pub(super) step_calls: Option<Arc<CallScope>>,
    /// The tasks that have succeeded in the stages that this one retries. It neither runs nor delivers them.
    pub(super) succeeded: TaskSet,
    pub(super) body: Arc<TaskBody>,
    pub(super) retry: RetryPolicy,
    pub(super) max_crashes: Option<u32>,
    pub(super) timeout: Option<Duration>,
    pub(super) grace: Option<Duration>,
    pub(super) save_interval: Option<Duration>,
    pub(super) fetches_on_demand: bool,
    pub(super) concurrency: Option<usize>,
    pub(super) needs: ResourceNeeds,
    /// What each task has declared, or 0.
    pub(super) cores: u16,
    pub(super) memory_bytes: u64,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) parameters: Option<Parameters>,
    /// Whether this is the outcome of a round, and its loop has declared parameters.
    pub(super) is_declared_outcome: bool,
    pub(super) watched: Option<Parameters>,
    pub(super) accepts: Option<Arc<ResultCheck>>,
    /// The stage whose failed tasks this one retries, and the number of this retry.
    pub(super) retries: Option<(Arc<StageName>, u32)>,
}

impl StagePlan {
    pub(super) fn new(
        job: &Job,
        name: &InProgress,
        inputs: Arc<dyn AnyInputs>,
        digest: ByteBuf,
        body: TaskBody,
    ) -> Self {
        Self {
            name: name.0.clone(),
            digest,
            count: inputs.count(),
            site: Arc::default(),
            handled: lock(&job.inner.stages.failed).iter().cloned().collect(),
            step_calls: CallScope::current(),
            succeeded: TaskSet::default(),
            body: Arc::new(body),
            inputs,
            retry: RetryPolicy { attempts: TASK_ATTEMPTS, backoff_ms: millis(DEFAULT_BACKOFF) },
            max_crashes: None,
            timeout: None,
            grace: None,
            save_interval: None,
            fetches_on_demand: false,
            concurrency: None,
            needs: BTreeMap::new(),
            cores: 0,
            memory_bytes: 0,
            labels: BTreeMap::new(),
            parameters: job.parameters.as_deref().filter(|_| !name.0.is_outcome()).cloned(),
            is_declared_outcome: job.parameters.is_some() && name.0.is_outcome(),
            watched: None,
            accepts: None,
            retries: None,
        }
    }

    /// Gives a stage with declared parameters its key in the current run. This method is cancel safe.
    pub(super) async fn declare(
        &mut self,
        job: &Job,
        name: &mut InProgress,
        is_loop: bool,
    ) -> Result<Option<DeclaredStage>, JobError> {
        let Some(parameters) = &self.parameters else { return Ok(None) };
        let run = match job.inner.stages.run.get() {
            Some(run) => run.clone(),
            None => job.inner.stages.turns.enter_first().awaiting(job.current_run()).await?,
        };
        let (first, retry) = self.retries.as_ref().map_or((&self.name, 0), |(first, retry)| (first, *retry));
        let declared = DeclaredStage::new(run, first, parameters, retry, is_loop)?;
        name.rekey(&declared.key);
        self.name = name.0.clone();
        Ok(Some(declared))
    }

    /// Equal for stages that the same code starts, as in the rounds of a loop.
    pub(super) fn family(&self) -> (u64, Option<String>) {
        (self.site.load(Ordering::Relaxed), self.name.name.clone())
    }
}

/// What a process remembers from one stage to the next.
#[derive(Default)]
pub(crate) struct StageMemory {
    /// The keys of the values that the program has fetched in its main flow.
    pub(super) fetched_keys: Mutex<BTreeSet<String>>,
    pub(super) has_announced_reuse: AtomicBool,
    /// Until this is set, the process has only replayed finished stages.
    pub(super) has_joined_open_stage: AtomicBool,
    pub(super) has_announced_site: AtomicBool,
    pub(super) has_announced_repeated_name: AtomicBool,
    pub(super) announced_differences: Mutex<BTreeSet<String>>,
    /// Set once a stage has declared its parameters.
    pub(in crate::job) run: OnceCell<Arc<CurrentRun>>,
    pub(super) has_failed_tasks: AtomicBool,
    /// Newest first.
    pub(super) details: Mutex<VecDeque<FailureDetail>>,
    pub(super) has_announced_final_failure: AtomicBool,
    /// The keys of the stages whose failures the program has received, until the scheduler has made them final.
    pub(in crate::job) failed: Mutex<BTreeSet<String>>,
    /// Whether this process was refused because one of those failures has been retried.
    pub(in crate::job) is_outdated: AtomicBool,
    /// Set if the job had finished before this process started.
    pub(in crate::job) outcome: OnceLock<StoredOutcome>,
    pub(super) turns: Arc<TurnTable>,
    /// The number of stages that this process has started. A trial times its faults by it.
    pub(in crate::job) started: AtomicU64,
    /// The programs that have contributed to the stages that this process has read.
    pub(in crate::job) programs: Mutex<ProgramSet>,
    /// The [families](StagePlan::family) whose last tasks were short.
    short: Mutex<BTreeSet<(u64, Option<String>)>>,
}

impl StageMemory {
    pub(super) fn had_short_tasks(&self, family: (u64, Option<String>)) -> bool {
        lock(&self.short).contains(&family)
    }

    pub(super) fn note_short_tasks(&self, family: (u64, Option<String>), are_short: bool) {
        /// The number of families that are remembered.
        const FAMILIES: usize = 256;
        let mut short = lock(&self.short);
        if !are_short {
            short.remove(&family);
        } else if short.insert(family) && short.len() > FAMILIES {
            short.pop_first();
        }
    }
}

/// A stage that this process has started.
pub(super) struct ActiveStage {
    pub(super) plan: StagePlan,
    pub(super) declared: Option<DeclaredStage>,
    pub(super) peer: Peer,
    pub(super) resources: Arc<ResourcePool>,
    pub(super) memory: Arc<StageMemory>,
    pub(super) worker: Worker,
    pub(super) is_streamed: bool,
    pub(super) inherited: TaskSet,
    pub(super) losses: Mutex<BTreeMap<u32, LossStreak>>,
}

/// How often a failure has rolled back the calls of a task's attempts that started from the same progress.
#[derive(Default)]
pub(super) struct LossStreak {
    pub(super) progress: Option<Payload>,
    pub(super) count: u32,
}

impl ActiveStage {
    pub(super) fn new(
        job: &Job,
        plan: StagePlan,
        declared: Option<DeclaredStage>,
        is_streamed: bool,
    ) -> Result<Self, JobError> {
        Ok(Self {
            plan,
            declared,
            peer: job.peer().clone(),
            resources: job.inner.resources.clone(),
            memory: job.inner.stages.clone(),
            worker: crate::job::own_worker(job.peer()).ok_or(WaitError::NotMember)?,
            is_streamed,
            inherited: TaskSet::default(),
            losses: Mutex::default(),
        })
    }

    pub(super) fn spec(&self) -> StageSpec {
        let StagePlan { name, needs, labels, .. } = &self.plan;
        let needs = needs.iter().map(|(name, count)| format!("{count} of the resource {name:?}"));
        let labels = labels.iter().map(|(name, value)| format!("the label {name:?} = {value:?}"));
        let memory = self.plan.memory_bytes;
        let needs = needs.chain((memory > 0).then(|| format!("{} MiB of memory", memory.div_ceil(1 << 20))));
        // A finished job retries nothing.
        let is_final = self.memory.outcome.get().map(|_| name.key.clone());
        StageSpec {
            key: name.key.clone(),
            name: name.title.clone(),
            worker: self.worker.clone(),
            digest: self.plan.digest.clone(),
            count: self.plan.count,
            site: self.plan.site.load(Ordering::Relaxed),
            overlaps: name.overlaps(),
            retry: self.plan.retry,
            fails_in_order: name.map.is_some() && !self.is_streamed,
            handled: self.plan.handled.iter().cloned().chain(is_final).collect(),
            inherited: self.inherited.clone(),
            needs: needs.chain(labels).collect::<Vec<_>>().join(" and "),
            program: self.peer.job_host().program(),
            extension: SpecExtension {
                ends_at_failure: name.map.is_none() && !self.is_streamed,
                // Declared parameters tell the stages of two branches apart.
                needs_check: name.claim.needs_check() && self.declared.is_none(),
                watched: self.plan.watched.as_ref().map(|it| it.declaration.computation.clone()),
                is_overtaken: name.claim.start.overtaken.is_some(),
                max_crashes: self.plan.max_crashes,
                has_timeout: self.plan.timeout.is_some(),
                during_loop: name.starts_during_loops(),
                ..name.origin.clone()
            },
        }
    }

    pub(super) fn grace(&self) -> GraceRules {
        GraceRules { configured: self.plan.grace, departure: self.peer.job_host().time_for_tasks() }
    }

    /// How many of the cores that the process's stages share each task takes. Async tasks mostly wait, and a program
    /// that sets a limit or needs resources has chosen how many tasks run.
    pub(super) fn cores(&self) -> u16 {
        let StagePlan { body, concurrency, needs, cores, .. } = &self.plan;
        let is_default = matches!(**body, TaskBody::Blocking(_)) && concurrency.is_none() && needs.is_empty();
        (*cores).max(is_default.into()).min(self.resources.machine.cores)
    }

    pub(super) fn units(&self) -> UnitCounts {
        unit_counts(&self.plan.needs, self.cores(), self.plan.memory_bytes)
    }

    /// How many tasks this process runs concurrently.
    pub(super) fn concurrency(&self) -> usize {
        let plan = &self.plan;
        if plan.labels.iter().any(|(name, value)| self.peer.job_host().labels().get(name) != Some(value)) {
            return 0;
        }
        let machine = &self.resources.machine;
        let default = if plan.needs.is_empty() { machine.cores.into() } else { usize::MAX };
        let is_capped = machine.has_fixed_cores && matches!(*plan.body, TaskBody::Blocking(_));
        let cap = if is_capped { machine.cores.into() } else { usize::MAX };
        plan.concurrency.unwrap_or(default).min(cap).min(self.resources.capacity(&self.units()))
    }
}
