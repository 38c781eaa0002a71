//! Forwards calls and bulk streams through a third peer while the direct link is blocked.
//!
//! The target sees the relay as the sender, so it may run any release. A request is sent along one route only, and the
//! relay reports whether it may have arrived. It is therefore still handled at most once.

use serde_bytes::ByteBuf;
use std::io;
use std::time::Duration;
use tokio::time::Instant;

use crate::clock::{millis, moment};
use crate::id::Incarnation;
use crate::limits::MAX_DEADLINE;
use crate::peer::rpc::client::RpcClient;
use crate::task::join_all;
use crate::transport::{
    Dest, FramedRecv, FramedSend, FramedStream, Lane, Refusal, Reply, RequestGuard, ResetReason, Transport,
    Waiting,
};
use crate::wire::{ForwardedRequest, Rare, Request, StreamHeader, decode, encode};

/// The number of peers that are tested concurrently as the relay for one link.
const RELAYS_PROBED: usize = 4;

/// A route to a process through a third peer.
#[derive(Clone, PartialEq)]
pub(crate) struct Detour {
    pub(super) relay: Dest,
    pub(super) target: Incarnation,
}

impl Detour {
    /// Like [`Transport::queue_call`].
    pub(super) fn queue(
        &self,
        transport: &Transport,
        (lane, body, guard): (Lane, Vec<u8>, Option<RequestGuard>),
        until: Instant,
    ) -> Waiting {
        let frame = Rare::Forward(ForwardedRequest {
            to: self.target,
            is_control: lane == Lane::Control,
            is_deferred: guard.is_some(),
            // Rounded up, so that the caller times out before the relay does.
            left_ms: millis(until.saturating_duration_since(Instant::now())).saturating_add(1),
            body: ByteBuf::from(body),
        })
        .frame();
        // The first hop is always deferred, so that it takes no slot from calls to the relay's own actors.
        let guard = guard.unwrap_or_else(|| Box::new(()));
        // A call takes the same lane on both hops, so that calls of one lane keep their order.
        let lane = if lane == Lane::Control { Lane::of_message(frame.len()) } else { lane };
        let request = (lane, frame, Some(guard));
        transport.queue_call(&transport.way(self.relay.clone()), request, until)
    }

    pub(super) fn stream_header(&self, header: &StreamHeader) -> Vec<u8> {
        encode(&StreamHeader::Forward { to: self.target, header: ByteBuf::from(encode(header)) })
    }
}

/// Whether the answer to a request is the same whichever member sends it. Others use `Request::Relay`.
pub(super) fn is_forwardable(request: &Request) -> bool {
    matches!(
        request,
        Request::Create(_)
            | Request::CreateMany(_)
            | Request::CreateOnCall(_)
            | Request::CreateForMessage { .. }
            | Request::ClientPort
            | Request::IsKindPrivate(_)
            | Request::KindPolicy(_)
            | Request::Drain { .. }
            | Request::UnsavedChanges { .. }
    )
}

impl RpcClient {
    /// Finds a route that reaches `target` now. It prefers `current`, so that requests keep their order. `round`
    /// selects the other candidates.
    pub(super) async fn find_detour(
        &self,
        target: Incarnation,
        current: Option<Detour>,
        round: usize,
    ) -> Option<Detour> {
        if let Some(current) = current
            && let Some(working) = self.probe_detour(current).await
        {
            return Some(working);
        }
        let mut others = self.own.state(|s| Vec::from_iter(s.living().map(|(_, m)| m.incarnation)))?;
        others.retain(|process| *process != target && Some(*process) != self.own.incarnation());
        let first = round.wrapping_mul(RELAYS_PROBED).checked_rem(others.len())?;
        others.rotate_left(first);
        let relays =
            others.into_iter().take(RELAYS_PROBED).filter_map(|process| self.dest_of_process(process));
        let probes = Vec::from_iter(relays.map(|relay| self.probe_detour(Detour { relay, target })));
        join_all(probes).await.into_iter().flatten().next()
    }

    /// Returns the route if it works. A relay with an earlier release refuses the request, which has no effect.
    async fn probe_detour(&self, detour: Detour) -> Option<Detour> {
        let request = (Lane::Control, encode(&Request::ClientPort), None);
        let answer = detour.queue(self.transport()?, request, moment(self.own.lease() * 2));
        answer.in_time().await.ok().map(|_| detour)
    }

    fn dest_of_process(&self, process: Incarnation) -> Option<Dest> {
        let (node, addr) =
            self.own.state(|s| s.member_of(process).map(|(node, m)| (node.clone(), m.addr)))??;
        Some(Dest { node_id: Some(node), addr, incarnation: Some(process) })
    }

    /// On the relay: sends a request to its target, and the reply back. It never uses a further relay.
    pub(crate) fn forward_request(&self, request: ForwardedRequest, mut reply: Reply) {
        let ForwardedRequest { to, is_control, is_deferred, left_ms, body } = request;
        if is_control && !decode::<Request>(&body).is_ok_and(|request| is_forwardable(&request)) {
            return reply.refuse(&Refusal::Malformed);
        }
        let left = Duration::from_millis(left_ms).min(MAX_DEADLINE);
        let route = self.transport().zip(self.dest_of_process(to));
        let Some((transport, dest)) = route.filter(|_| reply.defer(left, Box::new(()))) else {
            return reply.refuse(&Refusal::Overloaded);
        };
        let lane = if is_control { Lane::Control } else { Lane::of_message(body.len()) };
        let guard = is_deferred.then(|| Box::new(()) as RequestGuard);
        // Queued before the task starts, so that requests keep their order.
        let answer = transport.queue_call(&transport.way(dest), (lane, body.into_vec(), guard), moment(left));
        self.own.spawn(async move {
            match answer.in_time().await {
                Ok(answer) => reply.send(answer.into()),
                // The target's own refusal is not passed on, because it is about this peer.
                Err(error) if error.is_not_handled() => reply.refuse(&Refusal::Overloaded),
                // The sender learns that the outcome is unknown.
                Err(_) => drop(reply),
            }
        });
    }

    /// On the relay: connects a stream to its target. Both ends have their own timeouts, and reset it when they expire.
    pub(crate) async fn forward_stream(
        &self,
        to: Incarnation,
        header: ByteBuf,
        inbound: FramedStream,
    ) -> io::Result<()> {
        let route = self.transport().zip(self.dest_of_process(to));
        let (transport, dest) =
            route.ok_or_else(|| io::Error::other("the stream's target is not a member"))?;
        let outbound = transport.open_stream(&dest, header.into_vec(), self.own.timing.store).await;
        let (to_target, from_target) =
            outbound.map_err(io::Error::other)?.with_idle_deadline(MAX_DEADLINE).split();
        let (to_sender, from_sender) = inbound.with_idle_deadline(MAX_DEADLINE).split();
        // One direction may be reset while the other still has frames to deliver.
        let (sent, received) =
            tokio::join!(copy_frames(from_sender, to_target), copy_frames(from_target, to_sender));
        sent.and(received)
    }
}

async fn copy_frames(mut from: FramedRecv, mut to: FramedSend) -> io::Result<()> {
    loop {
        match from.recv().await {
            Ok(Some(frame)) => to.send(frame).await.map_err(io::Error::other)?,
            Ok(None) => return to.finish().map_err(io::Error::other),
            Err(e) => {
                if from.reset_reason() == Some(ResetReason::NoSpace) {
                    to.refuse_for_space();
                }
                return Err(io::Error::other(e));
            }
        }
    }
}
