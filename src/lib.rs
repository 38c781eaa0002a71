//! Long jobs on machines that can fail, without an external database.
//!
//! Every machine runs this same program, which needs the Cargo feature `job`. When a machine dies, its task continues
//! elsewhere from its saved progress, and its replacement receives the results that are already complete.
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
//!   program.
//!
//! # Actors
//!
//! Each process runs a [`Peer`]. The peers replicate a Raft log and store copies of each other's checkpoints, so an
//! actor's state, name and pending reliable messages survive the loss of its machine.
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
    #[doc = include_str!("../docs/reference/task-behavior.md")]
    mod task_behavior {}
    #[doc = include_str!("../docs/write/reliable-messages.md")]
    mod reliable_messages {}
    #[doc = include_str!("../docs/write/failover.md")]
    mod failover {}
    #[cfg(feature = "macros")]
    #[doc = include_str!("../docs/write/macros.md")]
    mod macros {}
    #[doc = include_str!("../docs/write/local-actors.md")]
    mod local_actors {}
    #[doc = include_str!("../docs/operate/certificates.md")]
    mod certificates {}
    #[cfg(feature = "job")]
    #[doc = include_str!("../docs/operate/chaos.md")]
    mod chaos {}
    #[cfg(feature = "testing")]
    #[doc = include_str!("../docs/write/clients.md")]
    mod clients {}
    #[cfg(all(feature = "http", feature = "testing"))]
    #[doc = include_str!("../docs/operate/metrics.md")]
    mod metrics {}
}
