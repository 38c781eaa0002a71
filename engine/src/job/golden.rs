//! Samples of what the actors that jobs are made of store and are sent.

use serde_bytes::ByteBuf;
use standin_core::reuse::{DeclaredRuns, RunRequest};
use std::marker::PhantomData;

use crate::actor::ActorRef;
use crate::golden::{LEVEL_3, LEVEL_5, R_2A3B924, R_F4BC557, SampleSink, Samples, actor, node};
use crate::id::Incarnation;
use crate::job::arguments::{ArgumentVerdict, DeclareArguments, JobArguments};
use crate::job::cancel::CancelRun;
use crate::job::ending::{Finish, IsKnown, JobEnding, Know};
use crate::job::failure::AreFailuresCurrent;
use crate::job::page::{ListResults, ReadResults, ResultsPage, TaskOutcome, TaskPage};
use crate::job::revision::ProgramVersion;
use crate::job::runs::JoinRun;
use crate::job::scheduler::messages::{ConfirmFailures, ValueRef};
use crate::job::scheduler_actor::{
    CountDecisions, CurrentRound, FinishOrder, NextChores, ReportProgress, SchedulerActor, SchedulerTick,
};
use crate::job::scheduler_actor::{EnterRun, WholeLog};
use crate::job::stored_outcome::{FindOutcome, StoredOutcome};
use crate::job::tasks::added_inputs::AddedInputs;
use crate::job::tasks::iterate::RoundOutcome;
use crate::job::topic::{Publish, Retry, Subscribers, SubscriptionChange, Topic, WaitingMessage};
use crate::job::value_actors::{ReadPart, ValuePart};
use crate::job::verdict::{AreAllWaiting, CheckFailure, DeclareStance, JobRuns, ProcessStance, RunVerdict};
use crate::job::{Stored, StoredBytes, Worker};

