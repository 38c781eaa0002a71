//! Voters and peers whose lease rules are the library's own, in a world that is unkind to them.

use std::collections::BTreeMap;

use standin::clock::Mono;
use standin::id::{Incarnation, NodeId, RaftId};
use standin::limits::MAX_PROBE_ROUNDS;
use standin::protocol::lease::*;
use standin::testing::Prng;

use super::parts::*;

const MS: u64 = 1_000_000;
const NODES: u64 = 3;

#[derive(Default, Debug)]
pub struct LeaseCounts {
    pub reigns: u64,
    pub grants: u64,
    pub lapses: u64,
    pub admitted: u64,
    pub ups: u64,
    pub lengths: u64,
}

struct ModelCluster {
    rng: Prng,
    real: u64,
    events: BTreeMap<(u64, u64), ModelEvent>,
    made: u64,
    voters: Vec<Voter>,
    processes: Vec<ModelProcess>,
    log: Vec<ModelEntry>,
    tables: Vec<Table>,
    counts: LeaseCounts,
    changes_length: bool,
}

impl ModelCluster {
    fn new(seed: u64, changes_length: bool) -> Self {
        let mut rng = Prng::new(seed);
        let count = *rng.pick(&[1, 3, 5]);
        let voters: Vec<Voter> = (0..count).map(|who| Voter::new(who, Skewed::draw(&mut rng))).collect();
        let (events, processes) = (BTreeMap::new(), Vec::new());
        let mut world = Self {
            rng,
            real: 0,
            events,
            made: 0,
            voters,
            processes,
            log: Vec::new(),
            tables: vec![Table::new()],
            counts: LeaseCounts::default(),
            changes_length,
        };
        for who in 0..count {
            world.start_raft(who);
            [
                ModelEvent::ProbeStart(who),
                ModelEvent::Tick(who),
                ModelEvent::Commit(who),
                ModelEvent::Applies(who),
            ]
            .into_iter()
            .for_each(|event| world.after(0, event));
        }
        (0..NODES).for_each(|name| world.new_process(name));
        world.after(0, ModelEvent::Campaign);
        world.after(MS, ModelEvent::Trouble);
        world
    }

    fn after(&mut self, delay: u64, event: ModelEvent) {
        self.made += 1;
        self.events.insert((self.real + delay, self.made), event);
    }

    /// A message: mostly quick, sometimes very late, doubled or lost.
    fn send(&mut self, event: ModelEvent) {
        for _ in 0..if self.rng.chance(5) { 2 } else { 1 } {
            let longest = if self.rng.chance(10) { 1_500 * MS } else { 20 * MS };
            let delay = self.rng.below(longest);
            if !self.rng.chance(5) {
                self.after(delay, event.clone());
            }
        }
    }

    fn now(&self, who: usize) -> Mono {
        self.voters[who].clock.read(self.real)
    }

    fn step(&mut self, who: usize, input: LeaseInput) -> Vec<Effect> {
        let now = self.now(who);
        self.voters[who].granter.step(input, now)
    }

    fn start_raft(&mut self, who: usize) {
        self.voters[who].granter = Granter::new(RaftId(who as u64), LEASE);
        let all = (0..self.voters.len()).map(|id| RaftId(id as u64)).collect();
        self.step(who, LeaseInput::RaftStarted);
        self.step(who, LeaseInput::Voters(vec![all]));
        self.tell_members(who);
    }

    fn tell_members(&mut self, who: usize) {
        let applied = self.voters[who].applied;
        let members = self.tables[applied].iter().map(|(node, member)| (node.clone(), member.view)).collect();
        let recorded = self.log[..applied].iter().rev().find_map(|entry| match entry.command {
            ModelCommand::ScaleLease(doublings) => Some(doublings),
            _ => None,
        });
        self.step(who, LeaseInput::LengthApplied(recorded.unwrap_or(0)));
        self.step(who, LeaseInput::MembersApplied { index: applied as u64, members });
    }

