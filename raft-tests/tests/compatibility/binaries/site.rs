//! Peers in processes of different binaries, the load on them, and its checker.

use chaos_process::{NoAnswer, Process, spawn};
use raft_tests::job_process::reserved_port;
use standin::Client;
use standin::id::NodeId;
use standin::identity::{DevAuthority, Role};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::peer::{Launch, NumberLedger, PeerTask, PeerView, ReadLedger, TaskOutcome, ledger};

/// The old libraries are not optimised, and the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
const LOG_FILTER: &str = "standin=info,standin_engine::raft::state_machine=debug";
/// Short enough that a peer with an empty directory soon needs a snapshot.
pub const FREQUENT_SNAPSHOTS: u64 = 64;

type PeerProcess = Arc<Process<PeerTask, TaskOutcome>>;

/// The peer program that `scripts/older` has compiled under a name.
pub fn binary(name: &str) -> PathBuf {
    let root = std::env::var_os("STANDIN_OLDER").expect("run this test with `make test-upgrade`");
    Path::new(&root).join(name).join("peer")
}

/// Retries until `attempt` succeeds. Its last error explains a timeout.
pub async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(why) => assert!(Instant::now() < end, "not in time: {what}: {why}"),
        }
        sleep(POLL).await;
    }
}

fn key(at: usize) -> String {
    format!("ledger-{at}")
}

/// What the caller of one ledger was told about the numbers from 1 to `sent`.
#[derive(Default)]
struct CallRecord {
    sent: u64,
    acknowledged: BTreeSet<u64>,
    unknown: BTreeSet<u64>,
}

/// What the callers share with the test.
struct Traffic {
    /// The peers through which calls are made.
    entrances: Mutex<Vec<Option<PeerProcess>>>,
    records: Vec<Mutex<CallRecord>>,
    is_running: AtomicBool,
}

impl Traffic {
    /// Appends numbers to one ledger, through each peer in turn. No number is sent twice.
    async fn call(self: Arc<Self>, at: usize) {
        for via in (0..self.records.len()).cycle() {
            sleep(POLL).await;
            if !self.is_running.load(Ordering::SeqCst) {
                return;
            }
            let Some(process) = self.entrances.lock().unwrap()[via].clone() else { continue };
            let number = self.records[at].lock().unwrap().sent + 1;
            let outcome = process.ask(PeerTask::Append { key: key(at), number }).await;
            let mut record = self.records[at].lock().unwrap();
            record.sent = number;
            match outcome {
                Ok(TaskOutcome::Done) => record.acknowledged.insert(number),
                Ok(TaskOutcome::Failed { may_have_run: false, .. }) | Err(NoAnswer::NotSent) => continue,
                _ => record.unknown.insert(number),
            };
        }
    }
}

/// A cluster on loopback in which each peer is the home of one ledger.
pub struct MixedCluster {
    dir: TempDir,
    authority: DevAuthority,
    processes: Vec<Option<PeerProcess>>,
    addrs: Vec<Option<SocketAddr>>,
    /// Each peer keeps its port for clients when it restarts.
    client_ports: Vec<SocketAddr>,
    traffic: Arc<Traffic>,
    callers: Vec<JoinHandle<()>>,
    /// The program number of the processes that start from now on.
    pub program: u64,
    /// Their snapshot interval.
    pub snapshot_interval: u64,
    /// Their directory for savepoints. Earlier programs ignore it.
    pub savepoints: Option<String>,
}

impl MixedCluster {
    /// Starts a cluster of one binary, and the load on it.
    pub async fn start(peers: usize, binary: &Path) -> Self {
        let mut cluster = Self {
            dir: tempfile::tempdir().unwrap(),
            authority: DevAuthority::create("upgrade").unwrap(),
            processes: vec![None; peers],
            addrs: vec![None; peers],
            client_ports: (0..peers).map(|_| reserved_port()).collect(),
            traffic: Arc::new(Traffic {
                entrances: Mutex::new(vec![None; peers]),
                records: (0..peers).map(|_| Mutex::default()).collect(),
                is_running: AtomicBool::new(false),
            }),
            callers: vec![],
            program: 0,
            snapshot_interval: FREQUENT_SNAPSHOTS,
            savepoints: None,
        };
        for at in 0..peers {
            cluster.launch(at, binary).await;
            cluster.join(at).await.unwrap();
        }
        for at in 0..peers {
            let create = PeerTask::Create { key: key(at), next: key((at + 1) % peers) };
            cluster.perform(at, create).await.unwrap();
        }
        cluster.start_load();
        cluster.settle().await;
        cluster
    }

