//! Starting, killing and replacing peers.

mod machines;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::error::Failure;
use crate::id::NodeId;
use crate::identity::DevAuthority;
use crate::peer::{Builder, Peer, StartError, Status, WaitError};
use crate::task::Process;
use crate::testing::clients::with_client_port;
use crate::testing::invariants;
use crate::testing::watch::Watch;
use crate::testing::world::{SimClock, World};
use crate::transport::{LinkTable, TransportError};

pub(super) type Setup = Arc<dyn Fn(Builder) -> Builder + Send + Sync>;
/// Hosts from here on are for processes that are started beside a running one of their name.
const FIRST_SPARE_HOST: usize = 1000;

/// The timeout for the test harness's own waits, such as waiting for a peer to join.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// A test cluster in one process. `peer-1` to `peer-N` have the indexes 0 to N-1, and `peer-1` bootstraps the cluster.
pub struct Cluster {
    pub(super) authority: DevAuthority,
    pub(super) ground: Ground,
    setup: Setup,
    pub(super) watch: Arc<Watch>,
    pub(super) seats: Vec<PeerSlot>,
    /// Processes whose place was given to another, and that go on.
    ghosts: Vec<Ghost>,
    /// Hosts that were ever used, beyond those of the seats.
    more_hosts: usize,
    /// Whose addresses new processes are told, if not those of all that run.
    pub(super) contacts: Vec<usize>,
}

struct Ghost {
    peer: Peer,
    machine: SimulatedMachine,
    dir: PathBuf,
}

/// A node id's place in the cluster, whoever sits there.
pub(super) struct PeerSlot {
    node: NodeId,
    pub(super) addr: SocketAddr,
    pub(super) dir: PathBuf,
    pub(super) peer: Option<Peer>,
    disks: u32,
    /// In a simulation, the machine.
    machine: Option<SimulatedMachine>,
    /// In a simulation, the number of the host that it is.
    host: usize,
    /// Whether nobody will sit here any more.
    pub(super) is_given_up: bool,
    /// The version of the protocol that the next process here speaks, if it is another one.
    protocol: Option<u16>,
}

/// What a simulated peer runs on.
struct SimulatedMachine {
    process: Process,
    clock: Arc<SimClock>,
}

/// What a cluster is made of.
pub(super) enum Ground {
    Real { root: tempfile::TempDir, links: LinkTable },
    Simulated(World),
}

impl Ground {
    fn root(&self) -> &Path {
        match self {
            Ground::Real { root, .. } => root.path(),
            Ground::Simulated(_) => Path::new(""),
        }
    }

    fn any_address(&self, host: usize) -> SocketAddr {
        match self {
            Ground::Real { .. } => SocketAddr::from(([127, 0, 0, 1], 0)),
            Ground::Simulated(_) => SocketAddr::new(World::host(host), 0),
        }
    }
}

impl Cluster {
    /// Starts `n` peers with `setup`, and waits for their leases and votes. A minority of the voters may then fail.
    ///
    /// # Errors
    /// Fails if a peer does not start, or does not join or become a voter within [`PATIENCE`].
    pub async fn start(
        n: usize,
        setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, Failure> {
        crate::log::follow_test_capture();
        let ground = Ground::Real { root: tempfile::tempdir()?, links: LinkTable::new() };
        let cluster = Self::start_on(ground, n, Arc::new(setup)).await?;
        cluster.all_vote().await?;
        Ok(cluster)
    }

    fn all_vote(&self) -> BoxFuture<'_, Result<(), WaitError>> {
        async move {
            for peer in self.peers() {
                peer.wait_until(|_| invariants::all_vote(peer), PATIENCE).await?;
            }
            Ok(())
        }
        .boxed()
    }

