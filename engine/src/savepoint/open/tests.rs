//! The directory as a store. Tests with an object store are in `raft-tests`.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::time::UNIX_EPOCH;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::background::in_background;
use super::directory::DirectoryBucket;
use crate::archive::Bucket;

fn entries(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test]
async fn objects_are_written_read_listed_and_deleted_with_their_folders() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = DirectoryBucket::open(dir.path()).unwrap();
    assert_eq!(bucket.get("a/b/c", 0..9).await.unwrap(), None);
    assert_eq!(bucket.list("a").await.unwrap(), []);
    assert!(entries(dir.path()).is_empty());

    bucket.put("a/b/c", "old".into()).await.unwrap();
    bucket.put("a/b/c", "one two".into()).await.unwrap();
    bucket.put("ab", "".into()).await.unwrap();
    for (range, expected) in [(0..u64::MAX, "one two"), (2..5, "e t"), (4..99, "two"), (50..60, "")] {
        assert_eq!(bucket.get("a/b/c", range).await.unwrap().unwrap(), expected);
    }
    assert_eq!(bucket.list("a").await.unwrap(), [("a/b/c".to_owned(), 7)]);
    assert_eq!(bucket.list("").await.unwrap().len(), 2);

    for path in ["a/b/c", "a/b/c", "ab"] {
        bucket.delete(path).await.unwrap();
    }
    assert_eq!(entries(dir.path()), ["staging"]);
    assert!(entries(&dir.path().join("staging")).is_empty());
}

#[tokio::test]
async fn exactly_one_of_many_concurrent_creations_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = DirectoryBucket::open(dir.path()).unwrap();
    let results = join_all((0..16).map(|n| bucket.create("a/b", vec![n].into()))).await;
    let winners: Vec<u8> = (0..).zip(results).filter_map(|(n, won)| won.unwrap().then_some(n)).collect();
    assert_eq!(bucket.get("a/b", 0..99).await.unwrap().unwrap(), winners);
}

#[tokio::test]
async fn a_directory_that_vanishes_or_is_replaced_is_an_error_and_is_not_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let (root, elsewhere) = (dir.path().join("root"), dir.path().join("elsewhere"));
    fs::create_dir(&root).unwrap();
    let writer = DirectoryBucket::open(&root).unwrap();
    writer.put("a/b", "kept".into()).await.unwrap();
    let reader = DirectoryBucket::open(&root).unwrap();
    let every_request_fails = async || {
        for bucket in [&writer, &reader] {
            let errors = [
                bucket.get("a/b", 0..9).await.unwrap_err(),
                bucket.put("a/b", "new".into()).await.unwrap_err(),
                bucket.create("a/b", "new".into()).await.unwrap_err(),
                bucket.list("a").await.unwrap_err(),
                bucket.delete("a/b").await.unwrap_err(),
            ];
            assert!(errors.iter().all(|e| e.kind() == ErrorKind::NotFound), "{errors:?}");
        }
    };
    fs::rename(&root, &elsewhere).unwrap();
    every_request_fails().await;
    // An unmounted file system leaves an empty directory.
    fs::create_dir(&root).unwrap();
    every_request_fails().await;
    assert!(entries(&root).is_empty());

    fs::rename(&elsewhere, &root).unwrap();
    assert_eq!(reader.get("a/b", 0..9).await.unwrap().unwrap(), "kept");
}

#[tokio::test]
async fn a_write_removes_only_old_temporary_files() {
    let dir = tempfile::tempdir().unwrap();
    let staging = dir.path().join("staging");
    fs::create_dir(&staging).unwrap();
    File::create(staging.join("000000000000000a")).unwrap();
    for name in ["000000000000000b", "foreign"] {
        File::create(staging.join(name)).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }
    DirectoryBucket::open(dir.path()).unwrap().put("a", "a".into()).await.unwrap();
    assert_eq!(entries(&staging), ["000000000000000a", "foreign"]);
}

#[tokio::test]
async fn a_path_cannot_lead_out_of_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (root, outside) = (dir.path().join("root"), dir.path().join("outside"));
    fs::create_dir(&root).unwrap();
    fs::write(&outside, "private").unwrap();
    let bucket = DirectoryBucket::open(&root).unwrap();
    assert_eq!(bucket.delete("../outside").await.unwrap_err().kind(), ErrorKind::InvalidInput);
    assert_eq!(bucket.get(outside.to_str().unwrap(), 0..9).await.unwrap(), None);
}

#[tokio::test]
async fn a_request_runs_on_another_thread_and_is_cancelled_with_its_future() {
    let ((started, has_started), (alive, has_ended)) = (oneshot::channel(), oneshot::channel::<()>());
    let request = in_background(async move {
        let _alive = alive;
        started.send(std::thread::current().id()).unwrap();
        std::future::pending::<std::io::Result<()>>().await
    });
    tokio::select! {
        result = request => panic!("{result:?}"),
        thread = has_started => assert_ne!(thread.unwrap(), std::thread::current().id()),
    }
    has_ended.await.unwrap_err();
}
