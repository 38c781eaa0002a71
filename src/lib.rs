//! Distributed actors whose state, names and pending reliable messages survive the loss of a machine.
//!
//! Every machine runs your program, and your program starts a [`Peer`]. The peers form a cluster. They replicate a Raft
//! log and store copies of each other's checkpoints, so you do not need a separate database or coordinator.
//!
//! - [`actor`](mod@actor) contains the traits that you implement: [`Actor`](actor::Actor), [`Message`](actor::Message)
//!   and [`Handler`](actor::Handler).
//! - [`Peer`] starts a peer, creates and calls actors, and reports the cluster's status and events.
//! - [`job`] runs one program on all machines. It handles startup, distributes tasks to idle workers, and returns a
//!   single result.
//! - [`Client`] calls actors from a program that is not a member of the cluster.
//! - [`identity`] manages the certificates with which peers authenticate each other.
//! - [`savepoint`] copies the whole cluster to a directory or an object store, so that it can survive the loss of all
//!   machines.
//! - `testing` (behind the feature of that name) runs a whole cluster in one process, so that you can test your
//!   program.
//!
//! ```
//! use serde::{Deserialize, Serialize};
//! use standin::actor::{Actor, Context, Handler, Kind, Message};
//! use standin::id::NodeId;
//! use standin::identity::Identity;
//! use standin::{Peer, Placement};
//! use std::time::Duration;
//!
//! #[derive(Serialize, Deserialize)]
//! struct Counter { n: u64 }
//! impl Actor for Counter { const KIND: &'static str = "counter"; }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Add(u64);
//! impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
//!
//! impl Handler<Add> for Counter {
//!     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
//!         self.n += n;
//!         self.n
//!     }
//! }
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
//! # let dir = tempfile::tempdir()?;
//! let node = NodeId::new("worker-1")?;
//! let peer = Peer::builder(node.clone())
//!     .identity(Identity::development("try", &node)?)     // in production, load certificates from files
//!     .data_dir(dir.path())
//!     .bootstrap(true)                                    // creates a new cluster
//!     .kind(Kind::of::<Counter>().handles::<Add>())
//!     .start()
//!     .await?;
//! peer.joined(Duration::from_secs(30)).await?;
//! let apples = peer.create("apples", Counter { n: 2 }, Placement::Here).await?;
//! assert_eq!(peer.ask(&apples, Add(3)).await?, 5);
//! peer.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! `docs/README.md` in the repository lists the manual's pages: a tutorial, guides, the guarantees, operations and
//! internals. CONTRIBUTING.md has a map of the code.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

#[doc(inline)]
pub use standin_engine::{
    ActorChange, ActorStatus, Builder, Call, CallError, Client, CreateOptions, Event, Handle, LocalActor,
    LocalContext, LocalHandler, LocalRef, MemberStatus, MessageSource, Outcome, Peer, PhaseStatus, Placement,
    Reason, Session, SpawnError, Standing, StartError, Status, Timing, WaitError, Watcher, actor, client,
    clock, id, identity, job, limits, prelude, report, savepoint, store,
};

#[cfg(feature = "testing")]
#[doc(inline)]
pub use standin_engine::testing;

// Public in a release, and so for ever, but not needed by new programs.
#[doc(hidden)]
pub use standin_engine::{Change, Sender, transport};

#[cfg(feature = "macros")]
#[doc(hidden)]
pub use standin_engine::__private;

#[cfg(feature = "canary")]
#[doc(hidden)]
pub use standin_engine::{canary, protocol};

/// Compiles and runs the programs on the pages.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../README.md")]
    mod readme {}
    #[cfg(feature = "job")]
    #[doc = include_str!("../docs/tutorial.md")]
    mod tutorial {}
    #[doc = include_str!("../docs/guide.md")]
    mod guide {}
    #[doc = include_str!("../docs/actors.md")]
    mod actors {}
    #[cfg(all(feature = "job", feature = "testing"))]
    #[doc = include_str!("../docs/jobs.md")]
    mod jobs {}
    #[cfg(feature = "job")]
    #[doc = include_str!("../docs/tasks.md")]
    mod tasks {}
    #[doc = include_str!("../docs/reliable-messages.md")]
    mod reliable_messages {}
    #[doc = include_str!("../docs/failover.md")]
    mod failover {}
    #[cfg(feature = "macros")]
    #[doc = include_str!("../docs/macros.md")]
    mod macros {}
    #[doc = include_str!("../docs/local-actors.md")]
    mod local_actors {}
    #[doc = include_str!("../docs/certificates.md")]
    mod certificates {}
    #[cfg(feature = "testing")]
    #[doc = include_str!("../docs/clients.md")]
    mod clients {}
    #[cfg(all(feature = "http", feature = "testing"))]
    #[doc = include_str!("../docs/metrics.md")]
    mod metrics {}
}
