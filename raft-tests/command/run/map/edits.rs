//! What `standin map` reuses after the list, a file or a script has changed.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use standin::testing::Prng;

use crate::job_process::wait_until;
use crate::run::{Desk, Launcher};

/// Logs its input, and prints that file. It fails if there is none.
pub(in crate::run) const PRINTING: &str = r#"echo "$1" >>"$GATES/runs"; sleep 0.02; cat "$1""#;

impl Launcher {
    /// Like [`Self::exits`], but returns the standard output.
    fn prints(self, status: i32, texts: &[&str]) -> String {
        self.exits_with(status);
        let printed = self.stdout();
        self.exits(status, texts);
        printed
    }
}

impl Desk {
    /// The inputs whose tasks have run since the last call, in ascending order.
    pub(in crate::run) fn take_runs(&self) -> String {
        let text = fs::read_to_string(self.path("runs")).unwrap_or_default();
        self.write("runs", "");
        let mut runs = Vec::from_iter(text.lines());
        runs.sort_unstable();
        runs.join(" ")
    }

    fn map_files(&self, names: &str, options: &str) -> Launcher {
        self.write("list", &names.replace(' ', "\n"));
        self.map_shell(&format!("--inputs list --attempts 1 {options}"), PRINTING)
    }

    fn with_files(names: &str) -> Self {
        let desk = Self::new();
        names.split(' ').for_each(|name| desk.write(name, name));
        desk
    }
}

#[test]
fn a_list_may_lack_any_number_of_failed_inputs() {
    let desk = Desk::with_files("a b c d e");
    desk.map_files("a b x y z", "").exits_with(70);
    desk.take_runs();
    assert_eq!(desk.map_files("a b c d e", "").prints(0, &["2 reused"]), "abcde");
    assert_eq!((desk.take_runs().as_str(), desk.kept_jobs().len()), ("c d e", 0));
    // A correction may also drop or replace one finished input.
    desk.map_files("a b c d x", "").exits_with(70);
    desk.map_files("a b c e", "").exits(0, &["3 reused"]);
    desk.map_files("a b c x y", "").exits_with(70);
    desk.map_files("a b d e d", "").exits(0, &["2 reused"]);
    assert!(desk.kept_jobs().is_empty());
}

#[test]
fn the_advice_of_a_new_job_leads_to_the_results_of_the_kept_one() {
    let desk = Desk::with_files("a b c d");
    desk.map_files("a b c x", "").exits_with(70);
    let output = desk.map_files("a d y", "").exits(70, &["this is a new job"]);
    let delete = output.split_once("run `standin ").unwrap().1.split_once('`').unwrap().0;
    desk.standin(delete).exits_with(0);
    desk.take_runs();
    desk.map_files("a d y", "--resume").exits(70, &["1 reused"]);
    assert_eq!(desk.take_runs(), "d y");
}

#[test]
fn a_job_whose_files_have_collided_is_kept_for_the_corrected_list() {
    let desk = Desk::new();
    let script = r#"echo "$1" >>runs; echo "$1" >"$TASK_OUT/${1%-*}""#;
    let run = |inputs: &str| desk.map_shell(&format!("--each x={inputs} --output o"), script);
    run("a-1,b-2,a-3").exits(1, &["a name that another task has used", "the results are kept"]);
    desk.take_runs();
    run("a-1,b-2,c-3").exits_with(0);
    assert_eq!([desk.take_runs(), desk.read("o/a"), desk.read("o/c")], ["c-3", "a-1\n", "c-3\n"]);
}

#[test]
fn only_corrected_inputs_and_changed_files_run_and_a_dry_run_lists_them() {
    let desk = Desk::with_files("a b c d e");
    desk.map_files("a b typo c d", "").exits(70, &["even if you correct the list"]);
    assert_eq!(desk.take_runs(), "a b c d typo");
    desk.write("b", "B");
    desk.write("a", "a");
    let dry = desk.map_files("d e c b a", "--dry-run --redo c");
    let dry = dry
        .prints(0, &["map: 3 reused, 1 new, 1 again, because b has changed; --redo repeats 1 of the reused"]);
    assert_eq!(Vec::from_iter(dry.lines().filter_map(|line| line.rsplit(' ').next())), ["e", "c", "b"]);
    desk.standin("jobs").exits(0, &["failed"]);
    desk.map_files("a b", "--redo z").exits(1, &["--redo z: no task has this value"]);
    let second = desk.map_files("d e c b a", "--redo d");
    let second = second.prints(
        0,
        &["with an edited list", "2 reused, 1 new, 1 again, as requested, 1 again, because b has"],
    );
    assert_eq!((second, desk.take_runs()), ("decBa".into(), "b d e".into()));
    assert!(desk.kept_jobs().is_empty());
    desk.assert_tidy();
}

