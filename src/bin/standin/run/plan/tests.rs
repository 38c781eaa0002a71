//! The decision tables: what is held against what the user types.
//!
//! A cell is `N` (new job), `A` (attach), `R` (resume), `S` (stop and resume), `C` (collect a result), `F` (report a
//! failure), `O` (roll), `K` (keep it under another name, and start a new job) or `-` (refuse).

use std::collections::BTreeMap;

use super::RunIntent::{Resume, Roll, Run};
use super::*;
use crate::run::manifest::ProgramIdentity;
use crate::run::supervisor::RunEnd;
use crate::run::survey::HostSurvey;

/// How a command differs from the one that has started the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommandChange {
    Nothing,
    Secret,
    Setting,
    Program,
    SentFiles,
    Arguments,
    IgnoredArguments,
}

use CommandChange::{Arguments, IgnoredArguments, Nothing, Program, Secret, SentFiles, Setting};

/// The order of the letters within each group of a row.
const CHANGES: [CommandChange; 7] =
    [Nothing, Secret, Setting, Program, SentFiles, Arguments, IgnoredArguments];

fn wanted(intent: RunIntent, change: CommandChange) -> WantedJob {
    let origin = JobOrigin::parse(match change {
        Arguments | IgnoredArguments => "arguments=other files=f",
        SentFiles => "arguments=i files=other",
        _ => "arguments=i files=f",
    });
    WantedJob {
        intent,
        origin,
        ignores_arguments: change == IgnoredArguments,
        omits_savepoints: true,
        redoes: false,
    }
}

/// The replies of a host in each state, or `None` if it is unreachable.
fn survey(state: &str) -> Option<HostSurvey> {
    // The host's mark, the run and the program that it has installed, and its other replies.
    let (mark, job, replies) = match state {
        "down" => return None,
        "empty" => return Some(HostSurvey::default()),
        "running" => ("1.1", "1 old", "running"),
        "resumed" => ("2.1", "2 old", "running"),
        "fixed" => ("2.1", "2 new", "running"),
        "announced" => ("2.0", "1 old", "status 0 true finished"),
        "refinished" => ("2.1", "2 old", "status 0 true finished"),
        "rolled" => ("1.1.1", "1 new", "running"),
        "bad-trial" => ("1.1.1", "1 new", "trial;status 70 true failed"),
        "other-job" => ("0.0", "1 old", "job 2 old.marks 0 run=1 settings=x arguments=i"),
        "closed" => return Some(HostSurvey::parse(&["marks 1=1.5".into()])),
        "rebooted" => ("1.1", "1 old", ""),
        "crashed" => ("1.1", "1 old", "status 137 true running"),
        "exit-0" => ("1.1", "1 old", "status 0 true running"),
        "no-peer" => ("1.1", "1 old", "status 0 false"),
        "stopped" => ("1.2", "1 old", "stopped;status 143 true running"),
        "gave-up" => ("1.1", "1 old", "status 69 true running"),
        "drained" => ("1.1", "1 old", "status 75 true running"),
        "failed" => ("1.1", "1 old", "status 70 true failed"),
        "kept-failure" => ("1.3", "1 old", "stopped;status 70 true failed"),
        "finished" => ("1.1", "1 old", "status 0 true finished"),
        "undelivered" => ("1.2", "1 old", "stopped;status 0 true finished"),
        "unsaved" => ("1.1", "1 old", "status 1 true finished"),
        "kept-result" => ("1.3", "1 old", "stopped;status 0 true finished"),
        "kept-success" => ("1.4", "1 old", "stopped;status 0 true"),
        // Release 0.1.1 has left these.
        "old-running" => ("1.1", "1 old", "running"),
        "old-failure" => ("1.2", "1 old", "stopped;status 70 true"),
        "old-result" => ("1.1", "1 old", "status 0 true"),
        _ => panic!("{state}"),
    };
    let (run, program) = job.split_once(' ').unwrap();
    let words = format!("inputs={program} environment=e arguments=i files=f");
    let words = if state.starts_with("old-") { "" } else { &words };
    let replies = format!("marks 1={mark};job 1 {program}.marks 0 run={run} settings=x {words};{replies}");
    Some(HostSurvey::parse(&Vec::from_iter(replies.split(';').map(str::to_owned))))
}

