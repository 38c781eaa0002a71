//! An actor that has called `ctx.stop()` and is waiting for its outbox.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message, Restored, Undelivered};
use standin::testing::Cluster;
use standin::{Builder, Placement};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    #[serde(skip)]
    is_restored: bool,
}

impl Actor for Account {
    const KIND: &'static str = "account";

    async fn on_restored(&mut self, _: Restored, _: &mut Context<Self>) {
        self.is_restored = true;
    }

    async fn on_undelivered(&mut self, _: Undelivered, ctx: &mut Context<Self>) {
        let note = if self.is_restored { 1 } else { 1000 };
        ctx.send(&ActorRef::<Account>::new("log").unwrap(), Add(note)).unwrap();
    }
}

impl Handler<Add> for Account {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.balance += n;
        self.balance
    }
}

/// Each order returns the balance.
#[derive(Serialize, Deserialize)]
enum Order {
    /// Sends the balance to an heir, and stops.
    Close(ActorRef<Account>),
    Work(Duration),
}

impl Message for Order {
    const NAME: &'static str = "order";
    type Reply = u64;
}

impl Handler<Order> for Account {
    async fn handle(&mut self, order: Order, ctx: &mut Context<Self>) -> u64 {
        match order {
            Order::Close(heir) => {
                ctx.send(&heir, Add(self.balance)).unwrap();
                ctx.stop();
            }
            Order::Work(time) => sleep(time).await,
        }
        self.balance
    }
}

fn accounts(peer: Builder) -> Builder {
    peer.kind(Kind::of::<Account>().handles::<Add>().handles::<Order>())
}

async fn account(cluster: &Cluster, key: &str, at: usize, balance: u64) -> ActorRef<Account> {
    let state = Account { balance, is_restored: false };
    cluster.peer(0).create(key, state, Placement::On(cluster.node(at))).await.unwrap()
}

#[test]
fn a_stopping_actor_confirms_a_retry_of_a_message_that_it_has_handled() {
    on_simulated_ground(async {
        let mut cluster = start(5, accounts).await;
        let (closing, heir) =
            (account(&cluster, "closing", 3, 100).await, account(&cluster, "heir", 4, 0).await);
        cluster.leave(4).await.unwrap();
        let session = cluster.peer(2).session().await.unwrap();
        session.ask(&closing, Add(0)).await.unwrap();
        cluster.peer(0).tell(&closing, Order::Work(Duration::from_millis(300))).await.unwrap();
        sleep(Duration::from_millis(20)).await;
        let call = tokio::spawn(async move { session.ask(&closing, Order::Close(heir)).await });
        // The order arrives, and its receipt is lost.
        sleep(Duration::from_millis(100)).await;
        cluster.isolate(2);
        sleep(Duration::from_secs(20)).await;
        cluster.heal_all();
        assert_eq!(call.await.unwrap(), Ok(100));
        cluster.shutdown().await;
    });
}

#[test]
fn a_stopping_actor_that_moves_is_restored_before_its_other_hooks_run() {
    on_simulated_ground(async {
        let mut cluster = start(5, accounts).await;
        let (closing, heir) =
            (account(&cluster, "closing", 3, 0).await, account(&cluster, "heir", 4, 0).await);
        let (log, me) = (account(&cluster, "log", 0, 0).await, cluster.peer(0).clone());
        cluster.leave(4).await.unwrap();
        me.ask_durable(&closing, Order::Close(heir.clone()), PATIENCE).await.unwrap();
        me.move_to(&closing, &cluster.node(2)).await.unwrap();
        me.stop(&heir).await.unwrap();
        sleep(PATIENCE).await;
        assert_eq!(me.ask(&log, Add(0)).await, Ok(1));
        cluster.shutdown().await;
    });
}
