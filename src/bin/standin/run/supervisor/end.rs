//! The outcomes of a run, and their exit statuses.

use super::JobSupervisor;
use crate::reporter::RunSummary;

/// How a run ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunEnd {
    Finished,
    Failed,
    /// The job has finished, but a process failed afterwards, so its result may not have been saved.
    FailedAfterFinish,
    /// A process was refused, because the job belongs to another program. That program may have written its output.
    OtherProgram,
    /// Some processes have returned without `job.finish`, and others were lost afterwards, so work may remain.
    PartlyReturned,
    /// Every process was drained.
    Drained,
    /// Processes were blocked for too long, and no other has finished the job.
    GaveUp,
    /// The launcher received this signal.
    Interrupted(u8),
    /// Another command stopped the job.
    Stopped,
    /// The job cannot continue, for this reason.
    Aborted(String),
}

impl RunEnd {
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Finished => 0,
            Self::GaveUp => 69,
            Self::Failed => 70,
            Self::Drained => 75,
            Self::Interrupted(signal) => 128 + signal,
            Self::FailedAfterFinish
            | Self::OtherProgram
            | Self::PartlyReturned
            | Self::Stopped
            | Self::Aborted(_) => 1,
        }
    }

    /// Whether the processes may have written the result, which must then be delivered.
    pub fn has_output(&self) -> bool {
        matches!(self, Self::Finished | Self::FailedAfterFinish | Self::OtherProgram | Self::PartlyReturned)
    }

    pub(super) fn stops_processes(&self) -> bool {
        matches!(self, Self::Interrupted(_) | Self::Aborted(_))
    }
}

impl JobSupervisor {
    /// `advice` says how to inspect a job that has failed.
    pub fn summary(&self, end: &RunEnd, advice: Option<String>) -> RunSummary {
        let outcome = match end {
            RunEnd::Finished => Some("the job has finished"),
            RunEnd::Failed => Some("the job has failed"),
            _ => None,
        };
        let was_cut_short = matches!(end, RunEnd::Interrupted(_) | RunEnd::Aborted(_));
        let lost = self
            .slots
            .iter()
            .filter(|slot| slot.crashes.has_loss() || (slot.last_exit.is_none() && !was_cut_short));
        RunSummary { outcome, lost: lost.map(|slot| slot.label.clone()).collect(), advice }
    }
}
