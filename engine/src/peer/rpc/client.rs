//! How this peer reaches others: by node, by disk, and around a cut link.

use bytes::Bytes;
use futures_util::future::{BoxFuture, Fuse, FusedFuture, FutureExt, pending};
use serde_bytes::ByteBuf;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;

use crate::clock::moment;
use crate::error::{CallError, unavailable};
use crate::id::{NodeId, RaftId};
use crate::limits::{APPEND_REPLY_PATIENCE, DEFAULT_MAX_VOTERS, MAX_DEADLINE};
use crate::peer::own_process::OwnProcess;
use crate::peer::rpc::address_hints::AddressHints;
use crate::peer::rpc::blocked_links::BlockedLinks;
use crate::peer::rpc::forward::{Detour, is_forwardable};
use crate::peer::rpc::relay::Relays;
use crate::protocol::level::Level;
use crate::protocol::state::{Standing, State};
use crate::raft::{FrameSink, FrameSource, LinkError, RaftLink, SLOWEST_REPLY};
use crate::transport::{
    Dest, FramedRecv, FramedSend, FramedStream, Lane, Refusal, RequestError, RequestGuard, Transport,
    Waiting, Way,
};
use crate::util::transfer_time::transfer_time;
use crate::wire::{Answer, Request, StreamHeader, ToDisk, decode, encode};

/// Talks to other peers, and knows the ways to them.
pub(crate) struct RpcClient {
    pub(super) own: Arc<OwnProcess>,
    /// None before this peer listens.
    transport: OnceLock<Transport>,
    /// Where peers are, for when the member table cannot tell yet.
    pub(crate) address_hints: AddressHints,
    /// Peers that are reached around a cut link.
    pub(crate) relays: Relays,
    pub(crate) blocked_links: BlockedLinks,
    /// Told of each refusal: one may mean that this process is retired.
    on_refusal: Box<dyn Fn(&Refusal) + Send + Sync>,
}

impl RpcClient {
    pub(crate) fn new(own: Arc<OwnProcess>, on_refusal: Box<dyn Fn(&Refusal) + Send + Sync>) -> Self {
        let (transport, address_hints, relays, blocked_links) = <_>::default();
        Self { own, transport, address_hints, relays, blocked_links, on_refusal }
    }

    pub(crate) fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    /// This peer listens from now on.
    pub(crate) fn begin(&self, transport: Transport) {
        drop(self.transport.set(transport));
    }

    /// How consensus's messages to a disk are headed.
    fn to_disk(&self, id: RaftId) -> ToDisk {
        ToDisk { id, last_run: self.own.consensus().and_then(|c| c.last_run(id)) }
    }

    /// Where a node's current process is.
    pub(crate) fn dest_of(&self, node: &NodeId) -> Option<Dest> {
        let member = self.own.state(|s| s.members.get(node).map(|m| (m.addr, m.incarnation))).flatten();
        let learned = || self.address_hints.get(node).map(|(_, addr)| (addr, None));
        let (addr, incarnation) = member.map(|(addr, i)| (addr, Some(i))).or_else(learned)?;
        Some(Dest { node_id: Some(node.clone()), addr, incarnation })
    }

    /// Where to ask a member for something, or why there is nobody to ask. Nobody answers at the address of one that
    /// has left, until it comes back.
    pub(crate) fn member(&self, node: &NodeId) -> Result<Dest, CallError> {
        let has_left = |s: &State| s.members.get(node).is_some_and(|m| m.standing == Standing::Left);
        if self.own.state(has_left) == Some(true) {
            let why = format!("{node} has left the cluster; restart it, or choose another node");
            return Err(unavailable(why));
        }
        self.dest_of(node).ok_or_else(|| unavailable(format!("no member is called {node}")))
    }

