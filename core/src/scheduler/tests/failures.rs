//! Limits on errors and crashes, and the reasons that the scheduler gives for a stage that does not advance.

use super::scenarios::{done, saved};
use super::{Presence, SchedulerBench, TaskUpdates};
use crate::id::Incarnation;
use crate::report::BlockerKind;
use crate::scheduler::history::{DeathEvidence, TaskHistory};
use crate::scheduler::messages::{AttemptNote, FailedAttempt};

fn failed(updates: TaskUpdates, is_permanent: bool) -> TaskUpdates {
    TaskUpdates {
        errors: vec![FailedAttempt { task: 0, why: "no".into(), is_permanent, detail: String::new() }],
        ..updates
    }
}

impl SchedulerBench {
    /// The reason of the stage's blocker. The report must agree.
    pub(super) fn reason(&mut self) -> Option<String> {
        let obstacle = self.step(|scheduler, step| scheduler.obstacles(step)).pop().map(|(_, found)| found);
        let blocked = self.step(|scheduler, step| scheduler.report(step)).stages.remove(0).blocked;
        assert_eq!(blocked, obstacle.clone().filter(|o| o.kind == BlockerKind::Capacity).map(|o| o.why));
        obstacle.map(|obstacle| obstacle.why)
    }

    fn report_unable(&mut self, process: u64) {
        let mut report = self.message(process, 0, TaskUpdates::default());
        report.demand.is_able = false;
        self.step(|scheduler, step| scheduler.sync(report, step));
    }

    /// The scheduler's process reports on a second stage, whose tasks have run since the start.
    fn take_from_other_stage(&mut self, held: &[u32], idle: u32, updates: TaskUpdates) -> Vec<u32> {
        let mut report = self.message(self.cluster.host.0, idle, updates);
        report.spec.key = "map1".into();
        report.spec.count = 100;
        report.demand.known = 100;
        report.held = held.iter().copied().collect();
        report.running = held.iter().map(|task| (*task, self.now.0 / 1_000_000)).collect();
        self.step(|scheduler, step| scheduler.sync(report, step)).unwrap().fresh.iter().collect()
    }

    fn move_scheduler(&mut self, to: u64) {
        self.step(|_, step| step.needs_checkpoint = true);
        self.fail_over(to);
    }

    /// The scheduler's process dies, and restarts on its disk.
    fn crash_host(&mut self) {
        let successor = self.restart(self.cluster.host.0);
        self.move_scheduler(successor);
        self.pass(1);
    }
}

#[test]
fn only_new_progress_renews_the_attempts_and_not_without_limit() {
    for (stride, attempts) in [(0, 3), (1, 30)] {
        let mut bench = SchedulerBench::new(1, 1);
        for attempt in 0..attempts {
            assert_eq!(bench.take(1, 1), [0]);
            bench.sync(1, 0, saved(0, 1000));
            bench.sync(1, 0, failed(saved(0, attempt * stride), false));
        }
        assert!(bench.read().1);
    }
}

#[test]
fn a_last_attempt_does_not_wait_for_a_machine_that_will_never_be_free() {
    let mut bench = SchedulerBench::new(2, 1);
    bench.take(2, 0);
    bench.take(1, 1);
    for _ in 0..2 {
        assert_eq!(bench.sync(1, 1, failed(TaskUpdates::default(), false)).1.len(), 1);
    }
}

#[test]
fn a_task_that_hangs_goes_last_and_fails_when_it_has_used_up_the_resources() {
    let mut bench = SchedulerBench::new(1, 2);
    bench.take(1, 1);
    bench.extension.hung.add(0);
    assert_eq!(bench.sync(1, 1, failed(TaskUpdates::default(), false)).1[0].task, 1);
    assert_eq!(bench.sync(1, 1, done(1, 1)).1[0].task, 0);
    bench.sync(1, 0, failed(TaskUpdates::default(), false));
    for _ in 0..3 {
        assert!(!bench.read().1);
        bench.report_unable(1);
        bench.pass(10);
    }
    assert!(bench.read().1);
}

