//! The values that a program has when it is evaluated sequentially, without the library.

use serde::{Deserialize, Serialize};
use standin::testing::Prng;
use std::collections::{BTreeMap, BTreeSet};

use super::generate::{StageShape, Statement, TaskBehavior};

/// The number of values that [`Statement::Handles`] stores.
pub const HANDLES: u64 = 3;

/// Identifies one execution of a statement: its id, mixed with the rounds of the loops around it.
pub type Place = u64;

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
}

#[derive(Default)]
pub struct Evaluation {
    /// The value after each stage.
    pub values: BTreeMap<Place, u64>,
    /// The numbers that tasks write to the actor.
    pub writes: BTreeSet<u64>,
    pub result: u64,
}

/// `failed` decides the outcomes of the tasks that may either fail or succeed.
pub fn evaluate(program: &[Statement], failed: &BTreeSet<Place>) -> Evaluation {
    let mut evaluation = Evaluation::default();
    evaluation.result = evaluation.block(program, 0, 0, failed);
    evaluation
}

impl Evaluation {
    fn block(&mut self, block: &[Statement], round: Place, mut value: u64, failed: &BTreeSet<Place>) -> u64 {
        for statement in block {
            value = match statement {
                Statement::Stage(shape) => self.stage(shape, mix(round, shape.id), value, failed),
                Statement::Once { id, .. } => self.plain_stage(mix(round, *id), value, 0..1),
                Statement::Handles { id } => self.plain_stage(mix(round, *id), value, 0..HANDLES),
                Statement::Pause { .. } => value,
                Statement::Join { branches, .. } => {
                    combine(value, branches.iter().map(|branch| self.block(branch, round, value, failed)))
                }
                Statement::Loop { id, rounds, body, .. } => (0..*rounds).fold(value, |value, number| {
                    self.block(body, mix(mix(round, *id), number), value, failed)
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
        }
        let inputs = match (fails, shape.is_streamed) {
            (false, _) => 0..shape.all_tasks(),
            (true, true) => 1..shape.all_tasks(),
            (true, false) => 0..0,
        };
        self.plain_stage(place, before, inputs)
    }

    fn plain_stage(&mut self, place: Place, before: u64, inputs: std::ops::Range<u64>) -> u64 {
        let value = combine(before, inputs.map(|input| task_result(place, before, input)));
        self.values.insert(place, value);
        value
    }
}
