//! Programs that continue after an error although they lack results.

use standin::job::{JobError, TaskError};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

use crate::crew::Crew;
use crate::support::log::Log;
use crate::support::*;

#[test]
fn finishing_warns_only_if_the_program_has_stopped_reading_at_an_error() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        for (items, warnings) in [(1, 0), (2, 1), (3, 0), (4, 0)] {
            let mut crew = Crew::start(1, move |job, _| async move {
                let check = async |n: u64, _| {
                    sleep(Duration::from_secs(5 * n)).await;
                    if n == 2 { Err(TaskError::permanent("bad input")) } else { Ok(n) }
                };
                let mut results = job.run_async("check", 1..=3, check).concurrency(3).results();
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
fn an_error_at_which_a_scope_has_stopped_reading_counts_only_if_the_scope_succeeds() {
    on_simulated_ground(async {
        let (log, _guard) = Log::begin_at("warn");
        for is_propagated in [true, false] {
            let mut crew = Crew::start(1, move |job, _| async move {
                let body = || async {
                    let fail = async |(), _| Err::<(), _>(TaskError::permanent("bad input"));
                    let first = job.run_async("fail", [()], fail).results().next().await.transpose();
                    if is_propagated { first.map(drop) } else { Ok(()) }
                };
                assert_eq!(job.scope("all", body).await.is_err(), is_propagated);
                job.finish(()).await
            })
            .await;
            crew.result().await;
            assert_eq!(log.take().iter().any(|line| line.contains("may be incomplete")), !is_propagated);
        }
    });
}

#[test]
fn no_stage_starts_after_a_scope_that_has_skipped_an_error_and_was_dropped() {
    on_simulated_ground(async {
        let count = AtomicU8::new(1);
        let mut crew = Crew::start(1, move |job, _| {
            let count = count.fetch_add(1, Ordering::Relaxed);
            async move {
                let body = || async {
                    let mut results = job.run_async("count", 0..count, async |_, _| Ok(())).results();
                    while results.next().await.is_some() {}
                    std::future::pending::<Result<u8, JobError>>().await
                };
                let total =
                    timeout(Duration::from_secs(20), job.scope("all", body)).await.unwrap_or(Ok(0))?;
                job.once("share", move || Ok(total)).await
            }
        })
        .await;
        assert_eq!(crew.result().await, 0);
        crew.restart_all(1).await;
        assert!(crew.error().await.contains("different inputs"));
    });
}
