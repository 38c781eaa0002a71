//! Who runs an actor when its host goes, or when its home comes.
//!
//! Its home, whenever that is up: at once if nobody else runs it, and else when whoever does hands it over. While its
//! home is away it waits, or others stand in: as many as there are, so that none has to run all.

use std::collections::BTreeSet;

use crate::NodeIdExt;
use crate::canary::{Mistake, made};
use crate::id::{ActorId, Epoch, Incarnation, NodeId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{CommandRefused, HandOver, Response};
use crate::protocol::entry_summary::{ShortNodeId, Summary};
use crate::protocol::event::Event;
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::placement;
use crate::protocol::state::{Member, Standing, State};
use crate::util::collections::VecMap;

/// The living members that may stand in, with what each runs; better ones first.
pub(super) struct FailoverTargets<'a> {
    members: Vec<(&'a NodeId, &'a Member, u64)>,
    outliers: &'a BTreeSet<Incarnation>,
    by_kind: VecMap<String, Vec<usize>>,
}

impl<'a> FailoverTargets<'a> {
    /// All but a node, if one is named.
    pub(super) fn of(state: &'a State, node: Option<&NodeId>) -> Self {
        let mut runs: VecMap<Incarnation, u64> = VecMap::new();
        for host in state.actors.hosts().flatten() {
            *runs.entry(host).or_default() += 1;
        }
        let draining = &state.extension.draining;
        let others =
            state.living().filter(|(other, m)| Some(*other) != node && !draining.contains(&m.incarnation));
        let others = others.map(|(n, m)| (n, m.zone().unwrap_or_default()));
        let living = placement::stand_ins(node.map_or("", NodeId::as_str), others);
        let members = living.into_iter().filter_map(|n| Some((n, state.members.get(n)?)));
        let members = members.map(|(n, m)| (n, m, runs.get(&m.incarnation).copied().unwrap_or(0))).collect();
        Self { members, outliers: &state.extension.outliers, by_kind: VecMap::new() }
    }

    /// Only the members that run this program or a newer one.
    fn running_at_least(&self, program: u64) -> Self {
        let members = self.members.iter().filter(|(_, m, _)| m.runs_at_least(program)).copied().collect();
        Self { members, outliers: self.outliers, by_kind: VecMap::new() }
    }

    /// The one that runs the fewest actors of those that know the kind and did not decline this one. Outliers come
    /// last.
    pub(super) fn next(&mut self, kind: &str, declined: &[Incarnation]) -> Option<(&'a NodeId, Incarnation)> {
        if !self.by_kind.contains_key(kind) {
            let knows = |(at, (_, m, _)): (usize, &(_, &Member, _))| m.kinds.contains(kind).then_some(at);
            let all = self.members.iter().enumerate().filter_map(knows).collect();
            self.by_kind.insert(kind.to_owned(), all);
        }
        let fits = |at: &usize| self.members.get(*at).is_some_and(|m| !declined.contains(&m.1.incarnation));
        let able = self.by_kind.get(kind)?.iter().copied().filter(fits);
        let best = able.min_by_key(|at| {
            self.members.get(*at).map(|m| (self.outliers.contains(&m.1.incarnation), m.2))
        })?;
        let (node, member, runs) = self.members.get_mut(best)?;
        *runs += 1;
        Some((*node, member.incarnation))
    }
}

