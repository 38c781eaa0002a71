//! A follower whose disk does not respond.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::time::timeout;

use crate::id::RaftId;
use crate::raft::codec::encode;
use crate::raft::network::Rpc;
use crate::raft::serve::MAX_PENDING_REQUESTS;
use crate::raft::tests::net::Net;
use crate::raft::types::Vote;
use crate::store::MemoryStore;

#[tokio::test]
async fn appends_beyond_the_limit_are_refused_until_the_disk_responds() {
    const EXCESS: usize = 10;
    let disk = MemoryStore::new(Duration::from_millis(1));
    let follower = Net::default().start(RaftId(0), &disk).await;
    let heartbeat = encode(&Rpc::Append(AppendEntriesRequest {
        vote: Vote { leader_id: openraft::vote::RaftLeaderId::new(7, 1), committed: true },
        prev_log_id: None,
        entries: vec![],
        leader_commit: None,
    }))
    .unwrap();
    disk.set_stalled(true);
    let mut calls = FuturesUnordered::from_iter(
        (0..MAX_PENDING_REQUESTS + EXCESS).map(|_| follower.serve_call(&heartbeat)),
    );
    let deadline = Duration::from_secs(60);
    for _ in 0..EXCESS {
        assert!(timeout(deadline, calls.next()).await.unwrap().unwrap().is_err());
    }
    disk.set_stalled(false);
    assert!(timeout(deadline, calls.all(async |answer| answer.is_ok())).await.unwrap());
    follower.serve_call(&heartbeat).await.unwrap();
}
