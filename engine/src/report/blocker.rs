//! What a process waits for, when the wait has no time limit.

use serde::{Deserialize, Serialize};
use std::fmt;

use crate::id::NodeId;
use crate::report::job::write_seconds;
use crate::text::escape;

/// A wait that has lasted unusually long, and that may not end unless a person acts.
// Heartbeats carry the fields by position, so a new field needs a separate type for them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Blocker {
    /// The category of the cause.
    pub kind: BlockerKind,
    /// The node id of the process that waits.
    pub node: NodeId,
    /// The number of other processes that wait for the same thing.
    pub other_nodes: u32,
    /// What is awaited, as a phrase to print after "waiting for".
    pub awaited: String,
    /// How long the wait has lasted, in milliseconds.
    pub waited_ms: u64,
    /// What a person can do, in complete sentences.
    pub advice: String,
}

/// Formats the blocker on one line: `node-1 has waited 2m 5s for a majority of the voters. Restart node-2.`
impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.other_nodes {
            0 => write!(f, "{} has waited ", self.node)?,
            1 => write!(f, "{} and 1 other have waited ", self.node)?,
            others => write!(f, "{} and {others} others have waited ", self.node)?,
        }
        write_seconds(f, self.waited_ms / 1000)?;
        write!(f, " for {}. {}", escape(self.awaited.trim_end_matches('.')), escape(&self.advice))
    }
}

/// The category of a [`Blocker`]. Causes sort before their symptoms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BlockerKind {
    /// The process cannot find, start or join a cluster, or too few machines have arrived to start the job.
    Startup,
    /// The process cannot reach a majority of the voters.
    Majority,
    /// The savepoint location cannot be used.
    SavepointStore,
    /// A disk is full or does not respond.
    Disk,
    /// A member that is up cannot be reached.
    Link,
    /// No copy of an actor's state is available.
    LostActor,
    /// An actor does not run: it waits for a machine, cannot be restored, or has panicked too often.
    StalledActor,
    /// No process can run a stage's waiting tasks.
    Capacity,
    /// The program does not reach a step that the job needs, or blocks all threads of its runtime.
    Program,
    /// The job waits only for tasks or actors that have shown no progress for unusually long, or a handler has not
    /// returned for ten minutes, or the savepoint with the job's result takes long.
    SlowTask,
    /// A call keeps failing and is being retried.
    Call,
    /// A category that only a later release knows.
    #[serde(other)]
    Other,
}

/// Formats the name that JSON, metrics and the manual use, such as `lost_actor`.
impl fmt::Display for BlockerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
