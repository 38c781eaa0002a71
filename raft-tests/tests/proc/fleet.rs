//! A cluster of processes: each with a directory, a port and a certificate of its own.

use chaos_process::{PeerConfig, PemIdentity};
use standin::actor::Actor;
use standin::id::{ActorId, NodeId, RaftId};
use standin::identity::{DevAuthority, Identity, Role};
use standin::{MemberStatus, Standing, Status};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;
use tokio::time::Instant;

use super::actors::Keeper;
use super::evidence::{Evidence, Told};
use super::process::{LOOK_EVERY, Process};
use super::words::{Answer, PeerRole, Sight, Want};
use crate::support::{PATIENCE, logs};

pub const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// Peers `peer-1` to `peer-N`; `peer-1` founded the cluster. Indexes count from 0.
pub struct Fleet {
    authority: DevAuthority,
    root: TempDir,
    seats: Vec<Seat>,
    disks: BTreeMap<RaftId, PathBuf>,
    pub evidence: Arc<Evidence>,
}

struct Seat {
    node: NodeId,
    dir: PathBuf,
    lives: u32,
    addr: SocketAddr,
    environment: Vec<(&'static str, &'static str)>,
    process: Option<Process>,
}

/// Where a restarted peer listens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Same,
    Other,
}

impl Fleet {
    /// Starts `n` peers, and waits until all hold their leases and vote. Any minority may then be killed.
    pub async fn start(n: usize) -> Self {
        Self::start_with(n, &[]).await
    }

    /// The same; `odd` are additions to the environment of some.
    pub async fn start_with(n: usize, odd: &[(usize, &[(&'static str, &'static str)])]) -> Self {
        logs();
        let root = tempfile::tempdir().unwrap();
        let evidence = Arc::new(Evidence::new(root.path().join("journal")));
        let authority = DevAuthority::create("test").unwrap();
        let mut fleet = Self { authority, root, seats: vec![], disks: BTreeMap::new(), evidence };
        for at in 0..n {
            fleet.add_with(odd.iter().find(|(odd, _)| *odd == at).map_or(vec![], |(_, e)| e.to_vec())).await;
            if at == 0 {
                fleet.process(0).joined().await;
            }
        }
        fleet.joined().await;
        fleet.all_vote().await;
        fleet
    }

    /// Starts a peer under a name that nobody had. Does not wait until it has joined.
    pub async fn add(&mut self) -> usize {
        self.add_with(vec![]).await
    }

    async fn add_with(&mut self, environment: Vec<(&'static str, &'static str)>) -> usize {
        let at = self.seats.len();
        let node = NodeId::new(format!("peer-{}", at + 1)).unwrap();
        let dir = self.root.path().join(node.as_str()).join("1");
        self.seats.push(Seat { node, dir, lives: 1, addr: ANY_PORT, environment, process: None });
        self.spawn(at, ANY_PORT).await;
        at
    }

    pub fn process(&self, at: usize) -> &Process {
        self.seats[at].process.as_ref().expect("it runs")
    }

    pub fn node(&self, at: usize) -> NodeId {
        self.seats[at].node.clone()
    }

    pub fn dir(&self, at: usize) -> PathBuf {
        self.seats[at].dir.clone()
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.seats.iter().enumerate().filter_map(|(at, seat)| Some((at, seat.process.as_ref()?)))
    }

    /// Any peer that runs, other than one.
    pub fn other_than(&self, at: usize) -> Process {
        self.running().find(|(other, _)| *other != at).map(|(_, p)| p.clone()).expect("another runs")
    }

    /// A certificate for a program outside the cluster.
    pub fn outsider(&self, name: &str) -> Identity {
        let century = Duration::from_secs(100 * 365 * 24 * 3600);
        let name = NodeId::new(name).unwrap();
        self.authority.issue_as(Role::Client, &name, UNIX_EPOCH, UNIX_EPOCH + century).unwrap()
    }

