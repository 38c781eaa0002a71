//! Divides a process's cores and resource units among its stages. Pure: no I/O, clock or randomness.
//!
//! A stage has a *share*, and each of its lanes has a *lease*. `fairness` decides which stage may open a lane next,
//! and `units` which units that lane gets. `shortage` limits the lanes of a stage whose tasks do not fit together.

mod fairness;
mod shortage;
#[cfg(test)]
mod tests;
mod units;

use std::collections::BTreeMap;
use std::time::Duration;

use self::fairness::{CoreStall, UnitReservation};
pub use self::shortage::{LaneLimit, ShortageCause};
use self::units::{UnitRequest, UnitSet};
use crate::clock::Mono;

/// A lane may start further tasks for this long although another stage waits. Each new lane costs a thread.
const TIME_SLICE: Duration = Duration::from_millis(20);
/// The minimum interval between plans that only the passing of time causes.
const PLAN_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskResource {
    /// Unlike other units, a core can be given to a second task.
    Core,
    /// Its units are alike, so none can be broken.
    Memory,
    Named(String),
}

/// Resources, each with a number of units.
pub type UnitCounts = BTreeMap<TaskResource, u16>;
/// Names of resources, each with the numbers of some of its units.
pub type NamedUnits = BTreeMap<String, Vec<u16>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareId(u64);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnitLeaseId(u64);

/// The tasks of a stage that wait for a lane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LaneDemand {
    pub tasks: usize,
    /// Whether one of them has failed before and has only one attempt left.
    pub has_last_attempt: bool,
}

/// What a stage can expect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LaneSupply {
    /// The number of lanes that it could open now.
    pub available: usize,
    /// Whether other stages or broken units make that fewer than it would be otherwise.
    pub is_contended: bool,
    /// Whether abandoned threads leave too few units for a single task.
    pub is_exhausted: bool,
}

#[derive(Default)]
struct StageShare {
    needs: UnitCounts,
    concurrency: usize,
    demand: LaneDemand,
    /// The number of its leases that are not abandoned.
    running: usize,
    /// The number of lanes that the current plan lets it open.
    granted: usize,
    /// Lower for a stage that has waited longer.
    ticket: u64,
    reservation: UnitReservation,
}

struct UnitLease {
    share: ShareId,
    units: Vec<(TaskResource, Vec<u16>)>,
    since: Mono,
    /// The task whose abandoned thread has the units.
    abandoned_by: Option<u32>,
    /// Whether its core has been given to another task.
    is_overcommitted: bool,
}

#[derive(Default)]
pub struct UnitAllocator {
    resources: BTreeMap<TaskResource, UnitSet>,
    shares: BTreeMap<ShareId, StageShare>,
    leases: BTreeMap<UnitLeaseId, UnitLease>,
    /// The source of ids and tickets.
    counter: u64,
    planned_at: Mono,
    stall: Option<CoreStall>,
    /// The stages whose supply has changed in a way that they must act on. The caller empties this.
    pub to_wake: Vec<ShareId>,
}

impl StageShare {
    fn request(&self, count: u16, now: Mono) -> UnitRequest {
        UnitRequest { count: count.into(), is_last_attempt: self.demand.has_last_attempt, now }
    }
}

