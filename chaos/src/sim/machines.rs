//! Machines that go, and come back.

use standin::id::{Incarnation, RaftId};
use standin::store::WriteKind;
use standin::{ActorStatus, PhaseStatus};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

use super::Violation;
use super::stage::{Act, Backup, RETRY, Stage};
use crate::plan::{Back, Way, Who};
use crate::work::{move_to, probe};

/// How long an orderly end may take.
const ORDERLY: Duration = Duration::from_secs(2);

/// How long a peer may take to move its actors away and leave. It asks for twice that: some are killed meanwhile.
const DRAINED: Duration = Duration::from_secs(5);

impl Stage {
    /// Kills a process, and has a machine take its place later.
    pub(super) async fn strike_dead(&mut self, at: usize, away_ms: u64, back: Back) {
        if back != Back::Backup || self.backups.contains_key(&at) {
            self.kill(at);
            self.later(away_ms, Act::Return(at, back));
            return;
        }
        // Made now, and used at the next such fault.
        self.kill(at);
        if let Ok(dir) = self.cluster.copy_of_dir(at).await {
            self.backups.insert(at, Backup { dir, since: None });
        }
        self.later(away_ms, Act::Return(at, Back::Disk));
    }

    /// Stops a process in good order, if it can be, and has it started again later.
    pub(super) async fn stop(&mut self, at: usize, away_ms: u64) {
        let peer = self.cluster.peer(at).clone();
        self.end_in_order(at, ORDERLY, away_ms, async move { peer.shutdown().await }).await;
    }

    /// Moves a peer's actors away and lets it leave, if it can be, and has it started again later.
    pub(super) async fn drain(&mut self, at: usize, away_ms: u64) {
        // Who has left does not vote: as with a lost disk, fewer others may be lost.
        if !self.may_lose_a_disk(at) {
            return;
        }
        self.wiped[at] = true;
        let peer = self.cluster.peer(at).clone();
        // Whether it could leave does not matter here.
        self.end_in_order(at, DRAINED, away_ms, async move { drop(peer.drain(DRAINED * 2).await) }).await;
    }

    /// Tells the checkers that a machine's process has been asked to stop or to leave.
    pub(super) fn note_orderly_end(&mut self, at: usize) {
        self.operator.note_ending(at);
        self.note_job_departure(at);
    }

    pub(super) async fn end_in_order(
        &mut self,
        at: usize,
        within: Duration,
        away_ms: u64,
        end: impl Future<Output = ()> + Send + 'static,
    ) {
        self.conceal(at);
        self.note_orderly_end(at);
        let end = self.cluster.process(at).spawn(end);
        if tokio::time::timeout(within, end).await.is_err() {
            self.trace.say(format_args!("peer-{} did not stop in good order", at + 1));
        }
        self.cluster.kill(at);
        self.later(away_ms, Act::Return(at, Back::Disk));
    }

    /// Asks for a register and a purse to be moved to a peer. What comes of it shows.
    pub(super) fn move_actors(&self, actor: u32, to: usize) {
        let (peer, process) = (self.cluster.peer(to).clone(), self.cluster.process(to));
        let node = self.cluster.node(to);
        drop(process.spawn(async move {
            let moved = move_to(&peer, actor, &node).await;
            tracing::debug!(?moved);
        }));
    }

    /// Starts another machine under a running peer's name; the old one may be cut off before.
    pub(super) async fn usurp(&mut self, at: usize, way: Option<Way>, for_ms: u64) {
        if self.running[at] && self.may_lose_a_disk(at) {
            way.into_iter().for_each(|way| self.cut_off(at, way));
            self.take_name(at, for_ms).await;
        }
    }

