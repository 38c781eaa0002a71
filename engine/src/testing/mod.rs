//! Runs whole clusters in one process, for testing actors and jobs.
//!
//! [`Cluster::start`] uses real QUIC connections and real disks. [`Cluster::simulated`] runs the same peers with a
//! simulated network, disks and clocks, so that waiting takes no real time.
//!
//! ```
//! # use standin_engine as standin;
//! use standin::actor::Kind;
//! use standin::testing::Cluster;
//! # use serde::{Deserialize, Serialize};
//! # use standin::actor::{Actor, Context, Handler, Message};
//! # #[derive(Serialize, Deserialize)]
//! # struct Counter { n: u64 }
//! # impl Actor for Counter { const KIND: &'static str = "counter"; }
//! # #[derive(Serialize, Deserialize)]
//! # struct Add(u64);
//! # impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
//! # impl Handler<Add> for Counter {
//! #     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 { self.n += n; self.n }
//! # }
//! use standin::Placement;
//! use std::time::Duration;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
//! let patience = Duration::from_secs(20);
//! let mut cluster = Cluster::start(3, |peer| peer.kind(Kind::of::<Counter>().handles::<Add>())).await?;
//! let home = cluster.node(2);
//! let apples = cluster.peer(0).create("apples", Counter { n: 0 }, Placement::On(home)).await?;
//! assert_eq!(cluster.peer(1).ask_durable(&apples, Add(2), patience).await?, 2);
//!
//! cluster.kill(2);                       // simulates a crash
//! cluster.replace(2).await?;             // same node id, empty disk
//! assert_eq!(cluster.peer(1).ask(&apples, Add(3)).await?, 5);
//! cluster.check_invariants().await?;     // checks the library's guarantees against its internal state
//! cluster.shutdown().await;
//! # Ok(()) }
//! ```

mod clients;
mod cluster;
mod commits;
mod directory;
mod faults;
mod fleet;
mod identical;
mod invariants;
mod memory_location;
#[doc(hidden)]
pub mod pieces;
mod supervisor;
mod trial;
mod watch;
mod world;

pub use crate::task::Process;
pub use crate::transport::{HostTraffic, SimNetwork, Traffic, Weather};
#[doc(hidden)]
pub use crate::util::prng::Prng;
pub use cluster::{Cluster, PATIENCE};
#[doc(hidden)]
pub use commits::commit_nothing;
pub use directory::{Directory, DirectorySnapshot, Entry};
// A name of earlier releases.
#[doc(hidden)]
pub use directory::DirectorySnapshot as Snapshot;
pub use identical::IdenticalMachines;
pub use invariants::{Violation, per_sender_order};
pub use memory_location::{MemoryLocation, RequestFate};
// Only for this project's own tests: the API guarantee does not cover the feature `canary`.
#[cfg(feature = "canary")]
#[doc(hidden)]
pub use supervisor::Supervisor;
pub use trial::Trial;
pub use world::{SimClock, World};

/// Returns whether a peer considers itself the leader. This equals [`Status::leads`](crate::Status::leads), but is
/// cheap enough to poll frequently.
#[doc(hidden)]
pub fn leads(peer: &crate::Peer) -> bool {
    peer.shared.own.consensus().is_some_and(|consensus| consensus.leads())
}

/// Returns the number of checkpoint commits, across the whole cluster, that a peer has observed since it started.
#[doc(hidden)]
pub fn checkpoints_committed(peer: &crate::Peer) -> u64 {
    peer.shared.own.consensus().map_or(0, |consensus| consensus.applied().saves())
}
