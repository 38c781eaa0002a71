//! The survivors of a lost machine stop together during a task's step. The restarted job must not repeat that step.

use futures_util::future::try_join_all;
use serde_bytes::ByteBuf;
use standin::Peer;
use standin::job::{self, Job, JobError};
use standin::testing::{Cluster, PATIENCE, Prng, Supervisor, World};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::scenario::Checked;
use crate::trace::Trace;
use crate::work::lock;

const STEPS: u64 = 5;
const STEP: Duration = Duration::from_secs(4);
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The shortest deadline with which the manual promises the last save.
const LEAVE_WITHIN: Duration = Duration::from_secs(15);
/// Departures within this time count as simultaneous.
const TOGETHER_MS: u64 = 200;

#[derive(Default)]
struct StepLog {
    /// The machine of the latest attempt.
    host: Option<usize>,
    finished: Vec<u64>,
}

async fn main(machine: usize, peer: Peer, bytes: usize, log: Arc<Mutex<StepLog>>) -> Result<(), JobError> {
    let job = Job::on(peer).await?;
    let stage = job.run_async("steps", [()], move |(), task| {
        let log = log.clone();
        async move {
            lock(&log).host = Some(machine);
            for step in task.restore::<(u64, ByteBuf)>()?.map_or(0, |(next, _)| next)..STEPS {
                sleep(STEP).await;
                lock(&log).finished.push(step);
                task.save(&(step + 1, ByteBuf::from(vec![7; bytes])))?;
            }
            Ok(())
        }
    });
    stage.grace_period(GRACE_PERIOD).await.map(drop)
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let (mut random, log) = (Prng::new(seed), Arc::<Mutex<StepLog>>::default());
    let (machines, bytes, shared) = (*random.pick(&[3, 3, 4, 5]), *random.pick(&[0, 20_000]), log.clone());
    let cluster = Cluster::simulated(World::new(seed), machines, job::kinds).await?;
    cluster.everything_lives_again().await?;
    let mut supervisor = Supervisor::start(cluster, move |at, peer| main(at, peer, bytes, shared.clone()));
    sleep(STEP).await;
    let host = lock(&log).host.ok_or("jobs_make_progress: the task has not started")?;
    let lost = (host + 1 + random.below(machines as u64 - 1) as usize) % machines;
    trace.say(format_args!("peer-{} of {machines} is lost, and peer-{} runs the task", lost + 1, host + 1));
    supervisor.kill(lost);
    sleep(Duration::from_millis(random.below(8000))).await;
    trace.say("the survivors leave");
    let survivors = supervisor.supervised();
    let departures = survivors.iter().map(|&at| {
        let (peer, delay_ms) = (supervisor.cluster.peer(at).clone(), random.below(TOGETHER_MS));
        supervisor.cluster.process(at).spawn(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            peer.leave(LEAVE_WITHIN).await
        })
    });
    let outcomes = try_join_all(departures).await?;
    trace.say(format_args!("they have left: {outcomes:?}"));
    survivors.iter().for_each(|at| supervisor.kill(*at));
    for at in survivors {
        supervisor.restart(at).await?;
    }
    let outcome = timeout(PATIENCE + STEP * STEPS as u32, supervisor.outcome(host)).await;
    if !matches!(outcome, Ok(Some(Ok(Ok(()))))) {
        return Err(format!("the_job_ends: {outcome:?}").into());
    }
    let finished = lock(&log).finished.clone();
    if finished != Vec::from_iter(0..STEPS) {
        return Err(format!("finished_work_is_kept: the task has run the steps {finished:?}").into());
    }
    Ok(supervisor.cluster.nothing_was_violated()?)
}
