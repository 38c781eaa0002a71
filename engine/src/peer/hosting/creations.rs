//! Frees names that were reserved for a creation on this peer that no call completes.
//!
//! A proposal that times out may still be committed later. Its directory entry would otherwise stay until this process
//! ends, and reliable messages to that name would wait for as long.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::id::{ActorId, Epoch};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::hosting::Hosting;
use crate::protocol::command::Command;
use crate::protocol::state::State;
use crate::util::lock::lock;

/// The actors that calls are creating on this peer, each with the number of those calls.
#[derive(Default)]
pub(super) struct CreationsInProgress(Mutex<HashMap<ActorId, usize>>);

/// Marks actors as being created, until it is dropped.
pub(crate) struct CreationGuard<'a> {
    all: &'a CreationsInProgress,
    actors: Vec<ActorId>,
}

impl Drop for CreationGuard<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0);
        for actor in &self.actors {
            let calls = all.remove(actor).unwrap_or_default();
            all.extend((calls > 1).then(|| (actor.clone(), calls - 1)));
        }
        if all.is_empty() {
            all.shrink_to_fit();
        }
    }
}

impl Hosting {
    pub(crate) fn note_creations(&self, actors: Vec<ActorId>) -> CreationGuard<'_> {
        let mut all = lock(&self.creations.0);
        actors.iter().for_each(|actor| *all.entry(actor.clone()).or_default() += 1);
        CreationGuard { all: &self.creations, actors }
    }

    fn is_being_created(&self, actor: &ActorId, epoch: Epoch) -> bool {
        let has_call = lock(&self.creations.0).contains_key(actor);
        has_call || self.host.running(actor) == Some(epoch)
    }

    /// Frees a name that was reserved for a creation here, unless another attempt completes that creation first.
    pub(crate) fn cancel_creation(self: &Arc<Self>, actor: &ActorId, life: u64) {
        let cancel = Command::CancelCreation { actor: actor.clone(), life };
        self.propose_checked_stop(cancel, actor, move |it| it.life == life && it.is_unborn());
    }

    /// The directory has reserved a name for a creation here. Frees it later, unless a call creates the actor.
    pub(super) fn watch_creation(self: &Arc<Self>, actor: &ActorId, epoch: Epoch, life: u64) {
        if self.is_being_created(actor, epoch) {
            return;
        }
        let (hosting, actor) = (self.clone(), actor.clone());
        self.own.spawn(async move {
            // Until then, the caller may retry and take over the entry.
            tokio::time::sleep(DEFAULT_CALL_DEADLINE).await;
            let is_unborn =
                |s: &State| s.actors.line(&actor).is_some_and(|a| a.life == life && a.is_unborn());
            if !hosting.is_being_created(&actor, epoch) && hosting.own.state(is_unborn) == Some(true) {
                hosting.cancel_creation(&actor, life);
            }
        });
    }
}
