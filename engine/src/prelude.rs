//! The types and traits that most programs need. Import them with `use standin::prelude::*;`.

pub use crate::actor::{Actor, ActorRef, Context, Handler, Kind, Message};
pub use crate::id::NodeId;
pub use crate::identity::Identity;
#[cfg(feature = "peer")]
pub use crate::job::Job;
pub use crate::{CallError, Placement};
#[cfg(feature = "peer")]
pub use crate::{Handle, Peer};
