//! A job stores, passes on and releases values under faults, and its cluster then scales in.
//!
//! The disks must hold the reachable values as often as configured, and little else. A drain whose links can carry the
//! sole copies in about half of its deadline must lose nothing. The checker knows the values from the program, and
//! measures the simulated disks.

use futures_util::future::join_all;
use serde_bytes::ByteBuf;
use standin::actor::Copies;
use standin::canary::Mistake;
use standin::job::{self, Job, JobError, Stored};
use standin::testing::{Cluster, Prng, Supervisor, World};
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::scenario::{COVERED, Checked, Scenario};
use crate::trace::Trace;

pub const SCENARIO: Scenario = Scenario { command: "data", play: |seed, trace| Box::pin(play(seed, trace)) };

const DISK_USE: &str = "disk_use_follows_reachable_data";
const DRAINS: &str = "a_drain_loses_nothing";
const VALUES: u64 = 120;
const VALUE_BYTES: u64 = 240_000;
/// What a disk may hold apart from values: the job's actors and the logs of its stages.
const RECORD_BYTES: u64 = 250_000;
/// Repairs end within this time, and so does the wait before a trim.
const QUIET: Duration = Duration::from_secs(150);
const DRAIN_DEADLINE: Duration = Duration::from_secs(15);
const SOLE_COPY_SECONDS: u64 = 8;
/// In bytes per second. A simulated link drops nothing, so heartbeats and requests wait behind the 64 KiB with which a
/// connection starts. On a much slower link they would time out.
const LOWEST_RATE: u64 = 160_000;

pub fn detector_of(mistake: Mistake) -> Option<&'static str> {
    match mistake {
        Mistake::RepairsUnranked => Some(DRAINS),
        Mistake::NeededCopyTrimmed => Some(DISK_USE),
        _ => None,
    }
}

type Link = Vec<Stored<ByteBuf>>;

fn content(number: u64) -> ByteBuf {
    let mut random = Prng::new(number);
    ByteBuf::from(Vec::from_iter((0..VALUE_BYTES / 8).flat_map(|_| random.below(u64::MAX).to_le_bytes())))
}

/// Copies values to new ones. Each attempt also writes bytes that no result refers to.
async fn copy(job: &Job, link: Link) -> Result<Link, JobError> {
    let stage = job.run_async("copy", link, |handle, task| async move {
        let value = task.fetch(&handle).await?;
        if task.index() % 10 == 0 {
            let mut writer = task.writer();
            writer.write(&value).await?;
            writer.finish().await?;
        }
        sleep(Duration::from_millis(400)).await;
        Ok(task.store(&value)?)
    });
    stage.fetch_on_demand().await
}

async fn main(job: Job) -> Result<Link, JobError> {
    let job = &job;
    let first = job.run("fill", 0..VALUES, |number, task| Ok(task.store(&content(*number))?)).await?;
    let second = job.scope("link", || copy(job, first.clone())).await?;
    job.release(&first).await?;
    let last = job.iterate("rounds", second.clone(), |round, link| async move {
        let link = copy(job, link).await?;
        Ok(if round == 1 { Break(link) } else { Continue(link) })
    });
    let last = last.await?;
    job.release(&second).await?;
    Ok(last)
}

struct DataRun {
    world: World,
    supervisor: Supervisor<Result<Link, JobError>>,
    machines: usize,
    /// The number of disks that should have each value.
    copies: usize,
    random: Prng,
    trace: Trace,
}

async fn play(seed: u64, trace: Trace) -> Checked {
    let (world, mut random) = (World::new(seed), Prng::new(seed));
    let (machines, setting, copies) = *random.pick(&[
        (5, Copies::Majority, 3),
        (7, Copies::Majority, 4),
        (5, Copies::Count(1), 2),
        (6, Copies::Count(2), 3),
    ]);
    trace.say(format_args!("{machines} machines, {setting:?}"));
    let setup = move |peer| job::kinds(peer).max_voters(7).value_copies(setting);
    let cluster = Cluster::simulated(world.clone(), machines, setup).await?;
    cluster.everything_lives_again().await?;
    let supervisor = Supervisor::start(cluster, |_, peer| async { main(Job::on(peer).await?).await });
    let mut run = DataRun { world, supervisor, machines, copies, random, trace };
    for _ in 0..=run.random.below(3) {
        run.inject_fault().await?;
    }
    let outcome = timeout(QUIET * 4, run.supervisor.outcome(0)).await;
    let outcome = outcome.ok().flatten().ok_or("jobs_make_progress: the job has no result")?;
    let link = outcome.map_err(|error| format!("no_panic: {error}"))?;
    let link = link.map_err(|error| format!("programs_do_not_fail: {error}"))?;
    sleep(QUIET).await;
    run.check_disk_use()?;
    run.scale_in(&link).await?;
    Ok(run.supervisor.cluster.nothing_was_violated()?)
}

