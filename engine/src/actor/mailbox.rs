//! Messages on their way into an actor: typed where they come from this peer, decoded at the door
//! where they come from another.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use stackfuture::StackFuture;
use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use crate::actor::api::{Actor, Handler, Message};
use crate::actor::catch_panic::{begin_caught, poll_caught};
use crate::actor::codec::{decode_message, reply_for_json};
use crate::actor::context::Context;
use crate::actor::kind::HandlerTable;
use crate::actor::later::{CallId, LateCall, handle_later};
use crate::actor::lease_gate::Retired;
use crate::actor::msgpack::is_json_form;
use crate::actor::read::read;
use crate::actor::reliable::batch::{Ack, InboundBatch, Opened, ReplySlot};
use crate::actor::reply::{CallerReply, WireReply, Withheld};
use crate::channel::{NoPlace, Permit, Receiver, RetryingSender, Sender, channel};
use crate::error::{CallError, Reason};
use crate::limits::{MAX_MAILBOX, MAX_SPARE_LETTER_BYTES};
use crate::protocol::reliable::{BatchExtension, ReliableBatch, ReliableMessage};

/// The event that a caller waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(not(doc), doc(hidden))]
pub enum Mode {
    /// The reply.
    Ask,
    /// The reply, once a checkpoint that holds the message's effect is durable.
    AskDurable,
    /// The message's entry into the mailbox.
    Tell,
}

/// The reason why a mailbox rejected a message. The message was not executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(doc), doc(hidden))]
pub enum Refused {
    /// No such actor runs on this peer.
    NotHere,
    /// The mailbox is full.
    Full,
    /// This peer registered another Rust type under the actor's kind, or one without this message.
    OtherType,
}

#[inline]
fn refusal(why: NoPlace) -> Refused {
    match why {
        NoPlace::Full => Refused::Full,
        NoPlace::Closed => Refused::NotHere,
    }
}

/// How a message left the actor.
pub(super) enum After {
    /// Nothing is owed to its caller.
    Done,
    /// The caller waits for a checkpoint that holds the message's effect.
    Withheld(Box<dyn Withheld>),
    /// The caller waits until what came or was sent reliably before is durable.
    Unsettled(Box<dyn Withheld>),
    /// Nothing has changed. A caller that waits for a checkpoint needs one of what there was before.
    Read(Option<Box<dyn Withheld>>),
    /// The handler panicked; the state is not to be used again.
    Panicked(String),
    /// The peer was retired before the reply could leave.
    Retired,
}

impl From<Retired> for After {
    fn from(Retired: Retired) -> Self {
        After::Retired
    }
}

/// One message to an `A`, whatever its type. It is opened or refused, once; what is left can take another one.
pub(super) trait Envelope<A: Actor>: Send {
    fn open<'a>(&mut self, actor: &'a mut A, ctx: &'a mut Context<A>) -> HandlerFuture<'a>;
    fn refuse(&mut self, error: CallError);
    /// If it can take another one.
    fn as_any(&mut self) -> Option<&mut dyn Any> {
        None
    }
    /// The number of the call, if its reply may be deferred.
    fn call_id(&self) -> Option<CallId> {
        None
    }
}

/// A handler at work. A future of a common size is not put on the heap.
pub(super) type HandlerFuture<'a> = StackFuture<'a, After, 512>;

pub(super) type BoxEnvelope<A> = Box<dyn Envelope<A>>;

/// What is told to an actor, and owes nobody an answer.
pub(super) fn telling<'a>(told: impl Future<Output = ()> + Send + 'a) -> HandlerFuture<'a> {
    HandlerFuture::from_or_box(async move {
        let mut told = pin!(Some(told));
        let told = poll_fn(|task| poll_caught(told.as_mut(), task)).await;
        told.map_or_else(After::Panicked, |()| After::Done)
    })
}

/// What waits in a mailbox.
pub(super) enum MailboxItem<A: Actor> {
    Letter(BoxEnvelope<A>),
    Batch(Box<InboundBatch<A>>),
}

impl<A: Actor> MailboxItem<A> {
    pub(super) fn refuse(self, error: CallError) {
        match self {
            MailboxItem::Letter(mut letter) => letter.refuse(error),
            // Dropped, its sender brings it again.
            MailboxItem::Batch(_) => {}
        }
    }
}

pub(super) struct Letter<M: Message> {
    /// Until it is opened or refused.
    content: Option<(M, CallerReply<M::Reply>)>,
    durable: bool,
}

