//! Reads the facts about other processes that `/proc` shows.

use rustix::process::Pid;
use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::{DirEntryExt, FileExt};
use std::sync::{LazyLock, Mutex};

use crate::util::lock::lock;

/// Above this number of new ids, listing all processes is cheaper than trying each id.
const MAX_PROBED_IDS: usize = 200;

/// The id that the kernel has assigned last.
pub(super) fn newest_id() -> Option<i32> {
    static FILE: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/sys/kernel/ns_last_pid").ok());
    let mut digits = [0; 16];
    let length = FILE.as_ref()?.read_at(&mut digits, 0).ok()?;
    str::from_utf8(&digits[..length]).ok()?.trim().parse().ok()
}

/// The processes that may descend from a child. If it `is_young`, ids cannot have wrapped around past its own.
pub(super) fn candidates(child: Pid, is_young: bool) -> Vec<Pid> {
    let first = child.as_raw_pid().saturating_add(1);
    let later = is_young.then(newest_id).flatten().map(|last| first..last.saturating_add(1));
    if let Some(ids) = later.filter(|ids| ids.start <= ids.end && ids.len() <= MAX_PROBED_IDS) {
        return ids.filter_map(Pid::from_raw).collect();
    }
    started_since(start_of(child).unwrap_or(0))
}

/// When a process has started, in clock ticks.
fn start_of(pid: Pid) -> Option<u64> {
    stat_after_name(pid)?.split_whitespace().nth(19)?.parse().ok()
}

/// Lists the processes that are not older than this. Most are, so each one's age is read only once.
fn started_since(ticks: u64) -> Vec<Pid> {
    /// A process that gets the id of an earlier one has another inode.
    static STARTS: LazyLock<Mutex<HashMap<(Pid, u64), u64>>> = LazyLock::new(Mutex::default);
    let listed = ids_in("/proc");
    let mut starts = lock(&STARTS);
    // The kernel lists the inode 1 if it could not create one.
    let start = |id: (Pid, u64)| {
        Some((id, starts.get(&id).copied().filter(|_| id.1 > 1).or_else(|| start_of(id.0))?))
    };
    *starts = listed.into_iter().filter_map(start).collect();
    starts.iter().filter(|(_, start)| **start >= ticks).map(|((pid, _), _)| *pid).collect()
}

/// False on other systems than Linux, and if `/proc` shows the ids of another namespace.
pub(super) fn is_proc_usable() -> bool {
    static IS_USABLE: LazyLock<bool> = LazyLock::new(|| {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ids = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        ids("NSpid:").or_else(|| ids("Pid:")) == Some(&std::process::id().to_string())
    });
    *IS_USABLE
}

pub(super) struct ProcessStat {
    pub(super) parent: Option<Pid>,
    pub(super) group: i32,
    /// Whether all its threads have exited, and nobody has waited for it yet.
    pub(super) is_zombie: bool,
    /// The thread that shows the environment in `/proc`: the main thread, or another one if that has exited.
    pub(super) environment_thread: Pid,
    /// False while a process replaces its program, although its environment then appears to be empty.
    pub(super) has_no_variables: bool,
}

/// Returns `None` for a process that is gone, and for the id of a thread.
pub(super) fn stat_of(pid: Pid) -> Option<ProcessStat> {
    let stat = stat_after_name(pid)?;
    let fields = Vec::from_iter(stat.split_whitespace());
    // A thread has no signal for its parent.
    let (has_exited, exit_signal) = (*fields.first()? == "Z", *fields.get(35)?);
    let is_zombie = has_exited && matches!(*fields.get(17)?, "0" | "1");
    let other_thread = (has_exited && !is_zombie).then(|| other_thread_of(pid)).flatten();
    let other_stat = other_thread.and_then(stat_after_name);
    let mut bounds = other_stat.as_ref().unwrap_or(&stat).split_whitespace().skip(47);
    let (environment_start, environment_end) = (bounds.next(), bounds.next());
    (exit_signal != "-1").then_some(ProcessStat {
        parent: Pid::from_raw(fields.get(1)?.parse().ok()?),
        group: fields.get(2)?.parse().ok()?,
        is_zombie,
        environment_thread: other_thread.unwrap_or(pid),
        has_no_variables: environment_start == environment_end
            && environment_end.is_some_and(|end| end != "0"),
    })
}

/// The fields of `/proc/ID/stat` that follow the program's name, which may itself contain parentheses and spaces.
fn stat_after_name(id: Pid) -> Option<String> {
    let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
    Some(str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.to_owned())
}

fn other_thread_of(pid: Pid) -> Option<Pid> {
    ids_in(&format!("/proc/{pid}/task")).into_iter().map(|(thread, _)| thread).find(|thread| *thread != pid)
}

/// Each id with the inode of its directory.
fn ids_in(directory: &str) -> Vec<(Pid, u64)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let id = |entry: &fs::DirEntry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
    entries.filter_map(|entry| Some((id(&entry)?, entry.ino()))).collect()
}

/// The soft limit of file locks, or `None` if there is no limit.
pub(super) fn limit_of(pid: Pid) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    limits.split_once("Max file locks")?.1.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    #[cfg(target_os = "linux")]
    fn an_empty_environment_is_recognized_after_the_main_thread_has_exited() {
        use crate::job::children::tests::{WITHOUT_MAIN_THREAD, reported_id};
        use std::process::{Command, Stdio};

        let clear = "import os, sys; os.execve(sys.executable, [sys.executable, '-c', sys.argv[1]], {})";
        let mut python = Command::new("python3");
        let mut daemon =
            python.args(["-c", clear, WITHOUT_MAIN_THREAD]).stdout(Stdio::piped()).spawn().unwrap();
        let stat = super::stat_of(reported_id(daemon.stdout.as_mut().unwrap())).unwrap();
        daemon.kill().unwrap();
        daemon.wait().unwrap();
        assert!(stat.has_no_variables && !stat.is_zombie);
    }
}
