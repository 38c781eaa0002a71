//! Keeps the values of discarded rounds that a loop's state can still reach.
//!
//! A *reference list* is a value that records the handles within each of an attempt's stored values. A task in a loop
//! stores one if there are such handles. So does the task that proposes a round's outcome.
//! The lists of the rounds that are not discarded are the roots of a mark-and-sweep collection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use crate::canary::{Mistake, made};
use crate::error::Reason;
use crate::job::retry::retrying;
use crate::job::scheduler::messages::ValueRef;
use crate::job::scheduler::{LoopRounds, outermost_loop};
use crate::job::{JobError, codec, values};
use crate::peer::Peer;
use crate::util::lock::lock;

/// What the key of a reference list ends with. This is part of the stored format.
const SUFFIX: &str = "-refs";
/// Concurrent loops are swept in turn, so a list stays in memory for this many sweeps after its last use.
const MAX_IDLE_SWEEPS: u32 = 4;

/// The handles within each stored value of an attempt, by the offset of that value.
#[derive(Debug, Default)]
pub(super) struct ReferenceList(BTreeMap<u64, BTreeSet<ValueRef>>);

impl ReferenceList {
    /// Adds those handles that belong to the same outermost loop as `key`. No sweep of that loop deletes the others.
    pub(super) fn add(&mut self, key: &str, offset: u64, handles: &[ValueRef]) {
        let Some(outermost) = outermost_loop(key) else { return };
        for handle in handles.iter().filter(|handle| outermost_loop(&handle.key) == Some(outermost)) {
            self.0.entry(offset).or_default().insert(handle.clone());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores the list for the value with this key.
    pub(super) async fn store_for(self, peer: &Peer, key: &str) -> Result<(), JobError> {
        Ok(values::put_single_record(peer, &format!("{key}{SUFFIX}"), codec::encode(&self.0)?.into()).await?)
    }
}

/// The lists that earlier sweeps have read, by name. A chain of values would otherwise be read again in every round.
#[derive(Debug, Default, Clone)]
pub(super) struct KnownLists(Arc<Mutex<BTreeMap<String, KnownList>>>);

#[derive(Debug)]
struct KnownList {
    list: Arc<ReferenceList>,
    idle_sweeps: u32,
}

/// A cache is not part of a state.
impl PartialEq for KnownLists {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl KnownLists {
    /// Returns `None` if the list is lost.
    async fn read(&self, peer: &Peer, name: String) -> Result<Option<Arc<ReferenceList>>, JobError> {
        if let Some(known) = lock(&self.0).get_mut(&name) {
            known.idle_sweeps = 0;
            return Ok(Some(known.list.clone()));
        }
        let list = match values::get_single(peer, values::key_of(&name)).await {
            Err(error) if error.reason == Reason::Lost => return Ok(None),
            bytes => Arc::new(ReferenceList(codec::decode(&bytes?)?)),
        };
        lock(&self.0).insert(name, KnownList { list: list.clone(), idle_sweeps: 0 });
        Ok(Some(list))
    }

    /// Forgets the lists that recent sweeps have not used, such as those of finished loops.
    fn begin_sweep(&self) {
        lock(&self.0).retain(|_, known| {
            known.idle_sweeps += 1;
            known.idle_sweeps <= MAX_IDLE_SWEEPS
        });
    }
}

/// Deletes the unreachable values of discarded rounds.
pub(super) async fn sweep(peer: &Peer, rounds: &LoopRounds, known: &KnownLists) -> Result<(), JobError> {
    known.begin_sweep();
    let mut parts = retrying(peer, values::READ, || peer.job_host().value_names()).await?;
    parts.retain(|part| outermost_loop(part).is_some_and(|id| rounds.current(id) > 0));
    let (unreachable, current): (Vec<_>, Vec<_>) =
        parts.into_iter().partition(|part| rounds.discarded(part).is_some());
    let is_list = |part: &String| values::key_of(part).ends_with(SUFFIX);
    let old_lists = BTreeSet::from_iter(unreachable.iter().filter(|part| is_list(part)).cloned());
    let (mut unreachable, mut followed) = (BTreeSet::from_iter(unreachable), BTreeSet::new());
    // Each list with the offsets of the values that are reachable.
    let mut lists = Vec::from_iter(current.into_iter().filter(is_list).map(|list| (list, 0..=u64::MAX)));
    while !unreachable.is_empty()
        && let Some((list, offsets)) = lists.pop()
    {
        let Some(list) = known.read(peer, list).await? else {
            // Any value may be reachable.
            crate::warn!(
                advice = "watch the free disk space, and raise `value-copies` in later jobs",
                "the old values of a loop are not deleted, because a list of their references is lost"
            );
            return Ok(());
        };
        let handles = list.0.range(offsets).flat_map(|(_, handles)| handles);
        for handle in handles.filter(|_| !made(Mistake::ReachableValueDeleted)) {
            let inner = values::part_name(&format!("{}{SUFFIX}", handle.key), 0);
            for part in values::part_names(handle) {
                unreachable.remove(&part);
            }
            if old_lists.contains(&inner) && followed.insert(handle.clone()) {
                unreachable.remove(&inner);
                lists.push((inner, handle.offset..=handle.offset));
            }
            tokio::task::coop::consume_budget().await;
        }
    }
    Ok(values::delete_parts(peer, unreachable.into_iter().collect()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_no_sweep_uses_leaves_the_cache() {
        let known = KnownLists::default();
        lock(&known.0).insert("list".into(), KnownList { list: Arc::default(), idle_sweeps: 0 });
        (0..MAX_IDLE_SWEEPS).for_each(|_| known.begin_sweep());
        assert_eq!(lock(&known.0).len(), 1);
        known.begin_sweep();
        assert!(lock(&known.0).is_empty());
    }
}
