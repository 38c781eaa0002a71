//! Gives a task back to an attempt that was presumed dead.
//!
//! A second attempt starts as soon as a process is down. If the process was only paused or cut off, the attempt that is
//! further along continues. One that has saved progress always does, because the other's progress is then outdated.
//!
//! An attempt that keeps pausing may never finish, so the work of the rivals that it has displaced counts against it.

use serde::{Deserialize, Serialize};
use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::clock::millis;
use crate::id::Incarnation;
use crate::report::AttemptOutcome;
use crate::scheduler::TaskSet;
use crate::scheduler::history::TaskHistory;
use crate::scheduler::journal::TaskJournal;
use crate::scheduler::messages::{AttemptNote, SyncTasks};
use crate::scheduler::stage::Stage;

/// A running attempt is displaced only by one with this lead, because its own age is up to a report old.
const LEAST_LEAD: Duration = Duration::from_secs(1);
const INTERRUPTED_KEPT: usize = 4;

/// An attempt that has lost its task although the recorded progress is where it started, or is its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InterruptedAttempt {
    pub(super) process: Incarnation,
    pub(super) fence: u32,
}

impl TaskHistory {
    /// The fence that the current attempt reports.
    pub(super) fn current_fence(&self) -> u32 {
        self.extension.reclaimed_fence.unwrap_or(self.fence)
    }

    /// Remembers the last attempt before another one starts, unless it has ended.
    pub(super) fn interrupt(&mut self) {
        let fence = self.current_fence();
        let interrupted = &mut self.extension.interrupted;
        interrupted.extend(self.last.map(|process| InterruptedAttempt { process, fence }));
        interrupted.drain(..interrupted.len().saturating_sub(INTERRUPTED_KEPT));
        self.extension.reclaimed_fence = None;
    }
}

impl Stage {
    /// Reassigns those of the `lost` tasks whose attempts in the reporting process should continue.
    pub(super) fn reclaim(&mut self, sync: &SyncTasks, lost: &TaskSet, journal: &mut TaskJournal) {
        let worker = &sync.spec.worker;
        let has_failed = |task: u32| sync.updates.errors.iter().any(|error| error.task == task);
        let running =
            sync.running.iter().copied().filter(|(task, _)| lost.contains(*task) && !has_failed(*task));
        for (task, age_ms) in running {
            let fence = sync.fences.iter().find(|(other, _)| *other == task).map_or(0, |(_, fence)| *fence);
            if !self.take_claim(task, fence, sync) {
                continue;
            }
            let saved_at_ms = sync.saved_at.iter().find(|(other, _)| *other == task).map_or(0, |(_, ms)| *ms);
            let displaced = self.history.get(&task).and_then(|history| history.extension.displaced_ms);
            let displaced_ms = displaced.filter(|(by, _)| *by == worker.incarnation).map_or(0, |(_, ms)| ms);
            let lead = Duration::from_millis(age_ms.saturating_sub(saved_at_ms).saturating_sub(displaced_ms));
            let holder = self.holders.values().find(|holder| holder.tasks.contains(task));
            let rival =
                holder.filter(|it| it.running.contains_key(&task)).map(|it| (it.node.clone(), it.age(task)));
            let is_ahead = match &rival {
                Some((_, age)) => lead >= *age + LEAST_LEAD,
                None => holder.is_some() || self.fresh.contains(task) || self.again.contains(task),
            };
            if !is_ahead || made(Mistake::PausedAttemptRevoked) {
                continue;
            }
            journal.retract_loss(&sync.spec.key, task, &worker.node);
            let mut took_ms = 0;
            if let Some((node, age)) = rival {
                took_ms = millis(age);
                let note = AttemptNote { task, took_ms, ..AttemptNote::default() };
                journal.record(&sync.spec.key, self, &node, AttemptOutcome::Stopped, &note);
            }
            let tasks = TaskSet::from_iter([task]);
            self.withdraw(&tasks);
            self.grant(worker, &tasks);
            let history = self.history.entry(task).or_default();
            history.interrupt();
            // The counter stays ahead, so that no later assignment gets the fence of the displaced one.
            history.fence = history.fence.max(fence);
            history.extension.reclaimed_fence = Some(fence).filter(|fence| *fence != history.fence);
            history.last = Some(worker.incarnation);
            history.extension.displaced_ms = Some((worker.incarnation, displaced_ms.saturating_add(took_ms)));
        }
    }

    /// Whether an attempt could continue without losing progress. It can ask only once, because the progress in a
    /// refused report is deleted.
    fn take_claim(&mut self, task: u32, fence: u32, sync: &SyncTasks) -> bool {
        let process = sync.spec.worker.incarnation;
        let is_unsaved = sync.updates.saves.iter().all(|(saved, _)| *saved != task);
        let Some(history) = self.history.get_mut(&task) else { return is_unsaved };
        let is_listed = history.extension.interrupted.contains(&InterruptedAttempt { process, fence });
        history.extension.interrupted.retain(|attempt| attempt.process != process);
        is_listed || (is_unsaved && history.progress.is_none())
    }
}
