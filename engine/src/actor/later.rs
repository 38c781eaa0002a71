//! Replies that come after their handler has returned.
//!
//! Whom an actor still owes a reply is in its state, where its author has put it ([`ReplyTo`]), and so in its
//! checkpoints. How that caller can be reached is known here, for as long as the activation lasts. When that ends,
//! the caller asks again, under the same number, and is known by it: from the state, if that still owes the reply, or
//! from the replies that were given, which are kept until their callers' deadlines. A number that is in neither is news
//! to the state that was restored, and its message is handled like any other, unless its reply may have been evicted:
//! then the call fails with [`Reason::ReplyGone`]. So each takes effect at most once.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use crate::actor::api::{Actor, Handler, Message};
use crate::actor::catch_panic::{begin_caught, poll_caught};
use crate::actor::codec::{decode_reply, encode_own_reply};
use crate::actor::context::Context;
use crate::actor::evictions::{Evictions, SavedWatermark};
use crate::actor::lease_gate::Gate;
use crate::actor::mailbox::{After, keeps_none};
use crate::actor::reply::{CallerReply, Withheld};
use crate::actor::restored::{Cause, Restored};
use crate::clock::Mono;
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::limits::{
    DEFAULT_CALL_DEADLINE, LATE_REPLIES_BYTES, LATE_REPLIES_KEPT, MAX_LATE_CALLERS, MAX_LATE_REPLIES,
};
use crate::protocol::actor_watch::Watching;
use crate::protocol::reliable::Replied;
use crate::util::blob::Blob;
use crate::util::extension::extension;
use crate::util::lock::lock;

/// The number of a call: the same, however often it has to be made. Peers put their log index into the first half, so
/// that an actor can tell recent calls from those whose replies it has evicted, and from those that were made to an
/// earlier actor of its name. Their second half is random. A client uses its random id, followed by a counter.
pub(crate) type CallId = (u64, u64);

/// The first half of the number of a call that is never retried.
const NEVER_RETRIED: u64 = u64::MAX;

/// The minimum interval between checkpoints that only record that callers have timed out.
const MIN_EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// A call whose reply may come late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LateCall {
    pub(crate) id: CallId,
    /// Whether it may have been heard before.
    pub(crate) again: bool,
    /// For how long its caller waits.
    pub(crate) left: Duration,
}

impl LateCall {
    /// Of somebody who will not ask again.
    pub(crate) fn once() -> Self {
        // States keep the number, so it must differ from those of other processes.
        let number = crate::util::random::unique();
        Self { id: (NEVER_RETRIED, number), again: false, left: DEFAULT_CALL_DEADLINE }
    }
}

/// A handle to a caller that is waiting for a deferred reply. See [`Handler::handle_later`].
///
/// The actor can store the handle in its state, and replies with [`Context::reply`] in the current handler or a later
/// one. No other actor can use the handle to reply.
///
/// If the handle and all its clones are dropped without a reply, the call fails with
/// [`Reason::NotAnswered`](crate::Reason::NotAnswered).
pub struct ReplyTo<R> {
    caller: Arc<LateCaller>,
    reply: PhantomData<fn(R)>,
}

struct LateCaller {
    id: CallId,
    /// Of the activation that owes the reply.
    callers: Weak<Callers>,
}

impl Drop for LateCaller {
    fn drop(&mut self) {
        if let Some(callers) = self.callers.upgrade() {
            callers.answer(self.id, Err(CallError::executed(Reason::NotAnswered)));
        }
    }
}

impl<R> ReplyTo<R> {
    fn new(caller: Arc<LateCaller>) -> Self {
        Self { caller, reply: PhantomData }
    }
}

impl<R> Clone for ReplyTo<R> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.caller))
    }
}

impl<R> PartialEq for ReplyTo<R> {
    fn eq(&self, other: &Self) -> bool {
        self.caller.id == other.caller.id
    }
}

impl<R> Eq for ReplyTo<R> {}

impl<R> fmt::Debug for ReplyTo<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplyTo({:x}{:016x})", self.caller.id.0, self.caller.id.1)
    }
}

impl<R> Serialize for ReplyTo<R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.caller.id.serialize(serializer)
    }
}

impl<'de, R> Deserialize<'de> for ReplyTo<R> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let id = CallId::deserialize(deserializer)?;
        let of_activation = |restoring: &mut Option<Option<Arc<Callers>>>| {
            let callers = restoring.as_mut()?.get_or_insert_with(Arc::default);
            Some(callers.owe(id))
        };
        let caller = RESTORING.with_borrow_mut(of_activation);
        Ok(Self::new(caller.unwrap_or_else(|| Arc::new(LateCaller { id, callers: Weak::new() }))))
    }
}