    fn new_process(&mut self, name: u64) {
        let id = self.processes.len();
        self.processes.push(ModelProcess {
            node: NodeId::new(format!("n{name}")).unwrap(),
            clock: Skewed::draw(&mut self.rng),
            incarnation: None,
            lease: PeerLease::new(),
            until: None,
            seq: 0,
            applied: 0,
            cut_until: 0,
            alive: true,
        });
        self.after(0, ModelEvent::Joins(id));
        self.after(0, ModelEvent::Beat(id));
        self.after(0, ModelEvent::PeerApplies(id));
    }

    /// Whom a process takes for the leader: mostly the right one.
    fn guess_leader(&mut self) -> usize {
        let newest =
            (0..self.voters.len()).max_by_key(|who| self.voters[*who].leading.as_ref().map(|l| l.term));
        let any = self.rng.below(self.voters.len() as u64) as usize;
        if self.rng.chance(80) { newest.unwrap() } else { any }
    }

    fn handle(&mut self, event: ModelEvent) {
        match event {
            ModelEvent::Beat(id) => self.beat(id),
            ModelEvent::Heartbeat { to, from, seq } => self.heartbeat(to, from, seq),
            ModelEvent::Granted { to, seq, grant } => {
                self.counts.grants += 1;
                self.processes[to].step(PeerInput::Granted { seq, grant });
            }
            ModelEvent::PeerApplies(id) => self.peer_applies(id),
            ModelEvent::ProbeStart(who) => self.probe(who),
            ModelEvent::Probe { to, from, term, n } => {
                if self.voters[to].vote == (term, from) {
                    self.send(ModelEvent::Ack { to: from, from: to, term, n });
                }
            }
            ModelEvent::Ack { to, from, term, n } => {
                self.step(to, LeaseInput::ProbeAck { from: RaftId(from as u64), term, n });
            }
            ModelEvent::Tick(who) => self.tick(who),
            ModelEvent::Commit(who) => {
                self.commit(who);
                let delay = self.rng.below(60 * MS);
                self.after(delay, ModelEvent::Commit(who));
            }
            ModelEvent::Applies(who) => self.applies(who),
            ModelEvent::Campaign => self.campaign(),
            ModelEvent::Ask { to, from, term } => {
                if term > self.voters[to].vote.0 {
                    self.take_vote(to, term, from);
                    self.send(ModelEvent::Vote { to: from, from: to, term });
                }
            }
            ModelEvent::Vote { to, from, term } => self.vote(to, from, term),
            ModelEvent::Won { who, term } => {
                if self.voters[who].leading.as_ref().is_some_and(|leading| leading.term == term) {
                    self.step(who, LeaseInput::BecameLeader { term });
                }
            }
            ModelEvent::Lost { who, term } => {
                if self.voters[who].leading.as_ref().is_none_or(|leading| leading.term <= term) {
                    self.step(who, LeaseInput::LostLeadership);
                    self.voters[who].leading = None;
                }
            }
            ModelEvent::Trouble => self.trouble(),
            ModelEvent::Joins(id) => self.joins(id),
        }
    }

    fn beat(&mut self, id: usize) {
        if !self.processes[id].alive {
            return;
        }
        self.after(100 * MS, ModelEvent::Beat(id));
        let process = &mut self.processes[id];
        process.seq += 1;
        let (seq, now) = (process.seq, process.clock.read(self.real));
        process.step(PeerInput::Sent { seq, now });
        if process.incarnation.is_some() && process.cut_until <= self.real {
            let to = self.guess_leader();
            self.send(ModelEvent::Heartbeat { to, from: id, seq });
        }
    }

