//! What a user of the library writes: an actor, its messages, a handler for each.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::actor::codec::{CodecError, MigrateError};
use crate::actor::context::Context;
use crate::actor::later::ReplyTo;
use crate::actor::msgpack;
use crate::actor::policy::Policy;
use crate::actor::reliable::link::Undelivered;
use crate::actor::restored::Restored;
use crate::id::ActorId;
use crate::limits::DEFAULT_MAILBOX;
use crate::protocol::actor_watch::ActorChange;

/// State that has a cluster-wide name, handles one message at a time, and survives the loss of the machine that runs
/// it.
///
/// ```
/// # use standin_engine as standin;
/// use serde::{Deserialize, Serialize};
/// use standin::actor::{Actor, Context, Handler, Message};
///
/// #[derive(Serialize, Deserialize)]
/// struct Counter { n: u64 }
/// impl Actor for Counter { const KIND: &'static str = "counter"; }
///
/// #[derive(Serialize, Deserialize)]
/// struct Add(u64);
/// impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
///
/// impl Handler<Add> for Counter {
///     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
///         self.n += n;
///         self.n
///     }
/// }
/// ```
pub trait Actor: Serialize + DeserializeOwned + Send + 'static {
    /// The name of the kind, 1 to 64 bytes long. It must be the same on every peer and must never change.
    const KIND: &'static str;

    /// The version of the state's format. The default is 1. Increase it whenever a change prevents [`Actor::decode`]
    /// from reading existing checkpoints, and handle the old version in [`Actor::migrate`].
    const VERSION: u32 = 1;

    /// The highest version of the state that this program can read. The default is [`Actor::VERSION`], and a lower
    /// value has no effect. [`Actor::migrate`] receives the versions above `VERSION` too.
    ///
    /// Use it to change the format in two steps, each of which can be rolled back: first roll out a program that reads
    /// the new version but still writes the old one, and then a program that writes the new version.
    const READS_UP_TO: u32 = Self::VERSION;

    /// The capacity of the mailbox, in messages. The default is 1,024, and the maximum is
    /// [`MAX_MAILBOX`](crate::limits::MAX_MAILBOX).
    const MAILBOX: usize = DEFAULT_MAILBOX;

    /// Returns the kind's policy, which controls when checkpoints are taken and how many other peers store a copy of
    /// each.
    fn policy() -> Policy {
        Policy::default()
    }

    /// Called when the actor is created, before it handles any message.
    ///
    /// The hook takes effect exactly once, even if machines fail. The actor's first checkpoint contains the hook's
    /// changes to the state, its durable timers, its watches and the messages that it [sends](Context::send).
    /// [`Peer::create`](crate::Peer::create) returns when that checkpoint is durable, and the actor is not visible to
    /// other callers until then.
    ///
    /// If a machine fails during creation, the hook may run again on the initial state. Any other side effects, such as
    /// plain calls or file writes, are then repeated. If the hook panics, the actor is not created and `create` returns
    /// the reason.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::actor::{Actor, Context, Handler, Message};
    /// # use std::time::Duration;
    /// #[derive(Serialize, Deserialize)]
    /// struct Training { step: u64 }
    ///
    /// impl Actor for Training {
    ///     const KIND: &'static str = "training";
    ///     async fn on_created(&mut self, ctx: &mut Context<Self>) {
    ///         // A durable timer survives failures and moves.
    ///         ctx.schedule_every_durable(Duration::from_millis(10), Step).expect("it is the first timer");
    ///     }
    /// }
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct Step;
    /// impl Message for Step { const NAME: &'static str = "step"; type Reply = (); }
    ///
    /// impl Handler<Step> for Training {
    ///     async fn handle(&mut self, _: Step, _: &mut Context<Self>) {
    ///         self.step += 1;
    ///     }
    /// }
    /// ```
    fn on_created(&mut self, ctx: &mut Context<Self>) -> impl Future<Output = ()> + Send {
        ctx.core.leave_untouched();
        std::future::ready(())
    }

    /// Called when the actor is restored from a checkpoint after a failure, a panic or a move, before it handles any
    /// message. It is not called for a newly created actor. If the hook panics, it runs again when the actor restarts.
    ///
    /// Changes to the state are saved with the next checkpoint, at the latest for a durable call or a move. Sending a
    /// reliable message or calling [`Context::request_checkpoint`] triggers that checkpoint immediately.
    fn on_restored(&mut self, _what: Restored, _ctx: &mut Context<Self>) -> impl Future<Output = ()> + Send {
        _ctx.core.leave_untouched();
        std::future::ready(())
    }

    /// Called when an actor that this actor [watches](Context::watch) changes. The watch ends after
    /// [`ActorChange::Stopped`].
    fn on_change(
        &mut self,
        _of: ActorId,
        _change: ActorChange,
        _ctx: &mut Context<Self>,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Called when reliable messages from this actor could not be delivered because their receiver was stopped or never
    /// existed.
    ///
    /// The receiver may have handled a reported message before it stopped, if this actor has moved or restarted, or an
    /// acknowledgment was lost. A message is addressed to the actor that this peer knows under its name, which saves a
    /// round trip to the leader. Messages to an actor that another peer has just recreated can therefore be reported
    /// too.
    fn on_undelivered(
        &mut self,
        _what: Undelivered,
        _ctx: &mut Context<Self>,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Decodes state that was written by an older version of this kind, or by a newer one up to
    /// [`Actor::READS_UP_TO`].
    ///
    /// An actor whose state no peer can read waits, and `standin status` says why.
    ///
    /// # Errors
    /// The default implementation returns an error for every version.
    fn migrate(old_version: u32, _bytes: &[u8]) -> Result<Self, MigrateError> {
        Err(MigrateError::Unsupported { kind: Self::KIND, found: old_version, current: Self::VERSION })
    }

    /// Serializes the state. The default format is MessagePack with field names.
    ///
    /// Before a checkpoint is committed, the library verifies that [`Actor::decode`] can read it. A small state is
    /// verified every time. A large state is verified when it contains a structure that no earlier state had, and
    /// occasionally otherwise. A state that cannot be decoded is treated as an encoding error.
    ///
    /// If a state cannot be decoded, the last good checkpoint stays. serde cannot read 128-bit integers under `tag`,
    /// `untagged` or `flatten`, or lists nested more than 1,023 levels deep.
    ///
    /// A checkpoint needs memory for the serialized state, and for a second instance while it is verified. From 256
    /// KiB, checkpoints are incremental: only the changed parts are written and sent.
    ///
    /// # Errors
    /// Returns the codec's error. The actor keeps running, callers that are waiting for the checkpoint get an error,
    /// and the peer emits [`Event::CheckpointsFail`](crate::Event::CheckpointsFail).
    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        msgpack::to_vec(self)
    }

    /// Returns a cheap snapshot of the state, to be serialized in the background while the actor continues to handle
    /// messages.
    ///
    /// Implement this if encoding takes more than about 10 ms, for example by cloning an `Arc` or a persistent data
    /// structure. The snapshot must produce the bytes that [`Actor::encode`] would have returned when the snapshot was
    /// taken.
    ///
    /// The default implementation returns `None`, in which case [`Actor::encode`] is called between two messages.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// use standin::actor::{Actor, Snapshot};
    /// use std::sync::Arc;
    ///
    /// #[derive(Clone, Serialize, Deserialize)]
    /// struct Index {
    ///     // `Arc::make_mut` copies this only if it is modified while a snapshot is being serialized.
    ///     words: Arc<Vec<String>>,
    /// }
    ///
    /// impl Actor for Index {
    ///     const KIND: &'static str = "index";
    ///     fn snapshot(&self) -> Option<Snapshot> {
    ///         let now = self.clone();
    ///         Some(Box::new(move || now.encode()))
    ///     }
    /// }
    /// ```
    fn snapshot(&self) -> Option<Snapshot> {
        None
    }

    /// Deserializes state that [`Actor::encode`] wrote with the same version.
    ///
    /// # Errors
    /// Returns the codec's error if the bytes cannot be decoded.
    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        msgpack::from_slice(bytes)
    }
}

