//! Samples of what peers say to each other.

use bytes::Bytes;
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::call::WireCall;
use super::*;
use crate::actor::call_head::CallHead;
use crate::actor::{LateCall, Mode};
use crate::error::{Outcome, Reason};
use crate::golden::{
    LEVEL_3, LEVEL_5, R_2A3B924, R_CA39C9C, R_F4BC557, SampleSink, Samples, actor, blocker, node,
};
use crate::id::ActorName;
use crate::protocol::charter::Charter;
use crate::protocol::command::{Command, CommandRefused};
use crate::protocol::golden::checkpoint;
use crate::protocol::reliable::{BatchExtension, MessageSource, ReliableBatch};

const LIFE: Incarnation = Incarnation(300);

pub(crate) fn samples(to: &mut Samples) {
    to.since("c205d37");
    to.frames("request", requests());
    to.frames("answer", answers());
    to.frames("answer to join", join_answers().map(Answer::Join));
    to.values("call error", errors());
    to.named("call error, in a message", errors());
    streams(to);
    calls(to);
    to.since(R_2A3B924);
    to.frames("request of one that leaves", [Request::MayStop(RaftId(12))]);
    to.frames("answer to one that leaves", [false, true].map(Answer::MayStop));
    to.frames("answer that an actor stays", [Answer::Stays("not 13".to_owned())]);
    to.frames("hints wanted", [Request::Hints]);
    to.frames("hints", hints().map(Answer::Hints));
    to.frames("request for many actors", [Request::CreateMany(vec![new_actor()])]);
    to.frames("request for an actor that is called", [Request::CreateOnCall(actor("1"))]);
    let created = vec![Ok(()), Err(CallError::not_executed(Reason::AlreadyExists))];
    to.frames("answer to it", [Answer::CreatedMany(created)]);
    let reasons =
        [Reason::TooManySessions, Reason::SessionTaken, Reason::ReplyGone, Reason::OtherMessage(70_000)];
    to.values("error of a session", reasons.map(CallError::unknown));
    to.value("error of who gets no reply", CallError::executed(Reason::NotAnswered));
    to.frames("request for a port for clients", [Request::ClientPort]);
    let [heartbeat, _] = heartbeats();
    let extension = HeartbeatExtension { disk_is_full: true, ..Default::default() };
    to.frames("heartbeat of a full disk", [Request::Heartbeat(Heartbeat { extension, ..heartbeat })]);
    let extension = HeartbeatAnswerExtension { full_disks: [node("worker-7")].into(), ..Default::default() };
    let answer = HeartbeatAnswer { lease: Err(GrantRefusal::NotReady), probe: None, extension };
    to.frames("answer that tells of full disks", [Answer::Heartbeat(answer)]);
    to.frames(
        "answer that tells who is gone",
        [Answer::Join(JoinAnswer::Admitted {
            admission: Admission { incarnation: LIFE, raft_id: RaftId(12) },
            cluster_id: ClusterId([0xc1; 16]),
            history: vec![],
            extension: AdmittedExtension { gone: [(Incarnation(7), 70_000)].into() },
        })],
    );
    let port = "10.0.0.7:7401".parse().unwrap();
    to.frames("port for clients", [None, Some(port)].map(Answer::ClientPort));
    to.frames("request to leave", [Request::Drain { within_ms: 70_000, by: node("ann") }]);
    to.value("error of who may not ask", CallError::not_executed(Reason::NotAllowed("a text".to_owned())));
    to.value(
        "error of who has too much under way",
        CallError::not_executed(Reason::Busy("a text".to_owned())),
    );
    let call = LateCall { id: (7, 1 << 40), again: true, left: Duration::from_millis(1500) };
    let late = Rare::Late(LateMessage::new(&actor("1"), "add", Mode::AskDurable, call, b"payload"));
    to.note(&late);
    let reads =
        |frame: &[u8]| matches!(CallFrame::read(frame), Ok(CallFrame::Rare(read)) if read.frame() == frame);
    to.bytes("call with a late reply", late.frame(), reads);
    to.since(LEVEL_3);
    let request = Request::CreateForMessage { actor: actor("1"), message: "add".to_owned() };
    to.frames("request to create an actor for a message", [request]);
    to.frames("request whether a kind is private", [Request::IsKindPrivate("rank".to_owned())]);
    to.frames("answer whether a kind is private", [None, Some(true)].map(Answer::IsKindPrivate));
    to.frames("request for the policy of a kind", [Request::KindPolicy("rank".to_owned())]);
    to.frames("answer with the policy of a kind", [None, Some((2, Some(500)))].map(Answer::KindPolicy));
    to.frames("request for unsaved changes", [Request::UnsavedChanges { within_ms: 1500 }]);
    to.frames("answer with unsaved changes", [None, Some("a text".to_owned())].map(Answer::UnsavedChanges));
    blocked_links(to);
    problems(to);
    blockers(to);
    barriers(to);
    delays(to);
    unnamed(to);
    to.frames("request to finalize", [Request::Finalize]);
    let extension = HeartbeatAnswerExtension { unsupported_level: Some(9), ..Default::default() };
    let answer = HeartbeatAnswer { lease: Err(GrantRefusal::NotReady), probe: None, extension };
    to.frames("answer to a member below the level", [Answer::Heartbeat(answer)]);
    savepoints(to);
    to.since(R_F4BC557);
    to.frames("request to stop actors", [Request::MayStopActors]);
    let body = ByteBuf::from([7; 3]);
    to.frames("forwarded stream", [StreamHeader::Forward { to: LIFE, header: body.clone() }]);
    let request = ForwardedRequest { to: LIFE, is_control: false, is_deferred: true, left_ms: 300, body };
    to.frames("forwarded request", [Rare::Forward(request)]);
    charters(to);
    large_data(to);
}

