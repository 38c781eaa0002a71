//! Which stage may open a lane next.
//!
//! The stage with the fewest lanes goes first. If too few units are free for it, they are reserved for it against the
//! stages that have waited for a shorter time. Running tasks may themselves wait for a task that has no lane, so
//! neither a reservation nor the number of cores holds a task back indefinitely.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::units::UnitSet;
use super::{LaneSupply, ShareId, StageShare, TaskResource, UnitAllocator, UnitLease, UnitLeaseId};
use crate::clock::Mono;

/// How long tasks wait for a core before more of them run than there are cores.
const CORE_WAIT: Duration = Duration::from_secs(3);
const LONGEST_CORE_WAIT: Duration = Duration::from_secs(3600);
/// A process is idle if it uses less than this fraction of its cores.
const IDLE_FRACTION: f64 = 0.25;
/// How long a stage's first reservation keeps units idle.
const RESERVATION_TIME: Duration = Duration::from_secs(120);
/// Each expiry multiplies those times by this, so that they soon exceed the duration of tasks that are merely long.
const GROWTH: u32 = 8;

#[derive(Default)]
pub(super) struct UnitReservation {
    /// Set while the reservation holds another stage back.
    since: Option<Mono>,
    expiries: u32,
    /// The leases up to this one have outlasted a reservation, so the next one does not count on their units.
    outlasted_by: UnitLeaseId,
}

/// A period in which tasks wait for a core, and none gets one.
#[derive(Clone, Copy)]
pub(super) struct CoreStall {
    since: Mono,
    sampled_at: Mono,
    cpu_time: Duration,
}

/// The numbers of free units that a plan has handed out.
type PlannedUnits<'a> = BTreeMap<&'a TaskResource, usize>;

#[derive(Default)]
struct LanePlan {
    granted: BTreeMap<ShareId, usize>,
    /// The stages whose reservations hold another stage back.
    reserving: BTreeSet<ShareId>,
}

fn grown(first: Duration, expiries: u32) -> Duration {
    first.saturating_mul(GROWTH.saturating_pow(expiries))
}

fn add_tasks<'a>(planned: &mut PlannedUnits<'a>, share: &'a StageShare, tasks: usize) {
    for (resource, count) in &share.needs {
        *planned.entry(resource).or_default() += usize::from(*count) * tasks;
    }
}

impl UnitLease {
    fn count_of(&self, resource: &TaskResource) -> usize {
        self.units.iter().filter(|(held, _)| held == resource).map(|(_, units)| units.len()).sum()
    }
}

impl UnitAllocator {
    /// How many of a stage's tasks fit into the given numbers of units.
    fn fitting(&self, share: &StageShare, units: impl Fn(&TaskResource, &UnitSet) -> usize) -> usize {
        let tasks = |(resource, count): (&TaskResource, &u16)| {
            self.resources.get(resource).map_or(0, |set| units(resource, set)).checked_div((*count).into())
        };
        share.needs.iter().filter_map(tasks).min().unwrap_or(usize::MAX)
    }

    /// The number of units that a stage could still get.
    fn remaining(&self, share: &StageShare, resource: &TaskResource, planned: &PlannedUnits<'_>) -> usize {
        let Some((set, count)) = self.resources.get(resource).zip(share.needs.get(resource)) else {
            return 0;
        };
        set.usable(share.request(*count, self.planned_at))
            .saturating_sub(planned.get(resource).copied().unwrap_or(0))
    }

    /// How many more lanes a stage could have if it were alone.
    fn headroom(&self, share: &StageShare) -> usize {
        self.fitting(share, |_, set| set.in_service).min(share.concurrency).saturating_sub(share.running)
    }

    fn wanted(&self, share: &StageShare) -> usize {
        share.demand.tasks.min(self.headroom(share))
    }

    fn is_waiting_for(&self, share: &StageShare, resource: &TaskResource) -> bool {
        share.needs.contains_key(resource) && self.wanted(share) > share.granted
    }

    /// Whether another stage waits for a resource that this one uses.
    pub(super) fn has_rival(&self, id: ShareId) -> bool {
        self.shares.get(&id).into_iter().flat_map(|share| share.needs.keys()).any(|resource| {
            self.shares.iter().any(|(other, share)| *other != id && self.is_waiting_for(share, resource))
        })
    }

    pub fn supply(&self, id: ShareId) -> LaneSupply {
        let Some(share) = self.shares.get(&id) else { return LaneSupply::default() };
        let mut planned = PlannedUnits::new();
        for other in self.shares.values().filter(|other| other.granted > 0) {
            add_tasks(&mut planned, other, other.granted);
        }
        let spare = self.fitting(share, |resource, _| self.remaining(share, resource, &planned));
        let headroom = self.headroom(share);
        let available =
            share.granted.saturating_add(if self.has_rival(id) { 0 } else { spare }).min(headroom);
        let is_exhausted = self.fitting(share, |_, set| set.in_service) == 0;
        LaneSupply { available, is_contended: available < headroom, is_exhausted }
    }

