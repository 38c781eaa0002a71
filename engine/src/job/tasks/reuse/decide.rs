//! Decides what a stage inherits: the core's catalog does the matching, and this module reads what that needs.

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde_bytes::ByteBuf;
use standin_core::reuse::{Candidates, Digest, Found, Inheritance, Rejection, ReuseCatalog, ReuseSummary};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex};

use super::earlier::{append_new, inherited_results, latest_outcome, read_digests, unless_gone};
use super::open::DeclaredStage;
use crate::job::JobError;
use crate::job::scheduler::TaskSet;
use crate::job::scheduler::messages::Payload;
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::reader::lost_results;
use crate::task::run_blocking;
use crate::util::lock::lock;

/// Work on more inputs than this would hold up the program's runtime.
const INLINE_INPUTS: u32 = 2000;
const READS_IN_FLIGHT: usize = 16;

#[derive(Default)]
pub(super) struct ReuseDecision {
    pub(super) inheritance: Inheritance,
    pub(super) progress: Vec<(u32, Payload)>,
    pub(super) continues: Option<String>,
    pub(super) started: TaskSet,
    pub(super) summary: ReuseSummary,
}

pub(super) async fn compute<T: Send + 'static>(
    inputs: u32,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JobError> {
    if inputs <= INLINE_INPUTS {
        return Ok(work());
    }
    run_blocking(work)
        .await
        .map_err(|error| JobError::Stage(format!("cannot compare a stage's inputs: {error}")))
}

struct Decider<'a> {
    stage: &'a ActiveStage,
    declared: &'a DeclaredStage,
    catalog: Arc<Mutex<ReuseCatalog>>,
    digests: Arc<Vec<Digest>>,
    /// The work of each task, and the work that is replaced without being used.
    found: Vec<Option<Found>>,
    dropped: Vec<Found>,
    summary: ReuseSummary,
}

pub(super) async fn decide(
    stage: &ActiveStage,
    declared: &DeclaredStage,
    digests: Arc<Vec<Digest>>,
) -> Result<ReuseDecision, JobError> {
    let total = stage.plan.count as usize;
    let summary = ReuseSummary { is_loop: declared.is_loop, total, ..ReuseSummary::default() };
    let Some(catalog) = declared.catalog(stage).await? else {
        return Ok(ReuseDecision { summary, ..ReuseDecision::default() });
    };
    let own = &declared.declaration;
    // Only such programs have runs that reject other code.
    if (own.requires_same_code || declared.cell > 0) && lock(&catalog).has_other_version(own) {
        declared.run.examine_versions(&stage.peer, &catalog, declared.is_loop).await?;
    }
    let selection = lock(&catalog).select(own, declared.run.terms.run, declared.resume);
    let mut decider = Decider { stage, declared, catalog, digests, found: vec![], dropped: vec![], summary };
    decider.found = decider.find(&selection.candidates, decider.digests.clone()).await?;
    decider.take_unfinished_scope().await?;
    for (group, why) in selection.rejected {
        decider.count_rejected(group, why).await?;
    }
    decider.apply_redo();
    decider.drop_refused().await?;
    let added = decider.follow_added_tasks(&selection.candidates).await?;
    let started = decider.started_before().await?;
    let mut decision = decider.finish(started);
    decision.inheritance.added = added;
    Ok(decision)
}

