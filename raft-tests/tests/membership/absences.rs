//! A restart or a reboot is an absence: it costs no vote, and the cluster says so when an absence puts work at risk.

use futures_util::future::join_all;
use standin::actor::{ActorRef, Copies};
use standin::report::BlockerKind;
use standin::testing::{Cluster, IdenticalMachines, World};
use standin::{Builder, Event, Placement, Reason, job};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

use crate::support::stable::voters;
use crate::support::*;

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn job_peer(peer: Builder) -> Builder {
    job::kinds(counters(peer))
}

#[test]
fn a_disk_may_be_lost_while_another_peer_restarts_gracefully() {
    on_either_ground(async {
        for (restarts, lost, stays, drains) in [(0, 1, 2, false), (1, 2, 0, false), (0, 2, 1, true)] {
            let mut cluster = cluster(3).await;
            let name = counter(&cluster, lost, "c", 7).await;
            if drains { cluster.drain(restarts).await } else { cluster.leave(restarts).await }.unwrap();
            assert_eq!(voters(&cluster, stays), [0, 1, 2]);
            cluster.kill(lost);
            cluster.restart_unjoined(restarts).await.unwrap();
            cluster.replace(lost).await.unwrap();
            assert_eq!(sum(&cluster, stays, &name).await, 7);
            cluster.shutdown().await;
        }
    });
}

#[test]
fn a_vote_is_given_up_if_the_majority_needs_it_or_if_a_drain_makes_the_others_more_tolerant() {
    on_simulated_ground(async {
        let mut cluster = cluster(6).await;
        cluster.drain(5).await.unwrap();
        assert_eq!(voters(&cluster, 0), [0, 1, 2, 3, 4]);
        cluster.leave(4).await.unwrap();
        cluster.leave(3).await.unwrap();
        assert_eq!(voters(&cluster, 0), [0, 1, 2, 3, 4]);
        cluster.leave(2).await.unwrap();
        assert_eq!(voters(&cluster, 0), [0, 1]);
        counter(&cluster, 0, "c", 7).await;
    });
}

#[test]
fn a_peer_that_left_long_ago_does_not_cost_the_votes_of_peers_that_stop_together() {
    on_simulated_ground(async {
        for _ in 0..5 {
            let mut cluster = cluster(5).await;
            cluster.drain(4).await.unwrap();
            sleep(seconds(20)).await;
            let stop = async |at: usize| {
                sleep(Duration::from_millis(80 * at as u64)).await;
                cluster.peer(at).leave(PATIENCE).await.unwrap();
            };
            join_all((0..4).map(stop)).await;
            (0..4).for_each(|at| cluster.kill(at));
            cluster.set_contacts(0..4);
            for at in 0..3 {
                cluster.restart_at_same_address_unjoined(at).await.unwrap();
            }
            cluster.peer(0).joined(PATIENCE).await.unwrap();
        }
    });
}

#[test]
fn a_drain_does_not_strand_a_guest_whose_home_is_down() {
    on_simulated_ground(async {
        let mut cluster = cluster(5).await;
        let name = counter(&cluster, 4, "c", 7).await;
        cluster.peer(0).move_to(&name, &cluster.node(3)).await.unwrap();
        cluster.peer(0).tell(&name, AddSlowly(1, 900_000)).await.unwrap();
        lose(&mut cluster, 4, 0).await;
        cluster.drain(3).await.unwrap();
        assert_eq!(sum(&cluster, 0, &name).await, 7);
    });
}

#[test]
fn an_even_number_of_voters_does_not_wait_for_one_absent_member() {
    on_simulated_ground(async {
        let mut cluster = cluster(6).await;
        cluster.kill(5);
        sleep(seconds(8)).await;
        assert_eq!(voters(&cluster, 0), [0, 1, 2, 3, 4]);
    });
}

#[test]
fn peers_that_are_suspended_in_turn_restart_without_the_last_disks() {
    on_simulated_ground(async {
        let mut cluster = cluster(5).await;
        let name = counter(&cluster, 0, "c", 1).await;
        cluster.peer(0).ask(&name, Add(1)).await.unwrap();
        for at in 0..5 {
            cluster.suspend(at).await.unwrap();
            sleep(seconds(20)).await;
        }
        for at in 0..3 {
            cluster.restart_at_same_address_unjoined(at).await.unwrap();
        }
        assert_eq!(sum(&cluster, 0, &name).await, 2);
    });
}

