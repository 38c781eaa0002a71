//! The program that every process runs, and its tasks.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::Peer;
use standin::job::{Job, JobError, Map, Task, TaskError};
use standin::testing::{Prng, Process};
use std::collections::BTreeSet;
use std::future::pending;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

use super::record::{ATTEMPTS, AttemptRecord, Conduct, JobRecord, ProcessRecord, StageId, TIMEOUT_MS};
use crate::plan::Plan;
use crate::trace::now_ms;
use crate::work::lock;

const LONG_TASKS: u64 = 5;
const TASKS_PER_ROUND: u64 = 6;
/// The time between two saves of a long task.
const STEP: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS);
const BACKOFF: Duration = Duration::from_millis(200);
/// A value of this size does not fit into the scheduler's state, and is stored separately.
const LARGE_BYTES: usize = 20_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum JobPhase {
    #[default]
    Faults,
    /// The cluster is being healed and checked, so no task may kill its process.
    Healing,
    /// The loop ends, and then the job.
    Ending,
}

/// What the processes share with the simulation.
#[derive(Default)]
pub struct JobWorld {
    pub phase: JobPhase,
    pub record: JobRecord,
    /// The processes that have received an outcome and are still running.
    participants: BTreeSet<usize>,
    /// The processes that have been told to stop or to leave.
    pub departing: BTreeSet<usize>,
}

impl JobWorld {
    /// Called before a process receives an outcome. The job has restarted if this is its first, and all earlier
    /// participants have ended or are departing.
    pub(super) fn join_run(&mut self, process: usize) {
        let JobRecord { processes, run, .. } = &mut self.record;
        if !self.participants.contains(&process)
            && self.participants.is_subset(&self.departing)
            && processes.iter().any(|it| it.run == *run && !it.outcomes.is_empty())
        {
            *run += 1;
        }
        if self.participants.insert(process) {
            processes[process].run = *run;
        }
    }

    pub(super) fn leave_run(&mut self, process: usize) {
        self.participants.remove(&process);
    }
}

/// Records the end of a program, however it ends.
struct RunParticipation<'a>(&'a Program);

impl Drop for RunParticipation<'_> {
    fn drop(&mut self) {
        lock(&self.0.world).leave_run(self.0.process);
    }
}

/// A task's result or progress.
#[derive(Serialize, Deserialize)]
struct Product {
    attempt: usize,
    steps: u64,
    padding: ByteBuf,
}

impl Product {
    fn new(attempt: usize, steps: u64, input: u64) -> Self {
        let bytes = if input == 1 { LARGE_BYTES } else { 0 };
        Self { attempt, steps, padding: ByteBuf::from(vec![steps as u8; bytes]) }
    }
}

/// Records how long an attempt has run, however it ends.
struct AttemptTimer<'a> {
    world: &'a Mutex<JobWorld>,
    attempt: usize,
    started_ms: u64,
}

impl Drop for AttemptTimer<'_> {
    fn drop(&mut self) {
        lock(self.world).record.attempts[self.attempt].took_ms = now_ms().saturating_sub(self.started_ms);
    }
}

/// The program in one process.
pub struct Program {
    world: Arc<Mutex<JobWorld>>,
    /// This process's number in the record.
    pub process: usize,
    seed: u64,
    seconds: u64,
    is_broken: bool,
    aborts: bool,
    /// Tells the simulation that a task has killed this process.
    on_abort: Box<dyn Fn() + Send + Sync>,
}

impl Program {
    /// Records a new process on the machine `at`.
    pub fn new(
        world: Arc<Mutex<JobWorld>>,
        plan: &Plan,
        at: usize,
        on_abort: Box<dyn Fn() + Send + Sync>,
    ) -> Arc<Self> {
        let process = {
            let JobRecord { processes, run, .. } = &mut lock(&world).record;
            let node = format!("peer-{}", at + 1);
            processes.push(ProcessRecord { node, run: *run, ..ProcessRecord::default() });
            processes.len() - 1
        };
        let is_broken = plan.jobs.is_some_and(|jobs| jobs.broken == Some(at));
        let aborts = plan.jobs.is_some_and(|jobs| jobs.aborts);
        Arc::new(Self { world, process, seed: plan.seed, seconds: plan.seconds, is_broken, aborts, on_abort })
    }

    fn phase(&self) -> JobPhase {
        lock(&self.world).phase
    }

    fn note(&self, change: impl FnOnce(&mut ProcessRecord)) {
        change(&mut lock(&self.world).record.processes[self.process]);
    }

    pub async fn main(self: Arc<Self>, peer: Peer) {
        let _participation = RunParticipation(&self);
        let ended = self.run(peer).await;
        tracing::debug!(process = self.process, ?ended);
        match ended {
            Ok(result) => self.note(|process| process.result = Some(result)),
            // These are not accepted from a survivor, which must have a result.
            Err(JobError::Drained | JobError::Call(_) | JobError::Wait(_)) => {}
            Err(error) => self.note(|process| process.error = Some(error.to_string())),
        }
    }

