//! Answers one call of the script. Closing the call's socket cancels it, which drops a stage.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use serde::Deserialize;
use serde_bytes::ByteBuf;
use standin::job::{Job, JobError, Map, Parameters};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;

use super::pool::{WorkerPool, WorkerSetup};
use super::workers::StageInUse;
use super::{advice, frames, stamped};
use crate::file_stamps::FileRole;
use crate::machine::GPU;
use crate::quantities;
use crate::screen::size;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ScriptCall {
    Stage(Box<StageCall>),
    /// The pickle of the result is the frame at the start of the file.
    Finish,
    Fail(String),
    Revise(u64),
}

#[derive(Deserialize)]
struct StageCall {
    name: String,
    /// Stands for the inputs, which only the workers can read.
    keys: Vec<String>,
    computation: ComputationCall,
    /// Set under `standin_jobs.start`, whose stages are identified by their positions, and only watch `computation`.
    bindings: Option<BindingsCall>,
    concurrency: Option<usize>,
    attempts: Option<u32>,
    timeout_ms: Option<u64>,
    grace_ms: Option<u64>,
    gpus: u16,
    cores: u16,
    /// With or without a unit.
    memory: Option<String>,
    setup: WorkerSetup,
    retry_failed: u32,
}

/// What the stage's function reaches, as keys by name. `_computation.py` finds it.
#[derive(Deserialize)]
struct ComputationCall {
    parameters: BTreeMap<String, String>,
    references: BTreeMap<String, String>,
    code: BTreeMap<String, String>,
    ignored: Vec<String>,
    note: Option<String>,
    /// The script's working directory, and the files that the parameters and the code name.
    directory: Vec<u8>,
    files: Vec<Vec<u8>>,
    possible_files: Vec<Vec<u8>>,
}

impl ComputationCall {
    fn parameters(&self) -> Parameters {
        let mut all = Parameters::new().require_same_code().advice_to_ignore("pass ignore=[\"{}\"]");
        all = self.ignored.iter().fold(all, |all, name| all.ignore(name));
        all = self.parameters.iter().fold(all, |all, (name, key)| all.with(name, key));
        all = self.references.iter().fold(all, |all, (name, key)| all.with_reference(name, key));
        all = self.code.iter().fold(all, |all, (name, key)| all.code(name, key));
        self.note.iter().fold(all, |all, note| all.note_on_reuse(note))
    }
}

/// The values that a stage's function binds. All processes and runs must agree on them before they run a task.
#[derive(Deserialize)]
struct BindingsCall {
    /// The name of the stage whose only result is the agreed digest.
    name: String,
    digest: Option<String>,
    /// The error message for a process with another digest.
    conflict: String,
}

struct BindingsCheck {
    agreed: Map<String>,
    own: String,
    conflict: String,
}

impl BindingsCall {
    /// Uses the name even if there is nothing to check. The keys of later stages depend on the number of earlier ones,
    /// and must survive an edit that adds or removes a check.
    fn start(self, job: &Job) -> Option<BindingsCheck> {
        let proposal = self.digest.clone().unwrap_or_default();
        let agreed = job.run(&self.name, [()], move |(), _| Ok(proposal.clone())).concurrency(1);
        Some(BindingsCheck { agreed, own: self.digest?, conflict: self.conflict })
    }
}

struct StartedStage {
    check: Option<BindingsCheck>,
    tasks: Map<ByteBuf>,
    retry_failed: u32,
    _open: StageInUse,
}

pub struct ScriptRequest {
    /// The JSON of a [`ScriptCall`].
    pub call: io::Result<Vec<u8>>,
    pub answers: std::os::unix::net::UnixStream,
    pub file: File,
}

/// What remains of a call once it has its place in the order of the job's stages.
enum StartedCall {
    Stage(Box<StartedStage>),
    Finish(ByteBuf),
    Fail(String),
    Nothing,
}

impl ScriptRequest {
    /// Names a stage immediately. The future does the rest. No machine of the job can have more than `max_memory`.
    pub fn start<'a>(self, job: &'a Job, pool: &Arc<WorkerPool>, max_memory: u64) -> LocalBoxFuture<'a, ()> {
        let Self { call, answers, file } = self;
        let call = call.and_then(|json| Ok(serde_json::from_slice(&json)?)).map_err(unreadable);
        let started = call.and_then(|call| start(call, file, job, pool, max_memory));
        let work = async move {
            answers.set_nonblocking(true)?;
            let (mut from_script, to_script) = UnixStream::from_std(answers)?.into_split();
            let mut writer = AnswerWriter { socket: BufWriter::new(to_script), job };
            // The script waits for the end of the socket, so the stage is dropped before the next one starts.
            tokio::select! {
                written = writer.answer(started) => written,
                _ = from_script.read_u8() => Ok(()),
            }
        };
        // An error means that the script has closed the socket.
        work.map(drop::<io::Result<()>>).boxed_local()
    }
}

fn unreadable(error: io::Error) -> JobError {
    JobError::Codec(format!("cannot read the script's request: {error}"))
}