pub(crate) fn samples(to: &mut Samples) {
    to.since(R_2A3B924);
    let bytes = || ByteBuf::from([7; 3]);
    let worker = || Worker { node: node("worker-1"), incarnation: Incarnation(300) };
    let known_to = [(node("worker-1"), Incarnation(300))].into();
    let ending = [(node("worker-2"), Incarnation(7))].into();
    let finished = JobEnding { result: Some(bytes()), known_to, ending, ..JobEnding::default() };
    to.named("job's end", [JobEnding::default(), finished]);
    to.named("job ends", [Finish(bytes())]);
    to.named("job's result is known", [Know { worker: worker(), ends: true }]);

    let outcomes = || [(1, TaskOutcome::Done(bytes())), (3, TaskOutcome::Failed("no".into()))];
    let page = TaskPage {
        count: 300,
        inputs: bytes(),
        attempts: 3,
        next: 5,
        again: vec![0],
        given: [(2, worker())].into(),
        failures: [(0, (1, 2))].into(),
        results: outcomes().into(),
        order: vec![3, 1],
        bytes: 3,
    };
    to.named("tasks", [page]);
    to.retired(&["tasks wanted 1", "tasks taken 1", "tasks taken 2", "tasks taken 3"]);
    to.retired(&["tasks done 1", "tasks given back 1", "job's result is asked for 1"]);
    to.named("results wanted", [ReadResults { from: 300, inputs: bytes() }]);
    to.named("results", [ResultsPage { some: outcomes().into(), is_all: true }]);

    let waiting =
        |lives| WaitingMessage { message: "line".into(), payload: bytes(), to: vec![actor("1")], lives };
    let all = [actor("1"), actor("2")].into();
    to.named(
        "subscribers",
        [Subscribers { all, waiting: [waiting(vec![])].into(), will_retry: true, ..Subscribers::default() }],
    );
    to.named("subscription", [SubscriptionChange { subscriber: actor("1"), joins: true, life: None }]);
    to.named("message to a topic", [Publish { message: "line".into(), payload: bytes() }]);
    to.named("topic tries again", [Retry]);
    let name = ActorRef::<Subscribers>::new("line/news").unwrap();
    to.named("topic", [Topic::<()> { name, message: PhantomData }]);

    to.since(LEVEL_3);
    let why = || "task 3 failed".to_owned();
    let failed = [(node("worker-1"), Incarnation(300))].into();
    let version = ProgramVersion { program: 300, revisions: 1 << 60 };
    let runs = JobRuns {
        current: 2,
        last_failure: Some(why()),
        failed,
        finished_by: Some(version),
        ..JobRuns::default()
    };
    to.named("failed job", [JobEnding { runs, ..JobEnding::default() }]);
    let stances = [
        ProcessStance::Begins,
        ProcessStance::Waits { has_handled_failure: true },
        ProcessStance::Finishes(bytes()),
        ProcessStance::Quits(why()),
        ProcessStance::Fails(why()),
    ];
    to.named(
        "process's stance",
        stances.map(|stance| DeclareStance { worker: worker(), run: 2, stance, version }),
    );
    let verdicts = [
        RunVerdict::Running(2),
        RunVerdict::Finished(bytes(), Some(version)),
        RunVerdict::Failed { run: 2, why: why() },
        RunVerdict::Superseded(why()),
        RunVerdict::Undecided,
        RunVerdict::Deferred,
        RunVerdict::Finished(bytes(), None),
    ];
    to.named("run's verdict", verdicts);
    to.named("run's failure is asked for", [CheckFailure(2)]);

    crate::job::scheduler::golden::samples(to, worker());
    added_inputs(to);
    to.since(LEVEL_3);
    to.named("old results are listed", [ListResults]);
    to.named("value", [ValuePart(bytes())]);
    to.named("value is read", [ReadPart(7, 300)]);
    let location = ValueRef { key: "map0/7".into(), offset: 7, len: 300 };
    to.named("handle of a value", [Stored::<u8> { location, value: PhantomData }]);
    to.named("scheduler's actor", [SchedulerActor::default()]);
    to.named("scheduler's tick", [SchedulerTick]);
    to.named("chores wanted", [NextChores(vec![])]);
    to.named("round wanted", [CurrentRound("loop".into())]);
    to.named("order wanted", [FinishOrder("map0".into())]);
    to.named("progress wanted", [ReportProgress]);

    to.since(LEVEL_5);
    to.named("whether the job's outcome is known", [IsKnown]);

    to.since(R_F4BC557);
    to.named("whether all processes wait for the result", [AreAllWaiting]);
    to.named("runs of a finished job", [JobRuns { finished_at: 300, ..JobRuns::default() }]);
    to.named("decisions wanted", [CountDecisions]);
    to.named("stored outcome wanted", [FindOutcome]);
    to.named("stored outcome", [Some(300), None].map(|program| StoredOutcome { index: 70_000, program }));

    let (all, lives) = ([actor("1")].into(), [(actor("1"), 300)].into());
    let waiting = [waiting(vec![Some(300)])].into();
    to.named("subscribers with lives", [Subscribers { all, lives, waiting, ..Subscribers::default() }]);
    to.named(
        "subscription of a life",
        [SubscriptionChange { subscriber: actor("1"), joins: true, life: Some(300) }],
    );
    let arguments = JobArguments { processes: vec![(worker(), 1 << 60)], is_mixed: true };
    to.named("job with arguments", [JobEnding { arguments, ..JobEnding::default() }]);

    let received = ConfirmFailures { process: Incarnation(300), program: 300, handled: vec!["map0".into()] };
    to.named("run is cancelled", [CancelRun { by: node("ann") }]);
    to.named("failures are checked", [AreFailuresCurrent(received)]);
    to.named(
        "process's arguments",
        [DeclareArguments { worker: worker(), digest: 1 << 60, may_differ: true }],
    );
    let verdicts = [ArgumentVerdict::Same, ArgumentVerdict::Mixed, ArgumentVerdict::Unknown(vec![worker()])];
    to.named("verdict on arguments", verdicts);

    to.since(crate::golden::LEVEL_8);
    let request =
        RunRequest { process: Incarnation(300), command: None, reopens: false, redo: vec![], survivor: None };
    to.named("run is joined", [JoinRun(request)]);
    to.named("run is entered", [EnterRun(2)]);
    to.named("whole log wanted", [WholeLog("f.1.1.0".into())]);
    let declared = DeclaredRuns { until: 300, ..DeclaredRuns::default() };
    to.named("runs with declared parameters", [JobRuns { declared, ..JobRuns::default() }]);
    let location = ValueRef { key: "map0/7-1-0-stored-bytes-0".into(), offset: 0, len: 5 << 30 };
    to.named("handle of bytes", [StoredBytes(Stored { location, value: PhantomData })]);
    to.named("outcome of a round", [RoundOutcome::Ok(7), RoundOutcome::Err(300), RoundOutcome::Final(300)]);
    to.named("record of a revision", [crate::job::tasks::reuse::superseded::sample_record()]);
    let result = ValueRef { key: "result-07".into(), offset: 0, len: 1 << 30 };
    to.named("large result of a job", [crate::job::ending::large_result::reference_to(&result).unwrap()]);
}

fn added_inputs(to: &mut Samples) {
    to.since(crate::golden::LEVEL_7);
    for (name, has_read) in [("progress with added inputs", true), ("progress with ambiguous inputs", false)]
    {
        let mut added = AddedInputs::default();
        if has_read {
            added.note_progress_read();
        }
        added.add(vec![9; 3], false);
        added.prepare_save();
        added.mark_saved();
        to.bytes(name, added.attach_to(vec![7].into()).into(), |bytes| {
            AddedInputs::detach_from(bytes.to_vec().into())
                .is_ok_and(|(added, progress)| progress == [7][..] && added.attach_to(progress) == bytes)
        });
    }
}
