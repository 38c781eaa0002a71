//! Samples of what two transports say to each other.

use bytes::{Buf, Bytes};
use std::sync::Arc;
use std::time::Duration;

use crate::clock::moment;
use crate::golden::{LEVEL_3, R_2A3B924, R_F4BC557, SampleSink, Samples, node, wait};
use crate::id::{ClusterId, Incarnation, RaftId};
use crate::limits::MAX_FRAME_BYTES;
use crate::transport::frame::{Batch, FrameReader};
use crate::transport::lane::{InFlight, MAX_BODY_BYTES};
use crate::transport::port::ClientHello;
use crate::transport::reply::Reply;
use crate::transport::reply_queue::ReplyQueue;
use crate::transport::request::{QueuedRequest, RequestError, RequestResult, Waiting};
use crate::transport::request_queue::{QueuedRequests, RequestQueue};
use crate::transport::wire::{
    ALPN, CLOSE_DONE, CLOSE_REFUSED, Hello, Lane, PROTOCOL_VERSION, RESET_ABANDONED, RESET_NO_SPACE, Refusal,
    TAG_BULK, TAG_HELLO, decode_hello, decode_refusal, encode_hello, encode_refusal,
};

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    hellos(to);
    let refusals = [
        Refusal::Retired { by: Incarnation(300) },
        Refusal::WrongCluster,
        Refusal::WrongNode,
        Refusal::Version,
        Refusal::Overloaded,
        Refusal::Malformed,
    ];
    for (n, refusal) in (1..).zip(refusals) {
        to.note(&refusal);
        let reads = |bytes: &[u8]| decode_refusal(bytes).as_ref() == Some(&refusal);
        to.bytes(&format!("refusal {n}"), encode_refusal(&refusal), reads);
    }
    to.bytes("protocol in TLS", ALPN.to_vec(), |_| true);
    let lanes = Lane::ALL.map(Lane::tag);
    let reads =
        |tags: &[u8]| tags.iter().all(|tag| Lane::of_tag(*tag).is_some_and(|lane| lane.tag() == *tag));
    to.bytes("tags of lanes", lanes.to_vec(), reads);
    to.bytes("tags of other streams", vec![TAG_HELLO, TAG_BULK], |_| true);
    let codes = [CLOSE_DONE, CLOSE_REFUSED, RESET_ABANDONED].map(u32::to_be_bytes);
    to.bytes("codes that end connections and streams", codes.concat(), |_| true);
    wait(requests(to));
    to.since(R_2A3B924);
    let hello = ClientHello { speaks: (1, 1), cluster: "demo".to_owned(), name: node("shop") };
    to.note(&hello);
    let reads =
        |frame: &[u8]| crate::msgpack::from_slice::<ClientHello>(frame).is_ok_and(|read| read == hello);
    to.bytes("hello of a client", rmp_serde::to_vec_named(&hello).unwrap(), reads);
    to.since(R_F4BC557);
    to.bytes("code that resets a stream for lack of space", RESET_NO_SPACE.to_be_bytes().to_vec(), |_| true);
}

fn hellos(to: &mut Samples) {
    let new = Hello {
        version: 9,
        cluster: "demo".to_owned(),
        cluster_id: None,
        node_id: node("worker-7"),
        incarnation: None,
        raft_id: None,
        listen: "10.0.0.7:7001".parse().unwrap(),
    };
    let admitted = Hello {
        cluster_id: Some(ClusterId([0xc1; 16])),
        incarnation: Some(Incarnation(300)),
        raft_id: Some(RaftId(12)),
        listen: "[fd00::7]:7001".parse().unwrap(),
        ..new.clone()
    };
    for (name, hello) in [("hello, new", new), ("hello, admitted", admitted)] {
        to.note(&hello);
        let reads = |frame: &[u8]| decode_hello(frame, hello.version).as_ref() == Ok(&hello);
        to.bytes(name, encode_hello(&hello), reads);
    }
    to.since(LEVEL_3);
    to.value("wire protocol", PROTOCOL_VERSION);
    to.since("c205d37");
}

/// What is in a frame as it stands on the wire.
async fn framed(wire: &[u8]) -> Bytes {
    FrameReader::new(wire, MAX_FRAME_BYTES).next().await.unwrap().unwrap()
}

/// Two requests under way, numbers 0 and 1, and the frames that they left in.
async fn two_under_way() -> (InFlight, [Waiting; 2], Vec<u8>) {
    let (queue, flight) = (RequestQueue::default(), InFlight::new());
    let waiting = [b"first", b"other"].map(|body| {
        let (item, waiting) = QueuedRequest::new(body.to_vec(), None, moment(Duration::from_secs(5)));
        assert!(queue.push(item).is_ok());
        waiting
    });
    let (mut load, mut batch) = (QueuedRequests::default(), Batch::default());
    queue.next(&mut load).await;
    flight.launch(None, &mut load, &mut batch);
    (flight, waiting, batch.take().concat())
}

async fn requests(to: &mut Samples) {
    let (_, _, written) = two_under_way().await;
    let reads = |wire: &[u8]| {
        let mut first = wait_here(framed(wire));
        first.get_u64() == 0 && first == b"first"[..]
    };
    to.bytes("two requests", written, reads);
    let is_refused = |answer| answer == Err(RequestError::Refused(Refusal::Overloaded));
    let is_unknown = |answer| matches!(answer, Err(RequestError::Unknown(_)));
    let done = Bytes::from_static(b"done");
    reply(to, "answered request", |reply| reply.send(done.to_vec()), |answer| answer == Ok(done.clone()))
        .await;
    reply(to, "refused request", |reply| reply.refuse(&Refusal::Overloaded), is_refused).await;
    reply(to, "dropped request", drop, is_unknown).await;
    reply(to, "lost reply", |reply| reply.send(vec![0; MAX_BODY_BYTES + 1]), is_unknown).await;
}

/// What answers the second of two requests, and what its caller hears.
async fn reply(
    to: &mut Samples,
    name: &str,
    say: impl FnOnce(Reply),
    is_heard: impl FnOnce(RequestResult) -> bool,
) {
    let outlet = ReplyQueue::new(None, Arc::default());
    say(outlet.admit(1).await.unwrap());
    let written = outlet.next().await.unwrap().0.concat();
    let (flight, [_first, second], _) = two_under_way().await;
    to.bytes(name, written, |wire| {
        let makes_sense = flight.settle(&mut vec![wait_here(framed(wire))]);
        makes_sense && is_heard(wait_here(second))
    });
}

/// For what is ready.
fn wait_here<T>(ready: impl Future<Output = T>) -> T {
    futures_util::FutureExt::now_or_never(ready).unwrap()
}
