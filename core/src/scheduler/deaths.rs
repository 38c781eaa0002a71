//! Takes tasks back from processes that are gone, and decides whether a task killed its process.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::{Mono, millis};
use crate::id::Incarnation;
use crate::scheduler::Worker;
use crate::scheduler::cluster::Presence;
use crate::scheduler::history::{CrashRecord, DeathEvidence};
use crate::scheduler::stage::{Offer, Stage, TaskHolder};
use crate::scheduler::{Notice, Scheduler, Step, TICK, TaskSet};

/// A living process loses its tasks if it does not report for this long after its last reply.
const TASK_LEASE: Duration = Duration::from_secs(30);
/// The time in which a lost process may restart or turn out to be alive, and in which other deaths may excuse a task.
const EVIDENCE_WAIT: Duration = Duration::from_secs(30);
const DEFAULT_STRIKES: u32 = 3;
/// This many more strikes rule out a coincidence, if they are irregular or the job loses other processes too.
const EXTRA_STRIKES: u32 = 4;
/// After this long without a death, the job no longer counts as one that loses processes.
const DEATH_MEMORY_MS: u64 = 3_600_000;
/// If a job has lost this many processes, and one task was in all of them, chance is an unlikely explanation.
const SUSPICIOUS_LOSSES: u32 = 4;

impl Scheduler {
    /// Counts the new deaths, including those of idle processes. Returns how many tasks each lost process has.
    pub(super) fn note_deaths(&mut self, step: &Step<'_>) -> BTreeMap<Incarnation, u32> {
        let distant = step.cluster.processes.iter().filter(|(_, known)| known.is_distant);
        distant.for_each(|(process, _)| self.acquit(*process));
        let busy = self.stages.values().flat_map(|stage| &stage.holders).filter(|(_, h)| !h.is_leaving);
        let able = self.stages.values().flat_map(|stage| &stage.offers).filter(|(_, o)| o.demand.is_able);
        let processes = busy.map(|(process, _)| *process).chain(able.map(|(process, _)| *process));
        let lost = processes.filter(|process| step.cluster.may_be_dead(*process));
        let loads = BTreeMap::from_iter(lost.map(|process| (process, self.load(process))));
        self.presumed_dead.retain(|p| loads.contains_key(p) || step.cluster.presence(*p) != Presence::Gone);
        for _ in loads.keys().filter(|process| self.presumed_dead.insert(**process)) {
            self.deaths += 1;
            self.extension.last_death_index = step.cluster.index;
            self.extension.death_memory_ms = DEATH_MEMORY_MS;
        }
        loads
    }

    /// Forgets old deaths and those of an earlier run, unless they may still excuse a task.
    pub(super) fn forget_deaths(&mut self, passed: Duration, step: &Step<'_>) {
        self.extension.death_memory_ms = self.extension.death_memory_ms.saturating_sub(millis(passed));
        let is_new_run = || self.has_restarted_since_last_death(step);
        if self.deaths > 0 && (self.extension.death_memory_ms == 0 || is_new_run()) && !self.has_suspects() {
            self.deaths = 0;
        }
    }

    /// Whether all processes have started after the last death was noticed. The successor of a lone process that
    /// crashes notices that death itself, so it does not count as a restart of the job.
    fn has_restarted_since_last_death(&self, step: &Step<'_>) -> bool {
        self.has_survivor(self.extension.last_death_index, step) == Some(false)
    }