#[test]
fn an_unrelated_list_is_a_separate_job_unless_the_user_resumes() {
    let desk = Desk::with_files("a b c d");
    desk.map_files("a b d typo", "").exits_with(70);
    let kept = desk.kept_jobs();
    desk.map_files("a c", "").exits(0, &["add --resume", kept[0].to_str().unwrap()]);
    assert_eq!((desk.kept_jobs(), desk.take_runs()), (kept, "a a b c d typo".into()));
    desk.map_files("c", "--resume").exits(1, &["no job of this command"]);
    desk.map_files("a c", "--resume").exits(0, &["1 reused, 1 new"]);
    assert_eq!((desk.kept_jobs(), desk.take_runs()), (vec![], "c".into()));
    desk.assert_tidy();
}

#[test]
fn a_part_of_the_list_leaves_the_kept_job_alone_and_discard_deletes_that_of_an_edited_list() {
    let desk = Desk::with_files("a b c d");
    desk.map_files("a b c d typo", "").exits_with(70);
    let kept = desk.kept_jobs();
    desk.map_files("a b c", "").exits(0, &["this is a new job"]);
    assert_eq!(desk.kept_jobs(), kept);
    desk.take_runs();
    desk.map_files("a b c d", "--discard").exits(0, &["deleted the job"]);
    assert_eq!((desk.kept_jobs(), desk.take_runs()), (vec![], "a b c d".into()));
    desk.assert_tidy();
}

#[test]
fn a_task_runs_again_for_an_input_that_has_returned_or_changed_but_not_for_a_missing_output() {
    let desk = Desk::with_files("a b c d a.in b.in c.in d.in");
    let script = r#"echo "$1" >>runs; sort "$1" "$TASK_INPUT.in" -o ${1}.out && rm "$1""#;
    let start = || desk.map_shell("--each x=a,b,c,d,e --attempts 1", script);
    start().exits_with(70);
    ["a", "b.in"].into_iter().for_each(|name| desk.write(name, "new"));
    fs::remove_file(desk.path("c.out")).unwrap();
    desk.take_runs();
    start().exits(70, &["2 reused", "a has changed", "b.in has changed", "c.out is missing, but"]);
    assert_eq!(desk.take_runs(), "a b e");
}

#[test]
fn a_changed_script_is_named_and_a_task_that_uses_its_index_follows_that() {
    let desk = Desk::new();
    let start = |values: &str, script: &str| {
        desk.write("fit.sh", &format!("[ $1 != bad ] || exit 1; {script}"));
        Launcher::start(desk.map_command(&format!("--attempts 1 --each x={values}")).args(["sh", "fit.sh"]))
    };
    start("a,bad,b", "echo $1$TASK_INDEX").exits_with(70);
    let second = start("a,b", "echo $1-$TASK_INDEX");
    let second = second.prints(
        0,
        &["1 reused (from an earlier version of fit.sh), 1 again, because the command uses the index"],
    );
    assert_eq!(second, "a0\nb-1\n");
    desk.assert_tidy();
}

