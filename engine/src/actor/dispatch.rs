//! How messages reach the actors of this peer.

use standin_core::ActorIdExt;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::oneshot;

use crate::actor::actor_ref::ActorRef;
use crate::actor::api::{Handler, Message};
use crate::actor::host::Host;
use crate::actor::later::LateCall;
use crate::actor::location_cache::CachedLocation;
use crate::actor::mailbox::{Letter, Mode, Refused};
use crate::actor::reliable::batch::{Ack, WireReceipt};
use crate::actor::reply::{CallerReply, LocalCaller, Unanswered, WireReply};
use crate::error::{CallError, Reason};
use crate::id::ActorName;
use crate::protocol::reliable::{Receipt, ReliableBatch};

/// A pending reply. It always resolves, to a reply or to an error. If the message was never handled, the error may
/// return the message too.
#[cfg_attr(not(doc), doc(hidden))]
pub struct Pending<M: Message>(oneshot::Receiver<Result<M::Reply, Box<Unanswered>>>);

impl<M: Message> Pending<M> {
    /// Returns whether neither a reply nor an error has arrived yet.
    pub fn is_pending(&self) -> bool {
        self.0.is_empty()
    }
}

impl<M: Message> Future for Pending<M> {
    type Output = Result<M::Reply, NoReply<M>>;

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(task).map(|answer| match answer {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(unanswered)) => {
                let Unanswered { error, message } = *unanswered;
                let message = message.and_then(|message| message.downcast().ok());
                Err(Box::new((error, message.map(|message| *message))))
            }
            Err(_) => Err(Box::new((CallError::unknown(Reason::HostGone), None))),
        })
    }
}

/// Why, and the message if nobody looked at it. On the heap, so that a reply, which is most often small, stays so.
pub type NoReply<M> = Box<(CallError, Option<M>)>;

type MaybeCaller<M> = Option<LocalCaller<<M as Message>::Reply>>;

fn letter<A: Handler<M>, M: Message>(message: M, caller: MaybeCaller<M>, durable: bool) -> Letter<A, M> {
    Letter::new(message, caller.map_or_else(CallerReply::nobody, CallerReply::local), durable)
}

/// Into the mailbox, if it has room.
fn put<A: Handler<M>, M: Message>(
    near: &CachedLocation,
    message: M,
    caller: MaybeCaller<M>,
    durable: bool,
) -> Result<(), (M, Refused)> {
    let mailbox = &*near.door;
    if !mailbox.takes::<A, M>() {
        return Err((message, Refused::OtherType));
    }
    let place = match mailbox.place() {
        Ok(place) => place,
        Err(refused) => return Err((message, refused)),
    };
    // Who waits for nothing, or for a disk, has no time to lend.
    let runs_inline = caller.is_some() && !durable && near.activation.inline.is_possible();
    let letter = letter::<A, M>(message, caller, durable);
    if !runs_inline {
        letter.put(place);
    } else if letter.leave(place) && !near.activation.inline.run() {
        mailbox.wake();
    }
    Ok(())
}

impl Host {
    /// Sends a message by value to an actor on this peer, if its mailbox has space. An actor that has panicked does not
    /// count as running. The reference caches the actor's location.
    ///
    /// # Errors
    /// Returns the message, so that it can be retried or sent elsewhere, and the reason why it was rejected.
    pub fn ask_local<A, M>(
        &self,
        to: &ActorRef<A>,
        message: M,
        durable: bool,
    ) -> Result<Pending<M>, (M, Refused)>
    where
        A: Handler<M>,
        M: Message,
    {
        let (caller, pending) = oneshot::channel();
        self.send_local(to, message, Some(caller), durable).map(|()| Pending(pending))
    }

    /// Sends a message by value to an actor on this peer, if its mailbox has space. The reply is discarded.
    ///
    /// # Errors
    /// Returns the message, so that it can be retried or sent elsewhere, and the reason why it was rejected.
    pub fn tell_local<A, M>(&self, to: &ActorRef<A>, message: M) -> Result<(), (M, Refused)>
    where
        A: Handler<M>,
        M: Message,
    {
        self.send_local(to, message, None, false)
    }

