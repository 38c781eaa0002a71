//! The tolerance of `value-copies`, with full disks and absent holders.

use standin::actor::Copies;
use standin::job::Job;
use standin::testing::{Cluster, World};
use std::time::Duration;
use tokio::time::sleep;

use super::crew::{Crew, cluster_in};
use crate::support::bulk::noise;
use crate::support::*;

const MACHINES: usize = 5;

async fn with_one_copy(world: &World) -> Cluster {
    cluster_in(world, MACHINES, |peer| peer.value_copies(Copies::Count(1))).await
}

/// For each value, the machines that hold it, as the last machine knows them.
fn holders(cluster: &Cluster) -> Vec<Vec<usize>> {
    let actors = cluster.peer(MACHINES - 1).actors().into_iter();
    let disk = |at: usize| cluster.peer(at).status().raft_id.unwrap();
    let values = actors.filter(|actor| actor.id.kind() == "standin.value");
    values.map(|value| (0..MACHINES).filter(|at| value.holders.contains(&disk(*at))).collect()).collect()
}

#[test]
fn another_disk_takes_the_place_of_a_full_writer_before_the_result_is_visible() {
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster = with_one_copy(&world).await;
        world.disk(cluster.dir(MACHINES - 1)).set_capacity(Some(100_000));
        let job = Job::on(cluster.peer(MACHINES - 1).clone()).await.unwrap();
        job.run_async("store", 0..4, |n, task| async move { Ok(task.store(&noise(n, 300_000))?) })
            .await
            .unwrap();
        assert_eq!(Vec::from_iter(holders(&cluster).iter().map(Vec::len)), [2; 4]);
    });
}

#[test]
fn the_archives_of_stages_keep_majority_copies() {
    on_simulated_ground(async {
        let cluster = with_one_copy(&World::new(2)).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        for input in 0..20_u64 {
            job.run_async("small", [input], |n, _| async move { Ok(n) }).await.unwrap();
        }
        sleep(Duration::from_secs(5)).await;
        let archives = holders(&cluster);
        assert!(!archives.is_empty() && archives.iter().all(|machines| machines.len() >= 3), "{archives:?}");
    });
}

#[test]
fn waiting_for_the_holders_of_an_input_uses_no_attempt_but_the_timeout_applies_afterwards() {
    for (seconds, expected) in [(8, Some(vec![3000])), (12, None)] {
        on_simulated_ground(async move {
            let mut crew = Crew::start_on(with_one_copy(&World::new(3)).await, move |job, _| async move {
                let store =
                    job.run_async("store", [1], |n, task| async move { Ok(task.store(&noise(n, 3000))?) });
                let handles = store.await?;
                sleep(Duration::from_secs(10)).await;
                let read = job.run_async("read", handles, move |handle, task| async move {
                    sleep(Duration::from_secs(seconds)).await;
                    Ok(task.read(&handle)?.len())
                });
                Ok(read.timeout(Duration::from_secs(10)).attempts(1).await.ok())
            });
            sleep(Duration::from_secs(5)).await;
            let absent = holders(&crew.cluster).remove(0);
            absent.iter().for_each(|at| crew.kill(*at));
            sleep(Duration::from_secs(30)).await;
            assert!(!crew.cluster.peer(other_than(&crew.cluster, &absent)).report().blockers.is_empty());
            for at in absent {
                crew.restart(at).await.unwrap();
            }
            assert_eq!(crew.result().await, expected);
        });
    }
}
