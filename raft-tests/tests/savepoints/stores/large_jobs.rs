//! Jobs with large data on real processes: their memory, disk writes and uploads, and their savepoints under faults.
//!
//! `STANDIN_MEASURE_MB` sets the size of the data, which is incompressible. Temporary files need about three times that
//! size, or four times with savepoints.

use serde::{Deserialize, Serialize};
use standin::job::{Job, JobError};
use standin::testing::Prng;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use std::{env, fs};
use tokio::time::{Instant, sleep, sleep_until};

use super::fleet::{FOLDER, Fleet, start_job};
use super::proxy::{Action, Proxy, content_length};
use super::server::Server;
use super::size_from;
use crate::job_process::{Signal, poll};
use crate::support::PAST_LEASES;
use crate::support::bulk::noise;
use crate::support::usage::{bytes_written, peak_memory};

const PROGRAM: &str = "TEST_PROGRAM";
const MB: usize = 1_000_000;
const TASKS: u64 = 400;
const SAVEPOINTS: u64 = 20;
const CHANGES: u64 = 20;
const POLL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(1500);
/// A slow or failing store must not cause a recovery.
const RECOVER_AFTER: (&str, &str) = ("STANDIN_RECOVER_AFTER", "30s");

/// Each `length` is the size of one block, state or result, in bytes.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Program {
    Shuffle { tasks: u64, length: usize },
    Mutate { length: usize },
    Grow { length: usize },
    Produce { length: usize, task_time: Duration },
}

/// A sum of these depends on the contents and the number of every block, but not on their order.
fn checksum(number: u64, block: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(number);
    hasher.write(block);
    hasher.finish() >> 24
}

fn expected_sum(blocks: u64, length: usize) -> u64 {
    (0..blocks).map(|n| checksum(n, &noise(n, length))).sum()
}

async fn shuffle(job: &Job, tasks: u64, length: usize) -> Result<u64, JobError> {
    let split = job.run("split", 0..tasks, move |source, task| {
        let blocks = (0..tasks).map(|target| task.store(&noise(target * tasks + source, length)));
        Ok(blocks.collect::<Result<Vec<_>, _>>()?)
    });
    let rows = split.concurrency(1).await?;
    let columns = (0..rows.len()).map(|target| Vec::from_iter(rows.iter().map(|row| row[target].clone())));
    let merge = job.run("merge", columns, move |blocks, task| {
        (task.index() as u64 * tasks..)
            .zip(blocks)
            .map(|(n, block)| Ok(checksum(n, &task.read(block)?)))
            .sum()
    });
    let sums: Vec<u64> = merge.concurrency(1).await?;
    Ok(sums.iter().sum())
}

/// Overwrites a contiguous 1% of the state, at a different offset in each step.
fn change(state: &mut [u8], step: u64) {
    let length = state.len() / 100;
    state[step as usize * 37 % 100 * length..][..length].copy_from_slice(&noise(step + 1, length));
}

/// Waits for a file that the test creates in its sandbox.
async fn permission(name: &str) {
    while !env::temp_dir().join(name).exists() {
        sleep(POLL).await;
    }
}

async fn mutate(job: &Job, length: usize) -> Result<u64, JobError> {
    let stage = job.run_async("mutate", [()], move |(), task| async move {
        let (done, mut state) = task.restore()?.unwrap_or_else(|| (0, noise(0, length)));
        for step in done..=CHANGES {
            permission(&step.to_string()).await;
            change(&mut state, step);
            task.force_save(&(step + 1, state.clone()))?;
            eprintln!("executed {step}");
        }
        permission("end").await;
        Ok(checksum(0, &state))
    });
    Ok(stage.await?[0])
}

