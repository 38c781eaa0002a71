//! A long job with long tasks, actors and stored values, on machines that live ten minutes on average.
//!
//! The network fails once, and once all machines are lost. The faults never depend on the cluster's state, and the job
//! gets no command.
//!
//! `make mission` runs this job with savepoints for two hours, or for `STANDIN_MISSION_MINUTES`. The use of memory and
//! disks must not grow.

use chaos_process::monotonic_us;
use serde_bytes::ByteBuf;
use standin::job::{Job, JobError, Settings, Stored, Task, TaskError};
use standin::testing::Prng;
use std::fs;
use std::ops::ControlFlow::{Break, Continue};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::{
    REGISTERS, ROUND, ScalingGroup, TASK_TIME, finish_with_registers, number, record, start_with_registers,
};
use crate::job_process::Process;

/// The program starts no round after this time, in [`monotonic_us`].
pub const END_US: &str = "MISSION_END_US";
const SAVEPOINTS: &str = "savepoints";
const MACHINES: usize = 11;
const TASKS_PER_ROUND: u64 = 22;
const SLOTS: usize = 3;
const STEPS: u64 = 180;
const PROGRESS_BYTES: usize = 16 << 10;
const VALUE_BYTES: usize = 2 << 20;
const MEAN_LIFE_S: u64 = 600;
const LATEST_REPLACEMENT_S: u64 = 60;
const WARM_UP_S: u64 = 15;
const OUTAGE: Duration = Duration::from_secs(300);
/// Enough for a round, the outage, a recovery, and the work since the last savepoint.
const LONGEST_ROUND: Duration = Duration::from_secs(1200);

/// Precedes the task and the number of a step that has been computed.
const STEP: &str = "computed step ";
/// The default of `savepoint-every`, and the time that a savepoint may take.
const ROLLBACK_STEPS: u64 = 120 + 30;
/// The steps that may be unsaved when a machine is lost, or when the network fails.
const UNSAVED_STEPS: u64 = 5;

type StoredSum = Stored<(u64, ByteBuf)>;

/// Bytes that can be neither compressed nor shared with those of another seed.
fn noise(seed: u64, length: usize) -> ByteBuf {
    let (mut random, mut bytes) = (Prng::new(seed), Vec::with_capacity(length));
    while bytes.len() < length {
        bytes.extend_from_slice(&random.any().to_le_bytes());
    }
    bytes.into()
}

/// Computes `STEPS * n * n` with saved progress, records `n` in an actor, and stores the sum.
async fn long_task(job: Job, n: u64, task: Task<u64>) -> Result<StoredSum, TaskError> {
    let (done, mut sum, _) = task.restore::<(u64, u64, ByteBuf)>()?.unwrap_or_default();
    for step in done..STEPS {
        sleep(TASK_TIME).await;
        sum += n * n;
        println!("{STEP}{n} {step}");
        task.save(&(step + 1, sum, noise(sum, PROGRESS_BYTES)))?;
    }
    record(&job, &(n % REGISTERS).to_string(), Some(n)).await?;
    Ok(task.store(&(sum, noise(sum, VALUE_BYTES)))?)
}

fn read_sum(value: &StoredSum, task: &Task<StoredSum>) -> Result<u64, TaskError> {
    let (sum, bytes) = task.read(value)?;
    if bytes == noise(sum, VALUE_BYTES) { Ok(sum) } else { Err(TaskError::permanent("the value is corrupt")) }
}

pub async fn program(disk: &Path, end_us: u64) -> Result<(), JobError> {
    let (mut settings, location) = (Settings::default(), disk.with_file_name(SAVEPOINTS));
    fs::create_dir_all(&location).unwrap();
    settings.savepoints = Some(location.display().to_string());
    let job = &start_with_registers(settings).await?;
    let step = |round: u64, total: u64| async move {
        println!("{ROUND}{round}");
        let (in_task, tasks) = (job.clone(), (round + 1) * TASKS_PER_ROUND);
        let compute = move |n, task| long_task(in_task.clone(), n, task);
        let values =
            job.run_async("compute", tasks - TASKS_PER_ROUND..tasks, compute).concurrency(SLOTS).await?;
        let total = total + job.run("read", values, read_sum).await?.iter().sum::<u64>();
        let is_last = job.once("is last", move || Ok(monotonic_us() >= end_us)).await?;
        Ok(if is_last { Break((tasks, total)) } else { Continue(total) })
    };
    let (tasks, total) = job.iterate("rounds", 0, step).await?;
    finish_with_registers(job, tasks, total).await
}

/// Files may disappear while they are counted.
fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

fn resident_bytes(process: &Process) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(size.trim_end_matches("kB").trim().parse::<u64>().ok()? << 10)
}

const RESOURCES: [&str; 3] = ["the memory of a process", "the disk of a machine", "the savepoint location"];

/// The highest current use of each of the [`RESOURCES`], in MiB.
fn usage(group: &ScalingGroup) -> [u64; 3] {
    let memory = group.instances.keys().filter_map(|host| resident_bytes(&group.processes[host])).max();
    let disk = group.instances.keys().map(|host| disk_bytes(&group.dir(*host))).max();
    [memory, disk, Some(disk_bytes(&group.sandbox.path(SAVEPOINTS)))].map(|bytes| bytes.unwrap_or(0) >> 20)
}