#[test]
fn a_task_does_not_take_most_machines_although_the_dead_ones_lose_their_votes() {
    let mut bench = SchedulerBench::new(5, 1);
    for victim in [2, 3] {
        assert_eq!(bench.take(victim, 1), [0]);
        bench.lose(victim);
    }
    assert!(bench.take(4, 1).is_empty());
    bench.attend(4, 30);
    assert!(bench.read().1);
}

#[test]
fn the_limit_on_crashes_is_a_setting() {
    let mut bench = SchedulerBench::new(11, 1);
    bench.extension.max_crashes = Some(5);
    for victim in 2..=6 {
        assert_eq!(bench.take(victim, 1), [0]);
        bench.lose(victim);
    }
    assert!(bench.take(1, 1).is_empty());
    assert!(bench.reason().unwrap().contains("about to fail"));
    bench.attend(1, 30);
    assert!(bench.read().1);
}

/// Whether a task fails if its attempts end like this: in a crash (`None`), or in an error after some milliseconds.
fn fails_after(attempts: &[Option<u64>]) -> bool {
    let mut bench = SchedulerBench::new(21, 1);
    for (process, error) in (2..).zip(attempts) {
        assert_eq!(bench.take(process, 1), [0]);
        let Some(took_ms) = *error else {
            bench.lose(process);
            continue;
        };
        let notes = vec![AttemptNote { took_ms, ..AttemptNote::default() }];
        bench.sync(process, 0, failed(TaskUpdates { notes, ..TaskUpdates::default() }, false));
    }
    bench.attend(1, 31);
    bench.read().1
}

#[test]
fn early_errors_between_crashes_do_not_raise_the_limit_on_crashes() {
    assert!(fails_after(&[None, Some(5), None, Some(5), None]));
    assert!(fails_after(&[None, None, Some(5), Some(5), None]));
}

#[test]
fn a_late_error_or_a_series_of_errors_clears_a_suspect() {
    assert!(!fails_after(&[None, None, Some(60_000), None, None, Some(60_000), None, None]));
    assert!(!fails_after(&[None, Some(5), Some(5), None, None]));
}

#[test]
fn an_unlucky_task_is_not_confined_to_a_faulty_spare_machine() {
    let mut bench = SchedulerBench::new(7, 1);
    for victim in [2, 3] {
        assert_eq!(bench.take(victim, 1), [0]);
        bench.attend(victim, 20);
        bench.lose(victim);
    }
    bench.view(1).is_expendable = false;
    assert!(bench.take(1, 1).is_empty());
    assert_eq!(bench.take(4, 1), [0]);
    bench.sync(4, 0, failed(TaskUpdates::default(), false));
    bench.fail_over(5);
    assert_eq!(bench.take(1, 1), [0]);
}

#[test]
fn a_task_that_crashes_on_only_one_machine_returns_to_another_after_an_error_there() {
    assert_leaves_faulty_machine(SchedulerBench::new(2, 1));
}

#[test]
fn a_machine_that_was_lost_earlier_does_not_hide_a_faulty_one() {
    let mut bench = SchedulerBench::new(3, 1);
    assert_eq!(bench.take(3, 1), [0]);
    bench.attend(3, 20);
    bench.lose(3);
    bench.cluster.processes.remove(&Incarnation(3));
    bench.attend(1, 120);
    assert_leaves_faulty_machine(bench);
}

#[test]
fn a_machine_that_is_lost_between_crashes_counts_only_once_it_restarts() {
    let (mut bench, mut history) = (SchedulerBench::new(3, 1), TaskHistory::default());
    history.count_error(&bench.spec(1).worker.node);
    for (process, has_restarted) in [(2, true), (3, false), (2, true), (2, true)] {
        let worker = bench.spec(process).worker;
        let death = DeathEvidence {
            worker,
            program: 0,
            load: 1,
            is_outage: false,
            leaves_one_spare: false,
            number: 1,
        };
        history.count_death(&death, 20_000, bench.now);
        history.suspicion.as_mut().unwrap().settle(has_restarted);
        assert!(!history.crashed().unwrap().has_moved());
    }
    assert_eq!(history.crashed().unwrap().extension.strikes, 3);
    assert!(history.dies_only_on_one_machine());
    bench.restart(3);
    history.suspicion.as_mut().unwrap().extension.review_overdue(&bench.cluster);
    assert!(!history.dies_only_on_one_machine());
}

