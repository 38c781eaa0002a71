//! Messages to all that have subscribed, whoever they are.
//!
//! One actor knows the subscribers. What it is sent it passes on to each as a reliable message of its own, so that all
//! that holds for those holds here: once, in order, whatever dies.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use crate::Placement;
use crate::actor::{
    Actor, ActorRef, Context, FailoverPolicy, Handler, Kind, KindOf, Message, Policy, Resolved, Restored,
    SUBSCRIPTION_MESSAGE, SendError, TOPIC_KIND, Undelivered, encode_message,
};
use crate::error::CallError;
use crate::id::ActorId;
use crate::limits::{MAX_OUTBOX_BYTES, MAX_OUTBOX_MESSAGES, TOPIC_RETRY};
use crate::peer::{Peer, Session};
use crate::protocol::reliable::{MessageSource, SenderStanding};
use crate::util::backoff::backoff;

/// The longest interval between attempts to move waiting messages into a full outbox. Each attempt costs a checkpoint.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How much memory a full topic uses for publications that block their sender's subscription. One full outbox fits.
const RESERVE_BYTES: usize = 2 * MAX_OUTBOX_BYTES;
/// The approximate memory that a waiting message needs apart from its payload, and again for each of its receivers.
const ENTRY_BYTES: usize = 64;

/// A named publish-subscribe channel for messages of one type.
///
/// Every subscribed actor receives each message exactly once, despite failures. Messages from the same sender arrive in
/// the order in which they were sent.
///
/// Like an [`ActorRef`], a topic can be stored in actor states and sent in messages. A subscriber that is down receives
/// the messages that it missed when it recovers.
///
/// The backlog is bounded. When 16 MiB or 32,768 messages (half an outbox) wait for subscribers that are slow or down,
/// the topic accepts no further publications: they wait at their senders. Running subscribers still receive what was
/// accepted. To unblock a topic whose subscriber will not return, [stop](Peer::stop) that subscriber.
///
/// A full topic still accepts subscriptions. If the subscriber's own publications are queued ahead of its subscription,
/// the topic stores them in a reserve of 64 MiB, and forwards them as the backlog allows.
///
/// A subscription ends with [`Topic::unsubscribe`], or when its actor stops. A publication never recreates a stopped
/// subscriber, and a later actor of the same name must subscribe again. Clients cannot use topics.
///
/// ```
/// # use standin_engine as standin;
/// use serde::{Deserialize, Serialize};
/// use standin::Placement;
/// use standin::actor::{Actor, Context, Handler, Kind, Message};
/// use standin::job::{self, Topic};
/// use standin::testing::Cluster;
///
/// #[derive(Clone, Serialize, Deserialize)]
/// struct Price(u64);
/// impl Message for Price { const NAME: &'static str = "price"; type Reply = (); }
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Trader { seen: Vec<u64> }
/// impl Actor for Trader { const KIND: &'static str = "trader"; }
/// impl Handler<Price> for Trader {
///     async fn handle(&mut self, Price(price): Price, _: &mut Context<Self>) { self.seen.push(price); }
/// }
///
/// #[derive(Serialize, Deserialize)]
/// struct Seen;
/// impl Message for Seen { const NAME: &'static str = "seen"; type Reply = Vec<u64>; }
/// impl Handler<Seen> for Trader {
///     async fn handle(&mut self, _: Seen, _: &mut Context<Self>) -> Vec<u64> { self.seen.clone() }
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
/// let trader = || Kind::of::<Trader>().handles::<Price>().handles::<Seen>();
/// let cluster = Cluster::start(3, move |peer| job::kinds(peer).kind(trader())).await?;
/// let (peer, session) = (cluster.peer(0), cluster.peer(1).session().await?);
/// let (ann, bob) = (
///     peer.create("ann", Trader::default(), Placement::Spread).await?,
///     peer.create("bob", Trader::default(), Placement::Spread).await?,
/// );
/// let prices: Topic<Price> = Topic::open(peer, "prices").await?;
/// prices.add(&session, &ann).await?;
/// prices.add(&session, &bob).await?;
/// prices.send(&session, &Price(7)).await?;      // in a handler: prices.publish(ctx, &Price(7))
/// for trader in [ann, bob] {
///     while peer.ask(&trader, Seen).await? != [7] {}
/// }
/// # Ok(()) }
/// ```
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct Topic<M> {
    pub(super) name: ActorRef<Subscribers>,
    #[serde(skip)]
    pub(super) message: PhantomData<fn(M)>,
}