/// The states of two hosts, and the plans for a plain run, for `--resume` and for `--roll`.
const HOST_TABLE: &str = "\
    empty         empty         NNNNNNN ------- -------
    down          down          ------- ------- -------
    empty         down          ------- ------- -------
    running       other-job     ------- ------- -------
    closed        running       ------- ------- -------
    closed        finished      KKKKKKK ------- -------
    closed        resumed       AA----- ASSSS-S -------
    resumed       failed        AA----- ASSSS-S -------
    resumed       finished      AA----- ASSSS-S -------
    resumed       kept-success  AA----- ASSSS-S -------
    announced     finished      RR----- RRRRR-R -------
    refinished    kept-success  CCC---- RRRRR-R -------
    refinished    finished      CCC---- RRRRR-R -------
    fixed         stopped       ---AA-- SSSAA-S -------
    running       running       AA----- ASSSS-S O--OO--
    running       crashed       AA----- ASSSS-S O--OO--
    running       empty         AA----- ASSSS-S -------
    running       down          AA----- ASSSS-S -------
    running       rolled        AA-AA-- SSSSS-S OO-OO--
    running       bad-trial     FFFFF-- SSSSS-S OO-OO--
    rebooted      rebooted      RR----- RRRRR-R ---OO--
    exit-0        no-peer       RR----- RRRRR-R ---OO--
    gave-up       drained       RR----- RRRRR-R ---OO--
    stopped       stopped       RR----- RRRRR-R -------
    failed        failed        FFF---- RRRRR-R -------
    failed        running       FFF---- SSSSS-S -------
    failed        finished      FFF---- RRRRR-R -------
    kept-failure  kept-failure  RR----- RRRRR-R -------
    kept-failure  empty         RR----- RRRRR-R -------
    finished      finished      CCC---- CCRRR-R -------
    finished      drained       CCC---- CCRRR-R -------
    finished      running       CCC---- CCSSS-S -------
    finished      unsaved       CCC---- RRRRR-R -------
    undelivered   undelivered   CCC---- CCRRR-R -------
    kept-result   unsaved       ------- RRRRR-R -------
    kept-result   finished      ------- CCRRR-R -------
    kept-result   running       ------- SSSSS-S -------
    kept-result   down          ------- RRRRR-R -------
    kept-success  kept-success  KKKKKKK RRRRR-R -------
    kept-success  rebooted      KKKKKKK RRRRR-R -------
    kept-success  empty         KKKKKKK RRRRR-R -------
    kept-success  running       ------- SSSSS-S -------
    kept-success  down          ------- RRRRR-R -------
    old-running   old-running   AA----- SS-SS-S OO-OO--
    old-failure   old-failure   RR----- RR-RR-R -------
    old-result    old-result    CC----- RR-RR-R -------";

/// Returns the letter of the plan.
fn decide(states: [&str; 2], intent: RunIntent, change: CommandChange) -> Result<char, RunRefusal> {
    let (program, settings, environment) = match change {
        Nothing => ("old", "x", "e"),
        Secret => ("old", "x", "other"),
        Program | SentFiles => ("new", "x", "e"),
        Setting | Arguments | IgnoredArguments => ("old", "y", "other"),
    };
    let identity =
        ProgramIdentity { program: program.into(), settings: settings.into(), inputs: program.into() };
    plan_letter(
        states,
        &HostCommand::Run { wanted: &wanted(intent, change), identity: &identity, tie_break: 1 },
        environment,
    )
}

fn plan_letter(states: [&str; 2], command: &HostCommand<'_>, environment: &str) -> Result<char, RunRefusal> {
    let surveys = states.map(survey);
    let hosts = surveys.each_ref().map(|survey| ListedHost {
        label: "host".into(),
        survey: survey.as_ref(),
        environment: environment.into(),
    });
    let HostPlan::Run(plan) = reconcile(command, &hosts, &BTreeMap::new())? else { panic!("{states:?}") };
    let any = |which: fn(&HostSurvey) -> bool| surveys.iter().flatten().any(which);
    Ok(match plan.start {
        RunStart::NewJob if any(|host| host.job.is_some()) => 'K',
        RunStart::NewJob => 'N',
        RunStart::Attach => 'A',
        RunStart::Resume if any(|host| host.is_running) => 'S',
        RunStart::Continue | RunStart::Resume => 'R',
        RunStart::Collect(RunEnd::Finished) => 'C',
        RunStart::Collect(_) => 'F',
        RunStart::Roll(_) => 'O',
    })
}

