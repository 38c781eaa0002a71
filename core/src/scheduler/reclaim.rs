//! Gives a task back to an attempt that was presumed dead.
//!
//! A second attempt starts as soon as a process is down. If the process was only paused or cut off, the attempt that is
//! further along continues. One that has saved progress always does, because the other's progress is then outdated.

use serde::{Deserialize, Serialize};
use std::time::Duration;

use crate::canary::{Mistake, made};
use crate::id::Incarnation;
use crate::scheduler::TaskSet;
use crate::scheduler::history::TaskHistory;
use crate::scheduler::messages::SyncTasks;
use crate::scheduler::stage::Stage;

/// A running attempt is displaced only by one with this lead, because its own age is up to a report old.
const LEAST_LEAD: Duration = Duration::from_secs(1);
const INTERRUPTED_KEPT: usize = 4;

/// An attempt that has lost its task although the recorded progress is where it started, or is its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InterruptedAttempt {
    pub(super) process: Incarnation,
    pub(super) fence: u32,
    /// Its age at its last save.
    pub(super) saved_at_ms: u64,
}

impl TaskHistory {
    /// The fence that the current attempt reports.
    pub(super) fn current_fence(&self) -> u32 {
        self.extension.reclaimed_fence.unwrap_or(self.fence)
    }

    /// Remembers the last attempt before another one starts, unless it has ended.
    pub(super) fn interrupt(&mut self) {
        let (fence, saved_at_ms) = (self.current_fence(), std::mem::take(&mut self.saved_at_ms));
        let interrupted = &mut self.extension.interrupted;
        interrupted.extend(self.last.map(|process| InterruptedAttempt { process, fence, saved_at_ms }));
        interrupted.drain(..interrupted.len().saturating_sub(INTERRUPTED_KEPT));
        self.extension.reclaimed_fence = None;
    }
}

impl Stage {
    /// Reassigns those of the `lost` tasks whose attempts in the reporting process should continue.
    pub(super) fn reclaim(&mut self, sync: &SyncTasks, lost: &TaskSet) {
        let worker = &sync.spec.worker;
        let has_failed = |task: u32| sync.updates.errors.iter().any(|error| error.task == task);
        let running =
            sync.running.iter().copied().filter(|(task, _)| lost.contains(*task) && !has_failed(*task));
        for (task, age_ms) in running {
            let fence = sync.fences.iter().find(|(other, _)| *other == task).map_or(0, |(_, fence)| *fence);
            let Some(saved_at_ms) = self.take_claim(task, fence, sync) else { continue };
            let lead = Duration::from_millis(age_ms.saturating_sub(saved_at_ms));
            let is_ahead = match self.holders.values().find(|holder| holder.tasks.contains(task)) {
                Some(rival) if rival.running.contains_key(&task) => lead >= rival.age(task) + LEAST_LEAD,
                Some(_) => true,
                None => self.fresh.contains(task) || self.again.contains(task),
            };
            if !is_ahead || made(Mistake::PausedAttemptRevoked) {
                continue;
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
            history.saved_at_ms = saved_at_ms;
        }
    }

    /// Whether an attempt could continue without losing progress; if so, its age at its last save. It can ask only
    /// once, because the progress in a refused report is deleted.
    fn take_claim(&mut self, task: u32, fence: u32, sync: &SyncTasks) -> Option<u64> {
        let process = sync.spec.worker.incarnation;
        let is_unsaved = sync.updates.saves.iter().all(|(saved, _)| *saved != task);
        let Some(history) = self.history.get_mut(&task) else { return is_unsaved.then_some(0) };
        let own = history.extension.interrupted.extract_if(.., |attempt| attempt.process == process);
        let listed = Vec::from_iter(own).into_iter().find(|attempt| attempt.fence == fence);
        listed.map(|attempt| attempt.saved_at_ms).or((is_unsaved && history.progress.is_none()).then_some(0))
    }
}
