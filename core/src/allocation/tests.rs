//! Scenarios for a process with two cores and some GPUs.

use super::*;

const ENDLESS: LaneDemand = LaneDemand { tasks: usize::MAX, has_last_attempt: false };

fn gpu() -> TaskResource {
    TaskResource::Named("gpu".into())
}

struct Scenario {
    allocator: UnitAllocator,
    now: Mono,
    cpu_time: Duration,
}

impl Scenario {
    fn with_gpus(count: u16) -> Self {
        let allocator = UnitAllocator::new([(TaskResource::Core, 2), (gpu(), count)].into());
        Self { allocator, now: Mono(1), cpu_time: Duration::ZERO }
    }

    /// A stage that always has waiting tasks.
    fn stage(&mut self, resource: TaskResource, count: u16) -> ShareId {
        let id = self.allocator.join([(resource, count)].into(), usize::MAX);
        self.demand(id, ENDLESS);
        id
    }

    fn demand(&mut self, id: ShareId, demand: LaneDemand) {
        self.allocator.set_demand(id, demand, self.now, &|| self.cpu_time);
    }

    #[track_caller]
    fn take<const N: usize>(&mut self, id: ShareId) -> [UnitLeaseId; N] {
        let leases = self.allocator.take(id, usize::MAX, self.now);
        Vec::from_iter(leases.into_iter().map(|(lease, _)| lease)).try_into().unwrap()
    }

    fn release(&mut self, lease: UnitLeaseId) {
        self.allocator.release(lease, self.now);
    }

    fn fail(&mut self, lease: UnitLeaseId) -> NamedUnits {
        let paused = self.allocator.note_failure(lease, self.now);
        assert!(!self.allocator.may_continue(lease, self.now));
        self.release(lease);
        paused
    }

    fn units(&self, lease: UnitLeaseId) -> &[u16] {
        &self.allocator.leases[&lease].units[0].1
    }

    /// Lets time pass until the stage may open a lane, for a day at most.
    fn seconds_until_granted(&mut self, id: ShareId, busy_cores: u64) -> Option<u32> {
        (1..86_400).find(|_| {
            self.now = self.now + Duration::from_secs(1);
            self.cpu_time += Duration::from_secs(busy_cores);
            self.demand(id, self.allocator.shares[&id].demand);
            self.allocator.supply(id).available > 0
        })
    }
}

#[test]
fn stages_take_turns_on_the_cores() {
    let mut it = Scenario::with_gpus(0);
    let stages = [(); 8].map(|()| it.stage(TaskResource::Core, 1));
    let ([_long], [mut short]) = (it.take(stages[0]), it.take(stages[1]));
    for next in [2, 3, 4, 5, 6, 7, 1, 2] {
        assert!(stages.iter().all(|stage| it.allocator.supply(*stage).available == 0));
        it.allocator.to_wake.clear();
        it.release(short);
        assert_eq!(it.allocator.to_wake, [stages[next]]);
        [short] = it.take(stages[next]);
    }
}

#[test]
fn a_lane_yields_after_its_time_slice_only_to_a_stage_that_waits_for_its_resource() {
    let mut it = Scenario::with_gpus(1);
    let (first, other) = (it.stage(TaskResource::Core, 1), it.stage(gpu(), 1));
    let ([lease, _], [_]) = (it.take(first), it.take(other));
    it.stage(gpu(), 1);
    assert!(it.allocator.may_continue(lease, it.now + TIME_SLICE));
    assert_eq!(it.allocator.supply(first), LaneSupply::default());
    let second = it.stage(TaskResource::Core, 1);
    assert!(it.allocator.supply(second).is_contended);
    assert!(
        it.allocator.may_continue(lease, it.now) && !it.allocator.may_continue(lease, it.now + TIME_SLICE)
    );
    it.allocator.leave(second, it.now);
    assert!(it.allocator.may_continue(lease, it.now + TIME_SLICE));
}

#[test]
fn a_stage_without_needs_has_only_its_own_limit() {
    let mut it = Scenario::with_gpus(0);
    let (busy, own) = (it.stage(TaskResource::Core, 1), it.allocator.join(UnitCounts::new(), 3));
    it.demand(own, ENDLESS);
    let ([_, _], [_, _, _]) = (it.take(busy), it.take(own));
}

#[test]
fn tasks_that_use_no_cpu_give_up_their_cores() {
    let mut it = Scenario::with_gpus(0);
    let first = it.stage(TaskResource::Core, 1);
    let [waiting, _] = it.take(first);
    let second = it.stage(TaskResource::Core, 1);
    assert_eq!(it.seconds_until_granted(second, 0), Some(3));
    let [_, _] = it.take(second);
    assert!(!it.allocator.may_continue(waiting, it.now));
    it.release(waiting);
    let [] = it.take(first);
}

#[test]
fn a_busy_process_exceeds_its_cores_ever_more_slowly() {
    let mut it = Scenario::with_gpus(0);
    let first = it.stage(TaskResource::Core, 1);
    let [_, _] = it.take(first);
    let stages = [(); 6].map(|()| it.stage(TaskResource::Core, 1));
    let waits = stages.map(|stage| {
        let wait = it.seconds_until_granted(stage, 2).unwrap();
        let [_] = it.take(stage);
        wait
    });
    assert_eq!(waits, [3, 25, 193, 1537, 3601, 3601]);
}

