use super::RunAction::{Kill, Notify, Probe, Start, Terminate};
use super::exit::MAX_CRASHES;
use super::*;

/// A supervisor, its clock, and what it has told the user.
struct Scenario {
    supervisor: JobSupervisor,
    now: Duration,
    notices: String,
}

impl Scenario {
    fn new(processes: usize) -> Self {
        let labels = (1..=processes).map(|n| n.to_string()).collect();
        let supervisor = JobSupervisor::new(labels, false, None);
        let mut this = Self { supervisor, now: Duration::ZERO, notices: String::new() };
        assert_eq!(this.send(RunEvent::Tick), (0..processes).map(Start).collect::<Vec<_>>());
        this
    }

    fn begun(processes: usize) -> Self {
        let mut this = Self::new(processes);
        this.send(RunEvent::ClusterAnswered(processes));
        this
    }

    /// Returns the actions other than notices.
    fn send(&mut self, event: RunEvent) -> Vec<RunAction> {
        let mut actions = self.supervisor.handle(event, self.now);
        actions.retain(|action| {
            let Notify(text) = action else { return true };
            self.notices += &format!("{text}\n");
            false
        });
        actions
    }

    fn wait(&mut self, millis: u64) -> Vec<RunAction> {
        self.now += Duration::from_millis(millis);
        self.send(RunEvent::Tick)
    }

    fn exit(&mut self, slot: usize, code: i32) -> Vec<RunAction> {
        self.send(RunEvent::Exited(slot, ProcessExit::Status { code, had_peer: true }))
    }

    fn crash_until_abandoned(&mut self, slot: usize) -> Vec<RunAction> {
        for _ in 1..MAX_CRASHES {
            self.exit(slot, 1);
            assert_eq!(self.wait(5000), [Start(slot)]);
        }
        self.exit(slot, 1)
    }

    /// Lets time pass, and answers the next probe.
    fn probe(&mut self, millis: u64, slot: usize, has_peer: bool) -> Vec<RunAction> {
        assert_eq!(self.wait(millis), [Probe(slot)]);
        self.send(RunEvent::Probed { slot, has_peer })
    }

    fn status(&self) -> Option<u8> {
        self.supervisor.end().as_ref().map(RunEnd::exit_status)
    }
}

#[test]
fn the_run_ends_with_the_outcome_of_the_job_after_the_last_exit() {
    for (codes, status) in
        [([0, 0], 0), ([70, 70], 70), ([0, 70], 70), ([70, 0], 70), ([75, 0], 0), ([75, 75], 75)]
    {
        let mut run = Scenario::begun(2);
        run.exit(0, codes[0]);
        assert_eq!(run.status(), None);
        assert!(!run.wait(9000).contains(&Start(0)), "{codes:?}");
        run.exit(1, codes[1]);
        assert_eq!(run.status(), Some(status), "{codes:?}");
    }
}

#[test]
fn restarts_back_off_until_a_process_has_been_stable() {
    let mut run = Scenario::begun(3);
    for delay in [250, 500, 1000, 2000, 4000, 5000, 5000] {
        assert_eq!(run.exit(1, 137), []);
        assert_eq!(run.wait(delay - 1), []);
        assert_eq!(run.wait(1), [Start(1)]);
    }
    run.wait(60_000);
    run.send(RunEvent::Exited(1, ProcessExit::Vanished));
    assert_eq!(run.wait(250), [Start(1)]);
    assert!(run.notices.contains("[2] was killed by signal 9; restarting it in 250ms"), "{}", run.notices);
}

#[test]
fn a_job_continues_without_a_crashing_minority_and_is_aborted_without_a_majority() {
    let mut run = Scenario::begun(3);
    assert_eq!(run.crash_until_abandoned(0), []);
    assert_eq!(run.crash_until_abandoned(1), [Terminate(2)]);
    run.exit(2, 143);
    assert_eq!(run.status(), Some(1));
}

