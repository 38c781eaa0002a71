//! The fraction of its work that a task says it has done, and the time left that follows from it.

use crate::clock::{Mono, millis};
use crate::job::scheduler::messages::TaskFraction;

/// The rate counts from an attempt's first report, because a resumed attempt does not start at 0.
#[derive(Debug, Clone, Copy)]
pub(super) struct FractionTrend {
    first: f64,
    first_at: Mono,
    last: f64,
    last_at: Mono,
}

impl FractionTrend {
    /// Adds a report. A lower fraction restarts the measurement, and NaN is ignored.
    pub(super) fn after(trend: Option<Self>, fraction: f64, now: Mono) -> Option<Self> {
        let last = fraction.clamp(0.0, 1.0);
        match trend {
            _ if last.is_nan() => trend,
            Some(trend) if last >= trend.last => Some(Self { last, last_at: now, ..trend }),
            _ => Some(Self { first: last, first_at: now, last, last_at: now }),
        }
    }

    pub(super) fn estimate(self) -> TaskFraction {
        let (gained, took_ms) = (self.last - self.first, millis(self.last_at.since(self.first_at)));
        let remaining_ms = (gained > 0.0).then(|| (took_ms as f64 * (1.0 - self.last) / gained) as u64);
        TaskFraction { millionths: (self.last * 1e6).round() as u32, remaining_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_time_left_follows_the_rate_of_this_attempt() {
        let (mut trend, mut now) = (None, Mono(0));
        for (fraction, millionths, remaining_ms) in [
            (0.5, 500_000, None),
            (0.625, 625_000, Some(3000)),
            (f64::NAN, 625_000, Some(3000)),
            (-1.0, 0, None),
            (0.5, 500_000, Some(1000)),
            (f64::INFINITY, 1_000_000, Some(0)),
        ] {
            now = now + Duration::from_secs(1);
            trend = FractionTrend::after(trend, fraction, now);
            assert_eq!(trend.unwrap().estimate(), TaskFraction { millionths, remaining_ms });
        }
    }
}