// By hand, because a derive would ask the same of `M`.
impl<M> Clone for Topic<M> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), message: PhantomData }
    }
}

impl<M> PartialEq for Topic<M> {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl<M> Eq for Topic<M> {}

impl<M> fmt::Debug for Topic<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({})", self.name.key())
    }
}

impl<M: Message> Topic<M> {
    /// Opens the topic with this name, and creates it if it does not exist.
    ///
    /// A topic is identified by its name and its message type, so all processes must open it with the same type.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Peer::create`], except that the topic may already exist.
    pub async fn open(peer: &Peer, name: impl AsRef<str>) -> Result<Self, CallError> {
        let key = format!("{}/{}", M::NAME, name.as_ref());
        let name = create_subscribers(peer, key).await?;
        Ok(Self { name, message: PhantomData })
    }

    /// Subscribes the actor whose handler calls this.
    ///
    /// The actor's replies and reliable messages are held until the topic has recorded the subscription. The actor
    /// therefore receives every message that is published in response to them. This guarantee does not cover the
    /// handler's own plain calls or replies to [reads](Message::READS), because neither is held.
    ///
    /// The subscription takes effect after the actor's earlier publications to this topic. If the actor panics before
    /// then, the calls whose replies are held fail.
    ///
    /// If this is called in [`Actor::on_created`], [`Peer::create`] waits too, for up to 10 s and as long as the actor
    /// stays on its peer. After that, `create` succeeds anyway, because the actor exists.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Context::send`].
    pub fn subscribe<A: Handler<M>>(&self, ctx: &mut Context<A>) -> Result<(), SendError> {
        let (subscriber, life) = (ctx.me().id().clone(), ctx.life());
        ctx.send_subscription(&self.name, SubscriptionChange { subscriber, joins: true, life })
    }

    /// Unsubscribes the actor whose handler calls this.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Context::send`].
    pub fn unsubscribe<A: Handler<M>>(&self, ctx: &mut Context<A>) -> Result<(), SendError> {
        let (subscriber, life) = (ctx.me().id().clone(), ctx.life());
        ctx.send(&self.name, SubscriptionChange { subscriber, joins: false, life })
    }

    /// Publishes a message to all subscribers from within a handler.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Context::send`].
    pub fn publish<A: Actor>(&self, ctx: &mut Context<A>, message: &M) -> Result<(), SendError> {
        let payload = encode_message(message).map_err(|e| SendError::Codec(e.to_string()))?;
        ctx.send(&self.name, Publish { message: M::NAME.to_owned(), payload: payload.into() })
    }

    /// Subscribes the given actor from outside a handler. If the actor does not exist and its kind is created on call,
    /// this method creates it. Any other actor must exist by the next publication.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Session::send`].
    pub async fn add<A: Handler<M>>(
        &self,
        session: &Session,
        subscriber: &ActorRef<A>,
    ) -> Result<(), CallError> {
        let subscriber = subscriber.id().clone();
        session.job_host().create_on_call(&subscriber).await;
        // The topic looks up the life, because a resumed session must repeat exactly the same message.
        session.send(&self.name, SubscriptionChange { subscriber, joins: true, life: None }).await
    }

    /// Publishes a message to all subscribers from outside a handler. When this method succeeds, the topic has stored
    /// the message durably and will deliver it.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Session::send`].
    pub async fn send(&self, session: &Session, message: &M) -> Result<(), CallError> {
        let payload = encode_message(message)?.into();
        session.send(&self.name, Publish { message: M::NAME.to_owned(), payload }).await
    }
}

