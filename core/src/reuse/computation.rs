//! What a stage computes, apart from its inputs, and how that compares to another stage.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteArray;
use std::collections::{BTreeMap, BTreeSet};

use crate::canary::{Mistake, made};

pub type Digest = ByteArray<16>;

/// Jobs store digests, so later releases must compute the same ones.
pub fn digest(bytes: &[u8]) -> Digest {
    ByteArray::new(blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default())
}

type NamedDigests = BTreeMap<String, Digest>;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Computation {
    pub parameters: NamedDigests,
    /// Like parameters, but one that only one version has means nothing.
    pub references: NamedDigests,
    pub code: NamedDigests,
}

/// A computation as this process declares it.
#[derive(Debug, Clone, Default)]
pub struct Declaration {
    pub computation: Computation,
    /// The names of values that affect no result. An earlier run may have declared them as parameters.
    pub ignored: BTreeSet<String>,
    /// Whether the code must be the same in all processes, and in later runs unless the user asks to resume.
    pub requires_same_code: bool,
}

/// How the parameters of an earlier stage compare to the declared ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Relation {
    Same,
    /// Only one of them has these parameters, as after a fix that adds a constant.
    Compatible(Vec<String>),
    Changed(Vec<String>),
}

fn differing(own: &NamedDigests, other: &NamedDigests) -> Vec<String> {
    let differs = |(name, value): &(&String, &Digest)| other.get(*name).is_some_and(|other| other != *value);
    own.iter().filter(differs).map(|(name, _)| name.clone()).collect()
}

impl Declaration {
    fn only_in<'a>(&self, one: &'a NamedDigests, other: &NamedDigests) -> Vec<(&'a String, &'a Digest)> {
        one.iter().filter(|(name, _)| !other.contains_key(*name) && !self.ignored.contains(*name)).collect()
    }

    fn changed_values(&self, other: &Computation) -> Vec<String> {
        let own = &self.computation;
        [differing(&own.parameters, &other.parameters), differing(&own.references, &other.references)]
            .concat()
    }

    pub(super) fn relate(&self, earlier: &Computation) -> Relation {
        let changed = self.changed_values(earlier);
        let (own, earlier) = (&self.computation.parameters, &earlier.parameters);
        if !changed.is_empty() && !made(Mistake::ChangedParameterReused) {
            return Relation::Changed(changed);
        }
        let (added, removed) = (self.only_in(own, earlier), self.only_in(earlier, own));
        let lacks = |all: &[(&String, &Digest)], value| all.iter().all(|(_, other)| *other != value);
        let new_values = added.iter().filter(|(_, value)| lacks(&removed, *value));
        let new_values = Vec::from_iter(new_values.map(|(name, _)| (*name).clone()));
        // One value has taken the place of another, so a variable may have been renamed and changed.
        if !new_values.is_empty() && removed.iter().any(|(_, value)| lacks(&added, *value)) {
            return Relation::Changed(new_values);
        }
        let one_sided = Vec::from_iter(added.into_iter().chain(removed).map(|(name, _)| name.clone()));
        if one_sided.is_empty() { Relation::Same } else { Relation::Compatible(one_sided) }
    }

    /// A part of the code that only one version has is used by another part, which has then changed too.
    fn changed_code(&self, earlier: &Computation) -> Vec<String> {
        differing(&self.computation.code, &earlier.code)
    }

    /// The code that has changed, or else the parameters that only one version has, which count as code.
    pub(super) fn changed_version(&self, earlier: &Computation) -> Vec<String> {
        match (self.changed_code(earlier), self.relate(earlier)) {
            (code, Relation::Compatible(names)) if code.is_empty() => names,
            (code, _) => code,
        }
    }

    /// Whether no edit separates these computations. The values of their parameters may differ, as in a sweep.
    pub(super) fn is_same_version(&self, one: &Computation, other: &Computation) -> bool {
        differing(&one.code, &other.code).is_empty()
            && self.only_in(&one.parameters, &other.parameters).is_empty()
            && self.only_in(&other.parameters, &one.parameters).is_empty()
    }

    /// The parameters that differ from those of another process of the run. A newer program may add or remove some.
    pub fn other_parameters(&self, other: &Computation, is_same_program: bool) -> Vec<String> {
        match self.relate(other) {
            Relation::Changed(names) => names,
            Relation::Compatible(names) if is_same_program => names,
            Relation::Same | Relation::Compatible(_) => vec![],
        }
    }

    /// The code that differs from that of another process of the run, although it must not.
    pub fn other_code(&self, other: &Computation, is_same_program: bool) -> Vec<String> {
        if self.requires_same_code && is_same_program { self.changed_code(other) } else { vec![] }
    }

    /// The parameters and the code that both have, with different values.
    pub fn differences(&self, other: &Computation) -> Vec<String> {
        [self.changed_values(other), self.changed_code(other)].concat()
    }

    /// The parameters in which these earlier stages differ from each other.
    pub(super) fn conflicts<'a>(&self, earlier: impl Iterator<Item = &'a Computation>) -> Vec<String> {
        let (mut seen, mut conflicts) = (BTreeMap::new(), BTreeSet::new());
        for (name, value) in earlier.flat_map(|it| it.parameters.iter().chain(&it.references)) {
            if *seen.entry(name).or_insert(value) != value && !self.ignored.contains(name) {
                conflicts.insert(name.clone());
            }
        }
        conflicts.into_iter().collect()
    }
}
