//! The monotonic clock that the library uses for leases and timers. It includes time during which the machine is
//! suspended, and is not affected by changes to the wall clock.

use std::time::Duration;
use tokio::time::Instant;

use crate::limits::MAX_DEADLINE;

pub use standin_core::clock::Mono;
pub(crate) use standin_core::clock::millis;
#[cfg(any(test, windows))]
use standin_core::clock::nanos;

/// So long from now, for one who waits; at most [`MAX_DEADLINE`], because some say "for ever".
pub(crate) fn moment(deadline: Duration) -> Instant {
    Instant::now() + deadline.min(MAX_DEADLINE)
}

/// A source of time: either the machine's boot-time clock or a simulated clock.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Mono;
}

/// The system's `CLOCK_BOOTTIME` clock. Unlike the plain monotonic clock, it keeps running while the machine is
/// suspended, so a suspend cannot extend a lease.
///
/// On macOS it is `CLOCK_MONOTONIC`, which includes suspended time there. On Windows, where only clients run, it is
/// [`std::time::Instant`], counted from the first reading in the process.
#[derive(Debug, Clone, Copy, Default)]
pub struct BootClock;

impl Clock for BootClock {
    #[cfg(unix)]
    fn now(&self) -> Mono {
        #[cfg(not(target_vendor = "apple"))]
        let t = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        #[cfg(target_vendor = "apple")]
        let t = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        Mono((t.tv_sec.unsigned_abs()).saturating_mul(1_000_000_000).saturating_add(t.tv_nsec.unsigned_abs()))
    }

    #[cfg(windows)]
    fn now(&self) -> Mono {
        static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
        Mono(nanos(ORIGIN.get_or_init(std::time::Instant::now).elapsed()))
    }
}

/// One that a test sets forward.
#[cfg(test)]
#[derive(Debug, Default)]
pub(crate) struct HandClock(std::sync::atomic::AtomicU64);

#[cfg(test)]
impl HandClock {
    pub(crate) fn advance(&self, by: Duration) {
        self.0.fetch_add(nanos(by), std::sync::atomic::Ordering::SeqCst);
    }
}

#[cfg(test)]
impl Clock for HandClock {
    fn now(&self) -> Mono {
        Mono(self.0.load(std::sync::atomic::Ordering::SeqCst))
    }
}
