//! Values stay on disk, any holder serves them, and they spread over the machines.

use serde_bytes::ByteBuf;
use standin::actor::Copies;
use standin::job::{Job, JobError, Stored, Task};
use standin::testing::World;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::crew::{Crew, cluster_in};
use crate::support::bulk::noise;
use crate::support::*;

pub const VALUES: &str = "standin.value";

/// Stores `noise(n, length)` for each `n` below `count`.
pub async fn store(job: &Job, count: u64, length: usize) -> Result<Vec<Stored<ByteBuf>>, JobError> {
    let stage = job.run_async("store", 0..count, move |n, task| async move {
        sleep(Duration::from_millis(50)).await;
        Ok(task.store(&noise(n, length))?)
    });
    stage.concurrency(1).await
}

pub async fn assert_intact(job: &Job, handles: &[Stored<ByteBuf>], length: usize) {
    for (handle, n) in handles.iter().zip(0..) {
        assert!(job.fetch(handle).await.unwrap() == noise(n, length), "value {n} differs");
    }
}

#[test]
fn no_process_loads_a_value_after_a_loss_or_a_restart() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move { store(&job, 12, 300_000).await }).await;
        let handles = crew.result().await;
        let check = async |crew: &Crew<_>| {
            crew.cluster.everything_lives_again().await.unwrap();
            for peer in crew.cluster.peers() {
                assert_intact(&Job::on(peer.clone()).await.unwrap(), &handles, 300_000).await;
            }
            let running: usize = crew.cluster.peers().map(|peer| peer.status().actors_here).sum();
            assert!(running <= 2, "{running} actors run, and only the job's own two should");
            let values = crew.actors(0, VALUES);
            assert!(
                values.len() >= 12 && values.iter().all(|value| value.host.is_none() && value.copies == 3)
            );
        };
        check(&crew).await;
        crew.kill(1);
        crew.cluster.replace(1).await.unwrap();
        check(&crew).await;
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, handles);
        check(&crew).await;
    });
}

#[test]
fn a_short_range_of_a_large_value_costs_only_its_own_bytes() {
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster = cluster_in(&world, 3, |peer| peer.value_copies(Copies::Count(0))).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        let many = job.run("store", [()], |(), task| {
            Ok((0..100).map(|n| task.store(&noise(n, 50_000))).collect::<Result<_, _>>()?)
        });
        let handles: Vec<Stored<ByteBuf>> = many.await.unwrap().remove(0);
        let (reader, before) =
            (Job::on(cluster.peer(1).clone()).await.unwrap(), world.network().traffic().bytes);
        // The second one spans two parts.
        for n in [7, 83] {
            assert!(reader.fetch(&handles[n]).await.unwrap() == noise(n as u64, 50_000));
        }
        let sent = world.network().traffic().bytes - before;
        assert!((100_000..130_000).contains(&sent), "{sent} bytes were sent");
    });
}

#[test]
fn a_corrupt_or_unreadable_copy_is_read_from_another_holder_and_repaired() {
    on_simulated_ground(async {
        let world = World::new(2);
        let cluster = cluster_in(&world, 3, |peer| peer).await;
        let mut crew = Crew::start_on(cluster, |job, _| async move { store(&job, 2, 300_000).await });
        let handles = crew.result().await;
        let values = crew.actors(0, VALUES);
        crew.cluster.spoil_chunk(0, &values[0].id, 3).await.unwrap();
        world.disk(crew.cluster.dir(0)).fail_reads_of(&values[1].id);
        assert_intact(&Job::on(crew.cluster.peer(0).clone()).await.unwrap(), &handles, 300_000).await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(crew.cluster.scrub(0).await, (0, 0), "nothing is left to repair");
    });
}

#[test]
fn a_shared_value_spreads_from_its_readers() {
    const MACHINES: usize = 20;
    const LENGTH: usize = 1 << 20;
    on_simulated_ground(async {
        let world = World::new(3);
        let cluster = cluster_in(&world, MACHINES, |peer| peer.value_copies(Copies::Count(0))).await;
        let mut crew = Crew::start_on(cluster, |job, _| async move {
            Ok(*job.share("model", || Ok(noise(1, LENGTH))).await? == noise(1, LENGTH))
        });
        assert!(crew.result().await);
        let busiest =
            (0..MACHINES).map(|at| world.network().traffic_of(crew.cluster.host(at)).bytes).max().unwrap();
        assert!(busiest < 7 * LENGTH as u64, "one machine has transferred {busiest} bytes");
    });
}

