//! What clients ask beside calls: how the cluster is, and, for operators, that it be otherwise.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::actor::GateState;
use crate::client::protocol::{EventCursor, Events, PeerPort, Question, encode};
use crate::clock::{millis, moment};
use crate::error::{CallError, Reason, unavailable};
use crate::id::{Incarnation, NodeId};
use crate::identity::Role;
use crate::limits::{ACTORS_TOLD, DEFAULT_CALL_DEADLINE, MAX_PATTERN_BYTES};
use crate::peer::Peer;
use crate::peer::access::actors::CreateRequest;
use crate::peer::access::{Asker, allow};
use crate::peer::membership::leave::Departure;
use crate::peer::rpc::propose::undecided_read;
use crate::peer::shared::Shared;
use crate::protocol::event::Event;
use crate::protocol::state::{Standing, State};
use crate::report::PastEvent;
use crate::task::run_blocking;
use crate::transport::{Dest, Lane};
use crate::util::lock::lock;
use crate::wire::{Answer, Request};

impl Shared {
    pub(super) async fn answer_client(
        self: Arc<Self>,
        from: Asker,
        asked: Question,
        host: &OnceLock<PeerPort>,
    ) -> Result<Vec<u8>, CallError> {
        match asked {
            Question::Ports => self.ports_for_client(host).await.map(|ports| encode(&ports)),
            Question::HasEnded { process } => Ok(encode(&self.has_ended(process))),
            Question::Report => {
                let progress = Peer { shared: self.clone() }.job_host().known_progress().await;
                self.walk(move |peer| encode(&progress.add_to(peer.report()))).await
            }
            Question::WhatIf { nodes } => {
                // One that is misspelt must not look as if its death did no harm.
                self.check_members(&nodes).await?;
                self.wait_for_lease().await;
                self.walk(move |peer| encode(&peer.what_if(&nodes))).await
            }
            Question::ActorReports { pattern, .. } if pattern.len() > MAX_PATTERN_BYTES => {
                let why = format!("a pattern can have at most {MAX_PATTERN_BYTES} bytes");
                Err(CallError::not_executed(Reason::InvalidName(why)))
            }
            Question::ActorReports { pattern, after, most, complete } => {
                if after.is_none() {
                    let patience = if complete { DEFAULT_CALL_DEADLINE } else { self.own.timing.heartbeat };
                    let caught_up = self.reads.catch_up(moment(patience)).await;
                    if let Err(why) = caught_up
                        && complete
                    {
                        return Err(undecided_read(why));
                    }
                }
                let most = most.min(ACTORS_TOLD);
                self.walk(move |peer| encode(&peer.actor_reports(&pattern, after.as_ref(), most))).await
            }
            Question::PastEvents { after, wait_ms, postponed } => {
                Ok(encode(&self.events_after(after, Duration::from_millis(wait_ms), postponed).await))
            }
            Question::Drain { node, within_ms } => {
                allow(&from, Role::Operator, "draining a node")?;
                self.drain_other(&node, Duration::from_millis(within_ms), &from.name)
                    .await
                    .map(|()| encode(&()))
            }
            Question::Forget { node } => {
                allow(&from, Role::Operator, "forgetting a node")?;
                crate::info!(%node, by = %from.name, "an operator is removing a node permanently");
                // Once begun it goes on, whether anybody waits for it or not.
                Peer { shared: self }.forget(&node).await.map(|()| encode(&()))
            }
            Question::OpenSession { number } => {
                self.open_client_session(&from, number).await.map(|session| encode(&session))
            }
            Question::KeepSession { session, generation, number } => {
                let kept = self.keep_client_session(&from, session, generation, number).await;
                kept.map(|generation| encode(&generation))
            }
            Question::EndSession { session, generation, number } => {
                self.end_client_session(&from, session, generation, number).await.map(|()| encode(&()))
            }
            Question::Resolve { actor } => {
                self.resolve_for_client(&from, actor, host).await.map(|life| encode(&life))
            }
            Question::Deliver { batch } => {
                self.deliver_for_client(&from, batch, host).await.map(|delivered| encode(&delivered))
            }
            Question::Create { actor, state, kind_version, number, if_absent, home, away } => {
                let create = CreateRequest { actor, state, kind_version, number, if_absent, home, away };
                self.create_for_client(&from, create).await.map(|()| encode(&()))
            }
            Question::Life { actor } => self.life_for_client(&from, &actor).await.map(|life| encode(&life)),
            Question::Stop { actor, life } => {
                self.stop_for_client(&from, actor, life).await.map(|()| encode(&()))
            }
            Question::Watch { actor, seen, wait_ms } => {
                let seen = self.watch_for_client(&from, &actor, seen, Duration::from_millis(wait_ms)).await;
                seen.map(|seen| encode(&seen))
            }
            Question::Revive { actor } => self.revive_for_client(&from, actor).await.map(|()| encode(&())),
            Question::Move { actor, to } => {
                self.move_for_client(&from, &actor, &to).await.map(|()| encode(&()))
            }
            Question::FinalizeUpgrade => {
                allow(&from, Role::Operator, "finalizing an upgrade")?;
                crate::info!(by = %from.name, "an operator has asked to finalize an upgrade");
                Peer { shared: self }.finalize_upgrade().await.map(|()| encode(&()))
            }
            Question::CancelJob => {
                allow(&from, Role::Operator, "cancelling a job")?;
                crate::info!(by = %from.name, "an operator is cancelling the job");
                let peer = Peer { shared: self.clone() };
                self.job_progress.cancel(&peer, from.name.clone()).await.map(|()| encode(&()))
            }
            Question::Savepoint { within_ms } => {
                allow(&from, Role::Operator, "taking a savepoint")?;
                crate::info!(by = %from.name, "an operator has asked for a savepoint");
                let peer = Peer { shared: self };
                let name = peer.savepoint(Duration::from_millis(within_ms)).await?;
                peer.shared.keep_savepoint(&name).await.map(|()| encode(&name))
            }
        }
    }

