//! Clients of clusters in which not every peer registers every kind.

use standin::actor::{ActorRef, Kind};
use standin::identity::Role;
use standin::limits::CLIENT_CONNECTIONS;
use standin::report::Blocker;
use standin::testing::Cluster;
use standin::{Builder, Client};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support::*;

/// The first two peers register no kind, and the client's contact is one of them.
async fn with_hosts(hosts: usize) -> (Cluster, Client) {
    let started = AtomicUsize::new(0);
    let setup = move |peer: Builder| {
        let peer = peer.clients(([127, 0, 0, 1], 0).into());
        let kind = Kind::of::<Counter>().handles::<Add>().created_on_call(|_| Counter { n: 0 });
        if started.fetch_add(1, Ordering::Relaxed) < 2 { peer } else { peer.kind(kind) }
    };
    let cluster = start(2 + hosts, setup).await;
    let identity = cluster.outsider(Role::Client, "shop").unwrap();
    let client = cluster.client_at(identity, vec![cluster.peer(0).client_addr().unwrap()]).await.unwrap();
    (cluster, client)
}

#[test]
fn a_session_keeps_its_message_while_no_live_peer_registers_the_kind() {
    on_simulated_ground(async {
        let (mut cluster, client) = with_hosts(1).await;
        let (actor, session) = (ActorRef::<Counter>::new("a").unwrap(), client.session().await.unwrap());
        lose(&mut cluster, 2, 0).await;
        let returns = async {
            let names_actor = |blocker: &Blocker| blocker.awaited.contains("can create the actor");
            until("the wait is reported", || cluster.peer(0).report().blockers.iter().any(names_actor)).await;
            cluster.replace(2).await.unwrap();
        };
        let other = ActorRef::<Counter>::new("b").unwrap();
        let sums = tokio::join!(session.ask(&actor, Add(1)), client.ask(&other, Add(2)), returns);
        assert_eq!(sums, (Ok(1), Ok(2), ()));
    });
}

#[test]
fn a_client_reaches_more_hosts_than_it_usually_connects_to() {
    on_simulated_ground(async {
        let hosts = CLIENT_CONNECTIONS + 2;
        let (cluster, client) = with_hosts(hosts).await;
        for at in 2..2 + hosts {
            let actor = counter(&cluster, at, &at.to_string(), 0).await;
            assert_eq!(client.ask_within(&actor, Add(1), PAST_LEASES).await, Ok(1), "on peer {at}");
        }
    });
}
