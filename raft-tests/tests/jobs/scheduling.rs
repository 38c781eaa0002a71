//! Which process runs which task, and how stages are told apart.

use futures_util::future::try_join;
use standin::job::{Job, JobError};
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use crate::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

#[test]
fn long_tasks_after_quick_ones_are_spread_over_all_processes() {
    on_simulated_ground(async {
        for quick in [20, 100, 2000] {
            let mut crew = Crew::start(3, move |job, _| async move {
                let run = move |n: u32, _| async move {
                    if n >= quick {
                        sleep(Duration::from_secs(4)).await;
                    }
                    Ok(())
                };
                job.run_async("mixed", 0..quick + 12, run).concurrency(2).await
            })
            .await;
            let begun = Instant::now();
            crew.result().await;
            took_at_most(Duration::from_millis(8800), begun, "two waves of four seconds");
        }
    });
}

#[test]
fn results_arrive_as_tasks_finish() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let run = |n: u64, _| async move {
                sleep(Duration::from_secs(if n == 0 { 60 } else { 1 })).await;
                Ok(())
            };
            let (mut results, begun) =
                (job.run_async("wait", 0..8000, run).concurrency(2).results(), Instant::now());
            let (index, ()) = results.next().await.unwrap()?;
            Ok((index > 0, begun.elapsed() < Duration::from_secs(2)))
        })
        .await;
        assert_eq!(crew.result().await, (true, true));
    });
}

#[test]
fn tasks_of_a_stage_that_one_process_drops_at_any_moment_are_run_by_the_others() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let mut sum = 0;
            for micros in (0..40).map(|round| round * 700) {
                let run = |n: u64, _| async move {
                    sleep(Duration::from_millis(20)).await;
                    Ok(n)
                };
                let stage = job.run_async("round", 0..12, run).into_future();
                let limit =
                    if diary.machine == 0 { Duration::from_micros(micros) } else { Duration::from_secs(2) };
                match timeout(limit, stage).await {
                    Ok(results) if diary.machine > 0 => sum += results?.iter().sum::<u64>(),
                    _ => assert_eq!(diary.machine, 0, "the stage does not end"),
                }
            }
            Ok(sum)
        })
        .await;
        assert_eq!(Vec::from_iter(crew.outcomes().await.into_iter().map(Result::unwrap)), [0, 2640, 2640]);
    });
}

#[test]
fn a_stage_ends_with_one_result_per_task_whenever_the_schedulers_machine_dies() {
    on_simulated_ground(async {
        for delay in 0..repeated(8, 26) {
            let mut crew = Crew::start(5, |job, diary| async move {
                job.map([0], |n| *n).await?;
                job.map(0..12, move |n: &usize| {
                    diary.note(*n, 0);
                    diary.machine.to_string().repeat(20_000)
                })
                .await
            })
            .await;
            until("tasks run", || !crew.diary().is_empty()).await;
            sleep(Duration::from_millis(delay * 4)).await;
            let host = crew.scheduler_host();
            crew.kill(host);
            assert_eq!(crew.result().await.len(), 12);
        }
    });
}

/// Two maps in a row. All branches start them at the same places in the program, with the same inputs.
async fn branch(job: &Job, factor: u64, pause: Duration) -> Result<Vec<u64>, JobError> {
    let first = job.map(0..8_u64, move |n| n * factor).await?;
    sleep(pause).await;
    job.map(0..8_usize, move |n| first[*n] + factor).await
}

#[test]
fn concurrent_branches_of_maps_get_their_own_results_also_in_a_replacement() {
    on_simulated_ground(async {
        let expected = |factor: u64| Vec::from_iter((0..8).map(|n| n * factor + factor));
        for _ in 0..repeated(4, 12) {
            let mut crew = Crew::start(3, |job, _| async move {
                try_join(branch(&job, 10, Duration::ZERO), branch(&job, 1000, Duration::ZERO)).await
            })
            .await;
            assert_eq!(crew.result().await, (expected(10), expected(1000)));
            crew.replace(1).await.unwrap();
            assert_eq!(crew.result().await, (expected(10), expected(1000)));
        }
    });
}

#[test]
fn concurrent_maps_that_start_in_different_orders_are_refused() {
    on_simulated_ground(async {
        let mut crew = Crew::start(2, |job, diary| async move {
            let pause = |machine| sleep(Duration::from_secs((diary.machine == machine).into()));
            let small = async {
                job.map([0], |n| *n).await?;
                pause(0).await;
                job.map(0..8_u64, |n| n + 1).await
            };
            let large = async {
                job.map([0], |n| *n).await?;
                pause(1).await;
                job.map(0..8_u64, |n| n + 1000).await
            };
            try_join(small, large).await
        })
        .await;
        let outcomes = crew.outcomes().await;
        assert!(outcomes.iter().any(Result::is_err));
        for outcome in outcomes {
            match outcome {
                Ok(results) => assert_eq!(results, ((1..9).collect(), (1000..1008).collect())),
                Err(error) => assert!(error.to_string().contains("maps in different orders"), "{error}"),
            }
        }
    });
}

#[test]
fn inputs_are_compared_as_values() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let zero = if diary.machine == 0 { 0.0 } else { -0.0 };
            let grid = (0..20)
                .map(|n| (HashMap::<String, u64>::from_iter((0..9).map(|k| (k.to_string(), n))), zero));
            job.map(grid, |(parameters, _): &(_, f64)| parameters.values().sum::<u64>()).await
        })
        .await;
        assert_eq!(crew.result().await, Vec::from_iter((0..20).map(|n| n * 9)));
    });
}

