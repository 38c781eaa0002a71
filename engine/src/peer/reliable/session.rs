//! Sessions: reliable messages from a client that is no actor.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::actor::{
    ActorRef, Handler, Message, Mode, Ownership, SessionMessage, SessionQueue, SessionTask, decode_reply,
    encode_message, while_owned,
};
use crate::clock::moment;
use crate::error::{CallError, Reason, unavailable};
use crate::id::{ActorId, Incarnation};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::peer::Peer;
use crate::peer::calls::delivery::ReliableDelivery;
use crate::peer::own_process::fresh_nonce;
use crate::peer::rpc::propose::{undecided, undecided_read};
use crate::peer::shared::Shared;
use crate::protocol::command::{Command, CommandRefused, Response};
use crate::protocol::reliable::{MessageSource, Replied, SenderStanding};
use crate::util::collections::CollectMap;

/// Sends reliable messages from code outside an actor.
///
/// Each message takes effect exactly once on its receiver's state, and messages to the same receiver take effect in the
/// order in which they were submitted. This holds despite the failure of any machine other than the sender's.
///
/// Messages are numbered consecutively from 1. To survive its own failure too, the sender must durably store the
/// session's [id](Session::id) and the number of messages that have completed. After a failure, a new sender on any
/// peer calls [`Peer::resume_session`] with the number of the first message that is not known to have completed, and
/// submits the same messages again. Receivers recognize the messages that had already arrived, and return the original
/// replies.
///
/// For example, store `session.newest()` between two calls, and resume with that number plus one. Read-only and
/// deferred calls have no numbers, so they are handled again if they are repeated.
///
/// Each receiver keeps the most recent reply. It also keeps the small replies to the newest
/// [`MESSAGES_KEPT_PER_SENDER`](crate::limits::MESSAGES_KEPT_PER_SENDER) (16) messages, as long as the replies for all
/// its sessions fit into [`MAX_REPLIES_BYTES`](crate::limits::MAX_REPLIES_BYTES). A request for any other reply fails
/// with [`Reason::ReplyGone`], which means that the message was executed but its reply is no longer available.
///
/// A dropped session closes after all its messages have been delivered. If [`Session::id`] was ever called, the session
/// can still be resumed for [`SESSION_EXPIRY`](crate::limits::SESSION_EXPIRY) (one hour), or until the cluster
/// approaches its limit on the number of sessions.
pub struct Session {
    id: u64,
    generation: u64,
    /// Whether anybody may know the id, and so come back.
    is_known: Arc<AtomicBool>,
    pub(in crate::peer) shared: Arc<Shared>,
    messages: SessionQueue,
}

impl Peer {
    /// Opens a session for sending reliable messages.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::Placement;
    /// # use standin::actor::{Actor, Context, Handler, Kind, Message};
    /// # use standin::testing::Cluster;
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Counter { n: u64 }
    /// # impl Actor for Counter { const KIND: &'static str = "counter"; }
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Add(u64);
    /// # impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
    /// # impl Handler<Add> for Counter {
    /// #     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
    /// #         self.n += n;
    /// #         self.n
    /// #     }
    /// # }
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let mut cluster = Cluster::start(1, |peer| peer.kind(Kind::of::<Counter>().handles::<Add>())).await?;
    /// # let peer = cluster.peer(0);
    /// let counter = peer.create("c", Counter { n: 0 }, Placement::Spread).await?;
    /// let session = peer.session().await?;
    /// session.send(&counter, Add(2)).await?;                    // applied exactly once, and durable
    /// assert_eq!(session.ask(&counter, Add(3)).await?, 5);
    /// # drop(session);
    /// # cluster.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails with [`Reason::TooManySessions`] if the cluster has reached its session limit. Also fails if the cluster
    /// cannot commit the request in time.
    pub async fn session(&self) -> Result<Session, CallError> {
        self.shared.run_detached(Shared::open_session).await
    }

    /// Resumes a session that this or another process opened. The next message gets the number `next`.
    ///
    /// The previous owner may still be running. From now on, its messages have no effect and its calls fail with
    /// [`Reason::SessionTaken`].
    ///
    /// Repeat the same messages. A different one under a used number is never handled, and usually fails with
    /// [`Reason::OtherMessage`]. That check covers only recent messages, and ignores the order within lists, tuples
    /// and maps, so that hashed collections compare equal. The previous owner's deferred calls count as waiting at
    /// their actors until their deadlines.
    ///
    /// # Errors
    /// Fails if the session does not exist, because it was closed or its process has been gone for longer than
    /// [`SESSION_EXPIRY`](crate::limits::SESSION_EXPIRY) (one hour). Fails with [`Reason::SessionTaken`] if another
    /// caller resumed the session concurrently. Also fails if the cluster cannot commit the request in time.
    pub async fn resume_session(&self, id: u64, next: u64) -> Result<Session, CallError> {
        self.shared.run_detached(|shared| shared.resume_session(id, next)).await
    }
}

