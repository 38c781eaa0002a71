//! The savepoints of a cluster, and how it can be recovered.

use serde::{Deserialize, Serialize};

/// The part of an [obstacle](super::Report::obstacle) by which a report recognizes a missing majority.
pub(crate) const BRING_BACK: &str = "; bring back ";

/// The savepoints of a cluster, as seen by one peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SavepointReport {
    /// The directory or URL where savepoints are kept.
    pub location: String,
    /// The interval between savepoints, in milliseconds.
    pub every_ms: u64,
    /// The delay before a lost cluster is recovered automatically, in milliseconds. `None` if only an operator can
    /// restore it.
    pub recover_after_ms: Option<u64>,
    /// The cluster's generation, which increases with each recovery. `None` until the first savepoint is complete,
    /// and until the reporting peer has read the location.
    pub generation: Option<u64>,
    /// The name of the newest savepoint, if there is one.
    pub newest: Option<String>,
    /// The age of the newest savepoint in milliseconds. A recovery would roll back this much work.
    pub age_ms: Option<u64>,
    /// The size of the newest savepoint in bytes.
    pub bytes: Option<u64>,
    /// Why savepoints fail, or why the reporting peer cannot reach their location.
    pub problem: Option<String>,
}

/// How a cluster gets back what is lost with its disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecoveryPath {
    Automatic { after_s: u64 },
    Restore,
    Rescue,
}

impl RecoveryPath {
    pub(crate) fn of(savepoints: Option<&SavepointReport>) -> Self {
        match savepoints.filter(|report| report.generation.is_some() || report.newest.is_some()) {
            Some(SavepointReport { recover_after_ms: Some(ms), .. }) => {
                Self::Automatic { after_s: ms.div_ceil(1000) }
            }
            Some(_) => Self::Restore,
            None => Self::Rescue,
        }
    }

    /// What to do if the missing voters cannot be brought back.
    pub(crate) fn without_majority(self) -> String {
        let action = match self {
            Self::Automatic { after_s } => {
                format!("start empty machines: after {after_s} s, they recover the cluster from its newest savepoint")
            }
            Self::Restore => {
                "stop all peers, run `standin savepoint restore latest --old-cluster-is-stopped`, and start them \
                 with empty data directories"
                    .to_owned()
            }
            Self::Rescue => "`standin rescue` can rebuild the cluster from the remaining disks".to_owned(),
        };
        format!("If the missing disks are lost, {action}.")
    }

    /// What to do about actors that have no copy left.
    pub(crate) fn with_lost_actors(self) -> String {
        match self {
            Self::Automatic { after_s } => {
                format!(
                    "If the newest savepoint contains the lost state, the cluster rolls back to it after {after_s} s; \
                     otherwise stop and recreate lost actors."
                )
            }
            Self::Restore => {
                "Stop and recreate lost actors, or roll the whole cluster back with `standin savepoint restore`."
                    .to_owned()
            }
            Self::Rescue => "There is no savepoint to return to: stop and recreate lost actors.".to_owned(),
        }
    }

    /// What to do if the machines with the only copies of some actors do not return.
    pub(crate) fn without_holders(self) -> Option<&'static str> {
        match self {
            Self::Automatic { .. } => Some(
                "If those copies are lost, start empty replacements: the cluster then rolls back to a savepoint.",
            ),
            Self::Restore => {
                Some("If those copies are lost, `standin savepoint restore` rolls the whole cluster back.")
            }
            Self::Rescue => None,
        }
    }
}
