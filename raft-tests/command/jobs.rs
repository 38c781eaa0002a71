//! The commands that find, inspect, cancel and delete the jobs on this machine, with real processes.

use serde_json::Value;
use standin::job::{Job, JobError, Settings, TaskError};
use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::job_process::{Process, Sandbox, TIMEOUT, poll, unique_host};

const POLL: Duration = Duration::from_millis(100);
const DELETE_ALL: &str = "jobs delete --older-than 0s --unfinished";

/// Not a test: a process of the job. Files in its working directory tell it when to continue.
#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    let ended = tokio::runtime::Runtime::new().unwrap().block_on(job());
    ended.unwrap();
}

async fn pass(gate: &str) {
    while !Path::new(gate).exists() {
        tokio::time::sleep(POLL).await;
    }
}

async fn job() -> Result<(), JobError> {
    let job = Job::start_with(Settings::default(), |peer| peer).await?;
    if Path::new("busy").exists() {
        println!("preparing");
        pass("go").await;
    }
    let stage = job.run_async("fit", 0..3_u64, |n, _| async move {
        println!("computing {n}");
        if n == 2 {
            pass("go").await;
            if !Path::new("fixed").exists() {
                return Err(TaskError::permanent(format!("{}the last line", "a frame\n".repeat(300))));
            }
        }
        Ok(n)
    });
    let sum: u64 = stage.await?.iter().sum();
    println!("sum {}", job.finish(sum).await?);
    pass("exit").await;
    Ok(())
}

fn standin(home: &Sandbox, line: &str) -> Process {
    let process = Process::spawn(home.command(env!("CARGO_BIN_EXE_standin")).args(line.split(' ')));
    process.wait_for_exit();
    process
}

/// Keeps the command from the user's own jobs, which may be in /var/tmp.
fn within(home: &Sandbox, line: &str) -> Process {
    standin(home, &format!("{line} --dir .local/state/standin"))
}

fn json(process: &Process) -> Value {
    serde_json::from_str(&process.stdout()).unwrap_or_default()
}

#[test]
fn a_job_is_cancelled_fails_and_finishes_without_losing_work_and_is_then_deleted() {
    let home = Sandbox::new();
    standin(&home, "token new --out token").exits_with(0);
    standin(&home, "cert issue bob --role client --token-file token --out bob").exits_with(0);
    fs::write(
        home.path("standin.toml"),
        "token-file = 'token'\nlisten = '127.0.0.1:0'\njob-exit-status = true",
    )
    .unwrap();
    let start = || Process::spawn(&mut home.child_test(module_path!()));
    let listed = || json(&within(&home, "jobs --json"))["jobs"][0].clone();

    let first = start();
    first.wait_for_text("computing 2");
    let name = listed()["name"].as_str().unwrap().to_owned();
    let on_job = |line: &str| standin(&home, &format!("{line} --job {name}"));
    poll(TIMEOUT, POLL, || (json(&on_job("tasks --json"))["stages"][0]["done"] == 2).then_some(())).unwrap();
    within(&home, DELETE_ALL).exits(0, "it is running");
    on_job("cancel --identity bob").exits(1, "--role operator");
    on_job("cancel").exits_with(0);
    first.exits(70, "cancelled by token-holder");
    within(&home, &format!("jobs delete {name}")).exits(1, "--unfinished");
    assert_eq!(listed()["state"], "cancelled");
    on_job("cancel").exits(1, "is not running");

    let resume = |gate: &str| {
        fs::write(home.path(gate), "").unwrap();
        start().forbid("computing 0").forbid("computing 1")
    };
    resume("go").exits_with(70);
    assert_eq!(listed()["state"], "failed");
    let record = standin(&home, "tasks 2 --stage fit").exits(0, "the last line");
    assert_eq!(record.matches("a frame").count(), 300);

    let last = resume("fixed");
    last.wait_for_text("sum 3");
    // The store is closed, but the program may still be writing its result.
    within(&home, DELETE_ALL).exits(0, "it is running");
    fs::write(home.path("exit"), "").unwrap();
    last.exits_with(0);
    within(&home, "jobs delete --older-than 0s").exits(0, "Deleted the finished job");
    assert_eq!(fs::read_dir(home.path(".local/state/standin")).unwrap().count(), 0);
}

#[test]
fn commands_find_a_development_cluster_without_flags() {
    let mut home = Sandbox::new();
    home.set([("STANDIN_PEERS", "2"), ("STANDIN_JOB_EXIT_STATUS", "true")]);
    let processes = [(); 2].map(|()| Process::spawn(&mut home.child_test(module_path!())));
    let has_begun = || processes.iter().any(|process| process.output().contains("computing 2"));
    poll(TIMEOUT, POLL, || (has_begun() && standin(&home, "tasks").stdout().contains("2/3")).then_some(()))
        .unwrap();
    standin(&home, "status").wait_for_text("peer-2");
    let listed =
        json(&standin(&home, &format!("jobs --json --dir standin-{}", rustix::process::getuid().as_raw())));
    standin(&home, &format!("cancel --job {}", listed["jobs"][0]["name"].as_str().unwrap())).exits_with(0);
    for process in processes {
        process.exits(70, "cancelled by developer");
    }
    standin(&home, "tasks").exits(0, "2/3");
}

#[test]
fn status_shows_the_blocker_of_a_process_that_has_no_node_id_yet() {
    let (mut home, hosts) = (Sandbox::new(), [unique_host(), unique_host()]);
    standin(&home, "token new --out token").exits_with(0);
    let contacts = hosts.map(|host| format!("{host}:17400")).join(",");
    home.set([("STANDIN_TOKEN_FILE", "token"), ("STANDIN_PEERS", "2"), ("STANDIN_CONTACTS", &contacts)]);
    let start = |host| {
        let mut command = home.child_test(module_path!());
        command.env("STANDIN_LISTEN", format!("{host}:17400")).env("STANDIN_DATA_DIR", format!("{host}"));
        Process::spawn(&mut command)
    };
    let status = || standin(&home, &format!("status --peer {}:17401", hosts[0]));
    let first = start(hosts[0]);
    first.wait_for_text("kind=startup");
    status().exits(4, "Blocked (startup)");
    let _second = start(hosts[1]);
    poll(TIMEOUT, POLL, || status().stdout().contains("node-2").then_some(())).unwrap();
}

#[test]
fn cancelling_ends_a_program_that_is_busy_outside_the_jobs_calls() {
    let mut home = Sandbox::new();
    home.set([("STANDIN_PEERS", "1")]);
    fs::write(home.path("busy"), "").unwrap();
    let process = Process::spawn(&mut home.child_test(module_path!()));
    process.wait_for_text("preparing");
    let listed =
        json(&standin(&home, &format!("jobs --json --dir standin-{}", rustix::process::getuid().as_raw())));
    standin(&home, &format!("cancel --job {}", listed["jobs"][0]["name"].as_str().unwrap())).exits_with(0);
    process.exits(70, "cancelled by developer");
}