    fn file(&self, at: usize, extension: &str) -> PathBuf {
        self.dir.path().join(format!("peer-{at}.{extension}"))
    }

    /// Starts a process on the peer's directory and on a new port.
    pub async fn launch(&mut self, at: usize, binary: &Path) {
        let node = NodeId::new(format!("peer-{at}")).unwrap();
        let identity = self.authority.issue(&node).unwrap();
        self.addrs[at] = None;
        let launch = Launch {
            node,
            pem: [identity.chain_pem(), identity.key_pem(), identity.roots_pem()].map(str::to_owned),
            data_dir: self.file(at, "data"),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            client_port: self.client_ports[at],
            contacts: self.addrs.iter().flatten().copied().collect(),
            program: self.program,
            snapshot_interval: self.snapshot_interval,
            savepoints: self.savepoints.clone(),
        };
        let mut command = Command::new(binary);
        command.env("RUST_LOG", LOG_FILTER).stderr(File::create(self.file(at, "log")).unwrap());
        let started = Process::start(spawn(command).unwrap(), &launch, drop).await;
        let process = started.unwrap_or_else(|why| panic!("{}: {why}", binary.display()));
        self.addrs[at] = Some(process.addr());
        self.processes[at] = Some(Arc::new(process));
    }

    /// Waits until a peer has joined, and then sends calls through it, too.
    pub async fn join(&self, at: usize) -> Result<(), String> {
        self.perform(at, PeerTask::Join).await?;
        self.traffic.entrances.lock().unwrap()[at].clone_from(&self.processes[at]);
        Ok(())
    }

    async fn ask(&self, at: usize, task: PeerTask) -> TaskOutcome {
        self.processes[at].as_ref().expect("the peer runs").ask(task).await.expect("the process answers")
    }

    pub async fn perform(&self, at: usize, task: PeerTask) -> Result<(), String> {
        match self.ask(at, task).await {
            TaskOutcome::Failed { why, .. } => Err(why),
            _ => Ok(()),
        }
    }

    pub async fn view(&self, at: usize) -> PeerView {
        let TaskOutcome::View(view) = self.ask(at, PeerTask::Look).await else { panic!("no view") };
        view
    }

    /// Sends SIGKILL, and waits until the process is gone.
    pub async fn kill(&mut self, at: usize) {
        self.traffic.entrances.lock().unwrap()[at] = None;
        if let Some(process) = self.processes[at].take() {
            process.kill();
            process.exited().await.unwrap();
        }
    }

    pub async fn kill_all(&mut self) {
        for at in 0..self.processes.len() {
            self.kill(at).await;
        }
    }

    pub fn erase(&self, at: usize) {
        fs::remove_dir_all(self.file(at, "data")).unwrap();
    }

    /// Kills a peer's process if it runs, starts a binary in its place, and waits until the cluster has recovered.
    pub async fn restart(&mut self, at: usize, binary: &Path) {
        self.kill(at).await;
        self.launch(at, binary).await;
        self.join(at).await.unwrap();
        self.settle().await;
    }

    /// Drains a peer, and restarts it.
    pub async fn roll(&mut self, at: usize, binary: &Path) {
        self.perform(at, PeerTask::Drain).await.unwrap();
        self.restart(at, binary).await;
    }

    pub async fn client(&self) -> Client {
        let (name, expiry) =
            (NodeId::new("shop").unwrap(), UNIX_EPOCH + Duration::from_hours(24 * 365 * 100));
        let identity = self.authority.issue_as(Role::Client, &name, UNIX_EPOCH, expiry).unwrap();
        Client::connect(identity, self.client_ports.clone()).await.unwrap()
    }

    /// Reads every ledger often enough for the client to connect to its host.
    pub async fn read_all_with(&self, client: &Client) {
        for at in (0..self.client_ports.len()).cycle().take(30) {
            client.ask_within(&ledger(&key(at)), ReadLedger, TIMEOUT).await.unwrap();
            sleep(POLL).await;
        }
    }

    /// What the peer's newest process has logged.
    pub fn log(&self, at: usize) -> String {
        String::from_utf8_lossy(&fs::read(self.file(at, "log")).unwrap()).into_owned()
    }

