//! A blocked link between two peers that are both up is routed around and reported.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::testing::{Cluster, World};
use standin::{Builder, Placement};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::{
    Add, AddSlowly, Journal, Note, PATIENCE, Read, Tally, counter, counters, on_simulated_ground, other_than,
    start, sum, until,
};

#[derive(Serialize, Deserialize)]
struct Writer;

impl Actor for Writer {
    const KIND: &'static str = "writer";
}

/// Sends a reliable note with this number to the journal.
#[derive(Serialize, Deserialize)]
struct Write(u64);

impl Message for Write {
    const NAME: &'static str = "write";
    type Reply = ();
}

impl Handler<Write> for Writer {
    async fn handle(&mut self, Write(number): Write, ctx: &mut Context<Self>) {
        ctx.send(&ActorRef::<Journal>::new("journal").unwrap(), Note("writer".into(), number)).unwrap();
    }
}

fn writers(builder: Builder) -> Builder {
    counters(builder).kind(Kind::of::<Writer>().handles::<Write>())
}

/// The peers whose report says that `from` cannot connect to `to`.
fn reporters(cluster: &Cluster, from: usize, to: usize) -> usize {
    let sentence = format!("{} cannot connect to {}", cluster.node(from), cluster.node(to));
    cluster.peers().filter(|peer| peer.report().headline().contains(&sentence)).count()
}

/// Blocks the link from a follower to another peer while reliable messages need it.
async fn messages_get_around(peers: usize, to_leader: bool) {
    let cluster = start(peers, writers).await;
    let leader = cluster.leader().await.unwrap();
    let from = other_than(&cluster, &[leader]);
    let to = if to_leader { leader } else { other_than(&cluster, &[leader, from]) };
    let journal = cluster.peer(to).create("journal", Journal::default(), Placement::Here).await.unwrap();
    let writer = cluster.peer(from).create("writer", Writer, Placement::Here).await.unwrap();
    let write = async |numbers: std::ops::Range<u64>| {
        for number in numbers.clone() {
            cluster.peer(from).ask_durable(&writer, Write(number), PATIENCE).await.unwrap();
        }
        let expected: Vec<_> = (0..numbers.end).map(|number| ("writer".to_owned(), number)).collect();
        for _ in 0..20 {
            if cluster.peer(to).ask(&journal, Read).await.unwrap() == expected {
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
        panic!("the notes {numbers:?} did not arrive once and in order");
    };
    write(0..5).await;
    cluster.cut(from, to);
    write(5..15).await;
    until("every peer reports the link", || reporters(&cluster, from, to) == peers).await;
    cluster.heal_all();
    until("no peer reports a link", || reporters(&cluster, from, to) + reporters(&cluster, to, from) == 0)
        .await;
    write(15..20).await;
    cluster.check_invariants().await.unwrap();
}

#[test]
fn reliable_messages_get_around_a_blocked_link_between_followers() {
    on_simulated_ground(messages_get_around(5, false));
}

/// With three peers, every checkpoint also needs a copy at the other end of the link.
#[test]
fn checkpoints_get_around_a_blocked_link_between_followers() {
    on_simulated_ground(messages_get_around(3, false));
}

#[test]
fn reliable_messages_get_around_a_blocked_link_to_the_leader() {
    on_simulated_ground(messages_get_around(3, true));
}

#[test]
fn a_dead_peer_is_not_reported_as_a_blocked_link() {
    on_simulated_ground(async {
        let mut cluster = start(3, writers).await;
        let dead = cluster.leader().await.unwrap();
        let alive = other_than(&cluster, &[dead]);
        let apples = counter(&cluster, alive, "apples", 1).await;
        cluster.kill(dead);
        for _ in 0..100 {
            assert_eq!(sum(&cluster, alive, &apples).await, 1);
            assert_eq!(reporters(&cluster, alive, dead), 0);
            sleep(Duration::from_millis(200)).await;
        }
    });
}

#[test]
fn plain_calls_run_at_most_once_while_their_relays_die() {
    on_simulated_ground(async {
        let mut cluster = start(5, counters).await;
        let apples = counter(&cluster, 4, "apples", 0).await;
        cluster.cut(3, 4);
        let (caller, mut tally) = (cluster.peer(3).clone(), Tally::default());
        tally.count(&caller.ask(&apples, Add(1)).await);
        for relay in 0..3 {
            let before = caller.ask(&apples, Add(0)).await.unwrap();
            assert!(tally.explains(before), "{before} after {tally:?}");
            let kill = async {
                sleep(Duration::from_millis(100)).await;
                cluster.kill(relay);
            };
            tally.count(&tokio::join!(caller.ask(&apples, AddSlowly(1, 200)), kill).0);
            assert_eq!(sum(&cluster, 3, &apples).await, before + 1);
            cluster.restart(relay).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
        }
        assert!(tally.unknown > 0 && tally.not_executed == 0, "{tally:?}");
    });
}

#[test]
fn a_snapshot_gets_around_a_blocked_link_to_the_leader() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| counters(peer).snapshots(10, 2)).await;
        let leader = cluster.leader().await.unwrap();
        let behind = other_than(&cluster, &[leader]);
        // The log is purged in batches of 256 entries.
        for key in 0..150 {
            counter(&cluster, leader, &key.to_string(), 0).await;
        }
        cluster.kill(behind);
        cluster.replace_unjoined(behind).await.unwrap();
        cluster.cut(behind, leader);
        until("the replacement catches up", || cluster.peer(behind).actors().len() == 150).await;
    });
}

