//! By which rules all peers apply the log.
//!
//! What an entry does is decided by every peer for itself, also long after it was written, and by programs of different
//! releases. So a command means for ever what it meant. Where it is to mean something else, that holds from an entry on
//! which says so ([`Command::Raise`](super::command::Command::Raise)), and not for those before it.
//!
//! - Level 0: as in c205d37.
//! - Level 1: members that have left do not count as possible holders of copies, and it is remembered what they ran;
//!   others run the actors of which home and host are gone; no new member's name differs from another's in letter case
//!   alone.
//! - Level 2: a creation whose actor was stopped is not carried out again.
//! - Level 3: a creation does not remove the tombstone of a stopped actor; tombstones are limited in number, and do not
//!   count towards the size of the directory. A checkpoint's `copies` of 254 means half of the voters; existing ones
//!   become 255.
//! - Level 4: a program number can be finalized, after which older programs are refused.
//! - Level 5: savepoints. With automatic recovery, a process that does not declare the cluster's settings is refused.
//! - Level 6: a failed creation is cancelled only while its actor has no checkpoint, and only the current activation
//!   can stop its own actor. A late report of a missing copy cannot remove the last holder.
//! - Level 7: a job's values have no host, and are read from disk. Savepoints share packs. A leader may
//!   compress the entries that it sends. A new eager actor numbers its messages separately for each receiver.
//! - Level 8: a member says whether it restarts, is drained or is suspended, and the actors of a drained member fail
//!   over. Copies are placed for planned voters too. A checkpoint with majority copies needs no second disk if its own
//!   is the only voter, and is refused while more than half of the voters are down. The lease can be doubled, and
//!   failover avoids the members that are marked as outliers. The state has the launcher's current run.
//!   Surplus copies of values are trimmed. A restored cluster takes savepoints while it downloads its checkpoints.

use serde::{Deserialize, Serialize};

use crate::RELEASE;

/// A level that this program knows: a later one is not read, and so neither is the log behind it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u64")]
pub struct Level(u64);

impl Level {
    /// The first one with members that can be forgotten.
    pub const DEPARTURES: Self = Self(1);
    /// The first one that remembers creations whose actors were stopped.
    pub const SPENT_NONCES: Self = Self(2);
    /// The first one with a bounded number of tombstones.
    pub const GUARANTEES: Self = Self(3);
    /// The oldest level at which different releases can form one cluster. A leader raises lower ones without being
    /// asked, because releases that know no more than those speak another wire protocol.
    pub const BASELINE: Self = Self::GUARANTEES;
    /// The first one at which the upgrade of a program can be finalized.
    pub const PROGRAMS: Self = Self(4);
    /// The first one with savepoints.
    pub const SAVEPOINTS: Self = Self(5);
    /// The first one at which the state machine checks the preconditions of all stops.
    pub const PRECONDITIONS: Self = Self(6);
    /// The first one at which values stay on disk, and savepoints are incremental.
    pub const LARGE_DATA: Self = Self(7);
    /// The first one at which a restarting member keeps its vote, and copies precede a change of voters.
    pub const MAJORITIES: Self = Self(8);
    /// The highest that this program knows.
    pub const NEWEST: Self = Self::MAJORITIES;

    pub fn number(self) -> u64 {
        self.0
    }

    /// The one above it, if this program knows that.
    pub fn next(self) -> Option<Self> {
        (self < Self::NEWEST).then_some(Self(self.0 + 1))
    }
}

impl TryFrom<u64> for Level {
    type Error = String;

    fn try_from(level: u64) -> Result<Self, String> {
        let newest = Self::NEWEST.0;
        if level > newest {
            return Err(format!(
                "this cluster uses level {level}, but this program supports only up to {newest} (standin \
                 {RELEASE}): upgrade to a later release"
            ));
        }
        Ok(Self(level))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_that_this_program_does_not_know_is_not_read() {
        let read = |level: u64| crate::msgpack::from_slice::<Level>(&rmp_serde::to_vec(&level).unwrap());
        assert_eq!(read(8).unwrap(), Level::NEWEST);
        let why = read(9).unwrap_err().to_string();
        assert!(why.contains("uses level 9, but this program supports only up to 8"), "{why}");
        assert!(why.contains(&format!("(standin {RELEASE})")), "{why}");
        assert_eq!(Level::default().next(), Some(Level::DEPARTURES));
        assert_eq!(Level::NEWEST.next(), None);
    }
}
