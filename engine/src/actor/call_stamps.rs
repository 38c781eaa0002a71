//! The caller's side of `protocol::call_order`, for peers and clients, and the place of a stamp in a frame.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::id::ActorName;
use crate::protocol::call_order::{CLIENT, STAMP_BYTES, Stamp};

/// Set in the first byte of a frame that ends with a stamp.
pub(crate) const STAMPED: u8 = 0x40;
/// The low bits of [`Stamp::caller`] that hold the hash of the actor's name.
const BUCKET_BITS: u32 = 5;

/// Appends a stamp to a call.
pub(crate) fn append_stamp(frame: &mut Vec<u8>, stamp: &Stamp) {
    if let Some(first) = frame.first_mut() {
        *first |= STAMPED;
    }
    frame.reserve_exact(STAMP_BYTES);
    frame.extend_from_slice(&stamp.encode());
}

/// Separates a frame from its stamp, if it has one. Returns `None` if the stamp is truncated.
pub(crate) fn split_stamp(frame: &[u8]) -> Option<(&[u8], Option<Stamp>)> {
    if frame.first().is_none_or(|first| first & STAMPED == 0) {
        return Some((frame, None));
    }
    frame.split_last_chunk().map(|(call, stamp)| (call, Some(Stamp::decode(stamp))))
}

/// Numbers the attempts of one process, and remembers which it has abandoned.
#[derive(Default)]
pub(crate) struct CallStamps {
    attempts: AtomicU64,
    abandoned: [[AtomicU64; 2]; 1 << BUCKET_BITS],
}

/// An attempt that may be in transit. It counts as abandoned if this is dropped.
pub(crate) struct UnsettledCall<'a> {
    pub(crate) stamp: Stamp,
    abandoned: &'a AtomicU64,
}

impl CallStamps {
    /// `process` is a peer's incarnation, or a client's random id with [`CLIENT`] set. `seen` is the log index
    /// that it knows.
    pub(crate) fn next(
        &self,
        process: u64,
        seen: u64,
        to: ActorName<'_>,
        is_large: bool,
    ) -> UnsettledCall<'_> {
        let hash = to
            .kind
            .bytes()
            .chain(to.key.bytes())
            .fold(0_u8, |hash, byte| hash.wrapping_mul(29).wrapping_add(byte));
        let bucket = usize::from(hash) % self.abandoned.len();
        let abandoned = &self.abandoned[bucket];
        let attempt = self.attempts.fetch_add(1, Ordering::Relaxed) + 1;
        let stamp = Stamp {
            caller: (process & CLIENT) | (process << BUCKET_BITS) | bucket as u64,
            number: attempt << 1 | u64::from(is_large),
            seen,
            abandoned: abandoned.each_ref().map(|number| number.load(Ordering::Acquire)),
        };
        UnsettledCall { stamp, abandoned: &abandoned[stamp.class()] }
    }
}

impl UnsettledCall<'_> {
    /// The attempt has reached the actor, or never will.
    pub(crate) fn settle(self) {
        std::mem::forget(self);
    }
}

impl Drop for UnsettledCall<'_> {
    fn drop(&mut self) {
        self.abandoned.fetch_max(self.stamp.number, Ordering::AcqRel);
    }
}
