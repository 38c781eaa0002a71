//! Methods that only the engine may call. They are in traits, because an inherent method would be public API.

use super::{ActorId, ActorName, NodeId};

/// Constructors of [`NodeId`] that are not part of the public API.
pub trait NodeIdExt: Sized {
    /// One that was checked before.
    fn of(name: &str) -> Self;

    /// The id under which a process asks the cluster for its real one.
    fn provisional(random: u64) -> Self {
        Self::of(&format!("unnamed-{random:016x}"))
    }
}

impl NodeIdExt for NodeId {
    fn of(name: &str) -> Self {
        Self(name.into())
    }
}

/// Methods of [`ActorId`] that are not part of the public API.
pub trait ActorIdExt {
    /// Borrows the kind and the key.
    fn name(&self) -> ActorName<'_>;
}

impl ActorIdExt for ActorId {
    #[inline]
    fn name(&self) -> ActorName<'_> {
        let (kind, key) = self.both.split_at(self.kind_bytes.into());
        ActorName { kind, key }
    }
}
