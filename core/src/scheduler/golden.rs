//! Samples of what the scheduler stores and is sent.

use serde_bytes::ByteBuf;

use super::history::{CrashRecord, HistoryExtension, Suspicion, TaskHistory};
use super::journal::{JournaledAttempt, JournaledTask, TaskJournal};
use super::log::ResultLog;
use super::machines::MachineThrottle;
use super::messages::{
    Assignment, AttemptNote, AttemptOrigin, AwaitTasks, ConfirmFailures, FailedAttempt, LogSegment, LogSlice,
    OpenStage, ParkedStage, Payload, ReadStage, ResumeStage, RetryPolicy, SpecExtension, StageHeader,
    StageLookup, StageNews, StageOpening, StageRemainder, StageSpec, SyncTasks, TaskDemand, TaskFraction,
    TaskOrders, TaskRecord, TaskResult, TaskUpdates, ValueRef, archive_key, parked_name,
};
use super::programs::{RetriedFailures, RetryExtension};
use super::reclaim::InterruptedAttempt;
use super::runs::RestoredWork;
use super::stage::{FailureSeries, Stage, StageTimes};
use super::{
    ChoreReceipt, ConcurrentStarts, Scheduler, SchedulerExtension, StartContext, StreamItem, TaskChore,
    TaskSet,
};
use crate::golden::{LEVEL_3, R_F4BC557, SampleSink};
use crate::report::{
    AttemptOutcome, AttemptReport, JobReport, RunningTask, StageReport, TaskFailure, TaskReport,
};
use crate::reuse::{
    Computation, DeclaredRuns, Inheritance, InheritedRange, Redo, RunAdmission, RunRequest, RunTerms,
    StageRecord, digest,
};
use crate::scheduler::Worker;

