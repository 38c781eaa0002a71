//! What it costs if machines die: which actors are lost, wait or move, and whether a majority is left.
//!
//! One walk through the directory tells it for each member alone, another one for any set of them at once. Each takes a
//! part at a time: others wait for the state meanwhile, and it may be long.

use std::collections::BTreeSet;

use crate::canary::{Mistake, made};
use crate::id::{ActorId, Incarnation, NodeId, RaftId};
use crate::protocol::copies::Living;
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::quorum_probe::Voters;
use crate::protocol::state::{Standing, State};
use crate::report::{ActorCounts, DeathCost};
use crate::util::collections::{CollectMap, VecMap};

/// What becomes of an actor when some machines are gone with their disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Nothing that it would notice.
    Untouched,
    /// No copy is left on a machine that is up.
    Lost,
    /// It runs nowhere until one of them is replaced.
    Waits,
    /// Others run it after so many milliseconds.
    Moves(u32),
}

impl DeathCost {
    fn count(&mut self, fate: Fate) {
        match fate {
            Fate::Untouched => {}
            Fate::Lost => self.lost += 1,
            Fate::Waits => self.waiting += 1,
            Fate::Moves(after) => {
                self.moving += 1;
                self.moved_after_ms = self.moved_after_ms.max(after.into());
            }
        }
    }

    fn add(&mut self, other: &Self) {
        self.lost += other.lost;
        self.waiting += other.waiting;
        self.moving += other.moving;
        self.moved_after_ms = self.moved_after_ms.max(other.moved_after_ms);
    }

    /// Without a majority nobody can be told to go on with anything.
    fn with_majority(mut self, is_left: bool) -> Self {
        self.majority = !is_left;
        if self.majority {
            self.waiting += std::mem::take(&mut self.moving);
            self.moved_after_ms = 0;
        }
        self
    }
}

/// How many more of the voters that are up may die, whichever they are, before one of the sets has no majority. None if
/// one has none now.
fn spare_votes(voters: &Voters, is_up: impl Fn(RaftId) -> bool) -> Option<usize> {
    let spare = |set: &BTreeSet<RaftId>| {
        set.iter().filter(|disk| is_up(**disk)).count().checked_sub(set.len() / 2 + 1)
    };
    // One that has none ends the search: that is less than any number.
    voters.iter().map(spare).min().flatten()
}

struct CountedMachine<'a> {
    node: &'a NodeId,
    disk: RaftId,
    incarnation: Incarnation,
    is_up: bool,
}

/// The members, by all that lines call them.
struct Machines<'a> {
    state: &'a State,
    all: Vec<CountedMachine<'a>>,
    by_process: VecMap<Incarnation, usize>,
    by_disk: VecMap<RaftId, usize>,
    /// Who may be given actors of a kind.
    able: VecMap<&'a str, Vec<usize>>,
}

impl<'a> Machines<'a> {
    fn of(state: &'a State) -> Self {
        let machine = |(node, m): (&'a NodeId, &'a crate::protocol::state::Member)| CountedMachine {
            node,
            disk: m.raft_id,
            incarnation: m.incarnation,
            is_up: m.standing == Standing::Up,
        };
        let all: Vec<CountedMachine<'a>> = state.members.iter().map(machine).collect();
        let by_process = all.iter().enumerate().map(|(at, m)| (m.incarnation, at)).collect_map();
        let by_disk = all.iter().enumerate().map(|(at, m)| (m.disk, at)).collect_map();
        Self { state, all, by_process, by_disk, able: VecMap::new() }
    }

    fn is_up(&self, at: usize) -> bool {
        self.all.get(at).is_some_and(|machine| machine.is_up)
    }

    /// Who runs an actor, or ran it last, or is its home if nobody ever did since: whose return it waits for.
    fn place(&self, line: &PackedEntry<'_>) -> Option<usize> {
        match line.host {
            Some(host) => self.by_process.get(&host).copied(),
            None => self.all.binary_search_by(|machine| machine.node.as_str().cmp(line.home)).ok(),
        }
    }

    fn holders(&self, line: &PackedEntry<'_>) -> impl Iterator<Item = usize> {
        line.copies().1.filter_map(|disk| self.by_disk.get(&disk).copied())
    }

