//! The checker's verdicts on scripted observations of three machines.

use standin::report::BlockerKind::{
    self, Call, Capacity, Disk, Link, LostActor, Majority, Program, SlowTask,
};
use std::time::Duration;

use super::check::Impediment::{
    BlockedLink, CutOff, Down, Finished, LongTasks, NoSpace, SlowDisk, TasksHang, TasksTimeOut,
};
use super::check::{
    CLEARED_WITHIN, Failover, Impediment, LONGEST_BACKOFF, LONGEST_SILENT_TASK, LONGEST_STALL,
    LivenessChecker, Observation, REPORTED_WITHIN, SHARED_WITHIN, link_faults,
};

const MOMENT: Duration = Duration::from_secs(3);
const HOUR: Duration = Duration::from_secs(3600);
const TWO_DOWN: &[(usize, Impediment)] = &[(1, Down), (2, Down)];

struct Script {
    checker: LivenessChecker,
    now: Observation,
    advances: bool,
}

impl Script {
    fn stalled() -> Self {
        Self { checker: LivenessChecker::new(3, Failover::AllActors), now: <_>::default(), advances: false }
    }

    fn advancing() -> Self {
        Self { advances: true, ..Self::stalled() }
    }

    /// Lets time pass while machine 0 has these blockers. Returns the violated invariant, or "ok".
    fn run(&mut self, time: Duration, faults: &[(usize, Impediment)], blockers: &[BlockerKind]) -> String {
        self.now.faults = faults.iter().copied().collect();
        self.now.blockers = [(0, blockers.to_vec())].into();
        for _ in 0..time.as_secs() {
            self.now.at += Duration::from_secs(1);
            *self.now.progress.get_or_insert(0) += usize::from(self.advances);
            if let Err(why) = self.checker.check(&self.now) {
                return why.split(':').next().unwrap().into();
            }
        }
        "ok".into()
    }
}

#[test]
fn a_stall_needs_a_blocker() {
    for (faults, limit, kind) in
        [(TWO_DOWN, LONGEST_STALL, Majority), (&[(1, TasksHang)], LONGEST_SILENT_TASK, SlowTask)]
    {
        let mut script = Script::stalled();
        assert_eq!(script.run(HOUR, faults, &[kind]), "ok");
        assert_eq!(script.run(limit, faults, &[]), "ok");
        assert_eq!(script.run(MOMENT, faults, &[]), "stalls_have_blockers");
    }
}

#[test]
fn a_long_task_excuses_a_stall_only_while_a_majority_is_up() {
    assert_eq!(Script::stalled().run(HOUR, &[(0, LongTasks), (1, Down)], &[]), "ok");
    assert_eq!(
        Script::stalled().run(HOUR, &[(0, LongTasks), (1, Down), (2, Down)], &[]),
        "stalls_have_blockers"
    );
}

#[test]
fn a_cut_off_process_needs_a_blocker_even_if_the_job_advances() {
    let mut script = Script::advancing();
    assert_eq!(script.run(HOUR, &[(0, CutOff)], &[Majority]), "ok");
    assert_eq!(script.run(REPORTED_WITHIN, &[(0, CutOff)], &[]), "ok");
    assert_eq!(script.run(MOMENT, &[(0, CutOff)], &[]), "stalls_have_blockers");
}

#[test]
fn a_healed_job_must_continue() {
    let mut script = Script::stalled();
    assert_eq!(script.run(HOUR, TWO_DOWN, &[Majority]), "ok");
    assert_eq!(script.run(LONGEST_STALL, &[], &[]), "ok");
    assert_eq!(script.run(MOMENT, &[], &[]), "jobs_make_progress");
}

#[test]
fn a_blocker_does_not_excuse_a_stall_under_a_single_fault() {
    let link = &[(0, BlockedLink), (1, BlockedLink)][..];
    for (faults, kind) in
        [(link, Link), (&[(1, NoSpace)], Disk), (&[(1, SlowDisk)], Disk), (&[(1, TasksTimeOut)], SlowTask)]
    {
        assert_eq!(Script::advancing().run(HOUR, faults, &[kind]), "ok");
        assert_eq!(Script::stalled().run(HOUR, faults, &[kind]), "jobs_make_progress");
    }
    assert_eq!(Script::stalled().run(HOUR, &[(0, NoSpace), (1, NoSpace), (2, NoSpace)], &[Disk]), "ok");
}

#[test]
fn a_task_may_wait_for_a_spare_machine_only_after_two_deaths_and_with_a_blocker() {
    for (machines, has_suspect_task, blockers, verdict) in [
        (3, true, &[Capacity][..], "ok"),
        (3, true, &[], "jobs_make_progress"),
        (3, false, &[Capacity], "jobs_make_progress"),
        (5, true, &[Capacity], "blockers_are_true"),
    ] {
        let mut script = Script::stalled();
        script.checker = LivenessChecker::new(machines, Failover::AllActors);
        script.now.has_suspect_task = has_suspect_task;
        assert_eq!(script.run(HOUR, &[(1, Down)], blockers), verdict);
    }
}

#[test]
fn tasks_that_timed_out_may_be_reported_until_their_backoff_ends() {
    let mut script = Script::advancing();
    assert_eq!(script.run(MOMENT, &[(1, TasksTimeOut)], &[SlowTask]), "ok");
    assert_eq!(script.run(LONGEST_BACKOFF, &[], &[SlowTask]), "ok");
    assert_eq!(script.run(CLEARED_WITHIN + MOMENT, &[], &[SlowTask]), "blockers_are_true");
}

