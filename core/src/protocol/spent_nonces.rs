//! Creations whose actors were stopped.
//!
//! A creation that gets no answer is asked for again elsewhere, under the same nonce. The first request may only be
//! held up, and reach the log after the actor was created and stopped. It must not bring that actor back.

use crate::protocol::constants::SPENT_NONCES;
use crate::protocol::level::Level;
use crate::protocol::on_call::{called, is_same};
use crate::protocol::state::State;

impl State {
    /// Whether this creation has had its actor. Nonces are known by the half that [`is_same`] goes by.
    pub fn is_spent(&self, nonce: u128) -> bool {
        self.extension.spent_nonces.iter().any(|some| some.contains(&(nonce as u64)))
    }

    /// The actor of this creation is to end.
    pub(super) fn spend(&mut self, nonce: u128) {
        // All who call an actor into being share one nonce.
        if self.extension.level < Level::SPENT_NONCES || is_same(nonce, called(false)) {
            return;
        }
        let [older, newer] = &mut self.extension.spent_nonces;
        newer.insert(nonce as u64);
        if newer.len() >= SPENT_NONCES {
            *older = std::mem::take(newer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_are_remembered_and_never_more_than_twice_as_many() {
        let mut state = State::default();
        state.extension.level = Level::SPENT_NONCES;
        let (first, kept) = (100, SPENT_NONCES as u128);
        for nonce in first..first + 3 * kept {
            state.spend(nonce);
            assert!(state.is_spent(first.max((nonce + 1).saturating_sub(kept))));
            assert!(!state.is_spent(nonce.saturating_sub(2 * kept)));
        }
    }
}
