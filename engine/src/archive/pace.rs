//! Limits the rate of uploads, so that they do not delay the heartbeats that share their link.
//!
//! The rate grows while it is the bottleneck. Uploads pause while lease renewals are late, and the rate is halved if
//! a queue on the link is the cause.

use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

use crate::util::lock::lock;

/// In bytes per second.
const FIRST_RATE: f64 = 512e3;
const MIN_RATE: f64 = 64e3;
/// The factors by which the rate grows in one step: up to the safe rate, above it, and during a departure.
const FAST_GROWTH: f64 = 1.07;
const GROWTH: f64 = 1.02;
const HURRIED_GROWTH: f64 = 1.3;
/// The share of the rate at the last congestion that is presumed to be safe.
const SAFE_SHARE: f64 = 0.75;
/// Unused time is saved up to this, because timers are not exact.
const BURST: Duration = Duration::from_millis(10);

/// How lease renewals arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewals {
    OnTime,
    /// A pause or an election may be the cause.
    Late,
    /// They are late because they wait in a queue.
    Queued,
}

#[derive(Debug)]
pub(crate) struct UploadPace(Mutex<PaceState>);

#[derive(Debug)]
struct PaceState {
    rate: f64,
    safe_rate: f64,
    /// While this is set, only [`MIN_RATE`] is sent, so that the link's queue drains.
    is_congested: bool,
    /// Whether the rate has been halved since that was set.
    is_reduced: bool,
    /// Whether bytes were sent since the last step, and whether any had to wait.
    has_sent: bool,
    has_waited: bool,
    next_at: Instant,
}

impl Default for UploadPace {
    fn default() -> Self {
        Self(Mutex::new(PaceState {
            rate: FIRST_RATE,
            safe_rate: f64::INFINITY,
            is_congested: false,
            is_reduced: false,
            has_sent: false,
            has_waited: false,
            next_at: Instant::now(),
        }))
    }
}

impl UploadPace {
    /// Waits until this many bytes may be sent.
    #[cfg_attr(not(feature = "savepoints"), allow(dead_code, reason = "only object stores are paced"))]
    pub(crate) async fn admit(&self, bytes: usize) {
        let (now, at) = (Instant::now(), self.reserve(bytes));
        if at > now {
            sleep_until(at).await;
        }
    }

    fn reserve(&self, bytes: usize) -> Instant {
        let (now, mut state) = (Instant::now(), lock(&self.0));
        let at = state.next_at.max(now.checked_sub(BURST).unwrap_or(now));
        let rate = if state.is_congested { MIN_RATE } else { state.rate };
        state.next_at = at + Duration::from_secs_f64(bytes as f64 / rate);
        state.has_sent = true;
        state.has_waited |= at > now;
        at
    }

    /// Adjusts the rate. Call it once per heartbeat. Returns the rate if it has been reduced below the initial one.
    pub(crate) fn step(&self, renewals: Renewals, is_hurried: bool) -> Option<f64> {
        let state = &mut *lock(&self.0);
        let (has_sent, has_waited) =
            (std::mem::take(&mut state.has_sent), std::mem::take(&mut state.has_waited));
        if renewals == Renewals::OnTime {
            if has_waited && !state.is_congested {
                let growth = if state.rate < state.safe_rate { FAST_GROWTH } else { GROWTH };
                state.rate *= if is_hurried { HURRIED_GROWTH } else { growth };
            }
            (state.is_congested, state.is_reduced) = (false, false);
            return None;
        }
        state.is_congested |= has_sent;
        if renewals == Renewals::Queued && state.is_congested && !state.is_reduced {
            (state.safe_rate, state.is_reduced) = (state.rate * SAFE_SHARE, true);
            state.rate = (state.rate / 2.0).max(MIN_RATE);
            return Some(state.rate).filter(|rate| *rate < FIRST_RATE);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(100);

    /// Uploads over a link with an unlimited queue. Returns the share of the link that was used, and the longest delay.
    async fn upload(link_rate: f64) -> (f64, f64) {
        let (pace, started) = (UploadPace::default(), Instant::now());
        let (mut sent, mut queue, mut delays) = (0.0, 0.0_f64, vec![0.0; 3]);
        for step in 1..=1200 {
            while Instant::now() < started + HEARTBEAT * step {
                pace.admit(16 << 10).await;
                (sent, queue) = (sent + 16_384.0, queue + 16_384.0);
            }
            queue = (queue - link_rate * HEARTBEAT.as_secs_f64()).max(0.0);
            delays.push(queue / link_rate);
            // A delay becomes known only when the delayed renewal is overdue.
            pace.step(
                if delays[delays.len() - 3] > 0.15 { Renewals::Queued } else { Renewals::OnTime },
                false,
            );
        }
        (sent / link_rate / started.elapsed().as_secs_f64(), delays.into_iter().fold(0.0, f64::max))
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_below_the_initial_one_is_reported_once_per_reduction() {
        let pace = UploadPace::default();
        assert_eq!(pace.step(Renewals::Queued, false), None, "no upload has caused this delay");
        for expected in [Some(FIRST_RATE / 2.0), None] {
            pace.admit(1).await;
            assert_eq!(pace.step(Renewals::Queued, false), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lateness_without_a_queue_does_not_reduce_the_rate() {
        let pace = UploadPace::default();
        for renewals in [Renewals::Late, Renewals::OnTime].repeat(10) {
            pace.admit(1).await;
            pace.step(renewals, false);
        }
        assert!(lock(&pace.0).rate >= FIRST_RATE);
    }

    #[tokio::test(start_paused = true)]
    async fn uploads_use_most_of_a_link_without_delaying_it_by_a_lease() {
        for link_rate in [500e3, 2.5e6, 25e6] {
            let (share, delay) = upload(link_rate).await;
            assert!(share > 0.65 && delay < 0.6, "{link_rate} B/s: {share} of the link, {delay} s of delay");
        }
    }
}
