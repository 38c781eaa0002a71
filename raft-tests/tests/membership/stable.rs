//! Stable machines hold the votes and a copy of every checkpoint.

use futures_util::future::join_all;
use standin::Builder;
use standin::actor::FailoverPolicy;
use standin::testing::Cluster;
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;

use crate::support::log::Log;
use crate::support::stable::{all_holders, stable_starts, voters};
use crate::support::*;

/// Longer than a voter may be down before it loses its vote.
const PAST_DOWN_LONG: Duration = Duration::from_secs(70);

/// The first machine bootstraps the cluster, and so leads it at first.
async fn cluster_with(machines: usize, stable: Range<usize>) -> Cluster {
    let mark = stable_starts(stable);
    let failover = FailoverPolicy::StandIn { after: Duration::ZERO };
    start(machines, move |peer: Builder| mark(counters(peer).default_failover(failover))).await
}

/// Writes to an actor on every running machine, kills all that are not `kept`, and checks the writes.
async fn all_others_vanish(cluster: &mut Cluster, kept: &[usize]) {
    let running: Vec<usize> = cluster.peers().map(|peer| cluster.index(peer.node_id())).collect();
    let write = async |at: &usize| {
        let name = counter(cluster, *at, &format!("c{at}"), 1).await;
        (add(cluster, kept[0], &name, 1).await, name)
    };
    let written = join_all(running.iter().map(write)).await;
    let others: Vec<usize> = running.into_iter().filter(|at| !kept.contains(at)).collect();
    others.iter().for_each(|at| cluster.kill(*at));
    for (expected, name) in &written {
        assert_eq!(sum(cluster, kept[0], name).await, *expected, "{name}");
    }
}

#[test]
fn eight_spot_machines_vanish_together_and_three_stable_ones_continue() {
    on_simulated_ground(async {
        for stable in [0..3, 8..11] {
            let mut cluster = cluster_with(11, stable.clone()).await;
            let kept = Vec::from_iter(stable);
            assert_eq!(voters(&cluster, kept[0]), kept);
            assert!(kept.contains(&cluster.leader().await.unwrap()));
            all_others_vanish(&mut cluster, &kept).await;
            cluster.check_invariants().await.unwrap();
        }
    });
}

#[test]
fn a_stable_machine_that_joins_gets_a_copy_of_every_existing_actor_and_reports_say_so() {
    on_simulated_ground(async {
        let mut cluster = cluster_with(5, 5..8).await;
        for at in 0..5 {
            counter(&cluster, at, &format!("old{at}"), 1).await;
        }
        for _ in 5..8 {
            cluster.add().await.unwrap();
        }
        cluster.everything_lives_again().await.unwrap();
        assert!(all_holders(&cluster, 5).iter().all(|holders| holders.iter().any(|at| *at >= 5)));
        let cost = |machines: Range<usize>| {
            cluster.peer(7).what_if(&Vec::from_iter(machines.map(|at| cluster.node(at))))
        };
        assert!(!cost(0..5).is_forbidding() && cost(5..7).majority);
        assert_eq!(cluster.peer(7).report().spare_machines, Some(1));
    });
}

#[test]
fn two_stable_machines_and_a_tie_breaker_survive_any_one_loss_or_that_of_all_others() {
    on_simulated_ground(async {
        let mut cluster = cluster_with(5, 3..5).await;
        let [tie_breaker, 3, 4] = voters(&cluster, 3)[..] else { panic!("{:?}", voters(&cluster, 3)) };
        assert_eq!(cluster.peer(3).report().spare_machines, Some(1));
        cluster.kill(tie_breaker);
        let is_replaced = || matches!(voters(&cluster, 3)[..], [other, 3, 4] if other != tie_breaker);
        until("another machine breaks ties", is_replaced).await;
        all_others_vanish(&mut cluster, &[3, 4]).await;
    });
}