impl UnitAllocator {
    pub fn new(declared: UnitCounts) -> Self {
        let resources = declared.into_iter().map(|(resource, count)| (resource, UnitSet::new(count)));
        Self { resources: resources.collect(), ..Self::default() }
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub fn join(&mut self, needs: UnitCounts, concurrency: usize) -> ShareId {
        let id = ShareId(self.next_number());
        self.shares.insert(id, StageShare { needs, concurrency, ..StageShare::default() });
        id
    }

    /// Lanes beyond the new limit close after their current tasks.
    pub fn set_concurrency(&mut self, id: ShareId, concurrency: usize, now: Mono) {
        self.shares.entry(id).and_modify(|share| share.concurrency = concurrency);
        self.plan(now);
    }

    /// The stage's leases remain until they are released.
    pub fn leave(&mut self, id: ShareId, now: Mono) {
        self.shares.remove(&id);
        self.plan(now);
    }

    /// A stage with waiting tasks must repeat this several times a second. `cpu_time` is that of the whole process.
    pub fn set_demand(
        &mut self,
        id: ShareId,
        demand: LaneDemand,
        now: Mono,
        cpu_time: &dyn Fn() -> Duration,
    ) {
        let ticket = self.next_number();
        let Some(share) = self.shares.get_mut(&id) else { return };
        let before = std::mem::replace(&mut share.demand, demand);
        if before.tasks == 0 {
            share.ticket = ticket;
        }
        if before != demand || now.since(self.planned_at) >= PLAN_INTERVAL {
            self.overcommit_stalled_cores(now, cpu_time);
            self.plan(now);
        }
    }

    /// Opens up to `limit` of the lanes that the stage has been granted.
    pub fn take(&mut self, id: ShareId, limit: usize, now: Mono) -> Vec<(UnitLeaseId, NamedUnits)> {
        let count = self.shares.get(&id).map_or(0, |share| share.granted.min(limit));
        let leases = Vec::from_iter((0..count).filter_map(|_| self.lease(id, now)));
        if count > 0 {
            self.plan(now);
        }
        leases
    }

    fn lease(&mut self, id: ShareId, now: Mono) -> Option<(UnitLeaseId, NamedUnits)> {
        let number = self.next_number();
        let share = self.shares.get_mut(&id)?;
        let (mut units, mut named) = (vec![], NamedUnits::new());
        for (resource, count) in &share.needs {
            // The units that the plan has counted are those that were usable at its time.
            let taken = self.resources.get_mut(resource)?.take(share.request(*count, self.planned_at));
            match resource {
                TaskResource::Core => self.stall = None,
                TaskResource::Memory => {}
                TaskResource::Named(name) => _ = named.insert(name.clone(), taken.clone()),
            }
            units.push((resource.clone(), taken));
        }
        share.running += 1;
        share.demand.tasks -= 1;
        share.ticket = number;
        let lease = UnitLease { share: id, units, since: now, abandoned_by: None, is_overcommitted: false };
        self.leases.insert(UnitLeaseId(number), lease);
        Some((UnitLeaseId(number), named))
    }

    /// Whether a lane may start another task with the same units.
    pub fn may_continue(&self, id: UnitLeaseId, now: Mono) -> bool {
        let Some(lease) = self.leases.get(&id) else { return false };
        let has_failed = lease.units.iter().any(|(resource, units)| {
            self.resources
                .get(resource)
                .is_some_and(|set| units.iter().any(|unit| set.failures_of(*unit) > 0))
        });
        let must_yield = now.since(lease.since) >= TIME_SLICE && self.has_rival(lease.share);
        let is_excess = self.shares.get(&lease.share).is_some_and(|share| share.running > share.concurrency);
        !has_failed && !must_yield && !lease.is_overcommitted && !is_excess
    }

    fn for_each_unit(&mut self, id: UnitLeaseId, mut visit: impl FnMut(&TaskResource, &mut UnitSet, u16)) {
        for (resource, units) in self.leases.get(&id).into_iter().flat_map(|lease| &lease.units) {
            if let Some(set) = self.resources.get_mut(resource) {
                units.iter().for_each(|unit| visit(resource, set, *unit));
            }
        }
    }

    pub fn note_success(&mut self, id: UnitLeaseId, now: Mono) {
        let mut had_failed = false;
        self.for_each_unit(id, |_, set, unit| {
            had_failed |= set.failures_of(unit) > 0;
            set.note_success(unit);
        });
        if had_failed {
            self.plan(now);
        }
    }

    /// Returns the units that this failure pauses while other units work.
    pub fn note_failure(&mut self, id: UnitLeaseId, now: Mono) -> NamedUnits {
        let mut paused = NamedUnits::new();
        self.for_each_unit(id, |resource, set, unit| {
            if let TaskResource::Named(name) = resource
                && set.note_failure(unit, now)
            {
                paused.entry(name.clone()).or_default().push(unit);
            }
        });
        paused.retain(|name, _| {
            self.resources.get(&TaskResource::Named(name.clone())).is_some_and(UnitSet::has_working_unit)
        });
        self.plan(now);
        paused
    }

    /// Makes a lease's core available although its thread still runs.
    fn free_core(&mut self, id: UnitLeaseId) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        let Some(cores) = self.resources.get_mut(&TaskResource::Core) else { return };
        for (_, units) in lease.units.extract_if(.., |(resource, _)| *resource == TaskResource::Core) {
            units.into_iter().for_each(|unit| cores.release(unit));
            lease.is_overcommitted = true;
        }
    }

    /// The lane is gone, but its thread still runs `task` and keeps the named units until the lease is released.
    pub fn abandon(&mut self, id: UnitLeaseId, task: u32, now: Mono) {
        self.free_core(id);
        self.for_each_unit(id, |_, set, unit| set.abandon(unit));
        let Some(lease) = self.leases.get_mut(&id) else { return };
        if lease.abandoned_by.replace(task).is_none() {
            self.shares.entry(lease.share).and_modify(|share| share.running -= 1);
        }
        self.to_wake.extend(self.shares.keys());
        self.plan(now);
    }

    pub fn release(&mut self, id: UnitLeaseId, now: Mono) {
        self.for_each_unit(id, |_, set, unit| set.release(unit));
        let Some(lease) = self.leases.remove(&id) else { return };
        match lease.abandoned_by {
            Some(_) => self.to_wake.extend(self.shares.keys()),
            None => _ = self.shares.entry(lease.share).and_modify(|share| share.running -= 1),
        }
        self.plan(now);
    }

    /// The task of each abandoned thread of a stage.
    pub fn abandoned(&self, id: ShareId) -> impl Iterator<Item = u32> {
        self.leases.values().filter(move |lease| lease.share == id).filter_map(|lease| lease.abandoned_by)
    }
}
