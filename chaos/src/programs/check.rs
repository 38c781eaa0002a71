//! Compares the record with a sequential evaluation. Exceptions follow from the injected faults, never from messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

use super::evaluate::{Evaluation, Place, evaluate};
use super::generate::Statement;
use super::record::{ProgramProcess, ProgramRecord, SUPERSEDED};
use crate::scenario::Checked;

/// The cluster needs up to this long to notice a fault, and to recover from one.
pub const AFTERMATH: Duration = Duration::from_secs(10);

impl ProgramRecord {
    /// A process that returns the job's result must have received exactly the failures on which that result is based.
    pub fn check_outcomes(&self) -> Checked {
        for process in &self.processes {
            let (Some(result), Some((_, own))) = (&process.result, process.stages.last()) else { continue };
            if let Some(place) = own.failed.symmetric_difference(&result.failed).next() {
                return Err(
                    format!("tasks_have_one_outcome: task 0 of {place:x} both failed and succeeded").into()
                );
            }
        }
        Ok(())
    }

    /// No episode destroys all copies of a value.
    pub fn check_stored_data(&self) -> Checked {
        if let Some(place) = self.deleted_value {
            return Err(format!("reachable_values_exist: a value of {place:x} is gone").into());
        }
        match self.wrong_progress {
            Some(place) => Err(format!("progress_is_restored_as_saved: not in {place:x}").into()),
            None => Ok(()),
        }
    }

    pub fn check_values(&self, program: &[Statement]) -> Checked {
        let mut evaluations = BTreeMap::<BTreeSet<Place>, Evaluation>::new();
        let agreed = self.processes.iter().find_map(|process| process.result.as_ref());
        for process in &self.processes {
            let node = format!("peer-{}", process.machine + 1);
            for (place, flow) in &process.stages {
                // A process that a restart has ended may have seen failures that were retried since.
                let result = process.result.as_ref().filter(|_| !self.may_be_abandoned(process, *place));
                let failed = result.map_or(&flow.failed, |result| &result.failed);
                let expected = evaluations.entry(failed.clone()).or_insert_with(|| evaluate(program, failed));
                if expected.values.get(place) != Some(&flow.value) {
                    return Err(format!("stages_have_the_right_results: {node} is wrong in {place:x}").into());
                }
            }
            let Some(result) = &process.result else { continue };
            let expected = evaluate(program, &result.failed);
            if result.value != expected.result || Some(result) != agreed {
                return Err(format!("jobs_have_the_right_result: {node} has {result:?}").into());
            }
            if process.writes.as_ref() != Some(&expected.writes) {
                return Err(format!("effects_of_tasks_are_durable: {node} misses writes to the actor").into());
            }
        }
        Ok(())
    }

    /// A task that the program does not make fail may fail only after several of its processes seemed to die.
    pub fn check_other_failure(&self, place: Place, why: &str) -> Checked {
        if why.contains(SUPERSEDED) {
            return Err(format!("superseded_attempts_are_fenced: {why}").into());
        }
        let since = self.started[&place].checked_sub(AFTERMATH).unwrap_or(self.started[&place]);
        match self.impairments_since(since).filter(|impairment| impairment.looks_dead).count() {
            losses @ 0..2 => Err(format!("task_failures_have_causes: after {losses} losses: {why}").into()),
            _ => Ok(()),
        }
    }

    /// Whether a process was unreachable after it had received a failure, while the job was started again.
    pub fn has_missed_a_restart(&self, process: &ProgramProcess) -> bool {
        process.saw_failure_at.is_some_and(|at| {
            self.last_start > Some(at)
                && self.impairments_since(at).any(|impairment| impairment.machine == process.machine)
        })
    }

    /// Whether a process may have dropped a loop's step, with a failure that the others retried in its absence. It then
    /// continues from their state. If its own state had been committed, their stages would contradict the result.
    fn may_be_abandoned(&self, process: &ProgramProcess, place: Place) -> bool {
        let is_before_restart = |at: &Instant| Some(*at) < self.last_start;
        process.ended_in_loops.get(&place).is_some_and(is_before_restart)
            && self.has_missed_a_restart(process)
    }

    /// Whether the other version of the program has proposed the job's result. The correction changes the keys of a
    /// loop's stages, and a finished job refuses the stages that it has not run.
    pub fn is_finished_by_other_version(&self, process: &ProgramProcess) -> bool {
        self.processes
            .iter()
            .any(|other| other.writes.is_some() && other.is_corrected != process.is_corrected)
    }

    /// A job ends without the machines that are unreachable at its end, which may cost the others their majority.
    pub fn has_faults_at_the_end(&self) -> bool {
        let since = self.finished_at.map(|at| at.checked_sub(AFTERMATH).unwrap_or(at));
        since.is_some_and(|since| self.impairments_since(since).next().is_some())
    }
}
