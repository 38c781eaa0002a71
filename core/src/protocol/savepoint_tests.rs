//! Tests of `savepoint` and `restoration`. The script `scenarios/apply/savepoints.txt` covers the commands.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{ActorId, ClusterId, Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{Admit, Checkpoint, ClusterSettings, Command, HeldCopy, Response};
use crate::protocol::death_cost::DirectorySurvey;
use crate::protocol::event::Event;
use crate::protocol::level::Level;
use crate::protocol::restoration::{NO_ADDRESS, Restoration};
use crate::protocol::savepoint::{SETTINGS_LABEL, STORE, SavepointCut, TakenSavepoint};
use crate::protocol::state::{ActorRecord, Member, Standing, State};
use crate::protocol::values::VALUE_KIND;

const SETTINGS: &str = "here/60000";
const BASE: u64 = 1 << 40;
const STORED: [u8; 32] = [1; 32];

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn actor(key: &str) -> ActorId {
    ActorId::new("k", key).unwrap()
}

fn labels() -> BTreeMap<String, String> {
    [(SETTINGS_LABEL.to_owned(), SETTINGS.to_owned())].into()
}

/// The members `a` to `e` have the disks 1 to 5 and the incarnations 11 to 15. `d` is down, and `e` has left.
fn cluster(actors: &[(&str, ActorRecord)]) -> State {
    use Standing::{Down, Left, Up};
    let cluster = Some((ClusterId([1; 16]), ClusterSettings { lease_ms: 1000, max_voters: 15 }));
    let mut state = State { cluster, ..State::default() };
    state.extension.level = Level::SAVEPOINTS;
    for (disk, (name, standing)) in (1..).zip([("a", Up), ("b", Up), ("c", Up), ("d", Down), ("e", Left)]) {
        let member = Member {
            incarnation: Incarnation(10 + disk),
            raft_id: RaftId(disk),
            addr: ([127, 0, 0, 1], 7001).into(),
            standing,
            kinds: ["k".to_owned()].into(),
            labels: labels(),
            nonce: disk.into(),
            silent_ms: 0,
        };
        state.members.insert(node(name), member);
    }
    for (key, record) in actors {
        state.actors.insert(&actor(key), record);
    }
    state
}

/// An actor on `b` that has no checkpoint yet.
fn unborn() -> ActorRecord {
    ActorRecord::new(node("b"), Incarnation(12), 20, 7, None)
}

fn saved_with(copies: u8, digest: [u8; 32], disks: &[u64]) -> ActorRecord {
    let holders = disks.iter().copied().map(RaftId).collect();
    let checkpoint = Checkpoint { seq: 3, digest, length: 10, copies, holders };
    ActorRecord {
        checkpoint: Some((Epoch(20), checkpoint)),
        saved_at: 30,
        lost: disks.is_empty(),
        ..unborn()
    }
}

fn saved(disks: &[u64]) -> ActorRecord {
    saved_with(2, STORED, disks)
}

fn stopping(record: ActorRecord) -> ActorRecord {
    ActorRecord { stopping: true, ..record }
}

fn taken(index: u64) -> TakenSavepoint {
    let (name, settings) = (format!("{index}-01010101"), SETTINGS.to_owned());
    TakenSavepoint { name, index, settings, taken_at_ms: 0, bytes: 100, is_complete: true }
}

fn uploaders(record: ActorRecord) -> Result<Vec<u64>, String> {
    let all = SavepointCut::new(40, cluster(&[("x", record)])).uploaders()?;
    Ok(all.into_iter().map(|process| process.0).collect())
}

fn restore(state: &mut State, founder: &str, is_fenced: bool) -> Incarnation {
    let restoration = Restoration {
        cluster_id: ClusterId([2; 16]),
        settings: ClusterSettings { lease_ms: 500, max_voters: 7 },
        base: BASE,
        founder: node(founder),
        origin: taken(40),
        is_fenced,
    };
    state.restore(restoration, |digest| *digest == STORED)
}

