//! What is slow about a member.

use serde::{Deserialize, Serialize};

/// The delays that a slow member has measured repeatedly during about the last 30 seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SlownessReport {
    /// What is slow, such as "its disk takes 2.0 s to sync".
    pub summary: String,
    /// Whether it is much slower than at least half of the others, so that it neither leads nor schedules tasks.
    pub is_outlier: bool,
    /// How long its disk takes to sync, in milliseconds. The resolution is one heartbeat interval.
    pub sync_ms: u64,
    /// For how long its process is paused or gets no CPU at a time, in milliseconds.
    pub pause_ms: u64,
    /// Its round-trip time to other members, in milliseconds.
    pub round_trip_ms: u64,
    /// The share of the last seconds that it ran without a lease, in percent.
    pub without_lease_percent: u8,
}

#[cfg(feature = "peer")]
impl SlownessReport {
    pub(crate) fn of(member: &crate::protocol::delays::SlowMember, heartbeat: std::time::Duration) -> Self {
        let delays = &member.delays;
        Self {
            summary: delays.describe(heartbeat),
            is_outlier: member.is_outlier,
            sync_ms: delays.sync_ms,
            pause_ms: delays.stall_ms,
            round_trip_ms: delays.link_ms,
            without_lease_percent: delays.unleased_percent,
        }
    }
}
