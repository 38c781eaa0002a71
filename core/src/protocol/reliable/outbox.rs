//! The sender's half.

mod receiver_counters;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::ActorId;
use crate::limits::{
    MAX_BATCHES_UNDER_WAY, MAX_OUTBOX_BYTES, MAX_OUTBOX_MESSAGES, MAX_PARCELS, PARCELS_BYTES,
};
use crate::protocol::reliable::{ReliableMessage, note_failed_delivery};
use crate::util::blob::Blob;
use crate::util::extension::extension;

/// What each message weighs besides its payload, about.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// Messages that wait until a durable checkpoint of their receiver covers them: one lane for each target, and a few
/// batches of each lane under way at a time. The receiver takes them in order; when one comes to nothing, all after it
/// do, and they are brought again from the first (Go-Back-N).
///
/// Each carries a stamp: how far the sender's own checkpoints must reach before it may leave. Stamps are not
/// saved: what a checkpoint holds may leave.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReliableOutbox {
    /// The newest number given out.
    newest: u64,
    lanes: BTreeMap<ActorId, OutboxLane>,
    #[serde(skip)]
    messages: usize,
    #[serde(skip)]
    bytes: usize,
    /// Lanes that may have something to do.
    #[serde(skip)]
    pending: BTreeSet<ActorId>,
    /// Lanes that wait before they try again.
    #[serde(skip)]
    resting: BTreeSet<(Mono, ActorId)>,
    /// Numbers and targets of messages that must arrive before any later message leaves, oldest first.
    #[serde(skip)]
    barriers: VecDeque<(u64, ActorId)>,
    #[serde(default, skip_serializing_if = "OutboxExtension::is_empty")]
    extension: OutboxExtension,
}

extension! {
    /// The fields that release 2a3b924 does not know.
    struct OutboxExtension {
        /// Lanes for later lives of a target, oldest first. Each starts when the lane before it is gone.
        successors: BTreeMap<ActorId, VecDeque<OutboxLane>>,
        /// Whether the sender has asked to stop. It ends when the outbox is empty.
        is_closed: bool,
        /// How many messages each receiver was sent, if the outbox numbers them separately. It needs level 7.
        sent_to: Option<BTreeMap<ActorId, u64>>,
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct OutboxLane {
    /// Tells it from another lane to the same target, before or after: the number of its first message.
    #[serde(skip)]
    id: u64,
    /// The target's life; none until it is known.
    life: Option<u64>,
    waiting: VecDeque<KeptMessage>,
    #[serde(skip)]
    bound_at: u64,
    /// Jobs under way.
    #[serde(skip)]
    jobs: usize,
    /// Whether they are all there may be: a question, or messages whose replies are wanted.
    #[serde(skip)]
    alone: bool,
    /// Messages up to this one are under way.
    #[serde(skip)]
    sent: u64,
    /// A job came to nothing: for how long to wait when all others have ended too.
    #[serde(skip)]
    broken: Option<Duration>,
    /// Until it is woken nothing of it leaves.
    #[serde(skip)]
    is_resting: bool,
    #[serde(skip)]
    failures: u32,
    #[serde(skip)]
    timed_out_ms: u64,
    /// The newest message that was waiting when the lookup of the target's life began.
    #[serde(skip)]
    looked_up: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KeptMessage {
    reliable: ReliableMessage,
    #[serde(skip)]
    stamp: u64,
}

impl KeptMessage {
    fn weight(&self) -> usize {
        self.reliable.payload.len() + self.reliable.message.len() + MESSAGE_OVERHEAD_BYTES
    }
}

/// A message that is to be sent.
#[derive(Debug, Clone)]
pub struct OutgoingMessage<'a> {
    /// Its name.
    pub name: &'a str,
    /// It, encoded.
    pub payload: Vec<u8>,
    /// Whether the reply is wanted.
    pub is_ask: bool,
}

/// Messages of one lane that may leave now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxBatch {
    /// To whom.
    pub to: ActorId,
    /// Of which lane: to be given back with what became of the job.
    pub lane: u64,
    /// In which of its lives.
    pub life: u64,
    /// All messages to that target up to this number have arrived, and their replies are here.
    pub answered: u64,
    /// In order.
    pub items: Vec<ReliableMessage>,
    /// See [`BatchExtension::timed_out_ms`](super::BatchExtension::timed_out_ms).
    pub timed_out_ms: u64,
}

/// Something to do for an outbox. Each is answered, by [`ReliableOutbox::delivered`] and its like or
/// [`ReliableOutbox::bind`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutboxTask {
    /// Bring these.
    Deliver(OutboxBatch),
    /// Find out which life the target is in.
    Resolve {
        /// Whose.
        to: ActorId,
        /// For which lane: to be given back with the answer.
        lane: u64,
    },
}

