//! What a large savepoint costs a running cluster, and how long a restore from it takes.
//!
//! `STANDIN_MEASURE_MB` is the total size of the actors' states, by default 10,000. Three peers in this process hold
//! them in memory and on two disks each. Temporary files need up to four times that size.
//! The workload consists of plain calls, or of durable ones if `STANDIN_MEASURE_DURABLE` is set.

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use standin::actor::ActorRef;
use standin::identity::DevAuthority;
use standin::savepoint::{Location, OldCluster};
use standin::{Peer, Placement};
use std::cell::Cell;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::ballast::{Ballast, Length};
use super::server::Server;
use super::{Peers, size_from};
use crate::support::usage::peak_memory;
use crate::support::{Add, Counter};

const PEERS: usize = 3;
const ACTOR_BYTES: usize = 10_000_000;
const DOWNLOADS_IN_FLIGHT: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(3000);

/// Calls each counter from another peer, one call at a time, until `period` ends. Returns the calls per second.
async fn throughput(
    peers: &Peers,
    counters: &[ActorRef<Counter>],
    is_durable: bool,
    period: impl Future<Output = ()>,
) -> f64 {
    let (calls, begun) = (&Cell::new(0_u32), Instant::now());
    let call = async |(at, counter): (usize, &ActorRef<Counter>)| {
        let peer = &peers.all[(at + 1) % PEERS];
        loop {
            let reply = match is_durable {
                true => peer.ask_durable(counter, Add(1), TIMEOUT).await,
                false => peer.ask_within(counter, Add(1), TIMEOUT).await,
            };
            calls.set(calls.get() + u32::from(reply.is_ok()));
        }
    };
    tokio::select! {
        () = period => {}
        _ = join_all(counters.iter().enumerate().map(call)) => {}
    }
    f64::from(calls.get()) / begun.elapsed().as_secs_f64()
}

/// Fills a cluster, and takes a savepoint under load. Returns its name and the large actors.
async fn save_under_load(authority: &DevAuthority, location: &Location) -> (String, Vec<ActorRef<Ballast>>) {
    let megabytes = size_from("STANDIN_MEASURE_MB", 10_000);
    let is_durable = std::env::var_os("STANDIN_MEASURE_DURABLE").is_some();
    let peers = Peers::start(PEERS, authority, location).await.joined().await.unwrap();
    let (mut actors, mut counters) = (vec![], vec![]);
    for (peer, n) in peers.all.iter().cycle().zip(0..megabytes * 1_000_000 / ACTOR_BYTES as u64) {
        let actor = peer.create(&n.to_string(), Ballast::new(n, ACTOR_BYTES), Placement::Here).await.unwrap();
        peer.ask_durable(&actor, Length, TIMEOUT).await.unwrap();
        actors.push(actor);
    }
    for peer in &peers.all {
        counters.push(peer.create(peer.node_id().as_str(), Counter { n: 0 }, Placement::Here).await.unwrap());
    }
    let quiet = Duration::from_millis(2000 + 2 * megabytes);
    let warm_up = throughput(&peers, &counters, is_durable, sleep(quiet)).await;
    let before = throughput(&peers, &counters, is_durable, sleep(quiet)).await;
    let (mut name, begun) = (String::new(), Instant::now());
    let save = async { name = peers.all[0].savepoint(TIMEOUT).await.unwrap() };
    let during = throughput(&peers, &counters, is_durable, save).await;
    println!("a savepoint of {megabytes} MB took {:.2?}", begun.elapsed());
    let after = throughput(&peers, &counters, is_durable, sleep(quiet)).await;
    println!(
        "calls per second: {warm_up:.0} at first, {before:.0} before, {during:.0} during, {after:.0} after"
    );
    println!("throughput during the savepoint: {:.2} of that without", 2.0 * during / (before + after));
    peers.destroy().await;
    (name, actors)
}

/// Times how long it takes to put the objects into local files, and to flush those.
async fn download(keys: Vec<String>, read: impl AsyncFn(&str) -> Vec<u8>) -> Duration {
    let (dir, begun) = (tempfile::tempdir().unwrap(), Instant::now());
    let fetch = async |(number, key): (usize, String)| {
        let (bytes, path) = (read(&key).await, dir.path().join(number.to_string()));
        spawn_blocking(move || fs::write(path, bytes)).await.unwrap().unwrap();
    };
    stream::iter(keys).enumerate().for_each_concurrent(DOWNLOADS_IN_FLIGHT, fetch).await;
    let took = begun.elapsed();
    for file in fs::read_dir(dir.path()).unwrap() {
        File::open(file.unwrap().path()).unwrap().sync_all().unwrap();
    }
    println!("a plain download took {took:.2?}, and {:.2?} until it was flushed", begun.elapsed());
    took
}

