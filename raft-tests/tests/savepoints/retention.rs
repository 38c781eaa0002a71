//! Retention spares the savepoints that are kept or being read, and the packs that they share.

use standin::savepoint::{Location, OldCluster, SavepointError};
use standin::testing::{Cluster, MemoryLocation, RequestFate, World};
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::sleep;

use crate::site::{Site, bulk_named, create_bulks};
use crate::support::bulk::{self, Fill, noise};
use crate::support::{PATIENCE, on_simulated_ground, until};

const LENGTH: usize = 50_000;

/// A cluster with one large actor, and the name of its savepoint.
async fn saved(seed: u64) -> (Site, String) {
    let site = Site::sharing(seed, 3).await;
    create_bulks(&site.peer(0), 0..1, LENGTH).await;
    let name = site.peer(0).savepoint(PATIENCE).await.unwrap();
    (site, name)
}

/// One peer with an actor in a shared pack, and the name of its kept savepoint.
async fn with_kept_savepoint(seed: u64, location: Location) -> (Cluster, String) {
    let operator = location.clone();
    let setup = move |peer| bulk::kinds(peer).savepoints(location.clone());
    let cluster = Cluster::simulated(World::new(seed), 1, setup).await.unwrap();
    create_bulks(cluster.peer(0), 0..1, 2 << 20).await;
    let name = cluster.peer(0).savepoint(PATIENCE).await.unwrap();
    operator.keep(&name).await.unwrap();
    (cluster, name)
}

/// Takes savepoints that have nothing in common with earlier ones, and lets the leader delete old ones.
async fn replace_savepoints(site: &Site, seeds: std::ops::Range<u64>) {
    for seed in seeds {
        site.peer(0).ask_durable(&bulk_named(0), Fill(noise(seed, LENGTH)), PATIENCE).await.unwrap();
        site.peer(0).savepoint(PATIENCE).await.unwrap();
        sleep(Duration::from_millis(500)).await;
    }
}

/// A reader that takes a long time for each pack, and that may be unable to write.
fn slow_reader(site: &Site, may_write: bool) -> Location {
    site.store.with_faults(move |path, writes| {
        let mut fate = RequestFate::default();
        fate.request_delay = Duration::from_secs(if path.contains('.') { 20 } else { 0 });
        fate.error = (writes && !may_write).then_some(ErrorKind::PermissionDenied);
        fate
    })
}

#[test]
fn a_savepoint_is_not_deleted_while_it_is_verified() {
    on_simulated_ground(async {
        let (site, name) = saved(1).await;
        let reader = slow_reader(&site, true);
        let (verified, ()) = tokio::join!(reader.verify(&name), async {
            replace_savepoints(&site, 1..8).await;
            let error = site.store.location().delete(&name).await.unwrap_err();
            assert!(error.to_string().contains("it is being read"), "{error}");
        });
        verified.unwrap();
        replace_savepoints(&site, 8..9).await;
        assert!(site.store.paths().iter().all(|path| !path.contains(&format!("savepoints/{name}/"))));
    });
}

#[test]
fn a_marker_is_written_again_after_an_error() {
    on_simulated_ground(async {
        let ((site, name), has_failed) = (saved(5).await, AtomicBool::new(false));
        let reader = site.store.with_faults(move |path, writes| {
            let mut fate = RequestFate::default();
            fate.request_delay = Duration::from_secs(if path.contains('.') { 20 } else { 0 });
            fate.error =
                (writes && !has_failed.swap(true, Ordering::Relaxed)).then_some(ErrorKind::ConnectionReset);
            fate
        });
        let replace = async {
            until("the marker exists", || site.store.paths().iter().any(|path| path.contains("/reading-")))
                .await;
            replace_savepoints(&site, 1..8).await;
        };
        tokio::join!(reader.verify(&name), replace).0.unwrap();
    });
}

