//! The living process groups of this process's children, which its watchdog must know.

use rustix::process::{Pid, WaitOptions, waitpid};
use std::io;
use std::process::Child;
use std::sync::{Mutex, PoisonError, RwLock};

use super::watchdog::ChildWatchdog;
use crate::util::lock::lock;

struct GroupRegistry {
    groups: Vec<Pid>,
    watchdog: Option<ChildWatchdog>,
}

static REGISTRY: Mutex<GroupRegistry> = Mutex::new(GroupRegistry { groups: vec![], watchdog: None });
/// Shared while a child is being started, and exclusive while this process replaces itself.
static STARTS: RwLock<()> = RwLock::new(());

impl GroupRegistry {
    fn ensure_watchdog(&mut self) -> io::Result<()> {
        if self.watchdog.is_none() {
            let watchdog = self.watchdog.insert(ChildWatchdog::start()?);
            self.groups.iter().try_for_each(|group| watchdog.report(*group, true))?;
        }
        Ok(())
    }

    /// Replaces a watchdog that has been killed.
    fn report(&mut self, group: Pid, is_running: bool) {
        if self.watchdog.take_if(|watchdog| watchdog.report(group, is_running).is_err()).is_some() {
            // The start of the next child reports the error.
            drop(self.ensure_watchdog());
        }
    }
}

/// The watchdog runs before `start` does, and would find the child by its mark.
pub(super) fn register(start: impl FnOnce() -> io::Result<Child>) -> io::Result<Child> {
    let _starting = STARTS.read().unwrap_or_else(PoisonError::into_inner);
    lock(&REGISTRY).ensure_watchdog()?;
    let child = start()?;
    let (group, mut registry) = (Pid::from_child(&child), lock(&REGISTRY));
    registry.groups.push(group);
    registry.report(group, true);
    Ok(child)
}

/// Removes the children of this process, which descend from no other one.
pub(super) fn without_leaders(mut ids: Vec<Pid>) -> Vec<Pid> {
    if !ids.is_empty() {
        let registry = lock(&REGISTRY);
        ids.retain(|id| !registry.groups.contains(id));
    }
    ids
}

pub(super) fn unregister(group: Pid) {
    let mut registry = lock(&REGISTRY);
    registry.groups.retain(|other| *other != group);
    registry.report(group, false);
}

/// Kills all groups before this process replaces itself, so that the next program inherits no children. No child starts
/// or is seen to end while the returned value exists.
pub(in crate::job) fn end_all() -> impl Sized {
    let starts = STARTS.write().unwrap_or_else(PoisonError::into_inner);
    let mut registry = lock(&REGISTRY);
    registry.watchdog = None;
    for leader in &registry.groups {
        // A child that hangs in the kernel must not delay the restart.
        let _ = waitpid(Some(*leader), WaitOptions::NOHANG);
    }
    (starts, registry)
}
