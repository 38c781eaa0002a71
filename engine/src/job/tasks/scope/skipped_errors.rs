//! Errors after which this process lacks results that the others have. What it then computes must not count.

use tokio::task;

use crate::job::JobError;
use crate::job::tasks::scope::{RoundPhase, StageScope};
use crate::lock::lock;

impl StageScope {
    /// A tokio task that a closed round has left behind affects no result. If the loop's own task is the reader, the
    /// stream has outlived its round, and the whole program lacks its results.
    pub(in crate::job::tasks) fn note_skipped_error(&self, error: JobError) {
        let mut unresolved = lock(&self.root().unresolved_errors);
        let scope = match *self.phase.borrow() {
            RoundPhase::Closed if task::try_id() == self.loop_task => self.root(),
            _ => self,
        };
        if scope.skipped_error.set(error.clone()).is_ok() && *scope.phase.borrow() != RoundPhase::Closed {
            unresolved.insert(scope.prefix.clone(), error);
        }
    }

    /// A stage has other inputs in this process than in the others. In the root, the program may still revise.
    pub(in crate::job::tasks) fn note_mismatch(&self, error: JobError) {
        if self.is_root() {
            lock(&self.names).mismatch.get_or_insert(error);
        } else {
            self.note_skipped_error(error);
        }
    }

    /// The error of such a stage in the root, unless the program has revised since.
    pub(in crate::job::tasks) fn mismatch(&self) -> Option<JobError> {
        lock(&self.root().names).mismatch.clone()
    }

    /// The loop with this key has an agreed outcome, which does not depend on the errors that its rounds have skipped.
    pub(in crate::job::tasks) fn resolve_skipped_errors(&self, key: &str) {
        let is_inside = |prefix: &str| prefix.strip_prefix(key).is_some_and(|rest| rest.starts_with('@'));
        lock(&self.root().unresolved_errors).retain(|prefix, _| !is_inside(prefix));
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
