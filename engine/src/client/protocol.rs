//! What clients and peers say to each other, inside the transport's frames.
//!
//! Clients and peers may be of different releases. So all but the beginning of a call is written as maps by name, where
//! addresses and names are text: a field or a question that the other end does not know is told apart from garbage.
//!
//! - A call: the first part of its [`CallHead`], how many milliseconds its caller waits (four bytes), the second part,
//!   and, to the end of the frame, the payload. With [`LATE`] in the first byte, the call's number and whether it was
//!   made before come in front of the second part. With [`STAMPED`], a [`Stamp`] follows the payload.
//! - [`QUESTION`], and then a [`Question`].
//! - An answer: the payload of the reply, or a [`CallFailure`]; perhaps where the actor is; a byte that tells which.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::actor::call_head::{CallHead, HEAD_BYTES};
use crate::actor::call_stamps::{STAMPED, split_stamp};
use crate::actor::{FailoverPolicy, Mode};
use crate::error::{CallError, Malformed, Outcome, Reason};
use crate::id::{ActorId, ActorName, Incarnation, NodeId};
use crate::limits::DELIVERY_DEADLINE;
use crate::protocol::actor_watch::ObservedActor;
use crate::protocol::call_order::{CLIENT, Stamp};
use crate::protocol::reliable::{Receipt, ReliableBatch, Replied};
use crate::report::PastEvent;
use crate::util::blob::Blob;
use crate::util::collections::CollectMap;

/// Beside the [`Mode`].
const LATE: u8 = 0x10;
const QUESTION: u8 = 0x20;

const REPLY: u8 = 0;
const FAILURE: u8 = 1;
/// Before it stand a [`PeerPort`] and two bytes with its length.
const WITH_PORT: u8 = 0x10;

/// Where the number of a call begins: behind the first part of its head, and how long its caller waits.
const LATE_AT: usize = HEAD_BYTES + 4;
/// The number of a call whose reply may come late, and whether it was made before.
const LATE_BYTES: usize = 17;

/// Where a peer accepts clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerPort {
    pub(crate) node: NodeId,
    pub(crate) addr: SocketAddr,
    /// Which process of that node it is.
    #[serde(default)]
    pub(crate) process: Option<Incarnation>,
    /// How much of the log it has applied, if it describes itself. Only a peer that says so reads the stamps of calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) applied: Option<u64>,
}

/// The number by which an actor knows a call again whose reply may come late, and whether it was made before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LateNumber {
    pub(crate) id: (u64, u64),
    pub(crate) again: bool,
}

/// A message to an actor. What is read of a frame stays there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientCall<'a> {
    pub(crate) head: CallHead<'a>,
    pub(crate) late: Option<LateNumber>,
    pub(crate) left: Duration,
    pub(crate) payload: &'a [u8],
    pub(crate) stamp: Option<Stamp>,
}

/// What a client may ask a peer, beside calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Where do peers accept clients? The answer begins with the one that is asked.
    Ports,
    /// How is the cluster?
    Report,
    /// What does the death of these cost?
    WhatIf { nodes: Vec<NodeId> },
    /// How are the actors whose names fit?
    ActorReports {
        pattern: String,
        after: Option<ActorId>,
        most: usize,
        /// Whether it is better to fail than to leave out an actor that was created before.
        #[serde(default)]
        complete: bool,
    },
    /// What has happened? The answer is an [`Events`], and may wait until there are any.
    PastEvents {
        after: Option<EventCursor>,
        wait_ms: u64,
        /// Whether the client can decode `Event::Postponed`. One unknown event would fail the whole answer.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        postponed: bool,
    },
    /// Let all actors of a node go elsewhere, and the node leave.
    Drain { node: NodeId, within_ms: u64 },
    /// Give up a machine for good.
    Forget { node: NodeId },
    /// Bring an actor into being. The same number again means the same actor.
    Create {
        actor: ActorId,
        state: ByteBuf,
        kind_version: u32,
        number: (u64, u64),
        /// Whether one that exists already is as good.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        if_absent: bool,
        /// None for one that is chosen by its name.
        #[serde(default)]
        home: Option<Home>,
        /// What becomes of it while its home is away; none for what its kind's policy says.
        #[serde(default)]
        away: Option<Away>,
    },
    /// Is a peer's process known to be dead, gone, or replaced?
    HasEnded { process: Incarnation },
    /// Begin a session. The same number again means the same session. The answer is its id.
    OpenSession { number: u64 },
    /// Let a session go on, for this client or, without a generation, for one that takes it up. The answer is the
    /// client's generation, the same for the same number.
    KeepSession { session: u64, generation: Option<u64>, number: u64 },
    /// End a session, unless another client has it.
    EndSession { session: u64, generation: u64, number: u64 },
    /// Which life is a receiver of reliable messages in? None if there is no such actor.
    Resolve { actor: ActorId },
    /// Bring a session's messages. The answer is a [`Delivered`].
    Deliver { batch: ReliableBatch },
    /// Which life is an actor in? None if there is no such actor.
    Life { actor: ActorId },
    /// End this life of an actor, unless it is over.
    Stop { actor: ActorId, life: u64 },
    /// Let an actor run again that has failed.
    Revive { actor: ActorId },
    /// Let an actor go on on another node.
    Move { actor: ActorId, to: NodeId },
    /// What does the directory show of an actor? The answer may wait until that is something else than this.
    Watch { actor: ActorId, seen: Option<ObservedActor>, wait_ms: u64 },
    /// Make a rolling upgrade permanent.
    FinalizeUpgrade,
    /// Take a savepoint. The answer is its name.
    Savepoint { within_ms: u64 },
    /// End the current run of the cluster's job.
    CancelJob,
}

