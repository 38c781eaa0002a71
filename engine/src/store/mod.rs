//! A peer's persistent storage: the Raft log, a few small values, a snapshot and checkpoint copies.
//!
//! A write is visible to readers when its method returns, and durable when its [`Durable`] callback is called. A single
//! flusher syncs many writes together (group commit) and calls their callbacks in write order. A failed write or sync
//! poisons the store: every later write fails with the first error, because the contents of the disk are unknown from
//! then on.
//!
//! After a crash, the store contains a prefix of the writes. The prefix includes all acknowledged writes and possibly
//! some unacknowledged ones, and no write survives unless all earlier writes do. Chunks are an exception: each
//! unacknowledged chunk may or may not survive, and the callbacks of chunk writes are ordered separately.
//!
//! The kind of an I/O error has the following meaning:
//!
//! - `InvalidData`: the stored data is corrupt.
//! - `InvalidInput`: the write is invalid. Nothing was changed.
//! - `ResourceBusy`: too many writes are waiting for the disk, or the operating system could not open a file for this
//!   write. Nothing was changed.
//! - `StorageFull`: either there is no space for more copies, or an essential write found no space for some time. The
//!   second case poisons the store.
//!
//! A write that fails with any other kind of error also poisons the store.

mod closable;
mod disk_condition;
mod error;
mod log_bounds;
mod memory;
mod rocks;
#[cfg(test)]
mod tests;

pub(crate) use closable::Closable;
pub use disk_condition::Condition;
pub use error::StoreError;
pub use memory::{MemoryStore, Moment, WriteKind};
pub use rocks::RocksStore;
pub(crate) use rocks::StoreDefects;
#[cfg(test)]
pub(crate) use rocks::golden;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::Poll;

use crate::id::{ActorId, Epoch};

/// The size in bytes from which a job's value is cut into chunks and gets a file of its own. File systems typically
/// have one inode for this much space.
pub(crate) const PACKED_VALUE_BYTES: usize = 16 << 10;

/// A callback that is called once, when a write is durable or has failed.
///
/// It is dropped without being called only if the process exits or the in-memory store simulates a crash. The callback
/// must not block, but it may call the store. If a write is rejected before it starts, its callback may run
/// immediately, ahead of the callbacks of earlier writes.
pub type Durable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The key of one stored checkpoint. It includes the digest, so that two writers with different data never overwrite
/// each other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CopyKey {
    /// The actor whose state the checkpoint contains.
    pub actor: ActorId,
    /// The epoch of the activation that took the checkpoint.
    pub epoch: Epoch,
    /// The sequence number of the checkpoint.
    pub seq: u64,
    /// The BLAKE3 hash of the checkpoint's bytes.
    #[serde(with = "serde_bytes")]
    pub digest: [u8; 32],
}

/// The BLAKE3 hash of a chunk. The manifest of a checkpoint copy refers to its chunks by this hash.
pub type ChunkDigest = [u8; 32];

/// The key of a small value in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Slot {
    /// The identity of the node that owns this disk.
    Identity,
    /// The Raft vote.
    Vote,
    /// The last log id that is known to be committed. It is only a hint, so it does not need to be synced.
    Committed,
    /// The last purged log id.
    Purged,
}

