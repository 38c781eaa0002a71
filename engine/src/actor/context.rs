//! What a handler can see and ask for besides its actor's state.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use crate::actor::activation::ActivationState;
use crate::actor::actor_ref::ActorRef;
use crate::actor::api::{Actor, Handler, Message};
use crate::actor::codec::{CodecError, encode_message, why_not_encoded};
use crate::actor::later::{Callers, SavedReplies};
use crate::actor::lease_gate::Retired;
use crate::actor::policy::Outbox;
use crate::actor::reliable::link::{ReliableLink, SendError};
use crate::actor::reliable::state::{DeadLetter, ReliableState};
use crate::actor::timers::{ScheduleError, TimerId, Timers};
use crate::actor::watches::{WatchError, WatchList};
use crate::clock::Mono;
use crate::id::{ActorId, Epoch};
use crate::protocol::reliable::MessageSource;
use crate::util::rope::Rope;

/// The kind of the actor behind a topic, and the message that subscribes to it. They identify the subscriptions in a
/// restored outbox.
pub(crate) const TOPIC_KIND: &str = "standin.topic";
pub(crate) const SUBSCRIPTION_MESSAGE: &str = "change";

/// A type-erased handle to the peer that runs an activation.
#[doc(hidden)]
pub type Outside = Arc<dyn Any + Send + Sync>;

/// Creates an [`Outside`] handle. The host must not store such a handle itself, because the peer owns the host.
#[doc(hidden)]
pub type OutsideDoor = Box<dyn Fn() -> Outside + Send + Sync>;

/// Gives a handler access to the actor runtime: reliable messages, timers, watches, checkpoints and the peer.
pub struct Context<A> {
    me: ActorRef<A>,
    pub(super) core: ContextCore,
}

/// The part of a [`Context`] that does not depend on the actor's type.
pub(super) struct ContextCore {
    activation: Arc<ActivationState>,
    outside: Outside,
    reliable: ReliableState,
    timers: Timers,
    watches: WatchList,
    /// Whom this activation owes replies, if it ever did.
    callers: Option<Arc<Callers>>,
    /// Whether the message at hand came reliably: its reply is remembered, and leaves with the receipt.
    is_reliable: bool,
    /// Whether a reply that leaves now would tell of something that a failure can still take back.
    is_unsettled: bool,
    wants_checkpoint: bool,
    wants_stop: bool,
    /// Whether timers or watches were changed.
    has_set: bool,
    /// Whether nothing was done when the actor came into being.
    is_untouched: bool,
    /// When a lease was seen to be held after the last handler.
    cleared: Option<Mono>,
}

/// What a handler asked for.
pub(super) struct Requests {
    pub(super) checkpoint: bool,
    pub(super) stop: bool,
    pub(super) sent: bool,
    /// Callers of this message or earlier ones were answered.
    pub(super) replied: bool,
    /// Any of these, or timers or watches were changed.
    pub(super) any: bool,
}

impl<A: Actor> Context<A> {
    pub(super) fn new(core: ContextCore) -> Self {
        Self { me: ActorRef::named(core.activation.id.clone()), core }
    }

    /// Returns a reference to this actor.
    pub fn me(&self) -> &ActorRef<A> {
        &self.me
    }

    /// Returns the epoch of this activation, for use as a fencing token. Include it in writes to an external system,
    /// and have that system reject any epoch lower than the highest one it has seen.
    pub fn epoch(&self) -> Epoch {
        self.core.activation.epoch
    }

    /// The age of the oldest change that is not durable, for a kind with periodic checkpoints.
    pub(crate) fn unsaved_for(&self) -> Duration {
        self.core.activation.unsaved_for()
    }

    /// Requests a checkpoint after this handler returns. This method does not wait, but the handler's reply is held
    /// until the checkpoint is durable. A caller that receives the reply therefore knows that no failure can roll back
    /// the message's effect.
    ///
    /// The actor continues to handle other messages while the checkpoint is stored.
    pub fn request_checkpoint(&mut self) {
        self.core.wants_checkpoint = true;
    }

