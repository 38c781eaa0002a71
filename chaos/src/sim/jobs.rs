//! Starts, ends and judges the [job workload](crate::work::jobs).

use standin::identity::Role;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::Violation;
use super::stage::{RETRY, Stage};
use crate::plan::{Back, Fault};
use crate::trace::now_ms;
use crate::work::jobs::{CANCELLING, InjectedCancellation, JobPhase, JobWorld, OPERATOR, Program, judge};
use crate::work::{History, lock};

/// How long a process that a task has killed stays down, in milliseconds.
const RESTART_MS: u64 = 1500;
/// How long the job may take in a healthy cluster, in addition to its longest task.
const DEADLINE: Duration = Duration::from_secs(240);

/// How long it may take until the job notices a lost process, or that process is up again, in milliseconds.
const AFTERMATH_MS: u64 = 10_000;

/// The job's processes.
#[derive(Default)]
pub(super) struct JobProcesses {
    world: Arc<Mutex<JobWorld>>,
    /// The newest process of each machine: its number in the record, and its program.
    newest: BTreeMap<usize, (usize, JoinHandle<()>)>,
}

impl Stage {
    /// Runs the program in a process that has just started.
    pub(super) fn start_job(&mut self, at: usize) {
        if self.plan.jobs.is_none() {
            return;
        }
        let (traps, life) = (self.traps.clone(), self.lives[at]);
        // If nobody receives this, the next phase finds the dead process.
        let on_abort = Box::new(move || traps.try_send((at, life, RESTART_MS)).unwrap_or(()));
        let program = Program::new(self.jobs.world.clone(), &self.plan, at, on_abort);
        let process = program.process;
        let main = self.cluster.process(at).spawn(program.main(self.cluster.peer(at).clone()));
        self.jobs.newest.insert(at, (process, main));
    }

    /// Records that all processes have been killed, so that the next ones restart the job.
    pub(super) fn note_job_restart(&self) {
        lock(&self.jobs.world).record.run += 1;
    }

    /// Records that a machine's process has been told to stop or to leave.
    pub(super) fn note_job_departure(&self, at: usize) {
        lock(&self.jobs.world).departing.extend(self.jobs.newest.get(&at).map(|(process, _)| *process));
    }

    /// Records that a process has ended, or is unreachable for a while, so that the job may take it for dead.
    pub(super) fn note_job_loss(&self, for_ms: u64) {
        let now = now_ms();
        lock(&self.jobs.world).record.losses.push(now..=now + for_ms + AFTERMATH_MS);
    }

    /// Records the processes that a fault makes unreachable. Those that it ends are recorded when they end.
    pub(super) fn note_job_fault(&self, fault: &Fault) {
        let (processes, for_ms) = match *fault {
            Fault::Freeze { for_ms, .. }
            | Fault::Isolate { for_ms, .. }
            | Fault::Usurp { for_ms, .. }
            | Fault::Stall { for_ms, .. }
            | Fault::Suspend { for_ms, .. } => (1, for_ms),
            Fault::Split { for_ms, .. } | Fault::Storm { for_ms, .. } => (self.plan.peers, for_ms),
            _ => (0, 0),
        };
        (0..processes).for_each(|_| self.note_job_loss(for_ms));
    }

    /// Keeps tasks from killing processes while the cluster is healed and checked.
    pub(super) fn pause_aborts(&mut self) {
        if self.plan.jobs.is_some() {
            lock(&self.jobs.world).phase = JobPhase::Healing;
            self.aborted().into_iter().for_each(|at| self.kill(at));
        }
    }

    fn aborted(&self) -> Vec<usize> {
        self.up().into_iter().filter(|at| self.cluster.process(*at).is_killed()).collect()
    }

    /// Reads the task records, cancels the job, and restarts all processes once their programs have ended.
    async fn cancel_and_resume(&mut self) -> Result<(), String> {
        let client = self.cluster.client(Role::Operator, OPERATOR).await.map_err(|e| e.to_string())?;
        let (inspected_ms, end) = (now_ms(), Instant::now() + DEADLINE);
        let report = loop {
            // A peer may answer with a report that it has fetched a moment earlier.
            sleep(Duration::from_secs(1)).await;
            match client.report().await.ok().filter(|it| !it.job_is_stale).and_then(|it| it.job) {
                Some(report) => break report,
                None if Instant::now() >= end => return Err("no peer reports the job's progress".into()),
                None => {}
            }
        };
        self.trace.say("the operator cancels the job");
        client.cancel_job().await.map_err(|e| e.to_string())?;
        let up = self.up();
        while let Some(at) = up.iter().find(|at| !self.jobs.newest[*at].1.is_finished()) {
            if Instant::now() >= end {
                return Err(format!("peer-{} still runs the cancelled job", at + 1));
            }
            sleep(RETRY).await;
        }
        // Some peers may still be leaving.
        sleep(Duration::from_millis(AFTERMATH_MS)).await;
        up.iter().for_each(|at| self.kill(*at));
        self.note_job_restart();
        {
            let record = &mut lock(&self.jobs.world).record;
            let (processes, attempts) = (record.processes.len(), record.attempts.len());
            record.cancellation = Some(InjectedCancellation { inspected_ms, report, processes, attempts });
        }
        sleep(Duration::from_millis(RESTART_MS)).await;
        for at in &up {
            self.bring_back(*at, Back::Disk).await;
        }
        if self.up() == up { Ok(()) } else { Err("some peers have not restarted".into()) }
    }

    /// Lets the job end, while restarting the processes that a task kills.
    pub(super) async fn end_job(&mut self, history: &mut History) -> Result<(), Violation> {
        if self.plan.jobs.is_some_and(|jobs| jobs.is_cancelled) {
            self.cancel_and_resume().await.map_err(|what| Violation::new(CANCELLING, what))?;
        }
        self.trace.say("the job may end");
        lock(&self.jobs.world).phase = JobPhase::Ending;
        let end = Instant::now() + DEADLINE + Duration::from_secs(self.plan.seconds);
        while Instant::now() < end && self.up().iter().any(|at| !self.jobs.newest[at].1.is_finished()) {
            sleep(RETRY).await;
            for at in self.aborted() {
                self.trace.say(format_args!("a task has killed peer-{}", at + 1));
                self.kill(at);
                sleep(Duration::from_millis(RESTART_MS)).await;
                self.bring_back(at, Back::Disk).await;
            }
        }
        history.jobs = lock(&self.jobs.world).record.clone();
        history.jobs.survivors = self.up().iter().map(|at| self.jobs.newest[at].0).collect();
        self.cluster.nothing_was_violated()?;
        judge(&history.jobs).map_err(|(invariant, what)| Violation::new(invariant, what))
    }
}
