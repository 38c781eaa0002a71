//! The numbered units of one resource, and which of them seem to be broken.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::clock::Mono;

/// A unit is paused after this many attempts in a row have failed on it.
const PAUSED_AFTER: u32 = 3;
/// The pause doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// The failures on one unit since its last success.
#[derive(Default)]
struct UnitFailures {
    count: u32,
    paused_until: Mono,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct UnitRequest {
    pub(super) count: usize,
    pub(super) is_last_attempt: bool,
    pub(super) now: Mono,
}

pub(super) struct UnitSet {
    /// The number of units that no abandoned thread holds.
    pub(super) in_service: usize,
    free: BTreeSet<u16>,
    abandoned: BTreeSet<u16>,
    failures: BTreeMap<u16, UnitFailures>,
}

impl UnitSet {
    pub(super) fn new(count: u16) -> Self {
        let free = (0..count).collect();
        Self { in_service: count.into(), free, abandoned: BTreeSet::new(), failures: BTreeMap::new() }
    }

    pub(super) fn failures_of(&self, unit: u16) -> u32 {
        self.failures.get(&unit).map_or(0, |failures| failures.count)
    }

    /// The free units that a task does not get, because enough others have failed less often. The best units are
    /// never avoided, so tasks that fail everywhere still use up their attempts.
    fn avoided(&self, request: UnitRequest) -> BTreeSet<u16> {
        let failing = || self.failures.iter().filter(|(unit, _)| !self.abandoned.contains(unit));
        let mut counts = Vec::from_iter(failing().map(|(_, failures)| failures.count));
        counts.sort_unstable();
        let missing = request.count.saturating_sub(self.in_service - counts.len());
        let tolerated = counts.into_iter().take(missing).next_back().unwrap_or(0);
        let is_avoided = |(unit, failures): &(&u16, &UnitFailures)| {
            let is_too_risky = request.is_last_attempt || request.now < failures.paused_until;
            self.free.contains(unit) && failures.count > tolerated && is_too_risky
        };
        failing().filter(is_avoided).map(|(unit, _)| *unit).collect()
    }

    /// The number of free units that such a task may get.
    pub(super) fn usable(&self, request: UnitRequest) -> usize {
        self.free.len() - self.avoided(request).len()
    }

    /// Takes the usable units that have failed least often, and returns them in ascending order.
    pub(super) fn take(&mut self, request: UnitRequest) -> Vec<u16> {
        let avoided = self.avoided(request);
        let candidates = self.free.difference(&avoided).take(request.count + self.failures.len());
        let mut units = Vec::from_iter(candidates.copied());
        units.sort_by_key(|unit| self.failures_of(*unit));
        units.truncate(request.count);
        units.sort_unstable();
        units.iter().for_each(|unit| _ = self.free.remove(unit));
        units
    }

    pub(super) fn release(&mut self, unit: u16) {
        self.in_service += usize::from(self.abandoned.remove(&unit));
        self.free.insert(unit);
    }

    pub(super) fn abandon(&mut self, unit: u16) {
        self.in_service -= usize::from(self.abandoned.insert(unit));
    }

    pub(super) fn note_success(&mut self, unit: u16) {
        self.failures.remove(&unit);
    }

    pub(super) fn has_working_unit(&self) -> bool {
        self.failures.keys().filter(|unit| !self.abandoned.contains(unit)).count() < self.in_service
    }

    /// Returns whether this failure pauses the unit.
    pub(super) fn note_failure(&mut self, unit: u16, now: Mono) -> bool {
        let failures = self.failures.entry(unit).or_default();
        failures.count = failures.count.saturating_add(1);
        let Some(pauses) = failures.count.checked_sub(PAUSED_AFTER) else { return false };
        failures.paused_until =
            now + FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(pauses)).min(LONGEST_PAUSE);
        true
    }
}
