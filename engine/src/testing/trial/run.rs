//! One run of a trial: starts the program on every machine, injects the faults, and collects the results.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, advance, sleep};

use super::Program;
use super::plan::{Fault, PlannedFault, ProtocolStep, RunTimes};
use crate::error::Failure;
use crate::job::{Job, JobError, VOTE_LEASES};
use crate::limits::{CONDITION_POLL, JOB_LINGER};
use crate::peer::job_host::Departure;
use crate::peer::{Peer, Shared, WaitError};
use crate::testing::cluster::Ground;
use crate::testing::supervisor::Supervisor;
use crate::testing::{Cluster, PATIENCE};
use crate::util::lock::lock;
use crate::util::prng::Prng;

/// How long a machine stays down after the program has killed its process.
const CRASH_DOWNTIME: Duration = Duration::from_secs(2);

/// How long a trial's program may take when nothing fails, and longer with faults, in simulated time.
const LONGEST: (Duration, Duration) = (Duration::from_secs(24 * 3600), Duration::from_secs(600));

/// A run fails if the program kills its own process more often than this.
const MAX_CRASHES: usize = 100;

/// The polling interval while a fault waits for a step of the protocol.
const STEP_POLL: Duration = Duration::from_millis(1);

/// How much of the start and of the end of a long fault is simulated. The start covers the deadlines of 30 s, and the
/// end lets the peers react to all other deadlines while the fault still lasts.
const SIMULATED_START: Duration = Duration::from_secs(40);
const SIMULATED_END: Duration = Duration::from_secs(3);

/// How long a machine may need to reach the others again after a fault.
const REJOIN: Duration = Duration::from_secs(5);

pub(super) struct RunFailure {
    pub(super) why: Failure,
    /// The length of the longest fault so far, if the failure may be due to one of the program's own deadlines.
    pub(super) gave_up_after: Option<Duration>,
}

impl<E: Into<Failure>> From<E> for RunFailure {
    fn from(why: E) -> Self {
        Self { why: why.into(), gave_up_after: None }
    }
}

/// Whether an error can be the consequence of a deadline that the program has chosen.
fn may_follow_timeout(error: &JobError) -> bool {
    match error {
        JobError::Call(error) => crate::error::is_transient(&error.reason),
        JobError::Wait(error) => matches!(error, WaitError::Deadline(_) | WaitError::Undecided(_)),
        other => matches!(other, JobError::Task { .. } | JobError::Failed(_)),
    }
}

/// A fault that has started and not ended yet.
#[derive(Clone, Copy)]
struct ActiveFault {
    at: usize,
    fault: Fault,
    since: Instant,
    length: Duration,
}

/// What the processes of a run reveal while they are running.
struct Observations {
    /// The job of each machine's newest process, once it has started.
    jobs: Vec<Mutex<Option<Job>>>,
    /// Whether a process has lost a stage's data, or could not use it. No deadline explains that.
    has_stage_error: AtomicBool,
}

async fn main<R>(at: usize, peer: Peer, program: Program<R>, seen: Arc<Observations>) -> Result<R, JobError> {
    let job = Job::on(peer).await?;
    *lock(&seen.jobs[at]) = Some(job.clone());
    let ended = program(job.clone()).await;
    if matches!(ended, Err(JobError::Stage(_) | JobError::OtherInputs { .. } | JobError::Codec(_))) {
        // The other processes will only learn that the job has failed.
        seen.has_stage_error.store(true, Ordering::Relaxed);
    }
    if ended.is_err() {
        // A real process does the same when `main` returns.
        job.quit(VOTE_LEASES).await;
        job.leave(Departure::Leave).await;
    }
    ended
}

pub(super) struct Run<R> {
    supervisor: Supervisor<Result<R, JobError>>,
    peers: usize,
    seen: Arc<Observations>,
    results: Vec<R>,
    /// The machine that is shutting down gracefully, and the task that waits for that.
    stopping: Option<(usize, JoinHandle<()>)>,
    /// Machines that have left, or are away for longer than a job waits, and are not back yet. The job can end without
    /// them.
    absent: BTreeSet<usize>,
    /// The processes that the program has killed: the machine, how it returns, and the time of death.
    crashed: VecDeque<(usize, Fault, Instant)>,
    crashes: usize,
    /// Whether the cluster has yet to recover from a fault.
    is_degraded: bool,
    /// The machines that the latest fault has struck.
    victims: Vec<usize>,
    active: Option<ActiveFault>,
    /// The length of the longest fault so far.
    longest: Duration,
    /// A counter for each [`ProtocolStep`], which rises when such a step occurs.
    step_counts: [u64; ProtocolStep::ALL.len()],
    random: Prng,
}

