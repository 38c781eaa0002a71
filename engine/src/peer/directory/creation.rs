//! Brings actors into being: all that one call asks for in one round, each with its own result.
//!
//! Its home writes an actor's name into the log, and lets it begin (`actor/run_loop/creation`). With its first
//! checkpoint it is there. What comes to nothing on the way is tried again until the deadline.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::actor::create_options::{CreateOptions, Placement};
use crate::actor::{ActivationError, Actor, ActorRef, Created, Kind, OnCall, encode_new};
use crate::error::{CallError, Reason, unavailable};
use crate::id::{ActorId, Epoch, NodeId};
use crate::limits::{
    CHUNKED_BYTES, CREATE_AT_ONCE, CREATE_DEADLINE, DEFAULT_CALL_DEADLINE, MAX_MESSAGE_BYTES, SAVE_DEADLINE,
};
use crate::peer::Peer;
use crate::peer::own_process::fresh_nonce;
use crate::peer::rpc::propose::undecided;
use crate::peer::shared::Shared;
use crate::protocol::command::{Command, CommandRefused, Create, Response};
use crate::protocol::on_call::{is_same, once};
use crate::protocol::state::{ActorRecord, State};
use crate::task::{join_all, run_blocking};
use crate::transport::{Lane, RequestError};
use crate::util::collections::VecMap;
use crate::wire::{Answer, NewActor, Request};

/// What came of each of several creations.
type CreationResults = Vec<Result<(), CallError>>;

/// An actor that is yet to be created.
struct PendingCreation {
    /// Which of those that were asked for.
    at: usize,
    order: NewActor,
    /// An earlier attempt may have got through.
    maybe: bool,
}

impl Peer {
    /// Creates many actors in one batch, and returns one result per actor, in input order.
    ///
    /// Creating ten thousand actors takes about as long as writing their first checkpoints.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::Placement;
    /// # use standin::actor::{Actor, Kind};
    /// # use standin::testing::Cluster;
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Counter { n: u64 }
    /// # impl Actor for Counter { const KIND: &'static str = "counter"; }
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, |peer| peer.kind(Kind::of::<Counter>())).await?;
    /// # let peer = cluster.peer(0);
    /// let counters = (0..100).map(|n| (format!("c{n}"), Counter { n }));
    /// for created in peer.create_many(counters, Placement::Spread).await {
    ///     println!("{} is there", created?);
    /// }
    /// # cluster.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Each actor can fail for the same reasons as in [`Peer::create`]. If two entries have the same key, the second
    /// fails because the actor already exists.
    pub async fn create_many<A: Actor, K: AsRef<str>>(
        &self,
        actors: impl IntoIterator<Item = (K, A)>,
        options: impl Into<CreateOptions>,
    ) -> Vec<Result<ActorRef<A>, CallError>> {
        let options = options.into();
        let named = |(key, state): (K, A)| (ActorRef::new(key), state);
        let actors: Vec<_> = actors.into_iter().map(named).collect();
        let (mut results, mut orders) = (Vec::with_capacity(actors.len()), Vec::with_capacity(actors.len()));
        let (mut wanted, mut names) = (Vec::with_capacity(actors.len()), BTreeSet::new());
        for (name, state) in actors {
            let order = match name {
                Err(e) => Err(e.into()),
                Ok(name) if !names.insert(name.id().clone()) => {
                    Err(CallError::not_executed(Reason::AlreadyExists))
                }
                Ok(name) => self.order(&name, state, &options).await.map(|order| (name, order)),
            };
            let at = results.len();
            results.push(order.map(|(name, order)| {
                wanted.push(at);
                orders.push(order);
                name
            }));
        }
        let placement = options.placement;
        let created = self.shared.run_detached(|shared| shared.create(orders, placement)).await;
        let created = created.unwrap_or_else(|e| vec![Err(e); wanted.len()]);
        for (at, created) in wanted.into_iter().zip(created) {
            if let Err(why) = created {
                results[at] = Err(why);
            }
        }
        results
    }

    /// What a new actor's home is asked for.
    pub(super) async fn order<A: Actor>(
        &self,
        name: &ActorRef<A>,
        state: A,
        options: &CreateOptions,
    ) -> Result<NewActor, CallError> {
        let policy = A::policy();
        let down = options.down.unwrap_or_else(|| self.shared.kinds.failover_of(A::KIND, policy));
        let state = encode_new(state, self.shared.checkpoints.longest_state()).await;
        let state = state.map_err(|e| CallError::not_executed(Reason::Codec(e.to_string())))?;
        Ok(NewActor {
            actor: name.id().clone(),
            nonce: fresh_nonce()?,
            copies: policy.copies,
            stand_in_ms: down.stand_in_ms(),
            state: state.into(),
            kind_version: A::VERSION,
        })
    }
}

