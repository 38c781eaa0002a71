//! Samples of what clients and peers say to each other.

use serde::Serialize;
use serde::de::DeserializeOwned;
use standin_core::ActorIdExt;
use std::fmt::Debug;

use crate::PhaseStatus;
use crate::actor::Mode;
use crate::actor::call_stamps::append_stamp;
use crate::client::protocol::{
    Asked, Away, Delivered, EventCursor, Events, Home, PeerPort, Question, answer, begin_call, decode,
    encode, question,
};
use crate::error::{CallError, Reason};
use crate::golden::{
    LEVEL_3, LEVEL_8, R_2A3B924, R_CA39C9C, R_F4BC557, SampleSink, Samples, actor, blocker, node,
};
use crate::id::Incarnation;
use crate::protocol::call_order::{CLIENT, Stamp, outdated};
use crate::protocol::reliable::{BatchExtension, MessageSource, Receipt, ReliableBatch, ReliableMessage};
use crate::report::{
    ActorCounts, ActorReport, ActorState, BlockerKind, DeathCost, Durations, KindCounts, MemberReport,
    MemberState, PastEvent, ProcessCounts, Report, SavepointReport, SlownessReport, SoftwareReport,
    UpgradeReport,
};
use crate::util::with_fields::with_fields;

pub(crate) fn samples(to: &mut Samples) {
    to.since(R_2A3B924);
    reports(to);
    let questions = [
        Question::Ports,
        Question::Report,
        Question::WhatIf { nodes: vec![node("worker-2")] },
        Question::ActorReports {
            pattern: "rank/*".to_owned(),
            after: Some(actor("1")),
            most: 500,
            complete: false,
        },
        Question::ActorReports { pattern: "*".to_owned(), after: None, most: 1, complete: true },
        Question::PastEvents { after: None, wait_ms: 0, postponed: false },
        Question::PastEvents {
            after: Some(EventCursor { process: 1 << 40, number: 300, age_ms: 70_000 }),
            wait_ms: 7,
            postponed: false,
        },
        Question::Drain { node: node("worker-2"), within_ms: 70_000 },
        Question::Forget { node: node("worker-2") },
        Question::Create {
            actor: actor("1"),
            state: vec![9; 3].into(),
            kind_version: 2,
            number: (7, 1 << 40),
            if_absent: false,
            home: None,
            away: None,
        },
        Question::HasEnded { process: Incarnation(70_000) },
        Question::OpenSession { number: 1 << 40 },
        Question::KeepSession { session: 300, generation: Some(70_000), number: 1 << 40 },
        Question::KeepSession { session: 300, generation: None, number: 1 },
        Question::EndSession { session: 300, generation: 0, number: 7 },
        Question::Resolve { actor: actor("1") },
        Question::Deliver { batch: batch() },
        Question::Create {
            actor: actor("1"),
            state: vec![9; 3].into(),
            kind_version: 2,
            number: (7, 1 << 40),
            if_absent: true,
            home: Some(Home::Here),
            away: Some(Away::Wait),
        },
        Question::Life { actor: actor("1") },
        Question::Stop { actor: actor("1"), life: 70_000 },
        Question::Revive { actor: actor("1") },
        Question::Move { actor: actor("1"), to: node("worker-2") },
        Question::Create {
            actor: actor("1"),
            state: vec![9; 3].into(),
            kind_version: 2,
            number: (7, 1 << 40),
            if_absent: true,
            home: Some(Home::On(node("worker-2"))),
            away: Some(Away::StandIn { after_ms: 70_000 }),
        },
        Question::Watch { actor: actor("1"), seen: None, wait_ms: 0 },
        Question::Watch { actor: actor("1"), seen: crate::protocol::golden::seen(), wait_ms: 70_000 },
    ];
    for (n, asked) in (1..).zip(questions) {
        to.note(&asked);
        let reads = |frame: &[u8]| matches!(Asked::read(frame), Ok(Asked::Question(read)) if read == asked);
        to.bytes(&format!("question of a client {n}"), question(&asked), reads);
    }
    let mut call = begin_call(actor("1").name(), "add", Mode::Ask, Some((7, 1 << 40))).unwrap();
    call.extend(b"payload");
    to.bytes("call of a client", call, |frame| matches!(Asked::read(frame), Ok(Asked::Call(_))));
    let addr = "10.0.0.7:7401".parse().unwrap();
    let port = PeerPort { node: node("worker-2"), addr, process: Some(Incarnation(70_000)), applied: None };
    by_name(to, "port for clients, told", &port);
    by_name(to, "port for clients of which nobody says more", &PeerPort { process: None, ..port.clone() });
    let failed = Err(CallError::not_executed(Reason::Full));
    let replies = [(7, Ok(vec![9; 3].into())), (8, failed)].into();
    let receipts = [Receipt::Partly { up_to: 300, replies }, Receipt::Later, Receipt::Over];
    for (n, receipt) in (1..).zip(receipts) {
        by_name(to, &format!("receipt for a client {n}"), &Delivered::told(receipt, 0));
    }
    let failed = Err(CallError::not_executed(Reason::Full));
    let reads = |frame: &[u8]| crate::client::protocol::ClientAnswer::read(frame.to_vec().into()).is_ok();
    to.bytes("failure, told to a client", answer(failed, Some(&port)), reads);
    let event = crate::Event::PeerLeft { node: node("worker-2") };
    by_name(
        to,
        "events, told",
        &Events { process: 7, events: vec![PastEvent { number: 3, age_ms: 5, event }] },
    );
    to.since(LEVEL_8);
    by_name(to, "port that reads stamps", &PeerPort { applied: Some(70_000), ..port });
    let stamp = Stamp { caller: CLIENT | 300, number: 9, seen: 70_000, abandoned: [2, 5] };
    let mut call = begin_call(actor("1").name(), "add", Mode::Ask, None).unwrap();
    append_stamp(&mut call, &stamp);
    let reads =
        |frame: &[u8]| matches!(Asked::read(frame), Ok(Asked::Call(read)) if read.stamp == Some(stamp));
    to.bytes("call with a stamp", call, reads);
    to.value("refusal of an outdated stamp", outdated());
    to.since(LEVEL_3);
    let asked = Question::FinalizeUpgrade;
    to.note(&asked);
    let reads = |frame: &[u8]| matches!(Asked::read(frame), Ok(Asked::Question(read)) if read == asked);
    to.bytes("question of a client that finalizes an upgrade", question(&asked), reads);
    to.since(R_CA39C9C);
    let asked = Question::Savepoint { within_ms: 70_000 };
    to.note(&asked);
    let reads = |frame: &[u8]| matches!(Asked::read(frame), Ok(Asked::Question(read)) if read == asked);
    to.bytes("question of a client that takes a savepoint", question(&asked), reads);
    to.since(R_F4BC557);
    let asked = Question::CancelJob;
    to.note(&asked);
    let reads = |frame: &[u8]| matches!(Asked::read(frame), Ok(Asked::Question(read)) if read == asked);
    to.bytes("question of a client that cancels a job", question(&asked), reads);
    to.since(R_2A3B924);
}