impl<R: PartialEq + Debug + Send + 'static> Run<R> {
    pub(super) fn start(cluster: Cluster, program: Program<R>, peers: usize, random: Prng) -> Self {
        let jobs = (0..peers).map(|_| Mutex::default()).collect();
        let seen = Arc::new(Observations { jobs, has_stage_error: AtomicBool::new(false) });
        Self {
            peers,
            seen: seen.clone(),
            supervisor: Supervisor::start(cluster, move |at, peer| {
                *lock(&seen.jobs[at]) = None;
                main(at, peer, program.clone(), seen.clone())
            }),
            results: vec![],
            stopping: None,
            absent: BTreeSet::new(),
            crashed: VecDeque::new(),
            crashes: 0,
            is_degraded: false,
            victims: vec![],
            active: None,
            longest: Duration::ZERO,
            step_counts: <_>::default(),
            random,
        }
    }

    /// Injects the faults until the job has ended. Without faults, it takes the time `within`.
    pub(super) async fn finish(
        mut self,
        mut faults: Vec<PlannedFault>,
        within: Duration,
    ) -> Result<(R, RunTimes), RunFailure> {
        let (begun, peers, mut times) = (Instant::now(), self.peers, RunTimes::default());
        let downtime: Duration = faults.iter().map(|planned| planned.length).sum();
        let limit = if within.is_zero() { LONGEST.0 } else { within * 3 + LONGEST.1 + downtime };
        let mut stalled_at: Option<Instant> = None;
        loop {
            self.replace_crashed().await?;
            self.restart_superseded().await?;
            self.reap().await?;
            if !self.results.is_empty() && self.results.len() + self.absent.len() >= peers {
                break;
            }
            self.tend_fault(begun.elapsed() >= within).await?;
            let is_calm = self.active.is_none() && self.crashed.is_empty();
            if is_calm && self.is_degraded && self.supervisor.cluster.is_well() {
                self.is_degraded = false;
                // The job has stood still. Otherwise all later faults would strike before it makes progress again.
                let pause = stalled_at.take().map_or(Duration::ZERO, |at| at.elapsed());
                faults.iter_mut().for_each(|planned| planned.at += pause);
                if !(0..peers).any(|at| self.is_ending(at)) {
                    self.absent.clear();
                }
            }
            let steps = self.new_steps();
            steps.iter().for_each(|step| times.note(*step, begun.elapsed()));
            let next = faults.last().filter(|next| is_calm && begun.elapsed() >= next.at).copied();
            let has_come = |step| steps.contains(&step) || steps.contains(&ProtocolStep::JobEnd);
            let due = next.filter(|next| next.step.is_none_or(has_come));
            // Before all is whole, another lost disk might be one more than a cluster outlives.
            if let Some(next) = due.filter(|_| self.supervisor.cluster.is_well()) {
                faults.pop();
                if self.inject(next) && matches!(next.fault, Fault::Wave | Fault::NetworkOutage) {
                    stalled_at = Some(Instant::now());
                }
            }
            if begun.elapsed() > limit {
                return Err(
                    format!("{} of {peers} processes did not finish", peers - self.results.len()).into()
                );
            }
            sleep(if next.is_some_and(|next| next.step.is_some()) { STEP_POLL } else { CONDITION_POLL })
                .await;
        }
        times.took = begun.elapsed();
        let first = self.results.pop().ok_or("a trial needs at least one machine")?;
        match self.results.iter().find(|other| **other != first) {
            Some(other) => {
                Err(format!("one process returned {first:?}, but another returned {other:?}").into())
            }
            None => Ok((first, times)),
        }
    }

    /// The kinds of step that have occurred since the last call.
    fn new_steps(&mut self) -> Vec<ProtocolStep> {
        let jobs = Vec::from_iter(self.seen.jobs.iter().filter_map(|job| lock(job).clone()));
        let peers = self.supervisor.cluster.peers();
        let actors = peers.filter_map(|peer| peer.shared.own.state(|s| s.actors.len() as u64));
        let counts = [
            actors.max().unwrap_or(0),
            jobs.iter().map(Job::stages_started).sum(),
            jobs.iter().map(Job::end_steps).sum(),
        ];
        let before = std::mem::replace(&mut self.step_counts, counts);
        ProtocolStep::ALL.into_iter().filter(|step| counts[*step as usize] > before[*step as usize]).collect()
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    /// Starts a fault on a random machine. Returns false if it is too late for that.
    fn inject(&mut self, PlannedFault { fault, length, step, .. }: PlannedFault) -> bool {
        let peers = self.peers;
        let at = self.below(peers);
        let count = match fault {
            Fault::Wave => peers - self.below(peers.div_ceil(2)),
            Fault::Partition => 1 + self.below((peers / 2).max(1)),
            _ => 1,
        };
        let victims = Vec::from_iter((at..at + count).map(|at| at % peers));
        // Without a majority on the other side, the fault affects every machine.
        let is_total = fault == Fault::NetworkOutage || count * 2 >= peers;
        let affected = if is_total { Vec::from_iter(0..peers) } else { victims.clone() };
        // One that has ended cannot fail, nor one that all others take for ended.
        if affected.iter().any(|at| !self.supervisor.is_supervised(*at) || self.is_ending(*at)) {
            return false;
        }
        // A process that has ended is not restarted, and the remaining ones may be too few to survive a lost disk.
        if fault == Fault::Loss && !self.results.is_empty() {
            return false;
        }
        crate::info!(node = %self.supervisor.cluster.node(at), ?fault, ?length, ?step,
            "the trial is injecting a machine failure");
        if fault != Fault::Wave && length + REJOIN >= JOB_LINGER {
            self.absent.extend(affected);
        }
        self.longest = self.longest.max(length);
        self.active = Some(ActiveFault { at, fault, since: Instant::now(), length });
        self.victims = victims;
        self.fail(at, fault);
        true
    }

    /// Ends the active fault when its time is up. Skips the middle of a long one once the job is overdue.
    async fn tend_fault(&mut self, is_overdue: bool) -> Result<(), Failure> {
        let Some(ActiveFault { at, fault, since, length }) = self.active else { return Ok(()) };
        let left = length.saturating_sub(since.elapsed());
        if left.is_zero() && self.stopping.as_ref().is_none_or(|(_, stop)| stop.is_finished()) {
            self.active = None;
            self.mend(at, fault).await?;
        } else if is_overdue && since.elapsed() >= SIMULATED_START && left > SIMULATED_END * 2 {
            // This suspends the other machines too, so any of them may miss the job's end.
            self.absent.extend(self.supervisor.supervised());
            advance(left - SIMULATED_END).await;
        }
        Ok(())
    }

    fn fail(&mut self, at: usize, fault: Fault) {
        self.is_degraded = true;
        match fault {
            Fault::Loss | Fault::Restart => self.supervisor.kill(at),
            Fault::Wave => self.victims.clone().into_iter().for_each(|at| self.fail(at, Fault::Loss)),
            Fault::Pause => self.supervisor.cluster.process(at).freeze(),
            Fault::Partition => {
                let others = Vec::from_iter((0..self.peers).filter(|at| !self.victims.contains(at)));
                self.supervisor.cluster.partition(&self.victims, &others);
            }
            Fault::OneWayCut => self.cut_one_way(at),
            Fault::NetworkOutage => (0..self.peers).for_each(|at| self.supervisor.cluster.isolate(at)),
            Fault::Stop | Fault::Drain => {
                let peer = self.supervisor.cluster.peer(at).clone();
                let job = lock(&self.seen.jobs[at]).clone();
                let stop = self.supervisor.cluster.process(at).spawn(async move {
                    match job.filter(|_| fault == Fault::Stop) {
                        Some(job) => {
                            job.interrupt("SIGTERM");
                            job.leave(Departure::Leave).await;
                        }
                        None => drop(peer.drain(PATIENCE).await),
                    }
                });
                self.stopping = Some((at, stop));
                self.absent.insert(at);
            }
        }
    }

    fn cut_one_way(&mut self, at: usize) {
        let Ground::Simulated(world) = &self.supervisor.cluster.ground else { return };
        let (own, is_outbound) = (self.supervisor.cluster.host(at), self.random.chance(50));
        for other in (0..self.peers).filter(|other| *other != at) {
            let other = self.supervisor.cluster.host(other);
            if is_outbound { world.network().cut(own, other) } else { world.network().cut(other, own) }
        }
    }

    fn is_stopping(&self, at: usize) -> bool {
        self.stopping.as_ref().is_some_and(|(stopping, _)| *stopping == at)
    }

    /// Finds the processes that the program has killed, and starts their successors after a while.
    async fn replace_crashed(&mut self) -> Result<(), Failure> {
        for at in 0..self.peers {
            if !self.supervisor.has_crashed(at) {
                continue;
            }
            self.crashes += 1;
            if self.crashes > MAX_CRASHES {
                return Err(format!("the program killed its process more than {MAX_CRASHES} times").into());
            }
            let keeps_disk = self.is_degraded || self.peers < 3;
            let fault = if keeps_disk { Fault::Restart } else { Fault::Loss };
            self.fail(at, fault);
            if !self.is_stopping(at) {
                self.crashed.push_back((at, fault, Instant::now()));
            }
        }
        while let Some((at, fault, _)) =
            self.crashed.pop_front_if(|(.., since)| since.elapsed() >= CRASH_DOWNTIME)
        {
            self.mend(at, fault).await?;
        }
        Ok(())
    }

    /// Whether a process has been stopped because its cluster is being restored.
    fn is_superseded(&self, at: usize) -> bool {
        let has_ended = |shared: &Shared| shared.is_superseded() && shared.own.over().is_some();
        self.supervisor.is_supervised(at) && has_ended(&self.supervisor.cluster.peer(at).shared)
    }

    /// Starts the program again in the survivors of a wave. A real process never sees the errors of its old peer.
    async fn restart_superseded(&mut self) -> Result<(), Failure> {
        while let Some(at) = (0..self.peers).find(|at| self.is_superseded(*at)) {
            self.fail(at, Fault::Restart);
            self.mend(at, Fault::Restart).await?;
        }
        Ok(())
    }

    async fn mend(&mut self, at: usize, fault: Fault) -> Result<(), Failure> {
        match fault {
            Fault::Loss => self.supervisor.replace(at).await?,
            Fault::Restart => self.supervisor.restart(at).await?,
            Fault::Wave => {
                for at in std::mem::take(&mut self.victims) {
                    self.supervisor.replace(at).await?;
                }
            }
            Fault::Pause => self.supervisor.cluster.process(at).thaw(),
            Fault::Partition | Fault::OneWayCut | Fault::NetworkOutage => self.supervisor.cluster.heal_all(),
            Fault::Stop | Fault::Drain => {
                self.stopping = None;
                // It is no longer absent if it received the result while it shut down.
                if self.absent.contains(&at) {
                    self.fail(at, Fault::Restart);
                    self.supervisor.restart(at).await?;
                }
            }
        }
        Ok(())
    }

    /// Whether nothing is left for a process to do but to leave.
    fn is_ending(&self, at: usize) -> bool {
        self.seen.jobs.get(at).is_some_and(|job| lock(job).as_ref().is_some_and(Job::is_ending))
    }

    fn failure(&self, why: String, may_follow_timeout: bool) -> RunFailure {
        let has_given_up = may_follow_timeout && !self.seen.has_stage_error.load(Ordering::Relaxed);
        RunFailure { why: why.into(), gave_up_after: has_given_up.then_some(self.longest) }
    }

    /// Notes the results of processes that have ended.
    async fn reap(&mut self) -> Result<(), RunFailure> {
        for at in 0..self.peers {
            if self.supervisor.has_ended(at) && !self.supervisor.has_crashed(at) {
                let Some(ended) = self.supervisor.outcome(at).await else { continue };
                let node = self.supervisor.cluster.node(at);
                let panicked = |e| self.failure(format!("the program panicked on {node}: {e}"), true);
                let ended = ended.map_err(panicked)?;
                if ended.is_err() && self.is_stopping(at) {
                    continue;
                }
                let cause = lock(&self.seen.jobs[at]).as_ref().and_then(Job::ended_by);
                let result = ended.map_err(|e| {
                    let why = match cause {
                        Some(cause @ JobError::Failed(_)) if !matches!(e, JobError::Failed(_)) => {
                            format!("the program failed on {node}: {e}; {cause}")
                        }
                        _ => format!("the program failed on {node}: {e}"),
                    };
                    self.failure(why, may_follow_timeout(&e))
                })?;
                self.absent.remove(&at);
                self.results.push(result);
                self.supervisor.kill(at);
            }
        }
        Ok(())
    }
}
