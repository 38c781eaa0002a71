//! The harness for tests that run a job in real processes.
//!
//! A [`Sandbox`] builds commands, and a [`Process`] runs one. To restart a machine, kill its process and spawn the
//! command again. To replace the machine, also delete its data directory. `proc/jobs.rs` has examples.
//!
//! All waits except [`eventually`] block the thread. An async test whose clients or servers must keep running needs
//! `#[tokio::test(flavor = "multi_thread")]`.
//!
//! The tests of the `standin` command and of the examples include this file with `#[path]`, so it may use only the
//! dependencies that all of them have.
#![allow(dead_code, reason = "no test binary uses all of it")]

use std::cell::RefCell;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use std::{env, fs, thread};
use tempfile::{NamedTempFile, TempDir};
use tokio::time::Instant;

/// The default limit of each wait. It is long because the machine may be busy with other tests.
pub const TIMEOUT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_millis(10);
/// The only variables that processes inherit, so that a developer's settings and credentials cannot affect a test.
const INHERITED: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", "RUST_BACKTRACE"];

/// A temporary directory and the environment that the processes of one test share.
pub struct Sandbox {
    dir: TempDir,
    variables: Vec<(&'static str, OsString)>,
}

impl Default for Sandbox {
    fn default() -> Self {
        Self::new()
    }
}

impl Sandbox {
    pub fn new() -> Self {
        let inherited = INHERITED.into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
        Self { dir: tempfile::tempdir().unwrap(), variables: inherited.collect() }
    }

    /// Sets environment variables for all later commands.
    pub fn set(&mut self, variables: impl IntoIterator<Item = (&'static str, impl Into<OsString>)>) {
        self.variables.extend(variables.into_iter().map(|(name, value)| (name, value.into())));
    }

    pub fn root(&self) -> &Path {
        self.dir.path()
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root().join(name)
    }

    pub fn create_dir(&self, name: impl AsRef<Path>) -> PathBuf {
        fs::create_dir(self.path(&name)).unwrap();
        self.path(name)
    }

    /// A command with empty input, whose working, home and temporary directory is the sandbox.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.root()).stdin(Stdio::null());
        command.env_clear().env("HOME", self.root()).env("TMPDIR", self.root()).envs(self.variables.clone());
        command
    }

    /// A [`Self::command`] that runs the ignored test `child_process` of the module with this `module_path!()`.
    pub fn child_test(&self, module: &str) -> Command {
        let mut command = self.command(env::current_exe().unwrap());
        command.args(child_test_arguments(module));
        command
    }
}

/// The arguments of [`Sandbox::child_test`], for a test that starts this binary through another program or path.
pub fn child_test_arguments(module: &str) -> [String; 4] {
    let test = format!("{module}::child_process");
    let (_crate, test) = test.split_once("::").unwrap();
    [test, "--exact", "--ignored", "--nocapture"].map(str::to_owned)
}

/// A loopback address that no other test uses, so that a machine can have fixed ports.
pub fn unique_host() -> Ipv4Addr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A free UDP and TCP port on 127.0.0.1, which no other test gets while this process runs.
///
/// It is below the range from which the kernel assigns ports, so it also stays free while its peer is not running. The
/// reservation is a listener on another port, which is never closed.
pub fn reserved_port() -> SocketAddr {
    const FIRST: u16 = 18_000;
    const COUNT: u16 = 1000;
    let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let reserve = |port| {
        let reservation = TcpListener::bind(address(port + COUNT)).ok()?;
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).and_then(|_| TcpListener::bind(address(port))).ok()?;
        std::mem::forget(reservation);
        Some(address(port))
    };
    // Starting anywhere makes it unlikely that clients of an earlier test still use the port.
    let ports = (FIRST..FIRST + COUNT).cycle().skip(std::process::id() as usize % usize::from(COUNT));
    ports.take(COUNT.into()).find_map(reserve).expect("no port is free")
}

