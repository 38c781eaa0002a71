//! Samples of what lies in a store's directory: every row of the database, and what is in files beside it.

use rocksdb::IteratorMode;
use std::fs;
use std::path::Path;

use crate::golden::{R_2A3B924, SampleSink, Samples, actor, wait};
use crate::id::Epoch;
use crate::limits::COPY_APART_BYTES;
use crate::store::rocks::chunk_packs::{ChunkLocation, ChunkPacks};
use crate::store::rocks::codec::{CopyPart, chunk_key, join, split};
use crate::store::rocks::database::family;
use crate::store::rocks::options::Column;
use crate::store::rocks::snapshot_files::SnapshotRecord;
use crate::store::rocks::sync_mark::Mark;
use crate::store::rocks::{RocksStore, Store};
use crate::store::{ChunkDigest, CopyKey, Slot, StoreError, durably};

const SLOTS: [Slot; 4] = [Slot::Identity, Slot::Vote, Slot::Committed, Slot::Purged];
const ALONE: ChunkDigest = [0xa1; 32];
const PACKED: [ChunkDigest; 2] = [[0xb2; 32], [0xc3; 32]];

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    let (dir, again) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let pack = fill(dir.path());
    let store = RocksStore::open(dir.path()).unwrap();
    let found = contents(&store);
    let mut kept = vec![];
    for column in Column::ALL {
        for (n, (key, value)) in rows(&store, column).into_iter().enumerate() {
            let name = format!("row {n} of the column {}", column.name());
            to.bytes(&name, join(&key, &value), |bytes| {
                kept.push((column, split(bytes).unwrap()));
                true
            });
        }
    }
    drop(store);
    // A directory that has packs must be a store already.
    drop(RocksStore::open(again.path()).unwrap());
    let packs = again.path().join("packs");
    to.bytes("pack of chunks", fs::read(pack).unwrap(), |bytes| {
        fs::create_dir_all(&packs).unwrap();
        fs::write(packs.join("0"), bytes).is_ok()
    });
    let again = refill(again.path(), &kept);
    to.expect("a store of these rows", again.is_ok_and(|store| contents(&store) == found));
    marks(to, dir.path());
    to.since(R_2A3B924);
    let record = SnapshotRecord { meta: b"meta".to_vec(), file: 300, length: 1 << 33, digest: [0xe1; 32] };
    to.bytes("record of a snapshot in a file", record.encode(), |bytes| {
        SnapshotRecord::decode(bytes) == Some(record)
    });
}

fn copy(seq: u64) -> CopyKey {
    CopyKey { actor: actor("1"), epoch: Epoch(300), seq, digest: [0xd1; 32] }
}

/// Makes a store with something of everything. Returns where its pack is.
fn fill(dir: &Path) -> std::path::PathBuf {
    let store = RocksStore::open(dir).unwrap();
    let entries = (300..303).map(|index| (index, vec![index as u8; 5])).collect();
    wait(durably(|done| store.log_append(entries, done))).unwrap();
    for slot in SLOTS {
        wait(durably(|done| store.put(slot, format!("{slot:?}").into_bytes(), done))).unwrap();
    }
    wait(durably(|done| store.put_snapshot(b"meta".to_vec(), b"state".to_vec(), done))).unwrap();
    let copies = [(1, 20), (2, 0), (3, COPY_APART_BYTES)];
    let copies = copies.map(|(seq, length)| (copy(seq), vec![seq as u8; length].into()));
    wait(durably(|done| store.copies_put(copies.to_vec(), done))).unwrap();
    let chunk = (ALONE, vec![7; 50].into());
    wait(durably(|done| store.chunks_put(&actor("1"), vec![chunk], done))).unwrap();
    // As many as go into a pack by themselves would be long.
    let chunks = [vec![8; 5], vec![9; 7]].map(bytes::Bytes::from);
    let packs = dir.join("packs");
    let number = ChunkPacks::open(packs.clone())
        .unwrap()
        .write(chunks.iter(), super::chunk_packs::PageCache::Drop)
        .unwrap();
    let db = store.disk.db().unwrap();
    let column = family(&db, Column::Chunks).unwrap();
    for (digest, place) in PACKED.iter().zip(ChunkLocation::all(number, chunks.iter().map(bytes::Bytes::len)))
    {
        let name = chunk_key(CopyPart::Name, &actor("1"), digest);
        db.put_cf(column, name, place.encode()).unwrap();
    }
    packs.join(number.to_string())
}

type Row = (Vec<u8>, Vec<u8>);

fn rows(store: &RocksStore, column: Column) -> Vec<Row> {
    let db = store.disk.db().unwrap();
    let rows = db.iterator_cf(family(&db, column).unwrap(), IteratorMode::Start);
    rows.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec())).unwrap()).collect()
}

/// A store of these rows.
fn refill(dir: &Path, rows: &[(Column, Row)]) -> Result<RocksStore, StoreError> {
    let disk = crate::store::rocks::Disk::open(dir).unwrap();
    let database = disk.db().unwrap();
    for (column, (key, value)) in rows {
        database.put_cf(family(&database, *column).unwrap(), key, value).unwrap();
    }
    drop((database, disk));
    RocksStore::open(dir)
}

/// All that can be read of a store.
fn contents(store: &RocksStore) -> String {
    let slots = SLOTS.map(|slot| store.get(slot).unwrap());
    let log = (store.log_bounds().unwrap(), store.log_read(0..u64::MAX, usize::MAX).unwrap());
    let names = store.copies_of(None).unwrap();
    let copies: Vec<_> = names.iter().map(|key| store.copy_get(key).unwrap().unwrap()).collect();
    let digests = store.chunks_of(&actor("1")).unwrap();
    let digests: Vec<ChunkDigest> = digests.into_iter().collect();
    let chunks = store.chunks_get(&actor("1"), &digests).unwrap();
    assert_eq!((names.len(), chunks.iter().flatten().count()), (3, 3));
    format!("{slots:?} {log:?} {:?} {names:?} {copies:?} {digests:?} {chunks:?}", store.snapshot().unwrap())
}

/// The file that tells how far writes were acknowledged has two places.
fn marks(to: &mut Samples, dir: &Path) {
    let path = dir.join("another mark");
    let mut mark = Mark::create(&path).unwrap();
    mark.raise(1 << 33).unwrap();
    let file = fs::read(&path).unwrap();
    let written = file.chunks(file.len() / 2).flat_map(|half| half[..32].to_vec()).collect();
    to.bytes("mark", written, |bytes| {
        let halves = bytes.chunks(32).flat_map(|slot| [slot, &[0; 4096 - 32]].concat());
        fs::write(&path, halves.collect::<Vec<u8>>()).unwrap();
        Mark::open(&path).unwrap().value() == 1 << 33
    });
}
