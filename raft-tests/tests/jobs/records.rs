//! What users learn about single tasks: their attempts, their errors, and how far they are.

use standin::job::TaskError;
use standin::report::AttemptOutcome;
use std::time::Duration;
use tokio::time::sleep;

use super::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

fn traceback() -> String {
    format!("Traceback:\n{}ValueError: bad input", "  File \"fit.py\", line 7, in fit\n".repeat(100))
}

#[test]
fn a_long_error_is_recorded_whole_and_quick_tasks_leave_no_record() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut crew = Crew::start(3, |job, _| async move {
            job.run_async("quick", 0..2000_u32, |n, _| async move { Ok(n) }).await?;
            let fit = job.run_async("fit", [()], |(), task| async move {
                sleep(Duration::from_secs(2)).await;
                assert!(task.attempt() < 3, "{}", traceback());
                Err::<(), TaskError>(traceback().into())
            });
            let error = fit.await.unwrap_err().to_string();
            Ok((error, job.progress().await?.tasks))
        })
        .await;
        let (error, tasks) = crew.result().await;
        assert!(error.len() < 1200 && error.ends_with("ValueError: bad input"), "{error}");
        let [task] = &tasks[..] else { panic!("{tasks:?}") };
        assert_eq!((task.stage.as_str(), task.is_failed, task.attempts.len()), ("fit", true, 3));
        assert!(
            task.attempts.iter().all(|it| it.outcome == AttemptOutcome::Failed && it.duration_ms / 1000 == 2)
        );
        assert_eq!(task.attempts[2].error, Some(format!("it panicked: {}", traceback())));
        assert!(log.take().iter().any(|line| line.matches("fit.py").count() == 100));
    });
}

#[test]
fn a_resumed_task_reports_its_fraction_and_its_time_left() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let train = job.run_async("train", [()], |(), task| async move {
                let (first, mut weights) = task.restore()?.unwrap_or((0_u32, Vec::<u32>::new()));
                for step in first..100 {
                    if step == 40 && task.attempt() == 1 {
                        return Err("interrupted".into());
                    }
                    task.report_progress(f64::from(step) / 100.0);
                    sleep(Duration::from_secs(1)).await;
                    weights.push(step);
                    task.save_with(|| (step + 1, weights.clone()))?;
                }
                Ok(weights)
            });
            let halfway = async {
                sleep(Duration::from_secs(58)).await;
                job.progress().await
            };
            tokio::try_join!(biased; train.into_future(), halfway)
        })
        .await;
        let (weights, report) = crew.result().await;
        assert_eq!(weights, [Vec::from_iter(0..100)]);
        let stage = &report.stages[0];
        assert!((0.5..0.6).contains(&stage.fraction_done()), "{stage}");
        assert!(stage.remaining_ms.is_some_and(|ms| (40_000..51_000).contains(&ms)), "{stage}");
        assert!(stage.to_string().starts_with("0/1 done (5"), "{stage}");
        assert_eq!(report.tasks[0].attempts[1].fraction_done, Some(stage.partly_done));
    });
}

#[test]
fn the_records_of_a_past_stage_shrink_in_a_job_with_many_stages() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let fail = |_: u32, _| async { Err::<(), _>(TaskError::permanent(traceback())) };
            let mut results = job.run_async("fit", 0..6, fail).results();
            while results.next().await.is_some() {}
            drop(results);
            let before = job.progress().await?;
            for n in 0..64_u32 {
                job.run_async("quick", [n], |n, _| async move { Ok(n) }).await?;
            }
            Ok((before, job.progress().await?))
        })
        .await;
        let (before, after) = crew.result().await;
        let sizes = [&before, &after].map(|report| serde_json::to_vec(&report.tasks).unwrap().len());
        assert!(sizes[0] > 16_000 && sizes[1] < 3000, "{sizes:?}");
        assert_eq!(after.tasks.len() as u64 + after.omitted_tasks, 6);
        assert!(after.tasks[0].to_string().ends_with("ValueError: bad input"));
    });
}
