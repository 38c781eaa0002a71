//! The work that earlier runs have stored under one stage name, and which of it a new stage takes.
//!
//! A result or a task's progress is identified by the stage that has computed it, its *origin*, and has one *holder*:
//! the last stage that has taken it. It is found under the parameters and the input that it has there.
//!
//! A result is found only once in a run. A stage that has only passed results on is deleted.
//!
//! Earlier stages with the same parameters come first, and among them those with the same code. Stages with additional
//! or missing parameters match only if they agree with each other, and if no run has had both kinds. A parameter that
//! takes the place of another with a different value is a change. A result precedes any progress. Equal inputs keep
//! their order, because a task can read its index.

mod versions;

use rangemap::RangeMap;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub use self::versions::{EditTime, ResumeMode, WorkProgress};
use super::computation::Relation;
use super::{Computation, Declaration, Digest, Inheritance, InheritedRange, StagePlace, StageRecord};
use crate::canary::{Mistake, made};
use crate::scheduler::TaskSet;
use crate::scheduler::messages::{Payload, StageRemainder};

/// The holder of work that the current run has taken, or that a stage has superseded.
const NOBODY: usize = usize::MAX;

pub struct EarlierStage {
    pub key: String,
    pub record: StageRecord,
    pub remainder: StageRemainder,
}

impl EarlierStage {
    /// The run, the use of the name, and the retry.
    pub fn position(&self) -> (u64, u64, u32) {
        StagePlace::parse(&self.key).map_or((0, 0, 0), |place| (place.run, place.count, place.retry))
    }
}

struct CatalogStage {
    stored: EarlierStage,
    /// The positions of the origins of its inheritance.
    origins: Vec<Option<usize>>,
    /// The tasks that it has finished itself, and those that have progress or have failed.
    done: TaskSet,
    unfinished: TaskSet,
    /// The later holders of those tasks.
    holders: RangeMap<u32, usize>,
    /// Set once it is known to hold no work.
    is_spent: bool,
    loop_progress: Option<WorkProgress>,
}

/// A task of an earlier stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found {
    stage: u32,
    task: u32,
}

/// The input's digest, the number of equal inputs before it in its stage, and the task.
type IndexedInput = (Digest, u32, Found);

/// The stages with one computation.
struct StageGroup {
    stages: Vec<usize>,
    index: BTreeSet<IndexedInput>,
    is_indexed: bool,
}

/// Why the results of an earlier stage are not reused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rejection {
    /// These parts of the code have changed. A resume from the run `kept_from` takes the results nevertheless.
    Code {
        names: Vec<String>,
        kept_from: u64,
    },
    /// The code has changed, and a later run was no resume.
    Replaced {
        kept_from: u64,
    },
    /// Several earlier stages would match, and they differ in these parameters.
    Ambiguous(Vec<String>),
    Parameters(Vec<String>),
}

/// A reason for repeated work is sought in this many groups, because the inputs of each must be read.
const MAX_REJECTED: usize = 8;

#[derive(Debug, Clone, Default)]
pub struct Candidates {
    /// The groups whose work may be reused, starting with the best.
    pub groups: Vec<usize>,
    /// Those that were used after the run that the user has named. They may have started again, so their progress comes
    /// last.
    pub restarted: Vec<usize>,
}

#[derive(Debug, Default)]
pub struct GroupSelection {
    pub candidates: Candidates,
    /// The most similar other groups that still hold work, starting with the closest.
    pub rejected: Vec<(usize, Rejection)>,
}

pub struct ReuseCatalog {
    /// The newest run comes first, and its stages are in the order of the program.
    stages: Vec<CatalogStage>,
    positions: BTreeMap<String, usize>,
    groups: Vec<StageGroup>,
    /// Those of all names.
    fresh_starts: BTreeSet<EditTime>,
}

/// The positions of the inputs, ordered by digest and then by position.
fn by_digest(digests: &[Digest]) -> Vec<u32> {
    let mut order = Vec::from_iter(0..digests.len() as u32);
    order.sort_unstable_by_key(|task| (digests[*task as usize], *task));
    order
}

