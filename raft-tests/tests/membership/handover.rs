//! A peer whose departure succeeded is no longer needed: neither its vote nor its disk.

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, ActorRef, Context, FailoverPolicy, Handler, Kind, Policy};
use standin::identity::Role;
use standin::job::{self, Job};
use standin::limits::FORGOTTEN_AFTER;
use standin::testing::{Cluster, Prng, World};
use standin::{Builder, Outcome, Placement, Standing, WaitError};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::support::*;

const CACHE_BYTES: u64 = 400_000;

/// A state that is stored only on its host's disk.
#[derive(Serialize, Deserialize)]
struct Cache(String);

impl Actor for Cache {
    const KIND: &'static str = "cache";
    fn policy() -> Policy {
        Policy { copies: 0, ..Policy::default() }
    }
}

impl Handler<Add> for Cache {
    async fn handle(&mut self, _: Add, _: &mut Context<Self>) -> u64 {
        self.0.len() as u64
    }
}

fn kinds(peer: Builder) -> Builder {
    counters(peer).kind(Kind::of::<Cache>().handles::<Add>()).clients(SocketAddr::from(([127, 0, 0, 1], 0)))
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Four peers. The last one has caches, which take seconds to transfer to the others.
async fn with_caches() -> (Cluster, Vec<ActorRef<Cache>>) {
    let (world, mut random) = (World::new(1), Prng::new(1));
    let cluster = Cluster::simulated(world.clone(), 4, kinds).await.unwrap();
    cluster.everything_lives_again().await.unwrap();
    let mut caches = vec![];
    for key in 0..6 {
        let state = (0..CACHE_BYTES / 16).map(|_| format!("{:016x}", random.any())).collect();
        caches.push(cluster.peer(3).create(key.to_string(), Cache(state), Placement::Here).await.unwrap());
    }
    (0..3).for_each(|at| world.network().set_rate(cluster.host(3), cluster.host(at), Some(500_000)));
    (cluster, caches)
}

async fn all_answer(cluster: &Cluster, caches: &[ActorRef<Cache>]) {
    for cache in caches {
        assert_eq!(cluster.peer(0).ask(cache, Add(0)).await, Ok(CACHE_BYTES));
    }
}

fn leave_after(cluster: &Cluster, at: usize, delay: Duration) -> JoinHandle<Result<(), WaitError>> {
    let peer = cluster.peer(at).clone();
    cluster.process(at).spawn(async move {
        sleep(delay).await;
        peer.leave(PATIENCE).await
    })
}

#[test]
fn a_drain_waits_until_states_without_copies_are_transferred() {
    on_simulated_ground(async {
        let (mut cluster, caches) = with_caches().await;
        cluster.peer(3).drain(PATIENCE).await.unwrap();
        cluster.kill(3);
        all_answer(&cluster, &caches).await;
    });
}

#[test]
fn states_without_copies_survive_the_disk_of_a_peer_that_has_left() {
    on_simulated_ground(async {
        let (mut cluster, caches) = with_caches().await;
        cluster.peer(3).leave(PATIENCE).await.unwrap();
        cluster.kill(3);
        cluster.replace(3).await.unwrap();
        all_answer(&cluster, &caches).await;
    });
}

#[test]
fn a_departure_that_fails_because_the_other_disks_are_full_names_them() {
    on_simulated_ground(async {
        let world = World::new(2);
        let mut cluster = Cluster::simulated(world.clone(), 3, kinds).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let cache = cluster.peer(2).create("c", Cache("abc".into()), Placement::Here).await.unwrap();
        let operator = cluster.client(Role::Operator, "operator").await.unwrap();
        let set_full = |cluster: &Cluster, is_full| {
            (0..2).for_each(|at| world.disk(cluster.dir(at)).set_short_of_room(is_full));
        };
        set_full(&cluster, true);
        sleep(PAST_LEASES).await;

        let left = cluster.leave(2).await.unwrap_err().to_string();
        let drained = operator.drain(&cluster.node(2), ms(2000)).await.unwrap_err().to_string();
        for why in [left, drained] {
            assert!(why.contains("a copy of cache/c, and the disks of peer-1, peer-2 are full"), "{why}");
        }

        // The remedy that the error names.
        set_full(&cluster, false);
        cluster.restart(2).await.unwrap();
        assert_eq!(cluster.peer(0).ask(&cache, Add(0)).await, Ok(3));
        cluster.leave(2).await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn a_machine_can_be_turned_off_when_an_operators_drain_returns() {
    on_simulated_ground(async {
        for contact in [0, 3] {
            let (mut cluster, caches) = with_caches().await;
            let identity = cluster.outsider(Role::Operator, "ann").unwrap();
            let contacts = vec![cluster.peer(contact).client_addr().unwrap()];
            let operator = cluster.client_at(identity, contacts).await.unwrap();
            operator.drain(&cluster.node(3), PATIENCE).await.unwrap();
            cluster.kill(3);
            all_answer(&cluster, &caches).await;
        }
    });
}

#[test]
fn an_operator_learns_that_a_drain_lost_changes() {
    on_simulated_ground(async {
        for contact in [0, 3] {
            let cluster = start(4, kinds).await;
            cluster.everything_lives_again().await.unwrap();
            let busy = counter(&cluster, 3, "busy", 0).await;
            assert_eq!(cluster.peer(3).ask(&busy, Add(1)).await, Ok(1));
            cluster.peer(3).tell(&busy, AddSlowly(1, 600_000)).await.unwrap();
            let identity = cluster.outsider(Role::Operator, "ann").unwrap();
            let contacts = vec![cluster.peer(contact).client_addr().unwrap()];
            let operator = cluster.client_at(identity, contacts).await.unwrap();
            let error = operator.drain(&cluster.node(3), PATIENCE).await.unwrap_err();
            assert_eq!(error.outcome, Outcome::Executed, "{error}");
            assert!(error.to_string().contains("changes of counter/busy are lost"), "{error}");
        }
    });
}

#[test]
fn an_operator_can_drain_the_only_peer() {
    on_simulated_ground(async {
        let cluster = start(1, kinds).await;
        let operator = cluster.client(Role::Operator, "ann").await.unwrap();
        assert_eq!(operator.drain(&cluster.node(0), PATIENCE).await, Ok(()));
    });
}

/// All peers leave, `gap` apart, and the last one needs `busy` milliseconds to finish a message. Then the cluster
/// restarts with empty disks for `lost`.
async fn restarts_without(size: usize, gap: Duration, busy: u64, lost: &[usize]) {
    println!("{size} peers, {gap:?} apart, busy for {busy} ms, without the disks {lost:?}");
    let mut cluster = cluster(size).await;
    let mut names = vec![];
    for at in 0..size {
        let name = counter(&cluster, at, &at.to_string(), 1).await;
        // Only the last checkpoint contains this.
        let millis = if at == size - 1 { busy } else { 0 };
        cluster.peer(at).tell(&name, AddSlowly(1, millis)).await.unwrap();
        names.push(name);
    }
    sleep(ms(10)).await;
    let leaving: Vec<_> = (0..size).map(|at| leave_after(&cluster, at, gap * at as u32)).collect();
    for (at, left) in leaving.into_iter().enumerate() {
        left.await.unwrap().unwrap();
        cluster.kill(at);
    }
    cluster.set_contacts(0..size);
    for at in 0..size {
        if lost.contains(&at) {
            cluster.replace_at_same_address_unjoined(at).await.unwrap();
        } else {
            cluster.restart_at_same_address_unjoined(at).await.unwrap();
        }
    }
    cluster.everything_lives_again().await.unwrap();
    for name in &names {
        assert_eq!(sum(&cluster, 0, name).await, 2);
    }
    cluster.check_invariants().await.unwrap();
}

#[test]
fn after_all_peers_have_left_any_minority_of_the_disks_may_be_lost() {
    on_simulated_ground(async {
        for lost in 0..5 {
            restarts_without(5, Duration::ZERO, 0, &[lost, (lost + 1) % 5]).await;
        }
        for lost in 0..3 {
            restarts_without(3, Duration::ZERO, 0, &[lost]).await;
        }
    });
}

#[test]
fn the_disk_of_the_last_peer_may_be_lost_although_the_others_left_a_moment_earlier() {
    on_simulated_ground(async {
        restarts_without(5, ms(150), 0, &[3, 4]).await;
        restarts_without(5, ms(700), 0, &[4]).await;
        restarts_without(3, ms(500), 0, &[2]).await;
    });
}

#[test]
fn a_checkpoint_that_is_written_after_all_others_have_left_is_copied_to_them() {
    on_simulated_ground(restarts_without(5, Duration::ZERO, 4_000, &[3, 4]));
}

#[test]
fn a_machine_that_is_admitted_after_all_peers_have_left_gets_every_state() {
    on_simulated_ground(async {
        let mut cluster = cluster(7).await;
        let mut names = vec![];
        for at in 0..7 {
            let home = Placement::On(cluster.node(at));
            names.push(cluster.peer(at).create(at.to_string(), Fragile { n: 1 }, home).await.unwrap());
        }
        let leaving: Vec<_> = (0..7).map(|at| leave_after(&cluster, at, Duration::ZERO)).collect();
        sleep(ms(600)).await;
        let late = cluster.add().await.unwrap();
        for (at, left) in leaving.into_iter().enumerate() {
            left.await.unwrap().unwrap();
            cluster.kill(at);
        }
        for name in &names {
            cluster.peer(late).move_to(name, &cluster.node(late)).await.unwrap();
            assert_eq!(cluster.peer(late).ask(name, Add(1)).await, Ok(2));
        }
    });
}

#[test]
fn a_machine_that_is_admitted_while_a_job_shuts_down_gets_the_result() {
    on_simulated_ground(async {
        let mut admitted = 0;
        for delay in (0..2_400).step_by(200) {
            let mut cluster = start(3, job::kinds).await;
            let finish = |cluster: &Cluster, at: usize| {
                let peer = cluster.peer(at).clone();
                cluster.process(at).spawn(async move {
                    let job = Job::on(peer).await?;
                    let sum: u64 = job.map(0..600u64, |n| n * n).await?.iter().sum();
                    job.finish(sum).await
                })
            };
            let mains = [0, 1, 2].map(|at| finish(&cluster, at));
            let has_left = || cluster.peer(0).status().members.values().all(|m| m.standing == Standing::Left);
            until("all have left", has_left).await;
            sleep(ms(delay)).await;
            let late = cluster.add_unjoined().await.unwrap();
            let is_admitted = cluster.peer(late).joined(ms(5_000)).await.is_ok();
            let late = is_admitted.then(|| finish(&cluster, late));
            let mut results: Vec<_> =
                join_all(mains).await.into_iter().map(|r| r.unwrap().unwrap()).collect();
            if let Some(late) = late {
                admitted += 1;
                results.push(timeout(PATIENCE * 2, late).await.expect("it waits forever").unwrap().unwrap());
            }
            assert!(results.iter().all(|result| *result == results[0]), "after {delay} ms: {results:?}");
        }
        assert!((1..12).contains(&admitted), "the delays must span the shutdown: {admitted} were admitted");
    });
}

#[test]
fn a_departure_succeeds_although_the_peer_is_partitioned_meanwhile() {
    on_simulated_ground(async {
        for delay in [0, 1, 2, 3, 4, 6, 10, 50, 100, 200, 400] {
            let mut cluster = cluster(5).await;
            let leader = cluster.leader().await.unwrap();
            let going = [leader, other_than(&cluster, &[leader])];
            let staying: Vec<usize> = (0..5).filter(|at| !going.contains(at)).collect();
            let leaving = going.map(|at| leave_after(&cluster, at, Duration::ZERO));
            sleep(ms(delay)).await;
            cluster.partition(&going, &staying);
            sleep(ms(5_000)).await;
            cluster.heal_all();
            for (at, left) in going.into_iter().zip(leaving) {
                let left = left.await.unwrap();
                assert!(left.is_ok(), "partitioned after {delay} ms: {left:?}");
                cluster.kill(at);
            }
            counter(&cluster, staying[0], "apples", 1).await;
        }
    });
}

/// Checks the advice in `docs/operate/operations.md`.
#[test]
fn if_one_of_two_machines_dies_only_its_disk_brings_the_cluster_back() {
    on_simulated_ground(async {
        let mut cluster = cluster(2).await;
        let name = counter(&cluster, 0, "apples", 3).await;
        cluster.kill(1);
        sleep(PAST_LEASES).await;
        let refused = cluster.peer(0).forget(&cluster.node(1)).await.unwrap_err().to_string();
        assert!(refused.contains("bring back peer-2 with its disk"), "{refused}");
        let third = cluster.add_unjoined().await.unwrap();
        assert!(cluster.peer(third).joined(PATIENCE).await.is_err());
        cluster.restart(1).await.unwrap();
        cluster.peer(third).joined(PATIENCE).await.unwrap();
        assert_eq!(add(&cluster, third, &name, 1).await, 4);
    });
}

#[test]
fn an_absent_home_is_forgotten_after_a_day_unless_an_actor_waits_for_it() {
    on_simulated_ground(async {
        let mut cluster = cluster(6).await;
        cluster.expect_wild_clocks();
        let drained = counter(&cluster, 3, "drained", 1).await;
        let home = Placement::On(cluster.node(4)).down(FailoverPolicy::StandIn { after: Duration::ZERO });
        let failed_over = cluster.peer(0).create("failed-over", Counter { n: 1 }, home).await.unwrap();
        counter(&cluster, 5, "waiting", 1).await;
        cluster.drain(3).await.unwrap();
        lose(&mut cluster, 4, 0).await;
        cluster.leave(5).await.unwrap();
        let is_member = |at: usize| cluster.peer(0).status().members.contains_key(&cluster.node(at));
        for (time, expected) in
            [(FORGOTTEN_AFTER.0 * 2, [true; 3]), (FORGOTTEN_AFTER.1, [false, false, true])]
        {
            cluster.suspend_all(time).await;
            cluster.everything_lives_again().await.unwrap();
            sleep(PAST_LEASES).await;
            assert_eq!([3, 4, 5].map(is_member), expected);
        }
        for name in [drained, failed_over] {
            assert_eq!(add(&cluster, 0, &name, 1).await, 2);
        }
        cluster.check_invariants().await.unwrap();
    });
}

#[test]
fn a_free_vote_goes_to_a_learner_that_stays() {
    for departing in [3, 4] {
        on_simulated_ground(async {
            let mut cluster = start(3, |peer| counters(peer).max_voters(3)).await;
            for _ in 0..2 {
                cluster.add().await.unwrap();
            }
            let busy = counter(&cluster, departing, "busy", 1).await;
            cluster.peer(departing).tell(&busy, AddSlowly(1, 20_000)).await.unwrap();
            let leaving = leave_after(&cluster, departing, ms(10));
            sleep(ms(1000)).await;
            cluster.drain(2).await.unwrap();
            sleep(ms(3000)).await;
            let members = cluster.peer(0).report().members;
            let voters = Vec::from_iter((0..5).filter(|at| members[&cluster.node(*at)].votes));
            assert!(!leaving.is_finished());
            assert_eq!(voters, [0, 1, 7 - departing]);
        });
    }
}
