//! Upgrades with really different binaries: `scripts/older` compiles `peer.rs` against the library of each commit.
//!
//! `make test-upgrade` builds that program against each release, all with the current dependencies. It rolls real
//! processes forward and back under load, with kills and empty replacements.

#[expect(dead_code, reason = "the tests use only the types of this program")]
#[allow(unexpected_cfgs, reason = "`scripts/older` sets `older`")]
mod peer;
mod site;

use standin::protocol::level::Level;
use standin::savepoint::{Location, OldCluster};
use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};

use peer::PeerTask;
use site::{FREQUENT_SNAPSHOTS, MixedCluster, binary, eventually};

const PEERS: usize = 5;
/// After this many entries, the start of the log has been purged: Raft purges 256 entries at a time.
const ENTRIES_UNTIL_PURGE: u64 = 256 + 2 * FREQUENT_SNAPSHOTS;

/// The program of an earlier commit, and today's.
fn old_and_new(name: &str) -> (PathBuf, PathBuf) {
    let (old, new) = (binary(name), binary("current"));
    let [old_digest, new_digest] = [&old, &new].map(|path| {
        let mut hasher = DefaultHasher::new();
        hasher.write(&std::fs::read(path).unwrap());
        hasher.finish()
    });
    println!("digests of the binaries: {name} {old_digest:016x}, current {new_digest:016x}");
    assert_ne!(old_digest, new_digest);
    (old, new)
}

/// Replaces a peer by an empty one of another binary. All peers must run the same binary before: then it is that one
/// which leads, admits the newcomer, sends it a snapshot, and has written the checkpoint that it restores.
async fn replace_by_other_binary(cluster: &mut MixedCluster, at: usize, binary: &Path) {
    cluster.kill(at).await;
    cluster.erase(at);
    cluster.restart(at, binary).await;
    println!("{}", cluster.logged(at, "installed a snapshot from the leader").await);
}

/// Waits until finalizing is refused for a reason. A lapsed lease may cause other refusals meanwhile.
async fn expect_blocker(cluster: &MixedCluster, reason: &str) {
    let why = eventually(reason, async || {
        let why = cluster.perform(0, PeerTask::Finalize).await.expect_err("the upgrade was finalized");
        if why.contains(reason) { Ok(why) } else { Err(why) }
    });
    println!("{}", why.await);
}

