//! Slows uploads down when they delay the renewals of this peer's lease.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::peer::savepoints::PeerSavepoints;
use crate::peer::shared::Shared;

/// The number of heartbeats over which the longest remaining lease is taken as the normal one.
const WINDOW: usize = 300;
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

impl Shared {
    pub(super) async fn pace_uploads(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let (heartbeat, mut recent) = (self.own.timing.heartbeat, VecDeque::<Duration>::new());
        let mut warned_at: Option<Instant> = None;
        while self.own.pause(heartbeat).await {
            let (left, is_leaving) = (self.gate.time_left(), *self.is_leaving.borrow());
            recent.drain(..recent.len().saturating_sub(WINDOW - 1));
            recent.push_back(left);
            // Up to one heartbeat has passed since the last renewal in any case.
            let is_late = recent.iter().any(|normal| *normal > left + heartbeat * 5 / 2);
            // A peer that has left has no lease to lose.
            let low_rate = savepoints.pace.step(is_late && !(is_leaving && left.is_zero()), is_leaving);
            if let Some(rate) =
                low_rate.filter(|_| warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL))
            {
                let kilobytes_per_second = (rate / 1000.0).round();
                crate::warn!(
                    kilobytes_per_second,
                    "uploads of savepoints are throttled, because lease renewals are late"
                );
                warned_at = Some(Instant::now());
            }
        }
    }
}
