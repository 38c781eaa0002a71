//! Random logs: every peer that applies one reaches the same state, whether from its begin or from a
//! snapshot somewhere in it; and after every entry the state keeps the invariants of the design.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{ActorId, ClusterId, Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::actor_table::PackedEntry;
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{
    Activation, Admit, Checkpoint, ClusterSettings, Command, Commit, Create, HandOver, HeldCopy, Intent,
    Response,
};
use crate::protocol::copies::Living;
use crate::protocol::disk_set::Disks;
use crate::protocol::event::Event;
use crate::protocol::level::Level;
use crate::protocol::savepoint::{SETTINGS_LABEL, TakenSavepoint};
use crate::protocol::state::{ActorRecord, Standing, State};
use crate::protocol::values::VALUE_KIND;
use crate::util::prng::Prng;

const SEEDS: u64 = 300;
/// Few of those logs reach the newest level, so these further ones begin at it.
const SEEDS_AT_NEWEST_LEVEL: u64 = 90;
const ENTRIES: u64 = 250;

/// Whom a log is about.
#[derive(Clone, Copy)]
pub(super) struct Cast {
    pub(super) nodes: &'static [&'static str],
    /// The first node is in the first one, and so on, from the first again.
    pub(super) zones: &'static [&'static str],
    pub(super) kinds: &'static [&'static str],
    /// After so many entries there is one more name for actors than the five at first.
    pub(super) entries_per_name: u64,
    /// The log's first entries raise the cluster to this level, if there is one.
    pub(super) first_level: Option<Level>,
}

const FEW: Cast = Cast {
    nodes: &["a", "b", "c", "d"],
    zones: &[],
    kinds: &["k"],
    entries_per_name: ENTRIES,
    first_level: None,
};

/// Draws commands that mostly make sense in a state, and sometimes none.
struct Author {
    rng: Prng,
    nonce: u128,
    cast: Cast,
    names: u64,
    /// Set from the level before values are detached, so that the raise finds some.
    has_values: bool,
}

impl Author {
    fn node(&mut self) -> NodeId {
        NodeId::new(self.rng.pick(self.cast.nodes)).unwrap()
    }

    fn labels(&self, node: &NodeId) -> BTreeMap<String, String> {
        let mut zones = self.cast.nodes.iter().zip(self.cast.zones.iter().cycle());
        let zone = zones.find(|(name, _)| **name == node.as_str());
        zone.map(|(_, zone)| ("zone".to_owned(), (*zone).to_owned())).into_iter().collect()
    }

    fn actor(&mut self) -> ActorId {
        let (number, kinds) = (1 + self.rng.below(self.names), self.cast.kinds);
        let kind = if self.has_values && number.is_multiple_of(5) {
            VALUE_KIND
        } else {
            kinds[number as usize % kinds.len()]
        };
        ActorId::new(kind, number.to_string()).unwrap()
    }

    /// A number near one that the state knows: the right one mostly.
    fn near(&mut self, right: Option<u64>, at: u64) -> u64 {
        match right {
            Some(right) if self.rng.chance(80) => right,
            _ => self.rng.below(at + 2),
        }
    }

    fn life(&mut self, state: &State, at: u64) -> (NodeId, Incarnation) {
        let node = self.node();
        let right = state.members.get(&node).map(|m| m.incarnation.0);
        let incarnation = Incarnation(self.near(right, at));
        (node, incarnation)
    }

    fn disks(&mut self, state: &State, at: u64) -> Disks {
        let known: Vec<RaftId> = state.members.values().map(|m| m.raft_id).collect();
        let mut disks = Disks::new();
        for _ in 0..self.rng.below(4) {
            let right = (!known.is_empty()).then(|| self.rng.pick(&known).0);
            disks.insert(RaftId(self.near(right, at)));
        }
        disks
    }