/// Who gets what is sent to a topic.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subscribers {
    pub(super) all: BTreeSet<ActorId>,
    /// The life to which each subscription belongs. An entry is missing if the actor did not exist yet, or if a release
    /// without this field has hosted the topic. The next publication that finds the actor adds it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) lives: BTreeMap<ActorId, u64>,
    /// What did not fit into the outbox.
    pub(super) waiting: VecDeque<WaitingMessage>,
    pub(super) will_retry: bool,
    /// Consecutive attempts that found the outbox full.
    #[serde(skip)]
    pub(super) failed_attempts: u32,
    /// Whether this peer's directory may be older than a subscription, and so show the subscriber's predecessor.
    #[serde(skip)]
    pub(super) may_be_stale: bool,
    /// The size of the messages that were added to `waiting` since it was last empty.
    #[serde(skip)]
    pub(super) reserve_used: usize,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WaitingMessage {
    pub(super) message: String,
    pub(super) payload: ByteBuf,
    pub(super) to: Vec<ActorId>,
    /// The life of each receiver in `to`, if it was known when the message was published.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) lives: Vec<Option<u64>>,
}

impl WaitingMessage {
    fn size(&self) -> usize {
        self.payload.len() + (1 + self.to.len()) * ENTRY_BYTES
    }
}

impl Actor for Subscribers {
    const KIND: &'static str = TOPIC_KIND;

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::StandIn { after: Duration::ZERO }, ..Policy::default() }
    }

    async fn on_restored(&mut self, _: Restored, _: &mut Context<Self>) {
        self.reserve_used = self.waiting.iter().map(WaitingMessage::size).sum();
    }

    async fn on_undelivered(&mut self, what: Undelivered, ctx: &mut Context<Self>) {
        self.refresh_directory(ctx).await;
        // The messages may have been for a stopped actor whose successor has subscribed since.
        let has_ended = match self.lives.get(&what.to) {
            Some(&life) => {
                ctx.directory().standing(&MessageSource::Actor { id: what.to.clone(), life })
                    == SenderStanding::Over
            }
            None => ctx.directory().life_of(&what.to).is_none(),
        };
        if has_ended {
            self.remove(&what.to);
        }
    }
}

fn create_subscribers(peer: &Peer, key: String) -> BoxFuture<'_, Result<ActorRef<Subscribers>, CallError>> {
    peer.create_if_absent(key, Subscribers::default(), Placement::Spread).boxed()
}

pub(super) fn kind() -> KindOf<Subscribers> {
    Kind::of::<Subscribers>()
        .handles::<SubscriptionChange>()
        .handles::<Publish>()
        .handles::<Retry>()
        .accepting(Subscribers::accepts)
}

impl Subscribers {
    /// Subscription changes are always accepted. A full topic accepts a publication only if a subscription waits behind
    /// it, because the sender cannot reply to its callers until then.
    fn accepts(&self, ctx: &Context<Self>, message: &str, blocks_subscription: bool) -> bool {
        message != Publish::NAME
            || !self.is_full(ctx)
            || (blocks_subscription && self.reserve_used < RESERVE_BYTES)
    }

    fn is_full(&self, ctx: &Context<Self>) -> bool {
        !self.waiting.is_empty() || ctx.is_outbox_heavy()
    }

    /// Waits until this peer's directory is at least as recent as every subscription. The outbox uses the directory to
    /// decide which actor of a name a message is for.
    async fn refresh_directory(&mut self, ctx: &mut Context<Self>) {
        while self.may_be_stale {
            // Resolving any name catches up with the leader.
            let resolved = ctx.directory().resolve(ctx.me().id().clone());
            if resolved.await == Resolved::Later {
                tokio::time::sleep(TOPIC_RETRY).await;
            } else {
                self.may_be_stale = false;
            }
        }
    }

    fn remove(&mut self, subscriber: &ActorId) {
        self.all.remove(subscriber);
        self.lives.remove(subscriber);
    }

    /// The life to which a subscription belongs. One that has none yet is bound to the actor that has the name now.
    fn bind(&mut self, subscriber: &ActorId, ctx: &Context<Self>) -> Option<u64> {
        self.lives.get(subscriber).copied().or_else(|| {
            let life = ctx.directory().life_of(subscriber)?;
            self.lives.insert(subscriber.clone(), life);
            Some(life)
        })
    }

