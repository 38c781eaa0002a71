//! Members that leave, and names that are forgotten.

use std::collections::{BTreeMap, BTreeSet};

use crate::NodeIdExt;
use crate::canary::{Mistake, made};
use crate::id::{ActorId, Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::{Command, CommandRefused, Intent, Response};
use crate::protocol::entry_summary::{Holders, ShortNodeId, Summary};
use crate::protocol::failover::FailoverTargets;
use crate::protocol::level::Level;
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{Member, Standing, State};
use crate::util::collections::{CollectMap, VecMap};

/// What becomes of an actor whose home or host is forgotten.
struct Heir {
    actor: ActorId,
    /// Its new home, if the old one is forgotten.
    home: Option<NodeId>,
    /// Who runs it from now on, if nobody does.
    host: Option<Incarnation>,
}

impl State {
    /// Whether nobody but this process's node could hold a copy, now or later.
    pub fn is_alone(&self, by: Incarnation) -> bool {
        if self.extension.level < Level::DEPARTURES {
            return self.members.len() == 1;
        }
        self.members.values().all(|m| m.incarnation == by || m.standing == Standing::Left)
    }

    /// The only member that is up, if another one is down. Its checkpoints need a second disk, and no member that stays
    /// can provide one.
    pub fn sole_survivor(&self) -> Option<Incarnation> {
        let mut living = self.living().map(|(_, member)| member.incarnation);
        living.next().filter(|first| living.next().is_none() && !self.is_alone(*first))
    }

    /// The command by which a member leaves. Its intent is recorded if the cluster's level permits that.
    pub fn departure(&self, node: NodeId, incarnation: Incarnation, intent: Option<Intent>) -> Command {
        match intent.filter(|_| self.extension.level >= Level::MAJORITIES) {
            Some(intent) => Command::Depart { node, incarnation, intent },
            None => Command::Leave { node, incarnation },
        }
    }

    /// What a member has said about its departure. See [`absences`](super::absences) for the effect on its vote.
    pub fn intent(&self, member: &Member) -> Option<Intent> {
        self.extension.intents.get(&member.incarnation).copied()
    }

    /// Drops what is recorded about the departure of a process that is not in the member table.
    pub(super) fn forget_departure(&mut self, process: Incarnation) {
        self.extension.draining.remove(&process);
        self.extension.intents.remove(&process);
    }

    /// See [`Command::Drain`].
    pub(super) fn drain(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let member = self.members.get(node).filter(|m| m.incarnation == incarnation);
        member.ok_or(CommandRefused::NoSuchMember)?;
        changes.members |= self.extension.draining.insert(incarnation);
        Ok(Response::Done)
    }

    /// See [`Command::Leave`].
    pub(super) fn leave(
        &mut self,
        at: At,
        node: &NodeId,
        incarnation: Incarnation,
        intent: Option<Intent>,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let member = self.members.get_mut(node).filter(|m| m.incarnation == incarnation);
        let member = member.ok_or(CommandRefused::NoSuchMember)?;
        if member.standing == Standing::Left {
            return Ok(Response::Done);
        }
        self.extension.intents.extend(intent.map(|intent| (incarnation, intent)));
        if intent == Some(Intent::Suspension) {
            return Ok(Response::Done);
        }
        member.standing = Standing::Left;
        changes.members = true;
        let ends = |a: &PackedEntry<'_>| a.is_unborn() || a.stopping();
        let ended = self.actors.run_by(incarnation).filter(ends).map(|a| a.id()).collect();
        self.remove_actors(ended, changes);
        self.take_over(node, 0, at, changes);
        // Where it ran is what tells later who may go on with it.
        let forgets_host = self.extension.level < Level::DEPARTURES || made(Mistake::OrphanWaitsForHome);
        let ran_there = |host: Option<Incarnation>| forgets_host && host == Some(incarnation);
        // Whoever was moved away from here returns when this node does.
        let moved = self.actors.of_home(node).filter(PackedEntry::by_hand).map(|line| line.id());
        let left = self.actors.run_by(incarnation).filter(|a| ran_there(a.host)).map(|line| line.id());
        let changed: BTreeSet<ActorId> = moved.chain(left).collect();
        for id in changed {
            self.actors.update(&id, |actor| {
                actor.host = actor.host.filter(|host| !ran_there(Some(*host)));
                actor.by_hand = false;
            });
            changes.actors.insert(id);
        }
        Ok(Response::Done)
    }

    /// See [`Command::Forget`].
    pub(super) fn forget(
        &mut self,
        at: At,
        nodes: &BTreeMap<NodeId, Incarnation>,
        by_hand: bool,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        // Somebody must stay: a table without members is that of a cluster to be founded.
        if self.living().next().is_none() {
            return Err(CommandRefused::NoOtherHost);
        }
        let mut gone = VecMap::new();
        for (node, incarnation) in nodes {
            match self.members.get(node).filter(|m| m.incarnation == *incarnation) {
                Some(m) if m.standing != Standing::Up => drop(gone.insert(node.clone(), m.raft_id)),
                Some(_) if by_hand => return Err(CommandRefused::StillUp),
                None if by_hand => return Err(CommandRefused::NoSuchMember),
                _ => {}
            }
        }
        let with_only_copy = self.with_only_copy(&gone);
        if by_hand {
            if !with_only_copy.is_empty() {
                return Err(CommandRefused::OnlyCopy);
            }
            self.give_away(&gone, at, changes)?;
        } else {
            let needed = self.needed(&gone);
            gone.retain(|node, _| !needed.contains(node) && !with_only_copy.contains(node));
        }
        for (node, disk) in gone {
            self.strike(disk, changes);
            if let Some(member) = self.members.remove(&node) {
                self.forget_departure(member.incarnation);
            }
            changes.members = true;
        }
        Ok(Response::Done)
    }

    /// Returns those of the given absent nodes that are the home of actors, all of which run on other members.
    /// Forgetting them `by_hand` makes each actor's host its home, and moves nothing.
    pub fn vacated_homes(&self, nodes: &VecMap<NodeId, RaftId>) -> BTreeSet<NodeId> {
        let processes = self.processes_of(nodes);
        let up: BTreeSet<Incarnation> = self.living().map(|(_, m)| m.incarnation).collect();
        let mut awaited = self.with_only_copy(nodes);
        for line in self.actors.which(|summary| summary.host().is_none_or(|host| !up.contains(&host))) {
            awaited.extend(nodes.contains_key(line.home).then(|| NodeId::of(line.home)));
            awaited.extend(line.host.and_then(|host| processes.get(&host).copied()).cloned());
        }
        self.needed(nodes).into_iter().filter(|node| !awaited.contains(node)).collect()
    }

    /// Those of some nodes on whose disks is all that is left of an actor.
    pub fn with_only_copy(&self, nodes: &VecMap<NodeId, RaftId>) -> BTreeSet<NodeId> {
        let names: VecMap<RaftId, &NodeId> = nodes.iter().map(|(node, disk)| (*disk, node)).collect_map();
        let mut found = BTreeSet::new();
        let disks = Holders::of(names.keys().copied());
        for line in self.actors.which(|summary| summary.may_be_on(disks)).filter(|line| !line.stopping()) {
            let (_, holders) = line.copies();
            if holders.clone().all(|disk| names.contains_key(&disk)) {
                found.extend(holders.filter_map(|disk| names.get(&disk).copied().cloned()));
            }
        }
        found
    }

    /// Those of some nodes that are an actor's home, or ran it last.
    fn needed(&self, nodes: &VecMap<NodeId, RaftId>) -> BTreeSet<NodeId> {
        let processes = self.processes_of(nodes);
        let homes: Vec<ShortNodeId> = nodes.keys().map(|node| ShortNodeId::of(node.as_str())).collect();
        let may_need = |summary: &Summary| {
            homes.iter().any(|home| summary.may_live_at(*home))
                || summary.host().is_some_and(|host| processes.contains_key(&host))
        };
        let mut needed = BTreeSet::new();
        for line in self.actors.which(may_need) {
            let home = nodes.keys().find(|node| node.as_str() == line.home);
            let host = line.host.and_then(|host| processes.get(&host).copied());
            needed.extend(home.into_iter().chain(host).cloned());
        }
        needed
    }

    fn processes_of<'a>(&self, nodes: &'a VecMap<NodeId, RaftId>) -> VecMap<Incarnation, &'a NodeId> {
        let process = |node: &'a NodeId| Some((self.members.get(node)?.incarnation, node));
        nodes.keys().filter_map(process).collect_map()
    }

    /// Gives all actors of some nodes a home and a host elsewhere; none, if one of them would get none.
    fn give_away(
        &mut self,
        nodes: &VecMap<NodeId, RaftId>,
        at: At,
        changes: &mut Changes,
    ) -> Result<(), CommandRefused> {
        let processes = self.processes_of(nodes);
        let is_theirs = |a: &PackedEntry<'_>| {
            nodes.contains_key(a.home) || a.host.is_some_and(|host| processes.contains_key(&host))
        };
        // Nobody was told of the ones, nobody waits for the others.
        let ends =
            |a: &PackedEntry<'_>| is_theirs(a) && (a.is_unborn() || (a.stopping() && !self.is_hosted(a)));
        let ended: Vec<ActorId> = self.actors.iter().filter(ends).map(|line| line.id()).collect();
        let mut heirs = vec![];
        let mut targets = FailoverTargets::of(self, None);
        let mut theirs: Vec<_> = self.actors.iter().filter(|a| is_theirs(a) && !ends(a)).collect();
        theirs.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        for line in theirs {
            let is_homeless = nodes.keys().any(|node| node.as_str() == line.home);
            let runs_at = line.host.filter(|host| self.is_up(*host));
            let next = match runs_at {
                Some(host) => self.member_of(host).map(|(node, _)| (node.clone(), host)),
                None if is_homeless => None,
                None => self.home_of(&line).map(|host| (NodeId::of(line.home), host)),
            };
            let next = next.or_else(|| {
                let (node, host) = targets.next(line.name.kind, self.declined_by(&line))?;
                Some((node.clone(), host))
            });
            let (node, host) = next.ok_or(CommandRefused::NoOtherHost)?;
            let home = is_homeless.then_some(node);
            heirs.push(Heir { actor: line.id(), home, host: runs_at.is_none().then_some(host) });
        }
        self.remove_actors(ended, changes);
        for Heir { actor: id, home, host } in heirs {
            self.actors.update(&id, |actor| {
                if let Some(home) = home {
                    (actor.home, actor.by_hand) = (home, false);
                }
                if let Some(host) = host {
                    (actor.host, actor.epoch, actor.whole) = (Some(host), Epoch(at.index), false);
                }
            });
            changes.actors.insert(id);
        }
        Ok(())
    }
}
