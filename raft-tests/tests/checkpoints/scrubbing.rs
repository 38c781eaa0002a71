//! Scrubbing finds and repairs corrupt copies that no restore reads.

use futures_util::future::join_all;
use standin::Placement;
use standin::actor::ActorRef;
use standin::testing::Cluster;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, advance, sleep, timeout};

use crate::support::large_state::{Heap, Put, heaps};
use crate::support::{
    Counter, PATIENCE, add, cluster, counter, counters, line, on_simulated_ground, start, sum, until,
};

const FIRST_PASS: Duration = Duration::from_mins(5);
const WEEK: Duration = Duration::from_hours(7 * 24);

async fn heap(cluster: &Cluster, bytes: usize) -> ActorRef<Heap> {
    let heap = cluster.peer(0).create("heap", Heap::new(bytes), Placement::Here).await.unwrap();
    until_on_all_disks(cluster, &heap).await;
    heap
}

async fn until_on_all_disks<A>(cluster: &Cluster, actor: &ActorRef<A>) {
    let is_on_all = |peer: &standin::Peer| {
        peer.actors().iter().any(|line| line.id == *actor.id() && line.holders.len() == 3)
    };
    until("all three disks hold the checkpoint", || cluster.peers().all(is_on_all)).await;
}

async fn until_repaired(cluster: &Cluster) {
    until("all copies are intact", || cluster.checkpoints_are_on_their_holders().is_ok()).await;
}

#[test]
fn corrupt_copies_are_repaired_minutes_after_the_start_and_then_within_every_week() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| heaps(counters(peer.cut_from(1024)))).await;
        let (small, large) = (counter(&cluster, 0, "apples", 7).await, heap(&cluster, 100_000).await);
        for wait in [FIRST_PASS].into_iter().chain([WEEK; 6]) {
            assert_eq!(cluster.spoil_copies(1, small.id()).await.unwrap(), 1);
            cluster.spoil_chunk(2, large.id(), 0).await.unwrap();
            cluster.spoil_chunk(2, large.id(), 3).await.unwrap();
            cluster.checkpoints_are_on_their_holders().unwrap_err();
            advance(wait).await;
            until_repaired(&cluster).await;
            cluster.everything_lives_again().await.unwrap();
        }
        assert_eq!(sum(&cluster, 1, &small).await, 7);
        cluster.shutdown().await;
    });
}

#[test]
fn processes_that_never_finish_a_pass_together_verify_every_copy() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        let keys: Vec<String> = (0..1500).map(|n| n.to_string()).collect();
        let all: Vec<ActorRef<Counter>> = join_all(keys.iter().map(|key| counter(&cluster, 0, key, 1))).await;
        cluster.everything_lives_again().await.unwrap();
        let started = Instant::now();
        assert_eq!(cluster.scrub(1).await, (0, 0));
        let whole_pass = started.elapsed();
        assert!(whole_pass > Duration::from_millis(2500), "{whole_pass:?}");
        // The directory has a fixed order, so these are spread over the whole pass.
        for actor in all.iter().step_by(50) {
            cluster.spoil_copies(1, actor.id()).await.unwrap();
        }
        let mut processes = 1;
        while timeout(whole_pass / 2, cluster.scrub(1)).await.is_err() {
            assert!(processes < 4, "the passes make no progress");
            processes += 1;
            cluster.kill(1);
            cluster.restart(1).await.unwrap();
        }
        assert!(processes > 1);
        cluster.checkpoints_are_on_their_holders().unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_pass_reads_at_most_8_mib_per_second_and_ignores_a_copy_that_is_superseded_meanwhile() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| heaps(counters(peer))).await;
        let large = heap(&cluster, 2 << 20).await;
        let started = Instant::now();
        assert_eq!(cluster.scrub(1).await, (0, 0));
        assert!(started.elapsed() >= Duration::from_millis(240), "{:?}", started.elapsed());
        // The pass lists all of these when it starts, and most are deleted before it reaches them.
        let keys: Vec<String> = (0..900).map(|n| n.to_string()).collect();
        let all = join_all(keys.iter().map(|key| counter(&cluster, 0, key, 0))).await;
        for actor in [&all[0], &all[899]] {
            line(&cluster, 1, actor).await;
        }
        let changes = async {
            join_all(all.iter().map(|actor| add(&cluster, 0, actor, 1))).await;
            cluster.peer(0).ask_durable(&large, Put(1, 1), PATIENCE).await.unwrap();
        };
        assert_eq!(tokio::join!(cluster.scrub(1), changes).0, (0, 0));
        cluster.shutdown().await;
    });
}

