//! Keeps the retry of a deferred call from reaching a later actor of the same name, which would handle it again.
//!
//! An attempt can only run in an activation that began no later than the log index in its stamp (see
//! `protocol::call_order`). An actor that was created after that index is therefore not the one that may have run it.
//! To keep that from being true of the intended actor, a client first learns the index of its creation.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

use crate::client::call::ClientCore;
use crate::client::protocol::Question;
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::util::lock::lock;

/// With more actors, a client asks about each of them again.
const MAX_ACTORS: usize = 4096;

/// The actors whose creation a client has seen.
#[derive(Default)]
pub(super) struct SeenActors(Mutex<BTreeSet<ActorId>>);

/// What the attempts of one deferred call may have reached.
pub(super) struct DeferredTarget<'a> {
    actor: &'a ActorId,
    /// No actor of this name admits a stamp with this index or a lower one.
    absent_until: Option<u64>,
    /// The index in the stamp of the first attempt that may have run.
    reached: Option<u64>,
}

impl DeferredTarget<'_> {
    pub(super) fn note_unknown_outcome(&mut self, seen: u64) {
        if self.absent_until < Some(seen) {
            self.reached.get_or_insert(seen);
        }
    }
}

impl ClientCore {
    fn life_of<'a>(&'a self, actor: &'a ActorId, end: Instant) -> BoxFuture<'a, Result<Option<u64>, Reason>> {
        async move {
            match self.look(Some(actor), &Question::Life { actor: actor.clone() }, end).await {
                Err(CallError { reason: Reason::NoSuchActor, .. }) => Ok(None),
                life => life.map_err(|error| error.reason),
            }
        }
        .boxed()
    }

    /// Must precede the first attempt.
    pub(super) async fn find_target<'a>(
        &self,
        actor: &'a ActorId,
        end: Instant,
    ) -> Result<DeferredTarget<'a>, CallError> {
        let (mut target, seen) =
            (DeferredTarget { actor, absent_until: None, reached: None }, &self.peers.seen);
        if lock(&self.seen_actors.0).contains(actor) {
            return Ok(target);
        }
        let before = seen.load(Ordering::Relaxed);
        match self.life_of(actor, end).await.map_err(CallError::not_executed)? {
            None => target.absent_until = Some(before),
            Some(life) => {
                seen.fetch_max(life, Ordering::Relaxed);
                let mut actors = lock(&self.seen_actors.0);
                if actors.len() >= MAX_ACTORS {
                    actors.clear();
                }
                actors.insert(actor.clone());
            }
        }
        Ok(target)
    }

    /// Fails if an attempt whose stamp has the index `seen` could reach another actor than an earlier one has.
    pub(super) async fn check_target(
        &self,
        target: &DeferredTarget<'_>,
        seen: u64,
        end: Instant,
    ) -> Result<(), CallError> {
        let Some(reached) = target.reached.filter(|reached| *reached < seen) else { return Ok(()) };
        match self.life_of(target.actor, end).await.map_err(CallError::unknown)? {
            Some(life) if life <= reached => Ok(()),
            _ => Err(CallError::unknown(Reason::Stopped)),
        }
    }
}
