//! How the leader gets the checkpoints of a savepoint into the store: it reuses the parts that are there already, and
//! orders the rest from their holders.
//!
//! Values, small states and each large state get separate parts, so that changing data leaves no holes among lasting
//! data. Small parts are normally not shared, so that small files do not accumulate.

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::timeout;

use crate::archive::{
    IndexedPart, NeededCheckpoints, PartSelection, SavepointName, SavepointPart, SharedPart, is_damage,
};
use crate::id::Incarnation;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::savepoints::attempt::{SavepointAttempt, not_shared};
use crate::peer::shared::Shared;
use crate::protocol::savepoint::{NOT_DOWNLOADED, SavepointCut};
use crate::protocol::upload_plan::{UploadBatch, UploadPlan};
use crate::task::run_blocking;
use crate::wire::{Answer, Request, UploadOrder, UploadStatus};

/// The parts with the checkpoints of a savepoint.
#[derive(Default)]
pub(super) struct UploadedParts {
    pub(super) own: Vec<SavepointPart>,
    pub(super) shared: Vec<SharedPart>,
}

/// How a peer's upload has ended.
enum PartOutcome {
    /// It had no order, and no part of an earlier leader.
    Idle,
    Stored {
        part: Arc<IndexedPart>,
        is_shared: bool,
    },
    PeerFailed(String),
    PeerLost(String),
    /// The leader cannot read the part.
    Unreadable(io::Error),
}

impl PeerSavepoints {
    /// A number for a part that no other leader uses.
    pub(super) fn next_part_number(&self, term: u64) -> u64 {
        term << 32 | u64::from(self.parts_ordered.fetch_add(1, Ordering::Relaxed))
    }
}

impl Shared {
    pub(super) async fn upload_incrementally(
        self: &Arc<Self>,
        savepoints: &PeerSavepoints,
        attempt: &SavepointAttempt,
    ) -> Result<UploadedParts, String> {
        let (cut, name) = (&attempt.cut, attempt.name);
        let newest =
            cut.state.extension.savepoints.newest.as_ref().and_then(|it| SavepointName::parse(&it.name));
        let survey = PartSelection::survey(&savepoints.archive, &savepoints.indexes, name, newest);
        let mut selection = survey.await.map_err(|e| savepoints.describe(e))?;
        let (state, leader, sizes) = (cut.clone(), self.own.incarnation(), self.checkpoints.part_sizes());
        let planning = move || {
            let digests = HashSet::<_>::from_iter(state.undownloaded().map(|(_, digest)| digest));
            let stored =
                selection.select_reusable(&NeededCheckpoints::of(&state.state), |it| digests.contains(it));
            let awaited = state.undownloaded().filter(|(_, digest)| !stored.contains(digest));
            let awaited = Vec::from_iter(awaited.map(|(actor, _)| actor));
            (UploadPlan::new(&state, |digest| stored.contains(digest), leader, sizes), selection, awaited)
        };
        let (mut plan, mut selection, awaited) = run_blocking(planning).await.map_err(|e| e.to_string())?;
        let obstacle = awaited.first().map(|actor| format!("{actor} {NOT_DOWNLOADED}"));
        self.checkpoints.download_first(awaited.into_iter());
        obstacle.map_or(Ok(()), Err)?;
        let bases = selection.bases();
        let collect = |peer, order| {
            self.collect_upload(savepoints, cut, peer, order).map(move |outcome| (peer, outcome)).boxed()
        };
        let (mut idle, mut uploads, mut own) = (plan.peers(), FuturesUnordered::new(), vec![]);
        if attempt.is_continued {
            idle.iter().for_each(|peer| plan.note_inherited(*peer, self.own.now()));
            uploads.extend(std::mem::take(&mut idle).into_iter().map(|peer| collect(peer, None)));
        }
        while !plan.is_complete() {
            idle.retain(|peer| {
                let Some(batch) = plan.take(*peer, self.own.now()) else { return true };
                let UploadBatch { positions, bytes, is_shared, owner } = batch;
                // A state that has shrunk would keep its earlier size in the store.
                let base =
                    owner.and_then(|owner| bases.get(&owner)).filter(|(_, stored)| stored / 2 <= bytes);
                let (base, number) =
                    (base.map(|(base, _)| base.clone()), savepoints.next_part_number(attempt.term));
                uploads.push(collect(*peer, Some(UploadOrder { number, positions, is_shared, owner, base })));
                false
            });
            let Ok(next) = timeout(self.own.lease(), uploads.next()).await else {
                for (peer, took) in plan.offer_overdue(self.own.now(), self.own.lease()) {
                    let why =
                        self.poll_uploader(cut, peer).describe(&format!("not finished after {took:.0?}"));
                    crate::warn!(
                        why,
                        advice = "if this repeats, check that machine's link to the store",
                        "an upload for a savepoint is slow; other holders may take it over"
                    );
                }
                continue;
            };
            let (peer, outcome) = next.ok_or("no peer can upload the remaining checkpoints")?;
            match outcome {
                PartOutcome::Idle => {}
                PartOutcome::Stored { part, is_shared } => {
                    let is_usable =
                        part.digests().next().is_some() && (!is_shared || selection.add(part.clone()));
                    if is_usable {
                        part.digests().for_each(|digest| plan.note_stored(digest));
                        own.extend((!is_shared).then(|| part.shared.part.clone()));
                    }
                }
                PartOutcome::PeerFailed(why) => {
                    plan.remove_peer(peer, false).map_err(|_| why.clone())?;
                    crate::info!(why, "an upload for a savepoint has failed; other holders take it over");
                    continue;
                }
                PartOutcome::PeerLost(why) => {
                    plan.remove_peer(peer, true).map_err(|_| why)?;
                    continue;
                }
                PartOutcome::Unreadable(e) if is_damage(&e) => {
                    return Err(savepoints.describe(not_shared(&e)));
                }
                PartOutcome::Unreadable(e) => return Err(savepoints.describe(e)),
            }
            plan.finish(peer, self.own.now()).map_err(|position| {
                let actor = cut.actor_at(position).map(|actor| actor.to_string()).unwrap_or_default();
                format!("no peer that is up can read its copy of {actor}; check their disks and logs")
            })?;
            idle.insert(peer);
        }
        Ok(UploadedParts { own, shared: selection.selected() })
    }

