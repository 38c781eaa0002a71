//! Interrupts a random program, edits it, and resumes it under faults, several times.
//!
//! Each result must equal that of a sequential run of the edited `program`, and no task may `execute` again if the
//! program has received its result in an earlier version. The checker uses only what the tasks have recorded.

mod execute;
mod program;

use standin::canary::Mistake;
use standin::job::{self, JobError};
use standin::testing::{Cluster, PATIENCE, Prng, Supervisor, World};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use self::execute::{ReceivedResults, VersionRecord};
use self::program::{EditedProgram, TaskIdentity};
use crate::scenario::{COVERED, Checked, Scenario};
use crate::trace::Trace;
use crate::work::lock;

pub const SCENARIO: Scenario = Scenario { command: "edits", play: |seed, trace| Box::pin(play(seed, trace)) };

const RIGHT_RESULTS: &str = "a_resume_equals_a_fresh_run";
const TAKEN_ONCE: &str = "a_result_is_taken_once";
const NO_REPEATS: &str = "finished_tasks_are_reused";
const POLL: Duration = Duration::from_millis(20);
const DEADLINE: Duration = Duration::from_secs(600);

pub fn detector_of(mistake: Mistake) -> Option<&'static str> {
    match mistake {
        Mistake::ChangedParameterReused => Some(RIGHT_RESULTS),
        Mistake::ResultTakenTwice => Some(TAKEN_ONCE),
        _ => None,
    }
}

#[derive(Debug, Clone, Copy)]
enum MachineFault {
    Killed,
    Replaced,
    Frozen,
    Isolated,
}

struct EditRun {
    supervisor: Supervisor<Result<Vec<Vec<u64>>, JobError>>,
    machines: usize,
    random: Prng,
    trace: Trace,
    record: Arc<Mutex<VersionRecord>>,
    /// What earlier versions have received, unless a later one has asked to redo it.
    finished: ReceivedResults,
    /// The executions up to this number belong to earlier versions.
    earlier_executions: u64,
    twins: BTreeSet<TaskIdentity>,
    /// The machines whose current processes have been frozen or isolated.
    cut_off: BTreeSet<usize>,
}

async fn play(seed: u64, trace: Trace) -> Checked {
    let mut random = Prng::new(seed);
    let machines = *random.pick(&[3, 3, 5]);
    let cluster = Cluster::simulated(World::new(seed), machines, job::kinds).await?;
    cluster.everything_lives_again().await?;
    let record = VersionRecord { program: EditedProgram::draw(&mut random), ..VersionRecord::default() };
    let record = Arc::new(Mutex::new(record));
    let shared = record.clone();
    let supervisor = Supervisor::start(cluster, move |_, peer| execute::main(peer, shared.clone()));
    let (finished, twins, cut_off) = Default::default();
    let mut run = EditRun {
        supervisor,
        machines,
        random,
        trace,
        record,
        finished,
        earlier_executions: 0,
        twins,
        cut_off,
    };
    for _ in 0..2 + run.random.below(3) {
        let length = Duration::from_millis(run.random.below(9000));
        run.play_version(length).await?;
        run.interrupt().await;
        run.judge_reuse()?;
        run.edit_and_resume().await?;
    }
    if !run.play_version(DEADLINE).await? {
        return Err("jobs_make_progress: the last version has no result".into());
    }
    run.judge_reuse()?;
    Ok(run.supervisor.cluster.nothing_was_violated()?)
}

impl EditRun {
    fn covers(&self, situation: &str) {
        self.trace.say(format_args!("{COVERED}{situation}"));
    }

