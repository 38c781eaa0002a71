//! A local actor's loop, and what its handlers see.

use std::any::type_name;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::{Poll, ready};

use crate::actor::Gate;
use crate::peer::Peer;
use crate::peer::local::envelope::BoxLocalEnvelope;
use crate::peer::local::registry::LocalSlot;
use crate::peer::local::{LocalActor, LocalRef};
use crate::util::channel::{Receiver, WeakSender};

/// The context that is passed to a local actor's handlers.
pub struct LocalContext<A> {
    me: WeakSender<BoxLocalEnvelope<A>, Peer>,
    slot: LocalSlot,
    wants_stop: bool,
}

impl<A: LocalActor> LocalContext<A> {
    pub(super) fn new(me: WeakSender<BoxLocalEnvelope<A>, Peer>, slot: LocalSlot) -> Self {
        Self { me, slot, wants_stop: false }
    }

    /// Returns the peer that runs this actor. Use it to call other actors or to spawn more local actors.
    pub fn peer(&self) -> &Peer {
        self.me.beside()
    }

    /// Returns a reference to this actor, or `None` if all references have been dropped.
    ///
    /// An actor that stores a reference to itself does not stop automatically.
    pub fn me(&self) -> Option<LocalRef<A>> {
        self.me.upgrade().map(|items| LocalRef { items })
    }

    /// Stops this actor after the current handler has returned and its reply has been sent. Queued messages are not
    /// executed, and callers that wait for a reply receive an error.
    pub fn stop(&mut self) {
        self.wants_stop = true;
    }
}

impl<A> LocalContext<A> {
    /// Waits until the peer holds its lease. If it never will again, until this task is aborted.
    pub(super) async fn clear(&self) {
        let gate = &self.me.beside().shared.gate;
        while !gate.is_open() {
            if gate.wait_open().await.is_err() {
                pending::<()>().await;
            }
        }
    }
}

impl<A> Drop for LocalContext<A> {
    fn drop(&mut self) {
        self.me.beside().shared.local_actors.leave(self.slot);
    }
}

/// Handles messages until nobody can send more, or something ends it.
pub(super) async fn run<A: LocalActor>(
    mut actor: A,
    mut inbox: Receiver<BoxLocalEnvelope<A>, Peer>,
    mut ctx: LocalContext<A>,
) {
    while let Some(letter) = inbox.next().await {
        match turn(&inbox.beside().shared.gate, letter, &mut actor, &mut ctx).await {
            Ok(()) if ctx.wants_stop => return,
            Ok(()) => {}
            Err(text) => {
                return crate::error!(
                    actor = type_name::<A>(),
                    text,
                    advice = "fix the handler",
                    "a local actor panicked and has stopped"
                );
            }
        }
    }
}

/// One message's turn: polled only while the peer holds its lease. An error is what a panic said.
async fn turn<A: LocalActor>(
    gate: &Gate,
    letter: BoxLocalEnvelope<A>,
    actor: &mut A,
    ctx: &mut LocalContext<A>,
) -> Result<(), String> {
    let mut opened = pin!(letter.open(actor, ctx));
    let mut waiting = None;
    poll_fn(|task| {
        if gate.is_shut_at(gate.now()) {
            // Retired: the end of the peer, which follows, aborts this task, and callers are told of that.
            if ready!(gate.poll_shut(&mut waiting, task)).is_err() {
                return Poll::Pending;
            }
        }
        waiting = None;
        opened.as_mut().poll(task)
    })
    .await
}
