//! A job's whole program on simulated machines that die.

mod plan;
mod run;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use self::plan::RunTimes;
use self::run::{Run, RunFailure};
use crate::error::Failure;
use crate::job::{Job, JobError, kinds};
use crate::peer::Builder;
use crate::testing::cluster::Setup;
use crate::testing::{Cluster, MemoryLocation, PATIENCE, World};
use crate::util::prng::Prng;

type Program<R> = Arc<dyn Fn(Job) -> BoxFuture<'static, Result<R, JobError>> + Send + Sync>;

/// The default of [`Trial::tolerates`].
const TOLERATED: Duration = Duration::from_secs(2);

/// The number of periodic savepoints in the time that the program takes without faults.
const SAVEPOINTS_PER_RUN: u32 = 16;

/// Tests a job's program under injected faults, in a simulation.
///
/// The program runs on several simulated machines concurrently. The first run has no faults. In each further run,
/// machines die and are replaced with empty disks, processes are restarted or paused, and links are cut. Every process
/// must return the same result in every run, unless the job has ended while that process was away.
///
/// A fault lasts from 10 ms to 15 minutes, on a logarithmic scale. It starts at a random time, or just as an actor is
/// created, a stage starts or the job ends. A long fault may exceed the program's own deadlines; see
/// [`Trial::tolerates`].
///
/// Simulated time jumps ahead whenever all tasks are waiting, so only computation takes real time. When a fault has
/// lasted 40 s and holds up the job, the clocks skip to its last seconds, as if all machines were suspended.
///
/// Blocking tasks take no simulated time, so a fault can interrupt only `run_async` tasks.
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
    tolerated: Duration,
}

impl Trial {
    /// Creates a trial with `peers` machines. By default it has ten runs with faults. In each of them, one machine dies
    /// with its disk, and one has an [outage](Trial::outages).
    pub fn of(peers: usize) -> Self {
        Self { peers, runs: 10, kills: 1, outages: 1, stops: 0, seed: 1, recoveries: 0, tolerated: TOLERATED }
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
    /// The machine's process is killed and restarted, or paused; or the machine is cut off in one or both directions;
    /// or the whole network fails.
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

    /// Sets the length of the longest fault that the program must survive without an error. The default is 2 s.
    ///
    /// A longer fault may exceed a deadline of the program, such as the 30 s of a plain `ask` or a task's timeout. If
    /// the program then fails with a timeout, a failed task or a panic, the trial repeats that run with its faults
    /// shortened to this length. A wrong result, lost data or a job that never ends always fails the trial.
    ///
    /// Pass [`Duration::MAX`] for a program that must outlast every outage, for example with [`Job::retry`].
    #[must_use]
    pub fn tolerates(mut self, length: Duration) -> Self {
        self.tolerated = length;
        self
    }

    /// Sets the random seed. The default is 1. The same seed repeats the trial exactly, if the program is
    /// deterministic; see [`World`].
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
        let one = |seed, calm, longest| self.one(seed, calm, longest, &setup, &program);
        let no_faults = RunTimes::default();
        let (result, calm) = one(self.seed, &no_faults, Duration::ZERO).map_err(|failure| failure.why)?;
        for run in 1..=self.runs {
            let seed = self.seed.wrapping_add(run);
            let outcome = match one(seed, &calm, Duration::MAX) {
                Err(RunFailure { why, gave_up_after: Some(length) }) if length > self.tolerated => {
                    crate::info!(seed, ?length, %why, "the program gave up; repeating the run with shorter faults");
                    one(seed, &calm, self.tolerated)
                }
                outcome => outcome,
            };
            let (other, _) =
                outcome.map_err(|failure| format!("in a run with faults (seed {seed}): {}", failure.why))?;
            if other != result {
                return Err(format!(
                    "the result with faults (seed {seed}) is {other:?}, but without faults it is {result:?}"
                )
                .into());
            }
        }
        Ok(result)
    }

    /// One run, with faults of at most the `longest` length. It has none if `calm` has no times yet.
    fn one<R: PartialEq + Debug + Send + 'static>(
        &self,
        seed: u64,
        calm: &RunTimes,
        longest: Duration,
        setup: &Setup,
        program: &Program<R>,
    ) -> Result<(R, RunTimes), RunFailure> {
        let within = calm.took;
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
            let mut random = Prng::new(seed);
            let mut faults = if within.is_zero() { vec![] } else { self.draw_faults(calm, &mut random) };
            faults.iter_mut().for_each(|planned| planned.length = planned.length.min(longest));
            Run::start(cluster, program.clone(), self.peers, random).finish(faults, within).await
        };
        runtime.block_on(run.boxed_local())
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
