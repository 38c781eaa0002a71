//! What passes: no room, and no free file.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::process::Command;
use std::thread;
use std::time::Duration;

use super::*;
use crate::clock::{BootClock, Clock};
use crate::golden::wait;
use crate::store::durably;

/// A file system of its own, of a few megabytes. Unmounted at the end.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let disk = Self(tempdir().unwrap());
        assert!(disk.command("mount", &["-t", "tmpfs", "-o", "size=48m", "tmpfs"]), "only root may mount");
        disk
    }

    fn command(&self, command: &str, arguments: &[&str]) -> bool {
        let status = Command::new(command).args(arguments).arg(self.0.path()).status();
        status.is_ok_and(|status| status.success())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        self.command("umount", &["-l"]);
    }
}

fn entry(index: u64) -> Vec<(u64, Vec<u8>)> {
    vec![(index, vec![index as u8; 64 << 10])]
}

/// Appends so many entries, one by one, and finds them all. Once the store has to wait, the shortage is ended.
fn append_through_a_shortage(store: &RocksStore, count: u64, end_it: impl FnOnce() + Send) {
    let until_it_waits = || {
        let (deadline, mut before) = (BootClock.now() + Duration::from_secs(60), store.condition());
        loop {
            thread::park_timeout(Duration::from_millis(500));
            let now = store.condition();
            if now.is_awaited && before.is_awaited && (now.done, now.bytes) == (before.done, before.bytes) {
                return;
            }
            assert!(BootClock.now() < deadline, "the store never had to wait");
            before = now;
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            until_it_waits();
            end_it();
        });
        for index in 0..count {
            wait(durably(|done| store.log_append(entry(index), done))).unwrap();
        }
    });
    let log = store.log_read(0..u64::MAX, usize::MAX).unwrap();
    assert!(log.into_iter().eq((0..count).flat_map(entry)), "something is missing");
}

#[test]
#[ignore = "make test-all: needs mount"]
fn needs_mount_a_disk_that_is_full_for_a_moment_delays_writes_and_loses_none() {
    let disk = SmallDisk::mount();
    let store = open(&disk.0).unwrap();
    let enlarge = || assert!(disk.command("mount", &["-o", "remount,size=400m"]));
    append_through_a_shortage(&store, 1600, enlarge);
}

#[test]
fn a_moment_without_a_free_file_delays_writes_and_loses_none() {
    // The limit is that of a process, and other tests need files.
    crate::util::isolated::in_own_process(without_a_free_file);
}

fn without_a_free_file() {
    let dir = tempdir().unwrap();
    let store = open(&dir).unwrap();
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: Some(200), maximum }).unwrap();
    let taken: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    // So much that the database begins new files.
    append_through_a_shortage(&store, 1000, || drop(taken));
    drop(store);
    assert_eq!(open(&dir).unwrap().log_bounds().unwrap(), Some((0, 999)));
}

#[tokio::test]
#[ignore = "make test-all: needs mount"]
async fn needs_mount_a_disk_that_stays_full_is_a_clear_error_and_loses_nothing_acknowledged() {
    let disk = SmallDisk::mount();
    let value = |index: u64| vec![index as u8; 64 << 10];
    let store = open(&disk.0).unwrap();
    let mut acknowledged = 0;
    let error = loop {
        let entry = vec![(acknowledged, value(acknowledged))];
        match durable(|done| store.log_append(entry, done)).await {
            Ok(()) => acknowledged += 1,
            Err(e) => break e,
        }
        assert!(acknowledged < 10_000, "the disk never filled up");
    };
    assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
    let later = durable(|done| store.put(Slot::Vote, b"v".to_vec(), done)).await.unwrap_err();
    assert_eq!(later.kind(), io::ErrorKind::StorageFull, "{later}");
    assert!(
        later.to_string().starts_with("the store rejects writes because an earlier write failed"),
        "{later}"
    );
    assert!(store.put_unsynced(Slot::Committed, vec![]).is_err());
    drop(store);
    // Whether it opens while the disk is still full is not promised; that it loses nothing is.
    drop(open(&disk.0));
    assert!(disk.command("mount", &["-o", "remount,size=200m"]));
    let store = open(&disk.0).unwrap();
    let log = store.log_read(0..u64::MAX, usize::MAX).unwrap();
    assert!(log.len() as u64 >= acknowledged, "{} of {acknowledged} are left", log.len());
    assert!(log.iter().zip(0..).all(|((index, bytes), n)| *index == n && *bytes == value(n)));
}

/// Copies are refused while there is still room for all that a peer cannot do without.
#[tokio::test]
#[ignore = "make test-all: needs mount"]
async fn needs_mount_a_disk_that_fills_up_with_copies_goes_on_and_takes_them_again_once_there_is_room() {
    let disk = SmallDisk::mount();
    let store = open(&disk.0).unwrap();
    let actor = ActorId::new("kind", "a").unwrap();
    let chunk = |n: u8| vec![([n; 32], Bytes::from(vec![n; 2 << 20]))];
    let mut held = vec![];
    let full = loop {
        let n = held.len() as u8;
        match durable(|done| store.chunks_put(&actor, chunk(n), done)).await {
            Ok(()) => held.push([n; 32]),
            Err(e) => break e,
        }
        assert!(held.len() < 48, "the disk never filled up");
    };
    assert_eq!(full.kind(), io::ErrorKind::StorageFull, "{full}");
    let short = vec![(copy("a", 1), Bytes::from_static(b"short"))];
    let refused = durable(|done| store.copies_put(short.clone(), done)).await;
    println!("{} chunks; then {full}; a short copy: {refused:?}", held.len());
    durable(|done| store.put(Slot::Vote, b"v".to_vec(), done)).await.unwrap();
    durable(|done| store.log_append(vec![(0, vec![7; 100 << 10])], done)).await.unwrap();
    let found = store.chunks_get(&actor, &held).unwrap();
    assert!(found.iter().zip(0..).all(|(found, n)| found.as_ref() == Some(&chunk(n)[0].1)));
    store.chunks_delete(&actor, &held[1..]).unwrap();
    durable(|done| store.put(Slot::Vote, b"w".to_vec(), done)).await.unwrap();
    durable(|done| store.chunks_put(&actor, chunk(99), done)).await.unwrap();
    durable(|done| store.copies_put(short, done)).await.unwrap();
}
