//! Samples of a disk's identity record, and of what users may ask a peer and put into messages of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::disk_identity::DiskRecord;
use crate::golden::{LEVEL_5, SampleSink, Samples, actor, node};
use crate::id::{ClusterId, Epoch, Incarnation, RaftId};
use crate::peer::savepoints::declared_settings;
use crate::peer::{ActorStatus, MemberStatus, Status};
use crate::protocol::state::Standing;
use crate::report::PhaseStatus;

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    let new = DiskRecord {
        cluster_id: ClusterId([0xc1; 16]),
        node: node("worker-7"),
        raft_id: RaftId(0),
        incarnation: Incarnation(0),
        asked: vec![],
        is_old: false,
    };
    let old = DiskRecord {
        raft_id: RaftId(12),
        incarnation: Incarnation(300),
        asked: vec![7, u128::MAX],
        is_old: true,
        ..new.clone()
    };
    to.values("identity record", [new, old]);
    let phases = [
        PhaseStatus::Joining,
        PhaseStatus::Member,
        PhaseStatus::Retired,
        PhaseStatus::Stopped,
        PhaseStatus::Failed("the disk is full".to_owned()),
    ];
    to.named("phase", phases);
    to.named("status", statuses());
    let waits = ActorStatus {
        id: actor("1"),
        home: node("worker-7"),
        host: None,
        epoch: Epoch(300),
        checkpoint: None,
        holders: vec![],
        lost: false,
    };
    let runs = ActorStatus {
        host: Some(Incarnation(300)),
        checkpoint: Some((Epoch(300), 12)),
        holders: vec![RaftId(12)],
        ..waits.clone()
    };
    to.named("status of an actor", [waits, runs]);
    to.since(LEVEL_5);
    let declared = |recover_after| declared_settings("/mnt/shared/bank", recover_after);
    to.values("declared settings for savepoints", [None, Some(Duration::from_secs(300))].map(declared));
}

fn statuses() -> [Status; 2] {
    let new = Status {
        node: node("worker-7"),
        addr: None,
        phase: PhaseStatus::Joining,
        incarnation: None,
        raft_id: None,
        holds_lease: false,
        leader: None,
        leads: false,
        term: 0,
        applied: 0,
        members: BTreeMap::new(),
        joint: false,
        actors: 0,
        actors_here: 0,
        actors_lost: 0,
        actors_hosted: 0,
        short_of_copies: 0,
        calls_held: 0,
    };
    let addr = "10.0.0.7:7001".parse().unwrap();
    let member = MemberStatus {
        incarnation: Incarnation(300),
        raft_id: RaftId(12),
        addr,
        standing: Standing::Up,
        votes: true,
        actors: 5,
    };
    let admitted = Status {
        addr: Some(addr),
        phase: PhaseStatus::Member,
        incarnation: Some(member.incarnation),
        raft_id: Some(member.raft_id),
        holds_lease: true,
        leader: Some(node("worker-1")),
        term: 4,
        applied: 70_000,
        members: BTreeMap::from([(node("worker-7"), member)]),
        actors: 100_000,
        ..new.clone()
    };
    [new, admitted]
}
