//! A cluster of an earlier level is rolled to this release under load, and then takes its first savepoint. `binaries`
//! has the same with real processes.

use standin::savepoint::Location;
use standin::testing::{Cluster, MemoryLocation};
use standin::{Builder, WaitError};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::support::{Add, PAST_LEASES, PATIENCE, add, counter, counters, on_simulated_ground, start};

const PEERS: usize = 3;

/// What the next process starts with.
#[derive(Clone)]
enum Installation {
    Old { level: u64 },
    New(Option<Location>),
}

impl Installation {
    fn apply(self, peer: Builder) -> Builder {
        match self {
            Self::Old { level } => peer.newest_level(level),
            Self::New(None) => peer,
            Self::New(Some(location)) => peer.savepoints(location).recover_after(Duration::from_secs(5)),
        }
    }
}

/// Checks that no savepoint is taken, and that the status and a request both give the reason.
async fn expect_obstacle(cluster: &Cluster, store: &MemoryLocation, reason: &str) {
    sleep(PAST_LEASES).await;
    let error = cluster.peer(0).savepoint(PATIENCE).await.unwrap_err().to_string();
    let problem = cluster.peer(0).report().savepoints.unwrap().problem.unwrap();
    assert!(problem.contains(reason) && error.contains(&problem), "{problem}\n{error}");
    assert_eq!(store.location().list().await, Ok(vec![]));
}

async fn upgrade_from(level: u64) {
    let (store, next) = (MemoryLocation::new("job"), Arc::new(Mutex::new(Installation::Old { level })));
    let chosen = next.clone();
    let mut cluster = start(PEERS, move |peer| chosen.lock().unwrap().clone().apply(counters(peer))).await;
    let actor = counter(&cluster, 1, "a", 0).await;
    let mut acknowledged = 0;
    let mut roll = async |cluster: &mut Cluster, at: usize, location: Option<Location>| {
        *next.lock().unwrap() = Installation::New(location);
        let caller = cluster.peer((at + 1) % PEERS).clone();
        let mut is_rolled = false;
        let restart = async {
            cluster.drain(at).await.unwrap();
            cluster.restart(at).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
        };
        let mut restart = std::pin::pin!(restart);
        while !is_rolled {
            let call = caller.ask_durable(&actor, Add(1), PATIENCE);
            let (sum, step) = tokio::join!(call, timeout(PAST_LEASES / 30, &mut restart));
            (acknowledged, is_rolled) = (acknowledged + 1, step.is_ok());
            assert_eq!(sum, Ok(acknowledged));
        }
    };

    roll(&mut cluster, 0, Some(store.location())).await;
    expect_obstacle(&cluster, &store, "peer-2 does not have the same `savepoints`").await;
    roll(&mut cluster, 1, Some(store.location())).await;
    roll(&mut cluster, 2, Some(store.location())).await;
    expect_obstacle(&cluster, &store, "run `standin upgrade finalize`").await;
    roll(&mut cluster, 2, None).await;
    cluster.peer(0).finalize_upgrade().await.unwrap();
    expect_obstacle(&cluster, &store, "peer-3 does not have the same `savepoints`").await;
    roll(&mut cluster, 2, Some(store.location())).await;

    sleep(PAST_LEASES).await;
    let first = store.location().list().await.unwrap().pop().expect("the first savepoint needs no request");
    store.location().verify(&first.name).await.unwrap();
    assert_eq!(cluster.peer(0).report().savepoints.unwrap().problem, None);
    cluster.check_invariants().await.unwrap();

    // The cluster now relies on the fence, which a process without the setting would not obey.
    cluster.stop(2).await;
    *next.lock().unwrap() = Installation::New(None);
    cluster.restart_unjoined(2).await.unwrap();
    let Err(WaitError::Failed(why)) = cluster.peer(2).joined(PATIENCE).await else {
        panic!("it was admitted")
    };
    assert!(why.contains("savepoints"), "{why}");

    cluster.peer(0).savepoint(PATIENCE).await.unwrap();
    (0..PEERS).for_each(|at| cluster.kill(at));
    *next.lock().unwrap() = Installation::New(Some(store.location()));
    for at in 0..PEERS {
        cluster.replace(at).await.unwrap();
    }
    assert_eq!(add(&cluster, 0, &actor, 0).await, acknowledged);
}

#[test]
fn a_cluster_of_the_baseline_takes_savepoints_once_it_is_finalized_and_all_members_have_the_setting() {
    on_simulated_ground(upgrade_from(3));
}

#[test]
fn a_cluster_of_level_4_takes_savepoints_once_it_is_finalized_and_all_members_have_the_setting() {
    on_simulated_ground(upgrade_from(4));
}
