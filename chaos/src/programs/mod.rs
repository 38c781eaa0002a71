//! Runs random programs that use the whole task API, under faults of every length.
//!
//! `generate` draws a program, `execute` runs it in each process, and `evaluate` computes its values sequentially.
//! `episodes` draws the faults, `run` injects them, and `check` judges the `record` of what happened.

mod broken_log;
mod check;
mod episodes;
mod evaluate;
mod execute;
mod generate;
mod record;
mod run;
mod scripts;
mod task_losses;

use standin::canary::Mistake;

use self::episodes::FaultMix;
use self::generate::Grammar;
use crate::scenario::Scenario;

pub const SCENARIO: Scenario = Scenario {
    command: "programs",
    play: |seed, trace| Box::pin(run::play(seed, Grammar::Basic, FaultMix::Outages, trace)),
};
pub const STALLS: Scenario = Scenario {
    command: "stalls",
    play: |seed, trace| Box::pin(run::play(seed, Grammar::Basic, FaultMix::Stalls, trace)),
};
pub const SCOPES: Scenario = Scenario {
    command: "scopes",
    play: |seed, trace| Box::pin(run::play(seed, Grammar::Extended, FaultMix::Outages, trace)),
};
pub const SCRIPTED: Scenario =
    Scenario { command: "scripted", play: |seed, trace| Box::pin(run::play_script(seed, trace)) };

/// The campaign and the invariant that detect an injected bug, if one of these campaigns does.
pub fn detector_of(mistake: Mistake) -> Option<(Scenario, &'static str)> {
    let invariant = match mistake {
        Mistake::BlockerNeverReported => return Some((STALLS, "stalls_have_blockers")),
        Mistake::BlockerNeverCleared => return Some((STALLS, "blockers_are_true")),
        Mistake::SecondResultLogged => "programs_do_not_fail",
        Mistake::LostAssignmentKept => "jobs_make_progress",
        Mistake::StaleErrorCounted => "superseded_attempts_are_fenced",
        Mistake::ReleaseCountsAsError => "task_failures_have_causes",
        Mistake::OutdatedFailureAccepted => "tasks_have_one_outcome",
        Mistake::ConcurrentStagesUnordered => "stages_have_the_right_results",
        Mistake::ReachableValueDeleted => "reachable_values_exist",
        _ => return None,
    };
    Some((SCENARIO, invariant))
}
