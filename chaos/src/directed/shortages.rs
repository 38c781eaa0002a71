//! Machines that have room for fewer tasks than the stage allows, of which one is killed and restarts.

use standin::Peer;
use standin::job::{self, Job, JobError, TaskError};
use standin::testing::{Cluster, Prng, Supervisor, World};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::scenario::Checked;
use crate::trace::Trace;

pub const NO_COST: &str = "a_shortage_costs_no_attempt";
const ADAPTS: &str = "a_shortage_lowers_the_concurrency";

const MACHINES: usize = 3;
const TASKS: u64 = 300;
const CONCURRENCY: usize = 8;
const DEADLINE: Duration = Duration::from_secs(600);

#[derive(Default)]
struct InjectedShortages {
    /// How many tasks fit on each machine.
    room: [u64; MACHINES],
    /// This task fits nowhere.
    oversized: u64,
    count: AtomicU64,
}

/// Returns the inputs whose tasks have succeeded.
async fn main(at: usize, peer: Peer, injected: Arc<InjectedShortages>) -> Result<Vec<u64>, JobError> {
    let job = Job::on(peer).await?;
    // Each running task holds a clone.
    let memory = Arc::new(());
    let task = move |input: u64, _| {
        let (allocation, injected) = (memory.clone(), injected.clone());
        async move {
            sleep(Duration::from_millis(50)).await;
            let running = Arc::strong_count(&allocation) as u64 - 1;
            if input == injected.oversized || running > injected.room[at] {
                injected.count.fetch_add(1, Relaxed);
                return Err(TaskError::shortage("out of memory"));
            }
            sleep(Duration::from_millis(100 + input * 37 % 200)).await;
            Ok(input)
        }
    };
    let mut outcomes = job.run_async("work", 0..TASKS, task).concurrency(CONCURRENCY).attempts(1).results();
    let mut done = vec![];
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Err(JobError::Task { .. }) => {}
            outcome => done.push(outcome?.1),
        }
    }
    done.sort_unstable();
    job.finish(done.clone()).await.map(|_| done)
}

pub async fn play(seed: u64, trace: Trace) -> Checked {
    let mut random = Prng::new(seed);
    let (room, oversized) = ([(); MACHINES].map(|()| 1 + random.below(4)), random.below(2 * TASKS));
    trace.say(format_args!("the machines have room for {room:?} tasks, and none for task {oversized}"));
    let injected = Arc::new(InjectedShortages { room, oversized, ..InjectedShortages::default() });
    let cluster = Cluster::simulated(World::new(seed), MACHINES, job::kinds).await?;
    cluster.everything_lives_again().await?;
    let shared = injected.clone();
    let mut supervisor = Supervisor::start(cluster, move |at, peer| main(at, peer, shared.clone()));
    let victim = random.below(MACHINES as u64) as usize;
    sleep(Duration::from_millis(random.below(3000))).await;
    supervisor.kill(victim);
    sleep(Duration::from_millis(random.below(2000))).await;
    supervisor.restart(victim).await?;
    let outcome = timeout(DEADLINE, supervisor.outcome((victim + 1) % MACHINES)).await;
    let done = outcome.ok().flatten().ok_or("jobs_make_progress: the job has no result")???;
    let wrong = Vec::from_iter((0..TASKS).filter(|task| done.contains(task) == (*task == oversized)));
    if !wrong.is_empty() {
        return Err(format!("{NO_COST}: the tasks {wrong:?} have the wrong outcome").into());
    }
    // Each of the four processes starts with too many tasks, and then tries one more ever less often.
    let (count, limit) = (injected.count.load(Relaxed), 4 * (CONCURRENCY as u64 + u64::from(TASKS.ilog2())));
    if count > limit {
        return Err(
            format!("{ADAPTS}: {count} attempts have had a shortage, which is more than {limit}").into()
        );
    }
    Ok(supervisor.cluster.nothing_was_violated()?)
}
