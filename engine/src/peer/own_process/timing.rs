//! How patient the peers of a cluster are.

use std::time::Duration;

/// The heartbeat interval, lease duration and timeouts of a cluster.
///
/// All peers of a cluster must use the same values. The peer that bootstraps the cluster sets the lease duration, which
/// cannot be changed later. On slow machines, the cluster temporarily multiplies the election timeouts by up to 16, and
/// the lease duration by up to 8.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// The interval between heartbeats. The round-trip time between any two peers should not exceed half of it.
    /// The default is 100 ms.
    pub heartbeat: Duration,
    /// The minimum time that a peer waits for a silent leader before it starts an election. It must be at least twice
    /// `heartbeat`. The default is 300 ms.
    pub election_min: Duration,
    /// The maximum time that a peer waits for a silent leader before it starts an election. It must be longer than
    /// `election_min`. The default is 600 ms.
    pub election_max: Duration,
    /// How long a peer may run its actors after sending a heartbeat for which the leader granted a lease. It must be at
    /// least four times `heartbeat`, and at most 60 s. The default is 1 s.
    pub lease: Duration,
    /// The timeout of one connection attempt. The default is 600 ms.
    pub connect: Duration,
    /// How long to wait for a peer that has stalled while receiving or storing checkpoint copies, before trying another
    /// peer. The default is 1.5 s.
    pub store: Duration,
}

impl Timing {
    /// Returns the default timing, which suits a single data center with round-trip times of up to 50 ms.
    pub fn lan() -> Self {
        let ms = Duration::from_millis;
        Self {
            heartbeat: ms(100),
            election_min: ms(300),
            election_max: ms(600),
            lease: ms(1000),
            connect: ms(600),
            store: ms(1500),
        }
    }

    /// Returns a timing for wide-area networks with round-trip times of up to 250 ms. Every value is five times that of
    /// [`Timing::lan`].
    pub fn wan() -> Self {
        let lan = Self::lan();
        Self {
            heartbeat: lan.heartbeat * 5,
            election_min: lan.election_min * 5,
            election_max: lan.election_max * 5,
            lease: lan.lease * 5,
            connect: lan.connect * 5,
            store: lan.store * 5,
        }
    }

    /// Why this timing cannot work, if it cannot.
    pub(crate) fn fault(&self) -> Option<&'static str> {
        if self.heartbeat.is_zero() || self.election_min < self.heartbeat * 2 {
            return Some("`election_min` must be at least twice `heartbeat`, which must not be zero");
        }
        if self.election_max <= self.election_min {
            return Some("`election_max` must be longer than `election_min`");
        }
        if self.lease < self.heartbeat * 4 {
            return Some("`lease` must be at least four times `heartbeat`");
        }
        if self.lease > crate::limits::MAX_LEASE {
            return Some("`lease` is longer than limits::MAX_LEASE");
        }
        None
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::lan()
    }
}
