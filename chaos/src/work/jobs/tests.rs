//! The checkers accept a correct history, and reject each kind of incorrect one.

use super::check::{CANCELLING, judge};
use super::record::{
    AttemptRecord, Conduct, InjectedCancellation, JobRecord, ProcessRecord, StageId, TIMEOUT_MS,
};

fn attempt(task: usize, restored: Option<(usize, u64)>, conduct: Option<Conduct>) -> AttemptRecord {
    AttemptRecord { task: (StageId::Long, task), restored, saved: Some(9), conduct, took_ms: 100 }
}

/// Task 0 is interrupted twice and succeeds. Task 1 fails three times.
fn correct() -> JobRecord {
    let process = ProcessRecord {
        node: "peer".into(),
        run: 0,
        outcomes: vec![((StageId::Long, 0), Ok(2)), ((StageId::Long, 1), Err("an error".into()))],
        completed: vec![(StageId::Long, 2)],
        states: vec![(0, 1), (2, 0)],
        repeated: vec![],
        result: Some(1),
        error: None,
    };
    let mut attempts = vec![
        attempt(0, None, None),
        attempt(0, Some((0, 4)), None),
        attempt(0, Some((1, 7)), Some(Conduct::Succeeded)),
    ];
    attempts.resize(6, attempt(1, None, Some(Conduct::Erred)));
    let processes = vec![process.clone(), process, ProcessRecord::default()];
    let failed_ms = [(((StageId::Long, 1), "an error".into()), 9000)].into();
    let started_ms = [(StageId::Long, 2000)].into();
    JobRecord { attempts, processes, survivors: vec![0, 1], started_ms, failed_ms, ..JobRecord::default() }
}

#[track_caller]
fn assert_breaks(guarantee: &str, change: impl FnOnce(&mut JobRecord)) {
    let mut record = correct();
    change(&mut record);
    assert_eq!(judge(&record).map_err(|(name, _)| name), Err(guarantee));
}

#[test]
fn a_correct_history_is_accepted_even_with_a_late_attempt_that_had_no_effect() {
    let mut record = correct();
    assert_eq!(judge(&record), Ok(()));
    record.attempts.push(attempt(0, None, None));
    assert_eq!(judge(&record), Ok(()));
}

#[test]
fn differing_repeated_missing_and_invented_results_are_rejected() {
    let name = "tasks_have_one_result";
    assert_breaks(name, |record| record.processes[1].outcomes[0].1 = Err("an error".into()));
    assert_breaks(name, |record| record.processes[1].outcomes.push(((StageId::Long, 0), Ok(2))));
    assert_breaks(name, |record| record.processes[1].outcomes.truncate(1));
    assert_breaks(name, |record| record.attempts[2].conduct = None);
}

#[test]
fn only_a_failure_that_nothing_depends_on_may_change_after_a_restart() {
    let restart = |record: &mut JobRecord| {
        (record.run, record.processes[1].run) = (1, 1);
        record.processes[1].outcomes[1].1 = Err("another error".into());
    };
    let mut record = correct();
    restart(&mut record);
    assert_eq!(judge(&record), Ok(()));

    let name = "tasks_have_one_result";
    assert_breaks(name, |record| {
        restart(record);
        record.processes[1].run = 0;
    });
    assert_breaks(name, |record| {
        restart(record);
        record.processes[1].outcomes[0].1 = Err("an error".into());
    });
    assert_breaks(name, |record| {
        restart(record);
        for process in &mut record.processes[..2] {
            process.outcomes.push(((StageId::Round(0), 0), Err(format!("an error in run {}", process.run))));
        }
    });
}

#[test]
fn differing_states_and_repeated_rounds_are_rejected() {
    assert_breaks("loops_have_one_state", |record| record.processes[1].states[1].1 = 1);
    assert_breaks("loops_have_one_state", |record| record.processes[1].states.push((2, 0)));
}

#[test]
fn a_step_that_a_loss_repeats_must_see_the_same_state() {
    let repeat = |record: &mut JobRecord, state| {
        record.processes[1].repeated.push(2);
        record.processes[1].states.push((2, state));
    };
    let mut record = correct();
    repeat(&mut record, 0);
    assert_eq!(judge(&record), Ok(()));
    assert_breaks("loops_have_one_state", |record| repeat(record, 1));
}

#[test]
fn older_lost_and_invented_progress_is_rejected() {
    for restored in [Some((0, 3)), None, Some((1, 10)), Some((3, 7))] {
        assert_breaks("progress_never_goes_back", |record| record.attempts[2].restored = restored);
    }
}

#[test]
fn a_failure_that_counts_an_interruption_and_endless_aborts_are_rejected() {
    let (name, aborted) = ("task_failures_have_causes", attempt(2, None, Some(Conduct::AbortedInCalm)));
    assert_breaks(name, |record| record.attempts[5].conduct = None);
    assert_breaks(name, |record| record.attempts.resize(17, aborted));
}

