//! The unfinished jobs of `standin run` and `standin map` that each release has left, locally and on hosts.
//!
//! The jobs store digests of the commands in this file, so those commands and the tasks never change.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use standin::job::{Job, JobError, Settings, Task, TaskError};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use walkdir::WalkDir;

use super::Lab;
use super::map::StoppedAtEnd;
use crate::archive::Archive;
use crate::job_process::{Signal, TIMEOUT, poll};
use crate::run::{Desk, GATES, Launcher, POLL, die_with};

const LOCAL: Archive = Archive { file: "local-jobs.tar.zst", record: "local-jobs.json" };
const ON_HOSTS: Archive = Archive { file: "host-jobs.tar.zst", record: "host-jobs.json" };
/// The launcher's directory for jobs, and that of each host.
const STATE_DIRS: [&str; 4] =
    [".local/state/standin", "home of a/.standin", "home of b/.standin", "home of c/.standin"];
/// Resumed peers dial their old addresses, so no other test uses these ports or the next five.
const LOCAL_PORT: u16 = 17_500;
const HOST_PORT: u16 = 17_510;

/// The binary's arguments are a filter, so that this module can move.
const PROGRAM: &str = "#!/bin/sh\nexec \"$BINARY\" released::child_process --ignored --nocapture\n";
/// In the recording, task 2 is interrupted after a checkpoint, and task 3 fails.
const MAP_SCRIPT: &str = r#"echo "$1" >>"$TEST_GATES/runs"
case "$1 $PHASE" in
"2 recorded") echo checkpoint >"$TASK_CHECKPOINT.new"; mv "$TASK_CHECKPOINT.new" "$TASK_CHECKPOINT"
    touch "$TEST_GATES/waits"; sleep 120 ;;
"3 recorded") echo oops >&2; exit 1 ;;
esac
echo "$1 $PHASE" >"$TASK_OUT/$1"
echo "$1 $PHASE" $(cat "$TASK_CHECKPOINT" 2>/dev/null)"#;

/// Not a test: a process of the job.
#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    let gates = PathBuf::from(std::env::var_os(GATES).expect("this is not a test; other tests start it"));
    die_with(gates.clone());
    let ended = tokio::runtime::Runtime::new().unwrap().block_on(job(gates));
    ended.unwrap();
}

async fn job(gates: PathBuf) -> Result<(), JobError> {
    let job = Job::start_with(Settings::default(), |peer| peer).await?;
    let results = job.run("count", 1..=4, move |n, task| count(*n, task, &gates)).concurrency(4).await?;
    let results = Vec::from_iter(results.iter().map(|result| result.trim())).join(", ");
    println!("\nresults: {}", job.finish(results).await?);
    Ok(())
}

/// In the recording, task 2 is interrupted after it has added task 5 and saved its progress. The progress and the
/// results are too large to be stored in the scheduler.
fn count(n: u64, task: &Task<u64>, gates: &Path) -> Result<String, TaskError> {
    let phase = std::env::var("PHASE")?;
    File::options()
        .create(true)
        .append(true)
        .open(gates.join("runs"))?
        .write_all(format!("{n}\n").as_bytes())?;
    let progress = task.restore::<String>()?.unwrap_or_default();
    if n == 2 && phase == "recorded" {
        task.spawn(5)?;
        loop {
            task.save(&format!("{:20000}", "progress"))?;
            fs::write(gates.join("waits"), "")?;
            std::thread::park_timeout(POLL);
        }
    }
    fs::create_dir_all("out")?;
    fs::write(format!("out/{n}"), format!("{n} {phase}\n"))?;
    Ok(format!("{:20000}", format!("{n} {phase} {progress}")))
}

/// `record.json` in an archive: what the jobs' descriptions say about the machine that has recorded them.
#[derive(Serialize, Deserialize)]
struct RecordingMachine {
    root: String,
    host: String,
}

impl RecordingMachine {
    fn of(desk: &Desk) -> Self {
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap().trim().to_owned();
        Self { root: desk.0.root().canonicalize().unwrap().to_str().unwrap().to_owned(), host }
    }
}

/// A user's machine, and the hosts of its jobs, if any.
struct JobSite<'a> {
    desk: &'a Desk,
    port: Option<u16>,
    has_hosts: bool,
    /// `recorded` or `resumed`. Each result says in which phase it was computed.
    phase: &'static str,
}

