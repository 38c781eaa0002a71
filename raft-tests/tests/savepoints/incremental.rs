//! A savepoint uploads only what the store lacks, and its upload survives errors, leaders and bad copies.

use standin::Placement;
use standin::actor::Kind;
use standin::savepoint::OldCluster;
use standin::testing::{Cluster, MemoryLocation, RequestFate, World};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::sleep;

use crate::site::{Cache, Faults, Site, bulk_named, create_bulks};
use crate::support::bulk::{self, Bulk, Fill, Holds, noise};
use crate::support::{PAST_LEASES, PATIENCE, on_simulated_ground, until};

/// Several of these share a part.
const SMALL: usize = 4000;
/// One of these has a part of its own.
const LARGE: usize = 200_000;

impl Site {
    /// Takes a savepoint, and returns its name and the size of the objects that it has added.
    async fn measured_savepoint(&self, machine: usize) -> (String, usize) {
        self.uploads.lock().unwrap().paths.clear();
        let name = self.peer(machine).savepoint(PATIENCE * 4).await.unwrap();
        let paths = self.uploads.lock().unwrap().paths.clone();
        (name, paths.iter().filter_map(|path| self.store.get(path)).map(|bytes| bytes.len()).sum())
    }

    /// Destroys three machines, and checks that three others restore the bulks with these numbers.
    async fn assert_recovers(&mut self, numbers: std::ops::Range<u64>, length: usize) {
        self.destroy(0..3);
        self.set_faults(0..3, Faults::default());
        self.start(0..3).await;
        let peer = self.formed(0..3).await;
        for n in numbers {
            assert!(peer.ask(&bulk_named(n), Holds(noise(n, length))).await.unwrap(), "bulk {n}");
        }
    }
}

#[test]
fn twenty_savepoints_of_growing_data_upload_it_about_once() {
    on_simulated_ground(async {
        let (mut site, mut uploaded) = (Site::sharing(1, 3).await, 0);
        for round in 0..20 {
            create_bulks(&site.peer(0), 2 * round..2 * round + 2, LARGE).await;
            uploaded += site.measured_savepoint(0).await.1;
        }
        assert!(uploaded < 40 * LARGE * 12 / 10, "{uploaded} bytes were uploaded");
        site.assert_recovers(0..40, LARGE).await;
        assert!(site.measured_savepoint(0).await.1 < LARGE / 4, "the next generation shares the packs too");
    });
}

#[test]
fn a_large_state_is_uploaded_as_deltas_and_every_version_is_restored() {
    on_simulated_ground(async {
        let mut site = Site::sharing(2, 3).await;
        create_bulks(&site.peer(0), 0..1, LARGE).await;
        site.measured_savepoint(0).await;
        let (mut state, mut sizes, mut versions) = (noise(0, LARGE), vec![], vec![]);
        for round in 0..40 {
            state[round * 4999] ^= 0xff;
            site.peer(0).ask_durable(&bulk_named(0), Fill(state.clone()), PATIENCE).await.unwrap();
            let (name, bytes) = site.measured_savepoint(0).await;
            site.store.location().verify(&name).await.unwrap();
            sizes.push(bytes);
            versions.push((name, state.clone()));
        }
        let full = sizes.iter().filter(|bytes| **bytes > LARGE).count();
        assert!((1..=2).contains(&full) && sizes.iter().sum::<usize>() < 40 * LARGE / 8, "{sizes:?}");
        assert!(
            site.stored_bytes("packs/") < 7 * LARGE / 2,
            "{} bytes are stored",
            site.stored_bytes("packs/")
        );
        let (name, state) = &versions[38];
        site.destroy(0..3);
        site.store.location().restore(name, OldCluster::IsStopped).await.unwrap();
        site.start(0..3).await;
        assert!(site.formed(0..3).await.ask(&bulk_named(0), Holds(state.clone())).await.unwrap());
    });
}

