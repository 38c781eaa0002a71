//! Connects the job layer to every new peer. This module is above both, so `peer` does not import `job`.

use crate::id::NodeId;
use crate::job;
use crate::peer::{Builder, Peer};

impl Peer {
    /// Returns a [`Builder`] for a peer with the given node id.
    pub fn builder(node: NodeId) -> Builder {
        // Any member can be asked for the status, including one that runs no job itself.
        Builder::new(node, job::progress_provider)
    }
}
