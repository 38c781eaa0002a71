//! One peer: the only place that names every layer, and wires them together.
//!
//! Its parts, from the bottom up. Each knows those before it, and nothing of the peer as a whole:
//!
//! - `own_process`: who this process is, the log that it follows, its clock, its threads, and what it saw of others
//! - `rpc`: how it reaches others, and gets commands into the log (`rpc/propose`)
//! - `leader`: what it does when it leads: grants, lapses, voters, repairs; and what reads ask of a leader
//! - `hosting`: which actors run here: started, restored, moved, called home
//! - `calls`: messages to actors, wherever those run
//!
//! The peer as a whole (`shared`, which `builder` puts together from these parts):
//!
//! - `membership`: from an empty or used disk to a member of the cluster, its lease, and the way out
//! - `log_follower`: reacts to what the log decided; `server`: answers other peers
//! - `health`: whether this peer may ask for a lease; `missing_majority`: tells users what is missing when nothing can
//!   be decided; `certificate`: how it is replaced, and when it runs out
//! - `messages`, `ask_all`, `handle`, `directory`, `reliable`: what users do; `detached_operation`: how they may
//!   give up on the way
//! - `local`: actors that need no name and are not to survive
//! - `status`, `report`: what users see of all that; `http`: what browsers and Prometheus are told
//! - `access`: the port for programs outside the cluster
//! - `savepoints`: taking savepoints, and starting the next generation from one
//! - `upgrade`: finalizing a rolling upgrade
//! - `checkpoint_cluster`: what checkpoints see of their peer; `job_host`: what the job layer sees

mod access;
mod actor_blockers;
mod ask_all;
mod blockers;
mod builder;
mod calls;
mod certificate;
mod checkpoint_cluster;
mod detached_operation;
mod directory;
mod disk_space;
#[cfg(test)]
pub(crate) mod golden;
mod handle;
mod health;
mod hosting;
#[cfg(feature = "http")]
mod http;
pub(crate) mod job_host;
mod leader;
mod local;
mod log_follower;
mod membership;
mod messages;
mod missing_majority;
mod own_process;
mod reliable;
mod report;
mod rpc;
mod savepoints;
mod server;
mod shared;
mod status;
#[cfg(test)]
mod tests;
mod threads;
mod upgrade;

pub use builder::{Builder, StartError};
pub use directory::watcher::Watcher;
pub use handle::Handle;
pub use local::{LocalActor, LocalContext, LocalHandler, LocalRef, SpawnError};
pub use own_process::timing::Timing;
pub use reliable::session::Session;
pub(crate) use shared::Shared;
pub use status::{ActorStatus, MemberStatus, Status, WaitError};

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;

use crate::actor::{Actor, Context, MissingResource};
use crate::id::NodeId;
use crate::protocol::event::Event;
use crate::report::PhaseStatus;
use crate::util::lock::lock;

/// A handle to a running peer, through which a program uses the cluster. Clones refer to the same peer.
///
/// Dropping the last handle does not stop the peer. Call [`Peer::shutdown`] or [`Peer::leave`] to stop it.
///
/// # Logging
///
/// The library calls the `tracing` subscriber on a dedicated thread. Up to 8 MiB of events wait for it, and later ones
/// are dropped. A thread of your program waits up to 50 ms for a message of the library, and not at all while the log
/// is behind. A blocked log delays the exit by a few seconds. Line breaks, control characters and bidirectional
/// overrides are escaped, so an actor key or an error text cannot forge a line.
///
/// This does not cover your own log statements, span events, quinn's `debug` and `trace` events on your threads, or the
/// message that Rust prints for a panic.
#[derive(Clone)]
pub struct Peer {
    pub(crate) shared: Arc<Shared>,
}

impl Peer {
    /// Returns this peer's node id.
    pub fn node_id(&self) -> &NodeId {
        &self.shared.own.node
    }

    /// Returns the [resource](Builder::resource) of type `T` that was registered on this peer's builder.
    ///
    /// # Errors
    /// Returns [`MissingResource`] if no resource of type `T` was registered.
    pub fn resource<T: Any>(&self) -> Result<&T, MissingResource> {
        self.shared.resources.get()
    }

    /// Subscribes to the events that this peer observes from now on.
    ///
    /// A subscriber that falls more than [`EVENT_BACKLOG`](crate::limits::EVENT_BACKLOG) (4,096) events behind misses
    /// the oldest ones. It receives an error with the number of missed events, and can then continue to receive. The
    /// channel closes when the peer stops.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// # async fn listen(peer: standin::Peer) {
    /// use tokio::sync::broadcast::error::RecvError;
    ///
    /// let mut events = peer.events();
    /// loop {
    ///     match events.recv().await {
    ///         Ok(event) => println!("{event:?}"),
    ///         Err(RecvError::Lagged(missed)) => println!("{missed} events were missed"),
    ///         Err(RecvError::Closed) => break,
    ///     }
    /// }
    /// # }
    /// ```
    pub fn events(&self) -> broadcast::Receiver<Event> {
        // Without a sender it is closed.
        let of_nobody = || broadcast::channel(1).1;
        lock(&self.shared.own.events).as_ref().map_or_else(of_nobody, broadcast::Sender::subscribe)
    }

    /// Waits until this peer is a member and holds its lease.
    ///
    /// A new peer becomes a voter shortly afterwards, and adds no fault tolerance until then. Before you stop a peer,
    /// wait until the [`Status`] of every peer shows the expected voters and no change of voters in progress.
    ///
    /// # Errors
    /// Returns [`WaitError`] if the peer has not joined within `deadline`, or can no longer join.
    pub async fn joined(&self, deadline: Duration) -> Result<(), WaitError> {
        self.wait_until(|status| status.phase == PhaseStatus::Member && status.holds_lease, deadline).await
    }

    /// Stops this peer and releases its resources, without leaving the cluster.
    ///
    /// Other peers treat this like a crash. Committed state is preserved, and the peer's actors either wait for it to
    /// return or [fail over](crate::actor::FailoverPolicy) to other peers.
    ///
    /// When this method returns, the peer's port and data directory are free and its threads have exited, even if other
    /// handles to the peer still exist. If the disk hangs, the method stops waiting for it after a few seconds. Once
    /// started, the shutdown completes even if the future is dropped.
    ///
    /// Call this method or [`Peer::leave`] before the program exits. Otherwise, RocksDB's background threads may crash
    /// the process during exit.
    pub async fn shutdown(&self) {
        self.shared.shutdown().await;
    }
}

impl<A: Actor> Context<A> {
    /// Returns the peer that runs this actor. Use it to call or create other actors, or to subscribe to events.
    ///
    /// Do not wait for an actor that may itself be waiting for this one. An actor handles one message at a time, so the
    /// two would deadlock until a call times out. The peer logs a warning if an actor times out asking itself. At the
    /// `debug` level, it logs the caller and the target of every call between actors that times out.
    pub fn peer(&self) -> &Peer {
        match self.outside().downcast_ref() {
            Some(peer) => peer,
            None => unreachable!("outside the runtime's own tests, an actor runs inside a peer"),
        }
    }
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Peer({})", self.shared.own.node)
    }
}
