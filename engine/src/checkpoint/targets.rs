//! Chooses the disks to which the copies of checkpoints are sent.

use crate::checkpoint::Checkpoints;
use crate::checkpoint::replicate::{Destinations, Replication, Targets};
use crate::checkpoint::save::SaveOrder;
use crate::id::RaftId;
use crate::protocol::disk_set::Disks;
use crate::protocol::placement::{self, Candidate, HolderRanking};
use crate::protocol::state::Standing;
use crate::protocol::values::VALUE_KIND;
use crate::store::CopyKey;
use crate::util::collections::VecMap;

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

    /// Where copies go that are still missing. Mostly all go to the same disks.
    pub(super) fn targets(
        &self,
        batch: &[SaveOrder],
        done: &Replication<'_>,
        excluded: &[RaftId],
    ) -> Targets {
        let usable = done.usable(excluded);
        let most = batch.iter().map(|order| done.to.wanted(order.copies)).max().unwrap_or(0);
        // Unless values are spread, a peer's checkpoints share their holders, so that fewer losses destroy any.
        let is_new_value = |key: &CopyKey| key.actor.kind() == VALUE_KIND && key.seq == 0;
        let is_spread = self.settings.spreads_values && batch.iter().all(|order| is_new_value(&order.key));
        let first_value = batch.first().filter(|_| is_spread);
        let seed = first_value.map_or(self.settings.node.as_str(), |order| order.key.actor.key());
        let best = placement::holders(seed, &usable, &self.settings.zone, most);
        let (mut targets, mut by_rules) = (Targets::new(), VecMap::new());
        for (at, (order, has)) in batch.iter().zip(&done.holders).enumerate() {
            if order.encoded.length > done.to.max_length {
                continue;
            }
            if done.to.rules.apply_to(order.copies) {
                let choose = || self.choose_by_rules(seed, order.copies, has, done.to, &usable);
                for disk in by_rules.entry((order.copies, has)).or_insert_with(choose).iter() {
                    targets.entry(*disk).or_default().push(at);
                }
                continue;
            }
            let copies = done.to.wanted(order.copies);
            for chosen in best.iter().take(copies) {
                if !has.contains(chosen.raft_id) && has.len() < copies {
                    targets.entry(chosen.raft_id).or_default().push(at);
                }
            }
        }
        targets
    }

    /// The disks that a checkpoint still needs, where it matters which ones store it.
    fn choose_by_rules(
        &self,
        seed: &str,
        copies: u8,
        has: &Disks,
        to: &Destinations,
        usable: &[Candidate],
    ) -> Vec<RaftId> {
        // When many machines die together, a second attempt would otherwise choose some of them again.
        let mut usable = usable.to_vec();
        self.state(|s| usable.retain(|c| s.members.get(&c.node).is_some_and(|m| m.standing == Standing::Up)));
        let ranking = HolderRanking::new(seed, &usable, &self.settings.zone);
        let at_least = to.wanted(copies).saturating_sub(has.len());
        to.rules.choose(copies, has.iter().chain(to.own), at_least, ranking)
    }
}
