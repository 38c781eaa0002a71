//! Deletes the data of stages that later versions have replaced, if the user asks for that.
//!
//! Each deletion follows from a durable fact: a run's request to redo a stage, a stage's record of the work that it
//! supersedes, or a revision's record of the revisions before it. Every process repeats the deletions of the stages
//! that it starts, in the background, so nothing has to remember one that was interrupted.
//!
//! With `drop-superseded`, the only use of a name also records all work that it leaves as superseded. Every process
//! then deletes the values of superseded results, except packs that hold another result, and all data from before a
//! redo.
//!
//! Each call of `Job::revise` stores a record of the revisions that existed before it. A revised stage deletes the data
//! of the same use of its name under those, so a rollback never deletes newer work.

use futures_util::{FutureExt, TryStreamExt};
use standin_core::reuse::{Inheritance, StagePlace, owner_of_data};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::sleep;

use super::earlier::{CurrentRun, LOOP_SUFFIX, entries, unless_gone};
use super::open::{DeclaredStage, digest_of_name};
use crate::Standing;
use crate::actor::Actor;
use crate::job::orphans::AttemptKey;
use crate::job::retry::retrying;
use crate::job::scheduler::TaskSet;
use crate::job::scheduler::messages::{Payload, TaskRecord, TaskResult};
use crate::job::scheduler_actor::SchedulerActor;
use crate::job::tasks::plan::ActiveStage;
use crate::job::tasks::scope::{StageName, StageScope, revision_suffix};
use crate::job::{Job, JobError, codec, values};
use crate::limits::JOB_POLL;
use crate::peer::Peer;
use crate::util::lock::lock;

/// Precedes the digest of a revision in the key of its record. That lists the revisions which had a record before it,
/// by what their stages' keys are derived from. This is part of the stored format.
const REVISIONS: &str = "revisions/";

/// The key and the content of a revision's record.
#[cfg(test)]
pub(in crate::job) fn sample_record() -> (String, Vec<String>) {
    (format!("{REVISIONS}{}", revision_suffix(300)), vec![revision_suffix(u64::MAX)])
}

async fn all_parts(peer: &Peer) -> Result<Vec<String>, JobError> {
    Ok(retrying(peer, values::READ, || peer.job_host().value_names()).await?)
}

/// `is_superseded` receives the key of the outermost stage or loop, and that of a value with its data.
async fn delete_data(peer: &Peer, is_superseded: impl Fn(&str, &str) -> bool) -> Result<(), JobError> {
    let mut parts = all_parts(peer).await?;
    parts.retain(|part| {
        let key = values::key_of(part);
        owner_of_data(key).is_some_and(|owner| is_superseded(owner, key))
    });
    if !parts.is_empty() {
        crate::info!(parts = parts.len(), "deleting superseded results");
        values::delete_parts(peer, parts).await?;
    }
    Ok(())
}

fn in_background(peer: &Peer, work: impl Future<Output = Result<(), JobError>> + Send + 'static) {
    // A failure only leaves data behind, and the next process tries again.
    let work =
        work.map(|outcome| outcome.unwrap_or_else(|error| crate::debug!(%error, "superseded results stay")));
    peer.job_host().spawn(work.boxed());
}

/// Returns false if the peer stops first.
async fn until(peer: &Peer, holds: impl Fn() -> bool) -> bool {
    while peer.job_host().is_usable() {
        if holds() {
            return true;
        }
        sleep(JOB_POLL.1).await;
    }
    false
}

/// Stores the missing records of a program's revisions, in the order of its calls, so that none lists a later one.
async fn record_revisions(peer: &Peer, revisions: &[String]) -> Result<(), JobError> {
    for key in revisions.iter().map(|revision| format!("{REVISIONS}{revision}")) {
        if !values::exists(peer, &key) {
            let parts = all_parts(peer).await?;
            let earlier = parts.iter().map(|part| values::key_of(part)).filter(|other| *other != key);
            let earlier =
                Vec::from_iter(earlier.filter_map(|other| Some(other.strip_prefix(REVISIONS)?.to_owned())));
            values::put_single_record(peer, &key, codec::encode(&earlier)?.into()).await?;
        }
    }
    Ok(())
}

