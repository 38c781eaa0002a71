//! The versions that a cluster and its members use.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::id::NodeId;

/// The software that a member declared when its process joined.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SoftwareReport {
    /// The version of standin. `None` if the member last ran a release that did not declare it.
    pub release: Option<String>,
    /// The highest level (version of the log and wire formats) that the member supports.
    pub level: u64,
    /// The member's [program number](crate::Builder::program).
    pub program: u64,
}

/// The progress of a rolling upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct UpgradeReport {
    /// The level (version of the log and wire formats) that the cluster writes. A release that does not support it
    /// cannot join.
    pub level: u64,
    /// The program number that was last finalized, or 0. A program with a lower number cannot join.
    pub finalized_program: u64,
    /// The highest program number whose messages and timers are kept. After a rollback, it can be higher than that of
    /// every member.
    pub newest_program: u64,
    /// Whether the members run different versions, or a version that has not been
    /// [finalized](crate::Peer::finalize_upgrade).
    pub is_pending: bool,
    /// The members that prevent finalizing, each with the reason as a phrase to print after its node id.
    pub blockers: BTreeMap<NodeId, String>,
}
