//! The defaults in which a job's peers differ from other peers.

use std::time::Duration;

use crate::actor::FailoverPolicy;
use crate::peer::Builder;
use crate::peer::membership::joining::NameSource;

/// Longer than the restart of a process, and short enough for a waiting call to succeed within its default deadline.
const VACANT_ID_FAILOVER: Duration = Duration::from_secs(10);

impl Builder {
    /// Makes the actors of a vacant node id fail over, unless their kind or a setting says otherwise. Also lets a
    /// majority of the expected machines bootstrap a cluster if the others do not arrive.
    pub(crate) fn job_defaults(mut self) -> Self {
        self.joining.may_start_short = true;
        // No machine may ever take an id that the cluster has chosen.
        let is_unnamed = self.joining.name != NameSource::Program;
        self.defaults.job_failover =
            is_unnamed.then_some(FailoverPolicy::StandIn { after: VACANT_ID_FAILOVER });
        self
    }
}
