//! A program that `scripts/older` compiles against the libraries of several commits, so it uses only the API of the
//! first release. It implements the child's side of `chaos_process` itself, because that crate needs today's library.
//!
//! The exception is savepoints. `scripts/older` leaves them out of the earlier programs with `--cfg=older`.

use serde::{Deserialize, Serialize};
use serde_json::json;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::id::NodeId;
use standin::identity::Identity;
use standin::{Builder, CallError, Outcome, Peer, Placement, Standing, WaitError};
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub struct Launch {
    pub node: NodeId,
    /// The certificate chain, its key and the trusted roots.
    pub pem: [String; 3],
    pub data_dir: PathBuf,
    pub listen: SocketAddr,
    pub client_port: SocketAddr,
    pub contacts: Vec<SocketAddr>,
    pub program: u64,
    /// The number of log entries between two snapshots.
    pub snapshot_interval: u64,
    /// The directory for savepoints.
    pub savepoints: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum PeerTask {
    Join,
    Create {
        key: String,
        next: String,
    },
    Append {
        key: String,
        number: u64,
    },
    Read {
        key: String,
    },
    Look,
    Drain,
    Finalize,
    Savepoint,
    /// Fails with the problem that the status reports about savepoints.
    CheckSavepoints,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum TaskOutcome {
    Done,
    Failed { why: String, may_have_run: bool },
    Ledger(NumberLedger),
    View(PeerView),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PeerView {
    pub applied: u64,
    pub actors_here: usize,
    /// The number of members that are up and vote.
    pub voters: usize,
    pub down: Vec<NodeId>,
    /// Whether the peer has its lease, no change of voters is in progress, and all checkpoints have their copies.
    pub is_settled: bool,
}

/// Records the numbers that callers append, and passes each on to the next ledger in a reliable message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct NumberLedger {
    next: String,
    pub appended: Vec<u64>,
    pub received: Vec<u64>,
}

impl Actor for NumberLedger {
    const KIND: &'static str = "ledger";
}

#[derive(Serialize, Deserialize)]
enum LedgerEntry {
    Appended(u64),
    Received(u64),
}

impl Message for LedgerEntry {
    const NAME: &'static str = "entry";
    type Reply = ();
}

impl Handler<LedgerEntry> for NumberLedger {
    async fn handle(&mut self, entry: LedgerEntry, ctx: &mut Context<Self>) {
        match entry {
            LedgerEntry::Appended(number) => {
                self.appended.push(number);
                ctx.send(&ledger(&self.next), LedgerEntry::Received(number)).unwrap();
            }
            LedgerEntry::Received(number) => self.received.push(number),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct ReadLedger;

impl Message for ReadLedger {
    const NAME: &'static str = "read";
    type Reply = NumberLedger;
}

impl Handler<ReadLedger> for NumberLedger {
    async fn handle(&mut self, _: ReadLedger, _: &mut Context<Self>) -> Self {
        self.clone()
    }
}

pub fn ledger(key: &str) -> ActorRef<NumberLedger> {
    ActorRef::new(key).unwrap()
}

/// Methods that the releases before the baseline lack. Where the library has them, its own take precedence.
trait BeforeBaseline: Sized {
    fn program(self, _: u64) -> Self {
        self
    }

    fn clients(self, _: SocketAddr) -> Self {
        self
    }

    async fn finalize_upgrade(&self) -> Result<(), CallError> {
        panic!("this release cannot finalize an upgrade")
    }
}

impl BeforeBaseline for Builder {}
impl BeforeBaseline for Peer {}

async fn start(launch: Launch) -> Result<Peer, Box<dyn Error>> {
    let [chain, key, roots] = &launch.pem;
    let builder = Peer::builder(launch.node)
        .identity(Identity::from_pem(chain, key, roots)?)
        .data_dir(launch.data_dir)
        .listen(launch.listen)
        .clients(launch.client_port)
        .bootstrap(launch.contacts.is_empty())
        .contacts(launch.contacts)
        .program(launch.program)
        .snapshots(launch.snapshot_interval, 8)
        .kind(Kind::of::<NumberLedger>().handles::<LedgerEntry>().handles::<ReadLedger>());
    #[cfg(not(older))]
    let builder = match launch.savepoints {
        Some(dir) => builder.savepoints(standin::savepoint::Location::open(&dir)?),
        None => builder,
    };
    Ok(builder.start().await?)
}

async fn perform(peer: &Peer, task: PeerTask) -> TaskOutcome {
    let failed = |e: CallError| TaskOutcome::Failed {
        why: e.to_string(),
        may_have_run: e.outcome != Outcome::NotExecuted,
    };
    let called = |result: Result<(), CallError>| result.map_or_else(failed, |()| TaskOutcome::Done);
    let waited = |result: Result<(), WaitError>| match result {
        Ok(()) => TaskOutcome::Done,
        Err(e) => TaskOutcome::Failed { why: e.to_string(), may_have_run: true },
    };
    match task {
        PeerTask::Join => waited(peer.joined(2 * DEADLINE).await),
        PeerTask::Create { key, next } => {
            let (state, home) = (NumberLedger { next, ..NumberLedger::default() }, peer.node_id().clone());
            called(peer.create(key.as_str(), state, Placement::On(home)).await.map(drop))
        }
        PeerTask::Append { key, number } => {
            called(peer.ask_durable(&ledger(&key), LedgerEntry::Appended(number), DEADLINE).await)
        }
        PeerTask::Read { key } => {
            peer.ask(&ledger(&key), ReadLedger).await.map_or_else(failed, TaskOutcome::Ledger)
        }
        PeerTask::Look => {
            let status = peer.status();
            let down = status.members.iter().filter(|(_, m)| m.standing == Standing::Down);
            TaskOutcome::View(PeerView {
                down: down.map(|(node, _)| node.clone()).collect(),
                applied: status.applied,
                actors_here: status.actors_here,
                voters: status.members.values().filter(|m| m.votes && m.standing == Standing::Up).count(),
                is_settled: status.holds_lease && !status.joint && status.short_of_copies == 0,
            })
        }
        PeerTask::Drain => waited(peer.drain(2 * DEADLINE).await),
        PeerTask::Finalize => called(peer.finalize_upgrade().await),
        #[cfg(not(older))]
        PeerTask::Savepoint => called(peer.savepoint(DEADLINE).await.map(drop)),
        #[cfg(not(older))]
        PeerTask::CheckSavepoints => {
            let problem = peer.report().savepoints.and_then(|savepoints| savepoints.problem);
            problem.map_or(TaskOutcome::Done, |why| TaskOutcome::Failed { why, may_have_run: false })
        }
        #[cfg(older)]
        PeerTask::Savepoint | PeerTask::CheckSavepoints => panic!("this program has no savepoints"),
    }
}

#[derive(Deserialize)]
struct NumberedTask {
    id: u64,
    body: PeerTask,
}

fn main() -> Result<(), Box<dyn Error>> {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let mut lines = std::io::stdin().lines();
    let launch = serde_json::from_str(&lines.next().ok_or("no settings on the standard input")??)?;
    let peer = runtime.block_on(start(launch))?;
    println!("@{}", json!({ "Started": peer.status().addr }));
    for line in lines {
        let (NumberedTask { id, body }, peer) = (serde_json::from_str(&line?)?, peer.clone());
        runtime.spawn(async move {
            let body = perform(&peer, body).await;
            println!("@{}", json!({ "Response": { "id": id, "body": body } }));
        });
    }
    Ok(())
}