    fn heartbeat(&mut self, to: usize, from: usize, seq: u64) {
        let Some(incarnation) = self.processes[from].incarnation else { return };
        let node = self.processes[from].node.clone();
        let heartbeat = LeaseInput::Heartbeat { node: node.clone(), incarnation, seq, applied: 0 };
        for effect in self.step(to, heartbeat) {
            match effect {
                Effect::Grant { seq, grant, .. } => self.send(ModelEvent::Granted { to: from, seq, grant }),
                Effect::Refuse { reason: GrantRefusal::Down, .. } => {
                    let term = self.voters[to].leading.as_ref().map_or(0, |leading| leading.term);
                    self.propose(
                        to,
                        ModelEntry { term, node: node.clone(), command: ModelCommand::MarkUp(incarnation) },
                    );
                }
                _ => {}
            }
        }
    }

    fn peer_applies(&mut self, id: usize) {
        let delay = if self.rng.chance(10) { self.rng.below(2_000 * MS) } else { self.rng.below(50 * MS) };
        self.after(delay, ModelEvent::PeerApplies(id));
        let process = &mut self.processes[id];
        process.applied += self.rng.below((self.log.len() - process.applied) as u64 + 1) as usize;
        process.step(PeerInput::Applied { index: process.applied as u64 });
    }

    fn probe(&mut self, who: usize) {
        self.after(100 * MS, ModelEvent::ProbeStart(who));
        // Heartbeats and reads open rounds, too, and there may be more of them than are remembered.
        let more = if self.rng.chance(1) { 2 * MAX_PROBE_ROUNDS as u64 } else { self.rng.below(3) };
        (0..=more).for_each(|_| self.open_round(who));
    }

    fn open_round(&mut self, who: usize) {
        for effect in self.step(who, LeaseInput::ProbeStart) {
            let Effect::Probe { term, n, to } = effect else { continue };
            for voter in to {
                self.send(ModelEvent::Probe { to: voter.0 as usize, from: who, term, n });
            }
        }
    }

    fn tick(&mut self, who: usize) {
        let delay = self.rng.below(6 * MS);
        self.after(delay, ModelEvent::Tick(who));
        if self.changes_length {
            self.change_length(who);
        }
        for effect in self.step(who, LeaseInput::Tick) {
            let Effect::Lapsed { node, incarnation, term, .. } = effect else { continue };
            self.counts.lapses += 1;
            let is_newest = self.voters.iter().all(|voter| voter.vote.0 <= term);
            let holds =
                self.processes.iter().any(|one| one.incarnation == Some(incarnation) && one.holds(self.real));
            assert!(!(is_newest && holds), "{node} was called dead while it held a lease");
            self.propose(who, ModelEntry { term, node, command: ModelCommand::MarkDown(incarnation) });
        }
    }

    fn change_length(&mut self, who: usize) {
        if self.rng.below(400) == 0 {
            self.voters[who].wanted = *self.rng.pick(&[0, 0, 0, 1, 2]);
        }
        for effect in self.step(who, LeaseInput::LengthWanted(self.voters[who].wanted)) {
            let Effect::RecordLength { doublings, term } = effect else { continue };
            self.counts.lengths += 1;
            let (node, command) = (NodeId::new("none").unwrap(), ModelCommand::ScaleLease(doublings));
            self.propose(who, ModelEntry { term, node, command });
        }
    }

    fn propose(&mut self, who: usize, entry: ModelEntry) {
        let now = self.rng.chance(50);
        match &mut self.voters[who].leading {
            Some(leading) if leading.term == entry.term => {
                let is_same =
                    |other: &ModelEntry| (other.term, &other.command) == (entry.term, &entry.command);
                if !leading.pending.iter().any(is_same) {
                    leading.pending.push(entry);
                }
            }
            _ => self.report(who, &entry, None),
        }
        if now {
            self.commit(who);
        }
    }

    fn report(&mut self, who: usize, entry: &ModelEntry, at: Option<u64>) {
        let what = match entry.command {
            ModelCommand::MarkDown(_) => Flight::MarkDown,
            ModelCommand::Admit(_) => Flight::Admit,
            ModelCommand::Leave(_) => Flight::Leave,
            ModelCommand::ScaleLease(_) if at.is_none() => {
                return drop(self.step(who, LeaseInput::LengthRefused { term: entry.term }));
            }
            ModelCommand::Blank | ModelCommand::MarkUp(_) | ModelCommand::ScaleLease(_) => return,
        };
        self.step(who, LeaseInput::End { node: entry.node.clone(), what, term: entry.term, at });
    }

