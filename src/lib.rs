//! Cluster membership and actors that survive the loss of their machines, without an external database.
//!
//! Each process embeds a [`Peer`]. The peers replicate the cluster's membership with Raft, and each other's actor state
//! over QUIC. When a machine dies, a surviving majority admits an empty replacement under the old node id, and hands
//! its actors back. Both programs below need the Cargo feature `job`.
//!
//! ```no_run
//! use serde::{Deserialize, Serialize};
//! use standin::job::Settings;
//! use standin::prelude::*;
//! use std::time::Duration;
//!
//! #[derive(Serialize, Deserialize)]
//! struct Counter(u64);
//! impl Actor for Counter { const KIND: &'static str = "counter"; }
//!
//! #[derive(Serialize, Deserialize)]
//! struct Add(u64);
//! impl Message for Add { const NAME: &'static str = "add"; type Reply = u64; }
//!
//! impl Handler<Add> for Counter {
//!     async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> u64 {
//!         self.0 += n;
//!         self.0
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let builder = Settings::default().peer_builder().await?; // reads the cluster's token and contacts
//!     let peer = builder.kind(Kind::of::<Counter>().handles::<Add>()).start().await?;
//!     let deadline = Duration::from_secs(30);
//!     peer.joined(deadline).await?;
//!     let visits = peer.create_if_absent("visits", Counter(0), Placement::Spread).await?;
//!     loop {
//!         // This reply survives the loss of the counter's machine.
//!         println!("{:?}", peer.ask_durable(&visits, Add(1), deadline).await);
//!         tokio::time::sleep(Duration::from_secs(1)).await;
//!     }
//! }
//! ```
//!
//! # Jobs
//!
//! A job is one program that runs on every machine. When a machine dies, its tasks continue elsewhere from their saved
//! progress, and its replacement receives the results that are already complete.
//!
//! ```no_run
//! use standin::job::{Job, JobError};
//! use std::time::Duration;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), JobError> {
//!     let job = Job::start(|peer| peer).await?;
//!     let stage = job.run("sum", 1..=3_u64, |n, task| {
//!         let (first, mut sum) = task.restore()?.unwrap_or((0, 0));
//!         println!("task {n} starts at step {first}");
//!         for step in first..300_u64 {
//!             std::thread::sleep(Duration::from_millis(100)); // one step of a long computation
//!             sum += n * step;
//!             task.save(&(step + 1, sum))?;
//!         }
//!         Ok(sum)
//!     });
//!     let sums: Vec<u64> = stage.concurrency(1).await?;
//!     println!("{:?}", job.finish(sums).await?);
//!     Ok(())
//! }
//! ```
//!
//! Start it with `standin run -n 3 -- PROGRAM`, or with `--hosts FILE` on other machines. Begin reading at
//! [`Job`](job::Job), [`Map`](job::Map) (a stage) and [`Task`](job::Task).
//!
//! # Modules
//!
//! - [`job`] handles startup, distributes tasks to idle workers, and returns a single result.
//! - [`actor`](mod@actor) contains the traits that you implement: [`Actor`](actor::Actor), [`Message`](actor::Message)
//!   and [`Handler`](actor::Handler).
//! - [`Peer`] starts a peer, creates and calls actors, and reports the cluster's status and events.
//! - [`Client`] calls actors from a program that is not a member of the cluster.
//! - [`identity`] manages the certificates with which peers authenticate each other.
//! - [`savepoint`] copies the whole cluster to a directory or an object store, so that it can survive the loss of all
//!   machines.
//! - `testing` (behind the feature of that name) runs a whole cluster in one process, so that you can test your
//!   program. The command `standin chaos` kills, freezes and replaces the processes of the real one.
//!
//! The manual starts at `docs/README.md` in the repository and in this package.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

#[doc(inline)]
pub use standin_engine::{
    ActorChange, ActorStatus, Builder, Call, CallError, Client, CreateOptions, Event, Handle, LocalActor,
    LocalContext, LocalHandler, LocalRef, MemberStatus, MessageSource, Outcome, Peer, PhaseStatus, Placement,
    Reason, Session, SpawnError, Standing, StartError, Status, Timing, WaitError, Watcher, actor, client, id,
    identity, job, limits, prelude, report, savepoint,
};

#[cfg(feature = "testing")]
#[doc(inline)]
pub use standin_engine::testing;

// Public in a release, and so for ever, but not needed by new programs.
#[doc(hidden)]
pub use standin_engine::{Change, Sender, clock, store, transport};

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
    #[cfg(all(feature = "job", feature = "testing"))]
    #[doc = include_str!("../docs/start/embed-a-peer.md")]
    mod embed_a_peer {}
    #[cfg(feature = "job")]
    #[doc = include_str!("../docs/start/write-a-job.md")]
    mod write_a_job {}
    #[doc = include_str!("../docs/write/actors.md")]
    mod guide {}
    #[doc = include_str!("../docs/write/actor-features.md")]
    mod actors {}
    #[cfg(all(feature = "job", feature = "testing"))]
    #[doc = include_str!("../docs/write/jobs.md")]
    mod jobs {}
    #[cfg(feature = "job")]
    #[doc = include_str!("../docs/write/tasks.md")]
    mod tasks {}
    #[cfg(feature = "job")]
    #[doc = include_str!("../docs/write/reuse.md")]
    mod reuse {}
    #[doc = include_str!("../docs/write/reliable-messages.md")]
    mod reliable_messages {}
    #[doc = include_str!("../docs/write/failover.md")]
    mod failover {}
    #[cfg(feature = "macros")]
    #[doc = include_str!("../docs/write/macros.md")]
    mod macros {}
    #[doc = include_str!("../docs/operate/certificates.md")]
    mod certificates {}
    #[cfg(feature = "testing")]
    #[doc = include_str!("../docs/write/clients.md")]
    mod clients {}
    #[cfg(all(feature = "http", feature = "testing"))]
    #[doc = include_str!("../docs/operate/metrics.md")]
    mod metrics {}
}