/// Steady growth would double a peak from the first half of the job to the second.
fn assert_flat(samples: &[[u64; 3]]) {
    let halves = <[_; 2]>::from(samples.split_at(samples.len() / 2));
    for (at, resource) in RESOURCES.into_iter().enumerate() {
        let [early, late] = halves.map(|half| half.iter().map(|sample| sample[at]).max().unwrap());
        println!("{resource}: at most {early} MiB in the first half, and {late} MiB in the second");
        assert!(early > 0 && 2 * late <= 3 * early, "{resource} grows");
    }
}

/// What the test has done to the machines.
#[derive(Default)]
struct Injected {
    lost: u64,
    /// How often a majority was missing or new, including the outage and the total loss.
    lost_majorities: u64,
    /// When the recently lost machines have been replaced and have their copies, in seconds.
    replaced_at: Vec<u64>,
}

impl Injected {
    fn lose(&mut self, now: u64, replaced_at: u64) {
        self.replaced_at.retain(|at| *at > now);
        self.replaced_at.push(replaced_at + WARM_UP_S);
        self.lost += 1;
        self.lost_majorities += u64::from(self.replaced_at.len() == MACHINES / 2 + 1);
    }

    /// A recovery restarts the survivors, and repeats the work since the last savepoint. Apart from that, a process
    /// restarts only if a replacement took its node id while it was cut off.
    fn assert_waste_is_bounded(&self, group: &ScalingGroup, failed: &[Process], tasks: u64) {
        let count = |text: &str| -> u64 {
            let all = group.processes.values().chain(failed);
            all.map(|process| process.output().matches(text).count() as u64).sum()
        };
        let (recoveries, restarts) = (count("claimed the next generation"), failed.len() as u64);
        let repeated = count(STEP).checked_sub(tasks * STEPS).expect("every step is computed");
        println!("{recoveries} recoveries, {restarts} restarts, {repeated} repeated steps");
        assert!((1..=self.lost_majorities).contains(&recoveries), "of {}", self.lost_majorities);
        assert!(restarts <= (self.lost_majorities - 1) * MACHINES as u64 + 1);
        // During the outage, tasks continue without saving, and a recovery discards that work too.
        let rollbacks = self.lost_majorities * ROLLBACK_STEPS + STEPS.min(OUTAGE.as_secs());
        assert!(repeated <= self.lost * SLOTS as u64 * UNSAVED_STEPS + rollbacks * TASKS_PER_ROUND);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_the_mission_succeeds_without_an_operator() {
    let minutes = number("STANDIN_MISSION_MINUTES").unwrap_or(120);
    assert!(
        (40..=120).contains(&minutes),
        "the faults need 40 minutes, and the subnet has addresses for 120"
    );
    let (begin, seconds) = (Instant::now(), 60 * minutes);
    let (outage, total_loss) = (seconds * 2 / 5..seconds * 2 / 5 + OUTAGE.as_secs(), seconds * 7 / 10);
    let end_us = monotonic_us() + 1_000_000 * seconds;
    let mut group = ScalingGroup::launch_all(MACHINES, (END_US, end_us.to_string())).await;
    let mut random = Prng::new(number("STANDIN_SEED").unwrap_or(0));
    let (mut launches, mut samples, mut failed) = (vec![], vec![], vec![]);
    let (mut round, mut round_began, mut injected) = (0, begin, Injected::default());
    for second in 1.. {
        tokio::time::sleep_until(begin + Duration::from_secs(second)).await;
        if second == outage.start || second == outage.end {
            group.switch.set_forwarding(second == outage.end);
            injected.lost_majorities += u64::from(second == outage.start);
        }
        // The last replacement must arrive while the job still runs.
        let hosts = group.instances.keys().filter(|_| second + 2 * LATEST_REPLACEMENT_S < seconds);
        for host in Vec::from_iter(hosts.copied()) {
            if second == total_loss || random.below(MEAN_LIFE_S) == 0 {
                group.destroy(host);
                let delay = random.below(LATEST_REPLACEMENT_S + 1);
                launches.push(Instant::now() + Duration::from_secs(delay));
                injected.lose(second, second + delay);
            }
        }
        failed.extend(group.supervise(&mut launches).await);
        if group.round() > round {
            round = group.round();
            round_began = Instant::now();
        }
        assert!(round_began.elapsed() < LONGEST_ROUND, "the job stalls in round {round}");
        if second % 20 == 0 {
            let sample = usage(&group);
            println!(
                "{second} s: round {}, {} machines, {sample:?} MiB",
                group.round(),
                group.instances.len()
            );
            samples.push(sample);
        }
        if launches.is_empty() && !group.processes.values().any(Process::is_running) {
            break;
        }
    }
    assert!(begin.elapsed().as_secs() >= seconds && group.instances.len() == MACHINES);
    group.check_result((round + 1) * TASKS_PER_ROUND, STEPS);
    println!("{} rounds; {} machines lost", round + 1, injected.lost);
    injected.assert_waste_is_bounded(&group, &failed, (round + 1) * TASKS_PER_ROUND);
    assert_flat(&samples);
}
