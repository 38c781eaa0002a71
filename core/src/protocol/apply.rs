//! How each command changes the state. Deterministic: every peer gets the same result.

use std::collections::BTreeSet;

use crate::canary::{Mistake, made};
use crate::id::{ActorId, Epoch, Incarnation, NodeId, RaftId};
use crate::protocol::command::{
    Admission, Admit, Checkpoint, Command, CommandRefused, Create, HeldCopy, Response,
};
use crate::protocol::constants::{MAX_BATCH_ITEMS, MAX_MEMBERS};
use crate::protocol::disk_set::Disks;
use crate::protocol::event::Event;
use crate::protocol::event_diff::member_events;
use crate::protocol::level::Level;
use crate::protocol::packed_entry::PackedEntry;
use crate::protocol::state::{ActorRecord, Member, Standing, State};
use crate::protocol::upgrade::Software;

/// Where an entry stands in the log.
#[derive(Debug, Clone, Copy)]
pub struct At {
    pub index: u64,
    pub term: u64,
}

/// What a peer must look at again after applying entries.
#[derive(Debug, Default)]
pub struct Changes {
    pub events: Vec<Event>,
    /// Actors whose line changed or went away, but for those in `saved`, and those that have a copy less and others
    /// left.
    pub actors: BTreeSet<ActorId>,
    /// Actors that have a newer checkpoint, and nothing else that is new. There are many, and few who care.
    pub saved: Vec<SavedActor>,
    /// Whether the member table changed.
    pub members: bool,
    /// Whether actors may have fewer copies than they should have since then.
    pub thinned: bool,
    /// Sessions that have ended, or that another client has taken over.
    pub sessions: BTreeSet<u64>,
}

/// An actor that has a newer checkpoint.
#[derive(Debug)]
pub struct SavedActor {
    pub actor: ActorId,
    /// What it had before, and what it has now: the epoch that wrote it, and where its copies are.
    pub before: (Epoch, Checkpoint),
    pub now: (Epoch, Checkpoint),
}

impl State {
    /// Applies one committed entry, without the rules that depend on who votes.
    pub fn apply(&mut self, at: At, command: &Command, changes: &mut Changes) -> Response {
        self.apply_with_voters(at, command, &[], changes)
    }

