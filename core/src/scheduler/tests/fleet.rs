//! Random fleets, a second at a time: a task that kills its process is contained, and no other task fails.

use std::collections::BTreeMap;
use std::time::Duration;

use super::scenarios::done;
use super::{Incarnation, Presence, Scheduler, SchedulerBench, TaskUpdates};
use crate::scheduler::messages::TaskResult;
use crate::util::prng::Prng;

const DETECTION_SECONDS: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Comeback {
    Thaw,
    Restart,
    Replacement,
}

/// No task saves progress.
#[derive(Debug, Clone, Copy)]
struct FleetPlan {
    machines: u64,
    lanes: u32,
    tasks: u32,
    task_seconds: u64,
    /// The tasks below this number kill their process.
    poisonous: u32,
    /// A process with more tasks runs out of memory.
    fitting: u32,
    /// Whether every task kills the process of the second machine.
    has_broken_machine: bool,
    /// The age at which a task has those effects.
    fatal_second: u64,
    comeback: Comeback,
    downtime: u64,
}

struct RandomFleet {
    plan: FleetPlan,
    bench: SchedulerBench,
    random: Prng,
    /// The lost processes, and for how many seconds.
    away: BTreeMap<u64, u64>,
    crashes: u64,
    most_away: u64,
}

impl RandomFleet {
    fn new(seed: u64, adjust: impl Fn(&mut FleetPlan, &mut Prng)) -> Self {
        let mut random = Prng::new(seed);
        let (machines, lanes) = (*random.pick(&[3, 5, 11]), *random.pick(&[1, 2, 8]));
        let mut plan = FleetPlan {
            machines,
            lanes,
            tasks: 1 + random.below(machines * u64::from(lanes) * 3) as u32,
            task_seconds: 60,
            poisonous: 0,
            fitting: lanes,
            has_broken_machine: false,
            fatal_second: *random.pick(&[1, 5, 40]),
            comeback: Comeback::Restart,
            downtime: 1 + random.below(12),
        };
        adjust(&mut plan, &mut random);
        println!("seed {seed}: {plan:?}");
        let bench = SchedulerBench::new(plan.machines, plan.tasks);
        Self { plan, bench, random, away: BTreeMap::new(), crashes: 0, most_away: 0 }
    }

    fn alive(&self) -> Vec<u64> {
        self.bench.cluster.processes.keys().map(|p| p.0).filter(|p| !self.away.contains_key(p)).collect()
    }

    fn update_members(&mut self) {
        for (process, seconds) in std::mem::take(&mut self.away) {
            match self.plan.comeback {
                _ if seconds < self.plan.downtime => {
                    self.away.insert(process, seconds + 1);
                    if seconds >= DETECTION_SECONDS {
                        self.bench.view(process).presence = Presence::Down;
                    }
                }
                Comeback::Thaw => self.bench.view(process).presence = Presence::Up,
                Comeback::Restart => _ = self.bench.restart(process),
                Comeback::Replacement => {
                    let successor = self.bench.restart(process);
                    self.bench.view(successor).disk.0 = successor;
                }
            }
        }
        let views = &mut self.bench.cluster.processes;
        let up = views.values().filter(|view| view.presence == Presence::Up).count() as u64;
        views.values_mut().for_each(|view| view.is_expendable = up > self.plan.machines / 2 + 1);
    }

    fn tasks_older_than(&self, process: u64, seconds: u64) -> Vec<u32> {
        let held = self.bench.held.get(&process).into_iter().flat_map(BTreeMap::keys).copied();
        held.filter(|task| self.bench.now.since(self.bench.started[&(process, *task)]).as_secs() >= seconds)
            .collect()
    }

    fn advance(&mut self) {
        self.bench.now = self.bench.now + Duration::from_secs(1);
        self.update_members();
        for process in self.alive() {
            let is_broken = self.plan.has_broken_machine && self.bench.view(process).node.as_str() == "w2";
            let grown = self.tasks_older_than(process, self.plan.fatal_second);
            if grown.len() as u32 > self.plan.fitting
                || grown.iter().any(|task| is_broken || *task < self.plan.poisonous)
            {
                self.away.insert(process, 0);
                self.crashes += 1;
            }
        }
        self.most_away = self.most_away.max(self.away.len() as u64);
        let mut alive = self.alive();
        if alive.len() as u64 <= self.plan.machines / 2 {
            return;
        }
        let first = self.random.below(alive.len() as u64);
        alive.rotate_left(first as usize);
        if self.bench.cluster.is_lost(self.bench.cluster.host) {
            self.bench.step(|_, step| step.needs_checkpoint = true);
            self.bench.fail_over(alive[0]);
        }
        if alive.iter().any(|process| Incarnation(*process) == self.bench.cluster.host) {
            self.bench.step(Scheduler::tick);
            alive.into_iter().for_each(|process| self.report(process));
        }
    }

    fn report(&mut self, process: u64) {
        let finished = self.tasks_older_than(process, self.plan.task_seconds);
        let busy = self.tasks_older_than(process, 0).len() - finished.len();
        let results = finished.into_iter().flat_map(|task| done(task, 0).results).collect();
        self.bench.try_sync(
            process,
            self.plan.lanes - busy as u32,
            TaskUpdates { results, ..TaskUpdates::default() },
        );
    }

