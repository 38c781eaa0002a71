//! A failure is an outcome of a job: every process learns of it, and starting the job again clears it.

use futures_util::future::join_all;
use standin::job::{self, Job, JobError};
use standin::testing::{Cluster, Trial};
use standin::{PhaseStatus, Placement, Reason};
use std::time::Duration;
use tokio::time::sleep;

use crate::finishing::{outcome, run};
use crate::support::*;

async fn fail(job: Job) -> Result<u64, JobError> {
    Err(job.fail("no input").await)
}

async fn wait(job: Job) -> Result<u64, JobError> {
    job.result().await
}

fn assert_failed(result: Result<u64, JobError>) {
    let error = result.unwrap_err();
    assert!(matches!(&error, JobError::Failed(why) if why.starts_with("no input (reported by ")), "{error}");
    assert_eq!(error.exit_status(), 70);
}

async fn restart_and_finish(cluster: &mut Cluster, peers: usize) {
    (0..peers).for_each(|at| cluster.kill(at));
    for at in 0..peers {
        cluster.restart_unjoined(at).await.unwrap();
    }
    let mains = (0..peers).map(|at| run(cluster, at, async |job| job.finish(7).await));
    for result in join_all(mains.map(outcome)).await {
        assert_eq!(result.unwrap(), 7);
    }
}

#[test]
fn a_failure_reaches_every_process_whatever_it_does_and_a_restart_clears_it() {
    on_simulated_ground(async {
        let mut cluster = start(3, job::kinds).await;
        let finishes_late = async |job: Job| {
            sleep(Duration::from_secs(60)).await;
            assert_eq!(job.peer().status().phase, PhaseStatus::Stopped);
            job.finish(1).await
        };
        for main in [run(&cluster, 0, fail), run(&cluster, 1, wait), run(&cluster, 2, finishes_late)] {
            assert_failed(outcome(main).await);
        }
        restart_and_finish(&mut cluster, 3).await;
    });
}

#[test]
fn a_replacement_learns_of_the_failure_instead_of_retrying_the_job() {
    on_simulated_ground(async {
        let mut cluster = start(3, job::kinds).await;
        lose(&mut cluster, 2, 0).await;
        let [first, second] = [run(&cluster, 0, fail), run(&cluster, 1, wait)];
        sleep(Duration::from_secs(10)).await;
        cluster.replace_unjoined(2).await.unwrap();
        for main in [run(&cluster, 2, async |job| job.finish(1).await), first, second] {
            assert_failed(outcome(main).await);
        }
    });
}

#[test]
fn a_restart_clears_a_failure_whose_processes_were_killed_before_they_could_leave() {
    on_simulated_ground(async {
        let mut cluster = start(3, job::kinds).await;
        // The third process never learns of the failure, so the others wait for it.
        let mains = [run(&cluster, 0, fail), run(&cluster, 1, wait)];
        sleep(Duration::from_secs(10)).await;
        assert!(!mains.iter().any(|main| main.is_finished()));
        restart_and_finish(&mut cluster, 3).await;
    });
}

#[test]
fn a_process_of_a_failed_run_that_was_frozen_does_not_disturb_the_next_run() {
    on_simulated_ground(async {
        let mut cluster = start(3, job::kinds).await;
        let frozen = run(&cluster, 2, wait);
        sleep(Duration::from_secs(1)).await;
        cluster.process(2).freeze();
        let _killed = [run(&cluster, 0, fail), run(&cluster, 1, wait)];
        sleep(Duration::from_secs(10)).await;
        for at in [0, 1] {
            cluster.kill(at);
        }
        for at in [0, 1] {
            cluster.restart_unjoined(at).await.unwrap();
        }
        let finishes_late = async |job: Job| {
            sleep(Duration::from_secs(60)).await;
            job.finish(7).await
        };
        let mains = [run(&cluster, 0, finishes_late), run(&cluster, 1, wait)];
        sleep(Duration::from_secs(15)).await;
        cluster.process(2).thaw();
        assert_failed(outcome(frozen).await);
        for main in mains {
            assert_eq!(outcome(main).await.unwrap(), 7);
        }
    });
}

#[test]
fn a_failure_does_not_replace_a_result() {
    on_simulated_ground(async {
        let cluster = start(2, job::kinds).await;
        let first = run(&cluster, 0, async |job| job.finish(7).await);
        sleep(Duration::from_secs(5)).await;
        assert_failed(outcome(run(&cluster, 1, fail)).await);
        assert_eq!(outcome(first).await.unwrap(), 7);
    });
}

#[test]
fn a_drain_has_its_own_error() {
    on_simulated_ground(async {
        let mut cluster = start(3, job::kinds).await;
        let main = run(&cluster, 2, wait);
        sleep(Duration::from_secs(1)).await;
        cluster.drain(2).await.unwrap();
        let error = outcome(main).await.unwrap_err();
        assert!(matches!(error, JobError::Drained) && error.exit_status() == 75, "{error}");
    });
}

#[test]
fn a_retried_call_outlasts_a_slow_cluster_but_not_a_permanent_error() {
    on_simulated_ground(async {
        let cluster = start(3, |peer| counters(job::kinds(peer))).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        cluster.isolate(0);
        let create = || job.peer().create_if_absent("total", Counter { n: 7 }, Placement::Spread);
        let heal = async {
            create().await.expect_err("a single attempt times out");
            sleep(PATIENCE).await;
            cluster.heal_all();
        };
        let (total, ()) = tokio::join!(job.retry(create), heal);
        let total = total.unwrap();
        let error = job.retry(|| job.peer().ask(&total, Boom)).await.unwrap_err();
        assert!(matches!(&error, JobError::Call(e) if matches!(e.reason, Reason::Panicked(_))), "{error}");
    });
}

#[test]
fn a_trial_tells_a_failed_job_from_a_local_error() {
    logs();
    seed_from_name("a trial tells a failed job from a local error");
    let trial = |handles: bool| {
        let program = move |job: Job| async move {
            let squares = job.map(0..6u32, |n| if *n == 3 { panic!("a bug") } else { n * n }).await;
            if !handles {
                squares?;
            }
            if job.peer().status().members.keys().next() == Some(job.peer().node_id()) {
                return Err(JobError::Codec("a local error".into()));
            }
            job.result::<()>().await
        };
        Trial::of(3).run(|peer| peer, program).unwrap_err().to_string()
    };
    let (unhandled, local) = (trial(false), trial(true));
    assert!(unhandled.contains("the job failed: task 3 failed"), "{unhandled}");
    assert!(local.contains("a local error") && !local.contains("the job failed"), "{local}");
}
