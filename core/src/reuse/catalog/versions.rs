//! Which versions of the code a resume continues.
//!
//! A stage that rejects the work of other code is a *fresh start* for all names, whatever it then computes. A resume
//! takes other code's work only if its computation has been used since the last fresh start. Older work is *replaced*.
//! It stays stored, so a resume from an earlier run can take it.
//!
//! Nothing is inferred about the code of the stages that a fresh start has not reached, because the same edit may have
//! changed them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use super::{CatalogStage, Found, ReuseCatalog};
use crate::canary::{Mistake, made};
use crate::reuse::Declaration;

/// Which work of other code a stage takes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ResumeMode {
    #[default]
    Off,
    /// All that has not been replaced.
    Latest,
    /// Also what had not been replaced in this run.
    From(u64),
}

/// How far a task or a loop has come, starting with the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkProgress {
    Result,
    /// With the number of a loop's complete rounds. The progress of a task cannot be compared, and has 0.
    Partial(Reverse<u64>),
    Nothing,
}

/// Orders the stages of all names by the time at which their code was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EditTime {
    run: u64,
    cell: u64,
}

impl CatalogStage {
    fn has_computed(&self) -> bool {
        match self.loop_progress {
            Some(progress) => progress != WorkProgress::Nothing,
            None => !self.done.is_empty() || !self.stored.remainder.progress.is_empty(),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.has_computed() || !self.stored.record.inheritance.results.is_empty()
    }

    fn is_complete(&self) -> bool {
        let has_ended = self.loop_progress.is_none_or(|it| it == WorkProgress::Result);
        has_ended && self.unfinished.is_empty() && self.stored.remainder.undone.is_empty()
    }

    pub(super) fn edit_time(&self) -> EditTime {
        EditTime { run: self.stored.position().0, cell: self.stored.record.cell }
    }

    pub(super) fn is_fresh_start(&self) -> bool {
        self.stored.record.rejects_other_code
    }
}

impl ReuseCatalog {
    pub fn has_computed(&self) -> bool {
        self.stages.iter().any(CatalogStage::has_computed)
    }

    /// In a family of loops, the keys of those whose progress is not known yet.
    pub fn unexamined_loops(&self) -> Vec<String> {
        let loops = self.stages.iter().filter(|it| it.loop_progress.is_none() && !it.done.is_empty());
        loops.map(|it| it.stored.key.clone()).collect()
    }

    /// Until then, a loop counts as a result from its start.
    pub fn note_loop(&mut self, key: &str, progress: WorkProgress) {
        if let Some(at) = self.positions.get(key) {
            self.stages[*at].loop_progress = Some(progress);
        }
    }

    pub(super) fn work_progress(&self, found: Found) -> WorkProgress {
        match self.origin_of(found).and_then(|(origin, _)| self.stages[origin].loop_progress) {
            Some(progress) => progress,
            None if self.is_result(found) => WorkProgress::Result,
            None if self.progress(found).is_some() => WorkProgress::Partial(Reverse(0)),
            None => WorkProgress::Nothing,
        }
    }

    /// Whether the fresh starts of the other names matter.
    pub fn has_other_version(&self, own: &Declaration) -> bool {
        (0..self.groups.len()).any(|group| !own.changed_version(self.computation(group)).is_empty())
    }

    /// Those of this name.
    pub fn fresh_starts(&self) -> BTreeSet<EditTime> {
        self.stages.iter().filter(|it| it.is_fresh_start()).map(CatalogStage::edit_time).collect()
    }

    /// Takes those of all names.
    pub fn note_fresh_starts(&mut self, times: BTreeSet<EditTime>) {
        self.fresh_starts = times;
    }

    pub(super) fn last_use(&self, group: usize) -> Option<EditTime> {
        self.groups[group].stages.iter().map(|at| self.stages[*at].edit_time()).max()
    }

    pub(super) fn is_used_after(&self, group: usize, run: u64) -> bool {
        self.last_use(group).is_some_and(|time| time.run > run)
    }

    /// If the group is replaced, returns the last run from which a resume takes its work.
    pub(super) fn replaced_after(&self, own: &Declaration, group: usize) -> Option<u64> {
        let last_use = self.last_use(group).filter(|_| !made(Mistake::ReplacedVersionReused))?;
        // The number of its own run selects the later version.
        if self.edits_in_its_run(own, group).any(CatalogStage::has_work) {
            return Some(last_use.run.saturating_sub(1));
        }
        let start = self.fresh_starts.range((Excluded(last_use), Unbounded)).next()?;
        Some(last_use.run.max(start.run.saturating_sub(1)))
    }

    /// Whether an edited version has finished in the same run. No run number could select that one without this one.
    pub(super) fn is_overtaken(&self, own: &Declaration, group: usize) -> bool {
        self.edits_in_its_run(own, group).any(CatalogStage::is_complete)
    }

    /// The stages of later cells that have another version.
    fn edits_in_its_run(&self, own: &Declaration, group: usize) -> impl Iterator<Item = &CatalogStage> {
        let last_use = self.last_use(group).filter(|time| time.cell > 0);
        let later = last_use.into_iter().flat_map(|last| {
            self.stages.iter().filter(move |it| it.edit_time().run == last.run && it.edit_time() > last)
        });
        later.filter(move |it| !own.is_same_version(&it.stored.record.computation, self.computation(group)))
    }

    /// Whether a resume that may take `other` would prefer it to `own`.
    pub fn is_further(&self, other: Found, own: Found) -> bool {
        let (other, own) = (self.work_progress(other), self.work_progress(own));
        other <= own && other != WorkProgress::Nothing && own != WorkProgress::Result
    }
}
