//! Answers one call of the script. Closing the call's socket cancels it, which drops a stage.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use serde::Deserialize;
use serde_bytes::ByteBuf;
use standin::job::{Job, JobError, Map, Parameters};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;

use super::frames::PythonFrame;
use super::handles::{self, FETCHES_IN_FLIGHT, InputKey, PythonHandle, PythonValue};
use super::pool::{WorkerPool, WorkerSetup};
use super::scopes::{OpenSteps, ScriptScope, StepOutcome, StepStart, UsedFiles};
use super::workers::StageInUse;
use super::{advice, frames, stamped};
use crate::file_stamps::{FileRole, FileStamp, FileStamper, TaskFiles};
use crate::machine::GPU;
use crate::quantities;
use crate::screen::size;

/// The pickle of a state or a result is the frame at the start of the file. A list of handles is their locations.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ScriptCall {
    Stage(Box<StageCall>),
    Scope(Box<ScopeCall>),
    /// With the files and directories that the function has read.
    EndStep(StepEnd, Vec<Vec<u8>>),
    Fetch(String),
    Release(String),
    Finish,
    Fail(String),
    Revise(u64),
}

/// How the function of a step has ended, with the handles in what it has returned.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum StepEnd {
    Continue(String),
    Break(String),
    Raise,
}

#[derive(Deserialize)]
struct ScopeCall {
    name: String,
    computation: ComputationCall,
    /// Set under `standin_jobs.start`, as for a stage.
    bindings: Option<BindingsCall>,
    /// Set for a loop, to the handles in its first state.
    initial: Option<String>,
}

#[derive(Deserialize)]
struct StageCall {
    name: String,
    keys: Vec<InputKey>,
    /// The handles in the inputs, by their indexes.
    handles: BTreeMap<usize, String>,
    computation: ComputationCall,
    /// Set under `standin_jobs.start`, whose stages are identified by their positions, and only watch `computation`.
    bindings: Option<BindingsCall>,
    concurrency: Option<usize>,
    attempts: Option<u32>,
    timeout_ms: Option<u64>,
    grace_ms: Option<u64>,
    save_interval_ms: Option<u64>,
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
    /// Set if a notebook resumes only the stages of one cell. Its job has one process.
    resumes: bool,
    resumed_run: Option<u64>,
    /// 0 in a script.
    cell: u64,
    /// The script's working directory, and the files that the parameters and the code name.
    directory: Vec<u8>,
    files: Vec<Vec<u8>>,
    possible_files: Vec<Vec<u8>>,
    ignored_files: Vec<Vec<u8>>,
}

impl ComputationCall {
    fn mentioned_files(&self) -> BTreeMap<PathBuf, FileRole> {
        let roles = [
            (&self.possible_files, FileRole::Possible),
            (&self.ignored_files, FileRole::Ignored),
            (&self.files, FileRole::Shared),
        ];
        roles.iter().flat_map(|(names, role)| names.iter().map(|name| (path(name.clone()), *role))).collect()
    }

    fn parameters(&self) -> Parameters {
        let mut all = Parameters::new().advice_to_ignore("pass ignore=[\"{}\"]");
        all = if self.resumes { all } else { all.require_same_code() };
        all = self.resumed_run.into_iter().fold(all, Parameters::resume_from);
        all = all.interactive(self.cell);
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

/// What all calls of a script share.
pub struct CallContext<'a> {
    pub job: &'a Job,
    pub pool: &'a Arc<WorkerPool>,
    /// No machine of the job has more memory for a task.
    pub max_memory: u64,
    pub steps: OpenSteps,
}

pub struct ScriptRequest {
    /// The number of the step that has made the call, or 0 outside of all scopes and loops.
    pub step: u64,
    call: Result<ScriptCall, JobError>,
    answers: std::os::unix::net::UnixStream,
    file: File,
}

/// What remains of a call once it has its place in the order of the job's stages.
enum StartedCall {
    Stage(Box<StartedStage>),
    Scope(Box<ScriptScope>, Option<Box<BindingsCheck>>),
    Fetch(Vec<PythonHandle>),
    Release(Vec<PythonHandle>),
    Finish(ByteBuf),
    Fail(String),
    Nothing,
}

impl ScriptRequest {
    /// The frame has the number of the step, and the JSON of a [`ScriptCall`].
    pub fn new(frame: io::Result<PythonFrame>, answers: std::os::unix::net::UnixStream, file: File) -> Self {
        let step = frame.as_ref().map_or(0, |frame| frame.number);
        let call = frame.and_then(|frame| Ok(serde_json::from_slice(&frame.body)?)).map_err(unreadable);
        Self { step, call, answers, file }
    }

