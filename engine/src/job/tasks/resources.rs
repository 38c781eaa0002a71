//! This machine's cores, memory and counted resources, such as GPUs. All stages share them through `allocation`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

use crate::clock::Mono;
use crate::job::Job;
use crate::job::tasks::allocation::{
    LaneDemand, LaneSupply, NamedUnits, ShareId, TaskResource, UnitAllocator, UnitCounts, UnitLeaseId,
};
use crate::job::tasks::machine::MachineSize;
use crate::peer::{Builder, Peer};
use crate::task::cpu_time;
use crate::util::lock::lock;

/// The number of broken units that a warning lists.
const UNITS_SHOWN: usize = 16;
/// A resource is a label of the peer, so other members and `standin status` can see it.
const LABEL_PREFIX: &str = "resource.";

/// Memory is reserved in multiples of this many bytes.
const MEMORY_UNIT: u64 = 64 << 20;

/// Names of resources, each with a number of units.
pub(super) type ResourceNeeds = BTreeMap<String, u16>;

impl Builder {
    /// Declares that this machine has `count` units of a resource for tasks, such as two GPUs. See
    /// [`Map::needs`](crate::job::Map::needs). This sets the label `resource.NAME`.
    #[must_use]
    pub fn task_resource(self, name: &str, count: u16) -> Self {
        self.label(format!("{LABEL_PREFIX}{name}"), count.to_string())
    }

    /// Gives up all resources if `standin run -n` has given this machine's to another process.
    #[cfg(feature = "job")]
    pub(in crate::job) fn yield_shared_resources(&mut self) {
        if super::machine::is_given_to_other_process() && self.remove_labels(LABEL_PREFIX) {
            crate::alert!(
                advice = "no action is needed",
                "this process leaves the machine's resources to process 1, so that no two tasks share one"
            );
        }
    }
}

pub(crate) struct ResourcePool {
    peer: Peer,
    pub(super) machine: MachineSize,
    declared: UnitCounts,
    allocator: Mutex<UnitAllocator>,
    runners: Mutex<BTreeMap<ShareId, Arc<Notify>>>,
}

/// One stage's access to the pool, until it [leaves](ResourceShare::leave).
pub(super) struct ResourceShare {
    pool: Arc<ResourcePool>,
    id: ShareId,
}

/// Units that are in use until this is dropped.
pub(super) struct ResourceLease {
    pool: Arc<ResourcePool>,
    id: UnitLeaseId,
    pub(super) slots: Arc<NamedUnits>,
}

pub(super) fn unit_counts(named: &ResourceNeeds, cores: u16, memory_bytes: u64) -> UnitCounts {
    let named = named.iter().map(|(name, count)| (TaskResource::Named(name.clone()), *count));
    let memory = memory_bytes.div_ceil(MEMORY_UNIT).try_into().unwrap_or(u16::MAX);
    let own = [(TaskResource::Core, cores), (TaskResource::Memory, memory)];
    named.chain(own.into_iter().filter(|(_, count)| *count > 0)).collect()
}

impl Job {
    /// Returns the memory that this process divides among the tasks that [declare](crate::job::Map::memory) theirs, in
    /// bytes. That is the machine's memory, or the limit of this process's control group.
    pub fn task_memory(&self) -> u64 {
        self.inner.resources.machine.memory_bytes
    }
}

impl ResourcePool {
    pub(crate) fn of(peer: &Peer) -> Arc<Self> {
        let resource = |(label, count): (&String, &String)| {
            Some((label.strip_prefix(LABEL_PREFIX)?.to_owned(), count.parse().ok()?))
        };
        let named: ResourceNeeds = peer.job_host().labels().iter().filter_map(resource).collect();
        let machine = MachineSize::measure();
        let declared = unit_counts(&named, machine.cores, machine.memory_bytes);
        let allocator = UnitAllocator::new(declared.clone()).into();
        Arc::new(Self { peer: peer.clone(), machine, declared, allocator, runners: Mutex::default() })
    }

    /// How many such tasks this machine can run concurrently.
    pub(super) fn capacity(&self, needs: &UnitCounts) -> usize {
        let tasks = |(resource, count): (&TaskResource, &u16)| {
            self.declared.get(resource).unwrap_or(&0).checked_div(*count)
        };
        needs.iter().filter_map(tasks).min().map_or(usize::MAX, usize::from)
    }

    /// `runner` is notified when the stage's supply changes.
    pub(super) fn join(
        self: &Arc<Self>,
        needs: UnitCounts,
        concurrency: usize,
        runner: Arc<Notify>,
    ) -> ResourceShare {
        let id = lock(&self.allocator).join(needs, concurrency);
        lock(&self.runners).insert(id, runner);
        ResourceShare { pool: self.clone(), id }
    }

    fn update<T>(&self, change: impl FnOnce(&mut UnitAllocator, Mono) -> T) -> T {
        let mut allocator = lock(&self.allocator);
        let outcome = change(&mut allocator, self.peer.job_host().now());
        for id in allocator.to_wake.drain(..) {
            if let Some(runner) = lock(&self.runners).get(&id) {
                runner.notify_one();
            }
        }
        outcome
    }
}

impl ResourceShare {
    pub(super) fn supply(&self) -> LaneSupply {
        lock(&self.pool.allocator).supply(self.id)
    }

    /// The task of each of the stage's abandoned threads.
    pub(super) fn abandoned(&self) -> Vec<u32> {
        lock(&self.pool.allocator).abandoned(self.id).collect()
    }

    /// States the stage's demand, and returns up to `limit` leases for it.
    pub(super) fn request(&self, demand: LaneDemand, limit: usize) -> Vec<ResourceLease> {
        let leases = self.pool.update(|allocator, now| {
            allocator.set_demand(self.id, demand, now, &cpu_time);
            let leases = allocator.take(self.id, limit, now);
            allocator.to_wake.retain(|id| *id != self.id);
            leases
        });
        let lease = |(id, slots)| ResourceLease { pool: self.pool.clone(), id, slots: Arc::new(slots) };
        leases.into_iter().map(lease).collect()
    }

    pub(super) fn set_concurrency(&self, concurrency: usize) {
        self.pool.update(|allocator, now| allocator.set_concurrency(self.id, concurrency, now));
    }

    pub(super) fn leave(&self) {
        lock(&self.pool.runners).remove(&self.id);
        self.pool.update(|allocator, now| allocator.leave(self.id, now));
    }
}

impl ResourceLease {
    pub(super) fn may_continue(&self) -> bool {
        self.pool.update(|allocator, now| allocator.may_continue(self.id, now))
    }

    pub(super) fn note_success(&self) {
        self.pool.update(|allocator, now| allocator.note_success(self.id, now));
    }

    pub(super) fn note_failure(&self) {
        for (resource, mut units) in self.pool.update(|allocator, now| allocator.note_failure(self.id, now)) {
            units.truncate(UNITS_SHOWN);
            crate::warn!(
                node = %self.pool.peer.node_id(), resource, ?units,
                advice = "check the device; the job continues on the other units",
                "tasks keep failing on some units of a resource; those units get no tasks for a while"
            );
        }
    }

    pub(super) fn abandon(&self, task: u32) {
        self.pool.update(|allocator, now| allocator.abandon(self.id, task, now));
    }
}

impl Drop for ResourceLease {
    fn drop(&mut self) {
        self.pool.update(|allocator, now| allocator.release(self.id, now));
    }
}
