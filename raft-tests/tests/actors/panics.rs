//! What a panic undoes, and what happens to timers and notifications that always fail.

use serde::{Deserialize, Serialize};
use standin::actor::{
    Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Policy, Restored, Undelivered,
};
use standin::id::ActorId;
use standin::limits::MAX_PANICS_PER_MESSAGE;
use standin::testing::Cluster;
use standin::{ActorChange, Builder, Event, Placement, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

const PERIOD: Duration = Duration::from_millis(20);

/// Takes a checkpoint every `N` messages, or by the default policy if `N` is 0.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Meter<const N: u64> {
    sum: u64,
    ticks: u64,
    sets_timer_when_restored: bool,
}

impl<const N: u64> Actor for Meter<N> {
    const KIND: &'static str = ["meter", "meter-1", "meter-2", "meter-3"][N as usize];

    fn policy() -> Policy {
        match N {
            0 => Policy::default(),
            _ => Policy { checkpoint: CheckpointPolicy::EveryMessages(N), ..Policy::default() },
        }
    }

    async fn on_restored(&mut self, _: Restored, ctx: &mut Context<Self>) {
        if self.sets_timer_when_restored {
            ctx.schedule(PERIOD, Tick::PanicsAt(1)).unwrap();
        }
    }

    async fn on_change(&mut self, _: ActorId, _: ActorChange, _: &mut Context<Self>) {
        panic!("on_change always panics");
    }

    async fn on_undelivered(&mut self, _: Undelivered, _: &mut Context<Self>) {
        panic!("on_undelivered always panics");
    }
}

impl<const N: u64> Handler<Add> for Meter<N> {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.sum += n;
        self.sum
    }
}