#[test]
fn every_cell_of_the_table_for_hosts_has_its_plan() {
    let planned = |row: &str, order: [usize; 2]| {
        let words = Vec::from_iter(row.split_whitespace());
        let letter = |intent, change| decide(order.map(|at| words[at]), intent, change).unwrap_or('-');
        let cells = [Run, Resume, Roll].map(|intent| String::from_iter(CHANGES.map(|c| letter(intent, c))));
        format!("{:13} {:13} {}", words[0], words[1], cells.join(" "))
    };
    let rows =
        HOST_TABLE.lines().flat_map(|row| [[0, 1], [1, 0]].map(|order| (row.trim(), planned(row, order))));
    let differing = Vec::from_iter(rows.filter(|(row, planned)| row != planned));
    assert!(differing.is_empty(), "{differing:#?}");
}

/// Calls `check` for every command and every pair of states, including the pairs that the table omits.
fn for_all_cells(check: impl Fn([&str; 2], RunIntent, CommandChange)) {
    let states = std::collections::BTreeSet::from_iter(
        HOST_TABLE.lines().flat_map(|row| row.split_whitespace().take(2)),
    );
    for pair in states.iter().flat_map(|first| states.iter().map(|second| [*first, *second])) {
        for intent in [Run, Resume, Roll] {
            CHANGES.into_iter().for_each(|change| check(pair, intent, change));
        }
    }
}

#[test]
fn no_plan_replaces_a_job_or_reuses_the_results_of_other_arguments() {
    for_all_cells(|states, intent, change| {
        let is_safe = match decide(states, intent, change) {
            Ok('N') => states.iter().all(|state| ["empty", "closed"].contains(state)),
            Ok('K') => intent == Run && (states.contains(&"kept-success") || states.contains(&"closed")),
            // A plain command stops a process only if that has missed the end of its run.
            Ok('S') if intent != Resume => {
                let has_ended = |host: HostSurvey| {
                    host.is_stopped || host.mark_of("1").run != host.job.map(|it| it.run).unwrap_or_default()
                };
                // The second run has finished there, so a process of the first one has missed its end.
                let is_superseded = states.contains(&"refinished");
                change != Arguments && (is_superseded || states.into_iter().filter_map(survey).any(has_ended))
            }
            Ok(_) => change != Arguments,
            Err(refusal) => refusal.remedies.first().is_some_and(|first| *first != RunRemedy::Discard),
        };
        assert!(is_safe, "{states:?} {intent:?} {change:?}");
    });
}

#[test]
fn following_any_advice_on_hosts_succeeds() {
    for_all_cells(|states, intent, change| {
        for remedy in decide(states, intent, change).err().into_iter().flat_map(|refusal| refusal.remedies) {
            let next = match remedy {
                RunRemedy::Attach(ref id) => plan_letter(states, &HostCommand::Attach { id }, ""),
                // This leads to a cell with one job, whose own advice is followed too.
                RunRemedy::ListHolders => continue,
                RunRemedy::Resume => decide(states, Resume, change),
                RunRemedy::Roll => decide(states, Roll, change),
                RunRemedy::StartNew => decide(states, Run, change),
                RunRemedy::OriginalArguments => decide(states, Resume, Program),
                RunRemedy::IgnoreArguments => decide(states, Resume, IgnoredArguments),
                RunRemedy::Discard | RunRemedy::OtherName => {
                    decide(states.map(|state| if state == "down" { state } else { "empty" }), Run, change)
                }
                // This leads to a cell without an unreachable host, whose own advice is followed too.
                RunRemedy::ReachHosts if states.contains(&"down") => continue,
                _ => panic!("{remedy:?} does not apply to {states:?}"),
            };
            assert!(next.is_ok(), "{states:?} {intent:?} {change:?}: {remedy:?} leads to {next:?}");
        }
    });
}