    /// Returns nothing unless this request ends its step. Such a request gets no answer.
    pub fn take_step_outcome(&mut self, files: &mut TaskFiles<'_>) -> Option<StepOutcome> {
        let Ok(ScriptCall::EndStep(end, opened)) = &self.call else { return None };
        opened.iter().for_each(|name| files.add_opened(&path(name.clone())));
        Some(match end {
            StepEnd::Continue(locations) => read_value(&mut self.file, locations).map(ControlFlow::Continue),
            StepEnd::Break(locations) => read_value(&mut self.file, locations).map(ControlFlow::Break),
            StepEnd::Raise => {
                Err(JobError::Stage("a scope or loop has been interrupted in this process".into()))
            }
        })
    }

    /// Names a stage immediately. The future does the rest, and adds the files that the results depend on to `files`.
    pub fn start<'a>(
        self,
        context: &'a CallContext<'a>,
        files: Option<&'a UsedFiles>,
    ) -> LocalBoxFuture<'a, ()> {
        let Self { call, answers, file, .. } = self;
        let started = call.and_then(|call| start(call, file, context));
        let work = async move {
            answers.set_nonblocking(true)?;
            let (mut from_script, to_script) = UnixStream::from_std(answers)?.into_split();
            let mut writer = AnswerWriter { socket: BufWriter::new(to_script), context, files };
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

fn read_pickle(file: &mut File) -> Result<ByteBuf, JobError> {
    let frame = io::Seek::rewind(file).and_then(|()| frames::read(file));
    Ok(frame.map_err(unreadable)?.body.into())
}

fn read_value(file: &mut File, locations: &str) -> Result<PythonValue, JobError> {
    Ok(PythonValue { pickle: read_pickle(file)?, handles: handles::parse(locations.as_bytes())? })
}

fn path(name: Vec<u8>) -> PathBuf {
    OsString::from_vec(name).into()
}

fn start(call: ScriptCall, mut file: File, context: &CallContext<'_>) -> Result<StartedCall, JobError> {
    let job = context.job;
    Ok(match call {
        ScriptCall::Stage(call) => StartedCall::Stage(Box::new(call.start(file, context)?)),
        ScriptCall::Scope(call) => {
            let scope = ScriptScope {
                name: call.name,
                parameters: call.bindings.is_none().then(|| call.computation.parameters()),
                initial: call.initial.map(|locations| read_value(&mut file, &locations)).transpose()?,
                mentioned: call.computation.mentioned_files(),
                stamper: FileStamper::in_directory(path(call.computation.directory)),
            };
            StartedCall::Scope(Box::new(scope), call.bindings.and_then(|it| it.start(job)).map(Box::new))
        }
        ScriptCall::EndStep(..) => return Err(unreadable(io::Error::other("no step is in progress"))),
        ScriptCall::Fetch(locations) => StartedCall::Fetch(handles::parse(locations.as_bytes())?),
        ScriptCall::Release(locations) => StartedCall::Release(handles::parse(locations.as_bytes())?),
        ScriptCall::Finish => StartedCall::Finish(read_pickle(&mut file)?),
        ScriptCall::Fail(why) => StartedCall::Fail(why),
        ScriptCall::Revise(revision) => job.revise(revision).map(|()| StartedCall::Nothing)?,
    })
}

impl StageCall {
    fn memory(&self, max_memory: u64) -> Result<u64, JobError> {
        let memory = self.memory.as_deref().map_or(Ok(0), quantities::memory);
        let memory = memory.map_err(|why| JobError::Settings(format!("memory: {why}")))?;
        if memory > max_memory {
            let (needed, found) = (size(memory), size(max_memory));
            return Err(JobError::Settings(format!(
                "memory: a task needs {needed}, but this machine has {found}"
            )));
        }
        Ok(memory)
    }

    fn start(mut self, file: File, context: &CallContext<'_>) -> Result<StartedStage, JobError> {
        let (job, memory) = (context.job, self.memory(context.max_memory)?);
        for (index, locations) in &self.handles {
            if let Some(key) = self.keys.get_mut(*index) {
                key.handles = handles::parse(locations.as_bytes())?.into();
            }
        }
        let parameters = self.computation.parameters();
        let (files, directory) = (self.computation.mentioned_files(), path(self.computation.directory));
        let open = StageInUse::open(context.pool, self.name.clone(), self.setup, file, directory, files);
        let (runner, checker) = (open.runner(), open.runner());
        let mut stage = job.run(&self.name, self.keys, move |_, task| runner.run(task)).needs(GPU, self.gpus);
        stage = stage.cores(self.cores).memory(memory);
        stage = self.concurrency.into_iter().fold(stage, Map::concurrency);
        stage = self.attempts.into_iter().fold(stage, Map::attempts);
        stage = self.timeout_ms.map(Duration::from_millis).into_iter().fold(stage, Map::timeout);
        stage = self.grace_ms.map(Duration::from_millis).into_iter().fold(stage, Map::grace_period);
        stage = self.save_interval_ms.map(Duration::from_millis).into_iter().fold(stage, Map::save_interval);
        stage = match self.bindings {
            Some(_) => stage.watch(parameters),
            None => {
                stage.parameters(parameters).reuse_if(move |index, result| checker.check_files(index, result))
            }
        };
        let check = self.bindings.and_then(|bindings| bindings.start(job));
        Ok(StartedStage { check, tasks: stage, retry_failed: self.retry_failed, _open: open })
    }
}

struct AnswerWriter<'a> {
    socket: BufWriter<OwnedWriteHalf>,
    context: &'a CallContext<'a>,
    files: Option<&'a UsedFiles>,
}

impl AnswerWriter<'_> {
    async fn write(&mut self, kind: u8, number: usize, body: &[u8]) -> io::Result<()> {
        self.socket.write_all(&frames::header(kind, number as u64, body)).await?;
        self.socket.write_all(body).await
    }

