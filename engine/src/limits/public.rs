//! The limits that a program is likely to encounter. Those that no release may change come from `protocol/constants`.

use std::time::Duration;

#[doc(inline)]
pub use standin_core::limits::{
    DEFAULT_MAILBOX, DOWN_LONG, MAX_MESSAGE_BYTES, MAX_OUTBOX_BYTES, MAX_OUTBOX_MESSAGES, MAX_REPLIES_BYTES,
    MESSAGES_KEPT_PER_SENDER,
};

pub use crate::protocol::constants::{
    MAX_ACTOR_KEY_BYTES, MAX_CHECKPOINT_BYTES, MAX_CLIENT_SESSIONS, MAX_DIRECTORY_BYTES, MAX_KIND_BYTES,
    MAX_LABELS, MAX_LEASE, MAX_MEMBERS, MAX_NODE_ID_BYTES,
};

/// The maximum number of requests in progress at the receiver, per connection and lane (traffic class). The sender
/// counts calls and large messages against the same limit.
pub const MAX_REQUESTS_IN_FLIGHT: usize = 4096;
/// The maximum number of actor kinds that one peer can register.
pub const MAX_KINDS: usize = 1024;
/// The deadline from which a call within one peer uses a coarse timer, which can fire two [ticks](PATIENCE_TICK) late.
pub const FAR_DEADLINE: Duration = Duration::from_secs(10);
/// The interval at which a peer checks the [long deadlines](FAR_DEADLINE) of calls to its own actors.
pub const PATIENCE_TICK: Duration = Duration::from_millis(100);
/// The deadline of a call for which the caller does not specify one.
pub const DEFAULT_CALL_DEADLINE: Duration = Duration::from_secs(30);
/// The maximum number of calls that can wait at one peer for actors whose home node is unavailable.
pub const MAX_HELD_CALLS: usize = 65_536;
/// The number of events by which a slow subscriber can fall behind before it misses events.
pub const EVENT_BACKLOG: usize = 4096;
/// The default number of other peers that store a copy of each checkpoint.
pub const DEFAULT_COPIES: u8 = 2;
/// The longest time that a handler can take to count as quick. Running it inline is cheaper than waking a thread.
pub const QUICK_TURN: Duration = Duration::from_micros(10);
/// The number of consecutive [quick](QUICK_TURN) handlers after which a caller may run the actor's next one inline.
pub const QUICK_TURNS: u8 = 16;
/// The maximum mailbox capacity that a kind can set, in messages.
pub const MAX_MAILBOX: usize = 1 << 20;
/// The maximum number of message types that one kind can handle.
pub const MAX_MESSAGES_PER_KIND: usize = 1024;
/// The maximum length of a message type's name, in bytes.
pub const MAX_MESSAGE_NAME_BYTES: usize = 128;
/// The default delay between an actor's first unsaved change and its next checkpoint.
pub const DEFAULT_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum and maximum delay before an actor restarts after a panic.
pub const RESTART_BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(5));
/// The maximum number of [local actors](crate::LocalActor) on one peer. Spawning can fail slightly earlier, because
/// threads reserve capacity in batches.
pub const MAX_LOCAL_ACTORS: usize = 1 << 20;
/// The default maximum number of voters in a cluster. Additional peers follow the log as non-voting learners.
pub const DEFAULT_MAX_VOTERS: usize = 15;
/// The number of file descriptors that one peer may need for its store, its large checkpoints and its sockets.
pub const OPEN_FILES: u64 = 512;
/// The free disk space reserved for the Raft log, in bytes. Below it, a peer accepts no more checkpoint copies. On a
/// small disk, the reserve is at most 1/16 of the capacity.
pub const KEPT_ROOM_BYTES: u64 = 128 << 20;
/// The amount by which the start of a new certificate's validity is backdated, to allow for clock skew.
pub const CERTIFICATE_BACKDATE: Duration = Duration::from_secs(24 * 3600);
/// The default validity period of a new certificate, measured from its backdated start.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The interval at which a peer checks its certificate files for changes.
pub const IDENTITY_LOOK: Duration = Duration::from_secs(5);
/// How long before its certificate expires a peer starts to log a daily warning, which leaves time to obtain a new one.
/// For a short-lived certificate, the warnings start only after 75% of its validity period has passed.
pub const CERTIFICATE_WARNING: Duration = Duration::from_secs(30 * 24 * 3600);
/// The size in bytes from which a message or reply uses a separate stream, so that it does not delay smaller ones.
pub const HEAVY_MESSAGE_BYTES: usize = 256 << 10;
/// The maximum deadline of a request. Longer deadlines are reduced to this value.
pub const MAX_DEADLINE: Duration = Duration::from_secs(24 * 3600);
/// How long the processes that know a job's result wait for an unavailable member to return and fetch it.
pub const JOB_LINGER: Duration = Duration::from_secs(30);
/// The maximum number of calls that one `ask_all` request runs concurrently.
pub const ASKED_AT_ONCE: usize = 256;
/// The maximum number of errors that an `ask_all` request reports individually. Further errors are only counted.
pub const MAX_MISSING_TOLD: usize = 1024;
/// The maximum number of host names among a peer's contacts. Each name can resolve to many machines.
pub const MAX_CONTACT_NAMES: usize = 64;
/// The maximum number of addresses that a peer uses from resolving its contacts' host names.
pub const MAX_CONTACT_ADDRESSES: usize = 256;
/// The maximum time that a periodic checkpoint waits to be batched with others, if its interval is 500 ms or more.
pub const GATHER_ROUTINE_SAVES: Duration = Duration::from_millis(100);
/// How long a checkpoint may take to commit, not counting its transfer. After that it fails and is retried later.
pub const SAVE_DEADLINE: Duration = Duration::from_secs(15);
/// The size in bytes from which a checkpoint is split into chunks, so that only new chunks are written and sent.
pub const CHUNKED_BYTES: usize = 256 << 10;
/// How long the last peers to leave a cluster wait for a member that is down.
pub const RETURN_PATIENCE: Duration = Duration::from_secs(10);
/// The time until a node is forgotten after it left (first value) or died (second value), unless an actor needs it.
pub const FORGOTTEN_AFTER: (Duration, Duration) = (Duration::from_secs(3600), Duration::from_secs(24 * 3600));
/// How long an abandoned session stays open so that it can be resumed. A session is abandoned when its process is gone,
/// or when a program drops it after reading its id.
pub const SESSION_EXPIRY: Duration = Duration::from_secs(3600);
/// How long `Peer::stop` tries to deliver the reliable messages that the stopped actor had sent.
pub const STOP_DRAIN_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum number of actors that one actor can watch.
pub const MAX_WATCHED: usize = 1024;
/// The maximum number of pending timers of one actor.
pub const MAX_TIMERS: usize = 4096;
/// The maximum total size of the messages in one actor's pending timers, in bytes.
pub const MAX_TIMER_BYTES: usize = 8 << 20;
/// The number of times that a handler can panic on one reliable message before the message becomes a dead letter.
pub const MAX_PANICS_PER_MESSAGE: u32 = 5;
/// The maximum number of dead letters that one actor keeps. The oldest is dropped first.
pub const MAX_DEAD_LETTERS: usize = 64;
/// The maximum size of a dead letter's payload, in bytes. A longer payload is truncated.
pub const MAX_DEAD_LETTER_BYTES: usize = 4 << 10;
