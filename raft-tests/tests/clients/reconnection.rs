//! Programs outside the cluster find its machines again, however these come and go.

use futures_util::future::join_all;
use standin::identity::Role;
use standin::limits::CLIENT_IDLE_LOOK;
use standin::{CallError, Placement, Reason, Standing, Status};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

use crate::calls::{open, shop};
use crate::support::{Add, Counter, PATIENCE, on_simulated_ground, start, sum, took_at_most};

/// Each of them may need the others before it hears of them again.
#[test]
fn clients_that_connect_at_once_all_hear_of_all_peers() {
    on_simulated_ground(async {
        let mut cluster = start(3, open).await;
        let apples = cluster.peer(1).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let first = cluster.peer(0).client_addr().unwrap();
        let connect = async || {
            let identity = cluster.outsider(Role::Client, "shop").unwrap();
            cluster.client_at(identity, vec![first]).await.unwrap()
        };
        let clients = join_all((0..8).map(|_| connect())).await;
        cluster.kill(0);
        for client in clients {
            // It learns from its first question that the peer is gone to which it had connected.
            let lost = client.ask(&apples, Add(0)).await;
            assert!(lost == Ok(0) || lost == Err(CallError::unknown(Reason::HostGone)), "{lost:?}");
            assert_eq!(client.ask(&apples, Add(0)).await, Ok(0));
        }
    });
}

