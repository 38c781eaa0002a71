//! Private kinds are out of a client's reach through gateways and through the library's own actors.

use serde::{Deserialize, Serialize};
use standin::actor::{ActorRef, Kind, Message};
use standin::id::{ActorId, NodeId};
use standin::identity::Role;
use standin::job::{self, Job, Topic};
use standin::testing::Cluster;
use standin::{ActorChange, Builder, CallError, Client, Placement, Reason};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::{
    Add, Counter, Fragile, Journal, PATIENCE, counter, lose, on_simulated_ground, start, sum,
};

/// Counters are private, and `Fragile` is public.
fn with_kinds(peer: Builder) -> Builder {
    job::kinds(peer)
        .kind(Kind::of::<Counter>().handles::<Add>().private())
        .kind(Kind::of::<Fragile>().handles::<Add>())
}

fn with_port(peer: Builder) -> Builder {
    peer.clients("127.0.0.1:0".parse().unwrap())
}

/// A cluster in which only the gateways accept clients, and only the first `hosts` peers register kinds.
async fn with_gateways(hosts: usize, gateways: usize) -> Cluster {
    let is_gateway = Arc::new(AtomicBool::new(false));
    let flag = is_gateway.clone();
    let setup = move |peer| if flag.load(Ordering::Relaxed) { with_port(peer) } else { with_kinds(peer) };
    let mut cluster = start(hosts, setup).await;
    is_gateway.store(true, Ordering::Relaxed);
    for _ in 0..gateways {
        cluster.add().await.unwrap();
    }
    cluster.everything_lives_again().await.unwrap();
    cluster
}

#[track_caller]
fn assert_denied<T: Debug>(result: Result<T, CallError>) {
    assert!(matches!(result, Err(CallError { reason: Reason::NotAllowed(_), .. })), "{result:?}");
}

#[test]
fn a_gateway_denies_stopping_and_watching_a_private_actor() {
    on_simulated_ground(async {
        let cluster = with_gateways(2, 1).await;
        let private = counter(&cluster, 0, "ledger", 7).await;
        for role in [Role::Client, Role::Operator] {
            let client = cluster.client(role, "shop").await.unwrap();
            assert_denied(client.watch(&private).await.map(drop));
            assert_denied(client.stop(&private).await);
            assert_denied(client.stop(&ActorRef::<Counter>::new("absent").unwrap()).await);
        }
        assert_eq!(sum(&cluster, 0, &private).await, 7);
    });
}

#[test]
fn a_gateway_allows_stopping_and_watching_a_public_actor() {
    on_simulated_ground(async {
        let cluster = with_gateways(2, 1).await;
        let public = cluster.peer(0).create("a", Fragile { n: 0 }, Placement::Here).await.unwrap();
        let client = cluster.client(Role::Client, "shop").await.unwrap();
        let mut watcher = client.watch(&public).await.unwrap();
        assert_eq!(client.stop(&public).await, Ok(()));
        assert_eq!(watcher.next().await, Ok(Some(ActorChange::Stopped)));
    });
}

#[test]
fn a_gateway_creates_public_actors_only() {
    on_simulated_ground(async {
        let cluster = with_gateways(2, 1).await;
        let client = cluster.client(Role::Client, "shop").await.unwrap();
        let public = client.create("a", Fragile { n: 2 }, Placement::Spread).await.unwrap();
        assert_eq!(cluster.peer(0).ask(&public, Add(1)).await, Ok(3));
        assert!(client.create_if_absent("a", Fragile { n: 0 }, Placement::Spread).await.is_ok());
        assert_denied(client.create("ledger", Counter { n: 7 }, Placement::Spread).await);
        let unknown = client.create("log", Journal::default(), Placement::Spread).await.unwrap_err();
        assert!(matches!(unknown.reason, Reason::NotHandled(_)), "{unknown}");
    });
}

#[test]
fn a_gateway_that_cannot_ask_any_peer_denies_access() {
    on_simulated_ground(async {
        let mut cluster = with_gateways(1, 2).await;
        let private = counter(&cluster, 0, "ledger", 7).await;
        let client = cluster.client(Role::Client, "shop").await.unwrap();
        lose(&mut cluster, 0, 1).await;
        assert!(client.stop(&private).await.unwrap_err().is_retry_safe());
        assert!(cluster.peer(1).actors().iter().any(|actor| actor.id == *private.id()));
    });
}

/// Has the same encoding as the library's message.
#[derive(Serialize, Deserialize)]
struct Subscribe {
    subscriber: ActorId,
    joins: bool,
}

impl Message for Subscribe {
    const NAME: &'static str = "change";
    type Reply = ();
}

/// Has the same encoding as the library's message.
#[derive(Serialize, Deserialize)]
struct Finish(Vec<u8>);

impl Message for Finish {
    const NAME: &'static str = "finish";
    type Reply = ();
}

#[test]
fn clients_cannot_call_the_librarys_actors() {
    on_simulated_ground(async {
        let cluster = start(1, |peer| with_port(with_kinds(peer))).await;
        let private = counter(&cluster, 0, "ledger", 0).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        Topic::<Add>::open(cluster.peer(0), "news").await.unwrap();
        let client = cluster.client(Role::Operator, "shop").await.unwrap();

        let subscribe = Subscribe { subscriber: private.id().clone(), joins: true };
        assert_denied(client.at("standin.topic", "add/news").unwrap().ask(subscribe).await);
        for kind in ["standin.ending", "standin.tasks"] {
            assert_denied(client.at(kind, "job").unwrap().tell(Finish(vec![99])).await);
        }
        assert_eq!(job.finish(7_u64).await.unwrap(), 7);
    });
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "a certificate's dates are wall-clock dates")]
async fn a_connected_client_loses_its_access_when_its_certificate_expires() {
    let mut cluster = Cluster::start(1, |peer| with_port(with_kinds(peer))).await.unwrap();
    let actor = cluster.peer(0).create("a", Fragile { n: 0 }, Placement::Here).await.unwrap();
    let (name, expiry) = (NodeId::new("shop").unwrap(), SystemTime::now() + Duration::from_secs(8));
    let identity = cluster.authority().issue_as(Role::Client, &name, UNIX_EPOCH, expiry).unwrap();
    let client = Client::connect(identity, cluster.peer(0).client_addr()).await.unwrap();
    while client.ask_within(&actor, Add(1), Duration::from_secs(5)).await.is_ok() {
        assert!(SystemTime::now() < expiry + PATIENCE, "the client still has access");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(SystemTime::now() >= expiry);
    cluster.shutdown().await;
}
