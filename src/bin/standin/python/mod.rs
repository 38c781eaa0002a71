//! The peer of a Python job, which `standin_jobs.start` runs as its child. It uses only the public job API, and never
//! looks inside a pickle. docs/internals/python.md describes the protocol.
//!
//! - `script` is the connection to the Python program, which sends each of its `requests` on a socket of its own.
//! - `scopes` runs the script's scopes and loops, and `handles` shows the library which stored values a pickle needs.
//! - `workers` runs the tasks on a `pool` of interpreters. `stamped` adds the versions of their files to their results.
//! - `directory` keeps the job of a script that has no settings.
//! - `frames` is the format of all messages, and `advice` puts errors in the terms of Python.

mod advice;
mod directory;
mod frames;
mod handles;
mod pool;
mod requests;
mod scopes;
mod script;
mod stamped;
mod workers;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{env, fs, io};

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustix::process::{Signal, getpid, kill_process};
use standin::WaitError;
use standin::job::{Job, JobError, Settings};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::jobs::directory::LOCKS;
use crate::machine::{GPU, gpu_count, leave_within, runtime};
use crate::reporter::{Reporter, RunSummary};
use crate::run::SUPERVISED_VARIABLE;
use directory::ScriptDirectory;
use pool::WorkerPool;
use requests::CallContext;
use scopes::OpenSteps;
use script::{ScriptCommand, ScriptLink};

/// Tells the script that the cluster is being restored from a savepoint, so it must start again.
const RESTART_STATUS: u8 = 76;
/// The time within which a signal to a whole group or service reaches this process too.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub struct PythonArguments {
    /// The version of the package.
    #[arg(long)]
    package: String,
    /// The script, whose path names the job.
    #[arg(long, allow_hyphen_values = true)]
    script: PathBuf,
    /// A digest of the script's arguments.
    #[arg(long)]
    arguments: String,
    /// Keeps a job without settings in a directory that depends on this text.
    #[arg(long, allow_hyphen_values = true)]
    keep: Option<OsString>,
    /// The script is a notebook, whose arguments differ for each kernel.
    #[arg(long)]
    notebook: bool,
    /// Prints the whole log.
    #[arg(long)]
    verbose: bool,
    /// The command that starts a worker.
    #[arg(required = true, last = true)]
    worker: Vec<OsString>,
}

impl PythonArguments {
    /// Returns the exit status.
    pub fn run(self) -> Result<u8, String> {
        let own = env!("CARGO_PKG_VERSION");
        if self.package != own {
            return Err(format!(
                "standin-jobs {} has found standin {own}; install the package again",
                self.package
            ));
        }
        // After a recovery, the library has executed this program again, and the script has greeted the earlier one.
        let Some(script) = ScriptLink::accept_greeting() else {
            record_owner("restarting");
            return Ok(RESTART_STATUS);
        };
        // The directory stays locked until the peer has stopped with the runtime.
        let mut own = None;
        runtime()?
            .block_on(self.serve(&script, &mut own))
            .map_err(|e| format!("cannot talk to the script: {e}"))
    }

    async fn serve(self, script: &ScriptLink, own: &mut Option<ScriptDirectory>) -> io::Result<u8> {
        let mut relay = SignalRelay::listen()?;
        let commands = script.listen()?;
        if !self.verbose && env::var_os(SUPERVISED_VARIABLE).is_none() {
            report_events();
        }
        let job = match self.start(own).await {
            Ok(job) => job,
            Err(error) => return script.report_start(Err(&error)).map(|()| error.exit_status()),
        };
        // The library leaves the file unchanged if a command such as `standin jobs` holds the lock at that moment.
        record_owner(&std::process::id().to_string());
        script.report_start(Ok(own.as_ref()))?;
        let pool = WorkerPool::new(self.worker);
        let max_memory = if own.is_some() { job.task_memory() } else { u64::MAX };
        let context = CallContext { job: &job, pool: &pool, max_memory, steps: OpenSteps::default() };
        answer(&context, commands, &mut relay).await;
        let peer = job.peer().clone();
        // This fails the job if the script has ended because of a failed task.
        drop(job);
        // Once the runtime has ended, the scheduler could not record that the tasks were cancelled, and did not crash.
        drop(peer.leave(leave_within(&Settings::default().resolved().unwrap_or_default())).await);
        pool.close();
        Ok(0)
    }

