//! The transport as its owner sees it, and what its parts share.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::canary::{Mistake, made};
use crate::clock::moment;
use crate::id::{ClusterId, Incarnation, NodeId, RaftId};
use crate::identity::{CertificateName, Identity};
use crate::limits::{MAX_FRAME_BYTES, MAX_PACKET_BYTES, MAX_STREAM_HEADER_BYTES, SHUTDOWN_LINGER};
use crate::task::Spawner;
use crate::transport::accept::{self, Accepted};
use crate::transport::config::TransportConfig;
use crate::transport::congestion;
use crate::transport::counters::{Counters, CountersSnapshot, bump};
use crate::transport::credentials::Credentials;
use crate::transport::deferred::RequestGuard;
use crate::transport::dial_budget::DialBudget;
use crate::transport::dialed_connection::DialedSession;
use crate::transport::frame::{self, Batch, FrameReader};
use crate::transport::lane::MAX_BODY_BYTES;
use crate::transport::link::{LinkJob, LinkKey, PeerLink};
use crate::transport::links::{Links, Newest};
use crate::transport::log_limit::LogLimit;
use crate::transport::port::Port;
use crate::transport::request::{Dest, QueuedRequest, RequestError, RequestHandler, Waiting};
use crate::transport::socket::{ConnectionIds, Network, ResetKey, WatchedSocket, may_lead};
use crate::transport::stream::FramedStream;
use crate::transport::tls;
#[cfg(unix)]
use crate::transport::udp::Udp;
use crate::transport::wire::{CLOSE_DONE, CLOSE_REFUSED, Hello, Lane, Refusal, TAG_BULK, encode_refusal};
use crate::util::lock::lock;

/// What one says that ends and has nothing else to say.
pub(super) const SHUT_DOWN: &[u8] = b"shut down";

/// Why a transport could not be made.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The address could not be bound.
    #[error("cannot listen on {addr}: {cause}")]
    Listen {
        /// Which address.
        addr: SocketAddr,
        /// What the system said.
        cause: std::io::Error,
    },
    /// `0.0.0.0` or `[::]` is no address that others can dial.
    #[error("{0} provides no address that others can reach; set the address to advertise")]
    Unreachable(SocketAddr),
    /// The identity cannot be used, or a setting is out of range.
    #[error("invalid identity or settings: {0}")]
    Identity(String),
    /// It was not called on a tokio runtime.
    #[error("a transport must be created inside a tokio runtime")]
    NoRuntime,
}

/// One peer's way to all others. Cloning is cheap; when the last clone is dropped, its connections close.
#[derive(Clone)]
pub struct Transport {
    owner: Arc<Owner>,
}

struct Owner {
    shared: Arc<EndpointState>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.close(SHUT_DOWN);
    }
}

/// A destination that was looked up. See [`Transport::way`].
#[derive(Clone)]
pub struct Way {
    to: Dest,
    link: Weak<PeerLink>,
    /// Keeps a link that is nobody else's.
    _separate: Option<Arc<PeerLink>>,
}

impl Way {
    pub(crate) fn dest(&self) -> &Dest {
        &self.to
    }

    /// Whether there is a connection that a request would use.
    pub(crate) fn is_connected(&self) -> bool {
        self.link.upgrade().is_some_and(|link| link.session().is_some())
    }
}

/// What the parts of one transport have in common.
pub(super) struct EndpointState {
    pub(super) endpoint: quinn::Endpoint,
    pub(super) handler: Arc<dyn RequestHandler>,
    pub(super) runtime: Spawner,
    pub(super) port: Port,
    /// Bytes of replies that clients have not taken yet.
    pub(super) unread: Arc<AtomicUsize>,
    /// What frames of clients may take that have not come whole yet. None among peers.
    pub(super) long_frames: Option<Arc<Semaphore>>,
    pub(super) counters: Arc<Counters>,
    pub(super) links: Links,
    pub(super) accepted: Accepted,
    pub(super) newest: Newest,
    pub(super) credentials: Credentials,
    pub(super) dial_budget: DialBudget,
    pub(super) dial_timeout: Duration,
    pub(super) idle_timeout: Duration,
    pub(super) first_backoff: Duration,
    pub(super) longest_backoff: Duration,
    hello: Mutex<(Hello, u64)>,
    complaints: LogLimit,
    closed: AtomicBool,
    #[cfg(unix)]
    pub(super) udp: Option<Arc<Udp>>,
    pub(super) socket: Arc<WatchedSocket>,
}

