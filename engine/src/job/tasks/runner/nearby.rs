//! Finds the next tasks whose input values are mostly on this machine's disk, so that the scheduler can prefer them.

use std::collections::BTreeMap;

use crate::job::scheduler::{NEARBY_WINDOW, TaskSet};
use crate::job::tasks::plan::ActiveStage;
use crate::job::values;

/// Fewer bytes are fetched too quickly to justify another order of tasks.
const MIN_BYTES: u64 = 256 << 10;
/// A task with more parts reads from all machines, wherever it runs.
const MAX_PARTS: usize = 64;

#[derive(Default)]
pub(super) struct NearbyTasks {
    /// The highest task that this process has been assigned. The waiting tasks begin near it.
    position: u32,
    is_nearby: BTreeMap<u32, bool>,
    /// Set once an input has had too many parts. The others of its stage are not encoded then.
    is_scattered: bool,
}

impl NearbyTasks {
    pub(super) fn note_assigned(&mut self, task: u32) {
        self.position = self.position.max(task);
    }

    pub(super) fn next_tasks(&mut self, stage: &ActiveStage) -> TaskSet {
        let inputs = &stage.plan.inputs;
        if self.is_scattered || !inputs.has_handles() || stage.peer.job_host().member_count() < 2 {
            return TaskSet::default();
        }
        let start = self.position.saturating_sub(NEARBY_WINDOW);
        self.is_nearby = self.is_nearby.split_off(&start);
        for task in start..inputs.count().min(self.position.saturating_add(NEARBY_WINDOW)) {
            if !self.is_scattered && !self.is_nearby.contains_key(&task) {
                let is_nearby = is_nearby(stage, task);
                self.is_scattered = is_nearby.is_none();
                self.is_nearby.insert(task, is_nearby == Some(true));
            }
        }
        self.is_nearby.iter().filter(|(_, is_nearby)| **is_nearby).map(|(task, _)| *task).collect()
    }
}

/// Returns `None` if the task has too many handles. A long value is judged by its first parts.
fn is_nearby(stage: &ActiveStage, task: u32) -> Option<bool> {
    let handles = Some(stage.plan.inputs.handles(task)).filter(|handles| handles.len() <= MAX_PARTS)?;
    let (mut total, mut local) = (0_u64, 0_u64);
    for handle in handles {
        let parts = Vec::from_iter(values::parts(&handle).take(MAX_PARTS));
        let is_local = |number: &&u64| {
            values::part_id(&handle.key, **number).is_ok_and(|part| stage.peer.job_host().holds_value(&part))
        };
        let share = handle.len / parts.len().max(1) as u64;
        total = total.saturating_add(handle.len);
        local = local.saturating_add(share * parts.iter().filter(is_local).count() as u64);
    }
    Some(local >= MIN_BYTES && local > total / 2)
}
