//! Time that has passed for an actor stays passed.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy};
use standin::testing::Cluster;
use standin::{Builder, Placement};
use std::time::Duration;

use crate::support::*;

/// Does nothing until it is time, and then lets a counter know: nobody asks it, so it never changes meanwhile.
#[derive(Serialize, Deserialize)]
struct Sleeper;

impl Actor for Sleeper {
    const KIND: &'static str = "sleeper";
    fn policy() -> Policy {
        Policy { checkpoint: CheckpointPolicy::OnRequest, ..Policy::default() }
    }
}

#[derive(Serialize, Deserialize)]
struct Sleep(Duration);

impl Message for Sleep {
    const NAME: &'static str = "sleep";
    type Reply = ();
}

impl Handler<Sleep> for Sleeper {
    async fn handle(&mut self, Sleep(long): Sleep, ctx: &mut Context<Self>) {
        ctx.schedule_durable(long, Wake).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct Wake;

impl Message for Wake {
    const NAME: &'static str = "wake";
    type Reply = ();
}

impl Handler<Wake> for Sleeper {
    async fn handle(&mut self, Wake: Wake, ctx: &mut Context<Self>) {
        ctx.send(&ActorRef::<Counter>::new("woken").unwrap(), Add(1)).unwrap();
    }
}

#[derive(Serialize, Deserialize)]
struct Disturb;

impl Message for Disturb {
    const NAME: &'static str = "disturb";
    type Reply = ();
}

impl Handler<Disturb> for Sleeper {
    async fn handle(&mut self, Disturb: Disturb, _: &mut Context<Self>) {
        panic!("a bad message");
    }
}

fn sleepers(builder: Builder) -> Builder {
    counters(builder).kind(Kind::of::<Sleeper>().handles::<Sleep>().handles::<Wake>().handles::<Disturb>())
}

#[derive(Debug, Clone, Copy)]
enum Way {
    Move,
    Leave,
    Drain,
    Stop,
    Kill,
}

/// Lets it run in pieces that are all shorter than the timer. How many there were when it woke up.
async fn pieces(cluster: &mut Cluster, way: Way) -> u64 {
    const PIECE: Duration = Duration::from_millis(2_500);
    let (home, other) = (2, 3);
    let counter = ActorRef::<Counter>::new("woken").unwrap();
    let before = add(cluster, 0, &counter, 0).await;
    let sleeper =
        cluster.peer(0).create(format!("{way:?}"), Sleeper, Placement::On(cluster.node(home))).await;
    let sleeper = sleeper.unwrap();
    cluster.peer(0).ask_durable(&sleeper, Sleep(PIECE * 2), PATIENCE).await.unwrap();
    for piece in 1..10 {
        tokio::time::sleep(PIECE).await;
        if add(cluster, 0, &counter, 0).await > before {
            return piece;
        }
        match way {
            Way::Move => {
                let to = cluster.node([home, other][piece as usize % 2]);
                cluster.peer(0).move_to(&sleeper, &to).await.unwrap();
                continue;
            }
            Way::Leave => cluster.leave(home).await.unwrap(),
            Way::Drain => cluster.drain(home).await.unwrap(),
            Way::Stop => cluster.stop(home).await,
            Way::Kill => cluster.kill(home),
        }
        cluster.restart(home).await.unwrap();
    }
    panic!("it never woke up: {way:?}");
}

#[test]
fn a_durable_timer_counts_on_through_moves_departures_and_failures() {
    on_either_ground(async {
        let mut cluster = start(4, sleepers).await;
        counter(&cluster, 0, "woken", 0).await;
        // In good order nothing is lost but the moments in which it ran nowhere; otherwise up to a second each time.
        for (way, most) in [(Way::Move, 3), (Way::Leave, 3), (Way::Drain, 3), (Way::Stop, 4), (Way::Kill, 4)]
        {
            let pieces = pieces(&mut cluster, way).await;
            println!("{way:?}: {pieces}");
            assert!(pieces <= most, "{way:?}: {pieces}");
        }
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// Who has no timers costs nothing, however long it is left alone.
#[test]
fn an_idle_actor_writes_for_its_timers_only() {
    on_either_ground(async {
        let mut cluster = start(3, sleepers).await;
        counter(&cluster, 0, "woken", 0).await;
        let home = Placement::On(cluster.node(2));
        let idle = cluster.peer(0).create("idle", Sleeper, home.clone()).await.unwrap();
        let armed = cluster.peer(0).create("armed", Sleeper, home).await.unwrap();
        cluster.peer(0).ask_durable(&armed, Sleep(Duration::from_secs(30)), PATIENCE).await.unwrap();
        let seq = async |of| line(&cluster, 0, of).await.checkpoint.unwrap().1;
        let before = (seq(&idle).await, seq(&armed).await);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(seq(&idle).await, before.0);
        let saved = seq(&armed).await - before.1;
        assert!((1..=4).contains(&saved), "{saved}");
        cluster.shutdown().await;
    });
}

#[test]
fn frequent_panics_do_not_postpone_a_durable_timer() {
    on_simulated_ground(async {
        let cluster = start(3, sleepers).await;
        let (peer, woken) = (cluster.peer(0), counter(&cluster, 0, "woken", 0).await);
        let sleeper = peer.create("disturbed", Sleeper, Placement::Here).await.unwrap();
        let (began, delay) = (tokio::time::Instant::now(), Duration::from_secs(200));
        peer.ask_durable(&sleeper, Sleep(delay), PATIENCE).await.unwrap();
        while add(&cluster, 0, &woken, 0).await == 0 {
            assert!(began.elapsed() < delay * 5 / 4, "the timer is late");
            peer.ask(&sleeper, Disturb).await.unwrap_err();
            tokio::time::sleep(delay / 20).await;
        }
        assert!(began.elapsed() >= delay);
    });
}
