//! How the leader takes one savepoint.
//!
//! 1. It commits `BeginSavepoint`.
//! 2. It reuses the parts that are in the store, and orders the remaining checkpoints from idle holders
//!    (`protocol/upload_plan`). `archive/pace` keeps their uploads from delaying heartbeats.
//! 3. It uploads the state, checks that all packs are stored, writes the head that lists them, and checks that no later
//!    generation exists.
//! 4. It commits `EndSavepoint`, and deletes what is no longer needed.
//!
//! When all peers leave, an attempt that has just begun returns to step 1, so that it has their final checkpoints.

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::archive::{
    Catalog, Generation, GenerationKind, GenerationRecords, PartWriter, SavepointHead, SavepointName,
    SavepointPart, SharedPart, is_damage, retrying_briefly, wall_clock_ms,
};
use crate::canary::{Mistake, made};
use crate::clock::{Mono, millis, moment};
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::savepoints::incremental::UploadedParts;
use crate::peer::savepoints::{EMPTIED, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::command::{Command, Response};
use crate::protocol::savepoint::{SavepointCut, TakenSavepoint};
use crate::protocol::state::{Member, Standing, State};
use crate::raft::{Consensus, ProposeError, encode_state};
use crate::task::run_blocking;
use crate::util::backoff::backoff;
use crate::wire::{Answer, PartProgress, Request};

/// The part with the replicated state. The numbers of the others derive from incarnations or terms, which are not 0.
const STATE_PART: u64 = 0;
/// An uploading peer counts as lost if it has not answered for this many lease durations.
const SILENT_LEASES: u32 = 3;

/// Why and by whom a savepoint is taken.
#[derive(Clone, Copy)]
pub(super) struct SavepointOccasion {
    pub(super) cluster: ClusterId,
    pub(super) term: u64,
    pub(super) is_for_departure: bool,
}

/// A savepoint that has begun.
pub(super) struct SavepointAttempt {
    pub(super) cut: Arc<SavepointCut>,
    pub(super) name: SavepointName,
    pub(super) term: u64,
    /// Whether an earlier leader has begun it.
    pub(super) is_continued: bool,
}

impl SavepointAttempt {
    fn new(cut: Arc<SavepointCut>, occasion: SavepointOccasion, is_continued: bool) -> Self {
        Self { name: SavepointName::new(cut.index, occasion.cluster), cut, term: occasion.term, is_continued }
    }
}

/// Asks one process about its upload repeatedly, and notices when it is lost.
pub(super) struct UploaderPoll<'a> {
    shared: &'a Shared,
    process: Incarnation,
    member: Option<(&'a NodeId, &'a Member)>,
    answered_at: Mono,
    round: u32,
}

impl UploaderPoll<'_> {
    pub(super) async fn ask(&self, request: Request) -> Option<Answer> {
        self.shared.rpc.ask_disk(self.member?.1.raft_id, request, self.shared.own.lease()).await.ok()
    }

    pub(super) fn note_progress(&mut self) {
        self.answered_at = self.shared.own.now();
    }

    fn node(&self) -> &str {
        self.member.map_or("an uploading peer", |(node, _)| node.as_str())
    }

    pub(super) fn describe(&self, failure: &str) -> String {
        format!("on {}: {failure}", self.node())
    }

    /// Waits until the next request is due. Fails if the process is lost.
    pub(super) async fn pause(&mut self) -> Result<(), String> {
        let (own, timing) = (&self.shared.own, &self.shared.own.timing);
        let is_gone =
            |s: &State| s.member_of(self.process).is_some_and(|(_, m)| m.standing == Standing::Down);
        if own.now().since(self.answered_at) >= timing.lease * SILENT_LEASES
            || own.state(is_gone) == Some(true)
        {
            return Err(format!("{} was lost during the upload", self.node()));
        }
        // A peer is idle from the end of one part until the leader has noticed that.
        tokio::time::sleep(backoff((timing.heartbeat / 8, timing.heartbeat), self.round)).await;
        self.round = self.round.saturating_add(1);
        Ok(())
    }
}

pub(super) fn not_shared(missing: &io::Error) -> String {
    format!(
        "the leader cannot find the uploaded files ({missing}); a directory must be shared by all machines"
    )
}

