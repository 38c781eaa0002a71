//! Finds the descendants of this process's children by two marks that they inherit.
//!
//! One is a variable. A process can clear it, overwrite it with its title, or make it unreadable. The other is the
//! limit of file locks, which Linux shows to everyone and does not enforce. A nested job replaces that one.

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::process::{Child, Command};
use std::sync::LazyLock;

use super::procfs::{candidates, is_proc_usable, limit_of, stat_of};
use super::registry;

/// Group numbers are below this, so that a limit can contain both one and the [`owner`].
pub(super) const GROUP_NUMBERS: u64 = 1_000_000_000;
/// Makes the kernel kill a child before its peer when memory runs out.
const OOM_SCORE_ADJUSTMENT: &str = "1000";
/// Added to a limit that a child inherits from this process.
const PROVISIONAL: u64 = GROUP_NUMBERS * GROUP_NUMBERS;
/// How often [`spawn`] searches at most.
const EARLY_SEARCHES: usize = 10;
/// How many ancestors of a process are examined at most.
const MAX_DEPTH: usize = 100;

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

/// Another group's child can join this group, but its own group must get its exit status.
fn is_mark_of_another_group(found: Option<u64>, number: u64) -> bool {
    found.is_some_and(|found| {
        found % PROVISIONAL / GROUP_NUMBERS == owner() && found % GROUP_NUMBERS != number
    })
}

/// Starts a child, and gives it and its early descendants the limit and the out-of-memory score.
///
/// Code can run before the child's program only after a `fork`, which would stall a large peer. Instead, the child
/// inherits a *provisional* limit from this process, which is replaced afterwards.
pub(super) fn spawn(command: &mut Command, number: u64) -> io::Result<Child> {
    let started = with_own_limit(limit(number) + PROVISIONAL, || command.spawn())?;
    let child = Pid::from_child(&started);
    confirm(child, number);
    for _ in 0..EARLY_SEARCHES {
        let found = descendants(child, number, true);
        let early = found.iter().filter(|process| process.is_provisional && process.is_certain);
        if early.map(|process| confirm(process.pid, number)).count() == 0 {
            break;
        }
    }
    Ok(started)
}

fn confirm(pid: Pid, number: u64) {
    set_limit(pid, Some(limit(number)));
    if is_proc_usable() {
        // The process may have exited.
        drop(fs::write(format!("/proc/{pid}/oom_score_adj"), OOM_SCORE_ADJUSTMENT));
    }
}

#[cfg(target_os = "linux")]
fn with_own_limit<T>(value: u64, action: impl FnOnce() -> T) -> T {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let (_turn, original) = (crate::util::lock::lock(&TURN), getrlimit(Resource::Locks));
    // If that fails, the variable remains.
    let _ = setrlimit(Resource::Locks, Rlimit { current: Some(value), ..original });
    let result = action();
    let _ = setrlimit(Resource::Locks, original);
    result
}

#[cfg(not(target_os = "linux"))]
fn with_own_limit<T>(_: u64, action: impl FnOnce() -> T) -> T {
    action()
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

fn assigns(environment: &[u8], name: &[u8], value: &[u8]) -> bool {
    let mut assignments = environment.split(|byte| *byte == 0);
    assignments.any(|it| it.strip_prefix(name).and_then(|rest| rest.strip_prefix(b"=")) == Some(value))
}

/// Whether a process with the provisional limit and without the variable belongs to another thread, which has started a
/// child at the same time. Such a process keeps most of our variables, or descends from another child.
fn is_of_another_thread(pid: Pid, child: Pid, environment: &[u8]) -> bool {
    let (kept, lost): (Vec<_>, Vec<_>) = std::env::vars_os()
        .partition(|(name, value)| assigns(environment, name.as_encoded_bytes(), value.as_encoded_bytes()));
    let ancestors = std::iter::successors(Some(pid), |pid| stat_of(*pid)?.parent).take(MAX_DEPTH);
    let group_of = |pid| stat_of(pid).map(|stat| stat.group);
    // The first process of a namespace is also the parent of all orphans, but those of a child are in other groups.
    let has_other_origin = if getpid().is_init() {
        group_of(pid) == group_of(getpid())
    } else {
        ancestors.take_while(|pid| *pid != child).any(|pid| pid == getpid())
    };
    kept.len() > lost.len() || has_other_origin
}

pub(super) struct Descendant {
    pub(super) pid: Pid,
    /// Whether it is still in the child's process group.
    pub(super) is_in_group: bool,
    is_provisional: bool,
    /// False if only a later search can tell whether it belongs to another thread. It must not be signalled then.
    pub(super) is_certain: bool,
}

/// The living descendants of a child, whose marks have this number. Reaps those that this process has adopted.
pub(super) fn descendants(child: Pid, number: u64, is_young: bool) -> Vec<Descendant> {
    let examine = |pid: Pid| {
        let found = limit_of(pid);
        if found < Some(PROVISIONAL) && is_mark_of_another_group(found, number) {
            return None;
        }
        let stat = stat_of(pid)?;
        let is_in_group = stat.group == child.as_raw_pid();
        let is_provisional = found == Some(limit(number) + PROVISIONAL);
        if stat.is_zombie {
            // Outside the group, one with the provisional limit may be the child of another thread, which waits for it.
            let is_own =
                found == Some(limit(number)) || (is_in_group && !is_mark_of_another_group(found, number));
            if is_own && getpid().is_init() {
                // It may have another parent.
                let _ = waitpid(Some(pid), WaitOptions::NOHANG);
            }
            return None;
        }
        let descendant = |is_certain| Descendant { pid, is_in_group, is_provisional, is_certain };
        if is_in_group || found == Some(limit(number)) {
            return Some(descendant(true));
        }
        let read = fs::read(format!("/proc/{}/environ", stat.environment_thread));
        let environment = read.as_deref().unwrap_or_default();
        if assigns(environment, variable().as_bytes(), number.to_string().as_bytes()) {
            return Some(descendant(true));
        }
        let is_hidden = read.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::PermissionDenied);
        (is_provisional && !is_of_another_thread(pid, child, environment))
            .then(|| descendant(is_hidden || stat.has_no_variables || !environment.is_empty()))
    };
    let ids = if is_proc_usable() { candidates(child, is_young) } else { vec![] };
    let others = registry::without_leaders(ids);
    others.into_iter().filter(|pid| *pid != child).filter_map(examine).collect()
}
