//! A panic in any of a peer's tasks fails that peer, and no other.

use futures_util::FutureExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use tokio::time::timeout;

use crate::peer::own_process::Phase;
use crate::peer::shared::Shared;
use crate::task::{run_blocking, run_detached, spawn};
use crate::testing::{Cluster, PATIENCE, World};

fn bug() {
    panic!("on\npurpose");
}

async fn expect_failure(shared: &Shared) {
    let mut phases = shared.own.phase.subscribe();
    timeout(PATIENCE, phases.wait_for(Phase::is_over).map(drop)).await.unwrap();
    let phase = shared.own.phase.borrow().clone();
    assert!(matches!(&phase, Phase::Failed(why) if why.contains(r"panicked: on\npurpose")), "{phase:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_any_kind_of_task_fails_the_peer() {
    let starts: [fn(&Arc<Shared>); 5] = [
        |shared| shared.own.spawn(async { bug() }),
        |shared| drop(shared.actors.spawn(async { bug() })),
        |shared| shared.own.spawn(async { drop(spawn(async { bug() })) }),
        |shared| shared.own.spawn(run_blocking(bug).map(drop)),
        |shared| drop(shared.actors.spawn(run_detached(Box::new(bug)))),
    ];
    for start in starts {
        let mut cluster = Cluster::start(1, |peer| peer).await.unwrap();
        start(&cluster.peer(0).shared);
        expect_failure(&cluster.peer(0).shared).await;
        timeout(PATIENCE, cluster.shutdown()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_panics_is_succeeded_and_its_simulation_fails() {
    let cluster = Cluster::simulated(World::new(1), 3, |peer| peer).await.unwrap();
    cluster.everything_lives_again().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let (failed, other) = (&cluster.peer(leader).shared, &cluster.peer((leader + 1) % 3).shared);
    failed.own.spawn(async { bug() });
    expect_failure(failed).await;
    let disk = failed.own.admission().map(|admission| admission.raft_id);
    timeout(PATIENCE, other.own.another_leader(disk)).await.unwrap();
    assert_eq!(other.own.over(), None);
    assert!(catch_unwind(AssertUnwindSafe(|| drop(cluster))).is_err());
}
