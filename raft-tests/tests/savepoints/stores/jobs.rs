//! A job on real processes and a real server, whose machines and disks are destroyed.

use standin::identity::Token;
use standin::job::JobError;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

use super::fleet::{FOLDER, Fleet, start_job};
use super::proxy::{Action, Proxy};
use super::server::{BUCKET, SECRET_KEY, Server, options};
use crate::job_process::{Process, Sandbox};

/// Names a file with the number of steps that tasks may have done. A test raises it to let the job proceed.
const LIMIT_FILE: &str = "TEST_LIMIT_FILE";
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

async fn program(limit_file: PathBuf) -> Result<Vec<u64>, JobError> {
    let job = start_job().await?;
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
    eprintln!("the result is {:?}", program(limit_file.into()).await.unwrap());
}

impl Fleet {
    fn stepping(size: usize, endpoint: &str, trusted: &Path) -> Self {
        let mut fleet = Self::new(size, module_path!()).with_savepoints(endpoint, "1s");
        fleet.sandbox.set([("SSL_CERT_FILE", trusted), (LIMIT_FILE, &fleet.sandbox.path("limit"))]);
        fleet.allow_steps(0);
        fleet
    }

    fn allow_steps(&self, steps: u64) {
        fs::write(self.sandbox.path("limit"), steps.to_string()).unwrap();
    }

    /// Lets every task reach a step, and waits for savepoints that began after that.
    async fn advance_to(&self, server: &Server, steps: u64) {
        self.all_vote().await;
        self.allow_steps(steps);
        let has_arrived = |task| self.logs().contains(&format!("task {task} has done {steps} steps"));
        self.wait_until("the tasks proceed", async || (0..TASKS).all(has_arrived)).await;
        // The first one is older, the second one may have been in progress, and saving progress takes a moment.
        let (location, mut newest) = (server.location(FOLDER), BTreeSet::new());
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
#[ignore = "make test-all: needs seaweedfs"]
async fn needs_seaweedfs_a_job_gives_its_result_after_all_machines_and_disks_were_destroyed_twice() {
    let server = Server::start().await;
    let (endpoint, certificate) = (server.https_endpoint(), server.certificate());
    let mut fleet = Fleet::stepping(3, &endpoint, &certificate);
    fleet.replenish();
    fleet.advance_to(&server, 20).await;
    assert!(fleet.logs().contains("computed the seed"));

    fleet.destroy(3);
    fleet.replenish();
    fleet.advance_to(&server, 40).await;
    fleet.assert_resumed(&fleet.logs(), 0);

    fleet.destroy(3);
    fleet.replenish();
    fleet.finish().await;
    fleet.assert_resumed(&fleet.logs(), 20);
}

/// These machines have no CA certificates, and reach the server through HTTP.
#[tokio::test]
#[ignore = "make test-all: needs seaweedfs"]
async fn needs_seaweedfs_survivors_of_a_destroyed_majority_restart_their_program_and_rejoin() {
    let server = Server::start().await;
    let endpoint = format!("http://{}", server.address());
    let mut fleet = Fleet::stepping(5, &endpoint, Path::new("/dev/null"));
    fleet.replenish();
    fleet.advance_to(&server, 20).await;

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