/// One use of a name, after a call of `revise`.
struct RevisedUse {
    scope: Arc<StageScope>,
    text: String,
    count: u64,
    revision: String,
}

/// Deletes what the same use of the stage's name has stored under earlier revisions. A program makes each use only
/// once, so it cannot need that, whatever it does later.
async fn delete_revised(peer: Peer, name: RevisedUse, revisions: Vec<String>) -> Result<(), JobError> {
    let is_ready = || {
        let host = peer.job_host();
        let workers = host.members(Some(SchedulerActor::KIND)).members;
        // Another program may be working on an earlier revision.
        host.has_declared_stages()
            && workers.iter().all(|it| it.standing != Standing::Up || it.program == host.program())
    };
    if !until(&peer, is_ready).await {
        return Ok(());
    }
    record_revisions(&peer, &revisions).await?;
    let record = values::get_single(&peer, &format!("{REVISIONS}{}", name.revision)).await?;
    let mut earlier: Vec<String> = codec::decode(&record)?;
    earlier.push(String::new());
    let (text, count) = (&name.text, name.count);
    let keys = BTreeSet::from_iter(earlier.iter().map(|revision| name.scope.key_with(text, count, revision)));
    // All uses of a name share the results of stages with parameters, so a use before `revise` may need those.
    let families = earlier.iter().filter(|_| count == 1).map(|it| format!("{}{it}", digest_of_name(text)));
    let families = BTreeSet::from_iter(families);
    let is_revised = |owner: &str, _: &str| match StagePlace::parse(owner) {
        Some(StagePlace { family, .. }) => families.contains(family.trim_end_matches(LOOP_SUFFIX)),
        None => keys.contains(owner),
    };
    delete_data(&peer, is_revised).await
}

/// Deletes the stages that precede a request to redo their name. No catalog includes them.
async fn delete_redone(peer: &Peer, run: &CurrentRun) -> Result<(), JobError> {
    let redone = Vec::from_iter(run.terms.redone.iter().map(|(name, since)| (digest_of_name(name), *since)));
    let is_redone = |owner: &str, _: &str| {
        StagePlace::parse(owner).is_some_and(|place| {
            redone.iter().any(|(name, since)| place.family.starts_with(name) && place.run < *since)
        })
    };
    delete_data(peer, is_redone).await
}

/// The packs of a stage that hold the result of a task other than these, or inputs, by which tasks are numbered.
async fn needed_packs(
    peer: &Peer,
    run: &CurrentRun,
    stage: &str,
    superseded: &TaskSet,
) -> Result<BTreeSet<String>, JobError> {
    let (mut batches, mut needed) =
        (entries(peer.clone(), stage, run.log(peer, stage).await?), BTreeSet::new());
    while let Some(records) = batches.try_next().await? {
        for TaskRecord(task, outcome) in records {
            let (result, added) = match outcome {
                TaskResult::Done(result) => (result, None),
                TaskResult::Expanded(result, added) => (result, Some(added)),
                TaskResult::WithValues(result, added, _) => (result, added),
                TaskResult::Failed(_) => continue,
            };
            for payload in [(!superseded.contains(task)).then_some(result), added] {
                if let Some(Payload::Stored(value)) = payload {
                    needed.insert(value.key);
                }
            }
        }
    }
    Ok(needed)
}