    /// Another name for [`Context::request_checkpoint`]. It does not wait for the checkpoint.
    #[deprecated(note = "this method does not wait for the checkpoint: use `request_checkpoint`")]
    pub async fn checkpoint(&mut self) {
        self.request_checkpoint();
    }

    /// Sends a reliable message. The message takes effect on the receiver's state exactly once, even if the sender's
    /// machine, the receiver's machine or both fail. Messages from this actor to the same receiver take effect in the
    /// order in which they were sent. The reply is discarded; to respond, the receiver must send a separate message.
    ///
    /// With [`Outbox::Held`], the default, this call triggers a checkpoint, and the message is sent once that
    /// checkpoint is durable. With [`Outbox::Eager`], the message is normally sent as soon as the handler returns.
    ///
    /// The message waits in the outbox while its receiver is unavailable. When the outbox is half full, the actor
    /// applies backpressure by delaying new messages. If the receiver was stopped or never existed,
    /// [`Actor::on_undelivered`] is called.
    ///
    /// If the handler of a reliable message or durable timer panics because the outbox is full, as with `unwrap`, it is
    /// retried when there is space. That sender's later messages or the actor's timers wait meanwhile, and a blocker
    /// names the receiver. The panic counts toward dead letters and `max_restarts` only if the outbox was empty before.
    /// Handle the error yourself in hooks, and in actors that fill each other's outboxes, which would wait forever.
    ///
    /// # Errors
    /// Returns a [`SendError`] if the message was not queued. This method never waits for space, because two actors
    /// with full outboxes that send to each other would deadlock.
    pub fn send<B: Handler<M>, M: Message>(&mut self, to: &ActorRef<B>, message: M) -> Result<(), SendError> {
        if !self.core.activation.keeps_checkpoints() {
            return Err(SendError::NoCheckpoints);
        }
        let payload = encode_message(&message).map_err(|e| SendError::Codec(why_not_encoded(e)))?;
        self.core.reliable.push(to.id(), None, M::NAME, payload)
    }

    /// [`Context::send`] of a message that is encoded already. With a `life`, no other actor of that name gets it.
    pub(crate) fn send_encoded(
        &mut self,
        to: &ActorId,
        life: Option<u64>,
        name: &str,
        payload: Vec<u8>,
    ) -> Result<(), SendError> {
        self.core.reliable.push(to, life, name, payload)
    }

    /// Like [`Context::send`], but later replies and reliable messages of this actor wait until `to` has the message.
    pub(crate) fn send_subscription<B: Handler<M>, M: Message>(
        &mut self,
        to: &ActorRef<B>,
        message: M,
    ) -> Result<(), SendError> {
        self.send(to, message)?;
        self.core.reliable.outbox_mut().add_barrier(to.id());
        Ok(())
    }

    /// The log index of this actor's creation.
    pub(crate) fn life(&self) -> Option<u64> {
        match self.core.reliable.me() {
            MessageSource::Actor { life, .. } => Some(*life),
            MessageSource::Client(_) => None,
        }
    }

    /// Whether the outbox is at least half full.
    pub(crate) fn is_outbox_heavy(&self) -> bool {
        self.core.reliable.outbox().is_heavy()
    }

    /// This peer's view of the actor directory.
    pub(crate) fn directory(&self) -> &Arc<dyn ReliableLink> {
        self.core.directory()
    }

    /// Schedules a message to this actor after the given delay.
    ///
    /// The timer is lost when this activation ends because of a failure, a panic or a move. You can set it again in
    /// [`Actor::on_restored`].
    ///
    /// # Errors
    /// Returns a [`ScheduleError`] if the timer could not be set.
    pub fn schedule<M: Message>(&mut self, after: Duration, message: M) -> Result<TimerId, ScheduleError>
    where
        A: Handler<M>,
    {
        self.set_timer(after, message, false)
    }

