//! What may be wrong with a disk.

use std::time::Duration;

use crate::id::ActorId;
use crate::store::Slot;
use crate::store::memory::crash_points::CrashPoints;
use crate::store::memory::image::ImagePart;
use crate::store::memory::{MemoryStore, Moment, WriteKind};
use crate::util::lock::lock;

impl MemoryStore {
    /// Makes the next sync fail, which poisons the store.
    pub fn fail_next_sync(&self) {
        lock(&self.state).fail_next_sync = true;
    }

    /// Simulates a full disk, on which every write fails. The first failed write poisons the store.
    pub fn set_full(&self, full: bool) {
        lock(&self.state).full = full;
    }

    /// Simulates a nearly full disk. The store rejects checkpoint copies and chunks, but otherwise works normally.
    pub fn set_short_of_room(&self, is_short: bool) {
        lock(&self.state).is_short_of_room = is_short;
    }

    /// Limits the total size of checkpoint copies and chunks, in bytes. As on a real disk, the store rejects those that
    /// do not fit, and the log is unaffected. The limit survives a crash.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        lock(&self.state).capacity = bytes;
    }

    /// Simulates bad sectors: reading an actor's copies fails with an I/O error, until one of them is written again.
    pub fn fail_reads_of(&self, actor: &ActorId) {
        lock(&self.state).unreadable.insert(actor.clone());
    }

    /// Returns the total size of the stored checkpoint copies and chunks, in bytes.
    pub fn stored_bytes(&self) -> u64 {
        lock(&self.state).visible.stored_bytes()
    }

    /// Makes each sync take `delay`, also after a crash. `None` restores the delay with which the store was created.
    pub fn set_sync_delay(&self, delay: Option<Duration>) {
        lock(&self.state).slow_sync = delay;
    }

    /// Simulates a hung disk. No sync completes while `stalled` is set.
    pub fn set_stalled(&self, stalled: bool) {
        lock(&self.state).stalled = stalled;
    }

    /// Injects a crash when the next write of the given kind reaches `moment`.
    ///
    /// The store then calls `spring`, which should kill the process. Nothing is written or acknowledged afterwards.
    pub fn crash_at(&self, kind: WriteKind, moment: Moment, spring: impl FnOnce() + Send + 'static) {
        lock(&self.state).trap = Some(CrashPoints { kind, moment, spring: Box::new(spring) });
    }

    /// Clears the faults that were injected with [`MemoryStore::set_stalled`] and [`MemoryStore::crash_at`].
    pub fn mend(&self) {
        let mut state = lock(&self.state);
        state.stalled = false;
        state.trap = None;
    }

    /// Corrupts the vote, the snapshot or a log entry, so that reading it fails with a checksum error.
    ///
    /// `number` selects the log entry, modulo the length of the log. Returns `false` if there is nothing to corrupt.
    pub fn flip_bits(&self, kind: WriteKind, number: u64) -> bool {
        let mut state = lock(&self.state);
        let log = state.visible.bounds.first_and_last();
        let part = match (kind, log) {
            (WriteKind::Append, Some((first, last))) => ImagePart::Entry(first + number % (last - first + 1)),
            (WriteKind::Vote, _) if state.visible.slots.contains_key(&Slot::Vote) => {
                ImagePart::Slot(Slot::Vote)
            }
            (WriteKind::Snapshot, _) if state.visible.snapshot.is_some() => ImagePart::Snapshot,
            _ => return false,
        };
        state.durable.rotten.insert(part);
        state.visible.rotten.insert(part)
    }

    pub(super) fn current_sync_delay(&self) -> Duration {
        lock(&self.state).slow_sync.unwrap_or(self.sync_delay)
    }

    pub(super) fn is_stalled(&self) -> bool {
        let state = lock(&self.state);
        state.stalled && state.failure.is_none()
    }
}
