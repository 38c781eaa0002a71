//! What an operator or an autoscaler does on an ordinary day, amid the faults.

use standin::id::RaftId;
use standin::testing::{Process, SimClock};
use standin::{PhaseStatus, WaitError};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::stage::{Act, Backup, RETRY, Stage};
use super::{Violation, promises};
use crate::plan::{Back, Errand, Farewell};
use crate::trace::now_ms;
use crate::work::{keep_busy, make_register, move_to};

/// How long a machine may take to leave.
pub(super) const DEPARTURE: Duration = Duration::from_secs(30);
/// How long the others may go on counting on a machine that is lost for good.
pub(super) const MISSED: Duration = Duration::from_secs(420);
/// More machines are not added, nor more names used up.
const MOST_MACHINES: usize = 24;
const MOST_NAMES: usize = 120;
/// Between two looks at what is waited for, in milliseconds.
const GLANCE_MS: u64 = 100;
/// How long after its replacement a dead name is forgotten, in milliseconds.
const FORGET_MS: u64 = 3000;
/// Ports from here on are given to machines that change their addresses.
const FIRST_PORT: u16 = 50_000;
/// How long an actor is at a long message, in milliseconds.
const LONG_MS: u64 = 600_000;

/// A machine that does not come back.
pub(super) struct Gone {
    disk: Option<u64>,
    /// When it was lost or left, unless it was drained.
    lost: Option<Instant>,
}

impl Gone {
    /// Whether the others may still count on it.
    pub(super) fn counts(&self) -> bool {
        self.lost.is_some_and(|since| since.elapsed() < MISSED)
    }
}

/// What became of somebody who wanted to leave.
pub(super) struct Departure {
    at: usize,
    /// As the how-manieth process of that peer.
    life: u64,
    disk: Option<u64>,
    way: Farewell,
    /// When it began, if the cluster was well then.
    calm: Option<Instant>,
    /// Nothing, if the process ended meanwhile.
    ended: Option<Result<(), WaitError>>,
}

/// What the operator knows.
pub(super) struct Operator {
    pub(super) gone: BTreeMap<usize, Gone>,
    leaving: BTreeSet<usize>,
    told: mpsc::Sender<Departure>,
    /// Who ran each actor when that was last looked at.
    pub(super) hosts: BTreeMap<String, usize>,
    /// The newest disk that each machine is known to have had.
    pub(super) disks: BTreeMap<usize, u64>,
    /// All machines are being stopped.
    is_dark: bool,
    /// They came back at other addresses, and have not all found each other yet.
    pub(super) is_moving: bool,
    suspended: Vec<Arc<SimClock>>,
    /// When somebody was last taken out of the cluster unasked.
    unrest: Instant,
    /// When a process was last started in another one's place.
    pub(super) returned: Instant,
    /// Actors whose creation nobody waited for.
    pub(super) begun: Vec<String>,
    /// Who was told to end in good order, and from when until its next start, in milliseconds. Its actors take no more
    /// messages then, while it may hold its lease for long.
    endings: Vec<(usize, Range<u64>)>,
}

/// Something that takes him more than one moment.
#[derive(Clone)]
pub(super) enum Task {
    Add(u32),
    /// So many machines are still to join and leave; one may be about to.
    Churn(Option<usize>, u32),
    /// These are to be restarted, when the one before has joined.
    Roll {
        all: Vec<usize>,
        before: Option<usize>,
        way: Farewell,
        away_ms: u64,
    },
    /// A name is taken out of the table.
    Forget(usize),
    Halt(usize),
    /// All are started at other addresses.
    Arrive(u32),
    /// It is looked whether they have found each other.
    Settle,
    /// A machine gets its volume back.
    Mount(usize),
    Resume(usize, Process, Arc<SimClock>),
}

