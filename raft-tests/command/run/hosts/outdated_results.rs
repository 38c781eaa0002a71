//! A finished job leaves its output and its exit status on the host, even when it is deleted. A resume or another job
//! must not report them as its own.

use std::fs;
use std::path::Path;

use super::evidence::{imitate, signal_launcher, single_host, wait_for_exit};
use super::{Lab, disconnect};
use crate::job_process::wait_until;
use crate::run::Launcher;

fn wait_script(gate: &str) -> String {
    format!("while [ -e hosts ] && [ ! -e {gate} ]; do sleep 0.1; done")
}

/// Starts a job that prints `result`, and finishes once the file `go` exists.
fn start_gated(lab: &Lab, options: &[&str], result: &str) -> Launcher {
    imitate(lab, "finished", &format!("echo {result}; cd \"$TEST_GATES\"; {}", wait_script("go")));
    let run = lab.start(options);
    run.expect(&format!("[a] {result}"), 1);
    run
}

fn finish_detached(lab: &Lab, options: &[&str], result: &str) {
    drop(start_gated(lab, options, result));
    lab.desk.write("go", "");
    wait_for_exit(lab, 0);
}

/// ssh runs `fault` after each login, whose number is `$login`. The first login is the survey.
fn start_with_fault(lab: &Lab, options: &[&str], fault: &str) -> Launcher {
    lab.desk.write("fault", &format!("echo >>logins\nlogin=$(wc -l <logins)\n{fault}\n"));
    lab.start(&[options, &["-o", "PermitLocalCommand=yes", "-o", "LocalCommand=exec sh fault"]].concat())
}

/// Starts a resume with a new program. Its second login announces it.
fn resume_with_fault(lab: &Lab, options: &[&str], fault: &str) -> Launcher {
    imitate(lab, "finished", "echo new result");
    start_with_fault(lab, &[options, &["--resume"]].concat(), fault)
}

/// Pauses the command that `start` starts with a fault in this login, until the file `continue` exists.
fn until_login(lab: &Lab, login: usize, start: impl FnOnce(&str) -> Launcher) -> Launcher {
    let command = start(&format!("if [ $login = {login} ]; then : >paused; {}; fi", wait_script("continue")));
    wait_until("the command has reached that login", || lab.desk.path("paused").exists());
    command
}

fn resume_until_login(lab: &Lab, login: usize, fault: &str) -> Launcher {
    until_login(lab, login, |pause| resume_with_fault(lab, &[], &format!("{fault}\n{pause}")))
}

/// A fault that makes the call of this login fail, unless the process has run. The lock file becomes a directory.
fn failed_call(job_dir: &Path, login: usize) -> String {
    format!(
        "(cd '{}' || exit\n[ ! -d control ] || rmdir control\n\
         [ $login = {login} ] && ! grep -q -s new stdout || exit 0\nrm control && mkdir control)",
        job_dir.display()
    )
}

