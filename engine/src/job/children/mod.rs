//! Child processes that end with their owner, together with their descendants.
//!
//! Each child leads a process group. A descendant can leave that group, as `timeout` and `setsid` do, so it is also
//! found by inherited *marks*. `registry` knows the living groups, `marks` finds their processes, and
//! `watchdog` kills them all when this process dies.

mod marks;
mod procfs;
mod registry;
mod watchdog;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, kill_process, kill_process_group,
    test_kill_process_group, waitid, waitpgid,
};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

pub(super) use registry::end_all;

/// With this variable, `bash -c` runs the user's `.bashrc`, whose output would become part of a result.
const SSH_CLIENT: &str = "SSH_CLIENT";
/// Within this time, no machine uses up its process ids.
const YOUTH: Duration = Duration::from_millis(250);
/// A process can fork while it is being killed, so the search is repeated, at most this often.
const SEARCHES: usize = 20;
const SEARCH_INTERVAL: Duration = Duration::from_millis(5);

/// A child process with all its descendants. They are killed when this value is dropped, and when this process exits,
/// is killed, or restarts after a recovery.
///
/// To run a command to its end in a task, use [`Task::command`](super::Task::command). Use this type for a process
/// that serves several tasks, together with [`Task::supervise`](super::Task::supervise).
///
/// This includes daemons, but not processes that another service starts, such as a container, or those of another user.
/// On systems other than Linux, or without the `/proc` of this process's namespace, it includes only the child's
/// process group.
///
/// A daemon that detaches in the milliseconds while a child starts is recognized by its environment. One that another
/// thread starts in that moment may be killed too if it clears or hides its variables, so start it with this type.
/// One of the child's is missed if it removes the variable `TASK_MARK_...` in that moment, but keeps most others.
///
/// As the first process of a container, this process reaps a group's orphans only when the group ends, and can miss one
/// that has left its process group. Give such a container an init, as `docker run --init` does.
///
/// ```
/// # use standin_engine as standin;
/// use standin::job::ChildGroup;
/// use std::process::Command;
///
/// let mut server = ChildGroup::spawn(Command::new("sleep").arg("3600"))?;
/// assert!(server.try_wait()?.is_none());
/// drop(server);
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct ChildGroup {
    /// If possible, it is reaped only on drop, so that no other process gets the id of its group before then.
    child: Child,
    reaped: Option<ExitStatus>,
    /// Whether it has exited, and has no descendants.
    is_gone: bool,
    /// The value of its marks.
    number: u64,
    started: Instant,
    is_terminated: bool,
}

impl ChildGroup {
    /// Starts a command in a new process group.
    ///
    /// The child inherits no variable whose name starts with `STANDIN_`, so it does not get the token, nor
    /// `SSH_CLIENT`. If the machine runs out of memory, Linux kills it before this process.
    ///
    /// # Errors
    /// Fails if the command cannot be started, or if `/bin/sh` cannot, which watches for the death of this process.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let is_withheld =
            |name: &OsString| name.as_encoded_bytes().starts_with(b"STANDIN_") || name == SSH_CLIENT;
        for name in std::env::vars_os().map(|(name, _)| name).filter(is_withheld) {
            if command.get_envs().all(|(explicit, _)| explicit != name) {
                command.env_remove(name);
            }
        }
        static STARTED: AtomicU64 = AtomicU64::new(0);
        let (number, started) =
            (STARTED.fetch_add(1, Ordering::Relaxed) % marks::GROUP_NUMBERS, Instant::now());
        command.env(marks::variable(), number.to_string()).process_group(0);
        let start = || marks::spawn(command, number);
        let child = registry::register(start)?;
        Ok(Self { child, reaped: None, is_gone: false, number, started, is_terminated: false })
    }

    /// Returns the process id of the child.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Takes the child's standard input, if it is [piped](std::process::Stdio::piped).
    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Takes the child's standard output, if it is [piped](std::process::Stdio::piped).
    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Takes the child's standard error, if it is [piped](std::process::Stdio::piped).
    pub fn take_stderr(&mut self) -> Option<ChildStderr> {
        self.child.stderr.take()
    }

    /// Returns the child's status if it has exited. Its descendants may still be running.
    ///
    /// # Errors
    /// Fails if the child has been stopped for using the terminal, for example to ask for a password. It would never
    /// continue, because its process group is in the background.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.reaped.is_some() {
            return Ok(self.reaped);
        }
        let changes = WaitIdOptions::EXITED | WaitIdOptions::STOPPED;
        let options = changes | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let Some(status) = waitid(WaitId::Pid(self.pid()), options)? else { return Ok(None) };
        if [Signal::TTIN, Signal::TTOU].iter().any(|signal| status.stopping_signal() == Some(signal.as_raw()))
        {
            return Err(io::Error::other("the command tried to use the terminal; turn off its prompts"));
        }
        let raw = status.exit_status().map(|code| code << 8).or(status.terminating_signal());
        Ok(raw.map(ExitStatus::from_raw))
    }

    pub(super) fn is_terminated(&self) -> bool {
        self.is_terminated
    }

    fn descendants(&self) -> Vec<marks::Descendant> {
        marks::descendants(self.pid(), self.number, self.started.elapsed() < YOUTH)
    }

    /// The processes that remain after [`Self::try_wait`] has returned a status. The id 0 stands for any that cannot
    /// be listed.
    pub(super) fn background(&mut self) -> Vec<u32> {
        if !procfs::is_proc_usable() {
            // The child counts as a member of its group until it is reaped.
            self.reaped = self.child.try_wait().ok().flatten();
            self.is_gone |= self.reaped.is_some() && self.reap_group();
            return (!self.is_gone).then_some(0).into_iter().collect();
        }
        // A process that forks and exits during a search is missed together with its child.
        let before = procfs::newest_id();
        let mut found = self.descendants();
        if found.is_empty() && procfs::newest_id() != before {
            found = self.descendants();
        }
        self.is_gone = found.is_empty();
        found.iter().map(|process| process.pid.as_raw_pid().unsigned_abs()).collect()
    }

    /// Reaps the members of the process group that this process has adopted, and returns whether it is then empty.
    fn reap_group(&self) -> bool {
        while matches!(waitpgid(self.pid(), WaitOptions::NOHANG), Ok(Some(_))) {}
        test_kill_process_group(self.pid()) == Err(Errno::SRCH)
    }

    /// Sends SIGTERM to the child and its descendants. Further calls do nothing.
    pub fn terminate(&mut self) {
        if !std::mem::replace(&mut self.is_terminated, true) && !self.is_gone {
            let descendants = self.descendants();
            // The child comes first, so that it knows why a descendant ends. Any of them may have exited.
            let _ = kill_process_group(self.pid(), Signal::TERM);
            for process in descendants.iter().filter(|process| process.is_certain && !process.is_in_group) {
                let _ = kill_process(process.pid, Signal::TERM);
            }
        }
    }

    fn kill_descendants(&self) {
        for _ in 0..SEARCHES {
            let found = self.descendants();
            let remains =
                |it: &&marks::Descendant| !it.is_certain || kill_process(it.pid, Signal::KILL).is_ok();
            if found.iter().filter(remains).count() == 0 {
                return;
            }
            std::thread::park_timeout(SEARCH_INTERVAL);
        }
    }
}

