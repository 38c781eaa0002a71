//! Finalizes an upgrade. `protocol/upgrade` has the rules.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use standin_core::NodeIdExt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout_at};

use crate::clock::moment;
use crate::error::{CallError, Reason, unavailable};
use crate::id::NodeId;
use crate::limits::{DEFAULT_CALL_DEADLINE, JOIN_DEADLINE};
use crate::peer::Peer;
use crate::peer::shared::Shared;
use crate::protocol::lease::AdmissionDecision;
use crate::protocol::upgrade::Finalization;
use crate::transport::Lane;
use crate::wire::{Answer, Request};

/// An error names at most this many of the members that prevent finalizing.
const BLOCKERS_NAMED: usize = 8;

impl Peer {
    /// Returns the lowest and the highest [program number](crate::Builder::program) among the members that have not
    /// left. Before this peer has joined, both values are its own program number.
    ///
    /// During a rolling upgrade, check the lowest number before you call an actor with a new type of message.
    pub fn programs(&self) -> RangeInclusive<u64> {
        let own = self.shared.software.program;
        self.shared.own.state(|s| s.programs()).flatten().unwrap_or(own..=own)
    }

    /// Makes an upgrade permanent. The cluster starts to use the formats of the release that its members run, and from
    /// then on refuses older releases and older programs. Until then, members can roll back to their old version.
    ///
    /// This method does nothing if there is no upgrade to finalize.
    ///
    /// # Errors
    /// Returns a [`CallError`] if no leader answers, or if members are down or still run an older version. The error
    /// names those members. It is safe to retry.
    pub async fn finalize_upgrade(&self) -> Result<(), CallError> {
        let (shared, end) = (&self.shared, moment(DEFAULT_CALL_DEADLINE));
        loop {
            shared.own.check_usable()?;
            match timeout_at(end, shared.ask_to_finalize()).await {
                Ok(Some(Answer::Ordered)) => {
                    // The upgrade is final even if this peer is slow to see it.
                    drop(shared.reads.catch_up(end).await);
                    return Ok(());
                }
                Ok(Some(Answer::Refused(why))) => return Err(unavailable(why)),
                _ if Instant::now() >= end => {
                    let why = "no leader has confirmed that the upgrade is finalized".into();
                    return Err(CallError::unknown(Reason::Unavailable(why)));
                }
                _ => sleep(shared.own.timing.heartbeat).await,
            }
        }
    }
}

impl Shared {
    fn ask_to_finalize(self: &Arc<Self>) -> BoxFuture<'_, Option<Answer>> {
        async move {
            let consensus = self.own.consensus()?;
            if consensus.leads() {
                // A task of its own, so that the lock is held until the entry is applied even if the caller gives up.
                let shared = self.clone();
                return self.own.control.spawn(async move { shared.on_finalize().await }).await.ok();
            }
            let leader = self.rpc.dests_of_disk(consensus.leader()?).into_iter().next()?;
            self.rpc.ask(&leader, &Request::Finalize, Lane::Control, JOIN_DEADLINE).await.ok()
        }
        .boxed()
    }

    /// What finalizing would do now, as far as this peer knows.
    pub(crate) fn finalization(&self) -> Option<Finalization> {
        let consensus = self.own.consensus()?;
        let configuration = consensus.view().configuration;
        Some(consensus.applied().read(|s| s.finalization(|disk| configuration.has(disk))))
    }

    /// Waits briefly for a heartbeat from every member that is up. One that has just died still counts as up.
    async fn all_members_answer(&self) -> bool {
        let (asked, heartbeat) = (self.own.now(), self.own.timing.heartbeat);
        let end = moment(heartbeat * 2);
        let up: Vec<NodeId> =
            self.own.state(|s| s.living().map(|(node, _)| node.clone()).collect()).unwrap_or_default();
        while !up.iter().all(|node| self.leader.leadership.has_heard_since(node, asked)) {
            if Instant::now() >= end {
                return false;
            }
            sleep(heartbeat / 4).await;
        }
        true
    }

    /// The leader's side of [`Peer::finalize_upgrade`].
    pub(crate) async fn on_finalize(&self) -> Answer {
        if self.finalization().is_some_and(|plan| plan.next.is_some()) && !self.all_members_answer().await {
            // The caller asks again, until the silent member answers or is marked down.
            return Answer::Unknown;
        }
        // An older process must not be admitted between the check and the entry, which it could not read.
        let Ok(_no_admissions) = timeout_at(moment(JOIN_DEADLINE), self.joining.admissions.write()).await
        else {
            return Answer::Unknown;
        };
        if self.reads.confirm_leadership(JOIN_DEADLINE / 2).await.is_err() {
            return Answer::NotLeader;
        }
        loop {
            // A leader that is ready has applied the admissions of all earlier leaders.
            let readiness = self.leader.leadership.admission(&NodeId::provisional(0));
            let (Some(AdmissionDecision::Free { .. }), Some(consensus), Some(plan)) =
                (readiness, self.own.consensus(), self.finalization())
            else {
                return Answer::NotLeader;
            };
            if !plan.blockers.is_empty() && consensus.applied().read(|s| s.is_upgrade_pending()) {
                return Answer::Refused(refusal(&plan));
            }
            let Some(command) = plan.next else { return Answer::Ordered };
            crate::info!(node = %self.own.node, step = %command, "finalizing an upgrade");
            if consensus.propose(command).await.is_err() {
                return Answer::Unknown;
            }
        }
    }
}

fn refusal(plan: &Finalization) -> String {
    let named = plan.blockers.iter().take(BLOCKERS_NAMED).map(|(node, why)| format!("{node} {why}"));
    let more = plan.blockers.len().checked_sub(BLOCKERS_NAMED).filter(|more| *more > 0);
    let reasons: Vec<String> = named.chain(more.map(|more| format!("and {more} more members"))).collect();
    format!("the upgrade is not finalized: {}", reasons.join("; "))
}
