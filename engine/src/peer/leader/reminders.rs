//! Warnings about conditions that last until an operator acts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::Mono;
use crate::id::NodeId;
use crate::limits::MAX_LINES_PER_LOOK;
use crate::peer::leader::Leader;
use crate::protocol::stalled_actors::StalledActors;
use crate::protocol::state::State;
use crate::protocol::voters::FAULT_TOLERANT_VOTERS;
use crate::raft::{Consensus, View};

/// How often the leader checks. A shorter condition, such as a restart or a prompt replacement, is not reported.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of nodes that one warning names.
const MAX_NODES_NAMED: usize = 8;

/// What one leader remembers between two checks.
#[derive(Default)]
pub(crate) struct Reminders {
    checked_at: Option<Mono>,
    /// The number of consecutive checks that found a single stable voter.
    sole_voter_checks: u32,
}

impl Reminders {
    /// Checks the cluster if that is due.
    pub(crate) fn due(&mut self, leader: &Arc<Leader>, consensus: &Consensus, view: &View) {
        let now = leader.own.now();
        if self.checked_at.is_some_and(|at| now.since(at) < REMINDER_INTERVAL) {
            return;
        }
        self.checked_at = Some(now);
        let is_absent = |node: &&NodeId| leader.downtime.away_for(node, now) >= Some(REMINDER_INTERVAL);
        let (absent, is_sole_voter) = consensus.applied().read(|s| {
            let absent: BTreeSet<NodeId> = s.members.keys().filter(is_absent).cloned().collect();
            (absent, is_sole_stable_voter(s, view))
        });
        self.sole_voter_checks = if is_sole_voter { self.sole_voter_checks.saturating_add(1) } else { 0 };
        // It is logged only once, because a single stable machine can be a deliberate choice.
        if self.sole_voter_checks == 2 {
            crate::warn!(
                node = %leader.own.node,
                "the only stable machine has the only vote, so losing it stops the cluster; add a second stable machine"
            );
        }
        if !absent.is_empty() {
            leader.own.spawn(report_stalled_actors(consensus.clone(), absent));
        }
    }
}

/// Whether the leader is the only voter of a cluster that would tolerate a failure if it had no stable member.
fn is_sole_stable_voter(state: &State, view: &View) -> bool {
    let most = state.cluster.as_ref().map_or(1, |(_, settings)| settings.max_voters);
    view.configuration.voters.iter().flatten().all(|voter| *voter == view.me)
        && state.disk(view.me).is_some_and(|(_, member)| member.is_stable())
        && state.living().count().min(most) >= FAULT_TOLERANT_VOTERS
}

async fn report_stalled_actors(consensus: Consensus, absent: BTreeSet<NodeId>) {
    let mut stalled = StalledActors::default();
    while consensus.applied().read(|s| stalled.look(s, &absent, MAX_LINES_PER_LOOK)) {
        tokio::task::yield_now().await;
    }
    let actors: u64 = stalled.waiting.values().sum();
    if actors > 0 {
        crate::warn!(
            actors,
            nodes = node_list(stalled.waiting.keys()),
            remedy = "start a replacement, or move the actors with `standin forget NODE`; \
                      actors that are created with `failover-after` set move automatically",
            "actors are waiting for a machine that has not been replaced"
        );
    }
    if stalled.without_copy > 0 {
        crate::warn!(
            actors = stalled.without_copy,
            nodes = node_list(stalled.holders.iter()),
            remedy = "restart these machines with their data directories; \
                      if you replace them with empty machines, the actors are lost",
            "all copies of some actors are on machines that are down"
        );
    }
}

fn node_list<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    let all: Vec<&str> = nodes.map(NodeId::as_str).collect();
    match all.split_at_checked(MAX_NODES_NAMED) {
        Some((named, rest)) if !rest.is_empty() => format!("{} and {} more", named.join(", "), rest.len()),
        _ => all.join(", "),
    }
}
