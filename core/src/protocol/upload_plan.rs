//! Decides which peer uploads which checkpoints of a savepoint.
//!
//! Any holder can upload a checkpoint. An idle peer takes a batch of those that it holds, and what it fails to store
//! goes to the other holders. The leader takes only what no other peer can, because its link carries all leases.

use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::clock::Mono;
use crate::id::{ActorId, Incarnation};
use crate::protocol::constants::hash_of;
use crate::protocol::savepoint::SavepointCut;
use crate::util::collections::VecMap;

/// The most checkpoints in one part.
pub(crate) const MAX_PART_CHECKPOINTS: usize = 8192;
/// An upload is overdue after this many lease durations, and this multiple of the longest one that has completed.
const OVERDUE_LEASES: u32 = 20;
const OVERDUE_FACTOR: u32 = 4;
/// Multiplies the lease durations if only the leader could help, because all uploads may be equally slow.
const LEADER_FACTOR: u32 = 4;

#[derive(Debug, Clone, Copy)]
pub struct PartSizes {
    /// A smaller part is not shared with later savepoints, so that small parts do not accumulate.
    pub shared_from: u64,
    /// A part has at most this many bytes, unless it has a single checkpoint.
    pub most: u64,
}

/// The checkpoints of a part have one class, so that those that change do not leave holes among the others. The classes
/// are uploaded in this order, because only the peers that were up at the cut have the checkpoints that change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum UploadClass {
    Small,
    /// It gets a part of its own. The number identifies its actor.
    Large(u64),
    Immutable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UploadStep {
    Waiting,
    Assigned,
    Settled,
}

struct PlannedCheckpoint {
    /// The actor's position in the directory.
    position: u32,
    length: u64,
    class: UploadClass,
    /// Whether the savepoint is complete without it, because its actor keeps no copies.
    is_optional: bool,
    holders: Vec<Incarnation>,
    step: UploadStep,
    /// Whether it has entered the leader's queue since it began to wait.
    is_offered_to_leader: bool,
}

/// The checkpoints of one part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UploadBatch {
    /// The positions of their actors in the directory, in ascending order.
    pub positions: Vec<u32>,
    pub bytes: u64,
    pub is_shared: bool,
    /// Identifies the actor of a single large checkpoint.
    pub owner: Option<u64>,
}

/// The batch that a peer is uploading.
struct BatchInProgress {
    items: Vec<usize>,
    /// When it was assigned. It is `None` once the batch has been offered to the other holders.
    since: Option<Mono>,
}

pub struct UploadPlan {
    items: Vec<PlannedCheckpoint>,
    /// A digest has several items only if all of them are optional.
    by_digest: BTreeMap<[u8; 32], SmallVec<usize, 1>>,
    /// For each peer, the items that it may take. Some of them have been taken by others.
    queues: VecMap<Incarnation, VecDeque<usize>>,
    in_progress: BTreeMap<Incarnation, BatchInProgress>,
    longest_upload: Duration,
    unsettled: usize,
    leader: Option<Incarnation>,
    sizes: PartSizes,
}

impl UploadPlan {
    /// Plans the upload of the checkpoints for which `is_stored` is false.
    pub fn new(
        cut: &SavepointCut,
        is_stored: impl Fn(&[u8; 32]) -> bool,
        leader: Option<Incarnation>,
        sizes: PartSizes,
    ) -> Self {
        let mut missing = vec![];
        for (line, position) in cut.state.actors.iter().zip(0..) {
            let Some((_, checkpoint)) = line.checkpoint().filter(|(_, it)| !is_stored(&it.digest)) else {
                continue;
            };
            let class = match checkpoint.length >= sizes.shared_from {
                _ if line.is_value() && checkpoint.seq == 0 => UploadClass::Immutable,
                true => UploadClass::Large(hash_of([line.name.kind, line.name.key])),
                false => UploadClass::Small,
            };
            let (length, is_optional, step) =
                (checkpoint.length, checkpoint.copies == 0, UploadStep::Waiting);
            let holders = Vec::from_iter(cut.holders(&line));
            if !holders.is_empty() {
                let item = PlannedCheckpoint {
                    position,
                    length,
                    class,
                    is_optional,
                    holders,
                    step,
                    is_offered_to_leader: false,
                };
                missing.push((line.name, checkpoint.digest, item));
            }
        }
        // A restore asks for checkpoints in the order of their names.
        missing.sort_unstable_by(|(a, _, one), (b, _, other)| (one.class, a).cmp(&(other.class, b)));
        let (items, by_digest, queues, in_progress, longest_upload) = <_>::default();
        let mut plan =
            Self { items, by_digest, queues, in_progress, longest_upload, unsettled: 0, leader, sizes };
        for (_, digest, item) in missing {
            plan.add(digest, item);
        }
        plan.unsettled = plan.items.len();
        (0..plan.items.len()).for_each(|at| plan.enqueue(at));
        plan
    }

