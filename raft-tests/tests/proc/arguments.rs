//! Runs with other arguments or another executable must not silently get each other's results.

use std::fs;

use super::settings::Home;
use crate::job_process::{Process, unique_host, wait_until};

const REFUSED: &str = "the stored job was started with other arguments";
const MIXED: &str = "this job uses the results of processes with other arguments";
const SEPARATE: &str = "starting a separate development cluster";
/// The options with which the program runs a stage.
const STAGE: &str = "--zone a --job-zone a";

/// Machines with a token and explicit data directories.
struct Machines {
    home: Home,
    addresses: Vec<String>,
}

impl Machines {
    fn new(count: usize) -> Self {
        Self {
            home: Home::new(),
            addresses: (0..count).map(|_| format!("{}:17600", unique_host())).collect(),
        }
    }

    fn start(&self, at: usize, argument: &str, options: &str) -> Process {
        let (listen, contacts, peers) = (&self.addresses[at], self.addresses.join(","), self.addresses.len());
        let options = format!(
            "--listen {listen} --contacts {contacts} --peers {peers} --node w{at} --data-dir data-{at} \
             --job-exit-status true --no-logger {options}"
        );
        let command = self.home.command(&std::env::current_exe().unwrap(), argument);
        self.home.launch(command, &options, &[("STANDIN_TOKEN", &self.home.token.expose())])
    }
}

#[test]
fn a_savepoint_location_answers_only_for_the_arguments_of_its_job() {
    let machines = Machines::new(1);
    let home = machines.home.sandbox.root();
    fs::create_dir(home.join("saved")).unwrap();
    let on_empty_disk = |argument, result: u32| {
        drop(fs::remove_dir_all(home.join("data-0")));
        machines.start(
            0,
            argument,
            &format!("--job-savepoints saved --job-recover-after 4s --result {result}"),
        )
    };
    on_empty_disk("rate=1", 1).exits(0, "the result is 1");
    on_empty_disk("rate=2", 2).exits(78, REFUSED);
    let log = on_empty_disk("rate=1", 3).exits(0, "the result is 1");
    assert!(log.contains("this job has already finished") && !log.contains(MIXED), "{log}");
}

#[test]
fn a_logger_that_hides_warnings_does_not_hide_that_the_result_is_stored() {
    let (home, host) = (Home::new(), unique_host());
    let options = format!("--listen {host}:17600 --log-filter error --result 1");
    home.start_with_token(&options, &[]).exits(0, "the result is 1");
    home.start_with_token(&options, &[]).exits(0, "this job has already finished");
}

#[test]
fn a_new_stage_in_a_finished_job_exits_with_a_status_that_prevents_restarts() {
    let machines = Machines::new(1);
    machines.start(0, "rate=1", "--result 1").exits(0, "the result is 1");
    machines.start(0, "rate=1", "--zone a --result 2").exits(70, "has no stored results");
}

#[test]
fn a_process_that_ignores_arguments_says_when_its_default_directory_is_new() {
    let (home, host) = (Home::new(), unique_host());
    let options = format!("--listen {host}:17600 --job-ignore-arguments true --no-logger --result 1");
    for is_new in [true, false] {
        let log = home.start_with_token(&options, &[]).exits(0, "the result is 1");
        assert_eq!(log.contains("these arguments have a new data directory"), is_new, "{log}");
    }
}

#[test]
fn a_url_with_a_variable_is_used_literally_only_if_it_has_savepoints() {
    let machines = Machines::new(1);
    let literal = machines.home.sandbox.path("$JOB");
    fs::create_dir(&literal).unwrap();
    let start =
        |location: String| machines.start(0, "rate=1", &format!("--job-savepoints {location} --result 1"));
    let url = || format!("file://{}", literal.display());
    start(url()).exits(1, "contains a variable that was not expanded");
    start(literal.display().to_string()).exits(0, "the result is 1");
    start(url()).exits(0, "the result is 1");
}

#[test]
fn a_killed_job_continues_with_other_arguments_only_on_request() {
    let machines = Machines::new(3);
    let first_run = [0, 1, 2].map(|at| machines.start(at, "rate=1", STAGE));
    for process in &first_run {
        process.wait_for_text("the stage has finished");
    }
    for process in &first_run {
        process.kill();
    }
    // The third member is still listed as up when these two ask.
    let refused = [0, 1].map(|at| machines.start(at, "rate=2", "--result 2"));
    for process in &refused {
        process.wait_for_text(REFUSED);
        process.wait_for_exit();
    }
    let continued =
        [0, 1, 2].map(|at| machines.start(at, "rate=3", "--result 3 --job-ignore-arguments true"));
    for process in continued {
        let log = process.exits(0, "the result is 3");
        assert!(!log.contains(MIXED), "{log}");
    }
}

#[test]
fn the_machines_of_one_run_may_have_different_arguments_and_each_says_so() {
    let machines = Machines::new(2);
    // Only the second machine can run the stage, so the first one's result depends on it.
    for process in [machines.start(0, "rank=0", "--zone a --result 1"), machines.start(1, "rank=1", STAGE)] {
        let log = process.exits(0, "the result is 1");
        assert!(log.contains(MIXED), "{log}");
    }
}

