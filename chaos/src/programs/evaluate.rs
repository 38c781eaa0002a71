//! The values and events that a program has when it is evaluated sequentially, without the library.

use serde::{Deserialize, Serialize};
use standin::testing::Prng;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::generate::{SpawnTime, StageShape, Statement, TaskBehavior};

/// The number of values that [`Statement::Handles`] stores.
pub const HANDLES: u64 = 3;
/// The number of values in a [`Statement::Chain`].
pub const CHAIN_LINKS: u64 = 5;
/// The number of stages of [`Statement::Searches`]. The scheduler parks some of them.
pub const SEARCHES: u64 = 16;

/// Identifies one execution of a statement: its id, mixed with the rounds of the loops around it.
pub type Place = u64;

/// A step of a protocol, at which faults can start. A task is identified by its stage and its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramEvent {
    /// The first processes create the job's actors next.
    JobBegins,
    StageStarts(Place),
    /// A long task has saved its progress.
    TaskIsHalfDone(Place, u64),
    /// Its result is stored next. A large result becomes a new actor.
    TaskEnds(Place, u64),
    ActorIsCalled(Place, u64),
    FailureArrives(Place),
    RoundEnds(Place),
    JobEnds,
}

/// What passes from one statement to the next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    pub value: u64,
    /// The stages before this point in which task 0 has failed.
    pub failed: BTreeSet<Place>,
}

pub fn mix(one: u64, other: u64) -> u64 {
    Prng::new(one.rotate_left(17) ^ Prng::new(other).any()).any()
}

/// A task's result. It depends on the value before the stage, which the task has captured.
pub fn task_result(place: Place, before: u64, input: u64) -> u64 {
    mix(mix(place, before), input)
}

/// The value after a stage, from the results of its tasks in the order of their inputs.
pub fn combine(before: u64, results: impl IntoIterator<Item = u64>) -> u64 {
    results.into_iter().fold(mix(before, 0), mix)
}

impl StageShape {
    /// The number of tasks, including the added ones.
    pub fn all_tasks(&self) -> u64 {
        if self.behavior == TaskBehavior::Spawns { 2 * self.tasks } else { self.tasks }
    }

    /// When this task adds another one, if it does.
    pub fn spawn_time(&self, input: u64) -> Option<SpawnTime> {
        let spawns = self.behavior == TaskBehavior::Spawns && input + 2 < self.all_tasks();
        spawns.then(|| match self.spawn_times[(input % 2) as usize] {
            SpawnTime::BetweenSaves if self.steps_of(input) == 0 => SpawnTime::AtTheEnd,
            time => time,
        })
    }

    pub fn steps_of(&self, input: u64) -> u64 {
        if self.name.is_some() { self.steps * (input % 4) / 3 } else { 0 }
    }

    /// Whether an episode can prolong this task. There are at most two, so that the others still find a free lane.
    pub fn is_long(&self, input: u64) -> bool {
        matches!(input, 2 | 3) && self.steps_of(input) > 0
    }

    /// The inputs whose results the program receives, depending on whether task 0 `fails`.
    fn successes(&self, fails: bool) -> Range<u64> {
        match (fails, self.is_streamed) {
            (false, _) => 0..self.all_tasks(),
            (true, true) => 1..self.all_tasks(),
            (true, false) => 0..0,
        }
    }
}

#[derive(Default)]
pub struct Evaluation {
    /// The value after each stage.
    pub values: BTreeMap<Place, u64>,
    /// The numbers that tasks write to the actor.
    pub writes: BTreeSet<u64>,
    /// The events that are certain to happen in a run without faults.
    pub events: Vec<ProgramEvent>,
    pub result: u64,
}

/// `failed` decides the outcomes of the tasks that may either fail or succeed.
pub fn evaluate(program: &[Statement], failed: &BTreeSet<Place>) -> Evaluation {
    let mut evaluation = Evaluation::default();
    evaluation.result = evaluation.block(program, 0, 0, failed);
    evaluation.events.extend([ProgramEvent::JobBegins, ProgramEvent::JobEnds]);
    evaluation
}

impl Evaluation {
    fn block(&mut self, block: &[Statement], round: Place, mut value: u64, failed: &BTreeSet<Place>) -> u64 {
        for statement in block {
            value = match statement {
                Statement::Stage(shape) | Statement::Throw(shape) => {
                    self.stage(shape, mix(round, shape.id), value, failed)
                }
                Statement::Once { id, .. } => self.plain_stage(mix(round, *id), value, 0..1),
                Statement::Handles { id } => self.plain_stage(mix(round, *id), value, 0..HANDLES),
                Statement::Chain { id, .. } => self.plain_stage(mix(round, *id), value, 0..CHAIN_LINKS),
                Statement::Searches { id } => self.plain_stage(mix(round, *id), value, 0..SEARCHES),
                Statement::Pause { .. } => value,
                Statement::Scope { id, body } => {
                    self.events.push(ProgramEvent::RoundEnds(mix(round, *id)));
                    self.block(body, mix(round, *id), value, failed)
                }
                Statement::Catch(body) => self.block(body, round, value, failed),
                Statement::Join { branches, .. } => {
                    combine(value, branches.iter().map(|branch| self.block(branch, round, value, failed)))
                }
                Statement::Loop { id, rounds, body, .. } => (0..*rounds).fold(value, |value, number| {
                    let round = mix(mix(round, *id), number);
                    self.events.push(ProgramEvent::RoundEnds(round));
                    self.block(body, round, value, failed)
                }),
            };
        }
        value
    }

    fn stage(&mut self, shape: &StageShape, place: Place, before: u64, failed: &BTreeSet<Place>) -> u64 {
        let fails = match shape.behavior {
            TaskBehavior::AlwaysFails => true,
            TaskBehavior::FailsOnce => failed.contains(&place),
            TaskBehavior::Plain | TaskBehavior::Spawns | TaskBehavior::CallsActor => false,
        };
        if shape.behavior == TaskBehavior::CallsActor {
            self.writes.extend((0..shape.tasks).map(|input| mix(place, input)));
            self.events.extend((0..shape.tasks).map(|input| ProgramEvent::ActorIsCalled(place, input)));
        }
        let may_fail = matches!(shape.behavior, TaskBehavior::AlwaysFails | TaskBehavior::FailsOnce);
        self.events.extend(may_fail.then_some(ProgramEvent::FailureArrives(place)));
        self.events.extend(shape.successes(may_fail).map(|input| ProgramEvent::TaskEnds(place, input)));
        let long_tasks = shape.successes(may_fail).filter(|input| shape.is_long(*input));
        self.events.extend(long_tasks.map(|input| ProgramEvent::TaskIsHalfDone(place, input)));
        self.plain_stage(place, before, shape.successes(fails))
    }

    fn plain_stage(&mut self, place: Place, before: u64, inputs: Range<u64>) -> u64 {
        let value = combine(before, inputs.map(|input| task_result(place, before, input)));
        self.events.push(ProgramEvent::StageStarts(place));
        self.values.insert(place, value);
        value
    }
}
