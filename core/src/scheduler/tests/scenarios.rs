//! Orders of messages that a cluster rarely produces.

use super::{Presence, SchedulerBench, TaskRecord, TaskUpdates, number};
use crate::scheduler::TaskChore;
use crate::scheduler::messages::{FailedAttempt, Payload, TaskResult, ValueRef};

pub(super) fn saved(task: u32, progress: u64) -> TaskUpdates {
    TaskUpdates { saves: vec![(task, number(progress))], ..TaskUpdates::default() }
}

pub(super) fn done(task: u32, result: u64) -> TaskUpdates {
    TaskUpdates {
        results: vec![TaskRecord(task, TaskResult::Done(number(result)))],
        ..TaskUpdates::default()
    }
}

impl SchedulerBench {
    /// Lets time pass while a process reports and asks for nothing.
    pub(super) fn attend(&mut self, process: u64, seconds: u64) {
        for _ in 0..seconds {
            self.take(process, 0);
            self.pass(1);
        }
    }

    pub(super) fn lose(&mut self, process: u64) {
        self.view(process).presence = Presence::Down;
        self.pass(1);
    }
}

#[test]
fn an_assignment_whose_reply_was_lost_is_made_again() {
    let mut bench = SchedulerBench::new(2, 2);
    let lost = bench.message(1, 2, TaskUpdates::default());
    bench.step(|scheduler, step| scheduler.sync(lost, step));
    assert!(bench.take(2, 2).is_empty());
    assert!(bench.take(1, 0).is_empty());
    assert_eq!(bench.take(2, 2), [0, 1]);
}

#[test]
fn a_delayed_report_takes_nothing_back() {
    let mut bench = SchedulerBench::new(2, 1);
    let delayed = bench.message(1, 0, TaskUpdates::default());
    assert_eq!(bench.take(1, 1), [0]);
    assert_eq!(bench.step(|scheduler, step| scheduler.sync(delayed, step)), None);
    assert!(bench.take(2, 1).is_empty());
}

#[test]
fn a_process_that_stops_reporting_loses_its_tasks() {
    let mut bench = SchedulerBench::new(2, 1);
    assert_eq!(bench.take(1, 1), [0]);
    bench.pass(29);
    assert!(bench.take(2, 1).is_empty());
    bench.pass(1);
    assert_eq!(bench.take(2, 1), [0]);
}

#[test]
fn a_holder_keeps_a_task_whose_assignment_was_rolled_back() {
    let mut bench = SchedulerBench::new(3, 1);
    assert_eq!(bench.take(2, 1), [0]);
    bench.fail_over(3);
    assert!(bench.sync(2, 0, TaskUpdates::default()).0.is_empty());
    assert!(bench.take(3, 1).is_empty());
}

#[test]
fn progress_of_a_superseded_attempt_is_ignored() {
    let mut bench = SchedulerBench::new(4, 1);
    bench.take(2, 1);
    bench.sync(2, 0, saved(0, 5));
    bench.lose(2);
    assert_eq!(bench.sync(3, 1, TaskUpdates::default()).1[0].progress, Some(number(5)));
    bench.sync(3, 0, TaskUpdates { released: vec![0], ..saved(0, 9) });
    bench.view(2).presence = Presence::Up;
    assert!(bench.sync(2, 0, saved(0, 6)).0.contains(0));
    assert_eq!(bench.sync(4, 1, TaskUpdates::default()).1[0].progress, Some(number(9)));
}

#[test]
fn an_error_that_is_reported_twice_counts_once() {
    let mut bench = SchedulerBench::new(1, 1);
    bench.take(1, 1);
    let error = FailedAttempt { task: 0, why: "no".into(), is_permanent: false, detail: String::new() };
    let updates = TaskUpdates { errors: vec![error], ..TaskUpdates::default() };
    let lost = bench.message(1, 1, updates.clone());
    bench.step(|scheduler, step| scheduler.sync(lost, step));
    assert_eq!(bench.sync(1, 1, updates).1[0].errors, 1);
}

#[test]
fn the_first_result_counts_and_survives_a_failover() {
    let mut bench = SchedulerBench::new(3, 1);
    bench.take(2, 1);
    bench.lose(2);
    assert_eq!(bench.take(3, 1), [0]);
    bench.view(2).presence = Presence::Up;
    bench.sync(2, 0, done(0, 7));
    bench.fail_over(3);
    bench.sync(3, 0, done(0, 8));
    assert_eq!(bench.read(), (done(0, 7).results, true));
}

#[test]
fn a_task_that_kills_the_schedulers_own_process_is_still_suspected() {
    let mut bench = SchedulerBench::new(7, 1);
    for host in 1..=3 {
        assert_eq!(bench.take(host, 1), [0]);
        bench.fail_over(host + 1);
        bench.lose(host);
    }
    bench.attend(7, 30);
    assert!(
        matches!(&bench.read().0[..], [TaskRecord(0, TaskResult::Failed(why))] if why.contains("w1, w2, w3"))
    );
}

#[test]
fn recoveries_from_savepoints_count_against_no_task_even_on_a_single_machine() {
    let mut bench = SchedulerBench::new(1, 1);
    for _ in 0..20 {
        assert_eq!(bench.take(bench.cluster.host.0, 1), [0]);
        bench.cluster.processes.clear();
        bench.cluster.index += 1;
        bench.cluster.restored_at = bench.cluster.index;
        let successor = bench.admit();
        bench.fail_over(successor);
        bench.pass(1);
    }
    assert!(!bench.scheduler.has_suspects());
}

