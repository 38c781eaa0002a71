//! The books of one activation: which messages which checkpoint holds, when the next is due, and
//! who waits for one. No I/O and no clock: the loop passes the time in.

use std::collections::VecDeque;

use crate::actor::policy::CheckpointPolicy;
use crate::actor::reply::Withheld;
use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::error::CallError;
use crate::limits::{CHECKPOINT_RETRY, GATHER_ROUTINE_SAVES};
use crate::util::backoff::backoff;

/// Messages are numbered from 1 in the order they were handled; a checkpoint holds all up to one.
pub(super) struct CheckpointTracker {
    when: CheckpointPolicy,
    handled: u64,
    /// Up to which message the newest checkpoint taken, and the newest durable one, reach.
    taken: u64,
    durable: u64,
    /// Up to which message somebody asked for durability, and by when.
    wanted: u64,
    wanted_at: Mono,
    /// The newest message that had to do with reliable ones.
    reliable: u64,
    /// Messages since the newest checkpoint was taken: of the actor's own, less what is only bookkeeping.
    since_taken: u64,
    /// The numbers of the next checkpoint, of the newest one taken, and of the newest durable one.
    next_seq: u64,
    seq: u64,
    durable_seq: u64,
    /// There is no checkpoint at all yet.
    is_new: bool,
    /// A hook may have changed the state, and no checkpoint has been needed since.
    may_have_changed: bool,
    in_flight: bool,
    /// When the first message came that `taken` does not reach. Kept for [`CheckpointPolicy::Every`] alone.
    changed_at: Option<Mono>,
    /// When a checkpoint is due although nothing but the time has changed what it holds.
    ages_at: Option<Mono>,
    retry_at: Option<Mono>,
    /// Until when nothing is tried again while nobody waits for it.
    rests_until: Option<Mono>,
    failures: u32,
    waiting: VecDeque<(u64, Box<dyn Withheld>)>,
}

impl CheckpointTracker {
    /// The books of an activation that begins with checkpoint `seq`.
    pub(super) fn new(when: CheckpointPolicy, seq: u64) -> Self {
        Self {
            when,
            handled: 0,
            taken: 0,
            durable: 0,
            wanted: 0,
            wanted_at: Mono(0),
            reliable: 0,
            since_taken: 0,
            next_seq: seq.saturating_add(1),
            seq,
            durable_seq: seq,
            is_new: false,
            may_have_changed: false,
            in_flight: false,
            changed_at: None,
            ages_at: None,
            retry_at: None,
            rests_until: None,
            failures: 0,
            waiting: VecDeque::new(),
        }
    }

    /// These are of an actor that comes into being with its first checkpoint.
    pub(super) fn begin_life(&mut self) {
        (self.next_seq, self.is_new) = (0, true);
    }

    /// A message was handled; whether it is the first that no checkpoint holds, or may have changed when one is due.
    /// `now` is asked for only if it matters.
    #[inline]
    pub(super) fn handled(&mut self, now: impl FnOnce() -> Mono) -> bool {
        let (is_first, has_begun) = (self.handled == self.taken, self.changed_at.is_some());
        self.since_taken = self.since_taken.saturating_add(1);
        self.changed(now);
        match self.when {
            CheckpointPolicy::Every(_) => is_first || !has_begun,
            CheckpointPolicy::OnRequest => is_first,
            CheckpointPolicy::EveryMessages(n) => {
                is_first || self.since_taken >= n || self.retry_at.is_some()
            }
            CheckpointPolicy::Never => false,
        }
    }

    /// A handler that ran for a whole interval makes a checkpoint due, because the next may take as long.
    pub(super) fn note_handler_time(&mut self, begun: Mono) {
        if let (CheckpointPolicy::Every(interval), Some(changed_at)) = (self.when, self.changed_at)
            && changed_at.since(begun) >= interval
        {
            self.changed_at = Some(begun.min(changed_at));
        }
    }

    /// Something that a checkpoint holds has changed.
    pub(super) fn changed(&mut self, now: impl FnOnce() -> Mono) {
        self.handled = self.handled.saturating_add(1);
        if matches!(self.when, CheckpointPolicy::Every(_)) && self.changed_at.is_none() {
            self.changed_at = Some(now());
        }
    }

    /// Unlike [`Self::changed`], this makes no checkpoint due, so that restoring many actors writes nothing.
    pub(super) fn note_possible_change(&mut self) {
        self.may_have_changed = self.when != CheckpointPolicy::Never;
    }

    /// Makes the next checkpoint necessary for a possible change, unless a message has done so. The caller requests it.
    pub(super) fn count_possible_change(&mut self) {
        if std::mem::take(&mut self.may_have_changed) && self.handled == 0 {
            self.handled = 1;
        }
    }

