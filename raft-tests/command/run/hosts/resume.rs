//! `standin run --hosts` after something has gone wrong.

use std::fs;

use super::{HOSTS, Lab, disconnect, pids};
use crate::job_process::{Signal, wait_until};
use crate::run::{Launcher, PROGRAM, is_alive};

/// Lets the last task end, and expects the job's result.
fn finish(lab: &Lab, run: Launcher) {
    lab.desk.write("go", "");
    run.exits(0, &["[a] sum 285\n"]);
}

/// Run it with `--nocapture` for a transcript.
#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_fixed_program_repeats_only_the_failed_task_and_its_result_file_arrives() {
    let lab = Lab::new();
    let (desk, options) = (&lab.desk, ["--output", "results"]);
    let fixed = format!("export TEST_RESULT_FILE=results/sum\n{}", desk.read(PROGRAM));
    desk.write_program(&format!("export TEST_BUG=1\n{fixed}"));
    let run = lab.start(&options);
    pids(&run);
    run.expect("squares: 9/10 done", 1);
    desk.write("go", "");
    let failed = run.exits(70, &["a bug in task 9"]);
    assert_eq!(desk.take_started_tasks(), Vec::from_iter(0..10));
    desk.standin("tasks 9").exits(0, &["a bug in task 9", "The latest address of node-"]);

    desk.write_program(&fixed);
    let refused = lab.start(&options).exits(1, &["with another program", "use --resume"]);
    let resumed = desk.continue_after(&failed).exits(0, &["reuses its finished tasks", "tasks=9"]);
    assert_eq!(desk.take_started_tasks(), [9]);
    assert_eq!(desk.read("results/sum"), "285");
    assert!(!(0..3).any(|at| lab.holds_job(at)));
    assert!(desk.kept_jobs().is_empty());
    println!("# With the bug\n{failed}\n# After the fix\n{refused}\n# The printed command\n{resumed}");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_job_outlasts_the_cleaning_of_one_host_and_is_cancelled_without_flags() {
    let lab = Lab::new();
    let desk = &lab.desk;
    // The program has its own exit status for errors.
    desk.write(PROGRAM, &(desk.read(PROGRAM).replace("exec ", "") + "[ $? = 0 ]\n"));
    let first = lab.start(&[]);
    let before = pids(&first);
    first.expect("squares: 9/10 done", 1);
    drop(first);
    desk.take_started_tasks();
    desk.standin("tasks").exits(0, &["9/10"]);
    let all = desk.read("hosts");
    desk.write("hosts", "a");
    lab.start(&["--stop", "--discard"]).exits(0, &["[a] deleted the running job"]);

    desk.write("hosts", &all);
    let second = lab.start(&[]);
    assert_eq!(pids(&second)[1..], before[1..]);
    desk.standin("cancel").exits(0, &[]);
    let cancelled = second.exits(70, &["[a] does not hold the job", "to see the tasks"]);
    assert!(!cancelled.contains("restarting it"), "{cancelled}");
    desk.standin("jobs --dir .local/state/standin").exits(0, &["cancelled", "--resume"]);
    desk.write("go", "");
    desk.continue_after(&cancelled).exits(0, &["[a] sum 285\n"]);
    assert_eq!(desk.take_started_tasks(), [9]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_job_of_the_released_launcher_keeps_its_arguments() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab.desk.write_program(
        "mkdir -p \"$STANDIN_DATA_DIR\"; : >\"$STANDIN_DATA_DIR/lock\"\n\
         echo \"<${STANDIN_RUN_VARIABLES:+set}>\"; exit 70",
    );
    lab.start(&[]).exits(70, &["[a] <set>"]);
    // Release ca39c9c records only the fingerprint, and does not set that variable.
    let record = fs::read_to_string(lab.job_dir(0).join("job")).unwrap();
    let words = Vec::from_iter(record.split(' '));
    let fingerprint = words[1].replace("marks", words[4].strip_prefix("settings=").unwrap());
    fs::write(lab.job_dir(0).join("job"), format!("{} {fingerprint} 0\n", words[0])).unwrap();
    fs::remove_file(lab.job_dir(0).join("marks")).unwrap();
    fs::remove_dir_all(lab.desk.path(".local/state/standin")).unwrap();
    for options in [&[][..], &["--resume"], &[]] {
        lab.start(options).exits(70, &["[a] <>"]);
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_result_survives_a_rebuild_and_a_failure_to_write_it() {
    let lab = Lab::new();
    lab.desk.prepend_to_program("export TEST_RESULT_FILE=out/sum");
    let create_dir = |at| fs::create_dir(lab.home(at).join("out")).unwrap();
    (1..3).for_each(create_dir);
    pids(&lab.start(&[]));
    lab.desk.write("go", "");
    wait_until("the job finishes", || (0..3).all(|at| lab.job_dir(at).join("status").exists()));
    lab.desk.take_started_tasks();

    lab.desk.write(PROGRAM, &(lab.desk.read(PROGRAM) + "# rebuilt\n"));
    let attach = format!("--attach {}", lab.job_id());
    lab.start(&[]).exits(1, &["with another program", &attach]);
    let texts = ["[b] sum 285\n", "[a] exited with status 101 after the job had finished", "--resume"];
    lab.desk.standin(&format!("run {attach}")).exits(1, &texts);
    lab.start(&[]).exits(1, &["still hold the finished job", "use --resume"]);
    create_dir(0);
    lab.start(&["--resume"]).exits(0, &[]);
    assert_eq!(fs::read_to_string(lab.home(0).join("out/sum")).unwrap(), "285");
    assert!(lab.desk.take_started_tasks().is_empty() && !(0..3).any(|at| lab.holds_job(at)));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_resuming_gives_new_credentials_to_a_running_job() {
    let lab = Lab::new();
    lab.desk.prepend_to_program("echo \"the key is $KEY\"");
    let start = |key: &str, options: &[&str]| {
        let port = lab.port.to_string();
        let mut command = lab.desk.command(&["--hosts", "hosts", "-F", "ssh-config", "--port", &port]);
        Launcher::start(command.env("KEY", key).args(["--env", "KEY"]).args(options).arg(PROGRAM))
    };
    let before = pids(&start("expired", &[]));
    assert_eq!(pids(&start("expired", &["--resume"])), before);
    start("new", &[]).expect("keep their old credentials", 1);
    start("new", &["--roll"]).exits(1, &["nothing was rolled", "use --resume"]);
    let resumed = start("new", &["--resume"]);
    resumed.expect("] the key is new\n", HOSTS.len());
    assert!(!before.into_iter().any(is_alive));
    pids(&resumed);
    finish(&lab, resumed);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_host_that_is_lost_before_the_cluster_forms_can_be_replaced() {
    let lab = Lab::new();
    let hang = "while [ \"$STANDIN_ZONE\" = lost ]; do [ -d \"$TEST_GATES\" ] || exit 1; sleep 0.2; done";
    lab.desk.prepend_to_program(hang);
    lab.desk.write("hosts", "a\nb zone=lost");
    let first = lab.start(&[]);
    first.expect("[a] token 600", 1);
    wait_until("a starts its peer", || lab.job_dir(0).join("data/lock").exists());
    drop(first);
    lab.desk.write("hosts", "a\nc");
    lab.desk.write("go", "");
    lab.start(&[]).exits(0, &["restarting the processes", "[a] sum 285\n", "[c] sum 285\n"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_program_that_records_no_outcome_can_run_again_and_loses_no_data() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    // The launcher sees the same of a program that uses an earlier release.
    lab.desk.write_program(
        "mkdir -p \"$STANDIN_DATA_DIR\"; cd \"$STANDIN_DATA_DIR\"; touch lock; printf x >>runs; echo \"<$(cat runs)>\"",
    );
    lab.start(&[]).exits(0, &["[a] <x>", "data stays on the hosts"]);
    let output = lab.start(&["--env", "SEED=2"]).exits(0, &["starting a new job", "[a] <x>"]);
    let name = output.split_once("with --name ").unwrap().1.lines().next().unwrap();
    lab.start(&["--name", name, "--resume"]).exits(0, &["[a] <xx>"]);
    lab.start(&["--name", name, "--stop", "--discard"]).exits(0, &["[a] deleted the finished job"]);
    assert!(lab.holds_job(0));
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_host_that_has_missed_a_resume_gets_the_fixed_program() {
    let mut lab = Lab::new();
    pids(&lab.start(&[]));
    lab.start(&["--stop"]).exits_with(0);
    lab.servers[2] = None;
    lab.start(&["--discard"]).exits(1, &["a new job needs every host"]);
    lab.desk.prepend_to_program("echo fixed");
    let resumed = lab.start(&["--resume"]);
    resumed.expect("] fixed", 2);
    // No launcher has followed the stopped process to its end, so its output is still there.
    assert_ne!(resumed.pid("a", 1), resumed.pid("a", 2));
    drop(resumed);
    lab.boot(2);
    let attached = lab.start(&[]);
    attached.expect("[c] fixed", 1);
    finish(&lab, attached);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_refused_logins_and_new_host_names_cost_no_work() {
    let lab = Lab::new();
    let run = lab.start(&[]);
    let processes = pids(&run);
    run.expect("squares: 9/10 done", 1);
    let set_login = |script| (0..3).for_each(|at| fs::write(lab.home(at).join(".bashrc"), script).unwrap());
    set_login("echo maintenance >&2; exit 254");
    disconnect(&run);
    run.expect("is unreachable, retrying: maintenance", 3);

    let dirs = [0, 1, 2].map(|at| lab.job_dir(at));
    for (at, dir) in dirs.iter().enumerate() {
        lab.shut_down_process(at, processes[at]);
        fs::rename(dir, dir.with_file_name("old-name")).unwrap();
    }
    lab.desk.take_started_tasks();
    set_login("");
    run.expect("the job has data under the host name old-name", 3);
    drop(run);
    lab.start(&[]).exits(1, &["nothing was started", "old-name"]);
    dirs.iter().for_each(|dir| fs::rename(dir.with_file_name("old-name"), dir).unwrap());
    lab.desk.write("go", "");
    lab.start(&["--resume"]).exits(0, &["sum 285"]);
    assert_eq!(lab.desk.take_started_tasks(), [9]);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_process_that_is_killed_with_its_runner_is_restarted_despite_a_surviving_child() {
    let lab = Lab::new();
    lab.desk.prepend_to_program("sleep 300 &");
    let run = lab.start(&[]);
    let [process, ..] = pids(&run);
    let runner = fs::read_to_string(lab.job_dir(0).join("pid")).unwrap();
    [runner.trim().parse().unwrap(), process].into_iter().for_each(|pid| Signal::KILL.send_to(pid));
    assert_ne!(run.pid("a", 2), process);
    finish(&lab, run);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_drains_the_old_program_on_a_host_that_ssh_cannot_reach() {
    let mut lab = Lab::new();
    let [.., outdated] = pids(&lab.start(&[]));
    lab.servers[2] = None;
    lab.desk.prepend_to_program("echo fixed");
    let resumed = lab.start(&["--resume"]);
    wait_until("the old program has exited", || !is_alive(outdated));
    let log = fs::read_to_string(lab.job_dir(2).join("stderr")).unwrap();
    assert!(log.contains("another command has resumed the job, so this process leaves"), "{log}");
    lab.boot(2);
    resumed.expect("[c] fixed", 1);
    assert_ne!(resumed.pid("c", 2), outdated);
    finish(&lab, resumed);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_stopped_job_does_not_depend_on_the_host_with_the_slowest_login() {
    let lab = Lab::new();
    let first = lab.start(&[]);
    pids(&first);
    first.expect("squares: 9/10 done", 1);
    drop(first);
    let login_script = lab.home(2).join(".bashrc");
    fs::write(&login_script, "sleep 3").unwrap();
    lab.start(&["--stop"]).exits(0, &["the job is stopped"]);
    fs::remove_file(login_script).unwrap();
    fs::remove_dir_all(lab.home(2).join(".standin")).unwrap();
    lab.desk.take_started_tasks();
    finish(&lab, lab.start(&["--resume"]));
    assert_eq!(lab.desk.take_started_tasks(), [9]);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_the_launcher_waits_for_a_home_directory_that_is_mounted_late() {
    let lab = Lab::new();
    let (run, unmounted) = (lab.start(&[]), lab.desk.path("unmounted"));
    let before = pids(&run);
    fs::rename(lab.home(2), &unmounted).unwrap();
    disconnect(&run);
    Signal::KILL.send_to(before[2]);
    let attempts = || lab.servers[2].as_ref().unwrap().stderr().matches("Accepted publickey").count();
    let earlier = attempts();
    wait_until("the launcher has tried four times", || attempts() >= earlier + 4);
    fs::rename(&unmounted, lab.home(2)).unwrap();
    assert_ne!(run.pid("c", 2), before[2]);
    finish(&lab, run);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_job_is_discarded_although_a_subprocess_has_left_its_group() {
    let lab = Lab::new();
    let daemon = format!("while [ -d '{}' ]; do sleep 1; done", lab.home(0).display());
    lab.desk.write_program(&format!("setsid sh -c \"{daemon}\" &\n{}", lab.desk.read(PROGRAM)));
    let first = lab.start(&[]);
    pids(&first);
    drop(first);
    lab.start(&["--stop", "--discard"]).exits(0, &["the hosts no longer hold a job"]);
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_the_data_of_a_peer_that_has_left_its_group_is_not_discarded() {
    let lab = Lab::new();
    // `timeout` starts a process group of its own.
    lab.desk.prepend_to_program(r#"[ -n "${IS_WRAPPED-}" ] || IS_WRAPPED=1 exec timeout 600 "$0" "$@""#);
    let first = lab.start(&[]);
    let peers = pids(&first);
    drop(first);
    for options in [&["--stop", "--discard"][..], &["--stop"]] {
        lab.start(options).exits(1, &["outside the job's process group"]);
    }
    assert!(peers.into_iter().all(crate::run::is_alive));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_wrapped_program_has_time_to_save_its_work_after_a_stop() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a");
    lab.desk.write_program(&crate::run::wrappers::slow_to_stop("standin-job.lock"));
    let run = lab.start(&[]);
    run.pid("a", 1);
    drop(run);
    lab.start(&["--stop"]).exits(0, &[]);
    assert_eq!(lab.desk.read("saved"), "work\n");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_refuses_a_second_program_but_not_a_moved_one() {
    let lab = Lab::new();
    let desk = &lab.desk;
    for (name, text) in [("hosts", "a"), ("go", ""), ("fail", ""), ("second", "code")] {
        desk.write(name, text);
    }
    desk.prepend_to_program(
        r#"export TEST_SCRIPT="$0"; [ -e "$TEST_GATES/fail" ] || TEST_SCRIPT="$TEST_GATES/second""#,
    );
    lab.start(&[]).exits(70, &["as requested"]);
    fs::rename(lab.home(0).join(".standin/it_s_a_job"), lab.home(0).join(".standin/moved")).unwrap();
    let resume = || lab.start(&["--resume", "--name", "moved"]);
    resume().exits(70, &["as requested"]);
    fs::remove_file(desk.path("fail")).unwrap();
    resume().exits(1, &["a second program, which was refused"]);
}
