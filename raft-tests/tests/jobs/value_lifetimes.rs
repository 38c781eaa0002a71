//! Values are fetched when they are read, can be written in pieces, and return their space when they are dead.

use serde_bytes::ByteBuf;
use standin::job::{self, Job, JobError, Stored};
use standin::testing::{Cluster, World};
use std::ops::ControlFlow::{Break, Continue};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

use super::crew::{Crew, cluster_in};
use super::large_values::{VALUES, assert_intact, store};
use crate::support::bulk::noise;
use crate::support::*;

fn count_parts<R>(crew: &Crew<R>, word: &str) -> usize {
    crew.cluster
        .peer(0)
        .actors()
        .iter()
        .filter(|it| it.id.kind() == VALUES && it.id.key().contains(word))
        .count()
}

async fn real_job() -> (Cluster, Job) {
    let cluster = Cluster::start(1, |peer| job::kinds(peer).timing(standin::Timing::wan())).await.unwrap();
    let job = Job::on(cluster.peer(0).clone()).await.unwrap();
    (cluster, job)
}

#[test]
fn a_finished_loop_keeps_only_the_values_of_its_result() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let (job, mut kept) = (&job, vec![]);
            for last_round in 0..5 {
                let fit = job.iterate("fit", (), |round, ()| async move {
                    let mut handles = store(job, 4, 20_000).await?;
                    Ok(if round == last_round { Break(handles.remove(0)) } else { Continue(()) })
                });
                kept.push(fit.await?);
            }
            Ok(kept)
        })
        .await;
        let kept = crew.result().await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(count_parts(&crew, "-stored#"), 5);
        crew.restart_all(3).await;
        assert_eq!(crew.result().await, kept);
        let job = Job::on(crew.cluster.peer(0).clone()).await.unwrap();
        for handle in kept {
            assert_intact(&job, &[handle], 20_000).await;
        }
    });
}

#[test]
fn a_chain_of_scopes_that_releases_its_links_is_replayed_without_them() {
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let mut link = job.scope("first", || store(&job, 3, 20_000)).await?;
            for _ in 0..4 {
                let copy = || {
                    job.run("copy", link.clone(), |it, task| Ok(task.store(&task.read(it)?)?)).into_future()
                };
                let next = job.scope("next", copy).await?;
                job.release(&std::mem::replace(&mut link, next)).await?;
            }
            assert_intact(&job, &link, 20_000).await;
            Ok(job.release(&link).await.unwrap_err().to_string())
        })
        .await;
        assert!(crew.result().await.contains("a replacement would fetch it again"));
        assert_eq!(count_parts(&crew, "-stored#"), 3);
        crew.restart_all(3).await;
        crew.result().await;
    });
}

#[test]
fn a_writer_stores_a_value_in_parts_and_a_failed_attempt_leaves_none() {
    const LENGTH: usize = 9 << 20;
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            let files = job.run_async("write", [()], |(), task| async move {
                let mut writer = task.writer();
                for piece in vec![task.attempt() as u8; LENGTH].chunks(1_000_000) {
                    writer.write(piece).await?;
                }
                let file = writer.finish().await?;
                assert!(task.save(&file).is_err(), "the value ends with a failed attempt");
                if task.attempt() == 1 { Err("once".into()) } else { Ok(file) }
            });
            let files = files.await?;
            job.read_range(&files[0], 0..1).await?;
            assert!(job.release(&files).await.is_err(), "a replay reads it again");
            let ends = job.run_async("read", files, |file, task| async move {
                let across_parts = task.read_range(&file, (4 << 20) - 1..(4 << 20) + 1).await?;
                Ok((file.bytes(), across_parts, task.read_range(&file, file.bytes() - 1..u64::MAX).await?))
            });
            ends.await
        })
        .await;
        assert_eq!(crew.result().await, [(LENGTH as u64, vec![2, 2], vec![2])]);
        assert_eq!(count_parts(&crew, "stored-bytes"), 3);
    });
}

