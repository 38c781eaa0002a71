//! Checks that a slow machine costs only its slowness.
//!
//! A job runs with default settings while one, some or all machines pause in cycles, sync slowly or are far away.
//! `plan` draws those faults and derives the waste that they may cause, `program` counts the work that is done, and
//! this module injects the faults and compares.

mod plan;
mod program;

use standin::canary::Mistake;
use standin::id::ActorId;
use standin::store::{MemoryStore, Store};
use standin::testing::{IdenticalMachines, MemoryLocation, Prng, Weather, World};
use standin::{PhaseStatus, job};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::scenario::{COVERED, Checked, Scenario};
use crate::trace::Trace;
use crate::work::lock;
use plan::{Delay, EVENT_AT, Event, FAULT_TIME, LEADER_PAUSE, REPLACED_AFTER, SlowPlan, Waste};
use program::WorkLog;

pub const SCENARIO: Scenario = Scenario { command: "slow", play: |seed, trace| Box::pin(play(seed, trace)) };

const VALUE_KIND: &str = "standin.value";
const TICK: Duration = Duration::from_millis(20);
const START_WITHIN: Duration = Duration::from_secs(60);
const FINISH_WITHIN: Duration = Duration::from_secs(400);
/// Shorter than an election on slow disks.
const RECOVER_AFTER: Duration = Duration::from_secs(6);
/// The log index of a restored cluster has its generation in the bits from this one on.
const GENERATION_BIT: u32 = 40;

/// The invariant that detects an injected bug, and the seeds whose faults can expose it.
pub fn detector_of(mistake: Mistake) -> Option<(&'static str, impl Iterator<Item = u64> + Send)> {
    let (invariant, is_exposed): (_, fn(&SlowPlan) -> bool) = match mistake {
        Mistake::PausedAttemptRevoked => {
            (plan::REPEATED_WORK, |it| it.is_paused() && it.event == Event::None)
        }
        Mistake::DownCountsAsGone => (plan::COPIED_BYTES, |it| it.is_paused() && it.event == Event::None),
        Mistake::VoteTimeoutTooShort => (plan::NEW_LEADER, |it| it.are_all_disks_slow(Event::LeaderDies)),
        Mistake::SlowClusterClaimed => (plan::RECOVERIES, |it| it.are_all_disks_slow(Event::MachineAdded)),
        _ => return None,
    };
    Some((invariant, (0..).filter(move |seed| is_exposed(&SlowPlan::draw(*seed)))))
}

struct Run {
    plan: SlowPlan,
    world: World,
    group: IdenticalMachines,
    /// The machines that exist, as the name of the group resolves.
    machines: Arc<Mutex<BTreeSet<usize>>>,
    /// The machines whose current processes have started the program.
    working: BTreeSet<usize>,
    work: WorkLog,
    trace: Trace,
    /// The slow machines, in the order of their pauses.
    slow: Vec<usize>,
    /// The leader that the event has hit, and its term.
    victim: Option<(usize, u64)>,
    waste: Waste,
}

async fn play(seed: u64, trace: Trace) -> Checked {
    let plan = SlowPlan::draw(seed);
    plan.situations().iter().for_each(|situation| trace.say(format_args!("{COVERED}{situation}")));
    trace.say(format_args!("{plan:?}"));
    let (world, location) = (World::new(seed), MemoryLocation::new("savepoints"));
    let (peers, machines) = (plan.machines, Arc::new(Mutex::new(BTreeSet::from_iter(0..plan.machines))));
    let records = machines.clone();
    let group = IdenticalMachines::new(world.clone(), move |peer| {
        let records = records.clone();
        job::kinds(peer)
            .bootstrap_expect(peers)
            .contact_names(["group:7400"])
            .resolver(move |_| Ok(lock(&records).iter().copied().map(IdenticalMachines::addr).collect()))
            .savepoints(location.location())
            .recover_after(RECOVER_AFTER)
    })?;
    let (working, work, slow, victim, waste) = <_>::default();
    let mut run = Run { plan, world, group, machines, working, work, trace, slow, victim, waste };
    run.start(seed).await?;
    run.inject_and_measure().await?;
    run.trace.say(format_args!("{:?}", run.waste));
    run.plan.judge(&run.waste)?;
    Ok(run.group.check()?)
}

