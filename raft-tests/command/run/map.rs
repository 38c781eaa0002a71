//! `standin map` on one machine. Every test ends by checking that no process and no scratch directory remains.

mod cluster;
pub(super) mod edits;
pub(super) mod large_output;
mod measure;
mod plain_loop;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Desk, Launcher};
use crate::job_process::wait_until;

/// Counts to 30 with a checkpoint after each step, logs the steps, and waits for the file `go` at step 25.
pub(super) const COUNTING: &str = r#"n=$(cat "$TASK_CHECKPOINT" 2>/dev/null || echo 0)
    echo "start $n $PPID" >>"$GATES/log-$1"
    while [ "$n" -lt 30 ]; do
        n=$((n + 1))
        echo "$n" >"$TASK_CHECKPOINT.new" && mv "$TASK_CHECKPOINT.new" "$TASK_CHECKPOINT"
        sleep 0.1
        [ "$n" -lt 25 ] || [ -e "$GATES/go" ] || { touch "$GATES/waits-$1" && n=$((n - 1)); }
    done
    echo "$1 done""#;

fn find_scratch(dir: &Path) -> Option<PathBuf> {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.find_map(|entry| match entry.file_name().to_string_lossy().starts_with(".standin-scratch") {
        true => Some(entry.path()),
        false => find_scratch(&entry.path()),
    })
}

impl Desk {
    /// `options` are separated by spaces.
    pub(super) fn map_command(&self, options: &str) -> Command {
        // The tests may run under nohup.
        let mut command = self.0.command("env");
        command.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_standin")]);
        command.arg("map").args(options.split_whitespace()).env("TMPDIR", self.path("tmp"));
        command.arg("--env").arg(format!("GATES={}", self.0.root().display()));
        command
    }

    fn map_shell(&self, options: &str, script: &str) -> Launcher {
        Launcher::start(self.map_command(options).args(["--shell", script]))
    }

    /// The living processes that tasks have started.
    pub(super) fn task_processes(&self) -> Vec<u32> {
        let own = format!("GATES={}", self.0.root().display());
        let is_task = |pid: &u32| {
            let variables = crate::text(&fs::read(format!("/proc/{pid}/environ")).unwrap_or_default());
            variables.contains("\0TASK_INDEX=") && variables.split('\0').any(|variable| variable == own)
        };
        let names = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.file_name());
        names.filter_map(|name| name.to_str()?.parse().ok()).filter(is_task).collect()
    }

    pub(super) fn assert_tidy(&self) {
        wait_until("the processes of tasks have ended", || self.task_processes().is_empty());
        wait_until("the scratch directories are removed", || find_scratch(self.0.root()).is_none());
    }

    pub(super) fn wait_for_files(&self, names: &[&str]) {
        wait_until(&format!("{names:?} exist"), || names.iter().all(|name| self.path(name).exists()));
    }

    /// The step and the peer's process id at each start of a [`COUNTING`] task.
    pub(super) fn starts(&self, input: &str) -> Vec<(u32, u32)> {
        let parse = |line: &str| {
            let (step, pid) = line.strip_prefix("start ")?.split_once(' ')?;
            step.parse().ok().zip(pid.parse().ok())
        };
        self.read(&format!("log-{input}")).lines().map(|line| parse(line).unwrap()).collect()
    }
}

#[test]
fn any_input_arrives_as_one_argument_and_the_output_is_in_input_order() {
    let desk = Desk::new();
    let inputs: [&[u8]; 7] =
        [b"two words", b"it's \"$HOME\" `id` \\ *", b"a\nb\r", b"\xff\xfe", b"-n", b"{index}", b""];
    fs::write(desk.path("inputs"), inputs.map(|input| [input, b"\0"].concat()).concat()).unwrap();
    let script = r#"sleep "0.$((6 - $3))"; printf '%s\0%s\0\377' "$1" "$TASK_INPUT"; mkdir "$2/d"
        printf %s "$1" >"$2/d/$3"; env | grep -c ^STANDIN_; cat /proc/self/oom_score_adj -; echo noise >&2"#;
    let mut command = desk.map_command("-0 --inputs inputs --output results -j 7");
    command.env("STANDIN_TOKEN", standin::identity::Token::generate().unwrap().expose());
    let output = command.args(["--", "sh", "-c", script, "sh", "{}", "{out}", "{index}"]).output().unwrap();
    assert!(output.status.success() && crate::text(&output.stderr).contains("\n[-n] noise\n"), "{output:?}");
    assert_eq!(
        output.stdout,
        inputs.map(|input| [input, b"\0", input, b"\0\xff0\n1000\n"].concat()).concat()
    );
    for (input, index) in inputs.iter().zip(0..) {
        assert_eq!(fs::read(desk.path(format!("results/d/{index}"))).unwrap(), *input);
    }
    assert!(desk.kept_jobs().is_empty());
    desk.assert_tidy();
}

