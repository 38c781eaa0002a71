//! Plans on which one known mistake is noticed, kept so. With every change to the protocol a seed stands for another
//! order of events, and in that one the mistake may do no harm. The same faults under another seed still show it.

use standin::canary::Mistake;
use std::path::Path;
use std::process::ExitCode;

use crate::fleet;
use crate::plan::Plan;
use crate::plan_file;

/// The file of a mistake's plan: `OldCopyVotes` has `old-copy-votes.json`.
fn file_of(mistake: &str) -> String {
    let mut name = String::new();
    for letter in mistake.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.extend(letter.to_lowercase());
    }
    name + ".json"
}

/// Whether a promise is broken with the mistake, and none without it.
fn tells(plan: &Plan, mistake: &str) -> bool {
    let breaks = |mistake| fleet::run_plan(plan, mistake, fleet::DEADLINE).violation;
    breaks(Some(mistake)).is_some_and(|broken| broken.invariant != fleet::A_RUN_ENDS)
        && breaks(None).is_none()
}

/// The plan as it is if it tells, or else with the first of so many seeds with which it does.
fn telling(plan: &Plan, mistake: &str, seeds: u64, jobs: usize) -> Option<Plan> {
    let candidates: Vec<Plan> =
        [plan.seed].into_iter().chain(0..seeds).map(|seed| Plan { seed, ..plan.clone() }).collect();
    // The first alone: mostly it is good.
    let (first, others) = candidates.split_at(1);
    [first].into_iter().chain(others.chunks(jobs.max(1))).find_map(|some| {
        let told: Vec<bool> = std::thread::scope(|scope| {
            let tries: Vec<_> = some.iter().map(|plan| scope.spawn(|| tells(plan, mistake))).collect();
            tries.into_iter().map(|one| one.join().unwrap_or(false)).collect()
        });
        told.iter().position(|told| *told).map(|at| some[at].clone())
    })
}

/// Has every plan of a folder that is named after a mistake tell of it again.
pub fn renew(dir: &Path, seeds: u64, jobs: usize) -> ExitCode {
    let mut failed = false;
    for mistake in Mistake::ALL.iter().map(|mistake| format!("{mistake:?}")) {
        let path = dir.join(file_of(&mistake));
        if !path.exists() {
            continue;
        }
        let renewed = plan_file::read(&path).and_then(|plan| match telling(&plan, &mistake, seeds, jobs) {
            Some(new) if new == plan => Ok("unchanged".into()),
            Some(new) => plan_file::write(&path, &new).map(|()| format!("seed {}", new.seed)),
            None => Err(format!(
                "none of {seeds} seeds detects {mistake}; use `canary` and `shrink` to find another plan"
            )),
        });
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
        assert_eq!(file_of("OldCopyVotes"), "old-copy-votes.json");
        assert_eq!(file_of("AgeOfConsensusTrusted"), "age-of-consensus-trusted.json");
    }
}
