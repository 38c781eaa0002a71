//! Follows a stage's result log, fetches the results, and numbers the tasks that they add.

use futures_util::{FutureExt, StreamExt, stream};
use serde_bytes::ByteBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::Standing;
use crate::actor::Actor;
use crate::job::page::{OldMap, TaskOutcome};
use crate::job::runs::ENDED_RUN;
use crate::job::scheduler::messages::{
    LogSlice, ParkedStage, ReadStage, ResumeStage, StageHeader, StageNews, TaskRecord, TaskResult,
    archive_key, parked_name,
};
use crate::job::scheduler::{UNDECIDED, decision_of_parked, parked_generation};
use crate::job::scheduler_actor::{FinishOrder, SchedulerActor, ask};
use crate::job::tasks::delivery::{DeliveredOutcomes, DeliveryFault};
use crate::job::tasks::fetch::{FETCHES_IN_FLIGHT, plan_fetch};
use crate::job::tasks::finished::{finished_error, permit_tasks};
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::scope::skipped_errors::{InputMismatch, RevisableStage};
use crate::job::tasks::{notices, reuse, runner};
use crate::job::{JobError, codec, values};
use crate::peer::Peer;
use crate::util::lock::lock;
use crate::util::watch;

pub(in crate::job) const OUTDATED_FAILURE: &str = "a newer program has retried a task whose failure this process has \
                                                   handled, or a restart of the job has; restart this process";

/// A task's encoded result, or why it failed.
pub(super) type ReadOutcome = (u32, Result<Vec<u8>, String>);

pub(super) enum ReaderEvent {
    Outcomes(Vec<ReadOutcome>),
    /// The stage's failures had become final before this process started.
    FinalFailures,
    /// All outcomes were sent. The number says how many stages had finished before this one.
    Finished(u64),
    /// Precedes a failure that no restart can repair.
    Lost(JobError),
    Failed(JobError),
}

struct StageReader {
    stage: Arc<ActiveStage>,
    out: mpsc::Sender<ReaderEvent>,
    /// Wakes the runner when there are new inputs.
    changed: Arc<Notify>,
    cursor: u64,
    delivered: DeliveredOutcomes,
    is_eager: bool,
    /// Whether a newer program has contributed to the stage.
    is_upgrade: bool,
    /// Set while it has all results that the scheduler has sent, and asks for more.
    is_waiting: watch::WatchSender<bool>,
    /// [`StageHeader::opened_at`], once it is known.
    opened_at: watch::WatchSender<Option<u64>>,
}

/// Takes part in a stage, until it is finished or this future is dropped.
pub(super) async fn run(stage: ActiveStage, out: mpsc::Sender<ReaderEvent>) {
    let last = take_part(stage, out.clone()).await;
    drop(out.send(last.map_or_else(ReaderEvent::Failed, ReaderEvent::Finished)).await);
}

