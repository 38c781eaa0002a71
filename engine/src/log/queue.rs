//! A bounded queue of writes, and the thread that performs them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::log::{is_library_thread, mark_library_thread};
use crate::task::is_simulated;
use crate::util::lock::lock;

/// Further writes are dropped while this much is queued.
const CAPACITY_BYTES: usize = 8 << 20;
/// The estimated size of a write without its text.
const OVERHEAD_BYTES: usize = 512;
/// How long a thread of the program waits for its write. Waiting keeps the program's own output in order with it, and
/// loses nothing if the program exits next.
const WRITE_TIMEOUT: Duration = Duration::from_millis(50);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct OutputQueue {
    thread_name: &'static str,
    state: Mutex<OutputState>,
    on_submitted: Condvar,
    on_completed: Condvar,
}

struct OutputState {
    writes: VecDeque<QueuedOutput>,
    bytes: usize,
    submitted: u64,
    completed: u64,
    dropped: u64,
    has_thread: bool,
    /// Whether the thread stays when the queue is empty.
    keeps_thread: bool,
    /// Set when a wait times out, until the queue is empty. Writers do not wait meanwhile.
    is_behind: bool,
}

struct QueuedOutput {
    bytes: usize,
    write: Box<dyn FnOnce() + Send>,
}

impl OutputQueue {
    pub(super) const fn new(thread_name: &'static str) -> Self {
        let state = OutputState {
            writes: VecDeque::new(),
            bytes: 0,
            submitted: 0,
            completed: 0,
            dropped: 0,
            has_thread: false,
            keeps_thread: true,
            is_behind: false,
        };
        Self {
            thread_name,
            state: Mutex::new(state),
            on_submitted: Condvar::new(),
            on_completed: Condvar::new(),
        }
    }

    /// Queues a write, unless the queue is full. A simulation has no other threads, so it writes immediately.
    pub(crate) fn submit(&'static self, text_bytes: usize, write: Box<dyn FnOnce() + Send>) {
        if is_simulated() {
            return drop(catch_unwind(AssertUnwindSafe(write)));
        }
        let mut state = lock(&self.state);
        state.has_thread = state.has_thread || self.start_thread();
        if state.bytes >= CAPACITY_BYTES {
            state.dropped += 1;
            return;
        }
        let bytes = text_bytes + OVERHEAD_BYTES;
        state.writes.push_back(QueuedOutput { bytes, write });
        state.bytes += bytes;
        state.submitted += 1;
        let may_wait = !state.is_behind && !is_library_thread();
        drop(state);
        self.on_submitted.notify_one();
        if may_wait {
            self.wait(WRITE_TIMEOUT);
        }
    }

    #[cfg(feature = "job")]
    pub(crate) fn is_idle(&self) -> bool {
        let state = lock(&self.state);
        state.completed == state.submitted
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn stop_thread_when_idle(&self) {
        lock(&self.state).keeps_thread = false;
    }

    #[cfg(test)]
    pub(super) fn has_thread(&self) -> bool {
        lock(&self.state).has_thread
    }

    pub(super) fn flush(&self) {
        self.wait(FLUSH_TIMEOUT);
    }

    /// Waits for the writes that have been submitted so far.
    fn wait(&self, timeout: Duration) {
        let state = lock(&self.state);
        let target = state.submitted;
        let waited = self.on_completed.wait_timeout_while(state, timeout, |state| state.completed < target);
        let (mut state, result) = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_behind |= result.timed_out();
    }

    fn start_thread(&'static self) -> bool {
        std::thread::Builder::new().name(self.thread_name.into()).spawn(|| self.run()).is_ok()
    }

    fn run(&'static self) {
        mark_library_thread();
        loop {
            let mut state = lock(&self.state);
            if state.writes.is_empty() && !state.keeps_thread {
                state.has_thread = false;
                return;
            }
            let waited = self.on_submitted.wait_while(state, |state| state.writes.is_empty());
            let next = waited.unwrap_or_else(PoisonError::into_inner).writes.pop_front();
            let Some(QueuedOutput { bytes, write }) = next else { continue };
            let has_panicked = catch_unwind(AssertUnwindSafe(write)).is_err();
            if let count @ 1.. = self.complete(bytes) {
                crate::warn!(
                    count,
                    advice = "check the program that reads the log, or log at a less verbose level",
                    "log messages were dropped because the log was blocked or too slow"
                );
            }
            // A panic leaves the line in a thread-local buffer of tracing-subscriber, which would grow without limit.
            if has_panicked && self.start_thread() {
                return;
            }
        }
    }

    /// Returns the number of dropped writes once the queue has caught up, and otherwise 0.
    fn complete(&self, bytes: usize) -> u64 {
        let mut state = lock(&self.state);
        state.bytes -= bytes;
        state.completed += 1;
        self.on_completed.notify_all();
        if !state.writes.is_empty() {
            return 0;
        }
        state.is_behind = false;
        std::mem::take(&mut state.dropped)
    }
}
