//! What is run every time: a few seeds, and whether the program can be trusted. `make test-long` runs more seeds.

#[path = "everyday/plans.rs"]
mod plans;
#[path = "everyday/searches.rs"]
mod searches;

use std::process::{Command, Output};

use plans::plan;

fn chaos(arguments: &[&str]) -> Output {
    if is_thorough() { unlimited(arguments) } else { with_short_faults(arguments) }
}

/// 40 s exceed the deadline of a call. Longer faults take too long to simulate in every build.
fn with_short_faults(arguments: &[&str]) -> Output {
    unlimited(&[arguments, &["--longest-fault", "40"]].concat())
}

fn unlimited(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_chaos")).args(arguments).output().unwrap()
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Whether `make test-long` runs the tests.
fn is_thorough() -> bool {
    std::env::var_os("STANDIN_REAL").is_some_and(|real| real == "1")
}

#[test]
fn the_same_seed_gives_the_same_run_to_the_last_byte_in_another_process() {
    let short = plan("stopped-in-hash-order");
    let (short, seeds) = ([["--plan", &short]], [["1", "--minutes=1"], ["9", "--minutes=1"]]);
    for what in if is_thorough() { &seeds[..] } else { &short } {
        let run = || text(&chaos(&[&["replay"], &what[..]].concat()));
        let one = run();
        assert!(one.lines().count() > 5, "{one}");
        // Two orders of a hash map are often the same by chance.
        for other in (0..if is_thorough() { 1 } else { 4 }).map(|_| run()) {
            let differs = one.lines().zip(other.lines()).find(|(one, other)| one != other);
            assert!(one == other, "{what:?}: {differs:?}");
        }
    }
}

#[test]
fn the_first_seeds_keep_every_promise() {
    // Seed 2 is run below.
    let seeds = if is_thorough() { "0..20" } else { "0..2" };
    let run = chaos(&["sim", "--seeds", seeds, "--minutes", "1", "--keep-going"]);
    assert!(run.status.success(), "{}", text(&run));
}

/// What the combined workload must do in a few seeds, as the campaign's summary names it.
const COMBINED_FEATURES: [&str; 22] = [
    "clients denied",
    "clients served",
    "creations on call",
    "deferred replies",
    "expired callers",
    "lookers denied",
    "lookers served",
    "moves",
    "operators denied",
    "operators served",
    "panics",
    "recreations",
    "reliable messages",
    "restores",
    "session messages",
    "stops from inside",
    "stops from outside",
    "ticks",
    "timers cancelled",
    "tombstones hit",
    "topic messages",
    "undelivered messages",
];

#[test]
fn combined_features_keep_their_guarantees() {
    let seeds = if is_thorough() { "0..60" } else { "0..16" };
    assert_campaign_covers("combined", "12", seeds, &COMBINED_FEATURES);
}

#[test]
fn jobs_keep_their_guarantees_with_misbehaving_tasks() {
    let features = [
        "attempts interrupted",
        "attempts on a broken machine",
        "attempts resumed",
        "attempts that hung",
        "attempts that killed their process",
        "attempts that panicked",
        "tasks done",
        "tasks failed for deaths",
        "tasks failed for errors",
    ];
    assert_campaign_covers("jobs", "15", if is_thorough() { "0..40" } else { "0..8" }, &features);
}

#[test]
fn cancelled_jobs_resume_and_have_true_task_records() {
    let seeds = if is_thorough() { "0..20" } else { "0..2" };
    assert_campaign_covers("cancelled", "10", seeds, &["jobs cancelled", "task records read"]);
}

/// Runs a campaign, which must succeed and exercise each of the features.
fn assert_campaign_covers(profile: &str, seconds: &str, seeds: &str, features: &[&str]) {
    assert_covers(
        &["sim", "--profile", profile, "--seconds", seconds, "--seeds", seeds, "--keep-going"],
        features,
    );
}

#[test]
fn random_programs_have_the_results_of_a_sequential_evaluation() {
    let situations = ["joined branches", "failures handled", "actors called"];
    assert_covers(&["programs", "--seeds", if is_thorough() { "0..300" } else { "0..10" }], &situations);
}

#[test]
fn random_programs_with_scopes_have_those_results_too() {
    let seeds = if is_thorough() { "0..100" } else { "1..4" };
    assert_covers(&["scopes", "--seeds", seeds], &["failures that left a scope"]);
}

#[test]
fn departures_keep_the_finished_work() {
    let seeds = if is_thorough() { "0..40" } else { "1..3" };
    let situations = ["departures after a slow recovery", "departures with time for one savepoint"];
    assert_covers(&["departures", "--seeds", seeds], &situations);
}

#[test]
fn degraded_jobs_finish_or_report_a_true_blocker() {
    let situations = ["blocked links", "full disks", "slow syncs", "attempts that hung", "broken logs"];
    assert_covers(&["stalls", "--seeds", if is_thorough() { "0..300" } else { "0..12" }], &situations);
}

#[test]
fn seeds_that_have_found_a_stall_or_a_panic_pass() {
    for [scenario, seeds] in [["stalls", "132..133"], ["stalls", "153..154"], ["savepoints", "66..67"]] {
        let run = unlimited(&[scenario, "--seeds", seeds]);
        assert!(run.status.success(), "{scenario} {seeds}: {}", text(&run));
    }
}

#[test]
fn a_sync_that_outlasts_its_fault_explains_a_blocker() {
    let run = unlimited(&["stalls", "--seeds", "4692..4693"]);
    assert!(run.status.success(), "{}", text(&run));
}

#[test]
fn the_ends_of_a_slow_loop_and_its_scope_count_as_progress() {
    let run = unlimited(&["stalls", "--seeds", "860181..860182"]);
    assert!(run.status.success(), "{}", text(&run));
}

#[test]
fn a_task_whose_process_is_killed_twice_waits_for_a_spare_machine() {
    let run = unlimited(&["programs", "--seeds", "910152..910153"]);
    assert!(run.status.success() && text(&run).contains("blockers of kind Capacity"), "{}", text(&run));
}

#[test]
fn scripted_faults_have_their_effects_and_blockers() {
    let effects = [
        "failures handled",
        "panics of the log",
        "blockers of kind Disk",
        "processes that failed with their disk",
        "blockers of kind SlowTask",
    ];
    assert_covers(&["scripted", "--seeds", if is_thorough() { "0..25" } else { "0..5" }], &effects);
}

#[test]
fn scripted_faults_detect_their_injected_bugs() {
    for (mistake, seeds, invariant) in [
        ("OutdatedFailureAccepted", "0..1", "tasks_have_one_outcome"),
        ("BlockerNeverReported", "1..2", "stalls_have_blockers"),
        ("BlockerNeverCleared", "1..2", "blockers_are_true"),
    ] {
        let trace = text(&chaos(&["scripted", "--seeds", seeds, "--mistake", mistake]));
        assert!(trace.contains(&format!("VIOLATION {invariant}")), "{mistake}: {trace}");
    }
}

#[test]
fn injected_bugs_in_jobs_are_detected() {
    // Each search starts at a seed that has detected the bug, and continues if events have been reordered since.
    let cheap = [("ReleaseCountsAsError", "10"), ("StaleErrorCounted", "17"), ("ReachableValueDeleted", "0")];
    let costly = [
        ("OutdatedFailureAccepted", "698"),
        ("BlockerNeverReported", "0"),
        ("BlockerNeverCleared", "0"),
        ("SecondResultLogged", "0"),
        ("ConcurrentStagesUnordered", "10"),
        ("LostAssignmentKept", "0"),
    ];
    for (mistake, seed) in cheap.into_iter().chain(costly.into_iter().filter(|_| is_thorough())) {
        let run = with_short_faults(&[
            "canary", "--only", mistake, "--skip", seed, "--seeds", "100", "--jobs", "1",
        ]);
        assert!(run.status.success() && text(&run).contains(mistake), "{}", text(&run));
    }
}

#[test]
fn directed_faults_pass_and_detect_their_injected_bugs() {
    assert_covers(&["directed", "--seeds", "0..8"], &["seeds passed"]);
    for mistake in
        ["StopHitsSuccessor", "ContactsAskedInTurn", "CreatedActorCancelled", "ShortageChargedToTask"]
    {
        assert_detected(mistake, "10");
    }
    assert_detected("AbandonedCallOvertaken", "24");
}

#[test]
fn disk_use_follows_the_reachable_values_and_a_drain_loses_none() {
    let situations = ["disks replaced", "disks returned", "sole copies drained"];
    assert_covers(&["data", "--seeds", if is_thorough() { "0..100" } else { "0..3" }], &situations);
}

#[test]
fn an_edited_program_reuses_what_is_still_valid_and_nothing_else() {
    let situations = [
        "inputs added",
        "inputs removed",
        "stages reordered",
        "parameters changed",
        "stages redone",
        "results reused",
        "progress reused",
        "finished jobs resumed",
    ];
    assert_covers(&["edits", "--seeds", if is_thorough() { "0..500" } else { "0..20" }], &situations);
}

#[test]
fn any_surviving_majority_hands_the_actors_back() {
    let situations = [
        "3 peers",
        "5 peers",
        "11 peers",
        "Restart",
        "Drain",
        "Reboot",
        "PowerFailure",
        "StopInTurn",
        "Growth",
    ];
    assert_covers(&["majority", "--seeds", if is_thorough() { "0..300" } else { "0..9" }], &situations);
}

#[test]
fn a_slow_machine_costs_only_its_slowness() {
    let situations = [
        "pauses",
        "slow syncs",
        "long round trips",
        "one machine",
        "all machines",
        "event MachineAdded",
        "event LeaderDies",
    ];
    assert_covers(&["slow", "--seeds", if is_thorough() { "0..108" } else { "0..9" }], &situations);
}

/// The leader dies beside distant members (23, 77), slow disks (31, 58, 247) or a slow scheduler (91), or becomes
/// distant (92).
#[test]
fn seeds_that_have_found_waste_around_a_leader_pass() {
    for seed in [23, 31, 58, 77, 91, 92, 241, 247] {
        let run = unlimited(&["slow", "--seeds", &format!("{seed}..{}", seed + 1)]);
        assert!(run.status.success(), "{seed}: {}", text(&run));
    }
}

/// The search stops at the first seed that detects the injected bug.
fn assert_detected(mistake: &str, max_seeds: &str) {
    let run = chaos(&["canary", "--only", mistake, "--seeds", max_seeds, "--jobs", "1"]);
    assert!(run.status.success() && text(&run).contains(mistake), "{}", text(&run));
}

#[test]
fn unnamed_machines_replace_each_other_in_one_cluster() {
    let situations = ["bootstraps disturbed", "machines drained", "machines renamed", "replacements cut off"];
    assert_covers(&["autoscale", "--seeds", if is_thorough() { "0..300" } else { "0..30" }], &situations);
}

#[test]
fn rolling_upgrades_and_rollbacks_lose_nothing() {
    let situations = ["full rollbacks", "finalizations", "outdated joiners refused", "postponements"];
    assert_covers(&["upgrade", "--seeds", if is_thorough() { "0..100" } else { "0..6" }], &situations);
}

#[test]
fn lost_clusters_continue_from_their_savepoints() {
    let situations = [
        "recoveries",
        "survivors restarted",
        "old sessions refused",
        "majorities cut off",
        "outages of the store",
        "waves with notice",
        "waves during an upload",
        "large uploads",
        "kept savepoints",
        "deleted savepoints",
        "shared packs",
    ];
    assert_covers(&["savepoints", "--seeds", if is_thorough() { "0..100" } else { "0..10" }], &situations);
}

#[test]
fn a_seed_of_a_scenario_gives_the_same_trace_in_another_process() {
    let run = || text(&chaos(&["savepoints", "--seeds", "2..3"]));
    let one = run();
    assert!(one.contains("savepoint"), "{one}");
    assert_eq!(one, run());
}

fn assert_covers(arguments: &[&str], features: &[&str]) {
    let run = chaos(arguments);
    let summary = text(&run);
    assert!(run.status.success(), "{summary}");
    for feature in features {
        let count = summary.lines().find_map(|line| line.strip_suffix(feature)?.trim().parse::<u64>().ok());
        assert!(count > Some(0), "no {feature}: {summary}");
    }
}

#[test]
fn a_mistake_in_the_protocol_is_noticed() {
    // The plans that are named after mistakes show others.
    let mistakes = ["AdmittedBeforeCommit", "DiskIdReused", "RepliesReleasedEarly"];
    for mistake in if is_thorough() { &mistakes[..] } else { &mistakes[..1] } {
        let run = chaos(&["canary", "--only", mistake, "--seeds", "100"]);
        assert!(run.status.success(), "{}", text(&run));
    }
}

/// A file of this name in a folder for this test alone.
fn file(test: &str, name: &str) -> String {
    let dir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(test);
    std::fs::create_dir_all(&dir).unwrap();
    dir.join(name).to_string_lossy().into_owned()
}

#[test]
fn a_plan_is_shrunk_and_what_is_left_breaks_the_same_promise() {
    let plan = file("shrink", "plan.json");
    let mistake = ["--mistake", "DiskIdReused"];
    // Most of them go into what is left when the faults are few.
    let tries = if is_thorough() { "60" } else { "16" };
    let bounds = ["--minutes", "1", "--tries", tries, "--out", &plan];
    let shrunk = chaos(&[&["shrink", "1"], &mistake[..], &bounds[..]].concat());
    assert!(shrunk.status.success(), "{}", text(&shrunk));
    let left: serde_json::Value = serde_json::from_slice(&std::fs::read(&plan).unwrap()).unwrap();
    assert!(left["steps"].as_array().unwrap().len() <= 3, "{left}");
    let broken =
        text(&shrunk).lines().next().and_then(|line| line.split(' ').nth(3).map(String::from)).unwrap();
    let again = chaos(&[&["replay", "--plan", &plan], &mistake[..]].concat());
    assert_eq!(again.status.code(), Some(1));
    assert!(text(&again).contains(&format!("VIOLATION {broken}")), "{broken} {}", text(&again));
}

#[test]
fn a_sustained_fault_outlasts_other_faults_and_the_fault_phase() {
    let path = file("sustained", "plan.json");
    let mut edited: serde_json::Value =
        serde_json::from_slice(&std::fs::read(plan("old-copy-votes")).unwrap()).unwrap();
    let sustained =
        serde_json::json!({"outage": "AllLinks", "who": "Leader", "for_ms": 45_000, "when": "Creating"});
    edited["steps"] = serde_json::json!([
        {"at_ms": 1000, "fault": {"Sustained": sustained}},
        {"at_ms": 6000, "fault": {"CutAll": {"for_ms": 100}}},
    ]);
    std::fs::write(&path, edited.to_string()).unwrap();
    let run = chaos(&["replay", "--plan", &path]);
    let trace = text(&run);
    assert!(run.status.success(), "{trace}");
    let seconds = |line: &str| line.split_whitespace().next().unwrap().parse::<f64>().unwrap();
    let times = |mark| trace.lines().filter(move |line| line.contains(mark)).map(seconds);
    let cut = times("CutAll").next().unwrap();
    assert!(times("healing").all(|time| time > cut + 45.0), "{trace}");
    assert!(times("LeaseResumed").any(|time| time > cut + 45.0), "{trace}");
    assert!(!times("LeaseResumed").any(|time| (cut + 1.0..cut + 45.0).contains(&time)), "{trace}");
}

#[test]
fn a_garbled_plan_is_refused_with_a_reason() {
    let plan = file("garbled", "plan.json");
    for garbage in ["", "[1]", "\u{0}\u{1}"] {
        std::fs::write(&plan, garbage).unwrap();
        let run = chaos(&["replay", "--plan", &plan]);
        let said = String::from_utf8_lossy(&run.stderr).into_owned();
        assert!(run.status.code() == Some(2) && said.contains("not a valid plan"), "{said}");
    }
    assert_eq!(chaos(&["replay", "--plan", &file("garbled", "none.json")]).status.code(), Some(2));
}

#[test]
fn a_page_and_a_history_change_nothing_in_a_run() {
    let (page, history) = (file("page", "run.html"), file("page", "history.jsonl"));
    let plain = chaos(&["replay", "2", "--minutes", "1"]);
    let told = chaos(&["replay", "2", "--minutes", "1", "--report", &page, "--history", &history]);
    assert!(plain.status.success() && text(&plain) == text(&told), "{}", text(&plain));
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("<title>Simulated run, seed 2</title>") && page.contains("replay 2 --minutes 1"));
    for line in std::fs::read_to_string(history).unwrap().lines() {
        assert!(serde_json::from_str::<serde_json::Value>(line).unwrap().is_object());
    }
}

