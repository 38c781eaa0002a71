//! Notices that a loop's step waits for stages outside its round, as when it sends work to a long-lived tokio task.
//!
//! A process that skips rounds never starts those stages, whereas it repeats those of an independent branch. A
//! delegated stage lies within an interval in which the step has no stage of its own, and begins or ends that interval.

use std::collections::BTreeMap;
use tokio::time::Instant;

use crate::job::scheduler::{ConcurrentStarts, MAX_CONCURRENT_NAMES, NameUses, note_use};
use crate::job::tasks::starts::CONTINUATION;

/// The evidence for one name.
#[derive(Default)]
struct DelegationCounts {
    delegated: u64,
    independent: u64,
}

#[derive(Default)]
pub(super) struct StepObserver {
    /// The steps in progress, including those of inner loops, minus the stages and loops in their rounds.
    idle_steps: i64,
    /// When that number last changed.
    last_event: Option<Instant>,
    /// Stages that started earlier may belong to a step that was dropped.
    valid_since: Option<Instant>,
    /// A stage that was delegated if the step continues now, and when it ended.
    undecided: Option<(String, Instant)>,
    names: BTreeMap<String, DelegationCounts>,
}

impl StepObserver {
    /// `change` is 1 when a step starts or one of its stages ends, and -1 for the reverse.
    pub(super) fn note_step_event(&mut self, change: i64, now: Instant) {
        if let Some((name, ended)) = self.undecided.take() {
            self.count(name, now - ended < CONTINUATION, 1);
        }
        self.idle_steps += change;
        self.last_event = Some(now);
    }

    pub(super) fn note_dropped_step(&mut self, now: Instant) {
        self.valid_since = Some(now);
    }

    /// A stage or loop outside the round has ended.
    pub(super) fn note_outside_stage(&mut self, name: &str, started: Instant, now: Instant) {
        if self.valid_since.is_some_and(|since| started <= since) {
            return;
        }
        if let Some((earlier, _)) = self.undecided.take_if(|(_, ended)| started - *ended >= CONTINUATION) {
            self.count(earlier, false, 1);
        }
        match self.last_event.filter(|at| self.idle_steps > 0 && *at <= started) {
            // The step has continued without it, which outweighs any coincidences.
            None => self.count(name.to_owned(), false, u64::MAX),
            Some(at) if started - at < CONTINUATION => self.count(name.to_owned(), true, 1),
            Some(_) => self.undecided = Some((name.to_owned(), now)),
        }
    }

    fn count(&mut self, name: String, is_delegated: bool, weight: u64) {
        if self.names.len() < MAX_CONCURRENT_NAMES || self.names.contains_key(&name) {
            let counts = self.names.entry(name).or_default();
            let count = if is_delegated { &mut counts.delegated } else { &mut counts.independent };
            *count = count.saturating_add(weight);
        }
    }

    pub(super) fn add_to(&self, record: &mut ConcurrentStarts) {
        for (name, counts) in self.names.iter().filter(|(_, counts)| counts.delegated > 0) {
            note_use(&mut record.delegated, name, counts.delegated);
            note_use(&mut record.independent, name, counts.independent);
        }
    }
}

/// The uses of the names whose stages were mostly delegated.
pub(super) fn delegated_uses(record: &ConcurrentStarts) -> NameUses {
    let mut uses = record.branches.clone();
    uses.retain(|name, _| record.delegated.get(name) > record.independent.get(name));
    uses
}

/// The uses of the names whose stages were spawned by a step, or mostly delegated.
pub(super) fn uses_for_steps(record: &ConcurrentStarts) -> NameUses {
    let mut uses = delegated_uses(record);
    for (name, spawned) in &record.spawned {
        let count = uses.entry(name.clone()).or_default();
        *count = *spawned.max(count);
    }
    uses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_both_spawned_and_delegated_counts_up_to_its_last_use() {
        let uses = |count| NameUses::from([("fit".to_owned(), count)]);
        for (branches, spawned) in [(uses(5), uses(3)), (uses(3), uses(5))] {
            let record = ConcurrentStarts { branches, spawned, delegated: uses(2), ..Default::default() };
            assert_eq!(uses_for_steps(&record), uses(5));
        }
    }
}
