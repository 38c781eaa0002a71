//! The outcome of a job, and how every process learns of it before all leave.
//!
//! A failure takes the same path as a result.
//!
//! One actor has the result. Whoever knows it says so there and stays until all others that may want it have said the
//! same, or have been away for a while. Then it says that it is about to end, and waits for the others to say that,
//! too: one that was killed meanwhile comes back and finds a whole cluster. A process that comes later than that is
//! alone, and still finds the actor: those that leave hand over what only they have.

mod departure;
pub(super) mod large_result;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::Placement;
use crate::actor::{
    Actor, ActorRef, Context, Copies, FailoverPolicy, Handler, Kind, KindOf, Message, Policy, SendError,
};
use crate::error::{CallError, Reason};
use crate::id::{Incarnation, NodeId};
use crate::job::arguments::{DeclareArguments, JobArguments};
use crate::job::cancel::CancelRun;
use crate::job::codec::{decode, encode_unchecked, encode_verified};
use crate::job::retry::retrying;
use crate::job::runs::JoinRun;
use crate::job::stored_outcome::FindOutcome;
use crate::job::verdict::{
    AreAllWaiting, CheckFailure, DeclareStance, JobRuns, ProcessStance, ResultWait, RunVerdict,
};
use crate::job::{Job, JobError, Worker};
use crate::limits::{JOB_LINGER, JOB_POLL, JOB_WAIT_TOLD};
use crate::peer::Peer;
use crate::peer::job_host::{JobMember, WaitCause};
use crate::report::BlockerKind;
use crate::util::lock::lock;

/// There is one job in a cluster.
pub(super) const KEY: &str = "job";

/// How far this process is on its way out of the job.
#[derive(Default)]
pub(super) struct ProcessEnd {
    /// The number of the run that this process belongs to.
    run: AtomicU64,
    /// The last permanent failure that the program has received. It may have handled it.
    pub(super) failure: Mutex<Option<String>>,
    /// The signal or the job's failure that ends this process's part.
    pub(super) cause: OnceLock<JobError>,
    /// The first [`JobError::Finished`] that the program has received. It may still ask for the stored result.
    pub(super) refusal: OnceLock<JobError>,
    /// Whether the program has ever waited for the job's outcome.
    pub(super) has_awaited_outcome: AtomicBool,
    /// Each such wait holds a clone, until it ends or is dropped.
    outcome_waits: Arc<()>,
    /// The job's result, once this process has received it. The cluster cannot be asked again after the departure.
    result: OnceLock<ByteBuf>,
    is_leaving: AtomicBool,
}

/// Has the job's result.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobEnding {
    pub(super) result: Option<ByteBuf>,
    /// The newest process of each node that knows it, and of each that is about to end.
    pub(super) known_to: BTreeMap<NodeId, Incarnation>,
    pub(super) ending: BTreeMap<NodeId, Incarnation>,
    #[serde(default, skip_serializing_if = "JobRuns::is_empty")]
    pub(super) runs: JobRuns,
    #[serde(default, skip_serializing_if = "JobArguments::is_empty")]
    pub(super) arguments: JobArguments,
    /// The processes that support failing the job, and when each last said so. They repeat it after a failover.
    #[serde(skip)]
    pub(super) votes: Vec<(Worker, Instant)>,
    /// The processes that wait for the result without proposing one.
    #[serde(skip)]
    pub(super) waiting: BTreeMap<Worker, ResultWait>,
}

impl Actor for JobEnding {
    const KIND: &'static str = "standin.ending";

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::StandIn { after: Duration::ZERO }, ..Policy::default() }
    }
}

pub(super) fn kind() -> KindOf<JobEnding> {
    Kind::of::<JobEnding>()
        .copies(Copies::Majority)
        .handles::<Finish>()
        .handles::<Know>()
        .handles::<IsKnown>()
        .handles::<AreAllWaiting>()
        .handles::<FindOutcome>()
        .handles::<DeclareStance>()
        .handles::<DeclareArguments>()
        .handles::<CheckFailure>()
        .handles::<CancelRun>()
        .handles::<JoinRun>()
}

/// Makes this the result, if there is none. The reply is the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Finish(pub(super) ByteBuf);

impl Message for Finish {
    const NAME: &'static str = "finish";
    type Reply = ByteBuf;
}

impl Handler<Finish> for JobEnding {
    async fn handle(&mut self, Finish(result): Finish, ctx: &mut Context<Self>) -> ByteBuf {
        ctx.request_checkpoint();
        self.note_finish_index(ctx.peer(), true);
        self.result.get_or_insert(result).clone()
    }
}

