//! Disks that have too little space for a job's values.

use futures_util::FutureExt;
use serde_bytes::ByteBuf;
use standin::Placement;
use standin::actor::Copies;
use standin::job::{self, Job, JobError};
use standin::report::BlockerKind;
use standin::store::MemoryStore;
use standin::testing::{Cluster, Supervisor, World};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::log::Log;
use crate::support::{Add, Counter, PATIENCE, counters, holders, logs, on_simulated_ground};

const TASKS: u64 = 3;
/// Large enough to be stored in chunks.
const VALUE_BYTES: usize = 1 << 20;
/// Enough for everything except a value.
const SMALL_DISK: Option<u64> = Some(500_000);

type RunningJob = Supervisor<Result<usize, JobError>>;

fn incompressible(seed: u64) -> ByteBuf {
    let next = |n: &u64| Some(n.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let numbers = std::iter::successors(Some(seed << 32 | seed), next).take(VALUE_BYTES / 4);
    Vec::from_iter(numbers.flat_map(|n| ((n >> 32) as u32).to_be_bytes())).into()
}

async fn three_machines(world: &World, copies: Copies) -> (Cluster, [MemoryStore; 3]) {
    logs();
    let setup = move |peer| job::kinds(counters(peer)).default_copies(copies);
    let cluster = Cluster::simulated(world.clone(), 3, setup).await.unwrap();
    cluster.everything_lives_again().await.unwrap();
    let disks = [0, 1, 2].map(|at| world.disk(cluster.dir(at)));
    (cluster, disks)
}

fn store_values(cluster: Cluster) -> RunningJob {
    Supervisor::start(cluster, |_, peer| async move {
        let job = Job::on(peer).await?;
        let stage = job.run_async("store", 0..TASKS, |n, task| async move {
            // Every machine gets a task.
            sleep(Duration::from_secs(2)).await;
            Ok(task.store(&incompressible(n))?)
        });
        Ok(job.fetch(&stage.concurrency(1).await?[0]).await?.len())
    })
}

async fn expect_result(job: &mut RunningJob) {
    for at in 0..3 {
        let outcome = timeout(PATIENCE, job.outcome(at)).await.expect("the job stalls");
        assert_eq!(outcome.unwrap().unwrap().unwrap(), VALUE_BYTES);
    }
}

fn reported_full(cluster: &Cluster) -> Vec<usize> {
    let members = cluster.peer(0).report().members;
    (0..3).filter(|at| members[&cluster.node(*at)].disk_is_full).collect()
}

#[test]
fn one_nearly_full_disk_is_reported_and_does_not_stall_the_job() {
    let majority = (0..3).map(|full| (full, Copies::Majority));
    for (full, copies) in majority.chain([(1, Copies::Count(0))]) {
        on_simulated_ground(async {
            let (cluster, disks) = three_machines(&World::new(1), copies).await;
            disks[full].set_capacity(SMALL_DISK);
            let mut job = store_values(cluster);
            expect_result(&mut job).await;
            sleep(Duration::from_secs(12)).await;
            assert_eq!(reported_full(&job.cluster), [full]);
            assert!(job.cluster.peers().all(|peer| peer.report().blockers.is_empty()));
            disks[full].set_capacity(None);
            job.cluster.everything_lives_again().await.unwrap();
            job.cluster.check_invariants().await.unwrap();
        });
    }
}

#[test]
fn a_job_on_full_disks_states_its_blocker_resends_nothing_and_continues_with_space() {
    on_simulated_ground(async {
        let world = World::new(2);
        let (cluster, disks) = three_machines(&world, Copies::Majority).await;
        disks.iter().for_each(|disk| disk.set_capacity(SMALL_DISK));
        let mut job = store_values(cluster);
        sleep(Duration::from_secs(10)).await;
        let before = world.network().traffic().bytes;
        sleep(Duration::from_secs(100)).await;
        let sent = world.network().traffic().bytes - before;
        assert!(sent < 4 * VALUE_BYTES as u64, "{sent} bytes, including heartbeats");
        let blocker = job.cluster.peer(0).report().blockers.remove(0);
        assert!(blocker.kind == BlockerKind::Disk && blocker.waited_ms > 100_000, "{blocker:?}");
        assert!(blocker.awaited.contains("on peer-1, peer-2, peer-3 to save the job's data"), "{blocker:?}");
        assert_eq!(reported_full(&job.cluster), [0, 1, 2]);
        job.cluster.peer(0).create("small", Counter { n: 1 }, Placement::Here).await.unwrap();

        disks.iter().for_each(|disk| disk.set_capacity(None));
        expect_result(&mut job).await;
        sleep(Duration::from_secs(8)).await;
        assert!(reported_full(&job.cluster).is_empty());
        assert!(job.cluster.peers().all(|peer| peer.report().blockers.is_empty()));
    });
}

#[test]
fn disks_that_refuse_a_large_value_still_store_a_majority_of_small_copies() {
    on_simulated_ground(async {
        let world = World::new(2);
        let setup = |peer| job::kinds(counters(peer)).default_copies(Copies::Majority);
        let cluster = Cluster::simulated(world.clone(), 7, setup).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        (0..7).for_each(|at| world.disk(cluster.dir(at)).set_capacity(SMALL_DISK));
        let job = store_values(cluster);
        sleep(Duration::from_secs(20)).await;
        let peer = job.cluster.peer(0);
        assert!(peer.report().members.values().all(|member| member.disk_is_full));
        let name = peer.create("small", Counter { n: 1 }, Placement::Here).await.unwrap();
        assert_eq!(holders(&job.cluster, 0, &name).await.len(), 3, "with the host, four of seven");
    });
}

#[test]
fn a_refusal_for_lack_of_space_passes_through_a_relay() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("standin_engine::checkpoint=debug");
        let (cluster, disks) = three_machines(&World::new(1), Copies::Count(2)).await;
        let from = cluster.leader().await.unwrap();
        let (peer, full) = (cluster.peer(from), (from + 1) % 3);
        cluster.cut(from, full);
        sleep(PATIENCE).await;
        log.take();
        disks[full].set_capacity(Some(0));
        peer.create("c", Counter { n: 1 }, Placement::Here).await.unwrap();
        let lines = log.take();
        let refusal = lines.iter().find(|line| line.contains("a peer did not store copies"));
        assert!(refusal.is_some_and(|line| line.contains("full")), "{lines:?}");
    });
}

