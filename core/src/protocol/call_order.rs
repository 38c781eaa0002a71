//! Keeps a call that its caller has abandoned from taking effect after one of that caller's later calls.
//!
//! A call is *abandoned* if it was dropped, or has returned with an unknown outcome. It may still be in transit, on
//! another stream or at a peer that forwards it. Each attempt therefore carries a [`Stamp`], and the actor's host
//! refuses it in two cases:
//!
//! 1. A later call has reported an abandoned attempt of the same class with this number or a higher one.
//! 2. The activation began after the log index that the caller knew. A later call may have reached an earlier
//!    activation, whose host this one knows nothing about.
//!
//! Let X be abandoned before Y starts. By rule 2, X can only run in an activation that had been committed by then, and
//! Y cannot run in an earlier one. If both reach the same activation, rule 1 applies.
//!
//! A refused attempt has not run. If its caller still waits for it, the caller sends it again with a new stamp.

use std::collections::BTreeMap;

use crate::error::{CallError, Reason};
use crate::id::Epoch;

/// The length of an encoded [`Stamp`].
pub const STAMP_BYTES: usize = 40;
/// Set in [`Stamp::caller`] for a client. A peer's ids come from its incarnation.
pub const CLIENT: u64 = 1 << 63;
/// The number of callers above which a table forgets those that it can.
const MAX_CALLERS: usize = 4096;

/// The position of one attempt among those of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The calling process, and a hash of the actor's name, so that few other calls are refused with an abandoned one.
    pub caller: u64,
    /// Increases with each attempt. The lowest bit is its class: 1 for a large message, which small ones may overtake.
    pub number: u64,
    /// The highest log index that the caller knows to be committed.
    pub seen: u64,
    /// For each class, the highest number that the caller has abandoned, or 0.
    pub abandoned: [u64; 2],
}

impl Stamp {
    pub fn class(&self) -> usize {
        usize::from(self.number & 1 == 1)
    }

    pub fn encode(&self) -> [u8; STAMP_BYTES] {
        let (mut bytes, [small, large]) = ([0; STAMP_BYTES], self.abandoned);
        for (place, field) in
            bytes.as_chunks_mut().0.iter_mut().zip([self.caller, self.number, self.seen, small, large])
        {
            *place = field.to_be_bytes();
        }
        bytes
    }

    pub fn decode(bytes: &[u8; STAMP_BYTES]) -> Self {
        let mut fields = bytes.as_chunks::<8>().0.iter().copied().map(u64::from_be_bytes);
        let [caller, number, seen, small, large] = std::array::from_fn(|_| fields.next().unwrap_or(0));
        Self { caller, number, seen, abandoned: [small, large] }
    }
}

/// The answer to a refused attempt. Its encoding is part of the protocol, because callers recognize it.
pub fn outdated() -> CallError {
    CallError::not_executed(Reason::Busy("the call must be sent again to keep its order".into()))
}

#[derive(Debug, Clone, Copy, Default)]
struct CallerFence {
    abandoned: [u64; 2],
    /// No abandoned attempt knows a higher log index.
    seen: u64,
}

/// What a host knows of abandoned calls. Only callers that have abandoned one are listed.
#[derive(Debug, Default)]
pub struct CallFences {
    callers: BTreeMap<u64, CallerFence>,
    /// Attempts that know a lower log index are refused, because their fences may have been forgotten.
    floor: u64,
}

impl CallFences {
    /// Whether a stamp reports abandoned attempts that are not recorded yet.
    pub fn has_news(&self, stamp: &Stamp) -> bool {
        let known = self.callers.get(&stamp.caller).map_or([0; 2], |fence| fence.abandoned);
        stamp.abandoned.iter().zip(known).any(|(reported, known)| *reported > known)
    }

    /// Records what a stamp reports, on a host that has applied the log up to `applied`. Returns false if there is no
    /// room for another client, whose call must then be refused.
    pub fn record(&mut self, stamp: &Stamp, applied: u64) -> bool {
        let is_full = |fences: &Self| {
            fences.callers.len() >= MAX_CALLERS && !fences.callers.contains_key(&stamp.caller)
        };
        if is_full(self) && self.floor < applied {
            self.callers.retain(|_, fence| fence.seen >= applied);
            self.floor = applied;
        }
        if is_full(self) && stamp.caller & CLIENT != 0 {
            return false;
        }
        let fence = self.callers.entry(stamp.caller).or_default();
        fence.seen = fence.seen.max(stamp.seen);
        for (known, reported) in fence.abandoned.iter_mut().zip(stamp.abandoned) {
            *known = reported.max(*known);
        }
        true
    }

    /// Whether an attempt may enter the mailbox of the activation with this epoch.
    pub fn admits(&self, stamp: &Stamp, epoch: Epoch) -> bool {
        let is_abandoned = |fence: &CallerFence| stamp.number <= fence.abandoned[stamp.class()];
        stamp.seen >= epoch.0.max(self.floor) && !self.callers.get(&stamp.caller).is_some_and(is_abandoned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(number: u64, abandoned: [u64; 2]) -> Stamp {
        Stamp { caller: CLIENT, number, seen: 10, abandoned }
    }

    #[test]
    fn an_abandoned_attempt_is_refused_once_a_later_one_has_arrived() {
        let (mut fences, epoch) = (CallFences::default(), Epoch(10));
        let (abandoned, later) = (stamp(5, [0; 2]), stamp(8, [0, 5]));
        assert!(!fences.has_news(&abandoned) && fences.admits(&abandoned, epoch));
        assert!(fences.has_news(&later) && fences.record(&later, 10) && !fences.has_news(&later));
        assert!(!fences.admits(&abandoned, epoch));
        let others = [later, stamp(4, [0; 2]), stamp(7, [0; 2]), Stamp { caller: 1, ..abandoned }];
        assert!(others.iter().all(|other| fences.admits(other, epoch)));
        assert!(!fences.admits(&later, Epoch(11)), "the caller does not know this activation");
        assert_eq!(Stamp::decode(&later.encode()), later);
    }

    #[test]
    fn a_full_table_forgets_callers_without_admitting_their_abandoned_attempts() {
        let mut fences = CallFences::default();
        let of = |n: usize| Stamp { caller: CLIENT + n as u64, ..stamp(4, [2, 0]) };
        assert!((0..MAX_CALLERS).all(|n| fences.record(&of(n), 10)));
        assert!(!fences.record(&of(MAX_CALLERS), 10), "the log has not advanced");
        assert!(fences.record(&Stamp { caller: 1, ..of(0) }, 10), "clients must not keep a peer out");
        let newcomer = Stamp { seen: 11, ..of(MAX_CALLERS) };
        assert!(fences.record(&newcomer, 11) && fences.admits(&newcomer, Epoch(1)));
        assert_eq!(fences.callers.len(), 1);
        assert!(!fences.admits(&stamp(2, [0; 2]), Epoch(1)));
    }
}