fn assert_refused_after_deletion_by_launcher(login: usize, failed_login: Option<usize>) {
    let lab = single_host();
    let attached = start_gated(&lab, &[], "old result");
    let fault = failed_login.map(|login| failed_call(&lab.job_dir(0), login));
    let resume = resume_until_login(&lab, login, &fault.unwrap_or_default());
    lab.desk.write("go", "");
    attached.exits_with(0);
    assert!(!lab.holds_job(0));

    lab.desk.write("continue", "");
    let output = resume.exits(1, &["another command has removed the job", "without --resume"]);
    assert!(!output.contains("old result") && !output.contains("stays on the hosts"), "{output}");
    lab.start(&[]).exits(0, &["[a] new result"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_does_not_report_the_result_of_a_job_that_is_deleted_meanwhile() {
    assert_refused_after_deletion_by_launcher(2, None);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_whose_announcement_fails_does_not_report_a_deleted_job() {
    assert_refused_after_deletion_by_launcher(3, Some(2));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_stop_advises_no_resume_of_a_job_that_is_deleted_meanwhile() {
    let lab = single_host();
    let attached = start_gated(&lab, &[], "result");
    let stop = until_login(&lab, 2, |pause| start_with_fault(&lab, &["--stop"], pause));
    lab.desk.write("go", "");
    attached.exits_with(0);
    lab.desk.write("continue", "");
    assert!(!stop.exits(0, &["another command has just removed the job"]).contains("--resume"));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_discard_at_any_step_of_a_resume_leaves_no_old_result() {
    for login in 2.. {
        let lab = single_host();
        finish_detached(&lab, &[], "old result");
        let resume = resume_until_login(&lab, login, "");
        let has_run =
            fs::read_to_string(lab.job_dir(0).join("stdout")).is_ok_and(|log| log.contains("new result"));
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

/// Resumes a finished job once for each login after the survey. `fault` gets the host's directory and that login.
fn check_fault_in_each_login(fault: impl Fn(&Path, usize) -> String) {
    // This option adds logins before the start and after the end.
    let options = ["--output", "out"];
    for login in 2.. {
        let lab = single_host();
        finish_detached(&lab, &options, "old result");
        let resume = resume_with_fault(&lab, &options, &fault(&lab.job_dir(0), login));
        let output = resume.exits(0, &["[a] new result"]);
        assert!(!output.contains("old result") && !lab.holds_job(0), "login {login}: {output}");
        if lab.desk.read("logins").lines().count() <= login {
            break;
        }
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_resume_survives_a_lost_connection_at_any_step() {
    check_fault_in_each_login(|_, login| format!("[ $login != {login} ] || kill -s KILL $PPID"));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_resume_survives_a_failed_call_at_any_step_before_the_start() {
    check_fault_in_each_login(failed_call);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_resume_replaces_another_program_with_its_number() {
    let lab = single_host();
    finish_detached(&lab, &[], "old result");
    // Another resume has uploaded its program since the survey.
    let resume = resume_until_login(&lab, 2, "");
    let staged = lab.job_dir(0).join("bin/1");
    fs::create_dir(&staged).unwrap();
    let old = fs::read_dir(lab.job_dir(0).join("bin/0")).unwrap().next().unwrap().unwrap();
    fs::copy(old.path(), staged.join(old.file_name())).unwrap();
    lab.desk.write("continue", "");
    resume.exits(0, &["[a] new result"]);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_delayed_resume_does_not_replace_the_program_of_a_later_one() {
    // These logins inspect the host, install the program, and start the process.
    for login in 3..=5 {
        let lab = single_host();
        finish_detached(&lab, &[], "old result");
        fs::remove_file(lab.desk.path("go")).unwrap();
        let delayed = resume_until_login(&lab, login, "");
        finish_detached(&lab, &["--resume"], "latest result");
        lab.desk.write("continue", "");
        delayed.exits(1, &["another command has resumed the job"]);
        lab.start(&[]).exits(0, &["[a] latest result"]);
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_result_stays_outdated_when_the_hosts_of_the_resume_delete_the_job() {
    let mut lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    start_gated(&lab, &[], "old result").expect("[b] old result", 1);
    lab.desk.write("go", "");
    (0..2).for_each(|at| wait_for_exit(&lab, at));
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
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_launcher_that_reconnects_does_not_report_the_result_of_another_job() {
    let lab = single_host();
    let first = start_gated(&lab, &[], "old result");
    signal_launcher("STOP", &first);
    disconnect(&first);
    imitate(&lab, "finished", "echo the result of the second job");
    lab.start(&["--discard"]).exits(0, &["second job"]);
    signal_launcher("CONT", &first);
    let output = first.exits(1, &["the hosts no longer hold the job"]);
    assert!(!output.contains("second job"), "{output}");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_does_not_replay_the_result_of_a_process_that_has_returned() {
    let lab = single_host();
    finish_detached(&lab, &[], "old result");
    fs::write(lab.job_dir(0).join("data/standin-outcome"), "returned\n").unwrap();
    let output = resume_with_fault(&lab, &[], "").exits(0, &["[a] new result", "stdout.old"]);
    assert!(!output.contains("old result"), "{output}");
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_the_final_deletion_is_retried_or_reported() {
    // After the login that fetches files, either every other login stalls and is lost, or all are lost.
    for (fault, is_deleted) in [("rm lost 2>/dev/null && exit; : >lost; sleep 8", true), (":", false)] {
        let lab = single_host();
        finish_detached(&lab, &[], "old result");
        let stdout = lab.job_dir(0).join("stdout");
        let fault = format!(
            "grep -q -s new '{}' || exit\nmkdir fetched 2>/dev/null && exit\n{fault}\nkill -s KILL $PPID",
            stdout.display()
        );
        let output = resume_with_fault(&lab, &[], &fault).exits(0, &["[a] new result", "trying again"]);
        assert_eq!(lab.holds_job(0), !is_deleted, "{output}");
        assert_eq!(output.contains("may deliver the same result"), !is_deleted, "{output}");
    }
}
