//! Identifiers for clusters, nodes, incarnations, actors and activations.

#[doc(inline)]
pub use standin_core::id::{ActorId, ActorName, ClusterId, Epoch, Incarnation, InvalidName, NodeId, RaftId};

/// Whether this names a part of a job's value, and no actor.
#[cfg(feature = "peer")]
pub(crate) fn is_value(id: &ActorId) -> bool {
    id.kind() == standin_core::protocol::values::VALUE_KIND
}