#[test]
fn the_savepoint_of_a_result_may_be_slow_only_after_a_lost_majority() {
    assert_eq!(Script::stalled().run(MOMENT, TWO_DOWN, &[SlowTask]), "blockers_are_true");
    let mut script = Script::stalled();
    script.now.saves_result = true;
    assert_eq!(script.run(MOMENT, TWO_DOWN, &[SlowTask]), "ok");
    assert_eq!(script.run(CLEARED_WITHIN, &[(1, Down)], &[SlowTask]), "ok");
    assert_eq!(script.run(MOMENT, &[(1, Down)], &[SlowTask]), "blockers_are_true");
}

#[test]
fn a_replacement_does_not_restore_a_lost_majority_but_a_returning_disk_does() {
    for (is_replaced, verdict) in [(true, "ok"), (false, "blockers_are_true")] {
        let mut script = Script::stalled();
        script.now.has_newcomer = is_replaced;
        assert_eq!(script.run(MOMENT, TWO_DOWN, &[Majority]), "ok");
        script.now.has_newcomer = false;
        assert_eq!(script.run(HOUR, &[(1, Down)], &[Majority]), verdict);
        assert_eq!(script.run(CLEARED_WITHIN + MOMENT, &[], &[Majority]), "blockers_are_true");
    }
}

#[test]
fn a_replacement_excuses_no_stall_once_the_job_has_advanced() {
    let mut script = Script::advancing();
    script.now.has_newcomer = true;
    assert_eq!(script.run(MOMENT, TWO_DOWN, &[]), "ok");
    script.now.has_newcomer = false;
    assert_eq!(script.run(LONGEST_STALL, &[(1, Down)], &[]), "ok");
    script.advances = false;
    assert_eq!(script.run(HOUR, &[(1, Down)], &[]), "jobs_make_progress");
}

#[test]
fn a_blocker_needs_a_cause_of_its_kind() {
    for kind in [Majority, Disk, Link, LostActor, Program, SlowTask, Call] {
        assert_eq!(Script::advancing().run(MOMENT, &[(1, Down)], &[kind]), "blockers_are_true", "{kind:?}");
    }
    assert_eq!(Script::stalled().run(MOMENT, TWO_DOWN, &[Majority, Disk]), "blockers_are_true");
}

#[test]
fn others_may_briefly_show_the_blocker_of_a_machine_that_has_returned() {
    let cut_off = &[(1, CutOff)][..];
    for (kind, faults, time, verdict) in [
        (Call, &[][..], SHARED_WITHIN, "ok"),
        (Call, &[], SHARED_WITHIN + MOMENT, "blockers_are_true"),
        (Call, cut_off, MOMENT, "blockers_are_true"),
        (Majority, &[], MOMENT, "blockers_are_true"),
    ] {
        let mut script = Script::advancing();
        script.now.faults = cut_off.iter().copied().collect();
        script.now.blockers = [(1, vec![kind])].into();
        script.checker.check(&script.now).unwrap();
        script.now.copies = [(0, kind)].into();
        assert_eq!(script.run(time, faults, &[kind]), verdict, "{kind:?} {faults:?} {time:?}");
    }
}

#[test]
fn only_an_original_excuses_a_blocker_and_only_a_copy_is_excused() {
    for copies in [&[][..], &[1], &[0, 1]] {
        let mut script = Script::advancing();
        script.now.faults = [(1, CutOff)].into();
        script.now.blockers = [(1, vec![Call])].into();
        script.now.copies = copies.iter().map(|machine| (*machine, Call)).collect();
        script.checker.check(&script.now).unwrap();
        assert_eq!(script.run(MOMENT, &[], &[Call]), "blockers_are_true", "{copies:?}");
    }
}

#[test]
fn only_faults_that_may_stall_a_job_may_delay_its_outcome() {
    let links = &[(0, BlockedLink), (1, BlockedLink), (2, BlockedLink)][..];
    for (is_ending, faults, verdict) in [
        (true, links, "ok"),
        (false, links, "blockers_are_true"),
        (true, &links[..2], "blockers_are_true"),
        (true, &[(1, Finished)][..], "blockers_are_true"),
    ] {
        let mut script = Script::stalled();
        script.now.is_ending = is_ending;
        assert_eq!(script.run(MOMENT, faults, &[Program]), verdict, "{faults:?}");
    }
}

#[test]
fn a_blocker_must_end_with_its_cause() {
    let mut script = Script::advancing();
    assert_eq!(script.run(HOUR, TWO_DOWN, &[Majority]), "ok");
    assert_eq!(script.run(CLEARED_WITHIN, &[], &[Majority]), "ok");
    assert_eq!(script.run(MOMENT, &[], &[Majority]), "blockers_are_true");
}

#[test]
fn cut_links_are_attributed_to_the_machines_that_they_affect() {
    assert_eq!(link_faults(&[0, 1, 2], &[(0, 1)].into()), [(0, BlockedLink), (1, BlockedLink)].into());
    assert_eq!(link_faults(&[0, 1, 2], &[(0, 1), (2, 0)].into()), [(0, CutOff)].into());
    assert_eq!(link_faults(&[0], &[].into()), [].into());
}
