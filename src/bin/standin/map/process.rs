//! One process of the job. It uses only the public job API.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, Signal, getpid, getrlimit, kill_process};
use standin::actor::Copies;
use standin::job::{Job, JobError, Map, ReusePreview, Settings, Task, TaskError};
use standin::report::{BlockerKind, Report};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::attempt::AttemptRunner;
use super::attempt_dirs::{AttemptDirs, KEPT_DIR};
use super::delivery::Delivery;
use super::identity::{CommandCode, DOUBTS_FILE, STAGE, TaskInput, redo_option, values_text};
use super::output_server::OutputServer;
use super::plan::{CommandPlan, TaskLimits};
use super::records::{RecordFile, ResultRecord};
use super::released::ReleasedFiles;
use super::result::CommandOutput;
use super::task_files::OutputPacker;
use super::{WORK_DIR, failed_attempts};
use crate::machine::{GPU, gpu_count, leave_within, runtime};
use crate::run::{Console, progress_of, write_atomically};
use crate::screen::count;

/// The job stops if this many first tasks have all failed, and no other has succeeded.
const PROBING_TASKS: u32 = 10;
/// A task has two pipes and a log.
const DESCRIPTORS_PER_TASK: u64 = 3;
const OWN_DESCRIPTORS: u64 = 64;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Unless the settings give a number, large output has this many copies besides the first. With majority copies, each
/// of three machines would need room for all of it.
const OUTPUT_COPIES: u8 = 1;
/// The wait for a launcher is announced after this time.
const PICKUP_NOTICE: Duration = Duration::from_secs(10);
/// The library takes a wait for the result that lasts a minute for a mistake of the program, so it starts again.
const RESULT_WAIT: Duration = Duration::from_secs(45);
const SHOWN_LOSSES: usize = 20;
/// From this level of the cluster's log, a stage can declare its parameters.
const REUSE_LEVEL: u64 = 8;
const POSITIONAL_NOTICE: &str = "an earlier release has started this job, so changes of its scripts and input files \
                                 are not detected; if they affect finished tasks, start again with --discard";
const AGREEMENT_STAGE: &str = "map command";
const OTHER_JOB: &str = "the settings lead to a job with another command or other inputs, because a job keeps those of \
                         its first process. To change them, stop all processes, and start them with empty data \
                         directories and the same inputs in the same order. Another job also needs another token";

/// Why a process ends without success.
pub enum MapError {
    Job(JobError),
    Other(String),
}

impl From<JobError> for MapError {
    fn from(error: JobError) -> Self {
        Self::Job(error)
    }
}

impl From<String> for MapError {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl MapError {
    /// Prints the error, and returns the exit status.
    pub fn report(&self, console: &Console) -> u8 {
        match self {
            // The summary has it.
            Self::Job(JobError::Failed(_)) => {}
            Self::Job(error) => console.notify(&error.to_string()),
            Self::Other(why) => console.notify(why),
        }
        if let Self::Job(error) = self { error.exit_status() } else { 1 }
    }
}

/// Where a process puts the outcomes of the tasks.
pub enum OutcomeSink<'a> {
    User(&'a mut Delivery),
    Launcher(RecordFile, &'a OutputServer),
}

fn unwritable(error: &std::io::Error) -> String {
    format!("cannot write the results to the data directory: {error}")
}

impl OutcomeSink<'_> {
    /// Returns false if the task's stored output no longer exists.
    async fn take(&mut self, index: u32, output: Option<CommandOutput>, job: &Job) -> Result<bool, MapError> {
        let delivery = match self {
            Self::User(delivery) => delivery,
            Self::Launcher(file, server) => {
                if output.as_ref().is_some_and(|output| output.stored.is_some()) {
                    server.offer(index)?;
                }
                let record =
                    output.map_or(ResultRecord::Failure(index), |it| ResultRecord::Output(index, it));
                return Ok(file.append(record).map(|()| true).map_err(|e| unwritable(&e))?);
            }
        };
        let (has_failed, stored) = (output.is_none(), output.as_ref().and_then(|it| it.stored.clone()));
        if let Some(output) = output {
            delivery.deliver(index, output).await?;
        }
        let mut is_lost = false;
        while let Some(stored) = stored.as_ref().filter(|_| !is_lost)
            && let Some((_, offset)) = delivery.awaited().filter(|(awaited, _)| *awaited == index)
        {
            match stored.read_piece(job, offset).await {
                Err(JobError::Stage(_)) => is_lost = true,
                piece => delivery.add_piece(&piece?).await?,
            }
        }
        if has_failed || is_lost {
            delivery.note_failure(index);
            delivery.print_ready().await?;
        }
        Ok(!is_lost)
    }

    async fn finish(&mut self) -> Result<(), String> {
        match self {
            Self::User(delivery) => delivery.finish().await,
            Self::Launcher(file, _) => file.sync().map_err(|e| unwritable(&e)),
        }
    }
}

/// Who has chosen the data directory.
#[derive(Clone, Copy)]
pub enum DataPlace<'a> {
    /// This command, for a job with one process. `output` and `has_dir` are its options.
    Own {
        output: Option<&'a Path>,
        has_dir: bool,
    },
    Host,
    Settings,
}

