//! The run itself: start, faults in time, healing, and the last questions.

use standin::id::{ActorId, Incarnation};
use standin::testing::{Cluster, Prng, Process, World};
use standin::{PhaseStatus, Placement, Standing, Timing, WaitError};
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::jobs::JobProcesses;
use super::moments::Ambush;
use super::notes::Notes;
use super::operator::{Departure, Operator, Task};
use super::relapse::Relapse;
use super::sustained::Held;
use super::upgrade::Upgrade;
use super::{Violation, combined, outsiders, promises};
use crate::plan::{Back, Fault, Plan};
use crate::report::Happening;
use crate::trace::Trace;
use crate::work::alarms;
use crate::work::ranks::{self, Job};
use crate::work::visits;
use crate::work::{Caller, Cast, Desk, History, Member, Ticks, Work, judge, probe, register, start_clients};

/// From so many bytes on a checkpoint is cut, where the plan says so. Most of a run's are longer.
const SMALL_CHECKPOINT: usize = 48;

/// What is to be done at some moment: the beginning of a fault, or the end of one.
#[derive(Clone)]
pub(super) enum Act {
    Begin(Fault),
    Return(usize, Back),
    Thaw(usize),
    Hear(Vec<(usize, usize)>),
    /// An old machine, whose place was taken, is heard again.
    HearHost(std::net::IpAddr),
    CutOff(usize),
    /// A machine, in its place or not, is heard no more.
    CutHost(std::net::IpAddr),
    Fair,
    FairLink(usize, usize),
    /// A disk that fails is noticed, and its machine restarted.
    Restart(usize),
    /// A disk syncs nothing for so many milliseconds.
    Stall(usize, u64),
    /// A disk syncs again.
    Flow(usize),
    /// A machine that broke down over its disk is replaced.
    Look(usize),
    Watch(Ambush),
    Relapse(Relapse),
    /// A process of another release is restarted, if it is still that life of that peer.
    SameVersion(usize, u64),
    /// A leader and one peer say nothing more to the others.
    Silence(usize, usize, u64),
    /// A sustained fault is about to end.
    Release,
    /// Clients find peers again.
    Open,
    /// A handler of a part of a graph panics.
    Trip,
    /// The operator goes on with something.
    Operate(Task),
}

/// A copy of a disk, and the first process that was let in after having been started since. One that was let in later
/// but started before had asked already: the copy knows of that.
pub(super) struct Backup {
    pub(super) dir: std::path::PathBuf,
    pub(super) since: Option<Incarnation>,
}

/// Who ended at a chosen moment, as the how-manieth process of that peer, and for how many milliseconds.
pub(super) type Trapped = (usize, u64, u64);

/// Between two attempts at what failed at once.
pub(super) const RETRY: Duration = Duration::from_millis(50);

/// Where clients find processes whose place another has: behind all places.
const FIRST_GHOST: usize = 1000;

/// Between two panics of a graph's parts.
const TRIP_MS: u64 = 7000;

/// A cluster, and what is wrong with it at the moment.
pub(super) struct Stage {
    pub(super) plan: Plan,
    pub(super) world: World,
    pub(super) cluster: Cluster,
    pub(super) trace: Trace,
    pub(super) notes: Notes,
    pub(super) random: Prng,
    pub(super) desk: Desk<(Caller, Process)>,
    agenda: BinaryHeap<Reverse<(Instant, u64)>>,
    acts: BTreeMap<u64, Act>,
    number: u64,
    pub(super) running: Vec<bool>,
    /// Disks that fail, noticed or not.
    pub(super) sick: Vec<bool>,
    /// Who speaks another version of the protocol.
    pub(super) odd: Vec<bool>,
    /// Disks on which bits have flipped.
    pub(super) flipped: Vec<bool>,
    /// How many processes each peer has been.
    pub(super) lives: Vec<u64>,
    pub(super) traps: mpsc::Sender<Trapped>,
    trapped: mpsc::Receiver<Trapped>,
    /// Registers of which a copy was spoiled.
    pub(super) rotten: BTreeSet<ActorId>,
    /// Disks that were lost since all was well.
    pub(super) wiped: Vec<bool>,
    /// Copies of disks, and the process that ran on each then.
    pub(super) backups: BTreeMap<usize, Backup>,
    /// Which process of each peer each peer knew of when it was last heard of, on the disk that it has now.
    pub(super) known: Vec<Vec<Option<Incarnation>>>,
    pub(super) newest: usize,
    pub(super) struck: u64,
    pub(super) noisy: bool,
    pub(super) operator: Operator,
    pub(super) upgrade: Upgrade,
    pub(super) stable_starts: super::durability::StableStarts,
    departures: mpsc::Receiver<Departure>,
    pub(super) jobs: JobProcesses,
    pub(super) held: Held,
    /// The links that were cut since this was last emptied.
    pub(super) newly_cut: RefCell<BTreeSet<(usize, usize)>>,
}

