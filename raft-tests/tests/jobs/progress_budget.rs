//! How many bytes the saved progress of tasks sends.

use serde_bytes::ByteBuf;
use standin::job::{Task, TaskError};
use standin::testing::World;
use std::time::Duration;
use tokio::time::sleep;

use super::crew::{Crew, TaskDiary, cluster_in};
use crate::support::bulk::noise;
use crate::support::*;

const LENGTH: usize = 200_000;

/// Saves its step once a second, in progress that changes completely.
async fn rewrite(diary: TaskDiary, task: Task<()>) -> Result<(), TaskError> {
    let first = task.restore::<(u64, ByteBuf)>()?.map_or(0, |(step, _)| step);
    for step in first.. {
        diary.note(0, step);
        sleep(Duration::from_secs(1)).await;
        task.save(&(step + 1, noise(step, LENGTH)))?;
    }
    Ok(())
}

async fn bytes_per_second(world: &World, seconds: u64) -> u64 {
    let before = world.network().traffic().bytes;
    sleep(Duration::from_secs(seconds)).await;
    (world.network().traffic().bytes - before) / seconds
}

#[test]
fn eleven_tasks_that_change_one_byte_send_about_a_megabyte_per_second() {
    on_simulated_ground(async {
        let world = World::new(1);
        let _crew =
            Crew::<Vec<()>>::start_on(cluster_in(&world, 11, |peer| peer).await, |job, _| async move {
                let stage = job.run_async("long", 0..11, |n, task| async move {
                    let mut state = noise(n, LENGTH);
                    for step in 0..=u8::MAX {
                        sleep(Duration::from_millis(100)).await;
                        state[0] = step;
                        task.save(&state)?;
                    }
                    Ok(())
                });
                stage.concurrency(1).await
            });
        sleep(Duration::from_secs(3)).await;
        let rate = bytes_per_second(&world, 5).await;
        assert!(rate < 1_200_000, "{rate} bytes per second");
    });
}

#[test]
fn changing_progress_stays_within_its_budget_or_interval_and_a_stop_saves_the_latest() {
    for (interval, rates) in [(None, 50_000..100_000), (Some(Duration::from_secs(40)), 10_000..35_000)] {
        on_simulated_ground(async move {
            let world = World::new(2);
            let cluster = cluster_in(&world, 3, |peer| peer).await;
            let mut crew = Crew::start_on(cluster, move |job, diary| async move {
                let stage = job.run_async("long", [()], move |(), task| rewrite(diary.clone(), task));
                interval.into_iter().fold(stage, |stage, interval| stage.save_interval(interval)).await
            });
            sleep(Duration::from_secs(70)).await;
            let rate = bytes_per_second(&world, 80).await;
            assert!(rates.contains(&rate), "{rate} bytes per second with the interval {interval:?}");
            let machine = crew.machine_of(0).await;
            crew.leave(machine).await;
            sleep(Duration::from_secs(10)).await;
            let steps = Vec::from_iter(crew.entries_of(0).iter().map(|entry| entry.step));
            assert!(steps.len() > 152 && steps.is_sorted(), "{steps:?}");
        });
    }
}
