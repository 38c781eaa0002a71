//! The guard that tells a scope when one of its stages or loops ends.

use std::sync::Arc;
use tokio::time::Instant;

use super::StageName;
use crate::job::tasks::claim::NameClaim;
use crate::util::lock::lock;

/// Marks a stage or loop as in progress, until it is dropped.
pub(in crate::job::tasks) struct InProgress(pub(in crate::job::tasks) Arc<StageName>);

impl InProgress {
    /// Must precede the first use of the key.
    pub(in crate::job::tasks) fn rekey(&mut self, key: &str) {
        key.clone_into(&mut Arc::make_mut(&mut self.0).key);
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        if lock(&self.0.scope.names).loops.contains_key(&self.0.key) {
            self.0.scope.inherit_skipped_error(&self.0.key);
        }
        let mut names = lock(&self.0.scope.names);
        names.active_maps -= usize::from(self.0.map.is_some());
        names.running.remove(&self.0.key);
        lock(&self.0.scope.root().running_in_rounds).remove(&self.0.key);
        names.loops.remove(&self.0.key);
        if let Some(name) = &self.0.name {
            names.active.remove(name);
        }
        if !self.0.is_outcome() {
            let (NameClaim { name, start, .. }, now) = (&*self.0.claim, Instant::now());
            names.starts.end(name, now);
            names.starts.pass_item(&self.0.position);
            for running in names.loops.values() {
                lock(&running.observer).note_outside_stage(name, start.at, now);
            }
            self.0.scope.note_step_event(1);
        }
    }
}