#[test]
fn the_same_command_runs_only_what_has_failed_even_with_another_script_and_other_limits() {
    let desk = Desk::new();
    desk.write("inputs", "\u{feff}a\r\n\r\nb c\r\nd\r\ne");
    let start = |options: &str, script: &str| {
        desk.write("script", &format!("echo \"$1\" >>runs; {script}; echo \"<$1>\""));
        Launcher::start(
            desk.map_command(&format!("--inputs inputs --attempts 1 {options}")).args(["sh", "script"]),
        )
    };
    let buggy = r#"case $1 in b*) echo part; echo first >&2; seq 1000 >&2; exit 3 ;; d) kill -9 $$ ;; esac"#;
    let first = start("-j 1", buggy);
    let output = first.exits_with(70);
    assert_eq!(first.stdout(), "<a>\n<e>\n");
    for text in
        ["2 of 4 tasks failed:\n  1: 'b c'\n  2: d\n", "sh exited with status 3: ", "when memory runs out"]
    {
        assert!(output.contains(text), "{text}");
    }
    let advice = output.split_once("standard error: standin ").unwrap().1.lines().next().unwrap();
    desk.standin(advice)
        .exits(0, &["standard error:\nfirst\n1\n", "\n1000\n[attempt 1: sh exited with status 3]"]);
    desk.standin("jobs").exits(0, &["map-", "failed"]);
    desk.write("inputs", "a\nb c\nd\ne\n");
    let second = start("--timeout 1m -j 1", "true");
    second.0.exits(0, "continuing an earlier run");
    assert_eq!(second.stdout(), "<a>\n<b c>\n<d>\n<e>\n");
    let mut runs = Vec::from_iter(desk.read("runs").lines().map(str::to_owned));
    runs.sort();
    assert_eq!(runs, ["a", "b c", "b c", "d", "d", "e"]);
    assert!(desk.kept_jobs().is_empty());
    desk.assert_tidy();
}

#[test]
fn a_task_ends_with_all_its_descendants_while_the_job_continues() {
    let desk = Desk::new();
    let script = r#"case $TASK_INPUT in
        deaf) trap '' TERM; sleep 600 ;;
        wrapped) timeout 600 sh -c 'trap "touch warned" TERM; sleep 600; sleep 600' ;;
        session) setsid sleep 600 & env -i GATES="$GATES" X= TASK_INDEX=2 sleep 600 ;;
        polite) trap 'exit 0' TERM; echo partial; sleep 600 & wait ;;
        background) sleep 600 >/dev/null & ;;
        daemon) setsid env -i GATES="$GATES" X= TASK_INDEX=5 sleep 600 >/dev/null 2>&1 & sleep 0.2 ;;
        esac
        echo "$TASK_INPUT""#;
    // A retry that waits for the slower cases may time out too.
    let options =
        "--each case=deaf,wrapped,session,polite,background,daemon -j 6 --timeout 4s --grace 1s --attempts 5";
    let run = desk.map_shell(
        options,
        &format!("[ $TASK_ATTEMPT = 1 ] || {{ touch again-$1; exec sh wait; }}\n{script}"),
    );
    desk.write("wait", "until [ -e go ]; do sleep 0.05; done; echo second");
    desk.wait_for_files(&["again-deaf", "again-wrapped", "again-session", "again-polite", "warned"]);
    desk.wait_for_files(&["again-background", "again-daemon"]);
    let is_left = |pid: &u32| {
        crate::text(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).contains("600\0")
    };
    assert_eq!(Vec::from_iter(desk.task_processes().into_iter().filter(is_left)), [0; 0]);
    desk.write("go", "");
    run.0.exits(0, "it timed out after 4s");
    assert_eq!(run.stdout(), "second\n".repeat(6));
    assert!(run.stderr().contains("a background process still ran (sleep)"));
    desk.assert_tidy();
}