fn savepoints(to: &mut Samples) {
    to.since(LEVEL_5);
    to.frames("request for a savepoint", [Request::Savepoint { index: 70_000, is_for_departure: true }]);
    to.frames("request for a part of a savepoint", [Request::SavepointPart(70_000)]);
    let done = PartProgress::Done(crate::archive::golden::part());
    let progress = [PartProgress::Pending, done, PartProgress::Failed("a text".to_owned())];
    to.frames("answer about a part of a savepoint", progress.map(Answer::SavepointPart));
    to.since(R_CA39C9C);
    let extension = HeartbeatAnswerExtension { reaches_store: true, ..Default::default() };
    let answer = HeartbeatAnswer { lease: Err(GrantRefusal::NotReady), probe: None, extension };
    to.frames("answer of a leader that reaches the store", [Answer::Heartbeat(answer)]);
}

fn unnamed(to: &mut Samples) {
    to.since(LEVEL_3);
    let ([join, _], addr) = (joins(), "10.0.0.7:7001".parse().unwrap());
    to.frames("request for a name", [Request::JoinUnnamed(join, NameRequest { peers: 11, waited_ms: 1500 })]);
    to.frames("answer with a name", [Answer::Join(JoinAnswer::Named { node: node("node-7"), leader: addr })]);
    let ballots = [None, Some(Ballot { candidate: 1 << 90, attempt: 3, addr })];
    to.frames("request for a pledge", ballots.map(Request::Pledge));
    let status = |pledge| PledgeStatus {
        nonce: 7,
        knows_cluster: false,
        has_listened: true,
        pledge,
        callers: vec![addr],
    };
    to.frames("answer with a pledge", ballots.map(status).map(Answer::Pledge));
}

