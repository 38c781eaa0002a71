//! Reports on the state of a cluster, as seen by one peer.
//!
//! The `standin` command, the live page and the metrics are built on these reports, and your own programs can use them
//! too. All types are plain data and are serialized with field names, so that different releases can read each other's
//! reports.

mod blocker;
mod headline;
mod phase;
mod savepoints;
mod slowness;
mod upgrade;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::Event;
use crate::id::{ActorId, Incarnation, NodeId};

pub use blocker::Blocker;
pub use phase::PhaseStatus;
pub use savepoints::SavepointReport;
pub(crate) use savepoints::{BRING_BACK, RecoveryPath};
pub use slowness::SlownessReport;
pub use standin_core::report::{
    ActorCounts, AttemptOutcome, AttemptReport, BlockerKind, DeathCost, JobReport, RunningTask, StageReport,
    TaskFailure, TaskReport,
};
pub use upgrade::{SoftwareReport, UpgradeReport};

/// The state of a cluster, as seen by one peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The cluster's name.
    pub cluster: String,
    /// The node id of the reporting peer.
    pub node: NodeId,
    /// The version of standin that the reporting peer runs.
    pub release: String,
    /// The membership phase of the reporting peer.
    pub phase: PhaseStatus,
    /// Whether the reporting peer holds its lease. If not, it cannot confirm that a majority is alive: the states of
    /// members and actors may be stale, [`Report::spare_machines`] is `None`, and every [`DeathCost::majority`] is set.
    pub holds_lease: bool,
    /// A description of the problem that prevents the reporting peer from working, if any, and how to fix it.
    #[serde(default)]
    pub obstacle: Option<String>,
    /// The waits that may not end unless a person acts, with causes before their symptoms. There is at most one of
    /// each kind. The waits of other members are included while the reporting peer holds its lease.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blockers: Vec<Blocker>,
    /// The current leader, if the reporting peer knows of one.
    pub leader: Option<NodeId>,
    /// The index of the last log entry that the reporting peer has applied.
    pub applied: u64,
    /// All members, including those that are down or have left.
    pub members: BTreeMap<NodeId, MemberReport>,
    /// Actor counts for the whole cluster.
    pub actors: ActorCounts,
    /// How many live members, in any combination, can fail simultaneously without the loss of an actor or of the
    /// majority. `None` if no majority is alive, or if the reporting peer holds no lease.
    pub spare_machines: Option<u32>,
    /// Metrics of the reporting peer's process. They differ from peer to peer.
    #[serde(default)]
    pub process: ProcessCounts,
    /// The progress of the cluster's job. Only reports served to clients or over HTTP include it. `None` if there is no
    /// job, or if [`Report::job_is_stale`] is true and the reporting peer has never seen the job's progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobReport>,
    /// Whether the job's current progress is unknown, because its scheduler did not answer within a second or the
    /// reporting peer holds no lease. [`Report::job`] is then the last progress that the peer has seen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub job_is_stale: bool,
    /// The age of [`Report::job`] in milliseconds, if it is stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_age_ms: Option<u64>,
    /// The progress of a rolling upgrade. `None` if the reporting peer has not joined, or runs a release that does not
    /// support rolling upgrades.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeReport>,
    /// The cluster's savepoints. `None` if the reporting peer has no location for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub savepoints: Option<SavepointReport>,
}

/// One member of a [`Report`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberReport {
    /// The address that other peers connect to.
    pub addr: SocketAddr,
    /// The member's current state.
    pub state: MemberState,
    /// Whether the member is a voter.
    pub votes: bool,
    /// The number of actors that run on the member.
    pub actors: u64,
    /// The impact if the member died now. For a member that is not up, the impact if neither it nor its disk returns.
    pub if_it_dies: DeathCost,
    /// How long the member has been silent, in milliseconds, as far as the reporting peer knows. `None` while it is up.
    #[serde(default)]
    pub silent_ms: Option<u64>,
    /// Whether the member's disk is too full to accept more checkpoint copies.
    #[serde(default)]
    pub disk_is_full: bool,
    /// The remaining validity of the member's certificate, in seconds, according to the reporting peer's clock. `None`
    /// if the reporting peer has never been connected to the member.
    #[serde(default)]
    pub certificate_left_s: Option<u64>,
    /// Live members that this member has been unable to connect to for at least five lease periods. Its reliable
    /// messages to them are relayed by other peers; its other calls to them fail.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cannot_reach: Vec<NodeId>,
    /// Why this member is impaired although it is up, as a phrase to print after its node id: its actor threads
    /// are blocked, it cannot restore an actor, the leader cannot reach it, it keeps losing its lease, or it is much
    /// slower than the others. It is also set for a member that is down because of its round trips. If many members
    /// are impaired, this field is set for only some of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The member's release and program. `None` if the reporting peer's release does not support rolling upgrades.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub software: Option<SoftwareReport>,
    /// The member's current process. `None` if the reporting peer runs 0.1.2 or an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<Incarnation>,
    /// The member's delays, if its disk, process or network link is slow. If many members are slow, this field is set
    /// for only the 16 slowest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slowness: Option<SlownessReport>,
    /// The name by which the user knows its machine, if `standin run` has started the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