impl ReuseCatalog {
    pub fn new(mut earlier: Vec<EarlierStage>) -> Self {
        earlier.sort_by_cached_key(|stage| {
            let (run, count, retry) = stage.position();
            (Reverse(run), count, Reverse(retry))
        });
        let positions =
            BTreeMap::from_iter(earlier.iter().zip(0..).map(|(stage, at)| (stage.key.clone(), at)));
        let mut groups = BTreeMap::<&Computation, Vec<usize>>::new();
        for (at, stage) in earlier.iter().enumerate() {
            groups.entry(&stage.record.computation).or_default().push(at);
        }
        let group = |stages| StageGroup { stages, index: BTreeSet::new(), is_indexed: false };
        let mut groups = Vec::from_iter(groups.into_values().map(group));
        groups.sort_by_key(|group| group.stages[0]);
        let stage = |mut stored: EarlierStage| {
            let EarlierStage { record, remainder, .. } = &mut stored;
            remainder.progress.sort_by_key(|(task, _)| *task);
            let (mut done, mut unfinished) = (TaskSet::default(), remainder.failed.clone());
            done.add_range(0..remainder.total);
            for other in [&remainder.undone, &record.skipped, &record.inheritance.tasks()] {
                done.remove_all(other);
            }
            unfinished.add_all(&remainder.progress.iter().map(|(task, _)| *task).collect());
            let origins = record.inheritance.origins.iter().map(|key| positions.get(key).copied()).collect();
            CatalogStage {
                stored,
                origins,
                done,
                unfinished,
                holders: RangeMap::new(),
                is_spent: false,
                loop_progress: None,
            }
        };
        let stages = earlier.into_iter().map(stage).collect();
        let mut catalog = Self { stages, positions, groups, fresh_starts: BTreeSet::new() };
        for at in (0..catalog.stages.len()).rev() {
            let inheritance = std::mem::take(&mut catalog.stages[at].stored.record.inheritance);
            catalog.hand_over(&inheritance, at);
            catalog.stages[at].stored.record.inheritance = inheritance;
        }
        catalog
    }

    fn hand_over(&mut self, inheritance: &Inheritance, holder: usize) {
        let origins = Vec::from_iter(inheritance.origins.iter().map(|key| self.positions.get(key).copied()));
        let results = inheritance.results.iter().map(|InheritedRange(_, length, origin, first)| {
            (*origin, *first..first.saturating_add(*length), holder)
        });
        let superseded = inheritance.superseded.iter().filter(|_| !made(Mistake::SupersededWorkReused));
        let superseded =
            superseded.flat_map(|(origin, tasks)| tasks.ranges().map(|range| (*origin, range, NOBODY)));
        for (origin, tasks, holder) in results.chain(superseded).filter(|(_, tasks, _)| !tasks.is_empty()) {
            if let Some(Some(origin)) = origins.get(origin as usize) {
                self.stages[*origin].holders.insert(tasks, holder);
            }
        }
    }

    /// Records what a stage of the current run has taken.
    pub fn note_taken(&mut self, inheritance: &Inheritance) {
        if !made(Mistake::ResultTakenTwice) {
            self.hand_over(inheritance, NOBODY);
        }
    }

    pub fn stages(&self) -> impl Iterator<Item = &EarlierStage> {
        self.stages.iter().map(|stage| &stage.stored)
    }

    /// The origin of a task's work, unless it has none or another stage has taken it.
    fn origin_of(&self, Found { stage, task }: Found) -> Option<(usize, u32)> {
        let (at, holder) = (stage as usize, &self.stages[stage as usize]);
        let (origin, task) = match holder.stored.record.inheritance.source_of(task) {
            Some((origin, task)) => ((*holder.origins.get(origin)?)?, task),
            None if holder.done.contains(task) || holder.unfinished.contains(task) => (at, task),
            None => return None,
        };
        (self.stages[origin].holders.get(&task).copied().unwrap_or(origin) == at).then_some((origin, task))
    }

    pub fn is_result(&self, found: Found) -> bool {
        !self.stages[found.stage as usize].unfinished.contains(found.task)
    }

    pub fn has_failed(&self, found: Found) -> bool {
        self.holder(found).remainder.failed.contains(found.task)
    }