pub fn samples(to: &mut impl SampleSink, worker: Worker) {
    to.since(LEVEL_3);
    let (key, node, process) = ("loop@3/map0".to_owned(), worker.node.clone(), worker.incarnation);
    let tasks = TaskSet::from_iter([1, 2, 300]);
    let value = ValueRef { key: "map0/7".into(), offset: 7, len: 300 };
    let (inline, stored) = (Payload::Inline(ByteBuf::from([7; 3])), Payload::Stored(value.clone()));
    let records = vec![
        TaskRecord(0, TaskResult::Done(inline.clone())),
        TaskRecord(3, TaskResult::Expanded(stored.clone(), inline.clone())),
        TaskRecord(4, TaskResult::Failed("no".into())),
    ];
    let spec = StageSpec {
        key: key.clone(),
        name: "fit".into(),
        worker: worker.clone(),
        digest: ByteBuf::from([7; 3]),
        count: 400,
        site: 40_000,
        overlaps: true,
        retry: RetryPolicy { attempts: 3, backoff_ms: 2000 },
        fails_in_order: true,
        handled: vec!["map1".into()],
        inherited: TaskSet::from_iter([9]),
        needs: "a GPU".into(),
        program: 300,
        extension: SpecExtension::default(),
    };

    let error = FailedAttempt { task: 2, why: "no".into(), is_permanent: true, detail: String::new() };
    let (saves, results) = (vec![(1, inline.clone())], records.clone());
    let sync = SyncTasks {
        spec: spec.clone(),
        sequence: 1 << 40,
        held: tasks.clone(),
        fences: vec![(1, 2)],
        running: vec![(1, 1500)],
        unsaved_ms: 500,
        updates: TaskUpdates { saves, results, errors: vec![error], released: vec![300], notes: vec![] },
        demand: TaskDemand { is_able: true, known: 400, idle: 2, ahead: 9 },
        saved_at: vec![],
    };
    to.named("tasks reported", [sync.clone()]);
    let resumed =
        vec![Assignment { task: 1, fence: 2, errors: 1, progress: Some(stored) }, Assignment::default()];
    to.named(
        "task orders",
        [TaskOrders { revoked: tasks.clone(), resumed, fresh: tasks.clone(), is_over: true }],
    );
    to.named("tasks awaited", [AwaitTasks { key: key.clone(), process }]);
    to.named("stage is read", [ReadStage { spec: spec.clone(), cursor: 7, known: 401, is_eager: true }]);

    let (mut stage, segment) = (Stage::new(&spec, 300), LogSegment(7, 40_000));
    stage.log = ResultLog { segments: vec![segment], spilled: 7, ..ResultLog::default() };
    records.iter().for_each(|record| stage.log.push(record.clone()));
    stage.log.programs.insert(300);
    let (log, header) = (stage.log.slice(0, &stage.header, Some(2)), stage.header.clone());
    let news = [
        StageNews::Log(log.clone()),
        StageNews::Log(LogSlice { finished: None, ..log.clone() }),
        StageNews::Archived,
        StageNews::Discarded(1),
        StageNews::Conflict(header),
        StageNews::Outdated,
    ];
    to.named("stage's news", news);

    stage.grant(&worker, &tasks);
    stage.holders.values_mut().for_each(|holder| holder.running = [(1, 1500)].into());
    stage.show_error(2, &node, "no");
    let suspicion = Suspicion { deaths: vec![worker], longest_ms: 1500, baseline: 1, ..Suspicion::default() };
    let history = TaskHistory {
        fence: 2,
        last: Some(process),
        progress: Some(inline),
        errors: 1,
        failed_on: vec![node.clone()],
        suspicion: Some(suspicion),
        ..TaskHistory::default()
    };
    (stage.history, stage.has_changed) = ([(1, history), (2, TaskHistory::default())].into(), false);
    let mut scheduler =
        Scheduler { presumed_dead: [process].into(), garbage: vec![value.clone()], ..Scheduler::default() };
    scheduler.rounds.enter(&key, &|_| false);
    scheduler
        .retried
        .insert(key.clone(), RetriedFailures { tasks, program: 300, index: 7, ..Default::default() });
    scheduler.stages.insert("map1".into(), Stage { decided: Some(2), finished: Some(2), ..stage.clone() });
    scheduler.stages.insert(key.clone(), stage);
    let (rounds, stage) = (scheduler.rounds.clone(), || key.clone());
    to.named("scheduler", [scheduler]);
    let chores = [
        TaskChore::Spill { stage: stage(), from: 7, records },
        TaskChore::Archive { stage: stage(), log: Box::new(log.clone()) },
        TaskChore::Delete(vec![value.clone()]),
        TaskChore::Sweep(rounds.clone()),
    ];
    to.named("chore", chores);
    let receipts = [
        ChoreReceipt::Spilled { stage: stage(), from: 7, segment },
        ChoreReceipt::Archived { stage: stage() },
        ChoreReceipt::Deleted(vec![value]),
        ChoreReceipt::Swept(rounds),
    ];
    to.named("chore done", receipts);

    let stage = StageReport {
        name: "fit".into(),
        total: 400,
        tasks_per_second: Some(0.5),
        oldest: Some(RunningTask { index: 1, node: node.clone(), age_ms: 1500 }),
        errors: vec![TaskFailure { index: 2, node: node.clone(), error: "no".into() }],
        ..StageReport::default()
    };
    to.named(
        "job's progress",
        [JobReport {
            stages: vec![
                stage,
                StageReport {
                    remaining_ms: Some(1500),
                    blocked: Some("no GPU".into()),
                    ..StageReport::default()
                },
            ],
            paused_ms: [(node, 5000)].into(),
            ..JobReport::default()
        }],
    );

    to.since(R_F4BC557);
    let concurrent = ConcurrentStarts {
        branches: [("fit".into(), 2)].into(),
        spawned: [(String::new(), 300)].into(),
        delegated: [("fit".into(), 2)].into(),
        independent: [("fit".into(), 1)].into(),
        context: StartContext {
            idle_ms: 300,
            item: Some(StreamItem { stage: "map1".into(), task: 3 }),
            predecessor: Some("map0".into()),
        },
        outer: vec![],
    };
    let (own_start, during_loop, alongside) = (concurrent.clone(), concurrent.clone(), vec!["map1".into()]);
    let extension = SpecExtension {
        ends_at_failure: true,
        own_start,
        alongside,
        during_loop,
        needs_check: true,
        is_overtaken: true,
        ..SpecExtension::default()
    };
    failure_records(to, &spec);
    task_records(to, &spec);
    start_beside_loop(to, &spec);
    to.named("header with concurrent starts", [StageHeader { concurrent, ..Stage::new(&spec, 300).header }]);
    to.named("stage with concurrent starts", [StageSpec { extension, ..spec.clone() }]);
    let extension = RetryExtension { ended_run: 300 };
    to.named("failures of an ended run", [RetriedFailures { extension, ..Default::default() }]);
    to.since(R_F4BC557);
    to.named("failures are confirmed", [ConfirmFailures { process, program: 300, handled: vec![key] }]);
    large_data(to, log);
    declared_stages(to, &spec);
    starts_and_failures(to);
    to.since(crate::golden::LEVEL_8);
    let interrupted = vec![InterruptedAttempt { process, fence: 7 }];
    let reclaimed = HistoryExtension {
        interrupted,
        reclaimed_fence: Some(3),
        displaced_ms: Some((process, 1500)),
        ..HistoryExtension::default()
    };
    to.named("history of a reclaimed task", [reclaimed]);
    to.named("tasks reported with the ages of their saves", [SyncTasks { saved_at: vec![(1, 900)], ..sync }]);
    to.named(
        "presumed crash",
        [CrashRecord { is_presumed: true, presumed_ms: 1500, ..CrashRecord::default() }],
    );
}

