//! Samples of what the core's types are written as.

mod commands;
mod savepoints;
mod sessions;
mod told;

pub use sessions::{inbox, outbox};
pub use told::{seen, watching};

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::golden::{
    LEVEL_3, LEVEL_4, LEVEL_6, LEVEL_7, LEVEL_8, R_2A3B924, SampleSink, WIDTHS, actor, node,
};
use crate::id::{ClusterId, Epoch, Incarnation, RaftId};
use crate::protocol::command::{
    Activation, Admission, Checkpoint, ClusterSettings, Command, CommandRefused, HeldCopy, Intent, Response,
};
use crate::protocol::event::Event;
use crate::protocol::lease::{Grant, GrantRefusal};
use crate::protocol::level::Level;
use crate::protocol::on_call::{TOMBSTONES_PER_GENERATION, tombstone};
use crate::protocol::state::{
    ActorRecord, LastRun, Member, SessionExtension, SessionRecord, Standing, State, StateExtension,
};
use crate::protocol::values::{VALUE_HOME, VALUE_KIND};

pub fn samples(to: &mut impl SampleSink) {
    to.since("c205d37");
    names(to);
    commands::samples(to);
    answers(to);
    to.value("state, empty", State::default());
    to.value("state", state());
    to.value("last run", LastRun { incarnation: Incarnation(9), nonce: u128::MAX });
    sessions::samples(to);
    told::samples(to);
    to.since(R_2A3B924);
    to.value("state with an extension", State { extension: extension(), ..state() });
    told::news(to);
    sessions::news(to);
    let extension = SessionExtension { generation: 70_000 };
    to.value("session that was resumed", SessionRecord { by: Incarnation(2), nonce: 1, extension });
    let resume = Command::ResumeSession { by: Incarnation(300), nonce: 1 << 70, session: 90, generation: 0 };
    to.value("resume session", resume);
    to.value("end sessions", Command::EndSessions { sessions: [(90, 0), (300, 70_000)].into() });
    to.value("response refused to a client", Response::Refused(CommandRefused::SessionTaken));
    to.value("SPENT_NONCES", crate::protocol::constants::SPENT_NONCES as u64);
    to.value("raise", Command::Raise { to: Level::DEPARTURES });
    let (home, by) = (node("worker-1"), Incarnation(300));
    let forget = |by_hand| Command::Forget { nodes: [(home.clone(), by)].into(), by_hand };
    to.values("forget", [false, true].map(forget));
    to.value("drain", Command::Drain { node: home.clone(), incarnation: by });
    let items = vec![Activation { actor: actor("1"), epoch: Epoch(70_000) }];
    to.value("decline", Command::Decline { by, items });
    to.value("assign", Command::Assign { actor: actor("1"), epoch: Epoch(5), to: home.clone() });
    to.named("event of departures", [Event::PeerForgotten { node: home }]);
    let refused = [CommandRefused::StillUp, CommandRefused::OnlyCopy, CommandRefused::NoOtherHost];
    to.values("response refused to a departure", refused.map(Response::Refused));
    to.value("response refused to a newcomer", Response::Refused(CommandRefused::AlmostSameName));
    to.since(LEVEL_3);
    told::postponed(to);
    let tombstones = [[tombstone(&actor("2"))].into(), [7, 1 << 40].into()];
    let extension = StateExtension { level: Level::GUARANTEES, tombstones, ..StateExtension::default() };
    to.value("state with tombstones", State { extension, ..State::default() });
    to.value("TOMBSTONES_PER_GENERATION", TOMBSTONES_PER_GENERATION as u64);
    sessions::closed_outbox(to);
    let extension = StateExtension { newest_program: 300, ..StateExtension::default() };
    to.value("state with a newest program", State { extension, ..State::default() });
    to.since(LEVEL_4);
    to.value("finalize program", Command::FinalizeProgram { program: 70_000 });
    let extension = StateExtension {
        level: Level::PROGRAMS,
        oldest_program: 7,
        newest_program: 300,
        ..StateExtension::default()
    };
    to.value("state with programs", State { extension, ..State::default() });
    savepoints::samples(to);

    to.since(LEVEL_6);
    to.value("cancel creation", Command::CancelCreation { actor: actor("1"), life: 300 });
    let (by, epoch) = (Incarnation(7), Epoch(300));
    to.value("stop activation", Command::StopActivation { by, actor: actor("1"), epoch });
    let items = vec![HeldCopy { actor: actor("1"), epoch, seq: 2, holder: RaftId(7) }];
    to.value("drop spare holders", Command::DropSpareHolders { items });

    to.since(LEVEL_7);
    to.value("delete values", Command::DeleteValues { values: vec![actor("1")] });
    to.value("seal value", Command::SealValue { value: actor("1") });
    to.value("kind and home of values", [VALUE_KIND, VALUE_HOME].map(str::to_owned));
    sessions::eager_outbox(to);

    to.since(LEVEL_8);
    let depart = |intent| Command::Depart { node: node("worker-7"), incarnation: by, intent };
    to.values("depart", [Intent::Restart, Intent::Removal, Intent::Suspension].map(depart));
    let voters = BTreeSet::from([RaftId(0), RaftId(70_000)]);
    to.value("plan voters", Command::PlanVoters { voters: voters.clone() });
    let extension = StateExtension {
        level: Level::MAJORITIES,
        intents: [(by, Intent::Restart)].into(),
        planned_voters: voters,
        planned_at: 300,
        ..StateExtension::default()
    };
    to.value("state with planned voters", State { extension, ..State::default() });
    to.value("scale lease", Command::ScaleLease { doublings: 3, term: 7 });
    let extension = StateExtension { level: Level::MAJORITIES, lease_doublings: 3, ..Default::default() };
    to.value("state with a doubled lease", State { extension, ..State::default() });
    let outliers = BTreeSet::from([Incarnation(9)]);
    to.value("mark outliers", Command::MarkOutliers { processes: outliers.clone(), term: 7 });
    let extension = StateExtension { level: Level::MAJORITIES, outliers, ..Default::default() };
    to.value("state with outliers", State { extension, ..State::default() });
    let actor = crate::id::ActorId::new("kind", "1").unwrap();
    let (epoch, holder) = (crate::id::Epoch(5), crate::id::RaftId(7));
    let items = vec![crate::protocol::command::HeldCopy { actor, epoch, seq: 0, holder }];
    to.value("trim copies", Command::TrimCopies { items: items.clone() });
    to.value("add holders after a trim", Command::addition_of_holders(items, true, 300));
    let extension = StateExtension { level: Level::MAJORITIES, trimmed_at: 300, ..Default::default() };
    to.value("state after a trim", State { extension, ..State::default() });
    let launch = Some(crate::protocol::launches::Launch { job: u64::MAX, run: 1 << 32 | 7 });
    let extension = StateExtension { level: Level::MAJORITIES, launch, ..Default::default() };
    to.value("state with a launch", State { extension, ..State::default() });
    sessions::inbox_with_structures(to);
}

