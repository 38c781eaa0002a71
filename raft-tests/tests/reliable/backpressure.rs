//! Full mailboxes and long outboxes slow senders down, but lock no sender out.

use serde::{Deserialize, Serialize};
use standin::Placement;
use standin::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
use standin::testing::Cluster;
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::*;

/// Counts the tokens that it has received.
#[derive(Serialize, Deserialize)]
struct Relay<const CAPACITY: usize>(u32);

impl<const CAPACITY: usize> Actor for Relay<CAPACITY> {
    const KIND: &'static str = "relay";
    const MAILBOX: usize = CAPACITY;
}

#[derive(Clone, Serialize, Deserialize)]
enum RelayOrder {
    Work,
    SendTokens(u32),
    Token { is_forwarded: bool, padding: String },
}

impl Message for RelayOrder {
    const NAME: &'static str = "order";
    type Reply = u32;
}

impl<const CAPACITY: usize> Handler<RelayOrder> for Relay<CAPACITY> {
    async fn handle(&mut self, order: RelayOrder, ctx: &mut Context<Self>) -> u32 {
        let other = ActorRef::<Self>::new(if ctx.me().key() == "0" { "1" } else { "0" }).unwrap();
        match order {
            RelayOrder::Work => sleep(Duration::from_millis(10)).await,
            RelayOrder::SendTokens(count) => {
                let token = RelayOrder::Token { is_forwarded: false, padding: "x".repeat(16_000) };
                (0..count).for_each(|_| ctx.send(&other, token.clone()).unwrap());
            }
            RelayOrder::Token { is_forwarded, padding } => {
                self.0 += 1;
                if !is_forwarded {
                    ctx.send(&other, RelayOrder::Token { is_forwarded: true, padding }).unwrap();
                }
            }
        }
        self.0
    }
}

/// Starts two peers with one relay each.
async fn relays<const CAPACITY: usize>() -> (Cluster, [ActorRef<Relay<CAPACITY>>; 2]) {
    let cluster = start(2, |peer| peer.kind(Kind::of::<Relay<CAPACITY>>().handles::<RelayOrder>())).await;
    let create = async |at: usize| cluster.peer(at).create(at.to_string(), Relay(0), Placement::Here).await;
    let both = [create(0).await.unwrap(), create(1).await.unwrap()];
    (cluster, both)
}

async fn assert_all_senders_get_a_turn<const CAPACITY: usize>() {
    let (cluster, [busy, _]) = relays::<CAPACITY>().await;
    let flood = async |at| loop {
        cluster.peer(at).tell(&busy, RelayOrder::Work).await.unwrap();
    };
    let others = async {
        sleep(Duration::from_secs(1)).await;
        cluster.peer(1).ask(&busy, RelayOrder::Work).await.unwrap();
        let session = cluster.peer(1).session().await.unwrap();
        tokio::select! {
            () = flood(1) => {}
            sent = session.send(&busy, RelayOrder::Work) => sent.unwrap(),
        }
        cluster.peer(0).move_to(&busy, &cluster.node(1)).await.unwrap();
    };
    tokio::select! {
        () = flood(0) => {}
        () = others => {}
    }
}

#[test]
fn a_local_caller_that_keeps_a_mailbox_full_locks_out_no_other_sender() {
    on_simulated_ground(assert_all_senders_get_a_turn::<256>());
    on_simulated_ground(assert_all_senders_get_a_turn::<1>());
}

#[test]
fn actors_with_half_full_outboxes_keep_forwarding_each_others_messages() {
    const TOKENS: u32 = 1100;
    on_simulated_ground(async {
        let (cluster, [first, second]) = relays::<256>().await;
        let ask = async |relay, order| cluster.peer(0).ask(relay, order).await.unwrap();
        tokio::join!(
            ask(&first, RelayOrder::SendTokens(TOKENS)),
            ask(&second, RelayOrder::SendTokens(TOKENS))
        );
        let all = async { while ask(&first, RelayOrder::Work).await < 2 * TOKENS {} };
        timeout(PATIENCE, all).await.unwrap();
    });
}
