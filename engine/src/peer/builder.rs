//! Describes a peer, checks the description, and starts it.

mod contacts;
mod durability;
mod identity;
pub(super) mod parts;
mod ports;
mod savepoints;
mod software;
mod unnamed;

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::actor::{Gate, Kind, KindError, Kinds, Observer, PolicyDefaults, Resources};
use crate::checkpoint::{CheckpointSettings, Cutting};
use crate::clock::{BootClock, Clock};
use crate::id::NodeId;
use crate::identity::{Identity, IdentityDir, Token};
use crate::limits::{DEFAULT_MAX_VOTERS, MAX_KIND_BYTES, MAX_LABELS, MAX_QUEUED_SAVES};
use crate::peer::Peer;
use crate::peer::access::ClientPort;
use crate::peer::builder::parts::{ActorParts, CheckpointParts, PeerParts};
use crate::peer::hosting::actor_watchers::ActorWatchers;
use crate::peer::job_host::ProviderFactory;
use crate::peer::local::LocalRegistry;
use crate::peer::membership::contacts::{Contacts, Resolver, system};
use crate::peer::membership::joining::{JoinOptions, JoinState, NameSource};
use crate::peer::membership::needed_copies::DepartureChecks;
use crate::peer::own_process::OwnProcess;
use crate::peer::own_process::timing::Timing;
use crate::peer::reliable::dropped_sessions::{Dropped, adopt_unclaimed, end_dropped};
use crate::peer::savepoints::{PeerSavepoints, SavepointOptions};
use crate::peer::server::RpcServer;
use crate::peer::shared::Shared;
use crate::peer::threads::{check_runtime, control_threads};
use crate::protocol::command::ClusterSettings;
use crate::protocol::lease::PeerLease;
use crate::protocol::upgrade::Software;
use crate::raft::SnapshotSchedule;
use crate::store::{Closable, RocksStore, Store, StoreError};
use crate::task::{PanicMonitor, Spawner};
use crate::transport::{Network, Transport, TransportError};
use crate::util::watch;

/// The error returned when a peer cannot start. The cluster is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is incomplete or inconsistent. The message explains how to fix it.
    #[error("configuration: {0}")]
    Config(String),
    /// An actor kind cannot be registered.
    #[error(transparent)]
    Kind(#[from] KindError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The network transport could not be set up, for example because the port is in use.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The operating system could not create a thread or provide random numbers.
    #[error("system error: {0}")]
    Machine(String),
    /// An [unnamed](Peer::unnamed) peer cannot become a member. The message gives the reason.
    #[error("cannot join the cluster: {0}")]
    Join(String),
}

/// Configures and starts a peer. Create a builder with [`Peer::builder`].
#[derive(Clone)]
pub struct Builder {
    node: NodeId,
    identity: Option<Identity>,
    identity_dir: Option<PathBuf>,
    token: Option<Token>,
    listen: SocketAddr,
    advertise: Option<SocketAddr>,
    clients: Option<SocketAddr>,
    client_network: Option<Network>,
    contacts: Vec<SocketAddr>,
    contact_names: Vec<String>,
    resolver: Resolver,
    pub(super) data_dir: Option<PathBuf>,
    store: Option<Arc<dyn Store>>,
    pub(super) joining: JoinOptions,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) software: Software,
    pub(super) savepoints: SavepointOptions,
    timing: Timing,
    max_voters: usize,
    pub(super) kinds: Vec<Kind>,
    job_progress: ProviderFactory,
    /// Receives each peer that is started, including those with a provisional name.
    pub(super) on_begin: Arc<dyn Fn(Peer) + Send + Sync>,
    pub(super) defaults: PolicyDefaults,
    resources: Resources,
    clock: Arc<dyn Clock>,
    observer: Option<Arc<dyn Observer>>,
    pub(super) network: Option<Network>,
    snapshots: SnapshotSchedule,
    cutting: Cutting,
    #[cfg(feature = "http")]
    pub(super) http: Option<SocketAddr>,
    #[cfg(any(test, feature = "testing"))]
    faults: Option<crate::transport::LinkTable>,
    #[cfg(any(test, feature = "testing"))]
    protocol: u16,
}

