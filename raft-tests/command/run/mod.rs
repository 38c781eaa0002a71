//! `standin run`, with this test binary as the job. Files in the test's directory tell the job when to continue.

mod chaos;
mod hosts;
mod local;
mod map;
mod redirection;
mod wrappers;

use standin::job::{Job, JobError, Settings, TaskError};
use std::fs::{self, Permissions};
use std::ops::Deref;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::job_process::{Process, Sandbox, Signal};

/// The variable with the test's directory.
const GATES: &str = "TEST_GATES";
/// The program's name needs quoting.
const PROGRAM: &str = "./it's a job";
/// Arguments that a shell would change.
const ARGUMENTS: [&str; 6] = ["two words", "", "it's \"$HOME\" `id` \\ !*", "--stop", "ä;b", "~"];
const POLL: Duration = Duration::from_millis(50);

/// Not a test: a process of the job.
#[test]
#[ignore = "make test: other tests start it as their child process"]
fn child_process() {
    #[derive(clap::Parser)]
    struct Environment {
        #[command(flatten)]
        settings: Settings,
    }
    let gates = PathBuf::from(std::env::var_os(GATES).expect("this is not a test; other tests start it"));
    let mut settings = <Environment as clap::Parser>::parse_from(["job"]).settings;
    if let Some(script) = std::env::var_os("TEST_SCRIPT") {
        settings = settings.identified_by(script, std::env::var_os("TEST_ARGUMENT"));
    }
    die_with(gates.clone());
    // After a failed job, a drain or a signal, the library exits the process when the runtime is dropped.
    let ended = tokio::runtime::Runtime::new().unwrap().block_on(job(settings, gates));
    ended.unwrap();
}

/// Processes on hosts outlive their launcher, but must not outlive a test that has failed.
fn die_with(watched: PathBuf) {
    std::thread::spawn(move || {
        while watched.exists() {
            std::thread::park_timeout(POLL);
        }
        Signal::KILL.send_to(std::process::id());
    });
}

async fn pass(gate: PathBuf) {
    while !gate.exists() {
        tokio::time::sleep(POLL).await;
    }
}

#[expect(clippy::disallowed_methods, reason = "it imitates a library that exits the process")]
async fn square(n: u64, gates: PathBuf) -> Result<u64, TaskError> {
    fs::write(gates.join(format!("started-{n}")), "")?;
    if n == 9 {
        pass(gates.join("go")).await;
        if fs::remove_file(gates.join("exit")).is_ok() {
            std::process::exit(0);
        }
        if std::env::var_os("TEST_BUG").is_some() {
            return Err("a bug in task 9".into());
        }
    }
    Ok(n * n)
}

async fn job(settings: Settings, gates: PathBuf) -> Result<(), JobError> {
    let (data_dir, pid) = (settings.data_dir.clone().unwrap(), std::process::id());
    let has_gpu = gates.join("gpu").exists();
    let job =
        Job::start_with(settings, |peer| if has_gpu { peer.task_resource("gpu", 1) } else { peer }).await?;
    println!("\nbegun {pid}");
    if std::env::var_os("TEST_RETURNS_EARLY").is_some() {
        pass(gates.join("return")).await;
        return Ok(());
    }
    let task_gates = gates.clone();
    let squares = job.run_async("squares", 0..10u64, move |n, _| square(n, task_gates.clone()));
    let sum: u64 = squares.await?.iter().sum();
    if gates.join("block").exists() {
        job.run("render", [0u64], |n, _| Ok(*n)).needs("gpu", 1).await?;
    }
    if gates.join("fail").exists() {
        return Err(job.fail("as requested").await);
    }
    if gates.join("no-finish").exists() {
        return Ok(());
    }
    println!("sum {}", job.finish(sum).await?);
    if let Some(path) = std::env::var_os("TEST_RESULT_FILE") {
        fs::write(path, sum.to_string()).unwrap();
    }
    if fs::remove_file(gates.join(format!("crash-{pid}"))).is_ok() {
        fs::remove_dir_all(data_dir).unwrap();
        Signal::KILL.send_to(pid);
    }
    if gates.join(format!("hold-{pid}")).exists() {
        pass(gates.join(format!("release-{pid}"))).await;
        println!("released {pid}");
    }
    Ok(())
}

