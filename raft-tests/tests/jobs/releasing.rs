//! Loops and scopes delete their intermediate values, and keep those that the program can reach.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use standin::job::{Job, JobError, Stored};
use standin::testing::World;
use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use super::crew::{Crew, TaskDiary, cluster_in};
use crate::support::bulk::noise;
use crate::support::*;

/// Longer than the interval between two deletions of old rounds.
const ROUND: Duration = Duration::from_millis(1500);

#[derive(Serialize, Deserialize)]
struct Model {
    round: u64,
    parent: Option<Stored<Model>>,
}

async fn train(job: &Job, round: u64, parent: Option<Stored<Model>>) -> Result<Stored<Model>, JobError> {
    let stage = job.run_async("train", [parent], move |parent, task| async move {
        sleep(ROUND).await;
        Ok(task.store(&Model { round, parent })?)
    });
    Ok(stage.await?.remove(0))
}

fn stored_values<R: Send + 'static>(crew: &Crew<R>) -> usize {
    crew.actors(0, "standin.value").iter().filter(|value| value.id.key().contains("-stored#")).count()
}

#[test]
fn the_best_model_outlives_its_round_and_the_others_do_not() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let job = &job;
            let best = job.iterate("search", None, |round, best: Option<Stored<Model>>| async move {
                let model = train(job, round, None).await?;
                let best = best.filter(|_| round != 2).unwrap_or(model);
                Ok(if round < 9 { Continue(Some(best)) } else { Break(best) })
            });
            let best = best.await?;
            sleep(ROUND * 2).await;
            Ok(job.fetch(&best).await?.round)
        })
        .await;
        sleep(ROUND * 5).await;
        let host = crew.scheduler_host();
        crew.kill(host);
        crew.replace(host).await.unwrap();
        assert_eq!(crew.result().await, 2);
        assert_eq!(stored_values(&crew), 1, "only the best one");
    });
}

#[test]
fn a_value_is_kept_through_handles_in_other_values() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let job = &job;
            let newest = job.iterate("chain", None, |round, parent: Option<Stored<Model>>| async move {
                // The chain starts again in round 3.
                let model = train(job, round, parent.filter(|_| round != 3)).await?;
                Ok(if round < 9 { Continue(Some(model)) } else { Break(model) })
            });
            let (mut next, mut rounds) = (Some(newest.await?), vec![]);
            sleep(ROUND * 2).await;
            while let Some(handle) = next {
                let model = job.fetch(&handle).await?;
                rounds.push(model.round);
                next = model.parent;
            }
            Ok(rounds)
        })
        .await;
        assert_eq!(crew.result().await, [9, 8, 7, 6, 5, 4, 3]);
        assert_eq!(stored_values(&crew), 7);
    });
}

/// Keeps one of six blocks.
async fn scoped(job: Job, diary: TaskDiary) -> Result<ByteBuf, JobError> {
    let kept = job.scope("blocks", || async {
        diary.note(0, 0);
        let blocks = job.run("fill", 0..6_u64, |n, task| Ok(task.store(&noise(*n, 30_000))?)).await?;
        job.run("large results", 0..6_u64, |n, _| Ok(noise(*n, 30_000))).await?;
        Ok(blocks[4].clone())
    });
    let kept = kept.await?;
    sleep(ROUND * 2).await;
    job.fetch(&kept).await
}

#[test]
fn a_scope_keeps_only_its_result_and_a_replacement_skips_it() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, scoped).await;
        assert!(crew.result().await == noise(4, 30_000));
        let data = || {
            Vec::from_iter(
                crew.actors(0, "standin.value").into_iter().filter(|it| it.id.key().contains("@1/")),
            )
        };
        until("the scope's other values are deleted", || data().len() == 1).await;
        let runs = crew.diary().len();
        crew.kill(2);
        crew.replace(2).await.unwrap();
        assert!(crew.result().await == noise(4, 30_000));
        assert_eq!(crew.diary().len(), runs, "the replacement has run the scope's body");
    });
}

#[test]
fn scopes_in_a_loop_keep_what_the_loop_keeps() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let job = &job;
            let first = job.iterate("outer", None, |round, first: Option<Stored<Model>>| async move {
                let model = job.scope("inner", || async {
                    let draft = train(job, 100 + round, None).await?;
                    train(job, 200, None).await?;
                    train(job, round, Some(draft)).await
                });
                let model = model.await?;
                let first = first.unwrap_or(model);
                Ok(if round < 4 { Continue(Some(first)) } else { Break(first) })
            });
            let first = first.await?;
            sleep(ROUND * 2).await;
            let model = job.fetch(&first).await?;
            Ok((model.round, job.fetch(&model.parent.unwrap()).await?.round))
        })
        .await;
        assert_eq!(crew.result().await, (0, 100));
        assert_eq!(stored_values(&crew), 2, "those of the first round");
    });
}