/// Deletes the results and the stored values of these tasks. Their stages' other results are read in place.
async fn delete_results(
    peer: &Peer,
    run: &CurrentRun,
    superseded: BTreeMap<String, TaskSet>,
) -> Result<(), JobError> {
    let mut needed = BTreeMap::new();
    for (stage, tasks) in &superseded {
        needed.insert(stage.as_str(), unless_gone(needed_packs(peer, run, stage, tasks).await)?);
    }
    let is_superseded = |owner: &str, key: &str| {
        let Some(tasks) = superseded.get(owner) else { return false };
        match AttemptKey::parse(owner, key) {
            Some(AttemptKey { what: "result", .. }) => {
                needed[owner].as_ref().is_some_and(|it| !it.contains(key))
            }
            Some(AttemptKey { what, task, .. }) => what.starts_with("stored") && tasks.contains(task),
            // The rounds of a loop are its only task.
            None => key[owner.len()..].starts_with('@'),
        }
    };
    delete_data(peer, is_superseded).await
}

impl DeclaredStage {
    /// Whether the user has asked to delete what this stage replaces.
    pub(super) fn drops_superseded(&self) -> bool {
        self.root_name.is_some() && self.run.request.drops_superseded.load(Ordering::Relaxed)
    }

    /// Takes the inheritance in the stage's durable record.
    pub(super) async fn drop_superseded(
        &self,
        stage: &ActiveStage,
        own: &Inheritance,
    ) -> Result<(), JobError> {
        if !self.drops_superseded() || stage.memory.outcome.get().is_some() {
            return Ok(());
        }
        if !self.run.terms.redone.is_empty() && !self.run.has_dropped_redone.swap(true, Ordering::Relaxed) {
            let (peer, run) = (stage.peer.clone(), self.run.clone());
            in_background(&stage.peer, async move { delete_redone(&peer, &run).await });
        }
        let catalog = self.catalog(stage).await?;
        let mut superseded = catalog.map(|it| lock(&it).superseded_results(own)).unwrap_or_default();
        if self.place().count > 1 {
            // The first use of the name has dealt with the others.
            superseded.retain(|origin, _| own.origins.contains(origin));
        }
        if !superseded.is_empty() {
            let (peer, run) = (stage.peer.clone(), self.run.clone());
            in_background(&stage.peer, async move { delete_results(&peer, &run, superseded).await });
        }
        Ok(())
    }
}

impl Job {
    /// Has the effect of the setting `drop-superseded`: each stage or loop that the program starts from now on deletes
    /// the results and stored values of its earlier versions that it does not reuse. That includes those from before a
    /// call of [`Job::revise`], so a rollback to them fails with an error.
    ///
    /// If earlier runs have used a name more than once, only redone results are deleted. Otherwise the first use of the
    /// name deletes all results that it does not take.
    pub fn drop_superseded(&self) {
        self.inner.resume.drops_superseded.store(true, Ordering::Relaxed);
    }

    /// Records the current revision, even without a request to drop anything, because a later run may make one.
    pub(in crate::job) fn record_revision(&self) {
        let (digest, mut revisions) = (self.inner.scope.revisions(), lock(&self.inner.revisions));
        let revision = revision_suffix(digest);
        if digest == 0 || revisions.contains(&revision) || self.inner.stages.outcome.get().is_some() {
            return;
        }
        revisions.push(revision);
        let (peer, revisions) = (self.peer().clone(), revisions.clone());
        in_background(self.peer(), async move {
            if until(&peer, || peer.job_host().has_declared_stages()).await {
                record_revisions(&peer, &revisions).await?;
            }
            Ok(())
        });
    }

    pub(in crate::job::tasks) fn drop_revised(&self, name: &StageName) {
        let is_requested = self.inner.resume.drops_superseded.load(Ordering::Relaxed);
        if is_requested && !name.revision.is_empty() && self.inner.stages.outcome.get().is_none() {
            let revisions = lock(&self.inner.revisions).clone();
            let name = RevisedUse {
                scope: name.scope.clone(),
                text: name.claim.name.clone(),
                count: name.claim.start.count,
                revision: name.revision.clone(),
            };
            in_background(self.peer(), delete_revised(self.peer().clone(), name, revisions));
        }
    }
}
