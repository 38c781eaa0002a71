//! Reads the facts about other processes that `/proc` shows.

use rustix::process::Pid;
use std::fs;
use std::sync::LazyLock;

/// Above this number of new ids, listing all processes is cheaper than trying each id.
const MAX_PROBED_IDS: usize = 500;

/// The id that the kernel has assigned last.
pub(super) fn newest_id() -> Option<i32> {
    fs::read_to_string("/proc/sys/kernel/ns_last_pid").ok()?.trim().parse().ok()
}

/// The processes that may descend from a child. If it `is_young`, ids cannot have wrapped around past its own.
pub(super) fn candidates(child: Pid, is_young: bool) -> Vec<Pid> {
    let first = child.as_raw_pid().saturating_add(1);
    let later = is_young.then(newest_id).flatten().map(|last| first..last.saturating_add(1));
    if let Some(ids) = later.filter(|ids| ids.start <= ids.end && ids.len() <= MAX_PROBED_IDS) {
        return ids.filter_map(Pid::from_raw).collect();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)).collect()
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
    /// False while a process replaces its program, although its environment then appears to be empty.
    pub(super) has_no_variables: bool,
}

/// Returns `None` for a process that is gone, and for the id of a thread.
pub(super) fn stat_of(pid: Pid) -> Option<ProcessStat> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let fields =
        Vec::from_iter(str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?.split_whitespace());
    // A thread has no signal for its parent.
    let (state, exit_signal) = (*fields.first()?, *fields.get(35)?);
    (exit_signal != "-1").then_some(ProcessStat {
        parent: Pid::from_raw(fields.get(1)?.parse().ok()?),
        group: fields.get(2)?.parse().ok()?,
        is_zombie: state == "Z" && matches!(*fields.get(17)?, "0" | "1"),
        has_no_variables: matches!(fields.get(47..49), Some([start, end]) if start == end && *end != "0"),
    })
}

/// The soft limit of file locks, or `None` if there is no limit.
pub(super) fn limit_of(pid: Pid) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    limits.split_once("Max file locks")?.1.split_whitespace().next()?.parse().ok()
}