impl<M: Message> Letter<M> {
    pub(super) fn new(message: M, reply: CallerReply<M::Reply>, durable: bool) -> Self {
        Self { content: Some((message, reply)), durable }
    }

    /// Puts it into a mailbox.
    pub(super) fn put<A: Handler<M>>(self, place: MailboxPlace<'_, A>) {
        place.send_with(|used| MailboxItem::Letter(self.boxed(used)));
    }

    /// The same, but a loop that waits for it is not woken. Whether it waits.
    pub(super) fn leave<A: Handler<M>>(self, place: MailboxPlace<'_, A>) -> bool {
        place.leave_with(|used| MailboxItem::Letter(self.boxed(used)))
    }

    /// In an envelope that was used before, if that was for messages of the same type.
    fn boxed<A: Handler<M>>(self, used: Option<MailboxItem<A>>) -> BoxEnvelope<A> {
        if let Some(MailboxItem::Letter(mut used)) = used
            && let Some(letter) = used.as_any().and_then(|used| used.downcast_mut::<Self>())
        {
            *letter = self;
            return used;
        }
        Box::new(self)
    }
}

impl<A: Handler<M>, M: Message> Envelope<A> for Letter<M> {
    fn open<'a>(&mut self, actor: &'a mut A, ctx: &'a mut Context<A>) -> HandlerFuture<'a> {
        let Some((message, mut reply)) = self.content.take() else {
            return HandlerFuture::from(std::future::ready(After::Done));
        };
        let durable = self.durable;
        if M::READS {
            return HandlerFuture::from_or_box(read(actor, ctx, message, reply, durable));
        }
        if M::REPLIES_LATER {
            return HandlerFuture::from_or_box(handle_later(actor, ctx, message, reply, durable));
        }
        HandlerFuture::from_or_box(async move {
            if durable && !ctx.activation().keeps_checkpoints() {
                reply.fail(CallError::not_executed(keeps_none::<A>()));
                return After::Done;
            }
            reply.started();
            // The state is dropped after a panic, so nobody sees it half changed.
            let handled = match begin_caught(|| actor.handle(message, &mut *ctx)) {
                Ok(handling) => {
                    let mut handling = pin!(Some(handling));
                    poll_fn(|task| poll_caught(handling.as_mut(), task)).await
                }
                Err(text) => Err(text),
            };
            if !ctx.is_clear() && ctx.clear().await.is_err() {
                return After::Retired;
            }
            match handled {
                Ok(value) => answer(reply, value, durable, ctx),
                Err(text) => {
                    reply.fail(CallError::executed(Reason::Panicked(text.clone())));
                    After::Panicked(text)
                }
            }
        })
    }

    fn refuse(&mut self, error: CallError) {
        if let Some((message, reply)) = self.content.take() {
            reply.refuse(error, message);
        }
    }

    fn as_any(&mut self) -> Option<&mut dyn Any> {
        (size_of::<Self>() <= MAX_SPARE_LETTER_BYTES).then_some(self as &mut dyn Any)
    }

    fn call_id(&self) -> Option<CallId> {
        // The caller's program may disagree with this one about whether the reply is deferred.
        self.content.as_ref().filter(|_| M::REPLIES_LATER && !M::READS)?.1.call_id()
    }
}

/// Wherever it was dropped unopened, its caller gets the message back, and can try again, here or elsewhere.
impl<M: Message> Drop for Letter<M> {
    fn drop(&mut self) {
        if let Some((message, reply)) = self.content.take() {
            reply.refuse(CallError::not_executed(Reason::HostGone), message);
        }
    }
}

fn answer<A: Actor, R>(reply: CallerReply<R>, value: R, durable: bool, ctx: &Context<A>) -> After
where
    R: Serialize + DeserializeOwned + Send + 'static,
{
    if ctx.is_reliable() || !durable && !ctx.wants_checkpoint() && !ctx.is_held() {
        reply.send(value);
        return After::Done;
    }
    if !ctx.activation().keeps_checkpoints() {
        reply.fail(CallError::executed(keeps_none::<A>()));
        return After::Done;
    }
    let is_own = durable || ctx.wants_checkpoint() || ctx.has_sent();
    reply.withhold(value).map_or(After::Done, if is_own { After::Withheld } else { After::Unsettled })
}

pub(super) fn keeps_none<A: Actor>() -> Reason {
    Reason::Unavailable(format!("the kind {} has no checkpoints", A::KIND))
}

