//! Messages on their way into an actor: typed where they come from this peer, decoded at the door
//! where they come from another.

use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use stackfuture::StackFuture;
use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;

use crate::actor::api::{Handler, Message};
use crate::actor::catch_panic::{begin_caught, poll_caught};
use crate::actor::codec::{decode_message, reply_for_json};
use crate::actor::context::ContextCore;
use crate::actor::instance::{ActorInstance, TypedInstance};
use crate::actor::kind::HandlerTable;
use crate::actor::later::{CallId, LateCall, handle_later};
use crate::actor::lease_gate::Retired;
use crate::actor::msgpack::is_json_form;
use crate::actor::read::read;
use crate::actor::reliable::batch::{Ack, InboundBatch, Opened, ReplySlot};
use crate::actor::reply::{CallerReply, WireReply, Withheld};
use crate::error::{CallError, Reason};
use crate::limits::MAX_SPARE_LETTER_BYTES;
use crate::protocol::reliable::{BatchExtension, ReliableBatch, ReliableMessage};
use crate::util::channel::{NoPlace, Permit, Receiver, RetryingSender, Sender, channel};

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

/// One message, whatever its type. It is opened or refused, once; what is left can take another one.
pub(super) trait Envelope: Send {
    fn open<'a>(&mut self, instance: &'a mut dyn ActorInstance) -> HandlerFuture<'a>;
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

pub(super) type BoxEnvelope = Box<dyn Envelope>;

