//! A job's whole program on simulated machines that die.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::error::Failure;
use crate::job::{Job, JobError, VOTE_LEASES, kinds};
use crate::limits::CONDITION_POLL;
use crate::lock::lock;
use crate::peer::{Builder, Departure, Shared};
use crate::prng::Prng;
use crate::testing::cluster::Setup;
use crate::testing::{Cluster, MemoryLocation, PATIENCE, World};

type Program<R> = Arc<dyn Fn(Job) -> BoxFuture<'static, Result<R, JobError>> + Send + Sync>;

/// How long a fault lasts, in a trial.
const AWAY: Duration = Duration::from_secs(2);

/// How long a trial's program may take when nothing fails, and longer with faults, in simulated time.
const LONGEST: (Duration, Duration) = (Duration::from_secs(24 * 3600), Duration::from_secs(600));

/// A run fails if the program kills its own process more often than this.
const MAX_CRASHES: usize = 100;

/// The number of periodic savepoints in the time that the program takes without faults.
const SAVEPOINTS_PER_RUN: u32 = 16;

/// Tests a job's program under injected faults, in a simulation.
///
/// The program runs on several simulated machines concurrently. The first run has no faults. In each further run, at
/// random times, machines die and are replaced with empty disks, and processes are restarted, paused or cut off from
/// the network. Every process must return the same result in every run. Simulated time jumps ahead whenever all tasks
/// are waiting, so only computation takes real time.
///
/// Tasks can fail too: they can return errors, panic, hang, or fail on one machine only. To simulate an abort or
/// running out of memory, call [`kill`](super::Process::kill) on [`Process::current`](super::Process::current). The
/// trial replaces that machine, and keeps the disk only if the cluster could not tolerate its loss.
///
/// ```
/// # use standin_engine as standin;
/// use standin::job::{Job, JobError};
/// use standin::testing::Trial;
///
/// /// What `main` does once [`Job::start`] has returned.
/// async fn program(job: Job) -> Result<u64, JobError> {
///     let squares = job.map(0..100u64, |n| n * n).await?;
///     job.finish(squares.iter().sum()).await
/// }
///
/// assert_eq!(Trial::of(3).run(|peer| peer, program).unwrap(), 328_350);
/// ```
#[derive(Debug, Clone)]
pub struct Trial {
    peers: usize,
    runs: u64,
    kills: usize,
    outages: usize,
    stops: usize,
    seed: u64,
    recoveries: usize,
}

/// What happens to a machine for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// It dies, and another one comes with an empty disk.
    Loss,
    /// Its process dies, and begins again with the disk that it had.
    Restart,
    /// Its process stands still.
    Pause,
    /// It reaches no other machine.
    Isolation,
    /// Its process receives SIGTERM, and is started again with its disk.
    Stop,
    /// Its process is drained, and is started again with its disk.
    Drain,
    /// It dies together with a majority or all of the others, and machines with empty disks recover the cluster.
    Wave,
}

/// The faults that lose no disk.
const OUTAGES: [Fault; 3] = [Fault::Restart, Fault::Pause, Fault::Isolation];

impl Trial {
    /// Creates a trial with `peers` machines. By default it has ten runs with faults. In each of them, one machine dies
    /// with its disk, and one has an [outage](Trial::outages).
    pub fn of(peers: usize) -> Self {
        Self { peers, runs: 10, kills: 1, outages: 1, stops: 0, seed: 1, recoveries: 0 }
    }

    /// Sets the number of runs with faults. The default is 10.
    #[must_use]
    pub fn runs(mut self, runs: u64) -> Self {
        self.runs = runs;
        self
    }

    /// Sets how many machines die with their disks in each run. The default is 1.
    ///
    /// Machines fail one at a time. The next failure waits until the previous machine has been replaced, its vote has
    /// been restored, and the lost copies have been replicated again.
    #[must_use]
    pub fn kills(mut self, kills: usize) -> Self {
        self.kills = kills;
        self
    }

    /// Sets how many times a machine fails in each run without losing its disk. The default is 1.
    ///
    /// The machine's process is either killed and restarted, paused for two seconds, or cut off from the network for
    /// two seconds.
    #[must_use]
    pub fn outages(mut self, outages: usize) -> Self {
        self.outages = outages;
        self
    }

    /// Sets how many times a process shuts down gracefully in each run, as after SIGTERM or `standin drain`, and is
    /// then started again. The default is 0. The error that the program returns in such a process is ignored.
    #[must_use]
    pub fn stops(mut self, stops: usize) -> Self {
        self.stops = stops;
        self
    }