impl Run {
    fn machines(&self) -> Vec<usize> {
        lock(&self.machines).iter().copied().collect()
    }

    fn disk(&self, machine: usize) -> MemoryStore {
        self.world.disk(format!("machine-{machine}/0").as_ref())
    }

    /// The machine that leads in the highest term, with a lease, and that term.
    fn leader(&self) -> Option<(usize, u64)> {
        let all = self.machines().into_iter().filter_map(|at| Some((at, self.group.peer(at)?.status())));
        let leaders = all.filter(|(_, status)| status.leads && status.holds_lease);
        leaders.map(|(at, status)| (at, status.term)).max_by_key(|(_, term)| *term)
    }

    /// Starts the program on new peers, and restarts the processes that have ended, as a supervisor would.
    async fn supervise(&mut self) -> Checked {
        for machine in self.machines() {
            let Some(process) = self.group.process(machine).filter(|it| !it.is_frozen()) else { continue };
            let peer = self.group.peer(machine);
            let has_ended =
                |phase: &PhaseStatus| !matches!(phase, PhaseStatus::Joining | PhaseStatus::Member);
            if peer.as_ref().is_some_and(|peer| has_ended(&peer.status().phase))
                || self.group.error(machine).is_some()
            {
                self.trace.say(format_args!("machine {machine} restarts its process"));
                self.waste.restarts += 1;
                self.working.remove(&machine);
                // The old peer has the address until it is dropped.
                drop(peer);
                self.group.start(machine, None).await?;
            } else if let Some(peer) = peer.filter(|_| !self.working.contains(&machine)) {
                self.working.insert(machine);
                process.spawn(program::run(peer, machine, self.plan.machines, self.work.clone()));
            }
        }
        Ok(())
    }

    /// Runs until the job has stored its data, has a savepoint, and has done some work. Then chooses the slow machines.
    async fn start(&mut self, seed: u64) -> Checked {
        for machine in self.machines() {
            self.group.start(machine, None).await?;
        }
        let end = Instant::now() + START_WITHIN;
        while !self.work.has_head_start() {
            if Instant::now() >= end {
                return Err("the_job_starts: no task has advanced".into());
            }
            self.supervise().await?;
            sleep(TICK).await;
        }
        let peer = self.group.peer(0).ok_or("machine 0 has no peer")?;
        peer.savepoint(START_WITHIN).await?;
        let host = peer.actor_reports("standin.scheduler/*", None, 1).pop().and_then(|actor| actor.host);
        let is_host = |at: &usize| self.group.peer(*at).map(|peer| peer.node_id().clone()) == host;
        let (mut random, mut order) = (Prng::new(seed), self.machines());
        // A slow machine matters most if it has a role.
        let roles = [order.iter().copied().find(is_host), self.leader().map(|(at, _)| at), None];
        let first = random.pick(&roles).unwrap_or_else(|| *random.pick(&order));
        order.rotate_left(first);
        order.truncate(self.plan.slow);
        self.trace.say(format_args!("{order:?} become slow; the scheduler and the leader are on {roles:?}"));
        self.slow = order;
        Ok(())
    }

    fn set_delays(&self, are_on: bool) {
        for machine in &self.slow {
            match self.plan.delay {
                Delay::Pauses { .. } => {}
                Delay::Syncs(time) => self.disk(*machine).set_sync_delay(are_on.then_some(time)),
                Delay::RoundTrips(time) => {
                    let weather = are_on.then(|| Weather { delay: time / 2, ..Weather::fair() });
                    // One more machine may be added.
                    for other in (0..=self.plan.machines).filter(|other| other != machine) {
                        let (one, other) = (World::host(*machine), World::host(other));
                        self.world.network().set_link(one, other, weather);
                        self.world.network().set_link(other, one, weather);
                    }
                }
            }
        }
    }