/// As a unit test, this would compile the whole simulation a second time.
#[test]
fn every_call_is_one_line_of_json() {
    let path = file("lines", "history.jsonl");
    let run =
        chaos(&["replay", "1", "--nodes=3", "--seconds=5", "--profile=calm", "--json", "--history", &path]);
    assert!(run.status.success(), "{}", text(&run));
    let summary: serde_json::Value = serde_json::from_str(&text(&run)).unwrap();
    let history = std::fs::read_to_string(path).unwrap();
    assert!(!history.is_empty());
    assert_eq!(summary["calls"], history.lines().count());
    for line in history.lines() {
        let call: serde_json::Value = serde_json::from_str(line).unwrap();
        assert!(call["to"].is_string(), "{line}");
        let has_ended = call["called"].is_u64() && !call["end"].is_null();
        assert!(has_ended || call["done"].is_array(), "{line}");
    }
}

#[test]
fn a_campaign_has_a_page_and_a_profile() {
    let page = file("campaign", "page.html");
    let run = chaos(&["sim", "--seeds", "10..12", "--minutes", "1", "--profile", "calm", "--report", &page]);
    assert!(run.status.success() && text(&run).contains(" 0 faults, "), "{}", text(&run));
    assert!(std::fs::read_to_string(page).unwrap().contains("--profile calm"));
}

