//! A half-finished job that uses the whole task API, in a savepoint location that a release has written.

use futures_util::future::join_all;
use serde_bytes::ByteBuf;
use standin::identity::Token;
use standin::job::{Job, JobError, Stored, Task, TaskError};
use standin::testing::MemoryLocation;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::{Arc, Mutex};
use tokio::time::{sleep, timeout};

use super::record::pack;
use super::restore::{load, recorded};
use super::{PEERS, start_on};
use crate::archive::STAGES;
use crate::support::{PAST_LEASES, PATIENCE, on_simulated_ground};

/// The program uses one name for this many stages, which is enough for the first ones to be archived.
const REPETITIONS: u64 = 16;
/// The release was interrupted in the loop's last round, after its task had saved progress.
const LAST_ROUND: u64 = 3;
/// Values of this size are stored outside the scheduler.
const LARGE_BYTES: usize = 20_000;

#[derive(Clone)]
struct StagesProgram {
    by_release: bool,
    /// The names of the stages of which a task has run.
    executed: Arc<Mutex<Vec<&'static str>>>,
}

fn large(byte: u8) -> ByteBuf {
    ByteBuf::from(vec![byte; LARGE_BYTES])
}

impl StagesProgram {
    fn new(by_release: bool) -> Self {
        Self { by_release, executed: Arc::default() }
    }

    /// Wraps a task's function, so that its executions are recorded.
    fn noting<T, R, F>(
        &self,
        stage: &'static str,
        run: F,
    ) -> impl Fn(&T, &Task<T>) -> Result<R, TaskError> + use<T, R, F>
    where
        F: Fn(&T, &Task<T>) -> Result<R, TaskError>,
    {
        let executed = self.executed.clone();
        move |input, task| {
            executed.lock().unwrap().push(stage);
            run(input, task)
        }
    }

    async fn run(&self, job: &Job) -> Result<u64, JobError> {
        let by_release = self.by_release;
        assert!(job.once("origin", move || Ok(by_release)).await?);
        assert_eq!(*job.share("table", move || Ok(large(by_release.into()))).await?, large(1));
        assert_eq!(job.map([()], move |()| by_release).await?, [true]);
        for factor in 0..REPETITIONS {
            let scale = self.noting("scale", move |n: &u64, _| Ok(n * factor));
            assert_eq!(job.run("scale", [1, 2], scale).await?, [factor, 2 * factor]);
        }
        let halve = self.noting("halve", |n: &u64, task| Ok(task.spawn(n / 2).map(|()| *n)?));
        assert_eq!(job.run("halve", [8], halve).await?, [8, 4, 2, 1, 0]);
        let refuse = self.noting("refuse", |(): &(), _| Err::<(), _>(TaskError::permanent("refused")));
        assert!(matches!(job.run("refuse", [()], refuse).await, Err(JobError::Task { index: 0, .. })));

        job.revise(1)?;
        let store = self.noting("store", |byte: &u8, task| Ok(task.store(&large(*byte))?));
        let handles: Vec<Stored<ByteBuf>> = job.run("store", [7], store).await?;
        let handles = &handles;
        let step = |round, sum: u64| async move {
            let program = self.clone();
            let read = move |handle, task| program.clone().read(round, handle, task);
            let sum = sum + job.run_async("read", handles.clone(), read).await?[0];
            Ok(if round < LAST_ROUND { Continue(sum) } else { Break(sum) })
        };
        job.iterate("rounds", 0, step).await
    }

    async fn read(
        self,
        round: u64,
        handle: Stored<ByteBuf>,
        task: Task<Stored<ByteBuf>>,
    ) -> Result<u64, TaskError> {
        self.executed.lock().unwrap().push("read");
        if round == LAST_ROUND && self.by_release {
            task.save(&large(100))?;
            std::future::pending::<()>().await;
        }
        let saved = task.restore::<ByteBuf>()?.map_or(0, |progress| progress[0]);
        Ok(u64::from(saved + task.read(&handle)?[0]))
    }
}

#[test]
#[ignore = "make golden"]
fn record_a_job_with_all_kinds_of_stages() {
    let release = std::env::var("STANDIN_GOLDEN").expect("STANDIN_GOLDEN names the release");
    on_simulated_ground(async {
        let (store, token) = (MemoryLocation::new("recorded"), Token::generate().unwrap());
        let mut cluster = start_on(&store, &token, |peer| peer).await;
        let program = StagesProgram::new(true);
        for at in 0..PEERS {
            let (peer, program) = (cluster.peer(at).clone(), program.clone());
            cluster.process(at).spawn(async move { program.run(&Job::on(peer).await?).await });
        }
        sleep(PATIENCE).await;
        let reads = program.executed.lock().unwrap().iter().filter(|stage| **stage == "read").count();
        assert_eq!(reads as u64, LAST_ROUND + 1);
        cluster.peer(0).savepoint(PATIENCE).await.unwrap();
        // The leader deletes old savepoints in the background.
        sleep(PAST_LEASES).await;
        (0..PEERS).for_each(|at| cluster.kill(at));
        pack(&store, &token, &STAGES, &release).await;
    });
}

#[test]
fn all_kinds_of_stages_of_every_release_resume_with_their_results_and_progress() {
    on_simulated_ground(async {
        for (dir, record) in recorded(&STAGES, ["ca39c9c", "f4bc557"]) {
            let cluster = start_on(&load(dir.path()), &record.token.parse().unwrap(), |peer| peer).await;
            let program = StagesProgram::new(false);
            let runs = cluster.peers().map(async |peer| program.run(&Job::on(peer.clone()).await?).await);
            for sum in timeout(2 * PATIENCE, join_all(runs)).await.expect("the program ends") {
                assert_eq!(sum.unwrap(), 7 * (LAST_ROUND + 1) + 100);
            }
            assert_eq!(*program.executed.lock().unwrap(), ["read"]);
        }
    });
}