impl<const N: u64> Handler<Boom> for Meter<N> {
    async fn handle(&mut self, _: Boom, _: &mut Context<Self>) {
        self.sum += 1000;
        sleep(Duration::from_millis(300)).await;
        panic!("after a partial change");
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Tick {
    /// Panics whenever the state reaches this many ticks.
    PanicsAt(u64),
    /// Panics on every third attempt, whatever the state.
    Flaky,
}

impl Message for Tick {
    const NAME: &'static str = "tick";
    type Reply = ();
}

impl<const N: u64> Handler<Tick> for Meter<N> {
    async fn handle(&mut self, tick: Tick, _: &mut Context<Self>) {
        static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
        self.ticks += 1;
        match tick {
            Tick::PanicsAt(ticks) => assert_ne!(self.ticks, ticks),
            Tick::Flaky => assert_ne!(ATTEMPTS.fetch_add(1, Ordering::Relaxed) % 3, 0),
        }
    }
}

/// A later version of [`Tick`], which cannot decode the earlier one.
#[derive(Serialize, Deserialize)]
struct NewTick {
    weight: u64,
}

impl Message for NewTick {
    const NAME: &'static str = Tick::NAME;
    type Reply = ();
}

impl Handler<NewTick> for Meter<0> {
    async fn handle(&mut self, NewTick { weight }: NewTick, _: &mut Context<Self>) {
        self.ticks += weight;
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Arm {
    Once(Duration),
    Periodic(Tick),
    WhenRestored,
    Watch,
    Send,
}

impl Message for Arm {
    const NAME: &'static str = "arm";
    type Reply = ();
}

impl Handler<Arm> for Meter<0> {
    async fn handle(&mut self, arm: Arm, ctx: &mut Context<Self>) {
        let missing = |key| ActorRef::<Counter>::new(key).unwrap();
        match arm {
            Arm::Once(after) => drop(ctx.schedule_durable(after, Tick::PanicsAt(1)).unwrap()),
            Arm::Periodic(tick) => drop(ctx.schedule_every_durable(PERIOD, tick).unwrap()),
            Arm::WhenRestored => {
                self.sets_timer_when_restored = true;
                ctx.schedule(PERIOD, Tick::PanicsAt(1)).unwrap();
            }
            Arm::Watch => ["a", "b"].into_iter().for_each(|key| ctx.watch(&missing(key)).unwrap()),
            Arm::Send => ctx.send(&missing("a"), Add(1)).unwrap(),
        }
    }
}

/// Returns the state, and the names of the dead letters.
#[derive(Serialize, Deserialize)]
struct Inspect;

impl Message for Inspect {
    const NAME: &'static str = "inspect";
    type Reply = (Meter<0>, Vec<String>);
}

impl Handler<Inspect> for Meter<0> {
    async fn handle(&mut self, _: Inspect, ctx: &mut Context<Self>) -> (Self, Vec<String>) {
        (self.clone(), ctx.dead_letters().map(|letter| letter.message.clone()).collect())
    }
}

fn meters(builder: Builder) -> Builder {
    builder
        .kind(Kind::of::<Meter<0>>().handles::<Add>().handles::<Tick>().handles::<Arm>().handles::<Inspect>())
        .kind(Kind::of::<Meter<1>>().handles::<Add>().handles::<Boom>())
        .kind(Kind::of::<Meter<3>>().handles::<Add>().handles::<Boom>())
}

async fn meter<const N: u64>(cluster: &Cluster, key: String) -> ActorRef<Meter<N>> {
    cluster.peer(0).create(key, Meter::default(), Placement::Here).await.unwrap()
}

fn panics(cluster: &Cluster) -> u64 {
    cluster.peer(0).report().process.kinds["meter"].panics
}

/// Adds 1 ten times, and then lets a handler panic. Returns the sum that remains.
async fn sum_after_panic<const N: u64>(cluster: &Cluster) -> u64 {
    let (peer, meter) = (cluster.peer(0), meter::<N>(cluster, "m".into()).await);
    for sum in 1..=10 {
        assert_eq!(peer.ask(&meter, Add(1)).await, Ok(sum));
    }
    assert!(matches!(peer.ask(&meter, Boom).await.unwrap_err().reason, Reason::Panicked(_)));
    peer.ask(&meter, Add(0)).await.unwrap()
}

#[test]
fn a_panic_undoes_fewer_messages_than_the_policy_puts_between_checkpoints() {
    on_either_ground(async {
        let mut cluster = start(3, meters).await;
        assert_eq!(sum_after_panic::<1>(&cluster).await, 10);
        let sum = sum_after_panic::<3>(&cluster).await;
        assert!((8..=10).contains(&sum), "{sum}");
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn timers_and_notifications_that_always_panic_become_dead_letters() {
    on_simulated_ground(async {
        let mut cluster = start(3, meters).await;
        let cases: [(Arm, &[&str]); 6] = [
            (Arm::Once(PERIOD), &["tick"]),
            (Arm::Periodic(Tick::PanicsAt(1)), &["tick"]),
            (Arm::Periodic(Tick::PanicsAt(30)), &["tick"]),
            (Arm::WhenRestored, &["tick"]),
            (Arm::Watch, &["on_change", "on_change"]),
            (Arm::Send, &["on_undelivered"]),
        ];
        for (case, (arm, expected)) in cases.into_iter().enumerate() {
            let (peer, meter) = (cluster.peer(0), meter::<0>(&cluster, case.to_string()).await);
            let (mut events, before) = (peer.events(), panics(&cluster));
            peer.ask_durable(&meter, arm, PATIENCE).await.unwrap();
            event(&mut events, |e| matches!(e, Event::DeadLetter { actor, .. } if actor == meter.id())).await;
            sleep(Duration::from_secs(10)).await;
            assert_eq!(peer.ask_durable(&meter, Inspect, PATIENCE).await.unwrap().1, expected, "{arm:?}");
            // One more if the first panic undid ticks that then succeeded again.
            let least = u64::from(MAX_PANICS_PER_MESSAGE) * expected.len() as u64;
            let panics = panics(&cluster) - before;
            assert!((least..=least + 1).contains(&panics), "{arm:?}: {panics}");
        }
        cluster.kill(0);
        cluster.replace(0).await.unwrap();
        let notified = ActorRef::<Meter<0>>::new("4").unwrap();
        assert_eq!(cluster.peer(0).ask(&notified, Inspect).await.unwrap().1.len(), 2, "they are durable");
        cluster.shutdown().await;
    });
}

#[test]
fn the_retries_of_a_timer_undo_no_answered_asks() {
    on_simulated_ground(async {
        let mut cluster = start(3, meters).await;
        let (peer, meter) = (cluster.peer(0), meter::<0>(&cluster, "m".into()).await);
        peer.ask_durable(&meter, Arm::Once(PERIOD * 5), PATIENCE).await.unwrap();
        until("the first panic", || panics(&cluster) > 0).await;
        for sum in 1..=200 {
            assert_eq!(peer.ask(&meter, Add(1)).await, Ok(sum));
            sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(panics(&cluster), u64::from(MAX_PANICS_PER_MESSAGE));
        cluster.shutdown().await;
    });
}

#[test]
fn a_periodic_timer_that_panics_only_sometimes_continues() {
    on_simulated_ground(async {
        let mut cluster = start(3, meters).await;
        let (peer, meter) = (cluster.peer(0), meter::<0>(&cluster, "m".into()).await);
        peer.ask_durable(&meter, Arm::Periodic(Tick::Flaky), PATIENCE).await.unwrap();
        until("many panics", || panics(&cluster) > 20).await;
        let (state, dead_letters) = peer.ask(&meter, Inspect).await.unwrap();
        assert!(state.ticks >= 38 && dead_letters.is_empty(), "{state:?} {dead_letters:?}");
        cluster.shutdown().await;
    });
}

#[test]
fn a_durable_timer_that_a_new_program_cannot_decode_becomes_a_dead_letter() {
    on_simulated_ground(async {
        let is_upgraded = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_upgraded);
        let mut cluster = start(3, move |builder| match flag.load(Ordering::Relaxed) {
            true => builder.kind(Kind::of::<Meter<0>>().handles::<NewTick>().handles::<Inspect>()),
            false => meters(builder),
        })
        .await;
        let meter = meter::<0>(&cluster, "m".into()).await;
        cluster.peer(0).ask_durable(&meter, Arm::Once(Duration::from_secs(10)), PATIENCE).await.unwrap();
        is_upgraded.store(true, Ordering::Relaxed);
        cluster.stop(0).await;
        cluster.restart(0).await.unwrap();
        let mut events = cluster.peer(0).events();
        event(&mut events, |e| matches!(e, Event::DeadLetter { why, .. } if why.contains("tick"))).await;
        assert_eq!(cluster.peer(0).ask(&meter, Inspect).await.unwrap().1, ["tick"]);
        cluster.shutdown().await;
    });
}