#[test]
fn large_and_small_tasks_alternate_and_each_uses_all_units() {
    let mut it = Scenario::with_gpus(4);
    let (small, large) = (it.stage(gpu(), 1), it.stage(gpu(), 4));
    for _ in 0..3 {
        for lease in it.take::<4>(small) {
            let ([], []) = (it.take(small), it.take(large));
            it.release(lease);
        }
        let ([], [lease]) = (it.take(small), it.take(large));
        it.release(lease);
    }
}

#[test]
fn a_reservation_expires_and_returns_for_longer_when_the_task_in_its_way_has_ended() {
    let mut it = Scenario::with_gpus(2);
    let (small, _large) = (it.stage(gpu(), 1), it.stage(gpu(), 2));
    let [lasting, mut other] = it.take(small);
    it.release(other);
    assert_eq!(it.seconds_until_granted(small, 0), Some(120));
    [other] = it.take(small);
    it.release(other);
    let [_] = it.take(small);
    it.release(lasting);
    assert_eq!(it.seconds_until_granted(small, 0), Some(960));
}

#[test]
fn a_unit_that_keeps_failing_is_paused_until_a_task_succeeds_on_it() {
    let mut it = Scenario::with_gpus(2);
    let stage = it.stage(gpu(), 1);
    let [mut broken, _] = it.take(stage);
    for pause in [1, 1, 5, 10, 20, 40, 80, 160, 320, 600, 600] {
        assert_eq!(it.fail(broken).get("gpu"), (pause > 1).then_some(&vec![0]));
        assert_eq!(it.seconds_until_granted(stage, 0), Some(pause));
        [broken] = it.take(stage);
    }
    it.allocator.note_success(broken, it.now);
    assert!(it.allocator.may_continue(broken, it.now) && it.fail(broken).is_empty());
}

#[test]
fn a_last_attempt_waits_for_the_best_unit_unless_that_is_abandoned() {
    let mut it = Scenario::with_gpus(2);
    let stage = it.stage(gpu(), 1);
    let [broken, working] = it.take(stage);
    it.fail(broken);
    it.demand(stage, LaneDemand { has_last_attempt: true, ..ENDLESS });
    assert_eq!(it.seconds_until_granted(stage, 0), None);
    it.release(working);
    let [last] = it.take(stage);
    assert_eq!(it.units(last), [1]);
    it.allocator.abandon(last, 0, it.now);
    let [_] = it.take(stage);
}

#[test]
fn tasks_that_fail_everywhere_try_every_unit_and_never_wait() {
    let mut it = Scenario::with_gpus(4);
    let stage = it.stage(gpu(), 2);
    for expected in [[0, 1], [2, 3]].repeat(5) {
        it.demand(stage, LaneDemand { tasks: 1, has_last_attempt: true });
        let [lease] = it.take(stage);
        assert_eq!(it.units(lease), expected);
        assert!(it.fail(lease).is_empty());
    }
}

#[test]
fn an_abandoned_thread_keeps_its_units_beyond_its_stage_but_not_its_core() {
    let mut it = Scenario::with_gpus(2);
    let (first, plain) = (it.stage(gpu(), 1), it.stage(TaskResource::Core, 1));
    let ([hung, other], [on_core, _]) = (it.take(first), it.take(plain));
    it.allocator.abandon(on_core, 3, it.now);
    let [_] = it.take(plain);
    it.allocator.abandon(hung, 7, it.now);
    assert!(it.allocator.abandoned(first).eq([7]));
    it.release(other);
    it.allocator.leave(first, it.now);

    let (large, small) = (it.stage(gpu(), 2), it.stage(gpu(), 1));
    assert_eq!(it.allocator.supply(large), LaneSupply { is_exhausted: true, ..LaneSupply::default() });
    let [lease] = it.take(small);
    assert_eq!(it.units(lease), [1]);
    it.allocator.to_wake.clear();
    it.release(hung);
    assert!(it.allocator.to_wake.contains(&large) && !it.allocator.supply(large).is_exhausted);
}

#[test]
fn no_order_of_events_gives_a_unit_to_two_tasks_or_leaves_all_units_idle() {
    let (mut it, mut random) = (Scenario::with_gpus(5), blake3::Hasher::new().finalize_xof());
    let stages = [1, 1, 2, 3, 5].map(|count| it.stage(gpu(), count));
    for _ in 0..20_000 {
        let mut bytes = [0; 3];
        random.fill(&mut bytes);
        let [event, which, amount] = bytes.map(usize::from);
        it.now = it.now + Duration::from_millis(amount as u64 * 50);
        let stage = stages[which % stages.len()];
        match (event % 8, it.allocator.leases.keys().nth(which % 3).copied()) {
            (0, _) => it.demand(stage, LaneDemand { tasks: amount % 5, has_last_attempt: amount % 2 == 0 }),
            (1, Some(lease)) => it.allocator.abandon(lease, 0, it.now),
            (2, Some(lease)) => it.allocator.note_success(lease, it.now),
            (3, Some(lease)) => _ = it.allocator.note_failure(lease, it.now),
            (4, Some(lease)) => it.release(lease),
            _ => _ = it.allocator.take(stage, amount % 4, it.now),
        }
        let UnitAllocator { leases, shares, .. } = &it.allocator;
        let mut in_use = std::collections::BTreeSet::new();
        for (id, lease) in leases {
            assert_eq!(it.units(*id).len(), usize::from(shares[&lease.share].needs[&gpu()]));
            assert!(it.units(*id).iter().all(|unit| in_use.insert(*unit)));
        }
        let is_idle = leases.is_empty() && shares.values().all(|share| share.granted == 0);
        assert!(!is_idle || shares.values().all(|share| share.demand.tasks == 0));
    }
}
