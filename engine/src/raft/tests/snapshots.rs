//! Snapshots that are built while others are installed.

use openraft::raft::{AppendEntriesRequest, SnapshotResponse};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, entry::RaftEntry};
use std::sync::Arc;
use std::time::Duration;

use crate::id::{ActorId, ClusterId, Incarnation, NodeId, RaftId};
use crate::limits::LINES_PER_TURN;
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{Admit, ClusterSettings, Command, Create};
use crate::protocol::state::State;
use crate::raft::codec::{decode, encode, encode_state};
use crate::raft::network::StreamKind;
use crate::raft::snapshot_pace::SnapshotPace;
use crate::raft::state_machine::RaftMachine;
use crate::raft::tests::net::{Net, until};
use crate::raft::types::{LogEntry, LogId, RaftSnapshot, TypeConfig, Vote};
use crate::store::{MemoryStore, Store};

fn log_id(index: u64) -> LogId {
    LogId { leader_id: 1.into(), index }
}

fn blank(index: u64) -> LogEntry {
    LogEntry::new(log_id(index), EntryPayload::Blank)
}

async fn apply(machine: &mut RaftMachine, indexes: std::ops::RangeInclusive<u64>) {
    let entries = indexes.map(|i| Ok::<EntryResponder<TypeConfig>, std::io::Error>((blank(i), None)));
    machine.apply(futures_util::stream::iter(entries)).await.unwrap();
}

#[tokio::test]
async fn a_snapshot_built_slowly_does_not_replace_a_newer_one_that_was_installed_meanwhile() {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new(Duration::ZERO));
    let mut follower = RaftMachine::open(store.clone(), SnapshotPace::default()).unwrap();
    apply(&mut follower, 0..=4).await;
    let mut slow = follower.get_snapshot_builder().await;

    let mut leader =
        RaftMachine::open(Arc::new(MemoryStore::new(Duration::ZERO)), SnapshotPace::default()).unwrap();
    apply(&mut leader, 0..=9).await;
    let newer = leader.get_snapshot_builder().await.build_snapshot().await.unwrap();
    follower.install_snapshot(&newer.meta, newer.snapshot).await.unwrap();

    assert_eq!(slow.build_snapshot().await.unwrap().meta.last_log_id, Some(log_id(4)));
    let kept = follower.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(kept.meta.last_log_id, Some(log_id(9)), "the log up to 9 may be purged by now");
    let mut reopened = RaftMachine::open(store, SnapshotPace::default()).unwrap();
    assert_eq!(reopened.applied_state().await.unwrap().0, Some(log_id(9)));
}

async fn snapshot_up_to(last: u64) -> RaftSnapshot {
    let mut leader =
        RaftMachine::open(Arc::new(MemoryStore::new(Duration::ZERO)), SnapshotPace::default()).unwrap();
    apply(&mut leader, 0..=last).await;
    leader.get_snapshot_builder().await.build_snapshot().await.unwrap()
}

#[tokio::test]
async fn a_snapshot_that_later_entries_have_overtaken_does_not_take_the_state_back() {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new(Duration::ZERO));
    let mut follower = RaftMachine::open(store.clone(), SnapshotPace::default()).unwrap();
    apply(&mut follower, 0..=9).await;
    let late = snapshot_up_to(5).await;
    follower.install_snapshot(&late.meta, late.snapshot).await.unwrap();
    assert_eq!(follower.applied_state().await.unwrap().0, Some(log_id(9)));
    apply(&mut follower, 6..=7).await;
    assert_eq!(follower.applied_state().await.unwrap().0, Some(log_id(9)));
    apply(&mut follower, 8..=10).await;
    assert_eq!(follower.applied_state().await.unwrap().0, Some(log_id(10)));
    let mut reopened = RaftMachine::open(store, SnapshotPace::default()).unwrap();
    assert_eq!(reopened.applied_state().await.unwrap().0, Some(log_id(5)), "the log up to 5 may be purged");
}

/// Sends a follower the entries up to `logged` without committing them, and then a snapshot up to entry 5. Returns
/// whether the follower has installed it.
async fn is_installed_after(logged: u64) -> bool {
    let (net, id, leader, disk) = (Net::default(), RaftId(0), RaftId(1), MemoryStore::new(Duration::ZERO));
    net.start(leader, &MemoryStore::new(Duration::ZERO)).await;
    let (follower, link) = (net.start(id, &disk).await, net.link(leader));
    let vote = Vote { leader_id: openraft::vote::RaftLeaderId::new(1, leader.0), committed: true };
    let append = async |last: u64, leader_commit| {
        let entries = (0..=last).map(blank).collect();
        let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit };
        assert!(follower.raft().append_entries(request).await.unwrap().is_ok());
    };
    append(logged, None).await;

    let RaftSnapshot { meta, snapshot } = snapshot_up_to(5).await;
    let header = encode(&StreamKind::Snapshot { vote, meta, length: snapshot.bytes.len() as u64 }).unwrap();
    let (mut sink, mut source) = link.open(id, header, false, Duration::from_secs(5)).await.unwrap();
    sink.send(snapshot.bytes).await.unwrap();
    sink.finish().await.unwrap();
    let response: SnapshotResponse<TypeConfig> = decode(&source.recv().await.unwrap().unwrap()).unwrap();
    assert_eq!(response.vote, vote);

    append(10, Some(log_id(10))).await;
    let is_applied = async || follower.applied().read_at(|_, index, _| (index == 10).then_some(()));
    until("the follower applies all entries", is_applied).await;
    net.kill(id).await;
    net.kill(leader).await;
    disk.snapshot().unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn a_follower_installs_a_snapshot_only_if_its_log_lacks_the_last_entry() {
    assert!(is_installed_after(4).await);
    assert!(!is_installed_after(9).await);
    assert!(!is_installed_after(5).await);
}

#[tokio::test]
async fn a_snapshot_written_in_parts_is_the_state_as_it_is_encoded_at_once() {
    let by = Incarnation(2);
    let admit = Admit {
        node: NodeId::new("a").unwrap(),
        addr: ([127, 0, 0, 1], 1).into(),
        raft_id: Some(RaftId(0)),
        nonce: 1,
        kinds: ["k".to_owned()].into(),
        labels: [("zone".to_owned(), "z".to_owned())].into(),
        replaces: None,
        term: 1,
        silent_ms: 0,
    };
    let create =
        |n| Create { actor: ActorId::new("k", format!("{n}")).unwrap(), nonce: n, stand_in_ms: Some(7) };
    let settings = ClusterSettings { lease_ms: 1000, max_voters: 15 };
    let commands = [
        Command::Found { cluster_id: ClusterId([7; 16]), settings },
        Command::Admit(admit),
        Command::Create { by, items: (0..2 * LINES_PER_TURN as u128 + 1).map(create).collect() },
        Command::OpenSession { by, nonce: 9, resume: None },
    ];
    let mut state = State::default();
    for (index, command) in (1..).zip(commands) {
        assert_eq!(encode_state(&state).await.unwrap(), encode(&state).unwrap());
        state.apply(At { index, term: 1 }, &command, &mut Changes::default());
    }
    assert_eq!((state.actors.len(), state.sessions.len()), (2 * LINES_PER_TURN + 1, 1));
    assert_eq!(encode_state(&state).await.unwrap(), encode(&state).unwrap());
}