async fn take_part(mut stage: ActiveStage, out: mpsc::Sender<ReaderEvent>) -> Result<u64, JobError> {
    let name = &stage.plan.name;
    let mut old = match name.map.filter(|_| name.scope.is_root() && name.revision.is_empty()) {
        Some(map) => OldMap::find(&stage.peer, map, stage.plan.count).await?,
        None => OldMap::default(),
    };
    if let Some(digest) = &old.digest {
        if stage.plan.inputs.old_digest().is_none_or(|own| own.as_bytes() != digest.as_slice()) {
            return Err(note_mismatch(&stage, differs_from_earlier_run(&stage), false));
        }
        notices::announce_reuse(&stage);
    }
    let mut inherited = stream::empty().boxed();
    if let Some(declared) = &stage.declared {
        let inheritance = reuse::open(&stage, declared).boxed().await?.inheritance;
        if !inheritance.added.is_empty() {
            stage.plan.inputs.add(&inheritance.added)?;
        }
        inherited = reuse::inherited_results(&stage.peer, &declared.run, &inheritance);
    }
    stage.inherited = old.tasks.clone();
    stage.inherited.add_all(&stage.plan.succeeded);
    let (stage, changed, (_running, dropped)) =
        (Arc::new(stage), Arc::<Notify>::default(), oneshot::channel());
    let (outcome, (is_waiting, waits)) = (stage.memory.outcome.get().copied(), watch::channel(false));
    let (opened_at, opening) = watch::channel(None);
    let mut reader = StageReader {
        stage: stage.clone(),
        out,
        changed: changed.clone(),
        cursor: 0,
        delivered: DeliveredOutcomes::after(stage.plan.succeeded.clone()),
        is_eager: stage.is_streamed || outcome.is_some(),
        is_upgrade: false,
        is_waiting,
        opened_at,
    };
    let run_tasks = async {
        if let Some(outcome) = outcome {
            permit_tasks(&stage, outcome, waits, opening).await?;
        }
        stage.peer.job_host().spawn(runner::run(stage.clone(), changed, dropped)).await.unwrap_or(Ok(()))
    };
    let read = async {
        while let Some(outcomes) = old.read(&reader.stage.peer).await? {
            let outcomes = outcomes.into_iter().map(|(task, outcome)| match outcome {
                TaskOutcome::Done(result) => (task, Ok(result.into_vec())),
                TaskOutcome::Failed(why) => (task, Err(why)),
            });
            reader.deliver(outcomes.collect()).await?;
        }
        while let Some(outcomes) = inherited.next().await {
            match outcomes {
                Err(JobError::Call(error)) if values::is_gone(&error) => {
                    return Err(reader.report_loss().await);
                }
                outcomes => reader.deliver(outcomes?).await?,
            }
        }
        reader.follow().await
    };
    tokio::select! {
        biased;
        finished = read => finished,
        Err(error) = run_tasks => Err(error),
    }
}

/// Whether every process that was a member when the stage was opened has ended since.
fn is_from_earlier_run(peer: &Peer, header: &StageHeader) -> bool {
    peer.job_host().has_survivor_of(header.opened_at) == Some(false)
}

fn differs_from_earlier_run(stage: &ActiveStage) -> JobError {
    if stage.memory.outcome.get().is_some() {
        return finished_error(stage);
    }
    let name = &stage.plan.name;
    // A new name is not enough, because later stages would keep the results that they computed from the old ones.
    let place = if name.scope.is_root() { "the stage" } else { "the outermost loop or scope" };
    JobError::Stage(format!(
        "stage {:?} has different inputs than in the earlier run whose data is in the data directories; to \
         keep its results, restore the inputs and make the task skip any bad input; otherwise call `Job::revise` \
         before {place}, or empty the data directories (with savepoints, also use a new location)",
        name.title
    ))
}

/// Remembers an error about other inputs if this process may disagree with others that have the same program. If it
/// handled the error like a task's failure, its result would become theirs. A lone process, or one in a rolling
/// upgrade, may differ on purpose.
fn note_mismatch(stage: &ActiveStage, error: JobError, is_same_program: bool) -> JobError {
    let (host, name) = (stage.peer.job_host(), &stage.plan.name);
    let workers = host.members(Some(SchedulerActor::KIND)).members;
    let is_upgrade = workers.iter().any(|it| it.standing == Standing::Up && it.program != host.program());
    // Members that have left may be about to restart.
    let is_alone = workers.len() <= 1;
    if stage.memory.outcome.get().is_none() && (is_same_program || !(is_upgrade || is_alone)) {
        let revisable = (!is_same_program).then(|| RevisableStage {
            name: name.claim.name.clone(),
            inputs_digest: stage.plan.digest.clone(),
            revisions: name.scope.revisions(),
        });
        name.scope.note_mismatch(InputMismatch { error: error.clone(), revisable });
    }
    error
}

