//! What clients let actors do beside taking messages: begin, end, run again, go elsewhere.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_bytes::ByteBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

use crate::actor::create_options::Placement;
use crate::client::protocol::{Away, Home};
use crate::clock::moment;
use crate::error::{CallError, Reason};
use crate::id::{ActorId, NodeId};
use crate::identity::Role;
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::access::{Asker, allow};
use crate::peer::rpc::propose::undecided_read;
use crate::peer::shared::Shared;
use crate::protocol::actor_watch::ObservedActor;
use crate::wire::NewActor;

/// An actor that a client creates.
pub(super) struct CreateRequest {
    pub(super) actor: ActorId,
    pub(super) state: ByteBuf,
    pub(super) kind_version: u32,
    /// The same for the same call.
    pub(super) number: (u64, u64),
    /// Whether one that exists already is as good.
    pub(super) if_absent: bool,
    pub(super) home: Option<Home>,
    pub(super) away: Option<Away>,
}

impl Shared {
    /// Creates an actor as its kind says on the peers, whatever its client's program says.
    pub(super) async fn create_for_client(
        self: Arc<Self>,
        from: &Asker,
        request: CreateRequest,
    ) -> Result<(), CallError> {
        let CreateRequest { actor, state, kind_version, number: (high, low), if_absent, home, away } =
            request;
        let (copies, stand_in_ms) = self.may_create(from, &actor).await?;
        let order = NewActor {
            nonce: u128::from(high) << 64 | u128::from(low),
            copies,
            stand_in_ms: away.map_or(stand_in_ms, Away::stand_in_ms),
            state,
            kind_version,
            actor,
        };
        let placement = match home {
            None => Placement::Spread,
            Some(Home::Here) => Placement::Here,
            Some(Home::On(node)) => Placement::On(node),
        };
        if if_absent {
            return self.create_if_absent(order, placement).await;
        }
        let (name, nonce) = (order.actor.clone(), order.nonce);
        let created = self.run_detached(|shared| shared.create(vec![order], placement)).await?;
        match created.into_iter().collect() {
            // Another peer was asked before this one, and its answer was lost.
            Err(CallError { reason: Reason::AlreadyExists, .. })
                if self.is_ours(&name, nonce, Instant::now() + DEFAULT_CALL_DEADLINE).await =>
            {
                Ok(())
            }
            created => created,
        }
    }

    /// What the directory shows of an actor, once that is something else than what its client has seen, or after so
    /// long.
    pub(super) async fn watch_for_client(
        self: &Arc<Self>,
        from: &Asker,
        actor: &ActorId,
        seen: Option<ObservedActor>,
        wait: Duration,
    ) -> Result<Option<ObservedActor>, CallError> {
        self.may_manage(from, actor).await?;
        let end = moment(wait);
        // First: another peer, which knew more, may have shown what was seen.
        self.reads.catch_up(Instant::now() + DEFAULT_CALL_DEADLINE).await.map_err(undecided_read)?;
        let mut rings = self.hosting.actor_watchers.listen(actor);
        loop {
            let look = self.own.look_since(actor, seen.as_ref());
            if look != seen || !matches!(timeout_at(end, rings.recv()).await, Ok(Some(()))) {
                return Ok(look);
            }
        }
    }

    /// Which life an actor is in, if there is one of that name.
    pub(super) async fn life_for_client(
        self: &Arc<Self>,
        from: &Asker,
        actor: &ActorId,
    ) -> Result<Option<u64>, CallError> {
        self.may_manage(from, actor).await?;
        self.reads.catch_up(Instant::now() + DEFAULT_CALL_DEADLINE).await.map_err(undecided_read)?;
        Ok(self.own.life_of(actor))
    }

    /// Ends a life of an actor. One that is over already has ended.
    pub(super) async fn stop_for_client(
        self: Arc<Self>,
        from: &Asker,
        actor: ActorId,
        life: u64,
    ) -> Result<(), CallError> {
        self.may_manage(from, &actor).await?;
        let stops = |shared: Arc<Self>| -> BoxFuture<'static, Result<(), CallError>> {
            async move { shared.end_life(actor, life, Instant::now() + DEFAULT_CALL_DEADLINE).await }.boxed()
        };
        self.run_detached(stops).await
    }

    pub(super) async fn revive_for_client(
        self: Arc<Self>,
        from: &Asker,
        actor: ActorId,
    ) -> Result<(), CallError> {
        allow(from, Role::Operator, "reviving an actor")?;
        crate::info!(%actor, by = %from.name, "an operator is reviving an actor");
        self.run_detached(|shared| shared.revive_actor(actor)).await
    }

    pub(super) async fn move_for_client(
        self: &Arc<Self>,
        from: &Asker,
        actor: &ActorId,
        to: &NodeId,
    ) -> Result<(), CallError> {
        allow(from, Role::Operator, "moving an actor")?;
        crate::info!(%actor, %to, by = %from.name, "an operator is moving an actor");
        let moved = self.hosting.move_to(actor, to, Instant::now() + DEFAULT_CALL_DEADLINE);
        self.own.in_own_time(moved).await
    }
}