#[test]
fn peers_and_jobs_keep_the_votes_of_rebooting_machines_for_the_same_time() {
    on_simulated_ground(async {
        for setup in [counters as fn(Builder) -> Builder, job_peer] {
            for (peers, timeout) in [(5, 60), (7, 300)] {
                let mut cluster = start(peers, setup).await;
                cluster.kill(1);
                cluster.kill(2);
                sleep(seconds(timeout - 2)).await;
                assert_eq!(voters(&cluster, 0).len(), peers);
                sleep(seconds(10)).await;
                assert_eq!(voters(&cluster, 0).len(), peers - 2);
            }
        }
    });
}

#[test]
fn dropped_voters_name_the_voters_that_are_missing() {
    on_simulated_ground(async {
        let mut cluster = cluster(5).await;
        [0, 1].into_iter().for_each(|at| cluster.kill(at));
        sleep(seconds(70)).await;
        [2, 3].into_iter().for_each(|at| cluster.kill(at));
        for at in [0, 1] {
            cluster.restart_at_same_address_unjoined(at).await.unwrap();
        }
        sleep(seconds(60)).await;
        let blocker = cluster.peer(0).report().blockers.remove(0);
        assert_eq!(blocker.kind, BlockerKind::Majority, "{blocker}");
        assert!(blocker.awaited.contains("bring back 1 of peer-3, peer-4"), "{blocker}");
    });
}

/// Peer 0 is the only voter, and peer 2 is down.
async fn sole_survivor(copies: Option<Copies>) -> (Cluster, ActorRef<Counter>) {
    let mut cluster =
        start(3, move |peer| copies.into_iter().fold(counters(peer), Builder::default_copies)).await;
    let name = counter(&cluster, 0, "c", 0).await;
    lose(&mut cluster, 2, 0).await;
    cluster.drain(1).await.unwrap();
    assert_eq!(voters(&cluster, 0), [0]);
    let saved = cluster.peer(0).ask_durable(&name, Add(5), seconds(20)).await;
    assert_eq!(saved.is_ok(), copies.is_none(), "{saved:?}");
    (cluster, name)
}

#[test]
fn a_sole_voter_saves_on_its_own_disk() {
    on_simulated_ground(async {
        let (mut cluster, name) = sole_survivor(None).await;
        assert_eq!(cluster.peer(0).report().blockers, []);
        cluster.set_contacts(0..3);
        cluster.kill(0);
        cluster.restart(0).await.unwrap();
        assert_eq!(sum(&cluster, 0, &name).await, 5);
    });
}

#[test]
fn checkpoints_that_wait_for_a_second_disk_are_a_blocker_until_one_arrives() {
    on_simulated_ground(async {
        let (mut cluster, name) = sole_survivor(Some(Copies::Count(2))).await;
        let blocker = cluster.peer(0).report().blockers.remove(0);
        assert_eq!(blocker.kind, BlockerKind::Checkpoint);
        assert!(blocker.awaited.contains(&name.to_string()), "{blocker}");
        assert!(blocker.awaited.contains("no other member is up"), "{blocker}");
        cluster.add().await.unwrap();
        until("the blocker ends", || cluster.peer(0).report().blockers.is_empty()).await;
    });
}

#[test]
fn a_drain_waits_for_a_busy_actor_and_never_strands_it() {
    on_simulated_ground(async {
        // A handler that outlasts the deadline is interrupted, and the actor resumes from its checkpoint.
        for (handler_ms, expected) in [(20_000, 8), (90_000, 7)] {
            let mut cluster = cluster(3).await;
            let name = counter(&cluster, 2, "c", 7).await;
            cluster.peer(0).tell(&name, AddSlowly(1, handler_ms)).await.unwrap();
            cluster.drain(2).await.unwrap();
            assert_eq!(sum(&cluster, 0, &name).await, expected);
            cluster.restart(2).await.unwrap();
            cluster.check_invariants().await.unwrap();
        }
    });
}

