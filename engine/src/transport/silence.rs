//! Detects that the other end of a connection has stopped responding during a transfer of unknown duration.

use std::time::Duration;
use tokio::time::sleep;

use crate::transport::endpoint::Transport;
use crate::transport::request::Dest;

/// Samples per period. Silence is detected at most one sample late.
const SAMPLES: u32 = 4;

/// Completes when a count of received datagrams has not changed for `period`.
pub(super) async fn until_unchanged<T: PartialEq>(period: Duration, received: impl Fn() -> T) {
    let (mut last, mut unchanged) = (received(), 0);
    while unchanged < SAMPLES {
        sleep(period / SAMPLES).await;
        let now = received();
        unchanged = if now == last { unchanged + 1 } else { 0 };
        last = now;
    }
}

impl Transport {
    /// Completes when no packet, not even an acknowledgement, has arrived for `period` on the connection to `to`, or
    /// there has been no connection for that long.
    pub(crate) async fn until_silent(&self, to: &Dest, period: Duration) {
        until_unchanged(period, || Some(self.shared().links.get(to)?.session()?.heard())).await;
    }

    /// Completes after `period` if no packet has arrived in that time on the connection to `to`, and otherwise never.
    pub(crate) async fn until_unacknowledged(&self, to: &Dest, period: Duration) {
        let received = || Some(self.shared().links.get(to)?.session()?.heard());
        let before = received();
        sleep(period).await;
        if received().is_some_and(|now| Some(now) != before) {
            std::future::pending().await
        }
    }
}