#[test]
fn parts_that_are_mostly_obsolete_are_replaced() {
    on_simulated_ground(async {
        let mut site = Site::sharing(3, 3).await;
        create_bulks(&site.peer(0), 0..60, SMALL).await;
        site.measured_savepoint(0).await;
        let before = site.stored_bytes("packs/");
        for n in (1..60).filter(|n| n % 6 != 0) {
            site.peer(0).stop(&bulk_named(n)).await.unwrap();
        }
        for _ in 0..4 {
            site.measured_savepoint(0).await;
        }
        until("the old parts are deleted", || site.stored_bytes("packs/") < before / 4).await;
        site.assert_recovers(0..1, SMALL).await;
    });
}

#[test]
fn a_savepoint_completes_although_every_third_upload_fails() {
    on_simulated_ground(async {
        let mut site = Site::sharing(4, 3).await;
        create_bulks(&site.peer(0), 0..90, SMALL).await;
        site.uploads.lock().unwrap().fails_every = Some(3);
        let uploaded = site.measured_savepoint(0).await.1;
        assert!(uploaded < 90 * SMALL * 13 / 10, "{uploaded} bytes were uploaded");
        site.assert_recovers(0..90, SMALL).await;
    });
}

#[test]
fn an_upload_continues_under_new_leaders_and_after_departures() {
    on_simulated_ground(async {
        let mut site = Site::sharing(5, 5).await;
        create_bulks(&site.peer(0), 0..150, SMALL).await;
        site.uploads.lock().unwrap().paths.clear();
        site.set_faults(0..5, Faults { upload: Duration::from_secs(1), ..Faults::default() });
        let (before, peer) = (site.savepoints().await, site.peer(0));
        drop(tokio::spawn(async move { peer.savepoint(Duration::from_secs(1)).await }));
        let mut disturbances = 0;
        while site.savepoints().await == before {
            sleep(Duration::from_secs(4)).await;
            let leader = (0..5).find(|machine| site.peer(*machine).status().leads).unwrap();
            if disturbances % 2 == 0 {
                site.machines.kill(leader);
            } else {
                drop(site.peer(leader).leave(Duration::from_secs(2)).await);
            }
            site.start(leader..leader + 1).await;
            site.formed(0..5).await;
            disturbances += 1;
            assert!(disturbances < 20, "no savepoint completes");
        }
        assert!(disturbances >= 3, "the upload was too quick for this test");
        let paths = site.uploads.lock().unwrap().paths.clone();
        let packs =
            Vec::from_iter(paths.iter().filter(|path| path.starts_with("packs/") && path.ends_with(".0")));
        assert!(packs.len() < 80, "{} packs were uploaded, and 50 are needed", packs.len());
        site.store.location().verify(&site.savepoints().await[0]).await.unwrap();
    });
}

#[test]
fn the_parts_of_a_failed_attempt_count_for_the_next_one() {
    on_simulated_ground(async {
        let mut site = Site::sharing(6, 3).await;
        create_bulks(&site.peer(0), 0..10, LARGE).await;
        site.set_faults(0..3, Faults { upload: Duration::from_secs(1), ..Faults::default() });
        let peer = site.peer(0);
        let attempt = tokio::spawn(async move { peer.savepoint(PATIENCE).await });
        let described = || site.store.paths().into_iter().filter(|path| path.ends_with(".part"));
        until("most parts are stored", || described().count() >= 6).await;
        site.set_faults(0..3, Faults { writes: Some(ErrorKind::StorageFull), ..Faults::default() });
        attempt.await.unwrap().unwrap_err();
        let stored = BTreeSet::from_iter(described());
        site.set_faults(0..3, Faults::default());
        site.measured_savepoint(0).await;
        assert!(BTreeSet::from_iter(described()).is_superset(&stored));
        until("the incomplete parts are deleted", || site.stored_bytes("packs/") < 11 * LARGE).await;
        site.assert_recovers(0..10, LARGE).await;
    });
}