#[test]
fn a_drain_can_take_away_the_majority() {
    let mut run = Scenario::begun(3);
    run.crash_until_abandoned(0);
    assert_eq!(run.exit(1, 75), [Terminate(2)]);
}

#[test]
fn a_job_that_has_not_begun_needs_every_process() {
    let mut run = Scenario::new(3);
    run.send(RunEvent::ClusterAnswered(2));
    assert_eq!(run.crash_until_abandoned(0), [Terminate(1), Terminate(2)]);
    assert!(!run.supervisor.has_begun);
}

#[test]
fn a_job_that_has_run_for_a_minute_has_begun_even_without_a_report() {
    let mut run = Scenario::new(3);
    run.wait(60_000);
    assert_eq!(run.crash_until_abandoned(0), []);
    assert_eq!(run.notices.matches("the cluster does not answer").count(), 1);
}

#[test]
fn a_program_that_never_starts_a_peer_is_no_success_and_gets_few_attempts() {
    for (code, attempts) in [(0, 1), (2, 1), (127, 1), (1, 3), (70, 3), (75, 3)] {
        let mut run = Scenario::new(1);
        for _ in 0..attempts {
            assert_eq!(run.status(), None, "{code}");
            run.wait(5000);
            run.wait(100_000);
            run.send(RunEvent::Exited(0, ProcessExit::Status { code, had_peer: false }));
        }
        assert_eq!(run.status(), Some(1), "{code}");
    }
}

#[test]
fn no_process_is_restarted_after_the_job_has_ended() {
    let mut run = Scenario::begun(3);
    run.exit(0, 1);
    run.exit(1, 0);
    run.exit(2, 1);
    assert_eq!((run.wait(5000), run.status()), (vec![], Some(0)));
    assert!(run.notices.contains("[3] exited with status 1, and is not restarted"), "{}", run.notices);
}

#[test]
fn a_peer_that_missed_the_outcome_is_stopped() {
    let mut run = Scenario::begun(2);
    run.wait(1000);
    run.exit(0, 0);
    assert_eq!(run.probe(2000, 1, true), []);
    assert_eq!(run.probe(10_000, 1, true), [Terminate(1)]);
    assert_eq!(run.probe(29_000, 1, true), []);
    assert_eq!(run.probe(2000, 1, true), [Kill(1)]);
    run.exit(1, 137);
    assert_eq!(run.status(), Some(0));
}

#[test]
fn a_program_that_continues_after_its_peer_or_with_a_live_cluster_is_not_stopped() {
    let mut run = Scenario::begun(2);
    run.exit(0, 0);
    for _ in 0..20 {
        run.send(RunEvent::ClusterAnswered(2));
        assert_eq!(run.probe(2000, 1, true), []);
    }
    for _ in 0..20 {
        assert_eq!(run.probe(60_000, 1, false), []);
    }
    assert_eq!(run.status(), None);
}

#[test]
fn an_unreachable_host_is_waited_for_only_while_the_job_runs() {
    let mut run = Scenario::begun(2);
    for _ in 0..3 {
        run.send(RunEvent::Unreachable(1, "timeout".into()));
        assert_eq!((run.wait(600_000), run.status()), (vec![], None));
    }
    assert_eq!(run.notices.matches("[2] is unreachable").count(), 1);
    run.send(RunEvent::Unreachable(1, "unknown key".into()));
    assert!(run.notices.ends_with("retrying: unknown key\n"), "{}", run.notices);
    run.exit(0, 0);
    assert_eq!(run.status(), Some(0));
}

#[test]
fn a_host_that_is_reachable_again_is_waited_for() {
    let mut run = Scenario::begun(2);
    run.send(RunEvent::Unreachable(1, "timeout".into()));
    run.exit(0, 0);
    run.send(RunEvent::Reached(1));
    run.wait(60_000);
    assert_eq!(run.status(), None);
}

