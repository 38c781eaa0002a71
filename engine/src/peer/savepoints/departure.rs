//! The savepoints for which a departing peer waits.
//!
//! The first is taken while its actors still run, so it costs no availability. If every member is leaving, a second one
//! follows their final checkpoints, because their disks may never return.
//!
//! Unless its job has finished, every departure passes through [`Shared::last_savepoint`], which has three outcomes:
//! another member stays and does the same when it leaves, a savepoint has every confirmed call, or the user is alerted.

use futures_util::{FutureExt, StreamExt, stream};
use std::future::ready;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

use crate::clock::moment;
use crate::id::NodeId;
use crate::peer::own_process::waits::WaitCause;
use crate::peer::savepoints::request::{DownloadWatch, NoSavepoint, download_wait};
use crate::peer::savepoints::{LOCATION_PROBLEM, PeerSavepoints};
use crate::peer::shared::Shared;
use crate::protocol::level::Level;
use crate::protocol::state::{Standing, State};
use crate::report::BlockerKind;
use crate::transport::Lane;
use crate::util::lock::lock;
use crate::wire::{Answer, DepartureStage, Request};

/// How many failed attempts a departing peer waits for. The departure of another peer can make one fail. Errors of the
/// store and unfinished downloads do not count, because attempts fail quickly while those last.
const ATTEMPTS_BEFORE_LEAVING: usize = 2;
/// How many members a departing peer asks about their departures concurrently.
const CONCURRENT_QUESTIONS: usize = 16;

/// An attempt gives way to the last savepoint only if the remaining time is this many times its age. If an older one
/// were abandoned, there might be time for neither.
const RESTART_FACTOR: u32 = 4;

/// How the wait for the first savepoint has ended.
pub(crate) enum FirstSavepoint {
    /// All members are leaving. The leader continues its attempt meanwhile.
    AllLeave,
    Taken,
    Missing(String),
}

/// The savepoint for which this peer waits after the final checkpoints of all members.
#[derive(Clone, Copy)]
pub(super) struct LastSavepointRequest {
    index: u64,
    end: Instant,
}

impl PeerSavepoints {
    /// Completes if the leader should abandon the attempt that began at this log index and time, because the last
    /// savepoint would otherwise have to wait for it.
    pub(super) async fn until_outdated(&self, index: u64, began: Instant) {
        let supersedes = |last: LastSavepointRequest| {
            last.index > index && Instant::now() + began.elapsed() * RESTART_FACTOR < last.end
        };
        let mut requests = self.last_request.subscribe();
        drop(requests.wait_for(|last| last.is_some_and(supersedes)).await);
    }
}

impl Shared {
    /// Waits for a fresh savepoint, because a machine that gets notice is rarely the only one. It also waits if
    /// its own requests to the store are failing: the outage may be brief, or may not affect the leader.
    ///
    /// Returns `None` if this peer has no part in savepoints.
    pub(crate) async fn first_savepoint(&self, end: Instant) -> Option<FirstSavepoint> {
        let savepoints = self.savepoints.as_ref().filter(|_| self.own.admission().is_some())?;
        *lock(&savepoints.departure) = DepartureStage::Saving;
        let all_leave = self.until_stages(|stage| stage != DepartureStage::Staying, |_| {});
        Some(tokio::select! {
            biased;
            outcome = self.departure_savepoint(savepoints, self.applied_index() + 1, end) => {
                outcome.map_or_else(FirstSavepoint::Missing, |()| FirstSavepoint::Taken)
            }
            _ = all_leave => FirstSavepoint::AllLeave,
        })
    }

    /// Waits for a savepoint with the final checkpoints of all members, if they all leave. This peer must have written
    /// its own, and must start no more actors. Alerts the user if the departure lacks its savepoint.
    pub(crate) async fn last_savepoint(&self, first: FirstSavepoint, end: Instant) {
        let Some(savepoints) = self.savepoints.as_ref() else { return };
        let has_obstacle = self.own.state(|s| s.savepoint_obstacle(&savepoints.settings)).flatten().is_some();
        let any_stays = || timeout_at(end, self.does_any_member_stay()).map(|stays| stays == Ok(true));
        let outcome = match first {
            FirstSavepoint::Taken if any_stays().await => Ok(()),
            FirstSavepoint::Missing(why) if has_obstacle || !self.gate.is_open() || any_stays().await => {
                Err(why)
            }
            _ => self.save_stopped_cluster(savepoints, end).await,
        };
        if let Err(why) = outcome {
            crate::alert!(
                node = %self.own.node, why,
                advice = "if no other peer stays, keep the data directories, which then have the only copy of the work \
                 since the previous savepoint; check the location, or raise `leave-within`",
                "leaving without a new savepoint"
            );
        }
    }

