//! A job on stable and spot machines, in real processes.

use rustix::process::Signal;

use super::jobs::{JobProcess, ON_STABLE_MACHINE, Site, eventually};

fn steps_logged(processes: &[JobProcess]) -> usize {
    processes.iter().map(|process| process.log().matches(" done\n").count()).sum()
}

/// The first machine is a spot machine. All eight are killed as soon as the job has begun on one of them.
#[tokio::test]
#[ignore = "make test-long"]
async fn soak_a_job_continues_on_three_stable_machines_when_eight_others_are_killed_at_its_start() {
    let site = Site::new(11, "");
    let spot: Vec<JobProcess> = (0..8).map(|at| site.start(at, "counts")).collect();
    let stable: Vec<JobProcess> =
        (8..11).map(|at| site.start(at, &format!("counts{ON_STABLE_MACHINE}"))).collect();
    spot[0].logs("the job begins").await;
    spot.iter().for_each(|process| process.signal(Signal::KILL));
    let enough = steps_logged(&stable) + 60;
    eventually(async || (steps_logged(&stable) >= enough).then_some(()).ok_or_else(|| stable[0].log())).await;
    site.start(0, "counts").logs("the job begins").await;
}
