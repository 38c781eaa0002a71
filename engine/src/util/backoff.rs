//! Exponential back-off.

use std::time::Duration;

/// The shortest wait, doubled for each failure before, up to the longest.
pub(crate) fn backoff((shortest, longest): (Duration, Duration), failures: u32) -> Duration {
    shortest.saturating_mul(2u32.saturating_pow(failures)).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_up_to_its_bound_and_never_overflows() {
        let bounds = (Duration::from_millis(20), Duration::from_millis(500));
        let wait = |failures| backoff(bounds, failures).as_millis();
        assert_eq!([0, 1, 2, 4, 5, 31, 32, u32::MAX].map(wait), [20, 40, 80, 320, 500, 500, 500, 500]);
    }
}
