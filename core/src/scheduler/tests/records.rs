//! What the scheduler reports about single tasks, and what that costs.

use super::scenarios::done;
use super::{Presence, SchedulerBench, TaskUpdates};
use crate::report::JobReport;
use crate::scheduler::messages::{AttemptNote, FailedAttempt, TaskFraction};

impl SchedulerBench {
    fn job_report(&mut self) -> JobReport {
        self.step(|scheduler, step| scheduler.report(step))
    }
}

fn notes(task: u32, error: &str) -> Vec<AttemptNote> {
    vec![AttemptNote { task, took_ms: 12_000, earlier_errors: 0, error: error.into() }]
}

fn failed(task: u32, error: &str, is_permanent: bool) -> TaskUpdates {
    let errors = vec![FailedAttempt { task, why: "summary".into(), is_permanent, detail: String::new() }];
    TaskUpdates { errors, notes: notes(task, error), ..TaskUpdates::default() }
}

#[test]
fn a_record_lists_each_attempt_once_and_survives_a_failover() {
    let mut bench = SchedulerBench::new(5, 1);
    assert_eq!(bench.take(2, 1), [0]);
    for _ in 0..2 {
        bench.sync(2, 0, failed(0, "first\n\u{1b}last", false));
    }
    assert_eq!(bench.take(3, 1), [0]);
    bench.pass(3);
    bench.take(3, 0);
    bench.view(3).presence = Presence::Down;
    bench.pass(1);
    assert_eq!(bench.take(4, 1), [0]);
    for _ in 0..2 {
        bench.sync(4, 0, TaskUpdates { notes: notes(0, ""), ..done(0, 7) });
    }
    bench.fail_over(5);
    let expected = r"task 0 of stage map 1: done
  attempt 1 on w2: failed after 12s
    first
    \u{1b}last
  attempt 2 on w3: lost its process after 3s
  attempt 3 on w4: done after 12s";
    assert_eq!(bench.job_report().tasks[0].to_string(), expected);
}

#[test]
fn records_are_bounded_and_keep_the_first_and_the_last_failure() {
    let mut bench = SchedulerBench::new(1, 5_000_000);
    let traceback = format!("start {} end", "\u{e9}".repeat(10_000));
    for task in 0..600 {
        assert_eq!(bench.take(1, 1), [task]);
        let updates = match task {
            ..200 => failed(task, &traceback, true),
            200..400 => {
                bench.sync(1, 0, failed(task, "", false));
                done(task, 7)
            }
            _ => TaskUpdates { notes: notes(task, ""), ..done(task, 7) },
        };
        bench.sync(1, 0, updates);
    }
    assert!(rmp_serde::to_vec_named(&bench.scheduler.extension.journal).unwrap().len() <= 56 << 10);
    let report = bench.job_report();
    assert_eq!(report.tasks.len() as u64 + report.omitted_tasks, 600);
    let error =
        |index| report.tasks.iter().find(|task| task.index == index).unwrap().attempts[0].error.clone();
    for index in [0, 199] {
        assert!(error(index).is_some_and(|error| error.starts_with("start") && error.ends_with("end")));
    }
    assert_eq!((error(399), error(599)), (Some("summary".into()), None));
}

#[test]
fn the_time_left_is_that_of_the_slowest_task_unless_others_wait() {
    for (count, remaining_ms) in [(2, 30_000), (10, 90_000)] {
        let mut bench = SchedulerBench::new(1, count);
        assert_eq!(bench.take(1, 2), [0, 1]);
        bench.pass(10);
        let fraction = |millionths, ms| TaskFraction { millionths, remaining_ms: Some(ms) };
        // This process does not have task 5.
        bench.extension.fractions =
            [(0, fraction(250_000, 30_000)), (1, fraction(750_000, 3333)), (5, fraction(9, u64::MAX))].into();
        bench.take(1, 0);
        let stage = bench.job_report().stages.remove(0);
        assert_eq!((stage.partly_done, stage.remaining_ms), (1.0, Some(remaining_ms)));
    }
}

#[test]
fn tasks_count_as_reused_after_a_restart_but_not_after_a_failover() {
    let mut bench = SchedulerBench::new(2, 3);
    bench.take(2, 1);
    bench.sync(2, 0, done(0, 7));
    bench.fail_over(2);
    bench.take(2, 1);
    bench.sync(2, 0, done(1, 7));
    assert_eq!(bench.job_report().reused_tasks, 0);
    let [host, _] = [1, 2].map(|process| bench.restart(process));
    bench.fail_over(host);
    bench.take(host, 1);
    bench.sync(host, 0, done(2, 7));
    let report = bench.job_report();
    assert_eq!((report.reused_tasks, report.done_tasks()), (2, 3));
}

#[test]
fn a_quick_first_attempt_gets_no_record_even_with_a_note() {
    let mut bench = SchedulerBench::new(1, 1);
    assert_eq!(bench.take(1, 1), [0]);
    let notes = vec![AttemptNote { took_ms: 5, ..AttemptNote::default() }];
    bench.sync(1, 0, TaskUpdates { notes, ..done(0, 7) });
    assert!(bench.job_report().tasks.is_empty());
}

#[test]
fn a_task_is_not_slow_while_its_fraction_rises() {
    let mut bench = SchedulerBench::new(2, 2);
    bench.take(2, 2);
    bench.sync(2, 0, done(0, 0));
    for millionths in 1..=4 {
        bench.extension.fractions = [(1, TaskFraction { millionths, remaining_ms: None })].into();
        bench.attend(2, 500);
        assert_eq!(bench.reason(), None);
    }
    bench.attend(2, 200);
    assert_eq!(bench.reason().unwrap(), "task 1 on w2 has shown no progress for over 10 minutes");
}

#[test]
fn the_traceback_of_a_task_that_has_succeeded_since_is_shortened() {
    let mut bench = SchedulerBench::new(2, 2);
    let error_bytes =
        |bench: &mut SchedulerBench| bench.job_report().tasks[0].attempts[0].error.as_ref().unwrap().len();
    assert_eq!(bench.take(1, 1), [0]);
    bench.sync(1, 0, failed(0, &"frame\n".repeat(500), false));
    assert_eq!(error_bytes(&mut bench), 3000);
    assert_eq!(bench.take(2, 1), [0]);
    bench.sync(2, 0, done(0, 7));
    assert!(error_bytes(&mut bench) <= 256);
}
