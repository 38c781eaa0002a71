//! One activation's reliable messages: the session table and the outbox that its checkpoints hold.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::Duration;

use crate::actor::codec::CodecError;
use crate::actor::later::SavedReplies;
use crate::actor::policy::Outbox as Mode;
use crate::actor::reliable::batch::InboundBatch;
use crate::actor::reliable::link::{ReliableLink, SendError};
use crate::actor::reliable::sender::{Follow, ReliableSender, Returned};
use crate::actor::timers::{SavedTimers, Timers};
use crate::canary::{Mistake, made};
use crate::clock::Mono;
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::limits::{
    IDLE_SWEEP, MAX_DEAD_LETTER_BYTES, MAX_DEAD_LETTERS, MAX_OUTBOX_BYTES, MAX_SESSIONS_BYTES,
    REPLIES_BEFORE_SWEEP, SESSION_EXPIRY, SESSIONS_BEFORE_SWEEP, STALL_PATIENCE,
};
use crate::protocol::actor_watch::Watching;
use crate::protocol::event::Event;
use crate::protocol::reliable::{
    Inbox, InboxVerdict, MessageSource, OutgoingMessage, ReliableMessage, ReliableOutbox, Replied,
    SenderStanding,
};
use crate::util::rope::Rope;

/// A reliable message that is no longer retried, because its handler panicked too often or it could not be decoded.
///
/// Timers and notifications can become dead letters too. Their sender is the actor itself. A notification is named
/// `on_change` or `on_undelivered`, and its payload is the other actor's id as text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The sender of the message.
    pub from: MessageSource,
    /// The message's name.
    pub message: String,
    /// The encoded message, truncated to [`MAX_DEAD_LETTER_BYTES`](crate::limits::MAX_DEAD_LETTER_BYTES).
    pub payload: ByteBuf,
    /// The reason why the message could not be handled.
    pub why: String,
}

/// What a checkpoint holds besides the state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedMessages {
    inbox: Inbox,
    pub(super) outbox: ReliableOutbox,
    dead: VecDeque<DeadLetter>,
    #[serde(default)]
    pub(crate) timers: SavedTimers,
    #[serde(default)]
    pub(crate) watched: BTreeMap<ActorId, Watching>,
    #[serde(default, skip_serializing_if = "SavedReplies::is_empty")]
    pub(crate) late: SavedReplies,
}

impl SavedMessages {
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, CodecError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        crate::msgpack::from_slice(bytes).map_err(CodecError::new)
    }
}

/// Whether a message goes to the actor.
pub(crate) enum InboundDecision {
    Handle,
    /// It was taken before.
    Skip,
    /// Not now: the sender tries again.
    Refuse,
    /// The same, because too many senders are remembered.
    Full,
    /// Never, and the sender is told why.
    Deny(CallError),
}

pub(crate) struct ReliableState {
    mode: Mode,
    sender: ReliableSender,
    inbox: Inbox,
    dead: VecDeque<DeadLetter>,
    /// How many senders, and how long replies to them, are remembered before those are looked for that have ended.
    sweep_at: (usize, usize),
    /// While there are many: when they are looked for whatever came meanwhile, and after which wait.
    sweep_by: Option<(Mono, Duration)>,
    /// The number of the message that is being handled.
    stamp: u64,
    /// Until the message with this number is durable, an eager outbox sends only what a checkpoint holds.
    held_until: u64,
    sent: bool,
    /// The weight of the outbox before that handler's first send.
    backlog: usize,
    /// Whether that handler has found the outbox full.
    was_full: bool,
    heavy: Option<Heavy>,
}

/// Backpressure is logged after this many pauses, and whenever their number has doubled.
const PAUSES_BEFORE_WARNING: u32 = 64;

/// An outbox that is at least half full.
struct Heavy {
    /// When the last pause began.
    since: Mono,
    /// The weight above which the next pause begins.
    limit: usize,
    pauses: u32,
}

