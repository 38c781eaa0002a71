//! Records a savepoint location for a release.

use futures_util::future::join_all;
use standin::Placement;
use standin::identity::Token;
use standin::job::Job;
use standin::testing::{Cluster, MemoryLocation};
use std::fs;
use std::path::Path;
use tokio::time::sleep;

use super::{
    DELIVERED, FINISHED_TASKS, FORWARDED, LedgerOrder, LocationRecord, PEERS, Recording, SavedLedger,
    ShowLedger, attachment, ledger, shared_attachment, squares, start_on,
};
use crate::archive::{Archive, SAVEPOINTS};
use crate::support::{PAST_LEASES, PATIENCE, on_simulated_ground};

async fn order(cluster: &Cluster, key: &str, order: LedgerOrder) {
    cluster.peer(0).ask_durable(&ledger(key), order, PATIENCE).await.unwrap();
}

/// Changes the ledger `shared` after a savepoint, so that all later savepoints have it as a delta.
async fn create_delta(cluster: &Cluster, store: &MemoryLocation) {
    let mut draft = SavedLedger { numbers: vec![], attachment: shared_attachment() };
    draft.attachment[0] ^= 1;
    cluster.peer(0).create("shared", draft, Placement::Here).await.unwrap();
    let name = cluster.peer(0).savepoint(PATIENCE).await.unwrap();
    store.location().keep(&name).await.unwrap();
    order(cluster, "shared", LedgerOrder::Attach(shared_attachment())).await;
}

/// The description of a shared part ends with its base, which is nil unless the part is a delta.
fn has_delta(store: &MemoryLocation) -> bool {
    const NIL: u8 = 0xc0;
    store.paths().iter().any(|path| path.ends_with(".part") && !store.get(path).unwrap().ends_with(&[NIL]))
}

async fn create_actors(cluster: &Cluster) {
    let large = SavedLedger { numbers: vec![], attachment: attachment().into() };
    cluster.peer(0).create("large", large, Placement::Here).await.unwrap();
    for (at, key) in ["small", "sender", "receiver"].into_iter().enumerate() {
        cluster.peer(at).create(key, SavedLedger::default(), Placement::Here).await.unwrap();
    }
    for number in 0..DELIVERED {
        order(cluster, "sender", LedgerOrder::Forward(number)).await;
    }
    sleep(PAST_LEASES).await;
    let received = cluster.peer(0).ask_durable(&ledger("receiver"), ShowLedger, PATIENCE).await.unwrap();
    assert_eq!(received.numbers, Vec::from_iter(0..DELIVERED));
    for number in DELIVERED..FORWARDED {
        order(cluster, "sender", LedgerOrder::Forward(number)).await;
    }
}

async fn run_half_of_the_job(cluster: &Cluster) {
    let jobs = join_all(cluster.peers().map(|peer| Job::on(peer.clone()))).await;
    let mut results = Vec::from_iter(jobs.iter().map(|job| squares(job.as_ref().unwrap(), true).results()));
    for _ in 0..FINISHED_TASKS {
        results[0].next().await.unwrap().unwrap();
    }
    // A result is visible before it is durable, but a routine checkpoint follows within a second.
    sleep(PAST_LEASES).await;
}

/// Appends the number of the generation to the ledger `small`, takes a savepoint, and loses all machines.
async fn end_generation(mut cluster: Cluster, generation: u64) {
    order(&cluster, "small", LedgerOrder::Append(generation)).await;
    cluster.peer(0).savepoint(PATIENCE).await.unwrap();
    // The leader deletes old savepoints in the background.
    sleep(PAST_LEASES).await;
    (0..PEERS).for_each(|at| cluster.kill(at));
}

fn dump(store: &MemoryLocation, dir: &Path) {
    for path in store.paths() {
        let file = dir.join(&path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, store.get(&path).unwrap()).unwrap();
    }
}

/// Writes a location to a release's archive.
pub(super) async fn pack(store: &MemoryLocation, token: &Token, archive: &Archive, release: &str) {
    let listed = store.location().list().await.unwrap();
    let kept = listed.iter().filter(|it| it.is_kept).map(|it| it.name.clone()).collect();
    let savepoints = listed.into_iter().map(|it| (it.name, it.generation.unwrap())).collect();
    let record = LocationRecord { token: token.expose(), savepoints, kept, has_delta: has_delta(store) };
    let dir = tempfile::tempdir().unwrap();
    dump(store, &dir.path().join("location"));
    fs::write(dir.path().join("record.json"), serde_json::to_string(&record).unwrap() + "\n").unwrap();
    archive.pack(dir.path(), release);
}

#[test]
#[ignore = "make golden"]
fn record_a_savepoint_location() {
    let release = std::env::var("STANDIN_GOLDEN").expect("STANDIN_GOLDEN names the release");
    on_simulated_ground(async {
        let (store, token) = (MemoryLocation::new("recorded"), Token::generate().unwrap());
        let first = start_on(&store, &token, |peer| peer.resource(Recording)).await;
        create_delta(&first, &store).await;
        create_actors(&first).await;
        end_generation(first, 1).await;
        let second = start_on(&store, &token, |peer| peer.resource(Recording)).await;
        run_half_of_the_job(&second).await;
        end_generation(second, 2).await;
        assert!(has_delta(&store), "{:?}", store.paths());
        pack(&store, &token, &SAVEPOINTS, &release).await;
    });
}
