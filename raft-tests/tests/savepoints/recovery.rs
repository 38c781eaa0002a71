//! The next generation: automatic recovery, and an operator's restore.

use standin::actor::ActorRef;
use standin::savepoint::{OldCluster, SavepointError};
use standin::testing::{MemoryLocation, Weather, World};
use standin::{Peer, Placement, Reason, Status};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::sleep;

use crate::site::{COUNTERS, Faults, RECOVER_AFTER, Site, add_to_all, bulk_named, create_bulks};
use crate::support::bulk::Holds;
use crate::support::{Add, Counter, Fragile, PATIENCE, on_simulated_ground, until};

const SUPERSEDED: &str = "the cluster is being restored from a savepoint";

#[test]
fn empty_machines_at_new_addresses_continue_from_the_savepoint_and_share_the_actors() {
    on_simulated_ground(async {
        let mut site = Site::running(1, 5, Some(RECOVER_AFTER)).await;
        add_to_all(&site.peer(0), 1, 2).await;
        site.destroy(0..5);
        site.start(5..10).await;
        let peer = site.formed(5..10).await;
        add_to_all(&peer, 10, 11).await;
        let Status { members, .. } = peer.status();
        assert!(
            members.len() == 5 && members.values().all(|member| member.actors < COUNTERS / 2),
            "{members:?}"
        );
        peer.savepoint(PATIENCE).await.unwrap();
        site.destroy(5..10);
        site.start(0..5).await;
        add_to_all(&site.formed(0..5).await, 0, 11).await;
        assert_eq!(site.generations(), 3);
    });
}

#[test]
fn a_savepoint_after_a_recovery_waits_for_the_download_unless_that_is_stuck() {
    on_simulated_ground(async {
        let mut site = Site::running(1, 1, Some(RECOVER_AFTER)).await;
        let pack = site.pack_of(&site.peer(0).savepoint(PATIENCE).await.unwrap());
        site.destroy(0..1);
        site.set_faults(0..1, Faults { latency: Duration::from_millis(300), ..Faults::default() });
        site.start(0..1).await;
        // The machine checks the packs before it joins, and downloads them afterwards.
        until("the machine has joined", || site.machines.peer(0).is_some()).await;
        site.uploads.lock().unwrap().unreadable = vec![pack];
        site.set_faults(0..1, Faults::default());
        let (peer, delay) = (site.peer(0), Duration::from_secs(2));
        for deadline in [delay, Duration::MAX] {
            let error = peer.savepoint(deadline).await.unwrap_err().to_string();
            assert!(error.contains("not been downloaded"), "{error}");
        }
        let repair = async {
            sleep(delay).await;
            site.uploads.lock().unwrap().unreadable.clear();
        };
        tokio::join!(peer.savepoint(Duration::MAX), repair).0.unwrap();
    });
}

#[test]
fn survivors_of_a_lost_majority_fail_and_then_join_with_their_old_disks() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 5, Some(RECOVER_AFTER)).await;
        add_to_all(&site.peer(0), 1, 2).await;
        site.destroy(0..3);
        sleep(RECOVER_AFTER * 4).await;
        assert_eq!(site.generations(), 1, "the disks may return");
        site.start(0..3).await;
        for survivor in 3..5 {
            assert!(site.failure(survivor).await.contains(SUPERSEDED));
            site.start(survivor..survivor + 1).await;
        }
        add_to_all(&site.formed(0..5).await, 0, 1).await;
        assert_eq!(site.generations(), 2);
    });
}

#[test]
fn a_leader_whose_followers_have_hung_disks_does_not_prevent_a_recovery() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 3, Some(RECOVER_AFTER)).await;
        let leader = (0..3).find(|machine| site.peer(*machine).status().leads).unwrap();
        for follower in (0..3).filter(|machine| *machine != leader) {
            site.world.disk(format!("machine-{follower}/0").as_ref()).set_stalled(true);
        }
        let peer = site.peer(leader);
        tokio::spawn(async move { peer.create("late", Counter { n: 0 }, Placement::Here).await });
        site.start(3..6).await;
        assert!(site.failure(leader).await.contains(SUPERSEDED));
        add_to_all(&site.formed(3..6).await, 0, 1).await;
    });
}