    async fn start(&self, own: &mut Option<ScriptDirectory>) -> Result<Job, JobError> {
        let resolved = Settings::default().resolved()?;
        *own = ScriptDirectory::open(&resolved, &self.script, self.keep.as_deref())
            .map_err(JobError::Settings)?;
        let settings = own.as_ref().map(|own| own.job.settings()).transpose().map_err(JobError::Settings)?;
        let mut settings = settings.unwrap_or_default().identified_by(&self.script, [&self.arguments]);
        settings.ignore_arguments = (self.notebook && resolved.data_dir.is_some()).then_some(true);
        // The script exits with the status.
        settings.job_exit_status = Some(false);
        let gpus = Some(gpu_count(&resolved)).filter(|gpus| *gpus > 0);
        Job::start_with(settings, |peer| gpus.into_iter().fold(peer, |peer, n| peer.task_resource(GPU, n)))
            .await
    }
}

/// Without a launcher, this process reports to the user. A script in which nothing has happened stays silent.
fn report_events() {
    let reporter = Mutex::new(Reporter::new(false));
    standin::job::filter_messages(move |line| {
        let mut reporter = reporter.lock().unwrap_or_else(PoisonError::into_inner);
        let had_ended = reporter.final_totals().is_some();
        let text = reporter.log_line("", line, Instant::now()).unwrap_or_else(|| line.into());
        match reporter.final_totals() {
            Some(it) if !had_ended && it.reused + it.repeated + it.failed > 0 => {
                reporter.summarize(RunSummary::default())
            }
            _ => text,
        }
    });
}

/// A restarted script starts a new process, which `standin run` must not treat as a second job. The lock file says
/// `restarting` until that process has started.
fn record_owner(owner: &str) {
    if let (Some(_), Some(dir)) = (env::var_os(SUPERVISED_VARIABLE), env::var_os("STANDIN_DATA_DIR")) {
        drop(fs::write(Path::new(&dir).join(LOCKS[0]), owner));
    }
}

/// Starts the requests in the order in which the script has made them, and answers them concurrently. Returns when the
/// script has no further use for the job.
async fn answer(
    context: &CallContext<'_>,
    mut commands: mpsc::Receiver<ScriptCommand>,
    relay: &mut SignalRelay,
) {
    let mut answers = FuturesUnordered::new();
    loop {
        tokio::select! {
            command = commands.recv() => match command {
                Some(ScriptCommand::Request(request)) if request.step > 0 => context.steps.deliver(request),
                Some(ScriptCommand::Request(request)) => answers.push(request.start(context, None)),
                Some(ScriptCommand::Stop(signal)) => break relay.pass_on(signal).await,
                None => return,
            },
            Some(()) = answers.next() => {}
        }
    }
    drop(commands);
    // The stages stay open while the peer leaves, so that their tasks can save their progress.
    let departure = async {
        while let Err(WaitError::Deadline(_)) =
            context.job.peer().wait_until(|_| false, Duration::from_hours(1)).await
        {}
    };
    let answering = async {
        answers.count().await;
        std::future::pending().await
    };
    tokio::select! {
        () = departure => {}
        () = answering => {}
    }
}

/// The signals that this process has received itself.
struct SignalRelay([tokio::signal::unix::Signal; 2]);

impl SignalRelay {
    fn listen() -> io::Result<Self> {
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]))
    }

    /// Raises the script's signal, unless this process has got one too: a second one would end it immediately.
    async fn pass_on(&mut self, stop: Signal) {
        let [interrupt, terminate] = &mut self.0;
        let own = async {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
        };
        if timeout(SIGNAL_DELAY, own).await.is_err() {
            let _ = kill_process(getpid(), stop);
        }
    }
}