thread_local! {
    /// While this thread reads the state of an activation that is to begin: whom that owes replies, if anybody.
    static RESTORING: RefCell<Option<Option<Arc<Callers>>>> = const { RefCell::new(None) };
}

/// Reads the state of an activation that is to begin, and finds whom it owes replies.
pub(super) fn restoring<T>(read: impl FnOnce() -> T) -> (T, Option<Arc<Callers>>) {
    let before = RESTORING.replace(Some(None));
    let state = read();
    (state, RESTORING.replace(before).flatten())
}

extension! {
    /// The deferred replies in a checkpoint. Other new fields also go here: earlier releases reject further fields.
    pub(crate) struct SavedReplies {
        /// Those that were given last.
        given: Vec<SavedReply>,
        /// For how long a caller may come back for one that is not among them any more.
        forgotten: Duration,
        /// The highest first half among the numbers of those calls. If absent, any number may be one of them.
        forgotten_up_to: Option<u64>,
        /// The callers that still wait and will retry, with the time left until their deadlines.
        waiting: Vec<(CallId, Duration)>,
        /// The same calls as `forgotten` and `forgotten_up_to` describe, but with a watermark for each client.
        evicted: Vec<SavedWatermark>,
        /// The watches of recreated actors whose predecessors' stops have not been reported yet.
        pub(super) successor_watches: BTreeMap<ActorId, Watching>,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedReply {
    id: CallId,
    left: Duration,
    reply: Replied,
}

impl SavedReplies {
    #[cfg(test)]
    pub(super) fn sample(reply: Replied) -> Self {
        let left = Duration::from_millis(1500);
        Self { given: vec![SavedReply { id: (7, 300), left, reply }], forgotten: left, ..Self::default() }
    }

    #[cfg(test)]
    pub(super) fn sample_with_deadlines() -> Self {
        let left = Duration::from_millis(1500);
        let waiting = vec![((7, 300), left)];
        Self { forgotten: left, forgotten_up_to: Some(300), waiting, ..Self::default() }
    }

    #[cfg(test)]
    pub(super) fn sample_with_watermarks() -> Self {
        Self { evicted: vec![(1 << 63, 300, Duration::from_millis(1500))], ..Self::default() }
    }
}

/// Whom one activation owes replies.
#[derive(Default)]
pub(super) struct Callers {
    gate: OnceLock<Arc<Gate>>,
    has_news: AtomicBool,
    inner: Mutex<LateReplies>,
}

#[derive(Default)]
struct LateReplies {
    waiting: BTreeMap<CallId, WaitingCaller>,
    /// The replies that were given last, in that order.
    given: VecDeque<Given>,
    given_bytes: usize,
    evicted: Evictions,
    /// What is to leave when the handler at hand has returned.
    leaving: Vec<LeavingReply>,
}

#[derive(Default)]
struct WaitingCaller {
    caller: Weak<LateCaller>,
    /// The way there, and whether the reply waits for a checkpoint. None if the caller has yet to ask again.
    back: Option<(CallerReply<()>, bool)>,
    /// The caller's deadline is no later than this.
    until: Mono,
    /// Whether its deadline may have passed long before `until`. It counts as waiting only after it has retried.
    is_in_doubt: bool,
}

impl WaitingCaller {
    fn waits(&self, now: Mono) -> bool {
        now < self.until && !self.is_in_doubt
    }
}

struct Given {
    id: CallId,
    until: Mono,
    reply: Replied,
    /// Whether this activation gave the reply and could not send it, because the caller has not retried yet.
    is_unsent: bool,
}

/// A late reply on its way.
pub(super) struct LeavingReply {
    back: CallerReply<()>,
    pub(super) is_durable: bool,
    reply: Replied,
}

impl Withheld for LeavingReply {
    fn release(self: Box<Self>) {
        self.back.send_encoded(self.reply.map(Blob::into_vec));
    }

    fn fail(self: Box<Self>, error: CallError) {
        self.back.fail(error);
    }
}

/// What becomes of a message whose reply may come late.
enum Admitted {
    New(Arc<LateCaller>),
    /// It was handled, and its reply is still owed.
    Known,
    /// Its reply was given.
    Answered(LeavingReply),
}

impl Callers {
    fn lock(&self) -> MutexGuard<'_, LateReplies> {
        lock(&self.inner)
    }

    fn now(&self) -> Mono {
        self.gate.get().map_or(Mono(0), |gate| gate.now())
    }

