//! The parts of a savepoint that one peer uploads. An upload does not depend on the leader that has ordered it.

use std::io;
use std::sync::Arc;

use crate::archive::{PartWriter, SavepointName, SharedPart};
use crate::checkpoint::{BaseChunks, copies_at, share_of};
use crate::clock::Mono;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::shared::Shared;
use crate::protocol::savepoint::SavepointCut;
use crate::protocol::state::State;
use crate::task::run_blocking;
use crate::util::lock::lock;
use crate::wire::{PartProgress, UploadOrder, UploadStatus};

/// A savepoint that no leader will continue is abandoned when none has asked about it for this many lease durations.
const ABANDONED_LEASES: u32 = 20;

/// This peer's newest upload.
pub(super) struct PartUpload {
    index: u64,
    number: u64,
    status: UploadStatus,
    asked_at: Mono,
    /// Whether the leader has been told of its end.
    is_collected: bool,
}

enum UploadTask {
    /// All checkpoints of which this peer is the [uploader](SavepointCut::uploader), as the part with this number.
    Share(u64),
    Order(Box<UploadOrder>),
}

impl UploadTask {
    fn number(&self) -> u64 {
        match self {
            Self::Share(number) => *number,
            Self::Order(order) => order.number,
        }
    }
}

impl Shared {
    /// Tells a leader below level 7 how far this peer's share of a savepoint is. The first request starts the upload.
    pub(crate) fn on_savepoint_part(self: &Arc<Self>, index: u64) -> PartProgress {
        match self.poll_upload(index, self.own.incarnation().map(|process| UploadTask::Share(process.0))) {
            UploadStatus::Idle | UploadStatus::Pending(_) => PartProgress::Pending,
            UploadStatus::Done { part, .. } => PartProgress::Done(part.part),
            UploadStatus::Failed(_, why) => PartProgress::Failed(why),
        }
    }

    pub(crate) fn on_upload(self: &Arc<Self>, index: u64, order: Option<Box<UploadOrder>>) -> UploadStatus {
        self.poll_upload(index, order.map(UploadTask::Order))
    }

    /// Starts a task, unless a later one has started or an earlier one is in progress.
    fn poll_upload(self: &Arc<Self>, index: u64, task: Option<UploadTask>) -> UploadStatus {
        let number = task.as_ref().map_or(0, UploadTask::number);
        let (Some(savepoints), Some(applied)) = (&self.savepoints, self.own.applied()) else {
            return UploadStatus::Failed(number, "it has no savepoint location".into());
        };
        let (mut upload, asked_at) = (lock(&savepoints.upload), self.own.now());
        if let Some(upload) = upload.as_mut().filter(|upload| upload.index == index) {
            let is_pending = matches!(upload.status, UploadStatus::Pending(_));
            if is_pending || number <= upload.number {
                (upload.asked_at, upload.is_collected) = (asked_at, !is_pending);
                return upload.status.clone();
            }
        }
        let Some(task) = task.filter(|_| *applied.watch().borrow() >= index) else {
            return UploadStatus::Idle;
        };
        let Some(cut) = applied.savepoint_cut().filter(|cut| cut.index == index) else {
            return UploadStatus::Failed(number, "it missed the log entry that started the savepoint".into());
        };
        let status = UploadStatus::Pending(number);
        *upload = Some(PartUpload { index, number, status: status.clone(), asked_at, is_collected: false });
        let (shared, savepoints) = (self.clone(), savepoints.clone());
        self.own.spawn(async move {
            let is_share = matches!(task, UploadTask::Share(_));
            let is_wanted = || applied.savepoint_cut().is_some_and(|cut| cut.index == index);
            let unwanted =
                async { while shared.own.pause(shared.own.timing.heartbeat).await && is_wanted() {} };
            let mut incomplete = None;
            let outcome = tokio::select! {
                biased;
                outcome = shared.upload_part(&savepoints, cut, task, &mut incomplete) => outcome,
                () = unwanted => Err("the savepoint was abandoned".to_owned()),
            };
            let is_collected = !is_wanted();
            if is_share {
                applied.release_savepoint_cut(index);
            }
            if let Some(upload) = lock(&savepoints.upload).as_mut().filter(|upload| upload.index == index) {
                upload.status = outcome.unwrap_or_else(|why| UploadStatus::Failed(number, why));
                upload.is_collected = is_collected;
            }
            if let Some(savepoint) = incomplete {
                drop(savepoints.archive.discard_part(savepoint, number).await);
            }
        });
        status
    }