impl Builder {
    pub(crate) fn new(node: NodeId, job_progress: ProviderFactory) -> Self {
        Self {
            node,
            identity: None,
            identity_dir: None,
            token: None,
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            clients: None,
            client_network: None,
            contacts: vec![],
            contact_names: vec![],
            resolver: system(),
            data_dir: None,
            store: None,
            joining: JoinOptions::default(),
            labels: BTreeMap::new(),
            software: Software::default(),
            savepoints: SavepointOptions::default(),
            timing: Timing::default(),
            max_voters: DEFAULT_MAX_VOTERS,
            kinds: vec![],
            job_progress,
            on_begin: Arc::new(drop),
            defaults: PolicyDefaults::default(),
            resources: Resources::default(),
            clock: Arc::new(BootClock),
            observer: None,
            network: None,
            snapshots: SnapshotSchedule::default(),
            cutting: Cutting::default(),
            #[cfg(feature = "http")]
            http: None,
            #[cfg(any(test, feature = "testing"))]
            faults: None,
            #[cfg(any(test, feature = "testing"))]
            protocol: crate::transport::PROTOCOL_VERSION,
        }
    }

    /// Sets the certificate and private key that authenticate this node. A peer needs this, [`Builder::identity_dir`]
    /// or [`Builder::token`].
    #[must_use]
    pub fn identity(mut self, identity: Identity) -> Self {
        (self.identity, self.identity_dir, self.token) = (Some(identity), None, None);
        self
    }

    /// Sets the UDP address on which the peer accepts connections from other peers. The default is `127.0.0.1` with a
    /// port that the operating system chooses.
    #[must_use]
    pub fn listen(mut self, addr: SocketAddr) -> Self {
        self.listen = addr;
        self
    }

    /// Sets the address that other peers connect to. The default is the listen address.
    ///
    /// This setting is required if the peer listens on a wildcard address such as `0.0.0.0`.
    #[must_use]
    pub fn advertise(mut self, addr: SocketAddr) -> Self {
        self.advertise = Some(addr);
        self
    }

    /// Sets the UDP address on which the peer accepts [clients](crate::Client). By default, it accepts none.
    ///
    /// Clients use a dedicated port, so their traffic cannot delay the traffic between peers.
    ///
    /// Other peers pass this address on to clients. If it is a wildcard address, they use the
    /// [advertised](Builder::advertise) IP address with this port.
    #[must_use]
    pub fn clients(mut self, addr: SocketAddr) -> Self {
        self.clients = Some(addr);
        self
    }

    /// Adds the addresses of members through which this peer finds the cluster. Any members will do.
    ///
    /// A peer needs at least one contact, by address or by name, unless it may bootstrap the cluster.
    #[must_use]
    pub fn contacts(mut self, addrs: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.contacts.extend(addrs);
        self
    }