    /// Of actors with equal checkpoints, one that keeps copies is uploaded. If there is none, each host uploads one, so
    /// that the loss of a host omits no actor of another.
    fn add(&mut self, digest: [u8; 32], item: PlannedCheckpoint) {
        let equal = self.by_digest.entry(digest).or_default();
        let is_covered = |at: &usize| {
            let known = &self.items[*at];
            !known.is_optional || (item.is_optional && known.holders == item.holders)
        };
        match equal.first().copied() {
            _ if equal.iter().any(is_covered) => {}
            Some(at) if !item.is_optional => {
                self.items[at] = PlannedCheckpoint { class: self.items[at].class, ..item }
            }
            _ => {
                equal.push(self.items.len());
                self.items.push(item);
            }
        }
    }

    fn enqueue(&mut self, at: usize) {
        let item = &mut self.items[at];
        (item.step, item.is_offered_to_leader) = (UploadStep::Waiting, false);
        for holder in item.holders.iter().filter(|holder| Some(**holder) != self.leader) {
            self.queues.entry(*holder).or_default().push_back(at);
        }
        self.offer_to_leader(at);
    }

    /// Does nothing unless the item waits, and all its other holders are slow.
    fn offer_to_leader(&mut self, at: usize) {
        let item = &mut self.items[at];
        let Some(leader) = self.leader.filter(|leader| item.holders.contains(leader)) else { return };
        let is_slow = |peer| self.in_progress.get(peer).is_some_and(|batch| batch.since.is_none());
        if item.step == UploadStep::Waiting
            && item.holders.iter().all(|holder| *holder == leader || is_slow(holder))
            && !std::mem::replace(&mut item.is_offered_to_leader, true)
        {
            self.queues.entry(leader).or_default().push_back(at);
        }
    }

    /// A peer may still be busy with an order of an earlier leader. That can become overdue too.
    pub fn note_inherited(&mut self, peer: Incarnation, now: Mono) {
        self.in_progress.insert(peer, BatchInProgress { items: vec![], since: Some(now) });
    }

    /// All peers that may get a batch.
    pub fn peers(&self) -> BTreeSet<Incarnation> {
        self.items.iter().flat_map(|item| item.holders.iter().copied()).collect()
    }

    pub fn is_complete(&self) -> bool {
        self.unsettled == 0
    }

    /// Assigns a batch to an idle peer.
    pub fn take(&mut self, peer: Incarnation, now: Mono) -> Option<UploadBatch> {
        let (queue, mut batch) = (self.queues.get_mut(&peer)?, UploadBatch::default());
        let (mut class, mut bytes, mut items) = (None, 0, vec![]);
        while let Some(&at) = queue.front() {
            let item = &mut self.items[at];
            if item.step == UploadStep::Waiting && item.holders.contains(&peer) {
                let is_full = items.len() == MAX_PART_CHECKPOINTS || bytes + item.length > self.sizes.most;
                if class.is_some_and(|class| class != item.class || is_full || batch.owner.is_some()) {
                    break;
                }
                if let UploadClass::Large(owner) = item.class {
                    batch.owner = Some(owner);
                }
                (class, bytes, item.step) = (Some(item.class), bytes + item.length, UploadStep::Assigned);
                items.push(at);
                batch.positions.push(item.position);
            }
            queue.pop_front();
        }
        batch.positions.sort_unstable();
        batch.bytes = bytes;
        batch.is_shared = bytes >= self.sizes.shared_from || items.len() == MAX_PART_CHECKPOINTS;
        class?;
        self.in_progress.insert(peer, BatchInProgress { items, since: Some(now) });
        Some(batch)
    }

