//! Which processes a finished job waits for, and for how long.

use futures_util::future::join_all;
use standin::job::{self, Job, JobError};
use standin::testing::{Cluster, World};
use standin::{Placement, Timing};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::support::log::Log;
use crate::support::*;

/// Runs a program in the simulated process of a peer.
pub fn run<R: Send + 'static, F: Future<Output = Result<R, JobError>> + Send>(
    cluster: &Cluster,
    at: usize,
    program: impl FnOnce(Job) -> F + Send + 'static,
) -> JoinHandle<Result<R, JobError>> {
    let peer = cluster.peer(at).clone();
    cluster.process(at).spawn(async move { program(Job::on(peer).await?).await })
}

pub async fn outcome<R>(main: JoinHandle<Result<R, JobError>>) -> Result<R, JobError> {
    timeout(PATIENCE * 10, main).await.expect("the program does not end").unwrap()
}

#[test]
fn finish_waits_for_a_process_that_is_up_however_slow_it_is() {
    on_simulated_ground(async {
        let cluster = start(3, |peer| counters(job::kinds(peer))).await;
        let total = cluster.peer(0).create("total", Counter { n: 7 }, Placement::Here).await.unwrap();
        let mains = [0, 0, 100].into_iter().enumerate().map(|(at, delay)| {
            let total = total.clone();
            run(&cluster, at, async move |job| {
                sleep(Duration::from_secs(delay)).await;
                job.finish(job.peer().ask(&total, Add(0)).await?).await
            })
        });
        for result in join_all(mains.map(outcome)).await {
            assert_eq!(result.unwrap(), 7);
        }
    });
}

#[test]
fn finish_does_not_wait_forever_for_a_process_that_keeps_crashing() {
    on_simulated_ground(async {
        let mut cluster = start(3, job::kinds).await;
        let mains = [0, 1].map(|at| run(&cluster, at, async |job| job.finish(7).await));
        for crash in 0.. {
            assert!(crash < 10, "the others still wait");
            sleep(Duration::from_secs(10)).await;
            if mains.iter().all(JoinHandle::is_finished) {
                break;
            }
            cluster.kill(2);
            cluster.restart_unjoined(2).await.unwrap();
        }
        for main in mains {
            assert_eq!(outcome(main).await.unwrap(), 7);
        }
    });
}

#[test]
fn a_job_with_wide_area_timing_has_time_to_close_its_cluster() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("info");
        for (seed, peers) in [(1, 3), (2, 5)] {
            let setup = |peer| counters(job::kinds(peer)).timing(Timing::wan());
            let cluster = Cluster::simulated(World::new(seed), peers, setup).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
            // The departure first waits for this handler, which takes four leases.
            let busy = counter(&cluster, 0, "busy", 0).await;
            let added = cluster.peer(0).ask(&busy, AddSlowly(1, 20_000));
            let mains = (0..peers).map(|at| run(&cluster, at, async |job| job.finish(()).await));
            let (added, results) = tokio::join!(added, join_all(mains.map(outcome)));
            assert_eq!(added, Ok(1));
            assert!(results.iter().all(Result::is_ok), "{results:?}");
            let lines = log.take();
            assert_eq!(lines.iter().find(|line| line.contains("could not leave")), None);
            assert!(lines.iter().any(|line| line.contains("all members have left")), "{lines:#?}");
        }
    });
}

#[test]
fn a_replacement_that_joins_during_the_end_can_call_the_actors_of_those_that_have_left() {
    on_simulated_ground(async {
        let mut cluster = start(3, |peer| counters(job::kinds(peer))).await;
        let total = counter(&cluster, 0, "total", 7).await;
        let first = run(&cluster, 0, async |job| job.finish(7).await);
        sleep(PAST_LEASES).await;
        cluster.leave(0).await.unwrap();
        drop(first);
        cluster.leave(2).await.unwrap();
        cluster.replace(2).await.unwrap();
        cluster.leave(1).await.unwrap();
        let late = run(&cluster, 2, async move |job| job.finish(job.peer().ask(&total, Add(1)).await?).await);
        assert_eq!(outcome(late).await.unwrap(), 7);
    });
}