    /// Applies one committed entry. `voters` are those of the last membership entry before it.
    pub fn apply_with_voters(
        &mut self,
        at: At,
        command: &Command,
        voters: &[BTreeSet<RaftId>],
        changes: &mut Changes,
    ) -> Response {
        changes.thinned |= command.may_thin();
        let members_before = command.may_change_many().then(|| self.members.clone());
        let result = match command {
            Command::Found { cluster_id, settings } => self.found(*cluster_id, settings, changes),
            Command::Admit(admit) => self.admit(at, admit, changes),
            Command::MarkDown { node, incarnation, term, silent_ms } => {
                self.mark(at, (node, *incarnation, *term), Some(*silent_ms), changes)
            }
            Command::MarkUp { node, incarnation, term } => {
                self.mark(at, (node, *incarnation, *term), None, changes)
            }
            Command::Leave { node, incarnation } => self.leave(at, node, *incarnation, None, changes),
            Command::Depart { node, incarnation, intent } => {
                self.leave(at, node, *incarnation, Some(*intent), changes)
            }
            Command::ScaleLease { term, .. } | Command::MarkOutliers { term, .. } if *term != at.term => {
                Err(CommandRefused::OtherTerm)
            }
            Command::MarkOutliers { processes, .. } => {
                self.extension.outliers.clone_from(processes);
                Ok(Response::Done)
            }
            Command::ScaleLease { doublings, .. } => {
                self.extension.lease_doublings = *doublings;
                Ok(Response::Done)
            }
            Command::PlanVoters { voters } => {
                self.extension.planned_voters.clone_from(voters);
                self.extension.planned_at = at.index;
                Ok(Response::Done)
            }
            Command::TakeOver { node, incarnation, term, away_ms } => {
                self.stand_in(at, (node, *incarnation, *term), *away_ms, changes)
            }
            Command::HandOver { by, items } => self.hand_over(at, *by, items, changes),
            Command::Create { by, items } => self.create(at, *by, items, changes),
            Command::Commit { by, items } => self.commit(at, *by, items, voters, changes),
            Command::Restart { by, actor, epoch, gives_up } => {
                self.restart(at, *by, (actor, *epoch), *gives_up, changes)
            }
            Command::Revive { actor, life } => self.revive(at, actor, *life, changes),
            Command::Stop { actor, life, by } => self.stop(actor, *life, *by, changes),
            Command::OpenSession { by, nonce, resume } => self.open_session(at, *by, *nonce, *resume),
            Command::CloseSessions { sessions } => self.close_sessions(sessions, changes),
            Command::AddHolders { items, repair } => {
                self.check_no_trim_since(0).and_then(|()| self.add_holders(at, items, *repair, changes))
            }
            Command::AddHoldersAfterTrim { items, repair, trimmed_at } => self
                .check_no_trim_since(*trimmed_at)
                .and_then(|()| self.add_holders(at, items, *repair, changes)),
            Command::TrimCopies { items } => Ok(self.trim_copies(at, items, voters, changes)),
            Command::DropHolders { items } => self.drop_holders(items, 0, changes),
            Command::DropSpareHolders { items } => self.drop_holders(items, 1, changes),
            Command::Raise { to } => {
                // Who proposed it twice, or did not know that another one had, changes nothing.
                if self.extension.level.next() == Some(*to) {
                    self.extension.level = *to;
                    self.convert_tombstones();
                    self.convert_copy_counts(changes);
                    self.convert_values(changes);
                }
                Ok(Response::Done)
            }
            Command::Forget { nodes, by_hand } => self.forget(at, nodes, *by_hand, changes),
            Command::Drain { node, incarnation } => self.drain(node, *incarnation, changes),
            Command::Decline { by, items } => self.decline(at, *by, items, changes),
            Command::Assign { actor, epoch, to } => self.assign(at, (actor, *epoch), to, changes),
            Command::ResumeSession { by, nonce, session, generation } => {
                self.resume_session(at, *by, *nonce, (*session, *generation), changes)
            }
            Command::EndSessions { sessions } => self.end_sessions(sessions, changes),
            Command::FinalizeProgram { program } => Ok(self.finalize_program(*program, changes)),
            Command::BeginSavepoint { settings, is_fenced } => self.begin_savepoint(settings, *is_fenced),
            Command::EndSavepoint { term, outcome } => self.end_savepoint(at, *term, outcome, changes),
            Command::CancelCreation { actor, life } => self.cancel_creation(actor, *life, changes),
            Command::StopActivation { by, actor, epoch } => self.stop_activation(*by, actor, *epoch, changes),
            Command::DeleteValues { values } => Ok(self.delete_values(values, changes)),
            Command::SealValue { value } => Ok(self.seal_value(at, value, changes)),
        };
        if let Some(before) = members_before {
            // A failover is reported after its cause.
            let is_failover = |event: &Event| matches!(event, Event::TakenOver { .. });
            let end = changes.events.iter().position(is_failover).unwrap_or(changes.events.len());
            changes.events.splice(end..end, member_events(&before, &self.members));
        }
        result.unwrap_or_else(Response::Refused)
    }

    fn found(
        &mut self,
        cluster_id: crate::id::ClusterId,
        settings: &crate::protocol::command::ClusterSettings,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        if self.cluster.is_some() {
            return Err(CommandRefused::Founded);
        }
        self.cluster = Some((cluster_id, settings.clone()));
        changes.members = true;
        Ok(Response::Done)
    }

