//! From a program's `main` to a cluster that stands.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::runtime::Handle;

use crate::actor::Actor;
use crate::job::ending::JobEnding;
use crate::job::exit::exit_with_runtime;
use crate::job::gather::gather;
use crate::job::give_up::Watchdog;
use crate::job::panic_exit::run_essential;
use crate::job::program_start::ProgramStart;
use crate::job::record::{RecordFiles, RecordedOutcome, is_launcher_dir, is_refusal, local_command};
use crate::job::second_job::refuse_second_job;
use crate::job::settings::Described;
use crate::job::{Job, JobError, JobState, Settings, launcher, progress_bar, restart, signals};
use crate::peer::job_host::Launch;
use crate::peer::{Builder, StartError};
use crate::task::Spawner;

impl Job {
    /// Starts this process's part in a job, with [`Settings`] from the command line, the environment or a file.
    ///
    /// Use `setup` to configure the peer further, for example to register the program's own actor kinds.
    ///
    /// This method returns when the cluster has [`Settings::peers`] members (one by default) and the members that are
    /// up have become voters. Set `peers` to at least 3 if the job must tolerate a failure from the start. If the job
    /// is already running, the method returns as soon as this process has joined. If some machines have not arrived
    /// after a minute, the job can [start without them](Builder::bootstrap_expect), except in a development cluster.
    ///
    /// From then on, SIGTERM or Ctrl-C makes the peer leave gracefully: its actors write a final checkpoint, and the
    /// pending job calls in `main` return an error. A second signal, or a signal after [`Job::finish`], exits the
    /// process.
    ///
    /// A drain in progress keeps its own deadline. A second signal also exits a process with PID 1. Two SIGTERMs within
    /// half a second count as one, because `timeout` and Slurm send duplicates. If the peer has already stopped without
    /// `finish`, the first signal exits the process after 5 seconds.
    ///
    /// If the program has no `tracing` subscriber, the library's warnings and errors are printed on standard error. A
    /// panic inside the library exits the process with status 1, so that its supervisor restarts it.
    ///
    /// If the cluster is restored from a [savepoint](crate::savepoint), the process restarts itself by executing the
    /// same program again.
    ///
    /// The peer also leaves if `main` returns without a result. If most processes do that after a task has failed, the
    /// job fails on every machine with [`JobError::Failed`].
    ///
    /// More than half of the processes that are up must agree on that within ten lease durations. One that waits in
    /// [`Job::result`] and has seen no failure agrees.
    ///
    /// The final checkpoints need the tokio runtime, which stops too early if `main` returns an error of your own, if
    /// it is single-threaded, or if a tokio task still holds the `Job`. The actors then resume as after a crash.
    ///
    /// ```no_run
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::actor::{Actor, Context, Handler, Message};
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Counter { n: u64 }
    /// # impl Actor for Counter { const KIND: &'static str = "counter"; }
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Add(u64);
    /// # impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
    /// # impl Handler<Add> for Counter {
    /// #     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 { self.n += n; self.n }
    /// # }
    /// use standin::Placement;
    /// use standin::actor::Kind;
    /// use standin::job::{Job, JobError};
    ///
    /// #[tokio::main]
    /// async fn main() -> Result<(), JobError> {
    ///     let job = Job::start(|peer| peer.kind(Kind::of::<Counter>().handles::<Add>())).await?;
    ///     let apples = job.peer().create_if_absent("apples", Counter { n: 0 }, Placement::Spread).await?;
    ///     println!("{} apples", job.peer().ask(&apples, Add(1)).await?);
    ///     job.finish(()).await
    /// }
    /// ```
    ///
    /// # Errors
    /// - [`JobError::Settings`] if a setting is missing or invalid. The message names the setting, the places that were
    ///   searched, and how to set it. A job also gets this error if its `standin run` has already finished one, or has
    ///   started the job with another program.
    /// - [`JobError::Start`] if the peer cannot start with this configuration.
    /// - [`JobError::OtherArguments`] if the data directories or the savepoints hold a job that was started with other
    ///   command-line arguments. See [`Settings::ignore_arguments`].
    /// - [`JobError::Failed`] if the job has failed and some of its processes have not left yet.
    pub async fn start(setup: impl FnOnce(Builder) -> Builder) -> Result<Self, JobError> {
        Self::start_with(Settings::parse(), setup).await
    }