#[test]
fn a_task_with_two_deaths_runs_only_on_an_expendable_machine_and_prefers_a_non_voter() {
    let mut bench = SchedulerBench::new(7, 1);
    for victim in [2, 3] {
        assert_eq!(bench.take(victim, 1), [0]);
        bench.lose(victim);
    }
    [1, 4, 5].into_iter().for_each(|process| bench.view(process).is_expendable = false);
    assert!(bench.take(4, 1).is_empty());
    (bench.view(5).votes, bench.view(4).is_expendable) = (false, true);
    assert!(bench.take(5, 1).is_empty());
    bench.view(5).is_expendable = true;
    assert!(bench.take(4, 1).is_empty());
    assert_eq!(bench.take(5, 1), [0]);
}

#[test]
fn deaths_of_other_machines_make_a_suspect_less_suspicious() {
    let mut bench = SchedulerBench::new(17, 2);
    assert_eq!((bench.take(2, 1), bench.take(3, 1)), (vec![0], vec![1]));
    bench.lose(2);
    assert_eq!(bench.take(4, 1), [0]);
    bench.lose(3);
    bench.sync(10, 0, done(1, 1));
    for victim in 4..=9 {
        assert!(!bench.read().1);
        bench.take(victim, 1);
        bench.lose(victim);
        bench.attend(10, 30);
    }
    assert!(bench.read().1, "the seventh death fails the task");
}

#[test]
fn saves_that_are_reported_twice_keep_the_newest_progress() {
    let mut bench = SchedulerBench::new(1, 1);
    bench.take(1, 1);
    let value = |key: &str| ValueRef { key: key.into(), offset: 0, len: 5000 };
    let saves = ["older", "newer"].map(|key| (0, Payload::Stored(value(key)))).into();
    let updates = TaskUpdates { saves, ..TaskUpdates::default() };
    bench.sync(1, 0, updates.clone());
    bench.sync(1, 0, updates);
    assert_eq!(bench.scheduler.chores(bench.now), [TaskChore::Delete(vec![value("older"); 2])]);
    assert!(!bench.scheduler.has_chores(bench.now), "further deletions wait for each other");
    bench.pass(1);
    assert!(bench.scheduler.has_chores(bench.now));
}

#[test]
fn a_series_of_deaths_waits_for_a_spare_machine_although_the_task_saves() {
    let mut bench = SchedulerBench::new(5, 1);
    for victim in [2, 3] {
        assert_eq!(bench.take(victim, 1), [0]);
        bench.sync(victim, 0, saved(0, victim));
        bench.lose(victim);
    }
    bench.view(4).is_expendable = false;
    bench.pass(19);
    assert!(bench.take(4, 1).is_empty());
    bench.pass(1);
    assert_eq!(bench.take(4, 1), [0]);
}

#[test]
fn a_task_is_blamed_only_for_crashes_without_tasks_of_other_stages() {
    let mut bench = SchedulerBench::new(7, 3);
    for victim in 2..=4 {
        assert_eq!(bench.take(victim, 1), [0]);
        let mut other = bench.message(victim, 1, TaskUpdates::default());
        other.spec.key = format!("other-{victim}");
        other.held = Default::default();
        let orders = bench.step(|scheduler, step| scheduler.sync(other, step)).unwrap();
        assert_eq!(orders.fresh.is_empty(), victim > 2);
        bench.lose(victim);
    }
    // The first death has counted once, or the limit would be higher.
    bench.attend(7, 30);
    assert!(matches!(&bench.read().0[..], [TaskRecord(0, TaskResult::Failed(_))]));
}

#[test]
fn only_the_last_attempt_waits_long_for_another_machine() {
    let mut bench = SchedulerBench::new(2, 2);
    assert_eq!((bench.take(1, 1), bench.take(2, 1)), (vec![0], vec![1]));
    let error = FailedAttempt { task: 0, why: "no".into(), is_permanent: false, detail: String::new() };
    for expected in [&[0][..], &[]] {
        let failed = TaskUpdates { errors: vec![error.clone()], ..TaskUpdates::default() };
        assert!(bench.sync(1, 1, failed).1.is_empty());
        bench.pass(5);
        assert_eq!(bench.take(1, 1), expected);
    }
}

#[test]
fn a_stage_that_was_abandoned_does_not_keep_its_results_in_the_state() {
    let mut bench = SchedulerBench::new(1, 100);
    (0..50).for_each(|task| drop(bench.sync(1, 0, done(task, 7))));
    assert!(!bench.scheduler.has_chores(bench.now));
    bench.pass(30);
    assert!(
        matches!(&bench.scheduler.chores(bench.now)[..], [TaskChore::Spill { records, .. }] if records.len() == 50)
    );
}

#[test]
fn a_failure_is_retried_after_a_restart_but_not_after_a_rolling_replacement() {
    for (is_rolling, end) in
        [true, false].into_iter().flat_map(|it| [(it, Presence::Left), (it, Presence::Leaving)])
    {
        let mut bench = SchedulerBench::new(1, 1);
        bench.take(1, 1);
        let error = FailedAttempt { task: 0, why: "no".into(), is_permanent: true, detail: String::new() };
        bench.sync(1, 0, TaskUpdates { errors: vec![error], ..TaskUpdates::default() });
        let successor = bench.admit();
        bench.pass(is_rolling.into());
        bench.view(1).presence = end;
        assert_eq!(bench.take(successor, 1).is_empty(), is_rolling);
    }
}