/// Removes one harmless difference: in the circumstances of the start, or a deliberate one in its place in the program.
async fn resolve_conflict(stage: &ActiveStage, header: &StageHeader) -> Result<(), JobError> {
    if header.digest == stage.plan.digest && header.may_be_other_branch(&stage.spec()) {
        return stage.plan.name.claim.confirm(stage, header).await;
    }
    if header.digest != stage.plan.digest || !stage.plan.name.scope.is_foreign_site(header.site).await {
        let is_same_program = stage.peer.job_host().runs_same_program(header.site_of);
        return Err(note_mismatch(stage, conflict(stage, header), is_same_program));
    }
    stage.plan.site.store(header.site, Ordering::Relaxed);
    Ok(())
}

fn conflict(stage: &ActiveStage, header: &StageHeader) -> JobError {
    let name = &stage.plan.name;
    match name.map {
        _ if is_from_earlier_run(&stage.peer, header) => differs_from_earlier_run(stage),
        Some(_) if header.overlaps || name.overlaps() => JobError::Stage(format!(
            "{} does not match between processes, because they started concurrent maps in different orders; use \
             `Job::run` and give each its own name",
            name.title
        )),
        Some(map) if name.scope.is_root() => JobError::OtherInputs { map: map + 1 },
        _ => JobError::Stage(format!(
            "stage {:?} has different inputs in this process than in another one; all processes must pass \
             the same inputs in the same order (a `HashSet` has no fixed order: use a `BTreeSet`); if the \
             program has changed, call `Job::revise` before the stage",
            name.title
        )),
    }
}

pub(in crate::job) async fn read_archive(peer: &Peer, stage: &str) -> Result<LogSlice, JobError> {
    codec::decode(&values::get_single(peer, &archive_key(stage)).await?)
}

pub(super) async fn read_parked(peer: &Peer, stage: &str, generation: u32) -> Result<ParkedStage, JobError> {
    let state = values::get_single(peer, &archive_key(&parked_name(stage, generation))).await?.into();
    Ok(ParkedStage { key: stage.to_owned(), generation, state })
}

/// The standing of a stage that is not in the scheduler's state.
async fn stored_standing(peer: &Peer, stage: &str) -> Result<StageStanding, JobError> {
    let error = match read_archive(peer, stage).await {
        Ok(log) => return Ok(log.finished.map_or(StageStanding::Undecided, StageStanding::Archived)),
        Err(error) => error,
    };
    // The failed read has brought this peer's directory up to date.
    let generation =
        parked_generation(stage, &|name| values::exists(peer, &archive_key(name))).ok_or(error)?;
    let decision = decision_of_parked(&read_parked(peer, stage, generation).await?.state);
    Ok(decision.map_or(StageStanding::Undecided, StageStanding::Decided))
}

/// How far a stage is. A number says how many stages had an outcome before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StageStanding {
    Absent,
    Undecided,
    /// The decision may not be durable yet.
    Decided(u64),
    Archived(u64),
}

impl StageStanding {
    pub(super) fn position(self) -> Option<u64> {
        match self {
            Self::Absent | Self::Undecided => None,
            Self::Decided(position) | Self::Archived(position) => Some(position),
        }
    }
}

pub(super) async fn standing(peer: &Peer, stage: &str) -> Result<StageStanding, JobError> {
    Ok(match ask(peer, &FinishOrder(stage.to_owned())).await? {
        (Some(UNDECIDED), _) => StageStanding::Undecided,
        (Some(position), _) => StageStanding::Decided(position),
        (None, false) => StageStanding::Absent,
        (None, true) => match stored_standing(peer, stage).await {
            Ok(standing) => standing,
            // Its round was discarded meanwhile.
            Err(JobError::Call(error)) if values::is_gone(&error) => StageStanding::Absent,
            Err(error) => return Err(error),
        },
    })
}

/// Why the scheduler does not let this process take part in a stage.
pub(super) async fn refusal(stage: &ActiveStage, news: &StageNews) -> JobError {
    let title = &stage.plan.name.title;
    if let StageNews::Discarded(depth) = news {
        stage.plan.name.scope.abandon(*depth).await;
        return JobError::Stage(format!("stage {title:?} belongs to a loop round that has already finished"));
    }
    stage.memory.is_outdated.store(true, Ordering::Release);
    let why =
        if stage.declared.is_some() && stage.plan.handled.is_empty() { ENDED_RUN } else { OUTDATED_FAILURE };
    JobError::Stage(format!("stage {title:?} cannot start in this process, because {why}"))
}