#[test]
fn round_trips_of_seconds_neither_stop_checkpoints_nor_cause_a_recovery() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 3, Some(Duration::from_secs(60))).await;
        let set_round_trip = |site: &Site, ms: u64| {
            let weather = Weather { delay: Duration::from_millis(ms / 2), ..Weather::fair() };
            for (one, other) in (0..4).flat_map(|one| (0..4).map(move |other| (one, other))) {
                site.world.network().set_link(World::host(one), World::host(other), Some(weather));
            }
        };
        set_round_trip(&site, 1500);
        sleep(Duration::from_secs(60)).await;
        let (peer, within) = (site.peer(0), Duration::from_secs(60));
        let counter = peer.create("late", Counter { n: 0 }, Placement::Here);
        tokio::time::timeout(within, counter).await.unwrap().unwrap();

        set_round_trip(&site, 0);
        sleep(Duration::from_secs(90)).await;
        set_round_trip(&site, 2000);
        site.start(3..4).await;
        sleep(Duration::from_secs(150)).await;
        assert_eq!(site.generations(), 1);
    });
}

#[test]
fn survivors_do_not_take_their_former_names_from_slow_replacements() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 5, Some(RECOVER_AFTER)).await;
        site.destroy(0..3);
        site.start(2..3).await;
        until("the cluster is restored", || site.machines.peer(2).is_some()).await;
        // These get all the other names, and their first leases expire while they write to their disks.
        let slow = [5, 6, 7, 8].map(|machine| site.world.disk(format!("machine-{machine}/0").as_ref()));
        slow.iter().for_each(|disk| disk.set_stalled(true));
        site.start(5..9).await;
        site.peer(2).wait_until(|s| s.members.values().all(|m| m.addr.port() != 0), PATIENCE).await.unwrap();
        site.start(3..5).await;
        sleep(Duration::from_secs(4)).await;
        slow.iter().for_each(|disk| disk.set_stalled(false));
        add_to_all(&site.formed(2..9).await, 0, 1).await;
    });
}

#[test]
fn survivors_keep_their_names_if_those_are_vacant() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 5, Some(RECOVER_AFTER)).await;
        let names = |site: &Site| Vec::from_iter((1..5).map(|machine| site.peer(machine).node_id().clone()));
        let before = names(&site);
        (1..5).for_each(|machine| site.machines.kill(machine));
        site.destroy(0..1);
        site.start(0..1).await;
        until("the cluster is restored", || site.machines.peer(0).is_some()).await;
        site.start(1..5).await;
        let founder = site.formed(0..5).await;
        for (before, after) in before.iter().zip(names(&site)) {
            assert!(*before == after || before == founder.node_id(), "{before} has become {after}");
        }
    });
}

#[test]
fn a_survivor_with_a_new_name_joins_during_an_outage_of_the_store() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 3, Some(RECOVER_AFTER)).await;
        site.machines.kill(2);
        site.destroy(0..2);
        site.start(0..2).await;
        site.start(3..4).await;
        until("all names are taken", || [0, 1, 3].iter().all(|at| site.machines.peer(*at).is_some())).await;
        site.start(2..3).await;
        site.peer(0).wait_until(|s| s.members.len() == 4, PATIENCE).await.unwrap();
        site.set_faults(2..3, Faults { reads: Some(ErrorKind::ConnectionReset), ..Faults::default() });
        until("the survivor has joined", || site.machines.peer(2).is_some()).await;
    });
}

#[test]
fn a_power_failure_rolls_nothing_back_even_if_the_machines_return_slowly() {
    on_simulated_ground(async {
        let mut site = Site::running(3, 3, Some(RECOVER_AFTER)).await;
        add_to_all(&site.peer(0), 1, 2).await;
        (0..3).for_each(|machine| site.machines.kill(machine));
        site.start(0..1).await;
        sleep(RECOVER_AFTER * 4).await;
        site.start(1..3).await;
        add_to_all(&site.formed(0..3).await, 0, 2).await;
        assert_eq!(site.generations(), 1);
    });
}