    /// An error if this process is no member any more. It knows less and less of the others then, and a client that
    /// listened to it would find none of them.
    async fn ports_for_client(
        self: &Arc<Self>,
        instead: &OnceLock<PeerPort>,
    ) -> Result<Vec<PeerPort>, CallError> {
        // After a restart, the log shows the departure of an earlier process until this one is admitted.
        let me = self.own.incarnation();
        let has_left = |s: &State| {
            s.members
                .get(&self.own.node)
                .is_some_and(|m| m.standing == Standing::Left && Some(m.incarnation) == me)
        };
        if self.own.state(has_left) != Some(true) {
            self.own.check_usable()?;
            return Ok(self.all_ports().await);
        }
        // It may take long to end, and to say farewell. The newest process is the one that a client is least likely
        // to know.
        if let Some(newest) = self.all_ports().await.into_iter().skip(1).max_by_key(|port| port.process) {
            instead.get_or_init(|| newest);
        }
        Err(CallError::not_executed(Reason::Shutdown))
    }

    /// An error if there is no member of one of these names. A peer that has joined a moment ago has yet to hear of the
    /// others, and one that is cut off from them tells what it knows.
    async fn check_members(self: &Arc<Self>, nodes: &[NodeId]) -> Result<(), CallError> {
        let unknown = || {
            self.own.state(|s| nodes.iter().find(|node| !s.members.contains_key(*node)).cloned()).flatten()
        };
        let is_stale =
            unknown().is_some() && self.reads.catch_up(moment(self.own.lease() * 4)).await.is_err();
        let doubt = if is_stale { ", according to a peer that cannot reach a leader" } else { "" };
        unknown().map_or(Ok(()), |node| Err(unavailable(format!("no member is called {node}{doubt}"))))
    }

    /// Waits briefly for a lease, so that an election does not look like the loss of the majority.
    async fn wait_for_lease(&self) {
        let end = moment(self.own.lease() * 2);
        while self.gate.state() == GateState::Shut && Instant::now() < end {
            sleep(self.own.timing.heartbeat / 2).await;
        }
    }

    /// Whether a process is known to be dead or gone. One that is only busy is neither.
    fn has_ended(&self, process: Incarnation) -> bool {
        let has_ended = self.own.state(|s| match s.member_of(process) {
            Some((_, member)) => member.standing != Standing::Up,
            // A newer one than all others has not been heard of yet.
            None => s.members.values().any(|member| member.incarnation > process),
        });
        has_ended.unwrap_or(false)
    }

    /// A walk over the directory may take a while: each has a thread to itself, one after the other.
    async fn walk(
        self: Arc<Self>,
        look: impl FnOnce(&Peer) -> Vec<u8> + Send + 'static,
    ) -> Result<Vec<u8>, CallError> {
        let peer = Peer { shared: self };
        run_blocking(move || look(&peer)).await.map_err(|e| unavailable(e.to_string()))
    }

