//! Which attempt continues after a process that was presumed dead has returned.

use super::scenarios::saved;
use super::{Presence, SchedulerBench, TaskUpdates, number};
use crate::id::RaftId;
use crate::report::AttemptOutcome;

/// Process 2 has run the only task for `age` seconds and is down. Process 3 has just started the second attempt.
fn interrupted(age: u64, saves: bool) -> SchedulerBench {
    let mut bench = SchedulerBench::new(4, 1);
    assert_eq!(bench.take(2, 1), [0]);
    bench.attend(2, age);
    if saves {
        bench.sync(2, 0, saved(0, 1));
        bench.attend(2, 5);
    }
    bench.lose(2);
    assert_eq!(bench.take(3, 1), [0]);
    bench.view(2).presence = Presence::Up;
    bench
}

/// Whether a process still has the task after this report.
fn keeps(bench: &mut SchedulerBench, process: u64, updates: TaskUpdates) -> bool {
    !bench.sync(process, 0, updates).0.contains(0)
}

#[test]
fn the_older_attempt_continues_and_only_it_can_save() {
    for saves in [false, true] {
        let mut bench = interrupted(100, saves);
        assert!(keeps(&mut bench, 2, saved(0, 2)));
        assert!(!keeps(&mut bench, 3, saved(0, 77)));
        bench.fail_over(4);
        assert!(keeps(&mut bench, 2, TaskUpdates::default()));
        bench.lose(2);
        let (_, third) = bench.sync(3, 1, TaskUpdates::default());
        assert_eq!((third[0].fence, &third[0].progress), (2, &Some(number(2))));
    }
}

#[test]
fn a_second_attempt_that_has_saved_continues() {
    let mut bench = interrupted(100, true);
    assert!(keeps(&mut bench, 3, saved(0, 2)));
    assert!(!keeps(&mut bench, 2, TaskUpdates::default()));
}

#[test]
fn a_second_attempt_that_is_further_along_continues() {
    for saves in [false, true] {
        let mut bench = interrupted(10, saves);
        bench.attend(3, 20);
        // The reported age excludes the pause.
        *bench.started.get_mut(&(2, 0)).unwrap() = bench.now - std::time::Duration::from_secs(15);
        assert!(!keeps(&mut bench, 2, TaskUpdates::default()));
        assert!(keeps(&mut bench, 3, TaskUpdates::default()));
    }
}

#[test]
fn an_attempt_that_keeps_pausing_yields_once_it_has_cost_as_much_as_its_lead() {
    let mut bench = SchedulerBench::new(4, 1);
    assert_eq!(bench.take(2, 1), [0]);
    bench.attend(2, 15);
    let wins = (0..).take_while(|_| {
        bench.lose(2);
        assert_eq!(bench.take(3, 1), [0]);
        bench.attend(3, 4);
        bench.view(2).presence = Presence::Up;
        *bench.started.get_mut(&(2, 0)).unwrap() = bench.now - std::time::Duration::from_secs(15);
        let wins = keeps(&mut bench, 2, TaskUpdates::default());
        assert_eq!(keeps(&mut bench, 3, TaskUpdates::default()), !wins);
        wins
    });
    assert_eq!(wins.take(10).count(), 4, "each rival last reported an age of 3 s");
}

#[test]
fn the_journal_shows_the_displaced_attempt_instead_of_a_loss() {
    let mut bench = interrupted(100, false);
    bench.attend(3, 30);
    assert!(keeps(&mut bench, 2, TaskUpdates::default()));
    let attempts = bench.scheduler.extension.journal.entries.iter().flat_map(|entry| &entry.attempts);
    let attempts = Vec::from_iter(attempts.map(|attempt| (attempt.outcome, attempt.took_ms / 1000)));
    assert_eq!(attempts, [(AttemptOutcome::Stopped, 29)]);
}

#[test]
fn a_new_scheduler_counts_an_attempts_lead_from_its_last_save() {
    let mut bench = SchedulerBench::new(4, 1);
    assert_eq!(bench.take(2, 1), [0]);
    bench.attend(2, 100);
    bench.sync(2, 0, saved(0, 1));
    bench.fail_over(4);
    bench.lose(2);
    assert_eq!(bench.take(3, 1), [0]);
    bench.attend(3, 20);
    bench.view(2).presence = Presence::Up;
    *bench.started.get_mut(&(2, 0)).unwrap() = bench.now - std::time::Duration::from_secs(103);
    assert!(!keeps(&mut bench, 2, TaskUpdates::default()));
    assert!(keeps(&mut bench, 3, TaskUpdates::default()));
}

#[test]
fn a_new_scheduler_does_not_repeat_the_wait_for_evidence() {
    let mut bench = SchedulerBench::new(4, 1);
    assert_eq!(bench.take(2, 1), [0]);
    bench.attend(2, 100);
    bench.lose(2);
    assert_eq!(bench.take(3, 1), [0]);
    bench.attend(3, 20);
    bench.checkpoint = rmp_serde::to_vec_named(&bench.scheduler).unwrap();
    bench.fail_over(4);
    let is_suspect = |bench: &SchedulerBench| {
        bench
            .scheduler
            .stages
            .values()
            .flat_map(|stage| stage.history.values())
            .any(|it| it.crashed().is_some())
    };
    bench.attend(3, 5);
    assert!(is_suspect(&bench));
    bench.attend(3, 7);
    assert!(!is_suspect(&bench));
}

#[test]
fn an_attempt_continues_although_a_new_scheduler_has_not_heard_of_it() {
    let mut bench = SchedulerBench::new(4, 1);
    assert_eq!(bench.take(2, 1), [0]);
    bench.attend(2, 10);
    bench.fail_over(4);
    assert_eq!(bench.take(3, 1), [0]);
    assert!(keeps(&mut bench, 2, TaskUpdates::default()));
    assert!(!keeps(&mut bench, 3, TaskUpdates::default()));
}

#[test]
fn the_tasks_of_a_process_that_is_only_distant_are_not_suspects() {
    for is_known_at_first in [false, true] {
        let mut bench = SchedulerBench::new(4, 1);
        bench.take(2, 1);
        bench.view(2).is_distant = is_known_at_first;
        bench.lose(2);
        let is_suspect = |bench: &SchedulerBench| bench.scheduler.has_suspects();
        assert_eq!(is_suspect(&bench), !is_known_at_first);
        bench.view(2).is_distant = true;
        bench.attend(3, 1);
        assert!(!is_suspect(&bench));
        assert_eq!(bench.take(3, 1), [0]);
    }
}

#[test]
fn a_long_attempt_clears_its_task_even_if_its_process_then_becomes_distant() {
    for (seconds, stays_suspect) in [(2, true), (15, false)] {
        let mut bench = SchedulerBench::new(5, 1);
        bench.take(2, 1);
        bench.lose(2);
        assert_eq!(bench.take(3, 1), [0]);
        bench.attend(3, seconds);
        bench.view(3).is_distant = true;
        bench.lose(3);
        assert_eq!(bench.scheduler.has_suspects(), stays_suspect, "after {seconds} s");
    }
}

#[test]
fn a_replacement_ends_the_isolation_of_a_task_only_after_its_first_death() {
    let (mut bench, mut process) = (SchedulerBench::new(5, 2), 2);
    assert_eq!(bench.take(process, 2), [0, 1]);
    for expected in [&[0, 1][..], &[0]] {
        bench.attend(process, 15);
        bench.lose(process);
        process = bench.restart(process);
        bench.view(process).disk = RaftId(process);
        bench.pass(1);
        assert_eq!(bench.take(process, 2), expected);
    }
}
