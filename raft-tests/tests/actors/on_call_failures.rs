//! An operation that was not executed neither creates an on-call actor nor allows a stopped one to return.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, Handler, Kind};
use standin::identity::Role;
use standin::{Builder, CallError, Outcome, Placement, Reason};
use std::net::SocketAddr;

use crate::support::*;

#[derive(Serialize, Deserialize)]
struct Visitor {
    is_valid: bool,
}

impl Actor for Visitor {
    const KIND: &'static str = "visitor";

    async fn on_created(&mut self, _: &mut Context<Self>) {
        assert!(self.is_valid);
    }
}

impl Handler<Add> for Visitor {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        n
    }
}

/// The kind does not register this message.
impl Handler<Boom> for Visitor {
    async fn handle(&mut self, _: Boom, _: &mut Context<Self>) {}
}

fn visitors(builder: Builder) -> Builder {
    let kind = Kind::of::<Visitor>().handles::<Add>().created_on_first_call(|_| Visitor { is_valid: true });
    builder.clients(SocketAddr::from(([127, 0, 0, 1], 0))).kind(kind)
}

#[test]
fn a_stopped_actor_stays_stopped_after_a_failed_create() {
    on_either_ground(async {
        let mut cluster = start(3, visitors).await;
        let (peer, ann) = (cluster.peer(0), ActorRef::<Visitor>::new("ann").unwrap());
        peer.ask(&ann, Add(1)).await.unwrap();
        peer.stop(&ann).await.unwrap();
        let failed = peer.create("ann", Visitor { is_valid: false }, Placement::Spread).await.unwrap_err();
        assert_eq!(failed.outcome, Outcome::NotExecuted);
        until("the failed creation is removed", || cluster.peers().all(|peer| peer.actors().is_empty()))
            .await;
        assert_eq!(peer.ask(&ann, Add(1)).await, Err(CallError::not_executed(Reason::NoSuchActor)));
        cluster.shutdown().await;
    });
}

#[test]
fn an_unhandled_message_creates_no_actor() {
    on_either_ground(async {
        let mut cluster = start(3, visitors).await;
        let ann = ActorRef::<Visitor>::new("ann").unwrap();
        let client = cluster.client(Role::Client, "shop").await.unwrap();
        let mut answers = vec![client.actor::<Visitor>("ann").unwrap().ask(Boom).await];
        for peer in cluster.peers() {
            answers.extend([peer.ask(&ann, Boom).await, peer.tell(&ann, Boom).await]);
        }
        for why in answers.into_iter().map(Result::unwrap_err) {
            assert!(
                why.outcome == Outcome::NotExecuted && matches!(why.reason, Reason::NotHandled(_)),
                "{why}"
            );
        }
        assert!(cluster.peers().all(|peer| peer.actors().is_empty()));
        assert_eq!(cluster.peer(0).ask(&ann, Add(1)).await, Ok(1));
        cluster.shutdown().await;
    });
}