    /// Sets how many times a majority or all of the machines die together per run, with their disks. The default is 0.
    ///
    /// The cluster then keeps [savepoints](crate::savepoint) in memory, and new machines recover it from the newest
    /// one. The program starts again on the surviving machines too, as it does after [`Job::start`].
    #[must_use]
    pub fn recoveries(mut self, recoveries: usize) -> Self {
        self.recoveries = recoveries;
        self
    }

    /// Sets the random seed. The default is 1. The same seed produces the same faults at the same times.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Runs the trial, and returns the program's result. `setup` configures each peer, for example to register the
    /// program's actor kinds.
    ///
    /// This method creates its own tokio runtime, so do not call it from inside one.
    ///
    /// # Errors
    /// Fails if a process returns an error or a different result. The message contains the seed of that run. It says
    /// "the job failed" if the failure would have ended the job on every machine.
    pub fn run<R, F>(
        &self,
        setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
        program: impl Fn(Job) -> F + Send + Sync + 'static,
    ) -> Result<R, Failure>
    where
        R: PartialEq + Debug + Send + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let setup: Setup = Arc::new(move |builder| setup(kinds(builder)));
        let program: Program<R> = Arc::new(move |job| program(job).boxed());
        let (result, took) = self.one(self.seed, Duration::ZERO, &setup, &program)?;
        for run in 1..=self.runs {
            let seed = self.seed.wrapping_add(run);
            let (other, _) = self
                .one(seed, took, &setup, &program)
                .map_err(|why| format!("in a run with faults (seed {seed}): {why}"))?;
            if other != result {
                return Err(format!(
                    "the result with faults (seed {seed}) is {other:?}, but without faults it is {result:?}"
                )
                .into());
            }
        }
        Ok(result)
    }

    /// What happens in a run and when, the last first.
    fn faults(&self, within: Duration, random: &mut Prng) -> Vec<(Duration, Fault)> {
        let nanos = u64::try_from(within.as_nanos()).unwrap_or(u64::MAX).max(1);
        let mut faults: Vec<_> = (0..self.kills + self.outages)
            .map(|number| {
                let outage = OUTAGES[random.below(OUTAGES.len() as u64) as usize];
                let fault = if number < self.kills { Fault::Loss } else { outage };
                (Duration::from_nanos(random.below(nanos)), fault)
            })
            .collect();
        for _ in 0..self.stops {
            let fault = *random.pick(&[Fault::Stop, Fault::Drain]);
            faults.push((Duration::from_nanos(random.below(nanos)), fault));
        }
        faults.extend((0..self.recoveries).map(|_| (Duration::from_nanos(random.below(nanos)), Fault::Wave)));
        faults.sort_unstable_by_key(|(at, _)| std::cmp::Reverse(*at));
        faults
    }

    /// One run, with faults within a time.
    fn one<R: PartialEq + Debug + Send + 'static>(
        &self,
        seed: u64,
        within: Duration,
        setup: &Setup,
        program: &Program<R>,
    ) -> Result<(R, Duration), Failure> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?;
        let run = async {
            let (setup, recovers) = (setup.clone(), self.recoveries > 0 && !within.is_zero());
            let (store, every) = (MemoryLocation::new("trial"), within / SAVEPOINTS_PER_RUN);
            let setup = move |peer| match recovers {
                true => setup(peer).savepoints(store.location()).savepoint_every(every).recover_soon(),
                false => setup(peer),
            };
            let cluster = Cluster::simulated(World::new(seed), self.peers, setup).await?;
            cluster.everything_lives_again().await?;
            if let Some(peer) = cluster.peers().next().filter(|_| recovers) {
                peer.savepoint(PATIENCE).await?;
            }
            let program = program.clone();
            let mut run = Run::new(cluster, program);
            (0..self.peers).for_each(|at| run.begin(at));
            let mut random = Prng::new(seed);
            let faults = if within.is_zero() { vec![] } else { self.faults(within, &mut random) };
            run.finish(faults, within, random).await
        };
        runtime.block_on(run.boxed_local())
    }
}

struct Run<R> {
    cluster: Cluster,
    program: Program<R>,
    running: Vec<Option<JoinHandle<Result<R, JobError>>>>,
    /// The jobs of those, once they have begun.
    jobs: Vec<Arc<Mutex<Option<Job>>>>,
    results: Vec<R>,
    /// The machine that is shutting down gracefully, and the task that waits for that.
    stopping: Option<(usize, JoinHandle<()>)>,
    /// Machines that have left and are not back yet. The job can end without them.
    absent: BTreeSet<usize>,
    /// The processes that the program has killed: the machine, how it returns, and the time of death.
    crashed: VecDeque<(usize, Fault, Instant)>,
    crashes: usize,
    /// Whether the cluster has yet to recover from a fault.
    is_degraded: bool,
    /// The machines that a wave has destroyed, until they are replaced.
    destroyed: Vec<usize>,
}