    /// Like [`Context::schedule`], but the timer is stored in checkpoints. It survives the same failures as the state,
    /// and its message takes effect on the state exactly once.
    ///
    /// A checkpoint stores the remaining time. The timer is therefore delayed by the actor's downtime, and by the time
    /// between the restored checkpoint and the failure. A move preserves the time that has already elapsed.
    ///
    /// To limit that delay, the actor takes occasional checkpoints even if nothing else has changed. A failure then
    /// loses at most one interval between them: 10% of the time left on the earliest durable timer, clamped to between
    /// one second and one hour. These extra checkpoints are skipped if the state has unsaved changes and the kind takes
    /// checkpoints only [on request](super::CheckpointPolicy::OnRequest).
    ///
    /// Any timer, durable or not, is cancelled if its handler panics
    /// [`MAX_PANICS_PER_MESSAGE`](crate::limits::MAX_PANICS_PER_MESSAGE) times in a row, or if the running program
    /// cannot decode its message. The message then becomes a [dead letter](Context::dead_letters). A durable timer that
    /// cannot be decoded is postponed instead if the cluster has a [newer program](crate::Builder::program).
    ///
    /// # Errors
    /// Returns a [`ScheduleError`] if the timer could not be set.
    pub fn schedule_durable<M: Message>(
        &mut self,
        after: Duration,
        message: M,
    ) -> Result<TimerId, ScheduleError>
    where
        A: Handler<M>,
    {
        if !self.core.activation.keeps_checkpoints() {
            return Err(ScheduleError::NoCheckpoints);
        }
        self.set_timer(after, message, true)
    }

    /// Schedules a message to this actor periodically, until the timer is [cancelled](Context::cancel). The first tick
    /// occurs after one period.
    ///
    /// The timer fires at a fixed rate, regardless of how long the handler takes. Ticks missed while the actor is busy
    /// or paused are merged into one message. The timer is lost when this activation ends because of a failure, a panic
    /// or a move. You can set it again in [`Actor::on_restored`].
    ///
    /// After each tick, queued messages take precedence for as long as the tick took. A slow timer therefore uses at
    /// most about half of a busy actor's time. After a pause, one delayed tick can arrive separately, just before the
    /// merged one.
    ///
    /// The minimum period is [`SHORTEST_PERIOD`](crate::limits::SHORTEST_PERIOD) (1 ms).
    ///
    /// # Errors
    /// Returns a [`ScheduleError`] if the timer could not be set.
    pub fn schedule_every<M: Message>(
        &mut self,
        period: Duration,
        message: M,
    ) -> Result<TimerId, ScheduleError>
    where
        A: Handler<M>,
    {
        let timer = self.schedule(period, message)?;
        self.core.timers.repeat(timer, period);
        Ok(timer)
    }

    /// Like [`Context::schedule_every`], but the timer is stored in checkpoints, as with [`Context::schedule_durable`].
    /// It survives failures and moves, and runs until it is cancelled. Its [`TimerId`] remains valid, so you can store
    /// the id in the state. The timer does not advance while the actor is down.
    ///
    /// # Errors
    /// Returns a [`ScheduleError`] if the timer could not be set.
    pub fn schedule_every_durable<M: Message>(
        &mut self,
        period: Duration,
        message: M,
    ) -> Result<TimerId, ScheduleError>
    where
        A: Handler<M>,
    {
        let timer = self.schedule_durable(period, message)?;
        self.core.timers.repeat(timer, period);
        Ok(timer)
    }

    fn set_timer<M: Message>(
        &mut self,
        after: Duration,
        message: M,
        durable: bool,
    ) -> Result<TimerId, ScheduleError> {
        if !self.core.activation.kind.handles(M::NAME) {
            return Err(ScheduleError::NotHandled(M::NAME));
        }
        let payload = encode_message(&message).map_err(|e| ScheduleError::Codec(why_not_encoded(e)))?;
        self.core.has_set = true;
        self.core.timers.set(self.core.activation.gate.now() + after, M::NAME, payload, durable)
    }