    /// Like [`Job::start`], but takes the [`Settings`] as an argument. Use this if the program has its own command-line
    /// arguments, or obtains the settings in another way. Fields that are not set are read from the environment and the
    /// settings file.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Job::start`].
    pub async fn start_with(
        settings: Settings,
        setup: impl FnOnce(Builder) -> Builder,
    ) -> Result<Self, JobError> {
        crate::log::print_warnings(progress_bar::erase);
        let thread = signals::listen()?;
        let mut described = settings.describe().await?;
        // The job's outcome must still be decided when the runtimes of all programs have ended.
        described.builder = setup(described.builder).run_kind_on(JobEnding::KIND, thread);
        described.builder.yield_shared_resources();
        let dir = described.builder.chosen_data_dir();
        if let Some(host) = dir.as_deref().and_then(launcher::host_name) {
            described.builder = described.builder.label(crate::report::HOST_LABEL, host);
        }
        let launcher_dir = dir.as_deref().filter(|dir| is_launcher_dir(dir));
        let start =
            launcher_dir.and_then(|_| ProgramStart::own(described.program.as_deref(), described.arguments));
        let earlier_outcome = if let Some(dir) = launcher_dir {
            static HAS_STARTED: AtomicBool = AtomicBool::new(false);
            refuse_second_job(dir, start.as_ref(), HAS_STARTED.swap(true, Ordering::Relaxed))?
        } else {
            None
        };
        let launch = dir.as_deref().and_then(launcher::own_launch);
        let command = launcher_dir.and_then(|_| local_command());
        // On hosts, the program changes only through --resume or --roll.
        if let Some((command, resumes)) = launch.map(|launch| (launch.run, true)).or(command) {
            described.resume.command = Some(command);
            described.resume.resumes |= resumes;
        }
        described.resume.program = executable_version().unwrap_or_default();
        let record = dir.and_then(|dir| RecordFiles::open(&dir).ok()).map(Arc::new);
        if let Some((start, record)) = start.zip(record.as_ref()) {
            start.record(record);
        }
        if let Some(record) = record.as_ref().filter(|_| launch.is_some()) {
            launcher::open_relay(record, thread);
        }
        let begun = begin(described, record.clone(), launch, thread).await;
        if let Some(earlier_outcome) = earlier_outcome.filter(|_| begun.is_ok()) {
            crate::alert!(
                %earlier_outcome,
                advice = "unless this is a retry, discard the output and use one `standin run` for each job",
                "this job reuses the results of the command's previous job, which is correct only for a retry"
            );
        }
        if let (Some(record), Err(error)) = (record, &begun) {
            if is_refusal(error) {
                record.set_outcome(RecordedOutcome::Refused);
            } else if matches!(error, JobError::Start(error) if matches!(**error, StartError::Transport(_))) {
                record.set_outcome(RecordedOutcome::Unbound);
            }
        }
        begun
    }
}

/// Differs between builds: a linker puts the build's id and the sizes of its sections at the start of the file.
fn executable_version() -> io::Result<Vec<u8>> {
    let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let mut start = file.metadata()?.len().to_le_bytes().to_vec();
    file.take(4096).read_to_end(&mut start).map(|_| start)
}

fn begin(
    described: Described,
    record: Option<Arc<RecordFiles>>,
    launch: Option<Launch>,
    thread: &'static Handle,
) -> BoxFuture<'static, Result<Job, JobError>> {
    async move {
        let Described {
            mut builder,
            peers,
            slot,
            sets_exit_status,
            shows_progress,
            leave_within,
            keeps_vote,
            give_up_after,
            arguments,
            resume,
            credentials,
            program,
        } = described;
        builder.declare_launch(launch);
        let is_refused = builder.claim_with_arguments((!arguments.is_ignored).then_some(arguments.digest));
        let builder = builder.on_superseded(restart::prepare());
        let watchdog = run_essential(|| Watchdog::start(give_up_after, thread));
        let peer = match watchdog.watch_peers(builder).start().await {
            // A peer without a name of its own joins while it starts.
            Err(_) if is_refused() => {
                if sets_exit_status {
                    exit_with_runtime(JobError::OtherArguments);
                }
                return Err(JobError::OtherArguments);
            }
            started => started?,
        };
        #[cfg(feature = "http")]
        if let Some(addr) = peer.http_addr() {
            crate::info!(node = %peer.node_id(), "http://{addr}/ shows the cluster");
        }
        if let Some(record) = &record {
            record.describe(&peer, program, &credentials);
        }
        let state = JobState {
            _slot: slot,
            record,
            leave_within,
            keeps_vote,
            resume,
            arguments: Some(arguments),
            ..JobState::new(peer)
        };
        let job = Job::unowned(Arc::new(state));
        job.exit_on_panic(thread);
        signals::leave_on_signal(&job);
        watchdog.watch_job(&job);
        if let Some((launch, record)) = launch.zip(job.inner.record.clone()) {
            Spawner::on(thread.clone()).spawn(job.clone().follow_launches(launch, record));
        }
        let job = job.owned_by_program(thread, sets_exit_status);
        if let Err(why) = gather(&job, peers).await {
            if is_refused() {
                drop(job.inner.end.cause.set(JobError::OtherArguments));
            }
            job.peer().shutdown().await;
            return Err(job.ended_by().unwrap_or(JobError::Wait(why)));
        }
        if let Some(launch) = launch {
            job.check_launch(launch).await?;
        }
        job.check_arguments().await?;
        job.begin_run().await?;
        let (node, run) = (job.peer().node_id(), job.run_number());
        if run > 0 {
            crate::info!(%node, failed_runs = run, "an earlier run of this job failed");
        }
        crate::info!(%node, "the job begins");
        if shows_progress {
            job.host().spawn(progress_bar::show(job.peer().clone()).boxed());
        }
        Ok(job)
    }
    .boxed()
}
