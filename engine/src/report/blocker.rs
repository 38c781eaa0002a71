//! What a process waits for, when the wait has no time limit.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// A wait that has lasted unusually long, and that may not end unless a person acts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Blocker {
    /// The category of the cause.
    pub kind: BlockerKind,
    /// The node id of the process that waits.
    pub node: NodeId,
    /// What is awaited, as a phrase to print after "waiting for".
    pub awaited: String,
    /// How long the wait has lasted, in milliseconds.
    pub waited_ms: u64,
    /// What a person can do, in complete sentences.
    pub advice: String,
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
    /// A stage waits only for tasks that have shown no progress for unusually long.
    SlowTask,
    /// A call keeps failing and is being retried.
    Call,
    /// A category that only a later release knows.
    #[serde(other)]
    Other,
}
