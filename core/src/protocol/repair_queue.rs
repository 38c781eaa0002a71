//! The order in which missing copies are made: those of the checkpoints with the fewest copies first.
//!
//! A checkpoint waits at every disk that should get a copy. Each disk takes batches as far as its own window allows, so
//! a slow disk delays no other. A copy in flight counts as made, and moves its checkpoint back at the other disks.
//!
//! The window of a disk is 32 MiB.

use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

use crate::id::{ActorId, RaftId};
use crate::protocol::constants::MAX_REPAIRS_PER_ORDER;
use crate::protocol::values::VALUE_KIND;

/// The copies of a batch count only when it ends, so it has at most this many bytes, unless it has a single copy.
const BATCH_BYTES: u64 = 8 << 20;
/// A disk gets another batch while it has fewer than this many batches and bytes in flight.
pub const WINDOW_BATCHES: usize = 4;
const WINDOW_BYTES: u64 = 32 << 20;

/// What a further failure could do to a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposure {
    AtRisk,
    /// The savepoint from which the cluster was restored has it.
    Saved,
    /// No holder is expected to answer, so an attempt would only delay other repairs.
    Unreachable,
}

/// The lowest is repaired first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RepairRank {
    pub exposure: Exposure,
    /// The copies on members that are up and are not about to leave.
    pub copies: usize,
}

/// A checkpoint that lacks copies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    pub rank: RepairRank,
    pub length: u64,
    /// The disks that should get a copy.
    pub targets: Vec<RaftId>,
    /// Whether it must be downloaded from a savepoint. One disk does that, and the others copy from there.
    pub is_download: bool,
}

/// The copies that one disk fetches together.
#[derive(Debug, PartialEq, Eq)]
pub struct RepairBatch {
    pub disk: RaftId,
    pub actors: Vec<ActorId>,
    rank: RepairRank,
    bytes: u64,
    is_overdue: bool,
}

#[derive(Debug, Default)]
struct DiskQueue {
    waiting: BTreeSet<(RepairRank, ActorId)>,
    batches: usize,
    bytes: u64,
    /// The ranks of the batches that are not overdue.
    ranks: Vec<RepairRank>,
}

impl DiskQueue {
    /// The rank of the batch that may start now. A less urgent one would take bandwidth from those in flight.
    fn next_rank(&self) -> Option<RepairRank> {
        let (rank, _) = self.waiting.first()?;
        let has_room = self.batches < WINDOW_BATCHES && self.bytes < WINDOW_BYTES;
        (has_room && self.ranks.iter().all(|other| other >= rank)).then_some(*rank)
    }
}

/// The copies of one checkpoint that are in flight.
#[derive(Debug, Default)]
struct CopiesInFlight {
    disks: SmallVec<RaftId, 2>,
    /// How many of them are not overdue.
    expected: usize,
}

#[derive(Debug, Default)]
pub struct RepairQueue {
    repairs: BTreeMap<ActorId, Repair>,
    in_flight: BTreeMap<ActorId, CopiesInFlight>,
    disks: BTreeMap<RaftId, DiskQueue>,
    overdue_batches: usize,
}

impl RepairQueue {
    /// Forgets the repairs that wait. Batches in flight still count.
    pub fn clear(&mut self) {
        self.repairs.clear();
        self.disks.retain(|_, queue| {
            queue.waiting.clear();
            queue.batches > 0
        });
    }

    pub fn push(&mut self, actor: &ActorId, mut repair: Repair) {
        self.change(actor, |queue| {
            if let Some(copies) = queue.in_flight.get(actor) {
                let wanted = repair.targets.len();
                repair.targets.retain(|disk| !copies.disks.contains(disk));
                // Any disk will do for a value, and an earlier search may have chosen another one.
                if actor.kind() == VALUE_KIND {
                    repair.targets.truncate(wanted.saturating_sub(copies.expected));
                }
            }
            queue.repairs.insert(actor.clone(), repair);
        });
    }

