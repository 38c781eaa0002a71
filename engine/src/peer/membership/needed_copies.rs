//! Whether others need the copies on a disk whose member has left.

use std::sync::Mutex;
use std::time::Duration;
use tokio::time::timeout;

use crate::canary::{Mistake, made};
use crate::id::{ActorId, NodeId, RaftId};
use crate::limits::LINES_PER_TURN;
use crate::peer::shared::Shared;
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::copies::Living;
use crate::protocol::state::State;
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// For so long who has left waits until there are as many copies as there should be. Then one of each must do: the
/// others may have no room for more.
const COPYING: Duration = Duration::from_secs(10);

/// What a leader knows of such disks. Who asks waits for a moment only, and to look at a million actors takes longer:
/// it asks again, and then hears what the look has come to.
#[derive(Default)]
pub(crate) struct DepartureChecks(Mutex<VecMap<RaftId, DiskCheck>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskCheck {
    UnderWay,
    /// Nobody needed it, as long as no copy is gone since this entry.
    Unneeded(u64),
}

/// A look that is under way, until this is dropped.
struct RunningCheck<'a> {
    looks: &'a DepartureChecks,
    disk: RaftId,
    unneeded_since: Option<u64>,
}

impl DepartureChecks {
    /// What is known, where the newest entry by which copies may have gone is this one; or the look that is to be
    /// taken.
    fn known_or_begin(&self, disk: RaftId, thinned: u64) -> Result<bool, RunningCheck<'_>> {
        let mut looks = lock(&self.0);
        match looks.get(&disk) {
            Some(DiskCheck::UnderWay) => Ok(true),
            Some(DiskCheck::Unneeded(since)) if *since == thinned => {
                looks.remove(&disk);
                Ok(false)
            }
            _ => {
                // Of those that nobody asked for again.
                looks.retain(|_, look| {
                    matches!(look, DiskCheck::UnderWay) || *look == DiskCheck::Unneeded(thinned)
                });
                looks.insert(disk, DiskCheck::UnderWay);
                Err(RunningCheck { looks: self, disk, unneeded_since: None })
            }
        }
    }
}

impl Drop for RunningCheck<'_> {
    fn drop(&mut self) {
        let mut looks = lock(&self.looks.0);
        match self.unneeded_since {
            Some(since) => looks.insert(self.disk, DiskCheck::Unneeded(since)),
            None => looks.remove(&self.disk),
        };
    }
}

impl Shared {
    /// Whether an actor needs the copy on this disk, whose member has left, or that is not known yet. One other copy is
    /// too few at first: its machine may have died without being noticed.
    pub(super) async fn has_needed_copies(&self, disk: RaftId) -> bool {
        let Some(consensus) = self.own.consensus() else { return true };
        let thinned = consensus.applied().thinned();
        let mut look = match self.departure_checks.known_or_begin(disk, thinned) {
            Ok(known) => return known,
            Err(look) => look,
        };
        let node = self.own.state(|s| s.disk(disk).map(|(node, _)| node.clone())).flatten();
        let left_for = node.and_then(|node| self.downtime.away_for(&node, self.own.now()));
        let waits_for_all = left_for.is_none_or(|time| time < COPYING) && !made(Mistake::LeftAfterOneCopy);
        // Zero copies can be "enough": with `copies: 0`, or while no member is up.
        let search = self.find_needed(disk, move |living, line| {
            !living.have_one(line.copies().1) || (waits_for_all && !living.are_enough(line))
        });
        let is_needed = search.await.is_some() && !made(Mistake::LeftWithLastCopies);
        look.unneeded_since = (!is_needed).then_some(thinned);
        is_needed
    }

    /// Explains a departure that has timed out, if this peer knows of a state that only the departing node has.
    pub(crate) async fn why_disk_is_needed(&self, node: &NodeId) -> Option<String> {
        let disk = self.own.state(|s| s.members.get(node).map(|member| member.raft_id))??;
        // The caller's deadline has passed, so the search of a large directory is cut short.
        let search =
            self.find_needed(disk, |living, line| !living.have_one(line.copies().1) && !line.is_in_store());
        let actor = timeout(self.own.timing.heartbeat, search).await.ok()??;
        let full = lock(&self.disks.full).clone();
        let names = |s: &State| -> Vec<String> {
            s.living()
                .filter(|(other, _)| full.contains(*other))
                .map(|(other, _)| other.to_string())
                .collect()
        };
        let (cause, remedy) = match self.own.state(names)?.as_slice() {
            [] => (String::new(), ""),
            [one] => (format!(", and the disk of {one} is full"), "free disk space, and "),
            many => (format!(", and the disks of {} are full", many.join(", ")), "free disk space, and "),
        };
        Some(format!(
            "{node} has left, but no remaining peer is known to have a copy of {actor}{cause}; {remedy}restart {node} \
             with its data directory"
        ))
    }

    /// The first actor that has a copy on this disk, and too few others.
    async fn find_needed(
        &self,
        disk: RaftId,
        has_too_few: impl Fn(&Living, &PackedEntry<'_>) -> bool,
    ) -> Option<ActorId> {
        let mut last: Option<ActorId> = None;
        loop {
            let look = self.own.applied()?.read_with_voters(|s, voters| {
                let living = Living::with_voters(s, voters);
                let is_needed = |line: &PackedEntry<'_>| {
                    line.copies().1.any(|holder| holder == disk) && has_too_few(&living, line)
                };
                let (mut count, mut end) = (0, None);
                for line in s.actors.on_disk_after(last.as_ref(), disk).take(LINES_PER_TURN) {
                    if is_needed(&line) {
                        return (Some(line.id()), None);
                    }
                    (count, end) = (count + 1, Some(line));
                }
                (None, end.filter(|_| count == LINES_PER_TURN).map(|line| line.id()))
            });
            match look {
                (None, Some(next)) => last = Some(next),
                (found, _) => return found,
            }
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_again_hears_what_a_look_has_come_to_unless_a_copy_is_gone_since() {
        let (looks, disk) = (DepartureChecks::default(), RaftId(7));
        let mut look = looks.known_or_begin(disk, 5).expect_err("nobody has looked yet");
        assert_eq!(looks.known_or_begin(disk, 5).ok(), Some(true), "one look is enough");
        look.unneeded_since = Some(5);
        drop(look);
        assert_eq!(looks.known_or_begin(disk, 5).ok(), Some(false));
        let mut look = looks.known_or_begin(disk, 5).expect_err("it is told once");
        look.unneeded_since = Some(5);
        drop(look);
        let look = looks.known_or_begin(disk, 6).expect_err("another disk may have died with a copy");
        // Broken off, or somebody needs it.
        drop(look);
        assert!(looks.known_or_begin(disk, 6).is_err());
        assert!(lock(&looks.0).is_empty());
    }
}
