//! How one process fails a job, and how it learns that another process has.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::sync::atomic::Ordering;
use tokio::time::sleep;

use crate::actor::{Context, Handler, Message};
use crate::error::Reason;
use crate::job::runs::ENDED_RUN;
use crate::job::scheduler::messages::ConfirmFailures;
use crate::job::scheduler_actor::{self, SchedulerActor, ask};
use crate::job::tasks::OUTDATED_FAILURE;
use crate::job::verdict::{CheckFailure, ProcessStance, RunVerdict};
use crate::job::{Job, JobError};
use crate::limits::JOB_POLL;
use crate::util::lock::lock;

/// A longer description of a failure is truncated.
const MAX_FAILURE_BYTES: usize = 8 * 1024;

/// For how many leases a process whose program has ended waits for the others to vote.
#[cfg(any(feature = "job", feature = "testing"))]
pub(crate) const VOTE_LEASES: u32 = 10;

fn truncated(mut why: String) -> String {
    why.truncate(why.floor_char_boundary(MAX_FAILURE_BYTES));
    why
}

fn outdated(action: &str) -> JobError {
    JobError::Stage(format!("this process cannot {action} the job, because {OUTDATED_FAILURE}"))
}

/// Asks what [`ConfirmFailures`] does, without making the failures final.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AreFailuresCurrent(pub(super) ConfirmFailures);

impl Message for AreFailuresCurrent {
    const NAME: &'static str = "are-current";
    type Reply = bool;
    const READS: bool = true;
}

impl Handler<AreFailuresCurrent> for SchedulerActor {
    async fn read(&self, AreFailuresCurrent(received): AreFailuresCurrent, _: &Context<Self>) -> bool {
        !self.scheduler.is_from_ended_run(received.process, &received.handled)
    }
}

impl Job {
    /// Fails the job on every machine, and returns the error for `main` to return. Every process leaves the cluster
    /// gracefully, and its pending job calls return [`JobError::Failed`] with `why`. Starting the job again on its data
    /// directories clears the failure.
    ///
    /// The first outcome of a job is final: if the job already has a result, only this process fails, after waiting
    /// like [`Job::result`]. To propagate a task's failure, use `?`; you do not need this method. While a process with
    /// a higher program number takes part, this method waits for that program to finish or fail the job.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{Job, JobError};
    /// async fn total(job: Job, prices: Vec<i64>) -> Result<i64, JobError> {
    ///     if prices.is_empty() {
    ///         return Err(job.fail("the input has no prices").await);
    ///     }
    ///     job.finish(prices.iter().sum()).await
    /// }
    /// ```
    pub async fn fail(&self, why: impl Display) -> JobError {
        if self.were_failures_retried().await || matches!(self.has_run_ended().await, Ok(true)) {
            return outdated("fail");
        }
        let why = truncated(format!("{why} (reported by {})", self.peer().node_id()));
        match self.propose(ProcessStance::Fails(why.clone())).await.map(RunVerdict::failure) {
            Ok(Some(first)) => self.end_failed(first).await,
            Err(error) if !self.is_finished() => error,
            Ok(None) | Err(_) => self.end_with(None).await.err().unwrap_or(JobError::Failed(why)),
        }
    }

    /// Records that the program has received a permanent failure. This has no effect unless the program then ends
    /// without a result.
    pub(super) fn note_failure(&self, error: &JobError) {
        *lock(&self.inner.end.failure) = Some(truncated(error.to_string()));
    }

    fn received_failures(&self) -> Option<ConfirmFailures> {
        let handled = Vec::from_iter(lock(&self.inner.stages.failed).iter().cloned());
        let process = self.host().incarnation().filter(|_| !handled.is_empty())?;
        Some(ConfirmFailures { process, program: self.host().program(), handled })
    }

