//! Which of several versions of the code a resume continues.
//!
//! A stage that requires the same code computes its inputs again although an older version has work for them, and
//! records that [`Verdict`]. The older version is then *replaced*: no third version takes any of its work. That ends
//! when the older version runs again, or when the user resumes the newer one. A version that has neither a result nor
//! progress, as after a typo, replaces nothing.

use std::cmp::Reverse;

use super::{CatalogStage, Found, ReuseCatalog};
use crate::canary::{Mistake, made};
use crate::reuse::computation::Relation;
use crate::reuse::{Declaration, Verdict};

/// How far the work of a task or a loop has come, starting with the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Maturity {
    Result,
    /// With the number of a loop's complete rounds. The progress of a task cannot be compared, and has 0.
    Progress(Reverse<u64>),
    Nothing,
}

impl CatalogStage {
    fn has_computed(&self) -> bool {
        match self.loop_maturity {
            Some(maturity) => maturity != Maturity::Nothing,
            None => !self.done.is_empty() || !self.stored.remainder.progress.is_empty(),
        }
    }
}

impl ReuseCatalog {
    pub fn has_computed(&self) -> bool {
        self.stages.iter().any(CatalogStage::has_computed)
    }

    /// In a family of loops, the keys of those whose maturity can decide between versions, and is not known yet.
    pub fn unexamined_loops(&self) -> Vec<String> {
        let loops = self.stages.iter().filter(|it| it.loop_maturity.is_none() && !it.done.is_empty());
        loops.filter(|_| self.groups.len() > 1).map(|it| it.stored.key.clone()).collect()
    }

    /// Until then, a loop counts as a result from its start.
    pub fn note_loop(&mut self, key: &str, maturity: Maturity) {
        if let Some(at) = self.positions.get(key) {
            self.stages[*at].loop_maturity = Some(maturity);
        }
    }

    pub(super) fn maturity(&self, found: Found) -> Maturity {
        match self.origin_of(found).and_then(|(origin, _)| self.stages[origin].loop_maturity) {
            Some(maturity) => maturity,
            None if self.is_result(found) => Maturity::Result,
            None if self.progress(found).is_some() => Maturity::Progress(Reverse(0)),
            None => Maturity::Nothing,
        }
    }

    fn stages_of(&self, group: usize) -> impl Iterator<Item = &CatalogStage> {
        self.groups[group].stages.iter().map(|at| &self.stages[*at])
    }

    /// Whether the last verdict of the group `new` on the work of `old` is to compute it again.
    pub(super) fn has_rejected(&self, own: &Declaration, new: usize, old: usize) -> bool {
        let last = self.stages_of(old).map(|it| it.stored.position()).max().unwrap_or_default();
        let later = self.stages_of(new).map(|it| &it.stored).filter(|it| it.position() > last);
        let verdicts = later.filter_map(|stage| match stage.position() {
            position @ (run, ..) if run > last.0 => Some((position, stage.record.other_code?)),
            // A stage takes nothing from its own run.
            position => own.is_interactive.then_some((position, Verdict::Rejected)),
        });
        verdicts.max_by_key(|(position, _)| *position).is_some_and(|(_, it)| it == Verdict::Rejected)
    }

    pub(super) fn has_group_computed(&self, group: usize) -> bool {
        self.stages_of(group).any(CatalogStage::has_computed)
    }

    pub(super) fn has_inherited(&self, group: usize) -> bool {
        self.stages_of(group).any(|stage| !stage.stored.record.inheritance.results.is_empty())
    }

    /// Whether `new` is a version between `old` and `own`. With other parameters, as in another turn of a sweep, only
    /// the code can show that.
    fn is_third_version(&self, own: &Declaration, new: usize, old: usize) -> bool {
        let version = Declaration { computation: self.computation(new).clone(), ..Declaration::default() };
        let is_changed = |one: &Declaration, other| matches!(one.relate(other), Relation::Changed(_));
        let (new, old) = (self.computation(new), self.computation(old));
        let differs_from_own =
            !own.changed_version(new).is_empty() || (is_changed(own, new) && !is_changed(&version, old));
        differs_from_own && !version.changed_version(old).is_empty()
    }

    pub(super) fn is_replaced(&self, own: &Declaration, old: usize) -> bool {
        let has_replaced = |new: usize| {
            self.has_rejected(own, new, old)
                && self.has_group_computed(new)
                && self.is_third_version(own, new, old)
        };
        !made(Mistake::ReplacedVersionReused) && (0..self.groups.len()).any(has_replaced)
    }
}
