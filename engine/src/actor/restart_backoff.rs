//! How long an actor that panicked waits before it is restored.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::clock::Mono;
use crate::limits::{
    MAX_PANICS_PER_MESSAGE, MAX_SESSIONS, MAX_SUSPECTS, RESTART_BACKOFF, RESTART_BACKOFF_RESET,
};
use crate::protocol::reliable::MessageSource;
use crate::util::backoff::backoff;

/// An actor is in a restart loop after this many panics in a row, which is more than one bad message causes.
const LOOP_PANICS: u32 = 2 * MAX_PANICS_PER_MESSAGE;

/// The panics of one actor in a row, across its activations on this peer.
#[derive(Debug, Default)]
pub(crate) struct RestartBackoff {
    in_a_row: u32,
    last: Mono,
    last_text: String,
    /// Consecutive panics of `on_restored`, however long each call has taken.
    failed_restores: u32,
    /// Reliable messages that come again after a panic, by sender. Senders take turns, so all of them must be
    /// remembered until their messages become dead letters.
    suspects: BTreeMap<MessageSource, VecDeque<MessageSuspect>>,
    /// The same for timers and notifications.
    own_suspects: VecDeque<OwnSuspect>,
    /// Whether a full outbox has ever caused a panic.
    has_lacked_room: bool,
    /// Whether it has caused the panic that is about to be noted.
    is_excused: bool,
    /// The timers of the next activation wait until the outbox weighs less than this.
    timer_limit: Option<usize>,
}

#[derive(Debug)]
struct MessageSuspect {
    seq: u64,
    panics: u32,
    /// The message waits until the outbox weighs less than this.
    outbox_limit: Option<usize>,
}

/// A timer or notification whose handler panicked the last time it ran.
#[derive(Debug)]
struct OwnSuspect {
    key: u64,
    /// Consecutive panics.
    panics: u32,
    /// It is remembered until the dead letter is durable, because another panic could bring it back.
    is_dead_letter: bool,
    /// The lowest limit with which one of those panics has been excused.
    outbox_limit: usize,
}

impl RestartBackoff {
    /// Whether a reliable message has led to so many panics that it is not to be handled again.
    pub(super) fn is_poison(&self, from: &MessageSource, seq: u64) -> bool {
        let suspect = self.suspects.get(from).and_then(|all| all.iter().find(|suspect| suspect.seq == seq));
        suspect.is_some_and(|suspect| suspect.panics >= MAX_PANICS_PER_MESSAGE)
    }

    /// A reliable message led to a panic.
    /// With an `outbox_limit`, the cause was a full outbox, and the panic does not count.
    pub(super) fn suspect(&mut self, from: &MessageSource, seq: u64, outbox_limit: Option<usize>) {
        self.is_excused = outbox_limit.is_some();
        self.has_lacked_room |= self.is_excused;
        let panics = u32::from(!self.is_excused);
        if self.suspects.len() >= MAX_SESSIONS && !self.suspects.contains_key(from) {
            self.suspects.clear();
        }
        let suspects = self.suspects.entry(from.clone()).or_default();
        if let Some(suspect) = suspects.iter_mut().find(|suspect| suspect.seq == seq) {
            suspect.panics = suspect.panics.saturating_add(panics);
            suspect.outbox_limit = outbox_limit.or(suspect.outbox_limit);
            return;
        }
        if suspects.len() >= MAX_SUSPECTS {
            suspects.pop_front();
        }
        suspects.push_back(MessageSuspect { seq, panics, outbox_limit });
    }

    /// The weight that the outbox must be below before this message is retried.
    pub(super) fn outbox_limit(&self, from: &MessageSource, seq: u64) -> Option<usize> {
        self.suspects.get(from)?.iter().find(|suspect| suspect.seq == seq)?.outbox_limit
    }

    /// Takes back the last [`Self::note_panic_of`], because a full outbox has caused that panic. Each excuse needs a
    /// lower limit than the last: another timer may fire first in every activation, and take the room.
    pub(super) fn excuse_timer(&mut self, outbox_limit: usize) {
        if let Some(suspect) = self.own_suspects.back_mut().filter(|it| outbox_limit < it.outbox_limit) {
            suspect.panics = suspect.panics.saturating_sub(1);
            suspect.outbox_limit = outbox_limit;
            self.is_excused = true;
        }
        self.has_lacked_room = true;
        self.timer_limit = Some(outbox_limit);
    }

    pub(super) fn take_timer_limit(&mut self) -> Option<usize> {
        self.timer_limit.take()
    }

    pub(super) fn has_lacked_room(&self) -> bool {
        self.has_lacked_room
    }

    /// How many times in a row this timer or notification has caused a panic.
    pub(super) fn panics_of(&self, key: u64) -> u32 {
        self.own_suspects.iter().find(|suspect| suspect.key == key).map_or(0, |suspect| suspect.panics)
    }

