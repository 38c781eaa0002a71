//! The directory as users see it: creating, moving and ending actors.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

use crate::actor::create_options::{CreateOptions, Placement};
use crate::actor::{Actor, ActorRef, on_own_task};
use crate::canary::{Mistake, made};
use crate::error::{CallError, Reason, unavailable};
use crate::id::{ActorId, NodeId};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::Peer;
use crate::peer::actor_blockers::{describe_stall, stall_check};
use crate::peer::own_process::fresh_nonce;
use crate::peer::rpc::propose::{undecided, undecided_read};
use crate::peer::shared::Shared;
use crate::protocol::command::{Command, CommandRefused, Response};
use crate::protocol::state::State;
use crate::wire::NewActor;

impl Peer {
    /// Creates an actor with the given key and initial state. When this method succeeds, the actor's first checkpoint
    /// is durable.
    ///
    /// If the actor's home fails during the call, the request is retried. As a result, an actor that was created and
    /// then immediately [stopped](Peer::stop) by another call may be created a second time.
    ///
    /// # Errors
    /// Fails with [`Reason::AlreadyExists`] if an actor with this name exists or a concurrent call creates it first,
    /// and with [`Reason::Stopped`] if another call stops the actor before its first checkpoint. See [`CallError`] for
    /// other failures.
    pub async fn create<A: Actor>(
        &self,
        key: impl AsRef<str>,
        state: A,
        options: impl Into<CreateOptions>,
    ) -> Result<ActorRef<A>, CallError> {
        let options = options.into();
        let name = ActorRef::<A>::new(key)?;
        let order = self.order(&name, state, &options).await?;
        let created =
            self.shared.run_detached(|shared| shared.create(vec![order], options.placement)).await?;
        created.into_iter().collect::<Result<(), CallError>>()?;
        Ok(name)
    }

    /// Like [`Peer::create`], but also succeeds if the actor already exists. An existing actor keeps its state.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Peer::create`], except [`Reason::AlreadyExists`].
    pub async fn create_if_absent<A: Actor>(
        &self,
        key: impl AsRef<str>,
        state: A,
        options: impl Into<CreateOptions>,
    ) -> Result<ActorRef<A>, CallError> {
        let options = options.into();
        let name = ActorRef::<A>::new(key)?;
        let order = self.order(&name, state, &options).await?;
        self.shared.create_if_absent(order, options.placement).await.map(|()| name)
    }

    /// Stops an actor on whichever peer it runs, and deletes its state. Queued messages are not executed.
    ///
    /// When this method succeeds, the actor is no longer running and its name can be reused: its host has either
    /// confirmed the stop or lost its lease.
    ///
    /// The reliable messages in the actor's newest checkpoint are delivered first, for up to
    /// [`STOP_DRAIN_DEADLINE`](crate::limits::STOP_DRAIN_DEADLINE). Those that have not arrived by then are dropped and
    /// reported as [`Event::Undelivered`](crate::Event::Undelivered). They are dropped without an event if the host is
    /// lost during that time. [`Context::stop`](crate::actor::Context::stop) has no such deadline, and does not drop
    /// messages if the host is lost.
    ///
    /// If a handler awaits this call, the calling actor cannot acknowledge messages meanwhile. Unacknowledged messages
    /// from the stopped actor to the caller, including the one being handled, are immediately reported as undelivered.
    ///
    /// A host that is leaving waits for the delivery for up to half of its remaining time. There is no event either if
    /// it leaves earlier, or if the checkpoint cannot be read.
    ///
    /// # Errors
    /// Fails with [`Reason::NoSuchActor`] if the actor does not exist. Also fails if the cluster cannot commit the
    /// request in time, or if the host has neither confirmed the stop nor lost its lease by then. In the last case, the
    /// actor stops shortly afterwards. It is safe to retry.
    pub async fn stop<A: Actor>(&self, actor: &ActorRef<A>) -> Result<(), CallError> {
        let actor = actor.id().clone();
        let _requester = self.shared.hosting.note_stop_requester(&actor).await;
        self.shared.run_detached(|shared| shared.stop_actor(actor)).await
    }
}