    /// The activation begins with what its checkpoint held.
    pub(super) fn begin(&self, gate: &Arc<Gate>, saved: SavedReplies, restored: Option<Restored>) {
        let now = self.gate.get_or_init(|| Arc::clone(gate)).now();
        // Callers' clocks kept running after the checkpoint. After a restart of all peers, its age is unknown.
        let age = restored.and_then(|Restored { age, downtime, cause, .. }| {
            age.or((cause == Cause::Moved).then_some(downtime))
        });
        let deadline = |left: Duration| now + left.saturating_sub(age.unwrap_or_default());
        let mut inner = self.lock();
        inner.evicted =
            Evictions::restored(saved.evicted, (saved.forgotten, saved.forgotten_up_to), deadline);
        // Without a saved deadline, a caller has timed out, does not retry, or was saved by an earlier release.
        for waiting in inner.waiting.values_mut() {
            (waiting.until, waiting.is_in_doubt) = (deadline(DEFAULT_CALL_DEADLINE), true);
        }
        for (id, left) in saved.waiting {
            if let Some(waiting) = inner.waiting.get_mut(&id) {
                (waiting.until, waiting.is_in_doubt) = (deadline(left), age.is_none());
            }
        }
        for SavedReply { id, left, reply } in saved.given {
            inner.remember(Given { id, until: deadline(left), reply, is_unsent: false }, now);
        }
    }

    /// The state owes this one a reply.
    fn owe(self: &Arc<Self>, id: CallId) -> Arc<LateCaller> {
        let mut inner = self.lock();
        let waiting = inner.waiting.entry(id).or_default();
        let known = waiting.caller.upgrade();
        known.unwrap_or_else(|| {
            let caller = Arc::new(LateCaller { id, callers: Arc::downgrade(self) });
            waiting.caller = Arc::downgrade(&caller);
            caller
        })
    }

    fn admit(
        self: &Arc<Self>,
        call: LateCall,
        back: CallerReply<()>,
        is_durable: bool,
        life: u64,
    ) -> Result<Admitted, (CallError, CallerReply<()>)> {
        let (now, mut inner) = (self.now(), self.lock());
        let until = now + call.left;
        if let Some(waiting) = inner.waiting.get_mut(&call.id) {
            (waiting.back, waiting.until, waiting.is_in_doubt) = (Some((back, is_durable)), until, false);
            return Ok(Admitted::Known);
        }
        if let Some(given) = inner.given.iter_mut().find(|given| given.id == call.id) {
            given.is_unsent = false;
            return Ok(Admitted::Answered(LeavingReply { back, is_durable, reply: given.reply.clone() }));
        }
        // It expired in the mailbox, and the reply to an earlier attempt may have expired with it.
        if call.again && call.left.is_zero() {
            return Err((CallError::unknown(Reason::Deadline), back));
        }
        // The first attempt preceded this actor's creation, so a stopped actor of the same name may have handled it.
        if call.again && call.id.0 < life {
            return Err((CallError::unknown(Reason::Stopped), back));
        }
        if call.again && inner.evicted.covers(call.id, now) {
            return Err((CallError::unknown(Reason::ReplyGone), back));
        }
        if inner.waiting.len() >= MAX_LATE_CALLERS {
            let gone: Vec<_> = inner.waiting.extract_if(.., |_, waiting| !waiting.waits(now)).collect();
            gone.iter().for_each(|(id, waiting)| inner.note_evicted(*id, waiting.until, now));
        }
        if inner.waiting.len() >= MAX_LATE_CALLERS {
            return Err((CallError::not_executed(Reason::Full), back));
        }
        let caller = Arc::new(LateCaller { id: call.id, callers: Arc::downgrade(self) });
        let back = Some((back, is_durable));
        let waiting = WaitingCaller { caller: Arc::downgrade(&caller), back, until, is_in_doubt: false };
        inner.waiting.insert(call.id, waiting);
        Ok(Admitted::New(caller))
    }

    fn waits(&self, id: CallId) -> bool {
        let now = self.now();
        self.lock().waiting.get(&id).is_some_and(|waiting| waiting.waits(now))
    }

    /// Gives a reply, to leave when the handler at hand has returned; or to be asked for again.
    fn answer(&self, id: CallId, reply: Replied) {
        let (now, mut inner) = (self.now(), self.lock());
        let Some(WaitingCaller { back, until, .. }) = inner.waiting.remove(&id) else { return };
        // A reply that was sent may not arrive, and the caller may notice that at any time before its deadline.
        let (until, is_unsent) = (until + LATE_REPLIES_KEPT, back.is_none() && reply.is_ok());
        inner.remember(Given { id, until, reply: reply.clone(), is_unsent }, now);
        if let Some((back, is_durable)) = back {
            inner.leaving.push(LeavingReply { back, is_durable, reply });
        }
        self.has_news.store(true, Ordering::Release);
    }