impl ReliableOutbox {
    /// An outbox as a checkpoint held it.
    #[must_use]
    pub fn restored(mut self) -> Self {
        self.pending = self.lanes.keys().cloned().collect();
        for lane in self.lanes.values_mut().chain(self.extension.successors.values_mut().flatten()) {
            lane.id = lane.waiting.front().map_or(0, |kept| kept.reliable.seq);
        }
        (self.messages, self.bytes) = (self.kept().count(), self.kept().map(KeptMessage::weight).sum());
        self
    }

    /// An outbox whose next message has a given number.
    pub fn beginning_at(seq: u64) -> Self {
        Self { newest: seq.saturating_sub(1), ..Self::default() }
    }

    /// Adds a message, which may leave once the sender's checkpoints reach `stamp`; its number, or none if there is
    /// no room.
    #[cfg_attr(not(feature = "canary"), allow(dead_code, reason = "only tests and measurements use it"))]
    pub fn push(
        &mut self,
        to: &ActorId,
        life: impl FnOnce() -> Option<u64>,
        message: OutgoingMessage<'_>,
        stamp: u64,
    ) -> Option<u64> {
        self.push_to_current_life(to, life, |_| false, message, stamp)
    }

    /// Like [`ReliableOutbox::push`], but the message starts a new lane if the waiting ones are for a life that
    /// `has_ended`. It must not be dropped with them.
    #[inline]
    pub fn push_to_current_life(
        &mut self,
        to: &ActorId,
        life: impl FnOnce() -> Option<u64>,
        has_ended: impl FnOnce(u64) -> bool,
        message: OutgoingMessage<'_>,
        stamp: u64,
    ) -> Option<u64> {
        if self.messages >= MAX_OUTBOX_MESSAGES || self.bytes >= MAX_OUTBOX_BYTES {
            return None;
        }
        self.newest = self.newest.saturating_add(1);
        let seq = self.newest;
        let new_lane = || OutboxLane { id: seq, life: life(), bound_at: stamp, ..OutboxLane::default() };
        let successors = &mut self.extension.successors;
        let lane = match self.lanes.get_mut(to) {
            Some(first) => {
                let last = successors.get_mut(to).and_then(VecDeque::back_mut).unwrap_or(first);
                if last.life.is_some_and(has_ended) {
                    let lanes = successors.entry(to.clone()).or_default();
                    lanes.push_back(new_lane());
                    lanes.back_mut()?
                } else {
                    last
                }
            }
            None => self.lanes.entry(to.clone()).or_insert_with(new_lane),
        };
        // An empty lane is dropped: all that went before is durable at the target.
        let after = lane.waiting.back().map_or(0, |last| last.reliable.seq);
        let OutgoingMessage { name, payload, is_ask } = message;
        let reliable =
            ReliableMessage { seq, after, message: name.to_owned(), payload: payload.into(), is_ask };
        let kept = KeptMessage { reliable, stamp };
        self.messages += 1;
        self.bytes += kept.weight();
        lane.waiting.push_back(kept);
        self.count_message(to);
        if !self.pending.contains(to) {
            self.pending.insert(to.clone());
        }
        Some(seq)
    }

    /// What may be done now, given how far the sender's checkpoints reach.
    pub fn next(&mut self, durable: u64) -> Option<OutboxTask> {
        let mut idle = Vec::new();
        let mut found = None;
        let last = self.last_before_barrier();
        for to in &self.pending {
            let Some(lane) = self.lanes.get_mut(to).filter(|lane| lane.may_begin()) else {
                idle.push(to.clone());
                continue;
            };
            found = lane.begin(to, durable, last);
            if found.is_some() {
                break;
            }
        }
        for to in idle {
            self.pending.remove(&to);
        }
        found
    }

