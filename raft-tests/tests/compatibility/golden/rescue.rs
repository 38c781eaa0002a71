//! The directories of every release can be exported, and stay exactly as they were.

use standin::savepoint::{Location, OutdatedDisks};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::DIRECTORIES;
use super::record::Fate;
use super::reopened::Reopened;
use crate::support::logs;

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::from([(dir.to_owned(), vec![])]);
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        match path.is_dir() {
            true => all.extend(contents(&path)),
            false => all.extend([(path.clone(), fs::read(path).unwrap())]),
        }
    }
    all
}

/// Exports some disks under `dir`, finishes the rescue, and deletes all disks.
pub async fn rescue(dir: &Path, nodes: impl IntoIterator<Item = impl ToString>) -> Location {
    let (disks, folder) = (dir.join("disks"), dir.join("rescue"));
    fs::create_dir(&folder).unwrap();
    let (location, before) = (Location::open(folder.to_str().unwrap()).unwrap(), contents(&disks));
    for node in nodes {
        let export = location.export_directory(&disks.join(node.to_string())).await.unwrap();
        assert!(export.last_log_index.is_ok() && export.corrupt_copies == 0, "{export:?}");
    }
    assert!(contents(&disks) == before, "an export has changed a data directory");
    let plan = location.plan_rescue(OutdatedDisks::Refuse).await.unwrap();
    assert!(!plan.has_loss(), "{plan:?}");
    plan.finish().await.unwrap();
    fs::remove_dir_all(disks).unwrap();
    location
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directories_of_every_release_are_rescued_with_all_that_was_acknowledged() {
    logs();
    for release in DIRECTORIES.releases() {
        let mut town = Reopened::unpack(&release);
        let survivors = town.record.nodes(&[Fate::Cut, Fate::Stopped, Fate::Down, Fate::Left]);
        town.savepoints = Some(rescue(town.folder.path(), survivors).await);
        town.start(&Vec::from_iter(town.record.seats.keys().cloned())).await;
        let failed = format!("fussy/{}", town.record.failed);
        assert!(town.states_are_there(|actor| actor != failed).await > 200);
        futures_util::future::join_all(town.peers.values().map(standin::Peer::shutdown)).await;
    }
}