impl ReliableState {
    /// The reliable messages of an activation, as its checkpoint held them.
    pub(crate) fn new(
        me: MessageSource,
        mode: Mode,
        link: Arc<dyn ReliableLink>,
        saved: SavedMessages,
    ) -> Self {
        Self {
            mode,
            sender: ReliableSender::new(me, link, saved.outbox.restored()),
            inbox: saved.inbox.restored(),
            dead: saved.dead,
            sweep_at: (SESSIONS_BEFORE_SWEEP, REPLIES_BEFORE_SWEEP),
            sweep_by: None,
            stamp: 0,
            held_until: 0,
            sent: false,
            backlog: 0,
            was_full: false,
            heavy: None,
        }
    }

    /// Chooses how a new actor numbers its messages. Its first checkpoint records that before any message leaves.
    pub(crate) fn begin_life(&mut self) {
        if self.mode == Mode::Eager && self.link().allows_receiver_counters() {
            self.sender.outbox = ReliableOutbox::with_receiver_counters();
        }
    }

    /// What the next checkpoint is to hold: nothing for an actor that has nothing to do with reliable messages,
    /// timers or watches.
    pub(crate) fn save(
        &mut self,
        timers: &Timers,
        watched: &BTreeMap<ActorId, Watching>,
        late: &SavedReplies,
        now: &dyn Fn() -> Mono,
    ) -> Result<Rope, CodecError> {
        self.sweep(now);
        let outbox = &self.sender.outbox;
        let has_sessions = !self.inbox.is_empty()
            || outbox.newest() > 0
            || outbox.is_closed()
            || outbox.has_receiver_counters();
        if !has_sessions && self.dead.is_empty() && timers.is_empty() && watched.is_empty() && late.is_empty()
        {
            return Ok(Rope::default());
        }
        let forgotten = made(Mistake::SessionsNotSaved).then(Inbox::default);
        let inbox = forgotten.as_ref().unwrap_or(&self.inbox);
        let timers = timers.save(now());
        let long = inbox.replies_to_all().chain(outbox.payloads());
        let saved = match late.is_empty() {
            true => Rope::encode(&(inbox, outbox, &self.dead, timers, watched), long),
            false => Rope::encode(&(inbox, outbox, &self.dead, timers, watched, late), long),
        };
        let saved = saved.map_err(CodecError::new)?;
        // One that is longer would be refused by those who are to hold it, and by who restores it.
        if saved.len() > MAX_SESSIONS_BYTES {
            self.inbox.forget_replies(0, None);
            let (is, most) = (saved.len(), MAX_SESSIONS_BYTES);
            return Err(CodecError::new(format!(
                "the actor's reliable messages and timers take {is} bytes; the limit is {most}"
            )));
        }
        Ok(saved)
    }

    /// Forgets senders that have ended, once there are many or they have been here for a while.
    fn sweep(&mut self, now: &dyn Fn() -> Mono) {
        let ((senders, replies), (most_senders, most_replies)) = (self.inbox.size(), self.sweep_at);
        if senders < SESSIONS_BEFORE_SWEEP && replies < REPLIES_BEFORE_SWEEP {
            // Or a checkpoint would be due all the time, to look for nobody.
            self.sweep_by = None;
            return;
        }
        let (now, is_full) = (now(), senders >= most_senders || replies >= most_replies);
        let due = self.sweep_by.filter(|(at, _)| *at <= now);
        if is_full || due.is_some() {
            let link = &self.sender.link;
            self.sweep_at = self.inbox.sweep(|sender| link.standing(sender) == SenderStanding::Over);
            // Who finds nothing looks less and less often.
            let pause = due.map_or(IDLE_SWEEP, |(_, pause)| (pause * 2).min(SESSION_EXPIRY));
            self.sweep_by = Some((now + pause, pause));
        }
        let (senders, replies) = self.inbox.size();
        if senders < SESSIONS_BEFORE_SWEEP && replies < REPLIES_BEFORE_SWEEP {
            self.sweep_by = None;
        } else if self.sweep_by.is_none() {
            self.sweep_by = Some((now + IDLE_SWEEP, IDLE_SWEEP));
        }
    }