    pub fn progress(&self, found: Found) -> Option<&Payload> {
        let progress = &self.holder(found).remainder.progress;
        progress.binary_search_by_key(&found.task, |(task, _)| *task).ok().map(|at| &progress[at].1)
    }

    pub fn holder(&self, found: Found) -> &EarlierStage {
        &self.stages[found.stage as usize].stored
    }

    /// The stage that has computed this work, and its task.
    pub fn origin(&self, found: Found) -> Option<(&EarlierStage, u32)> {
        self.origin_of(found).map(|(origin, task)| (&self.stages[origin].stored, task))
    }

    /// The work that a stage still holds.
    fn held_by(&self, at: usize) -> impl Iterator<Item = Found> {
        let stage = &self.stages[at];
        let inherited = stage.stored.record.inheritance.results.iter();
        let inherited = inherited.flat_map(|range| range.0..range.0.saturating_add(range.1));
        let tasks = stage.done.iter().chain(stage.unfinished.iter()).chain(inherited);
        tasks.map(move |task| Found { stage: at as u32, task }).filter(|it| self.origin_of(*it).is_some())
    }

    fn is_spent(&mut self, at: usize) -> bool {
        let is_spent = self.stages[at].is_spent || self.held_by(at).next().is_none();
        self.stages[at].is_spent = is_spent;
        is_spent
    }

    /// The work that the first use of the name leaves behind if it takes `found`. There is none if an earlier run has
    /// used the name again, because this run's later uses may take it.
    pub fn unused(&self, found: &[Option<Found>]) -> Vec<Found> {
        if self.stages().any(|stage| stage.position().1 > 1) {
            return vec![];
        }
        let taken = BTreeSet::from_iter(found.iter().flatten());
        (0..self.stages.len()).flat_map(|at| self.held_by(at)).filter(|it| !taken.contains(it)).collect()
    }

    /// The results that an earlier stage or `own` has superseded, by the keys of their origins. No run takes them.
    pub fn superseded_results(&self, own: &Inheritance) -> BTreeMap<String, TaskSet> {
        let mut results = BTreeMap::<String, TaskSet>::new();
        for inheritance in self.stages().map(|stage| &stage.record.inheritance).chain([own]) {
            for (origin, tasks) in &inheritance.superseded {
                let origin =
                    inheritance.origins.get(*origin as usize).and_then(|key| self.positions.get(key));
                let Some(CatalogStage { stored, done, .. }) = origin.map(|at| &self.stages[*at]) else {
                    continue;
                };
                results.entry(stored.key.clone()).or_default().add_all(&tasks.common(done));
            }
        }
        results.retain(|_, tasks| !tasks.is_empty());
        results
    }

    /// The stages that have only passed on results to a later stage with the same computation, so no run needs them.
    pub fn obsolete(&mut self) -> Vec<String> {
        let mut obsolete = vec![];
        for stages in Vec::from_iter(self.groups.iter().map(|group| group.stages.clone())) {
            let fresh_starts = stages.iter().copied().filter(|at| self.stages[*at].is_fresh_start());
            let last_fresh_start = fresh_starts.max_by_key(|at| self.stages[*at].edit_time());
            for at in stages.into_iter().skip(1).filter(|at| Some(*at) != last_fresh_start) {
                let CatalogStage { stored, done, unfinished, .. } = &self.stages[at];
                let has_own_work = !(done.is_empty() && unfinished.is_empty());
                if !has_own_work && stored.record.inheritance.superseded.is_empty() && self.is_spent(at) {
                    obsolete.push(self.stages[at].stored.key.clone());
                }
            }
        }
        obsolete
    }

    fn computation(&self, group: usize) -> &Computation {
        &self.stages[self.groups[group].stages[0]].stored.record.computation
    }

    fn runs(&self, group: usize) -> impl Iterator<Item = u64> {
        self.groups[group].stages.iter().map(|at| self.stages[*at].stored.position().0)
    }

