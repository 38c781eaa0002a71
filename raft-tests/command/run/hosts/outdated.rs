//! A finished job leaves its output and its exit status on the host, even when it is deleted. A resume or another job
//! must not report them as its own.

use std::fs;

use super::evidence::{imitate, send, single_host, wait_for_exit};
use super::{Lab, disconnect};
use crate::job_process::wait_until;
use crate::run::Launcher;

fn wait_for(gate: &str) -> String {
    format!("while [ -e hosts ] && [ ! -e {gate} ]; do sleep 0.1; done")
}

/// Starts a job that prints `result`, and finishes once the file `go` exists.
fn start_gated(lab: &Lab, options: &[&str], result: &str) -> Launcher {
    imitate(lab, "finished", &format!("echo {result}; cd \"$TEST_GATES\"; {}", wait_for("go")));
    let run = lab.start(options);
    run.expect(&format!("[a] {result}"), 1);
    run
}

fn finish_detached(lab: &Lab, options: &[&str], result: &str) {
    drop(start_gated(lab, options, result));
    lab.desk.write("go", "");
    wait_for_exit(lab, 0);
}

fn has_new_result(lab: &Lab) -> bool {
    fs::read_to_string(lab.job_dir(0).join("stdout")).unwrap().contains("new result")
}

/// Starts a resume with a new program. The login `paused` waits for the file `continue`, and the login `lost` loses its
/// connection. The first login is the survey, and the second announces the resume.
fn resume_until_login(lab: &Lab, options: &[&str], paused: usize, lost: Option<usize>) -> Launcher {
    // ssh runs this script after each login.
    let script = format!(
        "echo >>logins\nlogin=$(wc -l <logins)\n\
         if [ $login = {paused} ]; then : >paused; {}; fi\n\
         [ $login != {} ] || kill -s KILL $PPID\n",
        wait_for("continue"),
        lost.unwrap_or(0)
    );
    lab.desk.write("pause", &script);
    imitate(lab, "finished", "echo new result");
    let resume = lab.start(
        &[options, &["--resume", "-o", "PermitLocalCommand=yes", "-o", "LocalCommand=exec sh pause"]]
            .concat(),
    );
    wait_until("the resume has reached that login", || lab.desk.path("paused").exists());
    resume
}

fn assert_refused_after_deletion_by_launcher(login: usize, lost: Option<usize>) {
    let lab = single_host();
    let attached = start_gated(&lab, &[], "old result");
    let resume = resume_until_login(&lab, &[], login, lost);
    lab.desk.write("go", "");
    attached.exits_with(0);
    assert!(!lab.holds_job(0));

    lab.desk.write("continue", "");
    let output = resume.exits(1, &["another command has removed the job", "without --resume"]);
    assert!(!output.contains("old result") && !output.contains("stays on the hosts"), "{output}");
    lab.start(&[]).exits(0, &["[a] new result"]);
}

#[test]
#[ignore = "make test: needs sshd"]
fn needs_sshd_a_resume_does_not_report_the_result_of_a_job_that_is_deleted_meanwhile() {
    assert_refused_after_deletion_by_launcher(2, None);
}

#[test]
#[ignore = "make test: needs sshd"]
fn needs_sshd_a_resume_whose_announcement_is_lost_does_not_report_a_deleted_job() {
    assert_refused_after_deletion_by_launcher(3, Some(2));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_discard_at_any_step_of_a_resume_leaves_no_old_result() {
    for login in 2.. {
        let lab = single_host();
        finish_detached(&lab, &[], "old result");
        let resume = resume_until_login(&lab, &[], login, None);
        let has_run = has_new_result(&lab);
        lab.start(&["--stop", "--discard"]).exits_with(0);
        lab.desk.write("continue", "");
        let (status, output) = (resume.wait_for_exit(), resume.output());
        assert_eq!(status.success(), output.contains("[a] new result"), "login {login}: {output}");
        assert!(!output.contains("old result"), "login {login}: {output}");
        if has_run {
            break;
        }
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_deleted_result_from_before_a_resume_is_not_delivered() {
    let mut lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    imitate(&lab, "finished", "echo old result; [ $host = b ]");
    lab.start(&[]).exits_with(1);
    lab.servers[1] = None;
    finish_detached(&lab, &["--resume"], "new result");

    lab.boot(1);
    lab.desk.write("hosts", "b");
    lab.start(&["--stop", "--discard"]).exits_with(0);
    lab.desk.write("hosts", "a\nb");
    let output = lab.start(&[]).exits(0, &["[a] new result"]);
    assert!(!output.contains("old result"), "{output}");
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_resume_survives_a_lost_connection_at_any_step() {
    // This option adds a login before the start.
    let options = ["--output", "out"];
    for login in 2.. {
        let lab = single_host();
        finish_detached(&lab, &options, "old result");
        let resume = resume_until_login(&lab, &options, login, Some(login));
        let has_run = has_new_result(&lab);
        lab.desk.write("continue", "");
        if has_run {
            break;
        }
        let output = resume.exits(0, &["[a] new result"]);
        assert!(!output.contains("old result"), "login {login}: {output}");
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_result_stays_outdated_when_the_hosts_of_the_resume_delete_the_job() {
    let mut lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    finish_detached(&lab, &[], "old result");
    wait_for_exit(&lab, 1);
    fs::remove_file(lab.desk.path("go")).unwrap();
    lab.servers[1] = None;
    finish_detached(&lab, &["--resume"], "new result");
    lab.desk.write("hosts", "a");
    lab.start(&["--stop", "--discard"]).exits_with(0);

    lab.boot(1);
    lab.desk.write("hosts", "a\nb");
    let refused = lab.start(&[]).exits(1, &["--resume"]);
    let resumed = lab.start(&["--resume"]).exits(0, &["[b] new result"]);
    assert!(!(refused + &resumed).contains("old result"));
    assert!(!lab.holds_job(0) && !lab.holds_job(1));
}

#[test]
#[ignore = "make test: needs sshd"]
fn needs_sshd_a_launcher_that_reconnects_does_not_report_the_result_of_another_job() {
    let lab = single_host();
    let first = start_gated(&lab, &[], "old result");
    send("STOP", &first);
    disconnect(&first);
    imitate(&lab, "finished", "echo the result of the second job");
    lab.start(&["--discard"]).exits(0, &["second job"]);
    send("CONT", &first);
    let output = first.exits(1, &["the hosts no longer hold the job"]);
    assert!(!output.contains("second job"), "{output}");
}
