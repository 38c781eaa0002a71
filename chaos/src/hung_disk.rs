//! The disk of a real process, when it hangs.
//!
//! Whatever a peer makes durable ends in the C library's `fsync` or `fdatasync`. So this program has its own, which
//! wait while the disk hangs and then ask the system. Freezing a file system would take more rights than a run needs.
#![allow(unsafe_code)]

use std::os::fd::BorrowedFd;
use std::sync::{Condvar, Mutex, PoisonError};

static HANGS: Mutex<bool> = Mutex::new(false);
static CHANGED: Condvar = Condvar::new();

unsafe extern "C" {
    fn __errno_location() -> *mut i32;
}

/// Lets every sync of this process wait from now on, or go on.
pub fn set(hangs: bool) {
    *HANGS.lock().unwrap_or_else(PoisonError::into_inner) = hangs;
    CHANGED.notify_all();
}

fn sync(file: i32, call: impl FnOnce(BorrowedFd<'_>) -> rustix::io::Result<()>) -> i32 {
    drop(CHANGED.wait_while(HANGS.lock().unwrap_or_else(PoisonError::into_inner), |hangs| *hangs));
    // SAFETY: it is not -1, and only passed on to the system, which refuses one that is not open.
    let file = (file >= 0).then(|| unsafe { BorrowedFd::borrow_raw(file) });
    let Err(error) = file.map_or(Err(rustix::io::Errno::BADF), call) else { return 0 };
    // SAFETY: the C library has such a place for each thread.
    unsafe { __errno_location().write(error.raw_os_error()) };
    -1
}

/// Stands in for the C library's function of this name.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(file: i32) -> i32 {
    sync(file, |file| rustix::fs::fsync(file))
}

/// Stands in for the C library's function of this name.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(file: i32) -> i32 {
    sync(file, |file| rustix::fs::fdatasync(file))
}
