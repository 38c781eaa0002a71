//! Slows uploads down when they delay the renewals of this peer's lease.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use crate::archive::Renewals;
use crate::clock::Mono;
use crate::peer::own_process::OwnProcess;
use crate::peer::savepoints::PeerSavepoints;
use crate::peer::shared::Shared;
use crate::util::lock::lock;

/// The number of heartbeats over which the longest remaining lease is taken as the normal one.
const WINDOW: usize = 300;
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// Tells a queue on this peer's link from other reasons for a late renewal.
#[derive(Default)]
struct QueueWatch {
    round_trips: VecDeque<Duration>,
    /// The total time for which this process has been paused, and when that last grew.
    stalled: Duration,
    stalled_at: Mono,
}

impl QueueWatch {
    fn look(&mut self, own: &OwnProcess) -> bool {
        let now = own.now();
        let (stalled, round_trip) = {
            let meter = lock(&own.slowness.meter);
            (meter.stalled(now), meter.last_round_trip())
        };
        if std::mem::replace(&mut self.stalled, stalled) < stalled {
            self.stalled_at = now;
        }
        self.round_trips.extend(round_trip);
        self.round_trips.drain(..self.round_trips.len().saturating_sub(WINDOW));
        // After a pause of the leader, the newest heartbeat is answered quickly. In a queue, all of them wait.
        let is_delayed = |newest| self.round_trips.iter().any(|usual| *usual + own.timing.heartbeat < newest);
        let leads = own.consensus().is_some_and(|consensus| consensus.leads());
        now.since(self.stalled_at) >= own.timing.lease && (leads || round_trip.is_some_and(is_delayed))
    }
}

impl Shared {
    pub(super) async fn pace_uploads(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let (heartbeat, mut recent) = (self.own.timing.heartbeat, VecDeque::<Duration>::new());
        let mut warned_at: Option<Instant> = None;
        let (mut queue, mut lease) = (QueueWatch::default(), self.own.lease());
        while self.own.pause(heartbeat).await {
            let (left, is_leaving) = (self.gate.time_left(), *self.is_leaving.borrow());
            if std::mem::replace(&mut lease, self.own.lease()) != lease {
                recent.clear();
            }
            recent.drain(..recent.len().saturating_sub(WINDOW - 1));
            recent.push_back(left);
            // Up to one heartbeat has passed since the last renewal in any case.
            let is_late = recent.iter().any(|normal| *normal > left + heartbeat * 5 / 2);
            let has_queue = queue.look(&self.own);
            let renewals = match is_late {
                // A peer that has left has no lease to lose.
                _ if is_leaving && left.is_zero() => Renewals::OnTime,
                true if has_queue => Renewals::Queued,
                true => Renewals::Late,
                false => Renewals::OnTime,
            };
            let low_rate = savepoints.pace.step(renewals, is_leaving);
            if let Some(rate) =
                low_rate.filter(|_| warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL))
            {
                let kilobytes_per_second = (rate / 1000.0).round();
                crate::warn!(
                    kilobytes_per_second,
                    advice = "the uplink is saturated, and savepoints take longer; reduce the load, or set \
                     `timing` to `wan`",
                    "uploads of savepoints are throttled, because lease renewals are late"
                );
                warned_at = Some(Instant::now());
            }
        }
    }
}
