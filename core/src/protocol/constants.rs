//! What all releases share, for ever: limits, shares and scores by which each peer applies the log, reads what another
//! one has written, and relies on a lease. Whoever needs others makes them a part of a command or of a question.
//!
//! The limits are in `limits` too, like all others.

use std::time::Duration;

use crate::id::NodeId;

// What is a name.

/// The maximum length of a node id, in bytes.
pub const MAX_NODE_ID_BYTES: usize = 64;
/// The maximum length of an actor kind's name, in bytes.
pub const MAX_KIND_BYTES: usize = 64;
/// The maximum length of an actor's key, in bytes.
pub const MAX_ACTOR_KEY_BYTES: usize = 256;

// What separates generations.

/// Each generation has this many log indexes, so that epochs and session numbers never repeat.
pub const INDEXES_PER_GENERATION: u64 = 1 << 40;

// What decides when an entry is applied.

/// The maximum number of members in a cluster, including dead nodes that have not been forgotten.
pub const MAX_MEMBERS: usize = 4096;
/// The maximum number of open sessions in a cluster.
pub const MAX_CLIENT_SESSIONS: usize = 16_384;
/// The maximum size of the actor directory's entries in memory, in bytes. At this size, no more actors can be created.
/// A snapshot of the directory is at most 50% larger, so it still fits into [one value](MAX_STORED_VALUE_BYTES) of the
/// store.
pub const MAX_DIRECTORY_BYTES: usize = 640 << 20;
/// The minimum number of recently stopped actors that the cluster remembers, so that a delayed duplicate of a creation
/// request does not create them again.
#[doc(hidden)]
pub const SPENT_NONCES: usize = 16_384;

// What a peer refuses of another.

/// The maximum size of the hello frame, in bytes. This frame is read before the remote peer is known.
#[doc(hidden)]
pub const MAX_HELLO_BYTES: usize = 4 << 10;
/// The maximum size of a frame on any stream, in bytes.
#[doc(hidden)]
pub const MAX_FRAME_BYTES: usize = 16 << 20;
/// The maximum size of a bulk stream's header, in bytes.
#[doc(hidden)]
pub const MAX_STREAM_HEADER_BYTES: usize = 64 << 10;
/// The maximum number of labels of one peer. A label's name and value can each be up to 64 bytes long.
pub const MAX_LABELS: usize = 32;
/// The maximum number of checkpoints or creations in one committed batch.
#[doc(hidden)]
pub const MAX_BATCH_ITEMS: usize = 4096;
/// The maximum number of copies in one repair request to a peer.
#[doc(hidden)]
pub const MAX_REPAIRS_PER_ORDER: usize = 256;
/// The maximum number of reliable messages in one batch to one receiver.
#[doc(hidden)]
pub const MAX_PARCELS: usize = 1024;

// What it refuses of a checkpoint or its copy.

/// The maximum size of one actor's encoded state, in bytes. A larger state cannot be checkpointed, and callers that
/// wait for the checkpoint get an error.
pub const MAX_CHECKPOINT_BYTES: usize = 2 << 30;
/// The maximum combined size of a checkpoint's outbox, session table and dead letters, in bytes.
#[doc(hidden)]
pub const MAX_SESSIONS_BYTES: usize = 128 << 20;
/// The maximum size of a copy's manifest, in bytes. It fits in a frame, and lists all chunks of the largest state.
#[doc(hidden)]
pub const MAX_MANIFEST_BYTES: usize = 12 << 20;
/// The maximum size of a checkpoint that is fetched with one request, in bytes. Larger ones use a separate stream.
#[doc(hidden)]
pub const MAX_SHORT_COPY_BYTES: usize = 4 << 10;
/// The maximum size of one batch of checkpoints, in bytes. A larger checkpoint is written alone.
#[doc(hidden)]
pub const SAVE_BATCH_BYTES: usize = 32 << 20;
/// The maximum size of one value in the store (a log entry, a snapshot or a copy), in bytes.
#[doc(hidden)]
pub const MAX_STORED_VALUE_BYTES: usize = 1 << 30;
/// Longest chunk of a large checkpoint, in bytes.
pub const MAX_CHUNK_BYTES: usize = 64 << 10;

// Leases: see the proof in `lease`.

/// The maximum duration of a lease. A peer ignores a grant with a longer duration.
pub const MAX_LEASE: Duration = Duration::from_secs(60);

/// What the holder counts of a lease: 99%, rounded down. Its clock may be slow by 1%.
pub(super) fn holder_share(lease: Duration) -> Duration {
    lease.saturating_mul(99) / 100
}

/// What a leader waits for a lease to end: 101%, rounded up. Its clock may be fast by 1%.
pub(super) fn granter_wait(lease: Duration) -> Duration {
    (lease.saturating_mul(101) / 100).saturating_add(Duration::from_nanos(1))
}

/// How well a node suits something of that name. Every peer decides for itself who stands in for a node that is away,
/// so all must have the same order.
pub(super) fn score<const N: usize>(what: [&str; N], node: &NodeId) -> u64 {
    hash_of(what.into_iter().chain([node.as_str()]))
}

/// A hash of several strings that is the same on every peer and in every release.
pub(super) fn hash_of<'a>(parts: impl IntoIterator<Item = &'a str>) -> u64 {
    let mut hash = blake3::Hasher::new();
    for part in parts {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part.as_bytes());
    }
    let mut first = [0; 8];
    hash.finalize_xof().fill(&mut first);
    u64::from_le_bytes(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_at_its_holder_before_it_ends_at_its_leader() {
        let lease = Duration::from_secs(1);
        assert_eq!(holder_share(lease), Duration::from_millis(990));
        assert_eq!(granter_wait(lease), Duration::new(1, 10_000_001));
    }

    #[test]
    fn scores_are_what_they_were() {
        let node = NodeId::new("worker-7").unwrap();
        assert_eq!(score(["rank-partition", "17"], &node), 4_995_072_563_479_797_059);
    }
}
