//! Samples of the files in a savepoint location.

use bytes::BufMut;

use super::head::SharedList;
use super::packs::{IndexEntry, PACK_BYTES};
use super::shared::PartAddress;
use super::*;
use crate::golden::{LEVEL_5, LEVEL_7, SampleSink, Samples};
use crate::id::ClusterId;

const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
const INDEX: u64 = (1 << 40) + 70_000;

pub(crate) fn samples(to: &mut Samples) {
    to.since(LEVEL_5);
    let owner = LocationOwner { cluster: "bank".to_owned(), authorities: vec![7, u64::MAX] };
    let name = SavepointName::new(INDEX, CLUSTER);
    let open = |recover_after_ms| GenerationKind::Open {
        cluster_id: CLUSTER,
        recover_after_ms,
        owner: owner.clone(),
    };
    let closed = |savepoint| GenerationKind::Closed { savepoint };
    let kinds = [open(None), open(Some(300_000)), closed(None), closed(Some(name.to_string()))];
    to.values("generation", kinds.map(|kind| Generation { base: 1 << 40, kind }));
    to.value("base of the second generation", GenerationRecords::default().next_base(0));
    to.value("sign of life", SignOfLife { addr: "10.0.0.7:7001".parse().unwrap(), value: 1 << 50, owner });
    let head = SavepointHead {
        cluster_id: CLUSTER,
        index: INDEX,
        level: 5,
        oldest_program: 7,
        taken_at_ms: 1_800_000_000_000,
        actors: 300,
        lost_actors: 1,
        state: SavepointPart { number: 0, length: 200, trailer: Extent { offset: 0, digest: [0xd2; 32] } },
        parts: vec![part()],
        shared: None,
    };
    to.value("savepoint head", head.clone());
    let reads = |bytes: &[u8]| record::decode::<SavepointHead>("head", bytes).is_ok_and(|read| read == head);
    to.bytes("savepoint head in its envelope", record::encode(&head).unwrap().to_vec(), reads);
    to.value("path of a savepoint head", name.path(SavepointHead::FILE));
    to.value("packs of a part", Vec::from_iter(part().packs()));
    to.value("PACK_BYTES", PACK_BYTES);
    index_entry(to);

    to.since(LEVEL_7);
    let head = SavepointHead { shared: Some(SharedList { list: part(), bytes: 1 << 40 }), ..head };
    to.value("savepoint head with shared parts", head.clone());
    let reads = |bytes: &[u8]| record::decode::<SavepointHead>("head", bytes).is_ok_and(|read| read == head);
    to.bytes("savepoint head of format 2 in its envelope", head.encode().unwrap().to_vec(), reads);
    to.values("shared part", [shared_part(), SharedPart { owner: None, base: None, ..shared_part() }]);
    to.value("path of a shared part", shared_part().address().description_path());
}

pub(crate) fn shared_part() -> SharedPart {
    let base = Some(PartAddress { savepoint: SavepointName::new(300, CLUSTER), number: 1 << 32 });
    SharedPart { savepoint: SavepointName::new(INDEX, CLUSTER), part: part(), owner: Some(1 << 60), base }
}

/// A part that fills one pack and begins another.
pub(crate) fn part() -> SavepointPart {
    SavepointPart {
        number: 300,
        length: 17_000_048,
        trailer: Extent { offset: 17_000_000, digest: [0xd1; 32] },
    }
}

fn index_entry(to: &mut Samples) {
    let mut written = vec![0xd1; 32];
    written.put_u64(1 << 33);
    written.put_u64(70_000);
    let reads = |bytes: &[u8]| {
        let entry = bytes.try_into().map(IndexEntry::read);
        entry.is_ok_and(|entry| (entry.digest, entry.offset, entry.length) == ([0xd1; 32], 1 << 33, 70_000))
    };
    to.read_only("index entry of a part", || written, reads);
}