/// A process knows the result, or is about to end. The reply tells of whom else that is so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Know {
    pub(super) worker: Worker,
    pub(super) ends: bool,
}

impl Message for Know {
    const NAME: &'static str = "know";
    type Reply = BTreeMap<NodeId, Incarnation>;
}

impl Handler<Know> for JobEnding {
    async fn handle(&mut self, know: Know, _: &mut Context<Self>) -> BTreeMap<NodeId, Incarnation> {
        let Know { worker, ends } = know;
        // A failover may have undone the process's earlier message.
        self.known_to.insert(worker.node.clone(), worker.incarnation);
        let all = if ends { &mut self.ending } else { &mut self.known_to };
        all.insert(worker.node, worker.incarnation);
        all.clone()
    }
}

/// Asks whether any process knows the outcome. With automatic recovery, none says so before a savepoint has the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IsKnown;

impl Message for IsKnown {
    const NAME: &'static str = "is-known";
    type Reply = bool;
    const READS: bool = true;
}

impl Handler<IsKnown> for JobEnding {
    async fn read(&self, IsKnown: IsKnown, _: &Context<Self>) -> bool {
        !self.known_to.is_empty()
    }
}

/// Finishes the job from within one of its actors. Every process that waits in [`Job::result`] receives the result.
///
/// If several results are submitted, the first one wins. As with [`Context::send`], the call takes effect exactly once,
/// provided that the handler returns.
///
/// # Errors
/// Returns [`SendError`] if the result cannot be encoded or queued. Nothing is sent in that case.
pub fn finish<A: Actor, R: Serialize>(ctx: &mut Context<A>, result: &R) -> Result<(), SendError> {
    let result = encode_unchecked(result).map(ByteBuf::from).map_err(|e| SendError::Codec(e.to_string()))?;
    let name = ActorRef::<JobEnding>::new(KEY).map_err(|e| SendError::Codec(e.to_string()))?;
    ctx.send(&name, Finish(result))
}

