//! Counted resources of this machine, such as GPUs. All stages of a process share them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::peer::{Builder, Peer};
use crate::watch;

/// A resource is a label of the peer, so other members and `standin status` can see it.
const LABEL_PREFIX: &str = "resource.";

/// Names of resources, each with a number of units.
pub(super) type ResourceNeeds = BTreeMap<String, u16>;

impl Builder {
    /// Declares that this machine has `count` units of a resource for tasks, such as two GPUs. See
    /// [`Map::needs`](crate::job::Map::needs). This sets the label `resource.NAME`.
    #[must_use]
    pub fn task_resource(self, name: &str, count: u16) -> Self {
        self.label(format!("{LABEL_PREFIX}{name}"), count.to_string())
    }
}

pub(crate) struct ResourcePool {
    declared: ResourceNeeds,
    /// The numbers of the free units.
    free: watch::WatchSender<BTreeMap<String, BTreeSet<u16>>>,
}

/// Units that are in use until this is dropped.
pub(super) struct ResourceLease {
    pool: Arc<ResourcePool>,
    pub(super) slots: Arc<BTreeMap<String, Vec<u16>>>,
}

/// How many tasks fit into the given numbers of units.
fn fitting(needs: &ResourceNeeds, units: impl Fn(&str) -> usize) -> usize {
    needs
        .iter()
        .filter_map(|(name, count)| units(name).checked_div((*count).into()))
        .min()
        .unwrap_or(usize::MAX)
}

impl ResourcePool {
    pub(crate) fn of(peer: &Peer) -> Arc<Self> {
        let resource = |(label, count): (&String, &String)| {
            Some((label.strip_prefix(LABEL_PREFIX)?.to_owned(), count.parse().ok()?))
        };
        let declared: ResourceNeeds = peer.job_host().labels().iter().filter_map(resource).collect();
        let free = declared.iter().map(|(name, count)| (name.clone(), (0..*count).collect())).collect();
        Arc::new(Self { declared, free: watch::WatchSender::new(free) })
    }

    /// How many such tasks this machine can run concurrently.
    pub(super) fn capacity(&self, needs: &ResourceNeeds) -> usize {
        fitting(needs, |name| self.declared.get(name).copied().unwrap_or_default().into())
    }

    /// How many more it can start now.
    pub(super) fn available(&self, needs: &ResourceNeeds) -> usize {
        let free = self.free.borrow();
        fitting(needs, |name| free.get(name).map_or(0, BTreeSet::len))
    }

    pub(super) fn changes(&self) -> watch::WatchReceiver<BTreeMap<String, BTreeSet<u16>>> {
        self.free.subscribe()
    }

    pub(super) fn take(self: &Arc<Self>, needs: &ResourceNeeds) -> Option<ResourceLease> {
        let mut slots = None;
        self.free.send_if_modified(|free| {
            if fitting(needs, |name| free.get(name).map_or(0, BTreeSet::len)) > 0 {
                let mut take = |name: &String| free.get_mut(name).and_then(BTreeSet::pop_first);
                let taken = needs
                    .iter()
                    .map(|(name, count)| (name.clone(), (0..*count).filter_map(|_| take(name)).collect()));
                slots = Some(taken.collect());
            }
            // Nobody waits for fewer free units.
            false
        });
        Some(ResourceLease { slots: Arc::new(slots?), pool: self.clone() })
    }
}

impl Drop for ResourceLease {
    fn drop(&mut self) {
        self.pool.free.send_if_modified(|free| {
            for (name, slots) in self.slots.iter() {
                free.entry(name.clone()).or_default().extend(slots);
            }
            !self.slots.is_empty()
        });
    }
}
