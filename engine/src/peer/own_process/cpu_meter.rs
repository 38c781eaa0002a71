//! Tells a process that computes from one that only waits.

use rustix::process::{WaitId, WaitIdOptions, waitid};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

use crate::clock::{BootClock, Clock, Mono};

pub(crate) struct CpuMeter {
    started: Mono,
    used_before: Duration,
}

impl CpuMeter {
    pub(crate) fn start() -> Self {
        Self { started: BootClock.now(), used_before: cpu_time() }
    }

    /// Whether the process has used more than 25% of one core since the start, which an idle peer does not.
    /// A subprocess counts as work, because its use of the CPU is not measured.
    pub(crate) fn is_busy(&self) -> bool {
        cpu_time().saturating_sub(self.used_before) > BootClock.now().since(self.started) / 4
            || has_subprocess()
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// Whether this process has children, and all of them are running. It does not reap any.
fn has_subprocess() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    matches!(waitid(WaitId::All, options), Ok(None))
}
