//! The way back to the caller. Every caller hears exactly once, whatever becomes of its message.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::cell::Cell;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::actor::codec::encode_own_reply;
use crate::actor::later::{CallId, LateCall};
use crate::error::{CallError, Reason};

/// A callback that sends the encoded reply to another peer. It must not block or panic.
#[doc(hidden)]
pub type WireReply = Box<dyn FnOnce(Result<Vec<u8>, CallError>) + Send>;

/// Why a caller on this peer has no reply; and its message, if that was never looked at.
#[derive(Debug)]
pub(super) struct Unanswered {
    pub(super) error: CallError,
    pub(super) message: Option<Box<dyn Any + Send>>,
}

/// Where a caller on this peer waits.
pub(super) type LocalCaller<R> = oneshot::Sender<Result<R, Box<Unanswered>>>;

enum ReplyRoute<R> {
    Nobody,
    Local(LocalCaller<R>),
    Wire(WireReply),
    /// A caller that may be answered after the handler has returned, and when its call arrived.
    Late(Box<(LateCall, WireReply, Instant)>),
}

impl<R> ReplyRoute<R> {
    fn fail(self, error: CallError, message: Option<Box<dyn Any + Send>>) {
        match self {
            ReplyRoute::Nobody => {}
            // A caller that gave up is gone; nobody else wants its answer. So below.
            ReplyRoute::Local(caller) => drop(caller.send(Err(Box::new(Unanswered { error, message })))),
            ReplyRoute::Wire(answer) => answer(Err(error)),
            ReplyRoute::Late(late) => (late.1)(Err(error)),
        }
    }
}

thread_local! {
    /// What is dropped on this thread belonged to an actor that was stopped.
    static IS_STOPPED: Cell<bool> = const { Cell::new(false) };
}

/// Drops an activation, or what waits for it. Its callers hear why there is none any more: a reply knows nothing of its
/// actor, and the activation is gone as a whole.
pub(super) fn dropping(is_stopped: bool, drops: impl FnOnce()) {
    struct RestoreIsStopped(bool);
    impl Drop for RestoreIsStopped {
        fn drop(&mut self) {
            IS_STOPPED.set(self.0);
        }
    }
    let _before = RestoreIsStopped(IS_STOPPED.replace(is_stopped));
    drops();
}

/// A caller that waits. Dropped without an answer it is told that the host went away, or that the actor was stopped,
/// and whether its message had been touched.
pub(super) struct CallerReply<R> {
    port: ReplyRoute<R>,
    started: bool,
}

impl<R> CallerReply<R> {
    pub(super) fn nobody() -> Self {
        Self { port: ReplyRoute::Nobody, started: false }
    }

    pub(super) fn local(caller: LocalCaller<R>) -> Self {
        Self { port: ReplyRoute::Local(caller), started: false }
    }

    pub(super) fn wire(answer: WireReply) -> Self {
        Self { port: ReplyRoute::Wire(answer), started: false }
    }

    pub(super) fn late(call: LateCall, answer: WireReply) -> Self {
        Self { port: ReplyRoute::Late(Box::new((call, answer, Instant::now()))), started: false }
    }

    /// The number of the call, if its reply may be deferred.
    pub(super) fn call_id(&self) -> Option<CallId> {
        if let ReplyRoute::Late(late) = &self.port { Some(late.0.id) } else { None }
    }

    /// The handler is polled from here on, so "not executed" can no longer be said.
    pub(super) fn started(&mut self) {
        self.started = true;
    }

    pub(super) fn fail(mut self, error: CallError) {
        std::mem::replace(&mut self.port, ReplyRoute::Nobody).fail(error, None);
    }

    /// Fails, and gives the message back to a caller that can send it again as it is.
    pub(super) fn refuse(mut self, error: CallError, message: impl Any + Send) {
        let port = std::mem::replace(&mut self.port, ReplyRoute::Nobody);
        let back = matches!(port, ReplyRoute::Local(_)).then(|| Box::new(message) as Box<dyn Any + Send>);
        port.fail(error, back);
    }
}

impl CallerReply<()> {
    /// Of a type that is not known any more.
    pub(super) fn send_encoded(mut self, reply: Result<Vec<u8>, CallError>) {
        if let ReplyRoute::Wire(answer) = std::mem::replace(&mut self.port, ReplyRoute::Nobody) {
            answer(reply);
        }
    }
}

impl<R: Serialize + DeserializeOwned + Send + 'static> CallerReply<R> {
    /// Who is to be answered later. None if nobody waits.
    pub(super) fn into_late(
        mut self,
        decode: fn(&[u8]) -> Result<R, CallError>,
    ) -> Option<(LateCall, CallerReply<()>)> {
        let (call, answer) = match std::mem::replace(&mut self.port, ReplyRoute::Nobody) {
            ReplyRoute::Nobody => return None,
            ReplyRoute::Late(late) => {
                // Time spent in the mailbox counts against the caller's deadline.
                let (call, answer, arrived) = *late;
                (LateCall { left: call.left.saturating_sub(arrived.elapsed()), ..call }, answer)
            }
            ReplyRoute::Wire(answer) => (LateCall::once(), answer),
            ReplyRoute::Local(caller) => {
                let answer = move |reply: Result<Vec<u8>, CallError>| {
                    let reply = reply.and_then(|reply| decode(&reply));
                    drop(caller.send(reply.map_err(|error| Box::new(Unanswered { error, message: None }))));
                };
                (LateCall::once(), Box::new(answer) as WireReply)
            }
        };
        Some((call, CallerReply { port: ReplyRoute::Wire(answer), started: true }))
    }

    pub(super) fn send(mut self, value: R) {
        match std::mem::replace(&mut self.port, ReplyRoute::Nobody) {
            ReplyRoute::Nobody => {}
            ReplyRoute::Local(caller) => drop(caller.send(Ok(value))),
            ReplyRoute::Wire(answer) => answer(encode_own_reply(&value)),
            ReplyRoute::Late(late) => (late.1)(encode_own_reply(&value)),
        }
    }

    /// Keeps the reply back until a checkpoint holds what it tells. Nothing to keep for a tell.
    pub(super) fn withhold(self, value: R) -> Option<Box<dyn Withheld>> {
        match self.port {
            ReplyRoute::Nobody => None,
            _ => Some(Box::new(HeldReply { reply: self, value })),
        }
    }
}

impl<R> Drop for CallerReply<R> {
    fn drop(&mut self) {
        if matches!(self.port, ReplyRoute::Nobody) {
            return;
        }
        let port = std::mem::replace(&mut self.port, ReplyRoute::Nobody);
        let why = if IS_STOPPED.get() { Reason::Stopped } else { Reason::HostGone };
        let error = match self.started {
            true => CallError::unknown(why),
            false => CallError::not_executed(why),
        };
        port.fail(error, None);
    }
}

/// A reply that waits for a checkpoint. Dropped, its outcome is unknown: the state it speaks of may
/// come back after the restore, or not.
pub(super) trait Withheld: Send {
    fn release(self: Box<Self>);
    fn fail(self: Box<Self>, error: CallError);

    /// Whether it also waits until the actor's subscriptions to topics are confirmed.
    fn waits_for_subscriptions(&self) -> bool {
        true
    }
}

struct HeldReply<R> {
    reply: CallerReply<R>,
    value: R,
}

impl<R: Serialize + DeserializeOwned + Send + 'static> Withheld for HeldReply<R> {
    fn release(self: Box<Self>) {
        self.reply.send(self.value);
    }

    fn fail(self: Box<Self>, error: CallError) {
        self.reply.fail(error);
    }
}
