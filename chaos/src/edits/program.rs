//! Random programs whose stages declare their parameters: how they are drawn and edited, and what they compute.

use serde::{Deserialize, Serialize};
use standin::testing::Prng;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Its task fails outside a loop or scope, until an edit fixes that.
pub const BAD_INPUT: u64 = 7;
const INPUTS: u64 = 30;
const PARAMETERS: u64 = 3;
/// A task of a [`StepKind::Crawl`] adds its input plus this number, up to twice.
const CRAWL_STRIDE: u64 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
pub enum StepKind {
    Stage,
    /// A stage whose inputs are the results of the previous step.
    Dependent,
    /// A stage whose tasks add tasks.
    Crawl,
    /// A plain loop of stages, each on the results of the one before.
    Rounds(u64),
    /// The same with `Job::iterate`.
    Loop(u64),
    Scope,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct ProgramStep {
    pub kind: StepKind,
    pub name: &'static str,
    pub parameter: u64,
    pub inputs: Vec<u64>,
}

#[derive(Debug, Clone, Default)]
pub struct EditedProgram {
    pub steps: Vec<ProgramStep>,
    pub is_fixed: bool,
}

/// All that a task's result depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TaskIdentity {
    /// The name of the outermost stage, loop or scope.
    pub name: String,
    /// Identifies the loop or scope and its round, or is 0.
    pub context: u64,
    pub parameter: u64,
    pub input: u64,
}

pub fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl TaskIdentity {
    /// The number of times that the task saves its progress.
    pub fn steps(&self) -> u64 {
        1 + hash_of(self) % 5
    }

    pub fn advance(&self, value: u64) -> u64 {
        hash_of((self, value)) >> 8
    }

    pub fn added_input(&self) -> Option<u64> {
        (self.name == "crawl" && self.input < 2 * CRAWL_STRIDE && hash_of(self).is_multiple_of(2))
            .then_some(self.input + CRAWL_STRIDE)
    }

    pub fn fails(&self, is_fixed: bool) -> bool {
        self.input == BAD_INPUT && self.context == 0 && !is_fixed
    }
}

impl ProgramStep {
    fn draw(random: &mut Prng) -> Self {
        let rounds = 1 + random.below(3);
        let (kind, name) = match random.below(9) {
            0..3 => (StepKind::Stage, *random.pick(&["fit", "score"])),
            3..5 => (StepKind::Dependent, "score"),
            5 => (StepKind::Crawl, "crawl"),
            6 => (StepKind::Rounds(rounds), "fit"),
            7 => (StepKind::Loop(rounds), "train"),
            _ => (StepKind::Scope, "day"),
        };
        let inputs = (0..=random.below(8)).map(|_| random.below(INPUTS)).collect();
        Self { kind, name, parameter: random.below(PARAMETERS), inputs }
    }

    pub fn task(&self, round: u64, input: u64) -> TaskIdentity {
        let is_nested = matches!(self.kind, StepKind::Loop(_) | StepKind::Scope);
        let context = if is_nested { hash_of((self, round)) } else { 0 };
        TaskIdentity { name: self.name.into(), context, parameter: self.parameter, input }
    }

    pub fn rounds(&self) -> u64 {
        if let StepKind::Rounds(rounds) | StepKind::Loop(rounds) = self.kind { rounds } else { 1 }
    }

    pub fn first_inputs(&self, previous: &[u64]) -> Vec<u64> {
        if self.kind == StepKind::Dependent { previous.to_vec() } else { self.inputs.clone() }
    }
}

/// The outcome of a sequential run.
#[derive(Default)]
pub struct Evaluation {
    pub results: Vec<Vec<u64>>,
    /// How often each task occurs.
    pub tasks: BTreeMap<TaskIdentity, usize>,
    /// The tasks that occur twice in one list, or in two equal loops. Their order decides which of them is reused.
    pub twins: BTreeSet<TaskIdentity>,
}

impl EditedProgram {
    pub fn draw(random: &mut Prng) -> Self {
        Self { steps: (0..3 + random.below(4)).map(|_| ProgramStep::draw(random)).collect(), is_fixed: false }
    }

    /// Returns the kind of the edit.
    pub fn edit(&mut self, random: &mut Prng) -> &'static str {
        let (steps, mut below) = (&mut self.steps, |limit: usize| random.below(limit as u64) as usize);
        let (at, other, kind) = (below(steps.len()), below(steps.len()), below(11));
        let (input, value) = (below(steps[at].inputs.len()), below(INPUTS as usize) as u64);
        match (kind, steps[at].kind) {
            (0, _) => steps[at].inputs.insert(input, value),
            (1, _) if steps[at].inputs.len() > 1 => _ = steps[at].inputs.remove(input),
            (2, _) => steps[at].inputs.rotate_left(input),
            (3, _) => steps.insert(at, ProgramStep::draw(random)),
            (4, _) if steps.len() > 2 => _ = steps.remove(at),
            (5, _) => steps.swap(at, other),
            (6, _) => steps[at].parameter = (steps[at].parameter + 1) % PARAMETERS,
            (7, _) => steps.insert(other, steps[at].clone()),
            (8, _) => self.is_fixed = true,
            (_, StepKind::Rounds(rounds)) => steps[at].kind = StepKind::Rounds(rounds % 4 + 1),
            (_, StepKind::Loop(rounds)) => steps[at].kind = StepKind::Loop(rounds % 4 + 1),
            _ => return "no edit",
        }
        [
            "inputs added",
            "inputs removed",
            "inputs reordered",
            "stages added",
            "stages removed",
            "stages reordered",
            "parameters changed",
            "stages copied",
            "bugs fixed",
            "rounds changed",
        ][kind.min(9)]
    }

    pub fn evaluate(&self) -> Evaluation {
        let mut all = Evaluation::default();
        for step in &self.steps {
            let mut values = step.first_inputs(all.results.last().map_or(&[], Vec::as_slice));
            for round in 0..step.rounds() {
                values = all.run_stage(step, round, values, self.is_fixed);
            }
            all.results.push(values);
        }
        all
    }
}

impl Evaluation {
    /// The results are sorted, because added tasks have no fixed order.
    fn run_stage(
        &mut self,
        step: &ProgramStep,
        round: u64,
        mut inputs: Vec<u64>,
        is_fixed: bool,
    ) -> Vec<u64> {
        let (mut results, mut at) = (vec![], 0);
        while let Some(task) = inputs.get(at).map(|input| step.task(round, *input)) {
            if inputs[..at].contains(&task.input) || (task.context != 0 && self.tasks.contains_key(&task)) {
                self.twins.insert(task.clone());
            }
            if !task.fails(is_fixed) {
                results.push((0..task.steps()).fold(0, |value, _| task.advance(value)));
                inputs.extend(task.added_input().filter(|input| !inputs.contains(input)));
            }
            *self.tasks.entry(task).or_default() += 1;
            at += 1;
        }
        results.sort_unstable();
        results
    }
}