#[test]
fn no_promise_is_broken_in_any_state_of_a_small_cluster() {
    for what in if is_thorough() { &["--small", "--mistakes"][..] } else { &["--small"] } {
        let run = chaos(&["model", what]);
        assert!(run.status.success(), "{}", text(&run));
    }
}

/// A new directory's name, for a run to make.
fn fresh_dir(name: &str) -> String {
    let dir =
        std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}", std::process::id()));
    drop(std::fs::remove_dir_all(&dir));
    dir.display().to_string()
}

#[test]
fn real_processes_keep_every_promise_through_a_round_of_faults() {
    let out = fresh_dir("run");
    let run = chaos(&["run", "--minutes", "0.5", "--seed", "101", "--out", &out, "--json"]);
    let shown = format!("{}\n{}", text(&run), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success(), "{shown}");
    let summary: serde_json::Value = serde_json::from_str(&text(&run)).unwrap();
    for count in ["kills", "replacements", "partitions", "rounds"] {
        assert!(summary[count].as_u64() > Some(0), "no {count}: {shown}");
    }
    let faults = summary["faults"].as_object().unwrap();
    assert!(faults.keys().any(|kind| kind.ends_with("freeze")), "{shown}");
    assert!(summary["calls"]["done"].as_u64() > Some(50), "{shown}");
    for file in ["events.jsonl", "history.jsonl"] {
        let lines = std::fs::read_to_string(format!("{out}/{file}")).unwrap();
        assert!(lines.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()), "{file}");
    }
    std::fs::remove_dir_all(out).unwrap();
}

#[test]
fn a_run_says_what_is_wrong_with_its_arguments_and_no_peer_runs_by_itself() {
    let out = fresh_dir("wrong");
    assert_eq!(chaos(&["run", "--nodes", "2", "--out", &out]).status.code(), Some(2));
    std::fs::create_dir_all(&out).unwrap();
    std::fs::write(format!("{out}/events.jsonl"), "of another run").unwrap();
    assert_eq!(chaos(&["run", "--out", &out]).status.code(), Some(2));
    assert_eq!(chaos(&["peer"]).status.code(), Some(2));
    std::fs::remove_dir_all(out).unwrap();
}
