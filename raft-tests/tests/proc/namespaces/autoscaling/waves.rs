//! Spot capacity: random waves destroy machines, and their replacements take up to three minutes.
//!
//! The job has only a token, `contacts` and `peers`. The schedule of the waves never depends on the cluster's state.
//!
//! `make test-long-waves` destroys up to five of eleven machines at a time. No round of the job may take 90 seconds.
//! `STANDIN_WAVE_MINUTES` sets the duration (at most 50), and `STANDIN_SEED` selects the waves.

use chaos_process::monotonic_us;
use standin::job::{JobError, Settings};
use standin::testing::Prng;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::{
    REGISTERS, ROUND, ScalingGroup, TASK_TIME, finish_with_registers, number, record, start_with_registers,
};
use crate::job_process::{Process, Signal};

/// The program starts no round after this time, in [`monotonic_us`].
pub const END_US: &str = "AUTOSCALING_END_US";
const MACHINES: usize = 11;
const TASKS_PER_ROUND: u64 = 22;
const STEPS: u64 = 3;
const LATEST_REPLACEMENT_S: u64 = 180;
/// A new machine counts as missing for this long, in which it must get its vote and its copies.
const WARM_UP: Duration = Duration::from_secs(20);
/// The time between SIGTERM and the loss of a machine that gets notice.
const NOTICE: Duration = Duration::from_secs(3);
/// Much shorter than a replacement can take, so the job must not wait for one.
const LONGEST_ROUND: Duration = Duration::from_secs(90);

/// Task `n` computes `STEPS * n * n` with saved progress, and records `n` in an actor that has the default policy.
pub async fn program(end_us: u64) -> Result<(), JobError> {
    let job = &start_with_registers(Settings::default()).await?;
    let step = |round: u64, total: u64| async move {
        println!("{ROUND}{round}");
        let (in_task, tasks) = (job.clone(), (round + 1) * TASKS_PER_ROUND);
        let squares = job.run_async("squares", tasks - TASKS_PER_ROUND..tasks, move |n: u64, task| {
            let job = in_task.clone();
            async move {
                let (done, mut sum) = task.restore()?.unwrap_or((0, 0_u64));
                for step in done..STEPS {
                    sleep(TASK_TIME).await;
                    sum += n * n;
                    task.save(&(step + 1, sum))?;
                }
                record(&job, &(n % REGISTERS).to_string(), Some(n)).await?;
                Ok(sum)
            }
        });
        let total = total + squares.concurrency(2).await?.iter().sum::<u64>();
        let is_last = job.once("is last", move || Ok(monotonic_us() >= end_us)).await?;
        Ok(if is_last { Break((tasks, total)) } else { Continue(total) })
    };
    let (tasks, total): (u64, u64) = job.iterate("rounds", 0, step).await?;
    finish_with_registers(job, tasks, total).await
}

struct SpotMarket {
    group: ScalingGroup,
    random: Prng,
    begin: Instant,
    /// No machine is lost or launched after this time.
    end: Instant,
    /// When each missing machine is launched.
    launches: Vec<Instant>,
    /// When each replacement has warmed up.
    warm_at: Vec<Instant>,
    /// The processes that have failed, and were restarted.
    failed: Vec<Process>,
    round: u64,
    round_began: Instant,
    longest_round: Duration,
}

impl SpotMarket {
    /// Destroys random machines, so that at most a minority is missing.
    async fn wave(&mut self) {
        let missing = self.warm_at.iter().filter(|at| **at > Instant::now()).count();
        let mut victims = Vec::from_iter(self.group.instances.keys().copied());
        victims.sort_by_cached_key(|_| self.random.any());
        victims.truncate((MACHINES / 2 - missing).min(1 + self.random.below(MACHINES as u64 / 2) as usize));
        let has_notice = self.random.chance(30);
        println!("{:.0?}: {missing} missing, losing {victims:?}, notice: {has_notice}", self.begin.elapsed());
        if has_notice {
            victims.iter().for_each(|host| self.group.processes[host].signal(Signal::TERM));
            sleep(NOTICE).await;
        }
        for host in victims {
            self.group.destroy(host);
            let delay = Duration::from_secs(self.random.below(LATEST_REPLACEMENT_S + 1));
            let launch = self.end.min(Instant::now() + delay);
            self.launches.push(launch);
            self.warm_at.push(launch + WARM_UP);
        }
    }

    /// Supervises the machines for one second.
    async fn tend(&mut self) {
        sleep(Duration::from_secs(1)).await;
        let round = self.group.round();
        if round > self.round {
            self.round = round;
            self.round_began = Instant::now();
        }
        self.failed.extend(self.group.supervise(&mut self.launches).await);
        self.longest_round = self.longest_round.max(self.round_began.elapsed());
        assert!(self.longest_round < LONGEST_ROUND, "the job stalls in round {}", self.round);
    }

    fn check_result(&self) {
        let tasks = (self.round + 1) * TASKS_PER_ROUND;
        assert_eq!(self.group.instances.len(), MACHINES);
        self.group.check_result(tasks, STEPS);
        let logs: String = self.group.processes.values().chain(&self.failed).map(Process::stderr).collect();
        assert_eq!(logs.matches(" bootstrapped a cluster").count(), 1);
        // A slow process can lose its node id only if no member has returned from a pause for ten minutes.
        assert!(self.failed.len() <= 1 + self.begin.elapsed().as_secs() as usize / 600, "too many restarts");
        println!(
            "{tasks} tasks in {:.0?}; {} machines lost, {} processes restarted; longest round {:.0?}",
            self.begin.elapsed(),
            self.warm_at.len(),
            self.failed.len(),
            self.longest_round
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-long"]
async fn soak_needs_netns_an_unattended_job_survives_random_waves_and_late_replacements() {
    let minutes = number("STANDIN_WAVE_MINUTES").unwrap_or(30);
    assert!((1..=50).contains(&minutes), "the subnet has addresses for up to 50 minutes");
    let (begin, length) = (Instant::now(), WARM_UP + Duration::from_secs(60 * minutes));
    let end_us = monotonic_us() + (length + WARM_UP).as_micros() as u64;
    let mut market = SpotMarket {
        group: ScalingGroup::launch_all(MACHINES, (END_US, end_us.to_string())).await,
        random: Prng::new(number("STANDIN_SEED").unwrap_or(0)),
        begin,
        end: begin + length,
        launches: vec![],
        warm_at: vec![],
        failed: vec![],
        round: 0,
        round_began: begin,
        longest_round: Duration::ZERO,
    };
    let mut next_wave = Instant::now() + WARM_UP;
    while market.group.processes.values().any(Process::is_running) {
        if (next_wave..market.end).contains(&Instant::now()) {
            market.wave().await;
            next_wave += Duration::from_secs(5 + market.random.below(90));
        }
        market.tend().await;
    }
    market.check_result();
}
