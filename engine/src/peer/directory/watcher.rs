//! What watchers of an actor see in the directory.

use std::sync::Arc;
use tokio::sync::mpsc;

use crate::actor::{Actor, ActorRef};
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::Peer;
use crate::peer::rpc::propose::undecided_read;
use crate::peer::shared::Shared;
use crate::protocol::actor_watch::{ActorChange, Watching};

/// Receives the lifecycle changes of one actor, for use outside of actors. Create one with [`Peer::watch`].
pub struct Watcher {
    shared: Arc<Shared>,
    actor: ActorId,
    watching: Watching,
    changes: mpsc::Receiver<()>,
    is_over: bool,
}

impl Peer {
    /// Watches an actor for [`ActorChange`]s, as recorded in this peer's actor directory.
    ///
    /// If several changes occur between two polls of a slow watcher, they are reported as one change.
    ///
    /// # Errors
    /// Fails with [`Reason::NoSuchActor`] if the actor does not exist. Also fails if this peer cannot catch up with the
    /// leader in time.
    pub async fn watch<A: Actor>(&self, actor: &ActorRef<A>) -> Result<Watcher, CallError> {
        let end = tokio::time::Instant::now() + DEFAULT_CALL_DEADLINE;
        self.shared.own.check_usable()?;
        let caught_up = self.shared.own.timed(self.shared.reads.catch_up(end)).await;
        caught_up.unwrap_or_else(|| Err("this peer has stopped".into())).map_err(undecided_read)?;
        Watcher::begin(&self.shared, actor.id())
    }
}

impl Watcher {
    fn begin(shared: &Arc<Shared>, actor: &ActorId) -> Result<Self, CallError> {
        let changes = shared.hosting.actor_watchers.listen(actor);
        let mut watching = Watching::default();
        watching.step(shared.own.look(actor), shared.own.now());
        if !watching.has_seen() {
            return Err(CallError::not_executed(Reason::NoSuchActor));
        }
        Ok(Self { shared: shared.clone(), actor: actor.clone(), watching, changes, is_over: false })
    }

    /// Waits for the next change. Returns `None` after [`ActorChange::Stopped`], or when this peer has stopped.
    pub async fn next(&mut self) -> Option<ActorChange> {
        while !self.is_over {
            let observed = self.shared.own.look_since(&self.actor, self.watching.last_seen());
            if let Some(change) = self.watching.step(observed, self.shared.own.now()) {
                self.is_over = change == ActorChange::Stopped;
                return Some(change);
            }
            tokio::select! {
                biased;
                rung = self.changes.recv() => self.is_over = rung.is_none(),
                () = self.shared.own.stopped() => self.is_over = true,
            }
        }
        None
    }
}
