//! Notices how the tasks of this process change their checkpoint files.
//!
//! Only a file that was renamed into place is complete. Comparing times or sizes cannot tell that from the first half
//! of a write, so this uses inotify. All tasks share one instance, because a user has only 128.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

pub const FILE_NAME: &str = "checkpoint";

/// Finds an entry of `dir` whose name starts like that of the checkpoint, and returns the rest of that name.
pub fn find_suffix(dir: &Path) -> Option<String> {
    let mut entries = std::fs::read_dir(dir).ok()?.flatten();
    entries.find_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(FILE_NAME)?.into()))
}

/// The last change of a checkpoint file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckpointChange {
    Replaced,
    WrittenInPlace,
}

#[derive(Default)]
struct WatchTable {
    instance: Option<OwnedFd>,
    changes: BTreeMap<i32, Option<CheckpointChange>>,
}

#[derive(Default)]
pub struct CheckpointWatcher(Mutex<WatchTable>);

/// Watches the checkpoint file of one attempt.
pub struct CheckpointWatch<'a> {
    watcher: &'a CheckpointWatcher,
    descriptor: i32,
}

impl CheckpointWatcher {
    fn table(&self) -> MutexGuard<'_, WatchTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The kernel ends the watch when `dir` is removed.
    pub fn watch(&self, dir: &Path) -> io::Result<CheckpointWatch<'_>> {
        let mut table = self.table();
        let descriptor = table.add(dir)?;
        // A directory that was watched before keeps its descriptor, and may have earlier events.
        table.read_events();
        table.changes.insert(descriptor, None);
        Ok(CheckpointWatch { watcher: self, descriptor })
    }
}

impl CheckpointWatch<'_> {
    /// Returns the last change since the previous call.
    pub fn take_change(&self) -> Option<CheckpointChange> {
        let mut table = self.watcher.table();
        table.read_events();
        table.changes.get_mut(&self.descriptor)?.take()
    }
}

impl Drop for CheckpointWatch<'_> {
    fn drop(&mut self) {
        self.watcher.table().changes.remove(&self.descriptor);
    }
}

#[cfg(target_os = "linux")]
impl WatchTable {
    fn add(&mut self, dir: &Path) -> io::Result<i32> {
        use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
        let instance = match &mut self.instance {
            Some(instance) => instance,
            None => self.instance.insert(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?),
        };
        Ok(inotify::add_watch(&*instance, dir, WatchFlags::MOVED_TO | WatchFlags::MODIFY)?)
    }

    fn read_events(&mut self) {
        use rustix::fs::inotify::{ReadFlags, Reader};
        let Some(instance) = &self.instance else { return };
        let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
        let mut events = Reader::new(instance, &mut buffer);
        while let Ok(event) = events.next() {
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                // A file may have been written after its rename. The next rename counts again.
                self.changes.values_mut().for_each(|change| *change = None);
            } else if event.file_name().is_some_and(|name| name.to_bytes() == FILE_NAME.as_bytes()) {
                let is_renamed = event.events().contains(ReadFlags::MOVED_TO);
                let change =
                    if is_renamed { CheckpointChange::Replaced } else { CheckpointChange::WrittenInPlace };
                self.changes.entry(event.wd()).and_modify(|last| *last = Some(change));
            }
        }
    }
}

#[cfg(not(target_os = "linux"))]
impl WatchTable {
    fn add(&mut self, _: &Path) -> io::Result<i32> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "it needs Linux"))
    }

    fn read_events(&mut self) {}
}
