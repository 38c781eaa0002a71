//! Output that is too large to be part of a result, and files of which the job has the only copy.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

use super::cluster::MapMachines;
use crate::job_process::wait_until;
use crate::run::{Desk, Launcher};

/// Logs its run, and writes the numbers up to its input to the standard output and to a file.
pub(in crate::run) const NUMBERS: &str = r#"echo "$1" >>"$GATES/runs"; seq "$1" | tee "$TASK_OUT/$1""#;
const STATE: &str = ".local/state/standin";

pub(in crate::run) fn numbers(last: u32) -> String {
    (1..=last).map(|n| n.to_string() + "\n").collect()
}

fn files_in(dir: &Path) -> impl Iterator<Item = (PathBuf, u64)> {
    let entries = WalkDir::new(dir).into_iter().flatten().filter(|entry| entry.file_type().is_file());
    entries.filter_map(|entry| Some((entry.path().to_owned(), entry.metadata().ok()?.len())))
}

#[test]
fn output_of_any_size_arrives_in_order_with_its_times_and_without_broken_links() {
    let (desk, elsewhere) = (Desk::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    std::os::unix::fs::symlink(elsewhere.path(), desk.0.create_dir("o").join("far")).unwrap();
    let script = format!(
        r#"{NUMBERS}; cd "$TASK_OUT"; mkdir far; : >"empty-$1"; echo "$1" >"far/$1"; chmod 500 "$1"
        ln -s nowhere "broken-$1"; ln -s . "circle-$1"; mkfifo "pipe-$1"; touch -d @1000000000.5 "$1" "far/$1""#
    );
    let run = desk.map_shell("--each n=700000,3,20000 -j 3 --output o", &script);
    run.ends(0, &["broken-3 is not delivered", "circle-3 is not delivered", "pipe-20000 is not delivered"]);
    assert!(run.stdout() == [700_000, 3, 20_000].map(numbers).concat());
    for n in [700_000, 3, 20_000] {
        let names = [format!("o/{n}"), format!("o/far/{n}"), format!("o/empty-{n}")];
        assert!(
            names.each_ref().map(|name| desk.read(name)) == [numbers(n), format!("{n}\n"), String::new()]
        );
        let [file, far, _] = names.map(|name| fs::metadata(desk.path(name)).unwrap());
        assert_eq!(file.permissions().mode() & 0o700, 0o500);
        assert_eq!([file, far].map(|it| (it.mtime(), it.mtime_nsec())), [(1_000_000_000, 500_000_000); 2]);
    }
    assert_eq!(fs::read_dir(desk.path("o")).unwrap().count(), 7);
    assert!(desk.kept_jobs().is_empty());
    desk.assert_tidy();
}

#[test]
fn delivered_files_leave_the_job_and_are_computed_again_only_if_they_are_missing() {
    let desk = Desk::new();
    let script = r#"echo "$1" >>runs; [ "$1" = large ] || until [ -e go ]; do sleep 0.05; done
        [ "$1" = large ] || [ -e fixed ]; [ "$1" != large ] || head -c 70M /dev/urandom >"$TASK_OUT/$1"; echo "$1""#;
    let start = || desk.map_shell("--each x=large,fails -j 2 --attempts 1 --output o", script);
    let first = start();
    desk.wait_for_files(&["o/large"]);
    let used = || files_in(&desk.path(STATE)).map(|(_, bytes)| bytes).sum::<u64>();
    wait_until("the job's copies are gone", || used() < 35 << 20);
    desk.write("go", "");
    first.exits_with(70);
    desk.write("runs", "");
    let second = start();
    second.exits_with(70);
    assert_eq!([second.stdout(), desk.take_runs()], ["large\n", "fails"]);
    fs::remove_file(desk.path("o/large")).unwrap();
    desk.write("fixed", "");
    start().exits(0, &["delivered files are missing from --output"]);
    assert_eq!(desk.take_runs(), "fails large");
    assert_eq!(fs::metadata(desk.path("o/large")).unwrap().len(), 70 << 20);
    desk.assert_tidy();
}

#[test]
fn a_task_that_has_edited_its_input_is_not_repeated_for_a_missing_large_file() {
    let desk = Desk::new();
    desk.write("a", "1");
    let script = r#"test -e "$1"; echo -n + >>"$1"; truncate -s 70M "$TASK_OUT/$1""#;
    let start = || desk.map_shell("--each x=a,missing --attempts 1 --output o", script);
    start().exits_with(70);
    fs::remove_file(desk.path("o/a")).unwrap();
    start().exits_with(70);
    assert_eq!((desk.read("a").as_str(), fs::metadata(desk.path("o/a")).unwrap().len()), ("1+", 70 << 20));
}

#[test]
fn a_new_file_with_the_time_of_its_input_is_no_moved_file() {
    let desk = Desk::new();
    desk.write("a", "1");
    let run = desk.map_shell("--each x=a --attempts 1 --output o", r#"cp -p "$1" "$TASK_OUT"; false"#);
    let has_birth_times = fs::metadata(desk.path("a")).unwrap().created().is_ok();
    assert_eq!(run.exits_with(70).contains("moved or deleted an input"), !has_birth_times);
}

#[test]
fn a_released_file_that_another_result_has_replaced_is_not_reused_although_its_size_and_time_are_equal() {
    let desk = Desk::new();
    let script = r#"[ "$1" != fails ] || exec test -e fixed
        cd "$TASK_OUT"; echo "$1" >large; truncate -s 70M large; touch -d 2020-01-01 large"#;
    let run =
        |input: &str| desk.map_shell(&format!("--attempts 1 --each x={input},fails --output o"), script);
    run("a").exits_with(70);
    run("b").exits_with(70);
    desk.write("fixed", "");
    run("a").exits_with(0);
    assert_eq!(fs::read(desk.path("o/large")).unwrap()[0], b'a');
}

#[test]
fn a_moved_input_survives_a_kill_after_its_command() {
    let desk = Desk::new();
    desk.write("only", "copy");
    // Storing the sparse file takes much longer than the test.
    let script =
        r#"echo "$1" >>runs; mv "$1" "$TASK_OUT"; truncate -s 8G slow; ln -s "$PWD/slow" "$TASK_OUT""#;
    let start = || desk.map_shell("--each x=only --output o", script);
    let first = start();
    let has_succeeded =
        || files_in(&desk.path(STATE)).any(|(path, bytes)| path.ends_with("finished") && bytes > 0);
    wait_until("the command has succeeded", has_succeeded);
    first.kill();
    desk.assert_tidy();
    desk.write("slow", "");
    start().exits_with(0);
    assert_eq!([desk.read("o/only"), desk.take_runs()], ["copy", "only"]);
    assert!(desk.kept_jobs().is_empty());
}

#[test]
fn a_moved_input_survives_a_kill_during_its_command_and_the_deletion_of_the_job() {
    for deletion in ["", "--discard", "jobs delete"] {
        let desk = Desk::new();
        desk.write("only", "copy");
        let script = r#"[ -e "$1" ] || exit 0; mv "$1" "$TASK_OUT"; touch waits; sleep 600"#;
        let start = |options: &str| desk.map_shell(&format!("--each x=only --output o {options}"), script);
        let first = start("");
        desk.wait_for_files(&["waits"]);
        first.kill();
        desk.assert_tidy();
        let next = match deletion {
            "jobs delete" => desk.standin("jobs delete --unfinished --older-than 0s"),
            option => start(option),
        };
        let output = next.exits(0, &["moved or deleted an input"]);
        let place = output.split_once("stay in ").unwrap().1.split_once(';').unwrap().0;
        assert_eq!(fs::read_to_string(Path::new(place).join("out/only")).unwrap(), "copy");
    }
}

#[test]
fn a_moved_input_survives_if_its_result_is_dropped_before_the_delivery() {
    for deletion in ["--resume", "--discard"] {
        let desk = Desk::new();
        desk.write("only", "copy");
        desk.write("other", "file");
        fs::create_dir_all(desk.path("o/only/obstacle")).unwrap();
        let script = r#"[ "$1" = other ] || [ ! -e "$1" ] || mv "$1" "$TASK_OUT""#;
        desk.map_shell("--each x=other,only --output o", script).exits(1, &["cannot write"]);
        let list = if deletion == "--resume" { "other" } else { "other,only" };
        let second = desk.map_shell(&format!("--each x={list} --output o {deletion}"), script);
        let output = second.exits(0, &["moved or deleted an input"]);
        let place = output.split_once("stay in ").unwrap().1.split_once(';').unwrap().0;
        assert_eq!(fs::read_to_string(Path::new(place).join("out/only")).unwrap(), "copy");
    }
}

#[test]
fn files_that_a_failed_command_has_moved_survive_although_no_argument_names_them() {
    for script in [
        r#"mv in/${TASK_X}_*.txt "$TASK_OUT"; gzip "$TASK_OUT"/*"#,
        r#"cd in; mv a_1.txt "$TASK_OUT"; gzip "$TASK_OUT"/*"#,
    ] {
        let desk = Desk::new();
        fs::create_dir(desk.path("in")).unwrap();
        desk.write("in/a_1.txt", "copy");
        let run = desk.map_shell("--each x=a --attempts 1 --output o", &format!("{script}; exit 3"));
        let output = run.exits(70, &["moved or deleted an input"]);
        let place = output.split_once("stay in ").unwrap().1.split_once(';').unwrap().0;
        assert_eq!(files_in(&Path::new(place).join("out")).count(), 1, "{script}");
    }
}

#[test]
fn delivered_files_are_not_kept_twice_and_those_of_a_private_directory_stay_private() {
    let desk = Desk::new();
    desk.write("only", "copy");
    let script = r#"chmod 644 "$1"; mkdir -m 700 "$TASK_OUT/private"; mv "$1" "$TASK_OUT/private""#;
    desk.map_shell("--each x=only --output o", script).exits_with(0);
    let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(desk.path("o/private/only")).unwrap());
    assert_eq!((mode & 0o777, desk.kept_jobs()), (0o600, vec![]));
}

#[test]
fn adding_a_dir_on_another_file_system_moves_the_job_with_its_results() {
    let (desk, elsewhere) = (Desk::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    let script = format!(r#"[ "$1" != 1 ] || [ -e fixed ]; {NUMBERS}"#);
    let options = "--each n=50000,1 --attempts 1 --output o";
    desk.map_shell(options, &script).exits_with(70);
    // Neither the stored attempt nor the failed one has left its directory.
    assert_eq!(fs::read_dir(desk.kept_jobs()[0].join("standin-map/scratch")).unwrap().count(), 0);
    fs::remove_dir_all(desk.path("o")).unwrap();
    desk.write("fixed", "");
    let second = Launcher::start(
        desk.map_command(options).arg("--dir").arg(elsewhere.path()).args(["--shell", &script]),
    );
    second.ends(0, &["moving the job of an earlier run"]);
    assert!(second.stdout() == numbers(50_000) + "1\n" && desk.read("o/50000") == numbers(50_000));
    assert_eq!(desk.read("runs"), "50000\n1\n");
    assert!(desk.kept_jobs().is_empty() && fs::read_dir(elsewhere.path()).unwrap().next().is_none());
}

#[test]
fn the_replacement_of_a_lost_machine_gets_the_large_output_of_its_tasks() {
    let machines = MapMachines::new();
    let desk = &machines.desk;
    let script =
        format!(r#"[ "$1" != 1 ] || until [ -e go ]; do sleep 0.05; done; echo $PPID >"pid-$1"; {NUMBERS}"#);
    let start = |at| machines.start(at, "--each n=700000,1", &script);
    let mut processes = [0, 1, 2].map(start);
    desk.wait_for_files(&["results-0/700000", "results-1/700000", "results-2/700000"]);
    let victim =
        processes.iter().position(|it| it.id().to_string() == desk.read("pid-700000").trim()).unwrap();
    machines.destroy(victim, &processes[victim]);
    let file = format!("results-{victim}/700000");
    fs::remove_file(desk.path(&file)).unwrap();
    processes[victim] = start(victim);
    desk.wait_for_files(&[&file]);
    desk.write("go", "");
    machines.assert_results(processes, &(numbers(700_000) + "1\n"));
    assert!(desk.read(&file) == numbers(700_000));
    assert_eq!(desk.read("runs"), "700000\n1\n");
}

#[test]
fn a_checkpoint_is_not_replicated_before_the_interval_has_passed() {
    let desk = Desk::new();
    let first = desk.map_shell("--each x=a --save-interval 1h", super::COUNTING);
    desk.wait_for_files(&["waits-a"]);
    first.kill();
    desk.assert_tidy();
    let second = desk.map_shell("--each x=a --save-interval 1h", super::COUNTING);
    wait_until("the task starts again", || desk.starts("a").len() > 1);
    assert!(desk.starts("a")[1].0 < 10, "{:?}", desk.starts("a"));
    second.kill();
    desk.assert_tidy();
}

#[test]
#[ignore = "make test-all: needs unshare"]
fn needs_unshare_a_job_drops_its_superseded_results_on_a_disk_that_is_below_its_reserve() {
    let desk = Desk::new();
    // The reserve is 10 MiB. The second run's task waits until the first run's output has been deleted.
    let script = r#"mkdir disk && mount -t tmpfs -o size=160m small disk || exit 9
        free() { df -k --output=avail disk | tail -n 1; }
        task='if [ -e fixed ]; then until [ $(df -k --output=avail disk | tail -n 1) -gt 20000 ]; do sleep 0.1; done
            elif [ "$1" = a ]; then head -c 30M /dev/urandom; else exit 1; fi'
        "$0" map --each x=a,b --attempts 1 --dir disk --shell "$task" >/dev/null
        fallocate -l "$(($(free) - 10000))KiB" disk/other && touch fixed &&
            STANDIN_DROP_SUPERSEDED=true exec "$0" map --each x=a,b --attempts 1 --dir disk --redo a --shell "$task""#;
    let mut command = desk.0.command("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, env!("CARGO_BIN_EXE_standin")]);
    crate::run::Launcher::start(&mut command).exits(0, &["the job has finished"]);
}
