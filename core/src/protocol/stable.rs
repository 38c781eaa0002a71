//! Stable members: machines that are expected to stay while all others may be lost together.
//!
//! [`voters`](super::voters) gives them the votes, and [`copy_rules`](super::copy_rules) a copy of every checkpoint.

use std::collections::BTreeSet;

use crate::id::RaftId;
use crate::protocol::state::{Member, State};

/// The name and value of the label that marks a stable member. They are part of the stored format.
pub const STABLE_LABEL: (&str, &str) = ("standin.stable", "true");

impl Member {
    pub fn is_stable(&self) -> bool {
        self.labels.get(STABLE_LABEL.0).is_some_and(|value| value == STABLE_LABEL.1)
    }
}

impl State {
    /// The disks of the stable members, whatever their standing.
    pub fn stable_disks(&self) -> BTreeSet<RaftId> {
        self.members.values().filter(|m| m.is_stable()).map(|m| m.raft_id).collect()
    }

    /// Whether a stable member is up. The other members then do not expect to vote.
    pub fn has_stable_member(&self) -> bool {
        self.living().any(|(_, m)| m.is_stable())
    }

    /// Whether the members that are up have the votes that the leader is going to give them. Members that have died
    /// since they became voters count.
    pub fn has_expected_voters(&self, voters: &BTreeSet<RaftId>) -> bool {
        let most = self.cluster.as_ref().map_or(1, |(_, settings)| settings.max_voters);
        let voting = || self.members.values().filter(|m| voters.contains(&m.raft_id));
        if !self.has_stable_member() {
            return voting().count() >= self.living().count().min(most);
        }
        let stable = voting().filter(|m| m.is_stable()).count();
        let all_vote = self.living().all(|(_, m)| !m.is_stable() || voters.contains(&m.raft_id));
        let has_tie_breaker = stable.is_multiple_of(2) && stable < most;
        let is_one_available = self.living().any(|(_, m)| !m.is_stable());
        let others = usize::from(has_tie_breaker && is_one_available)..=usize::from(has_tie_breaker);
        (all_vote || stable >= most) && others.contains(&(voters.len() - stable))
    }
}