#[test]
fn a_pack_that_has_vanished_is_uploaded_again() {
    on_simulated_ground(async {
        let mut site = Site::sharing(7, 3).await;
        create_bulks(&site.peer(0), 0..3, LARGE).await;
        let (first, _) = site.measured_savepoint(0).await;
        let pack =
            site.store.paths().into_iter().find(|path| path.starts_with("packs/") && path.ends_with(".0"));
        site.store.set(&pack.unwrap(), None);
        assert!(site.store.location().verify(&first).await.is_err());
        let uploaded = site.measured_savepoint(0).await.1;
        assert!((LARGE..2 * LARGE).contains(&uploaded), "{uploaded} bytes were uploaded");
        site.assert_recovers(0..3, LARGE).await;
    });
}

#[test]
fn corrupt_packs_are_named_and_uploaded_again() {
    on_simulated_ground(async {
        let mut site = Site::sharing(7, 3).await;
        create_bulks(&site.peer(0), 0..3, LARGE).await;
        let (first, _) = site.measured_savepoint(0).await;
        let packs = site.shared_packs_of(&first);
        for pack in &packs {
            site.flip_byte(pack, LARGE / 2);
        }
        let error = site.store.location().verify(&first).await.unwrap_err().to_string();
        assert!(packs.iter().any(|pack| error.contains(pack.strip_suffix('0').unwrap())), "{error}");
        assert!(error.ends_with("further damaged checkpoints: 2"), "{error}");
        site.measured_savepoint(0).await;
        site.assert_recovers(0..3, LARGE).await;
    });
}

#[test]
fn damage_behind_a_missing_pack_or_a_corrupt_index_is_uploaded_again() {
    for is_missing in [true, false] {
        on_simulated_ground(async {
            let site = Site::sharing(13, 3).await;
            create_bulks(&site.peer(0), 0..4, LARGE).await;
            let (first, _) = site.measured_savepoint(0).await;
            let packs = site.shared_packs_of(&first);
            if is_missing {
                site.store.set(&packs[0], None);
            } else {
                site.flip_byte(&packs[0], site.store.get(&packs[0]).unwrap().len() - 3);
            }
            site.flip_byte(&packs[1], LARGE / 2);
            site.store.location().verify(&first).await.unwrap_err();
            let (second, uploaded) = site.measured_savepoint(0).await;
            assert!(uploaded < 3 * LARGE, "{uploaded} bytes were uploaded");
            site.store.location().verify(&second).await.unwrap();
        });
    }
}

#[test]
fn the_last_intact_savepoint_cannot_be_deleted() {
    on_simulated_ground(async {
        let site = Site::sharing(15, 3).await;
        let (intact, _) = site.measured_savepoint(0).await;
        site.store.location().keep(&intact).await.unwrap();
        create_bulks(&site.peer(0), 0..1, LARGE).await;
        let (sharing, _) = site.measured_savepoint(0).await;
        let (newest, _) = site.measured_savepoint(0).await;
        site.flip_byte(&site.shared_packs_of(&sharing)[0], LARGE / 2);
        site.store.location().verify(&newest).await.unwrap_err();
        let refusal = site.store.location().delete(&intact).await.unwrap_err().to_string();
        assert!(refusal.contains("a recovery may need it"), "{refusal}");
        site.measured_savepoint(0).await;
        site.store.location().delete(&intact).await.unwrap();
    });
}

#[test]
fn another_holder_takes_over_an_upload_that_hangs() {
    on_simulated_ground(async {
        let mut site = Site::sharing(11, 3).await;
        create_bulks(&site.peer(0), 0..4, LARGE).await;
        let slow = (0..3).find(|machine| !site.peer(*machine).status().leads).unwrap();
        site.set_faults(slow..slow + 1, Faults { upload: Duration::from_hours(1), ..Faults::default() });
        site.peer(0).savepoint(Duration::from_secs(30)).await.unwrap();
        site.assert_recovers(0..4, LARGE).await;
    });
}

#[test]
fn a_state_that_has_shrunk_does_not_keep_its_earlier_size() {
    on_simulated_ground(async {
        let site = Site::sharing(12, 3).await;
        create_bulks(&site.peer(0), 0..1, LARGE).await;
        site.measured_savepoint(0).await;
        site.peer(0).ask_durable(&bulk_named(0), Fill(noise(1, LARGE / 10)), PATIENCE).await.unwrap();
        for _ in 0..4 {
            site.measured_savepoint(0).await;
        }
        until("the large version is deleted", || site.stored_bytes("packs/") < LARGE / 5).await;
    });
}

