//! What lies in frames of the lanes of calls. Calls and answers are most of all frames there are, and written by hand;
//! the rest is MessagePack, as everywhere else.
//!
//! - A call: its [`CallHead`], and, to the end of the frame, the payload.
//! - Its answer: the payload, or an error in MessagePack, and then a byte that tells which.
//! - Anything else: a byte that is no mode, and then [`Rare`].
//!
//! A call may end with a stamp, which is [split off](crate::actor::call_stamps::split_stamp) before the frame is read.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::time::Duration;

use crate::actor::call_head::{CallHead, HEAD_BYTES};
use crate::actor::call_stamps::STAMPED;
use crate::actor::{LateCall, Mode};
use crate::clock::millis;
use crate::error::{CallError, Malformed};
use crate::id::{ActorId, ActorName, Incarnation, NodeId};
use crate::protocol::reliable::ReliableBatch;
use crate::store::CopyKey;
use crate::wire::{FRAME_AROUND, decode, encode};

/// No [`Mode`] is written so.
const RARE: u8 = 3;

const REPLY: u8 = 0;
const ERROR: u8 = 1;

/// A message to an actor. What is read of a frame stays there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WireCall<'a> {
    pub(crate) head: CallHead<'a>,
    pub(crate) payload: &'a [u8],
}

/// Something else that takes the same lanes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Rare {
    /// Reliable messages. Its reply is a [`Receipt`](crate::protocol::reliable::Receipt).
    Parcels(ReliableBatch),
    /// A short copy, please. Its reply is the copy's manifest, or nothing.
    Copy(CopyKey),
    /// A message whose reply may come late. Its reply is an [`answer`].
    Late(LateMessage),
    /// Reliable messages to forward to a peer that the sender cannot reach. Its reply is that of [`Rare::Parcels`].
    RelayedParcels { to: NodeId, batch: ReliableBatch },
    /// A request for a peer that the sender cannot reach. Its reply is that peer's. A refusal means that the request
    /// was not handled.
    Forward(ForwardedRequest),
}

/// See [`Rare::Forward`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ForwardedRequest {
    pub(crate) to: Incarnation,
    /// Whether the body is a [`Request`](super::Request), instead of a frame of the call lanes.
    pub(crate) is_control: bool,
    pub(crate) is_deferred: bool,
    pub(crate) left_ms: u64,
    pub(crate) body: ByteBuf,
}

/// See [`Rare::Late`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LateMessage {
    pub(crate) to: ActorId,
    pub(crate) message: String,
    pub(crate) mode: Mode,
    id: (u64, u64),
    again: bool,
    left_ms: u64,
    pub(crate) payload: ByteBuf,
}

impl LateMessage {
    pub(crate) fn new(to: &ActorId, message: &str, mode: Mode, call: LateCall, payload: &[u8]) -> Self {
        let LateCall { id, again, left } = call;
        let left_ms = millis(left);
        let (message, payload) = (message.to_owned(), ByteBuf::from(payload));
        Self { to: to.clone(), message, mode, id, again, left_ms, payload }
    }

    pub(crate) fn call(&self) -> LateCall {
        LateCall { id: self.id, again: self.again, left: Duration::from_millis(self.left_ms) }
    }
}

/// A frame of those lanes, read.
#[derive(Debug, Clone)]
pub(crate) enum CallFrame<'a> {
    /// Its reply is an [`answer`].
    Call(WireCall<'a>),
    Rare(Rare),
}

/// A call but for its payload, which is to be appended. None if a name is longer than any is.
pub(crate) fn begin_call(to: ActorName<'_>, message: &str, mode: Mode) -> Option<Vec<u8>> {
    let head = CallHead { to, message, mode };
    let mut frame = Vec::with_capacity(FRAME_AROUND);
    frame.extend(head.begin()?);
    head.append_names(&mut frame);
    Some(frame)
}