/// The entrance of one actor's mailbox, whatever its kind.
pub(super) trait Door: Send + Sync {
    /// The typed mailbox behind it.
    fn as_any(&self) -> &dyn Any;
    /// Whether the last quarter of it is in use, which is kept for the cluster's own messages.
    fn is_crowded(&self) -> bool;
    /// Takes a message from another peer. The reply comes back with a refusal.
    fn deliver(
        &self,
        name: &str,
        payload: &[u8],
        mode: Mode,
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)>;
    /// Takes a message whose reply may come late. The reply comes back with a refusal.
    fn deliver_late(
        &self,
        name: &str,
        payload: &[u8],
        how: (Mode, LateCall),
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)>;
    /// Takes reliable messages. The acknowledgement comes back with a refusal.
    fn deliver_batch(&self, batch: ReliableBatch, ack: Ack) -> Result<(), (Refused, Ack)>;
    /// How much has come, and waits.
    fn load(&self) -> MailboxLoad;
    /// How many messages have come; counts from zero again.
    fn take_count(&self) -> u64;
}

pub(super) struct Mailbox<A: Actor> {
    items: Sender<MailboxItem<A>, Arc<HandlerTable<A>>>,
}

/// The other end of a mailbox.
pub(super) type MailboxReceiver<A> = Receiver<MailboxItem<A>, Arc<HandlerTable<A>>>;

/// Room for one letter or batch.
pub(super) type MailboxPlace<'a, A> = Permit<'a, MailboxItem<A>, Arc<HandlerTable<A>>>;

impl<A: Actor> Mailbox<A> {
    pub(super) fn new(table: Arc<HandlerTable<A>>) -> (Self, MailboxReceiver<A>) {
        let (items, inbox) = channel(Self::capacity(), table);
        (Self { items }, inbox)
    }

    pub(super) fn capacity() -> usize {
        A::MAILBOX.clamp(1, MAX_MAILBOX)
    }

    /// The mailbox behind a door, for whoever may send it an `M` as it is. A message that the kind does not
    /// list is refused here as it would be from another peer: where an actor lives makes no difference.
    pub(super) fn typed<M: Message>(door: &dyn Door, message: M) -> Result<(&Self, M), (M, Refused)>
    where
        A: Handler<M>,
    {
        match door.as_any().downcast_ref::<Self>().filter(|mailbox| mailbox.items.beside().has::<M>()) {
            Some(mailbox) => Ok((mailbox, message)),
            None => Err((message, Refused::OtherType)),
        }
    }

    fn unknown(name: &str) -> String {
        format!("{name} (sent to a {})", A::KIND)
    }

    pub(super) fn place(&self) -> Result<MailboxPlace<'_, A>, Refused> {
        self.items.try_place().map_err(refusal)
    }

    pub(super) fn wake(&self) {
        self.items.wake();
    }

    /// A place behind all who wait for one already. Never [`Refused::Full`].
    pub(super) async fn wait_for_place(&self) -> Result<MailboxPlace<'_, A>, Refused> {
        self.items.place().await.ok_or(Refused::NotHere)
    }

    /// Reads a message of that name into a place, if there is one.
    fn take_in(
        &self,
        name: &str,
        reply: WireReply,
        read: impl FnOnce(&Readers<A>, MailboxPlace<'_, A>, WireReply),
    ) -> Result<(), (Refused, WireReply)> {
        let Some(readers) = self.items.beside().get(name) else {
            reply(Err(CallError::not_executed(Reason::NotHandled(Self::unknown(name)))));
            return Ok(());
        };
        // Room first: a message that finds none is not worth decoding.
        match self.items.try_place_as(RetryingSender::Call).map_err(refusal) {
            Ok(place) => {
                read(readers, place, reply);
                Ok(())
            }
            Err(refused) => Err((refused, reply)),
        }
    }
}

impl<A: Actor> Door for Mailbox<A> {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn is_crowded(&self) -> bool {
        self.items.free() <= Self::capacity() / 4
    }

    fn deliver(
        &self,
        name: &str,
        payload: &[u8],
        mode: Mode,
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)> {
        self.take_in(name, reply, |readers, place, reply| (readers.call)(place, payload, mode, reply))
    }

    fn deliver_late(
        &self,
        name: &str,
        payload: &[u8],
        (mode, call): (Mode, LateCall),
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)> {
        self.take_in(name, reply, |readers, place, reply| (readers.late)(place, payload, (mode, call), reply))
    }

