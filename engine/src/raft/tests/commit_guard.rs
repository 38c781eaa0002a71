//! An append with an old vote and a newer term's commit index must commit nothing, whichever end has the guard.

use futures_util::{StreamExt, stream};
use openraft::entry::RaftEntry;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use openraft::{EmptyNode, EntryPayload};
use std::sync::Arc;
use std::time::Duration;

use crate::id::RaftId;
use crate::raft::codec::{decode, encode};
use crate::raft::network::{Networks, Rpc, StreamKind};
use crate::raft::snapshot_pace::SnapshotPace;
use crate::raft::tests::net::Net;
use crate::raft::tests::stub_link::StubLink;
use crate::raft::types::{LogEntry, LogId, TypeConfig, Vote};
use crate::store::MemoryStore;
use crate::util::lock::lock;

type Append = AppendEntriesRequest<TypeConfig>;

const TERM: u64 = 7;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Entries 0 to 3 from the leader of [`TERM`], with a commit index of 3 from `commit_term`.
fn append(commit_term: u64) -> Append {
    let id = |term: u64, index| LogId { leader_id: term.into(), index };
    Append {
        vote: Vote { leader_id: openraft::vote::RaftLeaderId::new(TERM, 1), committed: true },
        prev_log_id: None,
        entries: (0..4).map(|index| LogEntry::new(id(TERM, index), EntryPayload::Blank)).collect(),
        leader_commit: Some(id(commit_term, 3)),
    }
}

/// The first append that was sent over a link, on a stream or as a call.
fn first_append(link: &StubLink) -> Append {
    if let Some(frame) = lock(&link.frames).first() {
        return decode(frame).unwrap();
    }
    let Rpc::Append(request) = decode(&lock(&link.calls)[0]).unwrap() else { panic!("not an append") };
    request
}

#[tokio::test(start_paused = true)]
async fn a_leader_sends_no_commit_index_from_a_later_term() {
    for (is_heartbeat, is_relayed) in [(false, false), (false, true), (true, false)] {
        for term in [TERM - 1, TERM, TERM + 2] {
            let stub = StubLink { is_relayed, ..StubLink::default() };
            let link = Arc::new(stub.clone());
            let mut networks = Networks { link, pace: SnapshotPace::default(), timer: None };
            let mut network = match is_heartbeat {
                true => networks.new_heartbeat_client(2, &EmptyNode::new()).await,
                false => networks.new_client(2, &EmptyNode::new()).await,
            };
            let replies = network.stream_append(stream::iter([append(term)]), RPCOption::new(TIMEOUT));
            assert!(replies.await.unwrap().next().await.unwrap().is_err());
            let expected = append(term).leader_commit.filter(|_| term <= TERM);
            assert_eq!(first_append(&stub).leader_commit, expected, "{is_heartbeat} {is_relayed}");
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Delivery {
    Call,
    Stream,
    /// Straight into openraft.
    Unguarded,
}

/// The last index that a new follower applies after it has received `request`.
async fn applied_after(request: Append, delivery: Delivery) -> u64 {
    let (net, id, sender) = (Net::default(), RaftId(0), RaftId(1));
    // The network delivers replies only to a member that runs.
    net.start(sender, &MemoryStore::new(Duration::ZERO)).await;
    let (follower, link) = (net.start(id, &MemoryStore::new(Duration::ZERO)).await, net.link(sender));
    match delivery {
        Delivery::Call => drop(link.call(id, encode(&Rpc::Append(request)).unwrap(), TIMEOUT).await.unwrap()),
        Delivery::Stream => {
            let header = encode(&StreamKind::Append).unwrap();
            let (mut sink, mut source) = link.open(id, header, true, TIMEOUT).await.unwrap();
            sink.send(encode(&request).unwrap()).await.unwrap();
            source.recv().await.unwrap().unwrap();
        }
        Delivery::Unguarded => assert!(follower.raft().append_entries(request).await.unwrap().is_ok()),
    }
    // The clock is paused, so this returns only when the follower has nothing left to do.
    tokio::time::sleep(TIMEOUT).await;
    assert_eq!(follower.view().last_log, Some(3), "{delivery:?}");
    let applied = follower.applied().read_at(|_, index, _| index);
    net.kill(id).await;
    net.kill(sender).await;
    applied
}

#[tokio::test(start_paused = true)]
async fn a_follower_ignores_a_commit_index_from_a_later_term() {
    for delivery in [Delivery::Call, Delivery::Stream, Delivery::Unguarded] {
        assert_eq!(applied_after(append(TERM), delivery).await, 3, "{delivery:?}");
        assert_eq!(applied_after(append(TERM + 2), delivery).await, 0, "{delivery:?}");
    }
}
