//! A job whose program is rolled forward and back while it runs.

use futures_util::future::try_join_all;
use standin::job::{Job, JobError, Map, TaskError};
use std::future::pending;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use super::crew::{Crew, STEP, TaskDiary};
use crate::support::log::Log;
use crate::support::*;

const MACHINES: usize = 3;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Three machines that start with program 1.
struct Rollout<R> {
    crew: Crew<R>,
    /// The program of each machine, followed by that of the next process.
    programs: Arc<[AtomicU64; MACHINES + 1]>,
}

impl<R: Send + 'static> Rollout<R> {
    async fn start<F>(main: impl Fn(Job, TaskDiary, u64) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let programs = Arc::new([1; MACHINES + 1].map(AtomicU64::new));
        let (next, own) = (programs.clone(), programs.clone());
        let crew = Crew::start_with(
            MACHINES,
            move |peer| peer.program(next[MACHINES].load(Ordering::SeqCst)),
            move |job, diary| {
                let program = own[diary.machine].load(Ordering::SeqCst);
                main(job, diary, program)
            },
        );
        Self { crew: crew.await, programs }
    }

    async fn roll(&mut self, at: usize, program: u64) {
        self.crew.leave(at).await;
        self.restart(at, program).await;
    }

    async fn restart(&mut self, at: usize, program: u64) {
        for slot in [at, MACHINES] {
            self.programs[slot].store(program, Ordering::SeqCst);
        }
        self.crew.restart(at).await.unwrap();
        self.crew.cluster.peer(at).joined(PATIENCE).await.unwrap();
    }

    fn runs_of(&self, task: usize) -> usize {
        self.crew.entries_of(task).len()
    }
}

/// Each task takes a second, and returns the number of its program.
async fn numbers(job: &Job, diary: TaskDiary, program: u64, count: u32) -> Result<Vec<u64>, JobError> {
    let stage = job.run_async("numbers", 0..count, move |_, task| {
        let diary = diary.clone();
        async move {
            sleep(seconds(1)).await;
            diary.note(task.index(), program);
            Ok(program)
        }
    });
    stage.concurrency(1).await
}

#[test]
fn a_compatible_fix_keeps_finished_tasks_and_names_both_programs() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut rollout = Rollout::start(async |job, diary, program| {
            let numbers = numbers(&job, diary, program, 60).await?;
            let report = job.progress().await?;
            assert_eq!((&report.programs, &report.stages[0].programs), (&vec![1, 2], &vec![1, 2]));
            assert!(report.stages[0].to_string().contains("by programs 1 to 2"));
            job.finish(numbers).await
        })
        .await;
        sleep(seconds(5)).await;
        for at in 0..MACHINES {
            rollout.roll(at, 2).await;
        }
        let numbers = rollout.crew.result().await;
        assert_eq!((numbers[0], numbers[59], rollout.runs_of(0)), (1, 2, 1));
        let lines = log.take();
        for text in ["using results that another program version", "have contributed to the job's result"] {
            assert!(lines.iter().any(|line| line.contains(text)), "{lines:#?}");
        }
    });
}

#[test]
fn revised_stages_start_afresh_and_earlier_ones_are_reused() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(async |job, diary, program| {
            let before = job.once("before", move || Ok(program)).await?;
            job.revise(program - 1)?;
            let mut after = job.map([()], move |()| program).await?;
            after.push(*job.share("shared", move || Ok(program)).await?);
            let step = async |round, first| Ok(if round < 3 { Continue(first) } else { Break(first) });
            after.push(job.iterate("loop", program, step).await?);
            let saving = job.run_async("saving", [()], move |(), task| {
                let diary = diary.clone();
                async move {
                    let first = task.restore()?.unwrap_or(program);
                    task.save(&first)?;
                    diary.note(0, program);
                    sleep(seconds(60)).await;
                    Ok(first)
                }
            });
            after.extend(saving.await?);
            job.finish((before, after)).await
        })
        .await;
        until("the last stage runs", || rollout.runs_of(0) > 0).await;
        sleep(seconds(2)).await;
        for at in 0..MACHINES {
            rollout.roll(at, 2).await;
        }
        assert_eq!(rollout.crew.result().await, (1, vec![2; 4]));
    });
}

