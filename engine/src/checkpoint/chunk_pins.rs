//! The chunks on this disk, and who is at them.
//!
//! Chunks belong to one actor, and none is collected during an operation on that actor's chunks. A holder thus keeps a
//! chunk that it has reported as present until the new manifest is stored.

use bytes::Bytes;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::task::JoinHandle;

use crate::id::ActorId;
use crate::limits::{CHUNK_WRITE_BYTES, MAX_CHUNK_WRITES};
use crate::store::{ChunkDigest, Store, durably};
use crate::task::{run_blocking, spawn};
use crate::util::lock::lock;

/// The actors of which this disk may hold chunks. Whoever relies on some of them to be there, or adds some that no
/// copy names yet, holds the actor's lock for as long; who removes those that no copy names holds it alone.
#[derive(Default)]
pub(crate) struct ChunkPins(Mutex<HashMap<ActorId, ChunkPin>>);

#[derive(Default)]
struct ChunkPin {
    lock: Arc<RwLock<()>>,
    /// Whether the last sweep found the chunks in use.
    has_missed_sweep: bool,
}

/// Nothing of an actor's chunks is removed while this is held.
pub(super) type InUse = Arc<OwnedRwLockReadGuard<()>>;

impl ChunkPins {
    /// Remembers that the disk holds chunks of an actor. An existing lock must stay, because a transfer may hold it.
    pub(super) fn found(&self, actors: impl Iterator<Item = ActorId>) {
        let mut pins = lock(&self.0);
        for actor in actors {
            pins.entry(actor).or_default();
        }
    }

    pub(super) async fn hold(&self, actor: &ActorId) -> InUse {
        let pin = lock(&self.0).entry(actor.clone()).or_default().lock.clone();
        Arc::new(pin.read_owned().await)
    }

    /// To remove what is not needed. None if there is nothing, or somebody is at it.
    pub(super) fn clear(&self, actor: &ActorId) -> Option<OwnedRwLockWriteGuard<()>> {
        let mut pins = lock(&self.0);
        let pin = pins.get_mut(actor)?;
        let guard = pin.lock.clone().try_write_owned().ok();
        pin.has_missed_sweep = guard.is_none();
        guard
    }

    pub(super) fn has_missed_sweep(&self, actor: &ActorId) -> bool {
        lock(&self.0).get(actor).is_some_and(|pin| pin.has_missed_sweep)
    }

    /// Whether the disk may hold chunks of an actor.
    pub(super) fn has(&self, actor: &ActorId) -> bool {
        lock(&self.0).contains_key(actor)
    }

    /// Nothing is left of it. The lock is held alone by the caller, and must not be waited for by others.
    pub(super) fn forget(&self, actor: &ActorId) {
        let mut pins = lock(&self.0);
        // This map, and the guard.
        if pins.get(actor).is_some_and(|pin| Arc::strong_count(&pin.lock) <= 2) {
            pins.remove(actor);
        }
    }
}

/// Writes chunks as they come, a few megabytes at a time, apart from the threads that answer heartbeats: a store that
/// has much to write makes whoever brings it more wait.
pub(super) struct ChunkWriter {
    store: Arc<dyn Store>,
    actor: ActorId,
    /// Also of those writes that go on when whoever began them has given up.
    in_use: InUse,
    gathered: Vec<(ChunkDigest, Bytes)>,
    bytes: usize,
    under_way: VecDeque<JoinHandle<io::Result<()>>>,
    /// The chunks of a failed write are gone, so the copy must not be completed from another holder.
    failure: Option<io::ErrorKind>,
}

impl ChunkWriter {
    pub(super) fn new(store: Arc<dyn Store>, actor: &ActorId, in_use: InUse) -> Self {
        let (gathered, under_way) = (vec![], VecDeque::new());
        Self { store, actor: actor.clone(), in_use, gathered, bytes: 0, under_way, failure: None }
    }

    pub(super) async fn put(&mut self, chunk: ChunkDigest, stored: Bytes) -> io::Result<()> {
        self.check_failure()?;
        self.bytes += stored.len();
        self.gathered.push((chunk, stored));
        if self.bytes < CHUNK_WRITE_BYTES {
            return Ok(());
        }
        self.write();
        match self.under_way.len() > MAX_CHUNK_WRITES {
            true => self.first().await,
            false => Ok(()),
        }
    }

    /// Begins to write what is gathered.
    pub(super) fn write(&mut self) {
        if self.gathered.is_empty() {
            return;
        }
        self.bytes = 0;
        let (store, actor, in_use) = (self.store.clone(), self.actor.clone(), self.in_use.clone());
        let chunks = std::mem::take(&mut self.gathered);
        let put = move || {
            let written = durably(|done| store.chunks_put(&actor, chunks, done));
            drop(in_use);
            written
        };
        self.under_way.push_back(spawn(async move { run_blocking(put).await?.await }));
    }

    async fn first(&mut self) -> io::Result<()> {
        let Some(write) = self.under_way.pop_front() else { return Ok(()) };
        write.await.map_err(io::Error::other).flatten().inspect_err(|e| self.failure = Some(e.kind()))
    }

    fn check_failure(&self) -> io::Result<()> {
        self.failure.map_or(Ok(()), |kind| Err(io::Error::new(kind, "an earlier write of chunks failed")))
    }

    /// Waits until all of them are durable. They stay while what it returns is held, or a copy on the disk names them.
    pub(super) async fn finish(mut self) -> io::Result<InUse> {
        self.check_failure()?;
        self.write();
        while !self.under_way.is_empty() {
            self.first().await?;
        }
        Ok(self.in_use)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryStore;
    use std::time::Duration;

    #[tokio::test]
    async fn a_writer_that_has_lost_chunks_does_not_succeed_when_space_returns() {
        let (store, actor) = (MemoryStore::new(Duration::ZERO), ActorId::new("kind", "a").unwrap());
        let mut writer =
            ChunkWriter::new(Arc::new(store.clone()), &actor, ChunkPins::default().hold(&actor).await);
        store.set_capacity(Some(1));
        writer.put([1; 32], "lost".into()).await.unwrap();
        writer.write();
        writer.first().await.unwrap_err();
        store.set_capacity(None);
        assert_eq!(writer.finish().await.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
