//! Stages with declared parameters. `chaos edits` checks reuse after random edits, and these tests check the rest.

use standin::job::{self, Job, JobError, Parameters, TaskError};
use standin::testing::Supervisor;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use super::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

/// The inputs whose tasks have run.
type RunInputs = Arc<Mutex<Vec<u64>>>;

/// Resumes a program on three machines, once for each value of `redo`. Returns its outcome, and the inputs that ran.
async fn resume_each<R: Send + 'static, F: Future<Output = Result<R, JobError>> + Send + 'static>(
    redo: &'static [&str],
    program: fn(Job, usize, RunInputs) -> F,
) -> Vec<(Result<R, String>, Vec<u64>)> {
    let (version, ran) = (Arc::new(AtomicU64::new(0)), RunInputs::default());
    let mut supervisor = Supervisor::start(start(3, job::kinds).await, {
        let (version, ran) = (version.clone(), ran.clone());
        move |_, peer| {
            let (version, ran) = (version.load(Ordering::Relaxed) as usize, ran.clone());
            async move { program(Job::resume_on(peer, redo[version]).await?, version, ran).await }
        }
    });
    let mut outcomes = vec![];
    loop {
        let outcome =
            timeout(Duration::from_secs(600), supervisor.outcome(0)).await.unwrap().unwrap().unwrap();
        (0..3).for_each(|at| supervisor.kill(at));
        let mut inputs = std::mem::take(&mut *ran.lock().unwrap());
        inputs.sort_unstable();
        outcomes.push((outcome.map_err(|error| error.to_string()), inputs));
        if version.fetch_add(1, Ordering::Relaxed) + 1 == redo.len() as u64 {
            return outcomes;
        }
        for at in 0..3 {
            supervisor.restart(at).await.unwrap();
        }
    }
}

/// Each result is its input times ten, plus the version that has computed it.
fn stage(job: &Job, name: &str, inputs: &[u64], version: usize, ran: &RunInputs) -> job::Map<u64> {
    let ran = ran.clone();
    let task = move |input: &u64, _: &_| {
        ran.lock().unwrap().push(*input);
        Ok(input * 10 + version as u64)
    };
    job.run(name, inputs.to_vec(), task).parameters(Parameters::new())
}

#[test]
fn redo_repeats_chosen_tasks_or_a_stage_and_only_what_depends_on_them() {
    on_simulated_ground(async {
        let outcomes = resume_each(&["", "a=1", "", "b", "a=2", "c"], |job, version, ran| async move {
            let first = stage(&job, "a", &[1, 2], version, &ran).await?;
            job.finish(stage(&job, "b", &first, version, &ran).await?).await
        });
        let mut outcomes = outcomes.await;
        assert!(outcomes.pop().unwrap().0.unwrap_err().contains("cannot redo \"c\""));
        assert!(outcomes.pop().unwrap().0.unwrap_err().contains("it has 2 tasks, which are counted from 0"));
        let expected = [
            (Ok(vec![100, 200]), vec![1, 2, 10, 20]),
            (Ok(vec![100, 211]), vec![2, 21]),
            (Ok(vec![100, 211]), vec![]),
            (Ok(vec![103, 213]), vec![10, 21]),
        ];
        assert_eq!(outcomes, expected);
    });
}

#[test]
fn a_preview_takes_nothing_and_a_refused_result_is_computed_again_for_the_stated_reason() {
    on_simulated_ground(async {
        let outcomes = resume_each(&["", "", ""], |job, version, ran| async move {
            let check =
                |_, result: &u64| if *result == 20 { Err("two has changed".to_owned()) } else { Ok(()) };
            let tasks = stage(&job, "a", if version == 0 { &[1, 2] } else { &[3, 2, 1] }, version, &ran)
                .reuse_if(check);
            Ok(match version {
                1 => tasks.preview().await.map(|it| format!("{:?} {}", it.tasks, it.summary))?,
                _ => format!("{:?}", tasks.await?),
            })
        });
        let preview = "[0, 1] 1 reused, 1 new, 1 again, because two has changed";
        assert_eq!(
            outcomes.await[1..],
            [(Ok(preview.into()), vec![]), (Ok("[32, 22, 10]".into()), vec![2, 3])]
        );
    });
}