#[test]
fn the_output_of_a_background_process_is_whole_or_the_attempt_fails() {
    let desk = Desk::new();
    let script = r#"case $1 in
        brief) (echo a; sleep 0.3; echo b) >"$TASK_OUT/$1" 2>&1 & ;;
        slow) timeout 600 sh -c 'echo a; sleep 600' >"$TASK_OUT/$1" 2>&1 & ;;
        printing) while sleep 0.1; do echo more; done & ;;
        silent) (sleep 600; echo late) & ;;
        appending) while sleep 0.1; do echo more >>"$TASK_OUT/$1"; done >/dev/null 2>&1 & ;;
        elsewhere) (echo a; sleep 600; echo b) >shared 2>&1 & ;;
        esac"#;
    let run = desk.map_shell(
        "--each x=brief,slow,printing,silent,appending,elsewhere -j 6 --attempts 1 --output results",
        script,
    );
    run.exits(70, &["5 of 6 tasks failed", "a background process still ran", "still had its output open"]);
    assert_eq!((desk.read("results/brief").as_str(), desk.path("results/slow").exists()), ("a\nb\n", false));
    desk.assert_tidy();
}

#[test]
fn a_daemon_that_clears_its_environment_in_the_first_moment_still_belongs_to_its_task() {
    let desk = Desk::new();
    let script = r#"env -i setsid sh -c 'echo a; sleep 0.5; echo b' >"$TASK_OUT/$1" 2>&1 &"#;
    desk.map_shell("--each n=1..100 -j 20 --output results", script).exits_with(0);
    (1..=100).for_each(|n| assert_eq!(desk.read(&format!("results/{n}")), "a\nb\n", "{n}"));
    let mut command = desk.map_command("--each n=1..100 -j 50 --attempts 1 --keep-going");
    command.args([
        "env",
        "-i",
        &format!("GATES={}", desk.0.root().display()),
        "TASK_INDEX=0",
        "setsid",
        "-f",
    ]);
    Launcher::start(command.args(["sh", "-c", "exec sleep 600 >/dev/null 2>&1"]))
        .exits(70, &["100 of 100 tasks failed"]);
    desk.assert_tidy();
}

#[test]
#[ignore = "make test-all: needs unshare"]
fn needs_unshare_a_background_process_is_noticed_although_proc_shows_another_namespace() {
    let desk = Desk::new();
    let script = r#"(echo a; sleep "$1"; echo b) >"$TASK_OUT/$1" 2>&1 & sleep 0.1"#;
    let mut command = desk.0.command("unshare");
    command.args(["--map-root-user", "--pid", "--fork", "--kill-child"]);
    command.args([env!("CARGO_BIN_EXE_standin"), "map", "--shell", script]);
    command.args("--each seconds=0.5,600 --attempts 1 --output results".split(' '));
    Launcher::start(&mut command).exits(70, &["1 of 2 tasks failed", "a background process still ran"]);
    assert_eq!(desk.read("results/0.5"), "a\nb\n");
}

