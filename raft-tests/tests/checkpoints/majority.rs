//! `Copies::Majority`, and the defaults that a peer applies to its kinds.

use futures_util::future::join_all;
use standin::actor::{ActorRef, Copies, FailoverPolicy, Kind};
use standin::limits::DOWN_LONG;
use standin::testing::{Cluster, Prng, World};
use standin::{Builder, Placement, Standing, Status};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::stable::{all_holders, voters};
use crate::support::*;

const PROMPTLY: FailoverPolicy = FailoverPolicy::StandIn { after: Duration::ZERO };

fn majority(peer: Builder) -> Builder {
    counters(peer).default_failover(PROMPTLY)
}

/// One counter on each of the first `n` peers, each at 1.
async fn one_counter_each(cluster: &Cluster, n: usize) -> Vec<ActorRef<Counter>> {
    let create = async |at: usize| counter(cluster, at, &format!("c{at}"), 1).await;
    let counters = join_all((0..n).map(create)).await;
    for name in &counters {
        line(cluster, 0, name).await;
    }
    counters
}

/// The smallest number of voters that hold an actor's checkpoint.
fn fewest_voting_holders(cluster: &Cluster) -> usize {
    let voters = voters(cluster, 0);
    let voting = |holders: Vec<usize>| holders.iter().filter(|at| voters.contains(at)).count();
    all_holders(cluster, 0).into_iter().map(voting).min().unwrap()
}

/// Replaces five of eleven machines with empty ones right after a durable write to every actor. The victims include as
/// many holders of one actor as possible. Returns the number of actors that did not keep the write.
async fn actors_lost_with_five_of_eleven(setup: fn(Builder) -> Builder, round: usize) -> usize {
    let mut cluster = start(11, setup).await;
    let counters = one_counter_each(&cluster, 11).await;
    join_all(counters.iter().map(|name| add(&cluster, 0, name, 1))).await;
    let mut order = all_holders(&cluster, 0).swap_remove(round % 11);
    order.rotate_left(round % 3);
    order.extend(Vec::from_iter((0..11).filter(|at| !order.contains(at))));
    let (victims, survivor) = (&order[..5], order[5]);
    victims.iter().for_each(|at| cluster.kill(*at));
    for at in victims {
        cluster.replace(*at).await.unwrap();
    }
    cluster.everything_lives_again().await.unwrap();
    let ask = |name| cluster.peer(survivor).ask(name, Add(0));
    join_all(counters.iter().map(ask)).await.into_iter().filter(|sum| *sum != Ok(2)).count()
}

#[test]
fn all_462_losses_of_five_of_eleven_leave_a_copy_of_every_actor() {
    on_either_ground(async {
        let mut cluster = cluster(11).await;
        one_counter_each(&cluster, 11).await;
        cluster.checkpoints_are_on_their_holders().unwrap();
        let holders = all_holders(&cluster, 0);
        let losses = Vec::from_iter((0_u32..1 << 11).filter(|lost| lost.count_ones() == 5));
        assert_eq!((losses.len(), holders.len()), (462, 11));
        for lost in losses {
            let survives = |disks: &Vec<usize>| disks.iter().any(|at| lost & (1 << at) == 0);
            assert!(holders.iter().all(survives), "{lost:011b} destroys one of {holders:?}");
        }
        cluster.shutdown().await;
    });
}

#[test]
fn losing_five_of_eleven_machines_loses_no_actor() {
    on_simulated_ground(async {
        for round in 0..repeated(2, 22) as usize {
            assert_eq!(actors_lost_with_five_of_eleven(majority, round).await, 0, "round {round}");
        }
        let three_disks = |peer| counters(peer).default_copies(Copies::Count(2));
        assert!(actors_lost_with_five_of_eleven(three_disks, 0).await > 0, "three copies are not enough");
    });
}

#[test]
fn an_idle_actor_gets_the_copies_that_its_restarted_host_asks_for() {
    on_simulated_ground(async {
        static IS_UPGRADED: AtomicBool = AtomicBool::new(false);
        let copies = || if IS_UPGRADED.load(Ordering::Relaxed) { Copies::Majority } else { Copies::Count(2) };
        let mut cluster = start(9, move |peer| counters(peer).default_copies(copies())).await;
        one_counter_each(&cluster, 2).await;
        assert_eq!(fewest_voting_holders(&cluster), 3);
        IS_UPGRADED.store(true, Ordering::Relaxed);
        for at in 0..2 {
            cluster.kill(at);
            cluster.restart(at).await.unwrap();
        }
        cluster.everything_lives_again().await.unwrap();
        until("both actors have majority copies", || fewest_voting_holders(&cluster) >= 5).await;
        cluster.shutdown().await;
    });
}