    /// Cancels a timer. Returns `true` if the timer was still pending.
    pub fn cancel(&mut self, timer: TimerId) -> bool {
        self.core.has_set = true;
        self.core.timers.cancel(timer)
    }

    /// Watches another actor. [`Actor::on_change`] is called for its changes until it stops or you call
    /// [`Context::unwatch`]. Changes in quick succession are merged into one notification.
    ///
    /// Watches are stored in checkpoints, and a restored actor is notified of the changes since its checkpoint. For a
    /// kind without checkpoints, the watch is lost when this activation ends.
    ///
    /// If you recreate a watched actor and watch it again, you first get `Stopped` for the old one, unless you have
    /// called `unwatch`.
    ///
    /// If this peer has not yet learned of the other actor's creation, the watch starts once it has. The watch then
    /// reports changes relative to that point, which is not durable until a later checkpoint. If another peer has just
    /// recreated the actor, this peer may still know only the old one. The watch then ends with `Stopped`, and you can
    /// watch the new actor in `on_change`.
    ///
    /// # Errors
    /// Returns [`WatchError::Full`] if this actor already watches the maximum number of actors.
    pub fn watch<B: Actor>(&mut self, other: &ActorRef<B>) -> Result<(), WatchError> {
        self.core.has_set = true;
        self.core.watches.watch(other.id())
    }

    /// Stops watching another actor. Returns `true` if the actor was being watched.
    pub fn unwatch<B: Actor>(&mut self, other: &ActorRef<B>) -> bool {
        self.core.has_set = true;
        self.core.watches.unwatch(other.id())
    }

    /// Returns the actor's dead letters: reliable messages that are no longer retried, because their handler panicked
    /// too often or they could not be decoded. Only the newest [`MAX_DEAD_LETTERS`](crate::limits::MAX_DEAD_LETTERS)
    /// are kept. Timer messages and the notifications for [`Actor::on_change`] and [`Actor::on_undelivered`] can become
    /// dead letters too.
    pub fn dead_letters(&self) -> impl Iterator<Item = &DeadLetter> {
        self.core.reliable.dead_letters()
    }

    /// Stops this actor after the current handler has returned and its reply has been sent. Messages that are still in
    /// the mailbox are not executed. Checkpoints record the request, so a stop that was confirmed as durable survives
    /// failures and moves.
    ///
    /// The reliable messages that the actor sent are delivered first, however long their receivers are unavailable.
    /// Until then the actor keeps its name, calls fail with [`Reason::Stopped`](crate::Reason::Stopped), and only
    /// [`Actor::on_undelivered`] and [`Actor::on_restored`] still run. Call `Peer::stop` to stop the actor without
    /// waiting indefinitely.
    ///
    /// If the state cannot be encoded, the actor gives up its messages after 10 seconds, and the peer emits an event.
    pub fn stop(&mut self) {
        self.core.wants_stop = true;
    }

    /// What the host was built with.
    #[doc(hidden)]
    pub fn outside(&self) -> &(dyn Any + Send + Sync) {
        &*self.core.outside
    }
}

impl ContextCore {
    pub(super) fn new(
        activation: Arc<ActivationState>,
        outside: Outside,
        (mut reliable, timers, watches): (ReliableState, Timers, WatchList),
        callers: Option<Arc<Callers>>,
    ) -> Self {
        reliable
            .outbox_mut()
            .restore_barriers(|to, name| to.kind() == TOPIC_KIND && name == SUBSCRIPTION_MESSAGE);
        Self {
            activation,
            outside,
            reliable,
            timers,
            watches,
            callers,
            is_reliable: false,
            is_unsettled: false,
            wants_checkpoint: false,
            wants_stop: false,
            has_set: false,
            is_untouched: false,
            cleared: None,
        }
    }

