//! A peer's checkpoints and savepoints: the copies that it uploads, the pins that keep them on its disk meanwhile, and
//! the savepoint from which the cluster was restored.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::sync::{Arc, Mutex, OnceLock};

use crate::archive::{Archive, PartWriter, SavepointName, SavepointReader};
use crate::canary::{Mistake, made};
use crate::checkpoint::records::{BaseChunks, write_copies};
use crate::checkpoint::{Checkpoints, other};
use crate::id::{ActorId, Incarnation};
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::savepoint::SavepointCut;
use crate::protocol::upload_plan::PartSizes;
use crate::store::CopyKey;
use crate::util::lock::lock;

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
    in_upload_order(cut.state.actors.iter().filter(|line| cut.uploader(line) == Some(process)))
}

/// The copies of the actors at these positions of the directory, in the order of [`share_of`].
pub(crate) fn copies_at(cut: &SavepointCut, positions: &[u32]) -> Vec<CopyKey> {
    let lines = cut.state.actors.iter().zip(0..).filter(|(_, at)| positions.binary_search(at).is_ok());
    in_upload_order(lines.map(|(line, _)| line))
}

fn in_upload_order<'a>(lines: impl Iterator<Item = PackedEntry<'a>>) -> Vec<CopyKey> {
    let ranked = |(key, length)| (length > SavepointReader::SMALL_BYTES, key);
    let mut share = Vec::from_iter(lines.filter_map(|line| newest_copy(&line)).map(ranked));
    share.sort_unstable();
    let mut seen = HashSet::new();
    share.into_iter().map(|(_, key)| key).filter(|key| seen.insert(key.digest)).collect()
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
        base: Option<&BaseChunks>,
        writer: &mut PartWriter,
    ) -> io::Result<Vec<CopyKey>> {
        let invalid = write_copies(&self.store, keys, base, writer).await?;
        self.scrub_soon(invalid.clone());
        Ok(invalid)
    }

    /// 1 MiB and 28 MiB, which fills two packs. They follow the size of chunks, which tests reduce.
    pub(crate) fn part_sizes(&self) -> PartSizes {
        let cutting = self.settings.cutting;
        PartSizes { shared_from: (cutting.from as u64).saturating_mul(4), most: cutting.part as u64 / 8 * 7 }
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
            SavepointReader::open_savepoint(archive, &head).await
        };
        let reader =
            open.await.map_err(|e| other(format!("cannot open savepoint {name} in {archive}: {e}")))?;
        Ok((archive, name, origin.insert(Arc::new(reader)).clone()))
    }

    /// Deletes copies, except for those that this peer may have to upload.
    pub(super) fn delete_unpinned(&self, mut dead: Vec<CopyKey>) -> io::Result<()> {
        let cut = self.cluster.applied().and_then(|applied| applied.savepoint_cut());
        if let Some(cut) = cut.filter(|_| !made(Mistake::PinsIgnored)) {
            let is_pinned = |key: &mut CopyKey| {
                let line = cut.state.actors.line(&key.actor);
                line.and_then(|line| newest_copy(&line)).is_some_and(|(pinned, _)| pinned == *key)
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
