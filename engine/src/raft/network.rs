//! The sending half of Raft's network.

use futures_util::{Stream, StreamExt, TryStreamExt, future::BoxFuture, stream};
use openraft::OptionalSend;
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout};

use crate::canary::{Mistake, made};
use crate::id::RaftId;
use crate::limits::{HUNG_DISK, SLOWEST_INSTALL_BYTES_PER_SECOND, STREAM_IDLE_DEADLINE};
use crate::raft::codec::{decode, encode};
use crate::raft::commit_guard::guarded;
use crate::raft::compression::compress;
use crate::raft::elections::SharedTimer;
use crate::raft::heartbeats::Heartbeats;
use crate::raft::link::{FrameSink, FrameSource, LinkError, RaftLink};
use crate::raft::log_filter::quietly;
use crate::raft::messages::{AppendReply, VoteMessage};
use crate::raft::snapshot::EncodedState;
use crate::raft::snapshot_pace::SnapshotPace;
use crate::raft::types::{RaftSnapshot, SnapshotMeta, TypeConfig, Vote};
use crate::util::backoff::backoff;
use crate::util::lock::lock;
use crate::util::transfer_time::transfer_time;

type Append = AppendEntriesRequest<TypeConfig>;
type RpcError = RPCError<TypeConfig>;
type BoxStream<'s, T> = futures_util::stream::BoxStream<'s, T>;

/// A snapshot travels in frames of this many bytes. Both ends measure progress in frames, so they are small.
const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;

/// A reply may wait for a sync in progress and then for its own, on a disk that is slow but does not count as hung.
pub(crate) const SLOWEST_REPLY: Duration = HUNG_DISK.saturating_mul(3);

/// The lengths of the appends on a stream that have no reply yet, oldest first.
type AppendsInFlight = Mutex<VecDeque<usize>>;

/// One request; the reply is the matching response type.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum Rpc {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteMessage),
    PreVote(VoteMessage),
    TransferLeader(TransferLeaderRequest<TypeConfig>),
}

/// The header of a stream.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum StreamKind {
    /// Requests one way, replies in order the other way.
    Append,
    /// The state in chunks, then one reply.
    Snapshot { vote: Vote, meta: SnapshotMeta, length: u64 },
}

/// Makes a [`DiskNetwork`] per target.
#[derive(Clone)]
pub(super) struct Networks {
    pub(super) link: Arc<dyn RaftLink>,
    pub(super) pace: SnapshotPace,
    /// Without it, a late answer to a heartbeat does not count.
    pub(super) timer: Option<SharedTimer>,
}

impl Networks {
    fn to(&self, target: u64, streaming: bool) -> DiskNetwork {
        let (Self { link, pace, timer }, target) = (self.clone(), RaftId(target));
        DiskNetwork { link, target, streaming, pace, timer, heartbeats: Heartbeats::default(), timeouts: 0 }
    }
}

impl RaftNetworkFactory<TypeConfig> for Networks {
    type Network = DiskNetwork;

    async fn new_client(&mut self, target: u64, _node: &openraft::EmptyNode) -> DiskNetwork {
        self.to(target, true)
    }

    /// A heartbeat is one small request a time: a stream for each would cost more than it carries.
    async fn new_heartbeat_client(&mut self, target: u64, _node: &openraft::EmptyNode) -> DiskNetwork {
        self.to(target, false)
    }
}

/// The way to one disk's Raft.
pub(super) struct DiskNetwork {
    link: Arc<dyn RaftLink>,
    target: RaftId,
    streaming: bool,
    pace: SnapshotPace,
    timer: Option<SharedTimer>,
    heartbeats: Heartbeats,
    /// How often the timeout of a relayed append is doubled.
    timeouts: u32,
}

impl From<LinkError> for RpcErrorFrom {
    fn from(error: LinkError) -> Self {
        RpcErrorFrom(match error {
            LinkError::Unreachable(_) => RPCError::Unreachable(Unreachable::new(&error)),
            LinkError::Broken(_) => RPCError::Network(NetworkError::new(&error)),
        })
    }
}

/// Lets `?` turn what goes wrong below into openraft's error.
struct RpcErrorFrom(RpcError);

impl From<std::io::Error> for RpcErrorFrom {
    fn from(error: std::io::Error) -> Self {
        RpcErrorFrom(RPCError::Network(NetworkError::new(&error)))
    }
}

