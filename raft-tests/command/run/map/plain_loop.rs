//! The tasks of `standin map` behave as in a plain loop, and leave their evidence.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::job_process::{Signal, wait_until};
use crate::run::{Desk, Launcher};

impl Desk {
    /// The log of the only run with `--log-dir logs`.
    pub(in crate::run) fn run_log(&self) -> PathBuf {
        let logs =
            Vec::from_iter(fs::read_dir(self.path("logs")).unwrap().map(|entry| entry.unwrap().path()));
        assert_eq!(logs.len(), 1);
        logs[0].clone()
    }

    /// The index, the input and the status of each attempt in that log, in order.
    pub(in crate::run) fn logged_attempts(&self) -> Vec<String> {
        let table = fs::read_to_string(self.run_log().join("tasks.tsv")).unwrap();
        let rows = table.lines().skip(1).map(|row| Vec::from_iter(row.split('\t')));
        let mut rows = Vec::from_iter(rows.map(|cells| [cells[0], cells[1], cells[5]].join("|")));
        rows.sort();
        rows
    }
}

#[test]
fn the_log_has_each_attempt_and_what_a_failed_one_has_written() {
    let desk = Desk::new();
    let script = r#"echo "warns $1" >&2; echo "prints $1" | tee "$TASK_OUT/$1.txt"; [ "$1" = a ]"#;
    let run = desk.map_shell("--each x=a,b --attempts 1 --output o --log-dir logs", script);
    run.ends(70, &["[x=a] warns a\n", "the job has failed: 1 task done, 1 failed; "]);
    assert_eq!(desk.logged_attempts(), ["0|x=a|0", "1|x=b|bash exited with status 1"]);
    let log = desk.run_log();
    assert!(fs::read_to_string(log.join("stderr")).unwrap().contains("[x=a] warns a\n[x=b] warns b\n"));
    let failed = fs::read_dir(log.join("failed")).unwrap().next().unwrap().unwrap().path();
    let kept = ["stdout", "stderr", "out/b.txt"].map(|name| fs::read_to_string(failed.join(name)).unwrap());
    assert_eq!(kept, ["prints b\n", "warns b\n", "prints b\n"]);
    desk.standin("tasks 1").exits(0, &[log.to_str().unwrap()]);
}

#[test]
fn a_task_that_finds_its_own_partial_file_is_listed_after_a_failure_or_an_interruption() {
    let script =
        r#"[ ! -e "$1.x" ] || { echo "$1 exists" >&2; exit; }; touch "$1.x"; [ "$1" = waits ]; sleep 600"#;
    for (resume, [fails, waits]) in [("x=fails,waits", [0, 1]), ("x=waits,fails --resume", [1, 0])] {
        let desk = Desk::new();
        let first = desk.map_shell("--each x=fails,waits --attempts 1 -j 2", script);
        desk.wait_for_files(&["waits.x"]);
        first.expect("an attempt failed", 1);
        first.signal(Signal::INT);
        first.exits(130, &[]);
        let mut lines = [format!("  {fails}: x=fails\n"), format!("  {waits}: x=waits\n")];
        lines.sort();
        let list = format!(
            "2 tasks have started more than once; check any files outside {{out}}:\n{}",
            lines.concat()
        );
        desk.map_shell(&format!("--each {resume}"), script)
            .exits(0, &["[x=waits] waits exists", &list, "(2 repeated)"]);
    }
}

