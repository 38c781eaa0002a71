//! What checkpoints see of their peer.

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use crate::actor::{Gate, Kinds};
use crate::canary::{Mistake, made};
use crate::checkpoint::ClusterView;
use crate::id::{ActorId, NodeId, RaftId};
use crate::peer::hosting::restores::RestoreRunner;
use crate::peer::own_process::OwnProcess;
use crate::peer::own_process::disk_health::DiskHealth;
use crate::peer::rpc::client::RpcClient;
use crate::protocol::command::{Admission, Command, Response};
use crate::raft::Applied;
use crate::transport::{FramedStream, Lane, RequestError};
use crate::util::lock::lock;
use crate::wire::{Answer, Rare, Request, StreamHeader};

/// The peer as its checkpoints see it.
pub(crate) struct CheckpointCluster {
    pub(crate) own: Arc<OwnProcess>,
    pub(crate) rpc: Arc<RpcClient>,
    pub(crate) disks: Arc<DiskHealth>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) kinds: Arc<Kinds>,
    /// What restores are under way. It stands on checkpoints itself, so it comes later.
    pub(crate) restores: Arc<OnceLock<Weak<RestoreRunner>>>,
}

impl ClusterView for CheckpointCluster {
    fn admission(&self) -> Option<Admission> {
        self.own.admission()
    }

    fn applied(&self) -> Option<Arc<Applied>> {
        self.own.applied()
    }

    fn term(&self) -> Option<u64> {
        Some(self.own.consensus()?.view().term)
    }

    fn has_lease(&self) -> bool {
        self.gate.is_open()
    }

    fn is_restoring(&self, actor: &ActorId) -> bool {
        self.restores.get().and_then(Weak::upgrade).is_some_and(|restores| restores.is_wanted(actor))
    }

    fn is_restoring_any(&self) -> bool {
        self.restores.get().and_then(Weak::upgrade).is_some_and(|restores| restores.is_busy())
    }

    fn has_full_disk(&self, node: &NodeId) -> bool {
        lock(&self.disks.full).contains(node)
    }

    fn is_outlier(&self, node: &NodeId) -> bool {
        self.own.slowness.is_outlier(node)
    }

    fn longest_sync(&self) -> Duration {
        self.own.slowness.longest_sync()
    }

    fn stretched(&self, timeout: Duration) -> Duration {
        self.own.slowness.stretched(timeout)
    }

    fn is_awaited(&self, node: &NodeId) -> bool {
        !lock(&self.own.slowness.silences).needs_repair(node, self.own.now())
            && !made(Mistake::DownCountsAsGone)
    }

    fn is_relayed(&self, disk: RaftId) -> bool {
        self.rpc.is_relayed(disk)
    }

    fn propose(&self, command: Command, within: Duration) -> BoxFuture<'static, Result<Response, String>> {
        let rpc = self.rpc.clone();
        async move { rpc.propose(command, within).await.map_err(|e| e.to_string()) }.boxed()
    }

    fn ask(
        &self,
        disk: RaftId,
        request: Request,
        within: Duration,
    ) -> BoxFuture<'static, Result<Answer, RequestError>> {
        let rpc = self.rpc.clone();
        async move { rpc.ask_disk(disk, request, within).await }.boxed()
    }

    fn ask_briefly(
        &self,
        disk: RaftId,
        request: Rare,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let rpc = self.rpc.clone();
        async move { rpc.send_to_disk(disk, Lane::Call, request.frame(), within).await }.boxed()
    }

    fn open_stream(
        &self,
        disk: RaftId,
        header: StreamHeader,
        within: Duration,
    ) -> BoxFuture<'static, Result<FramedStream, RequestError>> {
        let rpc = self.rpc.clone();
        async move { rpc.open_on_disk(disk, &header, within).await }.boxed()
    }

    fn note_saved(&self, actor: &ActorId, bytes: u64) {
        if let Some(kind) = self.kinds.get(actor.kind()) {
            kind.counters().saved(bytes);
        }
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.own.spawn_boxed(task);
    }

    fn pause(&self, time: Duration) -> BoxFuture<'static, bool> {
        let own = self.own.clone();
        async move { own.pause(time).await && !own.phase.borrow().is_over() }.boxed()
    }
}
