//! Finds the descendants of this process's children by two marks that they inherit.
//!
//! One is a variable. A process can clear it, overwrite it with its title, or make it unreadable. The other is the
//! limit of file locks, which Linux shows to everyone and does not enforce. A nested job replaces that one.

use rustix::process::{Pid, Signal, getpgid, kill_process};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

/// A process can fork while it is being killed, so the search is repeated, at most this often.
const SEARCHES: usize = 20;
const SEARCH_INTERVAL: Duration = Duration::from_millis(5);

/// Group numbers are below this, so that a limit can contain both one and the [`owner`].
pub(super) const GROUP_NUMBERS: u64 = 1_000_000_000;
/// Makes the kernel kill a child before its peer when memory runs out.
const OOM_SCORE_ADJUSTMENT: &str = "1000";
/// How many processes [`apply`] visits at most.
const MAX_EARLY_DESCENDANTS: usize = 1000;

/// Nine digits that identify this process.
pub(super) fn owner() -> u64 {
    static OWNER: LazyLock<u64> =
        LazyLock::new(|| 100_000_000 + RandomState::new().hash_one(()) % 900_000_000);
    *OWNER
}

/// The name of the variable. It contains the owner, so the children of a nested job have both variables.
pub(super) fn variable() -> String {
    format!("TASK_MARK_{}", owner())
}

/// Sets the limit and the out-of-memory score of a new child, and of the descendants that it has started meanwhile.
/// Setting them before its program starts would need unsafe code.
pub(super) fn apply(child: Pid, number: u64) {
    let mut pending = vec![child];
    for _ in 0..MAX_EARLY_DESCENDANTS {
        let Some(pid) = pending.pop() else { return };
        set_limit(pid, owner() * GROUP_NUMBERS + number);
        // The process may have exited, and other systems lack these files.
        drop(fs::write(format!("/proc/{pid}/oom_score_adj"), OOM_SCORE_ADJUSTMENT));
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        pending.extend(children.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)));
    }
}

#[cfg(target_os = "linux")]
fn set_limit(pid: Pid, value: u64) {
    use rustix::process::{Resource, Rlimit, prlimit};
    // If that fails, the variable remains.
    let _ = prlimit(Some(pid), Resource::Locks, Rlimit { current: Some(value), maximum: None });
}

#[cfg(not(target_os = "linux"))]
fn set_limit(_: Pid, _: u64) {}

fn all_processes() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

/// False for a process that has exited, even if nobody has waited for it.
fn is_alive(pid: Pid) -> bool {
    let stat = fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(|byte| *byte == b')').next().and_then(|rest| rest.get(1)).is_some_and(|state| *state != b'Z')
}

pub(super) fn members_of(group: Pid) -> impl Iterator<Item = Pid> {
    all_processes().filter(move |pid| getpgid(Some(*pid)) == Ok(group) && is_alive(*pid))
}

fn number_in_limit(pid: Pid) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let value: u64 = limits.split_once("Max file locks")?.1.split_whitespace().next()?.parse().ok()?;
    (value / GROUP_NUMBERS == owner() && is_alive(pid)).then_some(value % GROUP_NUMBERS)
}

fn number_in_variable(pid: Pid, name: &str) -> Option<u64> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let mut assignments = environment.split(|byte| *byte == 0);
    let value = assignments.find_map(|it| it.strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
    str::from_utf8(value).ok()?.parse().ok()
}

/// The living processes that have a mark, each with the number of its group.
fn marked_processes() -> impl Iterator<Item = (Pid, u64)> {
    let name = variable();
    all_processes()
        .filter_map(move |pid| Some((pid, number_in_limit(pid).or_else(|| number_in_variable(pid, &name))?)))
}

pub(super) fn with_number(number: u64) -> impl Iterator<Item = Pid> {
    marked_processes().filter(move |(_, own)| *own == number).map(|(pid, _)| pid)
}

/// Sends SIGTERM to those processes with this number that have left their process group.
pub(super) fn terminate_outside(group: Pid, number: u64) {
    for pid in with_number(number).filter(|pid| getpgid(Some(*pid)) != Ok(group)) {
        // It may have exited meanwhile.
        let _ = kill_process(pid, Signal::TERM);
    }
}

/// Kills the processes whose groups have ended.
pub(super) fn kill_orphans(has_ended: impl Fn(u64) -> bool) {
    for _ in 0..SEARCHES {
        let orphans = marked_processes().filter(|(_, number)| has_ended(*number));
        if orphans.filter(|(pid, _)| kill_process(*pid, Signal::KILL).is_ok()).count() == 0 {
            return;
        }
        std::thread::park_timeout(SEARCH_INTERVAL);
    }
}