    /// Starts another machine under a running peer's name; if some do not hear that one, they do again after a while.
    pub(super) async fn take_name(&mut self, at: usize, for_ms: u64) {
        self.wiped[at] = true;
        self.flipped[at] = false;
        self.trace.say(format_args!("another machine is started as peer-{}", at + 1));
        let old = self.cluster.host(at);
        self.later(for_ms, Act::HearHost(old));
        // Two that keep their names until all is healed would lose their disks at once, whatever is on them by then.
        let is_second = self.about_to_be_replaced() > 0;
        if self.cluster.peer(at).status().phase == PhaseStatus::Member && !is_second {
            self.haunt(at);
            self.conceal(at);
        } else {
            // One that is no member could get the name back at the new one's next restart: a second disk would be lost.
            self.kill(at);
        }
        match self.cluster.usurp(at).await {
            Ok(()) => self.announce(at),
            Err(e) => self.trace.say(format_args!("peer-{} did not start: {e}", at + 1)),
        }
    }

    /// Spoils copies on one disk, if others are surely left.
    pub(super) async fn rot(&mut self, who: Who, actor: u32) {
        let Some(at) = self.find(who) else { return };
        if !self.may_lose_a_disk(at) {
            return;
        }
        let key = format!("r{}", actor % self.plan.actors);
        let Ok(register) = standin::actor::ActorRef::<crate::work::Register>::new(key) else { return };
        self.rotten.insert(register.id().clone());
        // Written at once; a disk that hangs would be waited for until it does not.
        let spoiled = tokio::time::timeout(RETRY, self.cluster.spoil_copies(at, register.id())).await;
        self.wiped[at] |= spoiled.map_or(true, |count| count.is_ok_and(|count| count > 0));
    }

    /// A spoiled copy is noticed when it is read, and may lie there as long as nobody reads it: another checkpoint
    /// takes its place.
    pub(super) async fn supersede_rotten(&self) -> Result<(), Violation> {
        for actor in &self.rotten {
            let (key, end) = (actor.key(), Instant::now() + self.patience());
            // What is under way to a machine that was restarted just now ends as unknown.
            while let Err(e) = probe(self.anybody(), key, self.patience()).await {
                if Instant::now() >= end {
                    return Err(Violation::new("everything_lives_again", format!("{key}: {e}")));
                }
            }
        }
        Ok(())
    }

    /// Flips bits on the disk of a process that is away for a while.
    pub(super) fn flip_bits(&mut self, at: usize, what: WriteKind, draw: u64, away_ms: u64) {
        if !self.may_lose_a_disk(at) {
            return;
        }
        self.kill(at);
        if self.world.disk(self.cluster.dir(at)).flip_bits(what, draw) {
            self.wiped[at] = true;
            self.flipped[at] = true;
        }
        self.later(away_ms, Act::Return(at, Back::Disk));
        // It may take a while until it is read, and noticed.
        self.later(away_ms * 2 + 3000, Act::Look(at));
    }

    /// Whether one more disk may be lost, this one. A cluster survives the loss of a minority of its disks, and two
    /// copies of a state the loss of one, at a time: until all is well again.
    pub(super) fn may_lose_a_disk(&mut self, at: usize) -> bool {
        if self.machines().iter().all(|at| self.running[*at]) && self.cluster.is_well() {
            // Bits that flipped count as lost until the machine is replaced, though nobody may have noticed; and a
            // spoiled copy until another checkpoint takes its place.
            self.wiped = (0..self.running.len()).map(|peer| self.is_missed(peer)).collect();
        }
        self.wiped.iter().filter(|wiped| **wiped).count() < self.most_wiped() && self.leaves_a_copy(at)
    }

    /// How many disks may be lost until all is well again.
    fn most_wiped(&self) -> usize {
        let most = match self.members() {
            0..=2 => 0,
            3 | 4 => 1,
            _ => 2,
        };
        // Who is new has no vote yet, and who was down for long has none any more.
        let voters = self.electorates().iter().map(BTreeSet::len).min().unwrap_or(0);
        most.min(voters.saturating_sub(1) / 2)
    }