    fn may_reserve(&self, share: &StageShare) -> bool {
        let expected = |resource: &TaskResource, set: &UnitSet| {
            let lasting = self.leases.range(..=share.reservation.outlasted_by).map(|(_, lease)| lease);
            let held =
                lasting.filter(|lease| lease.abandoned_by.is_none()).map(|lease| lease.count_of(resource));
            set.in_service - held.sum::<usize>()
        };
        self.fitting(share, expected) > 0
    }

    /// Whether another task of `share` would take units that `waiter` has been waiting for.
    fn would_overtake(&self, share: &StageShare, waiter: &StageShare, planned: &PlannedUnits<'_>) -> bool {
        let is_scarce = |(resource, count): (&TaskResource, &u16)| {
            let both = share.needs.get(resource).map(|own| usize::from(*own) + usize::from(*count));
            both.is_some_and(|both| self.remaining(waiter, resource, planned) < both)
        };
        waiter.ticket < share.ticket && waiter.needs.iter().any(is_scarce) && self.may_reserve(waiter)
    }

    fn divide(&self) -> LanePlan {
        let (mut plan, mut planned, mut queue) = (LanePlan::default(), PlannedUnits::new(), BTreeSet::new());
        for (id, share) in self.shares.iter().filter(|(_, share)| self.wanted(share) > 0) {
            if share.needs.is_empty() {
                plan.granted.insert(*id, self.wanted(share));
            } else {
                queue.insert((share.running, share.ticket, *id));
            }
        }
        let mut waiters: Vec<(ShareId, &StageShare)> = vec![];
        while let Some((lanes, ticket, id)) = queue.pop_first()
            && let Some(share) = self.shares.get(&id)
        {
            if self.fitting(share, |resource, _| self.remaining(share, resource, &planned)) == 0 {
                waiters.push((id, share));
            } else if let Some((waiter, _)) =
                waiters.iter().find(|(_, waiter)| self.would_overtake(share, waiter, &planned))
            {
                plan.reserving.insert(*waiter);
            } else {
                add_tasks(&mut planned, share, 1);
                let granted = plan.granted.entry(id).or_default();
                *granted += 1;
                queue.extend((*granted < self.wanted(share)).then_some((lanes + 1, ticket, id)));
            }
        }
        plan
    }

    /// Divides the free units again. Every change of the units or the demands must end with this.
    pub(super) fn plan(&mut self, now: Mono) {
        self.planned_at = now;
        for StageShare { reservation, .. } in self.shares.values_mut() {
            let limit = grown(RESERVATION_TIME, reservation.expiries);
            if reservation.since.take_if(|since| now.since(*since) >= limit).is_some() {
                reservation.expiries += 1;
                reservation.outlasted_by = UnitLeaseId(self.counter);
            }
        }
        let plan = self.divide();
        for (id, share) in &mut self.shares {
            let granted = plan.granted.get(id).copied().unwrap_or(0);
            self.to_wake.extend((granted > share.granted).then_some(*id));
            share.granted = granted;
            share.reservation.since =
                plan.reserving.contains(id).then(|| share.reservation.since.unwrap_or(now));
        }
    }

    /// Frees the cores of running tasks if no waiting task has got one for too long: all of them in an idle process,
    /// and otherwise one, because a task may also wait by polling.
    pub(super) fn overcommit_stalled_cores(&mut self, now: Mono, cpu_time: &dyn Fn() -> Duration) {
        if !self.shares.values().any(|share| self.is_waiting_for(share, &TaskResource::Core)) {
            self.stall = None;
            return;
        }
        let stall = *self.stall.get_or_insert_with(|| CoreStall {
            since: now,
            sampled_at: now,
            cpu_time: cpu_time(),
        });
        let interval = now.since(stall.sampled_at);
        if interval < CORE_WAIT {
            return;
        }
        let sample = CoreStall { sampled_at: now, cpu_time: cpu_time(), ..stall };
        let busy_cores = sample.cpu_time.saturating_sub(stall.cpu_time).div_duration_f64(interval);
        let cores = self.resources.get(&TaskResource::Core).map_or(0, |set| set.in_service);
        let excess =
            self.leases.values().filter(|lease| lease.is_overcommitted && lease.abandoned_by.is_none());
        let is_overdue =
            now.since(stall.since) >= grown(CORE_WAIT, excess.count() as u32).min(LONGEST_CORE_WAIT);
        let count = if busy_cores < cores as f64 * IDLE_FRACTION { cores } else { usize::from(is_overdue) };
        self.stall = (count == 0).then_some(sample);
        let holders = self.leases.iter().filter(|(_, lease)| lease.count_of(&TaskResource::Core) > 0);
        for id in Vec::from_iter(holders.map(|(id, _)| *id).take(count)) {
            self.free_core(id);
        }
    }
}