    /// Sends what waits, as far as there is room.
    fn pass_on(&mut self, ctx: &mut Context<Self>) {
        while let Some(first) = self.waiting.front_mut() {
            while let Some(to) = first.to.last() {
                let life = first.lives.last().copied().flatten();
                if ctx.send_encoded(to, life, &first.message, first.payload.to_vec()).is_err() {
                    return self.retry_later(ctx);
                }
                first.to.pop();
                first.lives.pop();
                self.failed_attempts = 0;
            }
            self.waiting.pop_front();
        }
        self.reserve_used = 0;
    }

    fn retry_later(&mut self, ctx: &mut Context<Self>) {
        if !self.will_retry {
            let pause = backoff((TOPIC_RETRY, MAX_RETRY_INTERVAL), self.failed_attempts);
            self.failed_attempts = self.failed_attempts.saturating_add(1);
            self.will_retry = ctx.schedule_durable(pause, Retry).is_ok();
        }
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SubscriptionChange {
    pub(super) subscriber: ActorId,
    pub(super) joins: bool,
    /// The subscriber's life. Without it, the change is for the actor that has the name when the topic gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) life: Option<u64>,
}

impl Message for SubscriptionChange {
    const NAME: &'static str = SUBSCRIPTION_MESSAGE;
    type Reply = ();
}

impl Handler<SubscriptionChange> for Subscribers {
    async fn handle(
        &mut self,
        SubscriptionChange { subscriber, joins, life }: SubscriptionChange,
        ctx: &mut Context<Self>,
    ) {
        // A stopped actor's last messages can arrive after those of its successor.
        if life.zip(self.lives.get(&subscriber)).is_some_and(|(life, subscribed)| life < *subscribed) {
            return;
        }
        self.remove(&subscriber);
        if !joins {
            return;
        }
        self.may_be_stale = true;
        if let Some(life) = life {
            self.lives.insert(subscriber.clone(), life);
        } else {
            self.refresh_directory(ctx).await;
            self.bind(&subscriber, ctx);
        }
        self.all.insert(subscriber);
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Publish {
    pub(super) message: String,
    pub(super) payload: ByteBuf,
}

impl Message for Publish {
    const NAME: &'static str = "publish";
    type Reply = ();
}

impl Handler<Publish> for Subscribers {
    async fn handle(&mut self, Publish { message, payload }: Publish, ctx: &mut Context<Self>) {
        self.refresh_directory(ctx).await;
        let mut to: Vec<ActorId> = self.all.iter().cloned().collect();
        // If the copies may not all fit, running subscribers get theirs first: `to` is consumed from its end.
        if to.len() >= MAX_OUTBOX_MESSAGES / 4
            || to.len().saturating_mul(payload.len()) >= MAX_OUTBOX_BYTES / 4
        {
            let is_running = |id: &ActorId| ctx.directory().look(id).is_some_and(|actor| actor.is_running());
            let (running, down): (Vec<_>, Vec<_>) = to.into_iter().partition(is_running);
            to = [down, running].concat();
        }
        let lives = to.iter().map(|subscriber| self.bind(subscriber, ctx)).collect();
        let (waiting, is_full) = (WaitingMessage { message, payload, to, lives }, self.is_full(ctx));
        self.reserve_used = self.reserve_used.saturating_add(waiting.size());
        self.waiting.push_back(waiting);
        // An actor pauses whenever its heavy outbox grows, so a full topic passes its messages on in bulk.
        if is_full { self.retry_later(ctx) } else { self.pass_on(ctx) }
    }
}

/// There may be room again.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Retry;

impl Message for Retry {
    const NAME: &'static str = "retry";
    type Reply = ();
}

impl Handler<Retry> for Subscribers {
    async fn handle(&mut self, _: Retry, ctx: &mut Context<Self>) {
        self.will_retry = false;
        self.pass_on(ctx);
    }
}