impl EndpointState {
    /// What this peer says about itself, and which version of it this is.
    pub(super) fn hello(&self) -> (Hello, u64) {
        lock(&self.hello).clone()
    }

    pub(super) fn hello_version(&self) -> u64 {
        lock(&self.hello).1
    }

    /// Whether a hello is what the certificate says, and of this cluster.
    pub(super) fn check_name(&self, name: Option<&CertificateName>, hello: &Hello) -> Result<(), Refusal> {
        let (own, _) = self.hello();
        let name = name.ok_or(Refusal::WrongNode)?;
        let is_other_version = self.port == Port::Peers && hello.version != own.version;
        if is_other_version && !made(Mistake::OtherVersionAccepted) {
            return Err(Refusal::Version);
        }
        if name.cluster() != own.cluster || hello.cluster != own.cluster {
            return Err(Refusal::WrongCluster);
        }
        if own.cluster_id.zip(hello.cluster_id).is_some_and(|(own, other)| own != other) {
            return Err(Refusal::WrongCluster);
        }
        if !self.port.admits(name, &hello.node_id) {
            return Err(Refusal::WrongNode);
        }
        Ok(())
    }

    /// Closes a connection and says why.
    pub(super) fn refuse(&self, connection: &quinn::Connection, refusal: &Refusal) {
        self.counters.refused(refusal);
        congestion::close(connection, CLOSE_REFUSED, &encode_refusal(refusal));
    }

    /// Ends a connection whose other end is not trusted any more. It hears why when it dials again.
    pub(super) fn dismiss(&self, connection: &quinn::Connection) {
        bump(&self.counters.strangers);
        congestion::close(connection, CLOSE_DONE, &[]);
    }

    pub(super) fn complain_of(&self, connection: &quinn::Connection, why: &str) {
        self.complain(connection.remote_address(), why);
    }

    /// Says once in a while that somebody was turned away.
    pub(super) fn complain(&self, from: SocketAddr, why: &str) {
        if let Some(kept_back) = self.complaints.pass() {
            crate::warn!(
                %from, kept_back,
                advice = "if the address is yours, check its certificate, its standin release, and whether \
                 it is in a second cluster by accident; otherwise block it",
                "rejected a connection: {why}"
            );
        }
    }

    fn submit(self: &Arc<Self>, link: impl FnOnce() -> Option<Arc<PeerLink>>, job: LinkJob) {
        if self.is_closed() {
            return job.fail(RequestError::NotSent("this transport is shut down".into()));
        }
        match link() {
            Some(link) => link.submit(self, job),
            None => job.fail(RequestError::NotSent("too many links are in use".into())),
        }
    }

    /// Whether nothing new is sent or accepted.
    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(super) fn close(&self, farewell: &[u8]) {
        self.closed.store(true, Ordering::Release);
        self.accepted.connections().iter().for_each(congestion::make_room);
        let sessions = self.links.all().into_iter().filter_map(|link| link.session());
        sessions.for_each(|session| congestion::make_room(&session.connection));
        self.endpoint.close(CLOSE_DONE.into(), farewell);
    }
}