#[test]
fn a_savepoint_whose_list_is_unreadable_keeps_its_packs_and_does_not_stop_retention() {
    on_simulated_ground(async {
        let (site, name) = saved(6).await;
        site.store.location().keep(&name).await.unwrap();
        let is_list = |path: &String| {
            path.starts_with(&format!("savepoints/{name}/"))
                && path.ends_with(".0")
                && !path.ends_with("/0.0")
        };
        let list = site.store.paths().into_iter().rfind(is_list).unwrap();
        let intact = site.store.get(&list).unwrap();
        site.store.set(&list, Some(vec![0; intact.len()]));
        replace_savepoints(&site, 1..12).await;
        assert!(site.stored_bytes("packs/") < 8 * LENGTH, "{} bytes are stored", site.stored_bytes("packs/"));
        site.store.set(&list, Some(intact));
        site.store.location().verify(&name).await.unwrap();
    });
}

#[test]
fn a_reader_that_cannot_protect_its_savepoint_is_told_that_it_was_replaced() {
    on_simulated_ground(async {
        let (site, name) = saved(2).await;
        let reader = slow_reader(&site, false);
        let (verified, ()) = tokio::join!(reader.verify(&name), replace_savepoints(&site, 1..8));
        let Err(SavepointError::Refused(why)) = verified else { panic!("{verified:?}") };
        assert!(why.contains("was replaced by newer ones"), "{why}");
    });
}

#[test]
fn a_head_that_was_deleted_as_its_marker_appeared_is_put_back() {
    for marker in ["kept", "reading-1"] {
        on_simulated_ground(async {
            let (site, name) = saved(3).await;
            let head = format!("savepoints/{name}/head");
            site.store.set(&format!("savepoints/{name}/{marker}"), site.store.get(&head));
            site.store.set(&head, None);
            replace_savepoints(&site, 1..6).await;
            site.store.location().verify(&name).await.unwrap();
        });
    }
}

#[test]
fn a_kept_or_restored_savepoint_survives_the_late_deletion_of_its_head_by_a_dead_leader() {
    for is_kept in [false, true] {
        on_simulated_ground(async {
            let (mut site, name) = saved(19).await;
            let (store, location) = (site.store.clone(), site.store.location());
            let delete_head = || store.set(&format!("savepoints/{name}/head"), None);
            site.destroy(0..3);
            if is_kept {
                location.keep(&name).await.unwrap();
                delete_head();
                assert!(site.savepoints().await.contains(&name));
            }
            location.restore(&name, OldCluster::IsStopped).await.unwrap();
            delete_head();
            site.start(0..3).await;
            site.formed(0..3).await;
            replace_savepoints(&site, 1..2).await;
        });
    }
}

#[test]
fn an_unreadable_folder_of_packs_is_listed_as_a_problem_and_replaced() {
    for (has_other_folder, kind) in
        [(false, ErrorKind::Other), (true, ErrorKind::Other), (true, ErrorKind::PermissionDenied)]
    {
        on_simulated_ground(async {
            let site = Site::sharing(20, 3).await;
            create_bulks(&site.peer(0), 0..6, LENGTH).await;
            let folder = format!("packs/{}/", site.peer(0).savepoint(PATIENCE).await.unwrap());
            replace_savepoints(&site, 10..10 + u64::from(has_other_folder)).await;
            let reader = site.store.with_faults(move |path, writes| {
                let mut fate = RequestFate::default();
                fate.error = (!writes && path.starts_with(&folder)).then_some(kind);
                fate
            });
            reader.verify(&site.savepoints().await[0]).await.unwrap_err();
            assert!(reader.list().await.unwrap()[0].problem.is_some());
            reader.verify(&site.peer(0).savepoint(PATIENCE).await.unwrap()).await.unwrap();
        });
    }
}