impl Shared {
    /// Takes a savepoint. The caller reports the outcome to the log.
    pub(super) async fn attempt_savepoint(
        self: &Arc<Self>,
        savepoints: &PeerSavepoints,
        consensus: &Consensus,
        occasion: SavepointOccasion,
    ) -> Result<TakenSavepoint, String> {
        let (archive, store) = (&savepoints.archive, |e: io::Error| savepoints.describe(e));
        // Before the log binds the cluster to its location, which may be mistyped.
        if own_records(savepoints, occasion.cluster).await.map_err(store)?.count() == 0 {
            // New machines may see the real location, which this cluster must not outlive.
            let had_one = consensus.applied().read(|s| s.has_savepoint(&savepoints.settings));
            if had_one && savepoints.recover_after.is_some() {
                return Err(savepoints.describe(EMPTIED));
            }
            archive.probe().await.map_err(store)?;
        }
        let mut attempt = self.begin_or_continue(savepoints, consensus, occasion).await?;
        let (head, shared) = loop {
            let (index, is_continued) = (attempt.cut.index, attempt.is_continued);
            let age = self.downtime.age(index, self.own.now()).filter(|_| is_continued).unwrap_or_default();
            let began = Instant::now().checked_sub(age).unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                uploaded = self.upload_contents(savepoints, attempt, occasion, age).boxed() => break uploaded?,
                () = savepoints.until_outdated(index, began) => {}
            }
            attempt =
                SavepointAttempt::new(self.begin_savepoint(savepoints, consensus).await?, occasion, false);
        };
        let (own_list, is_complete) = (head.shared.clone(), head.lost_actors == 0);
        let head = self.publish(savepoints, head).await.map_err(store)?;
        if head.shared == own_list {
            savepoints.indexes.note_completed(head.name(), shared);
        }
        let SavepointHead { index, taken_at_ms, .. } = head;
        let (name, settings) = (head.name().to_string(), savepoints.settings.clone());
        Ok(TakenSavepoint { name, index, settings, taken_at_ms, bytes: head.bytes(), is_complete })
    }

    /// Uploads everything but the head. Returns the head, and the shared parts that it lists.
    async fn upload_contents(
        self: &Arc<Self>,
        savepoints: &PeerSavepoints,
        attempt: SavepointAttempt,
        occasion: SavepointOccasion,
        age: Duration,
    ) -> Result<(SavepointHead, Vec<SharedPart>), String> {
        let (archive, store) = (&savepoints.archive, |e: io::Error| savepoints.describe(e));
        let SavepointAttempt { cut, name, is_continued, .. } = &attempt;
        let (taken_at_ms, checked) = (wall_clock_ms().saturating_sub(millis(age)), cut.clone());
        let check = move || checked.uploaders().map(|uploaders| (uploaders, checked.omitted_values()));
        let (uploaders, lost_actors) = run_blocking(check).await.map_err(|e| e.to_string())??;
        if lost_actors > 0 {
            keep_if_more_complete(savepoints, cut, lost_actors).await.map_err(store)?;
        }
        let upload = async {
            if cut.state.continues_savepoints() {
                return self.upload_incrementally(savepoints, &attempt).await;
            }
            let shares = uploaders.into_iter().map(|process| self.collect_share(cut, process).boxed());
            Ok(UploadedParts { own: try_join_all(Vec::from_iter(shares)).await?, shared: vec![] })
        };
        let write_state = async {
            if occasion.is_for_departure && !is_continued {
                archive.retrying(|| archive.mark_for_departure(*name)).await?;
            }
            let bytes = encode_state(&cut.state).await?;
            PartWriter::new(archive.clone(), name.folder(), STATE_PART).finish_with(bytes).await
        };
        let (parts, state) = tokio::try_join!(upload.boxed(), write_state.map(|part| part.map_err(store)))?;
        let list = savepoints.next_part_number(occasion.term);
        let head = SavepointHead {
            cluster_id: occasion.cluster,
            index: cut.index,
            level: cut.state.extension.level.number(),
            oldest_program: cut.state.oldest_program(),
            taken_at_ms,
            actors: cut.state.actors.len() as u64,
            lost_actors,
            state,
            shared: archive.write_shared_list(*name, list, &parts.shared).await.map_err(store)?,
            parts: parts.own,
        };
        Ok((head, parts.shared))
    }

    /// Commits the entry whose state the savepoint has, unless an earlier leader has left a savepoint unfinished.
    async fn begin_or_continue(
        &self,
        savepoints: &PeerSavepoints,
        consensus: &Consensus,
        occasion: SavepointOccasion,
    ) -> Result<SavepointAttempt, String> {
        if unfinished_cut(consensus).is_some() {
            // The entry that has ended it may not be applied here yet.
            self.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await?;
        }
        let (cut, is_continued) = match unfinished_cut(consensus) {
            Some(cut) => (cut, true),
            None => (self.begin_savepoint(savepoints, consensus).await?, false),
        };
        Ok(SavepointAttempt::new(cut, occasion, is_continued))
    }

    /// Commits the entry whose state the savepoint has.
    async fn begin_savepoint(
        &self,
        savepoints: &PeerSavepoints,
        consensus: &Consensus,
    ) -> Result<Arc<SavepointCut>, String> {
        let (settings, is_fenced) = (savepoints.settings.clone(), savepoints.recover_after.is_some());
        let command = Command::BeginSavepoint { settings, is_fenced };
        match self.propose_while_leading(consensus, command).await.map_err(|e| e.to_string())? {
            (_, Response::Refused(why)) => Err(why.to_string()),
            (index, _) => {
                let cut = consensus.applied().savepoint_cut().filter(|cut| cut.index == index);
                cut.ok_or_else(|| "another leader has started a savepoint".to_owned())
            }
        }
    }

    /// A leader refuses proposals while its followers' answers are late, which is no reason for an attempt to fail.
    pub(super) async fn propose_while_leading(
        &self,
        consensus: &Consensus,
        command: Command,
    ) -> Result<(u64, Response), ProposeError> {
        loop {
            let outcome = consensus.propose(command.clone()).await;
            let is_delayed = matches!(outcome, Err(ProposeError::NotLeader)) && consensus.leads();
            if !(is_delayed && self.own.pause(self.own.timing.heartbeat / 4).await) {
                return outcome;
            }
        }
    }

    pub(super) fn poll_uploader<'a>(
        &'a self,
        cut: &'a SavepointCut,
        process: Incarnation,
    ) -> UploaderPoll<'a> {
        UploaderPoll {
            shared: self,
            process,
            member: cut.state.member_of(process),
            answered_at: self.own.now(),
            round: 0,
        }
    }

    /// Below level 7, asks one process for its share until that is stored.
    async fn collect_share(
        self: &Arc<Self>,
        cut: &SavepointCut,
        process: Incarnation,
    ) -> Result<SavepointPart, String> {
        let mut poll = self.poll_uploader(cut, process);
        loop {
            let answer = match Some(process) == self.own.incarnation() {
                true => Some(Answer::SavepointPart(self.on_savepoint_part(cut.index))),
                false => poll.ask(Request::SavepointPart(cut.index)).await,
            };
            match answer {
                Some(Answer::SavepointPart(PartProgress::Done(part))) if part.number == process.0 => {
                    return Ok(part);
                }
                Some(Answer::SavepointPart(PartProgress::Failed(why))) => return Err(poll.describe(&why)),
                Some(Answer::SavepointPart(PartProgress::Pending)) => poll.note_progress(),
                _ => {}
            }
            poll.pause().await?;
        }
    }

    /// Writes the head, and the record of the first generation if the location has none. Returns the stored head.
    async fn publish(&self, savepoints: &PeerSavepoints, head: SavepointHead) -> io::Result<SavepointHead> {
        let archive = &savepoints.archive;
        let has_withdrawn_part = || async {
            let catalog = Catalog::read(archive).await?;
            catalog.check_packs(&head).await?;
            catalog.has_withdrawn_part(&head).await
        };
        match archive.retrying(has_withdrawn_part).await {
            _ if made(Mistake::HeadBeforePacks) => {}
            Err(e) if is_damage(&e) => return Err(io::Error::other(not_shared(&e))),
            Err(e) => return Err(e),
            Ok(true) => {
                let why = "a reader has found a bad pack during the upload; the next attempt replaces it";
                return Err(io::Error::other(why));
            }
            Ok(false) => {}
        }
        let head = archive.create_head(head).await?;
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
        Ok(head)
    }
}