impl<R: PartialEq + Debug + Send + 'static> Run<R> {
    fn new(cluster: Cluster, program: Program<R>) -> Self {
        Self {
            cluster,
            program,
            running: vec![],
            jobs: vec![],
            results: vec![],
            stopping: None,
            absent: BTreeSet::new(),
            crashed: VecDeque::new(),
            crashes: 0,
            is_degraded: false,
            destroyed: vec![],
        }
    }

    /// Starts the program on a machine.
    fn begin(&mut self, at: usize) {
        let (peer, program) = (self.cluster.peer(at).clone(), self.program.clone());
        let begun = Arc::new(Mutex::new(None));
        self.jobs.resize_with(self.jobs.len().max(at + 1), Arc::default);
        self.jobs[at] = begun.clone();
        let main = async move {
            let job = Job::on(peer).await?;
            *lock(&begun) = Some(job.clone());
            let ended = program(job.clone()).await;
            if ended.is_err() {
                // A real process does the same when `main` returns.
                job.quit(VOTE_LEASES).await;
                job.leave(Departure::Leave).await;
            }
            ended
        };
        let main = self.cluster.process(at).spawn(main);
        self.running.resize_with(self.running.len().max(at + 1), || None);
        self.running[at] = Some(main);
    }

    async fn finish(
        mut self,
        mut faults: Vec<(Duration, Fault)>,
        within: Duration,
        mut random: Prng,
    ) -> Result<(R, Duration), Failure> {
        let begun = Instant::now();
        let mut failed: Option<(usize, Fault, Instant)> = None;
        let mut wave_at: Option<Instant> = None;
        let peers = self.running.len();
        while self.results.is_empty() || self.results.len() + self.absent.len() < peers {
            self.replace_crashed().await?;
            self.restart_superseded().await?;
            self.reap().await?;
            let is_calm = failed.is_none() && self.crashed.is_empty();
            if is_calm && self.is_degraded && self.cluster.is_well() {
                self.is_degraded = false;
                // The job has stood still. Otherwise all later faults would strike before it makes progress again.
                let pause = wave_at.take().map_or(Duration::ZERO, |at| at.elapsed());
                faults.iter_mut().for_each(|(at, _)| *at += pause);
                if !(0..peers).any(|at| self.is_ending(at)) {
                    self.absent.clear();
                }
            }
            let has_stopped = self.stopping.as_ref().is_none_or(|(_, stop)| stop.is_finished());
            match failed {
                Some((at, fault, since)) if since.elapsed() >= AWAY && has_stopped => {
                    self.mend(at, fault).await?;
                    failed = None;
                }
                // Before all is whole, another lost disk might be one more than a cluster outlives.
                None if let Some((_, fault)) =
                    faults.pop_if(|(at, _)| is_calm && begun.elapsed() >= *at && self.cluster.is_well()) =>
                {
                    let at = usize::try_from(random.below(peers as u64))?;
                    // One that has ended cannot fail, nor one that all others take for ended.
                    let can_fail = |at: usize| self.running[at].is_some() && !self.is_ending(at);
                    if can_fail(at) && (fault != Fault::Wave || (0..peers).all(can_fail)) {
                        if fault == Fault::Wave {
                            let spared = usize::try_from(random.below(peers.div_ceil(2) as u64))?;
                            self.destroyed = (at..at + peers - spared).map(|at| at % peers).collect();
                            wave_at = Some(Instant::now());
                        }
                        tracing::info!(node = %self.cluster.node(at), ?fault,
                            "the trial is injecting a machine failure");
                        self.fail(at, fault);
                        failed = Some((at, fault, Instant::now()));
                    }
                }
                _ => {}
            }
            let (most, more) = LONGEST;
            if begun.elapsed() > if within.is_zero() { most } else { within * 3 + more } {
                return Err(
                    format!("{} of {peers} processes did not finish", peers - self.results.len()).into()
                );
            }
            sleep(CONDITION_POLL).await;
        }
        let took = begun.elapsed();
        let first = self.results.pop().ok_or("a trial needs at least one machine")?;
        match self.results.iter().find(|other| **other != first) {
            Some(other) => {
                Err(format!("one process returned {first:?}, but another returned {other:?}").into())
            }
            None => Ok((first, took)),
        }
    }

    fn fail(&mut self, at: usize, fault: Fault) {
        self.is_degraded = true;
        match fault {
            Fault::Loss | Fault::Restart => {
                self.running[at] = None;
                self.cluster.kill(at);
            }
            Fault::Wave => self.destroyed.clone().into_iter().for_each(|at| self.fail(at, Fault::Loss)),
            Fault::Pause => self.cluster.process(at).freeze(),
            Fault::Isolation => self.cluster.isolate(at),
            Fault::Stop | Fault::Drain => {
                let (peer, job) = (self.cluster.peer(at).clone(), lock(&self.jobs[at]).clone());
                let stop = self.cluster.process(at).spawn(async move {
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

    fn is_stopping(&self, at: usize) -> bool {
        self.stopping.as_ref().is_some_and(|(stopping, _)| *stopping == at)
    }

    /// Finds the processes that the program has killed, and starts their successors after a while.
    async fn replace_crashed(&mut self) -> Result<(), Failure> {
        for at in 0..self.running.len() {
            if self.running[at].is_none() || !self.cluster.process(at).is_killed() {
                continue;
            }
            self.crashes += 1;
            if self.crashes > MAX_CRASHES {
                return Err(format!("the program killed its process more than {MAX_CRASHES} times").into());
            }
            let keeps_disk = self.is_degraded || self.running.len() < 3;
            let fault = if keeps_disk { Fault::Restart } else { Fault::Loss };
            self.fail(at, fault);
            if !self.is_stopping(at) {
                self.crashed.push_back((at, fault, Instant::now()));
            }
        }
        while let Some((at, fault, _)) = self.crashed.pop_front_if(|(.., since)| since.elapsed() >= AWAY) {
            self.mend(at, fault).await?;
        }
        Ok(())
    }

    /// Whether a process has been stopped because its cluster is being restored.
    fn is_superseded(&self, at: usize) -> bool {
        let has_ended = |shared: &Shared| shared.is_superseded() && shared.own.over().is_some();
        self.running[at].is_some() && has_ended(&self.cluster.peer(at).shared)
    }

    /// Starts the program again in the survivors of a wave. A real process never sees the errors of its old peer.
    async fn restart_superseded(&mut self) -> Result<(), Failure> {
        while let Some(at) = (0..self.running.len()).find(|at| self.is_superseded(*at)) {
            self.fail(at, Fault::Restart);
            self.mend(at, Fault::Restart).await?;
        }
        Ok(())
    }

    async fn mend(&mut self, at: usize, fault: Fault) -> Result<(), Failure> {
        match fault {
            Fault::Loss => self.cluster.replace_unjoined(at).await?,
            Fault::Restart => self.cluster.restart_unjoined(at).await?,
            Fault::Wave => {
                for at in std::mem::take(&mut self.destroyed) {
                    self.cluster.replace_unjoined(at).await?;
                    self.begin(at);
                }
            }
            Fault::Pause => self.cluster.process(at).thaw(),
            Fault::Isolation => self.cluster.heal_all(),
            Fault::Stop | Fault::Drain => {
                self.stopping = None;
                // It is no longer absent if it received the result while it shut down.
                if self.absent.contains(&at) {
                    self.fail(at, Fault::Restart);
                    self.cluster.restart_unjoined(at).await?;
                    self.begin(at);
                }
            }
        }
        if matches!(fault, Fault::Loss | Fault::Restart) {
            self.begin(at);
        }
        Ok(())
    }

    /// Whether nothing is left for a process to do but to leave.
    fn is_ending(&self, at: usize) -> bool {
        self.jobs.get(at).is_some_and(|job| lock(job).as_ref().is_some_and(Job::is_ending))
    }

    /// Notes the results of processes that have ended.
    async fn reap(&mut self) -> Result<(), Failure> {
        for at in 0..self.running.len() {
            let is_killed = self.cluster.process(at).is_killed();
            if let Some(main) = self.running[at].take_if(|main| main.is_finished() && !is_killed) {
                let node = self.cluster.node(at);
                let ended = main.await.map_err(|e| format!("the program panicked on {node}: {e}"))?;
                if ended.is_err() && self.is_stopping(at) {
                    continue;
                }
                self.absent.remove(&at);
                let cause = lock(&self.jobs[at]).as_ref().and_then(Job::ended_by);
                self.results.push(ended.map_err(|e| match cause {
                    Some(cause @ JobError::Failed(_)) if !matches!(e, JobError::Failed(_)) => {
                        format!("the program failed on {node}: {e}; {cause}")
                    }
                    _ => format!("the program failed on {node}: {e}"),
                })?);
                self.cluster.kill(at);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Job, Trial};
    use std::time::Duration;

    #[test]
    fn machines_are_lost_one_after_the_other_and_never_too_many_at_once() {
        let program = async |job: Job| {
            tokio::time::sleep(Duration::from_secs(20)).await;
            job.finish(()).await
        };
        let program = move |job| program(job);
        Trial::of(3).runs(1).kills(8).outages(0).run(|peer| peer, program).unwrap();
    }
}
