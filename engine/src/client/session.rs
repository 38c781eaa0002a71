//! Sessions of programs outside the cluster: messages wait in the program until a durable checkpoint of their receiver
//! covers them, whichever peers die meanwhile.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use crate::actor::{
    ActorRef, Handler, Message, Mode, Ownership, ReliableLink, Resolved, SessionMessage, SessionQueue,
    SessionTask, decode_reply, encode_message, while_owned,
};
use crate::client::Client;
use crate::client::call::{ClientCore, Outgoing, random};
use crate::client::protocol::{Delivered, Question};
use crate::clock::moment;
use crate::error::{CallError, Reason};
use crate::id::ActorId;
use crate::limits::{CLIENT_RETRY, DEFAULT_CALL_DEADLINE, DELIVERY_DEADLINE, SESSION_KEPT};
use crate::protocol::actor_watch::ObservedActor;
use crate::protocol::event::Event;
use crate::protocol::reliable::{MessageSource, Receipt, ReliableBatch, Replied, SenderStanding};
use crate::util::collections::CollectMap;
use crate::util::transfer_time::transfer_time;
use crate::util::watch;

/// The number of calls that one check of a session can serve. Further calls wait for the next check.
const CALLS_PER_CHECK: usize = 1024;

/// A session through which a client sends reliable messages. Each message takes effect on its receiver's state exactly
/// once, even if peers fail. Messages to the same receiver take effect in the order in which they were submitted.
///
/// It behaves like a peer's [`Session`](crate::Session), whose documentation has the details. Only a member of the
/// cluster, or a client whose certificate has the same role and name, can [resume](Client::resume_session) it.
///
/// A recovery from a savepoint can roll back acknowledged messages. It therefore ends the session, and all further
/// calls fail with [`Reason::NoSuchSession`].
///
/// If a receiver is recreated, the session addresses the old actor until its earlier messages to it have been delivered
/// or have failed.
pub struct Session {
    id: u64,
    /// Whether anybody may know the id, and so come back.
    is_known: Arc<AtomicBool>,
    client: Client,
    messages: SessionQueue,
    check: SessionCheck,
}

/// Asks the cluster whether a session still exists and belongs to this client. Receivers check that only for numbered
/// messages, so every other call of the session needs this check.
#[derive(Clone)]
pub(super) struct SessionCheck {
    /// Each request is answered after a check that started later.
    requests: mpsc::Sender<oneshot::Sender<()>>,
    /// The outcome of the last check.
    generation: watch::WatchReceiver<Result<u64, Reason>>,
}

impl SessionCheck {
    /// Succeeds if the session belonged to this client at some time during this call.
    pub(super) async fn confirm(&self, end: Instant) -> Result<(), Reason> {
        let (request, answer) = oneshot::channel();
        let check = async { self.requests.send(request).await.is_ok() && answer.await.is_ok() };
        match timeout_at(end, check).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.generation.borrow().clone().err().unwrap_or(Reason::Shutdown)),
            Err(_) => Err(Reason::Deadline),
        }
    }

    /// Starts a check without waiting for it.
    fn request(&self) {
        // If the queue is full, a check is due anyway.
        drop(self.requests.try_send(oneshot::channel().0));
    }

    fn ownership(&self) -> Owned {
        Owned(self.generation.clone())
    }
}

impl Client {
    /// Opens a session for sending reliable messages.
    ///
    /// # Errors
    /// Fails with [`Reason::TooManySessions`] if the cluster has reached its session limit. Also fails if the cluster
    /// could not commit the request in time.
    pub async fn session(&self) -> Result<Session, CallError> {
        let (number, _) = random()?;
        let id = self.look(&Question::OpenSession { number }, DEFAULT_CALL_DEADLINE).await?;
        Ok(Session::begin(self, (id, 0), 1, false))
    }

