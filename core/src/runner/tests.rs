//! Scenarios for a runner with two lanes. An ended attempt is represented by its task's number.

use super::events::RunnerEffect::{
    AwaitTasks, Delete, NoteOpenStage, NoteShortTasks, Publish, Reassign, Report, TrimQueue,
};
use super::events::RunnerInput::*;
use super::events::RunningAttempt;
use super::*;
use crate::scheduler::messages::{FailedAttempt, TaskRecord, TaskResult, ValueRef};

const MS: Duration = Duration::from_millis(1);

struct Scenario {
    runner: StageRunner<u32>,
    now: Mono,
    load: ProcessLoad,
}

impl Scenario {
    /// The scheduler has answered the first report with these tasks, and they are running.
    fn running<const N: usize>(tasks: [u32; N]) -> (Self, [AttemptId; N]) {
        let lanes = LaneLoad { available: usize::MAX, ..LaneLoad::default() };
        let load = ProcessLoad { lanes, known: 100, ..ProcessLoad::default() };
        let mut it = Self { runner: StageRunner::new(2, false), now: Mono(500), load };
        let first = it.report();
        assert_eq!(first.demand, TaskDemand { is_able: true, known: 100, idle: 2, ahead: 0 });
        let effects = it.reply(TaskOrders { fresh: tasks.into_iter().collect(), ..TaskOrders::default() });
        let assigned = tasks.map(|task| Assignment { task, ..Assignment::default() }).into();
        assert_eq!(
            effects,
            [NoteOpenStage, Reassign { revoked: Default::default(), assigned, grant: first.sequence }]
        );
        let ids = tasks.map(|task| AttemptId { task, grant: first.sequence });
        it.load.running = ids.map(|id| RunningAttempt { id, started: it.now, unsaved_since: it.now }).into();
        it.load.lanes.busy = N;
        (it, ids)
    }

    fn after(&mut self, millis: u32) -> &mut Self {
        self.now = self.now + MS * millis;
        self
    }

    fn step(&mut self, input: RunnerInput<u32>) -> RunnerEffects<u32> {
        self.runner.step(self.now, input)
    }

    fn check(&mut self) -> RunnerEffects<u32> {
        self.step(CheckReport(self.load.clone()))
    }

    #[track_caller]
    fn report(&mut self) -> RunnerReport {
        let Some(Report(report)) = self.check().pop() else { panic!("no report is due") };
        report
    }

    fn reply(&mut self, orders: TaskOrders) -> RunnerEffects<u32> {
        self.step(Replied(Some(orders)))
    }

    /// Makes a report due, and answers it without orders.
    fn demand(&mut self) -> TaskDemand {
        self.step(TasksAvailable);
        let demand = self.report().demand;
        self.reply(TaskOrders::default());
        demand
    }

    fn end(&mut self, id: AttemptId, settling_ms: u32) -> &mut Self {
        self.step(Confirmed(PendingOutcome {
            id,
            settles_at: self.now + MS * settling_ms,
            attempt: id.task,
        }));
        self
    }

    fn published(&mut self) -> Vec<u32> {
        match self.step(CheckOutcomes { is_leaving: false }).pop() {
            Some(Publish { attempts, are_void: false }) => attempts,
            _ => vec![],
        }
    }
}

fn inline(byte: u8) -> Payload {
    Payload::Inline(vec![byte].into())
}

fn value(key: &str) -> ValueRef {
    ValueRef { key: key.into(), offset: 0, len: 1 }
}

fn result(task: u32) -> TaskRecord {
    TaskRecord(task, TaskResult::Done(inline(0)))
}

fn error(task: u32) -> FailedAttempt {
    FailedAttempt { task, why: "broken".into(), is_permanent: false, detail: String::new() }
}

#[test]
fn results_are_gathered_briefly_while_many_tasks_are_queued_and_errors_are_not() {
    let (mut it, [a, b]) = Scenario::running([1, 2]);
    it.load.lanes.queued = MANY_TASKS;
    it.step(Updated(a, AttemptUpdate::Done(result(1))));
    assert_eq!(it.after(24).check(), []);
    assert_eq!(it.runner.next_check(it.now, it.now), it.now + MS);
    assert_eq!(it.after(1).report().updates.results, [result(1)]);
    it.reply(TaskOrders::default());
    it.step(Updated(b, AttemptUpdate::Failed(error(2))));
    assert_eq!(it.report().updates.errors, [error(2)]);
}