    /// Where the process is, or may be, that runs a given disk; the likeliest first.
    ///
    /// A peer that was restarted with its disk may have moved before this one could apply its
    /// admission (after a power cut nobody can, until enough have voted). Where a process with that
    /// disk said hello from is then tried too, and first unless the other place answers.
    pub(crate) fn dests_of_disk(&self, disk: RaftId) -> Vec<Dest> {
        let known = self.own.state(|s| s.disk(disk).map(|(n, m)| (n.clone(), m.addr))).flatten();
        let Some((node, addr)) = known else { return vec![] };
        let learned = self.address_hints.get(&node);
        let learned = learned.filter(|(on, other)| *on == disk && *other != addr).map(|(_, other)| other);
        let dest = |addr| Dest { node_id: Some(node.clone()), addr, incarnation: None };
        let mut dests: Vec<Dest> = std::iter::once(addr).chain(learned).map(dest).collect();
        if dests.len() > 1 && !self.transport().is_some_and(|t| t.is_connected(&dests[0])) {
            dests.reverse();
        }
        dests
    }

    /// Whether the process that runs a given disk is reached through a third peer for now.
    pub(crate) fn is_relayed(&self, disk: RaftId) -> bool {
        self.own.node_of(disk).is_some_and(|node| self.relays.has(&node))
    }

    /// Asks the process that runs a given disk.
    pub(crate) async fn ask_disk(
        &self,
        disk: RaftId,
        request: Request,
        deadline: Duration,
    ) -> Result<Answer, RequestError> {
        let dests = self.dests_of_disk(disk);
        let Some((last, first)) = dests.split_last() else {
            return Err(RequestError::NotSent("no member has this disk".into()));
        };
        if let Some(first) = first.first() {
            match self.ask(first, &request, Lane::Control, deadline).await {
                Err(RequestError::NotSent(_) | RequestError::Deadline { sent: false }) => {}
                answer => return answer,
            }
        }
        self.ask_around(last, request, deadline).await
    }

    /// One request to a peer.
    pub(crate) async fn ask(
        &self,
        to: &Dest,
        request: &Request,
        lane: Lane,
        deadline: Duration,
    ) -> Result<Answer, RequestError> {
        let reply = if is_forwardable(request) {
            // These serve a user's call, so the deadline includes the transfer.
            let way = self.started()?.way(to.clone());
            let (detour, request) = (self.blocked_links.detour_for_call(to), (lane, encode(request), None));
            let reply = self.queue_on(&way, detour.as_ref(), request, moment(deadline))?.in_time().await;
            self.handle_refusal(&reply);
            reply?
        } else {
            self.send(to, lane, encode(request), deadline).await?
        };
        decode(&reply).map_err(|e| RequestError::Unknown(e.to_string()))
    }

    /// Like [`RpcClient::ask`]. If the link seems to be cut, the request also goes through a third peer, and the first
    /// answer counts. It may therefore be handled twice.
    pub(crate) async fn ask_around(
        &self,
        to: &Dest,
        request: Request,
        deadline: Duration,
    ) -> Result<Answer, RequestError> {
        let mut direct = pin!(self.ask(to, &request, Lane::Control, deadline).fuse());
        let Some(node) = &to.node_id else { return direct.await };
        let is_cut = async {
            if !self.relays.has(node) {
                self.started()?.until_unacknowledged(to, self.own.answer_timeout() * 2 / 3).await;
            }
            Ok::<_, RequestError>(())
        };
        let mut is_cut = pin!(is_cut.fuse());
        let mut relayed = pin!(self.ask_relay(node, &request, deadline).fuse());
        let (began, mut failure, mut unclear) = (self.own.now(), None, None);
        loop {
            let is_relaying = is_cut.is_terminated() || failure.is_some();
            tokio::select! {
                biased;
                answer = &mut direct, if !direct.is_terminated() => match answer {
                    // The request has arrived, and the answer is only late.
                    late @ Err(RequestError::Deadline { sent: true }) if !is_relaying => return late,
                    Err(e) if !matches!(e, RequestError::Refused(_)) => failure = Some(e),
                    answer => {
                        self.relays.works(node);
                        return answer;
                    }
                },
                _ = &mut is_cut, if !is_relaying => {}
                answer = &mut relayed, if is_relaying && !relayed.is_terminated() => match answer {
                    // It may have got through, or the relay could not tell.
                    None | Some(Err(_) | Ok(Answer::Unknown)) => unclear = answer,
                    Some(answer) => {
                        let why = failure.map_or_else(|| "it does not answer".to_owned(), |e| e.to_string());
                        self.relays.note(node, self.own.now(), why);
                        return answer;
                    }
                },
            }
            if relayed.is_terminated()
                && let Some(failure) = failure.take()
            {
                self.relays.end_if_unused(node, began);
                return unclear.unwrap_or(Err(failure));
            }
        }
    }

