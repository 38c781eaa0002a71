//! Reliable messages on their way into an actor.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use crate::actor::mailbox::BoxEnvelope;
use crate::actor::reply::{WireReply, Withheld};
use crate::error::CallError;
use crate::protocol::reliable::{Inbox, InboxVerdict, MessageSource, Receipt, ReliableMessage, Replied};
use crate::util::blob::Blob;
use crate::util::lock::lock;

/// A callback that receives the receipt. It must not block or panic.
#[doc(hidden)]
pub type WireReceipt = Box<dyn FnOnce(Receipt) + Send>;

/// The way back to the sender. Dropped, it has the messages sent again.
pub(crate) struct Ack {
    receipt: Option<WireReceipt>,
    /// What it says once it is released.
    durable: Receipt,
}

impl Ack {
    pub(crate) fn new(receipt: WireReceipt) -> Self {
        Self { receipt: Some(receipt), durable: Receipt::Durable(BTreeMap::new()) }
    }

    /// With replies; up to which message, if it does not cover all.
    pub(crate) fn with(mut self, replies: BTreeMap<u64, Replied>, up_to: Option<u64>) -> Self {
        self.durable = match up_to {
            Some(up_to) => Receipt::Partly { up_to, replies },
            None => Receipt::Durable(replies),
        };
        self
    }

    /// For a router that tries elsewhere.
    pub(crate) fn into_inner(mut self) -> Option<WireReceipt> {
        self.receipt.take()
    }

    /// Tells the sender that the receiver has stopped.
    pub(crate) fn reject(mut self) {
        self.send(Receipt::Over);
    }

    fn send(&mut self, receipt: Receipt) {
        if let Some(send) = self.receipt.take() {
            send(receipt);
        }
    }
}

impl Drop for Ack {
    fn drop(&mut self) {
        self.send(Receipt::Later);
    }
}

impl Withheld for Ack {
    fn release(mut self: Box<Self>) {
        let durable = std::mem::replace(&mut self.durable, Receipt::Later);
        self.send(durable);
    }

    fn fail(mut self: Box<Self>, _: CallError) {
        self.send(Receipt::Later);
    }
}

/// Where a handler's reply waits to be remembered.
#[derive(Clone, Default)]
pub(crate) struct ReplySlot(Arc<Mutex<Option<Replied>>>);

impl ReplySlot {
    /// The way there.
    pub(crate) fn door(&self) -> WireReply {
        let slot = self.clone();
        Box::new(move |reply| {
            *lock(&slot.0) = Some(reply.map(Blob::from));
        })
    }

    pub(crate) fn take(&self) -> Option<Replied> {
        lock(&self.0).take()
    }
}

/// One message, read at the door: what could not be read is still taken, and put aside.
pub(crate) struct Opened {
    pub(crate) reliable: ReliableMessage,
    pub(crate) letter: Result<BoxEnvelope, CallError>,
    /// None if the sender wants none.
    pub(crate) reply: Option<ReplySlot>,
}

/// Messages of one sender that arrived together.
pub(crate) struct InboundBatch {
    pub(crate) from: MessageSource,
    /// The number of the first one.
    pub(crate) first: u64,
    /// That of the last one.
    pub(crate) last: u64,
    /// That of the last one that was handled, or was known.
    pub(crate) handled: u64,
    /// What the replies take that were made for it, in bytes.
    pub(crate) replied: usize,
    /// Errors that are for who sent this, and are remembered for nobody.
    pub(crate) errors: BTreeMap<u64, Replied>,
    /// The sender has the replies up to this number.
    pub(crate) answered: u64,
    /// See [`BatchExtension::generation`](crate::protocol::reliable::BatchExtension::generation).
    pub(crate) generation: u64,
    pub(crate) items: VecDeque<Opened>,
    pub(crate) ack: Ack,
    /// Whether the sender is blocked until these messages are accepted.
    pub(crate) precedes_barrier: bool,
    /// Whether this peer has caught up with the leader since these messages arrived.
    pub(crate) has_caught_up: bool,
}

impl InboundBatch {
    /// Acknowledges the messages of an actor that a durable session table covers. The sender retries the others.
    pub(crate) fn confirm_duplicates(self, durable: &Inbox) {
        let messages = self.items.iter().map(|item| &item.reliable);
        let known = messages.take_while(|message| durable.judge(&self.from, message) == InboxVerdict::Known);
        let handled = known.last().map_or(0, |message| message.seq);
        // A session would also need its replies, and a check of its generation.
        if handled > 0 && matches!(self.from, MessageSource::Actor { .. }) {
            Box::new(self.ack.with(BTreeMap::new(), (handled < self.last).then_some(handled))).release();
        }
    }
}