    /// The same for a machine that may have lost its disk before, since all was well.
    fn may_be_replaced(&mut self, at: usize) -> bool {
        if !self.wiped[at] {
            return self.may_lose_a_disk(at);
        }
        let has_vote = |disk: u64| self.electorates().iter().any(|set| set.contains(&disk));
        // A sound disk that has no vote may get one in the moment in which it is lost.
        if self.flipped[at] && !self.disk(at).is_some_and(has_vote) {
            return self.leaves_a_copy(at);
        }
        // There may be fewer machines than there were then.
        self.wiped.iter().filter(|wiped| **wiped).count() <= self.most_wiped() && self.leaves_a_copy(at)
    }

    /// Whether a disk is lost, or as good as lost.
    pub(super) fn is_missed(&self, at: usize) -> bool {
        match self.operator.gone.get(&at) {
            Some(gone) => gone.counts(),
            None => self.is_spoiled(at) || self.is_about_to_be_replaced(at),
        }
    }

    /// Whether something on a disk cannot be read: flipped bits, or the newest copy of a register.
    pub(super) fn is_spoiled(&self, at: usize) -> bool {
        let is_rotten = |actor| self.running[at] && self.cluster.holds_spoiled(at, actor);
        self.flipped[at] || self.rotten.iter().any(is_rotten)
    }

    /// Whether each actor's checkpoint is on one more disk than those that are lost, and this one. While few peers
    /// live it has fewer copies than its kind wishes.
    pub(super) fn leaves_a_copy(&self, at: usize) -> bool {
        let running = self.up().into_iter().map(|peer| self.cluster.peer(peer));
        let Some(newest) = running.max_by_key(|peer| peer.status().applied) else { return false };
        let members = newest.status().members;
        // One that was lost, and is replaced by now, counts again.
        let is_gone = |peer: usize, disk: RaftId| {
            let admitted = self.running[peer] && self.cluster.peer(peer).status().raft_id == Some(disk);
            peer == at
                || self.operator.gone.contains_key(&peer)
                || self.wiped[peer] && (!admitted || self.is_spoiled(peer))
        };
        let disk = |peer: usize| members.get(&self.cluster.node(peer)).map(|m| m.raft_id);
        let gone = (0..self.running.len()).filter_map(|peer| disk(peer).filter(|disk| is_gone(peer, *disk)));
        let gone: BTreeSet<RaftId> = gone.chain(self.operator.lost_disks()).collect();
        let is_left = |actor: &ActorStatus| {
            actor.lost || actor.checkpoint.is_none() || actor.holders.iter().any(|disk| !gone.contains(disk))
        };
        newest.actors().iter().all(is_left)
    }

    /// Starts a process in a dead one's place.
    pub(super) async fn bring_back(&mut self, at: usize, back: Back) {
        if self.running[at] || self.operator.keeps_away(at) || self.held.dead.contains(&at) {
            return;
        }
        let back = self.as_allowed(at, back);
        self.trace.say(format_args!("peer-{} comes back: {back:?}", at + 1));
        if back == Back::Backup {
            // It is a copy of what it was then; and no machine uses two.
            if let Some(backup) = self.backups.remove(&at) {
                self.cluster.set_dir(at, backup.dir);
            }
        }
        let mut started = self.start(at, back).await;
        if let Err(e) = &started
            && self.flipped[at]
        {
            self.trace.say(format_args!("peer-{} is replaced: {e}", at + 1));
            started = self.start(at, Back::Empty).await;
        }
        match started {
            Ok(()) => {
                self.newest = at;
                self.operator.returned = Instant::now();
                self.announce(at);
            }
            Err(e) => self.trace.say(format_args!("peer-{} did not start: {e}", at + 1)),
        }
    }

