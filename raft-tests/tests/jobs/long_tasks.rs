//! Tasks that save progress, and what deaths and departures of machines cost them.

use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::crew::{Crew, STEP};
use crate::support::*;

/// Runs tasks that count to `steps`, two at a time on each machine.
async fn counting(machines: usize, tasks: u32, steps: u64, padding: usize) -> Crew<Vec<u64>> {
    Crew::start(machines, move |job, diary| async move {
        let count = move |_, task| diary.clone().count_to(steps, padding, task);
        job.run_async("count", 0..tasks, count).concurrency(2).await
    })
    .await
}

/// The number of steps of a task that were started more than once.
fn repeated_steps<R: Send + 'static>(crew: &Crew<R>, task: usize, steps: u64) -> u32 {
    crew.entries_of(task).len() as u32 - steps as u32
}

#[test]
fn a_death_costs_a_task_less_than_two_seconds_of_work_whichever_machine_dies() {
    on_simulated_ground(async {
        for (victim, padding) in [(0, 0), (1, 100_000), (2, 0)] {
            let mut crew = counting(3, 6, 100, padding).await;
            sleep(Duration::from_millis(4321)).await;
            assert!(crew.diary().iter().any(|entry| entry.machine == victim));
            crew.kill(victim);
            assert_eq!(crew.result().await, [100; 6]);
            for task in 0..6 {
                assert!(STEP * repeated_steps(&crew, task, 100) <= Duration::from_secs(2), "task {task}");
            }
        }
    });
}

#[test]
fn a_task_continues_elsewhere_soon_after_its_machine_dies() {
    on_simulated_ground(async {
        let mut crew = counting(3, 1, 100, 0).await;
        sleep(Duration::from_secs(3)).await;
        let victim = crew.machine_of(0).await;
        let killed = Instant::now();
        crew.kill(victim);
        assert_ne!(crew.machine_of(0).await, victim);
        took_at_most(Duration::from_secs(3), killed, "the failover");
        assert!(crew.entries_of(0).last().unwrap().step > 10);
        assert_eq!(crew.result().await, [100]);
    });
}

#[test]
fn a_task_that_keeps_saving_outlives_any_number_of_machines() {
    on_simulated_ground(async {
        let mut crew = counting(3, 1, 900, 0).await;
        for _ in 0..12 {
            let victim = crew.machine_of(0).await;
            sleep(Duration::from_secs(2)).await;
            crew.replace(victim).await.unwrap();
            crew.cluster.everything_lives_again().await.unwrap();
        }
        assert_eq!(crew.result().await, [900]);
    });
}

#[test]
fn a_graceful_departure_flushes_progress_and_counts_against_nobody() {
    on_simulated_ground(async {
        let mut crew = counting(3, 1, 400, 5000).await;
        for _ in 0..12 {
            let host = crew.machine_of(0).await;
            sleep(Duration::from_millis(730)).await;
            crew.leave(host).await;
            crew.restart(host).await.unwrap();
            crew.cluster.everything_lives_again().await.unwrap();
        }
        assert_eq!(crew.result().await, [400]);
        assert!(repeated_steps(&crew, 0, 400) <= 12, "only the step in progress is repeated");
        until("superseded progress is deleted", || crew.actors(0, "standin.value").is_empty()).await;
    });
}

/// One task of a minute that saves nothing.
async fn forgetful(machines: usize) -> Crew<Vec<()>> {
    Crew::start(machines, |job, diary| async move {
        let wait = move |(), _| {
            diary.note(0, 0);
            async {
                sleep(Duration::from_secs(60)).await;
                Ok(())
            }
        };
        job.run_async("wait", [()], wait).await
    })
    .await
}

#[test]
fn restarts_of_the_whole_cluster_do_not_fail_a_task_that_saves_nothing() {
    on_simulated_ground(async {
        let mut crew = forgetful(3).await;
        for _ in 0..12 {
            crew.machine_of(0).await;
            sleep(Duration::from_secs(2)).await;
            crew.restart_all(3).await;
        }
        assert_eq!(crew.result().await, [()]);
    });
}

#[test]
fn graceful_restarts_of_a_single_peer_do_not_fail_a_task_that_saves_nothing() {
    on_simulated_ground(async {
        let mut crew = forgetful(1).await;
        for _ in 0..12 {
            crew.machine_of(0).await;
            crew.leave(0).await;
            crew.restart(0).await.unwrap();
        }
        assert_eq!(crew.result().await, [()]);
    });
}

#[test]
fn pauses_of_a_machine_are_not_counted_as_deaths() {
    on_simulated_ground(async {
        let mut crew = forgetful(5).await;
        crew.machine_of(0).await;
        for _ in 0..12 {
            let process = crew.cluster.process(crew.entries_of(0).last().unwrap().machine);
            process.freeze();
            sleep(Duration::from_secs(4)).await;
            process.thaw();
            crew.cluster.everything_lives_again().await.unwrap();
            sleep(Duration::from_secs(2)).await;
        }
        assert_eq!(crew.result().await, [()]);
    });
}

#[test]
fn a_paused_machine_keeps_a_task_that_no_other_has_taken() {
    on_simulated_ground(async {
        let mut crew = counting(3, 6, 150, 0).await;
        sleep(Duration::from_secs(2)).await;
        let process = crew.cluster.process((crew.scheduler_host() + 1) % 3);
        process.freeze();
        sleep(Duration::from_secs(4)).await;
        process.thaw();
        assert_eq!(crew.result().await, [150; 6]);
        assert_eq!(crew.diary().len(), 6 * 150);
    });
}

#[test]
fn a_retry_restores_the_last_progress_before_the_error() {
    on_simulated_ground(async {
        let mut crew = Crew::start(2, |job, _| async move {
            job.run("flaky", [()], |(), task| {
                let restored: Option<u32> = task.restore()?;
                if task.attempt() == 3 {
                    return Ok(restored);
                }
                (1..=10).try_for_each(|step| task.save(&(restored.unwrap_or(0) + step)))?;
                Err("not yet".into())
            })
            .await
        })
        .await;
        assert_eq!(crew.result().await, [Some(20)]);
    });
}

#[test]
fn a_pause_does_not_use_up_a_timeout() {
    for (steps, is_in_time) in [(20, true), (70, false)] {
        on_simulated_ground(async move {
            let mut crew = Crew::start(1, move |job, diary| async move {
                let count = move |(), _| {
                    diary.note(0, 0);
                    async move {
                        for _ in 0..steps {
                            sleep(STEP).await;
                        }
                        Ok(())
                    }
                };
                job.run_async("count", [()], count).timeout(STEP * 60).attempts(1).await
            })
            .await;
            until("the task runs", || !crew.diary().is_empty()).await;
            crew.cluster.process(0).freeze();
            sleep(STEP * 80).await;
            crew.cluster.process(0).thaw();
            assert_eq!(crew.outcomes().await[0].is_ok(), is_in_time, "{steps} steps");
        });
    }
}