    /// The newest checkpoint lacks something that no message has changed. If it holds all messages, a policy without an
    /// interval might never replace it, so another one is requested.
    pub(super) fn amend(&mut self, now: Mono) {
        let holds_all = self.handled == self.taken;
        self.changed(|| now);
        if holds_all && !matches!(self.when, CheckpointPolicy::Every(_)) {
            self.want();
        }
    }

    /// The last message asked for a checkpoint.
    pub(super) fn want(&mut self) {
        self.want_by(Mono(0));
    }

    /// The last message asked for a checkpoint by then.
    pub(super) fn want_by(&mut self, at: Mono) {
        if self.wanted <= self.taken || at < self.wanted_at {
            self.wanted_at = at;
        }
        self.wanted = self.handled;
    }

    /// The last message came, or sent others, reliably.
    pub(super) fn note_reliable(&mut self) {
        self.reliable = self.handled;
    }

    /// Whether a failure could still take back something that came or was sent reliably.
    pub(super) fn is_unsettled(&self) -> bool {
        self.reliable > self.durable
    }

    /// Up to which message the newest durable checkpoint reaches.
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    /// The number of the last message.
    pub(super) fn newest(&self) -> u64 {
        self.handled
    }

    /// The number of the next message.
    pub(super) fn next_number(&self) -> u64 {
        self.handled.saturating_add(1)
    }

    /// The last message's reply waits for a checkpoint, which is wanted by then.
    pub(super) fn withhold(&mut self, reply: Box<dyn Withheld>, by: Mono) {
        self.count_possible_change();
        self.waiting.push_back((self.handled, reply));
        self.want_by(by);
    }

