//! What an operator does on an ordinary day: scaling down, leaving, forgetting names.

use futures_util::future::join_all;
use standin::actor::ActorRef;
use standin::id::NodeId;
use standin::testing::Cluster;
use standin::{Event, Outcome, Peer, Placement, Reason, Standing, WaitError};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::support::*;

/// Longer than a member is down before others vote in its place.
pub const LONG: Duration = Duration::from_secs(90);

/// Some leave at the same moment, and their processes end.
pub async fn leave_at_once(cluster: &mut Cluster, some: &[usize]) {
    let peers: Vec<_> = some.iter().map(|at| cluster.peer(*at).clone()).collect();
    let left = join_all(peers.iter().map(|peer| peer.leave(PATIENCE))).await;
    some.iter().for_each(|at| cluster.kill(*at));
    assert!(left.iter().all(Result::is_ok), "{left:?}");
}

/// Whether those that stay go on: they create, and save what they are told.
pub async fn works(cluster: &Cluster, at: usize, key: &str) {
    let made = cluster.peer(at).create(key, Counter { n: 1 }, Placement::Here).await.unwrap();
    assert_eq!(add(cluster, at, &made, 1).await, 2);
}

/// The nodes that vote, as one of them sees it.
pub fn voters(cluster: &Cluster, at: usize) -> BTreeSet<NodeId> {
    let members = cluster.peer(at).status().members;
    members.into_iter().filter(|(_, member)| member.votes).map(|(node, _)| node).collect()
}

pub async fn only_the_living_vote(cluster: &Cluster, at: usize) {
    let living: BTreeSet<NodeId> = cluster.peers().map(|peer| peer.node_id().clone()).collect();
    until("only the living vote", || voters(cluster, at) == living).await;
}

#[test]
fn of_two_either_may_leave_and_the_other_works_on_alone() {
    on_either_ground(async {
        for leaves in [0, 1] {
            let mut cluster = cluster(2).await;
            let stays = 1 - leaves;
            let name = counter(&cluster, stays, "apples", 3).await;
            leave_at_once(&mut cluster, &[leaves]).await;
            assert_eq!(add(&cluster, stays, &name, 1).await, 4);
            works(&cluster, stays, "pears").await;
            only_the_living_vote(&cluster, stays).await;
            cluster.check_invariants().await.unwrap();
            cluster.shutdown().await;
        }
    });
}

#[test]
fn who_creates_an_actor_where_nobody_is_any_more_is_told_so_unless_somebody_comes_back() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        leave_at_once(&mut cluster, &[2]).await;
        let (peer, home) = (cluster.peer(0).clone(), Placement::On(cluster.node(2)));
        let create = |key: &'static str| peer.create(key, Counter { n: 1 }, home.clone());
        let told = create("apples").await.unwrap_err();
        let Reason::Unavailable(why) = &told.reason else { panic!("{told:?}") };
        assert!(told.is_retry_safe() && why.contains("peer-3 has left the cluster"), "{why}");
        let (made, back) = tokio::join!(create("pears"), async { cluster.restart(2).await });
        back.unwrap();
        assert_eq!(add(&cluster, 0, &made.unwrap(), 1).await, 2);
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn those_who_leave_do_not_rely_on_a_copy_of_a_machine_that_has_just_died() {
    on_simulated_ground(async {
        let mut cluster = cluster(5).await;
        let leader = cluster.leader().await.unwrap();
        let host = other_than(&cluster, &[leader]);
        let name = counter(&cluster, host, "apples", 3).await;
        let disk = |at: usize| cluster.peer(at).status().raft_id.unwrap();
        let line = cluster.peer(host).actors().into_iter().next().unwrap();
        let holders: Vec<usize> =
            (0..5).filter(|at| *at != host && line.holders.contains(&disk(*at))).collect();
        assert!(!holders.is_empty() && !holders.contains(&leader), "{line:?}");
        // The others take it for alive for another second.
        cluster.kill(host);
        leave_at_once(&mut cluster, &holders).await;
        cluster.replace(host).await.unwrap();
        assert_eq!(add(&cluster, leader, &name, 1).await, 4);
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn more_than_half_may_leave_at_once() {
    on_either_ground(async {
        let sizes: &[(usize, usize)] = if is_simulated() { &[(5, 3), (11, 6), (7, 6)] } else { &[(5, 3)] };
        for (size, go) in sizes.iter().copied() {
            let mut cluster = cluster(size).await;
            let going: Vec<usize> = (size - go..size).collect();
            leave_at_once(&mut cluster, &going).await;
            works(&cluster, 0, "pears").await;
            only_the_living_vote(&cluster, 0).await;
            cluster.shutdown().await;
        }
    });
}

#[test]
fn who_restarts_while_all_others_leave_works_on_alone() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let name = counter(&cluster, 1, "apples", 3).await;
        cluster.kill(1);
        let restarting = cluster.node(1);
        let standing =
            |cluster: &Cluster, at: usize, of: &NodeId| cluster.peer(at).status().members[of].standing;
        until("it is missed", || standing(&cluster, 0, &restarting) == Standing::Down).await;
        let others = [0, 2].map(|at| cluster.peer(at).clone());
        let leave = |peer: standin::Peer| tokio::spawn(async move { peer.leave(PATIENCE).await });
        let leaving = others.map(leave);
        let nodes = [0, 2].map(|at| cluster.node(at));
        until("the others have left", || nodes.iter().all(|of| standing(&cluster, 0, of) == Standing::Left))
            .await;
        cluster.restart(1).await.unwrap();
        for left in leaving {
            left.await.unwrap().unwrap();
        }
        [0, 2].into_iter().for_each(|at| cluster.kill(at));
        assert_eq!(add(&cluster, 1, &name, 1).await, 4);
        works(&cluster, 1, "pears").await;
        cluster.check_invariants().await.unwrap();
    });
}

