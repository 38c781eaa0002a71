//! The scheduler's state as users see it.

use std::collections::BTreeMap;

use crate::clock::millis;
use crate::job::scheduler::stage::Stage;
use crate::job::scheduler::{Scheduler, Step};
use crate::report::{JobReport, RunningTask, StageReport};

/// The number of stages in a report on which no process works.
const INACTIVE_SHOWN: usize = 16;

impl Scheduler {
    pub(crate) fn report(&self, step: &Step<'_>) -> JobReport {
        let mut stages: Vec<&Stage> = self.stages.values().collect();
        stages.sort_by_key(|stage| {
            (stage.is_active(), stage.decided.unwrap_or(u64::MAX), stage.header.opened_at)
        });
        let inactive = stages.iter().filter(|stage| !stage.is_active()).count();
        let omitted = Vec::from_iter(stages.drain(..inactive.saturating_sub(INACTIVE_SHOWN)));
        let (mut paused_ms, mut unsaved_ms) = (BTreeMap::new(), BTreeMap::new());
        for stage in &stages {
            for (process, offer) in &stage.offers {
                if stage.holders.contains_key(process) {
                    let unsaved: &mut u64 = unsaved_ms.entry(offer.node.clone()).or_default();
                    *unsaved = unsaved.saturating_add(offer.unsaved_ms);
                }
                let is_paused = stage.finished.is_none() && self.is_paused(stage, *process, step);
                if let Some(health) = self.health.get(process).filter(|_| is_paused) {
                    paused_ms.insert(offer.node.clone(), millis(health.paused_until.since(step.now)));
                }
            }
        }
        let report =
            |stage: &Stage| stage.report(self.obstacle(stage, step).map(|obstacle| obstacle.why), step);
        JobReport {
            stages: stages.into_iter().map(report).collect(),
            earlier_stages: self.earlier_stages + omitted.len() as u64,
            earlier_tasks: self.earlier_tasks
                + omitted.iter().map(|stage| u64::from(stage.total)).sum::<u64>(),
            paused_ms,
            unsaved_ms,
            programs: self.programs.to_vec(),
        }
    }
}

impl Stage {
    fn report(&self, blocked: Option<String>, step: &Step<'_>) -> StageReport {
        let assigned: u32 = self.holders.values().map(|holder| holder.tasks.count()).sum();
        let open = self.fresh.count() + self.again.count() + assigned;
        let done = self.total.saturating_sub(open).saturating_sub(self.failures);
        let mut running = vec![];
        for (process, holder) in &self.holders {
            let delay = self.offers.get(process).map_or(0, |offer| millis(step.now.since(offer.heard_at)));
            let tasks = holder.running.iter().filter(|(task, _)| holder.tasks.contains(**task));
            running.extend(tasks.map(|(task, age)| RunningTask {
                index: (*task).into(),
                node: holder.node.clone(),
                age_ms: age.saturating_add(delay),
            }));
        }
        let ended = done.saturating_sub(self.inherited);
        let ms_per_task = (ended > 0 && self.active_ms > 0).then(|| self.active_ms as f64 / f64::from(ended));
        StageReport {
            name: self.name.clone(),
            total: self.total.into(),
            done: done.into(),
            running: running.len() as u64,
            waiting: u64::from(open) - running.len() as u64,
            failed: self.failures.into(),
            is_finished: self.finished.is_some(),
            elapsed_ms: self.active_ms,
            tasks_per_second: ms_per_task.map(|ms| 1000.0 / ms),
            remaining_ms: ms_per_task.map(|ms| (ms * f64::from(open)) as u64),
            oldest: running.into_iter().max_by_key(|task| task.age_ms),
            errors: self.errors.iter().cloned().collect(),
            blocked,
            programs: self.log.programs.to_vec(),
        }
    }
}