impl DataRun {
    fn covers(&self, situation: &str) {
        self.trace.say(format_args!("{COVERED}{situation}"));
    }

    /// One machine at a time is away, and its copies are replaced before the next fault.
    async fn inject_fault(&mut self) -> Checked {
        sleep(Duration::from_millis(self.random.below(12_000))).await;
        let at = self.random.below(self.machines as u64) as usize;
        self.supervisor.kill(at);
        sleep(Duration::from_secs(*self.random.pick(&[0, 3, 45]))).await;
        if self.random.chance(50) {
            self.covers("disks replaced");
            self.supervisor.replace(at).await?;
        } else {
            self.covers("disks returned");
            self.supervisor.restart(at).await?;
        }
        sleep(Duration::from_secs(5)).await;
        Ok(self.supervisor.cluster.everything_lives_again().await?)
    }

    fn check_disk_use(&self) -> Checked {
        let cluster = &self.supervisor.cluster;
        let disks =
            Vec::from_iter((0..self.machines).map(|at| self.world.disk(cluster.dir(at)).stored_bytes()));
        let needed = VALUES * VALUE_BYTES * self.copies as u64;
        if !(needed..needed + RECORD_BYTES * self.machines as u64).contains(&disks.iter().sum()) {
            return Err(format!("{DISK_USE}: the disks hold {disks:?} for {needed} bytes of copies").into());
        }
        Ok(())
    }

    fn limit_links_to(&self, receivers: &[usize], rate: Option<u64>) {
        let cluster = &self.supervisor.cluster;
        for (from, to) in (0..self.machines).flat_map(|from| receivers.iter().map(move |to| (from, *to))) {
            self.world.network().set_rate(cluster.host(from), cluster.host(to), rate);
        }
    }

    /// Drains as many machines as have each value, so that some values are on none of the others.
    async fn scale_in(&mut self, link: &Link) -> Checked {
        let mut others = Vec::from_iter(0..self.machines);
        let take = |_| others.remove(self.random.below(others.len() as u64) as usize);
        let leavers = Vec::from_iter((0..self.copies).map(take));
        let cluster = &self.supervisor.cluster;
        let values = cluster.peer(0).actors().into_iter().filter(|it| it.id.key().contains("-stored#"));
        let is_sole =
            |id| others.iter().all(|at| cluster.chunks_held(*at, &id).is_ok_and(|count| count == 0));
        let sole = values.map(|value| value.id).filter(|id| is_sole(id.clone())).count() as u64;
        let rate = (sole * VALUE_BYTES / SOLE_COPY_SECONDS / self.copies as u64).max(LOWEST_RATE);
        self.trace.say(format_args!("{leavers:?} drain with {sole} sole values at {rate} bytes per second"));
        if sole > 0 {
            self.covers("sole copies drained");
        }
        self.limit_links_to(&others, Some(rate));
        let drain = |at: &usize| {
            let peer = cluster.peer(*at).clone();
            cluster.process(*at).spawn(async move { peer.drain(DRAIN_DEADLINE).await })
        };
        join_all(leavers.iter().map(drain)).await;
        let reader = cluster.peer(others[0]).clone();
        leavers.into_iter().for_each(|at| self.supervisor.kill(at));
        self.limit_links_to(&others, None);
        let read_all = async {
            let job = Job::on(reader).await?;
            for (handle, number) in link.iter().zip(0..) {
                if job.fetch(handle).await? != content(number) {
                    return Ok(Some(number));
                }
            }
            Ok::<_, JobError>(None)
        };
        match timeout(QUIET, read_all).await {
            Ok(Ok(None)) => Ok(()),
            outcome => Err(format!("{DRAINS}: reading the values gave {outcome:?}").into()),
        }
    }
}