#[test]
fn all_may_leave_when_the_job_is_done_and_come_back_later() {
    on_either_ground(async {
        let mut cluster = cluster(5).await;
        let name = counter(&cluster, 1, "apples", 3).await;
        let begun = Instant::now();
        leave_at_once(&mut cluster, &[0, 1, 2, 3, 4]).await;
        took_at_most(Duration::from_secs(5), begun, "the end of all five");
        for at in 0..5 {
            cluster.restart_unjoined(at).await.unwrap();
        }
        assert_eq!(sum(&cluster, 0, &name).await, 3);
        cluster.everything_lives_again().await.unwrap();
        cluster.shutdown().await;
    });
}

/// All processes of a job create its actors when they begin, and any of them may die over it.
#[test]
fn an_actor_that_was_created_if_absent_is_there_although_another_creator_died() {
    on_simulated_ground(async {
        for moment in 0..30 {
            let mut cluster = start(3, counters).await;
            let create = |at: usize| {
                let (peer, home) = (cluster.peer(at).clone(), Placement::Here);
                async move { peer.create_if_absent("apples", Counter { n: 1 }, home).await }
            };
            let (dies, lives) = (tokio::spawn(create(1)), create(2));
            let lives = async {
                sleep(Duration::from_micros(500 * moment)).await;
                lives.await
            };
            let kill = async {
                sleep(Duration::from_micros(500 * moment + 800)).await;
                cluster.kill(1);
                sleep(Duration::from_secs(3)).await;
                cluster.replace(1).await.unwrap();
                cluster
            };
            let (name, cluster) = tokio::join!(lives, kill);
            assert_eq!(sum(&cluster, 0, &name.unwrap()).await, 1, "{moment}");
            dies.abort();
        }
    });
}

/// It is not missed yet, and yet the only one that stays: nobody must let it lead before it is back.
#[test]
fn who_dies_just_before_all_others_leave_may_come_back_empty() {
    on_either_ground(async {
        for dies in 0..times(5) {
            let mut cluster = cluster(5).await;
            let name = counter(&cluster, dies, "apples", 3).await;
            cluster.kill(dies);
            let others: Vec<usize> = (0..5).filter(|at| *at != dies).collect();
            let leave = |at: &usize| {
                let peer = cluster.peer(*at).clone();
                tokio::spawn(async move { peer.leave(PATIENCE).await })
            };
            let leaving: Vec<_> = others.iter().map(leave).collect();
            sleep(Duration::from_secs(2)).await;
            cluster.replace(dies).await.unwrap();
            for left in leaving {
                left.await.unwrap().unwrap();
            }
            others.iter().for_each(|at| cluster.kill(*at));
            assert_eq!(add(&cluster, dies, &name, 1).await, 4);
            cluster.shutdown().await;
        }
    });
}