    /// Waits until a peer logs a line with some text, and returns the line.
    pub async fn logged(&self, at: usize, text: &str) -> String {
        let find = async || self.log(at).lines().find(|line| line.contains(text)).map(str::to_owned);
        eventually(text, async || find().await.ok_or(format!("peer-{at} has not logged it"))).await
    }

    /// Waits until every peer votes and runs its ledger, and until every ledger has acknowledged further calls.
    pub async fn settle(&self) {
        let peers = self.processes.len();
        for at in 0..peers {
            eventually("a healthy cluster", async || {
                let view = self.view(at).await;
                let is_healthy = view.is_settled && view.voters == peers && view.actors_here == 1;
                is_healthy.then_some(()).ok_or(format!("peer-{at}: {view:?}"))
            })
            .await;
        }
        if self.callers.is_empty() {
            return;
        }
        let count = |at: usize| self.traffic.records[at].lock().unwrap().acknowledged.len();
        let goals: Vec<usize> = (0..peers).map(|at| count(at) + peers).collect();
        for (at, goal) in goals.into_iter().enumerate() {
            eventually("acknowledged calls", async || (count(at) >= goal).then_some(()).ok_or(key(at))).await;
        }
    }

    /// Waits until a peer has applied this many further log entries.
    pub async fn advance(&self, at: usize, entries: u64) {
        let goal = self.view(at).await.applied + entries;
        eventually("further log entries", async || {
            let applied = self.view(at).await.applied;
            (applied >= goal).then_some(()).ok_or(format!("{applied} of {goal}"))
        })
        .await;
    }

    pub fn start_load(&mut self) {
        self.traffic.is_running.store(true, Ordering::SeqCst);
        let callers = (0..self.processes.len()).map(|at| tokio::spawn(self.traffic.clone().call(at)));
        self.callers = callers.collect();
    }

    /// The numbers that each ledger has acknowledged so far.
    pub fn acknowledged(&self) -> Vec<BTreeSet<u64>> {
        self.traffic.records.iter().map(|record| record.lock().unwrap().acknowledged.clone()).collect()
    }

    /// From now on, only these calls must have been kept. A restore may have rolled back the others.
    pub fn expect_only(&self, kept: Vec<BTreeSet<u64>>) {
        for (record, kept) in self.traffic.records.iter().zip(kept) {
            let mut record = record.lock().unwrap();
            let all = std::mem::replace(&mut record.acknowledged, kept);
            let later = &all - &record.acknowledged;
            record.unknown.extend(later);
        }
    }

    async fn read(&self, at: usize) -> Result<NumberLedger, String> {
        match self.ask(0, PeerTask::Read { key: key(at) }).await {
            TaskOutcome::Ledger(ledger) => Ok(ledger),
            other => Err(format!("{other:?}")),
        }
    }

    /// Stops the load, and checks that no call or reliable message was lost, repeated or invented.
    pub async fn stop_load_and_check(&mut self) {
        self.traffic.is_running.store(false, Ordering::SeqCst);
        for caller in self.callers.drain(..) {
            caller.await.unwrap();
        }
        let (peers, mut acknowledged, mut unknown) = (self.processes.len(), 0, 0);
        for at in 0..peers {
            let appended = eventually("each reliable message arrives once and in order", async || {
                let appended = self.read(at).await?.appended;
                let received = self.read((at + 1) % peers).await?.received;
                if received == appended { Ok(appended) } else { Err(format!("{appended:?}, {received:?}")) }
            })
            .await;
            let record = self.traffic.records[at].lock().unwrap();
            let executed: BTreeSet<u64> = appended.iter().copied().collect();
            assert_eq!(executed.len(), appended.len(), "a call was repeated: {appended:?}");
            assert_eq!(&record.acknowledged - &executed, BTreeSet::new(), "lost calls");
            let unexplained = &(&executed - &record.acknowledged) - &record.unknown;
            assert_eq!(unexplained, BTreeSet::new(), "calls that were reported as not executed");
            acknowledged += record.acknowledged.len();
            unknown += record.unknown.len();
        }
        println!(
            "{acknowledged} calls acknowledged, {unknown} with an unknown outcome, none lost or repeated"
        );
    }
}

impl Drop for MixedCluster {
    fn drop(&mut self) {
        self.processes.iter().flatten().for_each(|process| process.kill());
        if std::thread::panicking() {
            for at in 0..self.processes.len() {
                let log = fs::read_to_string(self.file(at, "log")).unwrap_or_default();
                eprintln!("the log of peer-{at}:\n{log}");
            }
        }
    }
}
