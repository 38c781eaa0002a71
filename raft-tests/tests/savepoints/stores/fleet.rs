//! Real processes that run a job, and that can be destroyed together with their disks.

use clap::Parser;
use standin::Peer;
use standin::identity::Token;
use standin::job::{Job, JobError, Settings};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::DEADLINE;
use super::server::{BUCKET, SECRET_KEY, options};
use crate::job_process::{Process, Sandbox, Signal, unique_host};

pub const FOLDER: &str = "job";
const POLL: Duration = Duration::from_millis(200);

/// Takes the settings from the environment, as `Job::start` does. The command line belongs to the test harness.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    settings: Settings,
}

async fn log_voters(peer: Peer) {
    let mut logged = 0;
    loop {
        let voters = peer.status().members.values().filter(|member| member.votes).count();
        if std::mem::replace(&mut logged, voters) != voters {
            eprintln!("{voters} machines vote");
        }
        sleep(POLL).await;
    }
}

/// Starts the job in a process of a [`Fleet`].
pub async fn start_job() -> Result<Job, JobError> {
    let logger = tracing_subscriber::fmt().with_env_filter("info,openraft=off").with_ansi(false);
    logger.with_writer(std::io::stderr).init();
    eprintln!("main starts in process {}", std::process::id());
    let job = Job::start_with(Arguments::parse_from(["job"]).settings, |peer| peer).await?;
    tokio::spawn(log_voters(job.peer().clone()));
    Ok(job)
}

/// A process and its disk.
pub struct Machine {
    pub process: Process,
    _disk: TempDir,
}

/// Identical machines without names, as a cloud provides them.
pub struct Fleet {
    pub machines: Vec<Machine>,
    size: usize,
    module: &'static str,
    /// The output of destroyed machines, which is printed if the test fails.
    pub past_logs: String,
    pub sandbox: Sandbox,
}

impl Fleet {
    /// The machines will run the test `child_process` of the module with this `module_path!()`.
    pub fn new(size: usize, module: &'static str) -> Self {
        let mut sandbox = Sandbox::new();
        sandbox.set([
            ("STANDIN_TOKEN", Token::generate().unwrap().expose()),
            ("STANDIN_PEERS", size.to_string()),
            ("STANDIN_DATA_DIR", "data".to_owned()),
            ("STANDIN_CLIENTS", "off".to_owned()),
        ]);
        Self { machines: vec![], size, module, past_logs: String::new(), sandbox }
    }

    pub fn with_savepoints(mut self, endpoint: &str, interval: &str) -> Self {
        self.sandbox.set(options(endpoint, SECRET_KEY));
        self.sandbox.set([
            ("STANDIN_SAVEPOINTS", format!("s3://{BUCKET}/{FOLDER}").as_str()),
            ("STANDIN_SAVEPOINT_EVERY", interval),
            ("STANDIN_RECOVER_AFTER", "5s"),
        ]);
        self
    }

    /// Starts the missing machines, with empty disks and new addresses. They know only each other's addresses.
    pub fn replenish(&mut self) {
        let addresses: Vec<String> =
            (self.machines.len()..self.size).map(|_| format!("{}:17400", unique_host())).collect();
        for address in &addresses {
            let disk = tempfile::tempdir().unwrap();
            let mut command = self.sandbox.child_test(self.module);
            command.env("STANDIN_LISTEN", address).env("STANDIN_CONTACTS", addresses.join(","));
            let process = Process::spawn(command.current_dir(&disk)).only_stderr().forbid(SECRET_KEY);
            self.machines.push(Machine { process, _disk: disk });
        }
    }

    /// Kills the first `count` machines without notice, and deletes their disks.
    pub fn destroy(&mut self, count: usize) {
        self.machines[..count].iter().for_each(|victim| victim.process.signal(Signal::KILL));
        self.past_logs
            .extend(self.machines.drain(..count).map(|victim| victim.process.stderr() + "\n-----\n"));
    }

    pub fn logs(&self) -> String {
        self.machines.iter().map(|machine| machine.process.stderr()).collect::<Vec<_>>().join("\n-----\n")
    }

    pub async fn wait_until(&self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        let end = Instant::now() + DEADLINE;
        while !holds().await {
            assert!(Instant::now() < end && !self.logs().contains("panicked"), "not in time: {what}");
            sleep(POLL).await;
        }
    }

    /// Waits until the cluster is complete, so that no machine misses the end of the job and every loss counts.
    pub async fn all_vote(&self) {
        let sees_all = |machine: &Machine| {
            let log = machine.process.stderr();
            log.rsplit("main starts").next().unwrap().contains(&format!("{} machines vote", self.size))
        };
        self.wait_until("all machines vote", async || self.machines.iter().all(sees_all)).await;
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("----- destroyed machines\n{}", self.past_logs);
        }
    }
}
