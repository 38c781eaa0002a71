//! The cost of an idle simulated cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use benches::measures::scale::{IDLE_CPU, LEADER_BYTES, LEADER_PACKETS};
use benches::{RuntimeClock, Sample, sample};
use standin::id::NodeId;
use standin::identity::DevAuthority;
use standin::testing::World;
use standin::{Peer, Status};

use super::worked;
use crate::common::fail;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The time for the traffic of the startup to subside.
const WARM_UP: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(10);

pub fn run(peers: usize) -> Sample {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build().unwrap_or_else(fail);
    runtime.block_on(measure(peers))
}

async fn measure(size: usize) -> Sample {
    let world = World::new(1);
    let peers = start(&world, size).await;
    tokio::time::sleep(WARM_UP).await;
    let leader = peers.iter().position(|peer| peer.status().leads).expect("an idle cluster has a leader");
    let traffic = || world.network().traffic_of(World::host(leader));
    let (begin, before) = (worked(), traffic());
    tokio::time::sleep(IDLE).await;
    let (cpu, after, seconds) = (worked() - begin, traffic(), IDLE.as_secs_f64());
    sample([
        (IDLE_CPU, cpu * 1e6 / seconds / size as f64),
        (LEADER_PACKETS, (after.packets - before.packets) as f64 / seconds),
        (LEADER_BYTES, (after.bytes - before.bytes) as f64 / seconds),
    ])
}

async fn start(world: &World, size: usize) -> Vec<Peer> {
    let authority = DevAuthority::create("bench").unwrap_or_else(fail);
    let mut peers: Vec<Peer> = Vec::new();
    for at in 0..size {
        let node = NodeId::new(format!("peer-{at}")).unwrap_or_else(fail);
        let network = world.network().bind(SocketAddr::new(World::host(at), 0)).unwrap_or_else(fail);
        let contacts: Vec<_> = peers.iter().take(3).filter_map(|peer| peer.status().addr).collect();
        let builder = Peer::builder(node.clone())
            .identity(authority.issue(&node).unwrap_or_else(fail))
            .network(network)
            .store(Arc::new(world.disk(Path::new(node.as_str()))))
            .clock(Arc::new(RuntimeClock::new()))
            .bootstrap(at == 0)
            .contacts(contacts);
        let peer = builder.start().await.unwrap_or_else(fail);
        peer.joined(TIMEOUT).await.unwrap_or_else(fail);
        peers.push(peer);
    }
    let voters = size.min(standin::limits::DEFAULT_MAX_VOTERS);
    let ready =
        |status: &Status| !status.joint && status.members.values().filter(|m| m.votes).count() == voters;
    peers[0].wait_until(ready, TIMEOUT).await.unwrap_or_else(fail);
    peers
}
