//! What a task's earlier attempts say about it. docs/internals/tasks.md explains why there are three counts.
//!
//! - A *loss* is a death of the task's process that another process has survived. An outage of all processes is a crash
//!   but no loss, because it looks the same as all of them running out of memory.
//! - A *crash* is a death within 10 seconds of the task's start, or one after which the process restarts on its disk.
//!   The nth crash divides the number of tasks in the task's process by 2ⁿ, until an attempt is well past that point.
//! - A *strike* is a crash with no other task in the process, and with a survivor unless the job has one machine.
//!   Unless it was quick, no other process has died during the attempt. Any other crash sets the strikes to one.
//!
//! Saved progress clears all three counts. So does an error well past the deaths, or a series of more errors than
//! deaths.

use serde::{Deserialize, Serialize};
use std::time::Duration;

use crate::clock::Mono;
use crate::id::{Incarnation, NodeId};
use crate::scheduler::Worker;
use crate::scheduler::cluster::MemberViews;
use crate::scheduler::messages::Payload;
use crate::scheduler::reclaim::InterruptedAttempt;
use crate::util::extension::extension;

/// The number of machines that a task remembers having failed or died on.
const MACHINES_KEPT: usize = 8;
/// Enough for a task that kills a process every ten seconds, if a restart takes five minutes.
const OVERDUE_KEPT: usize = 32;
/// A death this soon after a task's start counts as a crash even if the machine never returns.
const QUICK_DEATH_MS: u64 = 10_000;
/// Separates up to 31 tasks in one step. Running a long queue of tiny tasks singly would take too long.
const URGENT_HALVINGS: u32 = 4;
/// Deaths that are closer together than this count as a series, even if the task saved progress in between.
pub(super) const SERIES_GAP: Duration = Duration::from_secs(60);
/// If a task kills its process, this much time is left for a replacement before it can kill another.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(20);
/// Progress resets the attempts, up to this multiple of them: a task may save new values without ever finishing.
const ATTEMPT_RENEWALS: u32 = 10;

/// What is known about a task that has saved progress, failed or lost its process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskHistory {
    pub(super) fence: u32,
    /// The process to which it was last assigned.
    pub(super) last: Option<Incarnation>,
    pub(super) progress: Option<Payload>,
    /// Whether its latest attempt has saved progress.
    pub(super) has_advanced: bool,
    pub(super) errors: u32,
    /// Oldest first.
    pub(super) failed_on: Vec<NodeId>,
    pub(super) suspicion: Option<Suspicion>,
    /// The number of its processes that died in quick succession, whatever it saved in between.
    pub(super) recent_deaths: u32,
    /// Older programs get the task only if no other can run it, because it has failed on one of them.
    pub(super) oldest_program: u64,
    #[serde(default, skip_serializing_if = "HistoryExtension::is_empty")]
    pub(super) extension: HistoryExtension,
    #[serde(skip)]
    pub(super) died_at: Mono,
    /// The end of the backoff.
    #[serde(skip)]
    pub(super) not_before: Mono,
}

extension! {
    /// The fields that release ca39c9c does not know.
    pub(super) struct HistoryExtension {
        /// The number of errors that were followed by new progress.
        pub(super) forgiven: u32,
        /// The progress at the last error. It is only compared: a stored value may have been deleted.
        pub(super) progress: Option<Payload>,
        /// The number of consecutive attempts that saved progress only near their start, and then lost their process.
        pub(super) futile_deaths: u32,
        /// The age of the last such attempt at its death.
        pub(super) futile_age_ms: u64,
        /// The attempts that may take the task back, oldest first.
        pub(super) interrupted: Vec<InterruptedAttempt>,
        /// The fence of an attempt that has done so, if later ones were assigned.
        pub(super) reclaimed_fence: Option<u32>,
        /// Its process, and the total age of the attempts that it has displaced since the last save.
        pub(super) displaced_ms: Option<(Incarnation, u64)>,
    }
}