#[test]
fn a_peer_that_is_left_alone_keeps_the_dead_member_with_the_last_copy() {
    on_simulated_ground(async {
        let world = World::new(1);
        let mut cluster =
            Cluster::simulated(world.clone(), 3, |peer| job::kinds(counters(peer))).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        world.disk(cluster.dir(0)).set_capacity(Some(0));
        let name = cluster.peer(1).create("c", Counter { n: 7 }, Placement::Here).await.unwrap();
        cluster.kill(2);
        sleep(Duration::from_secs(20)).await;
        // The machine leaves, but cannot hand its copy to a full disk.
        drop(cluster.peer(1).leave(PATIENCE).await);
        cluster.kill(1);
        sleep(Duration::from_secs(120)).await;
        assert!(cluster.peer(0).status().holds_lease);
        assert!(cluster.peer(0).status().members.contains_key(&cluster.node(2)));
        world.disk(cluster.dir(0)).set_capacity(None);
        cluster.restart(2).await.unwrap();
        cluster.replace(1).await.unwrap();
        assert_eq!(cluster.peer(0).ask(&name, Add(0)).await, Ok(7));
    });
}

#[test]
fn a_process_keeps_its_tasks_while_the_scheduler_cannot_store_their_report() {
    on_simulated_ground(async {
        let (cluster, disks) = three_machines(&World::new(3), Copies::Majority).await;
        let starts = Arc::new(AtomicU64::new(0));
        let counted = starts.clone();
        let mut job = Supervisor::start(cluster, move |_, peer| {
            let starts = counted.clone();
            async move {
                let job = Job::on(peer).await?;
                let stage = job.run_async("sleep", 0..9_u64, move |n, _| {
                    starts.fetch_add(1, Ordering::Relaxed);
                    sleep(Duration::from_secs(if n % 3 == 0 { 10 } else { 150 })).map(Ok)
                });
                Ok::<_, JobError>(stage.concurrency(3).await?.len())
            }
        });
        sleep(Duration::from_secs(5)).await;
        disks.iter().for_each(|disk| disk.set_short_of_room(true));
        sleep(Duration::from_secs(70)).await;
        disks.iter().for_each(|disk| disk.set_short_of_room(false));
        assert_eq!(job.outcome(0).await.unwrap().unwrap().unwrap(), 9);
        assert_eq!(starts.load(Ordering::Relaxed), 9);
    });
}
