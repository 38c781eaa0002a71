//! Makes a savepoint from the disks that have survived the loss of a majority.

mod cut;
mod export;
#[cfg(test)]
pub(crate) mod golden;

use std::collections::BTreeSet;
use std::{fmt, io};

pub use export::DiskExport;

use crate::archive::{
    GenerationRecords, PartWriter, SavepointHead, SavepointName, SavepointReader, damaged, is_damage,
    wall_clock_ms,
};
use crate::checkpoint::{copy_record, verify_copy};
use crate::disk_identity::DiskRecord;
use crate::id::{ActorId, ClusterId, NodeId};
use crate::protocol::state::{Standing, State};
use crate::raft::encode_state;
use crate::savepoint::verify::kept_checkpoints;
use crate::savepoint::{Location, Savepoint, SavepointError};
use cut::{CutSearch, SurvivingDigests, losses};
use export::{EXPORTS, ExportHead, ExportedLog, HEAD, LogReplay};

/// Controls how a rescue treats an outdated export: one from a disk that the cluster had replaced, or from an older
/// copy of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutdatedDisks {
    /// The rescue fails, because the wrong directory may have been exported.
    Refuse,
    /// The rescue uses the export like any other. This cannot make the result inconsistent.
    Include,
}

/// Describes what a rescue will recover. Nothing is written until you call [`RescuePlan::finish`].
///
/// Changes that only the lost machines had logged cannot be recovered, and the surviving disks do not show whether any
/// such changes existed.
pub struct RescuePlan {
    /// The exports that were found.
    pub exports: Vec<DiskExport>,
    /// The members of the cluster that have no export.
    pub absent: Vec<NodeId>,
    /// The number of actors whose state will be recovered.
    pub recovered: u64,
    /// The actors whose state has no surviving copy, in sorted order. Calls to them fail until they are stopped and
    /// created again.
    pub missing: Vec<ActorId>,
    /// The actors that get an older checkpoint than the one recorded in the most up-to-date surviving log, in sorted
    /// order. If only an older checkpoint of an actor has survived, the rescue avoids losing that actor by rolling all
    /// of these actors back to the same point in time.
    pub rolled_back: Vec<ActorId>,
    location: Location,
    cluster_id: ClusterId,
    index: u64,
    state: State,
    /// The reader of each export, and the valid checkpoints that no earlier export has, in their stored order.
    sources: Vec<(SavepointReader, Vec<[u8; 32]>)>,
}

impl fmt::Debug for RescuePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut plan = f.debug_struct("RescuePlan");
        plan.field("exports", &self.exports).field("missing", &self.missing).finish_non_exhaustive()
    }
}