impl State {
    /// A node is up: what nobody runs of its actors begins there. Those that others run are handed back by them.
    pub(super) fn come_home(&mut self, node: &NodeId, at: At, changes: &mut Changes) {
        let Some(host) = self.members.get(node).map(|m| m.incarnation) else { return };
        let waits = |a: &PackedEntry<'_>| {
            a.host != Some(host)
                && !a.host.is_some_and(|other| self.is_up(other))
                && !self.declined_by(a).contains(&host)
        };
        let homeward = self.actors.of_home(node).filter(waits).map(|line| (line.id(), host)).collect();
        self.begin_anew(homeward, at, changes);
    }

    /// The process of a node was replaced: what it ran goes home if it can, and to the new process if not.
    pub(super) fn inherit(&mut self, old: Incarnation, node: &NodeId, at: At, changes: &mut Changes) {
        // Nobody was told of the ones, nobody waits for the others.
        let ends = |a: &PackedEntry<'_>| a.is_unborn() || a.stopping();
        let ended = self.placed_at(old, node).filter(ends).map(|a| a.id()).collect();
        self.remove_actors(ended, changes);
        let Some(new) = self.members.get(node).map(|m| m.incarnation) else { return };
        let home = |a: &PackedEntry<'_>| match self.able_host(&a.id(), node) {
            Some(_) => self.healthy_home_of(a),
            None => self.home_of(a),
        };
        let left = self.actors.run_by(old).map(|a| (a.id(), home(&a).unwrap_or(new))).collect();
        self.begin_anew(left, at, changes);
    }

    /// A node is away, and holds no lease: what it ran goes home if it can, and to others where it may.
    pub(super) fn take_over(&mut self, node: &NodeId, away_ms: u64, at: At, changes: &mut Changes) {
        let (mut targets, mut moves, mut stand_ins) = (None, vec![], 0);
        // Those that may go home, or to others.
        let mut left: Vec<_> = self
            .left_at(node)
            .filter_map(|actor| {
                let after = self.stands_in_after(&actor, node).filter(|_| !actor.lost());
                let is_due = after.is_some_and(|after| u64::from(after) <= away_ms);
                let home = if is_due { self.healthy_home_of(&actor) } else { self.home_of(&actor) };
                let home = home.filter(|_| actor.home != node.as_str());
                (home.is_some() || is_due).then_some((actor, home))
            })
            .collect();
        // By name, whatever order the directory is in: who gets what is decided by every peer for itself.
        left.sort_unstable_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        for (actor, home) in left {
            if let Some(home) = home {
                moves.push((actor.id(), home));
                continue;
            }
            let targets = targets.get_or_insert_with(|| FailoverTargets::of(self, Some(node)));
            let Some((_, host)) = targets.next(actor.name.kind, self.declined_by(&actor)) else { continue };
            moves.push((actor.id(), host));
            stand_ins += 1;
        }
        self.begin_anew(moves, at, changes);
        if stand_ins > 0 {
            changes.events.push(Event::TakenOver { node: node.clone(), actors: stand_ins });
        }
    }

    /// After how many milliseconds others may run an actor of a node that is away.
    pub(super) fn stands_in_after(&self, actor: &PackedEntry<'_>, node: &NodeId) -> Option<u32> {
        if self.is_homeless(actor, Some(node)) { Some(0) } else { actor.stand_in_ms }
    }

    /// Whether an actor that ran on an absent node stays there until that node returns.
    pub fn waits_for(&self, actor: &ActorId, node: &NodeId) -> bool {
        self.actors.line(actor).is_some_and(|line| self.stands_in_after(&line, node).is_none())
    }

    /// After how many milliseconds away, at the earliest, others may take over one of a node's actors that nobody
    /// has taken over yet.
    #[cfg(any(test, feature = "testing"))]
    pub fn next_take_over(&self, node: &NodeId) -> Option<u32> {
        let some_can = |a: &PackedEntry<'_>| {
            let can =
                |m: &Member| self.may_host(m, a.name.kind) && !self.declined_by(a).contains(&m.incarnation);
            self.living().any(|(_, m)| can(m))
        };
        let vacant = self.left_at(node).filter(|a| !a.lost() && some_can(a));
        vacant.filter_map(|a| self.stands_in_after(&a, node)).min()
    }

    /// Where an actor runs that is not at its home although that is up and can run it, and nobody wished so.
    pub fn displaced_host(&self, actor: &PackedEntry<'_>) -> Option<Incarnation> {
        let home = self.home_of(actor)?;
        let host = actor.host.filter(|host| *host != home && self.is_up(*host))?;
        let stays =
            actor.by_hand() || actor.stopping() || actor.lost() || actor.failed() || actor.is_unborn();
        (!stays).then_some(host)
    }

    /// The process of a node that can run an actor now, if it can.
    pub fn able_host(&self, id: &ActorId, node: &NodeId) -> Option<Incarnation> {
        self.members.get(node).filter(|m| self.may_host(m, id.kind())).map(|m| m.incarnation)
    }

    /// The home of a new actor, among the able members that run `program` or a newer one. If there are none, it is
    /// among those with the newest program.
    pub fn spread_home(&self, id: &ActorId, program: u64) -> Option<&NodeId> {
        let able = || self.members.iter().filter(|(_, m)| self.may_host(m, id.kind()));
        let home = |program| {
            placement::home(id, able().filter(move |(_, m)| m.runs_at_least(program)).map(|(node, _)| node))
        };
        home(program).or_else(|| home(able().map(|(_, m)| m.software().program).max()?))
    }

    /// Where the actors that a node runs may go, so that it runs none: to their homes, or to those who run the fewest.
    /// Members with an older program come last, because they may be unable to read the state.
    pub fn evacuation(&self, node: &NodeId) -> Vec<HandOver> {
        let mut others = FailoverTargets::of(self, Some(node));
        let mut preferred =
            others.running_at_least(self.members.get(node).map_or(0, |m| m.software().program));
        let ours =
            self.left_at(node).filter(|a| a.host.is_some() && !(a.stopping() || a.lost() || a.failed()));
        let place = |actor: PackedEntry<'_>| {
            // One at home here comes back when this node does, another when its own home does.
            let by_hand = actor.home == node.as_str();
            let home = self.home_of(&actor).filter(|_| !by_hand).map(|_| NodeId::of(actor.home));
            let to = home.or_else(|| {
                let (kind, declined) = (actor.name.kind, self.declined_by(&actor));
                preferred
                    .next(kind, declined)
                    .or_else(|| others.next(kind, declined))
                    .map(|(to, _)| to.clone())
            })?;
            Some(HandOver { actor: actor.id(), epoch: actor.epoch, to, by_hand })
        };
        ours.filter_map(place).collect()
    }

    /// See [`Command::TakeOver`](super::command::Command::TakeOver).
    pub(super) fn stand_in(
        &mut self,
        at: At,
        (node, incarnation, term): (&NodeId, Incarnation, u64),
        away_ms: u64,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        if term != at.term {
            return Err(CommandRefused::OtherTerm);
        }
        let member = self.members.get(node).filter(|m| m.incarnation == incarnation);
        // One that is up may hold a lease.
        if member.ok_or(CommandRefused::NoSuchMember)?.standing != Standing::Up
            || made(Mistake::TakenOverWhileUp)
        {
            self.take_over(node, away_ms, at, changes);
        }
        Ok(Response::Done)
    }

    /// See [`Command::HandOver`](super::command::Command::HandOver).
    pub(super) fn hand_over(
        &mut self,
        at: At,
        by: Incarnation,
        items: &[HandOver],
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let from = self.member_of(by).ok_or(CommandRefused::NewerIncarnation)?.0.clone();
        let mut answers = vec![];
        let mut moved: VecMap<NodeId, u64> = VecMap::new();
        for HandOver { actor: id, epoch, to, by_hand } in items {
            let able = self.able_host(id, to);
            let Some(mut actor) = self.actors.get(id).filter(|a| !a.is_unborn()) else {
                answers.push(Err(CommandRefused::NoSuchActor));
                continue;
            };
            if actor.host != Some(by) || actor.epoch != *epoch {
                answers.push(Err(CommandRefused::StaleEpoch));
                continue;
            }
            // Its old activation is over in any case.
            (actor.epoch, actor.whole) = (Epoch(at.index), true);
            if let Some(host) = able.filter(|_| !actor.stopping) {
                actor.host = Some(host);
                actor.by_hand = *by_hand && actor.home != *to;
                if host != by {
                    *moved.entry(to.clone()).or_default() += 1;
                }
            }
            self.actors.insert(id, &actor);
            changes.actors.insert(id.clone());
            answers.push(Ok(Epoch(at.index)));
        }
        let handed = |(to, actors)| Event::HandedOver { from: from.clone(), to, actors };
        changes.events.extend(moved.into_iter().map(handed));
        Ok(Response::Items(answers))
    }

    /// What a node runs, or ran when it left.
    pub fn left_at<'a>(&'a self, node: &'a NodeId) -> impl Iterator<Item = PackedEntry<'a>> {
        let host = self.members.get(node).map(|m| m.incarnation);
        let actors = host.into_iter().flat_map(|host| self.placed_at(host, node));
        actors.filter(|a| !a.is_unborn())
    }

    /// What a node's process runs, or ran last, and those at home there that nobody has run since.
    fn placed_at<'a>(&'a self, host: Incarnation, node: &'a NodeId) -> impl Iterator<Item = PackedEntry<'a>> {
        let home = ShortNodeId::of(node.as_str());
        let may = move |a: &Summary| a.host().map_or(a.may_live_at(home), |other| other == host);
        self.actors.which(may).filter(move |a| a.host.is_some() || a.home == node.as_str())
    }

    /// Whether a member may be given actors of a kind.
    pub(super) fn may_host(&self, member: &Member, kind: &str) -> bool {
        let is_ready =
            member.standing == Standing::Up && !self.extension.draining.contains(&member.incarnation);
        is_ready && member.kinds.contains(kind)
    }

    /// The process of an actor's home, if that is up and can run it.
    pub(super) fn home_of(&self, actor: &PackedEntry<'_>) -> Option<Incarnation> {
        let home = self.members.get(actor.home)?;
        let is_able =
            self.may_host(home, actor.name.kind) && !self.declined_by(actor).contains(&home.incarnation);
        is_able.then_some(home.incarnation)
    }

    fn healthy_home_of(&self, actor: &PackedEntry<'_>) -> Option<Incarnation> {
        self.home_of(actor).filter(|home| !self.extension.outliers.contains(home))
    }

    pub(super) fn begin_anew(&mut self, moves: Vec<(ActorId, Incarnation)>, at: At, changes: &mut Changes) {
        let begin = |(id, host): (ActorId, Incarnation)| {
            let begun = self.actors.update(&id, |actor| {
                (actor.host, actor.epoch) = (Some(host), Epoch(at.index));
                (actor.by_hand, actor.whole) = (false, false);
            });
            begun.map(|()| id)
        };
        // All at once: they may be hundreds of thousands, and are not in the order of their names.
        let mut begun: BTreeSet<ActorId> = moves.into_iter().filter_map(begin).collect();
        changes.actors.append(&mut begun);
    }
}
