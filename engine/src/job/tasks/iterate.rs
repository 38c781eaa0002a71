//! Loops with durable state, which a replacement joins at the current round.
//!
//! A scope is a loop whose first step does the work. Two more steps pass its result on, so that the first is discarded.
//! Any other loop stores its result again in a *final round*, whose outcome discards all other rounds. The last step's
//! outcome says whether that round follows, so all processes end the loop in the same round, also for a loop of an
//! earlier release.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::job::scheduler::messages::ValueRef;
use crate::job::scheduler::{FINAL_ROUND, IMPLIED_ROUND};
use crate::job::scheduler_actor::{CurrentRound, ask};
use crate::job::tasks::attempt::TaskAttempt;
use crate::job::tasks::inputs::StageInputs;
use crate::job::tasks::plan::{ActiveStage, StagePlan, TaskBody};
use crate::job::tasks::reader::standing;
use crate::job::tasks::results::with_remedy;
use crate::job::tasks::reuse;
use crate::job::tasks::scope::{InProgress, ROUND, RoundPhase, StageScope};
use crate::job::tasks::stored::collect_handles;
use crate::job::{Job, JobError, Parameters, codec};
use crate::limits::TASK_ATTEMPTS;
use crate::peer::job_host::{LostCalls, WaitCause};
use crate::report::BlockerKind;
use crate::task::SpawnMark;
use crate::util::lock::lock;

/// How often a process that joins a loop checks that the outcome for which it waits still exists.
const OUTCOME_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The outcome of a round, as it is stored. Earlier releases have stored a `Result`, whose names it keeps.
#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(in crate::job) enum RoundOutcome<S, R> {
    /// The state for the next round.
    Ok(S),
    /// The loop's result. The loop ends in this round.
    Err(R),
    /// The loop's result, which is stored again in the final round. The loop ends there. From log level 8 on.
    Final(R),
}

/// Closes a round when it ends or is dropped.
struct OpenRound(Arc<StageScope>);

impl Drop for OpenRound {
    fn drop(&mut self) {
        self.0.phase.send_replace(RoundPhase::Closed);
    }
}

impl OpenRound {
    /// Runs a part of this round. Returns nothing if the round is discarded first.
    async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut phase = self.0.phase.subscribe();
        tokio::select! {
            biased;
            _ = async { phase.wait_for(|phase| *phase == RoundPhase::Discarded).await.is_ok() } => None,
            outcome = ROUND.scope(self.0.clone(), work) => Some(outcome),
        }
    }
}

impl Job {
    /// Runs a loop whose state is durable. `step` receives the number of the round, counted from 0, and the state. It
    /// returns [`ControlFlow::Continue`] with the next state, or [`ControlFlow::Break`] with the loop's result.
    ///
    /// Every process runs the loop, and all continue with the same state: the first one that any of them produces. A
    /// replacement joins at the current round, and a process that falls two rounds behind skips ahead, which drops the
    /// future of its current step. Do not assume that a process runs `step` for every round. The first `initial` is
    /// stored too, so it may be random. To start again from another one, call [`Job::revise`] before the loop. If the
    /// loop [declares parameters](Job::with_parameters), `initial` is one of them instead.
    ///
    /// Stages that `step` starts belong to the round. Their results and stored values are deleted after the following
    /// round or when the loop ends, so disk use does not grow. A stored value is kept for as long as the state or the
    /// loop's result has its [handle](crate::job::Stored), directly or within another stored value. Start stages in the
    /// step's own future, not in another tokio task: a process that has skipped rounds cannot identify such a stage,
    /// and gets an error. The log warns of it. If that tokio task is older than the loop, the stage is detected only if
    /// the step does nothing but wait for it.
    ///
    /// If `step` calls actors, its later stages start, and its state is committed, only after the effects of those
    /// calls are durable. If a failure may have rolled them back, the step's future is dropped and `step` is called
    /// again for the same round.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{self, Job};
    /// # use standin::testing::Cluster;
    /// use std::ops::ControlFlow::{Break, Continue};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, job::kinds).await?;
    /// # let job = Job::on(cluster.peer(0).clone()).await?;
    /// let job = &job;
    /// let total = job.iterate("grow", 1_u64, |round, total| async move {
    ///     let total: u64 = job.map(1..=2_u64, move |n| n * total).await?.iter().sum();
    ///     Ok(if round < 3 { Continue(total) } else { Break(total) })
    /// });
    /// assert_eq!(total.await?, 81);
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the error that `step` returned, [`JobError::Codec`] if a state cannot be encoded, or another error if
    /// this process has left the job.
    pub async fn iterate<S, R, F>(
        &self,
        name: &str,
        initial: S,
        step: impl FnMut(u64, S) -> F,
    ) -> Result<R, JobError>
    where
        S: Serialize + DeserializeOwned,
        R: Serialize + DeserializeOwned,
        F: Future<Output = Result<ControlFlow<R, S>, JobError>>,
    {
        self.run_loop(name, initial, step, true).await
    }

