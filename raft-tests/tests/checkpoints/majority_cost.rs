//! What majority copies cost in a cluster of 11, compared with three copies.

use serde_bytes::ByteBuf;
use standin::Placement;
use standin::actor::Copies;
use standin::testing::{Cluster, World};
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::time::Instant;

use crate::support::bulk::{self, Bulk, Fill};
use crate::support::*;

const PEERS: usize = 11;
const CALLS: usize = 41;
const STATE_BYTES: [usize; 3] = [128, 64 << 10, 1 << 20];

/// Bytes that can be neither compressed nor deduplicated.
fn fresh_state(call: usize, length: usize) -> ByteBuf {
    let word = |at: usize| {
        let mut hasher = DefaultHasher::new();
        (call, at).hash(&mut hasher);
        hasher.finish().to_le_bytes()
    };
    ByteBuf::from(Vec::from_iter((0..length / 8).flat_map(word)))
}

/// For each size of the state, the median growth of `meter` during an `ask_durable` on the actor's host.
async fn median_costs(mut cluster: Cluster, meter: impl Fn() -> f64) -> Vec<f64> {
    cluster.everything_lives_again().await.unwrap();
    let host = cluster.peer(other_than(&cluster, &[cluster.leader().await.unwrap()]));
    let actor = host.create("state", Bulk { bytes: ByteBuf::new() }, Placement::Here).await.unwrap();
    let mut medians = vec![];
    for length in STATE_BYTES {
        let mut costs = vec![];
        for call in 0..CALLS {
            let (state, before) = (fresh_state(call, length), meter());
            host.ask_durable(&actor, Fill(state), PATIENCE).await.unwrap();
            costs.push(meter() - before);
        }
        costs.sort_by(f64::total_cmp);
        medians.push(costs[CALLS / 2]);
    }
    cluster.shutdown().await;
    medians
}

async fn compare(unit: &str, costs: impl AsyncFn(Copies) -> Vec<f64>) {
    let (three, majority) = (costs(Copies::Count(2)).await, costs(Copies::Majority).await);
    for ((length, three), majority) in STATE_BYTES.into_iter().zip(three).zip(majority) {
        let ratio = majority / three;
        println!(
            "{length} B of state, {unit}: {three:.1} on 3 disks, {majority:.1} on a majority ({ratio:.2}x)"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_the_latency_of_majority_copies() {
    compare("ms", async |copies| {
        let cluster = start(PEERS, move |peer| bulk::kinds(peer).default_copies(copies)).await;
        let started = Instant::now();
        median_costs(cluster, || started.elapsed().as_secs_f64() * 1e3).await
    })
    .await;
}

/// The simulated network counts all packets, including those of Raft.
#[test]
#[ignore = "make measure"]
fn measure_the_traffic_of_majority_copies() {
    on_simulated_ground(compare("KiB sent", async |copies| {
        let (world, setup) = (World::new(1), move |peer| bulk::kinds(peer).default_copies(copies));
        let cluster = Cluster::simulated(world.clone(), PEERS, setup).await.unwrap();
        median_costs(cluster, || world.network().traffic().bytes as f64 / 1024.0).await
    }));
}