impl Peer {
    /// Restarts an actor that has failed because its panics exhausted its
    /// [restart limit](crate::actor::Policy::max_restarts).
    ///
    /// The actor resumes from its newest checkpoint. This method has no effect on an actor that is running.
    ///
    /// # Errors
    /// Fails with [`Reason::NoSuchActor`] if the actor does not exist, and with [`Reason::Unavailable`] if something
    /// other than a failure keeps it from running. Also fails if the cluster cannot commit the request in time. It is
    /// safe to retry.
    pub async fn revive<A: Actor>(&self, actor: &ActorRef<A>) -> Result<(), CallError> {
        let actor = actor.id().clone();
        self.shared.run_detached(|shared| shared.revive_actor(actor)).await
    }

    /// Moves an actor to another node without losing any state.
    ///
    /// The actor finishes its current message, writes a final checkpoint and resumes on the target node. Callers only
    /// notice a pause.
    ///
    /// The actor's home does not change. An actor that was moved away from its home stays on the target node until it
    /// is moved again, its home leaves and rejoins, or its host is lost. After losing its host, the actor returns to
    /// its home. If the home is down too, the actor waits for either node to return, or
    /// [fails over](crate::actor::FailoverPolicy). Moving an actor whose home and host are both down starts it on the
    /// target node from its newest checkpoint.
    ///
    /// # Errors
    /// The actor is not moved if the call fails with one of these reasons:
    ///
    /// - [`Reason::NoSuchActor`]: the actor does not exist.
    /// - [`Reason::Unavailable`]: the target node is not up or cannot host the kind, or the actor's own handler awaits
    ///   this call.
    /// - [`Reason::Codec`]: the state cannot be encoded. The actor keeps running on its current host.
    ///
    /// If the call times out after [`DEFAULT_CALL_DEADLINE`] (30 s), the outcome is unknown. Either the host is down or
    /// a handler is still running, and the actor moves once that is resolved. It is safe to retry.
    pub async fn move_to<A: Actor>(&self, actor: &ActorRef<A>, to: &NodeId) -> Result<(), CallError> {
        let moved = self.shared.hosting.move_to(actor.id(), to, Instant::now() + DEFAULT_CALL_DEADLINE);
        on_own_task().await;
        if self.shared.hosting.host.is_asked_by(actor.id()) {
            let why = format!(
                "{actor} asks in its own handler, which must return first; make this call from a separate \
                 task"
            );
            return Err(unavailable(why));
        }
        // Given up, it asks no more, or it would be in the way of who wants the actor elsewhere.
        self.shared.own.in_own_time(moved).await
    }
}

impl Shared {
    /// Creates an actor, unless there is one of that name.
    pub(crate) async fn create_if_absent(
        self: &Arc<Self>,
        mut order: NewActor,
        placement: Placement,
    ) -> Result<(), CallError> {
        loop {
            let (again, placement) = (order.clone(), placement.clone());
            let created = self.run_detached(|shared| shared.create(vec![again], placement)).await?;
            match created.into_iter().collect::<Result<(), CallError>>() {
                Err(e) if e.reason == Reason::AlreadyExists => {
                    let actor = order.actor.clone();
                    let is_there = self.run_detached(|shared| shared.is_or_will_be(actor)).await?;
                    // A client may have asked another peer for the same since.
                    if is_there || self.own.state(|s| s.is_spent(order.nonce)) == Some(true) {
                        return Ok(());
                    }
                }
                // What is left of another call that died over it was cleared away.
                Err(e) if e.reason == Reason::Stopped => {}
                created => return created,
            }
            order.nonce = fresh_nonce()?;
        }
    }

    /// Waits until an actor whose name is taken has come into being. It does not if the call that creates it dies.
    fn is_or_will_be(self: Arc<Self>, actor: ActorId) -> BoxFuture<'static, Result<bool, CallError>> {
        async move {
            let end = Instant::now() + DEFAULT_CALL_DEADLINE;
            self.reads.catch_up(end).await.map_err(undecided_read)?;
            let is_there = |s: &State| s.actors.get(&actor).map(|line| line.checkpoint.is_some());
            loop {
                match self.own.state(is_there).flatten() {
                    Some(false) if Instant::now() < end => {
                        self.own.wait_for_change(self.own.timing.heartbeat).await
                    }
                    Some(false) => {
                        let why = "another call is creating the actor, which has no durable checkpoint yet";
                        return Err(CallError::unknown(Reason::Unavailable(why.into())));
                    }
                    is_there => return Ok(is_there.is_some()),
                }
            }
        }
        .boxed()
    }
}

