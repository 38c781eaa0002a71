//! Actors: named state that handles one message at a time and is checkpointed between messages.
//!
//! **Messages.** The [`Host`] puts each message into the actor's mailbox, after decoding it if it came from another
//! peer. The actor's run loop takes the message and polls the handler, but only while the peer holds a lease, which the
//! [`Gate`] enforces. The reply is sent if the lease is still valid. If durability was requested, the reply also waits
//! until a durable checkpoint contains the message's effect.
//!
//! **Checkpoints.** When the kind's [`Policy`] calls for a checkpoint, the run loop encodes the state between two
//! messages and passes it to the [`Saver`]. The actor continues to handle messages while the checkpoint is stored.
//!
//! **Panics.** If a handler panics, the caller gets an error and the state is discarded. After a backoff, the `Saver`
//! obtains a new epoch from the Raft log, and the host restarts the actor from its last checkpoint in that epoch.
//!
//! This module does not depend on Raft, storage or networking.

mod activation;
mod actor_ref;
mod api;
pub(crate) mod ask_all;
pub(crate) mod call_head;
pub(crate) mod call_stamps;
mod catch_panic;
mod checkpoint_tracker;
mod codec;
mod context;
mod copies;
pub(crate) mod create_options;
mod dispatch;
mod evictions;
mod host;
mod inline_execution;
mod instance;
mod kind;
mod later;
mod lease_gate;
mod location_cache;
mod mailbox;
mod policy;
mod read;
mod read_back;
mod reliable;
mod reply;
mod resources;
mod restart_backoff;
mod restored;
mod run_loop;
mod saver;
mod side_tasks;
mod supervise;
#[cfg(test)]
mod tests;
mod timers;
mod watches;

pub use actor_ref::ActorRef;
pub(crate) use actor_ref::KnownActor;
pub use api::{Actor, Handler, Message, Snapshot};
pub(crate) use catch_panic::{begin_caught, poll_caught};
pub use codec::{CodecError, MigrateError};
pub(crate) use codec::{decode_value, encode_unchecked_value, encode_value};
pub use context::Context;
pub(crate) use context::{SUBSCRIPTION_MESSAGE, TOPIC_KIND};
pub(crate) use copies::PolicyDefaults;
pub use copies::{Copies, ParseCopiesError};
pub(crate) use inline_execution::{is_in_actor, on_own_task};
pub(crate) use kind::OnCall;
pub use kind::{Kind, KindError, KindOf, Methods};
pub(crate) use later::LateCall;
pub use later::ReplyTo;
pub(crate) use msgpack::MARK;
#[cfg(feature = "json")]
pub(crate) use msgpack::{from_slice, to_json_form, to_vec};
pub use policy::{CheckpointPolicy, FailoverPolicy, Outbox, Policy};
use standin_core::codec::msgpack;
// Names of earlier releases.
#[doc(hidden)]
pub use policy::{CheckpointPolicy as When, FailoverPolicy as Down};
pub(crate) use read_back::encode_new;
pub(crate) use reliable::flush::DetachedOutbox;
pub use reliable::link::{SendError, Undelivered};
pub(crate) use reliable::session::{Ownership, SessionMessage, SessionQueue, SessionTask, while_owned};
pub use reliable::state::DeadLetter;
pub use resources::MissingResource;
pub(crate) use resources::Resources;
pub use restored::{Cause, Restored};
pub(crate) use run_loop::Created;
#[cfg(test)]
pub(crate) use tests::golden;
pub use timers::{ScheduleError, TimerId};
pub use watches::WatchError;

// Names of earlier releases.
#[doc(hidden)]
pub use {
    host::{ActivationError as StartError, HostEnvironment as World},
    reliable::link::ReliableLink as Post,
};

// Parts of the runtime, for `Peer`. No job needs them. Each is also hidden where it is defined, for the documentation
// of `standin`. Types are not hidden from this crate's own rustdoc, whose output the API check needs for auto traits.
#[doc(hidden)]
pub use {
    activation::Observer,
    codec::{
        StateError, append_message, decode_message, decode_reply, encode_message, encode_reply, encode_state,
    },
    context::{Outside, OutsideDoor},
    dispatch::Pending,
    host::{ActivationError, Host, HostEnvironment, Start},
    kind::Kinds,
    lease_gate::{Gate, GateState, Retired},
    mailbox::{Mode, Refused},
    reliable::batch::WireReceipt,
    reliable::link::{ReliableLink, Resolved},
    reply::WireReply,
    saver::{NewCheckpoint, SaveError, Saver},
};