#[test]
fn a_call_that_timed_out_on_a_relay_does_not_run_after_a_later_call() {
    on_simulated_ground(async {
        let cluster = start(3, counters).await;
        let relay = cluster.leader().await.unwrap();
        let [from, to] = [1, 2].map(|n| (relay + n) % 3);
        let apples = counter(&cluster, to, "apples", 0).await;
        let add = |n| cluster.peer(from).ask_within(&apples, Add(n), Duration::from_millis(300));
        let read = async || loop {
            if let Ok(sum) = add(0).await {
                break sum;
            }
        };
        cluster.cut(from, to);
        tokio::time::timeout(PATIENCE, read()).await.unwrap();
        cluster.heal_all();
        cluster.cut(relay, to);
        assert!(!add(1).await.unwrap_err().is_retry_safe());
        let seen = tokio::time::timeout(PATIENCE, read()).await.unwrap();
        cluster.heal_all();
        sleep(Duration::from_secs(15)).await;
        assert_eq!(sum(&cluster, from, &apples).await, seen);
    });
}

#[test]
fn a_call_that_timed_out_on_a_slow_path_is_not_overtaken() {
    // The second call takes another route, another lane, or both.
    for (is_relayed, bytes) in [(true, 200_000), (false, 300_000), (true, 300_000)] {
        on_simulated_ground(async {
            let world = World::new(1);
            let cluster = Cluster::simulated(world.clone(), 3, counters).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
            let from = cluster.leader().await.unwrap();
            let [relay, to] = [1, 2].map(|n| (from + n) % 3);
            let journal = cluster.peer(to).create("j", Journal::default(), Placement::Here).await.unwrap();
            let caller = cluster.peer(from);
            if is_relayed {
                cluster.cut(from, to);
                until("the link is reported", || reporters(&cluster, from, to) > 0).await;
            }
            caller.ask(&journal, Read).await.unwrap();
            let last_hop = if is_relayed { relay } else { from };
            world.network().set_rate(cluster.host(last_hop), cluster.host(to), Some(15_000));
            let first = caller.ask_within(&journal, Note("x".repeat(bytes), 1), Duration::from_millis(300));
            assert!(!first.await.unwrap_err().is_retry_safe());
            world.network().heal(cluster.host(from), cluster.host(to));
            world.network().heal(cluster.host(to), cluster.host(from));
            sleep(Duration::from_secs(4)).await;
            caller.ask_within(&journal, Note(String::new(), 2), PATIENCE * 4).await.unwrap();
            sleep(PATIENCE * 2).await;
            let notes = cluster.peer(to).ask(&journal, Read).await.unwrap();
            // The first call is refused if it arrives late.
            let numbers = Vec::from_iter(notes.iter().map(|(_, number)| *number));
            assert!(matches!(numbers[..], [1, 2] | [2]), "{is_relayed} {bytes}: {numbers:?}");
        });
    }
}