    /// The handler of that call has panicked.
    fn fail(&self, id: CallId, error: CallError) {
        let waiting = self.lock().waiting.remove(&id);
        if let Some((back, _)) = waiting.and_then(|waiting| waiting.back) {
            back.fail(error);
        }
    }

    #[inline]
    pub(super) fn has_news(&self) -> bool {
        self.has_news.load(Ordering::Acquire)
    }

    /// What may leave once the handler has returned.
    pub(super) fn leaving(&self) -> Vec<LeavingReply> {
        self.has_news.store(false, Ordering::Release);
        std::mem::take(&mut self.lock().leaving)
    }

    pub(super) fn save(&self) -> SavedReplies {
        let (now, mut inner) = (self.now(), self.lock());
        inner.forget(now);
        let save = |Given { id, until, reply, .. }: &Given| {
            let (id, left, reply) = (*id, until.since(now), reply.clone());
            SavedReply { id, left, reply }
        };
        let given = inner.given.iter().map(save).collect();
        let waiting = inner.retrying(now).map(|(id, until)| (id, until.since(now))).collect();
        let evicted = inner.evicted.save(now);
        let (forgotten, forgotten_up_to) = Evictions::summary(&evicted);
        SavedReplies { given, forgotten, forgotten_up_to, waiting, evicted, ..SavedReplies::default() }
    }

    /// When a checkpoint taken now should be replaced, because a caller that it lists as waiting has timed out.
    pub(super) fn age_by(&self, now: Mono) -> Option<Mono> {
        let first = self.lock().retrying(now).map(|(_, until)| until).min()?;
        Some(first.max(now + MIN_EXPIRY_INTERVAL))
    }

    /// Fails all waiting calls, because the actor is stopping.
    pub(super) fn fail_waiting(&self) {
        let waiting = std::mem::take(&mut self.lock().waiting);
        for (back, _) in waiting.into_values().filter_map(|waiting| waiting.back) {
            back.fail(CallError::unknown(Reason::Stopped));
        }
    }

    /// Whether a reply waits for its caller's retry.
    pub(super) fn has_unsent(&self) -> bool {
        self.lock().given.iter().any(|given| given.is_unsent)
    }

    /// Whether the reply to this call is kept, so that a retry gets it without running a handler.
    pub(super) fn has_answered(&self, id: CallId) -> bool {
        self.lock().given.iter().any(|given| given.id == id)
    }

    /// Whether the state holds any caller, including those that have timed out.
    pub(super) fn is_owing(&self) -> bool {
        !self.lock().waiting.is_empty()
    }
}

impl LateReplies {
    fn remember(&mut self, mut given: Given, now: Mono) {
        if given.id.0 == NEVER_RETRIED || given.until <= now {
            return;
        }
        if length(&given) > LATE_REPLIES_BYTES {
            given.discard_value();
        }
        self.given_bytes = self.given_bytes.saturating_add(length(&given));
        self.given.push_back(given);
        if self.given.len() > MAX_LATE_REPLIES || self.given_bytes > LATE_REPLIES_BYTES {
            self.forget(now);
        }
        if self.given.len() > MAX_LATE_REPLIES
            && let Some(oldest) = self.given.pop_front()
        {
            self.given_bytes = self.given_bytes.saturating_sub(length(&oldest));
            self.note_evicted(oldest.id, oldest.until, now);
        }
        for oldest in &mut self.given {
            if self.given_bytes <= LATE_REPLIES_BYTES {
                break;
            }
            self.given_bytes = self.given_bytes.saturating_sub(length(oldest));
            oldest.discard_value();
        }
    }

    /// Records that a call was handled and is no longer known, although it may be retried until `until`.
    fn note_evicted(&mut self, id: CallId, until: Mono, now: Mono) {
        if id.0 != NEVER_RETRIED && now < until {
            self.evicted.record(id, until, now);
        }
    }

    /// The callers that would retry at another activation, with their deadlines.
    fn retrying(&self, now: Mono) -> impl Iterator<Item = (CallId, Mono)> {
        let retrying =
            self.waiting.iter().filter(move |(id, waiting)| id.0 != NEVER_RETRIED && waiting.waits(now));
        retrying.map(|(id, waiting)| (*id, waiting.until))
    }