impl Decider<'_> {
    /// The digests of all inputs of an earlier stage. There are none if they are lost.
    async fn inputs_of(&self, key: String) -> Result<(String, Vec<Digest>), JobError> {
        let Some((list, stored, added, has_added_tasks)) = lock(&self.catalog).stage(&key).map(|it| {
            let record = &it.record;
            (
                record.list.clone(),
                record.inputs.clone(),
                record.inheritance.added.clone(),
                it.remainder.has_added_tasks,
            )
        }) else {
            return Ok((key, vec![]));
        };
        let peer = &self.stage.peer;
        let read = async {
            let is_same = list == self.stage.plan.digest;
            let mut digests =
                if is_same { self.digests.to_vec() } else { read_digests(peer, stored).await? };
            let own =
                if has_added_tasks { self.declared.run.added_inputs(peer, &key).await? } else { vec![] };
            if !added.is_empty() || !own.is_empty() {
                let mut seen = HashSet::from_iter(digests.iter().copied());
                append_new(
                    &mut digests,
                    &mut seen,
                    added.into_iter().chain(own.into_iter().flat_map(|it| it.1)),
                )?;
            }
            Ok(digests)
        };
        let digests = unless_gone(read.await)?.unwrap_or_default();
        Ok((key, digests))
    }

    async fn find(
        &self,
        candidates: &Candidates,
        digests: Arc<Vec<Digest>>,
    ) -> Result<Vec<Option<Found>>, JobError> {
        for group in candidates.groups.iter().copied() {
            let keys = lock(&self.catalog).unindexed(group);
            let reads = Vec::from_iter(keys.into_iter().map(|key| self.inputs_of(key).boxed()));
            let inputs: Vec<_> = stream::iter(reads).buffered(READS_IN_FLIGHT).try_collect().await?;
            let count =
                inputs.iter().fold(0_u32, |sum, (_, digests)| sum.saturating_add(digests.len() as u32));
            let catalog = self.catalog.clone();
            compute(count, move || lock(&catalog).index(group, inputs)).await?;
        }
        let (catalog, candidates, list) =
            (self.catalog.clone(), candidates.clone(), self.stage.plan.digest.clone());
        compute(digests.len() as u32, move || lock(&catalog).find(&candidates, &digests, &list)).await
    }

    /// The scope then has the new parameters as its holder, so its result is never found under the old ones.
    async fn take_unfinished_scope(&mut self) -> Result<(), JobError> {
        let is_wanted = self.stage.plan.parameters.as_ref().is_some_and(|it| it.continues_unfinished);
        if !is_wanted || !self.declared.is_loop || self.found != [None] || self.declared.place().count > 1 {
            return Ok(());
        }
        let newest = {
            let catalog = lock(&self.catalog);
            let found = catalog.unused(&[]).first().copied();
            found.and_then(|found| Some((found, catalog.origin(found)?.0.key.clone())))
        };
        if let Some((found, key)) = newest
            && let Some(Some((0, _))) = unless_gone(latest_outcome(&self.stage.peer, &key).await)?
        {
            self.found = vec![Some(found)];
        }
        Ok(())
    }

    /// Counts the tasks that run again only because of `why`, unless a closer group has had some of them.
    async fn count_rejected(&mut self, group: usize, why: Rejection) -> Result<(), JobError> {
        let has_all = why.kept_from().is_none() && self.found.iter().all(Option::is_some);
        if self.summary.rejected.is_some() || has_all {
            return Ok(());
        }
        let candidates = Candidates { groups: vec![group], ..Candidates::default() };
        let unused = self.find(&candidates, self.digests.clone()).await?;
        let (catalog, mut count) = (lock(&self.catalog), 0);
        for (own, other) in self.found.iter().zip(unused).filter_map(|(own, other)| Some((*own, other?))) {
            count += usize::from(own.is_none());
            if own.is_some_and(|own| catalog.is_further(other, own)) {
                self.summary.further_from = self.summary.further_from.or(why.kept_from());
            }
        }
        self.summary.rejected = (count > 0).then_some((count, why));
        Ok(())
    }

    fn apply_redo(&mut self) {
        let (declared, count) = (self.declared, self.stage.plan.count);
        let (terms, place) = (&declared.run.terms, declared.place());
        if declared.run.redone_in(place.family) == terms.run {
            self.summary.redone = self.found.iter().filter(|found| found.is_none()).count();
        }
        let catalog = lock(&self.catalog);
        for (run, request) in
            terms.chosen.iter().filter(|(_, it)| Some(&it.stage) == declared.root_name.as_ref())
        {
            // The indexes belong to the list that the stage had at the time of the request.
            if catalog.stages().map(|stage| stage.position()).any(|it| it.0 >= *run && it.1 == place.count) {
                continue;
            }
            for task in
                request.tasks.iter().flat_map(|tasks| Vec::from_iter(tasks.lowest(count, count).iter()))
            {
                let is_older = |it: &mut Found| {
                    catalog.origin(*it).is_some_and(|(origin, _)| origin.position().0 < *run)
                };
                if let Some(work) = self.found[task as usize].take_if(is_older) {
                    self.dropped.push(work);
                    self.summary.redone += 1;
                }
            }
        }
    }

    async fn drop_refused(&mut self) -> Result<(), JobError> {
        let Some(accepts) = self.stage.plan.accepts.clone() else { return Ok(()) };
        let candidates = lock(&self.catalog).inheritance(&self.found, &[]);
        let peer = &self.stage.peer;
        let mut batches = match candidates.results.first().and(candidates.origins.first()) {
            Some(key) if self.declared.is_loop => {
                let outcome = unless_gone(latest_outcome(peer, key).await)?.flatten();
                stream::iter(outcome.map(|(_, outcome)| Ok(vec![(0, Ok(outcome))]))).boxed()
            }
            _ => inherited_results(peer, &self.declared.run, &candidates),
        };
        let lost = || lost_results(self.stage);
        while let Some(outcomes) = unless_gone(batches.try_next().await)?.ok_or_else(lost)? {
            let accepts = accepts.clone();
            let check = move || {
                let results = outcomes.into_iter().filter_map(|(task, result)| Some((task, result.ok()?)));
                Vec::from_iter(
                    results.filter_map(|(task, result)| Some((task, accepts(task, &result).err()?))),
                )
            };
            // The program's function may read files.
            for (task, why) in compute(u32::MAX, check).await? {
                self.dropped.extend(self.found[task as usize].take());
                self.summary.refusals.push(why);
            }
        }
        Ok(())
    }

    /// Adds the tasks that the inherited ones have added, with their own stored work. Returns their inputs.
    async fn follow_added_tasks(&mut self, candidates: &Candidates) -> Result<Vec<ByteBuf>, JobError> {
        if !lock(&self.catalog).stages().any(|stage| stage.remainder.has_added_tasks) {
            return Ok(vec![]);
        }
        let mut seen = HashSet::from_iter(self.digests.iter().copied());
        let (mut lists, mut added, mut first) = (BTreeMap::new(), vec![], 0);
        while first < self.found.len() {
            let parents = {
                let catalog = lock(&self.catalog);
                let results = self.found[first..].iter().flatten().filter(|found| catalog.is_result(**found));
                let origins = results.filter_map(|found| catalog.origin(*found));
                let origins = origins.filter(|(origin, _)| origin.remainder.has_added_tasks);
                Vec::from_iter(origins.map(|(origin, task)| (origin.key.clone(), task)))
            };
            let mut digests = vec![];
            for (key, task) in parents {
                let list = match lists.entry(key) {
                    Entry::Occupied(list) => list.into_mut(),
                    Entry::Vacant(slot) => {
                        let list = self.declared.run.added_inputs(&self.stage.peer, slot.key()).await?;
                        slot.insert(BTreeMap::from_iter(list))
                    }
                };
                added.extend(append_new(&mut digests, &mut seen, list.remove(&task).unwrap_or_default())?);
            }
            first = self.found.len();
            let found = self.find(candidates, Arc::new(digests)).await?;
            self.found.extend(found);
        }
        Ok(added)
    }

    /// The tasks whose inputs the last stage in this place has started without finishing them. They may have left
    /// files, whatever has been edited since.
    async fn started_before(&self) -> Result<TaskSet, JobError> {
        let count = self.declared.place().count;
        let last = lock(&self.catalog)
            .stages()
            .find(|it| matches!(it.position(), (_, other, 0) if other == count))
            .map(|it| (it.key.clone(), it.remainder.started.clone()));
        let Some((key, tasks)) = last.filter(|(_, tasks)| !tasks.is_empty()) else {
            return Ok(TaskSet::default());
        };
        let ((_, earlier), own) = (self.inputs_of(key).await?, self.digests.clone());
        let inputs = BTreeSet::from_iter(tasks.iter().filter_map(|task| earlier.get(task as usize).copied()));
        let find = move || {
            own.iter().zip(0..).filter(|(it, _)| inputs.contains(*it)).map(|(_, task)| task).collect()
        };
        compute(self.stage.plan.count, find).await
    }

    fn finish(self, started: TaskSet) -> ReuseDecision {
        let Self { stage, declared, catalog, found, mut dropped, mut summary, .. } = self;
        let (catalog, own, place) = (lock(&catalog), &declared.declaration, declared.place());
        let (mut progress, mut versions) = (vec![], BTreeSet::new());
        summary.total = found.len();
        for (found, task) in found.iter().zip(0..).filter_map(|(found, task)| Some(((*found)?, task))) {
            let saved = catalog.progress(found);
            progress.extend(saved.map(|saved| (task, saved.clone())));
            if catalog.is_result(found) {
                summary.reused += 1;
            } else if catalog.has_failed(found) {
                summary.retried += 1;
            } else {
                summary.continued += 1;
            }
            let is_used = saved.is_some() || catalog.is_result(found);
            if is_used && catalog.origin(found).is_some_and(|(origin, _)| versions.insert(&origin.key)) {
                summary.changes.extend(catalog.changes(own, found));
            }
        }
        if declared.drops_superseded() && place.count == 1 {
            let unused = catalog.unused(&found);
            if unused.is_empty() && summary.rejected.is_some() {
                crate::alert!(
                    stage = stage.plan.name.title,
                    advice = "to delete them, also name the stage in `--redo` or STANDIN_REDO",
                    "the earlier results of a stage are kept, because a run has used its name several times"
                );
            }
            dropped.extend(unused);
        }
        let predecessor = catalog.stages().find(|it| {
            it.position() == (place.run - 1, place.count, 0)
                && it.record.list == stage.plan.digest
                && it.record.computation == own.computation
        });
        let continues = predecessor.map(|it| it.key.clone());
        ReuseDecision {
            inheritance: catalog.inheritance(&found, &dropped),
            progress,
            continues,
            started,
            summary,
        }
    }
}
