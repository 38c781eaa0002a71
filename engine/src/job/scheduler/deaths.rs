//! Takes tasks back from processes that are gone, and decides whether a task killed its process.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::id::Incarnation;
use crate::job::Worker;
use crate::job::scheduler::cluster::Presence;
use crate::job::scheduler::stage::{Stage, Suspicion, TaskHolder};
use crate::job::scheduler::{Notice, Scheduler, Step};
use crate::limits::MAX_TASK_LOSSES;

/// A living process loses its tasks if it does not report for this long.
const TASK_LEASE: Duration = Duration::from_secs(30);
/// A task fails after this many deaths without saved progress in between. The limit rises by one for each other machine
/// that dies meanwhile, up to the second number, because then coincidence is a likely cause.
const DEATHS: (u64, u64) = (3, MAX_TASK_LOSSES as u64);
/// A task is the likely cause of deaths that all came this soon after it started.
const QUICK_DEATH_MS: u64 = 10_000;
/// Such a task fails if the cluster has no machine to spare for this long after the second death.
const SPARE_WAIT: Duration = Duration::from_secs(30);

/// Deaths that are closer together than this count as a series, even if the task saved progress in between.
const SERIES_GAP: Duration = Duration::from_secs(60);

/// The number of suspects, in all stages, of each process that is not up.
type SuspectCounts = BTreeMap<Incarnation, usize>;

enum Loss {
    Blameless,
    Death,
}

impl Suspicion {
    pub(super) fn machines(&self) -> String {
        self.deaths.iter().map(|worker| worker.node.as_str()).collect::<Vec<_>>().join(", ")
    }
}

impl Scheduler {
    pub(super) fn suspects_of_lost_processes(&self, step: &Step<'_>) -> SuspectCounts {
        let mut counts = SuspectCounts::new();
        for stage in self.stages.values() {
            let is_suspect =
                |task: &u32| stage.history.get(task).is_some_and(|history| history.suspicion.is_some());
            for (process, holder) in
                stage.holders.iter().filter(|(process, _)| !step.cluster.is_up(**process))
            {
                *counts.entry(*process).or_default() += holder.tasks.iter().filter(is_suspect).count();
            }
        }
        counts
    }

    /// Takes back the tasks of processes that have died, left or stopped reporting.
    pub(super) fn recall(&mut self, stage: &mut Stage, suspects: &SuspectCounts, step: &mut Step<'_>) {
        let silence = |heard_at| step.now.since(self.resumed_at.max(heard_at));
        stage.offers.retain(|_, offer| silence(offer.heard_at) < TASK_LEASE);
        for process in Vec::from_iter(stage.holders.keys().copied()) {
            let is_silent =
                !stage.offers.contains_key(&process) && step.now.since(self.resumed_at) >= TASK_LEASE;
            let Some(holder) = stage.holders.get_mut(&process) else { continue };
            let presence = step.cluster.presence(process);
            holder.is_leaving |= presence == Presence::Leaving;
            let loss = match presence {
                Presence::Up | Presence::Leaving => is_silent.then_some(Loss::Blameless),
                Presence::Left => Some(Loss::Blameless),
                Presence::Down | Presence::Gone => self.classify(process, holder, step),
            };
            let Some(loss) = loss else { continue };
            let Some(holder) = stage.holders.remove(&process) else { continue };
            match loss {
                Loss::Blameless => stage.requeue(&holder.tasks),
                Loss::Death => {
                    let suspects = suspects.get(&process).copied().unwrap_or_default();
                    self.count_death(stage, process, &holder, suspects, step);
                }
            }
        }
        self.fail_unrunnable(stage, step);
    }

    /// Whether a process that was admitted up to a log index is still running. Returns nothing while that is unclear.
    pub(super) fn has_survivor(&self, index: u64, step: &Step<'_>) -> Option<bool> {
        let cluster = step.cluster;
        let is_survivor = |process: &Incarnation| process.0 <= index && cluster.is_up(*process);
        let has_one = cluster.processes.keys().any(is_survivor);
        // After a restart of the cluster, dead processes count as up until their leases expire.
        let is_certain = !has_one
            || is_survivor(&cluster.host)
            || step.now.since(self.resumed_at) >= cluster.lease * 3
            || self.stages.values().any(|stage| stage.offers.keys().any(is_survivor));
        is_certain.then_some(has_one)
    }