    /// Assigns a batch to a disk that has room for one.
    pub fn take(&mut self) -> Option<RepairBatch> {
        let heads =
            self.disks.iter().filter_map(|(disk, queue)| Some((queue.next_rank()?, queue.batches, *disk)));
        let (first, _, disk) = heads.min()?;
        let mut batch = RepairBatch { disk, actors: vec![], rank: first, bytes: 0, is_overdue: false };
        for (rank, actor) in self.disks.get(&disk)?.waiting.iter().take(MAX_REPAIRS_PER_ORDER) {
            let bytes = batch.bytes.saturating_add(self.repairs.get(actor)?.length);
            if !batch.actors.is_empty() && (*rank != first || bytes > BATCH_BYTES) {
                break;
            }
            batch.bytes = bytes;
            batch.actors.push(actor.clone());
        }
        for actor in &batch.actors {
            self.change(actor, |queue| {
                if let Some(repair) = queue.repairs.get_mut(actor) {
                    repair.targets.retain(|target| *target != disk);
                }
                let copies = queue.in_flight.entry(actor.clone()).or_default();
                copies.disks.push(disk);
                copies.expected += 1;
            });
        }
        let queue = self.disks.entry(disk).or_default();
        queue.batches += 1;
        queue.ranks.push(first);
        queue.bytes += batch.bytes;
        Some(batch)
    }

    /// The other disks stop counting on a batch that takes long.
    pub fn note_overdue(&mut self, batch: &mut RepairBatch) {
        if std::mem::replace(&mut batch.is_overdue, true) {
            return;
        }
        self.overdue_batches += 1;
        let ranks = &mut self.disks.entry(batch.disk).or_default().ranks;
        if let Some(at) = ranks.iter().position(|rank| *rank == batch.rank) {
            ranks.swap_remove(at);
        }
        for actor in &batch.actors {
            self.change(actor, |queue| {
                queue.in_flight.entry(actor.clone()).and_modify(|copies| copies.expected -= 1);
            });
        }
    }

    /// Ends a batch. A copy that was not made is tried again only after it has been pushed again.
    pub fn finish(&mut self, mut batch: RepairBatch, is_made: impl Fn(&ActorId) -> bool) {
        self.note_overdue(&mut batch);
        self.overdue_batches -= 1;
        for actor in &batch.actors {
            self.change(actor, |queue| {
                if let Some(copies) = queue.in_flight.get_mut(actor) {
                    copies.disks.retain(|disk| *disk != batch.disk);
                    if copies.disks.is_empty() {
                        queue.in_flight.remove(actor);
                    }
                }
                if let Some(repair) = queue.repairs.get_mut(actor).filter(|_| is_made(actor)) {
                    repair.rank.copies += 1;
                    repair.is_download = false;
                }
            });
        }
        let queue = self.disks.entry(batch.disk).or_default();
        queue.batches -= 1;
        queue.bytes -= batch.bytes;
    }

    pub fn has_waiting(&self) -> bool {
        !self.repairs.is_empty()
    }