    /// Takes back the tasks of processes that have died, left or stopped reporting.
    pub(super) fn recall(
        &mut self,
        key: &str,
        stage: &mut Stage,
        loads: &BTreeMap<Incarnation, u32>,
        step: &mut Step<'_>,
    ) {
        stage.offers.retain(|_, offer| {
            // A change is timed when its handler ends, so slightly after the report was heard.
            if step.now.since(offer.heard_at) < step.unsaved_for + TICK {
                offer.answered_at = step.now;
            }
            step.now.since(self.resumed_at.max(offer.answered_at)) < TASK_LEASE
        });
        for process in Vec::from_iter(stage.holders.keys().copied()) {
            let is_silent =
                !stage.offers.contains_key(&process) && step.now.since(self.resumed_at) >= TASK_LEASE;
            let Some(holder) = stage.holders.get_mut(&process) else { continue };
            let presence = step.cluster.presence(process);
            let is_closing = stage.offers.get(&process).is_some_and(|offer| offer.is_closing);
            if !holder.is_leaving && (presence == Presence::Leaving || is_closing) {
                // A second signal may kill all processes, and the next run must not take that for a crash.
                (holder.is_leaving, step.needs_checkpoint) = (true, true);
            }
            let is_lost = step.cluster.is_lost(process);
            if step.cluster.may_be_dead(process)
                && !holder.is_leaving
                && process.0 >= step.cluster.restored_at
            {
                let Some(has_survivor) = self.has_survivor(holder.seen_at, step) else { continue };
                let Some(holder) = stage.holders.remove(&process) else { continue };
                let death = DeathEvidence {
                    worker: Worker { node: holder.node.clone(), incarnation: process },
                    program: holder.program,
                    load: loads.get(&process).copied().unwrap_or_default(),
                    is_outage: !has_survivor && step.cluster.workers().count() > 1,
                    leaves_one_spare: presence == Presence::Down && step.cluster.spares() == 1,
                    number: self.deaths,
                };
                self.extension.journal.record_loss(key, stage, &holder);
                self.count_death(stage, &holder, &death, step);
            } else if (is_lost || is_silent || presence == Presence::Left)
                && let Some(holder) = stage.holders.remove(&process)
            {
                self.extension.journal.record_loss(key, stage, &holder);
                stage.clear_outlived(&holder);
                stage.requeue(&holder.tasks);
            }
            if !stage.holders.contains_key(&process) {
                self.expect_orphans(key);
            }
        }
        stage.confirm_crashes(step);
        let logged = stage.log.end();
        self.fail_culprits(stage, step);
        stage.fail_hung(self.resumed_at, step);
        self.extension.journal.record_verdicts(key, stage, logged);
    }

    /// Whether a process that was admitted up to a log index is still running. Returns nothing while that is unclear.
    pub(super) fn has_survivor(&self, index: u64, step: &Step<'_>) -> Option<bool> {
        let cluster = step.cluster;
        let is_survivor = |process: &Incarnation| process.0 <= index && cluster.is_up(*process);
        let has_one = cluster.workers().any(is_survivor);
        // After a restart of the cluster, dead processes count as up until their leases expire.
        let is_certain = !has_one
            || is_survivor(&cluster.host)
            || step.now.since(self.resumed_at) >= cluster.lease * 3
            || self.stages.values().any(|stage| stage.offers.keys().any(is_survivor));
        is_certain.then_some(has_one)
    }

    fn count_death(
        &mut self,
        stage: &mut Stage,
        holder: &TaskHolder,
        death: &DeathEvidence,
        step: &mut Step<'_>,
    ) {
        let mut has_unsaved_task = false;
        for task in holder.tasks.iter() {
            let history = stage.history.entry(task).or_default();
            history.count_death(death, millis(holder.age(task)), step.now);
            has_unsaved_task |= !history.has_advanced;
        }
        if has_unsaved_task && holder.tasks.count() > 1 {
            self.throttle(&death.worker, stage, holder.tasks.count());
        }
        stage.again.add_all(&holder.tasks);
        let (tasks, node) = (holder.tasks.clone(), holder.node.clone());
        step.notices.push(Notice::Interrupted { stage: stage.name.clone(), tasks, node });
    }

    /// Whether a waiting task fails, unless new evidence arrives.
    pub(super) fn is_culprit(&self, stage: &Stage, task: u32, step: &Step<'_>) -> bool {
        let Some(history) = stage.history.get(&task) else { return false };
        let Some(suspicion) = history.crashed() else { return false };
        let CrashRecord { losses, strikes, .. } = suspicion.extension;
        let may_be_coincidence = self.deaths > losses.into()
            || suspicion.extension.is_irregular()
            || history.dies_only_on_one_machine();
        // The strikes are kept, because a supervisor may restart all processes after every crash.
        let may_be_fixed = self.has_restarted_since_last_death(step);
        let extra = EXTRA_STRIKES * (u32::from(may_be_coincidence) + u32::from(may_be_fixed));
        let limit = stage.max_crashes.unwrap_or(DEFAULT_STRIKES).saturating_add(extra);
        // Two crashes on the same machine may be that machine's fault.
        let has_moved = suspicion.has_moved();
        strikes >= 2 && strikes.saturating_add((has_moved && stage.lacks_spare(step)).into()) >= limit
    }

    /// Whether a task that needs a spare machine may run in a process.
    ///
    /// Dead machines lose their votes, so a task could destroy almost all machines one by one without ever costing the
    /// majority. A task that seems to do so gets only new processes once the cluster is depleted.
    pub(super) fn is_spare_for(
        &self,
        stage: &Stage,
        task: u32,
        process: Incarnation,
        step: &Step<'_>,
    ) -> bool {
        let suspicion = stage.history.get(&task).and_then(|history| history.suspicion.as_ref());
        let losses = suspicion.map_or(0, |suspicion| suspicion.extension.losses);
        let is_destructive = losses >= SUSPICIOUS_LOSSES && self.deaths <= u64::from(losses);
        let is_protected =
            is_destructive && process.0 <= stage.header.opened_at && step.cluster.is_depleted();
        step.cluster.can_risk(process) && !is_protected
    }