impl JobSite<'_> {
    /// Variables that `--env` only forwards do not identify a job, so they carry what differs between the phases.
    fn command(&self, subcommand: &str) -> Command {
        let mut command = self.desk.0.command(env!("CARGO_BIN_EXE_standin"));
        command
            .arg(subcommand)
            .args(["--env", "SEED=7", "--env", GATES, "--env", "BINARY", "--env", "PHASE"]);
        command.env(GATES, self.desk.0.root()).env("PHASE", self.phase);
        command.env("BINARY", std::env::current_exe().unwrap());
        if self.has_hosts {
            command.arg("--hosts").arg(self.desk.path("hosts")).arg("-F").arg(self.desk.path("ssh-config"));
        }
        if self.has_hosts || subcommand == "run" {
            command.args(self.port.map(|port| format!("--port={port}")));
        }
        command
    }

    fn run(&self, options: &[&str]) -> Launcher {
        self.desk.write("job", PROGRAM);
        fs::set_permissions(self.desk.path("job"), Permissions::from_mode(0o755)).unwrap();
        let place = if self.has_hosts { ["--output", "out"] } else { ["-n", "3"] };
        Launcher::start(self.command("run").args(place).args(options).args(["./job", "an argument"]))
    }

    /// A map's name is a digest of its working directory, which must therefore exist on every machine.
    fn map(&self, options: &[&str]) -> Launcher {
        let mut command = self.command("map");
        command.current_dir("/").arg("--output").arg(self.desk.path("results")).args(options);
        Launcher::start(command.args([
            "--each",
            "n=1..4",
            "-j",
            "4",
            "--attempts",
            "1",
            "--shell",
            MAP_SCRIPT,
        ]))
    }

    fn jobs(&self, dir: &str) -> Vec<Value> {
        let mut command = self.desk.0.command(env!("CARGO_BIN_EXE_standin"));
        let output = command.args(["jobs", "--json", "--dir", dir]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["jobs"].as_array().unwrap().clone()
    }

    /// Starts a job, and stops it when so many tasks are done and task 2 waits.
    fn interrupt(&self, start: fn(&Self, &[&str]) -> Launcher, done: u64) {
        let launcher = start(self, &[]);
        self.desk.wait_for_files(&["waits"]);
        let is_ready = |job: &Value| {
            let tasks = self.desk.standin(&format!("tasks --json --job {}", job["name"].as_str().unwrap()));
            tasks.wait_for_exit();
            let report: Value = serde_json::from_str(&tasks.stdout()).unwrap_or_default();
            job["state"] == "running" && report["stages"][0]["done"] == done
        };
        poll(TIMEOUT, POLL, || self.jobs(STATE_DIRS[0]).into_iter().find(is_ready))
            .expect("the tasks finish");
        launcher.signal(Signal::INT);
        launcher.exits_with(130);
        if self.has_hosts {
            start(self, &["--stop"]).exits(0, &["the job is stopped"]);
        }
        fs::remove_file(self.desk.path("waits")).unwrap();
    }

    fn state_dirs(&self) -> &'static [&'static str] {
        if self.has_hosts { &STATE_DIRS } else { &STATE_DIRS[..1] }
    }

    fn record(&self, archive: &Archive) {
        let release = std::env::var("STANDIN_GOLDEN").expect("STANDIN_GOLDEN names the release");
        self.interrupt(Self::run, 3);
        self.interrupt(Self::map, 2);
        let packed = tempfile::tempdir().unwrap();
        for dir in self.state_dirs() {
            fs::create_dir_all(packed.path().join(dir)).unwrap();
            fs::rename(self.desk.path(dir), packed.path().join(dir)).unwrap();
        }
        // A map's program is the whole command. A later release replaces it with its own.
        for path in
            paths_below(packed.path()).iter().filter(|path| path.is_file() && path.ends_with("standin"))
        {
            fs::remove_file(path).unwrap();
        }
        let record = serde_json::to_string(&RecordingMachine::of(self.desk)).unwrap();
        fs::write(packed.path().join("record.json"), record + "\n").unwrap();
        archive.pack(packed.path(), &release);
    }

    /// Unpacks the jobs, and replaces the path and the host name of the machine that has recorded them.
    fn unpack(&self, archive: &Archive, release: &str) {
        archive.unpack(release, self.desk.0.root());
        let old: RecordingMachine = serde_json::from_str(&self.desk.read("record.json")).unwrap();
        let new = RecordingMachine::of(self.desk);
        for path in paths_below(self.desk.0.root()) {
            if path.ends_with("run.json") || path.ends_with("standin-job.json") {
                let [old_host, new_host] = [&old, &new].map(|it| format!("\"host\":{}", json!(it.host)));
                let text = fs::read_to_string(&path).unwrap();
                fs::write(&path, text.replace(&old.root, &new.root).replace(&old_host, &new_host)).unwrap();
            } else if path.ends_with(&old.host) && path.join("token").exists() && path.join("job").exists() {
                fs::rename(&path, path.with_file_name(&new.host)).unwrap();
            }
        }
    }

    /// The tasks that have run since the previous call.
    fn take_runs(&self) -> Vec<u64> {
        let mut runs = Vec::from_iter(self.desk.read("runs").lines().map(|n| n.parse().unwrap()));
        self.desk.write("runs", "");
        runs.sort_unstable();
        runs
    }

    /// Neither command needs the job's program, or changes what a resume does.
    fn attach_and_stop(&self) {
        let jobs = self.jobs(STATE_DIRS[0]);
        let name = jobs.iter().find(|job| job["program"] == "job").unwrap()["name"].as_str().unwrap();
        let attach = format!("run --hosts hosts -F ssh-config --attach {name}");
        self.desk
            .standin(&attach)
            .exits(1, &["watching the job", "[a] running 1 test", "has stopped the job"]);
        self.desk.standin(&format!("{attach} --stop")).exits(0, &["the job is stopped"]);
    }

    fn resume(&self, archive: &Archive, release: &str) {
        self.unpack(archive, release);
        for dir in self.state_dirs() {
            let jobs = self.jobs(dir);
            assert_eq!(Vec::from_iter(jobs.iter().map(|job| &job["state"])), ["stopped"; 2], "{jobs:?}");
        }
        let jobs = self.jobs(STATE_DIRS[0]);
        assert!(jobs.iter().any(|job| job["program"] == "job" && job["resume"].is_string()), "{jobs:?}");
        let files = |dir: &str| String::from_iter((1..=4).map(|n| self.desk.read(&format!("{dir}/{n}"))));

        if self.has_hosts {
            self.attach_and_stop();
        }
        let results = "results: 1 recorded, 2 resumed progress, 3 recorded, 4 recorded, 5 resumed\n";
        self.run(&["--resume"]).exits(0, &[results]);
        assert_eq!(self.take_runs(), [2, 5]);
        if self.has_hosts {
            assert_eq!(files("out"), "1 recorded\n2 resumed\n3 recorded\n4 recorded\n");
        }

        let map = self.map(&[]);
        map.exits_with(0);
        assert_eq!(map.stdout(), "1 recorded\n2 resumed checkpoint\n3 resumed\n4 recorded\n");
        assert_eq!(self.take_runs(), [2, 3]);
        assert_eq!(files("results"), "1 recorded\n2 resumed\n3 resumed\n4 recorded\n");
        for dir in self.state_dirs() {
            assert_eq!(self.jobs(dir), [] as [Value; 0], "{dir}");
        }
    }
}