#[test]
fn a_checkpoint_is_on_half_of_the_voters_while_others_are_down() {
    on_simulated_ground(async {
        let mut cluster = start(7, majority).await;
        let counters = one_counter_each(&cluster, 4).await;
        assert!(all_holders(&cluster, 0).iter().all(|holders| holders.len() == 4));
        assert_eq!(cluster.peer(0).report().spare_machines, Some(3));
        // The hosts do not know yet that these are dead.
        (4..7).for_each(|at| cluster.kill(at));
        for (at, name) in counters.iter().enumerate() {
            add(&cluster, at, name, 1).await;
            let mut others = holders(&cluster, at, name).await;
            others.push(at);
            others.sort_unstable();
            assert_eq!(others, [0, 1, 2, 3]);
        }
    });
}

#[test]
fn idle_actors_get_more_copies_when_the_cluster_grows_and_keep_enough_when_it_shrinks() {
    on_simulated_ground(async {
        let mut cluster = start(3, majority).await;
        one_counter_each(&cluster, 3).await;
        assert_eq!(fewest_voting_holders(&cluster), 3, "there are never fewer copies than by default");
        for _ in 3..9 {
            cluster.add().await.unwrap();
        }
        cluster.everything_lives_again().await.unwrap();
        assert_eq!((voters(&cluster, 0).len(), fewest_voting_holders(&cluster)), (9, 5));
        for at in [1, 2] {
            cluster.drain(at).await.unwrap();
        }
        cluster.everything_lives_again().await.unwrap();
        assert!(fewest_voting_holders(&cluster) >= 4);
        assert_eq!(cluster.peer(0).report().spare_machines, Some(3));
    });
}

/// Until they are dismissed, voters that have left can restart the cluster without the member that stayed.
#[test]
fn new_voters_wait_for_copies_that_take_minutes_but_not_for_actors_that_keep_moving() {
    on_simulated_ground(async {
        let (world, mut random) = (World::new(1), Prng::new(1));
        let mut cluster = Cluster::simulated(world.clone(), 3, counters).await.unwrap();
        for n in 0..10 {
            let journal = cluster.peer(0).create(n.to_string(), Journal::default(), Placement::Here).await;
            let text = (0..300_000).map(|_| char::from(b' ' + random.below(95) as u8)).collect();
            cluster.peer(0).ask_durable(&journal.unwrap(), Note(text, n), PATIENCE).await.unwrap();
        }
        let (peer, nodes) = (cluster.peer(0).clone(), [cluster.node(1), cluster.node(2)]);
        let nomad = counter(&cluster, 0, "nomad", 0).await;
        tokio::spawn(async move {
            for node in nodes.iter().cycle() {
                drop(peer.move_to(&nomad, node).await);
                sleep(Duration::from_millis(50)).await;
            }
        });
        for (from, to) in (0..3).flat_map(|from| (3..7).map(move |to| (from, to))) {
            world.network().set_rate(World::host(from), World::host(to), Some(30_000));
        }
        for _ in 3..7 {
            cluster.add_unjoined().await.unwrap();
        }
        let begun = Instant::now();
        let all_vote = |status: &Status| status.members.values().filter(|m| m.votes).count() == 7;
        cluster.peer(0).wait_until(all_vote, PATIENCE * 20).await.unwrap();
        assert!(begun.elapsed() > DOWN_LONG, "the test must outlast that limit: {:?}", begun.elapsed());
        assert_eq!(fewest_voting_holders(&cluster), 4);
    });
}

