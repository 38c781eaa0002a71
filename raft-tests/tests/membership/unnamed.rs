//! Identical machines: names that the cluster assigns, and a bootstrap that replacements cannot repeat.

use standin::actor::ActorRef;
use standin::id::NodeId;
use standin::identity::Token;
use standin::testing::{IdenticalMachines, World};
use standin::{Builder, Peer, Placement, Standing, Status, Timing};
use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{
    Add, Counter, Fragile, PAST_LEASES, PATIENCE, counters, logs, on_simulated_ground, until,
};

/// Longer than an empty process listens for a cluster.
const PAST_LISTENING: Duration = Duration::from_secs(10);

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Machines whose contacts are the first `contacts` of them.
pub(super) fn machines(
    world: &World,
    contacts: usize,
    bootstrap: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> IdenticalMachines {
    logs();
    let setup =
        move |peer: Builder| bootstrap(counters(peer).contacts((0..contacts).map(IdenticalMachines::addr)));
    IdenticalMachines::new(world.clone(), setup).unwrap()
}

pub(super) async fn joined(machines: &IdenticalMachines, machine: usize) -> Peer {
    until("the machine has a name", || machines.peer(machine).is_some()).await;
    let peer = machines.peer(machine).unwrap();
    peer.joined(PATIENCE).await.unwrap();
    peer
}

/// Waits until a cluster has this many voters that are up.
async fn all_vote(peer: &Peer, count: usize) {
    let voters = |s: &Status| s.members.values().filter(|m| m.votes && m.standing == Standing::Up).count();
    peer.wait_until(|s| !s.joint && voters(s) == count, PATIENCE).await.unwrap();
}

/// Starts a cluster of unnamed machines, and returns their peers.
pub(super) async fn cluster(seed: u64, count: usize) -> (IdenticalMachines, Vec<Peer>) {
    let mut machines = machines(&World::new(seed), count, move |peer| peer.bootstrap_expect(count));
    for machine in 0..count {
        machines.start(machine, None).await.unwrap();
    }
    let mut peers = vec![];
    for machine in 0..count {
        peers.push(joined(&machines, machine).await);
    }
    all_vote(&peers[0], count).await;
    (machines, peers)
}

async fn counter_on(peer: &Peer) -> ActorRef<Counter> {
    let home = Placement::On(peer.node_id().clone());
    peer.create(peer.node_id().as_str(), Counter { n: 7 }, home).await.unwrap()
}

#[test]
fn a_cluster_is_bootstrapped_only_when_all_machines_have_met_and_each_gets_a_name() {
    on_simulated_ground(async {
        let mut machines = machines(&World::new(1), 1, |peer| peer.bootstrap_expect(5));
        for machine in 0..4 {
            machines.start(machine, None).await.unwrap();
        }
        sleep(PAST_LISTENING).await;
        assert_eq!(machines.clusters(), 0);
        machines.start(4, None).await.unwrap();
        let mut names = BTreeSet::new();
        for machine in 0..5 {
            names.insert(joined(&machines, machine).await.node_id().to_string());
        }
        assert_eq!(names, (1..=5).map(|n| format!("node-{n}")).collect());
        machines.check().unwrap();
    });
}

#[test]
fn a_cluster_that_is_destroyed_with_its_only_disk_does_not_conflict_with_the_next_one() {
    on_simulated_ground(async {
        let mut machines = machines(&World::new(1), 1, |peer| peer.bootstrap(true));
        for _ in 0..2 {
            machines.start(0, None).await.unwrap();
            counter_on(&joined(&machines, 0).await).await;
            machines.destroy(0);
        }
        machines.check().unwrap();
    });
}

/// Replaces both contacts of five named machines, and returns the number of clusters that have existed.
async fn clusters_after_replacing_the_contacts(
    bootstrap: fn(Builder) -> Builder,
    are_cut_off: bool,
) -> usize {
    let (world, name) = (World::new(2), |machine| Some(node(&format!("worker-{machine}"))));
    let mut machines = machines(&world, 2, bootstrap);
    for machine in 0..5 {
        machines.start(machine, name(machine)).await.unwrap();
    }
    all_vote(&joined(&machines, 4).await, 5).await;
    for contact in 0..2 {
        machines.destroy(contact);
        for other in (2..5).filter(|_| are_cut_off) {
            world.network().cut(World::host(other), World::host(contact));
        }
    }
    // By then the dead have lost their votes, so Raft does not call their addresses.
    sleep(Duration::from_secs(95)).await;
    for contact in 0..2 {
        machines.start(contact, name(contact)).await.unwrap();
    }
    sleep(PAST_LISTENING).await;
    world.network().heal_all();
    if machines.clusters() == 1 {
        all_vote(&joined(&machines, 0).await, 5).await;
    }
    machines.clusters()
}

#[test]
fn replaced_contacts_do_not_bootstrap_a_second_cluster() {
    on_simulated_ground(async {
        assert_eq!(clusters_after_replacing_the_contacts(|peer| peer.bootstrap(true), true).await, 2);
        assert_eq!(clusters_after_replacing_the_contacts(|peer| peer.bootstrap_expect(5), true).await, 1);
        // With too small a number, they hear the leader while they listen.
        assert_eq!(clusters_after_replacing_the_contacts(|peer| peer.bootstrap_expect(1), false).await, 1);
    });
}

/// The time from the death of a machine until its actor answers from a replacement.
async fn pause(seed: u64, is_named: bool) -> Duration {
    let (mut machines, peers) = cluster(seed, 3).await;
    let victim = peers.iter().position(|peer| !peer.status().leads).unwrap();
    let (actor, name) = (counter_on(&peers[victim]).await, peers[victim].node_id().clone());
    let (caller, begin) = (peers[(victim + 1) % 3].clone(), Instant::now());
    drop(peers);
    machines.destroy(victim);
    machines.start(3, is_named.then(|| name.clone())).await.unwrap();
    assert_eq!(*joined(&machines, 3).await.node_id(), name);
    assert_eq!(caller.ask(&actor, Add(0)).await.unwrap(), 7);
    begin.elapsed()
}

#[test]
fn an_unnamed_replacement_takes_the_dead_members_actors_almost_as_quickly_as_a_named_one() {
    on_simulated_ground(async {
        for seed in 0..3 {
            let (named, unnamed) = (pause(seed, true).await, pause(seed, false).await);
            assert!(unnamed < named + Duration::from_millis(300), "{unnamed:?}, but {named:?} with a name");
        }
    });
}

#[test]
fn a_surplus_machine_gets_a_new_name_and_an_early_replacement_waits_for_the_old_one() {
    on_simulated_ground(async {
        let (mut machines, peers) = cluster(3, 3).await;
        let actor = counter_on(&peers[2]).await;
        machines.start(3, None).await.unwrap();
        assert_eq!(joined(&machines, 3).await.node_id().as_str(), "node-4");
        machines.start(4, None).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        peers[2].leave(PATIENCE).await.unwrap();
        assert_eq!(joined(&machines, 4).await.node_id(), peers[2].node_id());
        assert_eq!(peers[0].ask(&actor, Add(0)).await.unwrap(), 7);
    });
}

#[test]
fn a_replacement_that_has_waited_long_for_a_majority_still_takes_the_dead_members_name() {
    on_simulated_ground(async {
        let (mut machines, peers) = cluster(3, 3).await;
        let actor = counter_on(&peers[2]).await;
        let (caller, name) = (peers[0].clone(), peers[2].node_id().clone());
        drop(peers);
        machines.kill(1);
        machines.destroy(2);
        machines.start(2, None).await.unwrap();
        sleep(Duration::from_secs(185)).await;
        machines.start(1, None).await.unwrap();
        assert_eq!(*joined(&machines, 2).await.node_id(), name);
        assert_eq!(caller.ask(&actor, Add(0)).await.unwrap(), 7);
    });
}

#[test]
fn a_machine_whose_name_was_taken_rejoins_under_another_and_brings_its_copies() {
    on_simulated_ground(async {
        let (mut machines, peers) = cluster(4, 5).await;
        let actor =
            peers[0].create("a", Fragile { n: 7 }, Placement::On(peers[0].node_id().clone())).await.unwrap();
        let holders = peers[0].actors().remove(0).holders;
        let holds = |peer: &Peer| peer.status().raft_id.is_some_and(|disk| holders.contains(&disk));
        let holder = (1..5).find(|machine| holds(&peers[*machine])).unwrap();
        let caller = peers.iter().find(|peer| !holds(peer)).unwrap().clone();
        drop(peers);
        machines.destroy(0);
        machines.kill(holder);
        for replacement in [5, 6] {
            machines.start(replacement, None).await.unwrap();
            joined(&machines, replacement).await;
        }
        caller.wait_until(|s| s.actors_lost == 1, PATIENCE).await.unwrap();
        machines.start(holder, None).await.unwrap();
        assert_eq!(joined(&machines, holder).await.node_id().as_str(), "node-6");
        caller.wait_until(|s| s.actors_lost == 0, PATIENCE).await.unwrap();
        assert_eq!(caller.ask(&actor, Add(0)).await.unwrap(), 7);
        machines.check().unwrap();
    });
}

#[test]
fn machines_keep_their_names_through_a_restart_of_one_or_of_all() {
    on_simulated_ground(async {
        let (mut machines, peers) = cluster(5, 3).await;
        let names: Vec<NodeId> = peers.into_iter().map(|peer| peer.node_id().clone()).collect();
        machines.start(1, None).await.unwrap();
        assert_eq!(*joined(&machines, 1).await.node_id(), names[1]);
        (0..3).for_each(|machine| machines.kill(machine));
        sleep(PAST_LEASES).await;
        for machine in 0..3 {
            machines.start(machine, None).await.unwrap();
        }
        for (machine, name) in names.iter().enumerate() {
            assert_eq!(joined(&machines, machine).await.node_id(), name);
        }
        machines.check().unwrap();
    });
}

#[test]
fn a_waiting_newcomer_does_not_take_the_name_of_a_process_that_is_restarting() {
    on_simulated_ground(async {
        for seed in 10..14 {
            let (mut machines, peers) = cluster(seed, 3).await;
            let follower = peers.iter().position(|peer| !peer.status().leads).unwrap();
            let name = counter_on(&peers[follower]).await.id().key().to_owned();
            drop(peers);
            machines.start(3, None).await.unwrap();
            sleep(Duration::from_millis(500)).await;
            machines.start(follower, None).await.unwrap();
            assert_eq!(joined(&machines, follower).await.node_id().as_str(), name);
        }
    });
}

#[test]
fn a_machine_with_another_timing_is_refused() {
    on_simulated_ground(async {
        let started = AtomicUsize::new(0);
        let setup = move |peer: Builder| match started.fetch_add(1, Ordering::Relaxed) {
            0 => peer.bootstrap_expect(1),
            _ => peer.timing(Timing::wan()),
        };
        let mut machines = machines(&World::new(6), 1, setup);
        machines.start(0, None).await.unwrap();
        let first = joined(&machines, 0).await;
        machines.start(1, None).await.unwrap();
        until("the start fails", || machines.error(1).is_some()).await;
        let why = machines.error(1).unwrap();
        assert!(why.contains("a lease of 5000 ms, but the cluster's is 1000 ms"), "{why}");
        assert_eq!(first.status().members.len(), 1);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_is_given_up_frees_its_port_and_its_directory() {
    logs();
    let (token, dir) = (Token::generate().unwrap(), tempfile::tempdir().unwrap());
    let unnamed = |name: &str| Peer::unnamed(token.clone()).data_dir(dir.path().join(name));
    // An address of its own keeps other tests from taking the port.
    let addr: SocketAddr = UdpSocket::bind("127.53.0.1:0").unwrap().local_addr().unwrap();
    let waits = unnamed("first").listen(addr).bootstrap_expect(2).start();
    assert!(timeout(Duration::from_millis(500), waits).await.is_err());
    let end = Instant::now() + PATIENCE;
    let first = loop {
        match unnamed("first").listen(addr).bootstrap_expect(1).start().await {
            Ok(peer) => break peer,
            Err(e) => assert!(Instant::now() < end, "{e}"),
        }
        sleep(Duration::from_millis(20)).await;
    };
    let second =
        unnamed("second").listen("127.53.0.2:0".parse().unwrap()).contacts([addr]).start().await.unwrap();
    assert_eq!([first.node_id().as_str(), second.node_id().as_str()], ["node-1", "node-2"]);
    second.joined(PATIENCE).await.unwrap();
    tokio::join!(first.shutdown(), second.shutdown());
}

/// One of three voters is down and another is destroyed. The first returns while a replacement asks for its name.
async fn replace_a_voter_that_the_majority_needs(seed: u64) {
    let (mut machines, peers) = cluster(seed, 3).await;
    let first = peers.iter().position(|peer| peer.status().leads).unwrap();
    let (needed, lost) = ((first + 1) % 3, (first + 2) % 3);
    let [needed_name, lost_name] = [needed, lost].map(|machine| peers[machine].node_id().clone());
    let leader = peers[first].clone();
    drop(peers);
    machines.kill(needed);
    leader.wait_until(|s| s.members[&needed_name].standing == Standing::Down, PATIENCE).await.unwrap();
    machines.destroy(lost);
    machines.start(3, Some(needed_name.clone())).await.unwrap();
    sleep(PAST_LEASES + Duration::from_millis(130 * seed)).await;
    machines.start(needed, Some(needed_name)).await.unwrap();
    joined(&machines, needed).await;
    machines.start(lost, Some(lost_name)).await.unwrap();
    all_vote(&joined(&machines, lost).await, 3).await;
    machines.check().unwrap();
}

#[test]
fn a_replacement_does_not_retire_a_voter_that_the_majority_needs() {
    for seed in 0..8 {
        on_simulated_ground(replace_a_voter_that_the_majority_needs(seed));
    }
}

#[test]
fn a_retired_machine_does_not_take_its_name_back_from_a_successor_that_is_still_starting() {
    on_simulated_ground(async {
        let world = World::new(7);
        let mut machines = machines(&world, 3, |peer| peer.bootstrap_expect(3));
        for machine in 0..3 {
            machines.start(machine, None).await.unwrap();
        }
        for machine in 0..3 {
            all_vote(&joined(&machines, machine).await, 3).await;
        }
        let first = (0..3).find(|n| machines.peer(*n).is_some_and(|peer| peer.status().leads)).unwrap();
        let (leader, retired) = (joined(&machines, first).await, (first + 1) % 3);
        let name = joined(&machines, retired).await.node_id().clone();
        let disk = |status: &Status| status.members[&name].raft_id;
        let old_disk = disk(&leader.status());
        machines.kill(retired);
        machines.start(3, Some(name.clone())).await.unwrap();
        leader.wait_until(|status| disk(status) != old_disk, PATIENCE).await.unwrap();
        let new_disk = disk(&leader.status());
        for other in (0..3).map(World::host) {
            world.network().cut(other, World::host(3));
            world.network().cut(World::host(3), other);
        }
        sleep(Duration::from_secs(3)).await;
        machines.start(retired, None).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(disk(&leader.status()), new_disk);
        world.network().heal_all();
        assert_eq!(*joined(&machines, 3).await.node_id(), name);
        assert_eq!(joined(&machines, retired).await.node_id().as_str(), "node-4");
    });
}
