//! Exchanges one stage's tasks with the scheduler. `state_machine` decides, and this adapter carries that out.

mod nearby;

use standin_core::runner as state_machine;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use self::nearby::NearbyTasks;
use self::state_machine::StageRunner;
pub(super) use self::state_machine::events::{
    AttemptId, AttemptUpdate, LaneLoad, ProcessLoad, RunningAttempt,
};
use self::state_machine::events::{PendingOutcome, RunnerEffect, RunnerInput};
use crate::clock::Mono;
use crate::job::scheduler::TICK;
use crate::job::scheduler::messages::AwaitTasks;
use crate::job::scheduler_actor::ask;
use crate::job::tasks::lanes::{AttemptEnd, EndedAttempt, TaskLanes};
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::publish::{self, AttemptUpdates};
use crate::job::tasks::saves::{self, SaveSchedule};
use crate::job::{JobError, values};

/// How long a process tries to flush progress and return its tasks when it leaves a stage, in addition to a long
/// grace period.
const CLOSE_DEADLINE: Duration = Duration::from_secs(15);

type RunnerInputs = Vec<RunnerInput<EndedAttempt>>;

struct RunnerAdapter {
    stage: Arc<ActiveStage>,
    lanes: Arc<TaskLanes>,
    runner: StageRunner<EndedAttempt>,
    saves: Arc<SaveSchedule>,
    nearby: NearbyTasks,
    in_flight: FuturesUnordered<BoxFuture<'static, Result<RunnerInputs, JobError>>>,
}

/// Runs tasks until `dropped` completes or the peer leaves. `changed` signals new inputs.
pub(super) async fn run(
    stage: Arc<ActiveStage>,
    changed: Arc<Notify>,
    dropped: oneshot::Receiver<()>,
) -> Result<(), JobError> {
    let host = stage.peer.job_host();
    let mut departure = host.delay_departure();
    let lanes = TaskLanes::new(stage.clone(), changed);
    let runner = StageRunner::new(lanes.concurrency, stage.memory.had_short_tasks(stage.plan.family()));
    let mut adapter = RunnerAdapter {
        stage: stage.clone(),
        lanes,
        runner,
        saves: Arc::default(),
        nearby: NearbyTasks::default(),
        in_flight: FuturesUnordered::new(),
    };
    let work = async {
        // Tasks must not see an actor without the effects of the calls that their loop's step has made before.
        if let Some(calls) = &stage.plan.step_calls
            && calls.confirm().await.is_err()
        {
            // The step is about to be dropped and repeated.
            std::future::pending::<()>().await;
        }
        adapter.work().await
    };
    let outcome = tokio::select! {
        biased;
        _ = dropped => Ok(()),
        () = departure.announced() => Ok(()),
        () = host.stopped() => Ok(()),
        outcome = work => outcome,
    };
    adapter.feed([if outcome.is_err() || host.is_stopped() {
        RunnerInput::Abort
    } else {
        RunnerInput::Close
    }]);
    let expired = async {
        sleep(CLOSE_DEADLINE).await;
        // Read only now, because a signal reaches the runner before the departure has started.
        sleep(stage.grace().extension()).await;
    };
    tokio::select! {
        biased;
        _ = adapter.work() => {}
        () = expired => {}
    }
    outcome
}

impl Drop for RunnerAdapter {
    /// The runtime may end while threads still run tasks.
    fn drop(&mut self) {
        self.lanes.cancel_all();
    }
}

impl RunnerAdapter {
    fn now(&self) -> Mono {
        self.stage.peer.job_host().now()
    }

    /// Returns when the runner is closed and all lanes have ended.
    async fn work(&mut self) -> Result<(), JobError> {
        let changed = self.lanes.changed.clone();
        loop {
            let (checked_at, deadline) = (self.now(), self.lanes.enforce_deadlines(self.runner.is_closing()));
            self.feed([RunnerInput::CheckQueue(self.lanes.load())]);
            self.lanes.fill(self.runner.awaits_lane());
            if self.runner.is_closed() {
                self.in_flight.clear();
                if self.lanes.load().busy == 0 {
                    return Ok(());
                }
            } else {
                self.exchange()?;
                if self.runner.is_closed() {
                    continue;
                }
            }
            let now = self.now();
            let wake_at = deadline.into_iter().fold(self.runner.next_check(checked_at, now), Mono::min);
            tokio::select! {
                biased;
                Some(inputs) = self.in_flight.next() => self.feed(inputs?),
                () = changed.notified() => {}
                () = sleep(wake_at.since(now)) => {}
            }
        }
    }

