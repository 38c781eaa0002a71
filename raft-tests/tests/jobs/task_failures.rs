//! Whose failure it was: the attempt's, the machine's or the task's.

use futures_util::future::join_all;
use standin::job::{self, Job, JobError, TaskError};
use standin::testing::{Cluster, Process};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use crate::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

/// Sixty short tasks, of which number 17 kills its process.
async fn poisoned(machines: usize) -> Crew<Vec<u32>> {
    Crew::start(machines, |job, _| async move {
        let run = |n: u32, _| async move {
            sleep(Duration::from_millis(200)).await;
            if n == 17 {
                Process::current().unwrap().kill();
                std::future::pending::<()>().await;
            }
            Ok(n)
        };
        job.run_async("parse", 0..60, run).concurrency(2).await
    })
    .await
}

#[test]
fn a_task_that_kills_its_process_fails_by_name_and_the_majority_survives() {
    on_simulated_ground(async {
        for (machines, replaced_after) in [(3, Some(10)), (5, Some(5)), (5, None)] {
            let (log, _guard) = Log::begin_at("warn");
            let (mut crew, mut away, mut deaths, begun) =
                (poisoned(machines).await, vec![], 0, Instant::now());
            while !crew.is_done() {
                if let Some(at) = (0..machines).find(|at| crew.has_crashed(*at)) {
                    crew.kill(at);
                    away.push((at, Instant::now()));
                    deaths += 1;
                    assert!(away.len() <= machines / 2, "the majority is lost");
                }
                let is_due = |since: &Instant| replaced_after.is_some_and(|s| since.elapsed().as_secs() >= s);
                for (at, _) in Vec::from_iter(away.extract_if(.., |(_, since)| is_due(since))) {
                    crew.replace(at).await.unwrap();
                }
                assert!(begun.elapsed() < Duration::from_secs(120), "the stage does not end");
                sleep(Duration::from_millis(20)).await;
            }
            let error = crew.error().await;
            assert!(error.starts_with("task 17 failed: stage \"parse\", input 17: "), "{error}");
            assert!(
                error.contains("processes died") && (2..=3).contains(&deaths),
                "{deaths} deaths: {error}"
            );
            let is_warning = |line: &String| line.contains("may be killing") && line.contains("task=17");
            assert!(log.take().iter().any(is_warning));
        }
    });
}

#[test]
fn a_cluster_without_a_spare_machine_runs_its_suspects_if_no_replacement_comes() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let run = move |n: usize, _| {
                diary.note(n, 0);
                async move {
                    sleep(Duration::from_secs(2)).await;
                    Ok(n)
                }
            };
            job.run_async("wait", 0..6, run).concurrency(2).await
        })
        .await;
        let victim = crew.machine_of(0).await;
        let killed = Instant::now();
        crew.kill(victim);
        assert_eq!(crew.result().await, [0, 1, 2, 3, 4, 5]);
        took_at_most(Duration::from_secs(27), killed, "the rest of the stage");
    });
}

#[test]
fn broken_machines_fail_no_task_and_get_few() {
    on_simulated_ground(async {
        for (machines, broken) in [(3, 1), (7, 4)] {
            let (log, _guard) = Log::begin_at("warn");
            let mut crew = Crew::start(machines, move |job, diary| async move {
                let run = move |n: usize, _| {
                    diary.note(n, 0);
                    let has_file = diary.machine >= broken;
                    async move {
                        assert!(has_file, "a file is missing");
                        sleep(Duration::from_millis(200)).await;
                        Ok(n)
                    }
                };
                job.run_async("read", 0..60, run).concurrency(2).await
            })
            .await;
            assert_eq!(crew.result().await, Vec::from_iter(0..60));
            let wasted = crew.diary().iter().filter(|entry| entry.machine < broken).count();
            assert!((1..=broken * 8).contains(&wasted), "{wasted} attempts on broken machines");
            assert!(log.take().iter().any(|line| line.contains("keep failing on one machine")));
        }
    });
}

#[test]
fn retries_back_off_and_change_machines_so_that_a_short_outage_fails_nothing() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let back_at = Instant::now() + Duration::from_secs(5);
            job.run("call", [()], move |(), _| {
                diary.note(0, 0);
                if Instant::now() < back_at { Err("the service is down".into()) } else { Ok(()) }
            })
            .await
        })
        .await;
        assert_eq!(crew.result().await, [()]);
        let [first, second, third] = &crew.diary()[..] else { panic!("{:?}", crew.diary()) };
        assert_eq!(((second.at - first.at).as_secs(), (third.at - second.at).as_secs()), (2, 4));
        assert_eq!(first.machine + second.machine + third.machine, 3, "each attempt is on another machine");
        assert_ne!(first.machine, second.machine);
    });
}