impl DataPlace<'_> {
    /// The directory for files that must outlast the job. It is on the file system of the data directory.
    fn kept_dir(self, data_dir: &Path) -> PathBuf {
        match self {
            Self::Own { .. } | Self::Host => data_dir.with_file_name(KEPT_DIR),
            Self::Settings => data_dir.join(KEPT_DIR),
        }
    }

    /// Only a job with one process and no savepoints has all readers of its values here.
    fn released_files(self, data_dir: &Path) -> Result<Option<Arc<ReleasedFiles>>, String> {
        let Self::Own { output: Some(output), .. } = self else { return Ok(None) };
        ReleasedFiles::open(data_dir, output).map(|released| Some(released.into()))
    }

    fn advice_to_move(self) -> &'static str {
        match self {
            Self::Own { has_dir: false, .. } => {
                "stop the command, and add --dir DIR, which moves the job there"
            }
            Self::Own { .. } => {
                "stop the command, move that directory into another one, and name that with --dir"
            }
            Self::Host => {
                "run the command with --stop, and then with another --dir, which moves the job there"
            }
            Self::Settings => "stop this process, move that directory, and change the setting `data-dir`",
        }
    }
}

/// A process that has joined its job.
pub struct MapProcess {
    pub job: Job,
    plan: Arc<CommandPlan>,
    runner: Arc<AttemptRunner>,
    pub released: Option<Arc<ReleasedFiles>>,
    advice_to_move: &'static str,
    console: Console,
    shows_progress: bool,
    leave_within: Duration,
    /// Whether the job identifies its tasks by their positions, as earlier releases do.
    is_positional: bool,
}

impl MapProcess {
    /// The commands get `variables` in addition to the environment.
    pub async fn start(
        plan: &Arc<CommandPlan>,
        mut settings: Settings,
        place: DataPlace<'_>,
        variables: Vec<(String, String)>,
        console: &Console,
    ) -> Result<Self, MapError> {
        let resolved = settings.resolved()?;
        let leave_within = leave_within(&resolved);
        let gpus = Some(gpu_count(&resolved)).filter(|gpus| plan.limits.gpus > 0 && *gpus > 0);
        // The library's bar would not make way for the output.
        settings.job_progress = Some(false);
        let settings = settings.identified_by("map", [&plan.digest]);
        let job = Job::start_with(settings, |peer| {
            gpus.into_iter().fold(peer, |peer, n| peer.task_resource(GPU, n))
        });
        let job = job.await?;
        let is_positional = check_job(&job, plan).await?;
        if is_positional {
            console.notify(POSITIONAL_NOTICE);
        }
        let data_dir = job.data_dir().ok_or_else(|| "cannot use the data directory".to_owned())?;
        let has_copies = resolved.value_copies.or(resolved.copies).is_some();
        let copies = (!has_copies).then_some(Copies::Count(OUTPUT_COPIES));
        let (packer, kept) = (OutputPacker { runtime: Handle::current(), copies }, place.kept_dir(data_dir));
        let runner =
            AttemptDirs::open(data_dir, kept, &plan.digest, resolved.redo.is_some(), console.clone())
                .and_then(|dirs| {
                    AttemptRunner::new(plan.clone(), variables, data_dir, dirs, packer, console.clone())
                });
        let runner = Arc::new(runner.map_err(|e| format!("cannot write to {}: {e}", data_dir.display()))?);
        let shows_progress = resolved.job_progress != Some(false);
        Ok(Self {
            released: place.released_files(data_dir)?,
            advice_to_move: place.advice_to_move(),
            job,
            plan: plan.clone(),
            runner,
            console: console.clone(),
            shows_progress,
            leave_within,
            is_positional,
        })
    }