#[test]
fn a_signal_stops_the_processes_and_a_second_one_or_a_timeout_kills_them() {
    let mut run = Scenario::begun(3);
    run.exit(2, 1);
    assert_eq!(run.send(RunEvent::Signal(2)), [Terminate(0), Terminate(1)]);
    run.exit(0, 143);
    assert_eq!(run.wait(29_000), []);
    assert_eq!(run.wait(1000), [Kill(1)]);
    assert_eq!(run.send(RunEvent::Signal(15)), [Kill(1)]);
    run.exit(1, 137);
    assert_eq!(run.status(), Some(130));
}

#[test]
fn a_job_that_another_command_stops_is_left_alone() {
    let mut run = Scenario::begun(2);
    assert_eq!(run.send(RunEvent::Exited(0, ProcessExit::Stopped)), []);
    assert_eq!(run.wait(60_000), []);
    run.exit(1, 143);
    assert_eq!(run.supervisor.end(), Some(RunEnd::Stopped));
}

#[test]
fn a_process_that_gives_up_is_not_restarted_and_does_not_stop_the_others() {
    for (last, status) in [(69, 69), (75, 69), (0, 0), (70, 70)] {
        let mut run = Scenario::new(2);
        assert_eq!(run.exit(0, 69), []);
        assert_eq!((run.wait(60_000), run.status()), (vec![], None));
        run.exit(1, last);
        assert_eq!(run.status(), Some(status));
    }
}

#[test]
fn a_run_gives_up_without_its_unreachable_hosts() {
    let mut run = Scenario::begun(2);
    run.send(RunEvent::Unreachable(1, "timed out".into()));
    run.wait(60_000);
    run.exit(0, 69);
    assert_eq!(run.status(), Some(69));
}

#[test]
fn the_user_is_reminded_while_no_host_is_reachable() {
    let mut run = Scenario::begun(2);
    for (slot, reminders) in [(0, 0), (1, 2)] {
        run.send(RunEvent::Unreachable(slot, "timed out".into()));
        for _ in 0..25 {
            run.wait(60_000);
        }
        assert_eq!((run.notices.matches("any host").count(), run.status()), (reminders, None));
    }
}

#[test]
fn the_cause_of_a_silence_is_not_guessed_if_a_blocker_states_it() {
    let mut run = Scenario::begun(2);
    run.send(RunEvent::SilenceExplained);
    run.wait(60_000);
    assert_eq!(run.notices, "");
}

#[test]
fn a_job_is_deleted_only_after_a_recorded_result_successful_exits_and_delivered_output() {
    let records = ["", "running", "returned", "finished", "failed", "cancelled", "refused"];
    let exits = Vec::from_iter(
        records.iter().flat_map(|record| [0, 1, 69, 70, 75, 78, 137].map(|code| (code, *record))),
    );
    for pair in exits.iter().flat_map(|first| exits.iter().map(|second| [*first, *second])) {
        let mut run = Scenario::begun(2);
        for (slot, (code, record)) in pair.into_iter().enumerate() {
            run.send(RunEvent::Exited(slot, ProcessExit::new(code, true, record)));
        }
        let finished = pair.iter().filter(|exit| **exit == (0, "finished")).count();
        let drained = pair
            .iter()
            .filter(|(code, record)| *code == 75 && !["failed", "cancelled", "refused"].contains(record))
            .count();
        assert_eq!(
            run.supervisor.reason_to_keep(true).is_none(),
            finished > 0 && finished + drained == 2,
            "{pair:?}"
        );
        assert!(run.supervisor.reason_to_keep(false).is_some(), "{pair:?}");
    }
}