#[test]
fn a_client_at_work_follows_a_small_cluster_whose_machines_are_replaced_within_seconds() {
    on_simulated_ground(async {
        let mut cluster = start(1, open).await;
        let apples = cluster.peer(0).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let client = shop(&cluster).await;
        for old in 0..4 {
            cluster.add().await.unwrap();
            for _ in 0..6 {
                assert_eq!(client.ask(&apples, Add(0)).await, Ok(0));
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
            cluster.drain(old).await.unwrap();
            assert_eq!(client.ask(&apples, Add(0)).await, Ok(0), "all that it was told at first are gone");
        }
    });
}

/// It has asked nobody since the new one came. Who leaves tells it.
#[test]
fn a_client_follows_when_all_machines_that_it_knew_leave_at_once() {
    on_simulated_ground(async {
        let mut cluster = start(6, open).await;
        let apples = cluster.peer(0).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let client = shop(&cluster).await;
        assert_eq!(client.ask(&apples, Add(1)).await, Ok(1));
        cluster.add().await.unwrap();
        let old: Vec<_> = (0..6).map(|old| cluster.peer(old).clone()).collect();
        let left = join_all(old.iter().map(|peer| peer.drain(PATIENCE))).await;
        assert!(left.iter().all(Result::is_ok), "{left:?}");
        assert_eq!(client.ask(&apples, Add(1)).await, Ok(2));
    });
}

/// It is connected to none of those that go first, so nothing tells it of them.
#[test]
fn a_client_at_work_follows_four_machines_that_are_replaced_by_one() {
    on_simulated_ground(async {
        let mut cluster = start(4, open).await;
        let home = Placement::On(cluster.node(3));
        let apples = cluster.peer(3).create("apples", Counter { n: 0 }, home).await.unwrap();
        let client = shop(&cluster).await;
        let work = async || {
            for _ in 0..3 {
                assert_eq!(client.ask(&apples, Add(0)).await, Ok(0));
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        work().await;
        for old in 0..3 {
            cluster.drain(old).await.unwrap();
        }
        cluster.add().await.unwrap();
        work().await;
        cluster.drain(3).await.unwrap();
        assert_eq!(client.ask(&apples, Add(0)).await, Ok(0), "all that it was told at first are gone");
    });
}

/// Nobody else could tell it, and whoever has a new certificate cannot reset connections of the process before.
#[test]
fn a_client_soon_finds_the_only_machine_that_it_knew_when_that_is_back_on_its_address() {
    on_simulated_ground(async {
        let always_there = |peer| open(peer).clients(SocketAddr::from(([127, 0, 0, 1], 7401)));
        let mut cluster = start(1, always_there).await;
        let apples = cluster.peer(0).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let client = shop(&cluster).await;
        assert_eq!(client.ask(&apples, Add(0)).await, Ok(0));
        cluster.kill(0);
        cluster.restart_at_same_address_unjoined(0).await.unwrap();
        let begin = Instant::now();
        // It learns from its first question that the process is gone to which it had connected.
        let lost = client.ask(&apples, Add(0)).await;
        assert_eq!(lost, Err(CallError::unknown(Reason::HostGone)));
        assert_eq!(client.ask(&apples, Add(0)).await, Ok(0));
        took_at_most(Duration::from_secs(8), begin, "an answer of the next process");
    });
}

/// Its connections are closed by then, so nothing has told it who is gone.
#[test]
fn a_client_that_was_idle_does_not_wait_for_peers_that_have_gone() {
    on_simulated_ground(async {
        let mut cluster = start(5, open).await;
        let mut names = vec![];
        for at in 0..2 {
            let home = Placement::On(cluster.node(at));
            names.push(cluster.peer(4).create(format!("n{at}"), Counter { n: 0 }, home).await.unwrap());
        }
        let client = shop(&cluster).await;
        // Each answer tells it more of who runs what.
        for name in names.iter().cycle().take(8) {
            client.ask_durable(name, Add(1), PATIENCE).await.unwrap();
        }
        tokio::time::sleep(CLIENT_IDLE_LOOK * 3 / 2).await;
        for (at, name) in names.iter().enumerate() {
            cluster.kill(at);
            cluster.replace(at).await.unwrap();
            assert_eq!(sum(&cluster, 4, name).await, 4, "it runs again, at another address");
        }
        for name in &names {
            let begin = Instant::now();
            assert_eq!(client.ask(name, Add(0)).await, Ok(4));
            took_at_most(Duration::from_secs(3), begin, "an answer to who was idle");
        }
    });
}

#[test]
fn a_client_follows_peers_that_leave_in_quick_succession_between_two_of_its_calls() {
    on_simulated_ground(async {
        let mut cluster = start(1, open).await;
        let apples = cluster.peer(0).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        let client = shop(&cluster).await;
        assert_eq!(client.ask(&apples, Add(1)).await, Ok(1));
        for at in 0..3 {
            cluster.add().await.unwrap();
            cluster.drain(at).await.unwrap();
        }
        assert_eq!(client.ask(&apples, Add(1)).await, Ok(2));
        cluster.check_invariants().await.unwrap();
    });
}

/// Its farewell comes only when it ends, and is one packet, which may be lost.
#[test]
fn a_peer_that_has_left_and_cannot_end_yet_sends_its_clients_on() {
    on_simulated_ground(async {
        let mut cluster = start(1, open).await;
        // The client must not wait for this contact, of which only a deadline tells that it is gone.
        let gone = SocketAddr::from(([10, 9, 9, 9], 7401));
        let contacts = vec![cluster.peer(0).client_addr().unwrap(), gone];
        let client =
            cluster.client_at(cluster.outsider(Role::Client, "shop").unwrap(), contacts).await.unwrap();
        for _ in 0..3 {
            cluster.add().await.unwrap();
        }
        cluster.everything_lives_again().await.unwrap();
        let apples = cluster.peer(1).create("apples", Counter { n: 0 }, Placement::Here).await.unwrap();
        // A peer asks where the others accept clients when a client wants to know.
        let (old, identity) = (cluster.peer(0).clone(), cluster.outsider(Role::Client, "other").unwrap());
        cluster.client_at(identity, vec![old.client_addr().unwrap()]).await.unwrap();
        let asks = async {
            let has_left = |status: &Status| status.members[old.node_id()].standing == Standing::Left;
            while !has_left(&old.status()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            (1..4).for_each(|other| cluster.cut(0, other));
            let begin = Instant::now();
            assert_eq!(client.ask(&apples, Add(1)).await, Ok(1));
            took_at_most(Duration::from_secs(1), begin, "an answer of those that stay");
        };
        tokio::select! {
            left = old.leave(PATIENCE) => panic!("it has ended before its client was answered: {left:?}"),
            () = asks => {}
        }
    });
}