/// Starts the old binary on a directory after finalizing. It must fail, and name the cause and the remedy.
async fn expect_refusal(cluster: &mut MixedCluster, at: usize, old: &Path) -> String {
    cluster.launch(at, old).await;
    let why = cluster.join(at).await.expect_err("the old binary has joined");
    println!("{why}");
    for part in ["this cluster uses level", "but this program supports only up to", "a later release"] {
        assert!(why.contains(part), "{why}");
    }
    cluster.kill(at).await;
    why
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_five_peers_roll_from_the_baseline_partly_back_and_forward_again() {
    roll_partly_back_and_forward_again("baseline", 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_five_peers_roll_from_ca39c9c_partly_back_and_forward_again() {
    roll_partly_back_and_forward_again("ca39c9c", 5).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_five_peers_roll_from_f4bc557_partly_back_and_forward_again() {
    roll_partly_back_and_forward_again("f4bc557", 7).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_a_running_client_follows_a_rollback_to_f4bc557() {
    let (old, new) = old_and_new("f4bc557");
    let mut cluster = MixedCluster::start(3, &old).await;
    let client = cluster.client().await;
    for binary in [&new, &old] {
        for at in 0..3 {
            cluster.restart(at, binary).await;
        }
        cluster.read_all_with(&client).await;
    }
    cluster.stop_load_and_check().await;
}

/// Upgrades a cluster of a release that supports levels up to `level`. If that is the newest level, the release neither
/// blocks finalizing nor is refused afterwards.
async fn roll_partly_back_and_forward_again(release: &str, level: u64) {
    let (old, new) = old_and_new(release);
    let raises_level = level < Level::NEWEST.number();
    let mut cluster = MixedCluster::start(PEERS, &old).await;
    cluster.advance(0, ENTRIES_UNTIL_PURGE).await;

    replace_by_other_binary(&mut cluster, 4, &new).await;
    if raises_level {
        // The members declare different levels, so the binaries differ in more than their bytes.
        expect_blocker(&cluster, &format!("peer-0 supports level {level}, not")).await;
    }
    cluster.roll(0, &new).await;
    cluster.restart(1, &old).await;
    cluster.restart(0, &new).await;
    for at in 1..4 {
        cluster.roll(at, &new).await;
    }

    replace_by_other_binary(&mut cluster, 3, &old).await;
    if raises_level {
        expect_blocker(&cluster, &format!("peer-3 supports level {level}, not")).await;
    }
    cluster.roll(0, &old).await;
    cluster.restart(4, &old).await;

    cluster.roll(4, &new).await;
    cluster.restart(3, &new).await;
    cluster.roll(0, &new).await;
    cluster.kill(2).await;
    // Until its lease has expired, a dead member counts as up.
    eventually("peer-2 is down", async || {
        let view = cluster.view(0).await;
        view.down.iter().any(|node| node.as_str() == "peer-2").then_some(()).ok_or(format!("{view:?}"))
    })
    .await;
    if raises_level {
        expect_blocker(&cluster, "peer-2 is down").await;
    }
    cluster.restart(2, &new).await;
    eventually("finalizing", async || cluster.perform(0, PeerTask::Finalize).await).await;

    cluster.kill(1).await;
    if raises_level {
        // Its own log refuses it if the raise arrived before the kill, and otherwise the leader does.
        expect_refusal(&mut cluster, 1, &old).await;
    } else {
        cluster.restart(1, &old).await;
    }
    cluster.restart(1, &new).await;
    cluster.stop_load_and_check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_the_baseline_refuses_a_finalized_directory_without_a_leader() {
    let (old, new) = old_and_new("baseline");
    let mut cluster = MixedCluster::start(3, &old).await;
    // With a new program, the raise is followed by another entry that the old binary cannot decode.
    cluster.program = 1;
    cluster.roll(2, &new).await;
    cluster.snapshot_interval = 1_000_000;
    cluster.roll(1, &new).await;
    cluster.roll(0, &new).await;
    cluster.stop_load_and_check().await;
    eventually("finalizing", async || cluster.perform(0, PeerTask::Finalize).await).await;
    cluster.kill(0).await;
    cluster.start_load();
    cluster.advance(2, 3 * FREQUENT_SNAPSHOTS).await;
    cluster.kill_all().await;

    // The raise is at the end of the first peer's log, in the middle of the second one's, and in a snapshot.
    for (at, source) in ["the log", "the log", "the snapshot"].into_iter().enumerate() {
        let why = expect_refusal(&mut cluster, at, &old).await;
        assert!(why.contains(source), "{why}");
    }
    for at in 0..3 {
        cluster.launch(at, &new).await;
    }
    for at in 0..3 {
        cluster.join(at).await.unwrap();
    }
    cluster.settle().await;
    cluster.stop_load_and_check().await;
}

/// Waits until the status gives a reason for which there are no savepoints, and checks that none is taken.
async fn expect_no_savepoint(cluster: &MixedCluster, location: &Location, reason: &str) {
    let why = eventually(reason, async || match cluster.perform(0, PeerTask::CheckSavepoints).await {
        Err(why) if why.contains(reason) => Ok(why),
        other => Err(format!("{other:?}")),
    });
    println!("{}", why.await);
    cluster.perform(0, PeerTask::Savepoint).await.expect_err("a savepoint was taken");
    assert_eq!(location.list().await, Ok(vec![]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_a_cluster_rolled_from_the_baseline_takes_its_first_savepoint_and_is_restored() {
    let ((old, new), dir) = (old_and_new("baseline"), tempfile::tempdir().unwrap());
    let location = Location::open(dir.path().to_str().unwrap()).unwrap();
    let newest =
        async || location.list().await.unwrap().into_iter().next().ok_or("none is listed".to_owned());
    let mut cluster = MixedCluster::start(3, &old).await;
    cluster.advance(0, 2 * FREQUENT_SNAPSHOTS).await;

    cluster.savepoints = dir.path().to_str().map(str::to_owned);
    cluster.roll(0, &new).await;
    expect_no_savepoint(&cluster, &location, "peer-1 does not have the same `savepoints`").await;
    cluster.roll(1, &new).await;
    cluster.roll(2, &new).await;
    expect_no_savepoint(&cluster, &location, "run `standin upgrade finalize`").await;
    eventually("finalizing", async || cluster.perform(0, PeerTask::Finalize).await).await;
    let first = eventually("the first savepoint, without a request", &newest).await;
    println!("{:?}", location.verify(&first.name).await.unwrap());
    eventually("a status without a problem", async || cluster.perform(0, PeerTask::CheckSavepoints).await)
        .await;

    let acknowledged = cluster.acknowledged();
    eventually("a savepoint under load", async || cluster.perform(0, PeerTask::Savepoint).await).await;
    let second = newest().await.unwrap();
    cluster.stop_load_and_check().await;
    cluster.kill_all().await;
    println!("{:?}", location.restore(&second.name, OldCluster::IsStopped).await.unwrap());
    for at in 0..3 {
        cluster.erase(at);
        cluster.launch(at, &new).await;
    }
    for at in 0..3 {
        cluster.join(at).await.unwrap();
    }
    cluster.expect_only(acknowledged);
    cluster.start_load();
    cluster.settle().await;
    cluster.stop_load_and_check().await;
}

/// A release before the baseline shares no cluster with this one, and is upgraded by a full stop.
async fn upgrade_by_full_stop(release: &str) {
    let (old, new) = old_and_new(release);
    let remedy = "stop all peers of the older release, and then start the newer one";
    let mut cluster = MixedCluster::start(3, &old).await;
    cluster.advance(0, 2 * FREQUENT_SNAPSHOTS).await;

    cluster.kill(2).await;
    cluster.launch(2, &new).await;
    println!("{}", cluster.logged(2, remedy).await);
    assert!(!cluster.view(2).await.is_settled);
    // The old binary still works on the directory that the new one has opened.
    cluster.restart(2, &old).await;
    cluster.stop_load_and_check().await;

    // One peer is forgotten in the upgrade. It cannot know what to do, so the others say it.
    cluster.kill_all().await;
    for at in 0..2 {
        cluster.launch(at, &new).await;
    }
    for at in 0..2 {
        cluster.join(at).await.unwrap();
    }
    cluster.launch(2, &old).await;
    println!("{}", cluster.logged(0, remedy).await);
    assert!(!cluster.view(2).await.is_settled);
    cluster.start_load();
    cluster.restart(2, &new).await;
    eventually("finalizing", async || cluster.perform(0, PeerTask::Finalize).await).await;
    cluster.stop_load_and_check().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_2a3b924_is_refused_in_a_mixed_cluster_and_upgraded_by_a_full_stop() {
    upgrade_by_full_stop("2a3b924").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_history_c205d37_is_refused_in_a_mixed_cluster_and_upgraded_by_a_full_stop() {
    upgrade_by_full_stop("c205d37").await;
}