/// The processes that died while they had a task, since it last saved progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspicion {
    /// The most recent ones, oldest first.
    pub(super) deaths: Vec<Worker>,
    /// The longest time that the task had run before one of those deaths.
    pub(super) longest_ms: u64,
    /// Whether it was the only task in the process that died last.
    pub(super) was_alone: bool,
    /// Only release ca39c9c reads this. With 0, each death so far raises its limit.
    pub(super) baseline: u64,
    #[serde(default, skip_serializing_if = "CrashRecord::is_empty")]
    pub(super) extension: CrashRecord,
}

extension! {
    /// The fields that release ca39c9c does not know.
    pub(super) struct CrashRecord {
        /// The number of deaths, without outages of the whole cluster. It restricts the task to spare machines.
        pub(super) losses: u32,
        /// How many of the latest deaths were crashes. It restricts the task's process to `max_load` tasks.
        pub(super) crashes: u32,
        pub(super) max_load: u32,
        /// A crash, and those after it that have no other explanation. It fails the task.
        pub(super) strikes: u32,
        /// Whether the last death may still turn out not to be a crash.
        pub(super) is_presumed: bool,
        /// For how long that has been so.
        pub(super) presumed_ms: u64,
        pub(super) was_quick: bool,
        /// The program number of the process that died last.
        pub(super) program: u64,
        /// The job's number of deaths when the latest attempt started.
        pub(super) deaths_at_start: u64,
        /// The dead processes that count as crashes if they restart, and whether each is then also a strike.
        pub(super) overdue: Vec<(Worker, bool)>,
        /// The task's lowest and highest age at the strikes, including the overdue ones.
        pub(super) earliest_strike_ms: u64,
        pub(super) latest_strike_ms: u64,
        /// The number of errors since the last death.
        pub(super) survivals: usize,
    }
}

/// The circumstances in which a process died.
pub(super) struct DeathEvidence {
    pub(super) worker: Worker,
    pub(super) program: u64,
    /// The number of its tasks, in all stages.
    pub(super) load: u32,
    /// Whether all other processes died too.
    pub(super) is_outage: bool,
    /// Whether its machine is still down, and the cluster can lose exactly one more.
    pub(super) leaves_one_spare: bool,
    /// The job's number of deaths, including this one.
    pub(super) number: u64,
}

/// The age at which an attempt is well past the point at which another one died.
pub(super) fn well_past_ms(age_ms: u64) -> u64 {
    age_ms.saturating_mul(2).saturating_add(QUICK_DEATH_MS)
}

impl CrashRecord {
    /// Whether the strikes came at very different ages. A task usually crashes at the same point of each attempt.
    pub(super) fn is_irregular(&self) -> bool {
        self.latest_strike_ms >= well_past_ms(self.earliest_strike_ms)
    }

    /// Counts the overdue processes that have restarted. A machine that is gone for good ends the series.
    pub(super) fn review_overdue(&mut self, cluster: &MemberViews) {
        for (_, is_strike) in self.overdue.extract_if(.., |(worker, _)| cluster.has_restarted(worker)) {
            self.crashes = self.crashes.saturating_add(1);
            self.strikes = self.strikes.saturating_add(is_strike.into());
        }
        if self.overdue.iter().any(|(worker, _)| !cluster.has_disk_of(worker)) {
            *self = self.without_crashes();
        }
    }

    fn without_crashes(&self) -> Self {
        Self { losses: self.losses, survivals: self.survivals, ..Self::default() }
    }
}

impl Suspicion {
    /// Stops presuming that the last death was a crash. Without evidence, it does not count until there is some.
    pub(super) fn settle(&mut self, has_restarted: bool) {
        let record = &mut self.extension;
        record.presumed_ms = 0;
        if std::mem::take(&mut record.is_presumed) && !has_restarted && !record.was_quick {
            record.crashes = record.crashes.saturating_sub(1);
            record.strikes = record.strikes.saturating_sub(1);
            record.overdue.extend(self.deaths.last().map(|last| (last.clone(), true)));
            record.overdue.drain(..record.overdue.len().saturating_sub(OVERDUE_KEPT));
        }
    }

