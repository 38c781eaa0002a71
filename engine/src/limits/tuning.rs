//! Tuning values that a release exported. They stay public, but programs do not need them.

use std::time::Duration;

pub use standin_core::limits::{
    ADMISSION_RETRY, BLOB_PIECE_BYTES, DELIVERY_DEADLINE, LINES_AT_ONCE, LINES_PER_GROUP, MAX_APPLY_LAG,
    MAX_BATCHES_UNDER_WAY, MAX_GRANTS_PENDING, MAX_HEARTBEATS_OUTSTANDING, MAX_MESSAGES_KEPT, MAX_MOMENTS,
    MAX_PANIC_TEXT_BYTES, MAX_PROBE_ROUNDS, MAX_PROPOSAL_BYTES, MAX_SESSIONS, MAX_SHAPES, MAX_TASK_LOSSES,
    PARCELS_BYTES, REPLIES_BEFORE_SWEEP, REPLIES_KEPT_BYTES, SESSIONS_BEFORE_SWEEP,
};

pub use crate::protocol::constants::{
    MAX_BATCH_ITEMS, MAX_FRAME_BYTES, MAX_HELLO_BYTES, MAX_MANIFEST_BYTES, MAX_PARCELS,
    MAX_REPAIRS_PER_ORDER, MAX_SESSIONS_BYTES, MAX_SHORT_COPY_BYTES, MAX_STORED_VALUE_BYTES,
    MAX_STREAM_HEADER_BYTES, SAVE_BATCH_BYTES, SPENT_NONCES,
};
use crate::protocol::constants::{MAX_CHUNK_BYTES, MAX_CLIENT_SESSIONS};

