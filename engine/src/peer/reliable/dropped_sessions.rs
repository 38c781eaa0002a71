//! Ends sessions that were dropped here.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

use crate::clock::Mono;
use crate::limits::{
    DEFAULT_CALL_DEADLINE, GATHER_SESSION_ENDS, MAX_BATCH_ITEMS, SESSION_EXPIRY, SESSION_KEPT,
    SESSIONS_CROWDED, SESSIONS_LOOK,
};
use crate::peer::shared::Shared;
use crate::protocol::command::Command;
use crate::util::collections::CollectMap;
use crate::util::lock::lock;

/// Sessions that nobody here uses any more, and that the log still has.
#[derive(Default)]
pub(crate) struct Dropped {
    endings: Mutex<Endings>,
    came: Notify,
}

/// Sessions that are to end, each once. Servers open one for each request, so none of this looks at all others.
#[derive(Default)]
struct Endings {
    by_session: HashMap<u64, SessionEnd>,
    by_time: BTreeSet<(Mono, u64)>,
    /// Those that are not to end, because this process has a `Session` for them; with their generations.
    in_use: HashSet<(u64, u64)>,
}

/// The end of a session that is to come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SessionEnd {
    until: Mono,
    generation: u64,
    /// Its client is outside the cluster. If that is at work it says so, again and again.
    is_outside: bool,
}

impl SessionEnd {
    /// Whether the session's client is gone, as far as can be told.
    fn is_unused(self, now: Mono) -> bool {
        !self.is_outside || self.until.since(now) + SESSION_KEPT * 3 < SESSION_EXPIRY
    }
}

impl Endings {
    fn set(&mut self, session: u64, ending: SessionEnd) {
        self.remove(session);
        self.by_session.insert(session, ending);
        self.by_time.insert((ending.until, session));
    }

    fn remove(&mut self, session: u64) -> Option<SessionEnd> {
        let ending = self.by_session.remove(&session)?;
        self.by_time.remove(&(ending.until, session));
        Some(ending)
    }
}

impl Dropped {
    /// A client in this process has it from now on.
    pub(crate) fn claim(&self, session: u64, generation: u64) {
        let mut endings = lock(&self.endings);
        endings.in_use.insert((session, generation));
        if endings.by_session.get(&session).is_some_and(|ending| ending.generation <= generation) {
            endings.remove(session);
        }
    }

    /// The client in this process has let it go.
    pub(crate) fn release(&self, session: u64, generation: u64) {
        lock(&self.endings).in_use.remove(&(session, generation));
    }

    /// Treats one that nobody here knows of like that of a program outside: its client may still turn up.
    fn adopt(&self, session: u64, generation: u64, now: Mono) {
        let mut endings = lock(&self.endings);
        let is_to_end =
            endings.by_session.get(&session).is_some_and(|ending| ending.generation >= generation);
        if !is_to_end && !endings.in_use.contains(&(session, generation)) {
            endings.set(session, SessionEnd { until: now + SESSION_EXPIRY, generation, is_outside: true });
            self.came.notify_one();
        }
    }

    /// One of a program outside the cluster has an hour from here on.
    pub(crate) fn keep(&self, session: u64, generation: u64, now: Mono) {
        self.set(session, SessionEnd { until: now + SESSION_EXPIRY, generation, is_outside: true });
    }

    /// One more; who knows its id has a while to come back.
    pub(crate) fn note(&self, session: u64, generation: u64, is_known: bool, now: Mono) {
        let until = if is_known { now + SESSION_EXPIRY } else { now };
        self.set(session, SessionEnd { until, generation, is_outside: false });
    }

    fn set(&self, session: u64, ending: SessionEnd) {
        lock(&self.endings).set(session, ending);
        self.came.notify_one();
    }

    fn first(&self) -> Option<Mono> {
        lock(&self.endings).by_time.first().map(|(until, _)| *until)
    }

    /// How many have clients that are gone.
    fn unused(&self, now: Mono) -> usize {
        lock(&self.endings).by_session.values().filter(|ending| ending.is_unused(now)).count()
    }