    /// What becomes of an actor that is at `place` if some machines are gone.
    fn fate(
        &mut self,
        line: &PackedEntry<'a>,
        place: Option<usize>,
        is_gone: impl Fn(usize) -> bool,
    ) -> Fate {
        let (mut was_there, mut is_left) = (false, false);
        for holder in self.holders(line) {
            was_there |= is_gone(holder);
            is_left |= !is_gone(holder) && self.is_up(holder);
        }
        if was_there && !is_left && !line.is_in_store() {
            return Fate::Lost;
        }
        let Some(machine) = place.filter(|place| is_gone(*place)).and_then(|place| self.all.get(place))
        else {
            return Fate::Untouched;
        };
        if line.failed() || made(Mistake::DeathThoughtHarmless) {
            return Fate::Untouched;
        }
        if !is_left {
            return Fate::Waits;
        }
        let (state, node) = (self.state, machine.node);
        let goes_home = || {
            let home = state.home_of(line).and_then(|home| self.by_process.get(&home));
            home.is_some_and(|home| !is_gone(*home))
        };
        if line.home != node.as_str() && goes_home() {
            return Fate::Moves(0);
        }
        let Some(after) = state.stands_in_after(line, node) else { return Fate::Waits };
        let declined = state.declined_by(line);
        let (all, kind) = (&self.all, line.name.kind);
        let may = |at: &usize| all.get(*at).and_then(|m| state.members.get(m.node));
        let able = || (0..all.len()).filter(|at| may(at).is_some_and(|m| state.may_host(m, kind))).collect();
        let able: &Vec<usize> = self.able.entry(kind).or_insert_with(able);
        let goes_on = able.iter().any(|at| {
            !is_gone(*at) && all.get(*at).is_some_and(|machine| !declined.contains(&machine.incarnation))
        });
        if goes_on { Fate::Moves(after) } else { Fate::Waits }
    }
}

/// Whether anybody would miss an actor who has not lost it already.
fn counts(line: &PackedEntry<'_>) -> bool {
    !(line.is_unborn() || line.stopping() || line.lost())
}

/// Looks at the next lines of a walk. Whose was the last, if there may be others behind it.
fn part<'a>(
    state: &'a State,
    after: Option<&ActorId>,
    lines: usize,
    mut look: impl FnMut(PackedEntry<'a>),
) -> Option<ActorId> {
    let (mut count, mut last) = (0, None);
    for line in state.actors.after(after).take(lines) {
        (count, last) = (count + 1, Some(line));
        look(line);
    }
    last.filter(|_| count == lines).map(|line| line.id())
}

/// What one member has, and what its death costs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemberShare {
    /// Actors that run there.
    pub runs: u64,
    pub cost: DeathCost,
}

/// One walk through the directory, for all members.
#[derive(Debug, Default)]
pub struct DirectorySurvey {
    /// The last actor that was looked at; none at the beginning.
    after: Option<ActorId>,
    shares: VecMap<NodeId, MemberShare>,
    actors: ActorCounts,
    /// On how many machines that are up the actor is that is on the fewest of them, but on one.
    fewest_copies: Option<usize>,
    voters: Voters,
}