impl Shared {
    /// This process, as the log has it.
    pub(crate) fn as_member(&self) -> Result<Incarnation, CallError> {
        self.own.incarnation().ok_or_else(|| unavailable("not a member yet"))
    }

    /// Whoever gives up before it is open drops the session, and so ends it.
    fn open_session(self: Arc<Self>) -> BoxFuture<'static, Result<Session, CallError>> {
        async move {
            let by = self.as_member()?;
            let command = Command::OpenSession { by, nonce: fresh_nonce()?, resume: None };
            let id = self.propose_session(command).await?;
            Ok(Session::begin(&self, (id, 0), 1, false))
        }
        .boxed()
    }

    fn resume_session(
        self: Arc<Self>,
        session: u64,
        next: u64,
    ) -> BoxFuture<'static, Result<Session, CallError>> {
        async move {
            let by = self.as_member()?;
            self.reads.catch_up(moment(DEFAULT_CALL_DEADLINE)).await.map_err(undecided_read)?;
            let found =
                self.own.state(|s| s.sessions.get(&session).map(|s| (s.nonce, s.extension.generation)));
            let (nonce, generation) =
                found.flatten().ok_or(CallError::not_executed(Reason::NoSuchSession))?;
            // The upper half tells which program outside began it, if one did: that one may take it back.
            let nonce = nonce >> 64 << 64 | u128::from(fresh_nonce()? as u64);
            let command = Command::ResumeSession { by, nonce, session, generation };
            let generation = self.propose_session(command).await?;
            Ok(Session::begin(&self, (session, generation), next, true))
        }
        .boxed()
    }

    pub(crate) async fn propose_session(&self, command: Command) -> Result<u64, CallError> {
        match self.rpc.propose(command, DEFAULT_CALL_DEADLINE).await.map_err(undecided)? {
            Response::Session(number) => Ok(number),
            Response::Refused(why) => Err(CallError::not_executed(match why {
                CommandRefused::NoSuchSession => Reason::NoSuchSession,
                CommandRefused::SessionTaken => Reason::SessionTaken,
                CommandRefused::TooManySessions => Reason::TooManySessions,
                // This peer has left, and a client can try another one.
                CommandRefused::NoSuchMember => Reason::Shutdown,
                _ => Reason::Unavailable(why.to_string()),
            })),
            _ => Err(unavailable("unexpected response type")),
        }
    }

    pub(crate) fn close_session(
        self: Arc<Self>,
        id: u64,
        generation: u64,
    ) -> BoxFuture<'static, Result<(), CallError>> {
        async move {
            let command = Command::EndSessions { sessions: [(id, generation)].collect_map() };
            match self.rpc.propose(command, DEFAULT_CALL_DEADLINE).await.map_err(undecided)? {
                Response::Refused(CommandRefused::SessionTaken) => {
                    Err(CallError::not_executed(Reason::SessionTaken))
                }
                _ => Ok(()),
            }
        }
        .boxed()
    }

    /// Brings a session's messages to its end, and then sees to it that the log and the receivers forget it.
    async fn run_session(
        &self,
        (id, generation): (u64, u64),
        mut task: SessionTask,
        may_return: &AtomicBool,
    ) {
        let changes = self.session_watchers.listen(&id);
        let end = task.run(&mut Listed { shared: self, id, generation, changes }).await;
        let may_return = may_return.load(Ordering::Acquire);
        if end.is_none() {
            self.dropped.note(id, generation, may_return, self.own.now());
        }
        self.dropped.release(id, generation);
        if end == Some(Reason::NoSuchSession) || (end.is_none() && !may_return) {
            task.say_goodbye().await;
        }
        if let Some(why) = end {
            task.refuse(why).await;
        }
    }
}

impl Session {
    fn begin(shared: &Arc<Shared>, (id, generation): (u64, u64), next: u64, is_resumed: bool) -> Self {
        shared.dropped.claim(id, generation);
        let is_known = Arc::new(AtomicBool::new(is_resumed));
        let (messages, task) =
            SessionTask::new(id, Arc::new(ReliableDelivery(Arc::downgrade(&shared.calls))), next, is_resumed);
        let (looker, may_return) = (shared.clone(), is_known.clone());
        shared.own.spawn(async move { looker.run_session((id, generation), task, &may_return).await });
        Self { id, generation, is_known, shared: shared.clone(), messages }
    }

    /// Returns the session's id, which is the same on every peer and never changes.
    pub fn id(&self) -> u64 {
        self.is_known.store(true, Ordering::Release);
        self.id
    }

    /// Returns the number of the most recently submitted message.
    pub fn newest(&self) -> u64 {
        self.messages.newest()
    }