    /// The last message's reply waits until all that came or was sent reliably up to now is durable: a checkpoint of
    /// that is under way, or wanted.
    pub(super) fn withhold_until_settled(&mut self, reply: Box<dyn Withheld>) {
        self.waiting.push_back((self.reliable, reply));
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether the state differs from the newest durable checkpoint.
    pub(super) fn is_dirty(&self) -> bool {
        (self.when != CheckpointPolicy::Never || self.is_new) && self.handled > self.durable
    }

    pub(super) fn durable_seq(&self) -> u64 {
        self.durable_seq
    }

    pub(super) fn retry_at(&self) -> Option<Mono> {
        self.retry_at
    }

    /// From when on the next checkpoint is to be taken.
    pub(super) fn due_at(&self) -> Option<Mono> {
        if self.in_flight || self.when == CheckpointPolicy::Never {
            return None;
        }
        let has_changed = self.handled > self.taken;
        // A state that is saved on request is not saved as it happens to be.
        let ages_at = self.ages_at.filter(|_| !has_changed || self.when != CheckpointPolicy::OnRequest);
        if self.retry_at.is_some() {
            let rests_until = self.rests_until.filter(|_| self.waiting.is_empty());
            return self.retry_at.max(rests_until).filter(|_| has_changed || ages_at.is_some());
        }
        let wanted = (self.wanted > self.taken).then_some(self.wanted_at);
        let by_policy = match self.when {
            CheckpointPolicy::EveryMessages(n) => {
                (has_changed && self.since_taken >= n.max(1)).then_some(Mono(0))
            }
            CheckpointPolicy::Every(interval) => self.changed_at.map(|at| at + interval),
            CheckpointPolicy::OnRequest | CheckpointPolicy::Never => None,
        };
        [wanted, by_policy, ages_at].into_iter().flatten().min()
    }

    /// The newest checkpoint is to be replaced by then, even by one of the same state.
    pub(super) fn ages_by(&mut self, at: Option<Mono>) {
        self.ages_at = at;
    }

    /// Whether the next checkpoint is wanted at once: somebody waits for it, or messages are counted, or moments. One
    /// that comes after a long time may as well come a little later.
    pub(super) fn is_urgent(&self) -> bool {
        let may_wait = match self.when {
            CheckpointPolicy::Every(interval) => interval >= GATHER_ROUTINE_SAVES * 5,
            _ => self.handled == self.taken,
        };
        !may_wait || self.wanted > self.taken || !self.waiting.is_empty() || self.is_unsettled()
    }

    /// A checkpoint of the state as it is now goes out; its number.
    pub(super) fn take(&mut self) -> u64 {
        self.in_flight = true;
        self.taken = self.handled;
        self.since_taken = 0;
        self.changed_at = None;
        (self.retry_at, self.rests_until) = (None, None);
        self.seq = self.next_seq;
        self.next_seq = self.seq.saturating_add(1);
        self.seq
    }

    /// Like [`CheckpointTracker::take`], for a state that was encoded right after message number `handled`.
    pub(super) fn take_up_to(&mut self, handled: u64) -> u64 {
        let seq = self.take();
        self.taken = handled;
        seq
    }

    /// The checkpoint that went out is durable. Whether it holds any message that none held before.
    pub(super) fn saved(&mut self) -> bool {
        (self.in_flight, self.is_new) = (false, false);
        self.failures = 0;
        self.durable_seq = self.seq;
        std::mem::replace(&mut self.durable, self.taken) < self.taken
    }

    /// The next reply that a durable checkpoint holds.
    pub(super) fn pop_durable(&mut self) -> Option<Box<dyn Withheld>> {
        let durable = if made(Mistake::RepliesReleasedEarly) { self.handled } else { self.durable };
        self.waiting.pop_front_if(|(number, _)| *number <= durable).map(|(_, reply)| reply)
    }

    /// The checkpoint that went out, or was about to, came to nothing. What it held counts as
    /// changed again.
    pub(super) fn failed(&mut self, now: Mono) {
        (self.in_flight, self.rests_until) = (false, None);
        self.since_taken = self.since_taken.saturating_add(self.taken - self.durable);
        self.taken = self.durable;
        self.retry_at = Some(now + backoff(CHECKPOINT_RETRY, self.failures));
        self.failures = self.failures.saturating_add(1);
    }

    /// After a failure: nothing is tried sooner, unless somebody waits for it.
    pub(super) fn rest_until(&mut self, at: Mono) {
        self.rests_until = Some(at);
    }

    /// Ends every wait.
    pub(super) fn fail_waiting(&mut self, error: &CallError) {
        for (_, reply) in self.waiting.drain(..) {
            reply.fail(error.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_state_that_only_ages_is_saved_when_that_is_due_and_tells_nothing_new() {
        for when in [
            CheckpointPolicy::OnRequest,
            CheckpointPolicy::EveryMessages(2),
            CheckpointPolicy::Every(Duration::from_secs(1)),
        ] {
            let mut checkpoints = CheckpointTracker::new(when, 0);
            assert_eq!(checkpoints.due_at(), None);
            checkpoints.ages_by(Some(Mono(5)));
            assert_eq!((checkpoints.due_at(), checkpoints.is_urgent()), (Some(Mono(5)), false));
            checkpoints.take();
            checkpoints.failed(Mono(6));
            assert!(checkpoints.due_at() > Some(Mono(6)), "{when:?}");
            checkpoints.take();
            assert!(!checkpoints.saved());
            checkpoints.handled(|| Mono(1));
            // What is saved on request is not saved as it happens to be.
            assert_eq!(
                checkpoints.due_at(),
                (when != CheckpointPolicy::OnRequest).then_some(Mono(5)),
                "{when:?}"
            );
            checkpoints.take();
            assert!(checkpoints.saved());
        }
    }

    #[test]
    fn who_waits_need_not_wait_for_the_end_of_a_rest() {
        let mut checkpoints = CheckpointTracker::new(CheckpointPolicy::OnRequest, 0);
        checkpoints.handled(|| Mono(1));
        checkpoints.want();
        checkpoints.failed(Mono(1));
        let soon = checkpoints.retry_at();
        checkpoints.rest_until(Mono(u64::MAX));
        assert_eq!(checkpoints.due_at(), Some(Mono(u64::MAX)));
        checkpoints.withhold(Box::new(Nobody), Mono(0));
        assert_eq!(checkpoints.due_at(), soon);
    }

    struct Nobody;

    impl Withheld for Nobody {
        fn release(self: Box<Self>) {}
        fn fail(self: Box<Self>, _: CallError) {}
    }

    #[test]
    fn a_checkpoint_is_urgent_unless_only_a_long_time_brings_it() {
        let changed = |when| {
            let mut checkpoints = CheckpointTracker::new(when, 0);
            checkpoints.handled(|| Mono(1));
            checkpoints
        };
        let mut checkpoints = changed(CheckpointPolicy::Every(Duration::from_secs(1)));
        assert!(!checkpoints.is_urgent());
        checkpoints.note_reliable();
        assert!(checkpoints.is_urgent(), "who sent it waits");
        checkpoints.take();
        checkpoints.saved();
        assert!(!checkpoints.is_urgent());
        checkpoints.want();
        assert!(!checkpoints.is_urgent(), "what is wanted is durable already");
        checkpoints.handled(|| Mono(2));
        checkpoints.want_by(Mono(9));
        assert!(checkpoints.is_urgent());
        for when in [
            CheckpointPolicy::Every(Duration::from_millis(20)),
            CheckpointPolicy::EveryMessages(1),
            CheckpointPolicy::OnRequest,
        ] {
            assert!(changed(when).is_urgent(), "{when:?}");
        }
    }
}
