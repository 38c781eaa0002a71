//! What people and programs ask who run a cluster, or look at it.

use serde::de::DeserializeOwned;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

use crate::client::Client;
use crate::client::protocol::{EventCursor, Events, Question};
use crate::clock::{millis, moment};
use crate::error::{CallError, Outcome, Reason, unavailable};
use crate::id::{ActorId, NodeId};
use crate::limits::DEFAULT_CALL_DEADLINE;
use crate::protocol::event::Event;
use crate::report::{ActorReport, DeathCost, PastEvent, Report};
use crate::util::lock::lock;

/// Peers learn of one event at slightly different times. Within this time, an equal event from another peer is taken
/// for the same one.
const EVENT_SKEW: Duration = Duration::from_secs(1);
/// How many of the last events are remembered for that comparison.
const EVENTS_REMEMBERED: usize = 32;

/// How far a client has followed events.
pub(super) type LastHeard = Mutex<Option<HeardEvents>>;

#[derive(Clone)]
pub(super) struct HeardEvents {
    /// The process that numbered the last event that the caller got.
    process: u64,
    /// The caller has all events up to this time.
    until: Instant,
    last: Vec<Event>,
}

impl HeardEvents {
    /// Whether the caller lacks an event that another process has just reported.
    fn lacks(&self, past: &PastEvent) -> bool {
        let later_by = self.until.elapsed().checked_sub(Duration::from_millis(past.age_ms));
        later_by.is_some_and(|time| time > EVENT_SKEW || !self.last.contains(&past.event))
    }
}

impl Client {
    /// Returns a report on the cluster's status, as seen by one of its peers. If that peer holds no lease, the client
    /// also queries its other contacts. It prefers a report from a peer with a lease, and then one from a member.
    ///
    /// # Errors
    /// Returns a [`CallError`] if no peer responds.
    pub async fn report(&self) -> Result<Report, CallError> {
        let report: Report = self.look(&Question::Report, DEFAULT_CALL_DEADLINE).await?;
        Ok(if report.holds_lease { report } else { self.caller.peers.better_report(report).await })
    }

    /// For `standin drain`: the node id of a contact. [`Client::report`] may come from any peer.
    #[doc(hidden)]
    pub async fn contact_node_id(&self) -> Result<NodeId, String> {
        self.caller.peers.contact_report().await.map(|report| report.node)
    }

    /// Reports what would be lost if the given nodes all failed now and neither they nor their disks came back. A peer
    /// without a lease always sets [`DeathCost::majority`].
    ///
    /// # Errors
    /// Returns a [`CallError`] if no peer responds, or if one of the nodes is not a member.
    pub async fn what_if(&self, nodes: &[NodeId]) -> Result<DeathCost, CallError> {
        self.look(&Question::WhatIf { nodes: nodes.to_vec() }, DEFAULT_CALL_DEADLINE).await
    }

    /// Returns reports on the actors whose names, written as `KIND/KEY`, match `pattern`. In the pattern, `*` matches
    /// any text.
    ///
    /// One call returns at most `most` reports, and never more than [`ACTORS_TOLD`](crate::limits::ACTORS_TOLD)
    /// (1,000). To get the next page, pass the id of the last actor as `after`. See
    /// [`Peer::actor_reports`](crate::Peer::actor_reports).
    ///
    /// # Errors
    /// Returns a [`CallError`] if no peer responds.
    pub async fn actor_reports(
        &self,
        pattern: &str,
        after: Option<&ActorId>,
        most: usize,
    ) -> Result<Vec<ActorReport>, CallError> {
        self.list_actors(pattern, after, most, false).await
    }

    pub(super) async fn list_actors(
        &self,
        pattern: &str,
        after: Option<&ActorId>,
        most: usize,
        complete: bool,
    ) -> Result<Vec<ActorReport>, CallError> {
        let (pattern, after) = (pattern.to_owned(), after.cloned());
        let asked = Question::ActorReports { pattern, after, most, complete };
        self.look(&asked, DEFAULT_CALL_DEADLINE).await
    }

