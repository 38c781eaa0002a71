//! Jobs whose processes are all unreachable or started again: no result is lost, and no task gets a second outcome.

use serde_bytes::ByteBuf;
use standin::job::{Job, JobError, TaskError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::sleep;

use super::crew::{Crew, TaskDiary};
use crate::support::log::Log;
use crate::support::*;

#[test]
fn an_outage_of_all_links_that_outlasts_every_deadline_loses_no_result() {
    on_simulated_ground(async {
        for offset in 0..4 {
            let mut crew = Crew::start(3, |job, _| async move {
                let task = |n: u8, _| async move {
                    sleep(Duration::from_millis(5 + u64::from(n % 7))).await;
                    Ok(ByteBuf::from(vec![n; 20_000]))
                };
                let results = job.run_async("work", 0..150, task).concurrency(2).await?;
                Ok(Vec::from_iter(results.iter().map(|result| result[0])))
            })
            .await;
            sleep(Duration::from_micros(150_000 + offset * 1371)).await;
            (0..3).for_each(|at| crew.cluster.isolate(at));
            sleep(Duration::from_secs(40)).await;
            crew.cluster.heal_all();
            assert_eq!(crew.result().await, Vec::from_iter(0..150));
        }
    });
}

/// Task 0 fails at first, and task 1 takes `steps`. Then machine 0 is isolated while the others are started again. Each
/// process returns the number of failures that it has seen, and the numbers that the next stage has captured.
async fn restart_during_isolation(steps: u64, isolation: Duration) -> Vec<Result<(u64, Vec<u64>), JobError>> {
    let is_broken = Arc::new(AtomicBool::new(true));
    let mut crew = Crew::start(3, {
        let is_broken = is_broken.clone();
        move |job, diary| {
            let is_broken = is_broken.load(Ordering::Relaxed);
            async move {
                let task = move |n: u64, task| {
                    let counted = diary.clone().count_to(n * steps, 0, task);
                    async move {
                        if n == 0 && is_broken { Err(TaskError::permanent("no")) } else { counted.await }
                    }
                };
                let (mut results, mut failures) = (job.run_async("load", 0..2, task).results(), 0);
                while let Some(result) = results.next().await {
                    match result {
                        Err(JobError::Task { .. }) => failures += 1,
                        other => drop(other?),
                    }
                }
                sleep(Duration::from_secs(3)).await;
                Ok((failures, job.run("use", 0..6, move |_: &u8, _| Ok(failures)).await?))
            }
        }
    })
    .await;
    sleep(Duration::from_secs(2)).await;
    is_broken.store(false, Ordering::Relaxed);
    crew.cluster.isolate(0);
    (1..3).for_each(|at| crew.kill(at));
    for at in 1..3 {
        crew.restart(at).await.unwrap();
    }
    sleep(isolation).await;
    crew.cluster.heal_all();
    crew.outcomes().await
}

#[test]
fn a_failure_is_not_retried_while_a_process_that_has_received_it_may_return() {
    on_simulated_ground(async {
        for outcome in restart_during_isolation(150, Duration::from_secs(10)).await {
            assert_eq!(outcome.unwrap(), (1, vec![1; 6]));
        }
    });
}

#[test]
fn a_process_that_returns_after_its_failure_was_retried_gets_an_error() {
    on_simulated_ground(async {
        // It is either still reading the stage, or about to start the next one.
        for steps in [150, 0] {
            let outcomes = restart_during_isolation(steps, Duration::from_secs(45)).await;
            assert!(outcomes[0].as_ref().unwrap_err().to_string().ends_with("restart this process"));
            for outcome in &outcomes[1..] {
                assert_eq!(outcome.as_ref().unwrap(), &(0, vec![0; 6]));
            }
        }
    });
}

#[test]
fn a_frozen_process_cannot_fail_the_job_after_its_failure_was_retried() {
    on_simulated_ground(async {
        let is_fixed = Arc::new(AtomicBool::new(false));
        let mut crew = Crew::start(3, {
            let is_fixed = is_fixed.clone();
            move |job, _| {
                let is_fixed = is_fixed.load(Ordering::Relaxed);
                let task =
                    move |(): &(), _: &_| if is_fixed { Ok(()) } else { Err(TaskError::permanent("no")) };
                async move {
                    let loaded = job.run("load", [()], task).await;
                    sleep(Duration::from_secs(20)).await;
                    match loaded {
                        Ok(_) => job.run("use", [()], task).await,
                        Err(error) => Err(job.fail(error).await),
                    }
                }
            }
        })
        .await;
        sleep(Duration::from_secs(2)).await;
        is_fixed.store(true, Ordering::Relaxed);
        crew.cluster.process(0).freeze();
        (1..3).for_each(|at| crew.kill(at));
        for at in 1..3 {
            crew.restart(at).await.unwrap();
        }
        sleep(Duration::from_secs(42)).await;
        crew.cluster.process(0).thaw();
        let outcomes = crew.outcomes().await;
        assert!(matches!(outcomes[..], [Err(JobError::Stage(_)), Ok(_), Ok(_)]), "{outcomes:?}");
    });
}

/// Input 2 fails in run 0. Run 2 repeats it in a new stage. Returns the sum of the loaded inputs,
/// and whether each stage of a second branch has seen the failure, which the library cannot observe.
async fn load_beside_branch(job: Job, diary: TaskDiary, run: u32) -> Result<(usize, Vec<bool>), JobError> {
    let task = move |n: &usize, _: &_| {
        diary.note(*n, 0);
        if run == 0 && *n == 2 { Err(TaskError::permanent("no such file")) } else { Ok(*n) }
    };
    let has_failed = AtomicBool::new(false);
    let load = async {
        let (mut results, mut outcomes) = (job.run("load", 0..4, task.clone()).results(), vec![]);
        while let Some(outcome) = results.next().await {
            has_failed.fetch_or(outcome.is_err(), Ordering::Relaxed);
            outcomes.push(outcome);
        }
        outcomes
    };
    let branch = async {
        let mut seen = vec![];
        for _ in 0..2 {
            let has_failed = has_failed.load(Ordering::Relaxed);
            let echo = move |(), _| async move {
                sleep(Duration::from_secs(5)).await;
                Ok(has_failed)
            };
            seen.extend(job.run_async("branch", [()], echo).await?);
        }
        Ok::<_, JobError>(seen)
    };
    let (outcomes, seen) = tokio::join!(biased; load, branch);
    let mut sum = 0;
    for outcome in outcomes {
        sum += match outcome {
            Err(JobError::Task { index, .. }) if run == 2 => {
                job.run("load again", [index], task.clone()).await?[0]
            }
            other => other?.1,
        };
    }
    Ok((sum, seen?))
}

#[test]
fn a_failure_that_a_branch_has_made_final_says_so_and_its_remedy_repeats_only_that_task() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let explains =
            |line: &String| line.contains("a task's failure is final") && line.contains("under a new name");
        let is_explained = || log.take().iter().any(explains);
        let run = Arc::new(AtomicU32::new(0));
        let mut crew = Crew::start(3, {
            let run = run.clone();
            move |job, diary| load_beside_branch(job, diary, run.load(Ordering::Relaxed))
        })
        .await;
        let error = crew.error().await;
        assert!(!is_explained());
        run.store(1, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert_eq!(crew.error().await, error);
        assert!(is_explained());
        run.store(2, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, (6, vec![false, true]));
        assert_eq!(Vec::from_iter(crew.diary()[4..].iter().map(|entry| entry.task)), [2]);
    });
}

