//! Many actors: their copies are made again in bulk. `proc/scale` has many more, in processes.

use futures_util::future::join_all;
use standin::Placement;
use standin::testing::Cluster;
use std::time::Duration;
use tokio::time::Instant;

use crate::support::*;

/// The peers of a cluster with so many actors, spread over the first `homes` of them.
async fn crowd(peers: usize, actors: usize, homes: usize) -> Cluster {
    let cluster = cluster(peers).await;
    for begin in (0..actors).step_by(512) {
        let create = |n: usize| {
            let home = Placement::On(cluster.node(n % homes));
            cluster.peer(n % homes).create(format!("{n}"), Counter { n: 0 }, home)
        };
        let created = join_all((begin..actors.min(begin + 512)).map(create)).await;
        created.into_iter().for_each(|created| drop(created.unwrap()));
    }
    cluster
}

async fn whole(cluster: &Cluster, at: usize, actors: usize) {
    let is_whole =
        |s: &standin::Status| s.actors_hosted == actors && s.short_of_copies == 0 && s.actors_lost == 0;
    cluster.peer(at).wait_until(is_whole, 10 * PATIENCE).await.unwrap();
}

#[test]
fn copies_that_a_lost_disk_had_are_made_again_at_once_however_many() {
    on_simulated_ground(async {
        const ACTORS: usize = 4_000;
        let mut cluster = crowd(4, ACTORS, 3).await;
        cluster.kill(3);
        cluster.replace(3).await.unwrap();
        let since = Instant::now();
        whole(&cluster, 0, ACTORS).await;
        // A heartbeat for each order would take four seconds.
        took_at_most(Duration::from_secs(2), since, "the copies");
        cluster.check_invariants().await.unwrap();
    });
}