/// The one that was asked to leave is not asked twice.
#[test]
fn a_departure_goes_on_although_nobody_waits_for_it_any_more() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let leader = cluster.leader().await.unwrap();
        let (leaves, stays) = ((leader + 1) % 3, (leader + 2) % 3);
        let peer = cluster.peer(leaves).clone();
        let unfinished = timeout(Duration::from_millis(1), peer.leave(PATIENCE)).await;
        assert!(unfinished.is_err(), "it needs longer: {unfinished:?}");
        peer.wait_until(|s| s.phase == standin::PhaseStatus::Stopped, PATIENCE).await.unwrap();
        cluster.kill(leaves);
        let left = |status: &standin::Status| status.members[peer.node_id()].standing == Standing::Left;
        cluster.peer(stays).wait_until(left, PATIENCE).await.unwrap();
        works(&cluster, stays, "pears").await;
        assert_eq!(voters(&cluster, stays).len(), 3, "one of three keeps its vote, because it may return");
        cluster.shutdown().await;
    });
}

/// The disk of the last one has what was decided since the first one left.
#[test]
fn the_last_one_waits_for_another_that_left_before_it_and_is_only_restarted() {
    on_simulated_ground(async {
        let mut cluster = cluster(2).await;
        let name = counter(&cluster, 0, "apples", 3).await;
        cluster.leave(1).await.unwrap();
        assert_eq!(add(&cluster, 0, &name, 1).await, 4);
        let last = cluster.peer(0).clone();
        let leaving = tokio::spawn(async move { last.leave(PATIENCE).await });
        sleep(Duration::from_secs(5)).await;
        cluster.restart(1).await.unwrap();
        leaving.await.unwrap().unwrap();
        cluster.kill(0);
        works(&cluster, 1, "pears").await;
        cluster.peer(1).move_to(&name, &cluster.node(1)).await.unwrap();
        assert_eq!(add(&cluster, 1, &name, 1).await, 5);
        cluster.shutdown().await;
    });
}

#[test]
fn a_long_message_does_not_keep_a_peer_from_leaving_and_what_was_not_saved_is_told() {
    on_simulated_ground(async {
        for (drains, is_unsaved) in [(false, false), (true, false), (false, true), (true, true)] {
            let mut cluster = cluster(4).await;
            let at = (cluster.leader().await.unwrap() + 1) % 4;
            let from = (at + 1) % 4;
            let name = counter(&cluster, at, "apples", 0).await;
            counter(&cluster, at, "pears", 0).await;
            if is_unsaved {
                assert_eq!(cluster.peer(from).ask(&name, Add(1)).await, Ok(1));
            }
            let (asks, apples, hour) = (cluster.peer(from).clone(), name.clone(), Duration::from_secs(3600));
            tokio::spawn(async move { drop(asks.ask_within(&apples, AddSlowly(1, 600_000), hour).await) });
            sleep(Duration::from_secs(1)).await;
            let begun = Instant::now();
            let left = if drains { cluster.drain(at).await } else { cluster.leave(at).await };
            took_at_most(PATIENCE, begun, "leaving");
            match left {
                // Nobody was told that the long one is done.
                Ok(()) => assert!(!is_unsaved),
                Err(WaitError::Undone { actors, why }) => {
                    assert!(is_unsaved && why.contains("no time left"), "{why}");
                    assert_eq!(actors, [name.id().clone()]);
                }
                Err(other) => panic!("{other}"),
            }
            only_the_living_vote(&cluster, from).await;
            cluster.shutdown().await;
        }
    });
}

