//! Selects the seeds whose faults can expose an injected bug. Drawing a run costs far less than simulating it.

use standin::canary::Mistake;
use standin::limits::DEFAULT_CALL_DEADLINE;
use standin::testing::Prng;
use std::time::Duration;

use super::episodes::MachineFault::{CannotReceive, CannotSend, Frozen, Isolated, Killed, Stopped};
use super::episodes::ProgramEvent;
use super::generate::Statement;
use super::run::draw_run;

/// Long enough for the other machines to continue without an unreachable one.
const TAKEOVER: Duration = Duration::from_secs(5);

pub fn seeds_for(mistake: Mistake) -> impl Iterator<Item = u64> {
    (0..).filter(move |seed| can_expose(mistake, *seed))
}

fn can_expose(mistake: Mistake, seed: u64) -> bool {
    let (machines, program, episodes) = draw_run(&mut Prng::new(seed));
    let episode = &episodes[0];
    let [(first, length), ref others @ ..] = episode.faults[..] else { return false };
    let is_unreachable = matches!(first, Isolated | CannotSend | CannotReceive | Frozen) && length > TAKEOVER;
    let strikes_all = episode.faults.len() == machines;
    let is_in_last_stage = episode.event == ProgramEvent::LastStageStarts;
    match mistake {
        Mistake::ReleaseCountsAsError => first == Stopped,
        // The job restarts behind an unreachable process.
        Mistake::OutdatedFailureAccepted => {
            let restart_by = length.min(DEFAULT_CALL_DEADLINE);
            let restart =
                others.iter().all(|(fault, down)| *fault == Killed && *down + TAKEOVER < restart_by);
            is_unreachable && strikes_all && restart && is_in_last_stage
        }
        // The creation of a large result times out during an outage of the network.
        Mistake::CreatedActorCancelled => {
            let is_outage = episode
                .faults
                .iter()
                .all(|(fault, length)| *fault == Isolated && *length > DEFAULT_CALL_DEADLINE);
            let stores_result = episode.event == ProgramEvent::TaskEnds
                && matches!(&program[0], Statement::Stage(it) if it.has_large_results && episode.skipped < it.tasks);
            let is_in_flight = (3..60).contains(&episode.delay.as_millis());
            strikes_all && is_outage && stores_result && is_in_flight && episodes.len() == 1
        }
        _ => true,
    }
}