impl Location {
    /// Verifies all exports in this location, and determines which actors a rescue recovers. This changes nothing.
    ///
    /// # Errors
    /// Returns [`SavepointError::Refused`] if there is no export with a log, if the exports are from different
    /// clusters, if an export is outdated and `outdated` is [`OutdatedDisks::Refuse`], or if a cluster or a finished
    /// rescue has used the location. Returns [`SavepointError::Damaged`] if an export is incomplete, or if its log or
    /// index is corrupt. A corrupt checkpoint is not an error, and is treated as missing.
    pub async fn plan_rescue(&self, outdated: OutdatedDisks) -> Result<RescuePlan, SavepointError> {
        self.check_unused().await?;
        let heads = self.export_heads().await?;
        let logs = heads.iter().filter_map(|(folder, head)| Some((folder, head, head.log.as_ref().ok()?)));
        let no_log =
            || SavepointError::Refused(format!("no export in {self} has a usable log: export another disk"));
        // As in an election: this log has every committed entry that any other survivor has.
        let (folder, best, log) = logs.max_by_key(|(.., log)| (log.last_term, log.end)).ok_or_else(no_log)?;
        let replay_until = async |end| {
            let state = async { LogReplay::start(&self.archive, folder, log).await?.until(end).await };
            state.await.map_err(|e| self.export_error(folder, &e))
        };
        let last = replay_until(log.end).await?;
        if last.members.is_empty() {
            return Err(no_log());
        }
        let stale = heads.iter().find(|(_, head)| is_outdated(&head.disk, &last, log.end));
        if let Some((folder, head)) = stale.filter(|_| outdated == OutdatedDisks::Refuse) {
            return Err(SavepointError::Refused(format!(
                "{folder} is outdated: the cluster has since used another data directory for {}, or removed that \
                 node. Export the newer directory and delete this export, or pass --include-outdated",
                head.disk.node
            )));
        }
        let (mut exports, mut sources, mut copies) = (vec![], vec![], SurvivingDigests::new());
        for (folder, head) in &heads {
            let mut export = head.describe(folder.clone());
            let source = self.verify_export(head, &mut export, &mut copies).await;
            sources.push(source.map_err(|e| self.export_error(folder, &e))?);
            exports.push(export);
        }
        let cut = self.earlier_cut(folder, log, &last, &copies).await;
        let (end, state) = match cut.map_err(|e| self.export_error(folder, &e))? {
            Some(end) => (end, replay_until(end).await?),
            None => (log.end, last.clone()),
        };
        let (missing, rolled_back) = losses(&state, &last, &copies);
        let members = last.members.iter().filter(|(_, member)| member.standing != Standing::Left);
        let absent = members.map(|(node, _)| node).filter(|node| exports.iter().all(|it| it.node != **node));
        Ok(RescuePlan {
            absent: absent.cloned().collect(),
            exports,
            recovered: kept_checkpoints(&state).filter(|(digest, _)| copies.contains(digest)).count() as u64,
            missing,
            rolled_back,
            location: self.clone(),
            cluster_id: best.disk.cluster_id,
            index: end.saturating_sub(1),
            state,
            sources,
        })
    }

    async fn check_unused(&self) -> Result<(), SavepointError> {
        if self.survey().await?.0.count() > 0 {
            return Err(SavepointError::Refused(format!(
                "{self} has a finished rescue or is used by a cluster, and was not changed: to rescue again, move its \
                 `{EXPORTS}` directory into an empty directory"
            )));
        }
        Ok(())
    }

    /// Reads the head of each export, and checks that there is at least one and that all are of one cluster.
    async fn export_heads(&self) -> Result<Vec<(String, ExportHead)>, SavepointError> {
        let files = self.archive.list(EXPORTS).await.map_err(|e| self.error(&e))?;
        let folders = files.iter().filter_map(|(path, _)| Some(path.rsplit_once('/')?.0));
        let mut heads: Vec<(String, ExportHead)> = vec![];
        for folder in BTreeSet::from_iter(folders.filter(|folder| *folder != EXPORTS)) {
            let head = self.archive.read::<ExportHead>(&format!("{folder}/{HEAD}")).await;
            let head = head.and_then(|head| head.ok_or_else(|| damaged("it is incomplete")));
            let head = head.map_err(|e| self.export_error(folder, &e))?;
            if let Some((other, _)) =
                heads.first().filter(|(_, it)| it.disk.cluster_id != head.disk.cluster_id)
            {
                return Err(SavepointError::Refused(format!(
                    "{other} and {folder} in {self} are from different clusters: delete the exports of one of them"
                )));
            }
            heads.push((folder.to_owned(), head));
        }
        if heads.is_empty() {
            return Err(SavepointError::Refused(format!(
                "{self} has no exports: run `standin rescue export` for each surviving data directory"
            )));
        }
        Ok(heads)
    }

    /// Verifies the checkpoints of an export that are not in `copies` yet, and adds the valid ones.
    async fn verify_export(
        &self,
        head: &ExportHead,
        export: &mut DiskExport,
        copies: &mut SurvivingDigests,
    ) -> io::Result<(SavepointReader, Vec<[u8; 32]>)> {
        let parts = std::slice::from_ref(&head.copies);
        let (reader, mut valid) =
            (SavepointReader::open(&self.archive, export.path.clone(), parts).await?, vec![]);
        for digest in reader.digests(|_| true) {
            if copies.contains(&digest) {
                continue;
            }
            match verify_copy(&reader, &digest).await {
                Ok(()) => valid.extend(copies.insert(digest).then_some(digest)),
                Err(e) if is_damage(&e) => export.corrupt_copies = export.corrupt_copies.saturating_add(1),
                Err(e) => return Err(e),
            }
        }
        reader.clear_cache();
        Ok((reader, valid))
    }

