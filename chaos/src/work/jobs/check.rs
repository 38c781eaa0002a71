//! Compares the record of a job with the guarantees for tasks.

use standin::report::AttemptOutcome;
use std::collections::{BTreeMap, BTreeSet};

use super::record::{AttemptRecord, Conduct, JobRecord, OPERATOR, ProcessRecord, StageId};

type JobChecker = fn(&JobRecord) -> Result<(), String>;

/// The name of each guarantee, what it says, and its checker.
pub const JOB_CHECKS: [(&str, &str, JobChecker); 5] = [
    ("tasks_have_one_result", "Every process receives the same outcome of a task, once.", results),
    ("loops_have_one_state", "Every process begins a round with the same state.", states),
    ("progress_never_goes_back", "A task never restores less progress than it did before.", progress),
    ("task_failures_have_causes", "A task fails only for its errors, or for repeated deaths.", failures),
    ("a_job_ends_everywhere", "Every process that runs at the end receives the same result.", ending),
];

pub const CANCELLING: &str = "cancelling_keeps_finished_tasks";

/// The additional guarantees of a run in which the job is cancelled.
pub const CANCELLATION_CHECKS: [(&str, &str, JobChecker); 2] = [
    (
        CANCELLING,
        "A cancelled job stops everywhere, and resumes without repeating a finished task.",
        resumption,
    ),
    ("task_records_are_true", "Task records invent no attempt, and omit no failure silently.", task_records),
];

/// A task that kills its process must fail after at most this many deaths.
const MAX_DEATHS: usize = 10;
/// No task may fail for fewer deaths than this.
const MIN_DEATHS: usize = 2;

/// Returns the first broken guarantee, and how it was broken.
pub fn judge(record: &JobRecord) -> Result<(), (&'static str, String)> {
    let mut checks = JOB_CHECKS.into_iter().chain(CANCELLATION_CHECKS);
    checks.try_for_each(|(name, _, check)| check(record).map_err(|what| (name, what)))
}

fn results(record: &JobRecord) -> Result<(), String> {
    let agreed = record.outcomes();
    for (task, outcome) in &agreed {
        let is_source = |a: &AttemptRecord| a.task == *task && a.conduct == Some(Conduct::Succeeded);
        if let Ok(attempt) = outcome
            && !record.attempts.get(*attempt).is_some_and(is_source)
        {
            return Err(format!("{task:?} has the result of attempt {attempt}, which did not complete it"));
        }
    }
    let mut in_run = BTreeMap::new();
    for process in &record.processes {
        let (node, mut received) = (&process.node, BTreeSet::new());
        for (task, outcome) in &process.outcomes {
            let first = *in_run.entry((process.run, task)).or_insert(outcome);
            let lasting = record.is_final(process, *task, outcome).then(|| agreed[task]);
            if let Some(other) = lasting.into_iter().chain([first]).find(|other| *other != outcome) {
                return Err(format!("{task:?} has {outcome:?} on {node}, and {other:?} elsewhere"));
            }
            let is_repeated = matches!(task.0, StageId::Round(round) if process.repeated.contains(&round));
            if !received.insert(*task) && !is_repeated {
                return Err(format!("{node} received the outcome of {task:?} twice"));
            }
        }
        let mut due = process.completed.iter().flat_map(|(stage, tasks)| (0..*tasks).map(|n| (*stage, n)));
        if let Some(task) = due.find(|task| !received.contains(task)) {
            return Err(format!("{node} completed a stage without the outcome of {task:?}"));
        }
    }
    Ok(())
}

fn states(record: &JobRecord) -> Result<(), String> {
    let mut agreed = BTreeMap::new();
    for process in &record.processes {
        if !process.states.is_sorted_by(|a, b| a.0 < b.0 || (a.0 == b.0 && process.repeated.contains(&a.0))) {
            return Err(format!("{} went back to a round: {:?}", process.node, process.states));
        }
        for (round, state) in &process.states {
            let first = *agreed.entry(round).or_insert(state);
            if first != state {
                return Err(format!("round {round} has {state} on {}, and {first} elsewhere", process.node));
            }
        }
    }
    Ok(())
}

fn progress(record: &JobRecord) -> Result<(), String> {
    // A paused or partitioned process can start an attempt after losing its assignment, with outdated progress. So only
    // attempts whose own progress or result was accepted are compared with earlier ones.
    let sources = record.attempts.iter().filter_map(|attempt| attempt.restored.map(|(source, _)| source));
    let winners = record.outcomes().into_values().filter_map(|outcome| outcome.clone().ok());
    let accepted: BTreeSet<usize> = sources.chain(winners).collect();
    let mut furthest = BTreeMap::new();
    for (number, AttemptRecord { task, restored, .. }) in record.attempts.iter().enumerate() {
        if let Some((source, steps)) = *restored {
            let has_saved = |source: &AttemptRecord| source.task == *task && source.saved >= Some(steps);
            if !record.attempts.get(source).is_some_and(has_saved) {
                return Err(format!(
                    "attempt {number} of {task:?} restored {steps} steps that it never saved"
                ));
            }
        }
        let (steps, before) = (restored.map_or(0, |(_, steps)| steps), furthest.entry(task).or_insert(0));
        if steps < *before && accepted.contains(&number) {
            return Err(format!(
                "attempt {number} of {task:?} restored {steps} steps, an earlier one {before}"
            ));
        }
        *before = steps.max(*before);
    }
    Ok(())
}

