//! The actors in which release 2a3b924 kept a map's tasks. They no longer change, and only serve their results.

use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind, KindOf, Message, Policy};
use crate::error::CallError;
use crate::job::Worker;
use crate::job::retry::retrying;
use crate::job::scheduler::TaskSet;
use crate::limits::{MAX_MAP_PAGES, RESULTS_AT_ONCE_BYTES, TASKS_PER_PAGE};
use crate::peer::Peer;

/// What came of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TaskOutcome {
    /// What it returned.
    Done(ByteBuf),
    /// What its panic said.
    Failed(String),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TaskPage {
    /// How many tasks.
    pub(super) count: u32,
    /// What the inputs of all pages are.
    pub(super) inputs: ByteBuf,
    /// How often a task may panic.
    pub(super) attempts: u32,
    /// From here on nobody has had a task.
    pub(super) next: u32,
    /// To be done again.
    pub(super) again: Vec<u32>,
    /// Under way.
    pub(super) given: BTreeMap<u32, Worker>,
    /// How often a task has panicked, and was lost with its worker.
    pub(super) failures: BTreeMap<u32, (u32, u32)>,
    pub(super) results: BTreeMap<u32, TaskOutcome>,
    /// Whose results they are, in the order in which they came.
    pub(super) order: Vec<u32>,
    pub(super) bytes: usize,
}

impl Actor for TaskPage {
    const KIND: &'static str = "standin.tasks";

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::StandIn { after: Duration::ZERO }, ..Policy::default() }
    }
}

pub(super) fn kind() -> KindOf<TaskPage> {
    Kind::of::<TaskPage>().handles::<ListResults>().handles::<ReadResults>()
}

/// Asks which tasks have results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ListResults;

impl Message for ListResults {
    const NAME: &'static str = "list";
    /// The digest of the map's inputs, and each task with whether it succeeded.
    type Reply = (ByteBuf, Vec<(u32, bool)>);
    const READS: bool = true;
}

impl Handler<ListResults> for TaskPage {
    async fn read(&self, ListResults: ListResults, _: &Context<Self>) -> (ByteBuf, Vec<(u32, bool)>) {
        let tasks =
            self.results.iter().map(|(task, outcome)| (*task, matches!(outcome, TaskOutcome::Done(_))));
        (self.inputs.clone(), tasks.collect())
    }
}

/// Asks for results, but for the first ones that came.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadResults {
    pub(super) from: u32,
    pub(super) inputs: ByteBuf,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ResultsPage {
    pub(super) some: Vec<(u32, TaskOutcome)>,
    /// Whether there will be no more.
    pub(super) is_all: bool,
}

impl Message for ReadResults {
    const NAME: &'static str = "read";
    type Reply = ResultsPage;
    const READS: bool = true;
}

impl Handler<ReadResults> for TaskPage {
    async fn read(&self, ReadResults { from, .. }: ReadResults, _: &Context<Self>) -> ResultsPage {
        let (mut some, mut bytes) = (vec![], 0);
        for task in self.order.iter().skip(from as usize) {
            let Some(outcome) = self.results.get(task).filter(|_| bytes < RESULTS_AT_ONCE_BYTES) else {
                break;
            };
            bytes += match outcome {
                TaskOutcome::Done(result) => result.len(),
                TaskOutcome::Failed(why) => why.len(),
            };
            some.push((*task, outcome.clone()));
        }
        ResultsPage { is_all: some.is_empty() || from as usize + some.len() >= self.order.len(), some }
    }
}

/// The pages of one map.
#[derive(Default)]
pub(super) struct OldMap {
    /// Each page that is still to be read, with the number of its first task and the number of results read.
    pages: Vec<(ActorRef<TaskPage>, u32, u32)>,
    /// The digest of the inputs, if there is a page.
    pub(super) digest: Option<ByteBuf>,
    /// The tasks whose outcomes stand.
    pub(super) tasks: TaskSet,
}

/// The pages that a map of `count` tasks would have, each with the number of its first task.
fn pages(map: u64, count: usize) -> impl Iterator<Item = (ActorRef<TaskPage>, u32)> {
    let size = (count / 64).clamp(TASKS_PER_PAGE.0, TASKS_PER_PAGE.1).max(count.div_ceil(MAX_MAP_PAGES));
    let page = move |page: usize| Some((ActorRef::new(format!("{map}/{page}")).ok()?, (page * size) as u32));
    (0..count.div_ceil(size)).filter_map(page)
}

impl OldMap {
    pub(super) async fn find(peer: &Peer, map: u64, count: u32) -> Result<Self, CallError> {
        let exists = |(name, _): &(ActorRef<TaskPage>, u32)| peer.job_host().is_created(name.id());
        let (mut old, mut failed) = (Self::default(), TaskSet::default());
        for (name, first) in Vec::from_iter(pages(map, count as usize).filter(exists)) {
            let (digest, tasks) =
                retrying(peer, "the list of stored results", || peer.ask(&name, ListResults).boxed()).await?;
            for (task, has_succeeded) in tasks {
                if has_succeeded { &mut old.tasks } else { &mut failed }.add(first.saturating_add(task));
            }
            old.digest = Some(digest);
            old.pages.push((name, first, 0));
        }
        // If the program continued, later maps may depend on these failures. Otherwise they are retried.
        if !failed.is_empty() && pages(map + 1, MAX_MAP_PAGES * TASKS_PER_PAGE.1).any(|page| exists(&page)) {
            old.tasks.add_all(&failed);
        }
        Ok(old)
    }

    /// Some more of the outcomes. Returns nothing when all have been read.
    pub(super) async fn read(&mut self, peer: &Peer) -> Result<Option<Vec<(u32, TaskOutcome)>>, CallError> {
        let Some((name, first, from)) = self.pages.pop() else { return Ok(None) };
        let read = || peer.ask(&name, ReadResults { from, inputs: ByteBuf::new() }).boxed();
        let ResultsPage { some, is_all } = retrying(peer, "a read of stored results", read).await?;
        if !is_all {
            self.pages.push((name, first, from + some.len() as u32));
        }
        let outcomes = some.into_iter().map(|(task, outcome)| (first.saturating_add(task), outcome));
        Ok(Some(outcomes.filter(|(task, _)| self.tasks.contains(*task)).collect()))
    }
}
