//! A job on hosts while no launcher is attached, and the commands that return to it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::evidence::{imitate, single_host, wait_for_exit};
use super::{HOSTS, Lab, pids};
use crate::job_process::{Signal, wait_until};
use crate::run::{Launcher, PROGRAM, is_alive};

/// Shell code that waits for the file `go`, or for the end of the test.
const WAIT: &str = r#"while [ -d "$TEST_GATES" ] && [ ! -e "$TEST_GATES/go" ]; do sleep 0.1; done"#;

impl Lab {
    /// The ids of the processes that have begun the job on a host.
    pub(super) fn begun(&self, at: usize) -> Vec<u32> {
        let log = fs::read_to_string(self.job_dir(at).join("stdout")).unwrap();
        log.lines().filter_map(|line| line.strip_prefix("begun ")?.parse().ok()).collect()
    }

    pub(super) fn job_id(&self) -> String {
        fs::read_to_string(self.job_dir(0).join("job")).unwrap()[..12].to_owned()
    }

    /// Gives a command the state directory of another computer.
    fn elsewhere(&self, command: &mut Command) -> Launcher {
        Launcher::start(command.env("XDG_STATE_HOME", self.desk.path("another computer")))
    }
}

/// Detaches, and returns the output.
fn detach(run: Launcher) -> String {
    run.signal(Signal::INT);
    run.exits(130, &["detached"])
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_host_restarts_its_process_and_only_the_owner_collects_the_job_after_an_edit() {
    let lab = Lab::new();
    let desk = &lab.desk;
    desk.prepend_to_program("export TEST_RESULT_FILE=out/sum");
    let run = lab.start(&["--output", "out"]);
    let before = pids(&run);
    desk.write("hosts", "a\nb zone=west\nc\n");
    run.expect("has changed, but this command keeps its hosts", 1);
    let detached = detach(run);
    Signal::KILL.send_to(before[0]);
    wait_until("the host restarts its process", || lab.begun(0).len() == 2);

    // The owner's command restores a host although the program is gone.
    fs::remove_file(desk.path(PROGRAM)).unwrap();
    fs::rename(lab.home(2).join(".standin"), desk.path("lost disk")).unwrap();
    Signal::KILL.send_to(before[2]);
    let mut watch = desk.0.command(env!("CARGO_BIN_EXE_standin"));
    watch.args(["run", "--hosts", "hosts", "-F", "ssh-config", "--attach", &lab.job_id()]);
    let watcher = lab.elsewhere(&mut watch);
    watcher
        .expect("[c] could not be started: the host does not hold the job; waiting for the job's owner", 1);
    assert!(!lab.home(2).join(".standin").exists());
    let owner = desk.run_line_after("To reattach, run:\n", &detached);
    owner.expect("[a] has restarted its process 1 time meanwhile; the last one was killed by signal 9", 1);
    owner.pid("c", 1);
    detach(owner);

    desk.write("go", "");
    watcher.exits(0, &["[a] sum 285\n", "[c] sum 285\n", "stays on the hosts for its owner"]);
    assert!((0..3).all(|at| lab.holds_job(at)) && !desk.path("out/sum").exists());
    assert_eq!(lab.begun(1), [before[1]]);
    let id = lab.job_id();
    desk.standin(&format!("run --attach {id}")).exits(0, &["[b] sum 285\n", "fetched 1 file"]);
    assert_eq!(desk.read("out/sum"), "285");
    assert!(!(0..3).any(|at| lab.holds_job(at)) && desk.kept_jobs().is_empty());
    lab.elsewhere(&mut watch).exits(1, &["another command has collected or discarded it"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_result_goes_only_to_a_command_for_its_run_and_outlasts_a_colleagues_command() {
    let lab = single_host();
    imitate(&lab, "finished", &format!("cat version; {WAIT}"));
    let command = |version: u32| {
        let options =
            ["--hosts", "hosts", "-F", "ssh-config", "--setup", &format!("echo v{version} >version")];
        let mut command = lab.desk.command(&options);
        command.arg(PROGRAM);
        command
    };
    Launcher::start(&mut command(1)).expect("[a] v1", 1);
    lab.desk.write("go", "");
    wait_for_exit(&lab, 0);
    let refused =
        Launcher::start(&mut command(2)).exits(1, &[" started at 20", &format!("--attach {}", lab.job_id())]);
    assert!(!refused.contains("v1"), "{refused}");
    lab.elsewhere(&mut command(1)).exits(0, &["[a] v1", "started on another computer"]);
    Launcher::start(&mut command(1)).exits(0, &["[a] v1", "has ended while no launcher was attached"]);
    assert!(!lab.holds_job(0));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_discard_on_some_hosts_neither_deletes_nor_revives_the_job_on_another() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    imitate(&lab, "running", &format!("echo old; {WAIT}; echo finished >\"$data/standin-outcome\""));
    lab.start(&[]).expect("] old", 2);
    lab.desk.write("hosts", "a");
    imitate(&lab, "finished", "echo new");
    lab.start(&["--discard"]).exits(0, &["[a] new"]);
    lab.desk.write("hosts", "a\nb");
    lab.start(&[]).exits(1, &["b is still running the job"]);
    assert!(lab.holds_job(1));
    lab.desk.write("go", "");
    wait_for_exit(&lab, 1);
    let output = lab.start(&[]).exits(0, &["[b] new", "[b] keeps the results of an earlier run"]);
    assert!(!output.contains("] old"), "{output}");
}

/// Hosts get a `crontab` that keeps its table in their home directory, so that this machine's stays untouched.
fn install_crontab(lab: &Lab) {
    let tool = lab.desk.0.create_dir("tools").join("crontab");
    fs::write(&tool, "#!/bin/sh\nif [ \"$1\" = -l ]; then cat ~/crontab; else cat >~/crontab; fi\n").unwrap();
    fs::set_permissions(&tool, Permissions::from_mode(0o755)).unwrap();
    let login = format!("PATH='{}':$PATH", tool.parent().unwrap().display());
    (0..3).for_each(|at| fs::write(lab.home(at).join(".bashrc"), &login).unwrap());
    fs::write(lab.home(0).join("crontab"), "@daily backup\n").unwrap();
}

/// Kills the job's processes on a host, empties its mount point, and assigns its setup to another boot.
fn power_cycle(lab: &Lab, at: usize) {
    let script = "kill -s KILL -- -$(cat pid); rm -f ../../../mounted
        for file in work/*/set-*/booted; do echo 0 >$file; done";
    let process = *lab.begun(at).last().unwrap();
    assert!(Command::new("sh").args(["-c", script]).current_dir(lab.job_dir(at)).status().unwrap().success());
    wait_until("the process is gone", || !is_alive(process));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_reboot_repeats_the_setup_and_restarts_the_process_with_or_without_a_launcher() {
    // The first setup cannot run twice in one directory, and the second not at all.
    let setups: [&[&str]; 2] = [
        &["--setup", "mkdir env; touch ~/mounted"],
        &["--setup", "mkdir ~/env", "--boot-setup", "touch ~/mounted"],
    ];
    for setup in setups {
        let lab = single_host();
        install_crontab(&lab);
        lab.desk.prepend_to_program("[ -e ~/mounted ] || exit 2");
        let run = lab.start(&[setup, &["--restart-on-boot"]].concat());
        run.pid("a", 1);
        power_cycle(&lab, 0);
        run.pid("a", 2);
        let detached = detach(run);

        power_cycle(&lab, 0);
        let table = fs::read_to_string(lab.home(0).join("crontab")).unwrap();
        let entry = table.strip_prefix("@daily backup\n@reboot ").unwrap();
        assert!(Command::new("/bin/sh").env_clear().args(["-c", entry]).status().unwrap().success());
        wait_until("the process runs again", || lab.begun(0).len() == 3);
        lab.desk.write("go", "");
        lab.desk
            .run_line_after("To reattach, run:\n", &detached)
            .exits(0, &["[a] sum 285\n", "the host has rebooted"]);
        assert_eq!(fs::read_to_string(lab.home(0).join("crontab")).unwrap(), "@daily backup\n");
        assert!(!lab.job_dir(0).join("boot").exists());
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_an_error_in_every_process_ends_the_run_and_is_shown_once() {
    let lab = Lab::new();
    imitate(
        &lab,
        "returned",
        "echo >>\"$TEST_GATES/attempts\"; printf 'Traceback\\nNameError: typo\\n' >&2; exit 1",
    );
    for start in [|lab: &Lab| lab.desk.start(&["-n", "3"]), |lab: &Lab| lab.start(&[])] {
        lab.desk.write("attempts", "");
        let output = start(&lab).exits(1, &["and the same error twice", "--resume"]);
        assert_eq!(output.matches("NameError").count(), 1, "{output}");
        // Hosts do not wait for each other, so some make further attempts meanwhile.
        assert!(lab.desk.read("attempts").len() <= 6 * HOSTS.len(), "{output}");
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_job_is_stopped_by_its_name_without_its_program() {
    let lab = Lab::new();
    let run = lab.start(&["--name", "night"]);
    let processes = pids(&run);
    lab.desk.standin("run --hosts hosts -F ssh-config --stop").exits(2, &["<PROGRAM>"]);
    lab.desk.standin("run --hosts hosts -F ssh-config --stop --name night").exits(0, &[]);
    run.exits(1, &["another command has stopped the job"]);
    assert!(!processes.into_iter().any(is_alive));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_job_runs_without_a_dead_host_and_beside_another_job() {
    let lab = Lab::new();
    let dead = crate::job_process::reserved_port();
    lab.desk.write("hosts", &format!("a\nb\nc\n{dead}"));
    lab.desk.prepend_to_program("touch \"out/${HOME##* }\"");
    let run = lab.start(&["--output", "out"]);
    pids(&run);
    lab.start(&["--name", "second"]).exits(1, &[&format!("to run both, use --port {}", lab.port + 2)]);
    lab.desk.write("go", "");
    run.exits(0, &["is unreachable", "fetched 3 files"]);
    assert!(!(0..3).any(|at| lab.holds_job(at)));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_port_of_another_program_is_refused_before_the_setup() {
    let lab = Lab::new();
    let _taken = std::net::UdpSocket::bind(("127.0.0.12", lab.port + 1)).unwrap();
    let run = lab.start(&["--setup", "touch ~/set-up"]);
    run.exits(1, &["nothing was started: another program uses UDP port", "on b; use --port "]);
    assert!(!(0..3).any(|at| [".standin", "set-up"].iter().any(|name| lab.home(at).join(name).exists())));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_one_command_rescues_a_job_from_its_only_surviving_host() {
    let lab = Lab::new();
    lab.desk.prepend_to_program("[ ! -e \"$TEST_GATES/broken\" ] || exit 2");
    let run = lab.start(&["--env", "STANDIN_COPIES=2", "--env", "STANDIN_VALUE_COPIES=2"]);
    let before = pids(&run);
    run.expect("squares: 9/10 done", 1);
    drop(run);
    let rescue = || {
        lab.start(&[
            "--env",
            "STANDIN_COPIES=2",
            "--env",
            "STANDIN_VALUE_COPIES=2",
            "--rescue",
            "--accept-loss",
        ])
    };
    rescue().exits(1, &["the job has a majority"]);
    for at in [1, 2] {
        fs::rename(lab.home(at).join(".standin"), lab.desk.path(format!("lost disk {at}"))).unwrap();
    }
    before[1..].iter().for_each(|pid| Signal::KILL.send_to(*pid));
    let is_blocked = || lab.desk.standin("status").wait_for_exit().code() == Some(4);
    wait_until("the survivor has no lease", is_blocked);
    lab.desk.take_started_tasks();
    // The first attempt ends after the survivor's data has become a savepoint.
    lab.desk.write("broken", "");
    rescue().exits(1, &["[a] its data from before the rescue stays in ", "the rescue has stopped at a"]);
    fs::remove_file(lab.desk.path("broken")).unwrap();
    let rescued = rescue();
    rescued.expect("[a] no longer needs the savepoint of the rescue", 1);
    wait_until("all processes have joined", || {
        lab.begun(0).len() == 3 && lab.desk.standin("status").wait_for_exit().success()
    });
    lab.desk.write("go", "");
    rescued.exits(0, &["[a] sum 285\n", "[c] sum 285\n"]);
    assert_eq!(lab.desk.take_started_tasks(), [9]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_process_that_is_killed_after_the_finish_is_no_success_without_a_launcher_either() {
    let lab = Lab::new();
    lab.desk.write("hosts", "a\nb");
    let script = format!(
        "mkdir \"$data/ran\" || {{ echo running >\"$data/standin-outcome\"; exit 69; }}; echo up; {WAIT}"
    );
    imitate(&lab, "finished", &format!("{script}; [ $host = a ] || kill -s KILL $$"));
    lab.start(&[]).expect("] up", 2);
    lab.desk.write("go", "");
    (0..2).for_each(|at| wait_for_exit(&lab, at));
    lab.start(&[]).exits(1, &["a process failed afterwards"]);
}
