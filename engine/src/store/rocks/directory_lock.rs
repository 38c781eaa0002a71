//! One store per directory, also against another of the same process.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use crate::store::error::StoreError;

/// A launcher takes a shared lock for a moment, to see whether a peer runs. A store waits this many times for that.
const PROBE_WAITS: u32 = 500;
const PROBE_WAIT: Duration = Duration::from_millis(10);

pub(super) struct DirectoryLock(File);

impl DirectoryLock {
    pub(super) fn take(dir: &Path) -> Result<Self, StoreError> {
        let io = |source| StoreError::Io { dir: dir.into(), source };
        let path = dir.join("lock");
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        // A disk that is mounted read-only can still be exported.
        let file = file.or_else(|e| File::open(&path).map_err(|_| e)).map_err(io)?;
        for _ in 0..PROBE_WAITS {
            match file.try_lock() {
                Ok(()) => return Ok(Self(file)),
                Err(TryLockError::WouldBlock) if file.try_lock_shared().is_ok() => {
                    file.unlock().map_err(io)?
                }
                Err(TryLockError::WouldBlock) => break,
                Err(TryLockError::Error(e)) => return Err(io(e)),
            }
            #[allow(clippy::disallowed_methods, reason = "opening a store blocks anyway")]
            std::thread::sleep(PROBE_WAIT);
        }
        Err(StoreError::InUse { dir: dir.into() })
    }
}

impl Drop for DirectoryLock {
    /// Closing the file is not enough: a process that this one is just starting has it too, until it runs its program.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_only_delays_a_store() {
        let (dir, (done, outcome)) = (tempfile::tempdir().unwrap(), std::sync::mpsc::channel());
        let probe = File::create(dir.path().join("lock")).unwrap();
        probe.lock_shared().unwrap();
        std::thread::spawn(move || done.send(DirectoryLock::take(dir.path()).is_ok()));
        assert!(outcome.recv_timeout(PROBE_WAIT * 10).is_err());
        probe.unlock().unwrap();
        assert_eq!(outcome.recv(), Ok(true));
    }

    #[test]
    fn a_process_that_is_being_started_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::take(dir.path()).unwrap();
        assert!(matches!(DirectoryLock::take(dir.path()), Err(StoreError::InUse { .. })));
        let _inherited = lock.0.try_clone().unwrap();
        drop(lock);
        DirectoryLock::take(dir.path()).unwrap();
    }
}
