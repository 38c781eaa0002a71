//! Where a replay cannot restore the order of a name's stages, it fails. Similar programs that keep the rules work.

use standin::job::{Job, JobError, TaskError};
use standin::testing::Process;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::crew::Crew;
use super::identity::{assert_replays, scale, work};
use crate::support::log::Log;
use crate::support::*;

const OWN_NAMES: &str = "give each branch its own names";

async fn pause(millis: u64) {
    sleep(Duration::from_millis(millis)).await;
}

async fn scale_by_map(job: &Job, factor: u64) -> Result<u64, JobError> {
    Ok(job.map(0..4_u64, move |n| n * factor).await?.iter().sum())
}

/// Sums `each` over the items of a streamed stage whose tasks take these times.
async fn for_each_item<F: Future<Output = Result<u64, JobError>>>(
    job: &Job,
    name: &str,
    millis: [u64; 2],
    each: impl Fn() -> F,
) -> Result<u64, JobError> {
    let task = |millis, _| async move {
        pause(millis).await;
        Ok(())
    };
    let (mut items, mut sum) = (job.run_async(name, millis, task).concurrency(2).results(), 0);
    while let Some(item) = items.next().await {
        item?;
        sum += each().await?;
    }
    Ok(sum)
}

/// The program works without faults, and fails in a replacement. Returns the warnings of the first run.
async fn assert_replay_fails<F>(expected: (u64, u64), advice: &str, program: fn(Job) -> F) -> String
where
    F: Future<Output = Result<(u64, u64), JobError>> + Send + 'static,
{
    let (log, _guard) = Log::begin_at("warn");
    let mut crew = Crew::start(3, move |job, _| program(job)).await;
    assert_eq!(crew.result().await, expected);
    let warnings = log.take().concat();
    crew.replace(1).await.unwrap();
    let error = crew.error().await;
    assert!(error.contains(advice), "{error}");
    warnings
}

#[test]
fn consumers_of_two_streams_that_share_a_map_get_a_warning_and_fail_in_a_replacement() {
    on_simulated_ground(async {
        let warnings = assert_replay_fails((12, 12_000), OWN_NAMES, |job| async move {
            let late = for_each_item(&job, "late", [3000, 4000], || scale_by_map(&job, 1));
            let early = for_each_item(&job, "early", [1000, 2000], || scale_by_map(&job, 1000));
            tokio::try_join!(biased; late, early)
        });
        assert!(warnings.await.contains("in an order that depends on timing"));
    });
}

#[test]
fn a_consumer_of_a_stream_does_not_receive_the_map_of_another_branch() {
    on_simulated_ground(async {
        assert_replay_fails((12, 6000), OWN_NAMES, |job| async move {
            let sleepy = async {
                pause(1000).await;
                scale_by_map(&job, 1000).await
            };
            tokio::try_join!(biased; for_each_item(&job, "late", [3000, 4000], || scale_by_map(&job, 1)), sleepy)
        })
        .await;
    });
}

#[test]
fn consumers_of_streams_with_their_own_names_are_replayed_without_delay_or_warning() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut crew = Crew::start(3, |job, _| async move {
            let started = Instant::now();
            let late = for_each_item(&job, "late", [3000, 4000], || scale_by_map(&job, 1));
            let early = for_each_item(&job, "early", [1000, 2000], || scale(&job, 1000));
            Ok((tokio::try_join!(biased; late, early)?, started.elapsed().as_secs()))
        })
        .await;
        assert_eq!(crew.result().await, ((12, 12_000), 4));
        crew.replace(1).await.unwrap();
        assert_eq!(crew.result().await, ((12, 12_000), 0));
        assert!(!log.take().concat().contains("concurrent branch"));
    });
}

/// One branch uses the name after 45 seconds, and the other one after two stages and a pause.
async fn overtaking_program(job: Job) -> Result<(u64, u64), JobError> {
    let busy = async {
        work(&job, "first", 50_000).await?;
        work(&job, "second", 10_000).await?;
        pause(2000).await;
        scale(&job, 1).await
    };
    let sleepy = async {
        pause(45_000).await;
        scale(&job, 1000).await
    };
    tokio::try_join!(biased; busy, sleepy)
}

#[test]
fn a_name_of_an_overtaken_branch_fails_after_further_stages_and_a_pause() {
    on_simulated_ground(async {
        assert_replay_fails((6, 6000), OWN_NAMES, overtaking_program).await;
    });
}

#[test]
fn a_name_of_an_overtaken_branch_fails_even_if_no_process_has_used_it_twice() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| overtaking_program(job)).await;
        pause(55_000).await;
        for _ in 0..2 {
            crew.restart_all(3).await;
            assert!(crew.error().await.contains(OWN_NAMES));
        }
    });
}