async fn revised_numbers(job: Job, diary: TaskDiary, program: u64) -> Result<Vec<u64>, JobError> {
    job.revise(program - 1)?;
    job.finish(numbers(&job, diary, program, 40).await?).await
}

#[test]
fn old_processes_that_finish_first_receive_the_revised_result() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(revised_numbers).await;
        rollout.roll(0, 2).await;
        assert_eq!(rollout.crew.result().await, [2; 40]);
        assert_eq!(rollout.runs_of(39), 2, "the old program has finished too");
    });
}

#[test]
fn a_rollback_finishes_with_the_results_that_the_old_program_has_kept() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(revised_numbers).await;
        rollout.roll(0, 2).await;
        sleep(seconds(28)).await;
        assert!(rollout.runs_of(39) == 1 && !rollout.crew.is_done());
        rollout.roll(0, 1).await;
        assert_eq!(rollout.crew.result().await, [1; 40]);
        assert_eq!(rollout.runs_of(39), 1);
    });
}

#[test]
fn a_dead_newer_process_delays_the_result_only_for_a_while() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(revised_numbers).await;
        rollout.roll(0, 2).await;
        sleep(seconds(28)).await;
        rollout.crew.kill(0);
        assert_eq!(rollout.crew.result().await, [1; 40]);
    });
}

#[test]
fn old_processes_with_a_hanging_task_do_not_delay_the_revised_result() {
    supersede_a_hanging_task(None);
}

#[test]
fn a_process_that_has_stopped_waiting_for_the_result_is_superseded_too() {
    supersede_a_hanging_task(Some(seconds(1)));
}

fn supersede_a_hanging_task(earlier_wait: Option<Duration>) {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(move |job, _, program| async move {
            if let Some(wait) = earlier_wait {
                timeout(wait, job.result::<Vec<u64>>()).await.unwrap_err();
            }
            job.revise(program - 1)?;
            let task = move |(), _| async move { if program == 1 { pending().await } else { Ok(program) } };
            job.finish(job.run_async("hangs", [()], task).await?).await
        })
        .await;
        sleep(seconds(2)).await;
        rollout.roll(0, 2).await;
        let outcomes = rollout.crew.outcomes().await;
        assert_eq!(outcomes[0].as_ref().unwrap(), &[2]);
        for outcome in &outcomes[1..] {
            assert!(matches!(outcome, Err(JobError::Superseded { program: 2 })), "{outcome:?}");
        }
    });
}

#[test]
fn a_newer_program_that_has_stopped_waiting_for_the_result_decides_it() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(async |job, _, program| {
            timeout(seconds(1), job.result::<u64>()).await.unwrap_err();
            sleep(seconds(30)).await;
            job.finish(program).await
        })
        .await;
        sleep(seconds(8)).await;
        rollout.roll(0, 2).await;
        assert_eq!(rollout.crew.result().await, 2);
    });
}

#[test]
fn an_old_process_cannot_fail_the_job_of_a_newer_program() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(async |job, _, program| {
            sleep(seconds(20)).await;
            if program == 1 {
                return Err(job.fail("a bug").await);
            }
            sleep(seconds(20)).await;
            job.finish(program).await
        })
        .await;
        rollout.roll(0, 2).await;
        assert_eq!(rollout.crew.outcomes().await.remove(0).unwrap(), 2);
    });
}

#[test]
fn a_newer_process_that_only_waits_accepts_a_result_of_its_own_revision() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(async |job, diary, program| {
            sleep(seconds(20)).await;
            if diary.machine == 2 { job.finish(program).await } else { job.result().await }
        })
        .await;
        rollout.roll(0, 2).await;
        assert_eq!(rollout.crew.result().await, 1);
    });
}

/// Task 0 fails after `delay` on programs before `fixed_in`. Returns the number of failures that the program has seen.
async fn with_bad_task(job: Job, program: u64, delay: u64, fixed_in: u64) -> Result<usize, JobError> {
    let task = move |index, _| async move {
        sleep(seconds(if index == 0 { delay } else { 40 })).await;
        if index == 0 && program < fixed_in { Err(TaskError::permanent("a bug")) } else { Ok(()) }
    };
    let (mut results, mut failures) = (job.run_async("first", 0..2, task).results(), 0);
    while let Some(result) = results.next().await {
        failures += usize::from(result.is_err());
    }
    match job.once("second", move || Ok(failures)).await {
        Err(JobError::Stage(why)) if why.contains("a newer program has retried") => {
            // A real process would leave now. This one must not keep the others waiting.
            job.result::<usize>().await?;
            Err(JobError::Stage(why))
        }
        failures => job.finish(failures?).await,
    }
}