#[test]
fn a_handle_that_leaves_a_scope_in_another_way_gets_an_explanation() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let smuggled = std::sync::Mutex::new(None);
            let scope = job.scope("scope", || async {
                let model = train(&job, 0, None).await?;
                *smuggled.lock().unwrap() = Some(model);
                Ok(())
            });
            scope.await?;
            sleep(ROUND * 2).await;
            let handle = smuggled.into_inner().unwrap().unwrap();
            job.fetch(&handle).await.map(drop)
        })
        .await;
        let error = crew.error().await;
        assert!(
            error.contains("belongs to a scope") && error.contains("not part of their result"),
            "{error}"
        );
    });
}

#[test]
fn processes_that_propose_a_handle_at_different_times_do_not_obstruct_each_other() {
    on_simulated_ground(async {
        let world = World::new(1).with_sync(Duration::from_millis(100));
        let (cluster, started) = (cluster_in(&world, 12, |peer| peer).await, AtomicU32::new(0));
        let mut crew = Crew::start_on(cluster, move |job, _| {
            let delay = Duration::from_millis(100) * started.fetch_add(1, Ordering::Relaxed);
            async move {
                let job = &job;
                let step = |round, first: Option<Stored<Model>>| async move {
                    let newest = train(job, round, None).await?;
                    sleep(delay).await;
                    let first = first.unwrap_or(newest);
                    Ok(if round < 4 { Continue(Some(first)) } else { Break(job.fetch(&first).await?.round) })
                };
                job.iterate("epochs", None, step).await
            }
        });
        assert_eq!(timeout(Duration::from_secs(40), crew.result()).await, Ok(0));
    });
}

#[test]
fn a_scope_returns_a_handle_only_after_the_upgrade_is_finalized() {
    on_simulated_ground(async {
        let level = Arc::new(AtomicU64::new(6));
        let declared = level.clone();
        let setup = move |peer: standin::Builder| peer.newest_level(declared.load(Ordering::Relaxed));
        let mut crew = Crew::start_with(3, setup, |job, _| async move {
            let model = job.scope("train", || train(&job, 7, None)).await?;
            Ok(job.fetch(&model).await?.round)
        })
        .await;
        sleep(Duration::from_secs(30)).await;
        let blockers = crew.cluster.peer(0).report().blockers;
        assert!(!crew.is_done() && format!("{blockers:?}").contains("upgrade finalize"), "{blockers:?}");
        level.store(u64::MAX, Ordering::Relaxed);
        crew.restart_in_turn(3).await;
        crew.cluster.peer(0).finalize_upgrade().await.unwrap();
        assert_eq!(crew.result().await, 7);
    });
}

#[test]
fn an_unreachable_value_keeps_nothing_although_another_value_of_its_task_is_reachable() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let job = &job;
            let newest = job.iterate("notes", None, |round, previous: Option<Stored<Model>>| async move {
                let stage = job.run_async("train", [previous], move |parent, task| async move {
                    sleep(ROUND).await;
                    task.store(&Model { round, parent })?;
                    Ok(task.store(&Model { round, parent: None })?)
                });
                let model = stage.await?.remove(0);
                Ok(if round < 9 { Continue(Some(model)) } else { Break(model) })
            });
            let newest = newest.await?;
            sleep(ROUND * 2).await;
            Ok(job.fetch(&newest).await?.round)
        })
        .await;
        assert_eq!(crew.result().await, 9);
        assert_eq!(stored_values(&crew), 1, "only those of the last task");
    });
}

#[test]
fn each_reachable_value_of_a_task_keeps_its_own_handles() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let kept = job.scope("wrap", || async {
                let mut parents = vec![];
                for round in 0..3 {
                    parents.push(train(&job, round, None).await?);
                }
                let stage = job.run("wrap", [parents], |parents, task| {
                    let wrap = |parent| task.store(&Model { round: 9, parent: Some(parent) });
                    Ok(parents.iter().cloned().map(wrap).collect::<Result<Vec<_>, _>>()?)
                });
                Ok(stage.await?.remove(0).split_off(1))
            });
            let (kept, mut rounds) = (kept.await?, vec![]);
            sleep(ROUND * 2).await;
            for handle in kept {
                rounds.push(job.fetch(&job.fetch(&handle).await?.parent.unwrap()).await?.round);
            }
            Ok(rounds)
        })
        .await;
        assert_eq!(crew.result().await, [1, 2]);
        assert_eq!(stored_values(&crew), 3);
    });
}

