//! Simulates the loss of a cluster that has savepoints: 3 to 11 of 11 machines go, while the store misbehaves.
//!
//! A run checks that generations never overlap, that everything acknowledged before a savepoint survives, that no
//! reliable message is lost or repeated in the surviving history, and that a job gives one result, the right one.

mod departures;
mod fleet;
mod program;
mod record;
mod store;
mod stories;

use standin::canary::Mistake;

use self::stories::Story;
use crate::scenario::Scenario;

pub const SCENARIO: Scenario =
    Scenario { command: "savepoints", play: |seed, trace| Box::pin(stories::play(seed, trace)) };
pub const DEPARTURES: Scenario =
    Scenario { command: "departures", play: |seed, trace| Box::pin(departures::play(seed, trace)) };

/// The invariant that detects an injected bug, and the seeds in which the bug can show.
pub fn detector_of(mistake: Mistake) -> Option<(&'static str, impl Iterator<Item = u64> + Send)> {
    let (invariant, story) = match mistake {
        Mistake::NoWaitAfterClaim | Mistake::StoreErrorAsNotFound => {
            ("generations_never_overlap", Story::CutOff)
        }
        Mistake::HeadBeforePacks => ("savepoints_are_complete", Story::LargeUpload),
        Mistake::PinsIgnored => ("savepoints_succeed", Story::LargeUpload),
        Mistake::SharedPackDeleted => ("savepoints_stay_complete", Story::Wave),
        Mistake::BaseReused => ("ids_never_repeat", Story::WaveDuringRestore),
        Mistake::SessionsKept => ("sessions_end_with_their_generation", Story::Wave),
        Mistake::SurvivorContinues => ("survivors_restart", Story::CutOff),
        Mistake::ClaimByCurrentDisk => ("nothing_is_rolled_back", Story::PowerCut),
        Mistake::BootstrapWithoutStore => ("one_cluster", Story::LossDuringOutage),
        _ => return None,
    };
    Some((invariant, (0..u64::MAX).filter(move |seed| Story::of(*seed) == story)))
}
