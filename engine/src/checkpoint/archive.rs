//! Checkpoints in a savepoint: their records, the pins that keep them on this disk during an upload, and the savepoint
//! from which the cluster was restored.
//!
//! A record is the manifest followed by each of its distinct chunks as it is stored on disk. Each of these has a
//! 32-bit big-endian length in front.

use bytes::{Buf, Bytes};
use std::collections::{BTreeSet, HashSet};
use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use crate::archive::{Archive, PackCursor, PartWriter, SavepointName, SavepointReader, damaged};
use crate::canary::{Mistake, made};
use crate::checkpoint::chunk::{Checked, Chunk};
use crate::checkpoint::local_copies::{read_chunks, read_copy, turns};
use crate::checkpoint::manifest::{Manifest, digest};
use crate::checkpoint::{Checkpoints, other};
use crate::id::{ActorId, Incarnation};
use crate::limits::{CHUNK_READ_BYTES, MAX_MANIFEST_BYTES};
use crate::lock::lock;
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::savepoint::SavepointCut;
use crate::store::{CopyKey, Store};
use crate::task::run_blocking;

/// The most manifests that are read from the disk in one step.
const MANIFESTS_PER_STEP: usize = 256;

/// What a peer's checkpoints have to do with savepoints.
#[derive(Default)]
pub(super) struct ArchivedCopies {
    archive: OnceLock<Archive>,
    /// The savepoint from which the cluster was restored, while it is in use.
    origin: tokio::sync::Mutex<Option<Arc<SavepointReader>>>,
    /// The actors whose old copies a savepoint has kept from deletion, and that savepoint's index.
    deferred: Mutex<(u64, BTreeSet<ActorId>)>,
}

/// The key of an actor's newest checkpoint, and its length.
pub(crate) fn newest_copy(line: &PackedEntry<'_>) -> Option<(CopyKey, u64)> {
    let (epoch, c) = line.checkpoint()?;
    Some((CopyKey { actor: line.id(), epoch, seq: c.seq, digest: c.digest }, c.length))
}

/// The copies that a process uploads. Small ones come first, in the order in which a restore asks for them.
pub(crate) fn share_of(cut: &SavepointCut, process: Incarnation) -> Vec<CopyKey> {
    let lines = cut.state.actors.iter().filter(|line| cut.uploader(line) == Some(process));
    let ranked = |(key, length)| (length > SavepointReader::SMALL_BYTES, key);
    let mut share = Vec::from_iter(lines.filter_map(|line| newest_copy(&line)).map(ranked));
    share.sort_unstable();
    let mut seen = HashSet::new();
    share.into_iter().map(|(_, key)| key).filter(|key| seen.insert(key.digest)).collect()
}