#[test]
fn a_checkpoint_reaches_a_majority_that_has_left_but_still_votes() {
    on_simulated_ground(async {
        for (size, copies) in [(3, Copies::Majority), (3, Copies::Count(2)), (5, Copies::Majority)] {
            let mut cluster = start(size, move |peer| majority(peer).default_copies(copies)).await;
            let host = cluster.leader().await.unwrap();
            let name = counter(&cluster, host, "c", 1).await;
            let others = Vec::from_iter((0..size).filter(|at| *at != host));
            for at in &others {
                let peer = cluster.peer(*at).clone();
                tokio::spawn(async move { peer.leave(PATIENCE).await });
            }
            let has_left = |at: &usize| {
                cluster.peer(host).status().members[&cluster.node(*at)].standing == Standing::Left
            };
            until("the others have left", || others.iter().all(has_left)).await;
            assert_eq!(add(&cluster, host, &name, 1).await, 2);
            assert_eq!(voters(&cluster, host).len(), size);
            (0..size).for_each(|at| cluster.kill(at));
            let restarted = &others[size / 2 - 1..];
            for at in restarted {
                cluster.restart_unjoined(*at).await.unwrap();
            }
            assert_eq!(sum(&cluster, restarted[0], &name).await, 2, "{size} peers, copies: {copies}");
        }
    });
}

#[test]
fn copies_on_members_without_a_vote_do_not_count() {
    on_simulated_ground(async {
        let cluster = start(9, |peer| majority(peer).max_voters(5)).await;
        one_counter_each(&cluster, 9).await;
        assert_eq!((voters(&cluster, 0).len(), fewest_voting_holders(&cluster)), (5, 3));
    });
}

#[test]
fn other_voters_replace_full_disks_and_a_shortage_is_reported_and_repaired() {
    on_simulated_ground(async {
        let world = World::new(3);
        let cluster = Cluster::simulated(world.clone(), 7, majority).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let set_full = |at: usize, is_full| world.disk(cluster.dir(at)).set_short_of_room(is_full);
        let name = one_counter_each(&cluster, 1).await.remove(0);
        let mut expected = vec![3, 4, 5, 6];
        for (full, short) in [(0..3, 0), (3..4, 1)] {
            full.clone().for_each(|at| set_full(at, true));
            expected.retain(|at| !full.contains(at));
            sleep(PAST_LEASES).await;
            add(&cluster, 0, &name, 1).await;
            assert_eq!(holders(&cluster, 0, &name).await, expected);
            assert_eq!(cluster.peer(0).status().short_of_copies, short);
        }
        set_full(3, false);
        until("the missing copy is made", || fewest_voting_holders(&cluster) == 4).await;
    });
}

#[test]
fn a_peers_defaults_apply_only_to_kinds_that_have_not_chosen() {
    on_simulated_ground(async {
        let mut cluster = start(5, |peer| {
            let journal = Kind::of::<Journal>().copies(Copies::Count(2)).failover(FailoverPolicy::Wait);
            let peer = peer.default_copies(Copies::Count(4)).default_failover(PROMPTLY);
            peer.kind(Kind::of::<Counter>().handles::<Add>()).kind(Kind::of::<Fragile>()).kind(journal)
        })
        .await;
        let (peer, home) = (cluster.peer(0).clone(), Placement::On(cluster.node(4)));
        let counter = counter(&cluster, 4, "c", 1).await;
        let fragile = peer.create("f", Fragile { n: 0 }, home.clone()).await.unwrap();
        let journal = peer.create("j", Journal::default(), home).await.unwrap();
        assert_eq!(holders(&cluster, 0, &counter).await.len(), 4);
        assert_eq!(holders(&cluster, 0, &fragile).await.len(), 1);
        assert_eq!(holders(&cluster, 0, &journal).await.len(), 2);
        let cost = peer.what_if(&[cluster.node(4)]);
        assert_eq!((cost.moving, cost.waiting), (2, 1));
        cluster.kill(4);
        assert_eq!(sum(&cluster, 0, &counter).await, 1);
    });
}

/// The stored format reserves this number.
#[test]
fn a_count_of_254_still_means_all_peers() {
    on_simulated_ground(async {
        let cluster = start(5, |peer| counters(peer).default_copies(Copies::Count(254))).await;
        one_counter_each(&cluster, 1).await;
        assert_eq!(fewest_voting_holders(&cluster), 5);
    });
}

#[test]
fn copies_are_parsed_from_a_number_or_a_word() {
    for (text, copies) in
        [("0", Copies::Count(0)), ("255", Copies::Count(255)), ("majority", Copies::Majority)]
    {
        assert_eq!((text.parse(), copies.to_string().as_str()), (Ok(copies), text));
    }
    for text in ["", "256", "-1", "all", "2 "] {
        assert!(text.parse::<Copies>().unwrap_err().to_string().contains("`majority` or a number"));
    }
}