/// Runs a stage whose tasks return the blocks with these numbers.
async fn produce(job: &Job, blocks: Range<u64>, length: usize, task_time: Duration) -> Result<u64, JobError> {
    let stage = job.run_async(&format!("produce-{}", blocks.start), blocks.clone(), move |n, _| async move {
        eprintln!("executed {n}");
        sleep(task_time).await;
        Ok(noise(n, length))
    });
    let (mut results, mut sum) = (stage.concurrency(1).results(), 0);
    while let Some((index, block)) = results.next().await.transpose()? {
        let n = blocks.start + index as u64;
        eprintln!("received {n}");
        sum += checksum(n, &block);
    }
    Ok(sum)
}

async fn grow(job: &Job, length: usize) -> Result<u64, JobError> {
    let (mut sum, tasks) = (0, TASKS / SAVEPOINTS);
    for round in 0..SAVEPOINTS {
        sum += produce(job, round * tasks..(round + 1) * tasks, length, Duration::ZERO).await?;
        // A task requests the savepoint, so that only one process does.
        let peer = job.peer().clone();
        let save = job.run_async(&format!("save-{round}"), [()], move |(), _| {
            let peer = peer.clone();
            async move { Ok(peer.savepoint(TIMEOUT).await?) }
        });
        save.await?;
    }
    Ok(sum)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test: other tests start it as their child process"]
async fn child_process() -> Result<(), JobError> {
    let program = env::var(PROGRAM).expect("this is not a test; other tests start it");
    let job = start_job().await?;
    permission("start").await;
    let result = match serde_json::from_str(&program).unwrap() {
        Program::Shuffle { tasks, length } => shuffle(&job, tasks, length).await?,
        Program::Mutate { length } => mutate(&job, length).await?,
        Program::Grow { length } => grow(&job, length).await?,
        Program::Produce { length, task_time } => produce(&job, 0..TASKS, length, task_time).await?,
    };
    eprintln!("the result is {result}");
    // The job stays unfinished, so that the test can inspect the process and recover the results.
    job.result().await
}

fn numbers_after(prefix: &str, log: &str) -> Vec<u64> {
    let lines = log.split_inclusive('\n');
    lines.filter_map(|line| line.strip_prefix(prefix)?.strip_suffix('\n')?.parse().ok()).collect()
}

impl Fleet {
    fn permit(&self, name: &str) {
        fs::write(self.sandbox.path(name), "").unwrap();
    }

    fn launch(&mut self, program: Program) {
        self.sandbox.set([(PROGRAM, serde_json::to_string(&program).unwrap())]);
        self.replenish();
    }

    /// Starts the missing machines, and returns the time at which the cluster was complete.
    async fn run(&mut self, program: Program) -> Instant {
        self.launch(program);
        self.all_vote().await;
        self.permit("start");
        Instant::now()
    }

    fn usage(&self, of: fn(u32) -> usize) -> Vec<usize> {
        self.machines.iter().map(|machine| of(machine.process.id())).collect()
    }

    fn print_usage(&self, what: &str, begun: Instant) {
        let memory = self.usage(|pid| peak_memory(pid) / MB);
        println!("{what} took {:.1?}; peak memory of each process: {memory:?} MB", begun.elapsed());
    }

    fn assert_result(&self, expected: u64) {
        for process in self.machines.iter().map(|machine| &machine.process) {
            let result = poll(TIMEOUT, POLL, || {
                assert!(process.is_running());
                numbers_after("the result is ", &process.output()).pop()
            });
            assert_eq!(result, Some(expected));
        }
    }

    fn all_logs(&self) -> String {
        self.past_logs.clone() + &self.logs()
    }

    /// Counts distinct names, because a savepoint can be logged again after a change of leader.
    fn savepoints(&self) -> usize {
        let logs = self.all_logs();
        let lines = logs.lines().filter(|line| line.contains("took a savepoint"));
        BTreeSet::from_iter(lines.filter_map(|line| line.split('"').nth(1))).len()
    }

    /// Replaces all machines and disks, checks the result, and returns the tasks that the new machines have executed.
    fn recover(&mut self, program: Program, expected: u64) -> Vec<u64> {
        self.destroy(self.machines.len());
        let begun = Instant::now();
        self.launch(program);
        self.assert_result(expected);
        self.print_usage(
            "finishing after the loss of all machines, with the waits for `recover-after`,",
            begun,
        );
        numbers_after("executed ", &self.logs())
    }
}

/// Each process runs one task at a time, which stores or reads 100 MB.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_the_memory_of_a_shuffle() {
    let tasks = size_from("STANDIN_MEASURE_MB", 1000).div_ceil(100);
    let length = 100 * MB / tasks as usize;
    let expected = expected_sum(tasks * tasks, length);
    let mut fleet = Fleet::new(3, module_path!());
    let begun = fleet.run(Program::Shuffle { tasks, length }).await;
    fleet.assert_result(expected);
    fleet.print_usage(&format!("a shuffle of {} MB", tasks * 100), begun);
    assert!(fleet.usage(peak_memory).iter().all(|bytes| *bytes < 500 * MB));
}

