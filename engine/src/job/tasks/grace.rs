//! How long a cancelled attempt may continue before it is abandoned.

use std::time::Duration;

/// The grace period of an attempt that has no progress to save.
const SHORT_GRACE: Duration = Duration::from_secs(1);
/// How long a save may take after a cancellation, unless the process is leaving.
const SAVE_TIMEOUT: Duration = Duration::from_secs(15);

/// What an attempt has done about its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SaveActivity {
    /// It has none, or none that another attempt could use.
    None,
    /// It has some, and is expected to save again.
    Recurring,
    /// It is encoding progress right now.
    Encoding,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct GraceRules {
    /// The stage's option.
    pub(super) configured: Option<Duration>,
    /// How long the departure of this process waits for its tasks, if it is leaving.
    pub(super) departure: Option<Duration>,
}

impl GraceRules {
    /// The time from the cancellation until the attempt is abandoned. A part of a departure's time is kept for
    /// replicating the progress and returning the task.
    pub(super) fn period(self, activity: SaveActivity) -> Duration {
        let default = match (self.departure, activity) {
            (Some(time), SaveActivity::Recurring | SaveActivity::Encoding) => time / 3 * 2,
            _ => SHORT_GRACE,
        };
        let mut period = self.configured.unwrap_or(default);
        if activity == SaveActivity::Encoding {
            period = period.max(self.departure.unwrap_or(SAVE_TIMEOUT));
        }
        self.departure.map_or(period, |time| period.min(time / 10 * 9))
    }

    /// The time that closing a stage may take in addition to the usual.
    pub(super) fn extension(self) -> Duration {
        self.configured.max(self.departure).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_period_depends_on_the_option_the_departure_and_the_progress() {
        let periods = |configured: Option<u64>, departure: Option<u64>| {
            let [configured, departure] = [configured, departure].map(|ms| ms.map(Duration::from_millis));
            let activities = [SaveActivity::None, SaveActivity::Recurring, SaveActivity::Encoding];
            activities.map(|activity| GraceRules { configured, departure }.period(activity).as_millis())
        };
        assert_eq!(periods(None, None), [1000, 1000, 15_000]);
        assert_eq!(periods(None, Some(7500)), [1000, 5000, 6750]);
        assert_eq!(periods(None, Some(600)), [540, 400, 540]);
        assert_eq!(periods(Some(0), Some(7500)), [0, 0, 6750]);
        assert_eq!(periods(Some(60_000), Some(7500)), [6750; 3]);
        assert_eq!(periods(Some(60_000), None), [60_000; 3]);
    }
}
