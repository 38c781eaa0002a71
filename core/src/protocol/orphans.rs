//! Actors that nobody runs, though nothing is the matter with them.

use crate::canary::{Mistake, made};
use crate::id::{ActorId, Epoch, Incarnation, NodeId};
use crate::protocol::apply::{At, Changes};
use crate::protocol::command::Intent;
use crate::protocol::command::{Activation, CommandRefused, Response};
use crate::protocol::failover::FailoverTargets;
use crate::protocol::level::Level;
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{Standing, State};

impl State {
    /// Whether an actor waits for nobody: its home or host was drained, or its home has left while it ran elsewhere.
    pub(super) fn is_homeless(&self, actor: &PackedEntry<'_>, host: Option<&NodeId>) -> bool {
        let home = self.members.get(actor.home);
        let is_orphan = self.extension.level >= Level::DEPARTURES
            && host.is_none_or(|host| actor.home != host.as_str())
            && home.is_none_or(|home| home.standing == Standing::Left);
        let mut members = home.into_iter().chain(host.and_then(|host| self.members.get(host)));
        let is_drained = members.any(|member| self.intent(member) == Some(Intent::Removal));
        (is_orphan || is_drained) && !made(Mistake::OrphanWaitsForHome)
    }

    /// Whether a living process has an actor.
    pub(super) fn is_hosted(&self, actor: &PackedEntry<'_>) -> bool {
        actor.host.is_some_and(|host| self.is_up(host))
    }

    /// The processes that cannot run an actor.
    pub(super) fn declined_by(&self, actor: &PackedEntry<'_>) -> &[Incarnation] {
        // Of most clusters and most of the time there are none: no name is put together for that.
        if self.extension.declined.is_empty() {
            return &[];
        }
        self.extension.declined.get(&actor.id()).map_or(&[], Vec::as_slice)
    }

    /// A running member that could not restore this actor, if no other member runs the actor either.
    pub fn unable_to_restore(&self, actor: &PackedEntry<'_>) -> Option<&NodeId> {
        let process = self.declined_by(actor).iter().find(|process| self.is_up(**process))?;
        let waits = !(self.is_hosted(actor) || actor.stopping() || actor.lost());
        self.member_of(*process).filter(|_| waits).map(|(node, _)| node)
    }

    /// See [`Command::Decline`](super::command::Command::Decline).
    pub(super) fn decline(
        &mut self,
        at: At,
        by: Incarnation,
        items: &[Activation],
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let node = self.member_of(by).ok_or(CommandRefused::NewerIncarnation)?.0.clone();
        let mut answers = vec![];
        for Activation { actor: id, epoch } in items {
            let is_it = |a: &PackedEntry<'_>| a.host == Some(by) && a.epoch == *epoch && !a.is_unborn();
            if !self.actors.line(id).is_some_and(|a| is_it(&a)) {
                answers.push(Err(CommandRefused::StaleEpoch));
                continue;
            }
            let declined = self.extension.declined.entry(id.clone()).or_default();
            if !declined.contains(&by) {
                declined.push(by);
            }
            let next = self.actors.line(id).and_then(|line| self.next_host(&line, Some(&node)));
            self.actors.update(id, |actor| {
                // Where it waits for its home, it has no host: whoever comes and can run it does.
                (actor.host, actor.by_hand) = (next, false);
                if next.is_some() {
                    (actor.epoch, actor.whole) = (Epoch(at.index), false);
                }
            });
            changes.actors.insert(id.clone());
            answers.push(Ok(Epoch(at.index)));
        }
        Ok(Response::Items(answers))
    }

    /// Who runs an actor that a node cannot run, or that nobody runs.
    fn next_host(&self, actor: &PackedEntry<'_>, node: Option<&NodeId>) -> Option<Incarnation> {
        let may_be_elsewhere = actor.stand_in_ms.is_some() || self.is_homeless(actor, node);
        let others =
            || Some(FailoverTargets::of(self, node).next(actor.name.kind, self.declined_by(actor))?.1);
        self.home_of(actor).or_else(|| may_be_elsewhere.then(others).flatten())
    }

    /// A process has come: it may be able to run what others could not.
    pub(super) fn offer_declined(&mut self, at: At, changes: &mut Changes) {
        if self.extension.declined.is_empty() {
            return;
        }
        let mut declined = std::mem::take(&mut self.extension.declined);
        declined.retain(|id, processes| {
            processes.retain(|process| self.member_of(*process).is_some());
            self.actors.contains(id) && !processes.is_empty()
        });
        self.extension.declined = declined;
        let waits = |a: &PackedEntry<'_>| !(self.is_hosted(a) || a.stopping() || a.lost());
        let next = |id: &ActorId| {
            let line = self.actors.line(id).filter(waits)?;
            Some((id.clone(), self.next_host(&line, None)?))
        };
        let moves = self.extension.declined.keys().filter_map(next).collect();
        self.begin_anew(moves, at, changes);
    }

    /// See [`Command::Assign`](super::command::Command::Assign).
    pub(super) fn assign(
        &mut self,
        at: At,
        (id, epoch): (&ActorId, Epoch),
        to: &NodeId,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let host = self.able_host(id, to).ok_or(CommandRefused::NoSuchMember)?;
        let line = self.actors.line(id).filter(|a| !a.is_unborn()).ok_or(CommandRefused::NoSuchActor)?;
        // What a living process runs is never taken from it.
        if line.epoch != epoch || line.stopping() || self.is_hosted(&line) {
            return Err(CommandRefused::StaleEpoch);
        }
        let is_home = line.home == to.as_str();
        self.begin_anew(vec![(id.clone(), host)], at, changes);
        self.actors.update(id, |actor| actor.by_hand = !is_home);
        // Who wishes it here wishes it to be tried again.
        if let Some(declined) = self.extension.declined.get_mut(id) {
            declined.retain(|process| *process != host);
        }
        Ok(Response::Done)
    }
}
