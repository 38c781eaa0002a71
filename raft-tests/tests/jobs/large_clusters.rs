//! The figures of docs/reference/scale.md for jobs on many simulated machines. The variable `MACHINES` sets their
//! number.

use serde_bytes::ByteBuf;
use standin::job::{Task, TaskError};
use standin::testing::World;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::crew::{Crew, STEP, cluster_in};
use crate::support::bulk::noise;
use crate::support::usage::{peak_memory, processor_time};
use crate::support::*;

const PROGRESS_BYTES: usize = 2048;
const RESULT_BYTES: usize = 20_000;

fn machines() -> usize {
    std::env::var("MACHINES").map_or(100, |number| number.parse().unwrap())
}

/// Saves after every step.
async fn work(n: u64, steps: u64, task: Task<u64>) -> Result<(), TaskError> {
    let (done, padding): (u64, ByteBuf) = task.restore()?.unwrap_or_else(|| (0, noise(n, PROGRESS_BYTES)));
    for step in done..steps {
        sleep(STEP).await;
        task.save(&(step + 1, padding.clone()))?;
    }
    Ok(())
}

#[test]
#[ignore = "make measure"]
fn measure_a_large_cluster_whose_tasks_save() {
    on_simulated_ground(async {
        let (world, machines) = (World::new(1), machines());
        let mut crew =
            Crew::start_on(cluster_in(&world, machines, |peer| peer).await, move |job, _| async move {
                job.run_async("save", 0..4 * machines as u64, |n, task| work(n, 150, task))
                    .concurrency(4)
                    .await
            });
        let leader = crew.cluster.host(crew.cluster.leader().await.unwrap());
        let (before, started) = (world.network().traffic_of(leader).bytes, Instant::now());
        assert_eq!(crew.result().await.len(), 4 * machines);
        let rate =
            (world.network().traffic_of(leader).bytes - before) as f64 / started.elapsed().as_secs_f64();
        println!(
            "{machines} machines with four tasks each: the leader sends and receives {:.2} MB/s",
            rate / 1e6
        );
        // Without compression, it is more than 4 MB/s.
        assert!(machines > 100 || rate < 3.5e6);
    });
}

#[test]
#[ignore = "make measure"]
fn measure_a_large_cluster_that_loses_a_machine_every_ten_seconds() {
    on_simulated_ground(async {
        let (world, machines) = (World::new(2), machines());
        let mut crew =
            Crew::start_on(cluster_in(&world, machines, |peer| peer).await, move |job, _| async move {
                let task = |n, task| async move { work(n, 300, task).await.map(|()| noise(n, RESULT_BYTES)) };
                let mut results = job.run_async("work", 0..machines as u64, task).concurrency(1).results();
                let mut right = 0;
                while let Some(result) = results.next().await {
                    let (n, bytes) = result?;
                    right += usize::from(bytes == noise(n as u64, RESULT_BYTES));
                }
                Ok(right)
            });
        let started = Instant::now();
        let leader = crew.cluster.leader().await.unwrap();
        // A machine without a vote, the leader, and another voter.
        for (victim, at) in [machines - 1, leader, (leader + 1) % 3].into_iter().zip([5, 15, 25]) {
            tokio::time::sleep_until(started + Duration::from_secs(at)).await;
            crew.kill(victim);
            crew.replace(victim).await.unwrap();
        }
        assert_eq!(crew.result().await, machines);
        let busiest =
            (0..machines).map(|at| world.network().traffic_of(crew.cluster.host(at)).bytes).max().unwrap();
        let (took, busiest) = (started.elapsed(), busiest / 1_000_000);
        println!(
            "{machines} machines: tasks of 30 s took {took:.1?}; the busiest machine has transferred {busiest} MB"
        );
        let process = std::process::id();
        let (cpu, memory) = (processor_time(process), peak_memory(process) as f64 / 1e9);
        println!("the simulation has used {cpu:.0?} of CPU time and {memory:.1} GB of memory");
    });
}
