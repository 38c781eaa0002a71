//! `standin map --hosts`.

use std::fs;
use std::process::Command;

use super::evidence::signal_launcher;
use super::{Lab, disconnect};
use crate::job_process::{Signal, wait_until};
use crate::run::Launcher;
use crate::run::map::COUNTING;
use crate::run::map::edits::PRINTING;
use crate::run::map::large_output::{NUMBERS, numbers};
use crate::run::redirection::{EMPTIES_RESULTS, erased_result};

impl Lab {
    pub(super) fn map(&self, options: &str, command: &[&str]) -> Launcher {
        let options = format!("--hosts hosts -F ssh-config --port {} {options}", self.port);
        Launcher::start(self.desk.map_command(&options).args(command))
    }

    fn map_into_file(&self, arguments: &str) -> Launcher {
        let hosts = format!("--hosts hosts -F ssh-config --port {} --env GATES=\"$PWD\"", self.port);
        self.desk.run_line(&format!("\"$0\" map {hosts} {arguments} >results"))
    }

    /// The host and the id of each process that has this subcommand.
    pub(super) fn processes(&self, subcommand: &str) -> Vec<(usize, u32)> {
        let find = |entry: fs::DirEntry| {
            let line = crate::text(&fs::read(entry.path().join("cmdline")).ok()?);
            let [program, first, ..] = line.split('\0').collect::<Vec<_>>()[..] else { return None };
            let at = (0..3)
                .find(|at| program.starts_with(self.home(*at).to_str().unwrap()) && first == subcommand)?;
            Some((at, entry.file_name().to_str()?.parse().ok()?))
        };
        fs::read_dir("/proc").unwrap().flatten().filter_map(find).collect()
    }

    /// Kills a host with its processes, and empties its disk.
    pub(super) fn destroy(&mut self, at: usize) {
        self.servers[at] = None;
        let all = [self.processes("map-host"), self.processes("map-records")].concat();
        let lost = self.desk.path("lost disk");
        fs::rename(self.home(at), &lost).unwrap();
        all.into_iter().filter(|(host, _)| *host == at).for_each(|(_, pid)| kill_if_alive(pid));
        wait_until("the disk is gone", || fs::remove_dir_all(&lost).is_ok());
    }
}

fn kill_if_alive(pid: u32) {
    drop(Command::new("/bin/sh").args(["-c", &format!("kill -s KILL {pid} 2>/dev/null")]).status());
}

/// Processes on hosts outlive their launcher, but must not outlive a test that has failed.
pub(super) struct StoppedAtEnd(pub(super) Lab);