    async fn write_outcome(&mut self, outcome: Result<(usize, ByteBuf), JobError>) -> io::Result<()> {
        match outcome {
            Ok((index, result)) => {
                let (pickle, stamps) = stamped::split(&result);
                if let Some(files) = self.files {
                    files.add(stamps);
                }
                self.write(frames::RESULT, index, pickle).await
            }
            Err(ref error @ JobError::Task { index, ref why }) => {
                self.files.inspect(|files| files.add(vec![FileStamp::of_failed_task()]));
                let detail = self.context.job.failure_detail(error).unwrap_or_default();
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
        let job = self.context.job;
        match started {
            Ok(StartedCall::Stage(stage)) => self.run_stage(*stage).await?,
            Ok(StartedCall::Scope(scope, check)) => {
                if self.passes(check.map(|check| *check)).await? {
                    self.run_scope(*scope).await?;
                }
            }
            Ok(StartedCall::Fetch(handles)) => self.fetch(&handles).await?,
            Ok(StartedCall::Release(handles)) => {
                if let Err(error) = job.release(&handles).await {
                    self.write_error(&error).await?;
                }
            }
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

    /// Writes an error if the check fails.
    async fn passes(&mut self, check: Option<BindingsCheck>) -> io::Result<bool> {
        let Some(check) = check else { return Ok(true) };
        match check.agreed.await {
            Ok(agreed) if agreed.contains(&check.own) => return Ok(true),
            Ok(_) => {
                // This status tells a supervisor that a restart would not help.
                let status = JobError::OtherArguments.exit_status();
                self.write(frames::ERROR, status.into(), check.conflict.as_bytes()).await?;
            }
            Err(error) => self.write_error(&error).await?,
        }
        Ok(false)
    }

    async fn fetch(&mut self, handles: &[PythonHandle]) -> io::Result<()> {
        let job = self.context.job;
        let mut values = stream::iter(handles).map(|handle| job.fetch(handle)).buffered(FETCHES_IN_FLIGHT);
        while let Some(value) = values.next().await {
            match value {
                Ok(value) => self.write(frames::RESULT, 0, &value.pickle).await?,
                Err(error) => return self.write_error(&error).await,
            }
        }
        Ok(())
    }

    async fn run_scope(&mut self, scope: ScriptScope) -> io::Result<()> {
        let (sender, mut starts) = mpsc::channel(1);
        let running = scope.run(self.context, sender);
        let forwarding = async {
            while let Some(StepStart { number, body }) = starts.recv().await {
                self.write(frames::STEP, number as usize, &body).await?;
                self.socket.flush().await?;
            }
            io::Result::Ok(())
        };
        let (result, forwarded) = tokio::join!(running.boxed_local(), forwarding);
        forwarded?;
        match result {
            Ok(result) => self.write_outcome(Ok((0, result))).await,
            Err(error) => self.write_error(&error).await,
        }
    }

    async fn run_stage(&mut self, stage: StartedStage) -> io::Result<()> {
        if !self.passes(stage.check).await? {
            return Ok(());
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
