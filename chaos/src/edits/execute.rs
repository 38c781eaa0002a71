//! Runs a version of the program in one process, and records what its tasks do and what it receives.

use serde::{Deserialize, Serialize};
use standin::Peer;
use standin::job::{Job, JobError, Parameters, Task, TaskError};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

use super::program::{EditedProgram, ProgramStep, StepKind, TaskIdentity};
use crate::work::lock;

const STEP: Duration = Duration::from_millis(150);

/// The results of each task, by the numbers of the executions that have produced them.
pub type ReceivedResults = BTreeMap<TaskIdentity, BTreeSet<u64>>;

/// One version of the program, and what has happened in it.
#[derive(Default)]
pub struct VersionRecord {
    pub program: EditedProgram,
    pub redo: String,
    pub has_begun: bool,
    /// Counted over all versions.
    pub executions: u64,
    pub started: BTreeSet<TaskIdentity>,
    pub has_continued: bool,
    pub received: ReceivedResults,
    /// A task for which one process has received the same execution twice.
    pub taken_twice: Option<TaskIdentity>,
}

#[derive(Serialize, Deserialize)]
struct TaskOutcome {
    task: TaskIdentity,
    value: u64,
    execution: u64,
}

struct ProgramProcess {
    job: Job,
    record: Arc<Mutex<VersionRecord>>,
    is_fixed: bool,
    received: Mutex<BTreeSet<u64>>,
}

async fn run_task(
    identity: TaskIdentity,
    task: Task<u64>,
    record: Arc<Mutex<VersionRecord>>,
) -> Result<TaskOutcome, TaskError> {
    let (first, mut value) = task.restore()?.unwrap_or((0, 0));
    let (execution, is_fixed) = {
        let mut record = lock(&record);
        record.executions += 1;
        record.has_continued |= record.started.insert(identity.clone()) && first > 0;
        (record.executions, record.program.is_fixed)
    };
    for step in first..identity.steps() {
        sleep(STEP).await;
        value = identity.advance(value);
        task.force_save(&(step + 1, value))?;
    }
    if identity.fails(is_fixed) {
        return Err(TaskError::permanent("a bad input"));
    }
    identity.added_input().map_or(Ok(()), |input| task.spawn(input))?;
    Ok(TaskOutcome { task: identity, value, execution })
}

impl ProgramProcess {
    async fn stage(&self, step: &ProgramStep, round: u64, inputs: Vec<u64>) -> Result<Vec<u64>, JobError> {
        let (own, record) = (step.clone(), self.record.clone());
        let task = move |input, task| run_task(own.task(round, input), task, record.clone());
        let parameters = Parameters::new().with("parameter", &step.parameter).code("task", &self.is_fixed);
        let mut results =
            self.job.run_async(step.name, inputs, task).parameters(parameters).concurrency(1).results();
        let mut values = vec![];
        while let Some(outcome) = results.next().await {
            let TaskOutcome { task, value, execution } = match outcome {
                Err(JobError::Task { .. }) => continue,
                outcome => outcome?.1,
            };
            let mut record = lock(&self.record);
            if !lock(&self.received).insert(execution) {
                record.taken_twice = Some(task.clone());
            }
            record.received.entry(task).or_default().insert(execution);
            values.push(value);
        }
        values.sort_unstable();
        Ok(values)
    }

    async fn step(&self, step: &ProgramStep, mut values: Vec<u64>) -> Result<Vec<u64>, JobError> {
        let declared = self.job.parameter("step", step);
        match step.kind {
            StepKind::Scope => declared.scope(step.name, || self.stage(step, 0, values.clone())).await,
            StepKind::Loop(rounds) => {
                let round = move |round, values| async move {
                    let values = self.stage(step, round, values).await?;
                    Ok(if round + 1 < rounds {
                        ControlFlow::Continue(values)
                    } else {
                        ControlFlow::Break(values)
                    })
                };
                declared.iterate(step.name, values, round).await
            }
            _ => {
                for round in 0..step.rounds() {
                    values = self.stage(step, round, values).await?;
                }
                Ok(values)
            }
        }
    }
}

pub async fn main(peer: Peer, record: Arc<Mutex<VersionRecord>>) -> Result<Vec<Vec<u64>>, JobError> {
    let (program, redo) = {
        let record = lock(&record);
        // The manual says to remove the setting, because a process that restarts after the end would apply it again.
        (record.program.clone(), if record.has_begun { String::new() } else { record.redo.clone() })
    };
    let job = Job::resume_on(peer, &redo).await?;
    lock(&record).has_begun = true;
    let process = ProgramProcess { job, record, is_fixed: program.is_fixed, received: Mutex::default() };
    let mut results: Vec<Vec<u64>> = vec![];
    for step in &program.steps {
        let inputs = step.first_inputs(results.last().map_or(&[], Vec::as_slice));
        results.push(process.step(step, inputs).await?);
    }
    process.job.finish(results.clone()).await.map(|_| results)
}
