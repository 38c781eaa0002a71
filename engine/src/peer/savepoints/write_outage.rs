//! Decides when a leader that cannot write to the store lets another voter try.

use std::time::Duration;

use crate::clock::Mono;

/// How long a leader's writes fail before it hands over.
const WRITE_FAILURE_LIMIT: Duration = Duration::from_secs(120);
/// The limit in its later terms of the same outage. An attempt that hangs needs this time to report its failure.
const REPEATED_WRITE_FAILURE_LIMIT: Duration = Duration::from_secs(1200);

/// What a leader knows about the store at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct StoreReading {
    /// The log index of the newest savepoint.
    pub(super) newest: Option<u64>,
    /// The log index at which the last attempt to take a savepoint has failed, if the store was the cause.
    pub(super) failure: Option<u64>,
    /// Signs of life are small, and start only after the first savepoint, so failed attempts count too.
    pub(super) sign_fails: bool,
}

/// How long the writes of this peer have failed while it was the leader.
#[derive(Default)]
pub(super) struct WriteOutage {
    known_failure: Option<u64>,
    signs_fail_since: Option<Mono>,
    attempts_fail_since: Option<Mono>,
    /// The reading at which this peer has handed over in the current outage.
    handed_over_at: Option<StoreReading>,
}

impl WriteOutage {
    /// The failure of an earlier leader says nothing about this one.
    pub(super) fn begin_term(&mut self, reading: StoreReading) {
        *self =
            Self { known_failure: reading.failure, handed_over_at: self.handed_over_at, ..Self::default() };
    }

    pub(super) fn is_hand_over_due(&mut self, now: Mono, reading: StoreReading) -> bool {
        let StoreReading { newest, failure, sign_fails } = reading;
        let has_attempt_failed = std::mem::replace(&mut self.known_failure, failure) < failure;
        self.signs_fail_since = sign_fails.then(|| self.signs_fail_since.unwrap_or(now));
        self.attempts_fail_since =
            failure.and(self.attempts_fail_since.or(has_attempt_failed.then_some(now)));
        self.handed_over_at.take_if(|then| then.newest != newest || !(sign_fails || failure.is_some()));
        let limit =
            if self.handed_over_at.is_some() { REPEATED_WRITE_FAILURE_LIMIT } else { WRITE_FAILURE_LIMIT };
        // An attempt that is still running may succeed.
        let outages = [self.signs_fail_since, self.attempts_fail_since.filter(|_| has_attempt_failed)];
        let is_due = outages.into_iter().flatten().any(|since| now.since(since) >= limit);
        if is_due {
            *self = Self { known_failure: failure, handed_over_at: Some(reading), ..Self::default() };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_at(index: u64) -> StoreReading {
        StoreReading { failure: Some(index), ..StoreReading::default() }
    }

    /// Runs one term, and returns the seconds at which a hand-over is due. The term begins with the first reading.
    fn hand_overs(outage: &mut WriteOutage, readings: &[(u64, StoreReading)]) -> Vec<u64> {
        outage.begin_term(readings[0].1);
        let due = readings.iter().filter(|(seconds, reading)| {
            outage.is_hand_over_due(Mono(0) + Duration::from_secs(*seconds), *reading)
        });
        due.map(|(seconds, _)| *seconds).collect()
    }

    #[test]
    fn an_old_failure_does_not_join_short_failures_of_the_sign_of_life() {
        let signs = [(1, true), (2, false), (200, true), (319, true), (320, true)];
        let signs = signs.map(|(seconds, sign_fails)| (seconds, StoreReading { sign_fails, ..failed_at(7) }));
        for first in [failed_at(7), StoreReading::default()] {
            let readings = [&[(0, first)], signs.as_slice()].concat();
            assert_eq!(hand_overs(&mut WriteOutage::default(), &readings), [320]);
        }
    }

    #[test]
    fn a_leader_hands_over_when_an_attempt_fails_and_waits_longer_only_in_the_same_outage() {
        let mut outage = WriteOutage::default();
        let mut term = |newest, failures: [(u64, u64); 4]| {
            hand_overs(
                &mut outage,
                &failures.map(|(at, index)| (at, StoreReading { newest, ..failed_at(index) })),
            )
        };
        assert_eq!(term(None, [(0, 1), (10, 2), (130, 2), (140, 3)]), [140]);
        assert_eq!(term(None, [(400, 5), (500, 6), (700, 7), (1700, 8)]), [1700]);
        assert_eq!(term(Some(9), [(2000, 10), (2100, 11), (2200, 12), (2220, 13)]), [2220]);
    }
}