/// What is told to an actor, and owes nobody an answer.
pub(super) fn telling(told: BoxFuture<'_, ()>) -> HandlerFuture<'_> {
    HandlerFuture::from_or_box(async move {
        let mut told = pin!(Some(told));
        let told = poll_fn(|task| poll_caught(told.as_mut(), task)).await;
        told.map_or_else(After::Panicked, |()| After::Done)
    })
}

fn nothing_to_handle<'a>() -> HandlerFuture<'a> {
    HandlerFuture::from(std::future::ready(After::Done))
}

/// What waits in a mailbox.
pub(super) enum MailboxItem {
    Letter(BoxEnvelope),
    Batch(Box<InboundBatch>),
}

impl MailboxItem {
    pub(super) fn refuse(self, error: CallError) {
        match self {
            MailboxItem::Letter(mut letter) => letter.refuse(error),
            // Dropped, its sender brings it again.
            MailboxItem::Batch(_) => {}
        }
    }
}

pub(super) struct Letter<A, M: Message> {
    /// Until it is opened or refused.
    content: Option<(M, CallerReply<M::Reply>)>,
    durable: bool,
    receiver: PhantomData<fn(A)>,
}

impl<A: Handler<M>, M: Message> Letter<A, M> {
    pub(super) fn new(message: M, reply: CallerReply<M::Reply>, durable: bool) -> Self {
        Self { content: Some((message, reply)), durable, receiver: PhantomData }
    }

    /// Puts it into a mailbox.
    pub(super) fn put(self, place: MailboxPlace<'_>) {
        place.send_with(|used| MailboxItem::Letter(self.boxed(used)));
    }

    /// The same, but a loop that waits for it is not woken. Whether it waits.
    pub(super) fn leave(self, place: MailboxPlace<'_>) -> bool {
        place.leave_with(|used| MailboxItem::Letter(self.boxed(used)))
    }

    /// In an envelope that was used before, if that was for messages of the same type.
    fn boxed(self, used: Option<MailboxItem>) -> BoxEnvelope {
        if let Some(MailboxItem::Letter(mut used)) = used
            && let Some(letter) = used.as_any().and_then(|used| used.downcast_mut::<Self>())
        {
            *letter = self;
            return used;
        }
        Box::new(self)
    }
}

impl<A: Handler<M>, M: Message> Envelope for Letter<A, M> {
    fn open<'a>(&mut self, instance: &'a mut dyn ActorInstance) -> HandlerFuture<'a> {
        // The downcast succeeds, because a mailbox accepts only the letters that its kind has registered.
        let Some(TypedInstance::<A> { actor, ctx }) = (instance as &mut dyn Any).downcast_mut() else {
            return nothing_to_handle();
        };
        let Some((message, mut reply)) = self.content.take() else { return nothing_to_handle() };
        let durable = self.durable;
        if M::READS {
            return HandlerFuture::from_or_box(read(actor, ctx, message, reply, durable));
        }
        if M::REPLIES_LATER {
            return HandlerFuture::from_or_box(handle_later(actor, ctx, message, reply, durable));
        }
        HandlerFuture::from_or_box(async move {
            if durable && !ctx.core.activation().keeps_checkpoints() {
                reply.fail(CallError::not_executed(keeps_none(A::KIND)));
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
            if !ctx.core.is_clear() && ctx.core.clear().await.is_err() {
                return After::Retired;
            }
            match handled {
                Ok(value) => answer(reply, value, durable, &ctx.core),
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
impl<A, M: Message> Drop for Letter<A, M> {
    fn drop(&mut self) {
        if let Some((message, reply)) = self.content.take() {
            reply.refuse(CallError::not_executed(Reason::HostGone), message);
        }
    }
}

fn answer<R>(reply: CallerReply<R>, value: R, durable: bool, ctx: &ContextCore) -> After
where
    R: Serialize + DeserializeOwned + Send + 'static,
{
    if ctx.is_reliable() || !durable && !ctx.wants_checkpoint() && !ctx.is_held() {
        reply.send(value);
        return After::Done;
    }
    if !ctx.activation().keeps_checkpoints() {
        reply.fail(CallError::executed(keeps_none(ctx.activation().kind.name())));
        return After::Done;
    }
    let is_own = durable || ctx.wants_checkpoint() || ctx.has_sent();
    reply.withhold(value).map_or(After::Done, if is_own { After::Withheld } else { After::Unsettled })
}

pub(super) fn keeps_none(kind: &str) -> Reason {
    Reason::Unavailable(format!("the kind {kind} has no checkpoints"))
}

/// The entrance of one actor's mailbox, whatever its kind.
pub(super) struct Mailbox {
    items: Sender<MailboxItem, Arc<HandlerTable>>,
}

/// The other end of a mailbox.
pub(super) type MailboxReceiver = Receiver<MailboxItem, Arc<HandlerTable>>;

/// Room for one letter or batch.
pub(super) type MailboxPlace<'a> = Permit<'a, MailboxItem, Arc<HandlerTable>>;

impl Mailbox {
    pub(super) fn new(table: Arc<HandlerTable>) -> (Self, MailboxReceiver) {
        let (items, inbox) = channel(table.capacity, table);
        (Self { items }, inbox)
    }

    /// Whether an `M` for an `A` may be sent as it is. A message that the kind does not
    /// list is refused here as it would be from another peer: where an actor lives makes no difference.
    pub(super) fn takes<A: Handler<M>, M: Message>(&self) -> bool {
        self.items.beside().has(TypeId::of::<Letter<A, M>>())
    }

    fn unknown(&self, name: &str) -> String {
        format!("{name} (sent to a {})", self.items.beside().kind)
    }

    #[inline]
    pub(super) fn place(&self) -> Result<MailboxPlace<'_>, Refused> {
        self.items.try_place().map_err(refusal)
    }

    pub(super) fn wake(&self) {
        self.items.wake();
    }

    /// A place behind all who wait for one already. Never [`Refused::Full`].
    pub(super) async fn wait_for_place(&self) -> Result<MailboxPlace<'_>, Refused> {
        self.items.place().await.ok_or(Refused::NotHere)
    }

    /// Reads a message of that name into a place, if there is one.
    fn take_in(
        &self,
        name: &str,
        reply: WireReply,
        read: impl FnOnce(&Readers, MailboxPlace<'_>, WireReply),
    ) -> Result<(), (Refused, WireReply)> {
        let Some(readers) = self.items.beside().get(name) else {
            reply(Err(CallError::not_executed(Reason::NotHandled(self.unknown(name)))));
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

    /// Whether the last quarter of it is in use, which is kept for the cluster's own messages.
    pub(super) fn is_crowded(&self) -> bool {
        self.items.free() <= self.items.beside().capacity / 4
    }

    /// Takes a message from another peer. The reply comes back with a refusal.
    pub(super) fn deliver(
        &self,
        name: &str,
        payload: &[u8],
        mode: Mode,
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)> {
        self.take_in(name, reply, |readers, place, reply| (readers.call)(place, payload, mode, reply))
    }

    /// Takes a message whose reply may come late. The reply comes back with a refusal.
    pub(super) fn deliver_late(
        &self,
        name: &str,
        payload: &[u8],
        (mode, call): (Mode, LateCall),
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)> {
        self.take_in(name, reply, |readers, place, reply| (readers.late)(place, payload, (mode, call), reply))
    }

    /// Takes reliable messages. The acknowledgement comes back with a refusal.
    pub(super) fn deliver_batch(&self, batch: ReliableBatch, ack: Ack) -> Result<(), (Refused, Ack)> {
        let place = match self.items.try_place_as(RetryingSender::Batch).map_err(refusal) {
            Ok(place) => place,
            Err(refused) => return Err((refused, ack)),
        };
        let open = |reliable: ReliableMessage| {
            let reply = reliable.is_ask.then(ReplySlot::default);
            let door = reply.as_ref().map(ReplySlot::door);
            let letter = match self.items.beside().get(reliable.message.as_str()) {
                Some(readers) => (readers.reliable)(&reliable.payload, door),
                None => Err(CallError::not_executed(Reason::NotHandled(self.unknown(&reliable.message)))),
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

    /// How much has come, and waits.
    pub(super) fn load(&self) -> MailboxLoad {
        let room = self.items.beside().capacity;
        let (came, waiting) = self.items.load(room);
        MailboxLoad { came, waiting: waiting as u64, room: room as u64 }
    }

    /// How many messages have come; counts from zero again.
    pub(super) fn take_count(&self) -> u64 {
        self.items.take_count()
    }
}

/// What was read of a reliable message.
pub(super) type ReadMessage = Result<BoxEnvelope, CallError>;

/// How one is read that may be answered late.
type ReadLate = fn(MailboxPlace<'_>, &[u8], (Mode, LateCall), WireReply);

/// How one message type is read at the door.
pub(super) struct Readers {
    /// Answers by itself what does not decode; a tell is answered at once, because it has its place.
    call: fn(MailboxPlace<'_>, &[u8], Mode, WireReply),
    reliable: fn(&[u8], Option<WireReply>) -> ReadMessage,
    late: ReadLate,
}

impl Readers {
    pub(super) fn of<A: Handler<M>, M: Message>() -> Self {
        Self { call: read_call::<A, M>, reliable: read_reliable::<A, M>, late: read_late::<A, M> }
    }

    /// A message to which nobody waits for a reply.
    pub(super) fn read(&self, payload: &[u8]) -> ReadMessage {
        (self.reliable)(payload, None)
    }
}

fn read_reliable<A: Handler<M>, M: Message>(payload: &[u8], reply: Option<WireReply>) -> ReadMessage {
    let message = decode_message::<M>(payload)?;
    Ok(Box::new(Letter::<A, M>::new(
        message,
        reply.map_or_else(CallerReply::nobody, CallerReply::wire),
        false,
    )))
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
    place: MailboxPlace<'_>,
    payload: &[u8],
    (mode, call): (Mode, LateCall),
    reply: WireReply,
) {
    match decode_message::<M>(payload) {
        Ok(message) => Letter::<A, M>::new(
            message,
            CallerReply::late(call, in_form_of::<M>(payload, reply)),
            mode == Mode::AskDurable,
        )
        .put(place),
        Err(error) => reply(Err(error)),
    }
}

fn read_call<A: Handler<M>, M: Message>(
    place: MailboxPlace<'_>,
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
    Letter::<A, M>::new(message, reply, mode == Mode::AskDurable).put(place);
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