#[test]
fn the_record_of_a_process_decides_what_its_status_means() {
    for (code, record, status) in [
        (0, "running", None),
        (0, "", Some(0)),
        (0, "failed", Some(70)),
        (1, "cancelled", Some(70)),
        (137, "failed", Some(70)),
        (70, "finished", Some(70)),
        (1, "finished", Some(1)),
        (137, "finished", None),
        (1, "refused", Some(1)),
    ] {
        let mut run = Scenario::begun(1);
        run.send(RunEvent::Exited(0, ProcessExit::new(code, true, record)));
        assert_eq!(run.status(), status, "{code} {record}");
        if status.is_none() {
            assert_eq!(run.wait(250), [Start(0)]);
            run.exit(0, 0);
            assert_eq!((run.status(), run.supervisor.reason_to_keep(true)), (Some(0), None));
        }
    }
}

#[test]
fn the_launchers_own_outage_is_not_blamed_on_the_job() {
    let mut run = Scenario::begun(1);
    run.send(RunEvent::Unreachable(0, "no route".into()));
    run.wait(30_000);
    assert!(run.notices.contains("this machine reaches no host"), "{}", run.notices);
}

#[test]
fn a_process_that_hangs_after_the_job_is_named_periodically() {
    let mut run = Scenario::begun(2);
    run.exit(0, 0);
    for (millis, notices) in [(2000, 0), (30_000, 1), (30_000, 1), (600_000, 2)] {
        assert_eq!(run.probe(millis, 1, false), []);
        assert_eq!(run.notices.matches("[2] is still running").count(), notices);
    }
}

#[test]
fn the_output_of_an_earlier_run_is_missed_unless_a_process_was_followed_to_its_exit() {
    for is_followed in [false, true] {
        let mut run = Scenario::new(2);
        run.supervisor.end = Some(RunEnd::Finished);
        if is_followed {
            run.exit(0, 0);
        }
        for slot in 0..2 {
            run.send(RunEvent::Unreachable(slot, "no route".into()));
        }
        run.wait(10_000);
        assert_eq!((run.status(), run.supervisor.has_missed_output()), (Some(0), !is_followed));
    }
}

#[test]
fn slow_crashes_end_the_run_only_if_the_job_is_known_to_be_idle() {
    let crash = ProcessExit::Status { code: 101, had_peer: true };
    for (reports, exit, status) in [
        (&[false][..], &crash, Some(1)),
        (&[false, true, false], &crash, None),
        (&[], &crash, None),
        (&[false], &ProcessExit::Vanished, None),
    ] {
        let mut run = Scenario::begun(1);
        for _ in 0..MAX_CRASHES {
            assert_eq!(run.status(), None);
            for &is_working in reports {
                run.send(RunEvent::JobObserved { is_working });
            }
            run.wait(70_000);
            run.send(RunEvent::Exited(0, exit.clone()));
            run.wait(5000);
        }
        assert_eq!(run.status(), status, "{reports:?} {exit}");
    }
}

#[test]
fn a_job_without_a_recorded_result_succeeds_only_if_every_survivor_returns() {
    let returned = |slot| RunEvent::Exited(slot, ProcessExit::new(0, true, "returned"));
    let exited = |code| RunEvent::Exited(2, ProcessExit::Status { code, had_peer: true });
    for (last, end) in [
        (returned(2), Some(RunEnd::Finished)),
        (exited(75), Some(RunEnd::Finished)),
        (exited(69), Some(RunEnd::GaveUp)),
        (exited(137), None),
        (RunEvent::Unreachable(2, "no route".into()), Some(RunEnd::Finished)),
        (RunEvent::SilenceExplained, Some(RunEnd::PartlyReturned)),
    ] {
        let mut run = Scenario::begun(3);
        for event in [returned(0), returned(1), last.clone()] {
            run.send(event);
        }
        run.wait(60_000);
        assert_eq!(run.supervisor.end, end, "{last:?}");
        assert!(!run.supervisor.has_missed_output() && run.supervisor.reason_to_keep(true).is_some());
    }
}