/// Each process holds one copy. The figures include all its writes, such as those of the Raft log.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_the_writes_for_a_small_change_of_progress() {
    let length = size_from("STANDIN_MEASURE_MB", 50) as usize * MB;
    let mut fleet = Fleet::new(3, module_path!());
    fleet.run(Program::Mutate { length }).await;
    let written_since = |before: &[usize]| {
        Vec::from_iter(fleet.usage(bytes_written).iter().zip(before).map(|(now, before)| now - before))
    };
    // Without the wait, a save could replace the previous one before that is written.
    let save = async |step: u64, changed: usize| {
        let before = fleet.usage(bytes_written);
        fleet.permit(&step.to_string());
        let is_written = async || written_since(&before).iter().all(|bytes| *bytes >= changed);
        fleet.wait_until("every copy is written", is_written).await;
    };
    save(0, length).await;
    sleep(PAST_LEASES).await;
    let (before, begun) = (fleet.usage(bytes_written), Instant::now());
    for step in 1..=CHANGES {
        save(step, length / 100).await;
    }
    fleet.print_usage(&format!("saving {CHANGES} changes"), begun);
    sleep(PAST_LEASES).await;
    for bytes in written_since(&before).iter().map(|total| total / CHANGES as usize) {
        let percent = 100.0 * bytes as f64 / length as f64;
        println!("a process wrote {bytes} bytes per change: {percent:.2}% of {} MB", length / MB);
        // Whole chunks are written, which exceeds 5% of a small state.
        assert!(percent < 5.0 || length < 50 * MB);
    }

    // The task's machine is destroyed, so the result comes from a copy.
    fleet.machines.sort_by_key(|machine| !machine.process.stderr().contains("\nexecuted "));
    fleet.destroy(1);
    fleet.permit("end");
    let mut expected = noise(0, length);
    (0..=CHANGES).for_each(|step| change(&mut expected, step));
    fleet.assert_result(checksum(0, &expected));
    assert_eq!(numbers_after("executed ", &fleet.logs()), [0; 0], "saved steps ran again");
}

#[derive(Default)]
struct Traffic {
    requests: AtomicUsize,
    failed: AtomicUsize,
    uploaded_bytes: AtomicUsize,
}