    /// Like [`RpcClient::ask`], for an answer that may wait for slow disks. It fails after `silence` without a packet.
    pub(crate) async fn ask_until_silent(
        &self,
        to: &Dest,
        request: &Request,
        silence: Duration,
    ) -> Result<Answer, RequestError> {
        let transport = self.started()?;
        tokio::select! {
            biased;
            answer = self.ask(to, request, Lane::Control, SLOWEST_REPLY * 2) => answer,
            () = transport.until_silent(to, silence) => Err(RequestError::Deadline { sent: true }),
        }
    }

    /// Asks through a third peer. None if the request surely did not arrive.
    async fn ask_relay(
        &self,
        to: &NodeId,
        request: &Request,
        deadline: Duration,
    ) -> Option<Result<Answer, RequestError>> {
        let relay = self.pick_relay(to)?;
        let wrapped = Request::Relay { to: to.clone(), request: Box::new(request.clone()) };
        match self.ask(&relay, &wrapped, Lane::Control, deadline).await {
            Ok(Answer::Refused(_)) => None,
            Err(e) if e.is_not_handled() => None,
            answer => Some(answer),
        }
    }

    /// A living third peer; another one each time, so that one more cut link does not stop us.
    pub(super) fn pick_relay(&self, target: &NodeId) -> Option<Dest> {
        let others: Vec<NodeId> = self.own.state(|s| {
            s.living().map(|(n, _)| n).filter(|n| *n != target && **n != self.own.node).cloned().collect()
        })?;
        let turn = self.own.now().0 / u64::try_from(self.own.timing.heartbeat.as_nanos()).unwrap_or(1).max(1);
        self.dest_of(in_turn(&others, turn)?)
    }

    /// Sends bytes on a lane; a refusal that says we are retired is acted upon.
    ///
    /// A long request gets time for its transfer on top of `deadline`, unless the connection is silent for `deadline`.
    pub(crate) async fn send(
        &self,
        to: &Dest,
        lane: Lane,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        let (transport, extra) = (self.started()?, transfer_time(body.len() as u64));
        if extra.is_zero() {
            return self.send_within(to, lane, body, deadline).await;
        }
        let waiting = transport.queue(to, lane, body, deadline.saturating_add(extra));
        // Boxed so that the futures of short requests stay small.
        let reply = waiting.in_time_unless(transport.until_silent(to, deadline)).boxed().await;
        self.handle_refusal(&reply);
        reply
    }

    /// Like [`RpcClient::send`], with a deadline that includes the transfer.
    async fn send_within(
        &self,
        to: &Dest,
        lane: Lane,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        let reply = self.started()?.queue(to, lane, body, deadline).in_time().await;
        self.handle_refusal(&reply);
        reply
    }

    /// Sends bytes on a lane to the process that runs a given disk, wherever that may be. It may get them twice.
    pub(crate) async fn send_to_disk(
        &self,
        disk: RaftId,
        lane: Lane,
        body: Vec<u8>,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        let send = |dest: Dest| {
            let body = body.clone();
            async move {
                match self.blocked_links.detour(&dest) {
                    Some(detour) => {
                        detour.queue(self.started()?, (lane, body, None), moment(deadline)).in_time().await
                    }
                    None => self.send(&dest, lane, body, deadline).await,
                }
            }
        };
        self.wherever(disk, send).await
    }

