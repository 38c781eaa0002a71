//! Runs random programs that use the whole task API, under faults of every length.
//!
//! `generate` draws a program, `execute` runs it in each process, and `evaluate` computes its values sequentially.
//! `episodes` draws the faults, `run` injects them, and `check` judges the `record` of what happened.

mod check;
mod episodes;
mod evaluate;
mod execute;
mod generate;
mod record;
mod run;

use standin::canary::Mistake;

use crate::scenario::Scenario;

pub const SCENARIO: Scenario =
    Scenario { command: "programs", play: |seed, trace| Box::pin(run::play(seed, trace)) };

/// The invariant that detects an injected bug, if this campaign is the one to look for it.
pub fn detector_of(mistake: Mistake) -> Option<&'static str> {
    Some(match mistake {
        Mistake::CreatedActorCancelled | Mistake::SecondResultLogged => "programs_do_not_fail",
        Mistake::LostAssignmentKept => "a_job_ends_everywhere",
        Mistake::StaleErrorCounted => "superseded_attempts_are_fenced",
        Mistake::ReleaseCountsAsError => "task_failures_have_causes",
        Mistake::OutdatedFailureAccepted => "tasks_have_one_outcome",
        Mistake::ConcurrentStagesUnordered => "stages_have_the_right_results",
        _ => return None,
    })
}