impl Question {
    /// How long a peer may hold this question until it has news. Meanwhile it does not count as a call in flight.
    pub(crate) fn long_poll(&self) -> Option<Duration> {
        match self {
            Question::Watch { wait_ms, .. } if *wait_ms > 0 => Some(Duration::from_millis(*wait_ms)),
            Question::Deliver { batch } if batch.timeout() > DELIVERY_DEADLINE => Some(batch.timeout()),
            _ => None,
        }
    }
}

/// Where a new actor is to live.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Home {
    /// At the peer that is asked.
    Here,
    On(NodeId),
}

/// What becomes of an actor while its home is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Away {
    Wait,
    StandIn { after_ms: u32 },
}

impl From<FailoverPolicy> for Away {
    fn from(policy: FailoverPolicy) -> Self {
        policy.stand_in_ms().map_or(Away::Wait, |after_ms| Away::StandIn { after_ms })
    }
}

impl Away {
    pub(crate) fn stand_in_ms(self) -> Option<u32> {
        match self {
            Away::Wait => None,
            Away::StandIn { after_ms } => Some(after_ms),
        }
    }
}

/// What became of a session's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Delivered {
    /// A durable checkpoint of their receiver covers those up to this number. These are the replies.
    Durable { up_to: u64, replies: BTreeMap<u64, ClientReply> },
    /// They are to be sent again.
    Later,
    /// The receiver's life is over.
    Over,
}

/// The reply to a message, or why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ClientReply {
    Payload(Blob),
    Failure(CallFailure),
}

/// Up to where a client has heard of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventCursor {
    /// The process that numbers them.
    pub(crate) process: u64,
    pub(crate) number: u64,
    /// How long ago, for a peer that numbers them otherwise.
    pub(crate) age_ms: u64,
}

/// See [`Question::PastEvents`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Events {
    pub(crate) process: u64,
    pub(crate) events: Vec<PastEvent>,
}

/// What a client sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Asked<'a> {
    Call(ClientCall<'a>),
    Question(Question),
}

/// Why there is no reply. A reason that the other end does not know is told by its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallFailure {
    outcome: Outcome,
    /// A [`Reason`], encoded.
    reason: ByteBuf,
    text: String,
}

/// What a peer answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClientAnswer {
    pub(crate) outcome: Result<Bytes, CallError>,
    /// Who runs the actor, if that is another peer than the one that answers. From a peer that has left and is asked
    /// for ports: whom to ask instead.
    pub(crate) host: Option<PeerPort>,
}

/// A call but for its payload, which is to be appended. None if a name is longer than any is.
pub(crate) fn begin_call(
    to: ActorName<'_>,
    message: &str,
    mode: Mode,
    late: Option<(u64, u64)>,
) -> Option<Vec<u8>> {
    let head = CallHead { to, message, mode };
    let [mode, lengths @ ..] = head.begin()?;
    let mut frame = Vec::with_capacity(128);
    frame.push(mode | if late.is_some() { LATE } else { 0 });
    frame.extend(lengths);
    frame.extend([0; LATE_AT - HEAD_BYTES]);
    if let Some((high, low)) = late {
        frame.extend_from_slice(&high.to_be_bytes());
        frame.extend_from_slice(&low.to_be_bytes());
        frame.push(0);
    }
    head.append_names(&mut frame);
    Some(frame)
}

