//! The versions that a peer declares to its cluster.

use crate::peer::Builder;

impl Builder {
    /// Sets the version number of your program, such as a build number. The default is 0.
    ///
    /// Give each new version a higher number, so that it can be rolled out while the cluster runs. A peer that knows
    /// of a newer program postpones the reliable messages and durable timers that it cannot read, instead of discarding
    /// them.
    #[must_use]
    pub fn program(mut self, number: u64) -> Self {
        self.software.program = number;
        self
    }

    /// Makes the peer declare a lower log level than it knows, as an earlier release does.
    #[cfg(any(test, feature = "testing"))]
    #[doc(hidden)]
    #[must_use]
    pub fn newest_level(mut self, level: u64) -> Self {
        self.software.level = level.min(crate::protocol::level::Level::NEWEST.number());
        self
    }
}
