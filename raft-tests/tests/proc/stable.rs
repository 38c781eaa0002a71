//! A job on stable and spot machines, in real processes.

use super::jobs::{ON_STABLE_MACHINE, Site};
use crate::job_process::{Process, Signal, wait_until};

fn steps_logged(processes: &[Process]) -> usize {
    processes.iter().map(|process| process.stderr().matches(" done\n").count()).sum()
}

/// The first machine is a spot machine. All eight are killed as soon as the job has begun on one of them.
#[test]
#[ignore = "make test-long"]
fn soak_a_job_continues_on_three_stable_machines_when_eight_others_are_killed_at_its_start() {
    let site = Site::new(11, "");
    let spot: Vec<Process> = (0..8).map(|at| site.start(at, "counts")).collect();
    let stable: Vec<Process> =
        (8..11).map(|at| site.start(at, &format!("counts{ON_STABLE_MACHINE}"))).collect();
    spot[0].wait_for_text("the job begins");
    spot.iter().for_each(|process| process.signal(Signal::KILL));
    let enough = steps_logged(&stable) + 60;
    wait_until("the stable machines continue", || steps_logged(&stable) >= enough);
    site.start(0, "counts").wait_for_text("the job begins");
}
