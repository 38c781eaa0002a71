//! Retention in a store whose deletions take long enough to overlap other requests.

use standin::savepoint::{Location, SavepointError};
use standin::testing::{Cluster, MemoryLocation, RequestFate, World};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::sleep;

use crate::site::{bulk_named, create_bulks};
use crate::support::bulk::{self, Fill, noise};
use crate::support::{PATIENCE, on_simulated_ground};

const LENGTH: usize = 30_000;
const SECOND: Duration = Duration::from_secs(1);

/// One peer, whose deletions and reads of markers take `delay`.
async fn start(store: &MemoryLocation, delay: Duration) -> Cluster {
    let contents = store.clone();
    let location = store.with_faults(move |path, writes| {
        let mut fate = RequestFate::default();
        let is_data = path.starts_with("packs/") || path.starts_with("savepoints/");
        if (writes || path.contains("/reading-")) && is_data && contents.get(path).is_some() {
            fate.request_delay = delay;
        }
        fate
    });
    let setup = move |peer| bulk::kinds(peer).cut_from(2000).savepoints(location.clone());
    let cluster = Cluster::simulated(World::new(1), 1, setup).await.unwrap();
    create_bulks(cluster.peer(0), 0..1, LENGTH).await;
    cluster
}

/// Takes a savepoint that shares no pack with earlier ones, after a pause.
async fn save_later(cluster: &Cluster, seed: u64) -> String {
    sleep(SECOND * 10).await;
    cluster.peer(0).ask_durable(&bulk_named(0), Fill(noise(seed, LENGTH)), PATIENCE).await.unwrap();
    cluster.peer(0).savepoint(PATIENCE).await.unwrap()
}

fn slow_operator(store: &MemoryLocation, write_ms: u64, may_delete: bool) -> Location {
    let contents = store.clone();
    store.with_faults(move |path, writes| {
        let mut fate = RequestFate::default();
        fate.request_delay = Duration::from_millis(if writes { write_ms } else { 0 });
        fate.error =
            (writes && !may_delete && contents.get(path).is_some()).then_some(ErrorKind::PermissionDenied);
        fate
    })
}

#[test]
fn a_savepoint_stays_whole_if_any_call_of_keep_has_succeeded_during_its_deletion() {
    for (first_ms, second_ms, may_delete) in [(0, 1000, true), (500, 0, true), (4000, 0, false)] {
        on_simulated_ground(async {
            let store = MemoryLocation::new("job");
            let cluster = start(&store, SECOND).await;
            let name = save_later(&cluster, 1).await;
            for seed in 2..5 {
                save_later(&cluster, seed).await;
            }
            sleep(SECOND / 5).await;
            let first = slow_operator(&store, first_ms, may_delete).keep(&name).await;
            let second = slow_operator(&store, second_ms, true).keep(&name).await;
            for seed in 5..7 {
                save_later(&cluster, seed).await;
            }
            let (is_whole, is_in_time) = (store.location().verify(&name).await.is_ok(), first_ms < 800);
            assert_eq!([first.is_ok(), second.is_ok(), is_whole], [is_in_time; 3], "after {first_ms} ms");
            assert_eq!(store.location().delete(&name).await.is_ok(), is_in_time);
        });
    }
}

#[test]
fn a_deletion_yields_to_a_keep_that_starts_after_its_checks() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let cluster = start(&store, SECOND).await;
        let (name, operator) = (save_later(&cluster, 1).await, slow_operator(&store, 1000, true));
        save_later(&cluster, 2).await;
        let (deleted, ()) = tokio::join!(operator.delete(&name), async {
            sleep(SECOND / 5).await;
            store.location().keep(&name).await.unwrap();
        });
        assert!(deleted.unwrap_err().to_string().contains("it has just been kept"));
        assert!(store.location().verify(&name).await.unwrap().is_kept);
    });
}

