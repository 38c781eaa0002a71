//! The savepoints for which a departing peer waits.
//!
//! The first is taken while its actors still run, so it costs no availability. If every member is leaving, a second one
//! follows their final checkpoints, because their disks may never return.

use futures_util::{FutureExt, StreamExt, stream};
use std::future::ready;
use tokio::time::{Instant, sleep, timeout_at};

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

impl Shared {
    /// Waits for a fresh savepoint, because a machine that gets notice is rarely the only one. It also waits if
    /// its own requests to the store are failing: the outage may be brief, or may not affect the leader.
    pub(crate) async fn savepoint_before_leaving(&self, end: Instant) {
        if let Some(savepoints) = self.savepoints.as_ref().filter(|_| self.own.admission().is_some()) {
            self.departure_savepoint(savepoints, self.applied_index() + 1, end).await;
        }
    }

    /// The same for a departure that continues with [`Shared::last_savepoint`]. It returns early, with true, once all
    /// members are leaving. The leader completes this savepoint anyway.
    pub(crate) async fn first_savepoint(&self, end: Instant) -> bool {
        let Some(savepoints) = self.savepoints.as_ref() else { return false };
        *lock(&savepoints.departure) = DepartureStage::Saving;
        let all_leave = self.until_stages(|stage| stage != DepartureStage::Staying, |_| {});
        tokio::select! {
            biased;
            () = self.savepoint_before_leaving(end) => false,
            _ = all_leave, if self.can_take_last_savepoint() => true,
        }
    }

    /// Whether this peer's departure may end with [`Shared::last_savepoint`]. Members of earlier releases cannot say
    /// whether they stay.
    pub(crate) fn can_take_last_savepoint(&self) -> bool {
        let is_possible = |savepoints: &PeerSavepoints, s: &State| {
            s.extension.level >= Level::MAJORITIES && s.savepoint_obstacle(&savepoints.settings).is_none()
        };
        self.savepoints.as_ref().is_some_and(|it| self.own.state(|s| is_possible(it, s)) == Some(true))
    }

    /// Waits for a savepoint with the final checkpoints of all members, if they all leave. This peer must have written
    /// its own. `all_leave` says that the others need not be asked again.
    pub(crate) async fn last_savepoint(&self, all_leave: bool, end: Instant) {
        let Some(savepoints) = self.savepoints.as_ref() else { return };
        // Without a majority, the first savepoint has failed, too.
        if !all_leave
            && (!self.gate.is_open() || timeout_at(end, self.does_any_member_stay()).await != Ok(false))
        {
            return;
        }
        let (wait, mut awaited) = (self.own.waits.track(), String::new());
        let mut wait_for = |what: String| {
            // No process gives up on this kind of blocker.
            let advice = "All peers are leaving. This one waits for at most three quarters of its deadline.";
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
            return warn_of_missing_savepoint(
                &self.own.node,
                &format!("the wait for {awaited} has timed out"),
            );
        };
        wait_for("the upload of the last savepoint".into());
        self.departure_savepoint(savepoints, index, end).await;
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
        let poll = |node: NodeId| {
            let is_up = move |node: &NodeId| {
                self.own.state(|s| s.members.get(node).is_some_and(|m| m.standing == Standing::Up))
                    == Some(true)
            };
            async move {
                while is_up(&node) {
                    match self.ask_stage(&node).await {
                        Some(DepartureStage::Saved(index)) => return index,
                        Some(stage) if is_reached(stage) => return 0,
                        _ => sleep(self.own.timing.heartbeat / 2).await,
                    }
                }
                0
            }
            .boxed()
        };
        let members = self.other_living_members();
        let mut indexes = stream::iter(members.clone()).map(poll).buffered(CONCURRENT_QUESTIONS);
        let mut last = 0;
        for node in &members {
            note(node);
            last = last.max(indexes.next().await.unwrap_or_default());
        }
        last
    }

    /// Waits for a savepoint at this log index or a later one, and warns if there is none.
    async fn departure_savepoint(&self, savepoints: &PeerSavepoints, index: u64, end: Instant) {
        let (mut download, mut why) = (DownloadWatch::default(), "there was not enough time".to_owned());
        let (wait, mut failures) = (self.own.waits.track(), 0);
        while failures < ATTEMPTS_BEFORE_LEAVING {
            match timeout_at(end, self.savepoint_from(savepoints, index, true)).await {
                Ok(Ok(_)) => return,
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
