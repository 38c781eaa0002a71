//! Access to a cluster from a program that is not a member, such as a web server, a script or a notebook.
//!
//! A [`Client`] needs only a certificate with a [role](crate::identity::Role) and the address of a peer's client port
//! (see [`Builder::clients`](crate::Builder::clients)). It has no data directory and does not join the cluster.
//!
//! Depending on its role, a client can:
//!
//! - call actors, either directly or through a session, whose messages take effect exactly once;
//! - create, list, watch, move and stop actors;
//! - read the cluster's status and events;
//! - drain and forget nodes, finalize upgrades, take savepoints, and cancel jobs.

mod call;
mod directory;
pub(crate) mod farewell;
#[cfg(test)]
pub(crate) mod golden;
mod handle;
#[cfg(feature = "json")]
mod json;
mod lifecycle;
mod peers;
pub(crate) mod protocol;
mod questions;
mod recreation;
mod renewal;
mod session;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime;
use tokio::time::{Instant, sleep};

use crate::actor::{ActorRef, Handler, Message, Mode, decode_reply};
use crate::client::call::{ClientCore, Outgoing};
use crate::client::peers::Peers;
use crate::client::questions::LastHeard;
use crate::clock::moment;
use crate::error::CallError;
use crate::id::ActorId;
use crate::identity::{Identity, IdentityError};
use crate::limits::{
    CLIENT_ANSWER_DEADLINE, CLIENT_CONNECT_DEADLINE, CLIENT_IDLE_TIMEOUT, CLIENT_NEXT_PEER,
    DEFAULT_CALL_DEADLINE,
};
use crate::task::Spawner;
use crate::transport::{
    FramedStream, Hello, Lane, Network, Port, Refusal, Remote, Reply, Transport, TransportConfig,
};
use crate::util::lock::lock;

pub use crate::actor::ask_all::{Answers, AskAll};
pub use directory::Watcher;
pub use handle::{Handle, NamedActor};
pub use session::Session;

/// The reason why a client could not connect.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The certificate or the contacts are invalid, or the program cannot open a socket. The text explains how to fix
    /// the problem.
    #[error("{0}")]
    Config(String),
    /// No peer answered within [`CLIENT_CONNECT_DEADLINE`].
    #[error("no peer answers: {0}")]
    NoPeer(String),
}

/// A connection to a cluster from a program that is not a member. Clones share the same client.
///
/// The client connects to any peer that accepts clients, and to the peers that host the actors it calls. If a peer
/// becomes unavailable, the client fails over to another one. Until a call's deadline, it retries the call if the
/// message was definitely not executed, is read-only ([`Message::READS`]), or is deduplicated by the actor
/// ([`Message::REPLIES_LATER`]).
///
/// A call to an actor whose host the client cannot reach goes through another peer.
///
/// # Limits
///
/// | resource | limit |
/// |---|---|
/// | calls in flight from one client | 256; further calls wait in the client |
/// | replies that one client has not read | 4 MiB |
/// | clients of one peer | 4,096, of which 3,072 may share a certificate name |
/// | calls in flight from all clients of one peer | 16,384, or 64 MiB including their replies |
/// | deferred and JSON calls, counted separately | 4,096 from one client; 16,384 or 64 MiB from all clients of a peer |
/// | session messages in flight from one client | 128 batches; further messages wait in the client |
/// | a session whose client has stopped sending keepalives | expires after one hour |
/// | an actor's mailbox | clients can fill 75%; the rest is reserved for messages from within the cluster |
///
/// In total, clients can use one thread of a peer and about 200 MiB of its memory, and another 128 MiB for calls that
/// wait for deferred replies.
#[derive(Clone)]
pub struct Client {
    caller: Arc<ClientCore>,
    identity: Arc<Mutex<Identity>>,
    heard: Arc<LastHeard>,
}

/// A call that is ready to be sent.
struct Ready<'a> {
    client: &'a Client,
    call: Outgoing<'a>,
    end: Instant,
}

