//! Copies on this disk: written, and read again. Chunks are read ahead, some at a time, and apart from the threads that
//! answer heartbeats: a disk that is slow or cold holds up nobody else.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use std::collections::BTreeSet;
use std::future::ready;
use std::io;

use crate::checkpoint::Checkpoints;
use crate::checkpoint::chunk::{Checked, Chunk};
use crate::checkpoint::chunk_pins::{ChunkWriter, InUse};
use crate::checkpoint::encoded::EncodedCheckpoint;
use crate::checkpoint::manifest::{Manifest, is_copy};
use crate::checkpoint::space::is_no_space;
use crate::id::{ActorId, is_job_record};
use crate::limits::{CHUNK_READ_BYTES, CHUNK_READS_AHEAD};
use crate::store::{ChunkDigest, CopyKey, Store, Written, durably};
use crate::task::run_blocking;
use crate::util::lock::lock;

/// What is kept of chunks of a copy that were read at once, by their places; none where this disk has no valid one.
type ReadChunks<T> = Vec<(usize, Option<T>)>;

impl Checkpoints {
    /// Stores copies with all of their chunks. Whoever calls [holds](Checkpoints::hold_chunks) those.
    pub(super) async fn store_here<'a>(
        &self,
        copies: impl Iterator<Item = (&'a CopyKey, &'a EncodedCheckpoint)> + Clone,
    ) -> io::Result<()> {
        // Only the store knows how much of its reserve a job's records may use.
        let bulk = copies.clone().filter(|(key, _)| !is_job_record(&key.actor));
        let bytes = bulk.map(|(_, copy)| copy.new_chunk_bytes() as u64).sum();
        // Until copies name them.
        let _in_use = self.with_space(bytes, self.store_chunks(copies.clone())).await?;
        self.store_manifests(copies.map(|(key, copy)| (key.clone(), copy.manifest.clone())).collect()).await
    }

    async fn store_chunks<'a>(
        &self,
        copies: impl Iterator<Item = (&'a CopyKey, &'a EncodedCheckpoint)>,
    ) -> io::Result<Vec<InUse>> {
        let mut writers = vec![];
        for (key, copy) in copies.filter(|(_, copy)| !copy.chunks.is_empty()) {
            let mut writer = self.chunk_writer(&key.actor).await;
            for piece in copy.chunks.iter().filter(|piece| !piece.is_here) {
                writer.put(piece.chunk.digest, piece.stored.clone()).await?;
            }
            writer.write();
            writers.push(writer);
        }
        let mut in_use = vec![];
        for writer in writers {
            in_use.push(writer.finish().await?);
        }
        Ok(in_use)
    }

    /// Stores copies whose chunks are here, and keeps track of them until the log does.
    pub(super) fn store_manifests(&self, copies: Vec<(CopyKey, Bytes)>) -> Written {
        lock(&self.superseded).arrive(copies.iter().map(|(key, _)| key));
        let bytes = copies.iter().map(|(_, manifest)| manifest.len() as u64).sum();
        let space = self.space.clone();
        durably(|done| {
            let note = move |written: io::Result<()>| {
                if written.as_ref().is_err_and(is_no_space) {
                    space.note_refusal(bytes, bytes);
                }
                done(written);
            };
            self.store.copies_put(copies, Box::new(note));
        })
    }

    /// Keeps an actor's chunks on this disk for as long as what it returns is held.
    pub(super) async fn hold_chunks(&self, actor: &ActorId) -> InUse {
        let in_use = self.chunk_pins.hold(actor).await;
        lock(&self.collectable).insert(actor.clone());
        in_use
    }

    /// Writes chunks of an actor's copies onto this disk.
    pub(super) async fn chunk_writer(&self, actor: &ActorId) -> ChunkWriter {
        ChunkWriter::new(self.store.clone(), actor, self.hold_chunks(actor).await)
    }

    /// The manifest of a copy on this disk, if it is there and whole. An error says that the disk could not tell.
    pub(super) async fn own_copy(&self, key: &CopyKey) -> io::Result<Option<Bytes>> {
        let (store, key) = (self.store.clone(), key.clone());
        run_blocking(move || read_copy(&*store, &key)).await?
    }

    /// Which chunks of an actor's copies this disk has, by name.
    pub(super) async fn own_chunk_names(&self, actor: &ActorId) -> io::Result<BTreeSet<ChunkDigest>> {
        let (store, actor) = (self.store.clone(), actor.clone());
        run_blocking(move || store.chunks_of(&actor)).await?
    }

    /// What is to be kept of chunks of a copy on this disk, in this order. An error says that the disk could not tell.
    pub(super) fn own_chunks<'a, T: Send + 'static>(
        &'a self,
        actor: &'a ActorId,
        chunks: Vec<(usize, Chunk)>,
        keep: fn(Checked) -> T,
    ) -> impl Stream<Item = io::Result<ReadChunks<T>>> + Send + 'a {
        let read = move |turn| self.read_turn(actor, turn, keep);
        stream::iter(turns(chunks)).map(read).buffered(CHUNK_READS_AHEAD)
    }

    async fn read_turn<T: Send + 'static>(
        &self,
        actor: &ActorId,
        turn: Vec<(usize, Chunk)>,
        keep: fn(Checked) -> T,
    ) -> io::Result<ReadChunks<T>> {
        let (store, actor) = (self.store.clone(), actor.clone());
        let read = move || {
            let chunks: Vec<_> = turn.iter().map(|(_, chunk)| *chunk).collect();
            let checked = read_chunks(&*store, &actor, &chunks)?;
            Ok(turn.iter().zip(checked).map(|((at, _), checked)| (*at, checked.map(keep))).collect())
        };
        run_blocking(read).await?
    }

    /// Whether this disk has a valid copy with all of its chunks.
    pub(super) async fn is_whole(&self, key: &CopyKey) -> bool {
        let Some(chunks) = self.own_copy(key).await.ok().flatten().and_then(chunks_of) else { return false };
        let are_here =
            |turn: io::Result<ReadChunks<()>>| turn.is_ok_and(|turn| turn.iter().all(|(_, c)| c.is_some()));
        let turns = self.own_chunks(&key.actor, chunks.into_iter().enumerate().collect(), drop);
        turns.all(|turn| ready(are_here(turn))).await
    }

    /// The same at once, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn is_whole_now(&self, key: &CopyKey) -> bool {
        let chunks = read_copy(&*self.store, key).ok().flatten().and_then(chunks_of);
        let read = chunks.map(|chunks| read_chunks(&*self.store, &key.actor, &chunks));
        read.is_some_and(|read| read.is_ok_and(|read| read.iter().all(Option::is_some)))
    }
}