#[test]
fn a_peer_that_has_missed_the_end_of_a_savepoint_does_not_continue_it() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let slow = |_: &str, _| {
            let mut fate = RequestFate::default();
            fate.request_delay = Duration::from_millis(200);
            fate
        };
        let (location, world) = (store.with_faults(slow), World::new(13));
        let setup = move |peer| {
            bulk::kinds(peer)
                .snapshots(50, 10)
                .savepoints(location.clone())
                .savepoint_every(Duration::from_hours(1))
        };
        let mut cluster = Cluster::simulated(world.clone(), 3, setup).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let leader = cluster.leader().await.unwrap();
        let (peer, behind) = (cluster.peer(leader).clone(), (leader + 1) % 3);
        peer.savepoint(PATIENCE).await.unwrap();
        let isolate = async {
            until("the savepoint has begun", || {
                store.paths().iter().filter(|path| path.ends_with("/0.0")).count()
                    > store.paths().iter().filter(|path| path.ends_with("/head")).count()
            })
            .await;
            for other in (0..3).filter(|other| *other != behind) {
                world.network().cut(cluster.host(behind), cluster.host(other));
                world.network().cut(cluster.host(other), cluster.host(behind));
            }
        };
        tokio::join!(peer.savepoint(PATIENCE), isolate).0.unwrap();
        sleep(PAST_LEASES).await;
        let actor = peer.create("a", Bulk { bytes: noise(0, 1) }, Placement::Here).await.unwrap();
        for n in 0..200 {
            peer.ask_durable(&actor, Fill(noise(n, 10)), PATIENCE).await.unwrap();
        }
        let newest = peer.savepoint(PATIENCE).await.unwrap();
        world.network().heal_all();
        cluster.everything_lives_again().await.unwrap();
        while let leader = cluster.leader().await.unwrap()
            && leader != behind
        {
            cluster.kill(leader);
            sleep(PAST_LEASES).await;
            cluster.restart(leader).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
        }
        sleep(Duration::from_secs(20)).await;
        let report = cluster.peer(behind).report().savepoints.unwrap();
        assert_eq!(report.newest, Some(newest));
    });
}

#[test]
fn a_copy_of_a_savepoint_has_its_shared_packs() {
    on_simulated_ground(async {
        let site = Site::sharing(8, 3).await;
        create_bulks(&site.peer(0), 0..2, LARGE).await;
        site.measured_savepoint(0).await;
        create_bulks(&site.peer(0), 2..3, LARGE).await;
        let (name, copy) = (site.measured_savepoint(0).await.0, MemoryLocation::new("copy"));
        site.store.location().copy_to(&name, &copy.location()).await.unwrap();
        let mut other = Site::new(9, copy, 3, None);
        other.assert_recovers(0..3, LARGE).await;
    });
}

#[test]
fn bad_copies_are_read_from_other_holders_and_an_actor_without_copies_is_omitted() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let (location, world) = (store.location(), World::new(10));
        let setup = move |peer| {
            let kinds = bulk::kinds(peer).kind(Kind::of::<Cache>());
            kinds.savepoints(location.clone()).savepoint_every(Duration::from_secs(3600))
        };
        let cluster = Cluster::simulated(world.clone(), 3, setup).await.unwrap();
        cluster.everything_lives_again().await.unwrap();
        let (peer, leader) = (cluster.peer(0), cluster.leader().await.unwrap());
        let cache = peer.create("a", Cache, Placement::Here).await.unwrap();
        let large = peer.create("large", Bulk { bytes: noise(1, 2 << 20) }, Placement::Here).await.unwrap();
        let small = peer.create("small", Bulk { bytes: noise(2, 100) }, Placement::Here).await.unwrap();
        cluster.spoil_copies(0, cache.id()).await.unwrap();
        for at in (0..3).filter(|at| *at != leader) {
            world.disk(cluster.dir(at)).fail_reads_of(small.id());
            cluster.spoil_chunk(at, large.id(), 100).await.unwrap();
        }
        let name = peer.savepoint(PATIENCE).await.unwrap();
        assert!(store.location().verify(&name).await.unwrap().bytes > 2 << 20);
        sleep(PAST_LEASES).await;
        for at in 0..3 {
            assert_eq!(cluster.scrub(at).await, (0, usize::from(at == 0)), "only the cache is beyond repair");
        }
    });
}