impl Ready<'_> {
    async fn reply<M: Message>(self) -> Result<M::Reply, CallError> {
        decode_reply::<M>(&self.sent().await?)
    }

    async fn taken(self) -> Result<(), CallError> {
        self.sent().await.map(drop)
    }

    fn sent(self) -> impl Future<Output = Result<Bytes, CallError>> {
        self.client.caller.ask(self.call, self.end)
    }
}

impl Client {
    /// Connects to a cluster. `contacts` are the `HOST:PORT` addresses of peers' client ports. One reachable contact is
    /// enough, because the client discovers other peers through it. Host names are resolved again whenever no known
    /// peer responds.
    ///
    /// This function must be called on a Tokio runtime. The client runs its background tasks on that runtime.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if the configuration is invalid or no peer responds within 10 seconds.
    pub async fn connect<C: ToString>(
        identity: Identity,
        contacts: impl IntoIterator<Item = C>,
    ) -> Result<Self, ConnectError> {
        let contacts = contacts.into_iter().map(|contact| contact.to_string()).collect();
        Self::connect_through(None, identity, contacts).await
    }

    /// [`Client::connect`] through a network of another make.
    pub(crate) async fn connect_through(
        network: Option<Network>,
        identity: Identity,
        contacts: Vec<String>,
    ) -> Result<Self, ConnectError> {
        let config = |why: String| ConnectError::Config(why);
        let runtime = runtime::Handle::try_current().map_err(|_| {
            config("a client must connect inside a tokio runtime, such as that of `#[tokio::main]`".into())
        })?;
        if contacts.is_empty() {
            return Err(config("no contacts: specify the HOST:PORT on which a peer accepts clients".into()));
        }
        identity.check_usable().map_err(|e| config(e.to_string()))?;
        let (transport, handler) = open(network, &identity).map_err(config)?;
        let peers = Peers::new(transport, Spawner::on(runtime), contacts);
        handler.0.get_or_init(|| Arc::downgrade(&peers));
        let end = moment(CLIENT_CONNECT_DEADLINE);
        while let Err(why) = peers.find(end).await {
            // Peers may be about to start, or have many others to let in.
            if Instant::now() + CLIENT_NEXT_PEER >= end {
                return Err(ConnectError::NoPeer(why));
            }
            sleep(CLIENT_NEXT_PEER).await;
        }
        let is_from_token = identity.is_from_token();
        let identity = Arc::new(Mutex::new(identity));
        let client = Self { caller: Arc::new(ClientCore::new(peers)), identity, heard: Arc::default() };
        if is_from_token {
            client.start_renewal();
        }
        Ok(client)
    }

