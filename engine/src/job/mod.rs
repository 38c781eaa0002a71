//! Jobs: programs that run on many machines and produce one result.
//!
//! Every machine runs the same program with the same settings. [`Job::start`] returns when the cluster is ready, and
//! [`Job::map`] distributes work across all processes. [`Job::finish`] commits one result, delivers it to every
//! process, and shuts their peers down gracefully.
//!
//! If a process is lost, start it again on any machine, even with an empty disk. It runs the program from the beginning
//! and receives the results of the work that is already done.
//!
//! ```no_run
//! # use standin_engine as standin;
//! use standin::job::{Job, JobError};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), JobError> {
//!     let job = Job::start(|peer| peer).await?;
//!     let squares = job.map(0..1000u64, |n| n * n).await?;
//!     println!("{}", job.finish(squares.iter().sum::<u64>()).await?);
//!     Ok(())
//! }
//! ```

// The implementation is divided into these private modules:
//
// - `settings` reads the configuration, and `development` provides defaults for local experiments. `start` joins the
//   cluster, and `signals` handles signals that interrupt the job.
// - `ending` stores the outcome and delivers it to all processes. `verdict` decides whether the job has failed,
//   `failure` implements one process's part in that decision, and `exit` acts when `main` returns without a result.
// - `tasks` runs stages of tasks in one process. `scheduler` assigns tasks to processes, `scheduler_actor` and
//   `janitor` connect it to the cluster, `values` stores large values, and `page` reads the maps of release 2a3b924.
// - `cancel` fails a run for an operator. `record` describes the job in the data directory, for the command.
// - `launcher` serves `standin run --hosts`: it relays clients through ssh, and ends the processes of a replaced run.
// - `give_up` ends a process that has been blocked for too long.
// - `stored_outcome` tells a new process that the job has already finished.
// - `restart` starts the program again after a recovery from a savepoint.
// - `runs` finds the run of a process, for the stages that declare their parameters.
// - `revision` handles changes of the program while the job runs, and `arguments` changes of its arguments.
// - `progress` fetches the scheduler's report, and `progress_bar` shows it on a terminal or in the log.
// - `children` starts processes that end with their task.
// - `topic` implements publish-subscribe.
//
// All of them reach the peer only through its public API and `peer::job_host`.

mod arguments;
mod cancel;
#[cfg(feature = "job")]
mod children;
mod codec;
#[cfg(feature = "job")]
mod development;
mod ending;
mod error;
#[cfg(feature = "job")]
mod exit;
mod failure;
#[cfg(feature = "job")]
mod gather;
#[cfg(feature = "job")]
mod give_up;
#[cfg(test)]
pub(crate) mod golden;
mod idle;
mod janitor;
#[cfg(feature = "job")]
mod launcher;
mod orphans;
mod page;
#[cfg(feature = "job")]
mod panic_exit;
#[cfg(feature = "job")]
mod program_start;
mod progress;
#[cfg(feature = "job")]
mod progress_bar;
#[cfg(feature = "job")]
mod record;
mod references;
#[cfg(feature = "job")]
mod restart;
mod retry;
mod revision;
mod runs;
mod scheduler_actor;
#[cfg(feature = "job")]
mod second_job;
#[cfg(feature = "job")]
mod settings;
#[cfg(feature = "job")]
mod signals;
#[cfg(feature = "job")]
mod start;
mod stored_outcome;
mod tasks;
mod topic;
mod value_actors;
mod values;
mod verdict;

use standin_core::scheduler::{self, Worker};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub use crate::actor::ask_all::{Answers, AskAll};
#[cfg(feature = "job")]
pub use crate::log::filter_messages;
#[cfg(feature = "job")]
pub use children::ChildGroup;
pub use ending::finish;
pub use error::JobError;
#[cfg(feature = "testing")]
pub(crate) use failure::VOTE_LEASES;
pub(crate) use progress::progress_provider;
#[cfg(feature = "job")]
pub use settings::Settings;
#[cfg(feature = "job")]
pub use tasks::CommandEvent;
pub use tasks::{
    BytesWriter, ContextError, Map, Parameters, Results, ReusePreview, Stored, StoredBytes, Task, TaskError,
};
pub use topic::Topic;