    /// What a client has not heard of yet, once there is anything, or nothing after so long.
    async fn events_after(&self, heard: Option<EventCursor>, wait: Duration, postponed: bool) -> Events {
        let (begin, process) = (Instant::now(), self.nonce as u64);
        let all_events = |heard: Option<EventCursor>| match heard {
            Some(heard) if heard.process != process => {
                let is_new = |age_ms: u64| age_ms <= heard.age_ms.saturating_add(millis(begin.elapsed()));
                self.past_events(0).into_iter().filter(|event| is_new(event.age_ms)).collect()
            }
            heard => self.past_events(heard.map_or(0, |heard| heard.number)),
        };
        let peer_events = |heard| {
            let mut events: Vec<PastEvent> = all_events(heard);
            events.retain(|past| postponed || !matches!(past.event, Event::Postponed { .. }));
            events
        };
        // First: what happens after the look wakes the wait.
        let news = lock(&self.own.events).as_ref().map(broadcast::Sender::subscribe);
        let (mut events, end) = (peer_events(heard), moment(wait));
        if let Some(mut news) = news {
            while events.is_empty()
                && !matches!(timeout_at(end, news.recv()).await, Err(_) | Ok(Err(RecvError::Closed)))
            {
                events = peer_events(heard);
            }
        }
        Events { process, events }
    }

    /// Lets a node leave, this one included, and waits until it has.
    async fn drain_other(
        self: &Arc<Self>,
        node: &NodeId,
        within: Duration,
        by: &NodeId,
    ) -> Result<(), CallError> {
        if self.own.admission().is_none() {
            // It may not know the members yet. The client then retries, and prefers another peer.
            return Err(CallError::not_executed(Reason::HostGone));
        }
        let end = moment(within);
        self.check_members(std::slice::from_ref(node)).await?;
        let member = self.own.state(|s| s.members.get(node).map(|m| (m.incarnation, m.standing))).flatten();
        let Some((incarnation, standing)) = member else {
            return Err(unavailable(format!("no member is called {node}")));
        };
        match standing {
            Standing::Left => return self.until_gone(node, incarnation, end).await,
            Standing::Down => {
                return Err(unavailable(format!("{node} is down: forget it if it will not return")));
            }
            Standing::Up => {}
        }
        let other = if *node == self.own.node {
            self.on_drain(within, by);
            None
        } else {
            let dest = self.rpc.member(node)?;
            let asked = Request::Drain { within_ms: millis(within), by: by.clone() };
            match self.rpc.ask(&dest, &asked, Lane::Control, self.own.lease() * 2).await {
                Ok(Answer::Ordered) => {}
                Ok(_) => {
                    return Err(unavailable(format!(
                        "{node} runs a release that cannot be drained remotely"
                    )));
                }
                Err(e) => return Err(unavailable(format!("{node}: {e}"))),
            }
            Some(dest)
        };
        let mut gone = pin!(self.until_gone(node, incarnation, end));
        let mut unsaved = pin!(self.unsaved_changes_of(other, within));
        let unsaved = tokio::select! {
            biased;
            unsaved = &mut unsaved => gone.await.map(|()| unsaved)?,
            gone = &mut gone => {
                gone?;
                // The answer was sent before the departure was proposed, so it is at most delayed.
                timeout(self.own.lease(), unsaved).await.ok().flatten()
            }
        };
        let failed = |lost| CallError::executed(Reason::Unavailable(format!("{node} has left, but {lost}")));
        let stranded = || self.check_drained(node, incarnation).err().map(|why| why.to_string());
        unsaved.or_else(stranded).map(failed).map_or(Ok(()), Err)
    }

    /// What a departing peer could not save: `other`, or else this one.
    async fn unsaved_changes_of(&self, other: Option<Dest>, within: Duration) -> Option<String> {
        let Some(dest) = other else { return self.leavers.unsaved_changes(within).await };
        let request = Request::UnsavedChanges { within_ms: millis(within) };
        match self.rpc.ask(&dest, &request, Lane::Control, within).await {
            Ok(Answer::UnsavedChanges(unsaved)) => unsaved,
            _ => None,
        }
    }

    async fn until_gone(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        end: Instant,
    ) -> Result<(), CallError> {
        if let Ok(released) = timeout_at(end, self.until_released(node, incarnation)).await {
            return released;
        }
        let unexplained = || format!("{node} is leaving, and its vote or its copies may still be needed");
        let why = self.why_disk_is_needed(node).await.unwrap_or_else(unexplained);
        Err(CallError::unknown(Reason::Unavailable(why)))
    }

    /// An operator lets this peer leave. It does so whether anybody waits for it or not.
    pub(crate) fn on_drain(self: &Arc<Self>, within: Duration, by: &NodeId) -> Answer {
        crate::info!(node = %self.own.node, %by, "an operator is draining this peer");
        drop(self.depart(Departure::OperatorDrain, within));
        Answer::Ordered
    }
}
