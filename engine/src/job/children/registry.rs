//! The living groups of this process.

use rustix::process::{Pid, WaitOptions, waitpid};
use std::collections::BTreeMap;
use std::io;
use std::process::Child;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;
use tokio::time::Instant;

use super::marks;
use super::watchdog::ChildWatchdog;
use crate::lock::lock;

/// The pause before a deferred search for marks: the minimum, and a multiple of the duration of the previous search.
const SEARCH_PAUSE: (Duration, u32) = (Duration::from_millis(100), 50);

struct GroupRegistry {
    next_number: u64,
    /// A group has no id while it is being started.
    groups: BTreeMap<u64, Option<Pid>>,
    watchdog: Option<ChildWatchdog>,
    /// Requests a deferred search.
    searcher: Option<SyncSender<()>>,
}

static REGISTRY: Mutex<GroupRegistry> =
    Mutex::new(GroupRegistry { next_number: 0, groups: BTreeMap::new(), watchdog: None, searcher: None });
/// Shared while a child is being started, and exclusive while this process replaces itself.
static STARTS: RwLock<()> = RwLock::new(());

impl GroupRegistry {
    fn ensure_watchdog(&mut self) -> io::Result<()> {
        if self.watchdog.is_none() {
            let watchdog = self.watchdog.insert(ChildWatchdog::start()?);
            self.groups.values().flatten().try_for_each(|group| watchdog.report(*group, true))?;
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

    /// Returns false if no thread can be started for it.
    fn request_search(&mut self) -> bool {
        if self.searcher.is_none() {
            let (sender, requests) = mpsc::sync_channel(1);
            let thread = std::thread::Builder::new().name("standin-children".into());
            self.searcher = thread.spawn(move || search_on_request(&requests)).ok().map(|_| sender);
        }
        // If the channel is full, a search is about to start.
        self.searcher.as_ref().map(|searcher| searcher.try_send(())).is_some()
    }
}

fn search_on_request(requests: &Receiver<()>) {
    let mut took = Duration::ZERO;
    while requests.recv().is_ok() {
        std::thread::park_timeout(SEARCH_PAUSE.0.max(took * SEARCH_PAUSE.1).min(SEARCH_PAUSE.0 * 20));
        let started = Instant::now();
        kill_orphans();
        took = started.elapsed();
    }
}

fn kill_orphans() {
    marks::kill_orphans(|number| !lock(&REGISTRY).groups.contains_key(&number));
}

/// `start` gets the number of the new group. The watchdog runs before it does, and would find the child by its mark.
pub(super) fn register(start: impl FnOnce(u64) -> io::Result<Child>) -> io::Result<(u64, Child)> {
    let _starting = STARTS.read().unwrap_or_else(PoisonError::into_inner);
    let mut registry = lock(&REGISTRY);
    registry.ensure_watchdog()?;
    let number = registry.next_number;
    registry.next_number = (number + 1) % marks::GROUP_NUMBERS;
    registry.groups.insert(number, None);
    drop(registry);
    let started = start(number).inspect(|child| marks::apply(Pid::from_child(child), number));
    let mut registry = lock(&REGISTRY);
    let child = started.inspect_err(|_| _ = registry.groups.remove(&number))?;
    let group = Pid::from_child(&child);
    registry.groups.insert(number, Some(group));
    registry.report(group, true);
    Ok((number, child))
}

/// Kills the descendants that have left a group: before returning if it `is_urgent`, and otherwise soon.
pub(super) fn unregister(number: u64, is_urgent: bool) {
    let mut registry = lock(&REGISTRY);
    if let Some(Some(group)) = registry.groups.remove(&number) {
        registry.report(group, false);
    }
    if is_urgent || !registry.request_search() {
        drop(registry);
        kill_orphans();
    }
}

/// Kills all groups before this process replaces itself, so that the next program inherits no children. No child starts
/// or is seen to end while the returned value exists.
pub(in crate::job) fn end_all() -> impl Sized {
    let starts = STARTS.write().unwrap_or_else(PoisonError::into_inner);
    let mut registry = lock(&REGISTRY);
    registry.watchdog = None;
    for leader in registry.groups.values().flatten() {
        // A child that hangs in the kernel must not delay the restart.
        let _ = waitpid(Some(*leader), WaitOptions::NOHANG);
    }
    (starts, registry)
}