    /// Returns the events that follow the event with the number `after`, oldest first. Pass 0 to get all events that
    /// the peer still has. If there are none yet, this method waits up to `wait` for one.
    ///
    /// Each peer numbers events independently. After a failover to another peer, this method returns the events that
    /// the client has not received yet, with the new peer's numbers. Always continue from the number of the last event
    /// returned.
    ///
    /// # Errors
    /// Returns a [`CallError`] if no peer responds.
    pub async fn past_events(&self, after: u64, wait: Duration) -> Result<Vec<PastEvent>, CallError> {
        let heard = lock(&self.heard).clone().filter(|_| after > 0);
        let (began, mut position) = (Instant::now(), heard.as_ref().map(|heard| (heard.process, after)));
        let (process, events) = loop {
            let wait = wait.saturating_sub(began.elapsed());
            let deadline = wait.saturating_add(DEFAULT_CALL_DEADLINE);
            // A retry may take the request to another peer as late as the deadline, so the cursor's age is an upper
            // bound, and the events that the caller already has are removed here.
            let age = heard.as_ref().map_or(Duration::ZERO, |heard| heard.until.elapsed());
            let age_ms = millis(age.saturating_add(deadline));
            let cursor = position.map(|(process, number)| EventCursor { process, number, age_ms });
            let asked = Question::PastEvents { after: cursor, wait_ms: millis(wait), postponed: true };
            let Events { process, mut events } = self.look(&asked, deadline).await?;
            let newest = events.last().map(|past| past.number);
            if let Some(heard) = heard.as_ref().filter(|heard| heard.process != process) {
                events.retain(|past| heard.lacks(past));
            }
            match newest {
                Some(number) if events.is_empty() && !wait.is_zero() => position = Some((process, number)),
                _ => break (process, events),
            }
        };
        let mut heard = heard.unwrap_or(HeardEvents { process, until: began, last: vec![] });
        if events.is_empty() {
            // The caller's number stays that of the earlier process, and later events may be missing in this answer.
            heard.until = began;
        } else {
            (heard.process, heard.until) = (process, Instant::now());
            let newest = events.iter().skip(events.len().saturating_sub(EVENTS_REMEMBERED));
            heard.last.extend(newest.map(|past| past.event.clone()));
            heard.last.drain(..heard.last.len().saturating_sub(EVENTS_REMEMBERED));
        }
        *lock(&self.heard) = Some(heard);
        Ok(events)
    }

    /// Moves all actors off a node and makes the node leave the cluster, which stops its peer. Returns when the cluster
    /// no longer needs the node's vote or its disk. This requires the operator role. See
    /// [`Peer::drain`](crate::Peer::drain).
    ///
    /// # Errors
    /// Returns a [`CallError`] if the node has not left in time. The drain continues in that case, and it is safe to
    /// retry.
    ///
    /// Returns an error with [`Outcome::Executed`] if the node left without saving an actor's
    /// latest changes. Only the call that starts the drain reports this error.
    pub async fn drain(&self, node: &NodeId, within: Duration) -> Result<(), CallError> {
        let asked = Question::Drain { node: node.clone(), within_ms: millis(within) };
        self.look(&asked, within.saturating_add(DEFAULT_CALL_DEADLINE)).await
    }

    /// Removes a node that has left or died and will not return. This requires the operator role. See
    /// [`Peer::forget`](crate::Peer::forget).
    ///
    /// # Errors
    /// Returns a [`CallError`] that explains why the node was not removed. It is safe to retry.
    pub async fn forget(&self, node: &NodeId) -> Result<(), CallError> {
        self.look(&Question::Forget { node: node.clone() }, DEFAULT_CALL_DEADLINE).await
    }

