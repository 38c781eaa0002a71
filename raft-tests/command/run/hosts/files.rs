//! `--send`, `--setup`, `--output`, and the rotation of logs.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use super::{Lab, disconnect, pids};
use crate::job_process::{Signal, wait_until};
use crate::run::{Desk, Launcher, PROGRAM, is_alive};

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_files_reach_a_replaced_host_and_the_job_is_kept_until_its_output_has_arrived() {
    let lab = Lab::new();
    let read = |name: &str| lab.desk.read(name);
    fs::create_dir(lab.desk.path("in put")).unwrap();
    lab.desk.write("in put/it's", "first\n");
    lab.desk.prepend_to_program(
        "cp prepared out/same; cp prepared \"out/${HOME##* }\nä\"; echo \"$HOME\" >out/differs\n\
         echo note >stray",
    );
    let options = |setup| ["--send", "./in put/", "--output", "out", "--setup", setup];
    let failing = lab.start(&options("echo no such package; exit 3"));
    failing.exits(1, &["[a] setup: no such package", "exited with status 3"]);

    let options = options("cat 'in put'/* >>prepared");
    let run = lab.start(&options);
    let before = pids(&run);
    lab.desk.write("in put/it's", "edited during the run\n");
    fs::rename(lab.home(2).join(".standin"), lab.desk.path("lost disk")).unwrap();
    Signal::KILL.send_to(before[2]);
    run.pid("c", 2);
    fs::create_dir(lab.desk.path("out/same")).unwrap();
    lab.desk.write("go", "");
    let output = run.exits(1, &["cannot write out/same"]);
    assert_eq!(output.matches("running the setup command").count(), 4, "{output}");
    assert!((0..3).all(|at| lab.holds_job(at)));

    fs::remove_dir_all(lab.desk.path("out")).unwrap();
    lab.start(&options).exits(1, &["the files of --send have changed"]);
    lab.desk.write("in put/it's", "first\n");
    lab.start(&[&options[..2], &options[4..]].concat()).exits(1, &["add --output DIR"]);
    // Each host writes other files, and only the hosts can tell this launcher of the lost disk.
    let lost = "may be incomplete, because the files of 1 host are missing";
    lab.start(&options)
        .exits(1, &["fetched 7 files into out", "differs between hosts", "such as ./stray", lost]);
    assert!((0..3).all(|at| lab.holds_job(at)));
    lab.start(&["--stop", "--discard"]).exits(0, &["of data and its output files"]);
    assert_eq!(["out/same", "out/a\nä", "out/b\nä", "out/c\nä"].map(read), ["first\n"; 4]);
    assert_eq!(fs::read_dir(lab.desk.path("out")).unwrap().count(), 7);
    assert!(!(0..3).any(|at| lab.holds_job(at) || lab.job_dir(at).join("work").exists()));
    assert!(kept_file(&lab, "stray"));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_deleted_files_are_sent_again_and_lost_output_is_reported() {
    let lab = Lab::new();
    lab.desk.write("input", "1");
    lab.desk.prepend_to_program("cp prepared \"out/${HOME##* }\" || exit");
    let run = lab.start(&["--send", "input", "--output", "out", "--setup", "cp input prepared"]);
    let before = pids(&run);
    let delete = |at: usize, patterns: &str| {
        let mut shell = Command::new("sh");
        let script = format!("rm -r {patterns}");
        assert!(shell.args(["-c", &script]).current_dir(lab.job_dir(at)).status().unwrap().success());
        Signal::KILL.send_to(before[at]);
    };
    delete(1, "bin token settings.toml");
    run.pid("b", 2);
    delete(0, "work/*/current work/*/set-*/ready");
    run.pid("a", 2);
    lab.desk.write("go", "");
    let output = run.exits(1, &["fetched 3 files", "the files of 1 host are missing"]);
    assert_eq!(output.matches("has lost some of the job's files").count(), 2, "{output}");
    assert_eq!(output.matches("running the setup command").count(), 4, "{output}");
    let remains =
        output.lines().find_map(|line| line.split_once("[a] the rest of its working directory is in "));
    let set = fs::read_dir(remains.unwrap().1).unwrap().next().unwrap().unwrap().path();
    assert_eq!(fs::read_to_string(set.join("files/out/a")).unwrap(), "1");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_deleted_output_is_reported_after_a_resume_with_other_files() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab.desk.prepend_to_program("touch out/$$");
    lab.start(&["--output", "out"]).pid("a", 1);
    lab.start(&["--stop"]).exits(0, &[]);
    let work = fs::read_dir(lab.job_dir(0).join("work")).unwrap().next().unwrap().unwrap().path();
    fs::remove_dir_all(work.join("current/files")).unwrap();
    lab.desk.write("go", "");
    lab.start(&["--output", "out", "--send", "go", "--resume"])
        .exits(1, &["the files of 1 host are missing"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resumed_job_gets_its_deleted_program_again() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab.start(&[]).pid("a", 1);
    lab.start(&["--stop"]).exits(0, &[]);
    fs::remove_dir_all(lab.job_dir(0).join("bin")).unwrap();
    lab.desk.write("go", "");
    lab.start(&["--resume"]).exits(0, &["[a] has lost some of the job's files"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_output_that_is_deleted_under_a_running_process_is_reported() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab.desk.prepend_to_program("touch out/result");
    let run = lab.start(&["--output", "out"]);
    run.pid("a", 1);
    let work = fs::read_dir(lab.job_dir(0).join("work")).unwrap().next().unwrap().unwrap().path();
    fs::remove_dir_all(work.join("current/files")).unwrap();
    lab.desk.write("go", "");
    run.exits(1, &["the files of 1 host are missing"]);
}

fn kept_file(lab: &Lab, name: &str) -> bool {
    fs::read_dir(lab.job_dir(0).join("kept")).unwrap().any(|dir| dir.unwrap().path().join(name).exists())
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_the_files_of_a_failed_run_arrive_after_a_resume_with_other_files() {
    let lab = Lab::new();
    let desk = &lab.desk;
    desk.write("hosts", "a");
    desk.write("go", "");
    desk.write("input", "1");
    let old = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    fs::File::open(desk.path("input")).unwrap().set_modified(old).unwrap();
    fs::create_dir_all(lab.home(0).join("decoy/files")).unwrap();
    fs::write(lab.home(0).join(".bashrc"), "export CDPATH=\"$HOME/decoy\"").unwrap();
    let fixed = desk.read(PROGRAM);
    let fail_after = |script: &str, options: &[&str]| {
        desk.write_program(&format!("export TEST_BUG=1\n{script}\n{fixed}"));
        lab.start(&[&["--send", "input"], options].concat()).exits(70, &[]);
    };
    fail_after("mkdir out; stat -c %Y input >out/time; cp -p input moved", &[]);
    fail_after("echo log >logs/time", &["--resume", "--output", "logs"]);
    fail_after(
        "echo linked >model; ln -s \"$PWD/model\" out/new/model; ln -s . out/new/latest",
        &["--resume", "--output", "out/new"],
    );

    desk.write_program(&fixed);
    desk.write("input", "2");
    let texts = ["finished tasks have used the old ones", "fetched 2 files"];
    lab.start(&["--send", "input", "--output", "out", "--resume"]).exits(0, &texts);
    assert_eq!(["out/time", "out/new/model"].map(|name| desk.read(name)), ["1000000000\n", "linked\n"]);
    assert!(kept_file(&lab, "moved") && kept_file(&lab, "logs/time"));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_the_error_log_is_rotated_without_a_launcher() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab.start(&[]).pid("a", 1);
    let [log, old] = ["stderr", "stderr.old"].map(|name| lab.job_dir(0).join(name));
    fs::File::options().append(true).open(&log).unwrap().set_len(20 << 20).unwrap();
    wait_until("the log is rotated", || fs::metadata(&log).unwrap().len() < 1 << 20);
    assert_eq!(fs::metadata(old).unwrap().len(), 16 << 20);
    let output = fs::File::options().append(true).open(lab.job_dir(0).join("stdout")).unwrap();
    output.set_len(300 << 20).unwrap();
    wait_until("the large output is reported", || {
        fs::read_to_string(&log).unwrap().contains("takes 300 MiB")
    });
    assert!(output.metadata().unwrap().len() >= 300 << 20);
    output.set_len(0).unwrap();
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_result_that_every_process_writes_arrives_despite_an_unreachable_host() {
    let mut lab = Lab::new();
    lab.desk.prepend_to_program("export TEST_RESULT_FILE=out/sum");
    let run = lab.start(&["--output", "out"]);
    pids(&run);
    lab.servers[0] = None;
    disconnect(&run);
    lab.desk.write("go", "");
    run.exits(0, &["[a] cannot deliver its files", "the files of 1 host are missing"]);
    assert_eq!(lab.desk.read("out/sum"), "285");
    assert!((0..3).all(|at| lab.holds_job(at)));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_the_files_of_a_host_that_is_no_longer_listed_are_missed() {
    let lab = Lab::new();
    let options = ["--output", "out"];
    lab.desk.prepend_to_program("touch \"out/${HOME##* }\"");
    pids(&lab.start(&options));
    lab.desk.write("go", "");
    wait_until("the job finishes", || (0..3).all(|at| lab.job_dir(at).join("status").exists()));
    lab.desk.write("hosts", "a\nb");
    lab.start(&options).exits(1, &["fetched 2 files", "the output may be incomplete"]);
    lab.desk.write("hosts", "a\nb\nc");
    lab.start(&options).exits(0, &["fetched 3 files"]);
    assert!(!(0..3).any(|at| lab.holds_job(at)));
}

#[test]
fn ctrl_c_does_not_wait_for_the_snapshot_of_the_sent_files() {
    let desk = Desk::new();
    // This tar runs until its directory is removed. The path has no ssh, so no host is contacted.
    desk.write_program(": >../../packing; while [ -e complete ]; do /bin/sleep 0.1; done; exit 1");
    std::os::unix::fs::symlink(PROGRAM, desk.path("tar")).unwrap();
    desk.write("hosts", "a");
    let mut command = desk.command(&["--hosts", "hosts", "--send", "hosts"]);
    let run = Launcher::start(command.env("PATH", desk.0.root()).arg(PROGRAM));
    wait_until("tar runs", || desk.path("packing").exists());
    run.signal(Signal::INT);
    assert!(!run.exits(130, &[]).contains("detached"));
    assert_eq!(fs::read_dir(desk.path("tmp")).unwrap().count(), 0);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_ctrl_c_during_the_setup_does_not_claim_that_the_job_continues() {
    let lab = Lab::new();
    let started = lab.desk.path("started");
    let run = lab.start(&["--setup", &format!("echo $$ >>'{}'; sleep 600", started.display())]);
    let setups = || {
        Vec::from_iter(
            fs::read_to_string(&started).unwrap_or_default().lines().map(|pid| pid.parse().unwrap()),
        )
    };
    wait_until("the setup runs on all hosts at once", || setups().len() == 3);
    disconnect(&run);
    run.expect("waiting for the setup of another command or connection", 3);
    assert!(setups().len() == 3 && setups().into_iter().all(is_alive));
    run.signal(Signal::INT);
    assert!(!run.exits(130, &["run it again"]).contains("detached"));
    wait_until("the setups are killed", || !setups().into_iter().any(is_alive));
}

#[test]
fn a_mistyped_variable_that_hosts_would_not_get_is_named() {
    let desk = Desk::new();
    desk.write("hosts", "a");
    // The path has no ssh, so no host is contacted.
    let mut command = desk.command(&["--hosts", "hosts", "--env", "STANDIN_OWN"]);
    command.env("PATH", desk.0.root()).env("STANDIN_SAVEPOINT", "/saved");
    command.env("STANDIN_OWN", "1").env("STANDIN_COPIES", "2");
    let output = Launcher::start(command.arg(PROGRAM)).exits(1, &["unknown variable STANDIN_SAVEPOINT;"]);
    assert!(!output.contains("STANDIN_OWN") && !output.contains("STANDIN_COPIES"), "{output}");
}