/// With all that it can have in release 2a3b924.
pub fn extension() -> StateExtension {
    let declined = [(actor("1"), vec![Incarnation(7), Incarnation(300)])].into();
    StateExtension {
        level: Level::SPENT_NONCES,
        draining: [Incarnation(40)].into(),
        declined,
        ended: [actor("2")].into(),
        spent_nonces: [[7].into(), [300, 1 << 40].into()],
        ..StateExtension::default()
    }
}

fn names(to: &mut impl SampleSink) {
    to.value("node id", node("worker-7"));
    to.values("actor id", [actor("17"), actor(""), actor(&"k".repeat(256))]);
    to.values("epoch", WIDTHS.map(Epoch));
    to.value("incarnation", Incarnation(u64::MAX));
    to.value("raft id", RaftId(0));
    to.value("cluster id", ClusterId([0xc5; 16]));
}

fn answers(to: &mut impl SampleSink) {
    let items = [Ok(Epoch(300)), Err(CommandRefused::OldSeq)];
    to.value("response done", Response::Done);
    to.value(
        "response admitted",
        Response::Admitted(Admission { incarnation: Incarnation(70_000), raft_id: RaftId(12) }),
    );
    to.value("response session", Response::Session(1 << 33));
    to.value("response items", Response::Items(items.to_vec()));
    let refused = [
        CommandRefused::OtherTerm,
        CommandRefused::NewerIncarnation,
        CommandRefused::NoSuchMember,
        CommandRefused::TooManyMembers,
        CommandRefused::Founded,
        CommandRefused::NotFounded,
        CommandRefused::NoSuchActor,
        CommandRefused::AlreadyExists,
        CommandRefused::StaleEpoch,
        CommandRefused::OldSeq,
        CommandRefused::NoSuchSession,
        CommandRefused::TooManySessions,
        CommandRefused::TooFewCopies,
        CommandRefused::TooManyActors,
    ];
    to.values("response refused", refused.map(Response::Refused));
    let grant = |quorum_age| Grant { term: 3, quorum_age, lease: Duration::from_secs(1), applied: 66_000 };
    to.values("grant", [Duration::ZERO, Duration::new(2, 999_999_999)].map(grant));
    let refusals = [
        GrantRefusal::NotLeader,
        GrantRefusal::NotReady,
        GrantRefusal::NoQuorum,
        GrantRefusal::Unknown,
        GrantRefusal::Retired { by: Incarnation(88) },
        GrantRefusal::Down,
        GrantRefusal::Left,
        GrantRefusal::InFlight,
    ];
    to.values("no grant", refusals);
}

