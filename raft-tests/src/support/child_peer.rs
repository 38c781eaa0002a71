//! Runs a test binary as a child process that its parent controls through `chaos_process`.

use chaos_process::child::read_role;
use serde::de::DeserializeOwned;
use std::process::{Command, Stdio};
use tokio::runtime::{self, Runtime};

use crate::job_process::child_test_arguments;
use crate::support::logs_of_child;

/// Set for a child.
const CHILD: &str = "STANDIN_TEST_CHILD";

/// A command that runs the ignored test `child_process` of the module with this `module_path!()`.
pub fn command(module: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(child_test_arguments(module)).arg("--test-threads=1").env(CHILD, "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

/// The body of such a test: reads the child's role, passes it to `serve`, and exits.
#[expect(clippy::disallowed_methods, reason = "what the test runner prints at its end is not for the parent")]
pub fn run<R: DeserializeOwned>(serve: impl FnOnce(R) -> Result<(), String>) {
    assert!(std::env::var_os(CHILD).is_some(), "this is not a test; other tests start it");
    logs_of_child();
    // Completes the line that the test runner has started.
    println!();
    let served = serve(read_role().expect("a child is told its role"));
    std::process::exit(served.inspect_err(|why| eprintln!("{why}")).is_err().into());
}

pub fn runtime() -> Runtime {
    runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}
