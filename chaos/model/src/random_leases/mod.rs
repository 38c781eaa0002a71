//! A model of a whole cluster that tries to break the lease rules: several voters, of which some
//! believe to lead, peers whose old processes go on beside new ones, delayed, lost and doubled messages,
//! clocks off by up to 1%, restarts, and a log in which an old leader's entry may commit late.
//!
//! Raft itself is taken as correct and reduced to what matters here: votes only rise, a leader commits
//! while a majority's vote is its term, a new one has all that was committed and perhaps some of what was not.
//!
//! One property is checked after every event, in real time: who holds a lease is the newest committed
//! incarnation of its node, is `Up` there, and has itself applied the entry that made it so.

mod cluster;
mod parts;

use standin::canary::{self, Mistake};

use cluster::{LeaseCounts, run};

const SEEDS: u64 = 200;

#[test]
fn no_two_lives_of_a_node_ever_act_and_nobody_is_called_dead_that_may_act() {
    let mut total = LeaseCounts::default();
    for seed in 0..SEEDS {
        let counts =
            std::panic::catch_unwind(|| run(seed, 30, false)).unwrap_or_else(|_| panic!("seed {seed}"));
        total.reigns += counts.reigns;
        total.grants += counts.grants;
        total.lapses += counts.lapses;
        total.admitted += counts.admitted;
        total.ups += counts.ups;
    }
    let enough = total.reigns > 5 * SEEDS && total.grants > 200 * SEEDS && total.ups > SEEDS;
    assert!(
        enough && total.lapses > 5 * SEEDS && total.admitted > 5 * SEEDS,
        "it tests too little: {total:?}"
    );
}

#[test]
fn the_same_holds_while_leaders_change_the_length_of_the_lease() {
    let (mut lengths, mut lapses) = (0, 0);
    for seed in 0..SEEDS {
        let counts =
            std::panic::catch_unwind(|| run(seed, 30, true)).unwrap_or_else(|_| panic!("seed {seed}"));
        lengths += counts.lengths;
        lapses += counts.lapses;
    }
    assert!(lengths > 3 * SEEDS && lapses > 2 * SEEDS, "it tests too little: {lengths}, {lapses}");
}

#[test]
fn both_rules_for_changing_the_length_are_needed() {
    for mistake in [Mistake::LongerLeaseNotRecorded, Mistake::ShorterLeaseRecordedEarly] {
        canary::make(Some(mistake));
        let fails = |seed| std::panic::catch_unwind(|| run(seed, 30, true)).is_err();
        assert!((0..SEEDS).any(fails), "{mistake:?}");
    }
}