    fn admit(&mut self, at: At, admit: &Admit, changes: &mut Changes) -> Result<Response, CommandRefused> {
        let old = self.members.get(&admit.node);
        if let Some(m) = old.filter(|m| m.nonce == admit.nonce) {
            return Ok(Response::Admitted(Admission { incarnation: m.incarnation, raft_id: m.raft_id }));
        }
        // Invariant 2: the leader saw *this* old lease end, in *this* term. Anything else is stale.
        if admit.term != at.term {
            return Err(CommandRefused::OtherTerm);
        }
        if old.map(|m| m.incarnation) != admit.replaces {
            return Err(CommandRefused::NewerIncarnation);
        }
        if old.is_none() && self.members.len() >= MAX_MEMBERS {
            return Err(CommandRefused::TooManyMembers);
        }
        if old.is_none()
            && self.extension.level >= Level::DEPARTURES
            && self.almost_named(&admit.node).is_some()
        {
            return Err(CommandRefused::AlmostSameName);
        }
        if self.lacks_fence(&admit.labels) {
            return Err(CommandRefused::OtherSavepointSettings);
        }
        let old = old.cloned();
        let incarnation = Incarnation(at.index);
        let raft_id = self.disk_for(at, admit.raft_id, old.as_ref())?;
        let node = admit.node.clone();
        self.remember_program(Software::declared_in(&admit.labels).program);
        let silent_ms = admit.silent_ms;
        self.members.insert(
            node.clone(),
            Member {
                incarnation,
                raft_id,
                addr: admit.addr,
                standing: Standing::Up,
                kinds: admit.kinds.clone(),
                labels: admit.labels.clone(),
                nonce: admit.nonce,
                silent_ms,
            },
        );
        changes.members = true;
        self.admit_launch(&admit.labels);
        if let Some(retired) = old.as_ref().filter(|m| m.raft_id != raft_id) {
            self.strike(retired.raft_id, changes);
        }
        if let Some(retired) = &old {
            self.inherit(retired.incarnation, &node, at, changes);
        }
        self.come_home(&node, at, changes);
        if let Some(retired) = &old {
            self.forget_departure(retired.incarnation);
        }
        self.offer_declined(at, changes);
        Ok(Response::Admitted(Admission { incarnation, raft_id }))
    }

    /// The member whose name differs in letter case alone: people and file systems would take one for the other.
    pub fn almost_named(&self, node: &NodeId) -> Option<&NodeId> {
        self.members.keys().find(|other| *other != node && other.as_str().eq_ignore_ascii_case(node.as_str()))
    }

    /// Invariant 2: an id that a disk brings is kept only if it is the node's own; any other is new.
    fn disk_for(
        &self,
        at: At,
        brought: Option<RaftId>,
        old: Option<&Member>,
    ) -> Result<RaftId, CommandRefused> {
        if !self.members.is_empty() {
            let kept = brought.filter(|id| old.is_some_and(|m| m.raft_id == *id));
            let reused = old.filter(|_| made(Mistake::DiskIdReused)).map(|m| m.raft_id);
            return Ok(kept.or(reused).unwrap_or(RaftId(at.index)));
        }
        // The founder's disk is Raft's member 0, initialized before any entry could name it. It is
        // admitted first, or its id, and with it the only log, would go to whoever asks first.
        let founder = brought.filter(|id| *id == RaftId(0) && self.cluster.is_some());
        founder.ok_or(CommandRefused::NotFounded)
    }

    pub(super) fn remove_actors(&mut self, actors: Vec<ActorId>, changes: &mut Changes) {
        for id in actors {
            self.actors.remove(&id);
            changes.actors.insert(id);
        }
    }

    /// A retired disk holds nothing any more, whatever may still be written on it.
    pub(super) fn strike(&mut self, disk: RaftId, changes: &mut Changes) {
        for id in self.actors.strike(disk) {
            changes.events.push(Event::ActorLost { actor: id.clone() });
            changes.actors.insert(id);
        }
    }