#[test]
fn a_failed_task_is_retried_on_the_corrected_program() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(|job, _, program| with_bad_task(job, program, 0, 2)).await;
        sleep(seconds(5)).await;
        rollout.roll(0, 2).await;
        let outcomes = rollout.crew.outcomes().await;
        assert_eq!(outcomes[0].as_ref().unwrap(), &0);
        for outcome in &outcomes[1..] {
            assert!(outcome.as_ref().unwrap_err().to_string().contains("a newer program has retried"));
        }
    });
}

#[test]
fn a_task_that_fails_on_both_programs_stops_no_process() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(|job, _, program| with_bad_task(job, program, 0, 3)).await;
        sleep(seconds(5)).await;
        rollout.roll(0, 2).await;
        assert_eq!(rollout.crew.result().await, 1);
    });
}

#[test]
fn a_failure_on_the_old_program_is_not_reported_while_the_corrected_one_takes_part() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(|job, _, program| with_bad_task(job, program, 20, 2)).await;
        rollout.roll(0, 2).await;
        assert_eq!(rollout.crew.result().await, 0);
    });
}

#[test]
fn rolling_does_not_count_towards_the_deaths_of_a_task() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("info");
        let mut rollout = Rollout::start(async |job, diary, _| {
            let stage = job.run_async("long", [()], move |(), _| {
                let diary = diary.clone();
                async move {
                    for step in 0..300 {
                        diary.note(0, step);
                        sleep(STEP).await;
                    }
                    Ok(7)
                }
            });
            job.finish(stage.await?).await
        })
        .await;
        for program in 2..14 {
            let at = rollout.crew.machine_of(0).await;
            if program % 2 == 0 {
                rollout.roll(at, program).await;
            } else {
                rollout.crew.cluster.drain(at).await.unwrap();
                rollout.restart(at, program).await;
            }
        }
        assert_eq!(rollout.crew.result().await, [7]);
        assert_eq!(log.take().iter().find(|line| line.contains("a process was lost")), None);
    });
}

#[test]
fn errors_about_a_changed_stage_mention_revise() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(async |job, _, program| {
            let inputs = [
                job.map([program], |_| ()).await.err(),
                job.run("named", [program], |_, _| Ok(())).await.err(),
            ];
            if program == 1 {
                job.once("typed", || Ok(7)).await?;
                return job.result().await;
            }
            let typed = job.once("typed", || Ok(String::new())).await.err();
            let in_loop = job.iterate("loop", (), async |_, ()| job.revise(1).map(Break)).await.err();
            let errors = inputs.into_iter().chain([typed, in_loop]);
            job.finish(Vec::from_iter(errors.map(|error| error.unwrap().to_string()))).await
        })
        .await;
        sleep(seconds(5)).await;
        rollout.roll(0, 2).await;
        for error in rollout.crew.result().await {
            assert!(error.contains("`Job::revise`"), "{error}");
        }
    });
}

/// Starts a map from the given one of three places in the program.
fn map_at(place: u64, job: &Job, input: u64) -> Map<u64> {
    match place {
        1 => job.map([input], |n| *n),
        2 => job.map([input], |n| n * 2 - n),
        _ => job.map([input], |n| n * 3 - n * 2),
    }
}

#[test]
fn a_newer_program_may_start_concurrent_maps_from_other_lines() {
    on_simulated_ground(async {
        let mut rollout = Rollout::start(|job, _, program| async move {
            let started = Instant::now();
            let maps = [map_at(program, &job, 1), map_at(program + 1, &job, 2)];
            let results = try_join_all(maps.map(IntoFuture::into_future)).await?;
            Ok((results, started.elapsed() < seconds(5)))
        })
        .await;
        for at in 0..MACHINES {
            assert_eq!(rollout.crew.result().await, (vec![vec![1], vec![2]], true));
            rollout.roll(at, 2).await;
        }
    });
}