/// Plays a plan to its end.
pub(super) async fn play(
    plan: &Plan,
    trace: &Trace,
) -> (Option<Violation>, History, u64, standin::testing::Traffic) {
    let world = World::new(plan.seed).with_sync(Duration::from_micros(plan.sync_us));
    let timing = if plan.wide { Timing::wan() } else { Timing::lan() };
    let peers = plan.peers;
    let (every, kept) = (plan.snapshot_every, plan.snapshot_every / 4);
    let (is_chunked, has_visitors, has_alarms) = (plan.chunked, plan.visitors > 0, plan.alarms);
    let has_outsiders = plan.outsiders > 0 || plan.jobs.is_some_and(|jobs| jobs.is_cancelled);
    let (has_job, is_combined) = (plan.jobs.is_some(), plan.combined.is_some());
    let (upgrade, max_voters) = (Upgrade::default(), plan.most_voters());
    let stable_starts = super::durability::StableStarts::of(plan);
    let (with_program, with_durability) = (upgrade.setup(plan), stable_starts.setup(plan));
    let setup = move |peer: standin::Builder| {
        let peer = with_program(peer).max_voters(max_voters).timing(timing.clone()).snapshots(every, kept);
        let peer = if has_outsiders { outsiders::accepted_by(peer) } else { peer };
        let peer = with_durability(register(if is_chunked { peer.cut_from(SMALL_CHECKPOINT) } else { peer }));
        let peer = if has_visitors { visits::with_books(peer) } else { peer };
        let peer = if is_combined { combined::setup(peer) } else { peer };
        let peer = if has_job { standin::job::kinds(peer) } else { peer };
        if has_alarms { alarms::with_clocks(peer) } else { peer }
    };
    let cluster = match Cluster::simulated_unsettled(world.clone(), peers, setup).await {
        Ok(cluster) => cluster,
        Err(e) => {
            let violation = Violation::new("a_cluster_starts", e);
            return (Some(violation), History::default(), 0, world.network().traffic());
        }
    };
    if plan.wild_clocks {
        cluster.expect_wild_clocks();
    }
    // One place for each peer is enough: each ends once.
    let (traps, trapped) = mpsc::channel(peers);
    let (operator, departures) = Operator::new();
    let mut stage = Stage {
        plan: plan.clone(),
        world,
        cluster,
        trace: trace.clone(),
        notes: Notes::new(trace.clone()),
        random: Prng::new(plan.seed.rotate_left(32)),
        desk: Desk::default(),
        agenda: BinaryHeap::new(),
        acts: BTreeMap::new(),
        number: 0,
        running: vec![true; peers],
        sick: vec![false; peers],
        odd: vec![false; peers],
        flipped: vec![false; peers],
        lives: vec![0; peers],
        traps,
        trapped,
        rotten: BTreeSet::new(),
        wiped: vec![false; peers],
        backups: BTreeMap::new(),
        known: vec![vec![None; peers]; peers],
        newest: 0,
        struck: 0,
        noisy: false,
        operator,
        upgrade,
        stable_starts,
        departures,
        jobs: JobProcesses::default(),
        held: Held::default(),
        newly_cut: RefCell::default(),
    };
    let mut history = History::default();
    let violation = stage.scenes(&mut history).await.err();
    let traffic = stage.world.network().traffic();
    (violation, history, stage.struck, traffic)
}

