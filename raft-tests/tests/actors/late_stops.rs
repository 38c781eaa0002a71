//! A stop that an outage delays must not remove an actor that has continued meanwhile.

use serde::{Deserialize, Serialize};
use standin::Placement;
use standin::actor::{Actor, Context, FailoverPolicy, Handler, Kind, Message, Policy};
use standin::testing::Cluster;
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

/// Longer than the deadline of a creation.
const OUTAGE: Duration = Duration::from_secs(40);
/// The log levels without and with commands for these stops. An upgrade that is not finalized runs at the first.
const LEVELS: [u64; 2] = [5, 6];

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

impl Actor for Tally {
    const KIND: &'static str = "tally";

    fn policy() -> Policy {
        Policy { down: FailoverPolicy::StandIn { after: Duration::ZERO }, ..Policy::default() }
    }
}

impl Handler<Add> for Tally {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.0 += n;
        self.0
    }
}

#[derive(Serialize, Deserialize)]
struct StopIfZero;

impl Message for StopIfZero {
    const NAME: &'static str = "stop-if-zero";
    type Reply = ();
}

impl Handler<StopIfZero> for Tally {
    async fn handle(&mut self, _: StopIfZero, ctx: &mut Context<Self>) {
        if self.0 == 0 {
            ctx.stop();
        }
    }
}

/// A cluster, its leader, and its two followers.
async fn tallies(level: u64) -> (Cluster, usize, [usize; 2]) {
    let kind = || Kind::of::<Tally>().handles::<Add>().handles::<StopIfZero>();
    let cluster = start(3, move |peer| peer.kind(kind()).newest_level(level)).await;
    let leader = cluster.leader().await.unwrap();
    (cluster, leader, [(leader + 1) % 3, (leader + 2) % 3])
}

/// Uses the actor while a peer is isolated, and checks that it still exists after that peer has returned.
async fn use_during_outage(cluster: &Cluster, from: usize, home: usize) {
    sleep(PAST_LEASES).await;
    let (peer, home) = (cluster.peer(from), Placement::On(cluster.node(home)));
    let tally = peer.create_if_absent("tally", Tally(0), home).await.unwrap();
    assert_eq!(peer.ask_durable(&tally, Add(7), PATIENCE).await, Ok(7));
    sleep(OUTAGE).await;
    cluster.heal_all();
    sleep(OUTAGE / 2).await;
    assert_eq!(peer.ask(&tally, Add(0)).await, Ok(7));
}

#[test]
fn a_creation_that_timed_out_does_not_delete_the_actor_later() {
    on_simulated_ground(async {
        // The creator must see the name in the directory, and not yet the first checkpoint.
        for (level, delay_ms) in (4..9).flat_map(|delay_ms| LEVELS.map(|level| (level, delay_ms))) {
            let (cluster, leader, [creator, home]) = tallies(level).await;
            let (peer, place) = (cluster.peer(creator).clone(), Placement::On(cluster.node(home)));
            peer.create("opens the connection", Tally(0), place.clone()).await.unwrap();
            cluster.process(creator).spawn(async move { drop(peer.create("tally", Tally(0), place).await) });
            sleep(Duration::from_millis(delay_ms)).await;
            cluster.isolate(creator);
            use_during_outage(&cluster, leader, home).await;
        }
    });
}

#[test]
fn an_actors_own_stop_does_not_delete_a_later_activation() {
    on_simulated_ground(async {
        for level in LEVELS {
            let (cluster, leader, [host, _]) = tallies(level).await;
            let tally = cluster.peer(host).create("tally", Tally(0), Placement::Here).await.unwrap();
            cluster.isolate(host);
            cluster.peer(host).tell(&tally, StopIfZero).await.unwrap();
            use_during_outage(&cluster, leader, leader).await;

            // A stop that nothing delays takes effect.
            let idle = cluster.peer(host).create("idle", Tally(0), Placement::Here).await.unwrap();
            cluster.peer(host).tell(&idle, StopIfZero).await.unwrap();
            sleep(PAST_LEASES).await;
            cluster.peer(leader).create("idle", Tally(1), Placement::Here).await.unwrap();
        }
    });
}

#[test]
fn a_stop_that_the_network_delivers_late_does_not_delete_a_later_activation() {
    on_simulated_ground(async {
        for level in LEVELS {
            let mut continued = 0;
            // The link must fail just as the host sends its proposal, and return before the connection times out.
            for delay_ms in 0..7 {
                let (cluster, leader, [host, _]) = tallies(level).await;
                let tally = cluster.peer(host).create("tally", Tally(0), Placement::Here).await.unwrap();
                cluster.peer(host).tell(&tally, StopIfZero).await.unwrap();
                sleep(Duration::from_millis(delay_ms)).await;
                cluster.isolate(host);
                let peer = cluster.peer(leader);
                // The first call can fail with the host.
                drop(peer.ask_durable(&tally, Add(0), PATIENCE).await);
                if peer.ask_durable(&tally, Add(7), PATIENCE).await.is_ok() {
                    continued += 1;
                    cluster.heal_all();
                    sleep(PAST_LEASES).await;
                    assert_eq!(peer.ask(&tally, Add(0)).await, Ok(7), "level {level}, {delay_ms} ms");
                }
            }
            assert!(continued > 0);
        }
    });
}