#[test]
fn an_idle_runner_waits_for_a_call_new_inputs_or_its_interval() {
    let (mut it, []) = Scenario::running([]);
    assert_eq!(it.check(), [AwaitTasks]);
    assert_eq!(it.after(9999).check(), []);
    it.after(1).report();
    it.reply(TaskOrders::default());
    it.load.known = 101;
    assert_eq!(it.report().demand.known, 101);
    it.reply(TaskOrders::default());
    assert_eq!(it.demand().idle, 2);
    assert_eq!(it.check(), [AwaitTasks]);
}

#[test]
fn reports_say_when_progress_was_last_acknowledged() {
    let (mut it, [first, _]) = Scenario::running([3, 4]);
    let update = AttemptUpdate::Saved(Payload::Inline(vec![1].into()));
    it.runner.queue_update(first, update, &mut Default::default());
    assert_eq!(it.after(1000).report().saved_at, []);
    it.step(Replied(None));
    assert_eq!(it.after(1000).report().saved_at, []);
    it.reply(TaskOrders::default());
    assert_eq!(it.after(1000).report().saved_at, [(3, 2000)]);
}

#[test]
fn a_busy_runner_reports_every_second_and_when_a_lane_becomes_free() {
    let (mut it, [first, _]) = Scenario::running([3, 4]);
    assert_eq!(it.runner.next_check(it.now, it.now), it.now + MS * 250);
    it.load.known += 1;
    assert_eq!(it.after(999).check(), []);
    it.load.running[0].unsaved_since = it.now;
    let report = it.after(1).report();
    assert_eq!((report.running, report.unsaved_ms), (vec![(3, 1000), (4, 1000)], 1001));
    assert_eq!((first.grant, report.sequence), (500, it.now.0));
    assert_eq!((report.held, report.fences), ((3..5).collect(), vec![]));
    it.step(Replied(None));
    it.report();

    let (mut it, _) = Scenario::running([3, 4]);
    it.load.lanes.busy = 1;
    let report = it.report();
    assert_eq!((report.demand.idle, report.sequence), (1, 501));
    assert_eq!(it.after(5000).check(), [], "one report is in flight");
}

#[test]
fn a_refused_report_is_repeated_with_the_newer_updates() {
    let (mut it, [a, b, c, d]) = Scenario::running([0, 1, 2, 3]);
    it.step(Updated(a, AttemptUpdate::Done(result(0))));
    it.step(Updated(b, AttemptUpdate::Saved(Payload::Stored(value("large")))));
    it.step(Updated(b, AttemptUpdate::Saved(inline(1))));
    it.report();
    it.step(Updated(b, AttemptUpdate::Saved(inline(2))));
    it.step(Updated(b, AttemptUpdate::Failed(error(1))));
    it.step(Updated(c, AttemptUpdate::Done(result(2))));
    it.step(Updated(d, AttemptUpdate::Stopped));
    it.step(Replied(None));
    let (saves, results) =
        (vec![(1, Payload::Stored(value("large"))), (1, inline(2))], vec![result(0), result(2)]);
    assert_eq!(
        it.report().updates,
        TaskUpdates { saves, results, errors: vec![error(1)], released: vec![3], notes: vec![] }
    );
}

#[test]
fn only_the_result_of_a_revoked_attempt_counts_even_if_its_task_returns() {
    let (mut it, [old]) = Scenario::running([7]);
    let save = |key| AttemptUpdate::Saved(Payload::Stored(value(key)));
    let updates = |key| [save(key), AttemptUpdate::Failed(error(7)), AttemptUpdate::Stopped];
    it.after(1000).report();
    assert!(updates("early").into_iter().all(|update| it.step(Updated(old, update)).is_empty()));
    let resumed = vec![Assignment { task: 7, fence: 2, ..Assignment::default() }];
    let effects = it.reply(TaskOrders { revoked: (7..8).collect(), resumed, ..TaskOrders::default() });
    assert!(effects.contains(&Delete(value("early"))));
    let effects =
        Vec::from_iter(updates("late").into_iter().flat_map(|update| it.step(Updated(old, update))));
    assert_eq!(effects, [Delete(value("late"))]);
    it.step(Updated(old, AttemptUpdate::Done(result(7))));
    let report = it.report();
    assert_eq!(report.updates, TaskUpdates { results: vec![result(7)], ..TaskUpdates::default() });
    assert_eq!((report.fences, report.running), (vec![(7, 2)], vec![]));
}