    /// Starts `n` simulated peers in a [`World`], and waits for their leases and votes. A minority of the voters may
    /// then fail.
    ///
    /// # Errors
    /// Fails if a peer does not join or become a voter within [`PATIENCE`] of simulated time.
    pub async fn simulated(
        world: World,
        n: usize,
        setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, Failure> {
        let cluster = Self::simulated_unsettled(world, n, setup).await?;
        cluster.all_vote().await?;
        Ok(cluster)
    }

    /// Like [`Cluster::simulated`], but returns before all peers are voters, so that a test can inject faults during
    /// that phase. The loss of a single peer may then cost the majority.
    ///
    /// # Errors
    /// Fails if a peer does not join within [`PATIENCE`] of simulated time.
    pub async fn simulated_unsettled(
        world: World,
        n: usize,
        setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, Failure> {
        Self::start_on(Ground::Simulated(world), n, Arc::new(setup)).await
    }

    fn start_on(ground: Ground, n: usize, setup: Setup) -> BoxFuture<'static, Result<Self, Failure>> {
        async move {
            let authority = DevAuthority::create("test")?;
            let watch = Watch::start();
            let mut cluster = Self {
                authority,
                ground,
                setup,
                watch,
                seats: vec![],
                ghosts: vec![],
                more_hosts: FIRST_SPARE_HOST,
                contacts: vec![],
            };
            let founder = n.min(1);
            for _ in 0..founder {
                cluster.add().await?;
            }
            // On real parts the rest come together. In a simulation they come one by one: every seed that was
            // written down stands for what it led to, beginning with the order of their admission.
            if let Ground::Real { .. } = cluster.ground {
                for _ in founder..n {
                    cluster.add_unjoined().await?;
                }
                for at in founder..n {
                    cluster.joined(at).await?;
                }
            }
            while cluster.seats.len() < n {
                cluster.add().await?;
            }
            Ok(cluster)
        }
        .boxed()
    }

    /// Adds a peer with a new node id, waits until it holds its lease, and returns its index.
    ///
    /// # Errors
    /// Fails like [`Cluster::start`] if the peer does not start or join.
    pub async fn add(&mut self) -> Result<usize, Failure> {
        let at = self.add_unjoined().await?;
        self.joined(at).await?;
        Ok(at)
    }

    /// Adds a peer with a new node id and returns its index, without waiting for it to join.
    ///
    /// # Errors
    /// Fails if the peer does not start.
    pub async fn add_unjoined(&mut self) -> Result<usize, Failure> {
        let at = self.seats.len();
        let node = NodeId::new(format!("peer-{}", at + 1))?;
        let dir = self.ground.root().join(node.as_str()).join("1");
        let any = self.ground.any_address(at);
        self.seats.push(PeerSlot {
            node,
            addr: any,
            dir,
            peer: None,
            disks: 1,
            machine: None,
            host: at,
            is_given_up: false,
            protocol: None,
        });
        self.launch(at, any).await?;
        Ok(at)
    }

    /// Waits for a started peer to join. If it does not, what the others know is in the error.
    fn joined(&self, at: usize) -> BoxFuture<'_, Result<(), Failure>> {
        async move {
            let peer = self.peer(at);
            let Err(e) = peer.joined(PATIENCE).await else { return Ok(()) };
            let others: Vec<_> = self
                .peers()
                .filter(|p| p.node_id() != peer.node_id())
                .map(|p| format!("{:?}", p.status()))
                .collect();
            Err(format!("{} failed to join: {e:?}; the other peers: {}", peer.node_id(), others.join("; "))
                .into())
        }
        .boxed()
    }

    /// Returns the running peer at this index.
    ///
    /// # Panics
    /// Panics if the peer was killed or stopped, or has left, and was not started again.
    pub fn peer(&self, at: usize) -> &Peer {
        self.seats[at].peer.as_ref().expect("this peer was killed and not started again")
    }