    /// Waits until a peer has carried out an order, or has ended the upload that an earlier leader has ordered.
    async fn collect_upload(
        self: &Arc<Self>,
        savepoints: &PeerSavepoints,
        cut: &SavepointCut,
        peer: Incarnation,
        order: Option<UploadOrder>,
    ) -> PartOutcome {
        let (index, number, mut unsent) =
            (cut.index, order.as_ref().map(|order| order.number), order.map(Box::new));
        let is_awaited = |other: u64| number.is_none_or(|number| number == other);
        let mut poll = self.poll_uploader(cut, peer);
        let (part, is_shared) = loop {
            let answer = match Some(peer) == self.own.incarnation() {
                true => Some(Answer::Upload(self.on_upload(index, unsent.clone()))),
                false => poll.ask(Request::Upload { index, order: unsent.clone() }).await,
            };
            match answer {
                Some(Answer::Upload(UploadStatus::Done { part, is_shared }))
                    if is_awaited(part.part.number) =>
                {
                    break (part, is_shared);
                }
                Some(Answer::Upload(UploadStatus::Idle | UploadStatus::Failed(..))) if number.is_none() => {
                    return PartOutcome::Idle;
                }
                Some(Answer::Upload(UploadStatus::Failed(other, why))) if is_awaited(other) => {
                    return PartOutcome::PeerFailed(poll.describe(&why));
                }
                Some(Answer::Upload(UploadStatus::Pending(other))) => {
                    unsent.take_if(|_| is_awaited(other));
                    poll.note_progress();
                }
                // It has yet to apply the entry that began the savepoint.
                Some(Answer::Upload(UploadStatus::Idle)) if unsent.is_some() => poll.note_progress(),
                _ => {}
            }
            if let Err(why) = poll.pause().await {
                return PartOutcome::PeerLost(why);
            }
        };
        let folder = if is_shared { part.savepoint.shared_folder() } else { part.savepoint.folder() };
        let part = match IndexedPart::load(&savepoints.archive, &folder, part).await {
            Ok(part) => Arc::new(part),
            Err(e) => return PartOutcome::Unreadable(e),
        };
        if is_shared {
            savepoints.indexes.insert(part.clone());
        }
        PartOutcome::Stored { part, is_shared }
    }
}