#[test]
fn a_setting_spreads_values_over_all_machines_and_any_two_may_be_lost() {
    const MACHINES: usize = 12;
    on_simulated_ground(async {
        let world = World::new(4);
        let cluster =
            cluster_in(&world, MACHINES, |peer| peer.max_voters(5).value_copies(Copies::Count(2))).await;
        let mut crew = Crew::start_on(cluster, |job, _| async move { store(&job, 120, 20_000).await });
        let handles = crew.result().await;
        let stored = Vec::from_iter((0..MACHINES).map(|at| world.disk(crew.cluster.dir(at)).stored_bytes()));
        let total: u64 = stored.iter().sum();
        assert!(total < 120 * 20_000 * 7 / 2, "{stored:?}");
        assert!(stored.iter().all(|bytes| (total / 24..total / 7).contains(bytes)), "{stored:?}");
        for pair in [[1, 2], [5, 6], [9, 10]] {
            pair.into_iter().for_each(|at| crew.kill(at));
            sleep(PAST_LEASES).await;
            crew.cluster.everything_lives_again().await.unwrap();
        }
        assert!(crew.actors(0, VALUES).iter().all(|value| value.copies >= 3));
        assert_intact(&Job::on(crew.cluster.peer(0).clone()).await.unwrap(), &handles, 20_000).await;
    });
}

#[test]
fn large_results_arrive_over_slow_links_without_being_sent_twice() {
    on_simulated_ground(async {
        let world = World::new(5);
        let cluster = cluster_in(&world, 3, |peer| peer).await;
        for (from, to) in
            (0..3).flat_map(|from| (0..3).map(move |to| (from, to))).filter(|(from, to)| from != to)
        {
            world.network().set_rate(cluster.host(from), cluster.host(to), Some(25_000));
        }
        let started = Instant::now();
        // One process sends all three, which takes 120 s on each of its links.
        let writers = AtomicU64::new(0);
        let mut crew = Crew::start_on(cluster, move |job, _| {
            let concurrency = if writers.fetch_add(1, Ordering::Relaxed) == 0 { 3 } else { 0 };
            async move {
                let store = |n, task: Task<u64>| async move { Ok(task.store(&noise(n, 1_000_000))?) };
                job.run_async("store", 0..3, store).concurrency(concurrency).await
            }
        });
        assert_eq!(crew.result().await.len(), 3);
        let (took, sent) = (started.elapsed(), world.network().traffic().bytes);
        assert!(took < Duration::from_secs(220) && sent < 10_000_000, "{took:?}, {sent} bytes");
    });
}

#[test]
fn values_and_progress_move_to_disk_when_an_upgrade_is_finalized() {
    on_simulated_ground(async {
        let level = Arc::new(AtomicU64::new(5));
        let (declared, steps) = (level.clone(), Arc::new(Mutex::new(vec![])));
        let setup = move |peer: standin::Builder| peer.newest_level(declared.load(Ordering::Relaxed));
        let noted = steps.clone();
        let mut crew = Crew::start_with(3, setup, move |job, diary| {
            let noted = noted.clone();
            async move {
                let mut handles = vec![];
                for length in [200, 60_000, 300_000] {
                    handles.push((store(&job, 2, length).await?, length));
                }
                let count =
                    job.run_async("count", 0..3, move |_: u64, task| diary.clone().count_to(300, 5000, task));
                let counts = count.concurrency(1).await?;
                noted.lock().unwrap().extend(counts);
                for (handles, length) in handles {
                    assert_intact(&job, &handles, length).await;
                }
                Ok(())
            }
        })
        .await;
        crew.machine_of(0).await;
        sleep(Duration::from_secs(1)).await;
        assert!(crew.actors(0, VALUES).iter().all(|value| value.host.is_some()));
        level.store(u64::MAX, Ordering::Relaxed);
        crew.restart_in_turn(3).await;
        crew.cluster.peer(0).finalize_upgrade().await.unwrap();
        sleep(Duration::from_secs(2)).await;
        assert!(!crew.is_done() && crew.actors(0, VALUES).iter().all(|value| value.host.is_none()));
        let victim = crew.machine_of(0).await;
        crew.kill(victim);
        crew.result().await;
        assert_eq!(crew.entries_of(0).iter().filter(|entry| entry.step == 0).count(), 1, "progress was lost");
        assert_eq!(*steps.lock().unwrap(), [300; 6]);
    });
}