#[test]
fn a_job_without_a_recorded_result_survives_losses_unless_they_follow_an_early_return() {
    for (steps, status) in [
        ("lose return return", Some(0)),
        ("lose lose return return", Some(0)),
        ("lose lose return", Some(0)),
        ("crash return return", Some(0)),
        // SSH can notice a loss later than the cluster does.
        ("return return lose", Some(0)),
        ("lose return return lose", Some(0)),
        ("return return wait lose", Some(1)),
        ("return lose lose", Some(1)),
        ("lose return crash", Some(1)),
        ("return return crash", Some(1)),
        ("lose return stop", Some(1)),
        ("lose lose return answer", None),
        ("lose lose lose", None),
    ] {
        let is_slot = |step: &&str| !["wait", "answer"].contains(step);
        let mut run = Scenario::begun(steps.split(' ').filter(is_slot).count());
        let mut slot = 0;
        for step in steps.split(' ') {
            run.wait(5000);
            match step {
                "lose" => run.send(RunEvent::Unreachable(slot, "no route".into())),
                "return" => run.send(RunEvent::Exited(slot, ProcessExit::Returned)),
                "stop" => run.send(RunEvent::Exited(slot, ProcessExit::Stopped)),
                "crash" => run.crash_until_abandoned(slot),
                "wait" => run.wait(600_000),
                _ => vec![],
            };
            run.send(RunEvent::ClusterAnswered(2));
            slot += usize::from(is_slot(&step));
        }
        run.wait(if steps.ends_with("answer") { 5000 } else { 60_000 });
        assert_eq!(run.status(), status, "{steps}");
        assert!(!run.supervisor.has_missed_output() && run.supervisor.reason_to_keep(true).is_some());
    }
}

#[test]
fn a_return_from_a_cluster_that_has_lost_its_majority_is_no_success() {
    let mut run = Scenario::begun(3);
    for slot in 0..2 {
        run.send(RunEvent::Unreachable(slot, "no route".into()));
    }
    run.wait(4000);
    run.send(RunEvent::Exited(2, ProcessExit::Returned));
    run.wait(60_000);
    assert_eq!(run.supervisor.end, Some(RunEnd::PartlyReturned));
}

#[test]
fn drained_processes_do_not_count_against_the_majority_that_returns() {
    let mut run = Scenario::begun(4);
    run.exit(0, 75);
    run.send(RunEvent::Unreachable(1, "no route".into()));
    run.wait(3000);
    for slot in 2..4 {
        run.send(RunEvent::Exited(slot, ProcessExit::Returned));
    }
    run.wait(60_000);
    assert_eq!(run.supervisor.end, Some(RunEnd::Finished));
}

#[test]
fn a_host_restarts_a_process_as_often_as_the_launcher_would() {
    let records = [
        "",
        "running",
        "returned",
        "finished",
        "failed",
        "cancelled",
        "refused",
        "repeated",
        "other-program",
        "unbound",
        "incomplete",
        "disagrees",
    ];
    let (mut script, mut expected) = (crate::run::ssh::FUNCTIONS.to_owned(), String::new());
    for code in [0, 1, 2, 69, 70, 75, 78, 101, 126, 127, 128, 137, 143, 255] {
        for (had_peer, record) in records.into_iter().flat_map(|record| [(true, record), (false, record)]) {
            let status = format!("{code} {had_peer} {record}").trim().to_owned();
            script += &format!("printf '{status}: '; attempts '{status}'\n");
            expected += &format!("{status}: {}\n", ProcessExit::new(code, had_peer, record).attempts());
        }
    }
    let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
    assert_eq!(
        Vec::from_iter(String::from_utf8_lossy(&output.stdout).lines()),
        Vec::from_iter(expected.lines())
    );
}

#[test]
fn a_process_that_its_host_restarts_is_stopped_when_it_is_abandoned() {
    let mut run = Scenario::begun(3);
    let crash = RunEvent::Restarted(0, ProcessExit::Status { code: 137, had_peer: true });
    for _ in 1..MAX_CRASHES {
        assert_eq!([run.send(crash.clone()), run.wait(5000)], [[], []]);
    }
    assert_eq!((run.send(crash), run.status()), (vec![Terminate(0)], None));
}

