//! How long an absent member keeps its vote.
//!
//! A member is absent if it is down or has left gracefully. While it keeps its vote, every majority of the
//! old voters can continue. Without it, the voters that are up tolerate more failures. No configuration allows both,
//! so the choice depends on how urgent that tolerance is:
//!
//! - While another voter may still fail, the wait outlasts a reboot.
//! - If none may, the wait is a minute.
//! - If machines are also being lost one after another, the voters must shrink before the next loss.
//! - A drained member is not waited for. It still keeps its vote if the others gain nothing from taking it.
//! - A suspended member is waited for without a limit.
//!
//! One change has no such cost: every majority of an even number of voters includes a majority of all but one.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::id::{NodeId, RaftId};
use crate::limits::DOWN_LONG;
use crate::protocol::command::Intent;
use crate::protocol::state::{Member, Standing, State};
use crate::protocol::voters::{VoterHealth, VotingMember};
use crate::util::collections::{CollectMap, VecMap};

/// An ordinary reboot takes less than this.
const REBOOT: Duration = Duration::from_secs(300);
/// A process restarts in less than this. Absences that begin further apart are separate losses.
const PROCESS_RESTART: Duration = Duration::from_secs(5);

/// What the leader has observed of a member.
#[derive(Debug, Clone, Copy, Default)]
pub struct Observation {
    /// Whether it has shown that it works since the members last changed.
    pub is_working: bool,
    /// How long it has been down, or how long ago it left.
    pub absence: Duration,
}

/// How long an absence may last before the voters shrink. `absences` has one entry per absent voter.
fn absence_timeout(voters: usize, living: usize, absences: &[Duration]) -> Duration {
    let spread = absences.iter().max().zip(absences.iter().min()).map(|(first, last)| *first - *last);
    if living > voters / 2 + 1 {
        REBOOT
    } else if spread >= Some(PROCESS_RESTART) {
        PROCESS_RESTART
    } else {
        DOWN_LONG
    }
}

impl State {
    /// Whether a learner may get a vote. One that is leaving may stop at its deadline, before it is rid of that vote.
    pub fn may_gain_vote(&self, disk: RaftId) -> bool {
        let stays = |member: &Member| !self.extension.draining.contains(&member.incarnation);
        self.disk(disk).is_none_or(|(_, member)| stays(member)) || !self.living().any(|(_, m)| stays(m))
    }

    /// The members that may vote. A voter that has left is among them if the voters that are up are a majority
    /// without it. Otherwise the cluster can only continue by taking its vote.
    pub fn voting_members(
        &self,
        voters: &BTreeSet<RaftId>,
        observe: impl Fn(&NodeId) -> Observation,
    ) -> VecMap<NodeId, VotingMember> {
        let votes = |member: &Member| voters.contains(&member.raft_id);
        let living = self.living().filter(|(_, member)| votes(member)).count();
        let keeps_vote =
            |member: &Member| living > voters.len() / 2 && votes(member) && self.intent(member).is_some();
        let members = || {
            self.members.iter().filter(|(_, member)| member.standing != Standing::Left || keeps_vote(member))
        };
        let absent = members().filter(|(_, member)| votes(member) && member.standing != Standing::Up);
        let absent = Vec::from_iter(absent.map(|(node, _)| (observe(node).absence, node)));
        let absences = Vec::from_iter(absent.iter().map(|(absence, _)| *absence));
        let surplus = absent.iter().max().filter(|_| voters.len().is_multiple_of(2)).map(|(_, node)| *node);
        // Stable members are replaced as voters, not dropped, and are expected to return.
        let (replaceable, long) = match self.has_stable_member() {
            true => (DOWN_LONG, DOWN_LONG),
            false => (PROCESS_RESTART, absence_timeout(voters.len(), living, &absences)),
        };
        let describe = |(node, member): (&NodeId, &Member)| {
            let Observation { is_working, absence } = observe(node);
            let intent = self.intent(member);
            let health = match member.standing {
                Standing::Up if is_working => VoterHealth::Up,
                Standing::Up => VoterHealth::Coming,
                _ if intent == Some(Intent::Suspension) => VoterHealth::Down,
                _ if intent == Some(Intent::Removal) || absence >= long => VoterHealth::DownLong,
                standing
                    if surplus == Some(node) && (standing == Standing::Left || absence >= replaceable) =>
                {
                    VoterHealth::DownLong
                }
                _ if absence >= replaceable => VoterHealth::Replaceable,
                _ => VoterHealth::Down,
            };
            let zone = member.zone().unwrap_or_default().to_owned();
            (node.clone(), VotingMember { raft_id: member.raft_id, zone, health })
        };
        members().map(describe).collect_map()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_depends_on_the_margin_and_on_whether_losses_are_separate() {
        let wait = |voters: usize, absences: &[u64]| {
            let absences = Vec::from_iter(absences.iter().copied().map(Duration::from_secs));
            absence_timeout(voters, voters - absences.len(), &absences).as_secs()
        };
        assert_eq!([wait(5, &[8]), wait(11, &[90, 60, 30, 1])], [300; 2]);
        assert_eq!([wait(3, &[8]), wait(5, &[8, 7]), wait(11, &[30; 5])], [60; 3]);
        assert_eq!([wait(5, &[15, 1]), wait(11, &[30, 30, 30, 30, 1])], [5; 2]);
    }
}