    fn commit(&mut self, who: usize) {
        let Some(leading) = &mut self.voters[who].leading else { return };
        let (term, count) = (leading.term, self.rng.below(leading.pending.len() as u64 + 1) as usize);
        // An entry of an older term commits only together with one of the leader's own.
        if !leading.pending[..count].iter().any(|entry| entry.term == term) {
            return;
        }
        let follow = self.voters.iter().filter(|voter| voter.vote.0 == term).count();
        if follow * 2 <= self.voters.len() {
            return;
        }
        let leading = self.voters[who].leading.as_mut().unwrap();
        let entries: Vec<ModelEntry> = leading.pending.drain(..count).collect();
        leading.base += count;
        entries.into_iter().for_each(|entry| self.append(entry));
    }

    fn append(&mut self, entry: ModelEntry) {
        let index = self.log.len() as u64 + 1;
        let mut table = self.tables[self.log.len()].clone();
        let old = table.get(&entry.node).map(|member| member.view);
        let mut set = |incarnation, status| {
            let view = MemberView { incarnation, status };
            table.insert(entry.node.clone(), ModelMember { view, since: index });
        };
        let is = |incarnation, status| old == Some(MemberView { incarnation, status });
        match entry.command {
            ModelCommand::MarkDown(life) if is(life, Standing::Up) => set(life, Standing::Down),
            ModelCommand::MarkUp(life) if is(life, Standing::Down) => {
                self.counts.ups += 1;
                set(life, Standing::Up);
            }
            ModelCommand::Leave(life) if old.is_some_and(|old| old.incarnation == life) => {
                set(life, Standing::Left)
            }
            ModelCommand::Admit(id) => {
                self.counts.admitted += 1;
                set(Incarnation(index), Standing::Up);
                self.processes[id].incarnation = Some(Incarnation(index));
            }
            _ => {}
        }
        self.log.push(entry);
        self.tables.push(table);
    }

    fn applies(&mut self, who: usize) {
        let delay = if self.rng.chance(5) { self.rng.below(1_000 * MS) } else { self.rng.below(20 * MS) };
        self.after(delay, ModelEvent::Applies(who));
        let from = self.voters[who].applied;
        let to = from + self.rng.below((self.log.len() - from) as u64 + 1) as usize;
        self.voters[who].applied = to;
        let ends_first = self.rng.chance(50);
        if !ends_first {
            self.tell_members(who);
        }
        for index in from..to {
            let entry = self.log[index].clone();
            self.report(who, &entry, Some(index as u64 + 1));
            if entry.command == ModelCommand::Blank {
                self.step(who, LeaseInput::AppliedTerm { term: entry.term, index: index as u64 + 1 });
            }
        }
        if ends_first {
            self.tell_members(who);
        }
    }

    fn take_vote(&mut self, who: usize, term: u64, candidate: usize) {
        let old = self.voters[who].vote.0;
        self.voters[who].vote = (term, candidate);
        if self.voters[who].leading.as_ref().is_some_and(|leading| leading.term == old) {
            let late = self.rng.below(3_000 * MS);
            self.after(late, ModelEvent::Lost { who, term: old });
        }
    }

    fn campaign(&mut self) {
        let delay = 500 * MS + self.rng.below(6_000 * MS);
        self.after(delay, ModelEvent::Campaign);
        let who = self.rng.below(self.voters.len() as u64) as usize;
        let term = self.voters[who].vote.0 + 1;
        self.take_vote(who, term, who);
        self.voters[who].votes.clear();
        self.vote(who, who, term);
        for to in 0..self.voters.len() {
            self.send(ModelEvent::Ask { to, from: who, term });
        }
    }