fn charters(to: &mut Samples) {
    let addr = SocketAddr::from(([10, 0, 0, 7], 7400));
    let status =
        PledgeStatus { nonce: 7, knows_cluster: false, has_listened: true, pledge: None, callers: vec![] };
    to.since(R_F4BC557);
    let pledge = FounderRequest::Pledge(Ballot { candidate: 7, attempt: 3, addr }, Charter(Box::default()));
    let requests = [FounderRequest::Status, pledge, FounderRequest::Revoke(1 << 90)];
    to.frames("request to a founder", requests.map(Request::Founder));
    let seatless = FounderStatus::without_seat(status, addr);
    let founder = FounderStatus {
        node: Some(node("node-7")),
        ticket: Some(8),
        cluster: Some(ClusterId([0xc1; 16])),
        waited_ms: 1500,
        seen_empty: vec![addr],
        ..seatless.clone()
    };
    to.frames("answer of a founder", [None, Some(founder), Some(seatless)].map(Answer::Founder));
}

fn blocked_links(to: &mut Samples) {
    to.since(LEVEL_3);
    let [heartbeat, _] = heartbeats();
    let extension = HeartbeatExtension { unreachable: vec![node("worker-3")], ..Default::default() };
    to.frames("heartbeat with a blocked link", [Request::Heartbeat(Heartbeat { extension, ..heartbeat })]);
    let blocked_links = vec![(node("worker-4"), node("worker-3"))];
    let extension = HeartbeatAnswerExtension { blocked_links, ..Default::default() };
    let answer = HeartbeatAnswer { lease: Err(GrantRefusal::NotReady), probe: None, extension };
    to.frames("answer with blocked links", [Answer::Heartbeat(answer)]);
    let (from, extension) = (MessageSource::Client(90), BatchExtension::default());
    let batch = ReliableBatch { from, to: actor("1"), life: 5, answered: 0, items: vec![], extension };
    to.frames("relayed parcels", [Rare::RelayedParcels { to: node("worker-3"), batch }]);
}

fn problems(to: &mut Samples) {
    to.since(LEVEL_3);
    let [heartbeat, _] = heartbeats();
    let extension = HeartbeatExtension { problem: Some("is slow".to_owned()), ..Default::default() };
    to.frames("heartbeat with a problem", [Request::Heartbeat(Heartbeat { extension, ..heartbeat })]);
    let problems = [(node("worker-7"), "is slow".to_owned())].into();
    let extension = HeartbeatAnswerExtension { problems, ..Default::default() };
    let answer = HeartbeatAnswer { lease: Err(GrantRefusal::NotReady), probe: None, extension };
    to.frames("answer with problems", [Answer::Heartbeat(answer)]);
}

fn blockers(to: &mut Samples) {
    use crate::report::BlockerKind::*;
    to.since(R_F4BC557);
    let kinds = [
        Startup,
        Majority,
        SavepointStore,
        Disk,
        Link,
        LostActor,
        StalledActor,
        Capacity,
        Program,
        SlowTask,
        Call,
        Other,
    ];
    to.values("kinds of blockers", [kinds]);
    let [heartbeat, _] = heartbeats();
    let extension = HeartbeatExtension { blockers: vec![blocker(Disk)], ..Default::default() };
    to.frames("heartbeat with a blocker", [Request::Heartbeat(Heartbeat { extension, ..heartbeat })]);
    let extension = HeartbeatAnswerExtension { blockers: vec![blocker(Disk)], ..Default::default() };
    let answer = HeartbeatAnswer { lease: Err(GrantRefusal::NotReady), probe: None, extension };
    to.frames("answer with a blocker", [Answer::Heartbeat(answer)]);
}