#[test]
fn the_values_of_interrupted_attempts_are_deleted_with_the_end_of_their_stage() {
    const TASKS: u64 = 60;
    on_simulated_ground(async {
        let world = World::new(2).with_sync(Duration::from_millis(30));
        let mut crew = Crew::start_on(cluster_in(&world, 5, |peer| peer).await, |job, _| async move {
            let stage = job.run_async("fill", 0..TASKS, |n, task| async move {
                task.save(&noise(n, 3000))?;
                sleep(ROUND + Duration::from_millis(37 * n)).await;
                Ok((task.store(&n)?, noise(n, if n % 2 == 0 { 20_000 } else { 1 })))
            });
            let (results, mut numbers) = (stage.concurrency(1).await?, vec![]);
            sleep(ROUND * 2).await;
            for (handle, _) in results {
                numbers.push(job.fetch(&handle).await?);
            }
            Ok(numbers)
        });
        for suffix in ["-stored#0", "-result#0", "-p0#0", "-stored#0"] {
            sleep(ROUND * 2).await;
            // Its reports are lost with it, unless the scheduler has replicated them.
            let victim = crew.scheduler_host();
            let process = format!("/{}-", crew.cluster.peer(victim).status().incarnation.unwrap().0);
            let committed = || {
                let values = crew.actors(victim, "standin.value").into_iter().filter(|it| it.host.is_none());
                let keys = values.map(|it| it.id.key().to_owned());
                BTreeSet::from_iter(keys.filter(|key| key.contains(&process) && key.ends_with(suffix)))
            };
            let before = committed();
            until("another value is stored", || !committed().is_subset(&before)).await;
            crew.kill(victim);
            crew.replace(victim).await.unwrap();
        }
        assert_eq!(crew.result().await, Vec::from_iter(0..TASKS));
        let values = crew.actors(0, "standin.value");
        let purposes = Vec::from_iter(values.iter().filter_map(|it| it.id.key().splitn(3, '-').nth(2)));
        assert_eq!(BTreeSet::from_iter(&purposes).len(), purposes.len(), "{purposes:?}");
        assert!(purposes.iter().all(|purpose| !purpose.contains("-p")), "{purposes:?}");
        crew.restart_all(5).await;
        assert_eq!(crew.result().await, Vec::from_iter(0..TASKS));
    });
}

#[test]
fn finished_scopes_leave_the_scheduler_and_are_still_skipped() {
    let sent = async |scopes: u64| {
        let world = World::new(3);
        let mut crew =
            Crew::start_on(cluster_in(&world, 3, |peer| peer).await, move |job, diary| async move {
                let mut sum = 0;
                for n in 0..scopes {
                    let body = || async {
                        diary.note(0, n);
                        sleep(Duration::from_millis(200)).await;
                        Ok(n)
                    };
                    sum += job.scope("step", body).await?;
                }
                Ok(sum)
            });
        crew.result().await;
        let (runs, bytes) = (crew.diary().len(), world.network().traffic().bytes);
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, (0..scopes).sum::<u64>());
        assert_eq!(crew.diary().len(), runs, "a finished scope has run again");
        bytes
    };
    on_simulated_ground(async {
        let (few, many) = (sent(30).await, sent(240).await);
        assert!(many < 9 * few, "{few} bytes for 30 scopes, and {many} for 240");
    });
}

#[test]
fn values_that_a_returning_process_stores_too_late_are_deleted() {
    async fn fill(job: &Job) -> Result<usize, JobError> {
        let stage = job.run_async("fill", 0..20_u64, |n, task| async move {
            sleep(ROUND * 2).await;
            Ok(task.store(&noise(n, 5000))?)
        });
        Ok(stage.concurrency(4).await?.len())
    }
    for (seed, is_scoped) in (0..2).flat_map(|seed| [(seed, false), (seed, true)]) {
        on_simulated_ground(async {
            let cluster =
                cluster_in(&World::new(seed).with_sync(Duration::from_millis(5)), 5, |peer| peer).await;
            let crew = Crew::start_on(cluster, move |job, _| async move {
                if is_scoped {
                    job.scope("fill", || fill(&job)).await?
                } else {
                    fill(&job).await?
                };
                for _ in 0..8 {
                    job.scope("later", || async { Ok(()) }).await?;
                    sleep(ROUND).await;
                }
                Ok(())
            });
            sleep(Duration::from_secs(2)).await;
            let absent = (crew.scheduler_host() + 1) % 3;
            if seed % 2 == 0 {
                crew.cluster.process(absent).freeze()
            } else {
                crew.cluster.isolate(absent)
            }
            sleep(Duration::from_secs(20)).await;
            crew.cluster.process(absent).thaw();
            crew.cluster.heal_all();
            sleep(Duration::from_secs(20)).await;
            assert_eq!(stored_values(&crew), if is_scoped { 0 } else { 20 }, "seed {seed}");
        });
    }
}

#[test]
fn the_small_result_of_a_repeated_attempt_stays_in_the_log() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let stage = job.run("store", [7_u64], |n, task| match task.attempt() {
                1 => Err("the first attempt fails".into()),
                _ => Ok(task.store(n)?),
            });
            job.fetch(&stage.await?[0]).await
        })
        .await;
        assert_eq!(crew.result().await, 7);
        assert_eq!(crew.actors(0, "standin.value").len(), 1);
    });
}