    /// By when a checkpoint is due to get rid of senders that have ended, though nothing else comes.
    pub(crate) fn sweeps_by(&self) -> Option<Mono> {
        self.sweep_by.map(|(at, _)| at)
    }

    /// Tells the users of this peer.
    pub(crate) fn tell(&self, event: Event) {
        self.sender.link.emit(event);
    }

    /// Message number `stamp` is a reliable one. A recovery from a savepoint ends all sessions, so their messages are
    /// not replayed. A receiver that was ahead of this actor would then discard its next messages as duplicates.
    pub(crate) fn note_source(&mut self, from: &MessageSource, stamp: u64) {
        if self.mode == Mode::Eager
            && matches!(from, MessageSource::Client(_))
            && self.link().has_savepoints()
        {
            self.held_until = stamp;
        }
    }

    /// Whether an eager outbox has messages that may be waiting for a checkpoint. See [`ReliableState::note_source`].
    pub(crate) fn is_holding(&self, durable: u64) -> bool {
        durable < self.held_until && !self.is_drained()
    }

    /// The handler of message number `stamp` is about to run.
    pub(crate) fn begin(&mut self, stamp: u64) {
        (self.stamp, self.sent) = (stamp, false);
        self.was_full = false;
    }

    /// If earlier messages have left that handler too little room, the weight below which a retry has twice as much.
    /// A handler that sends more than any outbox holds thus soon runs with an empty one, and has no excuse.
    pub(crate) fn limit_for_retry(&self) -> Option<usize> {
        let room = MAX_OUTBOX_BYTES.saturating_sub(self.backlog);
        (self.was_full && self.backlog > 0).then(|| MAX_OUTBOX_BYTES.saturating_sub(2 * room).max(1))
    }

    /// Whether the outbox still weighs `limit` or more. Reports the wait if so.
    pub(crate) fn must_wait_for_room(&self, limit: usize) -> bool {
        let must_wait = self.outbox().weight() >= limit;
        if must_wait && let Some((to, _)) = self.outbox().backlog().max_by_key(|(_, messages)| *messages) {
            self.link().report_wait(
                format!("room in the outbox of the actor {}, whose messages wait for {to}", self.me()),
                "Check that receiver. Actors that fill each other's outboxes must handle `SendError::Full`.",
            );
        }
        must_wait
    }

    /// Removes the session table of an actor that has stopped.
    pub(crate) fn take_inbox(&mut self) -> Inbox {
        std::mem::take(&mut self.inbox)
    }

    /// Whether that handler has sent anything.
    pub(crate) fn has_sent(&self) -> bool {
        self.sent
    }

    pub(crate) fn outbox(&self) -> &ReliableOutbox {
        &self.sender.outbox
    }

    pub(crate) fn outbox_mut(&mut self) -> &mut ReliableOutbox {
        &mut self.sender.outbox
    }

