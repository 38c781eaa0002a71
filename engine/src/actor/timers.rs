//! Messages that an actor sends to itself later.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::time::Duration;

use crate::clock::Mono;
use crate::limits::{AGED_TIMERS, MAX_TIMER_BYTES, MAX_TIMERS, SHORTEST_PERIOD};
use crate::util::collections::VecMap;
use crate::util::extension::extension;

/// Identifies one of an actor's timers. The id is valid while the timer is pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TimerId(u64);

/// The reason why a timer could not be set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// The actor already has [`MAX_TIMERS`] timers, or the total size of their messages would exceed
    /// [`MAX_TIMER_BYTES`].
    #[error(
        "an actor can have at most {MAX_TIMERS} timers, with {MAX_TIMER_BYTES} bytes in total; cancel some, \
         or wait until they fire"
    )]
    Full,
    /// The kind takes no checkpoints, so it cannot have durable timers.
    #[error("the kind has no checkpoints")]
    NoCheckpoints,
    /// The message is not registered with the kind, so the timer's message could not be decoded later.
    #[error("the kind does not handle the message {0}; register it with the kind")]
    NotHandled(&'static str),
    /// The message cannot be encoded.
    #[error("encoding: {0}")]
    Codec(String),
}

/// A message and its moment.
#[derive(Debug, Clone)]
struct ActorTimer {
    at: Mono,
    name: String,
    payload: Vec<u8>,
    durable: bool,
    /// None if it fires once.
    every: Option<Duration>,
    /// The next attempt, if this program cannot read the message. Checkpoints keep the timer overdue instead.
    postponed_until: Option<Mono>,
}

/// What a checkpoint holds of a timer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedTimer {
    id: u64,
    left: Duration,
    name: String,
    payload: ByteBuf,
    #[serde(default, skip_serializing_if = "TimerExtension::is_empty")]
    extension: TimerExtension,
}

extension! {
    /// What has come to it since c205d37.
    pub(super) struct TimerExtension {
        /// How long after one moment the next one is; none if there is only one.
        every: Option<Duration>,
    }
}

/// The timers that a checkpoint holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedTimers {
    newest: u64,
    timers: Vec<SavedTimer>,
}

/// The timers of one activation.
#[derive(Debug, Default)]
pub(super) struct Timers {
    newest: u64,
    timers: VecMap<u64, ActorTimer>,
    /// The first that fires.
    next: Option<(Mono, u64)>,
    bytes: usize,
}

impl Timers {
    /// Those that a checkpoint held; the time in which the actor ran nowhere does not count.
    pub(super) fn restored(saved: SavedTimers, now: Mono) -> Self {
        let mut timers = Self { newest: saved.newest, ..Self::default() };
        // Overdue timers are backdated by a nanosecond each, so that they fire in the saved order.
        let mut overdue: u64 = saved.timers.iter().map(|timer| u64::from(timer.left.is_zero())).sum();
        for SavedTimer { id, left, name, payload, extension: TimerExtension { every } } in saved.timers {
            let (payload, every) = (payload.into_vec(), every.map(at_least_the_shortest));
            let at = if left.is_zero() {
                overdue -= 1;
                now - Duration::from_nanos(overdue)
            } else {
                now + left
            };
            timers.insert(id, ActorTimer { at, name, payload, durable: true, every, postponed_until: None });
        }
        timers
    }

    pub(super) fn set(
        &mut self,
        at: Mono,
        name: &str,
        payload: Vec<u8>,
        durable: bool,
    ) -> Result<TimerId, ScheduleError> {
        let bytes = self.bytes.saturating_add(payload.len());
        if self.timers.len() >= MAX_TIMERS || bytes > MAX_TIMER_BYTES {
            return Err(ScheduleError::Full);
        }
        self.newest += 1;
        let name = name.to_owned();
        self.insert(
            self.newest,
            ActorTimer { at, name, payload, durable, every: None, postponed_until: None },
        );
        Ok(TimerId(self.newest))
    }

    /// Lets a timer go on and on.
    pub(super) fn repeat(&mut self, TimerId(id): TimerId, every: Duration) {
        if let Some(timer) = self.timers.get_mut(&id) {
            timer.every = Some(at_least_the_shortest(every));
        }
    }

    fn insert(&mut self, id: u64, timer: ActorTimer) {
        self.next = self.next.into_iter().chain([(timer.at, id)]).min();
        self.bytes = self.bytes.saturating_add(timer.payload.len());
        self.timers.insert(id, timer);
    }