fn failures(record: &JobRecord) -> Result<(), String> {
    let calm_deaths = record.attempts.iter().filter(|a| a.conduct == Some(Conduct::AbortedInCalm)).count();
    if calm_deaths > MAX_DEATHS {
        return Err(format!("a task killed {calm_deaths} processes of a healthy cluster"));
    }
    for ((task, why), failed_ms) in &record.failed_ms {
        // Deaths also count against tasks that were assigned and had not started, so any lost process may be a cause.
        let started_ms = record.started_ms.get(&task.0).unwrap_or(failed_ms);
        let losses =
            record.losses.iter().filter(|loss| loss.start() <= failed_ms && loss.end() >= started_ms).count();
        if losses < MIN_DEATHS && !record.has_exhausted_attempts(*task) {
            let attempts = Vec::from_iter(record.attempts.iter().filter(|attempt| attempt.task == *task));
            return Err(format!("{task:?} failed after {losses} lost processes and {attempts:?}: {why}"));
        }
    }
    Ok(())
}

fn ending(record: &JobRecord) -> Result<(), String> {
    let first = record.processes.iter().find_map(|process| process.result);
    for (number, process) in record.processes.iter().enumerate() {
        let node = &process.node;
        let was_cancelled = record.cancellation.as_ref().is_some_and(|it| number < it.processes);
        match (&process.error, process.result) {
            (Some(error), _) if was_cancelled && error.ends_with(&format!("cancelled by {OPERATOR}")) => {}
            (Some(error), _) => return Err(format!("the program failed on {node}: {error}")),
            (None, None) if record.survivors.contains(&number) => {
                let (rounds, stages) = (process.states.last(), process.completed.last());
                return Err(format!("{node} has no result; last round {rounds:?}, last stage {stages:?}"));
            }
            (None, result @ Some(_)) if result != first => {
                return Err(format!("{node} has the result {result:?}, and another process {first:?}"));
            }
            _ => {}
        }
    }
    Ok(())
}

fn resumption(record: &JobRecord) -> Result<(), String> {
    let Some(cancellation) = &record.cancellation else { return Ok(()) };
    let outcomes = record.processes[..cancellation.processes].iter().flat_map(|process| &process.outcomes);
    let done = BTreeSet::from_iter(outcomes.filter(|(_, outcome)| outcome.is_ok()).map(|(task, _)| *task));
    match record.attempts[cancellation.attempts..].iter().find(|attempt| done.contains(&attempt.task)) {
        Some(attempt) => Err(format!("{:?} was done, and ran again after the job was resumed", attempt.task)),
        None => Ok(()),
    }
}

/// The loop stores each state with a stage of one task, which runs no function of the workload. Returns the titles of
/// those stages for which one of these processes has produced a state.
fn proposed_states(processes: &[ProcessRecord]) -> BTreeSet<String> {
    let completed = processes.iter().flat_map(|process| &process.completed);
    let rounds = completed.filter_map(|(stage, _)| match stage {
        StageId::Round(round) => Some(format!("rounds[{round}] state")),
        StageId::Long => None,
    });
    rounds.chain(["rounds initial state".to_owned()]).collect()
}

fn task_records(record: &JobRecord) -> Result<(), String> {
    use Conduct::{Erred, FailedPermanently, MetBrokenMachine, Panicked, Succeeded};
    let Some(cancellation) = &record.cancellation else { return Ok(()) };
    let report = &cancellation.report;
    let states = proposed_states(&record.processes[..cancellation.processes]);
    for shown in &report.tasks {
        let is_shown =
            |it: &&AttemptRecord| it.task.1 as u64 == shown.index && it.task.0.title() == shown.stage;
        let attempts = record.attempts[..cancellation.attempts].iter().filter(is_shown);
        let conducts = Vec::from_iter(attempts.filter_map(|attempt| attempt.conduct));
        let injected = conducts
            .iter()
            .filter(|it| matches!(it, Erred | FailedPermanently | MetBrokenMachine | Panicked));
        let ended = |outcome: AttemptOutcome| shown.attempts.iter().filter(move |it| it.outcome == outcome);
        let errors = ended(AttemptOutcome::Failed).filter_map(|attempt| attempt.error.as_ref());
        let may_be_done =
            conducts.contains(&Succeeded) || (shown.index == 0 && states.contains(&shown.stage));
        if errors.filter(|error| error.contains("deliberate")).count() > injected.count()
            || ended(AttemptOutcome::Done).count() > usize::from(may_be_done)
        {
            return Err(format!("attempts that ended with {conducts:?} have this record: {shown}"));
        }
    }
    let failed = record.failed_ms.iter().filter(|(_, at_ms)| **at_ms < cancellation.inspected_ms);
    let mut missing = BTreeSet::from_iter(failed.map(|((task, _), _)| (task.0.title(), task.1 as u64)));
    for shown in &report.tasks {
        missing.remove(&(shown.stage.clone(), shown.index));
    }
    if missing.len() as u64 > report.omitted_tasks {
        return Err(format!(
            "{missing:?} have failed, and only {} records were dropped",
            report.omitted_tasks
        ));
    }
    Ok(())
}