fn batch() -> ReliableBatch {
    let message = ReliableMessage {
        seq: 300,
        after: 7,
        message: "add".to_owned(),
        payload: vec![9; 3].into(),
        is_ask: true,
    };
    ReliableBatch {
        from: MessageSource::Client(300),
        to: actor("1"),
        life: 70_000,
        answered: 7,
        items: vec![message],
        extension: BatchExtension { generation: 70_000, ..BatchExtension::default() },
    }
}

fn reports(to: &mut Samples) {
    let states = [MemberState::Up, MemberState::Draining, MemberState::Down, MemberState::Left];
    let if_it_dies = with_fields!(
        DeathCost::default(), majority: true, lost: 1, waiting: 300, moving: 70_000, moved_after_ms: 2
    );
    let member = |(n, state): (u64, MemberState)| {
        let silent_ms = (state == MemberState::Down).then_some(70_000);
        let addr = "10.0.0.7:7001".parse().unwrap();
        let (disk_is_full, certificate_left_s) = (n == 1, (n == 1).then_some(70_000));
        let member = MemberReport {
            addr,
            state,
            votes: n == 1,
            actors: n,
            if_it_dies,
            silent_ms,
            disk_is_full,
            certificate_left_s,
            cannot_reach: vec![],
            problem: None,
            software: None,
            incarnation: None,
            slowness: None,
            host: None,
        };
        (node(&format!("worker-{n}")), member)
    };
    let times = Durations { count: 2, sum_us: 1 << 40, up_to_us: vec![(1_000, 1)] };
    let busy = KindCounts { actors: 1, messages: 1 << 40, fullest_mailbox: 3, ..KindCounts::default() };
    let report = Report {
        cluster: "demo".to_owned(),
        node: node("worker-1"),
        release: "0.1.0".to_owned(),
        phase: PhaseStatus::Member,
        holds_lease: true,
        obstacle: None,
        blockers: vec![],
        leader: Some(node("worker-2")),
        applied: 300,
        members: (1..).zip(states).map(member).collect(),
        actors: with_fields!(ActorCounts::default(), all: 70_000, running: 300),
        spare_machines: Some(1),
        process: ProcessCounts {
            kinds: [("rank".to_owned(), busy)].into(),
            commits: times.clone(),
            restores: times,
            connections: [("accepted".to_owned(), 3)].into(),
        },
        job: None,
        job_is_stale: false,
        job_age_ms: None,
        upgrade: None,
        savepoints: None,
    };
    by_name(to, "report", &report);
    to.since(LEVEL_3);
    by_name(
        to,
        "question for all events",
        &Question::PastEvents { after: None, wait_ms: 0, postponed: true },
    );
    let blocked = MemberReport { cannot_reach: vec![node("worker-2")], ..member((1, MemberState::Up)).1 };
    by_name(to, "member with a blocked link", &blocked);
    let impaired = MemberReport { problem: Some("is slow".to_owned()), ..member((1, MemberState::Up)).1 };
    by_name(to, "report of a member with a problem", &impaired);
    by_name(to, "counts with unreadable actors", &with_fields!(report.actors, unreadable: 300));
    let stale =
        Report { job: Some(Default::default()), job_is_stale: true, job_age_ms: Some(300), ..report.clone() };
    by_name(to, "report with stale progress", &stale);
    let software = Some(SoftwareReport { release: Some("0.1.0".to_owned()), level: 3, program: 70_000 });
    by_name(
        to,
        "report of a member with its software",
        &MemberReport { software, ..member((1, MemberState::Up)).1 },
    );
    by_name(to, "report of undeclared software", &SoftwareReport { release: None, level: 3, program: 0 });
    let upgrade = Some(UpgradeReport {
        level: 3,
        finalized_program: 300,
        newest_program: 70_000,
        is_pending: true,
        blockers: [(node("worker-2"), "is still leaving".to_owned())].into(),
    });
    by_name(to, "report of an upgrade", &Report { upgrade, ..report.clone() });
    to.since(R_CA39C9C);
    let savepoints = Some(SavepointReport {
        location: "s3://bucket/job".to_owned(),
        every_ms: 120_000,
        recover_after_ms: Some(60_000),
        generation: Some(2),
        newest: Some("300-0000002a".to_owned()),
        age_ms: Some(300),
        bytes: Some(1 << 40),
        problem: Some("the store is full".to_owned()),
    });
    by_name(to, "report of savepoints", &Report { savepoints, ..report.clone() });
    by_name(to, "report before the first savepoint", &SavepointReport::default());
    to.since(R_F4BC557);
    let blockers = vec![blocker(BlockerKind::Disk)];
    by_name(to, "report with a blocker", &Report { blockers, members: [].into(), ..report.clone() });
    to.since(LEVEL_8);
    let known = MemberReport { incarnation: Some(Incarnation(300)), ..member((1, MemberState::Up)).1 };
    by_name(to, "member with its incarnation", &known);
    let slowness = SlownessReport {
        summary: "its disk takes 1.5 s to sync".into(),
        is_outlier: true,
        sync_ms: 1500,
        pause_ms: 300,
        round_trip_ms: 7,
        without_lease_percent: 40,
    };
    by_name(to, "slow member", &MemberReport { slowness: Some(slowness), ..known });
    by_name(to, "blocker of a checkpoint", &blocker(BlockerKind::Checkpoint));
    by_name(to, "counts with downloading actors", &with_fields!(report.actors, downloading: 300));
    to.since(R_2A3B924);
    let obstacle = Some("no majority".to_owned());
    by_name(to, "report of trouble", &Report { obstacle, leader: None, spare_machines: None, ..report });
    let states = [ActorState::Running, ActorState::Waiting, ActorState::Failed, ActorState::Lost];
    for (n, state) in (1..).zip(states) {
        let host = (state == ActorState::Running).then(|| node("worker-2"));
        let (id, home, lost) = (actor("1"), node("worker-1"), state == ActorState::Lost);
        by_name(
            to,
            &format!("report of an actor {n}"),
            &ActorReport {
                id,
                home,
                host,
                state,
                copies: n,
                lost,
                messages: (n == 1).then_some(700),
                mailbox: (n == 1).then_some(3),
            },
        );
    }
}

fn by_name<T: Serialize + DeserializeOwned + PartialEq + Debug>(to: &mut Samples, name: &str, value: &T) {
    to.note(value);
    to.bytes(name, encode(value), |bytes| decode::<T>(bytes).as_ref() == Ok(value));
}
