//! A deleted job leaves its output and its exit status on the host. A later resume must not report them as its own.

use std::fs;

use super::Lab;
use super::evidence::{imitate, single_host, wait_for_exit};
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

/// Starts a resume with a new program, which pauses in this login until the file `deleted` exists. The first login is
/// the survey, and the second announces the resume.
fn resume_until_login(lab: &Lab, login: usize, loses_announcement: bool) -> Launcher {
    // ssh runs this script after each login.
    let script = format!(
        "echo >>logins\nlogin=$(wc -l <logins)\n\
         if {loses_announcement} && [ $login = 2 ]; then kill -s KILL $PPID; fi\n\
         [ $login = {login} ] || exit 0\n: >paused\n{}\n",
        wait_for("deleted")
    );
    lab.desk.write("pause", &script);
    imitate(lab, "finished", "echo new result");
    let resume = lab.start(&["--resume", "-o", "PermitLocalCommand=yes", "-o", "LocalCommand=exec sh pause"]);
    wait_until("the resume has reached that login", || lab.desk.path("paused").exists());
    resume
}

fn assert_refused_after_deletion_by_launcher(login: usize, loses_announcement: bool) {
    let lab = single_host();
    let attached = start_gated(&lab, &[], "old result");
    let resume = resume_until_login(&lab, login, loses_announcement);
    lab.desk.write("go", "");
    attached.exits_with(0);
    assert!(!lab.holds_job(0));

    lab.desk.write("deleted", "");
    let output = resume.exits(1, &["another command has removed the job", "without --resume"]);
    assert!(!output.contains("old result") && !output.contains("stays on the hosts"), "{output}");
    lab.start(&[]).exits(0, &["[a] new result"]);
}

#[test]
#[ignore = "make test: needs sshd"]
fn needs_sshd_a_resume_does_not_report_the_result_of_a_job_that_is_deleted_meanwhile() {
    assert_refused_after_deletion_by_launcher(2, false);
}

#[test]
#[ignore = "make test: needs sshd"]
fn needs_sshd_a_resume_whose_announcement_is_lost_does_not_report_a_deleted_job() {
    assert_refused_after_deletion_by_launcher(3, true);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_discard_at_any_step_of_a_resume_leaves_no_old_result() {
    for login in 2.. {
        let lab = single_host();
        drop(start_gated(&lab, &[], "old result"));
        lab.desk.write("go", "");
        wait_for_exit(&lab, 0);
        let resume = resume_until_login(&lab, login, false);
        let has_run = fs::read_to_string(lab.job_dir(0).join("stdout")).unwrap().contains("new result");
        lab.start(&["--stop", "--discard"]).exits_with(0);
        lab.desk.write("deleted", "");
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
    drop(start_gated(&lab, &["--resume"], "new result"));
    lab.desk.write("go", "");
    wait_for_exit(&lab, 0);

    lab.boot(1);
    lab.desk.write("hosts", "b");
    lab.start(&["--stop", "--discard"]).exits_with(0);
    lab.desk.write("hosts", "a\nb");
    let output = lab.start(&[]).exits(0, &["[a] new result"]);
    assert!(!output.contains("old result"), "{output}");
}
