//! Reliable messages and durable timers that only a newer program can read.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, CheckpointPolicy, Kind, Policy};
use standin::job::Topic;
use standin::report::BlockerKind;
use standin::{Builder, Event, Outcome, Placement};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

use crate::ledgers::{Order, Post, Rollout, Stamp, named};
use crate::support::*;

const WRITTEN: [&str; 4] = ["before", "stamp", "7", "after"];

#[test]
fn new_messages_of_an_actor_wait_in_order_until_their_receiver_is_upgraded() {
    on_either_ground(async {
        let mut rollout = Rollout::start(3, 1).await;
        rollout.create::<1>(0, "receiver").await;
        rollout.roll(1, 2).await;
        let sender = rollout.create::<2>(1, "sender").await;
        rollout.cluster.peer(1).ask(&sender, Order::Write("receiver".to_owned())).await.unwrap();
        until("the stamp is postponed", || !rollout.postponed(0).is_empty()).await;
        sleep(PAST_LEASES).await;
        rollout.expect("receiver", &["before"]).await;
        let reasons = rollout.postponed(0);
        assert!(
            matches!(&reasons[..], [why] if why.contains("stamp")),
            "all retries make one event: {reasons:?}"
        );
        let events = rollout.client_of(0).await.past_events(0, Duration::ZERO).await.unwrap();
        assert!(events.iter().any(|past| matches!(past.event, Event::Postponed { .. })), "{events:?}");
        rollout.roll(0, 2).await;
        rollout.expect("receiver", &WRITTEN).await;
        rollout.finish().await;
    });
}

#[test]
fn a_postponed_message_is_a_blocker_that_makes_no_process_give_up() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(3, 1).await;
        rollout.create::<1>(0, "receiver").await;
        rollout.roll(1, 2).await;
        let sender = rollout.create::<2>(1, "sender").await;
        let peer = rollout.cluster.peer(1).clone();
        peer.ask(&sender, Order::Write("receiver".to_owned())).await.unwrap();
        let kinds = || Vec::from_iter(peer.report().blockers.iter().map(|it| it.kind));
        until("the wait is reported", || kinds() == [BlockerKind::SlowTask]).await;
        rollout.roll(0, 2).await;
        until("the blocker ends", || kinds().is_empty()).await;
        rollout.finish().await;
    });
}

#[test]
fn sessions_clients_and_topics_wait_for_the_upgrade_and_asks_get_their_replies() {
    on_either_ground(async {
        let mut rollout = Rollout::start(3, 1).await;
        for key in ["session", "client", "topic"] {
            rollout.create::<1>(0, key).await;
        }
        rollout.roll(1, 2).await;
        let peer = rollout.cluster.peer(1).clone();
        let session = peer.session().await.unwrap();
        let topic = Topic::<Post>::open(&peer, "news").await.unwrap();
        topic.add(&session, &named::<2>("topic")).await.unwrap();
        topic.send(&session, &Post::Number(1)).await.unwrap();
        topic.send(&session, &Post::Text("two".to_owned())).await.unwrap();
        let client = rollout.client_of(2).await;
        let outside = client.session().await.unwrap();
        let waited = outside.ask_within(&named::<2>("client"), Stamp, PAST_LEASES).await.unwrap_err();
        assert_eq!(waited.outcome, Outcome::Unknown, "{waited}");
        let receiver = named::<2>("session");
        let (reply, ()) = tokio::join!(session.ask_within(&receiver, Stamp, 4 * PATIENCE), async {
            until("both messages are postponed", || rollout.postponed(0).len() == 2).await;
            sleep(PAST_LEASES).await;
            rollout.expect("topic", &[]).await;
            rollout.roll(0, 2).await;
        });
        assert_eq!(reply, Ok(1));
        rollout.expect("client", &["stamp"]).await;
        rollout.expect("topic", &["1", "two"]).await;
        rollout.finish().await;
    });
}

#[test]
fn a_new_durable_timer_waits_on_an_old_host_and_fires_once_after_the_upgrade() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(3, 2).await;
        let ledger = rollout.create::<2>(0, "ledger").await;
        rollout.cluster.peer(0).ask(&ledger, Order::Remind(Duration::from_secs(10))).await.unwrap();
        rollout.roll(0, 1).await;
        until("the timer is postponed", || !rollout.postponed(0).is_empty()).await;
        sleep(PAST_LEASES).await;
        let checkpoint = line(&rollout.cluster, 0, &ledger).await.checkpoint;
        sleep(PATIENCE).await;
        assert_eq!(line(&rollout.cluster, 0, &ledger).await.checkpoint, checkpoint, "waiting writes nothing");
        // The old program's checkpoint must keep the timer.
        let session = rollout.cluster.peer(1).session().await.unwrap();
        session.send(&ledger, Post::Text("old".to_owned())).await.unwrap();
        rollout.roll(0, 2).await;
        sleep(PAST_LEASES).await;
        rollout.expect("ledger", &["old", "stamp"]).await;
        rollout.finish().await;
    });
}

