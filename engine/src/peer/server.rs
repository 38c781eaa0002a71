//! Answers other peers.

use bytes::Bytes;
use serde_bytes::ByteBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::actor::call_head::CallHead;
use crate::actor::call_stamps::split_stamp;
use crate::actor::{Refused as NotTaken, WireReply};
use crate::error::{CallError, Reason};
use crate::id::{ActorId, Incarnation, NodeId};
use crate::limits::{HUNG_DISK, MAX_BATCH_ITEMS, MAX_REPAIRS_PER_ORDER};
use crate::peer::access::ClientPort;
use crate::peer::rpc::client::halves;
use crate::peer::shared::Shared;
use crate::protocol::command::Command;
use crate::protocol::proposal::Proposal;
use crate::protocol::state::{Standing, State};
use crate::raft::{ProposeError, SLOWEST_REPLY};
use crate::transport::{FramedStream, Hello, Lane, Refusal, Remote, Reply, RequestHandler};
use crate::wire::{Answer, CallFrame, Rare, RepairOrder, Request, StreamHeader, answer, decode, encode};

/// The peer as its transport sees it.
pub(crate) struct RpcServer(pub(crate) Weak<Shared>);

impl RequestHandler for RpcServer {
    fn on_hello(&self, hello: &Hello) -> Result<(), Refusal> {
        let Some(shared) = self.0.upgrade() else { return Err(Refusal::Overloaded) };
        if is_of_other_cluster(&shared, hello) {
            return Err(Refusal::WrongCluster);
        }
        if let Some(theirs) = hello.incarnation
            && let Some(by) = shared.newer_than(&hello.node_id, theirs)
        {
            return Err(Refusal::Retired { by });
        }
        if hello.cluster_id.is_some() {
            shared.note_cluster(hello.incarnation.is_some());
        }
        if let Some(disk) = hello.raft_id {
            shared.rpc.address_hints.learn(&hello.node_id, disk, hello.listen);
        }
        Ok(())
    }

    fn is_cluster_tentative(&self) -> bool {
        self.0.upgrade().is_none_or(|shared| shared.has_unclaimed_seat())
    }

    fn on_request(&self, from: &Arc<Remote>, lane: Lane, body: Bytes, reply: Reply) {
        let Some(shared) = self.0.upgrade() else { return };
        match lane {
            Lane::Call | Lane::Heavy => shared.on_call(from, lane, &body, reply),
            // The connection may date from before this process signed another charter, with the same Raft ids.
            Lane::Control
                if from.hello.incarnation.is_none() && is_of_other_cluster(&shared, &from.hello) =>
            {
                reply.refuse(&Refusal::WrongCluster);
            }
            Lane::Control => match decode::<Request>(&body) {
                Ok(request) if may_send(&shared, from, &request) => {
                    let from = from.clone();
                    let task = shared.clone();
                    shared.own.spawn(async move { reply.send(encode(&task.answer(&from, request).await)) });
                }
                Ok(_) => reply.send(encode(&Answer::Refused("the sender has not been admitted".into()))),
                Err(_) => reply.refuse(&Refusal::Malformed),
            },
        }
    }

    fn on_stream(&self, from: &Arc<Remote>, header: Bytes, stream: FramedStream) {
        let Some(shared) = self.0.upgrade() else { return };
        let Ok(header) = decode::<StreamHeader>(&header) else { return };
        let from = from.clone();
        shared.clone().own.spawn(async move {
            if let Err(e) = shared.serve_stream(&from, header, stream).await {
                crate::debug!(from = %from.hello.node_id, %e, "a stream ended early");
            }
        });
    }

    fn on_refused(&self, _by: std::net::SocketAddr, refusal: &Refusal) {
        if let (Some(shared), Refusal::Retired { by }) = (self.0.upgrade(), refusal) {
            shared.retire(*by);
        }
    }
}

fn is_of_other_cluster(shared: &Shared, hello: &Hello) -> bool {
    let ours = shared.own.state(|s| s.cluster.as_ref().map(|(id, _)| *id)).flatten();
    ours.zip(hello.cluster_id).is_some_and(|(ours, theirs)| ours != theirs)
}

/// An unadmitted process may ask to join; and if it runs a member's disk, its vote may be needed.
fn may_send(shared: &Shared, from: &Remote, request: &Request) -> bool {
    match request {
        Request::Join(join) | Request::JoinUnnamed(join, _) => {
            join.forwarded || join.node == from.hello.node_id
        }
        Request::Hints | Request::Pledge(_) | Request::Founder(_) => true,
        _ if from.hello.incarnation.is_some() => true,
        Request::Raft { .. } | Request::Probe(_) => runs_members_disk(shared, from),
        _ => false,
    }
}