#[test]
fn stages_share_a_machines_resources_and_each_task_learns_its_slots() {
    on_simulated_ground(async {
        let (started, in_use) = (AtomicUsize::new(0), Arc::new(Mutex::new(BTreeSet::new())));
        let setup = move |peer: standin::Builder| match started.fetch_add(1, Ordering::Relaxed) {
            1 => peer.task_resource("gpu", 3),
            _ => peer,
        };
        let mut crew = Crew::start_with(3, setup, move |job, diary| {
            let in_use = in_use.clone();
            let run = move |n: usize, task: standin::job::Task<usize>| {
                diary.note(n, 0);
                let in_use = in_use.clone();
                async move {
                    assert!(
                        task.slots("gpu")
                            .iter()
                            .all(|slot| *slot < 3 && in_use.lock().unwrap().insert(*slot))
                    );
                    sleep(Duration::from_secs(1)).await;
                    in_use.lock().unwrap().retain(|slot| !task.slots("gpu").contains(slot));
                    Ok(task.slots("gpu").len())
                }
            };
            let stage = |name, count| job.run_async(name, 0..6, run.clone()).needs("gpu", count).attempts(1);
            try_join(stage("one", 1).into_future(), stage("two", 2).into_future())
        })
        .await;
        assert_eq!(crew.result().await, (vec![1; 6], vec![2; 6]));
        assert_eq!(BTreeSet::from_iter(crew.diary().iter().map(|entry| entry.machine)).len(), 1);
    });
}

#[test]
fn a_stage_that_no_machine_can_run_says_so_and_starts_when_one_joins() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let started = AtomicUsize::new(0);
        let setup = move |peer: standin::Builder| match started.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => peer.task_resource("gpu", 1),
            _ => peer.task_resource("gpu", 1).label("zone", "b"),
        };
        let mut crew = Crew::start_with(2, setup, |job, diary| async move {
            job.map([()], move |()| diary.machine).needs("gpu", 1).on_label("zone", "b").await
        })
        .await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(
            log.take().iter().filter(|line| line.contains("cannot start") && line.contains("gpu")).count(),
            1
        );
        let added = crew.cluster.add().await.unwrap();
        crew.start_main(added);
        assert_eq!(crew.result().await, [added]);
    });
}

#[test]
fn tasks_add_tasks_once_per_input_and_only_with_their_result() {
    on_simulated_ground(async {
        let mut crew = Crew::start(5, |job, _| async move {
            let visit = |page: u32, task: standin::job::Task<u32>| async move {
                sleep(Duration::from_millis(100)).await;
                if page == 3 && task.attempt() == 1 {
                    task.spawn(1000)?;
                    return Err("try again".into());
                }
                [page * 2, page * 2 + 1, page / 2]
                    .into_iter()
                    .filter(|n| *n < 300)
                    .try_for_each(|n| task.spawn(n))?;
                Ok(page)
            };
            job.run_async("crawl", [1], visit).concurrency(2).await
        })
        .await;
        sleep(Duration::from_millis(1500)).await;
        let victim = crew.scheduler_host();
        crew.replace(victim).await.unwrap();
        let mut pages = crew.result().await;
        pages.sort_unstable();
        assert_eq!(pages, Vec::from_iter(0..300));
    });
}

#[test]
fn a_task_that_resumes_from_its_progress_keeps_the_tasks_that_it_had_added() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            let list = move |page: u32, task: standin::job::Task<u32>| {
                let diary = diary.clone();
                async move {
                    for link in (task.restore()?.unwrap_or(1_u32)..400).filter(|_| page == 0) {
                        diary.note(0, link.into());
                        task.spawn(link)?;
                        task.save(&(link + 1))?;
                        sleep(Duration::from_millis(20)).await;
                        if link == 5 {
                            return Err("try again".into());
                        }
                    }
                    Ok(page)
                }
            };
            job.run_async("crawl", [0], list).await
        })
        .await;
        until("the progress is too large to be inline", || crew.entries_of(0).len() > 300).await;
        let victim = crew.machine_of(0).await;
        crew.replace(victim).await.unwrap();
        assert_eq!(crew.result().await, Vec::from_iter(0..400));
        assert!(crew.entries_of(0).len() < 500, "the task has started again");
    });
}

/// A map that may fail, and then one with the same place and inputs in every branch.
async fn tolerant_branch(job: &Job, factor: u64, fails: bool) -> Result<Vec<u64>, JobError> {
    let first = job.map([0], move |_| assert!(!fails, "a bug")).attempts(2).await;
    assert_eq!(first.is_err(), fails);
    job.map(1..=3_u64, move |n| n * factor).await
}

#[test]
fn a_map_that_fails_keeps_its_place_in_the_order_of_concurrent_maps() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            try_join(tolerant_branch(&job, 1, true), tolerant_branch(&job, 100, false)).await
        })
        .await;
        for at in 0..3 {
            assert_eq!(crew.result().await, (vec![1, 2, 3], vec![100, 200, 300]));
            crew.replace(at).await.unwrap();
            crew.cluster.everything_lives_again().await.unwrap();
        }
    });
}

#[test]
fn processes_may_start_a_map_from_different_places_after_concurrent_maps() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, diary| async move {
            try_join(job.map([1], |n| *n).into_future(), job.map([2], |n| *n).into_future()).await?;
            match diary.machine {
                0 => job.map(1..=3_u32, |n| n * 2).await,
                _ => job.map(1..=3_u32, |n| n + n).at_once(0).await,
            }
        })
        .await;
        assert_eq!(crew.result().await, [2, 4, 6]);
    });
}
