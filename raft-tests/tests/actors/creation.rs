//! How actors begin: once, with all that they do first, and many at a time.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy, TimerId};
use standin::testing::Cluster;
use standin::{Builder, Placement, Reason};
use std::time::Duration;
use tokio::time::Instant;

use crate::support::*;

const TICK: Duration = Duration::from_millis(100);

/// Tells a counter that it has begun, and ticks from then on. Nobody asks it for a checkpoint.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
struct Clockwork {
    tells: Option<String>,
    begun: u64,
    ticks: u64,
    timer: Option<TimerId>,
}

impl Actor for Clockwork {
    const KIND: &'static str = "clockwork";

    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, ..Policy::default() }
    }

    async fn on_created(&mut self, ctx: &mut Context<Self>) {
        self.begun += 1;
        self.timer = Some(ctx.schedule_every_durable(TICK, Tick).unwrap());
        if let Some(counter) = &self.tells {
            ctx.send(&ActorRef::<Counter>::new(counter).unwrap(), Add(1)).unwrap();
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Tick;

impl Message for Tick {
    const NAME: &'static str = "tick";
    type Reply = ();
}

impl Handler<Tick> for Clockwork {
    async fn handle(&mut self, _: Tick, _: &mut Context<Self>) {
        tokio::time::sleep(TICK / 3).await;
        self.ticks += 1;
    }
}

#[derive(Serialize, Deserialize)]
struct Halt;

impl Message for Halt {
    const NAME: &'static str = "halt";
    type Reply = bool;
}

impl Handler<Halt> for Clockwork {
    async fn handle(&mut self, _: Halt, ctx: &mut Context<Self>) -> bool {
        self.timer.take().is_some_and(|timer| ctx.cancel(timer))
    }
}

#[derive(Serialize, Deserialize)]
struct Look;

impl Message for Look {
    const NAME: &'static str = "look";
    type Reply = Clockwork;
    const READS: bool = true;
}

impl Handler<Look> for Clockwork {
    async fn read(&self, _: Look, _: &Context<Self>) -> Clockwork {
        self.clone()
    }
}

fn clockworks(builder: Builder) -> Builder {
    counters(builder).kind(Kind::of::<Clockwork>().handles::<Tick>().handles::<Halt>().handles::<Look>())
}

async fn look(cluster: &Cluster, of: &ActorRef<Clockwork>) -> Clockwork {
    cluster.peer(0).ask(of, Look).await.unwrap()
}

#[test]
fn an_actor_begins_once_whenever_its_machine_dies() {
    on_either_ground(async {
        let mut cluster = start(4, clockworks).await;
        // From before the home hears of it until after it is there.
        for moment in 0..times(24) as u32 {
            let (key, home) = (format!("c{moment}"), 1 + moment as usize % 3);
            let told = counter(&cluster, 0, &key, 0).await;
            let state = Clockwork { tells: Some(key.clone()), ..Clockwork::default() };
            let (peer, placement) = (cluster.peer(0).clone(), Placement::On(cluster.node(home)));
            let created = tokio::spawn(async move { peer.create(key, state, placement).await });
            tokio::time::sleep(Duration::from_millis(1) * moment).await;
            cluster.kill(home);
            cluster.replace(home).await.unwrap();
            let clockwork = created.await.unwrap().unwrap();
            let seen = look(&cluster, &clockwork).await;
            assert_eq!(seen.begun, 1, "killed at {moment}");
            until_ticks(&cluster, &clockwork, seen.ticks + 2).await;
            while sum(&cluster, 0, &told).await == 0 {}
            assert_eq!(sum(&cluster, 0, &told).await, 1, "killed at {moment}");
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

async fn until_ticks(cluster: &Cluster, clockwork: &ActorRef<Clockwork>, ticks: u64) {
    let end = Instant::now() + PATIENCE;
    while look(cluster, clockwork).await.ticks < ticks {
        assert!(Instant::now() < end, "it does not tick");
        tokio::time::sleep(TICK / 10).await;
    }
}

#[test]
fn a_periodic_timer_keeps_time_and_goes_on_wherever_its_actor_does() {
    on_either_ground(async {
        let mut cluster = start(4, clockworks).await;
        let home = Placement::On(cluster.node(1));
        let clockwork = cluster.peer(0).create("c", Clockwork::default(), home).await.unwrap();
        let (begun, before) = (Instant::now(), look(&cluster, &clockwork).await.ticks);
        tokio::time::sleep(TICK * 50).await;
        let (ticks, most) =
            (look(&cluster, &clockwork).await.ticks - before, begun.elapsed().div_duration_f64(TICK));
        assert!(ticks as f64 <= most + 1.0, "{ticks} in {most} periods");
        assert!(ticks >= 49 || !is_simulated(), "{ticks}: a handler's time is not added up");

        cluster.peer(0).move_to(&clockwork, &cluster.node(2)).await.unwrap();
        let moved = look(&cluster, &clockwork).await;
        until_ticks(&cluster, &clockwork, moved.ticks + 3).await;
        cluster.stop(2).await;
        cluster.restart(2).await.unwrap();
        cluster.kill(1);
        cluster.replace(1).await.unwrap();
        let restarted = look(&cluster, &clockwork).await;
        assert_eq!(restarted.begun, 1);
        until_ticks(&cluster, &clockwork, restarted.ticks + 3).await;

        assert_eq!(cluster.peer(0).ask(&clockwork, Halt).await, Ok(true), "by the name that it had at first");
        let halted = look(&cluster, &clockwork).await.ticks;
        tokio::time::sleep(TICK * 5).await;
        assert_eq!(look(&cluster, &clockwork).await.ticks, halted);
        cluster.shutdown().await;
    });
}

#[test]
fn ten_thousand_actors_are_created_in_one_call() {
    const MANY: u64 = 10_000;
    on_either_ground(async {
        let mut cluster = start(5, counters).await;
        let peer = cluster.peer(0).clone();
        counter(&cluster, 1, "c7", 0).await;
        let since = Instant::now();
        let wanted =
            (0..MANY).map(|n| (format!("c{n}"), Counter { n })).chain([("c8".into(), Counter { n: 0 })]);
        let created = peer.create_many(wanted, Placement::Spread).await;
        took_at_most(Duration::from_secs(5), since, "to create them");
        assert_eq!(created.len() as u64, MANY + 1);
        for (n, created) in (0..).zip(&created) {
            match created {
                Ok(counter) => assert_eq!(counter.key(), format!("c{n}")),
                Err(why) => {
                    assert!([7, MANY].contains(&n) && why.reason == Reason::AlreadyExists, "{n}: {why}")
                }
            }
        }
        for n in (0..MANY).step_by(501) {
            assert_eq!(peer.ask(created[n as usize].as_ref().unwrap(), Add(1)).await, Ok(n + 1));
        }
        let homes: std::collections::BTreeSet<_> = peer.actors().into_iter().map(|line| line.home).collect();
        assert_eq!(homes.len(), 5);
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}
