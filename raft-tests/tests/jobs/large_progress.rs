//! Saved progress costs only the bytes that have changed, and log entries by the machine, not by the task.

use serde_bytes::ByteBuf;
use standin::job::{Task, TaskError};
use standin::testing::World;
use std::time::Duration;
use tokio::time::sleep;

use super::crew::{Crew, STEP, TaskDiary, cluster_in};
use crate::support::bulk::noise;
use crate::support::*;

/// Each step changes one byte. Returns whether the final state has all changes.
async fn mutate(diary: TaskDiary, steps: usize, length: usize, task: Task<u64>) -> Result<bool, TaskError> {
    let change = |state: &mut ByteBuf, step: usize| state[step * 7919 % length] ^= 0xff;
    let (done, mut state) = task.restore()?.unwrap_or_else(|| (0, noise(1, length)));
    for step in done..steps {
        diary.note(task.index(), step as u64);
        sleep(STEP).await;
        change(&mut state, step);
        task.force_save(&(step + 1, state.clone()))?;
    }
    let mut expected = noise(1, length);
    (0..steps).for_each(|step| change(&mut expected, step));
    Ok(state == expected)
}

#[test]
fn a_small_change_of_large_progress_is_a_small_transfer_and_is_restored_elsewhere() {
    const LENGTH: usize = 4 << 20;
    on_simulated_ground(async {
        let world = World::new(1);
        let mut crew = Crew::start_on(cluster_in(&world, 3, |peer| peer).await, |job, diary| async move {
            job.run_async("mutate", [0], move |_, task| mutate(diary.clone(), 100, LENGTH, task)).await
        });
        sleep(Duration::from_secs(2)).await;
        let before = world.network().traffic().bytes;
        sleep(Duration::from_secs(5)).await;
        // Ten saves to two other machines would be twenty times the length.
        let sent = world.network().traffic().bytes - before;
        assert!(sent < LENGTH as u64, "{sent} bytes were sent");
        let (victim, step) = (crew.machine_of(0).await, crew.entries_of(0).len() as u64);
        crew.kill(victim);
        assert_eq!(crew.result().await, [true]);
        let resumed = crew.entries_of(0).into_iter().find(|entry| entry.machine != victim).unwrap();
        assert!(resumed.step + 20 >= step, "it has resumed at step {} of {step}", resumed.step);
        let survivor = other_than(&crew.cluster, &[victim]);
        until("the progress is deleted", || crew.actors(survivor, "standin.value").is_empty()).await;
    });
}

#[test]
fn log_entries_do_not_grow_with_the_number_of_saving_tasks() {
    let entries = async |tasks_per_machine: usize, length: usize| {
        let mut crew = Crew::start(3, move |job, diary| async move {
            let stage = job.run_async("mutate", 0..3 * tasks_per_machine as u64, move |_, task| {
                mutate(diary.clone(), 70, length, task)
            });
            stage.concurrency(tasks_per_machine).await
        })
        .await;
        sleep(Duration::from_secs(2)).await;
        let before = crew.cluster.peer(0).status().applied;
        sleep(Duration::from_secs(4)).await;
        let entries = crew.cluster.peer(0).status().applied - before;
        assert!(crew.result().await.into_iter().all(|is_right| is_right));
        entries
    };
    on_simulated_ground(async {
        let few = entries(1, 2000).await;
        let many = [entries(20, 2000).await, entries(6, 300_000).await];
        assert!(few <= 40 && many.iter().all(|many| *many <= few + few / 2), "{few} and {many:?} entries");
    });
}

