//! One run: starts the program on every machine, injects the episodes, and restarts processes as a supervisor would.

use standin::Builder;
use standin::job::JobError;
use standin::store::{MemoryStore, Store};
use standin::testing::{Cluster, PATIENCE, Prng, Supervisor, World};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::subscriber::DefaultGuard;

use super::broken_log::{break_log, has_log_panicked};
use super::episodes::{Episode, FaultMix, MachineFault, draw_episode};
use super::evaluate::{Flow, ProgramEvent, evaluate};
use super::execute;
use super::generate::{Grammar, Statement, generate};
use super::record::{Impairment, ProgramRecord, Trigger};
use super::scripts::{SCRIPTED_MACHINES, script};
use crate::liveness::{Failover, Impediment, LivenessMonitor, MachineSample};
use crate::scenario::{COVERED, Checked};
use crate::trace::Trace;
use crate::work::lock;

const POLL: Duration = Duration::from_millis(20);
/// More than the scheduler's usual state, and less than large progress.
const SMALL_STATE_BYTES: usize = 4000;
/// How long a program may take in a healthy cluster.
const DEADLINE: Duration = Duration::from_secs(600);
/// How long the other processes may take once one has returned the result.
const END_DEADLINE: Duration = Duration::from_secs(90);
/// Prolonged tasks outlast a fault by up to this long, in which its machine can rejoin.
const REJOIN_TIME: Duration = Duration::from_secs(5);

struct ActiveFault {
    fault: MachineFault,
    until: Instant,
    departure: Option<JoinHandle<()>>,
    /// Whether the fault has made the process fail.
    has_exited: bool,
}

struct ProgramRun {
    supervisor: Supervisor<Result<Flow, JobError>>,
    world: World,
    trace: Trace,
    machines: usize,
    program: Arc<[Statement]>,
    record: Arc<Mutex<ProgramRecord>>,
    faults: BTreeMap<usize, ActiveFault>,
    /// Until when a sync that began during a fault may keep each machine's disk busy.
    slow_until: BTreeMap<usize, Instant>,
    broken_log: Option<DefaultGuard>,
    liveness: LivenessMonitor,
}

pub async fn play(seed: u64, grammar: Grammar, mix: FaultMix, trace: Trace) -> Checked {
    let mut random = Prng::new(seed);
    let machines = *random.pick(&[3, 3, 3, 4, 5]);
    let program = generate(&mut random, grammar);
    let has_timeouts = mix == FaultMix::Stalls && random.chance(60);
    let ending_seed = (grammar == Grammar::Extended).then_some(seed);
    let record = ProgramRecord { mix, has_timeouts, ending_seed, ..ProgramRecord::default() };
    let mut run = ProgramRun::start(seed, machines, program.into(), record, trace).await?;
    let ended = run.scenes(&mut random).await;
    run.judge().and(ended)
}

pub async fn play_script(seed: u64, trace: Trace) -> Checked {
    let (program, episode) = script(seed);
    let record = ProgramRecord { mix: FaultMix::Stalls, ..ProgramRecord::default() };
    let mut run = ProgramRun::start(seed, SCRIPTED_MACHINES, program.into(), record, trace).await?;
    let scenes = async {
        run.play_episode(episode).await?;
        run.await_end().await
    };
    let ended = scenes.await;
    run.judge().and(ended)
}

impl ProgramRun {
    async fn start(
        seed: u64,
        machines: usize,
        program: Arc<[Statement]>,
        mut record: ProgramRecord,
        trace: Trace,
    ) -> Checked<Self> {
        trace.say(format_args!("{machines} machines run {program:?}"));
        let world = World::new(seed);
        // Half of the runs store values and progress in chunks.
        let setup = move |peer: Builder| {
            execute::register(if seed % 4 >= 2 { peer.cut_from(SMALL_STATE_BYTES) } else { peer })
        };
        let cluster = Cluster::simulated(world.clone(), machines, setup).await?;
        cluster.everything_lives_again().await?;
        record.pending = evaluate(&program, &BTreeSet::new()).events;
        let record = Arc::new(Mutex::new(record));
        let (statements, shared) = (program.clone(), record.clone());
        let supervisor = Supervisor::start(cluster, move |at, peer| {
            let process = lock(&shared).note_start(at);
            execute::main(peer, statements.clone(), shared.clone(), process, !lock(&shared).is_corrected)
        });
        let liveness = LivenessMonitor::new(machines, Failover::AllActors, world.clone(), trace.clone());
        let (faults, slow_until, broken_log) = Default::default();
        Ok(Self {
            supervisor,
            world,
            trace,
            machines,
            program,
            record,
            faults,
            slow_until,
            broken_log,
            liveness,
        })
    }

