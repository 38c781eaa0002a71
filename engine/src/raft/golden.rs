//! Samples of what openraft's types, and those around them, are written as.

use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership};
use std::collections::BTreeSet;

use crate::golden::{R_2A3B924, SampleSink, Samples, WIDTHS, wait};
use crate::protocol::command::Command;
use crate::protocol::golden::{extension, state};
use crate::protocol::state::State;
use crate::raft::codec::encode_state;
use crate::raft::messages::{AppendReply, VoteMessage};
use crate::raft::network::{Rpc, StreamKind};
use crate::raft::types::{LogEntry, LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote};

fn id(index: u64) -> LogId {
    LogId { leader_id: 4.into(), index }
}

fn vote(committed: bool) -> Vote {
    Vote { leader_id: RaftLeaderId::new(4, 300), committed }
}

/// While 1 and 300 become 1 and 7, and 40 learns.
fn joint() -> Membership<u64, openraft::EmptyNode> {
    let voters = [[1, 300], [1, 7]].map(BTreeSet::from);
    Membership::new_with_defaults(voters.to_vec(), [40])
}

fn entries() -> Vec<LogEntry> {
    let command = Command::CloseSessions { sessions: WIDTHS.to_vec() };
    vec![
        LogEntry::new(id(7), EntryPayload::Blank),
        LogEntry::new(id(300), EntryPayload::Normal(command.into())),
        LogEntry::new(id(1 << 33), EntryPayload::Membership(joint())),
    ]
}

/// Does not compile once openraft has another variant: that one needs a sample, and this one a line.
#[expect(dead_code, reason = "it is there to be compiled")]
fn are_all(
    entry: LogEntry,
    streamed: StreamAppendError<TypeConfig>,
    transferred: TransferLeaderError<TypeConfig>,
) {
    match entry.payload {
        EntryPayload::Blank | EntryPayload::Normal(_) | EntryPayload::Membership(_) => {}
    }
    match streamed {
        StreamAppendError::Conflict(_) | StreamAppendError::HigherVote(_) => {}
    }
    match transferred {
        TransferLeaderError::VoteChanged { .. } | TransferLeaderError::LogNotFlushed { .. } => {}
    }
}

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    to.values("entry", entries());
    to.values("vote", [false, true].map(vote));
    to.value("log id", id(7));
    to.values("committed", [None, Some(id(70_000))]);
    let meta = SnapshotMeta {
        last_log_id: Some(id(70_000)),
        last_membership: StoredMembership::new(Some(id(300)), joint()),
    };
    to.values("snapshot's meta", [SnapshotMeta::default(), meta.clone()]);
    for (name, state) in [("snapshot, empty", State::default()), ("snapshot", state())] {
        let written = wait(encode_state(&state)).unwrap();
        let reads = |bytes: &[u8]| crate::raft::codec::decode::<State>(bytes).is_ok_and(|read| read == state);
        to.bytes(name, written, reads);
    }
    let streams =
        [StreamKind::Append, StreamKind::Snapshot { vote: vote(true), meta, length: 3_000_000_000 }];
    to.frames("raft's stream", streams);
    requests(to);
    answers(to);
    to.since(R_2A3B924);
    let state = State { extension: extension(), ..state() };
    let reads = |bytes: &[u8]| crate::raft::codec::decode::<State>(bytes).is_ok_and(|read| read == state);
    to.bytes("snapshot with an extension", wait(encode_state(&state)).unwrap(), reads);
}

fn requests(to: &mut Samples) {
    let heartbeat = AppendEntriesRequest::<TypeConfig> {
        vote: vote(true),
        prev_log_id: None,
        entries: vec![],
        leader_commit: None,
    };
    let append = AppendEntriesRequest {
        prev_log_id: Some(id(6)),
        entries: entries(),
        leader_commit: Some(id(5)),
        ..heartbeat.clone()
    };
    let election = VoteRequest::new(vote(false), None);
    let transfer =
        VoteRequest { last_log_id: Some(id(7)), leadership_transfer_from: Some(vote(true)), ..election };
    to.frames("appended on a stream", [append.clone()]);
    let requests = [
        Rpc::Append(heartbeat),
        Rpc::Append(append),
        Rpc::Vote(VoteMessage::of(&election)),
        Rpc::Vote(VoteMessage::of(&transfer)),
        Rpc::PreVote(VoteMessage::of(&election)),
        Rpc::TransferLeader(TransferLeaderRequest::new(vote(true), 7, None)),
        Rpc::TransferLeader(TransferLeaderRequest::new(vote(true), 7, Some(id(300)))),
    ];
    to.frames("raft's request", requests);
}

fn answers(to: &mut Samples) {
    let appended = [
        AppendReply::Success,
        AppendReply::PartialSuccess(None),
        AppendReply::PartialSuccess(Some(id(300))),
        AppendReply::Conflict,
        AppendReply::HigherVote(vote(false)),
    ];
    to.values("appended", appended);
    let streamed: [StreamAppendResult<TypeConfig>; 4] = [
        Ok(None),
        Ok(Some(id(300))),
        Err(StreamAppendError::Conflict(id(300))),
        Err(StreamAppendError::HigherVote(vote(false))),
    ];
    to.values("appended from a stream", streamed);
    let voted = |last, granted| VoteResponse::<TypeConfig>::new(vote(false), last, granted);
    to.values("voted", [voted(None, true), voted(Some(id(300)), false)]);
    to.value("snapshot taken", SnapshotResponse::<TypeConfig>::new(vote(true)));
    let (expected, actual) = (Some(id(300)), None);
    let transferred: [TransferLeaderResponse<TypeConfig>; 3] = [
        Ok(()),
        Err(TransferLeaderError::VoteChanged { expected: vote(true), actual: vote(false) }),
        Err(TransferLeaderError::LogNotFlushed { expected, actual }),
    ];
    to.values("leader transferred", transferred);
}
