//! `standin run -n N` with a script that starts the job's program as its child.

use super::{Desk, PROGRAM};
use crate::job_process::Signal;

/// A wrapper whose child holds a lock of the data directory, and needs some time after SIGTERM to save its work.
pub(super) fn slow_to_stop(lock: &str) -> String {
    format!(
        r#"mkdir -p "$STANDIN_DATA_DIR"
        sh -c 'flock -s 7; trap "sleep 2; echo work >\"$TEST_GATES/saved\"; exit" TERM; echo begun $$
            while [ -d "$TEST_GATES" ]; do sleep 0.1; done' 7>>"$STANDIN_DATA_DIR/{lock}"
        exit"#
    )
}

/// In `script`, `job FILE [ARGUMENT]` runs a job that is identified as an interpreter's would be, and never finished.
fn wrapper(script: &str) -> Desk {
    let desk = Desk::new();
    for name in ["go", "no-finish", "a", "b"] {
        desk.write(name, "code");
    }
    let job = desk.read(PROGRAM);
    desk.write_program(&format!("job() (\nexport TEST_SCRIPT=$1 TEST_ARGUMENT=${{2-}}\n{job})\n{script}"));
    desk
}

const REFUSAL: [&str; 2] = ["with another program", "a second program, which was refused"];

#[test]
fn a_wrapped_program_has_time_to_save_its_work_after_ctrl_c() {
    for lock in ["lock", "standin-job.lock"] {
        let desk = Desk::new();
        desk.write_program(&slow_to_stop(lock));
        let run = desk.start(&["-n", "1"]);
        run.pid("1", 1);
        run.signal(Signal::INT);
        run.exits(130, &[]);
        assert_eq!(desk.read("saved"), "work\n");
    }
}

#[test]
fn a_second_ctrl_c_ends_the_wait_for_a_wrapped_program() {
    let desk = Desk::new();
    desk.write_program(&slow_to_stop("lock").replace("sleep 2", "echo saving; sleep 300"));
    let run = desk.start(&["-n", "1"]);
    run.pid("1", 1);
    run.signal(Signal::INT);
    run.expect("] saving", 1);
    run.signal(Signal::INT);
    assert!(!run.exits(130, &[]).contains("sending SIGKILL"));
}

#[test]
fn a_resume_does_not_give_a_second_program_the_results_of_the_first() {
    let desk = wrapper("[ -e done ] || { job a; touch done; echo between; sleep 300; }; job b");
    let run = desk.start(&["-n", "1"]);
    run.expect("] between", 1);
    run.signal(Signal::INT);
    let refused = desk.continue_after(&run.exits(130, &[])).exits(1, &REFUSAL);
    assert!(!refused.contains("begun") && !refused.contains("has finished"), "{refused}");
    desk.start(&["-n", "1", "--resume", "--env", "STANDIN_IGNORE_ARGUMENTS=true"]).exits(0, &["begun"]);
}

#[test]
fn a_resume_admits_an_edited_copy_and_the_program_of_an_edited_wrapper() {
    let desk = wrapper("d=$(mktemp -d); cp a \"$d\"; job \"$d/a\"");
    desk.write("fail", "");
    desk.start(&["-n", "1"]).exits(70, &[]);
    desk.write("a", "edited");
    desk.start(&["-n", "1", "--resume"]).exits(70, &["as requested"]);
    desk.write(PROGRAM, &desk.read(PROGRAM).replace("job \"$d/a\"", "job b"));
    desk.start(&["-n", "1", "--resume"]).exits(70, &["as requested"]);
}

#[test]
fn a_wrapper_can_retry_with_a_new_copy_of_its_program() {
    let desk = wrapper("for _ in 1 2; do f=$(mktemp); cp -p a \"$f\"; job \"$f\"; done");
    assert_eq!(desk.start(&["-n", "1"]).exits(0, &[]).matches("begun").count(), 2);
}

#[test]
fn other_arguments_or_an_older_copy_are_another_program() {
    let restarted = "[ -e two ] || { mkdir two; cp a two; job a; kill -s KILL $$; }; job two/a";
    for script in ["job a 10; job a 100", restarted] {
        assert_eq!(wrapper(script).start(&["-n", "1"]).exits(1, &REFUSAL).matches("begun").count(), 1);
    }
}
