//! Kills an eager actor that routes the messages of each sender to a different receiver. Its replays interleave the
//! senders in another way, and each receiver must still get its messages once and in order.

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message, Outbox, Policy};
use standin::testing::{Cluster, Prng, World};
use standin::{Peer, Placement};
use std::time::Duration;
use tokio::time::sleep;

use crate::scenario::Checked;
use crate::trace::Trace;

const ROUTER_HOST: usize = 1;
const SENDERS: u64 = 4;
const MESSAGES: u64 = 60;
const KILLS: usize = 4;

/// The router, or a receiver with the numbers that it has got.
#[derive(Default, Serialize, Deserialize)]
struct RouteNode(Vec<u64>);

impl Actor for RouteNode {
    const KIND: &'static str = "route-node";

    fn policy() -> Policy {
        Policy { outbox: Outbox::Eager, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct RoutedNumber {
    number: u64,
    next: Option<ActorRef<RouteNode>>,
}

impl Message for RoutedNumber {
    const NAME: &'static str = "number";
    type Reply = ();
}

impl Handler<RoutedNumber> for RouteNode {
    async fn handle(&mut self, RoutedNumber { number, next }: RoutedNumber, ctx: &mut Context<Self>) {
        match next {
            // The checker notices a message that was not sent.
            Some(next) => drop(ctx.send(&next, RoutedNumber { number, next: None })),
            None => self.0.push(number),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct ReadRoutedNumbers;

impl Message for ReadRoutedNumbers {
    const NAME: &'static str = "read";
    type Reply = Vec<u64>;
    const READS: bool = true;
}

impl Handler<ReadRoutedNumbers> for RouteNode {
    async fn read(&self, _: ReadRoutedNumbers, _: &Context<Self>) -> Vec<u64> {
        self.0.clone()
    }
}

async fn send_numbers(peer: &Peer, router: &ActorRef<RouteNode>, seed: u64) -> Checked<ActorRef<RouteNode>> {
    let receiver = peer.create(&seed.to_string(), RouteNode::default(), Placement::Here).await?;
    let (session, mut random) = (peer.session().await?, Prng::new(seed));
    for number in 0..MESSAGES {
        sleep(Duration::from_millis(random.below(10))).await;
        session.send(router, RoutedNumber { number, next: Some(receiver.clone()) }).await?;
    }
    Ok(receiver)
}

async fn kill_router(cluster: &mut Cluster, seed: u64, trace: Trace) -> Checked {
    let mut random = Prng::new(seed);
    for _ in 0..KILLS {
        sleep(Duration::from_millis(100 + random.below(200))).await;
        trace.say(format_args!("the router's peer is killed and restarted"));
        cluster.kill(ROUTER_HOST);
        cluster.restart(ROUTER_HOST).await?;
        cluster.everything_lives_again().await?;
    }
    Ok(())
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let mut cluster = Cluster::simulated(World::new(seed), 3, |peer| {
        peer.kind(Kind::of::<RouteNode>().handles::<RoutedNumber>().handles::<ReadRoutedNumbers>())
    })
    .await?;
    cluster.everything_lives_again().await?;
    let peer = cluster.peer(0).clone();
    let router =
        peer.create("router", RouteNode::default(), Placement::On(cluster.node(ROUTER_HOST))).await?;
    let senders = (0..SENDERS).map(|sender| send_numbers(&peer, &router, seed.wrapping_add(sender)));
    let (receivers, ()) = tokio::try_join!(try_join_all(senders), kill_router(&mut cluster, seed, trace))?;
    // A duplicate may also arrive after the last number.
    sleep(Duration::from_secs(10)).await;
    for receiver in receivers {
        let numbers = peer.ask(&receiver, ReadRoutedNumbers).await?;
        if !numbers.iter().copied().eq(0..MESSAGES) {
            return Err(format!("routed_messages_arrive_once: {receiver} has {numbers:?}").into());
        }
    }
    Ok(cluster.nothing_was_violated()?)
}
