//! Simulated machines that all start from one template, as in an autoscaling group.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::archive::Generation;
use crate::disk_identity::DiskRecord;
use crate::error::Failure;
use crate::id::NodeId;
use crate::identity::Token;
use crate::limits::CONDITION_POLL;
use crate::peer::{Builder, Peer};
use crate::task::Process;
use crate::testing::cluster::Setup;
use crate::testing::watch::Watch;
use crate::testing::world::{SimClock, World};
use crate::testing::{PATIENCE, Violation};
use crate::util::lock::lock;

const PORT: u16 = 7400;

/// Simulated machines that share one token and one configuration, and that get their node ids from the cluster.
///
/// Machines are identified by number. Each has a fixed address and one disk, and runs at most one process.
pub struct IdenticalMachines {
    world: World,
    token: Token,
    setup: Setup,
    watch: Arc<Watch>,
    machines: Vec<IdenticalMachine>,
    /// The disks that have ever belonged to each cluster.
    clusters: BTreeMap<[u8; 16], BTreeSet<PathBuf>>,
}

#[derive(Default)]
struct IdenticalMachine {
    /// How many of its disks have been destroyed.
    lost_disks: u32,
    process: Option<Process>,
    started: Arc<Mutex<Option<Result<Peer, String>>>>,
}

impl IdenticalMachines {
    /// Creates a group without running machines. `setup` must set the contacts, and whether peers may bootstrap.
    ///
    /// # Errors
    /// Fails if no token can be generated.
    pub fn new(
        world: World,
        setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, Failure> {
        let (token, setup, watch) = (Token::generate()?, Arc::new(setup), Watch::start());
        Ok(Self { world, token, setup, watch, machines: vec![], clusters: BTreeMap::new() })
    }

    /// Returns the address at which a machine's peer listens.
    pub fn addr(machine: usize) -> SocketAddr {
        SocketAddr::new(World::host(machine), PORT)
    }

    /// Starts a process on a machine, and first kills any process that is running there. The process is unnamed unless
    /// `node` is given. This does not wait for it to join.
    ///
    /// # Errors
    /// Fails if the machine's address is in use.
    pub async fn start(&mut self, machine: usize, node: Option<NodeId>) -> Result<(), Failure> {
        self.kill(machine);
        let (addr, end) = (Self::addr(machine), tokio::time::Instant::now() + PATIENCE);
        let network = loop {
            match self.world.network().bind(addr) {
                // The tasks of a killed process are dropped a moment later.
                Err(_) if tokio::time::Instant::now() < end => tokio::time::sleep(CONDITION_POLL).await,
                bound => break bound?,
            }
        };
        let builder = match node {
            Some(node) => Peer::builder(node).token(self.token.clone()),
            None => Peer::unnamed(self.token.clone()),
        };
        let (dir, uptime) = (self.dir(machine), Duration::from_secs(1000 * (1 + machine as u64)));
        let builder = builder.listen(addr).network(network).clock(Arc::new(SimClock::new(uptime)));
        let builder = builder.store(Arc::new(self.world.disk(&dir))).observer(self.watch.clone());
        let (start, watch, process) = ((self.setup)(builder).start(), self.watch.clone(), Process::new());
        let started = self.machines[machine].started.clone();
        drop(process.spawn(async move {
            let peer = start.await.inspect(|peer| watch.add(peer, &dir, false));
            *lock(&started) = Some(peer.map_err(|e| e.to_string()));
        }));
        self.machines[machine].process = Some(process);
        Ok(())
    }

    /// Kills a machine's process, if it has one. The disk keeps only the data that would survive a power failure.
    pub fn kill(&mut self, machine: usize) {
        if self.machines.len() <= machine {
            self.machines.resize_with(machine + 1, IdenticalMachine::default);
        }
        let peer = self.peer(machine);
        let Some(process) = self.machines[machine].process.take() else { return };
        peer.iter().for_each(|peer| self.watch.look(&peer.shared));
        process.kill();
        peer.iter().for_each(|peer| peer.shared.kill());
        self.machines[machine].started = Arc::default();
        self.world.crash(&self.dir(machine));
        self.note_cluster(machine);
    }

    /// Kills a machine's process and replaces its disk with an empty one.
    pub fn destroy(&mut self, machine: usize) {
        self.kill(machine);
        (0..self.machines.len()).for_each(|machine| self.note_cluster(machine));
        let only_disk = BTreeSet::from([self.dir(machine)]);
        self.clusters.retain(|_, disks| *disks != only_disk);
        if self.clusters.is_empty() {
            self.watch.forget_history();
        }
        self.machines[machine].lost_disks += 1;
    }

    /// Returns a machine's peer, once [`Builder::start`] has returned it.
    pub fn peer(&self, machine: usize) -> Option<Peer> {
        lock(&self.machines.get(machine)?.started).clone()?.ok()
    }

    /// Returns the error of [`Builder::start`] on a machine, if it has failed.
    pub fn error(&self, machine: usize) -> Option<String> {
        lock(&self.machines.get(machine)?.started).clone()?.err()
    }

    /// Returns a machine's process. Use it to freeze the peer, or to spawn tasks that die with it.
    pub fn process(&self, machine: usize) -> Option<Process> {
        self.machines.get(machine)?.process.clone()
    }

    /// Returns the number of clusters that these machines have ever bootstrapped. A cluster does not count if its first
    /// machine's disk was destroyed before a second machine joined, because it has left no trace. A cluster that was
    /// restored from a savepoint does not count either.
    pub fn clusters(&mut self) -> usize {
        (0..self.machines.len()).for_each(|machine| self.note_cluster(machine));
        self.clusters.len()
    }

    /// Checks that there was never more than one cluster, and that no invariant was seen to be violated. The invariants
    /// include that no two processes hold a lease under the same node id, and that generations never overlap.
    ///
    /// # Errors
    /// Returns the first [`Violation`].
    pub fn check(&mut self) -> Result<(), Violation> {
        if let clusters @ 2.. = self.clusters() {
            return Err(Violation {
                invariant: "one_cluster",
                what: format!("{clusters} clusters were bootstrapped"),
            });
        }
        self.watch.first_violation().map_or(Ok(()), Err)
    }

    fn note_cluster(&mut self, machine: usize) {
        let dir = self.dir(machine);
        // A charter is not a cluster until it has admitted a member.
        if let Ok(Some(disk)) = DiskRecord::read(&self.world.disk(&dir))
            && Generation::base_of(disk.raft_id.0) == 0
            && !disk.is_unclaimed_seat()
        {
            self.clusters.entry(disk.cluster_id.0).or_default().insert(dir);
        }
    }

    fn dir(&self, machine: usize) -> PathBuf {
        format!("machine-{machine}/{}", self.machines[machine].lost_disks).into()
    }
}

impl Drop for IdenticalMachines {
    fn drop(&mut self) {
        (0..self.machines.len()).for_each(|machine| self.kill(machine));
    }
}
