//! What a job needs to know about slow and paused members.

use std::time::Duration;

use crate::id::{ActorId, NodeId};
use crate::peer::job_host::JobHost;
use crate::util::lock::lock;

/// About how many of an outlier's delays lie between the assignment of a task and the report of its result.
const DELAYS_PER_TASK: u32 = 4;
/// Shorter than a wait that needs a blocker.
const MAX_START_DELAY: Duration = Duration::from_secs(8);

impl JobHost<'_> {
    /// The current length of the cluster's lease.
    pub(crate) fn lease(self) -> Duration {
        self.shared.own.lease()
    }

    /// For how long a member that is down may only be paused.
    pub(crate) fn grace_period(self) -> Duration {
        self.shared.own.grace_period()
    }

    /// The total time for which this process has been paused.
    pub(crate) fn stalled(self) -> Duration {
        lock(&self.shared.own.slowness.meter).stalled(self.now())
    }

    /// Whether the leader hears a member, but with round trips that are too long for a lease.
    pub(crate) fn is_distant(self, node: &NodeId) -> bool {
        self.shared.own.is_member_distant(node)
    }

    /// For how long an outlier leaves the tasks of a new stage to the others. A short stage would wait for it.
    pub(crate) fn start_delay(self) -> Duration {
        let own = &self.shared.own;
        let longest = own.slowness.is_outlier(&own.node).then(|| own.slowness.own().longest());
        (longest.unwrap_or_default() * DELAYS_PER_TASK).min(MAX_START_DELAY)
    }

    /// Lets an actor that runs here fail over as soon as this peer is much slower than most.
    pub(crate) fn avoid_slow_host(self, actor: ActorId) {
        self.shared.own.spawn(self.shared.hosting.clone().abandon_when_slow(actor));
    }
}
