//! A run exits with status 0, or deletes something, only with evidence of a complete result.

use std::fs;

use super::{Lab, pids};
use crate::job_process::{Signal, wait_until};

fn wait_for_exit(lab: &Lab, at: usize) {
    wait_until("the process exits", || lab.job_dir(at).join("status").exists());
}

#[test]
#[ignore = "make test: needs sshd"]
fn needs_sshd_an_early_return_does_not_end_the_job() {
    let lab = Lab::new();
    lab.desk.prepend_to_program("[ \"${HOME##* }\" != a ] || export TEST_RETURNS_EARLY=1");
    let [_, crashing, _] = pids(&lab.start(&[]));
    lab.desk.write("return", "");
    wait_for_exit(&lab, 0);
    let run = lab.start(&[]);
    pids(&run);
    assert!(run.output().contains("reattaching"));
    Signal::KILL.send_to(crashing);
    run.expect("[b] was killed by signal 9; restarting", 1);
    lab.desk.write("go", "");
    run.exits(0, &["[c] sum 285\n"]);
}

#[test]
#[ignore = "make test: needs sshd"]
fn needs_sshd_a_job_has_finished_when_every_process_has_returned() {
    let lab = Lab::new();
    lab.desk.write("no-finish", "");
    pids(&lab.start(&[]));
    lab.desk.write("go", "");
    (0..3).for_each(|at| wait_for_exit(&lab, at));
    lab.start(&[]).exits(0, &["has ended while no launcher was attached"]);
    lab.start(&[]).exits(0, &["starting a new job", "The run has succeeded"]);
    lab.desk.start(&["-n", "3"]).exits_with(0);
    assert!(fs::exists(lab.job_dir(0).join("data")).unwrap());
}