#[test]
fn savepoints_continue_after_a_recovery_although_a_host_has_no_space() {
    on_simulated_ground(async {
        let mut site = Site::sharing(16, 3).await;
        create_bulks(&site.peer(0), 0..3, LARGE).await;
        site.measured_savepoint(0).await;
        site.destroy(0..3);
        site.world.disk("machine-1/1".as_ref()).set_capacity(Some(LARGE as u64 / 2));
        site.start(0..3).await;
        let hosts_one =
            |machine| site.machines.peer(machine).is_some_and(|peer| peer.status().actors_here == 1);
        until("all actors run", || (0..3).all(hosts_one)).await;
        sleep(Duration::from_secs(30)).await;
        site.measured_savepoint(0).await;
        site.assert_recovers(0..3, LARGE).await;
    });
}

#[test]
fn an_unreadable_pack_is_replaced_when_its_index_or_a_delta_needs_it() {
    for is_restarted in [true, false] {
        on_simulated_ground(async {
            let mut site = Site::sharing(17, 3).await;
            create_bulks(&site.peer(0), 0..1, LARGE).await;
            let (first, _) = site.measured_savepoint(0).await;
            site.uploads.lock().unwrap().unreadable = site.shared_packs_of(&first);
            let mut state = noise(0, LARGE);
            if is_restarted {
                site.start(0..3).await;
                site.formed(0..3).await;
            } else {
                state[9] ^= 1;
                site.peer(0).ask_durable(&bulk_named(0), Fill(state.clone()), PATIENCE).await.unwrap();
            }
            site.peer(0).savepoint(Duration::from_secs(300)).await.unwrap();
            site.destroy(0..3);
            site.start(0..3).await;
            assert!(site.formed(0..3).await.ask(&bulk_named(0), Holds(state)).await.unwrap());
        });
    }
}

#[test]
fn a_failed_upload_frees_its_space() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let location = store.with_faults(|path, writes| {
            let mut fate = RequestFate::default();
            fate.error = (writes && path.ends_with(".1")).then_some(ErrorKind::StorageFull);
            fate
        });
        let setup = move |peer| {
            bulk::kinds(peer).savepoints(location.clone()).savepoint_every(Duration::from_hours(1))
        };
        let cluster = Cluster::simulated(World::new(18), 1, setup).await.unwrap();
        cluster.peer(0).savepoint(PATIENCE).await.unwrap();
        // This needs two packs.
        create_bulks(cluster.peer(0), 0..1, 17 << 20).await;
        cluster.peer(0).savepoint(PATIENCE * 4).await.unwrap_err();
        until("the first pack is deleted", || !store.paths().iter().any(|path| path.starts_with("packs/")))
            .await;
    });
}

#[test]
fn an_intact_savepoint_remains_if_verify_overlaps_an_upload_or_meets_an_error() {
    for overlaps in [true, false] {
        on_simulated_ground(async {
            let site = Site::sharing(19, 3).await;
            let (intact, _) = site.measured_savepoint(0).await;
            create_bulks(&site.peer(0), 0..1, LARGE).await;
            let (sharing, _) = site.measured_savepoint(0).await;
            site.measured_savepoint(0).await;
            site.flip_byte(&site.shared_packs_of(&sharing)[0], LARGE / 2);
            site.set_faults(0..3, Faults { latency: Duration::from_millis(100), ..Faults::default() });
            let heads = || site.store.paths().into_iter().rfind(|path| path.ends_with("/head"));
            let before = heads();
            let fails = AtomicBool::new(!overlaps);
            let location = site.store.with_faults(move |path, writes| {
                let mut fate = RequestFate::default();
                let is_hit = writes && path.ends_with(".part") && fails.swap(false, Ordering::Relaxed);
                fate.error = is_hit.then_some(ErrorKind::TimedOut);
                fate
            });
            let take = async {
                sleep(Duration::from_secs(if overlaps { 0 } else { 10 })).await;
                site.peer(0).savepoint(PATIENCE * 4).await.unwrap()
            };
            let verify = async {
                until("the head is written", || !overlaps || heads() != before).await;
                location.verify(&sharing).await.unwrap_err();
            };
            let (newest, ()) = tokio::join!(take, verify);
            sleep(Duration::from_secs(30)).await;
            location.verify(if overlaps { &intact } else { &newest }).await.unwrap();
        });
    }
}