    /// `incomplete` names the savepoint for as long as it may have shared packs of this part that nobody can use.
    async fn upload_part(
        &self,
        savepoints: &PeerSavepoints,
        cut: Arc<SavepointCut>,
        task: UploadTask,
        incomplete: &mut Option<SavepointName>,
    ) -> Result<UploadStatus, String> {
        let (cluster, process) =
            cut.state.cluster.as_ref().zip(self.own.incarnation()).ok_or("it is not a member")?;
        let (savepoint, archive) = (SavepointName::new(cut.index, cluster.0), &savepoints.archive);
        let (number, store) = (task.number(), |e: io::Error| savepoints.describe(e));
        let (positions, is_shared, owner, base) = match task {
            UploadTask::Share(_) => (None, false, None, None),
            UploadTask::Order(order) => (Some(order.positions), order.is_shared, order.owner, order.base),
        };
        let is_share = positions.is_none();
        let list = move || {
            positions.map_or_else(|| share_of(&cut, process), |positions| copies_at(&cut, &positions))
        };
        let keys = run_blocking(list).await.map_err(|e| e.to_string())?;
        let omitted = match &base {
            None => None,
            // A base that cannot be read costs a full upload.
            Some(base) => BaseChunks::read(archive, base).await.ok(),
        };
        let folder = if is_shared { savepoint.shared_folder() } else { savepoint.folder() };
        let mut writer = PartWriter::new(archive.clone(), folder, number);
        *incomplete = is_shared.then_some(savepoint);
        let invalid = self.checkpoints.upload(&keys, omitted.as_ref(), &mut writer).await.map_err(store)?;
        if let Some(key) = invalid.first().filter(|_| is_share) {
            return Err(format!("its copy of {} is missing or corrupt, and is being repaired", key.actor));
        }
        let base = base.filter(|_| omitted.is_some()).map(|base| base.part.address());
        let part = SharedPart { savepoint, part: writer.finish().await.map_err(store)?, owner, base };
        // Even a description that seems to fail may arrive, and then another attempt may use the part.
        *incomplete = None;
        if is_shared {
            archive.describe_part(&part).await.map_err(store)?;
        }
        Ok(UploadStatus::Done { part, is_shared })
    }

    /// Unpins the copies of savepoints whose leader is gone.
    pub(super) async fn expire_cuts(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let mut first_seen: Option<(u64, Mono)> = None;
        while self.own.pause(self.own.lease() * 2).await {
            let Some(applied) = self.own.applied() else { continue };
            let (Some(index), now) = (applied.savepoint_cut().map(|cut| cut.index), self.own.now()) else {
                continue;
            };
            let (_, seen_at) =
                *first_seen.insert(first_seen.filter(|(seen, _)| *seen == index).unwrap_or((index, now)));
            let asked_at = lock(&savepoints.upload)
                .as_ref()
                .filter(|upload| upload.index == index)
                .map(|upload| upload.asked_at);
            let is_continued =
                |s: &State| s.continues_savepoints() && s.savepoint_obstacle(&savepoints.settings).is_none();
            if now.since(asked_at.unwrap_or(seen_at)) >= self.own.lease() * ABANDONED_LEASES
                && !applied.read(is_continued)
            {
                applied.release_savepoint_cut(index);
            }
        }
    }

    /// Waits until the leader has this peer's share. Others that leave at the same time may be waiting for it.
    pub(crate) async fn until_share_is_collected(&self) {
        let Some(savepoints) = &self.savepoints else { return };
        let is_awaited = |upload: &PartUpload| {
            !upload.is_collected && self.own.now().since(upload.asked_at) < self.own.lease() * 2
        };
        while lock(&savepoints.upload).as_ref().is_some_and(is_awaited) {
            tokio::time::sleep(self.own.timing.heartbeat).await;
        }
    }
}
