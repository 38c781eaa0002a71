//! Identifiers for clusters, nodes, incarnations, actors and activations.

#[doc(inline)]
pub use standin_core::id::{ActorId, ActorName, ClusterId, Epoch, Incarnation, InvalidName, NodeId, RaftId};

/// Whether this names a part of a job's value, and no actor.
#[cfg(feature = "peer")]
pub(crate) fn is_value(id: &ActorId) -> bool {
    id.kind() == standin_core::protocol::values::VALUE_KIND
}

/// Whether this is a part of a job's own records, as opposed to the data of its tasks or to a user's actor. A job must
/// save those before it can delete anything.
#[cfg(feature = "peer")]
pub(crate) fn is_job_record(id: &ActorId) -> bool {
    // The name of an attempt's value starts with its process, its grant and its task.
    let name = id.key().rsplit('/').next().unwrap_or_default();
    let is_of_attempt = name.split('-').take_while(|field| field.parse::<u64>().is_ok()).count() >= 3;
    match id.kind() {
        "standin.scheduler" | "standin.ending" => true,
        _ => is_value(id) && !is_of_attempt && !name.starts_with("result-"),
    }
}
