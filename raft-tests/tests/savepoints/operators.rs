//! What operators and clients see of savepoints and of a recovery.

use standin::identity::Role;
use standin::report::SavepointReport;
use standin::testing::{Cluster, MemoryLocation, RequestFate};
use standin::{Builder, Event, Peer, Reason};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::*;

const RECOVER_AFTER: Duration = Duration::from_secs(8);

fn with_clients(peer: Builder) -> Builder {
    counters(peer).clients(SocketAddr::from(([127, 0, 0, 1], 7401)))
}

async fn recovering_cluster() -> Cluster {
    let store = MemoryLocation::new("job");
    start(3, move |peer| with_clients(peer).savepoints(store.location()).recover_after(RECOVER_AFTER)).await
}

fn savepoints(peer: &Peer) -> SavepointReport {
    peer.report().savepoints.unwrap()
}

#[test]
fn an_operator_takes_a_savepoint_and_every_peer_reports_it() {
    on_simulated_ground(async {
        let mut cluster = recovering_cluster().await;
        counter(&cluster, 0, "apples", 3).await;
        let client = cluster.client(Role::Client, "shop").await.unwrap();
        let refused = client.savepoint(PATIENCE).await.unwrap_err();
        assert!(matches!(refused.reason, Reason::NotAllowed(_)), "{refused}");

        let operator = cluster.client(Role::Operator, "ann").await.unwrap();
        let name = operator.savepoint(PATIENCE).await.unwrap();
        sleep(Duration::from_secs(20)).await;
        let remote = operator.report().await.unwrap().savepoints.unwrap();
        for report in cluster.peers().map(savepoints).chain([remote]) {
            assert_eq!(
                (report.newest.as_ref(), report.generation, report.problem),
                (Some(&name), Some(1), None)
            );
            assert_eq!((report.location.as_str(), report.recover_after_ms), ("memory://job", Some(8000)));
            assert!(report.age_ms.is_some_and(|age| (19_000..23_000).contains(&age)), "{:?}", report.age_ms);
            assert!(report.bytes > Some(0));
        }
        cluster.shutdown().await;
    });
}

#[test]
fn the_first_savepoint_pauses_no_actor() {
    on_simulated_ground(async {
        let (store, minute) = (MemoryLocation::new("job"), Duration::from_secs(60));
        let mut cluster = start(3, move |peer| peer.savepoints(store.location()).recover_after(minute)).await;
        sleep(Duration::from_secs(10)).await;
        for peer in cluster.peers() {
            assert!(savepoints(peer).newest.is_some());
            let events = peer.past_events(0);
            assert!(!events.iter().any(|past| matches!(past.event, Event::LeasePaused)), "{events:?}");
        }
        cluster.shutdown().await;
    });
}

#[test]
fn a_cluster_without_a_location_reports_no_savepoints_and_refuses_to_take_one() {
    on_simulated_ground(async {
        let mut cluster = start(1, with_clients).await;
        let operator = cluster.client(Role::Operator, "ann").await.unwrap();
        assert_eq!(operator.report().await.unwrap().savepoints, None);
        let refused = operator.savepoint(PATIENCE).await.unwrap_err();
        assert!(refused.is_retry_safe() && refused.to_string().contains("savepoints"), "{refused}");
        cluster.shutdown().await;
    });
}

#[test]
fn every_peer_reports_a_full_store_until_a_savepoint_succeeds() {
    on_simulated_ground(async {
        let (store, is_full) = (MemoryLocation::new("job"), Arc::new(AtomicBool::new(false)));
        let switch = is_full.clone();
        let location = store.with_faults(move |_, writes| {
            let mut fate = RequestFate::default();
            fate.error = (writes && switch.load(Ordering::Relaxed)).then_some(ErrorKind::StorageFull);
            fate
        });
        let every = Duration::from_secs(5);
        let mut cluster =
            start(3, move |peer| peer.savepoints(location.clone()).savepoint_every(every)).await;
        cluster.peer(0).savepoint(PATIENCE).await.unwrap();
        let failing =
            || cluster.peers().filter(|p| p.report().headline().contains("Savepoints are failing")).count();
        is_full.store(true, Ordering::Relaxed);
        until("all peers report the problem", || failing() == 3).await;
        is_full.store(false, Ordering::Relaxed);
        until("no peer reports a problem", || failing() == 0).await;
        cluster.shutdown().await;
    });
}

#[test]
fn a_survivor_says_how_to_recover_in_each_mode() {
    let modes = [
        (None, "`standin rescue`"),
        (Some(None), "`standin savepoint restore"),
        (Some(Some(RECOVER_AFTER)), "start empty machines: after 8 s"),
    ];
    for (mode, advice) in modes {
        on_simulated_ground(async {
            let store = MemoryLocation::new("job");
            let mut cluster = start(3, move |peer| match mode {
                None => peer,
                Some(None) => peer.savepoints(store.location()),
                Some(Some(delay)) => peer.savepoints(store.location()).recover_after(delay),
            })
            .await;
            if mode.is_some() {
                cluster.peer(0).savepoint(PATIENCE).await.unwrap();
            }
            cluster.kill(1);
            cluster.kill(2);
            until(advice, || cluster.peer(0).report().headline().contains(advice)).await;
        });
    }
}

#[test]
fn a_client_reconnects_to_the_next_generation_and_its_sessions_end() {
    on_simulated_ground(async {
        let mut cluster = recovering_cluster().await;
        let apples = counter(&cluster, 0, "apples", 0).await;
        let client = cluster.client(Role::Operator, "ann").await.unwrap();
        let (saved, watched) = (client.session().await.unwrap(), client.watch(&apples).await);
        assert_eq!(saved.ask(&apples, Add(1)).await.unwrap(), 1);
        client.savepoint(PATIENCE).await.unwrap();
        let unsaved = client.session().await.unwrap();
        assert_eq!(unsaved.ask(&apples, Add(10)).await.unwrap(), 11);

        (0..3).for_each(|at| cluster.kill(at));
        let replace = async {
            for at in 0..3 {
                cluster.replace_at_same_address_unjoined(at).await.unwrap();
            }
        };
        let (in_flight, ()) = tokio::join!(saved.ask_within(&apples, Add(100), 4 * PATIENCE), replace);
        assert_eq!(in_flight.unwrap_err().reason, Reason::NoSuchSession);
        assert_eq!(unsaved.ask(&apples, Add(1000)).await.unwrap_err().reason, Reason::NoSuchSession);
        let resumed = client.resume_session(saved.id(), saved.newest()).await;
        assert_eq!(resumed.unwrap_err().reason, Reason::NoSuchSession);

        assert_eq!(client.session().await.unwrap().ask(&apples, Add(2)).await.unwrap(), 3);
        assert_eq!(client.report().await.unwrap().savepoints.unwrap().generation, Some(2));
        let change = tokio::time::timeout(PATIENCE, watched.unwrap().next()).await;
        assert!(matches!(change, Ok(Ok(Some(_)))), "{change:?}");
        cluster.shutdown().await;
    });
}