#[test]
fn only_injected_losses_and_real_timeouts_explain_other_failures() {
    let (name, task) = ("task_failures_have_causes", (StageId::Round(0), 0));
    let judged = |losses: &[u64], took_ms| {
        let mut record = correct();
        record.attempts.resize(9, AttemptRecord { task, took_ms, ..attempt(0, None, None) });
        record.started_ms.insert(task.0, 2000);
        record.failed_ms.insert((task, "3 processes died while they ran it".into()), 9000);
        record.losses.extend(losses.iter().map(|at| *at..=*at));
        // A later restart excuses nothing.
        record.run = 1;
        judge(&record).map_err(|(name, _)| name)
    };
    assert_eq!(judged(&[], 100), Err(name));
    assert_eq!(judged(&[1000, 3000, 9500], 100), Err(name));
    assert_eq!(judged(&[3000, 4000], 100), Ok(()));
    assert_eq!(judged(&[], TIMEOUT_MS), Ok(()));
}

#[test]
fn a_missing_or_differing_job_result_and_an_error_are_rejected() {
    let name = "a_job_ends_everywhere";
    assert_breaks(name, |record| record.survivors.push(2));
    assert_breaks(name, |record| record.processes[1].result = Some(0));
    assert_breaks(name, |record| record.processes[2].error = Some("other inputs".into()));
}

#[test]
fn a_run_ends_only_with_its_last_participant() {
    let mut world = super::program::JobWorld::default();
    world.record.processes.resize(4, ProcessRecord::default());
    for (process, ended, run) in [(0, &[][..], 0), (1, &[], 0), (2, &[0], 0), (3, &[1, 2], 1)] {
        ended.iter().for_each(|process| world.leave_run(*process));
        world.join_run(process);
        world.record.processes[process].outcomes.push(((StageId::Long, 0), Ok(0)));
        assert_eq!((world.record.processes[process].run, world.record.run), (run, run));
    }
}

#[test]
fn a_departing_process_stays_in_its_run_and_does_not_extend_it() {
    let mut world = super::program::JobWorld::default();
    world.record.processes.resize(4, ProcessRecord::default());
    for (process, departing, run) in
        [(0, &[][..], 0), (1, &[], 0), (2, &[0], 0), (2, &[1, 2], 0), (3, &[], 1), (0, &[], 0)]
    {
        world.departing.extend(departing);
        world.join_run(process);
        world.record.processes[process].outcomes.push(((StageId::Long, 0), Ok(0)));
        assert_eq!(world.record.processes[process].run, run);
    }
}

/// Cancels the job of [`correct`], whose report shows this number of errors of task 1.
fn cancel(record: &mut JobRecord, errors: usize) {
    let error =
        serde_json::json!({ "node": "a", "duration_ms": 1, "outcome": "failed", "error": "deliberate" });
    let task = serde_json::json!({ "stage": "long", "index": 1, "attempts": vec![error; errors] });
    let report = serde_json::from_value(serde_json::json!({ "tasks": [task] })).unwrap();
    record.cancellation =
        Some(InjectedCancellation { inspected_ms: 9500, report, processes: 3, attempts: 6 });
    record.processes[2].error = Some("the job failed: it was cancelled by ann".into());
}

#[test]
fn an_invented_cancellation_repeated_work_and_false_task_records_are_rejected() {
    let mut record = correct();
    cancel(&mut record, 3);
    assert_eq!(judge(&record), Ok(()));
    assert_breaks("a_job_ends_everywhere", |record| {
        cancel(record, 3);
        record.cancellation = None;
    });
    assert_breaks(CANCELLING, |record| {
        cancel(record, 3);
        record.attempts.push(attempt(0, None, None));
    });
    assert_breaks("task_records_are_true", |record| cancel(record, 4));
    assert_breaks("task_records_are_true", |record| {
        cancel(record, 3);
        record.cancellation.as_mut().unwrap().report.tasks.clear();
    });
}

#[test]
fn a_loop_state_may_be_recorded_as_done_once_after_its_step() {
    let judged = |stage: &str, index: u64, successes: usize| {
        let mut record = correct();
        cancel(&mut record, 3);
        record.processes[0].completed.push((StageId::Round(0), 0));
        let resumed = ProcessRecord { completed: vec![(StageId::Round(1), 0)], ..ProcessRecord::default() };
        record.processes.push(resumed);
        let done = serde_json::json!({ "node": "a", "duration_ms": 1, "outcome": "done" });
        let task = serde_json::json!({ "stage": stage, "index": index, "attempts": vec![done; successes] });
        record.cancellation.as_mut().unwrap().report.tasks.push(serde_json::from_value(task).unwrap());
        judge(&record).map_err(|(name, _)| name)
    };
    assert_eq!(judged("rounds initial state", 0, 1), Ok(()));
    assert_eq!(judged("rounds[0] state", 0, 1), Ok(()));
    let rejected = Err("task_records_are_true");
    assert_eq!(judged("rounds[0] state", 0, 2), rejected);
    assert_eq!(judged("rounds[0] state", 1, 1), rejected);
    assert_eq!(judged("rounds[1] state", 0, 1), rejected);
    assert_eq!(judged("rounds[0] short", 0, 1), rejected);
}
