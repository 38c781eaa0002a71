//! What was applied, for tests to compare and to judge.

use openraft::EntryPayload;
use std::collections::BTreeSet;

use crate::id::{ActorId, Epoch, Incarnation, RaftId};
use crate::protocol::command::Command;
use crate::protocol::copy_rules::MAJORITY;
use crate::protocol::state::State;
use crate::raft::codec::encode;
use crate::raft::types::LogEntry;

/// One applied entry.
pub(crate) struct AppliedEntry {
    pub(crate) index: u64,
    pub(crate) digest: [u8; 32],
    /// Actors of which it made a checkpoint count that is on fewer disks than it needed.
    pub(crate) thin: Vec<ActorId>,
    /// Who may have leases again because of it.
    pub(crate) up: Option<Incarnation>,
    /// Whether its command needs a level that the cluster had not reached.
    pub(crate) is_above_level: bool,
}

/// One entry that is about to be applied.
pub(super) struct NextEntry {
    index: u64,
    digest: [u8; 32],
    commits: Vec<WantedCheckpoint>,
    marked_up: Option<Incarnation>,
    is_above_level: bool,
}

/// A checkpoint that is to count.
struct WantedCheckpoint {
    actor: ActorId,
    number: (Epoch, u64),
    /// On how many disks beside this one.
    least: usize,
    own_disk: RaftId,
}

impl NextEntry {
    pub(super) fn new(entry: &LogEntry, before: &State, voters: &[BTreeSet<RaftId>]) -> Self {
        let digest = *blake3::hash(&encode(entry).unwrap_or_default()).as_bytes();
        let command = match &entry.payload {
            EntryPayload::Normal(proposal) => Some(&**proposal),
            _ => None,
        };
        let commits = command.map(|command| wanted(command, before, voters)).unwrap_or_default();
        let marked_up = match command {
            Some(Command::MarkUp { incarnation, .. }) => Some(*incarnation),
            _ => None,
        };
        let marked_up = marked_up.filter(|life| before.member_of(*life).is_some() && !before.is_up(*life));
        let is_above_level = command.and_then(Command::level) > Some(before.extension.level);
        Self { index: entry.log_id.index, digest, commits, marked_up, is_above_level }
    }

    pub(super) fn done(self, after: &State) -> AppliedEntry {
        let thin = self.commits.into_iter().filter(|c| c.is_thin(after)).map(|c| c.actor).collect();
        let up = self.marked_up.filter(|life| after.is_up(*life));
        AppliedEntry { index: self.index, digest: self.digest, thin, up, is_above_level: self.is_above_level }
    }
}

fn wanted(command: &Command, before: &State, voters: &[BTreeSet<RaftId>]) -> Vec<WantedCheckpoint> {
    let Command::Commit { by, items } = command else { return vec![] };
    let Some((_, host)) = before.member_of(*by) else { return vec![] };
    // The log of a sole voter is on one disk too.
    let is_sole_voter = voters.iter().flatten().all(|disk| *disk == host.raft_id);
    let elsewhere =
        |copies: u8| u8::from(!(before.is_alone(*by) || (is_sole_voter && copies == MAJORITY))).min(copies);
    let counts = |actor: &ActorId, number| {
        let line = before.actors.get(actor).and_then(|a| a.checkpoint);
        line.is_some_and(|(epoch, c)| (epoch, c.seq) == number)
    };
    let items = items.iter().map(|item| (item, (item.epoch, item.checkpoint.seq)));
    let new = items.filter(|(item, number)| !counts(&item.actor, *number));
    new.map(|(item, number)| WantedCheckpoint {
        actor: item.actor.clone(),
        number,
        least: usize::from(item.required.max(elsewhere(item.checkpoint.copies))),
        own_disk: host.raft_id,
    })
    .collect()
}

impl WantedCheckpoint {
    fn is_thin(&self, after: &State) -> bool {
        let line = after.actors.get(&self.actor).and_then(|a| a.checkpoint);
        line.is_some_and(|(epoch, c)| {
            let others = c.holders.iter().filter(|disk| *disk != self.own_disk).count();
            (epoch, c.seq) == self.number && others < self.least
        })
    }
}
