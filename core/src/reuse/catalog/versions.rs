//! Which versions of the code a resume continues.
//!
//! A stage that rejects the work of other code is a *fresh start*, unless it has no work itself, as after a typo. A
//! resume from a run takes the work of the last fresh start up to that run, and all later work. Older work of other
//! code is *replaced*. It stays stored, so a resume from an earlier run can take it.
//!
//! A run that has recomputed an edited stage is also a fresh start for the names that it has not reached, because the
//! same edit may have changed them.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{CatalogStage, Found, ReuseCatalog};
use crate::canary::{Mistake, made};
use crate::reuse::Declaration;

/// How far a task or a loop has come, starting with the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkProgress {
    Result,
    /// With the number of a loop's complete rounds. The progress of a task cannot be compared, and has 0.
    Partial(Reverse<u64>),
    Nothing,
}

/// Orders the stages by the time at which their code was read: the run, and in an interactive run also the use.
type EditTime = (u64, u64);

impl CatalogStage {
    fn has_computed(&self) -> bool {
        match self.loop_progress {
            Some(progress) => progress != WorkProgress::Nothing,
            None => !self.done.is_empty() || !self.stored.remainder.progress.is_empty(),
        }
    }

    fn edit_time(&self, own: &Declaration) -> EditTime {
        let (run, count, _) = self.stored.position();
        (run, if own.is_interactive { count } else { 0 })
    }
}

impl ReuseCatalog {
    pub fn has_computed(&self) -> bool {
        self.stages.iter().any(CatalogStage::has_computed)
    }

    /// In a family of loops, the keys of those whose progress can decide between versions, and is not known yet.
    pub fn unexamined_loops(&self) -> Vec<String> {
        let has_versions =
            self.groups.len() > 1 && self.stages.iter().any(|it| it.stored.record.rejects_other_code);
        let loops =
            self.stages.iter().filter(|it| has_versions && it.loop_progress.is_none() && !it.done.is_empty());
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

    /// Whether the stage has computed or inherited anything, even if a later one has taken that.
    pub(super) fn has_work(&self, at: usize) -> bool {
        let stage = &self.stages[at];
        let mut origins = stage.stored.record.inheritance.results.iter().map(|range| range.2 as usize);
        stage.has_computed()
            || origins
                .any(|it| matches!(stage.origins.get(it), Some(Some(at)) if self.stages[*at].has_computed()))
    }

    pub(super) fn is_fresh_start(&self, at: usize) -> bool {
        self.stages[at].stored.record.rejects_other_code && self.has_work(at)
    }

    /// Even in a resume, a stage takes nothing from its own run.
    fn follows_an_edit_in_its_run(&self, own: &Declaration, at: usize) -> bool {
        let (stage, previous) = (&self.stages[at].stored, &self.stages[at.saturating_sub(1)].stored);
        own.is_interactive
            && previous.position().0 == stage.position().0
            && !own.is_same_version(&previous.record.computation, &stage.record.computation)
            && self.has_work(at)
    }

    /// Whether it matters what [`Self::edited_runs`] returns for the other names.
    pub fn has_other_version(&self, own: &Declaration) -> bool {
        (0..self.groups.len()).any(|group| !own.changed_version(self.computation(group)).is_empty())
    }

    /// The runs that were no resume, and have computed work with other code than the run before.
    pub fn edited_runs(&self) -> BTreeSet<u64> {
        let stages = (0..self.stages.len()).filter(|at| self.has_work(*at)).map(|at| &self.stages[at]);
        let stages = Vec::from_iter(stages);
        let runs = Vec::from_iter(stages.chunk_by(|a, b| a.stored.position().0 == b.stored.position().0));
        let is_same = |one: &CatalogStage, other: &CatalogStage| {
            let [one, other] = [one, other].map(|it| &it.stored.record.computation);
            Declaration::default().is_same_version(one, other)
        };
        let edited = runs.array_windows().filter_map(|[run, before]| {
            let mut fresh = run.iter().filter(|it| it.stored.record.rejects_other_code && it.has_computed());
            fresh.find(|new| !before.iter().any(|old| is_same(new, old)))
        });
        edited.map(|stage| stage.stored.position().0).collect()
    }

    /// Takes those of all names.
    pub fn note_edited_runs(&mut self, runs: BTreeSet<u64>) {
        self.edited_runs = runs;
    }

    fn last_use(&self, own: &Declaration, group: usize) -> Option<EditTime> {
        let stages = self.groups[group].stages.iter().filter(|at| self.has_work(**at));
        stages.map(|at| self.stages[*at].edit_time(own)).max()
    }

    /// Returns the run of the last fresh start up to the run `from`, if that has replaced the group.
    fn replacing_run(&self, own: &Declaration, group: usize, from: u64) -> Option<u64> {
        let last_use = self.last_use(own, group).filter(|_| !made(Mistake::ReplacedVersionReused))?;
        let time = |at: &usize| self.stages[*at].edit_time(own);
        let later = (0..self.stages.len()).take_while(|at| time(at).0 >= last_use.0);
        let later = later.filter(|at| time(at) > last_use && time(at).0 <= from);
        let starts = Vec::from_iter(
            later.filter(|at| self.is_fresh_start(*at) || self.follows_an_edit_in_its_run(own, *at)),
        );
        let last = starts.iter().map(time).max().unwrap_or(last_use);
        // The same code may only have ended before it reached the group, as in a sweep.
        let is_edited = |at: &usize| {
            !own.is_same_version(&self.stages[*at].stored.record.computation, self.computation(group))
        };
        let elsewhere = self.edited_runs.range(..=from).next_back().copied().filter(|run| *run > last.0);
        elsewhere.or(starts.iter().any(|at| time(at) == last && is_edited(at)).then_some(last.0))
    }

    /// No run number could select such a version alone. Its cell had finished, so the user has seen its results.
    pub(super) fn is_replaced_in_its_run(&self, own: &Declaration, group: usize) -> bool {
        own.is_interactive
            && self.last_use(own, group).is_some_and(|(run, _)| self.replacing_run(own, group, run).is_some())
    }

    /// The latest run up to `from` whose resume takes the group's work.
    pub(super) fn run_that_keeps(&self, own: &Declaration, group: usize, mut from: u64) -> u64 {
        while let Some(run @ 1..) = self.replacing_run(own, group, from) {
            from = run - 1;
        }
        from
    }

    pub(super) fn has_fresh_start_after(&self, group: usize, run: u64) -> bool {
        let is_later = |at: usize| self.stages[at].stored.position().0 > run;
        self.groups[group].stages.iter().any(|at| is_later(*at) && self.is_fresh_start(*at))
    }
}
