//! How the leader takes one savepoint.

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use std::io;
use std::sync::Arc;

use crate::archive::{
    Catalog, Generation, GenerationKind, GenerationRecords, PartWriter, SavepointHead, SavepointName,
    SavepointPart, wall_clock_ms,
};
use crate::backoff::backoff;
use crate::canary::{Mistake, made};
use crate::clock::millis;
use crate::id::{ClusterId, Incarnation};
use crate::peer::savepoints::{EMPTIED, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::command::{Command, Response};
use crate::protocol::savepoint::{SavepointCut, TakenSavepoint};
use crate::protocol::state::{Standing, State};
use crate::raft::{Consensus, encode_state};
use crate::task::run_blocking;
use crate::wire::{Answer, PartProgress, Request};

/// The part with the replicated state. The other parts are numbered by incarnation, which is never 0.
const STATE_PART: u64 = 0;
/// An attempt fails if an uploading peer has not answered for this many lease durations.
const SILENT_LEASES: u32 = 3;

impl Shared {
    /// Takes a savepoint. The caller reports the outcome to the log.
    pub(super) async fn attempt_savepoint(
        self: &Arc<Self>,
        savepoints: &PeerSavepoints,
        consensus: &Consensus,
        cluster: ClusterId,
        is_for_departure: bool,
    ) -> Result<TakenSavepoint, String> {
        let store = |e: io::Error| savepoints.describe(e);
        // Before the log binds the cluster to its location, which may be mistyped.
        if own_records(savepoints, cluster).await.map_err(store)?.count() == 0 {
            // New machines may see the real location, which this cluster must not outlive.
            let had_one = consensus.applied().read(|s| s.has_savepoint(&savepoints.settings));
            if had_one && savepoints.recover_after.is_some() {
                return Err(savepoints.describe(EMPTIED));
            }
            savepoints.archive.probe().await.map_err(store)?;
        }
        let (cut, taken_at_ms) = (begin(savepoints, consensus).await?, wall_clock_ms());
        let (index, name) = (cut.index, SavepointName::new(cut.index, cluster));
        let (uploaders, cut) =
            run_blocking(move || (cut.uploaders(), cut)).await.map_err(|e| e.to_string())?;
        let parts = uploaders?.into_iter().map(|process| self.collect_part(&cut, process).boxed());
        let write_state = async {
            let bytes = encode_state(&cut.state).await?;
            PartWriter::new(savepoints.archive.clone(), name.folder(), STATE_PART).finish_with(bytes).await
        };
        let (parts, state) = tokio::try_join!(
            try_join_all(Vec::from_iter(parts)),
            write_state.map(|part| part.map_err(store))
        )?;
        let head = SavepointHead {
            cluster_id: cluster,
            index,
            level: cut.state.extension.level.number(),
            oldest_program: cut.state.oldest_program(),
            taken_at_ms,
            actors: cut.state.actors.len() as u64,
            lost_actors: 0,
            state,
            parts,
        };
        drop(cut);
        if is_for_departure {
            savepoints.archive.mark_for_departure(name).await.map_err(store)?;
        }
        self.publish(savepoints, &head).await.map_err(store)?;
        let (name, settings) = (name.to_string(), savepoints.settings.clone());
        Ok(TakenSavepoint { name, index, settings, taken_at_ms, bytes: head.bytes(), is_complete: true })
    }

    /// Asks one process for its share until that is stored.
    async fn collect_part(
        self: &Arc<Self>,
        cut: &SavepointCut,
        process: Incarnation,
    ) -> Result<SavepointPart, String> {
        let (node, member) = cut.state.member_of(process).ok_or("an uploading peer is not a member")?;
        let (timing, mut answered) = (&self.own.timing, self.own.now());
        let is_gone = |s: &State| s.member_of(process).is_some_and(|(_, m)| m.standing == Standing::Down);
        for round in 0.. {
            let answer = match Some(process) == self.own.incarnation() {
                true => Ok(Answer::SavepointPart(self.on_savepoint_part(cut.index))),
                false => {
                    self.rpc.ask_disk(member.raft_id, Request::SavepointPart(cut.index), timing.lease).await
                }
            };
            match answer {
                Ok(Answer::SavepointPart(PartProgress::Done(part))) if part.number == process.0 => {
                    return Ok(part);
                }
                Ok(Answer::SavepointPart(PartProgress::Failed(why))) => {
                    return Err(format!("on {node}: {why}"));
                }
                Ok(Answer::SavepointPart(PartProgress::Pending)) => answered = self.own.now(),
                _ => {}
            }
            if self.own.now().since(answered) >= timing.lease * SILENT_LEASES
                || self.own.state(is_gone) == Some(true)
            {
                break;
            }
            tokio::time::sleep(backoff((timing.heartbeat / 8, timing.lease / 2), round)).await;
        }
        Err(format!("{node} was lost during the upload"))
    }

    /// Writes the head, and the record of the first generation if the location has none.
    async fn publish(&self, savepoints: &PeerSavepoints, head: &SavepointHead) -> io::Result<()> {
        let catalog = Catalog::read(&savepoints.archive).await?;
        let seen = catalog
            .find(head.name())
            .map_or(Err(io::Error::other("it is empty")), |entry| entry.check_packs(head));
        if let (Err(e), false) = (seen, made(Mistake::HeadBeforePacks)) {
            return Err(io::Error::other(format!(
                "the leader cannot find the uploaded files ({e}); a directory must be shared by all machines"
            )));
        }
        savepoints.archive.write(&head.name().path(SavepointHead::FILE), head).await?;
        // A founder lists the savepoints after its claim. So either it sees this head, or this sees its record.
        let records = own_records(savepoints, head.cluster_id).await?;
        if records.count() == 0 {
            let (recover_after_ms, owner) = (savepoints.recover_after.map(millis), self.location_owner());
            let kind = GenerationKind::Open { cluster_id: head.cluster_id, recover_after_ms, owner };
            savepoints
                .generations
                .append(&records, &Generation { base: Generation::base_of(head.index), kind })
                .await?;
            if own_records(savepoints, head.cluster_id).await?.count() == 0 {
                return Err(io::Error::other("the record of the first generation was not stored"));
            }
        }
        Ok(())
    }
}

/// Reads the generations, and fails unless there are none or the newest is this cluster.
pub(super) async fn own_records(
    savepoints: &PeerSavepoints,
    cluster: ClusterId,
) -> io::Result<GenerationRecords> {
    let records = savepoints.generations.refresh().await?;
    if records.count() > 0 && records.newest_cluster() != Some(cluster) {
        return Err(io::Error::other("another cluster uses it"));
    }
    Ok(records)
}

/// Commits the entry whose state the savepoint has.
async fn begin(savepoints: &PeerSavepoints, consensus: &Consensus) -> Result<Arc<SavepointCut>, String> {
    let (settings, is_fenced) = (savepoints.settings.clone(), savepoints.recover_after.is_some());
    match consensus
        .propose(Command::BeginSavepoint { settings, is_fenced })
        .await
        .map_err(|e| e.to_string())?
    {
        (_, Response::Refused(why)) => Err(why.to_string()),
        (index, _) => {
            let cut = consensus.applied().savepoint_cut().filter(|cut| cut.index == index);
            cut.ok_or_else(|| "another leader has started a savepoint".to_owned())
        }
    }
}
