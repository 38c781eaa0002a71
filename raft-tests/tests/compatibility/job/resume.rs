//! Resumes the half-finished job of each release.

use futures_util::future::join_all;
use standin::actor::ActorRef;
use standin::identity::Identity;
use standin::job::{Job, Topic};
use standin::savepoint::Location;
use standin::{Builder, Client, Peer, Reason};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio::time::timeout;

use super::actors::{CROWD, Monitor, Player, Price, Score, Show, crowd_key, kinds};
use super::{FINISHED_TASKS, INTERRUPTED_TASKS, NODES, Progress, Square, role, squares};
use crate::archive::JOB;
use crate::golden::rescue;
use crate::support::{PATIENCE, logs};

#[tokio::test(flavor = "multi_thread")]
async fn the_half_finished_job_of_every_release_resumes_without_repeating_a_finished_task() {
    logs();
    let releases = JOB.releases();
    for release in ["2a3b924", "ca39c9c", "f4bc557"] {
        assert!(releases.contains(&release.to_owned()), "{releases:?}");
    }
    for release in releases {
        let dir = tempfile::tempdir().unwrap();
        JOB.unpack(&release, dir.path());
        let progress =
            serde_json::from_slice(&std::fs::read(dir.path().join("record.json")).unwrap()).unwrap();
        let peers = restart(dir.path(), None).await;
        timeout(2 * PATIENCE, check_actors(&peers[1])).await.expect("the actors are restored");
        check_revocation(dir.path(), &peers[1]).await;
        timeout(2 * PATIENCE, finish_job(&peers, &progress)).await.expect("the job finishes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_half_finished_job_of_every_release_is_rescued_without_repeating_a_finished_task() {
    logs();
    for release in JOB.releases() {
        let dir = tempfile::tempdir().unwrap();
        JOB.unpack(&release, dir.path());
        let progress =
            serde_json::from_slice(&std::fs::read(dir.path().join("record.json")).unwrap()).unwrap();
        let location = rescue(dir.path(), &NODES[1..]).await;
        let peers = restart(dir.path(), Some(location)).await;
        timeout(2 * PATIENCE, finish_job(&peers, &progress)).await.expect("the job finishes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_ignores_other_inputs_than_those_of_a_release_cannot_finish_the_job() {
    logs();
    for release in JOB.releases() {
        let dir = tempfile::tempdir().unwrap();
        JOB.unpack(&release, dir.path());
        let peers = restart(dir.path(), None).await;
        let job = Job::on(peers[0].clone()).await.unwrap();
        let other = job.map(1..=FINISHED_TASKS, |n| *n);
        let error = timeout(PATIENCE, other.into_future()).await.unwrap().unwrap_err().to_string();
        let finish = timeout(PATIENCE, job.finish(0_u64)).await.unwrap();
        assert_eq!(finish.map_err(|error| error.to_string()), Err(error), "{release}");
    }
}

/// Only the first peer gets the location.
async fn restart(dir: &Path, mut location: Option<Location>) -> Vec<Peer> {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut peers: Vec<Peer> = vec![];
    for node in NODES {
        let contacts = peers.iter().filter_map(|peer| peer.status().addr).collect();
        // A peer without contacts must be allowed to bootstrap. With its old disk it does not.
        let builder = kinds(role(dir, node, any, contacts).describe()).bootstrap(peers.is_empty());
        let builder = location.take().into_iter().fold(builder, Builder::savepoints);
        peers.push(builder.clients(any).start().await.unwrap());
    }
    for peer in &peers {
        peer.joined(PATIENCE).await.unwrap();
    }
    peers
}

async fn check_actors(peer: &Peer) {
    let score = async |key: &str| peer.ask(&ActorRef::<Player>::new(key).unwrap(), Score(0)).await;
    assert_eq!(score("ann").await, Ok(2));
    assert_eq!(score("stopped").await.unwrap_err().reason, Reason::NoSuchActor, "it stays stopped");
    let crowd = join_all((0..CROWD).map(async |n| score(&crowd_key(n)).await)).await;
    assert_eq!(crowd.into_iter().zip(0..).find(|(score, n)| *score != Ok(*n)), None);

    let monitor = ActorRef::<Monitor>::new("monitor").unwrap();
    let show = async || peer.ask_durable(&monitor, Show, PATIENCE).await.unwrap();
    let before = show().await;
    assert_eq!((&before.prices[..], before.waiters, before.nested), (&[7][..], 1, Some(None)));
    let (topic, session) =
        (Topic::<Price>::open(peer, "prices").await.unwrap(), peer.session().await.unwrap());
    topic.send(&session, &Price(8)).await.unwrap();
    // The subscription and the periodic timer still work.
    while show().await.prices != [7, 8] || show().await.ticks < before.ticks + 2 {}
}

async fn check_revocation(dir: &Path, peer: &Peer) {
    let connect = async |name: &str| {
        let identity = Identity::load(dir.join("identities").join(name)).unwrap();
        Client::connect(identity, [peer.client_addr().unwrap()]).await
    };
    connect("valid").await.unwrap();
    assert!(connect("revoked").await.is_err(), "the revocation list of the release is in force");
}

async fn finish_job(peers: &[Peer], progress: &Progress) {
    let executed = Arc::new(Mutex::new(BTreeSet::new()));
    let expected = |n, by_release| Square { value: n * n, by_release };
    let program = async |peer: &Peer| {
        let job = Job::on(peer.clone()).await.unwrap();
        let first = squares(&job, FINISHED_TASKS, |n| panic!("task {n} of the finished map runs again"));
        assert_eq!(first.await.unwrap(), Vec::from_iter((0..FINISHED_TASKS).map(|n| expected(n, true))));
        let executed = executed.clone();
        let second = squares(&job, INTERRUPTED_TASKS, move |n| {
            executed.lock().unwrap().insert(n);
            expected(n, false)
        });
        let second = second.await.unwrap();
        let all = (0..INTERRUPTED_TASKS).map(|n| expected(n, progress.finished.contains(&n)));
        assert_eq!(second, Vec::from_iter(all));
        job.finish(second.iter().map(|square| square.value).sum::<u64>()).await.unwrap()
    };
    let sum = (0..INTERRUPTED_TASKS).map(|n| n * n).sum::<u64>();
    assert_eq!(join_all(peers.iter().map(program)).await, [sum; NODES.len()]);
    let unfinished = (0..INTERRUPTED_TASKS).filter(|n| !progress.finished.contains(n));
    assert_eq!(*executed.lock().unwrap(), unfinished.collect());
}