/// Applies an entry of the restored generation.
fn apply(state: &mut State, offset: u64, command: &Command) -> (Response, Changes) {
    let mut changes = Changes::default();
    (state.apply(At { index: BASE + offset, term: 1 }, command, &mut changes), changes)
}

fn holders(state: &State, key: &str) -> Vec<RaftId> {
    state.actors.line(&actor(key)).unwrap().copies().1.collect()
}

#[test]
fn the_host_uploads_a_checkpoint_if_it_has_a_copy_and_otherwise_a_living_holder_does() {
    assert_eq!(uploaders(saved(&[1, 2, 3])), Ok(vec![12]));
    assert_eq!(uploaders(saved(&[1, 4, 5])), Ok(vec![11]));
    assert_eq!(uploaders(ActorRecord { host: None, ..saved(&[1, 2, 3]) }), Ok(vec![13]));
    assert_eq!(uploaders(saved(&[1, STORE.0])), Ok(vec![11]));
}

#[test]
fn an_actor_that_keeps_copies_prevents_a_savepoint_while_no_living_member_has_one() {
    for (disks, reason) in
        [(&[][..], "is lost"), (&[4, 5], "are down"), (&[STORE.0], "has not been downloaded")]
    {
        let why = uploaders(saved(disks)).unwrap_err();
        assert!(why.contains(reason) && why.contains(&actor("x").to_string()), "{why}");
    }
}

#[test]
fn unborn_and_stopping_actors_and_unreachable_ones_without_copies_are_left_out() {
    let without_copies = |disks| saved_with(0, STORED, disks);
    for record in
        [unborn(), stopping(saved(&[2])), stopping(saved(&[])), without_copies(&[4]), without_copies(&[])]
    {
        assert_eq!(uploaders(record.clone()), Ok(vec![]), "{record:?}");
    }
    assert_eq!(uploaders(without_copies(&[2])), Ok(vec![12]));
}

#[test]
fn a_peer_without_the_log_does_not_ask_to_finalize() {
    assert_eq!(State::default().savepoint_problem(SETTINGS), None);
}

#[test]
fn the_obstacle_names_a_member_with_other_settings_before_it_asks_to_finalize() {
    let mut state = cluster(&[]);
    state.members.get_mut(&node("e")).unwrap().labels.clear();
    assert_eq!(state.savepoint_obstacle(SETTINGS), None);
    assert!(state.savepoint_obstacle("here/never").unwrap().starts_with("a does not have"));
    state.extension.level = Level::PROGRAMS;
    assert!(state.savepoint_obstacle(SETTINGS).unwrap().contains("standin upgrade finalize"));
    state.members.get_mut(&node("d")).unwrap().labels.clear();
    assert!(state.savepoint_obstacle(SETTINGS).unwrap().starts_with("d does not have"));
}

#[test]
fn a_lost_actor_awaits_only_an_automatic_recovery_from_a_complete_savepoint() {
    let awaits = |record: ActorRecord, required: Option<&str>, newest: Option<TakenSavepoint>| {
        let mut state = cluster(&[("x", record)]);
        state.extension.savepoints.required = required.map(str::to_owned);
        state.extension.savepoints.newest = newest;
        state.awaits_recovery(&state.actors.line(&actor("x")).unwrap())
    };
    assert!(awaits(saved(&[]), Some(SETTINGS), Some(taken(40))));
    assert!(!awaits(saved(&[]), None, Some(taken(40))));
    assert!(!awaits(saved(&[]), Some(SETTINGS), None));
    assert!(!awaits(saved(&[]), Some("elsewhere/60000"), Some(taken(40))));
    assert!(!awaits(saved(&[]), Some(SETTINGS), Some(TakenSavepoint { is_complete: false, ..taken(40) })));
    for record in [saved(&[4]), stopping(saved(&[])), saved_with(0, STORED, &[])] {
        assert!(!awaits(record.clone(), Some(SETTINGS), Some(taken(40))), "{record:?}");
    }
}

