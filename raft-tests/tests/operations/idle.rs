//! What a cluster costs that does nothing.

use standin::testing::{Cluster, World};
use std::net::SocketAddr;
use std::process;
use std::time::Duration;

use crate::support::usage::processor_time;
use crate::support::{counters, logs, on_simulated_ground};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_that_an_idle_cluster_of_11_costs_less_than_a_fifth_of_a_core() {
    logs();
    let mut cluster = Cluster::start(11, counters).await.unwrap();
    cluster
        .wait_all(|s| s.members.values().filter(|m| m.votes).count() == 11, Duration::from_secs(30))
        .await
        .unwrap();
    let (span, before) = (Duration::from_secs(20), processor_time(process::id()));
    tokio::time::sleep(span).await;
    let used = processor_time(process::id()) - before;
    println!(
        "idle: {:.1}% of one core for 11 peers in one process",
        100.0 * used.as_secs_f64() / span.as_secs_f64()
    );
    // 12% where it was written, with the library hardly optimised.
    assert!(used < span / 5, "{used:?} in {span:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_that_ports_to_which_nobody_comes_cost_nothing() {
    logs();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut used = [Duration::ZERO; 2];
    // In turn: the machine is not the same for long.
    for round in 0..8 {
        let has_ports = round % 2 == 1;
        let setup =
            move |peer| if has_ports { counters(peer).clients(any).http(any) } else { counters(peer) };
        let mut cluster = Cluster::start(5, setup).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let before = processor_time(process::id());
        tokio::time::sleep(Duration::from_secs(8)).await;
        used[usize::from(has_ports)] += processor_time(process::id()) - before;
        cluster.shutdown().await;
    }
    println!("32 s of 5 idle peers: {:?} of a processor without the ports, {:?} with them", used[0], used[1]);
    assert!(used[1] < used[0] * 5 / 4, "{used:?}");
}

#[test]
fn a_simulated_leader_exchanges_few_packets_with_peers_that_do_nothing() {
    on_simulated_ground(async {
        logs();
        let world = World::new(11);
        let cluster = Cluster::simulated(world.clone(), 11, counters).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let leader = cluster.host(cluster.leader().await.unwrap());
        let (span, before) = (Duration::from_secs(10), world.network().traffic_of(leader));
        tokio::time::sleep(span).await;
        let after = world.network().traffic_of(leader);
        let each = |count: u64| count / span.as_secs() / 10;
        let (packets, bytes) = (each(after.packets - before.packets), each(after.bytes - before.bytes));
        println!("{packets} packets, {bytes} bytes a second between the leader and each peer");
        assert!(packets <= 55, "{packets}");
    });
}