/// A closure that serializes a point-in-time copy of an actor's state in the background. See [`Actor::snapshot`].
pub type Snapshot = Box<dyn FnOnce() -> Result<Vec<u8>, CodecError> + Send>;

/// A message that can be sent to an actor, together with the type of its reply.
///
/// A message to an actor on the same peer is passed by value. A message to another peer is encoded as MessagePack.
pub trait Message: Serialize + DeserializeOwned + Send + 'static {
    /// The name of the message, 1 to 128 bytes long. It must be unique within each kind that handles the message, and
    /// the same on every peer.
    const NAME: &'static str;

    /// The type that the handler returns.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Whether the message is read-only, and therefore safe to execute twice. The default is `false`.
    ///
    /// For a read-only message, implement [`Handler::read`] instead of [`Handler::handle`]. If the actor's host dies,
    /// loses its lease or restarts during the call, the library retries automatically until the caller's deadline.
    ///
    /// The reply does not wait for a checkpoint, even where other replies do (with
    /// [`Outbox::Held`](super::Outbox::Held) or in a [session](crate::Session)). A read can therefore return state that
    /// a failure later rolls back. Use [`Peer::ask_durable`](crate::Peer::ask_durable) to read only durable state; it
    /// waits for a checkpoint if the actor has unsaved changes.
    const READS: bool = false;

    /// Whether the reply is deferred, which means that it may be sent after the handler has returned. The default is
    /// `false`. For such a message, implement [`Handler::handle_later`] instead of [`Handler::handle`].
    const REPLIES_LATER: bool = false;
}