    /// Whether it had not fired yet.
    pub(super) fn cancel(&mut self, TimerId(id): TimerId) -> bool {
        let Some(timer) = self.timers.remove(&id) else { return false };
        self.bytes = self.bytes.saturating_sub(timer.payload.len());
        if self.next.is_some_and(|(_, first)| first == id) {
            self.look_for_next();
        }
        true
    }

    fn look_for_next(&mut self) {
        self.next =
            self.timers.iter().map(|(id, timer)| (timer.postponed_until.unwrap_or(timer.at), *id)).min();
    }

    /// Keeps a timer that is due from firing until the given time.
    pub(super) fn postpone(&mut self, TimerId(id): TimerId, until: Mono) {
        if let Some(timer) = self.timers.get_mut(&id) {
            timer.postponed_until = Some(until);
            self.look_for_next();
        }
    }

    pub(super) fn fires_at(&self) -> Option<Mono> {
        self.next.map(|(at, _)| at)
    }

    /// The timer that fires next, and whether it is durable.
    pub(super) fn first(&self) -> Option<(TimerId, bool)> {
        let (_, id) = self.next?;
        Some((TimerId(id), self.timers.get(&id)?.durable))
    }

    /// The name and payload that [`Timers::fire`] would return.
    pub(super) fn due(&self, now: Mono) -> Option<(&str, &[u8])> {
        let (_, id) = self.next.filter(|(at, _)| *at <= now)?;
        self.timers.get(&id).map(|timer| (timer.name.as_str(), timer.payload.as_slice()))
    }

    /// The first message whose time has come: its name, what it says.
    pub(super) fn fire(&mut self, now: Mono) -> Option<(String, Vec<u8>)> {
        let (_, id) = self.next.filter(|(at, _)| *at <= now)?;
        let timer = self.timers.get_mut(&id)?;
        let fired = (timer.name.clone(), timer.payload.clone());
        match timer.every {
            Some(every) => {
                (timer.at, timer.postponed_until) = (next_of(timer.at, every, now), None);
                self.look_for_next();
            }
            None => drop(self.cancel(TimerId(id))),
        }
        Some(fired)
    }

    /// Until when the time left of durable timers is to be saved again: a failure adds a tenth to the first one, within
    /// [limits](AGED_TIMERS). None if there are none.
    pub(super) fn age_by(&self, now: Mono) -> Option<Mono> {
        let running = self.timers.values().filter(|timer| timer.durable && timer.postponed_until.is_none());
        let first = running.map(|timer| timer.at).min()?;
        Some(now + (first.since(now) / 10).clamp(AGED_TIMERS.0, AGED_TIMERS.1))
    }

    /// Whether a checkpoint has nothing to hold.
    pub(super) fn is_empty(&self) -> bool {
        self.newest == 0
    }

    pub(super) fn save(&self, now: Mono) -> SavedTimers {
        let mut durable: Vec<_> = self.timers.iter().filter(|(_, timer)| timer.durable).collect();
        // All overdue timers have no time left, so only their position records which was due first.
        durable.sort_by_key(|(_, timer)| timer.at.min(now));
        let timers = durable.into_iter().map(|(id, timer)| SavedTimer {
            id: *id,
            left: timer.at.since(now),
            name: timer.name.clone(),
            payload: ByteBuf::from(timer.payload.clone()),
            extension: TimerExtension { every: timer.every },
        });
        SavedTimers { newest: self.newest, timers: timers.collect() }
    }
}

fn at_least_the_shortest(every: Duration) -> Duration {
    every.max(SHORTEST_PERIOD)
}

