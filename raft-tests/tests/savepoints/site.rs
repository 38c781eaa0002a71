//! Simulated machines with a store, for the tests of this folder.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Kind, Policy};
use standin::savepoint::Location;
use standin::testing::{IdenticalMachines, MemoryLocation, RequestFate, World};
use standin::{Builder, Peer, PhaseStatus, Placement, Standing, Status};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::bulk::{Bulk, noise};
use crate::support::{Add, Counter, PATIENCE, bulk, counters, logs, until};

pub const RECOVER_AFTER: Duration = Duration::from_secs(5);
const EVERY: Duration = Duration::from_secs(3600);

/// An actor without copies.
#[derive(Serialize, Deserialize)]
pub struct Cache;

impl Actor for Cache {
    const KIND: &'static str = "cache";
    fn policy() -> Policy {
        Policy { copies: 0, ..Policy::default() }
    }
}

/// What the store does with the requests of one machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Faults {
    pub reads: Option<ErrorKind>,
    pub writes: Option<ErrorKind>,
    /// The error of the uploads of packs, which takes precedence over `writes`.
    pub packs: Option<ErrorKind>,
    /// How long it takes to upload a pack.
    pub upload: Duration,
    /// How long every reply takes.
    pub latency: Duration,
    /// If set, how long the request to list the savepoints takes, and how long its reply takes.
    pub listing: Option<(Duration, Duration)>,
}

/// The settings of the processes that start next.
#[derive(Clone)]
pub struct Template {
    pub store: Option<MemoryLocation>,
    pub recover_after: Option<Duration>,
    pub every: Duration,
    pub peers: usize,
    pub contacts: Range<usize>,
    /// Makes savepoints share parts of 8 kB or more, and limits parts to 14 KiB.
    pub has_small_chunks: bool,
    machine: usize,
}

/// The requests of all machines that write packs.
#[derive(Default)]
pub struct Uploads {
    /// Makes one of this many requests fail.
    pub fails_every: Option<u64>,
    /// Packs whose reads fail once they are stored.
    pub unreadable: Vec<String>,
    /// Files that can be neither written nor deleted.
    pub locked: Vec<String>,
    requests: u64,
    /// The paths of the other requests.
    pub paths: Vec<String>,
}

pub struct Site {
    pub world: World,
    pub store: MemoryLocation,
    pub machines: IdenticalMachines,
    pub uploads: Arc<Mutex<Uploads>>,
    template: Arc<Mutex<Template>>,
    faults: Arc<Mutex<BTreeMap<usize, Faults>>>,
}

fn location(
    store: &MemoryLocation,
    machine: usize,
    faults: Arc<Mutex<BTreeMap<usize, Faults>>>,
    uploads: Arc<Mutex<Uploads>>,
) -> Location {
    store.with_faults(move |path, writes| {
        let faults = faults.lock().unwrap().get(&machine).copied().unwrap_or_default();
        let mut fate = RequestFate::default();
        fate.error = if writes { faults.writes } else { faults.reads };
        fate.request_delay = if writes && path.contains('.') { faults.upload } else { Duration::ZERO };
        fate.reply_delay = faults.latency;
        if writes && path.contains('.') {
            fate.error = faults.packs.or(fate.error);
            let mut uploads = uploads.lock().unwrap();
            uploads.requests += 1;
            if uploads.fails_every.is_some_and(|every| uploads.requests.is_multiple_of(every)) {
                fate.error = Some(ErrorKind::ConnectionReset);
            }
            uploads.paths.extend(fate.error.is_none().then(|| path.to_owned()));
        }
        if !writes && uploads.lock().unwrap().unreadable.iter().any(|pack| pack == path) {
            fate.error = Some(ErrorKind::Other);
        }
        if writes && uploads.lock().unwrap().locked.iter().any(|file| file == path) {
            fate.error = Some(ErrorKind::PermissionDenied);
        }
        if let Some(delays) = faults.listing.filter(|_| path == "savepoints") {
            (fate.request_delay, fate.reply_delay) = delays;
        }
        fate
    })
}

impl Site {
    /// No machine runs yet. Savepoints are only taken on request.
    pub fn new(seed: u64, store: MemoryLocation, peers: usize, recover_after: Option<Duration>) -> Self {
        logs();
        let template = Template {
            store: Some(store.clone()),
            recover_after,
            every: EVERY,
            peers,
            contacts: 0..peers,
            has_small_chunks: false,
            machine: 0,
        };
        let (template, faults) = (Arc::new(Mutex::new(template)), Arc::<Mutex<_>>::default());
        let uploads = Arc::<Mutex<Uploads>>::default();
        let (current, shared_faults, shared_uploads) =
            (template.clone(), Arc::clone(&faults), uploads.clone());
        let setup = move |peer: Builder| {
            let Template { store, recover_after, every, peers, contacts, has_small_chunks, machine } =
                current.lock().unwrap().clone();
            let peer = bulk::kinds(counters(peer)).contacts(contacts.map(IdenticalMachines::addr));
            let peer = peer.bootstrap_expect(peers).kind(Kind::of::<Cache>());
            let peer = if has_small_chunks { peer.cut_from(2000) } else { peer };
            let Some(store) = store else { return peer };
            let peer = peer
                .savepoints(location(&store, machine, shared_faults.clone(), shared_uploads.clone()))
                .savepoint_every(every);
            recover_after.into_iter().fold(peer, Builder::recover_after)
        };
        let world = World::new(seed);
        Self {
            machines: IdenticalMachines::new(world.clone(), setup).unwrap(),
            world,
            store,
            uploads,
            template,
            faults,
        }
    }