#[test]
#[ignore = "make test-all: needs unshare"]
fn needs_unshare_process_1_reaps_the_orphans_of_its_tasks() {
    let desk = Desk::new();
    let script = r#"(: &); [ "$0" != 300 ] || cat /proc/[0-9]*/stat | grep -c ") Z " || :"#;
    let mut command = desk.0.command("unshare");
    command.args(["--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command.args([env!("CARGO_BIN_EXE_standin"), "map", "--each", "n=1..300", "-j", "1", "sh", "-c", script]);
    let run = Launcher::start(&mut command);
    run.exits_with(0);
    // The last task can see its own orphan, and its subshell.
    assert!(run.stdout().trim().parse::<u32>().unwrap() <= 2, "{}", run.stdout());
}

#[test]
#[ignore = "make test-all: needs unshare"]
fn needs_unshare_process_1_reaps_the_orphans_of_failed_tasks_although_proc_shows_another_namespace() {
    let desk = Desk::new();
    // A zombie still receives signals.
    let script = r#"[ "$1" != 1 ] || { sleep 600 >/dev/null 2>&1 & echo $! >"$GATES/orphan"; exit 3; }
        for _ in $(seq 100); do kill -0 "$(cat "$GATES/orphan")" || exec echo reaped; sleep 0.05; done"#;
    let mut command = desk.0.command("unshare");
    command.args(["--map-root-user", "--pid", "--fork", "--kill-child"]).env("GATES", desk.0.root());
    command.args([env!("CARGO_BIN_EXE_standin"), "map", "--shell", script]);
    let run = Launcher::start(command.args("--each n=1..2 -j 1 --attempts 1".split(' ')));
    run.exits_with(70);
    assert_eq!(run.stdout(), "reaped\n");
}

#[test]
fn a_stop_does_not_wait_for_the_grace_time_and_a_nested_job_ends_with_its_task() {
    let desk = Desk::new();
    let inner = r#"env -i GATES="$GATES" TASK_INDEX=0 sh -c 'touch "$GATES/waits"; exec sleep 600'"#;
    let mut command = desk.map_command("--each x=1 --grace 1h --attempts 1");
    let nested = format!(
        "'{}' map --each y=1 --shell \"$INNER\" & until [ -e waits ]; do sleep 0.05; done; false",
        env!("CARGO_BIN_EXE_standin")
    );
    Launcher::start(command.env("INNER", inner).args(["--shell", &nested])).exits_with(70);
    wait_until("the inner task has ended", || desk.task_processes().is_empty());
    desk.map_shell("--each x=1 --timeout 1s --grace 1h --attempts 1", "sleep 600").exits(70, &["timed out"]);
    assert!(desk.task_processes().is_empty());
}

#[test]
fn after_kill_9_nothing_remains_and_the_tasks_resume_from_their_checkpoints() {
    let desk = Desk::new();
    let script = format!(
        "[ -e go ] || setsid env -i GATES=\"$GATES\" TASK_INDEX=0 sleep 600 >/dev/null 2>&1 &\n\
         echo early\n{COUNTING}"
    );
    let first = desk.map_shell("--each x=a,b -j 2", &script);
    desk.wait_for_files(&["waits-a", "waits-b"]);
    desk.map_shell("--each x=a,b", &script).exits(1, &["the same command is running already"]);
    first.kill();
    desk.assert_tidy();
    desk.write("go", "");
    let second = desk.map_shell("--each x=a,b -j 2", &script);
    second.0.exits(0, "resumes from its checkpoint, without the output of its earlier attempt");
    assert_eq!(second.stdout(), "early\na done\nearly\nb done\n");
    for input in ["a", "b"] {
        assert!(matches!(desk.starts(input)[..], [(0, _), (5.., _)]), "{:?}", desk.starts(input));
    }
    desk.assert_tidy();
}

#[test]
fn a_checkpoint_counts_if_it_is_renamed_within_the_grace_time_and_never_if_it_is_written_in_place() {
    let desk = Desk::new();
    let script = r#"if [ -e go ]; then cat "$TASK_CHECKPOINT" 2>/dev/null || echo nothing; exit; fi
        save() { sleep 3; echo late >"$TASK_CHECKPOINT.new"; mv "$TASK_CHECKPOINT.new" "$TASK_CHECKPOINT"; exit; }
        # The shell itself dies of the signal.
        (if [ "$1" = late ]; then trap save TERM; else echo half >"$TASK_CHECKPOINT"; fi
        touch "waits-$1"; sleep 600 & wait) >/dev/null 2>&1; false"#;
    let first = desk.map_shell("--each x=late,in-place -j 2", script);
    desk.wait_for_files(&["waits-late", "waits-in-place"]);
    first.expect("writes its checkpoint in place", 1);
    assert!(
        Command::new("/bin/sh")
            .args(["-c", &format!("kill -s HUP {}", first.id())])
            .status()
            .unwrap()
            .success()
    );
    first.exits(143, &["stopping the running tasks", "the results are kept"]);
    desk.assert_tidy();
    desk.write("go", "");
    let second = desk.map_shell("--each x=late,in-place", script);
    second.0.exits(0, "without the output of its earlier attempt");
    assert_eq!(second.stdout(), "late\nnothing\n");
}

#[test]
fn output_that_cannot_be_delivered_as_requested_is_an_error_and_loses_nothing() {
    let desk = Desk::new();
    let script =
        r#"[ "$1" = 2 ] || ln -s /proc/self/mem "$TASK_OUT/unreadable"; echo small | tee "$TASK_OUT/$1""#;
    let run = desk.map_shell("--each n=1,2 --output partial", script);
    let output = run.exits_with(70);
    assert!(
        output.contains(": cannot read its output file unreadable") && output.contains("1 of 2 tasks failed")
    );
    assert_eq!((run.stdout().as_str(), output.contains("attempt 2")), ("small\n", false));
    let kept = desk.standin("tasks 0").exits(0, &["Its files stay in "]);
    let place = PathBuf::from(kept.split_once("stay in ").unwrap().1.split_once(" on ").unwrap().0);
    assert_eq!(fs::read_to_string(place.join("out/1")).unwrap(), "small\n");
    fs::remove_dir_all(place.parent().unwrap()).unwrap();

    let run = desk.map_shell("--each n=1,2 -j 1 --output same", r#"echo "$1" >"$TASK_OUT/file""#);
    run.exits(1, &["1 file has a name that another task has used"]);
    assert_eq!([desk.read("same/file"), desk.read("same/standin-duplicates/1/file")], ["1\n", "2\n"]);

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let closed = desk.map_command("--each n=1,2").arg("echo").stdout(writer).output().unwrap();
    assert!(
        closed.status.code() == Some(1) && crate::text(&closed.stderr).contains("has exited"),
        "{closed:?}"
    );
    assert_eq!(desk.kept_jobs().len(), 3);
    desk.standin("jobs delete --unfinished --older-than 0s --dir .local/state/standin").exits_with(0);
    assert!(desk.kept_jobs().is_empty());
    desk.assert_tidy();
}

#[test]
fn a_command_that_cannot_work_stops_early() {
    let desk = Desk::new();
    Launcher::start(desk.map_command("--each n=1..200").arg("no-such-program"))
        .exits(1, &["not on the PATH"]);
    let script = "[ $1 -gt 10 ] && [ -e fixed ] || { sleep 0.1; false; }";
    let output = desk.map_shell("--each n=1..200 --attempts 1 -j 2", script).exits_with(70);
    assert!(output.contains("the first 10 tasks have all failed") && output.contains("unfinished tasks"));
    desk.write("fixed", "");
    desk.map_shell("--each n=1..200 --attempts 1 --keep-going", script)
        .exits(70, &["10 of 200 tasks failed"]);
    desk.assert_tidy();
}

#[test]
fn each_task_sees_only_its_own_gpus() {
    let desk = Desk::new();
    let start = |gpus: u16| {
        let script = r#"touch "$CUDA_VISIBLE_DEVICES"; mkdir "busy-$CUDA_VISIBLE_DEVICES"
            until [ -e 4 ] && [ -e 7 ]; do sleep 0.05; done; rmdir "busy-$CUDA_VISIBLE_DEVICES""#;
        let mut command = desk.map_command(&format!("--each n=1..6 --attempts 1 --gpus {gpus}"));
        Launcher::start(command.env("CUDA_VISIBLE_DEVICES", "4,7").args(["--shell", script]))
    };
    start(3).exits(1, &["--gpus 3: this machine has 2"]);
    start(1).exits_with(0);
    desk.assert_tidy();
}

#[test]
fn a_checkpoint_that_is_a_directory_or_has_another_name_causes_a_warning() {
    let desk = Desk::new();
    for script in [r#"mkdir "$TASK_CHECKPOINT""#, r#"echo 1 >"$TASK_CHECKPOINT.npy""#] {
        desk.map_shell("--each x=1", script).0.exits(0, "which is not saved");
    }
    desk.assert_tidy();
}

#[test]
fn each_task_has_its_own_nested_job_which_its_next_attempt_continues() {
    let desk = Desk::new();
    let inner = "echo $TASK_A$1 | tee -a runs; [ $TASK_A$1 != 12 ]";
    let script =
        format!("'{}' map --attempts 1 --each b=1,2 --shell '{inner}'", env!("CARGO_BIN_EXE_standin"));
    let outer = desk.map_shell("--each a=1,2 -j 1 --attempts 2", &script);
    outer.0.exits(70, "1 of 2 tasks failed");
    assert_eq!(outer.stdout(), "21\n22\n");
    assert_eq!(fs::read_to_string(desk.path("runs")).unwrap().matches("11").count(), 1);
    desk.assert_tidy();
}

#[test]
fn several_running_jobs_are_listed_with_their_commands() {
    let desk = Desk::new();
    let map =
        desk.map_shell("--each n=1 --env KEY=secret", "touch waits; until [ -e go ]; do sleep 0.1; done");
    let run = desk.start(&["-n", "1", "--setup", "true -- 'x'\ntrue", "--env", "KEY=secret"]);
    run.pid("1", 1);
    desk.wait_for_files(&["waits"]);
    let output = desk.standin("status").exits(1, &["\n  map-", "touch waits", "a job\" 'two words'"]);
    assert!(!output.contains("secret"), "{output}");
    desk.write("go", "");
    map.exits_with(0);
    run.exits_with(0);
    desk.assert_tidy();
}

#[test]
fn replacing_files_that_have_other_content_is_reported_once() {
    let desk = Desk::new();
    for (content, notices) in [("a", 0), ("a", 0), ("b", 1)] {
        let mut command = desk.map_command("--each n=1,2 --output results");
        command.args(["--", "sh", "-c", "echo $0 >$1", content, "{out}/{n}"]);
        let output = Launcher::start(&mut command).exits_with(0);
        assert_eq!(output.matches("standin: replaced ").count(), notices, "{output}");
        assert_eq!(desk.read("results/2").trim(), content);
    }
    desk.assert_tidy();
}

#[test]
fn files_whose_names_start_with_out_are_delivered_and_a_job_without_files_causes_a_warning() {
    let desk = Desk::new();
    let script = r#"case $1 in
        1) echo 1 | tee "$TASK_OUT.npy" "$TASK_OUT/inside" "$TASK_CHECKPOINT.new" ;;
        2) mkdir "$TASK_OUT-parts"; echo 2 >"$TASK_OUT-parts/a" ;;
        3) rmdir "$TASK_OUT"; echo 3 >"$TASK_OUT" ;;
        esac"#;
    let output = desk.map_shell("--each n=1..4 --output results", script).exits_with(0);
    let contents =
        ["inside", "out.npy", "out-parts/a", "out"].map(|name| desk.read(&format!("results/{name}")));
    assert_eq!(contents, ["1\n", "1\n", "2\n", "3\n"]);
    assert_eq!(fs::read_dir(desk.path("results")).unwrap().count(), 4);
    let warnings = ["write to {out}/NAME", "no file was delivered"];
    assert_eq!(warnings.map(|text| output.matches(text).count()), [1, 0], "{output}");
    let output = desk.map_shell("--each n=4 --output results", script).exits_with(0);
    assert_eq!(warnings.map(|text| output.matches(text).count()), [0, 1], "{output}");
    desk.assert_tidy();
}

#[test]
fn the_advice_after_a_failure_does_not_discard_the_results() {
    let desk = Desk::new();
    desk.map_shell("--each n=1 --attempts 1 --discard", "false")
        .exits(70, &["the same command without --discard runs"]);
    desk.assert_tidy();
}

#[test]
fn a_script_with_a_replacement_or_an_unset_variable_causes_a_warning() {
    let desk = Desk::new();
    for (options, script, count) in [
        ("", "echo {} {seed} {index} {checkpoint}", 4),
        ("", "echo ${seed} {print} {1..3} $TASK_INPUT $TASK_STEM", 0),
        ("--each rate=1", "echo $TASK_INPUT ${TASK_STEM} $TASK_SEED", 2),
    ] {
        let output = desk.map_shell(&format!("--dry-run --each seed=1 {options}"), script).exits_with(0);
        assert_eq!(output.matches("standin: ").count(), count, "{output}");
    }
}

#[test]
fn a_range_with_a_step_is_refused() {
    Desk::new().map_shell("--dry-run --each n=0..10..5", "true").exits(2, &["without a step"]);
}
