//! Recoveries at awkward moments, and an operator's mistakes.

use standin::savepoint::OldCluster;
use standin::testing::{MemoryLocation, World};
use standin::{Peer, Placement, Reason};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

use crate::site::{Cache, Faults, RECOVER_AFTER, Site, add_to_all};
use crate::support::{Add, Counter, Fragile, PATIENCE, on_simulated_ground, until};

const MILLISECOND: Duration = Duration::from_millis(1);

#[test]
fn a_founder_that_dies_while_it_writes_its_disk_does_not_block_the_next_recovery() {
    for delay in [0, 2, 3] {
        on_simulated_ground(async {
            let mut site = Site::running(1, 3, Some(RECOVER_AFTER)).await;
            site.destroy(0..3);
            site.start(0..1).await;
            sleep(RECOVER_AFTER * 2 - Duration::from_secs(1)).await;
            let disk = site.world.disk(Path::new("machine-0/1"));
            let writes = async {
                while disk.unsynced() == 0 {
                    sleep(MILLISECOND).await;
                }
            };
            tokio::time::timeout(PATIENCE, writes).await.unwrap();
            sleep(MILLISECOND * delay).await;
            site.start(0..3).await;
            add_to_all(&site.formed(0..3).await, 0, 1).await;
        });
    }
}

#[test]
fn an_actor_without_copies_whose_home_has_not_returned_does_not_prevent_savepoints() {
    on_simulated_ground(async {
        let mut site = Site::running(2, 3, Some(RECOVER_AFTER)).await;
        for machine in 0..3 {
            site.peer(machine).create(machine.to_string(), Cache, Placement::Here).await.unwrap();
        }
        site.peer(0).savepoint(PATIENCE).await.unwrap();
        site.destroy(0..3);
        site.start(0..2).await;
        sleep(PATIENCE).await;
        site.peer(0).savepoint(PATIENCE).await.unwrap();
    });
}

#[test]
fn a_single_machine_commits_although_more_are_expected_and_hands_actors_back_when_they_come() {
    on_simulated_ground(async {
        let mut site = Site::running(3, 3, Some(RECOVER_AFTER)).await;
        site.destroy(0..3);
        site.start(0..1).await;
        sleep(PATIENCE).await;
        site.peer(0).create("new", Counter { n: 1 }, Placement::Here).await.unwrap();
        site.start(1..3).await;
        let peer = site.formed(0..3).await;
        add_to_all(&peer, 1, 2).await;
        assert!(peer.status().members.values().all(|member| member.actors > 0));
    });
}

#[test]
fn a_living_cluster_is_not_replaced_when_a_full_store_accepts_writes_again() {
    for delay in [0, 100, 200, 300] {
        on_simulated_ground(async {
            let mut site = Site::running(9, 3, Some(RECOVER_AFTER)).await;
            add_to_all(&site.peer(0), 1, 2).await;
            (0..3).for_each(|machine| site.world.network().cut(World::host(3), World::host(machine)));
            site.start(3..4).await;
            sleep(Duration::from_secs(7)).await;
            site.set_faults(0..4, Faults { writes: Some(ErrorKind::StorageFull), ..Faults::default() });
            sleep(Duration::from_secs(8) + MILLISECOND * delay).await;
            site.set_faults(0..4, Faults::default());
            sleep(Duration::from_secs(2)).await;
            assert_eq!(site.generations(), 1);
        });
    }
}

#[test]
fn old_disks_notice_a_restore_even_if_the_store_is_slow() {
    on_simulated_ground(async {
        let mut site = Site::running(4, 3, None).await;
        let name = site.savepoints().await.swap_remove(0);
        add_to_all(&site.peer(0), 1, 2).await;
        (0..3).for_each(|machine| site.machines.kill(machine));
        site.store.location().restore(&name, OldCluster::IsStopped).await.unwrap();
        site.set_faults(0..3, Faults { latency: MILLISECOND * 1200, ..Faults::default() });
        site.start(0..3).await;
        sleep(PATIENCE).await;
        site.set_faults(0..3, Faults::default());
        add_to_all(&site.formed(0..3).await, 0, 1).await;
    });
}