    fn fail_culprits(&self, stage: &mut Stage, step: &mut Step<'_>) {
        // Without a report, the stage's limit is unknown.
        let is_culprit = |task: &u32| !stage.offers.is_empty() && self.is_culprit(stage, *task, step);
        for task in Vec::from_iter(stage.again.iter().filter(is_culprit)) {
            let wait = EVIDENCE_WAIT.max(step.cluster.grace_period);
            let history = stage.history.get(&task).filter(|h| step.now.since(h.died_at) >= wait);
            let Some(suspicion) = history.and_then(|history| history.suspicion.clone()) else { continue };
            let why = format!(
                "{} processes died while they ran it ({}); the task may be aborting or running out of memory",
                suspicion.extension.losses,
                suspicion.machines()
            );
            if let Some(last) = suspicion.deaths.last() {
                stage.show_error(task, &last.node, &why);
            }
            // Without a spare machine, the cluster cannot risk the task on a newer program either.
            let program =
                if stage.lacks_spare(step) { stage.newest_able(step) } else { suspicion.extension.program };
            stage.fail(task, why, program, step);
        }
    }

    /// A process that was presumed dead has reported, so its tasks did not kill it.
    pub(super) fn acquit(&mut self, process: Incarnation) {
        if self.presumed_dead.remove(&process) {
            self.extension.throttles.retain(|throttle| throttle.crashed.incarnation != process);
            let histories = self.stages.values_mut().flat_map(|stage| stage.history.values_mut());
            histories.for_each(|history| history.acquit(process));
        }
    }
}

impl Stage {
    /// An attempt that ends without a death clears its task, if it got well past the earlier deaths.
    fn clear_outlived(&mut self, holder: &TaskHolder) {
        for (task, history) in self.history.iter_mut().filter(|(task, _)| holder.tasks.contains(**task)) {
            history.suspicion.take_if(|suspicion| suspicion.is_outlived(holder.age(*task)));
        }
    }

    /// The process in which an earlier attempt of a task still holds resources.
    pub(super) fn hangs_in(&self, task: u32) -> Option<&Offer> {
        self.offers.values().find(|offer| offer.hung.contains(task))
    }

    /// Fails the tasks that have failed repeatedly, and whose own hung attempts leave no process for the next one.
    fn fail_hung(&mut self, resumed_at: Mono, step: &mut Step<'_>) {
        if self.able(step).next().is_some() {
            return;
        }
        let verdict = |task| {
            let (history, offer) = (self.history.get(&task)?, self.hangs_in(task)?);
            let has_waited = step.now.since(history.not_before.max(resumed_at)) >= EVIDENCE_WAIT;
            let is_repeated = history.errors.saturating_sub(history.extension.forgiven) >= 2;
            (has_waited && is_repeated).then(|| (task, offer.node.clone(), offer.program))
        };
        for (task, node, program) in Vec::from_iter(self.again.iter().filter_map(verdict)) {
            let why =
                format!("it timed out on {node} without returning, and no resources are left for a retry");
            self.fail(task, why, program, step);
        }
    }

    /// A death is presumed to be a crash until its machine has had time to restart the process. A replacement ends
    /// that only after a task's first death, because crashing processes may return with empty disks too.
    fn confirm_crashes(&mut self, step: &mut Step<'_>) {
        let mut crowded = TaskSet::default();
        for (task, history) in &mut self.history {
            let Some(suspicion) = history.suspicion.as_mut() else { continue };
            suspicion.extension.review_overdue(step.cluster);
            if !suspicion.extension.is_presumed {
                continue;
            }
            suspicion.extension.presumed_ms = millis(step.now.since(history.died_at));
            let has_restarted = suspicion.deaths.last().is_some_and(|last| step.cluster.has_restarted(last));
            let is_replaced = matches!(&suspicion.deaths[..], [only] if !step.cluster.has_disk_of(only));
            if has_restarted || is_replaced || step.now.since(history.died_at) >= EVIDENCE_WAIT {
                suspicion.settle(has_restarted);
                if suspicion.extension.strikes >= 2 {
                    let (stage, machines) = (self.name.clone(), suspicion.machines());
                    step.notices.push(Notice::Suspect { stage, task: *task, machines });
                } else if has_restarted && !suspicion.was_alone {
                    crowded.add(*task);
                }
            }
        }
        if !crowded.is_empty() {
            step.notices.push(Notice::Crowded { stage: self.name.clone(), tasks: crowded });
        }
    }
}
