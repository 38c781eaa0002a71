//! Simulated machines that the test sets up one by one: each starts with settings of its own, as operators write them.

use standin::id::NodeId;
use standin::identity::DevAuthority;
use standin::store::MemoryStore;
use standin::testing::{Process, SimClock, World};
use standin::{Builder, Event, Peer};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::Receiver;
use tokio::time::sleep;

use crate::support::counters;

/// Machines `w00`, `w01` and so on.
pub struct Machines {
    pub world: World,
    authority: DevAuthority,
    disks: BTreeMap<usize, MemoryStore>,
    running: BTreeMap<usize, Machine>,
}

struct Machine {
    process: Process,
    peer: Peer,
}

/// Where a machine listens, unless it has moved.
pub fn addr(at: usize) -> SocketAddr {
    moved(at, 0)
}

/// Where it listens after it has moved so many times.
pub fn moved(at: usize, times: u16) -> SocketAddr {
    SocketAddr::new(World::host(at), 7400 + times)
}

pub fn node(at: usize) -> NodeId {
    NodeId::new(format!("w{at:02}")).unwrap()
}

impl Machines {
    pub fn new(seed: u64) -> Self {
        Self {
            world: World::new(seed),
            authority: DevAuthority::create("test").unwrap(),
            disks: BTreeMap::new(),
            running: BTreeMap::new(),
        }
    }

    /// Starts a process on the machine's disk, at an address. What it says from then on.
    pub async fn start(
        &mut self,
        at: usize,
        listen: SocketAddr,
        contacts: impl IntoIterator<Item = SocketAddr>,
        bootstrap: bool,
    ) -> Receiver<Event> {
        self.start_as(at, listen, |peer| peer.contacts(contacts).bootstrap(bootstrap)).await
    }

    pub async fn start_as(
        &mut self,
        at: usize,
        listen: SocketAddr,
        setup: impl FnOnce(Builder) -> Builder,
    ) -> Receiver<Event> {
        // A killed process lets go of its port when its tasks have ended.
        let network = loop {
            match self.world.network().bind(listen) {
                Err(e) if e.kind() == ErrorKind::AddrInUse => sleep(Duration::from_millis(1)).await,
                bound => break bound.unwrap(),
            }
        };
        let disk = self.disks.entry(at).or_insert_with(|| MemoryStore::new(Duration::from_millis(1)));
        let builder = Peer::builder(node(at))
            .identity(self.authority.issue(&node(at)).unwrap())
            .store(Arc::new(disk.clone()))
            .listen(listen)
            .network(network)
            .clock(Arc::new(SimClock::new(Duration::from_secs(1000 * (1 + at as u64)))));
        let process = Process::new();
        let peer = process.spawn(counters(setup(builder)).start()).await.unwrap().unwrap();
        let events = peer.events();
        self.running.insert(at, Machine { process, peer });
        events
    }

    pub fn peer(&self, at: usize) -> &Peer {
        &self.running[&at].peer
    }

    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.running.values().map(|machine| &machine.peer)
    }

    /// Ends a process; its machine keeps what was synced.
    pub fn kill(&mut self, at: usize) {
        if let Some(machine) = self.running.remove(&at) {
            machine.process.kill();
        }
        if let Some(disk) = self.disks.get_mut(&at) {
            *disk = disk.crash(0);
        }
    }

    /// Lets a peer leave, and ends its process.
    pub async fn leave(&mut self, at: usize) {
        let Machine { process, peer } = &self.running[&at];
        let peer = peer.clone();
        process.spawn(async move { peer.leave(Duration::from_secs(30)).await }).await.unwrap().unwrap();
        self.kill(at);
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        self.running.values().for_each(|machine| machine.process.kill());
    }
}
