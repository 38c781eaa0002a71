//! Draws a program. Each statement turns the value before it into the value after it.

use standin::testing::Prng;

/// The name that any branch may use. A lock keeps its stages from overlapping.
pub const SHARED_NAME: &str = "shared";
/// The name of the stage with which every program ends.
pub const LAST_NAME: &str = "last";
/// A stage with this many short tasks and large results has several creations in flight at any time.
const WIDE_TASKS: u64 = 64;
/// The maximum nesting of loops and concurrent branches.
const MAX_DEPTH: u32 = 2;
/// The same for scopes.
const MAX_SCOPE_DEPTH: u32 = 3;
/// A replay waits longer than this for a branch that pauses.
const MAX_PAUSE_MS: u64 = 3000;

/// The features that a program may use. Tests pin seeds of the basic ones, so their draws must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grammar {
    Basic,
    /// Adds scopes around any block, pauses before shared names, and more uses of `Task::spawn` and `Job::result`.
    Extended,
}

#[derive(Debug, Clone)]
pub enum Statement {
    Stage(StageShape),
    /// `Job::once`, or `Job::share`.
    Once {
        id: u64,
        is_large: bool,
    },
    /// One stage stores values, and another one reads their handles.
    Handles {
        id: u64,
    },
    /// Each round of a loop stores a value with the handle of the previous one, and later stages follow those handles.
    Chain {
        id: u64,
        is_scoped: bool,
    },
    /// Many stages in a row, each of which the program leaves after its first result.
    Searches {
        id: u64,
    },
    Pause {
        millis: u64,
    },
    Join {
        branches: Vec<Vec<Statement>>,
        is_spawned: bool,
    },
    /// If `spawns_body` is set, the step breaks a rule: it starts its stages in another tokio task.
    Loop {
        id: u64,
        rounds: u64,
        body: Vec<Statement>,
        spawns_body: bool,
    },
    Scope {
        id: u64,
        body: Vec<Statement>,
    },
    /// A stage whose failure is returned with `?`. It is the last statement of all scopes up to the nearest `Catch`.
    Throw(StageShape),
    /// Handles the failure of a `Throw`.
    Catch(Vec<Statement>),
}

/// Stages have similar inputs and differ in what they capture, so that the library cannot tell them apart by inputs.
#[derive(Debug, Clone)]
pub struct StageShape {
    pub id: u64,
    /// A stage without a name is a `Job::map`.
    pub name: Option<String>,
    pub tasks: u64,
    /// Each task works for up to this many steps, and saves its progress after each one.
    pub steps: u64,
    pub has_large_results: bool,
    pub is_streamed: bool,
    pub behavior: TaskBehavior,
    pub spawn_times: [SpawnTime; 2],
    /// Whether a task's first attempt does not call `Task::restore`, and returns an error after half of its steps.
    pub restores_only_in_retries: bool,
    /// Task 0 runs until the stage with this id, which is outside all loops and scopes, has ended in any process.
    pub outlasts: Option<u64>,
}

/// When a task adds another one. A stage has one time for its even inputs, and one for its odd inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpawnTime {
    /// In every attempt.
    BeforeRestore,
    /// Unless the attempt resumes from saved progress.
    AfterRestore,
    /// In the middle step, which a resumed attempt may skip.
    BetweenSaves,
    AtTheEnd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskBehavior {
    Plain,
    /// Each task adds the task for its input plus 2, up to twice the number of initial tasks.
    Spawns,
    /// Each task writes to an actor.
    CallsActor,
    /// Task 0 fails, and the program handles that.
    AlwaysFails,
    /// Task 0 fails when it is first executed. A restart of the job may retry it.
    FailsOnce,
}

/// What a branch may do without making the order of its stages depend on timing.
#[derive(Clone, Copy)]
struct Branch {
    depth: u32,
    /// The number in the name that only this branch uses.
    own_name: u64,
    /// Whether it may start maps and use [`SHARED_NAME`].
    shares_names: bool,
    /// Whether it may wait for anything other than stages.
    may_pause: bool,
}

