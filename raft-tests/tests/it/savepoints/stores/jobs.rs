//! A job on real processes and a real server, whose machines and disks are destroyed.

use clap::Parser;
use standin::Peer;
use standin::identity::Token;
use standin::job::{Job, JobError, Settings};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::DEADLINE;
use super::proxy::{Action, Proxy};
use super::server::{BUCKET, SECRET_KEY, Server, options};
use crate::job_process::{Process, Sandbox, Signal, unique_host};

/// Names a file with the number of steps that tasks may have done. A test raises it to let the job proceed.
const LIMIT_FILE: &str = "TEST_LIMIT_FILE";
const FOLDER: &str = "job";
const TASKS: u64 = 4;
const STEPS: u64 = 50;
const POLL: Duration = Duration::from_millis(50);

/// The result depends on the order of the steps, and changes if one is skipped or repeated.
fn step(state: u64, number: u64) -> u64 {
    state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(number)
}

fn seed(task: u64) -> u64 {
    task * task + 1
}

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
        sleep(4 * POLL).await;
    }
}

async fn program(limit_file: PathBuf) -> Result<Vec<u64>, JobError> {
    eprintln!("main starts in process {}", std::process::id());
    let job = Job::start_with(Arguments::parse_from(["job"]).settings, |peer| peer).await?;
    tokio::spawn(log_voters(job.peer().clone()));
    let seeds = job.run("seeds", 0..TASKS, |task, _| {
        eprintln!("computed the seed of {task}");
        Ok(seed(*task))
    });
    let chains = job.run_async("chains", seeds.await?, move |seed, task| {
        let limit_file = limit_file.clone();
        async move {
            let (mut done, mut state) = task.restore()?.unwrap_or((0, seed));
            eprintln!("a task starts at step {done}");
            while done < STEPS {
                sleep(POLL).await;
                if done < fs::read_to_string(&limit_file)?.parse().unwrap_or(0) {
                    (done, state) = (done + 1, step(state, done));
                    eprintln!("task {} has done {done} steps", task.index());
                }
                task.save(&(done, state))?;
            }
            Ok(state)
        }
    });
    let results = chains.concurrency(4).await?;
    job.finish(results).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test: other tests start it as their child process"]
async fn child_process() {
    let limit_file = std::env::var_os(LIMIT_FILE).expect("this is not a test; other tests start it");
    let logger = tracing_subscriber::fmt().with_env_filter("info,openraft=off").with_ansi(false);
    logger.with_writer(std::io::stderr).init();
    eprintln!("the result is {:?}", program(limit_file.into()).await.unwrap());
}

/// A process and its disk.
struct Machine {
    process: Process,
    _disk: TempDir,
}

/// Identical machines without names, as a cloud provides them.
struct Fleet {
    machines: Vec<Machine>,
    size: usize,
    server: Server,
    sandbox: Sandbox,
}

impl Fleet {
    fn new(size: usize, server: Server, endpoint: &str, trusted: &Path) -> Self {
        let mut sandbox = Sandbox::new();
        sandbox.set(options(endpoint, SECRET_KEY));
        sandbox.set([
            ("STANDIN_TOKEN", Token::generate().unwrap().expose()),
            ("STANDIN_PEERS", size.to_string()),
            ("STANDIN_DATA_DIR", "data".to_owned()),
            ("STANDIN_CLIENTS", "off".to_owned()),
            ("STANDIN_SAVEPOINTS", format!("s3://{BUCKET}/{FOLDER}")),
            ("STANDIN_SAVEPOINT_EVERY", "1s".to_owned()),
            ("STANDIN_RECOVER_AFTER", "5s".to_owned()),
            ("SSL_CERT_FILE", trusted.display().to_string()),
            (LIMIT_FILE, sandbox.path("limit").display().to_string()),
        ]);
        let fleet = Self { machines: vec![], size, server, sandbox };
        fleet.allow_steps(0);
        fleet
    }

    /// Starts the missing machines, with empty disks and new addresses. They know only each other's addresses.
    fn replenish(&mut self) {
        let addresses: Vec<String> =
            (self.machines.len()..self.size).map(|_| format!("{}:17400", unique_host())).collect();
        for address in &addresses {
            let disk = tempfile::tempdir().unwrap();
            let mut command = self.sandbox.child_test(module_path!());
            command.env("STANDIN_LISTEN", address).env("STANDIN_CONTACTS", addresses.join(","));
            let process = Process::spawn(command.current_dir(&disk)).only_stderr().forbid(SECRET_KEY);
            self.machines.push(Machine { process, _disk: disk });
        }
    }

    /// Kills the first `count` machines without notice, and deletes their disks.
    fn destroy(&mut self, count: usize) {
        println!("before the destruction:\n{}", self.logs());
        self.machines[..count].iter().for_each(|victim| victim.process.signal(Signal::KILL));
        self.machines.drain(..count);
    }

    fn allow_steps(&self, steps: u64) {
        fs::write(self.sandbox.path("limit"), steps.to_string()).unwrap();
    }

    fn logs(&self) -> String {
        self.machines.iter().map(|machine| machine.process.stderr()).collect::<Vec<_>>().join("\n-----\n")
    }

    async fn wait_until(&self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        let end = Instant::now() + DEADLINE;
        while !holds().await {
            assert!(Instant::now() < end && !self.logs().contains("panicked"), "not in time: {what}");
            sleep(4 * POLL).await;
        }
    }

    /// Waits until the cluster is complete, so that no machine misses the end of the job and every loss counts.
    async fn all_vote(&self) {
        let sees_all = |machine: &Machine| {
            let log = machine.process.stderr();
            log.rsplit("main starts").next().unwrap().contains(&format!("{} machines vote", self.size))
        };
        self.wait_until("all machines vote", async || self.machines.iter().all(sees_all)).await;
    }

    /// Lets every task reach a step, and waits for savepoints that began after that.
    async fn advance_to(&self, steps: u64) {
        self.all_vote().await;
        self.allow_steps(steps);
        let has_arrived = |task| self.logs().contains(&format!("task {task} has done {steps} steps"));
        self.wait_until("the tasks proceed", async || (0..TASKS).all(has_arrived)).await;
        // The first one is older, the second one may have been in progress, and saving progress takes a moment.
        let (location, mut newest) = (self.server.location(FOLDER), BTreeSet::new());
        let has_new_savepoints = async || {
            let complete = location.list().await.into_iter().flatten().find(|s| s.problem.is_none());
            newest.extend(complete.map(|savepoint| savepoint.name));
            newest.len() >= 4
        };
        self.wait_until("savepoints are taken", has_new_savepoints).await;
    }

    /// Checks that work continued from a savepoint in which every task had done more than `steps`.
    fn assert_resumed(&self, log: &str, steps: u64) {
        let starts = log.lines().filter_map(|line| line.strip_prefix("a task starts at step ")?.parse().ok());
        let earliest: Option<u64> = starts.min();
        assert!(earliest > Some(steps), "a task started at step {earliest:?}");
        assert!(!log.contains("computed the seed"), "a result was computed again");
    }

    /// Lets the job run to its end, and checks the result on every machine.
    async fn finish(&self) {
        self.all_vote().await;
        self.allow_steps(STEPS);
        let expected: Vec<u64> = (0..TASKS).map(|task| (0..STEPS).fold(seed(task), step)).collect();
        for machine in &self.machines {
            machine.process.exits(0, &format!("the result is {expected:?}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_location_with_a_variable_in_its_url_is_refused() {
    let (empty_store, sandbox) = (Proxy::start(None).await, Sandbox::new());
    empty_store.set(|request| match request.contains("list-type") {
        true => Action::Refuse(200, ""),
        false => Action::Refuse(404, "NoSuchKey"),
    });
    for folder in ["$JOB", "jobs/${JOB}", "job-$(ID)"] {
        let mut command = sandbox.child_test(module_path!());
        command.envs(options(&format!("http://{}", empty_store.address), SECRET_KEY));
        command.envs([
            (LIMIT_FILE, "limit"),
            ("STANDIN_LISTEN", "127.0.0.1:0"),
            ("STANDIN_DATA_DIR", "data"),
        ]);
        command.env("STANDIN_TOKEN", Token::generate().unwrap().expose());
        command.env("STANDIN_SAVEPOINTS", format!("s3://{BUCKET}/{folder}"));
        let process = Process::spawn(&mut command);
        process.wait_for_exit();
        assert!(process.stderr().contains("contains a variable that was not expanded; write the full URL\n"));
    }
}

/// This job reaches the server through HTTPS.
#[tokio::test]
#[ignore = "make test: needs seaweedfs"]
async fn needs_seaweedfs_a_job_gives_its_result_after_all_machines_and_disks_were_destroyed_twice() {
    let server = Server::start().await;
    let (endpoint, certificate) = (server.https_endpoint(), server.certificate());
    let mut fleet = Fleet::new(3, server, &endpoint, &certificate);
    fleet.replenish();
    fleet.advance_to(20).await;
    assert!(fleet.logs().contains("computed the seed"));

    fleet.destroy(3);
    fleet.replenish();
    fleet.advance_to(40).await;
    fleet.assert_resumed(&fleet.logs(), 0);

    fleet.destroy(3);
    fleet.replenish();
    fleet.finish().await;
    fleet.assert_resumed(&fleet.logs(), 20);
}

/// These machines have no CA certificates, and reach the server through HTTP.
#[tokio::test]
#[ignore = "make test: needs seaweedfs"]
async fn needs_seaweedfs_survivors_of_a_destroyed_majority_restart_their_program_and_rejoin() {
    let server = Server::start().await;
    let endpoint = format!("http://{}", server.address());
    let mut fleet = Fleet::new(5, server, &endpoint, Path::new("/dev/null"));
    fleet.replenish();
    fleet.advance_to(20).await;

    fleet.destroy(3);
    let earlier: Vec<usize> = fleet.machines.iter().map(|survivor| survivor.process.stderr().len()).collect();
    let later = |fleet: &Fleet, at: usize| {
        fleet.machines[at].process.stderr().split_off(*earlier.get(at).unwrap_or(&0))
    };
    fleet.replenish();
    let has_restarted = |at| {
        later(&fleet, at).contains(&format!("main starts in process {}", fleet.machines[at].process.id()))
    };
    fleet.wait_until("the survivors restart", async || (0..2).all(has_restarted)).await;
    fleet.finish().await;
    fleet.assert_resumed(&(0..5).map(|at| later(&fleet, at)).collect::<String>(), 0);
}