    /// Sends a message and waits up to [`DEFAULT_CALL_DEADLINE`] (30 s) until its effect is durable.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Session::ask_within`].
    pub async fn send<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<(), CallError> {
        self.exchange(to.id(), message, false, DEFAULT_CALL_DEADLINE).await.map(drop)
    }

    /// Sends a message and returns the reply once its effect is durable. Waits up to [`DEFAULT_CALL_DEADLINE`] (30 s).
    ///
    /// # Errors
    /// Fails for the same reasons as [`Session::ask_within`].
    pub async fn ask<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<M::Reply, CallError> {
        self.ask_within(to, message, DEFAULT_CALL_DEADLINE).await
    }

    /// Sends a message and returns the reply once its effect is durable. Waits up to `deadline`.
    ///
    /// The session resends the message after any failure. The message still takes effect only once, because the
    /// receiver recognizes the duplicate and returns the stored reply.
    ///
    /// A [read-only](Message::READS) message does not wait for a checkpoint and is not numbered. It observes the
    /// effects of all messages that have already completed in this session. A message with a
    /// [deferred reply](Message::REPLIES_LATER) is not numbered either, so that it does not block later messages. It is
    /// therefore not recognized as a duplicate if a resumed session repeats it.
    ///
    /// # Errors
    /// Fails with [`Reason::NoSuchActor`] or [`Reason::Stopped`] if the receiver no longer exists, and with
    /// [`Reason::SessionTaken`] if another caller has resumed the session. Also fails if the message cannot be encoded,
    /// or with the panic message if the handler panicked too many times. If the deadline expires, the outcome is
    /// unknown, and the session keeps trying to deliver the message.
    ///
    /// In a resumed session, repeating a message that had already arrived can also fail with [`Reason::ReplyGone`] or
    /// [`Reason::OtherMessage`].
    pub async fn ask_within<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> Result<M::Reply, CallError> {
        if M::READS {
            return self.shared.calls.read::<A, M>(to, message, Mode::Ask, deadline).await;
        }
        if M::REPLIES_LATER {
            return Box::pin(self.ask_deferred(to, message, moment(deadline))).await;
        }
        let reply = self.exchange(to.id(), message, true, deadline).await?;
        decode_reply::<M>(&reply)
    }

    /// Closes the session. No more messages can be sent in it, and its receivers discard their records of it. Messages
    /// that are still in flight may or may not arrive.
    ///
    /// # Errors
    /// Fails with [`Reason::SessionTaken`] if another caller has resumed the session, which then stays open. If the
    /// cluster cannot commit the request in time, this method fails and the session closes automatically later.
    pub async fn close(self) -> Result<(), CallError> {
        let (id, generation) = (self.id, self.generation);
        self.shared.run_detached(|shared| shared.close_session(id, generation)).await
    }

    async fn ask_deferred<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        end: Instant,
    ) -> Result<M::Reply, CallError> {
        let (shared, id, generation) = (&*self.shared, self.id, self.generation);
        // The receiver does not check the session, and this peer may not know yet that it was resumed elsewhere.
        if self.is_known.load(Ordering::Acquire) {
            shared.own.in_own_time(shared.reads.catch_up(end).map(|r| r.map_err(undecided_read))).await?;
        }
        let left = end.saturating_duration_since(Instant::now());
        let ownership = Listed { shared, id, generation, changes: shared.session_watchers.listen(&id) };
        while_owned(ownership, shared.calls.ask_late::<A, M>(to, message, Mode::AskDurable, left)).await
    }

    async fn exchange<M: Message>(
        &self,
        to: &ActorId,
        message: M,
        is_ask: bool,
        deadline: Duration,
    ) -> Replied {
        let payload = encode_message(&message)?;
        // Encoded, it need not stay in memory until the answer comes.
        drop(message);
        let message = SessionMessage { to: to.clone(), name: M::NAME, payload, is_ask };
        self.shared.own.in_own_time(self.messages.send(message, moment(deadline)).boxed()).await
    }
}

/// A session of this peer's, as its directory shows it.
struct Listed<'a> {
    shared: &'a Shared,
    id: u64,
    generation: u64,
    changes: mpsc::Receiver<()>,
}

impl Ownership for Listed<'_> {
    fn generation(&self) -> Result<u64, Reason> {
        match self.shared.calls.standing(&MessageSource::Client(self.id)) {
            SenderStanding::Current(current) if current > self.generation => Err(Reason::SessionTaken),
            SenderStanding::Over => Err(Reason::NoSuchSession),
            SenderStanding::Current(_) | SenderStanding::NotYet => Ok(self.generation),
        }
    }

    async fn changed(&mut self) {
        if self.changes.recv().await.is_none() {
            std::future::pending().await
        }
    }
}
