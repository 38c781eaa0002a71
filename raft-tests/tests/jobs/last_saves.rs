//! The last progress that a task saves when its process shuts down, and saves that are skipped.
//!
//! Encoding takes no simulated time, so the tests that need a slow encoding run in real time.

use futures_util::FutureExt;
use serde::{Deserialize, Serialize, Serializer};
use standin::job::{self, Job, JobError, Map, Task, TaskError};
use standin::testing::{Cluster, World};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, advance, sleep, timeout};

use crate::crew::{Crew, cluster_in};
use crate::support::*;

/// Longer than the grace period of a task without progress.
const LONG: Duration = Duration::from_millis(1500);

/// Progress whose encoding takes the given time.
#[derive(Serialize, Deserialize)]
struct SlowProgress(u32, #[serde(serialize_with = "slowly")] Duration);

#[expect(clippy::disallowed_methods, reason = "the encoding time is the test's input")]
fn slowly<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
    std::thread::sleep(*time);
    time.serialize(to)
}

/// Saves step 1, which exhausts the encoding budget, and then step 2, which is skipped.
fn save_and_skip(task: &Task<()>) -> Result<(), TaskError> {
    task.save(&SlowProgress(1, Duration::from_millis(300)))?;
    Ok(task.save(&SlowProgress(2, Duration::ZERO))?)
}

fn restored_step(task: &Task<()>) -> Result<u32, TaskError> {
    Ok(task.restore::<SlowProgress>()?.map_or(0, |progress| progress.0))
}

