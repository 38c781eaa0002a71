//! What most walks over all actors ask of each line, beside that of the others in memory. Of a million actors a machine
//! that comes or goes concerns some: only their lines are brought from all over the memory then.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::id::{Incarnation, RaftId};
use crate::protocol::disk_set::Disks;
use crate::protocol::state::ActorRecord;

/// No log has as many entries.
const NOBODY: u64 = u64::MAX;

/// The host of an actor, and who may be its home and its holders: where they are not, nobody needs to look.
#[derive(Debug, Clone, Copy)]
pub(super) struct Summary {
    host: u64,
    home: u32,
    holders: Holders,
}

/// A bit for each of some disks, which others may have, too.
#[derive(Debug, Clone, Copy)]
pub(super) struct Holders(u32);

/// A node id, as short as summaries have it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShortNodeId(u32);

impl ShortNodeId {
    pub(super) fn of(node: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        node.hash(&mut hasher);
        Self(hasher.finish() as u32)
    }
}

impl Holders {
    pub(super) fn of(disks: impl Iterator<Item = RaftId>) -> Self {
        // Ids are log indices, and so all kinds of numbers: each of their bits counts.
        let bit = |disk: RaftId| disk.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - 5);
        Self(disks.fold(0, |all, disk| all | 1 << bit(disk)))
    }
}

impl Summary {
    pub(super) fn of(actor: &ActorRecord) -> Self {
        Self {
            host: actor.host.map_or(NOBODY, |host| host.0),
            home: ShortNodeId::of(actor.home.as_str()).0,
            holders: actor.checkpoint.as_ref().map_or(Holders(0), |(_, c)| Holders::of(c.holders.iter())),
        }
    }

    /// The same with other holders.
    pub(super) fn saved(self, holders: &Disks) -> Self {
        Self { holders: Holders::of(holders.iter()), ..self }
    }

    pub(super) fn host(&self) -> Option<Incarnation> {
        (self.host != NOBODY).then_some(Incarnation(self.host))
    }

    pub(super) fn may_live_at(&self, home: ShortNodeId) -> bool {
        self.home == home.0
    }

    /// Whether one of some disks may be among its holders.
    pub(super) fn may_be_on(&self, disks: Holders) -> bool {
        self.holders.0 & disks.0 != 0
    }
}
