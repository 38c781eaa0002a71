//! Runs that continue a job with another redirection than the first run had.

use std::fs;

use super::{Desk, Launcher};
use crate::job_process::Signal;

impl Desk {
    /// Gives a shell the command that an earlier run has printed, followed by `| tail -n 1`. Returns the copy of the
    /// standard output that the run names.
    pub(super) fn continue_into_pipe(&self, earlier: &str) -> String {
        let line = earlier.split_once("To continue, run:\n").unwrap().1.lines().next().unwrap();
        let mut shell = self.0.command("bash");
        shell.args(["-o", "pipefail", "-c", &format!("env {line} | tail -n 1")]);
        let output = Launcher::start(&mut shell).exits(0, &["standard output is also in "]);
        fs::read_to_string(output.split_once(" is also in ").unwrap().1.lines().next().unwrap()).unwrap()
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
    desk.write("task", r#"[ "$1" != 2 ] || [ -e fixed ] || exit 1; echo "$1""#);
    let start = || {
        let line = r#"exec "$0" map --each n=1..3 --attempts 1 -- sh task {n} >>results"#;
        Launcher::start(desk.0.command("sh").args(["-c", line, env!("CARGO_BIN_EXE_standin")]))
    };
    let warning = "check that file for duplicates";
    assert!(!start().exits(70, &[]).contains(warning));
    desk.write("fixed", "");
    start().exits(0, &[warning]);
    assert_eq!(desk.read("results"), "unrelated\n1\n3\n1\n2\n3\n");
    assert!(!desk.path(".local/state/standin-output").exists());
}