/// The label of a member that has [`MemberReport::host`].
#[cfg(feature = "peer")]
pub(crate) const HOST_LABEL: &str = "standin.host";

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemberState {
    /// The member is up and can run actors.
    Up,
    /// The member is up, and its actors are moving to other members.
    Draining,
    /// The member's lease has expired, because the leader received no heartbeats from it.
    Down,
    /// The member has left gracefully.
    Left,
}

/// Counters and gauges of one peer's process. The counters start at zero when the peer starts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProcessCounts {
    /// The metrics of each actor kind that the peer can host, by kind name.
    pub kinds: BTreeMap<String, KindCounts>,
    /// The commit latency of the log entries that the peer proposed.
    pub commits: Durations,
    /// The time from an actor's assignment to this peer until the actor was running. It covers actors that the peer
    /// restored from its own disk or took over from another process.
    pub restores: Durations,
    /// The number of connections between peers, by outcome: `accepted`, `dialed`, or the reason for a refusal.
    pub connections: BTreeMap<String, u64>,
}

/// The metrics of one actor kind in one process. Counters never decrease while the process runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct KindCounts {
    /// The number of actors that currently run in the process.
    pub actors: u64,
    /// The total number of messages that the actors have received.
    pub messages: u64,
    /// The total number of handler panics.
    pub panics: u64,
    /// The total number of checkpoints that have become durable.
    pub checkpoints: u64,
    /// The total size of the states in those checkpoints, in bytes.
    pub checkpoint_bytes: u64,
    /// The age of the oldest change that no checkpoint contains yet, in milliseconds. It is always 0 for kinds that are
    /// not checkpointed periodically.
    pub unsaved_ms: u64,
    /// The number of queued messages in the fullest mailbox.
    pub fullest_mailbox: u64,
    /// The capacity of each mailbox, in messages, or 0 while no actor of this kind is running.
    pub mailbox_room: u64,
}

/// A histogram of the durations of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Durations {
    /// The number of operations.
    pub count: u64,
    /// The sum of their durations, in microseconds.
    pub sum_us: u64,
    /// The buckets in ascending order, as pairs of an inclusive upper bound in microseconds and a count. The counts are
    /// not cumulative. The last bucket holds all durations above the previous bound.
    pub up_to_us: Vec<(u64, u64)>,
}

/// The status of one actor, as recorded in the actor directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActorReport {
    /// The actor's name.
    pub id: ActorId,
    /// The node that the actor belongs to.
    pub home: NodeId,
    /// The node that runs the actor, or `None` if no live node does.
    pub host: Option<NodeId>,
    /// The actor's current state.
    pub state: ActorState,
    /// The number of live machines that store the actor's newest checkpoint, including its host.
    pub copies: u32,
    /// Whether all copies of the actor's checkpoint are lost.
    pub lost: bool,
    /// The number of messages that the actor has received since it started on its current host. `None` unless it runs
    /// on the reporting peer.
    #[serde(default)]
    pub messages: Option<u64>,
    /// The number of messages in the actor's mailbox. `None` unless it runs on the reporting peer.
    #[serde(default)]
    pub mailbox: Option<u64>,
}

/// The lifecycle state of an actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ActorState {
    /// The actor is running, or about to start, on a live machine.
    Running,
    /// The actor's machine is down, and the actor has not failed over yet or is not allowed to.
    Waiting,
    /// The actor panicked too many times and is waiting to be [revived](crate::Peer::revive).
    Failed,
    /// All copies of the actor's checkpoint are lost.
    Lost,
}

/// An event in a peer's history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PastEvent {
    /// The event's sequence number on that peer, which increases by one with each event. A restarted process uses
    /// higher numbers than its predecessor on the same machine, unless the machine was rebooted.
    pub number: u64,
    /// The time since the peer observed the event, in milliseconds.
    pub age_ms: u64,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}
