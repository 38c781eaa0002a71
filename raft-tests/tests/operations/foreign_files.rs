//! The library deletes and overwrites only files that it created.

use standin::identity::Authority;
use standin::store::RocksStore;
use std::fs;
use std::path::{Path, PathBuf};

const TEXT: &str = "a user's data";

fn user_file(dir: &Path, name: &str) -> PathBuf {
    let path = dir.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, TEXT).unwrap();
    path
}

#[test]
fn a_directory_with_files_under_the_stores_names_is_rejected_and_left_unchanged() {
    for name in ["snapshots/2024", "packs/1", "db/000003.log", "mark"] {
        let dir = tempfile::tempdir().unwrap();
        let path = user_file(dir.path(), name);
        for _ in 0..2 {
            let why = RocksStore::open(dir.path()).err().expect(name).to_string();
            assert!(why.contains(name) && why.contains("choose an empty directory"), "{why}");
        }
        assert_eq!(fs::read_to_string(path).unwrap(), TEXT);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was created");
    }
}

#[test]
fn files_with_other_names_are_kept_in_a_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let mut paths = vec![user_file(dir.path(), "notes.txt"), user_file(dir.path(), "lost+found/1")];
    drop(RocksStore::open(dir.path()).unwrap());
    paths.extend(["snapshots/007", "packs/007"].map(|name| user_file(dir.path(), name)));
    drop(RocksStore::open(dir.path()).unwrap());
    for path in paths {
        assert_eq!(fs::read_to_string(path).unwrap(), TEXT);
    }
}

#[test]
fn the_stores_subdirectories_may_be_new_file_systems() {
    let dir = tempfile::tempdir().unwrap();
    let paths = ["db", "packs", "snapshots"].map(|name| dir.path().join(name).join("lost+found"));
    paths.iter().for_each(|path| fs::create_dir_all(path).unwrap());
    for _ in 0..2 {
        drop(RocksStore::open(dir.path()).unwrap());
    }
    assert!(paths.iter().all(|path| path.is_dir()));
}

#[test]
fn saving_revocations_replaces_no_other_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = user_file(dir.path(), "revoked.txt.new");
    Authority::create("test").unwrap().save_revocations(dir.path()).unwrap();
    assert_eq!(fs::read_to_string(path).unwrap(), TEXT);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no temporary file is left");
}
