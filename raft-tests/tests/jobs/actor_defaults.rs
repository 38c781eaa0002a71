//! The copies and the failover policy that a job's actors get by default.

use serde::{Deserialize, Serialize};
use standin::actor::{Actor, Copies, FailoverPolicy, Kind, Policy};
use standin::testing::{IdenticalMachines, World};
use standin::{Builder, Placement, job};
use std::sync::LazyLock;
use tokio::time::sleep;

use crate::support::stable::all_holders;
use crate::support::*;

#[test]
fn an_actor_survives_losing_five_of_its_holders_among_eleven_machines() {
    on_simulated_ground(async {
        let mut cluster = start(11, |peer| counters(job::kinds(peer))).await;
        let apples = counter(&cluster, 10, "apples", 7).await;
        let mut victims = holders(&cluster, 10, &apples).await;
        assert_eq!(victims.len(), 5, "six copies intersect every majority");
        let survivor = std::mem::replace(&mut victims[0], 10);
        victims.iter().for_each(|at| cluster.kill(*at));
        cluster.replace(10).await.unwrap();
        assert_eq!(sum(&cluster, survivor, &apples).await, 7);
    });
}

#[test]
fn a_kind_and_an_earlier_setting_override_the_default_copies() {
    on_simulated_ground(async {
        let cluster = start(3, |peer| job::kinds(counters(peer).default_copies(Copies::Count(0)))).await;
        counter(&cluster, 0, "a", 0).await;
        cluster.peer(0).create("b", Fragile { n: 0 }, Placement::Here).await.unwrap();
        assert_eq!(Vec::from_iter(all_holders(&cluster, 0).iter().map(Vec::len)), [1, 2]);
    });
}

#[derive(Serialize, Deserialize)]
struct Pinned;

impl Actor for Pinned {
    const KIND: &'static str = "pinned";
}

/// Its policy equals the default one.
#[derive(Serialize, Deserialize)]
struct CachedPolicy;

impl Actor for CachedPolicy {
    const KIND: &'static str = "cached";
    fn policy() -> Policy {
        static POLICY: LazyLock<Policy> = LazyLock::new(Policy::default);
        *POLICY
    }
}

#[test]
fn the_actors_of_a_vacant_automatic_id_fail_over_unless_they_choose_to_wait() {
    on_simulated_ground(async {
        for is_graceful in [false, true] {
            let setup = |peer: Builder| {
                let peer = peer.contacts((0..3).map(IdenticalMachines::addr)).bootstrap_expect(3);
                counters(job::kinds(peer))
                    .kind(Kind::of::<Pinned>().failover(FailoverPolicy::Wait))
                    .kind(Kind::of::<CachedPolicy>())
            };
            let mut machines = IdenticalMachines::new(World::new(1), setup).unwrap();
            for at in 0..3 {
                machines.start(at, None).await.unwrap();
            }
            let all_vote =
                |peer: standin::Peer| peer.status().members.values().filter(|m| m.votes).count() == 3;
            until("all vote", || (0..3).all(|at| machines.peer(at).is_some_and(all_vote))).await;
            let [staying, going] = [0, 2].map(|at| machines.peer(at).unwrap());
            let moves = going.create("moves", Counter { n: 7 }, Placement::Here).await.unwrap();
            going
                .create("waits", Counter { n: 0 }, Placement::Here.down(FailoverPolicy::Wait))
                .await
                .unwrap();
            going.create("waits", Pinned, Placement::Here).await.unwrap();
            going.create("moves", CachedPolicy, Placement::Here).await.unwrap();
            if is_graceful {
                going.leave(PATIENCE).await.unwrap();
            }
            machines.kill(2);
            sleep(PAST_LEASES).await;
            assert_eq!(staying.ask(&moves, Add(0)).await, Ok(7));
            let cached = || staying.actor_reports("cached/moves", None, 1).remove(0);
            until("it fails over", || cached().host.is_some_and(|host| host != *going.node_id())).await;
            let waiting = staying.actor_reports("*/waits", None, 9);
            let has_stayed =
                waiting.iter().map(|actor| actor.host.iter().all(|host| host == going.node_id()));
            assert_eq!(Vec::from_iter(has_stayed), [true; 2]);
        }
    });
}
