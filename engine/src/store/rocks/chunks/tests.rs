//! Chunks on a real disk.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;
use tempfile::{TempDir, tempdir};

use super::*;
use crate::clock::{BootClock, Clock};
use crate::store::Store;
use crate::store::rocks::sync_mark::Mark;
use crate::store::tests::{copy, durable};

const EACH: usize = 32 << 10;
/// So many of them go into a pack.
const MANY: usize = UNLOGGED_CHUNK_BYTES / EACH;

fn open(dir: &TempDir) -> RocksStore {
    RocksStore::open(dir.path()).unwrap()
}

fn owner() -> ActorId {
    copy("a", 1).actor
}

fn digest(round: usize, n: usize) -> ChunkDigest {
    *blake3::hash(&[round as u8, n as u8]).as_bytes()
}

fn content(round: usize, n: usize) -> Bytes {
    vec![(round * 7 + n) as u8; EACH].into()
}

async fn put(store: &RocksStore, round: usize, count: usize) {
    let chunks: Vec<_> = (0..count).map(|n| (digest(round, n), content(round, n))).collect();
    durable(|done| store.put_chunks(&owner(), &chunks, done)).await.unwrap();
}

fn delete(store: &RocksStore, round: usize, some: impl Iterator<Item = usize>) {
    let removed: Vec<_> = some.map(|n| digest(round, n)).collect();
    store.delete_chunks(&owner(), &removed).unwrap();
}

fn get(store: &RocksStore, round: usize, n: usize) -> Option<Bytes> {
    store.get_chunks(&owner(), &[digest(round, n)]).unwrap().pop().unwrap()
}

