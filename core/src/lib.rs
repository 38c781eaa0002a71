//! The decisions of standin, as state machines without I/O, clocks, randomness or tasks. `standin-engine` connects
//! them to the network and the disk.
//!
//! Depend on `standin` or `standin-client` instead of this crate. Only the items that they re-export are stable.
#![forbid(unsafe_code)]

#[cfg(any(test, feature = "tasks"))]
pub mod allocation;
pub mod canary;
pub mod clock;
pub mod codec;
pub mod error;
#[cfg(any(test, feature = "golden"))]
pub mod golden;
pub mod id;
pub mod limits;
pub mod msgpack;
pub mod protocol;
pub mod report;
#[cfg(any(test, feature = "tasks"))]
pub mod reuse;
#[cfg(any(test, feature = "tasks"))]
pub mod runner;
#[cfg(any(test, feature = "tasks"))]
pub mod scheduler;
pub mod util;

pub use id::internal::{ActorIdExt, NodeIdExt};

/// The version of this library, as status and error messages show it.
const RELEASE: &str = env!("CARGO_PKG_VERSION");
