//! Programs of two releases in one cluster: who cannot read an actor's state, or does not know its kind, lets another
//! run it.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind};
use standin::testing::Cluster;
use standin::{Builder, Outcome, Placement};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use crate::support::*;

/// As the first release wrote it.
#[derive(Serialize, Deserialize)]
struct OldPlan {
    n: u64,
}

impl Actor for OldPlan {
    const KIND: &'static str = "plan";
}

impl Handler<Add> for OldPlan {
    async fn handle(&mut self, _: Add, _: &mut Context<Self>) -> u64 {
        panic!("it reads no newer state")
    }
}

/// As the next one writes it.
#[derive(Serialize, Deserialize)]
struct Plan {
    sum: u64,
}

impl Actor for Plan {
    const KIND: &'static str = "plan";
    const VERSION: u32 = 2;
}

impl Handler<Add> for Plan {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
        self.sum += n;
        self.sum
    }
}

/// What a program has, in the order of the releases.
const NO_PLANS: u8 = 0;
const OLD_PLANS: u8 = 1;
const PLANS: u8 = 2;

/// The release that runs on machines that are started from now on.
#[derive(Clone, Default)]
struct Release(Arc<AtomicU8>);

impl Release {
    fn set(&self, release: u8) {
        self.0.store(release, Ordering::Relaxed);
    }

    fn describe(&self, builder: Builder) -> Builder {
        match self.0.load(Ordering::Relaxed) {
            NO_PLANS => counters(builder),
            OLD_PLANS => counters(builder).kind(Kind::of::<OldPlan>().handles::<Add>()),
            _ => counters(builder).kind(Kind::of::<Plan>().handles::<Add>()),
        }
    }

    async fn upgrade(&self, cluster: &mut Cluster, at: usize, to: u8) {
        self.set(to);
        cluster.stop(at).await;
        cluster.restart(at).await.unwrap();
    }
}

/// Five machines, of which the first two have been upgraded.
async fn half_upgraded() -> (Cluster, Release) {
    let release = Release::default();
    release.set(OLD_PLANS);
    let described = release.clone();
    let mut cluster = start(5, move |builder| described.describe(builder)).await;
    for at in [0, 1] {
        release.upgrade(&mut cluster, at, PLANS).await;
    }
    (cluster, release)
}

/// Plans at home on the first machine, which others may run after a while.
async fn plans(cluster: &Cluster, n: u64, after: Duration) -> Vec<ActorRef<Plan>> {
    let mut all = vec![];
    for key in 0..n {
        let home = Placement::On(cluster.node(0)).down(FailoverPolicy::StandIn { after });
        all.push(cluster.peer(0).create(key.to_string(), Plan { sum: key }, home).await.unwrap());
    }
    all
}

async fn all_answer(cluster: &Cluster, plans: &[ActorRef<Plan>]) {
    for (plan, key) in plans.iter().zip(0..) {
        for from in [1, 2] {
            assert_eq!(cluster.peer(from).ask(plan, Add(0)).await, Ok(key), "{plan}");
        }
    }
}

#[test]
fn what_an_older_program_takes_over_and_cannot_read_is_run_by_one_that_can() {
    on_either_ground(async {
        let (mut cluster, release) = half_upgraded().await;
        let plans = plans(&cluster, 12, Duration::ZERO).await;
        // There are three times as many older ones, so most plans go to them at first.
        lose(&mut cluster, 0, 2).await;
        // A call from a peer that does not know of the loss yet would have an unknown outcome.
        let (lost, down) = (cluster.node(0), standin::Standing::Down);
        cluster.wait_all(|status| status.members[&lost].standing == down, PATIENCE).await.unwrap();
        all_answer(&cluster, &plans).await;
        assert_eq!(cluster.peer(1).status().actors_here, 12);
        release.set(PLANS);
        cluster.restart(0).await.unwrap();
        until("all are home", || cluster.peer(0).status().actors_here == 12).await;
        all_answer(&cluster, &plans).await;
        // Nobody is left who can: they wait for one, and nothing is lost.
        lose(&mut cluster, 1, 2).await;
        lose(&mut cluster, 0, 2).await;
        let asked = cluster.peer(2).ask_within(&plans[0], Add(1), PAST_LEASES).await.unwrap_err();
        assert_eq!(asked.outcome, Outcome::NotExecuted, "{asked}");
        cluster.restart(1).await.unwrap();
        all_answer(&cluster, &plans).await;
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn what_comes_home_to_a_program_that_does_not_know_it_is_run_by_one_that_does() {
    on_either_ground(async {
        let (mut cluster, release) = half_upgraded().await;
        let waits = Placement::On(cluster.node(0)).down(FailoverPolicy::Wait);
        let waits = cluster.peer(0).create("waits", Plan { sum: 7 }, waits).await.unwrap();
        // Nobody takes them over before their home is back.
        let plans = plans(&cluster, 12, 100 * PATIENCE).await;
        for without in [NO_PLANS, OLD_PLANS] {
            release.upgrade(&mut cluster, 0, without).await;
            all_answer(&cluster, &plans).await;
            let asked = cluster.peer(1).ask_within(&waits, Add(1), Duration::from_secs(1)).await.unwrap_err();
            assert_eq!(asked.outcome, Outcome::NotExecuted, "{asked}");
            release.upgrade(&mut cluster, 0, PLANS).await;
            assert_eq!(cluster.peer(1).ask(&waits, Add(0)).await, Ok(7));
            until("all are home", || cluster.peer(0).status().actors_here == 13).await;
        }
        all_answer(&cluster, &plans).await;
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}
