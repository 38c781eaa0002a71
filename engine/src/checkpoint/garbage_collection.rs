//! Removes copies that nothing can name any more, and chunks that no copy names.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use crate::checkpoint::Checkpoints;
use crate::checkpoint::local_copies::read_copy;
use crate::checkpoint::manifest::Manifest;
use crate::id::{ActorId, RaftId};
use crate::limits::{COLLECT_INTERVAL, MAX_BATCH_ITEMS, SAVES_PER_LOOK};
use crate::protocol::command::Checkpoint;
use crate::protocol::state::ActorRecord;
use crate::protocol::values::VALUE_KIND;
use crate::raft::Saves;
use crate::store::{ChunkDigest, CopyKey, Store};
use crate::task::run_blocking;
use crate::util::lock::lock;
use crate::util::merge::merge_in_turns;

/// Whether a copy can still become, or is, the one to restore from. One that was never committed may
/// be, for as long as its epoch is the actor's own.
fn is_live(key: &CopyKey, line: Option<&ActorRecord>, applied: u64) -> bool {
    let Some(actor) = line else {
        // Its `Create` (whose index is the epoch) is not applied here yet, or the actor has ended.
        return key.epoch.0 > applied;
    };
    match &actor.checkpoint {
        Some((epoch, c)) if (*epoch, c.seq) == (key.epoch, key.seq) => c.digest == key.digest,
        Some((epoch, c)) => key.epoch >= actor.epoch && (key.epoch, key.seq) > (*epoch, c.seq),
        None => key.epoch >= actor.epoch,
    }
}

/// An actor's newest checkpoint, if this is a copy of it.
pub(super) fn newest<'a>(key: &CopyKey, line: &'a ActorRecord) -> Option<&'a Checkpoint> {
    let (epoch, c) = line.checkpoint.as_ref()?;
    ((*epoch, c.seq, c.digest) == (key.epoch, key.seq, key.digest)).then_some(c)
}

/// Whether the log says that a disk holds this copy of the newest checkpoint.
fn is_confirmed(key: &CopyKey, line: Option<&ActorRecord>, disk: Option<RaftId>) -> bool {
    let holders = line.and_then(|line| newest(key, line)).map(|c| &c.holders);
    holders.zip(disk).is_some_and(|(holders, disk)| holders.contains(disk))
}

fn tell(removed: io::Result<()>) {
    if let Err(e) = removed {
        crate::warn!(%e, advice = "check the disk", "could not remove old copies");
    }
}

impl Checkpoints {
    /// Collects at a steady pace, for as long as the peer runs.
    pub(crate) async fn collect_copies(self: Arc<Self>) {
        let store = self.store.clone();
        let actors =
            run_blocking(move || store.chunked_actors()).await.and_then(|found| found).unwrap_or_default();
        self.chunk_pins.found(actors.iter().cloned());
        tell(self.collect_all_dead().await);
        self.sweep(actors).await;
        self.reclaim_space().await;
        while self.cluster.pause(COLLECT_INTERVAL).await {
            if let Some(buffer) = self.spare_buffer.take_expired() {
                drop(run_blocking(move || drop(buffer)).await);
            }
            self.value_cache.expire();
            let is_sure = self.collect_replaced().await;
            let mut touched = std::mem::take(&mut *lock(&self.collectable));
            touched.extend(lock(&self.superseded).take_crowded());
            touched.extend(self.release_archived());
            if is_sure {
                self.collect_dead_of(&touched).await;
            } else {
                tell(self.collect_all_dead().await);
            }
            let has_values = touched.iter().any(|actor| actor.kind() == VALUE_KIND);
            self.sweep(touched).await;
            if has_values {
                self.reclaim_space().await;
            }
        }
    }

    async fn reclaim_space(&self) {
        let store = self.store.clone();
        tell(run_blocking(move || store.reclaim_space()).await.flatten());
    }

    /// Actors have changed: not all that is here of them may be needed.
    pub(crate) async fn note_changed(&self, actors: BTreeSet<ActorId>) {
        merge_in_turns(actors, || lock(&self.collectable)).await;
    }