/// The kept jobs, and the plans for a plain run and for `--resume`, both with `-n 3`. `named` means by `--dir`.
const LOCAL_TABLE: &str = "\
    none          NNNNNNN -------
    kept          NNNNNNN RRRRR-R
    kept,kept     NNNNNNN -------
    kept,foreign  NNNNNNN RRRRR--
    kept,busy     NNNNNNN RRRRR-R
    busy          NNNNNNN -------
    larger        NNNNNNN -------
    named         RRRRR-- RRRRR-R
    named-busy    ------- -------
    named-larger  ------- -------
    named-moved   ------- ------R
    named-old     RRRRRRR RRRRRRR";

fn kept_runs(states: &str) -> Vec<KeptRun> {
    let run = |(at, state): (usize, &str)| KeptRun {
        dir: at.to_string().into(),
        is_named: state.contains("named"),
        origin: JobOrigin::parse(match state {
            "named-old" => "",
            "foreign" => "arguments=foreign",
            _ => "arguments=i",
        }),
        other_working_dir: state.contains("moved").then(|| "/other".into()),
        processes: if state.contains("larger") { 5 } else { 3 },
        is_in_use: state.contains("busy"),
    };
    states.split(',').filter(|state| *state != "none").enumerate().map(run).collect()
}

/// Follows all advice, and returns the most refusals that a user meets before the job starts.
fn refusals(kept: &[KeptRun], job: &WantedJob, processes: u16) -> usize {
    let Err(refusal) = locally(kept, job, processes) else { return 0 };
    let follow = |remedy: RunRemedy| {
        let (mut kept, mut job, mut processes) = (kept.to_vec(), job.clone(), processes);
        match remedy {
            RunRemedy::StartNew if kept.is_empty() => job.intent = Run,
            RunRemedy::OriginalArguments => job = wanted(Resume, Program),
            RunRemedy::IgnoreArguments => job = wanted(Resume, IgnoredArguments),
            RunRemedy::Processes(original) => processes = original,
            RunRemedy::StopLauncher => kept.iter_mut().for_each(|run| run.is_in_use = false),
            RunRemedy::WorkingDir(_) => kept.iter_mut().for_each(|run| run.other_working_dir = None),
            RunRemedy::ResumeDir(dir) => kept.retain(|run| run.dir == dir),
            _ => panic!("{remedy:?} does not continue the job"),
        }
        refusals(&kept, &job, processes)
    };
    1 + refusal.remedies.into_iter().map(follow).max().unwrap()
}

#[test]
fn every_cell_of_the_local_table_has_its_plan_and_following_any_advice_succeeds() {
    for row in LOCAL_TABLE.lines() {
        let words = Vec::from_iter(row.split_whitespace());
        let kept = kept_runs(words[0]);
        let letter = |intent, change| {
            let job = wanted(intent, change);
            // Other arguments are a second mistake, with a separate refusal.
            let mistakes = 1 + usize::from(matches!(change, Arguments | IgnoredArguments));
            assert!(refusals(&kept, &job, 3) <= mistakes, "{row} {job:?}");
            locally(&kept, &job, 3).map_or('-', |resumed| if resumed.is_some() { 'R' } else { 'N' })
        };
        let cells =
            [Run, Resume].map(|intent| String::from_iter(CHANGES.map(|change| letter(intent, change))));
        assert_eq!(cells, words[1..], "{row}");
    }
}

#[test]
fn a_job_is_not_discarded_for_one_that_would_recover_its_savepoints() {
    let is_allowed = |[held, new]: [&str; 2]| {
        let job = WantedJob { origin: JobOrigin::parse(new), ..wanted(Run, Nothing) };
        check_discard(&JobOrigin::parse(held), &job).is_ok()
    };
    let cases = [["savepoints=1"; 2], ["savepoints=1", "savepoints=2"], ["savepoints=1", ""], [""; 2]];
    assert_eq!(cases.map(is_allowed), [false, true, true, true]);
}
