//! Tasks on real threads in real processes: signals, and the figures of docs/reference/scale.md.

use serde_bytes::ByteBuf;
use standin::job::{Job, JobError};
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;
use tokio::time::{Instant, sleep};

use super::jobs::{JOB_EXIT_STATUS, Site};
use crate::job_process::{Process, Signal, take_first};

const STEP: Duration = Duration::from_millis(50);

#[expect(clippy::disallowed_methods, reason = "it stands for a task's computation")]
fn compute(time: Duration) {
    std::thread::sleep(time);
}

pub(super) async fn program(job: &Job, name: &str) -> Result<(), JobError> {
    match name {
        "counts" => drop(count(job).await?),
        "hangs in a task" => {
            let hang = |(): &()| {
                eprintln!("the task hangs");
                compute(Duration::from_secs(3600));
            };
            job.map([()], hang).await?;
        }
        "prints priorities" => super::saturation::print_priorities(job).await?,
        "saturates" => super::saturation::saturate(job).await?,
        "measures" => measure(job).await?,
        _ => panic!("there is no program {name}"),
    }
    job.finish(()).await
}

/// One task that logs and saves each step, for an hour.
async fn count(job: &Job) -> Result<Vec<()>, JobError> {
    job.run("count", [()], |(), task| {
        for step in task.restore()?.unwrap_or(0_u32)..72_000 {
            compute(STEP);
            eprintln!("step {step} done");
            task.save(&(step + 1))?;
        }
        Ok(())
    })
    .await
}

fn steps(log: &str) -> Vec<u32> {
    log.lines().filter_map(|line| line.strip_prefix("step ")?.strip_suffix(" done")?.parse().ok()).collect()
}

/// Waits until one of the processes has logged so many steps, and takes it out.
fn counter(processes: &mut Vec<Process>, count: usize) -> Process {
    take_first(processes, |output| steps(output).len() >= count)
}

#[test]
fn a_signal_flushes_a_tasks_progress_and_a_restart_continues_from_there() {
    let site = Site::new(1, JOB_EXIT_STATUS);
    let first = counter(&mut vec![site.start(0, "counts")], 3);
    first.signal(Signal::TERM);
    let last = steps(&first.exits_with(143)).pop().unwrap();
    let second = counter(&mut vec![site.start(0, "counts")], 1);
    assert_eq!(steps(&second.stderr())[0], last + 1);
}

#[test]
fn a_task_that_hangs_does_not_keep_its_process_alive_after_a_signal() {
    let site = Site::new(1, "");
    let process = site.start(0, "hangs in a task");
    process.wait_for_text("the task hangs");
    process.signal(Signal::TERM);
    assert!(process.exits_with(1).contains("stopped by SIGTERM"));
}

#[tokio::test]
#[ignore = "make measure"]
async fn measure_what_a_kill_costs_a_task_that_saves() {
    for run in 0..8 {
        let site = Site::new(3, "");
        let mut processes = Vec::from(site.start_all(["counts"; 3]));
        let victim = counter(&mut processes, 40);
        sleep(STEP * 3 * run).await;
        victim.signal(Signal::KILL);
        let killed = Instant::now();
        let successor = counter(&mut processes, 1);
        let pause = killed.elapsed() - STEP;
        let lost = STEP * (steps(&victim.stderr()).pop().unwrap() + 1 - steps(&successor.stderr())[0]);
        println!("the task ran elsewhere after {pause:.2?}, and repeated {lost:?} of work");
    }
}

fn resident_megabytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<u64>().unwrap() / 1000
}

fn disk_megabytes() -> String {
    let output = std::process::Command::new("du").args(["-sm", "data"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().next().unwrap().to_owned()
}

async fn measure(job: &Job) -> Result<(), JobError> {
    let checkpointed =
        || job.peer().report().process.kinds.values().map(|kind| kind.checkpoint_bytes).sum::<u64>();
    job.map(0..100_u32, |n| *n).await?;
    for _ in 0..5 {
        let begun = Instant::now();
        job.map(0..10_000_u32, |n| n + 1).await?;
        eprintln!("figure: {:.0} tiny tasks a second", 10_000.0 / begun.elapsed().as_secs_f64());
    }
    let begun = Instant::now();
    for _ in 0..200 {
        job.map(0..8_u32, |n| n + 1).await?;
    }
    eprintln!("figure: {:.1?} for a round of 8 tiny tasks", begun.elapsed() / 200);

    let begun = Instant::now();
    job.map(0..32_u32, |n| compute(Duration::from_secs(if *n < 20 { 0 } else { 4 }))).concurrency(2).await?;
    eprintln!(
        "figure: {:.2} times the ideal time for long tasks after quick ones",
        begun.elapsed().as_secs_f64() / 8.0
    );

    let step = |round: u64, (): ()| async move {
        job.map(0..8, move |n| incompressible(round * 8 + n, 100_000)).await?;
        if round % 200 == 199 {
            eprintln!(
                "figure: round {round}: {} MB of memory, {} MB on disk",
                resident_megabytes(),
                disk_megabytes()
            );
        }
        Ok(if round < 999 { Continue(()) } else { Break(()) })
    };
    job.iterate("loop", (), step).await?;

    let (before, begun) = (checkpointed(), Instant::now());
    let mut results = job.map(0..32, |n| incompressible(*n, 4_000_000)).results();
    while results.next().await.transpose()?.is_some() {}
    let megabytes = (checkpointed() - before) as f64 / 1e6;
    eprintln!(
        "figure: {megabytes:.1} MB checkpointed here for 128 MB of results, in {:.1?}",
        begun.elapsed()
    );
    Ok(())
}

fn incompressible(seed: u64, bytes: usize) -> ByteBuf {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut out = Vec::with_capacity(bytes);
    while out.len() < bytes {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        out.extend_from_slice(&(state ^ (state >> 32)).to_le_bytes());
    }
    ByteBuf::from(out)
}

#[test]
#[ignore = "make measure"]
fn measure_the_cost_of_tasks_in_three_processes() {
    let site = Site::new(3, "");
    for (at, process) in site.start_all(["measures"; 3]).into_iter().enumerate() {
        let log = process.exits_with(0);
        log.lines()
            .filter_map(|line| line.strip_prefix("figure: "))
            .for_each(|line| println!("w{at}: {line}"));
    }
}