pub fn checkpoint(holders: &[u64]) -> Checkpoint {
    Checkpoint {
        seq: 1_000,
        digest: [0xd1; 32],
        length: 3_000_000_000,
        copies: 2,
        holders: holders.iter().copied().map(RaftId).collect(),
    }
}

fn member(incarnation: u64, standing: Standing) -> Member {
    Member {
        incarnation: Incarnation(incarnation),
        raft_id: RaftId(incarnation / 2),
        addr: "127.0.0.1:7001".parse().unwrap(),
        standing,
        kinds: BTreeSet::from(["rank".to_owned(), "link".to_owned()]),
        labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
        nonce: u128::from(incarnation) << 70,
        silent_ms: 1_500,
    }
}

fn session() -> SessionRecord {
    SessionRecord { by: Incarnation(2), nonce: 1, extension: SessionExtension::default() }
}

/// A directory with every kind of line.
pub fn state() -> State {
    let home = node("worker-1");
    let new = |index: u64| ActorRecord::new(home.clone(), Incarnation(2), index, 5, None);
    let saved = |index: u64, holders: &[u64]| ActorRecord {
        checkpoint: Some((Epoch(index), checkpoint(holders))),
        saved_at: index + 9,
        ..new(index)
    };
    let mut state = State {
        cluster: Some((ClusterId([7; 16]), ClusterSettings { lease_ms: 1_000, max_voters: 15 })),
        members: BTreeMap::from([
            (home.clone(), member(2, Standing::Up)),
            (
                node("worker-2"),
                Member { addr: "[fd00::7]:7001".parse().unwrap(), ..member(40, Standing::Down) },
            ),
            (node("worker-3"), member(300, Standing::Left)),
        ]),
        sessions: BTreeMap::from([(90, session())]).into(),
        ..State::default()
    };
    let lines = [
        ("unborn", new(50)),
        ("saved", saved(60, &[1, 20])),
        ("waiting", ActorRecord { host: None, ..saved(61, &[1]) }),
        ("lost", ActorRecord { lost: true, ..saved(62, &[]) }),
        ("stopping", ActorRecord { stopping: true, ..saved(63, &[1]) }),
        ("failed", ActorRecord { failed: true, whole: false, ..saved(64, &[1]) }),
        (
            "moved",
            ActorRecord { by_hand: true, stand_in_ms: Some(250), ..saved(65, &[0, 1, 150, 20, 70_000]) },
        ),
    ];
    lines.iter().for_each(|(key, line)| state.actors.insert(&actor(key), line));
    state
}
