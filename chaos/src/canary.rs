//! Proof that the checks can fail: each known mistake must be noticed.
//!
//! This module says which campaign must detect each injected bug, and which bugs only unit tests and the lease model
//! can detect.

use standin::canary::Mistake;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Mutex;

use crate::fleet::{Summary, Terms, run_all, run_one};
use crate::scenario::Scenario;
use crate::{directed, edits, large_data, majority, programs, renew, savepoints, slow, upgrade};

/// Two hosts of one actor, or two processes of one node, for the blink of an eye, which a simulation hits once in
/// very many runs: the model sees every state, and notices these.
const SEEN_BY_THE_MODEL: [Mistake; 4] = [
    Mistake::GrantedDuringMarkDown,
    Mistake::GivenAwayWhileItRuns,
    Mistake::TakenOverWhileUp,
    Mistake::FenceLeaseFromReply,
];

/// No known seed exposes these in a whole cluster. Unit tests and the lease model inject and detect them.
const LEFT_TO_UNIT_TESTS: [Mistake; 8] = [
    Mistake::LeaderVotesItselfOut,
    Mistake::SilentConnectionKept,
    Mistake::LongerLeaseNotRecorded,
    Mistake::ShorterLeaseRecordedEarly,
    Mistake::AmbiguousStageReused,
    Mistake::SupersededWorkReused,
    Mistake::ReplacedVersionReused,
    Mistake::CrashesForgottenInNewRun,
];

type Candidates = Box<dyn Iterator<Item = u64> + Send>;

/// The scenario in which alone a mistake shows, the invariant that detects it, and the seeds to try.
fn own_scenario(mistake: Mistake) -> Option<(Scenario, &'static str, Candidates)> {
    if let Some(invariant) = upgrade::detector_of(mistake) {
        return Some((upgrade::SCENARIO, invariant, Box::new(0_u64..)));
    }
    if let Some((scenario, invariant)) = programs::detector_of(mistake) {
        return Some((scenario, invariant, Box::new(0_u64..)));
    }
    if let Some(invariant) = directed::detector_of(mistake) {
        return Some((directed::SCENARIO, invariant, Box::new(0_u64..)));
    }
    if let Some(invariant) = large_data::detector_of(mistake) {
        return Some((large_data::SCENARIO, invariant, Box::new(0_u64..)));
    }
    if let Some(invariant) = edits::detector_of(mistake) {
        return Some((edits::SCENARIO, invariant, Box::new(0_u64..)));
    }
    if let Some(invariant) = majority::detector_of(mistake) {
        return Some((majority::SCENARIO, invariant, Box::new(0_u64..)));
    }
    if let Some((invariant, candidates)) = slow::detector_of(mistake) {
        return Some((slow::SCENARIO, invariant, Box::new(candidates)));
    }
    let (invariant, candidates) = savepoints::detector_of(mistake)?;
    Some((savepoints::SCENARIO, invariant, Box::new(candidates)))
}

/// Makes every mistake (or those named) until it is caught, and prints a table.
pub fn catch_all(only: &[String], seeds: &Range<u64>, terms: &Terms, jobs: usize) -> ExitCode {
    if only.is_empty() && Mistake::ALL.iter().all(|mistake| renew::plans_for(*mistake).is_empty()) {
        eprintln!("some bugs need the plans in chaos/plans; run this command in the repository's root");
        return ExitCode::FAILURE;
    }
    if let Some(unknown) = only.iter().find(|name| Mistake::ALL.iter().all(|it| format!("{it:?}") != **name))
    {
        eprintln!("no bug is called {unknown}; the names are {:?}", Mistake::ALL);
        return ExitCode::FAILURE;
    }
    let minutes = terms.seconds / 60;
    println!("{:<30} {:<34} {:>6} {:>8}", "mistake", "caught by", "seeds", "minutes");
    let mut missed = 0;
    for mistake in Mistake::ALL {
        let name = format!("{mistake:?}");
        if !only.is_empty() && !only.contains(&name) {
            continue;
        }
        if only.is_empty() && SEEN_BY_THE_MODEL.contains(mistake) {
            let hunt = chaos_model::hunt(*mistake);
            let by = hunt.as_ref().and_then(|hunt| hunt.caught_by);
            let states = hunt.map_or(0, |hunt| hunt.states);
            println!("{name:<30} {:<34} in the model, of {states} states", by.unwrap_or("NOT CAUGHT"));
            missed += u32::from(by.is_none());
            continue;
        }
        if only.is_empty() && LEFT_TO_UNIT_TESTS.contains(mistake) {
            println!("{name:<30} skipped: a unit test injects it");
            continue;
        }
        let plans = renew::plans_for(*mistake);
        if !plans.is_empty() && (only.is_empty() || seeds.is_empty()) {
            let by = renew::detect_with_plans(&plans, *mistake);
            println!("{name:<30} {:<34} by its plan", by.as_deref().unwrap_or("NOT CAUGHT"));
            missed += u32::from(by.is_none());
            continue;
        }
        if let Some((scenario, invariant, candidates)) = own_scenario(*mistake) {
            let candidates = candidates.take(seeds.end as usize).skip(seeds.start as usize);
            let (tried, seed) = scenario.hunt(&name, invariant, candidates, jobs);
            let by = seed.map_or("NOT CAUGHT", |_| invariant);
            let seed_text =
                seed.map(|seed| format!("   by {} seed {seed}", scenario.command)).unwrap_or_default();
            println!("{name:<30} {by:<34} {tried:>6} {:>8}{seed_text}", "-");
            missed += u32::from(seed.is_none());
            continue;
        }
        let injected = Terms { mistake: Some(name.clone()), ..terms.clone() };
        let caught = Mutex::new((0_u64, None::<Summary>));
        run_all(seeds.clone(), jobs, &injected, |run| {
            let Ok(mut caught) = caught.lock() else { return true };
            caught.0 += 1;
            if run.violation.is_some() && caught.1.is_none() {
                caught.1 = Some(run);
            }
            caught.1.is_some()
        });
        let (tried, caught) = caught.into_inner().unwrap_or_default();
        if let Some(run) = caught.as_ref().filter(|run| run_one(run.seed, terms).violation.is_some()) {
            eprintln!("seed {} also fails without {name}; see `{}`", run.seed, terms.command(run.seed));
            return ExitCode::FAILURE;
        }
        let by = caught.as_ref().and_then(|run| run.violation.as_ref()).map(|v| v.invariant.as_str());
        let seed = caught.as_ref().map(|run| format!("   by seed {}", run.seed)).unwrap_or_default();
        println!("{name:<30} {:<34} {tried:>6} {:>8}{seed}", by.unwrap_or("NOT CAUGHT"), tried * minutes);
        missed += u32::from(by.is_none());
    }
    ExitCode::from(u8::from(missed > 0))
}