    fn vote(&mut self, to: usize, from: usize, term: u64) {
        if self.voters[to].vote != (term, to) {
            return;
        }
        self.voters[to].votes.insert(from);
        let won = self.voters[to].votes.len() * 2 > self.voters.len();
        if !won || self.voters[to].leading.as_ref().is_some_and(|leading| leading.term == term) {
            return;
        }
        self.counts.reigns += 1;
        let mut pending = self.inherit();
        pending.push(ModelEntry { term, node: NodeId::new("none").unwrap(), command: ModelCommand::Blank });
        self.voters[to].leading = Some(Leading { term, base: self.log.len(), pending });
        let late = self.rng.below(50 * MS);
        self.after(late, ModelEvent::Won { who: to, term });
    }

    /// What an older leader left uncommitted, and the new one happens to have.
    fn inherit(&mut self) -> Vec<ModelEntry> {
        let committed = self.log.len();
        let old = self.voters.iter().filter_map(|voter| voter.leading.as_ref());
        let old: Vec<&Leading> = old.filter(|old| old.base == committed && !old.pending.is_empty()).collect();
        if old.is_empty() {
            return Vec::new();
        }
        let old = self.rng.pick(&old);
        let count = self.rng.below(old.pending.len() as u64 + 1) as usize;
        old.pending[..count].to_vec()
    }

    fn trouble(&mut self) {
        let delay = self.rng.below(800 * MS);
        self.after(delay, ModelEvent::Trouble);
        let id = self.rng.below(self.processes.len() as u64) as usize;
        match self.rng.below(16) {
            0..=8 => self.processes[id].cut_until = self.real + self.rng.below(3_000 * MS),
            9..=12 => {
                let living = self.processes.iter().filter(|process| process.alive).count();
                let name = self.rng.below(NODES);
                if living < 12 {
                    self.new_process(name);
                }
            }
            13 => self.processes[id].alive = false,
            14 => self.leaves(id),
            _ => {
                let who = self.rng.below(self.voters.len() as u64) as usize;
                self.voters[who].leading = None;
                self.start_raft(who);
            }
        }
    }

    fn leaves(&mut self, id: usize) {
        let Some(incarnation) = self.processes[id].incarnation else { return };
        self.processes[id].step(PeerInput::Retired);
        self.processes[id].alive = false;
        let to = self.guess_leader();
        let Some(term) = self.voters[to].leading.as_ref().map(|leading| leading.term) else { return };
        let node = self.processes[id].node.clone();
        self.step(to, LeaseInput::Begin { node: node.clone(), what: Flight::Leave, term });
        self.propose(to, ModelEntry { term, node, command: ModelCommand::Leave(incarnation) });
    }

    fn joins(&mut self, id: usize) {
        if !self.processes[id].alive || self.processes[id].incarnation.is_some() {
            return;
        }
        let (to, node) = (self.guess_leader(), self.processes[id].node.clone());
        let now = self.now(to);
        if let AdmissionDecision::Free { term } = self.voters[to].granter.admit(&node, now) {
            self.propose(to, ModelEntry { term, node, command: ModelCommand::Admit(id) });
        }
        let delay = self.rng.below(30 * MS);
        self.after(delay, ModelEvent::Joins(id));
    }

    fn check(&self) {
        let table = &self.tables[self.log.len()];
        for process in self.processes.iter().filter(|process| process.holds(self.real)) {
            let (life, member) = (process.incarnation.unwrap(), table[&process.node]);
            let newest = MemberView { incarnation: life, status: Standing::Up };
            assert_eq!(member.view, newest, "{}/{life} acts at {} ns", process.node, self.real);
            assert!(member.since <= process.applied as u64, "{}/{life} acts on an old state", process.node);
        }
    }
}

/// Lets a cluster live for so long, and checks it after each event.
pub fn run(seed: u64, seconds: u64, changes_length: bool) -> LeaseCounts {
    let mut world = ModelCluster::new(seed, changes_length);
    while let Some(((real, _), event)) = world.events.pop_first() {
        if real > seconds * 1_000 * MS {
            break;
        }
        world.real = real;
        world.handle(event);
        world.check();
    }
    world.counts
}