impl DiskNetwork {
    fn request<T: DeserializeOwned>(
        &self,
        rpc: &Rpc,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<T, LinkError>> {
        let broken = |e: std::io::Error| LinkError::Broken(e.to_string());
        let reply = encode(rpc).map(|body| self.link.call(self.target, body, deadline));
        Box::pin(async move { decode(&reply.map_err(broken)?.await?).map_err(broken) })
    }

    /// Makes a call that stays open after openraft's timeout, because openraft accepts a late answer.
    async fn call<T: DeserializeOwned>(&self, rpc: &Rpc, option: &RPCOption) -> Result<T, RpcError> {
        let is_dropped = made(Mistake::VoteTimeoutTooShort);
        let reply = self.request(rpc, if is_dropped { option.soft_ttl() } else { SLOWEST_REPLY });
        reply.await.map_err(|e| RpcErrorFrom::from(e).0)
    }

    async fn heartbeat(&mut self, rpc: &Rpc, option: &RPCOption) -> Result<AppendReply, LinkError> {
        let lifetime = self.timer.as_ref().map_or(Duration::ZERO, |it| it.with(|it, _| it.answer_lifetime()));
        let heartbeat = self.request(rpc, SLOWEST_REPLY);
        self.heartbeats.send(heartbeat, option.soft_ttl(), lifetime).await
    }

    /// The relay may be the wrong one, so the timeout starts short.
    async fn relayed_append(&mut self, rpc: &Rpc, option: &RPCOption) -> Result<AppendReply, LinkError> {
        let (began, limit) = (Instant::now(), backoff((option.soft_ttl(), SLOWEST_REPLY), self.timeouts));
        let reply = self.request(rpc, limit).await;
        if began.elapsed() >= limit && limit < SLOWEST_REPLY {
            self.timeouts += 1;
        } else if reply.is_ok() && began.elapsed() < limit / 4 {
            self.timeouts = self.timeouts.saturating_sub(1);
        }
        reply
    }

    async fn open(
        &self,
        kind: &StreamKind,
        deadline: Duration,
    ) -> Result<(Box<dyn FrameSink>, Box<dyn FrameSource>), RpcError> {
        let attempt = async {
            // Entries are small. A state may be large, and would hold up heartbeats.
            let urgent = matches!(kind, StreamKind::Append);
            let halves = self.link.open(self.target, encode(kind)?, urgent, deadline).await?;
            Ok::<_, RpcErrorFrom>(halves)
        };
        attempt.await.map_err(|e| e.0)
    }
}

impl RaftNetworkV2<TypeConfig> for DiskNetwork {
    type SnapshotData = EncodedState;