/// Defines how an actor handles one message type. Implement the method as an `async fn`.
///
/// A handler has exclusive access to the state until it returns. It is not polled while the peer holds no lease, so it
/// never runs on a peer that the cluster considers dead. This protection does not extend to tasks that the handler
/// starts with `tokio::spawn`.
///
/// A task that calls an actor on the same runtime may run the handler inline, within its own poll. This happens only if
/// each of the last [`QUICK_TURNS`](crate::limits::QUICK_TURNS) handlers took at most
/// [`QUICK_TURN`](crate::limits::QUICK_TURN). The handler then sees the caller's task-locals, tracing span and
/// `tokio::task::id`.
pub trait Handler<M: Message>: Actor {
    /// Handles one message. Implement [`Handler::read`] instead if the message is [read-only](Message::READS), or
    /// [`Handler::handle_later`] if its reply is [deferred](Message::REPLIES_LATER).
    ///
    /// If the handler panics, the caller gets an error and the actor restarts from its last checkpoint. This also rolls
    /// back other callers' plain messages since that checkpoint, even if they were answered. The actor's
    /// [`CheckpointPolicy`](super::CheckpointPolicy) limits how many messages can be lost in this way.
    fn handle(&mut self, message: M, ctx: &mut Context<Self>) -> impl Future<Output = M::Reply> + Send {
        const { assert!(M::READS || M::REPLIES_LATER, "implement `handle` for this message, or set `READS`") };
        self.read(message, ctx)
    }

