//! Which calls an actor may have handled although it no longer keeps their deferred replies.
//!
//! Call ids increase over time, so a watermark separates the evicted calls from newer ones. The ids of peers are
//! comparable with each other, but those of a client only with the same client's, so each client has its own
//! watermark. The order affects only how many retries are rejected needlessly: an evicted call is always covered.
//!
//! A shared watermark can also reject other callers' retries of calls that a rollback has undone. A client of release
//! 0.1.1 or earlier draws random ids, and one in 2¹⁸ of them raises the peers' watermark.

use std::time::Duration;

use crate::actor::later::CallId;
use crate::clock::Mono;
use crate::util::collections::{CollectMap, VecMap};

/// A first half below this is a log index. From here on, it identifies a client, and is the key of its watermark.
const FIRST_CLIENT: u64 = 1 << 46;

// The keys of the shared watermarks, which compare first halves. Checkpoints store them.
const PEERS: u64 = 0;
/// The clients that found no space for their own watermark. A client of release ca39c9c or earlier draws a new first
/// half for each call, so its calls soon end up here.
const OTHER_CLIENTS: u64 = 1;
/// Restored from a checkpoint that has a single watermark for all callers.
const ALL_CALLERS: u64 = 2;

/// With this many watermarks, further clients share one.
const MAX_WATERMARKS: usize = 1024;

/// The key of a watermark, its value, and the time left until it expires.
pub(super) type SavedWatermark = (u64, u64, Duration);

#[derive(Default)]
struct Watermark {
    highest: u64,
    /// None of the covered calls is retried after this time.
    until: Mono,
}

#[derive(Default)]
pub(super) struct Evictions {
    watermarks: VecMap<u64, Watermark>,
}

impl Evictions {
    /// Restores the watermarks of a checkpoint, or its [summary](Self::summary) if it has none.
    pub(super) fn restored(
        mut saved: Vec<SavedWatermark>,
        (left, highest): (Duration, Option<u64>),
        deadline: impl Fn(Duration) -> Mono,
    ) -> Self {
        if saved.is_empty() {
            saved.push((ALL_CALLERS, highest.unwrap_or(u64::MAX), left));
        }
        let restore = |(key, highest, left)| (key, Watermark { highest, until: deadline(left) });
        Self { watermarks: saved.into_iter().map(restore).collect_map() }
    }

    /// Records that a call was handled and is no longer known, although it may be retried until `until`.
    pub(super) fn record(&mut self, (first, second): CallId, until: Mono, now: Mono) {
        self.watermarks.retain(|_, watermark| now < watermark.until);
        let (key, value) = if first < FIRST_CLIENT {
            (PEERS, first)
        } else if self.watermarks.len() < MAX_WATERMARKS || self.watermarks.contains_key(&first) {
            (first, second)
        } else {
            (OTHER_CLIENTS, first)
        };
        let old = self.watermarks.remove(&key).unwrap_or_default();
        self.watermarks
            .insert(key, Watermark { highest: old.highest.max(value), until: old.until.max(until) });
    }

    /// Whether this call may be one of the recorded ones.
    pub(super) fn covers(&self, (first, second): CallId, now: Mono) -> bool {
        let covers = |key: u64, value: u64| {
            self.watermarks.get(&key).is_some_and(|mark| now < mark.until && value <= mark.highest)
        };
        covers(ALL_CALLERS, first)
            || match first {
                ..FIRST_CLIENT => covers(PEERS, first),
                _ => covers(first, second) || covers(OTHER_CLIENTS, first),
            }
    }

    pub(super) fn save(&self, now: Mono) -> Vec<SavedWatermark> {
        let valid = self.watermarks.iter().filter(|(_, watermark)| now < watermark.until);
        valid.map(|(key, watermark)| (*key, watermark.highest, watermark.until.since(now))).collect()
    }

    /// One watermark that covers all of these, for earlier releases: its time left, and the highest first half.
    pub(super) fn summary(saved: &[SavedWatermark]) -> (Duration, Option<u64>) {
        let left = saved.iter().map(|&(_, _, left)| left).max().unwrap_or_default();
        let firsts = saved.iter().map(|&(key, highest, _)| if key < FIRST_CLIENT { highest } else { key });
        (left, firsts.max())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evicted_call_stays_covered_and_random_ids_do_not_cover_newer_calls_of_peers() {
        let (now, until) = (Mono(1), Mono(9));
        let random = (0..2 * MAX_WATERMARKS as u64).map(|n| (u64::MAX / 2 + n, n));
        let evicted: Vec<CallId> = random.chain([(300, 7)]).collect();
        let mut evictions = Evictions::default();
        evicted.iter().for_each(|id| evictions.record(*id, until, now));
        let saved = evictions.save(now);
        assert_eq!(saved.len(), MAX_WATERMARKS + 2);
        let summary = Evictions::summary(&saved);
        for (saved, is_summary) in [(saved, false), (vec![], true)] {
            let restored = Evictions::restored(saved, summary, |left| now + left);
            assert!(evicted.iter().all(|id| restored.covers(*id, now) && !restored.covers(*id, until)));
            assert_eq!(restored.covers((301, 0), now), is_summary);
        }
    }
}
