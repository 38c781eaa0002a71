//! Machines that get fewer tasks, because tasks keep failing there or their processes keep crashing.

use serde::{Deserialize, Serialize};
use std::time::Duration;

use crate::clock::{Mono, millis};
use crate::id::{Incarnation, NodeId};
use crate::scheduler::Worker;
use crate::scheduler::stage::Stage;
use crate::scheduler::{Scheduler, Step};

/// A machine is considered broken after this many different tasks in a row have failed on it.
const BROKEN_AFTER: usize = 3;
/// The first and the longest interval in which a broken machine gets no tasks.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));
/// A second crash within this time throttles a machine, and each such period without one doubles its limit again.
const THROTTLE_PERIOD_MS: u64 = 600_000;
/// A throttle ends after this many periods.
const THROTTLE_PERIODS: u64 = 6;

/// The failures on one machine since its last success.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MachineHealth {
    failed: Vec<u32>,
    pauses: u32,
    pub(super) paused_until: Mono,
}

impl MachineHealth {
    fn is_broken(&self) -> bool {
        self.failed.len() >= BROKEN_AFTER
    }

    /// Returns the length of the pause that this failure starts.
    pub(super) fn count_failure(&mut self, task: u32, now: Mono) -> Option<Duration> {
        if !self.is_broken() && !self.failed.contains(&task) {
            self.failed.push(task);
        }
        (self.is_broken() && now >= self.paused_until).then(|| {
            let pause = PAUSE.0.saturating_mul(2_u32.saturating_pow(self.pauses)).min(PAUSE.1);
            (self.pauses, self.paused_until) = (self.pauses.saturating_add(1), now + pause);
            pause
        })
    }
}

/// The last crash of a machine's process while it had several tasks of one [family](Stage::family).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MachineThrottle {
    pub(super) crashed: Worker,
    pub(super) family: String,
    pub(super) age_ms: u64,
    /// The number of such tasks that the machine may have. A single crash sets no limit.
    pub(super) limit: Option<u32>,
}

impl MachineThrottle {
    fn covers(&self, node: &NodeId, stage: &Stage) -> bool {
        self.crashed.node == *node && self.family == stage.family
    }
}

impl Scheduler {
    pub(super) fn is_broken(&self, process: Incarnation) -> bool {
        self.health.get(&process).is_some_and(MachineHealth::is_broken)
    }

    /// Whether a process gets no tasks for now. If tasks fail everywhere, the machines are not the cause.
    pub(super) fn is_paused(&self, stage: &Stage, process: Incarnation, step: &Step<'_>) -> bool {
        self.health.get(&process).is_some_and(|health| step.now < health.paused_until)
            && self.usable(stage, step).any(|(other, _)| !self.is_broken(other))
    }

    pub(super) fn throttle(&mut self, crashed: &Worker, stage: &Stage, tasks: u32) {
        let throttles = &mut self.extension.throttles;
        // Several stages of one family report the same death.
        if throttles.iter().any(|known| known.crashed == *crashed && known.family == stage.family) {
            return;
        }
        let earlier = throttles.extract_if(.., |throttle| throttle.covers(&crashed.node, stage)).next();
        let (crashed, family) = (crashed.clone(), stage.family.clone());
        throttles.push(MachineThrottle { crashed, family, age_ms: 0, limit: earlier.map(|_| tasks / 2) });
    }

    /// The number of a stage's tasks that a machine may have.
    pub(super) fn throttled_to(&self, node: &NodeId, stage: &Stage) -> Option<u32> {
        let throttle = self.extension.throttles.iter().find(|throttle| throttle.covers(node, stage))?;
        let doublings = (throttle.age_ms / THROTTLE_PERIOD_MS).min(THROTTLE_PERIODS);
        Some(throttle.limit?.saturating_mul(1 << doublings))
    }

    pub(super) fn relax_throttles(&mut self, passed: Duration, step: &Step<'_>) {
        self.extension.throttles.retain_mut(|throttle| {
            throttle.age_ms = throttle.age_ms.saturating_add(millis(passed));
            let periods = if throttle.limit.is_some() { THROTTLE_PERIODS } else { 1 };
            throttle.age_ms < periods * THROTTLE_PERIOD_MS && step.cluster.has_disk_of(&throttle.crashed)
        });
    }
}