#[test]
fn a_development_cluster_belongs_to_one_executable_and_its_arguments_but_survives_a_rebuild() {
    let (home, built) = (Home::new(), tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let build = |project: &str| {
        let executable = built.path().join(project).join("job");
        fs::create_dir_all(built.path().join(project)).unwrap();
        drop(fs::remove_file(&executable));
        fs::hard_link(std::env::current_exe().unwrap(), &executable).unwrap();
        executable
    };
    let start =
        |command, options: &str| home.launch(command, &format!("--peers 3 --no-logger {options}"), &[]);
    let ours = build("ours");
    let [first, second, killed] = [(); 3].map(|()| start(home.command(&ours, "rate=1"), ""));
    for process in [&first, &second, &killed] {
        process.wait_for_text("started as");
    }
    killed.kill();

    let link = built.path().join("other-tool");
    std::os::unix::fs::symlink(&ours, &link).unwrap();
    for (executable, argument) in [(&build("theirs"), "rate=1"), (&ours, "rate=2"), (&link, "rate=1")] {
        let other = start(home.command(executable, argument), "--result 2");
        other.wait_for_text(SEPARATE);
        other.kill();
    }
    let mut rebuilt = home.command(&build("ours"), "rate=1");
    rebuilt.current_dir(built.path());
    let log = start(rebuilt, "--result 1").exits(0, "the result is 1");
    assert!(log.contains("joining a development cluster that was started in"), "{log}");
    for process in [first, second] {
        process.exits(0, "the result is 1");
    }
}

#[test]
fn a_refused_run_does_not_roll_the_job_back_to_its_savepoint() {
    let (home, host) = (Home::new(), unique_host());
    let saved = home.sandbox.path("saved");
    fs::create_dir(&saved).unwrap();
    let files = |folder: &str| fs::read_dir(saved.join(folder)).map_or(0, Iterator::count);
    let start = |argument, options: &str| {
        let options = format!(
            "--listen {host}:17600 --job-savepoints saved --job-recover-after 4s --job-exit-status true {options}"
        );
        let command = home.command(&std::env::current_exe().unwrap(), argument);
        home.launch(command, &options, &[("STANDIN_TOKEN", &home.token.expose())])
    };
    let killed = start("rate=1", STAGE);
    killed.wait_for_text("the stage has finished");
    wait_until("the job is recorded", || files("arguments") * files("generations") > 0);
    killed.kill();

    for options in ["--result 2", "--result 2 --node named"] {
        start("rate=2", options).exits(78, REFUSED);
    }
    start("rate=1", "--result 1").exits(0, "the result is 1");
    assert_eq!(files("generations"), 1);
    start("rate=2", "--result 2 --job-ignore-arguments true").exits(0, "the result is 1");
}

#[test]
fn the_arguments_of_a_run_that_has_stored_nothing_can_be_corrected() {
    let machines = Machines::new(1);
    let mistyped = machines.start(0, "rate=1", "");
    mistyped.wait_for_text("started as");
    mistyped.kill();
    let log = machines.start(0, "rate=2", "--result 2").exits(0, "the result is 2");
    assert!(!log.contains(MIXED), "{log}");
    machines.start(0, "rate=1", "--result 1").exits(78, REFUSED);
}

#[test]
fn each_process_of_a_development_cluster_may_have_its_own_arguments_and_can_be_replaced() {
    let home = Home::new();
    let start = |argument, options: &str| {
        let command = home.command(&std::env::current_exe().unwrap(), argument);
        home.launch(command, &format!("--peers 3 --no-logger {options}"), &[])
    };
    let [first, second, killed] = ["rank=0", "rank=1", "rank=2"].map(|rank| start(rank, ""));
    for process in [&first, &second, &killed] {
        process.wait_for_text("started as");
    }
    killed.kill();
    for process in [start("rank=2", "--result 1"), first, second] {
        let log = process.exits(0, "the result is 1");
        assert!(log.contains(MIXED), "{log}");
    }
}

#[tokio::test]
async fn a_replacement_with_new_arguments_lets_a_later_process_recover_the_job() {
    let machines = Machines::new(2);
    let home = machines.home.sandbox.root();
    fs::create_dir(home.join("saved")).unwrap();
    let start = |at, argument, options: &str| {
        drop(fs::remove_dir_all(home.join(format!("data-{at}"))));
        machines.start(at, argument, &format!("--job-savepoints saved --job-recover-after 4s {options}"))
    };
    let lost = [0, 1].map(|at| start(at, "rank=0", STAGE));
    lost[0].wait_for_text("the stage has finished");
    for folder in ["saved/arguments", "saved/generations"] {
        let has_files = || fs::read_dir(home.join(folder)).is_ok_and(|files| files.count() > 0);
        wait_until(&format!("{folder} has files"), has_files);
    }
    for process in lost {
        process.kill();
    }
    let replacement = start(1, "rank=1", "");
    // The replacement's claim must be due first.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    for process in [replacement, start(0, "rank=0", "--result 1")] {
        process.exits(0, "the result is 1");
    }
}