pub(super) fn lost_results(stage: &ActiveStage) -> JobError {
    let revise = || "call `Job::revise` before this stage, outside any loop or scope".to_owned();
    JobError::Stage(format!(
        "results of stage {:?} are lost, because all machines with copies are gone or `drop-superseded` has deleted \
         them; restore an earlier savepoint, or {}",
        stage.plan.name.title,
        stage.declared.as_ref().map_or_else(revise, reuse::DeclaredStage::redo_advice)
    ))
}

impl StageReader {
    async fn follow(&mut self) -> Result<u64, JobError> {
        let (stage, mut missed_at) = (self.stage.clone(), None);
        loop {
            let (cursor, known, is_eager) = (self.cursor, stage.plan.inputs.count(), self.is_eager);
            self.is_waiting.send_if_modified(|is_waiting| !std::mem::replace(is_waiting, true));
            let news = ask(&stage.peer, &ReadStage { spec: stage.spec(), cursor, known, is_eager }).await?;
            if !matches!(&news, StageNews::Log(slice) if slice.segments.is_empty() && slice.records.is_empty())
            {
                self.is_waiting.send_replace(false);
            }
            if matches!(news, StageNews::Log(_) | StageNews::Archived) {
                lock(&stage.memory.failed).retain(|key| !stage.plan.handled.contains(key));
            }
            let slice = match news {
                StageNews::Log(slice) => Ok(Some(slice)),
                StageNews::Archived => read_archive(&stage.peer, &stage.plan.name.key).await.map(Some),
                StageNews::Parked(generation) => self.resume_parked(generation).await.map(|()| None),
                StageNews::Conflict(header) => {
                    resolve_conflict(&stage, &header).await?;
                    continue;
                }
                StageNews::Outdated | StageNews::Discarded(_) => return Err(refusal(&stage, &news).await),
            };
            let consumed = match slice {
                Ok(Some(slice)) => self.consume(slice).await,
                other => other.map(|_| None),
            };
            match consumed {
                Ok(Some(order)) => return Ok(order),
                Ok(None) => {}
                // If the round was discarded meanwhile, the scheduler says so next.
                Err(JobError::Call(error)) if values::is_gone(&error) => {
                    if missed_at.replace(self.cursor) == Some(self.cursor) {
                        return Err(self.report_loss().await);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn report_loss(&self) -> JobError {
        let lost = lost_results(&self.stage);
        drop(self.out.send(ReaderEvent::Lost(lost.clone())).await);
        lost
    }

    async fn resume_parked(&self, generation: u32) -> Result<(), JobError> {
        let (peer, name) = (&self.stage.peer, &self.stage.plan.name);
        match ask(peer, &ResumeStage(read_parked(peer, &name.key, generation).await?)).await? {
            true => Ok(()),
            false => {
                Err(JobError::Codec(format!("the stored state of stage {:?} cannot be read", name.title)))
            }
        }
    }

    /// Delivers the entries from the cursor on. Returns [`LogSlice::finished`].
    async fn consume(&mut self, slice: LogSlice) -> Result<Option<u64>, JobError> {
        self.delivered.check_slice(&slice, self.cursor).map_err(|fault| self.refusal(fault))?;
        let LogSlice { header, mut from, segments, records, retried_before, finished, programs } = slice;
        let stage = self.stage.clone();
        let is_site_current = stage.peer.job_host().runs_same_program(header.site_of);
        let is_first_slice = self.opened_at.send_replace(Some(header.opened_at)).is_none();
        while header.conflicts(&stage.spec(), is_site_current) {
            resolve_conflict(&stage, &header).await?;
        }
        let has_results = !segments.is_empty() || !records.is_empty();
        let is_positional = stage.declared.is_none() && !stage.plan.is_declared_outcome;
        if self.cursor == 0 && has_results && header.opened_at < stage.worker.incarnation.0 && is_positional {
            notices::announce_reuse(&stage);
            notices::announce_other_site(&stage, &header, &programs);
            notices::announce_repeated_name(&stage, &header);
        }
        if is_first_slice {
            notices::announce_watched(&stage, &header, has_results);
        }
        notices::announce_programs(&stage, &programs);
        let is_final = header.final_since.is_some_and(|index| index < stage.worker.incarnation.0);
        if self.cursor == 0 && is_final && is_positional && stage.memory.outcome.get().is_none() {
            drop(self.out.send(ReaderEvent::FinalFailures).await);
        }
        self.is_upgrade =
            programs.to_vec().last().is_some_and(|newest| *newest > stage.peer.job_host().program());
        stage.plan.name.learn_concurrent(&header.concurrent);
        for segment in segments {
            if from + segment.0 > self.cursor {
                let bytes = values::get(&stage.peer, &segment.location(&stage.plan.name.key, from)).await?;
                self.consume_records(from, codec::decode(&bytes)?, retried_before).await?;
            }
            from += segment.0;
        }
        self.consume_records(from, records, retried_before).await?;
        if finished.is_some() {
            self.delivered.check_end(stage.plan.inputs.count()).map_err(|fault| self.refusal(fault))?;
        }
        Ok(finished)
    }

    async fn consume_records(
        &mut self,
        from: u64,
        records: Vec<TaskRecord>,
        retried_before: u64,
    ) -> Result<(), JobError> {
        let (stage, end) = (self.stage.clone(), from + records.len() as u64);
        let is_new = |(TaskRecord(task, result), at): &(TaskRecord, u64)| {
            let is_retried = *at < retried_before && matches!(result, TaskResult::Failed(_));
            *at >= self.cursor && !is_retried && !stage.inherited.contains(*task)
        };
        let (mut fetches, mut positions) = (vec![], vec![]);
        for (record, at) in records.into_iter().zip(from..).filter(is_new) {
            plan_fetch(&mut fetches, record);
            positions.truncate(fetches.len() - 1);
            positions.push(at);
        }
        let fetches = Vec::from_iter(fetches.into_iter().map(|fetch| fetch.run(&stage.peer)));
        let mut batches = stream::iter(fetches).buffered(FETCHES_IN_FLIGHT).zip(stream::iter(positions));
        while let Some((batch, last)) = batches.next().await {
            let (outcomes, added) = batch?;
            for inputs in added {
                stage.plan.inputs.add(&codec::decode::<Vec<ByteBuf>>(&inputs)?)?;
                self.changed.notify_one();
            }
            self.deliver(outcomes).await?;
            // A later fetch may fail, and the next read must not repeat these entries.
            self.cursor = last + 1;
        }
        self.cursor = self.cursor.max(end);
        Ok(())
    }

    async fn deliver(&mut self, outcomes: Vec<ReadOutcome>) -> Result<(), JobError> {
        let (total, mut admitted) = (self.stage.plan.inputs.count(), Vec::with_capacity(outcomes.len()));
        for (task, outcome) in outcomes {
            let is_new = self.delivered.admit(task, outcome.is_ok(), total, self.is_upgrade);
            if is_new.map_err(|fault| self.refusal(fault))? {
                // After a failure, a map waits only for the tasks before it.
                self.is_eager |= outcome.is_err();
                admitted.push((task, outcome));
            }
        }
        if !admitted.is_empty() {
            drop(self.out.send(ReaderEvent::Outcomes(admitted)).await);
        }
        Ok(())
    }

    fn refusal(&self, fault: DeliveryFault) -> JobError {
        if matches!(fault, DeliveryFault::Retried(_)) {
            self.stage.memory.is_outdated.store(true, Ordering::Release);
        }
        JobError::Stage(format!("stage {:?} cannot continue: {fault}", self.stage.plan.name.title))
    }
}
