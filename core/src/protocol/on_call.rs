//! Actors that come into being because somebody calls them.
//!
//! All who call one at the same time ask for the same creation. So they have one nonce in common, where `create` draws
//! one. A kind may say that a name whose actor was stopped gets no other one by being called. Who applies the log knows
//! no kinds, so nonces say that, too: the first half of such a nonce is `ONCE`. No other one begins like that,
//! because those are drawn by chance.
//!
//! Such a name leaves a tombstone. A tombstone stays when a user creates the actor again: it has no effect while the
//! actor exists, and is still needed if the creation fails.

use crate::id::ActorId;
use crate::protocol::command::{CommandRefused, Create};
use crate::protocol::constants::{MAX_DIRECTORY_BYTES, hash_of};
use crate::protocol::level::Level;
use crate::protocol::state::{ActorRecord, State};

const ONCE: u128 = 0x6f6e_6365_5f6f_6e6c << 64;
const CALLED: u128 = 1;
/// What a name takes that stays without an actor, in bytes: more than most.
const ENDED_BYTES: usize = 256;
/// Tombstones in one generation. Two generations are kept, so at least this many of the newest tombstones are
/// remembered. This is a rule of the log: changing it requires a new level.
pub(super) const TOMBSTONES_PER_GENERATION: usize = 1_000_000;

/// The nonce of whoever creates an actor by hand, if its kind is one of those that are called into being once.
pub fn once(nonce: u128) -> u128 {
    ONCE | (nonce & u128::from(u64::MAX))
}

/// Whether two nonces are of one creation, whatever its kind has made of them.
pub fn is_same(one: u128, other: u128) -> bool {
    one as u64 == other as u64
}

/// The nonce of all who call an actor into being.
pub fn called(is_once: bool) -> u128 {
    if is_once { once(CALLED) } else { CALLED }
}

/// The tombstone of a name. With two full generations, a new name matches one by accident once in 10^13 times.
pub(super) fn tombstone(id: &ActorId) -> u64 {
    hash_of([id.kind(), id.key()])
}

impl State {
    /// Whether no more actors may be created.
    pub(super) fn is_directory_full(&self) -> bool {
        let ended = self.extension.ended.len().saturating_mul(ENDED_BYTES);
        self.actors.bytes().saturating_add(ended) >= MAX_DIRECTORY_BYTES
    }

    /// Whether an actor may come into being, as far as the end of an earlier one says.
    pub(super) fn may_begin(&mut self, Create { actor, nonce, .. }: &Create) -> Result<(), CommandRefused> {
        if *nonce == once(CALLED) && self.has_tombstone(actor) {
            return Err(CommandRefused::NoSuchActor);
        }
        // From level 3 on, this set is empty.
        self.extension.ended.remove(actor);
        Ok(())
    }

    /// An actor is to end. `is_from_outside` says that its host did not request this.
    pub(super) fn note_end(&mut self, id: &ActorId, actor: &ActorRecord, is_from_outside: bool) {
        let has_existed = actor.checkpoint.is_some() && actor.nonce == once(actor.nonce);
        if self.extension.level >= Level::GUARANTEES {
            // A user's stop also counts while a call is still creating the actor. A failed creation does not.
            if has_existed || (is_from_outside && actor.nonce == once(CALLED)) {
                self.add_tombstone(tombstone(id));
            }
        } else if has_existed {
            self.extension.ended.insert(id.clone());
        }
    }

    fn has_tombstone(&self, id: &ActorId) -> bool {
        let hash = tombstone(id);
        self.extension.ended.contains(id) || self.extension.tombstones.iter().any(|set| set.contains(&hash))
    }

    fn add_tombstone(&mut self, hash: u64) {
        let [older, newer] = &mut self.extension.tombstones;
        newer.insert(hash);
        if newer.len() >= TOMBSTONES_PER_GENERATION {
            *older = std::mem::take(newer);
        }
    }

    /// Called when the level has been raised. At level 3, the existing tombstones become the older generation.
    pub(super) fn convert_tombstones(&mut self) {
        if self.extension.level == Level::GUARANTEES {
            let [older, _] = &mut self.extension.tombstones;
            older.extend(std::mem::take(&mut self.extension.ended).iter().map(tombstone));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::apply::{At, Changes};
    use crate::protocol::command::Command;
    use std::collections::BTreeSet;

    #[test]
    fn tombstones_survive_the_upgrade_and_expire_after_a_generation_of_newer_ones() {
        let actor = ActorId::new("player", "ann").unwrap();
        let call = Create { actor: actor.clone(), nonce: called(true), stand_in_ms: None };
        let mut state = State::default();
        state.extension.level = Level::SPENT_NONCES;
        state.extension.ended.insert(actor);
        let raise = Command::Raise { to: Level::GUARANTEES };
        state.apply(At { index: 1, term: 1 }, &raise, &mut Changes::default());
        assert!(state.extension.ended.is_empty(), "they no longer count towards the directory's size");

        assert_eq!(state.may_begin(&Create { nonce: once(7), ..call.clone() }), Ok(()));
        state.extension.tombstones[1] = (2..TOMBSTONES_PER_GENERATION as u64).collect();
        state.add_tombstone(1);
        assert_eq!(state.may_begin(&call), Err(CommandRefused::NoSuchActor));
        state.add_tombstone(0);
        assert_eq!(state.may_begin(&call), Ok(()));
        assert_eq!(state.extension.tombstones.each_ref().map(BTreeSet::len), [TOMBSTONES_PER_GENERATION, 0]);
    }
}
