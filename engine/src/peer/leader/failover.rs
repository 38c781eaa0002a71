//! Lets others run the actors of nodes that have been away for long enough.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::clock::{Mono, millis};
use crate::id::NodeId;
use crate::limits::{MAX_LINES_PER_LOOK, TAKE_OVER_LOOK, TAKE_OVER_LOOK_SHARE};
use crate::peer::leader::Leader;
use crate::protocol::command::Command;
use crate::protocol::failover_delay::Vacancies;
use crate::raft::Consensus;
use crate::util::collections::VecMap;
use crate::util::lock::lock;

/// What one leader knows of them.
#[derive(Default)]
pub(crate) struct StandIns(Arc<Mutex<LookProgress>>);

#[derive(Default)]
struct LookProgress {
    /// Whether somebody looks through the directory, or a command is under way.
    is_busy: bool,
    /// The newest entry that the last look has certainly seen; none if it must be done again.
    looked_at: Option<u64>,
    next_look: Mono,
    earliest: VecMap<NodeId, u32>,
}

impl LookProgress {
    /// For whom others may stand in by now, and for how long it has been away.
    fn due(&self, away_for: impl Fn(&NodeId) -> Option<Duration>) -> Option<(NodeId, Duration)> {
        self.earliest.iter().find_map(|(node, after)| {
            let time = away_for(node)?;
            (time >= Duration::from_millis(u64::from(*after))).then(|| (node.clone(), time))
        })
    }

    /// Whether to look through the directory, where the newest entry that may matter is this one.
    fn is_outdated(&self, changed: u64, now: Mono) -> bool {
        self.looked_at != Some(changed) && now >= self.next_look
    }
}

impl StandIns {
    /// Looks what is due, and starts it.
    pub(crate) fn due(&self, leader: &Arc<Leader>, consensus: &Consensus, term: u64) {
        let (now, mut known) = (leader.own.now(), lock(&self.0));
        if known.is_busy || !leader.downtime.is_anybody_away() {
            return;
        }
        let (leader, consensus, this) = (leader.clone(), consensus.clone(), self.0.clone());
        if let Some((node, time)) = known.due(|node| leader.downtime.away_for(node, now)) {
            let incarnation = consensus.applied().read(|s| s.members.get(&node).map(|m| m.incarnation));
            let Some(incarnation) = incarnation else { return };
            known.is_busy = true;
            known.earliest.remove(&node);
            known.looked_at = None;
            let command = Command::TakeOver { node, incarnation, term, away_ms: millis(time) };
            leader.clone().own.spawn(async move {
                drop(consensus.propose(command).await);
                lock(&this).is_busy = false;
            });
        } else if known.is_outdated(consensus.applied().changed(), now) {
            known.is_busy = true;
            leader.clone().own.spawn(async move { look(&leader, &consensus, &this).await });
        }
    }
}

/// Looks through the directory, apart from all who keep leases.
async fn look(leader: &Leader, consensus: &Consensus, known: &Mutex<LookProgress>) {
    // First: what changes from here on is looked at again.
    let (begin, looked_at) = (leader.own.now(), consensus.applied().changed());
    let mut vacancies = Vacancies::default();
    while consensus.applied().read(|s| vacancies.look(s, MAX_LINES_PER_LOOK)) {
        tokio::task::yield_now().await;
    }
    let now = leader.own.now();
    let pause = (now.since(begin) * TAKE_OVER_LOOK_SHARE).max(TAKE_OVER_LOOK);
    *lock(known) = LookProgress {
        is_busy: false,
        looked_at: Some(looked_at),
        next_look: now + pause,
        earliest: vacancies.earliest(),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    #[test]
    fn a_leader_looks_again_only_after_a_change_and_not_all_the_time() {
        assert!(LookProgress::default().is_outdated(0, at(0)), "it has not looked yet");
        let known = LookProgress { looked_at: Some(7), next_look: at(5), ..LookProgress::default() };
        assert!(!known.is_outdated(7, at(3_600)), "nothing has changed");
        assert!(!known.is_outdated(8, at(4)), "it has only just looked");
        assert!(known.is_outdated(8, at(5)));
    }

    #[test]
    fn others_stand_in_for_who_is_away_for_long_enough() {
        let [a, b, c] = ["a", "b", "c"].map(|name| NodeId::new(name).unwrap());
        let earliest = [(a.clone(), 10_000), (b.clone(), 2_000), (c, 0)].into_iter().collect();
        let known = LookProgress { earliest, ..LookProgress::default() };
        let due = |a_away: u64, b_away: u64| {
            let away = BTreeMap::from([(&a, a_away), (&b, b_away)]);
            known.due(|node| away.get(node).map(|seconds| Duration::from_secs(*seconds)))
        };
        assert_eq!(due(2, 1), None);
        assert_eq!(due(3, 2), Some((b.clone(), Duration::from_secs(2))));
        assert_eq!(due(10, 0), Some((a.clone(), Duration::from_secs(10))));
    }
}
