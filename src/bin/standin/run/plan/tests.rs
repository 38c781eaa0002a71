//! The decision tables: what is held against what the user types.
//!
//! A cell is `N` (new job), `A` (attach), `R` (resume), `S` (stop and resume), `C` (collect a result), `F` (report a
//! failure), `O` (roll), `K` (keep it under another name, and start a new job) or `-` (refuse).

use super::RunIntent::{Resume, Roll, Run};
use super::*;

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
    WantedJob { intent, origin, ignores_arguments: change == IgnoredArguments, omits_savepoints: true }
}

/// The replies of a host in each state, or `None` if it is unreachable.
fn survey(state: &str) -> Option<HostSurvey> {
    let replies = match state {
        "down" => return None,
        "empty" => return Some(HostSurvey::default()),
        "running" => "running",
        "resumed" => "running;resumes 1",
        "fixed" => "running;resumes 1;job 1 new.x t",
        "announced" => "announced 1;status 0 true finished",
        "refinished" => "resumes 1;status 0 true finished",
        "rolled" => "running;job 1 new.x t",
        "bad-trial" => "job 1 new.x t;trial;status 70 true failed",
        "other-job" => "job 2 old.x u",
        "rebooted" => "",
        "crashed" => "status 137 true running",
        "exit-0" => "status 0 true running",
        "no-peer" => "status 0 false",
        "stopped" => "stopped;status 143 true running",
        "gave-up" => "status 69 true running",
        "drained" => "status 75 true running",
        "failed" => "status 70 true failed",
        "kept-failure" => "stopped;status 70 true failed",
        "finished" => "status 0 true finished",
        "undelivered" => "stopped;status 0 true finished",
        "unsaved" => "status 1 true finished",
        "kept-result" => "stopped;reported 1;status 0 true finished",
        "kept-success" => "stopped;reported 0;status 0 true",
        // An earlier release has left these.
        "old-running" => "origin;started;running",
        "old-failure" => "origin;started;stopped;status 70 true",
        "old-result" => "origin;started;status 0 true",
        _ => panic!("{state}"),
    };
    let replies = format!("job 1 old.x t;origin arguments=i files=f;started e;{replies}");
    Some(HostSurvey::parse(&Vec::from_iter(replies.split(';').map(str::to_owned))))
}

/// The states of two hosts, and the plans for a plain run, for `--resume` and for `--roll`.
const HOST_TABLE: &str = "\
    empty         empty         NNNNNNN ------- -------
    down          down          ------- ------- -------
    empty         down          ------- ------- -------
    running       other-job     ------- ------- -------
    resumed       failed        AA----- ASSSS-S -------
    resumed       finished      AA----- ASSSS-S -------
    resumed       kept-success  AA----- ASSSS-S -------
    announced     finished      RR----- RRRRR-R -------
    refinished    kept-success  CCCC--- RRRRR-R -------
    refinished    finished      CCCC--- RRRRR-R -------
    fixed         stopped       ---AA-- SSSSS-S -------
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
    failed        failed        FFFFF-- RRRRR-R -------
    failed        running       FFFFF-- SSSSS-S -------
    failed        finished      FFFFF-- RRRRR-R -------
    kept-failure  kept-failure  RR----- RRRRR-R -------
    kept-failure  empty         RR----- RRRRR-R -------
    finished      finished      CCCC--- CCRRR-R -------
    finished      drained       CCCC--- CCRRR-R -------
    finished      running       CCCC--- CCSSS-S -------
    finished      unsaved       CCCC--- RRRRR-R -------
    undelivered   undelivered   CCCC--- CCRRR-R -------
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
    old-result    old-result    CC-CC-- RR-RR-R -------";

fn decide(states: [&str; 2], intent: RunIntent, change: CommandChange) -> Result<HostPlan, RunRefusal> {
    let (fingerprint, environment) = match change {
        Nothing => ("old.x", "e"),
        Secret => ("old.x", "other"),
        Program | SentFiles => ("new.x", "e"),
        Setting | Arguments | IgnoredArguments => ("old.y", "other"),
    };
    let surveys = states.map(survey);
    let hosts = surveys.each_ref().map(|survey| ListedHost {
        label: "host".into(),
        survey: survey.as_ref(),
        environment: environment.into(),
    });
    on_hosts(&hosts, &wanted(intent, change), fingerprint)
}

#[test]
fn every_cell_of_the_table_for_hosts_has_its_plan() {
    for row in HOST_TABLE.lines() {
        let words = Vec::from_iter(row.split_whitespace());
        for states in [[words[0], words[1]], [words[1], words[0]]] {
            let letter = |intent, change| match decide(states, intent, change) {
                Ok(HostPlan::StartNew) => 'N',
                Ok(HostPlan::SetAside) => 'K',
                Ok(HostPlan::Attach) => 'A',
                Ok(HostPlan::Resume) => 'R',
                Ok(HostPlan::Restart) => 'S',
                Ok(HostPlan::Collect(RunEnd::Finished)) => 'C',
                Ok(HostPlan::Collect(_)) => 'F',
                Ok(HostPlan::Roll) => 'O',
                Err(_) => '-',
            };
            let cells =
                [Run, Resume, Roll].map(|intent| String::from_iter(CHANGES.map(|c| letter(intent, c))));
            assert_eq!(cells, words[2..], "{states:?}");
        }
    }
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
            Ok(HostPlan::StartNew) => states == ["empty"; 2],
            Ok(HostPlan::SetAside) => intent == Run && states.contains(&"kept-success"),
            Ok(plan) => change != Arguments && (plan != HostPlan::Restart || intent == Resume),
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
