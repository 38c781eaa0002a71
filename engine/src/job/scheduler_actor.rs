//! The actor that runs the [`Scheduler`]: it supplies the time and the members, and holds callers that wait.

use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

use crate::actor::{
    Actor, ActorRef, Context, Copies, FailoverPolicy, Handler, Kind, KindOf, Message, Policy, ReplyTo,
    Restored,
};
use crate::clock::Mono;
use crate::error::{CallError, Reason};
use crate::id::Incarnation;
use crate::job::ending::is_missing;
use crate::job::failure::AreFailuresCurrent;
use crate::job::references::KnownLists;
use crate::job::retry::retrying;
use crate::job::scheduler::messages::{
    AwaitTasks, ConfirmFailures, LogSlice, OpenStage, ReadStage, ResumeStage, StageLookup, StageNews,
    SyncTasks, TaskOrders, archive_key,
};
use crate::job::scheduler::{
    ChoreReceipt, MemberViews, Notice, Presence, ProcessView, Scheduler, Step, TICK, TaskChore,
    parked_generation,
};
use crate::job::{janitor, values};
use crate::limits::JOB_POLL;
use crate::peer::Peer;
use crate::peer::job_host::{TrackedWait, WaitCause};
use crate::report::JobReport;
use crate::{Placement, Standing};

const KEY: &str = "job";
/// A waiting caller gets a reply after this long at the latest, well before its deadline.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// The number of task numbers in one log line.
const TASKS_LOGGED: usize = 8;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SchedulerActor {
    pub(super) scheduler: Scheduler,
    #[serde(skip)]
    pub(super) activation: SchedulerActivation,
}

/// What a checkpoint does not hold. Callers repeat their requests after a failure.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SchedulerActivation {
    readers: Vec<(ReadStage, ReplyTo<StageNews>, Mono)>,
    workers: Vec<(AwaitTasks, ReplyTo<()>, Mono)>,
    /// The members, and when they were last examined.
    cluster: Option<(MemberViews, Mono)>,
    is_ticking: bool,
    has_janitor: bool,
    avoids_slow_host: bool,
    reference_lists: KnownLists,
    waits: StageWaits,
}

/// A wait for each stage that does not advance, with the stage's key. They end with the activation.
#[derive(Default)]
struct StageWaits(Vec<(String, TrackedWait)>);

impl StageWaits {
    fn update(&mut self, peer: &Peer, scheduler: &Scheduler, step: &Step<'_>) {
        let mut earlier = std::mem::take(&mut self.0);
        for (key, obstacle) in scheduler.obstacles(step) {
            let known = earlier.extract_if(.., |(other, _)| *other == key).next();
            let wait = known.map_or_else(|| peer.job_host().track_wait(), |(_, wait)| wait);
            let awaited = format!("stage {:?}: {}", obstacle.stage, obstacle.why);
            wait.set(WaitCause::new(obstacle.kind, awaited, obstacle.advice));
            self.0.push((key, wait));
        }
    }

    fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map(|(key, _)| key)
    }
}

impl fmt::Debug for StageWaits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys()).finish()
    }
}

impl PartialEq for StageWaits {
    fn eq(&self, other: &Self) -> bool {
        self.keys().eq(other.keys())
    }
}

impl Actor for SchedulerActor {
    const KIND: &'static str = "standin.scheduler";

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::StandIn { after: Duration::ZERO }, ..Policy::default() }
    }

    async fn on_restored(&mut self, _: Restored, ctx: &mut Context<Self>) {
        self.scheduler.restore(ctx.peer().job_host().now());
        self.step(ctx, true, &mut |scheduler, step| scheduler.tick(step));
    }
}

pub(super) fn kind() -> KindOf<SchedulerActor> {
    Kind::of::<SchedulerActor>()
        .copies(Copies::Majority)
        .handles::<SyncTasks>()
        .handles::<AwaitTasks>()
        .handles::<ReadStage>()
        .handles::<ResumeStage>()
        .handles::<EnterRun>()
        .handles::<OpenStage>()
        .handles::<WholeLog>()
        .handles::<ConfirmFailures>()
        .handles::<AreFailuresCurrent>()
        .handles::<SchedulerTick>()
        .handles::<NextChores>()
        .handles::<CurrentRound>()
        .handles::<FinishOrder>()
        .handles::<CountDecisions>()
        .handles::<ReportProgress>()
}

pub(super) fn name() -> Result<ActorRef<SchedulerActor>, CallError> {
    Ok(ActorRef::new(KEY)?)
}

