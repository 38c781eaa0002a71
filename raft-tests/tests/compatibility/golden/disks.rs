//! What lies on the disks of a golden directory, as the store alone shows it, before any peer runs on them.

use standin::id::ActorId;
use standin::store::{RocksStore, Slot, Store};
use std::path::Path;

use super::DIRECTORIES;

fn open(folder: &Path, node: &str) -> RocksStore {
    RocksStore::open(&folder.join("disks").join(node)).unwrap_or_else(|e| panic!("{node}: {e}"))
}

/// How many versions of an actor's state a disk has.
fn versions(store: &RocksStore, kind: &str, key: &str) -> usize {
    store.copies_of(Some(&[&ActorId::new(kind, key).unwrap()])).unwrap().len()
}

/// Also for the writer: not everything is certain to be on a disk at the moment when the power goes out.
pub fn have_what_they_are_there_for(release: &str) {
    let folder = tempfile::tempdir().unwrap();
    DIRECTORIES.unpack(release, folder.path());
    for disk in std::fs::read_dir(folder.path().join("disks")).unwrap().map(Result::unwrap) {
        let node = disk.file_name().into_string().unwrap();
        let store = open(folder.path(), &node);
        for slot in [Slot::Identity, Slot::Vote, Slot::Purged] {
            assert!(store.get(slot).unwrap().is_some(), "{node}: {slot:?}");
        }
        assert!(store.snapshot().unwrap().is_some(), "{node} has no snapshot");
        let (first, last) = store.log_bounds().unwrap().expect("a log");
        assert!(1 < first && first < last, "{node}: a log from {first} to {last}");
        // Each is read, and its checksum compared.
        for key in store.copies_of(None).unwrap() {
            assert!(store.copy_get(&key).unwrap().is_some(), "{node}: {key:?}");
        }
        for actor in store.chunked_actors().unwrap() {
            let chunks: Vec<_> = store.chunks_of(&actor).unwrap().into_iter().collect();
            let found = store.chunks_get(&actor, &chunks).unwrap();
            assert!(!found.is_empty() && found.iter().all(Option::is_some), "{node}: chunks of {actor}");
        }
    }
    assert_eq!(versions(&open(folder.path(), "half"), "leaf", "half-0"), 2, "one is only half saved");
    for (node, key) in [("cut-1", "words"), ("cut-2", "noise")] {
        assert_eq!(versions(&open(folder.path(), node), "slab", key), 2, "{key}, which share chunks");
    }
}

#[test]
fn every_disk_of_every_release_opens_and_has_what_it_is_there_for() {
    DIRECTORIES.releases().iter().for_each(|release| have_what_they_are_there_for(release));
}
