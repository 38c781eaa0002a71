//! Stages that the program leaves before their end do not burden the scheduler, and can still be replayed.

use futures_util::future::join_all;
use standin::job::{Job, JobError};
use standin::testing::World;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use super::crew::{Crew, TaskDiary, cluster_in};
use crate::support::*;

/// Takes the first `taken` results of each stage. Task `n` of stage `k` notes `(k, n)`.
async fn search(job: Job, diary: TaskDiary, stages: u64, taken: usize) -> Result<Vec<u64>, JobError> {
    let mut found = vec![];
    for stage in 0..stages {
        let diary = diary.clone();
        let tasks = job.run_async("search", 0..8_u64, move |n, _| {
            let diary = diary.clone();
            async move {
                sleep(Duration::from_millis(10 + 50 * n)).await;
                diary.note(stage as usize, n);
                Ok(100 * stage + n)
            }
        });
        let mut results = tasks.concurrency(1).results();
        for _ in 0..taken {
            found.extend(results.next().await.transpose()?.map(|(_, result)| result));
        }
    }
    Ok(found)
}

#[test]
fn traffic_grows_in_proportion_to_the_stages_that_are_left_early() {
    let sent = async |stages| {
        let world = World::new(1);
        let cluster = cluster_in(&world, 3, |peer| peer).await;
        Crew::start_on(cluster, move |job, diary| search(job, diary, stages, 1)).result().await;
        world.network().traffic().bytes
    };
    on_simulated_ground(async {
        let (few, many) = (sent(30).await, sent(240).await);
        assert!(many < 12 * few, "{few} bytes for 30 stages, and {many} for 240");
    });
}

#[test]
fn a_later_run_gets_the_same_first_results_and_can_finish_those_stages() {
    const STAGES: u64 = 40;
    on_simulated_ground(async {
        let taken = Arc::new(AtomicUsize::new(1));
        let wanted = taken.clone();
        let mut crew =
            Crew::start(3, move |job, diary| search(job, diary, STAGES, wanted.load(Ordering::Relaxed)))
                .await;
        let first = crew.result().await;
        let is_parked = |crew: &Crew<_>| {
            crew.actors(0, "standin.value").iter().any(|it| it.id.key().contains("/parked-"))
        };
        until("stages are parked", || is_parked(&crew)).await;
        crew.kill(2);
        crew.replace(2).await.unwrap();
        assert_eq!(crew.result().await, first);
        taken.store(8, Ordering::Relaxed);
        crew.restart_all(3).await;
        let all = crew.result().await;
        assert_eq!(Vec::from_iter(all.chunks(8).map(|stage| stage[0])), first);
        for (stage, results) in all.chunks(8).enumerate() {
            assert_eq!(results.iter().sum::<u64>(), 800 * stage as u64 + 28);
            let is_first = |step: u64| 100 * stage as u64 + step == first[stage];
            assert_eq!(
                crew.entries_of(stage).iter().filter(|entry| is_first(entry.step)).count(),
                1,
                "stage {stage}"
            );
        }
    });
}

#[test]
fn a_finished_job_does_not_keep_parking_the_stages_that_it_replays() {
    const STAGES: usize = 16;
    async fn abandon(job: &Job, stage: usize) {
        let tasks = job.run_async(&format!("endless{stage}"), [()], |(), _| async {
            sleep(Duration::from_hours(1)).await;
            Ok(())
        });
        drop(timeout(Duration::from_secs(60), tasks.results().next()).await);
    }
    on_simulated_ground(async {
        let mut crew = Crew::start(3, |job, _| async move {
            join_all((0..STAGES).map(|stage| abandon(&job, stage))).await;
            sleep(Duration::from_secs(2)).await;
            job.finish(7).await
        })
        .await;
        assert_eq!(crew.result().await, 7);
        crew.restart_all(3).await;
        sleep(Duration::from_secs(58)).await;
        let values = crew.actors(0, "standin.value").len();
        assert!((1..=4 * STAGES).contains(&values), "{values} values");
        assert_eq!(crew.result().await, 7);
    });
}