    /// Every process proposes its own number as each round's state and as the result, so disagreement would show.
    async fn run(self: &Arc<Self>, peer: Peer) -> Result<usize, JobError> {
        let job = &Job::on(peer).await?;
        let long = self.receive(StageId::Long, self.stage(job, StageId::Long, LONG_TASKS));
        let rounds = job.iterate("rounds", self.process, |round, state| async move {
            let follows_loss = lock(&self.world).record.losses.iter().any(|loss| loss.contains(&now_ms()));
            self.note(|process| {
                let is_repeated = process.states.last().is_some_and(|(last, _)| *last == round);
                process.repeated.extend((is_repeated && follows_loss).then_some(round));
                process.states.push((round, state));
            });
            if self.phase() == JobPhase::Ending {
                return Ok(Break(()));
            }
            let id = StageId::Round(round);
            self.receive(id, self.stage(job, id, TASKS_PER_ROUND).timeout(TIMEOUT)).await?;
            Ok(Continue(self.process))
        });
        tokio::try_join!(biased; long, rounds)?;
        job.finish(self.process).await
    }

    fn stage(self: &Arc<Self>, job: &Job, id: StageId, tasks: u64) -> Map<Product> {
        let (program, name) = (self.clone(), if id == StageId::Long { "long" } else { "short" });
        let stage =
            job.run_async(name, 0..tasks, move |input, task| program.clone().attempt(id, input, task));
        stage.concurrency(2).attempts(ATTEMPTS).backoff(BACKOFF)
    }

    /// Records a stage's outcomes. A task's failure does not end the program.
    async fn receive(&self, id: StageId, stage: Map<Product>) -> Result<(), JobError> {
        lock(&self.world).record.started_ms.entry(id).or_insert_with(now_ms);
        let mut results = stage.results();
        while let Some(result) = results.next().await {
            let (index, outcome) = match result {
                Ok((index, product)) => (index, Ok(product.attempt)),
                Err(JobError::Task { index, why }) => (index, Err(why)),
                Err(error) => return Err(error),
            };
            if let Err(why) = &outcome {
                lock(&self.world).record.failed_ms.entry(((id, index), why.clone())).or_insert_with(now_ms);
            }
            lock(&self.world).join_run(self.process);
            self.note(|process| process.outcomes.push(((id, index), outcome)));
        }
        let tasks = if id == StageId::Long { LONG_TASKS } else { TASKS_PER_ROUND };
        self.note(|process| process.completed.push((id, tasks as usize)));
        Ok(())
    }

    async fn attempt(
        self: Arc<Self>,
        id: StageId,
        input: u64,
        task: Task<u64>,
    ) -> Result<Product, TaskError> {
        let restored = task.restore::<Product>()?.map(|progress| (progress.attempt, progress.steps));
        let attempt = {
            let attempts = &mut lock(&self.world).record.attempts;
            attempts.push(AttemptRecord {
                task: (id, task.index()),
                restored,
                saved: None,
                conduct: None,
                took_ms: 0,
            });
            attempts.len() - 1
        };
        let _timer = AttemptTimer { world: &self.world, attempt, started_ms: now_ms() };
        tracing::debug!(process = self.process, attempt, ?id, input, ?restored, "an attempt starts");
        let conduct = match id {
            _ if self.is_broken => Conduct::MetBrokenMachine,
            StageId::Long if self.aborts && input == 0 => self.wait_to_abort().await,
            StageId::Long => {
                // The longest task takes as long as the faults.
                let steps = self.seconds * 2 * (input + 2) / (LONG_TASKS + 1);
                for step in restored.map_or(0, |(_, steps)| steps) + 1..=steps {
                    sleep(STEP).await;
                    lock(&self.world).record.attempts[attempt].saved = Some(step);
                    task.report_progress(step as f64 / steps as f64);
                    task.save(&Product::new(attempt, step, input))?;
                }
                Conduct::Succeeded
            }
            StageId::Round(round) => self.short_task(round, input, task.attempt()).await,
        };
        lock(&self.world).record.attempts[attempt].conduct = Some(conduct);
        match conduct {
            Conduct::Succeeded => Ok(Product::new(attempt, 0, input)),
            Conduct::Erred | Conduct::MetBrokenMachine => Err("a deliberate error".into()),
            Conduct::FailedPermanently => Err(TaskError::permanent("a deliberate permanent error")),
            // Unlike `panic!`, this prints nothing.
            Conduct::Panicked => std::panic::resume_unwind(Box::new("a deliberate panic")),
            Conduct::Hung => pending().await,
            Conduct::Aborted | Conduct::AbortedInCalm => {
                Process::current().iter().for_each(Process::kill);
                (self.on_abort)();
                pending().await
            }
        }
    }

    async fn wait_to_abort(&self) -> Conduct {
        loop {
            sleep(STEP * 2).await;
            match self.phase() {
                JobPhase::Faults => return Conduct::Aborted,
                JobPhase::Healing => {}
                JobPhase::Ending => return Conduct::AbortedInCalm,
            }
        }
    }

    /// The seed decides how a task behaves, so it does the same on every machine.
    async fn short_task(&self, round: u64, input: u64, attempt: u32) -> Conduct {
        let mut random = Prng::new(self.seed ^ (round << 32) ^ (input << 24));
        sleep(Duration::from_millis(random.below(1200))).await;
        match (random.below(20), attempt) {
            (0 | 1, 1 | 2) | (2, _) => Conduct::Erred,
            (3 | 4, 1) => Conduct::Panicked,
            (5, 1) => Conduct::Hung,
            (6, _) => Conduct::FailedPermanently,
            _ => Conduct::Succeeded,
        }
    }
}