use crate::error::CallError;
use crate::peer::job_host::JobHost;
use crate::peer::{Builder, Peer};

/// A handle to this process's part in a job that runs on many machines. Clones share the same state.
#[derive(Clone)]
pub struct Job {
    inner: Arc<JobState>,
    /// Set by [`Job::with_parameters`].
    parameters: Option<Arc<Parameters>>,
    /// Set by [`Job::reuse_if`].
    state_check: Option<Arc<tasks::ResultCheck>>,
    /// Set in the clones that a program holds after [`Job::start`].
    #[cfg(feature = "job")]
    _owner: Option<Arc<exit::JobOwner>>,
}

struct JobState {
    peer: Peer,
    /// Names the stages that the program starts outside of loops.
    scope: Arc<tasks::StageScope>,
    resources: Arc<tasks::ResourcePool>,
    stages: Arc<tasks::StageMemory>,
    /// Whether this process knows the result, and is about to end.
    is_ending: AtomicBool,
    end: ending::ProcessEnd,
    resume: runs::ResumeRequest,
    /// What each call of [`Job::revise`] has added to the keys of stages.
    revisions: std::sync::Mutex<Vec<String>>,
    /// The deadline of a departure after a signal, if a setting overrides the default.
    leave_within: Option<std::time::Duration>,
    /// The setting `keep-vote`.
    #[cfg(any(feature = "job", feature = "testing"))]
    keeps_vote: bool,
    /// The program's arguments, if the job was started with [`Job::start`].
    #[cfg(feature = "job")]
    arguments: Option<arguments::ProcessArguments>,
    #[cfg(feature = "job")]
    record: Option<Arc<record::RecordFiles>>,
    /// A place among the processes of a development cluster.
    #[cfg(feature = "job")]
    _slot: Option<development::DevelopmentSlot>,
}

impl JobState {
    fn new(peer: Peer) -> Self {
        peer.job_host().note_main_flow();
        Self {
            scope: Arc::default(),
            resources: tasks::ResourcePool::of(&peer),
            stages: Arc::default(),
            peer,
            is_ending: AtomicBool::new(false),
            end: ending::ProcessEnd::default(),
            resume: runs::ResumeRequest::default(),
            revisions: std::sync::Mutex::default(),
            leave_within: None,
            #[cfg(any(feature = "job", feature = "testing"))]
            keeps_vote: false,
            #[cfg(feature = "job")]
            arguments: None,
            #[cfg(feature = "job")]
            record: None,
            #[cfg(feature = "job")]
            _slot: None,
        }
    }
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Job({})", self.inner.peer.node_id())
    }
}

/// Registers the actor kinds that jobs use internally, and applies a job's defaults to all kinds.
///
/// Actors get [majority copies](crate::actor::Copies::Majority). On an [unnamed](Peer::unnamed) peer, they also fail
/// over when their home has been away for 10 s. A kind's own choice takes precedence, as do
/// [`Builder::default_copies`] and [`Builder::default_failover`].
///
/// [`Job::start`] does this automatically. A program that configures its peers with a [`Builder`] must call this
/// function before it uses [`Job::on`].
#[must_use]
pub fn kinds(builder: Builder) -> Builder {
    let tasks = builder.kind(scheduler_actor::kind()).kind(value_actors::kind()).kind(page::kind());
    tasks.kind(ending::kind()).kind(topic::kind()).job_defaults()
}

impl Job {
    /// Runs a job on a peer that is already running, for example in a test. Every process must have registered
    /// [`kinds`] on its builder.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// use standin::job::{self, Job};
    /// use standin::testing::Cluster;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// let mut cluster = Cluster::start(3, job::kinds).await?;
    /// let job = Job::on(cluster.peer(1).clone()).await?;
    /// assert_eq!(job.map([1, 2, 3], |n| n * n).await?, [1, 4, 9]);
    /// cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`JobError::Call`] if the peer has stopped or the job's kinds are not registered. Returns
    /// [`JobError::Failed`] if the job has failed and some of its processes have not left yet.
    pub async fn on(peer: Peer) -> Result<Self, JobError> {
        let job = Self::unowned(Arc::new(JobState::new(peer)));
        job.begin_run().await?;
        Ok(job)
    }