/// What stages with declared parameters store and send.
fn declared_stages(to: &mut impl SampleSink, spec: &StageSpec) {
    to.since(crate::golden::LEVEL_8);
    let named = |name: &str| [(name.to_owned(), digest(name.as_bytes()))].into();
    let computation = Computation { parameters: named("rate"), references: named("np"), code: named("fit") };
    let (tasks, payload) = (TaskSet::from_iter([1, 300]), Payload::Inline(ByteBuf::from([7; 3])));
    let inheritance = Inheritance {
        origins: vec!["f.1.1.0".into()],
        results: vec![InheritedRange(1, 2, 0, 300)],
        superseded: vec![(0, tasks.clone())],
        added: vec![ByteBuf::from([9])],
    };
    let record = StageRecord {
        computation: computation.clone(),
        opener: spec.worker.clone(),
        program: 300,
        count: 7,
        list: spec.digest.clone(),
        inputs: payload.clone(),
        skipped: tasks.clone(),
        inheritance,
        rejects_other_code: false,
        cell: 0,
    };
    to.named("record of a stage", [record.clone()]);
    to.named(
        "record of a fresh start",
        [StageRecord { rejects_other_code: true, cell: 300, ..record.clone() }],
    );
    let progress = vec![(1, payload.clone())];
    let (undone, failed) = (tasks.clone(), tasks.clone());
    let remainder = StageRemainder {
        total: 301,
        has_added_tasks: true,
        undone,
        failed,
        progress: progress.clone(),
        started: TaskSet::default(),
    };
    let (watched, record) = (Some(computation), Some(payload.clone()));
    let extension = SpecExtension { watched: watched.clone(), ..SpecExtension::default() };
    let header = StageHeader { watched, record, remainder: Some(remainder), ..Stage::new(spec, 300).header };
    to.named("header with a record", [header]);
    to.named(
        "report with nearby tasks",
        [SpecExtension { nearby: TaskSet::from_iter([3, 4]), ..<_>::default() }],
    );
    let first = StageOpening {
        record: payload.clone(),
        progress: vec![],
        continues: None,
        started: TaskSet::default(),
    };
    let opening = StageOpening { progress, continues: Some("f.1.1.0".into()), ..first.clone() };
    let open =
        |opening| OpenStage { spec: StageSpec { extension: extension.clone(), ..spec.clone() }, opening };
    to.named("stage is opened", [Some(opening), Some(first), None].map(open));
    let elsewhere = StageLookup::Elsewhere(StageNews::Archived.into());
    to.named(
        "lookup of a stage",
        [StageLookup::Open(payload), StageLookup::Decide, StageLookup::Wait, elsewhere],
    );
    let interrupted = [("f.1.1.0".into(), Default::default())].into();
    to.named("scheduler in a later run", [SchedulerExtension { run: 2, interrupted, ..Default::default() }]);
    let redo = Redo { stage: "fit".into(), tasks: Some(tasks) };
    let terms = RunTerms { run: 2, redone: [("score".into(), 2)].into(), chosen: vec![(2, redo.clone())] };
    to.named("declared runs", [DeclaredRuns { terms: terms.clone(), until: 300, command: Some(1 << 60) }]);
    let (process, survivor) = (spec.worker.incarnation, Some((300, true)));
    to.named(
        "request for a run",
        [RunRequest {
            process,
            command: Some(7),
            reopens: true,
            redo: vec![redo, Redo::parse("all")],
            survivor,
        }],
    );
    let check = RunAdmission::Check { until: 300, is_other_command: true };
    to.named("admission to a run", [RunAdmission::Entered(terms), check]);
}