#[test]
fn the_progress_of_failed_tasks_does_not_travel_with_the_scheduler_and_is_kept_for_their_retry() {
    const FAILING: u64 = 150;
    on_simulated_ground(async {
        let world = World::new(2);
        let mut crew = Crew::start_on(cluster_in(&world, 3, |peer| peer).await, |job, diary| async move {
            let stage = job.run_async("fail", 0..=FAILING, move |n, task| {
                let diary = diary.clone();
                async move {
                    if n == FAILING {
                        return diary.count_to(100, 0, task).await;
                    }
                    if let Some(saved) = task.restore::<ByteBuf>()? {
                        return Ok(u64::from(saved == noise(n, 1000)));
                    }
                    task.save(&noise(n, 1000))?;
                    Err(TaskError::permanent("no"))
                }
            });
            let (mut results, mut all) = (stage.concurrency(8).results(), vec![]);
            while let Some(result) = results.next().await {
                all.extend(
                    result.ok().filter(|(task, _)| *task < FAILING as usize).map(|(_, is_intact)| is_intact),
                );
            }
            Ok(all)
        });
        crew.machine_of(FAILING as usize).await;
        sleep(Duration::from_secs(3)).await;
        let before = world.network().traffic().bytes;
        sleep(Duration::from_secs(5)).await;
        // With their progress, at least ten checkpoints would send 3 MB.
        let sent = world.network().traffic().bytes - before;
        assert!(sent < 2_000_000, "{sent} bytes were sent");
        assert_eq!(crew.result().await, [0; 0]);
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, [1; FAILING as usize]);
    });
}

#[test]
fn small_progress_that_is_saved_at_different_times_shares_log_entries() {
    let cost = async |tasks_per_machine: u64, length: usize| {
        let world = World::new(3);
        let crew = Crew::start_on(cluster_in(&world, 3, |peer| peer).await, move |job, _| async move {
            let stage = job.run_async("save", 0..3 * tasks_per_machine, move |n, task| async move {
                sleep(Duration::from_millis(n * 379 % 1000)).await;
                for step in 0..20 {
                    task.force_save(&noise(20 * n + step, length))?;
                    sleep(Duration::from_secs(1)).await;
                }
                Ok(())
            });
            stage.concurrency(tasks_per_machine as usize).await
        });
        sleep(Duration::from_secs(4)).await;
        let (entries, bytes) = (crew.cluster.peer(0).status().applied, world.network().traffic().bytes);
        sleep(Duration::from_secs(4)).await;
        (crew.cluster.peer(0).status().applied - entries, world.network().traffic().bytes - bytes)
    };
    on_simulated_ground(async {
        let (_, bytes_of_values) = cost(60, 2000).await;
        for length in [16, 900] {
            let (entries, bytes) = cost(60, length).await;
            // Three machines save twice a second for four seconds.
            assert!(entries <= 36, "{entries} entries for {length} bytes");
            assert!(
                bytes < bytes_of_values,
                "{bytes} bytes were sent for {length}, {bytes_of_values} for 2000"
            );
        }
    });
}

#[test]
fn one_slow_write_does_not_suspend_saving() {
    on_simulated_ground(async {
        let world = World::new(4);
        let mut crew = Crew::start_on(cluster_in(&world, 3, |peer| peer).await, |job, diary| async move {
            job.run_async("mutate", [0], move |_, task| mutate(diary.clone(), 250, 2000, task)).await
        });
        sleep(Duration::from_secs(3)).await;
        let (victim, leader) = (crew.machine_of(0).await, crew.cluster.leader().await.unwrap());
        let disk = world.disk(crew.cluster.dir(other_than(&crew.cluster, &[victim, leader])));
        disk.set_stalled(true);
        sleep(Duration::from_secs(4)).await;
        disk.set_stalled(false);
        sleep(Duration::from_secs(8)).await;
        let step = crew.entries_of(0).last().unwrap().step;
        crew.kill(victim);
        assert_eq!(crew.result().await, [true]);
        let resumed = crew.entries_of(0).into_iter().find(|entry| entry.machine != victim).unwrap();
        assert!(resumed.step + 20 >= step, "it has resumed at step {} of {step}", resumed.step);
    });
}
