//! How an actor is created.

use crate::actor::FailoverPolicy;
use crate::id::NodeId;

/// Selects the home node of a new actor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    /// On the peer that creates the actor. For a [`Client`](crate::Client), this is the peer that handles the request.
    Here,
    /// On the given node.
    On(NodeId),
    /// On a live node that hosts its kind, chosen by a hash of the actor's name, regardless of load. A large number of
    /// actors is spread roughly evenly, but a small number may not be. Use [`Placement::On`] to put exactly one actor
    /// on each node.
    Spread,
}

/// Options for creating an actor. A [`Placement`] converts into this type, so you can pass one directly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateOptions {
    /// Selects the actor's home node.
    pub placement: Placement,
    /// What happens to the actor while its home node is unavailable. `None` uses the kind's policy.
    pub down: Option<FailoverPolicy>,
}

impl From<Placement> for CreateOptions {
    fn from(placement: Placement) -> Self {
        Self { placement, down: None }
    }
}

impl Placement {
    /// Combines this placement with a failover policy, which overrides the kind's policy for this actor.
    pub fn down(self, down: FailoverPolicy) -> CreateOptions {
        CreateOptions { placement: self, down: Some(down) }
    }
}