    fn admit(&mut self, state: &State, term: u64, at: u64) -> Command {
        let node = self.node();
        let old = state.members.get(&node);
        let right = old.map(|m| m.raft_id.0).or(state.members.is_empty().then_some(0));
        let (mut labels, kinds) = (self.labels(&node), self.cast.kinds);
        if state.extension.level >= Level::SAVEPOINTS && self.rng.chance(95) {
            labels.insert(SETTINGS_LABEL.to_owned(), self.savepoint_settings());
        }
        self.nonce += 1;
        let raft_id = match right {
            Some(own) if self.has_many() && self.rng.chance(98) => Some(RaftId(own)),
            _ => self.rng.chance(60).then(|| RaftId(self.near(right, at))),
        };
        Command::Admit(Admit {
            raft_id,
            replaces: if self.rng.chance(85) { old.map(|m| m.incarnation) } else { Some(Incarnation(1)) },
            nonce: old.filter(|_| self.rng.chance(20)).map_or(self.nonce, |m| m.nonce),
            node,
            addr: ([127, 0, 0, 1], 1).into(),
            kinds: kinds[usize::from(!self.rng.chance(90))..].iter().map(|kind| (*kind).to_owned()).collect(),
            labels,
            term: self.near(Some(term), at),
            silent_ms: 0,
        })
    }

    /// Of many actors each is seldom saved. So that they are not all lost, disks and copies are lost less often, too.
    fn has_many(&self) -> bool {
        self.names > 5
    }

    /// Whose checkpoint comes next. Of many names a random one is seldom that of an actor that waits for its first,
    /// without which it does not last.
    fn saved(&mut self, state: &State) -> ActorId {
        let waits = |line: &PackedEntry<'_>| line.is_unborn();
        let unborn =
            (self.has_many() && self.rng.chance(50)).then(|| state.actors.iter().find(waits)).flatten();
        unborn.map_or_else(|| self.actor(), |line| line.id())
    }

    fn commit(&mut self, state: &State, at: u64) -> Commit {
        let actor = self.saved(state);
        let line = state.actors.get(&actor);
        let seq = line.as_ref().and_then(|a| a.checkpoint.as_ref()).map(|(_, c)| c.seq + self.rng.below(3));
        let checkpoint = Checkpoint {
            seq: self.near(seq, at),
            digest: [self.rng.below(2) as u8; 32],
            length: 1,
            copies: 2,
            holders: self.disks(state, at),
        };
        let epoch = Epoch(self.near(line.map(|a| a.epoch.0), at));
        Commit { actor, epoch, checkpoint, required: self.rng.below(3) as u8 }
    }

    fn held(&mut self, state: &State, at: u64) -> HeldCopy {
        let actor = self.actor();
        let newest = state.actors.get(&actor).and_then(|a| a.checkpoint);
        let newest = newest.as_ref();
        let (epoch, seq) = (newest.map(|(epoch, _)| epoch.0), newest.map(|(_, c)| c.seq));
        let held = newest.and_then(|(_, c)| c.holders.first()).filter(|_| self.rng.chance(50));
        let holder = held.or_else(|| self.disks(state, at).first()).unwrap_or(RaftId(at));
        HeldCopy { actor, epoch: Epoch(self.near(epoch, at)), seq: self.near(seq, at), holder }
    }

    fn hand_over(&mut self, state: &State, at: u64) -> HandOver {
        let actor = self.actor();
        let epoch = Epoch(self.near(state.actors.get(&actor).map(|a| a.epoch.0), at));
        HandOver { actor, epoch, to: self.node(), by_hand: self.rng.chance(50) }
    }

    /// Whoever hosts an actor, mostly.
    fn by(&mut self, state: &State, actor: &ActorId, at: u64) -> Incarnation {
        let host = state.actors.get(actor).and_then(|a| a.host).map(|host| host.0);
        Incarnation(self.near(host, at))
    }

    fn savepoint_settings(&mut self) -> String {
        if self.rng.chance(95) { "here" } else { "elsewhere" }.to_owned()
    }

    fn savepoint(&mut self, term: u64, at: u64) -> Command {
        let settings = self.savepoint_settings();
        if self.rng.chance(50) {
            return Command::BeginSavepoint { settings, is_fenced: self.rng.chance(20) };
        }
        let (name, is_complete) = (format!("{at}-01010101"), self.rng.chance(90));
        let taken = TakenSavepoint { name, index: at - 1, settings, taken_at_ms: at, bytes: 1, is_complete };
        let outcome = if self.rng.chance(70) { Ok(taken) } else { Err("no room".to_owned()) };
        Command::EndSavepoint { term: self.near(Some(term), at), outcome }
    }

