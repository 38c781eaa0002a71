//! What checkpoints need of the cluster around them.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

use crate::id::{ActorId, NodeId, RaftId};
use crate::protocol::command::{Admission, Command, Response};
use crate::raft::Applied;
use crate::transport::{FramedStream, RequestError};
use crate::wire::{Answer, Rare, Request, StreamHeader};

/// A peer's view of its cluster. `peer` implements it; unit tests have one of their own.
pub(crate) trait ClusterView: Send + Sync {
    /// This process's place, once it has one.
    fn admission(&self) -> Option<Admission>;

    /// The directory as applied here; none before consensus runs.
    fn applied(&self) -> Option<Arc<Applied>>;

    /// The newest term that consensus knows here; none before it runs.
    fn term(&self) -> Option<u64>;

    /// Whether this peer's actors may run now.
    fn has_lease(&self) -> bool;

    /// Whether an actor is being restored here.
    fn is_restoring(&self, actor: &ActorId) -> bool;

    /// Whether any actor is being restored here.
    fn is_restoring_any(&self) -> bool {
        false
    }

    /// Whether a member's disk takes no more copies, as far as is known here.
    fn has_full_disk(&self, _node: &NodeId) -> bool {
        false
    }

    /// Whether a member is much slower than most.
    fn is_outlier(&self, _node: &NodeId) -> bool {
        false
    }

    /// How long the slowest disk takes to sync.
    fn longest_sync(&self) -> Duration {
        Duration::ZERO
    }

    /// A timeout that has grown with the cluster's lease.
    fn stretched(&self, timeout: Duration) -> Duration {
        timeout
    }

    /// Whether a member that is down may return soon. This must not read the directory.
    fn is_awaited(&self, _node: &NodeId) -> bool {
        false
    }

    /// Whether the process that runs a disk is reached through a third peer for now.
    fn is_relayed(&self, disk: RaftId) -> bool;

    /// Gets a command into the log, wherever the leader is. An error is why it was not seen to be applied in time.
    fn propose(&self, command: Command, within: Duration) -> BoxFuture<'static, Result<Response, String>>;

    /// Asks the process that runs a disk, through a third peer if the link to it is cut.
    fn ask(
        &self,
        disk: RaftId,
        request: Request,
        within: Duration,
    ) -> BoxFuture<'static, Result<Answer, RequestError>>;

    /// Asks it for something short, among users' messages.
    fn ask_briefly(
        &self,
        disk: RaftId,
        request: Rare,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>>;

    /// Opens a stream to it.
    fn open_stream(
        &self,
        disk: RaftId,
        header: StreamHeader,
        within: Duration,
    ) -> BoxFuture<'static, Result<FramedStream, RequestError>>;

    /// A checkpoint of an actor of this peer is durable: so many bytes.
    fn note_saved(&self, _actor: &ActorId, _bytes: u64) {}

    /// Runs a task until it ends or this peer does.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Waits for a while. False if this process has ceased to be a member meanwhile.
    fn pause(&self, time: Duration) -> BoxFuture<'static, bool>;
}