#[test]
fn who_has_been_down_for_long_has_no_vote_that_the_living_would_miss() {
    on_simulated_ground(async {
        let mut cluster = cluster(5).await;
        cluster.kill(4);
        cluster.kill(3);
        sleep(LONG).await;
        only_the_living_vote(&cluster, 0).await;
        cluster.kill(2);
        works(&cluster, 0, "apples").await;
        // They vote again when they are back.
        for at in 2..5 {
            cluster.restart(at).await.unwrap();
        }
        only_the_living_vote(&cluster, 0).await;
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// An autoscaling group: each machine that dies is replaced by one with a name of its own.
#[test]
fn machines_may_be_replaced_under_new_names_for_ever() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        let mut living = vec![0, 1, 2];
        for round in 0..repeated(3, 5) {
            let dies = living.remove(0);
            lose(&mut cluster, dies, living[0]).await;
            living.push(cluster.add().await.unwrap());
            works(&cluster, living[0], &format!("apples-{round}")).await;
            // Well before the dead one has been down for long.
            only_the_living_vote(&cluster, living[0]).await;
        }
        cluster.shutdown().await;
    });
}

/// Adds 1 after another by whoever is named last, until that is nobody; how many there were.
async fn keep_adding(by: watch::Receiver<Option<Peer>>, to: ActorRef<Counter>) -> u64 {
    let mut total = 0;
    loop {
        let Some(peer) = by.borrow().clone() else { return total };
        total += 1;
        assert_eq!(peer.ask_durable(&to, Add(1), PATIENCE).await, Ok(total), "by {}", peer.node_id());
    }
}

/// From one to eleven, to one and to five, with calls all the while, and each machine under a fresh name.
async fn scale(rounds: u32) {
    let mut cluster = cluster(1).await;
    let (newest, by) = watch::channel(Some(cluster.peer(0).clone()));
    let mut clients = vec![];
    for n in 0..4 {
        let name = counter(&cluster, 0, &format!("apples-{n}"), 0).await;
        clients.push(tokio::spawn(keep_adding(by.clone(), name)));
    }
    let mut living = vec![0];
    for round in 0..rounds {
        for size in [11, 1, 5] {
            while living.len() < size {
                living.push(cluster.add().await.unwrap());
                newest.send_replace(Some(cluster.peer(living[living.len() - 1]).clone()));
            }
            // The oldest go: the leader is among them, and the actors move from one to the next.
            let going: Vec<usize> = living.drain(..living.len() - size).collect();
            let peers: Vec<_> = going.iter().map(|at| cluster.peer(*at).clone()).collect();
            let left = join_all(peers.iter().map(|peer| peer.drain(PATIENCE))).await;
            going.iter().for_each(|at| cluster.kill(*at));
            assert!(left.iter().all(Result::is_ok), "round {round}, down to {size}: {left:?}");
            only_the_living_vote(&cluster, living[0]).await;
        }
        let ended = clients.iter().position(|client| client.is_finished());
        assert_eq!(ended, None, "round {round}: a client has lost a call");
    }
    newest.send_replace(None);
    let totals = join_all(clients).await.into_iter().map(Result::unwrap);
    println!("{rounds} rounds, {} machines, {} calls", living[living.len() - 1] + 1, totals.sum::<u64>());
    cluster.check_invariants().await.unwrap();
    cluster.shutdown().await;
}

#[test]
fn a_group_is_scaled_up_and_down_and_loses_no_call() {
    on_simulated_ground(scale(3));
}

#[test]
#[ignore = "make test-long"]
fn soak_a_group_is_scaled_up_and_down_fifty_times_and_loses_no_call() {
    on_simulated_ground(scale(50));
}

/// The home was drained to scale down; later the one that runs its actor is restarted in good order.
#[test]
fn an_actor_whose_home_is_gone_for_good_is_run_by_others_when_its_host_leaves() {
    on_either_ground(async {
        let mut cluster = cluster(4).await;
        let home = (cluster.leader().await.unwrap() + 1) % 4;
        let name = counter(&cluster, home, "apples", 7).await;
        cluster.drain(home).await.unwrap();
        let from = (home + 1) % 4;
        assert_eq!(add(&cluster, from, &name, 1).await, 8);
        let line = line(&cluster, from, &name).await;
        let members = cluster.peer(from).status().members;
        let (host, _) = members.iter().find(|(_, m)| Some(m.incarnation) == line.host).unwrap();
        let host = cluster.index(host);
        let from = (0..4).find(|at| ![home, host].contains(at)).unwrap();
        cluster.leave(host).await.unwrap();
        assert_eq!(add(&cluster, from, &name, 1).await, 9);
        cluster.restart(host).await.unwrap();
        assert_eq!(add(&cluster, from, &name, 1).await, 10);
        cluster.shutdown().await;
    });
}