    fn checked_stop(&mut self, state: &State, at: u64) -> Command {
        let actor = self.actor();
        let line = state.actors.get(&actor);
        if self.rng.chance(50) {
            return Command::CancelCreation { life: self.near(line.map(|a| a.life), at), actor };
        }
        let epoch = Epoch(self.near(line.map(|a| a.epoch.0), at));
        Command::StopActivation { by: self.by(state, &actor, at), actor, epoch }
    }

    fn command(&mut self, state: &State, term: u64, at: u64) -> Command {
        let level = state.extension.level;
        if let Some(to) = level.next().filter(|to| Some(*to) <= self.cast.first_level) {
            return Command::Raise { to };
        }
        self.has_values = level >= Level::PRECONDITIONS;
        if level >= Level::LARGE_DATA && self.rng.chance(4) {
            let value = self.actor();
            return if self.rng.chance(50) {
                Command::SealValue { value }
            } else {
                Command::DeleteValues { values: vec![value] }
            };
        }
        if level >= Level::MAJORITIES && self.rng.chance(1) {
            return Command::PlanVoters { voters: self.disks(state, at).iter().collect() };
        }
        if level >= Level::MAJORITIES && self.rng.chance(1) {
            return Command::ScaleLease { doublings: self.rng.below(5) as u8, term };
        }
        if level >= Level::MAJORITIES && self.rng.chance(1) {
            let processes = state.members.values().map(|member| member.incarnation);
            return Command::MarkOutliers {
                processes: processes.filter(|_| self.rng.chance(30)).collect(),
                term,
            };
        }
        if level >= Level::SAVEPOINTS && self.rng.chance(5) {
            return self.savepoint(term, at);
        }
        if level >= Level::PRECONDITIONS && self.rng.chance(3) {
            return self.checked_stop(state, at);
        }
        let drops_copies = if self.has_many() { 94..96 } else { 88..96 };
        match self.rng.below(100) {
            0..10 => self.admit(state, term, at),
            10..16 => {
                let (node, incarnation) = self.life(state, at);
                Command::MarkDown { node, incarnation, term: self.near(Some(term), at), silent_ms: 0 }
            }
            16..20 => {
                let (node, incarnation) = self.life(state, at);
                Command::MarkUp { node, incarnation, term: self.near(Some(term), at) }
            }
            20..22 => {
                let (node, incarnation) = self.life(state, at);
                let intents = [None, Some(Intent::Restart), Some(Intent::Removal), Some(Intent::Suspension)];
                state.departure(node, incarnation, intents[(at % 4) as usize])
            }
            22..34 => {
                // Five nonces would soon all be spent.
                let fresh = if state.extension.level < Level::SPENT_NONCES { 0 } else { at / 20 };
                let items = (0..=self.rng.below(2))
                    .map(|_| Create {
                        actor: self.actor(),
                        nonce: (fresh + self.rng.below(5)).into(),
                        stand_in_ms: self.rng.chance(60).then(|| self.rng.below(4) as u32),
                    })
                    .collect();
                Command::Create { by: self.life(state, at).1, items }
            }
            34..60 => {
                let items: Vec<Commit> = (0..=self.rng.below(2)).map(|_| self.commit(state, at)).collect();
                Command::Commit { by: self.by(state, &items[0].actor, at), items }
            }
            60 if level >= Level::PROGRAMS && at.is_multiple_of(2) => {
                Command::FinalizeProgram { program: at }
            }
            60 => Command::Raise { to: level.next().unwrap_or(Level::NEWEST) },
            61 => {
                let away = state.members.iter().filter(|(_, m)| m.standing != Standing::Up);
                let away = away.map(|(node, m)| (node.clone(), m.incarnation)).take(2);
                let nodes = away.chain([self.life(state, at)]).take(1 + self.rng.below(2) as usize).collect();
                Command::Forget { nodes, by_hand: self.rng.chance(50) }
            }
            62 if self.rng.chance(40) => {
                let (node, incarnation) = self.life(state, at);
                Command::Drain { node, incarnation }
            }
            62 => {
                let hosted = state.actors.iter().find(|a| !a.is_unborn() && state.is_hosted(a));
                let actor = hosted.map_or_else(|| self.actor(), |line| line.id());
                let epoch = Epoch(self.near(state.actors.get(&actor).map(|a| a.epoch.0), at));
                let by = self.by(state, &actor, at);
                Command::Decline { by, items: vec![Activation { actor, epoch }] }
            }
            63 => {
                let nobodys = |line: &PackedEntry<'_>| !line.is_unborn() && !state.is_hosted(line);
                let actor = state.actors.iter().find(nobodys).map(|line| line.id());
                let actor = actor.unwrap_or_else(|| self.actor());
                let epoch = Epoch(self.near(state.actors.get(&actor).map(|a| a.epoch.0), at));
                let up: Vec<&NodeId> = state.living().map(|(node, _)| node).collect();
                let to = if up.is_empty() { self.node() } else { (*self.rng.pick(&up)).clone() };
                Command::Assign { actor, epoch, to }
            }
            64..70 => {
                let actor = self.actor();
                let epoch = Epoch(self.near(state.actors.get(&actor).map(|a| a.epoch.0), at));
                let gives_up = self.rng.chance(30);
                Command::Restart { by: self.by(state, &actor, at), actor, epoch, gives_up }
            }
            70..72 => {
                let failed = state.actors.iter().find(|a| a.failed()).map(|line| line.id());
                let actor = failed.unwrap_or_else(|| self.actor());
                let life = self.near(state.actors.get(&actor).map(|a| a.life), at);
                Command::Revive { actor, life }
            }
            72..74 => {
                let actor = self.actor();
                let life = self.near(state.actors.get(&actor).map(|a| a.life), at);
                let by = self.rng.chance(50).then(|| self.by(state, &actor, at));
                Command::Stop { actor, life, by }
            }
            74..80 => {
                let away = state.members.iter().find(|(_, m)| m.standing != Standing::Up);
                let away =
                    away.map(|(node, m)| (node.clone(), m.incarnation)).filter(|_| self.rng.chance(80));
                let (node, incarnation) = away.unwrap_or_else(|| self.life(state, at));
                let term = self.near(Some(term), at);
                Command::TakeOver { node, incarnation, term, away_ms: 1 + self.rng.below(3) }
            }
            80..84 => {
                let items: Vec<HandOver> =
                    (0..=self.rng.below(2)).map(|_| self.hand_over(state, at)).collect();
                Command::HandOver { by: self.by(state, &items[0].actor, at), items }
            }
            n if drops_copies.contains(&n) => {
                let items = (0..=self.rng.below(2)).map(|_| self.held(state, at)).collect();
                if n % 2 == 0 {
                    state.removal_of_spare_holders(items)
                } else {
                    Command::DropHolders { items }
                }
            }
            84..96 => {
                let items = (0..=self.rng.below(2)).map(|_| self.held(state, at)).collect();
                Command::AddHolders { items, repair: self.rng.chance(50) }
            }
            96..99 => {
                let known = state.sessions.keys().next().copied();
                let resume = self.rng.chance(50).then(|| self.near(known, at));
                let nonce = self.rng.below(5).into();
                Command::OpenSession { by: self.life(state, at).1, nonce, resume }
            }
            _ => Command::CloseSessions {
                sessions: vec![self.near(state.sessions.keys().next().copied(), at)],
            },
        }
    }
}

