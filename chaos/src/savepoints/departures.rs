//! A job repeatedly leaves or fails, and continues on new machines. No finished stage may run again,
//! and a ledger must keep every entry that it has confirmed while the peers were leaving.
//!
//! There are no periodic savepoints, so only the departure can save that work. The store may be down at that time, or
//! so slow that the previous recovery is still downloading. It always heals well before the departure's deadline.
//! Or it stays so slow that the departure has time for only one savepoint.

use futures_util::future::try_join_all;
use serde_bytes::ByteBuf;
use standin::actor::ActorRef;
use standin::job::{Job, Stored};
use standin::testing::{IdenticalMachines, Prng, Process, World};
use standin::{Builder, Placement};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

use super::fleet::SMALL_STATE_BYTES;
use super::program::{Append, Ledger, Seal, block, register};
use super::record::Record;
use super::store::{Access, Store};
use crate::scenario::Checked;
use crate::trace::Trace;

/// Longer than any outage, so that none of them fences the cluster.
const RECOVER_AFTER: Duration = Duration::from_secs(60);
/// A departure waits for its savepoint for half of this time, which is as long as a failed job waits.
const LEAVE_WITHIN: Duration = Duration::from_secs(60);
/// One savepoint of this duration fits into the wait of a departure or of a failed job, but two do not.
const SLOW_SAVEPOINT: Duration = Duration::from_secs(24);
/// The store is healthy within this time after the start of a departure.
const HEALS_WITHIN_MS: u64 = 15_000;
/// The limit for each step of a run.
const DEADLINE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(100);
const VALUES: u64 = 24;
/// The number of savepoints that retention keeps.
const RETAINED: usize = 3;

struct DepartureRun {
    machines: IdenticalMachines,
    size: usize,
    jobs: Vec<(Job, Process)>,
    store: Store,
    record: Record,
    random: Prng,
    generation: u64,
    /// The generation in which each stage has first finished. That number is also its result.
    finished_in: Vec<u64>,
    /// How many of those stages the current processes have run.
    reached: usize,
    values: Vec<Stored<ByteBuf>>,
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let mut run = DepartureRun::new(seed, trace)?;
    run.replace_machines().await?;
    run.save().await?;
    for _ in 0..2 + run.random.below(2) {
        run.add_stage().await?;
        let ledger = run.create_ledger().await?;
        let entries = run.depart(&ledger).await?;
        run.store.conditions().state_upload = Duration::ZERO;
        run.store.conditions().download_ms = *run.random.pick(&[0, 1000, 3000]);
        run.replace_machines().await?;
        run.check_ledger(&ledger, &entries).await?;
    }
    run.store.conditions().download_ms = 0;
    let is_corrupt = run.random.chance(25) && run.corrupt_first_value().await?;
    run.check_values(is_corrupt).await?;
    Ok(run.machines.check()?)
}

impl DepartureRun {
    fn new(seed: u64, trace: Trace) -> Checked<Self> {
        let (mut random, store) = (Prng::new(seed), Store::new(seed));
        let (size, bucket) = (*random.pick(&[1, 3, 3, 5]), store.clone());
        let setup = move |peer: Builder| {
            register(peer.cut_from(SMALL_STATE_BYTES))
                .contacts((0..size).map(IdenticalMachines::addr))
                .bootstrap_expect(size)
                .savepoints(bucket.location_for(0))
                .savepoint_every(DEADLINE * 6)
                .recover_after(RECOVER_AFTER)
        };
        let (machines, record) = (IdenticalMachines::new(World::new(seed), setup)?, Record::new(trace));
        let (jobs, generation, finished_in, reached, values) = Default::default();
        Ok(Self { machines, size, jobs, store, record, random, generation, finished_in, reached, values })
    }

    /// Runs a step of the program in every process. An error or a timeout violates the invariant.
    async fn everywhere<T, F>(&self, invariant: &str, step: impl Fn(Job) -> F) -> Checked<Vec<T>>
    where
        T: Send + 'static,
        F: Future<Output = Checked<T>> + Send + 'static,
    {
        let steps = self
            .jobs
            .iter()
            .map(|(job, process)| async { timeout(DEADLINE, process.spawn(step(job.clone()))).await?? });
        Ok(try_join_all(steps).await.map_err(|e| format!("{invariant}: {e}"))?)
    }

    async fn join(&self, machine: usize) -> Checked<(Job, Process)> {
        loop {
            if let Some(why) = self.machines.error(machine) {
                return Err(why.into());
            }
            if let Some((peer, process)) = self.machines.peer(machine).zip(self.machines.process(machine)) {
                peer.joined(DEADLINE).await?;
                return Ok((process.spawn(Job::on(peer)).await??, process));
            }
            sleep(POLL).await;
        }
    }

    /// Destroys all machines, and replays the program on new ones.
    async fn replace_machines(&mut self) -> Checked {
        self.machines.check()?;
        (0..self.jobs.len()).for_each(|machine| self.machines.destroy(machine));
        self.jobs.clear();
        sleep(POLL).await;
        for machine in 0..self.size {
            self.machines.start(machine, None).await?;
        }
        let joins = (0..self.size).map(async |machine| timeout(DEADLINE, self.join(machine)).await?);
        self.jobs = try_join_all(joins).await.map_err(|e| format!("the_cluster_recovers: {e}"))?;
        self.generation += 1;
        self.reached = 0;
        self.record.trace.say(format_args!("generation {} runs on {} machines", self.generation, self.size));
        let fill = |job: Job| async move {
            Ok(job.run("fill", 0..VALUES, |n, task| Ok(task.store(&block(*n))?)).await?)
        };
        self.values = self.everywhere("the_job_survives", fill).await?.swap_remove(0);
        self.run_stages().await
    }