#[test]
fn a_machine_that_cannot_reach_a_living_cluster_does_not_replace_it() {
    on_simulated_ground(async {
        let mut site = Site::running(4, 3, Some(RECOVER_AFTER)).await;
        (0..3).for_each(|machine| site.world.network().cut(World::host(3), World::host(machine)));
        site.start(3..4).await;
        sleep(RECOVER_AFTER * 5).await;
        assert_eq!(site.generations(), 1);
    });
}

#[test]
fn empty_machines_wait_for_the_store_instead_of_starting_the_job_again() {
    on_simulated_ground(async {
        let mut site = Site::running(5, 3, Some(RECOVER_AFTER)).await;
        site.destroy(0..3);
        site.set_faults(0..3, Faults { reads: Some(ErrorKind::TimedOut), ..Faults::default() });
        site.start(0..3).await;
        sleep(PATIENCE).await;
        assert!((0..3).all(|machine| site.machines.peer(machine).is_none()));
        site.set_faults(0..3, Faults::default());
        add_to_all(&site.formed(0..3).await, 0, 1).await;
    });
}

/// Destroys all copies of an actor that a savepoint has, after each counter has reached 2. Also returns a survivor.
async fn lose_an_actor(site: &mut Site) -> (ActorRef<Fragile>, Peer) {
    let peer = site.peer(0);
    let fragile = peer.create("f", Fragile { n: 7 }, Placement::Here).await.unwrap();
    peer.savepoint(PATIENCE).await.unwrap();
    add_to_all(&peer, 1, 2).await;
    let holders = peer.actors().into_iter().find(|actor| actor.id == *fragile.id()).unwrap().holders;
    let (lost, left): (Vec<usize>, Vec<usize>) =
        (0..5).partition(|machine| holders.contains(&site.peer(*machine).status().raft_id.unwrap()));
    drop(peer);
    lost.iter().for_each(|machine| site.machines.destroy(*machine));
    for machine in lost {
        site.start(machine..machine + 1).await;
    }
    let caller = site.peer(left[0]);
    caller.wait_until(|status| status.actors_lost == 1, PATIENCE).await.unwrap();
    (fragile, caller)
}

#[test]
fn nothing_is_rolled_back_for_a_lost_actor_that_is_stopped_while_the_leader_reads_the_store() {
    on_simulated_ground(async {
        let mut site = Site::running(6, 5, Some(RECOVER_AFTER)).await;
        let (fragile, caller) = lose_an_actor(&mut site).await;
        let listing = Some((RECOVER_AFTER * 2, Duration::ZERO));
        site.set_faults(0..5, Faults { listing, ..Faults::default() });
        sleep(RECOVER_AFTER * 2).await;
        caller.stop(&fragile).await.unwrap();
        sleep(RECOVER_AFTER * 6).await;
        assert_eq!(site.generations(), 1);
        add_to_all(&caller, 0, 2).await;
    });
}

#[test]
fn the_loss_of_all_copies_of_one_actor_rolls_all_back_and_no_caller_sees_it() {
    on_simulated_ground(async {
        let mut site = Site::running(6, 5, Some(RECOVER_AFTER)).await;
        let (fragile, caller) = lose_an_actor(&mut site).await;
        let error = caller.ask_within(&fragile, Add(1), PATIENCE).await.unwrap_err();
        assert!(error.to_string().contains(SUPERSEDED), "{error}");
        drop(caller);
        for machine in 0..5 {
            assert!(site.failure(machine).await.contains(SUPERSEDED));
        }
        site.start(0..5).await;
        let peer = site.formed(0..5).await;
        assert_eq!(peer.ask(&fragile, Add(0)).await.unwrap(), 7);
        add_to_all(&peer, 0, 1).await;
    });
}

