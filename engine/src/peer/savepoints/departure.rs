//! The savepoints for which a departing peer waits.
//!
//! The first is taken while its actors still run, so it costs no availability. If every member is leaving, a second one
//! follows their final checkpoints, because their disks may never return.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};

use crate::id::NodeId;
use crate::peer::own_process::waits::WaitCause;
use crate::peer::savepoints::request::{DownloadWatch, NoSavepoint, download_wait};
use crate::peer::savepoints::{LOCATION_PROBLEM, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::level::Level;
use crate::protocol::state::State;
use crate::report::BlockerKind;
use crate::transport::Lane;
use crate::util::lock::lock;
use crate::wire::{Answer, DepartureStage, Request};

/// How many failed attempts a departing peer waits for. The departure of another peer can make one fail. Errors of the
/// store and unfinished downloads do not count, because attempts fail quickly while those last.
const ATTEMPTS_BEFORE_LEAVING: usize = 2;

impl Shared {
    /// Waits for a fresh savepoint, because a machine that gets notice is rarely the only one. It also waits if
    /// its own requests to the store are failing: the outage may be brief, or may not affect the leader. Returns
    /// whether there is one.
    pub(crate) async fn savepoint_before_leaving(&self, end: Instant) -> bool {
        let Some(savepoints) = self.savepoints.as_ref().filter(|_| self.own.admission().is_some()) else {
            return false;
        };
        *lock(&savepoints.departure) = DepartureStage::Saving;
        self.departure_savepoint(savepoints, self.applied_index() + 1, end).await
    }

    /// Waits for a savepoint with the final checkpoints of all members, unless one of them stays. This peer must have
    /// written its own.
    pub(crate) async fn savepoint_if_all_leave(&self, end: Instant) {
        // Members of earlier releases cannot say whether they stay.
        let can_ask = self.own.state(|s| s.extension.level >= Level::MAJORITIES) == Some(true);
        let Some(savepoints) = self.savepoints.as_ref().filter(|_| can_ask) else { return };
        // Only the leader is certain to have applied this peer's last checkpoints.
        if self.reads.catch_up(end.min(Instant::now() + self.own.answer_timeout())).await.is_err() {
            return;
        }
        let own = self.applied_index();
        *lock(&savepoints.departure) = DepartureStage::Saved(own);
        match timeout_at(end, self.last_final_index(own)).await {
            Ok(Some(index)) => drop(self.departure_savepoint(savepoints, index, end).await),
            Ok(None) => {}
            Err(_) => {
                warn_of_missing_savepoint(&self.own.node, "another peer has not saved its actors in time")
            }
        }
    }

    pub(crate) fn departure_stage(&self) -> DepartureStage {
        self.savepoints.as_ref().map_or(DepartureStage::Staying, |savepoints| *lock(&savepoints.departure))
    }

    /// Waits until every member that is up has written its final checkpoints, and returns the log index of the last.
    /// All of them thus wait for the same savepoint. Returns `None` as soon as one stays.
    async fn last_final_index(&self, own: u64) -> Option<u64> {
        let ask = async |node: NodeId| {
            let member = self.rpc.dest_of(&node)?;
            self.rpc.ask(&member, &Request::DepartureStage, Lane::Control, self.own.lease()).await.ok()
        };
        let others = |s: &State| {
            Vec::from_iter(s.living().map(|(node, _)| node.clone()).filter(|node| *node != self.own.node))
        };
        loop {
            let mut answers = FuturesUnordered::from_iter(self.own.state(others)?.into_iter().map(ask));
            let mut last = Some(own);
            while let Some(answer) = answers.next().await {
                last = match answer {
                    Some(Answer::DepartureStage(DepartureStage::Staying)) => return None,
                    Some(Answer::DepartureStage(DepartureStage::Saved(index))) => {
                        last.map(|it| it.max(index))
                    }
                    _ => None,
                };
            }
            if last.is_some() {
                return last;
            }
            sleep(self.own.timing.heartbeat / 2).await;
        }
    }

    /// Waits for a savepoint at this log index or a later one, and warns if there is none.
    async fn departure_savepoint(&self, savepoints: &PeerSavepoints, index: u64, end: Instant) -> bool {
        let (mut download, mut why) = (DownloadWatch::default(), "there was not enough time".to_owned());
        let (wait, mut failures) = (self.own.waits.track(), 0);
        while failures < ATTEMPTS_BEFORE_LEAVING {
            match timeout_at(end, self.savepoint_from(savepoints, index, true)).await {
                Ok(Ok(_)) => return true,
                Ok(Err(NoSavepoint::Impossible(obstacle))) => {
                    why = obstacle;
                    break;
                }
                Ok(Err(NoSavepoint::AttemptFailed(error))) => why = error,
                Err(_) => break,
            }
            if download.is_progressing(&why) && self.space_wait().is_none() {
                wait.set(download_wait(&why));
                continue;
            }
            failures += usize::from(!why.contains(LOCATION_PROBLEM));
            // No process gives up on this kind of blocker.
            let advice = "Fix the savepoint location. Otherwise this process leaves without it.";
            wait.set(WaitCause::new(BlockerKind::SlowTask, format!("a last savepoint ({why})"), advice));
        }
        warn_of_missing_savepoint(&self.own.node, &why);
        false
    }
}

fn warn_of_missing_savepoint(node: &NodeId, why: &str) {
    crate::warn!(
        %node, why,
        advice = "if all disks are lost, the work since the previous savepoint is repeated; keep the \
         data directories, and check the location or raise `leave-within`",
        "leaving without a new savepoint"
    );
}