/// Each disk lacks another chunk, and none can reach the others. A holder that gave up would lose the state.
#[test]
fn a_copy_that_cannot_be_repaired_is_kept_and_repaired_within_an_hour() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| heaps(peer.cut_from(1024))).await;
        let large = heap(&cluster, 100_000).await;
        for wait in [FIRST_PASS, WEEK] {
            advance(wait).await;
            cluster.everything_lives_again().await.unwrap();
        }
        for at in [1, 2] {
            cluster.spoil_chunk(at, large.id(), at).await.unwrap();
        }
        cluster.kill(0);
        cluster.cut(1, 2);
        advance(WEEK).await;
        sleep(PATIENCE).await;
        cluster.heal_all();
        // A jump of the clocks would end a handshake that is still in progress, and with it the next attempt.
        until("both have leases", || cluster.peers().all(|peer| peer.status().holds_lease)).await;
        assert_eq!(line(&cluster, 1, &large).await.holders.len(), 3);
        cluster.checkpoints_are_on_their_holders().unwrap_err();
        advance(Duration::from_hours(1)).await;
        until_repaired(&cluster).await;
        cluster.shutdown().await;
    });
}

#[test]
fn a_running_actor_is_not_declared_lost_when_all_its_copies_are_corrupt() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        let apples = counter(&cluster, 0, "apples", 7).await;
        until_on_all_disks(&cluster, &apples).await;
        for at in 0..3 {
            cluster.spoil_copies(at, apples.id()).await.unwrap();
        }
        for at in 0..3 {
            assert_eq!(cluster.scrub(at).await, (0, 1));
        }
        assert_eq!(line(&cluster, 0, &apples).await.holders.len(), 3);
        assert_eq!(add(&cluster, 0, &apples, 1).await, 8);
        until_repaired(&cluster).await;
        cluster.shutdown().await;
    });
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Scrubs until one copy has been repaired. A loaded machine may make a fetch time out.
async fn scrub_until_repaired(cluster: &Cluster, at: usize) {
    let end = Instant::now() + PATIENCE;
    loop {
        match cluster.scrub(at).await {
            (0, 1) => assert!(Instant::now() < end, "the copy was not repaired"),
            found => return assert_eq!(found, (1, 0)),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_byte_in_a_rocksdb_table_is_found_although_its_block_is_cached() {
    const MARKER: u64 = 0x9d4e_71c3_a85b_06f2;
    let mut cluster = cluster(3).await;
    let apples = counter(&cluster, 0, "apples", MARKER).await;
    until_on_all_disks(&cluster, &apples).await;
    // Opening the store moves the copy from the write-ahead log into a table.
    cluster.stop(1).await;
    cluster.restart(1).await.unwrap();
    until_on_all_disks(&cluster, &apples).await;
    assert_eq!(cluster.scrub(1).await, (0, 0));
    let mut tables = files(&cluster.dir(1).join("db"));
    tables.retain(|path| path.extension().is_some_and(|it| it == "sst"));
    let find = |path: &PathBuf| {
        let at = fs::read(path).ok()?.windows(8).position(|bytes| bytes == MARKER.to_be_bytes())?;
        Some((File::options().write(true).open(path).unwrap(), at as u64))
    };
    let (table, at) = tables.iter().find_map(find).expect("a table with the copy");
    table.write_all_at(&[0], at).unwrap();
    scrub_until_repaired(&cluster, 1).await;
    assert_eq!(cluster.scrub(1).await, (0, 0));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_byte_and_an_io_error_in_a_pack_are_repaired() {
    let mut cluster = start(3, heaps).await;
    let large = heap(&cluster, 2 << 20).await;
    let pack = files(&cluster.dir(1).join("packs")).pop().unwrap();
    let chunks = cluster.chunks_held(1, large.id()).unwrap();
    fs::remove_file(&pack).unwrap();
    fs::create_dir(&pack).unwrap();
    scrub_until_repaired(&cluster, 1).await;
    assert_eq!(cluster.chunks_held(1, large.id()).unwrap(), chunks);
    assert_eq!(line(&cluster, 1, &large).await.holders.len(), 3);
    let pack = files(&cluster.dir(1).join("packs")).into_iter().find(|path| path.is_file()).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[1000] ^= 1;
    fs::write(&pack, bytes).unwrap();
    scrub_until_repaired(&cluster, 1).await;
    cluster.checkpoints_are_on_their_holders().unwrap();
    cluster.shutdown().await;
}