fn delays(to: &mut Samples) {
    use crate::protocol::delays::{Delays, SlowMember};
    to.since(crate::golden::LEVEL_8);
    let order =
        RepairOrder { actor: actor("1"), epoch: Epoch(5), checkpoint: checkpoint(&[1]), trimmed_at: 300 };
    to.frames("repair after a trim", [Request::Repair(vec![order])]);
    to.frames("request for the stage of a departure", [Request::DepartureStage]);
    let stages = [DepartureStage::Staying, DepartureStage::Saving, DepartureStage::Saved(70_000)];
    to.frames("stage of a departure", stages.map(Answer::DepartureStage));
    let [heartbeat, _] = heartbeats();
    let delays = Delays {
        sync_ms: 1500,
        stall_ms: 300,
        link_ms: 7,
        leader_ms: 70_000,
        unleased_percent: 40,
        is_new: true,
    };
    let extension = HeartbeatExtension { delays, ..Default::default() };
    to.frames("heartbeat with delays", [Request::Heartbeat(Heartbeat { extension, ..heartbeat })]);
    let slow =
        [true, false].map(|is_outlier| SlowMember { node: node("worker-7"), delays, is_outlier }).into();
    let extension = HeartbeatAnswerExtension { slow, ..Default::default() };
    let answer = HeartbeatAnswer { lease: Err(GrantRefusal::NotReady), probe: None, extension };
    to.frames("answer with slow members", [Answer::Heartbeat(answer)]);
}

fn barriers(to: &mut Samples) {
    to.since(LEVEL_3);
    let from = MessageSource::Actor { id: actor("2"), life: 4 };
    let extension = BatchExtension { precedes_barrier: true, ..Default::default() };
    let batch = ReliableBatch { from, to: actor("1"), life: 5, answered: 0, items: vec![], extension };
    to.frames("parcels before a barrier", [Rare::Parcels(batch)]);
    to.since(R_F4BC557);
    to.value("batch after a timeout", BatchExtension { timed_out_ms: 30_000, ..Default::default() });
}

fn hints() -> [Hints; 2] {
    let addr = "10.0.0.7:7001".parse().unwrap();
    let new = Hints {
        node: node("worker-7"),
        founded: false,
        founds_after: Some(vec![addr]),
        places: vec![],
        obstacle: None,
    };
    let places = vec![ProcessAddress { node: node("worker-2"), disk: RaftId(12), addr }];
    [
        Hints {
            founded: true,
            founds_after: None,
            places,
            obstacle: Some("1 of 2".to_owned()),
            ..new.clone()
        },
        new,
    ]
}

fn joins() -> [Join; 2] {
    let claim = DiskClaim {
        cluster_id: ClusterId([0xc1; 16]),
        raft_id: RaftId(12),
        incarnation: LIFE,
        asked: vec![1, u128::MAX],
    };
    let new = Join {
        node: node("worker-7"),
        addr: "10.0.0.7:7001".parse().unwrap(),
        disk: None,
        nonce: 1 << 90,
        kinds: BTreeSet::new(),
        labels: BTreeMap::new(),
        forwarded: false,
    };
    let again = Join {
        disk: Some(claim),
        kinds: BTreeSet::from(["rank".to_owned()]),
        labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
        forwarded: true,
        ..new.clone()
    };
    [new, again]
}

fn heartbeats() -> [Heartbeat; 2] {
    let first = Heartbeat {
        node: node("worker-7"),
        incarnation: LIFE,
        raft_id: RaftId(12),
        seq: 1,
        applied: 299,
        ack: None,
        load: 0,
        extension: HeartbeatExtension::default(),
    };
    let later =
        Heartbeat { seq: 70_000, applied: 1 << 33, ack: Some((4, 900)), load: 100_000, ..first.clone() };
    [first, later]
}

fn to_disk(last_run: Option<LastRun>) -> ToDisk {
    ToDisk { id: RaftId(12), last_run }
}

const LAST_RUN: LastRun = LastRun { incarnation: LIFE, nonce: 1 << 90 };
const PROBE: Probe = Probe { term: 4, n: 900, leader: RaftId(1) };

fn new_actor() -> NewActor {
    NewActor {
        actor: actor("1"),
        nonce: 1 << 90,
        copies: 2,
        stand_in_ms: None,
        state: ByteBuf::from(vec![7; 40]),
        kind_version: 3,
    }
}

