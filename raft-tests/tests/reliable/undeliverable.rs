//! Reliable messages that their receiver can never handle are reported once, and do not block their sender.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, CheckpointPolicy, Context, Handler, Kind, Message, Outbox, Policy};
use standin::testing::Cluster;
use standin::{Builder, Event, Outcome, Placement, Reason};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

const EAGER: u8 = 0;
const FORGETFUL: u8 = 1;
const UNCREATABLE: u8 = 2;

/// Panics on `Add(0)`.
#[derive(Default, Serialize, Deserialize)]
struct Drain<const FLAVOR: u8> {
    sum: u64,
}

impl<const FLAVOR: u8> Actor for Drain<FLAVOR> {
    const KIND: &'static str = ["eager", "forgetful", "uncreatable"][FLAVOR as usize];

    fn policy() -> Policy {
        match FLAVOR {
            EAGER => Policy { outbox: Outbox::Eager, ..Policy::default() },
            FORGETFUL => Policy { checkpoint: CheckpointPolicy::Never, ..Policy::default() },
            _ => Policy::default(),
        }
    }

    async fn on_created(&mut self, _: &mut Context<Self>) {
        assert_ne!(FLAVOR, UNCREATABLE);
    }
}

impl<const FLAVOR: u8> Handler<Add> for Drain<FLAVOR> {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        assert_ne!(n, 0);
        self.sum += n;
        self.sum
    }
}

#[derive(Serialize, Deserialize)]
struct Spout;

impl Actor for Spout {
    const KIND: &'static str = "spout";
}

/// Sends these numbers to the actor of a flavor, and stops.
#[derive(Serialize, Deserialize)]
struct Pour(u8, Vec<u64>);

impl Message for Pour {
    const NAME: &'static str = "pour";
    type Reply = ();
}

impl Handler<Pour> for Spout {
    async fn handle(&mut self, Pour(flavor, numbers): Pour, ctx: &mut Context<Self>) {
        for n in numbers {
            let sent = match flavor {
                EAGER => ctx.send(&drain::<EAGER>(), Add(n)),
                FORGETFUL => ctx.send(&drain::<FORGETFUL>(), Add(n)),
                _ => ctx.send(&drain::<UNCREATABLE>(), Add(n)),
            };
            sent.unwrap();
        }
        ctx.stop();
    }
}

fn drain<const FLAVOR: u8>() -> ActorRef<Drain<FLAVOR>> {
    ActorRef::new("d").unwrap()
}

fn with_drain<const FLAVOR: u8>(builder: Builder) -> Builder {
    let drain = Kind::of::<Drain<FLAVOR>>().handles::<Add>().created_on_call(|_| Drain::default());
    builder.kind(drain).kind(Kind::of::<Spout>().handles::<Pour>())
}

/// Returns the numbers of dead letters and of undelivered messages, once the sender's outbox is empty.
async fn pour(cluster: &Cluster, flavor: u8, numbers: Vec<u64>) -> (u64, u64) {
    let spout = cluster.peer(0).create("s", Spout, Placement::Here).await.unwrap();
    cluster.peer(0).ask(&spout, Pour(flavor, numbers)).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    assert!(cluster.peer(0).actors().iter().all(|line| line.id != *spout.id()), "the sender still waits");
    let events = cluster.peers().flat_map(|peer| peer.past_events(0));
    events.fold((0, 0), |(dead, undelivered), past| match past.event {
        Event::DeadLetter { .. } => (dead + 1, undelivered),
        Event::Undelivered { messages, .. } => (dead, undelivered + messages),
        _ => (dead, undelivered),
    })
}

#[test]
fn a_panic_of_an_eager_actor_does_not_bring_back_earlier_dead_letters() {
    on_simulated_ground(async {
        let mut cluster = start(3, with_drain::<EAGER>).await;
        assert_eq!(pour(&cluster, EAGER, vec![0, 0, 0, 5]).await, (3, 0));
        assert_eq!(cluster.peer(0).ask(&drain::<EAGER>(), Add(1)).await, Ok(6));
        cluster.shutdown().await;
    });
}

#[test]
fn messages_to_an_actor_without_checkpoints_become_dead_letters() {
    on_simulated_ground(async {
        let mut cluster = start(3, with_drain::<FORGETFUL>).await;
        assert_eq!(pour(&cluster, FORGETFUL, vec![1, 2]).await, (2, 0));
        let session = cluster.peer(1).session().await.unwrap();
        let refused = session.send(&drain::<FORGETFUL>(), Add(4)).await.unwrap_err();
        assert_eq!(refused.outcome, Outcome::NotExecuted);
        assert_eq!(cluster.peer(0).ask(&drain::<FORGETFUL>(), Add(8)).await, Ok(8));
        cluster.shutdown().await;
    });
}

#[test]
fn messages_to_an_actor_whose_creation_always_panics_are_undelivered() {
    on_simulated_ground(async {
        let mut cluster = start(3, with_drain::<UNCREATABLE>).await;
        assert_eq!(pour(&cluster, UNCREATABLE, vec![1, 2]).await, (0, 2));
        let session = cluster.peer(1).session().await.unwrap();
        let refused = session.send(&drain::<UNCREATABLE>(), Add(4)).await.unwrap_err();
        assert_eq!(refused.reason, Reason::NoSuchActor);
        cluster.shutdown().await;
    });
}