#[test]
fn a_name_fails_after_a_restart_even_if_the_overtaken_branch_pauses_for_long() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let busy = async {
                work(&job, "first", 325_000).await?;
                work(&job, "second", 10_000).await?;
                scale(&job, 1).await
            };
            let sleepy = async {
                pause(320_000).await;
                scale(&job, 1000).await
            };
            tokio::try_join!(biased; busy, sleepy)
        })
        .await;
        pause(330_000).await;
        crew.restart_all(3).await;
        assert!(crew.error().await.contains(OWN_NAMES));
    });
}

#[test]
fn a_name_fails_after_a_restart_even_if_the_overtaken_branch_has_finished_the_last_stage() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let busy = async {
                work(&job, "first", 50_000).await?;
                pause(10_000).await;
                scale(&job, 1).await
            };
            let sleepy = async {
                pause(45_000).await;
                Ok(scale(&job, 1000).await? + work(&job, "last", 8000).await?)
            };
            tokio::try_join!(biased; busy, sleepy)
        })
        .await;
        pause(57_000).await;
        crew.restart_all(3).await;
        assert!(crew.error().await.contains(OWN_NAMES));
    });
}

#[test]
fn a_step_that_delegates_its_stages_gets_a_warning_and_fails_in_a_replacement() {
    on_simulated_ground(async {
        let warnings = assert_replay_fails((60, 600), "in the step's own future", |job| async move {
            let (send, mut requests) = mpsc::channel::<(u64, oneshot::Sender<_>)>(1);
            let worker = job.clone();
            Process::current().unwrap().spawn(async move {
                while let Some((factor, reply)) = requests.recv().await {
                    drop(reply.send(scale(&worker, factor).await));
                }
            });
            let delegate = &|factor| {
                let (reply, sum) = oneshot::channel();
                send.try_send((factor, reply)).unwrap();
                sum
            };
            let step = |round, total: u64| async move {
                pause(1000).await;
                let total = total + delegate(round).await.unwrap()?;
                Ok(if round < 4 { Continue(total) } else { Break(total) })
            };
            let total = job.iterate("rounds", 0, step).await?;
            pause(100).await;
            Ok((total, delegate(100).await.unwrap()?))
        });
        assert!(warnings.await.contains("wait for stages outside its round"));
    });
}

#[test]
fn a_periodic_branch_beside_steps_without_stages_is_replayed() {
    on_simulated_ground(assert_replays(vec![0, 6, 12, 18, 24, 30], |job| async move {
        let step = |round, ()| async move {
            pause(1000).await;
            Ok(if round < 19 { Continue(()) } else { Break(()) })
        };
        let periodic = async {
            let mut sums = vec![];
            for factor in 0..6 {
                pause(3000).await;
                sums.push(scale(&job, factor).await?);
            }
            Ok(sums)
        };
        Ok(tokio::try_join!(biased; job.iterate("rounds", (), step), periodic)?.1)
    }));
}

/// Runs stages of two seconds, and drops the periodic branch beside them at their end.
async fn beside_periodic_branch(job: &Job, stages: u64, period_ms: u64) -> Result<(), JobError> {
    let periodic = async {
        loop {
            pause(period_ms).await;
            scale(job, 1).await?;
        }
    };
    let main = async {
        for _ in 0..stages {
            work(job, "main", 2000).await?;
        }
        Ok(())
    };
    tokio::select! { biased; ended = main => ended, failed = periodic => failed }
}

#[test]
fn a_final_stage_does_not_receive_the_result_of_a_dropped_periodic_branch() {
    on_simulated_ground(async {
        assert_replay_fails((100, 6000), OWN_NAMES, |job| async move {
            beside_periodic_branch(&job, 25, 40_000).await?;
            Ok((work(&job, "between", 100).await?, scale(&job, 1000).await?))
        })
        .await;
    });
}

#[test]
fn a_frequent_branch_does_not_set_the_pace_of_a_replay() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let started = Instant::now();
            beside_periodic_branch(&job, 50, 3000).await?;
            Ok(started.elapsed() < Duration::from_secs(60))
        })
        .await;
        assert!(!crew.result().await);
        crew.replace(1).await.unwrap();
        assert!(crew.result().await);
    });
}