fn requests() -> Vec<Request> {
    let create = new_actor();
    let order =
        RepairOrder { actor: actor("1"), epoch: Epoch(300), checkpoint: checkpoint(&[1, 12]), trimmed_at: 0 };
    let body = ByteBuf::from(vec![9; 300]);
    let alive = || Box::new(Request::ReadIndex);
    let mut all: Vec<Request> = joins().map(Request::Join).into();
    all.extend(heartbeats().map(Request::Heartbeat));
    all.extend([
        Request::Probe(PROBE),
        Request::Raft { to: to_disk(None), body: ByteBuf::new() },
        Request::Raft { to: to_disk(Some(LAST_RUN)), body },
        Request::Relay { to: node("worker-2"), request: alive() },
        Request::Relayed { from: node("worker-1"), incarnation: LIFE, request: alive() },
        Request::Propose(Command::CloseSessions { sessions: vec![90] }.into()),
        Request::ReadIndex,
        Request::Create(create.clone()),
        Request::Create(NewActor { stand_in_ms: Some(0), ..create }),
        Request::Repair(vec![order]),
        Request::HandOver(HandOverOrder { actors: vec![actor("1")], to: node("worker-2"), by_hand: true }),
    ]);
    all
}

fn answers() -> Vec<Answer> {
    let grant =
        Grant { term: 4, quorum_age: Duration::from_millis(3), lease: Duration::from_secs(1), applied: 299 };
    let held = HeldCopy { actor: actor("1"), epoch: Epoch(300), seq: 12, holder: RaftId(12) };
    vec![
        Answer::Heartbeat(HeartbeatAnswer {
            lease: Ok(grant),
            probe: Some(PROBE),
            extension: Default::default(),
        }),
        Answer::Heartbeat(HeartbeatAnswer {
            lease: Err(GrantRefusal::Retired { by: LIFE }),
            probe: None,
            extension: Default::default(),
        }),
        Answer::Probe(true),
        Answer::Raft(ByteBuf::from(vec![9; 300])),
        Answer::Proposed(Response::Refused(CommandRefused::OldSeq)),
        Answer::ReadIndex(1 << 33),
        Answer::Created(Ok(())),
        Answer::Created(Err(CallError::not_executed(Reason::AlreadyExists))),
        Answer::Repaired(vec![held]),
        Answer::Ordered,
        Answer::NotLeader,
        Answer::Unknown,
        Answer::Refused("be admitted first".to_owned()),
    ]
}

fn join_answers() -> [JoinAnswer; 7] {
    let addr = "10.0.0.7:7001".parse().unwrap();
    let in_use =
        |last_heard_ms| JoinAnswer::InUse { addr, incarnation: LIFE, last_heard_ms, retry_after_ms: 632 };
    [
        JoinAnswer::Admitted {
            admission: Admission { incarnation: LIFE, raft_id: RaftId(12) },
            cluster_id: ClusterId([0xc1; 16]),
            history: vec![(1, 70_000), (299, 0)],
            extension: AdmittedExtension::default(),
        },
        in_use(None),
        in_use(Some(378)),
        JoinAnswer::Wait { retry_after_ms: 100 },
        JoinAnswer::NoLeader { founded: false, last_run: None },
        JoinAnswer::NoLeader { founded: true, last_run: Some(LAST_RUN) },
        JoinAnswer::Refused("too many labels".to_owned()),
    ]
}

fn errors() -> Vec<CallError> {
    let text = || "a text".to_owned();
    let reasons = [
        Reason::Deadline,
        Reason::NoSuchActor,
        Reason::NoSuchSession,
        Reason::AlreadyExists,
        Reason::Lost,
        Reason::Failed,
        Reason::NotHere,
        Reason::Stopped,
        Reason::Full,
        Reason::Panicked(text()),
        Reason::HostGone,
        Reason::Retired,
        Reason::Shutdown,
        Reason::NotHandled(text()),
        Reason::Codec(text()),
        Reason::InvalidName(text()),
        Reason::Unavailable(text()),
    ];
    let outcomes = [Outcome::NotExecuted, Outcome::Executed, Outcome::Unknown];
    let errors = reasons.into_iter().zip(outcomes.into_iter().cycle());
    errors.map(|(reason, outcome)| CallError { outcome, reason }).collect()
}

