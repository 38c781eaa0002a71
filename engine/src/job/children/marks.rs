//! Finds the descendants of this process's children by two marks that they inherit.
//!
//! One is a variable. A process can clear it, overwrite it with its title, or make it unreadable. The other is the
//! limit of file locks, which Linux shows to everyone and does not enforce. A nested job replaces that one.

use rustix::process::Pid;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

/// Above this number of new ids, listing all processes is cheaper than trying each id.
const MAX_PROBED_IDS: usize = 500;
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

fn limit(number: u64) -> u64 {
    owner() * GROUP_NUMBERS + number
}

/// Sets the limit and the out-of-memory score of a new child, and of the descendants that it has started meanwhile.
/// Setting them before its program starts would need unsafe code.
pub(super) fn apply(child: Pid, number: u64) {
    let mut pending = vec![child];
    for _ in 0..MAX_EARLY_DESCENDANTS {
        let Some(pid) = pending.pop() else { return };
        set_limit(pid, Some(limit(number)));
        // The process may have exited, and other systems lack these files.
        drop(fs::write(format!("/proc/{pid}/oom_score_adj"), OOM_SCORE_ADJUSTMENT));
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        pending.extend(children.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)));
    }
}

/// `None` removes the mark.
#[cfg(target_os = "linux")]
pub(super) fn set_limit(pid: Pid, value: Option<u64>) {
    use rustix::process::{Resource, Rlimit, prlimit};
    // If that fails, the variable remains.
    let _ = prlimit(Some(pid), Resource::Locks, Rlimit { current: value, maximum: None });
}

#[cfg(not(target_os = "linux"))]
pub(super) fn set_limit(_: Pid, _: Option<u64>) {}

/// The id that the kernel has assigned last.
pub(super) fn newest_id() -> Option<i32> {
    fs::read_to_string("/proc/sys/kernel/ns_last_pid").ok()?.trim().parse().ok()
}

/// The processes that may descend from a child. If it `is_young`, ids cannot have wrapped around past its own.
fn candidates(child: Pid, is_young: bool) -> Vec<Pid> {
    let first = child.as_raw_pid().saturating_add(1);
    let later = is_young.then(newest_id).flatten().map(|last| first..last.saturating_add(1));
    if let Some(ids) = later.filter(|ids| ids.start <= ids.end && ids.len() <= MAX_PROBED_IDS) {
        return ids.filter_map(Pid::from_raw).collect();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)).collect()
}

/// Returns `None` for a process that has exited, even if nobody has waited for it, and for the id of a thread.
fn process_group(pid: Pid) -> Option<i32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let fields =
        Vec::from_iter(str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.split_whitespace());
    // A thread has no signal for its parent.
    let (state, group, exit_signal) = (*fields.first()?, fields.get(2)?, *fields.get(35)?);
    group.parse().ok().filter(|_| state != "Z" && exit_signal != "-1")
}

fn has_limit(pid: Pid, number: u64) -> bool {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap_or_default();
    let value = limits.split_once("Max file locks").and_then(|(_, rest)| rest.split_whitespace().next());
    value.and_then(|value| value.parse().ok()) == Some(limit(number))
}

fn has_variable(pid: Pid, number: u64) -> bool {
    let (environment, mark) = (fs::read(format!("/proc/{pid}/environ")), format!("{}={number}", variable()));
    environment.is_ok_and(|all| all.split(|byte| *byte == 0).any(|assignment| assignment == mark.as_bytes()))
}

pub(super) struct Descendant {
    pub(super) pid: Pid,
    /// Whether it is still in the child's process group.
    pub(super) is_in_group: bool,
}

/// The living descendants of a child, whose marks have this number.
pub(super) fn descendants(child: Pid, number: u64, is_young: bool) -> Vec<Descendant> {
    let examine = |pid: Pid| {
        let is_in_group = process_group(pid)? == child.as_raw_pid();
        (is_in_group || has_limit(pid, number) || has_variable(pid, number))
            .then_some(Descendant { pid, is_in_group })
    };
    candidates(child, is_young).into_iter().filter(|pid| *pid != child).filter_map(examine).collect()
}
