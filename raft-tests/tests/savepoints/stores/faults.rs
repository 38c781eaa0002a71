//! Each fault of a store gives a clear error, and damages neither the job nor its savepoints.

use standin::actor::ActorRef;
use standin::identity::DevAuthority;
use standin::savepoint::{Location, OldCluster, SavepointError};
use standin::{Peer, Placement, WaitError};
use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::ballast::{Ballast, Length};
use super::proxy::{Action, Proxy, content_length};
use super::server::{BUCKET, SECRET_KEY, Server, location_at, options};
use super::{DEADLINE, Peers};
use crate::support::{Add, Counter};

/// Longer than a small request may take.
const SLOW_UPLOAD: Duration = Duration::from_secs(11);

/// A cluster of one peer with a counter, and a savepoint in which that counter is 1.
struct SavedJob {
    peers: Peers,
    authority: DevAuthority,
    counter: ActorRef<Counter>,
    first: String,
}

/// Repeats a call that can fail on a loaded machine.
async fn retried<T, E: std::fmt::Display>(call: impl AsyncFn() -> Result<T, E>) -> T {
    let end = Instant::now() + DEADLINE;
    loop {
        match call().await {
            Ok(value) => return value,
            Err(e) => assert!(Instant::now() < end, "{e}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

impl SavedJob {
    async fn start(location: &Location) -> Self {
        let authority = DevAuthority::create("test").unwrap();
        let peers = Peers::start(1, &authority, location).await.joined().await.unwrap();
        let counter = peers.all[0].create("a", Counter { n: 1 }, Placement::Here).await.unwrap();
        let mut job = Self { peers, authority, counter, first: String::new() };
        job.count().await;
        job.first = job.savepoint().await;
        job
    }

    fn peer(&self) -> &Peer {
        &self.peers.all[0]
    }

    async fn count(&self) -> u64 {
        retried(async || self.peer().ask_durable(&self.counter, Add(0), DEADLINE).await).await
    }

    /// Adds 1 exactly once, even if a lease lapses during the call.
    async fn increment(&self) {
        let target = self.count().await + 1;
        let add =
            async || self.peer().ask_durable(&self.counter, Add(target - self.count().await), DEADLINE).await;
        assert_eq!(retried(add).await, target);
    }

    async fn savepoint(&self) -> String {
        retried(async || self.peer().savepoint(DEADLINE).await).await
    }

    /// Checks that savepoints fail with this text, and that the job continues.
    async fn cannot_save(&self, expected: &str) {
        let fails = async || match self.peer().savepoint(DEADLINE).await {
            Ok(name) => panic!("{name} was taken although {expected}"),
            Err(e) if e.to_string().contains(expected) => Ok(()),
            Err(e) => Err(e),
        };
        retried(fails).await;
        self.increment().await;
    }

    /// Replaces the cluster with one that starts from a savepoint, and returns the counter.
    async fn restore(mut self, location: &Location, name: &str) -> u64 {
        self.peers.destroy().await;
        location.restore(name, OldCluster::IsStopped).await.unwrap();
        self.peers = Peers::start(1, &self.authority, location).await.joined().await.unwrap();
        let sum = self.count().await;
        self.peers.destroy().await;
        sum
    }
}

/// Checks that the first peer of a new job ends with this text.
async fn cannot_start(location: &Location, expected: &str) {
    let peers = Peers::start(1, &DevAuthority::create("test").unwrap(), location).await;
    match peers.joined().await.map(drop) {
        Err(WaitError::Failed(why)) => {
            assert!(why.contains(expected) && why.contains(&location.to_string()), "{why}");
            assert!(!why.contains(SECRET_KEY), "{why}");
        }
        other => panic!("{other:?} although {expected}"),
    }
}

async fn a_store_that_fails_for_a_while(server: &Server) {
    let (proxy, direct) = (Proxy::start(Some(server.address())).await, server.location("failing"));
    let job = SavedJob::start(&location_at(proxy.address, "failing")).await;
    proxy.set(|request| match request.starts_with("put ") {
        true => Action::Refuse(507, "InsufficientStorage"),
        false => Action::Forward,
    });
    job.cannot_save("the store is full").await;
    proxy.set(|_| Action::Refuse(403, "InvalidAccessKeyId"));
    job.cannot_save("the store denied access").await;
    // A web server in front of the store must not make it look empty.
    proxy.set(|_| Action::Refuse(404, ""));
    job.cannot_save("unexpected answer (HTTP 404)").await;
    proxy.set(|_| Action::Disconnect);
    job.cannot_save("the store cannot be reached").await;
    assert_eq!(direct.list().await.unwrap()[0].name, job.first);
    direct.verify(&job.first).await.unwrap();

    proxy.set(|_| Action::Forward);
    let name = job.savepoint().await;
    assert_eq!(job.restore(&direct, &name).await, 5);
}

async fn a_slow_store(server: &Server) {
    let proxy = Proxy::start(Some(server.address())).await;
    let location = location_at(proxy.address, "slow");
    let job = SavedJob::start(&location).await;
    let large = Ballast::new(0, 4_000_000);
    let large = job.peer().create("large", large, Placement::Here).await.unwrap();
    retried(async || job.peer().ask_durable(&large, Length, DEADLINE).await).await;

    let is_uploading = Arc::new(AtomicBool::new(false));
    let seen = is_uploading.clone();
    proxy.set(move |request| match content_length(request) > 1_000_000 {
        true => {
            seen.store(true, Ordering::Relaxed);
            Action::ForwardAfter(SLOW_UPLOAD)
        }
        false => Action::Forward,
    });
    let read_meanwhile = async {
        retried(async || is_uploading.load(Ordering::Relaxed).then_some(()).ok_or("no upload began")).await;
        location.verify(&job.first).await.unwrap();
        Instant::now()
    };
    let ((name, saved_at), read_at) =
        tokio::join!(async { (job.savepoint().await, Instant::now()) }, read_meanwhile);
    assert!(read_at < saved_at, "a read waited for an upload");
    assert!(location.verify(&name).await.unwrap().bytes > 4_000_000);
    job.peers.destroy().await;
}

async fn a_store_that_never_answers(server: &Server) {
    let proxy = Proxy::start(Some(server.address())).await;
    proxy.set(|_| Action::Ignore);
    let error = location_at(proxy.address, "silent").restore("any", OldCluster::IsStopped).await.unwrap_err();
    assert!(error.to_string().contains("the store did not answer within 10 s"), "{error}");
}

async fn wrong_settings(server: &Server) {
    let open = |text: &str, endpoint: &str, key| Location::open_with(text, options(endpoint, key)).unwrap();
    let (text, endpoint) = (format!("s3://{BUCKET}/wrong"), format!("http://{}", server.address()));
    cannot_start(&open(&text, &endpoint, "another secret"), "check that the credentials are valid").await;
    cannot_start(&open("s3://missing/wrong", &endpoint, SECRET_KEY), "the bucket does not exist").await;
    let untrusted = open(&text, &server.https_endpoint(), SECRET_KEY).list().await.unwrap_err();
    assert!(untrusted.to_string().contains("the store is not trusted"), "{untrusted}");
    assert_eq!(server.keys("wrong").await, [""; 0]);
}

async fn a_store_without_conditional_writes(server: &Server) {
    let proxy = Proxy::start(Some(server.address())).await;
    let location = location_at(proxy.address, "unconditional");
    proxy.set(|request| match request.contains("if-none-match") {
        true => Action::Refuse(501, "NotImplemented"),
        false => Action::Forward,
    });
    cannot_start(&location, "use a store with conditional writes").await;
    proxy.set(|_| Action::IgnoreCondition);
    cannot_start(&location, "ignores conditional writes").await;
    assert_eq!(server.keys("unconditional").await, [""; 0]);
}

/// Amazon S3 answers 409 to one of two concurrent writes. That does not mean that the object exists.
async fn a_conflict_between_writes(server: &Server) {
    let (proxy, direct) = (Proxy::start(Some(server.address())).await, server.location("conflict"));
    let job = SavedJob::start(&direct).await;
    job.peers.destroy().await;
    proxy.set(|request| match request.contains("if-none-match") && request.contains("/generations/") {
        true => Action::Refuse(409, "ConditionalRequestConflict"),
        false => Action::Forward,
    });
    let restored = location_at(proxy.address, "conflict").restore(&job.first, OldCluster::IsStopped).await;
    assert!(restored.as_ref().unwrap_err().to_string().contains("the store is busy"), "{restored:?}");
}

async fn the_location_of_another_job(server: &Server) {
    let location = server.location("taken");
    let job = SavedJob::start(&location).await;
    cannot_start(&location, "it belongs to another job").await;
    assert_eq!(server.keys("taken/generations").await, ["taken/generations/1"]);
    job.increment().await;
    let name = job.savepoint().await;
    assert_eq!(job.restore(&location, &name).await, 2);
}

async fn a_savepoint_with_a_corrupt_or_missing_part(server: &Server) {
    let location = server.location("damaged");
    let job = SavedJob::start(&location).await;
    job.increment().await;
    let name = job.savepoint().await;
    let is_rejected = async |expected: &str| {
        for result in [location.verify(&name).await, location.restore(&name, OldCluster::IsStopped).await] {
            assert!(
                matches!(&result, Err(SavepointError::Damaged(why)) if why.contains(expected)),
                "{result:?}"
            );
        }
    };
    let keys = server.keys(&format!("damaged/savepoints/{name}")).await;
    assert!(keys.len() >= 3, "{keys:?}");
    for key in &keys {
        let original = server.read(key).await;
        let mut changed = original.clone();
        *changed.last_mut().unwrap() ^= 1;
        server.write(key, &changed).await;
        is_rejected("corrupt").await;
        server.write(key, &original[..original.len() / 2]).await;
        is_rejected("is damaged").await;
        server.remove(key).await;
        is_rejected("is damaged").await;
        server.write(key, &original).await;
    }
    location.verify(&name).await.unwrap();
    server.remove(&keys[0]).await;
    assert!(location.list().await.unwrap()[0].problem.as_ref().unwrap().contains("missing"));
    assert_eq!(server.keys("damaged/generations").await, ["damaged/generations/1"]);
    let first = job.first.clone();
    assert_eq!(job.restore(&location, &first).await, 1);
}

/// The cases share a server, because it takes 15 seconds to start.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs seaweedfs"]
async fn needs_seaweedfs_each_fault_of_an_object_store_gives_a_clear_error_and_damages_nothing() {
    let server = &Server::start().await;
    let others = async {
        Box::pin(wrong_settings(server)).await;
        Box::pin(a_store_without_conditional_writes(server)).await;
        Box::pin(a_conflict_between_writes(server)).await;
        Box::pin(the_location_of_another_job(server)).await;
        Box::pin(a_savepoint_with_a_corrupt_or_missing_part(server)).await;
    };
    tokio::join!(
        Box::pin(a_store_that_fails_for_a_while(server)),
        Box::pin(a_slow_store(server)),
        Box::pin(a_store_that_never_answers(server)),
        others
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_vanishes_gives_a_clear_error_and_is_not_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let (path, elsewhere) = (dir.path().join("job"), dir.path().join("elsewhere"));
    fs::create_dir(&path).unwrap();
    let location = Location::open(path.to_str().unwrap()).unwrap();
    let job = SavedJob::start(&location).await;
    fs::rename(&path, &elsewhere).unwrap();
    job.cannot_save("the directory was removed, emptied or unmounted").await;
    assert!(!path.exists());
    fs::rename(&elsewhere, &path).unwrap();
    let name = job.savepoint().await;
    assert_eq!(job.restore(&location, &name).await, 2);
}

/// A small file system, which is unmounted when this is dropped.
struct Mount(tempfile::TempDir);

impl Drop for Mount {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(self.0.path()).status());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all: needs mount"]
async fn needs_mount_a_full_directory_gives_a_clear_error_and_damages_nothing() {
    let mount = Mount(tempfile::tempdir().unwrap());
    let path = mount.0.path();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"]).arg(path).status();
    assert!(mounted.unwrap().success());
    let location = Location::open(path.to_str().unwrap()).unwrap();
    let job = SavedJob::start(&location).await;
    fs::write(path.join("filler"), vec![1; 2 << 20]).unwrap_err();
    job.cannot_save("the store is full").await;
    location.verify(&job.first).await.unwrap();
    fs::remove_file(path.join("filler")).unwrap();
    let name = job.savepoint().await;
    assert_eq!(job.restore(&location, &name).await, 2);
}
