//! One peer's share of a savepoint.

use std::sync::Arc;

use crate::archive::{PartWriter, SavepointName, SavepointPart};
use crate::checkpoint::share_of;
use crate::clock::Mono;
use crate::lock::lock;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::shared::Shared;
use crate::protocol::savepoint::SavepointCut;
use crate::task::run_blocking;
use crate::wire::PartProgress;

/// A savepoint that the leader has not asked about for this many lease durations is abandoned.
const ABANDONED_LEASES: u32 = 20;

/// This peer's newest upload.
pub(super) struct PartUpload {
    index: u64,
    progress: PartProgress,
    asked_at: Mono,
    /// Whether the leader has been told of its end.
    is_collected: bool,
}

impl Shared {
    /// Tells the leader how far this peer's share of a savepoint is. The first request starts the upload.
    pub(crate) fn on_savepoint_part(self: &Arc<Self>, index: u64) -> PartProgress {
        let (Some(savepoints), Some(applied)) = (&self.savepoints, self.own.applied()) else {
            return PartProgress::Failed("it has no savepoint location".into());
        };
        let (mut upload, asked_at) = (lock(&savepoints.upload), self.own.now());
        if let Some(upload) = upload.as_mut().filter(|upload| upload.index == index) {
            (upload.asked_at, upload.is_collected) = (asked_at, upload.progress != PartProgress::Pending);
            return upload.progress.clone();
        }
        if *applied.watch().borrow() < index {
            return PartProgress::Pending;
        }
        let Some(cut) = applied.savepoint_cut().filter(|cut| cut.index == index) else {
            return PartProgress::Failed("it missed the log entry that started the savepoint".into());
        };
        *upload = Some(PartUpload { index, progress: PartProgress::Pending, asked_at, is_collected: false });
        let (shared, savepoints) = (self.clone(), savepoints.clone());
        self.own.spawn(async move {
            let is_wanted = || applied.savepoint_cut().is_some_and(|cut| cut.index == index);
            let unwanted =
                async { while shared.own.pause(shared.own.timing.heartbeat).await && is_wanted() {} };
            let outcome = tokio::select! {
                biased;
                outcome = shared.upload_share(&savepoints, cut) => outcome,
                () = unwanted => Err("the savepoint was abandoned".to_owned()),
            };
            let is_collected = !is_wanted();
            applied.release_savepoint_cut(index);
            if let Some(upload) = lock(&savepoints.upload).as_mut().filter(|upload| upload.index == index) {
                (upload.progress, upload.is_collected) =
                    (outcome.map_or_else(PartProgress::Failed, PartProgress::Done), is_collected);
            }
        });
        PartProgress::Pending
    }

    async fn upload_share(
        &self,
        savepoints: &PeerSavepoints,
        cut: Arc<SavepointCut>,
    ) -> Result<SavepointPart, String> {
        let cluster = cut.state.cluster.as_ref().map(|(id, _)| *id);
        let (cluster, process) = cluster.zip(self.own.incarnation()).ok_or("it is not a member")?;
        let folder = SavepointName::new(cut.index, cluster).folder();
        let share = run_blocking(move || share_of(&cut, process)).await.map_err(|e| e.to_string())?;
        let mut writer = PartWriter::new(savepoints.archive.clone(), folder, process.0);
        let invalid =
            self.checkpoints.upload(&share, &mut writer).await.map_err(|e| savepoints.describe(e))?;
        if let Some(key) = invalid.first() {
            return Err(format!("its copy of {} is missing or corrupt, and is being repaired", key.actor));
        }
        writer.finish().await.map_err(|e| savepoints.describe(e))
    }

    /// Unpins the copies of savepoints whose leader is gone.
    pub(super) async fn expire_cuts(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let mut first_seen: Option<(u64, Mono)> = None;
        while self.own.pause(self.own.timing.lease * 2).await {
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
            if now.since(asked_at.unwrap_or(seen_at)) >= self.own.timing.lease * ABANDONED_LEASES {
                applied.release_savepoint_cut(index);
            }
        }
    }

    /// Waits until the leader has this peer's share. Others that leave at the same time may be waiting for it.
    pub(crate) async fn until_share_is_collected(&self) {
        let Some(savepoints) = &self.savepoints else { return };
        let is_awaited = |upload: &PartUpload| {
            !upload.is_collected && self.own.now().since(upload.asked_at) < self.own.timing.lease * 2
        };
        while lock(&savepoints.upload).as_ref().is_some_and(is_awaited) {
            tokio::time::sleep(self.own.timing.heartbeat).await;
        }
    }
}