#[test]
fn a_permanent_error_is_not_retried_and_its_message_names_the_input_and_the_machine() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let files = (20..24).map(|n| format!("file-{n}.csv"));
            job.run("load", files, move |file, task| {
                diary.note(task.index(), 0);
                if file == "file-21.csv" { Err(TaskError::permanent("bad\nheader\x1b[2J")) } else { Ok(()) }
            })
            .await
        })
        .await;
        let error = crew.error().await;
        let [only] = &crew.entries_of(1)[..] else { panic!("{:?}", crew.diary()) };
        let node = crew.cluster.node(only.machine);
        let what = format!("input \"file-21.csv\": permanent error on {node}: bad\\nheader\\u{{1b}}[2J");
        assert_eq!(error, format!("task 1 failed: stage \"load\", {what}"));
    });
}

#[test]
fn a_map_fails_as_soon_as_no_earlier_task_can() {
    on_simulated_ground(async {
        let mut crew = Crew::start(2, |job, diary| async move {
            let run = move |n: &usize| {
                diary.note(*n, 0);
                assert!(*n > 0, "a bug");
            };
            job.map(0..50_000, run).attempts(1).await
        })
        .await;
        assert!(crew.error().await.starts_with("task 0 failed"));
        assert!(crew.diary().len() < 5000, "{} tasks ran", crew.diary().len());
    });
}

#[test]
fn a_failed_job_that_is_started_again_retries_only_what_failed() {
    on_simulated_ground(async {
        let is_fixed = Arc::new(AtomicBool::new(false));
        let mut crew = Crew::start(3, {
            let is_fixed = is_fixed.clone();
            move |job, diary| {
                let is_fixed = is_fixed.load(Ordering::Relaxed);
                async move {
                    let run = move |n: &usize| {
                        diary.note(*n, 0);
                        assert!(is_fixed || *n != 7, "a bug");
                        *n
                    };
                    match job.map(0..40, run).await {
                        Ok(results) => job.finish(results).await,
                        Err(error) => Err(job.fail(error).await),
                    }
                }
            }
        })
        .await;
        assert!(crew.error().await.contains("task 7 failed"));
        let before = crew.diary().len();
        assert_eq!(before, 39 + 3);
        is_fixed.store(true, Ordering::Relaxed);
        let (log, _guard) = Log::begin_at("warn");
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, Vec::from_iter(0..40));
        assert_eq!(Vec::from_iter(crew.diary()[before..].iter().map(|entry| entry.task)), [7]);
        let lines = log.take();
        assert!(lines.iter().any(|line| line.contains("reusing stored results")));
        assert!(
            lines.iter().any(|line| line.contains("reuses its finished tasks") && line.contains("tasks=39"))
        );
    });
}

#[test]
fn other_inputs_than_in_an_earlier_run_are_reported_as_such() {
    on_simulated_ground(async {
        let count = Arc::new(AtomicUsize::new(4));
        let mut crew = Crew::start(3, {
            let count = count.clone();
            move |job, _| {
                let count = count.load(Ordering::Relaxed);
                async move { job.map(0..count, |n| *n).await }
            }
        })
        .await;
        assert_eq!(crew.result().await.len(), 4);
        count.store(5, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert!(crew.error().await.contains("different inputs than in the earlier run"));
    });
}

#[test]
fn an_attempt_that_hangs_times_out_and_is_retried() {
    on_simulated_ground(async {
        let mut crew = Crew::start(2, |job, _| async move {
            let run = |hangs: u32, task: job::Task<u32>| async move {
                if task.attempt() <= hangs {
                    std::future::pending::<()>().await;
                }
                Ok(task.attempt())
            };
            let mut results = job.run_async("fetch", [1, 3], run).timeout(Duration::from_secs(5)).results();
            let first = results.next().await.unwrap()?;
            Ok((first, results.next().await.unwrap().unwrap_err().to_string()))
        })
        .await;
        let (first, second) = crew.result().await;
        assert_eq!(first, (0, 2));
        assert!(second.contains("attempt 3 of 3") && second.ends_with("it timed out after 5s"), "{second}");
    });
}

/// Blocking tasks take no time in a simulation, so this needs real threads.
#[tokio::test(flavor = "multi_thread")]
async fn a_thread_that_ignores_its_timeout_is_abandoned_and_one_that_checks_is_cancelled() {
    static RELEASE: Latch = Latch::new(false);
    logs();
    let mut cluster = Cluster::start(1, job::kinds).await.unwrap();
    let job = Job::on(cluster.peer(0).clone()).await.unwrap();
    let stage = job.run("stuck", [true, false], |ignores, task| match (task.attempt(), *ignores) {
        (1, true) => {
            RELEASE.wait();
            Ok("late".to_owned())
        }
        (1, false) => {
            while task.check().is_ok() {
                std::thread::park_timeout(Duration::from_millis(10));
            }
            Ok("incomplete".to_owned())
        }
        _ => Ok("retried".to_owned()),
    });
    let stage = stage.concurrency(1).timeout(Duration::from_millis(500)).attempts(10).backoff(Duration::ZERO);
    assert_eq!(timeout(PATIENCE * 2, stage).await.unwrap().unwrap(), ["retried"; 2]);
    RELEASE.set(true);
    cluster.shutdown().await;
}

#[test]
fn a_stage_with_an_invalid_or_concurrently_used_name_is_refused() {
    on_simulated_ground(async {
        let cluster = start(1, job::kinds).await;
        let job = Job::on(cluster.peer(0).clone()).await.unwrap();
        let times =
            |name: &str, factor: u32| job.run(name, [1, 2], move |n: &u32, _| Ok(n * factor)).into_future();
        let outcomes = join_all([times("a", 1), times("a", 2), times("", 1), times("line\nbreak", 1)]).await;
        assert_eq!(outcomes[0].as_ref().unwrap(), &[1, 2]);
        assert!(
            outcomes[1..].iter().all(|outcome| matches!(outcome, Err(JobError::Stage(_)))),
            "{outcomes:?}"
        );
        assert_eq!(times("a", 3).await.unwrap(), [3, 6], "a name that is used again is a new stage");
    });
}

#[test]
fn a_restart_retries_the_failure_that_ended_the_program_but_not_one_that_it_handled() {
    on_simulated_ground(async {
        let is_fixed = Arc::new(AtomicBool::new(false));
        let mut crew = Crew::start(3, {
            let is_fixed = is_fixed.clone();
            move |job, _| {
                let is_fixed = is_fixed.load(Ordering::Relaxed);
                let if_fixed =
                    move |value| if is_fixed { Ok(value) } else { Err(TaskError::permanent("a bug")) };
                async move {
                    if is_fixed {
                        job.once("added", || Ok(())).await?;
                    }
                    let factor: u32 = job.once("factor", move || if_fixed(100)).await.unwrap_or(1);
                    let scale =
                        move |n: &u32, _: &_| if *n == 4 { if_fixed(n * factor) } else { Ok(n * factor) };
                    let (mut results, mut sum) = (job.run("scale", 1..=4, scale).results(), 0);
                    while let Some(result) = results.next().await {
                        sum += result?.1;
                    }
                    Ok(sum)
                }
            }
        })
        .await;
        assert!(crew.error().await.starts_with("task 3 failed"));
        crew.replace(1).await.unwrap();
        let before = crew.error().await;
        assert!(before.starts_with("task 3 failed"), "a replacement belongs to the same run: {before}");
        is_fixed.store(true, Ordering::Relaxed);
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, 10);
    });
}