    async fn append_entries(
        &mut self,
        rpc: Append,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let (previous, last) = (rpc.prev_log_id, rpc.entries.last().map(|entry| entry.log_id));
        let rpc = Rpc::Append(guarded(rpc));
        let reply = match self.streaming {
            true => self.relayed_append(&rpc, &option).await,
            false => self.heartbeat(&rpc, &option).await,
        };
        let reply = reply.map_err(|e| RpcErrorFrom::from(e).0)?;
        reply.into_result(previous, last).map_err(|e| RpcErrorFrom::from(e).0)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        if !self.streaming {
            return stream_append_sequential(self, input, option);
        }
        let (link, target) = (self.link.clone(), self.target);
        let patience = option.hard_ttl() * 3;
        if link.is_relayed(target) {
            return Box::pin(async move {
                let replies = stream_append_sequential(self, input, RPCOption::new(patience)).await?;
                Ok(while_relayed(replies, link, target))
            });
        }
        let first = async move {
            // openraft's back-off is in here: who opened streams without asking for a request would
            // try a peer that is gone again and again, without a pause.
            let mut input = input.peekable();
            if Pin::new(&mut input).peek().await.is_none() {
                return Ok::<_, RpcError>(stream::empty().boxed());
            }
            let (sink, source) = self.open(&StreamKind::Append, patience).await?;
            // A cut link is noticed there long before a reply is overdue here.
            let cut = link.until_relayed(target);
            Ok(pipelined(input, sink, source, link).take_until(cut).boxed())
        };
        Box::pin(async { Ok(stream::once(first).try_flatten().boxed()) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.call(&Rpc::Vote(VoteMessage::of(&rpc)), &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.call(&Rpc::PreVote(VoteMessage::of(&rpc)), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let send = async {
            let length = snapshot.snapshot.bytes.len() as u64;
            let kind = StreamKind::Snapshot { vote, meta: snapshot.meta, length };
            let (mut sink, mut source) = self.open(&kind, option.hard_ttl() * 5).await?;
            let _under_way = self.pace.begin_transfer();
            let exchange = async {
                for chunk in snapshot.snapshot.bytes.chunks(SNAPSHOT_CHUNK_BYTES) {
                    idle_limit(sink.send(chunk.to_vec())).await?;
                }
                idle_limit(sink.finish()).await?;
                let delivered = timeout(STREAM_IDLE_DEADLINE + transfer_time(length), sink.delivered()).await;
                delivered.map_err(|_| LinkError::Broken("no progress".into()))?;
                let reply = timeout(install_patience(length), source.recv()).await;
                let reply = reply.map_err(|_| LinkError::Broken("not installed in time".into()))??;
                let reply = reply.ok_or_else(|| LinkError::Broken("no reply to a snapshot".into()))?;
                Ok::<SnapshotResponse<TypeConfig>, RpcErrorFrom>(decode(&reply)?)
            };
            exchange.await.map_err(|e| e.0)
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.call(&Rpc::TransferLeader(req), &option).await
    }
}

/// How long the reply to a snapshot may take. Nothing comes while its receiver reads it and writes it to the disk.
pub(super) fn install_patience(length: u64) -> Duration {
    STREAM_IDLE_DEADLINE + Duration::from_secs(length / SLOWEST_INSTALL_BYTES_PER_SECOND)
}

async fn idle_limit<T>(step: impl Future<Output = Result<T, LinkError>>) -> Result<T, LinkError> {
    match timeout(STREAM_IDLE_DEADLINE, step).await {
        Ok(result) => result,
        Err(_) => Err(LinkError::Broken("no progress".into())),
    }
}

/// Sends requests as they come while yielding replies in order. A reply that is owed and does not
/// come is an error; a quiet stream is not.
fn pipelined<'s, S>(
    mut input: S,
    mut sink: Box<dyn FrameSink>,
    source: Box<dyn FrameSource>,
    link: Arc<dyn RaftLink>,
) -> BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>
where
    S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
{
    let owed = Arc::new(AppendsInFlight::default());
    let sent = owed.clone();
    let sender = crate::task::spawn(async move {
        // Polling `input` runs openraft's code, which logs.
        while let Some(request) = quietly(input.next()).await {
            let Ok(frame) = encode(&guarded(request)) else { break };
            let frame = compress(frame, || link.compresses());
            lock(&sent).push_back(frame.len());
            if sink.send(frame).await.is_err() {
                break;
            }
        }
        drop(sink.finish().await);
    });
    let guard = AbortOnDrop(sender);
    Box::pin(stream::unfold(Some((source, owed, guard)), |state| async move {
        let (mut source, owed, guard) = state?;
        match next_reply(source.as_mut(), &owed).await {
            Ok(None) => None,
            Ok(Some(result)) => {
                let go_on = result.is_ok();
                Some((Ok(result.map_err(Into::into)), go_on.then_some((source, owed, guard))))
            }
            Err(e) => Some((Err(e.0), None)),
        }
    }))
}

/// Ends after a reply once the direct way works again, so that consensus opens a stream of its own.
fn while_relayed<'s, T: Send + 's>(
    replies: BoxStream<'s, T>,
    link: Arc<dyn RaftLink>,
    target: RaftId,
) -> BoxStream<'s, T> {
    Box::pin(stream::unfold(Some((replies, link)), move |state| async move {
        let (mut replies, link) = state?;
        let reply = replies.next().await?;
        let goes_on = link.is_relayed(target);
        Some((reply, goes_on.then_some((replies, link))))
    }))
}

struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn next_reply(
    source: &mut dyn FrameSource,
    owed: &AppendsInFlight,
) -> Result<Option<StreamAppendResult<TypeConfig>>, RpcErrorFrom> {
    let mut frame = source.recv();
    let mut arrives_by = None;
    let reply = loop {
        match timeout(SLOWEST_REPLY, &mut frame).await {
            Ok(reply) => break reply?,
            // One that is owed since a moment ago, after a long quiet, is not late yet.
            Err(_) if arrives_by.is_none() => {
                arrives_by = lock(owed).front().map(|bytes| Instant::now() + transfer_time(*bytes as u64));
            }
            // A long append may still be in transit. If the follower is dead, the connection ends first.
            Err(_) if arrives_by > Some(Instant::now()) => {}
            Err(_) => Err(LinkError::Unreachable("no reply to an append".into()))?,
        }
    };
    lock(owed).pop_front();
    Ok(reply.map(|frame| decode(&frame)).transpose()?)
}