    async fn save_stopped_cluster(&self, savepoints: &PeerSavepoints, end: Instant) -> Result<(), String> {
        // An actor that has missed its final checkpoint could still confirm a call, which the savepoint would lack.
        self.hosting.host.stop_all();
        let (wait, mut awaited) = (self.own.waits.track(), String::new());
        let mut wait_for = |what: String| {
            // No process gives up on this kind of blocker.
            let advice = "All peers are leaving. This one stops waiting before its deadline.";
            wait.set(WaitCause::new(BlockerKind::SlowTask, what.clone(), advice));
            awaited = what;
        };
        wait_for("a majority for the last savepoint".into());
        // All peers thus wait for the same savepoint.
        let last_index = async {
            // Only the leader is certain to have applied this peer's last checkpoints.
            self.reads.catch_up(end).await.ok()?;
            let own = self.applied_index();
            *lock(&savepoints.departure) = DepartureStage::Saved(own);
            let note = |node: &NodeId| wait_for(format!("the final checkpoints of {node}"));
            let others = self.until_stages(|stage| stage != DepartureStage::Saving, note).await;
            Some(own.max(others))
        };
        let Ok(Some(index)) = timeout_at(end, last_index).await else {
            return Err(format!("the wait for {awaited} has timed out"));
        };
        wait_for("the upload of the last savepoint".into());
        savepoints.last_request.send_replace(Some(LastSavepointRequest { index, end }));
        self.departure_savepoint(savepoints, index, end).await
    }

    pub(crate) fn departure_stage(&self) -> DepartureStage {
        self.savepoints.as_ref().map_or(DepartureStage::Staying, |savepoints| *lock(&savepoints.departure))
    }

    fn other_living_members(&self) -> Vec<NodeId> {
        let others = |s: &State| {
            Vec::from_iter(s.living().map(|(node, _)| node.clone()).filter(|node| *node != self.own.node))
        };
        self.own.state(others).unwrap_or_default()
    }

    async fn ask_stage(&self, node: &NodeId) -> Option<DepartureStage> {
        let level = self.own.state(|s| Some(s.members.get(node)?.software().level))??;
        // An earlier release cannot say whether it stays.
        if level < Level::MAJORITIES.number() {
            return Some(DepartureStage::Staying);
        }
        let member = self.rpc.dest_of(node)?;
        match self.rpc.ask(&member, &Request::DepartureStage, Lane::Control, self.own.lease()).await {
            Ok(Answer::DepartureStage(stage)) => Some(stage),
            _ => None,
        }
    }

    async fn does_any_member_stay(&self) -> bool {
        let ask = |node: NodeId| async move { self.ask_stage(&node).await }.boxed();
        let stages =
            stream::iter(self.other_living_members()).map(ask).buffer_unordered(CONCURRENT_QUESTIONS);
        stages.any(|stage| ready(stage == Some(DepartureStage::Staying))).await
    }

    /// Waits until each other member has reached a stage, or is no longer up. `note` gets the member that is awaited.
    /// Returns the highest index of their final checkpoints.
    async fn until_stages(
        &self,
        is_reached: fn(DepartureStage) -> bool,
        mut note: impl FnMut(&NodeId),
    ) -> u64 {
        let poll = |node: NodeId| self.until_stage(node, is_reached).boxed();
        let members = self.other_living_members();
        let mut indexes = stream::iter(members.clone()).map(poll).buffered(CONCURRENT_QUESTIONS);
        let mut last = 0;
        for node in &members {
            note(node);
            last = last.max(indexes.next().await.unwrap_or_default());
        }
        last
    }

    /// [`Shared::until_stages`] for one member.
    async fn until_stage(&self, node: NodeId, is_reached: fn(DepartureStage) -> bool) -> u64 {
        let standing = |s: &State| s.members.get(&node).map(|m| m.standing);
        let poll = async {
            loop {
                match self.ask_stage(&node).await {
                    Some(DepartureStage::Saved(index)) => return index,
                    Some(stage) if is_reached(stage) => return 0,
                    _ => sleep(self.own.timing.heartbeat / 2).await,
                }
            }
        };
        tokio::select! {
            biased;
            () = self.own.wait_while(moment(Duration::MAX), |s| standing(s) == Some(Standing::Up)) => {
                // One that has left has seen to its savepoint. One that is down may have confirmed calls until now.
                let has_left = self.own.state(standing).flatten() == Some(Standing::Left);
                if has_left { 0 } else { self.applied_index() }
            }
            index = poll => index,
        }
    }

    /// Waits for a savepoint at this log index or a later one. The error says why there is none.
    async fn departure_savepoint(
        &self,
        savepoints: &PeerSavepoints,
        index: u64,
        end: Instant,
    ) -> Result<(), String> {
        let (mut download, mut why) = (DownloadWatch::default(), "there was not enough time".to_owned());
        let (wait, mut failures) = (self.own.waits.track(), 0);
        while failures < ATTEMPTS_BEFORE_LEAVING {
            match timeout_at(end, self.savepoint_from(savepoints, index, true)).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(NoSavepoint::Impossible(obstacle))) => return Err(obstacle),
                Ok(Err(NoSavepoint::AttemptFailed(error))) => why = error,
                Err(_) => break,
            }
            if download.is_progressing(&why) && self.space_wait().is_none() {
                wait.set(download_wait(&why));
                continue;
            }
            failures += usize::from(!why.contains(LOCATION_PROBLEM));
            // No process gives up on this kind of blocker.
            let advice = "Fix that cause if it lasts. Otherwise this process leaves without the savepoint.";
            wait.set(WaitCause::new(BlockerKind::SlowTask, format!("a last savepoint ({why})"), advice));
        }
        Err(why)
    }
}