#[test]
fn an_outcome_waits_until_it_has_settled_and_its_progress_is_stored() {
    let (mut it, [settling, saving, signalled]) = Scenario::running([0, 1, 2]);
    it.step(SaveStarted(saving));
    assert!(it.end(saving, 0).end(settling, 50).published().is_empty());
    assert_eq!(it.runner.next_check(it.now, it.now), it.now + MS * 50);
    assert_eq!(it.after(50).published(), [0]);
    let effects = it.end(signalled, 50).step(CheckOutcomes { is_leaving: true });
    assert_eq!(effects, [Publish { attempts: vec![2], are_void: true }]);
    it.step(SaveEnded(saving));
    assert_eq!(it.step(CheckOutcomes { is_leaving: true }), [Publish { attempts: vec![1], are_void: false }]);
}

#[test]
fn a_quick_failure_does_not_overtake_a_result_that_is_settling() {
    let (mut it, [long, quick]) = Scenario::running([0, 1]);
    assert!(it.end(long, 50).after(1).end(quick, 0).published().is_empty());
    assert_eq!(it.after(49).published(), [0, 1]);
}

#[test]
fn outcomes_form_a_batch_while_three_are_being_stored() {
    let (mut it, ids) = Scenario::running([0, 1, 2, 3, 4]);
    assert_eq!(ids.map(|id| it.end(id, 0).published().len()), [1, 1, 1, 0, 0]);
    it.step(Published);
    assert_eq!(it.published(), [3, 4]);
}

#[test]
fn the_queue_grows_with_short_tasks_and_ends_with_a_failure() {
    let (mut it, []) = Scenario::running([]);
    for (count, is_success, ahead) in [(2, true, 16), (16, true, 128), (500, true, 1024), (1, false, 0)] {
        (0..count).for_each(|_| _ = it.step(Ended { took: MS / 100, is_success }));
        assert_eq!(it.demand().ahead, ahead);
    }
}

#[test]
fn tasks_that_wait_behind_a_long_one_are_returned() {
    let (mut it, _) = Scenario::running([0]);
    it.step(Ended { took: MS, is_success: true });
    it.load.lanes = LaneLoad { queued: 3, queued_since: Some(it.now), ..it.load.lanes };
    let lanes = it.load.lanes;
    assert_eq!([it.demand().ahead, it.after(100).demand().ahead], [5, 0]);
    assert_eq!(it.after(99).step(CheckQueue(lanes)), []);
    assert_eq!(it.after(1).step(CheckQueue(lanes)), [TrimQueue { keep: 1 }]);
    assert_eq!(it.step(CheckQueue(LaneLoad { is_backlogged: true, ..lanes })), [TrimQueue { keep: 0 }]);
    it.step(Dequeued(vec![2, 3]));
    it.load.running.clear();
    let report = it.report();
    assert_eq!((report.updates.released, report.demand.ahead), (vec![2, 3], 0));
}

#[test]
fn a_backlog_or_stuck_threads_stop_the_demand() {
    let (mut it, []) = Scenario::running([]);
    let cases = [
        (1, 1, false, (true, 1)),
        (0, 1, true, (true, 0)),
        (1, 0, false, (false, 0)),
        (256, 1, false, (false, 0)),
    ];
    for (abandoned, available, is_backlogged, expected) in cases {
        it.load.abandoned = abandoned;
        it.load.lanes =
            LaneLoad { available, is_exhausted: available == 0, is_backlogged, ..LaneLoad::default() };
        let demand = it.demand();
        assert_eq!((demand.is_able, demand.idle), expected);
    }
}

