//! A run exits with status 0, or deletes something, only with evidence of a complete result.

use std::fs;
use std::process::Command;

use super::{Lab, disconnect, pids};
use crate::job_process::{Signal, wait_until};
use crate::run::Launcher;

pub(super) fn signal_launcher(signal: &str, launcher: &Launcher) {
    let line = format!("kill -s {signal} {}", launcher.id());
    assert!(Command::new("sh").args(["-c", &line]).status().unwrap().success());
}

pub(super) fn wait_for_exit(lab: &Lab, at: usize) {
    wait_until("the process exits", || lab.job_dir(at).join("status").exists());
}

#[test]
#[ignore = "make test-all: needs sshd"]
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
#[ignore = "make test-all: needs sshd"]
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

/// The program imitates a process that has recorded this outcome, and then runs `script`. `$host` is its host.
pub(super) fn imitate(lab: &Lab, outcome: &str, script: &str) {
    lab.desk.write_program(&format!(
        "host=${{HOME##* }} data=$STANDIN_DATA_DIR\nmkdir -p \"$data/db\"; : >\"$data/lock\"\n\
         echo {outcome} >\"$data/standin-outcome\"\n{script}"
    ));
}

pub(super) fn single_host() -> Lab {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_reboot_of_the_only_writer_is_no_success() {
    // A reboot can also lose the record of the outcome.
    for (script, options, why) in [
        (":", &[][..], "a process failed afterwards"),
        ("echo half >out/model; rm \"$data/standin-outcome\"", &["--output", "out"], "may be incomplete"),
    ] {
        let lab = Lab::new();
        lab.desk.write("hosts", "a\nb");
        imitate(&lab, "finished", &format!("[ $host = a ] || exit 0\n{script}; kill -s KILL 0"));
        lab.start(options).exits(1, &[why]);
        lab.start(options).exits_with(1);
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_versions_of_a_file_need_the_user_unless_one_is_clearly_complete() {
    let lab = Lab::new();
    for (cases, status) in [
        ("a) seq 3 >f;; b) seq 9 >f; touch -d -1min f", 1),
        ("a) seq 9 >f;; b) seq 3 >f; touch -d -1min f", 0),
        ("*) echo $host >f", 0),
    ] {
        imitate(&lab, "finished", &format!("cd out; case $host in {cases};; esac"));
        lab.start(&["--output", "out", "--discard"]).exits(status, &["f differs between hosts"]);
        assert_eq!(lab.holds_job(0), status == 1);
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_mistyped_output_directory_can_be_corrected() {
    let lab = single_host();
    imitate(&lab, "finished", "mkdir results; echo 1 >results/r");
    lab.start(&["--output", "other"]).exits(1, &["none in the output directory"]);
    lab.start(&["--output", "results"]).exits(0, &["fetched 1 file"]);
    assert_eq!(lab.desk.read("results/r"), "1\n");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_setup_runs_again_after_any_other_has_started() {
    let lab = single_host();
    imitate(&lab, "failed", "cat ~/lib >>used; echo \"<$(cat used)>\"");
    let run = |version: &str, option: &str| {
        lab.desk.write("lib", version);
        lab.start(&["--send", "lib", "--setup", "mkdir env; cp lib ~/lib; grep -v bad lib", option])
    };
    run("1", "--discard").exits(70, &["<1>"]);
    run("2", "--resume").exits(70, &["<12>"]);
    run("1", "--resume").exits(70, &["<121>"]);
    run("bad", "--resume").exits(1, &["the setup command exited"]);
    run("1", "--resume").exits(70, &["<1211>"]);
    assert!(!run("1", "--resume").exits(70, &["<12111>"]).contains("running the setup"));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_launcher_that_has_missed_a_resume_starts_no_process() {
    let lab = single_host();
    let old = lab.start(&["--env", "RUST_LOG=warn"]);
    old.pid("a", 1);
    signal_launcher("STOP", &old);
    disconnect(&old);
    let resumed = lab.start(&["--env", "RUST_LOG=error", "--resume"]).pid("a", 2);
    lab.shut_down_process(0, resumed);
    lab.desk.write("go", "");
    signal_launcher("CONT", &old);
    old.exits(1, &["another command has resumed the job"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_repeats_only_the_output_that_was_not_written() {
    let lab = single_host();
    imitate(&lab, "failed", "printf x >>runs; echo \"<$(cat runs)>\"");
    let run = |path: &str| {
        let mut command =
            lab.desk.command(&["--hosts", "hosts", "-F", "ssh-config", "--port", &lab.port.to_string()]);
        command.arg(crate::run::PROGRAM).stdout(fs::File::create(lab.desk.path(path)).unwrap());
        assert_eq!(command.output().unwrap().status.code(), Some(70));
    };
    ["/dev/full", "second", "third"].into_iter().for_each(run);
    assert_eq!(["second", "third"].map(|name| lab.desk.read(name)), ["[a] <x>\n[a] <xx>\n", "[a] <xxx>\n"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_the_file_of_an_interrupted_process_replaces_no_local_file() {
    let lab = single_host();
    fs::create_dir(lab.desk.path("out")).unwrap();
    lab.desk.write("out/model", "good");
    lab.desk.write("out/same", "half");
    imitate(&lab, "finished", "printf half | tee out/model out/same >out/new; exit 1");
    lab.start(&["--output", "out"]).exits(1, &["may be incomplete"]);
    assert_eq!(lab.desk.read("out/model"), "good");
    assert_eq!(["out/model.from-a", "out/new"].map(|name| lab.desk.read(name)), ["half"; 2]);
    assert!(!lab.desk.path("out/same.from-a").exists());
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_successful_run_prints_one_command_that_deletes_its_kept_job() {
    let lab = single_host();
    imitate(&lab, "returned", "");
    lab.start(&[]).exits_with(0);
    let output = lab.start(&["--resume"]).exits_with(0);
    assert_eq!(output.matches("--discard").count(), 1, "{output}");
    lab.desk.run_line_after("To delete that data, run:\n", &output).exits_with(0);
    assert!(!lab.holds_job(0));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_the_advice_after_a_deletion_with_a_dead_host_works_and_spares_the_next_job() {
    let mut lab = Lab::new();
    imitate(&lab, "failed", "");
    lab.start(&[]).exits_with(70);
    lab.servers[2] = None;
    let output = lab.start(&["--stop", "--discard"]).exits_with(1);
    assert_eq!([0, 1, 2].map(|at| lab.holds_job(at)), [false, false, true]);

    assert!(output.contains("remove it from the hosts file"), "{output}");
    lab.desk.write("hosts", "a\nb");
    lab.start(&["--stop", "--discard"]).exits_with(0);
    lab.start(&[]).exits(70, &["starting a new job"]);

    assert!(output.contains("a hosts file that lists only that host"), "{output}");
    lab.boot(2);
    lab.desk.write("hosts", "c");
    lab.start(&["--stop", "--discard"]).exits_with(0);
    assert_eq!([0, 1, 2].map(|at| lab.holds_job(at)), [true, true, false]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_repeated_output_follows_its_notice() {
    let lab = single_host();
    imitate(&lab, "failed", "echo result; echo warning >&2");
    for path in ["/dev/full", "log"] {
        let log = fs::File::create(lab.desk.path(path)).unwrap();
        let mut command =
            lab.desk.command(&["--hosts", "hosts", "-F", "ssh-config", "--port", &lab.port.to_string()]);
        command.arg(crate::run::PROGRAM).stdout(log.try_clone().unwrap()).stderr(log);
        assert_eq!(command.status().unwrap().code(), Some(70));
    }
    let log = lab.desk.read("log");
    let (_, rest) = log.split_once("before this resume\n").unwrap();
    let counts =
        ["[a] result\n", "[a] warning\n", "before this resume"].map(|text| rest.matches(text).count());
    assert_eq!(counts, [2, 1, 0], "{log}");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_that_the_job_refuses_is_not_advised_again() {
    let lab = single_host();
    imitate(&lab, "failed", "");
    lab.start(&[]).exits_with(70);
    lab.desk.start(&["-n", "1"]).exits_with(70);
    imitate(&lab, "running", "exit 78");
    for run in [lab.start(&["--resume"]), lab.desk.start(&["-n", "1", "--resume"])] {
        let output = run.exits(1, &["original arguments", "STANDIN_IGNORE_ARGUMENTS"]);
        assert!(!output.contains("To continue, run"), "{output}");
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_result_from_before_a_resume_is_not_delivered() {
    let mut lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    imitate(&lab, "finished", "echo old result; [ $host = b ]");
    lab.start(&[]).exits_with(1);
    lab.servers[1] = None;
    let script = "echo new result; cd \"$TEST_GATES\"; while [ -e hosts ] && [ ! -e go ]; do sleep 0.1; done";
    imitate(&lab, "finished", script);
    lab.start(&["--resume"]).expect("[a] new result", 1);
    lab.desk.write("go", "");
    wait_for_exit(&lab, 0);
    lab.boot(1);
    let output = lab.start(&[]).exits(0, &["[a] new result", "has missed the last run"]);
    assert!(!output.contains("old result"), "{output}");
    lab.start(&["--resume"]).exits(0, &["[b] new result"]);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_launcher_does_not_clean_up_after_a_later_resume_has_begun() {
    for outcome in ["finished", "failed"] {
        let lab = single_host();
        imitate(&lab, outcome, ANNOUNCE);
        lab.start(&[]).exits(1, &["another command has resumed the job"]);
        assert!(lab.holds_job(0) && !lab.job_dir(0).join("stopped").exists());
        imitate(&lab, "finished", "grep ' run=00000003' \"$data/../job\"");
        lab.start(&["--resume"]).exits_with(0);
        assert!(!lab.holds_job(0));
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_stop_of_some_hosts_is_reported_by_both_commands() {
    let lab = Lab::new();
    let run = lab.start(&[]);
    pids(&run);
    lab.desk.write("hosts", "c");
    lab.start(&["--stop"]).exits(0, &["may still run there"]);
    run.expect("restarts no more processes", 1);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_resume_does_not_drop_the_savepoint_location_by_accident() {
    let lab = single_host();
    imitate(&lab, "failed", "");
    lab.start(&["--env", "STANDIN_SAVEPOINTS=saved"]).exits_with(70);
    for options in [&[][..], &["--resume"]] {
        lab.start(options).exits(1, &["lacks the setting `savepoints`"]);
    }
    lab.start(&["--resume", "--env", "STANDIN_SAVEPOINTS=off"]).exits_with(70);
}

/// Imitates another command that begins a resume on this host.
const ANNOUNCE: &str = "echo \"$(cut -d ' ' -f 1 \"$data/../job\")=0000000200000001.0\" >\"$data/../marks\"";

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_host_that_has_missed_a_later_resume_does_not_end_the_job() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    imitate(&lab, "finished", &format!("[ $host = b ] || {ANNOUNCE}"));
    lab.start(&[]).exits(1, &["another command has resumed the job"]);
    lab.start(&["--stop"]).exits(0, &["the job is stopped"]);
    assert!(lab.holds_job(0) && lab.holds_job(1));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_launcher_does_not_signal_the_processes_of_a_later_resume() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    let script = format!(
        "{ANNOUNCE}; cd \"$TEST_GATES\"; : >begun-$host\n\
         while [ -e hosts ]; do [ $host = b ] || [ ! -e begun-b ] || exit 78; sleep 0.1; done"
    );
    imitate(&lab, "running", &script);
    lab.start(&[]).exits(1, &["another command has resumed the job"]);
    assert!(!lab.job_dir(1).join("stopped").exists() && !lab.job_dir(1).join("status").exists());
    lab.start(&["--stop"]).exits_with(0);
}
