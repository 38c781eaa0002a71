//! A client's message: most often straight into the mailbox of an actor that runs here. Otherwise it takes the way of a
//! message that a user of this peer sends.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use standin_core::ActorIdExt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::actor::call_head::CallHead;
use crate::actor::{Host, KnownActor, LateCall, Mode, Refused, WireReply};
use crate::client::protocol::{ClientCall, LateNumber, PeerPort, answer};
use crate::clock::moment;
use crate::error::{CallError, Reason};
use crate::id::{ActorId, ActorName, Incarnation};
use crate::peer::access::Asker;
use crate::peer::calls::attempts::Attempt;
use crate::peer::calls::call::refused;
use crate::peer::calls::remote_call::retried;
use crate::peer::shared::Shared;
use crate::protocol::call_order::{Stamp, outdated};
use crate::transport::Reply;
use crate::wire::{LateMessage, Rare, begin_call};

/// A message that is on its way here.
struct Passing {
    peer: Arc<Shared>,
    to: KnownActor,
    message: String,
    mode: Mode,
    late: Option<LateNumber>,
    stamp: Option<Stamp>,
    payload: Vec<u8>,
    /// Who runs the actor, to be told with the answer: the next message goes there.
    host: Arc<OnceLock<PeerPort>>,
    /// Where the process accepts clients that was asked last, if that is known.
    port: Option<PeerPort>,
    /// What came of it here.
    outcome: Result<Vec<u8>, CallError>,
}

impl Shared {
    /// A message from a program outside the cluster.
    pub(super) fn on_client_call(self: &Arc<Self>, from: &Asker, call: &ClientCall<'_>, mut reply: Reply) {
        let CallHead { to, message, mode } = call.head;
        if let Err(why) = self.may_call(from, to) {
            let (why, port) = self.refer(why, to);
            return reply.send(answer(Err(why), port.as_ref()));
        }
        let Some(port) = self.client_port.get() else { return };
        let admitted = match call.late {
            Some(_) => port.admit_deferred(call.payload.len(), call.left, &mut reply).map(|()| None),
            None => port.admit(call.payload.len(), &reply).map(Some),
        };
        let share = match admitted {
            Ok(share) => share,
            Err(why) => return reply.send(answer(Err(why), None)),
        };
        let (host, caller) = (Arc::new(OnceLock::new()), reply.caller());
        let found = host.clone();
        let sink: WireReply = Box::new(move |outcome| {
            reply.send(answer(outcome, found.get()));
            drop(share);
        });
        let admitted = match self.calls.admit(call.stamp, to) {
            Ok(admitted) => admitted,
            Err(why) => return self.answer_call(Err(why), &host, sink),
        };
        let how = (mode, call.late);
        let taken = put_into_mailbox(&self.hosting.host, to, message, how, call.payload, call.left, sink);
        drop(admitted);
        let Err((why, sink)) = taken else { return };
        let id = match ActorId::new(to.kind, to.key) {
            Ok(id) if why != Refused::OtherType => id,
            Ok(id) => return sink(Err(refused(why, &id, message))),
            Err(e) => return sink(Err(e.into())),
        };
        let passing = Passing {
            peer: self.clone(),
            to: KnownActor::new(id),
            message: message.to_owned(),
            mode,
            late: call.late,
            stamp: call.stamp,
            payload: call.payload.to_vec(),
            host: host.clone(),
            port: None,
            outcome: Err(CallError::not_executed(Reason::Deadline)),
        };
        // So that its client hears that it was not executed, instead of nothing.
        let end = moment(call.left.saturating_sub((call.left / 8).min(self.own.timing.heartbeat)));
        let shared = self.clone();
        port.tasks.spawn(async move {
            tokio::select! {
                biased;
                outcome = shared.pass(passing, end) => shared.answer_call(outcome, &host, sink),
                // Nobody waits for an actor that may be away for long.
                () = caller.gone() => {}
            }
        });
    }

    /// A client whose stamp is outdated learns this peer's log index from the answer.
    fn answer_call(&self, outcome: Result<Vec<u8>, CallError>, named: &OnceLock<PeerPort>, sink: WireReply) {
        if outcome.as_ref().is_err_and(|why| *why == outdated())
            && let Some(own) = self.own_port()
        {
            drop(named.set(own));
        }
        sink(outcome);
    }

    /// Brings a message to its actor, wherever that is, however often that changes.
    async fn pass(&self, mut passing: Passing, end: Instant) -> Result<Vec<u8>, CallError> {
        let to = passing.to.clone();
        let Some(reply) = self.calls.until_taken(&to, &mut passing, end, false).await? else {
            return passing.outcome;
        };
        if let Some(port) = passing.port {
            drop(passing.host.set(port));
        }
        Ok(reply.into())
    }
}

impl Attempt for Passing {
    fn name(&self) -> &str {
        &self.message
    }

    fn is_deferred(&self) -> bool {
        self.late.is_some()
    }

    fn client_stamp(&self) -> Option<Stamp> {
        self.stamp
    }

    fn here(&mut self, end: Instant) -> BoxFuture<'_, Result<(), CallError>> {
        async move {
            let (sink, reply) = oneshot::channel();
            let sink: WireReply = Box::new(move |replied| drop(sink.send(replied)));
            let (to, how) = (self.to.id(), (self.mode, self.late));
            let left = end.saturating_duration_since(Instant::now());
            let host = &self.peer.hosting.host;
            let taken = match self.peer.calls.admit(self.stamp, to.name()) {
                Ok(_admitted) => {
                    put_into_mailbox(host, to.name(), &self.message, how, &self.payload, left, sink)
                }
                Err(why) => {
                    self.outcome = Err(why);
                    return Ok(());
                }
            };
            if let Err((why, _)) = taken {
                return Err(refused(why, to, &self.message));
            }
            // An actor may keep a deferred call long after its deadline, and this task holds a copy of the message.
            let replied = match self.late {
                Some(_) => {
                    timeout_at(end, reply).await.unwrap_or(Ok(Err(CallError::unknown(Reason::Deadline))))
                }
                None => reply.await,
            };
            self.outcome = match replied {
                Ok(Err(why)) if retried(&why) => return Err(why),
                Ok(outcome) => outcome,
                Err(_) => Err(CallError::unknown(Reason::HostGone)),
            };
            Ok(())
        }
        .boxed()
    }

    /// The message as peers send it to each other.
    fn frame(&mut self, process: Incarnation, end: Instant) -> Result<Vec<u8>, CallError> {
        self.port = self.peer.port_of(process);
        let to = self.to.id();
        if let Some(LateNumber { id, again }) = self.late {
            let call = LateCall { id, again, left: end.saturating_duration_since(Instant::now()) };
            let message = LateMessage::new(to, &self.message, self.mode, call, &self.payload);
            return Ok(Rare::Late(message).frame());
        }
        let too_long = || CallError::not_executed(Reason::Codec("the message name is too long".into()));
        let mut frame = begin_call(to.name(), &self.message, self.mode).ok_or_else(too_long)?;
        frame.extend_from_slice(&self.payload);
        Ok(frame)
    }
}

fn put_into_mailbox(
    host: &Host,
    to: ActorName<'_>,
    message: &str,
    (mode, late): (Mode, Option<LateNumber>),
    payload: &[u8],
    left: Duration,
    sink: WireReply,
) -> Result<(), (Refused, WireReply)> {
    let late = late.map(|LateNumber { id, again }| LateCall { id, again, left });
    host.deliver_from_outside(to, message, payload, (mode, late), sink)
}
