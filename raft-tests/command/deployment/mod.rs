//! The files in examples/deploy, with a real job and the real `standin` command.

use clap::Parser;
use serde::{Deserialize, Serialize};
use standin::Placement;
use standin::actor::{Actor, Context, Handler, Kind};
use standin::job::{Job, JobError, Settings};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

use crate::Add;
use crate::job_process::child_test_arguments;

mod pods;

/// Names a file. The job finishes when the file contains `finish`, and fails when it contains `fail`.
pub const OUTCOME: &str = "TEST_OUTCOME";
/// The module whose child test runs the job.
pub const JOB_MODULE: &str = module_path!();

/// Has the default failover policy, so it runs again only if a deployment drains or replaces its machine.
#[derive(Serialize, Deserialize)]
struct Tally(u64);

impl Actor for Tally {
    const KIND: &'static str = "tally";
}

impl Handler<Add> for Tally {
    async fn handle(&mut self, Add(n): Add, ctx: &mut Context<Self>) -> u64 {
        self.0 += n;
        ctx.request_checkpoint();
        self.0
    }
}

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    settings: Settings,
}

async fn run_job(outcome: &Path) -> Result<u64, JobError> {
    let settings = Arguments::parse_from(["job"]).settings;
    let job = Job::start_with(settings, |peer| peer.kind(Kind::of::<Tally>().handles::<Add>())).await?;
    for key in ["0", "1", "2", "3", "4", "5"] {
        job.retry(|| job.peer().create_if_absent(key, Tally(0), Placement::Spread)).await?;
    }
    let requested = async {
        loop {
            match fs::read_to_string(outcome).unwrap_or_default().trim() {
                "finish" => return true,
                "fail" => return false,
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    };
    let finishes = tokio::select! {
        result = job.result() => return result,
        finishes = requested => finishes,
    };
    if finishes { job.finish(42).await } else { Err(job.fail("on request").await) }
}

/// Not a test: the job that the other tests deploy.
#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    let outcome = std::env::var_os(OUTCOME).expect("this is not a test; other tests start it");
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    // The library sets the exit status when the runtime is dropped.
    let result = tokio::runtime::Runtime::new().unwrap().block_on(run_job(Path::new(&outcome)));
    println!("the result is {}", result.unwrap());
}

fn in_repository(path: &str) -> PathBuf {
    std::env::current_dir().unwrap().join(path)
}

/// Runs a script from this directory in its own namespaces. lib.sh describes its environment.
fn run_scenario(script: &str) {
    let work = TempDir::new().unwrap();
    let arguments = child_test_arguments(JOB_MODULE).join(" ");
    let bin = work.path().join("bin");
    fs::create_dir(&bin).unwrap();
    // They are copied because a service's user cannot read the target directory.
    fs::copy(env!("CARGO_BIN_EXE_standin"), bin.join("standin")).unwrap();
    fs::copy(std::env::current_exe().unwrap(), bin.join("job-binary")).unwrap();
    fs::write(bin.join("job"), format!("#!/bin/sh\nexec \"$0-binary\" {arguments}\n")).unwrap();
    for path in [work.path(), &bin, &bin.join("job")] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let status = Command::new("unshare")
        .args(["--pid", "--kill-child", "--mount-proc", "--net", "--uts", "--ipc", "--cgroup", "bash"])
        .arg(in_repository("raft-tests/command/deployment").join(script))
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("JOB_ARGUMENTS", arguments)
        .env("WORK", work.path())
        .env("DEPLOY", in_repository("examples/deploy"))
        .env(OUTCOME, work.path().join("outcome"))
        .stdin(Stdio::null())
        .status();
    assert!(status.unwrap().success(), "{script} failed; see its output");
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_init_the_units_restart_drain_and_stop_a_job_under_systemd() {
    run_scenario("systemd.sh");
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_slurm_the_batch_job_survives_failures_and_requeues() {
    run_scenario("slurm.sh");
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_kubernetes_the_controllers_place_replace_and_end_the_pods() {
    run_scenario("kubernetes.sh");
}