    /// If the last rounds leave data, the result is stored again in the final round, which discards them.
    async fn run_loop<S, R, F>(
        &self,
        name: &str,
        initial: S,
        mut step: impl FnMut(u64, S) -> F,
        leaves_data: bool,
    ) -> Result<R, JobError>
    where
        S: Serialize + DeserializeOwned,
        R: Serialize + DeserializeOwned,
        F: Future<Output = Result<ControlFlow<R, S>, JobError>>,
    {
        let mut name = self.named(name)?;
        if let Some(parameters) = self.parameters.as_deref().cloned() {
            let parameters = if leaves_data { parameters.for_loop(&initial) } else { parameters };
            self.declare_loop(&mut name, parameters).await?;
        }
        name.0.mark_loop(false);
        let initial = Arc::new(codec::encode_verified(RoundOutcome::<S, R>::Ok(initial))?);
        // Round 0 only stores the initial state, which may differ between processes.
        let (mut round, mut outcome) = self.join_loop(&name, &initial).await?;
        let (mut losses, mut failures) = (0, 0);
        loop {
            let state = match codec::decode::<RoundOutcome<S, R>>(&outcome)
                .map_err(|e| with_remedy(&format!("the state of loop {:?}", name.0.title), e))?
            {
                RoundOutcome::Ok(state) => state,
                RoundOutcome::Final(result)
                    if round != FINAL_ROUND && self.inner.stages.outcome.get().is_none() =>
                {
                    let (_, handles) = collect_handles(|| codec::encode_unchecked(&result));
                    let last = OpenRound(name.0.round(FINAL_ROUND)?);
                    self.agree(&name, &last, Some(Arc::new(outcome)), handles).await?;
                    drop(last);
                    return self.end_loop(&name, FINAL_ROUND, None).await.map(|()| result);
                }
                RoundOutcome::Err(result) | RoundOutcome::Final(result) => {
                    return self.end_loop(&name, round, None).await.map(|()| result);
                }
            };
            let next = OpenRound(name.0.round(round + 1)?);
            let stepped = self.with_durable_calls(losses, Box::pin(async { step(round, state).await }));
            name.0.mark_loop(true);
            let in_step = next.0.enter_step();
            let flow = next.run(stepped).await;
            drop(in_step);
            name.0.end_step(matches!(flow, Some(Ok(_))));
            let flow = match flow.transpose() {
                Ok(flow) => flow,
                Err(lost) => {
                    self.host().check_usable().map_err(|error| self.why(error))?;
                    failures += u32::from(lost.counts_as_failure(&mut losses));
                    let name = &name.0.title;
                    if failures >= TASK_ATTEMPTS {
                        let why = format!("round {round} of loop {name:?} failed {losses} times: {lost}");
                        let error = JobError::Stage(why);
                        self.note_failure(&error);
                        return Err(error);
                    }
                    crate::warn!(
                        name, round, why = %lost,
                        advice = "fix the actor's handler after a panic; the loop fails if the step causes \
                         three panics in one round",
                        "a loop's step runs again because its calls may have been rolled back"
                    );
                    continue;
                }
            };
            losses = 0;
            failures = 0;
            let (proposed, handles) = collect_handles(|| {
                let has_final_round = leaves_data && self.host().has_declared_stages();
                flow.map(|flow| {
                    codec::encode_verified(match flow? {
                        ControlFlow::Continue(state) => RoundOutcome::Ok(state),
                        ControlFlow::Break(result) if has_final_round => RoundOutcome::Final(result),
                        ControlFlow::Break(result) => RoundOutcome::Err(result),
                    })
                })
            });
            let agreed = match proposed {
                Some(Ok(proposed)) => {
                    next.0.pass_on_last_errors();
                    self.agree(&name, &next, Some(Arc::new(proposed)), handles).await?
                }
                // A step also fails if it fetches a value of a round that was discarded meanwhile.
                Some(Err(error)) if self.end_failed_step(&name, round, &next).await => return Err(error),
                _ => None,
            };
            drop(next);
            (round, outcome) = match agreed {
                Some(agreed) => (round + 1, agreed),
                None => self.join_loop(&name, &initial).await?,
            };
        }
    }