/// Each program has its own weights (swarm testing), because some bugs need much of one feature and none of another.
struct Generator<'a> {
    random: &'a mut Prng,
    grammar: Grammar,
    last_id: u64,
    compound_percent: u64,
    wide_percent: u64,
    large_percent: u64,
    behaviors: [TaskBehavior; 3],
}

pub fn generate(random: &mut Prng, grammar: Grammar) -> Vec<Statement> {
    use TaskBehavior::{AlwaysFails, CallsActor, FailsOnce, Plain, Spawns};
    let main = Branch { depth: 0, own_name: 0, shares_names: true, may_pause: true };
    let mut generator = Generator {
        grammar,
        last_id: 0,
        compound_percent: *random.pick(&[0, 40, 80]),
        wide_percent: *random.pick(&[0, 60]),
        large_percent: *random.pick(&[0, 50, 100]),
        behaviors: std::array::from_fn(|_| {
            *random.pick(&[Plain, Plain, Spawns, CallsActor, AlwaysFails, FailsOnce, FailsOnce])
        }),
        random,
    };
    let mut program = generator.block(main);
    // Faults in the last stage make new processes replay all the others.
    program.push(Statement::Stage(StageShape { steps: 12, ..generator.named_stage(LAST_NAME.into()) }));
    program
}

