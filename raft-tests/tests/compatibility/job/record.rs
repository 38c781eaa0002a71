//! Records a half-finished job for a release.

use chaos_process::Process;
use standin::actor::ActorRef;
use standin::id::NodeId;
use standin::identity::{self, Authority};
use standin::job::{Job, Topic};
use standin::{Peer, Placement};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{sleep, timeout};

use super::actors::{CROWD, Monitor, NextPrice, Player, Price, Score, Show, crowd_key, kinds};
use super::{FINISHED_TASKS, INTERRUPTED_TASKS, NODES, Progress, Square, role, squares};
use crate::archive::JOB;
use crate::child;
use crate::golden::Role;
use crate::support::{PATIENCE, logs};

/// Each process starts this many tasks of the second map. Its further tasks block until it is killed.
const TASKS_PER_PROCESS: u64 = 50;
/// The certificates must outlast every test.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(250 * 365 * 24 * 3600);

/// In a child: the tasks of the second map whose results it has received.
static RESULTS: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

pub fn results_seen() -> BTreeSet<u64> {
    RESULTS.lock().unwrap().clone()
}

/// Starts the peer of a child process, and the job's program.
pub async fn start_writer(role: Role) -> Result<Peer, String> {
    let is_first = role.contacts.is_empty();
    let builder = kinds(role.describe()).bootstrap(is_first).snapshots(100, 20);
    let peer = builder.start().await.map_err(|e| e.to_string())?;
    tokio::spawn(run_program(peer.clone(), is_first));
    Ok(peer)
}

async fn run_program(peer: Peer, is_first: bool) {
    let all_vote =
        |status: &standin::Status| status.members.values().filter(|m| m.votes).count() == NODES.len();
    peer.wait_until(all_vote, PATIENCE).await.unwrap();
    if is_first {
        create_actors(&peer).await;
    }
    while !peer.actors().iter().any(|actor| actor.id.key() == "ready") {
        sleep(Duration::from_millis(100)).await;
    }
    let job = Job::on(peer).await.unwrap();
    let square = |n| Square { value: n * n, by_release: true };
    squares(&job, FINISHED_TASKS, square).await.unwrap();
    let started = AtomicU64::new(0);
    let second = squares(&job, INTERRUPTED_TASKS, move |n| {
        let number = started.fetch_add(1, Ordering::Relaxed);
        assert!(!is_first || number != 10, "one attempt fails, so that the job's state has a failure count");
        if number >= TASKS_PER_PROCESS {
            loop {
                std::thread::park();
            }
        }
        square(n)
    });
    let mut results = second.results();
    while let Some(result) = results.next().await {
        RESULTS.lock().unwrap().insert(result.unwrap().0 as u64);
    }
}

async fn create_actors(peer: &Peer) {
    let crowd = (0..CROWD).map(|n| (crowd_key(n), Player(n)));
    for created in peer.create_many(crowd, Placement::Spread).await {
        created.unwrap();
    }
    for key in ["ann", "stopped"] {
        peer.ask_durable(&ActorRef::<Player>::new(key).unwrap(), Score(2), PATIENCE).await.unwrap();
    }
    peer.stop(&ActorRef::<Player>::new("stopped").unwrap()).await.unwrap();

    let monitor = peer.create("monitor", Monitor::default(), Placement::Here).await.unwrap();
    let (topic, session) =
        (Topic::<Price>::open(peer, "prices").await.unwrap(), peer.session().await.unwrap());
    topic.add(&session, &monitor).await.unwrap();
    topic.send(&session, &Price(7)).await.unwrap();
    while peer.ask_durable(&monitor, Show, PATIENCE).await.unwrap().prices != [7] {}
    let (caller, waited_at) = (peer.clone(), monitor.clone());
    tokio::spawn(async move { caller.ask_within(&waited_at, NextPrice, 10 * PATIENCE).await });
    while peer.ask_durable(&monitor, Show, PATIENCE).await.unwrap().waiters == 0 {}
    peer.create("ready", Player(0), Placement::Here).await.unwrap();
}

/// Issues the certificates of the nodes and of two clients, one of which is revoked.
fn issue_certificates(dir: &Path) {
    let mut authority = Authority::create("golden-job").unwrap();
    let save = |authority: &Authority, role, name: &str| {
        let id = authority.issue_as(
            role,
            &NodeId::new(name).unwrap(),
            UNIX_EPOCH,
            UNIX_EPOCH + CERTIFICATE_LIFETIME,
        );
        id.unwrap().save(dir.join("identities").join(name)).unwrap();
    };
    save(&authority, identity::Role::Client, "revoked");
    save(&authority, identity::Role::Client, "valid");
    authority.revoke(identity::Role::Client, &NodeId::new("revoked").unwrap(), &[]).unwrap();
    NODES.iter().for_each(|node| save(&authority, identity::Role::Peer, node));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make golden"]
async fn record_a_half_finished_job() {
    logs();
    let release = std::env::var("STANDIN_GOLDEN").expect("STANDIN_GOLDEN names the release");
    let dir = tempfile::tempdir().unwrap();
    issue_certificates(dir.path());
    // Peers that restart dial these addresses, so no other test may use them.
    let address = |machine| SocketAddr::from(([127, 205, 38, machine], 7400));
    let mut processes: Vec<Process<(), BTreeSet<u64>>> = vec![];
    for (machine, node) in (1..).zip(NODES) {
        let contacts = if machine == 1 { vec![] } else { vec![address(1)] };
        let role = child::Role::GoldenJob(role(dir.path(), node, address(machine), contacts));
        let child = chaos_process::spawn(child::command()).unwrap();
        processes.push(Process::start(child, &role, drop).await.unwrap());
    }
    // A result is visible before it is durable, but a routine checkpoint follows within a second.
    let stalled = async {
        let mut before = BTreeSet::new();
        loop {
            sleep(Duration::from_secs(4)).await;
            let finished = processes[0].ask(()).await.unwrap();
            if !finished.is_empty() && finished == before {
                return finished;
            }
            before = finished;
        }
    };
    let finished = timeout(2 * PATIENCE, stalled).await.expect("some tasks finish, and then all block");
    processes.iter().for_each(Process::kill);
    for process in &processes {
        process.exited().await.unwrap();
    }
    let snapshots = dir.path().join("disks").join(NODES[0]).join("snapshots");
    assert!(snapshots.read_dir().unwrap().next().is_some(), "no snapshot is in a separate file");
    std::fs::write(
        dir.path().join("record.json"),
        serde_json::to_string(&Progress { finished }).unwrap() + "\n",
    )
    .unwrap();
    JOB.pack(dir.path(), &release);
}