impl DirectorySurvey {
    /// Begins a walk that also counts an actor as short of copies if too few of these voters have one.
    pub fn with_voters(voters: Voters) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Looks at so many lines more. Whether there are others behind them.
    pub fn look(&mut self, state: &State, lines: usize) -> bool {
        let (mut machines, living) = (Machines::of(state), Living::with_voters(state, &self.voters));
        let mut shares = vec![MemberShare::default(); machines.all.len()];
        let Self { after, actors, fewest_copies, .. } = self;
        let last = part(state, after.as_ref(), lines, |line| {
            if line.is_unborn() {
                return;
            }
            let place = machines.place(&line);
            let runs_at = place.filter(|at| line.host.is_some() && machines.is_up(*at));
            actors.all += 1;
            match runs_at {
                _ if line.lost() => actors.lost += 1,
                _ if line.failed() => actors.failed += 1,
                Some(_) => actors.running += 1,
                None if line.is_value() && living.have_one(line.copies().1) => actors.running += 1,
                None => {
                    actors.waiting += 1;
                    if state.unable_to_restore(&line).is_some() {
                        actors.unreadable += 1;
                    } else if line.is_in_store() && !living.have_one(line.copies().1) {
                        actors.downloading += 1;
                    }
                }
            }
            actors.short_of_copies += u64::from(!line.lost() && !living.are_enough(&line));
            if let Some(share) = runs_at.and_then(|at| shares.get_mut(at)) {
                share.runs += u64::from(!(line.lost() || line.failed()));
            }
            if !counts(&line) {
                return;
            }
            let copies = machines.holders(&line).filter(|at| machines.is_up(*at)).count();
            if copies > 0 && !line.is_in_store() {
                *fewest_copies = Some(fewest_copies.map_or(copies, |fewest| fewest.min(copies)));
            }
            // Where there are two, no single death takes both.
            let holders: Vec<usize> = if copies < 2 { machines.holders(&line).collect() } else { vec![] };
            let others = holders.into_iter().filter(|at| Some(*at) != place);
            for one in place.into_iter().chain(others) {
                let fate = machines.fate(&line, place, |at| at == one);
                if let Some(share) = shares.get_mut(one) {
                    share.cost.count(fate);
                }
            }
        });
        for (machine, share) in machines.all.iter().zip(shares) {
            let sum = self.shares.entry(machine.node.clone()).or_default();
            sum.runs += share.runs;
            sum.cost.add(&share.cost);
        }
        self.after = last;
        self.after.is_some()
    }

    /// All actors, after the last look.
    pub fn actors(&self) -> ActorCounts {
        self.actors
    }

    /// What a member has, and what its death costs, after the last look.
    pub fn share(&self, state: &State, voters: &Voters, node: &NodeId) -> MemberShare {
        let MemberShare { runs, cost } = self.shares.get(node).copied().unwrap_or_default();
        let own = state.members.get(node).map(|m| m.raft_id);
        let is_left = |disk| Some(disk) != own && is_on_living(state, disk);
        MemberShare { runs, cost: cost.with_majority(spare_votes(voters, is_left).is_some()) }
    }

    /// How many of the members that are up may die at once, whichever they are, without an actor being lost or the
    /// majority. None if there is no majority now.
    pub fn spare_machines(&self, state: &State, voters: &Voters) -> Option<usize> {
        let votes = spare_votes(voters, |disk| is_on_living(state, disk))?;
        Some(self.fewest_copies.map_or(votes, |copies| votes.min(copies - 1)))
    }
}

fn is_on_living(state: &State, disk: RaftId) -> bool {
    state.disk(disk).is_some_and(|(_, m)| m.standing == Standing::Up)
}

/// One walk through the directory, for some members that die at once.
#[derive(Debug, Default)]
pub struct WhatIf {
    gone: BTreeSet<NodeId>,
    after: Option<ActorId>,
    cost: DeathCost,
}

impl WhatIf {
    /// Begins a walk for these.
    pub fn die(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self { gone: nodes.into_iter().collect(), ..Self::default() }
    }

    /// Looks at so many lines more. Whether there are others behind them.
    pub fn look(&mut self, state: &State, lines: usize) -> bool {
        let mut machines = Machines::of(state);
        let gone: Vec<bool> = machines.all.iter().map(|machine| self.gone.contains(machine.node)).collect();
        let Self { after, cost, .. } = self;
        let last = part(state, after.as_ref(), lines, |line| {
            if counts(&line) {
                let place = machines.place(&line);
                cost.count(machines.fate(&line, place, |at| gone.get(at).is_some_and(|gone| *gone)));
            }
        });
        self.after = last;
        self.after.is_some()
    }

    /// What it costs, after the last look.
    pub fn cost(&self, state: &State, voters: &Voters) -> DeathCost {
        let is_left = |disk| {
            let owner = state.disk(disk).map(|(node, _)| node);
            owner.is_some_and(|node| !self.gone.contains(node)) && is_on_living(state, disk)
        };
        self.cost.with_majority(spare_votes(voters, is_left).is_some())
    }
}

#[cfg(test)]
#[path = "death_cost_tests.rs"]
mod tests;