    /// Returns all running peers.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.seats.iter().filter_map(|seat| seat.peer.as_ref())
    }

    /// Returns a peer's node id.
    pub fn node(&self, at: usize) -> NodeId {
        self.seats[at].node.clone()
    }

    /// Returns a peer's data directory.
    pub fn dir(&self, at: usize) -> &Path {
        &self.seats[at].dir
    }

    /// Returns the index of the first running peer that considers itself the leader, and waits if there is none.
    ///
    /// # Errors
    /// Returns [`WaitError`] if no peer becomes the leader within [`PATIENCE`].
    pub async fn leader(&self) -> Result<usize, WaitError> {
        let end = tokio::time::Instant::now() + PATIENCE;
        loop {
            let leading = |seat: &PeerSlot| seat.peer.as_ref().is_some_and(|p| p.status().leads);
            if let Some(at) = self.seats.iter().position(leading) {
                return Ok(at);
            }
            if tokio::time::Instant::now() >= end {
                return Err(WaitError::Undecided("there is no leader".into()));
            }
            tokio::time::sleep(crate::limits::CONDITION_POLL).await;
        }
    }

    /// Waits for a condition to hold on each running peer in turn, for up to `deadline` per peer.
    ///
    /// # Errors
    /// Returns the [`WaitError`] of the first peer on which the condition is not met.
    pub async fn wait_all(
        &self,
        condition: impl Fn(&Status) -> bool,
        deadline: Duration,
    ) -> Result<(), WaitError> {
        for peer in self.peers() {
            peer.wait_until(&condition, deadline).await?;
        }
        Ok(())
    }

    /// Kills a peer as if it had crashed. It does not notify the other peers, and sends no further packets.
    pub fn kill(&mut self, at: usize) {
        let seat = &mut self.seats[at];
        if let Some(peer) = seat.peer.take() {
            seat.addr = peer.status().addr.unwrap_or(seat.addr);
            let seat = &self.seats[at];
            self.end(&peer, seat.machine.as_ref(), &seat.dir);
        }
    }

    fn end(&self, peer: &Peer, machine: Option<&SimulatedMachine>, dir: &Path) {
        self.watch.look(&peer.shared);
        if let Some(machine) = machine {
            machine.process.kill();
        }
        peer.shared.kill();
        if let Ground::Simulated(world) = &self.ground {
            world.crash(dir);
        }
    }

    /// Shuts a peer down cleanly without leaving the cluster. Its disk is preserved, and its actors wait or fail over.
    pub async fn stop(&mut self, at: usize) {
        let seat = &mut self.seats[at];
        if let Some(peer) = seat.peer.take() {
            seat.addr = peer.status().addr.unwrap_or(seat.addr);
            self.watch.look(&peer.shared);
            peer.shutdown().await;
            if let Ground::Simulated(world) = &self.ground {
                world.close(&seat.dir);
            }
        }
    }

    /// Makes a peer leave the cluster gracefully.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Peer::leave`], with [`PATIENCE`] as the deadline.
    pub async fn leave(&mut self, at: usize) -> Result<(), WaitError> {
        match self.seats[at].peer.take() {
            Some(peer) => peer.leave(PATIENCE).await,
            None => Ok(()),
        }
    }

    /// Saves a peer's actors, and stops it without giving up its vote.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Peer::suspend`], with [`PATIENCE`] as the deadline.
    pub async fn suspend(&mut self, at: usize) -> Result<(), WaitError> {
        match self.seats[at].peer.take() {
            Some(peer) => peer.suspend(PATIENCE).await,
            None => Ok(()),
        }
    }

    /// Moves a peer's actors to other peers, and then makes it leave the cluster.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Peer::leave`], with [`PATIENCE`] as the deadline.
    pub async fn drain(&mut self, at: usize) -> Result<(), WaitError> {
        match self.seats[at].peer.take() {
            Some(peer) => peer.drain(PATIENCE).await,
            None => Ok(()),
        }
    }

    /// Restarts a killed peer with its existing disk on a new port, and waits until it has joined.
    ///
    /// # Errors
    /// Fails if the peer does not start, or does not join within [`PATIENCE`].
    pub async fn restart(&mut self, at: usize) -> Result<(), Failure> {
        self.restart_unjoined(at).await?;
        self.joined(at).await
    }

    /// Restarts a killed peer with its existing disk on a new port, without waiting for it to join.
    ///
    /// # Errors
    /// Fails if the peer does not start.
    pub async fn restart_unjoined(&mut self, at: usize) -> Result<(), Failure> {
        self.launch(at, self.ground.any_address(self.seats[at].host)).await
    }

    /// Restarts a killed peer with its existing disk at its previous address, without waiting for it to join.
    ///
    /// # Errors
    /// Fails if the peer does not start.
    pub async fn restart_at_same_address_unjoined(&mut self, at: usize) -> Result<(), Failure> {
        self.launch(at, self.seats[at].addr).await
    }

    /// Replaces a killed peer, using the same node id, an empty disk and a new port, and waits until it has joined.
    ///
    /// # Errors
    /// Fails if the peer does not start, or does not join within [`PATIENCE`].
    pub async fn replace(&mut self, at: usize) -> Result<(), Failure> {
        self.replace_unjoined(at).await?;
        self.joined(at).await
    }

    /// Replaces a killed peer with one that has the same node id and an empty disk, without waiting for it to join.
    ///
    /// # Errors
    /// Fails if the peer does not start.
    pub async fn replace_unjoined(&mut self, at: usize) -> Result<(), Failure> {
        self.new_disk(at);
        self.launch(at, self.ground.any_address(self.seats[at].host)).await
    }

    /// Replaces a killed peer, using the same node id and address but an empty disk, and waits until it has joined.
    ///
    /// # Errors
    /// Fails if the peer does not start, or does not join within [`PATIENCE`].
    pub async fn replace_at_same_address(&mut self, at: usize) -> Result<(), Failure> {
        self.replace_at_same_address_unjoined(at).await?;
        self.joined(at).await
    }

    /// Replaces a killed peer with one that has the same node id and address but an empty disk, without waiting for it
    /// to join.
    ///
    /// # Errors
    /// Fails if the peer does not start.
    pub async fn replace_at_same_address_unjoined(&mut self, at: usize) -> Result<(), Failure> {
        self.new_disk(at);
        self.launch(at, self.seats[at].addr).await
    }

    /// Sets the data directory that a killed peer uses at its next [`Cluster::restart`].
    pub fn set_dir(&mut self, at: usize, dir: impl Into<PathBuf>) {
        self.seats[at].dir = dir.into();
    }

    /// Returns the index of the peer with this node id.
    ///
    /// # Panics
    /// Panics if no peer of this cluster has the node id.
    pub fn index(&self, node: &NodeId) -> usize {
        self.seats.iter().position(|seat| seat.node == *node).expect("a node id of this cluster")
    }

    /// Returns the path of a new data directory that no peer uses.
    pub fn spare_dir(&mut self, at: usize) -> PathBuf {
        let seat = &mut self.seats[at];
        seat.disks += 1;
        self.ground.root().join(seat.node.as_str()).join(seat.disks.to_string())
    }

    fn new_disk(&mut self, at: usize) {
        self.seats[at].dir = self.spare_dir(at);
    }

    /// Returns a builder for a peer that the harness does not manage, such as one with a duplicate or unknown node id.
    ///
    /// # Errors
    /// Fails if the certificate cannot be issued.
    pub fn describe(&self, node: &NodeId, dir: &Path) -> Result<Builder, Failure> {
        let builder = Peer::builder(node.clone())
            .identity(self.authority.issue(node)?)
            .contacts(self.contacts())
            .observer(self.watch.clone());
        let builder = match &self.ground {
            Ground::Real { links, .. } => builder.data_dir(dir).faults(links.clone()),
            Ground::Simulated(world) => builder.store(Arc::new(world.disk(dir))),
        };
        Ok((self.setup)(builder))
    }

    /// Returns the CA that signs this cluster's certificates.
    pub fn authority(&self) -> &DevAuthority {
        &self.authority
    }

    /// Makes the next process that starts at this index use the given protocol version, as if it ran a different
    /// release. Later processes use the current version again.
    pub fn next_speaks(&mut self, at: usize, version: u16) {
        self.seats[at].protocol = Some(version);
    }

    fn launch(&mut self, at: usize, listen: SocketAddr) -> BoxFuture<'_, Result<(), Failure>> {
        async move {
            let protocol = self.seats[at].protocol.take();
            let seat = &self.seats[at];
            // With only some as its contacts, an empty disk might found a second cluster.
            let fresh = self.peers().next().is_none() && self.contacts.is_empty();
            let mut builder =
                self.describe(&seat.node, &seat.dir)?.listen(listen).bootstrap(at == 0 && fresh);
            if fresh {
                // After a power cut the others are where they were, or will be.
                let others = self.seats.iter().filter(|seat| !seat.is_given_up);
                builder = builder.contacts(others.map(|seat| seat.addr).filter(|a| a.port() != 0));
            }
            let deadline = tokio::time::Instant::now() + PATIENCE;
            builder = protocol.into_iter().fold(builder, Builder::protocol);
            let peer = loop {
                // A killed peer's threads let go of its disk and its port a moment later.
                match self.start_one(at, builder.clone(), listen).await {
                    Err(e) if tokio::time::Instant::now() < deadline && is_busy(&e) => {
                        tokio::time::sleep(crate::limits::CONDITION_POLL).await;
                    }
                    started => break started?,
                }
            };
            self.watch.add(&peer, &self.seats[at].dir, protocol.is_some());
            let seat = &mut self.seats[at];
            seat.addr = peer.status().addr.unwrap_or(listen);
            seat.peer = Some(peer);
            seat.is_given_up = false;
            Ok(())
        }
        .boxed()
    }

    async fn start_one(
        &mut self,
        at: usize,
        builder: Builder,
        listen: SocketAddr,
    ) -> Result<Peer, StartError> {
        let Ground::Simulated(world) = &self.ground else { return builder.start().await };
        let unbound = |cause| StartError::from(TransportError::Listen { addr: listen, cause });
        let network = world.network().bind(listen).map_err(unbound)?;
        // Another machine, which has been up for another while.
        let machine = SimulatedMachine {
            process: Process::new(),
            clock: Arc::new(SimClock::new(Duration::from_secs(1000 * (1 + at as u64)))),
        };
        let builder = with_client_port(world, builder, listen).map_err(unbound)?;
        let start = builder.network(network).clock(machine.clock.clone()).start();
        let started = machine.process.spawn(start).await;
        self.seats[at].machine = Some(machine);
        started.map_err(|e| StartError::Machine(e.to_string()))?
    }

    /// Shuts all peers down cleanly.
    pub async fn shutdown(&mut self) {
        for seat in &mut self.seats {
            if let Some(peer) = seat.peer.take() {
                peer.shutdown().await;
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.end_ghosts();
        for at in 0..self.seats.len() {
            self.kill(at);
        }
        crate::task::simulation::propagate_panic();
    }
}

fn is_busy(e: &StartError) -> bool {
    use crate::store::StoreError;
    matches!(
        e,
        StartError::Store(StoreError::InUse { .. }) | StartError::Transport(TransportError::Listen { .. })
    )
}