    /// Refuses to take part in a job that other processes have started with another command or other inputs at the same
    /// time, or that has run here in another working directory. The launcher and the name of a local job rule out both.
    pub async fn check_agreement(&self, ignores_arguments: bool) -> Result<(), MapError> {
        let own = self.plan.digest.clone();
        let is_fixed = self.is_positional || !ignores_arguments;
        if is_fixed && self.job.once(AGREEMENT_STAGE, move || Ok(own.clone())).await? != self.plan.digest {
            return Err(OTHER_JOB.to_owned().into());
        }
        let (dir, name) = (self.data_dir().join(WORK_DIR), "working-directory");
        let record = dir.join(name);
        let current =
            std::env::current_dir().map_err(|e| format!("cannot use the working directory: {e}"))?;
        match fs::read(&record).map(|bytes| PathBuf::from(OsString::from_vec(bytes))) {
            Ok(earlier) if earlier != current && !ignores_arguments => Err(format!(
                "this job has run in {}, where its inputs may name other files. Run it there, use empty data \
                 directories, or set STANDIN_IGNORE_ARGUMENTS=true",
                earlier.display()
            )
            .into()),
            Ok(_) => Ok(()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                Ok(write_atomically(&dir, name, current.as_os_str().as_encoded_bytes())
                    .map_err(|e| unwritable(&e))?)
            }
            Err(e) => Err(format!("cannot read {}: {e}", record.display()).into()),
        }
    }

    pub fn data_dir(&self) -> &Path {
        self.job.data_dir().unwrap_or(Path::new(""))
    }

    /// Whether this process has advised `--redo`, for which the job must be kept.
    pub fn has_doubts(&self) -> bool {
        self.runner.code.stamper.has_reported_doubts()
    }

    /// Takes part in all tasks, and ends the job.
    pub async fn run(&self, mut sink: OutcomeSink<'_>) -> Result<(), MapError> {
        let server = if let OutcomeSink::Launcher(_, server) = sink { Some(server) } else { None };
        let serve = async {
            let Some(server) = server else { return std::future::pending().await };
            server.serve(&self.job).await
        };
        let failure = tokio::select! {
            failure = self.run_tasks(&mut sink) => failure,
            never = serve => never,
            never = self.explain_full_disk() => never,
            never = self.inform_user() => never,
        };
        self.console.show_progress(None);
        match self.end(failure, sink).await {
            Err(MapError::Other(why)) => {
                // Once the runtime has ended, the scheduler could not record that the tasks were cancelled, and did not
                // crash.
                drop(self.job.peer().leave(self.leave_within).await);
                Err(why.into())
            }
            outcome => outcome,
        }
    }

    async fn end(
        &self,
        failure: Result<Option<String>, MapError>,
        mut sink: OutcomeSink<'_>,
    ) -> Result<(), MapError> {
        if let OutcomeSink::User(delivery) = &mut sink {
            failed_attempts::read_all(self.data_dir())
                .for_each(|(index, it)| delivery.note_attempt(index, &it));
            delivery.delete_originals()?;
        } else if self.has_doubts() {
            fs::write(self.data_dir().join(WORK_DIR).join(DOUBTS_FILE), "").map_err(|e| unwritable(&e))?;
        }
        if matches!(failure, Ok(_) | Err(MapError::Job(JobError::Failed(_)))) {
            sink.finish().await?;
        }
        let failure = failure?;
        if matches!(sink, OutcomeSink::User(_)) {
            self.observe().await;
        }
        match failure {
            // No stage may follow, because that would make the failures final.
            Some(why) => Err(self.job.fail(why).await.into()),
            None => Ok(self.job.finish(()).await?),
        }
    }

    /// Limits the tasks to those for which this process has file descriptors.
    fn concurrency(&self) -> Option<usize> {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let fitting = (limit.saturating_sub(OWN_DESCRIPTORS) / DESCRIPTORS_PER_TASK).max(1);
        let jobs = self.plan.limits.jobs?;
        if u64::from(jobs).min(self.plan.count().into()) > fitting {
            self.console.notify(&format!(
                "only {fitting} tasks run at a time, because of the limit of {limit} open files; raise it with \
                 `ulimit -n`"
            ));
        }
        Some(u64::from(jobs).min(fitting) as usize)
    }

