//! This process's records of the stages that other branches start beside a stage or loop.
//!
//! A loop's record is stored with the outcome of each round. A round that fails or is interrupted has no outcome, so
//! its stages store the record too, and a replay of those stages restores it.

use crate::canary::{Mistake, made};
use crate::job::scheduler::messages::SpecExtension;
use crate::job::scheduler::{ConcurrentStarts, MAX_CONCURRENT_NAMES, NameUses, note_use};
use crate::job::tasks::scope::{StageName, StageScope, UsedNames};
use crate::task::SpawnMark;
use crate::util::lock::lock;

impl StageScope {
    /// Makes the scheduler tell the running stages of this scope's loops about a use of a name beside them.
    pub(super) fn list_stages_in_rounds(
        &self,
        names: &UsedNames,
        name: &str,
        count: u64,
        origin: &mut SpecExtension,
    ) {
        let running = lock(&self.root().running_in_rounds);
        let loops =
            names.loops.iter().filter(|(_, it)| !it.first_step.is_some_and(SpawnMark::precedes_caller));
        let stages = loops.flat_map(|(key, _)| {
            let prefix = format!("{key}@");
            running.range(prefix.clone()..).take_while(move |stage| stage.starts_with(&prefix))
        });
        origin.in_rounds = stages.take(MAX_CONCURRENT_NAMES).cloned().collect();
        if !origin.in_rounds.is_empty() {
            origin.outer_start.outer = vec![NameUses::new(); self.loop_records.len()];
            origin.outer_start.outer.push([(name.to_owned(), count)].into());
        }
    }
}

impl StageName {
    /// What other parts of the program have started before this stage or loop ended, as far as this process knows.
    pub(in crate::job::tasks) fn concurrent(&self) -> ConcurrentStarts {
        let is_ordered = !made(Mistake::ConcurrentStagesUnordered);
        if is_ordered { lock(&self.concurrent).clone() } else { ConcurrentStarts::default() }
    }

    /// What this stage stores for the loops around it.
    pub(in crate::job::tasks) fn starts_during_loops(&self) -> ConcurrentStarts {
        // The claim of a round's outcome is outside its own loop, whose whole record it stores already.
        let mut outer =
            Vec::from_iter(self.claim.scope.loop_records.iter().map(|it| lock(it).branches.clone()));
        while outer.pop_if(|uses| uses.is_empty()).is_some() {}
        ConcurrentStarts { outer, ..self.origin.during_loop.clone() }
    }

    pub(in crate::job::tasks) fn learn_concurrent(&self, starts: &ConcurrentStarts) {
        for (record, uses) in self.scope.loop_records.iter().zip(&starts.outer) {
            uses.iter().for_each(|(name, count)| note_use(&mut lock(record).branches, name, *count));
        }
        let mut record = lock(&self.concurrent);
        record.merge(starts);
        record.context.clone_from(&starts.context);
    }

    /// The program has started to await this stage.
    pub(in crate::job::tasks) fn mark_running(&self) {
        lock(&self.scope.names).running.insert(self.key.clone());
        if !self.scope.is_root() {
            lock(&self.scope.root().running_in_rounds).insert(self.key.clone());
        }
    }
}