    /// Returns the index of the first entry to discard, if discarding entries recovers an actor.
    async fn earlier_cut(
        &self,
        folder: &str,
        log: &ExportedLog,
        last: &State,
        copies: &SurvivingDigests,
    ) -> io::Result<Option<u64>> {
        if kept_checkpoints(last).all(|(digest, _)| copies.contains(&digest)) {
            return Ok(None);
        }
        let (mut replay, mut search) =
            (LogReplay::start(&self.archive, folder, log).await?, CutSearch::new(last, copies));
        search.visit(replay.next, &replay.state, replay.state.actors.ids().chain(last.actors.ids()));
        while replay.next < log.end {
            let changes = replay.step().await?;
            let saved = changes.saved.into_iter().map(|saved| saved.actor);
            search.visit(replay.next, &replay.state, changes.actors.into_iter().chain(saved));
        }
        Ok(search.best())
    }

    fn export_error(&self, folder: &str, error: &io::Error) -> SavepointError {
        match is_damage(error) {
            true => SavepointError::Damaged(format!(
                "{folder} in {self} is damaged ({error}): export or copy it again, or delete it"
            )),
            false => self.error(error),
        }
    }
}

/// Whether a log that ends before the index `end` knows that a disk no longer is its node's newest one.
fn is_outdated(disk: &DiskRecord, state: &State, end: u64) -> bool {
    disk.is_old
        || match state.members.get(&disk.node) {
            Some(member) => !disk.claim().knows(&member.last_run()),
            None => disk.incarnation.0 < end,
        }
}

impl RescuePlan {
    /// Returns whether an actor is missing or rolled back, or a damaged log may have contained newer entries.
    pub fn has_loss(&self) -> bool {
        let lacks_log =
            self.exports.iter().any(|export| export.last_log_index.is_err() || export.has_lost_writes);
        lacks_log || !self.missing.is_empty() || !self.rolled_back.is_empty()
    }

    /// Writes and verifies the savepoint, and thereby accepts the losses of this plan.
    ///
    /// Peers that start with this location and empty data directories form a new cluster from the savepoint. That
    /// cluster rejects the peers and data directories of the old one. The exports are then no longer needed.
    ///
    /// # Errors
    /// Fails if the location cannot be written, or has changed since the plan was made. The rescue can be repeated.
    pub async fn finish(self) -> Result<Savepoint, SavepointError> {
        let location = &self.location;
        location.check_unused().await?;
        let head = self.write().await.map_err(|e| location.error(&e))?;
        let savepoint = location.verify(&head.name().to_string()).await?;
        location.start_from(head.name(), &GenerationRecords::default()).await?;
        Ok(savepoint)
    }

    async fn write(&self) -> io::Result<SavepointHead> {
        let (archive, name) = (&self.location.archive, SavepointName::new(self.index, self.cluster_id));
        let writer = |number| PartWriter::new(archive.clone(), name.folder(), number);
        archive.delete(&name.path(SavepointHead::FILE)).await?;
        let mut wanted: SurvivingDigests = kept_checkpoints(&self.state).map(|(digest, _)| digest).collect();
        let mut parts = vec![];
        for ((reader, digests), number) in self.sources.iter().zip(1..) {
            let mut part = writer(number);
            for digest in digests {
                if wanted.remove(digest) {
                    copy_record(reader, digest, &mut part).await?;
                }
            }
            reader.clear_cache();
            if part.position() > 0 {
                parts.push(part.finish().await?);
            }
        }
        let is_lost = |(digest, keeps_copies): &([u8; 32], bool)| *keeps_copies && wanted.contains(digest);
        let state = encode_state(&self.state).await?;
        let head = SavepointHead {
            cluster_id: self.cluster_id,
            index: self.index,
            level: self.state.extension.level.number(),
            oldest_program: self.state.oldest_program(),
            taken_at_ms: wall_clock_ms(),
            actors: kept_checkpoints(&self.state).count() as u64,
            lost_actors: kept_checkpoints(&self.state).filter(is_lost).count() as u64,
            state: writer(0).finish_with(state).await?,
            parts,
            shared: None,
        };
        archive.write_head(&head).await.map(|()| head)
    }
}