    /// Tries all places where the process that runs a given disk may be, until one of them answers.
    async fn wherever<T, F>(&self, disk: RaftId, attempt: impl Fn(Dest) -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let mut failed = RequestError::NotSent("no member has this disk".into());
        for dest in self.dests_of_disk(disk) {
            match attempt(dest).await {
                Ok(got) => return Ok(got),
                Err(e) => failed = e,
            }
        }
        Err(failed)
    }

    /// See [`Transport::queue_call`]. [`RpcClient::handle_refusal`] is to see what comes.
    pub(crate) fn queue_on(
        &self,
        way: &Way,
        detour: Option<&Detour>,
        request: (Lane, Vec<u8>, Option<RequestGuard>),
        until: Instant,
    ) -> Result<Waiting, RequestError> {
        let transport = self.started()?;
        Ok(match detour {
            Some(detour) => detour.queue(transport, request, until),
            None => transport.queue_call(way, request, until),
        })
    }

    fn started(&self) -> Result<&Transport, RequestError> {
        self.transport().ok_or_else(|| RequestError::NotSent("this peer has not started".into()))
    }

    /// Acts upon a refusal that says we are retired.
    pub(crate) fn handle_refusal(&self, reply: &Result<Bytes, RequestError>) {
        if let Err(RequestError::Refused(refusal)) = reply {
            (self.on_refusal)(refusal);
        }
    }

    /// Opens a stream of its own to a peer, beside a lane.
    async fn open(
        &self,
        to: &Dest,
        header: &StreamHeader,
        lane: Lane,
        deadline: Duration,
    ) -> Result<FramedStream, RequestError> {
        let transport = self.started()?;
        // Raft relays its log entries one request at a time instead.
        match self.blocked_links.detour(to).filter(|_| lane == Lane::Heavy) {
            Some(detour) => {
                transport.open_stream(&detour.relay, detour.stream_header(header), deadline).await
            }
            None => transport.open_stream_beside(lane, to, encode(header), deadline).await,
        }
    }

    /// Opens a stream of its own to the process that runs a given disk, wherever that may be.
    pub(crate) async fn open_on_disk(
        &self,
        disk: RaftId,
        header: &StreamHeader,
        deadline: Duration,
    ) -> Result<FramedStream, RequestError> {
        self.open_beside(Lane::Heavy, disk, header, deadline).await
    }

    async fn open_beside(
        &self,
        lane: Lane,
        disk: RaftId,
        header: &StreamHeader,
        deadline: Duration,
    ) -> Result<FramedStream, RequestError> {
        let open = |dest| async move { self.open(&dest, header, lane, deadline).await };
        self.wherever(disk, open).await
    }
}

/// The one whose turn it is; none if there is nobody.
pub(crate) fn in_turn<T>(all: &[T], turn: u64) -> Option<&T> {
    let at = turn.checked_rem(u64::try_from(all.len()).ok()?)?;
    all.get(usize::try_from(at).ok()?)
}

/// Consensus's way to other peers.
pub(crate) struct RaftRpc(pub(crate) Weak<RpcClient>);

fn unreachable(e: impl std::fmt::Display) -> LinkError {
    LinkError::Unreachable(e.to_string())
}

impl RaftRpc {
    fn rpc(&self) -> Result<Arc<RpcClient>, LinkError> {
        self.0.upgrade().ok_or_else(|| unreachable("this peer has stopped"))
    }
}

impl RaftLink for RaftRpc {
    fn is_relayed(&self, to: RaftId) -> bool {
        self.rpc().is_ok_and(|rpc| rpc.is_relayed(to))
    }

    /// A small cluster's commit rate is limited by the leader's CPU, not by its link.
    fn compresses(&self) -> bool {
        let is_large =
            |s: &State| s.extension.level >= Level::LARGE_DATA && s.members.len() > DEFAULT_MAX_VOTERS;
        self.rpc().is_ok_and(|rpc| rpc.own.state(is_large) == Some(true))
    }

