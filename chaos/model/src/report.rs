//! Explores models and says what was found.

use stateright::{Checker, Expectation, HasDiscoveries, Model};
use std::fmt::Debug;
use std::hash::Hash;
use std::process::ExitCode;
use std::time::Duration;

use standin::canary::Mistake;

use super::Cluster;
use super::bounds::{Bounds, Changes};
use super::fence::{self, Generations};
use super::scopes::{LARGE, SMALL, Scope};

const MOST_STATES: usize = 100_000_000;
/// The name of the scope that explores the fence between generations.
const FENCE: &str = "fence";

/// The options that select what the model checker explores.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Explore only the scope with this name. The results list the names.
    #[arg(long)]
    scope: Option<String>,
    /// Explore only the small scopes, which are quick enough for everyday use.
    #[arg(long)]
    small: bool,
    /// Inject this bug, explore the small scope that detects it, and print the steps that lead to the violation.
    #[arg(long)]
    mistake: Option<String>,
    /// Inject each known bug in turn, and report which ones the model detects.
    #[arg(long)]
    mistakes: bool,
    /// Stop exploring a scope after this many states, including repeated ones.
    #[arg(long, default_value_t = MOST_STATES)]
    max_states: usize,
    #[command(flatten)]
    changes: Changes,
}

/// What an exploration came to.
pub struct Outcome {
    pub states: usize,
    pub unique: usize,
    pub depth: usize,
    pub took: Duration,
    /// Whether all states were seen.
    pub is_whole: bool,
    /// The broken promises, and the steps to each.
    pub broken: Vec<(&'static str, Vec<String>)>,
    /// The names of all properties.
    pub properties: Vec<&'static str>,
    /// The states that must be reachable, and were not reached.
    pub unreached: Vec<&'static str>,
    /// What happened on the way.
    pub counts: String,
}

pub fn run(arguments: Arguments) -> ExitCode {
    if arguments.mistakes {
        return catch_all(arguments.max_states);
    }
    let mistake = match arguments.mistake.as_deref().map(|name| standin::canary::named(name).ok_or(name)) {
        None => None,
        Some(Ok(mistake)) => Some(mistake),
        Some(Err(name)) => {
            eprintln!("there is no mistake {name}; the known ones are: {:?}", Mistake::ALL);
            return ExitCode::from(2);
        }
    };
    let (all, generations) = match arguments.small || mistake.is_some() {
        true => (SMALL, Generations::SMALL),
        false => (LARGE, Generations::LARGE),
    };
    let has_fence = match &arguments.scope {
        Some(name) => name == FENCE,
        None => mistake.is_none_or(|mistake| fence::MISTAKES.contains(&mistake)),
    };
    let is_chosen = |scope: &&Scope| match &arguments.scope {
        Some(name) => scope.name == name,
        None => mistake.is_none_or(|mistake| scope.mistakes.contains(&mistake)),
    };
    let chosen: Vec<&Scope> = all.iter().filter(is_chosen).collect();
    if chosen.is_empty() && !has_fence {
        let names: Vec<&str> = all.iter().map(|scope| scope.name).chain([FENCE]).collect();
        eprintln!("no scope matches; the known ones are: {names:?}");
        return ExitCode::from(2);
    }
    let mut is_good = true;
    for scope in chosen {
        let bounds = arguments.changes.of(scope.bounds);
        println!("{}: {bounds}", scope.name);
        let Some(outcome) = explore(bounds, mistake, arguments.max_states) else { return ExitCode::from(2) };
        is_good &= print(&outcome);
    }
    for generations in generations.into_iter().filter(|_| has_fence) {
        let model = generations.with(mistake);
        println!("{FENCE}: {model:?}");
        is_good &= print(&explore_fence(model, arguments.max_states));
    }
    ExitCode::from(u8::from(!is_good))
}

/// Sees all states within the bounds, unless a promise is broken or there are too many. With a mistake, the
/// shortest way to a broken promise is looked for. `None` if the bounds name no cluster.
pub fn explore(bounds: Bounds, mistake: Option<Mistake>, max_states: usize) -> Option<Outcome> {
    let counts = |cluster: &Cluster| cluster.counts.to_string();
    Some(search(Cluster::new(bounds, mistake)?, mistake.is_some(), max_states, counts))
}

pub fn explore_fence(model: Generations, max_states: usize) -> Outcome {
    search(model, true, max_states, |_| String::new())
}

fn search<M>(model: M, wants_shortest: bool, max_states: usize, counts: fn(&M) -> String) -> Outcome
where
    M: Model<State: Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>,
    M: Send + Sync + 'static,
{
    // Tokio's clock: a wall clock may jump.
    let begun = tokio::time::Instant::now();
    let checker = model.checker().target_state_count(max_states).finish_when(HasDiscoveries::AnyFailures);
    match wants_shortest {
        true => outcome(checker.spawn_bfs().join(), begun, max_states, counts),
        // Needs far less memory.
        false => outcome(checker.spawn_dfs().join(), begun, max_states, counts),
    }
}

fn outcome<M: Model<State: Clone + PartialEq, Action: Debug + Clone + PartialEq>>(
    checker: impl Checker<M>,
    begun: tokio::time::Instant,
    max_states: usize,
    counts: fn(&M) -> String,
) -> Outcome {
    let (properties, mut found) = (checker.model().properties(), checker.discoveries());
    let goals = properties.iter().filter(|property| property.expectation == Expectation::Sometimes);
    let unreached = goals.map(|goal| goal.name).filter(|name| found.remove(name).is_none()).collect();
    let describe = |steps: Vec<M::Action>| steps.iter().map(|step| format!("{step:?}")).collect();
    Outcome {
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        took: begun.elapsed(),
        is_whole: checker.state_count() < max_states,
        broken: found.into_iter().map(|(name, path)| (name, describe(path.into_actions()))).collect(),
        properties: properties.iter().map(|property| property.name).collect(),
        unreached,
        counts: counts(checker.model()),
    }
}

/// Returns whether all states were seen, and all properties hold.
fn print(outcome: &Outcome) -> bool {
    println!(
        "  {} states, {} unique, depth {}, {:.1} s{}",
        outcome.states,
        outcome.unique,
        outcome.depth,
        outcome.took.as_secs_f64(),
        if outcome.is_whole { "" } else { ": INCOMPLETE" }
    );
    if !outcome.counts.is_empty() {
        println!("  covered: {}", outcome.counts);
    }
    for property in &outcome.properties {
        match outcome.broken.iter().find(|(name, _)| name == property) {
            None if outcome.unreached.contains(property) => println!("  UNSEEN  {property}"),
            None => println!("  holds   {property}"),
            Some((name, steps)) => {
                println!("  BROKEN  {name}");
                steps.iter().for_each(|step| println!("            {step}"));
            }
        }
    }
    outcome.is_whole && outcome.broken.is_empty() && outcome.unreached.is_empty()
}

/// How a mistake was looked for.
pub struct Hunt {
    scope: &'static str,
    /// The promise that was broken.
    pub caught_by: Option<&'static str>,
    pub states: usize,
}

/// Looks for a mistake where it should show; `None` if it is outside of what is modelled.
pub fn hunt(mistake: Mistake) -> Option<Hunt> {
    hunt_within(mistake, MOST_STATES)
}

fn hunt_within(mistake: Mistake, max_states: usize) -> Option<Hunt> {
    let (scope, outcome) = if fence::MISTAKES.contains(&mistake) {
        (FENCE, explore_fence(Generations::FAULTS.with(Some(mistake)), max_states))
    } else {
        let scope = SMALL.iter().find(|scope| scope.mistakes.contains(&mistake))?;
        (scope.name, explore(scope.bounds, Some(mistake), max_states)?)
    };
    let caught_by = outcome.broken.iter().map(|(name, _)| *name).min();
    Some(Hunt { scope, caught_by, states: outcome.unique })
}

fn catch_all(max_states: usize) -> ExitCode {
    println!("{:<30} {:<18} {:<58} {:>9}", "mistake", "scope", "caught by", "states");
    let mut missed = 0;
    for mistake in Mistake::ALL {
        let name = format!("{mistake:?}");
        let Some(Hunt { scope, caught_by, states }) = hunt_within(*mistake, max_states) else {
            println!("{name:<30} not covered by the model");
            continue;
        };
        println!("{name:<30} {scope:<18} {:<58} {states:>9}", caught_by.unwrap_or("NOT CAUGHT"));
        missed += u32::from(caught_by.is_none());
    }
    ExitCode::from(u8::from(missed > 0))
}
