//! A client gets the most useful answer, or the real reason why there is none.

use futures_util::future::join_all;
use standin::identity::{DevAuthority, Role};
use standin::testing::{Cluster, World};
use standin::{Builder, Event};
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::sleep;

use crate::support::*;

fn with_clients(peer: Builder) -> Builder {
    peer.clients(SocketAddr::from(([127, 0, 0, 1], 0)))
}

fn port(cluster: &Cluster, at: usize) -> SocketAddr {
    cluster.peer(at).client_addr().unwrap()
}

#[test]
fn a_follower_of_events_sees_the_death_of_its_own_peer_once() {
    on_either_ground(async {
        // Either a request is in flight when the peer dies, or the next one starts afterwards.
        for wait in [PATIENCE, Duration::ZERO] {
            let mut cluster = start(3, with_clients).await;
            let identity = cluster.outsider(Role::Looker, "ann").unwrap();
            let client = cluster.client_at(identity, vec![port(&cluster, 2)]).await.unwrap();
            let past = client.past_events(0, Duration::ZERO).await.unwrap();
            let (mut last, mut seen, dead) = (past.last().unwrap().number, vec![], cluster.node(2));
            let is_death = |event: &Event| matches!(event, Event::PeerDown { node, .. } if *node == dead);
            let kill = async {
                sleep(Duration::from_millis(250)).await;
                cluster.kill(2);
            };
            let follow = async {
                while !seen.iter().any(is_death) {
                    for past in client.past_events(last, wait).await.unwrap() {
                        last = past.number;
                        seen.push(past.event);
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            };
            let ((), followed) = tokio::join!(kill, tokio::time::timeout(PATIENCE, follow));
            assert!(followed.is_ok(), "{seen:?}");
            assert!(!seen.iter().any(|event| matches!(event, Event::PeerUp { .. })), "old events: {seen:?}");
            let later = client.past_events(last, Duration::from_secs(1)).await.unwrap();
            assert!(!later.iter().any(|past| is_death(&past.event)), "{later:?}");
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_rejected_certificate_is_named_although_another_contact_times_out() {
    on_simulated_ground(async {
        let mut cluster = start(1, with_clients).await;
        let (other_ca, until) = (DevAuthority::create("test").unwrap(), Duration::from_secs(4_000_000_000));
        let identity = other_ca.issue_as(Role::Looker, &cluster.node(0), UNIX_EPOCH, UNIX_EPOCH + until);
        let contacts = vec![port(&cluster, 0), SocketAddr::new(World::host(77), 7401)];
        let error = cluster.client_at(identity.unwrap(), contacts).await.unwrap_err().to_string();
        assert!(error.contains("certificate"), "{error}");
        cluster.shutdown().await;
    });
}

#[test]
fn a_report_comes_from_a_contact_with_a_lease_if_there_is_one() {
    on_simulated_ground(async {
        let mut cluster = start(3, with_clients).await;
        cluster.isolate(2);
        until("the lease ends", || !cluster.peer(2).status().holds_lease).await;
        cluster.peer(0).joined(PATIENCE).await.unwrap();
        let identity = cluster.outsider(Role::Looker, "ann").unwrap();
        // A client tries its contacts in random order.
        for _ in 0..8 {
            let contacts = vec![port(&cluster, 2), port(&cluster, 0)];
            let client = cluster.client_at(identity.clone(), contacts).await.unwrap();
            assert!(client.report().await.unwrap().holds_lease);
        }
        let client = cluster.client_at(identity, vec![port(&cluster, 2)]).await.unwrap();
        assert!(!client.report().await.unwrap().holds_lease);
        assert!(client.what_if(&[cluster.node(0)]).await.unwrap().majority);
        cluster.shutdown().await;
    });
}

#[test]
fn a_peer_that_left_and_restarts_without_a_majority_says_so() {
    on_simulated_ground(async {
        let mut cluster = start(3, with_clients).await;
        cluster.everything_lives_again().await.unwrap();
        let leave = |at| {
            let peer = cluster.peer(at).clone();
            cluster.process(at).spawn(async move { peer.leave(PATIENCE).await })
        };
        for left in join_all((0..3).map(leave)).await {
            left.unwrap().unwrap();
        }
        (0..3).for_each(|at| cluster.kill(at));
        cluster.restart_at_same_address_unjoined(0).await.unwrap();
        sleep(PATIENCE).await;
        let client = cluster.client(Role::Client, "ann").await.unwrap();
        let headline = client.report().await.unwrap().headline();
        assert!(headline.contains("1 of 3 voters answers"), "{headline}");
        let error = client.actor::<Counter>("apples").unwrap().ask(Add(1)).await.unwrap_err();
        assert!(error.to_string().contains("holds no lease"), "{error}");
    });
}
