//! Regression plans, each of which must detect the injected bug that it is named after.
//!
//! A change to the protocol makes a seed stand for another order of events, in which the bug may be harmless. The same
//! faults still expose it under another seed.
//!
//! `chaos/plans` holds these fault schedules, for `replay --plan FILE`. A plan must pass without its bug, and fail with
//! it. If a plan misses its bug, `chaos renew` finds another seed. The plans in `chaos/plans/replay-only` once failed,
//! and now only have to pass.

use standin::canary::{self, Mistake};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::fleet;
use crate::plan::Plan;
use crate::plan_file;

/// Two orders of a hash map often have the same effect, so a run is repeated up to this many times to see a difference.
const MAX_REPEATS: usize = 50;

/// `old-copy-votes.json` and `old-copy-votes.any-variant.json` are plans for `OldCopyVotes`.
fn mistake_of(path: &Path) -> Option<Mistake> {
    let words = path.file_name()?.to_str()?.split('.').next()?.split('-');
    let capitalized = words.map(|word| Some(word.get(..1)?.to_uppercase() + word.get(1..)?));
    canary::named(&capitalized.collect::<Option<String>>()?)
}

/// The plans in a directory, without its subdirectories. If the path is that of a file, only that plan.
fn plans_at(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(path) else { return vec![path.to_owned()] };
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).filter(|it| it.is_file()).collect();
    paths.sort_unstable();
    paths
}

/// The invariant that a plan violates with the injected bug.
fn detect(plan: &Plan, mistake: Mistake) -> Option<String> {
    let name = format!("{mistake:?}");
    let run = || fleet::run_plan(plan, Some(&name), fleet::DEADLINE);
    if mistake == Mistake::StoppedInHashOrder {
        let first = run().last;
        (0..MAX_REPEATS).any(|_| run().last != first).then(|| "a_run_is_reproducible".to_owned())
    } else {
        run().violation.map(|it| it.invariant).filter(|it| it != fleet::A_RUN_ENDS)
    }
}

/// The repository's plans for an injected bug.
pub fn plans_for(mistake: Mistake) -> Vec<PathBuf> {
    // Without cargo, the program must be started in the repository's root.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| "chaos".into());
    let paths = plans_at(&Path::new(&package).join("plans"));
    paths.into_iter().filter(|path| mistake_of(path) == Some(mistake)).collect()
}

/// The invariant that one of the plans violates with the injected bug.
pub fn detect_with_plans(paths: &[PathBuf], mistake: Mistake) -> Option<String> {
    paths.iter().find_map(|path| {
        let plan = plan_file::read(path).ok()?;
        detect(&plan, mistake).filter(|_| check_passes(&plan).inspect_err(|why| eprintln!("{why}")).is_ok())
    })
}

/// A plan that fails without an injected bug has found a real one, which another seed must not hide.
fn check_passes(plan: &Plan) -> Result<(), String> {
    fleet::run_plan(plan, None, fleet::DEADLINE).violation.map_or(Ok(()), |it| {
        Err(format!("seed {} violates {} without an injected bug: {}", plan.seed, it.invariant, it.what))
    })
}

/// The plan with the first seed that detects the bug.
fn reseed(plan: &Plan, mistake: Mistake, seeds: u64, jobs: usize) -> Option<Plan> {
    let candidates: Vec<Plan> = (0..seeds).map(|seed| Plan { seed, ..plan.clone() }).collect();
    candidates.chunks(jobs.max(1)).find_map(|some| {
        std::thread::scope(|scope| {
            let tries: Vec<_> = some
                .iter()
                .map(|plan| scope.spawn(move || detect(plan, mistake).map(|_| plan.clone())))
                .collect();
            tries.into_iter().find_map(|one| one.join().ok().flatten())
        })
    })
}

fn renew_file(path: &Path, seeds: u64, jobs: usize) -> Result<String, String> {
    let plan = plan_file::read(path)?;
    let mistake = mistake_of(path).ok_or("the file is not named after an injected bug")?;
    check_passes(&plan)?;
    if let Some(invariant) = detect(&plan, mistake) {
        return Ok(format!("unchanged, detected by {invariant}"));
    }
    let renewed = reseed(&plan, mistake, seeds, jobs).ok_or_else(|| {
        format!(
            "neither its seed nor {seeds} others detect {mistake:?}; run `chaos renew` with more seeds, or use \
             `canary` and `shrink` to find another plan"
        )
    })?;
    check_passes(&renewed)?;
    plan_file::write(path, &renewed).map(|()| format!("seed {}", renewed.seed))
}

/// Checks one plan or a directory of plans, and gives a new seed to each that misses its bug.
pub fn renew(path: &Path, seeds: u64, jobs: usize) -> ExitCode {
    let mut failed = false;
    for path in plans_at(path) {
        let renewed = renew_file(&path, seeds, jobs);
        failed |= renewed.is_err();
        println!("{}: {}", path.display(), renewed.unwrap_or_else(|why| why));
    }
    ExitCode::from(u8::from(failed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_named_after_its_mistake() {
        for name in ["plans/old-copy-votes.json", "old-copy-votes.five-peers.json"] {
            assert_eq!(mistake_of(Path::new(name)), Some(Mistake::OldCopyVotes));
        }
        assert_eq!(mistake_of(Path::new("old-copy.json")), None);
    }
}