    /// Resumes a session that this program, or an earlier run of it, opened. The next message gets the sequence number
    /// `next`. See [`Peer::resume_session`](crate::Peer::resume_session).
    ///
    /// # Errors
    /// Fails if the session no longer exists, if it belongs to a different certificate name or role, or if the cluster
    /// could not commit the request in time. Fails with [`Reason::SessionTaken`] if another client resumed the session
    /// concurrently.
    pub async fn resume_session(&self, id: u64, next: u64) -> Result<Session, CallError> {
        let (number, _) = random()?;
        let asked = Question::KeepSession { session: id, generation: None, number };
        let generation = self.look(&asked, DEFAULT_CALL_DEADLINE).await?;
        Ok(Session::begin(self, (id, generation), next, true))
    }
}

impl Session {
    fn begin(client: &Client, (id, generation): (u64, u64), next: u64, is_resumed: bool) -> Self {
        let (owner, generation) = watch::channel(Ok(generation));
        let (requests, requested) = mpsc::channel(CALLS_PER_CHECK);
        let check = SessionCheck { requests, generation };
        let link = ClientDelivery { caller: client.caller.clone(), check: check.clone() };
        let (messages, task) = SessionTask::new(id, Arc::new(link), next, is_resumed);
        let (is_known, runtime) = (Arc::new(AtomicBool::new(is_resumed)), &client.caller.peers.runtime);
        runtime.spawn(keep(client.caller.clone(), id, owner, requested));
        runtime.spawn(run(client.clone(), id, task, check.ownership(), is_known.clone()));
        Self { id, is_known, client: client.clone(), messages, check }
    }

    /// Returns the session's id, which is the same on every peer and never changes.
    pub fn id(&self) -> u64 {
        self.is_known.store(true, Ordering::Release);
        self.id
    }

    /// Returns the sequence number of the most recent message.
    pub fn newest(&self) -> u64 {
        self.messages.newest()
    }

    /// Sends a message and waits up to [`DEFAULT_CALL_DEADLINE`] for its effect to become durable.
    ///
    /// # Errors
    /// Returns the same errors as a peer's [`Session::ask_within`](crate::Session::ask_within).
    pub async fn send<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<(), CallError> {
        self.exchange(to.id(), &message, false, DEFAULT_CALL_DEADLINE).await.map(drop)
    }

    /// Sends a message and returns the reply once the message's effect is durable. Waits up to
    /// [`DEFAULT_CALL_DEADLINE`].
    ///
    /// # Errors
    /// Returns the same errors as a peer's [`Session::ask_within`](crate::Session::ask_within).
    pub async fn ask<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<M::Reply, CallError> {
        self.ask_within(to, message, DEFAULT_CALL_DEADLINE).await
    }

    /// Sends a message and returns the reply once the message's effect is durable. Waits up to `deadline`.
    ///
    /// The message is resent after any failure, but it never takes effect twice, because the receiver stores the reply.
    /// A read-only message is sent as a plain call instead, and does not wait for a checkpoint. Its reply, like a
    /// deferred reply, is returned only after the leader has confirmed that the session is still open.
    ///
    /// # Errors
    /// Returns the same errors as a peer's [`Session::ask_within`](crate::Session::ask_within).
    pub async fn ask_within<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> Result<M::Reply, CallError> {
        if M::READS {
            let end = moment(deadline);
            let reply = self.client.send(to.id(), &message, Mode::Ask, deadline)?.reply::<M>().await;
            return self.confirmed(reply, end).await;
        }
        if M::REPLIES_LATER {
            return Box::pin(self.ask_deferred(to.id(), message, moment(deadline))).await;
        }
        decode_reply::<M>(&self.exchange(to.id(), &message, true, deadline).await?)
    }

