//! The leader's duties about delays: it marks the slow members, adapts the lease, and hands over if it is slow itself.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::{NodeId, RaftId};
use crate::peer::leader::Leader;
use crate::protocol::command::Command;
use crate::protocol::delays::{DelayAssessment, SlowMember, healthier};
use crate::protocol::level::Level;
use crate::protocol::state::State;
use crate::raft::{Consensus, View};
use crate::util::lock::lock;

/// The minimum interval between two attempts of a slow leader to transfer its leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct DelayDuty {
    next_transfer: Mono,
    /// Has another owner while the outliers are being recorded.
    marking: Arc<()>,
}

impl DelayDuty {
    pub(super) fn due(&mut self, leader: &Arc<Leader>, consensus: &Consensus, view: &View) {
        let (own, now) = (&leader.own, leader.own.now());
        let (level, doublings, lease, marked) = consensus.applied().read(|s| {
            let lease = s.cluster.as_ref().map(|(_, settings)| Duration::from_millis(settings.lease_ms));
            let marked = s.extension.outliers.iter().filter_map(|process| s.member_of(*process));
            let marked = Vec::from_iter(marked.map(|(node, _)| node.clone()));
            (s.extension.level, s.extension.lease_doublings, lease.unwrap_or(own.timing.lease), marked)
        });
        let DelayAssessment { slow, lease_doublings } = {
            let mut roster = lock(&leader.leadership.roster);
            roster.hear(&own.node, own.slowness.own(), now);
            roster.assess(
                &own.node,
                (own.timing.heartbeat, lease),
                doublings,
                |node| marked.contains(node),
                now,
            )
        };
        for SlowMember { node, delays, .. } in slow.iter().filter(|it| it.is_outlier) {
            if !own.slowness.is_outlier(node) {
                let why = delays.describe(own.timing.heartbeat);
                crate::warn!(
                    %node, why,
                    advice = "it does not lead or schedule tasks; unless the load is temporary, repair or \
                     replace the machine",
                    "a member is much slower than the others"
                );
            }
        }
        if now >= self.next_transfer
            && let Some((to, disk)) = successor(leader, consensus, view, &slow)
        {
            crate::info!(%to, "the leader is slow; transferring leadership");
            self.next_transfer = now + TRANSFER_INTERVAL;
            let consensus = consensus.clone();
            own.spawn(async move { consensus.hand_over(disk).await });
        }
        if level >= Level::MAJORITIES {
            self.mark_outliers(leader, consensus, view.term, (&slow, &marked));
        }
        own.slowness.set_slow_members(slow);
        if level >= Level::MAJORITIES
            && let Some(change) = leader.leadership.want_lease(lease_doublings)
        {
            let (leader, consensus) = (leader.clone(), consensus.clone());
            own.spawn(async move { leader.leadership.change_lease(&consensus, change).await });
        }
    }

    /// Keeps the outliers in the log, where failover avoids them, also right after a change of the leader. One that is
    /// not heard stays marked.
    fn mark_outliers(
        &self,
        leader: &Leader,
        consensus: &Consensus,
        term: u64,
        (slow, marked): (&[SlowMember], &[NodeId]),
    ) {
        let outliers = slow.iter().filter(|member| member.is_outlier).map(|member| &member.node);
        let unheard = marked.iter().filter(|node| !leader.leadership.hears(node));
        let nodes = Vec::from_iter(outliers.chain(unheard));
        let change = consensus.applied().read(|s| {
            let members = nodes.iter().filter_map(|node| s.members.get(*node));
            Some(members.map(|member| member.incarnation).collect())
                .filter(|now| *now != s.extension.outliers)
        });
        if let Some(processes) = change.filter(|_| Arc::strong_count(&self.marking) == 1) {
            let (consensus, marking) = (consensus.clone(), self.marking.clone());
            leader.own.spawn(async move {
                drop((consensus.propose(Command::MarkOutliers { processes, term }).await, marking));
            });
        }
    }
}

/// A clearly healthier voter, if this leader is an outlier. Among equals, the one with the longest log.
fn successor(
    leader: &Leader,
    consensus: &Consensus,
    view: &View,
    slow: &[SlowMember],
) -> Option<(NodeId, RaftId)> {
    if !slow.iter().any(|member| member.node == leader.own.node) || !leader.leadership.is_followed_now() {
        return None;
    }
    let voters = |s: &State| -> Vec<(NodeId, RaftId)> {
        let staying = s.living().filter(|(_, m)| !s.extension.draining.contains(&m.incarnation));
        let voters =
            staying.filter(|(_, m)| view.configuration.voters.iter().all(|it| it.contains(&m.raft_id)));
        voters.map(|(node, m)| (node.clone(), m.raft_id)).collect()
    };
    let mut voters = consensus.applied().read(voters);
    voters.retain(|(node, _)| leader.leadership.hears(node));
    voters.sort_by_key(|(_, disk)| std::cmp::Reverse(view.matched.get(disk).copied()));
    let best =
        healthier(slow, &leader.own.node, voters.iter().map(|(node, _)| node), leader.own.timing.heartbeat)?;
    voters.iter().find(|(node, _)| node == best).cloned()
}
