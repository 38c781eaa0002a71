//! Runs an example as users do: one process for each machine, all with the same settings. For the examples' tests.
#![allow(dead_code, reason = "not every example needs all of it")]

#[path = "../raft-tests/src/job_process.rs"]
pub mod job_process;

use job_process::{Process, Sandbox, take_first};
use std::path::Path;
use std::time::Duration;

/// How long anything may take. The machine may be busy with other tests.
const PATIENCE: Duration = Duration::from_secs(180);

pub struct Program {
    path: &'static str,
    /// Its processes meet here, and no others do.
    sandbox: Sandbox,
}

impl Program {
    pub fn new(path: &'static str) -> Self {
        Self { path, sandbox: Sandbox::new() }
    }

    /// Sets an environment variable for all its processes.
    pub fn with_variable(mut self, name: &'static str, value: &str) -> Self {
        self.sandbox.set([(name, value)]);
        self
    }

    /// Starts one of so many processes of a development cluster.
    pub fn start(&self, peers: usize, name: &str) -> Process {
        self.start_in(&self.sandbox.create_dir(name), &[("STANDIN_PEERS", &peers.to_string())])
    }

    /// Starts one in a folder, with these variables.
    pub fn start_in(&self, dir: &Path, variables: &[(&str, &str)]) -> Process {
        let mut command = self.sandbox.command(self.path);
        Process::spawn(command.current_dir(dir).envs(variables.iter().copied()))
            .only_stderr()
            .with_timeout(PATIENCE)
    }

    /// What a single process prints.
    pub fn alone(&self) -> String {
        result(&self.start(1, "alone"))
    }

    /// What each of so many processes prints, of which one is killed with SIGKILL once its log says so, and started
    /// again on an empty disk.
    pub fn with_a_kill(&self, peers: usize, is_due: impl Fn(&str) -> bool) -> Vec<String> {
        let mut all: Vec<Process> = (0..peers).map(|n| self.start(peers, &n.to_string())).collect();
        let victim = all.swap_remove(peers / 2);
        victim.wait_until("the line after which it is killed", is_due);
        assert!(victim.is_running());
        victim.kill();
        all.push(self.start(peers, "again"));
        all.iter().map(result).collect()
    }

    /// Like [`Program::with_a_kill`], for a line that only the process with a certain task logs.
    pub fn killing_the_first_to_log(&self, peers: usize, words: &str) -> Vec<String> {
        let mut all: Vec<Process> = (0..peers).map(|n| self.start(peers, &n.to_string())).collect();
        take_first(&mut all, |log| log.contains(words)).kill();
        all.push(self.start(peers, "again"));
        all.iter().map(result).collect()
    }
}

/// Waits until the process exits successfully, and returns the last line of its standard output.
pub fn result(process: &Process) -> String {
    process.exits_with(0);
    process.stdout().lines().last().unwrap_or_default().to_owned()
}