    /// Whether the other processes were restarted, and retried its failed tasks, while this one was frozen or cut off.
    fn were_failures_retried(&self) -> BoxFuture<'_, bool> {
        async move {
            let (Some(received), Ok(scheduler)) = (self.received_failures(), scheduler_actor::name()) else {
                return false;
            };
            let host = self.host();
            while !host.holds_lease() && host.is_usable() {
                sleep(host.timing().heartbeat).await;
            }
            // The scheduler does not answer if its host's program has ended too, or runs an earlier release.
            self.peer().ask_within(&scheduler, AreFailuresCurrent(received), host.lease()).await == Ok(false)
        }
        .boxed()
    }

    /// Makes the failures final on which the program's result may depend, unless they have been retried meanwhile.
    pub(super) async fn confirm_failures(&self) -> Result<(), JobError> {
        if self.has_run_ended().await? {
            self.inner.stages.is_outdated.store(true, Ordering::Release);
            return Err(JobError::Stage(format!("this process cannot finish the job, because {ENDED_RUN}")));
        }
        let Some(received) = self.received_failures() else { return Ok(()) };
        match ask(self.peer(), &received).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                self.inner.stages.is_outdated.store(true, Ordering::Release);
                Err(outdated("finish"))
            }
            // The scheduler runs on an earlier release.
            Err(error) if matches!(error.reason, Reason::NotHandled(_)) => Ok(()),
            Err(error) => Err(self.why(error)),
        }
    }

    /// Called when the program has ended. If it had received a failure or needs a dead actor, votes to fail the job
    /// and waits `leases` lease durations for a majority. If the job has failed, returns when this process has left.
    #[cfg(any(feature = "job", feature = "testing"))]
    pub(crate) async fn quit(&self, leases: u32) {
        // Processes that wait for the result would support a vote for a failure that has been retried.
        let is_outdated = self.inner.stages.is_outdated.load(Ordering::Acquire);
        let noted = lock(&self.inner.end.failure).take().filter(|_| !is_outdated);
        // Supervisors restart such processes at different times, so their votes need the full time to overlap.
        let dead_actor = self.host().unrepaired_actor().await.map(|why| (why, VOTE_LEASES));
        let failure = match (self.ended_by(), noted.map(|why| (why, leases)).or(dead_actor)) {
            (Some(JobError::Failed(why)), _) => Some(why),
            (None, Some((why, leases))) if !self.is_finished() => {
                let wait = self.host().lease() * leases;
                tokio::time::timeout(wait + self.leave_deadline(), self.vote(why, wait)).await.ok().flatten()
            }
            _ => None,
        };
        if let Some(why) = failure {
            self.end_failed(why).await;
        }
    }

    /// Returns the job's failure, unless there is none `wait` after the vote was first counted.
    #[cfg(any(feature = "job", feature = "testing"))]
    async fn vote(&self, why: String, wait: std::time::Duration) -> Option<String> {
        if self.were_failures_retried().await {
            return None;
        }
        let (mut counted, mut pause) = (None, JOB_POLL.0);
        loop {
            match self.declare(ProcessStance::Quits(why.clone())).await.ok()? {
                RunVerdict::Running(_)
                    if counted.get_or_insert_with(tokio::time::Instant::now).elapsed() < wait => {}
                verdict => return verdict.failure(),
            }
            sleep(pause).await;
            pause = (pause * 2).min(JOB_POLL.1);
        }
    }

    /// Leaves the cluster once the job has failed or a revised program has finished it, whatever the program is doing.
    pub(super) async fn watch_for_failure(self) {
        let Ok(name) = self.ending() else { return };
        let why = loop {
            sleep(JOB_POLL.1).await;
            match self.peer().ask(&name, CheckFailure(self.run_number())).await {
                Ok((Some(why), _)) => break why,
                Ok((None, Some(finished_by))) => self.leave_if_superseded(finished_by).await,
                Err(_) if !self.host().is_usable() => return,
                Ok((None, None)) | Err(_) => {}
            }
        };
        // A read can return a failure that is not durable yet.
        if let Ok(Some(why)) = self.propose(ProcessStance::Fails(why)).await.map(RunVerdict::failure) {
            self.end_failed(why).await;
        }
    }

    /// Waits until every process knows of the job's failure, and leaves.
    pub(super) fn end_failed(&self, why: String) -> BoxFuture<'_, JobError> {
        async move {
            let error = JobError::Failed(why.clone());
            if self.inner.end.cause.set(error.clone()).is_ok() {
                crate::error!(node = %self.peer().node_id(), %why, "the job has failed");
            }
            self.leave_together(Some(why)).await;
            error
        }
        .boxed()
    }
}
