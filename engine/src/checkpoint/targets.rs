//! Chooses the disks to which the copies of checkpoints are sent.

use crate::checkpoint::Checkpoints;
use crate::checkpoint::replicate::{Destinations, Replication, Targets};
use crate::checkpoint::save::SaveOrder;
use crate::id::RaftId;
use crate::protocol::disk_set::Disks;
use crate::protocol::placement::{Candidate, HolderRanking};
use crate::protocol::state::{Standing, State};
use crate::util::collections::VecMap;
use crate::util::lock::lock;

impl Checkpoints {
    /// The disks of those peers that are much slower than most, unless a zone depends on them.
    pub(super) fn avoidable_outliers(&self, others: &[Candidate]) -> Vec<RaftId> {
        let is_slow = |candidate: &Candidate| self.cluster.is_outlier(&candidate.node);
        let has_zone =
            |zone: &str| zone == self.settings.zone || others.iter().any(|c| c.zone == zone && !is_slow(c));
        others
            .iter()
            .filter(|other| is_slow(other) && has_zone(&other.zone))
            .map(|other| other.raft_id)
            .collect()
    }

    /// Targets without the outliers, if there are any and no copy depends on them.
    pub(super) fn healthy_targets(&self, batch: &[SaveOrder], done: &Replication<'_>) -> Option<Targets> {
        let slow = &done.to.outliers;
        let targets = (!slow.is_empty()).then(|| self.targets(batch, done, slow))?;
        let mut holders = done.holders.clone();
        for (disk, items) in &targets {
            items.iter().for_each(|at| _ = holders[*at].insert(*disk));
        }
        batch.iter().zip(&holders).all(|(order, has)| !done.to.is_short(order, has)).then_some(targets)
    }

    /// Where copies go that are still missing.
    ///
    /// A peer's checkpoints share their holders, so that fewer losses destroy any, and a new version finds the chunks
    /// of the last one. Immutable values go to the disks that have received the least, so that all fill evenly.
    pub(super) fn targets(
        &self,
        batch: &[SaveOrder],
        done: &Replication<'_>,
        excluded: &[RaftId],
    ) -> Targets {
        let usable = done.usable(excluded);
        let (mut targets, mut choices) = (Targets::new(), VecMap::new());
        for (at, (order, has)) in batch.iter().zip(&done.holders).enumerate() {
            if order.encoded.length > done.to.max_length {
                continue;
            }
            let choose = || self.choose_holders(order, has, done.to, usable.clone());
            for disk in choices.entry((order.is_immutable(), order.copies, has)).or_insert_with(choose).iter()
            {
                targets.entry(*disk).or_default().push(at);
            }
        }
        targets
    }

    /// The disks that a checkpoint still needs.
    fn choose_holders(
        &self,
        order: &SaveOrder,
        has: &Disks,
        to: &Destinations,
        mut usable: Vec<Candidate>,
    ) -> Vec<RaftId> {
        if to.rules.apply_to(order.copies) {
            // When many machines die together, a second attempt would otherwise choose some of them again.
            let is_up =
                |s: &State, c: &Candidate| s.members.get(&c.node).is_some_and(|m| m.standing == Standing::Up);
            self.state(|s| usable.retain(|candidate| is_up(s, candidate)));
        }
        let mut ranking = HolderRanking::new(self.settings.node.as_str(), &usable, &self.settings.zone);
        if order.is_immutable() {
            let mut loads = lock(&self.sent_values);
            loads.limit_to(&usable);
            ranking = ranking.emptiest_first(&loads);
        }
        let at_least = to.wanted(order.copies).saturating_sub(has.len());
        to.rules.choose(order.copies, has.iter().chain(to.own), at_least, ranking)
    }

    pub(super) fn note_sent_values(&self, batch: &[SaveOrder], targets: &Targets) {
        for (disk, items) in targets {
            for value in items.iter().map(|at| &batch[*at]).filter(|order| order.is_immutable()) {
                lock(&self.sent_values).add(*disk, value.encoded.length);
            }
        }
    }
}
