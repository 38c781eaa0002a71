//! The program on real processes, of which one is killed or stopped while it runs a task.

#[path = "../../processes.rs"]
mod processes;

use processes::job_process::{Signal, take_first};
use processes::{Program, result};

#[test]
fn a_killed_process_comes_back_on_an_empty_disk_and_all_find_the_same() {
    let sweep = Program::new(env!("CARGO_BIN_EXE_sweep"));
    let alone = sweep.alone();
    assert!(alone.starts_with("Some((Parameters"), "{alone}");
    assert_eq!(sweep.killing_the_first_to_log(3, "training"), vec![alone; 3]);
}

#[test]
fn a_process_leaves_gracefully_on_sigterm_and_the_others_finish() {
    // If the others finish the job while the process is still leaving, it has the result too. That does not test the
    // signal, so the job is then repeated with longer tasks.
    for epochs in ["40000", "160000", "640000"] {
        let sweep = Program::new(env!("CARGO_BIN_EXE_sweep")).with_variable("EPOCHS", epochs);
        let mut all: Vec<_> = (0..3).map(|n| sweep.start(3, &n.to_string())).collect();
        let leaving = take_first(&mut all, |log| log.contains("training"));
        leaving.signal(Signal::TERM);
        leaving.wait_for_exit();
        let log = leaving.stderr() + &leaving.stdout();
        assert!(log.contains("leaving the cluster") && !log.contains("could not leave"), "{log}");
        let ends: Vec<String> = all.iter().map(result).collect();
        assert!(ends[0].starts_with("Some((Parameters") && ends[0] == ends[1], "{ends:?}");
        if !log.contains(&ends[0]) {
            return assert!(log.contains("Error: stopped by SIGTERM"), "{log}");
        }
    }
    panic!("SIGTERM never stopped the process before the job had finished");
}