#[test]
fn a_user_gets_at_an_actor_that_waits_for_a_home_that_will_not_be_back() {
    on_either_ground(async {
        let mut cluster = cluster(3).await;
        let home = (cluster.leader().await.unwrap() + 1) % 3;
        let (from, to) = ((home + 1) % 3, (home + 2) % 3);
        let name = counter(&cluster, home, "apples", 7).await;
        let other = counter(&cluster, home, "pears", 5).await;
        cluster.kill(home);
        let down = |s: &standin::Status| s.members[&cluster.node(home)].standing == Standing::Down;
        cluster.peer(from).wait_until(down, PATIENCE).await.unwrap();
        cluster.peer(from).move_to(&name, &cluster.node(to)).await.unwrap();
        assert_eq!(add(&cluster, from, &name, 1).await, 8);
        // The machine is scrapped: what else was at home there belongs to the others.
        let mut events = cluster.peer(from).events();
        cluster.peer(from).forget(&cluster.node(home)).await.unwrap();
        event(&mut events, |e| matches!(e, Event::PeerForgotten { .. })).await;
        assert_eq!(add(&cluster, from, &other, 1).await, 6);
        assert!(!cluster.peer(from).status().members.contains_key(&cluster.node(home)));
        only_the_living_vote(&cluster, from).await;
        // Who comes under that name is new, with its old disk too.
        cluster.restart(home).await.unwrap();
        works(&cluster, home, "plums").await;
        assert_eq!(add(&cluster, home, &name, 1).await, 9);
        cluster.shutdown().await;
    });
}

#[test]
fn nobody_is_forgotten_who_is_needed() {
    on_either_ground(async {
        let cluster = cluster(3).await;
        let refused = async |node: &NodeId| {
            let e = cluster.peer(0).forget(node).await.unwrap_err();
            assert_eq!(e.outcome, Outcome::NotExecuted);
            let Reason::Unavailable(why) = e.reason else { panic!("{e}") };
            why
        };
        let up = refused(&cluster.node(1)).await;
        assert!(up.contains("it is up; let it leave first"), "{up}");
        let unknown = refused(&NodeId::new("nobody").unwrap()).await;
        assert!(unknown.contains("no such member"), "{unknown}");
        let name: ActorRef<Counter> = ActorRef::new("apples").unwrap();
        assert!(cluster.peer(0).ask(&name, Add(1)).await.is_err());
    });
}

#[test]
fn who_leaves_a_moment_after_a_death_keeps_its_vote_until_the_dead_one_is_missed() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        let stays = cluster.leader().await.unwrap();
        let dies = other_than(&cluster, &[stays]);
        let leaves = other_than(&cluster, &[stays, dies]);
        let name = counter(&cluster, stays, "apples", 3).await;
        only_the_living_vote(&cluster, stays).await;
        // The leader takes it for alive for another second.
        cluster.kill(dies);
        leave_at_once(&mut cluster, &[leaves]).await;
        cluster.replace(dies).await.unwrap();
        assert_eq!(add(&cluster, stays, &name, 1).await, 4);
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn who_takes_long_to_leave_is_given_no_actors_meanwhile() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        let (busy, slow) = (counter(&cluster, 1, "busy", 0).await, cluster.peer(1).clone());
        for key in 0..8 {
            counter(&cluster, 2, &key.to_string(), 0).await;
        }
        slow.tell(&busy, AddSlowly(1, 600_000)).await.unwrap();
        assert!(slow.ask_within(&busy, Add(0), Duration::from_secs(1)).await.is_err());
        assert!(timeout(Duration::from_secs(2), slow.leave(PATIENCE)).await.is_err());
        // One that came at its last moment could not be saved any more.
        cluster.drain(2).await.unwrap();
        let stays = cluster.peer(0).status().incarnation;
        assert_eq!(cluster.peer(0).actors().iter().filter(|actor| actor.host == stays).count(), 8);
        cluster.nothing_was_violated().unwrap();
    });
}
