//! When a voter campaigns.
//!
//! Healthy peers keep their leases while a leader dies only if the next one is there soon: after the 300 to 600 ms of
//! the timing. openraft adds up two time outs, that of the leader's lease and one that it draws, and goes by the
//! shorter one also for how long a vote may take; on a slow disk that must not be short. So it is told long ones, and
//! its voters are told here when to campaign. It does so by itself only where that came to nothing.

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

use crate::canary::{Mistake, made};
use crate::clock::millis;
use crate::raft::consensus::Consensus;
use crate::raft::log_filter::quietly;
use crate::util::lock::lock;

/// After so many candidacies in vain the wait for the next one grows no more.
const MOST_IN_VAIN: u32 = 4;

/// What openraft is told, in milliseconds.
#[derive(Debug, PartialEq)]
pub(super) struct Pace {
    pub(super) heartbeat: u64,
    pub(super) timeout_min: u64,
    /// Also how long voters elect nobody else after they have heard their leader.
    pub(super) timeout_max: u64,
}

impl Pace {
    pub(super) fn of(shortest: Duration, longest: Duration) -> Self {
        let (min, max) = (millis(shortest), millis(longest));
        if made(Mistake::VoteTimeoutTooShort) {
            return Self { heartbeat: max / 4, timeout_min: max / 4 + 1, timeout_max: max / 2 };
        }
        let timeout_max = (max / 3 * 2).max(min.saturating_add(1));
        Self { heartbeat: (max / 4).min(min / 2).max(1), timeout_min: min, timeout_max }
    }
}

/// When a voter heard its leader last. Clones share it.
#[derive(Clone)]
pub(super) struct LeaderContact(Arc<Mutex<Instant>>);

impl Default for LeaderContact {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }
}

impl LeaderContact {
    /// Now.
    pub(super) fn note(&self) {
        *lock(&self.0) = Instant::now();
    }

    fn last(&self) -> Instant {
        *lock(&self.0)
    }
}

impl Consensus {
    /// Campaigns when the leader has been silent for that long. Runs beside consensus for as long as that does.
    pub(crate) async fn campaign(self, shortest: Duration, longest: Duration) {
        // Before, nobody would vote.
        let lease = Duration::from_millis(Pace::of(shortest, longest).timeout_max);
        loop {
            let (is_due, id, term) = {
                let metrics = self.raft().server_metrics();
                let seen = metrics.borrow_watched();
                let votes = seen.membership_config.voter_ids().any(|voter| voter == seen.id);
                let follows = seen.state == ServerState::Follower && seen.current_leader.is_some();
                (votes && follows, seen.id, seen.vote.leader_id.term)
            };
            let due = self.heard().last() + lease + longest.saturating_sub(lease).mul_f64(share(id, term));
            if Instant::now() < due {
                sleep_until(due).await;
                continue;
            }
            if is_due && quietly(self.raft().trigger().elect(true)).await.is_err() {
                return;
            }
            // The next attempt is another wait away.
            self.heard().note();
        }
    }

    /// Gives a candidate the time that votes take on slow disks, and more each time, before it campaigns again. Runs
    /// beside consensus for as long as that does.
    pub(crate) async fn pace_candidates(self, shortest: Duration, longest: Duration) {
        let mut metrics = self.raft().server_metrics();
        let (mut in_vain, mut last) = (0, None);
        loop {
            let (candidate, leader, id) = {
                let seen = metrics.borrow_watched();
                let term = seen.vote.leader_id.term;
                ((seen.state == ServerState::Candidate).then_some(term), seen.current_leader, seen.id)
            };
            if leader.is_some() {
                in_vain = 0;
            }
            if let Some(term) = candidate.filter(|_| candidate != last) {
                last = candidate;
                in_vain = (in_vain + 1).min(MOST_IN_VAIN);
                self.raft().runtime_config().elect(false);
                let wait = shortest + longest.saturating_sub(shortest).mul_f64(share(id, term));
                let is_decided = async {
                    while metrics.borrow_watched().state == ServerState::Candidate {
                        if metrics.changed().await.is_err() {
                            return;
                        }
                    }
                };
                drop(timeout(wait * in_vain, is_decided).await);
                self.raft().runtime_config().elect(true);
                continue;
            }
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }
}

/// From 0 to 1, another one for each voter and term: two that campaign at the same moment do so once.
fn share(id: u64, term: u64) -> f64 {
    let mixed = (id ^ term.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 40) as f64 / f64::from(1 << 24)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_can_campaign_within_the_time_that_was_asked_for() {
        for (min, max) in [(300, 600), (1_500, 3_000), (1_000, 1_500), (200, 1_000), (4_000, 4_100)] {
            let pace = Pace::of(Duration::from_millis(min), Duration::from_millis(max));
            assert!(pace.timeout_min == min && pace.timeout_max <= max, "{min}, {max}: {pace:?}");
            assert!(pace.heartbeat * 2 <= pace.timeout_max, "{min}, {max}: one may be lost: {pace:?}");
        }
    }

    #[test]
    fn voters_wait_for_different_times() {
        for term in 1..200 {
            let shares = [0, 5, 7, 300].map(|id| share(id, term));
            assert!(shares.iter().all(|share| (0.0..=1.0).contains(share)), "{shares:?}");
            let differ = |a: f64, b: f64| (a - b).abs() > 0.001;
            assert!(differ(shares[0], shares[1]) && differ(shares[1], shares[2]), "term {term}: {shares:?}");
        }
    }
}