/// The chunks that a valid manifest names.
fn chunks_of(manifest: Bytes) -> Option<Vec<Chunk>> {
    Some(Manifest::read(&manifest).ok()?.distinct())
}

/// What is read at once.
pub(super) fn turns(chunks: Vec<(usize, Chunk)>) -> impl Iterator<Item = Vec<(usize, Chunk)>> {
    let mut chunks = chunks.into_iter();
    std::iter::from_fn(move || {
        let (mut turn, mut bytes) = (vec![], 0);
        while bytes < CHUNK_READ_BYTES
            && let Some((at, chunk)) = chunks.next()
        {
            bytes += chunk.len();
            turn.push((at, chunk));
        }
        (!turn.is_empty()).then_some(turn)
    })
}

/// The manifest of a copy, if it is there and whole.
pub(super) fn read_copy(store: &dyn Store, key: &CopyKey) -> io::Result<Option<Bytes>> {
    let why = match store.copy_get(key) {
        Ok(Some(bytes)) if is_copy(&bytes, key) => return Ok(Some(bytes.into())),
        Ok(Some(_)) => "it does not match its digest".to_owned(),
        Ok(None) => return Ok(None),
        Err(e) if e.kind() == io::ErrorKind::InvalidData => e.to_string(),
        Err(e) => return Err(e),
    };
    crate::warn!(
        actor = %key.actor, seq = key.seq, why,
        advice = "check the disk",
        "a copy on this disk is corrupt"
    );
    Ok(None)
}

/// Chunks, where they are there and their own. Spoiled ones are removed: by their names alone they would be taken for
/// granted.
pub(super) fn read_chunks(
    store: &dyn Store,
    actor: &ActorId,
    chunks: &[Chunk],
) -> io::Result<Vec<Option<Checked>>> {
    let names: Vec<_> = chunks.iter().map(|chunk| chunk.digest).collect();
    let mut spoiled = vec![];
    let check = |(stored, chunk): (Option<Bytes>, &Chunk)| {
        let checked = chunk.check(stored?);
        if checked.is_none() {
            spoiled.push(chunk.digest);
        }
        checked
    };
    let checked = store.chunks_get(actor, &names)?.into_iter().zip(chunks).map(check).collect();
    if !spoiled.is_empty() {
        crate::warn!(
            %actor, count = spoiled.len(),
            advice = "they are fetched again; check the disk",
            "chunks of a copy on this disk are corrupt"
        );
        store.chunks_delete(actor, &spoiled)?;
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_bounded_and_together_all_in_their_order() {
        let chunk = |length: u32| Chunk { digest: [0; 32], length };
        let all: Vec<_> = (0..100).map(|at| (at, chunk(1 + 1_000 * (at as u32 % 60)))).collect();
        let turns: Vec<_> = turns(all.clone()).collect();
        assert_eq!(turns.concat(), all);
        let bytes = |turn: &[(usize, Chunk)]| turn.iter().map(|(_, chunk)| chunk.len()).sum::<usize>();
        for turn in &turns {
            assert!(bytes(&turn[..turn.len() - 1]) < CHUNK_READ_BYTES);
        }
        assert!(turns[..turns.len() - 1].iter().all(|turn| bytes(turn) >= CHUNK_READ_BYTES));
    }
}
