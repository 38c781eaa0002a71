//! What a job needs to know about slow and paused members.

use std::time::Duration;

use crate::clock::millis;
use crate::id::{ActorId, NodeId};
use crate::peer::job_host::JobHost;
use crate::protocol::delays::{healthier, unusable_round_trip};
use crate::protocol::state::State;
use crate::util::lock::lock;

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
        let limit_ms = millis(unusable_round_trip(self.lease()));
        let slow = self.shared.own.slowness.slow_members();
        slow.iter().any(|member| member.node == *node && member.delays.leader_ms >= limit_ms)
    }

    /// A clearly healthier member that can run an actor, if this one is much slower than most.
    pub(crate) fn healthier_host(self, actor: &ActorId) -> Option<NodeId> {
        let own = &self.shared.own;
        let slow = own.slowness.is_outlier(&own.node).then(|| own.slowness.slow_members())?;
        let choose = |s: &State| {
            let able = s.living().filter(|(node, member)| {
                s.able_host(actor, node).is_some() && member.software().program >= self.program()
            });
            healthier(&slow, &own.node, able.map(|(node, _)| node), own.timing.heartbeat).cloned()
        };
        own.state(choose)?
    }
}