    /// What a new process for a node is to be.
    pub fn role(&self, at: usize, dir: PathBuf, listen: SocketAddr) -> PeerRole {
        let seat = &self.seats[at];
        let living: Vec<_> =
            self.running().filter(|(other, _)| *other != at).map(|(_, p)| p.addr()).collect();
        // With nobody there, where they were: they may come back.
        let known = self.seats.iter().map(|s| s.addr).filter(|addr| addr.port() != 0);
        let config = PeerConfig {
            node: seat.node.clone(),
            identity: PemIdentity::issue(&self.authority, &seat.node).unwrap(),
            data_dir: dir,
            listen,
            bootstrap: at == 0 && living.is_empty(),
            contacts: if living.is_empty() { known.collect() } else { living },
        };
        PeerRole { config, journal: self.evidence.journal().clone() }
    }

    async fn spawn(&mut self, at: usize, listen: SocketAddr) {
        let role = self.role(at, self.dir(at), listen);
        let process = Process::start(role, &self.seats[at].environment).await;
        let process = process.unwrap_or_else(|why| panic!("{}: {why}", self.seats[at].node));
        self.seats[at].addr = process.addr();
        self.seats[at].process = Some(process);
    }

    /// Waits until all running peers are members and know each other's processes, and notes their disks. New disks may
    /// not vote yet.
    pub async fn joined(&mut self) {
        let running: Vec<_> = self.running().map(|(at, p)| (at, p.clone())).collect();
        for (at, process) in running {
            let sight = process.joined().await;
            let Some(me) = sight.status.members.get(process.node()) else { continue };
            let dir = self.dir(at);
            let first = self.disks.entry(me.raft_id).or_insert_with(|| dir.clone());
            assert_eq!(*first, dir, "{} was given to two disks", me.raft_id);
        }
        // A peer whose log lags would send calls to a dead predecessor, and their outcome would be unknown.
        self.all_agree("aware of all processes", |_, _| true).await;
    }

    /// Waits until every running peer knows that all of them vote. A peer gets its lease before its vote, and until the
    /// change of voters is complete, the loss of one disk can leave the old voters without a majority for good.
    pub async fn all_vote(&self) {
        self.all_agree("aware that all vote", |status, member| !status.joint && member.votes).await;
    }

    /// Waits until every running peer knows every running process as a member that meets a condition.
    async fn all_agree(&self, what: &str, condition: impl Fn(&Status, &MemberStatus) -> bool) {
        let mut processes = vec![];
        for (_, process) in self.running() {
            processes.push(process.joined().await.status.incarnation);
        }
        let agrees = |Sight { status, .. }: &Sight| {
            let meeting = status.members.values().filter(|member| condition(status, member));
            meeting.filter(|member| processes.contains(&Some(member.incarnation))).count() == processes.len()
        };
        for (_, process) in self.running() {
            process.wait(what, agrees).await;
        }
    }

