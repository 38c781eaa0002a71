//! The receiving half of Raft's network.
//!
//! In openraft 0.10.0-alpha.37, which standin 0.1.1 and earlier use, a follower can acknowledge a snapshot before the
//! entries that it covers are on disk. This module guards against that.

use futures_util::{StreamExt, stream};
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, StreamAppendError, VoteResponse};
use std::io;
use std::time::Duration;
use tokio::sync::SemaphorePermit;

use crate::limits::STREAM_IDLE_DEADLINE;
use crate::protocol::election_timer::ElectionTimer;
use crate::raft::codec::{decode, encode};
use crate::raft::commit_guard::guarded;
use crate::raft::compression::decompress;
use crate::raft::consensus::Consensus;
use crate::raft::link::{FrameSink, FrameSource, LinkError};
use crate::raft::log_filter::quietly;
use crate::raft::messages::{AppendReply, VoteMessage};
use crate::raft::network::{Rpc, StreamKind};
use crate::raft::snapshot::EncodedState;
use crate::raft::types::{Raft, RaftSnapshot, SnapshotMeta, TypeConfig, Vote};

/// Largest state that is taken from another peer, in bytes.
const MAX_SNAPSHOT_BYTES: u64 = 4 << 30;
/// The maximum number of requests and streams in progress. While a disk hangs, other peers keep sending new ones, and
/// openraft holds each until the disk responds.
pub(super) const MAX_PENDING_REQUESTS: usize = 512;
/// Keeps the leader from retrying a refused request without a pause.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

fn refused(what: impl std::fmt::Display) -> io::Error {
    io::Error::other(what.to_string())
}

impl Consensus {
    /// Answers one request of another peer's consensus.
    pub(crate) async fn serve_call(&self, body: &[u8]) -> io::Result<Vec<u8>> {
        quietly(self.serve_one(body)).await
    }

    async fn serve_one(&self, body: &[u8]) -> io::Result<Vec<u8>> {
        let (raft, _pending) = (self.raft(), self.admit().await?);
        match decode(body)? {
            Rpc::Append(rpc) => {
                self.hear_leader(&rpc);
                encode(&AppendReply::of(&raft.append_entries(guarded(rpc)).await.map_err(refused)?))
            }
            Rpc::Vote(rpc) => encode(&raft.vote(rpc.into_request(self.vote())).await.map_err(refused)?),
            Rpc::PreVote(rpc) => encode(&self.pre_vote(rpc).await?),
            Rpc::TransferLeader(rpc) => encode(&raft.handle_transfer_leader(rpc).await.map_err(refused)?),
        }
    }

    async fn pre_vote(&self, request: VoteMessage) -> io::Result<VoteResponse<TypeConfig>> {
        let own = self.vote();
        if let Some(own) = own.filter(|_| self.timer().with(|timer, now| timer.refuses_campaigns(now))) {
            return Ok(VoteResponse::new(own, None, false));
        }
        let response = self.raft().pre_vote(request.into_request(own)).await.map_err(refused)?;
        if response.vote_granted {
            let delay = self.timer().with(ElectionTimer::yield_to_other);
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
        Ok(response)
    }

    /// Serves one stream of another peer's consensus until it ends.
    pub(crate) async fn serve_stream(
        &self,
        header: &[u8],
        mut sink: Box<dyn FrameSink>,
        source: Box<dyn FrameSource>,
    ) -> io::Result<()> {
        match decode(header)? {
            StreamKind::Append => quietly(self.append(sink.as_mut(), source)).await?,
            StreamKind::Snapshot { vote, meta, length } => {
                let state = receive_snapshot(source, length).await?;
                let response = quietly(install(self.raft(), vote, meta, state)).await?;
                sink.send(encode(&response)?).await.map_err(refused)?;
            }
        }
        sink.finish().await.map_err(refused)
    }

    async fn admit(&self) -> io::Result<SemaphorePermit<'_>> {
        if let Ok(permit) = self.request_permits().try_acquire() {
            return Ok(permit);
        }
        tokio::time::sleep(REFUSAL_DELAY).await;
        Err(refused("too many requests are waiting for this peer's disk"))
    }

    async fn append(&self, sink: &mut dyn FrameSink, source: Box<dyn FrameSource>) -> io::Result<()> {
        let _pending = self.admit().await?;
        let this = self.clone();
        let requests = stream::unfold(source, |mut source| async move {
            let frame = source.recv().await.ok().flatten()?;
            let request: AppendEntriesRequest<TypeConfig> = decompress(&frame)
                .and_then(|frame| decode(&frame))
                .inspect_err(|e| crate::info!(%e, "cannot decode log entries"))
                .ok()?;
            Some((request, source))
        });
        let requests = requests.inspect(move |request| this.hear_leader(request)).map(guarded);
        let mut replies = std::pin::pin!(self.raft().stream_append(requests));
        while let Some(reply) = replies.next().await {
            let reply = reply.map_err(refused)?.map_err(StreamAppendError::from);
            sink.send(encode(&reply)?).await.map_err(refused)?;
        }
        Ok(())
    }
}

async fn receive_snapshot(mut source: Box<dyn FrameSource>, length: u64) -> io::Result<Vec<u8>> {
    if length > MAX_SNAPSHOT_BYTES {
        return Err(refused("the snapshot exceeds the size limit"));
    }
    let mut state = Vec::new();
    loop {
        let next = tokio::time::timeout(STREAM_IDLE_DEADLINE, source.recv()).await;
        match next.unwrap_or_else(|_| Err(LinkError::Broken("no progress".into()))).map_err(refused)? {
            Some(chunk) if state.len() as u64 + chunk.len() as u64 <= length => {
                state.extend_from_slice(&chunk)
            }
            Some(_) => return Err(refused("the snapshot is longer than announced")),
            None if state.len() as u64 == length => return Ok(state),
            None => return Err(refused("the snapshot is shorter than announced")),
        }
    }
}

async fn install(
    raft: &Raft,
    vote: Vote,
    meta: SnapshotMeta,
    snapshot: Vec<u8>,
) -> io::Result<SnapshotResponse<TypeConfig>> {
    let snapshot = EncodedState::received(snapshot).await?;
    let prev_log_id = meta.last_log_id;
    // An empty append succeeds once the log is durable up to the snapshot's last entry.
    let check = async || {
        let empty = AppendEntriesRequest { vote, prev_log_id, entries: vec![], leader_commit: None };
        io::Result::Ok(match AppendReply::of(&raft.append_entries(empty).await.map_err(refused)?) {
            AppendReply::HigherVote(vote) => Some(SnapshotResponse::new(vote)),
            AppendReply::Conflict => None,
            _ => Some(SnapshotResponse::new(vote)),
        })
    };
    // A log that has that entry needs no snapshot.
    if let Some(response) = check().await? {
        return Ok(response);
    }
    raft.install_full_snapshot(vote, RaftSnapshot { meta, snapshot }).await.map_err(refused)?;
    // The leader takes the response to mean that all this is durable here, and never sends it again.
    check().await?.ok_or_else(|| refused("there is a gap between the snapshot and the log"))
}
