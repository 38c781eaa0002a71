//! Removes the surplus copies of values, which remain when a member returns after its copies were replaced.
//!
//! A disk deletes a copy that the log does not list. A delayed report of that copy must not list it again, so every
//! report names the last trim that its sender knew, and is refused after a later one.
//!
//! The leader trims after 60 leases without a change of members. It removes the copies on the fullest disks, and leaves
//! at least two.

use std::collections::BTreeSet;

use crate::canary::{Mistake, made};
use crate::id::RaftId;
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{Checkpoint, Command, CommandRefused, HeldCopy, Response};
use crate::protocol::copies::Living;
use crate::protocol::disk_set::Disks;
use crate::protocol::placement::DiskLoads;
use crate::protocol::repair_plan::MAX_PLANNED;
use crate::protocol::state::State;

/// A trim does not read the copies that remain, so it never leaves a single one.
const MIN_COPIES: usize = 2;

impl PackedEntry<'_> {
    /// Whether this is a value that has no further versions.
    pub fn is_immutable(&self) -> bool {
        self.is_value() && self.checkpoint().is_some_and(|(_, checkpoint)| checkpoint.seq == 0)
    }
}

impl Command {
    /// Reports copies that were verified while the last trim was at the log index `trimmed_at`.
    pub fn addition_of_holders(items: Vec<HeldCopy>, repair: bool, trimmed_at: u64) -> Self {
        match trimmed_at {
            0 => Self::AddHolders { items, repair },
            _ => Self::AddHoldersAfterTrim { items, repair, trimmed_at },
        }
    }
}

impl State {
    /// Whether a value has all its copies without this disk, in as many zones as with it.
    pub fn is_surplus(&self, living: &Living, checkpoint: &Checkpoint, disk: RaftId) -> bool {
        let mut others = checkpoint.holders.clone();
        others.remove(disk);
        let is_enough = living.have_one([disk].into_iter())
            && living.count(others.iter()) >= MIN_COPIES
            && living.have_enough_for_value(checkpoint.copies, others.iter());
        let zone_of = |disk: RaftId| self.disk(disk).and_then(|(_, member)| member.zone());
        let keeps_zones = |others: &Disks| {
            let zones =
                Vec::from_iter(others.iter().filter(|it| living.have_one([*it].into_iter())).map(zone_of));
            zones.contains(&zone_of(disk)) || BTreeSet::from_iter(&zones).len() == zones.len()
        };
        (is_enough && keeps_zones(&others)) || made(Mistake::NeededCopyTrimmed)
    }

    /// Chooses copies to remove, from the fullest disks.
    pub fn plan_trim(&self, voters: &[BTreeSet<RaftId>]) -> Vec<HeldCopy> {
        let (living, mut loads, mut items) =
            (Living::with_voters(self, voters), DiskLoads::default(), vec![]);
        self.actors.iter().for_each(|line| loads.add_value(&line));
        for line in self.actors.iter().filter(PackedEntry::is_immutable) {
            let Some((epoch, mut checkpoint)) = line.checkpoint() else { continue };
            let surplus = |checkpoint: &Checkpoint, loads: &DiskLoads| {
                let disks =
                    checkpoint.holders.iter().filter(|disk| self.is_surplus(&living, checkpoint, *disk));
                disks.max_by_key(|disk| loads.of(*disk))
            };
            while items.len() < MAX_PLANNED
                && let Some(holder) = surplus(&checkpoint, &loads)
            {
                checkpoint.holders.remove(holder);
                loads.subtract(holder, checkpoint.length);
                items.push(HeldCopy { actor: line.id(), epoch, seq: checkpoint.seq, holder });
            }
        }
        items
    }

    /// See [`Command::TrimCopies`].
    pub(super) fn trim_copies(
        &mut self,
        at: At,
        items: &[HeldCopy],
        voters: &[BTreeSet<RaftId>],
        changes: &mut Changes,
    ) -> Response {
        let living = Living::with_voters(self, voters);
        for held in items {
            let line = self.actors.line(&held.actor).filter(PackedEntry::is_immutable);
            let checkpoint =
                line.and_then(|line| line.checkpoint()).filter(|(epoch, _)| *epoch == held.epoch);
            if checkpoint.is_some_and(|(_, checkpoint)| self.is_surplus(&living, &checkpoint, held.holder)) {
                self.actors
                    .update(&held.actor, |value| _ = value.holders_mut().map(|it| it.remove(held.holder)));
                changes.actors.insert(held.actor.clone());
                self.extension.trimmed_at = at.index;
            }
        }
        Response::Done
    }

    pub(super) fn check_no_trim_since(&self, trimmed_at: u64) -> Result<(), CommandRefused> {
        if self.extension.trimmed_at == trimmed_at { Ok(()) } else { Err(CommandRefused::StaleEpoch) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeIdExt;
    use crate::id::NodeId;
    use crate::protocol::repair_plan::tests::{cluster, value};
    use crate::protocol::state::Standing;

    fn apply(state: &mut State, index: u64, command: &Command) -> Response {
        state.apply(At { index, term: 1 }, command, &mut Changes::default())
    }

    fn holders(state: &State, number: usize) -> Vec<u64> {
        state.actors.line(&value(number)).unwrap().copies().1.map(|disk| disk.0).collect()
    }

    #[test]
    fn a_trim_evens_the_disks_out_and_a_delayed_report_does_not_undo_it() {
        let mut state = cluster(&[Standing::Up; 4], vec![vec![1, 2, 3, 4]; 8]);
        let items = state.plan_trim(&[]);
        assert!(
            (1..=4).all(|disk| items.iter().filter(|it| it.holder == RaftId(disk)).count() == 2),
            "{items:?}"
        );
        apply(&mut state, 9, &Command::TrimCopies { items: items.clone() });
        let delayed = Command::addition_of_holders(items.clone(), true, 0);
        assert_eq!(apply(&mut state, 10, &delayed), Response::Refused(CommandRefused::StaleEpoch));
        assert!((0..8).all(|number| holders(&state, number).len() == 3));
        apply(&mut state, 11, &Command::addition_of_holders(items, true, 9));
        assert_eq!(holders(&state, 0), [1, 2, 3, 4]);
    }

    #[test]
    fn a_delayed_trim_keeps_a_copy_that_is_needed_by_then() {
        let mut state = cluster(&[Standing::Up; 4], [vec![1, 2, 3, 4]]);
        let items = state.plan_trim(&[]);
        assert_eq!(items[0].holder, RaftId(4));
        state.members.get_mut(&NodeId::of("peer-1")).unwrap().standing = Standing::Down;
        apply(&mut state, 9, &Command::TrimCopies { items });
        assert_eq!(holders(&state, 0), [1, 2, 3, 4]);
    }

    #[test]
    fn the_only_copy_in_a_zone_stays() {
        let mut state = cluster(&[Standing::Up; 4], [vec![1, 2, 3, 4]]);
        for (member, zone) in state.members.values_mut().zip(["a", "a", "b", "c"]) {
            member.labels.insert("zone".into(), zone.into());
        }
        assert_eq!(Vec::from_iter(state.plan_trim(&[]).iter().map(|it| it.holder)), [RaftId(2)]);
    }
}