/// A peer's storage backend. Reads block for the duration of the disk read, whereas writes are only queued.
pub trait Store: Send + Sync + 'static {
    /// Reads a small value.
    fn get(&self, slot: Slot) -> io::Result<Option<Vec<u8>>>;
    /// Writes a small value.
    fn put(&self, slot: Slot, value: Vec<u8>, done: Durable);
    /// Writes a small value without syncing it. A crash may restore an older value.
    fn put_unsynced(&self, slot: Slot, value: Vec<u8>) -> io::Result<()>;

    /// Returns the first and last index of the log, or `None` if the log is empty.
    fn log_bounds(&self) -> io::Result<Option<(u64, u64)>>;
    /// Reads consecutive entries in `range`, in order. Returns as many as fit into `max_bytes`, but at least one.
    /// Indexes at either end of the range that are not in the log are skipped.
    fn log_read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<(u64, Vec<u8>)>>;
    /// Appends consecutive entries directly after the last entry. If the log is empty, they may start at any index.
    fn log_append(&self, entries: Vec<(u64, Vec<u8>)>, done: Durable);
    /// Removes all entries from `first` onwards. The removal becomes durable before any later append does.
    fn log_truncate(&self, first: u64) -> io::Result<()>;
    /// Removes all entries up to and including `last`, and writes a small value in the same atomic step.
    ///
    /// `last` may be beyond the end of the log. No sync is needed, because a crash undoes either the whole step or none
    /// of it.
    fn log_purge(&self, last: u64, slot: Slot, value: Vec<u8>) -> io::Result<()>;

    /// Clears all Raft data (the log, vote, committed and purged ids, and snapshot) and writes the identity, in one
    /// atomic step. Checkpoint copies are kept.
    fn reset_raft(&self, identity: Vec<u8>, done: Durable);

    /// Returns the metadata and the bytes of the newest snapshot.
    fn snapshot(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>>;
    /// Replaces the snapshot in one atomic step.
    fn put_snapshot(&self, meta: Vec<u8>, bytes: Vec<u8>, done: Durable);

    /// Stores checkpoint copies. All of them are durable when `done` is called.
    ///
    /// If a key already exists, the new copy must have the same length as the stored one, because the key includes the
    /// digest.
    fn copies_put(&self, copies: Vec<(CopyKey, Bytes)>, done: Durable);
    /// Reads a checkpoint copy, or fails with `InvalidData` if it is corrupt on disk. The caller must verify the
    /// digest.
    fn copy_get(&self, key: &CopyKey) -> io::Result<Option<Vec<u8>>>;
    /// Lists the stored copies of the given actors in order, or of all actors if `actors` is `None`. It does not read
    /// the contents of large copies.
    fn copies_of(&self, actors: Option<&[&ActorId]>) -> io::Result<Vec<CopyKey>>;
    /// Removes copies without syncing. Some may reappear when the store is reopened, and the peer then removes them
    /// again.
    fn copies_delete(&self, keys: &[CopyKey]) -> io::Result<()>;

    /// Stores chunks of an actor's checkpoint copies. All of them are durable when `done` is called.
    ///
    /// A large batch blocks the caller until it is on disk, and becomes visible to readers only then.
    fn chunks_put(&self, actor: &ActorId, chunks: Vec<(ChunkDigest, Bytes)>, done: Durable);
    /// Reads chunks without checking them for corruption, so the caller must verify their digests. Adjacent chunks are
    /// fetched in a single read.
    fn chunks_get(&self, actor: &ActorId, chunks: &[ChunkDigest]) -> io::Result<Vec<Option<Bytes>>>;
    /// Lists the stored chunks of one actor, without reading their contents.
    fn chunks_of(&self, actor: &ActorId) -> io::Result<BTreeSet<ChunkDigest>>;
    /// Lists the actors that have at least one stored chunk, in a deterministic order.
    fn chunked_actors(&self) -> io::Result<Vec<ActorId>>;
    /// Removes chunks of an actor without syncing. As with copies, some may reappear when the store is reopened.
    fn chunks_delete(&self, actor: &ActorId, chunks: &[ChunkDigest]) -> io::Result<()>;

    /// Returns the space of deleted copies and chunks to the file system, if there is enough of it. The peer calls it
    /// after it has deleted values of a job, on a thread that may block. The default implementation does nothing.
    fn reclaim_space(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the health of the disk. This method must be cheap, because it is called several times per second. The
    /// default implementation reports a healthy disk.
    fn condition(&self) -> Condition {
        Condition::default()
    }

    /// Discards cached data, so that the next reads of copies and chunks come from the disk. The peer calls it before
    /// it verifies its copies. The default implementation does nothing.
    fn drop_caches(&self) {}

    /// Returns the value of the last [`Store::set_scrub_position`], or `None` if it is not known.
    fn scrub_position(&self) -> Option<ActorId> {
        None
    }

    /// Records, without syncing, the last actor whose copy the peer has verified, so that the next process resumes the
    /// verification from that actor. The default implementation records nothing, and each process then starts at the
    /// first copy.
    fn set_scrub_position(&self, _position: Option<&ActorId>) {}
}

/// Starts a write immediately, and returns a future that completes when the write is durable.
///
/// # Errors
/// The future returns an error if the write fails, or if the store is closed before the write completes.
pub fn durably(write: impl FnOnce(Durable)) -> Written {
    let (tx, rx) = tokio::sync::oneshot::channel();
    write(Box::new(move |result| drop(tx.send(result))));
    Written(rx)
}

/// A future for a write in progress. It completes when the write is durable or has failed.
#[derive(Debug)]
pub struct Written(tokio::sync::oneshot::Receiver<io::Result<()>>);

impl Future for Written {
    type Output = io::Result<()>;

    fn poll(mut self: Pin<&mut Self>, task: &mut std::task::Context<'_>) -> Poll<Self::Output> {
        let closed = |_| Err(io::Error::other("the store is closed"));
        Pin::new(&mut self.0).poll(task).map(|told| told.unwrap_or_else(closed))
    }
}
