//! The categories of waits that have no time limit.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The category of a `Blocker`. Causes sort before their symptoms, except that `Checkpoint` is last.
// Released variants keep their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BlockerKind {
    /// The process cannot find, start or join a cluster, or too few machines have arrived to start the job.
    Startup,
    /// The process cannot reach a majority of the voters, or gets no lease.
    Majority,
    /// The savepoint location cannot be used.
    SavepointStore,
    /// A disk is full or does not respond.
    Disk,
    /// A member that is up cannot be reached, and no other peer can relay the connection.
    Link,
    /// No copy of an actor's state is available.
    LostActor,
    /// An actor does not run: it waits for a machine, cannot be restored, or has panicked too often.
    StalledActor,
    /// No process can run a stage's waiting tasks, or the stage waits for the verdict on a crashing task.
    Capacity,
    /// The program does not reach a step that the job needs, or blocks all threads of its runtime, or the job
    /// waits for the finalization of an upgrade.
    Program,
    /// The job waits only for tasks or actors that have shown no progress for unusually long, or a handler has not
    /// returned for ten minutes, or the savepoint with the job's result takes long. This kind also covers a
    /// postponed message, a full outbox, and a wait for a call of `job.finish`.
    SlowTask,
    /// A call keeps failing and is being retried, or tasks wait for a checkpoint of an actor that they have called.
    Call,
    /// An actor's checkpoints keep failing, so a failure would undo its changes since the last one.
    Checkpoint = 12,
    /// A category that only a later release knows.
    #[serde(other)]
    Other = 11,
}

/// Formats the name that JSON, metrics and the manual use, such as `lost_actor`.
impl fmt::Display for BlockerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