#[test]
fn a_kept_savepoint_stays_whole_until_it_is_deleted() {
    on_simulated_ground(async {
        let (site, name) = saved(4).await;
        let location = site.store.location();
        location.keep(&name).await.unwrap();
        let error = location.delete(&name).await.unwrap_err();
        assert!(error.to_string().contains("a recovery would start from it"), "{error}");
        replace_savepoints(&site, 1..9).await;
        assert!(location.verify(&name).await.unwrap().is_kept);
        let all = site.savepoints().await;
        assert_eq!((all.len(), all.last()), (4, Some(&name)));
        location.delete(&name).await.unwrap();
        for other in site.savepoints().await {
            location.verify(&other).await.unwrap();
        }
        replace_savepoints(&site, 9..10).await;
        assert_eq!(site.savepoints().await.len(), 3);
        assert!(matches!(location.keep(&name).await, Err(SavepointError::Refused(_))));
    });
}

#[test]
fn the_packs_of_a_killed_uploader_are_deleted_although_no_savepoint_succeeds() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let is_failing = Arc::new(AtomicBool::new(false));
        let fails = is_failing.clone();
        let location = store.with_faults(move |path, writes| {
            let mut fate = RequestFate::default();
            let is_refused = writes && path.ends_with("/head") && fails.load(Ordering::Relaxed);
            fate.error = is_refused.then_some(ErrorKind::StorageFull);
            fate.reply_delay = Duration::from_secs(u64::from(writes && path.starts_with("packs/")));
            fate
        });
        let setup = move |peer| {
            bulk::kinds(peer).savepoints(location.clone()).savepoint_every(Duration::from_secs(10))
        };
        let mut cluster = Cluster::simulated(World::new(7), 1, setup).await.unwrap();
        cluster.peer(0).savepoint(PATIENCE).await.unwrap();
        is_failing.store(true, Ordering::Relaxed);
        create_bulks(cluster.peer(0), 0..1, 2 << 20).await;
        let first_pack = || store.paths().into_iter().find(|path| path.starts_with("packs/"));
        until("a pack is stored", || first_pack().is_some()).await;
        let pack = first_pack().unwrap();
        cluster.kill(0);
        cluster.restart(0).await.unwrap();
        until("that pack is deleted", || store.get(&pack).is_none()).await;
        is_failing.store(false, Ordering::Relaxed);
        let name = cluster.peer(0).savepoint(PATIENCE).await.unwrap();
        store.location().verify(&name).await.unwrap();
    });
}

#[test]
fn no_single_unreadable_or_undeletable_file_stops_savepoints_or_retention() {
    // A pack, its description, the state, the list of packs and the head.
    for (position, is_readable) in (0..5).flat_map(|position| [(position, true), (position, false)]) {
        on_simulated_ground(async {
            let (site, name) = saved(8).await;
            let file =
                site.store.paths().into_iter().filter(|path| path.contains(&name)).nth(position).unwrap();
            {
                let uploads = &mut *site.uploads.lock().unwrap();
                if is_readable { &mut uploads.locked } else { &mut uploads.unreadable }.push(file.clone());
            }
            replace_savepoints(&site, 1..9).await;
            until(&format!("only {file} and three savepoints are left"), || {
                site.stored_bytes("packs/") < 5 * LENGTH
            })
            .await;
        });
    }
}

#[test]
fn isolated_errors_fail_neither_savepoints_nor_retention_nor_verify() {
    on_simulated_ground(async {
        let (store, requests) = (MemoryLocation::new("job"), Arc::new(AtomicU32::new(0)));
        let counted = requests.clone();
        let location = store.with_faults(move |_, _| {
            let mut fate = RequestFate::default();
            let number = counted.fetch_add(1, Ordering::Relaxed);
            fate.error = (number > 1000 && number.is_multiple_of(19)).then_some(ErrorKind::ConnectionReset);
            fate
        });
        let reader = location.clone();
        let setup = move |peer| bulk::kinds(peer).savepoints(location.clone());
        let cluster = Cluster::simulated(World::new(9), 1, setup).await.unwrap();
        create_bulks(cluster.peer(0), 0..1, LENGTH).await;
        cluster.peer(0).savepoint(PATIENCE).await.unwrap();
        requests.store(1000, Ordering::Relaxed);
        for _ in 0..20 {
            reader.verify(&cluster.peer(0).savepoint(PATIENCE).await.unwrap()).await.unwrap();
            let heads = || store.paths().iter().filter(|path| path.ends_with("/head")).count();
            until("the old savepoints are deleted", || heads() <= 3).await;
        }
    });
}