/// A log of one seed, with the terms of its entries.
pub(super) fn log(seed: u64, entries: u64, cast: Cast) -> Vec<(At, Command)> {
    let mut author = Author { rng: Prng::new(seed), nonce: 100, cast, names: 5, has_values: false };
    let (mut state, mut term) = (State::default(), 1);
    let settings = ClusterSettings { lease_ms: 1000, max_voters: 15 };
    let mut log = vec![(At { index: 1, term }, Command::Found { cluster_id: ClusterId([1; 16]), settings })];
    state.apply(log[0].0, &log[0].1, &mut Changes::default());
    for index in 2..=entries {
        author.names = 5 + index / cast.entries_per_name;
        term += u64::from(author.rng.chance(4));
        let (at, command) = (At { index, term }, author.command(&state, term, index));
        state.apply(at, &command, &mut Changes::default());
        log.push((at, command));
    }
    log
}

/// An epoch, and the newest committed checkpoint.
type Progress = (Epoch, Option<(Epoch, u64)>);

/// What was ever true of this history.
#[derive(Default)]
struct RandomHistory {
    /// Invariant 2: whose a disk is, for ever.
    disks: BTreeMap<RaftId, NodeId>,
    incarnations: BTreeMap<NodeId, Incarnation>,
    /// Invariants 3 and 5, per life of an actor.
    newest: BTreeMap<(ActorId, u64), Progress>,
}

