//! Runs that continue a job with another redirection than the first run had.

use std::fs;

use super::{ARGUMENTS, Desk, Launcher, PROGRAM, line_after};
use crate::job_process::{Signal, wait_until};

const COPY_NOTICE: &str = "is kept for a week in ";
/// The second task does what a shell does for a repeated command.
pub(super) const EMPTIES_RESULTS: &str = r#"
    if [ "$1" = 2 ]; then until [ -s "$GATES/results" ]; do sleep 0.1; done; : >"$GATES/results"; fi
    echo "$1""#;

/// The only copy in the directory that a refused command has named.
pub(super) fn erased_result(refusal: &str) -> String {
    let copies =
        Vec::from_iter(fs::read_dir(line_after("look for its copy in ", refusal)).unwrap().flatten());
    assert_eq!(copies.len(), 1);
    fs::read_to_string(copies[0].path()).unwrap()
}

impl Desk {
    /// Gives a shell the command that an earlier run has printed, followed by `| tail -n 1`. Returns the copy of the
    /// standard output that the run names.
    pub(super) fn continue_into_pipe(&self, earlier: &str) -> String {
        let line = line_after("To continue, run:\n", earlier);
        let output = self.run_line(&format!("{line} | tail -n 1")).exits(0, &[COPY_NOTICE]);
        fs::read_to_string(line_after(COPY_NOTICE, &output)).unwrap()
    }

    /// Gives a shell a line in which `$0` is the command.
    pub(super) fn run_line(&self, line: &str) -> Launcher {
        let arguments = ["-o", "pipefail", "-c", line, env!("CARGO_BIN_EXE_standin")];
        Launcher::start(self.0.command("bash").args(arguments))
    }

    /// Its second task fails until the file `fixed` exists.
    fn map_with_redirection(&self, options: &str, redirection: &str) -> Launcher {
        self.write("task", r#"[ "$1" != 2 ] || [ -e fixed ] || exit 1; echo "$1""#);
        self.run_line(&format!(
            "\"$0\" map --each n=1..3 --attempts 1 {options} -- sh task {{n}} {redirection}"
        ))
    }
}

#[test]
fn a_run_that_continues_into_a_pipe_keeps_a_copy_of_its_output() {
    let desk = Desk::new();
    let run = desk.start(&["-n", "1"]);
    run.expect("squares: 9/10 done", 1);
    run.signal(Signal::INT);
    let interrupted = run.exits(130, &[]);
    desk.write("go", "");
    let copy = desk.continue_into_pipe(&interrupted);
    assert!(copy.contains("begun") && copy.contains("285"), "{copy}");
    assert!(desk.kept_jobs().is_empty());
}

#[test]
fn only_a_map_that_continues_warns_that_it_appends_to_earlier_output() {
    let desk = Desk::new();
    desk.write("results", "unrelated\n");
    let start = || desk.map_with_redirection("", ">>results");
    let warning = "check that file for duplicates";
    assert!(!start().exits(70, &[]).contains(warning));
    desk.write("fixed", "");
    start().exits(0, &[warning]);
    assert_eq!(desk.read("results"), "unrelated\n1\n3\n1\n2\n3\n");
}

#[test]
fn a_resume_that_is_repeated_after_its_success_names_the_copy_of_the_erased_result() {
    let desk = Desk::new();
    desk.map_with_redirection("", ">results").exits(70, &[]);
    desk.write("fixed", "");
    let resume = || desk.map_with_redirection("--resume", ">results");
    assert!(!resume().exits(0, &[]).contains(COPY_NOTICE));
    assert_eq!(erased_result(&resume().exits(1, &[])), "1\n2\n3\n");
}

#[test]
fn a_map_whose_file_is_emptied_fails_and_keeps_its_results() {
    let desk = Desk::new();
    desk.write("task", EMPTIES_RESULTS);
    let start = || desk.run_line("\"$0\" map --env GATES=. --each n=1..2 -- sh task {n} >results");
    assert!(start().exits(1, &["has emptied or changed"]).contains("the results are kept"));
    start().exits(0, &["2 reused"]);
    assert_eq!(desk.read("results"), "1\n2\n");
}

#[test]
fn a_run_whose_log_is_emptied_says_so_there_and_saves_what_it_has_printed() {
    let desk = Desk::new();
    desk.write("go", "");
    desk.prepend_to_program("echo early; until grep -q early log; do sleep 0.1; done; : >log");
    let (mut run, file) = (desk.command(&["-n", "1"]), fs::File::create(desk.path("log")).unwrap());
    run.args(["--", PROGRAM]).args(ARGUMENTS).stderr(file.try_clone().unwrap()).stdout(file);
    assert_eq!(run.status().unwrap().code(), Some(1));
    let log = desk.read("log");
    assert!(log.contains("has emptied or changed") && !log.contains('\0'), "{log}");
    let copy = erased_result(&log);
    assert!(copy.contains("early") && copy.contains("285"), "{copy}");
}

#[test]
fn a_repeated_command_whose_tee_empties_the_results_names_their_copy() {
    let desk = Desk::new();
    desk.write("task", r#"[ "$1" != 2 ] || until [ -e go ]; do sleep 0.1; done; echo "$1""#);
    let start = || desk.run_line("\"$0\" map --each n=1..2 -- sh task {n} | tee results");
    let first = start();
    wait_until("the first result is printed", || first.stdout() == "1\n");
    let refusal = start().exits(1, &["running already"]);
    desk.write("go", "");
    first.exits_with(0);
    assert_eq!(erased_result(&refusal), "1\n2\n");
}

#[test]
fn a_job_is_kept_if_its_output_cannot_be_copied() {
    let desk = Desk::new();
    fs::create_dir_all(desk.path(".local/state")).unwrap();
    desk.write(".local/state/standin-output", "not a directory");
    desk.map_with_redirection("", ">results").exits(70, &[]);
    desk.write("fixed", "");
    desk.map_with_redirection("", "| tail -n 1").exits(0, &["cannot copy", "resume the job with `> FILE`"]);
    desk.map_with_redirection("--resume", ">results").exits(0, &["3 reused"]);
    assert_eq!((desk.read("results"), desk.kept_jobs()), ("1\n2\n3\n".into(), vec![]));
}

#[test]
fn a_job_that_is_kept_for_a_doubt_also_has_a_copy_of_its_output() {
    let desk = Desk::new();
    desk.write("input", "");
    // A task that changes its input causes the doubt.
    desk.write(
        "task",
        r#"if [ "$1" = input ]; then echo >>input; else [ -e fixed ] || exit 1; fi; echo "$1""#,
    );
    let start =
        |rest| desk.run_line(&format!("\"$0\" map --each x=input,b --attempts 1 -- sh task {{x}} {rest}"));
    start(">results").exits(70, &[]);
    desk.write("fixed", "");
    let output = start("| tail -n 1").exits(0, &["has reported a doubt", COPY_NOTICE]);
    assert_eq!(fs::read_to_string(line_after(COPY_NOTICE, &output)).unwrap(), "input\nb\n");
}