    /// Collects what the lanes have produced, and lets the runner publish and report it.
    fn exchange(&mut self) -> Result<(), JobError> {
        let (now, mut inputs, mut table) = (self.now(), vec![], self.lanes.table());
        for (attempt, progress) in self.saves.take_due(table.running(), now) {
            let (id, saved) = (attempt.id(), saves::store(attempt, progress, Some(self.saves.clone())));
            inputs.push(RunnerInput::SaveStarted(id));
            self.start(saved.map_ok(move |updates| followed_by(updates, RunnerInput::SaveEnded(id))));
        }
        for ended in table.ended.drain(..) {
            inputs.push(RunnerInput::Ended {
                took: ended.took,
                is_success: matches!(ended.end, AttemptEnd::Done(_)),
            });
            if publish::depends_on_calls(&ended) {
                self.start(
                    publish::confirm_calls(self.stage.clone(), ended).map(|ended| Ok(vec![confirmed(ended)])),
                );
            } else {
                inputs.push(confirmed(ended));
            }
        }
        drop(table);
        self.feed(inputs);
        self.feed([RunnerInput::CheckOutcomes { is_leaving: self.stage.peer.job_host().is_leaving() }]);
        // Completes whatever needs no network, so that it joins the next report.
        while let Some(inputs) = self.in_flight.next().now_or_never().flatten() {
            self.feed(inputs?);
            self.lanes.changed.notify_one();
        }
        if self.runner.can_report() {
            self.feed([RunnerInput::CheckReport(self.lanes.process_load())]);
        }
        Ok(())
    }

    fn start(&self, operation: impl Future<Output = Result<RunnerInputs, JobError>> + Send + 'static) {
        self.in_flight.push(operation.boxed());
    }

    fn feed(&mut self, inputs: impl IntoIterator<Item = RunnerInput<EndedAttempt>>) {
        let now = self.now();
        for input in inputs {
            self.runner.step(now, input).into_iter().for_each(|effect| self.perform(effect));
        }
    }

    fn perform(&mut self, effect: RunnerEffect<EndedAttempt>) {
        let stage = self.stage.clone();
        match effect {
            RunnerEffect::Report(report) => {
                let mut spec = stage.spec();
                spec.extension.is_closing = self.runner.is_closing();
                spec.extension.is_stuck = !report.demand.is_able && self.lanes.concurrency > 0;
                if report.demand.idle > 0 && stage.peer.job_host().has_declared_stages() {
                    spec.extension.nearby = self.nearby.next_tasks(&stage);
                }
                spec.extension.fractions = self.lanes.fractions();
                if !stage.plan.needs.is_empty() {
                    spec.extension.hung = self.lanes.share.abandoned().into_iter().collect();
                }
                let sync = report.into_message(spec);
                self.start(async move {
                    let orders = ask(&stage.peer, &sync).await?;
                    if orders.is_none() {
                        sleep(TICK).await;
                    }
                    Ok(vec![RunnerInput::Replied(orders)])
                });
            }
            RunnerEffect::AwaitTasks => self.start(async move {
                let wait = AwaitTasks { key: stage.plan.name.key.clone(), process: stage.worker.incarnation };
                ask(&stage.peer, &wait).await?;
                Ok(vec![RunnerInput::TasksAvailable])
            }),
            RunnerEffect::Reassign { revoked, assigned, grant } => {
                assigned.iter().for_each(|assignment| self.nearby.note_assigned(assignment.task));
                self.lanes.reassign(&revoked, assigned, grant)
            }
            RunnerEffect::TrimQueue { keep } => {
                self.feed([RunnerInput::Dequeued(self.lanes.trim_queue(keep))])
            }
            RunnerEffect::Publish { mut attempts, are_void } => {
                if are_void {
                    attempts.iter_mut().for_each(|ended| ended.end = AttemptEnd::Stopped);
                }
                let (lanes, bytes) =
                    (self.lanes.clone(), attempts.iter().map(|ended| ended.bytes).sum::<usize>());
                let unsaved: Duration = attempts.iter().map(|ended| ended.unsaved).sum();
                self.start(publish::ended(stage, attempts).map_ok(move |updates| {
                    let mut table = lanes.table();
                    table.pending_bytes -= bytes;
                    table.pending_time -= unsaved;
                    followed_by(updates, RunnerInput::Published)
                }));
            }
            RunnerEffect::Delete(value) => {
                let peer = stage.peer.clone();
                stage.peer.job_host().spawn(async move { drop(values::delete(&peer, &[value]).await) });
            }
            RunnerEffect::NoteShortTasks(are_short) => {
                stage.memory.note_short_tasks(stage.plan.family(), are_short)
            }
            RunnerEffect::NoteOpenStage => stage.memory.has_joined_open_stage.store(true, Ordering::Relaxed),
        }
    }
}

fn confirmed(ended: EndedAttempt) -> RunnerInput<EndedAttempt> {
    RunnerInput::Confirmed(PendingOutcome {
        id: ended.attempt.id(),
        settles_at: ended.settles_at(),
        attempt: ended,
    })
}

fn followed_by(updates: AttemptUpdates, last: RunnerInput<EndedAttempt>) -> RunnerInputs {
    updates
        .into_iter()
        .map(|(attempt, update)| RunnerInput::Updated(attempt.id(), update))
        .chain([last])
        .collect()
}
