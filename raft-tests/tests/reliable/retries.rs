//! Messages whose first attempt fails through no fault of their own.

use serde::{Deserialize, Serialize};
use standin::Placement;
use standin::actor::{
    Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy, Undelivered,
};
use standin::report::BlockerKind;
use standin::testing::Cluster;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::*;

const BLOCK_BYTES: usize = standin::limits::MAX_OUTBOX_BYTES / 8;

thread_local! {
    /// The policy of the peers that start from now on.
    static POLICY: Cell<Policy> = Cell::default();
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Pipe {
    blocks: usize,
    undelivered: u64,
    dead: usize,
}

impl Actor for Pipe {
    const KIND: &'static str = "pipe";

    fn policy() -> Policy {
        POLICY.get()
    }

    async fn on_undelivered(&mut self, undelivered: Undelivered, _: &mut Context<Self>) {
        self.undelivered += undelivered.messages;
    }
}

#[derive(Serialize, Deserialize)]
enum PipeOrder {
    Show,
    Produce { blocks: usize, bytes: usize },
    Block(String),
    Schedule(Duration, Box<Self>),
    Forward(Box<Self>),
    Work(Duration),
    WorkAndStop,
}

impl Message for PipeOrder {
    const NAME: &'static str = "order";
    type Reply = Pipe;
}

impl Handler<PipeOrder> for Pipe {
    async fn handle(&mut self, order: PipeOrder, ctx: &mut Context<Self>) -> Pipe {
        match order {
            PipeOrder::Show => self.dead = ctx.dead_letters().count(),
            PipeOrder::Produce { blocks, bytes } => {
                (0..blocks)
                    .for_each(|_| ctx.send(&pipe("sink"), PipeOrder::Block("x".repeat(bytes))).unwrap());
            }
            PipeOrder::Block(_) => self.blocks += 1,
            PipeOrder::Schedule(delay, order) => {
                ctx.schedule_durable(delay, *order).unwrap();
            }
            PipeOrder::Forward(order) => ctx.send(&pipe("sink"), *order).unwrap(),
            PipeOrder::Work(time) => sleep(time).await,
            PipeOrder::WorkAndStop => {
                sleep(Duration::from_secs(40)).await;
                ctx.stop();
            }
        }
        self.clone()
    }
}

fn pipe(key: &str) -> ActorRef<Pipe> {
    ActorRef::new(key).unwrap()
}

/// The source runs on the first peer, and the sink on the last one.
async fn pipes(peers: usize, policy: Policy) -> Cluster {
    POLICY.set(policy);
    let cluster = start(peers, |peer| peer.kind(Kind::of::<Pipe>().handles::<PipeOrder>())).await;
    for (key, at) in [("source", 0), ("sink", peers - 1)] {
        cluster.peer(at).create(key, Pipe::default(), Placement::Here).await.unwrap();
    }
    cluster
}

async fn order(cluster: &Cluster, key: &str, order: PipeOrder) -> Pipe {
    cluster.peer(0).ask_within(&pipe(key), order, 4 * PATIENCE).await.unwrap()
}

async fn until_pipe(cluster: &Cluster, key: &str, holds: impl Fn(Pipe) -> bool) {
    let reached = async {
        while !holds(order(cluster, key, PipeOrder::Show).await) {
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(4 * PATIENCE, reached).await.unwrap();
}

#[test]
fn messages_and_timers_that_panic_on_a_full_outbox_wait_for_room() {
    for is_timer in [false, true] {
        on_simulated_ground(async {
            let cluster = pipes(1, Policy { max_restarts: Some(0), ..Policy::default() }).await;
            let (peer, source) = (cluster.peer(0), pipe("source"));
            let session = peer.session().await.unwrap();
            let produce = |blocks| PipeOrder::Produce { blocks, bytes: BLOCK_BYTES };
            peer.tell(&pipe("sink"), PipeOrder::Work(Duration::from_secs(20))).await.unwrap();
            session.send(&source, produce(1)).await.unwrap();
            let more = if is_timer {
                PipeOrder::Schedule(Duration::from_secs(1), produce(8).into())
            } else {
                produce(8)
            };
            let is_reported = || {
                peer.report()
                    .blockers
                    .iter()
                    .any(|it| it.kind == BlockerKind::SlowTask && it.awaited.contains("outbox"))
            };
            let (sent, ()) = tokio::join!(
                session.ask_within(&source, more, 4 * PATIENCE),
                until("the wait is reported", is_reported)
            );
            sent.unwrap();
            until_pipe(&cluster, "sink", |sink| sink.blocks == 9).await;
            until("the blocker ends", || !is_reported()).await;
        });
    }
}

#[test]
fn a_message_whose_sends_fit_into_no_outbox_becomes_a_dead_letter() {
    on_simulated_ground(async {
        let cluster = pipes(1, Policy::default()).await;
        let session = cluster.peer(0).session().await.unwrap();
        order(&cluster, "source", PipeOrder::Forward(PipeOrder::Work(Duration::from_secs(2)).into())).await;
        session
            .send(&pipe("source"), PipeOrder::Produce { blocks: 9, bytes: BLOCK_BYTES })
            .await
            .unwrap_err();
        until_pipe(&cluster, "source", |source| source.dead == 1).await;
    });
}

#[test]
fn a_message_to_the_actor_itself_does_not_wait_for_its_own_delivery() {
    on_simulated_ground(async {
        let cluster = pipes(1, Policy::default()).await;
        let produce = PipeOrder::Produce { blocks: 9, bytes: BLOCK_BYTES };
        let (peer, sink) = (cluster.peer(0), pipe("sink"));
        peer.tell(&sink, PipeOrder::Forward(produce.into())).await.unwrap();
        let reached = async {
            while !peer.ask_within(&sink, PipeOrder::Show, PATIENCE).await.is_ok_and(|it| it.dead == 1) {
                sleep(Duration::from_secs(1)).await;
            }
        };
        timeout(4 * PATIENCE, reached).await.unwrap();
    });
}

#[test]
fn a_sender_continues_after_its_receiver_has_gained_checkpoints() {
    on_simulated_ground(async {
        let mut cluster = pipes(3, Policy::default()).await;
        cluster.stop(2).await;
        POLICY.set(Policy { checkpoint: CheckpointPolicy::Never, ..Policy::default() });
        cluster.restart(2).await.unwrap();
        order(&cluster, "sink", PipeOrder::Show).await;
        // The first block becomes a dead letter, and the second one is still in the mailbox at the kill.
        for _ in 0..2 {
            cluster.peer(0).tell(&pipe("sink"), PipeOrder::Work(Duration::from_secs(4))).await.unwrap();
            order(&cluster, "source", PipeOrder::Produce { blocks: 1, bytes: 1 }).await;
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_secs(4)).await;
        cluster.kill(2);
        POLICY.set(Policy::default());
        cluster.restart(2).await.unwrap();
        until_pipe(&cluster, "sink", |sink| sink.blocks == 1).await;
    });
}

#[test]
fn a_message_whose_long_handler_stops_the_receiver_counts_as_delivered() {
    on_simulated_ground(async {
        let cluster = pipes(2, Policy::default()).await;
        for forwarded in [PipeOrder::WorkAndStop, PipeOrder::Show] {
            order(&cluster, "source", PipeOrder::Forward(forwarded.into())).await;
        }
        until_pipe(&cluster, "source", |source| source.undelivered > 0).await;
        assert_eq!(order(&cluster, "source", PipeOrder::Show).await.undelivered, 1);
    });
}