impl Drop for ChildGroup {
    fn drop(&mut self) {
        if self.reaped.is_none() || !self.is_gone {
            let _ = kill_process_group(self.pid(), Signal::KILL);
        }
        // The child may have moved to another group.
        drop(self.child.kill());
        if !self.is_gone {
            self.kill_descendants();
        }
        registry::unregister(self.pid());
        drop(self.child.wait());
        if !self.is_gone && getpid().is_init() {
            // Only now has this process adopted all children of the child. The search reaps them.
            drop(self.descendants());
            for _ in (0..SEARCHES).take_while(|_| !procfs::is_proc_usable() && !self.reap_group()) {
                std::thread::park_timeout(SEARCH_INTERVAL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;

    #[test]
    #[cfg(target_os = "linux")]
    fn a_daemon_that_another_thread_starts_at_the_same_time_survives() {
        let start_daemon = |_| {
            let words = ["-f", "sh", "-c", "sleep 2; echo alive"];
            Command::new("setsid").args(words).stdout(Stdio::piped()).spawn().unwrap()
        };
        let start_group = |_| ChildGroup::spawn(Command::new("sleep").arg("600")).unwrap();
        let daemons = std::thread::spawn(move || Vec::from_iter((0..100).map(start_daemon)));
        while !daemons.is_finished() {
            drop(Vec::from_iter((0..5).map(start_group)));
        }
        for daemon in daemons.join().unwrap() {
            assert_eq!(daemon.wait_with_output().unwrap().stdout, b"alive\n");
        }
    }

    /// Prints its id when its main thread has exited, and "alive" unless it is then killed.
    #[cfg(target_os = "linux")]
    pub(super) const WITHOUT_MAIN_THREAD: &str = "import ctypes, os, threading, time
def linger():
    while ') Z ' not in open('/proc/self/stat').read():
        time.sleep(0.01)
    print(os.getpid(), flush=True)
    time.sleep(30)
    print('alive', flush=True)
threading.Thread(target=linger).start()
ctypes.CDLL(None).pthread_exit(0)";

    #[cfg(target_os = "linux")]
    pub(super) fn reported_id(output: &mut ChildStdout) -> Pid {
        let line = io::BufRead::lines(io::BufReader::new(output)).next().unwrap().unwrap();
        Pid::from_raw(line.parse().unwrap()).unwrap()
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_daemon_whose_main_thread_has_exited_is_killed() {
        // Without the final limit, which an early daemon may not get, only the variable identifies it.
        for removes_limit in [false, true] {
            let mut command = Command::new("setsid");
            command.args(["python3", "-c", WITHOUT_MAIN_THREAD]).stdout(Stdio::piped());
            let mut group = ChildGroup::spawn(&mut command).unwrap();
            let mut output = group.take_stdout().unwrap();
            let daemon = reported_id(&mut output);
            if removes_limit {
                marks::set_limit(daemon, None);
            }
            drop(group);
            assert_eq!(io::read_to_string(output).unwrap(), "", "limit removed: {removes_limit}");
        }
    }

    /// Not a test: starts groups while another thread starts children without variables.
    #[test]
    #[ignore = "make test: other tests start it as their child process"]
    fn child_process() {
        assert_eq!(std::process::id(), 1, "this is not a test; other tests start it");
        let start_other = |_| Command::new("/bin/sleep").arg("2").env_clear().spawn().unwrap();
        let others = std::thread::spawn(move || Vec::from_iter((0..200).map(start_other)));
        while !others.is_finished() {
            drop(ChildGroup::spawn(Command::new("sleep").arg("600")).unwrap());
        }
        for mut other in others.join().unwrap() {
            assert!(other.wait().unwrap().success());
        }
    }

    #[test]
    #[ignore = "make test-all: needs unshare"]
    fn needs_unshare_a_child_of_another_thread_survives_in_process_1() {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command.arg(std::env::current_exe().unwrap());
        let output = command.args(["job::children::tests::child_process", "--exact", "--ignored"]).output();
        let output = output.unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    }
}