    /// Those whose time is over, and so many besides.
    fn take(&self, now: Mono, excess: usize) -> BTreeMap<u64, u64> {
        let (mut endings, mut chosen) = (lock(&self.endings), Vec::new());
        for (until, session) in &endings.by_time {
            let is_over = *until <= now;
            if chosen.len() >= MAX_BATCH_ITEMS || !(is_over || chosen.len() < excess) {
                break;
            }
            if is_over || endings.by_session.get(session).is_some_and(|ending| ending.is_unused(now)) {
                chosen.push(*session);
            }
        }
        let taken = chosen.into_iter().filter_map(|n| Some((n, endings.remove(n)?.generation)));
        taken.collect_map()
    }

    /// They could not be ended: they are due again in a while, unless somebody has used them meanwhile.
    fn put_back(&self, sessions: BTreeMap<u64, u64>, until: Mono) {
        let mut endings = lock(&self.endings);
        for (session, generation) in sessions {
            if !endings.by_session.contains_key(&session) {
                endings.set(session, SessionEnd { until, generation, is_outside: false });
            }
        }
    }
}

/// Finds sessions that the log gave to this process after whoever asked for them had given up. Nobody else ends those
/// while the process lives.
pub(crate) async fn adopt_unclaimed(shared: Arc<Shared>) {
    while shared.own.pause(SESSIONS_LOOK).await {
        let (me, now) = (shared.own.incarnation(), shared.own.now());
        shared.own.state(|s| {
            for (number, session) in s.sessions.iter().filter(|(_, session)| Some(session.by) == me) {
                shared.dropped.adopt(*number, session.extension.generation, now);
            }
        });
    }
}

/// Closes them in the log, many at a time.
pub(crate) async fn end_dropped(shared: Arc<Shared>) {
    let dropped = &shared.dropped;
    loop {
        let Some(first) = dropped.first() else {
            dropped.came.notified().await;
            continue;
        };
        let excess = || {
            let excess = shared.own.state(|s| s.sessions.len().saturating_sub(SESSIONS_CROWDED)).unwrap_or(0);
            if excess == 0 { 0 } else { excess.min(dropped.unused(shared.own.now())) }
        };
        let left = first.since(shared.own.now());
        if !left.is_zero() && excess() == 0 {
            drop(tokio::time::timeout(left.min(SESSIONS_LOOK), dropped.came.notified()).await);
            continue;
        }
        tokio::time::sleep(GATHER_SESSION_ENDS).await;
        let sessions = dropped.take(shared.own.now(), excess());
        let command = Command::EndSessions { sessions: sessions.clone() };
        if !sessions.is_empty() && shared.rpc.propose(command, DEFAULT_CALL_DEADLINE).await.is_err() {
            dropped.put_back(sessions, shared.own.now() + SESSIONS_LOOK);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn one_of_a_program_outside_ends_an_hour_after_its_last_word_or_soon_if_there_are_too_many() {
        let (dropped, step) = (Dropped::default(), SESSION_KEPT);
        let mut now = Mono(0);
        dropped.keep(7, 0, now);
        for _ in 0..100 {
            now = now + step;
            dropped.keep(8, 5, now);
            assert_eq!(dropped.unused(now), usize::from(now.since(Mono(0)) > step * 3));
        }
        assert_eq!(dropped.take(now, 0), [(7, 0)].into());
        assert_eq!(dropped.take(now + step, 9), [].into(), "it may be at work");
        assert_eq!(dropped.take(now + step * 4, 9), [(8, 5)].into());
    }

    #[test]
    fn who_knows_the_id_has_an_hour_unless_there_are_too_many() {
        let (dropped, begin) = (Dropped::default(), Mono(0) + Duration::from_secs(9));
        for n in 1..=4 {
            dropped.note(n, 10 * n, n < 4, begin + Duration::from_secs(n));
        }
        let end = begin + SESSION_EXPIRY;
        assert_eq!(dropped.first(), Some(begin + Duration::from_secs(4)));
        assert_eq!(
            dropped.take(begin + Duration::from_secs(5), 0),
            [(4, 40)].into(),
            "nobody knows this one"
        );
        assert_eq!(dropped.take(end, 0), [].into());
        assert_eq!(dropped.take(end, 1), [(1, 10)].into(), "the oldest");
        assert_eq!(dropped.take(end + Duration::from_secs(3), 0), [(2, 20), (3, 30)].into());
        assert_eq!(dropped.first(), None);
    }
}