/// A process whose output is captured. Dropping it kills the process, and prints the output if the test is failing.
pub struct Process {
    child: RefCell<Child>,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
    timeout: Duration,
    forbidden: Vec<String>,
    ignores_stdout: bool,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        let [stdout, stderr] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let child = command.stdout(stdout.reopen().unwrap()).stderr(stderr.reopen().unwrap()).spawn();
        let child = child.unwrap_or_else(|e| panic!("cannot start {:?}: {e}", command.get_program()));
        Self {
            child: child.into(),
            stdout,
            stderr,
            timeout: TIMEOUT,
            forbidden: vec![],
            ignores_stdout: false,
        }
    }

    /// Replaces [`TIMEOUT`] for the waits of this process.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Makes [`Self::output`], and each wait that returns the output, fail if the process has printed `text`.
    pub fn forbid(mut self, text: &str) -> Self {
        self.forbidden.push(text.to_owned());
        self
    }

    /// Limits [`Self::output`] and the waits to the standard error, where the library's messages belong.
    pub fn only_stderr(mut self) -> Self {
        self.ignores_stdout = true;
        self
    }

    pub fn id(&self) -> u32 {
        self.child.borrow().id()
    }

    pub fn stdout(&self) -> String {
        read(&self.stdout)
    }

    pub fn stderr(&self) -> String {
        read(&self.stderr)
    }

    /// The standard output so far, followed by the standard error.
    pub fn output(&self) -> String {
        let output =
            if self.ignores_stdout { self.stderr() } else { format!("{}\n{}", self.stdout(), self.stderr()) };
        for text in &self.forbidden {
            assert!(!output.contains(text), "process {} must not print {text:?}", self.id());
        }
        output
    }

    fn status(&self) -> Option<ExitStatus> {
        self.child.borrow_mut().try_wait().unwrap()
    }

    pub fn is_running(&self) -> bool {
        self.status().is_none()
    }

    /// Sends a signal unless the process has exited. Does not wait for its effect.
    pub fn signal(&self, signal: Signal) {
        if signal == Signal::KILL {
            // This needs no shell, so a test can kill several processes almost simultaneously.
            self.child.borrow_mut().kill().unwrap();
        } else if self.is_running() {
            signal.send_to(self.id());
        }
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
        self.child.borrow_mut().wait().unwrap();
    }

    /// Waits until the output meets a condition, and returns it. Fails immediately if the process exits first.
    #[track_caller]
    pub fn wait_until(&self, what: &str, holds: impl Fn(&str) -> bool) -> String {
        poll(self.timeout, INTERVAL, || (!self.is_running() || holds(&self.output())).then_some(()));
        let output = self.output();
        assert!(holds(&output), "process {} exited or timed out before printing {what}", self.id());
        output
    }

    /// Waits until the output contains `text`, and returns the output.
    #[track_caller]
    pub fn wait_for_text(&self, text: &str) -> String {
        self.wait_until(&format!("{text:?}"), |output| output.contains(text))
    }

    #[track_caller]
    pub fn wait_for_exit(&self) -> ExitStatus {
        let status = poll(self.timeout, INTERVAL, || self.status());
        let Some(status) = status else { panic!("process {} did not exit in time", self.id()) };
        status
    }

    /// Waits for the exit, checks its status, and returns the output.
    #[track_caller]
    pub fn exits_with(&self, status: i32) -> String {
        assert_eq!(self.wait_for_exit().code(), Some(status), "the exit status of process {}", self.id());
        self.output()
    }

    /// Like [`Self::exits_with`], and also checks that the output contains `text`.
    #[track_caller]
    pub fn exits(&self, status: i32, text: &str) -> String {
        self.exits_with(status);
        self.wait_for_text(text)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let state = self.status().map_or("still running".to_owned(), |status| status.to_string());
        self.kill();
        if thread::panicking() {
            eprintln!("----- process {} ({state})\n{}\n{}", self.id(), self.stdout(), self.stderr());
        }
    }
}

fn read(file: &NamedTempFile) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned()
}

/// Waits until the output of one of the processes meets a condition, and removes that process from the list.
#[track_caller]
pub fn take_first(processes: &mut Vec<Process>, holds: impl Fn(&str) -> bool) -> Process {
    let find = || processes.iter().position(|process| holds(&process.output()));
    let found = poll(processes[0].timeout, INTERVAL, find);
    processes.swap_remove(found.expect("no process printed the expected output in time"))
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Signal(&'static str);

impl Signal {
    pub const INT: Self = Self("INT");
    pub const TERM: Self = Self("TERM");
    pub const KILL: Self = Self("KILL");

    /// Uses the shell, because the standard library can only send SIGKILL.
    pub fn send_to(self, pid: u32) {
        let script = format!("kill -s {} {pid}", self.0);
        assert!(Command::new("/bin/sh").args(["-c", &script]).status().unwrap().success(), "{script}");
    }
}

/// Calls `check` at an interval until it returns a value. Returns `None` after the timeout.
pub fn poll<T>(timeout: Duration, interval: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let end = Instant::now() + timeout;
    loop {
        match check() {
            None if Instant::now() < end => thread::park_timeout(interval),
            found => return found,
        }
    }
}

/// Waits up to [`TIMEOUT`] for a condition that is cheap to check.
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    assert!(poll(TIMEOUT, INTERVAL, || holds().then_some(())).is_some(), "timed out waiting until {what}");
}

/// Retries a step for up to [`TIMEOUT`], and then fails with its last error.
pub async fn eventually<T, E: Display>(step: impl AsyncFn() -> Result<T, E>) -> T {
    let end = Instant::now() + TIMEOUT;
    loop {
        match step().await {
            Ok(value) => return value,
            Err(e) => assert!(Instant::now() < end, "{e}"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
