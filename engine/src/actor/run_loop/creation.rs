//! How an actor's life begins: with what its kind wants done first, and with a checkpoint that holds that.
//!
//! Until this checkpoint is durable the actor exists for nobody. So nothing else happens to it before, and an attempt
//! that comes to nothing leaves nothing behind: whoever creates the actor may begin anew.

use bytes::Bytes;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context as Task, Poll, ready};
use tokio::sync::oneshot;

use crate::actor::activation::ActivationState;
use crate::actor::instance::{ActorInstance, Hook};
use crate::actor::lease_gate::Retired;
use crate::actor::mailbox::{After, Envelope, HandlerFuture, telling};
use crate::actor::reply::Withheld;
use crate::actor::run_loop::{End, RunningActor};
use crate::error::{CallError, Reason};

/// Told once, what became of it. Dropped, the actor is not to be created here any more.
pub(crate) type Created = oneshot::Sender<Result<(), CallError>>;

/// An actor that is to come into being.
pub(crate) struct Creation {
    /// What it was created with, encoded.
    pub(crate) state: Bytes,
    /// The version of `state`. The creator may run another program.
    pub(crate) version: u32,
    pub(crate) created: Created,
}

/// Tells the creator that the actor exists. If it is dropped, the creator finds the actor in the directory.
struct CreationReply(Created);

impl Withheld for CreationReply {
    fn release(self: Box<Self>) {
        // The creator may have given up. The actor exists regardless.
        drop(self.0.send(Ok(())));
    }

    fn fail(self: Box<Self>, _: CallError) {}
}

/// It is told like a message.
struct Begin;

impl Envelope for Begin {
    fn open<'a>(&mut self, instance: &'a mut dyn ActorInstance) -> HandlerFuture<'a> {
        telling(instance.run_hook(Hook::Created))
    }

    fn refuse(&mut self, _: CallError) {}
}

/// Polls what an actor does before it exists: under the lease, and without a word to who watches whose actors act. It
/// is none yet, and another peer may begin it as well.
async fn before_life(activation: &ActivationState, begins: HandlerFuture<'_>) -> After {
    let (mut begins, mut waiting) = (pin!(begins), None);
    let poll = |task: &mut Task<'_>| -> Poll<Result<After, Retired>> {
        if activation.gate.is_shut_at(activation.gate.now()) {
            ready!(activation.gate.poll_shut(&mut waiting, task))?;
        }
        waiting = None;
        if activation.is_halted() { Poll::Pending } else { begins.as_mut().poll(task).map(Ok) }
    };
    poll_fn(poll).await.unwrap_or(After::Retired)
}

impl RunningActor {
    pub(super) async fn come_into_being(&mut self, creation: Creation) -> Result<(), End> {
        let Creation { state, version, created } = creation;
        // A checkpoint is labeled with this program's version, so it cannot reuse the bytes of another.
        let ended = self.begin_life((version == self.activation.kind.version()).then_some(state)).await?;
        let Some(why) = ended else {
            self.release_when_subscribed(Box::new(CreationReply(created)));
            return Ok(());
        };
        // Its name is free again.
        drop(created.send(Err(CallError::not_executed(why))));
        Err(End::NotCreated)
    }

    /// Why it cannot be.
    async fn begin_life(&mut self, state: Option<Bytes>) -> Result<Option<Reason>, End> {
        self.checkpoints.begin_life();
        self.instance.ctx().reliable().begin_life();
        self.instance.ctx().begin(self.checkpoints.next_number(), false, false);
        self.activation.note_handling(Some(self.activation.gate.now()));
        let after = before_life(&self.activation, Begin.open(&mut *self.instance)).await;
        self.activation.note_handling(None);
        match after {
            After::Panicked(text) => return Ok(Some(Reason::Panicked(text))),
            After::Retired => return Err(End::Retired),
            _ => {}
        }
        self.checkpoints.changed(|| self.activation.gate.now());
        let asked = self.instance.ctx().take_requests();
        self.apply_requests(&asked);
        // What nobody has touched need not be written again.
        self.as_created = state.filter(|_| self.instance.ctx().is_untouched());
        let why = self.flush().await?;
        Ok(why.map(|why| Reason::Codec(format!("checkpoint: {why}"))))
    }
}