#[test]
fn a_host_that_has_not_applied_the_newer_peers_admission_discards_nothing() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(5, 1).await;
        let leader = rollout.cluster.leader().await.unwrap();
        let (host, newer) = ((leader + 1) % 5, (leader + 2) % 5);
        rollout.create::<1>(host, "receiver").await;
        rollout.create::<1>(newer, "sender").await;
        rollout.cluster.leave(newer).await.unwrap();
        sleep(PAST_LEASES).await;
        // The messages arrive directly, before the leader falls back to sending its log through another peer.
        rollout.cluster.cut(host, leader);
        rollout.restart(newer, 2).await;
        let order = Order::Write("receiver".to_owned());
        rollout.cluster.peer(newer).ask(&named::<2>("sender"), order).await.unwrap();
        sleep(PAST_LEASES).await;
        rollout.cluster.heal_all();
        until("the stamp is postponed", || !rollout.postponed(host).is_empty()).await;
        rollout.roll(host, 2).await;
        rollout.expect("receiver", &WRITTEN).await;
        rollout.finish().await;
    });
}

#[test]
fn without_a_newer_program_an_unreadable_message_becomes_a_dead_letter() {
    on_either_ground(async {
        let rollout = Rollout::start(3, 1).await;
        rollout.create::<1>(0, "receiver").await;
        let session = rollout.cluster.peer(1).session().await.unwrap();
        let refused = session.ask(&named::<2>("receiver"), Stamp).await.unwrap_err();
        assert_eq!(refused.outcome, Outcome::NotExecuted, "{refused}");
        rollout.expect("receiver", &["dead stamp"]).await;
        assert_eq!(rollout.postponed(0), [""; 0]);
        rollout.finish().await;
    });
}

/// The newer program has checkpoints, and the older one has none.
#[derive(Default, Serialize, Deserialize)]
pub struct Gauge<const IS_NEW: bool> {
    sum: u64,
}

impl<const IS_NEW: bool> Actor for Gauge<IS_NEW> {
    const KIND: &'static str = "gauge";

    fn policy() -> Policy {
        if IS_NEW {
            Policy::default()
        } else {
            Policy { checkpoint: CheckpointPolicy::Never, ..Policy::default() }
        }
    }
}

#[standin::actor]
impl<const IS_NEW: bool> Gauge<IS_NEW> {
    pub async fn raise(&mut self, by: u64) -> u64 {
        self.sum += by;
        self.sum
    }
}

#[test]
fn a_method_call_waits_for_the_program_that_gives_its_receiver_checkpoints() {
    on_either_ground(async {
        let is_new = Arc::new(AtomicBool::new(false));
        let next = is_new.clone();
        let describe = move |builder: Builder| match next.load(Ordering::Relaxed) {
            true => builder.program(1).kind(Kind::of::<Gauge<true>>().methods()),
            false => builder.kind(Kind::of::<Gauge<false>>().methods()),
        };
        let mut cluster = start(3, describe).await;
        cluster.peer(0).create("gauge", Gauge::<false>::default(), Placement::Here).await.unwrap();
        is_new.store(true, Ordering::Relaxed);
        cluster.leave(1).await.unwrap();
        cluster.restart(1).await.unwrap();
        let (gauge, mut events) =
            (cluster.peer(1).actor::<Gauge<true>>("gauge").unwrap(), cluster.peer(0).events());
        let session = cluster.peer(1).session().await.unwrap();
        let raise = GaugeRaise { by: 3, marker: std::marker::PhantomData };
        let (sum, ()) = tokio::join!(session.ask_within(gauge.actor_ref(), raise, 4 * PATIENCE), async {
            event(&mut events, |event| matches!(event, Event::Postponed { .. })).await;
            cluster.leave(0).await.unwrap();
            cluster.restart(0).await.unwrap();
        });
        assert_eq!(sum, Ok(3));
        cluster.shutdown().await;
    });
}
