//! Runs a test in a separate process, for tests that change a limit of the whole process.

use std::process::Command;

const CHILD: &str = "STANDIN_ISOLATED_TEST";

/// Runs `test` in a new process that runs no other test. Call it from the test's own thread.
pub(crate) fn in_own_process(test: impl FnOnce()) {
    if std::env::var_os(CHILD).is_some() {
        return test();
    }
    // The test runner names each thread after its test.
    let name = std::thread::current().name().unwrap().to_owned();
    let mut child = Command::new(std::env::current_exe().unwrap());
    let run = child.args(["--exact", &name]).env(CHILD, "1").output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success() && out.contains(" 1 passed"), "{out}{err}");
}
