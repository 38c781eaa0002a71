//! What a peer tells its user about the cluster.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

use crate::id::{ActorId, Epoch, Incarnation, NodeId};
use crate::protocol::reliable::MessageSource;

/// An event in the cluster, as observed by one peer. Fields whose names end in `_ms` are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Event {
    /// A node joined for the first time, or returned after it was down or had left.
    PeerUp {
        /// The node that is up.
        node: NodeId,
        /// The node's current incarnation.
        incarnation: Incarnation,
    },
    /// A node's lease expired. The node runs no actors until it returns or is replaced. Other peers run its actors in
    /// the meantime if their `FailoverPolicy` allows it.
    PeerDown {
        /// The node that is down.
        node: NodeId,
        /// The incarnation whose lease expired.
        incarnation: Incarnation,
        /// A lower bound on how long the node had been silent. A new leader measures this from its election.
        silent_ms: u64,
    },
    /// A new process took over a node id.
    PeerReplaced {
        /// The node that was replaced.
        node: NodeId,
        /// The previous incarnation.
        old: Incarnation,
        /// The new incarnation.
        new: Incarnation,
        /// Whether the new process started without a usable disk.
        fresh_disk: bool,
        /// A lower bound on how long the old process had been silent. A new leader measures this from its election.
        silent_ms: u64,
    },
    /// A node left gracefully. Its actors wait for it to return or run on other peers, depending on their
    /// `FailoverPolicy`.
    PeerLeft {
        /// The node that left.
        node: NodeId,
    },
    /// The leader changed.
    LeaderChanged {
        /// The new leader, or `None` if this peer knows of no leader.
        leader: Option<NodeId>,
        /// The Raft term.
        term: u64,
    },
    /// This peer restored an actor from a checkpoint and is running it.
    ActorRecovered {
        /// The actor that was restored.
        actor: ActorId,
        /// The epoch of the new activation.
        epoch: Epoch,
        /// The sequence number of the restored checkpoint. Later changes were rolled back.
        from_seq: u64,
        /// A lower bound on the time since the actor's previous host was last known to be alive.
        downtime_ms: u64,
    },
    /// An actor moved to this peer from another peer, without losing any state.
    ActorMoved {
        /// The actor that moved.
        actor: ActorId,
        /// The epoch of the new activation.
        epoch: Epoch,
        /// The sequence number of the restored checkpoint, which is the last one written on the previous host.
        from_seq: u64,
        /// How long the actor was unavailable, measured from when this peer learned that it is the new host.
        downtime_ms: u64,
    },
    /// Actors of an unavailable node failed over to other peers, which run them until the node returns.
    TakenOver {
        /// The unavailable node.
        node: NodeId,
        /// The number of actors that failed over.
        actors: u64,
    },
    /// Actors moved from one live peer to another without losing any state, either back to their home or on request.
    HandedOver {
        /// The previous host.
        from: NodeId,
        /// The new host.
        to: NodeId,
        /// The number of actors that moved.
        actors: u64,
    },
    /// An actor's handlers panicked too many times. The actor does not run until it is revived (`Peer::revive`).
    ActorFailed {
        /// The actor that failed.
        actor: ActorId,
    },
    /// All copies of an actor's checkpoint are lost.
    ActorLost {
        /// The actor that is lost.
        actor: ActorId,
    },
    /// An actor on this peer could not send a reliable message, because its outbox is full. The receivers are slow or
    /// unavailable.
    Stalled {
        /// The actor whose outbox is full.
        actor: ActorId,
    },
    /// A reliable message became a dead letter on this peer, and is not retried. For a timer or a notification, the
    /// sender is the actor itself.
    DeadLetter {
        /// The receiver of the message.
        actor: ActorId,
        /// The sender of the message.
        from: MessageSource,
        /// The message's name.
        message: String,
        /// The reason: the handler panicked too many times, or the message could not be decoded.
        why: String,
    },
    /// Reliable messages that were sent from this peer did not arrive, because their receiver no longer exists or their
    /// sender was stopped before they could be delivered.
    Undelivered {
        /// The sender of the messages.
        from: MessageSource,
        /// The intended receiver.
        to: ActorId,
        /// The number of undelivered messages.
        messages: u64,
    },
    /// Checkpoint copies that had been lost with a disk were replicated again.
    CopiesRepaired {
        /// The number of repaired copies.
        count: u64,
    },
    /// This peer no longer holds its lease, so its actors are paused.
    LeasePaused,
    /// This peer has regained its lease, so its actors resume.
    LeaseResumed,
    /// A live process already uses this peer's node id. This peer waits and then tries to join again.
    NodeIdInUse {
        /// The address of that process.
        addr: SocketAddr,
        /// The incarnation of that process.
        incarnation: Incarnation,
        /// The time until this peer's next attempt.
        retry_after_ms: u64,
    },
    /// This peer's disk is stale, for example because it was restored from a backup: the cluster has recorded a newer
    /// incarnation for this disk than the one stored on it. The peer does not vote, and waits until a leader admits it
    /// as if its disk were empty.
    OldDisk {
        /// That newer incarnation, or an even later one.
        newest: Incarnation,
    },
    /// A newer process with this peer's node id was admitted. This peer's actors have stopped permanently.
    Retired {
        /// The incarnation of the newer process.
        by: Incarnation,
    },
    /// This peer cannot continue without an operator's intervention, because its disk has failed or the cluster has
    /// rejected it.
    Failed {
        /// The reason for the failure.
        why: String,
    },
    // New ones stand at the end: a variant keeps its number.
    /// A node was removed from the membership, either because it had been gone for a long time and nothing depended on
    /// it, or because a user forgot (`Peer::forget`) it.
    PeerForgotten {
        /// The node that was removed.
        node: NodeId,
    },
    /// This peer's disk has pending operations but makes no progress. Until the disk responds, the peer does not renew
    /// its lease, so the cluster treats it as down.
    DiskHangs {
        /// How long the disk has made no progress.
        silent_ms: u64,
    },
    /// This peer has not found a leader. The event repeats every 10 s while the search continues. A new cluster is
    /// bootstrapped only after all contacts have responded.
    NoLeaderFound {
        /// The contacts that have not responded.
        silent: Vec<SocketAddr>,
    },
    /// This peer was admitted, but no leader has been able to connect to it since. The event repeats every 10 s.
    Unreached {
        /// The address that this peer advertises.
        addr: SocketAddr,
    },
    /// The state of an actor on this peer cannot be checkpointed, because it cannot be encoded, is too large, or cannot
    /// be decoded after encoding.
    ///
    /// The actor keeps running, but it cannot move, and its changes are lost if this peer fails. The event is emitted
    /// on the first failure, and then once per minute while attempts keep failing.
    CheckpointsFail {
        /// The affected actor.
        actor: ActorId,
        /// The reason why the state cannot be checkpointed.
        why: String,
        /// The time since the first of the consecutive failures.
        since_ms: u64,
    },
    /// This peer postponed a reliable message or a durable timer, because its program cannot handle it but a
    /// newer program (`Builder::program`) might be able to. The peer reports each reason at most once per minute,
    /// for one of the affected actors.
    Postponed {
        /// The receiver of the message, or the owner of the timer.
        actor: ActorId,
        /// The reason why this program cannot handle it.
        why: String,
    },
}