    fn until_relayed(&self, to: RaftId) -> BoxFuture<'static, ()> {
        let rpc = self.rpc();
        async move {
            let found = rpc.ok().and_then(|rpc| Some((rpc.own.node_of(to)?, rpc)));
            let Some((node, rpc)) = found else { return std::future::pending().await };
            rpc.relays.until_found(&node).await;
        }
        .boxed()
    }

    fn call(
        &self,
        to: RaftId,
        body: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, LinkError>> {
        let rpc = self.rpc();
        async move {
            let rpc = rpc?;
            let request = Request::Raft { to: rpc.to_disk(to), body: ByteBuf::from(body) };
            match rpc.ask_disk(to, request, deadline).await.map_err(unreachable)? {
                Answer::Raft(reply) => Ok(reply.into_vec()),
                Answer::Refused(why) => Err(LinkError::Unreachable(why)),
                Answer::Unknown => Err(unreachable("not reachable through other peers either")),
                _ => Err(LinkError::Broken("unexpected response type".into())),
            }
        }
        .boxed()
    }

    fn open(
        &self,
        to: RaftId,
        header: Vec<u8>,
        urgent: bool,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<(Box<dyn FrameSink>, Box<dyn FrameSource>), LinkError>> {
        let rpc = self.rpc();
        async move {
            let rpc = rpc?;
            let header = StreamHeader::Raft { to: rpc.to_disk(to), header: ByteBuf::from(header) };
            let lane = if urgent { Lane::Control } else { Lane::Heavy };
            let stream = rpc.open_beside(lane, to, &header, deadline).await.map_err(unreachable)?;
            // Consensus knows how long a reply may take, which depends on what it has sent.
            let limit = APPEND_REPLY_PATIENCE.max(rpc.own.lease());
            let silent = if urgent { stream.until_silent(limit).boxed() } else { pending().boxed() };
            let (send, recv) = stream.with_idle_deadline(MAX_DEADLINE).split();
            let halves: (Box<dyn FrameSink>, Box<dyn FrameSource>) =
                (Box::new(RaftFrameSink(send)), Box::new(RaftFrameSource { recv, silent: silent.fuse() }));
            Ok(halves)
        }
        .boxed()
    }
}

/// A transport stream as consensus wants it.
pub(crate) fn halves(stream: FramedStream) -> (Box<dyn FrameSink>, Box<dyn FrameSource>) {
    let (send, recv) = stream.split();
    (Box::new(RaftFrameSink(send)), Box::new(RaftFrameSource { recv, silent: Fuse::terminated() }))
}

struct RaftFrameSink(FramedSend);
struct RaftFrameSource {
    recv: FramedRecv,
    /// Completes when the other end seems to be dead, unlike one that waits for its disk.
    silent: Fuse<BoxFuture<'static, ()>>,
}

fn broken(e: impl std::fmt::Display) -> LinkError {
    LinkError::Broken(e.to_string())
}

impl FrameSink for RaftFrameSink {
    fn send(&mut self, frame: Vec<u8>) -> BoxFuture<'_, Result<(), LinkError>> {
        async move { self.0.send(frame.into()).await.map_err(broken) }.boxed()
    }

    fn finish(&mut self) -> BoxFuture<'_, Result<(), LinkError>> {
        async move { self.0.finish().map_err(broken) }.boxed()
    }

    fn delivered(&mut self) -> BoxFuture<'_, ()> {
        self.0.delivered().boxed()
    }
}

impl FrameSource for RaftFrameSource {
    fn recv(&mut self) -> BoxFuture<'_, Result<Option<Vec<u8>>, LinkError>> {
        async move {
            tokio::select! {
                biased;
                frame = self.recv.recv() => frame.map(|frame| frame.map(Vec::from)).map_err(broken),
                () = &mut self.silent => Err(unreachable("the connection is silent")),
            }
        }
        .boxed()
    }
}
