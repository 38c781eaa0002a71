//! A store that can be closed while others still have it: whoever ends a peer lets go of its directory then, however
//! long handles to that peer live on.

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::id::ActorId;
use crate::store::{ChunkDigest, Condition, CopyKey, Durable, Slot, Store};

/// How often to look whether the last one is done with a store that is to be closed.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

struct OpenStore(Arc<dyn Store>);

/// Does as its store does until it is closed. From then on everything fails.
pub(crate) struct Closable(ArcSwapOption<OpenStore>);

fn closed() -> io::Error {
    io::Error::other("the store is closed")
}

impl Closable {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        Self(ArcSwapOption::from_pointee(OpenStore(store)))
    }

    /// Waits until whoever is at it is done, and until what was written is on the disk.
    pub(crate) fn close(&self) {
        let Some(mut shared) = self.0.swap(None) else { return };
        loop {
            match Arc::try_unwrap(shared) {
                Ok(open) => return drop(open),
                Err(still) => shared = still,
            }
            thread::park_timeout(LOOK_AGAIN);
        }
    }

    /// The same, but the last who is at it closes it.
    pub(crate) fn let_go(&self) {
        drop(self.0.swap(None));
    }

    fn with<T>(&self, act: impl FnOnce(&dyn Store) -> io::Result<T>) -> io::Result<T> {
        match &*self.0.load() {
            Some(open) => act(&*open.0),
            None => Err(closed()),
        }
    }

    fn begin(&self, done: Durable, write: impl FnOnce(&dyn Store, Durable)) {
        match &*self.0.load() {
            Some(open) => write(&*open.0, done),
            None => done(Err(closed())),
        }
    }
}

impl Store for Closable {
    fn get(&self, slot: Slot) -> io::Result<Option<Vec<u8>>> {
        self.with(|store| store.get(slot))
    }

    fn put(&self, slot: Slot, value: Vec<u8>, done: Durable) {
        self.begin(done, |store, done| store.put(slot, value, done));
    }

    fn put_unsynced(&self, slot: Slot, value: Vec<u8>) -> io::Result<()> {
        self.with(|store| store.put_unsynced(slot, value))
    }

    fn log_bounds(&self) -> io::Result<Option<(u64, u64)>> {
        self.with(|store| store.log_bounds())
    }

    fn log_read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        self.with(|store| store.log_read(range, max_bytes))
    }

    fn log_append(&self, entries: Vec<(u64, Vec<u8>)>, done: Durable) {
        self.begin(done, |store, done| store.log_append(entries, done));
    }

    fn log_truncate(&self, first: u64) -> io::Result<()> {
        self.with(|store| store.log_truncate(first))
    }

    fn log_purge(&self, last: u64, slot: Slot, value: Vec<u8>) -> io::Result<()> {
        self.with(|store| store.log_purge(last, slot, value))
    }

    fn reset_raft(&self, identity: Vec<u8>, done: Durable) {
        self.begin(done, |store, done| store.reset_raft(identity, done));
    }

    fn snapshot(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.with(|store| store.snapshot())
    }

    fn put_snapshot(&self, meta: Vec<u8>, bytes: Vec<u8>, done: Durable) {
        self.begin(done, |store, done| store.put_snapshot(meta, bytes, done));
    }

    fn copies_put(&self, copies: Vec<(CopyKey, Bytes)>, done: Durable) {
        self.begin(done, |store, done| store.copies_put(copies, done));
    }

    fn copy_get(&self, key: &CopyKey) -> io::Result<Option<Vec<u8>>> {
        self.with(|store| store.copy_get(key))
    }

    fn copies_of(&self, actors: Option<&[&ActorId]>) -> io::Result<Vec<CopyKey>> {
        self.with(|store| store.copies_of(actors))
    }

    fn copies_delete(&self, keys: &[CopyKey]) -> io::Result<()> {
        self.with(|store| store.copies_delete(keys))
    }

    fn chunks_put(&self, actor: &ActorId, chunks: Vec<(ChunkDigest, Bytes)>, done: Durable) {
        self.begin(done, |store, done| store.chunks_put(actor, chunks, done));
    }

    fn chunks_get(&self, actor: &ActorId, chunks: &[ChunkDigest]) -> io::Result<Vec<Option<Bytes>>> {
        self.with(|store| store.chunks_get(actor, chunks))
    }

    fn chunks_of(&self, actor: &ActorId) -> io::Result<BTreeSet<ChunkDigest>> {
        self.with(|store| store.chunks_of(actor))
    }

    fn chunked_actors(&self) -> io::Result<Vec<ActorId>> {
        self.with(|store| store.chunked_actors())
    }

    fn chunks_delete(&self, actor: &ActorId, chunks: &[ChunkDigest]) -> io::Result<()> {
        self.with(|store| store.chunks_delete(actor, chunks))
    }

    fn reclaim_space(&self) -> io::Result<()> {
        self.0.load_full().map_or(Ok(()), |open| open.0.reclaim_space())
    }

    fn condition(&self) -> Condition {
        self.0.load().as_ref().map_or_else(Condition::default, |open| open.0.condition())
    }

    fn drop_caches(&self) {
        self.0.load().iter().for_each(|open| open.0.drop_caches());
    }

    fn scrub_position(&self) -> Option<ActorId> {
        self.0.load().as_ref()?.0.scrub_position()
    }

    fn set_scrub_position(&self, position: Option<&ActorId>) {
        self.0.load().iter().for_each(|open| open.0.set_scrub_position(position));
    }
}

#[cfg(test)]
mod tests {
    use super::super::{RocksStore, StoreError, durably};
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn a_directory_is_free_once_its_store_is_closed_though_others_still_have_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Closable::new(Arc::new(RocksStore::open(dir.path()).unwrap())));
        let kept: Arc<dyn Store> = store.clone();
        durably(|done| kept.put(Slot::Vote, vec![7], done)).await.unwrap();
        assert!(matches!(RocksStore::open(dir.path()), Err(StoreError::InUse { .. })));
        // Somebody is at it, who waits for a callback.
        let (go, wait) = mpsc::channel::<()>();
        let last = Box::new(move |written: io::Result<()>| {
            let _ = wait.recv();
            written.unwrap();
        });
        kept.put(Slot::Vote, vec![8], last);
        drop(go);
        store.close();
        let again = RocksStore::open(dir.path()).unwrap();
        assert_eq!(again.get(Slot::Vote).unwrap(), Some(vec![8]));
        assert!(kept.get(Slot::Vote).is_err());
        assert!(durably(|done| kept.put(Slot::Vote, vec![9], done)).await.is_err());
        store.close();
    }
}