#[test]
fn a_scope_gets_the_result_of_its_own_parameters_and_warns_if_it_has_none() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin();
        let outcomes = resume_each(&["", ""], |job, version, ran| async move {
            let mut totals = [0, 0];
            for day in if version == 0 { vec![1, 2, 3] } else { vec![1, 3] } {
                let sum = || async { Ok(stage(&job, "sum", &[day], 0, &ran).await?[0]) };
                totals[0] += job.parameter("day", &day).scope("declared", sum).await?;
                totals[1] += job.scope("positional", sum).await?;
            }
            Ok(totals)
        });
        assert_eq!(outcomes.await[1], (Ok([40, 30]), vec![]));
        assert!(log.take().iter().any(|line| line.contains("gets stored results by position")));
    });
}

#[test]
fn a_loop_starts_again_from_another_first_state_or_if_its_result_is_refused() {
    on_simulated_ground(async {
        let outcomes = resume_each(&["", "", "", ""], |job, version, ran| async move {
            let step = |_, state: u64| {
                let next = stage(&job, "step", &[state], 0, &ran);
                async { Ok(std::ops::ControlFlow::Break::<u64, u64>(next.await?[0])) }
            };
            let check =
                move |result: &u64| if version == 3 { Err(format!("{result} is old")) } else { Ok(()) };
            let declared = job.with_parameters(Parameters::new()).reuse_if(check);
            declared.iterate("loop", if version < 2 { 1 } else { 2 }, step).await
        });
        assert_eq!(
            outcomes.await,
            [(Ok(10), vec![1]), (Ok(10), vec![]), (Ok(20), vec![2]), (Ok(20), vec![2])]
        );
    });
}

#[test]
fn a_handled_failure_is_retried_by_the_next_run_of_a_finished_job() {
    on_simulated_ground(async {
        let outcomes = resume_each(&["", ""], |job, version, ran| async move {
            let task = move |input: &u64, _: &_| {
                ran.lock().unwrap().push(*input);
                if (*input, version) == (2, 0) { Err(TaskError::permanent("no")) } else { Ok(*input) }
            };
            let (mut results, mut sum) =
                (job.run("a", 1..4, task).parameters(Parameters::new()).results(), 0);
            while let Some(result) = results.next().await {
                sum += result.map_or(0, |(_, value)| value);
            }
            job.finish(sum).await
        });
        assert_eq!(outcomes.await, [(Ok(4), vec![1, 2, 3]), (Ok(6), vec![2])]);
    });
}

#[test]
fn a_process_with_another_parameter_or_input_runs_no_task_and_names_it() {
    on_simulated_ground(async {
        for (rate, last, named) in [(3, 9, "another value of rate"), (2, 8, "another input 2 (8)")] {
            let mut crew = Crew::start(3, move |job, diary| async move {
                let (rate, last) = if diary.machine == 2 { (rate, last) } else { (2_u64, 9_u64) };
                sleep(Duration::from_millis(200) * diary.machine as u32).await;
                let task = move |steps, task| diary.clone().count_to(steps, 0, task);
                job.run_async("a", [7, 7, last], task).parameter("rate", &rate).concurrency(1).await
            })
            .await;
            let mut outcomes = crew.outcomes().await;
            let refusal = outcomes.pop().unwrap().unwrap_err();
            assert!(matches!(&refusal, JobError::Disagreement(why) if why.contains(named)), "{refusal}");
            assert_eq!(refusal.exit_status(), 78);
            assert!(outcomes.into_iter().all(|outcome| outcome.unwrap() == [7, 7, 9]));
            assert!(crew.diary().iter().all(|entry| entry.machine != 2));
        }
    });
}