    /// The actor's kind has no hook for the start of this activation.
    pub(super) fn leave_untouched(&mut self) {
        self.is_untouched = true;
    }

    pub(super) fn is_untouched(&self) -> bool {
        self.is_untouched
    }

    pub(super) fn directory(&self) -> &Arc<dyn ReliableLink> {
        self.reliable.link()
    }

    pub(super) fn activation(&self) -> &ActivationState {
        &self.activation
    }

    /// The handler has returned: whether what it did may leave now.
    #[inline]
    pub(super) fn is_clear(&mut self) -> bool {
        self.cleared = self.activation.is_clear();
        self.cleared.is_some()
    }

    /// Waits until that is so.
    pub(super) async fn clear(&mut self) -> Result<(), Retired> {
        self.cleared = Some(self.activation.clear().await?);
        Ok(())
    }

    /// The moment at which that was so; it can be had once.
    pub(super) fn take_cleared(&mut self) -> Option<Mono> {
        self.cleared.take()
    }

    pub(super) fn wants_checkpoint(&self) -> bool {
        self.wants_checkpoint
    }

    pub(super) fn late(&self) -> Option<&Arc<Callers>> {
        self.callers.as_ref()
    }

    pub(super) fn late_or_new(&mut self) -> &Arc<Callers> {
        self.callers.get_or_insert_with(|| {
            let callers = Arc::<Callers>::default();
            callers.begin(&self.activation.gate, SavedReplies::default(), None);
            callers
        })
    }

    pub(super) fn reliable(&mut self) -> &mut ReliableState {
        &mut self.reliable
    }

    pub(super) fn watches(&mut self) -> &mut WatchList {
        &mut self.watches
    }

    pub(super) fn timers(&mut self) -> &mut Timers {
        &mut self.timers
    }

    /// When a checkpoint taken now should be replaced, because the remaining times in it are out of date.
    pub(super) fn age_by(&self, now: Mono) -> Option<Mono> {
        let callers = self.callers.as_ref().and_then(|callers| callers.age_by(now));
        self.timers.age_by(now).into_iter().chain(callers).min()
    }

    /// What a checkpoint is to hold besides the state.
    pub(super) fn save(&mut self) -> Result<Rope, CodecError> {
        let mut late = self.callers.as_ref().map(|callers| callers.save()).unwrap_or_default();
        late.successor_watches.clone_from(self.watches.successors());
        self.reliable.save(&self.timers, self.watches.saved(), &late, &|| self.activation.gate.now())
    }

    /// Message number `stamp` is about to be handled.
    #[inline]
    pub(super) fn begin(&mut self, stamp: u64, is_reliable: bool, is_unsettled: bool) {
        (self.is_reliable, self.is_unsettled) = (is_reliable, is_unsettled);
        self.reliable.begin(stamp);
    }

    pub(super) fn is_reliable(&self) -> bool {
        self.is_reliable
    }

    /// Whether a reply has to wait for the checkpoint that holds the reliable messages before it, or for a
    /// subscription.
    #[inline]
    pub(super) fn is_held(&self) -> bool {
        (self.reliable.mode() == Outbox::Held && (self.is_unsettled || self.reliable.has_sent()))
            || self.reliable.outbox().newest_barrier().is_some()
    }

    /// Whether the message at hand has sent others.
    pub(super) fn has_sent(&self) -> bool {
        self.reliable.has_sent()
    }

    /// What the last handler asked for.
    #[inline]
    pub(super) fn take_requests(&mut self) -> Requests {
        let checkpoint = std::mem::take(&mut self.wants_checkpoint);
        let stop = std::mem::take(&mut self.wants_stop);
        let sent = self.reliable.has_sent();
        let replied = self.callers.as_ref().is_some_and(|callers| callers.has_news());
        let any = std::mem::take(&mut self.has_set) || checkpoint || stop || sent || replied;
        Requests { checkpoint, stop, sent, replied, any }
    }
}