#[test]
fn a_lost_value_is_either_recovered_or_counted_as_omitted() {
    let value = ActorId::new(VALUE_KIND, "x").unwrap();
    for required in [None, Some(SETTINGS)] {
        let mut state = cluster(&[]);
        state.actors.insert(&value, &saved(&[]));
        state.extension.savepoints.required = required.map(str::to_owned);
        state.extension.savepoints.newest = Some(taken(40));
        assert_eq!(state.awaits_recovery(&state.actors.line(&value).unwrap()), required.is_some());
        let cut = SavepointCut::new(50, state);
        assert_eq!(cut.uploaders().ok().map(|_| cut.omitted_values()), required.is_none().then_some(1));
    }
}

#[test]
fn a_restored_actor_is_held_by_the_store_or_is_lost() {
    let mut state = cluster(&[
        ("stored", saved(&[1, 2])),
        ("absent", saved_with(0, [2; 32], &[4])),
        ("unborn", unborn()),
        ("stopping", stopping(saved(&[2]))),
    ]);
    restore(&mut state, "a", true);
    assert_eq!(BTreeSet::from_iter(state.actors.ids()), [actor("stored"), actor("absent")].into());
    let restored = |key| state.actors.get(&actor(key)).unwrap();
    assert_eq!(restored("stored"), ActorRecord { whole: false, ..saved(&[STORE.0]) });
    assert_eq!(restored("absent"), ActorRecord { whole: false, ..saved_with(0, [2; 32], &[]) });
}

#[test]
fn a_restored_cluster_has_no_address_session_or_living_member_of_the_original() {
    let mut state = cluster(&[]);
    let open = Command::OpenSession { by: Incarnation(11), nonce: 1, resume: None };
    state.apply(At { index: 35, term: 1 }, &open, &mut Changes::default());
    assert_eq!(state.sessions.keys().count(), 1);
    state.extension.draining.insert(Incarnation(13));
    state.extension.declined.insert(actor("x"), vec![Incarnation(11)]);
    state.members.values_mut().for_each(|member| member.labels.clear());

    assert_eq!(restore(&mut state, "b", true), Incarnation(12));
    assert_eq!(state.cluster, Some((ClusterId([2; 16]), ClusterSettings { lease_ms: 500, max_voters: 7 })));
    assert!(state.members.values().all(|member| member.addr == NO_ADDRESS));
    assert_eq!((state.living().count(), state.sessions.keys().count()), (0, 0));
    assert_eq!(state.members[&node("e")].standing, Standing::Left);
    assert_eq!(state.members[&node("b")].raft_id, RaftId(BASE));
    assert!(state.extension.draining.is_empty() && state.extension.declined.is_empty());
    assert!(state.has_savepoint(SETTINGS) && state.savepoint_obstacle(SETTINGS).is_none());
}

#[test]
fn the_founder_decides_whether_a_restored_cluster_requires_the_fence() {
    for is_fenced in [false, true] {
        let mut state = cluster(&[]);
        state.extension.savepoints.required = Some("elsewhere/1000".to_owned());
        restore(&mut state, "a", is_fenced);
        assert_eq!(state.lacks_fence(&BTreeMap::new()), is_fenced);
        assert!(!state.lacks_fence(&labels()));
    }
}

#[test]
fn the_state_of_an_earlier_release_is_converted_level_by_level() {
    let mut state = cluster(&[]);
    state.extension.level = Level::default();
    state.extension.ended.insert(actor("x"));
    restore(&mut state, "a", false);
    assert_eq!(state.extension.level, Level::SAVEPOINTS);
    assert_eq!((state.extension.ended.len(), state.extension.tombstones[0].len()), (0, 1));
}

#[test]
fn a_founder_with_a_new_name_is_added_unless_only_the_letter_case_is_new() {
    let mut state = cluster(&[("x", saved(&[2]))]);
    assert_eq!(restore(&mut state.clone(), "new", true), Incarnation(BASE));
    assert_eq!(restore(&mut state, "B", true), Incarnation(12));
    assert_eq!(Vec::from_iter(state.members.keys().cloned()), ["B", "a", "c", "d", "e"].map(node));
    assert_eq!(state.actors.get(&actor("x")).unwrap().home, node("B"));
}