#[test]
fn a_deletion_yields_to_a_keep_that_is_still_writing() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let cluster = start(&store, SECOND).await;
        let (name, operator) = (save_later(&cluster, 1).await, slow_operator(&store, 1000, true));
        save_later(&cluster, 2).await;
        let (kept, deleted) = tokio::join!(operator.keep(&name), async {
            sleep(SECOND * 3 / 2).await;
            store.location().keep(&name).await.unwrap();
            store.location().delete(&name).await
        });
        assert!(kept.is_ok() && deleted.is_err());
        store.location().verify(&name).await.unwrap();
    });
}

#[test]
fn packs_are_freed_although_a_deletion_takes_longer_than_the_interval_between_savepoints() {
    on_simulated_ground(async {
        let store = MemoryLocation::new("job");
        let cluster = start(&store, SECOND * 12).await;
        for seed in 1..60 {
            save_later(&cluster, seed).await;
            let packs = store.paths().into_iter().filter(|path| path.starts_with("packs/"));
            let bytes: usize = packs.map(|path| store.get(&path).unwrap().len()).sum();
            assert!(bytes < 12 * LENGTH, "{bytes} bytes are stored after {seed} savepoints");
        }
    });
}

/// Each request and each reply takes this many milliseconds.
fn distant(store: &MemoryLocation, delay_ms: u64) -> Location {
    store.with_faults(move |_, _| {
        let mut fate = RequestFate::default();
        fate.request_delay = Duration::from_millis(delay_ms);
        fate.reply_delay = fate.request_delay;
        fate
    })
}

/// One peer with a distant store, and the name of the savepoint that its next one replaces.
async fn before_retention(store: &MemoryLocation) -> (Cluster, String) {
    let location = distant(store, 50);
    let setup = move |peer| bulk::kinds(peer).savepoints(location.clone());
    let cluster = Cluster::simulated(World::new(1), 1, setup).await.unwrap();
    let mut names = vec![];
    for _ in 0..3 {
        names.push(cluster.peer(0).savepoint(PATIENCE).await.unwrap());
        sleep(SECOND * 4).await;
    }
    (cluster, names.remove(0))
}

async fn after<T>(delay_ms: u64, call: impl Future<Output = T>) -> T {
    sleep(Duration::from_millis(delay_ms)).await;
    call.await
}

#[test]
fn a_reader_that_meets_retention_finds_its_savepoint_intact_or_replaced() {
    let mut are_intact = vec![];
    for delay_ms in (0..3000).step_by(100) {
        on_simulated_ground(async {
            let store = MemoryLocation::new("job");
            let ((cluster, name), reader) = (before_retention(&store).await, distant(&store, 50));
            let (taken, verified) =
                tokio::join!(cluster.peer(0).savepoint(PATIENCE), after(delay_ms, reader.verify(&name)));
            taken.unwrap();
            assert!(
                matches!(verified, Ok(_) | Err(SavepointError::Refused(_))),
                "{delay_ms} ms: {verified:?}"
            );
            are_intact.push(verified.is_ok());
        });
    }
    assert!(are_intact.contains(&true) && are_intact.contains(&false), "the reader has missed the deletion");
}

#[test]
fn a_deletion_that_yields_to_a_reader_brings_back_no_savepoint_that_the_leader_has_emptied() {
    for (leader_ms, reader_ms) in (3..8).flat_map(|n| (4..11).map(move |m| (n * 300, m * 300))) {
        on_simulated_ground(async move {
            let store = MemoryLocation::new("job");
            let ((cluster, name), operator) = (before_retention(&store).await, distant(&store, 150));
            store.location().keep(&name).await.unwrap();
            let (_, deleted, _) = tokio::join!(
                after(leader_ms, cluster.peer(0).savepoint(PATIENCE)),
                operator.delete(&name),
                after(reader_ms, operator.verify(&name))
            );
            sleep(SECOND * 5).await;
            let verified = store.location().verify(&name).await;
            let context = format!("{leader_ms} and {reader_ms} ms: {deleted:?}, {verified:?}");
            assert!(!matches!(verified, Err(SavepointError::Damaged(_))), "{context}");
            assert!(deleted.is_ok() || verified.is_ok(), "{context}");
        });
    }
}
