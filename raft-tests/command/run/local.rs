//! `standin run -n N`.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use super::{ARGUMENTS, Desk, Launcher, PROGRAM, check_straggler, echoed_arguments, is_alive};
use crate::job_process::{Signal, reserved_port, wait_until};

#[test]
fn a_job_survives_a_crash_a_rebuild_foreign_settings_and_a_concurrent_run() {
    let (desk, other_desk) = (Desk::new(), Desk::new());
    desk.write("standin.toml", "identity = \"/nowhere\"\nnode = \"other\"\n");
    let mut command = desk.command(&["-n", "3"]);
    command.env("STANDIN_NODE", "other").env("STANDIN_TOKEN", "wrong").arg(PROGRAM).args(ARGUMENTS);
    let run = Launcher::start(&mut command);
    other_desk.write("fail", "");
    other_desk.write("go", "");
    let failing = other_desk.start(&["-n", "1"]);
    let pids = ["1", "2", "3"].map(|label| run.pid(label, 1));
    run.expect("standin: squares: ", 1);
    desk.write_program("exit 9");
    Signal::KILL.send_to(pids[1]);
    run.pid("2", 2);
    desk.write("go", "");
    run.expect("] sum 285\n", 3);
    assert_eq!(run.stdout().matches("] sum 285\n").count(), 3);
    let notices = [
        "[2] was killed by signal 9; restarting",
        "ignoring STANDIN_NODE, STANDIN_TOKEN, `identity` in standin.toml",
    ];
    run.exits(0, &[notices[0], notices[1], &echoed_arguments("3"), "[1] token 600 <token>\n"]);
    let output = failing.exits(70, &["as requested", "standin: the job has failed"]);
    assert!(!output.contains("restarting"), "{output}");
    assert_eq!(fs::read_dir(desk.path("tmp")).unwrap().count(), 0);
    assert_eq!([desk.kept_jobs().len(), other_desk.kept_jobs().len()], [0, 1]);

    let kept = other_desk.kept_jobs();
    other_desk.write_program("exit 2");
    other_desk.start(&["-n", "1"]).exits(1, &["The results of 1 earlier run stay unused"]);
    other_desk.start(&["-n", "1", "--resume"]).exits(1, &["exited with status 2\n", "data is kept"]);
    assert_eq!(other_desk.kept_jobs(), kept);
    other_desk.start(&["-n", "1", "--discard"]).exits(1, &["deleted the job in "]);
    assert!(other_desk.kept_jobs().is_empty());
}

#[test]
fn finished_tasks_survive_ctrl_c_a_task_that_exits_and_a_failure_to_write_the_result() {
    let desk = Desk::new();
    desk.start(&["-n", "1", "--resume"]).exits(1, &["no job of this program", "omit --resume"]);
    let run = desk.start(&["-n", "1"]);
    run.expect("squares: 9/10 done", 1);
    desk.start(&["-n", "1", "--resume"]).exits(1, &["is running this job"]);
    run.signal(Signal::INT);
    let interrupted = run.exits(130, &[]);
    desk.take_started_tasks();

    desk.write_program(&format!("export TEST_RESULT_FILE=out/sum\n{}", desk.read(PROGRAM)));
    desk.write("exit", "");
    desk.write("go", "");
    let texts = ["status 0 before the job had finished", "status 101 after the job had finished"];
    desk.continue_after(&interrupted).exits(1, &texts);
    assert_eq!(desk.take_started_tasks(), [9]);

    fs::create_dir(desk.path("out")).unwrap();
    desk.start(&["-n", "1", "--resume"]).exits(0, &["resuming the job in "]);
    assert_eq!(desk.read("out/sum"), "285");
    assert!(desk.take_started_tasks().is_empty() && desk.kept_jobs().is_empty());
}

#[test]
fn a_later_run_with_the_same_token_continues_from_the_savepoints() {
    let desk = Desk::new();
    fs::create_dir(desk.path("saved")).unwrap();
    desk.write("standin.toml", "savepoints = 'saved'\nrecover-after = '1h'\n");
    let start = |options: &[&str]| {
        let mut command = desk.command(options);
        command.env("STANDIN_RECOVER_AFTER", "4s");
        Launcher::start(command.arg(PROGRAM))
    };
    desk.write("go", "");
    start(&["-n", "2", "--token-file", "job.token"]).exits(0, &["[2] sum 285\n"]);
    // The last task would now wait indefinitely, so the result can only come from a savepoint.
    fs::remove_file(desk.path("go")).unwrap();
    start(&["-n", "1", "--token-file", "job.token"]).exits(0, &["[1] sum 285\n", "its results are reused"]);
    // Only the job's token gets as far as the comparison of the arguments.
    let settings = desk.read("standin.toml");
    desk.write("standin.toml", &format!("{settings}token-file = 'job.token'"));
    let changed = start(&["-n", "1", "--env", "RATE=2"]);
    let output = changed.exits(1, &["cannot run: the stored job was started with other arguments"]);
    assert!(!output.contains("sum 285") && !output.contains("restarting it"), "{output}");
    desk.write("standin.toml", &settings);
    let kept = desk.kept_jobs().len();
    let other = start(&["-n", "1"]);
    other.expect("add --token-file FILE", 1);
    other.expect("belongs to another job", 1);
    let output = other.exits(1, &["was refused by the savepoint location", "choose a new location"]);
    assert!(!output.contains("restarting it"), "{output}");
    assert_eq!(desk.kept_jobs().len(), kept);
}