    pub fn note_stored(&mut self, digest: &[u8; 32]) {
        for at in self.by_digest.get(digest).cloned().unwrap_or_default() {
            self.settle(at);
        }
    }

    fn settle(&mut self, at: usize) {
        let before = std::mem::replace(&mut self.items[at].step, UploadStep::Settled);
        self.unsettled -= usize::from(before != UploadStep::Settled);
    }

    /// A peer has finished a batch, and could not read the checkpoints that are not stored. Fails with the position of
    /// an actor that no holder can upload.
    pub fn finish(&mut self, peer: Incarnation, now: Mono) -> Result<(), u32> {
        let Some(BatchInProgress { items, since }) = self.in_progress.remove(&peer) else { return Ok(()) };
        self.longest_upload = since.map_or(Duration::ZERO, |since| now.since(since)).max(self.longest_upload);
        items.into_iter().try_for_each(|at| self.exclude_or_omit(at, peer, true))
    }

    /// Offers the overdue batches to the other holders too. The first one to store a checkpoint settles it. Returns the
    /// slow peers, each with the duration of its upload so far.
    pub fn offer_overdue(&mut self, now: Mono, lease: Duration) -> Vec<(Incarnation, Duration)> {
        let is_idle = |peer: &Incarnation| Some(*peer) != self.leader && !self.in_progress.contains_key(peer);
        let factor = if self.queues.keys().any(is_idle) { 1 } else { LEADER_FACTOR };
        let limit = (lease * OVERDUE_LEASES * factor).max(self.longest_upload * OVERDUE_FACTOR);
        let (mut slow, mut items) = (vec![], vec![]);
        for (peer, batch) in &mut self.in_progress {
            if let Some(since) = batch.since.take_if(|since| now.since(*since) > limit) {
                slow.push((*peer, now.since(since)));
                items.extend_from_slice(&batch.items);
            }
        }
        items.retain(|at| self.items[*at].step == UploadStep::Assigned);
        items.into_iter().for_each(|at| self.enqueue(at));
        // What a slow peer would take next may need the leader too.
        let queued = slow.iter().filter_map(|(peer, _)| self.queues.get(peer)).flatten().copied();
        Vec::from_iter(queued).into_iter().for_each(|at| self.offer_to_leader(at));
        slow
    }

    /// A peer uploads nothing more. If it `is_lost`, the savepoint does without its actors that keep no copies. Fails
    /// like [`UploadPlan::finish`].
    pub fn remove_peer(&mut self, peer: Incarnation, is_lost: bool) -> Result<(), u32> {
        self.queues.remove(&peer);
        let exclude = if is_lost { Self::exclude_or_omit } else { Self::exclude };
        let assigned = self.in_progress.remove(&peer).map(|batch| batch.items).unwrap_or_default();
        assigned.into_iter().try_for_each(|at| exclude(self, at, peer, true))?;
        (0..self.items.len()).try_for_each(|at| exclude(self, at, peer, false))
    }

    fn exclude_or_omit(&mut self, at: usize, peer: Incarnation, was_assigned: bool) -> Result<(), u32> {
        match self.exclude(at, peer, was_assigned) {
            Err(_) if self.items[at].is_optional => {
                self.settle(at);
                Ok(())
            }
            outcome => outcome,
        }
    }

    fn exclude(&mut self, at: usize, peer: Incarnation, was_assigned: bool) -> Result<(), u32> {
        let item = &mut self.items[at];
        if item.step == UploadStep::Settled || !item.holders.contains(&peer) {
            return Ok(());
        }
        item.holders.retain(|holder| *holder != peer);
        if item.holders.is_empty() {
            return Err(item.position);
        }
        if was_assigned {
            self.enqueue(at);
        }
        self.offer_to_leader(at);
        Ok(())
    }
}

impl SavepointCut {
    pub fn actor_at(&self, position: u32) -> Option<ActorId> {
        self.state.actors.iter().nth(position as usize).map(|line| line.id())
    }
}

#[cfg(test)]
mod tests;