fn starts_and_failures(to: &mut impl SampleSink) {
    to.without_level("older peers ignore these fields, which only add to what a run reports");
    let (record, started) = (Payload::Inline(vec![7].into()), TaskSet::from_iter([1, 300]));
    to.named("started tasks", [StageRemainder { started: started.clone(), ..StageRemainder::default() }]);
    to.named(
        "opening with started tasks",
        [StageOpening { record, progress: vec![], continues: None, started }],
    );
    to.named(
        "scheduler with earlier failures",
        [SchedulerExtension { earlier_failures: 7, ..Default::default() }],
    );
    to.named("report with earlier failures", [JobReport { earlier_failures: 7, ..JobReport::default() }]);
}

fn start_beside_loop(to: &mut impl SampleSink, spec: &StageSpec) {
    let outer_start = ConcurrentStarts { outer: vec![[("fit".into(), 2)].into()], ..Default::default() };
    let extension = SpecExtension { outer_start, in_rounds: vec!["a@1/map0".into()], ..Default::default() };
    to.named("stage beside a loop", [StageSpec { extension, ..spec.clone() }]);
}

fn failure_records(to: &mut impl SampleSink, spec: &StageSpec) {
    let extension = SpecExtension {
        max_crashes: Some(7),
        has_timeout: true,
        is_closing: true,
        is_stuck: true,
        hung: TaskSet::from_iter([1]),
        ..SpecExtension::default()
    };
    to.named("stage with limits", [StageSpec { extension, ..spec.clone() }]);
    let extension = CrashRecord {
        losses: 4,
        crashes: 3,
        max_load: 1,
        strikes: 2,
        is_presumed: true,
        presumed_ms: 0,
        was_quick: true,
        program: 300,
        deaths_at_start: 7,
        overdue: vec![(spec.worker.clone(), true)],
        earliest_strike_ms: 300,
        latest_strike_ms: 1500,
        survivals: 0,
    };
    to.named("errors after a crash", [CrashRecord { survivals: 1, ..CrashRecord::default() }]);
    let series = HistoryExtension { futile_deaths: 2, futile_age_ms: 1500, ..HistoryExtension::default() };
    to.named("deaths after early saves", [series]);
    let history = TaskHistory {
        suspicion: Some(Suspicion { extension, ..Suspicion::default() }),
        extension: HistoryExtension {
            forgiven: 2,
            progress: Some(Payload::Inline(ByteBuf::from([7; 3]))),
            ..HistoryExtension::default()
        },
        ..TaskHistory::default()
    };
    let failing = Some(FailureSeries { attempts: 2, elapsed_ms: 900, longest_ms: 400 });
    let extension =
        StageTimes { quiet_ms: 1500, longest_step_ms: Some(300), retry_wait_ms: 7, failing, generation: 0 };
    let stage =
        Stage { history: [(1, history)].into(), extension, has_changed: false, ..Stage::new(spec, 300) };
    let throttle =
        |limit| MachineThrottle { crashed: spec.worker.clone(), family: "map0".into(), age_ms: 1500, limit };
    let extension = SchedulerExtension {
        throttles: vec![throttle(None), throttle(Some(2))],
        last_death_index: 300,
        death_memory_ms: 1500,
        ..SchedulerExtension::default()
    };
    let stages = [(spec.key.clone(), stage)].into();
    to.named("scheduler with crashes", [Scheduler { stages, extension, ..Scheduler::default() }]);
}