#[test]
fn a_dead_stable_machine_loses_its_vote_and_copies_and_its_replacement_votes_again() {
    on_simulated_ground(async {
        // The seventh process is the replacement.
        let mut cluster = cluster_with(6, 3..7).await;
        for at in 0..3 {
            counter(&cluster, at, &format!("old{at}"), 1).await;
        }
        lose(&mut cluster, 5, 3).await;
        assert_eq!(voters(&cluster, 3), [3, 4, 5], "a short absence changes nothing");
        assert_eq!(cluster.peer(3).report().spare_machines, Some(0));
        sleep(PAST_DOWN_LONG).await;
        assert!(matches!(voters(&cluster, 3)[..], [0..3, 3, 4]), "{:?}", voters(&cluster, 3));
        assert!(all_holders(&cluster, 3).iter().all(|holders| holders.contains(&3) || holders.contains(&4)));
        cluster.replace(5).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        assert_eq!(voters(&cluster, 3), [3, 4, 5]);
        all_others_vanish(&mut cluster, &[3, 4, 5]).await;
    });
}

#[test]
fn a_single_stable_voter_is_reported_and_all_vote_again_when_it_leaves() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("standin=warn");
        let warnings = || log.take().iter().filter(|line| line.contains("has the only vote")).count();
        let mut cluster = cluster_with(5, 3..5).await;
        let name = counter(&cluster, 0, "c", 1).await;
        sleep(PAST_DOWN_LONG).await;
        assert_eq!(warnings(), 0);
        cluster.drain(4).await.unwrap();
        sleep(PAST_DOWN_LONG * 2).await;
        assert_eq!((voters(&cluster, 0), warnings()), (vec![3], 1));
        assert_eq!(cluster.peer(0).report().spare_machines, Some(0));
        cluster.drain(3).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        assert_eq!((voters(&cluster, 0), sum(&cluster, 1, &name).await), (vec![0, 1, 2], 1));
    });
}

#[test]
fn a_checkpoint_is_not_acknowledged_before_a_stable_machine_has_it() {
    on_simulated_ground(async {
        let cluster = cluster_with(5, 2..5).await;
        let name = counter(&cluster, 0, "c", 1).await;
        // The host has a direct link only to the other spot machine, and to one stable machine at a time.
        for reachable in 2..5 {
            cluster.heal_all();
            (2..5).filter(|at| *at != reachable).for_each(|at| cluster.cut(0, at));
            add(&cluster, 0, &name, 1).await;
            assert!(holders(&cluster, 0, &name).await.iter().any(|at| *at >= 2));
        }
    });
}

#[test]
fn stable_machines_beyond_the_limit_of_voters_stand_by() {
    on_simulated_ground(async {
        let mark = stable_starts(2..6);
        let mut cluster = start(6, move |peer| mark(counters(peer).max_voters(3))).await;
        assert_eq!(voters(&cluster, 0), [2, 3, 4]);
        cluster.kill(4);
        sleep(PAST_DOWN_LONG).await;
        assert_eq!(voters(&cluster, 0), [2, 3, 5]);
    });
}

#[test]
fn the_stable_machines_alone_restart_a_cluster_that_was_stopped() {
    on_simulated_ground(async {
        // The last three processes are the restarted ones.
        let mut cluster = cluster_with(7, 4..10).await;
        let name = counter(&cluster, 0, "c", 1).await;
        cluster.peer(0).ask(&name, Add(1)).await.unwrap();
        let leave = async |at: usize| {
            // The final checkpoint is written after the stable machines have left.
            sleep(Duration::from_millis(if at < 4 { 200 } else { 0 })).await;
            cluster.peer(at).leave(PATIENCE).await.unwrap();
        };
        join_all((0..7).map(leave)).await;
        (0..7).for_each(|at| cluster.kill(at));
        for at in 4..7 {
            cluster.restart_at_same_address_unjoined(at).await.unwrap();
        }
        cluster.peer(4).joined(PATIENCE).await.unwrap();
        assert_eq!(sum(&cluster, 4, &name).await, 2);
    });
}