#[test]
fn a_pack_that_is_found_corrupt_during_an_upload_is_not_published_again() {
    on_simulated_ground(async {
        let site = Site::sharing(20, 3).await;
        create_bulks(&site.peer(0), 0..1, LARGE).await;
        let (first, _) = site.measured_savepoint(0).await;
        site.flip_byte(&site.shared_packs_of(&first)[0], LARGE / 2);
        site.set_faults(0..3, Faults { upload: Duration::from_secs(5), ..Faults::default() });
        let (peer, location) = (site.peer(0), site.store.location());
        let (taken, ()) = tokio::join!(peer.savepoint(PATIENCE * 4), async {
            sleep(Duration::from_secs(2)).await;
            location.verify(&first).await.unwrap_err();
        });
        let error = taken.unwrap_err().to_string();
        assert!(error.contains("a bad pack"), "{error}");
        location.verify(&site.measured_savepoint(0).await.0).await.unwrap();
    });
}

#[test]
fn verify_has_an_unreadable_pack_replaced_or_says_that_it_cannot() {
    // The first read of a pack gets its index.
    for good_reads in [0, 1] {
        on_simulated_ground(async {
            let site = Site::sharing(21, 3).await;
            create_bulks(&site.peer(0), 0..3, LARGE).await;
            let (first, _) = site.measured_savepoint(0).await;
            let reader = |may_write: bool| {
                let (pack, reads) = (site.shared_packs_of(&first).remove(0), AtomicU32::new(0));
                site.store.with_faults(move |path, writes| {
                    let mut fate = RequestFate::default();
                    fate.error = (writes && !may_write).then_some(ErrorKind::PermissionDenied);
                    let is_description = !writes && path.strip_suffix("part") == pack.strip_suffix('0');
                    if is_description || (path == pack && reads.fetch_add(1, Ordering::Relaxed) >= good_reads)
                    {
                        fate.error = Some(ErrorKind::Other);
                    }
                    fate
                })
            };
            for may_write in [false, true] {
                let error = reader(may_write).verify(&first).await.unwrap_err().to_string();
                assert_eq!(error.contains("refused to record"), !may_write, "{error}");
            }
            let (second, uploaded) = site.measured_savepoint(0).await;
            assert!(uploaded < 2 * LARGE, "{uploaded} bytes were uploaded");
            reader(true).verify(&second).await.unwrap();
        });
    }
}

#[test]
fn a_recovery_that_cannot_read_a_pack_advises_an_older_savepoint() {
    on_simulated_ground(async {
        let mut site = Site::sharing(22, 3).await;
        create_bulks(&site.peer(0), 0..1, LARGE).await;
        let (older, _) = site.measured_savepoint(0).await;
        create_bulks(&site.peer(0), 1..2, LARGE).await;
        let (newer, _) = site.measured_savepoint(0).await;
        site.uploads.lock().unwrap().unreadable = site.shared_packs_of(&newer);
        site.destroy(0..3);
        // Only a peer with a name is returned before it has joined.
        site.machines.start(0, Some("named".parse().unwrap())).await.unwrap();
        sleep(Duration::from_secs(60)).await;
        let blockers = format!("{:?}", site.peer(0).report().blockers);
        assert!(blockers.contains("choose an older savepoint"), "{blockers}");
        site.store.location().restore(&older, OldCluster::IsStopped).await.unwrap();
        site.assert_recovers(0..1, LARGE).await;
    });
}