#[test]
fn a_savepoint_with_a_missing_or_corrupt_part_is_reported_and_recovery_uses_the_one_before() {
    for (seed, is_missing) in [(7, true), (8, false)] {
        on_simulated_ground(async {
            let mut site = Site::running(seed, 1, Some(RECOVER_AFTER)).await;
            add_to_all(&site.peer(0), 1, 2).await;
            let newest = site.peer(0).savepoint(PATIENCE).await.unwrap();
            site.destroy(0..1);
            let (pack, location) = (site.pack_of(&newest), site.store.location());
            let mut bytes = site.store.get(&pack).unwrap();
            bytes[6] ^= 1;
            site.store.set(&pack, (!is_missing).then_some(bytes));
            let Err(SavepointError::Damaged(why)) = location.restore(&newest, OldCluster::IsStopped).await
            else {
                panic!("it was restored")
            };
            assert!(why.contains(if is_missing { &pack } else { "the state of counter" }), "{why}");
            assert_eq!(site.generations(), 1);
            site.start(0..1).await;
            if !is_missing {
                // Only the download of the checkpoint shows it.
                assert!(site.failure(0).await.contains(SUPERSEDED));
                site.start(0..1).await;
            }
            add_to_all(&site.formed(0..1).await, 0, 1).await;
            let listed = location.list().await.unwrap();
            assert!(listed.iter().all(|savepoint| savepoint.problem.is_some() == (savepoint.name == newest)));
        });
    }
}

/// Loses a cluster whose newest savepoints share a corrupt pack, and starts its recovery. The counter is 0 in the
/// savepoint before those, and grows by one with each of them.
async fn recover_from_a_corrupt_shared_pack(sharing_savepoints: u64) -> (Site, ActorRef<Counter>) {
    const LENGTH: usize = 200_000;
    let mut site = Site::sharing(13, 3).await;
    let (peer, mut packs) = (site.peer(0), vec![]);
    let counter = peer.create("c", Counter { n: 0 }, Placement::Here).await.unwrap();
    peer.savepoint(PATIENCE).await.unwrap();
    create_bulks(&peer, 0..1, LENGTH).await;
    for _ in 0..sharing_savepoints {
        peer.ask_durable(&counter, Add(1), PATIENCE).await.unwrap();
        packs.extend(site.shared_packs_of(&peer.savepoint(PATIENCE).await.unwrap()));
    }
    let heads = || site.store.paths().iter().filter(|path| path.ends_with("/head")).count();
    until("the old savepoints are deleted", || heads() == 3).await;
    drop(peer);
    site.destroy(0..3);
    assert_eq!(packs.len(), 1);
    site.flip_byte(&packs[0], LENGTH / 2);
    site.start(0..3).await;
    (site, counter)
}

#[test]
fn a_corrupt_pack_that_all_savepoints_share_rolls_back_no_other_work() {
    on_simulated_ground(async {
        let (mut site, counter) = recover_from_a_corrupt_shared_pack(3).await;
        until("the machine has joined", || site.machines.peer(0).is_some()).await;
        let peer = site.peer(0);
        peer.joined(PATIENCE).await.unwrap();
        let refusal = peer.ask_within(&bulk_named(0), Holds(vec![].into()), PATIENCE).await.unwrap_err();
        assert_eq!((refusal.reason, site.generations()), (Reason::Lost, 2));
        assert_eq!(peer.ask_durable(&counter, Add(1), PATIENCE).await.unwrap(), 4);

        let before = site.store.paths();
        peer.stop(&bulk_named(0)).await.unwrap();
        let is_new_head = |path: &String| path.ends_with("/head") && !before.contains(path);
        until("a usable savepoint is taken", || site.store.paths().iter().any(is_new_head)).await;
        drop(peer);
        site.destroy(0..3);
        site.start(0..3).await;
        assert_eq!(site.formed(0..3).await.ask(&counter, Add(0)).await.unwrap(), 4);
    });
}

#[test]
fn a_recovery_skips_the_savepoints_that_share_a_corrupt_pack() {
    on_simulated_ground(async {
        let (mut site, counter) = recover_from_a_corrupt_shared_pack(2).await;
        for machine in 0..3 {
            assert!(site.failure(machine).await.contains(SUPERSEDED));
        }
        site.start(0..3).await;
        assert_eq!(site.formed(0..3).await.ask(&counter, Add(0)).await.unwrap(), 0);
    });
}