    /// Makes an upgrade permanent, so that members can no longer roll back to their old version. This requires the
    /// operator role. See [`Peer::finalize_upgrade`](crate::Peer::finalize_upgrade).
    ///
    /// # Errors
    /// Returns a [`CallError`] that names the members which are down or still run an older version, or that says that
    /// no leader answered. It is safe to retry.
    pub async fn finalize_upgrade(&self) -> Result<(), CallError> {
        // The peer's own timeout gives the better explanation, so it must expire first.
        let answer = self.look(&Question::FinalizeUpgrade, DEFAULT_CALL_DEADLINE * 2).await;
        answer.map_err(explain_finalize_error)
    }

    /// Takes a savepoint, and returns its name once it is complete. That can take many minutes in a large cluster.
    /// It is kept until it is deleted by name. This requires the operator role. See
    /// [`Peer::savepoint`](crate::Peer::savepoint).
    ///
    /// # Errors
    /// Returns a [`CallError`] if the cluster has no location for savepoints, or if no savepoint was completed within
    /// `deadline`. One may still be completed later. It is safe to retry.
    pub async fn savepoint(&self, deadline: Duration) -> Result<String, CallError> {
        let asked = Question::Savepoint { within_ms: millis(deadline) };
        let answer = self.look(&asked, deadline.saturating_add(DEFAULT_CALL_DEADLINE)).await;
        answer.map_err(explain_savepoint_error)
    }

    /// Cancels the cluster's job, and returns once that is durable. This requires the operator role.
    ///
    /// Every process then leaves as it does after a failure. The results of finished tasks are kept, and the job
    /// resumes when it is started again on its data directories.
    ///
    /// # Errors
    /// Returns a [`CallError`] if no job has begun, if the job already has a result, or if the cluster is unavailable.
    /// It is safe to retry.
    pub async fn cancel_job(&self) -> Result<(), CallError> {
        // The peer's own timeout gives the better explanation, so it must expire first.
        match self.look(&Question::CancelJob, DEFAULT_CALL_DEADLINE * 2).await {
            Err(error) if is_unknown_question(&error) => {
                Err(unavailable("the peer that answered runs a release that cannot cancel jobs"))
            }
            answer => answer,
        }
    }

    /// Asks any peer. All questions may be asked twice.
    pub(super) async fn look<T: DeserializeOwned>(
        &self,
        asked: &Question,
        deadline: Duration,
    ) -> Result<T, CallError> {
        self.caller.look(None, asked, moment(deadline)).await
    }
}

/// A peer that does not know a question answers with a decoding error.
fn is_unknown_question(error: &CallError) -> bool {
    error.outcome == Outcome::NotExecuted && matches!(error.reason, Reason::Codec(_))
}

fn explain_savepoint_error(error: CallError) -> CallError {
    if !is_unknown_question(&error) {
        return error;
    }
    unavailable(
        "the peer that answered runs a release without savepoints: upgrade all peers, and finalize the upgrade",
    )
}

fn explain_finalize_error(error: CallError) -> CallError {
    if !is_unknown_question(&error) {
        return error;
    }
    unavailable(
        "the peer that answered runs a release without rolling upgrades, so there is nothing to finalize: to upgrade \
         this cluster, stop all of its peers, and start the new release on their data directories"
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_cannot_decode_the_request_to_finalize_is_reported_as_an_old_release() {
        let unknown = CallError::not_executed(Reason::Codec("unknown variant".into()));
        assert!(explain_finalize_error(unknown).to_string().contains("stop all of its peers"));
        let refused = unavailable("node-2 is down".to_owned());
        assert_eq!(explain_finalize_error(refused.clone()), refused);
    }

    #[test]
    fn a_peer_that_cannot_decode_the_request_for_a_savepoint_is_reported_as_an_old_release() {
        let unknown = CallError::not_executed(Reason::Codec("unknown variant".into()));
        assert!(explain_savepoint_error(unknown).to_string().contains("a release without savepoints"));
        let late = CallError::unknown(Reason::Deadline);
        assert_eq!(explain_savepoint_error(late.clone()), late);
    }
}