    /// Closes the session. No more messages can be sent in it, and its receivers discard their records of it. Messages
    /// that are still in flight may or may not be delivered.
    ///
    /// # Errors
    /// Fails with [`Reason::SessionTaken`] if another client has resumed the session, which then stays open, and with
    /// [`Reason::NoSuchSession`] if the session had already ended. Also fails if the cluster could not commit the
    /// request in time, in which case the session expires later.
    pub async fn close(self) -> Result<(), CallError> {
        // Dropped, it leaves the rest to this.
        self.is_known.store(true, Ordering::Release);
        // `end` cannot tell a session that a recovery has ended from one that its own earlier attempt has ended.
        self.check.confirm(moment(DEFAULT_CALL_DEADLINE)).await.map_err(CallError::not_executed)?;
        let generation = self.check.ownership().generation();
        end(&self.client, self.id, generation.map_err(CallError::not_executed)?).await
    }

    async fn ask_deferred<M: Message>(
        &self,
        to: &ActorId,
        message: M,
        end: Instant,
    ) -> Result<M::Reply, CallError> {
        self.check.confirm(end).await.map_err(CallError::not_executed)?;
        let call = Outgoing::call(&self.client.caller, to, &message, Mode::AskDurable)?;
        let call = Outgoing { session: Some(&self.check), ..call };
        let reply = while_owned(self.check.ownership(), self.client.caller.ask(call, end)).await;
        self.confirmed(reply.and_then(|reply| decode_reply::<M>(&reply)), end).await
    }

    /// Returns the outcome of a call only if it does not come from a cluster that has ended this session.
    async fn confirmed<T>(&self, outcome: Result<T, CallError>, end: Instant) -> Result<T, CallError> {
        match (self.check.confirm(end).await, outcome) {
            (Ok(()), outcome) | (Err(Reason::Deadline), outcome @ Err(_)) => outcome,
            (Err(why), Ok(_)) => Err(CallError::unknown(why)),
            (Err(reason), Err(error)) => Err(CallError { reason, ..error }),
        }
    }

    async fn exchange<M: Message>(
        &self,
        to: &ActorId,
        message: &M,
        is_ask: bool,
        deadline: Duration,
    ) -> Replied {
        let message =
            SessionMessage { to: to.clone(), name: M::NAME, payload: encode_message(message)?, is_ask };
        let end = moment(deadline);
        match self.messages.send(message, end).await {
            // The message was not delivered, and a recovery may have undone the receiver's creation.
            Err(error) if error.reason == Reason::NoSuchActor => self.confirmed(Err(error), end).await,
            replied => replied,
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session({} through {:?})", self.id, self.client)
    }
}

async fn end(client: &Client, session: u64, generation: u64) -> Result<(), CallError> {
    let (number, _) = random()?;
    let asked = Question::EndSession { session, generation, number };
    match client.look(&asked, DEFAULT_CALL_DEADLINE).await {
        Err(CallError { reason: Reason::NoSuchSession, .. }) => Ok(()),
        ended => ended,
    }
}

/// Brings a session's messages, until it is dropped and all have arrived.
async fn run(client: Client, id: u64, mut task: SessionTask, mut owned: Owned, is_known: Arc<AtomicBool>) {
    if let Some(why) = task.run(&mut owned).await {
        return task.refuse(why).await;
    }
    let generation = owned.generation();
    if let (false, Ok(generation)) = (is_known.load(Ordering::Acquire), generation) {
        // If that comes to nothing it ends by itself, later.
        drop(end(&client, id, generation).await);
    }
}

/// Renews a session periodically and on request, for as long as it is in use. Each renewal is also a check.
async fn keep(
    caller: Arc<ClientCore>,
    session: u64,
    owner: watch::WatchSender<Result<u64, Reason>>,
    mut requests: mpsc::Receiver<oneshot::Sender<()>>,
) {
    let mut waiting = vec![];
    loop {
        tokio::select! {
            biased;
            () = owner.closed() => return,
            1.. = requests.recv_many(&mut waiting, CALLS_PER_CHECK) => {}
            () = sleep(SESSION_KEPT) => {}
        }
        let generation = owner.borrow().clone().ok();
        let Ok((number, _)) = random() else { continue };
        let asked = Question::KeepSession { session, generation, number };
        // With the same number until there is an answer: one that is lost may have changed the generation.
        while !owner.is_closed() {
            match caller.look(None, &asked, moment(DEFAULT_CALL_DEADLINE)).await {
                Ok(generation) => {
                    drop(owner.send_replace(Ok(generation)));
                    waiting.drain(..).for_each(|call| _ = call.send(()));
                    break;
                }
                Err(CallError { reason, .. })
                    if matches!(
                        reason,
                        Reason::SessionTaken | Reason::NoSuchSession | Reason::NotAllowed(_)
                    ) =>
                {
                    drop(owner.send_replace(Err(reason)));
                    return;
                }
                Err(_) => sleep(CLIENT_RETRY.1).await,
            }
        }
    }
}

struct Owned(watch::WatchReceiver<Result<u64, Reason>>);

impl Ownership for Owned {
    fn generation(&self) -> Result<u64, Reason> {
        self.0.borrow().clone()
    }