#[test]
fn a_task_may_rewrite_its_input_and_a_checkpoint_is_dropped_with_the_file_that_it_has_read() {
    let desk = Desk::with_files("a b c");
    let script = r#"echo "$1" >>runs; [ "x$1" != xa ] || { echo -n + >>"$1"; exec cat "$1"; }
        [ ! -e "$TASK_CHECKPOINT" ] || exec cat "$TASK_CHECKPOINT"
        echo -n "saved $(cat "$1")" >"$TASK_CHECKPOINT.new"; mv "$TASK_CHECKPOINT.new" "$TASK_CHECKPOINT"
        [ -e fixed ] && cat "$1""#;
    let start = || desk.map_shell("--each x=a,b,c --attempts 1", script);
    start().exits_with(70);
    ["fixed", "c"].into_iter().for_each(|name| desk.write(name, "C"));
    desk.take_runs();
    let second = start();
    let second = second.prints(
        0,
        &["task 2 starts without its checkpoint, because c has changed", "a changed while its task ran"],
    );
    assert_eq!((second, desk.take_runs()), ("a+saved bC".into(), "b c".into()));
    desk.assert_tidy();
}

#[test]
fn a_file_that_all_tasks_read_repeats_them_unless_the_user_ignores_it() {
    let desk = Desk::with_files("a b keep.txt");
    let run = |options: &str| {
        let mut command = desk.map_command(&format!("--each x=a,b,c --attempts 1 {options}"));
        Launcher::start(command.args(["cat", "keep.txt", "{}"]))
    };
    run("").exits_with(70);
    desk.write("keep.txt", "1");
    assert_eq!(run("--resume").prints(70, &["2 again, because keep.txt has changed"]), "1a1b");
    ["keep.txt", "c"].into_iter().for_each(|name| desk.write(name, "2"));
    assert_eq!(run("--ignore-changes ./keep.txt").prints(0, &["2 reused"]), "1a1b22");
}

#[test]
fn a_file_that_a_task_has_written_repeats_it_after_a_change_unless_other_tasks_name_it_too() {
    let desk = Desk::with_files("a.db b.db all.log");
    desk.write("sheet", "id,group\na,g\nb,g\nc,g\nd,g\nbad,g");
    let script = r#"echo "$1" >>runs; [ "$1" != bad ]; echo -n + >>"$1.db"; echo | tee -a all.log "$2.log" >/dev/null
        cat "$1.db""#;
    let start = || desk.map_shell("--sheet sheet --attempts 1 -j 1", script);
    start().exits_with(70);
    desk.take_runs();
    ["b.db", "d.db"].into_iter().for_each(|name| desk.write(name, "new"));
    assert_eq!(start().prints(70, &["b.db has changed", "d.db has changed"]), "a.db+new++new+");
    assert_eq!(desk.take_runs(), "b bad d");
}