#[test]
fn a_cancelled_job_prints_the_output_behind_a_task_that_hangs() {
    let desk = Desk::new();
    let run = desk.map_shell("--each n=1..3 -j 2", r#"[ "$1" != 1 ] || sleep 600; echo "$1""#);
    run.expect("2/3 done", 1);
    desk.standin("cancel").exits(0, &[]);
    run.ends(70, &["the output also lacks 1 unfinished task"]);
    assert_eq!(run.stdout(), "2\n3\n");
}

#[test]
fn a_sheet_gives_each_task_its_row_its_directory_and_the_parts_of_its_paths() {
    let desk = Desk::new();
    desk.write("sheet.csv", "\u{feff}Sample ID;file;note\r\n\"a;1\";d/a.txt;\r\nb;e/b.txt;x\r\n;;\r\n");
    for (dir, file, text) in [("d", "d/a.txt", "has a;1\n"), ("e", "e/b.txt", "none\n")] {
        fs::create_dir(desk.path(dir)).unwrap();
        desk.write(file, text);
    }
    let mut command = desk.map_command("--sheet sheet.csv --workdir {file:dir} --ok-status 1");
    let run = Launcher::start(command.args(["grep", "-Hc", "{Sample_ID}", "{file:base}"]));
    run.ends(0, &["the column \"Sample ID\" is {Sample_ID}"]);
    assert_eq!(run.stdout(), "a.txt:1\nb.txt:0\n");
}

#[test]
fn tasks_that_are_killed_only_together_lose_no_attempt_and_one_that_is_killed_alone_fails() {
    let desk = Desk::new();
    let script = r#"[ "$1" != 5 ] && mkdir memory || kill -9 $$; sleep 0.5; rmdir memory; echo "$1""#;
    let run = desk.map_shell("--each n=1..5 -j 5 --attempts 1", script);
    run.ends(70, &["fewer tasks now run together", "1 of 5 tasks failed:\n  4: n=5\n"]);
    assert_eq!(run.stdout(), "1\n2\n3\n4\n");
}

#[test]
fn tasks_wait_for_the_cores_and_the_memory_that_they_declare() {
    let desk = Desk::new();
    let alone = r#"mkdir busy; sleep 0.2; rmdir busy; echo "$1 ${TASK_CORES-}""#;
    let run = desk.map_shell("--each n=1..3 -j 3 --attempts 1 --cores 9999", alone);
    run.ends(0, &[]);
    assert!(run.stdout().starts_with(&format!("1 {}\n", std::thread::available_parallelism().unwrap())));
    let refusal = desk
        .map_shell("--each n=1 --memory 900T", alone)
        .exits(1, &["--memory 900.00 TB: this machine has "]);
    let machine =
        refusal.split_once("machine has ").unwrap().1.lines().next().unwrap().split_once(' ').unwrap();
    let most = machine.0.parse::<f64>().unwrap() * 0.6;
    desk.map_shell(&format!("--each n=1..3 -j 3 --attempts 1 --memory {most}{}", machine.1), alone)
        .exits(0, &[]);
}

#[test]
fn a_low_limit_of_open_files_only_lowers_the_concurrency() {
    let desk = Desk::new();
    let map = desk.map_command("--each n=1..48 -j 48 --attempts 1");
    let mut limited = desk.0.command("bash");
    limited.args(["-c", r#"ulimit -Sn 128; exec "$@""#, "bash"]).arg(map.get_program()).args(map.get_args());
    Launcher::start(limited.args(["--shell", r#"echo "$1" >&2; sleep 0.3"#]))
        .exits(0, &["only 21 tasks run at a time"]);
}

#[test]
fn a_closed_pipe_is_no_crash_and_a_killed_attempt_leaves_no_temporary_file() {
    let desk = Desk::new();
    let script = r#"mktemp >>temporary; echo "$1"
        [ "$1" -le 1 ] || [ -e go ] || { sleep 1; [ "$1" = 2 ] || sleep 600; }"#;
    let command = || {
        let mut command: Command = desk.map_command("--each n=1..12 -j 4 --private-tmp");
        command.args(["--shell", script]);
        command
    };
    let mut first = command().stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    drop(first.stdout.take());
    wait_until("it has noticed the closed pipe", || first.try_wait().unwrap().is_some());
    let files = desk.read("temporary");
    assert!(files.lines().count() >= 4 && files.lines().all(|file| !fs::exists(file).unwrap()), "{files}");
    desk.write("go", "");
    let output = Launcher::start(command().arg("--verbose")).exits(0, &[]);
    assert!(!output.contains("crashed") && !output.contains("killing its"), "{output}");
    desk.assert_tidy();
}

#[test]
fn a_large_file_is_delivered_and_does_not_hide_the_others_of_a_failed_attempt() {
    let desk = Desk::new();
    let script = r#"truncate -s 17M "$TASK_OUT/large"; echo "$1" >"$TASK_OUT/small"; [ "$1" = succeeds ]"#;
    desk.map_shell("--each x=succeeds,fails --attempts 1 --output o --log-dir logs", script)
        .exits(70, &["1 of 2 tasks failed"]);
    assert_eq!(fs::metadata(desk.path("o/large")).unwrap().len(), 17 << 20);
    let failed = fs::read_dir(desk.run_log().join("failed")).unwrap().map(|entry| entry.unwrap().path());
    let small = Vec::from_iter(failed.filter_map(|dir| fs::read_to_string(dir.join("out/small")).ok()));
    assert_eq!(small, ["fails\n"]);
}

#[test]
fn an_interruption_keeps_the_evidence_of_a_running_task() {
    let desk = Desk::new();
    let run = desk.map_shell("--each x=a --log-dir logs", r#"echo hangs >&2; touch "$1.runs"; sleep 600"#);
    desk.wait_for_files(&["a.runs"]);
    run.signal(Signal::INT);
    run.exits(130, &[]);
    assert_eq!(desk.logged_attempts(), ["0|x=a|it was stopped"]);
    assert_eq!(fs::read_to_string(desk.run_log().join("stderr")).unwrap(), "[x=a] hangs\n");
}

#[test]
fn a_second_signal_during_the_cleanup_of_tasks_is_no_crash() {
    let desk = Desk::new();
    let script = r#"trap 'sleep 1; touch "$1.told"' TERM; touch "$1.runs"
        until [ -e go ]; do sleep 0.1 || true; done"#;
    let first = desk.map_shell("--each x=a,b,c,d -j 4", script);
    desk.wait_for_files(&["a.runs", "b.runs", "c.runs", "d.runs"]);
    first.signal(Signal::INT);
    desk.wait_for_files(&["a.told", "b.told", "c.told", "d.told"]);
    first.signal(Signal::INT);
    wait_until("it has ended", || !first.is_running());
    desk.write("go", "");
    let output = desk.map_shell("--each x=a,b,c,d -j 4", script).exits(0, &["4 tasks done"]);
    assert!(!output.contains("crashed"), "{output}");
}
