//! The regression plans in `chaos/plans`. Paths are relative to the package, in which tests run.

use super::{assert_detected, chaos, file, text, unlimited};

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
fn plans_without_an_injected_bug_pass() {
    for entry in std::fs::read_dir("plans/replay-only").unwrap() {
        let path = entry.unwrap().path().display().to_string();
        let run = unlimited(&["replay", "--plan", &path]);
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