impl Operator {
    pub(super) fn new() -> (Self, mpsc::Receiver<Departure>) {
        // Each leaves at most once at a time.
        let (told, departures) = mpsc::channel(MOST_NAMES);
        let operator = Self {
            gone: BTreeMap::new(),
            leaving: BTreeSet::new(),
            told,
            hosts: BTreeMap::new(),
            disks: BTreeMap::new(),
            is_dark: false,
            is_moving: false,
            suspended: vec![],
            unrest: Instant::now(),
            returned: Instant::now(),
            begun: vec![],
            endings: vec![],
        };
        (operator, departures)
    }

    /// The disks of machines that went for good, whether the others still know their names or not.
    pub(super) fn lost_disks(&self) -> impl Iterator<Item = RaftId> {
        self.gone.values().filter_map(|gone| gone.disk.map(RaftId))
    }

    /// The others have had their time to do without the machines that were lost.
    pub(super) fn write_off_the_lost(&mut self) {
        self.gone.values_mut().for_each(|gone| gone.lost = None);
    }

    pub(super) fn note_ending(&mut self, at: usize) {
        self.endings.push((at, now_ms()..u64::MAX));
    }

    pub(super) fn note_start(&mut self, at: usize) {
        for (_, time) in self.endings.iter_mut().filter(|(who, _)| *who == at) {
            time.end = time.end.min(now_ms());
        }
    }

    /// The part of an actor's time on a machine before that one was told to end.
    pub(super) fn before_ending(&self, at: usize, ran: Range<u64>) -> Range<u64> {
        let endings = self.endings.iter().filter(|(who, time)| *who == at && time.end > ran.start);
        ran.start..endings.fold(ran.end, |end, (_, time)| end.min(time.start))
    }

    /// Whether a machine is not to be started.
    pub(super) fn keeps_away(&self, at: usize) -> bool {
        self.is_dark || self.gone.contains_key(&at)
    }
}

impl Stage {
    /// The machines that there are, running or not, by number. Those that went for good are none.
    pub(super) fn machines(&self) -> Vec<usize> {
        (0..self.running.len()).filter(|at| !self.operator.gone.contains_key(at)).collect()
    }

    /// Those that run.
    pub(super) fn up(&self) -> Vec<usize> {
        (0..self.running.len()).filter(|at| self.running[*at]).collect()
    }

    /// How many there are, with those on which the others may still count.
    pub(super) fn members(&self) -> usize {
        self.machines().len() + self.operator.gone.values().filter(|gone| gone.counts()).count()
    }

    /// Somebody who runs, and is well if there is such a one.
    pub(super) fn anybody(&self) -> &standin::Peer {
        let up = self.up();
        let well = up.iter().find(|at| !self.is_broken(**at)).or(up.first());
        self.cluster.peer(well.copied().unwrap_or(0))
    }

    /// The sets of disks that must each have a majority, less those that nobody may need any more.
    pub(super) fn electorates(&self) -> Vec<BTreeSet<u64>> {
        let gone = self.operator.gone.values().filter(|gone| !gone.counts());
        let gone: BTreeSet<u64> = gone.filter_map(|gone| gone.disk).collect();
        // Who was told to leave may have lost its vote before anybody looks again, or not.
        let leaving: BTreeSet<u64> = self.operator.leaving.iter().filter_map(|at| self.disk(*at)).collect();
        let sets = self.cluster.electorates().into_iter().map(|set| &set - &gone);
        let both = sets.flat_map(|set| [&set - &leaving, set]);
        both.filter(|set| !set.is_empty()).collect()
    }

    /// Notes that a process is about to end; and who runs which actor, because that waits for its host or its home.
    pub(super) fn note_end(&mut self) {
        self.operator.unrest = Instant::now();
        self.note_hosts();
    }

    fn note_hosts(&mut self) {
        if self.plan.operator.is_none() {
            return;
        }
        let Some(newest) = self.cluster.peers().max_by_key(|peer| peer.status().applied) else { return };
        let members = newest.status().members;
        for (node, member) in &members {
            let disk = self.operator.disks.entry(self.cluster.index(node)).or_default();
            *disk = member.raft_id.0.max(*disk);
        }
        for actor in newest.actors() {
            let host = members.iter().find(|(_, member)| Some(member.incarnation) == actor.host);
            if let Some((node, _)) = host {
                self.operator.hosts.insert(actor.id.to_string(), self.cluster.index(node));
            }
        }
    }