    /// Like [`Job::on`], with the setting `resume`, and with this value of the setting `redo`, which may be empty.
    ///
    /// # Errors
    /// Also returns [`JobError::Settings`] if `redo` names no stage of an earlier run.
    pub async fn resume_on(peer: Peer, redo: &str) -> Result<Self, JobError> {
        let resume = runs::ResumeRequest::new(true, redo);
        let job = Self::unowned(Arc::new(JobState { resume, ..JobState::new(peer) }));
        job.begin_run().await?;
        Ok(job)
    }

    /// A handle for the library's own tasks. Holding it does not count as the program holding the job.
    fn unowned(inner: Arc<JobState>) -> Self {
        Self {
            inner,
            parameters: None,
            state_check: None,
            #[cfg(feature = "job")]
            _owner: None,
        }
    }

    /// Repeats a call for as long as it times out or the cluster is unavailable, so that a slow cluster does not make
    /// the program fail. The call must be idempotent, because an attempt that failed may have taken effect. A call
    /// that keeps failing is reported as a [blocker](crate::report::Blocker).
    ///
    /// Do not use its timeouts to wait for long work, because that would be reported too.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{Job, JobError};
    /// # async fn open(job: Job) -> Result<(), JobError> {
    /// let session = job.retry(|| job.peer().session()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`JobError::Call`] for any other error of the call. Returns [`JobError::Signal`], [`JobError::Drained`]
    /// or [`JobError::Failed`] if this process's part in the job has ended.
    pub async fn retry<T, F>(&self, call: impl FnMut() -> F) -> Result<T, JobError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        retry::retrying(self.peer(), retry::PROGRAM_CALL, call).await.map_err(|error| self.why(error))
    }

    /// Returns this process's peer. Use it to create and call actors, or to subscribe to events.
    pub fn peer(&self) -> &Peer {
        &self.inner.peer
    }

    fn host(&self) -> JobHost<'_> {
        self.inner.peer.job_host()
    }

    /// Whether this process has nothing left to do but to leave.
    #[cfg(feature = "testing")]
    pub(crate) fn is_ending(&self) -> bool {
        self.inner.is_ending.load(std::sync::atomic::Ordering::Acquire)
    }

    /// The number of stages that this process has started.
    #[cfg(feature = "testing")]
    pub(crate) fn stages_started(&self) -> u64 {
        self.inner.stages.started.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// 1 once this process has asked for the job's result, and 2 once it has received it.
    #[cfg(feature = "testing")]
    pub(crate) fn end_steps(&self) -> u64 {
        let has_asked = self.inner.end.has_awaited_outcome.load(std::sync::atomic::Ordering::Acquire);
        u64::from(has_asked) + u64::from(self.is_finished())
    }

    /// Why a call failed that only the end of this process's part can make fail.
    fn why(&self, error: CallError) -> JobError {
        self.ended_by().unwrap_or(JobError::Call(error))
    }

    /// [`Job::why`], for an error of any kind. Records an error that determines the exit status.
    fn explain(&self, error: JobError) -> JobError {
        match error {
            JobError::Call(error) if self.is_finished() => {
                crate::warn!("the job has finished; fetch values and run stages before finishing it");
                self.why(CallError::not_executed(error.reason))
            }
            JobError::Call(error) => self.why(error),
            refusal @ (JobError::Finished { .. } | JobError::Disagreement(_)) => {
                drop(self.inner.end.refusal.set(refusal.clone()));
                #[cfg(feature = "job")]
                if let Some(files) = &self.inner.record {
                    files.set_outcome(match refusal {
                        JobError::Disagreement(_) => record::RecordedOutcome::Disagrees,
                        _ => record::RecordedOutcome::Finished,
                    });
                }
                refusal
            }
            other => other,
        }
    }
}

/// This process, once it is a member.
fn own_worker(peer: &Peer) -> Option<Worker> {
    Some(Worker { node: peer.node_id().clone(), incarnation: peer.job_host().incarnation()? })
}
