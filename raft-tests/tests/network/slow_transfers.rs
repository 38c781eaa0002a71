//! A transfer on a slow link takes as long as it needs while it makes progress, and fails quickly when it stalls.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::testing::{Cluster, Weather, World};
use standin::transport::SimNetwork;
use standin::{Builder, Placement, Standing};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::{logs, on_simulated_ground, other_than, took_at_most};

const LONG: Duration = Duration::from_secs(120);

#[derive(Default, Serialize, Deserialize)]
struct Noise(ByteBuf);

impl Actor for Noise {
    const KIND: &'static str = "noise";
}

/// Replaces the state with this many incompressible bytes.
#[derive(Serialize, Deserialize)]
struct Grow(usize);

impl Message for Grow {
    const NAME: &'static str = "grow";
    type Reply = ();
}

impl Handler<Grow> for Noise {
    async fn handle(&mut self, Grow(bytes): Grow, _: &mut Context<Self>) {
        self.0 = noise(bytes);
    }
}

/// Sends this many bytes reliably to another actor.
#[derive(Serialize, Deserialize)]
struct Ship(String, usize);

impl Message for Ship {
    const NAME: &'static str = "ship";
    type Reply = ();
}

impl Handler<Ship> for Noise {
    async fn handle(&mut self, Ship(to, bytes): Ship, ctx: &mut Context<Self>) {
        // Zeros compress, so the sender's checkpoint is small although the message is long.
        ctx.send(&ActorRef::<Noise>::new(to).unwrap(), Cargo(ByteBuf::from(vec![0; bytes]))).unwrap();
    }
}

/// Adds one byte to the state, and returns its length. An empty one only returns the length.
#[derive(Serialize, Deserialize)]
struct Cargo(ByteBuf);

impl Message for Cargo {
    const NAME: &'static str = "cargo";
    type Reply = usize;
}

impl Handler<Cargo> for Noise {
    async fn handle(&mut self, Cargo(bytes): Cargo, _: &mut Context<Self>) -> usize {
        self.0.extend(bytes.first());
        self.0.len()
    }
}

