//! How a leader changes the length of the lease.
//!
//! A new leader waits for the length that the log records, so that length must cover every grant in force. A longer
//! lease is therefore granted only after it is recorded, and a shorter one is recorded only after the longer grants
//! have expired.

use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::limits::MAX_LEASE;

/// How often the lease can be doubled.
pub const MAX_LEASE_DOUBLINGS: u8 = 3;

/// A lease or a timeout after the doublings. It does not grow beyond the longest lease.
pub fn doubled(time: Duration, doublings: u8) -> Duration {
    if doublings == 0 || time >= MAX_LEASE {
        return time;
    }
    time.saturating_mul(1 << doublings.min(MAX_LEASE_DOUBLINGS)).min(MAX_LEASE)
}

/// The change that a leader is making in its term. All values are numbers of doublings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct LengthChange {
    wanted: Option<u8>,
    /// It may be committed at any moment.
    proposed: Option<u8>,
    /// This leader's grants that are longer than the wanted ones have expired from here on.
    longer_until: Mono,
}

impl LengthChange {
    /// The length that may be granted.
    pub(super) fn granted(&self, recorded: u8) -> u8 {
        if made(Mistake::LongerLeaseNotRecorded) {
            return self.wanted.unwrap_or(recorded);
        }
        recorded.min(self.wanted.unwrap_or(recorded)).min(self.proposed.unwrap_or(recorded))
    }

    /// Returns the length to propose, if any. A grant that is made `now` would expire by `expiry`, and those of other
    /// leaders by `settled`.
    pub(super) fn want(&mut self, wanted: u8, recorded: u8, [now, expiry, settled]: [Mono; 3]) -> Option<u8> {
        if wanted < self.granted(recorded) {
            self.longer_until = self.longer_until.max(expiry);
        }
        self.wanted = Some(wanted);
        let may_shrink = now >= self.longer_until.max(settled) || made(Mistake::ShorterLeaseRecordedEarly);
        let is_due = self.proposed.is_none() && (wanted > recorded || (wanted < recorded && may_shrink));
        is_due.then(|| *self.proposed.insert(wanted))
    }

    pub(super) fn note_recorded(&mut self, recorded: u8) {
        self.proposed.take_if(|proposed| *proposed == recorded);
    }

    /// The proposal will never be in the log.
    pub(super) fn withdraw(&mut self) {
        self.proposed = None;
    }
}