    /// Returns why the job has failed, if it has.
    async fn run_tasks(&self, sink: &mut OutcomeSink<'_>) -> Result<Option<String>, MapError> {
        let (runner, total) = (self.runner.clone(), self.plan.count());
        let TaskLimits {
            attempts, timeout, grace, gpus, keep_going, cores, memory_bytes, save_interval, ..
        } = self.plan.limits;
        let run = move |input: &_, task: &_| runner.run(input, task);
        let stage = if self.is_positional {
            self.job.run(&positional_name(&self.plan), (0..total).map(TaskInput::Index), run)
        } else {
            declared_stage(&self.job, &self.plan, self.runner.code.clone(), self.released.clone(), run)
        };
        let stage = stage
            .attempts(attempts)
            .grace_period(grace)
            .needs(GPU, gpus)
            .cores(cores.unwrap_or(0))
            .memory(memory_bytes);
        let stage = self.concurrency().into_iter().fold(stage, Map::concurrency);
        let stage = save_interval.into_iter().fold(stage, Map::save_interval);
        let mut lost = vec![];
        let mut results = timeout.into_iter().fold(stage, |stage, limit| stage.timeout(limit)).results();
        let (mut failed, mut failed_probes, mut may_stop) = (0, 0, !keep_going && total > PROBING_TASKS);
        while let Some(outcome) = results.next().await {
            let (index, output) = match outcome {
                Ok((index, output)) => (index as u32, Some(output)),
                Err(JobError::Task { index, .. }) => (index as u32, None),
                Err(error) => return Err(error.into()),
            };
            may_stop &= output.is_none();
            failed += u64::from(output.is_none());
            failed_probes += u32::from(index < PROBING_TASKS);
            let original = self.runner.dirs.note_outcome(index, output.as_ref());
            if !sink.take(index, output, &self.job).await? {
                lost.push(index);
            } else if let (Some(dir), OutcomeSink::User(delivery)) = (original, &mut *sink) {
                delivery.delete_when_durable(dir)?;
            }
            if let Some(batch) = self.released.as_deref().map(ReleasedFiles::take_batch).transpose()?
                && !batch.is_empty()
            {
                self.job.release(&batch).await?;
            }
            if may_stop && failed_probes == PROBING_TASKS {
                return Ok(Some(format!(
                    "the first {PROBING_TASKS} tasks have all failed; correct the cause, or add --keep-going"
                )));
            }
        }
        if let OutcomeSink::Launcher(file, server) = sink
            && server.has_offers()
        {
            file.append(ResultRecord::End).map_err(|e| unwritable(&e))?;
            lost = self.await_launcher(server).await?;
        }
        let failure = (failed > 0).then(|| format!("{} failed", count(failed, "task has", "tasks have")));
        Ok(self.describe_losses(&lost).or(failure))
    }

    /// Waits until a launcher has fetched the stored output, from any host. Returns the tasks whose output is lost.
    async fn await_launcher(&self, server: &OutputServer) -> Result<Vec<u32>, JobError> {
        let ended_elsewhere = async {
            loop {
                if let Ok(outcome) = timeout(RESULT_WAIT, self.job.result::<()>()).await {
                    return outcome;
                }
            }
        };
        let explain = async {
            sleep(PICKUP_NOTICE).await;
            self.console.notify(
                "all tasks have ended, and the job stays open until its command has fetched their output; if that \
                 command has been detached, run it again",
            );
            std::future::pending().await
        };
        tokio::select! {
            lost = server.until_received() => Ok(lost),
            outcome = ended_elsewhere => outcome.map(|()| vec![]),
            never = explain => never,
        }
    }

    fn describe_losses(&self, lost: &[u32]) -> Option<String> {
        let options =
            Vec::from_iter(lost.iter().take(SHOWN_LOSSES).map(|index| redo_option(&self.plan, *index)));
        (!lost.is_empty()).then(|| {
            let tasks = count(lost.len() as u64, "task", "tasks");
            format!(
                "all copies of the output of {tasks} are lost; run the command again with {}",
                options.join(" ")
            )
        })
    }

    /// The library's blocker knows neither this machine's directory nor the command's options.
    async fn explain_full_disk<Never>(&self) -> Never {
        let node = self.job.peer().node_id().to_string();
        loop {
            sleep(DISK_CHECK_INTERVAL).await;
            let blockers = self.job.peer().report().blockers;
            let mut waits = blockers.iter().filter(|it| it.kind == BlockerKind::Disk).map(|it| &it.awaited);
            if waits.any(|awaited| awaited.split([' ', ',']).any(|word| word == node)) {
                break;
            }
        }
        self.console.notify(&format!(
            "the full disk is that of {}. To continue on another one with all results, {}",
            self.data_dir().display(),
            self.advice_to_move
        ));
        std::future::pending().await
    }

