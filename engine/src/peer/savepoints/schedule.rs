//! When the leader takes savepoints, and what it does with their outcome.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::clock::Mono;
use crate::limits::MAX_OBSTACLE_BYTES;
use crate::peer::savepoints::attempt::{SavepointOccasion, unfinished_cut};
use crate::peer::savepoints::{CRASH_LOOP_RECOVERIES, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::command::{Command, Response};
use crate::protocol::savepoint::NOT_DOWNLOADED;
use crate::raft::Consensus;
use crate::util::backoff::backoff;
use crate::util::lock::lock;

/// When the leader of one term takes its next savepoint.
struct SavepointSchedule {
    term: u64,
    /// When the next periodic savepoint is due, and the earliest time for a requested one.
    periodic_at: Mono,
    requested_at: Mono,
    /// The configured interval. In a crash loop, it starts shorter and doubles with each savepoint.
    interval: Duration,
    failures: u32,
}

impl Shared {
    /// Takes savepoints whenever this peer leads.
    pub(super) async fn take_savepoints(self: Arc<Self>, savepoints: Arc<PeerSavepoints>) {
        let mut current: Option<SavepointSchedule> = None;
        loop {
            drop(tokio::time::timeout(self.own.timing.lease / 4, savepoints.is_requested.notified()).await);
            let requested = std::mem::take(&mut *lock(&savepoints.requested));
            let Some((consensus, term)) = self.leading() else { continue };
            let (cluster, newest, is_possible) = consensus.applied().read(|s| {
                let newest = s.newest_savepoint(&savepoints.settings);
                let is_possible =
                    s.savepoint_obstacle(&savepoints.settings).is_none() && s.living().next().is_some();
                (s.cluster.as_ref().map(|(id, _)| *id), newest.map(|newest| newest.index), is_possible)
            });
            let Some(cluster) = cluster.filter(|_| is_possible) else { continue };
            current.take_if(|schedule| schedule.term != term);
            let schedule = current.get_or_insert_with(|| self.first_schedule(&savepoints, term, newest));
            let began = self.own.now();
            let is_wanted = |index: Option<u64>| began >= schedule.requested_at && index > newest;
            let is_periodic = (began >= schedule.periodic_at
                && !savepoints.is_finished.load(Ordering::Relaxed))
                || (began >= schedule.requested_at && unfinished_cut(&consensus).is_some());
            let is_for_departure = !is_periodic && !is_wanted(requested.others);
            if is_for_departure && !is_wanted(requested.for_departures) {
                continue;
            }
            let ended = self
                .take_one(&savepoints, &consensus, SavepointOccasion { cluster, term, is_for_departure })
                .await;
            let (now, lease) = (self.own.now(), self.own.timing.lease);
            if matches!(ended, Some((_, true))) {
                if !is_for_departure {
                    schedule.interval = schedule.interval.saturating_mul(2).min(savepoints.every);
                    // At most half of the time is spent on periodic uploads.
                    schedule.periodic_at = began + schedule.interval.max(now.since(began) * 2);
                }
                (schedule.requested_at, schedule.failures) = (now, 0);
            } else {
                schedule.periodic_at = now + backoff((lease, savepoints.every), schedule.failures);
                (schedule.requested_at, schedule.failures) =
                    (now + lease / 2, schedule.failures.saturating_add(1));
            }
            if let Some(ended) = ended {
                self.request_prune(&savepoints, cluster, ended).await;
            }
        }
    }

    /// The consensus and its term, if this peer is a member and a leader that a majority follows.
    pub(super) fn leading(&self) -> Option<(Consensus, u64)> {
        let consensus = self.own.consensus().filter(|consensus| consensus.leads())?;
        let is_ready = self.leader.leadership.is_followed_now();
        let is_member = self.own.admission().is_some() && !self.own.phase.borrow().is_over();
        let term = consensus.view().term;
        (is_ready && is_member).then_some((consensus, term))
    }

    fn first_schedule(
        &self,
        savepoints: &PeerSavepoints,
        term: u64,
        newest: Option<u64>,
    ) -> SavepointSchedule {
        let now = self.own.now();
        // A restored cluster first has to download its checkpoints, so its interval starts with the generation.
        let is_restored = self.own.state(|s| s.extension.savepoints.origin.is_some()) == Some(true);
        let age = newest
            .and_then(|index| self.downtime.age(index, now).or(is_restored.then(|| self.downtime.span(now))));
        // The count includes this generation.
        let recoveries =
            newest.map_or(0, |index| savepoints.generations.known(|all| all.recoveries_since(index)));
        let interval = if recoveries > CRASH_LOOP_RECOVERIES {
            self.own.timing.lease.min(savepoints.every)
        } else {
            savepoints.every
        };
        let wait = age.map_or(Duration::ZERO, |age| interval.saturating_sub(age));
        SavepointSchedule { term, periodic_at: now + wait, requested_at: now, interval, failures: 0 }
    }

    /// Makes one attempt. Returns the index of the entry that ended it and whether it succeeded, unless this peer has
    /// ceased to lead.
    async fn take_one(
        self: &Arc<Self>,
        savepoints: &PeerSavepoints,
        consensus: &Consensus,
        occasion: SavepointOccasion,
    ) -> Option<(u64, bool)> {
        let (began, node, term) = (self.own.now(), &self.own.node, occasion.term);
        let leads = || consensus.leads() && consensus.view().term == term;
        let deposed = async { while self.own.pause(self.own.timing.heartbeat).await && leads() {} };
        let take = async {
            let mut outcome = self.attempt_savepoint(savepoints, consensus, occasion).await;
            let before = consensus.applied().read(|s| s.extension.savepoints.failure.clone());
            match &mut outcome {
                Ok(taken) => {
                    let took = self.own.now().since(began);
                    crate::info!(%node, name = taken.name, bytes = taken.bytes, ?took, "took a savepoint");
                }
                Err(why) => {
                    why.truncate(why.floor_char_boundary(MAX_OBSTACLE_BYTES));
                    // A download is expected after a recovery, and `watch_store` warns of a long one.
                    if !why.ends_with(NOT_DOWNLOADED) && before.is_none_or(|(_, before)| before != *why) {
                        crate::warn!(
                            %node, why = why.as_str(),
                            advice = "unless a machine has just been lost, fix the cause; until a retry \
                             succeeds, a recovery would roll back more and more work",
                            "could not take a savepoint"
                        );
                    }
                }
            }
            let has_succeeded = outcome.is_ok();
            match self.propose_while_leading(consensus, Command::EndSavepoint { term, outcome }).await {
                Ok((index, Response::Done)) => Some((index, has_succeeded)),
                _ => None,
            }
        };
        tokio::select! {
            biased;
            ended = take => ended,
            () = deposed => None,
        }
    }
}
