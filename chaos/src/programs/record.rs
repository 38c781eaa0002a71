//! What the processes did and saw, and what was done to them. The record is outside the cluster, so it survives them.

use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::episodes::{FaultMix, ProlongedStages};
use super::evaluate::{Flow, Place, ProgramEvent};
use super::task_losses::TaskLosses;

/// The error that an attempt returns once a later one has taken over its progress.
pub const SUPERSEDED: &str = "the failure of a superseded attempt";

/// A period in which a fault was injected into a machine.
pub struct Impairment {
    pub machine: usize,
    pub until: Instant,
    /// Whether the other machines may have taken its process for dead. A graceful shutdown does not count.
    pub looks_dead: bool,
}

#[derive(Default)]
pub struct ProgramProcess {
    pub machine: usize,
    /// Whether its program has been corrected, so that loops start no stages in spawned tasks.
    pub is_corrected: bool,
    /// What it had after each stage.
    pub stages: Vec<(Place, Flow)>,
    /// When each of those that belong to a loop first ended.
    pub ended_in_loops: BTreeMap<Place, Instant>,
    /// When it first received a task's failure.
    pub saw_failure_at: Option<Instant>,
    /// Whether it has skipped a round of a loop whose step starts stages in a spawned task.
    pub skipped_spawned_stages: bool,
    /// What the actor held after the last stage.
    pub writes: Option<BTreeSet<u64>>,
    pub result: Option<Flow>,
}

/// The fault that waits for an event in the program.
pub struct Trigger {
    pub event: ProgramEvent,
    /// Receives the machine on which the event happens.
    pub fire: oneshot::Sender<usize>,
}

#[derive(Default)]
pub struct ProgramRecord {
    pub mix: FaultMix,
    /// Whether the tasks that can hang have a timeout.
    pub has_timeouts: bool,
    /// If set, it decides how each process waits for the result before it calls `Job::finish`.
    pub ending_seed: Option<u64>,
    /// The machines on which tasks hang.
    pub hanging: BTreeSet<usize>,
    pub stages_with_hangs: BTreeSet<Place>,
    pub stages_with_results: BTreeSet<Place>,
    /// The stages that have ended within statements that run many, each with its statement and its number there.
    pub inner_stages: BTreeSet<(Place, u64)>,
    /// How many episodes have started.
    pub episodes: usize,
    /// Whether the program delays its end, which would hide a blocker that outlasts its cause.
    pub awaits_clearance: bool,
    /// In the order in which they started.
    pub processes: Vec<ProgramProcess>,
    /// Whether new processes run the corrected program.
    pub is_corrected: bool,
    pub last_start: Option<Instant>,
    pub impairments: Vec<Impairment>,
    pub task_losses: TaskLosses,
    /// The number of attempts of all tasks so far.
    pub attempts: u64,
    /// The attempts whose saved progress a later attempt has restored.
    pub superseded: BTreeSet<u64>,
    /// When any process first started each stage.
    pub started: BTreeMap<Place, Instant>,
    /// The stages in which task 0 has deliberately failed.
    pub deliberate_failures: BTreeSet<Place>,
    /// The first failure that a process has received although the program did not cause it.
    pub other_failure: Option<(Place, String)>,
    /// A stage that could not read a value whose handle the program had.
    pub deleted_value: Option<Place>,
    /// A stage in which a task has restored bytes that no attempt has saved.
    pub wrong_progress: Option<Place>,
    /// When any process first proposed the job's result.
    pub finished_at: Option<Instant>,
    /// The events that have not happened in any process yet.
    pub pending: Vec<ProgramEvent>,
    /// The stages whose long tasks keep running, and until when.
    pub prolonged: Option<(ProlongedStages, Instant)>,
    pub trigger: Option<Trigger>,
    pub covered: BTreeSet<&'static str>,
}

impl ProgramRecord {
    /// Records a new process, and returns its number.
    pub fn note_start(&mut self, machine: usize) -> usize {
        self.last_start = Some(Instant::now());
        self.processes.push(ProgramProcess { machine, is_corrected: self.is_corrected, ..<_>::default() });
        self.processes.len() - 1
    }

    pub fn note_event(&mut self, event: ProgramEvent, machine: usize) {
        self.pending.retain(|other| *other != event);
        if let Some(trigger) = self.trigger.take_if(|trigger| trigger.event == event) {
            trigger.fire.send(machine).unwrap_or(());
        }
    }

    pub fn note_impairment(&mut self, impairment: Impairment) {
        if impairment.looks_dead {
            self.task_losses.note_loss(impairment.machine, Instant::now());
        }
        self.impairments.push(impairment);
    }

    /// Whether a task has lost two processes, in a stage that has not ended anywhere.
    pub fn has_suspect_task(&self) -> bool {
        !self.task_losses.suspect_stages().all(|place| self.has_ended(place))
    }

    /// Whether a stage has ended in any process.
    pub fn has_ended(&self, place: Place) -> bool {
        self.processes.iter().flat_map(|it| &it.stages).any(|(other, _)| *other == place)
    }

    /// A number that changes whenever the job advances. Repeating a task does not change it.
    pub fn progress(&self) -> usize {
        let steps = |process: &ProgramProcess| process.stages.len() + usize::from(process.result.is_some());
        (self.processes.iter().map(steps).sum::<usize>() + self.inner_stages.len())
            .wrapping_sub(self.pending.len())
    }

    /// The machines that have had several processes, if a task has deliberately failed.
    pub fn restarted_with_failures(&self, machines: usize) -> BTreeSet<usize> {
        let later = self.processes.iter().skip(machines).map(|process| process.machine);
        later.filter(|_| !self.deliberate_failures.is_empty()).collect()
    }

    /// Whether a task hangs in a stage whose other tasks were quick. An earlier episode may have delayed those.
    pub fn has_evident_hang(&self) -> bool {
        self.episodes == 1 && !self.stages_with_hangs.is_disjoint(&self.stages_with_results)
    }

    pub fn is_prolonged(&self, is_last_stage: bool) -> bool {
        self.prolonged.is_some_and(|(stages, until)| {
            let applies =
                stages == ProlongedStages::All || (stages == ProlongedStages::Last && is_last_stage);
            applies && Instant::now() < until
        })
    }

    pub fn impairments_since(&self, since: Instant) -> impl Iterator<Item = &Impairment> {
        self.impairments.iter().filter(move |impairment| impairment.until >= since)
    }
}
