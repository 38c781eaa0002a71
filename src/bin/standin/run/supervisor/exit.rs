//! What the exit status and the record of a process say about the job.

use std::fmt;

use super::{DRAINED, FAILED, OTHER_ARGUMENTS, RunEnd};
use crate::run::plan::arguments_refusal;

/// Python uses the status of other arguments for these errors too.
const PYTHON_REFUSAL: &str = "if Python has reported a second standin.start() or other bound values, none of these is \
                              needed: correct the script as that error says, and use --resume";

/// Why a slot no longer has a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProcessExit {
    /// It exited, with 128 + N for signal N. `had_peer` says whether a peer has ever opened the slot's data directory.
    Status { code: i32, had_peer: bool },
    /// It exited with status 0 in the middle of the job, as when a task calls `exit(0)`.
    Premature,
    /// Its `main` returned without `job.finish`. It has left the cluster, and the others may still be working.
    Returned,
    /// It exited with status 0 and left no record, as the programs of earlier releases do.
    Unconfirmed,
    /// It received the job's result, and then exited with this status, which is not 0.
    AfterFinish(i32),
    /// It received the job's result, and then disappeared or was stopped, possibly while it saved that result.
    InterruptedAfterFinish { was_stopped: bool },
    /// It exited with status 70 although the job has finished, as when it asks for a new or revised stage.
    NeedsNewJob,
    /// It finished the job, and then tried to start another one.
    SecondJob,
    /// It could not open its ports, and exited with this status.
    Unbound(i32),
    /// The savepoint location has refused it, or the cluster has refused its savepoint settings.
    Refused,
    /// It disappeared without a status, as when its host is rebooted or replaced.
    Vanished,
    /// A `standin run` command stopped it.
    Stopped,
    /// It could not be started, for this reason.
    Unstartable(String),
}

impl ProcessExit {
    /// `record` is the content of the file `standin-outcome` in the process's data directory.
    pub fn new(code: i32, had_peer: bool, record: &str) -> Self {
        match (code, record) {
            (_, "repeated") => Self::SecondJob,
            (_, "unbound") => Self::Unbound(code),
            (FAILED, "finished") => Self::NeedsNewJob,
            (0 | DRAINED, "finished") => Self::Status { code, had_peer: true },
            (_, "finished") => Self::AfterFinish(code),
            (_, "refused") => Self::Refused,
            (_, "failed" | "cancelled") => Self::Status { code: FAILED, had_peer: true },
            (0, "running") if had_peer => Self::Premature,
            (0, "returned") if had_peer => Self::Returned,
            (0, _) if had_peer => Self::Unconfirmed,
            _ => Self::Status { code, had_peer },
        }
    }

    /// Whether the process has done all that it should: it has finished the job, or was drained.
    pub fn is_success(&self) -> bool {
        matches!(self, Self::Status { code: 0 | DRAINED, had_peer: true })
    }

    pub(super) fn is_failure_after_finish(&self) -> bool {
        matches!(self, Self::AfterFinish(_) | Self::InterruptedAfterFinish { .. } | Self::SecondJob)
    }

    pub(super) fn advice_against_resume(&self) -> Option<String> {
        let advice = match self {
            Self::Status { code: OTHER_ARGUMENTS, had_peer: true } => {
                return Some(format!("{}\n  - {PYTHON_REFUSAL}", arguments_refusal()));
            }
            Self::AfterFinish(OTHER_ARGUMENTS) => {
                "A process has exited with status 78 after the job had finished. Correct the cause, and use \
                 --resume. If it was a second standin.start(), use one `standin run` for each job"
            }
            Self::NeedsNewJob => {
                "The job has finished, so it runs no new or revised stage. To get its stored result, use --resume with \
                 the program that has finished it. To compute a new result, use --discard, with a new location for \
                 any savepoints"
            }
            Self::SecondJob => {
                "The command starts several jobs, and only the first has run. Use one `standin run` for each job"
            }
            _ => return None,
        };
        Some(advice.into())
    }

    /// Whether the process has left the cluster in an orderly way, without the job's result.
    pub(super) fn has_left(&self) -> bool {
        matches!(self, Self::Returned | Self::Status { code: DRAINED, had_peer: true })
    }

    /// A job that never calls `job.finish` has finished once every process that was not drained has returned.
    pub fn have_all_returned<'a>(mut exits: impl Iterator<Item = Option<&'a Self>> + Clone) -> bool {
        exits.clone().any(|exit| exit == Some(&Self::Returned))
            && exits.all(|exit| exit.is_some_and(Self::has_left))
    }

    /// The outcome of the job, if this exit reports one. A process that was killed gets another chance to use the
    /// result, but the program's own error would only repeat.
    pub fn outcome(&self) -> Option<RunEnd> {
        match self {
            Self::AfterFinish(129..=192) => None,
            Self::Status { code: 0, had_peer: true }
            | Self::Unconfirmed
            | Self::AfterFinish(_)
            | Self::SecondJob => Some(RunEnd::Finished),
            Self::Status { code: FAILED, had_peer: true } | Self::NeedsNewJob => Some(RunEnd::Failed),
            _ => None,
        }
    }
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status { code: 0, had_peer: false } => {
                f.write_str("exited with status 0 without starting a job (does the program call Job::start?)")
            }
            Self::Status { code: code @ 129..=192, .. } => write!(f, "was killed by signal {}", code - 128),
            Self::Status { code, .. } | Self::Unbound(code) => write!(f, "exited with status {code}"),
            Self::Premature => {
                f.write_str("exited with status 0 before the job had finished (does a task call exit?)")
            }
            Self::Returned => f.write_str("returned without calling job.finish"),
            Self::Unconfirmed => {
                f.write_str("exited without recording a result (it may use an earlier release)")
            }
            Self::AfterFinish(code) => {
                write!(f, "{} after the job had finished", Self::Status { code: *code, had_peer: true })
            }
            Self::InterruptedAfterFinish { was_stopped } => {
                let exit = if *was_stopped { Self::Stopped } else { Self::Vanished };
                write!(f, "{exit} after the job had finished")
            }
            Self::NeedsNewJob => Self::AfterFinish(FAILED).fmt(f),
            Self::SecondJob => f.write_str("tried to start a second job"),
            Self::Refused => {
                f.write_str("was refused by the savepoint location, or lacks the job's savepoint settings")
            }
            Self::Vanished => f.write_str("disappeared without an exit status"),
            Self::Stopped => f.write_str("was stopped"),
            Self::Unstartable(why) => write!(f, "could not be started: {why}"),
        }
    }
}
