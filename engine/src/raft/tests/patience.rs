//! What a leader does about a disk that is gone, and about one that is slow.

use futures_util::future::pending;
use openraft::EmptyNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::SnapshotResponse;
use std::sync::Arc;
use std::time::Duration;

use crate::id::RaftId;
use crate::raft::codec::encode;
use crate::raft::network::Networks;
use crate::raft::snapshot_pace::SnapshotPace;
use crate::raft::tests::net::{Net, until};
use crate::raft::tests::stub_link::StubLink;
use crate::raft::types::{RaftSnapshot, SnapshotMeta, TypeConfig, Vote};
use crate::store::MemoryStore;

/// Each attempt costs the leader a turn: one that did not pause between them would be busy with nothing else.
#[tokio::test]
async fn a_leader_pauses_between_attempts_to_reach_a_disk_that_is_gone() {
    let (net, me) = (Net::default(), RaftId(0));
    let leader = net.start(me, &MemoryStore::new(Duration::from_millis(1))).await;
    leader.found().await.unwrap();
    until("a learner", async || leader.add_learner(RaftId(9)).await.ok()).await;
    // Heartbeats are the clock of this test.
    let before = net.calls(me);
    until("some heartbeats", async || (net.calls(me) >= before + 10).then_some(())).await;
    let opens = net.opens(me);
    assert!(opens <= 40, "{opens} streams tried in the time of ten heartbeats");
    leader.shutdown().await;
}

fn vote() -> Vote {
    Vote { leader_id: openraft::vote::RaftLeaderId::new(7, 1), committed: true }
}

#[tokio::test(start_paused = true)]
async fn the_longer_a_snapshot_is_the_longer_its_receiver_may_install_it() {
    let install = async |megabytes: usize, seconds: u64| {
        let installed = encode(&SnapshotResponse::<TypeConfig>::new(vote())).unwrap();
        let reply = Some((installed, Duration::from_secs(seconds)));
        let link = Arc::new(StubLink { reply, ..StubLink::default() });
        let mut networks = Networks { link, pace: SnapshotPace::default(), timer: None };
        let mut network = networks.new_client(2, &EmptyNode::new()).await;
        let snapshot =
            RaftSnapshot { meta: SnapshotMeta::default(), snapshot: vec![0; megabytes << 20].into() };
        let patience = RPCOption::new(Duration::from_secs(10));
        network.full_snapshot(vote(), snapshot, pending(), patience).await.is_ok()
    };
    assert!(install(1, 9).await);
    assert!(!install(1, 11).await);
    assert!(install(64, 25).await);
    assert!(!install(64, 27).await);
}
