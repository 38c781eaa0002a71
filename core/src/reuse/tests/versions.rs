//! Which versions of the code a resume continues.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{StoredStages, declare};
use crate::canary::{Mistake, make};
use crate::reuse::{Rejection, WorkProgress};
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
}

#[test]
fn an_edit_in_one_turn_of_a_sweep_covers_the_others() {
    for (code, expected) in [(2, "2 ."), (1, "1 1")] {
        let mut store = StoredStages::default();
        store.run(&[("K=1 f=1", "a"), ("K=2 f=1", "a")]);
        store.run(&[(&format!("K=1 f={code}"), "a")]);
        store.resumes = true;
        assert_eq!(store.run(&[("K=1 f=3", "a"), ("K=2 f=3", "a")]), expected);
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
        let candidates = catalog.select(&declare("f=2"), 3, Some(resumed)).candidates;
        let found = store.find(&mut catalog, &candidates, "a")[0].unwrap();
        assert_eq!(catalog.holder(found).position().0, expected, "{rounds:?}");
    }
}

#[test]
fn a_version_that_has_computed_nothing_or_has_resumed_replaces_nothing() {
    assert_eq!(after_an_edit(("K=6 f=2", "abcd"), "abcd").run(&[("K=6 f=3", "abcd")]), "1111");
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
fn an_edit_also_replaces_the_names_that_its_run_has_not_reached() {
    for (edited, unfinished, runs) in
        [("K=6 f=2", "", vec![2]), ("K=6 f=2", "ab", vec![]), ("K=7 f=1", "", vec![])]
    {
        assert_eq!(Vec::from_iter(after_an_edit((edited, "ab"), unfinished).catalog().edited_runs()), runs);
    }
    for (resumed, is_kept) in [(2, false), (1, true)] {
        let mut store = StoredStages::default();
        store.run(&[("g=1", "a")]);
        let mut catalog = store.catalog();
        catalog.note_edited_runs([2].into());
        assert_eq!(
            catalog.select(&declare("g=2"), 3, Some(resumed)).candidates.groups.len(),
            usize::from(is_kept)
        );
    }
}

/// What a user knows about a job, without its catalog.
#[derive(Default)]
struct UserHistory {
    /// The code that has last used each result, by its run, its turn of the sweep and its input.
    users: BTreeMap<(u64, usize, char), u64>,
    /// The code of the last plain run that had work, and that of all resumes since.
    accepted: BTreeSet<u64>,
}

impl UserHistory {
    /// `origins` is what the store has returned for the last run.
    fn check(&mut self, store: &StoredStages, code: u64, inputs: &str, origins: &str) {
        let mut has_work = false;
        for (turn, origins) in origins.split(' ').enumerate() {
            for (input, origin) in inputs.chars().zip(origins.chars()) {
                let run = origin.to_digit(10).map(u64::from);
                if run.is_some() || !store.unfinished.contains(input) {
                    has_work = true;
                    let user =
                        self.users.insert((run.unwrap_or(store.run), turn, input), code).unwrap_or(code);
                    assert!(
                        user == code || (store.resumes && self.accepted.contains(&user)),
                        "took {input} of the rejected code {user}"
                    );
                }
            }
        }
        if has_work {
            self.accepted.retain(|_| store.resumes);
            self.accepted.insert(code);
        }
    }
}

fn run_random_versions(seed: u64) {
    let (mut random, mut store, mut history) =
        (Prng::new(seed), StoredStages::default(), UserHistory::default());
    for _ in 0..8 {
        let (code, inputs) = (random.below(4), *random.pick(&["abcd", "ab", "cd", "bc", "a"]));
        let turns = Vec::from_iter((0..=random.below(2)).map(|turn| format!("K={turn} f={code}")));
        let stages = Vec::from_iter(turns.iter().map(|turn| (turn.as_str(), inputs)));
        (store.resumes, store.unfinished) =
            (random.chance(50), *random.pick(&["", "abcd", "bcd", "d", "ac"]));
        let if_resumed = StoredStages { resumes: true, ..store.clone() }.run(&stages);
        let origins = store.run(&stages);
        history.check(&store, code, inputs, &origins);
        if let Some(Rejection::Code { kept_from, .. }) = store.rejection {
            let undone = StoredStages { resumed_run: Some(kept_from), ..store.clone() }.run(&stages);
            let is_lost = |(before, after)| before != '.' && after == '.';
            assert!(
                !if_resumed.chars().zip(undone.chars()).any(is_lost),
                "seed {seed}: {if_resumed}, {undone}"
            );
        }
    }
}

#[test]
fn random_runs_take_only_accepted_versions_and_the_advice_loses_nothing() {
    (0..2000).for_each(run_random_versions);
}

#[test]
#[should_panic = "of the rejected code"]
fn the_random_runs_detect_a_replaced_version() {
    make(Some(Mistake::ReplacedVersionReused));
    (0..100).for_each(run_random_versions);
}