#[test]
fn a_large_input_that_an_older_copy_replaces_repeats_its_task() {
    let desk = Desk::new();
    for (dir, byte) in [("other", "2"), ("data", "1")] {
        fs::create_dir(desk.path(dir)).unwrap();
        desk.write(&format!("{dir}/a"), &["0".repeat(3 << 20), "0".repeat(3 << 20)].join(byte));
    }
    fs::File::open(desk.path("data/a")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    let start = || desk.map_shell("--each x=data/a,missing --attempts 1", r#"sleep 0.1; tr -d 0 <"$1""#);
    assert_eq!(start().prints(70, &[]), "1");
    fs::remove_dir_all(desk.path("data")).unwrap();
    fs::rename(desk.path("other"), desk.path("data")).unwrap();
    assert_eq!(start().prints(70, &["data/a has changed"]), "2");
}

#[test]
fn a_run_that_advises_redo_keeps_its_job_only_for_that() {
    let desk = Desk::with_files("a b");
    let script = r#"echo "$1" >>runs; test -e "$1"; echo -n + >>"$1"; cat "$1""#;
    let run = |options: &str| desk.map_shell(&format!("--attempts 1 --each {options}"), script);
    for ending in ["--redo", "jobs delete", ""] {
        run("x=a,typo").exits_with(70);
        let output = run("x=a,b").exits(0, &["run again with --redo a", "the job is kept"]);
        desk.take_runs();
        let (next, runs) = match ending {
            "--redo" => (run("x=a,b --redo a --redo b"), "a b"),
            "" => (run("x=a,b"), "a b"),
            _ => (desk.standin(output.split_once("run:\n  standin ").unwrap().1.lines().next().unwrap()), ""),
        };
        next.exits_with(0);
        assert_eq!((desk.take_runs().as_str(), desk.kept_jobs()), (runs, vec![]), "{ending}");
    }
}

#[test]
fn a_job_that_a_later_run_has_overtaken_is_continued_only_on_request() {
    for (later, options, status) in [("a b", "", 0), ("a y", "--discard", 70)] {
        let desk = Desk::with_files("a b c d e f");
        desk.map_files("a b c d x", "").exits_with(70);
        desk.map_files("f", "").exits_with(0);
        desk.map_files("a b c d x", "").exits(70, &["4 reused"]);
        let output = desk.map_files(later, options).exits_with(status);
        assert_eq!(output.contains("--discard has deleted nothing"), !options.is_empty());
        desk.take_runs();
        for list in ["a b c d x", "a b c d e"] {
            desk.map_files(list, "").exits(1, &["nothing was started", "add --resume"]);
        }
        desk.map_files("a b c d x", "--resume").exits_with(70);
        desk.map_files("a b c d e", "").exits(0, &["4 reused"]);
        assert_eq!(desk.take_runs(), "e x");
    }
}

/// The last input has no file, so the job is kept until the end. A printed result counts as finished.
fn edit_at_random(seed: u64) {
    let (desk, mut random) = (Desk::new(), Prng::new(seed));
    let mut files = BTreeMap::from_iter((0..40).map(|n| (format!("f{n}"), format!("f{n} 0\n"))));
    files.iter().for_each(|(name, content)| desk.write(name, content));
    let (mut list, mut spare) = (Vec::from_iter(files.keys().cloned()), vec![]);
    spare.extend(list.drain(25..));
    let (mut finished, mut removed, mut prefix) = (vec![], 0, "0 ".to_owned());
    desk.write("prefix.txt", &prefix);
    let script = r#"echo "$1" >>runs; sleep 0.02; cat prefix.txt "$1""#;
    for version in 1..=5 {
        let options =
            if std::mem::take(&mut removed) > usize::from(version < 5) { "-j 2 --resume" } else { "-j 2" };
        desk.write("list", &(list.join("\n") + if version < 5 { "\nmissing" } else { "" }));
        let launcher = desk.map_shell(&format!("--inputs list --attempts 1 {options}"), script);
        let is_killed = version < 5 && random.chance(60);
        if is_killed {
            let lines = 1 + random.below(20) as usize;
            wait_until("some results are printed", || launcher.stdout().lines().count() >= lines);
            // The command may have ended meanwhile.
            let signal = *random.pick(&["KILL", "INT"]);
            drop(
                Command::new("/bin/sh").args(["-c", &format!("kill -s {signal} {}", launcher.id())]).output(),
            );
            launcher.wait_for_exit();
            desk.assert_tidy();
        } else {
            launcher.exits_with(if version < 5 { 70 } else { 0 });
        }
        let (printed, expected) =
            (launcher.stdout(), String::from_iter(list.iter().map(|name| prefix.clone() + &files[name])));
        assert!(expected.starts_with(&printed) && (is_killed || printed == expected), "{seed}: {printed}");
        let runs = desk.take_runs();
        assert_eq!(runs.split(' ').find(|name| finished.iter().any(|it| it == name)), None, "seed {seed}");
        finished.extend(list.iter().take(printed.lines().count()).cloned());
        if random.chance(30) {
            prefix = format!("{version} ");
            desk.write("prefix.txt", &prefix);
            finished.clear();
        }
        for _ in 0..3 {
            let at = random.below(list.len() as u64) as usize;
            match random.below(4) {
                0 => list.insert(at, spare.remove(0)),
                1 => {
                    spare.push(list.remove(at));
                    removed += 1;
                }
                2 => list.rotate_left(at),
                _ => {
                    let (name, content) = (&list[at], format!("{} {version}\n", list[at]));
                    desk.write(name, &content);
                    files.insert(name.clone(), content);
                    finished.retain(|other| other != name);
                }
            }
        }
    }
    assert!(desk.kept_jobs().is_empty());
}

#[test]
fn random_edits_give_the_output_of_a_fresh_run_and_repeat_no_finished_task() {
    (0..2).for_each(edit_at_random);
}

#[test]
#[ignore = "make test-long"]
fn soak_random_edits_of_lists_and_files() {
    (2..42).for_each(edit_at_random);
}