    fn send_local<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        caller: MaybeCaller<M>,
        durable: bool,
    ) -> Result<(), (M, Refused)> {
        if let Some(near) = to.memory().first(self.gate()) {
            return put::<A, M>(near, message, caller, durable);
        }
        let newest = to.memory().newest();
        let near = newest.as_ref().and_then(|near| near.as_ref());
        if let Some(near) = near.filter(|near| near.is_of(self.gate())) {
            return put::<A, M>(near, message, caller, durable);
        }
        let Some(near) = self.near(to.id()) else { return Err((message, Refused::NotHere)) };
        let sent = put::<A, M>(&near, message, caller, durable);
        to.memory().keep(near);
        sent
    }

    /// Like [`Host::ask_local`], but waits in order for mailbox space, so it never fails with [`Refused::Full`].
    ///
    /// # Errors
    /// Returns the message and the reason why it was rejected, either immediately or when the activation ends.
    pub async fn ask_local_waiting<A, M>(
        &self,
        to: &ActorRef<A>,
        message: M,
        durable: bool,
    ) -> Result<Pending<M>, (M, Refused)>
    where
        A: Handler<M>,
        M: Message,
    {
        let (caller, pending) = oneshot::channel();
        self.send_waiting(to, message, Some(caller), durable).await.map(|()| Pending(pending))
    }

    /// Like [`Host::tell_local`], but waits in order for mailbox space, so it never fails with [`Refused::Full`].
    ///
    /// # Errors
    /// Returns the message and the reason why it was rejected, either immediately or when the activation ends.
    pub async fn tell_local_waiting<A, M>(&self, to: &ActorRef<A>, message: M) -> Result<(), (M, Refused)>
    where
        A: Handler<M>,
        M: Message,
    {
        self.send_waiting(to, message, None, false).await
    }

    async fn send_waiting<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        caller: MaybeCaller<M>,
        durable: bool,
    ) -> Result<(), (M, Refused)> {
        let Some(door) = self.door(to.id().name()) else { return Err((message, Refused::NotHere)) };
        if !door.takes::<A, M>() {
            return Err((message, Refused::OtherType));
        }
        match door.wait_for_place().await {
            Ok(place) => {
                letter::<A, M>(message, caller, durable).put(place);
                Ok(())
            }
            Err(refused) => Err((message, refused)),
        }
    }

    /// Delivers a message from another peer. `reply` is called once, with the encoded reply or an error. For a
    /// [`Mode::Tell`], it is called with an empty reply as soon as the message is in the mailbox.
    ///
    /// # Errors
    /// Returns `reply` without calling it if the actor does not run on this peer or its mailbox is full.
    pub fn deliver(
        &self,
        id: ActorName<'_>,
        message_name: &str,
        payload: &[u8],
        mode: Mode,
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)> {
        // The mailbox of an actor that has panicked may be dropped at its restart. The sender of a tell would never
        // learn of that, and may already attribute the message to the next activation.
        let door = if mode == Mode::Tell { self.running_door(id) } else { self.door(id) };
        match door {
            Some(door) => door.deliver(message_name, payload, mode, reply),
            None => Err((Refused::NotHere, reply)),
        }
    }

    /// Takes a message whose reply may come late, from here or from another peer. `reply` is called once.
    ///
    /// # Errors
    /// As for [`Host::deliver`].
    pub(crate) fn deliver_late(
        &self,
        id: ActorName<'_>,
        message_name: &str,
        payload: &[u8],
        how: (Mode, LateCall),
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)> {
        match self.door(id) {
            Some(door) => door.deliver_late(message_name, payload, how, reply),
            None => Err((Refused::NotHere, reply)),
        }
    }

    /// Takes a message from a program outside the cluster, with a number if its reply may come late. The last quarter
    /// of a mailbox is not for those.
    ///
    /// # Errors
    /// As for [`Host::deliver`].
    pub(crate) fn deliver_from_outside(
        &self,
        id: ActorName<'_>,
        message_name: &str,
        payload: &[u8],
        (mode, late): (Mode, Option<LateCall>),
        reply: WireReply,
    ) -> Result<(), (Refused, WireReply)> {
        match (self.door(id), late) {
            (None, _) => Err((Refused::NotHere, reply)),
            (Some(door), _) if door.is_crowded() => Err((Refused::Full, reply)),
            (Some(door), None) => door.deliver(message_name, payload, mode, reply),
            (Some(door), Some(late)) => door.deliver_late(message_name, payload, (mode, late), reply),
        }
    }

    /// Delivers reliable messages to an actor on this peer. `receipt` is called once, when their outcome is known.
    ///
    /// # Errors
    /// Returns `receipt` without calling it if the actor does not run on this peer or its mailbox is full.
    pub fn deliver_parcels(
        &self,
        batch: ReliableBatch,
        receipt: WireReceipt,
    ) -> Result<(), (Refused, WireReceipt)> {
        match self.door_of_life(&batch.to) {
            Some((life, door)) if life == batch.life => door
                .deliver_batch(batch, Ack::new(receipt))
                .or_else(|(refused, ack)| ack.into_inner().map_or(Ok(()), |receipt| Err((refused, receipt)))),
            Some((life, _)) if life > batch.life => {
                receipt(Receipt::Over);
                Ok(())
            }
            _ => Err((Refused::NotHere, receipt)),
        }
    }
}
