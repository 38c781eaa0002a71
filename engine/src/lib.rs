//! The implementation behind the `standin` and `standin-client` crates. Depend on one of those instead of this crate;
//! both re-export the types defined here.
//!
//! Without the `peer` feature, this crate omits Raft, the store and the peer. It then contains only the actor and
//! message types, and the client that calls actors from outside a cluster.
#![forbid(unsafe_code)]
#![warn(missing_docs)]
// Peers use all of it.
#![cfg_attr(not(feature = "peer"), allow(dead_code, unused_imports, reason = "peers use it"))]

#[cfg(all(feature = "peer", not(unix)))]
compile_error!("a standin peer needs Linux or macOS; on Windows, use the standin-client crate or WSL");

pub mod actor;
#[cfg(feature = "peer")]
mod archive;
#[cfg(feature = "peer")]
mod assembly;
#[cfg(feature = "peer")]
mod checkpoint;
pub mod client;
pub mod clock;
#[cfg(feature = "peer")]
mod disk_identity;
mod error;
#[cfg(feature = "peer")]
#[cfg(test)]
mod golden;
#[cfg(feature = "http")]
mod http;
pub mod id;
pub mod identity;
#[cfg(feature = "peer")]
pub mod job;
pub mod limits;
mod log;
#[cfg(feature = "peer")]
mod peer;
pub mod prelude;
#[cfg(feature = "peer")]
mod raft;
pub mod report;
#[cfg(feature = "peer")]
pub mod savepoint;
#[cfg(feature = "peer")]
pub mod store;
mod task;
#[cfg(feature = "testing")]
pub mod testing;
#[doc(hidden)]
pub mod transport;
mod typed_call;
mod util;
#[cfg(feature = "peer")]
mod wire;

use log::{alert, debug, error, info, warning as warn};
use standin_core::msgpack;
#[cfg(not(feature = "canary"))]
use standin_core::{canary, protocol};

/// The version of this library, as status and error messages show it.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

pub use actor::create_options::{CreateOptions, Placement};
pub use client::Client;
pub use error::{CallError, Outcome, Reason};
#[cfg(feature = "peer")]
pub use peer::{
    ActorStatus, Builder, Handle, LocalActor, LocalContext, LocalHandler, LocalRef, MemberStatus, Peer,
    Session, SpawnError, StartError, Status, Timing, WaitError, Watcher,
};
pub use protocol::actor_watch::ActorChange;
pub use protocol::event::Event;
pub use protocol::reliable::MessageSource;
pub use protocol::state::Standing;
pub use report::PhaseStatus;
pub use typed_call::Call;

// Names of earlier releases. They are no aliases, which could be deprecated: programs may import an enum's variants.
#[doc(hidden)]
pub use {protocol::actor_watch::ActorChange as Change, protocol::reliable::MessageSource as Sender};

#[cfg(feature = "canary")]
#[doc(hidden)]
pub use standin_core::{canary, protocol};

#[cfg(feature = "macros")]
pub use standin_macros::actor;

/// For what the attribute writes, and nobody else.
#[cfg(feature = "macros")]
#[doc(hidden)]
pub mod __private {
    pub use crate::__if_peer as if_peer;
    #[cfg(feature = "peer")]
    pub use crate::peer::Handle;
    pub use serde;
}

/// Keeps items that need a peer. The attribute cannot see this crate's features, so this macro decides.
#[cfg(all(feature = "macros", feature = "peer"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __if_peer {
    ($($items:tt)*) => { $($items)* };
}

/// Discards items that need a peer.
#[cfg(all(feature = "macros", not(feature = "peer")))]
#[doc(hidden)]
#[macro_export]
macro_rules! __if_peer {
    ($($items:tt)*) => {};
}