    fn judge(&mut self) -> Checked {
        self.broken_log = None;
        let mut record = self.record();
        record.covered.extend(has_log_panicked().then_some("panics of the log"));
        record.covered.iter().for_each(|situation| self.trace.say(format_args!("{COVERED}{situation}")));
        record.check_outcomes()?;
        record.check_stored_data()?;
        record.check_values(&self.program)?;
        Ok(self.supervisor.cluster.nothing_was_violated()?)
    }

    fn record(&self) -> MutexGuard<'_, ProgramRecord> {
        lock(&self.record)
    }

    fn covers(&self, situation: &'static str) {
        self.record().covered.insert(situation);
    }

    fn has_result(&self) -> bool {
        self.record().processes.iter().any(|process| process.result.is_some())
    }

    /// After a task has failed for its deaths, the program has no result to compare.
    fn is_over(&self) -> bool {
        self.has_result() || self.record().other_failure.is_some()
    }

    async fn scenes(&mut self, random: &mut Prng) -> Checked {
        let runs_again = random.chance(30);
        for _ in 0..2 + random.below(2) {
            let Some(episode) = draw_episode(random, self.machines, &self.record()) else { break };
            self.play_episode(episode).await?;
        }
        self.await_end().await?;
        let is_complete = self.supervisor.supervised().is_empty() && self.record().other_failure.is_none();
        let can_replay =
            !self.program.iter().any(|it| matches!(it, Statement::Loop { spawns_body: true, .. }));
        if runs_again && is_complete && can_replay { self.run_finished_job().await } else { Ok(()) }
    }

    /// Waits for the episode's event. Returns the machine on which it happened, or nothing if the job ends first.
    async fn await_event(&mut self, episode: &Episode) -> Checked<Option<usize>> {
        let (fire, mut fired) = oneshot::channel();
        self.record().trigger = Some(Trigger { event: episode.event, fire });
        self.record().note_event(ProgramEvent::JobBegins, 0);
        let end = Instant::now() + DEADLINE;
        while !self.is_over() && Instant::now() < end {
            if let Ok(machine) = timeout(POLL, &mut fired).await {
                return Ok(machine.ok());
            }
            self.supervise().await?;
        }
        Ok(None)
    }

    async fn play_episode(&mut self, episode: Episode) -> Checked {
        let Some(first) = self.await_event(&episode).await? else { return Ok(()) };
        sleep(episode.delay).await;
        self.trace.say(format_args!("at peer-{}: {episode:?}", first + 1));
        self.record().episodes += 1;
        let longest = episode.faults.iter().map(|(_, length)| *length).max().unwrap_or_default();
        self.record().prolonged =
            Some((episode.prolonged, Instant::now() + longest + longest.min(REJOIN_TIME)));
        let can_lose_disk = self.supervisor.cluster.is_well() && self.record().finished_at.is_none();
        for ((fault, length), at) in episode.faults.into_iter().zip(first..) {
            let is_too_risky = fault == MachineFault::Replaced && !can_lose_disk;
            self.inject(at % self.machines, if is_too_risky { MachineFault::Killed } else { fault }, length);
        }
        while !self.faults.is_empty() {
            let next = self.faults.values().map(|active| active.until).min().unwrap_or_else(Instant::now);
            sleep(next.duration_since(Instant::now()).clamp(POLL / 20, POLL * 10)).await;
            self.end_due_faults().await?;
            self.supervise().await?;
        }
        let end = Instant::now() + DEADLINE;
        while !self.supervisor.cluster.is_well() && !self.is_over() && Instant::now() < end {
            sleep(POLL).await;
            self.supervise().await?;
        }
        Ok(())
    }

    fn inject(&mut self, at: usize, fault: MachineFault, length: Duration) {
        if !self.supervisor.is_supervised(at) || self.supervisor.has_ended(at) {
            return;
        }
        let mut departure = None;
        self.covers(fault.situation());
        match fault {
            MachineFault::Frozen => self.supervisor.cluster.process(at).freeze(),
            MachineFault::Killed | MachineFault::Replaced => self.supervisor.kill(at),
            MachineFault::Stopped => {
                let peer = self.supervisor.cluster.peer(at).clone();
                let process = self.supervisor.cluster.process(at);
                departure = Some(process.spawn(async move { drop(peer.leave(PATIENCE).await) }));
            }
            _ => self.set_degraded(at, fault, true),
        }
        if length > Duration::from_secs(30) {
            self.covers("faults longer than the deadline of a call");
        }
        let until = Instant::now() + length;
        if fault.interrupts() {
            self.record().note_impairment(Impairment { machine: at, until, looks_dead: departure.is_none() });
        }
        self.faults.insert(at, ActiveFault { fault, until, departure, has_exited: false });
        self.cut_links();
        self.note_isolation_by_links();
    }

    /// Among three machines, two blocked links isolate the one that they share.
    fn note_isolation_by_links(&self) {
        let blocked_until = |from: usize| {
            let active = self.faults.get(&from)?;
            matches!(active.fault, MachineFault::BlockedLink { .. }).then_some(active.until)
        };
        for before in (0..self.machines).filter(|_| self.machines == 3) {
            let machine = (before + 1) % self.machines;
            if let Some(until) = blocked_until(before).min(blocked_until(machine)) {
                self.record().note_impairment(Impairment { machine, until, looks_dead: true });
            }
        }
    }

    fn disk(&self, at: usize) -> MemoryStore {
        self.world.disk(self.supervisor.cluster.dir(at))
    }

    /// Starts or ends a fault of a machine's disk, tasks or log.
    fn set_degraded(&mut self, at: usize, fault: MachineFault, is_on: bool) {
        let disk = self.disk(at);
        match fault {
            MachineFault::NearlyFullDisk { free_bytes } => {
                disk.set_capacity(is_on.then(|| disk.stored_bytes() + free_bytes));
            }
            MachineFault::FullDisk => disk.set_capacity(is_on.then_some(0)),
            MachineFault::ExhaustedDisk => disk.set_full(is_on),
            MachineFault::SlowSyncs(delay) => {
                disk.set_sync_delay(is_on.then_some(delay));
                let end = Instant::now() + delay;
                self.slow_until.entry(at).and_modify(|until| *until = end.max(*until)).or_insert(end);
            }
            MachineFault::HungTasks if is_on => self.record().hanging.extend([at]),
            MachineFault::HungTasks => self.record().hanging.retain(|other| *other != at),
            MachineFault::BrokenLog if is_on => _ = self.broken_log.get_or_insert_with(break_log),
            MachineFault::BrokenLog => self.broken_log = None,
            _ => {}
        }
    }

    fn cut_links(&mut self) {
        self.liveness.heal_links();
        for (&at, active) in &self.faults {
            for other in (0..self.machines).filter(|other| *other != at) {
                let (outbound, inbound) = match active.fault {
                    MachineFault::Isolated => (true, true),
                    MachineFault::CannotSend => (true, false),
                    MachineFault::CannotReceive => (false, true),
                    MachineFault::BlockedLink { both_ways } if other == (at + 1) % self.machines => {
                        (true, both_ways)
                    }
                    _ => continue,
                };
                if outbound {
                    self.liveness.cut(at, other);
                }
                if inbound {
                    self.liveness.cut(other, at);
                }
            }
        }
    }

    fn sample(&self, at: usize) -> MachineSample {
        let (record, fault) = (self.record(), self.faults.get(&at).map(|active| active.fault));
        let mut faults = match fault {
            Some(MachineFault::Killed | MachineFault::Replaced | MachineFault::Stopped) => {
                vec![Impediment::Down]
            }
            Some(MachineFault::ExhaustedDisk) => vec![Impediment::Down, Impediment::NoSpace],
            _ if !self.supervisor.is_supervised(at) => vec![Impediment::Finished],
            Some(MachineFault::NearlyFullDisk { .. } | MachineFault::FullDisk) => vec![Impediment::NoSpace],
            Some(MachineFault::SlowSyncs(_)) => vec![Impediment::SlowDisk],
            Some(MachineFault::HungTasks) if record.has_timeouts => vec![Impediment::TasksTimeOut],
            Some(MachineFault::HungTasks) if record.has_evident_hang() => vec![Impediment::TasksHang],
            Some(MachineFault::HungTasks) => vec![Impediment::LongTasks],
            _ => vec![],
        };
        let is_slow = self.slow_until.get(&at).is_some_and(|until| Instant::now() < *until);
        faults.extend(is_slow.then_some(Impediment::SlowDisk));
        faults.extend(record.is_prolonged(true).then_some(Impediment::LongTasks));
        let running = self.supervisor.is_supervised(at).then(|| self.supervisor.running(at)).flatten();
        MachineSample { machine: at, running, faults }
    }

    fn check_liveness(&mut self) -> Checked {
        if self.liveness.is_due() {
            let samples = Vec::from_iter((0..self.machines).map(|at| self.sample(at)));
            let progress = self.record().progress();
            let restarted = self.record().restarted_with_failures(self.machines);
            let is_ending = self.record().finished_at.is_some();
            (self.liveness.restarted, self.liveness.is_ending) = (restarted, is_ending);
            self.liveness.has_suspect_task = lock(&self.record).has_suspect_task();
            self.liveness.sample(Some(progress), samples)?;
        }
        let is_healed = self.faults.is_empty() && !self.has_result();
        let mut record = self.record();
        record.awaits_clearance =
            record.mix == FaultMix::Stalls && is_healed && !self.liveness.blocked().is_empty();
        Ok(())
    }

    async fn end_due_faults(&mut self) -> Checked {
        let is_due = |_: &usize, active: &mut ActiveFault| {
            active.until <= Instant::now() && active.departure.as_ref().is_none_or(JoinHandle::is_finished)
        };
        for (at, active) in Vec::from_iter(self.faults.extract_if(.., is_due)) {
            self.trace.say(format_args!("peer-{} is no longer {:?}", at + 1, active.fault));
            self.cut_links();
            match active.fault {
                MachineFault::Frozen => self.supervisor.cluster.process(at).thaw(),
                MachineFault::Killed => self.supervisor.restart(at).await?,
                MachineFault::Stopped => {
                    let until = Instant::now();
                    self.record().note_impairment(Impairment { machine: at, until, looks_dead: false });
                    self.supervisor.restart(at).await?;
                }
                MachineFault::Replaced => {
                    self.covers("machines replaced");
                    self.liveness.note_start(at);
                    self.supervisor.replace(at).await?;
                }
                MachineFault::ExhaustedDisk if active.has_exited => self.supervisor.restart(at).await?,
                fault => self.set_degraded(at, fault, false),
            }
        }
        Ok(())
    }

    /// Records the programs that have ended, and restarts those whose error has a reason.
    async fn supervise(&mut self) -> Checked {
        let other_failure = self.record().other_failure.clone();
        if let Some((place, why)) = other_failure {
            self.record().check_other_failure(place, &why)?;
            self.covers("tasks failed for deaths");
            self.faults.clear();
            (0..self.machines).for_each(|at| self.supervisor.kill(at));
        }
        for at in Vec::from_iter((0..self.machines).filter(|at| self.supervisor.has_ended(*at))) {
            let Some(outcome) = self.supervisor.outcome(at).await else { continue };
            let process =
                self.record().processes.iter().rposition(|p| p.machine == at).ok_or("no process")?;
            let is_stopped = self.faults.get(&at).is_some_and(|active| active.departure.is_some());
            match outcome.map_err(|error| format!("no_panic: {error}"))? {
                _ if is_stopped => {}
                Ok(result) => {
                    self.trace.say(format_args!("peer-{} has the result", at + 1));
                    self.record().processes[process].result = Some(result);
                    self.supervisor.kill(at);
                }
                Err(error) => self.restart_after_error(at, process, &error).await?,
            }
        }
        self.check_liveness()
    }

    async fn restart_after_error(&mut self, at: usize, process: usize, error: &JobError) -> Checked {
        self.trace.say(format_args!("peer-{} ends with: {error}", at + 1));
        let (has_skipped, has_missed_restart, is_too_late) = {
            let record = self.record();
            let process = &record.processes[process];
            (
                process.skipped_spawned_stages,
                record.has_missed_a_restart(process),
                record.is_finished_by_other_version(process),
            )
        };
        match error {
            // Only an exhausted disk makes a simulated store fail. A supervisor restarts after the status 1.
            _ if self.disk(at).condition().failure.is_some() && error.exit_status() == 1 => {
                self.covers("processes that failed with their disk");
                if let Some(active) =
                    self.faults.get_mut(&at).filter(|it| it.fault == MachineFault::ExhaustedDisk)
                {
                    active.has_exited = true;
                    self.supervisor.kill(at);
                    return Ok(());
                }
            }
            JobError::Stage(_) if has_skipped => {
                self.covers("programs corrected");
                self.record().is_corrected = true;
            }
            JobError::Stage(_) if has_missed_restart => self.covers("outdated processes restarted"),
            JobError::Finished { .. } if is_too_late => {
                self.covers("programs corrected too late");
                self.record().note_impairment(Impairment {
                    machine: at,
                    until: Instant::now(),
                    looks_dead: true,
                });
                self.supervisor.kill(at);
                return Ok(());
            }
            _ => return Err(format!("programs_do_not_fail: peer-{}: {error}", at + 1).into()),
        }
        self.record().note_impairment(Impairment { machine: at, until: Instant::now(), looks_dead: true });
        self.supervisor.restart(at).await
    }

    async fn await_end(&mut self) -> Checked {
        let mut end = Instant::now() + DEADLINE;
        while !self.supervisor.supervised().is_empty() && Instant::now() < end {
            sleep(POLL).await;
            self.supervise().await?;
            if self.has_result() {
                end = end.min(Instant::now() + END_DEADLINE);
            }
        }
        for at in self.supervisor.supervised() {
            if !(self.has_result() && self.record().has_faults_at_the_end()) {
                let status = self.supervisor.cluster.peer(at).status();
                return Err(
                    format!("a_job_ends_everywhere: peer-{} has no result: {status:?}", at + 1).into()
                );
            }
            if !self.liveness.blocked().contains(&at) {
                return Err(format!(
                    "stalls_have_blockers: peer-{} has missed the end, and has none",
                    at + 1
                )
                .into());
            }
            self.covers("jobs that ended without a machine");
        }
        Ok(())
    }

    /// A finished job that is started again on its disks returns its result, and runs no task.
    async fn run_finished_job(&mut self) -> Checked {
        self.trace.say("the finished job is started again");
        self.covers("finished jobs started again");
        let (attempts, first) = {
            let record = self.record();
            (record.attempts, record.processes.len())
        };
        for at in 0..self.machines {
            self.supervisor.restart(at).await?;
        }
        let end = Instant::now() + DEADLINE;
        while self.record().processes[first..].iter().all(|process| process.result.is_none()) {
            if Instant::now() >= end {
                return Err("a_job_ends_everywhere: a finished job does not return its result".into());
            }
            sleep(POLL).await;
            self.supervise().await?;
        }
        if self.record().attempts > attempts {
            return Err("finished_jobs_run_no_task: a task has run again".into());
        }
        Ok(())
    }
}