    /// A target's life became known: messages leave once the sender's checkpoints hold that, at `stamp`.
    pub fn bind(&mut self, to: &ActorId, id: u64, life: u64, stamp: u64, now: Mono) {
        if let Some(lane) = self.lane(to, id).filter(|lane| lane.life.is_none()) {
            (lane.life, lane.bound_at) = (Some(life), stamp);
        }
        self.ended(to, id, now);
    }

    /// Moves the messages that were added during the lookup of the target's life to a lane of their own, which does its
    /// own lookup. The target may have been created between the answer and those messages.
    pub fn split_after_lookup(&mut self, to: &ActorId, id: u64) {
        let Some(lane) = self.lane(to, id).filter(|lane| lane.life.is_none()) else { return };
        let older = lane.waiting.partition_point(|kept| kept.reliable.seq <= lane.looked_up);
        let mut waiting = lane.waiting.split_off(older);
        let Some(first) = waiting.front_mut() else { return };
        first.reliable.after = 0;
        let lane = OutboxLane { id: first.reliable.seq, waiting, ..OutboxLane::default() };
        self.extension.successors.entry(to.clone()).or_default().push_front(lane);
    }

    /// The messages with these numbers are durable at their target.
    pub fn delivered(&mut self, to: &ActorId, id: u64, numbers: RangeInclusive<u64>, now: Mono) {
        let Some(lane) = self.lanes.get_mut(to).filter(|lane| lane.id == id) else { return };
        lane.failures = 0;
        let end = lane.waiting.partition_point(|kept| kept.reliable.seq <= *numbers.end());
        let start = lane.waiting.partition_point(|kept| kept.reliable.seq < *numbers.start());
        for kept in lane.waiting.drain(start.min(end)..end) {
            self.messages = self.messages.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(kept.weight());
        }
        if lane.waiting.is_empty() {
            self.remove_lane(to);
        } else {
            self.ended(to, id, now);
        }
    }

    /// A part of a batch was delivered: as much as one receipt has room for replies to. The rest is sent again at once.
    pub fn partly_delivered(&mut self, to: &ActorId, id: u64, numbers: RangeInclusive<u64>, now: Mono) {
        if let Some(lane) = self.lane(to, id) {
            lane.sent = lane.sent.min(*numbers.end());
        }
        self.delivered(to, id, numbers, now);
    }

    /// Records how long a delivery has waited in vain, which determines the timeout of later ones.
    pub fn note_unanswered(&mut self, to: &ActorId, id: u64, took: Duration) {
        if let Some(lane) = self.lane(to, id) {
            note_failed_delivery(&mut lane.timed_out_ms, took);
        }
    }

    /// A job came to nothing: it is tried again after a wait that `pause` draws from the failures in a row.
    pub fn failed(&mut self, to: &ActorId, id: u64, now: Mono, pause: impl FnOnce(u32) -> Duration) {
        let Some(lane) = self.lane(to, id) else { return };
        if lane.broken.is_none() {
            lane.broken = Some(pause(lane.failures));
            lane.failures = lane.failures.saturating_add(1);
        }
        self.ended(to, id, now);
    }

    /// The target's life is over, or it never began: how many messages it did not confirm, if nobody was told yet.
    pub fn over(&mut self, to: &ActorId, id: u64) -> u64 {
        if self.lane(to, id).is_none() {
            return 0;
        }
        let Some(lane) = self.remove_lane(to) else { return 0 };
        self.messages = self.messages.saturating_sub(lane.waiting.len());
        let weight: usize = lane.waiting.iter().map(KeptMessage::weight).sum();
        self.bytes = self.bytes.saturating_sub(weight);
        lane.waiting.len() as u64
    }