    async fn inform_user<Never>(&self) -> Never {
        tokio::select! {
            never = self.show_progress(), if self.shows_progress => return never,
            () = until_signal() => {}
        }
        self.console.show_progress(None);
        self.console.notify("stopping the running tasks; a second signal kills them");
        std::future::pending().await
    }

    async fn show_progress<Never>(&self) -> Never {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            self.console.show_progress(progress_of(&self.observe().await));
        }
    }

    async fn observe(&self) -> Report {
        let mut report = self.job.peer().report();
        (report.job, report.job_is_stale) = (self.job.progress().await.ok(), false);
        self.console.observe(&report);
        report
    }
}

fn declared_stage(
    job: &Job,
    plan: &CommandPlan,
    code: Arc<CommandCode>,
    released: Option<Arc<ReleasedFiles>>,
    run: impl Fn(&TaskInput, &Task<TaskInput>) -> Result<CommandOutput, TaskError> + Send + Sync + 'static,
) -> Map<CommandOutput> {
    job.run(STAGE, (0..plan.count()).map(|index| TaskInput::Values(values_text(plan, index))), run)
        .parameters(code.parameters())
        .reuse_if(move |index, output| {
            code.check_result(index, output)?;
            released.as_ref().map_or(Ok(()), |released| released.check_reuse(index as u32, output))
        })
}

/// What the job with these settings would do. Returns `None` if an earlier release has started it.
pub async fn preview(
    plan: &Arc<CommandPlan>,
    mut settings: Settings,
    place: DataPlace<'_>,
) -> Result<Option<ReusePreview>, MapError> {
    settings.job_progress = Some(false);
    let job = Job::start_with(settings.identified_by("map", [&plan.digest]), |peer| peer).await?;
    if check_job(&job, plan).await? {
        eprintln!("standin: all commands are listed, because an earlier release has started the kept job");
        return Ok(None);
    }
    let released = place.released_files(job.data_dir().unwrap_or(Path::new("")))?;
    Ok(Some(
        declared_stage(&job, plan, CommandCode::read(plan).into(), released, |_, _| {
            Err("a dry run runs no task".into())
        })
        .preview()
        .await?,
    ))
}

/// The inputs of such a stage are only numbers, so its name keeps it from sharing results with another command or list.
fn positional_name(plan: &CommandPlan) -> String {
    format!("{STAGE} {:.12}", plan.digest)
}

/// Returns whether the job is positional. A process whose settings were meant for another job must not finish that job.
async fn check_job(job: &Job, plan: &CommandPlan) -> Result<bool, MapError> {
    let (stages, positional) = (job.progress().await?.stages, positional_name(plan));
    let has_other_stage =
        stages.iter().any(|stage| ![&positional, STAGE, AGREEMENT_STAGE].contains(&&*stage.name));
    if has_other_stage || job.peer().actors().iter().any(|actor| !actor.id.kind().starts_with("standin.")) {
        return Err(OTHER_JOB.to_owned().into());
    }
    let is_earlier_cluster = job.peer().report().upgrade.is_some_and(|upgrade| upgrade.level < REUSE_LEVEL);
    Ok(is_earlier_cluster || stages.iter().any(|stage| stage.name == positional))
}

/// Returns after a signal that stops the job. The library handles the others, and closing the terminal becomes SIGTERM:
/// the process would otherwise die, and its tasks would be suspected of that.
async fn until_signal() {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let receive = async |kind: Option<SignalKind>| match kind.and_then(|kind| signal(kind).ok()) {
        Some(mut signals) => signals.recv().await,
        None => std::future::pending().await,
    };
    tokio::select! {
        // `nohup` ignores it.
        _ = receive(ignored.is_some_and(|mask| mask & 1 == 0).then(SignalKind::hangup)) => {
            let _ = kill_process(getpid(), Signal::TERM);
        }
        _ = receive(Some(SignalKind::interrupt())) => {}
        _ = receive(Some(SignalKind::terminate())) => {}
    }
}

/// Runs a process that the launcher has started, and returns its exit status.
pub fn run_on_host(plan: Arc<CommandPlan>, console: &Console) -> Result<u8, String> {
    let work = async move {
        let process = MapProcess::start(&plan, Settings::default(), DataPlace::Host, vec![], console).await?;
        let file = RecordFile::create(process.data_dir()).map_err(|e| unwritable(&e))?;
        process.run(OutcomeSink::Launcher(file, &OutputServer::bind(process.data_dir()))).await
    };
    runtime()?.block_on(async {
        let status = work.await.map_or_else(|error| error.report(console), |()| 0);
        console.flush().await.map(|()| status)
    })
}