/// Calls the scheduler until it answers, and creates it if necessary.
pub(super) async fn ask<M: Message + Clone + Sync>(peer: &Peer, message: &M) -> Result<M::Reply, CallError>
where
    SchedulerActor: Handler<M>,
{
    let name = name()?;
    loop {
        match retrying(peer, "a call to the scheduler", || peer.ask(&name, message.clone()).boxed()).await {
            // The scheduler keeps neither waiting callers nor their replies across a failover.
            Err(error) if matches!(error.reason, Reason::ReplyGone | Reason::NotAnswered) => {
                tokio::time::sleep(JOB_POLL.0).await;
                continue;
            }
            Err(error) if is_missing(&error) => {}
            outcome => return outcome,
        }
        let create = || peer.create_if_absent(KEY, SchedulerActor::default(), Placement::Spread).boxed();
        retrying(peer, "the creation of the scheduler", create).await?;
    }
}

/// The members as this peer knows them. What their deaths would cost is computed only `with_risks`.
fn cluster_view(peer: &Peer, with_risks: bool) -> MemberViews {
    let (own, snapshot) = (peer.job_host(), peer.job_host().members(None));
    let report = with_risks.then(|| peer.report());
    let processes = snapshot.members.into_iter().map(|member| {
        let presence = match member.standing {
            Standing::Up if member.is_draining => Presence::Leaving,
            Standing::Up => Presence::Up,
            Standing::Down => Presence::Down,
            Standing::Left => Presence::Left,
        };
        let reported = report.as_ref().and_then(|report| report.members.get(&member.node));
        let is_expendable = reported.is_some_and(|reported| !reported.if_it_dies.is_forbidding());
        (
            member.incarnation,
            ProcessView {
                is_distant: presence == Presence::Down && own.is_distant(&member.node),
                node: member.node,
                disk: member.disk,
                presence,
                votes: member.votes,
                program: member.program,
                is_worker: member.is_worker,
                is_expendable,
            },
        )
    });
    MemberViews {
        index: snapshot.index,
        host: own.incarnation().unwrap_or(Incarnation(0)),
        lease: own.lease(),
        grace_period: own.grace_period(),
        processes: processes.collect(),
        restored_at: snapshot.restored_at,
    }
}

fn log(notice: Notice) {
    match notice {
        Notice::Interrupted { stage, tasks, node } => {
            let (count, first) = (tasks.count(), Vec::from_iter(tasks.iter().take(TASKS_LOGGED)));
            crate::info!(stage, %node, count, ?first, "a process was lost; its tasks will run again");
        }
        Notice::Suspect { stage, task, machines } => {
            crate::warn!(
                stage,
                task,
                machines,
                advice = "replace the machines, and check whether the task aborts or runs out of memory",
                "a task may be killing its processes; it now runs in isolation"
            );
        }
        Notice::Crowded { stage, tasks } => {
            let (count, first) = (tasks.count(), Vec::from_iter(tasks.iter().take(TASKS_LOGGED)));
            crate::warn!(
                stage,
                count,
                ?first,
                advice = "unless you killed the process, lower the stage's `concurrency` or use machines \
                 with more memory",
                "a process with several tasks crashed; fewer now run together, in case they ran out of memory"
            );
        }
        Notice::Failed { stage, task, why } => crate::warn!(stage, task, why, "a task has failed"),
        Notice::Paused { node, pause } => {
            crate::warn!(
                %node, ?pause,
                advice = "look for a missing file, a full disk or a broken device there; `standin tasks` \
                 shows the last errors",
                "tasks keep failing on one machine; it gets no tasks for a while"
            );
        }
        Notice::Blocked { stage, why } => crate::warn!(
            stage,
            why,
            advice = "add a machine with the resource or label, or replace the dead machines",
            "some tasks cannot start"
        ),
        Notice::Reused { tasks } => {
            crate::alert!(
                tasks,
                advice = "if you have changed a task's function, call `revise` before its stage",
                "the job resumes and reuses its finished tasks, except in revised stages"
            );
        }
        Notice::Retried { stage, tasks, program } => {
            let (count, first) = (tasks.count(), Vec::from_iter(tasks.iter().take(TASKS_LOGGED)));
            crate::info!(stage, program, count, ?first, "retrying failed tasks on a newer program");
        }
    }
}

