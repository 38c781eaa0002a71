//! An actor and its context, behind an interface that does not depend on the actor's type.
//!
//! Generic code is compiled again for each kind, in the user's crate. The run loop, the supervisor and the mailbox
//! therefore use only [`ActorInstance`]. A message knows the type of its receiver, and recovers it with a downcast.

use futures_util::future::BoxFuture;
use std::any::Any;

use crate::actor::api::Actor;
use crate::actor::context::{Context, ContextCore};
use crate::actor::read_back::ErasedState;
use crate::actor::reliable::link::Undelivered;
use crate::actor::restored::Restored;
use crate::id::ActorId;
use crate::protocol::actor_watch::ActorChange;

/// One of the `on_` methods of [`Actor`], with its arguments.
pub(super) enum Hook {
    Created,
    Restored(Restored),
    Change(ActorId, ActorChange),
    Undelivered(Undelivered),
}

/// A [`TypedInstance`] of any kind.
pub(super) trait ActorInstance: Any + Send {
    fn ctx(&mut self) -> &mut ContextCore;
    fn ctx_ref(&self) -> &ContextCore;
    fn state(&self) -> &dyn ErasedState;
    /// No code of the actor runs before the first poll, so the caller can catch all of its panics there.
    fn run_hook(&mut self, hook: Hook) -> BoxFuture<'_, ()>;
}

pub(super) struct TypedInstance<A> {
    // The actor is dropped first, because a `ReplyTo` in its state notifies the context when it is dropped.
    pub(super) actor: A,
    pub(super) ctx: Context<A>,
}

impl<A: Actor> ActorInstance for TypedInstance<A> {
    fn ctx(&mut self) -> &mut ContextCore {
        &mut self.ctx.core
    }

    fn ctx_ref(&self) -> &ContextCore {
        &self.ctx.core
    }

    fn state(&self) -> &dyn ErasedState {
        &self.actor
    }

    fn run_hook(&mut self, hook: Hook) -> BoxFuture<'_, ()> {
        let Self { actor, ctx } = self;
        Box::pin(async move {
            match hook {
                Hook::Created => actor.on_created(ctx).await,
                Hook::Restored(restored) => actor.on_restored(restored, ctx).await,
                Hook::Change(of, change) => actor.on_change(of, change, ctx).await,
                Hook::Undelivered(undelivered) => actor.on_undelivered(undelivered, ctx).await,
            }
        })
    }
}
