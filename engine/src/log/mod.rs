//! The library's only route to the program's `tracing` subscriber and to standard error.
//!
//! Both can panic or block, for example on a closed or full pipe, so dedicated threads do the writing. Log with
//! `crate::warn!` and its siblings, which take the same arguments as the macros of `tracing`.

mod console;
mod forward;
mod macros;
mod owned_event;
mod queue;
#[cfg(test)]
pub(crate) mod tests;

use std::cell::Cell;

#[cfg(feature = "job")]
pub use console::filter_messages;
#[cfg(feature = "peer")]
pub(crate) use console::report_reuse;
pub(crate) use console::{WarningLine, WarningSite, prints_warnings};
#[cfg(feature = "job")]
pub(crate) use console::{has_filter, print, print_warnings};
pub(crate) use forward::{ForwardScope, forwarded};
pub(crate) use macros::{alert, debug, describe, emit, error, info, warning};
use queue::OutputQueue;

/// Delivers events to subscribers.
static EVENTS: OutputQueue = OutputQueue::new("standin-log");

/// Writes to standard error. It is separate, because a subscriber may be blocked on another file.
pub(crate) static STDERR: OutputQueue = OutputQueue::new("standin-stderr");

thread_local! {
    static IS_LIBRARY_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Declares that this thread must never wait for output. All events of the library's tasks on it are forwarded,
/// including those of dependencies.
pub(crate) fn mark_library_thread() {
    IS_LIBRARY_THREAD.set(true);
}

#[inline]
pub(crate) fn is_library_thread() -> bool {
    IS_LIBRARY_THREAD.get()
}

/// Waits up to a second for each queue to write what it holds. Call it when the process may be about to exit.
pub(crate) fn flush() {
    EVENTS.flush();
    STDERR.flush();
}

/// Starts a new thread for each burst of events from now on. Under `cargo test`, a thread's output belongs to the test
/// that has started it, so a permanent thread would hide the events of all tests but the first.
#[cfg(feature = "testing")]
pub(crate) fn follow_test_capture() {
    EVENTS.stop_thread_when_idle();
}
