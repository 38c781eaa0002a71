//! A trial can fail a job in every way that the scheduler distinguishes.

use standin::Placement;
use standin::actor::ActorRef;
use standin::job::{Job, JobError, TaskError};
use standin::testing::{Process, Trial};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use crate::support::*;

fn abort() {
    Process::current().expect("a trial simulates processes").kill();
}

#[test]
fn graceful_stops_count_against_no_task() {
    logs();
    seed_from_name("a trial stops processes");
    let errors = Arc::new(Mutex::new(vec![]));
    let seen = errors.clone();
    let program = move |job: Job| {
        let errors = errors.clone();
        async move {
            let stage = job.run_async("count", 0..3_u64, |_, task| async move {
                for step in task.restore()?.unwrap_or(0_u32)..12 {
                    sleep(Duration::from_secs(1)).await;
                    task.save(&(step + 1))?;
                }
                Ok(task.attempt())
            });
            let attempts = stage.attempts(1).concurrency(1).await;
            job.finish(attempts.inspect_err(|error| errors.lock().unwrap().push(error.clone()))?).await
        }
    };
    // A stop may also strike when the tasks have finished, so trials repeat until both kinds have interrupted some.
    let has_seen_both = (0..10).any(|seed| {
        let trial = Trial::of(3).seed(seed * 100).runs(2).kills(0).outages(0).stops(2);
        assert_eq!(trial.run(|peer| peer, program.clone()).unwrap(), [1, 1, 1]);
        let seen = seen.lock().unwrap();
        seen.iter().any(|error| matches!(error, JobError::Drained))
            && seen.iter().any(|error| matches!(error, JobError::Signal("SIGTERM")))
    });
    assert!(has_seen_both, "{seen:?}");
}

#[test]
fn a_job_continues_from_its_saved_progress_after_each_recovery() {
    logs();
    seed_from_name("a trial recovers from savepoints");
    for peers in [1, 3] {
        // The generations in which a task has resumed from saved progress.
        let generations = Arc::new(Mutex::new(BTreeSet::new()));
        let seen = generations.clone();
        let program = move |job: Job| {
            let generation = job.peer().status().incarnation.unwrap().0 >> 40;
            let generations = generations.clone();
            let stage = job.run_async("count", 0..3_u64, move |_, task| {
                let generations = generations.clone();
                async move {
                    let done = task.restore()?.unwrap_or(0_u32);
                    generations.lock().unwrap().extend((done > 0).then_some(generation));
                    for step in done..30 {
                        sleep(Duration::from_secs(1)).await;
                        task.save(&(step + 1))?;
                    }
                    Ok(task.attempt())
                }
            });
            async move { job.finish(stage.attempts(1).concurrency(3).await?).await }
        };
        let trial = Trial::of(peers).runs(1).kills(0).outages(0).recoveries(5);
        assert_eq!(trial.run(|peer| peer, program).unwrap(), [1, 1, 1]);
        assert!(seen.lock().unwrap().last() >= Some(&3), "{seen:?}");
    }
}

#[test]
fn a_job_can_end_while_a_process_is_stopped() {
    logs();
    seed_from_name("a trial ends during a stop");
    let program = |job: Job| async move { job.finish(job.map([1, 2], |n| n * 2).await?).await };
    let trial = Trial::of(3).runs(repeated(4, 20)).kills(0).outages(0).stops(1);
    assert_eq!(trial.run(|peer| peer, program).unwrap(), [2, 4]);
}

#[test]
fn a_task_that_saves_progress_outlives_the_processes_that_it_kills() {
    logs();
    seed_from_name("a trial replaces crashed machines");
    let deaths = Arc::new(AtomicUsize::new(0));
    let counted = deaths.clone();
    let program = move |job: Job| {
        let deaths = deaths.clone();
        let stage = job.run_async("leak", [()], move |(), task| {
            let deaths = deaths.clone();
            async move {
                let step = task.restore()?.unwrap_or(0_u32);
                if step < 4 {
                    task.save(&(step + 1))?;
                    sleep(Duration::from_secs(3)).await;
                    deaths.fetch_add(1, Ordering::Relaxed);
                    abort();
                }
                Ok(step)
            }
        });
        async move { job.finish(stage.await?).await }
    };
    assert_eq!(Trial::of(3).runs(1).stops(1).run(|peer| peer, program).unwrap(), [4]);
    assert!(counted.load(Ordering::Relaxed) >= 4);
}

