//! Reliable messages: on their way, and in their sender's and receiver's checkpoints.

use std::collections::BTreeMap;

use crate::error::{CallError, Reason};
use crate::golden::{SampleSink, actor};
use crate::protocol::reliable::{
    BatchExtension, Inbox, MessageSource, OutgoingMessage, Receipt, ReliableBatch, ReliableMessage,
    ReliableOutbox, Replied,
};

pub(super) fn samples(to: &mut impl SampleSink) {
    to.value("sender, an actor", by_actor());
    to.value("sender, a client", MessageSource::Client(90));
    let reliable = |seq, is_ask| ReliableMessage {
        seq,
        after: seq - 1,
        message: "add".to_owned(),
        payload: vec![7; 3].into(),
        is_ask,
    };
    let batch = ReliableBatch {
        from: by_actor(),
        to: actor("2"),
        life: 50,
        answered: 3,
        items: vec![reliable(1, false), reliable(300, true)],
        extension: BatchExtension::default(),
    };
    to.value("parcels", batch);
    to.values("receipt", [Receipt::Durable(replies()), Receipt::Later, Receipt::Over]);
    kept("inbox", to, &inbox());
    // What it was in memory besides does not come back.
    to.frames("outbox", [ReliableOutbox::default(), outbox()]);
}

/// What has come since.
pub(super) fn news(to: &mut impl SampleSink) {
    let extension = BatchExtension { generation: 70_000, ..BatchExtension::default() };
    let from = MessageSource::Client(90);
    let batch =
        ReliableBatch { from, to: actor("2"), life: 50, answered: u64::MAX, items: vec![], extension };
    to.value("parcels of a later client", batch);
    to.value("receipt for a part", Receipt::Partly { up_to: 300, replies: replies() });
    let mut inbox = inbox();
    for seq in [5, 300] {
        let (message, payload) = ("add".to_owned(), vec![7; 3].into());
        inbox.mark(
            &MessageSource::Client(90),
            &ReliableMessage { seq, after: 0, message, payload, is_ask: true },
        );
    }
    kept("inbox with prints", to, &inbox);
}

/// What came after release 2a3b924.
pub(super) fn closed_outbox(to: &mut impl SampleSink) {
    let (mut outbox, content) =
        (outbox(), OutgoingMessage { name: "add", payload: vec![7; 3], is_ask: false });
    outbox.push_to_current_life(&actor("1"), || Some(300), |_| true, content, 0).unwrap();
    outbox.close();
    to.frames("closed outbox with a lane for a later life", [outbox]);
}

pub(super) fn eager_outbox(to: &mut impl SampleSink) {
    let mut outbox = ReliableOutbox::with_receiver_counters();
    for receiver in ["1", "2", "1"] {
        let content = OutgoingMessage { name: "add", payload: vec![7; 3], is_ask: false };
        outbox.push(&actor(receiver), || Some(50), content, 0).unwrap();
    }
    to.frames("outbox with receiver counters", [ReliableOutbox::with_receiver_counters(), outbox]);
}

pub(super) fn inbox_with_structures(to: &mut impl SampleSink) {
    let (mut inbox, message) = (inbox(), "add".to_owned());
    let payload = b"\x82\xa1n\x92\x07\xc1\x01\xa4text\xa9more than".to_vec().into();
    inbox.mark(
        &MessageSource::Client(90),
        &ReliableMessage { seq: 5, after: 0, message, payload, is_ask: true },
    );
    kept("inbox with structures", to, &inbox);
}

/// A session table: what it was in memory besides does not come back.
fn kept(name: &str, to: &mut impl SampleSink, inbox: &Inbox) {
    to.note(inbox);
    let read = |bytes: &[u8]| crate::msgpack::from_slice::<Inbox>(bytes).unwrap();
    to.bytes(name, rmp_serde::to_vec(inbox).unwrap(), |bytes| {
        rmp_serde::to_vec(&read(bytes)).unwrap() == bytes
    });
}

fn replies() -> BTreeMap<u64, Replied> {
    let error = CallError::executed(Reason::Panicked("on it".to_owned()));
    BTreeMap::from([(1, Ok(vec![1].into())), (300, Err(error))])
}

fn by_actor() -> MessageSource {
    MessageSource::Actor { id: actor("1"), life: 70_000 }
}

pub fn inbox() -> Inbox {
    let mut inbox = Inbox::default();
    inbox.take(&by_actor(), 300);
    inbox.take(&MessageSource::Client(90), 4);
    inbox.remember(&MessageSource::Client(90), 4, Ok(vec![9; 2].into()));
    inbox
}

/// One message to an actor whose life is known, and two to one whose life is not.
pub fn outbox() -> ReliableOutbox {
    let mut outbox = ReliableOutbox::beginning_at(200);
    for (to, life) in [("1", Some(50)), ("2", None), ("2", None)] {
        let content = OutgoingMessage { name: "add", payload: vec![7; 3], is_ask: life.is_some() };
        outbox.push(&actor(to), || life, content, 0).unwrap();
    }
    outbox
}