impl<'a> WireCall<'a> {
    fn read(frame: &'a [u8]) -> Option<Self> {
        let (begin, rest) = frame.split_first_chunk::<HEAD_BYTES>()?;
        let [mode, kind, message, key_high, key_low] = *begin;
        let (head, payload) = CallHead::read([mode & !STAMPED, kind, message, key_high, key_low], rest)?;
        Some(Self { head, payload })
    }
}

impl<'a> CallFrame<'a> {
    /// Reads a frame that may be anything.
    pub(crate) fn read(frame: &'a [u8]) -> Result<Self, Malformed> {
        match frame.split_first() {
            Some((first, rare)) if first & !STAMPED == RARE => decode(rare).map(CallFrame::Rare),
            _ => WireCall::read(frame).map(CallFrame::Call).ok_or_else(|| Malformed("not a call".into())),
        }
    }
}

impl Rare {
    pub(crate) fn frame(&self) -> Vec<u8> {
        let mut frame = encode(self);
        frame.insert(0, RARE);
        frame
    }
}

/// The answer to a call: the payload of its reply, or why there is none.
pub(crate) fn answer(outcome: Result<Vec<u8>, CallError>) -> Vec<u8> {
    let (mut frame, which) = match outcome {
        Ok(payload) => (payload, REPLY),
        Err(e) => (encode(&e), ERROR),
    };
    frame.push(which);
    frame
}

/// Reads an answer, which may be anything.
pub(crate) fn read_answer(mut frame: Bytes) -> Result<Result<Bytes, CallError>, Malformed> {
    let Some((&which, content)) = frame.split_last() else { return Err(Malformed("empty".into())) };
    match which {
        REPLY => {
            frame.truncate(content.len());
            Ok(Ok(frame))
        }
        ERROR => decode(content).map(Err),
        _ => Err(Malformed("not a reply".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Reason;

    fn call(mode: Mode) -> (Vec<u8>, WireCall<'static>) {
        let to = ActorName { kind: "kind", key: "schlüssel" };
        let call = WireCall { head: CallHead { to, message: "m", mode }, payload: b"payload" };
        let mut frame = begin_call(to, "m", mode).unwrap();
        frame.extend(call.payload);
        (frame, call)
    }

    #[test]
    fn a_call_is_read_as_it_was_written_and_what_is_cut_is_none() {
        for mode in [Mode::Ask, Mode::AskDurable, Mode::Tell] {
            let (frame, call) = call(mode);
            assert!(matches!(CallFrame::read(&frame), Ok(CallFrame::Call(read)) if read == call));
            for cut in 0..frame.len() - call.payload.len() {
                assert!(CallFrame::read(&frame[..cut]).is_err(), "{cut}");
            }
        }
        assert!(begin_call(ActorName { kind: "k", key: "" }, &"m".repeat(256), Mode::Ask).is_none());
    }

    #[test]
    fn whatever_a_frame_holds_it_is_read_or_refused() {
        let (frame, _) = call(Mode::Ask);
        for at in 0..frame.len() {
            for byte in 0..=u8::MAX {
                let mut other = frame.clone();
                other[at] = byte;
                if let Ok(CallFrame::Call(call)) = CallFrame::read(&other) {
                    let CallHead { to, message, .. } = call.head;
                    let length = to.kind.len() + to.key.len() + message.len() + call.payload.len();
                    assert_eq!(length + HEAD_BYTES, other.len());
                }
            }
        }
    }

    #[test]
    fn an_answer_is_read_as_it_was_written() {
        let error = CallError::not_executed(Reason::Full);
        for outcome in [Ok(vec![]), Ok(vec![1, 2, 3]), Err(error)] {
            let read = read_answer(answer(outcome.clone()).into());
            assert_eq!(read.unwrap(), outcome.map(Bytes::from));
        }
        for frame in [&[][..], &[7], &[0xc1, ERROR]] {
            assert!(read_answer(Bytes::copy_from_slice(frame)).is_err());
        }
    }
}