impl Drop for StoppedAtEnd {
    fn drop(&mut self) {
        self.0.processes("map-host").into_iter().for_each(|(_, pid)| kill_if_alive(pid));
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_map_survives_the_followed_host_and_its_launcher_and_repeats_only_a_failed_task() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = |bug: &str| {
        format!(
            "echo \"$1\" >>\"$GATES/runs\"; echo \"$1\" >\"$2/$1\"\n\
             case $1 in slow) {COUNTING} ;; {bug} *) echo \"$1\" ;; esac"
        )
    };
    lab.desk.write("script", &script("bad) echo oops >&2; exit 1 ;;"));
    let (options, command) = (
        "--each x=a,slow,bad,z --send script --output results --attempts 1",
        // The hosts have a `.bashrc` that prints.
        ["bash", "-c", ". ./script", "bash", "{}", "{out}"],
    );
    let first = lab.map(options, &command);
    lab.desk.wait_for_files(&["waits-slow", "results/z"]);
    wait_until("the first result is printed", || first.stdout() == "a\n");
    first.signal(Signal::INT);
    first.exits(130, &["detached"]);
    wait_until("no host is followed", || lab.processes("map-records").is_empty());
    lab.map("--each x=other", &["true"]).exits(1, &["uses port ", "--stop --name map-"]);
    lab.map(&options.replace("bad", "good"), &command).exits(1, &["the list has changed", "use --resume"]);
    let output = lab.map(&format!("{options} --timeout 1h"), &command).exits(1, &["use --resume"]);
    assert!(!output.contains("--roll"));

    let second = lab.map(options, &command);
    wait_until("the first result is printed again", || second.stdout() == "a\n");
    let followed = lab.processes("map-records")[0].0;
    lab.destroy(followed);
    disconnect(&second);
    lab.boot(followed);
    second.expect("does not hold the job; installing it there", 1);
    wait_until("its process runs", || lab.processes("map-host").len() == 3);
    lab.desk.write("go", "");
    let output = second.0.exits(70, "1 of 4 tasks failed:\n  2: x=bad\n");
    assert_eq!(second.stdout(), "a\nslow done\nz\n");
    let advice = output.split_once("standard error: standin ").unwrap().1.lines().next().unwrap();
    lab.desk.standin(advice).exits(0, &["oops"]);

    lab.desk.write("runs", "");
    lab.desk.write("script", &script(""));
    let third = lab.map(&format!("{options} --timeout 1m"), &command);
    third.0.exits(0, "resuming the job of an earlier run");
    assert_eq!([third.stdout(), lab.desk.read("runs")], ["a\nslow done\nbad\nz\n", "bad\n"]);
    assert_eq!(fs::read_dir(lab.desk.path("results")).unwrap().count(), 4);
    assert!(lab.desk.kept_jobs().is_empty());
    lab.desk.assert_tidy();
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_one_host_delivers_a_map_that_has_finished_unattended_and_a_name_stops_another() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let detached = |options: &str, input: &str| {
        let run = lab.map(&format!("--each x={input} {options}"), &["--shell", COUNTING]);
        lab.desk.wait_for_files(&[&format!("waits-{input}")]);
        run.kill();
    };
    detached("--name stopped", "a");
    lab.map("--stop --name stopped", &[]).exits(0, &["the job is stopped"]);
    assert_eq!(lab.processes("map-host"), []);
    detached("", "b");
    lab.desk.write("go", "");
    wait_until("the job has finished", || lab.processes("map-host").is_empty());
    for at in [0, 1] {
        lab.destroy(at);
        lab.boot(at);
    }
    let run = lab.map("--each x=b", &["--shell", COUNTING]);
    run.exits_with(0);
    assert_eq!(run.stdout(), "b done\n");
    lab.desk.assert_tidy();
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_map_recovers_from_a_savepoint_after_the_loss_of_all_hosts() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let location = lab.desk.0.create_dir("saved");
    lab.desk.0.set([("STANDIN_SAVEPOINTS", location)]);
    lab.desk.0.set([("STANDIN_RECOVER_AFTER", "5s"), ("STANDIN_SAVEPOINT_EVERY", "1s")]);
    let script = format!("echo \"$1\" >>\"$GATES/runs\"; [ \"$1\" = slow ] || exec echo \"$1\"\n{COUNTING}");
    let run = lab.map("--each x=a,slow,z", &["--shell", &script]);
    lab.desk.wait_for_files(&["waits-slow"]);
    lab.desk.standin("savepoint take").exits_with(0);
    (0..3).for_each(|at| lab.destroy(at));
    disconnect(&run);
    lab.desk.write("runs", "");
    lab.desk.write("go", "");
    (0..3).for_each(|at| lab.boot(at));
    run.exits_with(0);
    assert_eq!([run.stdout(), lab.desk.read("runs")], ["a\nslow done\nz\n", "slow\n"]);
    assert!(lab.desk.starts("slow")[1].0 >= 5, "{:?}", lab.desk.starts("slow"));
    lab.desk.assert_tidy();
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_output_files_arrive_in_a_subdirectory_on_another_file_system() {
    let (lab, elsewhere) = (Lab::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    let desk = &lab.desk;
    std::os::unix::fs::symlink(elsewhere.path(), desk.0.create_dir("out").join("far")).unwrap();
    let script = r#"mkdir "$TASK_OUT/far"; echo "$1" >"$TASK_OUT/far/$1""#;
    let map = Launcher::start(desk.map_command("--each n=1,2 --output out").args(["--shell", script]));
    desk.write("hosts", "a");
    desk.write("go", "");
    desk.prepend_to_program("mkdir -p out/far; echo 3 >out/far/3");
    lab.start(&["--output", "out"]).exits_with(0);
    map.exits_with(0);
    (1..=3).for_each(|n| assert_eq!(desk.read(&format!("out/far/{n}")), format!("{n}\n")));
    assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 3);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_the_user_is_told_that_adding_or_removing_hosts_repeats_all_tasks() {
    let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
    let (desk, options) = (&lab.desk, "--each n=1 --attempts 1");
    let command = ["--shell", r#"[ -e "$GATES/fixed" ]"#];
    let local = || Launcher::start(desk.map_command(options).args(command));
    desk.write("hosts", "a");
    local().exits_with(70);
    lab.map(options, &command).exits(70, &["an earlier run without --hosts is kept"]);
    desk.write("fixed", "");
    assert!(!local().exits_with(0).contains("this is a new job"));
    local().exits(0, &["an earlier run with --hosts is kept"]);
    desk.assert_tidy();
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_an_edited_list_continues_its_job_and_gets_no_record_of_the_earlier_list() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    fs::create_dir(lab.desk.path("d")).unwrap();
    ["a", "b", "c", "e"].into_iter().for_each(|name| lab.desk.write(&format!("d/{name}"), name));
    let run = |list: &str, options: &str, status| {
        let launcher =
            lab.map(&format!("--each x={list} --send d --attempts 1 {options}"), &["--shell", PRINTING]);
        launcher.exits_with(status);
        [launcher.stdout(), lab.desk.take_runs()]
    };
    assert_eq!(run("d/a,d/b,typo,d/c", "", 70), ["abc", "d/a d/b d/c typo"]);
    lab.desk.write("d/b", "B");
    lab.map("--each x=d/a,d/b,d/c --send d --stop", &["--shell", PRINTING]).exits(0, &["stopped"]);
    assert_eq!(run("typo,d/c,d/b,d/e,d/a", "", 70), ["cBea", "d/b d/e typo"]);
    assert_eq!(run("d/c,d/b,d/e,d/a", "--redo d/a", 0), ["cBea", "d/a"]);
    assert!(lab.desk.kept_jobs().is_empty());
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_map_whose_output_was_not_delivered_sees_a_corrected_file() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let options = format!("--each x={} --output out", lab.desk.path("a").display());
    let start = || lab.map(&options, &["cp", "{}", "{out}/copy"]);
    lab.desk.write("a", "old");
    fs::create_dir_all(lab.desk.path("out/copy/obstacle")).unwrap();
    start().exits_with(1);
    fs::remove_dir_all(lab.desk.path("out")).unwrap();
    lab.desk.write("a", "corrected");
    start().exits(0, &["/a has changed"]);
    assert_eq!(fs::read_to_string(lab.desk.path("out/copy")).unwrap(), "corrected");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_finished_map_that_has_lost_a_host_delivers_no_outdated_result() {
    let script = r#"touch "$GATES/waits"; until [ -e "$GATES/go" ]; do sleep 0.1; done; cat "$1""#;
    for (attaches, expected) in [(false, "corrected\n"), (true, "old\n")] {
        let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
        let options = format!("--each x={}", lab.desk.path("a").display());
        lab.desk.write("a", "old\n");
        let first = lab.map(&options, &["--shell", script]);
        lab.desk.wait_for_files(&["waits"]);
        first.signal(Signal::INT);
        let output = first.exits(130, &["detached"]);
        let attach = format!("run --attach {}", &output.split_once("its id is ").unwrap().1[..12]);
        lab.desk.write("go", "");
        wait_until("the job has finished", || lab.processes("map-host").is_empty());
        lab.destroy(0);
        lab.boot(0);
        lab.desk.write("a", "corrected\n");
        let second =
            if attaches { lab.desk.standin(&attach) } else { lab.map(&options, &["--shell", script]) };
        second.exits_with(0);
        assert_eq!(second.stdout(), expected);
        second.expect("/a has changed", 1);
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_map_is_kept_after_failed_rows_and_colliding_names_until_its_list_is_correct() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = r#"echo "$1" >>"$GATES/runs"; [ "$1" != "${1%-*}" ] && echo "$1" >"$TASK_OUT/${1%-*}""#;
    let run = |inputs| lab.map(&format!("--attempts 1 --each x={inputs} --output o"), &["--shell", script]);
    run("a-1,b-2,x,y").exits_with(70);
    lab.desk.take_runs();
    run("a-1,b-2,c-3,a-4").exits(1, &["because some files have the same name"]);
    assert_eq!(lab.desk.take_runs(), "a-4 c-3");
    run("a-1,b-2,c-3,d-4").exits_with(0);
    assert_eq!([lab.desk.take_runs(), lab.desk.read("o/a")], ["d-4", "a-1\n"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_detached_map_continues_with_two_corrected_rows_and_is_kept_for_its_advice_to_redo() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = r#"echo "$1" >>"$GATES/runs"; case $1 in */*) echo >>"$1" ;; bad*) exit 1 ;;
        slow) until [ -e "$GATES/go" ]; do sleep 0.1; done ;; esac"#;
    lab.desk.write("edited", "");
    let edited = lab.desk.path("edited").display().to_string();
    let run = |rest: &str| {
        lab.map(&format!("--attempts 1 -j 4 --each x={edited},slow,{rest}"), &["--shell", script])
    };
    let first = run("bad1,bad2");
    let has_failures = |entry: &std::path::PathBuf| {
        let record = fs::read(entry.join("standin-map/list.json")).unwrap_or_default();
        serde_json::from_slice::<serde_json::Value>(&record).is_ok_and(|it| !it["unfinished"][1].is_null())
    };
    first.expect("an attempt failed", 1);
    wait_until("the launcher has seen both failures", || lab.desk.kept_jobs().iter().any(has_failures));
    first.signal(Signal::INT);
    first.exits(130, &["detached"]);
    lab.desk.write("go", "");
    wait_until("the job has failed", || lab.processes("map-host").is_empty());
    lab.desk.take_runs();
    run("c,d").exits(0, &["2 reused", "run again with --redo", "because this run has reported a doubt"]);
    assert_eq!(lab.desk.take_runs(), "c d");
    run(&format!("c,d --redo {edited}")).exits_with(0);
    assert_eq!((lab.desk.take_runs(), lab.desk.kept_jobs()), (edited.clone(), vec![]));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_colleagues_map_with_another_script_neither_gets_nor_deletes_a_finished_job() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script =
        |name| format!(r#"touch "$GATES/waits"; until [ -e "$GATES/go" ]; do sleep 0.1; done; echo {name}"#);
    let (options, command) = ("--send fit.sh --each x=1", ["--", "sh", "fit.sh", "{}"]);
    lab.desk.write("fit.sh", &script("owner"));
    let first = lab.map(options, &command);
    lab.desk.wait_for_files(&["waits"]);
    first.signal(Signal::INT);
    first.exits(130, &["detached"]);
    lab.desk.write("go", "");
    wait_until("the job has finished", || lab.processes("map-host").is_empty());
    lab.desk.write("fit.sh", &script("colleague"));
    let mut other =
        lab.desk.map_command(&format!("--hosts hosts -F ssh-config --port {} {options}", lab.port));
    other.args(command).env("XDG_STATE_HOME", lab.desk.path("another computer"));
    Launcher::start(&mut other).exits(1, &["nothing was started", "from another computer", "another --name"]);
    lab.desk.write("fit.sh", &script("owner"));
    let collected = lab.map(options, &command);
    collected.ends(0, &["1 reused"]);
    assert_eq!(collected.stdout(), "owner\n");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_an_input_that_changes_while_a_detached_map_runs_repeats_only_its_task() {
    let script =
        r#"echo >>"$1.runs"; case $1 in */b) until [ -e "$GATES/go" ]; do sleep 0.1; done ;; esac; cat "$1""#;
    for attaches in [false, true] {
        let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
        let [a, b, c] = ["a", "b", "c"].map(|name| {
            lab.desk.write(name, "old\n");
            lab.desk.path(name).display().to_string()
        });
        let map = |options| lab.map(&format!("--each x={a},{c},{b} {options}"), &["--shell", script]);
        let first = map("");
        first.expect("old\n", 2);
        first.signal(Signal::INT);
        let output = first.exits(130, &["detached"]);
        let attach = format!("--attach {}", &output.split_once("its id is ").unwrap().1[..12]);
        lab.desk.write("a", "corrected\n");
        map("").exits(1, &["nothing was started", "/a has changed", "use --resume", &attach]);
        let next = if attaches {
            let attached = lab.desk.standin(&format!("run {attach}"));
            attached.expect("/a has changed", 1);
            lab.desk.write("go", "");
            attached.ends(0, &["stays on the hosts, because an input has changed"]);
            assert_eq!(attached.stdout(), "old\nold\nold\n");
            map("")
        } else {
            let resumed = map("--resume");
            resumed.expect("corrected\n", 1);
            lab.desk.write("go", "");
            resumed
        };
        next.exits_with(0);
        assert_eq!(next.stdout(), "corrected\nold\nold\n");
        assert_eq!(["a.runs", "c.runs"].map(|name| lab.desk.read(name).len()), [2, 1]);
    }
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_moved_input_survives_a_kill_and_the_deletion_of_the_job() {
    let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
    let script = r#"mv "$1" "$TASK_OUT"; touch "$GATES/waits"; sleep 600"#;
    let options = format!("--each x={} --output o", lab.desk.path("only").display());
    lab.desk.write("only", "copy");
    let first = lab.map(&options, &["--shell", script]);
    lab.desk.wait_for_files(&["waits"]);
    first.kill();
    let deletion = lab.map(&format!("{options} --stop --discard"), &["--shell", script]);
    let output = deletion.exits(0, &["moved or deleted an input"]);
    let place = output.split_once("stay in ").unwrap().1.split_once(';').unwrap().0;
    assert_eq!(fs::read_to_string(format!("{place}/out/only")).unwrap(), "copy");

    fs::rename(format!("{place}/out/only"), lab.desk.path("only")).unwrap();
    fs::create_dir_all(lab.desk.path("o/only/obstacle")).unwrap();
    let moves = |more: &str| lab.map(&format!("{options}{more}"), &["mv", "{}", "{out}/"]);
    moves("").exits(1, &["cannot write"]);
    let output = moves(" --stop --discard").exits(0, &["moved or deleted an input"]);
    let place = output.split_once("stay in ").unwrap().1.split_once(';').unwrap().0;

    fs::rename(format!("{place}/out/only"), lab.desk.path("only")).unwrap();
    fs::remove_dir_all(lab.desk.path("o")).unwrap();
    moves("").exits_with(0);
    let copies = Command::new("find").arg(lab.desk.path("")).args(["-type", "f", "-name", "only"]).output();
    assert_eq!(crate::text(&copies.unwrap().stdout).trim(), lab.desk.path("o/only").to_str().unwrap());
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_large_output_waits_for_its_launcher_and_survives_the_host_that_has_written_it() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = format!(
        r#"touch "$GATES/waits"; until [ -e "$GATES/go" ]; do sleep 0.05; done
        echo "$HOME" >"$GATES/home"; {NUMBERS}"#
    );
    let start = |lab: &Lab| lab.map("--each n=700000 --output o", &["--shell", &script]);
    let first = start(lab);
    lab.desk.wait_for_files(&["waits"]);
    first.kill();
    lab.desk.write("go", "");
    let is_unfinished = |host: fs::DirEntry| {
        let dir = host.path().join("data/standin-map");
        fs::metadata(dir.join("results")).is_ok_and(|file| file.len() == 0)
    };
    let has_result = |at| {
        let job = fs::read_dir(lab.home(at).join(".standin")).unwrap().next().unwrap().unwrap().path();
        !fs::read_dir(job).unwrap().flatten().any(is_unfinished)
    };
    wait_until("the task has a result", || lab.desk.path("runs").exists() && (0..3).all(has_result));
    let writer = (0..3).find(|at| lab.home(*at).to_str() == Some(lab.desk.read("home").trim())).unwrap();
    lab.destroy(writer);
    lab.boot(writer);
    let second = start(lab);
    second.exits_with(0);
    assert!(second.stdout() == numbers(700_000) && lab.desk.read("o/700000") == numbers(700_000));
    assert_eq!(lab.desk.read("runs"), "700000\n");
    assert!(lab.desk.kept_jobs().is_empty());
    lab.desk.assert_tidy();
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_failed_job_delivers_its_large_output_and_moves_to_a_new_dir_with_it() {
    let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
    let (desk, script) = (&lab.desk, format!(r#"[ "$1" != 1 ] || [ -e "$GATES/fixed" ]; {NUMBERS}"#));
    let start = |options: &str| {
        let options = format!("--each n=50000,1 --attempts 1 --output o --setup true {options}");
        lab.map(&options, &["--shell", &script])
    };
    start("").exits(70, &["1 of 2 tasks failed"]);
    assert!(desk.read("o/50000") == numbers(50_000));
    fs::remove_dir_all(desk.path("o")).unwrap();
    desk.write("fixed", "");
    let second = start("--dir larger");
    second.ends(0, &["moving the job from "]);
    assert!(second.stdout() == numbers(50_000) + "1\n" && desk.read("o/50000") == numbers(50_000));
    assert_eq!(desk.read("runs"), "50000\n1\n");
    desk.assert_tidy();
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_finished_job_delivers_its_large_output_again() {
    let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let options = format!("--hosts hosts -F ssh-config --port {} --each n=50000 --output o", lab.port);
    let closed = lab.desk.map_command(&options).args(["--shell", NUMBERS]).stdout(writer).output().unwrap();
    assert_eq!(closed.status.code(), Some(1), "{closed:?}");
    let second = lab.map("--each n=50000 --output o", &["--shell", NUMBERS]);
    second.exits_with(0);
    assert!(second.stdout() == numbers(50_000) && lab.desk.read("o/50000") == numbers(50_000));
    assert_eq!(lab.desk.read("runs"), "50000\n");
}

#[test]
#[ignore = "make test-long"]
fn soak_needs_sshd_a_large_file_arrives_whole_although_its_transfer_is_interrupted() {
    let StoppedAtEnd(lab) = &StoppedAtEnd(Lab::new());
    let script = r#"head -c 200M /dev/urandom | tee "$TASK_OUT/large" >"$GATES/expected""#;
    let run = lab.map("--each n=1 --output o", &["--shell", script]);
    let staged = || {
        let dir = fs::read_dir(lab.desk.path("o")).ok()?.next()?.ok()?;
        fs::metadata(dir.path().join("0")).ok().map(|file| file.len())
    };
    wait_until("a part has arrived", || staged() > Some(0));
    disconnect(&run);
    assert!(!lab.desk.path("o/large").exists());
    run.exits_with(0);
    assert!(fs::read(lab.desk.path("o/large")).unwrap() == fs::read(lab.desk.path("expected")).unwrap());
    lab.desk.assert_tidy();
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_of_a_delivered_map_names_the_copy_of_the_erased_result() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    lab.map_into_file("--each n=1..3 -- echo {n}").exits_with(0);
    let refusal = lab.map_into_file("--each n=1..3 --resume -- echo {n}").exits(1, &["hold no job"]);
    assert_eq!(erased_result(&refusal), "1\n2\n3\n");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_launcher_whose_file_is_emptied_leaves_the_job_to_the_next_command() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    lab.desk.write("task", EMPTIES_RESULTS);
    let start = || lab.map_into_file("--each n=1..2 --send task -- sh task {n}");
    start().exits(1, &["has emptied or changed"]);
    start().exits_with(0);
    assert_eq!(lab.desk.read("results"), "1\n2\n");
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_resume_with_a_further_row_takes_over_from_an_attached_launcher() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = r#"[ "$1" != 4 ] || until [ -e "$GATES/go" ]; do sleep 0.1; done; echo "$1""#;
    let first = lab.map("--each n=1..4", &["--shell", script]);
    wait_until("the other results are printed", || first.stdout() == numbers(3));
    lab.map("--each n=1 --resume", &["--shell", script]).exits(1, &["hold no job"]);
    let second = lab.map("--each n=1..5 --resume", &["--shell", script]);
    first.exits_with(1);
    lab.desk.write("go", "");
    wait_until("all results are printed", || second.stdout() == numbers(5));
    second.exits(0, &["3 reused"]);
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_map_that_continues_without_its_redirection_keeps_its_results() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = r#"[ "$1" != 2 ] || [ -e "$GATES/fixed" ] || exit 1; echo "$1""#;
    let failed = lab.map("--each n=1..3 --attempts 1", &["--shell", script]).exits(70, &[]);
    lab.desk.write("fixed", "");
    assert_eq!(lab.desk.continue_into_pipe(&failed), "1\n2\n3\n");
    assert!(lab.desk.kept_jobs().is_empty());
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_map_that_is_kept_for_an_unreachable_host_also_has_a_copy_of_its_output() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let script = r#"[ "$1" != 2 ] || [ -e "$GATES/fixed" ] || exit 1; echo "$1""#;
    let failed = lab.map("--each n=1..3 --attempts 1", &["--shell", script]).exits(70, &[]);
    lab.desk.write("fixed", "");
    lab.servers[2] = None;
    assert_eq!(lab.desk.continue_into_pipe(&failed), "1\n2\n3\n");
    assert_eq!(lab.desk.kept_jobs().len(), 1);
}

/// Prints its input. The task 40 first waits for the file `go`.
const LAST_WAITS: &str = r#"[ "$1" != 40 ] || until [ -e "$GATES/go" ]; do sleep 0.1; done; echo "$1""#;

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_second_command_whose_reader_exits_leaves_the_job_running() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let first = lab.map("--each n=1..40", &["--shell", LAST_WAITS]);
    wait_until("all other results are printed", || first.stdout() == numbers(39));
    let id = first.output().split_once("its id is ").unwrap().1[..12].to_owned();
    lab.desk.run_line(&format!("\"$0\" run --attach {id} | true")).exits(1, &["the job continues"]);
    lab.desk.write("go", "");
    first.exits_with(0);
    assert_eq!(first.stdout(), numbers(40));
}

#[test]
#[ignore = "make test-all: needs sshd"]
fn needs_sshd_a_command_that_wakes_after_the_delivery_of_its_job_does_not_advise_a_resume() {
    let StoppedAtEnd(lab) = &mut StoppedAtEnd(Lab::new());
    let start = || lab.map("--each n=1..40", &["--shell", LAST_WAITS]);
    let first = start();
    wait_until("all other results are printed", || first.stdout() == numbers(39));
    signal_launcher("STOP", &first);
    disconnect(&first);
    lab.desk.write("go", "");
    let second = start();
    second.exits_with(0);
    assert_eq!(second.stdout(), numbers(40));
    signal_launcher("CONT", &first);
    let output = first.exits(1, &["another command has delivered"]);
    assert!(!output.contains("--resume"), "{output}");
}