#[test]
fn a_kept_job_is_neither_mixed_with_a_new_one_nor_deleted_unread() {
    let desk = Desk::new();
    for dir in ["saved", "other"] {
        fs::create_dir(desk.path(dir)).unwrap();
    }
    desk.write("settings.toml", "savepoints = 'saved'");
    desk.write("go", "");
    desk.write("fail", "");
    let command = |options: &[&str]| {
        let mut command = desk.command(&[&["-n", "1"], options].concat());
        command.env("STANDIN_SETTINGS", desk.path("settings.toml")).arg(desk.path(PROGRAM));
        command
    };
    Launcher::start(&mut command(&[])).exits(70, &[]);
    let kept = desk.kept_jobs();
    Launcher::start(&mut command(&["--discard"])).exits(1, &["--discard deletes no savepoints"]);
    let mut elsewhere = command(&["--dir", kept[0].to_str().unwrap()]);
    Launcher::start(elsewhere.current_dir(desk.path("other"))).exits(1, &["has run in another directory"]);

    fs::remove_file(desk.path("fail")).unwrap();
    let listed = desk.standin("jobs --dir .local/state/standin").exits(0, &[]);
    let (_, line) = listed.split_once("To continue ").unwrap().1.split_once(": ").unwrap();
    let mut shell = desk.0.command("sh");
    shell
        .args(["-c", &format!("({}; echo status $? >&2) | true", line.trim())])
        .current_dir(desk.path("other"));
    Launcher::start(&mut shell).exits(0, &["its output was not delivered", "status 1\n"]);
    for unwritable in [fs::File::open(desk.path("go")), fs::File::create("/dev/full")] {
        let output = command(&["--resume"]).stdout(unwritable.unwrap()).output().unwrap();
        assert_eq!((output.status.code(), &desk.kept_jobs()), (Some(1), &kept), "{output:?}");
    }
    Launcher::start(&mut command(&["--resume"])).exits(0, &["[1] sum 285\n"]);
    assert!(desk.kept_jobs().is_empty());
}

#[test]
#[ignore = "make test-long"]
fn soak_a_blocked_job_gives_up_keeps_its_data_and_resumes() {
    let desk = Desk::new();
    desk.write("go", "");
    desk.write("block", "");
    let run = desk.start(&["-n", "3", "--env", "STANDIN_GIVE_UP_AFTER=2s"]);
    let output = run.exits(69, &["standin: blocked (capacity): ", "standin: the job gave up"]);
    assert!(!output.contains("restarting"), "{output}");
    assert!(!output.contains("no blocker is reported any more"), "{output}");
    let kept = desk.kept_jobs();
    let dir = kept[0].to_str().unwrap();
    assert!(output.contains(&format!("--resume --dir {dir}")), "{output}");
    // Without `go`, the first stage can only be completed from its stored results.
    for gate in ["go", "block"] {
        fs::remove_file(desk.path(gate)).unwrap();
    }
    desk.start(&["-n", "2", "--dir", dir]).exits(1, &["pass its original -n"]);
    desk.start(&["-n", "3", "--dir", dir]).exits(0, &["] sum 285\n"]);
}

#[test]
fn a_program_that_cannot_run_a_job_is_explained() {
    let desk = Desk::new();
    let run = |program: &str| Launcher::start(desk.command(&["-n", "2"]).arg(program));
    desk.write("text", "");
    run("./missing").exits(1, &["cannot run ./missing: No such file"]);
    run("./text").exits(1, &["cannot run ./text: it is not an executable file"]);
    run("it's a job").exits(1, &["write ./it's a job"]);
    run("true").exits(1, &["exited with status 0 without starting a job"]);
    run("false").exits(1, &["exited with status 1 (attempt 3)"]);
    desk.write_program("printf 'no \\033[2J line end' >&2; exit 2");
    desk.start(&["-n", "1"]).exits(1, &["[1] no \\u{1b}[2J line end\n", "[1] exited with status 2\n"]);
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    desk.start(&["-n", "1", "--port", &port]).exits(1, &[&format!("cannot use UDP port {port}")]);
    for options in [&["-n", "0"][..], &["-n", "1", "--stop"], &["-n", "1", "--hosts", "text"], &[]] {
        desk.start(options).exits(2, &[]);
    }
}

