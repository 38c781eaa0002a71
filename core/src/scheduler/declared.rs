//! Stages with declared parameters. Each belongs to one run, and starts with what it has inherited from earlier ones.
//!
//! One process decides that, and [opens](Scheduler::open_declared) the stage. A new run closes the stages of earlier
//! ones, so that their results and their progress no longer change.
//!
//! The first process to ask decides, and a second one too after five seconds. The first decision to arrive is valid.
//!
//! A stage with unchanged inputs continues its predecessor's record of crashes. A task that kills the only process
//! would otherwise never fail. After any edit, up to 500 inputs that the predecessor has started without a result count
//! as repeated, because their tasks may have left files.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::codec::decode_value;
use crate::id::Incarnation;
use crate::reuse::StagePlace;
use crate::scheduler::history::TaskHistory;
use crate::scheduler::messages::{
    LogSlice, OpenStage, StageLookup, StageNews, StageOpening, StageRemainder, StageSpec,
};
use crate::scheduler::stage::{Stage, TaskHolder};
use crate::scheduler::{Scheduler, Step, TaskSet, family_of};

/// After this time, another process decides too. The first may be slow, or its program may have dropped the stage.
const DECISION_TIME: Duration = Duration::from_secs(5);

/// Each history enlarges the scheduler's checkpoints.
const STARTS_REMEMBERED: usize = 500;

/// The attempts of a closed stage. A task that crashes all processes would otherwise start each run without suspicion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InterruptedAttempts {
    history: BTreeMap<u32, TaskHistory>,
    holders: BTreeMap<Incarnation, TaskHolder>,
}

pub(super) fn run_of(key: &str) -> Option<u64> {
    StagePlace::parse(key).map(|place| place.run)
}

/// The log of a parked stage of an earlier run.
pub fn log_of_parked(state: &[u8]) -> Option<LogSlice> {
    let mut stage = decode_value::<Stage>(state).ok()?;
    stage.close();
    Some(stage.whole_log())
}

impl Stage {
    /// Also says what a final stage with declared parameters has left undone.
    pub(super) fn whole_log(&self) -> LogSlice {
        let mut log = self.log.slice(0, &self.header, self.finished);
        if self.header.record.is_some() {
            let mut undone = self.failed.clone();
            [&self.fresh, &self.again].into_iter().for_each(|tasks| undone.add_all(tasks));
            let progress = self.history.iter().filter_map(|(task, it)| Some((*task, it.progress.clone()?)));
            let started = self.failed.iter().chain(self.history.keys().copied());
            log.header.remainder = Some(StageRemainder {
                started: started.filter(|task| undone.contains(*task)).take(STARTS_REMEMBERED).collect(),
                total: self.total,
                has_added_tasks: self.log.expansions_end > 0,
                undone,
                failed: self.failed.clone(),
                progress: progress.collect(),
            });
        }
        log
    }

    fn close(&mut self) -> InterruptedAttempts {
        let (holders, mut history) = (std::mem::take(&mut self.holders), self.history.clone());
        // A failed task starts again with all its attempts.
        history.retain(|task, _| !self.failed.contains(*task));
        for holder in holders.values() {
            self.note_starts(&holder.tasks);
            self.requeue(&holder.tasks);
        }
        self.offers.clear();
        self.finished = self.finished.or(self.decided).or(Some(0));
        self.is_handled = true;
        InterruptedAttempts { history, holders }
    }

    /// A history tells the next attempt of a task that it may not be the first.
    fn note_starts(&mut self, tasks: &TaskSet) {
        tasks.iter().take(STARTS_REMEMBERED).for_each(|task| _ = self.history.entry(task).or_default());
    }

    /// Continues the attempts of the tasks that have not been inherited.
    fn continue_attempts(&mut self, attempts: InterruptedAttempts) {
        let history = attempts.history.into_iter().filter(|(task, _)| self.fresh.contains(*task));
        self.history.extend(history.map(|(task, it)| (task, TaskHistory { progress: None, ..it })));
        for (process, holder) in attempts.holders {
            let tasks = holder.tasks.common(&self.fresh);
            self.fresh.remove_all(&tasks);
            self.holders.extend((!tasks.is_empty()).then_some((process, TaskHolder { tasks, ..holder })));
        }
    }
}

