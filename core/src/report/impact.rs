//! The state of a cluster's actors, and what the loss of machines would do to them.

use crate::util::is_default;
use serde::{Deserialize, Serialize};

/// The impact of a failure of some machines, assuming that neither they nor their disks ever return.
///
/// Use [`DeathCost::if_restarted`] for machines that return with their disks, as they do after a restart or an update.
/// No actor is lost in that case.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DeathCost {
    /// Whether the cluster loses its majority. Until enough machines return, nothing can be committed and the actors on
    /// all other machines pause too. The counts below do not include those actors. This field is also set if the
    /// reporting peer holds no lease, and so cannot confirm a majority.
    pub majority: bool,
    /// The number of actors that would have no copy left on a live machine. Copies on machines that are already down
    /// are not counted, because those machines may never return.
    pub lost: u64,
    /// The number of actors that would be unavailable until one of the machines is replaced.
    pub waiting: u64,
    /// The number of actors that would fail over to other machines.
    pub moving: u64,
    /// The longest failover delay among those actors, in milliseconds, as set by their policies. It does not include
    /// the time to detect the failure, which is about one second by default.
    pub moved_after_ms: u64,
}

impl DeathCost {
    /// Returns whether an actor would be lost permanently or the cluster would lose its majority.
    pub fn is_forbidding(&self) -> bool {
        self.majority || self.lost > 0
    }

    /// Returns the impact of a temporary outage, after which the machines return with their disks.
    ///
    /// Actors that would otherwise be lost are counted as waiting. The machines' votes are still missing during the
    /// outage.
    #[must_use]
    pub fn if_restarted(self) -> Self {
        Self { lost: 0, waiting: self.waiting + self.lost, ..self }
    }
}

/// The number of actors in each state. Every actor is running, waiting, failed or lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ActorCounts {
    /// All actors that have been created and not stopped.
    pub all: u64,
    /// Actors that are running, or about to start, on a live machine.
    pub running: u64,
    /// Actors whose machine is down and that have not failed over yet, or are not allowed to.
    pub waiting: u64,
    /// Actors that panicked too many times and are waiting to be revived (`Peer::revive`).
    pub failed: u64,
    /// Actors whose checkpoint has no remaining copy.
    pub lost: u64,
    /// Actors that have fewer copies than their policy requires. The requirement is capped at the number of copies that
    /// the live machines can store.
    pub short_of_copies: u64,
    /// Waiting actors that a live peer failed to restore, because its program cannot read their stored state or has not
    /// registered their kind.
    #[serde(skip_serializing_if = "is_default")]
    pub unreadable: u64,
    /// Waiting actors whose checkpoints have yet to be downloaded from the savepoint, after a recovery.
    #[serde(skip_serializing_if = "is_default")]
    pub downloading: u64,
}

impl ActorCounts {
    /// Returns the number of waiting actors that need a machine, and not another program or a download.
    pub fn waiting_for_machines(&self) -> u64 {
        self.waiting.saturating_sub(self.unreadable).saturating_sub(self.downloading)
    }
}
