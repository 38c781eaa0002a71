//! Jobs whose program changes while they run: revised stages, and which version decides the outcome.
//!
//! `Job::revise` adds a digest to the keys of all later stages, so the scheduler needs no rule for revisions.

use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task;

use crate::job::verdict::{ProcessStance, RunVerdict};
use crate::job::{Job, JobError};
use crate::task::SpawnMark;
use crate::util::lock::lock;

/// The version of the program that a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProgramVersion {
    pub(super) program: u64,
    /// A digest of its calls of [`Job::revise`] so far, or 0 if there were none.
    pub(super) revisions: u64,
}

/// Detects a branch that awaits a stage during a call of [`Job::revise`], or that was spawned before the call and
/// starts a stage after it. The keys of all later stages then depend on timing, because the stored format derives them
/// from the number of earlier stages.
#[derive(Default)]
pub(super) struct RevisionRace {
    /// The time of the last call, until the warning is logged.
    mark: Option<SpawnMark>,
    reviser: Option<task::Id>,
}

impl RevisionRace {
    pub(super) fn note_revision(&mut self, has_branch: bool) {
        if has_branch {
            warn_of_branch(None);
        }
        self.mark = (!has_branch && Handle::try_current().is_ok()).then(SpawnMark::now);
        self.reviser = task::try_id();
    }

    pub(super) fn note_start(&mut self, stage: &str) {
        let is_branch = task::try_id().is_some_and(|caller| Some(caller) != self.reviser);
        if self.mark.take_if(|mark| is_branch && !mark.precedes_caller()).is_some() {
            warn_of_branch(Some(stage));
        }
    }
}

fn warn_of_branch(stage: Option<&str>) {
    crate::warn!(
        stage,
        advice = "call `revise` before you start that branch or after awaiting it, and drop any stream of \
         results first",
        "a branch was still running when the job was revised; a new process may repeat all later stages"
    );
}

impl Job {
    /// Invalidates the stages and loops that the program starts after this call, so that they run from scratch. They
    /// share no results or saved progress with a program that lacks the call or passes another number. Earlier stages
    /// are reused.
    ///
    /// Add a call before the first stage whose stored results a change has made invalid, and raise the number after
    /// each further change. Keep the call in later versions. The number 0 has no effect. Call this method from the
    /// program's main flow, after awaiting all other branches.
    ///
    /// To roll the change out while the job runs, also raise the [program number](crate::Builder::program). Older
    /// processes then cannot finish the job while a newer one is up. Their results are kept for a rollback, unless you
    /// [drop them](Job::drop_superseded).
    ///
    /// - An older process does end the job if all newer ones wait in [`Job::result`] and have made the same calls of
    ///   this method, or if it finishes before a newer one has joined. An actor that finishes the job never waits.
    /// - An older process that is still working when a program with other revisions finishes leaves with
    ///   [`JobError::Superseded`]. One that propagates a task's failure leaves, and the job continues.
    /// - If a newer program retries a task whose failure an older process has handled, the next stage of that process
    ///   returns an error, unless the task has failed again. Restart the process.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use standin::job::{Job, JobError};
    /// # async fn total(job: Job) -> Result<u64, JobError> {
    /// let prices = job.map(1..=10_u64, |n| n * 100).await?;
    /// job.revise(1)?; // the tax rate was wrong
    /// let taxes = job.map(prices, |price| price / 5).await?;
    /// job.finish(taxes.iter().sum()).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns [`JobError::Stage`] if this method is called in a task, or in a step of [`Job::iterate`]. A loop's state
    /// depends on all its rounds, so revise the whole loop.
    pub fn revise(&self, revision: u64) -> Result<(), JobError> {
        self.inner.scope.revise(revision).inspect_err(|error| self.note_failure(error))?;
        self.record_revision();
        Ok(())
    }

    pub(super) fn version(&self) -> ProgramVersion {
        ProgramVersion { program: self.host().program(), revisions: self.inner.scope.revisions() }
    }

    /// Warns if another version has proposed the job's result, or has contributed to this process's stages.
    pub(super) fn announce_versions(&self, finished_by: Option<ProgramVersion>) {
        let (node, own) = (self.peer().node_id(), self.version());
        let programs = lock(&self.inner.stages.programs).to_vec();
        let by = finished_by.unwrap_or(own);
        if by != own || programs.iter().any(|program| *program != own.program) {
            crate::warn!(
                %node,
                own = own.program,
                finished_by = by.program,
                same_revision = by.revisions == own.revisions,
                ?programs,
                advice = "the result is final; if this is not intended, run the job again with empty data \
                 directories",
                "other program versions have contributed to the job's result"
            );
        }
    }

    /// Leaves if a newer program has finished the job with other stages than those that this process is working on.
    /// The other processes would otherwise wait for that work.
    pub(super) async fn leave_if_superseded(&self, finished_by: ProgramVersion) {
        let (own, end) = (self.version(), &self.inner.end);
        let is_outdated = finished_by.program > own.program && finished_by.revisions != own.revisions;
        if !is_outdated || self.is_at_end() {
            return;
        }
        // A read can return a result that is not durable yet.
        let verdict = self.declare(ProcessStance::Waits { has_handled_failure: true }).await;
        if matches!(verdict, Ok(RunVerdict::Finished(_, by)) if by == Some(finished_by)) {
            drop(end.cause.set(JobError::Superseded { program: finished_by.program }));
            // The others stop waiting for a savepoint as soon as any process reports that it knows the outcome.
            drop(self.save_result().await);
            self.leave_together(None).await;
        }
    }
}
