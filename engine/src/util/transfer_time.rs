//! The slowest transfer that still counts as progress.

use std::time::Duration;

/// In bytes per second. A stream that is much slower exceeds its idle deadline between two flow control updates.
const SLOWEST_RATE: u64 = 8 << 10;

/// How long `bytes` take at the slowest rate that counts as progress; zero for less than 8 KiB.
///
/// A deadline that covers a transfer is extended by this much, so it only expires on a transfer that has stalled.
/// Detecting a dead peer quickly is the job of the idle timeouts.
pub(crate) fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / SLOWEST_RATE)
}