impl RandomHistory {
    fn check(&mut self, state: &State) {
        let mut current = BTreeSet::new();
        for (node, m) in &state.members {
            assert!(current.insert(m.raft_id), "two members on disk {}", m.raft_id);
            assert_eq!(self.disks.entry(m.raft_id).or_insert_with(|| node.clone()), node, "a disk moved");
            let before = self.incarnations.insert(node.clone(), m.incarnation);
            assert!(before <= Some(m.incarnation), "an incarnation came back");
            let is_unfenced = m.standing != Standing::Left && state.lacks_fence(&m.labels);
            assert!(!is_unfenced, "{node} is a member without the fence");
        }
        for line in state.actors.iter() {
            let (id, a) = (&line.id(), &line.actor());
            let newest = a.checkpoint.as_ref().map(|(epoch, c)| (*epoch, c.seq));
            let before = self.newest.insert((id.clone(), a.life), (a.epoch, newest));
            if let Some((epoch, seq)) = before {
                assert!(epoch <= a.epoch && seq <= newest, "{id} went back");
            }
            assert!(newest.is_none_or(|(epoch, _)| epoch <= a.epoch), "{id}: a checkpoint of the future");
            let holders = a.checkpoint.as_ref().map(|(_, c)| &c.holders);
            assert!(
                holders.is_none_or(|disks| disks.iter().all(|disk| current.contains(&disk))),
                "{id}: a retired disk holds it"
            );
            assert_eq!(a.lost, holders.is_some_and(Disks::is_empty), "{id}: lost or not");
            assert!(
                a.host.is_none_or(|host| state.member_of(host).is_some()),
                "{id} runs on a retired process"
            );
            let home_is_up = state.home_of(&line).is_some();
            assert!(
                !home_is_up || a.host.is_some_and(|host| state.is_up(host)),
                "{id} runs nowhere although its home is up"
            );
            let is_stored_value = id.kind() == VALUE_KIND && !a.is_unborn() && state.keeps_values_on_disk();
            assert_eq!(a.is_value(), is_stored_value, "{id}: detached or not");
            let strange = a.host.is_some_and(|host| state.members[&a.home].incarnation != host);
            assert!(!a.is_unborn() || !strange, "{id} was never created and runs elsewhere");
        }
    }
}

fn apply(
    state: &mut State,
    (at, command): &(At, Command),
) -> (Response, Vec<Event>, BTreeSet<ActorId>, Vec<ActorId>, bool, bool) {
    let mut changes = Changes::default();
    let response = state.apply(*at, command, &mut changes);
    let saved = changes.saved.into_iter().map(|saved| saved.actor).collect();
    (response, changes.events, changes.actors, saved, changes.members, changes.thinned)
}

/// Actors with fewer copies than they should have.
fn thin(state: &State) -> BTreeSet<ActorId> {
    let living = Living::of(state);
    state.actors.iter().filter(|line| !living.are_enough(line)).map(|line| line.id()).collect()
}

/// Whether an event reports what was true before, or the loss of an actor that the same entry has stopped.
fn is_moot(before: &State, after: &State, event: &Event) -> bool {
    match event {
        Event::ActorFailed { actor } => before.actors.line(actor).is_some_and(|line| line.failed()),
        Event::ActorLost { actor } => after.actors.line(actor).is_none(),
        _ => false,
    }
}

fn after_snapshot(state: &State) -> State {
    crate::msgpack::from_slice(&rmp_serde::to_vec(state).unwrap()).unwrap()
}

/// The name of a command.
fn kind(command: &Command) -> String {
    format!("{command:?}").chars().take_while(|c| c.is_alphanumeric()).collect()
}

