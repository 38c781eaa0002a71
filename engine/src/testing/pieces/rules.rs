//! What the core decides most often.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::{ActorId, Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{Checkpoint, Command, Commit, Response};
use crate::protocol::lease::{Effect, Granter, LeaseInput, MemberView, PeerInput, PeerLease};
use crate::protocol::reliable::{
    Inbox, InboxVerdict, MessageSource, OutboxTask, OutgoingMessage, ReliableOutbox,
};
use crate::protocol::state::{ActorRecord, Member, Standing, State};
use crate::testing::pieces::{Failure, Piece, Round};
use crate::util::collections::VecMap;

/// Messages that go to one receiver at once.
const MESSAGES: u64 = 1000;
/// Checkpoints that one entry commits, of so many actors.
const COMMITS: u64 = 1000;
const ACTORS: u64 = 10_000;
/// Members that hold leases.
const MEMBERS: u64 = 5;

pub(super) const SESSION: Piece =
    Piece { name: "reliable message, both ends' books", times: MESSAGES, begin: session };
pub(super) const COMMIT: Piece =
    Piece { name: "checkpoint's commit, applied", times: COMMITS, begin: commit };
pub(super) const LEASE: Piece =
    Piece { name: "heartbeat and lease, both ends", times: MEMBERS, begin: lease };

/// Messages are put into an outbox, taken by an inbox, and forgotten when they are durable there.
fn session() -> Result<Round, Failure> {
    let to = ActorId::new("sum", "to")?;
    let from = MessageSource::Actor { id: ActorId::new("sum", "from")?, life: 7 };
    let (mut outbox, mut inbox, mut taken) = (ReliableOutbox::default(), Inbox::default(), 0);
    Ok(Box::new(move |measure| {
        measure(&mut || {
            for _ in 0..MESSAGES {
                let content = OutgoingMessage { name: "add", payload: vec![7; 16], is_ask: false };
                outbox.push(&to, || Some(9), content, 0);
            }
            while let Some(OutboxTask::Deliver(batch)) = outbox.next(0) {
                let mut last = 0;
                for reliable in &batch.items {
                    last = reliable.seq;
                    if inbox.judge(&from, reliable) == InboxVerdict::Next {
                        inbox.take(&from, reliable.seq);
                        taken += 1;
                    }
                }
                outbox.delivered(&to, batch.lane, 0..=last, Mono(0));
            }
            assert!(taken == outbox.newest() && outbox.is_empty(), "a message is missing");
        });
    }))
}

/// An entry of the log makes many checkpoints count.
fn commit() -> Result<Round, Failure> {
    let (mut state, ids) = directory()?;
    let mut index = 100;
    Ok(Box::new(move |measure| {
        index += 1;
        let commit = |at: u64| {
            let actor = ids.get((at * 7 % ACTORS) as usize)?;
            let holders = [RaftId(1), RaftId(2), RaftId(3)].into();
            let checkpoint = Checkpoint { seq: index, digest: [7; 32], length: 200, copies: 2, holders };
            Some(Commit { actor: actor.clone(), epoch: Epoch(9), checkpoint, required: 2 })
        };
        let items = (0..COMMITS).filter_map(commit).collect();
        let command = Command::Commit { by: Incarnation(1), items };
        measure(&mut || {
            let mut changes = Changes::default();
            let answer = state.apply(At { index, term: 1 }, &command, &mut changes);
            let all = matches!(answer, Response::Items(items) if items.iter().all(Result::is_ok));
            // The first ones are births.
            let told = changes.saved.len() + changes.actors.len();
            assert!(all && told as u64 == COMMITS, "a checkpoint was not committed");
        });
    }))
}

fn directory() -> Result<(State, Vec<ActorId>), Failure> {
    let mut state = State::default();
    for n in 1..=MEMBERS {
        let member = Member {
            incarnation: Incarnation(n),
            raft_id: RaftId(n),
            addr: SocketAddr::from(([10, 0, 0, 1], 1)),
            standing: Standing::Up,
            kinds: BTreeSet::new(),
            labels: BTreeMap::new(),
            nonce: u128::from(n),
            silent_ms: 0,
        };
        state.members.insert(NodeId::new(format!("peer-{n}"))?, member);
    }
    let home = NodeId::new("peer-1")?;
    let mut ids = Vec::new();
    for n in 0..ACTORS {
        let actor = ActorRecord::new(home.clone(), Incarnation(1), 9, u128::from(n), None);
        let id = ActorId::new("sum", n.to_string())?;
        state.actors.insert(&id, &actor);
        ids.push(id);
    }
    Ok((state, ids))
}

/// A leader proves that a majority follows it; every member asks it for a lease, and counts what it is granted.
fn lease() -> Result<Round, Failure> {
    let beat = Duration::from_millis(100);
    let mut now = Mono(1_000_000_000);
    let mut granter = Granter::new(RaftId(1), beat * 10);
    let (mut members, mut peers) = (VecMap::new(), Vec::new());
    for n in 1..=MEMBERS {
        let node = NodeId::new(format!("peer-{n}"))?;
        let view = MemberView { incarnation: Incarnation(n), status: Standing::Up };
        members.insert(node.clone(), view);
        let mut lease = PeerLease::new();
        lease.step(PeerInput::Applied { index: 9 });
        peers.push((node, view.incarnation, lease));
    }
    let voters = vec![(1..=3).map(RaftId).collect()];
    let known = [LeaseInput::RaftStarted, LeaseInput::Voters(voters), LeaseInput::BecameLeader { term: 1 }];
    let applied =
        [LeaseInput::AppliedTerm { term: 1, index: 9 }, LeaseInput::MembersApplied { index: 9, members }];
    for input in known.into_iter().chain(applied) {
        granter.step(input, now);
    }
    let mut seq = 0;
    Ok(Box::new(move |measure| {
        now = now + beat;
        seq += 1;
        measure(&mut || {
            for probe in granter.step(LeaseInput::ProbeStart, now) {
                if let Effect::Probe { term, n, to } = probe {
                    for from in to {
                        granter.step(LeaseInput::ProbeAck { from, term, n }, now);
                    }
                }
            }
            let mut held = 0;
            for (node, incarnation, lease) in &mut peers {
                lease.step(PeerInput::Sent { seq, now });
                let (node, incarnation) = (node.clone(), *incarnation);
                let asked = LeaseInput::Heartbeat { node, incarnation, seq, applied: 9 };
                for answer in granter.step(asked, now) {
                    if let Effect::Grant { seq, grant, .. } = answer {
                        held += u64::from(lease.step(PeerInput::Granted { seq, grant }).is_some());
                    }
                }
            }
            assert!(
                held == MEMBERS && granter.step(LeaseInput::Tick, now).is_empty(),
                "a lease was not granted"
            );
        });
    }))
}
