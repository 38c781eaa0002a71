//! Which tasks the injected faults have interrupted. Only these may fail.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::work::lock;

/// A task may fail after this many interruptions, because they look like a task that kills its process.
const FATAL_INTERRUPTIONS: usize = 3;

/// What a process is doing in a stage.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Activity {
    revision: u64,
    /// The task that it has started last. Before its first one, any task may be on its way to the process.
    task: Option<u32>,
}

#[derive(Default)]
struct InterruptionLog {
    by_machine: BTreeMap<usize, Activity>,
    interrupted: Vec<Activity>,
}

#[derive(Clone, Default)]
pub struct Interruptions(Arc<Mutex<InterruptionLog>>);

impl Interruptions {
    pub fn new_process(&self, machine: usize) -> ProcessActivity {
        lock(&self.0).by_machine.remove(&machine);
        ProcessActivity { all: self.clone(), machine }
    }

    /// Records that a fault has killed, frozen or cut off a machine.
    pub fn strike(&self, machine: usize) {
        let mut log = lock(&self.0);
        let activity = log.by_machine.get(&machine).copied();
        log.interrupted.extend(activity);
    }
}

/// One process's access to the record.
#[derive(Clone)]
pub struct ProcessActivity {
    all: Interruptions,
    machine: usize,
}

impl ProcessActivity {
    /// Records that the process has started a stage, or a task of it.
    pub fn starts(&self, revision: u64, task: Option<u32>) {
        lock(&self.all.0).by_machine.insert(self.machine, Activity { revision, task });
    }

    /// Whether the faults so far explain the failure of a task.
    pub fn may_fail(&self, revision: u64, task: u32) -> bool {
        let concerns = |it: &&Activity| it.revision == revision && it.task.is_none_or(|own| own == task);
        lock(&self.all.0).interrupted.iter().filter(concerns).count() >= FATAL_INTERRUPTIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_task_that_was_interrupted_three_times_may_fail() {
        let all = Interruptions::default();
        for machine in 0..FATAL_INTERRUPTIONS {
            let process = all.new_process(machine);
            all.strike(machine);
            process.starts(1, Some(4));
            assert!(!process.may_fail(1, 4));
            all.strike(machine);
        }
        let process = all.new_process(0);
        assert!(process.may_fail(1, 4) && !process.may_fail(1, 5) && !process.may_fail(0, 4));
    }
}
