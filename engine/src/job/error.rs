//! Why a job did not go on.

use std::fmt;

use crate::error::CallError;
use crate::id::InvalidName;
use crate::peer::{StartError, WaitError};
use crate::util::text::escape;

/// The reason why a job cannot continue in this process.
///
/// The `Debug` output is the same readable message as the `Display` output, so `main` can return this error directly.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// A setting is missing or invalid. The message names the setting, the places that were searched, and how to set
    /// it.
    #[error("{0}")]
    Settings(String),
    /// The peer could not start.
    #[error("{0}")]
    Start(std::sync::Arc<StartError>),
    /// The peer did not become a member, or is no longer one.
    #[error(transparent)]
    Wait(#[from] WaitError),
    /// A call to the cluster failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A task has failed, and is not retried in this run.
    #[error("task {index} failed: {}", escape(.why))]
    Task {
        /// The index of the task's input, counted from 0.
        index: usize,
        /// A description of the failure: the stage, the input, the machine, and either the last error or the processes
        /// that died while they ran the task.
        why: String,
    },
    /// The processes passed different inputs to the same map.
    #[error(
        "map number {map} has different inputs in this process than in another one: all processes must call \
         the same maps with the same inputs, in the same order (a `HashSet` has no fixed order: use a \
         `BTreeSet`); if the program has changed, call `Job::revise` before the map"
    )]
    OtherInputs {
        /// The position of the map among this process's maps, counted from 1.
        map: u64,
    },
    /// A value could not be encoded or decoded.
    #[error("encoding: {}", escape(.0))]
    Codec(String),
    /// This process received the named signal before the job ended, and has left the cluster gracefully.
    #[error("stopped by {0}")]
    Signal(&'static str),
    /// This process was drained before the job ended. The job continues on the other machines.
    #[error("this process was drained; the job continues on the other machines")]
    Drained,
    /// The job has failed on every machine, for the reason in the text. Starting it again on its data directories
    /// retries it.
    #[error("the job failed: {}", escape(.0))]
    Failed(String),
    /// A stage or loop cannot run as the program defines it. The text says why, and what to change.
    #[error("{}", escape(.0))]
    Stage(String),
    /// A newer program with [revised](super::Job::revise) stages has finished the job, so this process has left it.
    #[error("program {program} has finished the job with revised stages; this process runs an older program")]
    Superseded {
        /// The number of the newer program.
        program: u64,
    },
    /// The job had finished before this process started, and the program needs results that were never computed.
    #[error(
        "this job has already finished, so it runs no more tasks, and stage {stage:?} has no stored results for \
         this program; to compute a new result, start a new job: use a new token or empty data directories (with \
         savepoints, also use a new location)"
    )]
    Finished {
        /// The name of the stage.
        stage: String,
    },
    /// The data directories or the savepoints hold a job that was started with other arguments. This process has left
    /// the cluster without running a task.
    #[error(
        "the stored job was started with other arguments, so its results may be wrong for this run. To start a new \
         job, use empty data directories and a new savepoint location. To continue the stored job, pass its original \
         arguments, or set STANDIN_IGNORE_ARGUMENTS=true"
    )]
    OtherArguments,
    /// This process was blocked for as long as the setting `give-up-after` allows, and is about to exit. The text
    /// describes the [blocker](crate::report::Blocker). The job has not failed: it resumes when it is started again on
    /// its data directories or savepoints.
    #[error("gave up, because `give-up-after` has passed without progress: {0}")]
    GaveUp(String),
    /// Another process of this run has started a stage with other [parameters](super::Parameters) or inputs. The text
    /// names the first difference. This process has run none of the stage's tasks.
    #[error("{}", escape(.0))]
    Disagreement(String),
}

impl JobError {
    /// Returns the exit status that tells a supervisor why the program exited.
    ///
    /// | status | error | restart the process? |
    /// |---|---|---|
    /// | 69 | the process was blocked, and gave up | after removing the cause |
    /// | 70 | the job or one of its tasks has failed | no: a restart retries the job |
    /// | 70 | a changed program was started on a finished job | no |
    /// | 75 | the process was drained or superseded | no |
    /// | 78 | the stored job was started with other arguments | no |
    /// | 78 | another process has other parameters or inputs | no |
    /// | 130, 143 | SIGINT, SIGTERM | to resume the job |
    /// | 1 | any other error | yes |
    pub fn exit_status(&self) -> u8 {
        match self {
            // EX_UNAVAILABLE, EX_SOFTWARE, EX_TEMPFAIL and EX_CONFIG of sysexits.h.
            Self::GaveUp(_) => 69,
            Self::Failed(_) | Self::Task { .. } | Self::Finished { .. } => 70,
            Self::Drained | Self::Superseded { .. } => 75,
            Self::OtherArguments | Self::Disagreement(_) => 78,
            Self::Signal("SIGINT") => 128 + 2,
            Self::Signal(_) => 128 + 15,
            _ => 1,
        }
    }
}

impl fmt::Debug for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<StartError> for JobError {
    fn from(why: StartError) -> Self {
        Self::Start(std::sync::Arc::new(why))
    }
}

impl From<InvalidName> for JobError {
    fn from(why: InvalidName) -> Self {
        Self::Call(why.into())
    }
}