fn runs_members_disk(shared: &Shared, from: &Remote) -> bool {
    from.hello.raft_id.is_some()
        && from.hello.raft_id == shared.own.disk_of(&from.hello.node_id)
        && !is_of_other_cluster(shared, &from.hello)
}

impl Shared {
    async fn answer(self: &Arc<Self>, from: &Remote, request: Request) -> Answer {
        match request {
            Request::Join(join) => Answer::Join(self.on_join(join, None).await),
            Request::JoinUnnamed(join, request) => Answer::Join(self.on_join(join, Some(request)).await),
            Request::Pledge(ballot) => Answer::Pledge(self.on_pledge(ballot)),
            Request::Founder(request) => Answer::Founder(self.on_founder_request(request)),
            Request::Finalize => self.on_finalize().await,
            Request::Hints => Answer::Hints(self.hints()),
            Request::Relay { to, request } => self.relay(from, to, request).await,
            Request::Relayed { from: node, incarnation, request } => {
                self.answer_relayed(&node, incarnation, *request).await
            }
            Request::Create(order) => {
                let created = self.create_here(vec![order]).await;
                Answer::Created(created.into_iter().collect())
            }
            Request::CreateMany(orders) if orders.len() <= MAX_BATCH_ITEMS => {
                Answer::CreatedMany(self.create_here(orders).await)
            }
            Request::CreateOnCall(actor) => Answer::Created(self.create_called_here(&actor, None).await),
            Request::CreateForMessage { actor, message } => {
                Answer::Created(self.create_called_here(&actor, Some(&message)).await)
            }
            Request::CreateMany(_) => Answer::Refused("too many actors in one request".into()),
            Request::ClientPort => Answer::ClientPort(self.client_port.get().map(ClientPort::addr)),
            Request::IsKindPrivate(kind) => Answer::IsKindPrivate(self.is_private_kind(&kind)),
            Request::KindPolicy(kind) => Answer::KindPolicy(self.kind_policy(&kind)),
            Request::UnsavedChanges { within_ms } => {
                Answer::UnsavedChanges(self.leavers.unsaved_changes(Duration::from_millis(within_ms)).await)
            }
            Request::Drain { within_ms, by } => self.on_drain(Duration::from_millis(within_ms), &by),
            Request::Heartbeat(h) if Some(h.incarnation) != from.hello.incarnation => {
                Answer::Refused("a heartbeat for another process".into())
            }
            Request::MayStop(_)
                if let Some(leader) = self.leader_unknown_to(&from.hello.node_id, Standing::Left) =>
            {
                self.relay(from, leader, Box::new(request)).await
            }
            Request::Heartbeat(_)
                if let Some(leader) = self.leader_unknown_to(&from.hello.node_id, Standing::Down) =>
            {
                self.relay(from, leader, Box::new(request)).await
            }
            request => self.answer_any_way(from.hello.incarnation, request).await,
        }
    }

    /// The leader, if that is another peer and a member cannot hear of it: one that is down and outside the Raft
    /// configuration is sent no log until its heartbeat gets there, and one that has left is sent none at all.
    fn leader_unknown_to(&self, node: &NodeId, standing: Standing) -> Option<NodeId> {
        let consensus = self.own.consensus().filter(|consensus| !consensus.leads())?;
        let away = |s: &State| s.members.get(node).filter(|m| m.standing == standing).map(|m| m.raft_id);
        let (disk, view) = (consensus.applied().read(away)?, consensus.view());
        self.own.node_of(view.leader.filter(|_| !view.configuration.has(disk))?)
    }

    /// The requests that may also come around a cut link. `speaker` is the process that asks.
    async fn answer_any_way(self: &Arc<Self>, speaker: Option<Incarnation>, request: Request) -> Answer {
        match request {
            Request::Propose(command) => self.on_propose(speaker, command).await,
            Request::ReadIndex => self.reads.on_read_index().await,
            Request::Repair(orders) if orders.len() <= MAX_REPAIRS_PER_ORDER => {
                Answer::Repaired(self.checkpoints.on_repair(orders).await)
            }
            Request::Repair(_) => Answer::Refused("too many instructions in one request".into()),
            Request::HandOver(order) => self.hosting.on_hand_over(order),
            Request::MayStopActors => Answer::MayStop(self.on_may_stop_actors(speaker).await),
            Request::DepartureStage => Answer::DepartureStage(self.departure_stage()),
            Request::MayStop(disk) => self.on_may_stop(speaker, disk).await,
            Request::Heartbeat(heartbeat) => {
                let (node, incarnation) = (heartbeat.node.clone(), heartbeat.incarnation);
                let answer = self.on_heartbeat(heartbeat);
                self.leader.mark_up(node, incarnation);
                Answer::Heartbeat(answer)
            }
            Request::Savepoint { index, is_for_departure } => {
                self.on_savepoint_request(index, is_for_departure)
            }
            Request::SavepointPart(index) => Answer::SavepointPart(self.on_savepoint_part(index)),
            Request::Upload { index, order } => Answer::Upload(self.on_upload(index, order)),
            Request::Probe(probe) => Answer::Probe(self.on_probe(probe)),
            Request::Raft { to, body } => match self.consensus_on(&to) {
                Ok(consensus) => match consensus.serve_call(&body).await {
                    Ok(reply) => Answer::Raft(ByteBuf::from(reply)),
                    Err(e) => Answer::Refused(e.to_string()),
                },
                Err(why) => Answer::Refused(why.into()),
            },
            _ => Answer::Refused("this request cannot be relayed".into()),
        }
    }

