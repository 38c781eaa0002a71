//! A stage that stays unfinished, for tests of progress reports.

use standin::job::{Job, TaskError};
use tokio::task::JoinHandle;

/// Starts a stage of 6 tasks: task 0 fails with `error`, tasks 1 to 3 finish, task 4 hangs and task 5 waits for it.
pub fn start_hanging_stage(job: &Job, name: &str, error: &'static str) -> JoinHandle<()> {
    let stage = job.run_async(name, 0..6u32, move |n, _| async move {
        match n {
            0 => Err(TaskError::permanent(error)),
            1..=3 => Ok(n),
            _ => std::future::pending().await,
        }
    });
    let mut results = stage.concurrency(1).results();
    tokio::spawn(async move { while results.next().await.is_some() {} })
}