async fn counting_proxy(server: &Server, failing_percent: u64) -> (Proxy, Arc<Traffic>) {
    let (proxy, traffic) = (Proxy::start(Some(server.address())).await, Arc::<Traffic>::default());
    let (mut random, counted) = (Prng::new(1), traffic.clone());
    proxy.set(move |request| {
        counted.requests.fetch_add(1, Relaxed);
        counted.uploaded_bytes.fetch_add(content_length(request), Relaxed);
        if random.any() % 100 >= failing_percent {
            return Action::Forward;
        }
        match counted.failed.fetch_add(1, Relaxed) % 3 {
            0 => Action::Refuse(500, "InternalError"),
            1 => Action::Refuse(503, "SlowDown"),
            _ => Action::Disconnect,
        }
    });
    (proxy, traffic)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make measure"]
async fn measure_needs_seaweedfs_the_uploads_for_growing_results() {
    let total = size_from("STANDIN_MEASURE_MB", 200) as usize * MB;
    let length = total / TASKS as usize;
    let (expected, server) = (expected_sum(TASKS, length), Server::start().await);
    let (proxy, traffic) = counting_proxy(&server, 0).await;
    let mut fleet =
        Fleet::new(3, module_path!()).with_savepoints(&format!("http://{}", proxy.address), "24h");
    fleet.sandbox.set([RECOVER_AFTER]);
    let begun = fleet.run(Program::Grow { length }).await;
    fleet.assert_result(expected);
    fleet.print_usage(&format!("a job with {} MB of results", total / MB), begun);
    let (savepoints, uploaded) = (fleet.savepoints(), traffic.uploaded_bytes.load(Relaxed));
    let ratio = uploaded as f64 / total as f64;
    println!("{savepoints} savepoints uploaded {uploaded} bytes: {ratio:.3} times the results");
    assert!(savepoints as u64 >= SAVEPOINTS && uploaded >= total);
    assert_eq!(fleet.recover(Program::Grow { length }, expected), [0; 0], "saved tasks ran again");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_seaweedfs_savepoints_complete_despite_failing_requests_and_departures() {
    const PERIOD: Duration = Duration::from_secs(30);
    let length = size_from("STANDIN_MEASURE_MB", 200) as usize * MB / TASKS as usize;
    let (expected, server) = (expected_sum(TASKS, length), Server::start().await);
    let (proxy, traffic) = counting_proxy(&server, 5).await;
    let mut fleet = Fleet::new(5, module_path!()).with_savepoints(&format!("http://{}", proxy.address), "5s");
    fleet.sandbox.set([RECOVER_AFTER]);
    let begun = fleet.run(Program::Produce { length, task_time: Duration::from_secs(4) }).await;
    for departure in 1..=6 {
        let before = fleet.savepoints();
        sleep_until(begun + departure * PERIOD).await;
        let completed = fleet.savepoints() - before;
        println!("{completed} savepoints completed in the period before departure {departure}");
        assert!(completed > 0);
        let oldest = &fleet.machines[0].process;
        oldest.signal(if departure % 2 == 0 { Signal::KILL } else { Signal::TERM });
        oldest.wait_for_exit();
        fleet.destroy(1);
        fleet.replenish();
    }
    let saved = BTreeSet::from_iter(numbers_after("received ", &fleet.logs()));
    // The next savepoint may have begun before the last of these results.
    let before = fleet.savepoints();
    fleet.wait_until("the results are saved", async || fleet.savepoints() >= before + 2).await;
    fleet.print_usage(&format!("running with {} savepoints", fleet.savepoints()), begun);
    assert!(!server.keys(&format!("{FOLDER}/packs")).await.is_empty(), "there are no shared packs");
    assert!(!fleet.all_logs().contains("restored the cluster"), "a departure has caused a recovery");

    let executed = fleet.recover(Program::Produce { length, task_time: Duration::ZERO }, expected);
    println!("{} of {} requests failed", traffic.failed.load(Relaxed), traffic.requests.load(Relaxed));
    assert!(traffic.failed.load(Relaxed) > 0);
    let (earlier, later) = (numbers_after("executed ", &fleet.past_logs).len(), executed.len());
    println!(
        "{TASKS} tasks: {earlier} executions before the loss, at least {} saved, {later} after it",
        saved.len()
    );
    assert!(!saved.is_empty() && later > 0, "the loss must interrupt the job");
    assert_eq!(executed.iter().find(|task| saved.contains(task)), None, "a saved task ran again");
}