fn assert_leaves_faulty_machine(mut bench: SchedulerBench) {
    let mut faulty = 2;
    for crashes in 1..=3 {
        assert_eq!(bench.take(faulty, 1), [0]);
        faulty = bench.restart(faulty);
        bench.pass(1);
        if crashes == 2 {
            assert_eq!(bench.take(1, 1), [0]);
            bench.sync(1, 0, failed(TaskUpdates::default(), false));
        }
    }
    assert_eq!(bench.take(1, 1), [0]);
}

#[test]
fn a_stage_without_a_process_names_the_real_cause_or_none() {
    let mut bench = SchedulerBench::new(1, 1);
    bench.report_unable(1);
    assert!(bench.reason().unwrap().contains("concurrency of 0"));
    bench.extension.is_stuck = true;
    bench.report_unable(1);
    assert!(bench.reason().unwrap().ends_with("hold the resources of w1"));
    bench.view(1).presence = Presence::Leaving;
    assert_eq!(bench.reason(), None, "its processes are being replaced");
    bench.view(1).presence = Presence::Up;
    bench.extension.is_closing = true;
    bench.report_unable(1);
    assert_eq!(bench.reason(), None, "the program has dropped it");
}

#[test]
fn a_task_is_slow_compared_with_the_others_even_if_the_scheduler_moves() {
    let mut bench = SchedulerBench::new(2, 2);
    bench.take(2, 2);
    bench.attend(2, 700);
    assert_eq!(bench.reason(), None);
    bench.sync(2, 0, done(0, 0));
    bench.attend(2, 6990);
    assert_eq!(bench.reason(), None);
    bench.move_scheduler(2);
    bench.attend(2, 10);
    assert_eq!(bench.reason().unwrap(), "task 1 on w2 has shown no progress for over 116 minutes");
    for has_timeout in [true, false] {
        bench.extension.has_timeout = has_timeout;
        bench.take(2, 0);
        assert_eq!(bench.reason().is_none(), has_timeout);
    }
    bench.sync(2, 0, saved(1, 1));
    assert_eq!(bench.reason(), None);
}

#[test]
fn a_stage_whose_attempts_only_fail_is_reported_until_one_gets_further() {
    for saves_progress in [true, false] {
        let mut bench = SchedulerBench::new(1, 1);
        for _ in 0..2 {
            assert_eq!(bench.take(1, 1), [0]);
            bench.attend(1, 50);
            assert_eq!(bench.reason(), None, "a single failure is ordinary");
            bench.sync(1, 0, failed(TaskUpdates::default(), false));
        }
        assert_eq!(bench.take(1, 1), [0]);
        bench.attend(1, 50);
        assert!(bench.reason().unwrap().starts_with("all recent attempts have failed"));
        if saves_progress {
            bench.sync(1, 0, saved(0, 1));
        } else {
            bench.attend(1, 70);
        }
        assert_eq!(bench.reason(), None);
    }
}

#[test]
fn the_wait_for_an_unreachable_process_continues_when_the_scheduler_moves() {
    let mut bench = SchedulerBench::new(1, 1);
    bench.take(1, 1);
    bench.sync(1, 0, failed(TaskUpdates::default(), true));
    bench.view(1).presence = Presence::Down;
    let successor = bench.admit();
    for _ in 0..2 {
        bench.move_scheduler(successor);
        assert!(bench.reason().unwrap().starts_with("failed tasks are retried"));
        bench.pass(16);
    }
    assert_eq!(bench.take(successor, 1), [0]);
}

#[test]
fn a_suspect_of_the_previous_release_still_needs_a_spare_machine() {
    let mut bench = SchedulerBench::new(5, 1);
    for victim in [2, 3] {
        bench.take(victim, 1);
        bench.lose(victim);
    }
    let history = bench.scheduler.stages.get_mut("map0").unwrap().history.get_mut(&0).unwrap();
    history.suspicion.as_mut().unwrap().extension = Default::default();
    bench.move_scheduler(1);
    bench.view(4).is_expendable = false;
    bench.attend(4, 60);
    assert!(bench.take(4, 1).is_empty());
    assert!(bench.reason().unwrap().contains("cannot lose another machine"));
    assert_eq!(bench.take(5, 1), [0]);
}