impl Generator<'_> {
    fn id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn block(&mut self, branch: Branch) -> Vec<Statement> {
        (0..=self.random.below(3)).map(|_| self.statement(branch)).collect()
    }

    fn statement(&mut self, branch: Branch) -> Statement {
        if self.grammar == Grammar::Extended && branch.depth < MAX_SCOPE_DEPTH {
            match self.random.below(10 << branch.depth) {
                0 => return self.scope(branch, None),
                1 | 2 => return self.failing_scope(branch, None),
                3..=5 if branch.depth == 0 => return self.pause_beside_work(branch),
                _ => {}
            }
        }
        let compound_percent =
            if branch.depth < MAX_DEPTH { self.compound_percent >> (2 * branch.depth) } else { 0 };
        if self.random.chance(compound_percent) {
            let inner = Branch { depth: branch.depth + 1, ..branch };
            return if self.random.chance(60) { self.join(inner) } else { self.repeat(inner) };
        }
        if branch.depth == 0 && self.random.chance(self.wide_percent) {
            let shape = self.named_stage(SHARED_NAME.into());
            return Statement::Stage(StageShape {
                tasks: WIDE_TASKS,
                has_large_results: true,
                steps: 0,
                behavior: TaskBehavior::Plain,
                ..shape
            });
        }
        match self.random.below(12) {
            0 if branch.depth == 0 && self.last_id % 2 == 1 => Statement::Searches { id: self.id() },
            0 => Statement::Once { id: self.id(), is_large: self.random.chance(50) },
            1 => match self.id() {
                id if id % 3 == 0 => Statement::Handles { id },
                // A scoped chain takes two of the four levels that the library allows.
                id => Statement::Chain { id, is_scoped: id % 3 == 1 && branch.depth < MAX_SCOPE_DEPTH },
            },
            2 | 3 if branch.may_pause => Statement::Pause { millis: self.random.below(MAX_PAUSE_MS) },
            4 | 5 if branch.shares_names => {
                let shape = self.named_stage(String::new());
                Statement::Stage(StageShape { name: None, behavior: TaskBehavior::Plain, ..shape })
            }
            6..=8 if branch.shares_names => Statement::Stage(self.named_stage(SHARED_NAME.into())),
            _ => Statement::Stage(self.named_stage(format!("own {}", branch.own_name))),
        }
    }

    fn named_stage(&mut self, name: String) -> StageShape {
        use SpawnTime::{AfterRestore, AtTheEnd, BeforeRestore, BetweenSaves};
        let mut shape = StageShape {
            id: self.id(),
            name: Some(name),
            tasks: *self.random.pick(&[4, 4, 4, 12]),
            steps: *self.random.pick(&[0, 0, 1, 4, 12]),
            has_large_results: self.random.chance(self.large_percent),
            is_streamed: self.random.chance(50),
            behavior: *self.random.pick(&self.behaviors),
            spawn_times: [AfterRestore, AtTheEnd],
            restores_only_in_retries: false,
            outlasts: None,
        };
        if self.grammar == Grammar::Extended && self.random.chance(30) {
            shape.behavior = TaskBehavior::Spawns;
            shape.steps = *self.random.pick(&[4, 12]);
            shape.spawn_times = [*self.random.pick(&[BeforeRestore, AfterRestore]), BetweenSaves];
            shape.restores_only_in_retries = self.random.chance(50);
        }
        shape
    }

    /// If there is a `last` statement, it ends this scope and possibly nested ones.
    fn scope(&mut self, outer: Branch, last: Option<Statement>) -> Statement {
        let inner = Branch { depth: outer.depth + 1, shares_names: true, ..outer };
        let mut body = if last.is_none() || self.random.chance(50) { self.block(inner) } else { vec![] };
        let is_nested = inner.depth < MAX_SCOPE_DEPTH && self.random.chance(30);
        body.extend(if is_nested { Some(self.scope(inner, last)) } else { last });
        Statement::Scope { id: self.id(), body }
    }

    fn failing_scope(&mut self, outer: Branch, outlasts: Option<u64>) -> Statement {
        let behavior = *self.random.pick(&[TaskBehavior::AlwaysFails, TaskBehavior::FailsOnce]);
        let shape = StageShape { behavior, outlasts, ..self.named_stage("failing".into()) };
        Statement::Catch(vec![self.scope(outer, Some(Statement::Throw(shape)))])
    }

    /// One branch pauses while another one works, and then both use the same name. The work outlasts the first of
    /// those stages under any faults, because the program would otherwise have a race.
    fn pause_beside_work(&mut self, outer: Branch) -> Statement {
        let name = self.random.chance(50).then(|| SHARED_NAME.to_owned());
        let early =
            StageShape { name, steps: 0, behavior: TaskBehavior::Plain, ..self.named_stage(String::new()) };
        let late = StageShape { id: self.id(), ..early.clone() };
        let branch = Branch { depth: outer.depth + 1, own_name: self.id(), may_pause: false, ..outer };
        let outlasts = Some(early.id);
        let long =
            Statement::Stage(StageShape { outlasts, ..self.named_stage(format!("own {}", branch.own_name)) });
        let work = match self.random.below(4) {
            0 => long,
            1 => self.scope(branch, Some(long)),
            _ => self.failing_scope(branch, outlasts),
        };
        let pause = Statement::Pause { millis: self.random.below(MAX_PAUSE_MS) };
        let branches = vec![vec![pause, Statement::Stage(early)], vec![work, Statement::Stage(late)]];
        Statement::Join { branches, is_spawned: false }
    }

    /// Concurrent branches either share names and await only stages, or have their own names and do anything.
    fn join(&mut self, outer: Branch) -> Statement {
        let may_pause = outer.may_pause && (!outer.shares_names || self.random.chance(35));
        let shares_names = outer.shares_names && !may_pause;
        let branches = (0..2 + self.random.below(2)).map(|_| {
            let own_name = self.id();
            self.block(Branch { own_name, shares_names, may_pause, ..outer })
        });
        let branches = branches.collect();
        // A spawned task is not part of a loop's round.
        Statement::Join { branches, is_spawned: may_pause && outer.depth == 1 && self.random.chance(50) }
    }

    fn repeat(&mut self, outer: Branch) -> Statement {
        let (id, rounds) = (self.id(), 2 + self.random.below(3));
        let spawns_body = outer.depth == 1 && self.random.chance(15);
        let body = match spawns_body {
            true => vec![Statement::Stage(StageShape {
                behavior: TaskBehavior::Plain,
                ..self.named_stage(format!("spawned {id}"))
            })],
            false => self.block(Branch { shares_names: true, ..outer }),
        };
        Statement::Loop { id, rounds, body, spawns_body }
    }
}