    /// `run` is the current run.
    pub fn select(&mut self, own: &Declaration, run: u64, mode: ResumeMode) -> GroupSelection {
        let (mut same, mut compatible, mut rejected) = (vec![], vec![], vec![]);
        for group in 0..self.groups.len() {
            match own.relate(self.computation(group)) {
                Relation::Same => same.push(group),
                Relation::Compatible(_) => compatible.push(group),
                Relation::Changed(names) => rejected.push((names.len(), Rejection::Parameters(names), group)),
            }
        }
        // A run that had both stages has shown that they are different computations.
        let own_runs = BTreeSet::from_iter(same.iter().flat_map(|group| self.runs(*group)));
        compatible.retain(|group| !self.runs(*group).any(|run| own_runs.contains(&run)));
        let conflicts = own.conflicts(compatible.iter().map(|group| self.computation(*group)));
        if !conflicts.is_empty() && !made(Mistake::AmbiguousStageReused) {
            rejected.extend(
                compatible.drain(..).map(|group| (0, Rejection::Ambiguous(conflicts.clone()), group)),
            );
        }
        let versions =
            same.into_iter().chain(compatible).map(|it| (it, own.changed_version(self.computation(it))));
        let (same_code, mut other_code): (Vec<_>, Vec<_>) = versions.partition(|(_, code)| code.is_empty());
        let (same_code, mut kept) = (Vec::from_iter(same_code.into_iter().map(|(group, _)| group)), vec![]);
        other_code.sort_by_cached_key(|(group, _)| Reverse(self.last_use(*group)));
        for (group, names) in other_code.into_iter().filter(|(it, _)| !self.is_overtaken(own, *it)) {
            match (mode, self.replaced_after(own, group)) {
                (ResumeMode::Off, last) => {
                    let kept_from = last.unwrap_or(run.saturating_sub(1));
                    rejected.push((0, Rejection::Code { names, kept_from }, group));
                }
                (_, None) => kept.push(group),
                (ResumeMode::From(first), Some(last)) if first <= last => kept.push(group),
                (_, Some(kept_from)) => rejected.push((0, Rejection::Replaced { kept_from }, group)),
            }
        }
        let has_restarted =
            |group: &usize| matches!(mode, ResumeMode::From(run) if self.is_used_after(*group, run));
        let restarted = same_code.iter().chain(&kept).copied().filter(has_restarted).collect();
        rejected
            .retain(|(.., group)| self.groups[*group].stages.iter().any(|at| self.stages[*at].has_work()));
        rejected.sort_by_cached_key(|(differences, _, group)| {
            (*differences, Reverse(self.last_use(*group)), *group)
        });
        let mut holds_work = |group: usize| {
            (0..self.groups[group].stages.len()).any(|at| !self.is_spent(self.groups[group].stages[at]))
        };
        let groups = same_code.into_iter().chain(kept).filter(|group| holds_work(*group)).collect();
        GroupSelection {
            candidates: Candidates { groups, restarted },
            rejected: rejected
                .into_iter()
                .map(|(_, why, group)| (group, why))
                .filter(|(group, _)| holds_work(*group))
                .take(MAX_REJECTED)
                .collect(),
        }
    }

    /// What differs in the version that has computed or holds this work.
    pub fn changes(&self, own: &Declaration, found: Found) -> Vec<String> {
        let earlier = &self.origin(found).map_or(self.holder(found), |(origin, _)| origin).record.computation;
        own.changed_version(earlier)
    }

    /// The stages whose inputs [`ReuseCatalog::index`] needs before a search in this group.
    pub fn unindexed(&mut self, group: usize) -> Vec<String> {
        let stages = if self.groups[group].is_indexed { vec![] } else { self.groups[group].stages.clone() };
        let holders = Vec::from_iter(stages.into_iter().filter(|at| !self.is_spent(*at)));
        holders.into_iter().map(|at| self.stages[at].stored.key.clone()).collect()
    }

    pub fn stage(&self, key: &str) -> Option<&EarlierStage> {
        Some(&self.stages[*self.positions.get(key)?].stored)
    }

    /// Takes the keys of those stages, each with the digests of all its inputs.
    pub fn index(&mut self, group: usize, inputs: Vec<(String, Vec<Digest>)>) {
        let mut entries = vec![];
        for (key, digests) in inputs {
            let Some(stage) = self.positions.get(&key).map(|at| *at as u32) else { continue };
            for equal in by_digest(&digests).chunk_by(|a, b| digests[*a as usize] == digests[*b as usize]) {
                let all = equal
                    .iter()
                    .zip(0..)
                    .map(|(task, nth)| (digests[*task as usize], nth, Found { stage, task: *task }));
                entries.extend(all.filter(|(.., found)| self.origin_of(*found).is_some()));
            }
        }
        self.groups[group].index.append(&mut BTreeSet::from_iter(entries));
        self.groups[group].is_indexed = true;
    }

