//! Programs that continue after an error although they lack results.

use standin::job::{JobError, TaskError};
use std::time::Duration;
use tokio::time::timeout;

use crate::jobs::crew::Crew;
use crate::operations::logs::Log;
use crate::support::*;

#[test]
fn finishing_warns_only_if_the_program_has_stopped_reading_at_an_error() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        for (items, warnings) in [(1, 0), (2, 1), (3, 0), (4, 0)] {
            let mut crew = Crew::start(1, move |job, _| async move {
                let check =
                    async |n: u8, _| if n == 2 { Err(TaskError::permanent("bad input")) } else { Ok(n) };
                let mut results = job.run_async("check", 1..=3, check).concurrency(1).results();
                for item in 1..=items {
                    assert_eq!(matches!(results.next().await, Some(Err(_))), item == 2);
                }
                job.finish(()).await
            })
            .await;
            crew.result().await;
            let mut lines = log.take();
            lines.retain(|line| line.contains("may be incomplete") && line.contains("bad input"));
            assert_eq!(lines.len(), warnings, "after {items} items");
        }
    });
}

#[test]
fn no_stage_starts_after_a_scope_that_has_skipped_an_error_and_was_dropped() {
    on_simulated_ground(async {
        let mut crew = Crew::start(1, |job, _| async move {
            let body = || async {
                let mut results = job.run_async("", [()], async |(), _| Ok(())).results();
                while results.next().await.is_some() {}
                std::future::pending::<Result<u8, JobError>>().await
            };
            let total = timeout(Duration::from_secs(20), job.scope("all", body)).await.unwrap_or(Ok(0))?;
            job.once("share", move || Ok(total)).await
        })
        .await;
        assert!(crew.error().await.contains("the name of a stage"));
    });
}