/// What an attempt's failure says about all attempts so far, one of which may have been executed.
fn so_far(maybe: bool, e: CallError) -> CallError {
    if maybe { CallError::unknown(e.reason) } else { e }
}

/// As many as a home is asked for at once, in their order.
fn in_batches(attempts: Vec<PendingCreation>) -> Vec<Vec<PendingCreation>> {
    let (most, most_bytes) = CREATE_AT_ONCE;
    let (mut batches, mut bytes) = (vec![vec![]], 0);
    for attempt in attempts {
        let length = attempt.order.state.len();
        let has_room = |batch: &&mut Vec<PendingCreation>| {
            batch.is_empty() || (batch.len() < most && bytes + length <= most_bytes)
        };
        match batches.last_mut().filter(has_room) {
            Some(batch) => {
                bytes += length;
                batch.push(attempt);
            }
            None => {
                bytes = length;
                batches.push(vec![attempt]);
            }
        }
    }
    batches
}

impl Shared {
    /// Creates actors, each at its home, until all are there or the deadline has passed.
    pub(crate) fn create(
        self: Arc<Self>,
        orders: Vec<NewActor>,
        placement: Placement,
    ) -> BoxFuture<'static, Result<CreationResults, CallError>> {
        async move {
            let end = Instant::now() + DEFAULT_CALL_DEADLINE;
            let mut results = vec![Ok(()); orders.len()];
            let names: Vec<_> = orders.iter().map(|order| (order.actor.clone(), order.nonce)).collect();
            let new = |(at, order)| PendingCreation { at, order, maybe: false };
            let mut left: Vec<PendingCreation> = orders.into_iter().enumerate().map(new).collect();
            let mut given_up = vec![];
            while !left.is_empty() {
                let mut homes: VecMap<Option<NodeId>, Vec<PendingCreation>> = VecMap::new();
                for attempt in left.drain(..) {
                    let NewActor { actor, kind_version, .. } = &attempt.order;
                    // A client can be newer than the peer that it asks.
                    let is_known =
                        self.kinds.get(actor.kind()).is_some_and(|kind| kind.version() >= *kind_version);
                    let home = self.pick_home(actor, &placement, is_known);
                    homes.entry(home).or_default().push(attempt);
                }
                let batches = homes.into_iter().flat_map(|(home, some)| {
                    in_batches(some).into_iter().map(move |batch| (home.clone(), batch))
                });
                let tried = batches.map(|(home, batch)| self.try_create(home, batch)).collect::<Vec<_>>();
                let tried: Vec<_> = stream::iter(tried).buffer_unordered(16).collect().await;
                for (mut attempt, result) in tried.into_iter().flatten() {
                    let Err(e) = result else { continue };
                    // The nonce makes a second attempt at the same home find the first one's work.
                    if attempt.maybe
                        && e.reason == Reason::AlreadyExists
                        && self.is_ours(&attempt.order.actor, attempt.order.nonce, end).await
                    {
                        continue;
                    }
                    attempt.maybe |= !e.is_retry_safe();
                    let again =
                        matches!(e.reason, Reason::Unavailable(_) | Reason::HostGone | Reason::Deadline);
                    if again && Instant::now() + self.own.timing.heartbeat < end {
                        left.push(attempt);
                        continue;
                    }
                    results[attempt.at] = Err(so_far(attempt.maybe, e));
                    if attempt.maybe {
                        given_up.push((attempt.order.actor, attempt.order.nonce));
                    }
                }
                if !left.is_empty() {
                    self.own.wait_for_change(self.own.timing.heartbeat).await;
                }
            }
            if !given_up.is_empty() {
                self.own.spawn(self.clone().take_back(given_up));
            }
            // A reliable message that the caller sends next is bound to the life that this peer's directory shows.
            let shown_by = Instant::now() + self.own.lease();
            for ((actor, nonce), _) in names.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
                let is_shown = |s: &State| {
                    let is_born =
                        |line: ActorRecord| is_same(line.nonce, *nonce) && line.checkpoint.is_some();
                    s.actors.get(actor).is_some_and(is_born) || s.is_spent(*nonce)
                };
                self.own.wait_while(shown_by, |s| !is_shown(s)).await;
            }
            Ok(results.into_iter().map(|result| result.map_err(|e| self.with_obstacle(e))).collect())
        }
        .boxed()
    }

    /// Whether an earlier attempt under this number has created an actor, at another home. It may be stopped by now.
    pub(crate) async fn is_ours(self: &Arc<Self>, actor: &ActorId, nonce: u128, end: Instant) -> bool {
        let is_ours = |s: &State| {
            s.is_spent(nonce) || s.actors.get(actor).is_some_and(|line| is_same(line.nonce, nonce))
        };
        self.reads.catch_up(end).await.is_ok() && self.own.state(is_ours) == Some(true)
    }

    /// Ends what is left of creations that were given up: names without a state, on which nobody counts.
    async fn take_back(self: Arc<Self>, names: Vec<(ActorId, u128)>) {
        // Until then an attempt may still be under way at the home.
        let end = Instant::now() + CREATE_DEADLINE + SAVE_DEADLINE;
        let left = |s: &State| {
            let left = names.iter().filter_map(|(actor, nonce)| {
                let line = s.actors.get(actor)?;
                (is_same(line.nonce, *nonce) && line.checkpoint.is_none())
                    .then(|| Command::CancelCreation { actor: actor.clone(), life: line.life })
            });
            // This peer's view may be stale, so only the log can tell whether the actor exists by now.
            left.filter(|cancel| s.permits(cancel)).collect::<Vec<_>>()
        };
        loop {
            let some = self.own.state(left).unwrap_or_default();
            if some.is_empty() && Instant::now() >= end {
                return;
            }
            for cancel in some {
                drop(self.rpc.propose(cancel, self.own.lease()).await);
            }
            if !self.own.pause(self.own.timing.heartbeat).await {
                return;
            }
        }
    }

    /// `is_known` tells whether this program could create the actor itself. If so, any program that is not older can
    /// too. Otherwise the newest one is the most likely to.
    pub(super) fn pick_home(&self, actor: &ActorId, placement: &Placement, is_known: bool) -> Option<NodeId> {
        match placement {
            Placement::Here => Some(self.own.node.clone()),
            Placement::On(node) => Some(node.clone()),
            Placement::Spread => {
                let program = if is_known { self.software.program } else { u64::MAX };
                self.own.state(|s| s.spread_home(actor, program).cloned()).flatten()
            }
        }
    }

    async fn try_create(
        self: &Arc<Self>,
        home: Option<NodeId>,
        batch: Vec<PendingCreation>,
    ) -> Vec<(PendingCreation, Result<(), CallError>)> {
        let orders = || batch.iter().map(|attempt| attempt.order.clone()).collect();
        let results = match home {
            None => vec![Err(unavailable("no live peer hosts this kind")); batch.len()],
            Some(home) if home == self.own.node => self.create_here(orders()).await,
            Some(home) => self.create_there(&home, orders()).await,
        };
        batch.into_iter().zip(results).collect()
    }

    async fn create_there(&self, home: &NodeId, mut orders: Vec<NewActor>) -> CreationResults {
        let many = orders.len();
        let all = |e: CallError| vec![Err(e); many];
        let dest = match self.rpc.member(home) {
            Ok(dest) => dest,
            Err(why) => return all(why),
        };
        let length = orders.iter().map(|order| order.state.len()).max().unwrap_or(0);
        let request = match orders.pop() {
            Some(order) if many == 1 => Request::Create(order),
            last => Request::CreateMany(orders.into_iter().chain(last).collect()),
        };
        match self.rpc.ask(&dest, &request, Lane::Control, CREATE_DEADLINE).await {
            Ok(Answer::Created(result)) if many == 1 => vec![result],
            Ok(Answer::CreatedMany(results)) if results.len() == many => results,
            Ok(_) => all(unavailable("the actor's home peer is not ready")),
            Err(RequestError::TooLarge) => all(CallError::not_executed(Reason::Codec(format!(
                "a state of {length} bytes is too large; for an actor that is created on another peer, the limit is \
                 {MAX_MESSAGE_BYTES}: create it on {home} itself, or create it with a smaller state and let \
                 it grow there"
            )))),
            Err(e @ (RequestError::Unknown(_) | RequestError::Deadline { sent: true })) => {
                all(CallError::unknown(Reason::Unavailable(e.to_string())))
            }
            Err(e) => all(unavailable(e.to_string())),
        }
    }

    /// Creates actors that are to live here: their lines in the directory, then what they begin with.
    pub(crate) async fn create_here(self: &Arc<Self>, mut orders: Vec<NewActor>) -> CreationResults {
        let many = orders.len();
        for order in &mut orders {
            if self.kinds.get(order.actor.kind()).and_then(Kind::on_call) == Some(OnCall::Once) {
                order.nonce = once(order.nonce);
            }
        }
        let Some(by) = self.own.incarnation() else {
            return vec![Err(unavailable("not a member yet")); many];
        };
        let _in_progress =
            self.hosting.note_creations(orders.iter().map(|order| order.actor.clone()).collect());
        // Checked before the name enters the log: a name that was stopped may never be created on call again.
        let check = |order: &NewActor| match self.kinds.get(order.actor.kind()) {
            Some(kind) => kind.check_version(order.kind_version).map_err(|e| Reason::Codec(e.to_string())),
            None => Err(Reason::NotHandled(order.actor.kind().to_owned())),
        };
        let create = |order: &NewActor| Create {
            actor: order.actor.clone(),
            nonce: order.nonce,
            stand_in_ms: order.stand_in_ms,
        };
        let items = orders.iter().filter(|order| check(order).is_ok()).map(create).collect::<Vec<_>>();
        let answer = match items.is_empty() {
            true => Ok(Response::Items(vec![])),
            false => {
                self.rpc.propose(Command::Create { by, items }, CREATE_DEADLINE).await.map_err(undecided)
            }
        };
        let mut answers = match &answer {
            Ok(Response::Items(answers)) => answers.iter(),
            _ => [].iter(),
        };
        let begun = orders.into_iter().map(|order| {
            let epoch = match (check(&order), &answer) {
                (Err(why), _) => Err(CallError::not_executed(why)),
                (Ok(()), Ok(Response::Items(_))) => match answers.next() {
                    Some(answer) => answer.map_err(refused),
                    None => Err(unavailable("no answer")),
                },
                (Ok(()), Ok(Response::Refused(why))) => Err(refused(*why)),
                (Ok(()), Ok(_)) => {
                    Err(CallError::unknown(Reason::Unavailable("unexpected response type".into())))
                }
                (Ok(()), Err(why)) => Err(why.clone()),
            };
            async move { self.begin_life(order, epoch?).await }
        });
        join_all(begun).await
    }

    /// Lets an actor begin whose name is in the log, and waits until it is there.
    async fn begin_life(self: &Arc<Self>, mut order: NewActor, epoch: Epoch) -> Result<(), CallError> {
        let end = Instant::now() + CREATE_DEADLINE;
        let late =
            || CallError::unknown(Reason::Unavailable("the actor has no durable checkpoint yet".into()));
        if !self.has_applied(epoch.0, end).await {
            return Err(late());
        }
        let is_there = |s: &State| {
            s.actors.get(&order.actor).is_some_and(|a| a.nonce == order.nonce && a.checkpoint.is_some())
        };
        if self.own.state(is_there) == Some(true) {
            return Ok(()); // an earlier attempt got through
        }
        let state = Bytes::from(std::mem::take(&mut order.state).into_vec());
        let (created, answer) = oneshot::channel();
        let begun = if state.len() < CHUNKED_BYTES {
            self.begin_here(&order, epoch, state, created)
        } else {
            // To decode it takes as long as its author's code does: no heartbeat waits for that.
            let (shared, order) = (self.clone(), order.clone());
            let begun = run_blocking(move || shared.begin_here(&order, epoch, state, created)).await;
            begun.map_err(|e| CallError::unknown(Reason::Unavailable(e.to_string())))?
        };
        if let Err(why @ (ActivationError::UnknownKind(_) | ActivationError::State(_))) = begun {
            self.hosting.cancel_creation(&order.actor, epoch.0);
            return Err(CallError::not_executed(Reason::Codec(why.to_string())));
        }
        match timeout_at(end, answer).await {
            Ok(Ok(answer)) => answer,
            // An earlier attempt has begun it, or another call has ended it.
            Ok(Err(_)) => self.until_there(&order, epoch, end).await,
            Err(_) => Err(late()),
        }
    }

    fn begin_here(
        &self,
        order: &NewActor,
        epoch: Epoch,
        state: Bytes,
        created: Created,
    ) -> Result<(), ActivationError> {
        let is_wanted = || self.hosting.starts_actors() && self.is_to_begin(order, epoch);
        self.hosting.host.create(order.actor.clone(), epoch, (order.kind_version, state), created, is_wanted)
    }

    /// Whether the directory has it as one that is to come into being here.
    fn is_to_begin(&self, order: &NewActor, epoch: Epoch) -> bool {
        let me = self.own.incarnation();
        let is_to_begin = |s: &State| {
            let line = s.actors.get(&order.actor);
            line.is_some_and(|a| a.nonce == order.nonce && a.epoch == epoch && a.host == me)
        };
        self.own.state(is_to_begin) == Some(true)
    }

    /// Waits until an actor is there that was begun here, or is not to be any more.
    async fn until_there(&self, order: &NewActor, epoch: Epoch, end: Instant) -> Result<(), CallError> {
        let mut rings = self.hosting.actor_watchers.listen(&order.actor);
        loop {
            let line = self.own.state(|s| s.actors.get(&order.actor)).flatten();
            let line = line.filter(|line| line.nonce == order.nonce);
            if line.is_some_and(|line| line.checkpoint.is_some()) {
                return Ok(());
            }
            let goes_on = self.hosting.host.running(&order.actor) == Some(epoch);
            if !goes_on || !self.is_to_begin(order, epoch) {
                return Err(CallError::unknown(self.why_fenced(order)));
            }
            // It may end by itself, and nobody rings for that.
            let look = end.min(Instant::now() + self.own.timing.heartbeat);
            drop(timeout_at(look, rings.recv()).await);
            if Instant::now() >= end {
                return Err(CallError::unknown(Reason::Deadline));
            }
        }
    }

    /// Whether this peer has applied the log up to there, by then.
    async fn has_applied(&self, index: u64, end: Instant) -> bool {
        let Some(consensus) = self.own.consensus() else { return false };
        let mut applied = consensus.applied().watch();
        matches!(timeout_at(end, applied.wait_for(|applied| *applied >= index)).await, Ok(Ok(_)))
    }

    /// Why a new actor is not to come into being.
    fn why_fenced(&self, order: &NewActor) -> Reason {
        let nonce = self.own.state(|s| s.actors.get(&order.actor).map(|a| a.nonce)).flatten();
        match nonce {
            None => Reason::Stopped,
            Some(nonce) if nonce != order.nonce => Reason::AlreadyExists,
            Some(_) => Reason::HostGone,
        }
    }
}

fn refused(why: CommandRefused) -> CallError {
    match why {
        CommandRefused::AlreadyExists => CallError::not_executed(Reason::AlreadyExists),
        CommandRefused::NoSuchActor => CallError::not_executed(Reason::NoSuchActor),
        other => unavailable(other.to_string()),
    }
}