    /// Finds the stored work of each input in these indexed groups. `list` is the digest of all inputs.
    ///
    /// Equal inputs keep their order, because their tasks may differ by their index. Only if the list has changed do
    /// they take any work that is left.
    pub fn find(&mut self, candidates: &Candidates, digests: &[Digest], list: &[u8]) -> Vec<Option<Found>> {
        let Candidates { groups, restarted } = candidates;
        let mut found = vec![None; digests.len()];
        let mut stale = vec![];
        let (first, last) = (Found { stage: 0, task: 0 }, Found { stage: u32::MAX, task: u32::MAX });
        let order = if groups.is_empty() { vec![] } else { by_digest(digests) };
        for equal in order.chunk_by(|a, b| digests[*a as usize] == digests[*b as usize]) {
            let digest = digests[equal[0] as usize];
            let has_work = |it: &Found| self.work_progress(*it) != WorkProgress::Nothing;
            let all = &self.groups;
            let entries = |from: u32, to: u32| {
                let range =
                    move |group: usize| all[group].index.range((digest, from, first)..=(digest, to, last));
                groups.iter().flat_map(move |group| range(*group).map(move |entry| (*group, *entry)))
            };
            for (task, nth) in equal.iter().zip(0..) {
                // A result precedes progress, which a run may have saved before the user chose to keep that result.
                let mut best = None;
                for (group, entry @ (.., it)) in entries(nth, nth) {
                    let progress = self.work_progress(it);
                    let is_undone = progress != WorkProgress::Result && restarted.contains(&group);
                    let rank = (progress, is_undone, groups.iter().position(|other| *other == group));
                    if self.origin_of(it).is_none() {
                        stale.push((group, entry));
                    } else if best.is_none_or(|(other, _)| rank < other) {
                        best = Some((rank, it));
                        if progress == WorkProgress::Result {
                            break;
                        }
                    }
                }
                found[*task as usize] = best.map(|(_, it)| it);
            }
            if equal.iter().all(|task| found[*task as usize].is_some_and(|it| has_work(&it))) {
                continue;
            }
            let taken = BTreeSet::from_iter(equal.iter().filter_map(|task| found[*task as usize]));
            let mut spare = entries(0, u32::MAX).map(|(_, (.., it))| it).filter(|it| {
                self.holder(*it).record.list != list
                    && !taken.contains(it)
                    && self.origin_of(*it).is_some()
                    && has_work(it)
            });
            for task in equal {
                let slot = &mut found[*task as usize];
                if !slot.is_some_and(|it| has_work(&it)) {
                    *slot = spare.next().or(*slot);
                }
            }
        }
        for (group, entry) in stale {
            self.groups[group].index.remove(&entry);
        }
        found
    }

    /// Describes a stage that takes the work in `found`, and replaces that in `dropped`.
    pub fn inheritance(&self, found: &[Option<Found>], dropped: &[Found]) -> Inheritance {
        let (mut inheritance, mut numbers) = (Inheritance::default(), BTreeMap::new());
        let mut superseded = BTreeMap::<u32, TaskSet>::new();
        let taken = found.iter().zip(0..).filter_map(|(found, task)| Some(((*found)?, Some(task))));
        for (found, task) in taken.chain(dropped.iter().map(|found| (*found, None))) {
            let Some((origin, source)) = self.origin_of(found) else { continue };
            let origin = *numbers.entry(origin).or_insert_with(|| {
                inheritance.origins.push(self.stages[origin].stored.key.clone());
                inheritance.origins.len() as u32 - 1
            });
            match task.filter(|_| self.is_result(found)) {
                Some(task) => inheritance.add_result(task, origin, source),
                None => superseded.entry(origin).or_default().add(source),
            }
        }
        Inheritance { superseded: superseded.into_iter().collect(), ..inheritance }
    }
}