    /// Marks a member as down after this silence, or as up if there is none.
    fn mark(
        &mut self,
        at: At,
        (node, incarnation, term): (&NodeId, Incarnation, u64),
        silent_ms: Option<u64>,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        if term != at.term {
            return Err(CommandRefused::OtherTerm);
        }
        let member = self.members.get_mut(node).filter(|m| m.incarnation == incarnation);
        let member = member.ok_or(CommandRefused::NoSuchMember)?;
        let (from, to) = match silent_ms {
            Some(_) => (Standing::Up, Standing::Down),
            None => (Standing::Down, Standing::Up),
        };
        if member.standing == from {
            member.standing = to;
            if let Some(silent_ms) = silent_ms {
                member.silent_ms = silent_ms;
                // It runs nothing before it has applied that it is up again, and so this.
                let ended =
                    self.actors.run_by(incarnation).filter(PackedEntry::stopping).map(|a| a.id()).collect();
                self.remove_actors(ended, changes);
            }
            changes.members = true;
            match to {
                Standing::Up => self.come_home(node, at, changes),
                _ => self.take_over(node, 0, at, changes),
            }
        }
        Ok(Response::Done)
    }

    fn create(
        &mut self,
        at: At,
        by: Incarnation,
        items: &[Create],
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let (home, member) = self.member_of(by).ok_or(CommandRefused::NewerIncarnation)?;
        if member.standing == Standing::Left {
            return Err(CommandRefused::NoSuchMember);
        }
        let home = home.clone();
        let mut answers = Vec::with_capacity(items.len().min(MAX_BATCH_ITEMS));
        for create in items {
            let Create { actor, nonce, stand_in_ms } = create;
            answers.push(match self.actors.get(actor) {
                Some(a) if a.nonce == *nonce && a.host == Some(by) => Ok(a.epoch),
                Some(a) if a.checkpoint.is_some() => Err(CommandRefused::AlreadyExists),
                _ if self.is_spent(*nonce) => Err(CommandRefused::AlreadyExists),
                None if self.is_directory_full() => Err(CommandRefused::TooManyActors),
                // Without a checkpoint it never was there for anybody: who began may never end.
                _ => self.may_begin(create).map(|()| {
                    changes.actors.insert(actor.clone());
                    let line = ActorRecord::new(home.clone(), by, at.index, *nonce, *stand_in_ms);
                    self.actors.insert(actor, &line);
                    line.epoch
                }),
            });
        }
        Ok(Response::Items(answers))
    }

    fn restart(
        &mut self,
        at: At,
        by: Incarnation,
        (id, epoch): (&ActorId, Epoch),
        gives_up: bool,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let mut actor = self.actors.get(id).ok_or(CommandRefused::NoSuchActor)?;
        if actor.host != Some(by) || actor.epoch != epoch {
            return Err(CommandRefused::StaleEpoch);
        }
        if !made(Mistake::RestartUnderSameEpoch) {
            actor.epoch = Epoch(at.index);
            actor.whole = false;
        }
        if gives_up {
            actor.failed = true;
            changes.events.push(Event::ActorFailed { actor: id.clone() });
        }
        self.actors.insert(id, &actor);
        changes.actors.insert(id.clone());
        Ok(Response::Done)
    }

    fn revive(
        &mut self,
        at: At,
        id: &ActorId,
        life: u64,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let mut actor = self.actors.get(id).filter(|a| a.life == life).ok_or(CommandRefused::NoSuchActor)?;
        if std::mem::take(&mut actor.failed) {
            actor.epoch = Epoch(at.index);
            self.actors.insert(id, &actor);
            changes.actors.insert(id.clone());
        }
        Ok(Response::Done)
    }