#[test]
fn a_task_that_always_kills_its_process_fails_the_job_by_name() {
    logs();
    seed_from_name("a trial names the task that aborts");
    let program = |job: Job| async move {
        let stage = job.run("parse", 0..4_u64, |n, _| {
            if *n == 2 {
                abort();
            }
            Ok(*n)
        });
        job.finish(stage.concurrency(1).await?).await
    };
    let error = Trial::of(3).run(|peer| peer, program).unwrap_err().to_string();
    assert!(error.contains("the job failed: task 2 failed") && error.contains("processes died"), "{error}");
}

#[test]
fn errors_panics_timeouts_and_a_broken_machine_are_retried() {
    logs();
    seed_from_name("a trial retries tasks");
    let program = |job: Job| async move {
        let is_broken = job.peer().node_id().as_str() == "peer-2";
        let stage = job.run_async("flaky", 0..12_u64, move |n, task| async move {
            match (n % 4, task.attempt()) {
                _ if is_broken => return Err(TaskError::from("the disk is full")),
                (0, 1) => return Err("try again".into()),
                (1, 1) => panic!("a deliberate panic"),
                (2, 1) => std::future::pending().await,
                _ => {}
            }
            Ok(n)
        });
        let results = stage.concurrency(2).attempts(10).timeout(Duration::from_secs(2)).await?;
        job.finish(results.iter().sum::<u64>()).await
    };
    assert_eq!(Trial::of(3).runs(2).stops(1).run(|peer| peer, program).unwrap(), 66);
}

/// Calls an actor that waits for its home, for 20 s. Returns the longest time that a call took.
async fn call_steadily(job: &Job, retries: bool) -> Result<Duration, JobError> {
    let (peer, mut longest) = (job.peer(), Duration::ZERO);
    job.retry(|| peer.create_if_absent("steady", Counter { n: 0 }, Placement::Spread)).await?;
    let counter = ActorRef::<Counter>::new("steady").unwrap();
    for _ in 0..20 {
        sleep(Duration::from_secs(1)).await;
        let asked = Instant::now();
        match peer.ask(&counter, Add(0)).await {
            Err(error) if !retries && asked.elapsed() >= Duration::from_secs(30) => return Err(error.into()),
            Err(_) => drop(job.retry(|| peer.ask(&counter, Add(0))).await?),
            Ok(_) => {}
        }
        longest = longest.max(asked.elapsed());
    }
    Ok(longest)
}

/// The only fault of this seed cuts all links for minutes, in the middle of the run.
fn trial_with_a_long_fault() -> Trial {
    Trial::of(3).seed(75).runs(1).kills(0)
}

#[test]
fn a_fault_lasts_for_minutes_and_a_program_that_retries_outlasts_it() {
    logs();
    let longest = Arc::new(Mutex::new(Duration::ZERO));
    let seen = longest.clone();
    let program = move |job: Job| {
        let longest = longest.clone();
        async move {
            let own = call_steadily(&job, true).await?;
            let before = *longest.lock().unwrap();
            *longest.lock().unwrap() = before.max(own);
            job.finish(()).await
        }
    };
    trial_with_a_long_fault().tolerates(Duration::MAX).run(counters, program).unwrap();
    assert!(*seen.lock().unwrap() > Duration::from_secs(120), "{seen:?}");
}

#[test]
fn a_timeout_fails_a_trial_only_if_the_program_is_to_tolerate_the_fault() {
    logs();
    let program = |job: Job| async move {
        call_steadily(&job, false).await?;
        job.finish(()).await
    };
    trial_with_a_long_fault().run(counters, program).unwrap();
    let error = trial_with_a_long_fault().tolerates(Duration::MAX).run(counters, program).unwrap_err();
    assert!(error.to_string().contains("in a run with faults"), "{error}");
}

#[test]
fn a_long_fault_excuses_neither_a_wrong_result_nor_a_broken_stage() {
    logs();
    for breaks_stage in [false, true] {
        let program = move |job: Job| async move {
            let has_waited = call_steadily(&job, true).await? > Duration::from_secs(60);
            if has_waited && breaks_stage {
                return Err(JobError::Stage("the results are lost".into()));
            }
            job.finish(has_waited).await
        };
        let error = trial_with_a_long_fault().run(counters, program).unwrap_err().to_string();
        assert!(
            error.contains(if breaks_stage { "the results are lost" } else { "is true, but" }),
            "{error}"
        );
    }
}

#[test]
fn no_disk_is_lost_after_a_process_has_ended() {
    let program = |job: Job| async move {
        if job.peer().node_id().as_str() == "peer-1" {
            job.peer().leave(PATIENCE).await.unwrap();
            return Ok(vec![7]);
        }
        sleep(Duration::from_secs(5)).await;
        job.map([7_u8], |n| *n).await
    };
    assert_eq!(Trial::of(3).runs(4).outages(0).run(|peer| peer, program).unwrap(), [7]);
}
