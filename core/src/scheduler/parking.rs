//! Moves unfinished stages that all processes have left out of the scheduler's state, and back when one is needed.
//!
//! A replacement replays such a stage and may run more of its tasks, so it cannot be archived or dropped. Each parked
//! state has a new generation, and the newest one counts. Chores can therefore be repeated or delayed.

use std::time::Duration;

use crate::clock::Mono;
use crate::codec::{decode_value, encode_value};
use crate::scheduler::messages::{ParkedStage, parked_name};
use crate::scheduler::stage::Stage;
use crate::scheduler::{Scheduler, Step};

/// When there are more dormant stages than the first number, all but the second number are parked.
const DORMANT_KEPT: (usize, usize) = (12, 4);
/// The maximum number of stages that are parked concurrently.
const PARKED_TOGETHER: usize = 32;
/// A reader that still needs a stage asks again within this time after a reply.
const READER_RETURNS_WITHIN: Duration = Duration::from_secs(2);

/// The newest generation of a parked stage. Generations have no gaps.
pub fn parked_generation(key: &str, is_archived: &dyn Fn(&str) -> bool) -> Option<u32> {
    (0..u32::MAX).take_while(|generation| is_archived(&parked_name(key, *generation))).last()
}

/// How many stages had an outcome before the stage with this encoded state.
pub fn decision_of_parked(state: &[u8]) -> Option<u64> {
    decode_value::<Stage>(state).ok()?.decided
}

impl Stage {
    /// Whether the stage will not change until a process opens it again.
    fn is_dormant(&self) -> bool {
        self.finished.is_none()
            && !self.has_retryable_failures()
            && self.holders.is_empty()
            && self.offers.values().all(|offer| offer.is_closing)
    }

    /// Encodes the fields by name, because the header may omit one that is not its last.
    pub(super) fn parked(&self, key: &str) -> Option<ParkedStage> {
        let state = encode_value(self).ok()?.into();
        Some(ParkedStage { key: key.to_owned(), generation: self.extension.generation, state })
    }
}

impl Scheduler {
    /// Takes the stages of the waiting readers. A finished job offers no work, so only these show that a stage is in
    /// use, and would be resumed as soon as it was parked.
    pub fn note_readers<'a>(&mut self, keys: impl Iterator<Item = &'a String>, now: Mono) {
        let is_only_read = |stage: &Stage| stage.extension.generation > 0 && stage.offers.is_empty();
        let read = keys.filter(|key| self.stages.get(*key).is_some_and(is_only_read));
        self.only_read.extend(read.map(|key| (key.clone(), now)));
        self.only_read.retain(|_, read_at| now.since(*read_at) < READER_RETURNS_WITHIN);
    }

    pub(super) fn stages_to_park(&self) -> Vec<(&String, &Stage)> {
        let is_ready = |(key, stage): &(&String, &Stage)| {
            stage.is_dormant() && !self.retried.contains_key(*key) && !self.only_read.contains_key(*key)
        };
        let mut dormant = Vec::from_iter(self.stages.iter().filter(is_ready));
        if !self.keeps_values_on_disk || dormant.len() <= DORMANT_KEPT.0 {
            return vec![];
        }
        dormant.sort_by_key(|(_, stage)| stage.header.opened_at);
        dormant.truncate((dormant.len() - DORMANT_KEPT.1).min(PARKED_TOGETHER));
        dormant
    }

    /// Drops a stage if the value store has exactly its state.
    pub(super) fn note_parked(&mut self, stored: &ParkedStage, is_archived: &dyn Fn(&str) -> bool) {
        let ParkedStage { key, generation, .. } = stored;
        let is_current = |stage: &&mut Stage| stage.extension.generation == *generation;
        let Some(stage) = self.stages.get_mut(key).filter(is_current) else { return };
        if stage.parked(key).as_ref() != Some(stored) || self.only_read.contains_key(key) {
            stage.extension.generation = generation.saturating_add(1);
        } else if stage.is_dormant() && parked_generation(key, is_archived) == Some(*generation) {
            self.stages.remove(key).inspect(|stage| self.count_earlier(stage));
        }
    }

    /// Takes a parked stage back, unless that state is outdated. Returns `false` if it cannot be read.
    pub fn resume(&mut self, parked: &ParkedStage, step: &Step<'_>) -> bool {
        let ParkedStage { key, generation, state } = parked;
        if self.stages.contains_key(key)
            || self.rounds.enclosing(key, step.is_archived).discarded(key).is_some()
            || (step.is_archived)(key)
            || parked_generation(key, step.is_archived) != Some(*generation)
        {
            return true;
        }
        let Ok(mut stage) = decode_value::<Stage>(state) else { return false };
        stage.restore(key, step.now);
        stage.extension.generation = generation.saturating_add(1);
        self.earlier_tasks = self.earlier_tasks.saturating_sub(stage.done().into());
        self.extension.earlier_failures =
            self.extension.earlier_failures.saturating_sub(stage.failures.into());
        self.earlier_stages = self.earlier_stages.saturating_sub(1);
        self.stages.insert(key.clone(), stage);
        true
    }
}
