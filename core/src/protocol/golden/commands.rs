//! What stands in the log.

use std::collections::{BTreeMap, BTreeSet};

use crate::golden::{SampleSink, WIDTHS, actor, node};
use crate::id::{ClusterId, Epoch, Incarnation, RaftId};
use crate::protocol::command::{Admit, ClusterSettings, Command, Commit, Create, HandOver, HeldCopy};
use crate::protocol::golden::checkpoint;
use crate::protocol::proposal::Proposal;

pub(super) fn samples(to: &mut impl SampleSink) {
    let settings = ClusterSettings { lease_ms: 1_000, max_voters: 15 };
    to.value("found", Command::Found { cluster_id: ClusterId([0xc1; 16]), settings });
    to.values("admit", admits().map(Command::Admit));
    let (node, incarnation) = (node("worker-7"), Incarnation(300));
    let down = |number| {
        let (node, incarnation) = (node.clone(), Incarnation(number));
        Command::MarkDown { node, incarnation, term: number + 1, silent_ms: number + 2 }
    };
    to.values("mark down", WIDTHS.map(down));
    to.value("mark up", Command::MarkUp { node: node.clone(), incarnation, term: 4 });
    to.value("leave", Command::Leave { node: node.clone(), incarnation });
    to.value("take over", Command::TakeOver { node: node.clone(), incarnation, term: 4, away_ms: 60_000 });
    let hand_over = |by_hand| HandOver { actor: actor("1"), epoch: Epoch(70_000), to: node.clone(), by_hand };
    let items = [true, false].map(hand_over).to_vec();
    to.value("hand over", Command::HandOver { by: incarnation, items });
    let create = |stand_in_ms| Create { actor: actor("1"), nonce: 1 << 100, stand_in_ms };
    let items = [None, Some(0), Some(u32::MAX)].map(create).to_vec();
    to.value("create", Command::Create { by: incarnation, items });
    let commit = |holders: &[u64]| Commit {
        actor: actor("1"),
        epoch: Epoch(300),
        checkpoint: checkpoint(holders),
        required: 1,
    };
    let items = vec![commit(&[]), commit(&[0, 7, 300, 70_000, 1 << 40])];
    to.value("commit", Command::Commit { by: incarnation, items });
    let restart =
        |gives_up| Command::Restart { by: incarnation, actor: actor("1"), epoch: Epoch(5), gives_up };
    to.values("restart", [false, true].map(restart));
    to.value("revive", Command::Revive { actor: actor("1"), life: 5 });
    let stop = |by| Command::Stop { actor: actor("1"), life: 5, by };
    to.values("stop", [None, Some(incarnation)].map(stop));
    let open = |resume| Command::OpenSession { by: incarnation, nonce: u128::MAX, resume };
    to.values("open session", [None, Some(90)].map(open));
    to.value("close sessions", Command::CloseSessions { sessions: WIDTHS.to_vec() });
    let held = |seq| HeldCopy { actor: actor("1"), epoch: Epoch(5), seq, holder: RaftId(7) };
    let add = |repair| Command::AddHolders { items: vec![held(1), held(300)], repair };
    to.values("add holders", [false, true].map(add));
    to.value("drop holders", Command::DropHolders { items: vec![held(1)] });
    to.value("proposal", Proposal::from(Command::CloseSessions { sessions: vec![1 << 40] }));
}

fn admits() -> [Admit; 2] {
    let first = Admit {
        node: node("worker-7"),
        addr: "10.0.0.7:7001".parse().unwrap(),
        raft_id: None,
        nonce: 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef,
        kinds: BTreeSet::new(),
        labels: BTreeMap::new(),
        replaces: None,
        term: 1,
        silent_ms: 0,
    };
    let again = Admit {
        addr: "[fd00::7]:7001".parse().unwrap(),
        raft_id: Some(RaftId(12)),
        kinds: BTreeSet::from(["link".to_owned(), "rank".to_owned()]),
        labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
        replaces: Some(Incarnation(300)),
        silent_ms: 70_000,
        ..first.clone()
    };
    [first, again]
}
