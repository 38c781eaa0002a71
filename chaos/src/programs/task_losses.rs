//! Counts the injected faults that have hit each task's process.

use std::collections::BTreeMap;
use tokio::time::Instant;

use super::check::AFTERMATH;
use super::evaluate::Place;

struct LatestAttempt {
    /// The machine of the latest attempt, until a fault hits it.
    machine: Option<usize>,
    started_at: Instant,
    losses: u32,
}

/// A task is identified by its stage and its input.
#[derive(Default)]
pub struct TaskLosses(BTreeMap<(Place, u64), LatestAttempt>);

impl TaskLosses {
    pub fn note_start(&mut self, place: Place, input: u64, machine: usize, now: Instant) {
        let losses = self.0.get(&(place, input)).map_or(0, |task| task.losses);
        self.0.insert((place, input), LatestAttempt { machine: Some(machine), started_at: now, losses });
    }

    /// An older attempt has had time to commit its progress or its result, which resets the count.
    pub fn note_loss(&mut self, machine: usize, now: Instant) {
        for task in self.0.values_mut().filter(|task| task.machine == Some(machine)) {
            task.machine = None;
            task.losses = if now - task.started_at <= AFTERMATH { task.losses + 1 } else { 1 };
        }
    }

    /// The stages with a task that has lost two processes, and has not started again.
    pub fn suspect_stages(&self) -> impl Iterator<Item = Place> {
        let suspects = self.0.iter().filter(|(_, task)| task.losses >= 2 && task.machine.is_none());
        suspects.map(|((place, _), _)| *place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_two_of_its_attempts_makes_a_task_suspect() {
        let now = Instant::now();
        for (machine, after, suspects) in [(1, AFTERMATH, 1), (1, AFTERMATH * 2, 0), (0, AFTERMATH, 0)] {
            let mut tasks = TaskLosses::default();
            tasks.note_start(7, 0, 0, now);
            tasks.note_loss(0, now);
            tasks.note_loss(0, now);
            assert_eq!(tasks.suspect_stages().count(), 0);
            tasks.note_start(7, 0, 1, now);
            tasks.note_loss(machine, now + after);
            assert_eq!(tasks.suspect_stages().count(), suspects);
            tasks.note_start(7, 0, 2, now);
            assert_eq!(tasks.suspect_stages().count(), 0);
        }
    }
}