    /// The faults have stopped: he stops what he is at, too.
    pub(super) fn rest(&mut self) {
        self.operator.is_dark = false;
        // Whoever has not left by now is started again.
        for at in std::mem::take(&mut self.operator.leaving) {
            self.sick[at] = self.running[at];
        }
        self.operator.suspended.drain(..).for_each(|clock| clock.drift(0));
    }

    pub(super) async fn operate(&mut self, task: Task) {
        match task {
            Task::Add(many) => self.grow(many).await,
            Task::Churn(newest, many) => self.churn(newest, many).await,
            Task::Roll { all, before, way, away_ms } => self.roll(all, before, way, away_ms).await,
            Task::Halt(at) => {
                if self.running[at] {
                    self.stop(at, 1).await;
                }
            }
            Task::Forget(at) => self.forget_name(at),
            Task::Arrive(contacts) => self.arrive(contacts).await,
            Task::Settle => {
                let all_run = self.machines().iter().all(|at| self.running[*at]);
                self.operator.is_moving = !(all_run && self.cluster.is_well());
                if self.operator.is_moving {
                    self.later(GLANCE_MS, Act::Operate(Task::Settle));
                }
            }
            Task::Mount(at) => self.mount(at).await,
            Task::Resume(at, process, clock) => {
                self.trace.say(format_args!("peer-{} is resumed", at + 1));
                clock.drift(0);
                process.thaw();
            }
        }
    }

    fn has_joined(&self, at: usize) -> bool {
        let status = self.running[at].then(|| self.cluster.peer(at).status());
        status.is_some_and(|status| status.phase == PhaseStatus::Member && status.holds_lease)
    }

    /// How many machines work that have not been told to leave. Each that is about to be replaced takes two others
    /// along, and each spoiled disk one, or it could not be spared.
    fn who_stay(&self) -> usize {
        let machines = self.machines();
        let stays =
            |at: &usize| !self.operator.leaving.contains(at) && !self.is_spoiled(*at) && self.has_joined(*at);
        let spoiled = machines.iter().filter(|at| self.is_spoiled(**at)).count();
        machines.into_iter().filter(stays).count().saturating_sub(2 * self.about_to_be_replaced() + spoiled)
    }

    /// Processes that have a name which another one waits for. They are ended before all is healed, and their disks are
    /// gone then.
    pub(super) fn about_to_be_replaced(&self) -> usize {
        self.machines().into_iter().filter(|at| self.is_about_to_be_replaced(*at)).count()
    }

    /// While others leave, such a process or a spoiled disk may be one of two that vote, and cannot be spared then. And
    /// the cluster ends if the only one that was to stay leaves, too.
    fn one_may_leave(&self) -> bool {
        let are_sound =
            self.about_to_be_replaced() == 0 && !self.machines().iter().any(|at| self.is_spoiled(*at));
        (are_sound && self.operator.leaving.is_empty()) || self.who_stay() > 1
    }

    pub(super) fn is_about_to_be_replaced(&self, at: usize) -> bool {
        let mut ghosts = self.cluster.ghosts().filter(|(ghost, _)| *ghost.node_id() == self.cluster.node(at));
        ghosts.any(|(ghost, _)| !self.cluster.is_superseded(ghost))
    }

    /// Lets some machines leave for good, all at once. One stays at least that works.
    pub(super) fn depart(&mut self, first: usize, many: u32, way: Farewell) {
        let leaving = &self.operator.leaving;
        let mut some: Vec<usize> =
            self.up().into_iter().filter(|at| !leaving.contains(at) && self.has_joined(*at)).collect();
        let place = some.iter().position(|at| *at == first);
        some.rotate_left(place.unwrap_or(0));
        self.spare_the_best_known(&mut some, self.operator.unrest.max(self.operator.returned));
        some.truncate((many as usize).min(self.who_stay().saturating_sub(1)));
        let is_calm = self.plan.is_ordinary()
            && self.machines().iter().all(|at| self.running[*at])
            && self.cluster.is_well();
        for at in some {
            self.trace.say(format_args!("peer-{} is to leave for good: {way:?}", at + 1));
            self.leave_for_good(at, way, is_calm.then(Instant::now));
        }
    }