async fn restore(
    authority: &DevAuthority,
    location: &Location,
    name: &str,
    actors: &[ActorRef<Ballast>],
    download: Duration,
) {
    location.restore(name, OldCluster::IsStopped).await.unwrap();
    let begun = Instant::now();
    let peers = Peers::start(PEERS, authority, location).await.joined().await.unwrap();
    println!("the new cluster had formed after {:.2?}", begun.elapsed());
    let check = async |actor| {
        assert_eq!(peers.all[0].ask_within(actor, Length, TIMEOUT).await.unwrap(), ACTOR_BYTES);
    };
    stream::iter(actors).for_each_concurrent(64, check).await;
    let took = begun.elapsed();
    println!(
        "all actors answered after {took:.2?}: {:.2} times the download",
        took.div_duration_f64(download)
    );
    peers.destroy().await;
}

fn files_in(folder: &Path) -> Vec<String> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path.display().to_string()] })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_a_large_savepoint_in_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let location = Location::open(dir.path().to_str().unwrap()).unwrap();
    let authority = DevAuthority::create("test").unwrap();
    let (name, actors) = save_under_load(&authority, &location).await;
    let read = async |path: &str| {
        let path = path.to_owned();
        spawn_blocking(move || fs::read(path)).await.unwrap().unwrap()
    };
    let folders = [format!("savepoints/{name}"), "packs".to_owned()];
    let files = folders.iter().flat_map(|folder| files_in(&dir.path().join(folder)));
    let took = download(files.collect(), read).await;
    restore(&authority, &location, &name, &actors, took).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_needs_seaweedfs_a_large_savepoint_in_an_object_store() {
    let server = Server::start().await;
    let location = server.location("large");
    let authority = DevAuthority::create("test").unwrap();
    let (name, actors) = save_under_load(&authority, &location).await;
    let mut keys = server.keys(&format!("large/savepoints/{name}")).await;
    keys.extend(server.keys("large/packs").await);
    let took = download(keys, async |key: &str| server.read(key).await).await;
    restore(&authority, &location, &name, &actors, took).await;
}

/// The variable `ACTORS` sets their number.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_the_restore_of_small_actors() {
    const CALLS_IN_FLIGHT: usize = 1000;
    let (count, dir) = (size_from("ACTORS", 10_000), tempfile::tempdir().unwrap());
    let location = Location::open(dir.path().to_str().unwrap()).unwrap();
    let authority = DevAuthority::create("test").unwrap();
    let peers = Peers::start(5, &authority, &location).await.joined().await.unwrap();
    let create = async |(peer, n): (&Peer, u64)| {
        let actor = peer.create(&n.to_string(), Counter { n: 0 }, Placement::Here).await.unwrap();
        peer.ask_durable(&actor, Add(n), TIMEOUT).await.unwrap();
        actor
    };
    let homes = stream::iter(peers.all.iter().cycle().zip(0..count));
    let actors: Vec<_> = homes.map(create).buffered(CALLS_IN_FLIGHT).collect().await;
    let name = peers.all[0].savepoint(TIMEOUT).await.unwrap();
    peers.destroy().await;

    location.restore(&name, OldCluster::IsStopped).await.unwrap();
    let begun = Instant::now();
    let peers = Peers::start(5, &authority, &location).await.joined().await.unwrap();
    println!("the new cluster had formed after {:.2?}", begun.elapsed());
    let check =
        async |(actor, n)| assert_eq!(peers.all[0].ask_within(actor, Add(0), TIMEOUT).await.unwrap(), n);
    let check_all = || stream::iter(actors.iter().zip(0..)).for_each_concurrent(CALLS_IN_FLIGHT, &check);
    check_all().await;
    let took = begun.elapsed();
    check_all().await;
    println!(
        "{count} actors answered after {took:.2?}; calling them again took {:.2?}",
        begun.elapsed() - took
    );
    println!(
        "peak memory of all old and new peers together: {} MB",
        peak_memory(std::process::id()) / 1_000_000
    );
    peers.destroy().await;
}