#[test]
fn a_cluster_that_is_moved_to_another_location_has_higher_epochs_than_all_earlier_generations() {
    on_simulated_ground(async {
        let mut site = Site::running(5, 1, Some(RECOVER_AFTER)).await;
        let name = site.savepoints().await.swap_remove(0);
        let epochs = |peer: Peer| Vec::from_iter(peer.actors().into_iter().map(|actor| actor.epoch));
        site.destroy(0..1);
        site.start(0..1).await;
        let before = epochs(site.formed(0..1).await);
        site.destroy(0..1);
        let moved = MemoryLocation::new("moved");
        site.store.location().copy_to(&name, &moved.location()).await.unwrap();
        site.configure(|template| template.store = Some(moved));
        site.start(0..1).await;
        assert!(epochs(site.formed(0..1).await).iter().min() > before.iter().max());
    });
}

#[test]
fn callers_learn_of_a_lost_actor_if_no_savepoint_is_usable() {
    on_simulated_ground(async {
        let mut site = Site::running(6, 5, Some(RECOVER_AFTER)).await;
        let fragile = site.peer(0).create("f", Fragile { n: 7 }, Placement::Here).await.unwrap();
        let holders =
            site.peer(0).actors().into_iter().find(|actor| actor.id == *fragile.id()).unwrap().holders;
        let (lost, left): (Vec<usize>, Vec<usize>) =
            (0..5).partition(|machine| holders.contains(&site.peer(*machine).status().raft_id.unwrap()));
        site.store
            .paths()
            .iter()
            .filter(|path| path.ends_with("head"))
            .for_each(|path| site.store.set(path, None));
        lost.iter().for_each(|machine| site.machines.destroy(*machine));
        for machine in lost {
            site.start(machine..machine + 1).await;
        }
        let caller = site.peer(left[0]);
        caller.wait_until(|status| status.actors_lost == 1, PATIENCE).await.unwrap();
        assert_eq!(caller.ask_within(&fragile, Add(1), PATIENCE).await.unwrap_err().reason, Reason::Lost);
    });
}

#[test]
fn stopping_peers_one_by_one_does_not_replace_the_savepoints() {
    on_simulated_ground(async {
        let site = Site::running(7, 5, None).await;
        let before = site.savepoints().await;
        for machine in 0..4 {
            site.peer(machine).leave(PATIENCE).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        assert_eq!(site.savepoints().await[1..], before);
    });
}

#[test]
fn the_listing_shows_which_savepoints_a_restore_has_superseded() {
    on_simulated_ground(async {
        let site = Site::running(8, 1, Some(RECOVER_AFTER)).await;
        let (good, location) = (site.savepoints().await.swap_remove(0), site.store.location());
        site.peer(0).savepoint(PATIENCE).await.unwrap();
        location.restore(&good, OldCluster::MayBeRunning).await.unwrap();
        let listed = location.list().await.unwrap();
        assert!(listed[0].name != good && listed.iter().all(|it| it.is_superseded == (it.name != good)));
    });
}

#[test]
fn a_location_without_its_generations_is_not_taken_for_a_new_one() {
    on_simulated_ground(async {
        let mut site = Site::running(10, 1, Some(RECOVER_AFTER)).await;
        sleep(Duration::from_secs(1)).await;
        site.destroy(0..1);
        site.store.set("generations/1", None);
        site.start(0..1).await;
        assert!(site.failure(0).await.contains("`generations` has been deleted"));
        let (name, location) = (site.savepoints().await.swap_remove(0), site.store.location());
        location.restore(&name, OldCluster::MayBeRunning).await.unwrap_err();
        location.restore(&name, OldCluster::IsStopped).await.unwrap();
        site.start(0..1).await;
        add_to_all(&site.formed(0..1).await, 0, 1).await;
    });
}

#[test]
fn a_machine_that_waits_for_the_first_snapshot_keeps_its_name() {
    on_simulated_ground(async {
        let mut site = Site::running(11, 2, Some(RECOVER_AFTER)).await;
        site.destroy(0..2);
        site.start(0..1).await;
        until("the founder has joined", || site.machines.peer(0).is_some()).await;
        site.start(1..2).await;
        until("the second machine has joined", || site.machines.peer(1).is_some()).await;
        site.machines.process(1).unwrap().freeze();
        site.start(2..3).await;
        sleep(Duration::from_secs(4)).await;
        site.machines.process(1).unwrap().thaw();
        assert_eq!(site.formed(0..3).await.status().members.len(), 3);
    });
}
