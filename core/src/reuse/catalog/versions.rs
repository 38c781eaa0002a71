//! Which of several earlier versions of the code a resume continues.
//!
//! A run that requires the same code computes an input again although an older version has work for it. From then on
//! that work is *passed over*: no third version takes it. The version that holds it still does, and so does the later
//! one if the user resumes it instead. A version that has neither a result nor progress, as after a typo, passes over
//! nothing.

use std::collections::BTreeMap;

use super::{Found, ReuseCatalog};
use crate::canary::{Mistake, made};
use crate::reuse::computation::Relation;
use crate::reuse::{Declaration, Digest};

/// A run, and a use of the name in it.
type Moment = (u64, u64);

/// The inputs for which the stages of a group have inherited no result, each with the last such stage.
pub(super) type OwnInputs = BTreeMap<Digest, Moment>;

/// For groups with other code, the later groups that may have passed over their work.
#[derive(Debug, Clone, Default)]
pub struct LaterVersions {
    by_group: BTreeMap<usize, Vec<usize>>,
    orders_uses: bool,
}

impl LaterVersions {
    /// The groups that [`ReuseCatalog::index_own_inputs`] needs before a search.
    pub fn groups(&self) -> impl Iterator<Item = usize> {
        self.by_group.values().flatten().copied()
    }

    pub(super) fn replaced_groups(&self) -> impl Iterator<Item = usize> {
        self.by_group.keys().copied()
    }

    fn is_later(&self, one: Moment, other: Moment) -> bool {
        if self.orders_uses { one > other } else { one.0 > other.0 }
    }
}

impl ReuseCatalog {
    fn moment(&self, stage: usize) -> Moment {
        let (run, count, _) = self.stages[stage].stored.position();
        (run, count)
    }

    fn moments(&self, group: usize) -> impl Iterator<Item = Moment> {
        self.groups[group].stages.iter().map(|at| self.moment(*at))
    }

    fn has_computed(&self, group: usize) -> bool {
        let mut stages = self.groups[group].stages.iter().map(|at| &self.stages[*at]);
        stages.any(|stage| !stage.done.is_empty() || !stage.stored.remainder.progress.is_empty())
    }

    /// `others` are the groups with other code whose work `own` may take.
    pub(super) fn later_versions(&mut self, own: &Declaration, others: &[usize]) -> LaterVersions {
        let mut later = LaterVersions { orders_uses: own.is_interactive, ..LaterVersions::default() };
        // Other stages always take the work of older code.
        if !(own.requires_same_code || own.is_interactive) || made(Mistake::PassedOverWorkReused) {
            return later;
        }
        let older = Vec::from_iter(others.iter().copied().filter(|group| self.holds_work(*group)));
        for group in others.iter().copied().filter(|group| self.has_computed(*group)) {
            let version =
                Declaration { computation: self.computation(group).clone(), ..Declaration::default() };
            let last = self.moments(group).max().unwrap_or_default();
            for old in older.iter().copied().filter(|old| *old != group) {
                // A version with other parameters has not rejected the code.
                if self.moments(old).any(|moment| later.is_later(last, moment))
                    && !matches!(version.relate(self.computation(old)), Relation::Changed(_))
                {
                    later.by_group.entry(old).or_default().push(group);
                }
            }
        }
        later
    }

    /// The stages whose inputs [`ReuseCatalog::index_own_inputs`] needs, unless it has had them.
    pub fn without_own_inputs(&self, group: usize) -> Option<Vec<String>> {
        let group = Some(&self.groups[group]).filter(|group| group.own_inputs.is_none())?;
        Some(group.stages.iter().map(|at| self.stages[*at].stored.key.clone()).collect())
    }

    /// Takes the keys of those stages, each with the digests of all its inputs.
    pub fn index_own_inputs(&mut self, group: usize, inputs: Vec<(String, Vec<Digest>)>) {
        let mut own = OwnInputs::new();
        for (key, digests) in inputs {
            let Some(at) = self.positions.get(&key).copied() else { continue };
            let (record, moment) = (&self.stages[at].stored.record, self.moment(at));
            for (digest, task) in digests.into_iter().zip(0..) {
                if record.inheritance.source_of(task).is_none() && !record.skipped.contains(task) {
                    own.entry(digest).and_modify(|last| *last = moment.max(*last)).or_insert(moment);
                }
            }
        }
        self.groups[group].own_inputs = Some(own);
    }

    /// `found` is the work that `group` holds for `input`.
    pub(super) fn is_passed_over(
        &self,
        later: &LaterVersions,
        group: usize,
        input: &Digest,
        found: Found,
    ) -> bool {
        let versions = later.by_group.get(&group).into_iter().flatten();
        let mut moments =
            versions.filter_map(|version| self.groups[*version].own_inputs.as_ref()?.get(input));
        moments.any(|moment| later.is_later(*moment, self.moment(found.stage as usize)))
    }
}