impl SchedulerActor {
    /// Gives the scheduler one input, answers the callers that waited for it, and carries out the effects.
    fn step(
        &mut self,
        ctx: &mut Context<Self>,
        is_tick: bool,
        input: &mut dyn FnMut(&mut Scheduler, &mut Step<'_>),
    ) {
        let (Self { scheduler, activation }, peer) = (self, ctx.peer().clone());
        let now = peer.job_host().now();
        activation.cluster.take_if(|(_, taken)| is_tick || now.since(*taken) >= TICK);
        let view = || (cluster_view(&peer, scheduler.has_suspects()), now);
        let (cluster, _) = activation.cluster.get_or_insert_with(view);
        let is_archived = |stage: &str| values::exists(&peer, &archive_key(stage));
        scheduler.keeps_values_on_disk =
            scheduler.keeps_values_on_disk || peer.job_host().keeps_values_on_disk();
        let mut step = Step::new(now, cluster, &is_archived);
        if is_tick {
            step.unsaved_for = ctx.unsaved_for();
        }
        input(scheduler, &mut step);
        activation.readers.retain(|(read, caller, since)| {
            let is_due = now.since(*since) >= LONGEST_WAIT;
            let news = (is_due || scheduler.has_news(read)).then(|| scheduler.read(read, true, &mut step));
            news.flatten().map(|news| ctx.reply_once(caller, &news)).is_none()
        });
        scheduler.note_readers(activation.readers.iter().map(|(read, ..)| &read.spec.key), now);
        activation.workers.retain(|(wait, caller, since)| {
            let is_due = now.since(*since) >= LONGEST_WAIT || scheduler.has_work(wait, is_tick, &step);
            is_due.then(|| ctx.reply_once(caller, &())).is_none()
        });
        if step.needs_checkpoint {
            ctx.request_checkpoint();
        }
        if is_tick {
            activation.waits.update(&peer, scheduler, &step);
        }
        // Every task waits for the scheduler's checkpoints and replies.
        if !std::mem::replace(&mut activation.avoids_slow_host, true) {
            peer.job_host().avoid_slow_host(ctx.me().id().clone());
        }
        step.notices.into_iter().for_each(log);
        let has_callers = !activation.readers.is_empty() || !activation.workers.is_empty();
        if !activation.is_ticking && (has_callers || !activation.waits.0.is_empty() || scheduler.is_active())
        {
            activation.is_ticking = ctx.schedule(TICK, SchedulerTick).is_ok();
        }
        if !activation.has_janitor && scheduler.has_chores(now) {
            activation.has_janitor = true;
            peer.job_host().spawn(janitor::run(peer.clone(), activation.reference_lists.clone()));
        }
    }
}

impl Message for SyncTasks {
    const NAME: &'static str = "sync";
    type Reply = Option<TaskOrders>;
}

impl Handler<SyncTasks> for SchedulerActor {
    async fn handle(&mut self, sync: SyncTasks, ctx: &mut Context<Self>) -> Option<TaskOrders> {
        let (mut sync, mut orders) = (Some(sync), None);
        self.step(ctx, false, &mut |scheduler, step| {
            orders = sync.take().and_then(|s| scheduler.sync(s, step))
        });
        orders
    }
}

impl Message for AwaitTasks {
    const NAME: &'static str = "await";
    type Reply = ();
    const REPLIES_LATER: bool = true;
}

impl Handler<AwaitTasks> for SchedulerActor {
    async fn handle_later(&mut self, wait: AwaitTasks, caller: ReplyTo<()>, ctx: &mut Context<Self>) {
        self.activation.workers.push((wait, caller, ctx.peer().job_host().now()));
        self.step(ctx, false, &mut |_, _| {});
    }
}

impl Message for ReadStage {
    const NAME: &'static str = "read";
    type Reply = StageNews;
    const REPLIES_LATER: bool = true;
}

impl Handler<ReadStage> for SchedulerActor {
    async fn handle_later(&mut self, read: ReadStage, caller: ReplyTo<StageNews>, ctx: &mut Context<Self>) {
        let mut news = None;
        self.step(ctx, false, &mut |scheduler, step| news = scheduler.read(&read, false, step));
        match news {
            Some(news) => ctx.reply_once(&caller, &news),
            None => {
                self.activation.readers.push((read, caller, ctx.peer().job_host().now()));
                // Starts the ticks that bound the wait.
                self.step(ctx, false, &mut |_, _| {});
            }
        }
    }
}

impl Message for ResumeStage {
    const NAME: &'static str = "resume";
    type Reply = bool;
}

impl Handler<ResumeStage> for SchedulerActor {
    async fn handle(&mut self, ResumeStage(parked): ResumeStage, ctx: &mut Context<Self>) -> bool {
        let mut is_readable = false;
        self.step(ctx, false, &mut |scheduler, step| is_readable = scheduler.resume(&parked, step));
        is_readable
    }
}

/// Closes the stages of earlier runs, and asks for those that the scheduler still has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EnterRun(pub(super) u64);

impl Message for EnterRun {
    const NAME: &'static str = "enter-run";
    type Reply = Vec<String>;
}

impl Handler<EnterRun> for SchedulerActor {
    async fn handle(&mut self, EnterRun(run): EnterRun, ctx: &mut Context<Self>) -> Vec<String> {
        let mut keys = vec![];
        self.step(ctx, false, &mut |scheduler, step| keys = scheduler.enter_run(run, step));
        keys
    }
}

impl Message for OpenStage {
    const NAME: &'static str = "open";
    type Reply = StageLookup;
}

impl Handler<OpenStage> for SchedulerActor {
    async fn handle(&mut self, open: OpenStage, ctx: &mut Context<Self>) -> StageLookup {
        let (mut open, mut lookup) = (Some(open), None);
        self.step(ctx, false, &mut |scheduler, step| {
            lookup = open.take().map(|it| scheduler.open_declared(it, step))
        });
        lookup.unwrap_or(StageLookup::Wait)
    }
}

/// Asks for the log of a closed stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WholeLog(pub(super) String);

impl Message for WholeLog {
    const NAME: &'static str = "whole-log";
    type Reply = Option<LogSlice>;
    const READS: bool = true;
}

impl Handler<WholeLog> for SchedulerActor {
    async fn read(&self, WholeLog(key): WholeLog, _: &Context<Self>) -> Option<LogSlice> {
        self.scheduler.whole_log(&key)
    }
}

impl Message for ConfirmFailures {
    const NAME: &'static str = "confirm";
    type Reply = bool;
}

impl Handler<ConfirmFailures> for SchedulerActor {
    async fn handle(&mut self, confirm: ConfirmFailures, ctx: &mut Context<Self>) -> bool {
        let mut is_valid = false;
        self.step(ctx, false, &mut |scheduler, step| is_valid = scheduler.confirm_failures(&confirm, step));
        is_valid
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SchedulerTick;

impl Message for SchedulerTick {
    const NAME: &'static str = "tick";
    type Reply = ();
}

impl Handler<SchedulerTick> for SchedulerActor {
    async fn handle(&mut self, SchedulerTick: SchedulerTick, ctx: &mut Context<Self>) {
        self.activation.is_ticking = false;
        self.step(ctx, true, &mut |scheduler, step| scheduler.tick(step));
    }
}

/// Reports finished chores and asks for more. An empty reply ends the janitor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NextChores(pub(super) Vec<ChoreReceipt>);

impl Message for NextChores {
    const NAME: &'static str = "chores";
    type Reply = Vec<TaskChore>;
}

impl Handler<NextChores> for SchedulerActor {
    async fn handle(
        &mut self,
        NextChores(mut receipts): NextChores,
        ctx: &mut Context<Self>,
    ) -> Vec<TaskChore> {
        let mut chores = vec![];
        self.step(ctx, false, &mut |scheduler, step| {
            receipts.drain(..).for_each(|receipt| scheduler.chore_done(receipt, step.is_archived));
            chores = scheduler.chores(step.now);
            step.needs_checkpoint |= !chores.is_empty();
        });
        self.activation.has_janitor = !chores.is_empty();
        chores
    }
}

/// Asks for the newest round that any process has started in a loop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CurrentRound(pub(super) String);

impl Message for CurrentRound {
    const NAME: &'static str = "round";
    type Reply = u64;
    const READS: bool = true;
}

impl Handler<CurrentRound> for SchedulerActor {
    async fn read(&self, CurrentRound(id): CurrentRound, ctx: &Context<Self>) -> u64 {
        self.scheduler.current_round(&id, &|stage| values::exists(ctx.peer(), &archive_key(stage)))
    }
}

/// Asks how many stages have had an outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CountDecisions;

impl Message for CountDecisions {
    const NAME: &'static str = "decisions";
    type Reply = u64;
    const READS: bool = true;
}

impl Handler<CountDecisions> for SchedulerActor {
    async fn read(&self, CountDecisions: CountDecisions, _: &Context<Self>) -> u64 {
        self.scheduler.decisions()
    }
}

/// Asks how many stages had an outcome before this one. There is no answer for an unknown or archived stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FinishOrder(pub(super) String);

impl Message for FinishOrder {
    const NAME: &'static str = "order";
    /// The answer, and whether the stage is archived or parked.
    type Reply = (Option<u64>, bool);
    const READS: bool = true;
}

impl Handler<FinishOrder> for SchedulerActor {
    async fn read(&self, FinishOrder(key): FinishOrder, ctx: &Context<Self>) -> (Option<u64>, bool) {
        let is_archived = |stage: &str| values::exists(ctx.peer(), &archive_key(stage));
        (
            self.scheduler.finish_order(&key),
            is_archived(&key) || parked_generation(&key, &is_archived).is_some(),
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReportProgress;

impl Message for ReportProgress {
    const NAME: &'static str = "progress";
    type Reply = JobReport;
    const READS: bool = true;
}

impl Handler<ReportProgress> for SchedulerActor {
    async fn read(&self, ReportProgress: ReportProgress, ctx: &Context<Self>) -> JobReport {
        let cluster = cluster_view(ctx.peer(), self.scheduler.has_suspects());
        self.scheduler.report(&Step::new(ctx.peer().job_host().now(), &cluster, &|_| false))
    }
}