impl Scheduler {
    /// Whether a later run has closed the stage with this key.
    pub(super) fn is_closed(&self, key: &str) -> bool {
        run_of(key).is_some_and(|run| run < self.extension.run)
    }

    /// Closes the stages of earlier runs. Returns the keys of those that are not in the value store yet.
    pub fn enter_run(&mut self, run: u64, step: &mut Step<'_>) -> Vec<String> {
        let is_earlier = |key: &str| run_of(key).is_some_and(|other| other < run);
        if run > self.extension.run {
            self.extension.interrupted.clear();
            for (key, stage) in
                self.stages.iter_mut().filter(|(key, _)| run_of(key) == Some(self.extension.run))
            {
                let attempts = stage.close();
                if attempts != InterruptedAttempts::default() && !made(Mistake::CrashesForgottenInNewRun) {
                    self.extension.interrupted.insert(key.clone(), attempts);
                }
            }
            self.retried.retain(|key, _| !is_earlier(key));
            self.extension.journal.entries.retain(|entry| !is_earlier(&entry.key));
            (self.earlier_stages, self.earlier_tasks, self.extension.earlier_failures) = (0, 0, 0);
            self.extension.restored = Default::default();
            self.extension.inherited_tasks = 0;
            self.extension.repeated_tasks = 0;
            self.extension.run = run;
        }
        step.needs_checkpoint = true;
        self.stages.keys().filter(|key| is_earlier(key)).cloned().collect()
    }

    /// The log of a stage, unless that is in the value store. It may lack its end until the janitor has moved a part.
    pub fn whole_log(&self, key: &str) -> Option<LogSlice> {
        self.stages.get(key).map(Stage::whole_log)
    }

    /// Returns the record of a stage, or opens the stage with this one. The reply is durable.
    pub fn open_declared(
        &mut self,
        OpenStage { spec, opening }: OpenStage,
        step: &mut Step<'_>,
    ) -> StageLookup {
        let is_known = self.stages.contains_key(&spec.key);
        match self.find_elsewhere(&spec.key, step).filter(|_| !is_known) {
            _ if run_of(&spec.key) != Some(self.extension.run) => {
                return StageLookup::Elsewhere(StageNews::Outdated.into());
            }
            Some(news) => return StageLookup::Elsewhere(news.into()),
            None => {}
        }
        match opening {
            _ if is_known => {}
            Some(opening) => self.insert_declared(&spec, opening, step),
            None => return self.choose_decider(&spec, step),
        }
        self.deciders.remove(&spec.key);
        step.needs_checkpoint = true;
        let record = self.stages.get(&spec.key).and_then(|stage| stage.header.record.clone());
        record.map_or(StageLookup::Elsewhere(StageNews::Outdated.into()), StageLookup::Open)
    }

    fn choose_decider(&mut self, spec: &StageSpec, step: &Step<'_>) -> StageLookup {
        self.deciders.retain(|_, (process, since)| {
            step.cluster.is_up(*process) && step.now.since(*since) < DECISION_TIME
        });
        let own = spec.worker.incarnation;
        let (decider, _) = self.deciders.entry(spec.key.clone()).or_insert((own, step.now));
        if *decider == own { StageLookup::Decide } else { StageLookup::Wait }
    }

    fn insert_declared(&mut self, spec: &StageSpec, opening: StageOpening, step: &Step<'_>) {
        self.enter_round(&spec.key, step);
        let mut stage = Stage { family: family_of(&spec.key), ..Stage::new(spec, step.cluster.index) };
        stage.header.record = Some(opening.record);
        if StagePlace::parse(&spec.key).is_some_and(|place| place.retry == 0) {
            self.extension.inherited_tasks += u64::from(stage.inherited);
        }
        let open = stage.fresh.clone();
        if let Some(attempts) = opening.continues.and_then(|key| self.extension.interrupted.remove(&key)) {
            stage.continue_attempts(attempts);
        }
        for (task, progress) in opening.progress.into_iter().filter(|(task, _)| open.contains(*task)) {
            stage.history.entry(task).or_default().progress = Some(progress);
        }
        let waiting: TaskSet = std::mem::take(&mut stage.fresh);
        stage.note_starts(&opening.started.common(&waiting));
        stage.requeue(&waiting);
        self.stages.insert(spec.key.clone(), stage);
        // The record of a loop has no tasks, and no reader.
        if spec.count == 0 {
            self.finish_if_complete(&spec.key);
        }
    }
}
