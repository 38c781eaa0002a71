//! Tasks that use every core: they yield to their peer, and cost it no lease.

use standin::job::{Job, JobError};
use std::hint::black_box;
use std::process::Command;
use std::time::Duration;
use tokio::time::Instant;

use super::jobs::Site;

const BUSY_TIME: Duration = Duration::from_secs(600);
const MACHINES: usize = 3;
const STARTED: &str = "started task ";

/// The nice value of the calling thread, which a command inherits.
fn nice() -> i32 {
    String::from_utf8(Command::new("nice").output().unwrap().stdout).unwrap().trim().parse().unwrap()
}

fn tasks_per_machine() -> usize {
    2 * std::thread::available_parallelism().unwrap().get()
}

pub(super) async fn print_priorities(job: &Job) -> Result<(), JobError> {
    let in_task = job.map([()], |()| nice()).await?[0];
    eprintln!("nice values: {in_task} in the task, {} in the program", nice());
    Ok(())
}

/// The tasks fill only half of the slots, so a second attempt could start immediately.
pub(super) async fn saturate(job: &Job) -> Result<(), JobError> {
    let spin = |time: Duration| {
        let began = Instant::now();
        while began.elapsed() < time {
            black_box((0..100_000_u64).map(black_box).fold(0, u64::wrapping_add));
        }
    };
    let stage = job.map(0..MACHINES * tasks_per_machine(), move |n| {
        eprintln!("{STARTED}{n}");
        spin(BUSY_TIME);
    });
    stage.concurrency(2 * tasks_per_machine()).await.map(drop)
}

#[test]
fn tasks_have_a_lower_priority_than_their_peer_unless_that_is_disabled() {
    for (setting, increment) in [("", 10), ("nice-tasks = false", 0)] {
        let expected = format!("{} in the task, {} in the program", (nice() + increment).min(19), nice());
        Site::new(1, setting).start(0, "prints priorities").exits(0, &expected);
    }
}

/// The processes share this machine's cores, so each core has six tasks.
#[test]
#[ignore = "make test-long"]
fn soak_tasks_at_twice_the_core_count_are_not_repeated_and_restart_no_process() {
    let site = Site::new(MACHINES, "");
    let processes =
        site.start_all(["saturates"; MACHINES]).map(|process| process.with_timeout(BUSY_TIME * 2));
    let logs = processes.map(|process| process.exits_with(0)).join("\n");
    assert_eq!(logs.matches(STARTED).count(), MACHINES * tasks_per_machine(), "{logs}");
    assert_eq!(logs.matches("started as process").count(), MACHINES, "{logs}");
}
