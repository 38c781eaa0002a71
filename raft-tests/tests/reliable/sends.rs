//! Reliable messages between actors: each takes effect once and in order, whoever dies.

use standin::actor::ActorRef;
use standin::testing::{Cluster, Prng};
use standin::{Event, Placement};
use std::time::Duration;
use tokio::time::Instant;

use crate::support::chain::Link;
use crate::support::chain_calls::{arrived, emit, links, show};
use crate::support::*;

fn name(at: usize) -> String {
    format!("link-{at}")
}

async fn link(cluster: &Cluster, at: usize, next: Option<usize>) -> ActorRef<Link> {
    let state = Link::passing_on(next.map(name));
    let home = Placement::On(cluster.node(at));
    cluster.peer(0).create(name(at), state, home).await.unwrap()
}

/// One link on each peer, the first of which emits.
async fn chain(cluster: &Cluster, n: usize) -> Vec<ActorRef<Link>> {
    let mut all = Vec::new();
    for at in 0..n {
        all.push(link(cluster, at, (at + 1 < n).then_some(at + 1)).await);
    }
    all
}

#[test]
fn a_chain_passes_everything_on_once_and_in_order() {
    on_either_ground(async {
        let mut cluster = start(3, links).await;
        let chain = chain(&cluster, 3).await;
        let begin = Instant::now();
        emit(&cluster, &chain[0], 20_000).await;
        let end = arrived(&cluster, &chain[2], 20_000).await;
        println!("20000 messages over 3 links in {:?}", begin.elapsed());
        assert_eq!((end.newest, end.out_of_order), (20_000, 0));
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

async fn exact_while_machines_die(mut cluster: Cluster, messages: u64) {
    let chain = chain(&cluster, 5).await;
    emit(&cluster, &chain[0], messages).await;
    for victim in [2, 4, 0, 3] {
        cluster.kill(victim);
        cluster.replace(victim).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
    }
    for link in &chain[1..] {
        let end = arrived(&cluster, link, messages).await;
        assert_eq!((end.newest, end.out_of_order), (messages, 0), "{link}");
    }
    cluster.check_invariants().await.unwrap();
    cluster.shutdown().await;
}

#[test]
fn a_chain_is_exact_while_its_machines_die_and_are_replaced() {
    on_either_ground(async {
        // Enough for them to be under way while machines die.
        let messages = if is_simulated() { 3_000 } else { 30_000 };
        for _ in 0..times(3) {
            exact_while_machines_die(start(5, links).await, messages).await;
        }
    });
}

/// One run: `messages` through five links on five peers that die at random; how often one did, and how long it took.
async fn deadly_run(seed: u64, messages: u64) -> (u32, Duration) {
    let empty = seed.is_multiple_of(2);
    let mut random = Prng::new(seed);
    let mut cluster = start(5, links).await;
    let chain = chain(&cluster, 5).await;
    let begin = Instant::now();
    emit(&cluster, &chain[0], messages).await;
    let mut kills = 0;
    while show(&cluster, &chain[4]).await.newest < messages {
        let victim = random.below(5) as usize;
        let killed = Instant::now();
        cluster.kill(victim);
        kills += 1;
        if empty {
            // The next one as soon as the last one's vote and copies are in their places.
            cluster.replace(victim).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
        } else {
            cluster.restart(victim).await.unwrap();
            tokio::time::sleep_until(killed + Duration::from_secs(1)).await;
        }
    }
    let took = begin.elapsed();
    for link in &chain[1..] {
        let end = arrived(&cluster, link, messages).await;
        assert_eq!((end.newest, end.out_of_order, end.undelivered), (messages, 0, 0), "seed {seed}: {link}");
    }
    cluster.check_invariants().await.unwrap();
    cluster.shutdown().await;
    (kills, took)
}

/// `STANDIN_RUNS=A..B` chooses the seeds. Even seeds replace peers, and odd seeds restart them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_a_long_chain_is_exact_in_all_of_many_runs() {
    logs();
    let runs = std::env::var("STANDIN_RUNS").unwrap_or_else(|_| "0..2".to_owned());
    let (first, end) = runs.split_once("..").expect("a range");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let (kills, took) = deadly_run(seed, 200_000).await;
        let how = if seed.is_multiple_of(2) { "replaced empty" } else { "restarted with their disks" };
        println!(
            "seed {seed}: 200000 messages through 5 links in {took:?}, {kills} peers killed and {how}: exact"
        );
    }
}

#[test]
fn what_is_sent_to_an_ended_life_is_reported_and_never_reaches_the_next_one() {
    on_either_ground(async {
        let mut cluster = start(3, links).await;
        let (source, sink) = (link(&cluster, 1, Some(2)).await, link(&cluster, 2, None).await);
        emit(&cluster, &source, 10).await;
        arrived(&cluster, &sink, 10).await;
        let mut events = cluster.peer(1).events();
        // While its home is away what is sent waits; the life ends before it could arrive.
        cluster.kill(2);
        emit(&cluster, &source, 20).await;
        cluster.peer(0).stop(&sink).await.unwrap();
        let what = event(&mut events, |e| matches!(e, Event::Undelivered { .. })).await;
        assert!(matches!(&what, Event::Undelivered { to, .. } if to == sink.id()), "{what:?}");
        cluster.replace(2).await.unwrap();
        let sink = link(&cluster, 2, None).await;
        assert_eq!(show(&cluster, &sink).await, Link::default(), "nothing of the old life");
        assert!(show(&cluster, &source).await.undelivered >= 10);
        emit(&cluster, &source, 21).await;
        assert_eq!(arrived(&cluster, &sink, 21).await.newest, 21, "the new life gets what is meant for it");
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}
