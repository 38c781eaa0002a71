//! An actor that is always saving a checkpoint does not fill its disks.

use futures_util::future::join_all;
use standin::Placement;
use standin::testing::{Cluster, World};
use std::time::Duration;

use crate::support::bulk::{self, Bulk, Fill, noise};
use crate::support::{PATIENCE, on_simulated_ground};

const LENGTH: usize = 20_000;

#[test]
fn old_chunks_are_deleted_between_consecutive_checkpoints() {
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster =
            Cluster::simulated(world.clone(), 3, |peer| bulk::kinds(peer).cut_from(2000)).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let disks = [0, 1, 2].map(|at| world.disk(cluster.dir(at)));
        disks.iter().for_each(|disk| disk.set_sync_delay(Some(Duration::from_millis(30))));
        let peer = cluster.peer(0);
        let actor = peer.create("a", Bulk { bytes: noise(0, LENGTH) }, Placement::Here).await.unwrap();
        let call = async |caller: u64| {
            tokio::time::sleep(Duration::from_millis(20 * caller)).await;
            for round in 0..150 {
                peer.ask_durable(&actor, Fill(noise(4 * round + caller, LENGTH)), PATIENCE).await.unwrap();
                let versions = disks.each_ref().map(|disk| disk.stored_bytes() / LENGTH as u64);
                assert!(versions.iter().all(|count| *count < 100), "round {round}: {versions:?}");
            }
        };
        join_all((0..4).map(call)).await;
    });
}