    /// Ends the rests that are over.
    pub fn wake(&mut self, now: Mono) {
        while self.resting.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, to)) = self.resting.pop_first() else { return };
            if let Some(lane) = self.lanes.get_mut(&to) {
                lane.is_resting = false;
                self.pending.insert(to);
            }
        }
    }

    /// When the next rest ends.
    pub fn wakes_at(&self) -> Option<Mono> {
        self.resting.first().map(|(at, _)| *at)
    }

    /// Whether so much waits that the sender should take in nothing more for now.
    pub fn is_heavy(&self) -> bool {
        self.weight() >= MAX_OUTBOX_BYTES / 2
    }

    /// How close it is to either of its limits, on a scale from 0 to [`MAX_OUTBOX_BYTES`].
    pub fn weight(&self) -> usize {
        self.bytes.max(self.messages.saturating_mul(MAX_OUTBOX_BYTES / MAX_OUTBOX_MESSAGES))
    }

    /// What its messages say, in the order in which it is written.
    pub fn payloads(&self) -> impl Iterator<Item = &Blob> {
        self.kept().map(|kept| &kept.reliable.payload)
    }

    /// How many messages wait for each target.
    pub fn backlog(&self) -> impl Iterator<Item = (&ActorId, usize)> {
        self.lanes.iter().map(|(to, first)| (to, self.backlog_of(to, first)))
    }

    fn backlog_of(&self, to: &ActorId, first: &OutboxLane) -> usize {
        let later = self.extension.successors.get(to).into_iter().flatten();
        first.waiting.len() + later.map(|lane| lane.waiting.len()).sum::<usize>()
    }

    /// The number of the oldest message that waits for a target.
    pub fn oldest(&self, to: &ActorId) -> Option<u64> {
        Some(self.lanes.get(to)?.waiting.front()?.reliable.seq)
    }

    /// Records that the sender has asked to stop.
    pub fn close(&mut self) {
        self.extension.is_closed = true;
    }

    /// Whether the sender has asked to stop.
    pub fn is_closed(&self) -> bool {
        self.extension.is_closed
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// How many messages wait.
    pub fn len(&self) -> usize {
        self.messages
    }

    /// The newest number given out.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    fn kept(&self) -> impl Iterator<Item = &KeptMessage> {
        self.lanes.values().chain(self.extension.successors.values().flatten()).flat_map(|lane| &lane.waiting)
    }

    /// Removes a target's lane. Its successor, if there is one, takes its place.
    fn remove_lane(&mut self, to: &ActorId) -> Option<OutboxLane> {
        let Some(lanes) = self.extension.successors.get_mut(to) else { return self.lanes.remove(to) };
        let next = lanes.pop_front();
        if lanes.is_empty() {
            self.extension.successors.remove(to);
        }
        let Some(next) = next else { return self.lanes.remove(to) };
        self.pending.insert(to.clone());
        self.lanes.insert(to.clone(), next)
    }

    fn lane(&mut self, to: &ActorId, id: u64) -> Option<&mut OutboxLane> {
        self.lanes.get_mut(to).filter(|lane| lane.id == id)
    }

    /// One job of a lane has ended.
    fn ended(&mut self, to: &ActorId, id: u64, now: Mono) {
        let Some(lane) = self.lanes.get_mut(to).filter(|lane| lane.id == id) else { return };
        lane.jobs = lane.jobs.saturating_sub(1);
        if lane.jobs == 0 {
            lane.alone = false;
        }
        match lane.broken {
            None => drop(self.pending.insert(to.clone())),
            Some(pause) if lane.jobs == 0 => {
                // All that was under way is brought again.
                (lane.broken, lane.sent) = (None, 0);
                lane.is_resting = true;
                self.resting.insert((now + pause, to.clone()));
            }
            Some(_) => {}
        }
    }
}

/// Barriers: messages that no later message overtakes, whatever its target.
impl ReliableOutbox {
    /// Makes the newest message, which was sent to `to`, a barrier.
    pub fn add_barrier(&mut self, to: &ActorId) {
        self.barriers.push_back((self.newest, to.clone()));
    }

    /// Marks the barriers of a restored outbox. `is_barrier` gets the target and the name of each message.
    pub fn restore_barriers(&mut self, is_barrier: impl Fn(&ActorId, &str) -> bool) {
        let later =
            self.extension.successors.iter().flat_map(|(to, lanes)| lanes.iter().map(move |l| (to, l)));
        for (to, lane) in self.lanes.iter().chain(later) {
            let barriers = lane.waiting.iter().filter(|kept| is_barrier(to, &kept.reliable.message));
            self.barriers.extend(barriers.map(|kept| (kept.reliable.seq, to.clone())));
        }
        self.barriers.make_contiguous().sort_unstable_by_key(|(seq, _)| *seq);
    }

    /// Removes leading barriers that were delivered or abandoned, and returns the number of the oldest remaining one.
    pub fn clear_barriers(&mut self) -> Option<u64> {
        while let Some((seq, to)) = self.barriers.front() {
            let oldest = self.lanes.get(to).and_then(|lane| lane.waiting.front());
            if oldest.is_some_and(|kept| kept.reliable.seq <= *seq) {
                return Some(*seq);
            }
            self.barriers.pop_front();
        }
        None
    }

