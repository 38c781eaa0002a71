//! Which versions of the code a resume continues.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{StoredStages, declare};
use crate::canary::{Mistake, make};
use crate::reuse::{Candidates, Rejection, ResumeMode, WorkProgress};
use crate::scheduler::TaskSet;
use crate::util::prng::Prng;

/// The first version has computed `abcd`. The second one runs without a resume, and leaves `unfinished`.
fn after_an_edit(edited: (&str, &'static str), unfinished: &'static str) -> StoredStages {
    let mut store = StoredStages::default();
    store.run(&[("K=6 f=1", "abcd")]);
    store.unfinished = unfinished;
    store.run(&[edited]);
    StoredStages { resumes: true, unfinished: "", ..store }
}

#[test]
fn a_resume_takes_nothing_of_a_version_that_another_has_begun_to_replace() {
    for edited in ["K=6 f=2", "K=6 LOW=1 f=1"] {
        for resumed in [edited, "K=6 f=3"] {
            let mut store = after_an_edit((edited, "abc"), "bc");
            store.is_interrupted = true;
            for _ in 0..3 {
                assert_eq!(store.run(&[(resumed, "abcd")]), "2...", "{edited}");
                assert_eq!(store.rejection, Some(Rejection::Replaced { kept_from: 1 }));
            }
        }
    }
    assert_eq!(after_an_edit(("K=6 LOW=1 f=2", "ab"), "").run(&[("K=6 LOW=2 f=2", "abcd")]), "....");
    assert_eq!(after_an_edit(("K=7 f=2", "abcd"), "").run(&[("K=6 f=2", "abcd")]), "....");
    assert_eq!(after_an_edit(("K=6 f=2", "xy"), "").run(&[("K=6 f=3", "abx")]), "..2");
    make(Some(Mistake::ReplacedVersionReused));
    assert_eq!(after_an_edit(("K=6 f=2", "abc"), "bc").run(&[("K=6 f=3", "abcd")]), "2111");
}

#[test]
fn the_advised_run_brings_back_only_the_version_that_the_message_is_about() {
    let mut store = after_an_edit(("K=6 f=2", "abcd"), "cd");
    (store.resumes, store.unfinished) = (false, "bcd");
    assert_eq!(store.run(&[("K=6 f=3", "abcd")]), "....");
    assert_eq!(store.rejection, Some(Rejection::Code { names: vec!["f".into()], kept_from: 2 }));
    store.resumed_run = Some(2);
    assert_eq!(store.run(&[("K=6 f=3", "abcd")]), "32..");
    assert_eq!(store.rejection, Some(Rejection::Replaced { kept_from: 1 }));
    store.resumed_run = Some(1);
    assert_eq!(store.run(&[("K=6 f=3", "abcd")]), "3211");
    assert_eq!(store.run(&[("K=6 f=4", "abcd")]), "3211", "a setting that is left in place costs nothing");
}

#[test]
fn a_return_to_the_earlier_code_replaces_the_later_one_for_all_resumes() {
    let mut store = after_an_edit(("K=6 f=2", "abcde"), "bcd");
    store.resumes = false;
    assert_eq!(store.run(&[("K=6 f=1", "b")]), "1");
    (store.resumes, store.is_interrupted) = (true, true);
    assert_eq!(store.run(&[("K=6 f=1", "b")]), "1");
    assert_eq!(store.run(&[("K=6 f=3", "abcde")]), "1111.");
}

#[test]
fn only_a_resume_from_an_earlier_run_prefers_its_progress() {
    for (resumed_run, expected) in [(None, "2"), (Some(1), "1")] {
        let mut store =
            StoredStages { saves_progress: true, is_interrupted: true, ..StoredStages::default() };
        store.run(&[("f=1", "a")]);
        assert_eq!(store.run(&[("f=2", "a")]), ".");
        (store.resumes, store.resumed_run) = (true, resumed_run);
        assert_eq!(store.run(&[("f=2", "a")]), expected);
    }
    let mut store = StoredStages { saves_progress: true, is_interrupted: true, ..StoredStages::default() };
    store.run(&[("f=1", "a")]);
    store.run(&[("K=1 f=2", "x")]);
    store.resumes = true;
    assert_eq!(store.run(&[("f=2", "a")]), ".");
    store.resumed_run = Some(1);
    assert_eq!(store.run(&[("f=2", "a")]), "1");
}

#[test]
fn a_plain_run_replaces_the_turns_of_a_sweep_that_it_has_not_reached() {
    for (resumed_run, expected) in [(None, "2 ."), (Some(1), "2 1")] {
        let mut store = StoredStages::default();
        store.run(&[("K=1 f=1", "a"), ("K=2 g=1", "a")]);
        store.run(&[("K=1 f=2", "a")]);
        (store.resumes, store.resumed_run) = (true, resumed_run);
        assert_eq!(store.run(&[("K=1 f=2", "a"), ("K=2 g=2", "a")]), expected);
    }
}

#[test]
fn a_resume_from_an_earlier_run_continues_the_loop_with_the_most_rounds() {
    for (resumed, rounds, expected) in [(1, [9, 2], 1), (1, [2, 2], 1), (1, [2, 9], 2), (2, [9, 2], 2)] {
        let mut store = StoredStages::default();
        store.run(&[("f=1", "a")]);
        store.run(&[("f=2", "a")]);
        let mut catalog = store.catalog();
        for (key, rounds) in ["f.1.1.0", "f.2.1.0"].into_iter().zip(rounds) {
            catalog.note_loop(key, WorkProgress::Partial(Reverse(rounds)));
        }
        catalog.note_fresh_starts(catalog.fresh_starts());
        let candidates = catalog.select(&declare("f=2"), 3, ResumeMode::From(resumed)).candidates;
        let found = store.find(&mut catalog, &candidates, "a")[0].unwrap();
        assert_eq!(catalog.holder(found).position().0, expected, "{rounds:?}");
    }
}

#[test]
fn rejected_work_is_reported_unless_the_continued_work_has_come_further() {
    use WorkProgress::{Nothing, Partial, Result};
    let mut store = StoredStages::default();
    store.run(&[("f=1", "a")]);
    store.run(&[("f=2", "a")]);
    let mut catalog = store.catalog();
    let [own, rejected] = [0, 1].map(|group| {
        store.find(&mut catalog, &Candidates { groups: vec![group], restarted: vec![] }, "a")[0].unwrap()
    });
    let [one, four] = [1, 4].map(|rounds| Partial(Reverse(rounds)));
    let reported = [(four, one), (one, one), (one, Nothing), (Result, four)].map(|pair| (pair, true));
    let others = [(one, four), (Result, Result), (Nothing, Nothing)].map(|pair| (pair, false));
    for ((old, new), expected) in reported.into_iter().chain(others) {
        catalog.note_loop("f.1.1.0", old);
        catalog.note_loop("f.2.1.0", new);
        assert_eq!(catalog.is_further(rejected, own), expected, "{old:?}, {new:?}");
    }
}

#[test]
fn a_version_that_a_cell_has_only_begun_to_replace_returns_on_request() {
    for (resumed_run, expected) in [(1, "1."), (0, "11")] {
        let mut store = StoredStages { is_interactive: true, ..StoredStages::default() };
        store.run(&[("f=1", "ab"), ("f=2", "ab")]);
        store.undone.insert("f.1.2.0".into(), TaskSet::from_iter([1]));
        (store.resumed_run, store.is_interrupted) = (Some(resumed_run), true);
        assert_eq!(store.run(&[("f=2", "ab")]), expected);
        assert_eq!(store.rejection, (resumed_run == 1).then_some(Rejection::Replaced { kept_from: 0 }));
    }
}

#[test]
fn a_version_that_has_resumed_replaces_nothing() {
    let mut store = StoredStages { resumes: true, ..StoredStages::default() };
    store.run(&[("f=1", "ab"), ("f=1", "ab")]);
    assert_eq!(store.run(&[("f=2", "ac")]), "1.");
    assert_eq!(store.run(&[("f=3", "abc"), ("f=3", "ab")]), "112 11");
}

#[test]
fn only_in_an_interactive_run_is_a_later_use_of_the_name_a_later_version() {
    for resumes in [false, true] {
        for (is_interactive, expected) in [(false, "11"), (true, "1.")] {
            let mut store = StoredStages { is_interactive, resumes, ..StoredStages::default() };
            store.run(&[("f=1", "ab"), ("f=2", "ab")]);
            store.undone.insert("f.1.2.0".into(), TaskSet::from_iter([1]));
            store.resumes = true;
            assert_eq!(store.run(&[("f=3", "ab")]), expected);
        }
    }
}

#[test]
fn no_resume_brings_back_a_version_that_was_replaced_within_an_interactive_run() {
    let mut store = StoredStages { is_interactive: true, ..StoredStages::default() };
    store.run(&[("f=1", "ab"), ("f=2", "a")]);
    store.is_interrupted = true;
    assert_eq!(store.run(&[("f=3", "ab")]), "..");
    assert_eq!(store.rejection, Some(Rejection::Code { names: vec!["f".into()], kept_from: 1 }));
    store.resumed_run = Some(0);
    assert_eq!(store.run(&[("f=3", "ab")]), "1.");
}

#[test]
fn a_plain_cell_replaces_the_work_of_earlier_cells_in_its_run() {
    for (is_interactive, resumed_run, expected) in
        [(false, None, "1"), (true, None, "."), (true, Some(1), "1")]
    {
        let mut store = StoredStages { is_interactive, ..StoredStages::default() };
        store.run(&[("K=1 f=1", "a"), ("K=2 g=1", "a")]);
        (store.resumes, store.resumed_run) = (true, resumed_run);
        assert_eq!(store.run(&[("K=1 f=2", "a")]), expected);
    }
}

#[test]
fn the_advice_to_ignore_a_constant_keeps_the_results_unless_the_code_has_changed_with_it() {
    assert_eq!(after_an_edit(("K=7 f=1", "abcd"), "bcd").run(&[("-K f=1", "abcd")]), "2111");
    let mut store = StoredStages { is_interrupted: true, ..after_an_edit(("K=7 f=2", "abcd"), "bcd") };
    assert_eq!(store.run(&[("-K f=3", "abcd")]), "2...");
    assert_eq!(store.rejection, Some(Rejection::Replaced { kept_from: 1 }));
    store.resumed_run = Some(1);
    assert_eq!(store.run(&[("-K f=3", "abcd")]), "2111");
}

/// One name of a program. Its user knows the code that has last used each result, by its run, turn and input.
#[derive(Default)]
struct CheckedName {
    store: StoredStages,
    users: BTreeMap<(u64, usize, char), u64>,
}

impl CheckedName {
    /// Runs a sweep. It may take the results of the `accepted` code.
    fn run(&mut self, code: u64, turns: u64, accepted: &BTreeSet<u64>, random: &mut Prng) {
        let store = &mut self.store;
        let inputs = *random.pick(&["abcd", "ab", "cd", "bc", "a"]);
        let turns = Vec::from_iter((0..turns).map(|turn| format!("K={turn} f{turn}={code}")));
        let stages = Vec::from_iter(turns.iter().map(|turn| (turn.as_str(), inputs)));
        (store.rejection, store.unfinished) = (None, *random.pick(&["", "abcd", "bcd", "d", "ac"]));
        let if_resumed = StoredStages { resumes: true, ..store.clone() }.run(&stages);
        let origins = store.run(&stages);
        if let Some(Rejection::Code { kept_from, .. }) = store.rejection {
            let undone = StoredStages { resumed_run: Some(kept_from), ..store.clone() }.run(&stages);
            let is_lost = |(before, after)| before != '.' && after == '.';
            assert!(!if_resumed.chars().zip(undone.chars()).any(is_lost), "{if_resumed}, {undone}");
        }
        for (turn, origins) in origins.split(' ').enumerate() {
            for (input, origin) in inputs.chars().zip(origins.chars()) {
                let run = origin.to_digit(10).map_or(store.run, u64::from);
                let user = self.users.insert((run, turn, input), code).unwrap_or(code);
                assert!(accepted.contains(&user), "took {input} of the rejected code {user}");
            }
        }
    }
}

/// A run need not reach the second name. The user accepts the code of the last plain run, and of all resumes since.
fn run_random_versions(seed: u64, shares_fresh_starts: bool) {
    println!("seed {seed}");
    let (mut random, mut names, mut accepted) =
        (Prng::new(seed), <[CheckedName; 2]>::default(), BTreeSet::new());
    for _ in 0..8 {
        let (code, resumes) = (random.below(4), random.chance(50));
        accepted.retain(|_| resumes);
        accepted.insert(code);
        let starts = BTreeSet::from_iter(names.iter().flat_map(|name| name.store.catalog().fresh_starts()));
        for (name, turns) in names.iter_mut().zip([1 + random.below(2), random.below(3)]) {
            name.store.resumes = resumes;
            if shares_fresh_starts {
                name.store.fresh_starts = starts.clone();
            }
            name.run(code, turns, &accepted, &mut random);
        }
    }
}

#[test]
fn random_runs_take_only_accepted_versions_and_the_advice_loses_nothing() {
    (0..2000).for_each(|seed| run_random_versions(seed, true));
}

#[test]
#[should_panic = "of the rejected code"]
fn the_random_runs_detect_a_replaced_version() {
    make(Some(Mistake::ReplacedVersionReused));
    (0..100).for_each(|seed| run_random_versions(seed, true));
}

#[test]
#[should_panic = "of the rejected code"]
fn the_random_runs_detect_a_fresh_start_that_another_name_has_missed() {
    (0..100).for_each(|seed| run_random_versions(seed, false));
}