/// Appends the records of copies on a disk, and verifies them on the way. Returns those that are missing or corrupt.
pub(crate) async fn write_copies(
    store: &Arc<dyn Store>,
    keys: &[CopyKey],
    writer: &mut PartWriter,
) -> io::Result<Vec<CopyKey>> {
    let (mut invalid, mut rest) = (vec![], keys);
    while !rest.is_empty() {
        let (disk, some) = (store.clone(), rest[..rest.len().min(MANIFESTS_PER_STEP)].to_vec());
        let manifests = run_blocking(move || read_manifests(&*disk, &some)).await??;
        let read;
        (read, rest) = rest.split_at(manifests.len());
        for (key, manifest) in read.iter().zip(manifests) {
            let offset = writer.position();
            match manifest {
                Some(manifest) if write_record(store, key, manifest.clone(), writer).await? => {
                    writer.end_record(&key.digest, offset);
                }
                _ => invalid.push(key.clone()),
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(invalid)
}

/// Reads the manifests of the first keys: at least one, and no more than fit into one read.
fn read_manifests(store: &dyn Store, keys: &[CopyKey]) -> io::Result<Vec<Option<Bytes>>> {
    let (mut manifests, mut bytes) = (vec![], 0);
    for key in keys {
        let manifest = read_copy(store, key)?;
        bytes += manifest.as_ref().map_or(0, Bytes::len);
        manifests.push(manifest);
        if bytes >= CHUNK_READ_BYTES {
            break;
        }
    }
    Ok(manifests)
}

/// Returns `false` if a chunk is missing or corrupt. The incomplete record then stays in the part, but not in its
/// index.
async fn write_record(
    store: &Arc<dyn Store>,
    key: &CopyKey,
    manifest: Bytes,
    writer: &mut PartWriter,
) -> io::Result<bool> {
    let chunks = Manifest::read(&manifest).map_err(other)?.distinct();
    append_field(writer, &manifest).await?;
    for turn in turns(chunks.into_iter().enumerate().collect()) {
        let (store, actor) = (store.clone(), key.actor.clone());
        let chunks = Vec::from_iter(turn.into_iter().map(|(_, chunk)| chunk));
        for checked in run_blocking(move || read_chunks(&*store, &actor, &chunks)).await?? {
            let Some(Checked { stored, .. }) = checked else { return Ok(false) };
            append_field(writer, &stored).await?;
        }
    }
    Ok(true)
}

pub(super) async fn append_field(writer: &mut PartWriter, bytes: &[u8]) -> io::Result<()> {
    writer.append(&u32::try_from(bytes.len()).map_err(other)?.to_be_bytes()).await?;
    writer.append(bytes).await
}

/// Reads one record, and verifies everything that it returns.
pub(super) struct ArchivedCopy(PackCursor);

impl ArchivedCopy {
    /// Returns the manifest as well.
    pub(super) async fn open(reader: &SavepointReader, wanted: &[u8; 32]) -> io::Result<(Self, Bytes)> {
        let mut copy = Self(reader.record(wanted).await?);
        // Copied, so that it does not keep a whole download in memory.
        let manifest = Bytes::copy_from_slice(&copy.field(MAX_MANIFEST_BYTES).await?);
        if digest(&manifest) != *wanted {
            return Err(corrupt());
        }
        Ok((copy, manifest))
    }

    /// The next chunk, which must be this one.
    pub(super) async fn chunk(&mut self, chunk: &Chunk) -> io::Result<Checked> {
        chunk.check(self.field(chunk.len()).await?).ok_or_else(corrupt)
    }

    async fn field(&mut self, most: usize) -> io::Result<Bytes> {
        let length = self.0.take(4).await?.get_u32() as usize;
        if length > most { Err(corrupt()) } else { self.0.take(length).await }
    }
}

fn corrupt() -> io::Error {
    damaged("a checkpoint does not match its digest")
}

/// Downloads and verifies one checkpoint of a savepoint.
pub(crate) async fn verify_copy(reader: &SavepointReader, digest: &[u8; 32]) -> io::Result<()> {
    let (mut copy, manifest) = ArchivedCopy::open(reader, digest).await?;
    let manifest =
        Manifest::read(&manifest).map_err(|why| io::Error::new(io::ErrorKind::Unsupported, why))?;
    for chunk in manifest.distinct() {
        copy.chunk(&chunk).await?;
    }
    Ok(())
}

impl Checkpoints {
    /// Names the location from which a restored cluster fetches its checkpoints.
    pub(crate) fn set_archive(&self, archive: Archive) {
        drop(self.archived.archive.set(archive));
    }

    /// Appends the records of copies on this disk. Returns those that are missing or corrupt, and starts their repair.
    pub(crate) async fn upload(
        self: &Arc<Self>,
        keys: &[CopyKey],
        writer: &mut PartWriter,
    ) -> io::Result<Vec<CopyKey>> {
        let invalid = write_copies(&self.store, keys, writer).await?;
        if !invalid.is_empty() {
            self.spawn(self.clone().scrub_now(invalid.clone()));
        }
        Ok(invalid)
    }

    /// Opens the savepoint from which the cluster was restored. No error of this method counts as a missing copy,
    /// because the founder has read the same files: it is more likely that this peer sees another location.
    pub(super) async fn origin(&self) -> io::Result<(&Archive, SavepointName, Arc<SavepointReader>)> {
        let name = self.state(|s| SavepointName::parse(s.extension.savepoints.origin.as_ref()?)).flatten();
        let name = name.ok_or_else(|| other("the cluster no longer uses the savepoint"))?;
        let unset = || other(format!("it is in savepoint {name}, and this peer has no `savepoints` setting"));
        let archive = self.archived.archive.get().ok_or_else(unset)?;
        let mut origin = self.archived.origin.lock().await;
        if let Some(reader) = origin.clone() {
            return Ok((archive, name, reader));
        }
        let open = async {
            let head = archive.head(name).await?.ok_or_else(|| other("it does not exist"))?;
            SavepointReader::open(archive, name.folder(), &head.parts).await
        };
        let reader =
            open.await.map_err(|e| other(format!("cannot open savepoint {name} in {archive}: {e}")))?;
        Ok((archive, name, origin.insert(Arc::new(reader)).clone()))
    }

    /// Deletes copies, except for those that this peer has yet to upload.
    pub(super) fn delete_unpinned(&self, mut dead: Vec<CopyKey>) -> io::Result<()> {
        let cut = self.cluster.applied().and_then(|applied| applied.savepoint_cut());
        if let Some((cut, place)) = cut.zip(self.cluster.admission()).filter(|_| !made(Mistake::PinsIgnored))
        {
            let is_pinned = |key: &mut CopyKey| {
                let line = cut.state.actors.line(&key.actor);
                let own = line.filter(|line| cut.uploader(line) == Some(place.incarnation));
                own.and_then(|line| newest_copy(&line)).is_some_and(|(pinned, _)| pinned == *key)
            };
            lock(&self.archived.deferred).1.extend(dead.extract_if(.., is_pinned).map(|key| key.actor));
        }
        if dead.is_empty() { Ok(()) } else { self.store.copies_delete(&dead) }
    }

    /// Frees what savepoints no longer need. Returns the actors whose copies were pinned until now.
    pub(super) fn release_archived(&self) -> BTreeSet<ActorId> {
        if let Ok(mut origin) = self.archived.origin.try_lock() {
            origin.take_if(|_| self.state(|s| s.extension.savepoints.origin.is_none()) == Some(true));
        }
        let index = self.cluster.applied().and_then(|applied| applied.savepoint_cut()).map(|cut| cut.index);
        let (pinned_by, actors) = &mut *lock(&self.archived.deferred);
        let is_released = index != Some(std::mem::replace(pinned_by, index.unwrap_or(0)));
        if is_released { std::mem::take(actors) } else { BTreeSet::new() }
    }
}