fn large_data(to: &mut impl SampleSink, log: LogSlice) {
    to.since(crate::golden::LEVEL_7);
    to.named("versioned progress", [Payload::Versioned { key: "map0/7".into(), version: 300 }]);
    let parked = || ParkedStage { key: "map0".into(), generation: 7, state: vec![9; 3].into() };
    to.named("news of a parked stage", [StageNews::Parked(7)]);
    to.named("stage is resumed", [ResumeStage(parked())]);
    to.named("chore of parking", [TaskChore::Park(parked())]);
    to.named("receipt of parking", [ChoreReceipt::Parked(parked())]);
    to.named("stage that was parked", [StageTimes { generation: 7, ..StageTimes::default() }]);
    to.value("name of a parked stage", archive_key(&parked_name("map0", 7)));
    let origin = AttemptOrigin { process: log.header.site_of, grant: 300 };
    let payload = || Payload::Inline(vec![9; 3].into());
    let results = [None, Some(payload())].map(|added| TaskResult::WithValues(payload(), added, origin));
    to.named("result with stored values", results);
    let orphans_due_ms = [("map0".into(), 1500)].into();
    to.named(
        "scheduler with orphans",
        [SchedulerExtension { orphans_due_ms, ..SchedulerExtension::default() }],
    );
    let chores =
        [None, Some(Box::new(log))].map(|log| TaskChore::DeleteOrphans { stage: "map0".into(), log });
    to.named("chore for orphans", chores);
    to.named("receipt for orphans", [ChoreReceipt::OrphansDeleted { stage: "map0".into() }]);
}

fn task_records(to: &mut impl SampleSink, spec: &StageSpec) {
    use AttemptOutcome::{Done, Failed, Lost, Other, Running, Stopped};
    let node = || spec.worker.node.clone();
    let fraction = |remaining_ms| TaskFraction { millionths: 40_000, remaining_ms };
    let fractions = [(1, fraction(None)), (2, fraction(Some(1500)))].into();
    to.named("fractions done", [SpecExtension { fractions, ..SpecExtension::default() }]);
    let notes = vec![AttemptNote { task: 2, took_ms: 1500, earlier_errors: 1, error: "no".into() }];
    to.named("notes on attempts", [TaskUpdates { notes, ..TaskUpdates::default() }]);
    to.named(
        "header with final failures",
        [StageHeader { final_since: Some(300), ..Stage::new(spec, 300).header }],
    );

    let attempt = |outcome| JournaledAttempt { node: node(), took_ms: 1500, outcome, error: "no".into() };
    let attempts = [Done, Failed, Lost, Stopped, Other].map(attempt).into();
    let entry = JournaledTask {
        key: spec.key.clone(),
        name: "fit".into(),
        task: 2,
        is_failed: true,
        earlier: 1,
        attempts,
    };
    let extension = SchedulerExtension {
        journal: TaskJournal { entries: vec![entry], omitted: 7 },
        restored: RestoredWork { tasks: 400, run_end: 300 },
        reused_tasks: 300,
        ..SchedulerExtension::default()
    };
    to.named("scheduler with a journal", [Scheduler { extension, ..Scheduler::default() }]);

    let attempt = |outcome, error, fraction_done| AttemptReport {
        node: node(),
        duration_ms: 1500,
        outcome,
        error,
        fraction_done,
    };
    let attempts = vec![attempt(Failed, Some("no".into()), None), attempt(Running, None, Some(0.5))];
    let report = JobReport {
        stages: vec![StageReport { partly_done: 0.5, ..StageReport::default() }],
        reused_tasks: 300,
        tasks: vec![TaskReport {
            stage: "fit".into(),
            index: 2,
            is_failed: false,
            earlier_attempts: 1,
            attempts,
        }],
        omitted_tasks: 7,
        ..JobReport::default()
    };
    to.named("job's progress with task records", [report]);
}