    pub fn has_batches(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub fn has_overdue_batch(&self) -> bool {
        self.overdue_batches > 0
    }

    /// Where a checkpoint stands in the queues of its targets, unless it waits for a download.
    fn place_of(&self, actor: &ActorId) -> Option<(RepairRank, Vec<RaftId>)> {
        let repair = self.repairs.get(actor)?;
        let expected = self.in_flight.get(actor).map_or(0, |copies| copies.expected);
        let rank = RepairRank { copies: repair.rank.copies + expected, ..repair.rank };
        (expected == 0 || !repair.is_download).then(|| (rank, repair.targets.clone()))
    }

    /// Keeps the disks' queues consistent with a change to one checkpoint.
    fn change(&mut self, actor: &ActorId, change: impl FnOnce(&mut Self)) {
        if let Some((rank, targets)) = self.place_of(actor) {
            let entry = (rank, actor.clone());
            targets
                .into_iter()
                .for_each(|disk| _ = self.disks.entry(disk).or_default().waiting.remove(&entry));
        }
        change(self);
        if self.repairs.get(actor).is_some_and(|repair| repair.targets.is_empty()) {
            self.repairs.remove(actor);
        }
        if let Some((rank, targets)) = self.place_of(actor) {
            for disk in targets {
                self.disks.entry(disk).or_default().waiting.insert((rank, actor.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(key: impl ToString) -> ActorId {
        ActorId::new("k", key.to_string()).unwrap()
    }

    fn repair(copies: usize, length: u64, targets: &[u64]) -> Repair {
        let (rank, targets) = (
            RepairRank { exposure: Exposure::AtRisk, copies },
            targets.iter().copied().map(RaftId).collect(),
        );
        Repair { rank, length, targets, is_download: false }
    }

    fn take_all(queue: &mut RepairQueue) -> Vec<RepairBatch> {
        std::iter::from_fn(|| queue.take()).collect()
    }

    #[test]
    fn every_checkpoint_gets_one_copy_before_any_gets_a_further_one() {
        let mut queue = RepairQueue::default();
        (0..20).for_each(|n| queue.push(&id(format!("a{n}")), repair(1, BATCH_BYTES, &[1])));
        (0..20).for_each(|n| queue.push(&id(format!("z{n}")), repair(0, BATCH_BYTES, &[1, 2])));
        let (mut order, mut in_flight) = (vec![], vec![]);
        while queue.has_waiting() {
            for batch in take_all(&mut queue) {
                order.extend(batch.actors.clone());
                in_flight.push(batch);
            }
            queue.finish(in_flight.remove(0), |_| true);
        }
        let first = BTreeSet::from_iter(&order[..20]);
        assert!(first.len() == 20 && first.iter().all(|actor| actor.key().starts_with('z')), "{order:?}");
        assert_eq!(order.len(), 60);
    }

    #[test]
    fn a_disk_that_hangs_holds_only_its_own_window() {
        let mut queue = RepairQueue::default();
        (0..40).for_each(|n| queue.push(&id(n), repair(0, 4 << 20, &[1, 2])));
        let (mut hung, mut copied, mut started) = (0, 0, take_all(&mut queue));
        while let Some(batch) = started.pop().or_else(|| queue.take()) {
            if batch.disk == RaftId(1) {
                hung += batch.bytes;
            } else {
                copied += batch.actors.len();
                queue.finish(batch, |_| true);
            }
        }
        assert_eq!((hung, copied), (WINDOW_BYTES, 40));
        queue.clear();
        queue.push(&id("new"), repair(0, 1, &[1]));
        assert_eq!(queue.take(), None, "the window outlasts a new search");
    }

    #[test]
    fn a_failed_copy_restores_the_rank_at_the_other_disks() {
        let mut queue = RepairQueue::default();
        queue.push(&id("a"), repair(1, 1, &[2]));
        queue.push(&id("sole"), repair(0, 1, &[1, 2]));
        let failed = queue.take().unwrap();
        queue.finish(failed, |_| false);
        assert_eq!(queue.take().unwrap().actors, [id("sole")]);
    }

    #[test]
    fn a_new_search_does_not_send_a_value_in_flight_to_a_further_disk() {
        let (mut queue, value) = (RepairQueue::default(), ActorId::new(VALUE_KIND, "a").unwrap());
        queue.push(&value, repair(2, 1, &[1]));
        let mut first = queue.take().unwrap();
        queue.push(&value, repair(2, 1, &[2]));
        assert_eq!(queue.take(), None);
        queue.note_overdue(&mut first);
        queue.push(&value, repair(2, 1, &[2]));
        assert_eq!(queue.take().unwrap().disk, RaftId(2));
    }

    #[test]
    fn one_disk_downloads_a_checkpoint_unless_it_is_overdue() {
        let mut queue = RepairQueue::default();
        queue.push(&id("a"), Repair { is_download: true, ..repair(0, 1, &[1, 2, 3, 4]) });
        let mut first = take_all(&mut queue);
        assert_eq!(first.len(), 1);
        queue.note_overdue(&mut first[0]);
        let mut second = take_all(&mut queue);
        assert!(second.len() == 1 && queue.has_overdue_batch());
        queue.finish(second.remove(0), |_| true);
        assert_eq!(take_all(&mut queue).len(), 2);
    }

    #[test]
    fn no_batch_is_longer_than_a_disk_accepts_and_no_copy_is_left_out() {
        let mut queue = RepairQueue::default();
        (0..=3 * MAX_REPAIRS_PER_ORDER).for_each(|n| queue.push(&id(n), repair(2, 1, &[1])));
        let lengths = Vec::from_iter(take_all(&mut queue).iter().map(|batch| batch.actors.len()));
        assert_eq!(lengths, [MAX_REPAIRS_PER_ORDER, MAX_REPAIRS_PER_ORDER, MAX_REPAIRS_PER_ORDER, 1]);
    }
}