#[test]
fn a_queued_branch_with_its_own_name_may_start_after_another_stage_in_a_replay() {
    on_simulated_ground(assert_replays(vec![60_000, 100, 6], |job| async move {
        let slots = tokio::sync::Semaphore::new(2);
        let long = async {
            let _slot = slots.acquire().await;
            work(&job, "long", 60_000).await
        };
        let sleepy = async {
            let _slot = slots.acquire().await;
            pause(20_000).await;
            work(&job, "short", 100).await
        };
        let queued = async {
            let _slot = slots.acquire().await;
            scale(&job, 1).await
        };
        let (long, short, sum) = tokio::try_join!(biased; long, sleepy, queued)?;
        Ok(vec![long, short, sum])
    }));
}

#[test]
fn an_overtaken_branch_does_not_wait_for_the_duration_of_its_replayed_stages() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let started = Instant::now();
            let sleepy = async {
                pause(40_000).await;
                work(&job, "prepare", 60_000).await?;
                scale(&job, 1).await?;
                work(&job, "between", 10_000).await?;
                scale(&job, 2).await
            };
            let (_, sum) = tokio::try_join!(biased; work(&job, "long", 105_000), sleepy)?;
            Ok((sum, started.elapsed() < Duration::from_secs(50)))
        })
        .await;
        assert_eq!(crew.result().await, (12, false));
        crew.replace(1).await.unwrap();
        assert_eq!(crew.result().await, (12, true));
    });
}

async fn with_interruptible_pause(job: Job) -> Result<Vec<u64>, JobError> {
    let (is_done, done) = oneshot::channel::<()>();
    let slow = async {
        let millis = work(&job, "slow", 30_000).await;
        drop(is_done);
        millis
    };
    let impatient = async {
        _ = tokio::time::timeout(Duration::from_secs(20), done).await;
        scale(&job, 1).await
    };
    tokio::try_join!(biased; slow, impatient).map(|(one, other)| vec![one, other])
}

#[test]
fn a_branch_whose_pause_ends_with_another_stage_is_replayed() {
    on_simulated_ground(assert_replays(vec![30_000, 6], with_interruptible_pause));
}

#[test]
fn a_pause_that_was_cut_short_is_not_repeated_once_a_later_stage_has_ended() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let started = Instant::now();
            with_interruptible_pause(job.clone()).await?;
            work(&job, "later", 100).await?;
            Ok(started.elapsed() < Duration::from_secs(15))
        })
        .await;
        assert!(!crew.result().await);
        crew.restart_all(3).await;
        assert!(crew.result().await);
    });
}

/// One branch starts its map while the other one is in a scope, whose only task saves its progress and may then fail.
async fn map_beside_a_scope(
    job: &Job,
    is_nested: bool,
    fails: bool,
    handles: bool,
) -> Result<(u64, u64), JobError> {
    let stage = || {
        let task = move |(), task: standin::job::Task<()>| async move {
            if task.restore::<()>()?.is_none() {
                pause(8000).await;
                task.force_save(&())?;
            }
            if fails { Err(TaskError::permanent("a bug")) } else { Ok(()) }
        };
        job.run_async("work", [()], task).into_future()
    };
    let sleepy = async {
        pause(3000).await;
        scale_by_map(job, 1).await
    };
    let scoped = async {
        let body = || async { if is_nested { job.scope("inner", stage).await } else { stage().await } };
        match job.scope("outer", body).await {
            Err(JobError::Task { .. }) if handles => {}
            outcome => drop(outcome?),
        }
        scale_by_map(job, 1000).await
    };
    tokio::try_join!(biased; sleepy, scoped)
}

#[test]
fn a_scope_whose_error_is_handled_keeps_its_place_among_the_maps_of_another_branch() {
    for is_nested in [false, true] {
        on_simulated_ground(async {
            let program = move |job, _| async move { map_beside_a_scope(&job, is_nested, true, true).await };
            let mut crew = Crew::start(3, program).await;
            assert_eq!(crew.result().await, (6, 6000));
            crew.replace(1).await.unwrap();
            assert_eq!(crew.result().await, (6, 6000));
        });
    }
}

#[test]
fn a_scope_that_is_resumed_keeps_its_place_among_the_maps_of_another_branch() {
    for is_nested in [false, true] {
        on_simulated_ground(async {
            let has_bug = Arc::new(AtomicBool::new(true));
            let flag = has_bug.clone();
            let mut crew = Crew::start(1, move |job, _| {
                let fails = flag.load(Ordering::Relaxed);
                async move { map_beside_a_scope(&job, is_nested, fails, false).await }
            })
            .await;
            assert!(crew.error().await.contains("a bug"));
            has_bug.store(false, Ordering::Relaxed);
            crew.restart_all(1).await;
            assert_eq!(crew.result().await, (6, 6000));
        });
    }
}