/// The first moment after `now` that is a whole number of periods after `at`: those that were missed are left out, and
/// the others do not shift.
fn next_of(at: Mono, every: Duration, now: Mono) -> Mono {
    let every = u64::try_from(every.as_nanos()).unwrap_or(u64::MAX).max(1);
    let periods = now.0.saturating_sub(at.0) / every + 1;
    Mono(at.0.saturating_add(every.saturating_mul(periods)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn set(timers: &mut Timers, at: Mono, name: &str, durable: bool) -> TimerId {
        timers.set(at, name, vec![7], durable).unwrap()
    }

    #[test]
    fn timers_fire_in_the_order_of_their_moments_and_cancelled_ones_do_not() {
        let (mut timers, now) = (Timers::default(), Mono(1 << 40));
        set(&mut timers, now + SECOND * 3, "c", false);
        let early = set(&mut timers, now + SECOND, "a", true);
        set(&mut timers, now + SECOND * 2, "b", false);
        assert_eq!(timers.fires_at(), Some(now + SECOND));
        assert!(timers.cancel(early) && !timers.cancel(early));
        assert_eq!(timers.fires_at(), Some(now + SECOND * 2));
        assert_eq!(timers.fire(now + SECOND), None);
        let late = now + SECOND * 9;
        assert_eq!(timers.fire(late).unwrap().0, "b");
        assert_eq!(timers.fire(late).unwrap().0, "c");
        assert_eq!((timers.fire(late), timers.fires_at()), (None, None));
    }

    #[test]
    fn a_checkpoint_holds_durable_ones_with_the_time_that_was_left() {
        let (mut timers, now) = (Timers::default(), Mono(1 << 40));
        assert!(timers.is_empty());
        set(&mut timers, now + SECOND * 3, "durable", true);
        set(&mut timers, now + SECOND, "not", false);
        let saved = rmp_serde::to_vec(&timers.save(now + SECOND)).unwrap();
        let later = Mono(5);
        let mut again = Timers::restored(crate::msgpack::from_slice(&saved).unwrap(), later);
        assert_eq!(again.fires_at(), Some(later + SECOND * 2));
        let new = set(&mut again, later, "new", true);
        assert_ne!(new, TimerId(2), "a name of the old activation is not given again");
        assert_eq!(again.fire(later + SECOND * 2).unwrap(), ("new".to_owned(), vec![7]));
        assert_eq!(again.fire(later + SECOND * 2).unwrap().0, "durable");
    }

    #[test]
    fn a_periodic_timer_keeps_to_its_moments_and_makes_up_for_none() {
        let (mut timers, now) = (Timers::default(), Mono(1 << 40));
        let id = set(&mut timers, now + SECOND, "tick", true);
        timers.repeat(id, SECOND);
        let late = now + SECOND + SECOND / 3;
        assert_eq!(timers.fire(late).unwrap().0, "tick");
        assert_eq!(timers.fires_at(), Some(now + SECOND * 2), "how late it was is not added up");
        let later = now + SECOND * 50 + SECOND / 2;
        assert_eq!(timers.fire(later).unwrap().0, "tick");
        assert_eq!(timers.fire(later), None, "once for all that were missed");
        let saved = rmp_serde::to_vec(&timers.save(later)).unwrap();
        let mut again = Timers::restored(crate::msgpack::from_slice(&saved).unwrap(), Mono(5));
        for n in 0..3 {
            let at = Mono(5) + SECOND / 2 + SECOND * n;
            assert_eq!(again.fires_at(), Some(at));
            assert!(again.fire(at).is_some());
        }
        assert!(again.cancel(id) && again.fires_at().is_none());
        let id = set(&mut timers, later, "at once", false);
        timers.repeat(id, Duration::ZERO);
        assert!(timers.fire(later).is_some() && timers.fire(later).is_none(), "others have their turns");
    }

    #[test]
    fn the_first_durable_timer_says_how_soon_the_time_left_is_saved_again() {
        let (mut timers, now) = (Timers::default(), Mono(1 << 40));
        set(&mut timers, now + SECOND, "not", false);
        assert_eq!(timers.age_by(now), None);
        for (left, by) in
            [(SECOND * 90_000, SECOND * 3600), (SECOND * 100, SECOND * 10), (SECOND * 2, SECOND)]
        {
            set(&mut timers, now + left, "durable", true);
            assert_eq!(timers.age_by(now), Some(now + by));
        }
    }

    #[test]
    fn there_are_never_more_than_the_bounds_allow() {
        let mut timers = Timers::default();
        for _ in 0..MAX_TIMERS {
            set(&mut timers, Mono(9), "x", true);
        }
        assert_eq!(timers.set(Mono(9), "x", vec![], true), Err(ScheduleError::Full));
        while timers.fire(Mono(9)).is_some() {}
        let large = vec![0; MAX_TIMER_BYTES];
        timers.set(Mono(9), "x", large, true).unwrap();
        assert_eq!(timers.set(Mono(9), "x", vec![1], true), Err(ScheduleError::Full));
    }
}