#[test]
fn an_unnamed_founder_takes_the_name_of_a_member_with_actors() {
    assert_eq!(cluster(&[("x", saved(&[2]))]).founder_name(), Some(node("b")));
    let mut state = cluster(&[]);
    state.members.get_mut(&node("a")).unwrap().standing = Standing::Left;
    assert_eq!(state.founder_name(), Some(node("b")));
    assert_eq!(State::default().founder_name(), None);
}

#[test]
fn a_process_that_the_saved_cluster_had_admitted_gets_a_new_incarnation() {
    let mut state = cluster(&[]);
    let Member { nonce, addr, kinds, labels, .. } = state.members.get(&node("b")).unwrap().clone();
    let replaces = Some(restore(&mut state, "b", true));
    let raft_id = Some(RaftId(BASE));
    let admit =
        Admit { node: node("b"), addr, raft_id, nonce, kinds, labels, replaces, term: 1, silent_ms: 0 };
    apply(&mut state, 1, &Command::Admit(admit));
    assert_eq!(state.members.get(&node("b")).unwrap().incarnation, Incarnation(BASE + 1));
}

#[test]
fn the_status_counts_the_store_as_a_copy_that_needs_a_download() {
    let without_host = |disks| ActorRecord { host: None, ..saved(disks) };
    let state = cluster(&[
        ("downloaded", saved(&[2, STORE.0])),
        ("downloading", without_host(&[STORE.0])),
        ("copy is down", without_host(&[4])),
    ]);
    let mut survey = DirectorySurvey::default();
    while survey.look(&state, 2) {}
    let counts = survey.actors();
    assert_eq!((counts.waiting, counts.downloading, counts.waiting_for_machines()), (2, 1, 1));
    let voters = vec![[1, 2, 3].map(RaftId).into()];
    assert_eq!(survey.share(&state, &voters, &node("b")).cost.lost, 0);
    assert_eq!(survey.spare_machines(&state, &voters), Some(1));
}

#[test]
fn the_store_holds_checkpoints_until_the_next_savepoint_is_complete() {
    let mut state = cluster(&[("fetched", saved(&[2])), ("never fetched", saved_with(0, STORED, &[2]))]);
    let replaces = Some(restore(&mut state, "b", true));
    let admit = Admit {
        node: node("b"),
        addr: ([127, 0, 0, 1], 7002).into(),
        raft_id: Some(RaftId(BASE)),
        nonce: 99,
        kinds: ["k".to_owned()].into(),
        labels: labels(),
        replaces,
        term: 1,
        silent_ms: 0,
    };
    assert!(state.awaits_founder());
    apply(&mut state, 1, &Command::Admit(admit));
    assert!(!state.awaits_founder() && !cluster(&[]).awaits_founder());
    let fetched = state.actors.get(&actor("fetched")).unwrap();
    assert_eq!((fetched.host, fetched.epoch), (Some(Incarnation(BASE + 1)), Epoch(BASE + 1)));
    assert_eq!(Vec::from_iter(state.leftovers().into_keys()), ["a", "c", "d", "e"].map(node));

    let copy = HeldCopy { actor: actor("fetched"), epoch: Epoch(20), seq: 3, holder: RaftId(BASE) };
    apply(&mut state, 2, &Command::AddHolders { items: vec![copy], repair: false });
    apply(&mut state, 3, &Command::EndSavepoint { term: 1, outcome: Err("no room".to_owned()) });
    assert_eq!(holders(&state, "fetched"), [RaftId(BASE), STORE]);

    let (response, changes) =
        apply(&mut state, 5, &Command::EndSavepoint { term: 1, outcome: Ok(taken(BASE + 4)) });
    assert_eq!((response, holders(&state, "fetched")), (Response::Done, vec![RaftId(BASE)]));
    assert_eq!(changes.events, [Event::ActorLost { actor: actor("never fetched") }]);
    assert!(changes.thinned && state.extension.savepoints.origin.is_none());
}
