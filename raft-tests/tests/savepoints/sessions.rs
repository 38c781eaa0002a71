//! A recovery ends all sessions. Every kind of call tells the client, and no actor relies on their replay.

use serde::{Deserialize, Serialize};
use standin::actor::{Outbox, Policy, ReplyTo};
use standin::client::Session;
use standin::identity::Role;
use standin::prelude::*;
use standin::testing::{Cluster, MemoryLocation};
use standin::{CallError, Client, Reason};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::{Add, PATIENCE, on_simulated_ground, start};

#[derive(Default, Serialize, Deserialize)]
struct Till {
    sum: u64,
    waiting: Vec<ReplyTo<u64>>,
}

impl Actor for Till {
    const KIND: &'static str = "till";
}

impl Handler<Add> for Till {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.sum += n;
        self.sum
    }
}

#[derive(Serialize, Deserialize)]
struct Sum;

impl Message for Sum {
    const NAME: &'static str = "sum";
    type Reply = u64;
    const READS: bool = true;
}

impl Handler<Sum> for Till {
    async fn read(&self, Sum: Sum, _: &Context<Self>) -> u64 {
        self.sum
    }
}

/// Adds one. It is answered only if the sum was zero, as it is after the recovery.
#[derive(Serialize, Deserialize)]
struct AddLater;

impl Message for AddLater {
    const NAME: &'static str = "add_later";
    type Reply = u64;
    const REPLIES_LATER: bool = true;
}

impl Handler<AddLater> for Till {
    async fn handle_later(&mut self, AddLater: AddLater, caller: ReplyTo<u64>, ctx: &mut Context<Self>) {
        self.sum += 1;
        if self.sum == 1 { ctx.reply(&caller, self.sum).unwrap() } else { self.waiting.push(caller) }
    }
}

/// Forwards additions to a till.
#[derive(Serialize, Deserialize)]
struct EagerClerk(ActorRef<Till>);

impl Actor for EagerClerk {
    const KIND: &'static str = "clerk";

    fn policy() -> Policy {
        Policy { outbox: Outbox::Eager, ..Policy::default() }
    }
}

impl Handler<Add> for EagerClerk {
    async fn handle(&mut self, Add(n): Add, ctx: &mut Context<Self>) -> u64 {
        ctx.send(&self.0, Add(n)).unwrap();
        n
    }
}

/// A client's session has added 10 to the till since the last savepoint.
async fn after_a_savepoint() -> (Cluster, Client, Session, ActorRef<Till>) {
    let store = MemoryLocation::new("job");
    let cluster = start(3, move |peer| {
        let peer = peer.kind(Kind::of::<Till>().handles::<Add>().handles::<Sum>().handles::<AddLater>());
        let peer = peer.clients(([127, 0, 0, 1], 7401).into()).savepoints(store.location());
        peer.kind(Kind::of::<EagerClerk>().handles::<Add>()).recover_after(Duration::from_secs(5))
    })
    .await;
    let till = cluster.peer(0).create("till", Till::default(), Placement::Spread).await.unwrap();
    let client = cluster.client(Role::Operator, "ann").await.unwrap();
    let session = client.session().await.unwrap();
    client.savepoint(PATIENCE).await.unwrap();
    assert_eq!(session.ask(&till, Add(10)).await, Ok(10));
    assert_eq!(session.ask(&till, Sum).await, Ok(10));
    (cluster, client, session, till)
}

async fn replace_all(cluster: &mut Cluster) {
    (0..3).for_each(|at| cluster.kill(at));
    for at in 0..3 {
        cluster.replace_at_same_address_unjoined(at).await.unwrap();
    }
}

/// Replaces all machines, and waits until the till has been rolled back.
async fn roll_back(cluster: &mut Cluster, client: &Client, till: &ActorRef<Till>) {
    replace_all(cluster).await;
    assert_eq!(client.ask_within(till, Sum, 2 * PATIENCE).await, Ok(0));
}

#[test]
fn the_receiver_of_an_eager_actor_does_not_mistake_a_new_message_for_one_from_before_the_recovery() {
    on_simulated_ground(async {
        let (mut cluster, client, session, till) = after_a_savepoint().await;
        let peer = cluster.peer(cluster.leader().await.unwrap());
        let clerk = peer.create("clerk", EagerClerk(till.clone()), Placement::Here).await.unwrap();
        let save_as_soon_as_the_till_has_it = async {
            while peer.ask_durable(&till, Sum, PATIENCE).await != Ok(11) {
                sleep(Duration::from_millis(1)).await;
            }
            peer.savepoint(PATIENCE).await.unwrap();
        };
        let both = async { tokio::join!(session.ask(&clerk, Add(1)), save_as_soon_as_the_till_has_it).0 };
        assert_eq!(tokio::time::timeout(PATIENCE, both).await, Ok(Ok(1)));
        replace_all(&mut cluster).await;
        assert_eq!(client.ask_within(&till, Sum, 2 * PATIENCE).await, Ok(11));
        client.session().await.unwrap().ask(&clerk, Add(100)).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(client.ask(&till, Sum).await, Ok(111));
    });
}

#[test]
fn a_deferred_ask_fails_without_an_effect() {
    on_simulated_ground(async {
        let (mut cluster, client, session, till) = after_a_savepoint().await;
        roll_back(&mut cluster, &client, &till).await;
        assert_eq!(session.ask(&till, AddLater).await, Err(CallError::not_executed(Reason::NoSuchSession)));
        assert_eq!(client.ask(&till, Sum).await, Ok(0));
    });
}

#[test]
fn a_deferred_ask_that_is_in_flight_is_not_retried_in_the_next_generation() {
    on_simulated_ground(async {
        let (mut cluster, client, session, till) = after_a_savepoint().await;
        let fail = async {
            while client.ask(&till, Sum).await != Ok(11) {
                sleep(Duration::from_millis(100)).await;
            }
            roll_back(&mut cluster, &client, &till).await;
        };
        let both = async { tokio::join!(session.ask_within(&till, AddLater, 3 * PATIENCE), fail).0 };
        let reply = tokio::time::timeout(4 * PATIENCE, both).await.unwrap();
        assert_eq!(reply, Err(CallError::unknown(Reason::NoSuchSession)));
        assert_eq!(client.ask(&till, Sum).await, Ok(0));
    });
}

#[test]
fn a_read_does_not_return_a_state_without_the_sessions_messages() {
    on_simulated_ground(async {
        let (mut cluster, client, session, till) = after_a_savepoint().await;
        roll_back(&mut cluster, &client, &till).await;
        assert_eq!(session.ask(&till, Sum).await.map_err(|e| e.reason), Err(Reason::NoSuchSession));
    });
}

#[test]
fn a_message_to_an_actor_whose_creation_was_rolled_back_reports_the_end_of_the_session() {
    on_simulated_ground(async {
        let (mut cluster, client, session, till) = after_a_savepoint().await;
        let unsaved = client.create("unsaved", Till::default(), Placement::Spread).await.unwrap();
        roll_back(&mut cluster, &client, &till).await;
        assert_eq!(session.send(&unsaved, Add(1)).await, Err(CallError::not_executed(Reason::NoSuchSession)));
    });
}

#[test]
fn closing_the_session_fails() {
    on_simulated_ground(async {
        let (mut cluster, client, session, till) = after_a_savepoint().await;
        roll_back(&mut cluster, &client, &till).await;
        assert_eq!(session.close().await, Err(CallError::not_executed(Reason::NoSuchSession)));
    });
}
