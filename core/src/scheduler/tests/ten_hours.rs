//! A ten-hour job on 11 machines that live one hour on average, with tasks of three hours.
//!
//! Time advances a second at a time around every death, replacement and result, and jumps over the quiet in between.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Incarnation, Payload, Presence, SchedulerBench, TaskRecord, TaskUpdates, number};
use crate::scheduler::messages::TaskResult;
use crate::util::prng::Prng;

const MACHINES: u64 = 11;
const TASKS: u32 = 33;
const TASK_SECONDS: u64 = 3 * 3600;
/// A death is noticed after this many seconds, and a replacement takes up to that many.
const DETECTION_SECONDS: u64 = 2;
const REPLACEMENT_SECONDS: u64 = 300;
/// The number of seconds that are simulated one by one before and after an event.
const MARGIN: u64 = 6;

enum ModelMachine {
    Alive { dies_at: u64, task: Option<(u32, u64)> },
    Dead { since: u64, replaced_at: u64 },
}

struct SpotFleet {
    bench: SchedulerBench,
    random: Prng,
    machines: BTreeMap<u64, ModelMachine>,
    second: u64,
    worked: u64,
    /// The newest acknowledged progress of each task.
    saved: BTreeMap<u32, u64>,
}

impl SpotFleet {
    fn start_machine(&mut self, process: u64) {
        let uniform = (self.random.below(1 << 30) + 1) as f64 / f64::from(1 << 30);
        let dies_at = self.second + 1 + (-uniform.ln() * 3600.0) as u64;
        self.machines.insert(process, ModelMachine::Alive { dies_at, task: None });
    }

    fn is_alive(&self, process: u64) -> bool {
        matches!(self.machines.get(&process), Some(ModelMachine::Alive { .. }))
    }

    /// The number of seconds until the next event, or 0 just after one.
    fn quiet(&self) -> u64 {
        let until = |machine: &ModelMachine| match machine {
            ModelMachine::Alive { dies_at, task } => {
                (dies_at - self.second).min(task.map_or(u64::MAX, |(_, step)| TASK_SECONDS - step))
            }
            ModelMachine::Dead { since, .. } if self.second < since + MARGIN => 0,
            ModelMachine::Dead { replaced_at, .. } => replaced_at - self.second,
        };
        self.machines.values().map(until).min().unwrap()
    }

    fn advance(&mut self, seconds: u64) {
        self.second += seconds;
        self.bench.now = self.bench.now + Duration::from_secs(seconds);
        for process in Vec::from_iter(self.machines.keys().copied()) {
            match self.machines.get_mut(&process).unwrap() {
                ModelMachine::Alive { dies_at, task } => {
                    if let Some((_, step)) = task.as_mut().filter(|(_, step)| *step < TASK_SECONDS) {
                        (*step, self.worked) = (*step + seconds, self.worked + seconds);
                    }
                    if *dies_at == self.second {
                        let replaced_at = self.second + MARGIN + self.random.below(REPLACEMENT_SECONDS);
                        self.machines.insert(process, ModelMachine::Dead { since: self.second, replaced_at });
                    }
                }
                ModelMachine::Dead { replaced_at, .. } if *replaced_at == self.second => {
                    self.machines.remove(&process);
                    self.bench.cluster.processes.remove(&Incarnation(process));
                    let replacement = self.bench.admit();
                    self.start_machine(replacement);
                }
                ModelMachine::Dead { since, .. } if *since + DETECTION_SECONDS == self.second => {
                    self.bench.view(process).presence = Presence::Down;
                }
                ModelMachine::Dead { .. } => {}
            }
        }
        let (host, alive) =
            (self.bench.cluster.host, self.machines.keys().copied().filter(|p| self.is_alive(*p)));
        let alive = Vec::from_iter(alive);
        if self.bench.cluster.presence(host) != Presence::Up {
            self.bench.fail_over(*self.random.pick(&alive));
        }
        if self.is_alive(self.bench.cluster.host.0) {
            alive.into_iter().for_each(|process| self.report(process));
            self.bench.step(super::Scheduler::tick);
        }
    }

    fn report(&mut self, process: u64) {
        let Some(ModelMachine::Alive { task, .. }) = self.machines.get_mut(&process) else { return };
        let mut updates = TaskUpdates::default();
        match *task {
            Some((task, TASK_SECONDS)) => {
                updates.results.push(TaskRecord(task, TaskResult::Done(number(task.into()))))
            }
            Some((task, step)) => updates.saves.push((task, number(step))),
            None => {}
        }
        let idle = u32::from(updates.saves.is_empty());
        let (revoked, assigned) = self.bench.sync(process, idle, updates);
        task.take_if(|(task, _)| revoked.contains(*task));
        self.saved.extend(*task);
        for assignment in assigned {
            let step = match assignment.progress {
                Some(Payload::Inline(bytes)) => u64::from_le_bytes(bytes[..].try_into().unwrap()),
                _ => 0,
            };
            assert!(step >= self.saved.get(&assignment.task).copied().unwrap_or(0), "progress went back");
            *task = Some((assignment.task, step));
        }
    }
}

/// Returns the job's duration and the repeated task time, in seconds, and the number of deaths.
fn run(seed: u64) -> [u64; 3] {
    let (bench, random) = (SchedulerBench::new(MACHINES, TASKS), Prng::new(seed));
    let mut fleet =
        SpotFleet { bench, random, machines: BTreeMap::new(), second: 0, worked: 0, saved: BTreeMap::new() };
    (1..=MACHINES).for_each(|process| fleet.start_machine(process));
    fleet.advance(1);
    while fleet.bench.scheduler.finish_order("map0").is_none_or(|order| order == crate::scheduler::UNDECIDED)
    {
        assert!(fleet.second < 13 * 3600, "seed {seed}: the job does not finish");
        fleet.advance(fleet.quiet().saturating_sub(MARGIN).max(1));
    }
    let (mut results, _) = fleet.bench.read();
    results.sort_by_key(|record| record.0);
    let expected = (0..TASKS).map(|task| TaskRecord(task, TaskResult::Done(number(task.into()))));
    assert_eq!(results, Vec::from_iter(expected), "seed {seed}");
    [fleet.second, fleet.worked - u64::from(TASKS) * TASK_SECONDS, fleet.bench.cluster.index - MACHINES]
}

fn check(seeds: u64) {
    let sum = |a: [u64; 3], b: [u64; 3]| [a[0] + b[0], a[1] + b[1], a[2] + b[2]];
    let [seconds, repeated, deaths] = (0..seeds).map(run).fold([0; 3], sum);
    let share = repeated as f64 / (seeds * u64::from(TASKS) * TASK_SECONDS) as f64;
    let hours = seconds as f64 / seeds as f64 / 3600.0;
    println!(
        "on average {hours:.2} hours and {} deaths; {:.3}% of the work repeated",
        deaths / seeds,
        share * 100.0
    );
    assert!(deaths > 50 * seeds && repeated <= 2 * deaths);
}

#[test]
fn a_ten_hour_job_on_short_lived_machines_finishes() {
    check(3);
}

#[test]
#[ignore = "make test-long"]
fn soak_a_ten_hour_job_on_short_lived_machines_finishes_in_a_hundred_seeds() {
    check(100);
}