    /// Which peer leads, by its own word and that of a quorum.
    pub async fn leader(&self) -> usize {
        let end = Instant::now() + PATIENCE;
        while Instant::now() < end {
            for (at, process) in self.running() {
                if process.look().await.is_some_and(|sight| sight.status.leads && sight.status.holds_lease) {
                    return at;
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        panic!("nobody leads");
    }

    /// SIGKILL.
    pub async fn kill(&mut self, at: usize) {
        let process = self.seats[at].process.take().expect("it runs");
        process.kill();
        process.wait_dead().await;
    }

    /// The power goes out everywhere.
    pub async fn kill_all(&mut self) {
        self.running().for_each(|(_, process)| process.kill());
        for seat in &mut self.seats {
            if let Some(process) = seat.process.take() {
                process.wait_dead().await;
            }
        }
    }

    /// Leaves a process to itself, so that another can be started in its place.
    pub fn let_go(&mut self, at: usize) -> Process {
        self.seats[at].process.take().expect("it runs")
    }

    /// Takes a process into the fleet that was started in another way.
    pub fn take_in(&mut self, at: usize, process: Process, dir: PathBuf) {
        self.seats[at].addr = process.addr();
        self.seats[at].process = Some(process);
        self.seats[at].dir = dir;
    }

    /// Starts a process on the disk that its predecessor left.
    pub async fn restart(&mut self, at: usize, port: Port) {
        let listen = if port == Port::Same { self.seats[at].addr } else { ANY_PORT };
        self.spawn(at, listen).await;
    }

    /// The power is back. Does not wait until they have joined.
    pub async fn restart_all(&mut self, port: Port) {
        for at in 0..self.seats.len() {
            self.restart(at, port).await;
        }
    }

    /// Starts a process under a node id with an empty disk. Does not wait until it has joined.
    pub async fn replace(&mut self, at: usize, port: Port) {
        let dir = self.new_dir(at);
        self.seats[at].dir = dir;
        self.restart(at, port).await;
    }

    pub fn new_dir(&mut self, at: usize) -> PathBuf {
        let seat = &mut self.seats[at];
        seat.lives += 1;
        self.root.path().join(seat.node.as_str()).join(seat.lives.to_string())
    }

    /// Creates actors that wait for their homes, and names them.
    pub async fn create(&self, homes: &[usize]) -> Vec<String> {
        self.create_with(homes, None).await
    }

    /// The same; others may run them after so many milliseconds.
    pub async fn create_with(&self, homes: &[usize], stand_in_ms: Option<u64>) -> Vec<String> {
        let mut keys = vec![];
        for (number, home) in homes.iter().enumerate() {
            let key = format!("{}-{number}", self.node(*home));
            let want = Want::Create { key: key.clone(), home: self.node(*home), stand_in_ms };
            match self.process(0).ask(want).await {
                Ok(Answer::Done(Ok(()))) => keys.push(key),
                other => panic!("{key} could not be created: {other:?}"),
            }
        }
        keys
    }

    /// Everything that must hold once nothing more happens: the invariants of docs/reference/guarantees.md, from
    /// outside.
    pub async fn check(&mut self, strays: usize) {
        self.joined().await;
        let Sight { status, actors, .. } = self.calm().await;
        for (_, process) in self.running() {
            let as_far = |s: &Sight| s.status.members == status.members;
            let own = process.wait("as far as the others", as_far).await.status;
            // Invariant 2.
            let newest = own.members.get(process.node()).map(|m| m.incarnation);
            assert_eq!(own.incarnation, newest, "{} is not its node's newest process", process.node());
        }
        let mut disks: Vec<_> = status.members.values().map(|m| m.raft_id).collect();
        disks.sort_unstable();
        disks.dedup();
        assert_eq!(disks.len(), status.members.len(), "two members share a disk: {status:?}");
        // Invariants 6 and 9: fresh writes commit everywhere, and every earlier one is where it was promised.
        let (by, mut kept) = (self.other_than(usize::MAX), BTreeMap::new());
        for key in
            actors.values().map(|line| &line.id).filter(|id| id.kind() == Keeper::KIND).map(ActorId::key)
        {
            self.write(&by, key).await;
            kept.insert(key.to_owned(), read(&by, key).await);
        }
        self.evidence.check(&kept, strays);
    }

    /// Makes one durable write. Only a lease that lapses during the call excuses an attempt that fails.
    pub async fn write(&self, by: &Process, key: &str) {
        loop {
            let lapses = by.lapses();
            match self.evidence.note(by, key, true, PATIENCE).await {
                Told::Durable => return,
                Told::Error(error) => by.expect_lapse(lapses, key, &error).await,
                other => panic!("{key} takes no fresh write: {other:?}"),
            }
        }
    }

    /// Waits until every actor runs and has its copies, every peer is up, and all voters are in place.
    pub async fn calm(&self) -> Sight {
        self.all_vote().await;
        let settled = |Sight { status, .. }: &Sight| {
            status.members.values().all(|m| m.standing == Standing::Up && m.votes)
                && !status.joint
                && status.actors_hosted == status.actors
                && status.short_of_copies == 0
        };
        self.other_than(usize::MAX).wait("calm", settled).await
    }
}

pub async fn read(by: &Process, key: &str) -> Vec<u64> {
    loop {
        let lapses = by.lapses();
        match by.ask(Want::Read { key: key.to_owned(), deadline: PATIENCE }).await {
            Ok(Answer::Kept(Ok(tokens))) => return tokens,
            Ok(Answer::Kept(Err(error))) => by.expect_lapse(lapses, key, &error).await,
            other => panic!("{key} cannot be read: {other:?}"),
        }
    }
}

/// Waits until something outside the cluster is so.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < end, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