#[test]
fn an_async_task_can_fetch_only_the_values_that_it_needs() {
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster = cluster_in(&world, 3, |peer| peer.value_copies(standin::actor::Copies::Count(0))).await;
        let mut crew = Crew::start_on(cluster, |job, _| async move { store(&job, 30, 100_000).await });
        let (handles, job) = (crew.result().await, Job::on(crew.cluster.peer(0).clone()).await.unwrap());
        let before = world.network().traffic().bytes;
        let read =
            job.run_async("read", [handles], |all, task| async move { Ok(task.fetch(&all[7]).await?.len()) });
        assert_eq!(read.fetch_on_demand().await.unwrap(), [100_000]);
        assert!(world.network().traffic().bytes - before < 200_000);
    });
}

#[test]
fn an_async_task_cannot_ignore_a_missing_value_and_an_unpolled_fetch_does_not_suspend_its_timeout() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let handles = store(&job, 2, 20_000).await?;
            job.release(&handles[0]).await?;
            let stage = job.run_async("read", handles, |handle, task| async move {
                let mut fetch = std::pin::pin!(task.fetch(&handle));
                if task.index() == 0 {
                    return Ok(fetch.await.is_ok());
                }
                assert!(futures_util::poll!(&mut fetch).is_pending());
                std::future::pending().await
            });
            let (mut results, mut errors) =
                (stage.fetch_on_demand().attempts(1).timeout(Duration::from_secs(5)).results(), vec![]);
            while let Some(result) = results.next().await {
                errors.push(result.unwrap_err().to_string());
            }
            Ok(errors)
        })
        .await;
        let errors = crew.result().await;
        assert!(errors[0].contains("no longer exists") && errors[1].contains("timed out"), "{errors:?}");
    });
}

#[test]
fn most_tasks_run_where_their_input_is() {
    const LENGTH: usize = 300_000;
    on_simulated_ground(async {
        let world = World::new(1);
        let cluster = cluster_in(&world, 5, |peer| peer.value_copies(standin::actor::Copies::Count(0))).await;
        let before = world.network().traffic().bytes;
        let mut crew = Crew::start_on(cluster, |job, _| async move {
            // In this order, the next task is rarely on the machine that has stored its input.
            let mut handles = store(&job, 40, LENGTH).await?;
            handles = Vec::from_iter((0..40).map(|n| handles[n * n * n % 41 % 40].clone()));
            let read = job.run_async("read", handles, |handle, task| async move {
                sleep(Duration::from_millis(200)).await;
                Ok(task.read(&handle)?.len())
            });
            read.concurrency(1).await
        });
        assert_eq!(crew.result().await, [LENGTH; 40]);
        let moved = (world.network().traffic().bytes - before) / LENGTH as u64;
        assert!(moved < 12, "about {moved} of 40 values were sent");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocking_task_fetches_only_what_it_reads_and_cannot_ignore_a_missing_value() {
    let (mut cluster, job) = real_job().await;
    let handles = store(&job, 6, 20_000).await.unwrap();
    job.release(&handles[4]).await.unwrap();
    let sum = |all: &[Stored<ByteBuf>], task: &job::Task<_>| {
        all.iter()
            .zip(0..)
            .filter(|(it, n)| task.read(it).is_ok_and(|value| value == noise(*n, 20_000)))
            .count()
    };
    let some = job.run("some", [handles.clone()], move |all, task| Ok(sum(&all[..4], task)));
    assert_eq!(some.await.unwrap(), [4]);
    let error = job.run("all", [handles], move |all, task| Ok(sum(all, task))).await.unwrap_err();
    assert!(
        matches!(error, JobError::Task { .. }) && error.to_string().contains("no longer exists"),
        "{error}"
    );
    cluster.shutdown().await;
}

fn disk_use(dir: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => disk_use(&entry.path()),
        // The write-ahead log has a fixed limit.
        Ok(found) if entry.path().extension().is_none_or(|it| it != "log") => found.len(),
        _ => 0,
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn released_values_of_any_size_return_their_space() {
    const TOTAL: usize = 40_000_000;
    let (mut cluster, job) = real_job().await;
    for length in [700_000, 100_000, 15_000] {
        let fill = || async {
            let stage = job
                .run("fill", 0..(TOTAL / length) as u64, move |n, task| Ok(task.store(&noise(*n, length))?));
            stage.concurrency(16).await?;
            assert!(disk_use(cluster.dir(0)) > TOTAL as u64 / 2);
            Ok(())
        };
        job.scope("temporary", fill).await.unwrap();
        until("the space is free", || disk_use(cluster.dir(0)) < TOTAL as u64 / 4).await;
    }
    cluster.shutdown().await;
}