#[test]
fn random_logs_lead_every_peer_to_the_same_state_also_from_a_snapshot() {
    let mut done = BTreeMap::new();
    for seed in 0..SEEDS + SEEDS_AT_NEWEST_LEVEL {
        let first_level = (seed >= SEEDS).then_some(Level::NEWEST);
        let log = log(seed, ENTRIES - 1, Cast { first_level, ..FEW });
        let cut = (Prng::new(seed).below(log.len() as u64)) as usize;
        let (mut one, mut other, mut history) =
            (State::default(), State::default(), RandomHistory::default());
        let mut thin_before = None;
        for (i, entry) in log.iter().enumerate() {
            if i == cut {
                other = after_snapshot(&other);
            }
            let before = one.clone();
            let said = apply(&mut one, entry);
            assert_eq!(said, apply(&mut other, entry), "seed {seed}, entry {i}");
            history.check(&one);
            let refused = matches!(said.0, Response::Refused(_));
            assert!(!refused || one == before, "seed {seed}, entry {i}: refused, and yet something changed");
            let told: BTreeSet<&ActorId> = said.2.iter().chain(&said.3).collect();
            // Where one of several copies is gone, that is told of all.
            let seen = |state: &State, id: &ActorId| {
                state.actors.get(id).map(|line| {
                    let checkpoint = line.checkpoint.as_ref().map(|(epoch, c)| (*epoch, c.seq));
                    (checkpoint, ActorRecord { checkpoint: None, ..line })
                })
            };
            let silent = |id: &&ActorId| !told.contains(id) && seen(&one, id) != seen(&before, id);
            let new = one.actors.ids().filter(|id| before.actors.line(id).is_none());
            let unseen = before.actors.ids().chain(new).find(|id| silent(&id));
            assert_eq!(unseen, None, "seed {seed}, entry {i}: changed, and nobody is told to look");
            assert!(
                said.4 || one.members == before.members,
                "seed {seed}, entry {i}: members changed unseen"
            );
            let is_derived = |event: &&Event| {
                !matches!(
                    event,
                    Event::TakenOver { .. } | Event::HandedOver { .. } | Event::CopiesRepaired { .. }
                )
            };
            let derived = one.events_since(&before);
            assert!(
                derived.iter().all(|event| said.1.contains(event)),
                "seed {seed}, entry {i}: {derived:?}"
            );
            assert!(
                said.1
                    .iter()
                    .filter(is_derived)
                    .all(|event| derived.contains(event) || is_moot(&before, &one, event)),
                "seed {seed}, entry {i}: a snapshot would skip one of {:?}",
                said.1
            );
            let thin_now = (!said.5).then(|| thin(&one));
            let thin_then = std::mem::replace(&mut thin_before, thin_now);
            assert!(
                thin_before.as_ref().is_none_or(|now| {
                    now.is_empty() || now.is_subset(&thin_then.unwrap_or_else(|| thin(&before)))
                }),
                "seed {seed}, entry {i}: copies are missing, and nobody is told to look"
            );
            for id in said.3.iter().filter(|id| !said.2.contains(*id)) {
                let only_saved = one.actors.get(id).zip(before.actors.get(id)).map(|(now, before)| {
                    let (checkpoint, saved_at) = (before.checkpoint.clone(), before.saved_at);
                    ActorRecord { checkpoint, saved_at, ..now } == before && !before.is_unborn()
                });
                assert_eq!(
                    only_saved,
                    Some(true),
                    "seed {seed}, entry {i}: more of {id} changed than was said"
                );
            }
            *done.entry(kind(&entry.1)).or_insert(0) += u32::from(one != before);
        }
        assert_eq!(one, other, "seed {seed}");
    }
    // These need a high level, and only the first savepoint with a fence changes the state.
    for rare in [
        "FinalizeProgram",
        "BeginSavepoint",
        "CancelCreation",
        "StopActivation",
        "DropSpareHolders",
        "DeleteValues",
        "SealValue",
        "Depart",
        "PlanVoters",
        "ScaleLease",
        "MarkOutliers",
    ] {
        assert!(done.remove(rare) >= Some(10), "too few of {rare} have changed the state");
    }
    assert!(done.len() == 22 && done.values().all(|count| *count >= 100), "{done:?}");
}