    pub(crate) fn link(&self) -> &Arc<dyn ReliableLink> {
        &self.sender.link
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    /// Queues a message for this life of its receiver, or else for the current one.
    pub(crate) fn push(
        &mut self,
        to: &ActorId,
        life: Option<u64>,
        name: &str,
        payload: Vec<u8>,
    ) -> Result<(), SendError> {
        if !self.sent {
            self.backlog = self.sender.outbox.weight();
        }
        let content = OutgoingMessage { name, payload, is_ask: false };
        let had_counters_left = !self.sender.outbox.is_out_of_counters();
        let number = match life {
            Some(life) => self.sender.push_to_life(to, life, content, self.stamp),
            None => self.sender.push(to, content, self.stamp),
        };
        if number.is_none() {
            self.was_full = true;
            if let MessageSource::Actor { id, .. } = &self.sender.me {
                self.tell(Event::Stalled { actor: id.clone() });
            }
            return Err(SendError::Full);
        }
        if had_counters_left && self.sender.outbox.is_out_of_counters() {
            crate::warn!(
                actor = %self.sender.me,
                advice = "further receivers share one sequence; use `Outbox::Held` for this kind, unless the \
                 order of its sends is deterministic across all receivers",
                "an eager actor has too many receivers to number their messages separately"
            );
        }
        self.sent = true;
        self.sender.has_pending_work |= self.mode == Mode::Eager && self.stamp > self.held_until;
        Ok(())
    }

    /// A checkpoint has become durable.
    pub(crate) fn mark_pending(&mut self) {
        self.sender.has_pending_work |= !self.is_drained();
    }

    pub(crate) fn has_pending_work(&self) -> bool {
        self.sender.has_pending_work
    }

    /// Sends off all that may leave, given how far the checkpoints reach.
    pub(crate) fn run_jobs(&mut self, durable: u64) {
        let is_eager = self.mode == Mode::Eager && !self.is_holding(durable);
        self.sender.run_jobs(if is_eager { u64::MAX } else { durable });
    }

    pub(crate) fn poll_returned(&mut self, task: &mut Task<'_>) -> Poll<Returned> {
        self.sender.poll_returned(task)
    }

    /// `number` is that of the change which this may be.
    pub(crate) fn returned(&mut self, returned: Returned, now: Mono, number: u64) -> Follow {
        let follow = self.sender.returned(returned, now, number);
        self.sender.report(&follow);
        follow
    }

    pub(crate) fn wakes_at(&self) -> Option<Mono> {
        self.sender.outbox.wakes_at()
    }

    pub(crate) fn wake(&mut self, now: Mono) {
        self.sender.wake(now);
    }

    /// Until when nothing new should be taken in, because so much waits to leave.
    pub(crate) fn stalls_until(&mut self, now: impl FnOnce() -> Mono) -> Option<Mono> {
        if !self.sender.outbox.is_heavy() {
            self.heavy = None;
            return None;
        }
        let (now, weight) = (now(), self.sender.outbox.weight());
        // Actors that send to each other get receipts only after whole batches, so they need room to forward one.
        let limit = weight + MAX_OUTBOX_BYTES.saturating_sub(weight) / 8;
        let heavy = self.heavy.get_or_insert(Heavy { since: now, limit, pauses: 1 });
        if weight > heavy.limit {
            *heavy = Heavy { since: now, limit: weight, pauses: heavy.pauses.saturating_add(1) };
            if heavy.pauses >= PAUSES_BEFORE_WARNING && heavy.pauses.is_power_of_two() {
                crate::warn!(
                    actor = %self.sender.me, messages = self.sender.outbox.len(),
                    advice = "its receivers are down or slower, so check them; if actors send to each other, \
                     keep the backlog in their states and send it in parts",
                    "an actor is slowed down because its outbox keeps growing"
                );
            }
        }
        let until = heavy.since + STALL_PATIENCE;
        (now < until).then_some(until)
    }

    /// How many messages have not arrived, as far as is known.
    pub(crate) fn unsettled(&self) -> usize {
        self.sender.outbox.len()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.sender.outbox.is_empty()
    }

    /// Records, for the next checkpoint, that the actor has asked to stop.
    pub(crate) fn close(&mut self) {
        self.sender.outbox.close();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.sender.outbox.is_closed()
    }

    /// See [`ReliableSender::report_unsent`].
    pub(crate) fn report_unsent(&self) {
        self.sender.report_unsent();
    }

    /// Whether this reliable message has been handled already.
    pub(crate) fn has_handled(&self, from: &MessageSource, reliable: &ReliableMessage) -> bool {
        matches!(self.inbox.judge(from, reliable), InboxVerdict::Known)
    }

    /// Whether this reliable message is the next one of its sender.
    pub(crate) fn is_next(&self, from: &MessageSource, reliable: &ReliableMessage) -> bool {
        matches!(self.inbox.judge(from, reliable), InboxVerdict::Next)
    }

    /// Whether a reliable message is to be handled; notes it as taken then.
    pub(crate) fn admit(&mut self, from: &MessageSource, reliable: &ReliableMessage) -> InboundDecision {
        match self.inbox.judge(from, reliable) {
            InboxVerdict::Known => return InboundDecision::Skip,
            InboxVerdict::Other => {
                return InboundDecision::Deny(CallError::unknown(Reason::OtherMessage(reliable.seq)));
            }
            InboxVerdict::Early => return InboundDecision::Refuse,
            InboxVerdict::Next => {}
        }
        // One that is not in the table is new, or was forgotten after its end.
        if !self.inbox.knows(from) {
            if !matches!(self.sender.link.standing(from), SenderStanding::Current(_)) {
                return InboundDecision::Refuse;
            }
            if self.inbox.is_full() {
                return InboundDecision::Full;
            }
        }
        if self.inbox.contradicts(from, reliable) {
            crate::error!(
                actor = %self.sender.me, %from,
                advice = "do not trust the receivers' states; use `Outbox::Held` for this kind, and run the \
                 job again",
                "an eager actor changed the order of its messages in a replay; some may be lost or duplicated"
            );
        }
        self.inbox.take(from, reliable.seq);
        if let MessageSource::Client(_) = from {
            self.inbox.mark(from, reliable);
        }
        InboundDecision::Handle
    }

    /// Whether messages may be taken of who brings these. A client says which replies it has.
    pub(crate) fn hear(&mut self, InboundBatch { from, answered, generation, .. }: &InboundBatch) -> bool {
        if let MessageSource::Client(_) = from {
            match self.sender.link.standing(from) {
                SenderStanding::Current(current) if current == *generation => {}
                // Another client has the session, here or where this one was let in.
                SenderStanding::Current(_) | SenderStanding::NotYet => return false,
                SenderStanding::Over => {
                    self.inbox.forget(from);
                    return false;
                }
            }
        }
        self.inbox.answered(from, *answered);
        true
    }

    pub(crate) fn remember(&mut self, from: &MessageSource, seq: u64, reply: Replied) {
        self.inbox.remember(from, seq, reply);
    }

    /// See [`Inbox::replies`].
    pub(crate) fn replies(
        &self,
        from: &MessageSource,
        first: u64,
        last: u64,
    ) -> (u64, BTreeMap<u64, Replied>) {
        self.inbox.replies(from, first, last)
    }

    pub(crate) fn dead_letter(&mut self, from: &MessageSource, reliable: ReliableMessage, why: CallError) {
        let ReliableMessage { seq, message, payload, is_ask, .. } = reliable;
        if is_ask || matches!(from, MessageSource::Client(_)) {
            self.inbox.remember(from, seq, Err(why.clone()));
        }
        if let MessageSource::Actor { id, .. } = &self.sender.me {
            let (actor, from) = (id.clone(), from.clone());
            let event =
                Event::DeadLetter { actor, from, message: message.clone(), why: why.reason.to_string() };
            self.sender.link.emit(event);
        }
        if self.dead.len() >= MAX_DEAD_LETTERS {
            self.dead.pop_front();
        }
        let payload = payload.get(..MAX_DEAD_LETTER_BYTES).unwrap_or(&payload).to_vec();
        self.dead.push_back(DeadLetter {
            from: from.clone(),
            message,
            payload: ByteBuf::from(payload),
            why: why.reason.to_string(),
        });
    }

    /// This actor as a sender.
    pub(crate) fn me(&self) -> &MessageSource {
        &self.sender.me
    }

    pub(crate) fn dead_letters(&self) -> impl Iterator<Item = &DeadLetter> {
        self.dead.iter()
    }
}
