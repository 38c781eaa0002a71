//! What a process waits for, when the wait has no time limit.

use serde::{Deserialize, Serialize};
use standin_core::report::{BlockerKind, write_seconds};
use std::fmt;

use crate::id::NodeId;
use crate::util::text::escape;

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
