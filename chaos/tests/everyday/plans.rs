//! The regression plans in `chaos/plans`. Paths are relative to the package, in which tests run.

use super::{assert_detected, chaos, file, is_thorough, text};

pub fn plan(name: &str) -> String {
    format!("plans/{name}.json")
}

#[test]
fn every_plan_passes_and_detects_its_injected_bug() {
    // Without other seeds to try, `renew` changes no file.
    let run = chaos(&["renew", "plans", "--seeds", "0"]);
    assert!(run.status.success() && text(&run).contains("detected by"), "{}", text(&run));
}

#[test]
fn even_plans_without_an_injected_bug_pass() {
    replay_every_second_plan(0);
}

#[test]
fn odd_plans_without_an_injected_bug_pass() {
    replay_every_second_plan(1);
}

/// On a busy machine, all plans together exceed the time limit of one test.
fn replay_every_second_plan(first: usize) {
    let entries = std::fs::read_dir("plans/replay-only").unwrap();
    let mut all = Vec::from_iter(entries.map(|entry| entry.unwrap().path().display().to_string()));
    all.sort();
    // Some of the others take half a minute.
    let short = vec![
        plan("replay-only/everybody-waited-for-names-that-were-gone"),
        plan("replay-only/a-long-pause-delayed-the-retries-after-it"),
    ];
    let paths = if is_thorough() { all } else { short };
    for path in paths.into_iter().skip(first).step_by(2) {
        let run = chaos(&["replay", "--plan", &path]);
        assert!(run.status.success(), "{path}: {}", text(&run));
    }
}

#[test]
fn a_plan_that_misses_its_bug_or_names_none_is_reported() {
    for (name, reason) in [("old-copy-votes.json", "neither its seed"), ("no-bug.json", "not named after")] {
        let path = file("misnamed", name);
        std::fs::copy(plan("left-before-dismissal.all"), &path).unwrap();
        let run = chaos(&["renew", &path, "--seeds", "0"]);
        assert!(!run.status.success() && text(&run).contains(reason), "{}", text(&run));
    }
}

#[test]
fn canary_uses_the_plan_of_a_bug_that_needs_an_operator() {
    assert_detected("BusyActorBlocksDeparture", "0");
}