/// Shuts a single peer down once its task has set the counter. Returns the step from which the task then resumes.
async fn resumed_step(stage: impl FnOnce(&Job, Arc<AtomicU32>) -> Map<u32>) -> u32 {
    let mut cluster = start(1, job::kinds).await;
    let (job, ready) = (Job::on(cluster.peer(0).clone()).await.unwrap(), Arc::<AtomicU32>::default());
    let first_run = tokio::spawn(stage(&job, ready.clone()).into_future());
    until("the task is ready", || ready.load(Ordering::SeqCst) > 0).await;
    cluster.leave(0).await.unwrap();
    first_run.await.unwrap().unwrap_err();
    drop(job);
    cluster.restart(0).await.unwrap();
    let job = Job::on(cluster.peer(0).clone()).await.unwrap();
    let second_run = job.run("train", [()], |(), task| restored_step(task));
    let steps = timeout(PATIENCE, second_run).await.unwrap().unwrap();
    cluster.shutdown().await;
    steps[0]
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the length of the step is the test's input")]
async fn a_shutdown_waits_for_the_end_of_a_long_step() {
    let step = resumed_step(|job, ready| {
        job.run("train", [()], move |(), task| {
            save_and_skip(task)?;
            ready.store(1, Ordering::SeqCst);
            std::thread::sleep(LONG);
            task.save(&SlowProgress(3, Duration::ZERO))?;
            Ok(0)
        })
    });
    assert_eq!(step.await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_waits_for_a_save_beyond_the_grace_period() {
    let step = resumed_step(|job, ready| {
        let train = move |(): &(), task: &Task<()>| {
            ready.store(1, Ordering::SeqCst);
            task.save(&SlowProgress(1, LONG))?;
            Ok(0)
        };
        job.run("train", [()], train).grace_period(LONG / 2)
    });
    assert_eq!(step.await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_async_task_whose_last_save_was_skipped_may_save_again() {
    let step = resumed_step(|job, ready| {
        job.run_async("train", [()], move |(), task| {
            let ready = ready.clone();
            async move {
                save_and_skip(&task)?;
                ready.store(1, Ordering::SeqCst);
                while task.check().is_ok() {
                    sleep(Duration::from_millis(100)).await;
                }
                task.save(&SlowProgress(3, Duration::ZERO))?;
                Ok(0)
            }
        })
    });
    assert_eq!(step.await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_save_is_never_skipped() -> Result<(), JobError> {
    let mut cluster = start(1, job::kinds).await;
    let job = Job::on(cluster.peer(0).clone()).await?;
    let steps = job.run("train", [()], |(), task| {
        save_and_skip(task)?;
        let before = restored_step(task)?;
        task.force_save(&SlowProgress(3, Duration::ZERO))?;
        Ok([before, restored_step(task)?])
    });
    assert_eq!(steps.await?, [[1, 3]]);
    cluster.shutdown().await;
    Ok(())
}

#[test]
fn only_repeated_slow_saves_suspend_saving_for_long() {
    for (slow_saves, expected) in [(1, 50..=60), (60, 2..=3)] {
        on_simulated_ground(async move {
            let train = move |(), task: Task<()>| async move {
                let mut saves = 0;
                for _ in 0..60 {
                    task.save_with(|| {
                        if saves < slow_saves {
                            // The first poll moves the simulated clock.
                            advance(Duration::from_millis(700)).now_or_never();
                        }
                        saves += 1;
                    })?;
                    sleep(Duration::from_secs(1)).await;
                }
                Ok(saves)
            };
            let mut crew =
                Crew::start(1, move |job, _| async move { job.run_async("train", [()], train).await }).await;
            let saves = crew.result().await[0];
            assert!(expected.contains(&saves), "{saves} saves, of which up to {slow_saves} were slow");
        });
    }
}

/// One task with four steps of four seconds and large progress.
async fn long_steps(grace: Duration) -> Crew<Vec<()>> {
    long_steps_on(start(3, job::kinds).await, grace)
}

fn long_steps_on(cluster: Cluster, grace: Duration) -> Crew<Vec<()>> {
    Crew::start_on(cluster, move |job, diary| async move {
        let train = move |(), task: Task<()>| {
            let diary = diary.clone();
            async move {
                let (first, weights) = task.restore()?.unwrap_or((0, "x".repeat(100_000)));
                for step in first..4 {
                    diary.note(0, step);
                    sleep(Duration::from_secs(4)).await;
                    task.save(&(step + 1, weights.clone()))?;
                }
                Ok(())
            }
        };
        job.run_async("train", [()], train).grace_period(grace).await
    })
}

#[test]
fn a_grace_period_saves_the_current_step_even_if_all_processes_leave_together() {
    on_simulated_ground(async {
        let mut crew = long_steps(Duration::from_secs(5)).await;
        crew.machine_of(0).await;
        crew.machine_of(0).await;
        crew.leave_together(3).await;
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, [()]);
        assert_eq!(Vec::from_iter(crew.diary().iter().map(|entry| entry.step)), [0, 1, 2, 3]);
    });
}

/// Stops a job during a step, some time after the loss of an idle machine. The task's host is the last to be told.
async fn stop_after_a_loss(machines: usize, stable: usize, since_loss: Duration) {
    let cluster = cluster_in(&World::new(1), machines, stable::stable_starts(0..stable)).await;
    let mut crew = long_steps_on(cluster, Duration::from_secs(5));
    let host = crew.machine_of(0).await;
    let lost = (0..machines).rfind(|at| *at != host).unwrap();
    crew.kill(lost);
    sleep(since_loss).await;
    let survivors = Vec::from_iter((0..machines).filter(|at| *at != lost));
    let leave = |&at: &usize| {
        let peer = crew.cluster.peer(at).clone();
        crew.cluster.process(at).spawn(async move {
            sleep(Duration::from_millis(if at == host { 200 } else { 0 })).await;
            peer.leave(Duration::from_secs(15)).await
        })
    };
    let case = format!("{machines} machines, {stable} stable, {since_loss:?} after the loss");
    for departure in Vec::from_iter(survivors.iter().map(leave)) {
        departure.await.unwrap().expect(&case);
    }
    survivors.iter().for_each(|at| crew.kill(*at));
    for at in survivors {
        crew.restart(at).await.unwrap();
    }
    assert_eq!(crew.result().await, [()]);
    assert_eq!(Vec::from_iter(crew.diary().iter().map(|entry| entry.step)), [0, 1, 2, 3], "{case}");
}

#[test]
fn the_survivors_of_a_lost_machine_save_the_current_step_when_they_leave_together() {
    for (machines, stable, millis) in [(3, 0, 4500), (5, 0, 4500), (3, 1, 4500), (3, 0, 500), (5, 0, 300)] {
        on_simulated_ground(stop_after_a_loss(machines, stable, Duration::from_millis(millis)));
    }
}

#[test]
fn a_task_is_abandoned_at_the_end_of_its_grace_period() {
    on_simulated_ground(async {
        let mut crew = long_steps(Duration::from_secs(1)).await;
        let (host, started) = (crew.machine_of(0).await, Instant::now());
        crew.leave(host).await;
        until("the task runs elsewhere", || crew.diary().len() == 2).await;
        let resumed = &crew.diary()[1];
        assert_eq!(resumed.step, 0);
        assert!((1..3).contains(&(resumed.at - started).as_secs()), "{:?}", resumed.at - started);
    });
}
