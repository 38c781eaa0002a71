//! How stages share a machine's cores and GPUs, including GPUs that are broken or held by tasks that hang.

use futures_util::future::{try_join, try_join_all};
use standin::job::{self, Job, Map, Task};
use standin::testing::Cluster;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use crate::crew::Crew;
use crate::support::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_broken_gpu_gets_few_attempts_and_fails_no_task() {
    for (tasks, seconds) in [(24, 4), (4, 30), (8, 60)] {
        on_simulated_ground(async move {
            let setup = |peer: standin::Builder| peer.task_resource("gpu", 4);
            let mut crew = Crew::start_with(1, setup, move |job, diary| {
                let train = move |n: usize, task: Task<usize>| {
                    let gpu = task.slots("gpu")[0];
                    diary.note(n, gpu.into());
                    async move {
                        if gpu == 0 {
                            return Err("the device is lost".into());
                        }
                        sleep(SECOND * seconds).await;
                        Ok(n)
                    }
                };
                job.run_async("train", 0..tasks, train).needs("gpu", 1).into_future()
            })
            .await;
            assert_eq!(crew.result().await, Vec::from_iter(0..tasks));
            let wasted = crew.diary().iter().filter(|entry| entry.step == 0).count();
            assert!(wasted <= 8, "{wasted} attempts went to the broken GPU");
        });
    }
}

#[test]
fn small_tasks_do_not_starve_one_that_needs_all_gpus() {
    on_simulated_ground(async {
        let setup = |peer: standin::Builder| peer.task_resource("gpu", 2);
        let mut crew = Crew::start_with(2, setup, |job, _| async move {
            let work = |n: u32, _| async move {
                sleep(SECOND + SECOND * (n * 37 % 100) / 100).await;
                Ok(())
            };
            let large = async {
                sleep(SECOND).await;
                let asked = Instant::now();
                job.run_async("large", [0], work).needs("gpu", 2).await.map(|_| asked.elapsed())
            };
            let started = Instant::now();
            let small = job.run_async("small", 0..60, work).needs("gpu", 1);
            try_join(small.into_future(), large).await.map(|(_, large)| (large, started.elapsed()))
        })
        .await;
        for (large, both) in crew.outcomes().await.into_iter().map(Result::unwrap) {
            // Four GPUs need 23 seconds for all tasks.
            assert!(large < SECOND * 4 && both < SECOND * 27, "{large:?}, {both:?}");
        }
    });
}

/// The first attempts of task 0 keep their GPUs for this long, like threads that ignore their timeouts.
fn hanging(job: &Job, tasks: u32, duration: Duration) -> Map<u32> {
    let train = move |n: u32, task: Task<u32>| async move {
        let device = tokio::spawn(async move {
            sleep(if n == 0 && task.attempt() < 3 { duration } else { SECOND / 2 }).await;
            task.attempt()
        });
        Ok(device.await?)
    };
    job.run_async("train", 0..tasks, train).needs("gpu", 1).timeout(SECOND).grace_period(SECOND)
}

#[test]
fn a_task_that_hangs_on_every_gpu_fails_after_the_others_have_finished() {
    on_simulated_ground(async {
        let setup = |peer: standin::Builder| peer.task_resource("gpu", 1);
        let mut crew = Crew::start_with(2, setup, |job, _| async move {
            let mut results = hanging(&job, 20, SECOND * 86_400).results();
            for _ in 1..20 {
                results.next().await.unwrap().unwrap();
            }
            results.next().await.unwrap()
        })
        .await;
        let error = crew.error().await;
        assert!(error.starts_with("task 0 failed"), "{error}");
    });
}

#[test]
fn a_gpu_is_used_again_when_its_abandoned_attempt_has_returned() {
    on_simulated_ground(async {
        let setup = |peer: standin::Builder| peer.task_resource("gpu", 1);
        let mut crew = Crew::start_with(1, setup, |job, _| async move {
            let started = Instant::now();
            assert_eq!(hanging(&job, 1, SECOND * 15).await?, [3]);
            hanging(&job, 1, SECOND * 15).attempts(1).await.unwrap_err();
            job.map([()], |()| ()).needs("gpu", 1).await?;
            Ok(started.elapsed().as_secs())
        })
        .await;
        assert_eq!(crew.result().await, 45);
    });
}

/// Blocking tasks take no time in a simulation, so this needs real threads.
#[tokio::test(flavor = "multi_thread")]
async fn stages_share_the_cores_unless_their_tasks_wait_for_each_other() {
    static RUNNING: AtomicUsize = AtomicUsize::new(0);
    static PRODUCED: Latch = Latch::new(false);
    logs();
    let mut cluster = Cluster::start(1, job::kinds).await.unwrap();
    let job = Job::on(cluster.peer(0).clone()).await.unwrap();
    let cores = std::thread::available_parallelism().unwrap().get();
    let compute = |_: &usize, _: &Task<usize>| {
        RUNNING.fetch_add(1, SeqCst);
        std::thread::park_timeout(SECOND / 20);
        Ok(RUNNING.fetch_sub(1, SeqCst))
    };
    let stages = (0..8).map(|n| job.run(&format!("stage {n}"), 0..cores * 2, compute).into_future());
    let most = timeout(PATIENCE, try_join_all(stages)).await.unwrap().unwrap().concat().into_iter().max();
    assert!(most <= Some(cores), "{most:?} tasks ran on {cores} cores");

    let consumers = job.run("consume", 0..cores, |_, _| {
        RUNNING.fetch_add(1, SeqCst);
        PRODUCED.wait();
        Ok(())
    });
    let producer = async {
        until("the consumers have all cores", || RUNNING.load(SeqCst) == cores).await;
        job.map([()], |()| PRODUCED.set(true)).await
    };
    timeout(PATIENCE, try_join(consumers.into_future(), producer)).await.unwrap().unwrap();
    cluster.shutdown().await;
}
