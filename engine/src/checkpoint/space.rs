//! Disks that lack space, and the checkpoints that wait for it.
//!
//! A disk that refuses a large copy still has free space, and regains more when the partial copy is collected. It
//! therefore remembers the refusal: it counts as full, and refuses copies that are too large before they are sent.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

use crate::checkpoint::Checkpoints;
use crate::id::{ActorId, Epoch, NodeId};
use crate::limits::CHUNK_WRITE_BYTES;
use crate::store::{Condition, CopyKey};
use crate::util::lock::lock;

/// A shortage ends after this long without a refusal, because nothing needs the space any more.
const SHORTAGE_EXPIRY: Duration = Duration::from_secs(60);

/// What the local disk has recently refused.
#[derive(Default)]
struct SpaceShortage {
    last_refusal: Option<Instant>,
    /// The available bytes at which the shortage ends.
    ends_at: u64,
}

impl SpaceShortage {
    fn is_recent(&self, now: Instant) -> bool {
        self.last_refusal.is_some_and(|at| now.duration_since(at) < SHORTAGE_EXPIRY)
    }

    fn lasts(&self, now: Instant, available: u64) -> bool {
        available == 0 || (self.is_recent(now) && available < self.ends_at)
    }

    /// `available` is the space before the write began, or an upper bound of it.
    fn note_refusal(&mut self, now: Instant, bytes: u64, available: u64) {
        // A copy may be much smaller after compression, so it gets another attempt whenever the space has doubled.
        let enough = bytes.min(available.saturating_mul(2).max(CHUNK_WRITE_BYTES as u64));
        if !self.is_recent(now) || available >= self.ends_at {
            self.ends_at = enough;
        }
        self.last_refusal = Some(now);
    }
}

/// An activation whose last checkpoint no disk had space for.
struct UnsavedActivation {
    epoch: Epoch,
    full_disks: Vec<NodeId>,
}

#[derive(Default)]
pub(super) struct SpaceTracker {
    shortage: Mutex<SpaceShortage>,
    unsaved: Mutex<BTreeMap<ActorId, UnsavedActivation>>,
}

impl SpaceTracker {
    pub(super) fn note_refusal(&self, bytes: u64, available: u64) {
        let (now, mut shortage) = (Instant::now(), lock(&self.shortage));
        let is_first = !shortage.is_recent(now);
        shortage.note_refusal(now, bytes, available);
        drop(shortage);
        if is_first {
            crate::error!(
                needed = bytes,
                advice = "other peers store the copies, and checkpoints wait if none has space; free some \
                 disk space",
                "the disk is nearly full: it accepts no more copies"
            );
        }
    }

    /// Records for each checkpoint which full disks have made it fail, if any.
    pub(super) fn note_attempts<'a>(&self, attempts: impl Iterator<Item = (&'a CopyKey, Vec<NodeId>)>) {
        let mut unsaved = lock(&self.unsaved);
        for (key, full_disks) in attempts {
            if full_disks.is_empty() {
                unsaved.remove(&key.actor);
            } else {
                unsaved.insert(key.actor.clone(), UnsavedActivation { epoch: key.epoch, full_disks });
            }
        }
    }
}

pub(super) fn no_space() -> io::Error {
    io::Error::new(ErrorKind::StorageFull, "the disk is full")
}

pub(super) fn is_no_space(error: &io::Error) -> bool {
    error.kind() == ErrorKind::StorageFull
}

impl Checkpoints {
    /// Whether the local disk has no space, or too little for a copy that it was recently given.
    pub(crate) fn is_disk_full(&self, condition: &Condition) -> bool {
        let is_short = |available| lock(&self.space.shortage).lasts(Instant::now(), available);
        condition.is_full || condition.available.is_some_and(is_short)
    }

    /// Fails if the local disk is full and lacks space for this many bytes. Returns the available bytes.
    pub(super) fn check_space(&self, bytes: u64) -> io::Result<u64> {
        let condition = self.store.condition();
        let available = condition.available.unwrap_or(u64::MAX);
        if bytes > available && self.is_disk_full(&condition) {
            self.space.note_refusal(bytes, available);
            return Err(no_space());
        }
        Ok(available)
    }

    /// Writes up to `bytes` of chunks, unless they are known not to fit.
    pub(super) async fn with_space<T>(
        &self,
        bytes: u64,
        write: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let available = if bytes == 0 { 0 } else { self.check_space(bytes)? };
        let written = write.await;
        if written.as_ref().is_err_and(is_no_space) {
            self.space.note_refusal(bytes, available);
        }
        written
    }

    /// An actor of this peer that cannot be saved for lack of space, and the members whose full disks prevent it.
    pub(crate) fn waiting_for_space(&self) -> Option<(ActorId, Vec<NodeId>)> {
        let mut unsaved = lock(&self.space.unsaved);
        self.state(|s| unsaved.retain(|actor, it| s.actors.line(actor).is_some_and(|a| a.epoch == it.epoch)));
        unsaved.first_key_value().map(|(actor, it)| (actor.clone(), it.full_disks.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_shortage_lasts_until_the_copy_may_fit_or_is_no_longer_offered() {
        let (now, mut shortage) = (Instant::now(), SpaceShortage::default());
        assert!(shortage.lasts(now, 0) && !shortage.lasts(now, 1));
        shortage.note_refusal(now, 4 * MIB, MIB);
        assert!(shortage.lasts(now, 3 * MIB) && !shortage.lasts(now, 4 * MIB));
        shortage.note_refusal(now, 900 * MIB, 50 * MIB);
        shortage.note_refusal(now, 900 * MIB, 99 * MIB);
        assert!(shortage.lasts(now, 99 * MIB) && !shortage.lasts(now, 100 * MIB));
        assert!(!shortage.lasts(now + SHORTAGE_EXPIRY, MIB));
    }
}
