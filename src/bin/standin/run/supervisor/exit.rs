//! What the exit status and the record of a process say about the job.

use std::fmt;

use standin::limits::MAX_TASK_LOSSES;

use super::{DRAINED, FAILED, GAVE_UP, OTHER_ARGUMENTS, RunEnd};
use crate::run::plan::arguments_refusal;

/// Python uses the status of other arguments for these errors too.
const PYTHON_REFUSAL: &str = "if Python has reported a second standin.start() or other bound values, none of these is \
                              needed: correct the script as that error says, and use --resume";

/// A slot is abandoned after this many consecutive crashes. The scheduler fails a fatal task before that.
pub(super) const MAX_CRASHES: u32 = MAX_TASK_LOSSES + 2;
/// Replaces [`MAX_CRASHES`] for a program that has never got as far as starting its peer.
pub(super) const MAX_FAILED_STARTS: u32 = 3;
/// The statuses for invalid arguments, and those of a shell that cannot execute a program.
const UNUSABLE: [i32; 3] = [2, 126, 127];

/// Why a slot no longer has a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProcessExit {
    /// It exited, with 128 + N for signal N. `had_peer` says whether a peer has ever opened the slot's data directory.
    Status { code: i32, had_peer: bool },
    /// Its main program, and not a task, has ended with an error and this status.
    Errored(i32),
    /// It exited with status 0 in the middle of the job, as when a task calls `exit(0)`.
    Premature,
    /// Its `main` returned without `job.finish`. It has left the cluster, and the others may still be working.
    Returned,
    /// It exited with status 0 and left no record, as the programs of earlier releases do.
    Unconfirmed,
    /// It received the job's result and exited with status 0, but a resume would retry some failed tasks.
    Incomplete,
    /// It has other parameters or inputs than the process that has started a stage.
    Disagreed,
    /// It received the job's result, and then exited with this status, which is not 0.
    AfterFinish(i32),
    /// It received the job's result, and then disappeared or was stopped, possibly while it saved that result.
    InterruptedAfterFinish { was_stopped: bool },
    /// It exited with status 70 although the job has finished, as when it asks for a new or revised stage.
    NeedsNewJob,
    /// It finished the job, and then tried to start another one.
    SecondJob,
    /// It tried to continue the job with another program than the one that had started it.
    OtherProgram,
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
            (_, "other-program") => Self::OtherProgram,
            (_, "unbound") => Self::Unbound(code),
            (_, "disagrees") => Self::Disagreed,
            (0, "incomplete") => Self::Incomplete,
            (FAILED, "finished" | "incomplete") => Self::NeedsNewJob,
            (0 | DRAINED, "finished" | "incomplete") => Self::Status { code, had_peer: true },
            (_, "finished" | "incomplete") => Self::AfterFinish(code),
            (_, "refused") => Self::Refused,
            (_, "failed" | "cancelled") => Self::Status { code: FAILED, had_peer: true },
            (0, "running") if had_peer => Self::Premature,
            (0, "returned") if had_peer => Self::Returned,
            (0, _) if had_peer => Self::Unconfirmed,
            (GAVE_UP | FAILED | DRAINED | OTHER_ARGUMENTS, _) => Self::Status { code, had_peer },
            (1..=128, "" | "returned") if had_peer => Self::Errored(code),
            _ => Self::Status { code, had_peer },
        }
    }

    /// For a process that has left no status, or whose status is only the effect of a command that has stopped it.
    pub fn interrupted(record: &str, was_stopped: bool) -> Self {
        match record {
            "finished" | "incomplete" | "repeated" => Self::InterruptedAfterFinish { was_stopped },
            _ if was_stopped => Self::Stopped,
            _ => Self::Vanished,
        }
    }

    /// Whether the process has ended its part in the run, so that no command starts it again.
    pub fn is_final(&self) -> bool {
        self.outcome().is_some() || self.has_left()
    }

    /// Whether the end of the standard error is the program's account of why it has failed.
    pub fn is_error(&self) -> bool {
        matches!(
            self,
            Self::Errored(_)
                | Self::Status { code: FAILED, .. }
                | Self::Status { code: 1..=128, had_peer: false }
        )
    }

    /// How often in a row a process may exit like this. The function `attempts` in `process.sh` has the same rule.
    pub fn attempts(&self) -> u32 {
        match self {
            _ if self.is_final() => 1,
            Self::Refused
            | Self::Disagreed
            | Self::Status { code: GAVE_UP | OTHER_ARGUMENTS, had_peer: true } => 1,
            Self::Status { code, had_peer: false } if *code == 0 || UNUSABLE.contains(code) => 1,
            Self::Status { had_peer: false, .. } | Self::Unstartable(_) => MAX_FAILED_STARTS,
            _ => MAX_CRASHES,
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
            Self::OtherProgram => {
                "Use one `standin run` for each job. If both are versions of one program, use --resume with \
                 --env STANDIN_IGNORE_ARGUMENTS=true"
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
            | Self::Incomplete
            | Self::Unconfirmed
            | Self::AfterFinish(_)
            | Self::SecondJob => Some(RunEnd::Finished),
            Self::Status { code: FAILED, had_peer: true } | Self::NeedsNewJob => Some(RunEnd::Failed),
            Self::OtherProgram => Some(RunEnd::OtherProgram),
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
            Self::Status { code, .. } | Self::Errored(code) => write!(f, "exited with status {code}"),
            Self::Unbound(code) => {
                write!(
                    f,
                    "exited with status {code}, because it cannot listen at its address; try another --port"
                )
            }
            Self::Premature => {
                f.write_str("exited with status 0 before the job had finished (does a task call exit?)")
            }
            Self::Returned => f.write_str("returned without calling job.finish"),
            Self::Incomplete => f.write_str("has finished without the results of failed tasks"),
            Self::Disagreed => f.write_str("has other parameters or inputs than another process"),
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
            Self::OtherProgram => f.write_str("tried to continue the job with another program"),
            Self::Refused => {
                f.write_str("was refused by the savepoint location, or lacks the job's savepoint settings")
            }
            Self::Vanished => f.write_str("disappeared without an exit status"),
            Self::Stopped => f.write_str("was stopped"),
            Self::Unstartable(why) => write!(f, "could not be started: {why}"),
        }
    }
}
