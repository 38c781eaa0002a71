//! Local actors: they live in one process and end with it. They are in no directory, have no checkpoints and no name;
//! whoever holds a [`LocalRef`] on the same peer can call them. What they are for is what lasts shorter than the
//! machine does, a fan-out of one actor's work, say. They act under the peer's lease like any other actor.

mod envelope;
mod local_ref;
mod registry;
mod run_loop;
#[cfg(test)]
mod tests;

pub use local_ref::LocalRef;
pub(super) use registry::LocalRegistry;
pub use run_loop::LocalContext;

use crate::actor::GateState;
use crate::error::Reason;
use crate::limits::{DEFAULT_MAILBOX, MAX_LOCAL_ACTORS, MAX_MAILBOX};
use crate::peer::Peer;
use crate::peer::shared::Shared;
use crate::util::channel::channel;
use run_loop::run;

/// An in-memory actor that handles one message at a time and runs as long as it is referenced.
///
/// A local actor does not survive its process and cannot move to another one. Keep state that must not be lost in an
/// [`Actor`](crate::actor::Actor).
///
/// A local actor stops when:
///
/// - its last [`LocalRef`] is dropped and all queued messages have been handled;
/// - it [stops itself](LocalContext::stop);
/// - a handler panics, in which case the caller receives an error; or
/// - its peer shuts down or is retired.
///
/// ```
/// # use standin_engine as standin;
/// # use standin::{Peer, id::NodeId, identity::Identity};
/// use standin::{LocalActor, LocalContext, LocalHandler};
///
/// /// Counts words on behalf of another actor.
/// struct Words(usize);
/// impl LocalActor for Words {}
///
/// impl LocalHandler<String> for Words {
///     type Reply = usize;
///     async fn handle(&mut self, text: String, _: &mut LocalContext<Self>) -> usize {
///         self.0 += text.split_whitespace().count();
///         self.0
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (dir, node) = (tempfile::tempdir()?, NodeId::new("one")?);
/// # let identity = Identity::development("words", &node)?;
/// # let peer = Peer::builder(node).identity(identity).data_dir(dir.path()).bootstrap(true).start().await?;
/// let words = peer.spawn(Words(0))?; // in a handler: ctx.peer().spawn(...)
/// words.tell("one machine dies".to_owned()).await?;
/// assert_eq!(words.ask("the job goes on".to_owned()).await?, 7);
/// # peer.shutdown().await;
/// # Ok(())
/// # }
/// ```
pub trait LocalActor: Sized + Send + 'static {
    /// The capacity of the mailbox, in messages. The default is 1,024, and the maximum is [`MAX_MAILBOX`].
    const MAILBOX: usize = DEFAULT_MAILBOX;
}

/// Handles one message type for a local actor. Implement `handle` as an `async fn`.
///
/// Like the handlers of other actors, it is not polled while the peer holds no lease.
pub trait LocalHandler<M: Send + 'static>: LocalActor {
    /// The type of the reply.
    type Reply: Send + 'static;

    /// Handles one message.
    ///
    /// If the handler panics, the panic is caught, the caller receives an error, and the actor stops.
    fn handle(
        &mut self,
        message: M,
        ctx: &mut LocalContext<Self>,
    ) -> impl Future<Output = Self::Reply> + Send;
}

/// The error returned when a local actor cannot be spawned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpawnError {
    /// This peer already runs the maximum number of local actors.
    #[error(
        "this peer has reached its limit of {MAX_LOCAL_ACTORS} local actors; wait until some have stopped"
    )]
    TooMany,
    /// This peer has permanently stopped being a member of the cluster.
    #[error(transparent)]
    Over(Reason),
}

impl Shared {
    /// Why no local actor runs any more, if so. One that leaves holds no lease from before it is over.
    fn why_locals_end(&self) -> Option<Reason> {
        let leaves = || (self.gate.state() == GateState::Retired).then_some(Reason::Shutdown);
        self.own.over().or_else(leaves)
    }
}

impl Peer {
    /// Spawns a [local actor](LocalActor) on this peer.
    ///
    /// This method returns immediately and does not contact other peers. The actor's handlers run only while this peer
    /// holds its lease.
    ///
    /// # Errors
    /// Returns [`SpawnError`] if the actor cannot be spawned. The actor is dropped in that case.
    pub fn spawn<A: LocalActor>(&self, actor: A) -> Result<LocalRef<A>, SpawnError> {
        let registry = &self.shared.local_actors;
        let slot =
            registry.enter().map_err(|error| self.shared.why_locals_end().map_or(error, SpawnError::Over))?;
        let (items, inbox) = channel(A::MAILBOX.clamp(1, MAX_MAILBOX), self.clone());
        let ctx = LocalContext::new(items.downgrade(), slot);
        let task = self.shared.actors.spawn_unmonitored(run(actor, inbox, ctx));
        registry.begun(slot, task);
        Ok(LocalRef { items })
    }
}