    async fn add_stage(&mut self) -> Checked {
        self.finished_in.push(self.generation);
        self.run_stages().await
    }

    async fn run_stages(&mut self) -> Checked {
        let generation = self.generation;
        for (stage, expected) in self.finished_in.iter().enumerate().skip(self.reached) {
            let run = |job: Job| async move {
                Ok(job.once(&format!("work {stage}"), move || Ok(generation)).await?)
            };
            if self.everywhere("the_job_survives", run).await?.iter().any(|result| result != expected) {
                return Err(format!(
                    "finished_work_is_kept: stage {stage} of generation {expected} has run again"
                )
                .into());
            }
        }
        self.reached = self.finished_in.len();
        Ok(())
    }

    async fn save(&self) -> Checked {
        let (job, _) = &self.jobs[0];
        job.peer().savepoint(DEADLINE).await.map_err(|e| format!("savepoints_succeed: {e}"))?;
        Ok(())
    }

    async fn create_ledger(&self) -> Checked<ActorRef<Ledger>> {
        let (peer, key) = (self.jobs[0].0.peer(), self.generation.to_string());
        Ok(peer.create(key, Ledger::new(ByteBuf::new()), Placement::Spread).await?)
    }

    async fn check_ledger(&self, ledger: &ActorRef<Ledger>, confirmed: &BTreeSet<u64>) -> Checked {
        let kept = self.jobs[0].0.peer().ask_durable(ledger, Seal, DEADLINE).await;
        let kept = kept.map_err(|e| format!("finished_work_is_kept: {e}"))?;
        match confirmed.difference(&kept).next() {
            Some(entry) => Err(format!("finished_work_is_kept: the ledger has lost entry {entry}").into()),
            None => Ok(()),
        }
    }

    /// Returns the entries that the ledger has confirmed during a departure.
    async fn depart(&mut self, ledger: &ActorRef<Ledger>) -> Checked<BTreeSet<u64>> {
        let (fails, is_slow) = (self.random.chance(40), self.random.chance(30));
        let fault_ms = if is_slow { 0 } else { self.random.below(HEALS_WITHIN_MS) };
        let access = match !is_slow && self.random.chance(50) {
            true => *self.random.pick(&[Access::ReadOnly, Access::Refused, Access::Silent]),
            false => Access::Open,
        };
        self.store.conditions().for_all = access;
        let download_ms = self.store.conditions().download_ms;
        self.record.trace.say(format_args!(
            "fails: {fails}; slow: {is_slow}; {access:?} with reads of {download_ms} ms for {fault_ms} ms"
        ));
        self.record.covers(if fails { "jobs that failed" } else { "jobs that left" });
        if access != Access::Open {
            self.record.covers("departures during an outage");
        }
        if is_slow {
            self.store.conditions().state_upload = SLOW_SAVEPOINT;
            self.record.covers("departures with time for one savepoint");
        } else if download_ms > 0 {
            self.record.covers("departures after a slow recovery");
        }
        let heal = async {
            sleep(Duration::from_millis(fault_ms)).await;
            self.store.conditions().for_all = Access::Open;
            self.store.conditions().download_ms = 0;
        };
        // The next generation shows whether the work was saved, whatever these calls return.
        let departures = self.everywhere("calls_end", |job| async move {
            match fails {
                true => drop(job.fail("a deliberate failure").await),
                false => drop(job.peer().leave(LEAVE_WITHIN).await),
            }
            Ok(())
        });
        let append = async {
            let (peer, mut confirmed) = (self.jobs[0].0.peer(), BTreeSet::new());
            for entry in 0.. {
                let Ok(true) = peer.ask_durable(ledger, Append(entry), DEADLINE).await else { break };
                confirmed.insert(entry);
                sleep(POLL).await;
            }
            confirmed
        };
        let (departed, (), confirmed) = tokio::join!(biased; departures, heal, append);
        departed.map(|_| confirmed)
    }

    /// Corrupts a pack that all savepoints share, and recovers from them. An older one has nothing to offer then, so
    /// no stage may be rolled back. Returns false if the first value is not in exactly one pack.
    async fn corrupt_first_value(&mut self) -> Checked<bool> {
        for _ in 0..RETAINED {
            self.add_stage().await?;
            self.save().await?;
        }
        // Older savepoints are deleted in the background.
        sleep(POLL * 50).await;
        let (objects, value) = (&self.store.objects, block(0));
        let sample = &value[100..116];
        let mut copies = objects.paths().into_iter().filter_map(|path| {
            let bytes = objects.get(&path)?;
            Some((path, bytes.windows(sample.len()).position(|window| window == sample)?, bytes))
        });
        let (Some((path, at, mut bytes)), None) = (copies.next(), copies.next()) else { return Ok(false) };
        bytes[at] ^= 1;
        objects.set(&path, Some(bytes));
        self.record.covers("corrupt shared packs");
        let records = self.store.records();
        self.replace_machines().await?;
        sleep(RECOVER_AFTER * 3 / 2).await;
        if self.store.records() > records + 1 {
            return Err(
                "nothing_is_rolled_back: the generation was closed, although no savepoint is intact".into()
            );
        }
        Ok(true)
    }

    async fn check_values(&self, is_first_corrupt: bool) -> Checked {
        let read = |job: Job| {
            let values = self.values.clone();
            async move {
                for (n, handle) in (0..).zip(values) {
                    match job.fetch(&handle).await {
                        Ok(bytes) if bytes == block(n) => {}
                        Ok(_) => return Err(format!("value {n} has other bytes").into()),
                        Err(_) if n == 0 && is_first_corrupt => {}
                        Err(e) => return Err(format!("value {n}: {e}").into()),
                    }
                }
                Ok(())
            }
        };
        self.everywhere("results_are_right", read).await.map(drop)
    }
}