    /// Sets the directory in which the peer stores the Raft log and checkpoints. This setting is required. The
    /// directory is created if it does not exist. A relative path is resolved once, when the peer starts.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(dir.into());
        self
    }

    /// A store of another make, instead of RocksDB in a directory.
    #[doc(hidden)]
    #[must_use]
    pub fn store(mut self, store: Arc<dyn Store>) -> Self {
        self.store = Some(store);
        self
    }

    /// Sets whether this peer may create a new cluster if none of its contacts belongs to one. The default is `false`.
    ///
    /// If several peers may bootstrap and list each other as contacts, exactly one of them creates the cluster. If all
    /// of a peer's contacts are replaced by machines with empty disks, those machines can create a second cluster.
    /// [`Builder::bootstrap_expect`] prevents that.
    #[must_use]
    pub fn bootstrap(mut self, yes: bool) -> Self {
        self.joining.bootstrap = yes;
        self
    }

    /// Adds a label to this peer. Checkpoint copies and voters are spread across the values of the `zone` label.
    #[must_use]
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.labels.insert(name.into(), value.into());
        self
    }

    /// Sets the heartbeat interval, the lease duration and the timeouts. The default is [`Timing::lan`]. All peers of a
    /// cluster must use the same values.
    #[must_use]
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Sets the maximum number of voters. The default is 15.
    ///
    /// The value of the peer that bootstraps the cluster applies to the whole cluster, and cannot be changed later.
    #[must_use]
    pub fn max_voters(mut self, n: usize) -> Self {
        self.max_voters = n;
        self
    }

    /// Registers an actor kind that this peer can host.
    #[must_use]
    pub fn kind(mut self, kind: impl Into<Kind>) -> Self {
        self.kinds.push(kind.into());
        self
    }

    /// Registers a resource for this peer's actors, such as a database connection pool, a device or settings.
    ///
    /// Handlers look it up by type with [`Context::resource`](crate::actor::Context::resource). A peer holds one
    /// resource of each type, so a second value of the same type replaces the first.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # use serde::{Deserialize, Serialize};
    /// # use standin::prelude::*;
    /// # use standin::testing::Cluster;
    /// /// Settings that differ between machines, such as the output directory.
    /// struct Settings { folder: String }
    ///
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Writer;
    /// # impl Actor for Writer { const KIND: &'static str = "writer"; }
    /// # #[derive(Serialize, Deserialize)]
    /// # struct PathOf(String);
    /// # impl Message for PathOf { const NAME: &'static str = "path-of"; type Reply = String; }
    /// impl Handler<PathOf> for Writer {
    ///     async fn handle(&mut self, PathOf(file): PathOf, ctx: &mut Context<Self>) -> String {
    ///         let settings = ctx.resource::<Settings>().expect("the kind says that it needs them");
    ///         format!("{}/{file}", settings.folder)
    ///     }
    /// }
    ///
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// let describe = |peer: standin::Builder| {
    ///     peer.resource(Settings { folder: "/data".into() })
    ///         .kind(Kind::of::<Writer>().handles::<PathOf>().needs::<Settings>())
    /// };
    /// let mut cluster = Cluster::start(1, describe).await?;
    /// # let peer = cluster.peer(0).clone();
    /// # let writer = peer.bind(&peer.create("w", Writer, Placement::Here).await?);
    /// # assert_eq!(writer.ask(PathOf("a".into())).await?, "/data/a");
    /// # cluster.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn resource(mut self, resource: impl Any + Send + Sync) -> Self {
        self.resources.insert(resource);
        self
    }

    /// Another clock, for tests of clocks.
    #[doc(hidden)]
    #[must_use]
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Sets an observer that is notified of every poll of a handler.
    #[doc(hidden)]
    #[must_use]
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observer = Some(observer);
        self
    }

    /// A network of another make, instead of UDP. The whole peer then runs on the calling tokio runtime,
    /// and starts no thread.
    #[doc(hidden)]
    #[must_use]
    pub fn network(mut self, network: Network) -> Self {
        self.network = Some(network);
        self
    }

    /// The network of the port for clients, if the peer's own is of another make.
    #[doc(hidden)]
    #[must_use]
    pub fn client_network(mut self, network: Network) -> Self {
        self.client_network = Some(network);
        self
    }

    /// Where clients are to be accepted.
    #[cfg(feature = "testing")]
    pub(crate) fn accepts_clients_at(&self) -> Option<SocketAddr> {
        self.clients
    }

    /// A snapshot after so many log entries, with so many kept behind it, for tests of snapshots.
    #[doc(hidden)]
    #[must_use]
    pub fn snapshots(mut self, every: u64, kept: u64) -> Self {
        self.snapshots = SnapshotSchedule { every, kept };
        self
    }

    /// Checkpoints of so many bytes are cut into chunks already, small ones, for tests of chunks.
    #[doc(hidden)]
    #[must_use]
    pub fn cut_from(mut self, bytes: usize) -> Self {
        self.cutting = Cutting { longest: self.cutting.longest, ..Cutting::small(bytes) };
        self
    }

    /// Saves no state of more bytes, for tests of that limit.
    #[doc(hidden)]
    #[must_use]
    pub fn longest_state(mut self, bytes: usize) -> Self {
        self.cutting.longest = bytes;
        self
    }

    /// Links that a test may cut.
    #[cfg(any(test, feature = "testing"))]
    #[doc(hidden)]
    #[must_use]
    pub fn faults(mut self, faults: crate::transport::LinkTable) -> Self {
        self.faults = Some(faults);
        self
    }

    /// Lets it speak another version of the wire's protocol, as a program of another release does.
    #[cfg(any(test, feature = "testing"))]
    #[doc(hidden)]
    #[must_use]
    pub fn protocol(mut self, version: u16) -> Self {
        self.protocol = version;
        self
    }

    fn check(&self) -> Result<(Identity, Option<IdentityDir>), StartError> {
        let config = |why: String| Err(StartError::Config(why));
        let identity = self.checked_identity()?;
        if self.contacts.is_empty() && self.contact_names.is_empty() && !self.joining.bootstrap {
            return config(
                "no contacts: specify the address of at least one member, or set bootstrap on one peer"
                    .into(),
            );
        }
        if self.data_dir.is_none() && self.store.is_none() {
            return config("no data directory: set data_dir".into());
        }
        if self.listen.ip().is_unspecified() && self.advertise.is_none() {
            return config(format!(
                "{} provides no address that others can connect to: set advertise",
                self.listen
            ));
        }
        if let Some(why) = self.unreachable().or_else(|| self.savepoint_fault()) {
            return config(why);
        }
        if self.labels.len() > MAX_LABELS
            || self.labels.iter().any(|(k, v)| k.len() > MAX_KIND_BYTES || v.len() > MAX_KIND_BYTES)
        {
            return config(format!(
                "a peer can have at most {MAX_LABELS} labels, with names and values of up to \
                 {MAX_KIND_BYTES} bytes"
            ));
        }
        if self.max_voters == 0 {
            return config("max_voters must be at least 1".into());
        }
        match self.timing.fault() {
            Some(why) => config(why.into()),
            None => Ok(identity),
        }
    }

    /// Starts the peer: opens the data directory, binds the ports and starts joining the cluster.
    ///
    /// This method returns before the peer is a member. Use [`Peer::joined`] to wait for that. The exception is an
    /// [unnamed](Peer::unnamed) peer, for which this method waits until the peer has joined.
    ///
    /// Actors run on the calling tokio runtime. Raft, leases and disk I/O run on a separate runtime, which has one
    /// worker thread for every two CPU cores, with a minimum of one and a maximum of four.
    ///
    /// The peer fails if the calling runtime shuts down. Large states are processed on other threads, so neither a
    /// blocking handler nor a large state delays a heartbeat.
    ///
    /// # Errors
    /// Returns a [`StartError`] that explains what to change.
    pub async fn start(self) -> Result<Peer, StartError> {
        if self.joining.name == NameSource::Program { self.begin() } else { self.start_unnamed().await }
    }

    fn open_store(&self) -> Result<Arc<dyn Store>, StartError> {
        match (&self.store, &self.data_dir) {
            (Some(store), _) => Ok(store.clone()),
            (None, Some(dir)) => Ok(Arc::new(RocksStore::open(dir)?)),
            (None, None) => Err(StartError::Config("no data directory: set data_dir".into())),
        }
    }

    fn begin(self) -> Result<Peer, StartError> {
        PanicMonitor::new().run(|| self.assemble())
    }

    fn assemble(self) -> Result<Peer, StartError> {
        let (identity, identity_dir) = self.check()?;
        let mut kinds = Kinds::with_defaults(self.defaults);
        for kind in &self.kinds {
            if let Some(missing) = self.resources.first_missing(kind.needed()) {
                let why = format!(
                    "actors of kind {} need a {missing}: pass one to the builder with `.resource(...)`",
                    kind.name()
                );
                return Err(StartError::Config(why));
            }
            kinds.add(kind.clone())?;
        }
        check_runtime()?;
        #[cfg(feature = "http")]
        let http = self.bind_http()?;
        let disk = Arc::new(Closable::new(self.open_store()?));
        let runtime = match self.network {
            Some(_) => None,
            None => Some(control_threads(&self.node).map_err(|e| StartError::Machine(e.to_string()))?),
        };
        let nonce = self.joining.nonce().map_err(|e| StartError::Machine(e.to_string()))?;
        let (saves, queue) = mpsc::channel(MAX_QUEUED_SAVES);
        let control = runtime.as_ref().map_or_else(Handle::current, |own| own.handle().clone());
        let gate = Arc::new(Gate::new(self.clock.clone()));
        let transport = self.transport(identity.clone());
        let port = self.client_port(&identity);
        let copies = CheckpointSettings {
            node: self.node.clone(),
            zone: self.labels.get("zone").cloned().unwrap_or_default(),
            cutting: self.cutting,
            store_timeout: self.timing.store,
            retry_pause: self.timing.lease,
        };
        let settings = ClusterSettings {
            lease_ms: crate::clock::millis(self.timing.lease),
            max_voters: self.max_voters,
        };
        let own = Arc::new(OwnProcess::new(self.node, self.timing, self.clock, control));
        let kinds = Arc::new(kinds);
        let checkpoints = CheckpointParts { settings: copies, store: disk.clone(), saves };
        let runs_actors = Spawner::on(Handle::current());
        let actors = ActorParts {
            kinds: kinds.clone(),
            gate: gate.clone(),
            runtime: runs_actors.clone(),
            observer: self.observer,
            program: self.software.program,
        };
        let shared = Arc::new_cyclic(|weak| {
            let PeerParts { leader, calls } = PeerParts::new(weak, &own, checkpoints, actors);
            Shared {
                rpc: leader.rpc.clone(),
                downtime: leader.downtime.clone(),
                disks: leader.disks.clone(),
                checkpoints: leader.checkpoints.clone(),
                joining: JoinState::new(self.joining, &own, nonce),
                own,
                leader,
                reads: calls.reads.clone(),
                hosting: calls.hosting.clone(),
                calls,
                cluster: identity.cluster().to_owned(),
                identity: watch::WatchSender::new(identity),
                contacts: Contacts::new(self.contacts, self.contact_names, self.resolver),
                labels: self.labels,
                software: self.software,
                savepoints: PeerSavepoints::new(self.savepoints),
                kinds,
                resources: self.resources,
                settings,
                snapshots: self.snapshots,
                nonce,
                store: disk.clone(),
                disk,
                gate,
                lease: Mutex::new(PeerLease::new()),
                probe: Mutex::default(),
                departure_checks: DepartureChecks::default(),
                value_reservations: Default::default(),
                leavers: Default::default(),
                unknown_since: Mutex::default(),
                obstacle: Mutex::default(),
                newest_report: Mutex::default(),
                job_progress: (self.job_progress)(),
                session_watchers: ActorWatchers::default(),
                dropped: Dropped::default(),
                own_disk: Mutex::default(),
                client_port: OnceLock::new(),
                local_actors: LocalRegistry::default(),
                actors: runs_actors,
                runtime: Mutex::new(runtime),
                #[cfg(feature = "http")]
                http: OnceLock::new(),
                is_ending: AtomicBool::new(false),
                is_leaving: watch::WatchSender::new(false),
                is_released: watch::WatchSender::new(false),
                last_thread: Mutex::default(),
            }
        });
        shared.fail_on_panic();
        {
            let _inside = shared.own.control.runtime().enter();
            let server = Arc::new(RpcServer(Arc::downgrade(&shared)));
            shared.rpc.begin(Transport::bind(transport, server)?);
        }
        if let Some(port) = port {
            drop(shared.client_port.set(ClientPort::open(&shared, port)?));
        }
        #[cfg(feature = "http")]
        shared.answer_http(http)?;
        shared.own.spawn(shared.checkpoints.clone().flush_saves(queue));
        shared.own.spawn(shared.clone().watch_failing_saves());
        shared.own.spawn(shared.clone().report_lease());
        shared.own.spawn(shared.clone().keep_identity(identity_dir));
        shared.own.spawn(shared.clone().look_up_contacts());
        shared.own.spawn(shared.clone().end_with_actors());
        shared.own.spawn(shared.clone().watch_actors());
        let calls = shared.calls.clone();
        shared.own.spawn(async move { calls.timer.run().await });
        shared.own.spawn(end_dropped(shared.clone()));
        shared.own.spawn(adopt_unclaimed(shared.clone()));
        shared.own.spawn(shared.clone().enter());
        (self.on_begin)(Peer { shared: shared.clone() });
        Ok(Peer { shared })
    }
}
