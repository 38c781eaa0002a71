//! The job of the `slow` scenario, and the record of the work that its tasks do.
//!
//! It stores some data, and then runs long tasks that never save beside short ones.

use serde_bytes::ByteBuf;
use standin::Peer;
use standin::job::{Job, JobError};
use standin::testing::Prng;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::plan::FAULT_TIME;
use crate::work::lock;

pub(super) const VALUES: u64 = 10;
const VALUE_BYTES: u64 = 400_000;
const STEP: Duration = Duration::from_secs(1);
/// The steps that the long tasks have done when the faults begin, and in total.
const HEAD_START: u64 = 25;
pub(super) const LONG_STEPS: u64 = HEAD_START + FAULT_TIME.as_secs() + 10;
/// Each machine has room for this many long tasks, and there are fewer tasks than machines.
pub(super) const LONG_SLOTS: u64 = 2;
/// Throughput is measured over this time, which begins when the cluster has had time to recover from the event.
pub(super) const WINDOW: Duration = Duration::from_secs(20);

#[derive(Default)]
struct Work {
    /// Each step of a long task, as its task and number.
    long_steps: BTreeSet<(u64, u64)>,
    repeated: u64,
    /// The machine and the end of each short task.
    short_tasks: Vec<(usize, Instant)>,
    outcome: Option<bool>,
}

/// Clones share it.
#[derive(Clone, Default)]
pub(super) struct WorkLog(Arc<Mutex<Work>>);

impl WorkLog {
    pub(super) fn has_head_start(&self) -> bool {
        lock(&self.0).long_steps.contains(&(0, HEAD_START))
    }

    /// Whether the first process to finish had the right results.
    pub(super) fn outcome(&self) -> Option<bool> {
        lock(&self.0).outcome
    }

    pub(super) fn repeated_seconds(&self) -> u64 {
        lock(&self.0).repeated
    }

    /// The longest time since `began` in which none of these machines has finished a short task.
    pub(super) fn longest_standstill(&self, machines: &[usize], began: Instant) -> Duration {
        let work = lock(&self.0);
        let ends = work.short_tasks.iter().filter(|(machine, at)| machines.contains(machine) && *at > began);
        let last = (!machines.is_empty()).then(Instant::now);
        let times = Vec::from_iter([began].into_iter().chain(ends.map(|(_, at)| *at)).chain(last));
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// The recent short tasks of these machines, in percent of what they could have run.
    pub(super) fn recent_throughput(&self, machines: &[usize]) -> Option<u64> {
        let work = lock(&self.0);
        let is_recent =
            |(machine, at): &&(usize, Instant)| machines.contains(machine) && at.elapsed() < WINDOW;
        let done = work.short_tasks.iter().filter(is_recent).count() as u64;
        (done * 100).checked_div(machines.len() as u64 * WINDOW.as_secs())
    }
}

/// A process that loses its membership ends without an outcome.
pub(super) async fn run(peer: Peer, machine: usize, machines: usize, log: WorkLog) {
    match stages(peer, machine, machines as u64, log.clone()).await {
        Err(JobError::Call(_) | JobError::Wait(_)) => {}
        outcome => _ = lock(&log.0).outcome.get_or_insert(outcome.is_ok_and(|is_right| is_right)),
    }
}

async fn stages(peer: Peer, machine: usize, machines: u64, log: WorkLog) -> Result<bool, JobError> {
    peer.joined(Duration::from_secs(3600)).await.map_err(JobError::Wait)?;
    let job = Job::on(peer).await?;
    let ballast = job.run_async("ballast", 0..VALUES, |n, task| async move {
        sleep(STEP).await;
        let mut random = Prng::new(n);
        let bytes = (0..VALUE_BYTES / 8).flat_map(|_| random.any().to_le_bytes());
        Ok(task.store(&ByteBuf::from(Vec::from_iter(bytes)))?)
    });
    let _handles = ballast.concurrency(1).await?;
    let (long_log, long_tasks) = (log.clone(), 0..machines - 1);
    let long = job.run_async("long", long_tasks.clone(), move |n, _| {
        let log = long_log.clone();
        async move {
            for step in 0..LONG_STEPS {
                sleep(STEP).await;
                let mut work = lock(&log.0);
                work.repeated += u64::from(!work.long_steps.insert((n, step)));
            }
            Ok(n)
        }
    });
    let short_tasks = 0..(machines + 1) * LONG_STEPS;
    let short = job.run_async("short", short_tasks.clone(), move |n, _| {
        let log = log.clone();
        async move {
            sleep(STEP).await;
            lock(&log.0).short_tasks.push((machine, Instant::now()));
            Ok(n)
        }
    });
    let (long, short) = tokio::join!(long.concurrency(LONG_SLOTS as usize), short.concurrency(1));
    Ok(long?.into_iter().eq(long_tasks) && short?.into_iter().eq(short_tasks))
}
