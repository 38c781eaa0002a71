//! Timers, notifications and checkpoints that become due while a handler runs.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::id::{ActorId, NodeId};
use standin::testing::Cluster;
use standin::{ActorChange, Placement};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::*;

#[derive(Default, Serialize, Deserialize)]
struct Worker {
    log: Vec<u64>,
    stops_on_change: bool,
    change_delay: Option<Duration>,
}

impl Actor for Worker {
    const KIND: &'static str = "worker";

    async fn on_change(&mut self, _: ActorId, change: ActorChange, ctx: &mut Context<Self>) {
        if let Some(delay) = self.change_delay {
            sleep(delay).await;
        }
        self.log.push(u64::from(change == ActorChange::Stopped));
        if self.stops_on_change {
            ctx.send(&worker("witness"), Step::Log(1)).unwrap();
            ctx.stop();
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Step {
    Log(u64),
    Report,
    Work,
    MissTimers,
    StopChildren,
    RecreateChild,
    RecreateChildOn(NodeId),
}

impl Message for Step {
    const NAME: &'static str = "step";
    type Reply = Vec<u64>;
}

impl Handler<Step> for Worker {
    async fn handle(&mut self, step: Step, ctx: &mut Context<Self>) -> Vec<u64> {
        match step {
            Step::Log(n) => self.log.push(n),
            Step::Report => {}
            Step::Work => {
                sleep(Duration::from_secs(5)).await;
                self.log.push(1);
            }
            Step::MissTimers => {
                for n in [3, 1, 2] {
                    ctx.schedule_durable(Duration::from_millis(n), Step::Log(n)).unwrap();
                }
                sleep(Duration::from_secs(1)).await;
            }
            Step::StopChildren => {
                self.stops_on_change = true;
                for key in ["a", "b", "c"] {
                    let child = watched_child(key, ctx).await;
                    ctx.peer().stop(&child).await.unwrap();
                }
            }
            Step::RecreateChild => {
                let child = watched_child("child", ctx).await;
                ctx.peer().stop(&child).await.unwrap();
                watched_child("child", ctx).await;
            }
            Step::RecreateChildOn(node) => {
                // No further checkpoint is taken while `on_change` runs.
                self.change_delay = Some(Duration::from_secs(5));
                for is_first in [true, false] {
                    let home = Placement::On(node.clone());
                    let child = ctx.peer().create("child", Worker::default(), home).await.unwrap();
                    ctx.watch(&child).unwrap();
                    if is_first {
                        ctx.peer().stop(&child).await.unwrap();
                    }
                }
                ctx.request_checkpoint();
            }
        }
        self.log.clone()
    }
}

fn worker(key: &str) -> ActorRef<Worker> {
    ActorRef::new(key).unwrap()
}

async fn watched_child(key: &str, ctx: &mut Context<Worker>) -> ActorRef<Worker> {
    let child = ctx.peer().create(key, Worker::default(), Placement::Spread).await.unwrap();
    ctx.watch(&child).unwrap();
    child
}

async fn start_worker() -> (Cluster, ActorRef<Worker>) {
    let cluster = start(3, |peer| peer.kind(Kind::of::<Worker>().handles::<Step>())).await;
    let actor = cluster.peer(1).create("w", Worker::default(), Placement::Here).await.unwrap();
    (cluster, actor)
}

async fn until_logged(cluster: &Cluster, actor: &ActorRef<Worker>, expected: &[u64]) {
    let end = Instant::now() + PATIENCE;
    loop {
        let log = cluster.peer(0).ask(actor, Step::Report).await.unwrap();
        if log.len() >= expected.len() || Instant::now() >= end {
            return assert_eq!(log, expected);
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn an_actor_that_stops_in_on_change_gets_no_further_notification() {
    on_simulated_ground(async {
        let (cluster, actor) = start_worker().await;
        let witness = cluster.peer(0).create("witness", Worker::default(), Placement::Here).await.unwrap();
        let mut watcher = cluster.peer(0).watch(&actor).await.unwrap();
        cluster.peer(0).ask(&actor, Step::StopChildren).await.unwrap();
        assert_eq!(watcher.next().await, Some(ActorChange::Stopped));
        until_logged(&cluster, &witness, &[1]).await;
    });
}

#[test]
fn overdue_timers_keep_their_order_across_a_move() {
    on_simulated_ground(async {
        let (cluster, actor) = start_worker().await;
        cluster.peer(0).tell(&actor, Step::MissTimers).await.unwrap();
        cluster.peer(0).move_to(&actor, &cluster.node(2)).await.unwrap();
        until_logged(&cluster, &actor, &[1, 2, 3]).await;
    });
}

#[test]
fn a_child_that_is_recreated_and_watched_in_one_handler_stays_watched() {
    on_simulated_ground(async {
        let (cluster, actor) = start_worker().await;
        cluster.peer(0).ask(&actor, Step::RecreateChild).await.unwrap();
        until_logged(&cluster, &actor, &[1]).await;
        cluster.peer(0).stop(&worker("child")).await.unwrap();
        until_logged(&cluster, &actor, &[1, 1]).await;
    });
}

#[test]
fn the_watch_of_a_recreated_child_is_saved_with_the_handler_that_renewed_it() {
    on_simulated_ground(async {
        let (mut cluster, actor) = start_worker().await;
        cluster.peer(0).tell(&actor, Step::RecreateChildOn(cluster.node(0))).await.unwrap();
        // The handler's checkpoint is committed, and `on_change` has not returned.
        sleep(Duration::from_secs(3)).await;
        cluster.kill(1);
        cluster.replace(1).await.unwrap();
        until_logged(&cluster, &actor, &[1]).await;
        cluster.peer(0).stop(&worker("child")).await.unwrap();
        until_logged(&cluster, &actor, &[1, 1]).await;
    });
}

#[test]
fn a_long_handler_is_checkpointed_before_the_next_one_starts() {
    on_simulated_ground(async {
        let (mut cluster, actor) = start_worker().await;
        for _ in 0..2 {
            cluster.peer(0).tell(&actor, Step::Work).await.unwrap();
        }
        sleep(Duration::from_secs(8)).await;
        cluster.kill(1);
        cluster.replace(1).await.unwrap();
        until_logged(&cluster, &actor, &[1]).await;
    });
}