    /// A restart of the whole cluster is no task's fault, nor is a recovery from a savepoint. Returns nothing while it
    /// is unclear whether this is one.
    fn classify(&self, process: Incarnation, holder: &TaskHolder, step: &Step<'_>) -> Option<Loss> {
        if holder.is_leaving || process.0 < step.cluster.restored_at {
            return Some(Loss::Blameless);
        }
        let is_single = step.cluster.processes.len() == 1;
        let has_survivor = self.has_survivor(holder.seen_at, step)?;
        Some(if has_survivor || is_single { Loss::Death } else { Loss::Blameless })
    }

    fn count_death(
        &mut self,
        stage: &mut Stage,
        process: Incarnation,
        holder: &TaskHolder,
        suspects: usize,
        step: &mut Step<'_>,
    ) {
        let is_news = self.presumed_dead.insert(process);
        self.unexplained_deaths += u64::from(is_news && suspects == 0);
        stage.again.add_all(&holder.tasks);
        let (tasks, node) = (holder.tasks.clone(), holder.node.clone());
        step.notices.push(Notice::Interrupted { stage: stage.name.clone(), tasks, node });
        for task in holder.tasks.iter() {
            let history = stage.history.entry(task).or_default();
            let series = if step.now.since(history.died_at) < SERIES_GAP { history.recent_deaths } else { 0 };
            (history.last, history.recent_deaths, history.died_at) =
                (Some(process), series.saturating_add(1), step.now);
            let new = Suspicion { baseline: self.unexplained_deaths, ..Suspicion::default() };
            let suspicion = history.suspicion.get_or_insert(new);
            suspicion.deaths.push(Worker { node: holder.node.clone(), incarnation: process });
            suspicion.longest_ms = suspicion.longest_ms.max(crate::clock::millis(holder.age(task)));
            suspicion.was_alone = suspects == 1;
            let (deaths, machines) = (suspicion.deaths.len() as u64, suspicion.machines());
            if deaths >= (DEATHS.0 + self.unexplained_deaths - suspicion.baseline).min(DEATHS.1) {
                let why = format!(
                    "{deaths} processes died while they ran it ({machines}); the task may be aborting or running \
                     out of memory"
                );
                stage.show_error(task, &holder.node, &why);
                stage.fail(task, why, holder.program, step);
            } else if deaths >= 2 {
                step.notices.push(Notice::Suspect { stage: stage.name.clone(), task, machines });
            }
        }
    }

    /// Fails the tasks that very likely kill their process, if there is no machine on which to confirm that.
    fn fail_unrunnable(&self, stage: &mut Stage, step: &mut Step<'_>) {
        if stage.able(step).next().is_none() || stage.able(step).any(|(p, _)| step.cluster.can_risk(p)) {
            return;
        }
        let is_culprit = |suspicion: &&Suspicion| {
            suspicion.deaths.len() >= 2 && suspicion.was_alone && suspicion.longest_ms < QUICK_DEATH_MS
        };
        let culprit = |task| {
            let history = stage.history.get(&task)?;
            let has_waited = step.now.since(history.died_at.max(self.resumed_at)) >= SPARE_WAIT;
            Some((task, history.suspected().filter(is_culprit).filter(|_| has_waited)?.clone()))
        };
        for (task, suspicion) in Vec::from_iter(stage.again.iter().filter_map(culprit)) {
            let why = format!(
                "{} processes died soon after they started it ({}), and the cluster cannot lose another machine; \
                 the task may be aborting or running out of memory",
                suspicion.deaths.len(),
                suspicion.machines()
            );
            if let Some(last) = suspicion.deaths.last() {
                stage.show_error(task, &last.node, &why);
            }
            // The cluster cannot risk the task on a newer program either.
            stage.fail(task, why, stage.newest_able(step), step);
        }
    }

    /// A process that was presumed dead has reported, so its tasks did not kill it.
    pub(super) fn acquit(&mut self, process: Incarnation) {
        if !self.presumed_dead.remove(&process) {
            return;
        }
        for history in self.stages.values_mut().flat_map(|stage| stage.history.values_mut()) {
            history.suspicion.take_if(|suspicion| {
                let acquitted =
                    suspicion.deaths.extract_if(.., |worker| worker.incarnation == process).count();
                history.recent_deaths = history.recent_deaths.saturating_sub(acquitted as u32);
                suspicion.deaths.is_empty()
            });
        }
    }
}