fn copy() -> CopyKey {
    CopyKey { actor: actor("1"), epoch: Epoch(300), seq: 12, digest: [0xd1; 32] }
}

fn large_data(to: &mut Samples) {
    to.since(crate::golden::LEVEL_7);
    let request = |reader| StreamHeader::GetValue(ValueRequest { key: copy(), range: 300..70_000, reader });
    to.frames("stream for a value", [None, Some(RaftId(12))].map(request));
    to.frames(
        "reply about a value",
        [ValueReply::Found, ValueReply::Missing, ValueReply::Redirect(RaftId(12))],
    );
    let part = crate::archive::golden::shared_part;
    let order =
        |owner, base| UploadOrder { number: 1 << 32, positions: vec![7, 300], is_shared: true, owner, base };
    let delta = order(Some(1 << 60), Some(DeltaBase { part: part(), digest: [0xd1; 32] }));
    let orders = [None, Some(order(None, None)), Some(delta)];
    to.frames(
        "request for an upload",
        orders.map(|order| Request::Upload { index: 70_000, order: order.map(Box::new) }),
    );
    let statuses = [
        UploadStatus::Idle,
        UploadStatus::Pending(1 << 32),
        UploadStatus::Done { part: part(), is_shared: true },
        UploadStatus::Failed(1 << 32, "a text".into()),
    ];
    to.frames("answer about an upload", statuses.map(Answer::Upload));
}

fn streams(to: &mut Samples) {
    let headers = [
        StreamHeader::Raft { to: to_disk(Some(LAST_RUN)), header: ByteBuf::from(vec![9; 3]) },
        StreamHeader::PutCopies,
        StreamHeader::GetCopy(copy()),
    ];
    to.frames("stream", headers);
    to.frames("copy's head", [CopyHead { key: copy() }]);
    to.frames("copies stored", [CopiesStored { by: RaftId(12) }]);
}

/// The lanes of calls, which are written by hand.
fn calls(to: &mut Samples) {
    to.named("mode", [Mode::Ask, Mode::AskDurable, Mode::Tell]);
    for mode in [Mode::Ask, Mode::AskDurable, Mode::Tell] {
        let rank = ActorName { kind: "rank", key: "schlüssel" };
        let call = WireCall { head: CallHead { to: rank, message: "add", mode }, payload: b"payload" };
        let mut frame = begin_call(rank, "add", mode).unwrap();
        frame.extend(call.payload);
        let reads =
            |frame: &[u8]| matches!(CallFrame::read(frame), Ok(CallFrame::Call(read)) if read == call);
        to.bytes(&format!("call {mode:?}"), frame, reads);
    }
    let extension = BatchExtension::default();
    let batch = ReliableBatch {
        from: MessageSource::Client(90),
        to: actor("1"),
        life: 5,
        answered: 0,
        items: vec![],
        extension,
    };
    for (name, rare) in [("parcels", Rare::Parcels(batch)), ("short copy", Rare::Copy(copy()))] {
        to.note(&rare);
        let reads = |frame: &[u8]| matches!(CallFrame::read(frame), Ok(CallFrame::Rare(read)) if read.frame() == frame);
        to.bytes(&format!("{name} among calls"), rare.frame(), reads);
    }
    for (name, outcome) in [
        ("reply", Ok(vec![1, 2, 3])),
        ("empty reply", Ok(vec![])),
        ("no reply", Err(CallError::not_executed(Reason::Full))),
    ] {
        let expected = outcome.clone().map(Bytes::from);
        let reads =
            |frame: &[u8]| read_answer(Bytes::copy_from_slice(frame)).is_ok_and(|read| read == expected);
        to.bytes(name, answer(outcome), reads);
    }
}
