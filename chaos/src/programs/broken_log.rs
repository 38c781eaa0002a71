//! A subscriber that panics, as the usual one does when standard error is a closed pipe.

use standin::testing::Process;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::subscriber::DefaultGuard;

/// Each seed has its own process.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

pub fn has_log_panicked() -> bool {
    HAS_PANICKED.load(Ordering::Relaxed)
}

/// Breaks the log of all simulated processes until the guard is dropped.
pub fn break_log() -> DefaultGuard {
    let writer = || {
        if Process::current().is_some() {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            // Unlike `panic!`, this prints no backtrace for each event.
            std::panic::resume_unwind(Box::new("an injected failure of the log"));
        }
        std::io::sink()
    };
    let subscriber = tracing_subscriber::fmt().with_env_filter("info,chaos=off").without_time();
    tracing::subscriber::set_default(subscriber.with_writer(writer).finish())
}
