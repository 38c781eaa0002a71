//! The directories that a peer keeps using stay the same when the program changes its working directory.

use std::env::set_current_dir;
use std::path::Path;

use crate::golden::wait;
use crate::id::NodeId;
use crate::identity::{Identity, IdentityDir};
use crate::store::{RocksStore, Store, durably};
use crate::util::isolated::in_own_process;

#[test]
fn the_store_and_the_identity_survive_a_change_of_the_working_directory() {
    in_own_process(|| {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let identity = || Identity::development("local", &NodeId::new("one").unwrap()).unwrap();
        set_current_dir(&first).unwrap();
        identity().save("identity").unwrap();
        let (mut watched, _) = IdentityDir::open(Path::new("identity")).unwrap();
        let store = RocksStore::open(Path::new("data")).unwrap();

        set_current_dir(&second).unwrap();
        wait(durably(|done| store.put_snapshot(b"meta".to_vec(), b"state".to_vec(), done))).unwrap();
        std::fs::remove_dir_all(first.path().join("identity")).unwrap();
        identity().save(first.path().join("identity")).unwrap();
        assert!(watched.look(|_| Ok(())).unwrap());
        drop(store);
        assert_eq!(second.path().read_dir().unwrap().count(), 0);
    });
}