    /// Loses `victims` random processes every 15 seconds on average.
    fn churn(&mut self, seconds: u64, victims: u64) {
        for _ in 0..seconds {
            self.advance();
            if self.random.below(15) == 0 {
                for _ in 0..victims.min(self.alive().len() as u64) {
                    let alive = self.alive();
                    self.away.insert(*self.random.pick(&alive), 0);
                }
            }
        }
    }

    /// Runs the stage to its end. Exactly the poisonous tasks must fail.
    fn finish(&mut self) {
        while !self.bench.read().1 {
            assert!(self.bench.now.0 < 50_000 * 1_000_000_000, "no end: {:?}", self.bench.reason());
            (0..20).for_each(|_| self.advance());
        }
        for record in self.bench.read().0 {
            assert_eq!(
                matches!(record.1, TaskResult::Failed(_)),
                record.0 < self.plan.poisonous,
                "{record:?}"
            );
        }
    }
}

fn harmless_tasks(seed: u64) {
    let mut fleet = RandomFleet::new(seed, |plan, random| {
        plan.machines = 11;
        plan.tasks = plan.tasks.min(30);
        plan.task_seconds = *random.pick(&[8, 200, 3600]);
        plan.comeback = *random.pick(&[Comeback::Thaw, Comeback::Restart, Comeback::Replacement]);
        plan.downtime = *random.pick(&[4, 20, 45]);
    });
    let victims = *fleet.random.pick(&[1, 1, 1, 4, 11]);
    fleet.churn(1800, victims);
    fleet.plan.task_seconds = 60;
    fleet.finish();
}

fn poisonous_tasks(seed: u64) {
    let mut fleet = RandomFleet::new(seed, |plan, random| {
        plan.poisonous = *random.pick(&[1, 1, 3]);
        if plan.fatal_second < 10 && random.chance(50) {
            plan.comeback = Comeback::Replacement;
        }
    });
    fleet.finish();
    if fleet.plan.poisonous == 1 {
        assert!(fleet.most_away <= fleet.plan.machines / 2, "the majority was lost");
        assert!(fleet.crashes <= 5, "{} crashes", fleet.crashes);
    }
    assert!(fleet.crashes <= u64::from(fleet.plan.poisonous) * 12, "{} crashes", fleet.crashes);
}

fn large_tasks(seed: u64) {
    let mut fleet = RandomFleet::new(seed, |plan, random| {
        plan.fitting = 1 + random.below(plan.lanes.into()) as u32;
    });
    fleet.finish();
    assert!(fleet.crashes <= fleet.plan.machines * 8, "{} crashes", fleet.crashes);
}

fn broken_machine(seed: u64) {
    RandomFleet::new(seed, |plan, _| plan.has_broken_machine = true).finish();
}

#[test]
fn churn_freezes_and_outages_fail_no_task() {
    (0..12).for_each(harmless_tasks);
}

#[test]
fn only_the_tasks_that_kill_their_process_fail() {
    (0..30).for_each(poisonous_tasks);
}

#[test]
fn tasks_that_run_out_of_memory_together_all_finish() {
    (0..20).for_each(large_tasks);
}

#[test]
fn a_machine_that_keeps_crashing_fails_no_task() {
    (0..20).for_each(broken_machine);
}

#[test]
fn a_task_that_outlasts_every_machine_is_reported_until_one_lasts() {
    let mut fleet = RandomFleet::new(0, |plan, _| {
        *plan = FleetPlan {
            machines: 11,
            tasks: 1,
            task_seconds: 3600,
            comeback: Comeback::Replacement,
            ..*plan
        };
    });
    fleet.churn(3600, 1);
    assert!(fleet.bench.reason().unwrap().contains("processes without saving progress"));
    fleet.churn(2400, 0);
    assert_eq!(fleet.bench.reason(), None);
    fleet.finish();
}

#[test]
#[ignore = "make test-long"]
fn soak_random_fleets_fail_exactly_the_poisonous_tasks() {
    let scenarios: [fn(u64); 4] = [poisonous_tasks, large_tasks, broken_machine, harmless_tasks];
    let fails = |seed: &u64| std::panic::catch_unwind(|| scenarios.map(|scenario| scenario(*seed))).is_err();
    assert_eq!(Vec::from_iter((0..400).filter(fails)), [0_u64; 0]);
}

#[test]
fn a_task_that_crashes_late_fails_although_restarts_are_slow() {
    for seed in 0..12 {
        let mut fleet = RandomFleet::new(seed, |plan, random| {
            (plan.poisonous, plan.fatal_second) = (1, *random.pick(&[15, 40]));
            plan.downtime = *random.pick(&[45, 300]);
        });
        fleet.finish();
        assert!(fleet.crashes <= 15, "{} crashes", fleet.crashes);
    }
}

#[test]
fn five_machines_without_replacements_identify_a_quick_crash_among_short_tasks() {
    for seed in 0..12 {
        let mut fleet = RandomFleet::new(seed, |plan, random| {
            (plan.machines, plan.lanes, plan.fitting) = (5, *random.pick(&[4, 8]), 8);
            (plan.poisonous, plan.fatal_second, plan.task_seconds, plan.downtime) = (1, 1, 3, u64::MAX);
        });
        fleet.finish();
        assert_eq!(fleet.crashes, 2);
    }
}