    fn set_pauses(&self, time: Duration) {
        let is_event =
            self.plan.event == Event::MachineAdded && (EVENT_AT..EVENT_AT + LEADER_PAUSE).contains(&time);
        for machine in self.machines() {
            let turn = self.slow.iter().position(|slow| *slow == machine);
            let is_paused = turn.is_some_and(|turn| self.plan.is_paused_at(turn, time))
                || (is_event && self.victim.is_some_and(|(victim, _)| victim == machine));
            match self.group.process(machine) {
                Some(process) if is_paused => process.freeze(),
                Some(process) if process.is_frozen() => process.thaw(),
                _ => {}
            }
        }
    }

    async fn inject_event(&mut self, time: Duration, leader: (usize, u64)) -> Checked {
        if self.plan.event == Event::None || time < EVENT_AT {
            return Ok(());
        }
        if self.victim.is_none() {
            self.trace.say(format_args!("{:?}; the leader is on machine {}", self.plan.event, leader.0));
            self.victim = Some(leader);
            if self.plan.event == Event::LeaderDies {
                self.group.destroy(leader.0);
                lock(&self.machines).remove(&leader.0);
            }
        }
        let is_due = self.plan.event == Event::MachineAdded || time >= EVENT_AT + REPLACED_AFTER;
        if is_due && lock(&self.machines).insert(self.plan.machines) {
            self.group.start(self.plan.machines, None).await?;
        }
        Ok(())
    }

    /// The copies of stored values, each as its machine and its value.
    fn value_copies(&self) -> Checked<BTreeSet<(usize, ActorId)>> {
        let mut copies = BTreeSet::new();
        for machine in self.machines() {
            let actors = self.disk(machine).copies_of(None)?.into_iter().map(|copy| copy.actor);
            copies.extend(actors.filter(|actor| actor.kind() == VALUE_KIND).map(|value| (machine, value)));
        }
        Ok(copies)
    }

    async fn inject_and_measure(&mut self) -> Checked {
        let first_leader = self.leader().ok_or("the_job_starts: there is no leader")?;
        let (began, stored, mut leader) = (Instant::now(), self.value_copies()?, first_leader);
        self.set_delays(true);
        let mut is_slow = true;
        let is_right = loop {
            sleep(TICK).await;
            let time = began.elapsed();
            if let Some(is_right) = self.work.outcome() {
                break is_right;
            } else if time >= FINISH_WITHIN {
                return Err(format!("the_job_finishes: not after {time:?}; {:?}", self.waste).into());
            }
            if is_slow && time >= FAULT_TIME {
                is_slow = false;
                self.set_delays(false);
                let values = BTreeSet::from_iter(stored.iter().map(|(_, value)| value));
                let added = self.value_copies()?;
                let added = added.difference(&stored).filter(|(_, value)| values.contains(value)).count();
                self.waste.copied_percent = (added * 100 / values.len()) as u64;
                let mut healthy = self.machines();
                healthy.retain(|machine| *machine < self.plan.machines && !self.slow.contains(machine));
                self.waste.healthy_percent = self.work.recent_throughput(&healthy);
                self.waste.standstill = self.work.longest_standstill(&healthy, began);
            }
            self.inject_event(time, leader).await?;
            self.set_pauses(time);
            self.supervise().await?;
            leader = self.leader().filter(|(_, term)| *term >= leader.1).unwrap_or(leader);
            if self.plan.event == Event::LeaderDies && self.victim == Some(leader) {
                self.waste.leaderless = time - EVENT_AT;
            }
        };
        let statuses = || self.machines().into_iter().filter_map(|at| Some(self.group.peer(at)?.status()));
        let has_recovered = statuses().any(|status| status.applied >> GENERATION_BIT > 0);
        let term = statuses().map(|status| status.term).max().unwrap_or(0);
        self.waste.recoveries = has_recovered.into();
        self.waste.elections = term.saturating_sub(first_leader.1);
        self.waste.repeated_seconds = self.work.repeated_seconds();
        if is_right { Ok(()) } else { Err("the_result_is_right: it is not".into()) }
    }
}
