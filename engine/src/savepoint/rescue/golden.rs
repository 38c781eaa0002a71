//! Samples of the record that completes the export of a disk.

use crate::archive::{Extent, SavepointPart};
use crate::disk_identity::DiskRecord;
use crate::golden::{LEVEL_5, SampleSink, Samples, node};
use crate::id::{ClusterId, Incarnation, RaftId};
use crate::savepoint::rescue::export::{ExportHead, ExportedLog};

pub(crate) fn samples(to: &mut Samples) {
    to.since(LEVEL_5);
    let part =
        |number| SavepointPart { number, length: 1 << 33, trailer: Extent { offset: 300, digest: [7; 32] } };
    let disk = DiskRecord {
        cluster_id: ClusterId([3; 16]),
        node: node("worker-1"),
        raft_id: RaftId(4),
        incarnation: Incarnation(300),
        asked: vec![9],
        is_old: false,
    };
    let log = ExportedLog { part: part(0), first: 200, end: 40_000, last_term: 2 };
    let head = |log| ExportHead {
        disk: disk.clone(),
        log,
        copies: part(1),
        copy_count: 300,
        corrupt_copies: 1,
        has_lost_writes: true,
    };
    to.values("head of an export", [head(Ok(log)), head(Err("log entry 7 is missing".to_owned()))]);
}