    fn leave_for_good(&mut self, at: usize, way: Farewell, calm: Option<Instant>) {
        self.note_hosts();
        self.operator.leaving.insert(at);
        self.note_orderly_end(at);
        self.desk.set(at, None);
        let (peer, told, life) = (self.cluster.peer(at).clone(), self.operator.told.clone(), self.lives[at]);
        let disk = peer.status().raft_id.map(|disk| disk.0);
        let leaves = self.cluster.process(at).spawn(async move {
            if way == Farewell::LeaveBusy {
                drop(keep_busy(&peer, &format!("busy-{at}"), LONG_MS).await);
            }
            match way {
                Farewell::Drain => peer.drain(DEPARTURE).await,
                _ => peer.leave(DEPARTURE).await,
            }
        });
        tokio::spawn(async move {
            let ended = leaves.await.ok();
            drop(told.send(Departure { at, life, disk, way, calm, ended }).await);
        });
    }

    /// Takes a machine away that has left. One that could not is started again.
    ///
    /// # Errors
    /// If nothing was in its way.
    pub(super) fn departed(&mut self, departure: Departure) -> Result<(), Violation> {
        let Departure { at, life, disk, way, calm, ended } = departure;
        self.operator.leaving.remove(&at);
        if !self.running[at] || self.lives[at] != life {
            return Ok(());
        }
        self.trace.say(format_args!("peer-{} has left: {:?}", at + 1, ended.as_ref().map(Result::is_ok)));
        let Some(Err(why)) = ended else {
            let unrest = self.operator.unrest;
            self.kill(at);
            self.operator.unrest = unrest;
            self.cluster.remove(at);
            // Only a drain tells the others not to wait for its return. Otherwise its disk is that of a lost voter.
            self.wiped[at] |= way != Farewell::Drain;
            self.operator.gone.insert(at, Gone { disk, lost: (way != Farewell::Drain).then(Instant::now) });
            return Ok(());
        };
        let unrest = self.operator.unrest;
        self.kill(at);
        self.later(GLANCE_MS, Act::Return(at, Back::Disk));
        match calm {
            Some(begun) if begun > unrest => {
                let why = why.to_string();
                let what = format!("peer-{}: {}", at + 1, why.get(..200).unwrap_or(&why));
                Err(Violation::new(promises::LEAVES, what))
            }
            _ => Ok(()),
        }
    }

    /// Starts machines under names that nobody had.
    pub(super) async fn grow(&mut self, many: u32) {
        for _ in 0..many {
            if self.machines().len() < MOST_MACHINES && self.running.len() < MOST_NAMES {
                drop(self.add().await);
            }
        }
    }

    /// Starts one such machine.
    pub(super) async fn add(&mut self) -> Result<usize, String> {
        let at = self.running.len();
        if self.operator.is_dark {
            return Err("all machines are off".into());
        }
        let added = self.cluster.add_unjoined().await;
        for list in [&mut self.running, &mut self.sick, &mut self.odd, &mut self.flipped, &mut self.wiped] {
            list.push(false);
        }
        self.lives.push(0);
        self.known.iter_mut().for_each(|known| known.push(None));
        self.known.push(vec![None; at + 1]);
        self.newest = at;
        match added {
            Ok(_) => {
                self.trace.say(format_args!("peer-{} is new", at + 1));
                self.announce(at);
                Ok(at)
            }
            Err(e) => {
                self.operator.gone.insert(at, Gone { disk: None, lost: None });
                Err(e.to_string())
            }
        }
    }

    async fn churn(&mut self, newest: Option<usize>, many: u32) {
        let newest = match newest {
            None if many > 0 => self.add().await.ok(),
            None => return,
            // The others have been told to leave since: it is what they are replaced with.
            Some(_) if self.who_stay() <= 1 => return,
            Some(at) if self.has_joined(at) => {
                self.leave_for_good(at, Farewell::Leave, None);
                None
            }
            Some(at) => Some(at).filter(|at| !self.operator.gone.contains_key(at)),
        };
        let left = many - u32::from(newest.is_none());
        if self.running.len() < MOST_NAMES {
            self.later(GLANCE_MS, Act::Operate(Task::Churn(newest, left)));
        }
    }