    async fn relay(&self, from: &Remote, to: NodeId, request: Box<Request>) -> Answer {
        let Some(incarnation) = from.hello.incarnation else {
            return Answer::Refused("the sender has not been admitted".into());
        };
        let Some(dest) = self.rpc.dest_of(&to) else { return Answer::Refused("no such member".into()) };
        let patience = match &*request {
            Request::Propose(_) | Request::Raft { .. } => SLOWEST_REPLY,
            Request::Repair(orders) => {
                self.own.timing.store.max(HUNG_DISK * 2) + RepairOrder::transfer_time(orders)
            }
            _ => self.own.lease() * 2,
        };
        let relayed = Request::Relayed { from: from.hello.node_id.clone(), incarnation, request };
        match self.rpc.ask(&dest, &relayed, Lane::Control, patience).await {
            Ok(answer) => answer,
            Err(e) if e.is_not_handled() => Answer::Refused(e.to_string()),
            Err(_) => Answer::Unknown,
        }
    }

    async fn answer_relayed(
        self: &Arc<Self>,
        node: &NodeId,
        incarnation: Incarnation,
        request: Request,
    ) -> Answer {
        // A relay may not have heard yet that the one it speaks for was retired.
        if self.newer_than(node, incarnation).is_some() {
            return Answer::Refused("retired".into());
        }
        if let Request::Heartbeat(h) = &request
            && (h.node != *node || h.incarnation != incarnation)
        {
            return Answer::Refused("a heartbeat for another process".into());
        }
        self.answer_any_way(Some(incarnation), request).await
    }

    /// Writes what a member may ask for: about itself, or what anybody may say.
    async fn on_propose(&self, speaker: Option<Incarnation>, command: Proposal) -> Answer {
        let own = |by: Incarnation| Some(by) == speaker;
        let allowed = match &*command {
            Command::Create { by, .. } | Command::Commit { by, .. } | Command::Restart { by, .. } => own(*by),
            Command::Leave { incarnation, .. }
            | Command::Depart { incarnation, .. }
            | Command::Drain { incarnation, .. } => own(*incarnation),
            Command::AddHolders { repair, items } | Command::AddHoldersAfterTrim { repair, items, .. } => {
                let disk_of = |by| self.own.state(|s| s.member_of(by).map(|(_, m)| m.raft_id)).flatten();
                let disk = speaker.and_then(disk_of);
                !repair && items.iter().all(|h| Some(h.holder) == disk)
            }
            Command::HandOver { by, items } => own(*by) && items.len() <= MAX_BATCH_ITEMS,
            Command::Stop { by, .. } => by.is_none_or(own),
            Command::OpenSession { by, .. } | Command::StopActivation { by, .. } => own(*by),
            Command::CloseSessions { sessions } => {
                let are_own = self.own.state(|s| {
                    sessions.iter().filter_map(|number| s.sessions.get(number)).all(|session| own(session.by))
                });
                are_own == Some(true)
            }
            Command::ResumeSession { by, .. } => own(*by),
            Command::EndSessions { sessions } => {
                let are_own = self.own.state(|s| {
                    let of = |(number, generation): (&u64, &u64)| {
                        s.sessions.get(number).filter(|session| session.extension.generation <= *generation)
                    };
                    sessions.iter().filter_map(of).all(|session| own(session.by))
                });
                are_own == Some(true) && sessions.len() <= MAX_BATCH_ITEMS
            }
            Command::DropHolders { .. } | Command::DropSpareHolders { .. } => true,
            Command::Revive { .. } | Command::CancelCreation { .. } | Command::SealValue { .. } => true,
            Command::DeleteValues { values } => values.len() <= MAX_BATCH_ITEMS,
            Command::Found { .. }
            | Command::Admit(_)
            | Command::MarkDown { .. }
            | Command::MarkUp { .. }
            | Command::TakeOver { .. }
            | Command::Raise { .. }
            | Command::PlanVoters { .. }
            | Command::ScaleLease { .. }
            | Command::MarkOutliers { .. }
            | Command::TrimCopies { .. }
            | Command::FinalizeProgram { .. }
            | Command::BeginSavepoint { .. }
            | Command::EndSavepoint { .. } => false,
            Command::Forget { by_hand, .. } => *by_hand,
            Command::Decline { by, items } => own(*by) && items.len() <= MAX_BATCH_ITEMS,
            Command::Assign { .. } => true,
        };
        if !allowed {
            return Answer::Refused("the sender is not allowed to propose this command".into());
        }
        let Some(consensus) = self.own.consensus().filter(|c| c.leads()) else {
            return Answer::NotLeader;
        };
        match consensus.propose(command.written_anew()).await {
            Ok((_, response)) => Answer::Proposed(response),
            Err(ProposeError::NotLeader) => Answer::NotLeader,
            Err(e @ (ProposeError::TooLong | ProposeError::AboveLevel)) => Answer::Refused(e.to_string()),
            Err(ProposeError::Unknown | ProposeError::Stopped(_)) => Answer::Unknown,
        }
    }