    /// Those for which nobody comes back.
    fn forget(&mut self, now: Mono) {
        self.given.retain(|given| now < given.until);
        self.given_bytes = self.given.iter().map(length).sum();
    }
}

impl Given {
    /// Frees the reply's memory. A retry still learns that the call was handled.
    fn discard_value(&mut self) {
        if self.reply.is_ok() {
            self.reply = Err(CallError::executed(Reason::ReplyGone));
        }
    }
}

fn length(given: &Given) -> usize {
    given.reply.as_ref().map_or(0, |reply| reply.len())
}

impl<A: Actor> Context<A> {
    /// Sends a deferred reply to the caller of the current message or of an earlier one. The reply is sent after this
    /// handler returns. It is held until a checkpoint is durable if the caller requested durability, or if a regular
    /// reply from this handler would be held.
    ///
    /// # Errors
    /// Returns `value` if the caller is no longer waiting, because its deadline has passed or it has already been
    /// answered. A caller that disappeared without notice is not detected. After a restart of the whole cluster, no
    /// peer knows whether a deadline has passed, so a caller is considered to be waiting only after it has retried its
    /// call.
    pub fn reply<R: Serialize + DeserializeOwned>(&mut self, to: &ReplyTo<R>, value: R) -> Result<(), R> {
        match self.core.late().filter(|callers| callers.waits(to.caller.id)) {
            Some(callers) => {
                callers.answer(to.caller.id, encode_own_reply(&value).map(Blob::from));
                Ok(())
            }
            None => Err(value),
        }
    }

    /// Like [`Context::reply`], but checkpoints do not keep the reply. For messages that may be handled twice.
    pub(crate) fn reply_once<R: Serialize + DeserializeOwned>(&mut self, to: &ReplyTo<R>, value: &R) {
        let Some(callers) = self.core.late() else { return };
        let mut inner = callers.lock();
        if let Some((back, is_durable)) = inner.waiting.remove(&to.caller.id).and_then(|waiting| waiting.back)
        {
            let reply = encode_own_reply(value).map(Blob::from);
            inner.leaving.push(LeavingReply { back, is_durable, reply });
            callers.has_news.store(true, Ordering::Release);
        }
    }

    /// Returns whether the caller is still waiting for its reply, as far as the actor knows. Use this to remove expired
    /// callers from the state.
    pub fn waits<R>(&self, to: &ReplyTo<R>) -> bool {
        self.core.late().is_some_and(|callers| callers.waits(to.caller.id))
    }
}

/// Lets an actor handle a message whose reply may come later.
pub(super) async fn handle_later<A: Handler<M>, M: Message>(
    actor: &mut A,
    ctx: &mut Context<A>,
    message: M,
    reply: CallerReply<M::Reply>,
    durable: bool,
) -> After {
    if durable && !ctx.core.activation().keeps_checkpoints() {
        reply.fail(CallError::not_executed(keeps_none(A::KIND)));
        return After::Read(None);
    }
    let life = ctx.life().unwrap_or(0);
    let caller = match reply.into_late(decode_reply::<M>) {
        None => Arc::new(LateCaller { id: LateCall::once().id, callers: Weak::new() }),
        Some((call, back)) => match ctx.core.late_or_new().admit(call, back, durable, life) {
            Ok(Admitted::New(caller)) => caller,
            Ok(Admitted::Known) => return After::Read(None),
            Ok(Admitted::Answered(reply)) if durable || ctx.core.is_held() => {
                return After::Read(Some(Box::new(reply)));
            }
            Ok(Admitted::Answered(reply)) => {
                Box::new(reply).release();
                return After::Read(None);
            }
            Err((why, back)) => {
                back.fail(why);
                return After::Read(None);
            }
        },
    };
    // Held until it is known how the handler has ended: that is what a caller hears to whom it gives no reply.
    let to = ReplyTo::new(Arc::clone(&caller));
    let handled = match begin_caught(|| actor.handle_later(message, to, &mut *ctx)) {
        Ok(handling) => {
            let mut handling = pin!(Some(handling));
            poll_fn(|task| poll_caught(handling.as_mut(), task)).await
        }
        Err(text) => Err(text),
    };
    if !ctx.core.is_clear() && ctx.core.clear().await.is_err() {
        return After::Retired;
    }
    let Err(text) = handled else { return After::Done };
    if let Some(callers) = ctx.core.late() {
        callers.fail(caller.id, CallError::executed(Reason::Panicked(text.clone())));
    }
    After::Panicked(text)
}
