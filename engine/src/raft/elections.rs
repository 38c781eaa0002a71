//! Runs elections by the rules of `protocol::election_timer`.
//!
//! openraft's timeouts are fixed, so it campaigns by itself only where no other voter matters. It is given the shortest
//! timeouts, and this module applies the longer ones.

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout};

use crate::clock::{Mono, millis};
use crate::id::RaftId;
use crate::protocol::election_timer::{ElectionTimeouts, ElectionTimer};
use crate::raft::consensus::{Consensus, ConsensusConfig};
use crate::raft::log_filter::quietly;
use crate::raft::types::{LogId, TypeConfig};
use crate::util::lock::lock;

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
        let timeout_max = (max / 3 * 2).max(min.saturating_add(1));
        Self { heartbeat: (max / 4).min(min / 2).max(1), timeout_min: min, timeout_max }
    }
}

/// A voter's timer with its clock. Clones share it.
#[derive(Clone)]
pub(super) struct SharedTimer {
    timer: Arc<Mutex<ElectionTimer>>,
    /// The highest term in which a leader was heard, and that leader.
    heard: Arc<Mutex<Option<(u64, RaftId)>>>,
    started: Instant,
    heartbeat: Duration,
}

impl SharedTimer {
    pub(super) fn new(config: &ConsensusConfig) -> Self {
        let (shortest, longest) = (config.election_min, config.election_max);
        let pace = Pace::of(shortest, longest);
        let timeouts =
            ElectionTimeouts { shortest, after_leader: Duration::from_millis(pace.timeout_max), longest };
        Self {
            timer: Arc::new(Mutex::new(ElectionTimer::new(timeouts, config.id.0, Mono(0)))),
            heard: Arc::default(),
            started: Instant::now(),
            heartbeat: Duration::from_millis(pace.heartbeat),
        }
    }

    pub(super) fn with<T>(&self, step: impl FnOnce(&mut ElectionTimer, Mono) -> T) -> T {
        step(&mut lock(&self.timer), Mono(0) + self.started.elapsed())
    }
}

/// The term of an entry, or 0.
fn term_of(entry: Option<LogId>) -> u64 {
    entry.map_or(0, |id| *id.leader_id)
}

impl Consensus {
    /// A request counts when it arrives: the time that this voter's disk takes is not the leader's silence.
    pub(super) fn hear_leader(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let (leader, timer) = (request.vote.leader_id, self.timer());
        timer.with(|timer, now| timer.hear_leader(leader.term, term_of(request.leader_commit), now));
        let mut heard = lock(&timer.heard);
        *heard = (*heard).max(Some((leader.term, RaftId(leader.voted_for))));
    }

    /// Like [`Consensus::leader`], but includes a new leader while this voter's disk is still storing its term.
    pub(crate) fn newest_leader(&self) -> Option<RaftId> {
        let heard = *lock(&self.timer().heard);
        let metrics = self.raft().metrics();
        let seen = metrics.borrow_watched();
        let newer = heard.filter(|(term, _)| *term >= seen.current_term).map(|(_, leader)| leader);
        newer.or(seen.current_leader.map(RaftId))
    }

    /// Whether another leader was heard. A leader with a slow disk hears it long before it has stored that term.
    pub(crate) fn knows_other_leader(&self) -> bool {
        self.newest_leader().is_some_and(|leader| leader != self.id())
    }

    /// Campaigns when the leader is silent, and pauses the heartbeats of a leader that no quorum answers. Runs beside
    /// consensus for as long as that does.
    pub(crate) async fn run_elections(self) {
        let (timer, switches) = (self.timer(), self.raft().runtime_config());
        let (mut server, mut acked_before) = (self.raft().server_metrics(), None);
        let mut slept = Duration::ZERO;
        loop {
            let (leads, is_sole, term, committed, acked) = {
                let metrics = self.raft().metrics();
                let seen = metrics.borrow_watched();
                let is_sole = seen.membership_config.voter_ids().eq([seen.id]);
                let acked = seen.last_quorum_acked.map(|at| at.into_inner());
                (seen.state == ServerState::Leader, is_sole, seen.current_term, seen.local_committed, acked)
            };
            // A leader campaigns after a transfer has failed.
            switches.elect(leads || is_sole);
            let doublings = self.applied().read(|s| s.extension.lease_doublings);
            let is_answered =
                is_sole || (std::mem::replace(&mut acked_before, acked) != acked && acked.is_some());
            let (is_due, wait) = timer.with(|it, now| {
                it.note_lease(doublings);
                if leads && is_answered {
                    it.hear_leader(term, term_of(committed), now);
                }
                switches.heartbeat(!leads || it.sends_heartbeats(term, (!is_answered).then_some(slept), now));
                let is_due = !leads && !is_sole && it.take_campaign(now);
                (is_due, if leads || is_sole { timer.heartbeat } else { it.next_check(now) })
            });
            if is_due && quietly(self.raft().trigger().elect(true)).await.is_err() {
                return;
            }
            let began = Instant::now();
            if matches!(timeout(wait, server.changed()).await, Ok(Err(_))) {
                return;
            }
            slept = began.elapsed().min(wait);
            if began.elapsed() > wait + timer.heartbeat {
                timer.with(ElectionTimer::note_stall);
            }
        }
    }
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
}