/// Says in a call how long its caller waits, and whether it was made before. A question stays as it is.
pub(crate) fn set_attempt(call: &mut [u8], left: Duration, again: bool) {
    if is_question(call) {
        return;
    }
    let is_late = call.first().is_some_and(|form| form & LATE != 0);
    let left = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).to_be_bytes();
    if let Some(place) = call.get_mut(HEAD_BYTES..LATE_AT) {
        place.copy_from_slice(&left);
    }
    if let Some(place) = call.get_mut(LATE_AT + LATE_BYTES - 1).filter(|_| is_late) {
        *place = u8::from(again);
    }
}

pub(crate) fn is_question(frame: &[u8]) -> bool {
    frame.first() == Some(&QUESTION)
}

pub(crate) fn question(question: &Question) -> Vec<u8> {
    let mut frame = vec![QUESTION];
    frame.extend(encode(question));
    frame
}

impl<'a> Asked<'a> {
    /// Reads a frame that may be anything.
    pub(crate) fn read(frame: &'a [u8]) -> Result<Self, Malformed> {
        match frame.split_first() {
            Some((&QUESTION, question)) => decode(question).map(Asked::Question),
            _ => ClientCall::read(frame).map(Asked::Call).ok_or_else(|| Malformed("not a call".into())),
        }
    }
}

impl<'a> ClientCall<'a> {
    fn read(frame: &'a [u8]) -> Option<Self> {
        let (frame, stamp) = split_stamp(frame)?;
        let ([form, lengths @ ..], rest) = frame.split_first_chunk::<HEAD_BYTES>()?;
        let (left, rest) = rest.split_first_chunk()?;
        let (late, names) = if form & LATE == 0 { (None, rest) } else { LateNumber::read(rest)? };
        let [kind, message, key_high, key_low] = *lengths;
        let (head, payload) =
            CallHead::read([form & !(LATE | STAMPED), kind, message, key_high, key_low], names)?;
        let left = Duration::from_millis(u32::from_be_bytes(*left).into());
        // A client must not speak for a peer.
        let stamp = stamp.map(|stamp| Stamp { caller: stamp.caller | CLIENT, ..stamp });
        Some(Self { head, late, left, payload, stamp })
    }
}

impl LateNumber {
    fn read(bytes: &[u8]) -> Option<(Option<Self>, &[u8])> {
        let (high, rest) = bytes.split_first_chunk()?;
        let (low, rest) = rest.split_first_chunk()?;
        let (again, rest) = rest.split_first()?;
        let id = (u64::from_be_bytes(*high), u64::from_be_bytes(*low));
        Some((Some(Self { id, again: *again != 0 }), rest))
    }
}

/// The answer to a call or a question: what it asked for, or why that does not come, and who runs the actor.
pub(crate) fn answer(outcome: Result<Vec<u8>, CallError>, host: Option<&PeerPort>) -> Vec<u8> {
    let (mut frame, which) = match outcome {
        Ok(payload) => (payload, REPLY),
        Err(why) => (encode(&CallFailure::from(why)), FAILURE),
    };
    let port = host.map(encode).filter(|port| !port.is_empty());
    match port.and_then(|port| Some((u16::try_from(port.len()).ok()?, port))) {
        Some((length, port)) => {
            frame.extend(port);
            frame.extend(length.to_be_bytes());
            frame.push(which | WITH_PORT);
        }
        None => frame.push(which),
    }
    frame
}

impl ClientAnswer {
    /// Reads an answer, which may be anything.
    pub(crate) fn read(mut frame: Bytes) -> Result<Self, Malformed> {
        let cut = || Malformed("truncated".into());
        let (&which, content) = frame.split_last().ok_or_else(cut)?;
        let (mut length, mut host) = (content.len(), None);
        if which & WITH_PORT != 0 {
            let (rest, bytes) = content.split_last_chunk().ok_or_else(cut)?;
            length = rest.len().checked_sub(u16::from_be_bytes(*bytes).into()).ok_or_else(cut)?;
            host = Some(decode(&rest[length..])?);
        }
        frame.truncate(length);
        let outcome = match which & !WITH_PORT {
            REPLY => Ok(frame),
            FAILURE => Err(decode::<CallFailure>(&frame)?.into()),
            _ => return Err(Malformed("not a reply".into())),
        };
        Ok(Self { outcome, host })
    }
}

impl Delivered {
    /// What is told of messages up to `last`.
    pub(crate) fn told(receipt: Receipt, last: u64) -> Self {
        let (up_to, replies) = match receipt {
            Receipt::Durable(replies) => (last, replies),
            Receipt::Partly { up_to, replies } => (up_to, replies),
            Receipt::Later => return Delivered::Later,
            Receipt::Over => return Delivered::Over,
        };
        let told = |reply: Replied| match reply {
            Ok(payload) => ClientReply::Payload(payload),
            Err(why) => ClientReply::Failure(why.into()),
        };
        let replies = replies.into_iter().map(|(number, reply)| (number, told(reply))).collect_map();
        Delivered::Durable { up_to, replies }
    }