#[test]
fn a_deletion_yields_to_a_reader_or_a_restore_that_starts_after_its_checks() {
    for restores in [false, true] {
        on_simulated_ground(async {
            let (site, name) = saved(10).await;
            site.store.location().keep(&name).await.unwrap();
            replace_savepoints(&site, 1..2).await;
            let slow_writer = site.store.with_faults(|_, writes| {
                let mut fate = RequestFate::default();
                fate.request_delay = Duration::from_secs(writes.into());
                fate
            });
            let (deleted, used) = tokio::join!(slow_writer.delete(&name), async {
                sleep(Duration::from_millis(500)).await;
                match restores {
                    true => site.store.location().restore(&name, OldCluster::IsStopped).await,
                    false => slow_reader(&site, true).verify(&name).await,
                }
            });
            used.unwrap();
            assert!(matches!(deleted, Err(SavepointError::Refused(_))), "{deleted:?}");
            assert!(site.store.location().verify(&name).await.unwrap().is_kept);
        });
    }
}

#[test]
fn an_unreadable_head_does_not_hide_the_other_savepoints() {
    on_simulated_ground(async {
        let (site, name) = saved(11).await;
        let head = format!("savepoints/{name}/head");
        let unreadable = head.clone();
        let reader = site.store.with_faults(move |path, _| {
            let mut fate = RequestFate::default();
            fate.error = (path == unreadable).then_some(ErrorKind::Other);
            fate
        });
        let all = reader.list().await.unwrap();
        assert!(all[0].problem.as_ref().unwrap().contains(&head) && all[1].problem.is_none(), "{all:?}");
    });
}

#[test]
fn failing_deletions_delay_a_savepoint_only_for_a_limited_time() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let contents = store.clone();
        let location = store.with_faults(move |path, writes| {
            let mut fate = RequestFate::default();
            if writes && path.ends_with(".0") && contents.get(path).is_some() {
                fate.request_delay = Duration::from_secs(10);
                fate.error = Some(ErrorKind::Other);
            }
            fate
        });
        let setup = move |peer| bulk::kinds(peer).savepoints(location.clone());
        let cluster = Cluster::simulated(World::new(12), 1, setup).await.unwrap();
        for _ in 0..10 {
            cluster.peer(0).savepoint(Duration::from_secs(30)).await.unwrap();
        }
    });
}

#[test]
fn a_reader_without_access_to_the_packs_withdraws_none() {
    on_simulated_ground(async {
        let (site, name) = saved(13).await;
        let reader = site.store.with_faults(|path, writes| {
            let mut fate = RequestFate::default();
            fate.error = (!writes && path.starts_with("packs/")).then_some(ErrorKind::PermissionDenied);
            fate
        });
        let before = site.stored_bytes("packs/");
        reader.verify(&name).await.unwrap_err();
        assert_eq!(site.stored_bytes("packs/"), before);
    });
}

#[test]
fn kept_savepoints_whose_reads_hang_delay_the_next_one_only_for_a_limited_time() {
    on_simulated_ground(async {
        let (store, hanging) = (MemoryLocation::new("job"), Arc::new(OnceLock::<Vec<String>>::new()));
        let folders = hanging.clone();
        let location = store.with_faults(move |path, _| {
            let mut fate = RequestFate::default();
            let hangs = folders.get().is_some_and(|all| all.iter().any(|folder| path.starts_with(folder)));
            fate.request_delay = Duration::from_hours(hangs.into());
            fate
        });
        let setup = move |peer| {
            bulk::kinds(peer).savepoints(location.clone()).savepoint_every(Duration::from_hours(1))
        };
        let cluster = Cluster::simulated(World::new(14), 1, setup).await.unwrap();
        create_bulks(cluster.peer(0), 0..1, 2 << 20).await;
        let mut kept = vec![];
        for _ in 0..7 {
            let name = cluster.peer(0).savepoint(PATIENCE).await.unwrap();
            store.location().keep(&name).await.unwrap();
            kept.push(format!("savepoints/{name}/"));
        }
        kept.pop();
        kept.iter().for_each(|folder| store.set(&format!("{folder}head"), None));
        hanging.set(kept).unwrap();
        for _ in 0..2 {
            cluster.peer(0).savepoint(Duration::from_secs(300)).await.unwrap();
        }
    });
}

