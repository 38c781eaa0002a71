//! The limits that the state machines and codecs use. The engine exports them together with its own.

use std::time::Duration;

pub(crate) use crate::protocol::constants::{
    MAX_ACTOR_KEY_BYTES, MAX_CHECKPOINT_BYTES, MAX_CHUNK_BYTES, MAX_CLIENT_SESSIONS, MAX_FRAME_BYTES,
    MAX_KIND_BYTES, MAX_LEASE, MAX_MEMBERS, MAX_NODE_ID_BYTES, MAX_PARCELS,
};

/// The default capacity of an actor's mailbox, in messages.
pub const DEFAULT_MAILBOX: usize = 1024;
/// The maximum size of an encoded message or reply, in bytes: the maximum frame size minus 64 KiB for headers.
pub const MAX_MESSAGE_BYTES: usize = MAX_FRAME_BYTES - (64 << 10);
/// How long an absent voter keeps its vote if it is a stable machine, or if no further voter may fail.
pub const DOWN_LONG: Duration = Duration::from_secs(60);
/// The maximum number of undelivered reliable messages per sender. Backpressure starts at half this number.
pub const MAX_OUTBOX_MESSAGES: usize = 65_536;
/// The maximum total size of one sender's undelivered reliable messages, in bytes.
pub const MAX_OUTBOX_BYTES: usize = 32 << 20;
/// The maximum total size of the session replies that one actor stores, in bytes. The oldest are evicted first.
pub const MAX_REPLIES_BYTES: usize = 24 << 20;
/// The maximum number of acknowledged messages that an actor remembers per session, because a client that resumes the
/// session may send them again.
pub const MESSAGES_KEPT_PER_SENDER: usize = 16;

/// The maximum size of a Raft log entry, in bytes. The entry must fit into a frame together with its headers.
pub const MAX_PROPOSAL_BYTES: usize = MAX_FRAME_BYTES - (64 << 10);
/// The average number of entries per hash bucket above which the actor directory doubles its number of buckets.
pub const LINES_PER_GROUP: usize = 8;
/// The number of actor directory entries that are looked up in one batch, chosen to fit into the CPU's L1 cache.
pub const LINES_AT_ONCE: usize = 64;
/// The maximum length of a stored panic message, in bytes.
pub const MAX_PANIC_TEXT_BYTES: usize = 1024;
/// The maximum number of heartbeats that await a reply. The oldest is dropped first.
pub const MAX_HEARTBEATS_OUTSTANDING: usize = 64;
/// The maximum number of lease grants that wait for the peer's state to catch up. The oldest is dropped first.
pub const MAX_GRANTS_PENDING: usize = 64;
/// How far a peer may lag behind the log, in lease durations, before it loses its lease. Detection can take up to twice
/// as long.
pub const MAX_APPLY_LAG: u32 = 5;
/// The maximum number of probe rounds that wait for a quorum. A further round replaces the newest one.
pub const MAX_PROBE_ROUNDS: usize = 64;
/// The default delay before a joining peer asks for admission again.
pub const ADMISSION_RETRY: Duration = Duration::from_millis(100);
/// The number of processes that a task may lose without saving progress before it is reported as blocking its stage.
pub const MAX_TASK_LOSSES: u32 = 10;
/// The size in bytes from which replies and messages are shared between checkpoints instead of copied. They are split
/// at each multiple of this size.
pub const BLOB_PIECE_BYTES: usize = MAX_CHUNK_BYTES;
/// The maximum size of one batch of reliable messages to one receiver, in bytes. A larger message is sent alone.
pub const PARCELS_BYTES: usize = 1 << 20;
/// The maximum number of unacknowledged batches of reliable messages in flight to one receiver.
pub const MAX_BATCHES_UNDER_WAY: usize = 16;
/// The maximum number of log timestamps that a peer keeps in order to estimate the age of a checkpoint.
pub const MAX_MOMENTS: usize = 1024;
/// The maximum number of senders that one receiver tracks.
pub const MAX_SESSIONS: usize = 65_536;
/// The number of tracked senders at which a receiver starts to remove those that no longer exist.
pub const SESSIONS_BEFORE_SWEEP: usize = 64;
/// The total size of stored replies at which an actor removes those of closed sessions, in bytes.
pub const REPLIES_BEFORE_SWEEP: usize = 1 << 20;
/// The maximum number of acknowledged messages that a receiver remembers across all sessions, in addition to one per
/// session.
pub const MAX_MESSAGES_KEPT: usize = 1024;
/// The maximum total size of the stored replies to one session's acknowledged messages, in bytes.
pub const REPLIES_KEPT_BYTES: usize = 4 << 10;
/// The timeout of the first attempt to deliver reliable messages, including the receiver's checkpoint.
pub const DELIVERY_DEADLINE: Duration = Duration::from_secs(30);
/// The maximum number of distinct structures that are tracked in a large state.
pub const MAX_SHAPES: usize = 4096;