    async fn serve_stream(
        self: &Arc<Self>,
        from: &Remote,
        header: StreamHeader,
        stream: FramedStream,
    ) -> std::io::Result<()> {
        let member = from.hello.incarnation.is_some();
        match header {
            StreamHeader::Raft { to, header } if member || runs_members_disk(self, from) => {
                let consensus = self.consensus_on(&to).map_err(std::io::Error::other)?;
                // What is answered there is short.
                let (sink, source) = halves(stream.beside(Lane::Control));
                consensus.serve_stream(&header, sink, source).await
            }
            StreamHeader::Forward { to, header } if member => {
                self.rpc.forward_stream(to, header, stream).await
            }
            StreamHeader::PutCopies if member => self.checkpoints.serve_put(stream).await,
            StreamHeader::GetCopy(key) if member => self.checkpoints.serve_get(&key, stream).await,
            StreamHeader::GetValue(request) if member => self.checkpoints.serve_value(request, stream).await,
            _ => Err(std::io::Error::other("the sender has not been admitted")),
        }
    }

    /// A message for an actor: straight into its mailbox, in the order of arrival.
    fn on_call(self: &Arc<Self>, from: &Remote, lane: Lane, body: &[u8], reply: Reply) {
        if from.hello.incarnation.is_none() {
            return reply.refuse(&Refusal::Malformed);
        }
        let Some((body, stamp)) = split_stamp(body) else { return reply.refuse(&Refusal::Malformed) };
        let call = match CallFrame::read(body) {
            Ok(CallFrame::Call(call)) => call,
            Ok(CallFrame::Rare(Rare::Parcels(batch))) => return self.calls.on_reliable_batch(batch, reply),
            Ok(CallFrame::Rare(Rare::Late(late))) => return self.calls.on_late_call(&late, stamp, reply),
            // This process may have been frozen, while later calls of the sender have taken another route.
            Ok(CallFrame::Rare(Rare::Forward(_))) if !self.gate.is_open() => {
                return reply.refuse(&Refusal::Overloaded);
            }
            Ok(CallFrame::Rare(Rare::Forward(request))) => return self.rpc.forward_request(request, reply),
            Ok(CallFrame::Rare(Rare::Copy(key))) => {
                let shared = self.clone();
                return self.own.spawn(async move {
                    if let Some(copy) = shared.checkpoints.short_copy(&key) {
                        reply.send(copy);
                    }
                });
            }
            Ok(CallFrame::Rare(Rare::RelayedParcels { to, batch })) => {
                return self.rpc.relay_parcels(&to, batch, lane, reply);
            }
            Err(_) => return reply.refuse(&Refusal::Malformed),
        };
        let CallHead { to, message, mode } = call.head;
        let admitted = match self.calls.admit(stamp, to) {
            Ok(admitted) => admitted,
            Err(why) => return reply.send(answer(Err(why))),
        };
        let sink: WireReply = Box::new(move |outcome| reply.send(answer(outcome)));
        let taken = self.hosting.host.deliver(to, message, call.payload, mode, sink);
        drop(admitted);
        if let Err((why, sink)) = taken {
            if let (NotTaken::NotHere, Ok(actor)) = (why, ActorId::new(to.kind, to.key)) {
                self.hosting.restores.prioritize(&actor);
            }
            sink(Err(not_taken(why, &call.head)));
        }
    }
}

fn not_taken(why: NotTaken, call: &CallHead<'_>) -> CallError {
    CallError::not_executed(match why {
        NotTaken::NotHere => Reason::NotHere,
        NotTaken::Full => Reason::Full,
        NotTaken::OtherType => Reason::NotHandled(format!("{} of {}", call.message, call.to.kind)),
    })
}