/// An actor's number, how far its home is from the first peer, as what that is noted; and by what is drawn who stands
/// in.
pub(super) fn origin(member: Member) -> (u32, Option<(u32, &'static str)>, u32) {
    match member {
        Member::Register(n) => (n, Some((0, "register")), 0),
        Member::Ledger(n) => (n, Some((1, "ledger")), 1),
        Member::Purse(n) => (n, Some((2, "purse")), 2),
        Member::Account(n) => (n, None, 3),
        Member::Part(_, n) => (n, Some((3, "part")), 4),
        Member::Book(n) => (n, Some((4, "book")), 5),
        Member::Clock(n) => (n, Some((5, "clock")), 6),
    }
}

impl Stage {
    async fn scenes(&mut self, history: &mut History) -> Result<(), Violation> {
        for at in 0..self.plan.peers {
            self.announce(at);
        }
        self.create_actors().await?;
        self.cluster.everything_lives_again().await?;
        self.trace.say(format_args!("{} peers are well", self.plan.peers));
        self.let_outsiders_in().await?;
        let scripts = self.start_combined().await?;
        self.notes.phase(promises::FAULTS);
        let clients = start_clients(&self.work(), &self.desk, &Ticks::default());
        let visitors = visits::start(self.plan.seed, self.plan.visitors, &self.desk);
        let sleepers = alarms::start(self.plan.seed, self.plan.alarms.into(), self.plan.seconds, &self.desk);
        let faults = self.faults().await;
        self.release();
        self.pause_aborts();
        let progress = match faults {
            Ok(()) => self.heal_a_majority().await,
            broken => broken,
        };
        self.heal_everybody().await;
        let ghosts = self.ghosts_know().await;
        // They may wait for peers that were frozen until now.
        *history = clients.finish().await;
        let visits = visitors.finish().await;
        let alarms = sleepers.finish().await;
        scripts.finish().await;
        progress?;
        ghosts?;
        if self.plan.operator.is_some() {
            self.all_goes_on("after the faults").await?;
        }
        self.outsiders_are_answered().await?;
        self.supersede_rotten().await?;
        self.check_invariants().await?;
        self.judge_combined(history).await?;
        self.last_questions(history).await?;
        self.judge_visits(&visits).await?;
        self.judge_alarms(&alarms).await?;
        match self.plan.operator {
            _ if self.plan.jobs.is_some() => self.end_job(history).await,
            Some(ending) => {
                self.end_days(ending, history).await?;
                self.sessions_end().await?;
                self.drill().await
            }
            // The last scene would take as long to simulate as the whole workload.
            None if self.plan.combined.is_some() => Ok(()),
            None => {
                self.sessions_end().await?;
                self.cluster.everything_lives_again().await?;
                self.some_die().await
            }
        }
    }

    pub(super) async fn check_invariants(&self) -> Result<(), Violation> {
        match self.cluster.check_invariants().await {
            Err(v) if self.noisy && v.invariant == "bad_input_reaches_no_handler" => Ok(()),
            other => Ok(other?),
        }
    }

    fn work(&self) -> Work {
        let Plan { seed, clients, pause_ms, actors, panics, .. } = self.plan;
        Work { seed, clients, pause_ms, actors: 0..actors, panics }
    }

    async fn create_actors(&mut self) -> Result<(), Violation> {
        let cast = self.cast();
        let peer = self.cluster.peer(0).clone();
        for member in cast.members() {
            let (actor, at_home, draw) = origin(member);
            let home = at_home.map_or(Placement::Spread, |(shift, kind)| {
                let at = (actor + shift) as usize % self.plan.peers;
                self.notes.placed(format!("{kind}/{}", member.key()), at);
                Placement::On(self.cluster.node(at))
            });
            let made = member.create(&peer, home.down(self.plan.down(actor, draw))).await;
            made.map_err(|e| Violation::new("create", e))?;
        }
        // Accounts live where the cluster chose.
        for actor in peer.actors().iter().filter(|actor| actor.id.kind() == Member::Account(0).kind()) {
            if let Some(at) = (0..self.plan.peers).find(|at| self.cluster.node(*at) == actor.home) {
                self.notes.placed(actor.id.to_string(), at);
            }
        }
        cast.begin(&peer, self.patience()).await.map_err(|e| Violation::new("create", e))?;
        if cast.job.is_some() && self.plan.panics > 0 {
            self.later(TRIP_MS, Act::Trip);
        }
        Ok(())
    }

    pub(super) fn cast(&self) -> Cast {
        let books = if self.plan.visitors > 0 { visits::BOOKS } else { 0 };
        let clocks = if self.plan.alarms { alarms::CLOCKS } else { 0 };
        Cast { actors: 0..self.plan.actors, job: self.job(), books, clocks }
    }

    /// The graph that is ranked all the while, if there is one.
    fn job(&self) -> Option<Job> {
        let Plan { seed, seconds, parts, .. } = self.plan;
        (parts > 0).then_some(Job { seed, first: 0, parts, steps: seconds * 2 })
    }

    /// Lets a handler of a part of the graph panic, and again after a while.
    pub(super) fn trip(&mut self) {
        let running = self.up();
        if let (Some(job), false) = (self.job(), running.is_empty()) {
            let at = *self.random.pick(&running);
            let part = self.random.below(self.plan.parts.into()) as u32;
            let (peer, process) = (self.cluster.peer(at).clone(), self.cluster.process(at));
            drop(process.spawn(async move { ranks::trip(&peer, job, part, RETRY * 20).await }));
        }
        self.later(TRIP_MS, Act::Trip);
    }

    /// Lets clients find a peer, and the trace tell what it sees.
    pub(super) fn announce(&mut self, at: usize) {
        let (peer, process) = (self.cluster.peer(at).clone(), self.cluster.process(at));
        let (trace, mut events) = (self.trace.clone(), peer.events());
        let node = peer.node_id().clone();
        let life = self.notes.started(at, &peer);
        tokio::spawn(async move {
            let ended = loop {
                match events.recv().await {
                    Ok(event) => {
                        trace.say(format_args!("  {node} {event:?}"));
                        trace.note(Happening::Told { peer: at, life, event });
                    }
                    Err(why) => break why,
                }
            };
            if ended == RecvError::Closed {
                trace.note(Happening::Ended { peer: at, life });
            }
        });
        self.running[at] = true;
        self.lives[at] += 1;
        self.operator.note_start(at);
        self.start_job(at);
        self.desk.set(at, Some((Caller::Peer(peer), process)));
    }

    /// Clients find a peer where another has its place from now on, too: one that does not know may go on.
    pub(super) fn haunt(&mut self, at: usize) {
        let ghost = (Caller::Peer(self.cluster.peer(at).clone()), self.cluster.process(at));
        self.desk.set(FIRST_GHOST + at, Some(ghost));
    }

    pub(super) fn conceal(&mut self, at: usize) {
        if self.running[at] {
            self.note_end();
            self.note_job_loss(0);
            self.known[at] = self.knows(at);
            let own = self.cluster.peer(at).status().incarnation;
            if let Some(backup) = self.backups.get_mut(&at) {
                backup.since = backup.since.or(own);
            }
        }
        self.running[at] = false;
        self.sick[at] = false;
        self.odd[at] = false;
        self.desk.set(at, None);
    }

    /// Ends a peer's process.
    pub(super) fn kill(&mut self, at: usize) {
        self.conceal(at);
        self.notes.ended(at);
        self.cluster.kill(at);
    }

    pub(super) fn later(&mut self, wait_ms: u64, act: Act) {
        self.number += 1;
        self.agenda.push(Reverse((Instant::now() + Duration::from_millis(wait_ms), self.number)));
        self.acts.insert(self.number, act);
        self.notes.planned(self.number);
    }

    async fn faults(&mut self) -> Result<(), Violation> {
        for step in self.plan.steps.clone() {
            self.later(step.at_ms, Act::Begin(step.fault));
        }
        let planned_end = Instant::now() + Duration::from_secs(self.plan.seconds);
        loop {
            let end = self.held.until.map_or(planned_end, |until| until.max(planned_end));
            if Instant::now() >= planned_end {
                // Only a sustained fault is left. Minutes of further calls would make the histories too long to check.
                self.desk.close(true);
            }
            let phase_end = if Instant::now() < planned_end { planned_end } else { end };
            let due = self.agenda.peek().map_or(phase_end, |Reverse((due, _))| phase_end.min(*due));
            tokio::select! {
                biased;
                Some(who) = self.trapped.recv() => self.trapped(who),
                Some(who) = self.departures.recv() => self.departed(who)?,
                () = tokio::time::sleep_until(due) => {
                    if due >= end {
                        return self.cluster.nothing_was_violated().map_err(Violation::from);
                    }
                    if due >= phase_end {
                        continue;
                    }
                    let number = self.agenda.pop().map(|Reverse((_, number))| number).unwrap_or_default();
                    if let Some(act) = self.acts.remove(&number) {
                        self.notes.begins(number);
                        self.act(act).await;
                        self.notes.done(number);
                    }
                }
            }
            self.cluster.nothing_was_violated()?;
        }
    }

    /// How long a well majority may need to get going.
    pub(super) fn patience(&self) -> Duration {
        Duration::from_secs(if self.plan.wide { 150 } else { 40 })
    }

    /// Mends the links, and the machines of a majority drawn by chance; these must get going without the others.
    async fn heal_a_majority(&mut self) -> Result<(), Violation> {
        self.agenda.clear();
        self.desk.close(false);
        // Before those are started again that were about to leave: their votes may be gone by then.
        let electorates = self.electorates();
        self.rest();
        self.cluster.end_rightful_ghosts();
        let mut order = self.machines();
        let peers = order.len();
        for at in (1..peers).rev() {
            order.swap(at, self.random.below(at as u64 + 1) as usize);
        }
        // Of the disks that vote there must be a majority too; some may be lost, others be too new to vote.
        let disks = self.disks();
        let enough = |some: &[usize]| {
            let intact: Vec<u64> = some.iter().filter_map(|at| disks[*at]).collect();
            let most = |set: &BTreeSet<u64>| {
                // One that is killed now may get its vote before the leader misses it.
                let killed = self.up().into_iter().filter(|at| !some.contains(at));
                let coming = killed.filter_map(|at| self.disk(at)).filter(|id| !set.contains(id)).count();
                let voters = (set.len() + coming).min(self.plan.most_voters());
                intact.iter().filter(|id| set.contains(id)).count() > voters / 2
            };
            !electorates.is_empty() && electorates.iter().all(most)
        };
        let size = (peers / 2 + 1..=peers).find(|n| enough(&order[..*n])).unwrap_or(peers);
        let size = if self.operator.is_moving { peers } else { size };
        let (mut healed, others) = (order[..size].to_vec(), order[size..].to_vec());
        healed.sort_unstable();
        self.trace.say(format_args!("healing {healed:?} only"));
        self.notes.phase(promises::MAJORITY);
        let hung = self.leave_alone(others);
        self.mend(&healed).await;
        hung.iter().for_each(|at| self.world.disk(self.cluster.dir(*at)).set_stalled(true));
        let end = Instant::now() + self.patience();
        // Who is alone beside a dead one can save nothing until that is replaced or forgotten.
        let members = self.cluster.peer(healed[0]).status().members;
        let is_alone =
            healed.len() == 1 && members.values().filter(|m| m.standing != Standing::Left).count() > 1;
        let actors = if is_alone { 0 } else { self.plan.actors };
        for actor in 0..actors {
            // One that runs elsewhere than at home may have all its copies with the others.
            let home = actor as usize % self.plan.peers;
            let intact = |at: &usize| !self.wiped[*at] && self.holds(*at, &format!("r{actor}"));
            if !healed.contains(&home) || self.wiped[home] || !healed.iter().any(intact) {
                continue;
            }
            // A spoiled disk that the others could not spare yet says nothing.
            let able: Vec<usize> = healed.iter().copied().filter(|at| !self.flipped[*at]).collect();
            let askers = if able.is_empty() { &healed } else { &able };
            let from = *self.random.pick(askers);
            let key = format!("r{actor}");
            loop {
                let answer = probe(self.cluster.peer(from), &key, Duration::from_secs(5)).await;
                match answer {
                    Ok(_) => break,
                    Err(e) if Instant::now() >= end => {
                        let what = format!("{key}, asked by peer-{}: {e}", from + 1);
                        return Err(Violation::new("a_healed_majority_goes_on", what));
                    }
                    Err(_) => tokio::time::sleep(RETRY).await,
                }
            }
        }
        self.trace.say("the majority goes on");
        self.notes.phase(promises::GOES_ON);
        Ok(())
    }

    /// Who lost its name to another learns of it, and ends.
    async fn ghosts_know(&mut self) -> Result<(), Violation> {
        let patience = self.patience();
        let mut known = Ok(());
        // All at once: they may know of nobody but each other, and of the others through each other.
        self.cluster.ghosts().for_each(|(_, process)| process.thaw());
        let served: BTreeSet<_> = self.cluster.peers().filter_map(|peer| peer.status().addr).collect();
        // One that ended at its moment can learn nothing.
        for (peer, _) in self.cluster.ghosts().filter(|(_, process)| !process.is_killed()) {
            // Whoever it knows has moved: there is nobody to learn it from.
            if !peer.status().members.values().any(|member| served.contains(&member.addr)) {
                continue;
            }
            let told = peer.wait_until(|s| s.phase == PhaseStatus::Retired, patience).await;
            match told {
                // It may have failed before, or is retired: the wait ends early, as an error.
                Ok(()) | Err(WaitError::Retired | WaitError::Failed(_)) => {}
                Err(e) => {
                    known = Err(Violation::new("a_retired_process_learns_of_it", format!("{peer:?}: {e}")))
                }
            }
        }
        self.cluster.end_ghosts();
        known
    }

    async fn heal_everybody(&mut self) {
        let all = self.machines();
        self.notes.phase(promises::ALL);
        let (spoiled, others): (Vec<usize>, Vec<usize>) = all.iter().partition(|at| self.flipped[**at]);
        if !spoiled.is_empty() {
            // These are replaced once the others can spare them.
            spoiled.into_iter().for_each(|at| self.kill(at));
            self.mend(&others).await;
            let end = Instant::now() + self.patience();
            while !self.cluster.is_well() && Instant::now() < end {
                tokio::time::sleep(RETRY).await;
            }
            if self.cluster.is_well() {
                self.wiped = (0..self.running.len()).map(|at| self.is_missed(at)).collect();
            }
        }
        self.mend(&all).await;
    }

    /// Ends all faults of these peers, and those of the network.
    pub(super) async fn mend(&mut self, some: &[usize]) {
        self.world.network().heal_all();
        self.notes.all_mended();
        for at in some.iter().copied() {
            if self.running[at] {
                self.notes.thawed(at);
                self.cluster.process(at).thaw();
                self.cluster.clock(at).drift(0);
                self.world.disk(self.cluster.dir(at)).mend();
                // An injected crash may have happened while only the majority was healed.
                let has_crashed = self.cluster.process(at).is_killed();
                if has_crashed || self.sick[at] || self.odd[at] || self.flipped[at] || self.is_broken(at) {
                    self.kill(at);
                }
            }
            if !self.running[at] {
                // Bits that flipped may not have been read yet; they would be, some day.
                self.bring_back(at, if self.flipped[at] { Back::Empty } else { Back::Disk }).await;
            }
        }
    }

    pub(super) async fn last_questions(&mut self, history: &mut History) -> Result<(), Violation> {
        self.notes.phase(promises::QUESTIONS);
        let late = |e: String| Violation::new("everything_lives_again", e);
        let peer = self.anybody();
        let found = self.cast().found(peer, &mut history.transfers, self.patience()).await.map_err(late)?;
        self.trace.say(format_args!("{} calls, {} faults", history.len(), self.struck));
        judge(history, &found).map_err(|(invariant, what)| Violation::new(invariant, what))
    }
}