    /// Removes copies that newer ones have replaced. Whether those are all.
    async fn collect_replaced(&self) -> bool {
        let (Some(applied), Some(place)) = (self.cluster.applied(), self.cluster.admission()) else {
            return true;
        };
        let Saves { list, some_are_missing, .. } = applied.take_saved();
        for entry in list {
            for some in entry.chunks(SAVES_PER_LOOK) {
                // Chunks that only the older one named are to go, too.
                let actors = some.iter().map(|one| &one.actor);
                let chunked: Vec<_> = actors.filter(|actor| self.chunk_pins.has(actor)).cloned().collect();
                lock(&self.collectable).extend(chunked);
                lock(&self.superseded).replaced(some, place.raft_id);
                tokio::task::yield_now().await;
            }
        }
        loop {
            let dead = lock(&self.superseded).take_dead(MAX_BATCH_ITEMS);
            if dead.is_empty() {
                break;
            }
            tell(self.delete_unpinned(dead));
            tokio::task::yield_now().await;
        }
        !(lock(&self.superseded).take_unsure() || some_are_missing)
    }

    /// Looks at all copies of some actors, of a few of them at a time.
    async fn collect_dead_of(&self, actors: &BTreeSet<ActorId>) {
        let all: Vec<&ActorId> = actors.iter().collect();
        for some in all.chunks(SAVES_PER_LOOK) {
            if self.collect_some_dead(some).is_err() {
                // The names of one may be spoiled, those of others not.
                some.iter().for_each(|actor| tell(self.collect_some_dead(&[*actor])));
            }
            tokio::task::yield_now().await;
        }
    }

    fn collect_some_dead(&self, actors: &[&ActorId]) -> io::Result<()> {
        self.forget_reports(actors);
        self.collect_dead(self.store.copies_of(Some(actors))?)
    }

    /// Looks at all copies. To list them takes seconds where there are a million.
    async fn collect_all_dead(&self) -> io::Result<()> {
        let store = self.store.clone();
        let mut keys = run_blocking(move || store.copies_of(None)).await??.into_iter();
        loop {
            let some: Vec<CopyKey> = keys.by_ref().take(SAVES_PER_LOOK).collect();
            if some.is_empty() {
                return Ok(());
            }
            self.collect_dead(some)?;
            tokio::task::yield_now().await;
        }
    }

    /// Removes those of some copies that are dead.
    fn collect_dead(&self, keys: Vec<CopyKey>) -> io::Result<()> {
        let Some(applied) = self.cluster.applied() else { return Ok(()) };
        let disk = self.cluster.admission().map(|place| place.raft_id);
        let (mut dead, mut unlisted) = (vec![], vec![]);
        applied.read_at(|s, index, _| {
            let mut superseded = lock(&self.superseded);
            for key in keys {
                let line = s.actors.get(&key.actor);
                if is_live(&key, line.as_ref(), index) {
                    let is_listed = is_confirmed(&key, line.as_ref(), disk);
                    superseded.found(&key, is_listed);
                    unlisted.extend((!is_listed && line.is_some_and(|line| line.is_value())).then_some(key));
                } else {
                    superseded.forget(&key);
                    dead.push(key);
                }
            }
        });
        self.delete_unpinned(dead).and(self.delete_surplus(unlisted))
    }

    /// Removes chunks that no copy names.
    pub(super) async fn sweep(&self, actors: impl IntoIterator<Item = ActorId>) {
        for actor in actors.into_iter().filter(|actor| self.chunk_pins.has(actor)) {
            let Some(alone) = self.chunk_pins.clear(&actor) else {
                lock(&self.collectable).insert(actor);
                continue;
            };
            let store = self.store.clone();
            match run_blocking(move || (sweep_one(&*store, &actor), actor, alone)).await {
                Ok((Ok(true), actor, _alone)) => self.chunk_pins.forget(&actor),
                Ok((Ok(false), ..)) => {}
                Ok((Err(e), ..)) | Err(e) => tell(Err(e)),
            }
        }
    }
}

/// Removes those of one actor. Whether none is left.
fn sweep_one(store: &dyn Store, actor: &ActorId) -> io::Result<bool> {
    let mut named = BTreeSet::new();
    for key in store.copies_of(Some(&[actor]))? {
        // What is no manifest names nothing that could be of use.
        let Some(manifest) = read_copy(store, &key)? else { continue };
        let Ok(manifest) = Manifest::read(&manifest) else { continue };
        named.extend(manifest.chunks().map(|chunk| chunk.digest));
    }
    let here = store.chunks_of(actor)?;
    let dead: Vec<ChunkDigest> = here.difference(&named).copied().collect();
    dead.chunks(MAX_BATCH_ITEMS).try_for_each(|some| store.chunks_delete(actor, some))?;
    Ok(dead.len() == here.len())
}
