//! Dials to dead machines use a bounded share of the socket, and do not delay dials to live ones.

use bytes::Bytes;
use standin::id::NodeId;
use standin::identity::DevAuthority;
use standin::transport::{
    Dest, FramedStream, Hello, Lane, Refusal, Remote, Reply, RequestHandler, SimNetwork, Transport,
    TransportConfig,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::{PATIENCE, on_simulated_ground, took_at_most};

/// How long Linux keeps a packet while it waits for an ARP reply.
const ARP_TIMEOUT: Duration = Duration::from_secs(3);
/// Handshake packets that take a third of a 416 KiB send buffer, at 2304 bytes each.
const MAX_WAITING_PACKETS: u64 = 61;

struct Echo;

impl RequestHandler for Echo {
    fn on_hello(&self, _: &Hello) -> Result<(), Refusal> {
        Ok(())
    }

    fn on_request(&self, _: &Arc<Remote>, _: Lane, body: Bytes, reply: Reply) {
        reply.send(body.to_vec());
    }

    fn on_stream(&self, _: &Arc<Remote>, _: Bytes, _: FramedStream) {}
}

fn dest(host: u8) -> Dest {
    let node_id = Some(NodeId::new(format!("host-{host}")).unwrap());
    Dest { node_id, addr: SocketAddr::from(([10, 0, 0, host], 4000)), incarnation: None }
}

/// A simulated network on which host 1 keeps sending requests to `dead` hosts, numbered from 10.
struct Subnet {
    net: SimNetwork,
    authority: DevAuthority,
}

impl Subnet {
    fn start(&self, host: u8) -> Transport {
        let Dest { node_id, addr, .. } = dest(host);
        let mut config = TransportConfig::lan(self.authority.issue(&node_id.unwrap()).unwrap(), addr);
        config.network = Some(self.net.bind(addr).unwrap());
        Transport::bind(config, Arc::new(Echo)).unwrap()
    }

    fn with_dead(dead: u8) -> (Self, Transport) {
        let subnet = Self { net: SimNetwork::new(4), authority: DevAuthority::create("demo").unwrap() };
        let dialer = subnet.start(1);
        for host in 10..10 + dead {
            let dialer = dialer.clone();
            tokio::spawn(async move { while ask(&dialer, host).await.is_none() {} });
        }
        (subnet, dialer)
    }
}

async fn ask(from: &Transport, host: u8) -> Option<Bytes> {
    from.request(&dest(host), Lane::Control, vec![1], PATIENCE).await.ok()
}

/// The number of packets that reach no socket during one ARP timeout.
async fn undelivered(net: &SimNetwork) -> u64 {
    let before = net.traffic().lost;
    sleep(ARP_TIMEOUT).await;
    net.traffic().lost - before
}

#[test]
fn packets_for_dead_peers_are_bounded_however_many_there_are() {
    for dead in [1, 2, 3, 5, 50] {
        on_simulated_ground(async {
            let (subnet, _dialer) = Subnet::with_dead(dead);
            let first = undelivered(&subnet.net).await;
            assert!(first <= 3 * MAX_WAITING_PACKETS, "{first} packets when {dead} peers are first dialed");
            for _ in 0..10 {
                let packets = undelivered(&subnet.net).await;
                assert!(
                    (1..=MAX_WAITING_PACKETS).contains(&packets),
                    "{packets} packets for {dead} dead peers"
                );
            }
        });
    }
}

#[test]
fn live_peers_do_not_wait_behind_dead_ones() {
    on_simulated_ground(async {
        let (subnet, dialer) = Subnet::with_dead(50);
        sleep(Duration::from_secs(10)).await;
        let (_new, begin) = (subnet.start(2), Instant::now());
        ask(&dialer, 2).await.unwrap();
        took_at_most(Duration::from_millis(200), begin, "the first dial to a live peer");

        let (returned, begin) = (subnet.start(30), Instant::now());
        ask(&returned, 1).await.unwrap();
        while ask(&dialer, 30).await.is_none() {}
        took_at_most(Duration::from_secs(1), begin, "reaching a peer that has returned and connected");

        let (_quiet, begin) = (subnet.start(40), Instant::now());
        while ask(&dialer, 40).await.is_none() {}
        took_at_most(Duration::from_secs(10), begin, "reaching a peer that has returned silently");
    });
}