#[test]
fn other_crashing_tasks_do_not_postpone_a_verdict() {
    let (mut bench, mut crashes) = (SchedulerBench::new(1, 20), 0);
    while bench.read().0.is_empty() {
        assert!(bench.now.0 < 1000 * 1_000_000_000, "no verdict");
        if bench.take(bench.cluster.host.0, 8).is_empty() {
            bench.pass(1);
        } else {
            bench.crash_host();
            crashes += 1;
        }
    }
    assert_eq!(crashes, 4);
}

#[test]
fn tasks_that_wait_for_each_other_are_not_kept_apart_forever() {
    let mut bench = SchedulerBench::new(1, 2);
    // The last crash follows their reunion, as if they had run out of memory together.
    for (process, apart) in [(1, 0..1), (2, 10..30), (3, 590..610), (4, 5900..6200)] {
        let (mut running, mut seconds) = (bench.take(process, 2).len(), 0);
        while running < 2 && seconds < apart.end {
            bench.pass(1);
            seconds += 1;
            running += bench.take(process, 1).len();
        }
        assert!(apart.contains(&seconds), "{seconds} s in process {process}");
        bench.crash_host();
    }
}

#[test]
fn one_death_in_two_stages_of_a_family_throttles_no_machine() {
    let mut bench = SchedulerBench::new(3, 4);
    bench.take(2, 4);
    let stage = bench.scheduler.stages["map0"].clone();
    bench.scheduler.stages.insert("other/map0".into(), stage.clone());
    bench.lose(2);
    let node = bench.view(2).node.clone();
    assert_eq!(bench.scheduler.throttled_to(&node, &stage), None);
}

#[test]
fn only_recent_deaths_of_this_run_raise_the_limit() {
    for (seconds, is_new_run, fails) in [(60, false, false), (3601, false, true), (60, true, true)] {
        let mut bench = SchedulerBench::new(11, 1);
        bench.take(11, 0);
        bench.lose(11);
        bench.pass(seconds);
        let processes = Vec::from_iter((1..=10).map(|p| if is_new_run { bench.restart(p) } else { p }));
        bench.move_scheduler(processes[0]);
        bench.pass(1);
        for victim in &processes[1..4] {
            assert_eq!(bench.take(*victim, 1), [0]);
            bench.lose(*victim);
        }
        bench.attend(processes[0], 30);
        assert_eq!(bench.read().1, fails, "{seconds} s, new run: {is_new_run}");
    }
}

#[test]
fn crashes_at_very_different_ages_raise_the_limit() {
    for (ages, limit) in [([100, 70, 120], 3), ([100, 400, 300], 7), ([400, 300, 20], 7)] {
        let mut bench = SchedulerBench::new(1, 1);
        for seconds in ages.into_iter().cycle().take(limit) {
            assert_eq!(bench.take(bench.cluster.host.0, 1), [0], "{ages:?}");
            bench.attend(bench.cluster.host.0, seconds);
            bench.crash_host();
        }
        bench.attend(bench.cluster.host.0, 30);
        assert!(bench.read().1, "{ages:?}");
    }
}

/// Task 0 has crashed twice, and the only process has since taken tasks 0 and 1 of another stage.
fn suspect_behind_another_stage() -> SchedulerBench {
    let mut bench = SchedulerBench::new(1, 1);
    for process in [1, 2] {
        bench.take(process, 1);
        bench.crash_host();
    }
    assert_eq!(bench.take_from_other_stage(&[], 2, TaskUpdates::default()), [0, 1]);
    assert!(bench.take(3, 1).is_empty());
    bench
}

#[test]
fn a_concurrent_stage_makes_room_for_a_task_that_must_run_alone() {
    let mut bench = suspect_behind_another_stage();
    assert!(bench.take_from_other_stage(&[0, 1], 1, done(0, 0)).is_empty());
    assert!(bench.take_from_other_stage(&[1], 2, done(1, 0)).is_empty());
    assert_eq!(bench.take(3, 1), [0]);
    bench.sync(3, 1, done(0, 0));
    assert_eq!(bench.take_from_other_stage(&[], 2, TaskUpdates::default()), [2, 3]);
}