/// The packs on a disk, and how long they are.
fn packs(dir: &TempDir) -> BTreeMap<String, u64> {
    let files = fs::read_dir(dir.path().join("packs")).unwrap().flatten();
    // One may go this moment.
    files
        .filter_map(|file| Some((file.file_name().into_string().ok()?, file.metadata().ok()?.len())))
        .collect()
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let end = BootClock.now() + Duration::from_secs(20);
    while !is_so() {
        assert!(BootClock.now() < end, "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn many_are_read_at_once_in_any_order_wherever_they_lie() {
    let dir = tempdir().unwrap();
    let store = open(&dir);
    put(&store, 0, MANY).await;
    put(&store, 1, 3).await;
    put(&store, 2, MANY).await;
    assert_eq!(packs(&dir).len(), 2);
    delete(&store, 0, 4..6);
    let mut wanted: Vec<_> = (0..MANY).flat_map(|n| [(0, n), (1, n), (2, n)]).collect();
    for _ in 0..2 {
        let names: Vec<_> = wanted.iter().map(|(round, n)| digest(*round, *n)).collect();
        let is_there = |(round, n): &(usize, usize)| match round {
            0 => !(4..6).contains(n),
            1 => *n < 3,
            _ => true,
        };
        let all: Vec<_> = wanted.iter().map(|at| is_there(at).then(|| content(at.0, at.1))).collect();
        assert!(store.get_chunks(&owner(), &names).unwrap() == all);
        wanted.sort_unstable();
    }
    let before = store.list_chunks(&owner()).unwrap();
    drop(store);
    let store = open(&dir);
    assert_eq!(store.list_chunks(&owner()).unwrap(), before);
    assert_eq!(get(&store, 0, 7), Some(content(0, 7)));
}

#[tokio::test]
async fn a_pack_that_no_name_leads_to_is_removed_and_its_number_is_not_given_again() {
    let dir = tempdir().unwrap();
    let store = open(&dir);
    put(&store, 0, MANY).await;
    // As a crash leaves it that came before the names.
    let orphan =
        store.packs.write([content(1, 1)].iter(), crate::store::rocks::chunk_packs::PageCache::Drop).unwrap();
    drop(store);
    let store = open(&dir);
    assert_eq!(packs(&dir).len(), 1);
    put(&store, 1, MANY).await;
    assert!(packs(&dir).keys().all(|name| *name != orphan.to_string()));
    assert_eq!(get(&store, 0, 0), Some(content(0, 0)));
}

#[tokio::test]
async fn a_write_for_which_there_is_no_file_is_refused_and_the_next_one_is_not() {
    let dir = tempdir().unwrap();
    let store = open(&dir);
    let chunks: Vec<_> = (0..MANY).map(|n| (digest(0, n), content(0, n))).collect();
    let taken = dir.path().join("packs/0");
    fs::write(&taken, "").unwrap();
    let refused = durable(|done| store.put_chunks(&owner(), &chunks, done)).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::ResourceBusy, "{refused}");
    assert!(taken.exists(), "it is somebody else's");
    put(&store, 0, MANY).await;
    assert_eq!((store.condition().failure, get(&store, 0, 0)), (None, Some(content(0, 0))));
}

#[tokio::test]
async fn a_pack_goes_only_when_it_is_durable_that_nothing_needs_it() {
    let dir = tempdir().unwrap();
    let store = open(&dir);
    put(&store, 0, MANY).await;
    delete(&store, 0, 0..MANY - 1);
    let last = store.disk.db().unwrap().latest_sequence_number();
    delete(&store, 0, MANY - 1..MANY);
    until("the pack is still there", || packs(&dir).is_empty()).await;
    assert!(Mark::open(&dir.path().join("mark")).unwrap().value() > last, "what removed it is promised");
}

#[tokio::test]
async fn a_chunk_whose_pack_is_lost_is_not_taken_for_granted() {
    let dir = tempdir().unwrap();
    let store = open(&dir);
    put(&store, 0, MANY).await;
    put(&store, 1, MANY).await;
    let (first, _) = packs(&dir).pop_first().unwrap();
    fs::remove_file(dir.path().join("packs").join(first)).unwrap();
    assert_eq!(get(&store, 0, 3), Some(Bytes::new()), "it is known to be spoiled");
    drop(store);
    let store = open(&dir);
    assert_eq!(get(&store, 0, 3), None);
    assert_eq!(store.list_chunks(&owner()).unwrap().len(), MANY);
    assert_eq!(get(&store, 1, 3), Some(content(1, 3)));
}

#[tokio::test]
async fn what_is_removed_while_it_is_written_again_does_not_come_back() {
    let dir = tempdir().unwrap();
    let store = open(&dir);
    put(&store, 0, MANY).await;
    let old: BTreeSet<u64> = packs(&dir).keys().map(|name| name.parse().unwrap()).collect();
    let chunks = store.disk.in_packs(&owner(), &old).unwrap();
    delete(&store, 0, 5..6);
    store.move_chunks(&owner(), &old, &chunks).unwrap();
    assert_eq!(get(&store, 0, 5), None);
    assert_eq!(get(&store, 0, 6), Some(content(0, 6)));
    until("the old pack is still there", || packs(&dir).len() == 1).await;
    assert!(packs(&dir).keys().all(|name| !old.contains(&name.parse().unwrap())));
}

/// Of each file a little is needed on: it goes nowhere by itself.
async fn check_room(per_round: usize, after_each: impl Fn(&RocksStore)) {
    let dir = tempdir().unwrap();
    let (store, rounds) = (open(&dir), 200);
    for round in 0..rounds {
        put(&store, round, per_round).await;
        delete(&store, round, 1..per_round);
        after_each(&store);
    }
    let stored = || -> u64 {
        let database = fs::read_dir(dir.path().join("db")).unwrap().flatten();
        let blobs = database.filter(|file| file.path().extension().is_some_and(|ext| ext == "blob"));
        let blobs = blobs.filter_map(|file| file.metadata().ok()).map(|file| file.len());
        blobs.chain(packs(&dir).into_values()).sum()
    };
    let written = (rounds * per_round * EACH) as u64;
    until("most of it is still there", || stored() <= written / 2).await;
    for round in 0..rounds {
        assert_eq!(get(&store, round, 0), Some(content(round, 0)));
    }
}

#[tokio::test]
async fn room_that_removed_chunks_took_comes_back() {
    check_room(MANY, |_| ()).await;
}

#[tokio::test]
async fn room_of_chunks_that_came_alone_comes_back_too() {
    // Tables are merged when there are many.
    let flush = |store: &RocksStore| {
        let db = store.disk.db().unwrap();
        db.flush_cf(family(&db, Column::Chunks).unwrap()).unwrap();
        drop(db);
    };
    check_room(MANY / 2, flush).await;
}
