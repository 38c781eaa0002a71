//! Identifiers for clusters, nodes, incarnations, actors and activations.

#[doc(inline)]
pub use standin_core::id::{ActorId, ActorName, ClusterId, Epoch, Incarnation, InvalidName, NodeId, RaftId};
