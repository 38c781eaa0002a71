//! Lists, verifies and restores a copy of each release's savepoint location.

use futures_util::future::join_all;
use standin::job::Job;
use standin::savepoint::{Location, OldCluster};
use standin::testing::{Cluster, MemoryLocation};
use std::fs;
use std::path::Path;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::{
    FINISHED_TASKS, FORWARDED, LedgerOrder, LocationRecord, PEERS, ShowLedger, TASKS, attachment, ledger,
    shared_attachment, squares, start_on,
};
use crate::archive::{Archive, SAVEPOINTS};
use crate::support::{PAST_LEASES, PATIENCE, on_simulated_ground};

/// Unpacks the location of each release that has one. The `required` releases must be among them.
pub(super) fn recorded(
    archive: &'static Archive,
    required: [&str; 2],
) -> impl Iterator<Item = (TempDir, LocationRecord)> {
    let releases = archive.releases();
    assert!(required.iter().all(|it| releases.contains(&(*it).to_owned())), "{releases:?}");
    releases.into_iter().map(move |release| {
        let dir = tempfile::tempdir().unwrap();
        archive.unpack(&release, dir.path());
        let record = serde_json::from_slice(&fs::read(dir.path().join("record.json")).unwrap()).unwrap();
        (dir, record)
    })
}

pub(super) fn load(unpacked: &Path) -> MemoryLocation {
    let (store, root) = (MemoryLocation::new("copy"), unpacked.join("location"));
    let mut pending = vec![root.clone()];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else {
            store.set(path.strip_prefix(&root).unwrap().to_str().unwrap(), Some(fs::read(&path).unwrap()));
        }
    }
    store
}

/// Checks what the last savepoint of a generation had, and that the cluster continues from there.
async fn check_actors(cluster: &Cluster, record: &LocationRecord, generation: u64) {
    let peer = cluster.peer(1);
    let show = async |key| peer.ask(&ledger(key), ShowLedger).await.unwrap();
    assert_eq!(show("small").await.numbers, Vec::from_iter(1..=generation));
    assert!(show("large").await.attachment == attachment(), "the large state differs");
    if record.has_delta {
        assert!(show("shared").await.attachment == shared_attachment(), "the state in a delta differs");
    }
    peer.ask_durable(&ledger("sender"), LedgerOrder::Forward(FORWARDED), PATIENCE).await.unwrap();
    sleep(PAST_LEASES).await;
    assert_eq!(show("receiver").await.numbers, Vec::from_iter(0..=FORWARDED));
    peer.savepoint(PATIENCE).await.unwrap();
}

#[tokio::test]
async fn the_savepoints_of_every_release_are_listed_and_verified() {
    for (dir, record) in recorded(&SAVEPOINTS, ["level-5", "f4bc557"]) {
        let location = Location::open(dir.path().join("location").to_str().unwrap()).unwrap();
        let listed = location.list().await.unwrap();
        let found = Vec::from_iter(listed.iter().map(|it| (it.name.clone(), it.generation.unwrap())));
        assert_eq!(found, record.savepoints);
        for savepoint in listed {
            assert_eq!(savepoint.is_kept, record.kept.contains(&savepoint.name), "{savepoint:?}");
            assert_eq!(location.verify(&savepoint.name).await, Ok(savepoint));
        }
    }
}

#[test]
fn empty_machines_recover_the_job_of_every_release_without_repeating_a_finished_task() {
    on_simulated_ground(async {
        for (dir, record) in recorded(&SAVEPOINTS, ["level-5", "f4bc557"]) {
            let cluster = start_on(&load(dir.path()), &record.token.parse().unwrap(), |peer| peer).await;
            check_actors(&cluster, &record, 2).await;
            let programs = cluster.peers().map(async |peer| {
                let job = Job::on(peer.clone()).await.unwrap();
                squares(&job, false).await.unwrap()
            });
            let results = timeout(2 * PATIENCE, join_all(programs)).await.expect("the stage finishes");
            assert_eq!(results, vec![Vec::from_iter((0..TASKS).map(|n| (n * n, n < FINISHED_TASKS))); PEERS]);
        }
    });
}

#[test]
fn an_operator_restores_an_earlier_generation_of_every_release() {
    on_simulated_ground(async {
        for (dir, record) in recorded(&SAVEPOINTS, ["level-5", "f4bc557"]) {
            let store = load(dir.path());
            let (name, _) = record.savepoints.iter().find(|(_, generation)| *generation == 1).unwrap();
            store.location().restore(name, OldCluster::MayBeRunning).await.unwrap();
            let cluster = start_on(&store, &record.token.parse().unwrap(), |peer| peer).await;
            check_actors(&cluster, &record, 1).await;
        }
    });
}
