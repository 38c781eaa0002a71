//! Tasks that must not fail, although their attempts do.

use standin::job::Task;
use standin::testing::Process;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

#[test]
fn a_task_outlives_spot_machines_and_their_replacements_do_not_warn() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut crew = Crew::start(3, |job, diary| async move {
            job.once("earlier", || Ok(())).await?;
            let wait = move |(), _| {
                diary.note(0, 0);
                async {
                    sleep(Duration::from_secs(20)).await;
                    Ok(())
                }
            };
            job.run_async("wait", [()], wait).await
        })
        .await;
        for attempt in 0..4 {
            until("the task runs again", || crew.diary().len() > attempt).await;
            sleep(Duration::from_secs(15)).await;
            let victim = crew.diary()[attempt].machine;
            crew.replace(victim).await.unwrap();
        }
        assert_eq!(crew.result().await, [()]);
        assert!(!log.take().iter().any(|line| line.contains("reusing") || line.contains("may be killing")));
    });
}

#[test]
fn errors_with_progress_in_between_do_not_add_up() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let step = |_: &(), task: &Task<()>| {
                let done = task.restore()?.unwrap_or(0_u32);
                task.save(&(done + 1))?;
                if done < 5 { Err("a transient error".into()) } else { Ok(task.attempt()) }
            };
            job.run("train", [()], step).await
        })
        .await;
        assert_eq!(crew.result().await, [6]);
    });
}

#[test]
fn tasks_that_run_out_of_memory_together_are_named_and_finish() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut crew = Crew::start(3, |job, _| async move {
            let memory = Arc::new(tokio::sync::Semaphore::new(1));
            let load = move |n: u32, _| {
                let allocation = memory.clone().try_acquire_owned();
                async move {
                    sleep(Duration::from_millis(1200)).await;
                    if allocation.is_err() {
                        Process::current().unwrap().kill();
                    }
                    sleep(Duration::from_millis(800)).await;
                    Ok(n)
                }
            };
            job.run_async("load", 0..40, load).concurrency(4).await
        })
        .await;
        let (mut crashes, begun) = ([0; 3], Instant::now());
        while !crew.is_done() || (0..3).any(|at| crew.has_crashed(at)) {
            let crashed = Vec::from_iter((0..3).filter(|at| crew.has_crashed(*at)));
            crashed.iter().for_each(|at| crew.kill(*at));
            for at in crashed {
                crashes[at] += 1;
                crew.restart(at).await.unwrap();
            }
            assert!(
                crashes.iter().all(|count| *count <= 6) && begun.elapsed().as_secs() < 200,
                "{crashes:?}"
            );
            sleep(Duration::from_millis(250)).await;
        }
        assert_eq!(crew.result().await, Vec::from_iter(0..40));
        assert!(log.take().iter().any(|line| line.contains("fewer now run") && line.contains("first=[")));
    });
}
