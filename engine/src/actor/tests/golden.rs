//! Samples of what an actor's checkpoint holds besides its state, and of how states, messages and replies are written.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::actor::codec::{decode_state, encode_own_reply, encode_reply, encode_state};
use crate::actor::later::SavedReplies;
use crate::actor::msgpack;
use crate::actor::reliable::state::{DeadLetter, ReliableState, SavedMessages};
use crate::actor::tests::harness::FakeLink;
use crate::actor::timers::{SavedTimers, Timers};
use crate::actor::{
    Actor, ActorRef, Message, Outbox, ReplyTo, TimerId, decode_message, decode_reply, encode_message,
};
use crate::clock::Mono;
use crate::error::{CallError, Reason};
use crate::golden::{LEVEL_3, R_2A3B924, R_F4BC557, SampleSink, Samples, actor};
use crate::protocol::event::Event;
use crate::protocol::golden::{inbox, outbox, watching};
use crate::protocol::reliable::MessageSource;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Part {
    rank: f64,
    links: Vec<u32>,
    next: Option<ActorRef<Part>>,
}

impl Actor for Part {
    const KIND: &'static str = "rank";
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Add {
    sum: u64,
    to: ActorRef<Part>,
}

impl Message for Add {
    const NAME: &'static str = "add";
    type Reply = Option<u64>;
}

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    let next = ActorRef::new("2").unwrap();
    let state = Part { rank: 0.25, links: vec![1, 300, 70_000], next: Some(next.clone()) };
    let reads = |bytes: &[u8]| decode_state::<Part>(1, bytes).is_ok_and(|read| read == state);
    to.bytes("state of an actor", encode_state(&state).unwrap(), reads);
    let add = Add { sum: 300, to: next.clone() };
    let reads = |bytes: &[u8]| decode_message::<Add>(bytes).is_ok_and(|read| read == add);
    to.bytes("message", encode_message(&add).unwrap(), reads);
    let reads = |bytes: &[u8]| decode_reply::<Add>(bytes).is_ok_and(|read| read == Some(300));
    to.bytes("reply to it", encode_reply(&Some(300_u64)).unwrap(), reads);
    to.value("reference", next);
    to.value("timer", rmp_serde::from_slice::<TimerId>(&[9]).unwrap());
    sessions(to);
    to.since(R_2A3B924);
    let caller = rmp_serde::to_vec(&(7_u64, 300_u64)).unwrap();
    to.value("caller that waits", rmp_serde::from_slice::<ReplyTo<u64>>(&caller).unwrap());
    let late = [Ok(vec![7; 3].into()), Err(CallError::executed(Reason::NotAnswered))];
    to.values("late reply", late.map(SavedReplies::sample));
    let mut timers = Timers::default();
    let id = timers.set(Mono(9), "tick", vec![7], true).unwrap();
    timers.repeat(id, Duration::from_secs(300));
    to.value("timer that goes on and on", timers.save(Mono(2)));
    // What rmp-serde does not read as it was.
    let nothing = [Some(None), None, Some(Some(300_u64))];
    let reads = |bytes: &[u8]| msgpack::from_slice::<[Option<Option<u64>>; 3]>(bytes) == Ok(nothing);
    to.bytes("options around nothing", encode_reply(&nothing).unwrap(), reads);
    let event = Event::Unreached { addr: "10.0.0.7:7001".parse().unwrap() };
    let reads = |bytes: &[u8]| msgpack::from_slice::<Event>(bytes).as_ref() == Ok(&event);
    to.bytes("event with an address, as a reply", encode_own_reply(&event).unwrap(), reads);
    to.since(LEVEL_3);
    to.value("deadlines of waiting callers", SavedReplies::sample_with_deadlines());
    let wide = [7, u128::MAX];
    let reads = |bytes: &[u8]| msgpack::from_slice::<[u128; 2]>(bytes) == Ok(wide);
    to.bytes("reply to a JSON message", msgpack::to_json_form(&wide).unwrap(), reads);
    to.since(R_F4BC557);
    let mut saved = SavedReplies::default();
    saved.successor_watches.insert(actor("2"), watching().remove(0));
    to.value("watch of a recreated actor", saved);
    to.value("watermarks of evicted replies", SavedReplies::sample_with_watermarks());
}

fn sessions(to: &mut Samples) {
    let dead = DeadLetter {
        from: MessageSource::Client(90),
        message: "add".to_owned(),
        payload: ByteBuf::from(vec![7; 3]),
        why: "the handler panicked".to_owned(),
    };
    to.named("dead letter", [dead.clone()]);
    let watched: BTreeMap<_, _> = ["2", "3", "4", "5"].map(actor).into_iter().zip(watching()).collect();
    let mut timers = Timers::default();
    for (at, durable) in [(3, true), (4, false), (5, true)] {
        timers.set(Mono(0) + Duration::from_secs(at), "tick", vec![at as u8], durable).unwrap();
    }
    // As an activation has them that was restored, so that what it saves next is all there can be.
    let dead = VecDeque::from([dead]);
    let before = rmp_serde::to_vec(&(inbox(), outbox(), dead, SavedTimers::default(), &watched)).unwrap();
    let me = MessageSource::Actor { id: actor("1"), life: 50 };
    let mail = |saved| ReliableState::new(me.clone(), Outbox::Held, Arc::new(FakeLink::default()), saved);
    let mut mail = mail(SavedMessages::read(&before).unwrap());
    let written = mail.save(&timers, &watched, &SavedReplies::default(), &|| Mono(1_500_000_000)).unwrap();
    let written = written.joined().to_vec();
    to.note(&SavedMessages::read(&written).unwrap());
    let reads = |bytes: &[u8]| {
        let read = SavedMessages::read(bytes).unwrap();
        rmp_serde::to_vec(&read).unwrap() == bytes
    };
    to.bytes("sessions of an actor", written, reads);
}
