//! A process never receives another stage's results, even if it replays concurrent branches or skips rounds.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use standin::job::{Job, JobError};
use standin::testing::Process;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

/// All calls have the same name and inputs.
pub async fn scale(job: &Job, factor: u64) -> Result<u64, JobError> {
    Ok(job.run("scale", 0..4_u64, move |n, _| Ok(n * factor)).await?.iter().sum())
}

pub async fn work(job: &Job, name: &str, millis: u64) -> Result<u64, JobError> {
    let task = move |(), _| async move {
        sleep(Duration::from_millis(millis)).await;
        Ok(millis)
    };
    Ok(job.run_async(name, [()], task).await?[0])
}

/// Runs a program, and then again in a replacement.
pub async fn assert_replays<F>(expected: Vec<u64>, program: fn(Job) -> F)
where
    F: Future<Output = Result<Vec<u64>, JobError>> + Send + 'static,
{
    let mut crew = Crew::start(3, move |job, _| program(job)).await;
    assert_eq!(crew.result().await, expected);
    crew.replace(1).await.unwrap();
    assert_eq!(crew.result().await, expected);
}

#[test]
fn a_replacement_that_skips_a_map_warns() {
    static HAS_OUTPUT: AtomicBool = AtomicBool::new(false);
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let has_warned = || log.take().iter().any(|line| line.contains("from another source line"));
        let mut crew = Crew::start(3, |job, diary| async move {
            // The scheduler keeps a map's source line while the process that opened it is alive.
            sleep(Duration::from_secs((diary.machine == 1).into())).await;
            if !HAS_OUTPUT.load(Ordering::Relaxed) {
                job.map([1_u64], |n| n + 100).await?;
            }
            job.map([1_u64], |n| n * 2).await.map(drop)
        })
        .await;
        crew.result().await;
        assert!(!has_warned());
        HAS_OUTPUT.store(true, Ordering::Relaxed);
        crew.replace(1).await.unwrap();
        crew.result().await;
        assert!(has_warned());
    });
}

#[test]
fn branches_that_await_stages_may_share_a_name() {
    on_simulated_ground(assert_replays(vec![6, 6000], |job| async move {
        let slow = async {
            work(&job, "slow", 3000).await?;
            scale(&job, 1).await
        };
        let quick = async {
            for _ in 0..5 {
                work(&job, "quick", 100).await?;
            }
            scale(&job, 1000).await
        };
        tokio::try_join!(biased; slow, quick).map(|(one, other)| vec![one, other])
    }));
}

#[test]
fn a_branch_that_sleeps_keeps_its_place_before_a_stage_of_another_branch() {
    on_simulated_ground(assert_replays(vec![6, 6000], |job| async move {
        let slow = async {
            work(&job, "slow", 20_000).await?;
            scale(&job, 1).await
        };
        let sleepy = async {
            sleep(Duration::from_secs(10)).await;
            scale(&job, 1000).await
        };
        tokio::try_join!(biased; slow, sleepy).map(|(one, other)| vec![one, other])
    }));
}

#[test]
fn a_branch_that_sleeps_keeps_its_place_before_a_loop_of_another_branch() {
    on_simulated_ground(assert_replays(vec![6, 6000], |job| async move {
        let job = &job;
        let rounds = async {
            let step = |round, ()| async move {
                work(job, "step", 1000).await?;
                Ok(if round < 9 { Continue(()) } else { Break(()) })
            };
            job.iterate("rounds", (), step).await?;
            scale(job, 1).await
        };
        let sleepy = async {
            sleep(Duration::from_secs(3)).await;
            scale(job, 1000).await
        };
        tokio::try_join!(biased; rounds, sleepy).map(|(one, other)| vec![one, other])
    }));
}

#[test]
fn stages_that_finish_while_the_program_is_busy_return_in_one_order_and_without_delay() {
    on_simulated_ground(assert_replays(vec![600, 1200, 1800, 2400], |job| async move {
        let (job, names, started) = (&job, ["d", "c", "b", "a"], Instant::now());
        let stages =
            names.into_iter().zip([400, 300, 200, 100]).map(|(name, millis)| work(job, name, millis));
        let (mut stages, mut sums) = (FuturesUnordered::from_iter(stages), vec![]);
        while let Some(millis) = stages.next().await {
            work(job, "busy", 500).await?;
            sums.push(scale(job, millis?).await?);
        }
        assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
        Ok(sums)
    }));
}

#[test]
fn a_branch_that_is_far_behind_makes_a_shared_name_fail() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let slow = async {
                work(&job, "slow", 50_000).await?;
                scale(&job, 1).await
            };
            let sleepy = async {
                sleep(Duration::from_secs(45)).await;
                scale(&job, 1000).await
            };
            tokio::try_join!(biased; slow, sleepy)
        })
        .await;
        assert_eq!(crew.result().await, (6, 6000));
        crew.replace(1).await.unwrap();
        assert!(crew.error().await.contains("give each branch its own names"));
    });
}

#[test]
fn a_periodic_branch_delays_a_replay_only_once() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let started = Instant::now();
            let periodic = async {
                loop {
                    sleep(Duration::from_secs(40)).await;
                    scale(&job, 1).await?;
                }
            };
            let main = async {
                for _ in 0..3 {
                    work(&job, "main", 45_000).await?;
                }
                Ok(started.elapsed() < Duration::from_secs(35))
            };
            tokio::select! { biased; is_quick = main => is_quick, failed = periodic => failed }
        })
        .await;
        assert!(!crew.result().await);
        crew.replace(1).await.unwrap();
        assert!(crew.result().await);
    });
}

