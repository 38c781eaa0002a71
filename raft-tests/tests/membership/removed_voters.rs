//! A peer outside the Raft configuration is sent no log, and so no news: it has to find its way back by itself.

use standin::testing::{Cluster, World};
use std::time::Duration;
use tokio::time::sleep;

use crate::departures::{LONG, leave_at_once, only_the_living_vote, voters, works};
use crate::support::*;

#[test]
fn a_leader_that_is_voted_out_while_it_admits_itself_asks_the_next_one() {
    on_simulated_ground(async {
        let mut cluster = cluster(3).await;
        only_the_living_vote(&cluster, 0).await;
        // It is back with the longest log while nobody leads, so it is elected before it is let in.
        assert_eq!(cluster.leader().await.unwrap(), 0);
        (0..3).for_each(|at| cluster.isolate(at));
        cluster.write_nothing(0);
        until("its lease has ended", || !cluster.peer(0).status().holds_lease).await;
        cluster.kill(0);
        cluster.restart_at_same_address_unjoined(0).await.unwrap();
        cluster.heal(0, 1);
        until("it leads", || standin::testing::leads(cluster.peer(0))).await;
        cluster.heal_all();
        until("it admits itself", || cluster.decides(0)).await;
        cluster.isolate(0);

        // Its vote goes with this one's, and it is sent no log that could tell it the outcome.
        leave_at_once(&mut cluster, &[2]).await;
        cluster.heal_all();
        cluster.peer(0).joined(PATIENCE).await.unwrap();
        works(&cluster, 0, "pears").await;
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// A peer is cut off and loses its vote. Nobody sends it the log, so nobody tells it that another one leads by now.
async fn finds_the_next_leader(has_led: bool) {
    let mut cluster = cluster(3).await;
    only_the_living_vote(&cluster, 0).await;
    let leader = cluster.leader().await.unwrap();
    let other = other_than(&cluster, &[leader]);
    let stays = other_than(&cluster, &[leader, other]);
    let (away, leaves) = if has_led { (leader, other) } else { (other, leader) };
    cluster.isolate(away);
    leave_at_once(&mut cluster, &[leaves]).await;
    assert_eq!(voters(&cluster, stays), [cluster.node(stays)].into());
    // Until nothing is under way to it any more.
    sleep(LONG).await;
    cluster.heal_all();
    only_the_living_vote(&cluster, stays).await;
    works(&cluster, away, "pears").await;
    cluster.check_invariants().await.unwrap();
    cluster.shutdown().await;
}

#[test]
fn a_follower_that_was_voted_out_while_it_was_cut_off_finds_the_next_leader() {
    on_simulated_ground(finds_the_next_leader(false));
}

#[test]
fn a_leader_that_was_voted_out_while_it_was_cut_off_finds_the_next_leader() {
    on_simulated_ground(finds_the_next_leader(true));
}

/// It takes an entry to make a peer a learner. Of many that come at once, the last are marked down before their turn.
async fn on_slow_disks(peers: usize) -> Cluster {
    let world = World::new(1).with_sync(Duration::from_millis(120));
    let cluster = Cluster::simulated(world, peers, |peer| counters(peer).max_voters(3)).await.unwrap();
    cluster.everything_lives_again().await.unwrap();
    cluster
}

#[test]
fn many_that_return_at_once_find_the_next_leader_although_they_remember_another() {
    on_simulated_ground(async {
        let mut cluster = on_slow_disks(11).await;
        let leader = cluster.leader().await.unwrap();
        let voters = voters(&cluster, leader);
        let (vote, learn): (Vec<_>, Vec<_>) = (0..11).partition(|at| voters.contains(&cluster.node(*at)));
        leave_at_once(&mut cluster, &learn).await;
        until("they are sent no log", || cluster.configuration(leader).1.is_empty()).await;
        let next = vote.into_iter().find(|at| *at != leader).unwrap();
        cluster.hand_over(leader, next);
        until("another leads", || standin::testing::leads(cluster.peer(next))).await;
        for at in learn {
            cluster.restart_unjoined(at).await.unwrap();
        }
        cluster.everything_lives_again().await.unwrap();
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

#[test]
fn many_that_join_at_once_find_a_leader_that_is_not_among_their_contacts() {
    on_simulated_ground(async {
        let mut cluster = on_slow_disks(3).await;
        let leader = cluster.leader().await.unwrap();
        cluster.set_contacts([other_than(&cluster, &[leader])]);
        for _ in 0..16 {
            cluster.add_unjoined().await.unwrap();
        }
        cluster.everything_lives_again().await.unwrap();
        cluster.check_invariants().await.unwrap();
        cluster.shutdown().await;
    });
}

/// A voter is cut off while all whom it knows are replaced, by one that does not have it as a contact.
async fn is_found_by_strangers(has_led: bool) {
    let mut cluster = cluster(3).await;
    only_the_living_vote(&cluster, 0).await;
    let leader = cluster.leader().await.unwrap();
    let away = if has_led { leader } else { other_than(&cluster, &[leader]) };
    let known: Vec<usize> = (0..3).filter(|at| *at != away).collect();
    cluster.set_contacts(known.clone());
    cluster.isolate(away);
    let new = cluster.add_unjoined().await.unwrap();
    cluster.isolate(away);
    cluster.peer(new).joined(PATIENCE).await.unwrap();
    leave_at_once(&mut cluster, &known).await;
    sleep(LONG).await;
    cluster.heal_all();
    only_the_living_vote(&cluster, new).await;
    works(&cluster, away, "pears").await;
    cluster.check_invariants().await.unwrap();
    cluster.shutdown().await;
}

#[test]
fn a_follower_that_knows_nobody_who_is_left_is_found() {
    on_simulated_ground(is_found_by_strangers(false));
}

#[test]
fn a_former_leader_that_knows_nobody_who_is_left_is_found() {
    on_simulated_ground(is_found_by_strangers(true));
}