#[test]
fn neither_processes_nor_files_outlive_the_launcher() {
    for signal in [Signal::INT, Signal::KILL] {
        let desk = Desk::new();
        // The subprocess ignores SIGTERM, and keeps the output open.
        desk.write_program("sh -c 'trap \"\" TERM; echo begun $$; exec sleep 300' &\nwait");
        let run = desk.start(&["-n", "2"]);
        let pids = ["1", "2"].map(|label| run.pid(label, 1));
        run.signal(signal);
        if signal == Signal::INT {
            run.exits(130, &["stopping the job"]);
        }
        let is_clean = || fs::read_dir(desk.path("tmp")).unwrap().count() == 0 && desk.kept_jobs().is_empty();
        wait_until(&format!("nothing remains after {signal:?}"), || {
            !pids.into_iter().any(is_alive) && is_clean()
        });
    }
}

#[test]
#[ignore = "make test-long"]
fn soak_a_drained_process_is_not_restarted() {
    let desk = Desk::new();
    let run = desk.start(&["-n", "3"]);
    for label in ["1", "2", "3"] {
        run.pid(label, 1);
    }
    let output = run.output();
    let hint = output.lines().find_map(|line| line.split_once("to inspect the job: ")).unwrap().1;
    let drain = hint.replace("standin status ", "\"$0\" drain node-2 ");
    let drained = Command::new("sh").args(["-c", &drain, env!("CARGO_BIN_EXE_standin")]).output().unwrap();
    assert!(drained.status.success(), "{drained:?}");
    run.expect("was drained, and is not restarted", 1);
    desk.write("go", "");
    assert_eq!(run.exits(0, &[]).matches("] sum 285\n").count(), 2);
}

#[test]
#[ignore = "make test-long"]
fn soak_only_a_process_that_missed_the_end_of_the_job_is_stopped() {
    let desk = Desk::new();
    check_straggler(&desk, desk.start(&["-n", "3"]), ["1", "2", "3"]);
}

#[test]
fn the_setup_runs_once_and_only_one_process_gets_the_resources() {
    let desk = Desk::new();
    desk.start(&["-n", "1", "--send", "missing"]).exits(1, &["--send missing: "]);
    desk.start(&["-n", "1", "--setup", "false; true"]).exits(1, &["the setup command failed"]);
    desk.prepend_to_program("echo \"resources <$STANDIN_RESOURCES> <$*>\"");
    desk.write("go", "");
    let mut command = desk.command(&["-n", "2", "--output", "out", "--setup", "echo once >>out/log"]);
    command.env("STANDIN_RESOURCES", "gpu=2").args(["--", PROGRAM, "--task-resources", "gpu=4", "x"]);
    let texts =
        ["[1] resources <gpu=2> <--task-resources gpu=4 x>", "[2] resources <> <x>", "only process 1 gets"];
    desk.write("gpu", "");
    desk.write("block", "");
    let output = Launcher::start(&mut command).exits(0, &texts);
    assert!(output.contains("[2] standin: this process leaves the machine's resources"), "{output}");
    assert_eq!(desk.read("out/log"), "once\n");
}

#[test]
fn the_setup_can_build_the_program_and_does_not_run_for_a_refused_command() {
    let desk = Desk::new();
    desk.start(&["-n", "1", "--resume", "--setup", "touch ran"]).exits(1, &["nothing was started"]);
    assert!(!desk.path("ran").exists());
    desk.write("go", "");
    fs::rename(desk.path(PROGRAM), desk.path("source")).unwrap();
    desk.start(&["-n", "1", "--setup", &format!("cp source \"{PROGRAM}\"")]).exits(0, &["sum 285"]);
}