impl Transport {
    /// Binds the address and begins to accept. All tasks run on the tokio runtime that this is called on.
    ///
    /// # Errors
    /// [`TransportError`]; nothing is left running then.
    pub fn bind(
        mut config: TransportConfig,
        handler: Arc<dyn RequestHandler>,
    ) -> Result<Self, TransportError> {
        let runtime = tokio::runtime::Handle::try_current().map_err(|_| TransportError::NoRuntime)?;
        let unbound = |cause| TransportError::Listen { addr: config.listen, cause };
        let network = match config.network.take() {
            Some(network) => network,
            None => Network::udp(config.listen).map_err(unbound)?,
        };
        let local = network.socket.local_addr().map_err(unbound)?;
        let advertised = config.advertise.unwrap_or(local);
        if advertised.ip().is_unspecified() && config.port == Port::Peers {
            return Err(TransportError::Unreachable(advertised));
        }
        let counters = Arc::<Counters>::default();
        let socket = Arc::new(WatchedSocket {
            inner: network.socket.clone(),
            counters: counters.clone(),
            is_vacated: AtomicBool::new(false),
            #[cfg(any(test, feature = "testing"))]
            faults: crate::transport::faults::Faults {
                local,
                table: config.faults.take(),
                mute: AtomicBool::new(false),
            },
        });
        let (credentials, accepting) = Credentials::new(&config, &network)?;
        let endpoint = endpoint(&config, &network, socket.clone(), (local, accepting))?;
        let shared = Arc::new(EndpointState {
            endpoint,
            handler,
            runtime: Spawner::on(runtime),
            port: config.port,
            unread: Arc::default(),
            long_frames: (config.port == Port::Clients).then(frame::room_for_long_frames),
            counters,
            links: Links::default(),
            accepted: Accepted::default(),
            newest: Newest::default(),
            credentials,
            dial_budget: DialBudget::new(config.port),
            dial_timeout: config.dial_timeout,
            idle_timeout: config.idle_timeout,
            first_backoff: config.first_backoff,
            longest_backoff: config.longest_backoff,
            hello: Mutex::new((first_hello(&config, advertised), 0)),
            complaints: LogLimit::default(),
            closed: AtomicBool::new(false),
            #[cfg(unix)]
            udp: network.udp,
            socket,
        });
        shared.runtime.spawn(accept::run(shared.clone()));
        Ok(Self { owner: Arc::new(Owner { shared }) })
    }

    pub(super) fn shared(&self) -> &Arc<EndpointState> {
        &self.owner.shared
    }

    /// The address that others are told: the one that is bound, unless another is advertised.
    pub fn advertised_addr(&self) -> SocketAddr {
        lock(&self.shared().hello).0.listen
    }

    /// Whether its packets can get to an address, as far as its own can tell.
    pub(crate) fn may_reach(&self, to: SocketAddr) -> bool {
        self.shared().endpoint.local_addr().map_or(true, |own| may_lead(own.ip(), to.ip()))
    }

    /// What this peer says about itself to whom it meets from now on. Connections that it dialed under its earlier name
    /// take no new requests, and close when what is under way on them has ended.
    pub fn set_hello(
        &self,
        incarnation: Option<Incarnation>,
        raft_id: Option<RaftId>,
        cluster_id: Option<ClusterId>,
    ) {
        {
            let (hello, version) = &mut *lock(&self.shared().hello);
            (hello.incarnation, hello.raft_id, hello.cluster_id) = (incarnation, raft_id, cluster_id);
            *version += 1;
        }
        for link in self.shared().links.all() {
            drop(link.retire_session());
        }
    }