    /// Replaces the client's certificate and trusted CAs. Calls that are in flight are not interrupted.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if the new certificate has a different name, cluster or role, or fails verification
    /// against its own CAs, for example because it has expired. The client then keeps its current identity.
    pub fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        let mut current = lock(&self.identity);
        identity.check_successor_of(&current)?;
        let taken = self.caller.peers.transport.set_identity(&identity);
        taken.map_err(|e| IdentityError::Unverified(e.to_string()))?;
        if identity.is_from_token() && !current.is_from_token() {
            self.start_renewal();
        }
        *current = identity;
        Ok(())
    }

    /// Sends a message and waits up to [`DEFAULT_CALL_DEADLINE`] for the reply.
    ///
    /// While the actor's home node is unavailable, the message waits at a peer.
    ///
    /// # Errors
    /// Returns a [`CallError`], which states whether the handler ran.
    pub async fn ask<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<M::Reply, CallError> {
        self.send(to.id(), &message, Mode::Ask, DEFAULT_CALL_DEADLINE)?.reply::<M>().await
    }

    /// Like [`Client::ask`], but waits up to `deadline`.
    ///
    /// # Errors
    /// Returns a [`CallError`], which states whether the handler ran.
    pub async fn ask_within<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> Result<M::Reply, CallError> {
        self.send(to.id(), &message, Mode::Ask, deadline)?.reply::<M>().await
    }

    /// Like [`Client::ask_within`], but the reply is held until a checkpoint that contains the message's effect is
    /// durable. No failure can then roll back the state that the reply reflects.
    ///
    /// # Errors
    /// Returns a [`CallError`], which states whether the handler ran.
    pub async fn ask_durable<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> Result<M::Reply, CallError> {
        self.send(to.id(), &message, Mode::AskDurable, deadline)?.reply::<M>().await
    }

    /// Puts a message into the actor's mailbox without waiting for it to be handled. If the mailbox is full or the
    /// actor's home node is unavailable, this method waits up to [`DEFAULT_CALL_DEADLINE`].
    ///
    /// # Errors
    /// Returns a [`CallError`], which states whether the message may have reached the mailbox.
    pub async fn tell<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
    ) -> Result<(), CallError> {
        self.send(to.id(), &message, Mode::Tell, DEFAULT_CALL_DEADLINE)?.taken().await
    }

    /// Like [`Client::tell`], but waits for at most `deadline`.
    ///
    /// # Errors
    /// Returns a [`CallError`], which states whether the message may have reached the mailbox.
    pub async fn tell_within<A: Handler<M>, M: Message>(
        &self,
        to: &ActorRef<A>,
        message: M,
        deadline: Duration,
    ) -> Result<(), CallError> {
        self.send(to.id(), &message, Mode::Tell, deadline)?.taken().await
    }

    #[cfg(feature = "testing")]
    pub(crate) fn kill(&self) {
        self.caller.peers.transport.kill();
    }

    fn send<'a, M: Message>(
        &'a self,
        to: &'a ActorId,
        message: &M,
        mode: Mode,
        deadline: Duration,
    ) -> Result<Ready<'a>, CallError> {
        let call = Outgoing::call(&self.caller, to, message, mode)?;
        Ok(Ready { client: self, call, end: moment(deadline) })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let identity = lock(&self.identity);
        write!(f, "Client({} {})", identity.role().label(), identity.node_id())
    }
}

/// A socket to dial from, for both families if the machine has them.
fn open(network: Option<Network>, identity: &Identity) -> Result<(Transport, Arc<ClientHandler>), String> {
    let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    let network = match network {
        Some(network) => network,
        None => Network::udp(any)
            .or_else(|_| Network::udp((Ipv4Addr::UNSPECIFIED, 0).into()))
            .map_err(|e| format!("cannot open a socket: {e}"))?,
    };
    let mut config = TransportConfig::lan(identity.clone(), any);
    config.port = Port::Outside;
    config.network = Some(network);
    // Peers may be far away, or have many to let in: who gives up and comes again makes that worse.
    config.dial_timeout = CLIENT_ANSWER_DEADLINE;
    (config.idle_timeout, config.keep_alive) = (CLIENT_IDLE_TIMEOUT, Duration::from_secs(1));
    let handler = Arc::new(ClientHandler::default());
    let transport = Transport::bind(config, handler.clone()).map_err(|e| e.to_string())?;
    Ok((transport, handler))
}

/// The client, as its transport knows it. Nobody comes there.
#[derive(Default)]
struct ClientHandler(OnceLock<Weak<Peers>>);

impl crate::transport::RequestHandler for ClientHandler {
    fn on_hello(&self, _: &Hello) -> Result<(), Refusal> {
        Err(Refusal::Overloaded)
    }

    fn on_request(&self, _: &Arc<Remote>, _: Lane, _: Bytes, reply: Reply) {
        reply.refuse(&Refusal::Malformed);
    }

    fn on_stream(&self, _: &Arc<Remote>, _: Bytes, _: FramedStream) {}

    fn on_farewell(&self, farewell: &[u8]) {
        if let Some(peers) = self.0.get().and_then(Weak::upgrade) {
            peers.hear_farewell(farewell::read(farewell));
        }
    }

    fn has_ended(&self, at: SocketAddr) -> BoxFuture<'static, bool> {
        let peers = self.0.get().and_then(Weak::upgrade);
        async move {
            match peers {
                Some(peers) => peers.has_ended(at).await,
                None => true,
            }
        }
        .boxed()
    }
}
