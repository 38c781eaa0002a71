//! Messages that only read: nothing follows from them but a reply.

use std::future::poll_fn;
use std::pin::pin;

use crate::actor::api::{Handler, Message};
use crate::actor::catch_panic::{begin_caught, poll_caught};
use crate::actor::context::Context;
use crate::actor::mailbox::{After, keeps_none};
use crate::actor::reply::CallerReply;
use crate::error::{CallError, Reason};

/// Lets an actor answer such a message. The actor is borrowed as a whole, and lent on: so it need not be one that
/// threads may share, unless its own code asks for that.
pub(super) async fn read<A: Handler<M>, M: Message>(
    actor: &mut A,
    ctx: &mut Context<A>,
    message: M,
    mut reply: CallerReply<M::Reply>,
    durable: bool,
) -> After {
    if durable && !ctx.core.activation().keeps_checkpoints() {
        reply.fail(CallError::not_executed(keeps_none(A::KIND)));
        return After::Read(None);
    }
    reply.started();
    let answered = match begin_caught(|| actor.read(message, &*ctx)) {
        Ok(reading) => {
            let mut reading = pin!(Some(reading));
            poll_fn(|task| poll_caught(reading.as_mut(), task)).await
        }
        Err(text) => Err(text),
    };
    if !ctx.core.is_clear() && ctx.core.clear().await.is_err() {
        return After::Retired;
    }
    match answered {
        Ok(value) if durable => return After::Read(reply.withhold(value)),
        Ok(value) => reply.send(value),
        Err(text) => reply.fail(CallError::executed(Reason::Panicked(text))),
    }
    // One that came reliably is remembered, and that is a change.
    if ctx.core.is_reliable() { After::Done } else { After::Read(None) }
}
