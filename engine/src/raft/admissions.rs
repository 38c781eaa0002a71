//! Who was admitted on which disk, by the part of the log that is not applied yet.

use openraft::EntryPayload;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::id::{Incarnation, RaftId};
use crate::protocol::command::Command;
use crate::protocol::state::LastRun;
use crate::raft::types::LogEntry;
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// The admissions on a disk that was there before, by log index. Clones share them.
///
/// Who asks for votes must know them before they are applied: after a power cut nothing is, until somebody leads.
#[derive(Clone, Default)]
pub(super) struct Admissions(Arc<Mutex<VecMap<u64, (RaftId, u128)>>>);

impl Admissions {
    fn lock(&self) -> MutexGuard<'_, VecMap<u64, (RaftId, u128)>> {
        lock(&self.0)
    }

    /// The log has this entry now.
    pub(super) fn note(&self, entry: &LogEntry) {
        if let EntryPayload::Normal(proposal) = &entry.payload
            && let Command::Admit(admit) = &**proposal
            && let Some(disk) = admit.raft_id
        {
            self.lock().insert(entry.log_id.index, (disk, admit.nonce));
        }
    }

    /// The log ends before this index now.
    pub(super) fn truncate(&self, from: u64) {
        self.lock().retain(|index, _| *index < from);
    }

    /// The log begins after this index now.
    pub(super) fn purge(&self, to: u64) {
        self.lock().retain(|index, _| *index > to);
    }

    /// The newest one on a disk, after what was applied: that one may have been refused.
    pub(super) fn newest_on(&self, disk: RaftId, applied: u64) -> Option<LastRun> {
        let all = self.lock();
        let mut tail = all.iter().rev().take_while(|(index, _)| **index > applied);
        let (index, (_, nonce)) = tail.find(|(_, (on, _))| *on == disk)?;
        Some(LastRun { incarnation: Incarnation(*index), nonce: *nonce })
    }
}
