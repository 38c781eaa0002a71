//! Sessions of clients outside of any actor.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use crate::id::Incarnation;
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{CommandRefused, Response};
use crate::protocol::constants::MAX_CLIENT_SESSIONS;
use crate::protocol::state::{SessionExtension, SessionRecord, Standing, State};

/// All sessions by their numbers. One that was opened with a nonce is found without a look at the others: there are
/// thousands of them, and servers open one for each request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ClientSessions {
    by_number: BTreeMap<u64, SessionRecord>,
    by_nonce: BTreeSet<(u128, u64)>,
}

impl Deref for ClientSessions {
    type Target = BTreeMap<u64, SessionRecord>;

    fn deref(&self) -> &Self::Target {
        &self.by_number
    }
}

impl From<BTreeMap<u64, SessionRecord>> for ClientSessions {
    fn from(by_number: BTreeMap<u64, SessionRecord>) -> Self {
        let by_nonce = by_number.iter().map(|(number, session)| (session.nonce, *number)).collect();
        Self { by_number, by_nonce }
    }
}

impl ClientSessions {
    /// The first session with a nonce.
    fn with_nonce(&self, nonce: u128) -> Option<u64> {
        self.by_nonce.range((nonce, 0)..=(nonce, u64::MAX)).next().map(|(_, number)| *number)
    }

    fn insert(&mut self, number: u64, session: SessionRecord) {
        self.remove(number);
        self.by_nonce.insert((session.nonce, number));
        self.by_number.insert(number, session);
    }

    fn remove(&mut self, number: u64) -> bool {
        let Some(session) = self.by_number.remove(&number) else { return false };
        self.by_nonce.remove(&(session.nonce, number));
        true
    }

    /// Writes them as a map of sessions by their numbers.
    pub(super) fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.by_number.serialize(to)
    }

    pub(super) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(from).map(Self::from)
    }
}

impl State {
    /// See [`Command::OpenSession`](super::command::Command::OpenSession).
    pub(super) fn open_session(
        &mut self,
        at: At,
        by: Incarnation,
        nonce: u128,
        resume: Option<u64>,
    ) -> Result<Response, CommandRefused> {
        self.may_have_sessions(by)?;
        let again = self.sessions.with_nonce(nonce);
        let number = match (again, resume) {
            (Some(number), _) => number,
            (None, Some(number)) if !self.sessions.contains_key(&number) => {
                return Err(CommandRefused::NoSuchSession);
            }
            (None, Some(number)) => number,
            (None, None) if self.sessions.len() >= MAX_CLIENT_SESSIONS => {
                return Err(CommandRefused::TooManySessions);
            }
            (None, None) => at.index,
        };
        let extension = self.sessions.get(&number).map(|s| s.extension.clone()).unwrap_or_default();
        self.sessions.insert(number, SessionRecord { by, nonce, extension });
        Ok(Response::Session(number))
    }

    /// See [`Command::ResumeSession`](super::command::Command::ResumeSession).
    pub(super) fn resume_session(
        &mut self,
        at: At,
        by: Incarnation,
        nonce: u128,
        (number, generation): (u64, u64),
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        self.may_have_sessions(by)?;
        let session = self.sessions.get(&number).ok_or(CommandRefused::NoSuchSession)?;
        if session.nonce == nonce {
            return Ok(Response::Session(session.extension.generation));
        }
        // Proposed again, it must not take the session back from who has taken it over since.
        if session.extension.generation != generation {
            return Err(CommandRefused::SessionTaken);
        }
        let extension = SessionExtension { generation: at.index };
        self.sessions.insert(number, SessionRecord { by, nonce, extension });
        changes.sessions.insert(number);
        Ok(Response::Session(at.index))
    }

    /// See [`Command::CloseSessions`](super::command::Command::CloseSessions).
    pub(super) fn close_sessions(
        &mut self,
        sessions: &[u64],
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        changes.sessions.extend(sessions.iter().filter(|number| self.sessions.remove(**number)));
        Ok(Response::Done)
    }

    /// See [`Command::EndSessions`](super::command::Command::EndSessions).
    pub(super) fn end_sessions(
        &mut self,
        sessions: &BTreeMap<u64, u64>,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let known = sessions.iter().filter_map(|(number, generation)| {
            let session = self.sessions.get(number)?;
            Some((*number, session.extension.generation > *generation))
        });
        let (taken, ended): (Vec<_>, Vec<_>) = known.partition(|(_, is_taken)| *is_taken);
        if ended.is_empty() && !taken.is_empty() {
            return Err(CommandRefused::SessionTaken);
        }
        let numbers: Vec<u64> = ended.into_iter().map(|(number, _)| number).collect();
        self.close_sessions(&numbers, changes)
    }

    /// Processes that have sessions and are gone: for good, or as far as anybody knows.
    pub fn gone_with_sessions(&self) -> BTreeSet<Incarnation> {
        let living = self.members.values().filter(|m| m.standing == Standing::Up);
        let living: BTreeSet<Incarnation> = living.map(|m| m.incarnation).collect();
        self.sessions.values().map(|session| session.by).filter(|by| !living.contains(by)).collect()
    }

    fn may_have_sessions(&self, by: Incarnation) -> Result<(), CommandRefused> {
        let (_, member) = self.member_of(by).ok_or(CommandRefused::NewerIncarnation)?;
        if member.standing == Standing::Left { Err(CommandRefused::NoSuchMember) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::prng::Prng;

    #[test]
    fn a_nonce_finds_the_session_that_a_look_at_all_would_find() {
        let (mut sessions, mut random) = (ClientSessions::default(), Prng::new(1));
        for _ in 0..10_000 {
            let (number, nonce) = (random.below(50), random.below(50).into());
            if random.chance(40) {
                let was_there = sessions.contains_key(&number);
                assert_eq!(sessions.remove(number), was_there);
            } else {
                let extension = SessionExtension::default();
                sessions.insert(number, SessionRecord { by: Incarnation(1), nonce, extension });
            }
            let first = sessions.iter().find(|(_, session)| session.nonce == nonce);
            assert_eq!(sessions.with_nonce(nonce), first.map(|(number, _)| *number));
            assert_eq!(sessions.by_nonce.len(), sessions.len(), "nothing stays of those that are gone");
        }
        assert_eq!(ClientSessions::from(sessions.by_number.clone()), sessions);
    }
}