#[test]
fn an_unreadable_kept_savepoint_is_reported_until_it_is_deleted() {
    on_simulated_ground(async {
        let (store, unreadable) = (MemoryLocation::new("job"), Arc::new(OnceLock::<String>::new()));
        let head = unreadable.clone();
        let location = store.with_faults(move |path, writes| {
            let mut fate = RequestFate::default();
            fate.error = (!writes && head.get().is_some_and(|head| head == path)).then_some(ErrorKind::Other);
            fate
        });
        let (cluster, name) = with_kept_savepoint(15, location).await;
        let peer = cluster.peer(0);
        for _ in 0..4 {
            peer.savepoint(PATIENCE).await.unwrap();
        }
        let head = unreadable.get_or_init(|| format!("savepoints/{name}/head"));
        let is_reported = || format!("{:?}", peer.report()).contains(head);
        peer.savepoint(PATIENCE).await.unwrap();
        until("the report names the file", is_reported).await;

        store.location().delete(&name).await.unwrap();
        peer.savepoint(PATIENCE).await.unwrap();
        until("the problem is withdrawn", || !is_reported()).await;
    });
}

#[test]
fn a_hanging_read_of_an_old_savepoint_delays_no_new_one() {
    on_simulated_ground(async {
        let (store, hanging) = (MemoryLocation::new("job"), Arc::new(OnceLock::<String>::new()));
        let folder = hanging.clone();
        let location = store.with_faults(move |path, _| {
            let mut fate = RequestFate::default();
            let hangs = folder.get().is_some_and(|folder| path.starts_with(folder) && path.ends_with(".0"));
            fate.request_delay = Duration::from_hours(hangs.into());
            fate
        });
        let (cluster, old) = with_kept_savepoint(16, location).await;
        hanging.set(format!("savepoints/{old}/")).unwrap();
        for _ in 0..3 {
            let name = cluster.peer(0).savepoint(Duration::from_secs(5)).await.unwrap();
            store.location().verify(&name).await.unwrap();
        }
        sleep(Duration::from_secs(610)).await;
        assert!(format!("{:?}", cluster.peer(0).report()).contains("cannot delete old savepoints"));
    });
}

#[test]
fn a_kept_savepoint_without_a_head_can_be_deleted() {
    on_simulated_ground(async {
        let (site, name) = saved(17).await;
        site.store.location().keep(&name).await.unwrap();
        site.peer(0).savepoint(PATIENCE).await.unwrap();
        site.store.set(&format!("savepoints/{name}/head"), None);
        site.store.location().delete(&name).await.unwrap();
        assert_eq!(site.stored_bytes(&format!("savepoints/{name}/")), 0);
    });
}

#[test]
fn an_outage_of_all_packs_withdraws_none_and_ends_a_verification_early() {
    on_simulated_ground(async {
        let site = Site::sharing(18, 3).await;
        create_bulks(&site.peer(0), 0..12, LENGTH).await;
        let name = site.peer(0).savepoint(PATIENCE).await.unwrap();
        let before = site.stored_bytes("packs/");
        for (kind, fails_writes) in
            [(ErrorKind::WouldBlock, false), (ErrorKind::TimedOut, false), (ErrorKind::Other, true)]
        {
            let reader = site.store.with_faults(move |path, writes| {
                let mut fate = RequestFate::default();
                fate.error = (path.starts_with("packs/") && (fails_writes || !writes)).then_some(kind);
                fate
            });
            tokio::time::timeout(Duration::from_secs(60), reader.verify(&name)).await.unwrap().unwrap_err();
            assert_eq!(site.stored_bytes("packs/"), before, "{kind}");
        }
    });
}