/// Input 2 fails before run 2, while a second branch continues. Each run adds a round of retries.
async fn retry_beside_branch(job: Job, diary: TaskDiary, run: u32) -> Result<Vec<usize>, JobError> {
    let load = job.run("load", 0..4_usize, move |n, task| {
        diary.note(*n, 0);
        match *n {
            2 if run < 2 => return Err(TaskError::permanent("no such file")),
            2 => task.spawn(4)?,
            _ => {}
        }
        Ok(*n)
    });
    let branch = async {
        for _ in 0..2 * (run + 1) {
            let wait = |(), _| async {
                sleep(Duration::from_secs(5)).await;
                Ok(())
            };
            job.run_async("branch", [()], wait).await?;
        }
        Ok::<_, JobError>(())
    };
    let (loaded, branch) = tokio::join!(biased; load.retry_failed(run), branch);
    branch.and(loaded)
}

#[test]
fn retry_failed_repeats_only_the_tasks_whose_failures_are_final() {
    on_simulated_ground(async {
        let run = Arc::new(AtomicU32::new(0));
        let mut crew = Crew::start(3, {
            let run = run.clone();
            move |job, diary| retry_beside_branch(job, diary, run.load(Ordering::Relaxed))
        })
        .await;
        crew.error().await;
        run.store(1, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert!(crew.error().await.contains("retry 1 of load"));
        let before = crew.diary().len();
        run.store(2, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, [0, 1, 2, 3, 4]);
        assert_eq!(Vec::from_iter(crew.diary()[before..].iter().map(|entry| entry.task)), [2, 4]);
    });
}

#[test]
fn concurrent_stages_with_similar_long_names_have_separate_retries() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let stage = |n: u8| {
                let has_failed = AtomicBool::new(false);
                let task = move |(), _| {
                    let is_retry = has_failed.swap(true, Ordering::Relaxed);
                    async move {
                        sleep(Duration::from_secs(1)).await;
                        if is_retry { Ok(n) } else { Err(TaskError::permanent("not yet")) }
                    }
                };
                job.run_async(&format!("{n:x^128}"), [()], task).retry_failed(1)
            };
            tokio::try_join!(biased; stage(1), stage(2))
        })
        .await;
        assert_eq!(crew.result().await, (vec![1], vec![2]));
    });
}