    /// Proves itself with another certificate from now on, and judges others by the authorities that come with it. It
    /// is to name this very node.
    ///
    /// Connections that this transport dialed before take no new requests, and close when what is under way on them has
    /// ended. Those that others dialed stay, unless the other end would not be accepted any more.
    ///
    /// # Errors
    /// [`TransportError::Identity`] if it cannot be used; nothing has changed then.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), TransportError> {
        let shared = self.shared();
        shared.credentials.replace(identity, |server| {
            // Nobody comes to a program that only dials.
            if shared.port != Port::Outside {
                shared.endpoint.set_server_config(Some(server));
            }
        })?;
        let dialed = shared.links.all().into_iter().filter_map(|link| link.session());
        let all = shared.accepted.connections().into_iter().chain(dialed.map(|s| s.connection.clone()));
        all.filter(|connection| !shared.credentials.accept_still(connection))
            .for_each(|connection| shared.dismiss(&connection));
        // Who is dialing meanwhile does it once more.
        lock(&shared.hello).1 += 1;
        shared.links.all().iter().for_each(|link| drop(link.retire_session()));
        Ok(())
    }

    /// Until when the certificate is valid that a node showed last, in seconds since 1970. None if this transport has
    /// not met it.
    pub fn certificate_end(&self, node: &NodeId) -> Option<u64> {
        self.shared().credentials.end_of(node)
    }

    /// Queues a request in this very call, so that one caller's requests to one peer and lane keep their order. It is
    /// not sent any more after the deadline (a day at most). Dropping what is returned does not withdraw the request.
    pub fn queue(&self, to: &Dest, lane: Lane, body: Vec<u8>, deadline: Duration) -> Waiting {
        let link = || self.shared().links.to(to);
        self.queue_on_link(link, to.incarnation, (lane, body, None), moment(deadline))
    }

    /// Looks up what [`Transport::queue_on`] then need not look up for each request.
    pub fn way(&self, to: Dest) -> Way {
        let link = self.shared().links.to(&to).map_or_else(Weak::new, |link| Arc::downgrade(&link));
        Way { to, link, _separate: None }
    }

    /// A way that has a connection of its own, for who doubts the one that there is.
    pub(crate) fn separate_way(&self, to: Dest) -> Way {
        let link = Arc::new(PeerLink::new(LinkKey::of(&to)));
        Way { to, link: Arc::downgrade(&link), _separate: Some(link) }
    }

    /// [`Transport::queue`] to where that way leads, for a deadline that is a moment.
    pub fn queue_on(&self, way: &Way, lane: Lane, body: Vec<u8>, until: Instant) -> Waiting {
        self.queue_call(way, (lane, body, None), until)
    }

    /// [`Transport::queue_on`]. With a guard, the request is deferred: it occupies no regular slot while it waits for
    /// its reply. The guard is dropped when the request is sent or fails.
    pub(crate) fn queue_call(
        &self,
        way: &Way,
        request: (Lane, Vec<u8>, Option<RequestGuard>),
        until: Instant,
    ) -> Waiting {
        // A link that nobody used for long may be gone.
        let link = || way.link.upgrade().or_else(|| self.shared().links.to(&way.to));
        self.queue_on_link(link, way.to.incarnation, request, until)
    }

    fn queue_on_link(
        &self,
        link: impl FnOnce() -> Option<Arc<PeerLink>>,
        expects: Option<Incarnation>,
        (lane, body, deferred): (Lane, Vec<u8>, Option<RequestGuard>),
        until: Instant,
    ) -> Waiting {
        let too_large = body.len() > MAX_BODY_BYTES;
        let (mut item, waiting) = QueuedRequest::new(body, expects, until);
        item.ticket.deferred = deferred;
        if too_large {
            item.fail(RequestError::TooLarge);
        } else {
            self.shared().submit(link, LinkJob::Request(lane, item));
        }
        waiting
    }

    /// [`Transport::queue`], and the reply, within the deadline.
    pub fn request(
        &self,
        to: &Dest,
        lane: Lane,
        body: Vec<u8>,
        deadline: Duration,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        self.queue(to, lane, body, deadline).in_time()
    }

    /// Opens a bulk stream, whose header the other end's handler gets with it.
    ///
    /// # Errors
    /// [`RequestError`]; the other end's handler has not seen the stream unless it is `Unknown` or says `sent`.
    pub async fn open_stream(
        &self,
        to: &Dest,
        header: Vec<u8>,
        deadline: Duration,
    ) -> Result<FramedStream, RequestError> {
        self.open_stream_beside(Lane::Heavy, to, header, deadline).await
    }

    /// Opens a bulk stream whose packets have the priority of a lane.
    ///
    /// # Errors
    /// Those of [`Transport::open_stream`].
    pub async fn open_stream_beside(
        &self,
        lane: Lane,
        to: &Dest,
        header: Vec<u8>,
        deadline: Duration,
    ) -> Result<FramedStream, RequestError> {
        if header.len() > MAX_STREAM_HEADER_BYTES {
            return Err(RequestError::TooLarge);
        }
        let until = moment(deadline);
        let (sender, session) = oneshot::channel();
        self.shared().submit(|| self.shared().links.to(to), LinkJob::Stream(to.incarnation, sender));
        let late = |sent| move |_| RequestError::Deadline { sent };
        let session = timeout_at(until, session).await.map_err(late(false))?;
        let session = session.map_err(|_| RequestError::NotSent("the connection is closed".into()))??;
        let opened = timeout_at(until, session.connection.open_bi()).await.map_err(late(false))?;
        let stream = opened.map_err(|e| RequestError::NotSent(e.to_string()))?;
        let _ = stream.0.set_priority(lane.priority());
        timeout_at(until, open(&session, stream, header)).await.map_err(late(true))?
    }

    /// Whether there is a connection to this destination that a request would use.
    pub fn is_connected(&self, to: &Dest) -> bool {
        self.shared().links.get(to).is_some_and(|link| link.session().is_some())
    }

    /// Why the last dial to this destination failed. None if it succeeded, or there was none.
    pub(crate) fn dial_error(&self, to: &Dest) -> Option<RequestError> {
        self.shared().links.get(to)?.dial_error()
    }

    /// Closes every connection, in both directions, of lives of `node` before `newest`, which are told that they are
    /// retired, and accepts and uses none of them again.
    pub fn close_older(&self, node: &NodeId, newest: Incarnation) {
        let shared = self.shared();
        // Before the connections are looked at: one that is made meanwhile finds it.
        shared.newest.raise(node, newest);
        let is_older = |hello: &Hello| shared.newest.retired(&hello.node_id, hello.incarnation);
        let accepted = shared.accepted.of(node).into_iter();
        let accepted =
            accepted.filter_map(|(connection, remote)| Some((connection, is_older(&remote.hello)?)));
        let sessions = shared.links.all().into_iter().filter_map(|link| {
            let session = link.session().filter(|session| session.remote.node_id == *node)?;
            let by = is_older(&session.remote)?;
            link.forget(&session);
            Some((session.connection.clone(), by))
        });
        for (connection, by) in accepted.chain(sessions) {
            bump(&shared.counters.closed_older);
            shared.refuse(&connection, &Refusal::Retired { by });
        }
    }

    /// The processes that have a place in the cluster and whose connections are accepted.
    #[cfg(feature = "testing")]
    pub fn visitors(&self) -> Vec<(NodeId, Incarnation)> {
        self.visitors_that(|_, _| true)
    }

    /// Some of them: names are copied of those only.
    #[cfg(feature = "testing")]
    pub(crate) fn visitors_that(
        &self,
        are: impl Fn(&NodeId, Incarnation) -> bool,
    ) -> Vec<(NodeId, Incarnation)> {
        self.shared().accepted.those(are)
    }

    /// The nodes with which a hello was exchanged, whichever side dialed.
    #[cfg(feature = "testing")]
    pub fn company(&self) -> std::collections::BTreeSet<NodeId> {
        let links = self.shared().links.all();
        let dialed = links.iter().filter_map(|link| Some(link.session()?.remote.node_id.clone()));
        self.shared().accepted.nodes().into_iter().chain(dialed).collect()
    }

    /// Connections that others have dialed and that are open.
    pub(crate) fn accepted(&self) -> usize {
        self.shared().accepted.connections().len()
    }

    /// Bytes of replies that clients have not taken yet, all together.
    pub(crate) fn unread(&self) -> usize {
        self.shared().unread.load(Ordering::Relaxed)
    }

    /// How often what happened so far.
    pub fn counters(&self) -> CountersSnapshot {
        self.shared().counters.snapshot()
    }

    /// Closes all connections, tells the other ends so, and accepts and sends nothing more. Waits at most
    /// [`SHUTDOWN_LINGER`] until calls that came were answered, and as long for all that to be heard.
    pub async fn shutdown(&self) {
        self.shutdown_with(SHUT_DOWN).await;
    }

    /// The same. Who has dialed this one [hears](RequestHandler::on_farewell) what it says.
    pub(crate) async fn shutdown_with(&self, farewell: &[u8]) {
        self.shared().closed.store(true, Ordering::Release);
        let _ = timeout(SHUTDOWN_LINGER, self.shared().accepted.end_calls()).await;
        self.shared().close(farewell);
        let _ = timeout(SHUTDOWN_LINGER, self.shared().endpoint.wait_idle()).await;
        // Whoever is next here may want the same port, and this one may be kept for long.
        #[cfg(unix)]
        self.shared().udp.iter().for_each(|udp| udp.close());
    }

    /// Falls silent and stops, as a process that is killed: nobody is told.
    #[cfg(any(test, feature = "testing"))]
    pub fn kill(&self) {
        self.shared().socket.faults.mute.store(true, Ordering::Relaxed);
        self.shared().close(SHUT_DOWN);
    }
}