    /// A running cluster that has a savepoint in which each of its counters is 1.
    pub async fn running(seed: u64, peers: usize, recover_after: Option<Duration>) -> Self {
        let mut site = Self::new(seed, MemoryLocation::new("job"), peers, recover_after);
        site.start(0..peers).await;
        let peer = site.formed(0..peers).await;
        let counters = (0..COUNTERS).map(|key| (key.to_string(), Counter { n: 1 }));
        peer.create_many(counters, Placement::Spread)
            .await
            .into_iter()
            .for_each(|created| drop(created.unwrap()));
        peer.savepoint(PATIENCE).await.unwrap();
        site
    }

    pub fn configure(&self, change: impl FnOnce(&mut Template)) {
        change(&mut self.template.lock().unwrap());
    }

    pub fn set_faults(&self, machines: Range<usize>, faults: Faults) {
        self.faults.lock().unwrap().extend(machines.map(|machine| (machine, faults)));
    }

    pub async fn start(&mut self, machines: Range<usize>) {
        for machine in machines {
            self.configure(|template| template.machine = machine);
            self.machines.start(machine, None).await.unwrap();
        }
    }

    pub fn destroy(&mut self, machines: Range<usize>) {
        machines.for_each(|machine| self.machines.destroy(machine));
    }

    pub fn peer(&self, machine: usize) -> Peer {
        self.machines.peer(machine).unwrap()
    }

    /// Waits until exactly these machines are up and vote, and all copies exist. Returns the first one's peer.
    pub async fn formed(&self, machines: Range<usize>) -> Peer {
        for machine in machines.clone() {
            until("the machine has joined", || {
                assert_eq!(self.machines.error(machine), None);
                self.machines.peer(machine).is_some()
            })
            .await;
            self.peer(machine).joined(PATIENCE).await.unwrap();
        }
        let voters =
            |s: &Status| s.members.values().filter(|m| m.votes && m.standing == Standing::Up).count();
        let is_formed = |s: &Status| !s.joint && voters(s) == machines.len() && s.short_of_copies == 0;
        let peer = self.peer(machines.start);
        peer.wait_until(is_formed, PATIENCE).await.unwrap();
        peer
    }

    /// Waits until a machine's process has failed, and returns the reason.
    pub async fn failure(&self, machine: usize) -> String {
        let failure = || match self.machines.peer(machine).map(|peer| peer.status().phase) {
            Some(PhaseStatus::Failed(why)) => Some(why),
            _ => self.machines.error(machine),
        };
        until("the process has failed", || failure().is_some()).await;
        failure().unwrap()
    }

    /// The names of the savepoints, newest first.
    pub async fn savepoints(&self) -> Vec<String> {
        self.store.location().list().await.unwrap().into_iter().map(|savepoint| savepoint.name).collect()
    }

    pub fn generations(&self) -> usize {
        self.store.paths().iter().filter(|path| path.starts_with("generations/")).count()
    }

    /// A running cluster with small chunks, and without actors.
    pub async fn sharing(seed: u64, peers: usize) -> Self {
        let mut site = Self::new(seed, MemoryLocation::new("job"), peers, Some(RECOVER_AFTER));
        site.configure(|template| template.has_small_chunks = true);
        site.start(0..peers).await;
        site.formed(0..peers).await.savepoint(PATIENCE).await.unwrap();
        site
    }

    /// The total size of the objects whose paths start with a prefix.
    pub fn stored_bytes(&self, prefix: &str) -> usize {
        let paths = self.store.paths().into_iter().filter(|path| path.starts_with(prefix));
        paths.map(|path| self.store.get(&path).unwrap().len()).sum()
    }

    /// The first packs of the parts that were uploaded for a savepoint.
    pub fn shared_packs_of(&self, savepoint: &str) -> Vec<String> {
        let is_pack =
            |path: &String| path.starts_with(&format!("packs/{savepoint}/")) && path.ends_with(".0");
        self.store.paths().into_iter().filter(is_pack).collect()
    }

    pub fn flip_byte(&self, path: &str, at: usize) {
        let mut bytes = self.store.get(path).unwrap();
        bytes[at] ^= 1;
        self.store.set(path, Some(bytes));
    }

    /// The path of a pack with checkpoints.
    pub fn pack_of(&self, savepoint: &str) -> String {
        let is_it =
            |path: &String| path.contains(savepoint) && path.ends_with(".0") && !path.ends_with("/0.0");
        self.store.paths().into_iter().find(is_it).unwrap()
    }
}

pub const COUNTERS: usize = 24;

/// Adds to every counter durably, and asserts that each then has this sum.
pub async fn add_to_all(peer: &Peer, n: u64, sum: u64) {
    for key in 0..COUNTERS {
        let counter = ActorRef::<Counter>::new(key.to_string()).unwrap();
        assert_eq!(peer.ask_durable(&counter, Add(n), PATIENCE).await.unwrap(), sum, "counter {key}");
    }
}

/// Creates an actor with `noise(n, length)` for each number `n`.
pub async fn create_bulks(peer: &Peer, numbers: Range<u64>, length: usize) {
    let bulks = numbers.map(|n| (n.to_string(), Bulk { bytes: noise(n, length) }));
    peer.create_many(bulks, Placement::Spread).await.into_iter().for_each(|created| drop(created.unwrap()));
}

pub fn bulk_named(number: u64) -> ActorRef<Bulk> {
    ActorRef::new(number.to_string()).unwrap()
}
