//! The settings for savepoints.

use std::fs;
use std::time::Duration;

use crate::peer::Builder;
use crate::savepoint::Location;

/// A shorter `recover-after` would not outlast an election.
const MIN_RECOVER_LEASES: u32 = 4;

impl Builder {
    /// Makes the cluster keep [savepoints](crate::savepoint) in this location. All peers must use the same location. By
    /// default, there are no savepoints.
    ///
    /// A peer with an empty data directory then bootstraps a new cluster only if the location is unused.
    #[must_use]
    pub fn savepoints(mut self, location: Location) -> Self {
        self.savepoints.archive = Some(location.archive);
        self
    }

    /// Sets the interval between [savepoints](Builder::savepoints). The default is 2 minutes. If savepoints are slow,
    /// the interval grows to twice the duration of the last one.
    #[must_use]
    pub fn savepoint_every(mut self, interval: Duration) -> Self {
        self.savepoints.every = Some(interval);
        self
    }

    /// Enables automatic recovery from the newest [savepoint](Builder::savepoints). By default, only an operator starts
    /// a recovery. All peers must have the same `time`, which must be at least four lease durations.
    ///
    /// A recovery starts when a new machine has seen no leader for the duration `time`, or when all copies of an
    /// actor's state have been lost for that long. Surviving peers then stop with an error and must be restarted.
    ///
    /// **A recovery rolls back work that was acknowledged after the savepoint.** In addition, a peer pauses its actors
    /// once it has been unable to read the savepoint location for `time` or one minute, whichever is shorter.
    #[must_use]
    pub fn recover_after(mut self, time: Duration) -> Self {
        self.savepoints.recover_after = Some(time);
        self
    }

    /// Enables automatic recovery after the shortest time that the timing allows.
    #[cfg(feature = "testing")]
    pub(crate) fn recover_soon(self) -> Self {
        let least = self.timing.lease.saturating_mul(MIN_RECOVER_LEASES);
        self.recover_after(least)
    }

    /// What is wrong with the settings for savepoints.
    pub(super) fn savepoint_fault(&self) -> Option<String> {
        let (options, least) = (&self.savepoints, self.timing.lease.saturating_mul(MIN_RECOVER_LEASES));
        if options.archive.is_none() && (options.every.is_some() || options.recover_after.is_some()) {
            return Some("`savepoint-every` and `recover-after` need a location: set `savepoints`".into());
        }
        let location =
            options.archive.as_ref().and_then(|archive| fs::canonicalize(archive.to_string()).ok());
        let data_dir = || fs::canonicalize(self.data_dir.as_ref()?).ok();
        if location.is_some_and(|location| data_dir().is_some_and(|dir| location.starts_with(dir))) {
            return Some(
                "`savepoints` is in the data directory, and would be lost with it: use a shared directory"
                    .into(),
            );
        }
        if options.every.is_some_and(|every| every.is_zero()) {
            return Some("`savepoint-every` must be longer than zero".into());
        }
        options.recover_after.filter(|after| *after < least).map(|after| {
            format!(
                "`recover-after` is {after:?}, but an election can take that long: set it to at least {least:?}"
            )
        })
    }
}