impl Shared {
    fn stop_actor(self: Arc<Self>, actor: ActorId) -> BoxFuture<'static, Result<(), CallError>> {
        async move {
            let end = Instant::now() + DEFAULT_CALL_DEADLINE;
            // First: the life that this peer knows of may be over, and the name given to another by now.
            self.reads.catch_up(end).await.map_err(undecided_read)?;
            let life = self.own.life_of(&actor).ok_or(CallError::not_executed(Reason::NoSuchActor))?;
            self.end_life(actor, life, end).await
        }
        .boxed()
    }

    /// Ends a life of an actor, and waits until it is over.
    pub(crate) async fn end_life(
        self: &Arc<Self>,
        actor: ActorId,
        life: u64,
        end: Instant,
    ) -> Result<(), CallError> {
        let unsent = self.hosting.flush_if_unhosted(&actor, life).await;
        let command = Command::Stop { actor: actor.clone(), life, by: None };
        let Ok(turn) = timeout_at(end, self.hosting.stops.acquire()).await else {
            return Err(undecided_read("too many other actors are waiting to be stopped".into()));
        };
        let left = end.saturating_duration_since(Instant::now());
        let stopped = self.rpc.propose(command, left).await;
        drop(turn);
        // After an unknown outcome the messages may be gone too.
        let stopped = stopped.map_err(undecided);
        if let Some(unsent) = unsent.filter(|_| !stopped.as_ref().is_err_and(CallError::is_retry_safe)) {
            unsent.abandon();
        }
        match stopped? {
            Response::Refused(CommandRefused::NoSuchActor) if made(Mistake::StopHitsSuccessor) => {
                match self.clone().stop_actor(actor).await {
                    Err(e) if e.reason != Reason::NoSuchActor => Err(CallError::unknown(e.reason)),
                    _ => Ok(()),
                }
            }
            // It has ended since this call began: by this request, if an answer was lost, or by another one.
            Response::Refused(CommandRefused::NoSuchActor) => Ok(()),
            _ => self.ended(&actor, life, end).await,
        }
    }

    pub(crate) fn revive_actor(self: Arc<Self>, actor: ActorId) -> BoxFuture<'static, Result<(), CallError>> {
        async move {
            let end = Instant::now() + DEFAULT_CALL_DEADLINE;
            self.reads.catch_up(end).await.map_err(undecided_read)?;
            let line =
                self.own.state(|s| s.actors.line(&actor).map(|a| (a.life, a.epoch, a.failed()))).flatten();
            let (life, before, has_failed) = line.ok_or(CallError::not_executed(Reason::NoSuchActor))?;
            let command = Command::Revive { actor: actor.clone(), life };
            let left = end.saturating_duration_since(Instant::now());
            if let Response::Refused(_) = self.rpc.propose(command, left).await.map_err(undecided)? {
                return Err(CallError::not_executed(Reason::NoSuchActor));
            }
            // Whoever asks here next must not hear that it has failed: this peer may be behind the leader.
            let is_behind =
                |s: &State| s.actors.line(&actor).is_some_and(|a| a.failed() && a.epoch == before);
            self.own.wait_while(end, is_behind).await;
            let obstacle = |s: &State| {
                let stall =
                    stall_check(s).of(&s.actors.line(&actor).filter(|line| line.epoch == before)?)?;
                let (awaited, advice) = describe_stall(&actor, &stall);
                Some(format!("{actor} has not failed, and is waiting for {awaited}. {advice}"))
            };
            let obstacle = self.own.state(obstacle).flatten().filter(|_| !has_failed);
            obstacle.map_or(Ok(()), |why| Err(CallError::not_executed(Reason::Unavailable(why))))
        }
        .boxed()
    }

    /// Waits until a life of an actor is over for good.
    async fn ended(&self, actor: &ActorId, life: u64, end: Instant) -> Result<(), CallError> {
        // Not every entry of the log: thousands may wait here for their own one.
        let mut rings = self.hosting.actor_watchers.listen(actor);
        while self.own.state(|s| s.actors.line(actor).is_some_and(|a| a.life == life)) == Some(true) {
            if !matches!(timeout_at(end, rings.recv()).await, Ok(Some(()))) {
                let why = "the actor is being stopped, but its host has not confirmed it yet";
                return Err(CallError::unknown(Reason::Unavailable(why.into())));
            }
        }
        Ok(())
    }
}