    /// A machine is lost for good, and later replaced under a new name.
    pub(super) fn lose(&mut self, at: usize, away_ms: u64, forgets: bool) {
        if self.may_lose_a_disk(at) {
            self.give_up(at);
            self.later(away_ms, Act::Operate(Task::Add(1)));
            if forgets {
                self.later(away_ms + FORGET_MS, Act::Operate(Task::Forget(at)));
            }
        }
    }

    /// Asks somebody to take a dead name out of the table. What comes of it shows.
    fn forget_name(&self, gone: usize) {
        let Some(at) = self.up().into_iter().find(|at| self.has_joined(*at)) else { return };
        let (peer, process) = (self.cluster.peer(at).clone(), self.cluster.process(at));
        let (node, trace) = (self.cluster.node(gone), self.trace.clone());
        drop(process.spawn(async move {
            let forgotten = peer.forget(&node).await;
            trace.say(format_args!("{node} is forgotten: {forgotten:?}"));
        }));
    }

    /// A machine is lost for good.
    pub(super) fn give_up(&mut self, at: usize) {
        self.trace.say(format_args!("peer-{} is lost for good", at + 1));
        let disk = self.cluster.peer(at).status().raft_id.map(|disk| disk.0);
        self.kill(at);
        self.cluster.remove(at);
        self.wiped[at] = true;
        self.operator.gone.insert(at, Gone { disk, lost: Some(Instant::now()) });
    }

    /// Restarts the next machine, if the one before has joined.
    async fn roll(&mut self, mut all: Vec<usize>, before: Option<usize>, way: Farewell, away_ms: u64) {
        let awaited = before.filter(|at| !self.operator.gone.contains_key(at) && !self.has_joined(*at));
        if awaited.is_some() {
            let task = Task::Roll { all, before, way, away_ms };
            return self.later(GLANCE_MS, Act::Operate(task));
        }
        let Some(at) = all.pop() else { return };
        let is_there = self.running[at] && !self.operator.leaving.contains(&at);
        if is_there {
            self.restart(at, way, away_ms).await;
        }
        let task = Task::Roll { all, before: is_there.then_some(at), way, away_ms };
        self.later(away_ms + GLANCE_MS, Act::Operate(task));
    }

    async fn restart(&mut self, at: usize, way: Farewell, away_ms: u64) {
        let way = if self.one_may_leave() || way == Farewell::Kill { way } else { Farewell::Stop };
        self.trace.say(format_args!("peer-{} is restarted: {way:?}", at + 1));
        match way {
            Farewell::Kill => {
                self.kill(at);
                self.later(away_ms, Act::Return(at, Back::Disk));
            }
            Farewell::Stop => self.stop(at, away_ms).await,
            Farewell::Leave | Farewell::LeaveBusy | Farewell::Drain => {
                // Its vote is gone for a while: as with a lost disk, fewer others may be lost.
                self.wiped[at] = true;
                let peer = self.cluster.peer(at).clone();
                let leaves = async move {
                    let left = match way {
                        Farewell::Drain => peer.drain(DEPARTURE / 3).await,
                        _ => peer.leave(DEPARTURE / 3).await,
                    };
                    tracing::debug!(?left);
                };
                self.end_in_order(at, DEPARTURE / 3 + RETRY, away_ms, leaves).await;
            }
        }
    }

    /// Stops all machines one after the other, and has them started at other addresses.
    pub(super) fn relocate(&mut self, contacts: u32, gap_ms: u64, away_ms: u64) {
        if self.operator.is_dark {
            return;
        }
        (self.operator.is_dark, self.operator.is_moving) = (true, true);
        let mut wait_ms = 0;
        for at in self.machines() {
            self.later(wait_ms, Act::Operate(Task::Halt(at)));
            wait_ms += gap_ms;
        }
        self.later(wait_ms + away_ms, Act::Operate(Task::Arrive(contacts)));
    }