#[test]
fn machines_without_a_usable_savepoint_fail_and_claim_nothing() {
    on_simulated_ground(async {
        let mut site = Site::running(9, 1, Some(RECOVER_AFTER)).await;
        site.destroy(0..1);
        for name in site.savepoints().await {
            site.store.set(&format!("savepoints/{name}/0.0"), None);
        }
        site.start(0..1).await;
        let why = site.failure(0).await;
        assert!(why.contains("no usable savepoint") && why.contains("0.0 is missing"), "{why}");
        assert_eq!(site.generations(), 1);
    });
}

#[test]
fn without_automatic_recovery_an_operator_restores_onto_any_number_of_machines() {
    for peers in [1, 2, 9] {
        on_simulated_ground(async {
            let mut site = Site::running(10, 5, None).await;
            let older = site.savepoints().await.swap_remove(0);
            add_to_all(&site.peer(0), 1, 2).await;
            site.peer(0).savepoint(PATIENCE).await.unwrap();
            site.destroy(0..5);
            site.configure(|template| (template.peers, template.contacts) = (peers, 0..peers));
            site.start(0..peers).await;
            sleep(PATIENCE).await;
            assert!(site.machines.peer(0).is_none() && site.generations() == 1);
            let location = site.store.location();
            let refusal = location.restore(&older, OldCluster::MayBeRunning).await.unwrap_err();
            assert!(refusal.to_string().contains("--old-cluster-is-stopped"), "{refusal}");
            location.restore(&older, OldCluster::IsStopped).await.unwrap();
            let peer = site.formed(0..peers).await;
            add_to_all(&peer, 5, 6).await;
            peer.wait_until(|status| status.members.len() == peers, PATIENCE).await.unwrap();
            for _ in 0..4 {
                site.formed(0..peers).await.savepoint(PATIENCE).await.unwrap();
            }
            sleep(Duration::from_secs(1)).await;
            let kept = site.savepoints().await;
            assert!(kept.len() == 4 && kept[3] == older, "{kept:?}");
        });
    }
}

#[test]
fn a_restore_stays_in_force_if_its_cluster_is_lost_before_it_takes_a_savepoint() {
    on_simulated_ground(async {
        let mut site = Site::running(11, 1, Some(RECOVER_AFTER)).await;
        let older = site.savepoints().await.swap_remove(0);
        add_to_all(&site.peer(0), 1, 2).await;
        site.peer(0).savepoint(PATIENCE).await.unwrap();
        site.store.location().restore(&older, OldCluster::MayBeRunning).await.unwrap();
        assert!(site.failure(0).await.contains(SUPERSEDED));
        for _ in 0..2 {
            site.start(0..1).await;
            add_to_all(&site.formed(0..1).await, 5, 6).await;
            site.destroy(0..1);
        }
    });
}

#[test]
fn a_copy_runs_beside_the_original_even_with_its_token_and_contacts() {
    on_simulated_ground(async {
        let mut site = Site::running(12, 3, None).await;
        let (copy, name) = (MemoryLocation::new("copy"), site.savepoints().await.swap_remove(0));
        let location = site.store.location();
        location.copy_to(&name, &copy.location()).await.unwrap();
        for used in [&location, &copy.location()] {
            assert!(matches!(location.copy_to(&name, used).await, Err(SavepointError::Refused(_))));
        }
        site.configure(|template| (template.store, template.peers) = (Some(copy), 2));
        site.start(3..5).await;
        let peer = site.formed(3..5).await;
        add_to_all(&peer, 100, 101).await;
        add_to_all(&site.peer(0), 1, 2).await;
        until("the copy forgets the original's third member", || peer.status().members.len() == 2).await;
        let originals = Vec::from_iter(site.peer(0).status().members.into_values().map(|member| member.addr));
        assert!(originals.len() == 3 && peer.status().members.values().all(|m| !originals.contains(&m.addr)));
        let counter = ActorRef::<Counter>::new("0").unwrap();
        assert_eq!(peer.ask(&counter, Add(0)).await.unwrap(), 101);
    });
}