    /// Runs stages whose results are needed only to compute one result, and then deletes their data.
    ///
    /// The results and stored values of the stages that `body` starts are deleted when it has returned. Only the stored
    /// values whose [handles](crate::job::Stored) are in its result are kept, also if a handle is within another stored
    /// value. A task's values are deleted in parts of 4 MiB, so a handle also keeps the other bytes of its parts.
    ///
    /// A scope is a [loop](Job::iterate) with a single step, and has the same rules. All processes continue with the
    /// first result that any of them produces. A replacement skips a finished scope, and a slow process stops in the
    /// middle of `body`, so do not rely on its side effects.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{self, Job};
    /// # use standin::testing::Cluster;
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, job::kinds).await?;
    /// # let job = Job::on(cluster.peer(0).clone()).await?;
    /// let total = job.scope("total", || async {
    ///     let blocks = job.run("fill", 1..=3_u64, |&n, task| Ok(task.store(&vec![n; 1000])?)).await?;
    ///     let sums = job.run("sum", blocks, |block, task| Ok(task.read(block)?.iter().sum::<u64>())).await?;
    ///     Ok(sums.iter().sum::<u64>())
    /// });
    /// assert_eq!(total.await?, 6000);
    /// # cluster.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`Job::iterate`]. After an error, nothing is deleted.
    pub async fn scope<R, F>(&self, name: &str, mut body: impl FnMut() -> F) -> Result<R, JobError>
    where
        R: Serialize + DeserializeOwned,
        F: Future<Output = Result<R, JobError>>,
    {
        /// A round is discarded when the second one after it starts. The scheduler counts rounds from 1.
        const LAST_ROUND: u64 = IMPLIED_ROUND - 1;
        let step = |round, state: Option<R>| {
            let result = state.ok_or_else(&mut body);
            async move {
                Ok(match result {
                    Err(work) => {
                        let result = work.await?;
                        let has_handles = !self.host().keeps_values_on_disk()
                            && !collect_handles(|| codec::encode(&result)).1.is_empty();
                        if has_handles {
                            self.until_handles_are_followed(name).await;
                        }
                        ControlFlow::Continue(Some(result))
                    }
                    Ok(result) if round < LAST_ROUND => ControlFlow::Continue(Some(result)),
                    Ok(result) => ControlFlow::Break(result),
                })
            }
        };
        self.run_loop(name, None, step, false).await
    }

    /// Gives a loop the key of an earlier one with the same parameters, or a new one. To the rules of reuse, a loop is
    /// a stage with one task, whose result is that key.
    fn declare_loop<'a>(
        &'a self,
        name: &'a mut InProgress,
        parameters: Parameters,
    ) -> BoxFuture<'a, Result<(), JobError>> {
        let open = async move {
            let (inputs, digest) = StageInputs::new(vec![()], None);
            let body = TaskBody::Blocking(Box::new(|_| Ok(vec![])));
            let mut plan = StagePlan::new(self, name, Arc::new(inputs), digest?, body);
            plan.accepts.clone_from(&self.state_check);
            plan.parameters = Some(parameters);
            name.0.scope.check_no_error_skipped()?;
            name.0.scope.admit_stage(&name.0.claim.name, 0, &plan.digest)?;
            let declared = plan.declare(self, name, true).await?;
            let stage = ActiveStage::new(self, plan, declared, false)?;
            if let Some(declared) = &stage.declared {
                let inheritance =
                    reuse::open(&stage, declared).await.map_err(|error| self.explain(error))?.inheritance;
                inheritance.results.first().and(inheritance.origins.first()).inspect(|key| name.rekey(key));
            }
            Ok(())
        };
        async move { self.inner.stages.turns.enter_first().awaiting(open).await }.boxed()
    }

    /// Below log level 7, the scheduler may run in a release that deletes the values of a scope's result.
    async fn until_handles_are_followed(&self, scope: &str) {
        let wait = self.host().track_wait();
        wait.set(WaitCause::new(
            BlockerKind::Program,
            format!("the upgrade to be finalized, because scope {scope:?} returns stored values"),
            "Upgrade all machines, and run `standin upgrade finalize`.",
        ));
        self.host().until_values_on_disk().await;
    }

    /// Runs a step, and waits until the effects of its plain calls are durable.
    async fn with_durable_calls<T>(
        &self,
        earlier_losses: u32,
        step: impl Future<Output = Result<T, JobError>>,
    ) -> Result<Result<T, JobError>, LostCalls> {
        let calls = self.host().open_call_scope();
        let note_loss = |lost: &LostCalls| calls.escalate_repeated_move(lost, earlier_losses + 1);
        let flow = tokio::select! {
            biased;
            lost = calls.until_loss() => {
                note_loss(&lost);
                return Err(lost);
            }
            flow = calls.run(step) => flow,
        };
        // An error that a lost call may have caused does not end the loop.
        if flow.is_ok() || calls.loss().is_some() {
            calls.confirm().await.inspect_err(note_loss)?;
        }
        Ok(flow)
    }

    /// Holds back a loop's end like that of a stage, so that concurrent branches continue alike in all processes.
    /// It ends in the turn of its last outcome, unless a `later_stage` has returned to a step that then failed.
    fn end_loop<'a>(
        &'a self,
        name: &'a InProgress,
        last_round: u64,
        later_stage: Option<String>,
    ) -> BoxFuture<'a, Result<(), JobError>> {
        async move {
            let key = later_stage.unwrap_or(name.0.outcome(name.0.round(last_round)?).0.key.clone());
            let turn = self.inner.stages.turns.enter(&key);
            let in_turn = async {
                name.0.await_branches(self.peer(), Instant::now()).await?;
                turn.wait(self.peer(), None).await?;
                name.0.note_return();
                *lock(&name.0.scope.last_turn) = Some(key);
                Ok::<(), JobError>(())
            };
            turn.awaiting(in_turn).await.map_err(|error| self.explain(error))
        }
        .boxed()
    }

    async fn current_round(&self, name: &InProgress) -> Result<u64, JobError> {
        let (turn, question) = (self.inner.stages.turns.enter_first(), CurrentRound(name.0.key.clone()));
        turn.awaiting(ask(self.peer(), &question)).await.map_err(|error| self.explain(error.into()))
    }

    /// Ends the loop after the error of a step. Returns false instead if other processes have completed that step.
    fn end_failed_step<'a>(
        &'a self,
        name: &'a InProgress,
        last_round: u64,
        step: &'a OpenRound,
    ) -> BoxFuture<'a, bool> {
        async move {
            // The program does not have the step's error yet, so a stage of another branch must not make it final.
            let (failed, prefix) = (&self.inner.stages.failed, format!("{}@", name.0.key));
            let withheld = Vec::from_iter(lock(failed).extract_if(.., |key| key.starts_with(&prefix)));
            let is_behind = self.current_round(name).await.map(|current| current > last_round + 1).ok();
            if is_behind == Some(false) && self.ended_by().is_none() {
                let later_stage = lock(&step.0.last_turn).take();
                // This fails only if the process has left the job. The step's error is more informative.
                drop(self.end_loop(name, last_round, later_stage).await);
            }
            lock(failed).extend(withheld);
            is_behind != Some(true)
        }
        .boxed()
    }

    /// Whether a round has an outcome. A failure of the scheduler may still undo that.
    async fn has_outcome(&self, name: &InProgress, round: u64) -> Result<bool, JobError> {
        let key = name.0.outcome(name.0.round(round)?).0.key.clone();
        Ok(standing(self.peer(), &key).await.map_err(|error| self.explain(error))?.position().is_some())
    }

    /// Returns the newest round that is known to be complete, and its outcome.
    fn join_loop<'a>(
        &'a self,
        name: &'a InProgress,
        initial: &'a Arc<Vec<u8>>,
    ) -> BoxFuture<'a, Result<(u64, Vec<u8>), JobError>> {
        async move {
            let since = SpawnMark::now();
            loop {
                let current = self.current_round(name).await?;
                // No round follows the last one. Its step must not run again, long after later stages have run.
                let is_complete = current > 0 && {
                    let turn = self.inner.stages.turns.enter_first();
                    turn.awaiting(self.has_outcome(name, current)).await?
                };
                if current == FINAL_ROUND && !is_complete {
                    // A failure of the scheduler has undone that round, and no other one precedes it directly.
                    sleep(self.host().timing().heartbeat).await;
                    continue;
                }
                let round = if is_complete { current } else { current.saturating_sub(1) };
                let proposal = (round == 0).then(|| initial.clone());
                let open = OpenRound(name.0.round(round)?);
                let is_undone = async {
                    sleep(OUTCOME_CHECK_INTERVAL).await;
                    while self.has_outcome(name, round).await? {
                        sleep(OUTCOME_CHECK_INTERVAL).await;
                    }
                    Ok(None)
                };
                let outcome = tokio::select! {
                    biased;
                    outcome = self.agree(name, &open, proposal, vec![]) => outcome,
                    nothing = is_undone, if is_complete => nothing,
                };
                if let Some(outcome) = outcome? {
                    name.0.await_spawned_stages(since).await;
                    return Ok((round, outcome));
                }
            }
        }
        .boxed()
    }

    /// Returns the outcome of a round, or nothing if it was discarded. The first proposal becomes the outcome, and
    /// the values of the `handles` in it are kept.
    fn agree<'a>(
        &'a self,
        name: &'a InProgress,
        round: &'a OpenRound,
        proposal: Option<Arc<Vec<u8>>>,
        mut handles: Vec<ValueRef>,
    ) -> BoxFuture<'a, Result<Option<Vec<u8>>, JobError>> {
        async move {
            let concurrency = usize::from(proposal.is_some());
            // This round is discarded only after the next one has stored its own reference list.
            handles.retain(|handle| !handle.key.starts_with(round.0.prefix()));
            let propose = move |attempt: &Arc<TaskAttempt>| {
                lock(&attempt.data).references.add(&attempt.key("stored"), 0, &handles);
                Ok(proposal.as_deref().cloned().unwrap_or_default())
            };
            let stage =
                self.single(Ok(name.0.outcome(round.0.clone())), Box::new(propose)).concurrency(concurrency);
            let outcome = round.run(stage.into_only_result()).await.transpose()?;
            Ok(outcome.inspect(|_| name.0.scope.resolve_skipped_errors(&name.0.key)))
        }
        .boxed()
    }
}