#[test]
fn a_stage_without_a_lane_asks_for_one_task_and_keeps_its_turn_while_tasks_wait() {
    let (mut it, []) = Scenario::running([]);
    it.load.lanes = LaneLoad { is_contended: true, ..LaneLoad::default() };
    assert_eq!((it.demand().idle, it.runner.awaits_lane()), (1, false));
    it.step(Dequeued(vec![0]));
    assert_eq!((it.after(9999).demand().idle, it.runner.awaits_lane()), (0, true));
    assert_eq!(it.runner.next_check(it.now, it.now), it.now + MS * 250);
    assert_eq!((it.after(1).report().demand.idle, it.runner.awaits_lane()), (1, true));
    it.reply(TaskOrders::default());
    assert!(!it.runner.awaits_lane());
}

#[test]
fn a_runner_closes_when_the_scheduler_has_taken_its_tasks_back() {
    let (mut it, [id]) = Scenario::running([0]);
    it.step(Close);
    assert_eq!(it.step(CheckQueue(it.load.lanes)), [TrimQueue { keep: 0 }]);
    assert!(!it.report().demand.is_able);
    it.reply(TaskOrders::default());
    assert!(it.check().is_empty() && !it.runner.is_closed());
    it.step(Updated(id, AttemptUpdate::Stopped));
    assert_eq!(it.report().updates.released, [0]);
    it.reply(TaskOrders { revoked: (0..1).collect(), ..TaskOrders::default() });
    it.step(Updated(id, AttemptUpdate::Done(result(0))));
    assert_eq!(it.report().updates.results, [result(0)], "a late result is still reported");
    it.reply(TaskOrders::default());
    assert!(it.check().is_empty() && it.runner.is_closed());
}

#[test]
fn a_finished_stage_is_checked_again_until_the_runner_closes() {
    let (mut it, []) = Scenario::running([]);
    it.step(TasksAvailable);
    for _ in 0..2 {
        it.after(1).report();
        let effects = it.reply(TaskOrders { is_over: true, ..TaskOrders::default() });
        assert!(!effects.contains(&NoteOpenStage));
        assert_eq!(it.after(999).check(), []);
    }
    it.after(1).step(Close);
    assert!(it.check().is_empty() && it.runner.is_closed());
}

#[test]
fn an_aborted_runner_reports_nothing() {
    let (mut it, _) = Scenario::running([0]);
    it.step(Abort);
    assert!(it.after(1000).check().is_empty() && it.runner.is_closed());
}

#[test]
fn code_that_had_short_tasks_starts_with_a_queue_if_it_has_a_lane() {
    let (mut it, []) = Scenario::running([]);
    for (concurrency, available, expected) in
        [(2, 2, (true, 1, 15)), (2, 0, (true, 0, 0)), (0, 2, (false, 0, 0))]
    {
        it.runner = StageRunner::new(concurrency, true);
        it.load.lanes = LaneLoad { available, queued: 1, ..LaneLoad::default() };
        let demand = it.demand();
        assert_eq!((demand.is_able, demand.idle, demand.ahead), expected);
    }
}

#[test]
fn tasks_are_short_relative_to_the_round_trip() {
    for (round_trip_ms, task_ms, is_short) in [(0, 50, false), (200, 50, true), (60_000, 200, false)] {
        let (mut it, _) = Scenario::running([0]);
        it.after(1000).report();
        it.after(round_trip_ms).reply(TaskOrders::default());
        it.step(Ended { took: MS * task_ms, is_success: true });
        assert_eq!(it.check()[0], NoteShortTasks(is_short));
    }
}

#[test]
fn results_that_exceed_one_report_follow_in_the_next() {
    let (mut it, attempts) = Scenario::running([1, 2, 3]);
    for id in attempts {
        let result = TaskResult::Done(Payload::Inline(vec![0; REPORT_BYTES / 2].into()));
        it.step(Updated(id, AttemptUpdate::Done(TaskRecord(id.task, result))));
    }
    for count in [2, 1] {
        assert_eq!(it.report().updates.results.len(), count);
        it.reply(TaskOrders::default());
    }
}
