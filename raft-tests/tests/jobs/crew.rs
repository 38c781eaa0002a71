//! A program on every machine of a simulated cluster, and a record of what its tasks did.

use standin::Builder;
use standin::job::{self, Job, JobError, Task, TaskError};
use standin::testing::{Cluster, Supervisor, World};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

use crate::support::*;

/// Simulated time in which every program of these tests ends.
const DEADLINE: Duration = Duration::from_secs(600);
/// The duration of one step of [`TaskDiary::count_to`].
pub const STEP: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub struct DiaryEntry {
    pub machine: usize,
    pub task: usize,
    /// The step that the task starts. An attempt that starts from the beginning notes 0.
    pub step: u64,
    pub at: Instant,
}

/// One machine's access to the record.
#[derive(Clone)]
pub struct TaskDiary {
    pub machine: usize,
    entries: Arc<Mutex<Vec<DiaryEntry>>>,
}

impl TaskDiary {
    pub fn note(&self, task: usize, step: u64) {
        self.entries.lock().unwrap().push(DiaryEntry {
            machine: self.machine,
            task,
            step,
            at: Instant::now(),
        });
    }

    /// A long task that saves after every step, with `padding` bytes in its progress.
    pub async fn count_to<T>(self, steps: u64, padding: usize, task: Task<T>) -> Result<u64, TaskError> {
        let (mut step, padding): (u64, String) = task.restore()?.unwrap_or((0, "x".repeat(padding)));
        while step < steps {
            self.note(task.index(), step);
            sleep(STEP).await;
            step += 1;
            task.save(&(step, padding.clone()))?;
        }
        Ok(step)
    }
}

/// A [`Supervisor`] whose program is a job that keeps a diary.
pub struct Crew<R> {
    supervisor: Supervisor<Result<R, JobError>>,
    entries: Arc<Mutex<Vec<DiaryEntry>>>,
}

impl<R> Deref for Crew<R> {
    type Target = Supervisor<Result<R, JobError>>;
    fn deref(&self) -> &Self::Target {
        &self.supervisor
    }
}

impl<R> DerefMut for Crew<R> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.supervisor
    }
}

impl<R: Send + 'static> Crew<R> {
    pub async fn start<F>(
        machines: usize,
        program: impl Fn(Job, TaskDiary) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        Self::start_with(machines, |peer| peer, program).await
    }

    pub async fn start_with<F>(
        machines: usize,
        setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
        program: impl Fn(Job, TaskDiary) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        Self::start_on(start(machines, move |peer| setup(job::kinds(peer))).await, program)
    }

    /// The cluster's peers must have the kinds of jobs.
    pub fn start_on<F>(
        cluster: Cluster,
        program: impl Fn(Job, TaskDiary) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let (program, entries) = (Arc::new(program), Arc::default());
        let shared = Arc::clone(&entries);
        let supervisor = Supervisor::start(cluster, move |machine, peer| {
            let (program, diary) = (program.clone(), TaskDiary { machine, entries: Arc::clone(&shared) });
            async move { program(Job::on(peer).await?, diary).await }
        });
        Self { supervisor, entries }
    }

    pub async fn leave(&mut self, at: usize) {
        self.cluster.leave(at).await.unwrap();
        self.kill(at);
    }

    /// Shuts all processes down gracefully at the same time.
    pub async fn leave_together(&self, machines: usize) {
        let leave = |at| {
            let peer = self.cluster.peer(at).clone();
            self.cluster.process(at).spawn(async move { peer.leave(Duration::from_secs(15)).await })
        };
        for departure in Vec::from_iter((0..machines).map(leave)) {
            departure.await.unwrap().unwrap();
        }
    }

    /// Kills every process, and starts all of them again on their disks.
    pub async fn restart_all(&mut self, machines: usize) {
        (0..machines).for_each(|at| self.kill(at));
        for at in 0..machines {
            self.restart(at).await.unwrap();
        }
    }

    /// Restarts the machines one at a time, as in a rolling upgrade.
    pub async fn restart_in_turn(&mut self, machines: usize) {
        for at in 0..machines {
            self.leave(at).await;
            self.restart(at).await.unwrap();
            self.cluster.everything_lives_again().await.unwrap();
        }
    }

    pub fn is_done(&self) -> bool {
        self.supervised().into_iter().all(|at| self.has_ended(at))
    }

    /// What the program returns on each machine that is running it.
    pub async fn outcomes(&mut self) -> Vec<Result<R, JobError>> {
        let mut outcomes = vec![];
        for at in self.supervised() {
            let outcome = timeout(DEADLINE, self.outcome(at)).await.expect("the program does not end");
            outcomes.push(outcome.unwrap().unwrap());
        }
        assert!(!outcomes.is_empty());
        outcomes
    }

    /// The result on which all machines agree.
    pub async fn result(&mut self) -> R
    where
        R: PartialEq + std::fmt::Debug,
    {
        let mut results: Vec<R> = self.outcomes().await.into_iter().map(Result::unwrap).collect();
        let last = results.pop().unwrap();
        results.iter().for_each(|other| assert_eq!(*other, last));
        last
    }

    /// The message of the error on which all machines agree.
    pub async fn error(&mut self) -> String {
        let outcomes = self.outcomes().await.into_iter();
        let mut errors: Vec<String> =
            outcomes.map(|outcome| outcome.err().expect("an error").to_string()).collect();
        errors.dedup();
        assert_eq!(errors.len(), 1, "{errors:#?}");
        errors.remove(0)
    }

    pub fn diary(&self) -> Vec<DiaryEntry> {
        self.entries.lock().unwrap().clone()
    }

    pub fn entries_of(&self, task: usize) -> Vec<DiaryEntry> {
        self.diary().into_iter().filter(|entry| entry.task == task).collect()
    }

    /// Waits until a task has made a note after now, and returns its machine.
    pub async fn machine_of(&self, task: usize) -> usize {
        let before = self.entries_of(task).len();
        until("the task runs", || self.entries_of(task).len() > before).await;
        self.entries_of(task).last().unwrap().machine
    }

    /// The actors of a kind, as a machine knows them.
    pub fn actors(&self, at: usize, kind: &str) -> Vec<standin::report::ActorReport> {
        self.cluster.peer(at).actor_reports(&format!("{kind}/*"), None, usize::MAX)
    }

    pub fn scheduler_host(&self) -> usize {
        let known = self
            .cluster
            .peers()
            .find_map(|peer| peer.actor_reports("standin.scheduler/*", None, 1).pop()?.host);
        self.cluster.index(&known.expect("the scheduler runs"))
    }
}

/// A cluster for a [`Crew`] whose test looks at its network or its disks.
pub async fn cluster_in(
    world: &World,
    machines: usize,
    setup: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    logs();
    let cluster =
        Cluster::simulated(world.clone(), machines, move |peer| setup(job::kinds(peer))).await.unwrap();
    cluster.everything_lives_again().await.unwrap();
    cluster
}