/// Each directory comes after its contents.
fn paths_below(dir: &Path) -> Vec<PathBuf> {
    WalkDir::new(dir).contents_first(true).into_iter().map(|entry| entry.unwrap().into_path()).collect()
}

fn releases(archive: &Archive) -> Vec<String> {
    let releases = archive.releases();
    assert!(releases.contains(&"f4bc557".to_owned()), "{releases:?}");
    releases
}

#[test]
#[ignore = "make golden"]
fn record_local_jobs() {
    JobSite { desk: &Desk::new(), port: Some(LOCAL_PORT), has_hosts: false, phase: "recorded" }
        .record(&LOCAL);
}

#[test]
#[ignore = "make golden"]
fn record_jobs_on_hosts() {
    let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
    JobSite { desk: &lab.desk, port: Some(HOST_PORT), has_hosts: true, phase: "recorded" }.record(&ON_HOSTS);
}

#[test]
fn the_local_jobs_of_every_release_are_listed_and_resume_without_repeating_a_finished_task() {
    for release in releases(&LOCAL) {
        JobSite { desk: &Desk::new(), port: None, has_hosts: false, phase: "resumed" }
            .resume(&LOCAL, &release);
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_the_jobs_of_every_release_are_listed_and_resume_without_repeating_a_finished_task() {
    for release in releases(&ON_HOSTS) {
        let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
        let site = JobSite { desk: &lab.desk, port: Some(lab.port), has_hosts: true, phase: "resumed" };
        site.resume(&ON_HOSTS, &release);
    }
}