/// False also for a process that has exited and has not been reaped.
fn is_alive(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

/// The directory in which a user runs the command.
struct Desk(Sandbox);

impl Desk {
    fn new() -> Self {
        let this = Self(Sandbox::new());
        fs::create_dir(this.path("tmp")).unwrap();
        let binary = std::env::current_exe().unwrap();
        let binary = shlex::try_quote(binary.to_str().unwrap()).unwrap();
        this.write_program(&format!(
            "printf '<%s>' \"$@\"; echo\n\
             echo \"token $(stat -c %a \"$STANDIN_TOKEN_FILE\") $(cat \"$STANDIN_TOKEN_FILE\")\" >&2\n\
             exec {binary} --exact run::child_process --ignored --nocapture"
        ));
        this
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.0.path(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// The tasks that have started since the previous call.
    fn take_started_tasks(&self) -> Vec<u64> {
        (0..10).filter(|n| fs::remove_file(self.path(format!("started-{n}"))).is_ok()).collect()
    }

    /// The directories of the local jobs.
    fn kept_jobs(&self) -> Vec<PathBuf> {
        fs::read_dir(self.path(".local/state/standin")).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    /// Gives a shell the command that an earlier run has printed.
    fn continue_after(&self, output: &str) -> Launcher {
        self.run_line_after("To continue, run:\n", output)
    }

    fn run_line_after(&self, heading: &str, output: &str) -> Launcher {
        let line = line_after(heading, output);
        Launcher::start(self.0.command("sh").args(["-c", &format!("exec env {line}")]))
    }

    /// Starts another command than `standin run`.
    fn standin(&self, line: &str) -> Launcher {
        Launcher::start(self.0.command(env!("CARGO_BIN_EXE_standin")).args(line.split(' ')))
    }

    fn prepend_to_program(&self, script: &str) {
        self.write_program(&format!("{script}\n{}", self.read(PROGRAM)));
    }

    fn write_program(&self, script: &str) {
        self.write(PROGRAM, &format!("#!/bin/sh\n{script}\n"));
        fs::set_permissions(self.path(PROGRAM), Permissions::from_mode(0o755)).unwrap();
    }

    fn command(&self, options: &[&str]) -> Command {
        let mut command = self.0.command(env!("CARGO_BIN_EXE_standin"));
        command.env("TMPDIR", self.path("tmp")).arg("run").args(options);
        command.arg("--env").arg(format!("{GATES}={}", self.0.root().display()));
        command
    }

    fn start(&self, options: &[&str]) -> Launcher {
        Launcher::start(self.command(options).args(["--", PROGRAM]).args(ARGUMENTS))
    }
}

/// The text from the end of a heading to the end of that line.
fn line_after<'a>(heading: &str, output: &'a str) -> &'a str {
    output.split_once(heading).unwrap().1.lines().next().unwrap()
}

/// A running `standin run`.
struct Launcher(Process);

impl Deref for Launcher {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.0
    }
}

impl Launcher {
    fn start(command: &mut Command) -> Self {
        Self(Process::spawn(command))
    }

    /// Waits until the output contains `text` at least this many times.
    fn expect(&self, text: &str, times: usize) {
        self.wait_until(&format!("{text:?} {times} times"), |output| output.matches(text).count() >= times);
    }

    /// Waits until the process with this label has begun the job `times` times, and returns its latest id.
    fn pid(&self, label: &str, times: usize) -> u32 {
        let prefix = format!("[{label}] begun ");
        self.expect(&prefix, times);
        self.stdout()
            .lines()
            .filter_map(|line| line.strip_prefix(&prefix))
            .next_back()
            .unwrap()
            .parse()
            .unwrap()
    }

    /// Waits for the exit, checks its status and that the output has these texts, and returns the output.
    fn exits(self, status: i32, texts: &[&str]) -> String {
        self.ends(status, texts)
    }

    /// Like [`Self::exits`], but the output can be read afterwards.
    fn ends(&self, status: i32, texts: &[&str]) -> String {
        let output = self.exits_with(status);
        for text in texts {
            assert!(output.contains(text), "{text:?} is not in the output");
        }
        assert_eq!(standin::identity::Token::redact(&output), output);
        output
    }
}

/// What the program prints if it has received [`ARGUMENTS`].
fn echoed_arguments(label: &str) -> String {
    format!("[{label}] <{}>\n", ARGUMENTS.join("><"))
}

/// After the job has finished, the first process crashes and loses its disk, and the second takes a long time.
fn check_straggler(desk: &Desk, run: Launcher, labels: [&str; 3]) {
    let [crashing, slow, quick] = labels.map(|label| run.pid(label, 1));
    for gate in [format!("crash-{crashing}"), format!("hold-{slow}"), format!("hold-{quick}"), "go".into()] {
        desk.write(&gate, "");
    }
    run.expect(&echoed_arguments(labels[0]), 2);
    desk.write(&format!("release-{quick}"), "");
    run.expect(&format!("[{}] is still waiting for the cluster although the job has ended", labels[0]), 1);
    desk.write(&format!("release-{slow}"), "");
    let output = run.exits(0, &[&format!("released {slow}")]);
    assert_eq!(output.matches("is still waiting for the cluster").count(), 1, "{output}");
}