    fn stop(
        &mut self,
        id: &ActorId,
        life: u64,
        by: Option<Incarnation>,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let actor = self.actors.get(id).filter(|a| a.life == life).ok_or(CommandRefused::NoSuchActor)?;
        self.note_end(id, &actor, by.is_none());
        if !actor.is_unborn() {
            self.spend(actor.nonce);
        }
        let may_run =
            !actor.is_unborn() && actor.host != by && actor.host.is_some_and(|host| self.is_up(host));
        if may_run && !made(Mistake::NameFreedEarly) {
            self.actors.update(id, |actor| actor.stopping = true);
        } else {
            self.actors.remove(id);
        }
        changes.actors.insert(id.clone());
        Ok(Response::Done)
    }

    fn cancel_creation(
        &mut self,
        id: &ActorId,
        life: u64,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let actor = self.actors.get(id).filter(|a| a.life == life).ok_or(CommandRefused::NoSuchActor)?;
        if !actor.is_unborn() && !made(Mistake::CreatedActorCancelled) {
            return Err(CommandRefused::AlreadyExists);
        }
        self.remove_actors(vec![id.clone()], changes);
        Ok(Response::Done)
    }

    fn stop_activation(
        &mut self,
        by: Incarnation,
        id: &ActorId,
        epoch: Epoch,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let actor = self.actors.get(id).ok_or(CommandRefused::NoSuchActor)?;
        if actor.host != Some(by) || actor.epoch != epoch {
            return Err(CommandRefused::StaleEpoch);
        }
        self.stop(id, actor.life, Some(by), changes)
    }

    fn add_holders(
        &mut self,
        at: At,
        items: &[HeldCopy],
        repair: bool,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        let current: BTreeSet<RaftId> = self.members.values().map(|m| m.raft_id).collect();
        let mut count = 0;
        for held in items.iter().filter(|held| current.contains(&held.holder)) {
            let Some(mut actor) = self.line_of(held) else { continue };
            if !actor.holders_mut().is_some_and(|holders| holders.insert(held.holder)) {
                continue;
            }
            count += 1;
            if std::mem::take(&mut actor.lost) {
                // A disk came back with the state that was thought lost: a new activation.
                actor.epoch = Epoch(at.index);
                actor.whole = false;
            }
            self.actors.insert(&held.actor, &actor);
            changes.actors.insert(held.actor.clone());
        }
        if repair && count > 0 {
            changes.events.push(Event::CopiesRepaired { count });
        }
        Ok(Response::Done)
    }

    /// The line that a copy belongs to, if it is a copy of the newest checkpoint.
    fn line_of(&self, held: &HeldCopy) -> Option<ActorRecord> {
        let newest = |a: &ActorRecord| {
            a.checkpoint.as_ref().is_some_and(|(epoch, c)| (*epoch, c.seq) == (held.epoch, held.seq))
        };
        self.actors.get(&held.actor).filter(newest)
    }

    fn drop_holders(
        &mut self,
        items: &[HeldCopy],
        keep_at_least: usize,
        changes: &mut Changes,
    ) -> Result<Response, CommandRefused> {
        for held in items {
            let Some(mut actor) = self.line_of(held) else { continue };
            if actor
                .holders_mut()
                .is_some_and(|holders| holders.len() > keep_at_least && holders.remove(held.holder))
            {
                note_if_lost(&held.actor, &mut actor, changes);
                self.actors.insert(&held.actor, &actor);
                changes.actors.insert(held.actor.clone());
            }
        }
        Ok(Response::Done)
    }
}

impl ActorRecord {
    /// Whether it has no checkpoint: it was never acknowledged to exist, runs nowhere, and none but its home can
    /// write one.
    pub fn is_unborn(&self) -> bool {
        self.checkpoint.is_none()
    }

    pub(super) fn holders_mut(&mut self) -> Option<&mut Disks> {
        self.checkpoint.as_mut().map(|(_, c)| &mut c.holders)
    }
}

fn note_if_lost(id: &ActorId, actor: &mut ActorRecord, changes: &mut Changes) {
    let gone = actor.checkpoint.as_ref().is_some_and(|(_, c)| c.holders.is_empty());
    if gone {
        actor.lost = true;
        changes.events.push(Event::ActorLost { actor: id.clone() });
    }
}