#[test]
fn a_spawned_branch_beside_a_loop_is_replayed() {
    on_simulated_ground(assert_replays(vec![6, 12, 18], |job| async move {
        let job = &job;
        let step = |round, ()| async move {
            work(job, "step", 500).await?;
            Ok(if round < 5 { Continue(()) } else { Break(()) })
        };
        let branch = async {
            let mut sums = vec![];
            for factor in 1..=3 {
                work(job, "before", 300).await?;
                let job = job.clone();
                sums.push(
                    Process::current()
                        .unwrap()
                        .spawn(async move { scale(&job, factor).await })
                        .await
                        .unwrap()?,
                );
            }
            Ok(sums)
        };
        Ok(tokio::try_join!(biased; job.iterate("rounds", (), step), branch)?.1)
    }));
}

#[test]
fn a_step_that_starts_stages_in_a_spawned_task_works_with_a_warning_and_fails_in_a_replacement() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut crew = Crew::start(3, |job, diary| async move {
            let (job, diary) = (&job, &diary);
            let step = |round, total: u64| async move {
                diary.note(0, round);
                sleep(Duration::from_secs(1)).await;
                let job = job.clone();
                let sum = Process::current().unwrap().spawn(async move { scale(&job, round).await });
                let total = total + sum.await.unwrap()?;
                Ok(if round < 19 { Continue(total) } else { Break(total) })
            };
            job.iterate("rounds", 0, step).await
        })
        .await;
        until("round 5 starts", || crew.diary().iter().any(|entry| entry.step == 5)).await;
        crew.replace(2).await.unwrap();
        let outcomes = crew.outcomes().await;
        assert!(outcomes[..2].iter().all(|total| matches!(total, Ok(1140))), "{outcomes:?}");
        assert!(outcomes[2].as_ref().unwrap_err().to_string().contains("in the step's own future"));
        assert!(log.take().iter().any(|line| line.contains("spawned during a loop's step")));
    });
}

#[test]
fn many_generated_names_do_not_hide_a_shared_one() {
    on_simulated_ground(assert_replays(vec![6, 6000], |job| async move {
        let slow = async {
            work(&job, "slow", 8000).await?;
            scale(&job, 1).await
        };
        let busy = async {
            for file in 0..40 {
                work(&job, &format!("file {file}"), 1).await?;
            }
            sleep(Duration::from_millis(500)).await;
            scale(&job, 1000).await
        };
        tokio::try_join!(biased; slow, busy).map(|(one, other)| vec![one, other])
    }));
}

#[test]
fn a_busy_branch_that_is_far_behind_may_use_its_own_name() {
    on_simulated_ground(assert_replays(vec![], |job| async move {
        let started = Instant::now();
        let busy = async {
            sleep(Duration::from_millis(29_900)).await;
            for _ in 0..150 {
                sleep(Duration::from_millis(3)).await;
                scale(&job, 1).await?;
            }
            tokio::time::sleep_until(started + Duration::from_secs(40)).await;
            scale(&job, 1).await
        };
        tokio::try_join!(biased; work(&job, "slow", 36_000), busy).map(|_| vec![])
    }));
}

#[test]
fn a_replacement_joins_a_loop_whose_spawned_stages_have_unique_names() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let (job, diary) = (&job, &diary);
            let step = |round, ()| async move {
                diary.note(0, round);
                let job = job.clone();
                let stage = async move { work(&job, &format!("round {round}"), 500).await };
                Process::current().unwrap().spawn(stage).await.unwrap()?;
                Ok(if round < 39 { Continue(()) } else { Break(()) })
            };
            job.iterate("rounds", (), step).await
        })
        .await;
        until("round 5 starts", || crew.diary().iter().any(|entry| entry.step == 5)).await;
        crew.replace(2).await.unwrap();
        crew.result().await;
        assert_eq!(crew.diary().iter().filter(|entry| entry.step >= 35).count(), 3 * 5);
    });
}

#[test]
fn a_slow_branch_that_is_spawned_beside_a_loop_is_replayed() {
    on_simulated_ground(assert_replays(vec![6, 12], |job| async move {
        let job = &job;
        let step = |round, ()| async move {
            work(job, "step", 1000).await?;
            Ok(if round < 14 { Continue(()) } else { Break(()) })
        };
        let branch = async {
            work(job, "before", 300).await?;
            let job = job.clone();
            let slow = async move {
                sleep(Duration::from_secs(8)).await;
                scale(&job, 1).await
            };
            Process::current().unwrap().spawn(slow).await.unwrap()
        };
        let ((), first) = tokio::try_join!(biased; job.iterate("rounds", (), step), branch)?;
        Ok(vec![first, scale(job, 2).await?])
    }));
}

#[test]
fn a_spawned_stage_that_starts_after_its_step_fails_in_a_replacement_too() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let (job, last) = (&job, &std::sync::Mutex::new(None));
            let step = |round, ()| async move {
                work(job, "step", if round < 9 { 1000 } else { 30_000 }).await?;
                let job = job.clone();
                let sum = Process::current().unwrap().spawn(async move { scale(&job, round).await });
                *last.lock().unwrap() = Some(sum);
                Ok(if round < 9 { Continue(()) } else { Break(()) })
            };
            job.iterate("rounds", (), step).await?;
            let sum = last.lock().unwrap().take().unwrap();
            sum.await.unwrap()
        })
        .await;
        // The replacement arrives during the last round, because it would run no step of a finished loop.
        sleep(Duration::from_secs(25)).await;
        crew.replace(1).await.unwrap();
        let mut outcomes = crew.outcomes().await;
        assert!(outcomes.remove(1).unwrap_err().to_string().contains("in the step's own future"));
        assert_eq!(Vec::from_iter(outcomes.into_iter().map(Result::unwrap)), [54, 54]);
    });
}
