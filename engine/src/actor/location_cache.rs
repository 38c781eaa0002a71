//! Where a reference found its actor, for its next message.
//!
//! The location is valid until a log entry invalidates it.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption, Guard};

use crate::actor::activation::ActivationState;
use crate::actor::lease_gate::Gate;
use crate::actor::mailbox::Mailbox;

/// An activation on a peer of this process. A reference that keeps it keeps the empty mailbox alive, nothing else.
pub(super) struct CachedLocation {
    pub(super) activation: Arc<ActivationState>,
    pub(super) door: Arc<Mailbox>,
}

impl CachedLocation {
    /// Whether it is on the peer whose gate that is, and has not ended.
    pub(super) fn is_of(&self, gate: &Arc<Gate>) -> bool {
        Arc::ptr_eq(&self.activation.gate, gate) && !self.activation.is_over()
    }
}

/// What whoever finds the way to other peers keeps of one.
type AnyRoute = Box<dyn Any + Send + Sync>;

/// What one reference and its clones remember; a hint only. One that was never called has no room for it.
#[derive(Clone, Default)]
pub(super) struct Memory(OnceLock<Arc<KnownLocations>>);

/// Most references find their actor at one place only: that is read without a word to other threads.
#[derive(Default)]
struct KnownLocations {
    first: OnceLock<CachedLocation>,
    newest: ArcSwapOption<CachedLocation>,
    far: OnceLock<ArcSwap<AnyRoute>>,
}

impl Memory {
    /// A clone with which it has all in common, also what either learns first.
    pub(super) fn share(&self) -> Self {
        Self(OnceLock::from(Arc::clone(self.0.get_or_init(Arc::default))))
    }

    /// Where it was found first, if it still runs there, on the peer whose gate that is.
    #[inline]
    pub(super) fn first(&self, gate: &Arc<Gate>) -> Option<&CachedLocation> {
        self.0.get()?.first.get().filter(|near| near.is_of(gate))
    }

    /// Where it was found last; see whether it [is of](CachedLocation::is_of) the right peer.
    pub(super) fn newest(&self) -> Option<Guard<Option<Arc<CachedLocation>>>> {
        self.0.get().map(|places| places.newest.load())
    }

    /// What was kept last of a way to another peer.
    #[inline]
    pub(super) fn far<T: Any, U>(&self, look: impl FnOnce(&T) -> Option<U>) -> Option<U> {
        self.0.get()?.far.get()?.load().downcast_ref().and_then(look)
    }

    pub(super) fn keep_far(&self, far: impl Any + Send + Sync) {
        let (places, far) = (self.0.get_or_init(Arc::default), Arc::new(Box::new(far) as AnyRoute));
        places.far.get_or_init(|| ArcSwap::new(Arc::clone(&far))).store(far);
    }

    pub(super) fn keep(&self, near: CachedLocation) {
        let places = self.0.get_or_init(Arc::default);
        if let Err(near) = places.first.set(near) {
            places.newest.store(Some(Arc::new(near)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_shares_a_memory_that_was_empty_learns_what_either_finds() {
        let (near, far) = (Memory::default(), |memory: &Memory| memory.far(|place: &u8| Some(*place)));
        let (shared, again) = (near.share(), near.share());
        shared.keep_far(7_u8);
        assert_eq!([&near, &shared, &again].map(far), [Some(7); 3]);
    }
}
