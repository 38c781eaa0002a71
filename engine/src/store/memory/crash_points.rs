//! Moments around a write at which its process dies.

use std::io;

use crate::store::Slot;
use crate::store::error::FirstFailure;
use crate::store::memory::MemoryState;
use crate::store::memory::image::Write;
use crate::util::variants::variants;

variants! {
    /// A kind of write.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
    pub enum WriteKind {
        /// Appending entries to the Raft log.
        Append,
        /// Removing a conflicting suffix of the Raft log.
        Truncate,
        /// Removing an old prefix of the Raft log.
        Purge,
        /// Writing the Raft vote.
        Vote,
        /// Writing the last committed log id.
        Committed,
        /// Replacing the snapshot.
        Snapshot,
        /// Storing checkpoint copies.
        Copies,
        /// Removing old checkpoint copies.
        DeleteCopies,
        /// Storing checkpoint chunks.
        Chunks,
        /// Removing chunks that no copy refers to.
        DeleteChunks,
        /// Writing the identity of the disk's owner.
        Identity,
    }

    /// All kinds of write.
    pub const ALL;
}

impl WriteKind {
    pub(super) fn of(write: &Write) -> Self {
        match write {
            Write::Slot(Slot::Vote, _) => Self::Vote,
            Write::Slot(Slot::Committed, _) => Self::Committed,
            Write::Slot(Slot::Identity, _) | Write::Reset(_) => Self::Identity,
            Write::Slot(Slot::Purged, _) | Write::Purge(..) => Self::Purge,
            Write::Append(..) => Self::Append,
            Write::Truncate(_) => Self::Truncate,
            Write::Snapshot(..) => Self::Snapshot,
            Write::Copies(_) => Self::Copies,
            Write::DeleteCopies(_) => Self::DeleteCopies,
            Write::Chunks(..) => Self::Chunks,
            Write::DeleteChunks(..) => Self::DeleteChunks,
        }
    }
}

variants! {
    /// A point in the progress of a write at which a crash can be injected.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
    pub enum Moment {
        /// The write is about to start.
        Before,
        /// The write is visible, but not durable yet.
        Made,
        /// The write is durable, but has not been acknowledged.
        Durable,
        /// The write is durable, and has just been acknowledged.
        Told,
    }

    /// All crash points.
    pub const ALL;
}

/// What a dead process's writes end with.
pub(super) fn crashed() -> io::Error {
    io::Error::other("the process has crashed")
}

/// Ends a process at such a moment.
pub(super) struct CrashPoints {
    pub(super) kind: WriteKind,
    pub(super) moment: Moment,
    pub(super) spring: Box<dyn FnOnce() + Send>,
}

impl CrashPoints {
    /// Ends the process. Returns what its last write ends with.
    pub(super) fn spring(self) -> io::Error {
        (self.spring)();
        crashed()
    }
}

impl MemoryState {
    /// The trap, if it is set for this. Nothing is written afterwards.
    pub(super) fn caught(&mut self, kind: WriteKind, moment: Moment) -> Option<CrashPoints> {
        let trap = self.trap.take_if(|trap| trap.kind == kind && trap.moment == moment)?;
        self.failure.get_or_insert(FirstFailure::new(&crashed()));
        Some(trap)
    }
}