    /// The number of the newest barrier.
    pub fn newest_barrier(&self) -> Option<u64> {
        self.barriers.back().map(|(seq, _)| *seq)
    }

    /// Whether a barrier waits behind the message `seq` to `to`.
    pub fn precedes_barrier(&self, to: &ActorId, seq: u64) -> bool {
        self.barriers.iter().any(|(barrier, target)| *barrier > seq && target == to)
    }

    /// The number of the last message that may leave. Consecutive barriers leave together.
    fn last_before_barrier(&self) -> u64 {
        let Some((first, _)) = self.barriers.front() else { return u64::MAX };
        let run = self.barriers.iter().zip(*first..=u64::MAX).take_while(|((seq, _), next)| seq == next);
        run.last().map_or(*first, |(_, seq)| seq)
    }
}

impl OutboxLane {
    fn may_begin(&self) -> bool {
        let has_more =
            self.life.is_none() || self.waiting.back().is_some_and(|kept| kept.reliable.seq > self.sent);
        has_more
            && self.jobs < MAX_BATCHES_UNDER_WAY
            && !self.alone
            && self.broken.is_none()
            && !self.is_resting
    }

    fn begin(&mut self, to: &ActorId, durable: u64, last: u64) -> Option<OutboxTask> {
        let Some(life) = self.life else {
            // The lookup may create the receiver, which a rollback of the sender would not undo.
            self.waiting.front().filter(|kept| kept.stamp <= durable)?;
            self.alone = true;
            self.looked_up = self.waiting.back().map_or(0, |kept| kept.reliable.seq);
            self.jobs += 1;
            return Some(OutboxTask::Resolve { to: to.clone(), lane: self.id });
        };
        let items = if self.bound_at <= durable { self.batch(durable, last) } else { vec![] };
        // Replies come with the receipt of their batch: no other receipt may overtake that.
        let alone = items.iter().any(|reliable| reliable.is_ask);
        let last = items.last()?.seq;
        if alone && self.jobs > 0 {
            return None;
        }
        (self.sent, self.alone) = (last, alone);
        self.jobs += 1;
        let answered = self.waiting.front().map_or(0, |oldest| oldest.reliable.seq.saturating_sub(1));
        Some(OutboxTask::Deliver(OutboxBatch {
            to: to.clone(),
            lane: self.id,
            life,
            answered,
            items,
            timed_out_ms: self.timed_out_ms,
        }))
    }

    /// The next messages that may leave and are not under way, up to number `last`.
    fn batch(&self, durable: u64, last: u64) -> Vec<ReliableMessage> {
        let mut bytes = 0;
        let fits = |kept: &&KeptMessage| {
            let fits = bytes == 0 || bytes + kept.weight() <= PARCELS_BYTES;
            bytes += kept.weight();
            fits
        };
        let first = self.waiting.partition_point(|kept| kept.reliable.seq <= self.sent);
        let ready = self
            .waiting
            .iter()
            .skip(first)
            .take_while(|kept| kept.stamp <= durable && kept.reliable.seq <= last);
        ready.take(MAX_PARCELS).take_while(fits).map(|kept| kept.reliable.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_that_finds_no_actor_drops_only_the_messages_that_preceded_it() {
        let (mut outbox, to) = (ReliableOutbox::default(), ActorId::new("sink", "b").unwrap());
        let content = || OutgoingMessage { name: "m", payload: vec![], is_ask: false };
        outbox.push(&to, || None, content(), 0).unwrap();
        assert_eq!(outbox.next(0), Some(OutboxTask::Resolve { to: to.clone(), lane: 1 }));
        outbox.push(&to, || None, content(), 0).unwrap();
        outbox.split_after_lookup(&to, 1);
        assert_eq!((outbox.over(&to, 1), outbox.len(), outbox.oldest(&to)), (1, 1, Some(2)));
        assert_eq!(outbox.next(0), Some(OutboxTask::Resolve { to: to.clone(), lane: 2 }));
        outbox.bind(&to, 2, 40, 0, Mono(1));
        let Some(OutboxTask::Deliver(batch)) = outbox.next(0) else { panic!("nothing leaves") };
        assert_eq!((batch.life, batch.items[0].seq, batch.items[0].after), (40, 2, 0));
    }
}