    async fn arrive(&mut self, contacts: u32) {
        self.up().into_iter().for_each(|at| self.kill(at));
        self.operator.is_dark = false;
        let (all, port) = (self.machines(), FIRST_PORT + (self.struck % 10_000) as u16);
        for at in all.iter().copied() {
            self.cluster.readdress(at, SocketAddr::new(self.cluster.host(at), port));
        }
        self.cluster.set_contacts(all.iter().copied().take(contacts as usize));
        for at in all {
            self.bring_back(at, Back::Disk).await;
        }
        self.cluster.set_contacts([]);
        self.later(GLANCE_MS, Act::Operate(Task::Settle));
    }

    /// Restarts a machine whose volume is not there: on an empty directory.
    pub(super) async fn unmount(&mut self, at: usize, for_ms: u64) {
        if !self.may_lose_a_disk(at) || self.operator.is_dark {
            return;
        }
        let dir = self.cluster.dir(at).to_owned();
        self.kill(at);
        self.bring_back(at, Back::EmptySamePort).await;
        if self.cluster.dir(at) != dir {
            self.backups.insert(at, Backup { dir, since: None });
            self.later(for_ms, Act::Operate(Task::Mount(at)));
        }
    }

    /// Restarts it with the volume, once everybody knows of the process that ran without.
    async fn mount(&mut self, at: usize) {
        if self.operator.keeps_away(at) || !self.backups.contains_key(&at) {
            return;
        }
        if !self.running[at] || !self.is_backup_outdated(at) {
            return self.later(GLANCE_MS, Act::Operate(Task::Mount(at)));
        }
        self.kill(at);
        self.bring_back(at, Back::Backup).await;
    }

    /// Freezes a machine, and its clock with it: what its lease means to it is no promise then.
    pub(super) fn suspend(&mut self, at: usize, for_ms: u64) {
        self.trace.say(format_args!("peer-{} is suspended", at + 1));
        self.cluster.expect_wild_clocks();
        let (process, clock) = (self.cluster.process(at), self.cluster.clock(at));
        self.notes.froze(at);
        // He knows better than to do anything else meanwhile.
        self.operator.unrest = Instant::now() + Duration::from_millis(for_ms);
        process.freeze();
        clock.drift(-1_000_000);
        self.operator.suspended.push(clock.clone());
        self.later(for_ms, Act::Operate(Task::Resume(at, process, clock)));
    }

    /// Somebody at a peer begins something, and drops it half way.
    pub(super) fn abandon(&mut self, at: usize, what: Errand, after_ms: u64) {
        let (peer, process) = (self.cluster.peer(at).clone(), self.cluster.process(at));
        let after = Duration::from_millis(after_ms);
        match what {
            Errand::Leave | Errand::Drain if !self.one_may_leave() => {}
            Errand::Leave | Errand::Drain => {
                self.operator.unrest = Instant::now() + after;
                self.note_orderly_end(at);
                // Whoever did that restarts the process; until then it may have no vote.
                (self.wiped[at], self.sick[at]) = (true, true);
                self.desk.set(at, None);
                self.later(after_ms + GLANCE_MS, Act::Restart(at));
                drop(process.spawn(async move {
                    let left = match what {
                        Errand::Drain => timeout(after, peer.drain(DEPARTURE)).await,
                        _ => timeout(after, peer.leave(DEPARTURE)).await,
                    };
                    tracing::debug!(?left);
                }));
            }
            Errand::Create => {
                let key = format!("begun-{}", self.struck);
                self.operator.begun.push(key.clone());
                drop(process.spawn(async move { drop(timeout(after, make_register(&peer, &key)).await) }));
            }
            Errand::Move => {
                let actor = self.random.below(self.plan.actors.into()) as u32;
                let node = self.cluster.node(at);
                drop(process.spawn(async move { drop(timeout(after, move_to(&peer, actor, &node)).await) }));
            }
        }
    }
}