#[test]
fn the_run_ends_when_every_process_has_had_the_same_error_twice() {
    for (lines, millis, has_report, is_over) in [
        ("a a a a", 1000, true, true),
        ("a a a b", 1000, true, false),
        ("a b a b", 1000, true, false),
        ("a a a a", 60_000, true, false),
        // The program loads its data for a minute, and fails before the first report.
        ("a a a a", 60_000, false, true),
    ] {
        let mut run = Scenario::begun(2);
        for (at, line) in lines.split(' ').enumerate() {
            assert_eq!(run.supervisor.end, None);
            run.wait(millis);
            if has_report {
                run.send(RunEvent::JobObserved { is_working: true });
            }
            run.send(RunEvent::LastError(at % 2, line.into()));
            run.send(RunEvent::Restarted(at % 2, ProcessExit::new(1, true, "returned")));
        }
        assert_eq!(matches!(run.supervisor.end, Some(RunEnd::Aborted(_))), is_over, "{lines} {millis}");
    }
}

#[test]
fn a_failing_setup_is_retried_for_as_long_as_the_job_runs_on_other_hosts() {
    let mut run = Scenario::begun(3);
    let failure = RunEvent::Exited(2, ProcessExit::Unstartable("a package lock".into()));
    for _ in 0..50 {
        run.send(RunEvent::ClusterAnswered(3));
        run.send(failure.clone());
        assert_eq!(run.wait(60_000), [Start(2)]);
    }
    run.send(failure);
    assert_eq!(run.wait(60_000), []);
}

#[test]
fn a_process_that_gave_up_during_the_launchers_outage_gets_one_more_attempt() {
    let mut run = Scenario::begun(2);
    run.send(RunEvent::Unreachable(0, "no route".into()));
    run.send(RunEvent::Reached(0));
    assert_eq!([run.exit(0, 69), run.exit(0, 69)], [vec![Start(0)], vec![]]);
}

#[test]
fn a_watcher_reports_a_missing_process_once_and_abandons_nothing() {
    let mut run = Scenario::begun(1);
    run.supervisor.only_watch();
    for _ in 0..2 * MAX_CRASHES {
        run.send(RunEvent::Exited(0, ProcessExit::Vanished));
        assert_eq!(run.wait(5000), [Start(0)]);
    }
    assert_eq!(run.notices.matches("this command starts no process").count(), 1);
}

#[test]
fn a_watcher_asks_a_host_without_a_process_once_more_when_the_job_ends() {
    for (exit, is_complete) in
        [(ProcessExit::Status { code: 0, had_peer: true }, true), (ProcessExit::Vanished, false)]
    {
        let mut run = Scenario::begun(2);
        run.supervisor.only_watch();
        run.send(RunEvent::Exited(1, ProcessExit::Vanished));
        assert_eq!((run.exit(0, 0), run.status()), (vec![Start(1)], None));
        assert_eq!((run.send(RunEvent::Exited(1, exit)), run.status()), (vec![], Some(0)));
        assert_eq!(run.supervisor.has_completed(1), is_complete);
    }
}

#[test]
fn a_launcher_that_returns_after_the_end_waits_for_its_other_connections() {
    let mut run = Scenario::begun(2);
    (0..2).for_each(|slot| drop(run.send(RunEvent::Unreachable(slot, "no route".into()))));
    run.wait(3_600_000);
    run.send(RunEvent::Reached(0));
    run.exit(0, 0);
    assert_eq!((run.wait(9000), run.status()), (vec![], None));
    run.send(RunEvent::Reached(1));
    run.exit(1, 0);
    assert_eq!(run.supervisor.reason_to_keep(true), None);
}
