//! A program that asks for something impossible learns why.

use standin::job::JobError;

use crate::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

#[test]
fn a_stage_with_too_many_inputs_is_refused_before_they_are_collected() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let sources: [Box<dyn Iterator<Item = u64> + Send>; 4] = [
                Box::new(0..u64::MAX),
                Box::new(0..100_000_001),
                Box::new(std::iter::repeat(1)),
                Box::new((0..2).flat_map(|_| 0..1_000_000_000)),
            ];
            for inputs in sources {
                let inputs = inputs.enumerate().inspect(|(index, _)| assert_eq!(*index, 0));
                let error = job.map(inputs, |_| ()).await.unwrap_err();
                assert!(error.to_string().contains("more than 100000000 tasks"), "{error}");
            }
            job.map((0..).take_while(|n| *n < 3), |n| n * 2).await
        })
        .await;
        assert_eq!(crew.result().await, [0, 2, 4]);
    });
}

#[test]
fn a_fetch_or_a_stage_after_finish_says_that_the_job_has_finished() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        let mut crew = Crew::start(1, |job, _| async move {
            let handles = job.run("store", [7_u8], |n, task| Ok(task.store(n)?)).await?;
            let handles = job.finish(handles).await?;
            Ok([job.fetch(&handles[0]).await.unwrap_err(), job.map([1], |n| *n).await.unwrap_err()])
        })
        .await;
        for error in crew.outcomes().await.remove(0).unwrap() {
            assert!(matches!(&error, JobError::Call(why) if why.is_retry_safe()), "{error}");
        }
        assert!(log.take().iter().any(|line| line.contains("before finishing it")));
    });
}