/// Exempts the previous savepoint from retention if it may have values that have been lost since.
async fn keep_if_more_complete(savepoints: &PeerSavepoints, cut: &SavepointCut, lost: u64) -> io::Result<()> {
    let previous = cut.state.newest_savepoint(&savepoints.settings);
    let Some(name) = previous.and_then(|it| SavepointName::parse(&it.name)) else { return Ok(()) };
    match savepoints.archive.retrying(|| savepoints.archive.head(name)).await {
        Ok(Some(head)) if head.lost_actors < lost => savepoints.archive.keep(name).await.map(drop),
        Err(e) if !is_damage(&e) => Err(e),
        _ => Ok(()),
    }
}

/// The savepoint that has begun and not ended, if a leader can continue it.
pub(super) fn unfinished_cut(consensus: &Consensus) -> Option<Arc<SavepointCut>> {
    consensus.applied().savepoint_cut().filter(|cut| cut.state.continues_savepoints())
}

/// Reads the generations, and fails unless there are none or the newest is this cluster.
pub(super) async fn own_records(
    savepoints: &PeerSavepoints,
    cluster: ClusterId,
) -> io::Result<GenerationRecords> {
    let records = retrying_briefly(|| savepoints.generations.refresh()).await?;
    if records.count() > 0 && records.newest_cluster() != Some(cluster) {
        return Err(io::Error::other("another cluster uses it"));
    }
    Ok(records)
}