#[test]
fn a_drain_that_strands_an_actor_at_an_old_level_fails() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| counters(peer).newest_level(7)).await;
        let name = counter(&cluster, 2, "c", 7).await;
        cluster.peer(0).tell(&name, AddSlowly(1, 90_000)).await.unwrap();
        assert_eq!(
            cluster.drain(2).await,
            Err(standin::WaitError::Stranded { actors: vec![name.id().clone()] })
        );
        let refusal = cluster.peer(0).revive(&name).await.unwrap_err();
        assert!(
            matches!(&refusal.reason, Reason::Unavailable(why) if why.contains("peer-3 to return")),
            "{refusal}"
        );
    });
}

#[test]
fn a_peer_that_catches_up_by_snapshot_reports_what_it_has_missed() {
    on_simulated_ground(async {
        let setup = |peer| counters(peer).default_copies(Copies::Count(0)).snapshots(100, 10);
        let mut cluster = start(7, setup).await;
        let (busy, doomed) = (counter(&cluster, 0, "busy", 0).await, counter(&cluster, 5, "doomed", 0).await);
        let mut events = cluster.peer(6).events();
        cluster.isolate(6);
        [4, 5].into_iter().for_each(|at| cluster.kill(at));
        cluster.replace(5).await.unwrap();
        cluster.isolate(6);
        for _ in 0..600 {
            add(&cluster, 0, &busy, 1).await;
        }
        // Until its connections time out, they would deliver the entries that they have buffered.
        sleep(seconds(10)).await;
        cluster.heal_all();
        event(&mut events, |e| matches!(e, Event::PeerDown { node, .. } if *node == cluster.node(4))).await;
        event(&mut events, |e| matches!(e, Event::PeerReplaced { fresh_disk: true, .. })).await;
        event(&mut events, |e| matches!(e, Event::ActorLost { actor } if actor == doomed.id())).await;
    });
}

#[test]
fn a_second_cluster_does_not_lock_out_the_first() {
    on_simulated_ground(async {
        // Stands for a DNS name of the running machines.
        let listed = Arc::new(Mutex::new(0..5));
        let dns = listed.clone();
        let setup = move |peer| {
            let dns = dns.clone();
            let resolve =
                move |_: &str| Ok(dns.lock().unwrap().clone().map(IdenticalMachines::addr).collect());
            job_peer(peer).bootstrap_expect(5).contact_names(["workers:7400"]).resolver(resolve)
        };
        let mut machines = IdenticalMachines::new(World::new(6), setup).unwrap();
        let start = async |machines: &mut IdenticalMachines, dns, started: std::ops::Range<usize>, wait| {
            *listed.lock().unwrap() = dns;
            for machine in started {
                machines.start(machine, None).await.unwrap();
            }
            sleep(seconds(wait)).await;
        };
        start(&mut machines, 0..5, 0..5, 15).await;
        let name = machines.peer(0).unwrap().create("c", Counter { n: 7 }, Placement::Here).await.unwrap();
        (0..5).for_each(|machine| machines.kill(machine));
        start(&mut machines, 5..8, 5..8, 70).await;
        assert_eq!(machines.clusters(), 2);
        start(&mut machines, 0..8, 0..1, 30).await;
        assert_eq!(machines.error(0), None);
        start(&mut machines, 0..8, 1..5, 20).await;
        assert_eq!(machines.peer(0).unwrap().ask(&name, Add(0)).await, Ok(7));
    });
}

#[test]
fn a_peer_whose_contacts_belong_to_another_cluster_says_so() {
    on_simulated_ground(async {
        let world = World::new(1);
        let mut cluster = Cluster::simulated(world, 3, counters).await.unwrap();
        let old_disk = cluster.dir(2).to_owned();
        (0..3).for_each(|at| cluster.kill(at));
        for at in 0..2 {
            cluster.replace_at_same_address_unjoined(at).await.unwrap();
        }
        cluster.replace_at_same_address(2).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        cluster.kill(2);
        cluster.set_dir(2, old_disk);
        cluster.restart_unjoined(2).await.unwrap();
        let is_explained =
            |blocker: &standin::report::Blocker| blocker.awaited.contains("belongs to another cluster");
        until("a blocker names the contact", || cluster.peer(2).report().blockers.iter().any(is_explained))
            .await;
    });
}

#[test]
fn the_first_peer_of_a_new_simulated_cluster_can_be_replaced() {
    on_simulated_ground(async {
        let mut cluster = Cluster::simulated(World::new(1), 3, counters).await.unwrap();
        cluster.kill(0);
        cluster.replace(0).await.unwrap();
    });
}