    async fn start(&mut self, at: usize, back: Back) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        if matches!(back, Back::Empty | Back::EmptySamePort | Back::Backup) {
            self.flipped[at] = false;
            self.known[at].fill(None);
        }
        self.stable_starts.expect(&self.plan, at);
        match back {
            Back::Disk => self.cluster.restart_at_same_address_unjoined(at).await,
            Back::DiskMoved | Back::Backup => self.cluster.restart_unjoined(at).await,
            Back::Empty => self.cluster.replace_unjoined(at).await,
            Back::EmptySamePort => self.cluster.replace_at_same_address_unjoined(at).await,
        }
    }

    /// Not every machine may come back as planned: too many lost disks are more than a cluster promises to
    /// survive; and who moves while nobody is there to hear of it is never found again.
    fn as_allowed(&mut self, at: usize, back: Back) -> Back {
        // A copy of a disk of which not everybody knows that somebody else has run on it since may be taken for the
        // disk: operators are warned.
        if back == Back::Backup && !self.is_backup_outdated(at) {
            return Back::Disk;
        }
        let keeps = matches!(back, Back::Disk | Back::DiskMoved);
        if !keeps && !self.may_be_replaced(at) {
            return Back::Disk;
        }
        self.wiped[at] |= !keeps;
        // Who waits to be let in knows its contacts only, and hears of nobody's move.
        let hears =
            |at: &usize| self.running[*at] && self.cluster.peer(*at).status().phase == PhaseStatus::Member;
        let others = self.machines().iter().filter(|at| hears(at)).count();
        if back == Back::DiskMoved && others + 1 < self.machines().len() { Back::Disk } else { back }
    }

    /// Whether there is a backup of a peer's disk, and all others know of a newer process than it does.
    pub(super) fn is_backup_outdated(&self, at: usize) -> bool {
        let others = || self.machines().into_iter().filter(|other| *other != at);
        let Some(backup) = self.backups.get(&at) else { return false };
        let running = || self.running[at].then(|| self.cluster.peer(at).status().incarnation).flatten();
        let since = backup.since.or_else(running);
        since.is_some() && others().all(|other| self.knows(other)[at] >= since)
    }

    /// Which process of each peer a peer knows of, or its disk does.
    pub(super) fn knows(&self, at: usize) -> Vec<Option<Incarnation>> {
        if !self.running[at] {
            return self.known[at].clone();
        }
        let members = self.cluster.peer(at).status().members;
        // One that has just started has applied nothing yet.
        let process = |other| members.get(&self.cluster.node(other)).map(|m| m.incarnation);
        (0..self.running.len()).map(|other| process(other).or(self.known[at][other])).collect()
    }

    /// The disk (as a Raft id) of each machine, as the running peer says that has applied most; none, if it is lost.
    pub(super) fn disks(&self) -> Vec<Option<u64>> {
        (0..self.running.len()).map(|at| self.disk(at).filter(|_| !self.wiped[at])).collect()
    }

    /// The disk that a peer has by the newest directory.
    pub(super) fn disk(&self, at: usize) -> Option<u64> {
        let newest = self.cluster.peers().map(standin::Peer::status).max_by_key(|status| status.applied)?;
        let disk = newest.members.get(&self.cluster.node(at)).map(|member| member.raft_id.0);
        // Peers that have just started have not applied all that they knew.
        disk.max(self.operator.disks.get(&at).copied())
    }

    /// Whether the newest directory says that a peer's disk holds the newest checkpoint of an actor.
    pub(super) fn holds(&self, at: usize, key: &str) -> bool {
        let Some(newest) = self.cluster.peers().max_by_key(|peer| peer.status().applied) else {
            return false;
        };
        let disk = newest.status().members.get(&self.cluster.node(at)).map(|member| member.raft_id);
        let line = newest.actors().into_iter().find(|actor| actor.id.key() == key);
        line.zip(disk).is_some_and(|(line, disk)| line.holders.contains(&disk))
    }

    /// Whether a peer says that only an operator can help.
    pub(super) fn is_broken(&self, at: usize) -> bool {
        !matches!(self.cluster.peer(at).status().phase, PhaseStatus::Joining | PhaseStatus::Member)
    }

    /// Replaces a machine that broke down over its disk.
    pub(super) async fn replace_if_broken(&mut self, at: usize) {
        if self.running[at] && self.flipped[at] && self.is_broken(at) {
            self.kill(at);
            self.bring_back(at, Back::Empty).await;
        }
    }
}