#[test]
#[ignore = "make test-all: needs unshare"]
fn needs_unshare_a_missing_job_is_not_reported_as_a_missing_identity() {
    let desk = Desk::new();
    // The command also searches /var/tmp, where the developer may have jobs.
    let script = r#"exec 3<"$0" && mount -t tmpfs empty /var/tmp && exec /dev/fd/3 status"#;
    let mut command = desk.0.command("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, env!("CARGO_BIN_EXE_standin")]);
    Launcher::start(&mut command).exits(1, &["no job was found"]);
    desk.standin(&format!("status --peer {}", reserved_port())).exits(1, &["no identity"]);
}

#[test]
fn a_wrapper_with_its_own_process_group_ends_with_the_launcher() {
    for signal in [Signal::INT, Signal::KILL] {
        let desk = Desk::new();
        desk.write_program("exec timeout 200 sh -c 'echo begun $$; exec sleep 200'");
        let run = desk.start(&["-n", "1"]);
        let pid = run.pid("1", 1);
        run.signal(signal);
        wait_until("the program has exited", || !is_alive(pid));
    }
}

#[test]
fn a_second_job_of_one_command_does_not_get_the_results_of_the_first() {
    let desk = Desk::new();
    desk.write("go", "");
    desk.write_program(&format!("for _ in 1 2; do (\n{}) done; true", desk.read(PROGRAM)));
    let output = desk.start(&["-n", "1"]).exits(1, &["only the first has run"]);
    assert_eq!(output.matches("sum 285").count(), 1, "{output}");
}

#[test]
fn a_command_can_retry_an_unfinished_job_and_is_warned_that_results_are_reused() {
    for (gate, outcome) in [("no-finish", "returned"), ("fail", "failed")] {
        let desk = Desk::new();
        desk.write("go", "");
        desk.write(gate, "");
        let job = desk.read(PROGRAM);
        desk.write_program(&format!("for _ in 1 2; do (\n{job}); rm -f \"$TEST_GATES/{gate}\"; done"));
        let field = format!("earlier_outcome={outcome}");
        let output = desk.start(&["-n", "1"]).exits(0, &["[1] sum 285\n", &field]);
        assert_eq!(output.matches("correct only for a retry").count(), 1, "{output}");
    }
}

/// The program imitates a process that records this outcome, and exits with this status.
fn imitate_exit(desk: &Desk, outcome: &str, status: u8) {
    desk.write_program(&format!(
        "mkdir -p \"$STANDIN_DATA_DIR\"; cd \"$STANDIN_DATA_DIR\"; : >lock\n\
         echo {outcome} >standin-outcome; exit {status}"
    ));
}

#[test]
fn a_failure_that_would_only_repeat_ends_the_run_with_its_cause() {
    let desk = Desk::new();
    for (outcome, code, status, text) in [
        ("finished", 70, 70, "runs no new or revised stage"),
        ("repeated", 0, 1, "only the first has run"),
        ("finished", 78, 1, "second standin.start()"),
        ("running", 78, 1, "correct the script"),
        ("unbound", 1, 1, "(attempt 3)"),
    ] {
        imitate_exit(&desk, outcome, code);
        desk.start(&["-n", "1"]).exits(status, &[text]);
    }
}

#[test]
fn a_kept_job_takes_precedence_over_its_savepoints() {
    let desk = Desk::new();
    fs::create_dir_all(desk.path("saved/generations")).unwrap();
    desk.write("standin.toml", "savepoints = 'saved'");
    imitate_exit(&desk, "failed", 70);
    let run =
        |processes, token, text| desk.start(&["-n", processes, "--token-file", token]).exits(70, &[text]);
    run("2", "first", "starting 2");
    run("2", "first", "resuming the job in ");
    run("2", "second", "this is a new job");
    assert!(run("1", "first", "using -n 2").contains("resuming the job in "));
    fs::remove_dir(desk.path("saved/generations")).unwrap();
    run("2", "first", "this is a new job");
    imitate_exit(&desk, "finished", 0);
    desk.start(&["-n", "2", "--token-file", "first"]).exits_with(0);
    fs::create_dir(desk.path("saved/generations")).unwrap();
    desk.start(&["-n", "2", "--token-file", "first"]).exits(0, &["this is a new job"]);
}

#[test]
fn a_run_does_not_join_another_job_through_its_token_and_savepoint_location() {
    let desk = Desk::new();
    fs::create_dir(desk.path("saved")).unwrap();
    desk.write("standin.toml", "savepoints = 'saved'");
    let first = desk.start(&["-n", "1", "--token-file", "token"]);
    first.expect("squares: 9/10 done", 1);
    // The same command may have another environment.
    let respelled = format!("STANDIN_SAVEPOINTS=file://{}/.", desk.path("saved").display());
    for options in [&[][..], &["--env", "SEED=2"], &["--discard", "--env", "SEED=2"], &["--env", &respelled]]
    {
        let other = desk.start(&[&["-n", "1", "--token-file", "token"], options].concat());
        other.exits(1, &["nothing was started: another job is running", "choose a new location"]);
    }
    desk.write("go", "");
    first.exits_with(0);
}
