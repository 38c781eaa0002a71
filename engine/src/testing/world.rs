//! What a simulated cluster stands on: a network, disks and clocks, all made from one seed.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

use crate::clock::{Clock, Mono};
use crate::store::MemoryStore;
use crate::transport::SimNetwork;
use crate::util::collections::VecMap;
use crate::util::lock::lock;
use crate::util::prng::Prng;

/// How long a disk takes to sync, if nothing else is said.
const SYNC: Duration = Duration::from_micros(1500);

/// Separates the peers' random numbers from those of the network and the disks.
const NONCE_SALT: u64 = 0x6e6f_6e63_6573_0000;

/// The environment of a simulation: its network, disks and source of randomness. Clones refer to the same world.
///
/// The simulation runs on a single-threaded tokio runtime with a paused clock, which jumps from one event to the next.
/// A run therefore takes only the time that is needed to compute its events.
///
/// On a new runtime, one seed always gives the same run, in any process. The test's own code must be deterministic too:
/// the seed does not control the wall clock, the order of a `HashMap`, a `tokio::select!` without `biased`, the order
/// in which a `tokio::sync::watch` channel wakes its receivers, or other threads.
#[derive(Clone)]
pub struct World {
    network: SimNetwork,
    disks: Arc<Mutex<VecMap<PathBuf, MemoryStore>>>,
    random: Arc<Mutex<Prng>>,
    sync: Duration,
}

impl World {
    /// Creates a world without peers from a random seed. Call this on a current-thread runtime with a paused clock.
    ///
    /// The seed of a runtime's first world also determines the library's nonces, ids and election timeouts on that
    /// runtime, which makes them predictable. Do not run production peers or clients there.
    pub fn new(seed: u64) -> Self {
        crate::task::simulation::start(seed ^ NONCE_SALT);
        Self {
            network: SimNetwork::new(seed),
            disks: Arc::default(),
            random: Arc::new(Mutex::new(Prng::new(!seed))),
            sync: SYNC,
        }
    }

    /// Sets how long a disk sync takes. The default is 1.5 ms.
    #[must_use]
    pub fn with_sync(mut self, sync: Duration) -> Self {
        self.sync = sync;
        self
    }

    /// Returns the simulated network.
    pub fn network(&self) -> &SimNetwork {
        &self.network
    }

    /// Returns the IP address of the host for the peer with this index.
    pub fn host(at: usize) -> IpAddr {
        let at = u16::try_from(at).unwrap_or(u16::MAX).to_be_bytes();
        IpAddr::V4(Ipv4Addr::new(10, 0, at[0], at[1]))
    }

    /// Returns the disk with this name, and creates an empty one if it does not exist.
    pub fn disk(&self, name: &Path) -> MemoryStore {
        lock(&self.disks).entry(name.to_owned()).or_insert_with(|| MemoryStore::new(self.sync)).clone()
    }

    /// What a power failure leaves of a disk: all that was synced, and some of what was not.
    pub(super) fn crash(&self, name: &Path) {
        let mut disks = lock(&self.disks);
        if let Some(disk) = disks.get_mut(name) {
            let unsynced = disk.unsynced() as u64;
            let kept = lock(&self.random).below(unsynced + 1);
            *disk = disk.crash(usize::try_from(kept).unwrap_or(0));
        }
    }

    /// What an orderly end leaves of a disk: everything.
    pub(super) fn close(&self, name: &Path) {
        if let Some(disk) = lock(&self.disks).get_mut(name) {
            *disk = disk.crash(usize::MAX);
        }
    }

    /// Copies a disk that no process uses.
    pub(super) fn copy(&self, from: &Path, to: &Path) {
        let copy = self.disk(from).backup();
        lock(&self.disks).insert(to.to_owned(), copy);
    }
}

/// The clock of a simulated machine. It follows the simulation's time, with its own offset and drift.
pub struct SimClock {
    /// Since when, from which reading on, and by how many parts per million too fast it runs.
    course: Mutex<(Instant, u64, i64)>,
}

impl SimClock {
    /// Creates a clock without drift whose initial reading is `offset`.
    pub fn new(offset: Duration) -> Self {
        let reading = u64::try_from(offset.as_nanos()).unwrap_or(u64::MAX / 2);
        Self { course: Mutex::new((Instant::now(), reading, 0)) }
    }

    /// Sets the clock's drift from now on, in parts per million. A positive value makes the clock run fast, and a
    /// negative value makes it run slow.
    pub fn drift(&self, ppm: i64) {
        let reading = self.now().0;
        *lock(&self.course) = (Instant::now(), reading, ppm);
    }
}

impl Clock for SimClock {
    fn now(&self) -> Mono {
        let (since, reading, ppm) = *lock(&self.course);
        let nanos = i128::try_from(since.elapsed().as_nanos()).unwrap_or(i128::MAX >> 64);
        let nanos = if ppm == 0 { nanos } else { nanos + nanos * i128::from(ppm) / 1_000_000 };
        Mono(reading.saturating_add(u64::try_from(nanos).unwrap_or(0)))
    }
}