    /// A timer or notification caused a panic.
    pub(super) fn note_panic_of(&mut self, key: u64) {
        let earlier = self.own_suspects.iter().find(|suspect| suspect.key == key);
        let panics = earlier.map_or(1, |suspect| suspect.panics.saturating_add(1));
        let outbox_limit = earlier.map_or(usize::MAX, |suspect| suspect.outbox_limit);
        self.forget(key);
        if self.own_suspects.len() >= MAX_SESSIONS {
            self.own_suspects.pop_front();
        }
        self.own_suspects.push_back(OwnSuspect { key, panics, is_dead_letter: false, outbox_limit });
    }

    /// A timer or notification is no longer a suspect.
    pub(super) fn forget(&mut self, key: u64) {
        self.own_suspects.retain(|suspect| suspect.key != key);
    }

    /// A timer or notification became a dead letter.
    pub(super) fn note_dead_letter(&mut self, key: u64) {
        if let Some(suspect) = self.own_suspects.iter_mut().find(|suspect| suspect.key == key) {
            suspect.is_dead_letter = true;
        }
    }

    /// Until when the next activation should expect a redelivered message to panic again. Zero if none has panicked.
    pub(super) fn cautious_until(&self) -> Mono {
        let has_suspects = !self.suspects.is_empty() || !self.own_suspects.is_empty();
        if has_suspects { self.last + RESTART_BACKOFF_RESET } else { Mono(0) }
    }

    /// Until when the last panic counts as recent. Zero if there was none.
    pub(super) fn recent_until(&self) -> Mono {
        if self.last > Mono(0) { self.last + RESTART_BACKOFF_RESET } else { Mono(0) }
    }

    /// Work was done, and is durable: what panics next is not a row any more.
    pub(super) fn progressed(&mut self) {
        self.in_a_row = 0;
        self.own_suspects.retain(|suspect| !suspect.is_dead_letter);
    }

    /// Whether there were more panics in a row than that.
    pub(super) fn exceeds(&self, most: Option<u32>) -> bool {
        most.is_some_and(|most| self.in_a_row > most)
    }

    /// The text of the last panic, if the actor is in a restart loop.
    pub(super) fn repeating_panic(&self, now: impl FnOnce() -> Mono) -> Option<&str> {
        (self.failed_restores > 1 || (self.in_a_row >= LOOP_PANICS && now() < self.recent_until()))
            .then_some(&self.last_text)
    }

    pub(super) fn note_restore(&mut self, has_panicked: bool) {
        self.failed_restores = if has_panicked { self.failed_restores.saturating_add(1) } else { 0 };
    }

    pub(super) fn note_text(&mut self, text: &str) {
        text.clone_into(&mut self.last_text);
    }

    /// Notes a panic, and says how long to wait: doubling from 10 ms to 5 s, from the start again
    /// after a minute without one, or after durable work.
    pub(super) fn panicked(&mut self, now: Mono) -> Duration {
        if now.since(self.last) >= RESTART_BACKOFF_RESET {
            self.in_a_row = 0;
        }
        let wait = backoff(RESTART_BACKOFF, self.in_a_row);
        if !std::mem::take(&mut self.is_excused) {
            self.in_a_row = self.in_a_row.saturating_add(1);
        }
        self.last = now;
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_panics_of_many_senders_that_take_turns_are_all_counted() {
        let (mut restarts, senders) = (RestartBackoff::default(), || (0..400).map(MessageSource::Client));
        for _ in 0..MAX_PANICS_PER_MESSAGE {
            assert!(!senders().any(|sender| restarts.is_poison(&sender, 1)));
            senders().for_each(|sender| restarts.suspect(&sender, 1, None));
        }
        assert!(senders().all(|sender| restarts.is_poison(&sender, 1) && !restarts.is_poison(&sender, 2)));
    }

    #[test]
    fn waits_double_up_to_a_bound_and_start_over_after_a_quiet_minute() {
        let mut restarts = RestartBackoff::default();
        let mut now = Mono(1 << 40);
        let waits: Vec<u128> = (0..12).map(|_| restarts.panicked(now).as_millis()).collect();
        assert_eq!(waits, [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 5000, 5000, 5000]);
        now = now + Duration::from_secs(59);
        assert_eq!(restarts.panicked(now).as_millis(), 5000);
        now = now + Duration::from_secs(60);
        assert_eq!(restarts.panicked(now).as_millis(), 10);
    }

    #[test]
    fn a_timer_is_excused_only_while_its_retries_gain_room() {
        let mut restarts = RestartBackoff::default();
        for (limit, panics) in [(100, 0), (1, 0), (1, 1), (1, 2)] {
            restarts.note_panic_of(7);
            restarts.excuse_timer(limit);
            assert_eq!(restarts.panics_of(7), panics);
        }
    }
}