impl Job {
    /// Joins the job's current run, or starts the next run of a failed job.
    pub(super) fn begin_run(&self) -> BoxFuture<'_, Result<(), JobError>> {
        async move {
            let wait = self.host().track_wait();
            loop {
                match self.declare(ProcessStance::Begins).await? {
                    RunVerdict::Running(run) => break self.inner.end.run.store(run, Ordering::Release),
                    RunVerdict::Failed { run, why } => {
                        self.inner.end.run.store(run, Ordering::Release);
                        return Err(self.end_failed(why).await);
                    }
                    _ => wait.set(WaitCause::new(
                        BlockerKind::Program,
                        "the processes of the job's failed run to exit",
                        "Stop them. The job is then retried.",
                    )),
                }
                sleep(self.host().timing().heartbeat).await;
            }
            drop(wait);
            self.find_stored_outcome().await?;
            self.check_redo().await?;
            self.host().spawn_control(Self::unowned(self.inner.clone()).watch_for_failure());
            Ok(())
        }
        .boxed()
    }

    /// The number of this run, counted from 0. It increases when a failed job is started again.
    pub(super) fn run_number(&self) -> u64 {
        self.inner.end.run.load(Ordering::Acquire)
    }

    /// Whether any process has begun the job, as far as this peer knows.
    #[cfg(feature = "job")]
    pub(super) fn has_begun(&self) -> bool {
        self.ending().is_ok_and(|name| self.host().is_listed(name.id()))
    }

    /// Whether this process has received the job's result.
    pub(super) fn is_finished(&self) -> bool {
        self.inner.end.result.get().is_some()
    }

    /// Whether the program waits for the job's outcome, or has its result.
    pub(super) fn is_at_end(&self) -> bool {
        Arc::strong_count(&self.inner.end.outcome_waits) > 1 || self.is_finished()
    }

    /// The signal, drain or failure of the job that ends this process's part, if any.
    pub(crate) fn ended_by(&self) -> Option<JobError> {
        let drained = || self.host().is_drained().then_some(JobError::Drained);
        self.inner.end.cause.get().cloned().or_else(drained)
    }

    pub(super) async fn declare(&self, stance: ProcessStance) -> Result<RunVerdict, JobError> {
        let worker = loop {
            self.host().check_usable().map_err(|e| self.why(e))?;
            match crate::job::own_worker(self.peer()) {
                Some(worker) => break worker,
                None => sleep(JOB_POLL.0).await,
            }
        };
        let message = DeclareStance { worker, run: self.run_number(), stance, version: self.version() };
        self.ask_ending(&self.ending()?, message).await
    }

    /// Repeats a proposal to end the job for as long as a newer program is to decide.
    pub(super) fn propose(&self, stance: ProcessStance) -> BoxFuture<'_, Result<RunVerdict, JobError>> {
        async move {
        let mut log_at = Instant::now();
        loop {
            match self.declare(stance.clone()).await? {
                RunVerdict::Deferred if Instant::now() >= log_at => {
                    log_at = Instant::now() + JOB_WAIT_TOLD;
                    crate::info!(node = %self.peer().node_id(), "waiting for a newer program to end the job");
                }
                RunVerdict::Deferred => {}
                verdict => return Ok(verdict),
            }
            sleep(JOB_POLL.1).await;
        }
}.boxed()
    }

    /// Asks the actor that has the result. If it is not there, nobody has created it, or who did so died over it.
    pub(super) async fn ask_ending<M: Message + Clone>(
        &self,
        name: &ActorRef<JobEnding>,
        message: M,
    ) -> Result<M::Reply, JobError>
    where
        JobEnding: Handler<M>,
    {
        let (peer, what) = (self.peer(), "a call to the actor that records the job's outcome");
        let mut ask = move || peer.ask(name, message.clone()).boxed();
        let create = || peer.create_if_absent(KEY, JobEnding::default(), Placement::Spread).boxed();
        loop {
            let error = match retrying(peer, what, &mut ask).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            // A new actor could give the job a second outcome, and a restart would not help.
            if let Some(why) = self.host().describe_dead_actor(name.id()) {
                drop(self.inner.end.cause.set(JobError::Failed(why)));
            }
            if !is_missing(&error) {
                return Err(self.why(error));
            }
            retrying(peer, what, create).await.map_err(|error| self.why(error))?;
            sleep(JOB_POLL.0).await;
        }
    }

    /// Finishes the job with `result`, and returns the job's final result. If several processes submit a result, the
    /// first one wins. While a process with a higher [program number](crate::Builder::program) takes part, this method
    /// waits for that program's result instead.
    ///
    /// This method returns when every process has either received the result or been down for [`JOB_LINGER`] (30 s). It
    /// waits indefinitely for a process that is up. When it returns, this process has left the cluster, so `main`
    /// should return. With automatic recovery, it first waits until a savepoint contains the result.
    ///
    /// After a minute, the wait for another process is reported as a blocker.
    ///
    /// # Errors
    /// - [`JobError::Failed`] if the job failed first.
    /// - [`JobError::Signal`], [`JobError::Drained`] or [`JobError::Call`] if this process stopped taking part before
    ///   the job had a result, or before that savepoint.
    /// - [`JobError::Stage`] if a restart of the job has retried a task whose failure this process has received.
    /// - The error of [`Results::next`](super::Results::next) that the program has skipped.
    /// - The error of a stage whose inputs differ from the job's. If no running process of the same program has started
    ///   that stage, there are three exceptions: in a job's only process, during a rolling upgrade, and if the
    ///   program has called [`Job::revise`] and run the stage again, outside any loop or scope.
    /// - [`JobError::Codec`] if the final result has a different type, or if `result` exceeds 2 GiB.
    pub async fn finish<R: Serialize + DeserializeOwned>(&self, result: R) -> Result<R, JobError> {
        self.inner.scope.check_no_error_unresolved()?;
        let result = encode_verified(result)?;
        let result = self.proposal_for(result).boxed().await?;
        self.inner.scope.warn_of_stopped_stream();
        decode(self.end_with(Some(result)).await?)
    }

    /// Waits until any process finishes the job with [`Job::finish`], or an actor finishes it with [`finish`], and
    /// returns the result. This process then leaves the cluster, as it does in [`Job::finish`].
    ///
    /// You may drop the future, for example in `select!`. Later and concurrent calls of this method or of
    /// [`Job::finish`] return the same result, even if this process has left meanwhile. During a rolling upgrade, an
    /// older program may finish the job while this method waits, and for 1 s plus two leases after it is dropped.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Job::finish`].
    pub async fn result<R: DeserializeOwned>(&self) -> Result<R, JobError> {
        decode(self.end_with(None).await?)
    }

    /// Obtains the job's result, and leaves.
    pub(super) fn end_with(&self, proposal: Option<ByteBuf>) -> BoxFuture<'_, Result<&ByteBuf, JobError>> {
        async move {
            let known = &self.inner.end.result;
            let result = match known.get() {
                Some(result) => result,
                None => match self.await_outcome(proposal).await {
                    Ok(agreed) => known.get_or_init(|| agreed),
                    // A concurrent call may have received the result, and made the peer leave.
                    Err(error) => known.get().ok_or(error)?,
                },
            };
            self.leave_together(None).await;
            Ok(result)
        }
        .boxed()
    }

    /// Proposes a result if there is one, and waits for the job's outcome.
    async fn await_outcome(&self, mut result: Option<ByteBuf>) -> Result<ByteBuf, JobError> {
        if result.is_some() {
            self.confirm_failures().await?;
        }
        let mut idleness = self.report_idleness().boxed();
        let mut rest = JOB_POLL.0;
        self.inner.end.has_awaited_outcome.store(true, Ordering::Release);
        let _wait = self.inner.end.outcome_waits.clone();
        loop {
            let has_handled_failure = lock(&self.inner.end.failure).is_some();
            let has_handled_failure = has_handled_failure || self.host().called_dead_actor().is_some();
            let waits = ProcessStance::Waits { has_handled_failure };
            let stance = result.take().map_or(waits, ProcessStance::Finishes);
            let verdict = tokio::select! {
                biased;
                never = &mut idleness => match never {},
                verdict = self.propose(stance) => verdict?,
            };
            match verdict {
                RunVerdict::Finished(agreed, by) => {
                    drop(idleness);
                    let agreed = self.resolve_result(agreed).await?;
                    self.save_result().await?;
                    self.announce_versions(by);
                    // This only logs a warning, which must not hold back the result if the cluster is gone.
                    #[cfg(feature = "job")]
                    drop(tokio::time::timeout(self.host().lease() * 2, self.announce_arguments()).await);
                    return Ok(agreed);
                }
                RunVerdict::Failed { why, .. } | RunVerdict::Superseded(why) => {
                    drop(idleness);
                    return Err(self.end_failed(why).await);
                }
                RunVerdict::Running(_) | RunVerdict::Undecided | RunVerdict::Deferred => {}
            }
            let _ = tokio::time::timeout(rest, &mut idleness).await;
            rest = (rest * 2).min(JOB_POLL.1);
        }
    }

    /// Waits until a savepoint has the result. Otherwise a late machine could recover the job and compute another one.
    pub(super) async fn save_result(&self) -> Result<(), JobError> {
        let name = self.ending()?;
        // The savepoint for which another process has waited is enough, and may be an earlier one.
        let is_known = async {
            sleep(JOB_POLL.0).await;
            while !matches!(self.peer().ask(&name, IsKnown).await, Ok(true)) {
                sleep(JOB_POLL.1).await;
            }
        };
        let saved = tokio::select! {
            biased;
            saved = self.host().until_in_savepoint(name.id()) => saved,
            () = is_known => Ok(()),
        };
        if let Err(why) = saved {
            if !self.host().is_usable() {
                return Err(self.why(CallError::not_executed(Reason::Unavailable(why))));
            }
            crate::warn!(
                node = %self.peer().node_id(), why,
                advice = "keep the result, and start no more machines: they would compute it again from an \
                 older savepoint",
                "no savepoint contains the job's result"
            );
        }
        Ok(())
    }

    pub(super) fn ending(&self) -> Result<ActorRef<JobEnding>, JobError> {
        ActorRef::new(KEY).map_err(|e| JobError::Codec(e.to_string()))
    }
}

/// The newest processes of the members that take part in jobs and meet a condition.
pub(super) fn workers(peer: &Peer, which: impl Fn(&JobMember) -> bool) -> Vec<Worker> {
    let members = peer.job_host().members(Some(JobEnding::KIND)).members.into_iter().filter(which);
    members.map(|member| Worker { node: member.node, incarnation: member.incarnation }).collect()
}

/// Whether a member has been away for so long that the job ends without it.
pub(super) fn is_long_gone(peer: &Peer, node: &NodeId) -> bool {
    peer.job_host().downtime(node).is_some_and(|time| time >= JOB_LINGER)
}

/// Whether there is no such actor. It may have been about to come into being when the process died that created it.
pub(super) fn is_missing(error: &CallError) -> bool {
    matches!(error.reason, Reason::NoSuchActor | Reason::Stopped)
}