#[cfg(test)]
impl Transport {
    pub(super) fn first_link(&self) -> Arc<crate::transport::link::PeerLink> {
        self.shared().links.all().swap_remove(0)
    }
}

async fn open(
    session: &Arc<DialedSession>,
    (mut send, recv): (quinn::SendStream, quinn::RecvStream),
    header: Vec<u8>,
) -> Result<FramedStream, RequestError> {
    let mut batch = Batch::default();
    batch.push(&[], &header);
    let chunks = &mut [vec![Bytes::from_static(&[TAG_BULK])], batch.take()].concat();
    send.write_all_chunks(chunks).await.map_err(|e| RequestError::Unknown(e.to_string()))?;
    Ok(FramedStream::new(
        session.connection.clone(),
        send,
        FrameReader::new(recv, MAX_FRAME_BYTES),
        session.hold(),
    ))
}

fn first_hello(config: &TransportConfig, listen: SocketAddr) -> Hello {
    Hello {
        version: config.version,
        cluster: config.identity.cluster().to_owned(),
        cluster_id: config.cluster_id,
        node_id: config.identity.node_id().clone(),
        incarnation: config.incarnation,
        raft_id: config.raft_id,
        listen,
    }
}

fn endpoint(
    config: &TransportConfig,
    network: &Network,
    socket: Arc<WatchedSocket>,
    (local, server): (SocketAddr, quinn::ServerConfig),
) -> Result<quinn::Endpoint, TransportError> {
    let reset_key = config.reset_key(local);
    let mut id_key = [0; blake3::KEY_LEN];
    match network.seed {
        Some(seed) => id_key = blake3::derive_key("standin 2025 connection ids", &seed),
        None => getrandom::fill(&mut id_key).map_err(|e| TransportError::Identity(e.to_string()))?,
    }
    let count = Arc::default();
    let mut settings = quinn::EndpointConfig::new(Arc::new(ResetKey(reset_key)));
    settings
        .cid_generator(move || Box::new(ConnectionIds { key: id_key, count: Arc::clone(&count) }))
        .rng_seed(network.seed)
        // So that noise can be told by its first byte.
        .grease_quic_bit(false)
        .max_udp_payload_size(MAX_PACKET_BYTES)
        .map_err(tls::unusable)?;
    let server = (config.port != Port::Outside).then_some(server);
    quinn::Endpoint::new_with_abstract_socket(settings, server, socket, network.runtime.clone())
        .map_err(|cause| TransportError::Listen { addr: config.listen, cause })
}