    /// The same, as it was heard of messages up to `last`.
    pub(crate) fn heard(self, last: u64) -> Receipt {
        let (up_to, replies) = match self {
            Delivered::Durable { up_to, replies } => (up_to, replies),
            Delivered::Later => return Receipt::Later,
            Delivered::Over => return Receipt::Over,
        };
        let heard = |reply| match reply {
            ClientReply::Payload(payload) => Ok(payload),
            ClientReply::Failure(why) => Err(why.into()),
        };
        let replies = replies.into_iter().map(|(number, reply)| (number, heard(reply))).collect_map();
        if up_to >= last { Receipt::Durable(replies) } else { Receipt::Partly { up_to, replies } }
    }
}

impl From<CallError> for CallFailure {
    fn from(CallError { outcome, reason }: CallError) -> Self {
        Self { outcome, reason: encode(&reason).into(), text: reason.to_string() }
    }
}

impl From<CallFailure> for CallError {
    fn from(CallFailure { outcome, reason, text }: CallFailure) -> Self {
        Self { outcome, reason: decode(&reason).unwrap_or(Reason::Unavailable(text)) }
    }
}

/// Writes a map by name. Our own types always encode; a failure would be an empty frame, which no one decodes.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut frame = Vec::new();
    let mut writer = rmp_serde::Serializer::new(&mut frame).with_struct_map().with_human_readable();
    match value.serialize(&mut writer) {
        Ok(()) => frame,
        Err(_) => Vec::new(),
    }
}

/// Reads what may be anything.
pub(crate) fn decode<T: DeserializeOwned>(frame: &[u8]) -> Result<T, Malformed> {
    crate::msgpack::from_readable_slice(frame).map_err(|e| Malformed(e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(late: Option<LateNumber>) -> (Vec<u8>, ClientCall<'static>) {
        let left = Duration::from_millis(70_000);
        let to = ActorName { kind: "kind", key: "schlüssel" };
        let head = CallHead { to, message: "m", mode: Mode::AskDurable };
        let call = ClientCall { head, late, left, payload: b"payload", stamp: None };
        let mut frame = begin_call(to, head.message, head.mode, late.map(|late| late.id)).unwrap();
        frame.extend(call.payload);
        set_attempt(&mut frame, left, late.is_some_and(|late| late.again));
        (frame, call)
    }

    #[test]
    fn a_call_is_read_as_it_was_written_and_what_is_cut_is_none() {
        for late in [None, Some(LateNumber { id: (7, 1 << 40), again: true })] {
            let (frame, call) = call(late);
            assert_eq!(Asked::read(&frame), Ok(Asked::Call(call)));
            for cut in 0..frame.len() - call.payload.len() {
                assert!(Asked::read(&frame[..cut]).is_err(), "{cut}");
            }
            // Whatever else stands there, it is read or refused.
            for at in 0..frame.len() {
                for byte in 0..=u8::MAX {
                    let mut other = frame.clone();
                    other[at] = byte;
                    let _ = Asked::read(&other);
                }
            }
        }
    }

    #[test]
    fn an_answer_is_read_as_it_was_written() {
        let addr = "[::1]:7401".parse().unwrap();
        let host = PeerPort { node: NodeId::new("worker-7").unwrap(), addr, process: None, applied: None };
        for outcome in [Ok(vec![]), Ok(vec![1, 2, 3]), Err(CallError::not_executed(Reason::Full))] {
            for host in [None, Some(host.clone())] {
                let frame = answer(outcome.clone(), host.as_ref());
                let outcome = outcome.clone().map(Bytes::from);
                assert_eq!(ClientAnswer::read(frame.into()), Ok(ClientAnswer { outcome, host }));
            }
        }
        for frame in [&[][..], &[7], &[0xc1, FAILURE], &[WITH_PORT], &[0xff, 0xff, WITH_PORT]] {
            assert!(ClientAnswer::read(Bytes::copy_from_slice(frame)).is_err());
        }
    }

    #[test]
    fn a_reason_of_a_later_release_is_told_by_its_text() {
        let reason = encode(&"OutOfMilk").into();
        let failure = CallFailure { outcome: Outcome::Executed, reason, text: "the milk is out".into() };
        let mut frame = encode(&failure);
        frame.push(FAILURE);
        let read = ClientAnswer::read(frame.into()).unwrap().outcome.unwrap_err();
        assert_eq!(read, CallError::executed(Reason::Unavailable("the milk is out".into())));
    }
}