#[test]
fn a_concurrent_stage_continues_if_its_running_tasks_never_make_room() {
    let (mut bench, mut seconds) = (suspect_behind_another_stage(), 0);
    while seconds < 700 && bench.take_from_other_stage(&[0, 1], 1, TaskUpdates::default()).is_empty() {
        assert!(bench.take(3, 1).is_empty());
        bench.pass(1);
        seconds += 1;
    }
    assert!((590..610).contains(&seconds), "{seconds} s");
}

#[test]
fn a_task_that_alone_has_lost_all_spare_machines_waits_for_a_new_one() {
    for has_other_death in [false, true] {
        let mut bench = SchedulerBench::new(11, 1);
        for victim in 2..=6 {
            assert_eq!(bench.take(victim, 1), [0]);
            bench.attend(victim, 40);
            bench.lose(victim);
        }
        bench.attend(7, 60);
        assert!(bench.take(7, 1).is_empty());
        assert!(bench.reason().unwrap().contains("cannot lose another machine"));
        let place = if has_other_death {
            bench.lose(7);
            8
        } else {
            bench.admit()
        };
        assert_eq!(bench.take(place, 1), [0]);
    }
}

#[test]
fn a_task_that_saves_something_new_before_each_crash_is_reported_until_the_crashes_end() {
    let mut bench = SchedulerBench::new(3, 1);
    let mut process = 2;
    for timestamp in 0..10 {
        assert_eq!(bench.take(process, 1), [0]);
        bench.sync(process, 0, saved(0, timestamp));
        assert_eq!(bench.reason(), None);
        process = bench.restart(process);
        bench.pass(25);
    }
    assert_eq!(bench.take(process, 1), [0]);
    assert_eq!(bench.reason().unwrap(), "task 0 has lost 10 processes in quick succession");
    for step in 10..14 {
        bench.pass(10);
        bench.sync(process, 0, saved(0, step));
    }
    assert_eq!(bench.reason(), None);
}

#[test]
fn restarts_of_the_job_before_a_verdict_allow_a_limited_number_of_further_crashes() {
    for (restarts, crashes) in [(0, 3), (3, 4), (7, 7)] {
        let mut bench = SchedulerBench::new(1, 1);
        for crash in 0..crashes {
            assert_eq!(bench.take(bench.cluster.host.0, 1), [0], "{restarts} restarts");
            bench.crash_host();
            if crash < restarts {
                // The successor has no task, so its end is not counted as a death.
                bench.crash_host();
            }
        }
        bench.attend(bench.cluster.host.0, 30);
        assert!(bench.read().1, "{restarts} restarts");
    }
}

#[test]
fn slow_crashes_are_reported_only_while_the_task_saves_nothing_after_its_start() {
    let mut bench = SchedulerBench::new(3, 1);
    let (mut process, mut timestamp) = (2, 0);
    // Crashes the previous attempt, and runs one that saves at the given ages.
    let mut attempt = |bench: &mut SchedulerBench, saves: &[u64], seconds: u64| {
        process = bench.restart(process);
        bench.pass(1);
        assert_eq!(bench.take(process, 1), [0]);
        for age in 1..=seconds {
            bench.pass(1);
            timestamp += 1;
            let updates = if saves.contains(&age) { saved(0, timestamp) } else { TaskUpdates::default() };
            bench.sync(process, 0, updates);
        }
        bench.reason()
    };
    for _ in 0..15 {
        assert_eq!(attempt(&mut bench, &[1, 60], 90), None);
    }
    for (seconds, late_saves) in [(90, &[1, 60][..]), (200, &[1])] {
        assert_eq!(attempt(&mut bench, &[1, 60], 90), None);
        for _ in 0..9 {
            assert_eq!(attempt(&mut bench, &[1], 90), None);
        }
        let reason = attempt(&mut bench, &[1], 90).unwrap();
        assert_eq!(reason, "task 0 has lost 10 processes, and saves only when an attempt starts");
        assert_eq!(attempt(&mut bench, late_saves, seconds), None);
    }
}