fn noise(length: usize) -> ByteBuf {
    let next = |n: &u64| Some(n.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let bytes = std::iter::successors(Some(length as u64), next).map(|n| n.to_be_bytes()[0]);
    ByteBuf::from(bytes.take(length).collect::<Vec<_>>())
}

async fn start(peers: usize) -> (Cluster, SimNetwork) {
    start_with(peers, |builder| builder).await
}

async fn start_with(
    peers: usize,
    setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> (Cluster, SimNetwork) {
    logs();
    let world = World::new(51);
    let net = world.network().clone();
    let kinds =
        |b: Builder| b.kind(Kind::of::<Noise>().handles::<Grow>().handles::<Ship>().handles::<Cargo>());
    let cluster = Cluster::simulated(world, peers, move |b| setup(kinds(b))).await.unwrap();
    cluster.everything_lives_again().await.unwrap();
    (cluster, net)
}

async fn create(cluster: &Cluster, at: usize, key: &str, bytes: usize) -> ActorRef<Noise> {
    cluster.peer(at).create(key, Noise(noise(bytes)), Placement::On(cluster.node(at))).await.unwrap()
}

async fn length(cluster: &Cluster, at: usize, of: &ActorRef<Noise>) -> usize {
    cluster.peer(at).ask_within(of, Cargo(ByteBuf::new()), LONG).await.unwrap()
}

/// Limits all links from and to a peer, in bytes per second.
fn throttle(cluster: &Cluster, net: &SimNetwork, at: usize, rate: u64) {
    for other in (0..3).filter(|other| *other != at) {
        net.set_rate(cluster.host(at), cluster.host(other), Some(rate));
        net.set_rate(cluster.host(other), cluster.host(at), Some(rate));
    }
}

#[test]
fn a_checkpoint_is_saved_in_one_attempt_on_a_slow_link() {
    on_simulated_ground(async {
        // Not chunked; within one flow control window; several windows; longer than `SAVE_DEADLINE`.
        for (bytes, rate) in
            [(250_000, 100_000), (900_000, 200_000), (4_000_000, 1_000_000), (9_000_000, 400_000)]
        {
            let (cluster, net) = start(3).await;
            let host = other_than(&cluster, &[cluster.leader().await.unwrap()]);
            let actor = create(&cluster, host, "a", 0).await;
            throttle(&cluster, &net, host, rate);
            let begin = Instant::now();
            cluster.peer(host).ask_durable(&actor, Grow(bytes), LONG).await.unwrap();
            took_at_most(Duration::from_secs_f64(1.5 * bytes as f64 / rate as f64), begin, "the checkpoint");
        }
    });
}

#[test]
fn a_checkpoint_is_saved_on_a_link_with_delay_and_loss() {
    on_simulated_ground(async {
        let (cluster, net) = start(3).await;
        let actor = create(&cluster, 1, "a", 0).await;
        net.set_weather(Weather { delay: Duration::from_millis(20), loss: 10, ..Weather::fair() });
        let begin = Instant::now();
        cluster.peer(1).ask_durable(&actor, Grow(3_000_000), LONG).await.unwrap();
        took_at_most(Duration::from_secs(20), begin, "the checkpoint");
    });
}

#[test]
fn a_holder_that_dies_during_a_transfer_is_given_up_quickly() {
    on_simulated_ground(async {
        let (mut cluster, net) = start(3).await;
        let leader = cluster.leader().await.unwrap();
        let (actor, holder) = (create(&cluster, leader, "a", 0).await, other_than(&cluster, &[leader]));
        throttle(&cluster, &net, holder, 500_000);
        let peer = cluster.peer(leader).clone();
        let saved = tokio::spawn(async move { peer.ask_durable(&actor, Grow(3_000_000), LONG).await });
        sleep(Duration::from_secs(1)).await;
        cluster.kill(holder);
        let killed = Instant::now();
        saved.await.unwrap().unwrap();
        took_at_most(Duration::from_secs(3), killed, "the checkpoint");
    });
}

#[test]
fn a_holder_that_is_briefly_down_keeps_its_progress() {
    on_simulated_ground(async {
        let (cluster, net) = start(3).await;
        let leader = cluster.leader().await.unwrap();
        let host = other_than(&cluster, &[leader]);
        let (actor, holder) = (create(&cluster, host, "a", 0).await, other_than(&cluster, &[leader, host]));
        throttle(&cluster, &net, host, 1_000_000);
        let outage = async {
            sleep(Duration::from_secs(4)).await;
            cluster.isolate(holder);
            sleep(Duration::from_millis(1600)).await;
            assert_eq!(cluster.peer(host).status().members[&cluster.node(holder)].standing, Standing::Down);
            cluster.heal_all();
            throttle(&cluster, &net, host, 1_000_000);
        };
        let begin = Instant::now();
        let (saved, ()) =
            tokio::join!(cluster.peer(host).ask_durable(&actor, Grow(10_000_000), LONG), outage);
        saved.unwrap();
        // One transfer takes 10 s.
        took_at_most(Duration::from_secs(16), begin, "the checkpoint");
    });
}

#[test]
fn a_new_disk_gets_a_long_log_and_many_short_copies_on_a_slow_link() {
    on_simulated_ground(async {
        let (mut cluster, net) = start(3).await;
        let lost = other_than(&cluster, &[cluster.leader().await.unwrap()]);
        let keys: Vec<_> = (0..600).map(|n| format!("{n}-{}", "x".repeat(240))).collect();
        let actors = join_all(keys.iter().map(|key| create(&cluster, lost, key, 3_500))).await;
        cluster.kill(lost);
        cluster.replace_unjoined(lost).await.unwrap();
        throttle(&cluster, &net, lost, 60_000);
        let begin = Instant::now();
        for actor in &actors {
            assert_eq!(length(&cluster, lost, actor).await, 3_500);
        }
        took_at_most(Duration::from_secs(60), begin, "the recovery");
    });
}

#[test]
fn a_lost_copy_is_repaired_in_one_attempt_on_a_slow_link() {
    on_simulated_ground(async {
        let (mut cluster, net) = start(3).await;
        let leader = cluster.leader().await.unwrap();
        let lost = other_than(&cluster, &[leader]);
        create(&cluster, leader, "a", 5_000_000).await;
        cluster.kill(lost);
        cluster.replace_unjoined(lost).await.unwrap();
        throttle(&cluster, &net, lost, 100_000);
        let begin = Instant::now();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.peer(leader).report().actors.short_of_copies, 1);
        while cluster.peer(leader).report().actors.short_of_copies > 0 {
            assert!(begin.elapsed() < Duration::from_secs(70), "the copy is still missing");
            sleep(Duration::from_secs(1)).await;
        }
    });
}

#[test]
fn a_long_reliable_message_is_sent_once_on_a_slow_link() {
    on_simulated_ground(async {
        let (cluster, net) = start(3).await;
        let leader = cluster.leader().await.unwrap();
        let from = other_than(&cluster, &[leader]);
        let to = other_than(&cluster, &[leader, from]);
        let (sender, receiver) =
            (create(&cluster, from, "from", 0).await, create(&cluster, to, "to", 0).await);
        net.set_rate(cluster.host(from), cluster.host(to), Some(100_000));
        let begin = Instant::now();
        for bytes in [4_000_000, 300_000] {
            cluster.peer(from).ask(&sender, Ship("to".into(), bytes)).await.unwrap();
        }
        while length(&cluster, to, &receiver).await < 2 {
            assert!(begin.elapsed() < Duration::from_secs(60), "the messages have not arrived");
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_secs(5)).await;
        let before = net.traffic_of(cluster.host(to)).bytes;
        sleep(Duration::from_secs(10)).await;
        let bytes = net.traffic_of(cluster.host(to)).bytes - before;
        assert!(bytes < 300_000, "a message is being sent again: {bytes} bytes in 10 s");
    });
}

#[test]
fn a_slow_link_to_one_holder_does_not_delay_checkpoints() {
    on_simulated_ground(async {
        let (cluster, net) = start(5).await;
        let leader = cluster.leader().await.unwrap();
        let host = other_than(&cluster, &[leader]);
        let keys = ["a", "b", "c", "d", "e"];
        let actors = join_all(keys.map(|key| create(&cluster, host, key, 0))).await;
        // Two of these three are holders, or one of them and the leader.
        for slow in (0..5).filter(|at| ![leader, host].contains(at)) {
            net.set_rate(cluster.host(host), cluster.host(slow), Some(30_000));
            let begin = Instant::now();
            let save = |actor| cluster.peer(host).ask_durable(actor, Grow(300_000 + slow), LONG);
            assert!(join_all(actors.iter().map(save)).await.iter().all(Result::is_ok));
            took_at_most(Duration::from_secs(6), begin, "the checkpoints");
            net.set_rate(cluster.host(host), cluster.host(slow), None);
        }
        cluster.check_invariants().await.unwrap();
    });
}

#[test]
fn a_checkpoint_is_saved_when_the_links_to_the_spare_peers_are_slow_too() {
    on_simulated_ground(async {
        let (cluster, net) = start(5).await;
        let host = other_than(&cluster, &[cluster.leader().await.unwrap()]);
        let actor = create(&cluster, host, "a", 0).await;
        for other in (0..5).filter(|other| *other != host) {
            net.set_rate(cluster.host(host), cluster.host(other), Some(200_000));
        }
        let (begin, before) = (Instant::now(), net.traffic().bytes);
        cluster.peer(host).ask_durable(&actor, Grow(3_000_000), LONG).await.unwrap();
        took_at_most(Duration::from_secs(22), begin, "the checkpoint");
        let bytes = net.traffic().bytes - before;
        assert!(bytes < 9_000_000, "the spare peers were sent whole copies: {bytes} bytes in total");
    });
}

#[test]
fn a_checkpoint_waits_for_a_slow_holder_that_is_alone_in_its_zone() {
    on_simulated_ground(async {
        let started = AtomicUsize::new(0);
        let zone = move || ["a", "a", "a", "b"][started.fetch_add(1, Ordering::Relaxed)];
        let (cluster, net) = start_with(4, move |builder| builder.label("zone", zone())).await;
        let actor = create(&cluster, 1, "a", 0).await;
        net.set_rate(cluster.host(1), cluster.host(3), Some(100_000));
        let begin = Instant::now();
        cluster.peer(1).ask_durable(&actor, Grow(800_000), LONG).await.unwrap();
        assert!(begin.elapsed() > Duration::from_secs(7), "the other zone cannot have its copy yet");
        cluster.check_invariants().await.unwrap();
    });
}

#[test]
fn a_restore_changes_from_a_slow_holder_to_a_fast_one() {
    // Whichever peer is asked first, it is the slow one in one of the runs.
    for nth in 0..2 {
        on_simulated_ground(async {
            let (mut cluster, net) = start(3).await;
            let leader = cluster.leader().await.unwrap();
            let lost = other_than(&cluster, &[leader]);
            let slow = (0..3).filter(|at| *at != lost).nth(nth).unwrap();
            let actor = create(&cluster, lost, "a", 3_000_000).await;
            cluster.kill(lost);
            cluster.replace_unjoined(lost).await.unwrap();
            net.set_rate(cluster.host(slow), cluster.host(lost), Some(50_000));
            let begin = Instant::now();
            assert_eq!(length(&cluster, lost, &actor).await, 3_000_000);
            took_at_most(Duration::from_secs(30), begin, "the restore");
        });
    }
}

#[test]
fn a_slow_repair_does_not_delay_the_repairs_on_other_disks() {
    on_simulated_ground(async {
        let (mut cluster, net) = start(7).await;
        let holds =
            |cluster: &Cluster, at, actor: &ActorRef<Noise>| cluster.chunks_held(at, actor.id()).unwrap() > 0;
        let short_of_copies = |cluster: &Cluster| cluster.peer(0).report().actors.short_of_copies;
        let large = create(&cluster, 0, "large", 4_000_000).await;
        let (holders, spares): (Vec<usize>, Vec<usize>) = (1..7).partition(|at| holds(&cluster, *at, &large));
        // Whichever spare peer is chosen, its repair takes more than two minutes.
        for spare in &spares {
            for source in [0, holders[1]] {
                net.set_rate(cluster.host(source), cluster.host(*spare), Some(30_000));
            }
        }
        cluster.kill(holders[0]);
        sleep(Duration::from_secs(15)).await;
        let busy = *spares.iter().max_by_key(|at| net.traffic_of(cluster.host(**at)).bytes).unwrap();
        let small = create(&cluster, busy, "small", 300_000).await;
        let lost = *spares.iter().find(|at| **at != busy && holds(&cluster, **at, &small)).unwrap();
        cluster.kill(lost);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(short_of_copies(&cluster), 2);
        sleep(Duration::from_secs(40)).await;
        assert_eq!(short_of_copies(&cluster), 1, "only the large actor still lacks a copy");
        sleep(LONG).await;
        assert_eq!(short_of_copies(&cluster), 0);
    });
}