    /// Handles a [read-only](Message::READS) message. The handler cannot change the state, so it triggers no
    /// checkpoint. If it panics, the caller gets an error, nothing is rolled back, and the actor keeps running.
    ///
    /// To implement this as an `async fn`, the actor must be `Sync`, so it cannot contain types such as `Cell`.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::actor::{Actor, Context, Handler, Message};
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Counter { n: u64 }
    /// # impl Actor for Counter { const KIND: &'static str = "counter"; }
    /// #[derive(Serialize, Deserialize)]
    /// struct Get;
    /// impl Message for Get {
    ///     const NAME: &'static str = "get";
    ///     type Reply = u64;
    ///     const READS: bool = true;
    /// }
    ///
    /// impl Handler<Get> for Counter {
    ///     async fn read(&self, _: Get, _: &Context<Self>) -> u64 {
    ///         self.n
    ///     }
    /// }
    /// ```
    fn read(&self, _message: M, _ctx: &Context<Self>) -> impl Future<Output = M::Reply> + Send {
        const { assert!(!M::READS, "this message sets `READS`: implement `read` for it") };
        // Whoever handles messages asks for this only if they read.
        std::future::pending()
    }

    /// Handles a message whose reply is [deferred](Message::REPLIES_LATER), such as a request that waits for work, for
    /// other callers or for an update. The actor replies with [`Context::reply`], either in this handler or in a later
    /// one. Until then, it can store `caller` in its state.
    ///
    /// The call survives the loss of the actor's host: the library retries it until the caller's deadline, and the
    /// message is not handled a second time. If the reply was lost and the actor has since evicted it, the call fails
    /// with [`Reason::ReplyGone`](crate::Reason::ReplyGone).
    ///
    /// An actor can have up to [`MAX_LATE_CALLERS`](crate::limits::MAX_LATE_CALLERS) (4,096) replies outstanding.
    /// Further calls wait for capacity, and fail with [`Reason::Full`](crate::Reason::Full) if none becomes available
    /// in time.
    ///
    /// - Checkpoints store each caller's remaining time, so deadlines survive restores and moves. Waiting callers do
    ///   not block other calls to the actor or to its peer.
    /// - If a rollback undid the call, its retry is handled as a new message. If the actor has evicted the reply to a
    ///   later call, it cannot detect the rollback, and the retry may fail with `ReplyGone`.
    /// - To answer retries, the actor keeps each reply until the caller's deadline, up to 1,024 replies and 1 MiB in
    ///   total.
    /// - If the actor stops, waiting callers get `Stopped`, even while its reliable messages are still being delivered.
    ///   If it calls `ctx.stop()` while it has replies that it could not send, it waits up to two seconds for those
    ///   callers to retry.
    /// - If the actor is stopped and recreated under the same name, the new actor does not handle the retry of a call
    ///   that the old one may have handled. A client's call then fails with `Stopped` and an unknown outcome. A peer's
    ///   retry never creates an actor on call.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::actor::{Actor, Context, Handler, Message, ReplyTo};
    /// #[derive(Serialize, Deserialize)]
    /// struct Jobs { open: Vec<u64>, idle: Vec<ReplyTo<u64>> }
    /// impl Actor for Jobs { const KIND: &'static str = "jobs"; }
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct Next;
    /// impl Message for Next {
    ///     const NAME: &'static str = "next";
    ///     type Reply = u64;
    ///     const REPLIES_LATER: bool = true;
    /// }
    ///
    /// impl Handler<Next> for Jobs {
    ///     async fn handle_later(&mut self, _: Next, caller: ReplyTo<u64>, ctx: &mut Context<Self>) {
    ///         match self.open.pop() {
    ///             None => self.idle.push(caller),
    ///             // If the caller is no longer waiting, put the job back.
    ///             Some(job) => self.open.extend(ctx.reply(&caller, job).err()),
    ///         }
    ///     }
    /// }
    /// ```
    fn handle_later(
        &mut self,
        _message: M,
        _caller: ReplyTo<M::Reply>,
        _ctx: &mut Context<Self>,
    ) -> impl Future<Output = ()> + Send {
        const { assert!(!M::REPLIES_LATER, "this message sets `REPLIES_LATER`: implement `handle_later` for it") };
        std::future::ready(())
    }
}
