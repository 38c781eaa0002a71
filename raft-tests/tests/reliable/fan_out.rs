//! One actor that sends to very many others.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::limits::MAX_DELIVERIES;
use standin::testing::Cluster;
use standin::{Builder, Placement};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

use crate::support::*;

/// Leaves on a peer that will be away: more than may be under way to all.
const AWAY: usize = MAX_DELIVERIES + 100;
/// All leaves.
const ALL: usize = AWAY + 1000;

/// Counts what it got.
#[derive(Serialize, Deserialize, Default)]
struct Leaf {
    got: u64,
}

impl Actor for Leaf {
    const KIND: &'static str = "leaf";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct Water(u64);

impl Message for Water {
    const NAME: &'static str = "water";
    type Reply = u64;
}

impl Handler<Water> for Leaf {
    async fn handle(&mut self, Water(n): Water, _: &mut Context<Self>) -> u64 {
        self.got += n;
        self.got
    }
}

/// Sends to all leaves of some numbers.
#[derive(Serialize, Deserialize, Default)]
struct Root;

impl Actor for Root {
    const KIND: &'static str = "root";
}

#[derive(Serialize, Deserialize)]
struct Rain(Range<usize>);

impl Message for Rain {
    const NAME: &'static str = "rain";
    type Reply = ();
}

impl Handler<Rain> for Root {
    async fn handle(&mut self, Rain(leaves): Rain, ctx: &mut Context<Self>) {
        for n in leaves {
            ctx.send(&leaf(n), Water(1)).unwrap();
        }
    }
}

fn leaf(n: usize) -> ActorRef<Leaf> {
    ActorRef::new(key(n)).unwrap()
}

fn key(n: usize) -> String {
    format!("{n:05}")
}

fn trees(builder: Builder) -> Builder {
    builder.kind(Kind::of::<Leaf>().handles::<Water>()).kind(Kind::of::<Root>().handles::<Rain>())
}

/// Waits until each of them has got one message, and no more.
async fn are_watered(cluster: &Cluster, leaves: Range<usize>, most: Duration) {
    let begun = Instant::now();
    for n in leaves {
        let got = async || cluster.peer(0).ask_within(&leaf(n), Water(0), PATIENCE).await.unwrap();
        let mut has = got().await;
        while has == 0 {
            assert!(begun.elapsed() < PATIENCE, "leaf {n} got nothing");
            tokio::time::sleep(Duration::from_millis(5)).await;
            has = got().await;
        }
        assert_eq!(has, 1, "leaf {n}");
    }
    took_at_most(most, begun, "watering");
}

#[test]
fn very_many_receivers_get_what_one_actor_sends_and_none_waits_for_those_that_are_away() {
    on_either_ground(async {
        let mut cluster = start(3, trees).await;
        let root = cluster.peer(0).create("root", Root, Placement::Here).await.unwrap();
        // Those that will be away come first.
        for (at, leaves) in [(2, 0..AWAY), (1, AWAY..AWAY + 500), (0, AWAY + 500..ALL)] {
            let (peer, home) = (cluster.peer(at), cluster.node(at));
            for some in leaves.collect::<Vec<_>>().chunks(500) {
                let made =
                    some.iter().map(|n| peer.create(key(*n), Leaf::default(), Placement::On(home.clone())));
                join_all(made).await.into_iter().for_each(|made| drop(made.unwrap()));
            }
        }
        cluster.kill(2);
        tokio::time::sleep(PAST_LEASES).await;
        cluster.peer(0).ask(&root, Rain(0..ALL)).await.unwrap();
        are_watered(&cluster, AWAY..ALL, Duration::from_secs(10)).await;
        cluster.restart(2).await.unwrap();
        are_watered(&cluster, 0..AWAY, Duration::from_secs(20)).await;
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}