    /// Returns whether a process has got the result before this time has passed.
    async fn run_for(&mut self, length: Duration) -> Checked<bool> {
        let end = Instant::now() + length;
        while Instant::now() < end {
            sleep(POLL).await;
            let Some(at) = (0..self.machines).find(|at| self.supervisor.has_ended(*at)) else { continue };
            let Some(outcome) = self.supervisor.outcome(at).await else { continue };
            let outcome = outcome.map_err(|error| format!("no_panic: {error}"))?;
            // The others begin a new run if only this process had entered the last one.
            let is_replaced = |error: &JobError| error.to_string().ends_with("restart this process");
            if outcome.as_ref().is_err_and(is_replaced) && self.cut_off.remove(&at) {
                self.covers("unreachable processes restarted");
                self.supervisor.kill(at);
                self.supervisor.restart(at).await?;
                continue;
            }
            let results =
                outcome.map_err(|error| format!("programs_do_not_fail: peer-{}: {error}", at + 1))?;
            let expected = lock(&self.record).program.evaluate().results;
            if results != expected {
                return Err(format!("{RIGHT_RESULTS}: {results:?} instead of {expected:?}").into());
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// One machine at a time has a fault. Returns whether the job has finished.
    async fn play_version(&mut self, length: Duration) -> Checked<bool> {
        self.trace.say(format_args!("{:?}", lock(&self.record).program));
        let limit = Instant::now() + DEADLINE;
        while !lock(&self.record).has_begun {
            if Instant::now() > limit {
                return Err("jobs_make_progress: the resume does not begin".into());
            } else if self.run_for(POLL).await? {
                return Ok(true);
            }
        }
        let end = Instant::now() + length;
        for _ in 0..self.random.below(3) {
            let calm = Duration::from_millis(self.random.below(2500));
            let has_finished = self.run_for(calm.min(end - Instant::now())).await?;
            if has_finished || (Instant::now() < end && self.play_fault().await?) {
                return Ok(true);
            }
        }
        self.run_for(end - Instant::now()).await
    }

    async fn play_fault(&mut self) -> Checked<bool> {
        use MachineFault::{Frozen, Isolated, Killed, Replaced};
        let at = self.random.below(self.machines as u64) as usize;
        let fault = match *self.random.pick(&[Killed, Replaced, Frozen, Isolated]) {
            Replaced if !self.supervisor.cluster.is_well() => Killed,
            fault => fault,
        };
        self.covers(&format!("{fault:?}"));
        self.trace.say(format_args!("peer-{} is {fault:?}", at + 1));
        match fault {
            Killed | Replaced => self.supervisor.kill(at),
            Frozen => self.supervisor.cluster.process(at).freeze(),
            Isolated => self.supervisor.cluster.isolate(at),
        }
        match fault {
            Killed | Replaced => self.cut_off.remove(&at),
            Frozen | Isolated => self.cut_off.insert(at),
        };
        let length = Duration::from_millis(self.random.below(4000));
        let has_finished = self.run_for(length).await?;
        match fault {
            Frozen => self.supervisor.cluster.process(at).thaw(),
            Isolated => self.supervisor.cluster.heal_all(),
            _ if has_finished => {}
            Killed => self.supervisor.restart(at).await?,
            Replaced => {
                self.supervisor.replace(at).await?;
                // A majority of the disks must survive the next interruption.
                let limit = Instant::now() + DEADLINE;
                while !self.supervisor.cluster.is_well() && Instant::now() < limit {
                    if self.run_for(POLL).await? {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(has_finished)
    }

    async fn interrupt(&mut self) {
        let supervised = self.supervisor.supervised();
        if supervised.len() < self.machines {
            self.covers("finished jobs resumed");
        } else if self.random.chance(50) {
            self.covers("jobs stopped gracefully");
            let leave = |(peer, process): (standin::Peer, standin::testing::Process)| {
                process.spawn(async move { drop(peer.leave(PATIENCE).await) })
            };
            for departure in
                Vec::from_iter(supervised.iter().filter_map(|at| self.supervisor.running(*at)).map(leave))
            {
                drop(departure.await);
            }
        }
        (0..self.machines).for_each(|at| self.supervisor.kill(at));
    }

    fn judge_reuse(&mut self) -> Checked {
        let record = lock(&self.record);
        let expected = record.program.evaluate();
        self.twins.extend(expected.twins);
        if let Some(task) = &record.taken_twice {
            return Err(format!("{TAKEN_ONCE}: {task:?}").into());
        }
        for (task, executions) in &record.received {
            let Some(needed) = expected.tasks.get(task) else {
                return Err(format!("{RIGHT_RESULTS}: the program has no task {task:?}").into());
            };
            let new = executions.range(self.earlier_executions + 1..).count();
            if task.name == record.redo && new < executions.len() {
                return Err(format!("redone_stages_run_again: {task:?}").into());
            }
            let stored = self.finished.get(task).map_or(0, BTreeSet::len);
            if new > needed.saturating_sub(stored) && !self.twins.contains(task) {
                return Err(format!("{NO_REPEATS}: {task:?} has {new} new results beside {stored}").into());
            }
        }
        let is_stored = |task: &&TaskIdentity| {
            self.finished.get(task).map(BTreeSet::len) >= expected.tasks.get(task).copied()
        };
        if let Some(task) = record.started.iter().filter(is_stored).find(|task| !self.twins.contains(task)) {
            return Err(format!("{NO_REPEATS}: {task:?} has started again").into());
        }
        if record.received.values().flatten().any(|execution| *execution <= self.earlier_executions) {
            self.covers("results reused");
        }
        if record.has_continued {
            self.covers("progress reused");
        }
        Ok(())
    }

    async fn edit_and_resume(&mut self) -> Checked {
        let VersionRecord { mut program, executions, received, .. } =
            std::mem::take(&mut *lock(&self.record));
        received.into_iter().for_each(|(task, all)| self.finished.entry(task).or_default().extend(all));
        for _ in 0..=self.random.below(3) {
            let edit = program.edit(&mut self.random);
            self.covers(edit);
        }
        let names = Vec::from_iter(self.finished.keys().map(|task| task.name.clone()));
        let redo = if !names.is_empty() && self.random.chance(20) {
            self.random.pick(&names).clone()
        } else {
            String::new()
        };
        if !redo.is_empty() {
            self.covers("stages redone");
            self.trace.say(format_args!("redo {redo}"));
            self.finished.retain(|task, _| task.name != redo);
        }
        self.earlier_executions = executions;
        self.cut_off.clear();
        *lock(&self.record) = VersionRecord { program, redo, executions, ..VersionRecord::default() };
        for at in 0..self.machines {
            self.supervisor.restart(at).await?;
        }
        Ok(())
    }
}