/// The last stage follows a call of `revise`, and its task 11 fails in the first run. The second run adds a retry.
async fn retry_before_revision(job: Job, diary: TaskDiary, run: u32) -> Result<bool, JobError> {
    let load =
        move |(): &(), _: &_| if run == 0 { Err(TaskError::permanent("no such file")) } else { Ok(()) };
    let is_loaded = job.run("load", [()], load).retry_failed(run).await.is_ok();
    job.revise(1)?;
    let train = move |n: &usize, _: &_| {
        diary.note(*n, 0);
        if run == 0 && *n == 11 { Err(TaskError::permanent("a bug")) } else { Ok(()) }
    };
    job.run("train", 10..12, train).await?;
    Ok(is_loaded)
}

#[test]
fn an_added_retry_does_not_repeat_the_stages_after_a_later_revision() {
    on_simulated_ground(async {
        let run = Arc::new(AtomicU32::new(0));
        let mut crew = Crew::start(3, {
            let run = run.clone();
            move |job, diary| retry_before_revision(job, diary, run.load(Ordering::Relaxed))
        })
        .await;
        crew.error().await;
        let before = crew.diary().len();
        run.store(1, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert!(crew.result().await);
        assert_eq!(Vec::from_iter(crew.diary()[before..].iter().map(|entry| entry.task)), [11]);
    });
}

/// Task 2 fails in the first run. Returns the tasks that have failed.
async fn pay(job: Job, diary: TaskDiary, is_first: bool, revises: bool) -> Result<Vec<usize>, JobError> {
    job.revise(u64::from(revises && !is_first))?;
    let task = move |n: &usize, _: &_| {
        diary.note(*n, 0);
        if is_first && *n == 2 { Err(TaskError::permanent("declined")) } else { Ok(()) }
    };
    let (mut results, mut unpaid) = (job.run("pay", 0..4, task).results(), vec![]);
    while let Some(result) = results.next().await {
        match result {
            Err(JobError::Task { index, .. }) => unpaid.push(index),
            other => drop(other?),
        }
    }
    job.finish(unpaid).await
}

#[test]
fn a_finished_job_that_is_started_again_runs_no_task_and_says_so() {
    on_simulated_ground(async {
        for revises in [false, true] {
            let is_first = Arc::new(AtomicBool::new(true));
            let mut crew = Crew::start(3, {
                let is_first = is_first.clone();
                move |job, diary| pay(job, diary, is_first.load(Ordering::Relaxed), revises)
            })
            .await;
            assert_eq!(crew.result().await, [2]);
            is_first.store(false, Ordering::Relaxed);
            let (log, _guard) = Log::begin_at("warn");
            crew.restart_all(3).await;
            match revises {
                true => assert!(crew.error().await.starts_with("this job has already finished")),
                false => assert_eq!(crew.result().await, [2]),
            }
            assert_eq!(crew.diary().len(), 4);
            assert!(log.take().iter().any(|line| line.contains("this job has already finished")));
        }
    });
}

#[test]
fn a_finished_job_that_has_abandoned_a_stage_returns_its_result_again() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let task = move |steps, task| diary.clone().count_to(steps, 0, task);
            let (mut results, mut sum) = (job.run_async("search", [1, 2, 9000], task).results(), 0);
            while let Ok(Some(result)) = tokio::time::timeout(Duration::from_secs(40), results.next()).await {
                sum += result?.1;
            }
            drop(results);
            job.finish(sum).await
        })
        .await;
        assert_eq!(crew.result().await, 3);
        let (steps, (log, _guard)) = (crew.diary().len(), Log::begin_at("warn"));
        crew.restart_all(3).await;
        let blockers = || crew.cluster.peer(0).report().blockers;
        tokio::time::sleep(Duration::from_secs(10)).await;
        until("the wait is reported", || blockers().iter().any(|it| it.awaited.contains("drop stage"))).await;
        assert_eq!(crew.result().await, 3);
        assert_eq!(crew.diary().len(), steps);
        assert!(log.take().iter().any(|line| line.contains("waiting for the program to abandon it")));
    });
}

#[test]
fn a_member_that_runs_no_job_does_not_keep_a_failure_alive() {
    on_simulated_ground(async {
        let (started, is_broken) = (AtomicU32::new(0), Arc::new(AtomicBool::new(true)));
        let setup = move |peer| {
            if started.fetch_add(1, Ordering::SeqCst) == 0 { peer } else { standin::job::kinds(peer) }
        };
        let shared = is_broken.clone();
        let mut crew = Crew::start_on(start(4, setup).await, move |job, _| {
            let is_broken = shared.clone();
            async move {
                let load = move |n: &u64, _: &_| match is_broken.load(Ordering::SeqCst) {
                    true => Err("no such file".into()),
                    false => Ok(*n),
                };
                match job.run("load", 0..4, load).await {
                    Ok(all) => job.finish(all.iter().sum::<u64>()).await,
                    Err(error) => Err(job.fail(error).await),
                }
            }
        });
        assert!(crew.outcomes().await.iter().all(Result::is_err));
        is_broken.store(false, Ordering::SeqCst);
        (1..4).for_each(|at| crew.kill(at));
        sleep(Duration::from_secs(40)).await;
        for at in 1..4 {
            crew.restart(at).await.unwrap();
        }
        assert_eq!(crew.outcome(1).await.unwrap().unwrap().unwrap(), 6);
    });
}