#[test]
fn a_stage_that_a_task_starts_is_refused() {
    on_simulated_ground(async {
        let mut crew = Crew::start(2, |job, _| async move {
            let inner = job.clone();
            let nested = move |n: u32, _| {
                let job = inner.clone();
                async move { Ok(job.map([1, 2], move |m| n * m).await?) }
            };
            job.run_async("outer", [10], nested).attempts(1).await
        })
        .await;
        assert!(crew.error().await.contains("a task cannot start a stage"));
    });
}

#[test]
fn an_outcome_that_a_shutdown_may_have_caused_does_not_count() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let peer = job.peer().clone();
            let run = move |(), task: job::Task<()>| {
                let (peer, diary) = (peer.clone(), diary.clone());
                async move {
                    if task.restore::<bool>()?.is_some() {
                        return Ok(());
                    }
                    task.save(&true)?;
                    sleep(Duration::from_secs(2)).await;
                    diary.note(0, 0);
                    // The signal that killed a subprocess reaches this process a moment later.
                    tokio::spawn(async move {
                        sleep(Duration::from_millis(10)).await;
                        peer.leave(PATIENCE).await
                    });
                    Err("the subprocess was killed".into())
                }
            };
            job.run_async("convert", [()], run).attempts(1).await
        })
        .await;
        let victim = crew.machine_of(0).await;
        let outcomes = crew.outcomes().await;
        assert!(
            outcomes.iter().enumerate().all(|(at, outcome)| at == victim || outcome.is_ok()),
            "{outcomes:?}"
        );
    });
}

#[test]
fn a_crashing_task_that_is_fixed_before_its_verdict_runs_again() {
    on_simulated_ground(async {
        let runs = Arc::new(AtomicUsize::new(0));
        let mut crew = Crew::start(1, move |job, _| {
            let runs = runs.clone();
            let run = move |(), _| {
                let is_fixed = runs.fetch_add(1, Ordering::Relaxed) >= 3;
                async move {
                    sleep(Duration::from_secs(2)).await;
                    if !is_fixed {
                        Process::current().unwrap().kill();
                        std::future::pending::<()>().await;
                    }
                    Ok(())
                }
            };
            async move { job.run_async("parse", [()], run).await }
        })
        .await;
        for _ in 0..3 {
            until("the task crashes", || crew.has_crashed(0)).await;
            crew.restart_all(1).await;
        }
        sleep(Duration::from_secs(10)).await;
        assert!(!crew.is_done());
        crew.restart_in_turn(1).await;
        assert_eq!(crew.result().await, [()]);
    });
}