    fn deliver_batch(&self, batch: ReliableBatch, ack: Ack) -> Result<(), (Refused, Ack)> {
        let place = match self.items.try_place_as(RetryingSender::Batch).map_err(refusal) {
            Ok(place) => place,
            Err(refused) => return Err((refused, ack)),
        };
        let open = |reliable: ReliableMessage| {
            let reply = reliable.is_ask.then(ReplySlot::default);
            let door = reply.as_ref().map(ReplySlot::door);
            let letter = match self.items.beside().get(reliable.message.as_str()) {
                Some(readers) => (readers.reliable)(&reliable.payload, door),
                None => Err(CallError::not_executed(Reason::NotHandled(Self::unknown(&reliable.message)))),
            };
            Opened { reliable, letter, reply }
        };
        let ReliableBatch { from, answered, items, extension, .. } = batch;
        let BatchExtension { generation, precedes_barrier, .. } = extension;
        let ends = [items.first(), items.last()].map(|reliable| reliable.map_or(0, |reliable| reliable.seq));
        let more = items.len().saturating_sub(1) as u64;
        place.send(MailboxItem::Batch(Box::new(InboundBatch {
            from,
            first: ends[0],
            last: ends[1],
            handled: 0,
            replied: 0,
            errors: BTreeMap::new(),
            answered,
            generation,
            items: items.into_iter().map(open).collect(),
            ack,
            precedes_barrier,
            has_caught_up: false,
        })));
        if more > 0 {
            self.items.count(more);
        }
        Ok(())
    }

    fn load(&self) -> MailboxLoad {
        let room = Self::capacity();
        let (came, waiting) = self.items.load(room);
        MailboxLoad { came, waiting: waiting as u64, room: room as u64 }
    }

    fn take_count(&self) -> u64 {
        self.items.take_count()
    }
}

/// What was read of a reliable message.
pub(super) type ReadMessage<A> = Result<BoxEnvelope<A>, CallError>;

/// How one is read that may be answered late.
type ReadLate<A> = fn(MailboxPlace<'_, A>, &[u8], (Mode, LateCall), WireReply);

/// How one message type is read at the door.
pub(super) struct Readers<A: Actor> {
    /// Answers by itself what does not decode; a tell is answered at once, because it has its place.
    call: fn(MailboxPlace<'_, A>, &[u8], Mode, WireReply),
    reliable: fn(&[u8], Option<WireReply>) -> ReadMessage<A>,
    late: ReadLate<A>,
}

impl<A: Actor> Readers<A> {
    pub(super) fn of<M: Message>() -> Self
    where
        A: Handler<M>,
    {
        Self { call: read_call::<A, M>, reliable: read_reliable::<A, M>, late: read_late::<A, M> }
    }

    /// A message to which nobody waits for a reply.
    pub(super) fn read(&self, payload: &[u8]) -> ReadMessage<A> {
        (self.reliable)(payload, None)
    }
}

fn read_reliable<A: Handler<M>, M: Message>(payload: &[u8], reply: Option<WireReply>) -> ReadMessage<A> {
    let message = decode_message::<M>(payload)?;
    Ok(Box::new(Letter::new(message, reply.map_or_else(CallerReply::nobody, CallerReply::wire), false)))
}

/// A caller that sent JSON gets the reply in the same form.
#[inline]
fn in_form_of<M: Message>(payload: &[u8], reply: WireReply) -> WireReply {
    if !is_json_form(payload) {
        return reply;
    }
    Box::new(move |outcome| reply(outcome.map(reply_for_json::<M::Reply>)))
}

fn read_late<A: Handler<M>, M: Message>(
    place: MailboxPlace<'_, A>,
    payload: &[u8],
    (mode, call): (Mode, LateCall),
    reply: WireReply,
) {
    match decode_message::<M>(payload) {
        Ok(message) => Letter::new(
            message,
            CallerReply::late(call, in_form_of::<M>(payload, reply)),
            mode == Mode::AskDurable,
        )
        .put(place),
        Err(error) => reply(Err(error)),
    }
}

fn read_call<A: Handler<M>, M: Message>(
    place: MailboxPlace<'_, A>,
    payload: &[u8],
    mode: Mode,
    reply: WireReply,
) {
    let message = match decode_message::<M>(payload) {
        Ok(message) => message,
        Err(error) => return reply(Err(error)),
    };
    let reply = match mode {
        Mode::Ask | Mode::AskDurable => CallerReply::wire(in_form_of::<M>(payload, reply)),
        Mode::Tell => {
            reply(Ok(Vec::new()));
            CallerReply::nobody()
        }
    };
    Letter::new(message, reply, mode == Mode::AskDurable).put(place);
}

/// What is in front of an actor, and behind it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MailboxLoad {
    /// Messages that came so far.
    pub(crate) came: u64,
    /// Those that wait.
    pub(crate) waiting: u64,
    /// How many may.
    pub(crate) room: u64,
}