    /// The deaths without the overdue ones, newest first.
    fn counted_deaths(&self) -> impl Iterator<Item = &Worker> {
        let overdue = &self.extension.overdue;
        self.deaths.iter().rev().filter(|death| overdue.iter().all(|(worker, _)| worker != *death))
    }

    /// Whether the last two crashes were on different machines.
    pub(super) fn has_moved(&self) -> bool {
        let mut deaths = self.counted_deaths();
        deaths.next().zip(deaths.next()).is_some_and(|(last, before)| last.node != before.node)
    }

    pub(super) fn machines(&self) -> String {
        self.deaths.iter().map(|worker| worker.node.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Whether an attempt of this age is well past the point at which the earlier ones died.
    pub(super) fn is_outlived(&self, age: Duration) -> bool {
        age >= Duration::from_millis(well_past_ms(self.longest_ms))
    }

    /// Whether only one such task should run at a time, so that their crashes do not excuse each other.
    pub(super) fn is_prime_suspect(&self) -> bool {
        let CrashRecord { crashes, losses, .. } = self.extension;
        // Such tasks on all machines look like outages, and differ only in that they keep recurring.
        self.was_alone && crashes >= if losses >= 2 { 2 } else { 4 }
    }
}

impl TaskHistory {
    /// Returns the number of errors since the task last got further.
    pub(super) fn count_error(&mut self, node: &NodeId) -> u32 {
        if self.progress != self.extension.progress {
            self.extension.forgiven = self.errors;
            self.extension.progress.clone_from(&self.progress);
        }
        self.errors = self.errors.saturating_add(1);
        self.avoid(node);
        self.errors.saturating_sub(self.extension.forgiven)
    }

    /// The process has survived a failed attempt. An early error is weak evidence: a faulty machine may have ended the
    /// attempt before it could crash.
    pub(super) fn count_survival(&mut self, age: Duration) {
        self.suspicion.take_if(|s| {
            s.extension.survivals = s.extension.survivals.saturating_add(1);
            s.is_outlived(age) || s.extension.survivals > s.deaths.len()
        });
    }

    /// An attempt of this age has saved new progress. A task that advances also saves in the second half of an attempt,
    /// whereas one that always crashes in the same step can only save what it has restored.
    pub(super) fn count_save(&mut self, process: Incarnation, age: Duration) {
        self.last = Some(process);
        self.has_advanced = true;
        self.suspicion = None;
        self.extension.interrupted.clear();
        self.extension.displaced_ms = None;
        if age >= Duration::from_millis(self.extension.futile_age_ms / 2) {
            self.extension.futile_deaths = 0;
            self.extension.futile_age_ms = 0;
        }
    }

    pub(super) fn attempts_left(&self, attempts: u32) -> u32 {
        let allowed = attempts.saturating_add(self.extension.forgiven);
        allowed.min(attempts.saturating_mul(ATTEMPT_RENEWALS)).saturating_sub(self.errors)
    }

    fn avoid(&mut self, node: &NodeId) {
        self.failed_on.retain(|other| other != node);
        self.failed_on.push(node.clone());
        self.failed_on.drain(..self.failed_on.len().saturating_sub(MACHINES_KEPT));
    }

    pub(super) fn count_death(&mut self, death: &DeathEvidence, age_ms: u64, now: Mono) {
        self.recent_deaths = if death.is_outage { 0 } else { self.deaths_in_series(now).saturating_add(1) };
        self.last = Some(death.worker.incarnation);
        self.died_at = now;
        let suspicion = self.suspicion.get_or_insert_default();
        suspicion.settle(false);
        suspicion.deaths.push(death.worker.clone());
        suspicion.deaths.drain(..suspicion.deaths.len().saturating_sub(MACHINES_KEPT));
        suspicion.longest_ms = suspicion.longest_ms.max(age_ms);
        suspicion.was_alone = death.load == 1;
        let record = &mut suspicion.extension;
        record.survivals = 0;
        record.losses = record.losses.saturating_add((!death.is_outage).into());
        if self.has_advanced {
            self.extension.futile_deaths = self.extension.futile_deaths.saturating_add(1);
            self.extension.futile_age_ms = age_ms;
            return;
        }
        record.is_presumed = true;
        record.was_quick = age_ms < QUICK_DEATH_MS;
        record.program = death.program;
        record.crashes = record.crashes.saturating_add(1);
        // The last crash that the cluster can afford must identify the task.
        let haste = if record.was_quick && death.leaves_one_spare { URGENT_HALVINGS } else { 0 };
        record.max_load = death.load.checked_shr(record.crashes.max(haste)).unwrap_or(0).max(1);
        let is_only_death = death.number.saturating_sub(record.deaths_at_start) <= 1;
        let has_no_excuse = suspicion.was_alone && !death.is_outage && (record.was_quick || is_only_death);
        record.strikes = if has_no_excuse { record.strikes.saturating_add(1) } else { 1 };
        record.overdue.iter_mut().for_each(|(_, is_strike)| *is_strike &= has_no_excuse);
        if record.strikes > 1 || record.overdue.iter().any(|(_, is_strike)| *is_strike) {
            record.earliest_strike_ms = record.earliest_strike_ms.min(age_ms);
            record.latest_strike_ms = record.latest_strike_ms.max(age_ms);
            self.avoid(&death.worker.node);
            self.not_before = now;
        } else {
            record.earliest_strike_ms = age_ms;
            record.latest_strike_ms = age_ms;
        }
    }

    pub(super) fn acquit(&mut self, process: Incarnation) {
        self.suspicion.take_if(|suspicion| {
            if suspicion.deaths.extract_if(.., |worker| worker.incarnation == process).count() > 0 {
                let losses = suspicion.extension.losses.saturating_sub(1);
                suspicion.extension = CrashRecord { losses, ..suspicion.extension.without_crashes() };
                self.recent_deaths = self.recent_deaths.saturating_sub(1);
                self.extension.futile_deaths = self.extension.futile_deaths.saturating_sub(1);
            }
            suspicion.deaths.is_empty()
        });
    }

    /// The number of its processes that have died in a series that may still continue.
    pub(super) fn deaths_in_series(&self, now: Mono) -> u32 {
        if now.since(self.died_at) < SERIES_GAP { self.recent_deaths } else { 0 }
    }

    /// Whether all strikes were on one machine, although the task has also run on another.
    pub(super) fn dies_only_on_one_machine(&self) -> bool {
        let Some(suspicion) = &self.suspicion else { return false };
        let mut strikes = suspicion.counted_deaths().take(suspicion.extension.strikes as usize);
        let Some(last) = strikes.next() else { return false };
        strikes.all(|death| death.node == last.node) && self.failed_on.iter().any(|node| *node != last.node)
    }

    /// The suspicion, if the last death was a crash.
    pub(super) fn crashed(&self) -> Option<&Suspicion> {
        self.suspicion.as_ref().filter(|suspicion| suspicion.extension.crashes > 0)
    }

    /// Whether the task still waits for a safe place. After one death it does so only briefly, because machines do die.
    fn is_cautious(&self, deaths: u32, now: Mono) -> bool {
        let has_run = Duration::from_millis(self.suspicion.as_ref().map_or(0, |s| s.longest_ms));
        let is_recent = now.since(self.died_at).saturating_add(has_run) < REPLACEMENT_WAIT;
        deaths >= 2 || (deaths == 1 && is_recent && (!self.has_advanced || self.recent_deaths >= 2))
    }

    /// Whether the task may start only on a machine that the cluster can lose.
    pub(super) fn needs_spare(&self, now: Mono) -> bool {
        // The only spare machine may be faulty, and must not use up the attempts of a task that was merely unlucky.
        let suspicion =
            self.suspicion.as_ref().filter(|s| s.extension.survivals == 0 || s.extension.strikes >= 2);
        suspicion.is_some_and(|suspicion| self.is_cautious(suspicion.extension.losses, now))
    }

    /// Whether the task may start in a process that has this many others.
    pub(super) fn tolerates(&self, load: u32, now: Mono) -> bool {
        self.crashed()
            .is_none_or(|s| load < s.extension.max_load || !self.is_cautious(s.extension.crashes, now))
    }
}