fn start(
    call: ScriptCall,
    mut file: File,
    job: &Job,
    pool: &Arc<WorkerPool>,
    max_memory: u64,
) -> Result<StartedCall, JobError> {
    Ok(match call {
        ScriptCall::Stage(call) => {
            let memory = call.memory.as_deref().map_or(Ok(0), quantities::memory);
            let memory = memory.map_err(|why| JobError::Settings(format!("memory: {why}")))?;
            if memory > max_memory {
                let (needed, found) = (size(memory), size(max_memory));
                return Err(JobError::Settings(format!(
                    "memory: a task needs {needed}, but this machine has {found}"
                )));
            }
            let (parameters, path) =
                (call.computation.parameters(), |name| PathBuf::from(OsString::from_vec(name)));
            let possible =
                call.computation.possible_files.into_iter().map(|name| (path(name), FileRole::Possible));
            let named = call.computation.files.into_iter().map(|name| (path(name), FileRole::Shared));
            let files = possible.chain(named).collect();
            let open = StageInUse::open(
                pool,
                call.name.clone(),
                call.setup,
                file,
                path(call.computation.directory),
                files,
            );
            let (runner, checker) = (open.runner(), open.runner());
            let mut stage =
                job.run(&call.name, call.keys, move |_, task| runner.run(task)).needs(GPU, call.gpus);
            stage = stage.cores(call.cores).memory(memory);
            stage = call.concurrency.into_iter().fold(stage, Map::concurrency);
            stage = call.attempts.into_iter().fold(stage, Map::attempts);
            stage = call.timeout_ms.map(Duration::from_millis).into_iter().fold(stage, Map::timeout);
            stage = call.grace_ms.map(Duration::from_millis).into_iter().fold(stage, Map::grace_period);
            stage = match call.bindings {
                Some(_) => stage.watch(parameters),
                None => stage
                    .parameters(parameters)
                    .reuse_if(move |index, result| checker.check_files(index, result)),
            };
            let check = call.bindings.and_then(|bindings| bindings.start(job));
            let started = StartedStage { check, tasks: stage, retry_failed: call.retry_failed, _open: open };
            StartedCall::Stage(Box::new(started))
        }
        ScriptCall::Finish => {
            let frame = io::Seek::rewind(&mut file).and_then(|()| frames::read(&mut file));
            StartedCall::Finish(frame.map_err(unreadable)?.body.into())
        }
        ScriptCall::Fail(why) => StartedCall::Fail(why),
        ScriptCall::Revise(revision) => job.revise(revision).map(|()| StartedCall::Nothing)?,
    })
}

struct AnswerWriter<'a> {
    socket: BufWriter<OwnedWriteHalf>,
    job: &'a Job,
}

impl AnswerWriter<'_> {
    async fn write(&mut self, kind: u8, number: usize, body: &[u8]) -> io::Result<()> {
        self.socket.write_all(&frames::header(kind, number as u64, body)).await?;
        self.socket.write_all(body).await
    }

    async fn write_outcome(&mut self, outcome: Result<(usize, ByteBuf), JobError>) -> io::Result<()> {
        match outcome {
            Ok((index, pickle)) => self.write(frames::RESULT, index, stamped::split(&pickle).0).await,
            Err(ref error @ JobError::Task { index, ref why }) => {
                let detail = self.job.failure_detail(error).unwrap_or_default();
                self.write(
                    frames::FAILURE,
                    index,
                    format!("{}\0{detail}", advice::for_python(why)).as_bytes(),
                )
                .await
            }
            Err(error) => self.write_error(&error).await,
        }
    }

    async fn write_error(&mut self, error: &JobError) -> io::Result<()> {
        self.write(frames::ERROR, error.exit_status().into(), advice::describe(error).as_bytes()).await
    }

    async fn answer(&mut self, started: Result<StartedCall, JobError>) -> io::Result<()> {
        let job = self.job;
        match started {
            Ok(StartedCall::Stage(stage)) => self.run_stage(*stage).await?,
            Ok(StartedCall::Finish(own)) => {
                let node = job.peer().node_id();
                let first = job.finish(stamped::sign(own.into_vec(), node.as_str())).await;
                self.write_outcome(first.map(|it| (stamped::is_signed_by(&it, node.as_str()).into(), it)))
                    .await?
            }
            Ok(StartedCall::Fail(why)) => self.write_outcome(Err(job.fail(why).await)).await?,
            Ok(StartedCall::Nothing) => {}
            Err(error) => self.write_outcome(Err(error)).await?,
        }
        self.write(frames::DONE, 0, &[]).await?;
        self.socket.flush().await
    }

    async fn run_stage(&mut self, stage: StartedStage) -> io::Result<()> {
        if let Some(check) = stage.check {
            match check.agreed.await {
                Ok(agreed) if agreed.contains(&check.own) => {}
                Ok(_) => {
                    // This status tells a supervisor that a restart would not help.
                    let status = JobError::OtherArguments.exit_status();
                    return self.write(frames::ERROR, status.into(), check.conflict.as_bytes()).await;
                }
                Err(error) => return self.write_error(&error).await,
            }
        }
        if stage.retry_failed == 0 {
            return self.stream(stage.tasks).await;
        }
        match stage.tasks.retry_failed(stage.retry_failed).await {
            Ok(all) => {
                for result in all.into_iter().enumerate() {
                    self.write_outcome(Ok(result)).await?;
                }
                Ok(())
            }
            Err(error) => self.write_outcome(Err(error)).await,
        }
    }

    async fn stream(&mut self, stage: Map<ByteBuf>) -> io::Result<()> {
        let mut results = stage.results();
        loop {
            let next = match results.next().now_or_never() {
                Some(next) => next,
                None => {
                    self.socket.flush().await?;
                    results.next().await
                }
            };
            match next {
                Some(outcome @ (Ok(_) | Err(JobError::Task { .. }))) => self.write_outcome(outcome).await?,
                Some(Err(error)) => return self.write_error(&error).await,
                None => return Ok(()),
            }
        }
    }
}