#[test]
fn the_last_process_finishes_although_a_member_died_before_the_others_left() {
    on_simulated_ground(async {
        let mut cluster = start(4, job::kinds).await;
        let _dies = run(&cluster, 3, async |job| job.result::<u8>().await);
        sleep(PAST_LEASES).await;
        cluster.kill(3);
        sleep(Duration::from_secs(20)).await;
        cluster.leave(0).await.unwrap();
        cluster.leave(1).await.unwrap();
        let last = run(&cluster, 2, async |job| job.finish(7).await);
        assert_eq!(outcome(last).await.unwrap(), 7);
    });
}

#[test]
fn finish_returns_the_result_whenever_an_earlier_wait_for_it_is_dropped() {
    on_simulated_ground(async {
        for wait in (0..14).map(|power| Duration::from_millis(1 << power)) {
            let cluster = start(2, job::kinds).await;
            let first = run(&cluster, 0, async |job| job.finish(7).await);
            let second = run(&cluster, 1, async move |job| {
                drop(timeout(wait, job.result::<u8>()).await);
                job.finish(7).await
            });
            for main in [first, second] {
                assert_eq!(outcome(main).await.map_err(|e| e.to_string()), Ok(7_u8), "after {wait:?}");
            }
        }
    });
}

#[test]
fn concurrent_and_later_calls_receive_the_first_result() {
    on_simulated_ground(async {
        let cluster = start(1, job::kinds).await;
        let main = run(&cluster, 0, async |job| {
            // By then, `result` polls so rarely that the peer leaves between two of its questions.
            let finishes = async {
                sleep(Duration::from_millis(700)).await;
                job.finish(7_u8).await
            };
            let (awaited, finished) = tokio::try_join!(job.result::<u8>(), finishes)?;
            Ok(([awaited, finished, job.finish(8).await?, job.result().await?], job.fail("late").await))
        });
        let (results, failure) = outcome(main).await.unwrap();
        assert_eq!(results, [7; 4]);
        assert!(matches!(&failure, JobError::Failed(why) if why.starts_with("late")), "{failure}");
    });
}

#[test]
fn a_process_that_fails_a_finished_job_still_has_its_result() {
    on_simulated_ground(async {
        let cluster = start(2, job::kinds).await;
        let first = run(&cluster, 0, async |job| job.finish(7_u8).await);
        let late = run(&cluster, 1, async |job| {
            sleep(PAST_LEASES).await;
            assert!(matches!(job.fail("late").await, JobError::Failed(_)));
            job.result().await
        });
        for main in [first, late] {
            assert_eq!(outcome(main).await.unwrap(), 7);
        }
    });
}

#[test]
fn the_survivors_of_a_lost_machine_end_promptly_and_without_warnings() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("standin_engine=warn");
        for seed in 0..12 {
            let (machines, lost) = (3 + seed / 6 * 2, seed % 3);
            let mut cluster =
                Cluster::simulated(World::new(seed as u64), machines, job::kinds).await.unwrap();
            cluster.everything_lives_again().await.unwrap();
            let end = Instant::now() + Duration::from_secs(45);
            let mut mains = Vec::from_iter((0..machines).map(|at| {
                run(&cluster, at, async move |job| {
                    let squares = job.map(0..4_u64, |n| n * n).await?;
                    sleep_until(end + Duration::from_millis(((at + seed / 3) % 3 * 350) as u64)).await;
                    job.finish(squares.iter().sum::<u64>()).await
                })
            }));
            sleep(PAST_LEASES).await;
            cluster.kill(lost);
            mains.remove(lost);
            sleep_until(end).await;
            log.take();
            for main in mains {
                assert_eq!(outcome(main).await.unwrap(), 14);
            }
            assert_eq!(log.take(), [""; 0], "seed {seed}");
            assert!(end.elapsed() < Duration::from_secs(6), "seed {seed}: {:?}", end.elapsed());
        }
    });
}

#[test]
fn a_job_that_ends_soon_after_a_loss_says_what_it_waits_for() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("standin_engine=warn");
        let mut cluster = start(3, job::kinds).await;
        cluster.kill(2);
        for main in [0, 1].map(|at| run(&cluster, at, async |job| job.finish(7_u8).await)) {
            assert_eq!(outcome(main).await.unwrap(), 7);
        }
        let absent = format!("absent={}", cluster.node(2));
        let is_notice = |line: &&String| line.contains("the job has ended") && line.contains(&absent);
        assert_eq!(log.take().iter().filter(is_notice).count(), 2);
    });
}