/// Hides each item itself. In the `standin` crate's documentation, rustdoc ignores the attribute of a re-export.
macro_rules! hidden {
    ($($item:item)*) => { $(#[doc(hidden)] $item)* };
}

hidden! {
/// The maximum number of frames queued at the sender, per connection and lane.
pub const MAX_QUEUED_FRAMES: usize = 4096;
/// The maximum number of connections that one acceptor keeps open.
pub const MAX_CONNECTIONS: usize = 1024;
/// The maximum number of concurrent handshakes.
pub const MAX_HANDSHAKES: usize = 256;
/// The maximum number of client connections that one peer keeps open.
pub const MAX_CLIENT_CONNECTIONS: usize = 4096;
/// The maximum number of client connections with the same certificate name, so that one program cannot use them all.
pub const MAX_CLIENT_CONNECTIONS_PER_NAME: usize = 3072;
/// The maximum number of concurrent client handshakes on one peer. Each takes about a millisecond.
pub const CLIENT_HANDSHAKES: usize = 32;
/// The maximum number of clients that wait for a handshake. Further clients are refused.
pub const CLIENTS_WAITING: usize = 1024;
/// The maximum number of calls in flight on one client connection. The [`Client`](crate::Client) queues further calls.
pub const CLIENT_REQUESTS: usize = 256;
/// The size of the unread replies on one client connection at which its further calls are refused, in bytes.
pub const CLIENT_UNREAD_BYTES: usize = 4 << 20;
/// The flow-control window of a client connection in each direction, in bytes.
pub const CLIENT_WINDOW_BYTES: u32 = 128 << 10;
/// The maximum number of calls in flight at one peer, from all clients together.
pub const MAX_CLIENT_REQUESTS: usize = 16_384;
/// The maximum total size of the client calls in flight and their pending replies, in bytes. Partly received frames
/// have a separate budget of the same size. A forwarded call counts twice until it has been sent.
pub const MAX_CLIENT_BYTES: usize = 64 << 20;
/// The maximum length of a client's actor name pattern, in bytes. It exceeds the length of any name.
pub const MAX_PATTERN_BYTES: usize = 1024;
/// The maximum number of actor reports that a client receives in one reply.
pub const ACTORS_TOLD: usize = 1000;
/// The maximum number of actors that the live page shows individually.
pub const ACTORS_SHOWN: usize = 24;
/// How long a peer holds a client's watch request before it replies that the actor has not changed.
pub const CLIENT_WATCH: Duration = Duration::from_secs(20);
/// The maximum number of connections that one [`Client`](crate::Client) keeps to the hosts of the actors it calls.
/// It opens more if other peers cannot forward its calls, because they do not register the kind.
pub const CLIENT_CONNECTIONS: usize = 8;
/// The maximum number of actors whose location one [`Client`](crate::Client) caches.
pub const CLIENT_HOSTS_KNOWN: usize = 65_536;
/// The maximum number of client addresses that a peer reports to a client.
pub const CLIENT_PORTS_TOLD: usize = 64;
/// The maximum number of other peers' client addresses that a peer sends to its clients when it stops.
pub const CLIENT_PORTS_IN_FAREWELL: usize = 16;
/// The maximum number of older addresses that a [`Client`](crate::Client) keeps in case no current one responds.
pub const CLIENT_PORTS_DOUBTED: usize = 8;
/// How long an active [`Client`](crate::Client) caches the peers' addresses.
pub const CLIENT_PORTS_KEPT: Duration = Duration::from_secs(5);
/// How long a client caches the peers' addresses if it knows fewer than [`CLIENT_PORTS_FEW`]. In such a small cluster,
/// all peers may be replaced within seconds.
pub const CLIENT_FEW_PORTS_KEPT: Duration = Duration::from_secs(1);
/// See [`CLIENT_FEW_PORTS_KEPT`].
pub const CLIENT_PORTS_FEW: usize = 8;
/// The interval at which an idle client refreshes the peers' addresses, because machines may be replaced.
pub const CLIENT_IDLE_LOOK: Duration = Duration::from_secs(60);
/// How long a [`Client`](crate::Client) waits for a peer to show that it is responsive.
pub const CLIENT_ANSWER_DEADLINE: Duration = Duration::from_secs(10);
/// The interval at which a [`Client`](crate::Client) sends a keepalive for a session.
pub const SESSION_KEPT: Duration = Duration::from_secs(120);
/// How long a peer may be silent before its client asks other peers whether it is dead or only busy.
pub const CLIENT_SILENCE: Duration = Duration::from_secs(3);
/// The idle timeout of a client connection. It detects a dead peer if no other peer can report that peer's state.
pub const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for resolving a host name in a client.
pub const CLIENT_NAME_DEADLINE: Duration = Duration::from_secs(2);
/// How long a client waits for one peer before it also tries the next one.
pub const CLIENT_NEXT_PEER: Duration = Duration::from_millis(200);
/// How long [`Client::connect`](crate::Client::connect) searches for a peer that responds.
pub const CLIENT_CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// The minimum and maximum delay before a client retries a call that was not executed.
pub const CLIENT_RETRY: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));
/// A client retries a call only if the time left after the retry delay exceeds this value or twice the duration of the
/// last attempt, whichever is less.
pub const CLIENT_LAST_ATTEMPT: Duration = Duration::from_millis(200);
/// The maximum number of additional streams (bulk transfers and Raft appends) that one connection has open.
pub const MAX_STREAMS: u32 = 256;
/// The requested size of a socket's receive buffer, in bytes. The operating system may grant less.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// How long a sender sleeps when a socket is full, on systems where it cannot wait for the socket to be writable.
pub const FULL_SOCKET_NAP: Duration = Duration::from_millis(1);
/// The largest packet size that is probed on a path, in bytes without IP and UDP headers. Jumbo frames and loopback
/// allow it. Quinn passes ten packets to the system in one call, and they must stay below 64 KiB with all headers,
/// because the kernel would otherwise split them itself.
pub const MAX_PACKET_BYTES: u16 = 6500;
/// The maximum size of one coalesced write, in bytes.
pub const WRITE_COALESCE_BYTES: usize = 128 << 10;
/// The buffer space that is reserved for a partly received frame, in bytes.
pub const READ_AHEAD_BYTES: usize = 128 << 10;
/// The capacity that an empty lane's buffer retains, in requests.
pub const KEPT_QUEUE_PLACES: usize = 256;
/// The timeout from the first packet of a connection until its hello message is accepted.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(3);
/// The time without progress after which a bulk stream is abandoned.
pub const STREAM_IDLE_DEADLINE: Duration = Duration::from_secs(10);
/// How long the connection to a Raft follower may be silent before the leader opens a new stream of appends.
pub const APPEND_REPLY_PATIENCE: Duration = Duration::from_secs(2);
/// The number of shards in the list of waiting callers, which reduces lock contention.
pub const PATIENCE_SHARDS: usize = 16;
/// The number of free slots in the list of waiting callers that each thread caches.
pub const PLACES_KEPT: usize = 32;
/// The maximum number of concurrent restores on one peer.
pub const MAX_PARALLEL_RESTORES: usize = 64;
/// The number of restores of [small](MAX_SHORT_COPY_BYTES) checkpoints that count as one concurrent restore.
pub const SHORT_RESTORES: usize = 4;
/// How long a report is cached, as a multiple of the time that it took to build.
pub const REPORT_SHARE: u32 = 10;
/// The maximum time for which a report is cached.
pub const REPORT_KEPT: Duration = Duration::from_secs(1);
/// The maximum time that a busy leader delays a checkpoint commit or a creation in order to batch it.
pub const GATHER_WRITES: Duration = Duration::from_millis(5);
/// The maximum number of commands that a leader holds for batching. Further proposers wait.
pub const MAX_GATHERED_WRITES: usize = 4096;
/// The maximum number of a peer's threads for Raft, heartbeats and I/O. A peer uses one per two CPU cores.
pub const MAX_CONTROL_THREADS: usize = 4;
/// The maximum number of a peer's threads for blocking work, such as disk reads and decoding large states.
pub const MAX_APART_THREADS: usize = 2 * MAX_PARALLEL_RESTORES;
/// The maximum number of recent Raft log entries that are cached in memory.
pub const MAX_RECENT_ENTRIES: usize = 1024;
/// The maximum encoded size of the cached Raft log entries, in bytes.
pub const MAX_RECENT_BYTES: usize = 4 << 20;
/// The number of Raft log entries that are kept before a snapshot, for followers that lag only slightly.
pub const LOG_KEPT_BEHIND_SNAPSHOT: u64 = 2_000;
/// The number of actor directory entries that a task processes between yields, during or after a snapshot.
pub const LINES_PER_TURN: usize = 2_000;
/// The number of applied Raft log entries between two snapshots.
pub const ENTRIES_PER_SNAPSHOT: u64 = 20_000;
/// The size in bytes from which a snapshot is large. A large snapshot is taken less often, and is stored in a separate
/// file so that it does not delay other writes.
pub const LARGE_SNAPSHOT_BYTES: usize = 1 << 20;
/// The next large snapshot is taken when the log has grown by the actor directory's size divided by this number.
pub const LARGE_SNAPSHOT_LOG_SHARE: u64 = 4;
/// The maximum number of requests to stop actors that one peer has in flight. They share a path with heartbeats.
pub const STOPS_AT_ONCE: usize = 1024;
/// The maximum number of consecutive snapshots that a peer skips while it sends one to another peer.
pub const MAX_SNAPSHOTS_HELD_BACK: u32 = 5;
/// The slowest tolerated rate of installing a snapshot, in bytes per second. It determines the timeout.
pub const SLOWEST_INSTALL_BYTES_PER_SECOND: u64 = 4 << 20;
/// The maximum number of messages that were taken from a large mailbox but still count against its capacity.
pub const PLACES_HELD_BACK: usize = 32;
/// The maximum number of message allocations that a busy mailbox keeps for reuse.
pub const SPARE_LETTERS: usize = 1024;
/// The number of message allocations, and the queue capacity, that an idle mailbox keeps.
pub const IDLE_MAILBOX_KEEPS: usize = 32;
/// The maximum size of a message allocation that is reused, in bytes.
pub const MAX_SPARE_LETTER_BYTES: usize = 256;
/// The number of small jobs (one write and one send) that a thread runs inline instead of waking another thread.
pub const ERRANDS_AT_ONCE: usize = 2;
/// The maximum nesting depth of handlers that run inline on one thread.
pub const VISITS_WITHIN: u8 = 4;
/// The minimum and maximum delay before a failed checkpoint is retried.
pub const CHECKPOINT_RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The time without a panic after which an actor's restart backoff is reset.
pub const RESTART_BACKOFF_RESET: Duration = Duration::from_secs(60);
/// The number of local actors for which a shard reserves capacity in one batch.
pub const LOCAL_ACTORS_GRANTED: usize = 1 << 10;
/// The number of shards in the list of local actors, which reduces lock contention.
pub const LOCAL_SHARDS: usize = 16;
/// The number of separately locked shards in a host's map of actors.
pub const HOST_SHARDS: usize = 32;
/// The maximum number of writes that wait for a disk sync. Further writes are refused, because the disk is hung.
pub const MAX_UNSYNCED_WRITES: usize = 16_384;
/// The size of each of the store's write buffers, for the log and for the copies, in bytes.
pub const STORE_WRITE_BUFFER_BYTES: usize = 8 << 20;
/// The size of the store's block cache, in bytes.
pub const STORE_BLOCK_CACHE_BYTES: usize = 4 << 20;
/// The maximum size of the store's write-ahead log, in bytes, which bounds the replay when the store is opened. One
/// larger write can exceed it.
pub const STORE_WAL_BYTES: u64 = 32 << 20;
/// The size of the pieces in which a large snapshot is written and synced, in bytes.
pub const SNAPSHOT_WRITE_BYTES: usize = 4 << 20;
/// How long a store waits for disk space or a file descriptor before it rejects all further writes.
pub const SHORTAGE_PATIENCE: Duration = Duration::from_secs(10);
/// The interval at which a store retries while it waits for disk space or a file descriptor.
pub const SHORTAGE_RETRY: Duration = Duration::from_millis(100);
/// The maximum number of table files that one store keeps open.
pub const STORE_OPEN_FILES: i32 = 256;
/// The space reserved for the Raft log is at most the disk's capacity divided by this number.
pub const KEPT_ROOM_SHARE: u64 = 16;
/// The number of threads that write tables and chunks for all stores of a process. Each store uses one at a time.
pub const STORE_FLUSH_THREADS: i32 = 4;
/// The maximum size of a certificate or key file, in bytes.
pub const MAX_PEM_BYTES: u64 = 256 << 10;
/// The maximum number of links to other peers that one transport keeps.
pub const MAX_LINKS: usize = 2048;
/// The idle time after which a link is closed. An idle link can stay open for up to twice this time.
pub const LINK_IDLE: Duration = Duration::from_secs(5);
/// The minimum delay before redialing a link whose remote end was an older incarnation than expected.
pub const STALE_REDIAL: Duration = Duration::from_millis(100);
/// The size in bytes from which a frame is written without being copied.
pub const ZERO_COPY_BYTES: usize = 8 << 10;
/// The minimum interval between log messages about rejected connections.
pub const LOG_EVERY: Duration = Duration::from_secs(10);
/// The maximum length of a peer's description of the problem that prevents it from working, in bytes.
pub const MAX_OBSTACLE_BYTES: usize = 1 << 10;
/// How long a shutdown waits for the remote ends of its connections to be notified.
pub const SHUTDOWN_LINGER: Duration = Duration::from_millis(500);
/// The maximum number of bytes queued at the sender for one link, or for one connection's reply lane.
pub const MAX_QUEUED_BYTES: usize = 128 << 20;
/// The maximum number of connections that one node can have open to an acceptor.
pub const MAX_CONNECTIONS_PER_NODE: usize = 32;
/// The initial and maximum interval at which a process polls for its job's outcome and for work.
pub const JOB_POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));
/// How long a process of a job may take to leave with `Timing::lan`. Slower timings extend it in proportion.
pub const JOB_LEAVE_DEADLINE: Duration = Duration::from_secs(15);
/// The interval at which a process logs that it is waiting for other processes.
pub const JOB_WAIT_TOLD: Duration = Duration::from_secs(10);
/// How long a process keeps trying to resolve host names that do not exist yet.
pub const JOB_RESOLVE_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum size of a settings file, in bytes.
pub const MAX_SETTINGS_BYTES: u64 = 1 << 20;
/// The maximum number of processes in a development cluster.
pub const MAX_DEVELOPMENT_PEERS: usize = 64;
/// The minimum and the usual maximum number of tasks in one page of a map of release 2a3b924.
pub const TASKS_PER_PAGE: (usize, usize) = (128, 4096);
/// The maximum number of pages in a map of release 2a3b924.
pub const MAX_MAP_PAGES: usize = 4096;
/// The default number of attempts of a task.
pub const TASK_ATTEMPTS: u32 = 3;
/// Unused. It remains because release 2a3b924 exported it.
pub const MAX_TASK_RESULT_BYTES: usize = 8 << 20;
/// Unused. It remains because release 2a3b924 exported it.
pub const MAX_PAGE_RESULT_BYTES: usize = 512 << 20;
/// The target size of the task results in one message, in bytes. The last result may exceed it.
pub const RESULTS_AT_ONCE_BYTES: usize = 4 << 20;
/// Unused. It remains because release 2a3b924 exported it.
pub const TASK_TURN: Duration = Duration::from_millis(10);
/// Unused. It remains because release 2a3b924 exported it.
pub const MAX_TASKS_PER_TURN: usize = 256;
/// How long a topic waits before it retries sending to slow subscribers.
pub const TOPIC_RETRY: Duration = Duration::from_millis(20);
/// The timeout of one join request to one process.
pub const JOIN_DEADLINE: Duration = Duration::from_secs(2);
/// The maximum number of host names that are resolved concurrently. Each lookup occupies a thread.
pub const MAX_NAMES_AT_ONCE: usize = 8;
/// The minimum interval between a peer's lookups of its contacts, so that many joining peers do not overload DNS.
pub const CONTACT_LOOK_UP: Duration = Duration::from_secs(1);
/// The interval at which a member probes unavailable contacts, and a leader probes removed voters.
pub const GREET_EVERY: Duration = Duration::from_secs(10);
/// The maximum number of concurrent join requests that a peer sends while earlier ones are unanswered.
pub const MAX_ASKED_AT_ONCE: usize = 16;
/// How many members get a join request per round, besides the contacts: live (first value) and unavailable (second).
pub const MEMBERS_ASKED: (usize, usize) = (32, 4);
/// The maximum number of members' addresses that are sent in one reply to a peer that knows no leader.
pub const MAX_PLACES_TOLD: usize = 128;
/// How long the peer that bootstraps a cluster may take to write its first log entries.
pub const FOUNDING_DEADLINE: Duration = Duration::from_secs(30);
/// The maximum number of nonces that a disk stores for join requests whose reply was not recorded.
pub const MAX_ASKED: usize = 16;
/// The maximum number of checkpoints that wait to be written on one peer.
pub const MAX_QUEUED_SAVES: usize = 65_536;
/// The maximum length of two lists that a peer keeps for garbage collection: checkpoints committed since the last
/// collection, and copies that no log entry has confirmed yet. If either overflows, the whole disk is scanned.
pub const MAX_SAVES_NOTED: usize = 262_144;
/// The maximum number of one actor's checkpoints tracked for garbage collection. Beyond that, the disk is scanned.
pub const MAX_VERSIONS_NOTED: usize = 1024;
/// The number of tracked checkpoints that garbage collection processes before it yields.
pub const SAVES_PER_LOOK: usize = 512;
/// The maximum number of batches of checkpoints that one peer writes concurrently.
pub const PARALLEL_FLUSHES: usize = 4;
/// The maximum time that a busy peer delays a checkpoint in order to batch it with others.
pub const GATHER_SAVES: Duration = Duration::from_millis(10);
/// The timeout for creating an actor on its home node.
pub const CREATE_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum number of actors in one creation request, and their maximum total size in bytes. A larger actor is sent
/// alone.
pub const CREATE_AT_ONCE: (usize, usize) = (1024, 256 << 10);
/// The minimum, typical and maximum size of a chunk, in bytes. The last chunk may be smaller.
pub const CHUNK_BYTES: (usize, usize, usize) = (8 << 10, 16 << 10, MAX_CHUNK_BYTES);
/// A chunk is stored and sent compressed if that reduces it to at most this many eighths of its size.
pub const COMPRESSION_PAYS_EIGHTHS: usize = 6;
/// The size of the sample from the middle of a large chunk that is compressed first as a test, in bytes.
pub const COMPRESSION_TRIED_BYTES: usize = 4 << 10;
/// The total size at which received chunks are written to the store, in bytes.
pub const CHUNK_WRITE_BYTES: usize = 8 << 20;
/// The size in bytes from which a batch of chunks bypasses the store's write-ahead log. A separate file needs more
/// syncs, but the bytes are written only once.
pub const UNLOGGED_CHUNK_BYTES: usize = 1 << 20;
/// The maximum gap between two chunks in a file that are fetched with a single read, in bytes.
pub const PACK_GAP_BYTES: u64 = 32 << 10;
/// The maximum number of pending chunk writes for one copy.
pub const MAX_CHUNK_WRITES: usize = 4;
/// The size in bytes from which a copy is not bundled with others, and its value is stored separately from its key.
pub const COPY_APART_BYTES: usize = 4 << 10;
/// The target size of a bundle of small copies, in bytes. The last copy may exceed it.
pub const BUNDLE_BYTES: usize = 4 << 10;
/// Sparse bundles are compacted once all bundles exceed this multiple of their live data plus [`BUNDLE_WASTE_BYTES`].
pub const BUNDLE_WASTE: u32 = 4;
/// See [`BUNDLE_WASTE`].
pub const BUNDLE_WASTE_BYTES: u64 = 4 << 20;
/// The number of bundles that are compacted in one step.
pub const BUNDLES_PER_MOVE: usize = 64;
/// How many bundle numbers the store skips after it finds unreadable bundles, so that it does not reuse their numbers.
pub const TORN_BUNDLE_NUMBERS: u64 = 1 << 32;
/// The size of the parts of a large state that are chunked independently, in bytes. An insertion changes a few chunks
/// at each later boundary between parts.
pub const CUT_PART_BYTES: usize = 32 << 20;
/// The maximum number of parts of one state that are chunked concurrently.
pub const PARALLEL_CUTS: usize = 2;
/// The size of one read of a copy's chunks from disk, in bytes.
pub const CHUNK_READ_BYTES: usize = 128 << 10;
/// The number of chunk reads that run ahead of sending or reassembly. It is small, because many streams share the disk,
/// and each waits for the reads of all others.
pub const CHUNK_READS_AHEAD: usize = 2;
/// The size in bytes from which a chunk's value is stored separately from its key.
pub const CHUNK_APART_BYTES: u64 = 1 << 10;
/// The number of tables of chunk keys that accumulate in the store before they are compacted.
pub const CHUNK_TABLES_PER_MERGE: i32 = 16;
/// The share of garbage, in eighths, at which compaction starts to rewrite chunks, and the share at which it stops.
pub const CHUNK_GARBAGE_EIGHTHS: (u64, u64) = (2, 1);
/// The number of Bloom filter bits per chunk key, which gives 1% false positives.
pub const CHUNK_FILTER_BITS: f64 = 10.0;
/// The maximum number of large checkpoints that one peer writes concurrently.
pub const PARALLEL_LARGE_SAVES: usize = 2;
/// The slowest tolerated rate of storing a large checkpoint, in bytes per second. It determines the timeout.
pub const SLOWEST_COPY_BYTES_PER_SECOND: u64 = 8 << 20;
/// The timeout of one request to repair copies.
pub const REPAIR_DEADLINE: Duration = Duration::from_secs(30);
/// The maximum number of concurrent repair requests per disk.
pub const REPAIR_ROUNDS: usize = crate::protocol::repair_queue::WINDOW_BATCHES;
/// How long a leader pauses after a scan that finds no copy to repair, as a multiple of the scan's duration.
pub const REPAIR_REST: u32 = 9;
/// The maximum number of actor directory entries that are scanned in one step.
pub const MAX_LINES_PER_LOOK: usize = 10_000;
/// The interval at which old copies are removed.
pub const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of actors that are handed over concurrently.
pub const MAX_HAND_OVERS: usize = 256;
/// How long the next batch of handovers waits for earlier actors that are still in a handler or not yet restored.
pub const HAND_OVER_PATIENCE: Duration = Duration::from_secs(1);
/// The minimum interval between a leader's scans of the actor directory for actors that should fail over. A leader
/// scans only after something has changed.
pub const TAKE_OVER_LOOK: Duration = Duration::from_secs(1);
/// How long a leader pauses between two scans for failovers, as a multiple of the last scan's duration.
pub const TAKE_OVER_LOOK_SHARE: u32 = 20;
/// The minimum and maximum delay before a restore is retried.
pub const RESTORE_RETRY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Has no effect, and exists for compatibility. A leader hands over when it is much slower than the other members.
pub const HUNG_COMMIT: Duration = Duration::from_secs(2);
/// How long a disk with pending operations may make no progress before its peer gives up its lease.
pub const HUNG_DISK: Duration = Duration::from_secs(5);
/// The interval at which a condition that a caller waits for is polled.
pub const CONDITION_POLL: Duration = Duration::from_millis(10);
/// The interval at which a leaving peer checks for newly arrived actors.
pub const NEWCOMERS_POLL: Duration = Duration::from_millis(100);
/// The minimum pause between two polls of a condition, as a multiple of the last poll's duration.
pub const CONDITION_REST: u32 = 5;
/// The maximum number of group commits after which the store also syncs its marker of the last acknowledged write.
pub const SYNCS_PER_SETTLE: u32 = 32;
/// The idle time after which the store syncs its marker of the last acknowledged write.
pub const SETTLE_AFTER_QUIET: Duration = Duration::from_millis(50);
/// The maximum number of batches that one sender has in flight to all its receivers. Above half of this number, new
/// batches do not wait for an unavailable receiver, so that they cannot block other batches.
pub const MAX_DELIVERIES: usize = 2048;
/// The time after which an idle receiver removes senders that no longer exist. It doubles each time none is found.
pub const IDLE_SWEEP: Duration = Duration::from_secs(60);
/// The number of watched actors and sessions on a peer at which it removes those that no longer have a watcher.
pub const WATCHED_BEFORE_SWEEP: usize = 1024;
/// The target size of one batch of replies to a session, in bytes. The last reply may exceed it.
pub const REPLIES_AT_ONCE_BYTES: usize = 8 << 20;
/// A closing session explicitly acknowledges a receiver's last replies if they total at least this many bytes.
pub const FAREWELL_BYTES: usize = 4 << 10;
/// The maximum number of receivers to which a closing session sends a final acknowledgement.
pub const MAX_FAREWELLS: usize = 1024;
/// The number of open sessions above which the oldest abandoned sessions are closed early.
pub const SESSIONS_CROWDED: usize = MAX_CLIENT_SESSIONS / 8 * 7;
/// The interval at which a peer checks whether too many sessions are open.
pub const SESSIONS_LOOK: Duration = Duration::from_secs(10);
/// How long the closing of a dropped session is delayed in order to batch it with others.
pub const GATHER_SESSION_ENDS: Duration = Duration::from_millis(50);
/// The minimum and maximum delay before the delivery of reliable messages is retried.
pub const DELIVERY_RETRY: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));
/// How long a sender with a large outbox delays new messages after its outbox has grown. The delay is bounded, so that
/// two actors that wait for each other do not deadlock.
pub const STALL_PATIENCE: Duration = Duration::from_secs(1);
/// How long a kind with an eager outbox batches reliable messages before it makes them durable.
pub const EAGER_CHECKPOINT_DELAY: Duration = Duration::from_millis(20);
/// The size in bytes below which an actor verifies its encoded state inline, which takes less than 0.1 ms.
pub const READ_AT_ONCE_BYTES: usize = 16 << 10;
/// If verifying an encoded state takes longer than this, the actor stops verifying it inline.
pub const QUICK_READ: Duration = Duration::from_millis(1);
/// How many consecutive checkpoints of a large state can skip verification because they contain no new structure.
pub const UNREAD_CHECKPOINTS: u32 = 72;
/// The minimum delay before a failed encoding of a state is retried, as a multiple of the failed attempt's duration.
pub const FAILING_CHECKPOINTS_SHARE: u32 = 20;
/// The interval at which a state that cannot be encoded is reported.
pub const FAILING_CHECKPOINTS_TOLD: Duration = Duration::from_secs(60);
/// The minimum period of a periodic timer.
pub const SHORTEST_PERIOD: Duration = Duration::from_millis(1);
/// The maximum number of callers that can wait for deferred replies from one actor.
pub const MAX_LATE_CALLERS: usize = 4096;
/// How many deferred replies an actor keeps for retries after sending them. Each is kept until its caller's deadline.
pub const MAX_LATE_REPLIES: usize = 1024;
/// The maximum total size of the deferred replies that an actor keeps for retries, in bytes.
pub const LATE_REPLIES_BYTES: usize = 1 << 20;
/// How long past its caller's deadline a deferred reply is kept, because a retry may still be in flight.
pub const LATE_REPLIES_KEPT: Duration = Duration::from_secs(2);
/// The minimum and maximum delay of a checkpoint that is taken only to record the progress of durable timers.
pub const AGED_TIMERS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
/// How long an activation that is stopping keeps handling queued messages. The callers of the remaining ones retry.
pub const FINISH_DEADLINE: Duration = Duration::from_secs(1);
/// The maximum number of one sender's messages for which their receiver's host counts panics.
pub const MAX_SUSPECTS: usize = 64;
/// The maximum number of concurrent HTTP connections. A further connection closes the oldest one.
#[cfg(feature = "http")]
pub const MAX_HTTP_CONNECTIONS: usize = 128;
/// The maximum size of an HTTP request without its body, in bytes.
#[cfg(feature = "http")]
pub const MAX_HTTP_HEADER_BYTES: usize = 16 << 10;
/// The maximum number of headers in an HTTP request.
#[cfg(feature = "http")]
pub const MAX_HTTP_HEADERS: usize = 64;
/// The timeout for receiving an HTTP request, including the idle time on an open connection.
#[cfg(feature = "http")]
pub const HTTP_HEADER_DEADLINE: Duration = Duration::from_secs(5);
/// The time after which an HTTP connection is closed, so that one-off clients leave no connections open.
#[cfg(feature = "http")]
pub const HTTP_CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// The additional time that a response in flight gets when its HTTP connection expires.
#[cfg(feature = "http")]
pub const HTTP_SEND_DEADLINE: Duration = Duration::from_secs(5);
/// How long a stopping peer waits for its HTTP server thread.
#[cfg(feature = "http")]
pub const HTTP_STOP_DEADLINE: Duration = Duration::from_secs(2);
/// The delay before accepting connections again after the operating system has refused a socket.
#[cfg(feature = "http")]
pub const REFUSED_SOCKET_REST: Duration = Duration::from_millis(50);
/// How long the threads that renew the lease may be unresponsive before the process counts as hung.
#[cfg(feature = "http")]
pub const PULSE_DEADLINE: Duration = Duration::from_secs(5);
/// The number of applied log entries that a peer keeps for tests that compare logs.
#[cfg(feature = "testing")]
pub const APPLIED_TRAIL: usize = 65_536;
/// The maximum number of invariant violations that a test cluster records.
#[cfg(feature = "testing")]
pub const MAX_VIOLATIONS: usize = 64;
}
