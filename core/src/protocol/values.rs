//! Values: directory entries whose checkpoints are never activated.
//!
//! A value is created like an actor, and its first commit detaches it from its writer. It then has no host, and a home
//! that is no member, so no rule about placement applies to it. The rules about copies apply unchanged.
//!
//! The writer can commit further versions under the same epoch, until the value is sealed.

use crate::NodeIdExt;
use crate::id::{ActorId, Epoch, NodeId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::Response;
use crate::protocol::level::Level;
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{ActorRecord, State};

/// The kind of values. Below [`Level::LARGE_DATA`], they are ordinary actors.
pub const VALUE_KIND: &str = "standin.value";
/// The home of all values. It is part of the stored format.
pub(crate) const VALUE_HOME: &str = "standin.values";

impl PackedEntry<'_> {
    pub fn is_value(&self) -> bool {
        self.host.is_none() && self.home == VALUE_HOME
    }
}

impl ActorRecord {
    pub fn is_value(&self) -> bool {
        self.host.is_none() && self.home.as_str() == VALUE_HOME
    }
}

impl State {
    pub fn keeps_values_on_disk(&self) -> bool {
        self.extension.level >= Level::LARGE_DATA
    }

    /// Detaches an entry that has a checkpoint from its host, if it is of the kind of values.
    pub(super) fn detach_value(&mut self, id: &ActorId, changes: &mut Changes) {
        if id.kind() != VALUE_KIND || !self.keeps_values_on_disk() {
            return;
        }
        let attached = self.actors.get(id).filter(|value| !value.is_unborn() && !value.is_value());
        let Some(value) = attached else { return };
        if value.stopping {
            self.actors.remove(id);
        } else {
            let (home, failed, by_hand) = (NodeId::of(VALUE_HOME), false, false);
            self.actors
                .insert(id, &ActorRecord { home, host: None, stand_in_ms: None, failed, by_hand, ..value });
        }
        self.extension.declined.remove(id);
        changes.actors.insert(id.clone());
    }

    /// Detaches the values that were stored at lower levels.
    pub(super) fn convert_values(&mut self, changes: &mut Changes) {
        if self.extension.level != Level::LARGE_DATA {
            return;
        }
        let values = self.actors.iter().filter(|line| line.name.kind == VALUE_KIND);
        for id in Vec::from_iter(values.map(|line| line.id())) {
            self.detach_value(&id, changes);
            // The copy on the former host no longer counts separately.
            changes.thinned = true;
        }
    }

    /// See [`Command::DeleteValues`](super::command::Command::DeleteValues).
    pub(super) fn delete_values(&mut self, values: &[ActorId], changes: &mut Changes) -> Response {
        let exists = |id: &&ActorId| id.kind() == VALUE_KIND && self.actors.contains(id);
        self.remove_actors(values.iter().filter(exists).cloned().collect(), changes);
        Response::Done
    }

    /// See [`Command::SealValue`](super::command::Command::SealValue).
    pub(super) fn seal_value(&mut self, at: At, id: &ActorId, changes: &mut Changes) -> Response {
        if self.actors.line(id).is_some_and(|line| line.is_value()) {
            self.actors.update(id, |value| value.epoch = Epoch(at.index));
            changes.actors.insert(id.clone());
        }
        Response::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Incarnation, RaftId};
    use crate::protocol::command::{Checkpoint, Command, CommandRefused, Commit, Create};
    use crate::protocol::state::{Member, Standing};

    const WRITER: Incarnation = Incarnation(1);

    /// One member, which has reserved a value under epoch 2.
    fn reserved(level: Level) -> (State, ActorId) {
        let (mut state, value) = (State::default(), ActorId::new(VALUE_KIND, "a#0").unwrap());
        let (kinds, labels, addr) =
            ([VALUE_KIND.to_owned()].into(), Default::default(), ([127, 0, 0, 1], 1).into());
        let (incarnation, raft_id, standing) = (WRITER, RaftId(1), Standing::Up);
        state.members.insert(
            NodeId::of("a"),
            Member { incarnation, raft_id, addr, standing, kinds, labels, nonce: 0, silent_ms: 0 },
        );
        state.extension.level = level;
        let items = vec![Create { actor: value.clone(), nonce: 7, stand_in_ms: Some(0) }];
        apply(&mut state, 2, Command::Create { by: WRITER, items });
        (state, value)
    }

    fn apply(state: &mut State, index: u64, command: Command) -> Response {
        state.apply(At { index, term: 1 }, &command, &mut Changes::default())
    }

    fn commit(state: &mut State, value: &ActorId, seq: u64) -> Result<Epoch, CommandRefused> {
        let checkpoint =
            Checkpoint { seq, digest: [seq as u8; 32], length: 1, copies: 0, holders: [RaftId(1)].into() };
        let items = vec![Commit { actor: value.clone(), epoch: Epoch(2), checkpoint, required: 0 }];
        let Response::Items(answers) = apply(state, 10 + seq, Command::Commit { by: WRITER, items }) else {
            panic!()
        };
        answers[0]
    }

    #[test]
    fn a_writer_commits_versions_until_its_value_is_sealed_or_deleted() {
        let (mut state, value) = reserved(Level::LARGE_DATA);
        assert_eq!([1, 1, 2].map(|seq| commit(&mut state, &value, seq)), [Ok(Epoch(2)); 3]);
        assert!(state.actors.get(&value).unwrap().is_value());
        apply(&mut state, 20, Command::SealValue { value: value.clone() });
        assert_eq!(commit(&mut state, &value, 30), Err(CommandRefused::StaleEpoch));
        assert_eq!(state.actors.get(&value).unwrap().checkpoint.unwrap().1.seq, 2);
        apply(&mut state, 50, Command::DeleteValues { values: vec![value.clone()] });
        assert_eq!(commit(&mut state, &value, 60), Err(CommandRefused::NoSuchActor));
    }

    #[test]
    fn a_value_of_a_lower_level_keeps_its_host_until_the_level_is_raised() {
        let (mut state, value) = reserved(Level::PRECONDITIONS);
        commit(&mut state, &value, 0).unwrap();
        let before = state.actors.get(&value).unwrap();
        assert_eq!(before.host, Some(WRITER));
        apply(&mut state, 20, Command::Raise { to: Level::LARGE_DATA });
        let after = state.actors.get(&value).unwrap();
        assert!(after.is_value() && after.checkpoint == before.checkpoint);
    }
}
