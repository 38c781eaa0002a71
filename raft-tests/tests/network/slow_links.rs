//! A new disk behind a slow link: it gets the state of the cluster while the log goes on.

use futures_util::future::join_all;
use standin::Placement;
use standin::testing::{Cluster, World};
use std::time::Duration;
use tokio::time::Instant;

use crate::support::names::{Name, namers};
use crate::support::*;

#[test]
fn a_simulated_disk_that_gets_its_snapshot_slowly_catches_up() {
    on_simulated_ground(async {
        logs();
        let world = World::new(9);
        let net = world.network().clone();
        // Several times as many entries are written as there are between two snapshots before one has arrived.
        let mut cluster = Cluster::simulated(world, 4, |b| namers(b).snapshots(200, 20)).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        for part in 0..20 {
            let (peer, home) = (cluster.peer(0), cluster.node(0));
            let create = async |n: usize| {
                let key = format!("{part}-{n}-{}", "x".repeat(240));
                peer.create(key, Name, Placement::On(home.clone())).await.unwrap()
            };
            join_all((0..100).map(create)).await;
        }
        let leader = cluster.leader().await.unwrap();
        let lost = other_than(&cluster, &[leader, 0]);
        cluster.kill(lost);
        cluster.replace_unjoined(lost).await.unwrap();
        for at in (0..4).filter(|at| *at != lost) {
            net.set_rate(cluster.host(at), cluster.host(lost), Some(400_000));
        }
        let (begin, mut behind) = (Instant::now(), u64::MAX);
        while behind > 100 {
            assert!(begin.elapsed() < PATIENCE, "the new disk is {behind} entries behind");
            for _ in 0..50 {
                cluster.write_nothing(leader);
                tokio::time::sleep(Duration::from_millis(4)).await;
            }
            behind =
                cluster.peer(leader).status().applied.saturating_sub(cluster.peer(lost).status().applied);
        }
        println!("caught up after {:?}", begin.elapsed());
    });
}
