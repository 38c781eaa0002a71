//! Errors after which this process lacks results that the others have. What it then computes must not count.

use serde_bytes::ByteBuf;
use std::sync::Arc;
use tokio::task;

use crate::job::JobError;
use crate::job::tasks::scope::{RoundPhase, StageScope};
use crate::util::lock::lock;

/// The number of maps whose inputs are remembered. After a mismatch, a program cannot repeat more than these.
const REMEMBERED_MAPS: usize = 1 << 16;
/// The number of streams whose last errors a scope remembers. A single remaining error causes the warning.
const REMEMBERED_ERRORS: usize = 64;

/// The error of a stage or loop whose results this process lacks.
pub(in crate::job::tasks) struct InputMismatch {
    pub(in crate::job::tasks) error: JobError,
    /// Set if all processes may have changed the stage's inputs on purpose.
    pub(in crate::job::tasks) revisable: Option<RevisableStage>,
}

/// A stage that the program may run again after `revise`, in order to get its results.
pub(in crate::job::tasks) struct RevisableStage {
    pub(in crate::job::tasks) name: String,
    pub(in crate::job::tasks) inputs_digest: ByteBuf,
    pub(in crate::job::tasks) revisions: u64,
}

fn is_round_of(key: &str, prefix: &str) -> bool {
    prefix.strip_prefix(key).is_some_and(|rest| rest.starts_with('@'))
}

impl StageScope {
    /// The scope that lacks results if one of this scope's streams fails now. A tokio task that a closed round has left
    /// behind affects no result. If the loop's own task is the reader, the stream has outlived its round, and the whole
    /// program lacks its results.
    fn affected_scope(&self) -> &Self {
        match *self.phase.borrow() {
            RoundPhase::Closed if task::try_id() == self.loop_task => self.root(),
            _ => self,
        }
    }

    fn note_skipped_error(&self, error: JobError) {
        let mut unresolved = lock(&self.root().unresolved_errors);
        let scope = self.affected_scope();
        if scope.skipped_error.set(error.clone()).is_ok() && *scope.phase.borrow() != RoundPhase::Closed {
            unresolved.insert(scope.prefix.clone(), error);
        }
    }

    /// One of this scope's streams is about to return this error.
    pub(in crate::job::tasks) fn note_stream_error(&self, error: &JobError) -> Arc<JobError> {
        let error = Arc::new(error.clone());
        self.affected_scope().keep_last_errors(vec![error.clone()]);
        error
    }

    /// The program continues reading a stream after its error. Only a task's failure permits that.
    pub(in crate::job::tasks) fn note_read_after(&self, error: &Arc<JobError>) {
        for scope in self.ancestors() {
            lock(&scope.last_errors).retain(|other| !Arc::ptr_eq(other, error));
        }
        if !matches!(**error, JobError::Task { .. }) {
            self.note_skipped_error(JobError::clone(error));
        }
    }

    /// This round's step has returned an outcome, so the enclosing scope depends on what the step has read.
    pub(in crate::job::tasks) fn pass_on_last_errors(&self) {
        let errors = std::mem::take(&mut *lock(&self.last_errors));
        if let Some(parent) = &self.parent {
            parent.keep_last_errors(errors);
        }
    }

    fn keep_last_errors(&self, errors: Vec<Arc<JobError>>) {
        let mut kept = lock(&self.last_errors);
        kept.extend(errors);
        kept.truncate(REMEMBERED_ERRORS);
    }

    /// This cannot be an error, because a program that has handled the stream's error looks the same.
    pub(in crate::job) fn warn_of_stopped_stream(&self) {
        let Some(error) = lock(&self.root().last_errors).drain(..).next() else { return };
        crate::alert!(
            %error,
            advice = "if the program has handled the error, read until `None` to avoid this warning; \
             otherwise discard the result, correct the loop, and start a new job",
            "the job's result may be incomplete, because the program stopped reading results at an error"
        );
    }

    /// A stage has other inputs in this process than in the others. In the root, the program may still revise.
    pub(in crate::job::tasks) fn note_mismatch(&self, mismatch: InputMismatch) {
        if self.is_root() {
            lock(&self.names).mismatches.push(mismatch);
        } else {
            self.note_skipped_error(mismatch.error);
        }
    }

    /// After a mismatch, the program may only revise and repeat its stages. Repeating the mismatched one resolves it.
    pub(in crate::job::tasks) fn admit_stage(
        &self,
        name: &str,
        site: u64,
        inputs_digest: &ByteBuf,
    ) -> Result<(), JobError> {
        let revisions = self.root().revisions();
        let mut names = lock(&self.root().names);
        let is_map = self.is_root() && name.is_empty();
        let Some(first) = names.mismatches.first() else {
            if is_map && names.map_inputs.len() < REMEMBERED_MAPS {
                names.map_inputs.insert((site, inputs_digest.clone()));
            }
            return Ok(());
        };
        let is_revised =
            |it: &InputMismatch| it.revisable.as_ref().is_some_and(|it| it.revisions != revisions);
        let is_this = |stage: &RevisableStage| stage.name == name && stage.inputs_digest == *inputs_digest;
        let is_repetition = if is_map {
            // All maps have the same name. The program may repeat the mismatched one where it handles the error.
            names.map_inputs.contains(&(site, inputs_digest.clone()))
                || names.mismatches.iter().any(|mismatch| mismatch.revisable.as_ref().is_some_and(is_this))
        } else {
            // A stage in a round belongs to a loop that has passed this check.
            !self.is_root() || names.uses.get(name).is_some_and(|uses| *uses > 1)
        };
        if !is_repetition || !names.mismatches.iter().all(is_revised) {
            return Err(first.error.clone());
        }
        names.mismatches.retain(|mismatch| !mismatch.revisable.as_ref().is_some_and(is_this));
        Ok(())
    }

    fn mismatch(&self) -> Option<JobError> {
        lock(&self.root().names).mismatches.first().map(|mismatch| mismatch.error.clone())
    }

    /// The loop with this key has an agreed outcome, which does not depend on the errors that its rounds have skipped.
    pub(in crate::job::tasks) fn resolve_skipped_errors(&self, key: &str) {
        lock(&self.root().unresolved_errors).retain(|prefix, _| !is_round_of(key, prefix));
    }

    /// The loop with this key has ended in this scope. If it has failed for a cause that affects only this process, the
    /// others continue with the loop's result.
    pub(super) fn inherit_skipped_error(&self, key: &str) {
        let error = lock(&self.root().unresolved_errors)
            .iter()
            .find_map(|(prefix, error)| is_round_of(key, prefix).then(|| error.clone()));
        if let Some(error) = error {
            self.note_mismatch(InputMismatch { error, revisable: None });
        }
    }

    /// Checks all scopes, because a spawned task may have got its data from any of them.
    pub(in crate::job) fn check_no_error_unresolved(&self) -> Result<(), JobError> {
        let skipped = lock(&self.root().unresolved_errors).values().next().cloned();
        skipped.or_else(|| self.mismatch()).map_or(Ok(()), Err)
    }

    pub(in crate::job::tasks) fn check_no_error_skipped(&self) -> Result<(), JobError> {
        self.ancestors().find_map(|scope| scope.skipped_error.get().cloned()).map_or(Ok(()), Err)
    }
}