    async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// Brings messages to whichever peer is there, and that one to their receiver.
struct ClientDelivery {
    caller: Arc<ClientCore>,
    /// Where a peer says that the session is not this client's, that may be old news.
    check: SessionCheck,
}

impl ReliableLink for ClientDelivery {
    /// Only peers know, and only when they are asked.
    fn life_of(&self, _: &ActorId) -> Option<u64> {
        None
    }

    fn standing(&self, _: &MessageSource) -> SenderStanding {
        SenderStanding::NotYet
    }

    fn resolve(&self, actor: ActorId) -> BoxFuture<'static, Resolved> {
        let caller = self.caller.clone();
        async move {
            let asked = Question::Resolve { actor: actor.clone() };
            match caller.look(Some(&actor), &asked, moment(DELIVERY_DEADLINE)).await {
                Ok(Some(life)) => Resolved::Life(life),
                Ok(None) => Resolved::NoSuchActor,
                // The messages hear why, in any life.
                Err(why) if is_final(&why) => Resolved::Life(0),
                Err(_) => Resolved::Later,
            }
        }
        .boxed()
    }

    fn look(&self, _: &ActorId) -> Option<ObservedActor> {
        None
    }

    fn watch(&self, _: &ActorId, _: mpsc::Sender<()>) {}

    fn deliver(&self, batch: ReliableBatch) -> BoxFuture<'static, Receipt> {
        let (caller, check) = (self.caller.clone(), self.check.clone());
        async move {
            let to = batch.to.clone();
            let numbers: Vec<u64> = batch.items.iter().map(|message| message.seq).collect();
            let last = numbers.last().copied().unwrap_or(0);
            let bytes = batch.items.iter().map(|message| message.payload.len() as u64).sum();
            let timeout = batch.timeout() + transfer_time(bytes);
            let asked = Question::Deliver { batch };
            let needs_turn = asked.long_poll().is_none() || caller.counts_long_polls.load(Ordering::Relaxed);
            let _turn = if needs_turn { caller.deliveries.acquire().await.ok() } else { None };
            let end = Instant::now() + timeout;
            match caller.look::<Delivered>(Some(&to), &asked, end).await {
                Ok(delivered) => delivered.heard(last),
                Err(why) if is_final(&why) => {
                    let refused: Replied = Err(why);
                    Receipt::Durable(
                        numbers.into_iter().map(|number| (number, refused.clone())).collect_map(),
                    )
                }
                Err(CallError { reason, .. }) => {
                    if matches!(reason, Reason::SessionTaken | Reason::NoSuchSession) {
                        check.request();
                    }
                    Receipt::Later
                }
            }
        }
        .boxed()
    }

    fn emit(&self, _: Event) {}
}

/// Whether the same message would be refused for ever.
fn is_final(why: &CallError) -> bool {
    matches!(why.reason, Reason::NotAllowed(_) | Reason::NotHandled(_))
}
